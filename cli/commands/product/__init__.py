"""``caretrace product``. Begin in ``product.py``."""
