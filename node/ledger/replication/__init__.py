"""Keeps this node's ledger the same as the other members': runs the consensus engine, and fetches what is missing.

A transaction passes these files in order:

* ``transaction_relay``: accepts it, and passes it on to the primary.
* ``driver``: drafts, checks and executes its block, and runs the engine that agrees on the block.
* ``chain``: commits the block.

A node that is behind uses ``catch_up`` for new blocks, ``snapshot`` for the state, and ``history`` for old blocks.
``retention`` decides which old blocks it keeps, and ``past_blocks`` borrows single ones that it lacks.
``quorum_height`` asks the validators whether it is behind. Observers get all their blocks through ``catch_up``.
``wire`` has their messages, and ``pace`` sizes them by time.
``system_transactions`` and ``peer_info`` are tasks that run beside agreement.
"""
