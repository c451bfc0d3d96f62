"""A search returns every permitted fact of its type, or names the records that it could not search."""

import json
from decimal import Decimal

import pytest
import trio

from caretrace.protocol.ids import IdKind
from node.formats.fhir.xml_resources import json_of_xml
from node.hospital.records.search.record_search import RecordSearchService
from tests.support.clinical_files import ALLERGIES, FILES, cda, letter, message
from tests.support.fhir_gateways import DID, LABORATORY, PIA, code_of
from tests.support.fixtures.search_completeness_fixtures import (
    deposit,  # noqa: F401
    exclude,
    warning_in,
)
from tests.support.fixtures.searching_by_fhir_fixtures import OF_SOUTH, PATIENT, coded, pages, result, search, store
from tests.support.small_ledger import Actor
from tests.support.store_damage import damage_row

MEDICINE = {"medicationCodeableConcept": coded("1"), "effectiveDateTime": "2026-01-10", "status": "completed"}
FACTS = {
    "MedicationStatement": ("code", "effective", MEDICINE),
    "MedicationAdministration": ("code", "effective-time", MEDICINE),
    "Immunization": (
        "vaccine-code",
        "date",
        {"status": "completed", "vaccineCode": coded("1"), "occurrenceDateTime": "2026-01-10"},
    ),
    "DiagnosticReport": ("code", "date", {"status": "final", "code": coded("1"), "effectiveDateTime": "2026-01-10"}),
    "Procedure": ("code", "date", {"status": "completed", "code": coded("1"), "performedDateTime": "2026-01-10"}),
    "Encounter": (
        "class",
        "date",
        {"status": "finished", "class": {"code": "1"}, "period": {"start": "2026-01-10", "end": "2026-01-12"}},
    ),
}
ALLERGY = b"""<AllergyIntolerance xmlns="http://hl7.org/fhir"><category value="medication"/>
<code><coding><code value="723"/></coding><text value="Amoxicillin"/></code><recordedDate value="2026-01-01"/>
</AllergyIntolerance>"""


@pytest.fixture(autouse=True)
def permitted(chain):
    chain.grant(PIA, OF_SOUTH)


@pytest.fixture(params=["the custodian sorts", "the custodian does not"])
def any_custodian(request, monkeypatch):
    async def silent(*_):
        await trio.lowlevel.checkpoint()

    if request.param.endswith("not"):
        monkeypatch.setattr(RecordSearchService, "_checked", silent)


async def test_each_type_of_clinical_fact_is_found_by_code_and_date_and_read(north, south):
    subjects = {kind: {"patient" if kind == "Immunization" else "subject": PATIENT} for kind in FACTS}
    records = await store(north, *({"resourceType": kind} | FACTS[kind][2] | subjects[kind] for kind in FACTS))

    for (kind, (code, date, _)), record in zip(FACTS.items(), records, strict=True):
        assert [each["id"] for each in await search(south, kind, f"{code}=1&{date}=2026-01")] == [record]
        assert await search(south, kind, f"{code}=2") == await search(south, kind, f"{date}=2025") == []
        assert (await south.ask("ito", "GET", f"/{kind}/{record}"))["resourceType"] == kind


@pytest.mark.usefixtures("any_custodian")
async def test_an_allergy_in_xml_is_found_and_read_as_valid_json(north, south, deposit):
    record = await deposit(ALLERGY, "allergy")

    (found,) = await search(south, "AllergyIntolerance", "code=723&date=2026")

    assert (found["id"], found["code"]["text"], found["category"]) == (record, "Amoxicillin", ["medication"])
    assert await south.ask("ito", "GET", f"/AllergyIntolerance/{record}") == found


def test_xml_becomes_json_with_numbers_lists_extensions_and_narrative():
    content = b"""<Observation xmlns="http://hl7.org/fhir"><text>
    <div xmlns="http://www.w3.org/1999/xhtml">a <b>b</b> c</div>
    </text><contained><Patient><active value="true"/><multipleBirthInteger value="2"/></Patient></contained>
    <status value="final"><extension url="urn:x"><valueString value="7"/></extension></status>
    <valueQuantity><value value="7.10"/></valueQuantity><local value="kept"/></Observation>"""

    found = json_of_xml(content)

    assert found == {
        "resourceType": "Observation",
        "text": {"div": '<div xmlns="http://www.w3.org/1999/xhtml">a <b>b</b> c</div>'},
        "contained": [{"resourceType": "Patient", "active": True, "multipleBirthInteger": 2}],
        "status": "final",
        "_status": {"extension": [{"url": "urn:x", "valueString": "7"}]},
        "valueQuantity": {"value": Decimal("7.1")},
        "local": "kept",
    }
    assert str(found["valueQuantity"]["value"]) == "7.10"


