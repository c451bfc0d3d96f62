"""The ledger's state machine: admits transactions, validates blocks, and executes them.

``includable`` decides what may enter the mempool and a block, within the limits of ``quotas``. ``transition`` applies a
block to the state. ``details_of_version_0`` has the refusal messages that protocol version 0 hashes into blocks.
"""
