"""Searches all charts of one person: the one that a request names, and those that are matched with it.

``PersonCharts`` finds the charts, and ``search_candidates`` lists each. This module merges their pages, and adds the
*gaps* that concern the whole person: notes that the result may lack data. A *ground* is what permits a read: a consent,
a treatment or an emergency.

A *poll* asks only for what has changed since a time, its *bound*. It would never get older records that have become
readable since, nor learn of an erasure, which leaves no stub. The gap ``reload`` tells its client to search once
without the bound.
"""

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from caretrace.answers.gaps import RecordGap
from caretrace.keys.did import encode_did
from node.formats.fhir.search import ADDED, DateFilterAndSort
from node.hospital.ehr.identity.discovery import sponsor_of_chart
from node.hospital.ehr.identity.matched_charts import LINKED
from node.hospital.ehr.identity.person_charts import GapListener, PersonCharts
from node.hospital.member.batching import run_concurrently
from node.hospital.member.threads import in_thread
from node.hospital.people.reader_rights import UnlistedCause
from node.hospital.records.release.release_policy import IN_DOUBT
from node.hospital.records.search.snapshot import has_records_above
from node.hospital.services import NodeServices
from node.hospital.sso.schemas import CandidateRequest, Candidates, FailureKind, SsoRequestError, parse_did_field
from node.hospital.sso.search_candidates import list_search_candidates
from node.hospital.sso.users import LoggedInPerson
from node.ledger.contracts.people import LINKS
from node.ledger.contracts.record_state import load_holders, require_record
from node.ledger.contracts.signers import is_unclaimed_patient
from node.ledger.views.access import PractitionerChartRights
from node.ledger.views.rendering import format_time_ms

_PagesByChart = dict[bytes, list[Candidates]]
"""Each chart has one page for each search."""


async def list_records_of_matched_charts(
    services: NodeServices, user: LoggedInPerson, requests: Sequence[CandidateRequest]
) -> list[Candidates]:
    """List the next records of each search. A matched chart that the caller may not read is a gap.

    Several searches must be ``joinable``. They ask once for the gaps and the matches of each chart.

    Raises:
        SsoRequestError: the caller may read none of these charts, or a request is not valid.
    """
    finder = services.ehr.matches
    named = parse_did_field(requests[0].patient, "patient")

    async def list_chart(chart: bytes, on_gaps: GapListener) -> tuple[list[Candidates], list[RecordGap]]:
        in_chart = [replace(request, patient=encode_did(chart)) for request in requests]
        pages = await list_search_candidates(services, user, in_chart, on_gaps)
        return pages, [gap for page in pages for gap in page.gaps]

    person = PersonCharts(finder, user.did, named, partial(finder.may_read, user.did), list_chart)
    await person.list_all()
    # The caller may list no chart. Listing the named one anyway gives the usual refusal, and logs the attempt.
    if not person.listings:
        pages = await list_search_candidates(services, user, requests)
        await _refuse_blocked_reader(services, user, requests, {named: pages})
        return pages
    await _refuse_blocked_reader(services, user, requests, person.listings)

    async def join_charts(place: int) -> Candidates:
        found = {chart: pages[place] for chart, pages in person.listings.items()}
        return await _join_charts(services, user, requests[place], person, found)

    return await run_concurrently([partial(join_charts, place) for place in range(len(requests))])


async def _join_charts(
    services: NodeServices,
    user: LoggedInPerson,
    request: CandidateRequest,
    person: PersonCharts[list[Candidates]],
    found: dict[bytes, Candidates],
) -> Candidates:
    """Return one search's page of all charts, with the gaps of the whole person."""
    found = await _at_one_height(services, user, request, found)
    gaps = [gap for chart, page in found.items() for gap in person.without_followed(chart, page.gaps)]
    state = services.ledger.state
    with_key = [each for each in person.charts if not is_unclaimed_patient(state, each)]
    if len(with_key) == 1 and LINKS.get(state, with_key[0]):
        # The ledger shows that the patient has linked another key. Only a break-glass access learns which.
        gaps.append(RecordGap(member=sponsor_of_chart(state, with_key[0]), cause=LINKED, types=[]))
    gaps += [RecordGap(member=sponsor_of_chart(state, each), cause="not_permitted", types=[]) for each in person.closed]
    if not request.records:
        gaps += await _find_reload_gaps(services, user, request, person.charts[0], [*found])
    return replace(_merge_pages([*found.values()], request.limit), gaps=tuple(gaps))


