"""Who sees that a patient is asked for a consent, and what the node of a hospital says of it."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.keys.encryption import Words, seal_words
from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import AskForConsent
from caretrace.protocol.emergency import SealedWords
from caretrace.protocol.people import Delegate
from caretrace.protocol.transaction import derived_id
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor, of_member
from tests.support.story import DAY_S

PIA, PAT, BEN, DORA = (Actor(name) for name in ("pia", "pat", "ben", "dora"))
NORTH = of_member("north", "encryption").sealing_key


@pytest.fixture
def newest(tmp_path: Path) -> Iterator[LiveChain]:
    """Pia and pat of north; ben and dora, physicians of south and east."""
    chain = LiveChain(tmp_path)
    # Each block takes a second of it: the node must not have begun in the future.
    chain.time_ms = int(time.time() * 1000) - 120_000
    for patient in (PIA, PAT):
        chain.register(patient)
    chain.enrol(BEN)
    chain.enrol(DORA, "east")
    yield chain
    chain.close()


def ask(chain: LiveChain, who: Actor, member: str) -> str:
    words = Words(chain.genesis.chain_id, PIA.key, who.key)
    sealed = (SealedWords(NORTH, seal_words(NORTH, f"{who.name} asks", words)),)
    asked = chain.do("access.ask", AskForConsent(PIA.key, "TREAT", (), chain.time_s + DAY_S, sealed), [who], member)
    assert asked.code == "ok", asked
    return typed_id("w", derived_id(asked.id))


def shown(answer: httpx.Response) -> list[str] | int:
    return [each["request"] for each in answer.json()["requests"]] if answer.is_success else answer.status_code


async def test_a_request_is_shown_to_the_patient_to_who_grants_for_them_and_to_who_asked(
    newest: LiveChain, tmp_path: Path
) -> None:
    north = MemberNode("north", tmp_path / "north", newest)
    mine = ask(newest, BEN, "south")
    others = ask(newest, DORA, "east")
    scopes = Delegate(PAT.key, ("consent",), newest.time_s + DAY_S)
    of_pia = f"?patient={encode_did(PIA.key)}"
    of_ben = f"?practitioner={encode_did(BEN.key)}"
    seen: dict[str, Any] = {}

    async with letting_people_in(services_of(north, newest), tmp_path / "node.sock") as client:

        async def get(who: Actor, path: str) -> httpx.Response:
            return await client.get(f"/v1/requests{path}", auth=By(who))

        seen["pat before"] = shown(await get(PAT, of_pia))
        newest.do("identity.delegate", scopes, [PIA])
        seen |= {who.name: shown(await get(who, of_pia)) for who in (PIA, PAT, BEN)}
        seen["ben, his own"] = shown(await get(BEN, of_ben))
        seen["dora, his"] = shown(await get(DORA, of_ben))
        single = [(await get(BEN, f"/{each}")).status_code for each in (mine, others)]

    assert seen == {
        "pat before": 403,
        "pia": [others, mine],
        "pat": [others, mine],
        "ben": 403,
        "ben, his own": [mine],
        "dora, his": 403,
    }
    assert single == [200, 403]


async def test_the_words_open_at_the_hospital_that_they_were_sealed_to(newest: LiveChain, tmp_path: Path) -> None:
    request = ask(newest, BEN, "south")
    said = {}

    for name in ("north", "south"):
        node = MemberNode(name, tmp_path / name, newest)
        async with operating(services_of(node, newest), tmp_path / f"{name}.sock") as client:
            said[name] = (await client.get(f"/v1/requests/{request}")).json()
            matches = (await client.get(f"/v1/resolve/{request[:12]}")).json()["matches"]

    assert (said["north"]["words"], said["south"]["words"]) == ("ben asks", None)
    assert (said["north"]["status"], said["north"]["actor_role"]) == ("open", "physician")
    assert matches == [request]


async def test_requests_are_listed_a_page_at_a_time(newest: LiveChain, tmp_path: Path) -> None:
    north = MemberNode("north", tmp_path / "north", newest)
    first = ask(newest, BEN, "south")
    second = ask(newest, DORA, "east")
    query = {"patient": encode_did(PIA.key), "limit": 1}

    async with operating(services_of(north, newest), tmp_path / "node.sock") as client:
        page = (await client.get("/v1/requests", params=query)).json()
        rest = (await client.get("/v1/requests", params=query | {"before": page["next"]})).json()
        neither = await client.get("/v1/requests")

    assert [each["request"] for each in page["requests"]] == [second]
    assert ([each["request"] for each in rest["requests"]], rest["next"]) == ([first], None)
    assert (neither.status_code, neither.json()["code"]) == (400, "request.invalid")
