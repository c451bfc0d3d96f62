"""Backups archive the ledger's blocks, a restore rebuilds the ledger from them, and an auditor verifies an export."""

import gzip
import os
import shutil
from contextlib import closing
from datetime import UTC, datetime, timedelta
from itertools import count
from unittest.mock import Mock

import plyvel
import pytest
import trio
from msgspec.structs import replace
from pyrage import x25519

from caretrace.client.errors import Exit
from caretrace.keys.keyfile import create_key_file, new_secrets
from caretrace.protocol.codec import encode
from node.hospital.backup.ledger import disk_space, segments, writer
from node.hospital.backup.ledger.keys import NO_ENCRYPTION
from node.hospital.backup.ledger.segments import SegmentEncoder, checksum_of, list_segments, read_segment
from node.hospital.backup.ledger.status import ArchiveStatus, archived_height, read_archive_status
from node.hospital.backup.ledger.verification import verify_archive
from node.hospital.backup.sets import read_backup_status
from node.runtime import ledger_rebuild, signature_process
from node.runtime.alerts import archive_alerts
from node.runtime.block_sources import VerifiedBlockSource
from node.runtime.scheduled_backups import BackupScheduler
from node.settings.home import Home, load_config
from node.settings.membership import load_card
from storage.blocks import height_key
from storage.database import BODY
from storage.snapshot import PAST_BLOCK
from tests.support.archived_home import ArchivedHome
from tests.support.backup_home import ignored
from tests.support.crash_points import killed_at_step
from tests.support.live_node import LiveChain
from tests.support.program import caretrace
from tests.support.service_user_homes import SERVICE, home_of_service, not_of_service, only_for_root

HOUR_MS = 3_600_000
STRIDE = 23
"""A backup has hundreds of steps. So many tests share them."""


@pytest.fixture
def north(tmp_path):
    with closing(ArchivedHome(tmp_path)) as home:
        yield home


def set_setting(north, lines):
    north.home.config_file.write_text(f"{lines}\n{north.home.config_file.read_text()}")


def named(answer):
    return [damage["name"].removeprefix("ledger/") for damage in answer["damaged"]]


def assert_same_ledger(north, home="new"):
    verified = north.ask(f"ledger verify --data {home}/data --genesis north/genesis.json")
    head = north.ask(f"ledger block --data {home}/data")
    assert (verified["from"], head["hash"]) == (0, north.chain.kept.head.digest.hex())


@pytest.mark.smoke
def test_each_backup_adds_only_new_blocks_and_a_restore_rebuilds_the_same_ledger(north, monkeypatch):
    monkeypatch.setattr(signature_process, "WORTHWHILE_BYTES", 0)
    north.archive_at(3, 3, 5)

    assert north.ranges == [(1, 3), (4, 5)]
    assert north.ask("backup verify backups --key key")["ledger_height"] == 5
    assert north.rebuild()["height"] == 5
    assert_same_ledger(north)
    assert read_backup_status(Home(north.folder / "new")).restored_height == 3


def test_an_ordinary_restore_rebuilds_nothing_until_it_is_repeated_with_the_ledger(north):
    north.archive_at(3)

    north.ask("restore backups --key key --home new")

    assert not (north.folder / "new/data/ledger").exists()
    assert north.rebuild()["card"] == "new/new-card.json"


def test_an_interrupted_rebuild_continues_with_the_same_new_keys(north, monkeypatch):
    north.archive_at(2, 6)
    replay_block = ledger_rebuild.replay_block
    heights = []

    def fail_once(block, *rest, **options):
        heights.append(block.header.height)
        if len(heights) == 5:
            raise OSError("the share is gone")
        replay_block(block, *rest, **options)

    monkeypatch.setattr(ledger_rebuild, "replay_block", fail_once)
    north.rebuild(exit_code=1)
    card = load_card(north.folder / "new/new-card.json")

    assert load_card(north.folder / north.rebuild()["card"]) == card
    assert heights == [1, 2, 3, 4, 5, 5, 6]
    assert_same_ledger(north)


