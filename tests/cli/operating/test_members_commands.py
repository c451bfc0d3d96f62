import shutil
from pathlib import Path

import pytest

from caretrace.keys.keyfile import create_key_file
from caretrace.protocol.codec import typed_id
from node.ledger.contracts.entries import MEMBERS
from tests.support.fixtures.members_commands_fixtures import NAMES, card_file
from tests.support.governance_ledger import organisation
from tests.support.operated_nodes import Operated

pytestmark = pytest.mark.slow


@pytest.fixture
def keys(network: Operated) -> Path:
    """The organisations' cold keys, outside all homes."""
    for name in NAMES:
        create_key_file(network.folder / f"{name}.key", "organisation", {"organisation": organisation(name).seed}, None)
    return network.folder


def test_a_hospital_is_proposed_by_its_card_and_admitted_by_vote(network: Operated, keys: Path) -> None:
    proposed = network.ask("members", "propose", "admit", card_file(keys, "harbour"), "--key", f"{keys}/north.key")
    short = str(proposed["proposal"])[:12]
    second = network.ask("members", "vote", short, "--key", f"{keys}/south.key")
    third = network.ask("members", "vote", short, "--key", f"{keys}/east.key")

    assert proposed["decision"] == second["decision"] == "open"
    assert (third["decision"], third["status"], third["proposal"]) == ("accepted", "ok", proposed["proposal"])
    listing = network.ask("members", "list")
    assert (listing["engine"], listing["epoch"]) == ("pbft", 0)
    assert [member["name"] for member in listing["members"]] == ["east", "harbour", "north", "south", "west"]
    shown = network.ask("members", "show", "harbour")
    assert (shown["roles"], shown["validates"]) == (["observer"], False)
    listed = network.ask("members", "proposals")["proposals"]
    assert [each["status"] for each in listed] == ["accepted"]
    assert network.ask("members", "proposals", "--open")["proposals"] == []


def test_a_card_that_was_saved_by_an_editor_on_windows_is_read(network: Operated, keys: Path) -> None:
    saved = Path(card_file(keys, "harbour"))
    saved.write_bytes(b"\xef\xbb\xbf" + saved.read_bytes().replace(b"\n", b"\r\n"))

    assert network.ask("members", "propose", "admit", str(saved), "--key", f"{keys}/north.key")["decision"] == "open"


def test_a_change_that_is_proposed_twice_leads_to_the_open_proposal(network: Operated, keys: Path) -> None:
    changes = (
        ("admit", card_file(keys, "harbour")),
        ("role", "west", "observer", "--allow-fewer-than-four"),
        ("prefix", "west", "0614141"),
    )
    first = [network.ask("members", "propose", *change, "--key", f"{keys}/north.key") for change in changes[:2]]
    first.append(network.ask("members", "propose", *changes[2], "--key", f"{keys}/south.key"))

    again = [network.ask("members", "propose", *change, "--key", f"{keys}/east.key", exit_code=1) for change in changes]

    assert [each["error"]["code"] for each in again] == ["proposal.already_open"] * 3
    assert [each["proposal"] for each in again] == [each["proposal"] for each in first]
    assert all(each["proposal"] in each["error"]["hint"] for each in again)


@pytest.mark.parametrize("protocol_version", [0])
def test_who_proposes_an_upgrade_is_told_when_it_begins_and_whom_it_leaves_behind(
    network: Operated, keys: Path
) -> None:
    done = network.run("members", "propose", "upgrade", "1", "--key", f"{keys}/north.key")
    (proposal,) = network.ask("members", "proposals")["proposals"]
    again = network.ask(
        *("members", "propose", "upgrade", "1", "--at", proposal["change"]["at"], "--key", f"{keys}/south.key"),
        exit_code=1,
    )

    assert done.exit_code == 0
    assert f"begins at {proposal['change']['at']}" in done.stderr
    assert "Left behind by protocol version 1: south" in done.stderr
    assert (again["error"]["code"], again["proposal"]) == ("proposal.already_open", proposal["proposal"])

    voted = network.run("members", "vote", proposal["proposal"], "--key", f"{keys}/south.key")

    assert (voted.exit_code, "Left behind by protocol version 1" in voted.stderr) == (0, True)


@pytest.mark.parametrize("protocol_version", [0])
def test_another_member_that_proposes_the_same_upgrade_is_led_to_the_first_proposal(
    network: Operated, keys: Path
) -> None:
    propose = ("members", "propose", "upgrade", "1")
    first = network.ask(*propose, "--key", f"{keys}/north.key", "--node", "north")
    (proposal,) = network.ask("members", "proposals")["proposals"]
    by_south = ("--key", f"{keys}/south.key", "--node", "south")

    again = network.ask(*propose, "--at", proposal["change"]["at"], *by_south, exit_code=1)
    later = network.run(*propose, "--at", "20d", *by_south)

    assert (again["error"]["code"], again["proposal"]) == ("proposal.already_open", first["proposal"])
    assert later.exit_code == 0
    assert f"also proposed for {proposal['change']['at']}: caretrace members vote {first['proposal']}" in later.stderr


