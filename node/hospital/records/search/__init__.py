"""Finds a patient's records at all their holders, and names what a reader misses."""
