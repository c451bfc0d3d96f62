"""Names the parts of a C-CDA entry that no mapper has converted, so that ``also_sent`` keeps them with their fact.

A *part* is a qualifier, a related statement, or any other child of a clinical statement. The reader does not ask what a
mapper has read. It puts each part into words, and drops those that the fact has. So an unknown part is named too.

* Identifiers, people, organisations and places are no parts. Neither are a statement's own code, value, status and
  time, which the mappers convert or report as a gap.
* A related diagnosis, result, medicine or procedure has its own category, so that it reaches only its readers.
* A code without a name may be sensitive, and so may a statement about a relative. Such a part only points to the
  original.

Example: a problem's site "Upper limb" has the qualifier "Laterality" with the value "Left". The Condition has only the
site, so the part "Upper limb, laterality: Left" remains.
"""

import re
from collections.abc import Container, Iterable, Iterator
from itertools import islice
from xml.etree.ElementTree import Element

from node.formats.conversion.also_sent import UnreadText, is_said, name_unreadable_times, phrases_in
from node.formats.conversion.cda_entries import CODED_DETAILS
from node.formats.conversion.cda_values import CdaValueReader, is_negated, read_attribute
from node.formats.conversion.datatypes import build_coding, concept_name
from node.formats.conversion.facts import Json, UnconvertibleError
from node.formats.conversion.placeholders import is_placeholder
from node.formats.fhir.elements import walk_objects
from node.formats.xml_tree import render_text

SEE_ORIGINAL = "see the original document"
_BARE_CODE = f"a code without a name ({SEE_ORIGINAL})"
_PARTS_MAX = 32
_CHARACTERS_MAX = 1000
_ALL_CHARACTERS_MAX = 4 << 20
"""Attack: thousands of results share an organizer with long parts."""
_DEPTH_MAX = 6
_NO_PARTS = frozenset(
    {"templateId", "typeId", "realmCode", "id", "languageCode", "sequenceNumber", "seperatableInd"}
    | {"author", "performer", "informant", "subject", "statusCode", "effectiveTime", "time", "code", "consumable"}
    # Where the patient went is a fact of its own.
    | {"dischargeDispositionCode", "referenceRange"}
)
_NAMES = {
    "administrationUnitCode": "Form",
    "approachSiteCode": "Site",
    "doseQuantity": "Dose",
    "interpretationCode": "Flag",
    "maxDoseQuantity": "Highest dose",
    "methodCode": "Method",
    "participant": "With",
    "precondition": "Condition",
    "priorityCode": "Priority",
    "product": "Product",
    "quantity": "Quantity",
    "rateQuantity": "Rate as sent",
    "reference": "Refers to",
    "repeatNumber": "Times",
    "routeCode": "Route",
    "specimen": "Specimen",
    "targetSiteCode": "Site",
    "text": "Text",
    "value": "Value",
}
"""The names for readers. Any other element is called by its own name."""
_ROLES_BY_CODE = {
    "48767-8": "Comment",
    "33999-4": "Status",
    "SEV": "Severity",
    "76662-6": "Directions",
    "409073007": "Instruction",
}
_ROLES_BY_RELATION = {"RSON": "Reason", "MFST": "Reaction", "CAUS": "Cause of"}
_STRUCTURE_CODES = ("ASSERTION", "412307009", "416118004")
"""These only say what kind of element it is: an assertion, a drug's vehicle, a dose in a series."""
_INFORMATION_SOURCE = "48766-0"
_NAMED_CODES = dict(reversed(CODED_DETAILS)) | {
    "7771000": "Left",
    "24028007": "Right",
    "51440002": "Both sides",
    "272741003": "Laterality",
    "C106044": "MRI safety",
    "C160939": "Status of the device",
}
"""Codes that some senders do not name: statuses, the side of the body, and two parts of a UDI organizer."""
_CATEGORIES = {"substanceAdministration": "medication", "procedure": "procedure"}
_PROBLEM_TEMPLATES = ("2.16.840.1.113883.10.20.22.4.4", "2.16.840.1.113883.10.20.22.4.19")


