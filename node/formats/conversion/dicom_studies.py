"""Describes the studies in a DICOM file or in an archive, so that a reader finds them without opening the images."""

from base64 import b64encode
from collections.abc import Iterator
from hashlib import sha1
from itertools import chain

from caretrace.protocol.codes import CATEGORIES
from node.formats.analysis.contents import extract_embedded_contents
from node.formats.analysis.large_files import LargeFileOutline
from node.formats.analysis.unsearchable import possible_embedded_types
from node.formats.conversion.datatypes import drop_empty
from node.formats.conversion.facts import ClinicalFact, Conversion, Json
from node.formats.fhir.file_formats import PIXELS, is_dicom
from node.formats.text_extraction import ZIP

_FHIR_INTEGER_MAX = 2**31 - 1


def may_have_studies(beginning: bytes) -> bool:
    """Tell from a file's first bytes whether it is DICOM or a zip archive."""
    return is_dicom(beginning) or beginning.startswith(ZIP)


def has_studies(resource: Json) -> bool:
    """Tell whether a file that was read as a resource has images with a title or a day."""
    data = resource.get("data")
    return isinstance(data, bytes) and may_have_studies(data) and bool(convert_studies(data).facts)


class ShortenedFile(bytes):
    """A large file without most of its pixels, with the size and the SHA-1 digest of the whole."""

    size_bytes: int
    digest: bytes


def shorten_studies(chunks: Iterator[bytes]) -> bytes:
    """Return what ``convert_studies`` needs of a file that is too large for memory; nothing if it can have no study."""
    first = next(filter(None, chunks), b"")
    if not may_have_studies(first):
        return b""
    outline = LargeFileOutline()
    hasher = sha1(usedforsecurity=False)
    size_bytes = 0
    for chunk in chain([first], chunks):
        outline.add(chunk)
        hasher.update(chunk)
        size_bytes += len(chunk)
    shortened = ShortenedFile(outline.shortened_file())
    shortened.size_bytes = size_bytes
    shortened.digest = hasher.digest()
    return shortened


def convert_studies(content: bytes) -> Conversion:
    """Return a DocumentReference for each title and day of the images in a file."""
    file = {"resourceType": "Binary", "data": content}
    contents = extract_embedded_contents(file)
    images = [each for each in contents.documents if each["resourceType"] == "ImagingStudy" and PIXELS in each]
    # The index of a disc has neither.
    studies = {(str(each.get("description", "")), str(each.get("started", ""))) for each in images} - {("", "")}
    found = Conversion(format="dicom")
    if not studies:
        return found
    size_bytes = content.size_bytes if isinstance(content, ShortenedFile) else len(content)
    digest = content.digest if isinstance(content, ShortenedFile) else sha1(content, usedforsecurity=False).digest()
    attachment = {
        "contentType": "application/dicom" if is_dicom(content) else "application/zip",
        "size": size_bytes if size_bytes <= _FHIR_INTEGER_MAX else None,
        # FHIR prescribes SHA-1. It keeps two files with one title and day apart.
        "hash": b64encode(digest).decode(),
    }
    found.facts = [_describe(title or "Imaging study", day, attachment) for title, day in sorted(studies)]
    found.add_gap("images are not converted", "ImagingStudy")
    if contents.has_loose_files or contents.faults or len(images) < len(contents.documents):
        found.add_gap("the files beside the images are not converted", *possible_embedded_types(file, ["imaging"]))
    return found


def _describe(title: str, day: str, attachment: Json) -> ClinicalFact:
    """The attachment has no address: the file is the record's ``meta.source``."""
    imaging = CATEGORIES["imaging"]
    resource = {
        "resourceType": "DocumentReference",
        "status": "current",
        "category": [{"coding": [{"system": imaging.system, "code": imaging.code}]}],
        "type": {"text": title},
        "description": f"{title}, {day}" if day else title,
        "context": {"period": {"start": day, "end": day}},
        "content": [{"attachment": attachment | {"title": title, "creation": day}}],
    }
    return ClinicalFact(drop_empty(resource), (), inherits_labels=True)
