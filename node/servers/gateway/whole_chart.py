"""The operations that read across resource types: ``$everything``, ``$docref`` and ``$summary``.

They are made of searches (``searches``), so the same consents, exclusions, gaps and audit entries apply. A *scan* is
one search in one chart, and the subclasses here change which candidates it asks for or opens. A token that lacks the
scope for a returned type is refused, because a part would look like the whole. Only a summary's stays and narratives
are optional.

``$everything`` and ``$docref`` go through the list of all records, and keep the current ones of the wanted types. A
record that is no R4 resource, such as a PDF, appears as its DocumentReference.

``$summary`` runs one search for each type. They share one listing and one reading (``joint_searches``), and
``node.formats.summary`` builds the sections:

* If a consent limits the number of reads, allergies, alerts, medicines and problems get them first.
* Only the newest 50 Observations, reports and Encounters are read, and the section says so if there are more.
* *Narratives* are the senders' own texts of their sections. They never use up a read of a consent with limits.
* Gaps form the first section, "Missing information". Each section that may be incomplete says so too.

Example: a patient in intensive care has 300 vital signs since her last blood test. They fill the page of Observations.
So a second search reads the newest 50 laboratory results, and the summary has both.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import override

import msgspec
import trio
from starlette.responses import Response

from node.formats.analysis.classification import is_entered_in_error
from node.formats.analysis.identity_keys import title_of
from node.formats.fhir.elements import URI_SYSTEM, make_codeable_concept, values_at
from node.formats.fhir.extensions import EXCERPT_SYSTEM, SENDER_SYSTEM
from node.formats.fhir.search import ADDED, DOCUMENT, LETTERS, PAGE, SECTION_TEXTS
from node.formats.summary.entries import SummaryEntry
from node.formats.summary.narrative import build_narrative
from node.formats.summary.repeats import LOINC, redirect_reports
from node.formats.summary.sections import SUMMARY_TYPES, build_sections
from node.hospital.member.batching import run_both, run_concurrently
from node.hospital.sso.schemas import Candidate
from node.ledger.views.rendering import format_time_ms
from node.servers.api.responses import ProblemError
from node.servers.gateway.access import FhirRecordReader, LedgerRecordEntry
from node.servers.gateway.capabilities import RECORD_TYPES, patient_element_of
from node.servers.gateway.incomplete import SearchGaps, coverage_bundle_meta
from node.servers.gateway.joint_searches import JointSearch, SearchGroup
from node.servers.gateway.people import (
    LocalPatient,
    build_patient_resource,
    resolve_operation_patient,
    resolve_patient,
)
from node.servers.gateway.requests import FhirRequest, FhirSearch, Json, Resource, build_searchset, fhir_response
from node.servers.gateway.searches import (
    ChartSearchScan,
    SearchPage,
    SearchResult,
    build_document_reference,
    find_search_page,
)
from node.servers.gateway.withdrawals import build_withdrawal_stub
from node.summary_definition import CHART_TYPES, LIST_SECTIONS

RESULTS_MAX = 50
"""How many of the newest laboratory results, Observations, reports and Encounters a summary has, of each."""
NARRATIVES_MAX = 8
"""How many narratives of each list are read to find each sender's newest."""
SECTION_TEXTS_MAX = 24
"""How many of the newest texts of all other sections are read."""
_SAFETY_TYPES = ("AllergyIntolerance", "Flag", "MedicationRequest", "MedicationStatement", "Condition")
_STAY = "Encounter"
# Of these, only the newest ``RESULTS_MAX`` are read.
_CUT_TYPES = ("Observation", "DiagnosticReport", _STAY)
_IPS_PROFILES = [f"http://hl7.org/fhir/uv/ips/StructureDefinition/{each}-uv-ips" for each in ("Composition", "Bundle")]
_ALERT_NAMES = {"Flag": "alerts", "Consent": "advance directives", "ServiceRequest": "orders that limit treatment"}
# LOINC's "Annotation comment", for the section "Missing information".
_COMMENT_SECTION = "48767-8"
_DOCUMENT_TYPES = (DOCUMENT, "Composition")
_MakeScan = Callable[[FhirRecordReader, FhirRequest, LocalPatient, dict[str, str]], ChartSearchScan]