async def _find_reload_gaps(
    services: NodeServices, user: LoggedInPerson, request: CandidateRequest, named: bytes, charts: Sequence[bytes]
) -> list[RecordGap]:
    """Tell a poll of erasures, and of older readable records in a chart that is new to it or has a further ground.

    The end of an exclusion does not count, because the gap would reveal that there was one.
    """
    state = services.context.state
    search = services.record_search
    now_ms = services.wall_ms()
    bound_ms = DateFilterAndSort(request.kind, request.dates, request.order).polled_since_ms
    added_ms = search.added_charts.update(user.did, named, charts, now_ms, is_poll=bound_ms is not None)
    if bound_ms is None:
        return []

    gaps = list[RecordGap]()
    for chart in charts:
        rights = PractitionerChartRights(state, user.did, user.person, chart, now_ms)
        needs_reload = bound_ms > 0 and await in_thread(_has_erased, services, rights, chart, bound_ms, reads_only=True)
        if not needs_reload and 0 < bound_ms <= max(added_ms[chart], rights.newest_ground_ms):
            before_bound = ((ADDED, f"lt{format_time_ms(bound_ms)}"),)
            for_older = CandidateRequest(patient=encode_did(chart), kind=request.kind, dates=before_bound, limit=1)
            (older,) = await list_search_candidates(services, user, [for_older])
            needs_reload = bool(older.sorted)
        if needs_reload:
            gaps.append(RecordGap(member=sponsor_of_chart(state, chart), cause="reload", types=[]))
    return gaps


def _has_erased(services: NodeServices, rights: PractitionerChartRights, chart: bytes, since_ms: int) -> bool:
    """Tell whether a patient has lately erased a record that a reader's rights cover, of any type. This blocks."""
    state = services.context.state
    groups = services.record_search.index.groups_of(chart)
    erased = (record for key, group in groups.items() if key.is_erased for record in group)
    times = ((each, load_holders(state, each, require_record(state, each)).requested_ms) for each in erased)
    return any(rights.covers(record) for record, erased_ms in times if since_ms <= (erased_ms or 0))


async def _refuse_blocked_reader(
    services: NodeServices, user: LoggedInPerson, requests: Sequence[CandidateRequest], pages: _PagesByChart
) -> None:
    """Refuse a reader whom the patient's blocks leave no ground in any chart, whether or not she has records.

    An empty result would read as "no allergies". A search by id reports the refusal of each record instead.
    """
    searches = zip(requests, *pages.values(), strict=True)
    if all(request.records or any(page.sorted or page.unsorted for page in its) for request, *its in searches):
        return
    policies = services.release_policies.for_request()

    def why_blocked(chart: bytes) -> UnlistedCause | None:
        if policies.is_damaged(chart):
            return None
        return policies.rights_of(user.did, chart).why_blocked

    causes = await in_thread(lambda: {*map(why_blocked, pages)}, reads_only=True)
    # None: the blocks leave a ground in that chart. ``in_doubt``: only a block in a matched chart applies.
    if None in causes:
        return
    if "in_doubt" in causes:
        detail = "this chart is withheld, because the patient may have excluded you in a chart at another hospital"
        raise SsoRequestError(FailureKind.NOT_PERMITTED, IN_DOUBT, detail)
    raise SsoRequestError(FailureKind.NOT_PERMITTED, "http.not_yours", "nothing permits you to read this chart")


async def _at_one_height(
    services: NodeServices, user: LoggedInPerson, request: CandidateRequest, pages: dict[bytes, Candidates]
) -> dict[bytes, Candidates]:
    """List those charts again that have changed while the others were listed. The next page names only one height."""
    height = max(page.height for page in pages.values())
    again = dict[bytes, Candidates]()
    for chart, page in pages.items():
        if page.height < height and has_records_above(services.ledger.state, chart, page.height):
            its_request = replace(request, patient=encode_did(chart), height=height)
            (listed,) = await list_search_candidates(services, user, [its_request])
            # A gap may have closed since, with records above this height.
            closed = (each for each in page.gaps if each not in listed.gaps)
            again[chart] = replace(listed, gaps=(*closed, *listed.gaps))
    return pages | again


def _merge_pages(pages: Sequence[Candidates], limit: int) -> Candidates:
    """Return the first records of several charts in one order."""
    if len(pages) == 1:
        return pages[0]
    merged = sorted((each for page in pages for each in page.sorted), key=lambda each: (each.position, each.record))
    return Candidates(
        sorted=tuple(merged[:limit]),
        unsorted=tuple(each for page in pages for each in page.unsorted),
        goes_on=len(merged) > limit or any(page.goes_on for page in pages),
        ehr_copies=tuple(each for page in pages for each in page.ehr_copies),
        height=max(page.height for page in pages),
        unanswered=tuple(each for page in pages for each in page.unanswered),
        limited_charts=tuple(chart for page in pages for chart in page.limited_charts),
        not_asked=tuple(each for each in pages[0].not_asked if all(each in page.not_asked for page in pages)),
    )
