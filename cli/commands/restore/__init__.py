"""``caretrace restore``. Begin in ``restore.py``."""
