"""What a full disk does to backups: their own disk, or one of the home."""

import errno
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from node.hospital.backup.sets import BackupError, BackupFolder, BackupSetManifest
from node.hospital.records.store.erasure import destroy_record
from node.hospital.vault.errors import VaultFullError
from node.hospital.vault.vault import Vault
from node.settings.home import Home
from tests.support.backup_home import SHORT_CONTENT, Hospital


@pytest.fixture
def north(tmp_path: Path) -> Iterator[Hospital]:
    hospital = Hospital(tmp_path)
    yield hospital
    hospital.book.close()


def test_a_full_disk_keeps_its_backups_unless_the_oldest_may_go_and_the_newest_never_goes(
    north: Hospital, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = north.back_up()
    second = north.back_up(day=1)
    north.add(b"\x03" * 32, SHORT_CONTENT)
    real = Vault.copy_from
    left_max = [1]

    def full(vault: Vault, source: Vault, blob: bytes, size_bytes: int) -> None:
        if len(north.backups.names()) > left_max[0]:
            raise VaultFullError("no space is left")
        real(vault, source, blob, size_bytes)

    monkeypatch.setattr(Vault, "copy_from", full)
    with pytest.raises(BackupError) as refused:
        north.back_up(day=2)
    kept = north.backups.names()
    made = north.back_up(day=2, makes_room=True)
    north.add(b"\x04" * 32, SHORT_CONTENT)
    left_max[0] = 0
    with pytest.raises(BackupError):
        north.back_up(day=3, makes_room=True)

    assert (refused.value.code, kept) == ("backup.disk_full", [first.name, second.name])
    assert made.expired == (first.name,)
    assert north.backups.names() == [made.name]
    assert north.bad() == {}


def test_a_full_disk_of_the_home_removes_no_backup(north: Hospital, monkeypatch: pytest.MonkeyPatch) -> None:
    kept = [north.back_up().name, north.back_up(day=1).name]
    real = os.mkdir

    def full(path: str | Path, mode: int = 0o777) -> None:
        if Path(path).is_relative_to(north.home.path):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))
        real(path, mode)

    monkeypatch.setattr(os, "mkdir", full)
    with pytest.raises(BackupError) as refused:
        north.back_up(day=2, makes_room=True)

    assert (refused.value.code, north.backups.names()) == ("backup.database", kept)


@pytest.mark.parametrize(("refused", "records"), [("add", 2), ("change", 1)], ids=["at once", "half way"])
def test_an_erasure_that_the_stores_full_disk_stops_is_no_damage_and_hides_none(
    north: Hospital, tmp_path: Path, refused: str, records: int
) -> None:
    erase = partial(destroy_record, north.vault, north.data_keys(north.home), b"\x01" * 32)
    with patch.object(north.store, refused, side_effect=VaultFullError("full")), pytest.raises(VaultFullError):
        erase()

    made = north.back_up()
    restored = north.restore(made.name, Home(tmp_path / "other"))
    assert (made.damaged, north.not_opening(), restored.missing, restored.blobs) == ({}, {}, {}, records)

    erase()
    north.vault.remove(bytes.fromhex(north.records[1]))
    assert [*north.back_up(day=1).damaged] == ["1 of 1 records"]


def test_the_last_file_of_a_backup_also_finds_room(north: Hospital, monkeypatch: pytest.MonkeyPatch) -> None:
    first = north.back_up()
    second = north.back_up(day=1)
    real = BackupFolder.save

    def full(backups: BackupFolder, name: str, content: BackupSetManifest) -> None:
        if first.name in backups.names():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        real(backups, name, content)

    monkeypatch.setattr(BackupFolder, "save", full)
    with pytest.raises(BackupError) as refused:
        north.back_up(day=2)
    made = north.back_up(day=2, makes_room=True)

    assert refused.value.code == "backup.disk_full"
    assert (made.expired, north.backups.names()) == ((first.name,), [second.name, made.name])
    assert north.bad() == {}