def test_records_that_the_backup_lacks_are_still_named_after_an_interrupted_rebuild(north, monkeypatch):
    north.archive_at(1)
    lost = north.backups.blobs()[0]
    (north.backups.folder / "vault" / lost).unlink()
    with monkeypatch.context() as patch:
        patch.setattr(ledger_rebuild, "replay_block", Mock(side_effect=OSError("the share is gone")))
        north.rebuild(exit_code=1)

    assert named(north.rebuild(exit_code=6)) == [lost]


def test_the_new_card_follows_a_move_to_another_address(north):
    north.archive_at(1)
    card = north.folder / north.rebuild()["card"]

    north.ask("members move --host 127.0.0.1 --port 4109 --home new")

    assert load_card(card).addresses == ("/ip4/127.0.0.1/tcp/4109",)


@only_for_root
def test_root_archives_and_rebuilds_the_ledger_of_a_stopped_service(north):
    north.archive_at(3)
    north.chain.close()
    # LevelDB opens a table when it is first read. Padding gives the blocks' bodies one of their own.
    with closing(plyvel.DB(str(north.home.path / "data/ledger"))) as database:
        for key in (BODY, BODY + height_key(99)):
            database.put(key, os.urandom(3 << 20))
        database.compact_range(start=b"\x00", stop=b"\xff")
    with home_of_service(north.home.path) as home:
        backups = home.with_name("backups")
        new = home.with_name("new")
        for folder in (backups, new):
            folder.mkdir(mode=0o700)
            os.chown(folder, SERVICE, SERVICE)

        made = north.ask(f"backup create {backups} --home {home} --to {north.identity.to_public()}")
        rebuilt = north.ask(f"restore {backups} --key key --ledger --home {new}")

        assert made["ledger"]["ok"], made
        assert (rebuilt["height"], not_of_service(home.parent)) == (3, [])
    north.chain = LiveChain(north.home.path / "data")


def test_pending_keys_in_a_backup_are_not_used_because_the_lost_machine_may_have_voted_with_them(north):
    pending = create_key_file(north.home.next_key_file, "node", new_secrets("node"), None).public
    north.archive_at(1)

    assert load_card(north.folder / north.rebuild()["card"]).node_key != pending["node"].hex()
    assert Home(north.folder / "new").retired_key_file(pending["encryption"]).exists()


def test_a_new_backup_key_opens_the_old_segments_without_rewriting_them(north):
    north.archive_at(2)
    before = north.segments
    north.backups.remove(north.backups.newest())
    north.identity = x25519.Identity.generate()
    north.save_key()
    north.archive_at(4)

    assert north.segments[:1] == before
    assert north.segments[1].key != before[0].key
    assert north.rebuild()["height"] == 4


@pytest.mark.parametrize("spoil", [lambda data: data[:-1], lambda data: data[::-1]], ids=["cut", "overwritten"])
@pytest.mark.smoke
def test_a_damaged_segment_is_named_never_used_and_written_again(north, spoil):
    north.archive_at(2, 4, 6)
    path = north.archive / north.segments[1].name
    path.write_bytes(spoil(path.read_bytes()))
    os.utime(north.archive / "checked", (1, 1))

    verified = north.ask("backup verify backups", exit_code=6)
    rebuilt = north.rebuild(exit_code=6)

    assert (named(verified), verified["ledger_height"]) == ([path.name], 2)
    assert (named(rebuilt), rebuilt["height"]) == ([path.name, "blocks 3 to 4"], 2)
    assert north.archive_at(6)["damaged"] == [path.name]
    assert north.ask("backup verify backups")["ledger_height"] == north.rebuild()["height"] == 6


def test_a_foreign_segment_and_the_gap_in_its_place_are_named(north):
    north.archive_at(2, 4, 6)
    foreign = replace(north.segments[1], network="0" * 8).name
    (north.archive / north.segments[1].name).rename(north.archive / foreign)

    assert named(north.ask("backup verify backups", exit_code=6)) == [foreign, "blocks 3 to 4"]
    assert named(north.rebuild(exit_code=6)) == [foreign, "blocks 3 to 4"]