class CdaPartReader:
    """Reads the parts of one document's statements."""

    def __init__(self, values: CdaValueReader, handled: Container[Element]) -> None:
        """``handled`` has the elements that have become a fact, an element of one, or a gap."""
        self._values = values
        self._handled = handled
        self._parts = dict[Element, list[UnreadText]]()
        self._characters_left = _ALL_CHARACTERS_MAX

    def find_unconverted(self, statements: Iterable[Element], resource: Json) -> list[UnreadText]:
        """Return those parts of some statements that a resource lacks.

        Raises:
            UnconvertibleError: the document's parts have too much text.
        """
        parts = [part for each in statements for part in self._parts_of(each)]
        if not parts:
            return []
        self._characters_left -= sum(len(each.text) for each in parts)
        if self._characters_left < 0:
            raise UnconvertibleError("the parts of the entries have too much text")
        amounts = (_format_amount(each).casefold() for _, each in walk_objects(resource) if "value" in each)
        said = {*phrases_in(resource), *amounts}
        said |= {"as needed", "prn"} if "asNeeded" in str(resource) else set()
        words = _words_in(" ".join(said))
        found = [each for each in dict.fromkeys(parts) if not _repeats(each, said, words)]
        if len(found) > _PARTS_MAX:
            found[_PARTS_MAX:] = [UnreadText("More", SEE_ORIGINAL)]
        return [each._replace(text=_shorten(each.text)) for each in found]

    def _parts_of(self, statement: Element) -> list[UnreadText]:
        """All results of a panel share their organizer's parts, so those are read once."""
        if statement not in self._parts:
            found = (each for each in self._read_children(statement, 0) if each.text)
            self._parts[statement] = [*islice(found, 8 * _PARTS_MAX)]
        return self._parts[statement]

    def _read_children(self, statement: Element, depth: int) -> Iterator[UnreadText]:
        first_value = statement.find("value")
        for child in statement:
            if child in self._handled:
                continue
            if child.tag in ("entryRelationship", "component"):
                for related in (each for each in child if each.tag not in _NO_PARTS and each not in self._handled):
                    yield from self._read_related(related, child, depth + 1)
                continue
            yield from self._read_qualifiers(child)
            if child.tag == "text":
                # A reference leads to the narrative, which has its own excerpt. A medicine's text is its dosage.
                is_read = depth or statement.tag == "substanceAdministration" or is_placeholder(render_text(child))
                yield UnreadText("Text", "" if is_read else render_text(child))
            elif child.tag == "effectiveTime":
                ends = (child, *(each for each in child if each.tag in ("low", "high", "center")))
                yield from name_unreadable_times(read_attribute(each, ".", "value") for each in ends)
            elif child.tag not in _NO_PARTS and child is not first_value and not _is_dose(child, depth):
                yield self._read_element(child)

    def _read_qualifiers(self, element: Element) -> Iterator[UnreadText]:
        for coded in (each for each in element.iter() if each.find("qualifier") is not None):
            for qualifier in coded.iterfind("qualifier"):
                role = _NAMED_CODES.get(read_attribute(qualifier, "name", "code"), "qualifier")
                role = self._values.read_concept(qualifier.find("name")).get("text", role)
                name = ", ".join(filter(None, (self._values.read_concept(coded).get("text"), role.lower())))
                yield UnreadText(_shorten(name), self._name(qualifier.find("value")), _codes_in([qualifier]))

    def _read_element(self, element: Element) -> UnreadText:
        """Put any element into words: its codes, names, texts and amounts."""
        words = list[str]()
        role = next(iter(element.findall("participantRole")), None)
        is_thing = role is None or element.get("typeCode") in ("CSM", "DEV", "PRD", None)
        for each in _leaves_of(element) if is_thing else ():
            words.append(self._name(each) if _is_coded(each) else self._read_literal(each))
        text = ", ".join(dict.fromkeys(filter(None, words)))
        name = _NAMES.get(element.tag, _shorten(element.tag))
        # A lone number is too short to be kept as a text, and may equal any other number of the fact.
        return UnreadText("", f"{name} {text}") if text.isdecimal() else UnreadText(name, text, _codes_in([element]))

    def _read_literal(self, element: Element) -> str:
        if amount := self._values.read_quantity(element):
            # Systems write 0 or -1 for an unknown amount.
            return _format_amount(amount) if amount["value"] > 0 else ""
        return read_attribute(element, ".", "value") or self._values.read_text(element)

    def _read_related(self, related: Element, relation: Element, depth: int) -> Iterator[UnreadText]:
        code = read_attribute(related, "code", "code")
        if code == _INFORMATION_SOURCE or related.tag == "encounter":
            return  # They say who has recorded the entry, and where.
        if depth > _DEPTH_MAX or related.find("subject") is not None:
            yield UnreadText("A related entry", SEE_ORIGINAL)
            return
        role = _ROLES_BY_CODE.get(code) or _ROLES_BY_RELATION.get(relation.get("typeCode", ""), "")
        if related.tag == "act" and related.get("moodCode") == "INT" and relation.get("typeCode") == "SUBJ":
            role = role or "Instruction"
        # The procedure among a panel's results is the collection of its specimen.
        category = "" if relation.tag == "component" and related.tag == "procedure" else _category_of(related, role)
        parts = [*self._read_children(related, depth)]
        if related.tag == "act" and (number := read_attribute(relation, "sequenceNumber", "value")):
            parts.append(UnreadText("", f"Number {number} of a series"))
        if related.tag == "supply":
            role = "Dispensed" if related.get("moodCode") == "EVN" else "Supply ordered"
            parts = [each._replace(name=f"{role}, {each.name.lower()}".removesuffix(", ")) for each in parts]
        # A group only holds its statements.
        if not any(each in self._handled for each in related.iterfind("*/*")):
            text = self._describe(related, role)
            is_denied = is_negated(related) or read_attribute(relation, ".", "negationInd") == "true"
            is_planned = related.get("moodCode", "EVN") != "EVN" and not role
            status = read_attribute(related, "statusCode", "code")
            marks = (
                *["negated"] * is_denied,
                *["planned"] * is_planned,
                *[status] * (status in ("aborted", "cancelled", "nullified")),
            )
            text = f"{text} ({', '.join(marks)})" if text and marks else text
            yield UnreadText(
                role, text, _codes_in([*related.findall("code"), *related.findall("value")]), category=category
            )
        yield from (each._replace(category=each.category or category) for each in parts)

    def _describe(self, related: Element, role: str) -> str:
        """Return what a statement is about, and its value or text. A role, such as "Comment", stands for its code."""
        product = related.find("consumable/*/*/code")
        name = self._name(related.find("code") if product is None else product)
        value = next(map(self._read_value, related.findall("value")), "")
        text = related.find("text")
        if role:
            return value or self._values.read_text(text) or (name if role in _ROLES_BY_RELATION.values() else "")
        # A named statement's reference often leads to its whole entry's row.
        value = value or (render_text(text) if name and text is not None else self._values.read_text(text))
        return ": ".join(dict.fromkeys(filter(None, (name, value))))

    def _read_value(self, value: Element) -> str:
        if _is_coded(value) and "value" not in value.attrib:
            return self._name(value)
        try:
            found = self._values.read_value(value)
        except UnconvertibleError:
            return SEE_ORIGINAL
        stated: object = next(iter(found.values()), None)
        match stated:
            case bool():
                return "yes" if stated else "no"
            case dict() if "value" in stated:
                return _format_amount(stated)
            case dict() if "valueCodeableConcept" in found:
                return str(stated.get("text", _BARE_CODE))
            case dict():
                return (" to " if "low" in stated else " per ").join(map(_format_amount, stated.values()))
        return str(stated or read_attribute(value, ".", "extension"))

    def _name(self, coded: Element | None) -> str:
        """Return a code's name; empty if there is neither."""
        if coded is None or coded.get("code") in _STRUCTURE_CODES:
            return ""
        concept = self._values.read_concept(coded)
        if "text" in concept or not concept:
            return "" if is_placeholder(text := concept.get("text", "")) else str(text)
        code = concept_name(concept)
        # HL7's own codes are words or letters, such as the flag "H".
        return _NAMED_CODES.get(code) or (code if code.isalpha() else _BARE_CODE)


