"""What a validator has promised, over a real vote log, and what it starts from."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from caretrace.protocol.transaction import Transaction
from node.ledger.replication.driver import StoredVotes
from storage.ledger import ChainHead, genesis_result, make_head
from storage.vote_log import VoteLog, VoteLogAheadError
from tests.support.chain import make_genesis, make_transaction

GENESIS = make_genesis()
OWNER = bytes(range(32))


@pytest.fixture
def head() -> ChainHead:
    return make_head(GENESIS.header, genesis_result(GENESIS, bytes(32)), None)


@pytest.fixture
def vote_log(tmp_path: Path) -> Iterator[VoteLog]:
    log = opened(tmp_path)
    yield log
    log.close()


def opened(folder: Path, ledger_height: int = 0) -> VoteLog:
    return VoteLog.open(folder / "votes.log", OWNER, ledger_height=ledger_height, must_exist=False)


def some(count: int) -> list[Transaction]:
    return [make_transaction(GENESIS, number) for number in range(count)]


def test_records_and_bodies_come_back_apart_and_in_order(vote_log: VoteLog, head: ChainHead, tmp_path: Path) -> None:
    stored_votes = StoredVotes(vote_log)
    transactions = some(3)

    stored_votes.keep([b"proposal"], transactions[:2])
    stored_votes.keep([b"prepare", b"commit"], [])
    stored_votes.keep([], transactions[2:])
    again = opened(tmp_path)
    stored = StoredVotes(again)

    assert stored.on_disk(head).records == (b"proposal", b"prepare", b"commit")
    assert stored.bodies() == tuple(transaction.envelope for transaction in transactions)
    again.close()


def test_the_engine_starts_from_the_head_and_what_the_log_holds(vote_log: VoteLog, head: ChainHead) -> None:
    stored = StoredVotes(vote_log).on_disk(head)

    assert (stored.header, stored.certificate, stored.result) == (head.header, None, head.result_digest)
    assert stored.records == ()
    assert stored.is_log_intact


def test_without_a_log_nothing_is_known_and_nothing_may_be_promised(head: ChainHead) -> None:
    stored_votes = StoredVotes(None)

    assert not stored_votes.on_disk(head).is_log_intact
    assert stored_votes.bodies() == ()
    stored_votes.truncate([], 1)
    with pytest.raises(AssertionError):
        stored_votes.keep([b"prepare"], [])


def test_what_is_spent_is_let_go_bodies_too(vote_log: VoteLog, head: ChainHead, tmp_path: Path) -> None:
    stored_votes = StoredVotes(vote_log)
    stored_votes.keep([b"prepare of height 1"], some(2))

    stored_votes.truncate([b"view"], 0)
    stored_votes.keep([b"prepare of height 2"], [])
    again = opened(tmp_path)

    assert StoredVotes(again).on_disk(head).records == (b"view", b"prepare of height 2")
    assert StoredVotes(again).bodies() == ()
    again.close()


def test_a_log_knows_of_the_block_that_ended_an_epoch_though_no_engine_says_so(
    vote_log: VoteLog, head: ChainHead, tmp_path: Path
) -> None:
    stored_votes = StoredVotes(vote_log)
    stored_votes.keep([b"of the epoch that ends"], some(1))

    stored_votes.end_epoch(17)
    stored_votes.keep([b"of the next"], [])
    with pytest.raises(VoteLogAheadError) as ahead:
        opened(tmp_path)
    again = opened(tmp_path, ledger_height=17)

    assert ahead.value.height == 17
    assert StoredVotes(again).on_disk(head).records == (b"of the epoch that ends", b"of the next")
    assert StoredVotes(again).bodies() == ()
    again.close()


def test_no_engine_votes_while_a_log_that_was_ahead_is_still_closed(vote_log: VoteLog, head: ChainHead) -> None:
    """An epoch can begin between the block that the log waited for and the node's next start."""
    later = make_head(replace(GENESIS.header, height=7), head.result, None)

    assert StoredVotes(None, log_height=7).on_disk(later).log_height > later.height
    assert StoredVotes(vote_log).on_disk(later).log_height == 0
