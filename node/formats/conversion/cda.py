"""Converts a C-CDA document section by section, and keeps each fact's list, stay, passage and sensitive context.

A section has coded *entries*, which ``cda_entries`` maps to *facts*, and a *narrative*: the text that its author has
signed. A *passage* is a piece of the narrative, such as a table's row. This module adds what an entry alone lacks:

* An entry is compared with its passage, because that is what was signed. If they disagree about a status, a negation or
  a medicine's dosage, the coded value gives way.
* A fact gets the *topics*, or sensitive subjects, of its entry, its passages, and the headings above it. A harmless
  result may be sensitive by the section that it stands in.
* A converted section's narrative becomes an *excerpt*, for readers who may not open the whole document. The excerpt
  *quotes* the section's facts, since it repeats them.
* Allergies and medicines form *lists*. A list is complete only in a dated summary, and only if its sections have no
  gap, because a complete list marks all earlier entries that it lacks. If there is a discharge list of medicines, only
  that one can be complete. A medicine on an admission list is never active.
* The parts of an entry that its fact lacks stay with it as text (``cda_parts``).
* What else is not converted is a *gap*. A section that only says "none" has no gap. But an allergy section must say
  that no allergy is known, because "no information" must not pass for that.

Family history is not converted, so a relative's disease never becomes the patient's. A document about several patients
gives only a gap.

Example: a CCD's table has three current medicines, but only two coded entries. The result has two medicines, an excerpt
with the table, and a gap. The list is not complete, so no earlier medicine is marked as missing from it.
"""

import re
from collections import defaultdict
from dataclasses import dataclass, field
from xml.etree.ElementTree import Element

from node.formats.analysis.classification import category_of_code, coded_categories, names_imaging_study
from node.formats.conversion.also_sent import keep_unread
from node.formats.conversion.cda_contradictions import (
    PASSAGE_CHARACTERS_MAX,
    PlaceholderDoses,
    as_single_dose,
    check_medicine,
    check_negation,
    check_status,
    complete_allergy,
    complete_status,
    mark_continued,
)
from node.formats.conversion.cda_devices import CdaDeviceMapper, MappedDevice
from node.formats.conversion.cda_entries import CdaEntryMapper, FactSource, MappedStatement
from node.formats.conversion.cda_parts import CdaPartReader
from node.formats.conversion.cda_passages import Passage, PassageMatching, find_element_topics, split_narrative
from node.formats.conversion.cda_values import (
    CdaValueReader,
    assume_time_zone,
    preserve_sensitive_topics,
    read_attribute,
    read_id,
    read_time,
)
from node.formats.conversion.datatypes import (
    build_coding,
    build_hl7_concept,
    concept_key,
    concept_name,
    with_medicine_category,
)
from node.formats.conversion.dispositions import map_cda_disposition
from node.formats.conversion.excerpts import build_excerpt, build_gap_excerpt
from node.formats.conversion.facts import (
    ANY_TYPE,
    DERIVED_TYPES,
    ClinicalFact,
    Conversion,
    Json,
    StatedList,
)
from node.formats.conversion.placeholders import is_no_known_allergy, is_placeholder, says_none
from node.formats.conversion.sensitive_allergies import separate_sensitive_text
from node.formats.conversion.stays import map_cda_stay, read_cda_visit_number, refer_to_stay
from node.formats.fhir import sections
from node.formats.xml_tree import render_text, strip_namespaces

