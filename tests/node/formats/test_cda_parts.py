"""A C-CDA entry names its unconverted parts, an implant is a Device, and one dose is no current medicine."""

from base64 import b64decode

import pytest

from node.formats.conversion.facts import UNREADABLE_DATE
from node.formats.conversion.originals import assign_fact_ids, convert_cda_or_hl7v2
from node.formats.fhir.elements import find_validation_errors
from node.formats.summary.entries import SummaryEntry
from node.formats.summary.sections import build_sections
from tests.support.cda_entries import (
    LEFT_ARM,
    UDI,
    cda_problem,
    cda_procedure,
    cda_product,
    related,
    related_observation,
)
from tests.support.clinical_files import ccd, cda_allergy, cda_code, cda_medicine, oru
from tests.support.summaries import narrative_rows

RESULT = f'<observation moodCode="EVN">{cda_code("Sodium")}<value xsi:type="PQ" value="140"/>{{}}</observation>'
BARE_CODE = "a code without a name (see the original document)"
GIVEN = cda_medicine("Heparin", "{}")
ENTRIES = {
    "allergy": ("48765-2", "AllergyIntolerance", cda_allergy("Latex", more="{}")),
    "concern of an allergy": ("48765-2", "AllergyIntolerance", cda_allergy("Latex").replace("<act>", "<act>{}")),
    "problem": ("11450-4", "Condition", cda_problem("Gout", "{}")),
    "medicine": ("10160-0", "MedicationStatement", GIVEN),
    "prescription": ("10160-0", "MedicationRequest", cda_medicine("Heparin", "{}", 'moodCode="INT"')),
    "vaccine": ("11369-6", "Immunization", GIVEN),
    "procedure": ("47519-4", "Procedure", cda_procedure("Colonoscopy", "{}")),
    "result": ("30954-2", "Observation", RESULT),
    "panel": (
        "30954-2",
        "DiagnosticReport",
        f"<organizer>{cda_code('Salts')}{{}}<component>{RESULT.format('')}</component></organizer>",
    ),
    "vital sign": ("8716-3", "Observation", f"<organizer><component>{RESULT}</component></organizer>"),
    "social history": ("29762-2", "Observation", RESULT),
    "visit": ("46240-8", "Encounter", f'<encounter moodCode="EVN">{cda_code("Check-up")}{{}}</encounter>'),
    "diagnosis of a visit": (
        "46240-8",
        "Condition",
        f'<encounter moodCode="EVN">{cda_code("Check-up")}{related(cda_problem("Gout", "{}"))}</encounter>',
    ),
    "device": ("46264-8", "Device", f'<supply moodCode="EVN">{cda_product("Cane")}{{}}</supply>'),
}
PARTS = {
    "a qualifier": (LEFT_ARM, "Upper limb, laterality: Left"),
    "a related act": (related(f'<act moodCode="EVN">{cda_code("Failed attempt")}</act>'), "Failed attempt"),
    "a code": (cda_code("Urgent", "priorityCode"), "Priority: Urgent"),
    "an element of a vendor": ("<zoneOfCare>Outdoors</zoneOfCare>", "zoneOfCare: Outdoors"),
}


def convert(*sections):
    (found,) = convert_cda_or_hl7v2(ccd(*sections))
    return found


def facts_of(found, kind):
    return [each for each in found.facts if each.type == kind and not each.is_excerpt]


def also_sent_excerpts(found):
    excerpts = (each for each in found.facts if "also-sent" in str(each.resource.get("category")))
    return {b64decode(each.resource["content"][0]["attachment"]["data"]).decode(): each for each in excerpts}


@pytest.mark.parametrize("part", PARTS)
@pytest.mark.parametrize("name", ENTRIES)
def test_an_unknown_part_of_each_kind_of_entry_is_named(name, part):
    code, kind, entry = ENTRIES[name]
    markup, text = PARTS[part]
    (plain,) = facts_of(convert((code, entry.format(""))), kind)

    found = convert((code, entry.format(markup)))

    (fact,) = facts_of(found, kind)
    assert plain.also_sent == ()
    # A concern holds only facts, so a further statement in it is a gap.
    is_gap = (name, part) == ("concern of an allergy", "a related act") and found.gaps
    assert text in fact.also_sent or is_gap or (part == "a qualifier" and "Left" in str(fact.resource["note"]))


