"""The real program of the first release, on a person's machine, after the network has moved to protocol version 3."""

import json
import os
import subprocess

import pytest

from tests.support.fixtures.old_program_on_version_3_fixtures import move_to
from tests.support.operated_nodes import operated
from tests.support.past_release import past_release
from tests.support.patience import PATIENCE_S

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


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

    with operated(folder, version=0) as network:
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