# The codes of documents and sections in this module are LOINC's.
_DISCHARGE_SUMMARIES = ("18842-5", "11490-0", "28655-9", "34105-7", "34106-5")
_ENDING_A_STAY = (*_DISCHARGE_SUMMARIES, "18761-7")
"""Also the transfer summary."""
_SUMMARIES = (*_ENDING_A_STAY, "34133-9", "60591-5")
"""Documents with whole lists: also the CCD and the patient summary."""
# The kind of list, by its section's code. Any other list is ``current``.
_MEDICINE_LISTS = {
    "10183-2": "discharge",
    "75311-1": "discharge",
    "42346-7": "admission",
    "29549-3": "administered",
    "57828-6": "prescribed",
}
# The sections of discharge and admission diagnoses.
_DIAGNOSES_OF_STAY = ("11535-2", "78375-3", "46241-6", "42347-5")
_PARENTS_MAX = 32
"""CDA lets a document replace only one."""
_HOSPITAL_COURSE = "8648-8"
_NARRATIVES = {sections.ALLERGIES: "allergies", sections.MEDICINES: "medicines", sections.PROBLEMS: "problems"}
_SECTION_TEXTS = {
    sections.HEALTH_CONCERNS: "problems",
    sections.RESULTS: "results",
    sections.VITAL_SIGNS: "results",
    sections.SOCIAL_HISTORY: "results",
    sections.ASSESSED_STATUS: "results",
    sections.IMMUNIZATIONS: "immunisations",
    sections.PROCEDURES: "procedures",
    sections.EQUIPMENT: "devices",
    sections.ENCOUNTERS: "stays",
}
"""The other converted sections, each with the section of a summary that has its facts."""
# The parts of the header whose topics cover the whole document, such as the name of a psychiatric clinic.
_TYPE_AND_SERVICE = (
    *("code", "title", "author", "custodian", "componentOf"),
    *("documentationOf/serviceEvent/code", "recordTarget/patientRole/providerOrganization"),
)
_SUBJECTS = (
    *(".//manufacturedMaterial/code", ".//playingEntity/code", ".//playingDevice/code", ".//translation"),
    *(".//observation/value", ".//procedure/code", ".//encounter/code"),
)
# A row with such words does not count when a table has more rows than the section has entries.
_NOT_CURRENT = re.compile(
    r"\b(stop|discontinu|no longer|no known|inactive|completed|resolved)|\Ano(ne)?\b", re.IGNORECASE
)


def convert_cda(document: Element, time_zone: str = "") -> Conversion:
    """Convert a ClinicalDocument. Its elements lose their namespaces. ``time_zone`` is for times without an offset."""
    assume_time_zone(strip_namespaces(document), time_zone)
    return _DocumentMapper(document).convert()


def _read_document_id(document: Element) -> str:
    """With a ``nullFlavor``, the root only names who would have assigned the id."""
    return "" if document.find("id[@nullFlavor]") is not None else read_id(document)


@dataclass
class _ListSections:
    """The sections of one kind of list."""

    facts: list[ClinicalFact] = field(default_factory=list)
    is_converted: bool = True


