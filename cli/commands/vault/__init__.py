"""``caretrace vault``. Begin in ``vault.py``."""
