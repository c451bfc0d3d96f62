"""The routes that list a patient's records, summarise them by category, and release delayed records.

Related routes are in ``record_ingest``, ``record_corrections``, ``record_erasure`` and ``record_review``.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Annotated

import msgspec
import trio
from fastapi import Query, Request
from msgspec import UNSET
from starlette.responses import Response

from caretrace.answers.record import CategoryCount, OverviewRecord, Record, RecordOverview, RecordPage, RecordRelease
from caretrace.operations import record as operations
from caretrace.protocol.codec import Bytes32, Bytes64
from caretrace.protocol.ids import IdKind
from node.formats.fhir.relevance import Relevance
from node.formats.fhir.search import FILED_BY
from node.hospital.ehr.gap_messages import FRESH_KINDS, SyncCoverageQuery
from node.hospital.ehr.gaps import ChartCompleteness
from node.hospital.ehr.unserved import gaps_of_departed_members
from node.hospital.member.batching import run_both, run_concurrently
from node.hospital.records.release.delayed_release import DelayedReleaseError
from node.hospital.records.search.conversion_status import ConversionStatus
from node.hospital.records.search.record_search import FOUND_MAX, RecordRelevanceRequest, RecordSearchRequest
from node.hospital.services import NodeServices, add_custodian_fields, find_creating_transaction
from node.ledger.contracts.entries import PEOPLE, RECORDS, Patient
from node.ledger.contracts.people import LINKS_MAX
from node.ledger.contracts.record import CORRECTIONS
from node.ledger.contracts.record_state import require_record
from node.ledger.views.record import show_record
from node.ledger.views.rendering import LIST_LENGTH_MAX, walk_linked_list
from node.servers.api import authorization
from node.servers.api.authorization import (
    RecordFilter,
    caller_did,
    caller_may_read_for_patient,
    not_a_party_error,
    record_visibility_filter,
)
from node.servers.api.delegates import (
    caller_as_restricted_delegate,
    hidden_from_delegate_error,
    is_record_hidden_from_delegate,
)
from node.servers.api.people import list_patient_links
from node.servers.api.responses import (
    Limit,
    PatientDid,
    ProblemError,
    RecordId,
    Refusal,
    TypedId,
    hint_for_code,
    not_found_error,
    parse_did_param,
    parse_id_param,
)
from node.servers.api.routes import PACKED, DisclosureLevel, route

# --- Lists of records, and releases -----------------------------------------------------------------------------------

RECORDS_MAX = 1 << 40
RECORDS_PER_TURN = 128
"""A list pauses after so many records, because consensus runs in the same loop."""
RecordsBefore = Annotated[str, Query(max_length=64 * (LINKS_MAX + 1), description="`next` from the previous page")]
Pass = Annotated[str, Query(alias="pass", max_length=512, description="shows that the patient or a delegate asks")]
_decode_release = msgspec.msgpack.Decoder(tuple[Bytes32, Bytes64]).decode


def _redirect_to_new_id(record: str) -> Response:
    """Redirect from the id that a record had when it was accepted to the one that it has now."""
    detail = f"its registration had expired, and the record is now {record}"
    response = ProblemError(308, "record.not_found", detail, hint="use this id", facts={"record": record}).response()
    response.headers["location"] = record
    return response


class RecordRoutes:
    """The routes that show what the ledger knows of records, and by which a clinician releases one to its patient."""

    def __init__(self, services: NodeServices) -> None:
        """Use a node's components."""
        self._services = services
        self._ledger = services.ledger

    @route(operations.LIST_RECORDS.name, reveals=DisclosureLevel.RECORDS, people=authorization.allow_chart_readers)
    async def records(
        self,
        request: Request,
        patient: PatientDid,
        linked: bool = False,
        before: RecordsBefore = "",
        limit: Limit = LIST_LENGTH_MAX,
        overview: Annotated[str, Query(max_length=64, description="counts, summary, early, or a category")] = "",
        signed_pass: Pass = "",
        export: bool = False,
    ) -> RecordPage | RecordOverview:
        """A patient's records, the newest first, a page at a time.

        ``linked``: also those of other DIDs that the patient told this member of, at most ``limit`` for each DID.
        ``overview``: count all records by category instead, and name only those of a category or of the summary.
        ``early`` names the summary's safety records that can be read at the same time as the allergies. There are none
        if a consent counts reads, because the allergies must get those.
        The patient's own request makes hospitals synchronise the chart from their EHRs; in full with ``export``.
        Only a record's newest version names more than 64 ``versions``.
        """
        did = parse_did_param(patient, "patient")
        is_own = caller_may_read_for_patient(request, did)
        is_for_patient = is_own or self._has_pass(request, did, signed_pass)
        others = [link.other for link in list_patient_links(self._services, did) if link.other] if linked else []
        patients = list(dict.fromkeys([did, *others]))
        query = SyncCoverageQuery(fresh=FRESH_KINDS, is_own=is_for_patient, is_export=is_for_patient and export)
        if not is_for_patient:
            # Attack: simultaneous entries in two trails show that both belong to one person. So only one is logged.
            await self._services.listing_logger.log_listing(did, caller_did(request))
        reader = None if is_own else caller_did(request)
        unlisted = () if before else patients
        charts, conversions = await self._find_gaps_and_conversions(unlisted, query, did, reader, overview)
        gaps = [gap for each in charts for gap in each.gaps]
        select = _seen_by(request, self._services, did)
        for each in unlisted:
            gaps += await gaps_of_departed_members(self._ledger.state, each, partial(_is_selected, select))
        found = await _page_of_records(self._services, patients, select, before, RECORDS_MAX if overview else limit)
        found.incomplete = gaps or UNSET
        found.ehr_copies = [copy for each in charts for copy in each.ehr_copies] or UNSET
        await add_custodian_fields(self._services, found.records)
        if not overview:
            found.withheld = bool(await caller_as_restricted_delegate(request, self._services, did)) or UNSET
            return found
        shown = await _show_overview(self._services, did, reader, found.records, overview, conversions)
        shown.newest = found.records[0].record if found.records else UNSET
        shown.incomplete = found.incomplete
        shown.ehr_copies = found.ehr_copies
        context: authorization.AuthorizationContext | None = request.scope.get("asked")
        if context and not is_own and (access := context.treatment(did)):
            shown.scope = UNSET if access.scope is None else sorted(access.scope)
            if overview == "early" and any(
                access.is_counted(IdKind.RECORD.parse(each.record)) for each in shown.records
            ):
                shown.records = []
        return shown

    async def _find_gaps_and_conversions(
        self, charts: Sequence[bytes], query: SyncCoverageQuery, patient: bytes, reader: bytes | None, overview: str
    ) -> tuple[list[ChartCompleteness], ConversionStatus]:
        """Ask for the gaps of some charts, and for an overview's converted originals, in one round trip."""
        catalogue = self._services.record_search
        before = PEOPLE.get(self._ledger.state, patient)

        async def find_gaps() -> list[ChartCompleteness]:
            return [await self._services.chart_gaps.find(each, query) for each in charts]

        if not overview or (overview == "counts" and not reader):
            return await find_gaps(), ConversionStatus()
        if not reader:
            return await find_gaps(), await catalogue.local_conversions(patient)
        gaps, conversions = await run_both(find_gaps, partial(catalogue.conversions, patient, reader))
        # Asking for the gaps may have brought new records.
        is_unchanged = PEOPLE.get(self._ledger.state, patient) == before
        return gaps, conversions if is_unchanged else await catalogue.conversions(patient, reader)

    def _has_pass(self, request: Request, patient: bytes, signed_pass: str) -> bool:
        """Tell whether the patient or a delegate asks on the node's socket, where requests have no signature."""
        logs = self._services.patient_logs
        member = self._services.custodian.member
        return bool(signed_pass) and caller_did(request) is None and logs.patient_of(signed_pass, member) == patient

    @route(operations.RECORD.name, reveals=DisclosureLevel.RECORDS, people=authorization.allow_record_readers)
    async def record(self, request: Request, record: TypedId) -> Record | Refusal:
        """The ledger's data about a record; practitioners only get it if this member would let them read the record."""
        raw = parse_id_param(IdKind.RECORD, record, "record")
        shown = show_record(self._ledger.state, raw)
        if shown is None:
            if (current := await self._services.uploads.current_id(raw)) == raw:
                raise not_found_error("record", "record.not_found")
            return _redirect_to_new_id(IdKind.RECORD.id(current))
        select_visible = record_visibility_filter(request, parse_did_param(shown.patient, "patient"), self._services)
        if not await select_visible([raw]):
            raise not_a_party_error()
        if await is_record_hidden_from_delegate(request, self._services, raw):
            raise hidden_from_delegate_error()
        await add_custodian_fields(self._services, [shown])
        shown.transaction = await find_creating_transaction(self._services, raw, shown.height)
        return shown

    @route(
        operations.RELEASE_RECORD.name,
        reveals=DisclosureLevel.NOTHING,
        people=authorization.allow_signed_body,
        body=PACKED,
    )
    async def release(self, record: RecordId, request: Request) -> RecordRelease:
        """Let a patient read a delayed record. The body is a MessagePack array with a clinician's key and signature."""
        try:
            signing_key, signature = _decode_release(await request.body())
        except msgspec.DecodeError as error:
            raise ProblemError(400, "bytes.malformed", str(error), hint=hint_for_code("bytes.malformed")) from None
        try:
            await self._services.delayed_releases.release(
                parse_id_param(IdKind.RECORD, record, "record"), signing_key, signature
            )
        except DelayedReleaseError as error:
            status = {"release.not_waiting": 404, "tx.not_committed": 504}.get(error.code, 403)
            raise ProblemError(status, error.code, str(error), hint=hint_for_code(error.code)) from None
        return RecordRelease(record=record, released=True)


