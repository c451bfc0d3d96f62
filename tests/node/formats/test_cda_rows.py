"""A converted entry says what its row of the narrative says."""

import pytest

from node.formats.conversion.originals import convert_cda_or_hl7v2
from tests.support.clinical_files import ccd, cda_allergy, cda_code, cda_medicine


def first_resource(*section):
    (found,) = convert_cda_or_hl7v2(ccd(section))
    return found.facts[0].resource


def allergy(coded, written, reaction="", more="", attributes=""):
    rows = f'<tr><th>Allergy</th><th>Reaction</th></tr><tr ID="a"><td>{written}</td><td>{reaction}</td></tr>'
    entry = cda_allergy(coded, attributes=attributes, more=f'<text><reference value="#a"/></text>{more}')
    return first_resource("48765-2", f"<text><table>{rows}</table></text>", entry)


def reactions_of(resource):
    return [each["manifestation"][0]["text"] for each in resource.get("reaction", ())]


@pytest.mark.parametrize(
    ("written", "name"),
    [("aspirin", "aspirin (Ecpirin)"), ("ECPIRIN 325 mg", "Ecpirin"), ("Drug allergy", "Ecpirin"), ("", "Ecpirin")],
)
def test_an_allergy_has_the_substance_of_its_row(written, name):
    assert allergy("Ecpirin", written, "Hives")["code"]["text"] == name


def test_blanks_make_no_other_substance():
    assert "(" not in allergy("Penicillin  G", "Penicillin G")["code"]["text"]


@pytest.mark.parametrize(("written", "reactions"), [("Hives", ["Hives"]), ("Not recorded", []), ("--", [])])
def test_an_allergy_without_a_coded_reaction_has_that_of_its_row(written, reactions):
    assert reactions_of(allergy("Latex", "Latex", written)) == reactions


def test_a_row_replaces_no_coded_reaction_and_adds_none_to_a_denial():
    sign = f"<observation>{cda_code('Shock', 'value')}</observation>"
    coded = f'<entryRelationship typeCode="MFST">{sign}</entryRelationship>'

    assert reactions_of(allergy("Latex", "Latex", "see letter", coded)) == ["Shock"]
    assert reactions_of(allergy("", "NKDA", "None", attributes='negationInd="true"')) == []


@pytest.mark.parametrize(
    ("sent", "shown"),
    [
        ("dose:5 mg|route:|time:at 8:00", "Dose: 5 mg; Time: at 8:00"),
        ("8:00|20:00", "8:00|20:00"),
        ("dose:MG mg|route:ORAL", "Route: ORAL"),
    ],
)
def test_directions_that_are_a_programs_fields_read_like_a_row(sent, shown):
    entry = cda_medicine("Ramipril", f"<text>{sent}</text>")

    assert first_resource("10160-0", entry)["dosage"][0]["text"] == shown


def table(name, heading, cell):
    rows = f"<tr><th>Name</th><th>{heading}</th></tr><tr><td>{name}</td><td>{cell}</td></tr>"
    return f"<text><table>{rows}</table></text>"


def test_an_unreadable_dose_does_not_displace_the_directions_of_its_row():
    entry = cda_medicine("Aranesp", '<doseQuantity value="0"/>')

    (dosage,) = first_resource("10160-0", table("Aranesp", "Directions", "Weekly"), entry)["dosage"]

    assert dosage["text"] == "Name: Aranesp; Directions: Weekly; dose as sent: 0"


@pytest.mark.parametrize(
    ("name", "directions", "is_kept"),
    [
        ("A 500 MG TABLET", "Daily", False),
        ("A 500 MG TABLET", "1 mg daily", True),
        ("A 4 MG TABLET", "Daily", True),
        ("A 500 MG VIAL", "Daily", True),
    ],
)
def test_a_coded_dose_that_no_tablet_can_be_split_into_is_left_out(name, directions, is_kept):
    entry = cda_medicine(name, '<doseQuantity value="1" unit="mg"/>')

    found = first_resource("10160-0", table("A", "Directions", directions), entry)

    assert ("doseAndRate" in found["dosage"][0]) == is_kept


