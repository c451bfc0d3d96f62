"""Remembers the last hour of the network as this node saw it, for the operator's page. It stays in memory."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass

import trio
from msgspec import UNSET
from typing import override

from caretrace.answers.network import LastHour, NetworkEvent, Sample
from caretrace.protocol.block import OUTCOME, Event
from caretrace.protocol.members import EquivocationProven, ProposalEnded, ProposalMade, ProposalVoted
from node.hospital.member.context import MemberContext
from node.hospital.member.workers import SingleJobWorker
from node.ledger.replication.chain import NewlyCommittedBlock

HOUR_MS = 3_600_000
INTERVAL_MS = 10_000
# A node needs some seconds to connect. Until then, a missing member is no news.
STARTING_MS = 10_000
EVENTS_MAX = 100
TIMED_TRANSACTIONS_MAX = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkObservation:
    """The network at one moment.

    Attributes:
        connected: for each other member, whether it is connected.
        leader: the primary; empty if it does not vote, or there is no quorum.
        view: the epoch and the view. Under PBFT the members also take turns within one view.
        lag: how many blocks the slowest of the validators and this node is behind.
    """

    connected: Mapping[str, bool]
    has_quorum: bool
    leader: str
    view: tuple[int, int]
    lag: int


def max_block_lag(own_height: int, blocks_behind: int, peer_heights: Iterable[int], *, is_observer: bool) -> int:
    """Return how far the slowest is behind: this node at ``own_height``, or a validator that reported a height."""
    # An observer's reports are old. A vote reports only the block before its own, so a report may be one too low.
    others = [] if is_observer else [height + 1 for height in peer_heights]
    # Attack: a validator reports a height that does not exist. Only certified blocks count as the newest.
    return own_height + blocks_behind - min([own_height, *others])


class LastHourMetricsRecorder:
    """Collects metrics for each ten seconds, and the newest events."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._started_ms = wall_ms()
        self._samples: dict[int, Sample] = {}
        self._events: deque[NetworkEvent] = deque(maxlen=EVENTS_MAX)
        self._accepted_s: dict[bytes, float] = {}
        self._missing: set[str] = set()
        self._is_stopped = False
        self._led: NetworkObservation | None = None

    def last_hour(self) -> LastHour:
        """Return the fields of ``GET /v1/last-hour``."""
        now_ms = self._wall_ms()
        return LastHour(
            started_ms=self._started_ms,
            now_ms=now_ms,
            interval_ms=INTERVAL_MS,
            samples=[self._samples[each] for each in sorted(self._samples) if now_ms - HOUR_MS <= each <= now_ms],
            events=[each for each in self._events if each.time_ms >= now_ms - HOUR_MS],
        )

    def on_observation(self, seen: NetworkObservation) -> None:
        """Record the lag, and what has changed since the last observation."""
        now_ms = self._wall_ms()
        sample = self._sample(now_ms)
        sample.lag = max(sample.lag or 0, seen.lag)
        if abs(now_ms - self._started_ms) >= STARTING_MS:
            self._events += (NetworkEvent(time_ms=now_ms, kind=k, member=m or UNSET) for k, m in self._failures(seen))
        if seen.leader:
            if self._led and self._led.view != seen.view and self._led.leader != seen.leader:
                self._events.append(NetworkEvent(time_ms=now_ms, kind="leader", member=seen.leader))
            self._led = seen

    def _failures(self, seen: NetworkObservation) -> Iterator[tuple[str, str]]:
        missing = {name for name, is_connected in seen.connected.items() if not is_connected}
        yield from (("lost", name) for name in sorted(missing - self._missing))
        # A member that was removed is no longer missing, and not back either.
        yield from (("back", name) for name in sorted(self._missing - missing) if name in seen.connected)
        # Both are true if the quorum has just come back, and both false if it was just lost.
        if self._is_stopped is seen.has_quorum:
            yield "quorum_back" if seen.has_quorum else "quorum_lost", ""
        self._missing = missing
        self._is_stopped = not seen.has_quorum

    def on_accepted(self, tx_id: bytes) -> None:
        """Start timing a client's transaction. The oldest timers are dropped, because some never end."""
        self._accepted_s.setdefault(tx_id, trio.current_time())
        if len(self._accepted_s) > TIMED_TRANSACTIONS_MAX:
            del self._accepted_s[next(iter(self._accepted_s))]

    def on_block(self, block: NewlyCommittedBlock) -> None:
        """Count a block's transactions at the block's own time, so that catching up does not look like load."""
        now_ms = self._wall_ms()
        header = block.header
        is_recent = header.time_ms >= max(self._started_ms, now_ms - HOUR_MS)
        if is_recent:
            self._sample(min(header.time_ms, now_ms)).calls += header.tx_count
        for index, transaction in enumerate(block.transactions):
            if (accepted_s := self._accepted_s.pop(transaction.id, None)) is not None:
                sample = self._sample(now_ms)
                sample.commit_ms = max(sample.commit_ms or 0, round(1000 * (trio.current_time() - accepted_s)))
            if is_recent and transaction.body.method.startswith("network."):
                for kind, member in filter(None, map(_vote_in, OUTCOME.decode(block.outcomes[index]).events)):
                    event = NetworkEvent(time_ms=now_ms, kind=kind, member=member or UNSET, height=header.height)
                    self._events.append(event)

    def _sample(self, time_ms: int) -> Sample:
        start_ms = time_ms - time_ms % INTERVAL_MS
        if start_ms not in self._samples:
            # This also removes the samples from before a clock was set back.
            now_ms = self._wall_ms()
            self._samples = {at: each for at, each in self._samples.items() if now_ms - HOUR_MS <= at <= now_ms}
            self._samples[start_ms] = Sample(time_ms=start_ms)
        return self._samples[start_ms]


class NetworkSampler(SingleJobWorker):
    """Passes an observation of the network to the recorder each second."""

    name = "last_hour"
    follows_blocks = False
    rescan_s = 0.0
    gather_s = 1.0  # The pause comes before each sample, because the engine may start after this task.

    def __init__(
        self, context: MemberContext, recorder: LastHourMetricsRecorder, observe: Callable[[], NetworkObservation]
    ) -> None:
        super().__init__(context)
        self._recorder = recorder
        self._observe = observe

    @override
    async def do(self) -> bool:
        """Take one sample."""
        self._recorder.on_observation(self._observe())
        return True


def _vote_in(event: Event) -> tuple[str, str] | None:
    """Return the kind and the member of an event that the page lists; None for all others."""
    match event:
        case ProposalMade():
            return "proposed", event.member
        case ProposalVoted():
            return "voted_for" if event.approve else "voted_against", event.member
        case ProposalEnded():
            return event.ending, ""
        case EquivocationProven():
            return "two_votes", event.member
    return None