def _seen_by(request: Request, services: NodeServices, patient: bytes) -> RecordFilter:
    """Return a function that selects, among the records of one chart, those in the caller's list for a patient."""
    select_visible = record_visibility_filter(request, patient, services)

    async def select_seen(records: Sequence[bytes]) -> Sequence[bytes]:
        visible = await select_visible(records)
        for chart in {patient, require_record(services.ledger.state, visible[0]).patient} if visible else ():
            if await caller_as_restricted_delegate(request, services, chart):
                return [
                    each
                    for each in visible
                    if not await is_record_hidden_from_delegate(request, services, each, patient)
                ]
        return visible

    return select_seen


async def _is_selected(select: RecordFilter, record: bytes) -> bool:
    return bool(await select([record]))


async def _page_of_records(
    services: NodeServices,
    patients: Sequence[bytes],
    select: RecordFilter,
    before: str,
    limit: int,
) -> RecordPage:
    """Return a page of the records of one patient, who may have several DIDs: at most ``limit`` of each, newest first.

    ``next`` names the last returned record of each DID, separated by commas. It is None after the last page.

    Raises:
        ProblemError: ``before`` names a record that is not in these lists.
    """
    state = services.ledger.state
    shown = []
    goes_on = False
    last: dict[bytes, bytes] = {}
    for text in before.split(",") if before else ():
        raw = parse_id_param(IdKind.RECORD, text, "before")
        entry = RECORDS.get(state, raw)
        if entry is None or entry.patient not in patients or not await select([raw]):
            raise not_found_error("record", "record.not_found")
        last[entry.patient] = raw
    for patient in patients:
        person = PEOPLE.get(state, patient)
        seen = list[bytes]()
        newest = person.newest_record if isinstance(person, Patient) else None
        chain = walk_linked_list(newest, partial(RECORDS.get, state), RECORDS_MAX, last.get(patient))
        while len(seen) <= limit and (some := [record for record, _ in islice(chain, RECORDS_PER_TURN)]):
            await trio.lowlevel.checkpoint()
            seen += await select(some)
        # Attack: "next" reveals to a practitioner that there are more records, which they may not know of.
        goes_on |= len(seen) > limit
        for place, record in enumerate(seen[:limit]):
            if place % RECORDS_PER_TURN == 0:
                await trio.lowlevel.checkpoint()
            listed = show_record(state, record, is_in_list=True)
            assert listed is not None, "a chain leads to records that exist"
            shown.append(listed)
            last[patient] = record
    if len(patients) > 1:
        shown.sort(key=attrgetter("height"), reverse=True)
    return RecordPage(
        records=shown, next=",".join(IdKind.RECORD.id(record) for record in last.values()) if goes_on else None
    )


