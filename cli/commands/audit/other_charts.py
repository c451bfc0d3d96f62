"""Finds the trails of a patient's linked, activated and matched charts, for the accounting of disclosures.

The node names the same charts as for ``audit patient``. A chart whose trail the caller cannot get is a gap.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from caretrace.client.errors import CareTraceError
from caretrace.client.passes import fetch_coverage, sign_passes
from caretrace.client.session import Session
from caretrace.client.trail import TrailPage
from caretrace.protocol.refusals import WITHHELD

_CANNOT_ASK = ("http.not_yours", "http.operator_only", WITHHELD)
"""The node does not show this to the caller."""


@dataclass
class OtherCharts:
    """The trails by DID, and a sentence for each chart that is missing."""

    trails: dict[str, TrailPage] = field(default_factory=dict)
    gaps: list[str] = field(default_factory=list)


def fetch_other_charts(session: Session, did: str, fetch_trail: Callable[[Session, str], TrailPage]) -> OtherCharts:
    """Fetch the trail of each other chart of a patient.

    Raises:
        CareTraceError: the node is not reachable, or has failed.
    """
    found = OtherCharts()
    try:
        coverage = fetch_coverage(session, did, sign_passes(session, did, may_prompt=False))
    except CareTraceError as error:
        if error.code not in _CANNOT_ASK:
            raise
        found.gaps.append("Disclosures from other charts of the patient may be missing: this node names none to you.")
        return found
    for chart in (each for each in coverage.patients if each != did):
        try:
            # Over the network, only its own key gets the trail of a linked chart.
            found.trails[chart] = fetch_trail(session.asking_as(chart) if session.caller else session, chart)
        except CareTraceError as error:
            if error.code not in _CANNOT_ASK:
                raise
            found.gaps.append(f"Disclosures from the patient's other chart {chart} are missing: ask its hospital.")
    if member := coverage.more_charts_at:
        found.gaps.append(f"Disclosures from another chart of the patient are missing: {member} knows it. Ask there.")
    return found
