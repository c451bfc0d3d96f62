"""Passes large records on without holding them in memory.

A ciphertext above 1 MiB goes to a temporary file, and is checked against the ledger's commitment before the client gets
a byte. The plain content is never written to disk: each pass over it decrypts the file again.

The rest of the gateway sees an *outline*: the record's JSON, with a placeholder (``mark``) for each ``data`` value
above 64 KiB. It parses and rewrites that like any small resource. When the response is sent, each placeholder is
replaced by its text, chunk by chunk. This takes two passes, because the first finds the length for the header.

* Placeholders are random, so a record cannot contain one to get another record's attachment.
* Only base64 is left out of an outline. Other long text, such as a series of measurements, must be seen by searches.
* The outline of a file that is no resource, such as a PDF, is its first 64 KiB.
* A resource has no outline if it is XML or not UTF-8, if a long ``data`` is not base64, or if more than 2 MiB would
  remain. It is loaded whole, up to 256 MiB.

Example: a DiagnosticReport has a PDF of 80 MB in ``presentedForm``. Its outline has a few kilobytes, with ``"data":
"attachment-3f…"``. The handler gives it an id and a patient, and the client gets it with the whole PDF.
"""

import json
import os
import re
from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from secrets import token_hex
from tempfile import TemporaryFile
from typing import IO, NamedTuple

import trio
from starlette.responses import Response

from caretrace.keys.encryption import BlobOpener, decrypt_stream
from caretrace.text import encoding_of
from node.formats.fhir.file_formats import is_markup, may_be_json
from node.formats.text_extraction import decode_base64_pieces
from node.servers.api.responses import RETRY_AFTER_S, ProblemError, StreamedResponse, Write

WHOLE_BYTES_MAX = 1 << 20
"""Up to this size, a record is decrypted in memory."""
OUTLINE_BYTES_MAX = 2 << 20
HEAD_BYTES = 64 * 1024
"""Shorter attachments stay in the outline."""
LOADED_BYTES_MAX = 256 << 20
"""The limit for a resource that has no outline: one in XML, or one whose size does not come from attachments."""
PIECE_BYTES = 256 * 1024

ChunkSource = Callable[[], Iterator[bytes]]
"""Yields a content from its beginning, each time it is called. It blocks."""

_MARK = re.compile(rb"(attachment-[0-9a-f]{32})")
_DATA = re.compile(rb'"data"\s{0,64}:\s{0,64}"')
# The longest match of ``_DATA``. So much is searched again, because a match may span two pieces.
_DATA_BYTES_MAX = 136
_BASE64 = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/="
_NOT_BASE64 = bytes(set(range(256)) - set(_BASE64))
# The longest escape in JSON: ``\uXXXX``.
_ESCAPE_BYTES = 6


class _Outliner:
    """Copies JSON without the long values of its elements ``data``, and notes where these are."""

    def __init__(self) -> None:
        self.outline = bytearray()
        self.spans: dict[str, tuple[int, int]] = {}
        self.has_failed = False
        self._size_bytes = 0
        self._searched = 0
        # Where the current ``data`` value begins in the content; None outside one. ``_short`` has it until it is too
        # long.
        self._start: int | None = None
        self._short = bytearray()

    def add(self, piece: bytes) -> None:
        while piece and not self.has_failed:
            rest = self._outside(piece) if self._start is None else self._inside(piece, self._start)
            self._size_bytes += len(piece) - len(rest)
            self.has_failed |= len(self.outline) > OUTLINE_BYTES_MAX
            piece = rest

    def _outside(self, piece: bytes) -> bytes:
        self.outline += piece
        found = _DATA.search(self.outline, self._searched)
        if found is None:
            self._searched = max(self._searched, len(self.outline) - _DATA_BYTES_MAX)
            return b""
        self._searched = found.end()
        rest = bytes(self.outline[self._searched :])
        del self.outline[self._searched :]
        self._start = self._size_bytes + len(piece) - len(rest)
        return rest

    def _inside(self, piece: bytes, start: int) -> bytes:
        text, quote, rest = piece.partition(b'"')
        end = self._size_bytes + len(text)
        if end - start <= HEAD_BYTES:
            self._short += text
        else:
            # Other text, such as a series of measurements, must be seen by searches.
            self.has_failed |= bool((self._short + text).translate(None, _BASE64 + b"\\ "))
            self._short.clear()
        if quote:
            if end - start > HEAD_BYTES:
                self.spans[mark := _new_mark()] = start, end
                self._short += mark.encode()
            self.outline += self._short + quote
            self._start = None
            self._searched = len(self.outline)
            self._short = bytearray()
        return rest


