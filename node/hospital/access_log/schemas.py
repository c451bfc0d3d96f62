"""The tables of a hospital's access log, and their versions: one file for each month, and one for the patients.

An entry is stored in the month in which it arrives, and a checkpoint in the month in which it is made. So old entries
expire by deleting a file. In column names, ``seal`` is a checkpoint's number, and ``patient`` a random row id.
``place`` counts a patient's entries of one millisecond from 0, which makes their key unique in the file.

| table | file | a row is |
|---|---|---|
| ``lines`` | month | an entry. ``who`` is a row of ``staff``; ``seal`` is NULL until a checkpoint takes it |
| ``staff``, ``roles`` | month | a person as one source names them; their role |
| ``unsettled``, ``mistakes`` | month | the key of an entry without a confirmed checkpoint; of a mistaken one |
| ``seals``, ``days`` | month | a checkpoint with its receipt; the times that a source has delivered for a day |
| ``entries`` | both | no entry of the log, but a leaf: of an hourly tree in a month, else of the daily tree |
| ``people``, ``newest`` | people | a patient's row id; the checkpoint with their newest entries |
| ``lost`` | people | a range of checkpoints that the ledger has and this log lacks |
| ``sources``, ``deliveries``, ``gaps`` | people | a reporting system; an imported file; a time of possible loss |
| ``employees``, ``encounters``, ``complaints``, ``findings`` | people | the officer's data; a finding is a verdict |
| ``notes`` | people | a named value: the log's wrapped key, the progress of checkpoints, or a cache |

Example: a read of 31 January that is imported on 2 February is a row of ``lines`` and of ``unsettled`` in February's
file. The next checkpoint sets its ``seal``. Once the ledger has that checkpoint, the row in ``unsettled`` goes.

Texts about people are encrypted (``cipher``), and an entry's act, data, purpose and outcome share the column ``what``.
"""

import sqlite3

from node.formats.fhir.mrn import Mrn
from storage.sqlite import FileSchema

PEOPLE = "people.db"
OFFICER = b"officer"
"""The associated data of the officer's encrypted rows."""

# The hashed leaves of a checkpoint's tree. With them, a proof needs neither the entries nor the secrets of other
# patients. ``link`` is the checkpoint that the value names: with the previous entries in a month's file, else with the
# newest.
_ENTRIES = """
CREATE TABLE IF NOT EXISTS entries (
    seal INTEGER, key_hash BLOB, value_hash BLOB NOT NULL, patient INTEGER NOT NULL, link INTEGER,
    PRIMARY KEY (seal, key_hash)
) WITHOUT ROWID;
"""
_OF_OFFICER = """
CREATE TABLE IF NOT EXISTS employees (id TEXT PRIMARY KEY, content BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS encounters (
    patient INTEGER, start_ms INTEGER, department TEXT, who TEXT, end_ms INTEGER,
    PRIMARY KEY (patient, start_ms, department, who)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS complaints (
    key TEXT PRIMARY KEY, patient INTEGER NOT NULL, time_ms INTEGER NOT NULL, content BLOB NOT NULL
);
CREATE TABLE IF NOT EXISTS findings (
    digest TEXT PRIMARY KEY, patient INTEGER NOT NULL, time_ms INTEGER NOT NULL, content BLOB NOT NULL
);
CREATE TRIGGER IF NOT EXISTS forget AFTER DELETE ON people BEGIN
    DELETE FROM encounters WHERE patient = old.number;
    DELETE FROM complaints WHERE patient = old.number;
    DELETE FROM findings WHERE patient = old.number;
END;
"""
PEOPLE_OF_VERSION_0 = (
    "CREATE TABLE IF NOT EXISTS people (number INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, secret BLOB NOT NULL)"
)
_OF_PEOPLE = f"""{_ENTRIES}
{PEOPLE_OF_VERSION_0};
CREATE TABLE IF NOT EXISTS newest (patient INTEGER PRIMARY KEY, seal INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS lost (first INTEGER PRIMARY KEY, last INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS notes (name TEXT PRIMARY KEY, value NOT NULL);
CREATE TABLE IF NOT EXISTS sources (
    name TEXT PRIMARY KEY, since_ms INTEGER, delivered_ms INTEGER, refused INTEGER NOT NULL DEFAULT 0,
    refused_ms INTEGER, refusal TEXT NOT NULL DEFAULT ''
);
{_OF_OFFICER}
"""
# ``unsettled`` has the keys of the entries whose checkpoint is not confirmed yet. An index by checkpoint would keep
# them for years.
_OF_MONTH = f"""{_ENTRIES}
CREATE TABLE IF NOT EXISTS staff (
    number INTEGER PRIMARY KEY, id TEXT NOT NULL, name TEXT NOT NULL, source TEXT NOT NULL, UNIQUE (id, name, source)
);
CREATE TABLE IF NOT EXISTS lines (
    patient INTEGER, time_ms INTEGER, place INTEGER, who INTEGER NOT NULL, act TEXT NOT NULL, what TEXT NOT NULL,
    purpose TEXT NOT NULL, outcome TEXT NOT NULL, seal INTEGER, PRIMARY KEY (patient, time_ms, place)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS by_staff ON lines (who, time_ms);
CREATE TABLE IF NOT EXISTS roles (who INTEGER PRIMARY KEY, role TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS unsettled (
    patient INTEGER, time_ms INTEGER, place INTEGER, PRIMARY KEY (patient, time_ms, place)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS seals (
    number INTEGER PRIMARY KEY, time_ms INTEGER NOT NULL, hour_root BLOB NOT NULL, newest_root BLOB, receipt BLOB
);
"""
_OF_DELIVERIES = """
ALTER TABLE lines ADD COLUMN delivery INTEGER;
CREATE TABLE IF NOT EXISTS mistakes (
    patient INTEGER, time_ms INTEGER, place INTEGER, PRIMARY KEY (patient, time_ms, place)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS days (
    source TEXT, delivery INTEGER, day INTEGER, first_ms INTEGER NOT NULL, last_ms INTEGER NOT NULL,
    PRIMARY KEY (source, delivery, day)
) WITHOUT ROWID;
REPLACE INTO days SELECT source, 0, time_ms / 86400000, min(time_ms), max(time_ms)
    FROM staff CROSS JOIN lines ON who = number
    WHERE source != 'caretrace' AND source NOT GLOB '*caretrace-offices' GROUP BY 1, 3
"""
_TRIGGER = _OF_OFFICER[_OF_OFFICER.index("CREATE TRIGGER") :]
_REPLACE_CHECKPOINT_INDEX = """
BEGIN;
INSERT OR IGNORE INTO unsettled SELECT patient, time_ms, place FROM lines
    WHERE seal IS NULL OR seal >= (SELECT coalesce(max(number), 0) FROM seals);
DROP INDEX by_seal;
COMMIT;
"""


