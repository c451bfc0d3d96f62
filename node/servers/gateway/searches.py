"""Searches a patient's records for callers who may read them, and lists records as DocumentReferences.

The ledger does not know what a record says. So the node names *candidates*: records that the caller may read, and that
may match. The gateway reads (*opens*) them, and applies the search's filters. Reads appear in the patient's trail, and
each may use up a read of a consent with limits (``is_counted``). So a search asks for candidates in rounds, and stops
when the page is full, or after ten seconds. Only a search that needs all matches, such as for a total, reads to the
end.

* Results are in the order of their *rank*: a position that comes from the sort date, and the record's id. If a
  custodian has not sorted its candidates, only their content tells their rank. A match beyond the last sorted candidate
  is left for a later page, because an unread record may come before it.
* The link to the next page has a rank, and the ledger's height at the first page. In that *snapshot*, neither new
  records nor corrections shift the pages. After an hour the link continues in the newest records, and says so.
* A record that cannot be read is a *gap*, which the Bundle reports. The few exceptions are in
  ``may_omit_refused_record``: for example, a gap must not reveal what the patient has excluded. If nothing at all could
  be read, the search can fail instead, because an empty Bundle would say "there is nothing".
* A *poll* is a search with a lower bound on ``_lastUpdated``. Its client keeps copies, so it also gets withdrawn
  records, as *stubs* without their content.
* Every record has a DocumentReference, made from its entry on the ledger. Only *letters* (written documents) are opened
  for that list, to get their title and type.

Example: a search for Observations has ``code=718-7&_count=2``. The first round opens two candidates, and one has the
code. The second round opens a larger group, and finds three more. The page has the first two matches, and its link
continues after the rank of the second. See docs/rules/gateway.md, "Search".
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import filterfalse

import msgspec
import trio
from starlette.responses import Response

from caretrace.protocol.access import READS_MAX
from caretrace.protocol.codes import CATEGORIES
from node.formats.analysis.classification import is_entered_in_error
from node.formats.fhir.elements import FhirError, objects_at, values_at
from node.formats.fhir.extensions import OMITTED
from node.formats.fhir.search import ADDED, DATES, DOCUMENT, LETTERS, TOKENS, DateFilterAndSort, search_dates_of
from node.hospital.sso.schemas import (
    CANDIDATES_MAX,
    Candidate,
    CandidateRequest,
)
from node.servers.api.responses import ProblemError
from node.servers.gateway.access import (
    FhirRecordReader,
    LedgerRecordEntry,
    find_candidate_records,
    find_requested_record,
    no_consent_error,
    require_readable_record,
    versioned_resource_response,
)
from node.servers.gateway.includes import (
    MatchOrigin,
    add_included_resources,
    check_result_inclusion,
    read_report_results,
)
from node.servers.gateway.incomplete import RAW_MESSAGE, SearchGaps, may_omit_refused_record
from node.servers.gateway.patient_identity import find_matched_charts
from node.servers.gateway.people import LocalPatient, resolve_patient, resolve_search_patient
from node.servers.gateway.requests import (
    RECORD_ID,
    FhirRequest,
    FhirSearch,
    Resource,
    all_of_filters,
    build_searchset,
    fhir_response,
    tag_as_subsetted,
    token_search_filter,
)
from node.servers.gateway.withdrawals import build_withdrawal_stub

LOOK_S = 10.0
"""How long a search reads records before it returns a page that is not full."""
SNAPSHOT_S = 3600
"""How long the link to the next page keeps its snapshot. An old one would show what has been corrected since."""
_US_CORE_CATEGORIES = "http://hl7.org/fhir/us/core/CodeSystem/us-core-documentreference-category"
_PAGE = re.compile(
    rf"(?P<position>-?\d{{1,16}})_(?P<record>{RECORD_ID.pattern})_(?P<height>\d{{1,16}})_(?P<until_s>\d{{1,12}})",
    re.ASCII,
)
_STATUSES = ("status", "lifecycle-status", "verification-status")
_UNKNOWN_STATUS = (
    "Medicines of unknown status are not included, although the patient may take them. "
    "Search with status=active,unknown, or use $summary."
)
_UNSTATED_NOTES = {
    "category": "search.no_category",
    "clinical-status": "search.no_clinical_status",
    "criticality": "search.no_criticality",
    "status": "search.unknown_status",
    "type": "search.no_type",
    "verification-status": "search.no_verification_status",
}
"""The parameters whose element senders often leave out, each with the code of the note that says so."""
# A search with one of these parameters also finds records that were entered in error.
_ASK_FOR_WITHDRAWN = (*_STATUSES, "_id", "identifier")
_IN_LETTERS = ("category", "date", "identifier", "type")
"""The parameters that are compared with a letter's own elements."""
_NOT_READABLE = "the consent is for another purpose, or its reads are used up"
_CODE_SYSTEM = "https://profiles.ihe.net/ITI/MHD/CodeSystem/MHDIdentifierType"