@pytest.mark.usefixtures("any_custodian")
async def test_a_search_names_the_documents_with_allergies_and_no_others(north, south, deposit):
    contents = (cda(body=ALLERGIES).encode(), letter(cda(body=ALLERGIES).encode()), ALLERGY[:-9])
    contents += ((FILES / "allergy.xml").read_bytes(), message("AL1|1||^Penicillin").encode())
    records = [await deposit(each, "allergy", "document") for each in contents]
    other = await deposit(cda().encode(), "document")

    said = warning_in(await search(south, "AllergyIntolerance"))

    assert [each for each in records if f"Binary/{each}" not in said] == []
    assert other not in said


@pytest.mark.slow
@pytest.mark.parametrize("kind", FACTS)
async def test_the_first_page_names_a_letter_that_was_not_searched_however_old_it_is(north, south, deposit, kind):
    record = await deposit(cda(body="<section><entry/></section>").encode(), "document")
    fact = {"resourceType": kind, "patient" if kind == "Immunization" else "subject": PATIENT} | FACTS[kind][2]
    facts = await store(north, *(fact | {"identifier": [{"system": "urn:oid:2.999.2", "value": n}]} for n in "123"))

    for order in ("", f"_sort=-{FACTS[kind][1]}"):
        first, *others = await pages(south, kind, f"_count=1&{order}")

        assert f"Binary/{record}" in warning_in(first)
        assert sorted(each["id"] for page in (first[:1], *others) for each in page) == sorted(facts)


async def test_letters_count_by_their_sections_and_scans_by_their_category(north, south, deposit):
    titled = await deposit(cda(body="<section><title>Medikation</title></section>").encode(), "document")
    scan = await deposit(b"\xff\xd8\xff\0", "condition")

    assert titled in warning_in(await search(south, "MedicationStatement"))
    assert scan in warning_in(await search(south, "Condition"))
    assert await search(south, "AllergyIntolerance") == []


async def test_no_warning_of_a_search_names_a_document_that_is_excluded(north, south, nodes, chain, monkeypatch):
    monkeypatch.setattr("node.hospital.ehr.gaps.REREAD_S", 0.3)  # The first search waits in vain for the conversion.
    exclude(chain, categories=("document",))
    (document,) = await store(north, letter(cda(body=ALLERGIES).encode()) | {"subject": PATIENT})
    await store(north, {"resourceType": "Condition", "subject": PATIENT, "code": coded("1")})

    while_converting = await search(south, "AllergyIntolerance")
    await nodes["north"].conversions.step()
    allergy, outcome = await search(south, "AllergyIntolerance")

    assert "source.copying" in warning_in(while_converting)
    assert allergy["code"] == {"text": "Penicillin"}
    assert document not in json.dumps([while_converting, outcome])


async def test_a_prescription_that_was_stored_apart_from_its_medicine_names_it_or_says_that_it_cannot(
    north, south, deposit
):
    medicine = await deposit(
        {"resourceType": "Medication", "code": coded("11289") | {"text": "Warfarin"}}, "medication"
    )
    order = {"resourceType": "MedicationRequest", "status": "active", "intent": "order"}
    named, unnamed = [
        await deposit(order | {"medicationReference": {"reference": each}}, "medication")
        for each in (f"urn:caretrace:record:{medicine}", "Medication/17")
    ]

    found = await search(south, "MedicationRequest", "code=11289")

    assert (found[0]["id"], found[0]["medicationReference"]["display"]) == (named, "Warfarin")
    assert await south.ask("ito", "GET", f"/MedicationRequest/{named}") == found[0]
    assert unnamed in warning_in(found)
    assert named not in warning_in(found)