class LargeRecord(NamedTuple):
    """A checked content that is not in memory.

    ``outline`` is JSON with placeholders, or else the beginning of a file that is not a resource.
    """

    outline: bytes
    chunks: ChunkSource
    size_bytes: int
    close: Callable[[], None]

    def close_unless_in(self, shown: bytes) -> None:
        """Remove the file now, unless JSON that will be sent has a placeholder. A search may read many records."""
        if not _MARK.search(shown):
            self.close()


class _Download:
    """Takes a ciphertext: in memory while it is small, and then into a file while it is checked. This blocks."""

    def __init__(self, key: bytes, commitment: bytes, new_file: Callable[[], IO[bytes]]) -> None:
        self.waiting = bytearray()
        self.file: IO[bytes] | None = None
        self.head = b""
        self.size_bytes = 0
        self.outliner = _Outliner()
        self._opener = BlobOpener(key, commitment)
        self._new_file = new_file

    def store(self, *, is_last: bool = False) -> None:
        with _disk_problems():
            self.file = self._new_file() if self.file is None else self.file
            self.file.write(self.waiting)
            self.file.flush()
        content = self._opener.update(bytes(self.waiting)) + (self._opener.finish() if is_last else b"")
        self.waiting.clear()
        self.head += content[: HEAD_BYTES - len(self.head)]
        self.size_bytes += len(content)
        if may_be_json(self.head):
            self.outliner.add(content)

    @property
    def outline(self) -> bytes | None:
        """What the gateway needs of the content; None if it needs all of it."""
        is_wide = not encoding_of(self.head).startswith("utf-8")
        if may_be_json(self.head):
            return None if is_wide or self.outliner.has_failed else bytes(self.outliner.outline)
        return (
            None if is_markup(self.head) and (is_wide or b'"http://hl7.org/fhir"' in _quoted(self.head)) else self.head
        )


def _quoted(markup: bytes) -> bytes:
    return markup.replace(b"'", b'"')


class LargeRecordSpool:
    """The large records of one request. Close it after the response was sent."""

    def __init__(self, folder: Path | None = None) -> None:
        """Put the temporary files into ``folder``. They have no names, and hold only ciphertext."""
        self._folder = folder
        self._files = ExitStack()
        self._texts: dict[str, ChunkSource] = {}

    def close(self) -> None:
        """Remove the files."""
        with suppress(OSError):  # After a full disk, which was reported.
            self._files.close()

    async def open(
        self, key: bytes, commitment: bytes, fetch: Callable[[Write], Awaitable[object]]
    ) -> bytes | LargeRecord:
        """Decrypt the ciphertext that ``fetch`` writes. Return the content if it is small, or has no outline.

        Raises:
            BlobError: it is not the content that the ledger has registered.
            ProblemError: the disk is full, or the content is too large for the memory.
        """
        download = _Download(key, commitment, self._new_file)

        async def write(data: bytes) -> None:
            download.waiting += data
            if len(download.waiting) > WHOLE_BYTES_MAX:
                await trio.to_thread.run_sync(download.store)

        await fetch(write)
        if download.file is None:
            return await trio.to_thread.run_sync(b"".join, decrypt_stream(key, [bytes(download.waiting)], commitment))
        await trio.to_thread.run_sync(partial(download.store, is_last=True))
        chunks = partial(_decrypted, download.file, key, commitment)
        if (outline := download.outline) is not None:
            self._texts |= {mark: partial(_text, chunks, *span) for mark, span in download.outliner.spans.items()}
            return LargeRecord(outline, chunks, download.size_bytes, download.file.close)
        if download.size_bytes > LOADED_BYTES_MAX:
            detail = f"a resource in XML, or without large attachments, may have at most {LOADED_BYTES_MAX} bytes"
            raise ProblemError(413, "record.too_large", detail, hint="read it with: caretrace record get")
        return await trio.to_thread.run_sync(b"".join, chunks())

    def _new_file(self) -> IO[bytes]:
        return self._files.enter_context(TemporaryFile(dir=self._folder))

    def attachment(self, data: str) -> ChunkSource | None:
        """Return the attachment for a placeholder, or None for other ``data``. Invalid base64 raises ValueError."""
        text = self._texts.get(data)
        return text and partial(_from_base64, text)

    def as_base64(self, chunks: ChunkSource) -> str:
        """Return a placeholder for a content in base64."""
        self._texts[mark := _new_mark()] = partial(_to_base64, chunks)
        return mark

    async def expand_placeholders(self, response: Response) -> Response:
        """Replace the placeholders in a response.

        Raises:
            ProblemError: an attachment is not valid JSON.
        """
        if not self._texts or isinstance(response, StreamedResponse):
            return response
        parts = _MARK.split(bytes(response.body))

        def pieces() -> Iterator[bytes]:
            for place, part in enumerate(parts):
                text = self._texts.get(part.decode()) if place % 2 else None
                if text:
                    yield from (json.dumps(each.decode())[1:-1].encode() for each in text())
                else:
                    yield part

        try:
            size_bytes = await measure_content_length(pieces)
        except ValueError:
            raise ProblemError(502, "record.damaged", "an attachment of the record is not valid JSON") from None
        return stream_response(pieces, size_bytes, dict(response.headers), response.status_code)


