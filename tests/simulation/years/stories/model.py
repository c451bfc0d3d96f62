"""The truth of a story: people, their facts and their choices. It imports nothing of the product."""

import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from enum import Enum
from itertools import combinations, count
from random import Random

from tests.simulation.years.stories.regions import TWO_HOSPITALS, Region

KINDS = ("AllergyIntolerance", "Condition", "Observation")
DOUBTFUL_CODES = frozenset({"V", "SENS"})
NEW_RULES_SINCE = 9
"""From this protocol version on, emergencies cover genetics, and a guardian's grants end ``GRACE_DAYS`` after him."""
GRACE_DAYS = 90
MARKER = r"\b[7-9][0-9]{2}\.5\b"
"""Each fact has a number of this form. As a laboratory value, its four digits survive de-identification."""


class Asker(Enum):
    PATIENT = "the patient"
    RELATIVE = "the relative"
    IMPOSTOR = "the impostor"
    PHYSICIAN = "east's physician"
    RESCUER = "the emergency physician"
    WARD = "north's physician"
    CLINIC = "south's physician"
    SPECIALIST = "west's physician"
    STUDY = "the study"


ADMITTING = {Asker.WARD: "north", Asker.CLINIC: "south", Asker.SPECIALIST: "west"}
"""The physicians who find a person by their own hospital's MRN."""
WARDS = {hospital: asker for asker, hospital in ADMITTING.items()} | {"east": Asker.PHYSICIAN}
"""Who reads while a hospital treats a person."""


@dataclass(frozen=True)
class Version:
    """What a hospital has said about a fact from ``since_s`` on."""

    marker: str
    owner: Person
    since_s: float
    labels: tuple[str, ...] = ()
    is_deleted: bool = False


@dataclass(eq=False)
class Fact:
    """An entry of a hospital's EHR, or one that the hospital has imported. ``record`` is its id as last served."""

    kind: str
    hospital: str
    versions: list[Version]
    is_imported: bool = False
    is_converted: bool = False
    """It came in an HL7 v2 message or a C-CDA document, which is a record too."""
    is_genetic: bool = False
    is_from_feed: bool = False
    """It came by MLLP, so the integration engine can send it again."""
    is_in_duplicate: bool = False
    """It was copied into the chart of an unidentified patient, which stays a chart of its own after the merge."""
    is_only_in_duplicate: bool = False
    duplicate_mrn: str = ""
    """The MRN of that chart, until the desk has moved its records."""
    is_cancelled: bool = False
    """The laboratory has cancelled its order, and has not reported it since."""
    is_repeated: bool = False
    """A letter states it again."""
    is_erased: bool = False
    is_lost: bool = False
    was_restored: bool = False
    """Its hospital has gone back to a backup, which may lack a record of it."""
    unseen_moves: list[Person] = field(default_factory=list)
    """Those from whom the EHR has moved it, until the node reads it by its id."""
    embargoed_until_s: float = 0
    """Its label key was lost while an exclusion needed it, so the label may be one that delays a patient's access."""
    awaits_review: bool = False
    """The node may ask staff about it: the EHR has moved it, or it resembles a record that is erased and lost."""
    moved_s: float = 0
    """When the desk has moved it to another chart, which makes a new record."""
    record: str = ""
    original: str = ""
    """The id of the imported document or message that states it."""
    comment: Fact | None = None
    """A sentence about HIV in this allergy. Nobody has labelled it, so the node has to guess."""

    @property
    def now(self) -> Version:
        return self.versions[-1]

    @property
    def awaits_move(self) -> bool:
        """Whether its duplicate chart is not emptied. A restore may bring that task back."""
        return bool(self.duplicate_mrn) or (self.is_in_duplicate and self.was_restored)

    def change(self, now_s: float, **changes: object) -> None:
        self.versions.append(replace(self.now, since_s=now_s, **changes))

    def __str__(self) -> str:
        return " ".join((self.kind, self.now.marker, *(f"({each})" for each in self.now.labels)))