@pytest.mark.parametrize(("lost", "blocks"), [([0], "1 to 2"), ([2], "5 to 6"), ([0, 1, 2], "1 to 6")])
def test_lost_files_at_either_end_of_the_archive_are_damage_until_they_are_written_again(north, lost, blocks):
    north.archive_at(2, 4, 6)
    for name in [north.segments[place].name for place in lost]:
        (north.archive / name).unlink()

    assert named(north.ask("backup verify backups", exit_code=6)) == [f"blocks {blocks}"]
    north.archive_at(6)
    assert north.ask("backup verify backups")["ledger_height"] == 6


@pytest.mark.parametrize(("setting", "missing"), [("on", ["blocks 1 to 2"]), ("off", [])])
def test_later_backups_remember_lost_blocks_unless_the_archive_is_switched_off(north, monkeypatch, setting, missing):
    north.archive_at(2, 4)
    north.prune_below(3)
    (north.archive / north.segments[0].name).unlink()
    set_setting(north, f'backup_ledger = "{setting}"')
    later = datetime.now(UTC) + timedelta(minutes=5)
    monkeypatch.setattr("cli.commands.backup.datetime", Mock(wraps=datetime, now=lambda _: later))
    north.create()

    assert named(north.ask("backup verify backups", exit_code=6 if missing else 0)) == missing


def test_an_archive_that_is_not_written_yet_or_never_had_the_first_blocks_is_no_damage(north):
    north.grow_to(4)
    north.prune_below(3)
    for half in ("records", "ledger"):
        north.create(f"--only {half}")

        assert "cannot rebuild" in north.ask("backup verify backups")["ledger_advice"]


def test_the_files_of_a_file_server_stay_and_disturb_neither_backup_nor_restore(north):
    folders = [north.backups.folder / name for name in ("", "sets", "log", "ledger", "datakeys", "vault", "vault/rows")]
    for folder in folders:
        (folder / "@eaDir").mkdir(parents=True)
        (folder / ".DS_Store").touch()

    north.archive_at(2)

    assert north.ask("backup verify backups --key key")["ledger_height"] == north.rebuild()["height"] == 2
    assert all((folder / ".DS_Store").exists() for folder in folders)


def test_blocks_that_a_reopening_has_cut_off_stay_in_the_archive_and_are_not_rebuilt(north):
    earlier = north.copy_data_at(3, "earlier")
    north.archive_at(8)
    north.continue_from(earlier)
    north.grow_to(5, "after ")
    north.prune_below(4)  # So only the old segment has the first blocks.
    north.archive_at(5)

    assert north.ranges == [(1, 8), (4, 5)]
    assert north.rebuild()["height"] == 5
    assert_same_ledger(north)


def test_a_pruned_node_gets_its_history_back_and_then_fills_the_gap_of_a_newer_archive(north):
    north.archive_at(2, 5)
    north.backups.folder.rename(north.folder / "older")
    north.prune_below(4)
    with_gap = north.archive_at(6)
    north.chain.close()

    restored = north.ask("restore older --key key --ledger --home north")

    assert (with_gap["first"], with_gap["restorable"]) == (4, 0)
    assert (restored["height"], restored["card"]) == (6, None)
    assert_same_ledger(north, "north")
    assert (north.archive_at(6)["restorable"], north.ranges) == (6, [(1, 3), (4, 6)])
    north.chain = LiveChain(north.home.path / "data")


def test_a_damaged_block_of_the_node_is_not_archived(north):
    north.grow_to(2)
    database = north.chain.kept.database
    batch = database.batch()
    batch.put(BODY + height_key(2), database.get(BODY + height_key(1)))
    database.write(batch)

    assert "block 2 is damaged" in north.create()["ledger"]["message"]
    assert north.segments == []


def test_a_full_disk_stops_the_archive_but_not_the_backup_of_the_records(north, monkeypatch):
    north.grow_to(2)
    with monkeypatch.context() as patch:
        patch.setattr(disk_space, "RESERVE_BYTES_MIN", 1 << 60)
        made = north.create()

    assert (made["ok"], made["ledger"]["code"], north.segments) == (True, "backup.archive_full", [])
    assert read_backup_status(north.home).failure == ""
    assert "MiB free" in read_archive_status(north.home).failure
    north.archive_at(2)
    assert read_archive_status(north.home).failure == ""


