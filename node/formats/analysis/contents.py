"""Finds everything embedded in a resource: attachments, Binaries, archives, and the files within those.

One reader opens them all, to any depth within its limits. It goes by their bytes, never by a stated content type. It
fails closed: a clinical document that it cannot parse, or a limit that it reaches, is a fault. The caller then refuses
the file, or classifies it so that every exclusion applies.
"""

import json
import re
import zlib
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from gzip import GzipFile
from io import BufferedIOBase, BytesIO
from typing import Any, NamedTuple, cast
from urllib.parse import unquote_to_bytes
from zipfile import ZIP_DEFLATED, ZIP_STORED, BadZipFile, ZipFile, ZipInfo

from node.formats.fhir.elements import INVALID, FhirError, reject_duplicate_keys, walk_objects
from node.formats.fhir.file_formats import GZIP, PARTIAL, documents_in_xml, is_dicom
from node.formats.hl7v2.charsets import Hl7File
from node.formats.pictures import has_only_logos, is_picture
from node.formats.text_extraction import (
    PDF,
    TEXT_BYTES_MAX,
    ZIP,
    decode_stored,
    extract_field_text,
    from_base64,
    is_plain_text,
)
lazy from node.formats.dicom import dicom_to_resource
lazy from node.formats.hl7v2.parser import hl7_to_resources

LEVELS_MAX = 8
"""How deep files may be nested."""
FILES_MAX = 10_000
PDFS_MAX = 100
"""Each PDF takes a process of its own."""
UNPACKED_BYTES_MAX = 256 << 20
"""The size of all files within one record, on all levels together."""

# Signs of CDA or FHIR. A text that has them and cannot be parsed is a fault. Any other is kept as a plain file.
_CLINICAL = re.compile(
    r"""<(?:[\w.-]{1,40}:)?ClinicalDocument[\s>]|=\s{0,9}["']http://hl7\.org/fhir["']|"resourceType\\?"\s{0,9}:"""
)
_JSON = json.JSONDecoder(parse_float=str, parse_constant=str, object_pairs_hook=reject_duplicate_keys)
_VALUE = re.compile(r"\S")
_HL7 = re.compile(r"[\s\x0b]*(?:MSH|FHS|BHS)[^\w\s]{4}")
_HL7_WITHIN = re.compile(r"MSH\|\^~\\")
_HL7_IN_XML = re.compile(r"<(?:[\w.-]{1,40}:)?MSH\.\d")
# Base64 within a text, as in mails, web pages and envelopes: a long line, or lines of the usual length.
_ENCODED = re.compile(
    r"(?<![A-Za-z0-9+/])(?:(?:[A-Za-z0-9+/]{60,}+\r?\n[ \t]*+){2,}+[A-Za-z0-9+/]*+|[A-Za-z0-9+/]{200,}+)"
)
# Documents of Word and LibreOffice: where they have their text, and where pictures and other files.
_OFFICE = frozenset({"word/document.xml", "content.xml"})
_OF_OFFICE = re.compile(r"word/[^/]+\.xml|content\.xml|word/(?:media|embeddings)/.+|Pictures/.+")
# An archive may be damaged, encrypted, or packed in a way that Python does not know.
_DAMAGED = (BadZipFile, EOFError, NotImplementedError, OSError, RuntimeError, ValueError, zlib.error)
_ENCRYPTED = 0x1

Json = dict[str, Any]


@dataclass(slots=True, kw_only=True)
class EmbeddedContents:
    """The objects, documents and files that are embedded in a resource.

    Attributes:
        own: the resource and its objects, each with the name of its element.
        documents: the resources in its files. CDA, HL7 version 2 and DICOM are converted.
        attached: the objects of these documents.
        texts: the plain text of files.
        files: files that hold no others, such as PDFs and pictures. ``extract_text`` reads them.
        faults: why documents could not be read.
        refusal: the fault of the resource itself, if it is a file of JSON or XML that cannot be parsed.
        is_partial: some of it was not inspected, such as a scan in a DICOM file.
        has_loose_files: some of its files are neither documents nor embedded in one.
    """

    own: list[tuple[str, Json]]
    documents: list[Json] = field(default_factory=list)
    attached: list[tuple[str, Json]] = field(default_factory=list)
    texts: list[str] = field(default_factory=list)
    files: list[bytes] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    refusal: str = ""
    is_partial: bool = False
    has_loose_files: bool = False


def extract_embedded_contents(resource: Json) -> EmbeddedContents:
    """Extract everything embedded in a resource. Pass any other file as a Binary whose ``data`` are its bytes."""
    return _Reader(resource, UNPACKED_BYTES_MAX).read()


