"""What some stories have covered: the events and their pairs, and how often each law had something to decide."""

from collections import Counter
from collections.abc import Collection, Iterable
from itertools import combinations, permutations
from pathlib import Path
from typing import Self

import msgspec

from tests.simulation.years.stories.laws import LAWS
from tests.simulation.years.stories.telling import Report, Step

LISTED_MAX = 12


class Summary(msgspec.Struct):
    """What a search keeps of a story. ``done`` has the steps that were not refused."""

    seed: int
    breaches: list[str]
    done: list[Step]
    refusals: list[str]
    decisions: dict[int, int]
    served: dict[str, int]
    processor_s: float

    @classmethod
    def of(cls, report: Report) -> Self:
        done = [step for number, step in enumerate(report.steps, 1) if number not in report.refusals]
        refusals = [f"{report.steps[number - 1].event} ({code})" for number, code in report.refusals.items()]
        breaches = [*map(str, report.breaches)]
        return cls(report.seed, breaches, done, refusals, {**report.decisions}, {**report.served}, report.processor_s)


class Journal:
    """A file with a line for each finished story, from which a search continues. Several processes may append."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def read(self) -> dict[int, Summary]:
        """Return the last summary of each seed."""
        lines = self._path.read_bytes() if self._path.exists() else b""
        return {each.seed: each for each in msgspec.json.Decoder(Summary).decode_lines(lines)}

    def append(self, story: Summary) -> None:
        with self._path.open("ab", buffering=0) as file:
            file.write(msgspec.json.encode(story) + b"\n")


class Coverage:
    """A pair is covered if its events have run in this order in one story. Refused events do not count."""

    def __init__(self, events: Collection[str]) -> None:
        self.stories = 0
        self.processor_s = 0.0
        self.failed: list[int] = []
        self.events = Counter(dict.fromkeys(events, 0))
        self.pairs: set[tuple[str, str]] = set()
        self.pairs_of_one_person: set[tuple[str, str]] = set()
        self.decisions: Counter[int] = Counter()
        self.served: Counter[str] = Counter()
        self.refusals: Counter[str] = Counter()

    def add(self, story: Summary) -> None:
        self.failed += [story.seed] * bool(story.breaches)
        self.stories += 1
        self.processor_s += story.processor_s
        self.events.update(step.event for step in story.done)
        for one, other in combinations(story.done, 2):
            self.pairs.add((one.event, other.event))
            if one.person == other.person:
                self.pairs_of_one_person.add((one.event, other.event))
        self.decisions.update(story.decisions)
        self.served.update(story.served)
        self.refusals.update(story.refusals)

    @property
    def idle_laws(self) -> list[int]:
        return [law for law in LAWS if not self.decisions[law]]

    def __str__(self) -> str:
        pairs = [*permutations(self.events, 2)]
        missing = [f"{one} then {other}" for one, other in pairs if (one, other) not in self.pairs]
        return "\n".join(
            [
                f"{self.stories} stories with {self.events.total()} events",
                f"  {self.processor_s:.0f} s of processor time",
                *(f"  law {law}, {words}: {self.decisions[law]} decisions" for law, words in LAWS.items()),
                f"  facts served: {_some(f'{times} through {way}' for way, times in self.served.most_common())}",
                f"  events that never ran: {_some(name for name, times in self.events.items() if not times)}",
                f"  refused: {_some(f'{times} x {what}' for what, times in self.refusals.most_common())}",
                f"  {len(pairs) - len(missing)} of {len(pairs)} ordered pairs of events ran. Missing: {_some(missing)}",
                f"  {len(self.pairs_of_one_person.intersection(pairs))} of them ran for one person",
                f"{len(self.failed)} stories broke a law: {sorted(self.failed)}",
            ]
        )


def _some(words: Iterable[str]) -> str:
    listed = [*words]
    more = f", and {len(listed) - LISTED_MAX} more" * (len(listed) > LISTED_MAX)
    return ", ".join(listed[:LISTED_MAX]) + more or "none"
