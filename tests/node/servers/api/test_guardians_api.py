"""A member signs a guardian's appointment as the first of two, and nothing else by that route."""

from pathlib import Path
from typing import Any

import httpx
import msgpack
import pytest

from caretrace.protocol.people import AppointGuardian, EndGuardianship
from caretrace.protocol.signatures import verify_signature
from caretrace.protocol.transaction import encode_body, signing_preimage
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.small_ledger import Actor, service

PIA = Actor("pia")
DORA = Actor("dora")
APPOINTMENT = AppointGuardian(PIA.key, DORA.key, ("read",), 1_900_000_000)


def draft(chain: LiveChain, **other: Any) -> bytes:
    fields = {
        "chain_id": chain.genesis.chain_id,
        "nonce": bytes(16),
        "not_after_s": chain.time_s + 3600,
        "payer": "south",
        "signers": [service("north").key, service("south").key],
        "method": "identity.appoint_guardian",
        "arguments": APPOINTMENT,
    }
    return encode_body(**(fields | other))


async def attest(client: httpx.AsyncClient, body: bytes) -> httpx.Response:
    headers = {"content-type": "application/msgpack"}
    return await client.post("/v1/guardians/attest", content=msgpack.packb(body), headers=headers)


async def test_the_first_signature_is_the_members(chain: LiveChain, north: MemberNode, tmp_path: Path) -> None:
    body = draft(chain)

    async with operating(services_of(north, chain), tmp_path / "node.sock") as client:
        answer = await attest(client, body)

    assert answer.status_code == 200
    verify_signature(service("north").key, signing_preimage(body), bytes.fromhex(answer.json()["signature"]))


@pytest.mark.parametrize(
    ("other", "code"),
    [
        ({"chain_id": bytes(32)}, "tx.other_network"),
        ({"signers": [service("south").key, service("north").key]}, "guardian.members"),
        ({"signers": [service("north").key]}, "bytes.malformed"),
        ({"not_after_s": 1}, "tx.expired"),
        ({"not_after_s": 1_999_999_999}, "tx.too_far_future"),
        ({"method": "identity.end_guardianship", "arguments": EndGuardianship(PIA.key, DORA.key)}, "sponsor.method"),
    ],
)
async def test_nothing_else_is_signed(
    chain: LiveChain, north: MemberNode, tmp_path: Path, other: dict[str, Any], code: str
) -> None:
    async with operating(services_of(north, chain), tmp_path / "node.sock") as client:
        answer = await attest(client, draft(chain, **other))

    assert (answer.status_code, answer.json()["code"]) == (400, code)
