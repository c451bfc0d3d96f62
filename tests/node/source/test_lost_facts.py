"""A record whose facts were read from its content again still follows its entry in the EHR."""

from node.records.fact_index import FACTS
from tests.node.source.test_merges import ALLERGY, PENICILLIN, served
from tests.support.ehr_town import ehr_town, with_gateway
from tests.support.mock_ehr import entry


async def test_a_correction_replaces_a_record_that_has_lost_its_facts(tmp_path):
    async with ehr_town(tmp_path) as town, with_gateway(town):
        town.ehr.put(PENICILLIN)
        town.grant()
        await town.settle()
        town.north.data_keys.forget_known(FACTS + await town.record_of(PENICILLIN))
        town.north.known.read_again()

        town.ehr.put(entry(ALLERGY, "a1", "Latex"))
        await town.refresh()

        assert await served(town) == (["Latex"], False)
