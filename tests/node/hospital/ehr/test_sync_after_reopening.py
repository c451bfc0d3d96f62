"""What the EHR has sent in the minutes that a reopening drops is copied again."""

import pytest

from tests.support.dropped_blocks import dropped_afterwards, rewind
from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.fixtures.merges_fixtures import ALLERGY
from tests.support.mock_ehr import entry


@pytest.mark.parametrize("is_restored", [True, False], ids=["restored home", "only the ledger was lost"])
async def test_a_dropped_addition_correction_and_deletion_are_repeated(tmp_path, is_restored):
    async with ehr_town(tmp_path) as town:
        town.ehr.put(entry(ALLERGY, "a1", "Latex"), entry(ALLERGY, "a2", "Iodine"), entry(ALLERGY, "a3", "Egg"))
        town.grant()
        await town.settle()
        with dropped_afterwards(town.chain, outage_s=1):
            town.ehr.put(entry(ALLERGY, "a2", "Penicillin"), entry(ALLERGY, "a4", "Cefazolin"))
            town.ehr.delete(f"{ALLERGY}/a3")
            await town.refresh()
            await town.north.uploads.registrations.step()
        if is_restored:
            town.north.fact_store.drop_indexes()
        town.start()

        await rewind(town.north)
        await town.settle()

        async with with_gateway(town):
            assert await town.texts(ALLERGY) == ["Cefazolin", "Latex", "Penicillin"]
            trail = await town.gateway.ask("ito", "GET", "/AuditEvent")
        assert "may be missing" in trail["meta"]["tag"][-1]["display"]
