"""A file or a package for each word that can follow ``caretrace``."""