def embedded_documents_in(resource: Json) -> list[Json]:
    """Return the documents in a new resource, so that the caller can check their patients.

    Raises:
        FhirError: it is a file that looks like FHIR or CDA, and cannot be parsed.
    """
    contents = extract_embedded_contents(resource)
    if contents.refusal:
        detail = f"it looks like FHIR or CDA, but cannot be read: {contents.refusal}. Correct it, or export it again"
        raise FhirError(INVALID, "content", detail)
    return contents.documents


def unpacks_to_more_than(content: bytes, bytes_max: int) -> bool:
    """Tell whether the files within a file are larger than a size. No more than that is unpacked."""
    reader = _Reader({"resourceType": "Binary", "data": content}, bytes_max)
    reader.read()
    return reader.is_full


def starts_like_hl7v2(beginning: bytes) -> bool:
    """Tell from a file's first bytes whether it has HL7 v2 messages."""
    return _HL7.match(decode_stored(beginning[:256])) is not None


class _Place(NamedTuple):
    """Where a file lies: within how many others, and whether one of them is a document."""

    level: int
    is_in_document: bool


class _LimitError(Exception):
    """A record holds more than the reader opens."""


class _Reader:
    def __init__(self, resource: Json, bytes_max: int) -> None:
        self._found = EmbeddedContents(own=list(walk_objects(resource)), is_partial=PARTIAL in resource)
        self._is_whole_file = isinstance(resource.get("data"), bytes) and PARTIAL not in resource
        self._waiting = deque[tuple[bytes, _Place]]()
        self._files_left = FILES_MAX
        self._pdfs_left = PDFS_MAX
        self._bytes_left = bytes_max
        self._logos = set[bytes]()
        self.is_full = False

    def read(self) -> EmbeddedContents:
        try:
            self._add_attachments(self._found.own, _Place(0, is_in_document=False))
            while self._waiting:
                self._open(*self._waiting.popleft())
        except _LimitError as error:
            self._found.faults.append(str(error))
        return self._found

    def _add(self, content: bytes, around: _Place) -> None:
        """Queue a file that lies in another."""
        if not content:
            return
        self._files_left -= 1
        self._bytes_left -= len(content)
        if around.level >= LEVELS_MAX:
            raise _LimitError(f"files are nested more than {LEVELS_MAX} levels deep")
        self._require_room(0)
        self._waiting.append((content, around._replace(level=around.level + 1)))

    def _require_room(self, more_bytes: int) -> None:
        if self._files_left < 0 or self._bytes_left < more_bytes:
            self.is_full = True
            raise _LimitError(f"it holds more than {FILES_MAX} files, or {UNPACKED_BYTES_MAX >> 20} MiB")

    def _add_attachments(self, objects: list[tuple[str, Json]], place: _Place) -> None:
        for _, each in objects:
            data = each.get("data")
            url = each.get("url")
            if isinstance(data, str | bytes):
                self._add(data if isinstance(data, bytes) else from_base64(data), place)
            if isinstance(url, str) and url.startswith("data:"):
                kind, _, data = url.partition(",")
                plain = unquote_to_bytes(data.encode(errors="replace"))
                self._add(from_base64(plain.decode("latin-1")) if kind.endswith(";base64") else plain, place)

    def _add_document(self, document: Json, place: _Place) -> None:
        objects = list(walk_objects(document))
        self._found.documents.append(document)
        self._found.attached += objects
        self._found.is_partial |= PARTIAL in document
        self._add_attachments(objects, place._replace(is_in_document=True))

    def _open(self, content: bytes, place: _Place) -> None:
        if is_dicom(content):
            self._open_dicom(content, place)
        elif content.startswith((ZIP, GZIP)):
            self._open_archive(content, place)
        elif is_plain_text(content):
            self._open_text(content, place)
        elif not (self._logos and content in self._logos):
            self._keep(content, place)

    def _keep(self, content: bytes, place: _Place) -> None:
        self._pdfs_left -= PDF in content[:1024]
        if self._pdfs_left < 0:
            raise _LimitError(f"it holds more than {PDFS_MAX} PDFs")
        self._found.files.append(content)
        self._found.has_loose_files |= not place.is_in_document

    def _open_dicom(self, content: bytes, place: _Place) -> None:
        try:
            self._add_document(dicom_to_resource(content), place)
        except ValueError as error:
            self._found.faults.append(f"DICOM: {error}")

    def _open_archive(self, content: bytes, place: _Place) -> None:
        with self._noting_damage():
            members = _members(content)
            self._require_room(sum(each.stated_bytes for each in members))
            word_parts = list[bytes]()
            word_pictures = list[bytes]()
            for name, _, open_member in members:
                unpacked = bytearray()
                # What comes before the damage may show that a clinical document is cut.
                with self._noting_damage(), open_member() as member:
                    while len(unpacked) <= self._bytes_left and (piece := member.read1(1 << 20)):
                        unpacked += piece
                self._require_room(len(unpacked))  # Before the copy, which doubles the memory.
                self._add(file := bytes(unpacked), place)
                if name.startswith("word/"):
                    (word_pictures if is_picture(file) else word_parts).append(file)
            if word_pictures and has_only_logos(word_parts):
                self._logos.update(word_pictures)

    @contextmanager
    def _noting_damage(self) -> Iterator[None]:
        try:
            yield
        except _DAMAGED:
            self._found.is_partial = self._found.has_loose_files = True

    def _open_text(self, content: bytes, place: _Place) -> None:
        if starts_like_hl7v2(content):
            content = Hl7File.of(content)
        text = content.text if isinstance(content, Hl7File) else decode_stored(content).lstrip()
        try:
            documents = _documents(content, text)
        except (ValueError, RecursionError) as error:
            reason = "it is nested too deep" if isinstance(error, RecursionError) else str(error)[:200]
            documents = []
            if _CLINICAL.search(text) or _HL7_WITHIN.search(text) or _HL7.match(text):
                self._found.faults.append(reason)
                if place.level == 1 and self._is_whole_file and text.startswith(("<", "{", "[")):
                    self._found.refusal = reason
                    return
        if _HL7_IN_XML.search(text):
            self._found.faults.append("HL7 version 2 in XML is not supported")
        files_left = self._files_left
        for document in documents:
            self._add_document(document, place)
        if not documents:
            self._keep(content, place)
        elif not _HL7.match(text):
            # An envelope may say more than the documents in it.
            self._found.texts.append(extract_field_text(text[:TEXT_BYTES_MAX]))
        if files_left != self._files_left:
            return  # The base64 in it is that of these attachments.
        for run in _ENCODED.finditer(text):
            self._add(from_base64(run[0]), place)


