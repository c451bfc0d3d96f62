"""Decides whether a reply is the file that an attachment names. Pure.

A maintenance page, a login form and an error in JSON come with status 200 too. So a reply must fit what its attachment
states. A ``hash`` decides alone. Without one, the ``size`` and the media type must fit.

A web page fits an HTML letter as well as the letter does. If the attachment states neither hash nor size, such a reply
is *unverified*.
"""

import re
from base64 import b64decode
from contextlib import suppress
from hashlib import sha1

from node.formats.analysis.file_links import FileLink
from node.formats.fhir.patient_matching import sanitise_text

_PDF_START_BYTES_MAX = 1024
_KINDS_OF_ERROR_PAGES = ("html", "json")


def hash_of(file: bytes) -> str:
    """Return the SHA-1 of a file in hex. FHIR R4 prescribes it for an attachment."""
    return sha1(file, usedforsecurity=False).hexdigest()


def stated_hash(link: FileLink) -> str:
    """Return an attachment's SHA-1 in hex; empty if it has none, or one of another algorithm.

    FHIR wants the 20 bytes in base64. Gateways to XDS give its hex digits, as they are or in base64.
    """
    spellings = [link.hash]
    with suppress(ValueError):
        raw = b64decode(link.hash)
        spellings += [raw.hex(), raw.decode("latin-1")]
    return next((each.lower() for each in spellings if re.fullmatch("[0-9A-Fa-f]{40}", each)), "")


def why_contradicted(link: FileLink, file: bytes) -> str:
    """Say how a file contradicts its attachment's hash or size; empty if it does not."""
    if expected := stated_hash(link):
        return "" if hash_of(file) == expected else "the reply does not have the attachment's hash"
    # Some senders count the bytes of the base64 text.
    if link.size_bytes and link.size_bytes not in (len(file), 4 * -(-len(file) // 3)):
        return f"the reply has {len(file)} bytes, and its attachment states {link.size_bytes}"
    return ""


def why_other_type(link: FileLink, media_type: str, file: bytes) -> str:
    """Say why a reply that is no Binary resource cannot be of its attachment's type; empty if it can."""
    if stated_hash(link):
        return ""
    stated = link.media_type.lower()
    is_page = any(kind in media_type and kind not in stated for kind in _KINDS_OF_ERROR_PAGES)
    is_resource = "fhir" in media_type and "fhir" not in stated
    is_no_pdf = stated.startswith("application/pdf") and b"%PDF" not in file[:_PDF_START_BYTES_MAX]
    if is_page or is_resource or is_no_pdf or not file:
        return f"its link leads to {sanitise_text(media_type) if file else 'an empty reply'}, and not to the file"
    return ""


def is_unverified(link: FileLink, media_type: str) -> bool:
    """Tell whether nothing tells a reply that is no Binary resource from another web page."""
    return "html" in media_type and not (link.size_bytes or stated_hash(link))