Rank = tuple[int, str]


@dataclass(slots=True)
class SearchResult:
    """The matches with their ranks, what is missing, and where the next page begins. ``height`` is the snapshot's."""

    gaps: SearchGaps
    height: int = 0
    matches: list[tuple[Rank, Resource]] = field(default_factory=list)
    next_rank: Rank | None = None
    custodians: dict[str, str] = field(default_factory=dict)
    origins: dict[str, MatchOrigin] = field(default_factory=dict)

    def add(self, candidate: Candidate, position: int, resource: Resource) -> None:
        """Add a match."""
        self.matches.append(((position, candidate.record), resource))
        self.custodians[resource["id"]] = candidate.custodian


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchPage:
    """One page of matches. ``next_page`` is where the next one begins, and the mappings are by resource id."""

    matches: list[Resource]
    next_page: str
    total: int | None
    gaps: SearchGaps
    custodians: dict[str, str]
    origins: dict[str, MatchOrigin]
    refusal: ProblemError | None

    def raise_if_refused(self) -> None:
        """Raise the refusal of a search that could read nothing: an empty Bundle would mislead the client."""
        if self.refusal:
            raise self.refusal


async def find_search_page(
    request: FhirRequest,
    make_scan: Callable[[FhirRequest, LocalPatient, dict[str, str]], ChartSearchScan],
    *,
    is_unpaged: bool = False,
    patient: LocalPatient | None = None,
) -> SearchPage:
    """Scan each chart that a search names, or that of ``patient``. Return the requested page, or all matches."""
    search = request.search
    searched = {patient: dict[str, str]()} if patient else await _searched_patients(request)
    scans = [make_scan(request, *each) for each in searched.items()]
    # Ids name at most a page of records, but possibly of several patients.
    wants_all = is_unpaged or search.wants_total or bool(search.get("_id"))
    now_s = request.now_ms // 1000
    after, height, is_expired = _read_page(search.page, now_s)
    result = SearchResult(SearchGaps(request.kind, search.get("category")), 0 if is_expired else height)
    if is_expired:
        result.gaps.add_expired_snapshot(request.configuration.member)
    for scan in scans:
        if wants_all:
            await scan.run(result, None, None)
        else:
            await scan.run(result, after, search.length)
    # Only then has this request seen every match, and knows the total.
    is_whole = wants_all or not (after or result.next_rank)
    if (names := search.any_of("_id")) and not search.get("_sort"):
        result.matches = [((names.index(each["id"]), rank[1]), each) for rank, each in result.matches]
    later = sorted((each for each in result.matches if after is None or each[0] > after), key=lambda each: each[0])
    if search.only_counts:
        shown = []
    elif is_unpaged:
        shown = later
    else:
        # The stubs of one letter share a rank, so no page can begin between them.
        last_rank = later[: search.length][-1][0] if later else None
        shown = [*later[: search.length], *(each for each in later[search.length :] if each[0] == last_rank)]
    following = shown[-1][0] if shown and len(later) > len(shown) else result.next_rank
    # Zero would read as "none". Any other number is that of the matches which the client could fetch.
    is_counted = result.gaps.is_counted or (search.requires_total and bool(result.matches))
    return SearchPage(
        matches=[resource for _, resource in shown],
        next_page="_".join(map(str, (*following, result.height, now_s + SNAPSHOT_S))) if following else "",
        total=len(result.matches) if is_whole and is_counted else None,
        gaps=result.gaps,
        custodians=result.custodians,
        origins=result.origins,
        refusal=None if result.matches or result.next_rank else result.gaps.refusal,
    )


