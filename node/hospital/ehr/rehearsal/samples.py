"""Takes HL7 v2 messages and FHIR resources out of files, one at a time, so that no file must fit into memory.

A file is known by its content, and named by its number: its name may be a patient's. It may be a single message, a
batch, a capture with MLLP's framing, one resource, a Bundle, or NDJSON.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from io import BufferedReader
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

from caretrace.paths import is_dir
from caretrace.text import EncodingError, decode_stream, decode_text, encoding_of
from node.formats.fhir.elements import R4_TYPES
from node.formats.fhir.file_formats import (
    CDA_ID,
    GZIP,
    RESOURCE_BYTES_MAX,
    convert_to_r4,
    is_markup,
    parse_resource,
    xml_to_resource,
)
from node.formats.text_extraction import ZIP
from node.hospital.ehr.fhir.export_folders import MANIFEST
from node.hospital.ehr.hl7.mllp import MESSAGE_BYTES_MAX

_CHUNK_BYTES = 1 << 18
_HEADER = re.compile(rb"MSH([^\w\s])(?!\1)([^\w\s])(?!\1|\2)[^\w\s]{2}")
"""Also within a line, because files that were joined may have lacked their last line end."""
_BYTE_ORDER_MARK = "\ufeff".encode()
_END_OF_FRAME = b"\x1c"
_OTHER_FORMAT = "it is neither HL7 v2 nor FHIR"


class Unreadable(NamedTuple):
    """A file, a line or a message that cannot be read. ``why`` quotes nothing."""

    why: str


Sample = bytes | dict[str, Any] | Unreadable
"""An HL7 v2 message, or a FHIR resource."""


def list_files(path: Path) -> Iterator[Path]:
    """Yield a file, or those in and below a folder in the order of their names, in which 9 comes before 10."""
    if not is_dir(path):
        yield path
        return
    names = [each.name for each in path.iterdir() if not each.name.startswith(".") and each.name != MANIFEST]
    for name in sorted(names, key=lambda each: re.sub("[0-9]+", lambda digits: digits[0].zfill(20), each)):
        yield from list_files(path / name)


def read_samples(path: Path, fhir_encoding: str, on_read: Callable[[int], None]) -> Iterator[Sample]:
    """Yield what a file has. ``on_read`` is told how many more of its bytes are done."""
    try:
        with path.open("rb") as file:
            yield from _read_file(file, fhir_encoding, on_read)
    except OSError as error:
        yield Unreadable(f"the file cannot be read: {error.strerror}")
    except EncodingError:
        yield Unreadable("the file begins in UTF-16, and is damaged")


def _read_file(file: BufferedReader, fhir_encoding: str, on_read: Callable[[int], None]) -> Iterator[Sample]:
    def read_chunk() -> bytes:
        chunk = file.read(_CHUNK_BYTES)
        on_read(len(chunk))
        return chunk

    chunks: Iterator[bytes] = iter(read_chunk, b"")
    if encoding_of(file.peek(4)).startswith(("utf-16", "utf-32")):
        chunks = (each.encode() for each in decode_stream(chunks))
    first = next(chunks, b"").removeprefix(_BYTE_ORDER_MARK).lstrip()
    chunks = chain([first], chunks)
    if first.startswith((GZIP, ZIP)):
        yield Unreadable("the file is compressed; unpack it first")
    elif re.match(rb"\{|\[\s*\{", first):
        yield from _read_json(_split_lines(chunks), fhir_encoding)
    elif is_markup(first):
        resource = xml_to_resource(_join(chunks))
        yield resource if resource and CDA_ID not in resource else Unreadable(_OTHER_FORMAT)
    elif _HEADER.search(first):
        yield from _split_messages(chunks)
    elif first:
        yield Unreadable(_OTHER_FORMAT)


def _split_messages(chunks: Iterable[bytes]) -> Iterator[Sample]:
    pending = b""
    for chunk in chunks:
        pending += chunk
        start = 0
        for header in _HEADER.finditer(pending, 1):
            yield from _as_message(pending[start : header.start()])
            start = header.start()
        pending = pending[start:]
        if len(pending) > MESSAGE_BYTES_MAX:
            yield from _as_message(pending)
            pending = pending[-len("MSH|^~\\") :]  # The next header may begin there.
    yield from _as_message(pending)


def _as_message(piece: bytes) -> Iterator[Sample]:
    """What comes before the first header is a batch's envelope or a title."""
    if not _HEADER.match(piece):
        return
    if len(piece) > MESSAGE_BYTES_MAX:
        yield Unreadable(f"the message has more than {MESSAGE_BYTES_MAX >> 20} MiB, so the node would park it")
    else:
        yield piece.partition(_END_OF_FRAME)[0].removesuffix(_BYTE_ORDER_MARK).rstrip() + b"\r"


def _split_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the lines that are not blank. One that is too long for a resource is cut."""
    pending = bytearray()
    for chunk in chain(chunks, [b"\n"]):
        *ends, rest = re.split(b"[\r\n]", chunk)
        for end in ends:
            if line := bytes(pending + end).strip():
                yield line
            pending.clear()
        if len(pending) <= RESOURCE_BYTES_MAX:
            pending += rest


def _join(pieces: Iterable[bytes]) -> bytes:
    """Return a whole document, or more than a resource may have."""
    content = bytearray()
    for piece in pieces:
        content += piece
        if len(content) > RESOURCE_BYTES_MAX:
            break
    return bytes(content)


def _read_json(lines: Iterator[bytes], encoding: str) -> Iterator[Sample]:
    first = next(lines)
    lines = chain([first], lines)
    documents = lines if first.startswith(b"{") and first.endswith(b"}") else [_join(lines)]
    return chain.from_iterable(map(partial(_parse_json, encoding=encoding), documents))


def _parse_json(content: bytes, encoding: str) -> Iterator[Sample]:
    if len(content) > RESOURCE_BYTES_MAX:
        yield Unreadable(f"the resource has more than {RESOURCE_BYTES_MAX >> 20} MiB; export NDJSON instead")
        return
    try:
        found = parse_resource(decode_text(content, encoding))
    except EncodingError:
        yield Unreadable(f"the JSON is not in {encoding or 'UTF-8'}; set source.fhir_encoding")
    except ValueError, RecursionError:
        yield Unreadable("the JSON is damaged, or has a name twice")
    else:
        for each in found if isinstance(found, list) else [found]:
            is_resource = isinstance(each, dict) and str(convert_to_r4(each).get("resourceType")) in R4_TYPES
            yield each if is_resource else Unreadable(_OTHER_FORMAT)
