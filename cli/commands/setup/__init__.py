"""``caretrace setup``. Begin in ``setup.py``."""
