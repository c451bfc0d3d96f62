"""A member's open reviews, corrections and notices are found without reading those that are settled."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from caretrace.protocol.emergency import OpenEmergency, ReviewCase, SealedWords
from caretrace.protocol.record import AmendRecord, RefuseCorrection, RequestCorrection
from node.hospital.messages.notices import UnjustifiedAccessNoticeWorker
from node.ledger.views.emergency import count_due_reviews, list_emergencies, list_unreviewed, show_emergency
from node.ledger.views.member_removal import show_removal_effect
from node.ledger.views.record import list_requested_corrections, list_uncorrected
from storage.database import Database
from tests.support.governance_ledger import organisation
from tests.support.small_ledger import Actor, service
from tests.support.snapshot_imports import kept, opened
from tests.support.state_reads import state_reads
from tests.support.story import Story

NORTH = organisation("north").key
WORDS = (SealedWords(bytes(32), bytes(560)),)


@pytest.fixture
def story(tmp_path: Path, protocol_version: int) -> Iterator[Story]:
    story = Story(path=tmp_path / "ledger", version=protocol_version)
    yield story
    story.ledger.close()


def break_glass(story: Story, verdict: str = "") -> bytes:
    case = (
        story.do("access.emergency", OpenEmergency(story.pia.key, "OVRER", (), WORDS), [story.ben], "south")
        .events[0]
        .case
    )
    if verdict:
        review(story, case, verdict)
    return case


def review(story: Story, case: bytes, verdict: str) -> None:
    assert story.do("access.review", ReviewCase(case, verdict), [service("north")]).code == "ok"


def request_correction(story: Story, record: bytes) -> None:
    assert story.do("record.request_correction", RequestCorrection(record, WORDS), [story.pia]).code == "ok"


def count_open_corrections(story: Story) -> int:
    among = list_uncorrected(kept(story), NORTH)
    return len(list_requested_corrections(kept(story).state, NORTH, before=None, limit=9, is_open=True, among=among)[0])


async def due_notices(story: Story) -> list[bytes]:
    ledger = kept(story)
    context = SimpleNamespace(member="north", ledger=ledger, state=ledger.state, wall_ms=lambda: story.time_s * 1000)
    return await UnjustifiedAccessNoticeWorker(context, None).pending_jobs()


@pytest.mark.parametrize("protocol_version", [2], ids=["emergencies need no second hospital"])
async def test_a_restarted_node_reads_no_more_with_ten_times_the_settled_entries(story: Story) -> None:
    async def check() -> None:
        assert (count_due_reviews(kept(story), "north"), count_open_corrections(story)) == (1, 1)
        assert await due_notices(story) == [unjustified]

    async def count_reads(more: int) -> int:
        for _ in range(more):
            break_glass(story, "justified")
            request_correction(story, record := story.add_record("laboratory"))
            story.do("record.amend", AmendRecord(record, "laboratory", (), 2020, b"d" * 32, b"p"), [service("north")])
        await check()
        kept(story).close()
        story.ledger.ledger = opened(story, kept(story).database.path)
        with state_reads(kept(story)) as keys:
            await check()
        return len(keys)

    break_glass(story)
    unjustified = break_glass(story, "unjustified")
    request_correction(story, story.record)

    assert await count_reads(2) == await count_reads(18) > 0


async def test_a_late_verdict_on_an_old_access_causes_a_notice(story: Story) -> None:
    old = break_glass(story)
    _ = break_glass(story, "justified")
    assert await due_notices(story) == []

    review(story, old, "unjustified")

    assert await due_notices(story) == [old]


@pytest.mark.parametrize("protocol_version", [7])
async def test_a_verdict_that_overrules_a_settled_one_causes_a_notice(story: Story) -> None:
    case = break_glass(story, "justified")
    assert await due_notices(story) == []
    assert show_emergency(kept(story).state, case, story.time_ms).may_overrule == ["north"]

    review(story, case, "unjustified")

    assert await due_notices(story) == [case]


def test_a_refused_correction_is_open_when_it_is_requested_again(story: Story) -> None:
    request_correction(story, story.record)
    story.do("record.refuse_correction", RefuseCorrection(story.record, WORDS), [service("north")])
    assert count_open_corrections(story) == 0

    request_correction(story, story.record)

    assert count_open_corrections(story) == 1


def test_pages_of_open_reviews_end_with_the_oldest_open_one(story: Story) -> None:
    for verdict in ("justified", "", "justified", ""):
        break_glass(story, verdict)
    state = kept(story).state
    options = {"limit": 1, "is_open": True, "among": list_unreviewed(kept(story), NORTH)}

    first = list_emergencies(state, NORTH, 0, **options)
    last = list_emergencies(state, NORTH, 0, before=first.next, **options)

    assert (first.cases + last.cases, last.next) == (list_emergencies(state, NORTH, 0, is_open=True).cases, None)


@pytest.mark.parametrize("count", [1, 3], ids=["shorter", "longer"])
def test_what_was_settled_in_another_ledger_is_read_again(story: Story, tmp_path: Path, count: int) -> None:
    break_glass(story, "justified")
    assert count_due_reviews(kept(story), "north") == 0
    shutil.copytree(kept(story).index_store.path, tmp_path / "other.index")
    other = Story(path=tmp_path / "other")

    with closing(kept(other)) as ledger:
        cases = [break_glass(other) for _ in range(count)]
        assert [*list_unreviewed(ledger, NORTH).values()] == cases


def test_reviews_are_counted_while_the_index_cannot_be_opened(story: Story) -> None:
    break_glass(story)

    with closing(Database.open(kept(story).index_store.path, create=True)):
        assert count_due_reviews(kept(story), "north") == 1


def test_the_effect_of_a_removal_reads_no_more_with_ten_times_the_other_patients(story: Story) -> None:
    def count_reads(patients: range) -> int:
        for number in patients:
            story.register(Actor(f"patient {number}"), "east")
        assert show_removal_effect(kept(story), "east").unreadable_records == 0
        with state_reads(kept(story)) as keys:
            assert show_removal_effect(kept(story), "north").unreadable_records == 1
        return len(keys)

    assert count_reads(range(2)) == count_reads(range(2, 20))
