"""``caretrace vault``: a node's encrypted record storage.

``vault`` has the command group, and ``adopt`` imports the backup of a member that this one succeeds.
``damaged_rows`` gives up a row of the store that no backup has.
"""
