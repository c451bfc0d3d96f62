"""A record that has lost its facts or its content still follows its entry in the EHR."""

import pytest

from caretrace.protocol.consent import Provision
from caretrace.protocol.record import HoldRecord
from node.hospital.records.store.identity_index import FACTS
from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.merges_fixtures import ALLERGY, PENICILLIN, served
from tests.support.hospitals import change_record
from tests.support.mock_ehr import entry
from tests.support.small_ledger import service


async def test_a_correction_replaces_a_record_that_has_lost_its_facts(tmp_path):
    async with ehr_town(tmp_path, searches=(ALLERGY,)) as town, with_gateway(town):
        town.ehr.put(PENICILLIN)
        town.grant()
        await town.settle()
        FACTS.open(town.north.data_keys).erase(await town.record_of(PENICILLIN))
        town.north.fact_store.drop_indexes()

        town.ehr.put(entry(ALLERGY, "a1", "Latex"))
        await town.refresh()

        assert await served(town) == (["Latex"], False)


async def test_an_operators_pull_copies_an_unchanged_entry_again_if_its_record_is_damaged(tmp_path):
    async with ehr_town(tmp_path, searches=(ALLERGY,)) as town, with_gateway(town):
        town.ehr.put(allergy := entry(ALLERGY, "a1", "Latex"), entry(ALLERGY, "a2", "Iodine"))
        town.grant()
        await town.settle()
        change_record(town.north, await town.record_of(allergy))
        while_damaged = await served(town)

        await town.source.request_sync(PIA.key, {})
        await town.settle()

        assert (while_damaged, await served(town)) == ((["Iodine"], True), (["Iodine", "Latex"], False))


async def fetch_copy(node, record):
    while not node.data_keys.has(record):
        await node.record_copies.fetch(record)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "is_synced_first", "expected"),
    [
        ("moved", False, ([], False)),
        ("moved", True, ([], False)),
        ("deleted", False, ([], False)),
        ("corrected", False, (["Iodine"], False)),
        ("none", False, (["Latex"], False)),
        ("unknown", False, (["Latex"], True)),
    ],
)
async def test_a_record_that_is_fetched_back_after_a_restore_follows_the_ehr(
    tmp_path, change, is_synced_first, expected
):
    async with ehr_town(tmp_path, searches=(ALLERGY,)) as town, with_gateway(town):
        town.grant()
        town.chain.grant(PIA, Provision(effect="permit", members=("south",), actions=("share",), purposes=("TREAT",)))
        await town.settle()
        with town.losing():
            town.ehr.put(allergy := entry(ALLERGY, "a1", "Latex"))
            await town.refresh()
            record = await town.record_of(allergy)
            assert town.chain.do("record.hold", HoldRecord(record), [service("south")], "south").code == "ok"
            await fetch_copy(town.south, record)
        town.start(searches=(ALLERGY,))
        match change:
            case "moved":
                town.ehr.put(entry(ALLERGY, "a1", "Latex", of="p2"))
            case "deleted":
                town.ehr.delete(f"{ALLERGY}/a1")
            case "corrected":
                town.ehr.put(entry(ALLERGY, "a1", "Iodine"))
            case "unknown":
                del town.ehr.resources[f"{ALLERGY}/a1"]
        if is_synced_first:
            await town.refresh()
            assert [code for _, code in await town.problems()] == ["source.lost_original"]

        await fetch_copy(town.north, record)
        await town.refresh()

        assert await served(town) == expected
