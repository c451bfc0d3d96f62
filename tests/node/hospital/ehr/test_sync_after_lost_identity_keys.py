"""A record that has lost its facts or its content still follows its entry in the EHR."""

from node.hospital.records.store.identity_index import FACTS
from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.merges_fixtures import ALLERGY, PENICILLIN, served
from tests.support.hospitals import change_record
from tests.support.mock_ehr import entry


async def test_a_correction_replaces_a_record_that_has_lost_its_facts(tmp_path):
    async with ehr_town(tmp_path) as town, with_gateway(town):
        town.ehr.put(PENICILLIN)
        town.grant()
        await town.settle()
        FACTS.open(town.north.data_keys).erase(await town.record_of(PENICILLIN))
        town.north.known.drop_indexes()

        town.ehr.put(entry(ALLERGY, "a1", "Latex"))
        await town.refresh()

        assert await served(town) == (["Latex"], False)


async def test_an_operators_pull_copies_an_unchanged_entry_again_if_its_record_is_damaged(tmp_path):
    async with ehr_town(tmp_path) as town, with_gateway(town):
        town.ehr.put(allergy := entry(ALLERGY, "a1", "Latex"), entry(ALLERGY, "a2", "Iodine"))
        town.grant()
        await town.settle()
        change_record(town.north, await town.record_of(allergy))
        while_damaged = await served(town)

        await town.source.request_sync(PIA.key, {})
        await town.settle()

        assert (while_damaged, await served(town)) == ((["Iodine"], True), (["Iodine", "Latex"], False))
