"""Finds the facts that merely share an original with a genetic result.

A derived record has lost its context: "Finding: positive" is genetic only by its panel, its section or its table row.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from datetime import MAXYEAR
from xml.etree.ElementTree import Element

from node.formats.analysis.classification import category_of_code, classify_resource
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.conversion.cda import convert_cda
from node.formats.conversion.datatypes import build_coding, concept_key
from node.formats.conversion.facts import ClinicalFact, Conversion, Json
from node.formats.conversion.originals import encode_resource, find_cda_or_hl7v2_attachment
from node.formats.fhir.file_formats import may_be_json, read_file_as_resource
from node.formats.text_extraction import from_base64
from node.formats.xml_tree import parse_xml, render_text, strip_namespaces

_NEVER_RESULTS = ("AllergyIntolerance", "Immunization", "MedicationRequest", "MedicationStatement")
_PASSAGES = ("tr", "item", "paragraph")
_ROW_DEPTH = 3
_TEST_CODES = ("organizer/code", "observation/code", ".//component/*/code")
_NAMING_CODES = (*_TEST_CODES, "procedure/code", "observation/value", "act/entryRelationship/observation/value")


def find_facts_beside_genetics(content: bytes, conversions: Sequence[Conversion]) -> set[ClinicalFact]:
    """Return the facts whose context is not genetic. Each must still be classified by its own content.

    There are none if the content shows nothing genetic: then somebody has said so, and may have meant any fact.
    """
    facts = [fact for each in conversions for fact in each.facts]
    resource = read_file_as_resource(content) or {}
    if not facts or not _is_genetic(resource):
        return set()
    found = {*filter(_is_never_genetic_result, facts)}
    is_attachment = may_be_json(content[:64])
    if is_attachment and _is_genetic(resource | {"content": []}):
        return found
    if conversions[0].format == "hl7v2":
        return found | {each for each in facts if each.type in ("Condition", "Procedure")}
    xml = from_base64(find_cda_or_hl7v2_attachment(resource)) if is_attachment else content
    _remove_genetic_entries(document := strip_namespaces(parse_xml(xml)))
    removed = Counter(map(_identify, facts)) - Counter(map(_identify, convert_cda(document).facts))
    return found | {each for each in facts if _identify(each) not in removed}


def _identify(fact: ClinicalFact) -> bytes:
    return encode_resource((fact.key, fact.resource))


def _is_never_genetic_result(fact: ClinicalFact) -> bool:
    return fact.type in _NEVER_RESULTS or [*map(concept_key, fact.resource.get("category", ()))] == ["vital-signs"]


def _remove_genetic_entries(document: Element) -> None:
    passages = [each for text in document.iterfind(".//section/text") for each in _find_genetic_passages(text)]
    ids = {each.attrib["ID"] for passage in passages for each in passage.iter() if each.get("ID")}
    for part in (document, *document.iter("section")):
        if _tells_of_genetics([*part.findall("code"), *part.findall("title")]):
            part.clear()
        narrative = {each for text in part.findall("text") for each in text.iter()}
        own = narrative.intersection(passages)
        names = {render_text(each).casefold() for passage in own for each in passage.iter()} - {""}
        entries = part.findall("entry")
        genetic = {each for each in entries if _refers_to(each, ids, names) or _tells_of_genetics([each])}
        removed = genetic | _find_doubtful_entries(entries, genetic, narrative, own)
        part[:] = [each for each in part if each not in removed]


def _find_doubtful_entries(
    entries: list[Element], genetic: set[Element], narrative: set[Element], passages: set[Element]
) -> set[Element]:
    """Return the entries that a section's genetic passages may be about, if no genetic entry accounts for one."""
    if not genetic:
        return {*entries} if passages else set()
    claimed = {key for each in genetic for key in _entry_keys(each)}
    keys = [_narrative_keys(each.iter()) for each in passages]
    if not any(map(claimed.isdisjoint, keys)):
        return set()
    ordinary = _narrative_keys(narrative).difference(*keys)
    return {each for each in entries if ordinary.isdisjoint(_entry_keys(each))}


def _narrative_keys(elements: Iterable[Element]) -> set[str]:
    """Return the ids and texts by which an entry can refer to some elements."""
    return {key for each in elements for key in (each.get("ID", ""), (each.text or "").strip().casefold()) if key}


def _entry_keys(entry: Element) -> set[str]:
    return _links_of(entry) | _names_of(entry, _NAMING_CODES)


def _find_genetic_passages(narrative: Element, depth: int = 0) -> Iterator[Element]:
    """Yield genetic rows, items and paragraphs. A genetic caption or heading counts for all that is under it."""
    if _tells_of_genetics([narrative]):
        headings = [*narrative.findall("caption"), *narrative.findall("thead"), *narrative.findall("tr/th")]
        is_whole = depth == _ROW_DEPTH or narrative.tag in _PASSAGES or _tells_of_genetics(headings)
        parts = [] if is_whole else [each for child in narrative for each in _find_genetic_passages(child, depth + 1)]
        yield from parts or [narrative]


def _refers_to(entry: Element, ids: set[str], names: set[str]) -> bool:
    """Tell whether an entry links to a passage, or its test is named in one."""
    return not (ids.isdisjoint(_links_of(entry)) and names.isdisjoint(_names_of(entry, _TEST_CODES)))


def _links_of(entry: Element) -> set[str]:
    return {each.get("value", "").strip().removeprefix("#") for each in entry.iter("reference")}


def _names_of(entry: Element, paths: Iterable[str]) -> set[str]:
    return {each.get("displayName", "").strip().casefold() for path in paths for each in entry.iterfind(path)}


def _tells_of_genetics(elements: Iterable[Element]) -> bool:
    texts = list[str]()
    codings = list[Json]()
    for element in elements:
        texts += (render_text(element), " ".join(element.itertext()))
        texts += (each.attrib["displayName"] for each in element.iter() if each.get("displayName"))
        codings += (build_coding(each.get("codeSystem", ""), each.get("code", "")) for each in element.iter())
    code = {"coding": [each for each in codings if each.get("code")], "text": "\n".join(texts)}
    has_code = any(category_of_code(each.get("code", "")) == GENETICS for each in codings)
    return has_code or (bool(texts) and _is_genetic({"resourceType": "Observation", "code": code}))


def _is_genetic(resource: Json) -> bool:
    return GENETICS in classify_resource(resource, None, MAXYEAR).categories
