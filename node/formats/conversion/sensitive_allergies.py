"""Keeps an allergy in sight of a reader from whom the patient keeps a topic that it mentions."""

from collections.abc import Iterator
from datetime import MAXYEAR

from node.formats.analysis.classification import classify_resource
from node.formats.conversion.datatypes import (
    Hl7Time,
    build_hl7_concept,
    build_notes,
    concept_key,
    concept_name,
    drop_empty,
)
from node.formats.conversion.excerpts import build_also_sent_excerpt
from node.formats.conversion.facts import ClinicalFact, Json
from node.formats.fhir.elements import values_at

UNNAMED_SUBSTANCE = "Substance not named in this entry"
_ADVICE = "Another entry may name it. Ask the patient about allergies before you prescribe."
_UNNAMED_REACTION = "reaction not named in this entry"
_NOTES_OF_MAPPERS = ("Severity: ", "The coded ", "Copied from the text ")


def separate_sensitive_text(allergy: ClinicalFact, written: Hl7Time | None = None) -> list[ClinicalFact]:
    """Move an allergy's sensitive reactions and comments into an excerpt, and return the new facts.

    An allergy with a sensitive substance stays whole, because prescribing systems check its code. It gets a stand-in.
    ``written`` is the time of its document.
    """
    topics = _find_topics(allergy.resource)
    if not (topics and allergy.has_content):
        return []
    reactions = [*map(_without_sensitive_signs, allergy.resource.get("reaction", ()))]
    notes = _without_sensitive_notes(allergy.resource.get("note", []))
    rest = drop_empty(allergy.resource | {"reaction": reactions, "note": notes})
    if _find_topics(rest):
        return [_build_stand_in(allergy)] if _is_current(allergy.resource) else []
    kept_lines = {*_lines_of(rest)}
    moved_lines = [line for line in _lines_of(allergy.resource) if line not in kept_lines]
    allergy.resource = rest
    excerpt = build_also_sent_excerpt(allergy, moved_lines, time=written)
    excerpt.topics |= topics
    return [excerpt]


def _find_topics(elements: Json) -> frozenset[str]:
    return frozenset(classify_resource({"resourceType": "AllergyIntolerance"} | elements, None, MAXYEAR).guessed_labels)


def _without_sensitive_signs(reaction: Json) -> Json:
    """FHIR has no severity without a manifestation, so a sensitive one leaves a placeholder."""
    signs = [sign for sign in reaction["manifestation"] if not _find_topics({"code": sign})]
    return reaction | {"manifestation": signs or [{"text": _UNNAMED_REACTION}]}


def _without_sensitive_notes(notes: list[Json]) -> list[Json]:
    """The sender's comments stay or go together, because a sentence may run on in the next one."""
    comments = [note for note in notes if not note["text"].startswith(_NOTES_OF_MAPPERS)]
    if _find_topics({"note": comments}):
        notes = [note for note in notes if note["text"].startswith(_NOTES_OF_MAPPERS)]
    return [note for note in notes if not _find_topics({"note": [note]})]


def _lines_of(allergy: Json) -> Iterator[str]:
    yield from (f"Reaction: {concept_name(sign)}" for sign in values_at(allergy, "reaction.manifestation"))
    yield from values_at(allergy, "note.text")


def _is_current(allergy: Json) -> bool:
    is_refuted = concept_key(allergy.get("verificationStatus", {})) == "refuted"
    return concept_key(allergy["clinicalStatus"]) == "active" and not is_refuted


def _build_stand_in(allergy: ClinicalFact) -> ClinicalFact:
    """It is the same for all substances. Even a key would tell which: a reader could try each against its id."""
    resource = {
        "resourceType": "AllergyIntolerance",
        "clinicalStatus": build_hl7_concept("allergyintolerance-clinical", "active"),
        "code": {"text": UNNAMED_SUBSTANCE},
        "note": build_notes([_ADVICE]),
    }
    return ClinicalFact(resource, (), quotes=(allergy,))