class ChartOperationHandlers:
    """Answers the operations that return several types of a patient's records."""

    def __init__(self, reader: FhirRecordReader) -> None:
        self._reading = reader

    async def everything(self, request: FhirRequest) -> Response:
        """Return a page of a patient's current records, the last added first. The first page has the Patient."""
        kinds = {kind.strip() for each in request.search.all("_type") for kind in each.split(",")} or {*RECORD_TYPES}
        if unknown := sorted(kinds - {*RECORD_TYPES, "Patient"}):
            raise ProblemError(
                400, "fhir.not_enforced", f"{', '.join(unknown)[:200]}: not a type of record", field="_type"
            )
        _require_scopes(request, kinds - {"Patient"})
        patient = await resolve_operation_patient(request)
        given = [("patient", patient.patient), *((ADDED, f"ge{each}") for each in request.search.all("_since"))]
        given += [pair for pair in request.search.parameters if pair[0] in ("_count", PAGE)]
        path = "/".join(filter(None, ("Patient", request.id, "$everything")))
        bundle = await self._list_records(request, path, FhirSearch(DOCUMENT, tuple(given)), kinds & {*RECORD_TYPES})
        if "total" in bundle:
            bundle["total"] += 1
        if not request.search.page and not request.search.only_counts:
            entry = await _build_patient_entry(request, patient) | {"search": {"mode": "match"}}
            bundle["entry"] = [entry, *bundle.get("entry", ())]
        return fhir_response(bundle)

    async def documents(self, request: FhirRequest) -> Response:
        """Return a page of a patient's current documents, without the records that are single facts."""
        _require_scopes(request, [DOCUMENT])
        return fhir_response(await self._list_records(request, f"{DOCUMENT}/$docref", request.search, {DOCUMENT}))

    async def _list_records(
        self, request: FhirRequest, path: str, search: FhirSearch, kinds: Collection[str]
    ) -> Resource:
        page = await find_search_page(
            replace(request, kind=DOCUMENT, search=search), partial(_MixedScan, kinds, self._reading)
        )
        page.raise_if_refused()
        bundle = build_searchset(
            request.base, FhirSearch(path, request.search.parameters), page.matches, page.next_page, page.total
        )
        page.gaps.explain_limits()
        page.gaps.write_into(bundle)
        return bundle

    async def summary(self, request: FhirRequest) -> Response:
        """Return an International Patient Summary of the records that the caller may read."""
        if any(each.partition("|")[0] not in _IPS_PROFILES for each in request.search.all("profile")):
            raise ProblemError(400, "fhir.not_enforced", f"the only profile is {_IPS_PROFILES[0]}", field="profile")
        # Clients were registered without the scope for stays.
        kinds = [kind for kind in SUMMARY_TYPES if kind != _STAY or _may_search(request, kind)]
        _require_scopes(request, [kind for kind in kinds if kind in RECORD_TYPES])
        patient = await resolve_operation_patient(request)

        chart = await resolve_patient(request, {"reference": patient.patient})
        pages = await self._search_types(request, chart, kinds)
        if dict(pages)["Observation"].next_page:  # A day of vital signs must not displace the laboratory results.
            results = _summary_search(request, chart, "Observation", JointSearch())
            pages.append(("Observation", await self._find(results, chart, _LaboratoryScan)))
        uncopied = {kind: page.gaps.members_with("not_copied") for kind, page in pages}
        for kind, page in pages:
            page.gaps.discard("only_directives")  # A summary has no other orders.
            if kind not in CHART_TYPES:  # Many hospitals copy none, so each of their summaries would warn.
                page.gaps.discard("not_copied")
        if not any(page.matches for _, page in pages):
            for _, page in pages:
                page.raise_if_refused()
        narratives, subject = await run_both(
            partial(self._find_narratives, request, chart, pages), partial(_build_patient_entry, request, patient)
        )
        notices = _format_notices(pages, uncopied)
        return fhir_response(_build_summary(request, subject, pages, narratives, notices))

    async def _search_types(
        self, request: FhirRequest, chart: LocalPatient, kinds: Sequence[str]
    ) -> list[tuple[str, SearchPage]]:
        """Search a summary's types as one group. If a consent limits the number of reads, the safety types get them."""
        group = SearchGroup()
        safety = [_summary_search(request, chart, kind, JointSearch(group)) for kind in _SAFETY_TYPES]
        others = [
            _summary_search(request, chart, kind, JointSearch(group)) for kind in kinds if kind not in _SAFETY_TYPES
        ]
        safety_ended = trio.Event()

        async def search_safety() -> list[SearchPage]:
            try:
                return await run_concurrently([partial(self._find, each, chart, ChartSearchScan) for each in safety])
            finally:
                safety_ended.set()

        later = [partial(self._find, each, chart, partial(_LaterScan, safety_ended)) for each in others]
        first, rest = await run_both(search_safety, partial(run_concurrently, later))
        return [(search.kind, page) for search, page in zip((*safety, *others), (*first, *rest), strict=True)]

    async def _find(self, search: FhirRequest, chart: LocalPatient, scan: _MakeScan) -> SearchPage:
        """Return the first page of one of a summary's searches. Without ``_count``, that has all matches."""
        is_unpaged = not search.search.get("_count")
        try:
            return await find_search_page(search, partial(scan, self._reading), is_unpaged=is_unpaged, patient=chart)
        finally:
            search.joint.leave()

    async def _find_narratives(
        self, request: FhirRequest, chart: LocalPatient, pages: Sequence[tuple[str, SearchPage]]
    ) -> list[SummaryEntry]:
        """Return the senders' own texts of their sections. The searches for the sections' facts report the gaps."""
        tags = (tag for _, page in pages for each in page.matches for tag in values_at(each, "meta.tag.system"))
        if SENDER_SYSTEM not in tags or not _may_search(request, DOCUMENT):
            return []
        group = SearchGroup()

        def search(scan: _MakeScan, count: int, *given: tuple[str, str]) -> Callable[[], Awaitable[SearchPage]]:
            parameters = (("patient", chart.patient), ("_sort", "-date"), ("_count", str(count)), *given)
            typed = replace(request, kind=DOCUMENT, search=FhirSearch(DOCUMENT, parameters), joint=JointSearch(group))
            return partial(self._find, typed, chart, scan)

        of_lists = [
            search(_NarrativeScan, NARRATIVES_MAX, ("category", f"{EXCERPT_SYSTEM}|{section}"))
            for section in LIST_SECTIONS
        ]
        return [
            SummaryEntry(each, title_of(each), page.custodians[each["id"]])
            for page in await run_concurrently([*of_lists, search(_SectionTextScan, SECTION_TEXTS_MAX)])
            for each in page.matches
            if each["status"] == "current"
        ]


