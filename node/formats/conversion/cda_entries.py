"""Maps the entries of a C-CDA document to FHIR R4.

An *entry* is the coded form of something that a section's *narrative* says in text. It holds a *clinical statement*,
such as an observation. A *concern* (an ``act``) wraps problems or allergies, and an *organizer* wraps the results of a
panel. A statement's ``moodCode`` is ``EVN`` if it has happened, and ``INT`` or ``RQO`` if it is intended or ordered. A
``nullFlavor`` says why a value is missing.

A statement becomes *facts*, which are FHIR resources. If it cannot be stated safely, it becomes a *gap*, which tells
readers that the original says more. That includes statements about relatives, and plans other than prescriptions. One
such statement does not stop the others. A fact's key is its id, code and start; without an id it has no key.

* The mapper goes by section code and structure, because vendors' template ids are unreliable.
* A negated entry is ``refuted``, ``not-taken``, ``doNotPerform`` or ``not-done``. A negated observation is a gap.
* A negated allergy without a substance is "no known allergy" of its type.
* An allergy must not disappear in doubt. One that is negated, but has a reaction or a severity, loses its negation. One
  without a status is active, because R4 requires a status.
* Many vendors call every medicine ``completed``. That counts only if it ended before the document was written. ``cda``
  adds that one on an admission list is never active.
* ``cda_parts`` names what these mappers leave out, and ``cda_devices`` maps implants.

Example: a document of 5 May has a medicine with the mood ``EVN`` and the status ``completed``. With an end on 1 May it
becomes a MedicationStatement that is ``completed``. Without an end, its status is ``unknown``.
"""

import re
from collections.abc import Callable, Container, Iterator
from functools import cached_property, partial
from itertools import islice
from typing import NamedTuple
from xml.etree.ElementTree import Element

from node.formats.analysis.classification import category_of_code, names_imaging_study
from node.formats.conversion.cancellations import mark_visit_cancelled
from node.formats.conversion.cda_dosage import read_dosage
from node.formats.conversion.cda_narrative import copy_narrative_allergies
from node.formats.conversion.cda_values import CdaValueReader, is_negated, read_attribute, read_id, read_time
from node.formats.conversion.datatypes import (
    Hl7Time,
    build_hl7_concept,
    build_no_known_allergy,
    build_notes,
    build_period,
    concept_key,
    concept_name,
    drop_empty,
    mark_contradiction,
    require_concept,
)
from node.formats.conversion.dispositions import map_cda_disposition
from node.formats.conversion.facts import (
    ANY_TYPE,
    FACTS_MAX,
    ClinicalFact,
    ClinicalFactStatus,
    Conversion,
    Json,
    UnconvertibleError,
)
from node.formats.conversion.placeholders import is_uncoded_placeholder, names_substance, normalise_no_known_allergy
from node.formats.conversion.stays import classify_cda_encounter
from node.formats.fhir import sections
from node.formats.hl7v2.visit_events import VisitEvent
from node.formats.xml_tree import render_text

