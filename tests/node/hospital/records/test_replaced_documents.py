"""A C-CDA replaces the one that it names, even if the DocumentReferences around them say nothing of that."""

import json

import pytest

from caretrace.protocol.ids import IdKind
from node.hospital.records.corrections.withdrawal import withdraw_record
from node.ledger.contracts.entries import RECORDS
from tests.support.clinical_files import ccd, cda_allergy, cda_medicine, letter
from tests.support.converting_town import converting_town

pytestmark = pytest.mark.slow
ALLERGY = "AllergyIntolerance"


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path) as made:
        yield made


def document(own_id, allergy, replaces=None, relation="RPLC"):
    parent = f'<parentDocument><id root="2.999.7" extension="{replaces}"/></parentDocument>'
    header = f'<relatedDocument typeCode="{relation}">{parent}</relatedDocument>' if replaces else ""
    medicines = ("10160-0", cda_medicine("Methotrexate", f"<text>dose {own_id}</text>"))
    return ccd(("48765-2", cda_allergy(allergy, allergy)), medicines, own_id=own_id, header=header)


def wrapped(content):
    return json.dumps(letter(content)).encode()


FIRST = document(1, "Heparin")
SECOND = document(2, "Latex", replaces=1)
THIRD = document(3, "Egg", replaces=2)


@pytest.mark.parametrize("order", [1, -1])
async def test_a_document_is_superseded_until_its_replacement_is_withdrawn(town, order):
    records = [await town.ingest(wrapped(content)) for content in (FIRST, SECOND)[::order]][::order]
    statuses = {listed["id"]: listed["status"] for listed in (await town.resources("DocumentReference"))[0]}
    assert [statuses[IdKind.RECORD.id(record)] for record in records] == ["superseded", "current"]
    assert await town.search(ALLERGY) == ["Latex"]
    assert await town.search("MedicationStatement") == ["Methotrexate dose 2"]

    entry = RECORDS.get(town.chain.kept.state, records[1])
    await withdraw_record(town.north.ingest_components, records[1], entry, "Carla", is_misfiled=False)
    await town.settle()

    assert await town.search(ALLERGY) == ["Heparin"]


ARRIVALS = {
    "the link comes last": ([*map(wrapped, (FIRST, THIRD, SECOND))], ["Egg"]),
    "a file is replaced": ([FIRST, wrapped(SECOND)], ["Latex"]),
    "files replace": ([wrapped(FIRST), SECOND, THIRD], ["Egg"]),
    "an addendum": ([FIRST, wrapped(document(2, "Latex", 1, "APND"))], ["Heparin", "Latex"]),
    "a reused id": ([*map(wrapped, (FIRST, SECOND, document(1, "Egg")))], ["Egg", "Heparin", "Latex", "gap"]),
    "a circle": ([*map(wrapped, (document(1, "Egg", 2), SECOND))], ["Egg", "Latex", "gap"]),
}


@pytest.mark.parametrize("case", ARRIVALS)
async def test_only_a_clear_replacement_withdraws_facts(town, case):
    contents, allergies = ARRIVALS[case]
    for content in contents:
        await town.ingest(content)

    assert await town.search(ALLERGY) == allergies


@pytest.mark.parametrize("order", [1, -1])
async def test_an_excluded_fact_closes_a_replaced_document_that_states_it(town, order):
    await town.ingest(document(9, "Heparin"))
    allergy = await town.record_of(ALLERGY, "Heparin")
    replaced, _ = [await town.ingest(wrapped(content)) for content in (FIRST, SECOND)[::order]][::order]
    assert await town.can_read(replaced)

    town.exclude(records=(allergy,))

    assert not await town.can_read(replaced)


async def test_a_replacement_in_the_ehr_stays_when_the_replaced_document_is_deleted(town):
    ehr = town.town.ehr
    for name, content in (("d1", FIRST), ("d2", SECOND)):
        ehr.put(letter(content) | {"id": name, "subject": {"reference": "Patient/p1"}})
    await town.start(fhir=ehr.base)
    town.town.grant()
    await town.town.settle()
    await town.settle()
    assert await town.search(ALLERGY) == ["Latex"]

    ehr.delete("DocumentReference/d1")
    await town.town.refresh()
    await town.settle()

    assert await town.search(ALLERGY) == ["Latex"]


def in_ehr(name, content, **elements):
    return letter(content) | {"id": name, "subject": {"reference": "Patient/p1"}, **elements}


REPLACED = in_ehr("d1", FIRST)
REPLACEMENT = in_ehr("d2", SECOND, relatesTo=[{"code": "replaces", "target": {"reference": "DocumentReference/d1"}}])
IN_ERROR = {"status": "entered-in-error"}
LATER_CHANGES = {
    "the replaced one is deleted": (["d1"], ["Latex"]),
    "the replaced one is unlinked and deleted": ([in_ehr("d2", SECOND), "d1"], ["Latex"]),
    "the replaced one was an error": ([REPLACED | IN_ERROR], ["Latex"]),
    "the replacement is deleted": (["d2"], ["Heparin"]),
    "the replacement was an error": ([REPLACEMENT | IN_ERROR], ["Heparin"]),
    "only a superseded one is left": ([REPLACED | {"status": "superseded"}, "d2"], []),
    "both are deleted": (["d1", "d2"], []),
    "both are deleted, the newer first": (["d2", "d1"], []),
}
"""The EHR stores each resource, and deletes each id."""


@pytest.mark.parametrize("case", LATER_CHANGES)
async def test_of_two_related_documents_the_one_that_the_ehr_keeps_counts(town, case):
    changes, allergies = LATER_CHANGES[case]
    ehr = town.town.ehr
    ehr.put(REPLACED)
    await town.start(fhir=ehr.base)
    town.town.grant()
    await town.town.settle()

    for change in (REPLACEMENT, *changes):
        if isinstance(change, str):
            ehr.delete(f"DocumentReference/{change}")
        else:
            ehr.put(change)
        await town.town.refresh()
        await town.settle()

    assert await town.search(ALLERGY) == allergies