class RecordSearchHandlers:
    """Answers searches for records, and reads their DocumentReferences."""

    def __init__(self, reader: FhirRecordReader) -> None:
        self._reading = reader

    async def search(self, request: FhirRequest) -> Response:
        """Return a page of the records that match, and that the caller may read."""
        has_results = check_result_inclusion(request)
        page = await find_search_page(request, partial(ChartSearchScan, self._reading))
        page.raise_if_refused()
        if request.search.requires_total and page.total is None:
            gaps = "; ".join(each["diagnostics"] for each in page.gaps.issues())
            raise ProblemError(409, "fhir.not_enforced", f"nothing was found, but that is no count of 0: {gaps}")
        bundle = build_searchset(request.base, request.search, page.matches, page.next_page, page.total)
        reports = [(each, page.origins[each["id"]]) for each in page.matches if has_results]
        results = await read_report_results(self._reading, request, reports, page.gaps)
        add_included_resources(request, bundle, page.custodians, results)
        has_matches = bool(page.matches or page.next_page or page.total)
        page.gaps.explain_limits(has_matches=has_matches)
        if not has_matches:
            page.gaps.explain_empty_result(request.configuration.member)
        page.gaps.write_into(bundle)
        return fhir_response(bundle)

    async def read_document(self, request: FhirRequest) -> Response:
        """Return the DocumentReference of a record, or of one of its versions."""
        record = await find_requested_record(request)
        if record.erasure:
            raise ProblemError(410, "record.erased", "the patient has had this record erased")
        patient = await resolve_patient(request, {"reference": record.patient})
        scan = ChartSearchScan(
            self._reading, replace(request, search=FhirSearch(DOCUMENT, ())), patient, {record.record: ""}
        )
        await scan.run(result := SearchResult(SearchGaps(DOCUMENT)), None, 1)
        found = [resource for _, resource in result.matches]
        if not found and (refusal := result.gaps.refusal) and refusal.status == 503:
            raise refusal
        if record.servable and not found:
            # The custodian knows more than the ledger, and does not list it for this caller.
            raise no_consent_error(request, "http.not_yours")
        return versioned_resource_response(
            (found[0] if found else build_document_reference(request, record, patient)) | {"id": request.id}
        )


