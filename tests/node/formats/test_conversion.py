"""C-CDA entries and HL7 v2 segments become valid FHIR R4 that says what the sender said, and no more."""

import json
import random
import re
from base64 import b64decode

import pytest

from node.formats.analysis.classification import classify_resource, find_context_topics
from node.formats.conversion.facts import ClinicalFactStatus
from node.formats.conversion.originals import assign_fact_ids, convert_cda_or_hl7v2, encode_resource
from node.formats.conversion.settings import ConversionSettings
from node.formats.fhir.extensions import EXCERPT_SYSTEM
from node.formats.fhir.file_formats import read_file_as_resource
from node.settings.config import EhrSettings
from tests.support.clinical_files import ccd, cda_allergy, cda_code, cda_medicine, hl7_message, letter, oru
from tests.support.r4_schema import faults

ALLERGIES = "48765-2"
MEDICINES = "10160-0"
PROBLEMS = "11450-4"
RESULTS = "30954-2"
VACCINES = "11369-6"
NEGATED = 'negationInd="true"'


def convert(content, gaps=()):
    """The valid resources of an original, which has gaps of exactly these types. Excerpts are left out."""
    (found,) = convert_cda_or_hl7v2(content)
    resources = [json.loads(encode_resource(each.resource)) for each in found.facts if each.has_content]
    for each in resources:
        name = "patient" if each["resourceType"] in ("AllergyIntolerance", "Immunization") else "subject"
        assert faults(each | {name: {"display": "Pia"}}) == []
    assert {each.type for each in found.gaps} == {*gaps}
    return [each for each in resources if EXCERPT_SYSTEM not in str(each.get("category"))]


def ids(content):
    return [own_id for fact, own_id in assign_fact_ids(convert_cda_or_hl7v2(content)[0], "pia") if not fact.is_excerpt]


def observation(more, attributes='moodCode="EVN"'):
    return f"<observation {attributes}>{cda_code('Test')}{more}</observation>"


def every(period, attributes=""):
    return f"<effectiveTime {attributes}>{period}</effectiveTime>"


@pytest.mark.parametrize(
    ("control", "day", "planned_end", "end", "event"),
    [
        ("DC", "05", "", "2026-03-05", "stop"),
        ("DC", "05", "20260309", "2026-03-05", "stop"),
        ("DC", "05", "20260304", "2026-03-04", "stop"),
        ("DC", "01", "", "", "stop"),
        ("HD", "05", "", "", "hold"),
        ("XO", "05", "", "", "change"),
    ],
)
def test_an_order_says_why_it_changed_and_when_it_stopped(control, day, planned_end, end, event):
    segments = (
        f"ORC|{control}|7|||||||202603{day}0900|||||||^Bleeding",
        "RXE||^Heparin",
        f"TQ1|||||||20260301|{planned_end}",
    )

    (found,) = convert(hl7_message("RDE^O11", *segments, sent="20260305090100"))

    assert found["dosageInstruction"][0]["timing"]["repeat"]["boundsPeriod"].get("end", "")[:10] == end
    reported = ["The stop was reported on 2026-03-05"] if day == "01" else []
    assert [each["text"] for each in found["note"]] == [f"Reason for the {event}: Bleeding", *reported]


def test_a_stop_with_a_bare_day_keeps_it_in_a_message_of_that_evening():
    (found,) = convert(hl7_message("RDE^O11", "ORC|DC|7|||||||20260305", "RXE||^Heparin", sent="20260305210000"))

    assert found["dosageInstruction"][0]["timing"]["repeat"]["boundsPeriod"] == {"end": "2026-03-05"}


def test_medicines_that_share_an_id_stay_different_drugs():
    document = ccd((MEDICINES, cda_medicine("Everolimus"), cda_medicine("Prednisolone", attributes='moodCode="INT"')))

    found = [(each["resourceType"], each["medicationCodeableConcept"]["text"]) for each in convert(document)]

    assert found == [("MedicationStatement", "Everolimus"), ("MedicationRequest", "Prednisolone")]
    assert len({*ids(ccd((MEDICINES, *map(cda_medicine, "AAB"))))}) == 3


@pytest.mark.parametrize(
    ("written", "dosage"),
    [
        ('<doseQuantity nullFlavor="UNK"/>' + every('<period nullFlavor="UNK"/>'), None),
        ('<doseQuantity value="0"/><rateQuantity value="12" unit="h"/>', {"text": "dose as sent: 0"}),
        (every('<period unit="TWICE,A,DAY"/>'), {"text": "period as sent: TWICE,A,DAY"}),
        (every('<period value="2" unit="day"/>'), {"text": "period as sent: 2 day"}),
        (
            every('<period value="1" unit="wk"/>'),
            {"timing": {"repeat": {"frequency": 1, "period": 1, "periodUnit": "wk"}}},
        ),
        (
            every('<period value="0.3333" unit="d"/>', 'institutionSpecified="true"'),
            {"timing": {"repeat": {"frequency": 3, "period": 1, "periodUnit": "d"}}},
        ),
        (
            every('<period><low value="4" unit="h"/><high value="6" unit="h"/></period>'),
            {"timing": {"repeat": {"frequency": 1, "period": 4, "periodMax": 6, "periodUnit": "h"}}},
        ),
        (every('<event code="HS"/>'), {"timing": {"repeat": {"when": ["HS"]}}}),
        ('<precondition><criterion><value nullFlavor="NI"/></criterion></precondition>', {"asNeededBoolean": True}),
        ('<text><reference value="#row"/></text>', {"text": "Drug: Insulin; Night: 10 IU"}),
        ('<text><reference value="#all"/></text>', None),
        ('<text>40, then 20</text><doseQuantity value="40"/>' + every("<comp/>"), {"text": "40, then 20"}),
    ],
)
def test_a_dosage_has_only_what_the_entry_states(written, dosage):
    rows = '<tr><th>Drug</th><th>Morning</th><th>Night</th></tr><tr ID="row"><td>Insulin</td><td/><td>10 IU</td></tr>'

    (found,) = convert(
        ccd(("10183-2", f'<text ID="all"><table>{rows}</table></text>', cda_medicine("Lantus", written)))
    )

    assert found.get("dosage") == (dosage and [dosage])


@pytest.mark.parametrize(("end", "status"), [("", "unknown"), ("20270101", "unknown"), ("20250101", "completed")])
def test_a_medicine_is_completed_only_after_its_end(end, status):
    assert convert(ccd((MEDICINES, cda_medicine("A", every(f'<high value="{end}"/>')))))[0]["status"] == status


