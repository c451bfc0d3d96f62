"""Stores the ledger in LevelDB, and keeps a node's other files.

Where to find what:

* ``ledger``: opens a ledger, commits a block in one batch, and reads blocks, receipts and trails. Read this first.
* ``database``: the areas of LevelDB. ``blocks`` and ``state`` read and write them.
* ``subtrees``, ``tree_files``: find and store the tree over the state.
* ``index_store``: the indexes that a node derives from its ledger.
* ``snapshot``: sends and receives the state in chunks, and then the older blocks.
* ``replaced_ledgers``: reads the older blocks from the ledgers that snapshots have replaced.
* ``integrity``: verifies all of a ledger. ``replay`` verifies one block, and executes it again.
* ``vote_log``, ``accepted_log``: write-ahead logs of votes and of pending transactions.
* ``files``: the paths in the data folder, and crash-safe ways to create and replace them.
* ``sqlite``: opens the files in which a node keeps data that is not on the ledger.
* ``journal``, ``recorded_sqlite``: hand each change of such data to the node's journal.
* ``merkle``, ``schema``: keep old import paths working.
"""
