"""What all members run alike: the smart contracts, their execution, and the replication of blocks.

``network`` connects the members, ``mempool`` holds pending transactions, and ``views`` reads the state for the API.
``clock`` answers what time it is.
"""
