"""Shortens a zip archive while it streams by, so that each image of a large DICOM study is checked.

``zipfile`` must seek to the directory at the end. This reads the header before each file instead (APPNOTE.TXT, 4.3.7).
"""

import zlib
from collections.abc import Generator
from io import BytesIO
from struct import Struct
from zipfile import ZIP_DEFLATED, ZIP_STORED, BadZipFile, ZipFile, ZipInfo

from node.formats.analysis.contents import FILES_MAX
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX, is_dicom
from node.formats.text_extraction import ZIP
lazy from node.formats.dicom import without_pixels

_HEADER = Struct("<2xHH8xI4xHH")
"""After the signature: flags, method, packed size, and the lengths of name and extra field."""
_DIRECTORY = b"PK\x01\x02"
_ENCRYPTED = 1
_HAS_DESCRIPTOR = 8
_DESCRIPTOR_LENGTHS = (12, 16, 20, 24)
"""It may have a signature, and sizes of 64 bits."""
_ZIP64_SIZE = 0xFFFFFFFF
_ZIP64_FIELD = b"\x01\x00"
_STEP_BYTES = 16 << 10
"""So much is unpacked at once. It grows to 17 MB at most."""
_EXPANSION_MAX = 100
"""Attack: a gigabyte unpacks to a terabyte."""
_UNREAD_REST = {"unread": b"\0"}
"""Stands for the files that were not reached. No reader knows its format, so each treats it as not inspected."""


class ZipOutline:
    """Keeps the beginning of each file of an archive, and of an image only what precedes its pixels.

    Attributes:
        wants_more: another piece can change the result.
        is_complete: it has reached all files.
        has_cut_file: it lacks more of a file than its pixels.
    """

    def __init__(self, head_bytes: int) -> None:
        """Keep at most ``head_bytes`` of each file."""
        self.wants_more = True
        self.is_complete = False
        self.has_cut_file = False
        self._head_bytes = head_bytes
        self._unread = bytearray()
        self._files = dict[str, bytes]()
        self._unpacking_budget = RESOURCE_BYTES_MAX
        # The readers are generators, which pause when they need the next piece.
        self._reader = self._read_files()

    def add(self, piece: bytes) -> None:
        """Take the next piece of the archive."""
        if not self.wants_more:
            return
        self._unread += piece
        try:
            next(self._reader)
        except StopIteration, BadZipFile, zlib.error:
            self.wants_more = False
            self._unread.clear()

    def to_bytes(self) -> bytes:
        """Return an archive of the shortened files."""
        files = self._files if self.is_complete else self._files | _UNREAD_REST
        packed = BytesIO()
        with ZipFile(packed, "w") as archive:
            for name, content in files.items():
                archive.writestr(ZipInfo(name), content)
        return packed.getvalue()

    def _read_files(self) -> Generator[None]:
        kept_bytes = 0
        # The archive itself and the unread rest count as files too.
        for count in range(FILES_MAX - 2):
            signature = yield from self._take(len(ZIP))
            if signature != ZIP or kept_bytes > RESOURCE_BYTES_MAX:
                self.is_complete = signature == _DIRECTORY
                return
            name, content = yield from self._read_file()
            while name in self._files:
                name = f"{count}/{name}"
            self._files[name] = _shorten(content)
            self.has_cut_file |= len(self._files[name]) >= self._head_bytes
            kept_bytes += len(self._files[name])

    def _read_file(self) -> Generator[None, None, tuple[str, bytes]]:
        flags, method, size, name_length, extra_length = _HEADER.unpack((yield from self._take(_HEADER.size)))
        name = yield from self._take(name_length)
        extra = yield from self._take(extra_length)
        if flags & _ENCRYPTED or method not in (ZIP_STORED, ZIP_DEFLATED):
            raise BadZipFile
        if method == ZIP_DEFLATED:
            content = yield from self._read_deflated()
        else:
            content = yield from self._read_stored(_read_zip64_size(extra) if size == _ZIP64_SIZE else size)
        if flags & _HAS_DESCRIPTOR:
            yield from self._skip_descriptor()
        return name[:255].decode("cp437"), content

    def _read_stored(self, size: int) -> Generator[None, None, bytes]:
        head = yield from self._take(min(size, self._head_bytes))
        for left in range(size - len(head), 0, -_STEP_BYTES):
            yield from self._take(min(left, _STEP_BYTES))
        return head

    def _read_deflated(self) -> Generator[None, None, bytes]:
        inflater = zlib.decompressobj(-zlib.MAX_WBITS)
        head = bytearray()
        while not inflater.eof:
            yield from self._wait_for(1)
            packed = self._unread[:_STEP_BYTES]
            unpacked = inflater.decompress(packed)
            used = len(packed) - len(inflater.unused_data)
            del self._unread[:used]
            head += unpacked[: self._head_bytes - len(head)]
            self._unpacking_budget += used * _EXPANSION_MAX - len(unpacked)
            if self._unpacking_budget < 0:
                raise BadZipFile
        return bytes(head)

    def _skip_descriptor(self) -> Generator[None]:
        for length in _DESCRIPTOR_LENGTHS:
            yield from self._wait_for(length + len(ZIP))
            if self._unread.startswith((ZIP, _DIRECTORY), length):
                del self._unread[:length]
                return
        raise BadZipFile

    def _take(self, count: int) -> Generator[None, None, bytes]:
        yield from self._wait_for(count)
        taken = bytes(self._unread[:count])
        del self._unread[:count]
        return taken

    def _wait_for(self, count: int) -> Generator[None]:
        while len(self._unread) < count:
            yield


def _read_zip64_size(extra: bytes) -> int:
    """Return a stored file's size from the extra field, whose parts each have an id and a length."""
    at = 0
    while at < len(extra):
        if extra.startswith(_ZIP64_FIELD, at):
            return int.from_bytes(extra[at + 4 : at + 12], "little")
        at += 4 + int.from_bytes(extra[at + 2 : at + 4], "little")
    raise BadZipFile


def ends_within_pixels(beginning: bytes) -> bool:
    """Tell whether a file is DICOM, and its beginning has all that precedes the pixels."""
    return len(_shorten(beginning)) < len(beginning)


def _shorten(content: bytes) -> bytes:
    if not is_dicom(content):
        return content
    return without_pixels(content)
