"""Refreshes allergies and medications from the EHR when somebody reads them. A chart's readers share one request."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, field

import trio
from typing import override

from node.hospital.ehr.fhir.sync import ChartSynchroniser, ChartSyncOutcome
from node.hospital.ehr.gap_messages import REREAD_S
from node.hospital.ehr.progress import ChartSyncState
from node.hospital.member.context import MemberContext
from node.hospital.member.workers import SingleJobWorker
from node.hospital.vault.errors import VaultError

REREADS_AT_ONCE = 8
WAIT_S = 0.25
"""How long one request of a reader waits. It then asks again, because an open request occupies a stream."""

log = logging.getLogger("caretrace.source")


@dataclass(slots=True)
class _Refresh:
    """One refresh of a chart. ``deadline`` is on trio's clock."""

    kinds: Sequence[str]
    began_ms: int
    deadline: float
    ended: trio.Event = field(default_factory=trio.Event)
    ended_ms: int = 0
    has_failed: bool = True


class OnReadRefresher(SingleJobWorker):
    """Refreshes each chart in its own task, so that a slow one blocks no other. The task outlives its readers."""

    name = "source_reread"
    follows_blocks = False

    def __init__(self, context: MemberContext, synchroniser: ChartSynchroniser, fresh_seconds: int) -> None:
        """A copy counts as current for ``fresh_seconds``."""
        super().__init__(context)
        self._synchroniser = synchroniser
        self._fresh_ms = fresh_seconds * 1000
        self._rereads: dict[bytes, _Refresh] = {}
        self._unstarted: list[bytes] = []
        self._running = 0
        self._tasks: trio.Nursery | None = None
        self._limit = trio.CapacityLimiter(REREADS_AT_ONCE)

    def outdated(self, patient: bytes, kinds: Sequence[str], progress: ChartSyncState) -> list[str]:
        """Return the types whose copy is stale. After a slow refresh, the age counts from its end."""
        since_ms = self._context.wall_ms() - self._fresh_ms
        last = self._rereads.get(patient)
        if last and (self.is_worth_waiting(patient) or (not last.has_failed and last.ended_ms >= since_ms)):
            since_ms = min(since_ms, last.began_ms)
        return progress.outdated(kinds, 0, since_ms)

    def start(self, patient: bytes, kinds: Sequence[str]) -> None:
        """Start a refresh of ``kinds``, unless one for this chart is running or has just failed."""
        now_ms = self._context.wall_ms()
        self._rereads = {
            did: each
            for did, each in self._rereads.items()
            if not each.ended.is_set() or each.ended_ms >= now_ms - self._fresh_ms
        }
        last = self._rereads.get(patient)
        if last and (last.has_failed or not last.ended.is_set()):
            return
        self._rereads[patient] = _Refresh(kinds, now_ms, trio.current_time() + REREAD_S)
        self._unstarted.append(patient)
        if self._tasks:
            self._start_tasks(self._tasks)
        else:
            self.enqueue(None)

    async def wait(self, patient: bytes) -> None:
        """Wait a moment for a running refresh, but not beyond the deadline of its first reader."""
        reread = self._rereads[patient]
        with trio.move_on_at(min(trio.current_time() + WAIT_S, reread.deadline)):
            await reread.ended.wait()

    def is_worth_waiting(self, patient: bytes) -> bool:
        """Tell whether a refresh is running, and its first reader still waits."""
        reread = self._rereads.get(patient)
        return reread is not None and not reread.ended.is_set() and trio.current_time() < reread.deadline

    def has_failed(self, patient: bytes) -> bool:
        """Tell whether the last refresh of a chart has failed."""
        reread = self._rereads.get(patient)
        return reread is not None and reread.ended.is_set() and reread.has_failed

    @override
    def delay_s(self) -> float:
        """Return how long the oldest open request has waited."""
        now_ms = self._context.wall_ms()
        return max([0, *(now_ms - each.began_ms for each in self._rereads.values() if not each.ended_ms)]) / 1000

    @override
    async def do(self) -> bool:
        """Run the pending refreshes, and those that are requested meanwhile."""
        async with trio.open_nursery() as nursery:
            self._start_tasks(nursery)
        return True

    def _start_tasks(self, nursery: trio.Nursery) -> None:
        while self._unstarted:
            self._tasks = nursery
            self._running = self._running + 1
            nursery.start_soon(self._read, self._unstarted.pop(0))

    async def _read(self, patient: bytes) -> None:
        reread = self._rereads[patient]
        try:
            async with self._limit:
                with self._synchroniser.triggers.rereading(patient, reread.kinds, reread.began_ms):
                    reread.has_failed = (
                        await self._synchroniser.pull(patient, reread.kinds) is not ChartSyncOutcome.DONE
                    )
        except VaultError as error:
            log.error("a patient's allergies and medicines cannot be read from the EHR again: %s", error)
        finally:
            reread.ended_ms = self._context.wall_ms()
            reread.ended.set()
            self._running -= 1
            # A nursery takes no more tasks after its last one.
            self._tasks = self._tasks if self._running else None
