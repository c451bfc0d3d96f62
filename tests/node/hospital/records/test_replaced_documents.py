"""A document replaces those that it names: in its C-CDA header, or in the DocumentReference around it."""

import json
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from unittest.mock import patch

import pytest
import trio
from msgspec.structs import replace

from caretrace.keys.keyfile import KEY_NAMES, create_key_file
from caretrace.protocol.ids import IdKind
from node.formats.conversion.sensitive_allergies import UNNAMED_SUBSTANCE
from node.hospital.ehr.fhir.inventories import ExportedResourceList
from node.hospital.records.corrections.withdrawal import withdraw_record
from node.hospital.records.store import record_identity
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_versions
from tests.support.api_server import operating, services_of
from tests.support.clinical_files import ccd, cda_allergy, cda_medicine, letter
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.mock_ehr import patient
from tests.support.operated_nodes import Operated, founded, status_of
from tests.support.two_ehrs import HIV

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
MOVED = {"subject": {"reference": "Patient/p2"}}
IN_ERROR = {"status": "entered-in-error"}
SUPERSEDED = {"status": "superseded"}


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


def replacing(*names):
    return {"relatesTo": [{"code": "replaces", "target": {"reference": f"DocumentReference/{name}"}} for name in names]}


def plain(name, *replaced, **elements):
    """A letter in plain text. Its description is its name."""
    text = letter(f"Letter {name}".encode(), contentType="text/plain")
    return in_ehr(name, b"") | text | {"description": name} | (replacing(*replaced) if replaced else {}) | elements


async def current_letters(town):
    found, _ = await town.resources("DocumentReference", filters={"status": "current"})
    return sorted(each["description"] for each in found if each.get("description", "").startswith("d"))


SUBSTANCES = ("Heparin", "Latex", "Egg", "Peanut", "Iodine", "Shrimp")


def expected_chart(documents):
    """The current letters and the allergies of the documents that the EHR has for her. Even numbers are C-CDAs."""
    own = {name: each for name, each in documents.items() if each["subject"] != MOVED["subject"]}
    own = {name: each for name, each in own.items() if each["status"] != "entered-in-error"}

    def later(name):
        direct = {other for other, each in own.items() if f"/{name}" in str(each.get("relatesTo"))}
        return direct.union(*map(later, direct))

    converted = {name for name in own if int(name[1]) % 2 == 0}
    letters = [name for name, each in own.items() if each["status"] == "current" and not later(name)]
    return sorted(letters), sorted(SUBSTANCES[int(name[1])] for name in converted if not later(name) & converted)


@pytest.mark.seeds(2)
async def test_the_chart_equals_the_ehrs_however_documents_are_replaced_split_joined_moved_and_deleted(town, seed):
    random = Random(seed)
    await start_sync(town, patient("p2", "4800", given="Ole"))
    documents = {}
    history = []
    for _ in range(12):
        for number in random.sample(range(len(SUBSTANCES)), random.randint(1, 3)):
            name = f"d{number}"
            fate = random.choice([{}] * 5 + [SUPERSEDED, SUPERSEDED, IN_ERROR, MOVED, None])
            replaced = [f"d{earlier}" for earlier in random.sample(range(number), min(number, random.randint(0, 2)))]
            history.append((name, replaced, fate))
            if fate is not None:
                content = {} if number % 2 else letter(document(number, SUBSTANCES[number]))
                documents[name] = plain(name, *replaced) | content | fate
                town.town.ehr.put(documents[name])
            elif documents.pop(name, None):
                town.town.ehr.delete(f"DocumentReference/{name}")
        await town.town.refresh()
        await town.settle()

        allergies = [found for found in await town.search(ALLERGY) if found != "gap"]
        assert (await current_letters(town), allergies) == expected_chart(documents), str(history)
        assert await town.town.problems() == []


async def test_a_superseded_documents_allergies_stay_marked_until_a_converted_one_replaces_it(town):
    await start_sync(town, REPLACED)

    await sync_change(town, REPLACED | SUPERSEDED)

    (allergy,), _ = await town.resources(ALLERGY)
    assert allergy["note"][0]["text"].startswith("From a replaced document")
    assert (await town.search(ALLERGY), await town.search("MedicationStatement")) == (["Heparin"], ["gap"])
    await sync_change(town, in_ehr("d2", document(2, "Latex")) | replacing("d1"))
    assert (await town.search(ALLERGY), await town.search("MedicationStatement")) == (
        ["Latex"],
        ["Methotrexate dose 2"],
    )


