"""A restore is the newest backup plus the journal. Real stores, files and backups, without a network."""

import errno
import hmac
import os
import shutil
import sqlite3
import tracemalloc
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from threading import Event, Thread
from time import time_ns

import pyrage
import pytest
from msgspec import msgpack

from caretrace.keys.keyfile import create_key_file, load_key_file, new_secrets
from node.hospital.backup import backups
from node.hospital.backup.backups import RestoredHome, adopt_predecessor_backup, verify_decryption
from node.hospital.backup.journal import sender, spans, spool, writer
from node.hospital.backup.journal.entries import Chain, Entry, decode_file, encode_file, load_chain
from node.hospital.backup.journal.writer import Journal
from node.hospital.backup.later_keys import take_later_keys
from node.hospital.backup.sets import BackupError
from node.hospital.vault import store as custody
from node.hospital.vault.folder import BlobFolder, PrivateFolder
from node.hospital.vault.line_files import rewrite_lines
from node.hospital.vault.store import CustodyStore
from node.hospital.vault.store_files import StorePaths
from node.hospital.vault.tombstones import TombstoneFile
from node.hospital.vault.vault import Vault
from node.runtime.journal import running_journal
from node.settings.home import Home, load_config
from storage import journal as hooks
from storage import recorded_sqlite
from storage.files import are_votes_lost
from storage.sqlite import FileSchema, compact
from tests.support.backup_home import CONTENT, Hospital
from tests.support.full_disk import refusing_writes
from tests.support.home_contents import differences
from tests.support.patience import until
from tests.support.store_damage import store_in

TABLES = "CREATE TABLE IF NOT EXISTS keyed (k TEXT PRIMARY KEY, v UNIQUE); CREATE TABLE IF NOT EXISTS keyless (v)"
SCHEMA = FileSchema(TABLES)
MIGRATED = FileSchema(TABLES, [lambda file: file.execute("ALTER TABLE keyed ADD COLUMN more")])


class North(Hospital):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.book.close()
        self.events = self.home.path / "trade" / "events.db"
        self.settings = self.home.config_file.read_text()
        self.configure(self.backups.folder)
        self.day = 0.0

    def configure(self, folder: Path | str) -> None:
        lines = f'backup_folder = "{folder}"\nbackup_to = ["{self.identity.to_public()}"]\n'
        self.home.config_file.write_text(lines + self.settings)

    @contextmanager
    def running(self, home: Home | None = None) -> Iterator[Journal]:
        home = home or self.home
        with running_journal(home, load_config(home, {})) as journal:
            if journal.chain_without_backup and home == self.home:
                self.back_up_for(journal)
            yield journal

    def back_up_for(self, journal: Journal) -> None:
        chain = journal.chain_without_backup
        self.back_up_later()
        journal.on_backup(chain)
        until(lambda: journal.is_sending)
        self.store.change({"first-01": b"x"})

    def back_up_later(self, minutes: int = 1) -> str:
        self.day += minutes / 1440
        return self.back_up(self.day).name

    def restored(self, name: str = "") -> tuple[RestoredHome, Home]:
        home = Home(self.home.path.with_name(f"new-{os.urandom(4).hex()}"))
        return self.restore(name or self.backups.newest(), home), home

    def assert_restores_whole(self) -> Home:
        restored, home = self.restored()
        assert (restored.point.gap, differences(self.home, home)) == ("", {})
        return home

    def files(self) -> list[Path]:
        return sorted(self.backups.folder.glob("journal/*/[0-9]*"))

    def all_entries(self) -> list[Entry]:
        chain = load_chain(self.home)
        return [
            chain.decrypt(number, each, [self.identity])
            for path in self.files()
            for number, each in enumerate(decode_file(path.read_bytes()), int(path.name))
        ]


