"""Finds the media type and the title of a content. A reader who opens several records gets them with the keys."""

from typing import NamedTuple

from caretrace.keys.encryption import (
    TITLE_CHARACTERS_MAX,
    BlobOpener,
    decrypt_stream,
)
from node.formats.analysis.identity_keys import title_of
from node.formats.fhir.elements import FhirError
from node.formats.fhir.file_formats import is_dicom, may_have_text, read_file_as_resource

_BEGINNINGS = {
    b"%PDF-": "application/pdf",
    b"\x89PNG": "image/png",
    b"\xff\xd8\xff": "image/jpeg",
    b"PK\x03\x04": "application/zip",
    b"{\\rtf": "application/rtf",
}
_JSON = "application/json"
_XML = "application/xml"
_TEXT = "text/plain"
_OTHER = "application/octet-stream"


class MediaTypeAndTitle(NamedTuple):
    """The media type of a content, and its title if it has one."""

    content_type: str
    title: str


def detect_blob_type_and_title(
    data_key: bytes, commitment: bytes, beginning: bytes, size_bytes: int, *, with_title: bool = True
) -> MediaTypeAndTitle:
    """Return the type and title of a record from the first chunk of its ciphertext, which has ``size_bytes`` in all.

    Raises:
        BlobError: the chunk is damaged, or does not match the commitment on the ledger.
    """
    if len(beginning) == size_bytes:
        content = b"".join(decrypt_stream(data_key, [beginning], commitment))
        return detect_type_and_title(content) if with_title else MediaTypeAndTitle(_media_type(content), "")
    return MediaTypeAndTitle(_media_type(BlobOpener(data_key, commitment).update(beginning)), "")


def detect_type_and_title(content: bytes) -> MediaTypeAndTitle:
    """Return the type and title of a complete content."""
    content_type = _media_type(content)
    if content_type not in (_JSON, _XML):
        return MediaTypeAndTitle(content_type, "")
    try:
        resource = read_file_as_resource(content)
    except FhirError:
        resource = None
    if resource is None or resource["resourceType"] == "Binary":
        return MediaTypeAndTitle(content_type, "")
    form = content_type.partition("/")[2]
    is_fhir = content_type == _JSON or b"http://hl7.org/fhir" in content[:4096]
    # Some programs cut a text in the middle of an emoji. The rest of it cannot be encoded in UTF-8.
    title = title_of(resource)[:TITLE_CHARACTERS_MAX].encode(errors="replace").decode()
    return MediaTypeAndTitle(f"application/fhir+{form}" if is_fhir else content_type, title)


def _media_type(content: bytes) -> str:
    for beginning, content_type in _BEGINNINGS.items():
        if content.startswith(beginning):
            return content_type
    if is_dicom(content):
        return "application/dicom"
    first = content[:64].lstrip(b"\xef\xbb\xbf \r\n\t")[:1]
    if first in (b"{", b"["):
        return _JSON
    if first == b"<":
        return _XML
    return _TEXT if content and may_have_text(content[:4096]) else _OTHER
