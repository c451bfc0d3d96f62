"""``record import`` keeps entries that only a narrative names, and says which date it cannot read."""

import json
from functools import partial
from unittest.mock import patch

import pytest

from node.formats.analysis import identity_keys
from tests.support.ingest_cases import hospital

PIA = {"reference": "Patient/7"}
UNKNOWN = {"coding": [{"system": "http://terminology.hl7.org/CodeSystem/data-absent-reason", "code": "unknown"}]}


async def imported(folder, *resources):
    entries = [{"resource": each} for each in ({"resourceType": "Patient", "id": "7"}, *resources)]
    (file := folder / "bundle.json").write_text(json.dumps({"resourceType": "Bundle", "entry": entries}))
    async with hospital(folder) as play:
        return await play.type("record", "import", str(file), "--patient", play.patient({}), "--confirm", "7")


@pytest.mark.parametrize(("status", "has_ids"), [("additional", True), ("generated", True), ("generated", False)])
async def test_two_allergies_that_differ_only_in_their_narratives_are_two_records(tmp_path, status, has_ids):
    allergies = [
        {"resourceType": "AllergyIntolerance", "code": UNKNOWN, "patient": PIA}
        | {"text": {"status": status, "div": f"<div>{name}</div>"}}
        | ({"id": name} if has_ids else {})
        for name in ("Penicillin", "Codeine")
    ]

    done = await imported(tmp_path, *allergies)

    assert len({each["record"] for each in done["records"]} - {None}) == 2


@pytest.mark.parametrize("code", [{"code": UNKNOWN}, {}], ids=["unknown", "no code"])
@pytest.mark.parametrize("once", [True, False], ids=["compared", "only added"])
@pytest.mark.parametrize("name_then", [lambda _: "", identity_keys.name_in_narrative], ids=["by 0.15.0", "now"])
async def test_an_erased_entry_that_only_its_narrative_names_stays_erased(tmp_path, code, once, name_then):
    allergy = {
        "resourceType": "AllergyIntolerance",
        "text": {"status": "generated", "div": "<div>Codeine</div>"},
    } | code

    async with hospital(tmp_path) as play:
        query = {"patient": play.patient({}), "category": "allergy", "once": once}
        send = partial(play.operator.post, "/v1/records", params=query, json=allergy)
        with patch.object(identity_keys, "name_in_narrative", name_then):
            play.records["1"] = (await send()).raise_for_status().json()["record"]
        await play.act({"do": "erase", "record": "1"})

        answer = await send()

        assert "erased" in answer.text
        assert [each["state"] for each in play.documents().values()] == ["erased"]


async def test_an_unreadable_date_is_named_with_its_entry(tmp_path):
    result = {"resourceType": "Observation", "id": "k2", "status": "final", "code": {"text": "Potassium"}}

    done = await imported(tmp_path, result | {"subject": PIA, "effectiveDateTime": "05.01.2027"})

    (note,) = (each for each in done["notes"] if "its date cannot be read" in each)
    assert "k2" in note or "Potassium" in note
