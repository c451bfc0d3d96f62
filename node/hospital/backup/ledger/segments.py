"""The files of an archive. Each is a segment of consecutive blocks, and never changes.

A segment is ``age(gzip(frames))``; an export leaves ``age`` out. Its frames are the format, the chain of epochs, and
the blocks. Its name has all that is needed to check and to order the files without a key.

An *epoch* is a period with one set of validators, and the chain of epochs proves who could certify each block. A
*reopening* cuts the ledger back and continues it in a later epoch. The archive keeps the blocks that were cut off, so
its segments may form several *branches*.
"""

import gzip
import os
import re
import zlib
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import NamedTuple, Self

import msgspec
import pyrage
from pyrage import x25519

from caretrace.protocol.epochs import EPOCHS_BYTES_MAX
from node.hospital.backup.sets import file_sha256

ARCHIVE_FOLDER = "ledger"
SEGMENT_BYTES = 64 << 20
"""A segment ends with the block that takes it to this size, before compression."""
FINAL = "blocks"
TAIL = "tail"
"""A small segment. It is removed once a final one has its blocks."""
DAMAGED = "damaged"
"""A segment that has failed its checksum. It is removed once its blocks are archived again."""
UNENCRYPTED = "plain"

_FORMAT = b"caretrace.blocks/1"
_GZIP_WBITS = 16 + zlib.MAX_WBITS
_LENGTH_BYTES = 4
_FRAME_BYTES_MAX = EPOCHS_BYTES_MAX  # No block is larger.
# A segment may exceed its size by its last block. The format and the chain of epochs are frames too.
_CONTENT_BYTES_MAX = SEGMENT_BYTES + 3 * _FRAME_BYTES_MAX
_CHECKSUM_DIGITS = 32
_BAD_CHECKSUM = "it is damaged or cut: its checksum differs"
_NAME = re.compile(
    r"(?P<first>[0-9]{12})-(?P<last>[0-9]{12})\.(?P<epoch>0|[1-9][0-9]*)\.(?P<network>[0-9a-f]{8})"
    r"\.(?P<parent>[0-9a-f]{16})\.(?P<digest>[0-9a-f]{16})"
    rf"\.(?P<key>[0-9a-f]{{8}}|{UNENCRYPTED})\.(?P<checksum>[0-9a-f]{{32}})\.(?P<kind>{FINAL}|{TAIL}|{DAMAGED})"
)


class SegmentError(Exception):
    """A segment cannot be used. The message says why."""


class Segment(msgspec.Struct, frozen=True, order=True, kw_only=True):
    """The name of a segment with the blocks ``first`` to ``last``.

    Attributes:
        epoch: the newest one in its chain of epochs.
        network: the ``network_tag`` of its chain id.
        parent, digest: the ``block_tag`` of the block below it, and of its last block.
        key: the tag of the key that decrypts it.
    """

    first: int
    last: int
    epoch: int
    network: str
    parent: str
    digest: str
    key: str
    checksum: str
    kind: str

    @classmethod
    def parse(cls, name: str) -> Self | None:
        """Read a file's name; None if it is not that of a segment."""
        match = _NAME.fullmatch(name)
        if match is None or not 0 < int(match["first"]) <= int(match["last"]):
            return None
        numbers = {field: int(match[field]) for field in ("first", "last", "epoch")}
        return msgspec.convert(match.groupdict() | numbers, cls)

    @property
    def name(self) -> str:
        """The name of its file."""
        place = f"{self.first:012}-{self.last:012}.{self.epoch}.{self.network}.{self.parent}.{self.digest}"
        return f"{place}.{self.key}.{self.checksum}.{self.kind}"

    @property
    def start(self) -> tuple[int, str]:
        """The block that it builds on. That is the ``end`` of the segment below."""
        return self.first - 1, self.parent

    @property
    def end(self) -> tuple[int, str]:
        """Its last block."""
        return self.last, self.digest


def network_tag(chain_id: bytes) -> str:
    """Shorten a chain id for a segment's name."""
    return chain_id.hex()[:8]


def block_tag(digest: bytes) -> str:
    """Shorten a block's digest for a segment's name."""
    return digest.hex()[:16]


def checksum_of(content: bytes) -> str:
    """Return the checksum in the name of a file with this content."""
    return sha256(content).hexdigest()[:_CHECKSUM_DIGITS]


def list_segments(folder: Path) -> list[Segment]:
    """Return the segments in a folder, lowest first. A missing folder has none."""
    try:
        with os.scandir(folder) as entries:
            names = sorted(entry.name for entry in entries)
    except FileNotFoundError:
        return []
    return list(_parse_names(tuple(names)))


