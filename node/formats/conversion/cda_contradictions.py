"""Compares a coded entry with its passage. The narrative is what the author has signed, so it wins.

The comparisons know English, and mark only what cannot be read in another way.

A *passage* is the row, item or paragraph of the narrative that an entry is about (``cda_passages``). The ``check_``
functions correct or remove a coded value, and leave a mark for readers. The ``complete_`` functions add what only the
passage says. ``cda`` calls both only if an entry has one fact, and a passage of its own.
"""

import re
from collections import defaultdict
from decimal import Decimal
from xml.etree.ElementTree import Element

from node.formats.conversion.cda_dosage import has_only_unread_values
from node.formats.conversion.cda_passages import Passage, name_stem
from node.formats.conversion.cda_values import preserve_sensitive_topics, read_attribute
from node.formats.conversion.datatypes import (
    add_mark,
    build_hl7_concept,
    concept_key,
    concept_name,
    drop_empty,
    mark_contradiction,
)
from node.formats.conversion.facts import ENDED_STATUSES, ClinicalFact, Json
from node.formats.conversion.placeholders import is_no_known_allergy, is_placeholder, names_substance
from node.formats.fhir.extensions import CONTINUED

PASSAGE_CHARACTERS_MAX = 2000
_MICROGRAMS = {
    **dict.fromkeys(("mcg", "ug", "\N{GREEK SMALL LETTER MU}g", "microgram"), 1),
    **dict.fromkeys(("mg", "milligram"), 1000),
    **dict.fromkeys(("g", "gm", "gram"), 1_000_000),
}
_MASS = re.compile(rf"(?<![\w.,])([0-9]{{0,9}}\.?[0-9]{{1,9}}) ?({'|'.join(_MICROGRAMS)})s?\b")
_COMPOUND = re.compile(r"g ?/|[0-9] ?(?:[-/,]|to) ?[0-9.]+ ?(?:m|mc|u)?g\b|ml\b|%")
"""A concentration, a combination, a range, or a number with a comma."""
_PIECES = re.compile(r"\b(tab|cap|puff|spray|pill|patch|actuat)")
_PIECES_MAX = 12
_SOLID_FORM = re.compile(r"\b(tab(let)?|cap(sule)?)s?\b", re.IGNORECASE)
_PARTS_OF_TABLET_MAX = 8
_AS_NEEDED = re.compile(r"(?<!not )(?<!and )\b(prn|(as|if|when) (needed|required))\b")
_COUNTS = {"once": 1, "one": 1, "twice": 2, "two": 2, "three": 3, "four": 4, "bid": 2, "tid": 3, "qid": 4}
_FREQUENCY = re.compile(
    r"\b(?:(?P<short>bid|tid|qid)|(?:every |q)(?P<hours>[0-9]{1,2}) ?h(?:ours?|rs?)?"
    r"|(?:(?P<count>once|twice|(?:one|two|three|four|[1-9])(?= times? ))(?: times?)? )?"
    r"(?:(?P<day>daily|(?:a|per|every) day)|weekly|(?:a|per|every) week))\b"
)
# If such a word remains beside a frequency, the schedule is too complex to compare.
_OTHER_SCHEDULE = re.compile(
    r"\b(times?|x|[0-9]x|every|other|and|or|then|meals|divided|max\w*|exceed|up to|twice|thrice|total|bi)\b"
)
_BEDTIME = re.compile(r"\b(at bedtime|nightly|qhs)\b")
_DAYTIME = re.compile(
    r"\b(morning|(after)?noon|evening|breakfast|lunch|dinner|supper|q?(am|pm|ac)|hours?|repeat)\b|[&+]"
)
_REPEATED = re.compile(r"\b(times|[2-9] ?x|every|each|monthly|q[0-9dap]\w*|continue\w*|[0-9]-[0-9]-[0-9])\b")
_SCHEDULING = ("timing", "asNeededBoolean", "asNeededCodeableConcept", "patientInstruction", "maxDosePerPeriod")
_HOURS = {"h": 1, "d": 24, "wk": 168}
_ALLERGEN_HEADING = re.compile(r"(allerg(y|en)|substance|agent)( name)?|name", re.IGNORECASE)
_REACTION_HEADING = re.compile(r"(adverse )?reaction(s|\(s\))?", re.IGNORECASE)
_STATUS_HEADING = re.compile(r"(\w{1,20} )?status", re.IGNORECASE)
_NOT_GIVEN = ("refused", "declined", "cancelled", "canceled", "not given", "not administered", "not done")
_CONTINUED = ("continue", "continued", "continue taking", "unchanged")
_STOPPED = ("stopped", "discontinued")
_DENIAL = re.compile(r"\b(no|not|none|non|never|den(y|ies|ied)|negative|ruled|refuted|without|tolerat\w+)\b")


