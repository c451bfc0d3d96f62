"""What work costs in virtual time: each node has one core, one uplink and one downlink.

While a core is busy, its node's tasks wait, and no message leaves or arrives. Each link is one queue with a rate.
"""

import math
import random
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import pytest
import trio

from node.runtime.replica import ReplicaComponents
from tests.simulation.whole.world import speaker

# Of the size that docs/scaling.md measures. They stay fixed, so that each seed keeps its schedule.
VERIFY_S = 0.00009
EXECUTE_S = 0.00009
STORE_S = 0.00004
BLOCK_S = 0.0049
MBIT = 1e6


@dataclass(frozen=True)
class Hardware:
    """How many times slower a node's core is than the measured one, and the bits a second of its links."""

    slowness: float = 0.0
    uplink: float = math.inf
    downlink: float = math.inf


def draw_hardware(chance: random.Random, names: tuple[str, ...]) -> dict[str, Hardware]:
    """Draw the machines of a network. They differ: cores up to 8 times slower, uplinks down to 4 Mbit/s."""
    slowest = chance.choice((1, 4, 8))
    narrowest = chance.choice((4, 20, 100))
    rates = {name: narrowest * MBIT * chance.choice((1, 1, 5)) for name in names}
    return {name: Hardware(slowest * chance.choice((0.5, 1, 1)), rate, 2 * rate) for name, rate in rates.items()}


@dataclass
class Costs:
    """Until when each core and link is taken. A node without ``hardware`` works and sends in no time."""

    hardware: Mapping[str, Hardware] = field(default_factory=dict)
    _core_s: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    _uplink_s: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    _downlink_s: dict[str, float] = field(default_factory=lambda: defaultdict(float))

    def leaves_s(self, name: str, size_bytes: int, now_s: float) -> float:
        """Queue a message on a node's uplink, and return when its last byte has left."""
        if name not in self.hardware:
            return now_s
        begins_s = max(now_s, self._core_s[name], self._uplink_s[name])
        self._uplink_s[name] = begins_s + 8 * size_bytes / self.hardware[name].uplink
        return self._uplink_s[name]

    def read_s(self, name: str, size_bytes: int, now_s: float) -> float:
        """Queue a message on a node's downlink, and return when the node reads it."""
        self._downlink_s[name] = max(now_s, self._downlink_s[name]) + 8 * size_bytes / self.hardware[name].downlink
        return max(self._downlink_s[name], self._core_s[name])

    def charge(self, name: str, replica: ReplicaComponents) -> None:
        """Let a replica pay for checking, executing and storing transactions."""

        def charged(work: Callable[..., Any], cost_s: Callable[..., float]) -> Callable[..., Any]:
            def run(*arguments: Any) -> Any:
                if name in self.hardware:
                    begins_s = max(self._core_s[name], trio.current_time())
                    self._core_s[name] = begins_s + self.hardware[name].slowness * cost_s(*arguments)
                return work(*arguments)

            return run

        chain = replica.chain
        verify = charged(replica.intake.verify, lambda calls: VERIFY_S * len(calls))
        replica.intake.verify = replica.bodies._verify = replica.catch_up._verify = verify
        chain.execute = charged(chain.execute, lambda _, calls: EXECUTE_S * len(calls))
        chain.commit = charged(chain.commit, lambda _, calls, *_more: BLOCK_S + STORE_S * len(calls))

    @contextmanager
    def holding_tasks(self) -> Iterator[None]:
        """While this lasts, a task that lets others run goes on only when its node's core is free."""
        checkpoint = trio.lowlevel.checkpoint

        async def wait_for_core() -> None:
            free_s = self._core_s.get(speaker.get(), 0.0)
            if free_s > trio.current_time():
                await trio.sleep_until(free_s)
            else:
                await checkpoint()

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(trio.lowlevel, "checkpoint", wait_for_core)
            yield
