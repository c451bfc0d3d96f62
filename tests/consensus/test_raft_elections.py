from collections.abc import Sequence

import pytest

from caretrace.protocol.block import VoteType
from consensus.engine import (
    BlockChecked,
    BlockExecuted,
    Broadcast,
    CheckBlock,
    DraftBlock,
    Effect,
    PeerFault,
    PersistVotes,
    Send,
    ShuttingDown,
    ViewEntered,
)
from consensus.raft.state import RECORD, RequestVote, Status, TermRecord, TimeoutNow, VoteGranted
from consensus.votes import Proposal, StatusResponders
from tests.consensus.raft_bench import RaftBench, candidacies, commits, told
from tests.consensus.replica_bench import RESULT, of_kind


def supports(effects: Sequence[Effect], *, binding: bool) -> list[int]:
    return [message.view for message in told(effects, VoteGranted) if message.binding is binding]


def test_who_loses_patience_asks_first_and_disturbs_nobody() -> None:
    bench = RaftBench()
    bench.work()

    effects = bench.wait(1_000)

    assert candidacies(effects, binding=False) == [1]
    assert candidacies(effects, binding=True) == []
    assert bench.replica.view == 0
    assert of_kind(effects, PersistVotes) == []


def test_nobody_asks_while_there_is_nothing_to_wait_for() -> None:
    bench = RaftBench()

    effects = bench.wait(60_000)

    assert told(effects, RequestVote) == []
    assert len(told(effects, Status)) == 12


def test_members_ask_in_the_order_of_their_terms_so_that_one_election_is_enough() -> None:
    asked_ms = {}
    for position in (1, 2, 3, 4):
        bench = RaftBench(position=position, count=5)
        bench.work()
        while not candidacies(bench.wait(50), binding=False):
            pass
        asked_ms[position] = bench.now_ms

    assert asked_ms == {1: 2_000, 2: 2_250, 3: 2_500, 4: 2_750}


def test_with_a_majority_behind_it_a_replica_stands_and_its_promise_is_synced_before_anyone_hears() -> None:
    bench = RaftBench()
    bench.work()
    bench.wait(1_000)

    effects = bench.receive(2, VoteGranted(0, 1, False))

    (persist,) = of_kind(effects, PersistVotes)
    assert RECORD.decode(persist.records[0]) == TermRecord(0, 1, False)
    assert [effect.after for effect in of_kind(effects, Broadcast)] == [persist.token]
    assert candidacies(effects, binding=True) == [1]
    assert (bench.replica.view, bench.raft.is_leader) == (1, False)


def test_elected_by_a_majority_a_replica_tells_everybody_and_drafts() -> None:
    bench = RaftBench()

    effects = bench.lead()

    assert ViewEntered(1, "m1") in effects
    assert [status.entered for status in told(effects, Status)][-1]
    assert DraftBlock(1, 1) in effects
    assert bench.raft.is_leader


def test_supports_of_another_term_or_said_twice_elect_nobody() -> None:
    bench = RaftBench(count=5)
    bench.work()
    bench.wait(1_000)

    for support in (VoteGranted(0, 6, False), VoteGranted(0, 1, True)):
        bench.receive(2, support)
    for _ in range(3):
        bench.receive(3, VoteGranted(0, 1, False))

    assert (bench.replica.view, bench.raft.is_leader) == (0, False)


def test_a_candidate_is_supported_once_our_promise_is_synced_and_no_lower_term_is_voted_in_again() -> None:
    bench = RaftBench()
    header = bench.header()
    bench.receive(0, bench.proposal(header))

    effects = bench.receive(2, RequestVote(0, 2, True, 0, None))
    late = bench.step(BlockChecked(header.digest(), None))

    (persist,) = of_kind(effects, PersistVotes)
    (send,) = of_kind(effects, Send)
    assert RECORD.decode(persist.records[0]) == TermRecord(0, 2, False)
    assert (send.peer, send.after) == ("m2", persist.token)
    assert supports(effects, binding=True) == [2]
    assert commits(late) == []
    assert supports(bench.receive(0, RequestVote(0, 0, True, 0, None)), binding=True) == []


