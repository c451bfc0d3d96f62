"""The FHIR file that a patient downloads is valid, has one Patient, and can be imported."""

import json
import subprocess

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.codes import CATEGORIES
from node.formats.fhir.elements import find_validation_errors
from tests.support.clinical_files import ccd, cda_allergy
from tests.support.ingest_cases import hospital
from tests.support.required_programs import require_nodejs
from tests.support.small_ledger import Actor
from tests.support.source_tree import ROOT

PIA = encode_did(Actor("elsewhere").key)


def potassium(subject, value, **more):
    return {
        "resourceType": "Observation",
        "id": "1",
        "status": "final",
        "code": {"text": "Potassium"},
        "subject": subject,
        "effectiveDateTime": f"2026-03-0{value}",
        "valueQuantity": {"value": value, "unit": "mmol/L"},
    } | more


def report(subject):
    results = {"result": [{"reference": "Observation/1"}], "subject": subject}
    return {"resourceType": "DiagnosticReport", "id": "1", "status": "final", "code": {"text": "Salts"}} | results


NORTH, SOUTH = {"reference": "Patient/n5001"}, {"reference": "https://south.example/fhir/Patient/s77/_history/2"}
DERIVED = {"id": "ab12", "meta": {"tag": [{"system": "urn:caretrace:derived", "code": "ccda"}]}}
VISIT = {"resourceType": "Appointment", "status": "booked", "participant": [{"actor": NORTH, "status": "accepted"}]}
LETTER = {"name": "letter.txt", "date": "2026-03-05", "categories": ["note"], "labels": ["R", "PSY"]}
RECORDS = [
    ("north", potassium(NORTH, 4, performer=[NORTH]), {}),
    ("south", potassium(SOUTH, 5), {"labels": ["HIV"]}),
    ("north", report(NORTH), {}),
    ("south", report(SOUTH), {}),
    ("west", potassium({"reference": "#p"}, 6, contained=[{"resourceType": "Patient", "id": "p"}]), {}),
    ("west", potassium({"identifier": {"system": "urn:ietf:rfc:3986", "value": "did:key:z6"}}, 7, **DERIVED), {}),
    ("north", VISIT, {}),
    ("north", "Dear colleague, she sleeps better.", LETTER),
    ("south", ccd(("48765-2", cda_allergy("Heparin"))).decode(), {"categories": ["document", "allergy"]}),
    ("south", "A wrong letter", {"categories": ["note"], "isWithdrawn": True}),
]


@pytest.fixture(scope="module")
def made():
    records = [
        {"hospital": at, "text": content if isinstance(content, str) else json.dumps(content), "about": about}
        for at, content, about in RECORDS
    ]
    person = {"name": "Pia Sommer", "birth_date": "1951-02-09", "sex": "female"}
    gaps = [{"member": "east", "cause": "unreachable", "types": []}]
    given = json.dumps({"patient": PIA, "person": person, "records": records, "gaps": gaps})
    command = [require_nodejs(), ROOT / "tests/node/web/make_fhir_file.mjs"]
    done = subprocess.run(command, input=given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_each_resource_has_its_own_id_and_refers_to_the_one_patient(made):
    entries = {each["fullUrl"]: each["resource"] for each in made["bundle"]["entry"]}
    shown = [entries[f"urn:caretrace:record:{each}"] for each in made["checked"]]
    first, second, of_north, of_south, contained, _, visit, letter, summary, wrong = shown

    assert find_validation_errors(made["bundle"]) == []
    assert (entries[PIA]["gender"], entries[PIA]["birthDate"]) == ("female", "1951-02-09")
    assert len({each["id"] for each in shown}) == len(RECORDS)
    references = [*(each["subject"] for each in shown if each is not visit), visit["participant"][0]["actor"]]
    assert {each["reference"] for each in (*references, *first["performer"])} == {PIA}
    assert [entries[each["result"][0]["reference"]] for each in (of_north, of_south)] == [first, second]
    assert ("contained" in contained, wrong["status"]) == (False, "entered-in-error")
    assert (letter["type"]["text"], letter["type"]["coding"][0]["code"]) == ("letter.txt", "34109-9")
    types = [each["content"][0]["attachment"]["contentType"] for each in (letter, summary)]
    assert types == ["text/plain", "application/xml"]


def test_the_pages_know_each_category_by_its_code(made):
    assert made["categories"] == {name: [each.system, each.code, each.display] for name, each in CATEGORIES.items()}


async def test_an_import_stores_each_record_with_its_labels_and_none_of_the_proofs(made, tmp_path):
    (file := tmp_path / "health-records.json").write_text(json.dumps(made["bundle"]))
    async with hospital(tmp_path) as play:
        command = ("record", "import", str(file), "--patient", play.patient({}), "--confirm", PIA)

        imported = await play.type(*command)
        height = play.chain.kept.head.height
        await play.type(*command)

        assert play.chain.kept.head.height == height
    assert len(imported["records"]) == len(RECORDS) - 1
    assert sorted(filter(None, (sorted(each["sensitivities"]) for each in imported["records"]))) == [
        ["HIV"],
        ["N"],
        ["PSY", "R"],
    ]
    assert "AllergyIntolerance" in [each["type"] for each in imported["derived"]]
    assert "the file says that it is incomplete" in imported["notes"]
