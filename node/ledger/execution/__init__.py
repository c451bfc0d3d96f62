"""Admits transactions, decides what a block may contain, and executes blocks."""