def test_who_lacks_what_we_have_accepted_or_committed_gets_no_support_and_is_shown_where_we_stand() -> None:
    bench = RaftBench()
    bench.accept_it(bench.header())

    for effects in (
        bench.receive(2, RequestVote(0, 2, True, 0, None)),
        bench.receive(2, RequestVote(0, 2, False, 0, None)),
    ):
        assert told(effects, VoteGranted) == []
    assert supports(bench.receive(2, RequestVote(0, 2, True, 0, 0)), binding=True) == [2]

    other = RaftBench()
    other.decide_it(other.header())

    refused = other.receive(2, RequestVote(0, 2, True, 0, 0))

    assert told(refused, VoteGranted) == []
    assert [status.height for status in told(refused, Status)] == [1]


def test_while_commits_flow_nobody_is_supported_who_only_asks() -> None:
    bench = RaftBench()
    bench.work()
    bench.wait(300)

    early = bench.receive(2, RequestVote(0, 2, False, 0, None))
    bench.wait(300)
    late = bench.receive(2, RequestVote(0, 2, False, 0, None))

    assert told(early, VoteGranted) == []
    assert supports(late, binding=False) == [2]


def test_who_has_nothing_to_wait_for_looks_after_the_leader_itself_before_it_supports_another() -> None:
    bench = RaftBench()

    first = bench.receive(2, RequestVote(0, 2, False, 0, None))
    bench.wait(500)
    silent = bench.receive(2, RequestVote(0, 2, False, 0, None))

    assert [(send.peer, told([send], Status)[0].ask) for send in of_kind(first, Send)] == [
        ("m0", StatusResponders.EVERYBODY)
    ]
    assert supports(silent, binding=False) == [2]

    alive = RaftBench()
    alive.receive(2, RequestVote(0, 2, False, 0, None))
    alive.receive(0, alive.standing())
    alive.wait(500)

    assert told(alive.receive(2, RequestVote(0, 2, False, 0, None)), VoteGranted) == []


def test_a_candidacy_for_anothers_term_names_its_sender() -> None:
    bench = RaftBench()

    effects = bench.receive(2, RequestVote(0, 1, True, 0, None))

    assert [type(effect) for effect in effects] == [PeerFault]


@pytest.mark.parametrize("restarted", [False, True])
def test_a_new_leader_proposes_again_what_an_earlier_one_left_and_never_commits_it_by_the_old_votes(
    restarted: bool,
) -> None:
    bench = RaftBench(count=5)
    header = bench.header()
    bench.accept_it(header)
    if restarted:
        bench.restart()
    effects = bench.lead()

    if restarted:
        (check,) = of_kind(effects, CheckBlock)
        assert check.certified
        effects += bench.step(BlockChecked(header.digest(), None))
    (proposal,) = told(effects, Proposal)
    assert (proposal.view, proposal.header) == (1, header)
    assert of_kind(effects, DraftBlock) == []


def test_a_follower_takes_the_block_of_the_new_term_in_place_of_what_an_earlier_leader_left() -> None:
    bench = RaftBench(count=5)
    bench.accept_it(bench.header())
    other = bench.header(view=2, body=b"b")

    effects = bench.accept_it(other, view=2, body=b"b")

    assert commits(effects) == [bench.vote(1, VoteType.COMMIT, other, view=2)]
    assert bench.raft.log_position == (0, 2)


