"""A patient's own hospital keeps the encrypted names that she gives to other people."""

import time
from base64 import b64encode
from contextlib import closing

import pytest

from caretrace.keys.did import encode_did
from node.servers.api.given_names import SEALED_BYTES_MAX
from tests.support.api_server import services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor

ROSA, EVA = Actor("rosa"), Actor("eva")
SEALED = b64encode(b"only her key opens this").decode()


@pytest.fixture
def ask(tmp_path):
    """Returns a function that asks a hospital for Rosa's list, or sends one. Rosa and Eva are North's patients."""
    with closing(LiveChain(tmp_path)) as chain:
        chain.time_ms = int(time.time() * 1000) - 120_000
        chain.register(ROSA)
        chain.register(EVA)
        nodes = {name: MemberNode(name, tmp_path / name, chain) for name in ("north", "south")}

        async def ask(sealed=None, who=ROSA, at="north"):
            path = f"/v1/people/{encode_did(ROSA.key)}/given-names"
            async with letting_people_in(services_of(nodes[at], chain), tmp_path / "people.sock") as client:
                if sealed is None:
                    return (await client.get(path, auth=By(who))).json()
                return (await client.post(path, auth=By(who), json={"sealed": sealed})).json()

        yield ask


async def test_only_the_patient_stores_and_fetches_her_list(ask):
    assert await ask() == {"kept_here": True, "sealed": ""}

    await ask(SEALED)

    assert [(await ask(sealed, who=EVA))["code"] for sealed in (None, "AAAA")] == ["http.not_yours"] * 2
    assert await ask() == {"kept_here": True, "sealed": SEALED}


async def test_another_hospital_says_that_it_keeps_no_list(ask):
    assert (await ask(SEALED, at="south"))["code"] == "given_names.other_hospital"
    assert await ask(at="south") == {"kept_here": False, "sealed": ""}


async def test_a_list_that_is_empty_too_long_or_not_base64_replaces_nothing(ask):
    await ask(SEALED)

    for sealed in ("", b64encode(bytes(SEALED_BYTES_MAX + 1)).decode(), "ä"):
        assert (await ask(sealed))["code"] == "request.invalid"
    assert (await ask())["sealed"] == SEALED