@pytest.mark.parametrize(
    ("start", "end", "said", "status"),
    [
        ("20250101", "20260301", "daily", "completed"),
        ("20250101", "20260301", "Discontinued", "stopped"),
        ("20250101", "20260201", "not stopped", "completed"),
        ("20250101", "202603012359", "daily", "unknown"),
        ("20260301", "20260301", "daily", "unknown"),
    ],
)
def test_a_medicine_that_is_ended_at_the_visit_has_the_status_of_the_other_formats(start, end, said, status):
    entry = cda_medicine("Warfarin", every(f'<low value="{start}"/><high value="{end}"/>'))
    text = f"<text><list><item>Warfarin, {said}</item></list></text>"

    assert convert(ccd((MEDICINES, text, entry)))[0]["status"] == status


@pytest.mark.parametrize(
    ("before", "text"), [("", "Heparin"), ("Ruled out:", "Ruled out: Reaction Substance HIT Heparin")]
)
def test_allergies_without_entries_are_copied_from_the_narrative_and_stay_a_gap(before, text):
    table = "<table><tr><th>Reaction</th><th>Substance</th></tr><tr><td>HIT</td><td>Heparin</td></tr></table>"

    (found,) = convert(ccd((ALLERGIES, f"<text>{before}{table}</text>")), ["AllergyIntolerance"])

    assert (found["code"], "HIT" in str(found)) == ({"text": text}, True)


def test_a_negated_allergy_denies_its_substance_or_else_its_type():
    peanut, none = convert(
        ccd((ALLERGIES, cda_allergy("Peanut", attributes=NEGATED), cda_allergy("", attributes=NEGATED)))
    )

    assert peanut["verificationStatus"]["coding"][0]["code"] == "refuted"
    assert (none["code"]["text"], "verificationStatus" in none) == ("No known drug allergy", False)


@pytest.mark.parametrize(
    ("section", "entry", "gap"),
    [
        ("29762-2", observation(cda_code("Pregnancy", "value"), NEGATED), "Observation"),
        (PROBLEMS, observation(cda_code("Gout", "value") + "<subject/>"), "Condition"),
        ("10157-6", observation(cda_code("Gout", "value")), "FamilyMemberHistory"),
        ("47519-4", observation("", 'moodCode="RQO"'), "Procedure"),
        (VACCINES, cda_medicine("Tetanus", attributes='moodCode="INT"'), "Immunization"),
        (ALLERGIES, cda_allergy(""), "AllergyIntolerance"),
        (PROBLEMS, "<text>Gout</text>", "Condition"),
        ("local", observation(""), "*"),
    ],
)
def test_what_is_not_clearly_the_patients_history_is_a_gap_and_the_rest_is_converted(section, entry, gap):
    assert len(convert(ccd((section, entry), (MEDICINES, cda_medicine("A"))), [gap])) == 1


@pytest.mark.parametrize(
    ("written", "element", "value"),
    [
        ('<value value="0" unit="mg"/>', "valueQuantity", {"value": 0, "unit": "mg"}),
        ('<value value="Yellow" unit="1"/>', "valueString", "Yellow"),
        ('<value><low value="5" inclusive="false"/></value>', "valueQuantity", {"value": 5, "comparator": ">"}),
        (
            '<value nullFlavor="OTH"><translation value="152"><originalText>K</originalText></translation></value>',
            "valueQuantity",
            {"value": 152, "unit": "K"},
        ),
        (
            '<value xsi:type="CD" nullFlavor="OTH"><originalText>Clear</originalText></value>',
            "valueCodeableConcept",
            {"text": "Clear"},
        ),
        ('<value nullFlavor="UNK" value="0"/>', "valueQuantity", None),
        ('<effectiveTime value="202603010915"/>', "note", [{"text": "At 09:15; the sender gave no time zone."}]),
        ('<effectiveTime value="202603010915-0500"/>', "effectiveDateTime", "2026-03-01T09:15:00-05:00"),
        ('<effectiveTime value="20260231"/>', "effectiveDateTime", None),
    ],
)
def test_a_cda_result_keeps_its_value_and_time(written, element, value):
    gaps = ["Observation"] if "20260231" in written else []

    assert convert(ccd((RESULTS, observation(written))), gaps=gaps)[0].get(element) == value


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("NM|K||7.10|mmol/L", '"valueQuantity":{"value":7.10,"unit":"mmol/L"}'),
        ("SN|K||<0.10", '"valueQuantity":{"value":0.10,"comparator":"<"}'),
        ("SN|K||>=^32", '"valueQuantity":{"value":32,"comparator":">="}'),
        ("SN|K||^1^:^128", '"valueString":"1:128"'),
        ("SN|K||1^2", '"valueString":"1 2"'),
        ("NM|K||1,200|mg", '"valueString":"1,200 mg"'),
        ("NM|K||4|10^9/L", '"unit":"10^9/L"'),
        ('NM|K||""', "dataAbsentReason"),
        ("TX|K||No\rOBX|2|TX|K||\rOBX|3|TX|K||fracture", '"valueString":"No\\n\\nfracture"'),
        ("NM|K||7\rNTE|1||Haemolysed", '"note":[{"text":"Haemolysed"}'),
    ],
)
def test_an_obx_keeps_its_value_as_written(written, value):
    (fact,) = convert_cda_or_hl7v2(hl7_message("ORU^R01", f"OBX|1|{written}"))[0].facts

    assert value in encode_resource(fact.resource).decode()


def test_each_susceptibility_names_its_organism():
    culture = ["OBR|1||7|Culture", "OBX|1|CE|C|1|^Salmonella", "OBX|2|CE|C|2|^Shigella"]
    panels = (f"OBR|2||7|MIC{'|' * 22}C^{each}\rOBX|1|ST|Ampicillin||R" for each in "12")

    names = [each["code"]["text"] for each in convert(hl7_message("ORU^R01", *culture, *panels))]

    assert names[3::2] == ["Ampicillin (for: Salmonella)", "Ampicillin (for: Shigella)"]


