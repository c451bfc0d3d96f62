"""The LevelDB of a node: its options, its areas, and errors that name the damaged area.

Every key begins with the prefix of its area. Heights and indexes are big-endian, so that they sort as numbers.

| prefix | area | key after the prefix | value |
|---|---|---|---|
| ``h`` | header | height (8) | header |
| ``c`` | certificate | height (8) | commit certificate; height 0 has none |
| ``r`` | result | height (8) | result |
| ``e`` | body | height (8) | array of the envelopes |
| ``o`` | outcomes | height (8) | array of the encoded outcomes |
| ``t`` | transaction index | transaction id (32) | height (8), index in the block (4) if the block is here |
| ``s`` | state | SHA-256 of the state key (32) | state value |
| ``n`` | seen ids | expiry minute (8), height (8) | the ids of that block with that expiry, sorted |
| ``a`` | trail | subject (32), height (8), outcome index (4) | a mark (``storage.blocks``), or empty |
| ``v`` | epochs | epoch (8) | the link to its validator set |
| ``f`` | history | | peaks of the tree over digest and result of every block below the head |
| ``m`` | meta | ``format``, ``network``, ``head``, ``from``, ``votes`` | see ``storage.ledger`` |

With the library's defaults, a flipped bit in the log silently loses whole batches, and a flipped bit in a table returns
a wrong value. So we use paranoid checks, verify checksums on every read, and check the ends of the logs before LevelDB
opens them. We never use LevelDB's repair, because it silently drops and changes data.
"""

import errno
import os
import re
import shutil
import threading
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Self

import plyvel

from caretrace.merkle import list_tree
from caretrace.paths import exists, glob, is_file

if list_tree.IS_COMPILED:
    from caretrace.merkle import compiled

HEADER = b"h"
CERTIFICATE = b"c"
RESULT = b"r"
BODY = b"e"
OUTCOMES = b"o"
TX_INDEX = b"t"
STATE = b"s"
SEEN = b"n"
TRAIL = b"a"
EPOCH = b"v"
HISTORY = b"f"
META = b"m"
AREAS = {
    HEADER: "header",
    CERTIFICATE: "certificate",
    RESULT: "result",
    BODY: "body",
    OUTCOMES: "outcomes",
    TX_INDEX: "transaction index",
    STATE: "state",
    SEEN: "seen ids",
    TRAIL: "trail",
    EPOCH: "epochs",
    HISTORY: "history",
    META: "meta",
}
FILES_AREA = "database files"

# A full block writes about one MiB. With a buffer of 16 MiB instead of LevelDB's 4, data is rewritten
# less often by compaction. After a crash, the log is still read back in 0.2 s.
WRITE_BUFFER_BYTES = 16 << 20
# Fewer, larger files: with a hundred million entries, a process can still keep all of them open.
FILE_BYTES_MAX = 8 << 20
BLOCK_CACHE_BYTES = 32 << 20
BLOOM_BITS_PER_KEY = 10


class DatabaseError(Exception):
    """The disk or the database fails. The node stops."""

    code = "database.failed"


class DatabaseCorruptError(DatabaseError):
    """Stored data is damaged. The node quarantines the folder and fetches the blocks again.

    Attributes:
        area: the damaged area, as named in the table of this module, or ``database files``.
        height: the block to which the data belongs, if it is known.
    """

    code = "database.corrupt"

    def __init__(self, area: str, detail: str, height: int | None = None) -> None:
        super().__init__(f"{area}: {detail}" if height is None else f"{area} of block {height}: {detail}")
        self.area = area
        self.detail = detail
        self.height = height


class DatabaseLockedError(DatabaseError):
    """Another process has this database open."""

    code = "database.locked"


class DatabaseMissingError(DatabaseError):
    """The database is missing."""

    code = "database.lost"


class HistoryIncompleteError(Exception):
    """The requested data is below the stored blocks. Those blocks are still being fetched, or were deleted by pruning.

    Attributes:
        from_height: the lowest stored block.
    """

    code = "history.incomplete"

    def __init__(self, from_height: int) -> None:
        super().__init__(f"this node has the history from block {from_height} on")
        self.from_height = from_height


