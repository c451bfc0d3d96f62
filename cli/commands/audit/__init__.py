"""``caretrace audit``. Begin in ``audit.py``."""
