"""Frequent backups copy only the changed pages of a large log, and each of them restores the log of its time."""

import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from io import BytesIO
from itertools import count
from pathlib import Path

import pytest
from pyrage import x25519

from node.hospital.backup import damage, shared_files
from node.hospital.backup.backups import CreatedBackup, create_backup, restore_file
from node.hospital.backup.packing import PAGE_BYTES, apply_changed_pages
from node.hospital.backup.sets import BackupError
from node.hospital.backup.snapshots import open_database_file_in_place
from node.settings.home import Home, load_config
from tests.support.backup_home import CHAIN, NOW, Hospital, ignored
from tests.support.store_damage import flip

pytestmark = pytest.mark.slow

MONTH = "own_log/2026-11.db"
DAY_MINUTES = 24 * 60


class Logging(Hospital):
    """A hospital whose node has a database of 2,000 lines open."""

    def __init__(self, folder: Path, file: str) -> None:
        super().__init__(folder)
        self.file = file
        self.path = self.home.path / file
        self._minutes = count(0, 5)
        self.path.parent.mkdir(exist_ok=True)
        self.log = sqlite3.connect(self.path, isolation_level=None)
        self.log.executescript("PRAGMA journal_mode = WAL; CREATE TABLE lines (what BLOB)")
        self.note(2000)

    def note(self, lines: int) -> None:
        self.log.execute("INSERT INTO lines SELECT randomblob(200) FROM json_each(?)", (str([0] * lines),))

    def own_backup(self, later_minutes: int = 0) -> CreatedBackup:
        now = NOW + timedelta(minutes=next(self._minutes) + later_minutes)
        to = [self.identity.to_public()]
        return create_backup(
            self.home, load_config(self.home, {}), CHAIN, self.backups, to, now, NOW, ignored, thins=True
        )

    def parts(self, made: CreatedBackup) -> list[Path]:
        names = shared_files.parse_chunk_list(self.backups.months_file(made.name).read_bytes(), made.name)
        return [self.backups.months_folder / name for name in names]

    def restored(self, made: CreatedBackup) -> tuple[list[tuple[bytes]], list[str]]:
        """Return the lines of a backup, and what its restoration misses."""
        home = Home(self.home.path.with_name(made.name))
        missing = self.restore(made.name, home).missing_files
        return lines_in(home.path / self.file), [*missing]


def lines_in(path: Path) -> list[tuple[bytes]]:
    with closing(sqlite3.connect(path)) as file:
        return file.execute("SELECT what FROM lines").fetchall()


