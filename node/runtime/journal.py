"""Runs a node's journal, reports its state, and exchanges its marks with the other members.

A destination cannot show that the node has gone on without it. So each time the journal falls behind, the node leaves
a *mark* with the members, as a tombstone. A restored node asks for them: a mark after the journal's end is a gap.
"""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

import trio
from msgspec.structs import replace

from caretrace.answers.status import NodeCondition
from node.conditions import report_condition
from node.hospital.access_log.restore_time import write_restore_time
from node.hospital.backup.journal.restore_point import read_restore_point, write_restore_point
from node.hospital.backup.journal.spans import OLD_COPY_ADVICE
from node.hospital.backup.journal.writer import Journal
from node.hospital.member.threads import in_thread
from node.hospital.vault.errors import VaultError
from node.ledger.views.rendering import format_time_ms
from node.runtime.vaults import open_bucket
from node.runtime.wiring import NodeComponents, wall_ms
from node.settings.config import BucketSettings, Config
from node.settings.home import Home

if TYPE_CHECKING:
    from node.hospital.vault.bucket import S3Bucket

log = logging.getLogger("caretrace.runtime")

MARKS_EVERY_S = 0.1
FIRST_BACKUP_MS = 60_000
"""For this long, a chain without a backup is only a warning."""
_RETRY_S = 5.0


@contextmanager
def running_journal(home: Home, config: Config) -> Iterator[Journal]:
    """Record a home's writes. Open its files inside this context."""
    journal = Journal(home, config, partial(_open_backup_bucket, home, config), wall_ms)
    with journal.running():
        yield journal


def _open_backup_bucket(home: Home, config: Config) -> "S3Bucket | None":
    if not (bucket := config.backup_bucket):
        return None
    return open_bucket(home, BucketSettings(url=bucket) if isinstance(bucket, str) else bucket, os.environ)


def journal_conditions(journal: Journal | None) -> Iterator[NodeCondition]:
    """Report that acknowledged writes have no second copy."""
    if journal and (problem := journal.problem):
        is_beginning = journal.chain_without_backup and wall_ms() < journal.unsaved_since_ms + FIRST_BACKUP_MS
        text = f"new writes exist only on this machine: {problem}"
        remedy = OLD_COPY_ADVICE if journal.is_old_copy else ""
        yield report_condition("journal_behind", text, remedy=remedy, is_fault=not is_beginning)


async def exchange_marks(node: NodeComponents, home: Home) -> None:
    """Leave marks, and look for those from before a restore, until cancelled."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_leave_marks, node)
        nursery.start_soon(_check_restore_point, node, home)


async def _leave_marks(node: NodeComponents) -> None:
    """Tell the members each time that the journal falls behind, until cancelled."""
    while node.journal:
        if due := node.journal.due_mark():
            try:
                await node.hospital.patient_erasure.record_journal_mark(due.time_ms)
            except VaultError as error:
                log.error("the members cannot be told that the journal is behind: %s", error)
                await trio.sleep(_RETRY_S)
            else:
                due.on_told()
        await trio.sleep(MARKS_EVERY_S)


async def _check_restore_point(node: NodeComponents, home: Home) -> None:
    """Look for a mark after the restore point, until all members have answered. Half of them confirm the point."""
    tombstones = node.hospital.patient_erasure
    point = await in_thread(read_restore_point, home, reads_only=True)
    heard = -1
    while point and not point.gap:
        await tombstones.replayed.wait()
        answered, others = tombstones.exchange.count_answers()
        if answered != heard:
            with suppress(VaultError, OSError):  # Readiness names a disk that fails.
                # Later marks are those of the restored node itself.
                marks = [each for each in await tombstones.journal_marks() if point.until_ms < each < point.restored_ms]
                checked = replace(point, is_confirmed=point.is_confirmed or 2 * answered >= others)
                if marks:
                    gap = f"the node could not reach its backups at {format_time_ms(min(marks))}, and went on"
                    checked = replace(checked, gap=gap)
                    log.error("this home lacks writes after %s: %s", format_time_ms(point.until_ms), gap)
                    await in_thread(write_restore_time, home.access_log_folder, point.restored_ms)
                if checked != point:
                    await in_thread(write_restore_point, home, checked)
                point, heard = checked, answered
        if heard == others:
            return
        await trio.sleep(1)
