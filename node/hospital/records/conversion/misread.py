"""Finds the stored HL7 v2 messages of which releases up to 0.13.2 have dropped or garbled some text.

They took any word between two backslashes for an escape, read hexadecimal escapes as Latin-1, ignored the segments ADD
and DSC, and knew no character sets but ISO 8859.
"""

import re
from collections.abc import Iterator

from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.hl7v2.charsets import Hl7File
from node.formats.text_extraction import decode_stored
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.ledger.contracts.record_state import load_versions, require_record

_READ_RIGHTLY = re.compile(r"[FSRETHN]|\.(?i:br|ce|fi|nf|(?:sp|in|ti) ?[+-]?[0-9]*)|X(?:(?!00)[0-7][0-9A-Fa-f])+")


def read_stored_message(components: IngestComponents, version: bytes) -> Hl7File | None:
    """Return the newest version of one of this member's originals, if it is HL7 v2 and not erased. This blocks."""
    state = components.ledger.state
    held = components.held
    entry = require_record(state, version)
    if ConversionRoleFlags.ORIGINAL not in held.derivations.role_of(entry):
        return None
    is_current = load_versions(state, version)[-1] == version and not components.fact_store.is_erased(version)
    if not (is_current and held.data_keys.has(version)):
        return None
    pieces = held.content(version, entry)
    beginning = next(filter(None, pieces), b"")
    return Hl7File(beginning + b"".join(pieces)) if starts_like_hl7v2(beginning) else None


def find_misread_message(components: IngestComponents, version: bytes) -> Iterator[bytes]:
    """The upgrade rule: yield a message whose text is now read otherwise."""
    if (message := read_stored_message(components, version)) and was_misread(message):
        yield version


def was_misread(message: Hl7File) -> bool:
    """Tell whether 0.13.2 has read other text in a message."""
    if re.search(r"[\r\n](?:ADD|DSC)[^\w\s]", message.text):
        return True
    for segments, encoding in message.messages:
        mark = re.escape(segments[0][6])
        escapes = re.findall(f"{mark}([.A-Z][\\w +-]{{0,200}}){mark}", "\r".join(segments)[8:])
        if not all(map(_READ_RIGHTLY.fullmatch, escapes)):
            return True
        if not encoding.startswith(("utf", "iso8859", "cp1252")) and message.text != decode_stored(message).lstrip():
            return True
    return False