@pytest.mark.parametrize(
    ("results", "names"),
    [
        (["CE|C|1|^Coli", "CE|C|2|^Proteus", "NM|Cipro|2|4|||R"], ["C (no. 1)", "C (no. 2)", "Cipro (no. 2)"]),
        (["CE|C|1.1|^Coli", "ST|Cipro|1.2|S"], ["C (no. 1.1)", "Cipro (no. 1.2)"]),
        (["CE|C|1|^Coli", "CE|C|2|^Proteus", "NM|Count|2|1000"], ["C (no. 1)", "C (no. 2)", "Count (no. 2)"]),
        (["NM|Cipro|2|4|||R|||C"], ["Cipro (no. 2)"]),
        (["NM|K|1|4", "NM|Na|1|140"], ["K", "Na"]),
        (["NM|K|1|4", "NM|Na|2|140"], ["K", "Na"]),
        (["TX|Finding|1|No", "TX|Finding|2|growth", "TX|Advice|1|None"], ["Finding", "Finding", "Advice"]),
    ],
)
def test_results_that_only_their_sub_id_groups_have_it_in_their_names(results, names):
    found = convert(hl7_message("ORU^R01", "OBR|1||7|Test", *(f"OBX|1|{each}" for each in results)))

    assert [each["code"]["text"] for each in found if each["resourceType"] == "Observation"] == names


def test_a_correction_has_the_id_of_its_result():
    assert ids(oru(("K", 6.8, "F"))) == ids(oru(("K", 4.1, "C"), hour=13, drawn="20260301090000"))


def test_an_admission_gives_allergies_denials_and_provisional_diagnoses():
    segments = ("AL1|1|FA|^Peanut|SV|Rash~Shock", "AL1|2||NKDA", "DG1|1|I10|J18.9|Pneumonia||A")

    peanut, denial, diagnosis = convert(hl7_message("ADT^A01", *segments))

    assert peanut["reaction"] == [{"manifestation": [{"text": "Rash"}, {"text": "Shock"}], "severity": "severe"}]
    assert (denial["code"]["coding"][0]["code"], diagnosis["code"]["text"]) == ("409137002", "Pneumonia")
    assert diagnosis["verificationStatus"]["coding"][0]["code"] == "provisional"


@pytest.mark.parametrize(
    ("control", "status"),
    [("NW", "active"), ("DC", "stopped"), ("HD", "on-hold"), ("RU", "stopped"), ("RE", "unknown")],
)
def test_a_prescription_has_its_dose_and_the_status_of_its_order(control, status):
    (found,) = convert(
        hl7_message("RDE^O11", f"ORC|{control}|7", "RXE||^Methotrexate|15||mg", "TQ1|1||Q1W", "OBX|1|NM|W||70")
    )

    assert (found["status"], found["dosageInstruction"][0]["text"]) == (status, "15 mg; every week")


def test_a_refused_vaccine_is_not_done_and_999_is_no_dose():
    (found,) = convert(hl7_message("VXU^V04", f"RXA|0|1|20260101||03^MMR^CVX|999{'|' * 14}RE", "OBX|1|CE|Funding||V01"))

    assert (found["status"], "doseQuantity" in found) == ("not-done", False)


def mdm(event, own, parent="", *lines):
    return hl7_message(f"MDM^{event}", f"TXA|1|DS{'|' * 10}{own}|{parent}", *(f"OBX|1|TX|T||{each}" for each in lines))


def test_a_letter_names_its_authors_and_says_that_it_replaces_another():
    header = f"TXA|1|DS{'|' * 7}7^Ito^Kenji^^^Dr~8~9^Roth|||D2|D1"

    letter = convert(hl7_message("MDM^T10", header, "OBX|1|TX|T||Digoxin 0.125 mg"))[0]

    assert letter["author"] == [{"display": "Dr Kenji Ito"}, {"display": "Roth"}]
    assert letter["description"] == "Replaces an earlier letter."


def test_a_document_is_replaced_and_cancelled_by_its_number_but_not_by_an_addendum_or_a_notification():
    first = mdm("T02", "D1", "", "Dear", "colleague")

    assert b64decode(convert(first)[0]["content"][0]["attachment"]["data"]) == b"Dear\ncolleague"
    assert (
        ids(first) == ids(mdm("T11", "D1")) == ids(mdm("T10", "D2", "D1", "New"))[1:] != ids(mdm("T06", "D1", "", "PS"))
    )
    assert (ids(mdm("T03", "D1")), convert_cda_or_hl7v2(mdm("T11", "D1"))[0].facts[0].stage) == (
        [],
        ClinicalFactStatus.WRONG_PATIENT,
    )


@pytest.mark.parametrize(("ordered", "name"), [("NS^Saline", "Heparin in Saline"), ("7^Heparin drip", "Heparin drip")])
def test_an_infusion_is_named_by_its_drug(ordered, name):
    components = ("RXC|B|NS^Saline|250|mL", "RXC|A|H^Heparin|25000|units")

    (found,) = convert(hl7_message("RDE^O11", "ORC|NW|7", f"RXE||{ordered}|250||mL", "TQ1|1||C", *components))

    assert found["medicationCodeableConcept"]["text"] == name
    assert "NS" not in str(found["medicationCodeableConcept"])
    assert found["dosageInstruction"][0]["text"] == "250 mL; continuously"


@pytest.mark.parametrize(("display", "abatement"), [("Completed", "2007"), ("Active", None)])
def test_a_status_that_is_coded_active_but_named_completed_keeps_no_ended_problem_open(display, abatement):
    status = observation(f'<value code="55561003" displayName="{display}"/>')
    problem = every('<low value="2006"/><high value="2007"/>') + cda_code("Overweight", "value")

    (found,) = convert(ccd((PROBLEMS, observation(f"{problem}<entryRelationship>{status}</entryRelationship>"))))

    assert found.get("abatementDateTime") == abatement


@pytest.mark.parametrize("display", ["", 'displayName="Assertion"'])
def test_an_assertion_is_named_by_its_template(display):
    kind = f'<templateId root="2.16.840.1.113883.10.20.22.4.78"/><code code="ASSERTION" {display}/>'

    (found,) = convert(ccd(("29762-2", f"<observation>{kind}{cda_code('Never', 'value')}</observation>")))

    assert found["code"]["text"] == "Smoking status"


@pytest.mark.parametrize(
    ("display", "name"),
    [("Vendor.Service.Api.Models.ED", "Hives"), ("[object Object]", "Hives"), ("Chr.Urt.NOS", "Chr.Urt.NOS")],
)
def test_a_printed_object_is_no_name(display, name):
    value = f'<value code="1" codeSystem="2.999.9" displayName="{display}"><originalText>Hives</originalText></value>'

    (found,) = convert(ccd((PROBLEMS, observation(value))))

    assert found["code"]["text"] == name


