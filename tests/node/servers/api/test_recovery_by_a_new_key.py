"""Somebody who has lost their key asks how far the new one is, before the ledger knows it."""

from pathlib import Path
from typing import Any

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.people import ConfirmRecovery, SetRecovery, StartRecovery
from node.ledger.contracts.people import RECOVERY_WAIT_MS
from node.ledger.contracts.signers import RECOVERY_LIFETIME_MS
from node.ledger.views.rendering import format_time_ms
from tests.support.api_server import services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.signing_clients import letting_people_in
from tests.support.small_ledger import Actor

PIA, DORA, EMIL, NEW, OTHER = (Actor(name) for name in ("pia", "dora", "emil", "pia, recovered", "otto"))
NOBODY = {"possible": True, "people": 0, "finishes": None, "ends": None, "unclaimed": False}


@pytest.mark.parametrize("protocol_version", [0])
async def test_who_knows_the_new_key_learns_when_it_can_replace_the_lost_one(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    for who, member in ((PIA, "north"), (DORA, "east"), (EMIL, "west")):
        chain.register(who, member)
    named = (PIA.key, NEW.key)

    async with letting_people_in(services_of(north, chain), tmp_path / "node.sock") as client:

        async def told(key: Actor = NEW) -> Any:
            query = {"patient": encode_did(PIA.key), "new_key": encode_did(key.key)}
            return (await client.get("/v1/recovery", params=query)).json()

        without_helpers = await told()
        chain.do("identity.set_recovery", SetRecovery((DORA.key, EMIL.key)), [PIA])
        before = await told()
        chain.do("identity.start_recovery", StartRecovery(*named), [DORA], "east")
        started_ms = chain.kept.head.header.time_ms
        first = await told()
        chain.do("identity.confirm_recovery", ConfirmRecovery(*named), [EMIL], "west")
        confirmed_ms = chain.kept.head.header.time_ms
        both = await told()
        other = await told(OTHER)

    ends = format_time_ms(started_ms + RECOVERY_LIFETIME_MS)
    assert without_helpers == NOBODY | {"possible": False}
    assert (before, other) == (NOBODY, NOBODY)
    assert first == NOBODY | {"people": 1, "finishes": None, "ends": ends}
    assert both == NOBODY | {"people": 2, "finishes": format_time_ms(confirmed_ms + RECOVERY_WAIT_MS), "ends": ends}
