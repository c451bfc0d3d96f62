"""A clinician says what a record is about that the node cannot read (``store.doubts``). That ends its doubt."""

import logging
from collections.abc import Collection
from contextlib import suppress

from caretrace.answers.worklist import UncheckedScan
from caretrace.protocol.consent import format_day_number
from caretrace.protocol.ids import IdKind
from node.formats.analysis.identity_keys import NOT_STRICT
from node.hospital.member.threads import in_thread
from node.hospital.records.derivation.plan import UNREADABLE
from node.hospital.records.derivation.stored_labels import register_with_labels
from node.hospital.records.ingest.planner import IngestError, IngestErrorKind, with_labels
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release.content_kinds import detect_type_and_title
from node.hospital.records.store.doubts import SCAN
from node.hospital.records.store.file_names import find_file_name
from node.hospital.records.store.held_records import HeldRecords, read_record_categories_and_dates
from node.ledger.contracts.entries import RecordEntry
from node.ledger.contracts.record_state import require_record
from node.ledger.views.rendering import format_time_ms

_TITLE_FILE_BYTES_MAX = 8 << 20

log = logging.getLogger("caretrace.custody")


def name_scan(held: HeldRecords, record: bytes, entry: RecordEntry) -> UncheckedScan:
    """Return what lets a clinician find a scan in the chart. A labelled one's title stays private. This blocks."""
    title = ""
    day = None
    with suppress(*UNREADABLE):  # Its id still names it, and the vault's check reports the damage.
        location = held.locate(record, entry)
        first, last = read_record_categories_and_dates(entry, location).days
        day = format_day_number(first) if first == last else None
        if not held.labels_of(entry) - NOT_STRICT:
            title = find_file_name(held.data_keys, record).name
            if not title and location.size_bytes <= _TITLE_FILE_BYTES_MAX:
                title = detect_type_and_title(b"".join(held.content(record, entry))).title
    return UncheckedScan(record=IdKind.RECORD.id(record), title=title, day=day, time=format_time_ms(entry.time_ms))


def is_unchecked_scan(components: IngestComponents, record: bytes) -> bool:
    """Tell whether a version is this member's newest of a scan that nobody has checked. This blocks."""
    entry = require_record(components.ledger.state, record)
    return components.classification_reviewer.is_current(record, entry) and SCAN in components.held.doubts_about(record)


async def check_scan(components: IngestComponents, record: bytes, topics: Collection[str], by: str) -> bytes:
    """Add some labels or ``genetics``, and only then end the doubt. Return the newest version.

    Raises:
        IngestError: the record was corrected since the clinician has seen it, or the ledger has refused its labels.
    """
    entry = require_record(components.ledger.state, record)
    if not components.classification_reviewer.is_current(record, entry):
        detail = "this record has changed since you opened it"
        raise IngestError(IngestErrorKind.CONFLICT, "record.outdated", detail, hint="open it again")
    if topics:
        about = with_labels(RecordMetadata(patient=entry.patient, categories=()), topics)
        labelled = await register_with_labels(components, record, about)
        if labelled is None:
            detail = "the labels are not saved, so the record stays withheld"
            raise IngestError(IngestErrorKind.CONFLICT, "record.outdated", detail, hint="open it again")
        record = labelled
    await in_thread(components.held.doubts.note_checked, record)
    log.warning("%s has checked the scan %s", by, IdKind.RECORD.id(record))
    return record