def check_negation(resource: Json, passage: Passage) -> Json:
    """Mark a negated entry whose row calls it active. Such an allergy counts."""
    is_refuted = concept_key(resource.get("verificationStatus", {})) == "refuted"
    is_negated = is_refuted or resource.get("status") == "not-taken" or resource.get("doNotPerform")
    if not is_negated or "active" not in map(str.casefold, passage.cells) or _DENIAL.search(passage.text.casefold()):
        return resource
    unsaid = {"verificationStatus": None, "doNotPerform": None, "status": "unknown" if "status" in resource else None}
    return mark_contradiction(drop_empty(resource | unsaid), "negation", "the text says active.")


def check_status(resource: Json, passage: Passage) -> Json:
    """End a problem or a medicine, and take back a vaccination or a procedure, if the status in its row says so."""
    written = passage.cell_under(_STATUS_HEADING).casefold()
    kind = resource["resourceType"]
    is_active = concept_key(resource.get("clinicalStatus", {})) == "active"
    if kind == "Condition" and is_active and written in ("resolved", "inactive"):
        resource = resource | {"clinicalStatus": build_hl7_concept("condition-clinical", written)}
    elif kind in ("Immunization", "Procedure") and resource["status"] == "completed" and written in _NOT_GIVEN:
        resource = resource | {"status": "not-done"}
    elif kind.startswith("Medication") and resource["status"] == "active" and written in _STOPPED:
        resource = resource | {"status": "stopped"}
    else:
        return resource
    return mark_contradiction(resource, "status", f"the text says {written}.")


def complete_allergy(resource: Json, passage: Passage) -> Json:
    """Add what only an allergy's row says: its reaction, and the substance if the code names another, as a brand."""
    allergen = resource["code"]
    if "verificationStatus" in resource or is_no_known_allergy(allergen):
        return resource
    coded = " ".join(concept_name(allergen).split())
    written = passage.cell_under(_ALLERGEN_HEADING)
    is_named_alike = name_stem(written) in coded.casefold() or name_stem(coded) in written.casefold()
    if _is_informative(written) and not is_named_alike:
        resource = resource | {"code": allergen | {"text": f"{written} ({coded})"}}
    reaction = passage.cell_under(_REACTION_HEADING)
    if _is_informative(reaction) and "reaction" not in resource:
        resource = resource | {"reaction": [{"manifestation": [{"text": reaction}]}]}
    return resource


def _is_informative(cell: str) -> bool:
    return names_substance(cell) and not is_placeholder(cell)


def complete_status(resource: Json, passage: Passage) -> Json:
    """Give a medicine its passage's status. Vendors code current, stopped and finished ones alike as completed."""
    parts = passage.cells if passage.is_row else passage.text.rsplit(",", 1)[1:]
    written = {each.strip(" .").casefold() for each in parts}
    if written.intersection(_STOPPED) and resource["status"] in ("completed", "unknown"):
        return resource | {"status": "stopped"}
    if "active" in written and resource["status"] == "unknown":
        return resource | {"status": "active"}
    return resource