class ChartSearchScan:
    """One search among the records of one patient."""

    def __init__(
        self, reader: FhirRecordReader, request: FhirRequest, patient: LocalPatient, named: dict[str, str]
    ) -> None:
        """``named`` restricts the search to some versions, and has the id by which the caller asked for each."""
        search = request.search
        kind = request.kind
        self._reading = reader
        self._asked = request
        self._patient = patient
        self._named = named
        order = search.get("_sort") or ("-date" if kind == "Observation" else f"-{ADDED}")
        dates = tuple(pair for pair in search.parameters if pair[0] in (ADDED, *DATES[kind]))
        try:
            self._timing = DateFilterAndSort(kind, dates, order)
        except FhirError as error:
            raise ProblemError(400, error.code, str(error), field=error.field) from None
        tokens = {name: paths for name, paths in TOKENS[kind].items() if search.get(name)}
        self._filters = {name: token_search_filter(search.get(name), *paths) for name, paths in tokens.items()}
        self._has_codes = all_of_filters(self._filters.values())
        self._has_status = all_of_filters(self._filters[name] for name in _STATUSES if name in tokens)
        self._hides_withdrawn = kind != DOCUMENT and not search.all(*_ASK_FOR_WITHDRAWN)
        self._hides_ended_denials = self._hides_withdrawn and not (
            search.all("clinical-status") or self._timing.is_poll
        )
        self._request = CandidateRequest(
            patient=patient.patient,
            kind=kind,
            order=order,
            dates=dates,
            category=search.get("category"),
            records=tuple(named),
        )

    async def run(self, result: SearchResult, after: Rank | None, length: int | None) -> None:
        """Add at least ``length`` matches after a rank, if there are so many and time permits. None finds all."""
        deadline = trio.current_time() + LOOK_S
        reached = after
        # The first round reads no more than a page. If that is not enough, records are read in full groups.
        limit = length or CANDIDATES_MAX
        opened = set[str]()
        while True:
            # A search by id names its versions, so it needs no snapshot.
            height = result.height if result.height and not self._named else msgspec.UNSET
            found = await find_candidate_records(
                self._asked, msgspec.structs.replace(self._request, after=reached, limit=limit, height=height)
            )
            result.height = found.height
            # A search by id lacks no other records, but those that it names may be outdated or gone.
            gaps = [each for each in found.gaps if not self._named or each.as_of or self._named.keys() & each.records]
            result.gaps.add_ehr_gaps(gaps, found.ehr_copies)
            result.gaps.add_unanswered(found.unanswered)
            if not self._named:
                result.gaps.asked_nobody |= found.asked_nobody
                result.gaps.not_asked = found.not_asked
                result.gaps.limited_charts = found.limited_charts
            # A custodian that answers in only some rounds has its records in both lists.
            new = [each for each in (*found.sorted, *found.unsorted) if each.record not in opened]
            opened.update(each.record for each in new)
            await self._open(new, result)
            result.matches = [each for each in result.matches if after is None or each[0] > after]
            if not found.goes_on:
                return
            reached = found.sorted[-1].position, found.sorted[-1].record
            certain = [each for each in result.matches if each[0] <= reached]
            if length is not None and (len(certain) >= length or trio.current_time() > deadline):
                result.matches = certain
                result.next_rank = reached
                return
            limit = max(limit, READS_MAX)

    async def _open(self, candidates: list[Candidate], result: SearchResult) -> None:
        """Read records, and add those that match to the result."""
        request = self._asked
        is_list = self._asked.kind == DOCUMENT
        if is_list and self._timing.is_poll:
            for candidate in filter(_is_withdrawn_letter, candidates):
                self._add_letter_stubs(candidate, result)
            candidates = [*filterfalse(_is_withdrawn_letter, candidates)]
        letters = {each.record for each in candidates if is_list and self._may_be_letter(each)}
        # A mere list must not use up the reads that the clinician needs for other records.
        may_count = bool(self._named or request.search.all(*_IN_LETTERS))
        # The custodian names records of other types if they may hold facts of this one. Reading them would not help.
        others = {each.record for each in candidates if not is_list and each.kind not in (None, request.kind)}
        wanted = [
            each.record
            for each in candidates
            # A list reads only letters. A search for one type reads all that may be of that type.
            if (each.record in letters and (may_count or not each.is_counted) if is_list else each.record not in others)
        ]
        are_counted = any(each.is_counted for each in candidates)
        opened = await self._reading.read_resources(
            request, self._patient, wanted, are_counted=are_counted, kinds=[request.kind]
        )
        for candidate in candidates:
            resource = opened.resources.get(candidate.record)
            problem = opened.problems.get(candidate.record)
            if candidate.record in others or candidate.record in opened.unsearched:
                result.gaps.add_unsearched_candidate(candidate)
            elif problem and problem.code == "record.misfiled" and self._timing.is_poll and not is_list:
                self._add_misfiled(candidate, result)
            elif problem:
                self._report_refusal(candidate, problem, result, is_offered=not is_list)
            # Only a FHIR resource says itself that it is withdrawn. The withdrawal of a file repeats its content.
            if candidate.may_be_withdrawal and not resource:
                result.gaps.add_possible_withdrawal(candidate)
                continue
            if is_list:
                entry = msgspec.convert(candidate.entry, LedgerRecordEntry, from_attributes=True)
                listed = build_document_reference(
                    request, entry, self._patient, resource or opened.headers.get(candidate.record)
                )
                listed["status"] = candidate.status or listed["status"]
                # A letter that was not read lacks its own title and type, and the tag says so.
                is_closed = candidate.record in letters and (problem is not None or candidate.record not in wanted)
                resource = tag_as_subsetted(listed) if is_closed else listed
            elif resource:
                resource["id"] = self._named.get(candidate.record, candidate.first)
                chart = opened.charts[candidate.record]
                result.origins[resource["id"]] = MatchOrigin(self._patient, chart, candidate.custodian)
                self._note_unstated(resource, result)
                self._note_unreadable_date(candidate, resource, result)
                if candidate.record in opened.unnamed:
                    result.gaps.add_unknown_medication(candidate.custodian, resource["id"])
            if resource and (rank := self._rank(candidate, resource)):
                result.add(candidate, rank[0], self._without_withdrawn_content(resource))

    def _note_unreadable_date(self, candidate: Candidate, resource: Resource, result: SearchResult) -> None:
        if self._timing.cannot_judge(search_dates_of(resource, self._asked.kind, "")):
            result.gaps.add_unsearched_candidate(candidate)

    def _note_unstated(self, resource: Resource, result: SearchResult) -> None:
        """Add notes if a resource fails the search's filters only by what its sender has not stated."""
        unstated = [name for name in self._filters if _is_unstated(resource, self._asked.kind, name)]
        if not unstated or is_entered_in_error(resource):
            return
        failed = [name for name, passes in self._filters.items() if not passes(resource)]
        if all(name in unstated for name in failed):
            for name in failed:
                text = f"Records whose sender has stated no {name} are not included. Search without {name} to get them."
                result.gaps.add_note(_UNSTATED_NOTES[name], text)
        # Medicines get a plainer warning, which replaces the general one.
        if resource.get("status") == "unknown" and _omits_unknown_medicines(self._asked):
            result.gaps.add_note(_UNSTATED_NOTES["status"], _UNKNOWN_STATUS)

    def _without_withdrawn_content(self, match: Resource) -> Resource:
        if self._hides_withdrawn and self._timing.is_poll and is_entered_in_error(match):
            return build_withdrawal_stub(self._asked.kind, match["id"], match["meta"], self._patient.reference)
        return match

    def _add_letter_stubs(self, candidate: Candidate, result: SearchResult) -> None:
        """Add a withdrawal under the id of each version, with only what the ledger knows. It passes filters by code."""
        entry = msgspec.convert(candidate.entry, LedgerRecordEntry, from_attributes=True)
        if entry.newest != entry.record and not self._named:
            return  # It comes with its withdrawal.
        withdrawal = build_document_reference(self._asked, entry, self._patient)
        for version in (entry.record,) if self._named else entry.versions:
            stub = withdrawal
            if version != entry.record:
                earlier = msgspec.structs.replace(entry, record=version, amends=None)
                stub = tag_as_subsetted(build_document_reference(self._asked, earlier, self._patient))
            stub["status"] = "entered-in-error"
            if self._has_status(stub):
                result.add(candidate, candidate.position, stub)

    def _add_misfiled(self, candidate: Candidate, result: SearchResult) -> None:
        """Add the stub of another patient's record. Nobody may read its codes, so it passes the filters for them."""
        if entry := candidate.entry:
            meta = {"versionId": str(entry.version), "lastUpdated": entry.time}
            name = self._named.get(candidate.record, candidate.first)
            stub = build_withdrawal_stub(self._asked.kind, name, meta, self._patient.reference)
            if self._has_status(stub):
                result.add(candidate, candidate.position, stub)
                result.origins[name] = MatchOrigin(self._patient, entry.patient, candidate.custodian)

    def _report_refusal(
        self, candidate: Candidate, problem: ProblemError, result: SearchResult, *, is_offered: bool
    ) -> None:
        """Add a gap for a record that cannot be read, unless that would reveal an exclusion."""
        if not may_omit_refused_record(problem):
            result.gaps.add_refused(candidate.custodian, candidate.record, problem)
        elif problem.code == RAW_MESSAGE and candidate.kind is None and is_offered:
            # Its custodian has not said whether its facts were registered before the search's snapshot.
            result.gaps.add_closed_message(candidate.custodian)
        elif problem.status == 403 and candidate.kind and is_offered:
            # The custodian has named the record, so it is not excluded. Its absence would mislead the clinician.
            is_by_consent = problem.code.startswith("consent.")
            refusal = no_consent_error(self._asked, problem.code, _NOT_READABLE) if is_by_consent else problem
            result.gaps.add_refused(candidate.custodian, candidate.record, refusal)

    def _may_be_letter(self, candidate: Candidate) -> bool:
        """Tell whether to read a record for its DocumentReference. HEAD reads none, nor a token that only searches."""
        categories = candidate.entry.categories if candidate.entry else []
        is_letter = candidate.kind in (DOCUMENT, "Composition")
        if candidate.kind is None:
            is_letter = not LETTERS.isdisjoint(categories)
        return is_letter and not self._asked.is_head and self._asked.caller.may(DOCUMENT, "r")

    def _rank(self, candidate: Candidate, resource: Resource) -> Rank | None:
        """Return the rank of a match; None if the resource does not match."""
        needs_dates = self._request.dates or not candidate.is_placed
        dates = search_dates_of(resource, self._asked.kind, resource["meta"]["lastUpdated"]) if needs_dates else {}
        if (self._filters and not self._has_codes(resource)) or (needs_dates and not self._timing.matches(dates)):
            return None
        if self._hides_withdrawn and is_entered_in_error(resource) and not self._timing.is_poll:
            return None
        if self._hides_ended_denials and _is_ended_denial(resource):
            return None
        return candidate.position if candidate.is_placed else self._timing.position(dates), candidate.record


