"""Backups of a home with all that a node may have, and what a disk, an intruder or a fault makes of them."""

import io
import sqlite3
import tarfile
from collections.abc import Iterator
from contextlib import closing
from datetime import date
from pathlib import Path

import pytest
from pyrage import x25519

from caretrace.keys.keyfile import KeyFileError, load_key_file
from node.formats.fhir.patient_matching import Demographics
from node.hospital.access_log.checkpoints import AccessLog
from node.hospital.access_log.entries import Line
from node.hospital.backup.archive import unpack_backup_set
from node.hospital.backup.backups import restore_home
from node.hospital.backup.encryption import encrypt_to_file
from node.hospital.backup.sets import BackupError, move_restored_access_log
from node.hospital.member.custodian import Custodian
from node.hospital.people.demographics_store import DemographicsStore
from node.hospital.people.key_backups import WrappedKeyBackupStore
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.search_log import PatientSearchLog, SearchLogEntry
from node.hospital.vault.folder import PrivateFolder
from node.hospital.vault.small_files import sqlite_transaction
from node.hospital.vault.vault import STORED_PIECE_BYTES, Vault
from node.settings.home import Home
from storage.files import are_votes_lost
from tests.support.backup_home import CONTENT, Hospital
from tests.support.full_disk import refusing_writes
from tests.support.store_damage import file_of, key_of, store_in


def files_of(home: Home) -> dict[str, bytes]:
    """All that a home holds but its databases, which are not the same bytes. Of its store, the rows."""
    paths = [
        path for path in home.path.rglob("*") if path.is_file() and path.parent.name not in ("trade", "data", "store")
    ]
    files = {
        path.name: path.read_bytes()
        for path in paths
        if path.name not in ("caretrace.keys", "datakeys.used", "restore_point.json")
    }
    with closing(store_in(home.path)) as store:
        return files | dict(store.rows(strict=True))


@pytest.fixture
def north(tmp_path: Path) -> Iterator[Hospital]:
    hospital = Hospital(tmp_path, CONTENT)
    yield hospital
    hospital.book.close()


def test_a_home_comes_back_as_it_was_but_for_its_ledger_and_its_vote(north: Hospital, tmp_path: Path) -> None:
    made = north.back_up()
    other = Home(tmp_path / "other")

    restored = north.restore(made.name, other)

    assert (restored.member, restored.blobs, restored.missing) == ("north", 2, {})
    assert files_of(other) == files_of(north.home)
    assert [path.name for path in other.path.iterdir() if path.stat().st_mode & 0o077] == []
    with closing(sqlite3.connect(other.path / "trade" / "book.db")) as book:
        assert book.execute("SELECT seed FROM keys").fetchall() == [("a key that holds goods",)]
    assert are_votes_lost(other.path / "data", load_key_file(other.key_file).public["node"])


def test_the_sealed_keys_of_patients_come_back(north: Hospital, tmp_path: Path) -> None:
    WrappedKeyBackupStore(north.home.key_boxes_file, north.store).keep(b"pia", "south", b"her list", [b"a place"], b"")
    other = Home(tmp_path / "other")

    north.restore(north.back_up().name, other)

    with closing(store_in(other.path)) as rows:
        assert WrappedKeyBackupStore(other.key_boxes_file, rows).find(b"a place") == b"her list"
    assert other.key_boxes_file.stat().st_mode & 0o077 == 0


def test_the_file_with_e_mail_addresses_comes_back(north: Hospital, tmp_path: Path) -> None:
    with sqlite_transaction(north.home.mail_file, "CREATE TABLE people (sealed)") as file:
        file.execute("INSERT INTO people VALUES ('pia')")
    other = Home(tmp_path / "other")

    north.restore(north.back_up().name, other)

    with sqlite_transaction(other.mail_file, "") as file:
        assert file.execute("SELECT * FROM people").fetchall() == [("pia",)]


