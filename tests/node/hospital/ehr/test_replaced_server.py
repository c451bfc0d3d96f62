"""A hospital replaces its FHIR server. Each entry stays current, once, and keeps its record."""

import pytest

from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.mock_ehr import entry, patient

pytestmark = pytest.mark.slow

ALLERGY = "AllergyIntolerance"
MEDICINE = "MedicationRequest"
SEARCHES = (ALLERGY, MEDICINE, "Encounter", "Observation")


def chart(of, ids, status="active"):
    def numbered(value):
        return {"of": of, "identifier": [{"system": "urn:north", "value": value}]}

    stay = {"encounter": {"reference": f"Encounter/{ids[0]}"}}
    return [
        entry("Encounter", ids[0], "Stay", **numbered("V1")),
        entry(ALLERGY, ids[0], "Penicillin", **numbered("A1"), **stay),
        entry(ALLERGY, ids[1], "Latex", of=of),
        entry("Observation", ids[0], "Sodium", **numbered("order 7"), **stay),
        entry("Observation", ids[1], "Potassium", **numbered("order 7")),
        entry(MEDICINE, ids[0], "Warfarin", **numbered("M1"), status=status),
    ]


@pytest.fixture
async def town(tmp_path):
    async with ehr_town(tmp_path, searches=SEARCHES) as made, with_gateway(made):
        made.ehr.put(*chart("p1", "12"))
        made.grant()
        await made.settle()
        yield made


async def replace_server(town, own_id, resources, host="localhost"):
    town.ehr.resources.clear()
    town.ehr.put(patient(own_id, "4711"), *resources)
    town.ehr.base = town.ehr.base.replace("127.0.0.1", host)
    town.start(searches=SEARCHES)
    await town.refresh()


@pytest.mark.parametrize(
    ("own_id", "ids", "host"),
    [("x", "21", "localhost"), ("p1", "ab", "localhost"), ("x", "ab", "127.0.0.1"), ("p1", "12", "localhost")],
    ids=["ids are reused", "the patient's id stays", "the address stays", "all ids stay"],
)
async def test_each_entry_keeps_its_record_and_follows_later_changes(town, own_id, ids, host):
    records = [await town.record_of(each) for each in chart("p1", "12")]

    await replace_server(town, own_id, migrated := chart(own_id, ids, "stopped"), host)

    assert (await town.problems(), [await town.record_of(each) for each in migrated]) == ([], records)
    assert await town.texts("Observation") == ["Potassium", "Sodium"]
    assert [each["status"] for each in (await town.search(MEDICINE))[0]] == ["stopped"]
    town.ehr.delete(f"{ALLERGY}/{ids[0]}")
    town.ehr.put(entry(ALLERGY, ids[1], "Latex gloves", of=own_id))
    await town.refresh()
    assert await town.texts(ALLERGY) == ["Latex gloves"]


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"], ids=["a new address", "the address stays"])
async def test_what_was_not_migrated_stays_and_a_prescription_is_a_gap_until_it_arrives(town, host):
    migrated = chart("x", "ab")
    await replace_server(town, "x", migrated[:3], host)
    found, codes = await town.search(MEDICINE)
    assert (len(found), codes, await town.texts("Observation")) == (1, ["source.refused"], ["Potassium", "Sodium"])

    town.ehr.put(*migrated)
    await town.refresh()

    assert (await town.texts(MEDICINE), await town.problems()) == (["Warfarin"], [])
