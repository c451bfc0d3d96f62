"""A C-CDA replaces the one that it names, even if the DocumentReferences around them say nothing of that."""

import json

import pytest

from caretrace.protocol.ids import IdKind
from node.hospital.ehr.fhir.inventories import ExportedResourceList
from node.hospital.ehr.progress import SyncedResourceIndex
from node.hospital.records.corrections.withdrawal import withdraw_record
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_versions
from tests.support.clinical_files import ccd, cda_allergy, cda_medicine, letter
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.mock_ehr import entry as ehr_entry
from tests.support.mock_ehr import patient
from tests.support.small_ledger import Actor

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
LAST = in_ehr("d3", THIRD, relatesTo=[{"code": "replaces", "target": {"reference": "DocumentReference/d2"}}])
TOUCHED = {"description": "Letter"}
MOVED = {"subject": {"reference": "Patient/p2"}}
IN_ERROR = {"status": "entered-in-error"}
LATER_CHANGES = {
    "the replaced one is deleted": (["d1"], ["Latex"]),
    "the replaced one is unlinked and deleted": ([in_ehr("d2", SECOND), "d1"], ["Latex"]),
    "the replaced one was an error": ([REPLACED | IN_ERROR], ["Latex"]),
    "the replacement is deleted": (["d2"], ["Heparin"]),
    "the replacement was an error": ([REPLACEMENT | IN_ERROR], ["Heparin"]),
    "only a superseded one is left": ([REPLACED | {"status": "superseded"}, "d2"], []),
    "a superseded one is current again": ([REPLACED | {"status": "superseded"}, "d2", REPLACED], ["Heparin"]),
    "a second replacement is deleted": ([LAST, "d3"], ["Latex"]),
    "a replaced replacement is superseded": ([LAST, REPLACEMENT | {"status": "superseded"}], ["Egg"]),
    "the first of three is edited": ([LAST, REPLACED | TOUCHED], ["Egg"]),
    "two replacements are deleted": ([LAST, "d2", "d3"], ["Heparin"]),
    "both are deleted": (["d1", "d2"], []),
    "both are deleted, the newer first": (["d2", "d1"], []),
}
"""The EHR stores each resource, and deletes each id."""


def stamped(resource, month):
    return resource | {"meta": {"lastUpdated": f"2026-{month:02}-01T00:00:00Z", "versionId": str(month)}}


async def start_sync(town, *resources):
    town.town.ehr.put(*resources)
    await town.start(fhir=town.town.ehr.base)
    town.town.grant()
    await town.town.settle()
    await town.settle()


async def sync_change(town, change):
    if isinstance(change, str):
        town.town.ehr.delete(f"DocumentReference/{change}")
    else:
        town.town.ehr.put(change)
    await town.town.refresh()
    await town.settle()


async def import_export(town, *resources, missing=""):
    inventory = ExportedResourceList(time_ms=1, covered=[ALLERGY, "DocumentReference"], missing=missing)
    contents = {f"DocumentReference/{each['id']}": json.dumps(each).encode() for each in resources}
    stated = json.dumps(patient("p1", "4711")).encode()
    await town.town.source.exports.import_patient("Patient/p1", stated, contents, inventory, registers=False)
    await town.settle()


async def is_a_document_reported_missing(town):
    _, outcomes = await town.resources("DocumentReference")
    return any("DocumentReference" in issue["diagnostics"] for each in outcomes for issue in each["issue"])


@pytest.mark.parametrize("has_meta", [False, True])
@pytest.mark.parametrize("case", LATER_CHANGES)
async def test_of_two_related_documents_the_one_that_the_ehr_keeps_counts(town, case, has_meta):
    changes, allergies = LATER_CHANGES[case]
    await start_sync(town, stamped(REPLACED, 1) if has_meta else REPLACED)

    for month, change in enumerate((REPLACEMENT, *changes), 2):
        await sync_change(town, stamped(change, month) if has_meta and isinstance(change, dict) else change)

    assert await town.search(ALLERGY) == allergies
    assert await town.town.problems() == []


async def test_a_document_that_came_after_its_replacement_counts_when_that_is_deleted(town):
    await start_sync(town, stamped(REPLACEMENT, 2))
    await sync_change(town, stamped(REPLACED, 1))
    assert await town.search(ALLERGY) == ["Latex"]

    await sync_change(town, "d2")

    assert await town.search(ALLERGY) == ["Heparin"]


