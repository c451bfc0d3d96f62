"""Nothing is copied from the EHR into a file that its patient has closed, or that is frozen."""

from caretrace.protocol.consent import CLOSING, EndExclusion, Exclude
from caretrace.protocol.transaction import derived_id
from node.hospital.ehr.gap_messages import SyncCoverageQuery
from node.hospital.people.mrn_index import ChangeAttribution
from node.ledger.contracts.entries import PEOPLE
from tests.support.ehr_network import ehr_town
from tests.support.fhir_gateways import PIA
from tests.support.mock_ehr import entry


async def test_a_closed_file_gets_no_copies_until_its_patient_opens_it(tmp_path):
    async with ehr_town(tmp_path) as town:
        town.ehr.put(entry("AllergyIntolerance", "a1", "Penicillin"))
        closing = derived_id(town.chain.do("consent.exclude", Exclude(CLOSING, True), [PIA]).id)
        town.grant()
        await town.settle()
        assert PEOPLE.get(town.chain.kept.state, PIA.key).newest_record is None

        town.chain.do("consent.end_exclusion", EndExclusion(closing), [PIA])
        town.grant()
        await town.settle()
        assert PEOPLE.get(town.chain.kept.state, PIA.key).newest_record is not None


async def test_a_frozen_file_gets_no_copies_and_says_so(tmp_path):
    async with ehr_town(tmp_path) as town:
        town.ehr.put(entry("Condition", "c1", "Depression"))
        await town.north.chart_holds.freeze(PIA.key, ChangeAttribution(0, "Carla", "claim in doubt"))

        gaps, _ = await town.north.chart_gaps.find(PIA.key, SyncCoverageQuery(is_own=True))
        await town.settle()

        assert [each.cause for each in gaps] == ["identity"]
        assert PEOPLE.get(town.chain.kept.state, PIA.key).newest_record is None
