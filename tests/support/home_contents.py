"""Compares every file and row of two stopped homes. A new kind of file counts until it is listed here."""

import sqlite3
from contextlib import closing
from fnmatch import fnmatch

from node.settings.home import Home
from tests.support.store_damage import store_in

NOT_RESTORED = {
    "data/*": "the ledger, the votes and the accepted transactions come from the other members",
    "run/*": "exists only while the node runs",
    "vault/store/*": "compared by its rows",
    "datakeys/*": "compared by the rows of the store",
    "*-wal": "compared by the rows of its database",
    "*-shm": "compared by the rows of its database",
    "*-journal": "compared by the rows of its database",
    "*.part": "was being written",
    "journal.db": "the spool",
    "feed_log.db": "statistics of the feeds",
    "trade/serials.db": "built again from the ledger and the other members",
    "*caretrace-folder": "marks a mounted disk",
    "*.used": "marks a mounted disk",
    "backup.json": "the result of the last backup",
    "archive.json": "the result of the last archiving",
    "inventory.json": "lists the home's own files",
    "restored": "written by the restore",
    "restore_point.json": "written by the restore",
    "own_log.restored": "written by the restore",
    "node.log": "the output of a test network's node",
    "gateway.log": "the output of a test network's gateway",
}
"""The reviewed list: what a restore need not bring back, and why."""
_DERIVED_TABLES = {"tombstones.db": {"totals", "history", "checkpoints"}}


def contents(home: Home) -> dict[str, set[object]]:
    with closing(store_in(home.path)) as store:
        found = {"the store": {*store.rows(strict=True)}}
    for path in [*home.path.rglob("*")]:
        name = str(path.relative_to(home.path))
        if not path.is_file() or any(fnmatch(name, each) for each in NOT_RESTORED):
            continue
        if path.suffix != ".db":
            # A restored node moves ciphertexts into their subfolders.
            found[f"vault/{path.name}" if name.startswith("vault/") else name] = {path.read_bytes()}
            continue
        with closing(sqlite3.connect(path)) as file:
            tables = {table for (table,) in file.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
            for table in tables - _DERIVED_TABLES.get(name, set()):
                rows = file.execute(f"SELECT * FROM {table}").fetchall()  # noqa: S608
                found[f"{name}: {table}"] = {*rows, len(rows)}
    return found


def differences(original: Home, restored: Home) -> dict[str, tuple[int, int]]:
    """Return each place that differs, with how much only the original has, and how much only the restored home."""
    before, after = contents(original), contents(restored)
    pairs = {name: (before.get(name, set()), after.get(name, set())) for name in before.keys() | after.keys()}
    return {name: (len(old - new), len(new - old)) for name, (old, new) in pairs.items() if old != new}
