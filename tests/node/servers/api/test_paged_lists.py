"""Every list can be read to its end, a page at a time."""

import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.keys.encryption import Same, make_link
from caretrace.protocol.codec import typed_id
from caretrace.protocol.people import LinkIdentity
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor, of_member, service

PIA = Actor("pia")
OTTO = Actor("otto")
ELSEWHERE = Actor("pia elsewhere")
BEN = Actor("ben")
PIA_DID = encode_did(PIA.key)
COUNT = 5
Get = Callable[..., Awaitable[httpx.Response]]


def add_record(chain: LiveChain, patient: Actor, category: str = "note", member: str = "north") -> str:
    registration = RegisterRecord(patient.key, category, (), 2020, b"c" * 32, b"pointer")
    return typed_id("r", derived_id(chain.do("record.register", registration, [service(member)], member).id))


@pytest.fixture
def listed(chain: LiveChain) -> dict[str, list[str]]:
    """Several entries of each list, the newest first, and some of others between them."""
    for patient in (PIA, OTTO):
        chain.register(patient)
    found: dict[str, list[str]] = {"records": [], "consents": [], "practitioners": [], "evidence": []}
    for number in range(COUNT):
        add_record(chain, OTTO)
        chain.grant(OTTO, provision(purposes=("TREAT",)))
        found["records"].insert(0, add_record(chain, PIA))
        found["consents"].insert(0, typed_id("c", chain.grant(PIA, provision(purposes=("TREAT",)))))
        nurse = Actor(f"nurse {number}")
        chain.enrol(nurse)
        found["practitioners"].insert(0, encode_did(nurse.key))
    for member in ("west", "east"):
        found["evidence"].insert(0, chain.convict(member).events[0].evidence.hex())  # type: ignore[union-attr]
    return found


@pytest.fixture
def get(chain: LiveChain, north: MemberNode, tmp_path: Path) -> Get:
    async def ask(path: str, **query: Any) -> httpx.Response:
        async with operating(services_of(north, chain), tmp_path / "node.sock") as client:
            return await client.get(path, params=query or None)

    return ask


async def pages_of(get: Get, path: str, name: str, cursor: str = "before", **query: Any) -> list[list[Any]]:
    """Follow ``next`` to the end."""
    answer = (await get(path, **query)).json()
    pages = [answer[name]]
    while answer["next"] is not None:
        answer = (await get(path, **query, **{cursor: answer["next"]})).json()
        pages.append(answer[name])
    return pages


@pytest.mark.parametrize(
    ("name", "known_by", "query"),
    [
        ("records", "record", {"patient": PIA_DID}),
        ("consents", "consent", {"patient": PIA_DID}),
        ("practitioners", "did", {"member": "south"}),
    ],
)
async def test_the_pages_of_a_list_hold_each_entry_once(
    get: Get, listed: dict[str, list[str]], name: str, known_by: str, query: dict[str, str]
) -> None:
    pages = await pages_of(get, f"/v1/{name}", name, limit=2, **query)
    exact = await pages_of(get, f"/v1/{name}", name, limit=COUNT, **query)
    whole = (await get(f"/v1/{name}", **query)).json()

    assert [len(page) for page in pages] == [2, 2, 1]
    assert [each[known_by] for page in pages for each in page] == listed[name]
    assert exact == [whole[name]]
    assert (whole["next"], [each[known_by] for each in whole[name]]) == (None, listed[name])


async def test_evidence_is_told_in_pages(get: Get, listed: dict[str, list[str]]) -> None:
    pages = await pages_of(get, "/v1/evidence", "evidence", limit=1)

    assert [[each["member"] for each in page] for page in pages] == [["east"], ["west"]]


async def test_a_page_begins_only_with_an_entry_of_its_own_list(get: Get, listed: dict[str, list[str]]) -> None:
    otto = encode_did(OTTO.key)
    for path, query in (
        ("/v1/records", {"patient": otto, "before": listed["records"][0]}),
        ("/v1/consents", {"patient": otto, "before": listed["consents"][0]}),
        ("/v1/practitioners", {"member": "north", "before": listed["practitioners"][0]}),
        ("/v1/evidence", {"before": typed_id("e", bytes(32))}),
    ):
        assert (await get(path, **query)).status_code == 404, path
        assert (await get(path, **query | {"before": "nonsense"})).status_code == 400, path


async def test_records_of_linked_dids_are_paged_together(chain: LiveChain, get: Get) -> None:
    chain.register(PIA)
    chain.register(ELSEWHERE, "south")
    readers = [PIA.sealing_key, of_member("north", "encryption").sealing_key]
    same = Same(chain.genesis.chain_id, PIA.key, ELSEWHERE.key)
    sealed = make_link(same, ELSEWHERE.seed, ELSEWHERE.key, readers)
    assert chain.do("identity.link", LinkIdentity(sealed), [PIA]).code == "ok"
    here = [add_record(chain, PIA) for _ in range(4)]
    there = add_record(chain, ELSEWHERE, member="south")

    pages = await pages_of(get, "/v1/records", "records", patient=PIA_DID, linked="true", limit=2)

    told = [[each["record"] for each in page] for page in pages]
    assert told == [[there, here[3], here[2]], [here[1], here[0]]]


async def test_next_tells_a_practitioner_nothing_of_records_that_they_may_not_read(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    # Each block takes a second: the node must not have begun in the future.
    chain.time_ms = int(time.time() * 1000) - 60_000
    chain.register(PIA)
    chain.enrol(BEN)
    hidden = add_record(chain, PIA, "genetics")
    notes = [add_record(chain, PIA) for _ in range(2)]
    add_record(chain, PIA, "genetics")
    chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",), categories=("note",)))

    async with letting_people_in(services_of(north, chain), tmp_path / "node.sock") as client:
        path = f"/v1/records?patient={PIA_DID}&limit="
        first = (await client.get(f"{path}1", auth=By(BEN))).json()
        second = (await client.get(f"{path}1&before={first['next']}", auth=By(BEN))).json()
        guessed = await client.get(f"{path}1&before={hidden}", auth=By(BEN))

    assert [[each["record"] for each in page["records"]] for page in (first, second)] == [[notes[1]], [notes[0]]]
    assert (first["next"], second["next"]) == (notes[1], None)
    assert guessed.status_code == 404


async def test_accesses_are_told_in_pages_that_can_be_folded_into_one(chain: LiveChain, get: Get) -> None:
    chain.register(PIA)
    chain.enrol(BEN)
    record = derived_id(
        chain.do(
            "record.register", RegisterRecord(PIA.key, "note", (), 2020, b"c" * 32, b"p"), [service("north")], "north"
        ).id
    )
    chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    # With the first three lines of the trail, two permits fill a page.
    permits = [typed_id("a", chain.request(BEN, record)) for _ in range(3)]

    pages = await pages_of(get, "/v1/accesses", "accesses", cursor="after", patient=PIA_DID, limit=5)
    whole = (await get("/v1/accesses", patient=PIA_DID)).json()

    (line,) = whole["accesses"]
    assert [len(page) for page in pages] == [1, 1]
    assert [(page[0]["access"], page[0]["count"]) for page in pages] == [(permits[1], 2), (permits[2], 1)]
    assert (line["count"], whole["next"]) == (3, None)
    assert all(page[0].get(name) == line.get(name) for page in pages for name in whole["folded_by"])
