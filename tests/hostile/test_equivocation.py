"""A primary that tells different members different things: nobody forks, and whoever sees both names it."""

from collections.abc import Iterator

import pytest

from caretrace.client.http import Json
from caretrace.keys.keyfile import load_key_file
from caretrace.protocol.block import VoteType, evidence_id, verify_evidence
from caretrace.protocol.codec import typed_id
from caretrace.protocol.members import EquivocationProven, Evidence, SignedVote
from caretrace.protocol.receipt import Proven
from tests.support.hostile_network import HONEST, HOSTILE, network_with_guests
from tests.support.hostile_validator import HostileValidator, Made, hostile_validator, in_time
from tests.support.raw_transactions import Caller, committed, harmless, order, outcome_of
from tests.support.running_network import RunningNetwork, until

pytestmark = pytest.mark.cluster

ACCUSED = f"{HOSTILE} signed two conflicting votes: "


def two_blocks(bad: HostileValidator) -> tuple[Made, Made]:
    """Two valid blocks of one view and height."""
    view = bad.take_turn()
    return bad.block(harmless(bad.network), view=view), bad.block(harmless(bad.network), view=view)


def voters(bad: HostileValidator, kind: VoteType, made: Made) -> set[str]:
    """Who has voted so for a block in the view that it was made in."""
    return {peer for peer, vote in bad.member.votes_for(made.digest) if (vote.kind, vote.view) == (kind, made.view)}


def is_divided(bad: HostileValidator, first: Made, second: Made) -> bool:
    """Whether east has voted for one block, and north and west know of each other that they have for the other."""
    return voters(bad, VoteType.PREPARE, first) == {"east"} and voters(bad, VoteType.COMMIT, second) == {
        "north",
        "west",
    }


def accusations(bad: HostileValidator, made: Made) -> dict[str, int]:
    """How often each honest node's log shows that the hostile member signed this proposal, and another."""
    signature = bad.proposal(made).signature.hex()
    lines = {name: [line for line in bad.network.log(name).splitlines() if ACCUSED in line] for name in HONEST}
    return {name: sum(signature in line for line in said) for name, said in lines.items()}


def told_to_all(bad: HostileValidator) -> Made | None:
    """Propose two blocks to everybody. Return the first; None if it was decided before anybody saw the second."""
    first, second = two_blocks(bad)
    for proposal in [bad.proposal(first), bad.proposal(second)]:
        bad.member.tell(proposal, *HONEST)
    order(bad.network)
    return first if any(accusations(bad, first).values()) else None


def convicted_of(bad: HostileValidator, made: Made) -> Proven:
    """What the receipt proves by which the hostile member is convicted for a block's height, alike on every node."""
    node_key = bad.genesis.validators.validators[bad.position].node_key
    name = typed_id("e", evidence_id(node_key, made.header.height))

    def shown(node: str) -> list[Json]:
        listed = bad.network.node(node).get("/v1/evidence", Json)["evidence"]
        return [each for each in listed if each["height"] == made.header.height]

    until(lambda: all(shown(node) for node in HONEST))
    until(lambda: bad.network.is_level(*HONEST))
    assert {each["evidence"] for node in HONEST for each in shown(node)} == {name}
    ((transaction,),) = {tuple(each["transaction"] for each in shown(node)) for node in HONEST}
    return committed(bad.network, "west", str(transaction))


def block_at(bad: HostileValidator, height: int) -> bytes:
    """The digest of the block that all honest nodes hold at a height, once they stand on one chain."""
    until(lambda: bad.network.is_level(*HONEST))
    (digest,) = {bad.network.node(name).get(f"/v1/blocks/{height}", Json)["hash"] for name in HONEST}
    return bytes.fromhex(digest)


def test_two_blocks_to_different_backups_fork_nobody_and_the_equivocator_is_named(bad: HostileValidator) -> None:
    def told() -> tuple[Made, Made] | None:
        first, second = two_blocks(bad)
        bad.member.tell(bad.proposal(first), "east")
        bad.member.tell(bad.proposal(second), "north", "west")
        until(lambda: is_divided(bad, first, second) or bad.is_too_late(first.view))
        bad.member.tell(bad.proposal(second), "east")
        bad.member.tell(bad.proposal(first), "north", "west")
        order(bad.network)
        have_seen_both = all(accusations(bad, first).values()) and all(accusations(bad, second).values())
        return (first, second) if have_seen_both and is_divided(bad, first, second) else None

    first, second = in_time(told)

    # Two that voted alike and the primary's own vote are a quorum: the next view has to keep their block.
    assert block_at(bad, first.header.height) == second.digest
    assert accusations(bad, first) == accusations(bad, second) == dict.fromkeys(HONEST, 1)
    proven = convicted_of(bad, first)
    (event,) = proven.outcome.events
    assert isinstance(event, EquivocationProven)
    assert (event.member, event.height, event.view) == (HOSTILE, first.header.height, first.view)
    evidence = proven.transaction.arguments
    assert {evidence.first.digest, evidence.second.digest} == {first.digest, second.digest}
    verify_evidence(evidence, bad.genesis.chain_id)


def test_the_receipt_of_the_evidence_says_to_anyone_who_lied_without_a_node(bad: HostileValidator) -> None:
    network = bad.network
    convicted_of(bad, in_time(lambda: told_to_all(bad)))
    first, *_ = network.ask("evidence", "list", "--node", "north")["evidence"]
    receipt = str(network.folder / "liar.receipt")
    genesis = str(network.folder / "genesis.json")

    shown = network.ask("evidence", "show", first["evidence"][:10], "--node", "west")
    network.ask("receipt", "get", shown["transaction"], "--out", receipt, "--node", "east")
    proved = network.ask("receipt", "verify", receipt, "--genesis", genesis)

    assert (shown["member"], proved["equivocator"]) == (HOSTILE, HOSTILE)
    assert proved["node_key"] == shown["node_key"]
    assert proved["first"] != proved["second"]


