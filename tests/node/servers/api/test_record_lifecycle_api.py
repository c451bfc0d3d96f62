from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.keys.encryption import Same, make_link, open_pointer
from caretrace.protocol.codec import parse_typed_id, typed_id
from caretrace.protocol.people import LinkIdentity
from caretrace.protocol.record import DestroyedRecord, HoldRecord, RegisterRecord, RequestErasure
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.entries import RECORDS
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, of_member, service

PIA = Actor("pia")
ELSEWHERE = Actor("pia elsewhere")
BEN = Actor("ben")


@pytest.fixture
def south(tmp_path: Path, chain: LiveChain, north: MemberNode) -> MemberNode:
    node = MemberNode("south", tmp_path / "south", chain)
    node.peers.nodes = {"north": north}
    chain.register(PIA)
    chain.register(ELSEWHERE, "south")
    chain.enrol(BEN)
    return node


async def add(client: httpx.AsyncClient, content: bytes, **query: Any) -> httpx.Response:
    return await client.post("/v1/records", params=query, content=content)


async def test_a_correction_takes_over_what_it_does_not_say_and_both_are_shown(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        first = {"patient": encode_did(PIA.key), "category": "note", "sensitivity": "PSY", "date": "2019-03-01"}
        before = (await add(client, b"a note", **first)).json()["record"]
        after = (await add(client, b"a better note", amends=before, sensitivity="HIV")).json()["record"]
        old, new = [(await client.get(f"/v1/records/{each}")).json() for each in (before, after)]
        unknown = await add(client, b"another", amends=typed_id("r", bytes(32)))

    assert (new["category"], new["patient"], new["amends"], new["version"]) == ("note", old["patient"], before, 2)
    assert (old["newest"], old["versions"]) == (after, [before, after])
    entry = RECORDS.get(chain.kept.state, parse_typed_id("r", after))
    assert entry is not None
    assert open_pointer(north.custodian.encryption_secrets, entry.pointer, entry.commitment).date == "2019-03-01"
    assert entry.year == 2019
    assert set(old["tags"]) < set(new["tags"])
    assert unknown.json()["code"] == "record.not_found"


async def test_a_copy_is_fetched_for_a_member_that_the_ledger_lets_have_one(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        record = (await add(client, b"a note", patient=encode_did(PIA.key), category="note")).json()["record"]
    async with operating(services_of(south, chain), tmp_path / "s.sock") as client:
        refused = await client.post(f"/v1/records/{record}/copy")
        hold(chain, record)
        fetched = await client.post(f"/v1/records/{record}/copy")
        south.peers.nodes = {}

    assert (refused.status_code, refused.json()["code"]) == (403, "record.not_holder")
    assert (fetched.status_code, fetched.json()["member"]) == (200, "south")


def hold(chain: LiveChain, record: str) -> None:
    chain.grant(PIA, provision(members=("south",), actions=("share",), purposes=("TREAT",)))
    outcome = chain.do("record.hold", HoldRecord(parse_typed_id("r", record)), [service("south")], "south")
    assert outcome.code == "ok", outcome


async def test_an_erasure_is_shown_with_who_had_read_and_what_a_member_still_has_to_do(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    said = RegisterRecord(PIA.key, "note", (), 2020, b"c" * 32, b"pointer")
    record = derived_id(chain.do("record.register", said, [service("north")]).id)
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        path = f"/v1/records/{typed_id('r', record)}/erasure"
        before = (await client.get(path)).json()
        chain.do("record.request_erasure", RequestErasure(record), [PIA])
        owed = (await client.get("/v1/erasures")).json()
        asked = (await client.get(path)).json()
        chain.do("record.destroyed", DestroyedRecord(record), [service("north")])
        done = (await client.get(path)).json()
        left = (await client.get("/v1/erasures")).json()
        unknown = await client.get(f"/v1/records/{typed_id('r', bytes(32))}/erasure")

    assert [each["status"] for each in (before, asked, done)] == ["not-requested", "requested", "complete"]
    assert [each["record"] for each in owed["erasures"]] == [typed_id("r", record)]
    assert (asked["missing"], done["missing"], done["readers"], left["erasures"]) == (["north"], [], [], [])
    assert unknown.status_code == 404


async def test_a_hospital_that_was_told_of_a_link_answers_for_both_and_another_for_one(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    for patient, member in ((PIA, "north"), (ELSEWHERE, "south")):
        said = RegisterRecord(patient.key, "note", (), 2020, b"c" * 32, b"pointer")
        assert chain.do("record.register", said, [service(member)], member).code == "ok"
    same = Same(chain.genesis.chain_id, PIA.key, ELSEWHERE.key)
    readers = [PIA.sealing_key, of_member("north", "encryption").sealing_key]
    sealed = make_link(same, ELSEWHERE.seed, ELSEWHERE.key, readers)
    assert chain.do("identity.link", LinkIdentity(sealed), [PIA]).code == "ok"
    query = {"patient": encode_did(PIA.key)}
    answers = {}
    for node in (north, south):
        async with operating(services_of(node, chain), tmp_path / f"{node.name}.sock") as client:
            (link,) = (await client.get("/v1/links", params=query)).json()["links"]
            counts = [
                len((await client.get("/v1/records", params=query | more)).json()["records"])
                for more in ({}, {"linked": "true"})
            ]
            answers[node.name] = (link["other"], counts)

    assert answers == {"north": (encode_did(ELSEWHERE.key), [1, 2]), "south": (None, [1, 1])}
