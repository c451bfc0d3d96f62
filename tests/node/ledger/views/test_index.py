"""The stored index lists patients, grantees, records and a member's blocks without reading the rest of the ledger."""

import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import encode
from caretrace.protocol.consent import ChangeCareTeam
from caretrace.protocol.people import ChooseMember, Delegate
from node.ledger.views.index import LedgerIndex
from node.ledger.views.trail import network_audit_trail
from storage.database import META, Database
from storage.files import replace_ledger_with_snapshot
from storage.index_store import IndexUnavailableError
from storage.ledger import Ledger
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.snapshot_imports import arrive, held, kept, opened, take_one_below
from tests.support.story import DAY_S, Story

OTTO = Actor("otto")
DORA = Actor("dora")
MEMBERS = ("north", "south", "east", "west")


@pytest.fixture
def story(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Story]:
    """Pia of north names ben, dora and otto. East has one of her records, and west takes no part."""
    monkeypatch.setattr("node.ledger.views.index.KEYS_AT_ONCE", 2)
    monkeypatch.setattr("node.ledger.views.index.WORK_PER_TURN", 5)
    story = Story(path=tmp_path / "ledger")
    story.register(OTTO, "east")
    story.enrol(DORA)
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",), categories=("laboratory",)))
    story.do("consent.change_care_team", ChangeCareTeam(None, (DORA.key,), ()), [story.pia])
    story.do("identity.delegate", Delegate(OTTO.key, ("read",), story.time_s + DAY_S), [story.pia])
    story.of_north = sorted([story.record, *(story.add_record("laboratory") for _ in range(3))])
    story.grant(
        provision(members=("east",), actions=("read", "correct"), purposes=("TREAT",), categories=("laboratory",))
    )
    story.of_east = story.add_record("laboratory", "east")
    story.request(story.of_east)
    story.do("access.request", RequestAccess(story.record, "TREAT"), [DORA], "south")
    yield story
    story.ledger.close()


async def check_lists(story: Story, ledger: Ledger) -> None:
    index = LedgerIndex(ledger)
    assert list(index.list_patients()) == sorted([story.pia.key, OTTO.key])
    assert [list(index.list_records(name)) for name in MEMBERS] == [story.of_north, [], [story.of_east], []]
    assert list(index.list_records("north", story.of_north[0])) == story.of_north[1:]
    assert [await index.patients_of(who.key) for who in (story.ben, DORA, OTTO)] == [[story.pia.key]] * 3
    assert await index.patients_of(story.pia.key) == []


async def audited_heights(ledger: Ledger, member: str) -> list[int]:
    """Return the blocks that a member's audit reads, after checking that it shows what all blocks would."""
    blocks = await LedgerIndex(ledger).make_block_filter(member)
    head = ledger.head.height
    of_all, filtered = (network_audit_trail(ledger, head, member=member, filter_blocks=by) for by in (None, blocks))
    assert [line for _, line in filtered if line] == [line for _, line in of_all if line]
    return list(blocks(range(1, head + 1)))


def restart(story: Story) -> Ledger:
    kept(story).close()
    story.ledger.ledger = opened(story, kept(story).database.path)
    return kept(story)


