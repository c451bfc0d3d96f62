"""What a matched chart costs in requests and blocks. Its searches share work, and get no outdated result."""

from collections import Counter
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from itertools import count
from unittest.mock import Mock, patch

import pytest
import trio

from caretrace.keys.did import encode_did
from node.hospital.member.batching import run_concurrently
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.shared_lookups import SharedLookups
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.records.search.search_messages import REQUEST_TIMEOUT_S
from node.servers.api.responses import ProblemError
from node.servers.gateway import joint_searches
from node.servers.gateway.token_socket import ConnectionPool
from node.settings.config import EhrSettings
from testnet.pilot_bench.ward import CHART_TYPES
from tests.support.fixtures.read_and_ingest_cost_fixtures import blocks_after
from tests.support.fixtures.transfers_fixtures import transfer
from tests.support.live_node import DirectPeers
from tests.support.patience import PATIENCE_S
from tests.support.staff_browsers import Ward
from tests.support.two_ehrs import in_region

FACTS = {"Condition": "Asthma", "MedicationRequest": "Apixaban", "Observation": "Potassium"}
ASKED_OF_EACH_CHART = {"source.gaps/2": 2, "custody.withheld": 1, "identity.matches": 1}
"""North is asked for the gaps of both charts, and about its own chart for the rest."""


@contextmanager
def counting_requests():
    """Count the requests of gateways to their nodes, and those of readers between the hospitals."""
    counts = Counter()
    exchange = ConnectionPool.exchange
    request = DirectPeers.request

    def to_node(self, method, target, *rest):
        counts[f"{method} {target.partition('?')[0]}"] += 1
        return exchange(self, method, target, *rest)

    def to_peer(self, member, service, *rest):
        counts[service] += member == "north"
        return request(self, member, service, *rest)

    with patch.object(ConnectionPool, "exchange", to_node), patch.object(DirectPeers, "request", to_peer):
        yield counts


def among(counts, expected):
    return {name: counts[name] for name in expected}


async def matched_chart(north, south):
    """Both hospitals have an allergy of Ada, and North has a record of each of ``FACTS``."""
    north.start(source=EhrSettings(fhir=north.ehr.base, fresh_seconds=3600, searches=CHART_TYPES, mllp_store=("ORU",)))
    for kind, text in FACTS.items():
        north.put_fact("101", text, kind)
    await transfer(north, south)
    await south.region.settle()


async def gateway_after_a_first_search(north, south):
    await matched_chart(north, south)
    await south.see("901")
    await south.region.settle()
    return await south.gateway()


@asynccontextmanager
async def pages_of(site):
    ward = Ward(site.node, site.region.chain, site.region.provider)
    async with ward.running():
        yield await ward.pc("ito")


async def search_at_once(gateway, south, *searches):
    """Send searches with one token, and return the responses."""
    headers = {"authorization": f"Bearer {await gateway.token('ito')}"}
    paths = [f"/{search}&patient.identifier={south.system}|901" for search in searches]
    with patch.object(joint_searches, "ARRIVAL_S", PATIENCE_S):
        return await run_concurrently([partial(gateway.send, "ito", "GET", path, headers=headers) for path in paths])


def types_in(response):
    return [each["resource"]["resourceType"] for each in response.json()["entry"] if each["search"]["mode"] == "match"]


@pytest.mark.slow
@in_region
async def test_the_page_lists_the_first_screen_of_both_charts_with_one_request(north, south):
    await matched_chart(north, south)
    charts = [encode_did(south.chart("901")), encode_did(north.chart("101"))]
    query = {"patient": charts[0], "overview": "first"}

    async with pages_of(south) as pc:
        await pc.send("GET", "/v1/charts", params=query)
        await south.region.settle()
        height = south.region.chain.kept.head.height
        with counting_requests() as counts:
            listed = (await pc.send("GET", "/v1/charts", params=query)).json()

    overviews = {each["patient"]: each["overview"] for each in listed["charts"]}
    assert {chart: [each["category"] for each in its["records"]] for chart, its in overviews.items()} == {
        charts[0]: ["allergy"],
        charts[1]: ["allergy", "medication", "condition"],
    }
    assert not any(gap["cause"] == "linked" for each in overviews.values() for gap in each.get("incomplete", ()))
    assert +counts == {"GET /v1/charts": 1, "custody.conversions": 1, **ASKED_OF_EACH_CHART}
    assert blocks_after(south.region.chain, height) == []  # Today's listing is in the trail already.


@pytest.mark.slow
@in_region
async def test_the_page_names_a_closed_chart_beside_an_open_one_and_refuses_if_all_are_closed(north, south):
    await matched_chart(north, south)
    await south.report("A03", "901")
    await south.region.settle()
    query = {"patient": encode_did(south.chart("901"))}
    said = {"patient": encode_did(north.chart("101")), "reason": "OVRER", "words": "found unconscious"}

    async with pages_of(south) as pc:
        refused = await pc.send("GET", "/v1/charts", params=query)
        (await pc.send("POST", "/emergencies", json=said)).raise_for_status()
        charts = (await pc.send("GET", "/v1/charts", params=query)).json()["charts"]

    assert (refused.status_code, refused.json()["code"]) == (403, "http.not_yours")
    assert [(each["member"], bool(each["overview"])) for each in charts] == [("south", False), ("north", True)]