def test_a_leader_that_no_majority_hears_leads_no_more() -> None:
    bench = RaftBench(position=0)
    bench.work()
    bench.draft(bench.header())

    asked = bench.wait(500)
    bench.wait(1_900)
    assert bench.raft.is_leader
    bench.wait(100)

    assert [status.ask for status in told(asked, Status)] == [StatusResponders.EVERYBODY]
    assert not bench.raft.is_leader

    heard = RaftBench(position=0)
    heard.work()
    heard.draft(heard.header())
    heard.wait(500)
    heard.hear_all()
    heard.wait(2_000)

    assert heard.raft.is_leader


def test_a_leader_without_a_commit_shows_each_half_timeout_that_it_lives() -> None:
    bench = RaftBench(position=0)
    bench.work()

    for _ in range(6):
        assert StatusResponders.EVERYBODY in [status.ask for status in told(bench.wait(500), Status)]
        bench.hear_all()


@pytest.mark.parametrize(
    ("heard_ms", "leads", "waits_ms"),
    [
        pytest.param(60_000, True, 4_000, id="it keeps answering"),
        pytest.param(1_300, True, 2_300, id="it falls silent"),
        pytest.param(60_000, False, 1_000, id="it answers that it leads no more"),
    ],
)
def test_a_follower_waits_longer_for_a_leader_that_answers(heard_ms: int, leads: bool, waits_ms: int) -> None:
    bench = RaftBench()
    bench.work()

    waited_ms = 100
    while not candidacies(bench.wait(100), binding=False) and waited_ms < 60_000:
        if waited_ms <= heard_ms:
            bench.receive(0, bench.standing(entered=leads))
        waited_ms += 100

    assert waited_ms == waits_ms


def test_a_follower_that_hears_its_leader_again_asks_to_lead_again_when_it_falls_silent() -> None:
    bench = RaftBench()
    bench.work()
    assert candidacies(bench.wait(1_200), binding=False) == [1]

    bench.receive(0, bench.standing())

    assert candidacies(bench.wait(900), binding=False) == []
    assert candidacies(bench.wait(100), binding=False) == [1]


def test_a_leader_that_was_cut_off_hears_of_its_successor_and_follows() -> None:
    bench = RaftBench(position=0)
    bench.draft(bench.header())

    effects = bench.receive(2, bench.standing(1))

    assert ViewEntered(1, "m1") in effects
    assert not bench.raft.is_leader


def test_a_leader_that_leaves_lets_another_stand_at_once_when_nothing_is_in_flight() -> None:
    bench = RaftBench(position=0)
    header = bench.header()
    bench.draft(header)

    busy = bench.step(ShuttingDown())
    bench.receive(2, bench.standing())
    bench.step(BlockExecuted(header.digest(), RESULT))
    idle = bench.receive(2, bench.vote(2, VoteType.COMMIT, header))

    assert told(busy, TimeoutNow) == []
    assert [send.peer for send in of_kind(idle, Send) if told([send], TimeoutNow)] == ["m1"]
    assert of_kind(idle, DraftBlock) == []


def test_who_is_told_to_take_over_by_its_leader_stands_without_asking() -> None:
    bench = RaftBench()

    stranger = bench.receive(2, TimeoutNow(0, 0))
    effects = bench.receive(0, TimeoutNow(0, 0))

    assert told(stranger, RequestVote) == []
    assert candidacies(effects, binding=True) == [1]


def test_a_leader_whose_block_is_refused_is_not_waited_for() -> None:
    bench = RaftBench()
    header = bench.header()
    bench.receive(0, bench.proposal(header))

    bench.step(BlockChecked(header.digest(), "its time is ahead of this node's clock"))
    effects = bench.wait(10)

    assert candidacies(effects, binding=False) == [1]


def test_a_term_that_no_election_can_have_reached_moves_nobody() -> None:
    bench = RaftBench()

    for message in (
        bench.standing(10**6 + 1),
        RequestVote(0, 3 * 10**6 + 2, True, 0, None),
        VoteGranted(0, 2**62, True),
    ):
        assert [type(effect) for effect in bench.receive(2, message)] == [PeerFault]
    assert bench.replica.view == 0
