"""Lists the records of a chart together with those of the charts that hospitals have matched with it.

A *match* is a chart that hospitals take to be the same person's. Each chart needs a permission of its own. A listing
has the gap ``linked`` while its chart has matches. That gap is removed only if all of them are in the result, either
with their records or with the gap ``not_permitted``.
"""

from collections.abc import Callable

from caretrace.answers.emergency import LinkedFiles
from caretrace.answers.gaps import RecordGap
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.passes import sign_pass
from caretrace.client.record_lists import RecordListing
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.operations.worklist import MATCHED_CHARTS

_LINKED = "linked"


def list_matched_charts(
    session: Session, patient: str, list_chart: Callable[[str], RecordListing], reader: Key | None = None
) -> dict[str, RecordListing]:
    """Return the listing of a chart and of each of its matches, by DID. A chart that is refused is a gap.

    On the node's socket, other hospitals name their matches only for a ``reader``.

    Raises:
        CareTraceError: all are refused, or a request fails.
    """
    listings = dict[str, RecordListing]()
    refusals = dict[str, CareTraceError]()

    def list_with_matches(chart: str) -> LinkedFiles:
        try:
            listings[chart] = list_chart(chart)
        except CareTraceError as error:
            if error.exit_code != Exit.REFUSED:
                raise
            refusals[chart] = error
        is_linked = chart in refusals or any(each.cause == _LINKED for each in listings[chart].gaps)
        return fetch_matches(session, chart, reader) if is_linked else LinkedFiles(linked=[], unanswered=[])

    matches = {patient: list_with_matches(patient)}
    matches |= {each.patient: list_with_matches(each.patient) for each in matches[patient].linked}
    if not listings:
        raise refusals[patient]
    for chart, found in matches.items():
        if chart in refusals:
            named = (each.member for some in matches.values() for each in some.linked if each.patient == chart)
            listings[chart] = RecordListing([], [not_permitted_gap(next(named, session.status.member))], [], False)
        # A match of a match is not listed, so it stays a gap.
        elif found.linked and not found.unanswered and all(each.patient in matches for each in found.linked):
            listings[chart] = listings[chart]._replace(gaps=[e for e in listings[chart].gaps if e.cause != _LINKED])
    return listings


def not_permitted_gap(member: str) -> RecordGap:
    """Return the gap for a hospital's chart that needs a permission of its own."""
    return RecordGap(member=member, cause="not_permitted", types=[])


def fetch_matches(session: Session, chart: str, reader: Key | None = None) -> LinkedFiles:
    """Return a chart's matches. Patients and delegates get none."""
    query = {"pass": sign_pass(session, reader, chart)} if reader and not session.caller else {}
    try:
        return session.node.get(MATCHED_CHARTS.path(), LinkedFiles, patient=chart, **query)
    except CareTraceError as error:
        if error.exit_code != Exit.REFUSED:
            raise
        return LinkedFiles(linked=[], unanswered=[])
