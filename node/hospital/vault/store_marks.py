"""Stores the marks of ``release_guard``. The store itself imports that module, so it cannot declare their table."""

from contextlib import suppress

from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import RowDamagedError
from node.hospital.vault.table_rules import NO_NAMES, Key, With
from node.hospital.vault.tables import MARK, Table


def mark_store(data_keys: DataKeyStore, row: str) -> None:
    """Store a mark, unless it is there. Call it before storing the data that needs the mark. This blocks."""
    with suppress(RowDamagedError):
        if data_keys.store.get(row):
            return
    _STORE_MARKS.open(data_keys).put(bytes.fromhex(row.partition("-")[2]), MARK)


_STORE_MARKS = Table(
    "derived",
    Key[bytes]("the number of a mark"),
    bytes,
    content="says that the store has had data that an older release would misread",
    on_damage="rebuild",
    at_merger=With("conversion of"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
