"""Tells a reader that a search asks for more than they were granted (docs/spec/gateway.md, Limited access).

The sentences come from the reader's grants alone. So they are the same whether or not the patient has other records.
"""

from collections.abc import Iterable

from caretrace.protocol.codes import CATEGORIES, EMERGENCY_CATEGORIES
from node.formats.fhir.search import CATEGORY_OF, DOCUMENT
from node.hospital.sso.schemas import GrantedRecords, LimitedChart


def searched_categories(kind: str, category_parameter: str) -> set[str]:
    """Return the categories in which the matches of a search usually are."""
    if kind == DOCUMENT:
        return {*EMERGENCY_CATEGORIES}  # With genetics, each break-glass access would have the note.
    if kind in CATEGORY_OF:
        named = {token.rpartition("|")[2] for token in category_parameter.split(",")}
        if named <= CATEGORIES.keys():
            return named
        return {*CATEGORY_OF[kind]}
    of_type = {name for name, category in CATEGORIES.items() if kind in category.resource_types}
    return of_type or {"document"}


def describe_limits(charts: Iterable[LimitedChart], searched: set[str], *, has_matches: bool) -> str:
    """Return a sentence for each chart in which the reader's access limits a search; empty if there is none.

    A reader of all laboratory results who has found some is not told each time that vital signs are closed.
    """
    sentences = list[str]()
    for chart in charts:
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