@pytest.mark.parametrize(
    ("part", "texts"),
    [
        (related_observation("Stage", cda_code("II", "value")), ["Stage: II"]),
        (related_observation("Size", '<value><low value="1"/><high value="2"/></value>'), ["Size: 1 to 2"]),
        (related_observation("Kind", '<value><translation code="7"/></value>'), [f"Kind: {BARE_CODE}"]),
        (related_observation("Fasting", '<value xsi:type="BL" value="false"/>'), ["Fasting: no"]),
        (related_observation("Pain", cda_code("Strong", "value"), 'negationInd="true"'), ["Pain: Strong (negated)"]),
        (related(f'<act moodCode="RQO">{cda_code("Repeat")}</act>', "REFR"), ["Repeat (planned)"]),
        (related_observation("Gout", "<subject/>"), ["A related entry: see the original document"]),
        ('<methodCode code="1234"/>', [f"Method: {BARE_CODE}"]),
        ('<targetSiteCode><qualifier><value code="24028007"/></qualifier></targetSiteCode>', ["qualifier: Right"]),
        (related('<act moodCode="EVN"><code code="48767-8"/><text>Hurts at night</text></act>'), []),
        (related_observation("Status", '<value code="55561003" displayName="Active problem"/>'), []),
        (related_observation("Degree", '<value code="24484000"/>'), ["Degree: severe"]),
        ("<author><assignedAuthor><assignedPerson><name>Dr Ito</name></assignedPerson></assignedAuthor></author>", []),
    ],
)
def test_a_part_is_put_into_words_unless_its_fact_has_it(part, texts):
    (fact,) = convert(("11450-4", cda_problem("Gout", part))).facts

    assert [*fact.also_sent] == texts


def test_a_sensitive_part_labels_its_fact_but_leaves_an_allergy_in_sight():
    part = related_observation("Found during", cda_code("HIV treatment", "value"))

    found = convert(("48765-2", cda_allergy("Latex", more=part + LEFT_ARM)), ("11450-4", cda_problem("Gout", part)))

    (allergy,), (problem,) = facts_of(found, "AllergyIntolerance"), facts_of(found, "Condition")
    ((text, excerpt),) = also_sent_excerpts(found).items()
    assert "HIV" not in str((allergy.resource, allergy.also_sent))
    assert "Left" in str(allergy.also_sent)
    assert (text, "HIV" in excerpt.topics, excerpt.quotes) == ("Found during: HIV treatment", True, (allergy,))
    assert (problem.also_sent, "HIV" in problem.topics) == ((text,), True)


def test_the_reason_for_a_procedure_needs_the_consent_for_diagnoses():
    reason = related(f'<observation moodCode="EVN">{cda_code("Anaemia", "value")}</observation>', "RSON")

    found = convert(("47519-4", cda_procedure("Colonoscopy", reason)))

    assert facts_of(found, "Procedure")[0].also_sent == ()
    assert "11450-4" in str(also_sent_excerpts(found)["Reason: Anaemia"].resource["category"])


def test_two_problems_without_ids_that_differ_only_in_their_side_are_two():
    entries = [
        cda_problem("Oedema", each, own_id="") for each in (LEFT_ARM, LEFT_ARM.replace("Left", "Right"), LEFT_ARM)
    ]

    assert len({name for _, name in assign_fact_ids(convert(("11450-4", *entries)), "")}) == 2


@pytest.mark.parametrize(("time", "is_named"), [("05.01.2027", True), ("2027-01-05", True), ("00010101", False)])
def test_an_unreadable_date_is_named_and_is_a_gap(time, is_named):
    found = convert(("30954-2", RESULT.format(f'<effectiveTime value="{time}"/>')))

    assert found.facts[0].also_sent == (f"Time as sent: {time}",) * is_named
    assert found.gaps == [("Observation", UNREADABLE_DATE)] * is_named


