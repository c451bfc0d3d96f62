"""Joins the overviews of a person's matched charts into one response, for the pages of a practitioner.

The request names one chart, and hospitals may have *matched* it with others. Each needs its own permission. One that
the caller may not list is *closed*, and has no ``overview``. Only this hospital's own staff get matches.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from msgspec import UNSET

from caretrace.answers.gaps import RecordGap
from caretrace.answers.record import ChartOverview, PersonOverview, RecordOverview
from caretrace.keys.did import encode_did
from node.hospital.ehr.identity.discovery import sponsor_of_chart
from node.hospital.ehr.identity.matched_charts import MatchedChartFinder
from node.hospital.ehr.identity.person_charts import GapListener, PersonCharts, ignore_gaps
from node.hospital.member.threads import in_thread
from node.hospital.services import NodeServices
from node.servers.api.authorization import not_a_party_error
from node.servers.api.rule_context import AuthorizationContext

ListOverview = Callable[[bytes, GapListener], Awaitable[RecordOverview]]


async def show_person_overview(
    services: NodeServices, context: AuthorizationContext | None, named: bytes, list_overview: ListOverview
) -> PersonOverview:
    """Return the overviews of a chart and its matches. The patient learns of the attempt on each that is closed.

    The operator, who has no ``context``, gets the named chart alone.

    Raises:
        ProblemError: the caller may read none of these charts.
    """
    if context is None:
        return PersonOverview(charts=[_show(services, named, await list_overview(named, ignore_gaps))])
    finder = services.ehr.matches
    reader = context.caller.did
    may_list = partial(_may_list, finder, context, named)

    async def list_chart(chart: bytes, on_gaps: GapListener) -> tuple[RecordOverview, Sequence[RecordGap]]:
        overview = await list_overview(chart, on_gaps)
        return overview, overview.incomplete or ()

    person = PersonCharts(finder, reader, named, may_list, list_chart)
    if context.is_own_staff:
        await person.list_all()
    elif may_list(named):
        person.listings[named] = await list_overview(named, ignore_gaps)
    # Each match shows a hospital that the patient uses. Only somebody who may read one of her charts learns that.
    shows_matches = context.is_own_staff and any(finder.may_read(reader, chart) for chart in person.charts)
    charts = person.charts if shows_matches else [named]
    for chart in charts:
        if chart not in person.listings:
            services.refused_openings.report(chart, reader)
    if person.listings.keys().isdisjoint(charts):
        raise not_a_party_error()
    response = PersonOverview(charts=[_show(services, chart, person.listings.get(chart)) for chart in charts])
    if not shows_matches:
        return response
    for chart, overview in person.listings.items():
        # The gap that says "she has another chart" goes if this response has that chart.
        overview.incomplete = person.without_followed(chart, overview.incomplete or ()) or UNSET
    own = person.listings.get(named)
    if own and any(gap.cause == "possible_match" for gap in own.incomplete or ()):
        possible = await in_thread(finder.possible_matches, named, reader, reads_only=True)
        response.possible_at = sorted({sponsor_of_chart(services.ledger.state, chart) for chart in possible})
    return response


def _may_list(finder: MatchedChartFinder, context: AuthorizationContext, named: bytes, chart: bytes) -> bool:
    reader = context.caller.did
    if context.acts_for_patient(chart):
        return True
    # With a consent, a blocked or withheld chart is listed too, without records. A refusal would reveal a block.
    if context.treatment(chart) and (chart == named or finder.may_read(reader, named)):
        return True
    return finder.may_read(reader, chart)


def _show(services: NodeServices, chart: bytes, overview: RecordOverview | None) -> ChartOverview:
    member = sponsor_of_chart(services.ledger.state, chart)
    return ChartOverview(patient=encode_did(chart), member=member, overview=overview)
