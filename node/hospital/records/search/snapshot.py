"""A chart as it was after one block.

A search takes several requests, and the members' ledgers differ by a block or two. So all of its requests name one
height, and see the versions that were current there. Permissions always come from the newest state.
"""

from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.entries import PEOPLE, RECORDS, Patient
from node.ledger.contracts.record_state import load_versions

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


def has_records_above(state: StateReader, patient: bytes, height: int) -> bool:
    """Tell whether a later block has added a record or a correction to a chart."""
    person = PEOPLE.get(state, patient)
    newest = person.newest_record if isinstance(person, Patient) else None
    return newest is not None and not is_registered_at(state, newest, height)
