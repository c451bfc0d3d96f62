"""Maps a stay or a visit to an Encounter.

It has no reason, ward or service: all records of a stay take over its labels, so one diagnosis would hide them all.
"""

from collections.abc import Sequence
from xml.etree.ElementTree import Element

from node.formats.conversion.cda_values import read_attribute, read_time
from node.formats.conversion.datatypes import TERMINOLOGY, Hl7Time, build_period, concept_name, drop_empty
from node.formats.conversion.facts import ClinicalFact, ClinicalFactStatus, Json
from node.formats.conversion.hl7_values import Hl7Segment, find_segment
from node.formats.hl7v2.visit_events import (
    ARRIVALS,
    CANCELLATIONS,
    CANCELLED_DISCHARGE,
    CLASS_CHANGES,
    DISCHARGE,
    PLANS,
    VisitEvent,
)

# PV1-2: inpatient, obstetrics, emergency, outpatient, recurring, and pre-admission. N means that there is no visit.
_CLASSES = {"I": "IMP", "B": "IMP", "E": "EMER", "O": "AMB", "R": "AMB", "P": "PRENC"}
_CDA_CLASSES = (*_CLASSES.values(), "ACUTE", "NONAC", "OBSENC", "SS", "HH", "VR", "FLD")
_HOSPITAL_ADMISSION = "32485007"
"""In SNOMED CT."""
_CLASSES_BY_NAME = {"inpatient": "IMP", "hospital admission": "IMP", "emergency": "EMER"}
# A transfer, an update of the patient, and a cancelled transfer. They neither begin nor reopen a stay.
_UPDATES = ("A02", "A08", "A12")
_EVENTS = (*ARRIVALS, *PLANS, *CANCELLATIONS, *_UPDATES, *CLASS_CHANGES, DISCHARGE, CANCELLED_DISCHARGE)
_ENCOUNTER = "componentOf/encompassingEncounter"


def refer_to_stay(visit_number: str) -> Json:
    """Return a Reference by identifier, because the Encounter may arrive later or never; empty without a number."""
    return {"type": "Encounter", "identifier": {"value": visit_number}} if visit_number else {}


def read_visit_authority(visit: Hl7Segment) -> str:
    """Return who has assigned a PV1's visit number: its name, or else its universal id; empty if it has neither."""
    name, universal_id, *_ = *visit.value(19, 4).upper().split("&"), ""
    return name or universal_id


def is_in_hospital(visit: Hl7Segment) -> bool:
    """Tell whether a PV1 is that of an inpatient, or of the emergency department."""
    return _read_class(visit) in ("IMP", "EMER")


def _read_class(visit: Hl7Segment) -> str:
    code = visit.code(2)
    return _CLASSES.get(
        code[:1] if code in ("IP", "INPATIENT", "OP", "OUTPATIENT", "ED", "ER", "EMERGENCY") else code, ""
    )


def read_event(segments: Sequence[Hl7Segment]) -> str:
    """Return the trigger event of an ADT message, such as ``A01``."""
    return segments[0].value(9, 2).upper() or find_segment(segments, "EVN").code(1)


def cancels_discharge(segments: Sequence[Hl7Segment]) -> bool:
    """Tell whether an ADT message reopens its stay."""
    return read_event(segments) == CANCELLED_DISCHARGE


def may_not_have_begun(segments: Sequence[Hl7Segment]) -> bool:
    """Tell whether a message plans or cancels an admission, so that its procedures may never have happened."""
    event = read_event(segments)
    is_cancelled = CANCELLATIONS.get(event) in (VisitEvent.CANCELLED, VisitEvent.PLAN_CANCELLED)
    return is_cancelled or event in PLANS or find_segment(segments, "PV1").code(2) == "P"


