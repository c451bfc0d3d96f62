"""Detects that the disk of a folder is not mounted.

Such a folder is empty or missing. A node that used it would write below the mount point, and confirm that it has
destroyed keys that still exist. So the node puts a marker into each folder, and a ``.used`` file into its home. If that
file exists but the marker does not, the disk is missing.
"""

import errno
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import override

from caretrace.keys.private_file import write_private
from caretrace.paths import exists
from node.hospital.vault.errors import DiskMissingError
from node.hospital.vault.folder import AtomicFileWriter, PrivateFolder
from node.settings.config import Config
from node.settings.home import Home
from storage.files import make_folder

log = logging.getLogger("caretrace.custody")

SYNC_PROBE = "sync.probe"
"""The file with which ``doctor`` measures a disk."""
MARKER = "caretrace-folder"
"""The marker's name. It has no leading dot, so that ``mv vault/* /new/disk`` moves it too."""
MARKER_TEXT = b"CareTrace keeps files in this folder. Leave this file here: without it the disk counts as missing.\n"
ROW_KEYS = "caretrace.keys"
"""The key file of the custody store. It takes the marker's place, so that release 0.5.0 leaves the folder alone."""
UNPACKED_KEYS = "caretrace.unpacked"
"""The name under which an interrupted ``vault unpack`` of releases up to 0.13.2 has left that file."""


@dataclass(frozen=True, slots=True)
class MountGuard:
    """Checks that a folder's disk is mounted. ``note`` is the folder's ``.used`` file in the home."""

    path: Path
    note: Path

    @property
    def problem(self) -> str:
        """Say that the folder's disk is missing; empty if it is there, or was never used."""
        if not os.access(self.note, os.F_OK) or self._is_marked():
            return ""
        marker = f"{ROW_KEYS} or {MARKER}" if self.note.stem == "datakeys" else MARKER
        return f"the disk with {self.path} is not mounted: the file {marker} is missing there"

    def _is_marked(self) -> bool:
        # The key file exists before the marker goes, and stays until it is back.
        return any(os.access(self.path / name, os.F_OK) for name in (MARKER, ROW_KEYS, UNPACKED_KEYS))

    def require(self) -> None:
        """Raise ``DiskMissingError`` if the folder's disk is missing."""
        if problem := self.problem:
            raise DiskMissingError(problem)

    def claim(self) -> bool:
        """Create the folder if needed, and mark it. If its disk is missing, change nothing and return False."""
        if self.problem:
            return False
        make_folder(self.path)
        try:
            # Write the marker first, because a ``.used`` file without a marker means that the disk is missing.
            if not self._is_marked():
                write_private(self.path / MARKER, MARKER_TEXT, replace=True)
            if not exists(self.note):
                write_private(self.note, f"{self.path}\n".encode(), replace=True)
        except OSError as error:
            log.warning("%s has no marker yet, so a missing disk would not be noticed: %s", self.path, error)
        return True


def mount_guards(home: Home, config: Config) -> dict[str, MountGuard]:
    """Return the folders ``datakeys``, ``trade`` and, unless it is in an object store, ``vault`` of a home."""
    paths = {"datakeys": config.data_keys, "trade": config.trade}
    if isinstance(config.vault, str):
        paths["vault"] = config.vault
    return {name: MountGuard(home.resolve(path), home.path / f"{name}.used") for name, path in paths.items()}


def required_writable_folders(home: Home, config: Config) -> dict[str, Path]:
    """Return the folders beside the ledger to which a node must be able to write, by name."""
    folders = {name: mount.path for name, mount in mount_guards(home, config).items()} | {
        "own_log": home.access_log_folder
    }
    return folders | ({"store": home.resolve(config.store)} if config.store else {})


class MountedFolder(PrivateFolder):
    """A folder that can only be used while its disk is mounted. Each call may raise ``DiskMissingError``."""

    def __init__(self, mount: MountGuard) -> None:
        """Open the folder; if its disk is missing, touch nothing."""
        self._mount = mount
        self.path = mount.path
        try:
            if mount.claim():
                super().__init__(mount.path)
        except OSError as error:
            # The files of a read-only disk can still be read. The node's status names the disk.
            if error.errno != errno.EROFS:
                raise

    @override
    def begin(self, name: str) -> AtomicFileWriter:
        """Begin a file of any length."""
        with self._mounted():
            return super().begin(name)

    @override
    def read(self, name: str, offset: int, length_max: int) -> bytes:
        """Return up to ``length_max`` bytes from ``offset``; fewer only at the file's end."""
        with self._mounted():
            return super().read(name, offset, length_max)

    @override
    def size_bytes(self, name: str) -> int:
        """Return a file's length."""
        with self._mounted():
            return super().size_bytes(name)

    @override
    def remove(self, name: str) -> None:
        """Remove a file durably. It is no error if the file is already gone."""
        with self._mounted():
            super().remove(name)

    @override
    def names(self) -> list[str]:
        """Return the names of all complete files except the marker, sorted."""
        with self._mounted():
            return [name for name in super().names() if name != MARKER]

    @override
    def check(self) -> None:
        """Check that files can be read and written here."""
        with self._mounted():
            super().check()

    @override
    def require(self) -> None:
        """Raise ``DiskMissingError`` if the disk is missing."""
        self._mount.require()

    @contextmanager
    def _mounted(self) -> Iterator[None]:
        self._mount.require()
        try:
            yield
        finally:
            # If the disk disappeared during the call, do not report its files as missing.
            self._mount.require()


def measured_folders(home: Home, config: Config) -> dict[str, Path]:
    """Return the folders that grow, by subject. The home stands in for one that does not exist yet."""
    places = {"data": home.resolve(config.data)}
    if isinstance(config.vault, str):
        places["vault"] = home.resolve(config.vault)
    return {name: path if os.path.isdir(path) else home.path for name, path in places.items()}
