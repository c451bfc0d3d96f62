"""Reads files that are too large for memory, and keeps what their classification needs."""

import re
from collections.abc import Iterable
from io import BytesIO
from typing import Any

from node.formats.analysis.isolated import read_or_defer
from node.formats.analysis.zip_outline import ZipOutline, ends_within_pixels
from node.formats.fhir.file_formats import (
    BEGINNING_BYTES,
    PARTIAL,
    RESOURCE_BYTES_MAX,
    UNREADABLE,
    is_classifiable,
    may_be_json,
    read_file_as_resource,
    resource_in_json,
)
from node.formats.text_extraction import ZIP

HEAD_BYTES = 4 << 20
_SAMPLE_BYTES = 400
"""So much of an attachment is kept. It shows whether a clinical document was left out."""
# Attachments are long runs of base64, which JSON may break into lines.
_ATTACHMENT = re.compile(rb"[A-Za-z0-9+/=\\]{1000,}")
_ESCAPE = re.compile(rb"\\[nr]?")


def read_stream_as_resource(
    chunks: Iterable[bytes], *, skips_large_zip: bool = False, defers: bool = False
) -> dict[str, Any] | None:
    """Like ``read_file_as_resource``, for a file of any size. It consumes no more chunks than it needs.

    A zip archive needs all of them. With ``skips_large_zip``, a large one gives None instead. With ``defers``,
    the result is that of ``read_or_defer``.
    """
    rest = iter(chunks)
    content = BytesIO()  # Its value is no copy.
    beginning = b""
    for piece in rest:
        content.write(piece)
        beginning += piece[: BEGINNING_BYTES - len(beginning)]
        if len(beginning) == BEGINNING_BYTES and not is_classifiable(beginning):
            return None
        if content.tell() > RESOURCE_BYTES_MAX:
            if skips_large_zip and beginning.startswith(ZIP):
                return None
            outline = LargeFileOutline()
            outline.add(content.getvalue())
            while outline.wants_more and (more := next(rest, None)) is not None:
                outline.add(more)
            return outline.resource()
    return (read_or_defer if defers else read_file_as_resource)(content.getvalue())


class LargeFileOutline:
    """What is kept of a large file: JSON without attachments, an archive without pixels, or else its beginning."""

    def __init__(self) -> None:
        self._head = bytearray()
        self._kept = bytearray()
        self._archive = ZipOutline(HEAD_BYTES)

    @property
    def wants_more(self) -> bool:
        """Whether another piece can change the result."""
        if may_be_json(bytes(self._head[:64])):
            return len(self._kept) <= RESOURCE_BYTES_MAX
        return len(self._head) < HEAD_BYTES or self._archive.wants_more

    def add(self, piece: bytes) -> None:
        """Take the next piece of the file."""
        self._head += piece[: HEAD_BYTES - len(self._head)]
        if may_be_json(bytes(self._head[:64])) and self.wants_more:
            self._kept += _ATTACHMENT.sub(_sample, piece)
        self._archive.add(piece)

    def shortened_file(self) -> bytes:
        """Return what is kept of a file that is not JSON."""
        return self._archive.to_bytes() if self._head.startswith(ZIP) else bytes(self._head)

    def resource(self) -> dict[str, Any] | None:
        """Return the resource, or ``UNREADABLE``; None if nobody can read the file.

        Raises:
            FhirError: it has a duplicate JSON key, which parsers would read differently.
        """
        content = bytes(self._kept)
        head = self.shortened_file()
        if b'"resourceType"' not in content:
            file = {"resourceType": "Binary", "data": head}
            return file | ({} if self._lacks_only_pixels() else {PARTIAL: True}) if is_classifiable(head) else None
        found = resource_in_json(content) if len(content) <= RESOURCE_BYTES_MAX else None
        return UNREADABLE if found is None else found | {PARTIAL: True}

    def _lacks_only_pixels(self) -> bool:
        if self._head.startswith(ZIP):
            return self._archive.is_complete and not self._archive.has_cut_file
        return ends_within_pixels(bytes(self._head))


def _sample(run: re.Match[bytes]) -> bytes:
    """Return the beginning of an attachment; nothing for the part that continues one of the piece before."""
    return _ESCAPE.sub(b"", run[0][: 2 * _SAMPLE_BYTES])[:_SAMPLE_BYTES] if run.start() else b""