@pytest.mark.parametrize(
    ("concern", "end", "abatement"),
    [("completed", "20260301", "2026-03-01"), ("active", "20260301", None), ("completed", "20260302", None)],
)
def test_a_problem_that_is_closed_on_the_day_of_its_document_has_ended(concern, end, abatement):
    problem = observation(every(f'<low value="20260220"/><high value="{end}"/>') + cda_code("Pneumonia", "value"))
    act = f'<act><statusCode code="{concern}"/><entryRelationship typeCode="SUBJ">{problem}</entryRelationship></act>'

    (found,) = convert(ccd((PROBLEMS, act), day="20260301"))

    assert found.get("abatementDateTime") == abatement


@pytest.mark.parametrize(
    ("end", "other_concern", "has_ended"),
    [("", "active", True), ('<high nullFlavor="UNK"/>', "completed", True), ("", "completed", False)],
)
def test_a_completed_concern_without_an_end_has_ended_unless_its_sender_may_call_all_so(end, other_concern, has_ended):
    def concern(status, name, end):
        problem = observation(every(f'<low value="20200220"/>{end}') + cda_code(name, "value"))
        return f'<act><statusCode code="{status}"/><entryRelationship>{problem}</entryRelationship></act>'

    found, _ = convert(ccd((PROBLEMS, concern("completed", "Pneumonia", end), concern(other_concern, "Gout", ""))))

    assert ("inactive" in str(found.get("clinicalStatus")), "as completed" in str(found)) == (has_ended, not has_ended)


def test_neither_the_source_of_a_result_nor_a_remark_on_missing_vaccines_is_a_fact():
    source = f'<observation><code code="48766-0"/>{cda_code("Clinic", "value")}</observation>'
    result = observation(f'<entryRelationship typeCode="REFR">{source}</entryRelationship>')
    remark = '<code nullFlavor="NA"><originalText>No immunization data is applicable</originalText></code>'
    vaccine = cda_medicine("").replace(cda_code(""), remark)

    (found,) = convert(ccd((RESULTS, result), (VACCINES, vaccine)), gaps=["Immunization"])

    assert "component" not in found


def test_pointers_other_message_types_and_second_patients_are_gaps():
    assert convert(hl7_message("ORU^R01", "OBX|1|RP|X||http://127.0.0.1/x"), ["DiagnosticReport"]) == []
    assert convert(hl7_message("OUL^R22", "OBX|1|NM|K||4"), ["Observation"]) == []
    assert convert(hl7_message("ORU^R01", "PID|2||9", "OBX|1|NM|K||4"), ["*"]) == []


def test_a_message_gives_the_same_facts_however_it_was_saved():
    text = hl7_message("ADT^A08", "AL1|1||^Nüsse").decode()
    saved = (
        text.replace("\r", "\r\n").encode("utf-16"),
        f"\x0b{text}\x1c\r".encode("cp1252"),
        json.dumps(letter(text.encode())).encode(),
    )

    assert [convert(each)[0]["code"]["text"] for each in saved] == ["Nüsse"] * 3


def test_no_odd_value_stops_a_conversion():
    chance = random.Random(79)
    odd = (b"", b"0", b"-1", b"1e99", b"h", b"true", b"99999999", b"^", b"~", b"ED", b"W")
    dosed = cda_medicine("A", '<doseQuantity value="1" unit="mg"/>' + every('<period value="8" unit="h"/>'))
    document = ccd((MEDICINES, dosed), (ALLERGIES, cda_allergy("B")), (RESULTS, observation('<value value="1"/>')))
    for content in (document, oru(("K", 4, "F")), mdm("T10", "D2", "D1", "New")) * 60:
        changed = re.sub(rb'(?<==")[^":]*(?=")|(?<=\|)\w*', lambda old: chance.choice([*odd, *[old[0]] * 40]), content)

        assert "bug" not in str(convert_cda_or_hl7v2(changed)[0].gaps)


def narrative_allergies(text):
    return [each["code"]["text"] for each in convert(ccd((ALLERGIES, f"<text>{text}</text>")), ["AllergyIntolerance"])]


@pytest.mark.parametrize("text", ["Not asked", "Allergies: unknown.", "No data available for this section", "N/A"])
def test_a_placeholder_is_a_gap_and_no_allergy_or_medicine(text):
    uncoded = f'<code nullFlavor="UNK"><originalText>{text}</originalText></code>'
    allergy, medicine = (each("X").replace(cda_code("X"), uncoded) for each in (cda_allergy, cda_medicine))
    table = f"<table><thead><tr><th>Substance</th></tr></thead><tbody><tr><td>{text}</td></tr></tbody></table>"

    assert narrative_allergies(text) == narrative_allergies(table) == []
    assert convert(ccd((ALLERGIES, allergy)), ["AllergyIntolerance"]) == []
    assert convert(hl7_message("ADT^A08", f"AL1|1||^{text}"), ["AllergyIntolerance"]) == []
    assert ids(ccd((MEDICINES, medicine))) == []


@pytest.mark.parametrize("text", ["Latex, not reviewed", "Unknown medication", "NKDA. Peanut"])
def test_a_text_that_may_name_an_allergy_is_kept(text):
    assert narrative_allergies(text) == [text]


@pytest.mark.parametrize(
    ("end", "concern", "status"),
    [("20200101", "completed", "active"), ("20220101", "active", "active"), ("20220101", "completed", "inactive")],
)
def test_an_allergy_ends_only_if_its_end_is_beyond_doubt(end, concern, status):
    entry = cda_allergy("Heparin", more=every(f'<low value="20200101"/><high value="{end}"/>'))

    (found,) = convert(ccd((ALLERGIES, entry.replace("<act>", f'<act><statusCode code="{concern}"/>'))))

    assert found["clinicalStatus"]["coding"][0]["code"] == status


def test_an_allergen_with_a_bare_code_is_named_by_its_entry():
    entry = cda_allergy("5224", more="<text>Heparin</text>").replace('displayName="5224"', "")

    assert convert(ccd((ALLERGIES, entry)))[0]["code"]["text"] == "Heparin (code 5224)"


@pytest.mark.parametrize(
    ("written", "element", "value"),
    [
        (
            f"<entryRelationship>{observation(cda_code('73425007', 'value'))}</entryRelationship><text>Daily</text>",
            "note",
            [{"text": "Marked as inactive."}],
        ),
        (every('<high value="202603"/>'), "status", "unknown"),
        ('<text><content revised="delete">10</content><content>20</content> mg</text>', "dosage", [{"text": "20 mg"}]),
        (
            '<doseQuantity value="1"/>',
            "note",
            [{"text": "The coded entry has no schedule. See the original document."}],
        ),
    ],
)
def test_a_medicine_has_the_status_and_the_directions_that_its_author_meant(written, element, value):
    assert convert(ccd((MEDICINES, cda_medicine("A", written))))[0][element] == value