# --- Overviews --------------------------------------------------------------------------------------------------------

SUMMARY_COUNTS = dict.fromkeys(("allergy", "device", "immunization"), 1000) | {"medication": 256, "condition": 256}
SUMMARY_COUNTS |= {"laboratory": 128, "vital-signs": 32, "imaging": 8, "procedure": 64, "note": 24, "document": 16}
SUMMARY_COUNTS |= {"genetics": 32}  # Inherited diseases are in this category.
"""How many of the newest records of each category a summary reads. Each read is an entry in the audit trail."""
_SORTED_TYPES = {"medication": "MedicationRequest", "laboratory": "Observation", "vital-signs": "Observation"}
"""The type of record in each category that custodians can sort by date."""
_WITH_PAPERWORK = ("laboratory", "note", "document")
_WITH_LASTING = ("medication", "condition", "vital-signs", "imaging", "procedure")
"""Custodians are asked about these categories only if the summary cannot read all of their records."""
_FOR_SAFETY = ("medication", "condition", "document")
"""A summary reads all current medicines, problems and alerts, however many there are. Alerts are documents."""
_PARTS = {"summary": (*SUMMARY_COUNTS,), "early": (*_FOR_SAFETY, "device", "genetics")}
"""The categories in the overviews that have several."""
_UNDATED = 10_000


