"""Protocol version 9 at a hospital: genetic records in an emergency, and the consents of a former guardian."""

from functools import partial

import pytest

from caretrace.client.access_limits import GENETICS_CLOSED
from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Grant, Revoke
from caretrace.protocol.members import Upgrade, VoteOn, proposal_call
from caretrace.protocol.people import AppointGuardian, EndGuardianship
from caretrace.protocol.transaction import derived_id
from node.formats.fhir.elements import URI_SYSTEM
from tests.support.clinical_files import oru
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA, PresentChain
from tests.support.governance_ledger import organisation
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.two_ehrs import in_region

pytestmark = pytest.mark.slow


@pytest.fixture
def version_8(monkeypatch):
    monkeypatch.setattr("tests.support.ehr_network.PresentChain", partial(PresentChain, version=8))


def vote_for_version_9(chain):
    at_ms = (chain.wall_ms() // 60_000 + 2) * 60_000
    change = proposal_call(Upgrade(9, at_ms).proposed_by("east"), None)
    proposal = derived_id(chain.do("network.propose", change, [organisation("east")], "east").id)
    for member in ("north", "south"):
        assert chain.do("network.vote", VoteOn(proposal, True), [organisation(member)], member).code == "ok"
    chain.time_ms = at_ms
    chain.order()


async def genetic_result(town):
    await town.ingest(oru(("RYR1 gene mutation analysis", 1, "F")))
    assert town.chain.do("consent.revoke", Revoke(town.consent), [PIA]).code == "ok"


@pytest.mark.usefixtures("version_8")
async def test_before_the_vote_each_search_of_an_emergency_says_that_genetic_records_stay_closed(tmp_path):
    async with converting_town(tmp_path) as town:
        await genetic_result(town)
        await town.town.open_emergency()

        found, outcomes = await town.resources("Observation")

        query = {"identifier": f"{URI_SYSTEM}|{encode_did(PIA.key)}"}
        summary = await town.town.gateway.ask("ito", "GET", "/Patient/$summary", params=query)
        assert (found, GENETICS_CLOSED in str(outcomes), GENETICS_CLOSED in str(summary)) == ([], True, True)


@pytest.mark.usefixtures("version_8")
@pytest.mark.parametrize("was_hidden", [False, True])
async def test_after_the_vote_an_emergency_opens_a_genetic_result_unless_it_was_hidden_before(tmp_path, was_hidden):
    async with converting_town(tmp_path) as town:
        await genetic_result(town)
        if was_hidden:
            town.exclude(categories=("genetics",))
        vote_for_version_9(town.chain)
        await town.town.open_emergency()

        found, outcomes = await town.resources("Observation")

        assert (len(found), GENETICS_CLOSED in str(outcomes)) == (0 if was_hidden else 1, False)


@in_region
async def test_the_desk_has_a_task_while_a_former_guardians_consent_is_in_its_last_90_days(north, south):
    chain = north.region.chain
    ada = await north.register_with_key("101", "Ada Berg")
    chain.register(mum := Actor("mum"))
    appointment = AppointGuardian(ada.key, mum.key, ("consent",), chain.time_s + 86_400)
    assert chain.do("identity.appoint_guardian", appointment, [service("south"), service("north")]).code == "ok"
    grant = chain.do("consent.grant", Grant(provision(members=("west",), purposes=("TREAT",)), None, ada.key), [mum])
    assert await north.tasks() == []

    chain.do("identity.end_guardianship", EndGuardianship(ada.key, mum.key), [service("north")])

    (task,) = await north.tasks()
    assert (task["kind"], task["first"]["patient"], task["decisions"]) == ("guardian_consents", encode_did(ada.key), [])
    assert task["until"]
    assert await south.tasks() == []
    chain.do("consent.revoke", Revoke(derived_id(grant.id)), [ada])
    assert await north.tasks() == []
