"""The hardware of one simulated node: power that fails at any moment, and a disk that then loses what was not synced.

The disk is a real folder. LevelDB's writes and the vote log's go through here, so that it is known what of them was
synced. Losing power cuts LevelDB's log somewhere behind its last sync, and of what the vote log wrote since its last
sync it leaves any sectors and takes any others, as disks do. The file of accepted calls is cut as LevelDB's log is.
A killed process loses nothing of that.
"""

import errno
import os
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import plyvel

SECTOR_BYTES = 512


class PowerLossError(BaseException):
    """The machine is off: whatever was about to happen does not."""


@dataclass
class _Page:
    file: int
    offset: int
    before: bytes
    after: bytes


@dataclass
class Machine:
    """Power and disk of one node.

    Attributes:
        cut_in: after how many more acts, of writing or sending, the power fails or the process is killed; None: never.
        cut_in_next: the same for the next life.
        counts: only such acts count then: "promises", "blocks" or "calls", as they are written; "" is all of them.
        loses_power: whether what is not synced is lost then.
        fault: the error number with which the disk refuses to write, or 0.
        has_refused: whether it has done so in this life.
        unsynced_calls: all that was in the file of accepted calls, but not synced, when the power failed.
    """

    name: str
    folder: Path
    random: random.Random
    is_on: bool = False
    cut_in: int | None = None
    cut_in_next: int | None = None
    counts: str = ""
    loses_power: bool = True
    fault: int = 0
    has_refused: bool = False
    on_cut: Callable[[], None] = lambda: None
    writes_lost: int = 0
    unsynced_calls: bytes = b""
    _synced_sizes: dict[Path, int] = field(default_factory=dict)
    _pages: list[_Page] = field(default_factory=list)
    _databases: list[WatchedLevelDb] = field(default_factory=list)
    _to_cut: list[tuple[Path, int]] = field(default_factory=list)

    def turn_on(self) -> None:
        """Begin a life; what the disk lost with the last one is gone now."""
        assert not self.is_on
        self.apply_losses()
        self.has_refused = False
        self.is_on = True
        self.cut_in = self.cut_in_next
        self.cut_in_next = None

    def act(self, kind: str = "") -> None:
        """Something is about to be written or sent: now the power may fail."""
        if not self.is_on:
            raise PowerLossError
        if self.cut_in is not None and self.counts in ("", kind):
            self.cut_in -= 1
            if self.cut_in <= 0:
                self.cut()
                raise PowerLossError

    def cut(self) -> None:
        """End this life, between two acts."""
        if not self.is_on:
            return
        self.is_on = False
        self.cut_in = None
        if self.loses_power:
            self.writes_lost += len(self._pages)
            for page in self._pages:
                self._tear(page)
            for database in self._databases:
                self._cut_log(database)
            self._cut_calls()
        self._pages.clear()
        self._databases.clear()
        self.on_cut()

    def end(self) -> None:
        """The process has ended by itself: what it wrote stays."""
        self.is_on = False
        self.cut_in = None
        self._pages.clear()
        self._databases.clear()

    @property
    def has_unsynced_promises(self) -> bool:
        """Whether the vote log holds anything that a crash could take back."""
        return bool(self._pages)

    def apply_losses(self) -> None:
        """Cut the logs of databases that are closed by now."""
        for path, size in self._to_cut:
            if path.exists():
                os.truncate(path, size)
        self._to_cut.clear()

    def _tear(self, page: _Page) -> None:
        for at in range(0, len(page.after), SECTOR_BYTES):
            if self.random.random() < 0.5:
                os.pwrite(page.file, page.before[at : at + SECTOR_BYTES], page.offset + at)

    def _cut_log(self, database: WatchedLevelDb) -> None:
        path = database.log_path
        synced = database.synced_bytes
        size = path.stat().st_size if path.exists() else 0
        if size > synced:
            self.writes_lost += 1
            keep = self.random.choice((synced, size, self.random.randint(synced, size)))
            self._to_cut.append((path, keep))

    def _cut_calls(self) -> None:
        for path, synced in self._synced_sizes.items():
            if tail := path.read_bytes()[synced:]:
                self.unsynced_calls += tail
                os.truncate(path, synced + self.random.choice((0, self.random.randint(0, len(tail)))))
        self._synced_sizes.clear()

    # --------------------------------------------------------------------------------------- the accepted calls' file

    def append_calls(self, file: int, path: Path, data: bytes | memoryview) -> int:
        """Append to a file as ``os.write`` does."""
        self.act("calls")
        size = os.fstat(file).st_size
        self._synced_sizes[path] = min(self._synced_sizes.get(path, size), size)
        written = os.write(file, data[: self.random.randint(0, len(data))] if self.fault else data)
        self._refuse()
        return written

    def sync_calls(self) -> None:
        """Sync the file, or the new one that takes its place at once."""
        self.act("calls")
        self._refuse()
        self._synced_sizes.clear()

    # ------------------------------------------------------------------------------------------- the vote log's file

    def write_file(self, file: int, data: bytes | memoryview, offset: int) -> int:
        """Write into a file as ``os.pwrite`` does, to be synced."""
        self.act("promises")
        after = bytes(data)
        if self.fault:
            after = after[: self.random.randint(0, len(after))]
        self._pages.append(_Page(file, offset, os.pread(file, len(after), offset).ljust(len(after), b"\0"), after))
        written = os.pwrite(file, after, offset)
        self._refuse()
        return written

    def sync_file(self, file: int) -> None:
        """Sync what was written into a file."""
        self.act("promises")
        self._refuse()
        self._pages = [page for page in self._pages if page.file != file]

    def forget_file(self, file: int) -> None:
        """A file is closed."""
        self._pages = [page for page in self._pages if page.file != file]

    def _refuse(self) -> None:
        if self.fault:
            self.has_refused = True
            raise OSError(self.fault, os.strerror(self.fault))

    # ----------------------------------------------------------------------------------------------------- LevelDB

    def open_database(self, make: Callable[..., Any], path: str, options: dict[str, Any]) -> WatchedLevelDb:
        """Open a LevelDB on this disk."""
        self.act("blocks")
        self._refuse_database()
        database = WatchedLevelDb(self, make(path, **options), Path(path))
        self._databases.append(database)
        return database

    def close_database(self, database: WatchedLevelDb) -> None:
        """It is closed in good order, or its machine is off."""
        self._databases = [each for each in self._databases if each is not database]

    def write_batch(self, database: WatchedLevelDb, operations: list[tuple[Any, ...]], *, sync: bool) -> None:
        """Apply a batch: first it is in the log, then, if so wanted, on the disk."""
        self.act("blocks")
        if self.fault and self.random.random() < 0.5:
            self._refuse_database()
        with database.source.write_batch() as batch:
            for name, *arguments in operations:
                getattr(batch, name)(*arguments)
        self.act("blocks")
        self._refuse_database()
        if sync:
            database.note_synced()

    def _refuse_database(self) -> None:
        if self.fault:
            self.has_refused = True
            words = "No space left on device" if self.fault == errno.ENOSPC else os.strerror(self.fault)
            raise plyvel.IOError(f"IO error: {self.folder}: {words}")