_STATEMENTS = (
    "act",
    "encounter",
    "observation",
    "observationMedia",
    "organizer",
    "procedure",
    "substanceAdministration",
    "supply",
)
_RELATED = "entryRelationship/observation"
_CHILDREN_MAX = 2000
_RELATED_MAX = 64
_ALLERGENS_MAX = 16
# Codes with a hyphen are LOINC's, and those of digits alone SNOMED CT's.
_COMMENT = "48767-8"
_RISK = "281694009"
_ANNOTATIONS = (_COMMENT, "33999-4", "225773000", "SEV")
"""Comment, status, priority and severity describe another entry."""
_REFERENCE_TEMPLATE = "templateId[@root='2.16.840.1.113883.10.20.22.4.122']"
_PROBLEM_TEMPLATE = "templateId[@root='2.16.840.1.113883.10.20.22.4.4']"
_ASSERTIONS = {
    "2.16.840.1.113883.10.20.15.3.8": "Pregnancy status",
    "2.16.840.1.113883.10.20.22.4.78": "Smoking status",
    "2.16.840.1.113883.10.20.22.4.85": "Tobacco use",
}
"""Only its template says what an observation with the code ASSERTION is about."""
_POSSIBLE_PREGNANCY = ("102874004", "146799005")
_ANY_PROBLEM = ("55607006", "64572001")
_ANY_DRUG = "410942007"
_INFORMATION_SOURCE = "48766-0"
_NO_DRUG = "182849000"
_NO_MEDICINES = re.compile(r"\bno ((known|current|active|home) ){1,2}medi(cation|cine)s?\.?", re.IGNORECASE)
_ANY_ALLERGEN = {
    **dict.fromkeys(("105590001", "160244002", "716186003"), ""),
    **dict.fromkeys((_ANY_DRUG, "373873005", "409137002"), "medication"),
}
"""What senders negate for "no known allergy" of a category: "substance", "drug", or that denial itself."""
_CLINICAL_STATUSES = {"55561003": "active", "73425007": "inactive", "413322009": "resolved"}
_SEVERITIES = {"255604002": "mild", "6736007": "moderate", "24484000": "severe"}
_CRITICALITIES = {"CRITL": "low", "CRITH": "high", "CRITU": "unable-to-assess"}
# The value of an allergy's observation, with the type and the category in FHIR. Empty means that it does not say.
_ALLERGY_TYPES = {
    "419199007": ("allergy", ""),
    "420134006": ("", ""),
    "418038007": ("", ""),
    "416098002": ("allergy", "medication"),
    "419511003": ("", "medication"),
    "59037007": ("intolerance", "medication"),
    "414285001": ("allergy", "food"),
    "418471000": ("", "food"),
    "235719002": ("intolerance", "food"),
}
_RESULT_STATUSES = {"completed": "final", "active": "preliminary", "aborted": "cancelled", "cancelled": "cancelled"}
_MEDICINE_STATUSES = {
    "active": "active",
    "aborted": "stopped",
    "cancelled": "stopped",
    "discontinued": "stopped",
    "obsolete": "stopped",
    "stopped": "stopped",
    "suspended": "on-hold",
    "held": "on-hold",
}
_STATUS_NOTES = {"73425007": "Marked as inactive.", "392521001": "Marked as past.", "421139008": "Marked as on hold."}
"""A status observation ends no medicine, because some vendors mark current ones as inactive too."""
CODED_DETAILS = [*_CLINICAL_STATUSES.items(), *_SEVERITIES.items(), *_CRITICALITIES.items(), *_STATUS_NOTES.items()]
"""The values of related observations, each with the words that a fact has if its mapper has converted it."""
_NO_SCHEDULE = "The coded entry has no schedule. See the original document."
_PROCEDURE_STATUSES = {"completed": "completed", "active": "in-progress", "aborted": "stopped", "cancelled": "not-done"}

_EntryMapper = Callable[[Element, Element], None]
"""Takes a clinical statement, and the concern or organizer around it. Without one, it takes the statement twice."""


class MappedStatement(NamedTuple):
    """A clinical statement, the entry that it is or stands in, and its facts. It has none if it is a gap."""

    element: Element
    entry: Element
    facts: list[ClinicalFact]


class FactSource(NamedTuple):
    """The statements whose parts belong to a fact, and its resource before the narrative has corrected that."""

    statements: list[Element]
    resource: Json


