"""Merkle trees: the RFC 6962 log for transactions, outcomes and history, and the tree over the state.

They are in ``list_tree`` and ``state_tree``. ``compiled.c`` has the hot loops of the state and its trees, again in C.
"""
