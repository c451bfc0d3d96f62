"""Compares what a load costs two checkouts, or what two loads cost this one (``scripts/measure --cost``).

A machine's speed drifts, so only ratios count. Both networks run all the time, and a *turn* measures both *sides*:
short loads one right after the other in alternating order, and long ones at the same time. A figure is the median of
the turns' ratios. Its *noise* is how far apart two runs of the same code are: a side's even turns and its odd ones.
"""

import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from statistics import median
from typing import NamedTuple

from benchmarks.costs.loads import Action, Loads
from benchmarks.figures.steps import Program, running_ward
from caretrace.client.http import Json
from testnet.machine import cpu_seconds_by_process
from testnet.pilot.network import BACKLOGS, await_backlogs
from testnet.pilot_bench.ward import Ward

Load = Callable[[Loads], AbstractContextManager[Action]]
Cost = dict[str, float]
"""The metrics of one side in one turn."""

METRICS = ("all ms", "custodian ms", "reader's node ms", "gateways ms", "blocks", "wait ms")
_IDENTITY_WORKERS = ("treatments", "discovery", "person_notices", "match_notices")
_ALL_WORK = (*BACKLOGS, *(f'work_pending{{follower="{each}"}}' for each in _IDENTITY_WORKERS))


class Comparison(NamedTuple):
    """A load. With a ``baseline``, both sides are this checkout. The user of a feed waits for its last block."""

    name: str
    title: str
    load: Load
    turns: int
    baseline: Load | None = None
    is_feed: bool = False
    is_simultaneous: bool = False


COMPARISONS = (
    Comparison("searches", "four searches for 750 records", Loads.searches, 8),
    Comparison("everything", "the same by `$everything`", Loads.everything, 8),
    Comparison("allergies", "the four searches, until the allergies", Loads.allergies, 8),
    Comparison("writes", "the four searches, and five writes meanwhile", Loads.during_writes, 4),
    Comparison("converted", "275 results and reports from HL7 v2", Loads.converted, 8),
    Comparison("read", "ten single reads", Loads.single_reads, 8),
    Comparison("message", "a lone ORU", Loads.lone_message, 10, is_feed=True),
    Comparison("bundle", "a FHIR transaction of 200 results", partial(Loads.bundle, results=200), 4),
    Comparison("transactions", "200 transactions of the ledger", Loads.grants, 4),
    Comparison("backlog", "an ORU for each of 200 charts", Loads.backlog, 2, is_feed=True, is_simultaneous=True),
    Comparison("cold", "the four searches after a restart", Loads.cold, 2),
    Comparison(
        "hidden",
        "1,000 results of a day with 50 hidden, against none",
        partial(Loads.one_day, hidden=50),
        6,
        baseline=partial(Loads.one_day, hidden=0),
    ),
    Comparison(
        "merges",
        "40 merges into one chart, against four",
        partial(Loads.merges, duplicates=40),
        2,
        baseline=partial(Loads.merges, duplicates=4),
    ),
)


def compare_costs(comparisons: Sequence[Comparison], programs: Sequence[Program], turns: int | None) -> None:
    """Print a row for each comparison when it is done. The first program is this checkout."""
    with ExitStack() as stack:
        networks = [
            Loads(stack.enter_context(running_ward(each, is_relayed=False)), each.run_command) for each in programs
        ]
        print(f"| load | {' | '.join(METRICS)} |\n|---|{'--:|' * len(METRICS)}", flush=True)
        for comparison in comparisons:
            began = time.monotonic()
            costs = [_measure_turn(comparison, networks, turn) for turn in range(turns or comparison.turns)]
            print(format_row(comparison.title, costs), flush=True)
            print(f"{comparison.name} took {time.monotonic() - began:.0f} s", file=sys.stderr)


def _measure_turn(comparison: Comparison, networks: list[Loads], turn: int) -> list[Cost]:
    if comparison.baseline:
        sides = [(networks[0], comparison.load), (networks[0], comparison.baseline)]
    else:
        sides = [(network, comparison.load) for network in networks]
    order = -1 if turn % 2 else 1
    with ExitStack() as checks:

        def prepare(side: tuple[Loads, Load]) -> Callable[[], Cost]:
            network, load = side
            return partial(
                measure_action, network.ward, checks.enter_context(load(network)), is_feed=comparison.is_feed
            )

        with ThreadPoolExecutor(1 if comparison.baseline else len(sides)) as pool:
            prepared = list(pool.map(prepare, sides[::order]))
        with ThreadPoolExecutor(len(sides) if comparison.is_simultaneous else 1) as pool:
            return list(pool.map(lambda measure: measure(), prepared))[::order]


def measure_action(ward: Ward, action: Action, *, is_feed: bool) -> Cost:
    """Count the work that follows the action too."""
    _, first = _settle(ward)
    before = cpu_seconds_by_process(ward.cluster)
    began = time.time()
    wait_s = action() or time.time() - began
    after, last = _settle(ward)
    used_ms = {name: (seconds - before[name]) * 1000 for name, seconds in after.items()}
    figures = (
        sum(used_ms.values()),
        used_ms[ward.north.name],
        used_ms[ward.south.name],
        sum(ms for name, ms in used_ms.items() if name.startswith("gateway")),
        last["height"] - first["height"],
        last["time_ms"] - began * 1000 if is_feed else wait_s * 1000,
    )
    return dict(zip(METRICS, figures, strict=True))


def _settle(ward: Ward) -> tuple[dict[str, float], Json]:
    """Wait until all work is done. Return the processor times before the last look at the backlogs, and the status."""
    while True:
        ward.await_lull()
        used = cpu_seconds_by_process(ward.cluster)
        status = ward.operator().get("/v1/status", Json)
        has_waited = await_backlogs(ward.cluster, _ALL_WORK)
        if not has_waited and ward.operator().get("/v1/status", Json)["height"] == status["height"]:
            return used, status


def format_row(title: str, turns: Sequence[Sequence[Cost]]) -> str:
    """Return the medians of each side, and for two sides their ratio with its noise."""
    cells = []
    for metric in METRICS:
        sides = [*zip(*([cost[metric] for cost in turn] for turn in turns), strict=True)]
        cell = " / ".join(f"{median(side):,.0f}" for side in sides)
        if len(sides) == 2 and all(map(all, sides)):
            cell += f": **{median(own / other for own, other in zip(*sides, strict=True)):.2f}**"
            if len(turns) > 1:
                cell += f" ± {max(map(_noise, sides)):.0%}"
        cells.append(cell)
    return f"| {title} | {' | '.join(cells)} |"


def _noise(values: Sequence[float]) -> float:
    low, high = sorted((median(values[::2]), median(values[1::2])))
    return high / low - 1
