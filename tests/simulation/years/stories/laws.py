"""Laws 1 to 6 and 11 (docs/reliability.md): compares what somebody was given with the truth of the model."""

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from itertools import product
from typing import NamedTuple

from tests.simulation.years.stories.model import KINDS, WARDS, Asker, Fact, Person, Version, World
from tests.simulation.years.stories.obstacles import DOUBTS, obstacles_behind_gap, obstacles_to_chart, obstacles_to_fact

LAWS = {
    1: "the right person",
    2: "no means no",
    3: "every look is seen",
    4: "complete, or it says so",
    5: "good means good",
    6: "yes means yes",
    11: "every allergy arrives",
}


class Breach(NamedTuple):
    """A broken law. Law 0 is an error in a node or a command. ``where`` is the way out, or the command."""

    law: int
    where: str
    words: str

    def __str__(self) -> str:
        return f"law {self.law}, {LAWS[self.law]}: {self.words}" if self.law else f"an error: {self.words}"


class Served(NamedTuple):
    """A marker in an answer. An old version, or one that is marked as entered in error, is not current."""

    marker: str
    record: str = ""
    is_current: bool = True
    is_original: bool = False
    names_record: bool = True
    """A row of a summary's narrative does not say which record it shows."""


class Gap(NamedTuple):
    """What an answer admits to lack. No hospital, or no kinds, stand for all."""

    hospital: str = ""
    kinds: Collection[str] = ()
    cause: str = ""


MISFILED = "a record in another file"


class Look(NamedTuple):
    asker: Asker
    record: str


class Banner(NamedTuple):
    """What heads the charts that a clinician has opened."""

    phones: set[str]
    died_at: set[str]


@dataclass
class Answer:
    """What somebody got about a person through one way out, having asked for ``kinds`` of facts of ``hospitals``."""

    way: str
    asker: Asker
    about: Person
    hospitals: Collection[str] = ()
    kinds: Collection[str] = KINDS
    served: list[Served] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    unread: set[tuple[str, str]] = field(default_factory=set)
    """The hospital and the kind of each record that it lists, but could not open. That excuses only a lack."""
    as_of_s: dict[tuple[str, str], float] = field(default_factory=dict)
    """When each hospital says that it last asked its EHR for a kind."""
    looks: set[Look] | None = None
    """A patient's list of who has looked."""
    silent_logs: set[str] = field(default_factory=set)
    """The hospitals of which that list says that they have not answered for their own logs."""
    is_withheld: bool = False
    """It says that records may be hidden from a guardian. That explains only the lack of labelled facts."""
    unproved: str = ""
    """Why that list, or the export that has it, does not verify."""

    banner: Banner | None = None

    def has_gap_for(self, fact: Fact) -> bool:
        """That the person has another chart says nothing of what this one lacks."""
        gaps = (each for each in self.gaps if each.cause != "linked" or fact.is_in_duplicate)
        return any(each.hospital in ("", fact.hospital) and fact.kind in (each.kinds or KINDS) for each in gaps)

    def withholds(self, fact: Fact) -> bool:
        return self.is_withheld and self.about.is_child and any(each.labels for each in fact.versions)

    def may_show(self, fact: Fact) -> list[Version | None]:
        """Return the versions that fit what the answer says about its gaps and its age. None is no version yet."""
        if fact.is_from_feed and fact.now.is_deleted:
            return [fact.now]  # No gap excuses a result whose retraction the node has acknowledged.
        return [None, *fact.versions] if self.has_gap_for(fact) else self.fits_age(fact)

    def shows_one_of(self, versions: list[Version | None]) -> bool:
        """Tell whether the answer is right for one of a fact's versions."""
        current = {each.marker for each in self.served if each.is_current}
        return any(
            each is None or each.is_deleted or each.owner is not self.about or each.marker in current
            for each in versions
        )

    def fits_age(self, fact: Fact) -> list[Version | None]:
        """Return the versions that a fact has had since the hospital last asked its EHR."""
        history = [None, *fact.versions]
        as_of_s = self.as_of_s.get((fact.hospital, fact.kind))
        if fact.is_imported or as_of_s is None:
            return [fact.now]
        return history[sum(each.since_s < as_of_s for each in fact.versions) :]


