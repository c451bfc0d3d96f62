"""The routes about records.

* Registered records: lists, overviews, releases, patients' requests for corrections, copies and erasures.
* New records: ``NewRecords`` reads the request, and ``node.hospital.records.filing`` stores them.
* A hospital's review of its own records: ``FilingReview`` and ``Mixups``.
"""

import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from dataclasses import replace
from datetime import date
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Annotated, Literal, TypeVar

import msgspec
import trio
from fastapi import Query, Request
from msgspec import UNSET
from starlette.requests import ClientDisconnect
from starlette.responses import Response

from caretrace.answers.record import (
    CategoryCount,
    CopyProgress,
    Correction,
    CorrectionPage,
    Erasure,
    ErasurePage,
    FiledRecord,
    FiledRecords,
    ForgottenRecord,
    MisfiledPage,
    MisfiledRecord,
    MixedUpRecord,
    MixedUpRecords,
    OverviewRecord,
    Record,
    RecordOverview,
    RecordPage,
    RecordReader,
    RecordRelease,
    RightFiling,
    StoredFiling,
    UnreadableRecord,
)
from caretrace.answers.trail import TrailLine
from caretrace.keys.did import encode_did, parse_did
from caretrace.keys.encryption import BlobError, SealError, Words, find_words
from caretrace.operations import record as operations
from caretrace.protocol.codec import Bytes32, Bytes64
from caretrace.protocol.codes import CATEGORIES, RETENTION_BASES, SENSITIVITIES, category_of
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import forget_preimage
from caretrace.protocol.signatures import SignatureError, verify_signature
from caretrace.protocol.transaction import decode_transaction
from node.formats.analysis.identity_keys import NO_FACTS, Facts
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.fhir.elements import FhirError
from node.formats.fhir.relevance import Relevance
from node.formats.fhir.search import FILED_BY
from node.hospital.ehr.gap_messages import FRESH_KINDS, Question
from node.hospital.ehr.unserved import gaps_of_unserved
from node.hospital.member.custodian import outcome_of
from node.hospital.member.threads import in_thread
from node.hospital.records.access import ReleaseError
from node.hospital.records.classification import ReviewedRecord
from node.hospital.records.copies import CopyError
from node.hospital.records.filing import Entry, Filing, FilingResult, Wishes, note_loosening
from node.hospital.records.filing_plan import Delivery, DeliveryError, FilingError, Obstacle, pair_file
from node.hospital.records.labels import LabelError, LabelKeyError
from node.hospital.records.misfiled import Mixup, MixupReview
from node.hospital.records.patient_check import is_about_another
from node.hospital.records.record_identity import How, Pairing
from node.hospital.records.record_search import FOUND_MAX, RelevanceRequest, SearchRequest
from node.hospital.records.uploads import About, DepositError
from node.hospital.services import Services, made_by, mark_own
from node.hospital.vault.errors import VaultError, VaultUnreachableError
from node.ledger.contracts.entries import MEMBERS, PEOPLE, RECORDS, Patient, present_name
from node.ledger.contracts.people import LINKS_MAX
from node.ledger.contracts.policy import UNDATED, show_day
from node.ledger.contracts.record_state import load_versions
from node.ledger.execution.includable import Rejection
from node.ledger.views.record import list_corrections, list_erasures, show_correction, show_erasure, show_record
from node.ledger.views.rendering import LIST_LENGTH_MAX, PAGE_LENGTH_MAX, chain, show_id
from node.ledger.views.trail import audit, show_removal
from node.servers.api import authorization
from node.servers.api.authorization import asker, is_patients, not_yours, seen_records
from node.servers.api.delegates import excluded_caller, is_hidden, limited_caller, withheld
from node.servers.api.ledger import BULK_MIN, Wait, all_refused
from node.servers.api.people import links_of
from node.servers.api.responses import (
    BY_CONTENT,
    RETRY_AFTER_S,
    STATED_BYTES_MAX,
    BeforeNumber,
    Limit,
    PatientDid,
    ProblemError,
    QueryDid,
    RecordId,
    Refusal,
    Reply,
    ShortLimit,
    StatedRecord,
    StatedRecords,
    TypedId,
    hint_of,
    not_found,
    patient_stamp,
    person,
    reply,
    typed,
)
from node.servers.api.routes import (
    BINARY,
    ONE_RECORD,
    OWN_FILES,
    PACKED,
    Reveals,
    Scopes,
    route,
)
from node.servers.api.trail import named, take_turns
from storage.database import HistoryError

T = TypeVar("T")
log = logging.getLogger("caretrace.custody")


# --- Lists of records, and releases -----------------------------------------------------------------------------------

RECORDS_MAX = 1 << 40
RecordsBefore = Annotated[str, Query(max_length=64 * (LINKS_MAX + 1), description="the next of the page before")]
Pass = Annotated[str, Query(alias="pass", max_length=512, description="shows that the patient or a delegate asks")]
_decode_release = msgspec.msgpack.Decoder(tuple[Bytes32, Bytes64]).decode


def _filed_again(record: str) -> Response:
    """Lead from the id that a record had when it was accepted to the one that it has now."""
    detail = f"its registration had expired, and the record is now {record}"
    response = ProblemError(308, "record.not_found", detail, hint="use this id", facts={"record": record}).response()
    response.headers["location"] = record
    return response


