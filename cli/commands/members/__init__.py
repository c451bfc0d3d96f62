"""``caretrace members``. Begin in ``members.py``."""
