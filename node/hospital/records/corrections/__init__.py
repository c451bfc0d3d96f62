"""Mends stored records that were mixed up, or entered in error."""