async def test_documents_that_replace_each_other_both_stay(town):
    await start_sync(town, plain("d1", "d2"))

    await sync_change(town, plain("d2", "d1"))

    assert await current_letters(town) == ["d1", "d2"]


@pytest.mark.parametrize("withdrawn_by", ["staff", "an export"])
async def test_a_document_counts_again_when_its_replacement_is_withdrawn(town, withdrawn_by):
    await import_export(town, stamped(REPLACED, 1), stamped(REPLACEMENT, 2))
    assert await town.search(ALLERGY) == ["Latex"]

    if withdrawn_by == "staff":
        record = await town.town.record_of(REPLACEMENT)
        entry = RECORDS.get(town.chain.kept.state, record)
        await withdraw_record(town.north.ingest_components, record, entry, "Carla", is_misfiled=False)
        await town.settle()
    else:
        await import_export(town, stamped(REPLACEMENT | IN_ERROR, 3))

    assert (await town.search(ALLERGY), await town.town.problems()) == (["Heparin"], [])


async def test_an_exclusion_covers_the_replacement_and_its_facts(town):
    await start_sync(town, REPLACED)
    town.exclude(records=(await town.town.record_of(REPLACED),))

    await sync_change(town, REPLACEMENT)

    assert not await town.can_read(await town.town.record_of(REPLACEMENT))
    assert (await town.search(ALLERGY), await town.town.problems()) == ([], [])


async def keep_private(town, topic):
    town.exclude(tags=((await town.north.label_tags.for_rule(PIA.key, topic)).tag,))


@pytest.mark.parametrize("order", [1, -1])
async def test_a_replacement_inherits_a_label_in_either_order(town, order):
    first, second = (plain("d1", meta=HIV), plain("d2", "d1"))[::order]
    await start_sync(town, first, plain("d3"))
    await keep_private(town, "HIV")

    await sync_change(town, second)

    assert await current_letters(town) == ["d3"]


async def test_an_inherited_guess_closes_the_replacement_but_not_its_allergy(town):
    await start_sync(town)
    await keep_private(town, "HIV")
    town.town.ehr.put(in_ehr("d1", FIRST.replace(b"dose 1", b"for HIV infection")))

    await sync_change(town, REPLACEMENT)

    assert not await town.can_read(await town.town.record_of(REPLACEMENT))
    assert await town.search(ALLERGY) == ["Latex"]


@pytest.mark.parametrize(("stated", "allergies"), [({}, ["Latex"]), ({"meta": HIV}, [UNNAMED_SUBSTANCE])])
async def test_only_a_stated_label_of_a_plain_letter_closes_its_replacements_allergy(town, stated, allergies):
    await start_sync(town, plain("d0", description="HIV infection") | stated, plain("d1", "d0"))
    await keep_private(town, "HIV")

    await sync_change(town, REPLACEMENT)

    assert not await town.can_read(await town.town.record_of(REPLACEMENT))
    assert await town.search(ALLERGY) == allergies


async def test_an_erased_document_does_not_come_back_as_its_replacement(town):
    await start_sync(town, plain("d1"))
    await town.erase(await town.town.record_of(plain("d1")))

    await sync_change(town, plain("d2", "d1"))

    assert (await current_letters(town), await town.town.problems()) == ([], [])


async def test_a_document_that_moves_to_another_patient_is_closed_and_its_replacement_stays(town):
    await start_sync(town, REPLACED, REPLACEMENT, patient("p2", "4800", given="Ole"))

    await sync_change(town, REPLACED | MOVED)

    versions = load_versions(town.chain.kept.state, await town.town.record_of(REPLACED))
    assert not any([await town.can_read(version) for version in versions])
    assert await town.search(ALLERGY) == ["Latex"]


async def share_one_record(town):
    """Store a letter and its two replacements as versions of one record, as release 0.11.1 did. Return these."""
    await start_sync(town, plain("d1"), patient("p2", "4800", given="Ole"))
    with patch.object(record_identity, "DOCUMENT", "no type"):
        await sync_change(town, plain("d2", "d1"))
        await sync_change(town, plain("d3", "d1"))
    progress = town.town.source.progress
    await progress.store_copies(PIA.key, replace(await progress.copies(PIA.key), sharing_documents=None))
    versions = load_versions(town.chain.kept.state, await town.town.record_of(plain("d1")))
    assert len(versions) == 3
    return versions


