"""Mends stored records that were mixed up, entered in error, or stored without a label that they get today."""
