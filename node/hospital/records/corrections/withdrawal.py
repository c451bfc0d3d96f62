"""Withdraws a record that an operator says was entered in error. Conversion then withdraws its derived records."""

import logging

from node.hospital.member.threads import in_thread
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.executor import IngestExecutor
from node.hospital.records.ingest.planner import IngestError, IngestErrorKind
from node.hospital.records.ingest.request import IngestComponents, IngestResult
from node.hospital.records.ingest.service import quote_name_for_log
from node.hospital.records.ingest.uploads import RecordMetadata, UploadedRecord
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.ledger.contracts.entries import RecordEntry

log = logging.getLogger("caretrace.custody")


async def withdraw_record(
    components: IngestComponents, record: bytes, entry: RecordEntry, by: str, *, is_misfiled: bool
) -> IngestResult:
    """Add a version that says "entered in error", unless there is one. No version of a misfiled record opens again.

    Raises:
        IngestError: it is derived, erased or another member's, or the ledger has not decided about a version.
    """
    if ConversionRoleFlags.DERIVED in components.held.derivations.role_of(entry):
        hint = "withdraw or correct its original, which caretrace record show names"
        raise IngestError(IngestErrorKind.INVALID, "request.invalid", "this record is derived", hint=hint)
    executor = IngestExecutor(components)
    first = components.fact_store.first_of(record)
    async with components.patient_locks.wait(entry.patient):
        chart = await in_thread(IngestRecordLookup, components.fact_store, entry.patient)
        newest = await executor.newest(chart, first)
        document = await in_thread(chart.document, first)
        if document is None or document.is_erased or newest not in chart.versions(first):
            detail = "this record is erased or lost, or its newest version is another hospital's"
            raise IngestError(IngestErrorKind.INVALID, "request.invalid", detail)
        log.warning("%s withdraws %s", quote_name_for_log(by), first)
        made = await executor.withdraw_misfiled(chart, first, None) if is_misfiled else None
        if not (is_misfiled or document.newest.withdrawn):
            about = RecordMetadata(patient=entry.patient, categories=(), withdraws=True)
            made = done[0] if (done := await executor.register_again(chart, first, about)) else None
    number = executor.version_number(first, newest)
    if made is None:
        return IngestResult(deposited=UploadedRecord(newest, None, 0), answer="same", first=first, version=number)
    return IngestResult(deposited=made, answer="withdrawn", first=first, version=number + 1, amends=newest)