class _DocumentMapper:
    def __init__(self, document: Element) -> None:
        self._document = document
        self._values = CdaValueReader(document)
        self._written = read_time(document)
        self._code = read_attribute(document, "code", "code")
        self._stay = refer_to_stay(read_cda_visit_number(document))
        custodian = "custodian/assignedCustodian/representedCustodianOrganization"
        sender = f"{read_id(document, f'{custodian}/id')} {document.findtext(f'{custodian}/name', '').strip()}"
        self._found = Conversion(format="ccda", sender=sender, issued_s=self._written.seconds)
        self._entries = CdaEntryMapper(self._values, self._written, self._found)
        self._devices = CdaDeviceMapper(self._values, self._found)
        self._stated_devices = set[str]()
        self._medicine_passages = dict[ClinicalFact, list[Passage]]()
        self._lists = dict[tuple[str, str], _ListSections]()
        self._placeholder_doses = PlaceholderDoses()

    def convert(self) -> Conversion:
        document = self._document
        if len(document.findall("recordTarget")) > 1:
            self._found.add_gap("the document is about several patients", ANY_TYPE)
            return self._found
        self._found.document_id = _read_document_id(document)
        parents = document.findall("relatedDocument[@typeCode='RPLC']/parentDocument")[:_PARENTS_MAX]
        self._found.replaced_ids = tuple(filter(None, map(_read_document_id, parents)))
        header = (each for path in _TYPE_AND_SERVICE for each in document.iterfind(path))
        self._found.topics = find_element_topics(header) | _find_heading_topics(document)
        of_relatives = set[Element]()
        above = dict[Element, frozenset[str]]()
        for section in document.iter("section"):
            code = read_attribute(section, "code", "code")
            if section in of_relatives or section.find("subject") is not None or code in sections.FAMILY_HISTORY.codes:
                of_relatives.update(section.iterfind("component/section"))
                self._found.add_gap("family history is not converted", *sections.FAMILY_HISTORY.types)
            else:
                topics = _find_heading_topics(section).union(above.get(section, ()))
                above |= dict.fromkeys(section.iterfind("component/section"), topics)
                count = len(self._found.facts)
                self._map_section(section, code)
                for fact in self._found.facts[count:]:
                    fact.topics |= topics
        _share_names(self._found.facts)
        self._placeholder_doses.remove()
        self._separate_sensitive_texts()
        self._state_lists()
        self._map_stay()
        self._keep_unconverted_parts()
        self._mark_single_doses()
        return self._found

    def _map_section(self, section: Element, code: str) -> None:
        found = self._found
        fact_count = len(found.facts)
        gap_count = len(found.gaps)
        kind = sections.SECTION_BY_CODE.get(code)
        has_devices = kind in (sections.EQUIPMENT, sections.PROCEDURES)
        devices = self._devices.map_section(section, is_equipment=kind is sections.EQUIPMENT) if has_devices else []
        statements = self._entries.map_section(section, code, {each.statement for each in devices})
        passages = [each for text in section.findall("text") for each in split_narrative(self._values, text)]
        text = "\n".join(each.text for each in passages)
        is_empty = all(is_placeholder(" ".join(each.cells)) for each in passages if not each.is_heading)
        is_uncoded = len(found.gaps) > gap_count
        if is_uncoded and not devices and _lists_nothing(section, passages, found.facts[fact_count:]):
            del found.gaps[gap_count:]
        if not (statements or devices) and (section.get("nullFlavor") or is_empty):
            return
        matching = PassageMatching(passages, {each.element: _names_of(each) for each in statements})
        topics = find_element_topics([*section.findall("text"), *section.findall("entry")]) if kind else frozenset()
        if topics:
            _add_context(statements, matching)
        for each in statements:
            self._complete_facts(each, matching, code)
        device_facts = self._complete_devices(devices, statements, passages, is_all=kind is sections.EQUIPMENT)
        found.facts += device_facts if kind is sections.EQUIPMENT else ()
        is_list = kind in (sections.ALLERGIES, sections.MEDICINES)
        if kind and is_list and statements and matching.has_surplus(_NOT_CURRENT):
            found.add_gap("the narrative lists more than the entries", *kind.types)
        title = {"coding": [build_coding("LN", code)], "text": " ".join(map(render_text, section.findall("title")))}
        if kind in _NARRATIVES and text:
            facts = tuple(found.facts[fact_count:])
            narrative = self._add_narrative(_NARRATIVES[kind], title, (kind.category,), text)
            narrative.topics = topics
            narrative.inherits_labels = any(each.needs_all_labels for each in facts)
            narrative.quotes = facts
        elif kind in _SECTION_TEXTS and text and (found.facts[fact_count:] or found.gaps[gap_count:]):
            facts = tuple(found.facts[fact_count:])
            narrative = self._add_narrative(
                _SECTION_TEXTS[kind], title, _categories_of_text(kind, facts, passages), text
            )
            narrative.topics = topics
            narrative.inherits_labels = True
            narrative.quotes = facts
        elif code == _HOSPITAL_COURSE:
            self._add_narrative("hospital-course", title, ("note", "document"), text).inherits_labels = True
        # The text about procedures needs no consent for devices.
        found.facts += device_facts if kind is sections.PROCEDURES else ()
        gaps = {*found.gaps[gap_count:]}
        if kind and is_list:
            listed = self._lists.setdefault((_NARRATIVES[kind], _MEDICINE_LISTS.get(code, "current")), _ListSections())
            listed.facts += found.facts[fact_count:]
            listed.is_converted &= not (gaps or is_uncoded or section.get("nullFlavor") or section.findall("component"))
        if kind and any(each.type in DERIVED_TYPES for each in gaps):
            advice = "Open the original document, or ask its hospital."
            notice = build_gap_excerpt(gaps, title, (kind.category,), advice, self._written)
            notice.is_gap_notice = True
            found.facts.append(notice)

    def _complete_devices(
        self, devices: list[MappedDevice], statements: list[MappedStatement], passages: list[Passage], *, is_all: bool
    ) -> list[ClinicalFact]:
        """Return the devices with their context. With ``is_all``, each row of the narrative should be one."""
        if not devices:
            return []
        procedures = {each.element: (*each.facts,) for each in statements}
        matching = PassageMatching(passages, {each.statement: [concept_name(each.fact.concept)] for each in devices})
        if is_all and matching.has_surplus(_NOT_CURRENT):
            self._found.add_gap("the narrative lists more than the entries", "Device")
        facts = list[ClinicalFact]()
        for fact, statement, organizers, converted in devices:
            fact.quotes = procedures.get(statement, ())
            if any(each.resource["status"] == "not-done" for each in fact.quotes):
                self._found.add_gap("a device is negated or cancelled", "Device")
                continue
            self._entries.handled.update(converted, organizers)
            # Many vendors list an implant in both sections.
            if repr(fact.resource) in self._stated_devices and not organizers:
                continue
            passage = matching.own_passage(statement)
            if passage and not fact.concept and len(passage.name) <= PASSAGE_CHARACTERS_MAX:
                fact.resource["type"] = {"text": preserve_sensitive_topics(passage.name, passage.element)}
            fact.topics = find_element_topics([statement]) | matching.topics_of(statement)
            own = organizers if fact.quotes else [statement, *organizers]
            self._entries.sources[fact] = FactSource(own, fact.resource)
            facts.append(fact)
        self._stated_devices.update(repr(each.resource) for each in facts)
        return facts

    def _keep_unconverted_parts(self) -> None:
        parts = CdaPartReader(self._values, self._entries.handled)
        for fact, (statements, resource) in self._entries.sources.items():
            with self._found.gap_on_failure(fact.type):
                keep_unread(fact, parts.find_unconverted(statements, resource), self._found, self._written)

    def _mark_single_doses(self) -> None:
        for fact, passages in self._medicine_passages.items():
            if single := as_single_dose(fact.resource, self._entries.sources[fact].statements[0], passages):
                fact.former_resource = fact.resource
                fact.resource = single

    def _complete_facts(self, statement: MappedStatement, matching: PassageMatching, section_code: str) -> None:
        """Add what only a statement's passage and section say."""
        passage = matching.own_passage(statement.element)
        for fact in statement.facts:
            is_medicine = fact.type.startswith("Medication")
            if is_medicine:
                rows = [passage] if passage else matching.named_passages(statement.element, concept_name(fact.concept))
                fact.resource = mark_continued(fact.resource, rows)
                self._placeholder_doses.add(fact, rows)
                self._medicine_passages[fact] = rows
            if len(statement.facts) == 1:
                _name_bare_code(fact, passage)
                if passage and len(passage.text) <= PASSAGE_CHARACTERS_MAX:
                    if is_medicine:
                        fact.resource = complete_status(check_medicine(fact.resource, passage), passage)
                    fact.resource = check_status(check_negation(fact.resource, passage), passage)
                    if fact.type == "AllergyIntolerance":
                        fact.resource = complete_allergy(fact.resource, passage)
            if is_medicine:
                fact.resource = self._place_medicine(fact.resource, _MEDICINE_LISTS.get(section_code, "current"))
                fact.inherits_labels = _has_private_indication(statement.element)
            elif section_code in _DIAGNOSES_OF_STAY and self._stay:
                fact.resource["category"].append(build_hl7_concept("condition-category", "encounter-diagnosis"))
                fact.resource["encounter"] = self._stay

    def _place_medicine(self, medicine: Json, list_kind: str) -> Json:
        if list_kind == "administered":
            if "effectiveDateTime" in medicine and medicine["status"] in ("active", "unknown"):
                medicine["status"] = "completed"
            return with_medicine_category(medicine, "inpatient", self._stay)
        if list_kind == "admission" and medicine["status"] == "active":
            medicine["status"] = "unknown"
            medicine.setdefault("note", []).append({"text": "Taken at admission."})
        return with_medicine_category(medicine, "community", {})

    def _add_narrative(self, code: str, title: Json, categories: tuple[str, ...], text: str) -> ClinicalFact:
        fact = build_excerpt(code, title, categories, text, self._written)
        if self._stay:
            fact.resource.setdefault("context", {})["encounter"] = [self._stay]
        self._found.facts.append(fact)
        return fact

    def _separate_sensitive_texts(self) -> None:
        """A narrative keeps the topics that its allergies lose."""
        facts = self._found.facts
        narratives = {quoted: narrative for narrative in facts for quoted in narrative.quotes}
        for allergy in [fact for fact in facts if fact.type == "AllergyIntolerance"]:
            for separated in separate_sensitive_text(allergy, self._written):
                facts.append(separated)
                if allergy in narratives:
                    narratives[allergy].topics |= separated.topics

    def _state_lists(self) -> None:
        """If a document has a discharge list, that one says what the patient takes now."""
        is_summary = self._code in _SUMMARIES and bool(self._written.value)
        for (subject, kind), listed in self._lists.items():
            deciding = "discharge" if (subject, "discharge") in self._lists else "current"
            stated = StatedList(
                subject, kind, self._written.value, is_summary and kind == deciding and listed.is_converted
            )
            if subject == "medicines" and stated.is_complete and self._code in _ENDING_A_STAY:
                stated = stated._replace(kind="discharge")
            self._found.lists.append(stated)
            for fact in listed.facts:
                fact.listed = stated

    def _map_stay(self) -> None:
        """A visit that the encounters section has needs no second record. A stay does, for its class and number."""
        if stay := map_cda_stay(self._document, is_discharge_summary=self._code in _DISCHARGE_SUMMARIES):
            days = {each.resource.get("period", {}).get("start", "")[:10] for each in self._found.facts}
            if (
                stay.resource["class"]["code"] not in ("AMB", "UNK")
                or stay.resource["period"]["start"][:10] not in days
            ):
                self._found.facts.append(stay)
            for encounter in self._document.iterfind("componentOf/encompassingEncounter"):
                with self._found.gap_on_failure("Observation"):
                    self._found.facts += map_cda_disposition(self._values, encounter, stay)


