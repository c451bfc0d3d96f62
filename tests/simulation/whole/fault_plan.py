"""Which faults one seed holds in store, and when: drawn before anything happens, so that a plan can be read."""

import errno
import math
import random
from dataclasses import dataclass, field

from tests.simulation.whole.signed_calls import NEWCOMER
from tests.simulation.whole.wires import Weather
from tests.support.chain import NAMES

FAULTY_S = 6.0
"""How long faults go on; then everything heals."""

KINDS = ("power", "kill", "partition", "one way", "reconnect", "disk", "clock", "ruin", "liar")
TRUSTED_CALLS = 4
WRONG_MS = 2 * 86_400_000


@dataclass(frozen=True)
class Fault:
    """One thing that goes wrong, from when on, with whom, and for how long.

    ``acts``: it happens after so many more writes and letters, or at once if 0; ``again``: likewise in the next life.
    ``counts``: which of them, as in :class:`Machine`.
    """

    at_s: float
    kind: str
    name: str
    for_s: float
    acts: int = 0
    again: int = 0
    counts: str = ""
    ways: tuple[tuple[str, str], ...] = ()
    number: int = 0


@dataclass(frozen=True)
class Plan:
    """A schedule of faults, the weather, and how clients behave.

    ``trusted``: when and where a call is handed in only once. ``epochs``: how often the members change the validators
    meanwhile. The first time a newcomer gets a seat, the second time a founder loses its own.
    """

    faults: tuple[Fault, ...]
    weather: Weather
    clients: int
    batch_max: int
    calls: int
    pause_s_max: float
    kinds: frozenset[str] = field(default_factory=frozenset)
    trusted: tuple[tuple[float, str], ...] = ()
    epochs: int = 0

    @property
    def calm_until_s(self) -> float:
        """When the first fault comes. A letter that straggles for longer than the timeout is one."""
        return 0.0 if self.weather.straggle else min((fault.at_s for fault in self.faults), default=math.inf)

    @property
    def names(self) -> tuple[str, ...]:
        """Whose nodes run."""
        return _names(self.epochs)


def _names(epochs: int) -> tuple[str, ...]:
    return (*NAMES, NEWCOMER) if epochs else NAMES


def draw_plan(chance: random.Random) -> Plan:
    """Draw a plan: each seed has only some kinds of faults, so that rare mixtures come about."""
    kinds = {kind for kind in KINDS if chance.random() < 0.45}
    if {"ruin", "liar"} <= kinds:
        kinds.discard(chance.choice(("ruin", "liar")))  # Of four members one may be that faulty.
    epochs = chance.choice((0, 0, 0, 0, 0, 0, 1, 2))
    names = _names(epochs)
    faulty = chance.choice(names)
    drawn = sorted(kinds - {"ruin", "liar"})
    count = chance.randint(2, 8) if drawn else 0
    faults = [_draw_fault(chance, chance.choice(drawn), names) for _ in range(count)]
    if "ruin" in kinds:
        at_s = chance.uniform(1.0, FAULTY_S - 1.0)
        faults.append(Fault(at_s, "ruin", faulty, chance.uniform(0.2, 3.0), number=chance.randint(0, 4)))
    if "liar" in kinds:
        faults.append(Fault(0.0, "liar", faulty, FAULTY_S))
    trusted = [(chance.uniform(0.1, FAULTY_S), chance.choice(names)) for _ in range(TRUSTED_CALLS)]
    if chance.random() < 0.3:
        # What chance seldom brings about: only one node hears of two calls, and then goes down.
        cut = cut_off(chance.uniform(0.2, FAULTY_S - 2.0), chance.choice(names), chance.uniform(1.5, 4.0), names)
        trusted[:2] = [(cut.at_s + chance.uniform(0.0, 0.2), cut.name) for _ in range(2)]
        down_s = cut.at_s + chance.uniform(0.1, 1.5)
        faults += [cut, Fault(down_s, chance.choice(("power", "kill")), cut.name, chance.uniform(0.2, 4.0))]
    return Plan(
        faults=tuple(sorted(faults, key=lambda fault: fault.at_s)),
        weather=Weather(delay_s_max=chance.choice((0.002, 0.02, 0.1)), straggle=chance.choice((0.0, 0.0, 0.02))),
        clients=chance.randint(1, 3),
        batch_max=chance.choice((1, 2, 4, 16)),
        calls=chance.randint(5, 16),
        pause_s_max=chance.choice((0.3, 1.0, 2.0)),
        kinds=frozenset(kinds),
        trusted=tuple(trusted),
        epochs=epochs,
    )


def draw_wrong_time_server(chance: random.Random, names: tuple[str, ...]) -> list[Fault]:
    """All clocks begin ``WRONG_MS`` ahead, jump further, and return, each at its own moment.

    The calls are signed for the time at which the clocks begin, as a client signs them that knows the newest block.
    """
    jumps_s, returns_s = sorted(chance.uniform(0.5, FAULTY_S - 1.0) for _ in range(2))
    further_ms = WRONG_MS + chance.choice((0, 30_000, 1_800_000))
    steps = ((jumps_s, further_ms), (returns_s + 0.5, 0))
    return [Fault(at_s + chance.uniform(0, 0.5), "clock", name, 0.0, number=ms) for at_s, ms in steps for name in names]


def cut_off(at_s: float, name: str, for_s: float, names: tuple[str, ...]) -> Fault:
    """Return the partition that separates one node from all others."""
    ways = tuple(way for other in names if other != name for way in ((name, other), (other, name)))
    return Fault(at_s, "partition", name, for_s, ways=ways)


def _draw_fault(chance: random.Random, kind: str, names: tuple[str, ...]) -> Fault:
    at_s = chance.uniform(0.2, FAULTY_S)
    name = chance.choice(names)
    fault = Fault(at_s, kind, name, chance.uniform(0.2, 4.0))
    match kind:
        case "power" | "kill":
            acts = chance.choice((0, chance.randint(1, 40)))
            again = chance.choice((0, 0, chance.randint(1, 30)))
            counts = chance.choice(("", "promises", "blocks", "calls"))
            if counts:
                acts = chance.randint(1, 3 if counts == "blocks" else 6)
                again = min(again, 6)
            return Fault(at_s, kind, name, fault.for_s, acts=acts, again=again, counts=counts)
        case "partition":
            group = set(chance.sample(names, chance.randint(1, 2)))
            ways = tuple((a, b) for a in names for b in names if (a in group) is not (b in group))
            return Fault(at_s, kind, name, fault.for_s, ways=ways)
        case "one way" | "reconnect":
            other = chance.choice([each for each in names if each != name])
            return Fault(at_s, kind, name, fault.for_s, ways=((name, other),))
        case "disk":
            return Fault(at_s, kind, name, fault.for_s, number=chance.choice((errno.ENOSPC, errno.EIO)))
        case _:
            return Fault(at_s, kind, name, fault.for_s, number=chance.randint(-2_500, 2_500))