class Records:
    """The routes that show what the ledger knows of records, and by which a clinician releases one to its patient."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services
        self._ledger = services.ledger

    @route(operations.LIST_RECORDS.name, reveals=Reveals.RECORDS, people=authorization.readers_of_records)
    async def records(
        self,
        request: Request,
        patient: PatientDid,
        linked: bool = False,
        before: RecordsBefore = "",
        limit: Limit = LIST_LENGTH_MAX,
        overview: Annotated[str, Query(max_length=64, description="counts, summary, or a category")] = "",
        signed_pass: Pass = "",
        export: bool = False,
    ) -> RecordPage | RecordOverview:
        """A patient's records, the newest first, a page at a time.

        ``linked``: also those of other DIDs that the patient told this member of, at most ``limit`` for each DID.
        ``overview``: count all records by category instead, and name only those of a category or of the summary.
        The patient's own look makes hospitals copy her file from their EHRs. ``export``: they compare all of it again.
        Only a record's newest version names more than 64 ``versions``.
        """
        did = person(patient, "patient")
        is_own = is_patients(request, did)
        is_for_patient = is_own or self._has_pass(request, did, signed_pass)
        others = [link.other for link in links_of(self._services, did) if link.other] if linked else []
        patients = list(dict.fromkeys([did, *others]))
        question = Question(fresh=FRESH_KINDS, is_own=is_for_patient, is_export=is_for_patient and export)
        files = [await self._services.gaps.find(each, question) for each in (() if before else patients)]
        gaps, is_seen = [gap for each in files for gap in each.gaps], _seen_by(request, self._services, did)
        for each in () if before else patients:
            gaps += await gaps_of_unserved(self._ledger.state, each, is_seen)
        found = await _page_of_records(self._services, patients, is_seen, before, RECORDS_MAX if overview else limit)
        found.incomplete = gaps or UNSET
        found.ehr_copies = [copy for each in files for copy in each.ehr_copies] or UNSET
        await mark_own(self._services, found.records)
        if not is_for_patient:
            # Attack: notes at the same time in two trails show that both belong to one person. So only one is made.
            await self._services.listings.note(did, asker(request))
        if not overview:
            found.withheld = bool(await limited_caller(request, self._services, did)) or UNSET
            return found
        reader = None if is_own else asker(request)
        shown = await _show_overview(self._services, did, reader, found.records, overview)
        shown.newest = found.records[0].record if found.records else UNSET
        shown.incomplete, shown.ehr_copies = found.incomplete, found.ehr_copies
        return shown

    def _has_pass(self, request: Request, patient: bytes, signed_pass: str) -> bool:
        """Tell whether the patient or a delegate asks on the node's socket, where requests have no signature."""
        logs, member = self._services.patient_logs, self._services.custodian.member
        return bool(signed_pass) and asker(request) is None and logs.patient_of(signed_pass, member) == patient

    @route(operations.RECORD.name, reveals=Reveals.RECORDS, people=authorization.readers_of_record)
    async def record(self, request: Request, record: TypedId) -> Record | Refusal:
        """The ledger's data about a record; practitioners only get it if this member would let them read the record."""
        raw = typed(IdKind.RECORD, record, "record")
        shown = show_record(self._ledger.state, raw)
        if shown is None:
            if (current := await self._services.deposits.current_id(raw)) == raw:
                raise not_found("record", "record.not_found")
            return _filed_again(IdKind.RECORD.id(current))
        if not await seen_records(request, person(shown.patient, "patient"), self._services)(raw):
            raise not_yours()
        if await is_hidden(request, self._services, raw):
            raise withheld()
        await mark_own(self._services, [shown])
        shown.transaction = await made_by(self._services, raw, shown.height)
        return shown

    @route(operations.RELEASE_RECORD.name, reveals=Reveals.NOTHING, people=authorization.signer_of_body, body=PACKED)
    async def release(self, record: RecordId, request: Request) -> RecordRelease:
        """Let a patient read a waiting record. The body is a MessagePack array with a clinician's key and signature."""
        try:
            signing_key, signature = _decode_release(await request.body())
        except msgspec.DecodeError as error:
            raise ProblemError(400, "bytes.malformed", str(error), hint=hint_of("bytes.malformed")) from None
        try:
            await self._services.waiting.release(typed(IdKind.RECORD, record, "record"), signing_key, signature)
        except ReleaseError as error:
            status = {"release.not_waiting": 404, "tx.not_committed": 504}.get(error.code, 403)
            raise ProblemError(status, error.code, str(error), hint=hint_of(error.code)) from None
        return RecordRelease(record=record, released=True)


def _seen_by(request: Request, services: Services, patient: bytes) -> Callable[[bytes], Awaitable[bool]]:
    """Return a function that tells whether a record is in the caller's list of a patient's records."""
    is_permitted = seen_records(request, patient, services)

    async def is_seen(record: bytes) -> bool:
        return await is_permitted(record) and not await is_hidden(request, services, record, patient)

    return is_seen


async def _page_of_records(
    services: Services, patients: Sequence[bytes], is_seen: Callable[[bytes], Awaitable[bool]], before: str, limit: int
) -> RecordPage:
    """Return a page of the records of one patient, who may have several DIDs: at most ``limit`` of each, newest first.

    ``next`` names the last returned record of each DID, separated by commas. It is None after the last page.

    Raises:
        ProblemError: ``before`` names a record that is not in these lists.
    """
    state, shown, goes_on = services.ledger.state, [], False
    last: dict[bytes, bytes] = {}
    for text in before.split(",") if before else ():
        raw = typed(IdKind.RECORD, text, "before")
        entry = RECORDS.get(state, raw)
        if entry is None or entry.patient not in patients or not await is_seen(raw):
            raise not_found("record", "record.not_found")
        last[entry.patient] = raw
    for patient in patients:
        person, told = PEOPLE.get(state, patient), 0
        newest = person.newest_record if isinstance(person, Patient) else None
        for record, _ in chain(newest, partial(RECORDS.get, state), RECORDS_MAX, last.get(patient)):
            # Checking many consents takes time, and consensus runs in the same loop.
            await trio.lowlevel.checkpoint()
            if not await is_seen(record):
                continue
            # Attack: "next" reveals to a practitioner that there are more records, which they may not know of.
            if told == limit:
                goes_on = True
                break
            listed = show_record(state, record, is_in_list=True)
            assert listed is not None, "a chain leads to records that exist"
            shown.append(listed)
            last[patient], told = record, told + 1
    if len(patients) > 1:
        shown.sort(key=attrgetter("height"), reverse=True)
    return RecordPage(
        records=shown, next=",".join(IdKind.RECORD.id(record) for record in last.values()) if goes_on else None
    )


# --- Overviews --------------------------------------------------------------------------------------------------------

SUMMARY_COUNTS = {"allergy": 1000, "medication": 256, "condition": 256, "laboratory": 128, "vital-signs": 32}
SUMMARY_COUNTS |= {"imaging": 8, "procedure": 64, "device": 32, "immunization": 32, "note": 24, "document": 16}
SUMMARY_COUNTS |= {"genetics": 32}  # Inherited diseases are filed there.
"""How many of the newest records of each category a summary opens. Every opened record is a line in the trail."""
_SORTED_TYPES = {"medication": "MedicationRequest", "laboratory": "Observation", "vital-signs": "Observation"}
"""The type of record in each category that custodians can sort by date."""
_WITH_PAPERWORK = ("laboratory", "note", "document")
_WITH_LASTING = ("medication", "condition", "vital-signs", "imaging", "procedure")
"""Custodians are asked about these categories only if the summary cannot open all of their records."""
_UNDATED = 10_000