def test_patients_names_and_the_notes_of_searches_come_back(north: Hospital, tmp_path: Path) -> None:
    def names(home: Home) -> DemographicsStore:
        return DemographicsStore(north.data_keys(home), MrnIndex(north.data_keys(home)))

    keys = load_key_file(north.home.key_file)
    other = Home(tmp_path / "other")
    custodian = Custodian("north", b"", b"", keys.public["encryption"], b"", (keys.open_secrets(None)["encryption"],))
    otto = Demographics("Otto", "Weiss", "1951-02-09")
    note = SearchLogEntry(time_ms=0, who="kim", member="north", number="4712")
    names(north.home).store_manually_entered("kis|4712", otto)
    PatientSearchLog(north.home.logins_folder, custodian).add(note)

    north.restore(north.back_up().name, other)

    assert [each.person for each in names(other).by_birth_date("1951-02-09")] == [otto]
    assert list(PatientSearchLog(other.logins_folder, custodian).read(date.min, date.max)) == [note]


def test_what_is_there_already_is_not_copied_again(north: Hospital) -> None:
    first = north.back_up()
    north.add(b"\x03" * 32, b"a new one")

    second = north.back_up(day=1)

    assert ((first.copied, first.blobs), (second.copied, second.blobs)) == ((2, 2), (1, 3))
    assert north.bad() == {}


def test_no_secret_of_a_home_stands_in_its_backups_in_clear(north: Hospital) -> None:
    north.back_up()
    secrets = [each for name, content in north.store.rows() for each in (content, key_of(north.store.place, name))]
    secrets += load_key_file(north.home.key_file).open_secrets(None).values()
    secrets += [secret.hex().encode() for secret in secrets] + [b"a key that holds goods"]

    kept = [path.read_bytes() for path in north.backups.folder.rglob("*") if path.is_file()]

    assert len(kept) == 6
    assert not any(secret in content for secret in secrets for content in kept)


@pytest.mark.parametrize("cut", [False, True], ids=["a changed byte", "cut short where a piece ends"])
def test_what_the_nodes_own_disk_damages_stays_whole_in_the_backup(north: Hospital, tmp_path: Path, cut: bool) -> None:
    before = files_of(north.home)
    north.back_up()
    path = file_of(north.home.path / "vault", bytes.fromhex(north.records[0]))
    content = path.read_bytes()
    path.write_bytes(content[:STORED_PIECE_BYTES] if cut else b"\0" + content[1:])

    made = north.back_up(day=1)
    north.restore(made.name, Home(tmp_path / "other"))

    assert list(made.damaged) == ([north.records[0]] if cut else [])
    assert north.bad() == {}
    assert files_of(Home(tmp_path / "other")) == before


def test_ciphertext_that_is_damaged_before_its_first_backup_is_named_and_not_kept(north: Hospital) -> None:
    path = file_of(north.home.path / "vault", bytes.fromhex(north.records[0]))
    path.write_bytes(b"\0" + path.read_bytes()[1:])

    made = north.back_up()

    assert list(made.damaged) == [north.records[0]]
    assert north.backups.blobs() == [north.records[1]]


def test_a_vault_that_lost_its_ciphertext_does_not_pass_for_one_without_records(north: Hospital) -> None:
    first = north.back_up()
    for name in north.records:
        north.vault.remove(bytes.fromhex(name))

    second = north.back_up(day=1)

    assert (first.damaged, list(second.damaged)) == ({}, ["2 of 2 records"])
    assert sorted(north.backups.blobs()) == sorted(north.records)


def test_what_was_erased_goes_from_the_backups_with_the_last_one_that_had_it(north: Hospital) -> None:
    first = north.back_up()
    north.vault.remove(bytes.fromhex(north.records[0]))
    north.data_keys(north.home).destroy(b"\x01" * 32)

    soon = north.back_up(day=14)
    still_there = north.backups.blobs()
    late = north.back_up(day=28, keep_days=27)

    assert (soon.expired, sorted(still_there)) == ((), sorted(north.records))
    assert (late.expired, north.backups.blobs()) == ((first.name,), [north.records[1]])
    assert north.backups.names() == [soon.name, late.name]


