"""Withdraws a record that an operator says was entered in error. Conversion then withdraws its derived records."""

import logging

from msgspec.structs import replace

from node.hospital.member.threads import in_thread
from node.hospital.records.corrections.copies import close_copies
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.executor import IngestExecutor
from node.hospital.records.ingest.planner import IngestError, IngestErrorKind
from node.hospital.records.ingest.request import IngestComponents, IngestResult
from node.hospital.records.ingest.service import quote_name_for_log
from node.hospital.records.ingest.uploads import RecordMetadata, UploadedRecord
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.vault.inventory import LOST_RECORDS, MISSING_RECORDS
from node.ledger.contracts.entries import RecordEntry

log = logging.getLogger("caretrace.custody")


async def withdraw_record(
    components: IngestComponents,
    record: bytes,
    entry: RecordEntry,
    by: str,
    *,
    is_misfiled: bool,
    right_patient: bytes | None = None,
) -> IngestResult:
    """Add a version that says "entered in error", unless there is one. No version of a misfiled record opens again.

    The ``right_patient`` of a misfiled record is told who has read it, also if it was withdrawn before. Its
    copies are closed with it. The result names the records that still have its content.

    Raises:
        IngestError: it is derived, erased, wholly lost or another member's, or the ledger has not decided in time.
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
        is_lost = newest in await in_thread(components.fact_store.lost.for_patient, entry.patient, chart.stored)
        is_here = document is not None and newest in chart.versions(first)
        if (document and document.is_erased) or not (is_here or is_lost):
            detail = "this record is erased, or its newest version is another hospital's"
            raise IngestError(IngestErrorKind.INVALID, "request.invalid", detail)
        log.warning("%s withdraws %s", quote_name_for_log(by), first)
        stated = await in_thread(_last_stated, chart, first) or record
        closed_by = newest if await in_thread(components.holds.is_misfiled, newest) else None
        made = None
        if is_lost:
            made = await _withdraw_lost(components, chart, first, right_patient, is_misfiled=is_misfiled)
        elif is_misfiled:
            made = await executor.withdraw_misfiled(chart, first, right_patient)
        elif document and not document.newest.withdrawn:
            about = RecordMetadata(patient=entry.patient, categories=(), withdraws=True)
            made = done[0] if (done := await executor.register_again(chart, first, about)) else None
        closed = tuple[str, ...]()
        if is_misfiled:
            closed = await close_copies(components, chart, stated, right_patient, closed_by=closed_by)
        for copy in closed:
            log.warning("%s closes its copy %s", quote_name_for_log(by), copy)
        # A lookup remembers the records as they were before.
        chart = await in_thread(IngestRecordLookup, components.fact_store, entry.patient)
        copies = await in_thread(chart.current_copies, stated)
        current = tuple(dict.fromkeys((*copies, *await in_thread(components.twins.uncorrected_twins_of, stated))))
    number = executor.version_number(first, newest)
    if made is None:
        result = IngestResult(deposited=UploadedRecord(newest, None, 0), answer="same", first=first, version=number)
    else:
        result = IngestResult(deposited=made, answer="withdrawn", first=first, version=number + 1, amends=newest)
    return replace(result, current_copies=current, closed_copies=closed)


def _last_stated(chart: IngestRecordLookup, record: str) -> bytes | None:
    """Return a record's newest version that is no withdrawal. This blocks."""
    versions = reversed(chart.versions(record).items())
    return next((version for version, each in versions if each.facts and not each.facts.withdrawn), None)


async def _withdraw_lost(
    components: IngestComponents,
    chart: IngestRecordLookup,
    record: str,
    right_patient: bytes | None,
    *,
    is_misfiled: bool,
) -> UploadedRecord:
    """Withdraw a record whose newest version is lost. If that was a withdrawal too, the new one replaces it."""
    executor = IngestExecutor(components)
    versions = chart.ids(record)
    kept = await in_thread(executor.find_substitute, chart, record, versions[-1])
    if kept is not None:
        # The withdrawal copies that version, so it must be blocked if that one is.
        if is_misfiled or await in_thread(components.holds.is_misfiled, kept):
            await executor.block_misfiled(chart, versions, len(versions) + 1, right_patient)
        metadata = RecordMetadata(patient=chart.patient, categories=(), withdraws=True)
        if done := await executor.register_again(chart, record, metadata, content_of=kept):
            return done[0]
    hint = (
        "get it back with caretrace vault verify --fetch, and try again. If no hospital has it, end the alarm: "
        f"copy the lines of its versions from {MISSING_RECORDS} to {LOST_RECORDS}, in the node's home"
    )
    raise IngestError(IngestErrorKind.INVALID, "request.invalid", "this node has lost this record", hint=hint)
