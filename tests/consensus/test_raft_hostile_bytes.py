import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from caretrace.protocol.block import VoteType
from caretrace.protocol.codec import UINT_MAX, DecodeError, encode
from consensus.engine import ConfirmRead, Effect, MessageReceived, PeerFault, Send
from consensus.raft.state import (
    MESSAGE,
    READS_MAX,
    HelloResponse,
    Message,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVote,
    TimeoutNow,
    VoteGranted,
)
from consensus.votes import MESSAGE_BYTES_MAX, Hello
from tests.consensus.raft_bench import RaftBench
from tests.consensus.replica_bench import START, of_kind


def examples(bench: RaftBench) -> list[Message]:
    """One good message of each kind, each with all its parts."""
    header = bench.header()
    head = bench.certificate(VoteType.COMMIT, header, signers=(0, 2))
    return [
        bench.proposal(header, bodies=b"bodies"),
        bench.vote(2, VoteType.COMMIT, header),
        RequestVote(0, 2, True, 1, 0),
        VoteGranted(0, 1, True),
        bench.standing(2, head),
        Hello(0, START),
        HelloResponse(START, bench.vote(2, VoteType.COMMIT, header), 2),
        TimeoutNow(0, 0),
        ReadIndexRequest(0, START),
        ReadIndexResponse(0, START, 1),
    ]


def is_refused(data: bytes) -> bool:
    try:
        MESSAGE.decode(data)
    except DecodeError:
        return True
    return False


def test_every_message_decodes_to_itself_and_to_nothing_else() -> None:
    for message in examples(RaftBench()):
        data = encode(message)

        assert MESSAGE.decode(data) == message
        for damaged in (data + b"\x00", data[:-1], b"\xdc\x00" + bytes([data[0] & 15]) + data[1:]):
            assert is_refused(damaged)


@given(st.binary(max_size=300))
def test_arbitrary_bytes_name_their_sender_and_change_nothing(data: bytes) -> None:
    bench = RaftBench()

    effects = bench.step(MessageReceived("m2", data))

    assert [type(effect) for effect in effects] == [PeerFault]


@given(st.integers(0, 9), st.integers(0, 2**32), st.integers(1, 255), st.sampled_from([0, 2]))
def test_a_message_with_one_changed_byte_never_breaks_the_replica(
    which: int, place: int, change: int, sender: int
) -> None:
    bench = RaftBench()
    data = bytearray(encode(examples(bench)[which]))
    data[place % len(data)] ^= change

    bench.step(MessageReceived(bench.names[sender], bytes(data)))
    bench.work()
    bench.wait(3_000)

    assert bench.raft.height == 1
    assert not bench.raft.halted


@given(st.lists(st.tuples(st.integers(0, 9), st.sampled_from([0, 2])), max_size=12))
def test_good_messages_in_any_order_from_anyone_never_break_the_replica(order: list[tuple[int, int]]) -> None:
    bench = RaftBench()
    messages = examples(bench)

    for which, sender in order:
        bench.receive(sender, messages[which])
    bench.wait(3_000)

    assert not bench.raft.halted
    assert len(bench.raft.proposals) <= 2 * bench.count


def test_what_a_peer_can_make_a_replica_hold_is_bounded() -> None:
    bench = RaftBench()
    cast = bench.vote(2, VoteType.COMMIT, bench.header())

    for view in range(0, 3_000, 3):
        for height in (1, 2, 3, 500):
            bench.receive(0, bench.proposal(replace(bench.header(view=view), height=height), view))
            bench.receive(2, replace(cast, view=view, height=height))
        bench.receive(2, VoteGranted(0, view, False))
        bench.receive(2, ReadIndexResponse(0, view.to_bytes(16, "big"), 1))
    for number in range(READS_MAX + 100):
        bench.step(ConfirmRead(number.to_bytes(16, "big")))

    state = bench.raft
    assert len(state.proposals) <= 2 * bench.count
    assert max(len(ballots) for pair in state.ballots._held for ballots in pair) <= bench.count
    assert len(state.slot.blocks) <= 2
    assert len(state.prevote_supporters | state.supporters) <= bench.count
    assert len(state.reads) == READS_MAX


@pytest.mark.slow
def test_votes_of_a_hundred_thousand_terms_of_one_peer_are_held_as_one_and_answered_by_one_question() -> None:
    bench = RaftBench()
    cast = bench.vote(2, VoteType.COMMIT, bench.header())

    asked: list[Effect] = []
    for view in range(1, 100_001):
        asked += bench.receive(2, replace(cast, view=view))
        bench.effects.clear()

    assert [type(effect) for effect in asked] == [Send]
    assert bench.signer.checked == []


def test_what_is_said_of_the_last_term_and_height_that_there_are_moves_nobody() -> None:
    bench = RaftBench()
    header = replace(bench.header(), height=UINT_MAX)
    vote = bench.vote(2, VoteType.COMMIT, header, view=UINT_MAX)

    for message in (
        vote,
        RequestVote(0, UINT_MAX, True, UINT_MAX, UINT_MAX),
        VoteGranted(0, UINT_MAX, True),
        bench.standing(UINT_MAX),
        HelloResponse(START, vote, UINT_MAX),
        bench.proposal(header, view=UINT_MAX),
    ):
        assert [type(effect) for effect in bench.receive(2, message)] == [PeerFault]
    bench.receive(2, replace(vote, view=0))
    bench.receive(2, ReadIndexResponse(0, START, UINT_MAX))

    assert (bench.replica.view, bench.raft.height, bench.replica.may_vote) == (0, 1, True)
    bench.decide_it(bench.header())
    assert bench.raft.height == 2


def test_a_number_that_is_one_too_large_is_no_number() -> None:
    for message in examples(RaftBench()):
        fields = msgpack.unpackb(encode(message))
        for index in [index for index, value in enumerate(fields) if type(value) is int]:
            assert is_refused(msgpack.packb([*fields[:index], UINT_MAX + 1, *fields[index + 1 :]]))


def test_a_certificate_that_does_not_hold_names_who_shows_it() -> None:
    bench = RaftBench()
    head = bench.certificate(VoteType.COMMIT, bench.header(), signers=(0, 2))

    for bad in (
        replace(head, signers=(0,), signatures=head.signatures[:1]),
        replace(head, signers=(0, 0)),
        replace(head, result=bytes(32)),
        replace(head, signatures=(bytes(64), bytes(64))),
        replace(head, signers=(0, 7)),
        replace(head, epoch=1),
    ):
        assert of_kind(bench.receive(2, bench.standing(0, bad)), PeerFault) != []
    assert bench.raft.certified_height == 0


def test_a_forged_signature_in_a_vote_counts_for_nothing_and_names_its_sender() -> None:
    bench = RaftBench()
    header = bench.header()
    bench.accept_it(header)

    effects = bench.receive(2, replace(bench.vote(2, VoteType.COMMIT, header), signature=bytes(64)))

    assert [fault.peer for fault in of_kind(effects, PeerFault)] == ["m2"]
    assert bench.raft.height == 1


def test_a_message_over_the_limit_is_refused_before_it_is_read() -> None:
    bench = RaftBench()

    effects = bench.step(MessageReceived("m2", bytes(MESSAGE_BYTES_MAX + 1)))

    assert of_kind(effects, PeerFault) == [PeerFault("m2", "a message that does not decode: bytes.too_large")]
