"""Recognises what senders write in place of a fact: "not asked" and "NKDA" are no allergens."""

import re

from node.formats.conversion.datatypes import build_no_known_allergy, concept_key, concept_name
from node.formats.conversion.facts import Json

# The words and SNOMED CT codes for "no known allergy", each with the category that it denies. Empty means all.
_DENIALS = {
    **dict.fromkeys(("nka", "no known allergies", "no known allergy", "716186003"), ""),
    **dict.fromkeys(("nkda", "nkma", "no known drug allergies", "no known drug allergy", "409137002"), "medication"),
    **dict.fromkeys(("nkfa", "no known food allergies", "429625007"), "food"),
}
_UNKNOWN = re.compile(r"((allergies|allergy status|allergien) )?(unknown|unk|n a|unbekannt|)")
# A placeholder has a negation and a word about recording, and otherwise only fillers: "No allergies on file".
_NEGATIONS, _RECORDING, _FILLERS = (
    frozenset(each.split())
    for each in (
        "no not none unable keine nicht",
        """applicable asked assess assessed available data documented entered file information obtain obtained provided
        recorded reviewed angabe angaben erfragt erhoben""",
        """about allergien allergies allergy are be been could for has have history is medication medications on patient
        problem problems procedure procedures section status the there this to was were yet immunization
        immunizations result results sign signs smoking vital""",
    )
)
_EMPTY_LIST_WORDS = frozenset(
    {
        *("no", "none", "keine", "known", "active", "current", "present", "available", "applicable"),
        *("data", "information", "documented", "entered", "recorded", "reported", "file"),
    }
)
_KIND_OF_ALLERGY = re.compile(
    r"adverse|allerg(y|ies|ic)|disorder|drugs?|environmental|finding|food|intolerance|medications?|propensity|reactions?"
    r"|substance|to"
)


def names_substance(text: str) -> bool:
    """Tell whether a text says more than the kind of an allergy, such as "Propensity to adverse reactions to drug"."""
    return not all(map(_KIND_OF_ALLERGY.fullmatch, re.findall(r"\w+", text.casefold())))


def is_placeholder(text: str) -> bool:
    """Tell whether a text only says that nothing was recorded. Any other word may name a substance."""
    words = re.findall(r"\w+", text.casefold())
    said = {*words} - _FILLERS
    is_unrecorded = said & _NEGATIONS and said & _RECORDING and said <= _NEGATIONS | _RECORDING
    return bool(is_unrecorded or _UNKNOWN.fullmatch(" ".join(words)))


def says_none(text: str, title: str) -> bool:
    """Tell whether a text only says that its section is empty, as "No medications administered" under that title."""
    words = {*re.findall(r"\w+", text.casefold())}
    others = words - _EMPTY_LIST_WORDS - _FILLERS - {*re.findall(r"\w+", title.casefold())}
    return bool(words & _NEGATIONS) and not others


def is_uncoded_placeholder(concept: Json) -> bool:
    """Tell whether a concept has neither a code nor a real name."""
    return "coding" not in concept and is_placeholder(concept_name(concept))


def normalise_no_known_allergy(allergen: Json) -> Json:
    """Return the coded "no known allergy" if an allergen says just that, and else the allergen."""
    names = [each.casefold().rstrip(".") for each in (concept_key(allergen), concept_name(allergen))]
    # HL7 v2 may give a code two texts: "NKDA (No known drug allergies)".
    if all(each in _DENIALS for each in names[1].removesuffix(")").split(" (")):
        names.append(names[1].partition(" (")[0])
    return next((build_no_known_allergy(_DENIALS[each]) for each in names if each in _DENIALS), allergen)


def is_no_known_allergy(allergen: Json) -> bool:
    """Tell whether a normalised allergen denies allergies."""
    return concept_key(allergen) in _DENIALS