def prescribed(*segments):
    return convert(hl7_message("RDE^O11", "ORC|NW|7", *segments))[0]["dosageInstruction"][0]


@pytest.mark.parametrize(
    ("written", "unit"),
    [("mg/m^2", "mg/m^2"), ("10^3/mm^3", "10^3/mm^3"), ("10^9/L^^L", "10^9/L"), ("C28253^mg", "mg"), ("gm^2", "gm")],
)
def test_a_unit_keeps_its_power(written, unit):
    assert prescribed(f"RXE||^A|75||{written}")["doseAndRate"][0]["doseQuantity"]["unit"] == unit


def test_a_prescription_keeps_its_schedule_wherever_it_stands():
    drug = "RXE||^A|5||mg"
    steps = ("TQ1|1||BID|||||20260307", "TQ1|2||QD||||20260308")

    assert prescribed("TQ1|1||Q1W||||||R~PRN", drug)["text"] == "5 mg; every week, as needed"
    assert prescribed(drug, *steps)["text"] == "5 mg; twice a day, until 2026-03-07; once a day, from 2026-03-08"
    assert prescribed("RXE|2^BID|^A|5||mg") == {"text": "5 mg; quantity 2, twice a day"}


@pytest.mark.parametrize(
    ("rows", "entries", "text"), [(1, 1, "Drug: Tylenol; Directions: As needed"), (2, 1, None), (1, 2, None)]
)
def test_a_medicine_without_directions_gets_the_row_that_can_only_be_its_own(rows, entries, text):
    table = "<tr><th>Drug</th><th>Directions</th></tr>" + "<tr><td>Tylenol</td><td>As needed</td></tr>" * rows
    daily = cda_medicine("Tylenol", every('<period value="24" unit="h"/>'))

    found = convert(ccd((MEDICINES, f"<text><table><tbody>{table}</tbody></table></text>", *[daily] * entries)))

    assert found[0]["dosage"][0].get("text") == text


@pytest.mark.parametrize(
    ("written", "kept"),
    [
        ('<doseQuantity unit="mg"><low value="5"/><high value="10"/></doseQuantity>', "{'value': 10, 'unit': 'mg'}"),
        ('<doseQuantity><low value="5"/><high value="0"/></doseQuantity>', "lowest dose as sent: 5"),
        (every('<width value="10" unit="d"/>'), "duration as sent: 10 d"),
        (every('<event code="ICM"/>'), "time as sent: ICM"),
    ],
)
def test_no_part_of_a_dosage_is_dropped(written, kept):
    assert kept in str(convert(ccd((MEDICINES, cda_medicine("A", written)))))


def test_a_problem_is_not_ended_by_its_time_of_recording_or_by_a_negated_status():
    unresolved = f"<entryRelationship>{observation(cda_code('413322009', 'value'), NEGATED)}</entryRelationship>"
    recorded = every('<low value="20200101"/><high value="20200101"/>')

    found = convert(
        ccd((PROBLEMS, *(observation(cda_code("Gout", "value") + each) for each in (unresolved, recorded))))
    )

    assert [each.get("clinicalStatus") for each in found] == [None, None]


def test_only_the_negation_of_every_substance_means_no_known_allergy():
    uncoded = cda_allergy("", attributes=NEGATED).replace('"NA"', '"OTH"')
    unasked = cda_allergy("", attributes=f'{NEGATED} nullFlavor="NASK"')

    (found,) = convert(ccd((ALLERGIES, cda_allergy("410942007", attributes=NEGATED))))

    assert (found["code"]["text"], "verificationStatus" in found) == ("No known drug allergy", False)
    assert convert(ccd((ALLERGIES, uncoded, unasked)), ["AllergyIntolerance"]) == []


def test_the_link_from_an_allergy_to_its_encounter_is_no_gap():
    link = '<entryRelationship><encounter><id root="7"/></encounter></entryRelationship></act>'

    assert len(convert(ccd((ALLERGIES, cda_allergy("Heparin").replace("</act>", link))))) == 1


def test_an_x_ray_among_the_results_is_no_laboratory_result():
    (found,) = convert(ccd((RESULTS, observation("").replace("Test", "36643-5"))))

    assert found["category"][0]["coding"][0]["code"] == "imaging"


def test_free_text_allergies_that_share_a_code_do_not_overwrite_each_other():
    assert ids(hl7_message("ADT^A08", "AL1|1||99999^Latex")) != ids(hl7_message("ADT^A08", "AL1|1||99999^Kiwi"))


def test_a_result_has_the_specimen_and_the_preliminary_status_of_its_order():
    order = f"OBR|1||7|Glucose{'|' * 11}CSF&Spinal fluid{'|' * 10}P"

    found, _ = convert(hl7_message("ORU^R01", order, "OBX|1|NM|Glucose||2", f"SPM|1{'|' * 23}HEM^Hemolyzed"))

    assert (found["specimen"], found["status"]) == ({"display": "Spinal fluid"}, "preliminary")
    assert found["note"][0] == {"text": "Specimen: Hemolyzed"}


@pytest.mark.parametrize(
    ("written", "element", "value"),
    [
        (f"RXE||^A|1||TAB{'|' * 20}50|mg", "text", "1 TAB; strength 50 mg"),
        ("RXE||^A|5|0|mg", "doseAndRate", [{"doseQuantity": {"value": 5, "unit": "mg"}}]),
        (f"RXE||^A|5|10|mg{'|' * 14}40^mg&milligram", "text", "5-10 mg; total daily dose 40 mg"),
        ("RXE||^A||10|mg", "text", "up to 10 mg"),
        ("RXE||^A\rRXR|PO\rRXR|IV", "text", "routes PO, IV"),
        ("RXE|^BID^^^20260307|^A", "timing", {"repeat": {"boundsPeriod": {"end": "2026-03-07"}}}),
        ("RXE||^A\rTQ1|1||QJ135", "text", "every Monday, Wednesday, Friday"),
        ("RXE|^Q2J7|^A", "text", "every 2 weeks on Sunday"),
        ("RXE|^QJ8|^A", "text", "QJ8"),
        ("RXE|^Q6H PRN|^A", "asNeededBoolean", True),
        ("RXE|^Q6H and PRN|^A", "asNeededBoolean", None),
        ("RXE||^A\rTQ1|1||Q6H||||||||Scheduled, not PRN", "asNeededBoolean", None),
    ],
)
def test_a_prescription_has_the_strength_the_limits_and_the_end_that_were_ordered(written, element, value):
    assert prescribed(written).get(element) == value


