"""Keeps an allergy in sight of a reader from whom the patient keeps a topic that it mentions.

A label on the whole allergy would hide it. So the sensitive words move into an *excerpt*, a labelled record of its own.
If the rest is still sensitive, such as an HIV medicine, the allergy stays whole, and a *stand-in* without that label
says only that there is an allergy.
"""

import re
from collections.abc import Iterator
from datetime import MAXYEAR

from node.formats.analysis.classification import classify_resource
from node.formats.conversion.datatypes import (
    Hl7Time,
    build_hl7_concept,
    build_notes,
    concept_name,
    drop_empty,
)
from node.formats.conversion.excerpts import build_also_sent_excerpt
from node.formats.conversion.facts import ClinicalFact, Json
from node.formats.conversion.placeholders import is_no_known_allergy
from node.formats.fhir.elements import values_at
from node.summary_definition import DENIAL_CODES, DENIAL_PATTERN

UNNAMED_SUBSTANCE = "Substance not named in this entry"
_ADVICE = "Another entry may name it. Ask the patient about allergies before you prescribe."
_UNNAMED_REACTION = "reaction not named in this entry"
# How the notes begin that conversion writes itself, in ``cda_entries``, ``hl7_messages``, ``datatypes`` and
# ``cda_narrative``. Any other note counts as the sender's comment.
_NOTES_OF_MAPPERS = ("Severity: ", "The coded ", "Copied from the text ")


def separate_sensitive_text(allergy: ClinicalFact, written: Hl7Time | None = None) -> list[ClinicalFact]:
    """Move an allergy's sensitive reactions and comments into an excerpt, and return the new facts.

    An allergy with a sensitive substance stays whole, because prescribing systems check its code. It gets a stand-in.
    ``written`` is the time of its document.
    """
    topics = _find_topics(allergy.resource)
    if not (topics and allergy.has_content):
        return []
    if (rest := without_sensitive_text(allergy.resource)) is None:
        # Even a key would tell the substance: a reader could try each against the stand-in's id.
        return [ClinicalFact(build_stand_in(), (), quotes=(allergy,))] if is_current_allergy(allergy.resource) else []
    kept_lines = {*_lines_of(rest)}
    moved_lines = [line for line in _lines_of(allergy.resource) if line not in kept_lines]
    allergy.resource = rest
    excerpt = build_also_sent_excerpt(allergy, moved_lines, time=written)
    excerpt.topics |= topics
    return [excerpt]


def without_sensitive_text(allergy: Json) -> Json | None:
    """Return an allergy without its sensitive reactions and comments; None if the rest is still sensitive."""
    reactions = [*map(_without_sensitive_signs, allergy.get("reaction", ()))]
    notes = _without_sensitive_notes(allergy.get("note", []))
    rest = drop_empty(allergy | {"reaction": reactions, "note": notes})
    return None if _find_topics(rest) else rest


def has_sensitive_substance(allergy: Json) -> bool:
    """Tell whether the substance alone reveals a topic."""
    substances = (*values_at(allergy, "code"), *values_at(allergy, "reaction.substance"))
    return any(_find_topics({"code": substance}) for substance in substances)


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


def is_current_allergy(allergy: Json) -> bool:
    """Tell whether no status ends or refutes it, and it does not say "no known allergy"."""
    names = (*values_at(allergy, "code.coding.code"), *values_at(allergy, "code.text"))
    if any(each in DENIAL_CODES or is_no_known_allergy({"text": str(each)}) for each in names):
        return False
    statuses = (
        *values_at(allergy, "clinicalStatus.coding.code"),
        *values_at(allergy, "verificationStatus.coding.code"),
    )
    return not any(status in ("inactive", "resolved", "refuted") for status in statuses)


def says_only_no_allergy(allergy: Json) -> bool:
    """Tell whether it says "no known allergy" and nothing else. Some senders name an exception beside that."""
    names = [*values_at(allergy, "code.text")] or [*values_at(allergy, "code.coding.code")]
    says_none = any(each in DENIAL_CODES or re.match(DENIAL_PATTERN, str(each), re.IGNORECASE) for each in names)
    says_more = allergy.get("reaction") or allergy.get("note") or allergy.get("criticality") == "high"
    return says_none and not says_more


def build_stand_in() -> Json:
    """Return an allergy that is the same for all substances."""
    return {
        "resourceType": "AllergyIntolerance",
        "clinicalStatus": build_hl7_concept("allergyintolerance-clinical", "active"),
        "code": {"text": UNNAMED_SUBSTANCE},
        "note": build_notes([_ADVICE]),
    }
