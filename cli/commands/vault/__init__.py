"""``caretrace vault``: a node's encrypted record storage.

``vault`` has the command group, and ``adopt`` imports the backup of a member that this one succeeds.
"""
