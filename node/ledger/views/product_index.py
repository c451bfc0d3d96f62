"""Derives the keys that the ledger's index has about products. A lot is named by its GTIN, its number and a zero byte.

| prefix | key after the prefix |
|---|---|
| ``s`` | a lot, and a series that has belonged to it |
| ``l`` | a lot that was recalled, whole or in part |
| ``c`` | a series of such a lot |
| ``m`` | a maker, the height of a commission, its series, and its holding |
| ``q`` | a series that has had packs in quarantine |
"""

import sys
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from contextlib import suppress

from msgspec import ValidationError

from caretrace.protocol.block import Event
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product import LotCorrected, LotRecalled, UnitsCommissioned, UnitsQuarantined, series_id
from caretrace.protocol.product_state import LOTS, SERIES, SeriesEntry
from caretrace.protocol.transaction import derived_id
from storage.blocks import height_key
from storage.index_store import IndexStore

LOT_SERIES = b"s"
RECALLED_LOTS = b"l"
RECALLED_SERIES = b"c"
QUARANTINED_SERIES = b"q"
# These entries have no tag. In MessagePack, they begin with the number of their fields and the size of the first.
# So these bytes depend on ``LotEntry`` (7 fields, first a GTIN of 14 digits) and ``SeriesEntry`` (9 fields, first an id
# of 32 bytes). ``index`` needs them when it begins with the state, which stores only the hashes of its keys.
_LOT_START = b"\x97\xae"
_SERIES_START = b"\x99\xc4\x20"
VALUE_STARTS = (_LOT_START, _SERIES_START)
_ID_BYTES = 32
_GTIN_DIGITS = 14


def lot_name(gtin: str, lot: str) -> bytes:
    """Return the name of a lot in keys."""
    return f"{gtin}{lot}\0".encode()


def maker_prefix(member: str) -> bytes:
    """Return the prefix of a maker's commissions."""
    return f"m{member}\0".encode()


def read_products(store: IndexStore) -> list[str]:
    """Return the GTINs of all lots, in order. This reads one key for each product."""
    gtins = []
    start = b""
    while keys := store.read_keys(LOT_SERIES, start, 1):
        gtin = keys[0][:_GTIN_DIGITS]
        gtins.append(gtin.decode())
        start = gtin + b"\xff"
    return gtins


def keys_of_event(state: StateReader, event: Event) -> Iterator[bytes]:
    """Yield the keys that an event adds."""
    match event:
        case LotRecalled():
            yield RECALLED_LOTS + lot_name(event.gtin, event.lot)
        case UnitsCommissioned() | LotCorrected() | UnitsQuarantined() if entry := SERIES.get(state, event.series):
            yield from _keys_of_series(state, entry)


def keys_of_value(state: StateReader, value: bytes) -> Iterator[bytes]:
    """Yield the keys of a value of the state, if it is a lot or a series."""
    with suppress(ValidationError):  # An entry of another table begins alike.
        if value.startswith(_SERIES_START):
            yield from _keys_of_series(state, SERIES.decode(value))
        elif (lot := LOTS.decode(value)).level is not None:
            yield RECALLED_LOTS + lot_name(lot.gtin, lot.lot)


def join_recalled_series(store: IndexStore, new_keys: AbstractSet[bytes]) -> set[bytes]:
    """Return the keys for series of recalled lots that follow from new keys. Series and recall come in any order."""
    found = list[bytes]()
    for key in new_keys:
        if key.startswith(RECALLED_LOTS):
            found += store.read_keys(LOT_SERIES + key[1:], b"", sys.maxsize)
        elif key.startswith(LOT_SERIES):
            recall = RECALLED_LOTS + key[1:-_ID_BYTES]
            if recall in new_keys or store.read_keys(recall, b"", 1):
                found.append(key[-_ID_BYTES:])
    return {RECALLED_SERIES + series for series in found}


def _keys_of_series(state: StateReader, entry: SeriesEntry) -> Iterator[bytes]:
    if lot := LOTS.get(state, entry.lot):  # If it has just been removed, a later block moves or removes the series.
        name = lot_name(lot.gtin, lot.lot)
        series = series_id(lot.gtin, entry.root)
        yield LOT_SERIES + name + series
        yield maker_prefix(lot.member) + height_key(entry.height) + series + derived_id(entry.transaction)
        if entry.recalled:
            yield RECALLED_LOTS + name
        if entry.quarantined:
            yield QUARANTINED_SERIES + series
