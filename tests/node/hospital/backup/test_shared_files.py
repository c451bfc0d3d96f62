"""Backups share the unchanged months of the access log, and have records that the ledger has not registered yet."""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import timedelta
from pathlib import Path

import pytest
from pyrage import x25519

from caretrace.keys.keyfile import load_key_file
from node.hospital.access_log.checkpoints import AccessLog
from node.hospital.access_log.entries import Line
from node.hospital.backup import archive, snapshots
from node.hospital.backup.sets import BackupError
from node.hospital.member.custodian import Custodian
from node.settings.home import Home
from tests.support.backup_home import NOW, Hospital
from tests.support.store_damage import store_in

MONTHS_MS = [int((NOW - timedelta(days=days)).timestamp() * 1000) for days in (60, 30, 0)]


@contextmanager
def log_of(home: Home) -> Iterator[AccessLog]:
    keys = load_key_file(home.key_file)
    custodian = Custodian("north", b"", b"", keys.public["encryption"], b"", (keys.open_secrets(None)["encryption"],))
    with closing(store_in(home.path)) as rows, closing(AccessLog(home.access_log_folder, custodian, rows)) as log:
        yield log


def note(log: AccessLog, what: str, time_ms: int) -> None:
    log.add(
        [
            (
                "pia",
                Line(
                    time_ms=time_ms,
                    who="nurse",
                    name="",
                    act="read",
                    what=what,
                    purpose="TREAT",
                    outcome="ok",
                    source="ehr",
                ),
            )
        ],
        time_ms,
    )


def date(home: Home, files: str, time_ms: int) -> None:
    for path in home.access_log_folder.glob(files):
        os.utime(path, ns=(time_ms * 10**6,) * 2)


def sealed_months(north: Hospital) -> list[Path]:
    return sorted(north.backups.months_folder.glob("*.age"))


def restored_lines(north: Hospital, name: str, folder: Path) -> list[str]:
    north.restore(name, Home(folder))
    with log_of(Home(folder)) as log:
        return sorted(each.what for each in log.page("pia").waiting)


@pytest.fixture
def north(tmp_path: Path) -> Iterator[Hospital]:
    """A hospital with a line in September and in October, and one at the time of its first backup."""
    hospital = Hospital(tmp_path)
    with log_of(hospital.home) as log:
        for what, time_ms in zip("abc", MONTHS_MS, strict=True):
            note(log, what, time_ms)
    for files, time_ms in zip(("*-09.db", "*-10.db", "*-11.db"), MONTHS_MS, strict=True):
        date(hospital.home, files, time_ms)
    yield hospital
    hospital.book.close()


def test_unchanged_months_are_not_read_again_and_outlive_their_first_backup(
    north: Hospital, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = north.back_up()
    months = sealed_months(north)
    copied = list[str]()
    real = snapshots.find_corruption
    monkeypatch.setattr(snapshots, "find_corruption", lambda copy: copied.append(copy.name) or real(copy))
    with log_of(north.home) as log:
        # A running node opens old months to read them.
        assert len(log.page("pia").waiting) == 3
        later = north.back_up(day=40, keep_days=0)

    assert [path.name[:15] for path in months] == ["own_log.2026-09", "own_log.2026-10"]
    assert sorted(copied) == ["2026-11.db", "book.db", "people.db"]
    assert (later.expired, north.bad(), north.not_opening()) == ((first.name,), {}, {})
    assert restored_lines(north, later.name, tmp_path / "other") == ["a", "b", "c"]
    assert not any(b"nurse" in path.read_bytes() for path in north.backups.months_folder.iterdir())


def test_hourly_seals_do_not_change_old_months(north: Hospital) -> None:
    old = sorted(north.home.access_log_folder.glob("2026-*.db"))[:2]

    def seal(number: int) -> list[int]:
        with log_of(north.home) as log:
            note(log, "d", MONTHS_MS[2])
            log.prepare(number, MONTHS_MS[2])
            log.confirm(number, b"a receipt")
        return [path.stat().st_mtime_ns for path in old]

    assert seal(0) == seal(1)


def test_each_backup_has_a_changed_month_as_it_was(north: Hospital, tmp_path: Path) -> None:
    first = north.back_up()
    with log_of(north.home) as log:
        # The change is only in SQLite's log of writes.
        note(log, "late", MONTHS_MS[0] + 1)
        date(north.home, "*-09.db-wal", MONTHS_MS[2])
        second = north.back_up(day=1)

    assert restored_lines(north, first.name, tmp_path / "first") == ["a", "b", "c"]
    assert restored_lines(north, second.name, tmp_path / "second") == ["a", "b", "c", "late"]


def test_a_new_key_opens_all_months(north: Hospital, tmp_path: Path) -> None:
    north.back_up()
    north.identity = x25519.Identity.generate()

    assert restored_lines(north, north.back_up(day=1).name, tmp_path / "other") == ["a", "b", "c"]


def test_a_deleted_month_goes_with_its_last_backup(north: Hospital) -> None:
    north.back_up()
    (north.home.access_log_folder / "2026-09.db").unlink()

    north.back_up(day=1)
    before = {path.name[8:15] for path in north.backups.months_folder.iterdir()}
    north.back_up(day=2, keep_days=1)

    assert before - {path.name[8:15] for path in north.backups.months_folder.iterdir()} == {"2026-09"}


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["lost", "cut", "changed", "another month"])
def test_a_damaged_month_is_named_and_copied_again_and_the_rest_is_restored(
    north: Hospital, tmp_path: Path, damage: str
) -> None:
    made = north.back_up()
    september, october = sealed_months(north)
    content = september.read_bytes()
    names = [f"log/{september.name}"]
    september.unlink()
    wrong = {
        "cut": content[:-1],
        "changed": content[:-1] + bytes([content[-1] ^ 1]),
        "another month": october.read_bytes(),
    }
    if damage in wrong:
        september.write_bytes(wrong[damage])

    restored = north.restore(made.name, Home(tmp_path / "other"))

    assert [*north.bad()] == [*north.not_opening()] == [*restored.missing_files] == names
    assert (restored.blobs, list((tmp_path / "other").rglob("*2026-09*"))) == (2, [])
    with pytest.raises(BackupError):
        archive.unpack_backup_set(north.backups, made.name, [north.identity], lambda _: (tmp_path / "strict").joinpath)
    september.unlink(missing_ok=True)
    north.back_up(day=1)
    assert (north.bad(), restored_lines(north, made.name, tmp_path / "again")) == ({}, ["a", "b", "c"])


@pytest.mark.parametrize("is_committed_meanwhile", [False, True])
def test_a_record_that_release_0_5_0_has_accepted_and_not_yet_registered_comes_back(
    north: Hospital, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_committed_meanwhile: bool
) -> None:
    record = b"\x02" * 32
    keys = north.data_keys(north.home)
    other = Home(tmp_path / "other")
    data_key = keys.get(record)
    real = Path.read_bytes
    pending = north.home.path / "datakeys" / f"{record.hex()}.pending"
    sealed = north.store.get(record.hex())
    keys.destroy(record)
    pending.write_bytes(sealed)

    def read_bytes(path: Path) -> bytes:
        if path.parent.name == "datakeys" and is_committed_meanwhile and pending.exists():
            pending.rename(pending.with_suffix(""))
        return real(path)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", read_bytes)
        made = north.back_up()
    north.restore(made.name, other)

    assert north.data_keys(other).get(record) == data_key
    assert (other.path / "vault" / data_key.blob.hex()).exists()