@pytest.mark.parametrize(
    "written",
    [
        "RXE||^A\rTQ1|1||ONCE",
        "RXE||^A\rTQ1|1||17&One time",
        f"RXE||^A\rTQ1{'|' * 14}1",
        "RXE|^Once|^A",
        "RXE|^STAT^X1|^A",
    ],
)
def test_a_single_dose_has_its_count_but_no_invented_end(written):
    (found,) = convert(hl7_message("RDE^O11", "ORC|NW|7", written))

    assert found["status"] == "active"
    assert found["dosageInstruction"][0]["timing"] == {"repeat": {"count": 1}}


@pytest.mark.parametrize(
    "timing", ["", "^ONCE DAILY", "^BID^X1", "^ONCE^X3", "^ONCE~^QD", "^ONCE^^^^^for a seizure", "^^^^^S"]
)
def test_a_dose_that_may_be_repeated_or_kept_ready_has_no_count(timing):
    assert "timing" not in prescribed(f"RXE|{timing}|^A|5||mg")


def test_a_problem_that_is_ruled_out_is_refuted():
    (found,) = convert(hl7_message("ADT^A08", f"PRB|AD||^Embolism|7{'|' * 9}X^Ruled out"))

    assert found["verificationStatus"]["coding"][0]["code"] == "refuted"


def test_a_reaction_to_a_vaccine_is_a_gap():
    message = hl7_message("VXU^V04", "RXA|0|1|20260101||03^MMR^CVX", "OBX|1|CE|31044-1||^Anaphylaxis")

    assert len(convert(message, ["Immunization"])) == 1


@pytest.mark.parametrize(
    ("code", "cells", "text"),
    [
        ("146799005", ["Unknown"], "Unknown (coded as: Name)"),
        ("146799005", ["Unknown", "Yes"], "Name"),
        ("146799005", [], "Name"),
        ("77386006", ["Unknown"], "Name"),
    ],
)
def test_a_possible_pregnancy_that_the_narrative_calls_unknown_says_both(code, cells, text):
    rows = "".join(f"<tr><td>{each}</td><td/></tr>" for each in cells)
    narrative = f"<text><table><tr><th>Pregnant</th><th>Comments</th></tr>{rows}</table></text>"
    value = f'<value xsi:type="CD" code="{code}" codeSystem="2.16.840.1.113883.6.96" displayName="Name"/>'

    (found,) = convert(ccd(("29762-2", narrative, observation(value))))

    assert (found["valueCodeableConcept"]["text"], found["valueCodeableConcept"]["coding"][0]["code"]) == (text, code)


@pytest.mark.parametrize(
    ("written", "name"),
    [
        ("&GDT", "Chest X-ray: description"),
        ("71020&IMP", "Chest X-ray: impression"),
        ("71020&IMP^Summary", "Summary"),
        ("74000&IMP", "74000&IMP"),
        ("H&H", "H&H"),
    ],
)
def test_a_part_of_a_written_report_is_named_after_its_examination(written, name):
    part, _ = convert(hl7_message("ORU^R01", "OBR|1||R1|71020^Chest X-ray", f"OBX|1|TX|{written}||Normal"))

    assert part["code"]["text"] == name


def test_a_message_about_two_patients_stops_no_order():
    (found,) = convert_cda_or_hl7v2(hl7_message("RDE^O11", "PID|2||9^^^NORTH||Holm^Ida", "ORC|DC|7"))

    assert found.status_changes == []
    assert "several patients" in found.gaps[-1].why


@pytest.mark.parametrize(("relation", "code"), [("MFST", "ASSERTION"), ("SUBJ", "SEV")])
def test_a_negated_allergy_with_a_reaction_or_a_severity_is_active_and_marked(relation, code):
    detail = observation(cda_code("Severe hives", "value")).replace("Test", code)
    related = f'<entryRelationship typeCode="{relation}">{detail}</entryRelationship>'

    (found,) = convert(ccd((ALLERGIES, cda_allergy("Penicillin", attributes=NEGATED, more=related))))

    assert (found["clinicalStatus"]["coding"][0]["code"], "verificationStatus" in found) == ("active", False)
    assert found["extension"] == [{"url": "urn:caretrace:contradiction", "valueCode": "negation"}]


def test_an_uncoded_allergen_is_named_by_its_text_unless_that_is_only_the_kind_of_allergy():
    entries = [
        cda_allergy("").replace('"416098002"/>', f'"416098002"><originalText>{each}</originalText></value>')
        for each in ("Cefazolin", "Drug allergy")
    ]

    (found,) = convert(ccd((ALLERGIES, *entries)), ["AllergyIntolerance"])

    assert found["code"] == {"text": "Cefazolin"}


@pytest.mark.parametrize(
    ("name", "section", "is_imaging"),
    [
        ("CT HEAD WO CONTRAST", "", True),
        ("Chest CT", "", True),
        ("XR wrist", "", True),
        ("Wrist", "MR", True),
        ("CT/NG PCR", "", False),
        ("US breast biopsy", "SP", False),
    ],
)
def test_a_report_with_a_local_code_is_imaging_by_its_name_or_its_modality(name, section, is_imaging):
    found = convert(hl7_message("ORU^R01", f"OBR|1||7|X1^{name}^L{'|' * 20}{section}", "OBX|1|ST|Finding||Normal"))

    assert ["imaging" in str(each.get("category")) for each in found] == [is_imaging] * 2


def table_of(*rows):
    body = "".join(f"<tr><td>{name}</td><td>{details}</td></tr>" for name, details in rows)
    return f"<text><table><tr><th>Name</th><th>Details</th></tr>{body}</table></text>"


