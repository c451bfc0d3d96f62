"""Backups from the command line: what its operator sees of them, also where something is wrong."""

import errno
import json
import os
import shutil
import socket
import stat
from base64 import b64decode
from contextlib import closing
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pyrage
import pytest

from caretrace.client.errors import CareTraceError
from cli.commands import backup as backup_command
from cli.commands.restore import recovery
from cli.commands.restore.recovery import create_restore_progress
from cli.passphrases import CliPassphraseSource
from node.hospital.access_log.restore_time import read_restore_time
from node.hospital.access_log.schemas import MONTH_SCHEMA
from node.hospital.backup.sets import BackupFolder
from node.hospital.vault.folder import PrivateFolder
from node.hospital.vault.vault import Vault
from node.settings.home import Home
from tests.support.backup_keys import CHEAP_KEY_BASE64, CHEAP_RECIPIENT
from tests.support.fixtures.homes_and_founding_fixtures import founded
from tests.support.lying_node import flipped
from tests.support.program import answer_of, caretrace
from tests.support.service_user_homes import SERVICE, home_of_service, not_of_service, only_for_root
from tests.support.store_damage import damage_row, slot_of, store_in

SEALED = ("--passphrase-file", "secret")
CHEAP_KEY = b64decode(CHEAP_KEY_BASE64)