def test_a_long_run_ends_the_alert_of_an_earlier_failure_with_its_first_segment(north, monkeypatch):
    north.grow_to(2)
    with monkeypatch.context() as patch:
        patch.setattr(disk_space, "RESERVE_BYTES_MIN", 1 << 60)
        north.create()
    has_alert = []

    def before_segment(*_):
        has_alert.append(bool(read_archive_status(north.home).failure))

    monkeypatch.setattr(segments, "SEGMENT_BYTES", 1)
    monkeypatch.setattr(writer.ArchiveWriter, "_require_room", before_segment)
    north.archive_at(2)

    assert has_alert == [True, False]


def test_the_archive_leaves_room_for_the_growth_of_the_records_backups(north, monkeypatch):
    monkeypatch.setattr(disk_space, "RESERVE_BYTES_MIN", 0)
    north.back_up()
    for path in north.backups.folder.rglob("*"):
        os.utime(path, (0, path.stat().st_mtime - 2 * 86_400))
    north.add(b"\x03" * 32, bytes(4 << 20))
    north.back_up(2)

    assert disk_space.reserved_bytes(north.backups, 10) >> 20 == 20


@pytest.mark.parametrize(("setting", "prunable"), [("auto", 0), ("on", 2), ("off", None)])
def test_a_scheduled_archive_on_the_nodes_own_disk_needs_a_choice_and_pruning_waits_for_it(north, setting, prunable):
    set_setting(north, f'backup_folder = "../backups"\nbackup_to = ["{north.identity.to_public()}"]')
    set_setting(north, f'backup_ledger = "{setting}"')
    north.backups.folder.mkdir()
    north.grow_to(2)

    north.create("--scheduled")

    assert archived_height(north.home, load_config(north.home, {}), 1) == prunable
    assert bool(north.segments) == (setting == "on")
    assert ("backup_ledger" in read_archive_status(north.home).failure) == (setting == "auto")


@pytest.mark.parametrize("kept", [0, 2], ids=["empty disk", "older disk"])
def test_pruning_does_not_rely_on_the_archive_of_a_replaced_disk(north, monkeypatch, kept):
    set_setting(north, f'backup_folder = "../backups"\nbackup_to = ["{north.identity.to_public()}"]')
    north.archive_at(2, 4)
    for segment in north.segments:
        if segment.last > kept:
            (north.archive / segment.name).unlink()
    monkeypatch.setattr(disk_space, "RESERVE_BYTES_MIN", 1 << 60)

    north.create("--only ledger", exit_code=1)

    assert archived_height(north.home, load_config(north.home, {}), 1) == kept


def unmount(north):
    north.backups.folder.rename(north.folder / "share")
    north.backups.folder.mkdir()


def test_a_backup_by_hand_writes_nothing_into_the_empty_mount_point_of_the_nodes_folder(north):
    set_setting(north, f'backup_folder = "../backups"\nbackup_to = ["{north.identity.to_public()}"]')
    north.archive_at(1)
    unmount(north)

    assert north.create(exit_code=1)["error"]["code"] == "backup.not_mounted"
    assert [*north.backups.folder.iterdir()] == []


def test_a_backup_warns_if_another_folder_has_lost_its_backups(north):
    create = f"backup create backups --home north --to {north.identity.to_public()}".split()
    first = caretrace(*create, folder=north.folder)
    unmount(north)

    second = caretrace(*create, folder=north.folder)

    assert ("ARE GONE" in first.stderr, "ARE GONE" in second.stderr, second.returncode) == (False, True, 0)


def test_records_are_backed_up_while_another_process_archives(north):
    with writer.locked_archive(north.archive):
        made = north.create()

    assert (made["ok"], made["ledger"]["code"]) == (True, "backup.busy")


@pytest.mark.slow
async def test_the_node_archives_in_a_process_of_its_own_and_reports_one_that_has_died(north, monkeypatch):
    set_setting(north, f'backup_folder = "../backups"\nbackup_to = ["{north.identity.to_public()}"]')
    set_setting(north, 'backup_ledger = "on"')
    scheduler = BackupScheduler(north.home, load_config(north.home, {}), north.store, lambda: True)
    north.grow_to(2)
    north.create("--only records")

    await scheduler.archive_ledger()
    monkeypatch.setattr("sys.executable", "/bin/false")
    await scheduler.archive_ledger()

    status = read_archive_status(north.home)
    assert (status.restorable, status.failure) == (2, "the node's log says why")
    assert read_backup_status(north.home).failure == ""