@pytest.mark.parametrize(
    ("product", "dose", "row", "disputed"),
    [
        ("A 50 MG Tablet", 'value="1"', ("A 5mg", "daily"), ["strength"]),
        ("A 50 MG Tablet", 'value="0.5"', ("A 25 mg", "daily"), []),
        ("A 0.05 MG Tablet", 'value="1"', ("A 50 mcg", "every 24 hours"), []),
        ("A 1000 MG Tablet", 'value="1000" unit="mg"', ("A 1,000 mg", "daily"), []),
        ("A", 'value="100" unit="mg"', ("A", "100 micrograms daily"), ["dose"]),
        ("A", 'value="100" unit="mg"', ("A 50 mg", "2 tablets once a day"), []),
        ("A", 'value="100" unit="mg"', ("A 20 mg/mL", "5 mL daily"), []),
        ("A", 'value="1"', ("A", "only as needed"), ["frequency"]),
        ("A", 'value="1"', ("A", "once weekly"), ["frequency"]),
        ("A", 'value="1"', ("A", "2 times a day"), ["frequency"]),
    ],
)
def test_what_the_narrative_contradicts_is_marked_and_left_out(product, dose, row, disputed):
    daily = cda_medicine(product, every('<period value="24" unit="h"/>') + f"<doseQuantity {dose}/>")

    (found,) = convert(ccd((MEDICINES, table_of(row), daily)))

    (dosage,) = found["dosage"]
    assert [each["valueCode"] for each in found.get("extension", ())] == disputed
    assert found["medicationCodeableConcept"]["text"] == (row[0] if disputed == ["strength"] else product)
    assert ("timing" in dosage, "doseAndRate" in dosage) == (disputed != ["frequency"], disputed in ([], ["frequency"]))
    assert row[1] in dosage["text"]


def test_a_negated_allergy_whose_row_says_active_is_not_refuted():
    (found,) = convert(ccd((ALLERGIES, table_of(("Latex", "Active")), cda_allergy("Latex", attributes=NEGATED))))

    assert ("verificationStatus" in found, found["extension"][0]["valueCode"]) == (False, "negation")


def test_a_row_without_an_entry_is_a_gap():
    rows = table_of(("Latex", "Rash"), ("Heparin", "HIT"))

    assert len(convert(ccd((ALLERGIES, rows, cda_allergy("Latex"))), ["AllergyIntolerance"])) == 1


def test_a_bare_code_is_not_named_by_a_row_that_is_left_over():
    (found,) = convert(ccd((PROBLEMS, table_of(("Gout", "2019")), observation('<value code="1"/>'))))

    assert "text" not in found["code"]


@pytest.mark.parametrize(
    ("coded", "written", "status"),
    [
        ("completed", "Active", "active"),
        ("completed", "Discontinued", "stopped"),
        ("completed", "Inactive", "unknown"),
        ("active", "Discontinued", "stopped"),
        ("aborted", "Active", "stopped"),
    ],
)
def test_a_medicine_has_the_status_of_its_row(coded, written, status):
    rows = f"<tr><th>Drug</th><th>Status</th></tr><tr><td>Warfarin</td><td>{written}</td></tr>"
    entry = cda_medicine("Warfarin").replace("completed", coded)

    (found,) = convert(ccd((MEDICINES, f"<text><table>{rows}</table></text>", entry)))

    assert found["status"] == status


@pytest.mark.parametrize(
    ("section", "has_gap"),
    [
        ((MEDICINES, "<text>None</text>"), False),
        ((MEDICINES, "<text>No known medications.</text>", cda_medicine("")), False),
        ((PROBLEMS, "<text><table><thead><tr><th>Problem</th><th>Since</th></tr></thead></table></text>"), False),
        ((ALLERGIES, "<text>No known allergies</text>"), False),
        ((ALLERGIES, "<text>No information</text>"), True),
        ((MEDICINES, "<text>No warfarin</text>"), True),
        ((MEDICINES, "<text>Unable to obtain</text>"), True),
        ((MEDICINES, "<text>None<br/>Warfarin</text>"), True),
        ((MEDICINES, cda_medicine("")), True),
    ],
)
def test_a_section_that_says_none_is_no_gap_and_omits_nothing(section, has_gap):
    (found,) = convert_cda_or_hl7v2(ccd(section, header='<code code="34133-9"/>'))

    assert bool(found.gaps) == has_gap
    assert not any(each.is_complete for each in found.lists)


def test_the_diagnosis_of_a_visit_names_that_visit():
    diagnosis = f"<act><entryRelationship>{observation(cda_code('Check-up', 'value'))}</entryRelationship></act>"
    visit = (
        f'<encounter><effectiveTime value="20250105"/><entryRelationship>{diagnosis}</entryRelationship></encounter>'
    )

    found, _ = convert(ccd(("46240-8", visit)))

    assert (found["encounter"], found["recordedDate"]) == ({"display": "Visit of 2025-01-05"}, "2025-01-05")


@pytest.mark.parametrize(
    ("kind", "written", "number"),
    [("NM", "6,4", 6.4), ("NM", "1,2345", 1.2345), ("NM", "1,234", None), ("NM", "1.234,5", None), ("ST", "6,4", None)],
)
def test_a_comma_is_decimal_where_it_cannot_group_thousands(kind, written, number):
    (found,) = convert(hl7_message("ORU^R01", f"OBX|1|{kind}|K||{written}|mmol/l|0-{written}"))

    assert found.get("valueQuantity", {}).get("value") == number
    assert found["referenceRange"][0].get("high", {}).get("value") == number


def test_an_undated_order_or_result_has_the_day_of_its_message():
    (order,) = convert(hl7_message("RDE^O11", "ORC|NW|7", "RXE||77^#77#^L^^Gentamicin"))
    (weight,) = convert(hl7_message("ADT^A08", "OBX|1|NM|3141-9^Weight^LN||61|kg"))

    assert order["authoredOn"] == weight["effectiveDateTime"] == "2026-03-01"
    assert order["note"] == weight["note"] == [{"text": "Reported on 2026-03-01; the sender gave no other date."}]
    assert order["medicationCodeableConcept"]["text"] == "#77# (Gentamicin)"
    assert weight["category"][0]["coding"][0]["code"] == "vital-signs"


def test_a_comment_on_the_patient_reaches_her_report_and_her_prescription():
    (report,) = convert(hl7_message("ORU^R01", "NTE|1|L|Not fasting", "OBR|1||7|Panel", "NTE|1||Phoned"))
    (order,) = convert(hl7_message("RDE^O11", "NTE|1|L|On dialysis", "ORC|NW|7", "RXE||^A"))

    assert (report["conclusion"], order["note"][-1]["text"]) == ("Phoned\nNot fasting", "On dialysis")


def test_no_known_medications_is_an_empty_list_also_without_a_negation():
    assert convert(ccd((MEDICINES, table_of(("No known medications", "")), cda_medicine("410942007")))) == []


