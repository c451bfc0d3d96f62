"""How an enrolment goes on by itself on an otherwise idle network, whoever of its members is up."""

import secrets
import time
from collections.abc import Sequence

import pytest

from caretrace.protocol.block import OUTCOME
from caretrace.protocol.codec import Value
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.members import Appoint, Propose, VoteOn
from caretrace.protocol.people import EnrolPractitioner, RegisterPatient
from caretrace.protocol.study import PORTION, ApproveStudy, RegisterStudy, SetResearchRule, StudyEnrolled, StudyTerms
from caretrace.protocol.transaction import (
    Transaction,
    decode_transaction,
    derived_id,
    encode_body,
    encode_envelope,
    sign_body,
)
from node.ledger.contracts.entries import STUDIES
from node.ledger.contracts.study import ENROLLING, ETHICS_BOARDS
from node.ledger.replication import system_transactions
from node.ledger.replication.system_transactions import enrolment_submitter_rank
from tests.node.ledger.replication.conftest import Make
from tests.support.chain import NAMES
from tests.support.governance_ledger import organisation
from tests.support.libp2p_members import until
from tests.support.research_ledger import HMB, PROTOCOL, rule
from tests.support.small_ledger import Actor, service
from tests.support.wired_nodes import WiredNode, are_level, running

pytestmark = pytest.mark.network

REN = Actor("ren")
BOARD = Actor("board")
PATIENTS = [Actor(f"patient {number}") for number in range(PORTION + 1)]


def signed(genesis: Genesis, method: str, arguments: Value, signers: Sequence[Actor], payer: str) -> Transaction:
    not_after_s = int(time.time()) + 300
    keys = [signer.key for signer in signers]
    body = encode_body(genesis.chain_id, secrets.token_bytes(16), not_after_s, payer, keys, method, arguments)
    return decode_transaction(encode_envelope(body, [sign_body(body, signer.seed) for signer in signers]))


async def order(node: WiredNode, *transactions: Transaction) -> None:
    """Hand transactions in, and wait until the ledger has them."""
    await node.intake.submit([transaction.envelope for transaction in transactions])
    await until(lambda: all(node.ledger.contains(transaction.id) for transaction in transactions))


async def approved_study(node: WiredNode, genesis: Genesis) -> bytes:
    """Let patients set rules, and a study of south be stated and approved, by one node."""
    times = (int(time.time()) - 60, int(time.time()) + 86_400)
    for person, member, role in ((REN, "south", "researcher"), (BOARD, "east", "ethics-board")):
        enrolment = EnrolPractitioner(person.sealing_key, role, *times)
        await order(node, signed(genesis, "identity.enrol_practitioner", enrolment, [person, service(member)], member))
    appointing = Propose(Appoint("east", BOARD.key, "ethics"), None)
    proposed = signed(genesis, "network.propose", appointing, [organisation("north")], "north")
    await order(node, proposed)
    for member in ("west", "east"):
        vote = VoteOn(derived_id(proposed.id), approve=True)
        await order(node, signed(genesis, "network.vote", vote, [organisation(member)], member))
    assert ETHICS_BOARDS.get(node.ledger.state) == (BOARD.key,)
    await order(
        node,
        *(
            signed(
                genesis,
                "identity.register_patient",
                RegisterPatient(each.sealing_key),
                [each, service("north")],
                "north",
            )
            for each in PATIENTS
        ),
    )
    wish = SetResearchRule(rule())
    await order(node, *(signed(genesis, "consent.set_research_rule", wish, [each], "north") for each in PATIENTS))
    terms = StudyTerms(
        permission=HMB,
        diseases=(),
        modifiers=(),
        categories=("laboratory",),
        start_s=times[0],
        end_s=times[1],
        protocol=PROTOCOL,
    )
    stated = signed(genesis, "study.register", RegisterStudy(None, terms), [REN], "south")
    await order(node, stated)
    study = derived_id(stated.id)
    await order(node, signed(genesis, "study.approve", ApproveStudy(study, 1, PROTOCOL), [BOARD], "east"))
    return study


def is_enrolled(node: WiredNode, study: bytes) -> bool:
    entry = STUDIES.get(node.ledger.state, study)
    return entry is not None and entry.participants == len(PATIENTS) and not ENROLLING.get(node.ledger.state).work


def portions(node: WiredNode) -> list[StudyEnrolled]:
    outcomes = [
        OUTCOME.decode(each) for height in range(1, node.height + 1) for each in node.ledger.block(height).outcomes
    ]
    return [event for outcome in outcomes for event in outcome.events if isinstance(event, StudyEnrolled)]


async def test_the_leading_members_node_has_everybody_enrolled_who_matches(genesis: Genesis, make: Make) -> None:
    nodes = [make(name) for name in NAMES]
    async with running(*nodes):
        study = await approved_study(nodes[0], genesis)
        await until(lambda: all(is_enrolled(node, study) for node in nodes))
        await until(lambda: are_level(nodes))

    told = portions(nodes[0])
    assert [(event.member, event.page) for event in told] == [("south", 0), ("south", 1)]
    assert sorted(each.patient for event in told for each in event.participants) == sorted(
        each.key for each in PATIENTS
    )
    assert [
        enrolment_submitter_rank(nodes[0].ledger.state, name, study) for name in ("south", "west", "east", "north")
    ] == [
        0,
        1,
        2,
        3,
    ]


async def test_a_version_that_follows_at_once_is_enrolled_by_the_leading_member_too(
    genesis: Genesis, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(system_transactions, "PORTIONS_AGAIN_S", 3600.0)
    nodes = [make(name) for name in NAMES]
    async with running(*nodes):
        study = await approved_study(nodes[0], genesis)
        await until(lambda: all(is_enrolled(node, study) for node in nodes))
        terms = STUDIES.get(nodes[0].ledger.state, study).terms

        await order(nodes[0], signed(genesis, "study.register", RegisterStudy(study, terms), [REN], "south"))
        await order(nodes[0], signed(genesis, "study.approve", ApproveStudy(study, 2, PROTOCOL), [BOARD], "east"))
        await until(lambda: len(portions(nodes[0])) == 4)

    assert {event.member for event in portions(nodes[0])} == {"south"}


async def test_where_the_leading_member_is_down_another_takes_its_turn(genesis: Genesis, make: Make) -> None:
    nodes = [make(name) for name in NAMES if name != "south"]
    async with running(*nodes):
        study = await approved_study(nodes[0], genesis)
        await until(lambda: all(is_enrolled(node, study) for node in nodes))

    assert {event.member for event in portions(nodes[0])} == {"west"}