async def _show_overview(
    services: NodeServices,
    patient: bytes,
    reader: bytes | None,
    records: Sequence[Record],
    listed: str,
    conversions: ConversionStatus,
) -> RecordOverview:
    """Count a patient's current records by category. They are given as in a list, the newest first.

    ``listed`` is a category or one of ``_PARTS``. Its ``records`` are named, with only what a reader needs of them.
    The ledger knows only their years. For a practitioner, the ``reader``, the custodians sort them by date,
    and tell their relevance.
    """
    kinds = defaultdict[str, list[Record]](list)
    originals = {IdKind.RECORD.id(each.record): each for each in conversions.originals}
    withheld = {*map(IdKind.RECORD.id, conversions.withheld)}
    for each in records:
        if each.newest == each.record and each.servable and each.record not in withheld:
            kinds[each.category].append(each)
    for same in kinds.values():
        same.sort(key=lambda each: -_year(each))
    named = {kind: same for kind, same in kinds.items() if kind in _PARTS.get(listed, (listed,))}
    relevances = await _sort_and_find_relevances(services, patient, reader, named) if reader else {}
    summary = [each for kind in SUMMARY_COUNTS for each in _for_summary(kind, kinds.get(kind, []), relevances)]
    shown = [each for each in summary if each.category in named] if listed in _PARTS else kinds.get(listed, [])
    disputes = await _find_disputes(services, shown)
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
                dispute=disputes.get(each.record, UNSET),
                paperwork=relevances.get(each.record) == "paperwork" or UNSET,
                unconverted=[*originals[each.record].unconverted] if each.record in originals else UNSET,
                outdated=(each.record in originals and originals[each.record].is_outdated) or UNSET,
            )
            for each in shown
        ],
    )


async def _find_disputes(services: NodeServices, records: Sequence[Record]) -> dict[str, str]:
    """Return the state of each request to correct one of some current versions, unless it is withdrawn."""
    state = services.ledger.state
    ids = (IdKind.RECORD.parse(each.record) for each in records)
    entries = {record: entry for record in ids if (entry := CORRECTIONS.get(state, record))}
    pending = [record for record, entry in entries.items() if entry.refusal is None]
    withdrawn = await services.messaging.withdrawn_corrections.find(pending)
    return {IdKind.RECORD.id(each): "open" if each in pending else "declined" for each in entries.keys() - withdrawn}