def _summary_search(request: FhirRequest, chart: LocalPatient, kind: str, joint: JointSearch) -> FhirRequest:
    newest = (("_sort", "-date"), ("_count", str(RESULTS_MAX))) if kind in _CUT_TYPES else ()
    return replace(request, kind=kind, search=FhirSearch(kind, (("patient", chart.patient), *newest)), joint=joint)


class _LaterScan(ChartSearchScan):
    """Uses up reads of a consent with limits only in its ``turn``."""

    def __init__(
        self,
        turn: trio.Event,
        reader: FhirRecordReader,
        request: FhirRequest,
        patient: LocalPatient,
        named: dict[str, str],
    ) -> None:
        super().__init__(reader, request, patient, named)
        self._turn = turn

    @override
    async def _open(self, candidates: list[Candidate], result: SearchResult) -> None:
        if any(each.is_counted for each in candidates):
            self._asked.joint.leave()
            await self._turn.wait()
        await super()._open(candidates, result)


class _LaboratoryScan(ChartSearchScan):
    """Goes by the category on the ledger, because many results state none themselves."""

    def __init__(
        self, reader: FhirRecordReader, request: FhirRequest, patient: LocalPatient, named: dict[str, str]
    ) -> None:
        super().__init__(reader, request, patient, named)
        self._request = msgspec.structs.replace(self._request, category="laboratory")


class _NarrativeScan(ChartSearchScan):
    """Reads no letter, and uses up no read of a consent with limits."""

    @override
    async def _open(self, candidates: list[Candidate], result: SearchResult) -> None:
        documents = [each for each in candidates if each.kind == DOCUMENT and not each.is_counted]
        wanted = [each for each in documents if each.entry and LETTERS.isdisjoint(each.entry.categories)]
        await super()._open(wanted, result)


class _SectionTextScan(ChartSearchScan):
    """Has the custodians choose the texts, because thousands of results may share their category."""

    def __init__(
        self, reader: FhirRecordReader, request: FhirRequest, patient: LocalPatient, named: dict[str, str]
    ) -> None:
        super().__init__(reader, request, patient, named)
        self._request = msgspec.structs.replace(self._request, category=SECTION_TEXTS)

    @override
    async def _open(self, candidates: list[Candidate], result: SearchResult) -> None:
        await super()._open([each for each in candidates if not each.is_counted], result)