async def test_an_archive_that_takes_hours_delays_no_scheduled_backup(north, autojump_clock):
    config = replace(load_config(north.home, {}), backup_folder="backups")
    scheduler = BackupScheduler(north.home, config, north.store, lambda: True)
    started = []

    async def run_command(half, _report_failure):
        started.append((half, trio.current_time()))
        await trio.sleep(7200 if half == "ledger" else 1)

    scheduler._run_command = run_command
    with trio.move_on_after(700):
        await scheduler.run()

    assert started == [("records", 30), ("ledger", 31), ("records", 330), ("records", 630)]


@pytest.mark.parametrize(
    ("status", "kinds"),
    [
        (ArchiveStatus(last=5, restorable=5, progress_ms=10 * HOUR_MS), []),
        (ArchiveStatus(failure="the disk is full", progress_ms=10 * HOUR_MS), ["archive_failed"]),
        (ArchiveStatus(last=5, restorable=5, progress_ms=HOUR_MS), ["archive_failed"]),
        (ArchiveStatus(first=3, last=5, progress_ms=10 * HOUR_MS), ["archive_incomplete"]),
    ],
)
def test_a_failure_a_standstill_and_a_gap_are_alerts(status, kinds):
    assert [alert.kind for alert in archive_alerts(status, due_ms=9 * HOUR_MS)] == kinds


@pytest.mark.slow
def test_a_merge_that_is_killed_at_any_step_leaves_every_block(north, tmp_path, monkeypatch):
    north.grow_to(7)
    ledger = north.chain.kept
    blocks = [ledger.encoded_whole_block(height) for height in range(1, 8)]
    monkeypatch.setattr(writer, "TAILS_MAX", 3)
    monkeypatch.setattr(segments, "SEGMENT_BYTES", sum(map(len, blocks[:3])))

    def extend(folder, head, confirm=int):
        source = VerifiedBlockSource(1, head, ledger.epochs, lambda first, last: blocks[first - 1 : last])
        with writer.locked_archive(folder):
            writer.ArchiveWriter(folder, source, NO_ENCRYPTION).extend(lambda _: None)
        confirm()

    def verified(folder):
        return verify_archive(folder, ledger.epochs.chain_id, (), ignored)

    for head in (2, 4, 6):
        extend(tmp_path / "tails", head)
    for step in count(1):
        folder = shutil.copytree(tmp_path / "tails", tmp_path / f"killed {step}")
        if killed_at_step(step, lambda confirm, folder=folder: extend(folder, 7, confirm)):
            break
        assert verified(folder) in [(6, {}), (7, {})], step
        extend(folder, 7)
        assert (verified(folder), [*folder.glob(".*")]) == ((7, {}), []), step

    assert step > 15
    assert [(segment.last, segment.kind) for segment in list_segments(folder)] == [(n, "blocks") for n in (3, 6, 7)]


@pytest.mark.slow
@pytest.mark.parametrize("first", [1, *(pytest.param(step, marks=pytest.mark.long) for step in range(2, STRIDE + 1))])
def test_the_whole_command_may_be_killed_at_any_step(north, monkeypatch, first):
    north.archive_at(2, 4)
    north.grow_to(5)
    north.add(b"\x03" * 32, b"a later record")
    monkeypatch.setattr(writer, "TAILS_MAX", 2)
    monkeypatch.setattr("tempfile.tempdir", str(north.folder))
    clock = Mock(wraps=datetime)
    monkeypatch.setattr("cli.commands.backup.datetime", clock)
    before = shutil.copytree(north.backups.folder, north.folder / "before")

    def back_up(seconds_later):
        clock.now.return_value = datetime.now(UTC) + timedelta(seconds=seconds_later)
        return north.create()["ledger"]

    def work(confirm):
        back_up(10)
        confirm()

    for step in count(first, STRIDE):
        if killed_at_step(step, work):
            break
        assert north.ask("backup verify backups --key key")["ledger_height"] in (4, 5), step
        assert back_up(20)["restorable"] == north.rebuild()["height"] == 5, step
        shutil.rmtree(north.folder / "new")
        shutil.rmtree(north.backups.folder)
        shutil.copytree(before, north.backups.folder)

    assert step > 100