def _is_withdrawn_letter(candidate: Candidate) -> bool:
    is_corrected = candidate.entry is not None and len(candidate.entry.versions) > 1
    return is_corrected and candidate.status == "entered-in-error" and candidate.kind in (DOCUMENT, "Composition", "")


def _is_unstated(resource: Resource, kind: str, parameter: str) -> bool:
    """Tell whether a resource leaves open what a search parameter asks, so that it may be one that the caller wants."""
    if parameter == "status":
        # FHIR requires most statuses, so a missing one is written as "unknown".
        return resource.get("status") in (None, "unknown")
    return parameter in _UNSTATED_NOTES and not any(resource.get(element) for element in TOKENS[kind][parameter])


def _omits_unknown_medicines(request: FhirRequest) -> bool:
    if request.kind not in ("MedicationRequest", "MedicationStatement"):
        return False
    wanted = {each.rpartition("|")[2] for each in request.search.get("status").split(",")}
    return "active" in wanted and "unknown" not in wanted


def _is_ended_denial(resource: Resource) -> bool:
    """Tell whether it is a "no known allergy" that its sender's next list omits. It must not stand beside that list."""
    is_omitted = "extension" in resource and OMITTED in values_at(resource, "extension.url")
    return is_omitted and "inactive" in values_at(resource, "clinicalStatus.coding.code")


