"""When a primary drafts a block, and what it puts into it."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.protocol.access import RequestReads
from caretrace.protocol.consent import Revoke
from consensus.engine import DraftBlock
from node.ledger.replication.driver import (
    BUSY_MS,
    CROWD_HOLD_MS_MAX,
    CROWD_TRANSACTIONS,
    HOLD_MS,
    decode_bodies,
)
from tests.support.fixtures.proposer_fixtures import Primary
from tests.support.provisions import provision
from tests.support.small_ledger import Actor

IDLE_MS = 300_000


@pytest.fixture
def primary(tmp_path: Path) -> Iterator[Primary]:
    primary = Primary(tmp_path)
    yield primary
    primary.ledger.close()


def test_nothing_is_drafted_that_the_engine_does_not_want(primary: Primary) -> None:
    primary.add("zoe")

    assert primary.proposer.due_ms(1000) is None
    assert primary.proposer.draft(1000) is None


def test_a_draft_stands_on_the_head_and_passes_the_judgement_of_the_backups(primary: Primary) -> None:
    waiting = [primary.add("zoe"), primary.add("ros")]
    primary.proposer.want(primary.wanted)

    draft = primary.proposer.draft(1000)

    assert draft is not None
    drafted, transactions = draft
    assert (drafted.view, drafted.header.first_view, drafted.header.proposer) == (3, 3, "north")
    assert drafted.header.time_ms == primary.wall_ms
    assert drafted.leaves == tuple(transaction.leaf for transaction in waiting)
    assert decode_bodies(drafted.bodies) == tuple(transaction.envelope for transaction in waiting)
    assert list(transactions) == waiting
    primary.chain.check(drafted.header, waiting)


def test_a_wish_is_answered_once_and_void_when_the_height_has_committed(primary: Primary) -> None:
    primary.add("zoe")
    primary.proposer.want(primary.wanted)

    first = primary.proposer.draft(1000)
    second = primary.proposer.draft(1000)
    primary.proposer.want(DraftBlock(view=3, height=primary.wanted.height + 1))
    too_high = primary.proposer.draft(1000)
    primary.proposer.want(primary.wanted)
    primary.proposer.on_commit(1000)

    assert first is not None
    assert second is None
    assert too_high is None
    assert primary.proposer.due_ms(5000) is None


def test_what_waits_is_drafted_at_once_when_nothing_is_in_flight(primary: Primary) -> None:
    primary.add("zoe")
    primary.proposer.want(primary.wanted)

    assert primary.proposer.due_ms(10_000) == 10_000


def test_what_cannot_be_included_yet_is_looked_at_again_a_little_later_and_not_at_once(primary: Primary) -> None:
    ahead_of_its_clock = primary.wall_ms // 1000 + 86_400 + 600
    primary.add("zoe", not_after_s=ahead_of_its_clock)
    primary.proposer.want(primary.wanted)

    drafted = primary.proposer.draft(10_000)
    due_ms = primary.proposer.due_ms(10_001)

    assert drafted is None
    assert len(primary.mempool) == 1
    assert due_ms == 10_000 + BUSY_MS


def test_while_blocks_follow_each_other_a_short_hold_gathers_more(primary: Primary) -> None:
    primary.add("zoe")
    primary.proposer.on_commit(10_000)
    primary.proposer.want(primary.wanted)

    assert primary.proposer.due_ms(10_001) == 10_000 + HOLD_MS
    assert primary.proposer.due_ms(10_000 + BUSY_MS) == 10_000 + BUSY_MS


def test_without_work_an_empty_block_is_due_when_the_head_is_old_enough(primary: Primary) -> None:
    primary.proposer.want(primary.wanted)
    head_ms = primary.ledger.head.header.time_ms

    assert primary.proposer.due_ms(10_000) == 10_000 + head_ms + IDLE_MS - primary.wall_ms
    assert primary.proposer.draft(1000) is None
    primary.wall_ms = head_ms + IDLE_MS
    draft = primary.proposer.draft(1000)

    assert draft is not None
    drafted, _ = draft
    assert drafted.leaves == ()
    primary.chain.check(drafted.header, [])


def test_a_block_is_later_than_its_parent_though_the_clock_went_back(primary: Primary) -> None:
    primary.wall_ms -= 60_000
    waiting = primary.add("zoe")
    primary.proposer.want(primary.wanted)

    draft = primary.proposer.draft(1000)

    assert draft is not None
    drafted, _ = draft
    assert drafted.header.time_ms == primary.ledger.head.header.time_ms + 1
    primary.chain.check(drafted.header, [waiting])


def test_what_can_no_longer_be_included_is_dropped_from_the_pool(primary: Primary) -> None:
    primary.add("zoe", not_after_s=primary.wall_ms // 1000 - 1)
    good = primary.add("ros")
    primary.proposer.want(primary.wanted)

    draft = primary.proposer.draft(1000)

    assert draft is not None
    drafted, _ = draft
    assert drafted.leaves == (good.leaf,)
    assert [transaction.leaf for transaction in primary.mempool.oldest(9)] == [good.leaf]


def test_a_revocation_stands_before_all_that_came_earlier(primary: Primary) -> None:
    consent = primary.story.grant(provision(practitioners=(primary.story.ben.key,), purposes=("TREAT",)))
    earlier = primary.add("zoe")
    revocation = primary.story.sign("consent.revoke", Revoke(consent), [primary.story.pia])
    primary.mempool.add(revocation)
    primary.wall_ms = primary.story.time_ms + 1000
    primary.proposer.want(primary.wanted)

    draft = primary.proposer.draft(1000)

    assert draft is not None
    drafted, _ = draft
    assert drafted.leaves == (revocation.leaf, earlier.leaf)


@pytest.mark.parametrize(
    ("calls", "block_ms", "pressing", "held_ms"),
    [
        (CROWD_TRANSACTIONS - 1, 30, "", HOLD_MS),
        (CROWD_TRANSACTIONS, 30, "", 60),
        (CROWD_TRANSACTIONS, 300, "", CROWD_HOLD_MS_MAX),
        (CROWD_TRANSACTIONS, 300, "revocation", HOLD_MS),
        (CROWD_TRANSACTIONS, 300, "emergency", HOLD_MS),
    ],
)
def test_the_calls_of_a_crowd_wait_for_each_other_unless_one_is_pressing(
    primary: Primary, calls: int, block_ms: int, pressing: str, held_ms: int
) -> None:
    first = primary.add("first")
    primary.proposer.want(primary.wanted)
    primary.proposer.draft(1000)
    primary.mempool.remove([first.id])
    for number in range(calls - 1):
        primary.add(f"patient {number}")
    primary.proposer.on_commit(committed_ms := 1000 + block_ms)
    primary.proposer.want(primary.wanted)
    if pressing == "revocation":
        primary.mempool.add(primary.story.sign("consent.revoke", Revoke(bytes(32)), [Actor("pia")], "north"))
    elif pressing == "emergency":
        primary.mempool._is_emergency = lambda _: True
        primary.add("in an emergency")

    assert primary.proposer.due_ms(committed_ms) == committed_ms + held_ms


def test_the_groups_of_a_chart_are_no_crowd(primary: Primary) -> None:
    primary.add("first")
    primary.proposer.want(primary.wanted)
    primary.proposer.draft(1000)
    for number in range(CROWD_TRANSACTIONS):
        group = RequestReads((bytes([number]) * 32, b"r" * 32), "TREAT")
        primary.mempool.add(primary.story.sign("access.request/2", group, [Actor("ben")], "north"))
    primary.proposer.on_commit(1300)
    primary.proposer.want(primary.wanted)

    assert primary.proposer.due_ms(1300) == 1300 + HOLD_MS