class DiskFullError(DatabaseError):
    """The file system is full. Nothing of the batch was written."""

    code = "disk.full"


class DiskFailedError(DatabaseError):
    """The disk cannot read, write or sync. Its data may be undamaged."""

    code = "disk.failed"


class TooManyFilesError(DatabaseError):
    """The process or the system has as many files and connections open as it may."""

    code = "files.too_many"


DISK_ERRORS: dict[int, type[DatabaseError]] = {
    errno.EDQUOT: DiskFullError,
    errno.ENOSPC: DiskFullError,
    errno.EFBIG: DiskFailedError,
    errno.EIO: DiskFailedError,
    errno.ENODEV: DiskFailedError,
    errno.ENXIO: DiskFailedError,
    errno.EROFS: DiskFailedError,
    errno.ESTALE: DiskFailedError,
    errno.EMFILE: TooManyFilesError,
    errno.ENFILE: TooManyFilesError,
}
"""The system's errors that blame the disk or a limit, whichever file meets them first."""


def translate_leveldb_error(error: plyvel.Error, area: str) -> DatabaseError:
    """Convert an error of LevelDB into ours. ``area`` is the area that was read or written."""
    detail = " ".join(part.decode(errors="replace") if isinstance(part, bytes) else str(part) for part in error.args)
    if isinstance(error, plyvel.CorruptionError):
        return DatabaseCorruptError(area, detail)
    if "already held" in detail or "/LOCK: Resource temporarily unavailable" in detail:
        return DatabaseLockedError(detail)
    if "does not exist" in detail:
        return DatabaseMissingError(detail)
    for number, kind in DISK_ERRORS.items():
        if os.strerror(number) in detail:
            return kind(detail)
    return DatabaseError(detail)


class ReadsInProgress:
    """Keeps a database open while a thread is inside LevelDB, which would otherwise crash the process.

    A node that stops does not wait for its reading threads. Reads take no lock, so a slow one delays no other.
    """

    def __init__(self) -> None:
        """Let reads begin."""
        self._inside: list[None] = []
        self._is_closed = False
        self._have_ended = threading.Event()

    def __enter__(self) -> None:
        """Count a read, unless the database is closed."""
        self._inside.append(None)
        if self._is_closed:
            self.__exit__()
            raise DatabaseError("the database is closed")

    def __exit__(self, *_: object) -> None:
        """Record the end of a read."""
        self._inside.pop()
        if self._is_closed and not self._inside:
            self._have_ended.set()

    def end(self) -> None:
        """Refuse new reads, and wait for those that have begun."""
        self._is_closed = True
        if self._inside:
            self._have_ended.wait()


