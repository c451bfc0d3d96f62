"""Many schedules, on all cores, and what they came to."""

import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from multiprocessing import get_context

from tests.simulation.setting import Setting
from tests.simulation.simulated_cluster import Report

COUNTED = (
    "views changed",
    "unsynced writes lost",
    "equivocations",
    "certificates carried",
    "executed again",
    "catch-ups",
    "crashes",
    "epochs begun",
    "refused by clock",
    "logs lost",
    "ledgers lost",
    "folders put back",
)
AT_ONCE = 10
PROGRESS_S = 60


@dataclass
class Tally:
    """How many schedules saw what; ``failed`` holds what was violated, by seed."""

    schedules: int = 0
    events: int = 0
    seen: Counter[str] = field(default_factory=Counter)
    recoveries_s: list[float] = field(default_factory=list)
    failed: dict[int, str] = field(default_factory=dict)

    def add(self, report: Report) -> None:
        """Count one schedule that kept to everything."""
        self.schedules += 1
        self.events += report.events
        self.seen.update(name for name in COUNTED if report.seen[name])
        self.recoveries_s.append(report.recovery_s)

    def merge(self, other: Tally) -> None:
        """Count what another tally counts."""
        self.schedules += other.schedules
        self.events += other.events
        self.seen += other.seen
        self.recoveries_s += other.recoveries_s
        self.failed |= other.failed

    def figures(self) -> str:
        """Say how many schedules saw what, and how soon they came forward after the faults."""
        recoveries_s = sorted(self.recoveries_s) or [0.0]
        lines = [f"{self.schedules} schedules, {self.events} events; how many saw"]
        lines += [f"  {self.seen[name]:7} {name}" for name in COUNTED]
        lines.append(
            f"  ten blocks after the faults: median {recoveries_s[len(recoveries_s) // 2]:.1f} s, "
            f"longest {recoveries_s[-1]:.1f} s of virtual time"
        )
        return "\n".join(lines)


def live_through(seeds: Sequence[int], setting: Setting) -> Tally:
    """Live through some schedules, one after the other; one that fails does not stop the others."""
    tally = Tally()
    for seed in seeds:
        try:
            tally.add(setting.cluster(seed).run())
        except AssertionError as error:
            tally.schedules += 1
            tally.failed[seed] = f"{error}\n    {setting.command(seed)}"
    return tally


def live_through_all(
    seeds: range,
    setting: Setting,
    *,
    jobs: int = 1,
    say: Callable[[str], object] = sys.stdout.write,
    until_s: float | None = None,
) -> Tally:
    """Live through many schedules with ``jobs`` processes, until all are done or the clock shows ``until_s``.

    ``until_s`` is of :func:`time.monotonic`. What fails is said at once, and how far it has come once a minute.
    """
    total = Tally()
    began_s = time.monotonic()
    told_s = time.monotonic()
    chunks = (seeds[index : index + AT_ONCE] for index in range(0, len(seeds), AT_ONCE))
    try:
        for tally in _in_turn(partial(live_through, setting=setting), chunks, jobs):
            total.merge(tally)
            for seed, failure in tally.failed.items():
                say(f"seed {seed}: {failure}\n")
            now_s = time.monotonic()
            if now_s - told_s >= PROGRESS_S:
                told_s = now_s
                rate = total.schedules / (now_s - began_s)
                say(f"{total.schedules} schedules, {rate:.1f} a second, {len(total.failed)} failed\n")
            if until_s is not None and now_s >= until_s:
                break
    except KeyboardInterrupt:
        say(f"stopped after {total.schedules} schedules from seed {seeds.start} on; failed: {sorted(total.failed)}\n")
        raise
    return total


def _in_turn(work: Callable[[range], Tally], chunks: Iterable[range], jobs: int) -> Iterator[Tally]:
    if jobs == 1:
        yield from map(work, chunks)
        return
    with get_context("spawn").Pool(jobs) as pool:
        # In order, so that where it stopped says what was done.
        yield from pool.imap(work, chunks)
