"""Derives the redacted copy of an allergy that has arrived as FHIR, for readers from whom a topic in it is kept.

A *stand-in* says only that there is an allergy (``sensitive_allergies``). It is used if the substance itself is
sensitive, or the allergy is not fully understood. An allergy that has ended or is refuted gets no stand-in.
"""

from node.formats.conversion.datatypes import drop_empty
from node.formats.conversion.facts import ClinicalFact, Conversion, Json
from node.formats.conversion.sensitive_allergies import build_stand_in, is_current_allergy, without_sensitive_text
from node.formats.fhir.elements import objects_at, values_at
from node.formats.fhir.narrative_names import narrative_of_unnamed

_DATES = ("onsetDateTime", "onsetPeriod", "lastOccurrence", "recordedDate")
_CODED = ("clinicalStatus", "verificationStatus", "type", "category", "criticality", "code")


def redact_fhir_allergy(allergy: Json, record: str, *, hides_substance: bool = False) -> Conversion:
    """Return the allergy without its sensitive words, or its stand-in. ``record`` keeps that one fact's id stable.

    Only known elements are copied: a narrative, an extension, a recorder or a visit may all reveal the topic. But
    a narrative that is the allergy's only name becomes its code's text, and is judged like that.
    """
    if name := narrative_of_unnamed(allergy):
        allergy = allergy | {"code": {"text": name}}
    reactions = objects_at(allergy, "reaction")
    comments = (*values_at(allergy, "note.text"), *values_at(allergy, "reaction.note.text"))
    copy = _select(allergy, "resourceType", *_CODED)
    copy["reaction"] = [*map(_copy_reaction, reactions)]
    copy["note"] = [{"text": str(text)} for text in (*values_at(allergy, "reaction.description"), *comments)]

    substances = [*objects_at(allergy, "code"), *objects_at(allergy, "reaction.substance")]
    has_modifier = any("modifierExtension" in each for each in (allergy, *reactions))
    is_understood = substances and all(map(_has_name, substances)) and not has_modifier
    redacted = without_sensitive_text(copy) if is_understood and not hides_substance else None
    if redacted is None and not is_current_allergy(allergy):
        return Conversion(format="fhir")
    # With the same dates, it is in the same periods of the patient's consents.
    resource = (redacted or build_stand_in()) | _select(allergy, *_DATES)
    return Conversion(format="fhir", facts=[ClinicalFact(drop_empty(resource), (record,))])


def stand_in_for_fhir_allergy(allergy: Json, record: str) -> Conversion:
    """Return the stand-in of an allergy that the sender or a person has labelled. Any word of it may be private."""
    stand_in = ClinicalFact(build_stand_in() | _select(allergy, *_DATES), (record,), is_unlabelled=True)
    return Conversion(format="fhir", facts=[stand_in] if is_current_allergy(allergy) else [])


def _copy_reaction(reaction: Json) -> Json:
    signs = [*filter(_has_name, objects_at(reaction, "manifestation"))]
    return _select(reaction, "substance", "severity", "onset") | {"manifestation": signs}


def _has_name(concept: Json) -> bool:
    """The topic of a code without a name cannot be judged."""
    return any(values_at(concept, "text")) or any(values_at(concept, "coding.display"))


def _select(element: Json, *names: str) -> Json:
    return {name: element[name] for name in names if name in element}