def as_single_dose(resource: Json, statement: Element, passages: list[Passage]) -> Json | None:
    """Return a medicine as one dose, if it was completed at one point in time and no word gives it a schedule.

    Its status stays unknown, so that it stays in sight: some vendors write the start of a lasting medicine so.
    """
    dosage = resource.get("dosage", [{}])[0]
    if "effectiveDateTime" not in resource or resource["status"] != "unknown":
        return None
    if read_attribute(statement, "statusCode", "code").lower() != "completed":
        return None
    has_schedule = statement.find("effectiveTime/*[@value]") is not None or dosage.keys() & _SCHEDULING
    texts = (dosage.get("text", ""), *(each.text for each in passages))
    words = " | ".join(each[:PASSAGE_CHARACTERS_MAX] for each in texts).casefold()
    if has_schedule or any(each.search(words) for each in (_FREQUENCY, _AS_NEEDED, _BEDTIME, _REPEATED)):
        return None
    return resource | {"dosage": [dosage | {"timing": {"repeat": {"count": 1}}}]}


def mark_continued(resource: Json, passages: list[Passage]) -> Json:
    """Mark a medicine whose row has that status, so that a chart does not call it new for its start."""
    is_continued = any(each.cell_under(_STATUS_HEADING).casefold() in _CONTINUED for each in passages)
    if is_continued and resource["status"] not in ENDED_STATUSES:
        return add_mark(resource, {"url": CONTINUED, "valueBoolean": True}, "Listed as continued.")
    return resource


class PlaceholderDoses:
    """Finds a coded dose that is impossible for several tablets of a document. It says nothing about the rest."""

    def __init__(self) -> None:
        self._unconfirmed = defaultdict[Decimal, list[ClinicalFact]](list)
        self._impossible_for = defaultdict[Decimal, set[str]](set)

    def add(self, medicine: ClinicalFact, passages: list[Passage]) -> None:
        """Note a medicine's coded dose, unless a text confirms it. Call this before ``check_medicine``."""
        dosage = medicine.resource.get(_dosage_element(medicine.resource), [{}])[0]
        dose = dosage.get("doseAndRate", [{}])[0].get("doseQuantity", {})
        name = concept_name(medicine.concept)
        texts = (dosage.get("text", ""), *(each.text for each in passages))
        words = " | ".join(each[:PASSAGE_CHARACTERS_MAX] for each in texts)
        for mass in _read_masses(f"{dose.get('value')} {dose.get('unit')}") - _read_masses(words):
            self._unconfirmed[mass].append(medicine)
            if _is_too_small(dose, name, words):
                self._impossible_for[mass].add(name)

    def remove(self) -> None:
        """Take such a dose from the medicines that still have it."""
        placeholders = (mass for mass, names in self._impossible_for.items() if len(names) > 1)
        for medicine in (each for mass in placeholders for each in self._unconfirmed[mass]):
            dosage = medicine.resource.get(_dosage_element(medicine.resource), [{}])[0]
            if dosage.pop("doseAndRate", None):
                detail = "it is impossible for other medicines, and is left out."
                medicine.resource = mark_contradiction(drop_empty(medicine.resource), "dose", detail)


def _dosage_element(medicine: Json) -> str:
    return "dosage" if medicine["resourceType"] == "MedicationStatement" else "dosageInstruction"