async def test_a_restart_reads_only_the_blocks_that_are_not_indexed(
    story: Story, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An older release leaves such blocks too."""
    await check_lists(story, kept(story))
    story.of_north = sorted([*story.of_north, story.add_record("laboratory")])
    ledger = restart(story)
    read = []
    monkeypatch.setattr(ledger, "block", lambda height, block=ledger.block: read.append(height) or block(height))
    monkeypatch.setattr(ledger.state, "bucket_values", pytest.fail)

    await check_lists(story, ledger)

    assert read == [ledger.head.height]


async def test_an_audit_reads_only_blocks_of_its_member_and_of_patients_who_have_moved_there(story: Story) -> None:
    assert await audited_heights(kept(story), "west") == []

    assert story.do("identity.choose_member", ChooseMember(None), [story.pia, service("west")], "west").code == "ok"

    heights = {member: await audited_heights(kept(story), member) for member in MEMBERS}
    assert heights["west"] == [height for height, _ in kept(story).trail(story.pia.key)]
    assert len(heights["south"]) == 4


async def test_an_audit_does_not_wait_for_an_index_that_is_behind(
    story: Story, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.ledger.views.index.CATCH_UP_S", 0)
    next(LedgerIndex(kept(story)).update())

    assert len(await audited_heights(kept(story), "west")) == kept(story).head.height


async def test_an_audit_does_not_block_the_loop_while_a_thread_builds_the_index(
    story: Story, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.ledger.views.index.CATCH_UP_S", 0.01)
    lock = kept(story).index_store.lock
    with ThreadPoolExecutor(1) as builder:
        builder.submit(lock.acquire).result()
        try:
            assert len(await audited_heights(kept(story), "south")) == kept(story).head.height
        finally:
            builder.submit(lock.release)


async def test_an_audit_is_complete_while_the_index_cannot_be_opened(story: Story) -> None:
    with closing(Database.open(kept(story).index_store.path, create=True)):
        assert len(await audited_heights(kept(story), "south")) == kept(story).head.height


async def test_after_a_snapshot_the_index_begins_with_the_state_and_adds_the_old_blocks(
    story: Story, tmp_path: Path
) -> None:
    target = tmp_path / "new" / "ledger"
    next(LedgerIndex(kept(story)).update())
    shutil.copytree(kept(story).index_store.path, target.with_name("ledger.index"))  # It ends below the snapshot.
    arrive(story, target, held(story))
    replace_ledger_with_snapshot(target)

    with closing(opened(story, target)) as fetched:
        await check_lists(story, fetched)
        while fetched.history_from > 1:
            take_one_below(story, fetched)
        assert len(await audited_heights(fetched, "south")) == fetched.head.height
        list(LedgerIndex(fetched).update())
        assert len(await audited_heights(fetched, "south")) == 4


async def test_the_index_of_a_ledger_that_was_set_back_begins_again(story: Story, tmp_path: Path) -> None:
    await check_lists(story, kept(story))
    shutil.copytree(kept(story).index_store.path, tmp_path / "older.index")
    older = Story(path=tmp_path / "older")

    with closing(kept(older)) as ledger:
        assert list(LedgerIndex(ledger).list_patients()) == [story.pia.key]


@pytest.mark.parametrize("pattern", ["CURRENT", "*.ldb"])
async def test_a_damaged_index_is_reported_and_built_again(
    story: Story, pattern: str, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(2):
        await check_lists(story, kept(story))
        restart(story)
    (file,) = kept(story).index_store.path.glob(pattern)
    file.write_bytes(b"damage" + file.read_bytes()[6:])

    await check_lists(story, kept(story))

    assert "ledger.index is damaged" in caplog.text


async def test_an_index_that_cannot_be_opened_is_no_error_of_the_ledger_and_is_tried_again(story: Story) -> None:
    with closing(Database.open(kept(story).index_store.path, create=True)), pytest.raises(IndexUnavailableError):
        await check_lists(story, kept(story))

    await check_lists(story, kept(story))


@pytest.mark.parametrize("name", [b"position", b"position/2"])
@pytest.mark.parametrize("was_upgraded", [False, True])
async def test_blocks_that_an_older_release_has_indexed_are_indexed_again(
    story: Story, was_upgraded: bool, name: bytes
) -> None:
    if was_upgraded:
        next(LedgerIndex(kept(story)).update())
    head = restart(story).head
    with closing(Database.open(kept(story).index_store.path, create=True)) as database:
        batch = database.batch()
        batch.put(META + name, encode((1, head.height, head.digest, None)))
        database.write(batch)

    await check_lists(story, kept(story))