def test_every_damage_of_a_backup_is_found_and_named(north: Hospital) -> None:
    made = north.back_up()
    changed, gone = (north.backups.folder / "vault" / name for name in north.records)
    sealed = north.backups.archive_file(made.name)
    for path in (changed, sealed):
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.write_bytes(content)
    gone.unlink()

    found = north.bad()

    assert set(found) == {made.name, *north.records}
    with pytest.raises(BackupError) as refused:
        north.not_opening()
    assert refused.value.code == "backup.cannot_open"


def test_with_the_keys_every_record_is_opened_and_what_does_not_open_is_named(north: Hospital) -> None:
    north.back_up()
    whole = north.not_opening()
    # Its checksum fits, as it would after an intruder: what the data key opens is another ciphertext.
    first, second = (north.backups.folder / "vault" / name for name in north.records)
    other = Vault(PrivateFolder.open_read_only(second.parent))
    size_bytes = other.size_bytes(bytes.fromhex(second.name))
    pieces = list(other.chunks(bytes.fromhex(second.name), size_bytes))
    first.unlink()
    with Vault(PrivateFolder(first.parent)).begin_with_id(bytes.fromhex(first.name)) as file:
        file.write(b"".join(pieces))
        file.keep()

    found = north.not_opening()

    assert (whole, north.bad()) == ({}, {})
    assert [name[:2] for name in found] == ["r-"]


def test_records_whose_ciphertext_is_in_an_object_store_are_not_called_damaged(north: Hospital) -> None:
    north.store.close()
    north.store.place.folder.rename(north.home.path / "store")
    with north.home.config_file.open("a") as settings:
        settings.write('\n[vault]\nurl = "s3://records/north"\n')

    made = north.back_up()

    assert made.blobs == 0
    assert north.not_opening() == {}


def test_an_interrupted_restoration_is_no_home_yet_and_goes_on(north: Hospital, tmp_path: Path) -> None:
    made = north.back_up()
    other = Home(tmp_path / "other")

    def interrupted(done: int, _of: int) -> None:
        if done == 1:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        restore_home(north.backups, made.name, [north.identity], other, interrupted)
    is_home = other.config_file.exists()
    north.restore(made.name, other)

    assert not is_home
    assert files_of(other) == files_of(north.home)


def test_another_backup_does_not_go_on_where_one_was_interrupted(north: Hospital, tmp_path: Path) -> None:
    first = north.back_up()
    second = north.back_up(day=1)
    other = Home(tmp_path / "other")

    def interrupted(_done: int, _of: int) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        restore_home(north.backups, second.name, [north.identity], other, interrupted)
    with pytest.raises(BackupError, match=second.name) as refused:
        north.restore(first.name, other)

    assert refused.value.code == "home.exists"
    assert not other.config_file.exists()


def test_nothing_is_restored_over_something(north: Hospital) -> None:
    made = north.back_up()
    before = files_of(north.home)

    with pytest.raises(BackupError) as refused:
        north.restore(made.name, north.home)

    assert refused.value.code == "home.exists"
    assert files_of(north.home) == before


@pytest.mark.parametrize("left", [None, bytes(600)])
def test_a_home_that_lost_its_keys_makes_no_backup_that_outlives_those_that_have_them(
    north: Hospital, left: bytes | None
) -> None:
    made = north.back_up()
    north.home.key_file.unlink()
    if left is not None:
        north.home.key_file.touch(mode=0o600)
        north.home.key_file.write_bytes(left)

    with pytest.raises(KeyFileError):
        north.back_up(day=99, keep_days=0)

    assert north.backups.names() == [made.name]


def test_backups_of_another_home_are_left_alone(north: Hospital, tmp_path: Path) -> None:
    made = north.back_up()
    content = north.home.config_file.read_text()
    north.home.config_file.write_text(content.replace('name = "north"', 'name = "south"'))

    with pytest.raises(BackupError) as refused:
        north.back_up(day=99, keep_days=0)

    assert refused.value.code == "backup.other_home"
    assert north.backups.names() == [made.name]