def test_what_is_proposed_and_how_the_votes_stand_is_told_in_words(network: Operated, keys: Path) -> None:
    proposed = network.ask("members", "propose", "admit", card_file(keys, "harbour"), "--key", f"{keys}/north.key")
    network.ask("members", "vote", proposed["proposal"], "--reject", "--key", f"{keys}/west.key")

    told = network.run("members", "proposals", "--open").stdout

    head, line = told.splitlines()
    assert head.split() == ["PROPOSAL", "CHANGE", "BY", "STATUS", "FOR", "AGAINST", "NEEDED", "UNTIL", "EVIDENCE"]
    assert line.split()[1:8] == ["admit", "harbour", "north", "open", "1", "1", "3"]


@pytest.mark.parametrize("protocol_version", [0])
def test_a_decided_proposal_shows_the_votes_that_decided_it(network: Operated, keys: Path) -> None:
    for name in ("harbour", "abbey"):
        decided(network, keys, "admit", card_file(keys, name))
    decided(network, keys, "role", "harbour", "validator")
    decided(network, keys, "role", "west", "observer", voters=("south", "east", "west"))

    _, *lines = network.run("members", "proposals").stdout.splitlines()

    assert [line.split()[-6:-2] for line in lines] == [
        ["accepted", "4", "0", "-"],
        *([["accepted", "3", "0", "-"]] * 3),
    ]


@pytest.mark.parametrize("protocol_version", [0])
def test_roles_and_removals_are_proposed_and_carry_what_they_rest_on(network: Operated, keys: Path) -> None:
    for name in ("harbour", "abbey"):
        decided(network, keys, "admit", card_file(keys, name))
    decided(network, keys, "role", "harbour", "validator")

    network.chain.convict("west")
    (evidence,) = network.ask("evidence", "list")["evidence"]

    suspended = network.ask(
        *("members", "propose", "role", "west", "observer", "--key", f"{keys}/north.key"),
        *("--evidence", evidence["evidence"][:12]),
    )
    removed = decided(network, keys, "remove", "abbey", voters=("south", "east", "west"))

    shown = network.ask("members", "proposals")["proposals"]
    assert shown[1]["proposal"] == suspended["proposal"]
    assert (shown[1]["evidence"], shown[1]["change"]) == (
        evidence["evidence"],
        {"kind": "role", "name": "west", "role": "observer"},
    )
    assert removed == "accepted"
    told = network.run("members", "show", "abbey").stdout
    assert "removed: its keys are no longer valid" in told
    member = MEMBERS.get(network.chain.kept.state, "abbey")
    assert member is not None
    assert member.roles == ()


def test_evidence_is_found_by_every_id_that_a_command_prints_of_it_whole_or_short(network: Operated) -> None:
    network.chain.convict("west")
    network.chain.convict("south", height=2)

    newest, listed = network.ask("evidence", "list")["evidence"]
    ids = (listed["evidence"], listed["transaction"])
    found = [network.ask("evidence", "show", each) for whole in ids for each in (whole, whole[:10])]

    assert (newest["member"], listed["member"]) == ("south", "west")
    assert found == [{"schema": "caretrace.evidence.show/1", **listed}] * 4
    receipt = ("receipt", "get", listed["evidence"][:10], "--out", str(network.folder / "west.receipt"))
    assert network.ask(*receipt)["equivocator"] == "west"


def test_a_proposal_cites_the_same_evidence_by_whichever_id_and_the_table_names_it(
    network: Operated, keys: Path
) -> None:
    network.chain.convict("west")
    (known,) = network.ask("evidence", "list")["evidence"]
    against = ("west", "--allow-fewer-than-four", "--key", f"{keys}/north.key", "--evidence")

    network.ask("members", "propose", "remove", *against, known["transaction"][:10])
    network.ask("members", "propose", "role", "west", "observer", *against[1:], known["evidence"])
    told = network.run("members", "proposals").stdout

    _, *lines = told.splitlines()
    assert [line.split()[-1] for line in lines] == [known["evidence"][:12]] * 2


def test_nothing_is_proposed_on_evidence_that_the_node_does_not_know_against_the_member(
    network: Operated, keys: Path
) -> None:
    other = network.chain.convict("south").id.hex()
    harmless = network.ask("audit", "patient", "pia")["entries"][0]["transaction"]
    height = network.ask("status")["height"]
    propose = ("members", "propose", "role", "west", "observer", "--key", f"{keys}/north.key", "--evidence")

    refused = {
        each: network.refusal(*propose, each, exit_code=exit_code)["code"]
        for each, exit_code in (("ab" * 32, 5), (typed_id("e", b"x" * 32), 5), (harmless, 5), (other, 2))
    }

    assert list(refused.values()) == ["tx.not_found", "evidence.not_found", "evidence.not_found", "usage"]
    assert network.ask("status")["height"] == height


