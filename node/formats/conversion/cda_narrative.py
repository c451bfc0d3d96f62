"""Copies the allergies of a section that has no coded entries.

No other narrative becomes a clinical resource. This one does, because no reader may miss an allergy.
"""

import re
from xml.etree.ElementTree import Element

from node.formats.conversion.cda_values import find_rows_with_headings, preserve_sensitive_topics
from node.formats.conversion.datatypes import build_hl7_concept, build_notes
from node.formats.conversion.facts import ClinicalFact
from node.formats.conversion.placeholders import is_placeholder, normalise_no_known_allergy
from node.formats.xml_tree import render_text

_ALLERGEN = re.compile(r"substan[cz]e?|allerg(en|y|ie)|agent", re.IGNORECASE)
_ENDED = ("inactive", "resolved")
_ORIGIN = "Copied from the text of an allergy section without coded entries."


def copy_narrative_allergies(text: Element) -> list[ClinicalFact]:
    """Return a fact for each row of a plain table with a column for the allergen, or else one with the whole text."""
    if is_placeholder(_read_without_headings(text)):
        return []
    rows = find_rows_with_headings(text[0]) if len(text) == 1 and render_text(text) == render_text(text[0]) else []
    caption = " ".join(map(render_text, text.iterfind("table/caption")))
    facts = [fact for row, headings in rows if (fact := _copy_row(row, headings, caption))]
    return facts if facts and len(facts) == len(text.findall(".//tr[td]")) else [_build_fact(text)]


def _read_without_headings(element: Element) -> str:
    inner = (f"{'' if each.tag == 'thead' else _read_without_headings(each)} {each.tail or ''}" for each in element)
    return " ".join((element.text or "", *inner))


def _copy_row(row: Element, headings: list[str], caption: str) -> ClinicalFact | None:
    cells = [*map(render_text, row)]
    named = [each for each in zip(headings, cells, strict=False) if each[1] and len(cells) == len(headings)]
    allergen = next((cell for heading, cell in named if _ALLERGEN.fullmatch(heading)), "")
    rest = "; ".join(f"{heading:.100}: {cell}" for heading, cell in named if cell != allergen)
    ended = (cell.lower() for heading, cell in named if heading.lower() == "status" and cell.lower() in _ENDED)
    details = preserve_sensitive_topics("; ".join(filter(None, (caption[:200], rest))), row)
    return _build_fact(row[cells.index(allergen)], details, next(ended, "active")) if allergen else None


def _build_fact(allergen: Element, details: str = "", status: str = "active") -> ClinicalFact:
    text = render_text(allergen)
    resource = {
        "resourceType": "AllergyIntolerance",
        "clinicalStatus": build_hl7_concept("allergyintolerance-clinical", status),
        "code": normalise_no_known_allergy({"text": preserve_sensitive_topics(text, allergen)}),
        "note": build_notes((details, _ORIGIN)),
    }
    return ClinicalFact(resource, (text.casefold(),))