class CdaEntryMapper:
    """Adds the facts and gaps of one document's entries to its conversion.

    Attributes:
        sources: where each fact comes from.
        handled: the statements that have become a fact or a gap.
    """

    def __init__(self, values: CdaValueReader, written: Hl7Time, found: Conversion) -> None:
        """``written`` is the document's time."""
        self._values = values
        self._written = written
        self._found = found
        self.sources = dict[ClinicalFact, FactSource]()
        self.handled = set[Element]()
        self._statements = list[MappedStatement]()
        self._with_devices: Container[Element] = ()
        self._denies_medicines = False
        self._has_active_concern = False

    def _find_mapper(self, kind: sections.SectionType) -> _EntryMapper | None:
        # Not an attribute: that cycle would leave the whole document to the garbage collector.
        mappers: dict[sections.SectionType, _EntryMapper] = {
            sections.ALLERGIES: self._map_allergy,
            sections.MEDICINES: self._map_medicine,
            sections.PROBLEMS: self._map_problem,
            sections.HEALTH_CONCERNS: self._map_health_concern,
            sections.RESULTS: partial(self._map_observation, "laboratory"),
            sections.VITAL_SIGNS: partial(self._map_observation, "vital-signs"),
            sections.SOCIAL_HISTORY: partial(self._map_observation, "social-history"),
            sections.ASSESSED_STATUS: partial(self._map_observation, "survey"),
            sections.IMMUNIZATIONS: self._map_immunization,
            sections.PROCEDURES: self._map_procedure,
            sections.ENCOUNTERS: self._map_encounter,
        }
        return mappers.get(kind)

    def map_section(self, section: Element, code: str, with_devices: Container[Element]) -> list[MappedStatement]:
        """Map the entries of a section, without those of its subsections. Some statements have given devices.

        Raises:
            ValueError: the document has too many facts.
        """
        self._statements = []
        self._with_devices = with_devices
        narratives = section.findall("text") if code in sections.MEDICINES.codes else ()
        self._denies_medicines = any(_NO_MEDICINES.search(render_text(each)) for each in narratives)
        kinds = sections.match_section_types([code], section.findtext("title", ""))
        types = [each for kind in kinds for each in kind.types]
        entries = [each for each in section.iterfind("entry/*") if each.tag in _STATEMENTS]
        self._has_active_concern = any(each.tag == "act" and _status(each) == "active" for each in entries)
        mapper = self._find_mapper(kinds[0]) if code in sections.SECTION_BY_CODE else None
        if not entries:
            if not section.get("nullFlavor"):
                for text in filter(render_text, section.findall("text")):
                    self._found.add_gap("a section has only narrative", *types)
                    self._found.facts += copy_narrative_allergies(text) if code in sections.ALLERGIES.codes else []
        elif code in sections.EQUIPMENT.codes:
            # Such as the placement of an implant.
            for entry in section.iterfind("entry/procedure[@moodCode='EVN']"):
                self._map_entry(entry, self._map_procedure, sections.PROCEDURES)
        elif mapper is None:
            self._found.add_gap("sections of this kind are not converted", *(types if kinds else [ANY_TYPE]))
        else:
            for entry in entries:
                self._map_entry(entry, mapper, kinds[0])
        return self._statements

    def _map_entry(self, entry: Element, mapper: _EntryMapper, kind: sections.SectionType) -> None:
        if len(entry) > _CHILDREN_MAX:
            self._found.add_gap(f"an entry has more than {_CHILDREN_MAX} parts", *kind.types)
            self._statements.append(MappedStatement(entry, entry, []))
            return
        count = len(self._found.facts)
        is_procedure = kind is sections.PROCEDURES and entry.tag == "act"
        for each in [entry] if is_procedure else statements_in(entry):
            before = len(self._found.facts)
            self.handled.add(each)
            with self._found.gap_on_failure(*kind.types):
                require_own_history(each, entry)
                mapper(each, entry)
            self._statements.append(MappedStatement(each, entry, self._found.facts[before:]))
        results = tuple(self._found.facts[count:])
        if kind is sections.RESULTS and entry.tag == "organizer" and results:
            with self._found.gap_on_failure("DiagnosticReport"):
                self._map_report(entry, results)
                self._statements.append(MappedStatement(entry, entry, self._found.facts[-1:]))
        # A report has its organizer's parts. Otherwise those of a group belong to each of its facts.
        if not (results and self._found.facts[-1].results):
            for source in filter(None, map(self.sources.get, results)):
                if entry not in source.statements and entry.tag != "encounter":
                    source.statements.append(entry)
        if len(self._found.facts) > FACTS_MAX:
            raise ValueError(f"it has more than {FACTS_MAX} facts")

    def _add(self, entry: Element, concept: Json, resource: Json) -> ClinicalFact:
        key = (own_id, concept_key(concept), read_time(entry).key) if (own_id := read_id(entry)) else ()
        stage = (
            ClinicalFactStatus.PRELIMINARY
            if resource.get("status") in ("preliminary", "registered")
            else ClinicalFactStatus.STATED
        )
        fact = ClinicalFact(
            drop_empty(resource), key, ClinicalFactStatus.WITHDRAWN if _status(entry) == "nullified" else stage
        )
        self._found.facts.append(fact)
        self.sources[fact] = FactSource([entry], fact.resource)
        return fact

    def _name(self, entry: Element, path: str, name: str = "text") -> Json:
        return _require_name(self._values.read_concept(entry.find(path), entry.find(name)))

    def _concepts(self, entry: Element, path: str) -> list[Json]:
        return [*filter(None, map(self._values.read_concept, entry.findall(path)))]

    def _notes(self, entry: Element, *more: str) -> list[Json]:
        comments = (each.find("text") for each in entry.iterfind("*/act") if _code(each) == _COMMENT)
        return build_notes((*more, *map(self._values.read_text, comments)))

    def _has_ended(self, entry: Element) -> bool:
        end = read_time(entry, "effectiveTime/high")
        day = end.value[:10]  # A month or a year lasts until its last day.
        return bool(build_period(read_time(entry), end)["end"]) and day < self._written.value[: len(day)]

    def _was_ended_today(self, entry: Element) -> bool:
        """Tell whether an earlier medicine was ended at the visit. Some vendors end each with the document's time."""
        start = read_time(entry)
        end = read_time(entry, "effectiveTime/high")
        is_today = bool(start.value) and start.value[:10] < end.value[:10] == self._written.value[:10]
        return is_today and (end.seconds < self._written.seconds or not (end.instant or end.clock))

    def _clinical_status(self, entry: Element, concern: Element, *, is_allergy: bool = False) -> str:
        """The entry's own ``statusCode`` only says that somebody has finished writing it."""
        stated = _related_value(entry, _CLINICAL_STATUSES) or _related_value(concern, _CLINICAL_STATUSES)
        is_active = concern is not entry and _status(concern) == "active"
        # Some vendors write the time of recording as start and end. An allergy must not disappear in doubt.
        is_doubtful = (is_allergy and is_active) or read_time(entry) == read_time(entry, "effectiveTime/high")
        is_miscoded = stated == "active" and not is_allergy and _is_named_ended(entry)
        if stated and not is_miscoded:
            return stated
        # A problem is usually closed at the visit that the document is about.
        is_closed = concern is not entry and _status(concern) == "completed" and not is_allergy
        end = build_period(read_time(entry), read_time(entry, "effectiveTime/high"))["end"]
        is_closed_today = is_closed and bool(end) and end[:10] == self._written.value[:10]
        if (self._has_ended(entry) or is_closed_today) and not is_doubtful:
            return "inactive"
        # Some vendors call every concern completed. So that counts only beside an active one, or with an unknown end.
        is_end_unknown = entry.find("effectiveTime/high[@nullFlavor='UNK']") is not None
        if (
            is_closed
            and not read_time(entry, "effectiveTime/high").value
            and (self._has_active_concern or is_end_unknown)
        ):
            return "inactive"
        return "active" if is_active else ""

    def _read_allergens(self, entry: Element) -> list[Json]:
        agents = entry.iterfind("participant/participantRole/playingEntity")
        found = [*filter(None, (self._values.read_concept(each.find("code"), each.find("name")) for each in agents))]
        if len(found) == 1 and "text" not in found[0]:
            # Nobody can read a bare code. The entry's text may name the substance, or only the kind of allergy.
            texts = (self._values.read_text(entry.find(each)) for each in ("value/originalText", "text"))
            if text := next(filter(None, texts), ""):
                found[0]["text"] = f"{text} (code {concept_key(found[0])})"
        elif not found and not is_negated(entry) and read_attribute(entry, "value", "code") in _ALLERGY_TYPES:
            text = self._values.read_text(entry.find("value/originalText"))
            found = [{"text": text}] if names_substance(text) else []
        return found

    def _map_allergy(self, entry: Element, concern: Element) -> None:
        _require_tag(entry, "observation")
        allergens = self._read_allergens(entry)
        value = read_attribute(entry, "value", "code")
        is_refuted = is_negated(entry)
        kind, category = _ALLERGY_TYPES.get(value, ("", ""))
        if is_refuted and len(allergens) == 1 and concept_key(allergens[0]) in _ANY_ALLERGEN:
            category = category or _ANY_ALLERGEN[concept_key(allergens[0])]
            allergens = []
        # "No known allergy" must be certain. A substance in words only, an unknown one, or a negated intolerance gives
        # a gap instead.
        if is_refuted and not any("coding" in each for each in allergens):
            is_unknown = entry.get("nullFlavor") or entry.find("participant/*/*/code[@nullFlavor='OTH']") is not None
            if allergens or is_unknown or value not in _ALLERGY_TYPES or kind == "intolerance":
                raise UnconvertibleError("it is unclear what a negated allergy denies")
            allergens = [build_no_known_allergy(category)]
            is_refuted = False
            self.handled.update(entry.iterfind("participant"))
        # Here the value is no kind of allergy, so it names the allergy itself.
        elif not allergens and value and value not in _ALLERGY_TYPES:
            allergens = self._concepts(entry, "value")
        reactions: list[Json] = [
            {
                "manifestation": [sign],
                "severity": _related_value(each, _SEVERITIES) or _related_value(entry, _SEVERITIES),
            }
            for each in entry.iterfind("entryRelationship[@typeCode='MFST']/observation")
            if not is_negated(each) and (sign := self._values.read_concept(each.find("value"), each.find("text")))
        ]
        # FHIR has only three degrees, and none without a reaction.
        degrees = [
            found
            for each in entry.iter("observation")
            if _code(each) == "SEV"
            for found in self._concepts(each, "value")
        ]
        of_reactions = {reaction["severity"] for reaction in reactions} - {"", None}
        others = (each for each in degrees if _SEVERITIES.get(concept_key(each)) not in of_reactions)
        signs = [each["manifestation"][0] for each in reactions]
        is_contradicted = is_refuted and not all(map(is_uncoded_placeholder, (*signs, *degrees)))
        is_refuted = is_refuted and not is_contradicted
        resource = {
            "resourceType": "AllergyIntolerance",
            "clinicalStatus": build_hl7_concept(
                "allergyintolerance-clinical", self._clinical_status(entry, concern, is_allergy=True) or "active"
            ),
            "verificationStatus": build_hl7_concept("allergyintolerance-verification", "refuted" if is_refuted else ""),
            "type": kind,
            "category": [category],
            "criticality": _related_value(entry, _CRITICALITIES),
            "onsetDateTime": read_time(entry).value,
            "reaction": reactions,
            "note": self._notes(entry, *(f"Severity: {_name_severity(each)}" for each in others)),
        }
        if is_contradicted:
            resource = mark_contradiction(resource, "negation", "the entry describes this allergy.")
        if entry.get("nullFlavor") or all(map(is_uncoded_placeholder, signs)):
            allergens = [each for each in allergens if not is_uncoded_placeholder(each)]
        if len(allergens) != 1:
            self._found.add_gap("an allergy does not name exactly one substance", "AllergyIntolerance")
        for allergen in allergens[:_ALLERGENS_MAX]:
            self._add(
                entry,
                allergen,
                resource | {"code": allergen if "coding" in allergen else normalise_no_known_allergy(allergen)},
            )

    def _map_problem(self, entry: Element, concern: Element, category: str = "problem-list-item") -> None:
        _require_tag(entry, "observation")
        code = self._name(entry, "value")
        is_refuted = is_negated(entry)
        if is_refuted and concept_key(code) in _ANY_PROBLEM:
            return  # "No known problems" is what an empty list says.
        if is_refuted and "coding" not in code:
            raise UnconvertibleError("it is unclear what a negated problem denies")
        status = "" if is_refuted else self._clinical_status(entry, concern)
        period = build_period(read_time(entry), read_time(entry, "effectiveTime/high"))
        notes = [*map(concept_name, self._concepts(entry, "value/qualifier/value"))]
        if not (status or is_refuted or period["end"]) and concern is not entry and _status(concern) == "completed":
            notes.append("Its sender has marked the concern as completed, without an end date.")
        resource = {
            "resourceType": "Condition",
            "clinicalStatus": build_hl7_concept("condition-clinical", status),
            "verificationStatus": build_hl7_concept("condition-ver-status", "refuted" if is_refuted else ""),
            "category": [build_hl7_concept("condition-category", category)],
            "code": code,
            "bodySite": self._concepts(entry, "targetSiteCode"),
            "onsetDateTime": period["start"],
            "abatementDateTime": period["end"] if status in ("inactive", "resolved") else "",
            "note": self._notes(entry, *notes),
        }
        self._add(entry, code, resource)

    def _map_health_concern(self, entry: Element, concern: Element) -> None:
        if concern is entry and entry.tag == "observation" and entry.find(_PROBLEM_TEMPLATE) is None:
            self._map_observation("survey", entry, concern)
        elif entry.find(_PROBLEM_TEMPLATE) is not None and _code(concern) != _RISK:
            self._map_problem(entry, concern, "")
        elif entry.find(_REFERENCE_TEMPLATE) is None:
            raise UnconvertibleError("a health concern is no coded problem")

    def _product(self, entry: Element) -> Json:
        _require_tag(entry, "substanceAdministration")
        product = "consumable/manufacturedProduct/manufacturedMaterial"
        named = self._values.read_concept(entry.find(f"{product}/code"), entry.find(f"{product}/name"))
        if named or entry.get("nullFlavor") or is_negated(entry):
            return _require_name(named)
        return self._name(
            entry, "consumable/*/manufacturedLabeledDrug/code", "entryRelationship/substanceAdministration/text"
        )

    def _map_medicine(self, entry: Element, _act: Element) -> None:
        drug = self._product(entry)
        is_refused = is_negated(entry)
        if concept_key(drug) == _NO_DRUG or _NO_MEDICINES.fullmatch(concept_name(drug)):
            return  # That is what an empty list says.
        if concept_key(drug) == _ANY_DRUG:
            if self._denies_medicines or (is_refused and not entry.get("nullFlavor")):
                return
            raise UnconvertibleError("a medicine names no product")
        # Many vendors call every entry completed, and the chart folds completed medicines away.
        is_over = _status(entry) == "completed" and (self._has_ended(entry) or self._was_ended_today(entry))
        marked = _related_value(entry, _STATUS_NOTES)
        status = "completed" if is_over else _MEDICINE_STATUSES.get(_status(entry), "unknown")
        status = "unknown" if marked and status == "active" else status
        start = read_time(entry)
        dosage = read_dosage(self._values, entry)
        period = build_period(start, read_time(entry, "effectiveTime/high"))
        reasons = [
            each for each in entry.iterfind("entryRelationship[@typeCode='RSON']/observation") if not is_negated(each)
        ]
        is_once = entry.get("moodCode") == "EVN" and bool(read_time(entry, "effectiveTime").value)
        has_directions = drop_empty(dosage).keys() - {"route", "site", "doseAndRate"}
        resource: Json = {
            "resourceType": "MedicationStatement" if entry.get("moodCode") == "EVN" else "MedicationRequest",
            "medicationCodeableConcept": drug,
            "reasonCode": [found for each in reasons for found in self._concepts(each, "value")],
            "note": self._notes(
                entry, marked, start.note, "" if has_directions or is_once or is_refused else _NO_SCHEDULE
            ),
        }
        if entry.get("moodCode") == "EVN":
            resource |= {"status": "not-taken" if is_refused else status, "dosage": [dosage]}
            resource |= {"effectiveDateTime": start.value} if is_once else {"effectivePeriod": period}
        else:
            dosage.setdefault("timing", {"repeat": {}})["repeat"]["boundsPeriod"] = period
            resource |= {"status": status, "intent": "order", "doNotPerform": is_refused or None}
            resource |= {"dosageInstruction": [dosage]}
        self._add(entry, drug, resource)

    def _map_immunization(self, entry: Element, _act: Element) -> None:
        vaccine = self._product(entry)
        time = read_time(entry)
        is_given = entry.get("moodCode") == "EVN" and _status(entry) in ("completed", "nullified")
        if entry.get("nullFlavor") or not (is_given or is_negated(entry)):
            raise UnconvertibleError("a vaccine is neither given nor refused")
        reasons = self._concepts(entry, "entryRelationship[@typeCode='RSON']/observation/code")
        dose = self._values.read_quantity(entry.find("doseQuantity"))
        resource = {
            "resourceType": "Immunization",
            "status": "not-done" if is_negated(entry) else "completed",
            "statusReason": reasons[0] if reasons and is_negated(entry) else None,
            "vaccineCode": vaccine,
            **({"occurrenceDateTime": time.value} if time.value else {"occurrenceString": "unknown"}),
            "lotNumber": self._values.read_text(entry.find("consumable/*/*/lotNumberText")),
            "route": self._values.read_concept(entry.find("routeCode")),
            "doseQuantity": dose if dose.get("value", 0) > 0 else None,
            "note": self._notes(entry),
        }
        self._add(entry, vaccine, resource)

    def _map_procedure(self, entry: Element, _organizer: Element) -> None:
        _require_tag(entry, "procedure", "act", "observation")
        if entry in self._with_devices and not self._values.read_concept(entry.find("code"), entry.find("text")):
            return  # The entry only holds its device.
        code = self._name(entry, "code")
        time = read_time(entry)
        if any(not each.get("nullFlavor") and (len(each.attrib) > 1 or each.text) for each in entry.findall("value")):
            self._found.add_gap("a procedure has a result", "Observation")
        resource = {
            "resourceType": "Procedure",
            "status": "not-done" if is_negated(entry) else _PROCEDURE_STATUSES.get(_status(entry), "unknown"),
            "code": code,
            "performedDateTime": time.value,
            "bodySite": self._concepts(entry, "targetSiteCode"),
            "note": self._notes(entry, time.note, *map(concept_name, self._concepts(entry, "*/qualifier/value"))),
        }
        self._add(entry, code, resource)

    def _map_encounter(self, entry: Element, _act: Element) -> None:
        _require_tag(entry, "encounter")
        if is_negated(entry) or _status(entry) == "cancelled":
            raise UnconvertibleError("an encounter did not take place")
        count = len(self._found.facts)
        for act in entry.iterfind("entryRelationship/act"):
            for each in act.iterfind(_RELATED):
                self.handled.add(each)
                with self._found.gap_on_failure("Condition"):
                    require_own_history(each, act)
                    self._map_problem(each, each, "encounter-diagnosis")
        kind = self._values.read_concept(entry.find("code"))
        period = build_period(read_time(entry), read_time(entry, "effectiveTime/high"))
        if day := period["start"][:10]:
            for diagnosis in self._found.facts[count:]:
                diagnosis.resource |= {"encounter": {"display": f"Visit of {day}"}, "recordedDate": day}
        if _status(entry) == "nullified":
            for diagnosis in self._found.facts[count:]:
                diagnosis.resource = mark_visit_cancelled(diagnosis.resource, VisitEvent.CANCELLED)
        if not (kind or period["start"]):
            self._found.add_gap("an encounter has neither a type nor a time", "Encounter")
            return
        reasons = (each for each in entry.iterfind(_RELATED) if not is_negated(each))
        resource = {
            "resourceType": "Encounter",
            "status": "finished" if self._has_ended(entry) else "unknown",
            "class": classify_cda_encounter(kind),
            "type": [kind],
            "period": period,
            "reasonCode": [found for each in reasons for found in self._concepts(each, "value")],
        }
        stay = self._add(entry, kind, resource)
        self._found.facts += map_cda_disposition(self._values, entry, stay)

    def _map_observation(self, category: str, entry: Element, organizer: Element) -> None:
        if entry.tag == "procedure" and organizer is not entry:
            self.handled.discard(entry)  # The collection of the specimen is a part of the report.
            return
        _require_tag(entry, "observation")
        if is_negated(entry):
            raise UnconvertibleError("an observation is negated")
        code = self._name(entry, "code")
        values = [*filter(None, map(self._values.read_value, entry.findall("value")))]
        if len(values) > 1:
            raise UnconvertibleError("an observation has several values")
        code = _name_assertion(entry, code)
        coded = values[0].get("valueCodeableConcept") if values else None
        if coded and concept_key(coded) in _POSSIBLE_PREGNANCY and self._is_pregnancy_unknown:
            coded["text"] = f"Unknown (coded as: {concept_name(coded)})"
        time = read_time(entry)
        status = _RESULT_STATUSES.get(_status(entry), "unknown")
        time = time if time.value else read_time(organizer)
        period = build_period(time, read_time(entry, "effectiveTime/high"))
        parts = (each for each in entry.iterfind(_RELATED) if _code(each) != _INFORMATION_SOURCE)
        ranges = entry.iterfind("referenceRange/observationRange")
        if _examination_category(self._values.read_concept(organizer.find("code"))) == "imaging":
            category = "imaging"
        resource = {
            "resourceType": "Observation",
            "status": "registered" if status == "preliminary" and not values else status,
            "category": [build_hl7_concept("observation-category", _examination_category(code) or category)],
            "code": code,
            **({"effectiveDateTime": time.value} if period["end"] in ("", time.value) else {"effectivePeriod": period}),
            **(values[0] if values else {"dataAbsentReason": build_hl7_concept("data-absent-reason", "unknown")}),
            "interpretation": self._concepts(entry, "interpretationCode"),
            "bodySite": self._values.read_concept(entry.find("targetSiteCode")),
            "referenceRange": [
                self._range(each) for each in ranges if read_attribute(each, "interpretationCode", "code") in ("", "N")
            ],
            "component": [self._component(each) for each in parts if each.find("value") is not None],
            "note": self._notes(entry, time.note, "" if values else self._values.read_text(entry.find("text"))),
        }
        if entry.find("entryRelationship/organizer") is not None:
            self._found.add_gap("a result has nested results", "Observation")
        self.handled.update(entry.iterfind("entryRelationship/organizer"))
        self._add(entry, code, resource)

    @cached_property
    def _is_pregnancy_unknown(self) -> bool:
        """Whether the narrative says so. Epic codes that as a possible pregnancy, also for a child."""
        return self._values.read_column("Pregnant") == {"Unknown"}

    def _component(self, entry: Element) -> Json:
        found: Json = {}
        with self._found.gap_on_failure("Observation"):
            if is_negated(entry):
                raise UnconvertibleError("an observation is negated")
            require_own_history(entry, entry)
            value = self._values.read_value(entry.findall("value")[0])
            found |= value and {"code": self._name(entry, "code")} | value
        return found

    def _range(self, normal: Element) -> Json:
        # Some vendors escape the "<" or ">" of a range twice.
        text = self._values.read_text(normal.find("text")).replace("&lt;", "<").replace("&gt;", ">")
        if ends := self._values.read_range(normal.find("value")):
            return ends | {"text": text}
        return {"text": text or self._values.read_concept(normal.find("value"), normal.find("value")).get("text")}

    def _map_report(self, organizer: Element, results: tuple[ClinicalFact, ...]) -> None:
        code = self._name(organizer, "code")
        resource = {
            "resourceType": "DiagnosticReport",
            "status": _RESULT_STATUSES.get(_status(organizer), "unknown"),
            "category": [
                build_hl7_concept("observation-category", _examination_category(code))
                or build_hl7_concept("v2-0074", "LAB")
            ],
            "code": code,
            "effectiveDateTime": read_time(organizer).value or results[0].resource.get("effectiveDateTime"),
            "conclusion": "\n".join(each["text"] for each in self._notes(organizer)),
        }
        self._add(organizer, code, resource).results = results