@pytest.fixture(autouse=True)
def a_second_between_backups(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each backup is named by its second."""
    seconds = count()
    clock = Mock(wraps=datetime, now=lambda zone: datetime.now(zone) + timedelta(seconds=next(seconds)))
    monkeypatch.setattr("cli.commands.backup.datetime", clock)


@pytest.fixture
def place(tmp_path: Path) -> Path:
    """A folder with the home of north, in a network that was founded, and the passphrase of a key of backups."""
    (tmp_path / "north" / "genesis.json").write_bytes(founded(tmp_path).read_bytes())
    (tmp_path / "secret").write_text("of backups\n")
    for name in ("vault", "datakeys"):  # As its first start makes them.
        (tmp_path / "north" / name).mkdir()
    return tmp_path


def new_key(place: Path, protection: tuple[str, ...] = ("--no-passphrase",)) -> str:
    answer = answer_of(caretrace("backup", "key", "backup.key", *protection, "--json", folder=place))
    return str(answer["recipient"])


def cheap_key(place: Path, content: bytes = CHEAP_KEY) -> str:
    (place / "backup.key").touch(0o600)
    (place / "backup.key").write_bytes(content)
    return CHEAP_RECIPIENT


def refused(place: Path, *arguments: str) -> tuple[int, str]:
    done = caretrace(*arguments, "--json", folder=place)
    return done.returncode, json.loads(done.stdout)["error"]["code"]


def test_the_public_half_of_a_key_of_backups_is_told_again_to_who_can_open_it(place: Path) -> None:
    recipient = cheap_key(place)
    show = ("backup", "key", "backup.key", "--show", "--passphrase-file")
    (place / "wrong").write_text("another\n")
    (place / "empty.key").touch(0o600)

    told = caretrace(*show, "secret", folder=place)

    assert told.stdout == f"{recipient}\n"
    assert refused(place, *show, "wrong")[1] == "passphrase.wrong"
    assert refused(place, "backup", "key", "empty.key", "--show")[1] == "backup.no_key"


def test_a_home_is_backed_up_verified_and_restored_by_three_commands(place: Path) -> None:
    recipient = cheap_key(place)
    key = ("--key", "backup.key", "--passphrase-file", "secret")
    (place / "wrong").write_text("something else\n")

    made = answer_of(caretrace("backup", "create", "b", "--to", recipient, "--home", "north", "--json", folder=place))
    verified = answer_of(caretrace("backup", "verify", "b", *key, "--json", folder=place))
    wrong = refused(place, "restore", "b", *key[:-1], "wrong", "--home", "other")
    restored = caretrace("restore", "b", *key, "--home", "other", folder=place)

    assert (made["ok"], made["member"], verified["newest"]) == (True, "north", made["backup"])
    assert wrong == (1, "passphrase.wrong")
    assert restored.returncode == 0
    assert "members rekey --home other" in restored.stdout
    assert "THERE IS A GAP" in restored.stdout
    assert read_restore_time(place / "other" / "own_log")
    assert (place / "other" / "config.toml").read_bytes() == (place / "north" / "config.toml").read_bytes()


def test_a_restore_that_lacks_only_a_row_names_it_and_sends_nobody_looking_for_records(place: Path) -> None:
    with closing(store_in(place / "north")) as store:
        store.change({"test-01": b"an objection"})
    damage_row(store.place, "test-01")
    caretrace("backup", "create", "b", "--to", cheap_key(place), "--home", "north", folder=place)

    restored = caretrace("restore", "b", "--key", "backup.key", *SEALED, "--home", "other", folder=place)

    assert (restored.returncode, "objection" in restored.stdout) == (6, True)
    assert "vault verify" not in restored.stdout


def test_the_second_step_of_a_restore_names_only_the_rows_that_no_backup_had(place: Path, monkeypatch) -> None:
    create = ("backup", "create", "b", "--to", cheap_key(place), "--home", "north")
    restore = ("restore", "b", "--key", "backup.key", *SEALED, "--home", "other", "--json")
    with closing(store_in(place / "north")) as store:
        store.change({"test-01": b"an objection"})
        caretrace(*create, folder=place)
        store.change({"test-02": b"a protection"})
    for name in ("test-01", "test-02"):
        damage_row(store.place, name)
    caretrace(*create, folder=place)
    monkeypatch.setattr(recovery, "recover_restored_node", lambda _home, begun, *_, **__: ([], begun.missing, None, ""))

    first = answer_of(caretrace(*restore, folder=place), 6)
    second = answer_of(caretrace(*restore, "--organisation-key", "north-organisation.key", folder=place), 6)

    assert [each["name"] for each in first["damaged"]] == [f"row {slot_of(store.place, 'test-02')}"]
    assert second["damaged"] == first["damaged"]


@pytest.mark.parametrize("finishing", [("--organisation-key", "north-organisation.key"), ("--ledger",)], ids=" ".join)
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_repeated_restore_does_not_pass_over_a_newer_backup(
    place: Path, finishing: tuple[str, ...], *, is_interrupted: bool
) -> None:
    create = ("backup", "create", "b", "--to", cheap_key(place), "--home", "north", "--json")
    restore = ("restore", "b", "--key", "backup.key", *SEALED, "--home", "other", "--json")
    older = answer_of(caretrace(*create, folder=place))["backup"]
    answer_of(caretrace(*restore, folder=place))
    if is_interrupted:
        create_restore_progress(Home(place / "other"), older, 0, {})
    newer = answer_of(caretrace(*create, folder=place))["backup"]

    error = answer_of(caretrace(*restore, *finishing, folder=place), 1)["error"]

    assert error["code"] == "home.exists"
    assert f"the backup {older}, not {newer}" in error["message"]
    assert f"--set {older}" in error["hint"]


def test_a_repeated_restore_continues_with_the_backup_that_the_operator_chooses(place: Path) -> None:
    create = ("backup", "create", "b", "--to", cheap_key(place), "--home", "north", "--json")
    options = ("--key", "backup.key", *SEALED, "--home", "other", "--json")
    answer_of(caretrace(*create, folder=place))
    shutil.copytree(place / "b", place / "offline")
    chosen = answer_of(caretrace(*create, folder=place))["backup"]
    answer_of(caretrace("restore", "b", *options, folder=place))
    answer_of(caretrace(*create, folder=place))

    continued = answer_of(caretrace("restore", "b", *options, "--ledger", "--set", chosen, folder=place))
    with_older_archive = answer_of(caretrace("restore", "offline", *options, "--ledger", folder=place))

    assert continued["backup"] == chosen
    assert with_older_archive["card"]


def test_a_repeated_restore_does_not_continue_in_another_members_home(place: Path) -> None:
    options = ("--key", "backup.key", *SEALED, "--home", "other", "--json")
    create = ("backup", "create", "b", "--to", cheap_key(place), "--home", "north", "--json")
    name = answer_of(caretrace(*create, folder=place))["backup"]
    answer_of(caretrace("restore", "b", *options, folder=place))
    create_restore_progress(Home(place / "other"), name, 0, {})
    description = place / "b" / "sets" / f"{name}.json"
    description.write_text(description.read_text().replace('"north"', '"south"'))

    done = caretrace("restore", "b", *options, "--organisation-key", "north-organisation.key", folder=place)

    assert "other is the home of north, but these are backups of south" in answer_of(done, 1)["error"]["message"]


def test_a_repeated_restore_does_not_pass_over_an_older_backup_in_another_folder(place: Path) -> None:
    options = ("--key", "backup.key", *SEALED, "--home", "other", "--json")
    create = ("--to", cheap_key(place), "--home", "north", "--json")
    older = answer_of(caretrace("backup", "create", "offline", *create, folder=place))["backup"]
    newer = answer_of(caretrace("backup", "create", "b", *create, folder=place))["backup"]
    answer_of(caretrace("restore", "b", *options, folder=place))

    done = caretrace("restore", "offline", *options, "--organisation-key", "north-organisation.key", folder=place)

    error = answer_of(done, 1)["error"]
    assert f"the backup {newer}, not {older}" in error["message"]
    assert f"name the folder that has it, and add --set {newer}" in error["hint"]


def test_a_newest_backup_that_has_lost_its_description_is_named_until_the_next_backup(place: Path) -> None:
    create = ("backup", "create", "b", "--to", cheap_key(place), "--home", "north", "--json")
    older = answer_of(caretrace(*create, folder=place))["backup"]
    newer = answer_of(caretrace(*create, folder=place))["backup"]
    BackupFolder(place / "b").save_ledger_height(newer, 3)  # As after the backup of a node that has blocks.
    (place / "b" / "sets" / f"{newer}.json").unlink()

    verified = caretrace("backup", "verify", "b", folder=place)
    restored = caretrace("restore", "b", "--key", "backup.key", *SEALED, "--home", "other", "--json", folder=place)
    answer_of(caretrace(*create, folder=place))

    assert verified.returncode == 6
    assert f"sets/{newer}.json" in verified.stdout
    assert answer_of(restored)["backup"] == older
    assert f"sets/{newer}.json" in restored.stderr
    assert caretrace("backup", "verify", "b", folder=place).returncode == 0


def test_a_backup_that_is_being_written_or_removed_is_no_damage(place: Path) -> None:
    answer_of(caretrace("backup", "create", "b", "--to", cheap_key(place), "--home", "north", "--json", folder=place))
    (place / "b" / "sets" / "29990101T000000Z.age").touch()
    (place / "b" / "sets" / "20000101T000000Z.ledger").touch()

    assert caretrace("backup", "verify", "b", folder=place).returncode == 0


def test_a_backup_without_a_named_key_is_encrypted_to_that_of_the_settings(place: Path) -> None:
    create = ("backup", "create", "b", "--home", "north")
    without_setting = refused(place, *create)
    settings = place / "north" / "config.toml"
    settings.write_text(f'backup_to = ["{cheap_key(place)}"]\n{settings.read_text()}')

    made = answer_of(caretrace(*create, "--json", folder=place))

    verified = answer_of(caretrace("backup", "verify", "b", "--key", "backup.key", *SEALED, "--json", folder=place))
    assert (without_setting, verified["newest"]) == ((2, "usage"), made["backup"])


def test_a_restored_month_of_the_access_log_may_lack_entries_unless_it_had_ended(place: Path) -> None:
    folder = place / "north" / "own_log"
    may_lack_entries = {"2026-01.db": False, "2999-01.db": True}
    for month in may_lack_entries:
        MONTH_SCHEMA.open(folder / month).close()
    answer_of(caretrace("backup", "create", "b", "--to", cheap_key(place), "--home", "north", "--json", folder=place))
    restoring = ("restore", "b", "--key", "backup.key", *SEALED, "--home", "north", "--json")

    for month, expected in may_lack_entries.items():
        answer_of(caretrace(*restoring, "--file", f"own_log/{month}", folder=place))
        assert bool(read_restore_time(folder)) == expected


@only_for_root
def test_root_adds_a_backup_that_the_service_which_makes_them_can_read(place: Path) -> None:
    recipient = new_key(place)
    with home_of_service(place / "north") as home:
        backups = home.with_name("backups")
        backups.mkdir()
        os.chown(backups, SERVICE, SERVICE)

        answer_of(
            caretrace("backup", "create", str(backups), "--to", recipient, "--home", str(home), "--json", folder=place)
        )

        assert len(list(backups.glob("sets/*"))) == 2
        assert not_of_service(backups) == []


@only_for_root
def test_root_restores_into_the_empty_folder_of_a_service_and_gives_it_all_files(place: Path) -> None:
    answer_of(caretrace("backup", "create", "b", "--to", cheap_key(place), "--home", "north", "--json", folder=place))
    (place / "other").mkdir()
    os.chown(place / "other", SERVICE, SERVICE)

    key = ("--key", "backup.key", "--passphrase-file", "secret")
    restored = answer_of(caretrace("restore", "b", *key, "--home", "other", "--json", folder=place))

    assert (restored["next"]["start"], not_of_service(place / "other")) == ("systemctl enable --now caretrace", [])


@pytest.mark.slow
def test_the_key_of_backups_is_sealed_private_and_never_overwritten(place: Path) -> None:
    recipient = new_key(place, SEALED)
    content = (place / "backup.key").read_bytes()

    again = refused(place, "backup", "key", "backup.key", "--no-passphrase")

    assert content.startswith(b"age-encryption.org/")
    assert recipient.encode() not in content
    assert stat.S_IMODE((place / "backup.key").stat().st_mode) == 0o600
    assert again == (1, "keyfile.exists")
    assert (place / "backup.key").read_bytes() == content
    assert caretrace("backup", "key", "backup.key", "--show", *SEALED, folder=place).stdout == f"{recipient}\n"


def test_a_key_opens_although_a_busy_moment_made_it_look_too_hard(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    recipient = cheap_key(place)
    real = pyrage.passphrase.decrypt
    # For a file with this work factor, the library says what it says of any file in a busy moment.
    busy = [CHEAP_KEY.replace(b" 10\n", b" 40\n")] * 3
    monkeypatch.setattr(pyrage.passphrase, "decrypt", lambda data, words: real(busy.pop() if busy else data, words))

    assert caretrace("backup", "key", "backup.key", "--show", *SEALED, folder=place).stdout == f"{recipient}\n"
    assert not busy


def test_a_key_that_is_too_hard_for_this_machine_is_not_blamed_on_the_passphrase(place: Path) -> None:
    cheap_key(place, CHEAP_KEY.replace(b" 10\n", b" 40\n"))

    assert refused(place, "backup", "key", "backup.key", "--show", *SEALED) == (1, "backup.key_too_hard")


def test_what_cannot_be_is_refused_in_words_and_leaves_nothing(place: Path) -> None:
    recipient = new_key(place)
    (place / "empty").mkdir()
    caretrace("backup", "create", "b", "--to", recipient, "--home", "north", folder=place)

    assert refused(place, "backup", "create", "c", "--to", "age1xyz", "--home", "north") == (2, "backup.recipient")
    assert refused(place, "backup", "create", "c", "--to", recipient, "--home", "none") == (5, "config.not_found")
    (place / "north" / "genesis.json").rename(place / "genesis.aside")
    assert refused(place, "backup", "create", "c", "--to", recipient, "--home", "north") == (5, "genesis.not_found")
    (place / "genesis.aside").rename(place / "north" / "genesis.json")
    (place / "north" / "vault").rmdir()
    assert refused(place, "backup", "create", "d", "--to", recipient, "--home", "north") == (3, "vault.unreachable")
    assert refused(place, "backup", "verify", "empty") == (5, "backup.not_found")
    assert refused(place, "restore", "b", "--key", "none", "--home", "other") == (5, "file.not_found")
    organisation = ("--key", "north-organisation.key")
    assert refused(place, "restore", "b", *organisation, "--home", "other") == (2, "backup.no_key")
    assert refused(place, "restore", "b", "--set", "../b", "--key", "backup.key", "--home", "other") == (
        5,
        "backup.not_found",
    )
    assert not (place / "c").exists()
    assert not (place / "other").exists()


def test_no_backup_goes_into_a_home_whose_records_it_would_remove(place: Path) -> None:
    recipient = new_key(place)
    other = place / "other"
    (other / "vault").mkdir(parents=True)
    (other / "config.toml").write_bytes((place / "north" / "config.toml").read_bytes())
    (other / "vault" / ("0" * 32)).write_bytes(b"a record")

    for folder in ("other", "north"):
        assert refused(place, "backup", "create", folder, "--to", recipient, "--home", "north") == (2, "usage")

    assert (other / "vault" / ("0" * 32)).exists()


def test_a_damaged_file_of_a_backup_is_copied_again_once_it_is_removed_as_advised(place: Path) -> None:
    recipient = new_key(place)
    create = ("backup", "create", "b", "--to", recipient, "--home", "north", "--json")
    blob, file = Vault(PrivateFolder(place / "north" / "vault")).begin()
    with file:
        file.write(b"a record")
        file.keep()
    answer_of(caretrace(*create, folder=place))
    copy = place / "b" / "vault" / blob.hex()
    copy.write_bytes(flipped(-1)(copy.read_bytes()))

    told = caretrace("backup", "verify", "b", folder=place)
    copy.unlink()
    again = answer_of(caretrace(*create, folder=place))

    assert told.returncode == 6
    assert "Remove damaged files from b/vault" in told.stdout
    assert again["copied"] == 1
    assert caretrace("backup", "verify", "b", folder=place).returncode == 0


def test_advice_about_damage_does_not_hide_that_a_bucket_was_not_checked(place: Path) -> None:
    create = ("backup", "create", "b", "--to", cheap_key(place), "--home", "north", "--json")
    blob, file = Vault(PrivateFolder(place / "north" / "vault")).begin()
    with file:
        file.write(b"a record")
        file.keep()
    answer_of(caretrace(*create, folder=place))
    settings = place / "north" / "config.toml"
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        endpoint = f"http://127.0.0.1:{unused.getsockname()[1]}"
        settings.write_text(f'{settings.read_text()}\n[vault]\nurl = "s3://records"\nendpoint = "{endpoint}"\n')
        answer_of(caretrace(*create, folder=place))
    copy = place / "b" / "vault" / blob.hex()
    copy.write_bytes(flipped(-1)(copy.read_bytes()))

    told = caretrace("backup", "verify", "b", "--key", "backup.key", *SEALED, folder=place)

    assert "Remove damaged files from b/vault" in told.stdout
    assert "Only the keys of the records were checked" in told.stdout


def test_keeping_backups_until_a_future_day_removes_none(place: Path) -> None:
    recipient = new_key(place)

    create = ("backup", "create", "b", "--to", recipient, "--home", "north", "--keep", "2099-01-01")

    assert refused(place, *create) == (2, "usage")


def test_a_backup_whose_keep_may_mean_months_succeeds_and_says_why_it_removes_none(place: Path) -> None:
    done = caretrace("backup", "create", "b", "--to", new_key(place), "--home", "north", "--keep", "1m", folder=place)

    assert done.returncode == 0
    assert "no backup is removed for its age, because 1m is unclear" in done.stderr


def test_restoring_names_records_that_were_lost_before_the_backup(place: Path) -> None:
    recipient = new_key(place)
    (place / "north" / "datakeys" / ("0" * 64)).write_bytes(b"sealed")
    create = ("backup", "create", "b", "--to", recipient, "--home", "north", "--json")
    answer_of(caretrace(*create, folder=place), 6)

    restore = ("restore", "b", "--key", "backup.key", "--home", "other", "--json")
    answer = answer_of(caretrace(*restore, folder=place), 6)

    assert [each["name"] for each in answer["damaged"]] == ["1 of 1 records"]


def test_a_full_disk_of_backups_is_named_with_what_to_do(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    create = ("backup", "create", "b", "--to", new_key(place), "--home", "north", "--json")

    def full(_descriptor: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def refusal(*options: str) -> dict[str, str]:
        with monkeypatch.context() as patched:
            patched.setattr(os, "fsync", full)
            error: dict[str, str] = json.loads(caretrace(*create, *options, folder=place).stdout)["error"]
        return error

    with_none = refusal()
    assert not list((place / "b" / "sets").iterdir())
    answer_of(caretrace(*create, folder=place))
    sets = place / "b" / "sets"
    for path in sets.iterdir():
        path.rename(sets / f"20260101T000000Z{path.suffix}")
    with_one = refusal("--make-room")
    for path in list(sets.iterdir()):
        shutil.copy(path, sets / f"20260102T000000Z{path.suffix}")
    with_two = refusal()

    assert {each["code"] for each in (with_none, with_one, with_two)} == {"backup.disk_full"}
    assert with_none["message"].startswith("the disk of b is full")
    # Only older backups than the newest can make room.
    assert ["--make-room" in each["hint"] for each in (with_none, with_one, with_two)] == [False, False, True]


def test_who_gives_no_passphrase_of_the_node_is_told_the_option_that_takes_it(tmp_path: Path) -> None:
    with pytest.raises(CareTraceError) as refused:
        CliPassphraseSource(option="--node-passphrase-file").of("the node's keys")

    assert (refused.value.hint or "").startswith("--node-passphrase-file")


def test_a_backup_waits_if_the_last_one_has_this_second(place: Path, monkeypatch) -> None:
    now = [datetime.now(UTC)]
    monkeypatch.setattr(backup_command, "datetime", Mock(wraps=datetime, now=lambda _: now[0]))
    monkeypatch.setattr(backup_command.time, "sleep", lambda seconds: now.insert(0, now[0] + timedelta(0, seconds)))
    create = ("backup", "create", "b", "--to", cheap_key(place), "--home", "north", "--json")

    made = [answer_of(caretrace(*create, folder=place))["backup"] for _ in range(2)]

    assert made == [each.strftime("%Y%m%dT%H%M%SZ") for each in reversed(now)]
