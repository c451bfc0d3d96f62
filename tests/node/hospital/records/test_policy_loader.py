"""A loaded policy is outdated by the erasure of what its record repeats, before the store knows of that."""

import pytest
from msgspec.structs import replace

from caretrace.protocol.record import RequestErasure
from node.hospital.records.release.policy_loader import PolicyLoader
from node.hospital.records.store.derivation_table import DerivationTable
from tests.support.clinical_files import oru
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA


@pytest.mark.parametrize(
    ("loaded", "erased", "is_current"),
    [("message", "potassium", False), ("potassium", "message", False), ("potassium", "sodium", True)],
)
async def test_only_the_erasure_of_a_part_or_an_original_outdates_a_policy(tmp_path, loaded, erased, is_current):
    async with converting_town(tmp_path) as town:
        records = {
            "message": await town.ingest(oru(("K", 4, "F"), ("Na", 140, "F"))),
            "potassium": await town.record_of("Observation", "K 4"),
            "sodium": await town.record_of("Observation", "Na 140"),
        }
        north = town.north
        loader = PolicyLoader(north.context, north.held_records.data_keys, north.release_policies)
        with loader.loading():
            loader.load(records[loaded])

        assert town.chain.do("record.request_erasure", RequestErasure(records[erased]), [PIA]).code == "ok"

        assert await loader.is_current() is is_current


async def test_the_erasure_of_any_fact_outdates_the_policy_of_an_original_that_awaits_its_conversion(tmp_path):
    async with converting_town(tmp_path) as town:
        await town.ingest(oru(("K", 4, "F")))
        potassium = await town.record_of("Observation", "K 4")
        waiting = await town.ingest(oru(("Na", 140, "F")))
        north = town.north
        table = DerivationTable(north.held_records.data_keys)
        table.store_original(waiting, replace(table.find_original(waiting), is_done=False))
        loader = PolicyLoader(north.context, north.held_records.data_keys, north.release_policies)
        with loader.loading():
            loader.load(waiting)

        assert town.chain.do("record.request_erasure", RequestErasure(potassium), [PIA]).code == "ok"

        assert not await loader.is_current()
