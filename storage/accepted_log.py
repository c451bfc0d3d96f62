"""A write-ahead log of the pending transactions that a node has accepted from its own clients.

Transactions are appended to one file. A committed one is only forgotten in memory: if it comes back after a restart,
the ledger shows that it is done. The file is emptied when none is left, and rewritten when it has grown large.

| frame | bytes | |
|---|---|---|
| magic | 4 | ``CALL`` |
| checksum | 4 | CRC-32 over all that follows here |
| length | 4 | of the envelope |
| id | 32 | of the transaction |
| envelope | length | |

A frame that is torn or damaged is skipped, and the others are kept. The caller must check the transactions again.
"""

import os
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from zlib import crc32

from caretrace.paths import exists
from storage.database import DISK_ERRORS, DiskFailedError
from storage.files import rename_durably

REWRITE_BYTES_MIN = 4 << 20
_MAGIC = b"CALL"
_COVERED = struct.Struct(">I32s")
_HEAD_BYTES = 8 + _COVERED.size


class PendingTransactionLog:
    """The pending transactions in memory and their file, for one process and one thread.

    Attributes:
        envelopes: the envelopes by transaction id, in the order in which they were accepted. Only for reading.
        skipped_bytes: how much of the file was torn or damaged at the start.
    """

    def __init__(self, path: Path) -> None:
        """Read what an earlier start has left.

        Raises:
            OSError: the disk fails.
        """
        self._path = path
        data = path.read_bytes() if exists(path) else b""
        frames = list(_decode(data))
        self.envelopes = dict(frames)
        self.skipped_bytes = len(data) - sum(_HEAD_BYTES + len(envelope) for _, envelope in frames)
        self._size_bytes = self._rewritten_bytes = len(data)
        # Whether appending is safe: the file exists for certain, and holds no torn frame and no withdrawn transaction.
        self._is_sound = False
        self._is_synced = True

    def add(self, envelopes: Mapping[bytes, bytes], *, sync: bool) -> None:
        """Store envelopes by id. Now they survive the end of the process, and with ``sync`` a loss of power too.

        Raises:
            DiskFullError, DiskFailedError: they are only in memory. The next write tries again.
        """
        new = {tx_id: envelope for tx_id, envelope in envelopes.items() if tx_id not in self.envelopes}
        self.envelopes |= new
        if envelopes:
            self._write(_encode(new), sync=sync)

    def forget(self, tx_ids: Iterable[bytes]) -> None:
        """Forget transactions that are committed. They may come back after a restart."""
        for tx_id in tx_ids:
            self.envelopes.pop(tx_id, None)

    def withdraw(self, tx_ids: Iterable[bytes]) -> None:
        """Forget transactions that were dropped. After the next ``tidy`` they cannot come back."""
        for tx_id in tx_ids:
            if self.envelopes.pop(tx_id, None) is not None:
                self._is_sound = False

    def tidy(self) -> None:
        """Sync the remaining transactions, and free the space of the others.

        Raises:
            DiskFullError, DiskFailedError: the write failed.
        """
        if self._size_bytes > max(REWRITE_BYTES_MIN, 2 * self._rewritten_bytes):
            self._is_sound = False
        if self._is_sound and self._size_bytes and not self.envelopes:
            with self._opened(self._path, os.O_TRUNC):
                self._size_bytes = self._rewritten_bytes = 0
        elif self._size_bytes or self.envelopes:
            self._write(b"", sync=True)

    def _write(self, frames: bytes, *, sync: bool) -> None:
        if not self._is_sound:
            self._rewrite()
        elif frames or (sync and not self._is_synced):
            with self._opened(self._path, os.O_APPEND) as file:
                _write_all(file, frames)
                self._size_bytes += len(frames)
                if sync:
                    os.fdatasync(file)
                self._is_synced = sync

    def _rewrite(self) -> None:
        frames = _encode(self.envelopes)
        begun = self._path.with_name(self._path.name + ".new")
        with self._opened(begun, os.O_CREAT | os.O_TRUNC) as file:
            _write_all(file, frames)
            os.fdatasync(file)
            rename_durably(begun, self._path)
        self._size_bytes = self._rewritten_bytes = len(frames)
        self._is_sound = self._is_synced = True

    @contextmanager
    def _opened(self, path: Path, flags: int) -> Iterator[int]:
        try:
            file = os.open(path, os.O_WRONLY | os.O_CLOEXEC | flags, 0o600)
            try:
                yield file
            finally:
                os.close(file)
        except OSError as error:
            self._is_sound = False
            kind = DISK_ERRORS.get(error.errno or 0, DiskFailedError)
            raise kind(f"{self._path}: {error.strerror}") from None


def _encode(envelopes: Mapping[bytes, bytes]) -> bytes:
    covered = (_COVERED.pack(len(envelope), tx_id) + envelope for tx_id, envelope in envelopes.items())
    return b"".join(_MAGIC + crc32(each).to_bytes(4, "big") + each for each in covered)


def _decode(data: bytes) -> Iterator[tuple[bytes, bytes]]:
    at = 0
    while 0 <= (at := data.find(_MAGIC, at)) <= len(data) - _HEAD_BYTES:
        length, tx_id = _COVERED.unpack_from(data, at + 8)
        end = at + _HEAD_BYTES + length
        if end <= len(data) and crc32(data[at + 8 : end]) == int.from_bytes(data[at + 4 : at + 8], "big"):
            yield tx_id, data[at + _HEAD_BYTES : end]
            at = end
        else:
            at += len(_MAGIC)


def _write_all(file: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(file, view) :]