class DatabaseReader:
    """Reads from the database, or from a snapshot of it. Verifies checksums."""

    def __init__(self, source: Any, reads: ReadsInProgress) -> None:
        """Read from an open ``plyvel.DB`` or from a snapshot of one."""
        self._source = source
        self._reads = reads

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None.

        Raises:
            DatabaseCorruptError: the stored data fails its checksum.
        """
        try:
            with self._reads:
                value: bytes | None = self._source.get(key, verify_checksums=True)
        except plyvel.Error as error:
            raise translate_leveldb_error(error, AREAS[key[:1]]) from None
        return value

    def first_key_outside(self) -> bytes | None:
        """Return a key that belongs to no area, if there is one."""
        prefixes = sorted(AREAS)
        starts = [b"", *(bytes([prefix[0] + 1]) for prefix in prefixes)]
        for start, stop in zip(starts, [*prefixes, None], strict=True):
            for key, _ in self._entries(start, stop, FILES_AREA, reverse=False):
                return key
        return None

    def scan(
        self, area: bytes, start: bytes = b"", stop: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the entries of an area from key ``start`` up to, but not including, ``stop``.

        ``start`` and ``stop`` are given without the prefix of the area. The returned keys include it.

        Raises:
            DatabaseCorruptError: stored data fails its checksum.
        """
        begin = area + start
        end = bytes([area[0] + 1]) if stop is None else area + stop
        return self._entries(begin, end, AREAS[area], reverse=reverse)

    def read_range(self, area: bytes, start: bytes, stop: bytes | None) -> list[tuple[bytes, bytes]]:
        """Return what ``scan`` yields, faster. Damage may hide entries, so compare them with a trusted hash.

        Raises:
            DatabaseCorruptError: stored data fails its checksum.
        """
        begin = area + start
        end = bytes([area[0] + 1]) if stop is None else area + stop
        try:
            with (
                self._reads,
                self._source.iterator(start=begin, stop=end, verify_checksums=True, fill_cache=False) as entries,
            ):
                return list(entries)
        except plyvel.Error as error:
            raise translate_leveldb_error(error, AREAS[area]) from None

    def _entries(self, begin: bytes, end: bytes | None, area: str, *, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        """Yield the entries of a range, and go on to the next entry behind it, if there is one.

        LevelDB skips damaged blocks, and plyvel reports that only together with a later entry.
        """
        options = {"verify_checksums": True, "fill_cache": False}
        bound = {"stop": end} if reverse else {"start": begin}
        reads = self._reads
        try:
            with reads:
                entries = self._source.iterator(reverse=reverse, **bound, **options)
            try:
                while True:
                    with reads:
                        entry = next(entries, None)
                    if entry is None:
                        break
                    if entry[0] < begin if reverse else end is not None and entry[0] >= end:
                        return
                    yield entry
            finally:
                # A database that is closing ends its iterators itself.
                with suppress(DatabaseError), reads:
                    entries.close()
            # No entry follows. So read the block at this end of the database, with an iterator that always reports.
            with reads, self._source.raw_iterator(**options) as edge:
                if reverse:
                    edge.seek_to_first()
                else:
                    edge.seek_to_last()
        except plyvel.Error as error:
            raise translate_leveldb_error(error, area) from None


def _open(path: Path, *, create: bool) -> Any:
    try:
        check_before_open(path)
    except LevelDbFileDamagedError as error:
        raise DatabaseCorruptError(FILES_AREA, str(error)) from None
    try:
        return plyvel.DB(
            str(path),
            create_if_missing=create,
            paranoid_checks=True,
            compression=None,
            bloom_filter_bits=BLOOM_BITS_PER_KEY,
            write_buffer_size=WRITE_BUFFER_BYTES,
            max_file_size=FILE_BYTES_MAX,
            lru_cache_size=BLOCK_CACHE_BYTES,
        )
    except plyvel.Error as error:
        raise translate_leveldb_error(error, FILES_AREA) from None


class Database(DatabaseReader):
    """One open LevelDB folder. Only one process can open it."""

    def __init__(self, source: Any, path: Path) -> None:
        """Use an open ``plyvel.DB``."""
        super().__init__(source, ReadsInProgress())
        self.path = path
        self._failure: plyvel.Error | None = None
        self._snapshots = set[Any]()

    @classmethod
    def open(cls, path: Path, *, create: bool = False) -> Self:
        """Open a folder. Only ``create`` makes a new one, so that a lost database is not replaced by accident.

        Raises:
            DatabaseCorruptError: its files are damaged.
            DatabaseLockedError: another process uses it.
            DatabaseMissingError: it is missing.
            DiskFullError: there is no space to open it.
        """
        return cls(_open(path, create=create), path)

    def reopen(self) -> None:
        """Close the folder and open it again, which frees memory: LevelDB keeps each table mapped that it has read.

        Raises:
            DatabaseError: as ``open``.
        """
        self.close()
        self._source = _open(self.path, create=False)
        self._reads = ReadsInProgress()

    def batch(self, *, sync: bool = True) -> Any:
        """Begin a batch (``put``, ``delete``). ``write`` applies all of it or nothing."""
        return self._source.write_batch(sync=sync)

    def write(self, batch: Any) -> None:
        """Apply a batch. Unless it was made without ``sync``, it is on the disk afterwards. Other threads continue.

        Raises:
            DiskFullError: the disk is full. Each later write fails alike, until the database is opened again.
            DatabaseError: the write failed, with the same consequence.
        """
        # After a failed append, LevelDB would continue behind the torn record and lose that data at the next start.
        if self._failure is not None:
            raise translate_leveldb_error(self._failure, FILES_AREA)
        try:
            batch.write()
        except plyvel.Error as error:
            self._failure = error
            raise translate_leveldb_error(error, FILES_AREA) from None

    def flush(self) -> None:
        """Put all earlier batches on the disk. A synced batch is not enough, because it syncs only the newest log.

        Raises:
            DatabaseError: as ``write``.
        """
        # No key is in this range, so LevelDB only writes its logs into tables. The next write reports a failure.
        self._source.compact_range(start=b"\xff", stop=b"\xff")
        self.write(self.batch())

    def compact(self, area: bytes, stop: bytes) -> None:
        """Free the space of removed entries of an area, from its beginning up to key ``stop``."""
        self._source.compact_range(start=area, stop=area + stop)

    def table_names(self) -> list[str]:
        """Return the names of the table files, which contain everything that is not in the log."""
        listed: bytes = self._source.get_property(b"leveldb.sstables")
        return [f"{int(number):06}.ldb" for number in re.findall(rb"^ ([0-9]+):", listed, re.MULTILINE)]

    def snapshot(self) -> DatabaseReader:
        """Return a reader that sees the database as it is now, without later changes."""
        snapshot = self._source.snapshot()
        reader = DatabaseReader(snapshot, self._reads)
        # plyvel crashes the process if the garbage collector finds an unreleased snapshot in a cycle. So each is held
        # here, and released when its reader goes or the database closes.
        self._snapshots.add(snapshot)
        weakref.finalize(reader, _release_snapshot, snapshot, self._snapshots, self._reads)
        return reader

    def close(self) -> None:
        """Close the folder. A thread that still reads gets a ``DatabaseError``."""
        self._reads.end()
        while self._snapshots:
            self._snapshots.pop().close()
        self._source.close()


def _release_snapshot(snapshot: Any, held: set[Any], reads: ReadsInProgress) -> None:
    # A database that is closing releases its snapshots itself.
    with suppress(DatabaseError), reads:
        snapshot.close()
        held.discard(snapshot)


def add_entries_to_batch(
    batch: Any, area: bytes, groups: Sequence[Mapping[bytes, bytes | None]], endings: Sequence[bytes] = (b"",)
) -> None:
    """Add dictionaries of entries to a batch, each with a suffix for its keys. None deletes an entry.

    The C extension roughly sorts the keys, because LevelDB then inserts them faster.
    """
    if list_tree.IS_COMPILED:
        compiled.stage_all(batch.put, batch.delete, area, tuple(groups), tuple(endings))
        return
    for group, ending in zip(groups, endings, strict=True):
        for key, value in group.items():
            if value is None:
                batch.delete(area + key + ending)
            else:
                batch.put(area + key + ending, value)


@contextmanager
def opened_copy(path: Path) -> Iterator[Database]:
    """Open a copy of a folder that no process uses, because LevelDB changes the folder that it opens.

    LevelDB never changes a table, so the copy has links to the tables and is as small as the log.

    Raises:
        DatabaseError: the folder is damaged.
    """
    with TemporaryDirectory() as folder:
        for file in path.iterdir():
            copy = Path(folder, file.name)
            if file.suffix == ".ldb":
                copy.symlink_to(file.absolute())
            elif is_file(file) and file.name != "LOCK" and file.stem != "state":  # Not ``storage.tree_files``.
                shutil.copyfile(file, copy)
        database = Database.open(Path(folder))
        try:
            yield database
        finally:
            database.close()


# --- Damage that LevelDB does not notice ------------------------------------------------------------------------------
# LevelDB verifies the checksum of each record of a log and of each block of a table. It does not notice four kinds of
# damage:
#
# * At the end of a log, a record that is longer than the rest of the file looks like one that a crash has cut off, so
#   LevelDB silently drops it. A changed length looks the same, and drops everything behind it in the last 32 KiB. We
#   can tell them apart: a record that was cut off fails its checksum at every length, and one with a changed length
#   passes it at the true length.
# * A missing log.
# * Errors in filter blocks, in the block that points to them, and in padding. They are not needed for reading.
# * Tables that are missing from a changed or shortened manifest. LevelDB deletes them when it opens the folder.
#
# Formats: LevelDB's ``doc/log_format.md`` and ``doc/table_format.md``.


_LOG_BLOCK_BYTES = 32 * 1024
_LOG_HEADER_BYTES = 7
_BLOCK_TRAILER_BYTES = 5
_FOOTER_BYTES = 48
_HANDLES_BYTES_MAX = 40
_TABLE_MAGIC = (0xDB4775248B80FB57).to_bytes(8, "little")
_MANIFEST = re.compile(rb"\AMANIFEST-[0-9]{6,}\n\Z")


class LevelDbFileDamagedError(Exception):
    """A file of the database was changed after LevelDB wrote it."""

    code = "database.files_damaged"


# The constants here and in ``_masked`` are LevelDB's: the polynomial of CRC-32C, and the mask of a stored checksum.
def _crc_table() -> tuple[int, ...]:
    table = []
    for byte in range(256):
        value = byte
        for _ in range(8):
            value = (value >> 1) ^ (0x82F63B78 if value & 1 else 0)
        table.append(value)
    return tuple(table)


_CRC = _crc_table()


def _masked(crc: int) -> bytes:
    crc ^= 0xFFFFFFFF
    return ((((crc >> 15) | (crc << 17)) + 0xA282EAD8) & 0xFFFFFFFF).to_bytes(4, "little")


def _crc32c(data: bytes) -> bytes:
    """Return the checksum (Castagnoli) of data in the masked form that LevelDB stores."""
    crc = 0xFFFFFFFF
    table = _CRC
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return _masked(crc)


def _passes_at_some_length(stored: bytes, data: bytes) -> bool:
    crc = 0xFFFFFFFF
    table = _CRC
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ (crc >> 8)
        if _masked(crc) == stored:
            return True
    return False


def check_before_open(folder: Path) -> None:
    """Check for damage that LevelDB would make permanent by opening the folder. A missing folder passes.

    Takes milliseconds.

    Raises:
        LevelDbFileDamagedError: names the file.
    """
    current = folder / "CURRENT"
    if not exists(current):
        # LevelDB creates CURRENT before the first log. If it was lost, LevelDB would start an empty database.
        if any(glob(folder, "*.log")) or any(glob(folder, "*.ldb")):
            raise LevelDbFileDamagedError("CURRENT is gone")
        return
    named = current.read_bytes()
    if not _MANIFEST.match(named) or not exists(folder / named.decode().strip()):
        raise LevelDbFileDamagedError("CURRENT does not name a manifest")
    logs = sorted(glob(folder, "*.log"))
    if not logs:
        raise LevelDbFileDamagedError("the log is gone")
    for log in [folder / named.decode().strip(), *logs]:
        _check_log_end(log)


def _check_log_end(path: Path) -> None:
    data = _read_file(path, last_block_only=True)
    at = 0
    while at + _LOG_HEADER_BYTES <= len(data):
        # A record's header is its checksum (4 bytes), its length (2) and its type (1). The checksum covers type and
        # data.
        end = at + _LOG_HEADER_BYTES + int.from_bytes(data[at + 4 : at + 6], "little")
        if end > len(data):
            if _passes_at_some_length(data[at : at + 4], data[at + 6 :]):
                raise LevelDbFileDamagedError(f"{path.name}: the length of its last record was changed")
            return
        at = end


def _read_file(path: Path, *, last_block_only: bool = False) -> bytes:
    try:
        with path.open("rb") as file:
            if last_block_only:
                size = file.seek(0, 2)
                file.seek(size - size % _LOG_BLOCK_BYTES)
            return file.read()
    except FileNotFoundError:
        return b""  # The open database has deleted it since we listed the folder.


def check_wal_and_manifest(folder: Path) -> None:
    """Check every byte of the logs and of the manifest. Takes about a second for 16 MiB.

    Raises:
        LevelDbFileDamagedError: names the file.
    """
    check_before_open(folder)
    for path in sorted([*glob(folder, "*.log"), *glob(folder, "MANIFEST-*")]):
        _check_log(path.name, _read_file(path))


def check_sstables(folder: Path, names: Iterable[str]) -> None:
    """Check the parts of these tables that reading all entries does not. Takes about a second for ten million entries.

    Other tables in the folder are left over from an interrupted compaction. LevelDB deletes them later.

    Raises:
        LevelDbFileDamagedError: names the file.
    """
    for name in names:
        path = folder / name
        data = _read_file(path)
        # The open database may have merged this table into others in the meantime.
        if data or exists(path):
            _check_table(name, data)


def _check_log(name: str, data: bytes) -> None:
    for start in range(0, len(data), _LOG_BLOCK_BYTES):
        block = data[start : start + _LOG_BLOCK_BYTES]
        at = 0
        while at + _LOG_HEADER_BYTES <= len(block):
            end = at + _LOG_HEADER_BYTES + int.from_bytes(block[at + 4 : at + 6], "little")
            if end > len(block) and start + len(block) == len(data):
                return  # Cut off by a crash. check_before_open has checked the end.
            if not any(block[at:]):
                break  # A crash may leave space that was never written.
            if _crc32c(block[at + 6 : end]) != block[at : at + 4]:
                raise LevelDbFileDamagedError(f"{name}: a record fails its checksum")
            at = end
        if any(block[at:]) and len(block) == _LOG_BLOCK_BYTES:
            raise LevelDbFileDamagedError(f"{name}: padding was written to")


def _check_table(name: str, data: bytes) -> None:
    footer = data[-_FOOTER_BYTES:]
    if len(footer) < _FOOTER_BYTES or footer[_HANDLES_BYTES_MAX:] != _TABLE_MAGIC:
        raise LevelDbFileDamagedError(f"{name}: not a LevelDB table file")
    meta, at = _handle(footer, 0)
    index, at = _handle(footer, at)
    if (
        any(footer[at:_HANDLES_BYTES_MAX])
        or _block_end(index) != len(data) - _FOOTER_BYTES
        or _block_end(meta) != index[0]
    ):
        raise LevelDbFileDamagedError(f"{name}: its footer was changed")
    # The metaindex has one entry: shared length 0, two lengths, the filter's name, and the handle of its block.
    content = _table_block(name, data, meta)
    key_length = content[1]
    filter_handle, _ = _handle(content, 3 + key_length)
    if _block_end(filter_handle) != meta[0]:
        raise LevelDbFileDamagedError(f"{name}: its blocks do not adjoin")
    _table_block(name, data, filter_handle)


# A *handle* is the offset and the size of a block, as two varints. Returns it, and the position behind it.
def _handle(data: bytes, at: int) -> tuple[tuple[int, int], int]:
    numbers = []
    for _ in range(2):
        value = shift = 0
        while True:
            byte = data[at] if at < len(data) and shift < 64 else 0
            value |= (byte & 0x7F) << shift
            at = at + 1
            shift = shift + 7
            if byte < 0x80:
                break
        numbers.append(value)
    return (numbers[0], numbers[1]), at


def _block_end(handle: tuple[int, int]) -> int:
    return handle[0] + handle[1] + _BLOCK_TRAILER_BYTES


def _table_block(name: str, data: bytes, handle: tuple[int, int]) -> bytes:
    offset, size = handle
    if _crc32c(data[offset : offset + size + 1]) != data[offset + size + 1 : _block_end(handle)]:
        raise LevelDbFileDamagedError(f"{name}: a block fails its checksum")
    return data[offset : offset + size]