@pytest.mark.slow
@pytest.mark.parametrize("operation", ["$summary", "$everything"])
@in_region
async def test_an_operation_takes_one_listing_and_one_disclosure_of_each_hospital(north, south, operation):
    gateway = await gateway_after_a_first_search(north, south)
    height = south.region.chain.kept.head.height

    with counting_requests() as counts:
        bundle = await gateway.ask("ito", "GET", f"/Patient/{operation}", params={"identifier": f"{south.system}|901"})

    assert {*FACTS, "AllergyIntolerance"} <= {each["resource"]["resourceType"] for each in bundle["entry"]}
    assert counts["POST /candidates"] + counts["POST /joint-candidates"] == 1
    expected = {"POST /readings": 1, "custody.disclose": 1, **ASKED_OF_EACH_CHART}
    assert among(counts, expected) == expected
    assert [call for block in blocks_after(south.region.chain, height) for call in block] == ["access.disclose"] * 2


@pytest.mark.slow
@in_region
async def test_a_summary_lists_no_result_of_a_report_twice_and_asks_once_whether_its_reader_is_blocked(north, south):
    gateway = await gateway_after_a_first_search(north, south)
    segments = (
        "MSH|^~\\&|LAB|north|CT|north|20261201120000||ORU^R01|panel|P|2.5",
        north.pid("101"),
        f"OBR|1||L1|24323-8^Metabolic panel^LN|||202603011200{'|' * 17}CH|F",
        "OBX|1|NM|2951-2^Sodium^LN||140|mmol/L|||||F",
    )
    assert b"MSA|AA" in await north.node.ehr.admissions.handle_message("\r".join(segments).encode())
    await north.node.conversions.step()
    await south.region.settle()
    load = ReleasePolicyFactory._read_restrictions

    with (
        counting_requests() as counts,
        patch.object(ReleasePolicyFactory, "_read_restrictions", autospec=True, side_effect=load) as loads,
    ):
        bundle = await gateway.ask("ito", "GET", "/Patient/$summary", params={"identifier": f"{south.system}|901"})

    resources = [each["resource"] for each in bundle["entry"]]
    (report,) = (each for each in resources if each["resourceType"] == "DiagnosticReport")
    (sodium,) = (each for each in resources if "valueQuantity" in each)
    assert [each["reference"] for each in report["result"]] == [f"Observation/{sodium['id']}"]
    # One listing is for the types, and one for the senders' own texts.
    expected = {"POST /joint-candidates": 2, "POST /candidates": 0, "POST /readings": 1, "custody.searches": 2}
    assert among(counts, expected) == expected
    assert not counts["custody.search"]
    assert loads.call_count <= 20  # With one for each search, there are over 40.


@pytest.mark.slow
@in_region
async def test_a_custodian_that_does_not_answer_joint_searches_is_asked_for_each_in_time(north, south):
    gateway = await gateway_after_a_first_search(north, south)
    request = DirectPeers.request

    async def fail_jointly(self, member, service, payload, timeout_s):
        if service == "custody.searches":
            assert timeout_s <= REQUEST_TIMEOUT_S / 2
            raise PeerUnreachableError("too slow")
        return await request(self, member, service, payload, timeout_s)

    with patch.object(DirectPeers, "request", fail_jointly), counting_requests() as counts:
        responses = await search_at_once(gateway, south, "Condition?", "Observation?")

    assert [*map(types_in, responses)] == [["Condition"], ["Observation"]]
    assert (counts["custody.searches"], counts["custody.search"]) == (1, 2)


@pytest.mark.slow
@in_region
async def test_searches_that_arrive_together_share_a_listing_and_a_disclosure_but_not_with_allergies(north, south):
    gateway = await gateway_after_a_first_search(north, south)

    with counting_requests() as counts:
        responses = await search_at_once(gateway, south, *(f"{kind}?" for kind in CHART_TYPES))

    assert [*map(types_in, responses)] == [["AllergyIntolerance"] * 2, *([kind] for kind in CHART_TYPES[1:])]
    expected = {"POST /candidates": 1, "POST /joint-candidates": 1, "POST /readings": 2, "source.gaps/2": 4}
    assert among(counts, expected) == expected


@pytest.mark.slow
@in_region
async def test_a_failed_search_fails_no_other_and_a_lone_one_waits_for_nothing(north, south):
    gateway = await gateway_after_a_first_search(north, south)

    failed, *others = await search_at_once(gateway, south, "Observation?date=never", "Condition?", "Observation?")
    with counting_requests() as counts:
        (lone,) = await search_at_once(gateway, south, "Condition?")

    assert failed.status_code == 400
    assert [*map(types_in, (*others, lone))] == [["Condition"], ["Observation"], ["Condition"]]
    assert (counts["POST /candidates"], counts["POST /joint-candidates"]) == (1, 0)


