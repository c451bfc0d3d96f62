"""A restore begins with a copy of the ledger, and falls back on the archive if that copy is unusable."""

from contextlib import closing
from unittest.mock import Mock

import plyvel
import pytest

from caretrace.protocol.codec import encode
from node.runtime import ledger_rebuild
from storage.blocks import height_key
from storage.database import CERTIFICATE, META, STATE
from tests.support.archived_home import ArchivedHome
from tests.support.program import caretrace

RESTORE = "restore backups --key key --home new --ledger --ledger-copy copy"


@pytest.fixture
def north(tmp_path):
    with closing(ArchivedHome(tmp_path)) as home:
        yield home


def contents(folder):
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in folder.rglob("*") if path.is_file()}


def assert_whole_ledger(north):
    assert north.ask("ledger verify --data new/data --genesis north/genesis.json")["from"] == 0
    assert north.ask("ledger block --data new/data")["hash"] == north.chain.kept.head.digest.hex()


def assert_copy_is_named(north, why):
    restored = north.ask(RESTORE, exit_code=6)
    (damage,) = restored["damaged"]
    assert (damage["name"], restored["copied_height"]) == ("copy/ledger", None)
    assert why in damage["why"]
    assert_whole_ledger(north)


def test_only_later_blocks_are_executed_no_votes_are_taken_and_the_copy_stays_as_it_is(north, monkeypatch):
    copy = north.copy_data_at(4, "copy")
    (copy / "votes-0123456789abcdef.log").write_bytes(b"old votes")
    north.archive_at(6)
    before = contents(copy)
    replay = Mock(wraps=ledger_rebuild.replay_block)
    monkeypatch.setattr(ledger_rebuild, "replay_block", replay)

    first = north.ask(RESTORE)
    again = north.ask(RESTORE)

    assert [call.args[0].header.height for call in replay.call_args_list] == [5, 6]
    assert (first["copied_height"], again["copied_height"], again["card"]) == (4, None, "new/new-card.json")
    assert (contents(copy), [*north.folder.glob("new/data/votes*.log")]) == (before, [])
    assert_whole_ledger(north)


def test_a_pruned_copy_that_is_newer_than_the_archive_keeps_its_blocks_and_gets_the_old_ones(north):
    north.archive_at(4)
    north.prune_below(3)
    north.copy_data_at(6, "copy/data")

    assert north.ask(RESTORE)["copied_height"] == 6
    assert_whole_ledger(north)


@pytest.mark.parametrize("part", ["state root", "certificate", "belongs to elsewhere"])
def test_a_changed_or_foreign_copy_is_named(north, part):
    copy = north.copy_data_at(3, "copy")
    north.archive_at(4)
    with closing(plyvel.DB(str(copy / "ledger"))) as database:
        changes = {
            "state root": (STATE + bytes(32), b"\x01"),
            "certificate": (CERTIFICATE + height_key(3), database.get(CERTIFICATE + height_key(2))),
            "belongs to elsewhere": (META + b"network", encode(("elsewhere", bytes(32)))),
        }
        database.put(*changes[part])

    assert_copy_is_named(north, part)


def test_an_incomplete_copy_is_named(north):
    (north.copy_data_at(3, "copy") / "ledger/CURRENT").unlink()
    north.archive_at(4)

    assert_copy_is_named(north, "CURRENT is gone")


@pytest.mark.parametrize(("reopens", "why"), [(True, "has dropped"), (False, "differs from the archive")])
def test_a_copy_of_another_branch_is_named(north, reopens, why):
    earlier = north.copy_data_at(2, "earlier")
    north.copy_data_at(6, "copy")
    north.continue_from(earlier, reopens=reopens)
    north.grow_to(5, "after ")
    north.archive_at(5)

    assert_copy_is_named(north, why)


def test_a_copy_from_before_a_reopening_follows_it(north):
    copy = north.copy_data_at(2, "copy")
    north.archive_at(6)
    north.continue_from(copy)
    north.archive_at(4)

    assert north.ask(RESTORE)["copied_height"] == 2
    assert_whole_ledger(north)


def test_a_folder_without_a_ledger_is_refused_before_anything_is_restored(north):
    north.archive_at(1)
    (north.folder / "copy").mkdir()

    assert "has no ledger" in north.ask(RESTORE, exit_code=2)["error"]["message"]
    assert not (north.folder / "new").exists()


def test_the_operator_is_told_which_restrictions_to_repeat(north):
    north.copy_data_at(1, "copy")
    north.archive_at(1)

    printed = caretrace(*RESTORE.split(), folder=north.folder).stdout

    assert all(kind in printed for kind in ("revocations of staff", "opt-outs", "withdrawals, exclusions"))
