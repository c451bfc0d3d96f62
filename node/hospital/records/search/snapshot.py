"""A chart as it was after one block.

A search takes several requests, and the members' ledgers differ by a block or two. So all of its requests name one
height, and see the versions that were current there. Permissions always come from the newest state.
"""

from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_versions
from node.ledger.views.rendering import walk_records

NEWEST_HEIGHT = 1 << 62
"""Above every block."""


def is_registered_at(state: StateReader, version: bytes, height: int) -> bool:
    """Tell whether a block up to this height has registered a version."""
    entry = RECORDS.get(state, version)
    return entry is not None and entry.height <= height


def version_at(state: StateReader, record: bytes, height: int) -> bytes | None:
    """Return the version of a record that was current at a height; None if the record came later."""
    newest_first = reversed(load_versions(state, record))
    return next((each for each in newest_first if is_registered_at(state, each, height)), None)


def newest_record_height(state: StateReader, patient: bytes) -> int:
    """Return the block that has added the last record or correction to a chart; 0 if it has none."""
    return next((entry.height for _, entry in walk_records(state, patient)), 0)


def has_records_above(state: StateReader, patient: bytes, height: int) -> bool:
    """Tell whether a later block has added a record or a correction to a chart."""
    return newest_record_height(state, patient) > height