class _MixedScan(ChartSearchScan):
    """Returns the current records of several types. One that is no R4 resource appears as its DocumentReference."""

    def __init__(
        self,
        kinds: Collection[str],
        reader: FhirRecordReader,
        request: FhirRequest,
        patient: LocalPatient,
        named: dict[str, str],
    ) -> None:
        super().__init__(reader, request, patient, named)
        self._kinds = frozenset(kinds)

    @override
    async def _open(self, candidates: list[Candidate], result: SearchResult) -> None:
        entries = {
            each.record: msgspec.convert(each.entry, LedgerRecordEntry, from_attributes=True) for each in candidates
        }
        newest = [each for each in candidates if entries[each.record].newest == each.record]
        current = [each for each in newest if each.status != "superseded" and self._is_wanted(each.kind)]
        # The only ``status`` that is left here is ``entered-in-error``.
        withdrawn = [each for each in current if each.status or entries[each.record].entered_in_error]
        current = [each for each in current if not each.status and not entries[each.record].entered_in_error]
        # A ``kind`` of None is unknown until the record is read. Other files are listed without being read.
        readable = {None, *self._kinds, *_DOCUMENT_TYPES}
        wanted = [each.record for each in current if each.kind in readable]
        are_counted = any(each.is_counted for each in current)
        opened = await self._reading.read_resources(
            self._asked, self._patient, wanted, are_counted=are_counted, kinds=RECORD_TYPES
        )
        for candidate in current:
            resource = opened.resources.get(candidate.record, {})
            kind = resource.get("resourceType")
            problem = opened.problems.get(candidate.record)
            if (problem and problem.code == "record.misfiled") or (resource and is_entered_in_error(resource)):
                withdrawn.append(msgspec.structs.replace(candidate, kind=kind or candidate.kind))
            elif problem:
                self._report_refusal(candidate, problem, result, is_offered=True)
                result.gaps.is_counted = False
            elif not self._is_wanted(kind):
                continue
            elif kind in self._kinds and kind != DOCUMENT:
                result.add(candidate, candidate.position, resource | {"id": candidate.first})
                if candidate.record in opened.unsearched:
                    result.gaps.add_unsearched_candidate(candidate)
                if candidate.record in opened.unnamed:
                    result.gaps.add_unknown_medication(candidate.custodian, candidate.first)
            elif candidate.may_be_withdrawal and not resource:
                result.gaps.add_possible_withdrawal(candidate)
            elif DOCUMENT in self._kinds:
                letter = resource if kind == DOCUMENT else opened.headers.get(candidate.record)
                listed = build_document_reference(self._asked, entries[candidate.record], self._patient, letter)
                result.add(candidate, candidate.position, listed)
            else:
                result.gaps.add_unsearched_candidate(candidate)
        if self._timing.is_poll:
            for candidate in withdrawn:
                self._add_withdrawal(candidate, entries[candidate.record], result)

    def _add_withdrawal(self, candidate: Candidate, entry: LedgerRecordEntry, result: SearchResult) -> None:
        """Add a resource's stub, or a file's DocumentReference. Both have only what the ledger knows."""
        kind = candidate.kind if candidate.kind in RECORD_TYPES else DOCUMENT
        if kind not in self._kinds:
            return
        if kind == DOCUMENT:
            self._add_letter_stubs(candidate, result)
        else:
            meta = {"versionId": str(entry.version), "lastUpdated": entry.time}
            stub = build_withdrawal_stub(kind, candidate.first, meta, self._patient.reference)
            result.add(candidate, candidate.position, stub)

    def _is_wanted(self, kind: str | None) -> bool:
        """Tell whether a record is of a requested type, or is a document, which may hold facts of any type."""
        return kind in self._kinds or kind in _DOCUMENT_TYPES or kind not in RECORD_TYPES


def _may_search(request: FhirRequest, kind: str) -> bool:
    return request.caller.may(kind, "r") and request.caller.may(kind, "s")


def _require_scopes(request: FhirRequest, kinds: Collection[str]) -> None:
    """Refuse a token that may not search and read all of these types: a part would look like the whole."""
    if missing := sorted(kind for kind in kinds if not _may_search(request, kind)):
        scopes = " ".join(f"user/{kind}.rs" for kind in (missing if len(missing) <= len(SUMMARY_TYPES) else ["*"]))
        raise ProblemError(403, "token.scope", f"the token needs the scope {scopes}")