def _find_heading_topics(part: Element) -> frozenset[str]:
    """Return the topics in the code and the title of a document or a section, and ``imaging`` if they name that."""
    topics = find_element_topics([*part.findall("code"), *part.findall("title")])
    is_coded_so = category_of_code(read_attribute(part, "code", "code")) == "imaging"
    return topics | {"imaging"} if is_coded_so or names_imaging_study(part.findtext("title", "")) else topics


def _categories_of_text(
    kind: sections.SectionType, facts: tuple[ClinicalFact, ...], passages: list[Passage]
) -> tuple[str, ...]:
    """Return the categories that a reader needs for a whole section. Only its text may have an X-ray report."""
    categories = {kind.category}.union(*(coded_categories(fact.resource) for fact in facts))
    if kind is sections.RESULTS and any(names_imaging_study(passage.text) for passage in passages):
        categories.add("imaging")
    return tuple(sorted(categories))


def _lists_nothing(section: Element, passages: list[Passage], facts: list[ClinicalFact]) -> bool:
    """Tell whether a section is empty by its own words, so that a reader misses nothing. Vendors add a blank entry."""
    lines = [" ".join(each.cells) for each in passages if not each.is_heading]
    entries = section.findall("entry")
    if facts:
        return not entries and all(is_no_known_allergy(each.concept) for each in facts)
    if lines and read_attribute(section, "code", "code") in sections.ALLERGIES.codes:
        return False  # "No information" must not pass for "no allergy".
    if entries and (not lines or any(map(_names_something, entries))):
        return False
    if section.find("text//renderMultiMedia") is not None:
        return False
    if not lines:
        return len(passages) <= 1 and all(each.is_row for each in passages)  # The head of an empty table.
    return all(says_none(each, section.findtext("title", "")) for each in lines)