def test_an_unreadable_date_of_a_message_is_named_too():
    (found,) = convert_cda_or_hl7v2(oru(("K", 6.8, "F"), drawn="05.01.2027"))

    (result,), (report,) = facts_of(found, "Observation"), facts_of(found, "DiagnosticReport")
    assert result.also_sent == report.also_sent == ("Time as sent: 05.01.2027",)
    assert result.resource["effectiveDateTime"] == "2026-03-01", "it has the day of its report"
    assert found.gaps == [("DiagnosticReport", UNREADABLE_DATE)]


ONCE = '<effectiveTime value="201906041130+0200"/><doseQuantity value="1"/>'


@pytest.mark.parametrize(
    ("more", "heading"),
    [
        (ONCE, "Ordered once"),
        (f"{ONCE}<text>One tablet, given at the clinic</text>", "Ordered once"),
        (f"{ONCE}<text>One tablet daily</text>", ""),
        (f"{ONCE}<text>1-0-1</text>", ""),
        (f'{ONCE}<effectiveTime><period value="12" unit="h"/></effectiveTime>', ""),
        ('<effectiveTime><low value="20190604"/></effectiveTime>', ""),
    ],
)
def test_a_dose_at_one_point_in_time_stands_with_the_single_doses_under_its_day(more, heading):
    (fact,) = convert(("10160-0", cda_medicine("Clopidogrel", more))).facts

    sections = build_sections([SummaryEntry(fact.resource | {"id": "1"}, "Clopidogrel", "north")], {}, 1 << 41)

    (row,) = (row for each in sections for row in narrative_rows(each))
    assert (row.heading, row.date[:10]) == (heading, "2019-06-04")


def udi_part(code, name, value):
    return f'<component><observation><code code="{code}" displayName="{name}"/>{value}</observation></component>'


@pytest.mark.parametrize("section", ["46264-8", "47519-4"])
def test_an_implant_is_a_device_with_its_udi_lot_and_serial_number(section):
    parts = udi_part("C99285", "Model Number", '<value xsi:type="ST">K-7</value>')
    parts += udi_part("C106044", "MRI Safety", cda_code("MR Unsafe", "value"))
    organizer = related(f'<organizer><code code="74711-3"/>{parts}</organizer>', "COMP")
    entry = cda_procedure("", f'<effectiveTime value="20160413"/>{LEFT_ARM}{cda_product("Stent", UDI)}{organizer}')

    found = convert((section, entry))

    (device,) = found.facts
    assert (found.gaps, find_validation_errors(device.resource), device.also_sent) == (
        [],
        [],
        ("MRI Safety: MR Unsafe",),
    )
    assert device.resource["udiCarrier"] == [{"deviceIdentifier": "04012345000016", "carrierHRF": UDI}]
    assert [device.resource[each] for each in ("lotNumber", "serialNumber", "modelNumber")] == ["A17", "S42", "K-7"]
    assert [each["text"] for each in device.resource["note"]] == ["Date: 2016-04-13", "Site: Upper limb, Left"]


NEGATED = 'moodCode="EVN" negationInd="true"'
NO_IMPLANT = cda_product("Implant").replace('code="Implant"', 'code="40388003"')


@pytest.mark.parametrize(
    ("sections", "count", "has_gap"),
    [
        ([(code, cda_procedure("Stenting", cda_product("Stent", UDI))) for code in ("47519-4", "46264-8")], 1, False),
        ([("46264-8", *[cda_procedure("Fixation", cda_product("Screw"))] * 2)], 2, False),
        ([("47519-4", cda_procedure("Colonoscopy", cda_product("Colonoscope")))], 0, False),
        ([("46264-8", cda_procedure("Procedure", NO_IMPLANT, NEGATED))], 0, False),
        ([("46264-8", cda_procedure("Stenting", cda_product("Stent", UDI), NEGATED))], 0, True),
        ([("46264-8", cda_procedure("Stenting", cda_product("Stent", UDI), 'moodCode="INT"'))], 0, True),
        ([("46264-8", cda_procedure("Stenting"))], 0, True),
    ],
    ids=["in both sections", "two alike", "an instrument", "no implants", "negated", "planned", "without a product"],
)
def test_only_what_the_patient_has_is_a_device(sections, count, has_gap):
    found = convert(*sections)

    assert (len(facts_of(found, "Device")), "Device" in {each.type for each in found.gaps}) == (count, has_gap)