@pytest.mark.slow
@pytest.mark.parametrize("route", ["/joint-candidates", "/readings"])
@in_region
async def test_each_search_asks_alone_after_a_shared_request_has_failed(north, south, route):
    gateway = await gateway_after_a_first_search(north, south)
    exchange = ConnectionPool.exchange
    failures = [ProblemError(502, "node.bad_answer", "the node's response was malformed")]

    def fail_once(self, method, target, *rest):
        if failures and target.startswith(route):
            raise failures.pop()
        return exchange(self, method, target, *rest)

    with patch.object(ConnectionPool, "exchange", fail_once):
        responses = await search_at_once(gateway, south, "Condition?", "Observation?")

    assert not failures
    assert [*map(types_in, responses)] == [["Condition"], ["Observation"]]


@pytest.mark.slow
@in_region
async def test_in_an_emergency_no_search_waits_for_another(north, south):
    gateway = await gateway_after_a_first_search(north, south)
    found = await gateway.ask("ito", "GET", "/Patient", params={"identifier": f"{south.system}|901"})
    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "found unconscious"}]
    path = f"/Patient/{found['entry'][0]['resource']['id']}/$break-the-glass"
    await gateway.ask("ito", "POST", path, 201, json={"resourceType": "Parameters", "parameter": said})

    with counting_requests() as counts:
        responses = await search_at_once(gateway, south, "Condition?", "Observation?")

    assert [*map(types_in, responses)] == [["Condition"], ["Observation"]]
    assert (counts["POST /candidates"], counts["POST /joint-candidates"], counts["POST /readings"]) == (2, 0, 2)


@pytest.mark.slow
@in_region
async def test_a_chart_that_has_grown_is_read_again_without_a_round_trip_after_its_disclosure(north, south):
    gateway = await gateway_after_a_first_search(north, south)
    headers = {"authorization": f"Bearer {await gateway.token('ito')}"}
    search = partial(gateway.ask, "ito", "GET", f"/Observation?patient.identifier={south.system}|901", headers=headers)
    await search()
    north.put_fact("101", "Sodium", "Observation")
    await north.report("A08", "101")
    await south.region.settle()
    height = south.region.chain.kept.head.height
    request = DirectPeers.request
    has_sent_keys = trio.Event()

    async def disclose_after_keys(self, member, service, *rest):
        if service == "custody.disclose":
            await has_sent_keys.wait()
        response = await request(self, member, service, *rest)
        if service == "custody.keys":
            has_sent_keys.set()
        return response

    with patch.object(DirectPeers, "request", disclose_after_keys), counting_requests() as counts:
        bundle = await search()

    found = (each["resource"] for each in bundle["entry"] if each["search"]["mode"] == "match")
    assert sorted(each["code"]["text"] for each in found) == ["Potassium", "Sodium"]
    assert (counts["custody.disclose"], counts["custody.keys"]) == (1, 1)
    assert blocks_after(south.region.chain, height) == [["access.disclose"]]


@pytest.mark.slow
@in_region
async def test_a_charts_four_searches_share_their_lookups(north, south):
    south.start(discovery_partners=("north",))
    await north.admit("101", "Ada Berg", national="X123", allergy="Penicillin")
    await south.admit("901", "Ada Berg", national="X123")
    assert await south.see("901") == ["Penicillin"]
    gateway = await south.gateway()
    query = {"patient.identifier": f"{south.system}|901"}
    read = ChartRelationStore._read_relations

    with (
        patch("node.hospital.member.shared_lookups._Moment", lambda writes, height, _time_s: (writes, height)),
        patch.object(ChartRelationStore, "_read_relations", autospec=True, side_effect=read) as lookup,
    ):
        for kind in CHART_TYPES:
            assert (await gateway.send("ito", "GET", f"/{kind}", params=query)).is_success

    assert lookup.call_count <= 190  # Without sharing, they need about 235.


async def test_a_result_ends_with_a_write_a_block_or_the_second_even_during_its_lookup():
    context = Mock(**{"ledger.head.height": 1, "wall_ms.return_value": 0})
    store = Mock(writes=0)
    lookups = SharedLookups(context, store)
    calls = count(1)

    def overtaken_by_write():
        store.writes += 1
        return next(calls)

    assert [await lookups.get(next, calls) for _ in range(2)] == [1, 1]
    store.writes += 1
    assert await lookups.get(next, calls) == 2
    context.ledger.head.height += 1
    assert await lookups.get(next, calls) == 3
    context.wall_ms.return_value += 1000
    assert await lookups.get(next, calls) == 4
    assert [await lookups.get(overtaken_by_write) for _ in range(2)] == [5, 6]
