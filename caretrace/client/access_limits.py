"""Tells a reader that a search or an export asks for more than they were granted.

The sentences come from the reader's grants alone. So they are the same whether or not the patient has other records.
"""

from collections.abc import Iterable

from caretrace.answers.limits import GrantedRecords, LimitedChart
from caretrace.protocol.codes import CATEGORIES

GENETICS_CLOSED = (
    "Genetic records stay closed in this emergency, also letters and diagnoses that name a genetic finding."
)
PROTECTED_ELSEWHERE = "If another hospital protects this patient, or they opted out there, its chart may not be shown."
"""Every emergency says this. Saying it only of such patients would reveal that the hospital knows them."""


def describe_limits(charts: Iterable[LimitedChart], searched: set[str], *, has_matches: bool) -> str:
    """Return a sentence for each chart in which the reader's access limits a search; empty if there is none.

    A reader of all laboratory results who has found some is not told each time that vital signs are closed.
    """
    sentences = list[str]()
    for chart in charts:
        if chart.closes_genetics:
            sentences.append(GENETICS_CLOSED)
        covered = searched & _fully_granted(chart)
        if covered == searched or (covered and has_matches):
            continue
        grants = "; ".join(dict.fromkeys(map(_describe_grant, chart.grants)))
        sentences.append(f"In the chart at {chart.member}, your access covers only: {grants}.")
    return " ".join(dict.fromkeys(sentences))


def _fully_granted(chart: LimitedChart) -> set[str]:
    return {name for grant in chart.grants if grant.has_whole_categories for name in grant.categories}


def _describe_grant(grant: GrantedRecords) -> str:
    text = ", ".join(CATEGORIES[name].display for name in grant.categories) or "records"
    if grant.is_selection:
        text = f"selected {text}"
    if grant.first_day:
        text += f" from {grant.first_day}"
    if grant.last_day:
        text += f" until {grant.last_day}"
    return text
