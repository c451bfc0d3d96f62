"""Changes the files of an access log as a forger would who has the member's keys."""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from caretrace.keys.encryption import open_at_rest
from node.hospital.access_log import plain_texts
from node.hospital.access_log.cipher import LogCipher


def forge(folder: Path, secrets: Sequence[bytes], statement: str, pattern: str = "2*.db") -> None:
    """Run a statement on the plain texts of some files, and encrypt them again."""
    with closing(sqlite3.connect(folder / "people.db")) as file:
        (sealed,) = file.execute("SELECT value FROM notes WHERE name = 'key'").fetchone()
    cipher = LogCipher(open_at_rest(secrets, sealed, b"own-log"))
    for path in folder.glob(pattern):
        with closing(sqlite3.connect(path)) as file, file:
            if path.name == "people.db":
                file.execute(statement)
                continue
            plain_texts._convert_texts(file, plain_texts._TEXTS_OF_MONTH, cipher.decrypt_text)
            plain_texts._set_details(file, [(*cipher.decrypt_details(*row[:4]), *row[4:]) for row in _lines(file)])
            file.execute(statement)
            plain_texts._convert_texts(file, plain_texts._TEXTS_OF_MONTH, cipher.encrypt_text)
            plain_texts._set_details(
                file, [("", cipher.encrypt_details(*row[:4]), "", "", *row[4:]) for row in _lines(file)]
            )


def _lines(file: sqlite3.Connection) -> list[tuple]:
    return file.execute(plain_texts._NEXT_LINES, (0, 0, 0, -1)).fetchall()
