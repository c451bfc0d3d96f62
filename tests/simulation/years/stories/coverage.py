"""What some stories have covered: the events and their pairs, and how often each law had something to decide."""

from collections import Counter
from collections.abc import Collection, Iterable
from itertools import combinations, permutations

from tests.simulation.years.stories.laws import LAWS
from tests.simulation.years.stories.telling import Report

LISTED_MAX = 12


class Coverage:
    """A pair is covered if its events have run in this order in one story. Refused events do not count."""

    def __init__(self, events: Collection[str]) -> None:
        self.stories, self.processor_s = 0, 0.0
        self.events = Counter(dict.fromkeys(events, 0))
        self.pairs: set[tuple[str, str]] = set()
        self.pairs_of_one_person: set[tuple[str, str]] = set()
        self.decisions: Counter[int] = Counter()
        self.refusals: Counter[str] = Counter()

    def add(self, report: Report) -> None:
        done = [step for number, step in enumerate(report.steps, 1) if number not in report.refusals]
        self.stories += 1
        self.processor_s += report.processor_s
        self.events.update(step.event for step in done)
        for one, other in combinations(done, 2):
            self.pairs.add((one.event, other.event))
            if one.person == other.person:
                self.pairs_of_one_person.add((one.event, other.event))
        self.decisions += report.decisions
        self.refusals.update(f"{report.steps[number - 1].event} ({code})" for number, code in report.refusals.items())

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
                f"  events that never ran: {_some(name for name, times in self.events.items() if not times)}",
                f"  refused: {_some(f'{times} x {what}' for what, times in self.refusals.most_common())}",
                f"  {len(pairs) - len(missing)} of {len(pairs)} ordered pairs of events ran. Missing: {_some(missing)}",
                f"  {len(self.pairs_of_one_person.intersection(pairs))} of them ran for one person",
            ]
        )


def _some(words: Iterable[str]) -> str:
    listed = [*words]
    more = f", and {len(listed) - LISTED_MAX} more" * (len(listed) > LISTED_MAX)
    return ", ".join(listed[:LISTED_MAX]) + more or "none"