@pytest.fixture
def north(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[North]:
    monkeypatch.setattr(writer, "HEARTBEAT_S", 0.1)
    monkeypatch.setattr(sender, "RETRY_S", 0.02)
    monkeypatch.setattr(sender, "MARK_S", 0.0)
    monkeypatch.setattr(sender, "WAIT_S", 60.0)
    hospital = North(tmp_path)
    yield hospital
    hospital.store.close()


def rows_in(home: Home) -> set[str]:
    with closing(store_in(home.path)) as store:
        return {name for name, _ in store.rows()}


def test_each_kind_of_write_after_the_backup_is_restored(north: North) -> None:
    with north.running():
        north.add(b"3" * 32, CONTENT)
        north.store.change({"name-01": b"a", "name-02": b"b"})
        north.store.change({"name-01": None, "name-02": b"c"})
        with SCHEMA.transaction(north.events) as file:
            file.executemany("INSERT INTO keyed VALUES (?, ?)", [("a", "nul\0"), ("b", 1.5), ("c", b"\xff")])
            file.executemany("INSERT INTO keyless VALUES (?)", [(1,), (1,), (2,)])
        with SCHEMA.transaction(north.events) as file:
            file.executescript("UPDATE keyed SET k = 'z' WHERE k = 'a'; DELETE FROM keyless WHERE rowid = 1")
            file.execute("REPLACE INTO keyed VALUES ('e', 1.5)")
        logins = PrivateFolder(north.home.logins_folder)
        logins.write("gone", b"x")
        logins.remove("gone")
        logins.add_lines("lines", [b"one", b"two"])
        rewrite_lines(logins.path / "lines", bytes.upper)
        logins.add_lines("lines", [b"three"])
        TombstoneFile(north.home.path).add("south", [b"tombstone"])
        north.home.addresses_file.write_text("written by a command")
        north.home.config_file.write_text("log_level = 'debug'\n" + north.home.config_file.read_text())

    north.assert_restores_whole()


def test_a_write_is_at_the_destination_when_it_returns_and_the_restore_names_its_time(north: North) -> None:
    with north.running():
        before_ms = time_ns() // 1_000_000
        north.store.change({"name-01": b"a"})
        restored, home = north.restored()

    assert "name-01" in rows_in(home)
    assert before_ms <= restored.point.until_ms <= time_ns() // 1_000_000


def test_no_file_of_the_journal_shows_a_name_or_a_content(north: North) -> None:
    with north.running():
        north.store.change({"visible-01": b"visible"})

    assert not [path for path in [*north.files(), spool.spool_file(north.home)] if b"visible" in path.read_bytes()]


def test_a_failed_commit_and_a_rollback_are_not_restored(north: North, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise sqlite3.OperationalError("disk I/O error")

    with north.running():
        with suppress(ZeroDivisionError), SCHEMA.transaction(north.events) as file:
            file.execute("INSERT INTO keyless VALUES (?)", (1,))
            raise ZeroDivisionError
        with monkeypatch.context() as patch:
            patch.setattr(custody, "write_store_metadata", fail)
            with pytest.raises(Exception, match="I/O"):
                north.store.change({"refused-01": b"x"})

    assert "refused-01" not in rows_in(north.assert_restores_whole())


def test_a_backup_that_already_has_later_writes_and_a_later_schema_restores_the_same(
    north: North, monkeypatch: pytest.MonkeyPatch
) -> None:
    with north.running():
        SCHEMA.open(north.events).close()
        # An open change holds back the first entry of the span.
        with hooks.recording(north.home.path / "nothing", hooks.Removed):
            north.store.change({"name-01": b"old", "name-02": b"old"})
            north.store.change({"name-01": b"new", "name-02": None})
            with SCHEMA.transaction(north.events) as file:
                file.executemany("INSERT INTO keyed VALUES (?, ?)", [("a", 1), ("b", 2)])
                file.executemany("INSERT INTO keyless VALUES (?)", [(1,), (2,), (3,)])
            with closing(MIGRATED.open(north.events)) as file:
                file.execute("DELETE FROM keyless WHERE v = 1").connection.commit()
                compact(file)
                file.execute("DELETE FROM keyless WHERE v = 2").connection.commit()
            north.back_up_later()

    north.assert_restores_whole()


def test_a_large_migration_begins_a_new_chain_and_leaves_a_mark(north: North, monkeypatch: pytest.MonkeyPatch) -> None:
    with north.running() as journal:
        SCHEMA.open(north.events).close()
        monkeypatch.setattr(recorded_sqlite, "WHOLE_BYTES_MAX", 0)
        MIGRATED.open(north.events).close()

        assert journal.problem == "events.db was rewritten, and no backup was made since"
        assert journal.due_mark().time_ms > north.restored()[0].point.until_ms
        north.back_up_for(journal)

    north.assert_restores_whole()


def test_a_new_chain_asks_for_its_backup_only_after_the_changes_of_the_old_one(north: North) -> None:
    with north.running() as journal:
        with hooks.recording(north.home.path / "nothing", hooks.Removed):
            journal.begin_again("a test")
            assert journal.chain_without_backup is None
        until(lambda: journal.chain_without_backup)


def test_a_chain_that_begins_during_a_backup_keeps_the_entries_that_the_next_one_needs(
    north: North, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy_vault = backups._copy_vault

    def begin_again(*arguments: object) -> object:
        journal.begin_again("a test")
        north.store.change({"name-01": b"a"})
        until(lambda: spool.read_chain_state(north.home).sent)
        return copy_vault(*arguments)

    monkeypatch.setattr(writer, "HEARTBEAT_S", 60.0)
    with north.running() as journal:
        with monkeypatch.context() as patch:
            patch.setattr(backups, "_copy_vault", begin_again)
            north.back_up_later()
        north.back_up_for(journal)

    north.assert_restores_whole()


def test_a_restore_that_was_interrupted_after_its_replay_can_be_repeated(
    north: North, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    with north.running():
        north.add(b"3" * 32, CONTENT)
        with SCHEMA.transaction(north.events) as file:
            file.execute("INSERT INTO keyless VALUES (1)")
    home = Home(tmp_path / "new")
    with monkeypatch.context() as patch:
        patch.setattr(os, "sync", interrupt)
        with pytest.raises(KeyboardInterrupt):
            north.restore(north.backups.newest(), home)

    restored = north.restore(north.backups.newest(), home)

    assert (restored.point.gap, restored.blobs, differences(north.home, home)) == ("", 3, {})


def test_rows_of_an_attached_file_are_restored(north: North, tmp_path: Path) -> None:
    with SCHEMA.transaction(tmp_path / "other.db") as other:
        other.execute("INSERT INTO keyless VALUES (1)")
    with north.running(), closing(SCHEMA.open(north.events)) as file:
        with SCHEMA.attached(file, tmp_path / "other.db"):
            file.execute("INSERT INTO main.keyless SELECT * FROM old.keyless")
        with file:
            file.execute("INSERT INTO keyless VALUES (2)")

    north.assert_restores_whole()


def test_writes_go_on_while_the_share_is_away_and_arrive_after_a_restart(north: North, tmp_path: Path) -> None:
    with north.running() as journal:
        north.backups.folder.rename(tmp_path / "away")
        north.backups.folder.mkdir()
        north.store.change({"name-01": b"a"})

        assert "takes no writes" in journal.problem
        assert journal.due_mark()
    assert [*north.backups.folder.iterdir()] == []
    (tmp_path / "away").rename(north.backups.folder)
    with north.running() as journal:
        until(lambda: journal.is_sending)

    north.assert_restores_whole()


def test_the_empty_file_of_an_interrupted_attempt_does_not_stop_the_journal(north: North) -> None:
    with north.running():
        pass
    north.files()[0].with_name(f"{spool.read_chain_state(north.home).last + 1:016}").touch()

    with north.running() as journal:
        north.store.change({"name-01": b"a"})
        assert journal.problem == ""

    north.assert_restores_whole()


def test_writes_go_on_while_the_share_is_full(north: North) -> None:
    with north.running() as journal:
        with refusing_writes(north.backups.folder, errno.ENOSPC):
            north.store.change({"name-01": b"a"})

            assert "No space left" in journal.problem
        until(lambda: journal.is_sending)

    north.assert_restores_whole()


def test_entries_that_stay_in_the_spool_after_an_error_are_not_sent_again(
    north: North, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise sqlite3.OperationalError("disk I/O error")

    with north.running() as journal:
        with monkeypatch.context() as patch:
            patch.setattr(spool.Spool, "remove_sent", fail)
            north.store.change({"name-01": b"a"})
            until(lambda: journal.problem)
        until(lambda: journal.is_sending)
        north.store.change({"name-02": b"b"})

    north.assert_restores_whole()


@contextmanager
def hanging(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    is_back, send = Event(), sender.send_entries
    monkeypatch.setattr(sender, "send_entries", lambda *arguments: is_back.wait() and send(*arguments))
    try:
        yield
    finally:
        is_back.set()


def test_a_share_that_hangs_stops_no_write_and_catches_up(north: North, monkeypatch: pytest.MonkeyPatch) -> None:
    with north.running() as journal:
        monkeypatch.setattr(sender, "WAIT_S", 0.05)
        with hanging(monkeypatch):
            north.store.change({"name-01": b"a"})
            monkeypatch.setattr(sender, "WAIT_S", 3600)
            north.store.change({"name-02": b"a"})

            assert "has not answered" in journal.problem
        until(lambda: journal.is_sending)

    north.assert_restores_whole()


def test_a_writer_waits_without_the_lock_of_the_store(north: North, monkeypatch: pytest.MonkeyPatch) -> None:
    writers = [Thread(target=north.store.change, args=({f"name-0{number}": b"a"},)) for number in range(3)]
    with north.running():
        with hanging(monkeypatch):
            for each in writers:
                each.start()
            until(lambda: all(north.store.get(f"name-0{number}") for number in range(3)))

            assert all(each.is_alive() for each in writers)
        for each in writers:
            each.join()


def test_the_next_message_of_a_feed_shares_its_file_with_the_writes_before_it(
    north: North, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writer, "HEARTBEAT_S", 3600)
    send, wait = sender.send_entries, sender.Sender._wait_for_feed
    sizes, waits = [], []
    conversion = Thread(target=north.store.change, args=({"other-01": b"a"},))

    with north.running(), monkeypatch.context() as patch:
        patch.setattr(sender, "send_entries", lambda *each: sizes.append(len(each[-1])) or send(*each))
        began = sender.monotonic()
        patch.setattr(sender, "monotonic", lambda: began + 3600 * len(sizes))  # Each file takes an hour.
        patch.setattr(sender, "FEED_WAIT_S_MAX", 3600)
        patch.setattr(sender.Sender, "_wait_for_feed", lambda *each: waits.append(each) or wait(*each))
        with hooks.feeding():
            north.store.change({"feed-01": b"a"})
        until(lambda: waits)
        conversion.start()
        until(lambda: north.store.get("other-01"))
        patch.setattr(sender, "FEED_WAIT_S_MAX", 0.01)
        with hooks.feeding():
            north.store.change({"feed-02": b"a"})
        conversion.join()
        north.store.change({"other-02": b"the feed has ended, and this goes alone"})

    assert sizes == [1, 2, 1]
    north.assert_restores_whole()


def test_a_journal_that_was_still_catching_up_is_a_gap(north: North, tmp_path: Path) -> None:
    with north.running() as journal:
        north.backups.folder.rename(tmp_path / "away")
        for number in range(4):
            north.store.change({f"name-0{number}": os.urandom(hooks.CHUNK_BYTES)})
        (tmp_path / "away").rename(north.backups.folder)
        until(lambda: journal.is_sending)
    last_large = max(path for path in north.files() if path.stat().st_size > hooks.CHUNK_BYTES)
    for path in north.files():
        if path >= last_large:
            path.unlink()

    assert "could not reach its backups" in north.restored()[0].point.gap


def test_a_full_spool_begins_a_new_chain(north: North, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(spool, "BYTES_MAX", 1 << 20)
    with north.running() as journal:
        north.backups.folder.rename(tmp_path / "away")
        for number in range(4):
            north.store.change({f"name-0{number}": os.urandom(400_000)})
        until(lambda: journal.chain_without_backup)

        assert "disk is full" in journal.problem
        (tmp_path / "away").rename(north.backups.folder)
        north.back_up_for(journal)

    north.assert_restores_whole()


def test_a_backup_that_is_newer_than_the_journal_gets_no_older_entries(
    north: North, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(spans, "_POLLS", 1)
    with north.running():
        north.store.change({"objection-01": b"none"})
        with hanging(monkeypatch):
            monkeypatch.setattr(sender, "WAIT_S", 0.05)
            north.store.change({"objection-01": b"objects"})
            north.back_up_later()
            restored, home = north.restored()

    assert restored.point.gap == "the journal ends before this backup"
    with closing(store_in(home.path)) as store:
        assert store.get("objection-01") == b"objects"


def forge(north: North, path: Path) -> None:
    entry = Entry(0, False, hooks.StoreRows("datakeys/keys", {"forged-01": b"x"}))
    path.write_bytes(encode_file([Chain(bytes(32)).encrypt(int(path.name), entry, [north.identity.to_public()])]))


@pytest.mark.parametrize(
    ("damage", "said"),
    [
        (lambda _, path: path.unlink(), "is missing"),
        (lambda _, path: path.write_bytes(path.read_bytes()[:-1]), "is damaged"),
        (lambda _, path: path.write_bytes(path.read_bytes().replace(b"journal/3", b"journal/4")), "newer release"),
        (lambda north, path: path.write_bytes(north.files()[0].read_bytes()), "was not written by this node"),
        (forge, "was not written by this node"),
    ],
)
def test_a_restore_stops_at_a_bad_file_and_names_it(north: North, damage: object, said: str) -> None:
    with north.running():
        north.store.change({"before-01": b"a"})
        count = len(north.files())
        north.store.change({"after-01": b"a"})
    damage(north, bad := north.files()[count])

    restored, home = north.restored()

    assert bad.name in restored.point.gap
    assert said in restored.point.gap
    assert rows_in(home) & {"before-01", "after-01", "forged-01"} == {"before-01"}


@pytest.mark.parametrize("header", [b"caretrace.journal/%d\n" % number for number in (1, 2, 3)])
def test_a_file_that_follows_the_specification_is_replayed(north: North, header: bytes) -> None:
    with north.running():
        with SCHEMA.transaction(north.events) as file:
            file.execute("INSERT INTO keyed VALUES ('old', 1)")
        PrivateFolder(north.home.logins_folder).write("gone", b"x")
    first = int(north.files()[-1].name) + len(decode_file(north.files()[-1].read_bytes()))
    changes = [
        ["store", "datakeys/caretrace.keys", {"name-01": b"a", "first-01": None}],
        ["sql", "trade/events.db", [["keyed", msgpack.encode(["old"]), msgpack.encode(["new", 2])]]],
        ["tombstones", "home/tombstones.db", "south", [b"tombstone"]],
        ["file", "home/logins/lines", 0, b"one", True],
        ["append", "home/logins/lines", 3, b"two"],
        ["remove", "home/logins/gone"],
        ["remove", "home/logins/lines"],
        ["void", first + 6],
        None,
    ]
    entries = []
    for number, change in enumerate(changes, first):
        entry = msgpack.encode([1234, False, change])
        tag = hmac.digest(load_chain(north.home).secret, b"entry %d\n%b" % (number, entry), "sha256")
        entries.append(pyrage.encrypt(tag + entry, [north.identity.to_public()]))
    listed = msgpack.encode(entries)
    north.files()[0].with_name(f"{first:016}").write_bytes(header + sha256(listed).digest() + listed)

    restored, home = north.restored()

    assert (restored.point.until_ms, restored.point.gap) == (1234, "")
    assert rows_in(home) & {"name-01", "first-01"} == {"name-01"}
    with SCHEMA.transaction(home.path / "trade" / "events.db") as file:
        assert file.execute("SELECT * FROM keyed").fetchall() == [("new", 2)]
    assert TombstoneFile(home.path).of("south") == [b"tombstone"]
    assert (home.logins_folder / "lines").read_bytes() == b"onetwo"
    assert not (home.logins_folder / "gone").exists()


def test_an_entry_cannot_write_outside_the_home(north: North, tmp_path: Path) -> None:
    with north.running() as journal, journal.record(hooks.Appended("home/../outside", 0, b"x"), sync=True):
        pass

    assert "no file of a home" in north.restored()[0].point.gap
    assert not (tmp_path / "outside").exists()


def test_a_changed_span_is_not_believed(north: North) -> None:
    with north.running():
        north.store.change({"name-01": b"a"})
    (span,) = north.backups.folder.glob("sets/*.journal")
    span.write_text(span.read_text().replace('"first":', '"first":1'))

    assert "does not belong to this backup" in north.restored()[0].point.gap


def test_an_older_backup_is_restored_as_it_was(north: North) -> None:
    with north.running():
        older = north.backups.newest()
        north.store.change({"name-01": b"a"})
        north.back_up_later()

    restored, home = north.restored(older)

    assert restored.point.gap == "this is not the newest backup"
    assert "name-01" not in rows_in(home)


def test_a_restored_home_continues_the_journal_and_the_original_becomes_an_old_copy(north: North) -> None:
    with north.running():
        north.store.change({"name-01": b"a"})
    _, second = north.restored()
    with north.running(second), closing(store_in(second.path)) as store:
        store.change({"name-02": b"a"})
    with north.running() as journal:
        north.store.change({"name-03": b"a"})

        assert "old copy" in journal.problem
    with pytest.raises(BackupError, match="old copy"):
        north.back_up_later()
    restored, third = north.restored()
    assert (restored.point.gap, differences(second, third)) == ("", {})


def test_an_old_copy_makes_no_backup_even_if_it_has_never_run(north: North, tmp_path: Path) -> None:
    with north.running():
        pass
    shutil.copytree(north.home.path, tmp_path / "copy")
    with north.running():
        pass
    north.home = Home(tmp_path / "copy")

    with pytest.raises(BackupError, match="old copy"):
        north.back_up_later()


@pytest.mark.parametrize("folder", ["", "elsewhere"])
def test_a_node_that_leaves_its_destination_leaves_a_mark(north: North, folder: str) -> None:
    with north.running() as journal:
        assert not journal.due_mark()
    north.configure(folder)

    with running_journal(north.home, load_config(north.home, {})) as journal:
        assert journal.due_mark().time_ms > north.restored()[0].point.until_ms


def test_an_erased_row_stays_erased_and_leaves_the_journal_an_hour_after_the_next_backup(north: North) -> None:
    def is_in_journal() -> bool:
        return any(b"secret" in getattr(each.change, "rows", {}).values() for each in north.all_entries())

    with north.running():
        north.store.change({"key-01": b"secret"})
        north.store.erase("key-01")
        assert "key-01" not in rows_in(north.restored()[1])
        north.store.change({"later-01": b"a"})
        north.back_up_later(50)
        assert is_in_journal()
        north.back_up_later(11)

        assert not is_in_journal()
    north.assert_restores_whole()


def test_the_memory_of_a_replay_does_not_grow_with_the_journal(north: North) -> None:
    with north.running():
        for number in range(200):
            north.store.change({f"name-{number:04x}": os.urandom(200_000)})

    tracemalloc.start()
    _, home = north.restored()
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert len(rows_in(home)) > 200
    assert peak_bytes < 10_000_000


def open_keys(files):
    return [each.open_secrets(None)["encryption"] for each in files]


def ignored(*_):
    pass


def test_a_check_decrypts_the_records_of_the_journal_and_names_its_damage(north):
    with north.running():
        north.add(b"3" * 32, CONTENT)

    checked = verify_decryption(north.backups, north.backups.newest(), [north.identity], open_keys, ignored)

    assert (checked.records, checked.bad, checked.point.gap, north.bad()) == (3, {}, "", {})
    north.files()[-1].write_bytes(b"damaged")
    assert north.files()[-1].name in north.bad()["journal"]


def test_an_adoption_takes_the_records_of_the_journal(north, tmp_path):
    with north.running():
        north.add(b"3" * 32, CONTENT)
    east = Home(tmp_path / "east")
    east.key_file.parent.mkdir(parents=True)
    files = BlobFolder(PrivateFolder(tmp_path / "east-vault"))
    newest = north.backups.newest()

    adopted = adopt_predecessor_backup(
        north.backups,
        newest,
        [north.identity],
        home=east,
        chain_id=bytes.fromhex(north.backups.load(newest).chain_id),
        own_name="east",
        own_passphrase=None,
        vault=Vault(files),
        open_keys=open_keys,
        progress=ignored,
    )

    (waiting,) = east.adopted_folder.iterdir()
    with closing(CustodyStore(StorePaths.unpacked_in(waiting))) as store:
        assert store.get((b"3" * 32).hex())
    assert (adopted.missing, len(files.names()), [*waiting.glob("keys/*.key")]) == ({}, 3, [])


def test_an_older_set_gets_the_keys_that_only_the_journal_has_and_does_not_vote_with_them(north):
    with north.running():
        older = north.backups.newest()
        north.back_up_later()
        north.home.key_file.unlink()
        keys = create_key_file(north.home.key_file, "node", new_secrets("node"), None).public
    _, home = north.restored(older)

    assert take_later_keys(north.backups, older, [north.identity], home) == north.backups.newest()
    assert load_key_file(home.key_file).public == keys
    assert are_votes_lost(home.path / "data", keys["node"])
