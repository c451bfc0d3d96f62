"""A validator's write-ahead log. Its promises (votes and views) are synced here before they are sent.

The file is written once in full size, so that later syncs change no metadata. It has a header and two halves. The
promises of one height are in one half. ``truncate`` begins the next generation in the other half, with the records that
are still needed. So it never overwrites records that may still be needed: whichever write a crash cuts off, one of the
halves is complete. Truncating costs no sync, because the new generation is written with the next append.

| frame | bytes | |
|---|---|---|
| magic | 4 | ``VOTE`` |
| checksum | 4 | CRC-32 over the salt in the file's header and all that follows here |
| length | 4 | of the payload |
| sequence | 4 | counts the frames of a generation from 0 |
| generation | 8 | counts the truncations from 1 |
| height | 8 | the height up to which promises are no longer needed |
| payload | length | array of the records of one append |

Frames begin at multiples of 4096 bytes, so that no write touches a sector with an earlier promise. Each append is one
frame, synced before the next one, so only the last frame can be cut off. A broken frame with a complete one of the same
generation behind it means damage.

Attack: a peer chooses bytes that look like a frame. The salt, which only this node knows, makes their checksum fail.
"""

import os
import secrets
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self
from zlib import crc32

import msgspec

from caretrace.paths import exists
from caretrace.protocol.codec import encode
from storage.files import make_folder, rename_durably

PAGE_BYTES = 4096
# A block with its votes takes about 0.6 MB. Each failed view at a height adds its own. The file grows when needed.
HALF_BYTES = 8 << 20
HALF_BYTES_MAX = 512 << 20
_MAGIC = b"VOTE"
_FILE_MAGIC = b"CARETRACE votes\x00"
_HEADER = struct.Struct(">16s16s32sQ")  # magic, salt, owner, size of a half; the checksum follows
_FRAME = struct.Struct(">IIQQ")  # what follows the checksum
_FRAME_BYTES = 8 + _FRAME.size

_decode_records = msgspec.msgpack.Decoder(tuple[bytes, ...]).decode


class VoteLogError(Exception):
    """The vote log does not show what this validator has promised, so it must not vote."""

    code = "votes.unusable"


class VoteLogDamagedError(VoteLogError):
    """The log is damaged before its end."""

    code = "votes.damaged"


class VoteLogLostError(VoteLogError):
    """The log is missing."""

    code = "votes.lost"


class VoteLogForeignError(VoteLogError):
    """The log belongs to another key or another network."""

    code = "votes.foreign"


class VoteLogAheadError(VoteLogError):
    """The log knows of a height above the ledger's. The ledger was set back, and the promises in between are unknown.

    Attributes:
        height: the ledger must reach this height before the log is complete again.
    """

    code = "votes.ahead"

    def __init__(self, height: int, ledger_height: int) -> None:
        """Name the last heights of both."""
        super().__init__(f"it knows of block {height}, and the ledger ends at {ledger_height}")
        self.height = height


class VoteLogFullError(VoteLogError):
    """The promises of one height exceed the maximum size of the log."""

    code = "votes.full"


@dataclass(frozen=True, slots=True)
class _Frame:
    sequence: int
    generation: int
    spent_height: int
    records: tuple[bytes, ...]
    size_bytes: int  # in whole pages


