"""The real program of the first release, on a person's machine, after the network has moved to protocol version 3."""

import json
import os
import subprocess

import pytest

from caretrace.protocol.members import Propose, Upgrade, VoteOn
from caretrace.protocol.transaction import derived_id
from tests.support.live_node import LiveChain
from tests.support.operated_nodes import operated
from tests.support.past_release import past_release
from tests.support.patience import PATIENCE_S
from tests.support.small_ledger import of_member

pytestmark = pytest.mark.long

MINUTE_MS = 60_000


def move_to(chain: LiveChain, version: int) -> None:
    upgrade = Upgrade(version, (chain.time_ms // MINUTE_MS + 7) * MINUTE_MS)
    change = Propose(upgrade.proposed_by("north"), None)
    proposal = chain.sign("network.propose", change, [of_member("north", "organisation")])
    chain.order(proposal)
    for name in ("south", "east"):
        chain.do("network.vote", VoteOn(derived_id(proposal.id), True), [of_member(name, "organisation")], name)
    chain.time_ms = upgrade.at_ms
    chain.order()


def test_its_calls_are_carried_out_and_the_node_tells_it_so(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    folder = tmp_path_factory.mktemp("o")
    program = past_release().program

    def old(*arguments: str) -> dict:
        places = {"CARETRACE_TESTNET": str(folder), "CARETRACE_WALLET": str(folder / "wallet"), "PYTHONPATH": ""}
        command = [program, *arguments, "--json"]
        done = subprocess.run(command, env=os.environ | places, capture_output=True, timeout=PATIENCE_S, check=False)
        return json.loads(done.stdout)

    with operated(folder) as network:
        old("key", "new", "pia", "--no-passphrase")
        old("patient", "register", "--as", "pia", "--node", "north")
        grant = ("consent", "grant", "--patient", "pia", "--to", "south", "--purpose", "TREAT", "--node", "north")
        consent = old(*grant)["consent"]
        for version in (1, 2, 3):
            move_to(network.chain, version)
        height = network.chain.kept.head.header.height

        # The chain's clock is ahead by now. A long timeout gives the call a long life.
        revocation = ("consent", "revoke", consent, "--as", "pia", "--node", "north")
        errors = [old(*call, "--timeout", "3000")["error"] for call in (grant, revocation)]

        assert [network.chain.kept.outcome(height + each, 0).code for each in (1, 2)] == ["ok", "ok"]
        assert ["IS IN FORCE" in error["message"] for error in errors] == [True, True]