def normalise_patient_id(patient: str) -> str:
    """Return a patient's id without its system, letter case and leading zeros."""
    return Mrn.parse(patient).value.lower().lstrip("0")


def _list_plain_parts(connection: sqlite3.Connection, is_used: bool) -> None:
    """Record what is left to do in a file. The part ``rest`` has the key of the last entry that was encrypted."""
    connection.execute("CREATE TABLE plain (part TEXT PRIMARY KEY, patient INTEGER, time_ms INTEGER, place INTEGER)")
    if is_used:
        connection.execute("INSERT INTO plain VALUES ('texts', 0, 0, 0), ('rest', 0, 0, 0)")


def _month_version_1(connection: sqlite3.Connection) -> None:
    _list_plain_parts(connection, bool(connection.execute("SELECT 1 FROM staff").fetchone()))


def _people_version_1(connection: sqlite3.Connection) -> None:
    """Leave only row ids in ``people``. Release 0.5.0 then reports an error, and adds no entry."""
    _list_plain_parts(
        connection, bool(connection.execute("SELECT 1 FROM notes UNION SELECT 1 FROM sources").fetchone())
    )
    connection.create_function("value_of", 1, normalise_patient_id)
    for statement in (
        "CREATE TABLE plain_people (number INTEGER PRIMARY KEY, id TEXT, secret BLOB, value TEXT)",
        "INSERT INTO plain_people SELECT number, id, secret, value_of(id) FROM people",
        "CREATE INDEX by_value ON plain_people (value)",
        "DROP TABLE people",
        "CREATE TABLE people (number INTEGER PRIMARY KEY)",
        "INSERT INTO people SELECT number FROM plain_people",
        _TRIGGER,
    ):
        connection.execute(statement)


def _people_version_2(connection: sqlite3.Connection) -> None:
    # A rollback sets the version back, and leaves this table.
    connection.execute(
        "CREATE TABLE IF NOT EXISTS gaps (source TEXT, from_ms INTEGER, to_ms INTEGER, cause TEXT, "
        "PRIMARY KEY (source, from_ms, to_ms, cause))"
    )


def _people_version_3(connection: sqlite3.Connection) -> None:
    connection.execute(
        "CREATE TABLE IF NOT EXISTS deliveries (number INTEGER PRIMARY KEY, source TEXT NOT NULL, name BLOB NOT NULL, "
        "time_ms INTEGER NOT NULL, lines INTEGER NOT NULL, is_mistaken INTEGER NOT NULL)"
    )


def _month_version_2(connection: sqlite3.Connection) -> None:
    """Add each entry's delivery, the entries marked as mistaken, and each source's times on each UTC day.

    An entry has no delivery if it came through the gateway, or in several files. In ``days``, that is delivery 0.
    """
    for statement in _OF_DELIVERIES.split(";"):
        connection.execute(statement)


def replace_checkpoint_index(month: sqlite3.Connection) -> None:
    """Replace the index of all entries by checkpoint, if a month's file still has it, with ``unsettled``."""
    if month.execute("SELECT 1 FROM sqlite_master WHERE name = 'by_seal'").fetchone():
        month.executescript(_REPLACE_CHECKPOINT_INDEX)


PEOPLE_SCHEMA = FileSchema(_OF_PEOPLE, (_people_version_1, _people_version_2, _people_version_3))
MONTH_SCHEMA = FileSchema(_OF_MONTH, (_month_version_1, _month_version_2))