# --- Exports ----------------------------------------------------------------------------------------------------------

EXPORT = "ledger export --blocks blocks --data north/data"
VERIFY = "ledger verify --blocks blocks --genesis north/genesis.json"


def test_an_export_is_continued_and_verifies_without_a_node_or_a_key(north):
    north.grow_to(2)
    north.ask(EXPORT)
    north.grow_to(4)

    exported = north.ask(EXPORT)
    verified = north.ask(VERIFY)

    assert exported["block_hash"] == verified["block_hash"] == north.chain.kept.head.digest.hex()
    assert (verified["blocks"], len(list_segments(north.folder / "blocks"))) == (4, 2)


def test_an_export_without_the_first_blocks_does_not_verify(north):
    north.grow_to(4)
    north.prune_below(3)

    assert north.ask(EXPORT)["from"] == 3
    assert north.ask(VERIFY, exit_code=6)["first_bad"]["area"] == "blocks 1 to 2"
    assert north.ask("ledger block 5 --data north/data", exit_code=Exit.NOT_FOUND)["error"]["code"] == "block.not_found"


def replace_export(north, make_content):
    """Give the exported segment another content, with a correct checksum."""
    north.grow_to(3)
    north.ask(EXPORT)
    folder = north.folder / "blocks"
    (segment,) = list_segments(folder)
    content = make_content(*read_segment(folder, segment, north.chain.genesis.chain_id, ()))
    (folder / segment.name).unlink()
    (folder / replace(segment, checksum=checksum_of(content)).name).write_bytes(content)


@pytest.mark.parametrize("part", ["header", "certificate", "result", "envelopes", "outcomes", "signatures"])
def test_a_changed_block_is_found_although_the_checksum_fits(north, part):
    def forge(epochs_file, blocks):
        first, second, third = map(PAST_BLOCK.decode, blocks)
        if part == "signatures":
            second = replace(second, certificate=replace(second.certificate, signatures=first.certificate.signatures))
        else:
            second = replace(second, **{part: getattr(first, part)})
        encoder = SegmentEncoder(epochs_file)
        for block in (first, second, third):
            encoder.add(encode(block))
        return encoder.finish(())

    replace_export(north, forge)
    verified = north.ask(VERIFY, exit_code=6)

    assert verified["to"] == 1
    assert "block 2" in verified["first_bad"]["why"]


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (b"no gzip", "cannot be unpacked"),
        (gzip.compress(b"\xff" * 8), "impossible length"),
        (gzip.compress(b"\0\0\0\x12caretrace"), "ends within a frame"),
        (gzip.compress(b"\0\0\0\x12caretrace.blocks/2"), "does not know its format"),
        (gzip.compress(b"\0\0\0\x12caretrace.blocks/1"), "does not have the blocks"),
    ],
    ids=["no gzip", "huge frame", "short frame", "newer format", "no blocks"],
)
def test_a_malformed_segment_is_refused_with_its_cause(north, content, why):
    replace_export(north, lambda *_: content)

    assert why in north.ask(VERIFY, exit_code=6)["first_bad"]["why"]


@pytest.mark.slow
@pytest.mark.parametrize("part", ["result", "certificate", "envelopes"])
def test_the_second_process_vouches_only_for_the_blocks_below_a_forged_one(north, monkeypatch, part):
    monkeypatch.setattr(signature_process, "WORTHWHILE_BYTES", 0)
    monkeypatch.setattr(os, "cpu_count", lambda: 2)
    north.grow_to(3)
    first, second, third = (PAST_BLOCK.decode(north.chain.kept.encoded_whole_block(height)) for height in (1, 2, 3))
    forged = {
        "result": first.result,
        "certificate": replace(second.certificate, signatures=first.certificate.signatures),
        "envelopes": (second.envelopes[0][:-8] + bytes(8),),
    }
    blocks = [encode(block) for block in (first, replace(second, **{part: forged[part]}), third)]

    with signature_process.verifying_ahead(blocks, north.chain.kept.epochs) as verdicts:
        assert list(verdicts) == [True, False, False]
