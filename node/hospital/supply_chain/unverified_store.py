"""The former place of ``normalise_lot``."""

from node.hospital.supply_chain.labels import normalise_lot

__all__ = ["normalise_lot"]