@pytest.fixture
def north(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Iterator[Logging]:
    monkeypatch.setattr(shared_files, "LARGE_BYTES", PAGE_BYTES)
    monkeypatch.setattr(shared_files, "AT_REST_S", 10**10)
    hospital = Logging(tmp_path, getattr(request, "param", MONTH))
    with closing(hospital.log), closing(hospital.book), closing(hospital.store):
        yield hospital


@pytest.mark.parametrize("north", [MONTH, "own_log/people.db", "trade/events.db"], indirect=True)
def test_one_new_line_costs_a_few_pages_and_no_new_line_costs_none(north: Logging) -> None:
    north.own_backup()
    north.note(1)
    second = north.own_backup()
    third = north.own_backup()

    whole, changes = north.parts(second)
    assert changes.stat().st_size < 5 * PAGE_BYTES
    assert second.sealed_bytes < whole.stat().st_size / 10
    assert north.parts(third) == [whole, changes]
    assert (north.restored(third), north.bad()) == ((lines_in(north.path), []), {})
    assert {f"log/{whole.name}", f"log/{changes.name}"} < damage.backup_file_change_stamps(north.backups).keys()


@pytest.mark.slow
@pytest.mark.parametrize("order", range(3))
def test_each_backup_has_the_lines_of_its_time_whatever_has_changed(north: Logging, order: int) -> None:
    changes = [
        "UPDATE lines SET what = randomblob(300) WHERE rowid % 97 = 0",
        "DELETE FROM lines WHERE rowid % 2 = 0",
        "INSERT INTO lines SELECT what FROM lines",
        "PRAGMA wal_checkpoint(TRUNCATE)",
        "VACUUM",
    ]
    made = []
    for change in [*random.Random(order).sample(changes, len(changes)), "VACUUM"]:
        north.log.executescript(change)
        made.append((north.own_backup(50), lines_in(north.path)))  # The third is the first of an hour.

    assert all(north.restored(backup) == (lines, []) for backup, lines in made)


def test_a_journal_is_restored_with_its_last_line(north: Logging) -> None:
    north.home.logins_folder.mkdir()
    for lines in (1000, 1001, 2000, 900):
        (north.home.logins_folder / "journal-2026-11.jsonl").write_text("a proof\n" * lines)
        north.restored(made := north.own_backup())

        journal = north.home.path.with_name(made.name) / "logins" / "journal-2026-11.jsonl"
        assert journal.read_text() == "a proof\n" * lines


def test_commits_during_a_backup_do_not_change_what_it_reads(north: Logging, tmp_path: Path) -> None:
    with open_database_file_in_place(north.path) as file:
        north.note(500)
        north.log.executescript("PRAGMA wal_checkpoint")
        (tmp_path / "read.db").write_bytes(file.read())

    assert (file.name, len(lines_in(tmp_path / "read.db"))) == (str(north.path), 2000)


def test_a_long_reader_hides_no_line_from_a_backup(north: Logging) -> None:
    north.own_backup()
    with closing(sqlite3.connect(north.path)) as officer:
        officer.execute("BEGIN").execute("SELECT count(*) FROM lines").fetchall()
        north.note(1)

        assert north.restored(north.own_backup()) == (lines_in(north.path), [])


def test_each_day_begins_with_a_whole_copy_and_thinning_removes_the_changes(north: Logging) -> None:
    first = north.own_backup()
    north.note(1)
    north.own_backup()

    later = north.own_backup(2 * DAY_MINUTES)

    (old,) = north.parts(first)
    (new,) = north.parts(later)
    assert {path.stem for path in north.backups.months_folder.iterdir()} == {old.stem, new.stem}


@pytest.mark.parametrize("lost", ["*.pages", "*.age", "the key"])
def test_a_backup_begins_again_if_it_cannot_build_on_the_last(north: Logging, lost: str) -> None:
    north.own_backup()
    north.note(1)
    if lost == "the key":
        north.identity = x25519.Identity.generate()
    else:
        next(north.backups.months_folder.glob(lost)).write_bytes(b"cut")

    made = north.own_backup()

    assert (len(north.parts(made)), north.restored(made)) == (1, (lines_in(north.path), []))


@pytest.mark.parametrize("damage", ["changed", "another part"])
def test_a_damaged_part_is_named_and_the_lines_before_it_are_restored(north: Logging, damage: str) -> None:
    for _ in range(4):
        made = north.own_backup()
        north.note(1)
    _, second, third, _ = north.parts(made)
    if damage == "changed":
        flip(third, 1000)
    else:
        third.write_bytes(second.read_bytes())

    lines, missing = north.restored(made)

    assert (len(lines), missing, [*north.bad()]) == (2001, [f"log/{third.name}"], missing)


def test_damage_of_the_home_is_named_within_an_hour_and_does_not_come_back_from_a_backup(north: Logging) -> None:
    north.own_backup()
    north.note(1)
    north.own_backup()
    north.log.close()
    flip(north.path, 50 * PAGE_BYTES)
    names = [f"log/{north.parts(north.own_backup())[-1].name}"]
    not_opening = north.not_opening()
    next_hour = north.own_backup(45)

    config = load_config(north.home, {})
    *_, missing = restore_file(north.backups, next_hour.name, [north.identity], north.home, config, MONTH)

    assert ([*not_opening], [*next_hour.damaged], [*missing]) == (names, [MONTH], names)
    assert len(lines_in(north.path)) == 2001


@pytest.mark.parametrize("changes", [b"", (1 << 60).to_bytes(8), bytes(8) + (1 << 60).to_bytes(8) + b"page"])
def test_changes_that_would_leave_a_hole_are_refused(changes: bytes) -> None:
    with pytest.raises(BackupError, match="do not fit"):
        apply_changed_pages(BytesIO(changes), BytesIO(b"a copy"))