def _repeats(part: UnreadText, said: set[str], words: set[str]) -> bool:
    """Tell whether a resource with these phrases and words has a part already."""
    codes = {code for _, code in part.codes}
    if any(code in codes and is_said(meaning, said) for code, meaning in CODED_DETAILS):
        return "(negated" not in part.text
    if part.codes and (part.text == _BARE_CODE or part.name.endswith("product")):
        return part.codes[-1 if part.text == _BARE_CODE else 0][1].casefold() in said
    return is_said(part.text, said) or (part.name == "Text" and _words_in(part.text) <= words)


def _words_in(text: str) -> set[str]:
    return {*re.findall(r"\w+", text.casefold())}


def _is_dose(element: Element, depth: int) -> bool:
    """The mappers convert the dose of their own statement, or leave it out because the narrative contradicts it."""
    return element.tag == "doseQuantity" and not depth


def _is_coded(element: Element) -> bool:
    return "code" in element.attrib or "displayName" in element.attrib or element.find("originalText") is not None


def _leaves_of(element: Element) -> Iterator[Element]:
    """Yield the codes, amounts and texts in an element."""
    waiting = [element]
    for each in waiting:
        if _is_coded(each) or "value" in each.attrib or (each.text or "").strip() or each.find("reference") is not None:
            yield each
        else:
            waiting += (child for child in each if child.tag not in ("id", "templateId", "addr", "qualifier"))


def _codes_in(elements: Iterable[Element]) -> tuple[tuple[str, str], ...]:
    coded = (each for element in elements for each in element.iter() if "code" in each.attrib)
    codings = (build_coding(each.get("codeSystem", ""), each.attrib["code"]) for each in islice(coded, _PARTS_MAX))
    return tuple((each["system"], each["code"]) for each in codings if each)


def _category_of(related: Element, role: str) -> str:
    """Return the category of a statement that would be a record of its own elsewhere; none for a mere detail."""
    if related.tag != "observation":
        return "" if role == "Directions" else _CATEGORIES.get(related.tag, "")
    is_problem = any(each.get("root") in _PROBLEM_TEMPLATES for each in related.iterfind("templateId"))
    if role != "Reaction" and (is_problem or (role in ("Reason", "Cause of") and related.find("value") is not None)):
        return "condition"
    unit = read_attribute(related, "value", "unit")
    return "laboratory" if unit not in ("", "1", "a", "mo", "wk", "d") else ""


def _format_amount(amount: Json) -> str:
    return f"{amount.get('comparator', '')}{amount['value']} {amount.get('unit', '')}".strip()


def _shorten(text: str) -> str:
    return text if len(text) <= _CHARACTERS_MAX else f"{text[:_CHARACTERS_MAX].rpartition(' ')[0]} … ({SEE_ORIGINAL})"