@pytest.mark.parametrize(
    ("before", "letters"),
    [
        ("nothing", ["d2", "d3"]),
        ("deleted", ["d2"]),
        ("excluded", []),
        ("one version erased", ["d3"]),
        ("withdrawn", []),
    ],
)
async def test_the_next_sync_separates_a_shared_record_and_keeps_what_people_have_decided(town, before, letters):
    first, second, _ = await share_one_record(town)
    if before == "deleted":
        town.town.ehr.delete("DocumentReference/d3")
    elif before == "excluded":
        town.exclude(records=(first,))
    elif before == "one version erased":
        await town.erase(second)
    elif before == "withdrawn":
        entry = RECORDS.get(town.chain.kept.state, first)
        await withdraw_record(town.north.ingest_components, first, entry, "Carla", is_misfiled=False)

    await town.town.refresh()
    assert await current_letters(town) == letters

    await sync_change(town, plain("d2", "d1", docStatus="final"))
    assert (await current_letters(town), await town.town.problems()) == (letters, [])


@pytest.mark.parametrize("is_separated", [True, False])
async def test_a_move_also_closes_a_documents_version_in_a_shared_record(town, is_separated):
    versions = await share_one_record(town)
    if is_separated:
        await town.town.refresh()

    await sync_change(town, plain("d1") | MOVED)

    assert [await town.can_read(version) for version in versions] == [False, True, True]
    assert await current_letters(town) == ["d2", "d3"]


@asynccontextmanager
async def pias_commands(town, name):
    """Yield a function that runs a command of ``caretrace record`` at a hospital."""
    node = getattr(town.town, name)
    (node.folder / "run").mkdir(exist_ok=True)
    (node.folder / "config.toml").write_text(f'name = "{name}"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\n')
    network = Operated(node.folder, town.chain, node.folder, [])
    (node.folder / "wallet").mkdir(mode=0o700)
    secrets = dict.fromkeys(KEY_NAMES["patient"], PIA.seed)
    create_key_file(node.folder / "wallet" / "pia.key", "patient", secrets, None)

    async def run(command, record):
        arguments = ("record", command, IdKind.RECORD.id(record), "--home", str(node.folder))
        result = await trio.to_thread.run_sync(network.run, *arguments)
        assert result.exit_code == 0, result.output
        await town.settle()
        return result.output

    services = services_of(
        node, town.chain, status=partial(status_of, town.chain, name), genesis_file=founded(town.chain)
    )
    async with operating(services, node.folder / "run" / "node.sock"):
        yield run


@pytest.mark.parametrize(("erased", "letters"), [("d1", ["d2", "d3"]), ("d2", ["d3"])])
async def test_an_erasure_also_destroys_a_documents_version_in_the_record_that_it_has_shared(town, erased, letters):
    versions = await share_one_record(town)
    await town.town.refresh()
    kept = [name != erased for name in ("d1", "d2", "d3")]

    async with pias_commands(town, "north") as run:
        assert "older record" not in await run("erase", await town.town.record_of(plain(erased)))

    assert [*map(town.north.data_keys.has, versions)] == [await town.can_read(each) for each in versions] == kept
    for name in ("d2", "d3"):
        await sync_change(town, plain(name, "d1", description=f"{name} corrected"))
    assert await current_letters(town) == [f"{name} corrected" for name in letters]


async def test_an_erasure_at_another_hospital_closes_that_version_and_leads_to_its_destruction(town):
    versions = await share_one_record(town)
    await town.town.refresh()
    record = await town.town.record_of(plain("d2"))

    async with pias_commands(town, "south") as at_south, pias_commands(town, "north") as at_north:
        assert "Only north can tell" in await at_south("erase", record)
        assert [await town.can_read(version) for version in versions] == [True, False, True]
        assert f"record erase {IdKind.RECORD.id(versions[1])} --only" in await at_north("erasure", record)
        await at_north("erase", record)
        assert "older record" not in await at_north("erasure", record)

    assert [*map(town.north.data_keys.has, versions)] == [True, False, True]