async def _sort_and_find_relevances(
    services: NodeServices, patient: bytes, reader: bytes, kinds: Mapping[str, list[Record]]
) -> dict[str, Relevance]:
    """Have the custodians sort the long categories by date, and return the relevances of the newest records."""
    long = [kind for kind in _SORTED_TYPES if len(kinds.get(kind, [])) > SUMMARY_COUNTS[kind]]
    sortings = [partial(_sort_by_date, services, patient, reader, kind, kinds[kind]) for kind in long]
    find_relevances = partial(_relevances, services, patient, reader, kinds)
    if any(len(kinds[kind]) > FOUND_MAX for kind in long):  # The order then decides which records to ask about.
        await run_concurrently(sortings)
        return await find_relevances()
    return (await run_both(partial(run_concurrently, sortings), find_relevances))[1]


async def _relevances(
    services: NodeServices, patient: bytes, reader: bytes, kinds: Mapping[str, Sequence[Record]]
) -> dict[str, Relevance]:
    """Ask the custodians for paperwork and lasting facts among the newest ``FOUND_MAX`` records of each category."""
    crowded = [kind for kind in _WITH_LASTING if len(kinds.get(kind, [])) > SUMMARY_COUNTS[kind]]
    checked = (each.record for kind in (*_WITH_PAPERWORK, *crowded) for each in kinds.get(kind, [])[:FOUND_MAX])
    found = dict[str, Relevance]()

    async def ask(records: tuple[bytes, ...]) -> None:
        request = RecordRelevanceRequest(patient, reader, services.ledger.head.header.height, records)
        relevances = await services.record_search.relevances(request)
        found.update({IdKind.RECORD.id(raw): each for raw, each in relevances.items()})

    records = tuple(map(IdKind.RECORD.parse, checked))
    async with trio.open_nursery() as nursery:
        for first in range(0, len(records), FOUND_MAX):
            nursery.start_soon(ask, records[first : first + FOUND_MAX])
    return found


def _for_summary(category: str, same: Sequence[Record], relevances: Mapping[str, Relevance]) -> list[Record]:
    """Return what a summary reads of a category: the newest, older lasting facts, and no paperwork."""
    most = SUMMARY_COUNTS[category]
    wanted = [each for each in same[:FOUND_MAX] if relevances.get(each.record) != "paperwork"]
    newest = wanted[:most]
    if category == "laboratory" and same:
        # Results of earlier years are not worth the reads that the questionnaires have saved.
        since = min(map(_year, same[:most]))
        newest = [each for each in newest if _year(each) >= since]
    taken = {each.record for each in newest}
    lasting = (each for each in wanted if each.record not in taken and relevances.get(each.record) == "lasting")
    return [*newest, *islice(lasting, None if category in _FOR_SAFETY else most)]


def _year(record: Record) -> int:
    """Return a record's last year. One without a year may be the newest."""
    return (record.years[-1] if record.years else None) or record.year or _UNDATED


async def _sort_by_date(
    services: NodeServices, patient: bytes, reader: bytes, category: str, same: list[Record]
) -> None:
    """Sort a category's records, which are in order by year, so that a summary gets the newest."""
    kind = _SORTED_TYPES[category]
    most = SUMMARY_COUNTS[category]
    since = _year(same[most - 1])
    request = RecordSearchRequest(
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
    found = [each for each in (await services.record_search.select(request)).found if each.kind in (kind, None)]
    places = {IdKind.RECORD.id(each.record): place for place, each in enumerate(found)}
    dated = sorted((each for each in same if each.record in places), key=lambda each: places[each.record])
    # The last quarter is left for records that no custodian has sorted, such as a laboratory's reports.
    first = {each.record for each in dated[: most - most // 4]}
    same.sort(key=lambda each: (each.record not in first, -_year(each), places.get(each.record, -1)))
