"""An entry is genetic by its panel, its section, its document or its narrative, even if it does not say so itself."""

import json

import pytest

from node.formats.conversion.originals import convert_cda_or_hl7v2
from tests.support.clinical_files import ccd, cda_code, cda_medicine, letter, oru

RESULTS = "30954-2"


def panel(*tests, more=""):
    results = (f"<component><observation>{cda_code(each)}{more}</observation></component>" for each in tests)
    return f"<organizer>{''.join(results)}</organizer>"


def open_facts(content):
    (conversion,) = convert_cda_or_hl7v2(content)
    facts = (each for each in conversion.facts if not (each.is_excerpt or each.needs_all_labels))
    found = (each for each in facts if "genetics" not in each.topics | conversion.topics)
    return sorted(each.resource.get("code", {}).get("text", each.type) for each in found)


@pytest.mark.parametrize(
    "parts",
    [
        [panel("CYP2D6", "Finding")],
        [panel("Finding", more=cda_code("Exome sequencing", "methodCode"))],
        [panel("Finding", more='<value code="Z15.01" codeSystem="2.16.840.1.113883.6.90"/>')],
        [
            "<text><table><tr><td>Finding</td><td>BRCA1</td></tr><tr><td>Sodium</td></tr></table></text>",
            panel("Finding"),
        ],
        [
            '<text><table><caption>Karyotype</caption><tr><td ID="a">Normal</td></tr></table></text>',
            panel("Finding", more='<text><reference value="#a"/></text>'),
        ],
    ],
)
def test_a_genetic_context_closes_its_entry_but_no_other_in_the_section(parts):
    assert open_facts(ccd((RESULTS, *parts, panel("Sodium"), panel("BRCA2")))) == ["Sodium"]


def test_a_genetic_title_closes_its_section_or_all_facts_of_its_document():
    title = "<title>Genetic testing</title>"
    sections = [(RESULTS, panel("Finding")), (RESULTS, panel("Sodium"))]

    assert open_facts(ccd(*sections).replace(b"<section>", f"<section>{title}".encode(), 1)) == ["Sodium"]
    assert open_facts(ccd(*sections, ("10160-0", cda_medicine("Ramipril")), header=title)) == []


@pytest.mark.parametrize(("kind", "found"), [("Summary", ["Sodium"]), ("Genetic test report", [])])
def test_the_document_reference_around_a_document_is_context_too(kind, found):
    wrapped = letter(ccd((RESULTS, panel("Sodium"), panel("BRCA2")))) | {"type": {"text": kind}}

    assert open_facts(json.dumps(wrapped).encode()) == found


def test_no_result_of_a_genetic_order_is_open():
    assert open_facts(oru(("BRCA1", 1, "F"), ("Finding", 1, "F")) + b"DG1|1||M10^Gout\r") == ["Gout"]


def test_a_problem_that_only_the_narrative_names_stays_closed_beside_another_genetic_one():
    narrative = "<text><list><item>Gout</item><item>BRCA1 carrier</item><item>BRCA2 carrier</item></list></text>"
    unnamed = '<value code="412734009" codeSystem="2.16.840.1.113883.6.96"/>'
    values = cda_code("Gout", "value"), unnamed, cda_code("BRCA2 carrier", "value")

    assert open_facts(ccd(("11450-4", narrative, *(f"<observation>{each}</observation>" for each in values)))) == [
        "Gout"
    ]