def _code(entry: Element) -> str:
    return read_attribute(entry, "code", "code")


def _status(entry: Element) -> str:
    return read_attribute(entry, "statusCode", "code").lower()


def _is_named_ended(entry: Element) -> bool:
    """Tell whether the name of an entry's status says that it is over. Some vendors code each status as active."""
    statuses = (each for each in entry.iterfind(f"{_RELATED}/value") if each.get("code") in _CLINICAL_STATUSES)
    return any(each.get("displayName", "").casefold() in ("completed", "inactive", "resolved") for each in statuses)


def _name_assertion(entry: Element, code: Json) -> Json:
    if concept_name(code).upper() == "ASSERTION":
        for template in entry.iterfind("templateId"):
            if name := _ASSERTIONS.get(template.get("root", "")):
                return code | {"text": name}
    return code


def _examination_category(code: Json) -> str:
    """Return the category of an X-ray or an ECG, which share their section with the laboratory; else nothing."""
    if found := category_of_code(concept_key(code)):
        return found if found in ("imaging", "procedure") else ""
    return "imaging" if names_imaging_study(concept_name(code)) else ""


def _name_severity(degree: Json) -> str:
    return str(degree.get("text") or _SEVERITIES.get(concept_key(degree)) or concept_key(degree))


def _related_value(entry: Element, meanings: dict[str, str]) -> str:
    """Return the meaning of the first related observation whose value is one of some codes."""
    related = islice(entry.iterfind(_RELATED), _RELATED_MAX)
    codes = (read_attribute(each, "value", "code") for each in related if not is_negated(each))
    return next(filter(None, map(meanings.get, codes)), "")


