"""JSON views: what the HTTP interface shows of the ledger, read from the state and the blocks.

Each subject has one module, and ``rendering`` has what all views use. ``index`` has the lists that the state lacks.
"""
