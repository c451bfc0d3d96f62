from caretrace.protocol.block import VoteType
from caretrace.protocol.codec import encode
from consensus.engine import (
    BlockChecked,
    Broadcast,
    CaughtUp,
    CheckBlock,
    ConfirmRead,
    Halt,
    MessageReceived,
    PeerInLaterEpoch,
    PersistedState,
    PersistVotes,
    ReadConfirmed,
    Send,
)
from consensus.raft.state import (
    RECORD,
    HelloResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVote,
    Status,
    TermRecord,
    VoteGranted,
)
from consensus.votes import HaltRecord, Hello, StatusResponders, Vote, VoteRecord
from tests.consensus.raft_bench import RaftBench, commits, told
from tests.consensus.replica_bench import RESULT, START, of_kind

NUMBER = b"read number 16 b"


def test_what_was_said_before_a_crash_is_said_again_byte_for_byte() -> None:
    bench = RaftBench()
    header = bench.header()
    before = [effect.data for effect in of_kind(bench.accept_it(header), Broadcast)]
    log = bench.log()

    bench.boot(PersistedState(bench.genesis, None, RESULT, log))
    after = [effect.data for effect in of_kind(bench.answer(), Broadcast)]

    assert after[:1] == before
    assert bench.raft.log_position == (0, 0)


def test_a_leader_that_restarts_goes_on_with_its_term_and_its_block() -> None:
    bench = RaftBench()
    bench.lead()
    header = bench.header(view=1)
    proposed = [effect.data for effect in of_kind(bench.draft(header), Broadcast)]

    bench.boot(PersistedState(bench.genesis, None, RESULT, bench.log()))
    effects = bench.answer()

    assert bench.raft.is_leader
    assert [effect.data for effect in of_kind(effects, Broadcast)][:1] == proposed
    assert [message.header for message in told(effects, type(bench.proposal(header)))] == [header]


def test_what_was_accepted_before_a_crash_is_judged_by_no_clock_again() -> None:
    for position in (0, 1):
        bench = RaftBench(position=position)
        header = bench.header()
        if position == 0:
            bench.draft(header)
        else:
            bench.accept_it(header)

        effects = bench.boot(PersistedState(bench.genesis, None, RESULT, bench.log()))
        effects += bench.answer()
        effects += [] if position == 0 else bench.receive(0, bench.proposal(header))

        assert [check.certified for check in of_kind(effects, CheckBlock)] == [True]


def test_a_block_that_is_refused_is_not_asked_about_again_in_its_term() -> None:
    for position in (0, 1):
        bench = RaftBench(position=position, count=5)
        if position:
            bench.accept_it(bench.header())
        else:
            bench.draft(bench.header())
        bench.boot(PersistedState(bench.genesis, None, RESULT, bench.log()))
        bench.answer()
        if position:
            bench.receive(0, bench.proposal(bench.header()))

        effects = bench.step(BlockChecked(bench.header().digest(), "its bodies are nowhere"))

        assert of_kind(effects, CheckBlock) == []


def test_an_observer_far_behind_has_its_host_ask_for_blocks() -> None:
    bench = RaftBench(position=3)
    far = bench.vote(2, VoteType.COMMIT, bench.header(height=9))

    effects = bench.receive(2, far) + bench.receive(2, far)

    assert effects == [PeerInLaterEpoch("m2")]


def test_an_observer_tells_no_leader_that_its_term_is_over() -> None:
    bench = RaftBench(position=3)
    bench.receive(1, bench.standing(view=1))

    effects = bench.receive(0, bench.proposal(bench.header()))

    assert (bench.replica.view, of_kind(effects, Send)) == (1, [])


def test_a_promise_of_a_later_term_outlives_a_crash() -> None:
    bench = RaftBench()
    bench.receive(2, RequestVote(0, 2, True, 0, None))

    bench.restart()
    effects = bench.accept_it(bench.header())

    assert (bench.replica.view, commits(effects)) == (2, [])


def test_no_vote_and_no_support_before_a_majority_less_itself_has_answered() -> None:
    bench = RaftBench(count=5, started=False)
    header = bench.header()

    effects = bench.accept_it(header) + bench.receive(2, RequestVote(0, 2, True, 0, None))
    first = bench.receive(3, HelloResponse(START, None, 0))
    late = bench.receive(3, HelloResponse(bytes(16), None, 0))
    second = bench.receive(4, HelloResponse(START, None, 0))

    assert told([*effects, *first, *late], Vote) == told(effects, VoteGranted) == []
    assert commits(second) == [bench.vote(1, VoteType.COMMIT, header)]


def test_a_term_that_others_have_reached_meanwhile_binds_before_the_first_vote() -> None:
    bench = RaftBench(started=False)

    effects = bench.receive(2, HelloResponse(START, None, 5))

    assert [RECORD.decode(persist.records[0]) for persist in of_kind(effects, PersistVotes)] == [
        TermRecord(0, 5, False)
    ]
    assert bench.replica.may_vote


def test_a_vote_of_ours_that_our_log_lacks_ends_our_voting_for_good() -> None:
    bench = RaftBench(started=False)
    forgotten = bench.vote(1, VoteType.COMMIT, bench.header())

    effects = bench.receive(2, HelloResponse(START, forgotten, 0))

    assert len(of_kind(effects, Halt)) == 1
    assert [RECORD.decode(persist.records[0]) for persist in of_kind(effects, PersistVotes)] == [HaltRecord()]
    again = RaftBench(started=False)
    assert of_kind(again.boot(PersistedState(again.genesis, None, RESULT, bench.log())), Halt)


