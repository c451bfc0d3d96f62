import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from storage.sqlite import FileDamagedError, FileSchema, FileTooNewError

FIRST = FileSchema("CREATE TABLE IF NOT EXISTS notes (text TEXT)")
SECOND = replace(FIRST, migrations=[lambda file: file.execute("ALTER TABLE notes RENAME TO letters")])


@pytest.fixture
def path(tmp_path):
    """A file of version 0 with one row."""
    with FIRST.transaction(tmp_path / "new" / "notes.db") as file:
        file.execute("INSERT INTO notes VALUES ('kept')")
    return tmp_path / "new" / "notes.db"


def content(path):
    with closing(sqlite3.connect(path)) as file:
        tables = [name for (name,) in file.execute("SELECT name FROM sqlite_master")]
        rows = {name: file.execute(f"SELECT * FROM {name}").fetchall() for name in tables}  # noqa: S608
        return file.execute("PRAGMA user_version").fetchone()[0], rows


@pytest.mark.parametrize("journal", ["WAL", "DELETE"])
def test_a_file_is_private_and_every_connection_has_the_settings_of_its_schema(tmp_path, journal):
    schema = replace(SECOND, journal=journal, pragmas=["cache_size = 77"])
    schema.open(tmp_path / "notes.db").close()

    with schema.transaction(tmp_path / "notes.db") as file:
        found = [file.execute(f"PRAGMA {name}").fetchone()[0] for name in ("journal_mode", "synchronous", "cache_size")]

    assert found == [journal.lower(), 2, 77]
    assert (tmp_path / "notes.db").stat().st_mode & 0o777 == 0o600


def test_a_migration_runs_once_and_keeps_the_rows(path):
    for _ in range(2):
        SECOND.open(path).close()

    assert content(path) == (1, {"letters": [("kept",)]})


def test_a_migration_that_fails_leaves_the_version_before_it(path):
    def fails(file):
        file.execute("DROP TABLE letters")
        raise OSError("the disk is gone")

    with pytest.raises(OSError, match="gone"):
        replace(SECOND, migrations=[*SECOND.migrations, fails]).open(path)

    assert content(path) == (1, {"letters": [("kept",)]})


@pytest.mark.parametrize("opening", [FIRST.open, FIRST.open_read_only])
def test_a_file_of_a_newer_release_is_refused_by_name_and_left_as_it_is(path, opening):
    SECOND.open(path).close()
    before = path.read_bytes()

    with pytest.raises(FileTooNewError, match=r"notes\.db was written by a newer release.*version 1.*up to 0"):
        opening(path)

    assert path.read_bytes() == before


def test_an_attached_file_of_an_older_release_is_migrated_first(path, tmp_path):
    with closing(SECOND.open(tmp_path / "own.db")) as file, SECOND.attached(file, path):
        file.execute("INSERT INTO letters SELECT * FROM old.letters")

    assert content(tmp_path / "own.db") == (1, {"letters": [("kept",)]})


def test_another_kind_of_file_is_named_as_damaged(path):
    path.write_bytes(b"no database" * 100)

    with pytest.raises(FileDamagedError, match=r"notes\.db"):
        FIRST.open(path)


def test_a_deleted_row_is_overwritten_whatever_the_default_of_this_sqlite(tmp_path):
    path = tmp_path / "drafts.db"
    schema = FileSchema("CREATE TABLE IF NOT EXISTS drafts (text);", ())
    with schema.transaction(path) as file:
        file.execute("INSERT INTO drafts VALUES ('Ada hides HIV')")

    with schema.transaction(path) as file:
        file.execute("DELETE FROM drafts WHERE text LIKE 'Ada%'")

    assert [each.name for each in tmp_path.iterdir() if b"Ada" in each.read_bytes()] == []
