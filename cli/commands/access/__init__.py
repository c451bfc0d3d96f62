"""``caretrace access``. Begin in ``access.py``."""