async def _build_patient_entry(request: FhirRequest, patient: LocalPatient) -> Json:
    resource = await build_patient_resource(request, patient)
    if patient.id:
        return {"fullUrl": f"{request.base}/Patient/{patient.id}", "resource": resource}
    del resource["id"]
    return {"fullUrl": f"urn:uuid:{request.derive_uuid('patient')}", "resource": resource}


def _build_summary(
    request: FhirRequest,
    patient: Json,
    pages: list[tuple[str, SearchPage]],
    narratives: list[SummaryEntry],
    notices: Mapping[str, str],
) -> Resource:
    """Return the document Bundle. Its first section lists the gaps, if there are any."""
    subject = {"reference": patient["fullUrl"]}
    now = format_time_ms(request.now_ms)
    found = {
        f"{kind}/{each['id']}": SummaryEntry(
            each | {patient_element_of(kind): subject}, title_of(each), page.custodians[each["id"]]
        )
        for kind, page in pages
        for each in page.matches
    }
    found = {each.reference: each for each in redirect_reports([*found.values()])}
    unread = {kind for kind, page in pages if page.gaps.has_unread}
    incomplete = {kind for kind, page in pages if page.gaps.issues()}
    sections = list(build_sections([*found.values(), *narratives], notices, request.now_ms, unread, incomplete))
    listed = dict.fromkeys(values_at({"section": sections}, "section.entry.reference"))
    entries = [{"fullUrl": f"{request.base}/{name}", "resource": found[name].resource} for name in listed]
    if issues := SearchGaps.join_issues([page.gaps for _, page in pages]):
        entries.append(
            {
                "fullUrl": f"urn:uuid:{request.derive_uuid('gaps')}",
                "resource": {"resourceType": "OperationOutcome", "issue": issues},
            }
        )
        text = build_narrative(list(dict.fromkeys(each["diagnostics"] for each in issues)))
        title = "Missing information"
        reference = {"reference": entries[-1]["fullUrl"]}
        code = make_codeable_concept(LOINC, _COMMENT_SECTION) | {"text": title}
        sections.insert(0, {"title": title, "code": code, "text": text, "entry": [reference]})
    author = {
        "fullUrl": f"urn:uuid:{request.derive_uuid('author')}",
        "resource": {"resourceType": "Organization", "name": request.configuration.member},
    }
    composition = {
        "resourceType": "Composition",
        "id": request.derive_uuid("composition"),
        "status": "final",
        "type": make_codeable_concept(LOINC, "60591-5"),
        "subject": subject,
        "date": now,
        "author": [{"reference": author["fullUrl"]}],
        "title": "International Patient Summary",
        "section": sections,
    }
    first = {"fullUrl": f"{request.base}/Composition/{composition['id']}", "resource": composition}
    return {
        "resourceType": "Bundle",
        "identifier": {"system": URI_SYSTEM, "value": f"urn:uuid:{request.derive_uuid('document')}"},
        **coverage_bundle_meta([page.gaps for _, page in pages]),
        "type": "document",
        "timestamp": now,
        "entry": [first, patient, author, *entries],
    }


def _format_notices(pages: list[tuple[str, SearchPage]], uncopied: Mapping[str, list[str]]) -> Mapping[str, str]:
    """Return, by resource type, the sentences that say what its sections lack."""
    notices = {
        kind: f"Only the newest entries were read. Search {kind} for older ones."
        for kind, page in pages
        if page.next_page
    }
    for kind, name in _ALERT_NAMES.items():
        if members := uncopied.get(kind):
            notices[kind] = f"The {name} in the EHR of {', '.join(members)} are not included."
    # Most summaries of such a hospital say this, so it is no gap.
    for kind, page in pages:
        if (not_asked := page.gaps.describe_not_asked()) and kind in _SAFETY_TYPES and kind not in _ALERT_NAMES:
            notices[kind] = f"{notices.get(kind, '')} {not_asked}".strip()
    for kind, page in pages:
        limits = page.gaps.describe_limits()
        if limits not in notices.get(kind, ""):
            notices[kind] = f"{limits} {notices.get(kind, '')}".strip()
    for kind in {kind for kind, page in pages if page.gaps.issues()}:
        notices[kind] = f"This section may be incomplete: see Missing information. {notices.get(kind, '')}".strip()
    if _STAY not in dict(pages):
        notices[_STAY] = f"Stays were not read: the token lacks the scope user/{_STAY}.rs."
    return notices