async def _show_overview(
    services: Services, patient: bytes, reader: bytes | None, records: Sequence[Record], listed: str
) -> RecordOverview:
    """Count a patient's current records by category. They are given as in a list, the newest first.

    ``listed`` is a category or ``summary``. These ``records`` are named, with only what a reader needs to open them.
    The ledger knows only their years. For a practitioner, the ``reader``, the custodians sort them by date,
    and tell their relevance.
    """
    kinds = defaultdict[str, list[Record]](list)
    for each in records:
        if each.newest == each.record and each.servable:
            kinds[each.category].append(each)
    async with trio.open_nursery() as nursery:
        for kind, same in kinds.items():
            same.sort(key=lambda each: -_year(each))
            if reader and kind in _SORTED_TYPES and listed in ("summary", kind) and len(same) > SUMMARY_COUNTS[kind]:
                nursery.start_soon(_sort_by_date, services, patient, reader, kind, same)
    relevances = await _relevances(services, patient, reader, kinds) if reader and listed == "summary" else {}
    summary = [each for kind in SUMMARY_COUNTS for each in _for_summary(kind, kinds.get(kind, []), relevances)]
    return RecordOverview(
        kinds=[
            CategoryCount(
                category=kind,
                count=len(same),
                waiting=sum(bool(each.waits_until) for each in same),
                paperwork=sum(relevances.get(each.record) == "paperwork" for each in same) or UNSET,
            )
            for kind, same in kinds.items()
        ],
        custodians=sorted({each.present_custodian for each in records}),
        has_copies=any({*each.holders} - {each.present_custodian} for each in records if not each.erasure),
        in_summary=len(summary),
        records=[
            OverviewRecord(
                record=each.record,
                custodian=each.custodian,
                category=each.category,
                waits_until=each.waits_until,
                earlier=each.versions[:-1],
            )
            for each in (summary if listed == "summary" else kinds.get(listed, []))
        ],
    )


async def _relevances(
    services: Services, patient: bytes, reader: bytes, kinds: Mapping[str, Sequence[Record]]
) -> dict[str, Relevance]:
    """Ask the custodians for paperwork and lasting facts among the newest ``FOUND_MAX`` records of each category."""
    crowded = [kind for kind in _WITH_LASTING if len(kinds.get(kind, [])) > SUMMARY_COUNTS[kind]]
    checked = (each.record for kind in (*_WITH_PAPERWORK, *crowded) for each in kinds.get(kind, [])[:FOUND_MAX])
    found = dict[str, Relevance]()

    async def ask(records: tuple[bytes, ...]) -> None:
        request = RelevanceRequest(patient, reader, services.ledger.head.header.height, records)
        told = await services.catalogue.relevances(request)
        found.update({IdKind.RECORD.id(raw): each for raw, each in told.items()})

    records = tuple(map(IdKind.RECORD.parse, checked))
    async with trio.open_nursery() as nursery:
        for first in range(0, len(records), FOUND_MAX):
            nursery.start_soon(ask, records[first : first + FOUND_MAX])
    return found


def _for_summary(category: str, same: Sequence[Record], relevances: Mapping[str, Relevance]) -> list[Record]:
    """Return what a summary opens of a category: the newest, as many older lasting facts, and no paperwork."""
    most = SUMMARY_COUNTS[category]
    wanted = [each for each in same[:FOUND_MAX] if relevances.get(each.record) != "paperwork"]
    newest = wanted[:most]
    if category == "laboratory" and same:
        # Results of earlier years are not worth the reads that the questionnaires have saved.
        since = min(map(_year, same[:most]))
        newest = [each for each in newest if _year(each) >= since]
    taken = {each.record for each in newest}
    lasting = (each for each in wanted if each.record not in taken and relevances.get(each.record) == "lasting")
    return [*newest, *islice(lasting, most)]


def _year(record: Record) -> int:
    """Return a record's last year. One without a year may be the newest."""
    return (record.years[-1] if record.years else None) or record.year or _UNDATED


