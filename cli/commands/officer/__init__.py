"""``caretrace officer``. Begin in ``officer.py``."""