def _names_something(entry: Element) -> bool:
    """Tell whether an entry has any code or value for what it is about."""
    return any(each.get("code") or each.get("value") for path in _SUBJECTS for each in entry.iterfind(path))


def _names_of(statement: MappedStatement) -> list[str]:
    return [name for each in statement.facts for name in (each.concept.get("text", ""), concept_key(each.concept))]


def _add_context(statements: list[MappedStatement], matching: PassageMatching) -> None:
    """Give each fact the topics of its whole entry, and of the passages about that entry."""
    topics = {entry: find_element_topics([entry]) for entry in {each.entry for each in statements}}
    for each in statements:
        topics[each.entry] |= matching.topics_of(each.element)
    for each in statements:
        for fact in each.facts:
            fact.topics |= topics[each.entry]


def _name_bare_code(fact: ClinicalFact, passage: Passage | None) -> None:
    if passage and fact.concept and "text" not in fact.concept and len(passage.name) <= PASSAGE_CHARACTERS_MAX:
        is_whole = passage.name == passage.text
        fact.concept["text"] = preserve_sensitive_topics(passage.text, passage.element) if is_whole else passage.name


def _share_names(facts: list[ClinicalFact]) -> None:
    """Give a bare code the one name that other entries have for it. A local code may stand for any free text."""
    names = defaultdict[tuple[str, str], set[str]](set)
    for coding in (each for fact in facts for each in fact.concept.get("coding", ())):
        if "display" in coding and coding.get("system", "").startswith("http"):
            names[coding["system"], coding["code"]].add(coding["display"])
    for concept in (each.concept for each in facts if each.concept and "text" not in each.concept):
        found = names[concept["coding"][0].get("system", ""), concept_key(concept)]
        if len(found) == 1:
            (concept["text"],) = found


def _has_private_indication(medicine: Element) -> bool:
    """Tell whether a medicine's indication is sensitive, or only a link to a problem that may be."""
    reasons = medicine.findall("entryRelationship[@typeCode='RSON']/*")
    is_link = any(read_id(each) and each.find("value") is None for each in reasons)
    return is_link or bool(find_element_topics(reasons))
