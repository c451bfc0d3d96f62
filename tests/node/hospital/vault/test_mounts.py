"""Folders that may be disks of their own: marked once, and left alone while their disk is missing."""

from pathlib import Path

import pytest

from node.hospital.vault.errors import DiskMissingError
from node.hospital.vault.mounts import MARKER, MountedFolder, MountGuard


def mount_in(home: Path) -> MountGuard:
    return MountGuard(home / "vault", home / "vault.used")


def unmount(mount: MountGuard) -> Path:
    """Leave an empty folder where the disk was; returns where its files are."""
    disk = mount.path.rename(mount.path.with_name("disk"))
    mount.path.mkdir()
    return disk


def test_a_new_folder_is_made_and_marked(tmp_path: Path) -> None:
    mount = mount_in(tmp_path)

    folder = MountedFolder(mount)
    folder.write("a", b"content")

    assert (mount.path / MARKER).exists()
    assert mount.note.exists()
    assert folder.names() == ["a"]


def test_a_folder_of_an_older_program_gets_its_marker(tmp_path: Path) -> None:
    mount = mount_in(tmp_path)
    mount.path.mkdir()
    (mount.path / "a").write_bytes(b"content")

    assert MountedFolder(mount).read("a", 0, 100) == b"content"
    assert (mount.path / MARKER).exists()


@pytest.mark.parametrize("is_folder_there", [True, False])
def test_a_folder_whose_disk_is_missing_is_not_touched(tmp_path: Path, is_folder_there: bool) -> None:
    mount = mount_in(tmp_path)
    MountedFolder(mount).write("a", b"content")
    unmount(mount)
    if not is_folder_there:
        mount.path.rmdir()

    folder = MountedFolder(mount)
    for call in (
        lambda: folder.write("b", b"content"),
        lambda: folder.read("a", 0, 100),
        lambda: folder.size_bytes("a"),
        lambda: folder.remove("a"),
        folder.require,
        folder.names,
        folder.check,
    ):
        with pytest.raises(DiskMissingError, match="is not mounted"):
            call()

    assert mount.path.exists() == is_folder_there
    assert not is_folder_there or list(mount.path.iterdir()) == []


def test_an_open_folder_notices_that_its_disk_went_and_came_back(tmp_path: Path) -> None:
    mount = mount_in(tmp_path)
    folder = MountedFolder(mount)
    folder.write("a", b"content")

    disk = unmount(mount)
    with pytest.raises(DiskMissingError):
        folder.read("a", 0, 100)
    mount.path.rmdir()
    disk.rename(mount.path)

    assert folder.read("a", 0, 100) == b"content"


def test_a_marker_made_by_hand_accepts_an_empty_folder(tmp_path: Path) -> None:
    mount = mount_in(tmp_path)
    MountedFolder(mount).write("a", b"content")
    unmount(mount)

    (mount.path / MARKER).touch()

    assert MountedFolder(mount).names() == []