def map_hl7_stay(segments: Sequence[Hl7Segment]) -> ClinicalFact | None:
    """Return the stay of an ADT message; None if it says nothing about one."""
    header = find_segment(segments, "EVN")
    event = read_event(segments)
    visit = find_segment(segments, "PV1")
    if event not in _EVENTS or not visit.name or visit.code(2) == "N":
        return None
    occurred = _first_known(header.time(6, 2), segments[0].time(7))
    # PV1-44 and PV1-45 are the admission and the discharge. PV2-8 is the expected admission.
    start = visit.time(44)
    end = Hl7Time() if event == CANCELLED_DISCHARGE else visit.time(45)
    # A stay that nothing identifies could never be ended.
    key = visit.value(19) or (start.value and start.key)
    if not key or (event in _UPDATES and not (start.value or end.value)):
        return None
    status = "in-progress" if is_in_hospital(visit) else "unknown"
    if event in ARRIVALS:
        start = _first_known(start, occurred)
    if event == DISCHARGE:
        end = _first_known(end, occurred)
    elif event in PLANS or visit.code(2) == "P":
        start = _first_known(find_segment(segments, "PV2").time(8), start)
        status = "planned"
    # Some senders write the expected discharge into PV1-45.
    if event != DISCHARGE and end.seconds > max(occurred.seconds, segments[0].time(7).seconds):
        end = Hl7Time()
    resource = _build_encounter(visit.value(19), _read_class(visit), status, start, end)
    fact = ClinicalFact(resource, ("stay", key), stay="update" if event in _UPDATES else "event")
    if event not in _UPDATES:
        fact.visit_event = CANCELLATIONS.get(event, VisitEvent.PLANNED if status == "planned" else VisitEvent.BEGUN)
    if event in CANCELLATIONS:
        fact.stage = ClinicalFactStatus.WITHDRAWN
    elif event == DISCHARGE:
        # It follows an admission or an update of the same second.
        fact.issued_s = (header.time(2).seconds or segments[0].time(7).seconds) + 1
    return fact


def read_cda_visit_number(document: Element) -> str:
    """Return the number of the stay or visit that a document is about; empty if it names none."""
    path = f"{_ENCOUNTER}/id"
    return read_attribute(document, path, "extension") or read_attribute(document, path, "root")


def map_cda_stay(document: Element, *, is_discharge_summary: bool) -> ClinicalFact | None:
    """Return the stay that a document is about; None if it names none, or no time."""
    encounter = document.find(_ENCOUNTER)
    if encounter is None or not (start := read_time(encounter)).value:
        return None
    end = read_time(encounter, "effectiveTime/high")
    number = read_cda_visit_number(document)
    codes = [read_attribute(encounter, path, "code") for path in ("code", "code/translation")]
    is_inpatient = is_discharge_summary or _HOSPITAL_ADMISSION in codes
    stay_class = next((each for each in codes if each in _CDA_CLASSES), "IMP" if is_inpatient else "")
    resource = _build_encounter(number, stay_class, "unknown", start, end)
    # The ADT feed knows better: some summaries end a running stay with their own time. So only a discharge summary
    # counts as of the end. Other documents count in minutes, which keeps their order but puts them before all messages.
    issued_s = 1
    if end.value:
        issued_s = end.seconds if is_discharge_summary else end.seconds // 60
    return ClinicalFact(resource, ("stay", number, start.value[:10]), issued_s=issued_s, stay="event")


def classify_cda_encounter(kind: Json) -> Json:
    """Return the class of an entry of an encounters section. Some vendors state it only as the name of its type."""
    codings: list[Json] = kind.get("coding", [])
    for coding in codings:
        if coding.get("system") == f"{TERMINOLOGY}v3-ActCode":
            return coding
    name = concept_name(kind).casefold().removesuffix(" encounter")
    return _build_class(_CLASSES_BY_NAME.get(name, ""))


def _build_class(stay_class: str) -> Json:
    system = "v3-ActCode" if stay_class else "v3-NullFlavor"
    return {"system": TERMINOLOGY + system, "code": stay_class or "UNK"}


def _first_known(time: Hl7Time, otherwise: Hl7Time) -> Hl7Time:
    return time if time.value else otherwise


def _build_encounter(number: str, stay_class: str, open_status: str, start: Hl7Time, end: Hl7Time) -> Json:
    resource = {
        "resourceType": "Encounter",
        "identifier": [{"value": number}],
        "status": "finished" if end.value else open_status,
        "class": _build_class(stay_class),
        "period": build_period(start, end),
    }
    return drop_empty(resource)


def encode_period(encounter: Json) -> str:
    """Return an Encounter's start and end, as the derivation table stores them."""
    period = encounter.get("period", {})
    return f"{period.get('start', '')}/{period.get('end', '')}"


def complete_period(fact: ClinicalFact, earlier_period: str) -> Json:
    """Return an Encounter with the times that its message does not repeat. A mere update reopens no stay."""
    start, _, end = earlier_period.partition("/")
    period = drop_empty({"start": start, "end": end if fact.stay == "update" else ""}) | fact.resource.get("period", {})
    if period.get("end", "9999")[:10] < period.get("start", "")[:10]:
        return fact.resource
    return fact.resource | drop_empty({"period": period, "status": "finished" if "end" in period else ""})
