"""One command of each member takes a network through all the protocol versions that it lacks."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.keys.keyfile import create_key_file
from caretrace.protocol.members import Upgrade
from node.ledger.contracts.protocol import coming_upgrade
from tests.support.fixtures.members_commands_fixtures import NAMES
from tests.support.governance_ledger import organisation
from tests.support.operated_nodes import Operated, operated

pytestmark = pytest.mark.slow

AT = "2099-01-01T00:00:00Z"
AT_MS = 4_070_908_800_000


class Members:
    def __init__(self, network: Operated) -> None:
        self.network = network
        for name in NAMES:
            seed = {"organisation": organisation(name).seed}
            create_key_file(network.folder / f"{name}.key", "organisation", seed, None)

    def words(self, member: str, command: str) -> list[str]:
        return ["members", *command.split(), "--key", f"{self.network.folder}/{member}.key", "--node", "north"]

    def ask(self, member: str, command: str, exit_code: int = 0) -> dict:
        return self.network.ask(*self.words(member, command), exit_code=exit_code)

    def propose(self, command: str = f"8 --at {AT}") -> str:
        return self.ask("north", f"propose upgrade {command}")["proposal"]

    def vote(self, proposal: str, *members: str) -> list[list[int]]:
        """Return the versions that are undecided after each vote."""
        return [self.ask(member, f"vote {proposal}")["undecided"] for member in members]

    def open_proposal(self, version: int) -> str:
        listed = self.network.ask("members", "proposals", "--open")["proposals"]
        return next(each["proposal"] for each in listed if each["change"]["version"] == version)

    @property
    def coming(self) -> Upgrade | None:
        return coming_upgrade(self.network.chain.ledger.state)


@pytest.fixture
def members(tmp_path: Path, protocol_version: int) -> Iterator[Members]:
    with operated(tmp_path, version=protocol_version) as network:
        yield Members(network)


@pytest.mark.parametrize("protocol_version", [4])
def test_four_versions_take_one_proposal_and_one_vote_of_each_member(members: Members) -> None:
    goal = members.propose()

    undecided = members.vote(goal, "south", "east", "west")

    assert undecided == [[5, 6, 7, 8], [6, 7], []]
    assert members.coming == Upgrade(8, AT_MS)
    assert members.ask("south", f"propose upgrade 8 --at {AT}", 1)["error"]["code"] == "upgrade.already_accepted"


@pytest.mark.parametrize("protocol_version", [6])
def test_two_versions_need_only_a_quorum(members: Members) -> None:
    assert members.vote(members.propose(), "south", "east") == [[7, 8], []]
    assert members.coming == Upgrade(8, AT_MS)


@pytest.mark.parametrize("protocol_version", [3])
def test_a_proposal_that_came_after_a_members_vote_needs_the_same_command_again(members: Members) -> None:
    goal = members.propose()
    members.vote(goal, "south", "east")

    told = members.network.run(*members.words("west", f"vote {goal}")).stderr
    before = members.coming

    assert f"Not decided yet: version 7. One command approves all: caretrace members vote {goal}" in told
    assert before == Upgrade(6, AT_MS)
    assert members.vote(goal, "north") == [[]]
    assert members.coming == Upgrade(8, AT_MS)


@pytest.mark.parametrize("protocol_version", [6])
def test_a_vote_for_a_lower_version_approves_no_higher_one(members: Members) -> None:
    members.propose()

    members.vote(members.open_proposal(7), "south", "east")

    assert members.coming == Upgrade(7, AT_MS)


@pytest.mark.parametrize("protocol_version", [4])
def test_no_vote_proposes_a_step_again_that_the_members_have_rejected(members: Members) -> None:
    goal = members.propose()
    lowest = members.open_proposal(5)
    for member in ("south", "east"):
        members.ask(member, f"vote {lowest} --reject")

    members.vote(goal, "west")

    listed = members.network.ask("members", "proposals")["proposals"]
    assert [(each["change"]["version"], each["status"]) for each in listed] == [(5, "rejected"), (8, "open")]


@pytest.mark.parametrize("protocol_version", [6])
def test_a_cancellation_covers_all_versions_and_frees_the_way_for_another_time(members: Members) -> None:
    first = members.propose()
    members.vote(first, "south", "east")

    members.vote(members.propose("--cancel"), "south", "east")
    cancelled = members.coming
    late = members.ask("west", f"vote {first}", 1)
    members.vote(members.propose("8 --at 2099-01-01T00:01:00Z"), "south", "east")

    assert (cancelled, late["error"]["code"]) == (None, "proposal.closed")
    assert members.coming == Upgrade(8, AT_MS + 60_000)


@pytest.mark.parametrize("protocol_version", [6])
def test_only_an_accepted_upgrade_can_be_cancelled(members: Members) -> None:
    members.propose()

    assert members.ask("north", "propose upgrade 8 --cancel", 5)["error"]["code"] == "upgrade.not_found"


@pytest.mark.parametrize("protocol_version", [6])
def test_a_new_proposal_fills_the_hole_below_a_version_that_was_accepted_before(members: Members) -> None:
    goal = members.propose()
    lowest = members.open_proposal(7)
    for member in ("south", "east"):
        members.ask(member, f"vote {lowest} --reject")
    members.vote(goal, "south", "east")

    told = members.network.run(*members.words("north", "propose upgrade 8 --at 2099-01-01T00:01:00Z")).stderr
    members.vote(members.open_proposal(7), "south", "east")

    assert "Versions 7 and 8 begin at 2099-01-01T00:01:00" in told
    assert members.coming == Upgrade(8, AT_MS + 60_000)


@pytest.mark.parametrize("protocol_version", [6])
def test_officers_get_one_file_for_each_version(members: Members) -> None:
    goal = members.propose()
    members.vote(goal, "south")
    words = []

    for number in range(2):
        file = f"{members.network.folder}/vote-{number}.json"
        words.append(members.ask("east", f"vote {goal} --out {file}")["words"])
        members.network.ask("members", "send", file, "--node", "north")

    assert ["version 8" in words[0], "version 7" in words[1]] == [True, True]
    assert members.coming == Upgrade(8, AT_MS)


@pytest.mark.parametrize("protocol_version", [6])
def test_the_passphrase_is_asked_for_once(members: Members, monkeypatch: pytest.MonkeyPatch) -> None:
    file = members.network.folder / "north.key"
    file.unlink()
    create_key_file(file, "organisation", {"organisation": organisation("north").seed}, b"a long secret")
    asked = []
    monkeypatch.setattr("cli.passphrases._ask_passphrase", lambda *_: asked.append(True) or b"a long secret")

    members.propose()

    assert (len(members.network.ask("members", "proposals")["proposals"]), asked) == (2, [True])