@dataclass(frozen=True)
class Exclusion:
    """It covers everything, unless it names a label, a record, or askers."""

    id: str
    in_emergencies: bool
    label: str = ""
    record: Fact | None = None
    askers: tuple[Asker, ...] = ()
    binds_relative: bool = False
    """She has signed it herself against everybody, in the chart that the relative reads."""
    linked: tuple[tuple[str, str], ...] = ()
    """The DID and the exclusion of each linked chart that was closed with this one."""
    version: int = NEW_RULES_SINCE
    """The protocol version under which it was made."""

    def binds_emergency(self, fact: Fact) -> bool:
        """Whoever hid a label or a record under an older version could rely on genetic results staying closed."""
        is_older_topic = self.version < NEW_RULES_SINCE and bool(self.label or self.record)
        return self.in_emergencies or (fact.is_genetic and is_older_topic)

    @property
    def closes_chart(self) -> bool:
        return not (self.label or self.record or self.askers)

    def covers(self, asker: Asker, fact: Fact, version: Version) -> bool:
        return self.label in ("", *version.labels) and self.record in (None, fact) and asker in (self.askers or Asker)

    def __str__(self) -> str:
        return self.label or str(self.record or " and ".join(each.value for each in self.askers) or "everybody")


@dataclass(frozen=True)
class Key:
    """A person's file at a hospital, and the name of the key that signs for it: their own, or a guardian's."""

    did: str
    signer: str
    node: str
    """The hospital whose node the person uses."""


