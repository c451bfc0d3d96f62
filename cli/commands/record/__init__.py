"""``caretrace record``. Begin in ``record.py``."""