class VoteLog:
    """One open vote log, for one process and one thread at a time."""

    def __init__(self, path: Path, owner: bytes | None, file: int, ledger_height: int) -> None:
        """Read an open file. ``owner`` None accepts any owner. To write, call ``open`` instead."""
        self._path = path
        self._file = file
        self._owner, self._salt, self._half_bytes = _read_header(file)
        if owner not in (None, self._owner):
            raise VoteLogForeignError("the vote log belongs to another key or another network")
        self._generation = self._next_sequence = self._next_at = 0
        self._records: list[bytes] = []
        self._spent_height = ledger_height
        # Whether the next frame begins a generation.
        self._is_truncated = True
        self._has_failed = False
        self.synced_append_count = 0
        self._load(ledger_height)

    @classmethod
    def open(cls, path: Path, owner: bytes, *, ledger_height: int, must_exist: bool) -> Self:
        """Open the log of a validator, or create it.

        ``owner`` is 32 bytes that identify the network and the node key. ``must_exist`` is True if the ledger remembers
        that a log was created.

        Raises:
            VoteLogError: the promises are not known. The subclass gives the reason.
            OSError: the disk fails.
        """
        if not exists(path):
            if must_exist:
                raise VoteLogLostError(f"{path.name} is gone")
            make_folder(path.parent)
            _replace_file(path, owner, secrets.token_bytes(16), HALF_BYTES, b"")
        file = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            return cls(path, owner, file, ledger_height)
        except BaseException:
            os.close(file)
            raise

    @property
    def records(self) -> tuple[bytes, ...]:
        """All records that are still needed, in order."""
        return tuple(self._records)

    def append(self, records: Sequence[bytes]) -> None:
        """Write all of these records, and return once they are on the disk. Other threads continue.

        Raises:
            VoteLogFullError: too many promises at one height.
            OSError: the disk fails. Nothing more can be appended, because the content of the file is unknown.
        """
        assert not self._has_failed, "after a failed write the node stops"
        generation = self._generation
        sequence = self._next_sequence
        at = self._next_at
        written = records
        if self._is_truncated:
            generation = generation + 1
            sequence = 0
            at = 0
            written = [*self._records, *records]
        frame = _encode_frame(self._salt, sequence, generation, self._spent_height, written)
        self._has_failed = True
        if at + len(frame) > self._half_bytes:
            generation, sequence, at, frame = self._grow([*self._records, *records])
        else:
            _write(self._file, self._offset(generation) + at, frame)
            os.fdatasync(self._file)
        self._has_failed = False
        self._generation = generation
        self._next_sequence = sequence + 1
        self._next_at = at + _whole_pages(len(frame))
        self._is_truncated = False
        self._records += records
        self.synced_append_count += 1

    def truncate(self, records: Sequence[bytes], height: int) -> None:
        """Keep only these records. Promises up to ``height`` are no longer needed.

        This writes nothing. After a crash before the next append, the old records are still there, including these.
        """
        self._records = list(records)
        self._spent_height = height
        self._is_truncated = True

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)

    def _offset(self, generation: int) -> int:
        return PAGE_BYTES + generation % 2 * self._half_bytes

    def _load(self, ledger_height: int) -> None:
        halves = [os.pread(self._file, self._half_bytes, self._offset(half)) for half in (0, 1)]
        if any(len(half) < self._half_bytes for half in halves):
            raise VoteLogDamagedError(f"{self._path.name} was truncated")
        frames = max((self._walk(half, index) for index, half in enumerate(halves)), key=_generation_of)
        generation = _generation_of(frames)
        at = sum(frame.size_bytes for frame in frames)
        for index, half in enumerate(halves):
            behind = at if index == generation % 2 else 0
            for place in range(behind, self._half_bytes, PAGE_BYTES):
                if self._holds_frame_of(half, place, max(1, generation)):
                    raise VoteLogDamagedError(f"{self._path.name} is damaged before its end")
        if not frames:
            return
        self._generation = generation
        self._next_sequence = len(frames)
        self._next_at = at
        self._records = [record for frame in frames for record in frame.records]
        self._is_truncated = False
        # New frames state the ledger's height, which may be above that of the last frame. If the ledger is lost later,
        # the node must get back to there before it can use the promises in them.
        if frames[-1].spent_height > ledger_height:
            raise VoteLogAheadError(frames[-1].spent_height, ledger_height)

    def _walk(self, half: bytes, index: int) -> list[_Frame]:
        frames: list[_Frame] = []
        at = 0
        while (frame := _decode_frame(self._salt, half, at)) is not None:
            generation = frames[0].generation if frames else frame.generation
            if (frame.generation, frame.sequence) != (generation, len(frames)) or generation % 2 != index:
                break
            frames.append(frame)
            at += frame.size_bytes
        return frames

    def _holds_frame_of(self, half: bytes, at: int, generation_min: int) -> bool:
        if half[at : at + 4] != _MAGIC or int.from_bytes(half[at + 16 : at + 24], "big") < generation_min:
            return False
        return _decode_frame(self._salt, half, at) is not None

    def _grow(self, records: Sequence[bytes]) -> tuple[int, int, int, bytes]:
        salt = secrets.token_bytes(16)
        frame = _encode_frame(salt, 0, 1, self._spent_height, records)
        half_bytes = self._half_bytes
        while half_bytes < 2 * len(frame):
            half_bytes *= 2
        if half_bytes > HALF_BYTES_MAX:
            raise VoteLogFullError(f"the vote log cannot hold {len(frame)} bytes for one height")
        _replace_file(self._path, self._owner, salt, half_bytes, frame)
        os.close(self._file)
        self._file = os.open(self._path, os.O_RDWR | os.O_CLOEXEC)
        self._salt = salt
        self._half_bytes = half_bytes
        return 1, 0, 0, frame


