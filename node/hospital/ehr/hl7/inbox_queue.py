"""Decides which message of the inbox is next. It does no I/O.

The messages of one MRN run one at a time, in the order of their arrival. A merge is in the queues of both its MRNs.
A parked message is in no queue, and returns to its old place. So does one that waits for the vault's files.

A message is *routine* unless it is urgent, or an urgent one waits behind it. Each sort has its own places.
"""

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Iterable
from heapq import heappop, heappush
from itertools import islice, takewhile

from msgspec.structs import replace

from node.hospital.ehr.hl7.inbox_store import InboxEntry
from node.hospital.member.waves import RIDERS_MAX

RETRY_S = 5.0
URGENT_MAX = 16
ROUTINE_MAX = RIDERS_MAX
ROUTINE_BYTES_MAX = 64 << 20
"""Limits memory: no further routine message begins while those that run have this size."""


def _queue_names(entry: InboxEntry) -> tuple[str, ...]:
    return entry.mrns or ("",)


class InboxQueue:
    """The entries of an inbox.

    Attributes:
        entries: all entries by id, in the order of their arrival.
        parked, restricting, running: the ids of some of them.
        waiting_for_files: the ids of those that wait for the vault's files, in the order of their last attempts.
        size_bytes: the size of their messages.
    """

    def __init__(self) -> None:
        self.entries = dict[str, InboxEntry]()
        self.parked = set[str]()
        self.restricting = set[str]()
        self.running = set[str]()
        self.waiting_for_files = dict[str, None]()
        self._files_retry_at = 0.0
        self.size_bytes = 0
        self._routine_sizes = dict[str, int]()
        """The running messages that have begun as routine ones."""
        self._ids_by_mrn = dict[str, set[str]]()
        self._queues = dict[str, list[tuple[int, str]]]()
        self._urgent_counts = Counter[str]()
        self._running_by_mrn = dict[str, InboxEntry]()
        self._retry_at = dict[str, float]()
        self._candidates = list[tuple[bool, int, str]]()
        """A heap of the entries that have been first in a queue, the urgent ones first. Some are outdated."""

    @property
    def waiting_count(self) -> int:
        """How many entries are not parked."""
        return len(self.entries) - len(self.parked)

    def of_mrns(self, mrns: Iterable[str]) -> list[InboxEntry]:
        """Return the entries with one of some MRNs or ``people``, in no order."""
        return [self.entries[each] for each in {one for mrn in mrns for one in self._ids_by_mrn.get(mrn, ())}]

    def put(self, entry: InboxEntry, retry_at: float | None = None) -> None:
        """Add or replace an entry. Before ``retry_at``, neither it nor those behind it are next."""
        if before := self.entries.get(entry.id):
            self._unlist(before)
        self.entries[entry.id] = entry
        self.size_bytes += entry.size_bytes
        if entry.restricts_reads:
            self.restricting.add(entry.id)
        for mrn in (*entry.mrns, *entry.people):
            self._ids_by_mrn.setdefault(mrn, set()).add(entry.id)
        if entry.is_parked:
            self.parked.add(entry.id)
            return
        if entry.lets_others_pass:
            self.waiting_for_files[entry.id] = None
            return
        if retry_at is not None:
            self._retry_at[entry.id] = retry_at
        for mrn in _queue_names(entry):
            insort(self._queues.setdefault(mrn, []), (entry.serial, entry.id))
            self._urgent_counts[mrn] += entry.is_urgent
        self._offer_heads(entry)

    def remove(self, entry: InboxEntry) -> None:
        """Remove an entry."""
        self._unlist(self.entries.pop(entry.id))

    def _unlist(self, entry: InboxEntry) -> None:
        self.size_bytes -= entry.size_bytes
        self.restricting.discard(entry.id)
        self.parked.discard(entry.id)
        self._retry_at.pop(entry.id, None)
        self.waiting_for_files.pop(entry.id, None)
        for mrn in (*entry.mrns, *entry.people):
            self._ids_by_mrn[mrn].remove(entry.id)
            if not self._ids_by_mrn[mrn]:
                del self._ids_by_mrn[mrn]
        if not entry.lets_others_pass:
            for mrn in _queue_names(entry):
                queue = self._queues[mrn]
                del queue[bisect_left(queue, (entry.serial, entry.id))]
                self._urgent_counts[mrn] -= entry.is_urgent
                if not queue:
                    del self._queues[mrn], self._urgent_counts[mrn]
        self._offer_heads(entry)

    def first_before(self, entry: InboxEntry) -> InboxEntry:
        """Return an entry that runs, or must run, before a waiting one. If there is none, return that one."""
        while entry.id not in self.running and (earlier := self._blocker(entry)):
            entry = earlier
        return entry

    def behind(self, entry: InboxEntry, count: int) -> list[InboxEntry]:
        """Return up to ``count`` entries that will run right after one, as long as they have just its MRNs."""
        places = {place for mrn in _queue_names(entry) for place in self._queues.get(mrn, [])[: count + 1]}
        others = (self.entries[name] for _, name in sorted(places) if name != entry.id)
        return [*takewhile(lambda each: each.mrns == entry.mrns and each.serial > entry.serial, others)][:count]

    def others_in_wave(self, entry: InboxEntry) -> int:
        """Count the routine entries that run beside a running one; none unless that one is routine now."""
        return len(self._routine_sizes.keys() - {entry.id}) if self._is_routine(entry) else 0

    def _is_routine(self, entry: InboxEntry) -> bool:
        return not any(self._urgent_counts[mrn] for mrn in _queue_names(entry))

    def _has_place(self, *, is_routine: bool) -> bool:
        sizes = self._routine_sizes.values()
        if is_routine:
            return len(sizes) < ROUTINE_MAX and sum(sizes) < ROUTINE_BYTES_MAX
        return len(self.running) - len(sizes) < URGENT_MAX

    def _blocker(self, entry: InboxEntry) -> InboxEntry | None:
        for mrn in _queue_names(entry):
            first = self._running_by_mrn.get(mrn) or self.entries[self._queues[mrn][0][1]]
            if first.id != entry.id:
                return first
        return None

    def end_pauses(self, now: float) -> None:
        """Let the entries whose ``retry_at`` has come be next again."""
        for each in [each for each, time in self._retry_at.items() if time <= now]:
            del self._retry_at[each]
            self._offer_heads(self.entries[each])
        # One attempt shows whether the files are back, however many messages wait for them.
        if self._files_retry_at <= now:
            self._files_retry_at = now + RETRY_S
            self.stop_waiting_for_files(islice(self.waiting_for_files, 1))

    def stop_waiting_for_files(self, ids: Iterable[str]) -> None:
        """Return entries that wait for the vault's files to their places."""
        for entry in [self.entries[each] for each in ids]:
            assert entry.failure, "it is why the entry waits"
            self.put(replace(entry, failure=replace(entry.failure, kind="transient")))

    def take_next(self) -> InboxEntry | None:
        """Return an entry that may run now, if there is a place for it. The caller must ``start`` it."""
        while self._candidates:
            is_routine, _, name = self._candidates[0]
            if not self._has_place(is_routine=is_routine):
                break
            heappop(self._candidates)
            entry = self.entries.get(name)
            is_idle = name not in self.running and name not in self._retry_at
            if entry and is_idle and not entry.lets_others_pass and not self._blocker(entry):
                return entry
        return None

    def start(self, entry: InboxEntry) -> None:
        """Hold an entry's MRNs until ``finish``."""
        self.running.add(entry.id)
        if self._is_routine(entry):
            self._routine_sizes[entry.id] = entry.size_bytes
        self._running_by_mrn |= dict.fromkeys(_queue_names(entry), entry)

    def finish(self, entry: InboxEntry) -> None:
        """Release the MRNs of an entry, whatever has become of it."""
        self.running.remove(entry.id)
        self._routine_sizes.pop(entry.id, None)
        for mrn in _queue_names(entry):
            del self._running_by_mrn[mrn]
        self._offer_heads(entry)

    def _offer_heads(self, entry: InboxEntry) -> None:
        for mrn in _queue_names(entry):
            if queue := self._queues.get(mrn):
                # A result is urgent if an admission waits behind it.
                heappush(self._candidates, (not self._urgent_counts[mrn], *queue[0]))