@pytest.mark.parametrize("documents", [(REPLACED, REPLACEMENT), (REPLACED, REPLACEMENT, LAST)], ids=len)
async def test_a_withdrawal_by_staff_does_not_bring_back_what_the_ehr_has_replaced(town, documents):
    await start_sync(town)
    for month, each in enumerate(documents, 1):
        await sync_change(town, stamped(each, month))
    record = await town.town.record_of(REPLACEMENT)
    entry = RECORDS.get(town.chain.kept.state, record)
    await withdraw_record(town.north.ingest_components, record, entry, "Carla", is_misfiled=False)

    await sync_change(town, stamped(documents[-2] | TOUCHED, 4))

    assert await town.search(ALLERGY) == []


@pytest.mark.parametrize(("moved", "left"), [(REPLACED, "Latex"), (REPLACEMENT, "Heparin")], ids=["d1", "d2"])
async def test_a_document_that_moves_to_another_patient_is_closed_and_the_related_one_counts(town, moved, left):
    await start_sync(town, stamped(REPLACED, 1), patient("p2", "4800", given="Ole"))
    facts = {"Heparin": await town.record_of(ALLERGY, "Heparin")}
    await sync_change(town, stamped(REPLACEMENT, 2))
    facts["Latex"] = await town.record_of(ALLERGY, "Latex")
    del facts[left]

    await sync_change(town, stamped(moved | MOVED, 3))

    assert await town.search(ALLERGY) == [left]
    state = town.chain.kept.state
    versions = load_versions(state, await town.town.record_of(REPLACED))
    assert [await town.can_read(each) for each in versions] == [False, False, False, True]
    for version in load_versions(state, *facts.values()):
        assert not (await town.town.gateway.send("ito", "GET", f"/{ALLERGY}/{IdKind.RECORD.id(version)}")).is_success

    content = (FIRST if moved is REPLACED else SECOND).replace(b"4711", b"4800")
    town.town.ehr.put(stamped(moved | letter(content) | {"id": moved["id"]} | MOVED, 4))
    ole = Actor("ole")
    await town.town.link(ole, "4800")
    town.town.grant(ole)
    await town.town.settle()
    await town.settle()
    assert await town.town.problems() == []
    assert await town.search(ALLERGY, ole.key) == [*facts]
    assert await town.search(ALLERGY) == [left]


async def test_confirming_a_move_late_spares_the_document_that_has_stayed(town):
    await start_sync(town, REPLACED, patient("p2", "4800", given="Ole"))
    await sync_change(town, REPLACEMENT)
    record = IdKind.RECORD.id(await town.town.record_of(REPLACED))
    town.town.ehr.put(REPLACEMENT | in_ehr("d2", SECOND.replace(b"4711", b"4800")) | MOVED)
    ole = Actor("ole")
    await town.town.link(ole, "4800")
    town.town.grant(ole)
    await town.town.settle()
    await town.town.source.request_sync(PIA.key, {})
    await town.town.settle()
    assert await town.town.problems() == [("DocumentReference/d2", "record.unclear")]

    await town.town.source.request_sync(ole.key, {"DocumentReference/d2": record})
    await town.town.settle()
    await town.settle()

    assert await town.search(ALLERGY, ole.key) == ["Latex"]
    assert await town.search(ALLERGY) == ["Heparin"]


@pytest.mark.parametrize(
    ("state", "readable", "allergies"),
    [("open", [3], {"Heparin"}), ("blocked", [], set()), ("blocked and corrected", [4], {"Egg"})],
)
async def test_confirming_the_move_of_a_deleted_document_only_closes_its_versions(town, state, readable, allergies):
    await start_sync(town, REPLACED, patient("p2", "4800", given="Ole"))
    await sync_change(town, REPLACEMENT)
    await sync_change(town, "d2")
    record = await town.town.record_of(REPLACED)
    versions = load_versions(town.chain.kept.state, record)
    if "blocked" in state:
        await town.north.chart_holds.mark_misfiled(versions, len(versions), None)
    if "corrected" in state:
        await sync_change(town, in_ehr("d1", document(1, "Egg")))
    ole = Actor("ole")
    await town.town.link(ole, "4800")
    town.town.grant(ole)
    await town.town.settle()

    town.town.ehr.put(REPLACEMENT | in_ehr("d2", SECOND.replace(b"4711", b"4800")) | MOVED)
    await town.town.source.request_sync(ole.key, {"DocumentReference/d2": IdKind.RECORD.id(record)})
    await town.town.settle()
    await town.settle()

    versions = load_versions(town.chain.kept.state, record)
    assert [place for place, each in enumerate(versions) if await town.can_read(each)] == readable
    assert {*await town.search(ALLERGY)} - {"gap"} == allergies


