"""``caretrace study``. Begin in ``study.py``."""