async def _searched_patients(request: FhirRequest) -> dict[LocalPatient, dict[str, str]]:
    """Return the patients of a search. With ``_id``, each has the versions to read, and the ids that named them."""
    patient = await resolve_search_patient(request, "patient", "subject")
    names = request.search.any_of("_id")
    if not names:
        if patient is None:
            raise ProblemError(400, "fhir.not_enforced", "name a patient: patient=Patient/ID", field="patient")
        return {patient: {}}
    found = dict[LocalPatient, dict[str, str]]()
    for name in filter(RECORD_ID.fullmatch, names):
        try:
            record = await require_readable_record(request, name)
        except ProblemError as problem:
            if problem.status not in (400, 403, 404, 410):
                raise
            continue
        owner = await resolve_patient(request, {"reference": record.patient})
        if patient is None or patient == owner or await _is_matched(request, patient, owner):
            found.setdefault(owner, {})[name if request.kind == DOCUMENT else record.newest] = name
    return found


async def _is_matched(request: FhirRequest, patient: LocalPatient, other: LocalPatient) -> bool:
    return any(each.patient == other.patient for each in (await find_matched_charts(request, patient.patient)).linked)


def _read_page(text: str, now_s: int) -> tuple[Rank | None, int, bool]:
    """Return the rank after which a page begins, the height of its snapshot, and whether that has expired."""
    if not text:
        return None, 0, False
    found = _PAGE.fullmatch(text)
    if found is None:
        raise ProblemError(400, "request.invalid", "page must come from the previous page's next link", field="page")
    is_expired = int(found["until_s"]) < now_s
    return (int(found["position"]), found["record"]), int(found["height"]), is_expired


