"""What the EHR has sent in the minutes that a reopening drops is copied again."""

import pytest

from node.ledger.contracts.signers import is_unclaimed_patient
from tests.support.dropped_blocks import dropped_afterwards, rewind
from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.fixtures.merges_fixtures import ALLERGY
from tests.support.mock_ehr import SYSTEM, entry, patient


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


async def admit(town, visit):
    segments = (
        f"MSH|^~\\&|EHR|NORTH|CARETRACE|NORTH|20261201120000||ADT^A01|MSG-{visit}|P|2.5.1",
        "PID|1||5007^^^NORTH&2.999.1&ISO^MR||Berg^Una||19510209|F",
        f"PV1|1|I{'|' * 17}{visit}",
    )
    assert b"MSA|AA" in await town.source.admissions.handle_message("\r".join(segments).encode())


@pytest.mark.parametrize("is_rewound", [True, False], ids=["after the reopening", "at the next admission"])
async def test_a_dropped_unclaimed_chart_is_registered_again(tmp_path, is_rewound):
    async with ehr_town(tmp_path) as town:
        town.start(registers=True)
        town.vote_for_treatments()
        town.ehr.put(patient("p7", "5007", "Berg", "Una"), entry(ALLERGY, "a7", "Latex", of="p7"))
        with dropped_afterwards(town.chain, outage_s=1):
            await admit(town, "V1")
            await town.settle()
            await town.north.uploads.registrations.step()
        town.start(registers=True)

        await (rewind(town.north) if is_rewound else admit(town, "V2"))
        await town.settle()

        chart = town.north.mrn_index.owner(f"{SYSTEM}|5007")
        assert is_unclaimed_patient(town.chain.kept.state, chart)