@dataclass(eq=False)
class Person:
    """Somebody whom up to three EHRs know. All sets and keys of tables are hospitals."""

    given: str
    family: str
    born: str
    numbers: dict[str, str]
    nickname: str
    is_child: bool = False
    region: Region = field(init=False)
    version: int = NEW_RULES_SINCE
    """The protocol version in force."""

    keys: dict[str, Key] = field(default_factory=dict)
    activated: dict[str, str] = field(default_factory=dict)
    """The charts that the person has added to the account by letter."""
    consent: str = ""
    is_consent_by_relative: bool = False
    consent_version: int = 0
    grace_until_s: float = 0
    """When the consent ends, if a former guardian has given it."""
    exclusions: list[Exclusion] = field(default_factory=list)
    objections: set[str] = field(default_factory=set)
    withheld_at: set[str] = field(default_factory=set)
    """The hospitals whose feed has had a result during an objection, and has not sent it again."""
    has_relative: bool = False
    is_in_study: bool = False
    joined_study_by_rule: bool = False
    is_in_emergency: bool = False
    treated_at: set[str] = field(default_factory=set)
    followed_until_s: dict[str, float] = field(default_factory=dict)
    """Until when a hospital reads after an outpatient visit or a discharge."""
    frozen_at: str = ""
    protected_at: str = ""
    opted_out_at: str = ""
    agreed_at: set[str] = field(default_factory=set)
    """The hospitals at which an opt-out has ended. A file's refusal may be older than that."""
    paused_at: str = ""
    """The hospital whose desk has yet to read a form that may be an opt-out."""
    stays: dict[str, str] = field(default_factory=dict)
    """The PV1 segment of the last admission."""
    reviews: set[str] = field(default_factory=set)
    """The hospitals whose desk has a reason to check who this is."""
    registered_at_desk: dict[str, str] = field(default_factory=dict)
    """What the desk has typed for a chart without a key."""
    phones: list[str] = field(default_factory=list)
    """The last one is current."""
    died_at: str = ""
    is_birth_date_corrected: bool = False
    has_recovered_key: bool = False
    impostor: Key | None = None

    showed_code_at: set[str] = field(default_factory=set)
    acquainted: set[frozenset[str]] = field(default_factory=set)
    """The pairs of hospitals that a link or a search has told of each other's charts."""
    have_asked_partners: set[str] = field(default_factory=set)
    forgotten_at: set[str] = field(default_factory=set)
    undecided: set[Asker | str] = field(default_factory=set)
    """Askers and hospitals for which the file is neither clearly open nor closed. Both answers are right."""
    asked_by: set[Asker] = field(default_factory=set)
    """Those who have had a reason to ask. They keep asking when it has ended."""
    files_at_east: set[str] = field(default_factory=set)
    """The DIDs under which east's physicians know the person."""

    @property
    def home(self) -> str:
        """The hospital of the first key; empty without one."""
        return next(iter(self.keys), "")

    @property
    def street(self) -> str:
        return f"1 {self.given} Row"

    def __str__(self) -> str:
        return self.nickname.capitalize()

    def take_key(self, hospital: str, key: Key) -> None:
        self.keys[hospital] = key
        self.activated.pop(hospital, None)
        self.asked_by.add(Asker.PATIENT)

    def has_left(self, hospital: str) -> bool:
        """Tell whether the person has chosen another hospital for the chart that they have there."""
        return hospital in self.keys and self.keys[hospital].node != hospital

    def lets_add_records(self, hospital: str) -> bool:
        return not (self.has_left(hospital) or hospital in self.objections | self.undecided)

    @property
    def in_care_at(self) -> set[str]:
        return self.treated_at | {at for at, until_s in self.followed_until_s.items() if time.time() < until_s}

    def follow_up(self, hospital: str, days: int) -> None:
        self.followed_until_s[hospital] = time.time() + days * 86_400

    def begin_stay(self, hospital: str) -> None:
        self.treated_at.add(hospital)
        self.arrive(hospital)

    def arrive(self, hospital: str) -> None:
        """Note a visit. The hospital asks its partners, and names their charts to each other. These ask theirs once."""
        self.asked_by.add(WARDS[hospital])
        self.undecided.discard(WARDS[hospital])
        hidden = self.forgotten_at | self.objections
        if hospital in hidden or any(each.closes_chart for each in self.exclusions):
            return
        found = self.partners_of(hospital) - hidden
        self.note_search({hospital, *found})
        for custodian in found - self.have_asked_partners:
            for partner in self.partners_of(custodian):
                self.note_search({custodian, partner})
        self.have_asked_partners |= {hospital, *found}

    def partners_of(self, hospital: str) -> set[str]:
        """Return those of a hospital's partners that know the person."""
        return self.numbers.keys() & self.region.partners[hospital]

    def note_search(self, hospitals: set[str]) -> None:
        """Note that these hospitals were asked for the person by name. Only those that still have the name can tell."""
        self.acquainted.update(map(frozenset, combinations(hospitals - self.forgotten_at - self.objections, 2)))

    def matches_of(self, hospital: str) -> set[str]:
        """Return the partners at which a hospital's visit has found a chart."""
        return {partner for partner in self.partners_of(hospital) if {hospital, partner} in self.acquainted}

    def why_closed(self, asker: Asker, fact: Fact, version: Version) -> str:
        """Say why somebody must not get one of this person's facts; empty if they may."""
        if fact.is_erased:
            return "it is erased"
        if fact.hospital == self.frozen_at:
            return "the file is frozen"
        if self.is_child and "NOPAT" in version.labels and asker in (Asker.PATIENT, Asker.RELATIVE):
            return "the hospital hides it from guardians"
        if asker is Asker.PATIENT:
            return ""
        if not self.has_ground(asker) and asker not in self.undecided:
            return "nothing permits that"
        if fact.is_genetic and (asker is Asker.STUDY or (asker is Asker.RESCUER and self.version < NEW_RULES_SINCE)):
            return "it is genetic"
        if asker in ADMITTING and WARDS.get(self.protected_at) is asker:
            return f"{self.protected_at} protects {self}"
        if fact.hospital in self.objections:
            return f"{self} has objected at {fact.hospital}"
        if asker in ADMITTING and self.is_in_doubt(asker, fact, version):
            return "it is in doubt, and only a treatment permits it"
        if asker is Asker.RELATIVE:
            binding = (each for each in self.exclusions if each.binds_relative and fact.hospital == self.home)
            return next((f"{self} has excluded {each}" for each in binding if each.covers(asker, fact, version)), "")
        if not self.exclusions_reach(fact.hospital):
            return ""
        binding = (each for each in self.exclusions if each.binds_emergency(fact) or asker is not Asker.RESCUER)
        return next((f"{self} has excluded {each}" for each in binding if each.covers(asker, fact, version)), "")

    def is_in_doubt(self, asker: Asker, fact: Fact, version: Version) -> bool:
        """Tell whether a fact's hospital withholds it from the treatment of another one's physician."""
        has_code = fact.kind != "AllergyIntolerance" and not DOUBTFUL_CODES.isdisjoint(version.labels)
        is_other_ward = asker in WARDS.values() and asker is not WARDS[fact.hospital]
        return is_other_ward and (has_code or fact.hospital == self.paused_at)

    def is_open(self, asker: Asker, fact: Fact) -> bool:
        """Tell whether somebody has a clear right to one of this person's facts."""
        is_excluded = any(each.covers(asker, fact, fact.now) for each in self.exclusions)
        is_above_exclusions = asker is Asker.RESCUER or (asker is Asker.PATIENT and not self.is_child)
        is_unclear = self.undecided & {asker, fact.hospital} or (is_excluded and not is_above_exclusions)
        return not is_unclear and not self.why_closed(asker, fact, fact.now)

    # The exceptions to the laws. docs/security.md lists them.

    def exclusions_reach(self, hospital: str) -> bool:
        """Law 2: a hospital with its own file for a person cannot apply exclusions of a key that it never heard of."""
        return hospital == self.home or {hospital, self.home} in self.acquainted

    def sees_looks_at(self, hospital: str) -> bool:
        """Law 3: she gets the list of a chart that she has claimed or activated."""
        return hospital in self.keys or hospital in self.activated

    def sees_looks_in_duplicates(self, hospital: str) -> bool:
        """Law 3: only its own hospital lists a merged chart's reads: to no guardian, and not while it is in doubt."""
        return not (self.is_child or self.has_left(hospital) or hospital in self.reviews)

    def doubt_treatments(self) -> None:
        """Note that the treatments were declared for a file that the person no longer has."""
        self.undecided |= {WARDS[each] for each in self.in_care_at}

    def has_ground(self, asker: Asker) -> bool:
        if asker in ADMITTING:
            return ADMITTING[asker] in self.in_care_at - self.objections
        return {
            Asker.RELATIVE: self.has_relative,
            Asker.PHYSICIAN: bool(self.consent) or "east" in self.treated_at,
            Asker.RESCUER: self.is_in_emergency,
            Asker.STUDY: self.is_in_study,
        }.get(asker, False)