def build_document_reference(
    request: FhirRequest, record: LedgerRecordEntry, patient: LocalPatient, letter: Resource | None = None
) -> Resource:
    """Return a record's DocumentReference: what the ledger knows, and a stored ``letter`` or a CDA's header."""
    system = f"urn:caretrace:{request.configuration.chain_id}"
    codings = [
        {"system": each.system, "code": each.code, "display": each.display}
        for each in map(CATEGORIES.get, record.categories)
        if each
    ]
    found: Resource = {
        "resourceType": "DocumentReference",
        "id": record.record,
        "meta": {"versionId": str(record.version), "lastUpdated": record.time},
        "masterIdentifier": {
            "type": {"coding": [{"system": _CODE_SYSTEM, "code": "uniqueId"}]},
            "system": system,
            "value": record.record,
        },
        "status": _status(record),
        "subject": patient.reference,
        "date": record.time,
        "custodian": {
            "type": "Organization",
            "identifier": {"system": system, "value": record.custodian},
            "display": record.custodian,
        },
        "content": [{"attachment": {"url": f"{request.base}/Binary/{record.record}"}}],
    }
    if codings:
        found |= {"type": {"coding": codings}, "category": [{"coding": [each]} for each in codings]}
    # A written report, such as an echocardiogram's, may have only the category of its subject.
    if ("document" in record.categories or letter) and not (letter and letter.get("category")):
        found.setdefault("category", []).append({"coding": [{"system": _US_CORE_CATEGORIES, "code": "clinical-note"}]})
    if record.years:
        first, last = record.years
        found["context"] = {"period": {name: str(year) for name, year in (("start", first), ("end", last)) if year}}
    if record.amends:
        target = {"reference": f"DocumentReference/{record.amends}"}
        found["relatesTo"] = [{"code": "replaces", "target": target}]
    return _with_letter(found, letter) if letter else found


def _with_letter(listed: Resource, letter: Resource) -> Resource:
    """Return a stored DocumentReference, completed by what the ledger knows."""
    found = listed | letter | {name: listed[name] for name in ("id", "custodian")}
    if listed["status"] != "current":
        found["status"] = listed["status"]
    elif is_entered_in_error(letter):
        found["status"] = "entered-in-error"
    # Clients rely on the first attachment being a link to this gateway.
    binaries = listed["content"][0]["attachment"]["url"].removesuffix(listed["id"])
    stated = objects_at(letter, "content")
    if not any(str(url).startswith(binaries) for url in values_at({"content": stated[:1]}, "content.attachment.url")):
        found["content"] = [*listed["content"], *stated]
    own = [
        each for each in objects_at(letter, "relatesTo") if each.get("code") != "replaces" or "relatesTo" not in listed
    ]
    more = [each for each in listed.get("category", ()) if each not in objects_at(letter, "category")]
    joined = {
        "category": [*objects_at(letter, "category"), *more],
        "relatesTo": [*listed.get("relatesTo", ()), *own],
    }
    return found | {name: each for name, each in joined.items() if each}


def _status(record: LedgerRecordEntry) -> str:
    if record.newest != record.record:
        return "superseded"
    # The ledger shows a withdrawal like any other correction. Only the hospital that made it knows the difference.
    return "entered-in-error" if record.entered_in_error else "current"
