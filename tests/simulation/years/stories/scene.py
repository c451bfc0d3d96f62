"""What an event works with: the hospitals, the model, and the person and the hospital that its step has chosen."""

import math
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from random import Random
from typing import NamedTuple

from caretrace.client.http import Json
from node.hospital.ehr.stays.worker import TreatmentWorker
from tests.simulation.years.stories.ehr import Ehr, resource_of
from tests.simulation.years.stories.laws import Answer, Judge
from tests.simulation.years.stories.model import KINDS, Asker, Fact, Key, Person, World
from tests.simulation.years.stories.town import RefusedError, Town
from tests.simulation.years.stories.ways_out import WAYS_OUT, WayOut, file_at

RARE_MOMENT = 0.5
"""The least curiosity while a node is down, or a file is frozen or damaged."""
PASSING_CAUSES = ("copying", "matching", "outdated")
PATIENCE_S = 5
"""After so long, a gap with one of these causes must be gone."""


@dataclass
class Scene:
    """One step of a story. ``at`` is a hospital whose EHR knows ``person``."""

    town: Town
    world: World
    judge: Judge
    person: Person
    at: str
    seed: int
    curiosity: float = 1
    """The chance that somebody asks after this event."""
    remarks: list[str] = field(default_factory=list)
    """What the event has drawn or seen, for its sentence."""
    concerned: list[Person] = field(init=False)

    def __post_init__(self) -> None:
        self.concerned = [self.person]

    @cached_property
    def chance(self) -> Random:
        return Random(self.seed)

    @property
    def now_s(self) -> float:
        return time.time()

    @property
    def ehr(self) -> Ehr:
        return self.town.ehrs[self.at]

    @property
    def number(self) -> str:
        return self.person.numbers[self.at]

    @property
    def key(self) -> Key | None:
        """The key with which the person makes choices."""
        return self.person.keys.get(self.person.home)

    @property
    def has_fhir(self) -> bool:
        return self.at not in self.world.region.without_fhir

    @property
    def may_fail(self) -> bool:
        """West always runs, because the story sends the members' votes through it."""
        return self.at != "west"

    @cached_property
    def kind(self) -> str:
        return self.chance.choice(self.world.kinds_in_ehr(self.at) or KINDS)

    @cached_property
    def other(self) -> Person | None:
        """Another person whom the same EHR knows."""
        return next((each for each in self.world.people if each is not self.person and self.at in each.numbers), None)

    @cached_property
    def entry(self) -> Fact | None:
        """One of the person's facts in this EHR."""
        return self._some(lambda fact: not fact.is_imported)

    @cached_property
    def record(self) -> Fact | None:
        """One of the person's facts at this hospital that they have seen in their file."""
        return self._some(lambda fact: fact.record and not fact.is_in_duplicate and self.at in self.person.keys)

    @cached_property
    def result(self) -> Fact | None:
        """One of the person's results that this hospital has got by MLLP."""
        return self._some(lambda fact: fact.is_from_feed and fact.kind == "Observation")

    @cached_property
    def converted(self) -> Fact | None:
        """One of the person's facts whose original this hospital has imported, and cannot have lost."""
        return self._some(lambda fact: fact.original and not fact.was_restored)

    def _some(self, fits: Callable[[Fact], object]) -> Fact | None:
        here = (each for each in self.world.facts_of(self.person) if each.hospital == self.at and not each.is_erased)
        return self.chance.choice([*filter(fits, here)] or [None])

    def maybe(self, remark: str) -> bool:
        """Toss a coin, and add the remark to the sentence if it says yes."""
        is_so = self.chance.random() < 0.5
        self.remarks += [remark] * is_so
        return is_so

    async def desk(self, line: str) -> Json:
        """Type a command at the hospital."""
        return await self.town.do(line, self.at)

    async def choose(self, line: str) -> Json:
        """Type a command on the machine of the person, or of their guardian."""
        return await self.town.do(f"{line} --as {self.key.signer}", self.key.node, self.key.signer)

    async def let_hours_pass(self, hours: int) -> None:
        await self.town.network.skip(hours / 24)
        for person in self.world.people:
            person.is_in_emergency = False
            if 0 < person.grace_until_s < self.now_s:
                person.consent = ""
                person.grace_until_s = 0
        if hours >= 7 * 24:
            await self._follow_long_stays()

    async def _follow_long_stays(self) -> None:
        """Let the nodes notice a skipped week, and the desks confirm who is still in bed."""
        self.town.calendar.clock.jump(TreatmentWorker.rescan_s)
        await self.town.let_pass(minutes=0, working_s=5)
        for at in self.town.ehrs:
            _, listed = await self.town.run("patient worklist", at)
            for task in listed.get("tasks", ()):
                if task["kind"] == "silent_stay":
                    await self.town.run(f"patient worklist --staying {task['task']}", at)
        for person in self.world.people:
            # A treatment runs out after a death.
            if person.died_at:
                person.doubt_treatments()

    async def back_up(self) -> None:
        self.judge.check_report(self.at, "backup create", is_good=await self.town.back_up(self.at))
        self.world.backed_up_s[self.at] = self.now_s
        self.ehr.backed_up = len(self.ehr.messages)

    async def is_healthy(self) -> bool:
        _, health = await self.town.run("health", self.at)
        # A story's gateway is only called, and never reports to its node. That fault must not hide a loss.
        faults = {each["code"] for each in health.get("faults", ())} - {"gateway_down"}
        is_good = health.get("ready", False) and not faults
        self.judge.check_report(self.at, "health", is_good=is_good)
        return is_good

    def concerns_the_hospital(self) -> None:
        self.concerned = [each for each in self.world.people if self.at in each.numbers]

    async def everybody_asks(self, least_curiosity: float = 0) -> None:
        """Let the nodes finish their work. Then ask about the people concerned through every way out, in any order."""
        await self.town.let_pass(minutes=1, working_s=1)
        self.judge.missed.clear()
        curiosity = max(self.curiosity, least_curiosity)
        for person in self.concerned:
            ways = self.chance.sample(WAYS_OUT, len(WAYS_OUT))
            # At the end, the patient asks last: nobody else would check that the last looks are listed.
            for way in sorted(ways, key=lambda each: curiosity == math.inf and each.asker is Asker.PATIENT):
                if way.asker in person.asked_by and self.chance.random() < way.share * curiosity:
                    await self._ask(way, person)

    async def _ask(self, way: WayOut, person: Person) -> None:
        """Ask, and ask once more if a hospital says that it is still at work."""
        passing = {*PASSING_CAUSES}
        if any(each.is_in_duplicate for each in self.world.facts_of(person)):
            # An entry that the EHR has just moved to the survivor is refused there until the duplicate is read again.
            passing.add("refused")
        for is_last in (False, True):
            answer = Answer(way.name, way.asker, person)
            await way.ask(self.town, self.world, answer)
            self.judge.check(answer)
            self.remember(answer)
            is_at_work = any(each.cause in passing for each in answer.gaps)
            if is_last or not is_at_work or not any(self.judge.needless_lacks(answer)):
                break
            await self.town.let_pass(minutes=0, working_s=PATIENCE_S)
        self.judge.check_service(answer)

    async def work_off_tasks(self) -> None:
        """Answer the desk's worklist truthfully. Law 6: only a mistake or a merged duplicate makes a task."""
        _, listed = await self.town.run("patient worklist", self.at)
        concerned = [each for each in self.world.people if self.at in each.reviews]
        for task in listed.get("tasks", ()):
            if task["kind"] == "silent_stay" and self.world.have_weeks_passed:
                continue
            if task["kind"] == "guardian_consents" and any(each.grace_until_s for each in self.world.people):
                continue
            if task["kind"] == "died_elsewhere" and any(
                each.died_at not in ("", self.at) for each in self.world.people
            ):
                await self.town.run(f"patient worklist --done {task['task']}", self.at)
                continue
            mrn = ((task["second"] or {}).get("number") or "").rpartition("|")[2]
            moving = [each for each in self.world.facts if task["kind"] == "move" and mrn and each.duplicate_mrn == mrn]
            self.judge.require(
                concerned or moving, 6, "the worklist", f"the desk of {self.at} gets a needless task: {task}"
            )
            entries = (task["first"], task["second"] or {})
            # The given name and the year of birth tell a story's people apart, and never change.
            is_same = (
                len({(each["name"].split()[0], each["birth_date"][:4]) for each in entries if each.get("birth_date")})
                == 1
            )
            # A forgotten patient has neither, but the EHR shows the desk who she is, so it can ask her.
            if not any(each.get("birth_date") for each in entries):
                is_same = bool(moving) or await self._is_her_other_chart(*entries)
            decision = "done" if "done" in task["decisions"] else "same" if is_same else "different"
            exit_code, left = await self.town.run(f"patient worklist --{decision} {task['task']}", self.at)
            if not exit_code:
                for fact in moving:
                    fact.duplicate_mrn = ""
            for unmoved in (each for each in left.get("tasks", ()) if each["kind"] == "not_moved"):
                may_be_lost = any(each.is_in_duplicate and each.was_restored for each in self.world.facts)
                self.judge.require(may_be_lost, 6, "the worklist", f"a merge leaves records behind: {unmoved}")
                await self.town.run(f"patient worklist --done {unmoved['task']}", self.at)
        for person in concerned:
            person.reviews.remove(self.at)
        for fact in self.world.facts:
            if fact.hospital == self.at and fact.awaits_review and not fact.is_erased:
                await self._answer_question(fact)

    async def _is_her_other_chart(self, own: Json, other: Json) -> bool:
        mrn = (own.get("number") or "").rpartition("|")[2]
        at = other.get("member")
        people = (each for each in self.world.people if each.numbers.get(self.at) == mrn and at in each.numbers)
        return other.get("patient") in [await file_at(self.town, each, at) for each in people]

    async def _answer_question(self, fact: Fact) -> None:
        """Tell the node that the EHR has moved an entry, or that it is not the erased one, if it asks."""
        entry = f"{fact.kind}/{resource_of(fact, '')['id']}"
        _, listed = await self.town.run("source problems", self.at)
        for problem in listed.get("problems", ()):
            is_moved, may_be_erased = (each in problem["detail"] for each in ("was it moved?", "patient has erased"))
            if problem["entry"] == entry and (is_moved or may_be_erased):
                answer = f"{entry}={problem['candidates'][0] if is_moved else 'new'}"
                await self.town.run(f"source pull '{problem['number']}' --answer {answer}", self.at)
                fact.awaits_review = False

    @contextmanager
    def importing(self, kind: str) -> Iterator[Fact]:
        """Make a fact that only the node will have. It does not exist if the node refuses it."""
        fact = self.world.add_fact(self.person, self.at, kind, (), self.now_s)
        fact.is_imported = True
        self.remarks.append(fact.now.marker)
        try:
            yield fact
        except RefusedError:
            self.world.facts.remove(fact)
            raise

    def remember(self, answer: Answer) -> None:
        for served in answer.served:
            fact = self.world.fact_with(served.marker)
            if served.is_current and served.record and fact.now.owner is answer.about:
                fact.record = served.record
                # An earlier value from the backup does not bring a lost correction back.
                fact.is_lost &= served.marker != fact.now.marker
                fact.awaits_review = False


class Event(NamedTuple):
    """Something that can happen. Its docstring is its sentence, in which ``s`` is the scene."""

    happen: Callable[[Scene], Awaitable[None]]
    is_possible: Callable[[Scene], object]
    weight: int


EVENTS: dict[str, Event] = {}


def event(when: Callable[[Scene], object] = lambda _: True, weight: int = 1, *, alive: bool = False) -> Callable:
    """Register an event. It tells the model what it has done only after the commands have succeeded.

    With ``alive``, it does not happen to the dead.
    """

    def register(happen: Callable[[Scene], Awaitable[None]]) -> Callable:
        EVENTS[happen.__name__] = Event(happen, lambda s: not (alive and s.person.died_at) and when(s), weight)
        return happen

    return register
