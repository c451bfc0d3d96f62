"""``caretrace patient``. Begin in ``patient.py``."""
