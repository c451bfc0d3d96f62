"""``record import``, ``add`` and ``review --convert`` convert C-CDA and HL7 v2, and say what only the original has."""

import json

import pytest

from cli.commands.record.bundle_reader import BundleError, read_patient_bundle
from tests.support.clinical_files import ccd, cda_allergy, oru
from tests.support.ingest_cases import hospital


def types(entries):
    return sorted(each["type"] for each in entries)


async def test_each_command_reports_the_derived_records_and_the_gaps(tmp_path):
    results = tmp_path / "results.hl7"
    summary = tmp_path / "summary.xml"
    results.write_bytes(oru(("K", 4.1, "C"), hour=13) + oru(("K", 6.8, "F")))
    summary.write_bytes(ccd(("48765-2", cda_allergy("Heparin")), ("11450-4", "<text>HIV infection</text>")))
    async with hospital(tmp_path) as play:
        patient = ("--patient", play.patient({}))

        imported = await play.type("record", "import", str(results), *patient)
        added = await play.type("record", "add", str(summary), "--category", "document", *patient)
        height = play.chain.kept.head.height
        reviewed = await play.type("record", "review", "--convert")

        assert [each["categories"] for each in imported["records"]] == [["laboratory"]] * 2
        assert (len({each["record"] for each in imported["derived"]}), imported["gaps"]) == (2, [])
        assert ({*types(added["derived"])}, types(added["gaps"])) == (
            {"AllergyIntolerance", "DocumentReference"},
            ["Condition"],
        )
        assert (reviewed["records"], reviewed["gaps"], play.chain.kept.head.height) == ([], added["gaps"], height)
        allergy = await play.type("record", "show", added["derived"][0]["record"])
        assert (allergy["derived_from"], allergy["tags"]) == ([added["record"]], [])


def test_a_file_with_the_messages_of_two_patients_is_refused(tmp_path):
    (tmp_path / "a.hl7").write_bytes(oru(("K", 4, "F")) + oru(("K", 5, "F"), person="9^^^NORTH&2.999.1&ISO||Holm^Ida"))

    with pytest.raises(BundleError, match="2 patients"):
        read_patient_bundle(tmp_path)


def test_a_provenance_whose_target_is_missing_is_left_out_with_a_note(tmp_path):
    resources = [
        {"resourceType": "Patient", "id": "7"},
        {"resourceType": "Condition", "subject": {"reference": "Patient/7"}},
        {"resourceType": "Provenance", "target": [{"reference": "urn:uuid:0b0e7c1e-52a1-4c55-9d0e-3f6a1b2c4d5e"}]},
    ]
    (tmp_path / "a.ndjson").write_text("\n".join(map(json.dumps, resources)))

    read = read_patient_bundle(tmp_path)

    assert ([each.type for each in read.resources], "Provenance" in read.notes[0]) == (["Condition"], True)


async def test_withdrawing_a_document_withdraws_its_facts_once_and_amending_it_undoes_that(tmp_path):
    (summary := tmp_path / "summary.xml").write_bytes(ccd(("48765-2", cda_allergy("Heparin"))))
    async with hospital(tmp_path) as play:
        (allergy,) = (await play.type("record", "import", str(summary), "--patient", play.patient({})))["derived"]
        refused = await play.operator.post(f"/v1/records/{allergy['record']}/withdraw")

        first, again = [await play.type("record", "withdraw", allergy["original"]) for _ in range(2)]

        newest = (await play.type("record", "show", allergy["record"]))["newest"]
        assert (await play.type("record", "show", newest))["entered_in_error"]
        assert (await play.type("record", "show", allergy["original"]))["entered_in_error"]
        assert (again["record"], again["amends"]) == (first["record"], None)
        assert (refused.status_code, "its original" in refused.text) == (400, True)
        await play.type("record", "amend", first["record"], str(summary))
        await play.type("record", "review", "--convert")
        newest = (await play.type("record", "show", allergy["record"]))["newest"]
        assert not (await play.type("record", "show", newest)).get("entered_in_error")


@pytest.mark.slow
@pytest.mark.parametrize("content", [ccd(("48765-2", cda_allergy("Heparin"))), oru(("K", 4, "F"))], ids=["cda", "hl7"])
async def test_a_file_that_was_withdrawn_for_the_wrong_patient_moves_if_the_import_names_it(tmp_path, content):
    (file := tmp_path / "original").write_bytes(content)
    async with hospital(tmp_path) as play:
        command = ("record", "import", str(file), "--patient")
        wrong = (await play.type(*command, play.patient({})))["records"][0]["record"]
        await play.type("record", "withdraw", wrong, "--wrong-patient")
        una = play.patient({"patient": "una"})
        await play.type("patient", "move-number", "urn:oid:2.999.1|4711", "--to", una, "--reason", "typo")

        moved = await play.type(*command, una, "--answer", f"1={wrong}")

        assert moved["records"][0]["moved_from"] == wrong
        assert moved["derived"]