def test_who_may_not_go_before_another_validates_is_told_how_the_members_accept_it(
    network: Operated, keys: Path
) -> None:
    suspend = ("members", "propose", "role", "west", "observer", "--key", f"{keys}/north.key")

    refused = network.refusal(*suspend, exit_code=4)

    assert refused["code"] == "network.too_few_validators"
    assert "--allow-fewer-than-four" in refused["hint"]
    assert network.ask(*suspend, "--allow-fewer-than-four")["decision"] == "open"


def decided(network: Operated, keys: Path, *change: str, voters: tuple[str, ...] = ("south", "east")) -> str:
    signed = ["--despite-silent"] * (change[0] != "admit") + ["--key"]  # Only two members have a node here.
    proposed = network.ask("members", "propose", *change, *signed, f"{keys}/north.key")
    votes = [network.ask("members", "vote", proposed["proposal"], *signed, f"{keys}/{name}.key") for name in voters]
    return str(votes[-1]["decision"])


@pytest.mark.parametrize(
    ("arguments", "exit_code", "code"),
    [
        (("propose", "remove", "west", "--key", "north.key"), 4, "network.too_few_validators"),
        (("propose", "remove", "moon", "--key", "north.key"), 5, "member.unknown"),
        (("propose", "role", "west", "validator", "--key", "north.key"), 1, "member.role_same"),
        (("propose", "remove", "west", "--key", "none.key"), 5, "keyfile.not_found"),
        (("propose", "remove", "west", "--key", "stranger.key"), 1, "organisation_key.unknown"),
        (("propose", "remove", "west", "--key", "pia.key"), 1, "keyfile.damaged"),
        (("propose", "remove", "west", "--evidence", "it-lies", "--key", "north.key"), 2, "usage"),
        (("vote", "p-aaaa", "--key", "north.key"), 5, "proposal.not_found"),
        (("vote", "c-aaaa", "--key", "north.key"), 2, "usage"),
        (("show", "moon"), 5, "member.unknown"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, tuple) else str(value),
)
def test_what_cannot_be_decided_is_refused_by_a_stable_code(
    shared: Operated, tmp_path: Path, arguments: tuple[str, ...], exit_code: int, code: str
) -> None:
    for file, member in (("north", "north"), ("stranger", "moon")):
        secrets = {"organisation": organisation(member).seed}
        create_key_file(tmp_path / f"{file}.key", "organisation", secrets, None)
    shutil.copy(shared.folder / "wallet" / "pia.key", tmp_path)
    whole = [f"{tmp_path}/{part}" if part.endswith(".key") else part for part in arguments]

    assert shared.refusal("members", *whole, exit_code=exit_code)["code"] == code


def test_who_verifies_a_receipt_of_later_validators_is_told_which_file_is_missing(
    network: Operated, keys: Path
) -> None:
    decided(network, keys, "role", "west", "observer", "--allow-fewer-than-four")
    transaction = network.chain.convict("west").id.hex()
    file = str(network.folder / "west.receipt")
    network.ask("receipt", "get", transaction, "--out", file)

    refused = network.refusal("receipt", "verify", file, "--genesis", str(network.genesis_file), exit_code=6)

    assert (refused["code"], refused["hint"][:13]) == ("receipt.invalid", "--epochs FILE")


def test_an_observer_has_no_vote(network: Operated, keys: Path) -> None:
    decided(network, keys, "admit", card_file(keys, "harbour"))
    create_key_file(keys / "harbour.key", "organisation", {"organisation": organisation("harbour").seed}, None)
    proposed = network.ask("members", "propose", "admit", card_file(keys, "abbey"), "--key", f"{keys}/north.key")

    refused = network.refusal("members", "vote", proposed["proposal"], "--key", f"{keys}/harbour.key", exit_code=4)

    assert refused["code"] == "network.not_validator"


def test_a_patient_lets_in_a_hospital_that_joined_later(network: Operated, keys: Path) -> None:
    decided(network, keys, "admit", card_file(keys, "harbour"))
    grant = ("consent", "grant", "--patient", "pia", "--purpose", "TREAT", "--node", "north")

    granted = [network.ask(*grant, "--to", name)["consent"] for name in ("harbour", "harbour/nurse")]

    shown = [network.ask("consent", "show", each, "--node", "north")["provision"] for each in granted]
    assert [(each["members"], each["roles"]) for each in shown] == [(["harbour"], []), ([], ["harbour/nurse"])]
