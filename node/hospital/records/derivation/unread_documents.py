"""Finds the stored documents of which releases up to 0.15.0 have left out some parts without a word.

They dropped the qualifiers and related statements of C-CDA entries, listed no implants, and took a single dose for a
current medicine. The redacted copy of an allergy lacked a name that only its narrative has.
"""

from collections.abc import Iterator

from node.formats.conversion.facts import ConversionGap
from node.formats.conversion.originals import convert_cda_or_hl7v2
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.store.derivation_table import SourceConversionState
from node.ledger.contracts.record_state import load_versions, require_record

_NOT_READ_AGAIN = "an earlier release has left out parts of entries, and the chart took no corrections at the upgrade"


def _find_row(components: IngestComponents, first: bytes) -> SourceConversionState | None:
    row = components.held.derivations.find_original(first)
    is_outdated = row and row.version and not (row.is_message or row.names_all_parts)
    return row if row and is_outdated and not components.fact_store.is_erased(row.version) else None


def find_unread_document(components: IngestComponents, version: bytes) -> Iterator[bytes]:
    """The upgrade rule: yield an original that is no HL7 v2 message, and that such a release has converted last."""
    if _find_row(components, version):
        yield version


def leave_gap_if_unread(components: IngestComponents, first: bytes) -> None:
    """Tell readers what a document's facts lack, if it cannot be converted again now. Its next conversion ends that."""
    held = components.held
    newest = load_versions(components.ledger.state, first)[-1]
    row = _find_row(components, first)
    if not row or row.is_fhir_allergy or not row.records or not held.data_keys.has(newest):
        return
    entry = require_record(components.ledger.state, newest)
    if held.locate(newest, entry).size_bytes > RESOURCE_BYTES_MAX:
        return  # Only a study of images is that large.
    conversions = convert_cda_or_hl7v2(b"".join(held.content(newest, entry)), held.conversion_settings)
    facts = (fact for each in conversions if each.format == "ccda" for fact in each.facts)
    if types := {each.type for each in facts if each.also_sent or each.former_resource or each.type == "Device"}:
        row.gaps = sorted({*row.gaps, *(ConversionGap(each, _NOT_READ_AGAIN) for each in types)})
        held.derivations.store_original(first, row)