def statements_in(entry: Element) -> Iterator[Element]:
    """Yield the statements of a concern or an organizer, or else the entry itself."""
    paths = {"act": "entryRelationship/*", "organizer": "component/*"}
    inner = [each for each in entry.iterfind(paths[entry.tag]) if each.tag in _STATEMENTS] if entry.tag in paths else []
    # An encounter with only an id says where the entry was recorded.
    stating = (each for each in inner if each.tag != "encounter" or {one.tag for one in each} - {"id", "templateId"})
    yield from [each for each in stating if _code(each) not in _ANNOTATIONS] or [entry]


def _require_name(concept: Json) -> Json:
    return require_concept({} if is_uncoded_placeholder(concept) else concept)


def _require_tag(entry: Element, *tags: str) -> None:
    if entry.tag not in tags:
        raise UnconvertibleError("an entry does not have the structure of its section")


def require_own_history(entry: Element, around: Element) -> None:
    """Check that a statement says what has happened to the patient, or prescribes a medicine.

    Raises:
        UnconvertibleError: it does not, by itself or by the concern or organizer ``around`` it.
    """
    if entry.find("subject") is not None or around.find("subject") is not None:
        raise UnconvertibleError("an entry is about another person")
    if entry.get("moodCode") not in (
        ("EVN", "INT", "RQO") if entry.tag == "substanceAdministration" else ("EVN", None)
    ):
        raise UnconvertibleError("an entry is only planned")
    if around is not entry and (is_negated(around) or _status(around) == "nullified"):
        raise UnconvertibleError("a group of entries is negated or nullified")
