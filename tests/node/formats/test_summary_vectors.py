"""``$summary`` finds the current facts of the vectors that the pages pass too (``chart_lists.test.mjs``)."""

import json
import re
from datetime import datetime

import pytest

from node.formats.analysis.identity_keys import title_of
from node.formats.fhir.relevance import clinical_relevance_of
from node.formats.summary.entries import SummaryEntry
from node.formats.summary.sections import build_sections
from node.formats.xml_tree import parse_xml
from tests.support.source_tree import ROOT

VECTORS = json.loads((ROOT / "tests/cases/current_facts.json").read_text())
NOW_MS = int(datetime.fromisoformat(VECTORS["now"]).timestamp() * 1000)
CODES = {
    "alerts": "104605-1",
    "allergies": "48765-2",
    "medicines": "10160-0",
    "problems": "11450-4",
    "results": "30954-2",
}
DOUBT = re.compile("Not on the|Stopped at|Ended .* at|Also current")


def summarise(records):
    entries = [
        SummaryEntry({"id": str(place)} | each["resource"], title_of(each["resource"]), each["hospital"])
        for place, each in enumerate(records)
    ]
    return {each["code"]["coding"][0]["code"]: each for each in build_sections(entries, {}, NOW_MS)}


@pytest.mark.parametrize("case", VECTORS["cases"], ids=lambda case: case["name"])
def test_the_entries_are_the_current_facts_in_any_order_of_arrival(case):
    for records in (case["records"], case["records"][::-1]):
        section = summarise(records)[CODES[case["section"]]]

        _, *rows = parse_xml(section["text"]["div"].encode()).findall(".//{*}tr")
        cells = [[cell.text or "" for cell in row] for row in rows[: len(section.get("entry", ()))]]
        found = [f"{row[0]}: {row[-1]}{' (doubted)' if DOUBT.match(row[1]) else ''}" for row in cells]
        assert sorted(found) == case["current"]


def records_of(name):
    return next(case["records"] for case in VECTORS["cases"] if case["name"].startswith(name))


def test_the_diagnosis_of_a_past_stay_is_an_entry_of_its_own_section():
    section = summarise(records_of("the diagnosis of a past stay"))["11535-2"]

    assert len(section["entry"]) == 1
    assert "Sepsis" in section["text"]["div"]


@pytest.mark.parametrize(
    ("status", "said"), [("provisional", "provisional"), ("differential", "suspected, not confirmed")]
)
def test_a_stay_says_how_sure_its_diagnosis_is(status, said):
    suspected = {"verificationStatus": {"coding": [{"code": status}]}}
    records = [each | {"resource": each["resource"] | suspected} for each in records_of("the diagnosis of a past stay")]

    assert f"Sepsis ({said})" in summarise(records)["46240-8"]["text"]["div"]


@pytest.mark.parametrize(("categories", "count"), [(["medication"], 1), ([], 1), (["food"], 2)])
def test_no_known_drug_allergy_is_no_entry_beside_an_allergy_that_may_be_to_a_drug(categories, count):
    stated = [{"code": {"text": "Allergen"}, "category": categories}, {"code": {"coding": [{"code": "409137002"}]}}]
    records = [{"hospital": "North", "resource": {"resourceType": "AllergyIntolerance"} | each} for each in stated]

    entries = summarise(records)[CODES["allergies"]]["entry"]

    assert len(entries) == count
    assert {"reference": "AllergyIntolerance/0"} in entries


@pytest.mark.parametrize(
    ("difference", "count"), [({}, 1), ({"class": {"code": "EMER"}}, 2), ({"reasonCode": [{"text": "Fall"}]}, 2)]
)
def test_a_stay_that_an_encounters_section_only_repeats_is_one_entry(difference, count):
    stay = records_of("a discharge in a merged chart")[-1]
    unnumbered = stay["resource"] | difference
    del unnumbered["identifier"]

    assert len(summarise([stay, stay | {"resource": unnumbered}])["46240-8"]["entry"]) == count


def test_a_denial_in_words_does_not_contradict_a_coded_one():
    codes = [{"text": "NKDA"}, {"coding": [{"code": "409137002"}]}]
    allergies = [{"resourceType": "AllergyIntolerance", "code": each} for each in codes]

    sections = summarise([{"hospital": "North", "resource": each} for each in allergies])

    assert len(sections[CODES["allergies"]]["entry"]) == 2


def test_a_medicine_that_a_list_spells_differently_names_that_entry():
    older, listed, _ = records_of("a prescription after the list")
    renamed = older | {"resource": older["resource"] | {"medicationCodeableConcept": {"text": "Apixaban 5 mg"}}}

    text = summarise([renamed, listed])[CODES["medicines"]]["text"]["div"]

    assert "as far as it is shared; Also current: apixaban<" in text


def test_a_chart_opens_a_listed_medicine_of_unknown_status_however_old_it_is():
    records = records_of("the sender's newer list omits")
    omitted, listed = (each["resource"] | {"status": "unknown"} for each in records)

    assert clinical_relevance_of(listed) == "lasting"
    assert not clinical_relevance_of(omitted)


def with_one_wrong_element(value):
    if isinstance(value, list):
        yield from ([each] for each in (7, *with_one_wrong_element(value[0])))
    elif isinstance(value, dict):
        for name in value.keys() - {"resourceType"}:
            yield from (value | {name: each} for each in (None, "x", [[]], {}, *with_one_wrong_element(value[name])))


def test_an_element_of_the_wrong_kind_does_not_prevent_the_summary():
    for case in VECTORS["cases"]:
        *others, last = case["records"]
        for resource in with_one_wrong_element(last["resource"]):
            assert CODES["allergies"] in summarise([*others, last | {"resource": resource}])