def test_neither_an_administered_dose_nor_a_discontinued_medicine_is_current():
    dose = ("29549-3", cda_medicine("A", '<effectiveTime value="20260105"/>'))

    found = convert(ccd(dose, (MEDICINES, cda_medicine("B").replace("completed", "Discontinued"))))

    assert [(each["status"], each["category"]["coding"][0]["code"]) for each in found] == [
        ("completed", "inpatient"),
        ("stopped", "community"),
    ]


@pytest.mark.parametrize(
    ("stay", "order", "category"), [("I", "", "inpatient"), ("I", "O", "discharge"), ("O", "O", "outpatient")]
)
def test_an_order_has_the_category_and_the_number_of_its_stay(stay, order, category):
    (found,) = convert(hl7_message("RDE^O11", f"PV1|1|{stay}{'|' * 17}V1", f"ORC|NW|7{'|' * 27}{order}", "RXE||^A"))

    assert (found["category"][0]["coding"][0]["code"], found["encounter"]["identifier"]) == (category, {"value": "V1"})


def test_the_lines_of_one_result_are_joined_but_not_those_of_another_time():
    isolate = ("OBX|1|ST|ISO|1|2 of 2 bottles", "OBX|2|CE|ISO|1|SAUR^S. aureus")
    series = (f"OBX|1|NM|Glucose||{each}{'|' * 9}202603010{each}00" for each in (5, 7))

    found = convert(hl7_message("ORU^R01", *isolate, *series, "OBX|1|NM|K||6", "OBX|2|TX|K||Haemolysed"))

    assert [each.get("valueString") or each["valueQuantity"]["value"] for each in found] == [
        "2 of 2 bottles\nS. aureus",
        5,
        7,
        6,
    ]
    assert found[-1]["note"][0] == {"text": "Haemolysed"}


@pytest.mark.parametrize(
    ("written", "time"),
    [
        ("202607010915", "2026-07-01T09:15:00+02:00"),
        ("202601010915-0500", "2026-01-01T09:15:00-05:00"),
        ("202610250230", "2026-10-25"),
        ("20260701000000", "2026-07-01"),
    ],
)
def test_the_hospitals_zone_applies_to_each_clock_time_that_it_makes_certain(written, time):
    settings = ConversionSettings(EhrSettings(time_zone="Europe/Berlin"))
    for each in (oru(("K", 4, "F"), drawn=written), ccd((RESULTS, observation(f'<effectiveTime value="{written}"/>')))):
        assert convert_cda_or_hl7v2(each, settings)[0].facts[0].resource["effectiveDateTime"] == time


def test_a_pregnancy_test_is_about_pregnancy_but_a_drug_warning_is_not():
    texts = ("U PREG: Positive", "Do not take this drug if you are pregnant.")

    assert [find_context_topics([each]) for each in texts] == [{"PREGNANT"}, set()]


@pytest.mark.parametrize(
    "body", ["OBX|1|NM|K||4\r" * 20_000, "OBX|1|ST|K||" + "a~" * 900_000], ids=["segments", "repetitions"]
)
def test_an_oversized_message_is_refused_before_it_is_parsed(monkeypatch, body):
    monkeypatch.delattr("hl7.parse")
    content = hl7_message("ORU^R01", body)

    assert "with more than" in convert_cda_or_hl7v2(content)[0].gaps[0].why
    assert "with more than" in str(classify_resource(read_file_as_resource(content), None, 2026).guesses)


def test_bare_codes_take_the_items_that_mention_them_and_are_not_matched_by_their_order():
    items = ("Gout", "Hypertension [I10.0]", "Atrial fibrillation (49436004)", "Asthma")
    text = f"<text><list>{''.join(f'<item>{each}</item>' for each in items)}</list></text>"
    codes = ("49436004", "I10.0", "195967001", "90560007")
    entries = (observation(f'<value code="{each}" codeSystem="2.999.9"/>') for each in codes)

    found = convert(ccd((PROBLEMS, text, *entries)))

    assert [each["code"].get("text") for each in found] == [items[2], items[1], None, None]


@pytest.mark.parametrize(
    "directions", ["twice-daily", "twice in a day", "total daily dose 2 tablets", "1 at noon, 1 at bedtime"]
)
def test_other_words_for_twice_daily_contradict_no_schedule(directions):
    entry = cda_medicine("A", every('<period value="12" unit="h"/>'))

    (found,) = convert(ccd((MEDICINES, table_of(("A", directions)), entry)))

    assert (found["dosage"][0]["timing"]["repeat"]["period"], found.get("extension")) == (12, None)


def test_a_narrative_has_each_passage_on_a_line_and_loses_no_heading():
    other = '<table><tr><th>Stopped</th><th>Why</th></tr><tr><td colspan="2">B</td></tr></table>Ask<br/>again</text>'
    text = table_of(("A", "daily")).replace("</text>", other)

    narrative = convert_cda_or_hl7v2(ccd((MEDICINES, text, cda_medicine("A"))))[0].facts[-1].resource

    lines = b64decode(narrative["content"][0]["attachment"]["data"]).decode().splitlines()
    assert lines == ["Name: A; Details: daily", "Stopped | Why", "B", "Ask", "again"]


def test_a_medicine_for_bedtime_is_not_given_a_coded_schedule_of_every_few_hours():
    entry = cda_medicine("A", every('<period><low value="4" unit="h"/><high value="6" unit="h"/></period>'))

    (found,) = convert(ccd((MEDICINES, table_of(("A", "AT BEDTIME")), entry)))

    assert ("timing" in found["dosage"][0], found["extension"][0]["valueCode"]) == (False, "frequency")


def test_an_allergy_keeps_a_severity_that_none_of_its_reactions_has():
    def severity(code):
        stated = f'<code code="SEV"/><value code="{code}" codeSystem="2.16.840.1.113883.6.96"/>'
        return f"<entryRelationship><observation>{stated}</observation></entryRelationship>"

    nausea = f"<observation>{cda_code('Nausea', 'value')}{severity('255604002')}</observation>"
    more = f'<entryRelationship typeCode="MFST">{nausea}</entryRelationship>{severity("24484000")}'

    (allergy,) = convert(ccd((ALLERGIES, cda_allergy("Codeine", more=more))))

    assert (allergy["reaction"][0]["severity"], allergy["note"]) == ("mild", [{"text": "Severity: severe"}])


def test_an_order_without_a_name_leaves_no_gap():
    found = convert(hl7_message("ORU^R01", "OBR|1||7", "OBX|1|NM|^Potassium||4"))

    assert [each["code"]["text"] for each in found] == ["Potassium", "Report"]
