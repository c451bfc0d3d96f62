"""Tells a refused clinician that the patient's visit is over, so that they need not break the glass to learn why.

A visit that the EHR reports lets the hospital's clinicians read, as a *treatment* on the ledger. ``limits.length_s`` is
the setting ``treatment_days``, and 0 turns that off. This module only words a refusal. None means that the general
refusal stays.
"""

from datetime import date

from node.hospital.access_log.days import local_date, time_zone_by_name
from node.hospital.ehr.stays.rules import DAY_S
from node.hospital.ehr.stays.situation import ChartTreatment
from node.hospital.people.name_requests import is_clinician
from node.hospital.services import NodeServices
from node.ledger.contracts.entries import PEOPLE

_TOLD_FOR_S = 120 * DAY_S
"""A month more than the longest follow-up. No late report explains a question about an older visit."""


def find_lapsed_visit(services: NodeServices, reader: bytes, chart: bytes) -> date | None:
    """Return the day on which the last visit ended, if a new one would let this hospital's ``reader`` in. Blocks."""
    treatments = services.ehr.treatments
    context = services.context
    if treatments.current(chart) or not (treatments.may_declare() and treatments.limits.length_s):
        return None
    if not is_clinician(PEOPLE.get(context.state, reader)):
        return None
    situation = treatments.situations.situation_of(chart, ChartTreatment())
    # A held visit came while its MRN seemed overlaid, so it may be another person's.
    visits = [each for each in situation.visits if not each.is_held]
    ended_s = max((each.ended_s for each in visits if each.state == "ended"), default=0)
    # Clinics often send no discharge. So an open visit ends with its last sign (``heard_s``), once that is too old. A
    # patient who is still in a bed has not left.
    for visit in visits:
        if visit.state == "open" and visit.heard_s > ended_s:
            if visit.is_open_stay or visit.heard_s + treatments.limits.length_s > context.now_s():
                return None
            ended_s = visit.heard_s
    if situation.refusal_code or not 0 <= context.now_s() - ended_s <= _TOLD_FOR_S:
        return None
    # The day would tell an excluded reader, or anybody about a confidential patient, that she was here.
    if not services.release_policies.rights_of(reader, chart).may_discover:
        return None
    return local_date(ended_s * 1000, time_zone_by_name(services.ehr.settings.time_zone))