def _casts() -> list[list[Person]]:
    """Return the groups of which a story has one. They are small, so that events meet."""
    vera = Person("Vera", "Lindqvist", "1980-04-05", {"north": "101", "south": "901"}, "vera")
    anna = Person("Anna", "Reuter", "1950-02-03", {"north": "102"}, "anna")
    namesake = Person("Anna", "Reuter", "1981-11-30", {"north": "103", "south": "903"}, "annie")
    tessa = Person("Tessa", "Rowan", "2019-03-01", {"north": "104"}, "tessa", is_child=True)
    twin = Person("Tina", "Rowan", "2019-03-01", {"north": "105", "south": "905"}, "tina", is_child=True)
    return [[vera, namesake], [namesake, anna], [anna, namesake, twin], [vera, tessa], [twin, tessa, vera]]


def with_corrected_day(born: str) -> str:
    return f"{born[:8]}17"


BIRTH_DATES = sorted({day for cast in _casts() for each in cast for day in (each.born, with_corrected_day(each.born))})


class World:
    """The people of one story, and all facts about them."""

    def __init__(self, chance: Random, region: Region = TWO_HOSPITALS[0]) -> None:
        self.region = region
        self.have_weeks_passed = False
        self.people = chance.choice(_casts())
        for person in self.people:
            person.region = region
        if "west" in region.partners:
            self.people[0].numbers.setdefault("south", "902")
            self.people[0].numbers["west"] = "301"
        self.facts: list[Fact] = []
        self.backed_up_s: dict[str, float] = {}
        self.broken_nodes: set[str] = set()
        self.ehr_faults: set[tuple[str, str]] = set()
        """The hospital and the kind for which an EHR does not answer properly."""
        self._numbers = count(1)

    def begin_version(self, version: int) -> None:
        for person in self.people:
            person.version = version

    def kinds_in_ehr(self, hospital: str) -> list[str]:
        if hospital in self.region.without_fhir:
            return []
        return [kind for kind in KINDS if kind != "Observation" or not self.region.has_result_feed(hospital)]

    def new_number(self) -> str:
        return str(500 + next(self._numbers))

    def new_marker(self) -> str:
        return f"{700 + next(self._numbers)}.5"

    def add_fact(self, owner: Person, hospital: str, kind: str, labels: tuple[str, ...], now_s: float) -> Fact:
        self.facts.append(Fact(kind, hospital, [Version(self.new_marker(), owner, now_s, labels)]))
        return self.facts[-1]

    def facts_of(self, person: Person) -> Iterator[Fact]:
        return (each for each in self.facts if each.now.owner is person and not each.now.is_deleted)

    def fact_with(self, marker: str) -> Fact:
        return next(fact for fact in self.facts if any(each.marker == marker for each in fact.versions))