def _generation_of(frames: list[_Frame]) -> int:
    return frames[0].generation if frames else 0


def _whole_pages(size_bytes: int) -> int:
    return -(-size_bytes // PAGE_BYTES) * PAGE_BYTES


def _encode_frame(salt: bytes, sequence: int, generation: int, spent_height: int, records: Sequence[bytes]) -> bytes:
    payload = encode(tuple(records))
    covered = _FRAME.pack(len(payload), sequence, generation, spent_height) + payload
    return _MAGIC + crc32(covered, crc32(salt)).to_bytes(4, "big") + covered


def _decode_frame(salt: bytes, half: bytes, at: int) -> _Frame | None:
    if half[at : at + 4] != _MAGIC:
        return None
    length, sequence, generation, spent_height = _FRAME.unpack_from(half, at + 8)
    end = at + _FRAME_BYTES + length
    if end > len(half) or crc32(half[at + 8 : end], crc32(salt)) != int.from_bytes(half[at + 4 : at + 8], "big"):
        return None
    records = _decode_records(half[at + _FRAME_BYTES : end])
    return _Frame(sequence, generation, spent_height, records, _whole_pages(end - at))


def _read_header(file: int) -> tuple[bytes, bytes, int]:
    header = os.pread(file, _HEADER.size + 4, 0)
    if len(header) != _HEADER.size + 4 or crc32(header[:-4]) != int.from_bytes(header[-4:], "big"):
        raise VoteLogDamagedError("the header of the vote log is damaged")
    magic, salt, owner, half_bytes = _HEADER.unpack(header[:-4])
    if magic != _FILE_MAGIC:
        raise VoteLogForeignError("the vote log has an unknown format")
    return owner, salt, half_bytes


def _replace_file(path: Path, owner: bytes, salt: bytes, half_bytes: int, frame: bytes) -> None:
    """Write a complete new file that begins with ``frame``, and then rename it into place."""
    header = _HEADER.pack(_FILE_MAGIC, salt, owner, half_bytes)
    header += crc32(header).to_bytes(4, "big")
    begun = path.with_name(path.name + ".new")
    file = os.open(begun, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        _write(file, 0, header.ljust(PAGE_BYTES, b"\0"))
        _write(file, PAGE_BYTES, bytes(half_bytes))
        _write(file, PAGE_BYTES + half_bytes, frame.ljust(half_bytes, b"\0"))
        os.fsync(file)
    finally:
        os.close(file)
    rename_durably(begun, path)


def _write(file: int, offset: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        written = os.pwrite(file, view, offset)
        view = view[written:]
        offset = offset + written
