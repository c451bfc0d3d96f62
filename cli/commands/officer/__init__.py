"""``caretrace officer``: the privacy officer's tools.

``officer`` has the command group. ``table_import`` imports the tables of staff, patients and encounters.
``duplicates`` lists staff who may appear twice. ``questions`` lists and answers the questions about codes.
"""
