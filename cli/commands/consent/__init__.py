"""``caretrace consent``. Begin in ``consent.py``."""