async def measure_content_length(chunks: ChunkSource) -> int:
    """Go through a content, and return its length."""
    return await trio.to_thread.run_sync(lambda: sum(map(len, chunks())))


def stream_response(chunks: ChunkSource, size_bytes: int, headers: dict[str, str], status: int = 200) -> Response:
    """Return a response that sends a content in chunks. ``headers`` must have its type."""

    async def produce(write: Write) -> None:
        rest = chunks()
        while (piece := await trio.to_thread.run_sync(next, rest, None)) is not None:
            await write(piece)

    return StreamedResponse(produce, headers["content-type"], headers | {"content-length": str(size_bytes)}, status)


def _new_mark() -> str:
    """Return a random placeholder. Attack: a record contains one, to get another record's attachment."""
    return f"attachment-{token_hex(16)}"


@contextmanager
def _disk_problems() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        detail = f"the gateway cannot keep a large record in its folder: {error.strerror}"
        raise ProblemError(503, "disk.failed", detail, hint="check its disk", retry_after_s=RETRY_AFTER_S) from None


def _decrypted(opened: IO[bytes], key: bytes, commitment: bytes) -> Iterator[bytes]:
    file = opened.fileno()
    ciphertext = (os.pread(file, PIECE_BYTES, start) for start in range(0, os.fstat(file).st_size, PIECE_BYTES))
    return decrypt_stream(key, ciphertext, commitment)


def _text(chunks: ChunkSource, start: int, end: int) -> Iterator[bytes]:
    """Yield the JSON string between two positions, without its escapes."""
    waiting = b""
    position = 0
    for piece in chunks():
        waiting += piece[max(0, start - position) : end - position]
        position += len(piece)
        # An escape at the end of a piece may be incomplete, so it waits for the next one.
        cut = waiting.find(b"\\", max(0, len(waiting) - _ESCAPE_BYTES)) if position < end else -1
        ready, waiting = (waiting, b"") if cut < 0 else (waiting[:cut], waiting[cut:])
        yield json.loads(b'"%s"' % ready).encode() if b"\\" in ready else ready
        if position >= end:
            return


def _from_base64(text: ChunkSource) -> Iterator[bytes]:
    for chunk in _in_multiples((piece.translate(None, _NOT_BASE64) for piece in text()), 4):
        yield from decode_base64_pieces(chunk.decode())


def _to_base64(chunks: ChunkSource) -> Iterator[bytes]:
    return map(b64encode, _in_multiples(chunks(), 3))


def _in_multiples(chunks: Iterable[bytes], unit: int) -> Iterator[bytes]:
    """Split chunks again, so that all but the last have a multiple of ``unit`` bytes."""
    rest = b""
    for piece in chunks:
        rest += piece
        cut = len(rest) - len(rest) % unit
        yield rest[:cut]
        rest = rest[cut:]
    yield rest
