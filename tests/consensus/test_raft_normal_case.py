import pytest
from msgspec.structs import replace

from caretrace.protocol.block import ZERO_DIGEST, VoteType, verify_certificate
from consensus.engine import (
    BlockChecked,
    BlockExecuted,
    Broadcast,
    CatchUp,
    CheckBlock,
    CompactVoteLog,
    DeliverBlock,
    DraftBlock,
    Halt,
    PeerFault,
    PersistedState,
    PersistVotes,
    ReportEquivocation,
)
from consensus.raft.state import RECORD, TermRecord
from consensus.votes import Proposal, VoteRecord
from tests.consensus.raft_bench import RaftBench, commits, told
from tests.consensus.replica_bench import CHAIN_ID, RESULT, of_kind
from tests.simulation.signing import RealSigner


def test_the_leader_of_term_0_proposes_without_an_election_once_its_block_is_persisted() -> None:
    bench = RaftBench(position=0)
    header = bench.header()

    effects = bench.draft(header)

    assert of_kind(bench.effects, DraftBlock) == [DraftBlock(0, 1)]
    (persist,) = of_kind(effects, PersistVotes)
    (broadcast,) = of_kind(effects, Broadcast)
    assert (broadcast.after, persist.bodies_of) == (persist.token, header.digest())
    assert [proposal.header for proposal in told(effects, Proposal)] == [header]


def test_a_follower_acknowledges_what_it_has_checked_executed_and_persisted_and_nothing_before() -> None:
    bench = RaftBench()
    header = bench.header()

    proposed = bench.receive(0, bench.proposal(header))
    checked = bench.step(BlockChecked(header.digest(), None))
    executed = bench.step(BlockExecuted(header.digest(), RESULT))

    (check,) = of_kind(proposed, CheckBlock)
    assert (check.certified, check.holders) == (False, ("m0",))
    assert commits([*proposed, *checked]) == []
    assert commits(executed) == [bench.vote(1, VoteType.COMMIT, header)]
    (persist,) = of_kind(executed, PersistVotes)
    assert of_kind(executed, Broadcast)[0].after == persist.token
    assert persist.bodies_of == header.digest()
    record = RECORD.decode(persist.records[0])
    assert isinstance(record, VoteRecord)
    assert record.header == header


def test_a_majority_of_commits_decides_and_their_certificate_holds_for_any_verifier() -> None:
    bench = RaftBench()
    bench.signers = RealSigner
    bench.boot(PersistedState(bench.genesis, None, RESULT, ()))
    bench.answer()
    header = bench.header()

    effects = bench.accept_it(header)
    assert of_kind(effects, DeliverBlock) == []
    decided = bench.receive(2, bench.vote(2, VoteType.COMMIT, header))

    (deliver,) = of_kind(decided, DeliverBlock)
    assert deliver.certificate.signers == (1, 2)
    verify_certificate(deliver.certificate, VoteType.COMMIT, CHAIN_ID, bench.validators)
    (truncate,) = of_kind(decided, CompactVoteLog)
    assert [RECORD.decode(record) for record in truncate.records] == [TermRecord(0, 0, True)]


def test_commits_of_different_terms_or_results_are_never_counted_together() -> None:
    bench = RaftBench(count=5)
    header = bench.header()
    bench.accept_it(header)

    other_term = bench.receive(2, bench.vote(2, VoteType.COMMIT, header, view=5))
    other_result = bench.receive(3, bench.vote(3, VoteType.COMMIT, header, result=bytes(31) + b"x"))
    third = bench.receive(4, bench.vote(4, VoteType.COMMIT, header))

    assert of_kind([*other_term, *other_result, *third], DeliverBlock) == []
    assert of_kind(bench.receive(0, bench.vote(0, VoteType.COMMIT, header)), DeliverBlock) != []


def test_a_follower_that_lacks_the_decided_block_catches_up() -> None:
    bench = RaftBench()
    header = bench.header()

    bench.receive(0, bench.vote(0, VoteType.COMMIT, header))
    effects = bench.receive(2, bench.vote(2, VoteType.COMMIT, header))

    assert of_kind(effects, CatchUp) == [CatchUp(1, ("m0", "m2"))]


def test_one_acknowledgement_is_cast_in_a_term_whatever_else_its_leader_says() -> None:
    bench = RaftBench()
    bench.accept_it(bench.header())

    effects = bench.accept_it(bench.header(body=b"b"), body=b"b")

    assert commits(effects) == []
    assert [effect.member for effect in of_kind(effects, ReportEquivocation)] == ["m0"]


def test_who_executes_to_another_result_than_the_majority_halts() -> None:
    bench = RaftBench(count=5)
    header = bench.header()
    bench.accept_it(header)
    other = bytes(31) + b"x"

    effects = [
        effect
        for signer in (0, 2, 3)
        for effect in bench.receive(signer, bench.vote(signer, VoteType.COMMIT, header, result=other))
    ]

    assert len(of_kind(effects, Halt)) == 1
    assert of_kind(effects, DeliverBlock) == []


@pytest.mark.parametrize(
    "change",
    [{"parent": ZERO_DIGEST}, {"tx_count": 2}, {"proposer": "m2"}, {"first_view": 3}],
)
def test_a_proposal_that_does_not_fit_the_head_names_the_leader_and_gets_no_vote(change: dict[str, object]) -> None:
    bench = RaftBench()

    effects = bench.receive(0, bench.proposal(replace(bench.header(), **change)))

    assert [fault.peer for fault in of_kind(effects, PeerFault)] == ["m0"]
    assert of_kind(effects, CheckBlock) == []


def test_a_proposal_for_another_members_term_names_its_sender() -> None:
    bench = RaftBench()

    effects = bench.receive(2, bench.proposal(bench.header()))

    assert [fault.peer for fault in of_kind(effects, PeerFault)] == ["m2"]


def test_the_leader_goes_on_with_the_next_height_when_one_is_decided() -> None:
    bench = RaftBench(position=0)
    header = bench.header()
    bench.draft(header)
    bench.step(BlockExecuted(header.digest(), RESULT))

    effects = bench.receive(2, bench.vote(2, VoteType.COMMIT, header))

    assert [deliver.header for deliver in of_kind(effects, DeliverBlock)] == [header]
    assert of_kind(effects, DraftBlock) == [DraftBlock(0, 2)]