def test_what_an_interrupted_backup_has_left_is_none_and_goes_with_the_next(north: Hospital) -> None:
    made = north.back_up()
    leftover = north.backups.archive_file("20261104T020000Z")
    leftover.write_bytes(b"cut short")
    another = leftover.with_name("inventory.csv")
    another.write_text("a list that somebody keeps here")

    before = north.backups.names()
    north.back_up(day=2)

    assert before == [made.name]
    assert not leftover.exists()
    assert another.exists()


@pytest.mark.parametrize("name", ["../outside", "/tmp/outside", "keys/../../outside", "data/ledger", "trade/x.db"])
def test_what_somebody_else_has_sealed_writes_nowhere_but_into_the_home(
    north: Hospital, tmp_path: Path, name: str
) -> None:
    made = north.back_up()
    other = Home(tmp_path / "other")

    def forged(file: io.BufferedWriter) -> None:
        with tarfile.open(fileobj=file, mode="w|") as archive:
            for each, content in (("config.toml", north.home.config_file.read_bytes()), (name, b"mine")):
                entry = tarfile.TarInfo(each)
                entry.size = len(content)
                archive.addfile(entry, io.BytesIO(content))

    with north.backups.archive_file(made.name).open("wb") as file:
        encrypt_to_file(file, [north.identity.to_public()], forged)  # type: ignore[arg-type]
    with pytest.raises(BackupError) as refused:
        north.restore(made.name, other)

    assert refused.value.code == "backup.damaged"
    assert [path.name for path in other.path.iterdir()] == ["restoring"]
    assert not (tmp_path / "outside").exists()


def test_another_key_opens_nothing(north: Hospital, tmp_path: Path) -> None:
    made = north.back_up()
    north.identity = x25519.Identity.generate()

    with pytest.raises(BackupError) as refused:
        north.restore(made.name, Home(tmp_path / "other"))

    assert refused.value.code == "backup.cannot_open"
    assert not (tmp_path / "other").exists()


@pytest.mark.parametrize("by_older_release", [False, True])
def test_the_access_log_comes_back_from_a_backup_that_was_made_while_it_was_open(
    north: Hospital, tmp_path: Path, by_older_release: bool
) -> None:
    keys = load_key_file(north.home.key_file)
    other = Home(tmp_path / "other")
    custodian = Custodian("north", b"", b"", keys.public["encryption"], b"", (keys.open_secrets(None)["encryption"],))
    line = Line(time_ms=0, who="nurse", name="", act="read", what="chart", purpose="TREAT", outcome="ok", source="ehr")
    with closing(AccessLog(north.home.access_log_folder, custodian, north.store)) as own_log:
        own_log.add([("pia", line)], 0)
        name = north.back_up().name
        before = own_log.page("pia")
    if by_older_release:
        unpack_backup_set(north.backups, name, [north.identity], lambda _: other.path.joinpath)
        # The first release refuses a backup with any other folder.
        assert {path.name for path in other.path.iterdir() if path.is_dir()} == {"keys", "trade"}
        move_restored_access_log(other.key_file.parent, other.access_log_folder)
    else:
        north.restore(name, other)

    rows = north.store if by_older_release else store_in(other.path)
    with closing(rows), closing(AccessLog(other.access_log_folder, custodian, rows)) as restored:
        assert (restored.page("pia"), [each.what for each in before.waiting]) == (before, ["chart"])


def test_a_home_on_a_read_only_disk_is_backed_up_with_the_last_writes_of_its_databases(
    north: Hospital, tmp_path: Path
) -> None:
    other = Home(tmp_path / "other")
    with refusing_writes(north.home.path):
        made = north.back_up()
    north.restore(made.name, other)

    assert (made.blobs, north.not_opening()) == (2, {})
    with closing(sqlite3.connect(other.path / "trade" / "book.db")) as book:
        assert book.execute("SELECT seed FROM keys").fetchall() == [("a key that holds goods",)]


def test_backups_of_the_same_member_in_another_network_are_left_alone(
    north: Hospital, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = north.back_up()
    monkeypatch.setattr("tests.support.backup_home.CHAIN", b"a test network".ljust(32))

    with pytest.raises(BackupError) as refused:
        north.back_up(day=1, keep_days=0)

    assert (refused.value.code, north.backups.names()) == ("backup.other_home", [made.name])