async def _sort_by_date(services: Services, patient: bytes, reader: bytes, category: str, same: list[Record]) -> None:
    """Sort a category's records, which are in order by year, so that a summary gets the newest."""
    kind, most = _SORTED_TYPES[category], SUMMARY_COUNTS[category]
    since = _year(same[most - 1])
    request = SearchRequest(
        patient=patient,
        reader=reader,
        height=services.ledger.head.header.height,
        kind=kind,
        category=category,
        records=(),
        dates=() if since == _UNDATED else ((FILED_BY[kind], f"ge{since:04}"),),
        order=f"-{FILED_BY[kind]}",
        after=None,
        limit=FOUND_MAX,
    )
    # Records of other types have no dates to sort by.
    found = [each for each in (await services.catalogue.select(request)).found if each.kind in (kind, None)]
    places = {IdKind.RECORD.id(each.record): place for place, each in enumerate(found)}
    dated = sorted((each for each in same if each.record in places), key=lambda each: places[each.record])
    # The last quarter is left for records that no custodian has sorted, such as a laboratory's reports.
    first = {each.record for each in dated[: most - most // 4]}
    same.sort(key=lambda each: (each.record not in first, -_year(each), places.get(each.record, -1)))


# --- Corrections ------------------------------------------------------------------------------------------------------

Open = Annotated[bool, Query(alias="open", description="only those without an answer")]


class Corrections:
    """The routes about corrections that patients ask for, and the hospitals' answers. They only read."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services
        self._ledger = services.ledger
        self._custodian = services.custodian

    @route(operations.CORRECTIONS.name, reveals=Reveals.RECORDS, people=authorization.patient_or_readers)
    async def corrections(
        self,
        request: Request,
        patient: QueryDid = "",
        is_open: Open = False,
        before: BeforeNumber | None = None,
        limit: ShortLimit = PAGE_LENGTH_MAX,
    ) -> CorrectionPage:
        """The corrections that a patient has asked for, the newest first, a page at a time.

        Without a patient: the requests to this node's member.
        """
        state = self._ledger.state
        subject = person(patient, "patient") if patient else self._organisation(self._custodian.member)
        listed, following = list_corrections(state, subject, before=before, limit=limit, is_open=is_open)
        listed = [
            each for each in listed if not await is_hidden(request, self._services, IdKind.RECORD.parse(each.record))
        ]
        return CorrectionPage(corrections=[self._with_reasons(each) for each in listed], next=following)

    @route(operations.CORRECTION.name, reveals=Reveals.RECORDS, people=authorization.patient_of_record)
    async def correction(self, request: Request, record: RecordId) -> Correction:
        """What a patient wants corrected in a record, and what the hospital has answered."""
        raw = typed(IdKind.RECORD, record, "record")
        if await is_hidden(request, self._services, raw):
            raise withheld()
        shown = show_correction(self._ledger.state, raw)
        if shown is None:
            raise not_found("request for a correction", "correction.not_found")
        return self._with_reasons(shown)

    def _organisation(self, member: str) -> bytes:
        entry = MEMBERS.get(self._ledger.state, member)
        assert entry is not None, "a custodian is a member, or was one"
        return entry.organisation_key

    def _with_reasons(self, shown: Correction) -> Correction:
        """Add the reasons that were sealed to this node's member; None if there are none, or their blocks are gone."""
        patient = parse_did(shown.patient)
        shown.reason = self._opened(shown.transaction, patient, parse_did(shown.requested_by))
        shown.refusal_reason = self._opened(shown.refusal, patient, self._organisation(shown.custodian))
        return shown

    def _opened(self, transaction: str | None, patient: bytes, speaker: bytes) -> str | None:
        if transaction is None:
            return None
        try:
            place = self._ledger.locate(bytes.fromhex(transaction))
        except HistoryError:
            return None  # Its block is not stored here. The request stands in the state.
        assert place is not None, "whatever stands in state came by a transaction"
        height, index = place
        sealed = decode_transaction(self._ledger.block(height).envelopes[index]).arguments.words
        return find_words(self._custodian.encryption_secrets, sealed, Words(self._custodian.chain_id, patient, speaker))


# --- Copies and erasures ----------------------------------------------------------------------------------------------

ERASURES_PER_PAGE_MAX = 100

Anew = Annotated[bool, Query(description="fetch it again, to replace a damaged copy")]
From = Annotated[int, Query(alias="from", ge=0, le=1 << 62, description="the next of the page before")]
_decode_signature = msgspec.msgpack.Decoder(Bytes64).decode


class Holders:
    """The routes about copies and erasure."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services
        self._ledger = services.ledger
        self._member = services.custodian.member
        self._copies = services.copies

    @route(operations.FORGET_RECORD.name, reveals=Reveals.NOTHING, people=authorization.signer_of_body, body=PACKED)
    async def forget(self, record: RecordId, request: Request) -> ForgottenRecord:
        """Remove the digests by which this member recognises an erased version. An import can then add it again.

        The body is the patient's signature, as MessagePack bytes.
        """
        raw, known = typed(IdKind.RECORD, record, "record"), self._services.known
        entry = RECORDS.get(self._ledger.state, raw)
        patient = PEOPLE.get(self._ledger.state, entry.patient) if entry else None
        if entry is None or patient is None:
            raise not_found("record", "record.not_found")
        try:
            signature = _decode_signature(await request.body())
            verify_signature(patient.signing_key, forget_preimage(self._services.custodian.chain_id, raw), signature)
        except (msgspec.DecodeError, SignatureError):
            raise ProblemError(403, "http.not_yours", "the patient has not signed this request") from None
        if (custodian := present_name(entry.custodian, self._ledger.state)) != self._member:
            detail = f"only {custodian} has digests of this record; send the request to its node"
            raise ProblemError(409, "access.not_custodian", detail)
        if not known.is_erased(raw):
            raise ProblemError(409, "record.not_erased", "the patient has not asked for the erasure of this record")
        async with self._services.turns.wait(entry.patient):
            await in_thread(known.forget, raw, entry.patient)
        log.info("the facts of record %s are forgotten, as its patient wants", raw.hex())
        return ForgottenRecord(record=record, forgotten=True)

    @route(operations.COPY_RECORD.name, reveals=Reveals.NOTHING)
    async def copy(self, record: RecordId, anew: Anew = False) -> CopyProgress:
        """Continue to fetch a copy for this node's member. With ``anew``, replace a damaged copy.

        The answer comes after a moment, with the number of ``fetched`` ``bytes``. Repeat the request until all are
        fetched.
        """
        try:
            size_bytes, come_bytes = await self._copies.fetch(typed(IdKind.RECORD, record, "record"), anew=anew)
        except CopyError as error:
            status = 503 if error.code == "custodian.unreachable" else 403
            raise ProblemError(status, error.code, str(error), hint=hint_of(error.code)) from None
        return CopyProgress(record=record, member=self._member, bytes=size_bytes, fetched=come_bytes)

    @route(operations.ERASURES.name, reveals=Reveals.RECORDS)
    async def erasures(self, first: From = 0) -> ErasurePage:
        """The records that this node's member still has to erase.

        It includes those that a law makes it keep for a time.
        """
        found = list_erasures(self._ledger.state, self._member, first, ERASURES_PER_PAGE_MAX)
        following = first + ERASURES_PER_PAGE_MAX if len(found) == ERASURES_PER_PAGE_MAX else None
        return ErasurePage(erasures=found, next=following, height=self._ledger.head.header.height)

    @route(operations.ERASURE.name, reveals=Reveals.RECORDS, people=authorization.patient_of_record)
    async def erasure(self, request: Request, record: RecordId) -> Erasure:
        """Each holder's answer to an erasure, the missing answers, and the people who had read the record."""
        raw = typed(IdKind.RECORD, record, "record")
        shown = show_erasure(self._ledger.state, raw)
        if shown is None:
            raise not_found("record", "record.not_found")
        if await is_hidden(request, self._services, raw):
            raise withheld()
        is_excluded = excluded_caller(request, self._services, person(shown.patient, "patient"))
        height, readers = self._ledger.head.header.height, []
        for holder in shown.holders:
            is_gone = holder.member in shown.never_answered
            holder.removed = show_removal(self._ledger, holder.member, height) if is_gone else None
        for number, line in enumerate(audit(self._ledger, raw, height)):
            await take_turns(number)
            if line.action == "read" and line.served and not (is_excluded and line.study):
                readers.append(_show_reader(named(self._services, line, line.actor, line.member)))
        shown.readers, shown.height = readers, height
        return shown


def _show_reader(line: TrailLine) -> RecordReader:
    assert line.served_time, "the record was served"
    assert line.served_transaction, "the record was served"
    return RecordReader(
        time=line.served_time,
        reader=line.actor,
        member=line.member,
        purpose=line.purpose,
        transaction=line.served_transaction,
        reader_name=line.actor_name,
        reader_role=line.actor_role,
        hospital=line.hospital,
        ask=line.ask,
    )


# --- Adding records ---------------------------------------------------------------------------------------------------

PAIRINGS = "/v1/record-pairings"
PAIRINGS_BYTES_MAX = 64 << 20
DEPOSITS_MAX = 8
IMPORT = "import"
"""The system of everything that the operator sends, unless the request names another."""

Amends = Annotated[str, Query(max_length=64, description="the record (r-…) that this one corrects")]
Codes = Annotated[
    str,
    Query(max_length=256, description="a category, several with commas, or auto: by the content, which implies once"),
]
Day = Annotated[
    str, Query(alias="date", max_length=21, description="clinical day, YYYY-MM-DD, or the first and the last, with /")
]
Guessed = Annotated[tuple[str, ...], Query(max_length=16, description="categories and sensitivities that are guesses")]
NotAbout = Annotated[
    tuple[str, ...],
    Query(max_length=16, description="sensitivities, or genetics, that were guessed wrongly of the corrected record"),
]
Once = Annotated[bool, Query(description="only if no record of the patient here has this content")]
Source = Annotated[str, Query(max_length=4096, description="what other entries of the same file call it")]
UnlessNamed = Annotated[bool, Query(description="only if no record of the patient is called source")]
Several = Annotated[bool, Query(description="the body is an array of contents")]
Sensitivities = Annotated[tuple[str, ...], Query(max_length=16, description="HL7 sensitivity codes")]
Url = Annotated[str, Query(max_length=4096, description="its fullUrl")]
Put = Annotated[Literal["", "id", "identifier"], Query(description="it updates the record with its id, or with target")]
Target = Annotated[str, Query(max_length=4096, description="the identifier that an update names, as SYSTEM|VALUE")]
Chosen = Annotated[str, Query(max_length=64, description="the record (r-…) that it is a version of")]
New = Annotated[bool, Query(description="it is a new record, although it resembles another")]
IfVersion = Annotated[int, Query(ge=0, le=1 << 32, description="only if its record has this many versions")]
System = Annotated[str, Query(max_length=128, description="the system that it comes from; programs cannot choose")]
GoOn = Annotated[bool, Query(description="with several: store the others if some are unclear or erased")]
DryRun = Annotated[bool, Query(description="with several: decide, and store nothing")]
Again = Annotated[tuple[str, ...], Query(max_length=64, description="erased records (r-…) that must be added again")]
Basis = Annotated[str, Query(max_length=32, description="the law that requires again")]
By = Annotated[str, Query(max_length=128, description="the person who decides this, for the hospital's own log")]
Stamp = Annotated[
    str, Query(max_length=160, description="from the gateway, for patient: 412 if the patient's numbers have changed")
]
NamedBy = Annotated[
    tuple[str, ...], Query(max_length=64, description="the hospital's numbers by which the sender knows the patient")
]


class Pairings(msgspec.Struct):
    """What the rest of its file tells about each resource, in their order. Send each back with its content."""

    pairings: Sequence[Pairing]


class NewRecords:
    """The routes that add records."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services
        self._deposits = trio.CapacityLimiter(DEPOSITS_MAX)
        self._filing = Filing(services.filing)

    @route(
        operations.FILE_RECORDS.name,
        reveals=Reveals.RECORDS,
        programs=Scopes("cu", "record"),
        view=OWN_FILES,
        body=BINARY.up_to(ONE_RECORD),
        status=202,
        other_statuses=[200],
    )
    async def add(
        self,
        request: Request,
        patient: PatientDid = "",
        category: Codes = "",
        sensitivity: Sensitivities = (),
        day: Day = "",
        amends: Amends = "",
        once: Once = False,
        source: Source = "",
        unless_named: UnlessNamed = False,
        guessed: Guessed = (),
        not_about: NotAbout = (),
        several: Several = False,
        url: Url = "",
        put: Put = "",
        target: Target = "",
        record: Chosen = "",
        new: New = False,
        if_version: IfVersion = 0,
        system: System = "",
        go_on: GoOn = False,
        dry_run: DryRun = False,
        again: Again = (),
        basis: Basis = "",
        by: By = "",
        number: NamedBy = (),
        stamp: Stamp = "",
        wait: Wait = 0,
    ) -> Reply[FiledRecord] | Reply[FiledRecords]:
        """Store the body in this member's vault, and register it as a record of the patient.

        With ``amends``, it corrects that record, and keeps its patient, labels, categories and days. With ``once``, the
        node compares it with the patient's records. ``answer`` then says what it is: ``different``, ``corrected``,
        ``withdrawn``, ``moved``, ``same`` or ``older``. If nothing was stored, there is no ``transaction``. If it is
        unclear or erased, the node answers 409. ``unless_named`` stores nothing if a record has the name ``source``.
        Without ``once``, it is a new record that is as strict as those with the same content; 409 if they are erased.

        With ``several``, the body is a MessagePack array of up to 50 contents of the patient, of at most 16 MiB. Each
        is a map, and is added as with ``once``. One transaction registers all new ones, or none. A map has ``content``
        and ``category``, and may have ``sensitivity``, ``guessed``, ``date``, ``source``, ``unless_named``, and a
        ``name`` for later entries. Corrections, and calls above 12 KiB, take more transactions.
        """
        system, wishes = (
            _system(request, system),
            self._wishes(request, Wishes(go_on, dry_run, again, basis, by, number)),
        )
        patient = await self._stamped(stamp, number) if stamp else patient
        if several:
            return await self._add_several(request, patient, system, wishes, wait)
        if dry_run or go_on:
            raise ProblemError(400, "request.invalid", "dry_run and go_on require several", field="several")
        about = replace(self._about(patient, category, sensitivity, _read_days(day), amends), guessed=guessed)
        about = _loosened(request, about, not_about) if amends else about
        said = StatedRecord(content=b"", category=category, source=source, unless_named=unless_named, url=url, put=put)
        said = msgspec.structs.replace(said, target=target, record=record, new=new, if_version=if_version)
        once = once or unless_named or category == BY_CONTENT or bool(put or record or if_version)
        filed = await self._take(request, _entry(said, about, system), wishes, once=once)
        note_loosening(by, amends, about.not_about, about.overrides)
        return _filed_reply(filed, await self._status(filed, wait))

    async def _stamped(self, stamp: str, named_by: Sequence[str]) -> str:
        """Return the DID in a ``patient_stamp`` that is still right."""
        did, numbers = stamp.partition("/")[0], self._services.patient_numbers
        known = await numbers.find_patient(did=person(did, "patient"))
        is_same = known is not None and stamp == patient_stamp(did, known.id, known.numbers)
        if not is_same or not all(map(numbers.may_identify, named_by)):
            detail, hint = "the patient's numbers have changed", "look the patient up again"
            raise ProblemError(412, "patient.unknown", detail, field="patient", hint=hint)
        return did

    async def _add_several(
        self, request: Request, patient: str, system: str, wishes: Wishes, wait_s: float
    ) -> Reply[FiledRecords]:
        if wait_s:
            raise ProblemError(400, "request.invalid", "wait is for a single content", field="wait")
        stated: list[StatedRecord] = await _read_msgpack(request, StatedRecords, STATED_BYTES_MAX)
        if len(stated) >= BULK_MIN and not wishes.is_dry and (busy := self._services.refusal_of_bulk(())):
            raise all_refused(busy)
        entries = [_entry(each, self._stated(patient, each), system) for each in stated]
        with custody_problems():
            async with self._deposits:
                made = await self._filing.deliver(entries, wishes)
        return _filed_together_reply(made)

    async def _status(self, filed: FilingResult, wait_s: float) -> str:
        """Wait for the transaction of a record, and return its outcome; empty if there is none by then."""
        transaction = filed.deposited.transaction if filed.deposited and wait_s else None
        outcome = transaction and await outcome_of(self._services.ledger, self._services.commits, transaction, wait_s)
        return outcome.code if outcome else ""

    @route(
        operations.PAIR_RECORDS.name,
        reveals=Reveals.RECORDS,
        programs=Scopes("cu", "record"),
        body=PACKED.up_to(PAIRINGS_BYTES_MAX),
    )
    async def pair(self, request: Request, patient: PatientDid, system: System = "") -> Pairings:
        """Compare a whole file with the patient's records, before it is sent in several requests. This stores nothing.

        The body is a MessagePack array with the facts of each resource (``node.formats.analysis.identity_keys``). The
        answer has the ``pairing`` for each of them.
        """
        file, system = await _read_msgpack(request, list[Facts], PAIRINGS_BYTES_MAX), _system(request, system)
        file = [
            msgspec.structs.replace(each, address=msgspec.structs.replace(each.address, system=system)) for each in file
        ]
        return Pairings(pairings=await in_thread(pair_file, self._services.known, person(patient, "patient"), file))

    async def _take(self, request: Request, entry: Entry, wishes: Wishes, *, once: bool) -> FilingResult:
        try:
            with custody_problems():
                async with self._deposits, aclosing(request.stream()) as stream:
                    return await self._filing.take(stream, entry, wishes, once=once)
        except ClientDisconnect:
            raise ProblemError(
                400, "http.body_cut_short", "the client disconnected before it had sent the whole body"
            ) from None

    def _wishes(self, request: Request, wishes: Wishes) -> Wishes:
        if not wishes.again:
            return wishes
        _require_person(request, "again")
        if not wishes.by or wishes.basis not in RETENTION_BASES:
            detail = f"again requires by, and a basis: {', '.join(RETENTION_BASES)}"
            raise ProblemError(400, "request.invalid", detail, field="basis" if wishes.by else "by")
        return wishes._replace(
            again=tuple(self._services.known.first_of(typed(IdKind.RECORD, each, "again")) for each in wishes.again)
        )

    def _stated(self, patient: str, stated: StatedRecord) -> About:
        about = self._about(patient, stated.category, stated.sensitivity, _read_days(stated.date), "")
        return replace(about, guessed=stated.guessed)

    def _about(self, patient: str, category: str, labels: tuple[str, ...], days: tuple[int, int], amends: str) -> About:
        raw = typed(IdKind.RECORD, amends, "amends") if amends else None
        before = None if raw is None else RECORDS.get(self._services.ledger.state, raw)
        if raw is not None and before is None:
            raise not_found("record", "record.not_found")
        is_stated = category != BY_CONTENT if before is None else bool(category)
        names = tuple(category_of(code) for code in category.split(",")) if is_stated else ()
        known = tuple(name for name in names if name is not None)
        if len(known) != len(names):
            detail = f"one of {', '.join(CATEGORIES)}, or a code of one"
            raise ProblemError(400, "category.unknown", detail, field="category")
        did = person(patient, "patient") if before is None else before.patient
        return About(patient=did, categories=known, sensitivities=labels, days=days, amends=raw)


def _entry(stated: StatedRecord, about: About, system: str) -> Entry:
    if stated.record:
        typed(IdKind.RECORD, stated.record, "record")
    if (stated.put == "identifier") != bool(stated.target):
        raise ProblemError(400, "request.invalid", "put=identifier and target require each other", field="target")
    how = How(put=stated.put, target=stated.target, record=stated.record, is_new=stated.new)
    delivery = Delivery(
        content=stated.content,
        resource=None,
        facts=NO_FACTS,
        about=about,
        how=how,
        pairing=stated.pairing,
        source=stated.source,
        name=stated.name,
        unless_named=stated.unless_named,
        if_version=stated.if_version,
        links=stated.links,
        is_unclassified=stated.category == BY_CONTENT,
    )
    return Entry(delivery, system, stated.url)


def _system(request: Request, stated: str) -> str:
    """Return the system that a request comes from. For a program with a token, that is its client id."""
    login = request.scope.get("login")
    return str(login.client) if login else stated or IMPORT


def _loosened(request: Request, about: About, not_about: tuple[str, ...]) -> About:
    """Let a person's correction remove labels, and replace categories and days. A program can only add to them."""
    _require_topics(not_about)
    if not_about:
        _require_person(request, "not_about")
    stated = {"category": about.categories, "date": about.days != UNDATED}
    overrides = () if "login" in request.scope else tuple(name for name, value in stated.items() if value)
    return replace(about, not_about=not_about, overrides=overrides)


def _require_person(request: Request, field: str) -> None:
    """Refuse a program that wants to make a record less strict.

    Raises:
        ProblemError: the request came with an access token.
    """
    if "login" in request.scope:
        detail = f"programs may not use {field}; a person has to decide this at the node"
        raise ProblemError(403, "http.operator_only", detail, field=field)


async def _read_msgpack(request: Request, kind: type[T], bytes_max: int) -> T:
    body = bytearray()
    async with aclosing(request.stream()) as stream:
        async for part in stream:
            body += part
            if len(body) > bytes_max:
                raise ProblemError(413, "http.body_too_large", f"this body has at most {bytes_max} bytes")
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProblemError(400, "bytes.malformed", str(error), hint=hint_of("bytes.malformed")) from None


def _require_topics(names: Sequence[str]) -> None:
    """Check that a record's text can suggest these topics.

    Raises:
        ProblemError: the topic does not exist; the message lists all topics.
    """
    if not {*SENSITIVITIES, GENETICS} >= {*names}:
        detail = f"one of {GENETICS}, {', '.join(SENSITIVITIES)}"
        raise ProblemError(400, "sensitivity.unknown", detail, field="not_about")


def _read_days(text: str) -> tuple[int, int]:
    if not text:
        return UNDATED
    try:
        days = [date.fromisoformat(day) for day in text.split("/")]
    except ValueError:
        raise ProblemError(400, "request.invalid", "this is not a date of the form YYYY-MM-DD", field="date") from None
    if len(days) > 2 or days != sorted(days):
        raise ProblemError(400, "request.invalid", "give one day, or the first and the last", field="date")
    first, last = (day.year * 10_000 + day.month * 100 + day.day for day in (days[0], days[-1]))
    return first, last


# --- Answers and refusals when records are added ----------------------------------------------------------------------

UNDECIDED_AGAIN_S = 30
_DELIVERY_STATUSES = {"record.not_found": 404, "record.outdated": 412, "tx.not_committed": 504}
_OBSTACLES = {
    Obstacle.INVALID: (400, None),
    Obstacle.UNKNOWN: (404, None),
    Obstacle.CONFLICT: (409, None),
    Obstacle.AMBIGUOUS: (412, None),
    Obstacle.TOO_LARGE: (413, None),
    Obstacle.BUSY: (429, RETRY_AFTER_S),
    Obstacle.TIMED_OUT: (504, UNDECIDED_AGAIN_S),
}
"""The status of each obstacle, and after how many seconds the client may try again."""


def _filed_reply(filed: FilingResult, status: str = "") -> Reply[FiledRecord]:
    """Answer with the record's id, the record that it corrects, and its transaction, unless it existed before."""
    shown = _show_filed(filed)
    shown.status = status or UNSET
    return reply(shown, 202 if shown.transaction else 200)


def _filed_together_reply(filed: Sequence[FilingResult]) -> Reply[FiledRecords]:
    """Answer the same for several contents, in their order."""
    shown = [_show_filed(each) for each in filed]
    return reply(FiledRecords(records=shown), 202 if any(each.transaction for each in shown) else 200)


def _show_filed(filed: FilingResult) -> FiledRecord:
    shown = FiledRecord(
        answer=filed.answer,
        why=filed.why,
        guesses=list(filed.guesses),
        amends=show_id("record", filed.amends) or UNSET,
        moved_from=filed.moved_from or UNSET,
        candidates=list(filed.candidates) or UNSET,
    )
    if made := filed.deposited:
        shown.record, shown.bytes = show_id("record", made.record), made.size_bytes
        shown.first, shown.version, shown.inherited = filed.first, filed.version, list(filed.inherited)
        shown.transaction = made.transaction.hex() if made.transaction else UNSET
    return shown


async def answer_filing_error(request: Request, error: Exception) -> Response:
    """Answer that records are not filed."""
    assert isinstance(error, FilingError)
    status, again_s = _OBSTACLES[error.obstacle]
    problem = ProblemError(
        status, error.code, str(error), field=error.field, hint=error.hint, retry_after_s=again_s, facts=error.facts
    )
    return problem.response(request.url.path)


@contextmanager
def custody_problems() -> Iterator[None]:
    """Convert the errors of custody into HTTP problems.

    Raises:
        ProblemError: the record is refused.
    """
    try:
        yield
    except FhirError as error:
        raise ProblemError(400, error.code, str(error), field=error.field) from None
    except DeliveryError as error:
        again_s = UNDECIDED_AGAIN_S if error.code == "tx.not_committed" else None
        facts = {"entry": error.place}
        raise ProblemError(
            _DELIVERY_STATUSES[error.code], error.code, str(error), retry_after_s=again_s, facts=facts
        ) from None
    except DepositError as error:
        if error.code == "mempool.full":
            raise all_refused(Rejection(error.code, str(error))) from None
        raise ProblemError(400, error.code, str(error), hint=hint_of(error.code)) from None
    except LabelError as error:
        raise ProblemError(400, error.code, str(error), field="sensitivity") from None
    except LabelKeyError as error:
        raise _label_problem(error) from None


def _label_problem(error: LabelKeyError) -> ProblemError:
    status = {"labels.not_permitted": 403, "labels.unreachable": 503}.get(error.code, 409)
    retry_after_s = RETRY_AFTER_S if status == 503 else None
    return ProblemError(status, error.code, str(error), hint=hint_of(error.code), retry_after_s=retry_after_s)


# --- Misfiled records -------------------------------------------------------------------------------------------------
# Their filing does not match their content. The operator lists them, and corrects them one by one.

PAGE_RECORDS = 500
PAGE_S = 2.0
"""Time after which a page ends, wherever it is."""

After = Annotated[str, Query(max_length=64, description="the next of the page before")]
Unstated = Annotated[
    tuple[str, ...], Query(max_length=32, description="a category that nobody stated, which is not kept")
]


class FilingReview:
    """The routes for a hospital's review of its filed records."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services
        self._filing = Filing(services.filing)

    @route(operations.MISFILED_RECORDS.name, reveals=Reveals.RECORDS)
    async def list_records(self, after: After = "", unstated: Unstated = ()) -> MisfiledPage:
        """The next records of this member with a wrong filing, entered in error, or about another patient.

        A page ends after 2 s.
        """
        _require_categories(unstated)
        raw = typed(IdKind.RECORD, after, "after") if after else None
        records = await in_thread(lambda: list(islice(self._services.held.after(raw), PAGE_RECORDS)))
        found, unreadable, checked, end_s = [], [], 0, trio.current_time() + PAGE_S
        for record in records:
            checked += 1
            try:
                found += await self._found(record, unstated)
            except VaultUnreachableError:
                raise
            except (BlobError, SealError, VaultError, FhirError) as error:
                unreadable.append(UnreadableRecord(record=show_id("record", record), code=error.code, why=str(error)))
            if trio.current_time() > end_s:
                break
        is_last = checked == len(records) < PAGE_RECORDS
        following = None if is_last else show_id("record", records[checked - 1])
        entries = (RECORDS.get(self._services.ledger.state, each) for each in records[:checked])
        patients = sorted({encode_did(each.patient) for each in entries if each})
        return MisfiledPage(checked=checked, records=found, unreadable=unreadable, patients=patients, next=following)

    @route(operations.REFILE.name, reveals=Reveals.RECORDS, status=202, other_statuses=[200])
    async def refile(
        self, record: RecordId, unstated: Unstated = (), not_about: NotAbout = (), by: By = ""
    ) -> Reply[FiledRecord]:
        """Replace a record by one with the same content and the right filing; does nothing if it is already right."""
        _require_categories(unstated)
        _require_topics(not_about)
        raw = typed(IdKind.RECORD, record, "record")
        if RECORDS.get(self._services.ledger.state, raw) is None:
            raise not_found("record", "record.not_found")
        with custody_problems():
            return _filed_reply(await self._filing.refile(raw, unstated, not_about, by))

    async def _found(self, record: bytes, unstated: tuple[str, ...]) -> list[MisfiledRecord]:
        """Return what is wrong with a record; None if nothing is."""
        reviewed = await in_thread(self._services.misfiled.review, record, unstated)
        if reviewed is None:
            return []
        # The review of mixups, which comes next, passes a stay's labels on.
        await in_thread(self._services.known.add_stays, record, reviewed.resource)
        is_anothers = await is_about_another(self._services.patient_numbers, reviewed.entry.patient, reviewed.resource)
        if not (reviewed.wrong or reviewed.is_withdrawn or is_anothers):
            return []
        versions = load_versions(self._services.ledger.state, record)
        corrections = {record: versions[-2]} if len(versions) > 1 else {}
        if not reviewed.wrong and await self._services.known.withdrawals(corrections):
            return []  # It withdraws its record, so nothing is left to do.
        return [_show_misfiled(record, reviewed, is_anothers=is_anothers)]


def _show_misfiled(record: bytes, reviewed: ReviewedRecord, *, is_anothers: bool) -> MisfiledRecord:
    stored, right = reviewed.stored, reviewed.right
    return MisfiledRecord(
        record=show_id("record", record),
        patient=encode_did(reviewed.entry.patient),
        type=str(reviewed.resource["resourceType"]),
        wrong=list(reviewed.wrong),
        filed=StoredFiling(categories=list(stored.categories), date=_show_days(stored.days)),
        right=RightFiling(
            categories=list(right.categories), date=_show_days(right.days), sensitivities=list(right.sensitivities)
        ),
        guesses=list(reviewed.guesses),
        entered_in_error=reviewed.is_withdrawn,
        another_patient=is_anothers,
    )


def _show_days(days: tuple[int, int]) -> str | None:
    """Write a day, or the first and the last with a slash between them; None if it is unknown."""
    if days == UNDATED:
        return None
    return "/".join(str(show_day(day)) for day in dict.fromkeys(days))


def _require_categories(names: tuple[str, ...]) -> None:
    if not CATEGORIES.keys() >= {*names}:
        raise ProblemError(400, "category.unknown", f"one of {', '.join(CATEGORIES)}", field="unstated")


# --- Mixed-up records -------------------------------------------------------------------------------------------------
# Doubles, wrongly replaced results and lost labels among a patient's records.

Split = Annotated[tuple[str, ...], Query(max_length=256, description="records (r-…) whose versions are several")]
Join = Annotated[
    tuple[str, ...], Query(max_length=256, description="possible doubles (r-…) that a person has confirmed")
]


class Mixups:
    """The routes for a review of how a patient's records belong together."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._review = MixupReview(services.filing)

    @route(operations.MIXED_UP_RECORDS.name, reveals=Reveals.RECORDS)
    async def list_records(self, patient: PatientDid) -> MixedUpRecords:
        """A patient's records here that are doubled, merged or wrongly replaced, or lack labels or their medicine."""
        found = await self._review.find(person(patient, "patient"))
        return MixedUpRecords(records=[_show_mixup(each, is_corrected=False) for each in found])

    @route(operations.REPAIR_MIXUPS.name, reveals=Reveals.RECORDS)
    async def correct(self, patient: PatientDid, join: Join = (), split: Split = (), by: By = "") -> MixedUpRecords:
        """Correct those that are ``sure``, and those in ``join`` and ``split``. This waits for the commits."""
        did = person(patient, "patient")
        doubles = [typed(IdKind.RECORD, each, "join") for each in join]
        merged = [typed(IdKind.RECORD, each, "split") for each in split]
        with custody_problems():
            found = await self._review.correct(did, doubles, merged, by)
        return MixedUpRecords(records=[_show_mixup(each, is_corrected=is_corrected) for each, is_corrected in found])


def _show_mixup(mixup: Mixup, *, is_corrected: bool) -> MixedUpRecord:
    return MixedUpRecord(
        record=mixup.record,
        kind=mixup.kind,
        other=mixup.other or None,
        why=mixup.why,
        labels=list(mixup.labels),
        sure=mixup.is_sure,
        corrected=is_corrected,
    )
