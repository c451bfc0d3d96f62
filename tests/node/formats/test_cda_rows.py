"""A converted entry says what its row of the narrative says."""

import pytest

from node.formats.conversion.originals import convert_cda_or_hl7v2
from tests.support.clinical_files import ccd, cda_allergy, cda_code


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
    [("dose:5 mg|route:|time:at 8:00", "Dose: 5 mg; Time: at 8:00"), ("8:00|20:00", "8:00|20:00"), ("1|0|1", "1|0|1")],
)
def test_directions_that_are_a_programs_fields_read_like_a_row(sent, shown):
    material = f"<manufacturedMaterial>{cda_code('Ramipril')}</manufacturedMaterial>"
    product = f"<consumable><manufacturedProduct>{material}</manufacturedProduct></consumable>"
    entry = f'<substanceAdministration moodCode="EVN"><text>{sent}</text>{product}</substanceAdministration>'

    assert first_resource("10160-0", entry)["dosage"][0]["text"] == shown