def _documents(content: bytes, text: str) -> list[Json]:
    """Return the clinical documents in a text.

    Raises:
        ValueError: it is not in a format that has some, or is damaged.
    """
    if _HL7.match(text):
        return hl7_to_resources(content)
    if text.startswith("<"):
        found = documents_in_xml(content)
    elif text.startswith(("{", "[")):
        found = list(_resources_in_json(text))
    else:
        raise ValueError("it is surrounded by other text")
    if not found:
        raise ValueError("it is embedded in a text field of the file")
    return found


def _resources_in_json(text: str) -> Iterator[Json]:
    """Yield the outermost resources of JSON, also of several values in a row as in NDJSON."""
    within = list[Any]()
    place = 0
    while (following := _VALUE.search(text, place)) is not None:
        value, place = _JSON.raw_decode(text, following.start())
        within.append(value)
    for each in within:
        if isinstance(each, dict) and isinstance(each.get("resourceType"), str):
            yield each
        elif isinstance(each, dict | list):
            within += each.values() if isinstance(each, dict) else each


class _Member(NamedTuple):
    """A file of an archive. ``stated_bytes`` is 0 if its size is not known, or if it cannot be unpacked."""

    name: str
    stated_bytes: int
    open: Callable[[], BufferedIOBase]


def _members(content: bytes) -> list[_Member]:
    if content.startswith(GZIP):
        return [_Member("", 0, lambda: GzipFile(fileobj=BytesIO(content)))]
    archive = ZipFile(BytesIO(content))

    def open_member(member: ZipInfo) -> BufferedIOBase:
        if not _can_unpack(member):
            raise NotImplementedError
        return cast("BufferedIOBase", archive.open(member))

    is_office = not _OFFICE.isdisjoint(archive.namelist())
    members = (each for each in archive.infolist() if not is_office or _OF_OFFICE.fullmatch(each.filename))
    return [
        _Member(each.filename, each.file_size if _can_unpack(each) else 0, partial(open_member, each))
        for each in members
    ]


def _can_unpack(member: ZipInfo) -> bool:
    # Attack: Python unpacks the other methods without a limit.
    return member.compress_type in (ZIP_STORED, ZIP_DEFLATED) and not member.flag_bits & _ENCRYPTED
