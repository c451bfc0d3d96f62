"""Searches all charts of one person: the one that a request names, and those that are matched with it."""

from collections.abc import Sequence

from msgspec.structs import replace

from caretrace.answers.gaps import RecordGap
from caretrace.keys.did import encode_did
from node.hospital.ehr.identity.discovery import sponsor_of_chart
from node.hospital.ehr.identity.matched_charts import LINKED
from node.hospital.records.search.snapshot import has_records_above
from node.hospital.services import NodeServices
from node.hospital.sso.schemas import CandidateRequest, Candidates, parse_did_field
from node.hospital.sso.search_candidates import list_search_candidates
from node.hospital.sso.users import LoggedInPerson
from node.ledger.contracts.people import LINKS
from node.ledger.contracts.signers import is_unclaimed_patient


async def list_records_of_matched_charts(
    services: NodeServices, user: LoggedInPerson, request: CandidateRequest
) -> Candidates:
    """List the next records of a search. A matched chart that the caller may not read is a gap.

    Raises:
        SsoRequestError: the caller may read none of these charts, or the request is not valid.
    """
    finder = services.ehr.matches
    named = parse_did_field(request.patient, "patient")
    found = dict[bytes, Candidates]()
    if finder.may_read(user.did, named):
        found[named] = await list_search_candidates(services, user, request)
    matches = {named: await finder.find(named, user.did, found[named].gaps if found else ())}
    charts = [*dict.fromkeys((named, *(each for some in matches[named].values() for each in some)))]
    for chart in (each for each in charts[1:] if finder.may_read(user.did, each)):
        found[chart] = await list_search_candidates(services, user, replace(request, patient=encode_did(chart)))
        matches[chart] = await finder.find(chart, user.did, found[chart].gaps)
    if not found:
        return await list_search_candidates(services, user, request)
    found = await _at_one_height(services, user, request, found)

    def is_followed(chart: bytes, gap: RecordGap) -> bool:
        """A match of a match is not read, so it stays a gap."""
        return gap.cause == LINKED and gap.member in matches[chart] and {*matches[chart][gap.member]} <= {*charts}

    gaps = [gap for chart, each in found.items() for gap in each.gaps if not is_followed(chart, gap)]
    state = services.ledger.state
    with_key = [each for each in charts if not is_unclaimed_patient(state, each)]
    if len(with_key) == 1 and LINKS.get(state, with_key[0]):
        # The ledger shows that the patient has linked another key. Only a break-glass access learns which.
        gaps.append(RecordGap(member=sponsor_of_chart(state, with_key[0]), cause=LINKED, types=[]))
    closed = (sponsor_of_chart(state, each) for each in charts if each not in found)
    gaps += [RecordGap(member=member, cause="not_permitted", types=[]) for member in closed]
    return replace(_merge_pages([*found.values()], request.limit), gaps=tuple(gaps))


async def _at_one_height(
    services: NodeServices, user: LoggedInPerson, request: CandidateRequest, pages: dict[bytes, Candidates]
) -> dict[bytes, Candidates]:
    """List those charts again that have changed while the others were listed. The next page names only one height."""
    height = max(page.height for page in pages.values())
    again = dict[bytes, Candidates]()
    for chart, page in pages.items():
        if page.height < height and has_records_above(services.ledger.state, chart, page.height):
            its_request = replace(request, patient=encode_did(chart), height=height)
            listed = await list_search_candidates(services, user, its_request)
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
        not_asked=tuple(each for each in pages[0].not_asked if all(each in page.not_asked for page in pages)),
    )