@lru_cache(maxsize=1)
def _parse_names(names: tuple[str, ...]) -> list[Segment]:
    """A backup lists the folder several times, and a year adds thousands of names."""
    return sorted(filter(None, map(Segment.parse, names)))


def restorable_height(segments: Iterable[Segment]) -> int:
    """Return how far linked segments reach from block 1. Of two branches, that of the later epoch counts.

    This reads only names, so the caller must leave damaged segments out.
    """
    # Old blocks may be archived later than new ones, so a branch has the greatest epoch of its segments.
    epoch_at: dict[tuple[int, str], int] = {}
    for segment in sorted(segments):
        if segment.first == 1 or segment.start in epoch_at:
            epoch_at[segment.end] = max(segment.epoch, epoch_at.get(segment.start, 0))
    _, height = max(((epoch, height) for (height, _), epoch in epoch_at.items()), default=(0, 0))
    return height


def is_segment_intact(folder: Path, segment: Segment) -> bool:
    """Read a segment's file, and compare it with its checksum."""
    return file_sha256(folder / segment.name).startswith(segment.checksum)


def check_segment(folder: Path, segment: Segment, chain_id: bytes) -> None:
    """Check a segment as far as that is possible without a key.

    Raises:
        SegmentError: it is foreign or damaged.
    """
    if segment.network != network_tag(chain_id):
        raise SegmentError("it belongs to another network")
    try:
        if (folder / segment.name).stat().st_size > _CONTENT_BYTES_MAX:
            raise SegmentError("it is larger than any segment")
        if not is_segment_intact(folder, segment):
            raise SegmentError(_BAD_CHECKSUM)
    except OSError as error:
        raise SegmentError(f"it cannot be read: {error.strerror}") from None


class SegmentEncoder:
    """Builds the content of one segment in memory."""

    def __init__(self, epochs_file: bytes) -> None:
        self._buffer = BytesIO()
        # Most of a block is keys, digests and signatures, so higher levels gain little.
        self._gzip = zlib.compressobj(level=1, wbits=_GZIP_WBITS)
        self._size_bytes = 0
        self.add(_FORMAT)
        self.add(epochs_file)

    @property
    def is_full(self) -> bool:
        """Whether the segment must end."""
        return self._size_bytes >= SEGMENT_BYTES

    def add(self, frame: bytes) -> None:
        """Append an encoded block."""
        self._buffer.write(self._gzip.compress(len(frame).to_bytes(_LENGTH_BYTES) + frame))
        self._size_bytes += _LENGTH_BYTES + len(frame)

    def finish(self, recipients: Sequence[x25519.Recipient]) -> bytes:
        """Return the file's content. Without recipients it is not encrypted."""
        self._buffer.write(self._gzip.flush())
        content = self._buffer.getvalue()
        if recipients:
            content = pyrage.encrypt(content, recipients)
        return content


class SegmentContent(NamedTuple):
    """A segment's chain of epochs and its blocks, encoded and not verified yet."""

    epochs_file: bytes
    blocks: list[bytes]


def read_segment(
    folder: Path, segment: Segment, chain_id: bytes, identities: Sequence[x25519.Identity]
) -> SegmentContent:
    """Check, decrypt and unpack a whole segment, so that no part of a damaged one is used.

    Raises:
        SegmentError: it is foreign or damaged, or none of the keys decrypts it.
    """
    check_segment(folder, segment, chain_id)
    content = (folder / segment.name).read_bytes()
    try:
        if segment.key != UNENCRYPTED:
            content = pyrage.decrypt(content, identities)
        with gzip.open(BytesIO(content)) as file:
            frames = list(_read_frames(file))
    except pyrage.DecryptError as error:
        raise SegmentError(f"it is encrypted, and cannot be decrypted: {error}") from None
    except (OSError, EOFError, zlib.error) as error:
        raise SegmentError(f"it cannot be unpacked: {error}") from None
    if frames[:1] != [_FORMAT]:
        raise SegmentError("this release does not know its format")
    blocks = frames[2:]
    if len(blocks) != segment.last - segment.first + 1:
        raise SegmentError("it does not have the blocks that its name says")
    return SegmentContent(frames[1], blocks)


def _read_frames(file: gzip.GzipFile) -> Iterator[bytes]:
    while prefix := file.read(_LENGTH_BYTES):
        length = int.from_bytes(prefix)
        if not len(_FORMAT) <= length <= _FRAME_BYTES_MAX or file.tell() + length > _CONTENT_BYTES_MAX:
            raise SegmentError("it has a frame of an impossible length")
        frame = file.read(length)
        if len(frame) < length:
            raise SegmentError("it ends within a frame")
        yield frame
