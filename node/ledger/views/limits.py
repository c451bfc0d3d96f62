"""Shows how a practitioner's grants limit a chart."""

from msgspec import UNSET

from caretrace.answers.limits import GrantedRecords, LimitedChart
from caretrace.protocol.consent import format_day_number
from node.ledger.views.access import PractitionerChartRights


def show_limits(rights: PractitionerChartRights, member: str) -> tuple[LimitedChart, ...]:
    """Return what the reader was granted of a chart; nothing if that is all of it."""
    grants = tuple(
        GrantedRecords(
            categories=permit.categories,
            first_day=format_day_number(permit.days.start),
            last_day=format_day_number(permit.days.end),
            is_selection=bool(permit.records or permit.tags),
        )
        for permit in rights.granted
    )
    if not grants or any(grant.has_whole_categories and not grant.categories for grant in grants):
        return ()
    closes_genetics = rights.is_emergency and rights.scope is not None and "genetics" not in rights.scope
    return (LimitedChart(member=member, grants=grants, closes_genetics=closes_genetics or UNSET),)
