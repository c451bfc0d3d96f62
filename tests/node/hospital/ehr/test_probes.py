"""From protocol version 9 on, a hospital gets a patient's name with her DID only if it knows her."""

import pytest

from tests.support.live_node import DirectPeers
from tests.support.two_ehrs import Site, in_region

pytestmark = pytest.mark.slow


@pytest.fixture
def sent(monkeypatch):
    """Each request between the nodes, as its receiver and its bytes."""
    requests = []
    request = DirectPeers.request

    def recorded(peers, member, service, payload, timeout_s):
        requests.append((member, payload))
        return request(peers, member, service, payload, timeout_s)

    monkeypatch.setattr(DirectPeers, "request", recorded)
    return requests


def who_got(sent, *parts):
    return {member for member, payload in sent if all(each in payload for each in parts)}


def hits_at(site):
    now_ms = site.region.chain.wall_ms()
    entries = site.node.patient_search.search_log.between(now_ms - 3_600_000, now_ms + 3_600_000)
    return [entry.member for entry in entries if entry.found]


@in_region
async def test_an_admission_names_her_chart_only_to_the_partner_that_has_a_hit(north, south, sent):
    east = Site(north.region, "east", "2.999.3")
    south.start(discovery_partners=("north", "east"))
    await north.admit("101", "Ada Berg", national="X123", allergy="Penicillin")

    await south.admit("901", "Ada Berg", national="X123")

    assert await south.see("901") == ["Penicillin"]
    assert who_got(sent, b"Berg") >= {"north", "east"}
    assert who_got(sent, b"Berg", south.chart("901")) == {"north"}
    assert (hits_at(north), hits_at(east)) == (["south"], [])


@pytest.mark.parametrize("reason", ["she objects", "both charts began with a key"])
@in_region
async def test_a_probe_reveals_no_patient_whom_a_discovery_would_not(north, south, sent, reason):
    south.start(discovery_partners=("north",))
    if reason == "she objects":
        await north.admit("101", "Ada Berg", national="X123")
        await north.node.patient_erasure.record_objection([f"{north.system}|101"], "Carla Roth", is_withdrawn=False)
    else:
        await north.register_with_key("101", "Ada Berg", "X123")
        await south.register_with_key("901", "Ada  Berg", "X123")

    await south.admit("901", "Ada Berg", national="X123")

    assert await south.see("901") == []
    assert (who_got(sent, b"Berg"), who_got(sent, b"Berg", south.chart("901"))) == ({"north"}, set())
    assert hits_at(north) == []


@in_region
async def test_a_partner_that_is_down_is_a_gap_until_it_answers(north, south):
    south.start(discovery_partners=("north",))
    await north.admit("101", "Ada Berg", national="X123", allergy="Penicillin")
    del north.region.nodes["north"]
    await south.admit("901", "Ada Berg", national="X123")
    assert await south.see("901") == ["source.matching"]

    north.start()

    assert await south.see("901") == ["Penicillin"]


@in_region
async def test_after_an_emergencys_search_only_a_hospital_with_a_namesake_learns_the_chart(north, south, sent):
    east = Site(north.region, "east", "2.999.3")
    await north.admit("101", "Ada Berg")
    ada = await east.register_with_key("301", "Ada Berg")
    await north.region.find_in_emergency("Ada Berg", "1960-01-02")
    logged = len(hits_at(east))

    await north.node.chart_matcher.step()

    assert who_got(sent, b"Berg", north.chart("101")) == {"east"}
    assert north.node.ehr.index.person_of(north.chart("101")).restricting.possible == (ada.key,)
    assert len(hits_at(east)) == logged + 1