class WatchedLevelDb:
    """An open ``plyvel.DB`` of which it is known what was synced."""

    def __init__(self, machine: Machine, source: Any, path: Path) -> None:
        self.source = source
        self._machine = machine
        self.log_path = max(path.glob("*.log"))
        self.synced_bytes = 0
        self.note_synced()

    def note_synced(self) -> None:
        """All that was written until now is on the disk."""
        self.synced_bytes = self.log_path.stat().st_size

    def write_batch(self, *, sync: bool = False) -> _Batch:
        return _Batch(self, sync=sync)

    def apply(self, operations: list[tuple[Any, ...]], *, sync: bool) -> None:
        self._machine.write_batch(self, operations, sync=sync)

    def compact_range(self, **bounds: bytes) -> None:
        """Write the log into a table, and begin a new one."""
        self._machine.act("blocks")
        self.source.compact_range(**bounds)
        self.log_path = max(self.log_path.parent.glob("*.log"))
        self.note_synced()

    def close(self) -> None:
        self._machine.close_database(self)
        self.source.close()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.source, name)


class _Batch:
    def __init__(self, database: WatchedLevelDb, *, sync: bool) -> None:
        self._database = database
        self._sync = sync
        self._operations: list[tuple[Any, ...]] = []

    def put(self, key: bytes, value: bytes) -> None:
        self._operations.append(("put", key, value))

    def delete(self, key: bytes) -> None:
        self._operations.append(("delete", key))

    def write(self) -> None:
        self._database.apply(self._operations, sync=self._sync)