@pytest.mark.parametrize(
    ("kind", "required"), [("MedicationRequest", {"intent": "order"}), ("MedicationStatement", {})]
)
@pytest.mark.usefixtures("north")
async def test_a_medicine_is_never_taken_from_the_chart_of_another_patient(south, chain, deposit, kind, required):
    otto = Actor("otto")
    chain.register(otto)
    chain.grant(otto, OF_SOUTH)
    of_otto = await deposit({"resourceType": "Medication", "code": {"text": "Warfarin"}}, "medication", patient=otto)
    reference = {"reference": f"urn:caretrace:record:{of_otto}"}
    resource = {"resourceType": kind, "status": "active", "medicationReference": reference}
    of_pia = await deposit(resource | required, "medication")

    found = await search(south, kind)
    read = await south.ask("ito", "GET", f"/{kind}/{of_pia}")

    assert "Warfarin" in (await south.send("ito", "GET", f"/Binary/{of_otto}")).text
    assert "Warfarin" not in json.dumps([found, read])
    assert found[0]["id"] == of_pia
    assert of_pia in warning_in(found)


async def test_an_attached_letter_is_labelled_and_checked_like_a_file(north, south, nodes, chain):
    person = {"resourceType": "Patient", "identifier": [{"system": "urn:oid:2.999.7", "value": "880031"}, DID]}
    await north.ask(LABORATORY, "POST", "/Patient", 201, json=person)

    async def send(level, number, status):
        body = letter(cda(level, number).encode()) | {"subject": PATIENT}
        return await north.ask(LABORATORY, "POST", "/DocumentReference", status, json=body)

    exclude(chain, tags=((await nodes["north"].label_tags.for_rule(PIA.key, "V")).tag,))
    normal = await send("N", "880031", 201)
    secret = await send("V", "880031", 201)
    await send("N", "880032", 422)

    assert (await south.send("ito", "GET", f"/Binary/{normal['id']}")).status_code == 200
    assert (await south.send("ito", "GET", f"/Binary/{secret['id']}")).status_code == 403


async def test_a_sender_is_told_that_a_document_is_missing_or_was_not_looked_into(north):
    scan, empty = (letter(each) | {"subject": PATIENT} for each in (b"\xff\xd8\xff\0", b""))
    entry = {"resource": empty, "request": {"method": "POST", "url": "DocumentReference"}}

    alone = await north.send(LABORATORY, "POST", "/DocumentReference", json=scan)
    bundle = await north.ask(LABORATORY, "POST", "", json={"resourceType": "Bundle", "type": "batch", "entry": [entry]})

    assert "label it yourself" in alone.headers["x-caretrace-warning"]
    assert "the document itself is missing" in json.dumps(bundle["entry"][0]["response"]["outcome"])


async def test_a_sender_is_told_that_the_patient_of_a_document_was_not_compared(north):
    made = await north.send(
        LABORATORY, "POST", "/DocumentReference", json=letter(message("NTE|1").encode()) | {"subject": PATIENT}
    )

    assert "was not compared" in made.headers["x-caretrace-warning"]


async def test_a_search_names_a_withheld_letter_that_may_hold_the_wanted_type(south, nodes, deposit):
    await deposit(cda(body="<section><title>Medikation</title></section>").encode(), "document")
    await nodes["north"].chart_holds.freeze(PIA.key, None)

    answer = await south.ask("ito", "GET", f"/MedicationStatement?patient={DID['value']}", status=403)

    assert code_of(answer) == "file.frozen"
    assert await search(south, "AllergyIntolerance") == []


@pytest.mark.parametrize("lost", ["the report", "the links"])
async def test_results_that_may_belong_to_an_excluded_report_are_no_empty_answer(north, south, nodes, chain, lost):
    node = nodes["north"]
    report = {"resourceType": "DiagnosticReport", "subject": PATIENT} | FACTS["DiagnosticReport"][2]
    _, part = await store(north, result(1, "2026-01-01"), result(2, "2026-01-10"))
    backup = dict(node.store.rows())
    (excluded,) = await store(north, report | {"result": [{"reference": f"Observation/{part}"}]})
    exclude(chain, records=(IdKind.RECORD.parse(excluded),))
    if lost == "the report":
        node.store.change(dict.fromkeys(dict(node.store.rows())) | backup)
    else:
        damage_row(node.store.place, node.data_keys._known(b"wholes " + PIA.key))

    answer = await south.ask("ito", "GET", f"/Observation?patient={DID['value']}", status=500)

    assert code_of(answer) == "record.damaged"
    assert "the custodian has lost data" in answer["issue"][0]["diagnostics"]
