"""A member takes back a proposal that it has made by mistake."""

import re
from contextlib import contextmanager

import pytest

from caretrace.keys.keyfile import create_key_file
from tests.support.governance_ledger import organisation
from tests.support.operated_nodes import operated

pytestmark = pytest.mark.slow

NAMES = ("north", "east", "south", "west")


@contextmanager
def council(folder, version):
    """Yield a function that types a `members` command at a hospital, with its organisation key."""
    with operated(folder, names=NAMES, version=version) as network:
        for name in NAMES:
            create_key_file(folder / f"{name}.key", "organisation", {"organisation": organisation(name).seed}, None)

        def members(name, *words, exit_code=0):
            return network.ask("members", *words, "--node", name, "--key", f"{folder}/{name}.key", exit_code=exit_code)

        yield network, members


def test_only_the_proposer_withdraws_and_can_then_propose_again(tmp_path):
    with council(tmp_path, 8) as (network, members):
        for _ in range(3):  # A member has only two places for open proposals.
            proposal = members("north", "propose", "regulator", "east")["proposal"]
            members("south", "vote", proposal)
            refused = members("south", "withdraw", proposal, exit_code=2)

            assert "only north can withdraw" in str(refused)
            assert members("north", "withdraw", proposal)["decision"] == "rejected"

        listed = network.ask("members", "proposals", "--node", "east")["proposals"]
        assert [(each["status"], each["withdrawn"]) for each in listed] == [("rejected", True)] * 3
        shown = network.run("members", "proposals", "--node", "east").stdout
        assert re.findall(r"withdrawn +(\d) +(\d)", shown) == [("1", "0")] * 3

        late = members("east", "vote", proposal, exit_code=1)["error"]
        assert (late["code"], late["message"]) == ("proposal.closed", "this proposal is closed (withdrawn)")
        entries = network.ask("audit", "network", "--all", "--node", "east")["entries"]
        refused_votes = [each for each in entries if each["code"] == "proposal.closed"]
        assert [each["detail"] for each in refused_votes] == [late["message"]]


def test_before_version_8_the_proposer_is_told_what_to_do_instead(tmp_path):
    with council(tmp_path, 7) as (_, members):
        proposal = members("north", "propose", "regulator", "east")["proposal"]

        refused = members("north", "withdraw", proposal, exit_code=1)

        assert "ask the other members to reject it" in str(refused)