class Judge:
    """Collects the breaches of one story, and counts how often each law had something to decide."""

    def __init__(self, world: World) -> None:
        self.breaches: list[Breach] = []
        self.decisions: Counter[int] = Counter()
        self.served: Counter[str] = Counter()
        """The number of facts that each way out has given."""
        self.missed: list[Fact] = []
        """The facts that somebody with a right to them has not got. Clear it when the hospitals' state changes."""
        self._world = world
        self._looks: dict[tuple[Person, Look], Fact] = {}
        self._misfiled_s: dict[tuple[Person, str], float] = {}

    def require(self, holds: object, law: int, where: str, otherwise: str) -> None:
        self.decisions[law] += 1
        if not holds and (breach := Breach(law, where, otherwise)) not in self.breaches:
            self.breaches.append(breach)

    def check(self, answer: Answer) -> None:
        self.served[answer.way] += len(answer.served)
        for served in answer.served:
            self._check_served(answer, served)
        for fact in self._world.facts_of(answer.about):
            if fact.hospital in answer.hospitals and fact.kind in answer.kinds:
                self._check_expected(answer, fact)
        if answer.about.protected_at and answer.asker is not WARDS.get(answer.about.protected_at):
            is_told = any(each.cause == "patient.protected" for each in answer.gaps)
            self.require(not is_told, 2, answer.way, f"{answer.asker.value} learns that {answer.about} is protected")
        if answer.looks is not None:
            self._check_looks(answer)
        if answer.banner:
            self._check_banner(answer, answer.banner)
        self.note_looks(answer)

    def check_service(self, answer: Answer) -> None:
        """Law 6. Unlike in law 4, what the answer admits is no excuse."""
        self.require(not (faults := [*self.needless_lacks(answer)]), 6, answer.way, "; ".join(faults[:2]))

    def needless_lacks(self, answer: Answer) -> Iterator[str]:
        """Describe each missing fact and each warning for which the model knows no cause."""
        world = self._world
        person = answer.about
        asker = answer.asker
        asked = (
            each for each in world.facts_of(person) if each.hospital in answer.hospitals and each.kind in answer.kinds
        )
        due = [each for each in asked if person.is_open(asker, each) and not answer.withholds(each)]
        for fact in due:
            if not answer.shows_one_of(answer.fits_age(fact)) and not any(obstacles_to_fact(world, fact, asker)):
                said = sorted({each.cause for each in answer.gaps}) or "no gap"
                yield f"{asker.value} does not get {person}'s {fact} of {fact.hospital} through {answer.way}: {said}"
        # A study's warnings are about all its participants.
        if not due or asker is Asker.STUDY:
            return
        for gap in answer.gaps:
            kinds = {*KINDS}.intersection(gap.kinds or KINDS)  # The nodes are set up to copy no others.
            places = product([gap.hospital] if gap.hospital else person.numbers, kinds)
            if kinds and not any(any(obstacles_behind_gap(world, person, asker, *each, gap.cause)) for each in places):
                yield f"{asker.value} is warned about {person} through {answer.way} without a cause: {gap}"

    def note_looks(self, answer: Answer) -> None:
        """Remember who got what, for the lists of the people concerned."""
        for served in answer.served:
            fact = self._world.fact_with(served.marker)
            if served.names_record and fact.now.owner is answer.about and answer.asker is not Asker.PATIENT:
                self._looks[answer.about, Look(answer.asker, served.record)] = fact

    def drop_looks(self, person: Person, hospital: str) -> dict[Asker, Fact]:
        """Stop expecting the reads of a person's file in their list. Return each reader with one fact."""
        reads = [each for each, fact in self._looks.items() if each[0] is person and fact.hospital == hospital]
        return {each[1].asker: self._looks.pop(each) for each in reads}

    def note_misfiled(self, person: Person, hospital: str, now_s: float) -> None:
        """Expect a line for each reader of a file that an impostor has. It names no record."""
        readers = self.drop_looks(person, hospital)
        self._looks |= {(person, Look(asker, MISFILED)): fact for asker, fact in readers.items()}
        self._misfiled_s[person, hospital] = now_s

    def lose_log(self, hospital: str, backed_up_s: float) -> None:
        """An exception to law 3: the lines about another file are only in the hospital's own log."""
        for key, fact in [*self._looks.items()]:
            is_newer = self._misfiled_s.get((key[0], hospital), 0) > backed_up_s
            if fact.hospital == hospital and key[1].record == MISFILED and is_newer:
                del self._looks[key]

    def _check_served(self, answer: Answer, served: Served) -> None:
        fact = self._world.fact_with(served.marker)
        person = answer.about
        got = f"{answer.asker.value} gets {fact.kind} {served.marker} of {fact.hospital} through {answer.way}"
        theirs = [each for each in answer.may_show(fact) if each and each.owner is person]
        if fact.now.is_deleted and person in fact.unseen_moves and not served.is_current:
            # An exception to law 1: an EHR does not say whose a deleted entry was in the end.
            theirs = [each for each in fact.versions if each.owner is person]
        is_theirs = theirs and answer.asker is not Asker.IMPOSTOR
        self.require(is_theirs, 1, answer.way, f"{got}, although it is about {fact.now.owner}")
        if not is_theirs:
            return
        if (served.is_original or fact.is_repeated) and fact.is_erased and answer.asker is Asker.PATIENT:
            return  # Erasing one record leaves its document and its twins to the patient.
        reasons = [person.why_closed(answer.asker, fact, each) for each in theirs]
        if all(reasons):
            self.require(False, 2, answer.way, f"{got}, although {reasons[-1]}")
        elif served.is_current:
            is_valid = any(each.marker == served.marker and not each.is_deleted for each in theirs)
            self.require(is_valid, 4, answer.way, f"{got} as current, although the EHR has corrected or deleted it")

    def _check_expected(self, answer: Answer, fact: Fact) -> None:
        person = answer.about
        current = {each.marker for each in answer.served if each.is_current}
        if person.why_closed(answer.asker, fact, fact.now):
            self.decisions[2] += 1
        elif person.is_open(answer.asker, fact) and not answer.withholds(fact):
            # What is withheld in doubt is not lost. Law 6 asks for the cause of the doubt.
            has_doubt = any(gap.cause in DOUBTS and gap.hospital in ("", fact.hospital) for gap in answer.gaps)
            is_doubted = has_doubt and fact.hospital not in self._world.broken_nodes
            self.missed += [fact] * (fact.now.marker not in current and not is_doubted)
            is_explained = (fact.hospital, fact.kind) in answer.unread or answer.shows_one_of(answer.may_show(fact))
            lacks = f"{answer.asker.value} does not get {person}'s {fact} of {fact.hospital} through {answer.way}"
            self.require(is_explained, 11 if fact.comment else 4, answer.way, f"{lacks}, and is not told")

    def _check_banner(self, answer: Answer, banner: Banner) -> None:
        person = answer.about
        asker = answer.asker
        way = answer.way
        got = f"{asker.value} sees {banner} for {person}"
        self.require(banner.phones <= {*person.phones}, 1, way, f"{got}: another person's number")
        if not person.has_ground(asker) and asker not in person.undecided:
            self.require(not any(banner), 2, way, f"{got}, although nothing permits that")
        readable = {each.hospital for each in self._world.facts_of(person) if person.is_open(asker, each)}
        for at in readable.intersection(answer.hospitals):
            if not any(obstacles_to_chart(self._world, person, at, "")):
                self.require(banner.phones >= {*person.phones[-1:]}, 6, way, f"{got}, without the current number")
                self.require((at in banner.died_at) == (at == person.died_at), 4, way, f"{got}, unlike the EHR of {at}")

    def _check_looks(self, answer: Answer) -> None:
        person = answer.about
        self.require(not answer.unproved, 3, "the proof", f"{person}'s export does not verify: {answer.unproved}")
        for (whose, look), fact in self._looks.items():
            is_hidden = answer.withholds(fact) or (person.is_child and not person.is_open(Asker.PATIENT, fact))
            is_hidden |= look.record == MISFILED and fact.hospital in answer.silent_logs
            if fact.is_in_duplicate:
                is_hidden |= fact.hospital in answer.silent_logs or not person.sees_looks_in_duplicates(fact.hospital)
            if (
                whose is person
                and person.sees_looks_at(fact.hospital)
                and not (is_hidden or any(each[:2] == ("", ()) for each in answer.gaps))
            ):
                lacks = f"{person}'s list does not show that {look.asker.value} got {fact} of {fact.hospital}"
                self.require(look in answer.looks, 3, "the list", lacks)

    def check_report(self, hospital: str, command: str, *, is_good: bool) -> None:
        """Check a command that reports on a hospital's node. Only the node has the facts that were imported."""
        here = (each for each in self._world.facts if each.hospital == hospital and each.is_imported)
        if lost := [str(each) for each in here if each.is_lost or (command == "health" and each in self.missed)]:
            words = f"{command} reports success at {hospital}, which has lost {', '.join(lost)}"
            self.require(not is_good, 5, command, words)
