"""``caretrace restore``: restores a node from a backup.

``restore`` has the command. ``recovery`` then syncs the ledger and rotates the keys, or ``ledger`` rebuilds it from the
archive. ``diagnosis`` says why a node cannot join the others.
``ownership`` hands the home to the service's user.
"""