@pytest.mark.parametrize(("written", "status"), [("Refused", "not-done"), ("Completed", "completed")])
def test_a_vaccine_whose_row_says_refused_was_not_given(written, status):
    assert first_resource("11369-6", table("MMR", "Status", written), cda_medicine("MMR"))["status"] == status


@pytest.mark.parametrize(("written", "status"), [("Resolved", "resolved"), ("Not resolved", "active")])
def test_a_problem_whose_row_says_resolved_has_ended(written, status):
    problem = f"<entryRelationship><observation>{cda_code('Gout', 'value')}</observation></entryRelationship>"
    concern = f'<act><statusCode code="active"/>{problem}</act>'

    found = first_resource("11450-4", table("Gout", "Problem Status", written), concern)

    assert found["clinicalStatus"]["coding"][0]["code"] == status


@pytest.mark.parametrize(("system", "name"), [("2.16.840.1.113883.6.96", "Fever"), ("2.999.9", None)])
def test_a_bare_standard_code_has_the_name_that_another_entry_gives_it(system, name):
    bare = f'<observation><value code="386661006" codeSystem="{system}"/></observation>'

    assert first_resource("11450-4", bare, bare.replace("/>", ' displayName="Fever"/>'))["code"].get("text") == name


@pytest.mark.parametrize(("tablets", "text", "is_kept"), [("AB", "", False), ("AB", "1 mg", True), ("A", "", True)])
def test_a_dose_that_is_impossible_for_two_tablets_counts_only_where_a_text_confirms_it(tablets, text, is_kept):
    dose = '<doseQuantity value="1" unit="mg"/>'
    others = (cda_medicine(f"{each} 500 MG TABLET", dose) for each in tablets)

    found = first_resource("10160-0", cda_medicine("C 10 GM VIAL", f"<text>{text} daily</text>{dose}"), *others)

    assert ("doseAndRate" in found["dosage"][0]) == is_kept


@pytest.mark.parametrize(("status", "is_marked"), [("Continue", True), ("Do not continue", False)])
def test_a_medicine_whose_row_says_continue_is_marked(status, is_marked):
    found = first_resource("10160-0", table("Ramipril", "Status", status), cda_medicine("Ramipril"))

    assert ("urn:caretrace:continued" in str(found)) == is_marked


def weekly_methotrexate(text, other="Paracetamol", link=""):
    weekly = cda_medicine("Methotrexate", f'{link}<effectiveTime><period value="1" unit="wk"/></effectiveTime>')
    return first_resource("10160-0", f"<text>{text}</text>", weekly, cda_medicine(other))["dosage"][0]


@pytest.mark.parametrize("other", ["Paracetamol", "Acetaminophen"])
@pytest.mark.parametrize("heading", ["", "At home:<br/>"])
@pytest.mark.parametrize("separator", [".", ",", " and"])
def test_a_medicine_does_not_get_the_directions_of_the_next_one_in_its_paragraph(other, heading, separator):
    dosage = weekly_methotrexate(f"{heading}Methotrexate 10 mg weekly{separator} Paracetamol 1 g as needed.", other)

    assert dosage == {"timing": {"repeat": {"frequency": 1, "period": 1, "periodUnit": "wk"}}}


@pytest.mark.parametrize(
    ("text", "link"),
    [
        ("Methotrexate 10 mg. Take it daily.<br/>Tylenol 1 g", ""),
        ("Methotrexate 10 mg daily, not with paracetamol<br/>Paracetamol 1 g", ""),
        ("<list><item>Methotrexate 10 mg. Take it daily.</item></list>", ""),
        ('<paragraph ID="m">Methotrexate 10 mg. Take it daily.</paragraph>', '<text><reference value="#m"/></text>'),
    ],
)
def test_a_line_about_one_medicine_still_overrules_its_coded_schedule(text, link):
    dosage = weekly_methotrexate(text, link=link)

    assert "daily" in dosage["text"]
    assert "timing" not in dosage