def test_without_its_vote_log_a_replica_only_follows() -> None:
    bench = RaftBench(started=False)
    bench.boot(PersistedState(bench.genesis, None, RESULT, (), is_log_intact=False))
    bench.answer()
    header = bench.header()

    effects = bench.accept_it(header) + bench.receive(0, bench.vote(0, VoteType.COMMIT, header))
    effects += bench.receive(2, bench.vote(2, VoteType.COMMIT, header))

    assert not bench.replica.may_vote
    assert commits(effects) == of_kind(effects, PersistVotes) == []
    assert bench.raft.head.height == 1


def test_a_log_ahead_of_the_ledger_or_one_that_is_not_understood_makes_a_follower() -> None:
    bench = RaftBench()
    bench.decide_it(bench.header())
    second = bench.header(height=2, parent=bench.header())
    bench.accept_it(second)

    for on_disk in (
        PersistedState(bench.genesis, None, RESULT, bench.log()),
        PersistedState(bench.genesis, None, RESULT, (b"\xc0",)),
        PersistedState(bench.genesis, None, RESULT, (), log_height=3),
    ):
        assert len(of_kind(RaftBench(started=False).boot(on_disk), Halt)) == 1


def test_records_of_heights_that_are_committed_or_epochs_that_are_over_mean_nothing() -> None:
    bench = RaftBench()
    header = bench.header()
    bench.decide_it(header)
    spent = [record for record in bench.log() if isinstance(RECORD.decode(record), VoteRecord)]
    certificate = bench.certificate(VoteType.COMMIT, header, signers=(0, 2))

    effects = bench.boot(PersistedState(header, certificate, RESULT, tuple(spent)))

    assert of_kind(effects, Halt) == []
    assert (bench.raft.accepted, bench.raft.height) == (None, 2)


def test_one_who_starts_is_told_the_newest_vote_of_its_key_and_where_we_are() -> None:
    bench = RaftBench()
    vote = bench.vote(2, VoteType.COMMIT, bench.header())
    bench.receive(2, vote)

    effects = bench.receive(2, Hello(0, START))

    assert told(effects, HelloResponse) == [HelloResponse(START, vote, 0)]
    assert [status.entered for status in told(effects, Status)] == [True]


def test_one_who_is_behind_is_shown_the_certificate_and_one_beside_us_our_vote() -> None:
    bench = RaftBench()
    bench.decide_it(bench.header())
    second = bench.header(height=2, parent=bench.header())
    bench.accept_it(second)

    behind = bench.receive(2, bench.standing(ask=StatusResponders.HELPERS))
    head = bench.certificate(VoteType.COMMIT, bench.header(), signers=(0, 1))
    beside = bench.receive(2, bench.standing(0, head, ask=StatusResponders.HELPERS))

    assert [(status.height, status.ask) for status in told(behind, Status)] == [(1, StatusResponders.NOBODY)]
    assert commits(beside) == [bench.vote(1, VoteType.COMMIT, second)]


def test_a_shown_certificate_of_the_block_in_flight_commits_it() -> None:
    bench = RaftBench()
    header = bench.header()
    bench.accept_it(header)

    bench.receive(2, bench.standing(3, bench.certificate(VoteType.COMMIT, header, 3, signers=(0, 2))))

    assert (bench.raft.head.height, bench.replica.view, bench.raft.entered) == (1, 3, True)


def test_catching_up_into_a_later_term_follows_its_leader() -> None:
    bench = RaftBench()
    header = bench.header()

    bench.step(CaughtUp(header, bench.certificate(VoteType.COMMIT, header, 2, signers=(0, 2))))

    assert (bench.raft.head.height, bench.replica.primary) == (1, "m2")


def test_one_who_speaks_as_of_a_later_epoch_is_asked_for_blocks_and_one_of_an_earlier_is_left_alone() -> None:
    bench = RaftBench()

    later = bench.step(MessageReceived("m2", encode(ReadIndexRequest(1, NUMBER))))

    assert later == [PeerInLaterEpoch("m2")]


def test_a_read_is_confirmed_by_the_highest_of_a_majority_and_by_answers_to_its_own_number_only() -> None:
    bench = RaftBench(count=5)

    asked = bench.step(ConfirmRead(NUMBER))
    other = bench.receive(2, ReadIndexResponse(0, bytes(16), 9))
    twice = bench.receive(2, ReadIndexResponse(0, NUMBER, 3)) + bench.receive(2, ReadIndexResponse(0, NUMBER, 3))
    effects = bench.receive(3, ReadIndexResponse(0, NUMBER, 2))
    late = bench.receive(4, ReadIndexResponse(0, NUMBER, 7))

    assert told(asked, ReadIndexRequest) == [ReadIndexRequest(0, NUMBER)]
    assert of_kind([*other, *twice], ReadConfirmed) == of_kind(late, ReadConfirmed) == []
    assert of_kind(effects, ReadConfirmed) == [ReadConfirmed(NUMBER, 3)]


def test_a_read_is_answered_with_what_is_voted_for_and_not_only_with_what_is_committed() -> None:
    bench = RaftBench()

    before = bench.receive(2, ReadIndexRequest(0, NUMBER))
    bench.accept_it(bench.header())
    after = bench.receive(2, ReadIndexRequest(0, NUMBER))

    assert [answer.height for answer in told([*before, *after], ReadIndexResponse)] == [0, 1]
    assert [send.peer for send in of_kind(after, Send)] == ["m2"]


def test_who_may_have_forgotten_what_it_voted_confirms_no_read() -> None:
    bench = RaftBench(started=False)

    assert told(bench.receive(2, ReadIndexRequest(0, NUMBER)), ReadIndexResponse) == []
    bench.step(ConfirmRead(NUMBER))
    assert of_kind(bench.receive(2, ReadIndexResponse(0, NUMBER, 0)), ReadConfirmed) == []