@pytest.mark.long
def test_a_block_that_was_committed_at_one_member_alone_is_committed_at_all(bad: HostileValidator) -> None:
    def told() -> tuple[Made, Made] | None:
        first, second = two_blocks(bad)
        commits = [bad.vote(VoteType.COMMIT, made, bad.result_of(made)) for made in (first, second)]
        bad.member.tell(bad.proposal(first), "east")
        bad.member.tell(bad.proposal(second), "north", "west")
        until(lambda: is_divided(bad, first, second) or bad.is_too_late(first.view))
        bad.member.tell(commits[0], "east", "west")
        bad.member.tell(commits[1], "north")
        until(lambda: bad.network.status("north")["height"] == second.header.height or bad.is_too_late(first.view))
        is_committed = bad.network.status("north")["height"] == second.header.height
        order(bad.network)
        return (first, second) if is_committed else None

    first, second = in_time(told)
    height = second.header.height

    assert block_at(bad, height) == second.digest
    # Nobody was told both: what one brought to the next view convicts it before another.
    assert convicted_of(bad, first).outcome.code == "ok"


@pytest.mark.long
def test_a_member_that_forges_evidence_against_another_convicts_nobody(bad: HostileValidator) -> None:
    bad.follow()
    north = bad.network.genesis.member("north")
    assert north is not None
    height = bad.chain.head.header.height
    votes = [SignedVote(2, bytes([number]) * 32, bytes(32), bytes([number]) * 64) for number in (1, 2)]
    secrets = load_key_file(bad.network.place(HOSTILE).home / "keys" / "node.key").open_secrets(None)
    liar = Caller(secrets["service"], bad.genesis.chain_id, HOSTILE)

    envelope = liar.call("network.evidence", Evidence(north.node_key, 0, 0, height, *votes))

    assert outcome_of(bad.network, "east", envelope) == "evidence.forged"
    listed = bad.network.node("east").get("/v1/evidence", Json)["evidence"]
    assert {each["member"] for each in listed} <= {HOSTILE}


@pytest.mark.long
def test_a_vote_for_a_result_that_nobody_else_got_counts_for_nothing(bad: HostileValidator) -> None:
    def told() -> tuple[Made, bytes] | None:
        made, _ = two_blocks(bad)
        result = bad.result_of(made)
        bad.member.tell(bad.vote(VoteType.COMMIT, made, bytes(31) + b"\x01"), *HONEST)
        bad.member.tell(bad.proposal(made), *HONEST)
        return (made, result) if bad.is_taken(made) else None

    made, result = in_time(told)

    certificate = bad.chain.head.certificate
    assert certificate is not None
    assert (certificate.digest, certificate.result) == (made.digest, result)
    assert bad.position not in certificate.signers


@pytest.fixture
def own(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """A network of its own, which may shut its hostile member out."""
    with network_with_guests(tmp_path_factory.mktemp("s") / "net") as network:
        network.kill(HOSTILE)
        yield network


@pytest.mark.long
def test_the_members_suspend_an_equivocator_on_its_evidence_and_take_it_back_with_a_new_key(
    own: RunningNetwork,
) -> None:
    with hostile_validator(own, *HONEST) as bad:
        convicted_of(bad, in_time(lambda: told_to_all(bad)))
        (known,) = own.ask("evidence", "list", "--node", "north")["evidence"]
        # Of four none can go, unless those who stay accept that none of them may lie.
        suspend = ("role", HOSTILE, "observer", "--evidence", known["evidence"][:10])
        refused = own.refusal("members", "propose", *suspend, *voice_of(own, "north"), exit_code=4)
        suspended = decide(own, *suspend, "--allow-fewer-than-four")
        until(lambda: {own.status(name)["epoch"] for name in HONEST} == {1})
        own.add_record()

    assert "--allow-fewer-than-four" in refused["hint"]
    assert suspended == "accepted"
    assert own.status("north")["quorum"] == {"have": 3, "need": 2}
    assert own.ask("members", "proposals", "--node", "west")["proposals"][0]["evidence"] == known["evidence"]
    assert standing(own) == (["observer"], False)

    own.start(HOSTILE)
    until(own.is_level)
    assert own.status(HOSTILE)["membership"] == "observer: it lost its vote with epoch 1"
    own.ask("members", "rekey", *voice_of(own, HOSTILE))
    own.ask("stop", "--force", "--home", str(own.place(HOSTILE).home))
    own.start(HOSTILE)
    assert decide(own, "role", HOSTILE, "validator") == "accepted"
    until(lambda: own.status(HOSTILE)["membership"] == "validator" and own.is_ready(HOSTILE))
    assert standing(own) == (["validator"], True)
    # Of four three must agree: without west its vote is needed.
    own.kill("west")
    own.add_record()


def voice_of(network: RunningNetwork, name: str) -> tuple[str, ...]:
    return ("--key", str(network.folder / "cold" / f"{name}-organisation.key"), "--node", name)


def decide(network: RunningNetwork, *change: str) -> str:
    """Let north propose a change, and the other honest members approve until it is decided."""
    answer = network.ask("members", "propose", *change, *voice_of(network, "north"))
    for name in ("east", "west"):
        if answer["decision"] == "open":
            answer = network.ask("members", "vote", answer["proposal"], *voice_of(network, name))
    return str(answer["decision"])


def standing(network: RunningNetwork) -> tuple[list[str], bool]:
    """What the list of members says of the hostile one."""
    members = network.ask("members", "list", "--node", "east")["members"]
    return next((each["roles"], each["validates"]) for each in members if each["name"] == HOSTILE)