@pytest.mark.parametrize("is_whole", [True, False], ids=["whole export", "export of changes"])
@pytest.mark.parametrize("fate", ["deleted", "entered-in-error"])
async def test_staff_decide_whether_an_exported_document_outlasts_its_replacement(town, fate, is_whole):
    replaced = stamped(REPLACED, 1)
    await import_export(town, replaced)
    await import_export(town, replaced, stamped(REPLACEMENT, 2))

    unchanged = [replaced] if is_whole else []
    if fate == "deleted":
        await town.town.source.exports.delete(["DocumentReference/d2"], "")
        await import_export(town, *unchanged)
    else:
        await import_export(town, *unchanged, stamped(REPLACEMENT | IN_ERROR, 3))

    assert await town.town.problems() == [("DocumentReference/d1", "record.unclear")]
    assert await town.search(ALLERGY) == []
    assert await is_a_document_reported_missing(town)
    record = IdKind.RECORD.id(await town.town.record_of(REPLACED))
    await town.town.source.request_sync(PIA.key, {"DocumentReference/d1": record})
    await import_export(town, replaced)
    assert await town.town.problems() == []
    assert await town.search(ALLERGY) == ["Heparin"]
    assert not await is_a_document_reported_missing(town)


@pytest.mark.parametrize("fate", ["deleted", "entered-in-error", "superseded", "missing"])
async def test_the_question_about_a_replaced_document_ends_when_an_export_ends_that_one_too(town, fate):
    exports = town.town.source.exports
    await import_export(town, stamped(REPLACED, 1))
    await import_export(town, stamped(REPLACEMENT, 2))
    await exports.delete(["DocumentReference/d2"], "")
    assert await town.town.problems() == [("DocumentReference/d1", "record.unclear")]

    if fate == "deleted":
        await exports.delete(["DocumentReference/d1"], "")
    elif fate == "missing":
        await import_export(town, missing="withdraw")
    else:
        await import_export(town, stamped(REPLACED | {"status": fate}, 3))

    assert await town.town.problems() == []


@pytest.mark.parametrize("status", ["superseded", "entered-in-error"])
async def test_the_question_about_a_document_that_is_current_again_outlasts_other_exports(town, status):
    exports = ([REPLACED], [REPLACEMENT], [REPLACED | {"status": status}], [REPLACEMENT | IN_ERROR], [REPLACED], [])

    for month, resources in enumerate(exports, 1):
        await import_export(town, *(stamped(each, month) for each in resources))

    assert await town.town.problems() == [("DocumentReference/d1", "record.unclear")]
    assert await is_a_document_reported_missing(town)


ANOTHER_REPLACEMENT = REPLACEMENT | in_ehr("d3", document(3, "Egg", replaces=1))
CLEAR_EXPORTS = {
    "it was superseded": ([[REPLACED | {"status": "superseded"}], [REPLACEMENT | IN_ERROR]], []),
    "another replaces it at once": ([[REPLACEMENT | IN_ERROR, ANOTHER_REPLACEMENT]], ["Egg"]),
    "another replaces it later": ([[REPLACEMENT | IN_ERROR], [ANOTHER_REPLACEMENT]], ["Egg"]),
    "another follows a whole export": ([[REPLACED, REPLACEMENT | IN_ERROR], [ANOTHER_REPLACEMENT]], ["Egg"]),
    "a whole export has another": ([[REPLACEMENT | IN_ERROR], [REPLACED, ANOTHER_REPLACEMENT]], ["Egg"]),
}


@pytest.mark.parametrize("case", CLEAR_EXPORTS)
async def test_exports_leave_no_question_about_a_replaced_document_that_cannot_count(town, case):
    exports, allergies = CLEAR_EXPORTS[case]

    for month, resources in enumerate(([REPLACED], [REPLACEMENT], *exports), 1):
        await import_export(town, *(stamped(each, month) for each in resources))

    assert await town.town.problems() == []
    assert await town.search(ALLERGY) == allergies


async def test_a_search_counts_the_document_that_an_export_has_left_unclear(town):
    await start_sync(town, REPLACED)
    await sync_change(town, REPLACEMENT)
    await town.town.source.exports.delete(["DocumentReference/d2"], "")
    await import_export(town, REPLACED)

    await sync_change(town, "d2")

    assert await town.search(ALLERGY) == ["Heparin"]
    assert await town.town.problems() == []


async def test_withdrawals_do_not_each_scan_the_index_of_the_chart(town, monkeypatch):
    results = [ehr_entry("Observation", f"o{number}", f"Test {number}") for number in range(10)]
    await start_sync(town, *results)
    scans = []
    scan = SyncedResourceIndex.current_names_of
    monkeypatch.setattr(SyncedResourceIndex, "current_names_of", lambda *given: scans.append(given[1]) or scan(*given))
    town.town.ehr.put(*(each | IN_ERROR for each in results[:5]))
    for each in results[5:]:
        town.town.ehr.delete(f"Observation/{each['id']}")

    await town.town.refresh()

    assert await town.search("Observation") == []
    assert len(scans) == 2
