"""Small SQLite files that are opened for one transaction at a time, with the vault's errors: key boxes and mail."""

import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from caretrace.paths import exists
from node.hospital.vault.errors import VaultFullError, VaultUnreachableError
from storage.sqlite import FileSchema


def move_restored_files(keys: Path, *paths: Path) -> None:
    """Move files from ``keys``, where a backup has them, to their places."""
    for path in paths:
        if exists(keys / path.name) and not exists(path):
            shutil.move(keys / path.name, path)


@contextmanager
def sqlite_transaction(
    path: Path, tables: str, *migrations: Callable[[sqlite3.Connection], object]
) -> Iterator[sqlite3.Connection]:
    """Open a private SQLite file for one transaction, and create or migrate its tables. Deleted rows are overwritten.

    Raises:
        VaultFullError, VaultUnreachableError: nothing changed.
    """
    try:
        with FileSchema(tables, migrations, "DELETE").transaction(path) as file:
            yield file
    except (sqlite3.Error, OSError) as error:
        if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL:
            raise VaultFullError(f"the disk of {path.name} is full") from None
        why = error.strerror if isinstance(error, OSError) else error
        raise VaultUnreachableError(f"{path.name} cannot be used: {why}") from None


def vacuum_database(path: Path, tables: str) -> None:
    """Rewrite an SQLite file, so that it keeps nothing of changed or deleted rows."""
    with sqlite_transaction(path, tables) as file:
        file.execute("VACUUM")
