"""The hospital knows of a death as its EHR does, so that the chart's banner can say it."""

from node.formats.fhir.patient_matching import demographics_of
from tests.support.ehr_network import ehr_town
from tests.support.fhir_gateways import PIA
from tests.support.mock_ehr import SYSTEM, patient


async def test_a_death_follows_the_ehr_and_so_does_its_correction(tmp_path):
    pia = patient("p1", "4711")
    deaths = []
    async with ehr_town(tmp_path) as town:
        town.start(searches=("AllergyIntolerance",))
        names = town.north.patient_search.names
        names.learn(PIA.key, [f"{SYSTEM}|4711"], demographics_of([pia]))
        town.grant()
        for said in ({}, {"deceasedDateTime": "2026-03-04T05:00:00Z"}, {}):
            town.ehr.put(pia | said)
            await town.refresh()
            deaths.append(names.by_did(PIA.key).person.death)

    assert deaths == ["", "2026-03-04", "no"]