def check_medicine(resource: Json, passage: Passage) -> Json:
    """Return a medicine with its passage as directions, unless it has some, and without what that contradicts."""
    element = _dosage_element(resource)
    dosage = dict(resource.get(element, [{}])[0])
    name = concept_name(resource["medicationCodeableConcept"])
    dose = dosage.get("doseAndRate", [{}])[0].get("doseQuantity", {})
    repeat = dosage.get("timing", {}).get("repeat", {})
    words = " | ".join(passage.cells).casefold()
    disputed = list[str]()
    # A disputed part is removed and never replaced by a guess. The passage then stands as the directions.
    if written_name := _find_other_strength(name, dose, passage):
        resource = resource | {"medicationCodeableConcept": {"text": written_name}}
        disputed.append("strength")
    elif _contradicts_dose(dose, words) or _is_too_small(dose, name, words):
        disputed.append("dose")
    if disputed:
        dosage["doseAndRate"] = None
    is_coded_as_needed = any(each.startswith("asNeeded") for each in dosage)
    lacks_condition = "period" in repeat and bool(_AS_NEEDED.search(words)) and not is_coded_as_needed
    # "Every 6 hours as needed" agrees with its period, although that alone would misstate it.
    if (lacks_condition and not _FREQUENCY.search(words)) or (
        "period" in repeat and _contradicts_period(repeat, words)
    ):
        disputed.append("frequency")
    if lacks_condition or "frequency" in disputed:
        dosage["timing"] = {"repeat": {"boundsPeriod": repeat.get("boundsPeriod")}}
    text = dosage.get("text", name)
    unread = [text] if has_only_unread_values(text) else []
    lacks_directions = bool(unread) or text.casefold() == name.casefold()
    says_more = passage.is_listed and (passage.is_row or "period" not in repeat) and words != name.casefold()
    if disputed or lacks_condition or (lacks_directions and says_more):
        dosage["text"] = "; ".join((preserve_sensitive_topics(passage.text, passage.element), *unread))
    for each in disputed:
        resource = mark_contradiction(resource, each, "it is left out, so read the directions.")
    return drop_empty(resource | {element: [dosage]})


def _read_masses(text: str) -> set[Decimal]:
    """Return the masses in a text, in micrograms; none if they cannot be compared one by one."""
    text = text.casefold()
    masses = [] if _COMPOUND.search(text) else _MASS.findall(text)
    return {Decimal(number) * _MICROGRAMS[unit] for number, unit in masses} - {Decimal(0)}


def _find_other_strength(name: str, dose: Json, passage: Passage) -> str:
    """Return the passage's name for a product, if it has another strength. It may also state the whole dose."""
    coded = _read_masses(name)
    written = _read_masses(" | ".join(passage.cells))
    doses = _read_masses(f"{dose.get('value')} {dose.get('unit')}") or {each * dose.get("value", 1) for each in coded}
    if len(coded) != 1 or not written or written & (coded | doses):
        return ""
    stem = name_stem(name)
    return next((each for each in passage.cells if name_stem(each) == stem and _read_masses(each)), "")


def _contradicts_dose(dose: Json, words: str) -> bool:
    coded = _read_masses(f"{dose.get('value')} {dose.get('unit')}")
    written = _read_masses(words)
    if _PIECES.search(words):
        # The text may give the strength, and count whole tablets, halves or quarters.
        written = {each * quarters / 4 for each in written for quarters in range(1, 4 * _PIECES_MAX + 1)}
    return bool(coded and written) and coded.isdisjoint(written)


def _is_too_small(dose: Json, name: str, words: str) -> bool:
    """Tell whether only the entry has a dose that no tablet can be split into. One vendor codes each tablet as 1 mg."""
    coded = _read_masses(f"{dose.get('value')} {dose.get('unit')}") - _read_masses(words)
    strengths = _read_masses(name)
    return bool(coded and strengths and _SOLID_FORM.search(name)) and max(coded) * _PARTS_OF_TABLET_MAX < min(strengths)


def _contradicts_period(repeat: Json, words: str) -> bool:
    written = {*map(_hours_between_doses, _FREQUENCY.finditer(words))}
    if _OTHER_SCHEDULE.search(_FREQUENCY.sub("", words)) or repeat["periodUnit"] not in _HOURS:
        return False
    longest = repeat.get("periodMax") or repeat["period"]
    coded = float(longest * _HOURS[repeat["periodUnit"]] / repeat["frequency"])
    # "At bedtime" alone means at most once a day.
    if not written and _BEDTIME.search(words) and not _DAYTIME.search(words):
        return coded < _HOURS["d"]
    if len(written) != 1 or "periodMax" in repeat:
        return False
    # A twentieth allows for rounding, as in 0.33 days for 8 hours.
    return abs(coded - written.pop()) > coded / 20


def _hours_between_doses(found: re.Match[str]) -> float:
    if found["hours"]:
        return int(found["hours"])
    count = found["short"] or found["count"] or "1"
    return _HOURS["d" if found["short"] or found["day"] else "wk"] / (_COUNTS.get(count) or int(count))
