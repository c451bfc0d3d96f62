"""Maps where a patient went after a stay to an Observation.

It is no part of the Encounter, whose labels pass to all records of the stay: "psychiatric hospital" would hide them.
"""

from xml.etree.ElementTree import Element

from node.formats.conversion.cda_values import CdaValueReader
from node.formats.conversion.datatypes import build_coding, build_hl7_concept, concept_key, concept_name, drop_empty
from node.formats.conversion.facts import ClinicalFact, ClinicalFactStatus, Json
from node.formats.conversion.hl7_values import Hl7Segment
from node.formats.conversion.placeholders import is_uncoded_placeholder
from node.formats.conversion.stays import refer_to_stay
from node.summary_definition import DISPOSITION_CODE

_STANDARD_NAMES = {
    "01": "home",
    "02": "another hospital",
    "03": "skilled nursing facility",
    "04": "intermediate care facility",
    "05": "another kind of institution",
    "06": "home, with home health care",
    "07": "left against medical advice",
    "09": "admitted to this hospital",
    "20": "died",
    "30": "still a patient",
    "50": "hospice at home",
    "51": "hospice facility",
    "62": "rehabilitation facility",
    "63": "long-term care hospital",
    "65": "psychiatric hospital",
}
"""The usual codes of HL7's table 0112 and of the US billing form UB-04. A hospital may define its own."""
_PSYCHIATRIC_CODES = ("65", "93", "psy")


def map_hl7_disposition(visit: Hl7Segment, stay: ClinicalFact, *, is_reopened: bool) -> list[ClinicalFact]:
    """Return what PV1-36 and PV1-37 say, or its withdrawal. Before the discharge they are only a plan."""
    if is_reopened or not stay.has_content:
        return [
            ClinicalFact({"resourceType": "Observation", "code": _build_code()}, stay.key, ClinicalFactStatus.WITHDRAWN)
        ]
    if stay.resource["status"] != "finished":
        return []
    code, name, *_ = *visit.value(37).split("&"), ""
    return _build_disposition(visit.concept(36), name or code, stay)


def map_cda_disposition(values: CdaValueReader, encounter: Element, stay: ClinicalFact) -> list[ClinicalFact]:
    """Return the disposition in a document's header or in an entry, if it states one."""
    element = encounter.find("dischargeDispositionCode")
    if element is None or (element.get("nullFlavor") and not len(element)):
        return []
    return _build_disposition(values.read_concept(element), "", stay)


def is_disposition(fact: ClinicalFact) -> bool:
    """Tell whether a fact states or withdraws a disposition."""
    return concept_key(fact.concept) == DISPOSITION_CODE


def _build_code() -> Json:
    return drop_empty({"coding": [build_coding("LN", DISPOSITION_CODE)], "text": "Discharge disposition"})


def _build_disposition(stated: Json, place: str, stay: ClinicalFact) -> list[ClinicalFact]:
    parts = ("" if is_uncoded_placeholder(stated) else _name_disposition(stated), place)
    if not any(parts):
        return []
    period = stay.resource.get("period", {})
    resource = {
        "resourceType": "Observation",
        "status": "final",
        "category": [build_hl7_concept("observation-category", "social-history")],
        "code": _build_code(),
        "encounter": refer_to_stay(stay.resource.get("identifier", [{}])[0].get("value", "")),
        "effectiveDateTime": period.get("end") or period.get("start"),
        "valueCodeableConcept": stated | {"text": ", ".join(filter(None, parts))},
    }
    fact = ClinicalFact(drop_empty(resource), stay.key, stay.stage)
    if concept_key(stated).casefold() in _PSYCHIATRIC_CODES:
        fact.topics = frozenset({"PSY"})
    return [fact]


def _name_disposition(stated: Json) -> str:
    name = concept_name(stated)
    standard = _STANDARD_NAMES.get(name.zfill(2))
    return f"{standard} (standard meaning of code {name})" if standard else name
