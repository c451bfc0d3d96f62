"""A node that cannot answer truly asks people to come back, instead of telling them that nobody knows them."""

from pathlib import Path

import msgpack

from caretrace.keys.did import encode_did
from node.servers.api.server import CATCHING_UP, KEYS_REPLACED
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.small_ledger import Actor


async def test_while_a_node_lacks_its_ledger_it_speaks_only_of_itself_and_the_network(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    did = encode_did(Actor("pia").key)
    about_people = (
        f"/v1/people/{did}",
        f"/v1/records?patient={did}",
        f"/fhir/Consent?patient={did}",
        "/v1/practitioners",
    )
    async with operating(services_of(north, chain, why_out_of_service=lambda: CATCHING_UP), tmp_path / "s") as client:
        refused = [await client.get(path) for path in about_people]
        refused.append(await client.post("/v1/transactions", content=msgpack.packb([b"a call"])))
        answered = [await client.get(path) for path in ("/v1/status", "/v1/members/north", "/readyz", "/index.html")]
    async with operating(services_of(north, chain), tmp_path / "s") as client:
        unknown = await client.get(about_people[0])

    assert [answer.status_code for answer in refused] == [503] * 5
    assert {answer.headers["retry-after"] for answer in refused} == {"5"}
    assert refused[0].json()["code"] == "node.catching_up"
    assert refused[2].json()["resourceType"] == "OperationOutcome"
    assert [answer.status_code for answer in answered] == [200] * 4
    assert unknown.status_code == 404


async def test_a_node_whose_keys_were_replaced_still_gives_the_receipt_of_that(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    chain.register(Actor("pia"))
    committed = chain.kept.outcome(1, 0).id.hex()
    async with operating(services_of(north, chain, why_out_of_service=lambda: KEYS_REPLACED), tmp_path / "s") as client:
        receipt = await client.get(f"/v1/transactions/{committed}/receipt")
        refused = await client.post("/v1/transactions", content=msgpack.packb([b"a call"]))

    assert receipt.status_code == 200
    assert (refused.status_code, refused.json()["code"]) == (503, "node.keys_replaced")
