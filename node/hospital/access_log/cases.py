"""Groups the accesses of a period into a few cases for the privacy officer. All functions are pure.

An access here is all that one user did with one patient's data on one day; fields call it a ``look``.

Nothing is unusual by itself. An access is compared with those of the person's peers, and a shared name or street with
how many patients have it. A case needs accesses that chance and the department's habits do not explain.

Rarity is the share of patients with that name or street, times the share of the peers' accesses that are like this one.
An access to a former patient of the own department is less rare than one to a stranger.

A *stranger* is an access whose care relationship is weaker than is usual in the user's group. So a laboratory, whose
staff mostly open other departments' patients, is a *service*, and its accesses are no strangers. A case's *weight*
orders the list. It is logarithmic, and a case needs at least 0. A set of ``places`` has indices into the features.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import date
from enum import IntEnum
from math import log10, sqrt
from statistics import median_low
from typing import Literal, NamedTuple

from node.hospital.access_log.anomaly_rules import NormalisedDemographics, StaffMember

BY_CHANCE_MAX = 25
"""An access is listed if, at its rarity, at most this many of a day's accesses would be like it by chance."""
PEERS_MIN = 5
"""Fewer active people than this are compared with a wider circle."""
SERVICE_PEOPLE_MIN = 3
SERVICE_PATIENTS_MIN = 10
# A count is still ordinary up to so many spreads above the upper quartile (``_norm``).
_SPREADS = 6
_SPREAD_MIN = 0.7
_CLEAR = 1.5
"""The weight of the first case that has about 1.5 times the highest ordinary count."""
_NIGHT_SHIFT_SHARE = 0.1
"""A department with this share of its accesses at night has a night shift."""
_RARE_SHARE = 0.01
_ALWAYS = {"oneself": 4.0, "address": 2.0, "team": 1.0}
"""These reasons make a case however common they are, and add this much to its weight."""

# ``employee``: the odd accesses of one user. ``colleague``: those to one patient who works here. ``many-people``: a
# patient whom unusually many have opened (a crowd). ``many-patients``: a user who has opened unusually many (a hunt).
Kind = Literal["employee", "colleague", "many-people", "many-patients"]
_Job = tuple[str, str]
"""A group and a role."""


class CareRelationship(IntEnum):
    """The care relationship between a user and a patient at the time of an access."""

    # From TREATS on, a higher value is a weaker relationship, and the code compares them. UNKNOWN: the tables cannot
    # tell. TREATS: the user or their department treats the patient around that time. OTHER_DEPARTMENT: only others do.
    # NO_STAY: nobody does. ``officer`` assigns them.
    UNKNOWN = 0
    TREATS = 1
    TREATS_AT_ANOTHER_TIME = 2
    OTHER_DEPARTMENT = 3
    NO_STAY = 4


@dataclass(slots=True, kw_only=True)
class AccessFeatures:
    """The features by which one access is rated.

    Attributes:
        group: the person's peers: their departments, or else their role or source.
        role: the role that the log states, if any.
        patient, traits: the patient's id, and what is known of them.
        kinship: what both have in common, as keys of ``POINTS``; also ``team`` for a colleague of the own department.
        accesses: how many entries the access has.
        is_unlisted: the table of staff should have this person, and does not.
    """

    staff_member: StaffMember
    group: str
    role: str
    patient: str
    traits: NormalisedDemographics
    relationship: CareRelationship
    kinship: tuple[str, ...]
    day: date
    is_night: bool
    accesses: int
    is_unlisted: bool


class PrivacyCase(NamedTuple):
    """Accesses that belong together. ``reasons_by_access`` is keyed by each access's index in the features.

    In a case about volume, ``size`` counts its people or patients, and ``usual`` is the median of the others.
    """

    kind: Kind
    weight: float
    reasons_by_access: Mapping[int, tuple[str, ...]]
    size: int = 0
    usual: int = 0


class AncillaryDepartment(NamedTuple):
    """A department that mostly serves patients of other departments, and how many of its accesses that explains."""

    group: str
    people: int
    looks: int


class DetectedPrivacyCases(NamedTuple):
    """The cases, the weightiest first, and the service departments."""

    cases: list[PrivacyCase]
    services: list[AncillaryDepartment]


class _Norm(NamedTuple):
    usual: int
    most: float


def find_privacy_cases(features: Sequence[AccessFeatures]) -> DetectedPrivacyCases:
    """Return the cases among all accesses of a period. An access is in one case at most."""
    usual_ties = _usual_ties(features)
    strangers = {at for at, each in enumerate(features) if each.relationship > usual_ties[each.group]}
    untreated = {at for at, each in enumerate(features) if each.relationship != CareRelationship.TREATS}
    hunts = _outliers(features, "many-patients", [(strangers, {}), (range(len(features)), {})], frozenset())
    # Somebody who barely stands out may do so because of one famous patient, so their accesses still count there.
    clear, slight = ([each for each in hunts if (each.weight >= _CLEAR) == is_clear] for is_clear in (True, False))
    crowds = _outliers(features, "many-people", [(strangers, {}), (untreated, _need_of_care(features))], _places(clear))
    # Their accesses must not count as habits, or a busy snooper would excuse the whole ward.
    in_numbers = _places([*hunts, *crowds])
    chances = _CoincidenceModel(features, strangers, in_numbers)
    grouped = defaultdict[tuple[Kind, str], dict[int, tuple[float, tuple[str, ...]]]](dict)
    for at, each in enumerate(features):
        is_odd = each.kinship or each.is_unlisted or at in strangers
        if is_odd and (rated := chances.rate(each, is_stranger=at in strangers)):
            is_kin = not {"oneself", "address", "street", "surname"}.isdisjoint(rated[1])
            if is_kin or at not in in_numbers:
                is_colleague = not is_kin and not {"team", "colleague"}.isdisjoint(rated[1])
                grouped[("colleague", each.patient) if is_colleague else ("employee", each.staff_member.id)][at] = rated
    cases = [
        PrivacyCase(kind, _weight(access_events.values()), {at: why for at, (_, why) in access_events.items()})
        for (kind, _), access_events in grouped.items()
    ]
    taken = {*_places(cases)}
    for case in (*clear, *crowds, *slight):
        left = {at: ("no-treatment",) * (at in strangers) for at in case.reasons_by_access if at not in taken}
        cases += [case._replace(reasons_by_access=left)] if left else []
        taken.update(left)
    cases.sort(key=lambda each: (-each.weight, min(each.reasons_by_access)))
    return DetectedPrivacyCases(cases, [*_services(features, usual_ties, strangers)])


def _weight(access_events: Collection[tuple[float, tuple[str, ...]]]) -> float:
    """Return the weight of rated accesses. Those without a task add up; a treatment needs several anyway."""
    without_task = sum(not {"no-treatment", "unlisted"}.isdisjoint(why) for _, why in access_events)
    return max(weight for weight, _ in access_events) + log10(max(1, without_task))


def _need_of_care(features: Sequence[AccessFeatures]) -> dict[str, float]:
    """Return how many times more people treat a patient than usual. Such a patient also needs more of the services."""
    carers = Counter(
        patient
        for patient, _ in {
            (c.patient, c.staff_member.id) for c in features if c.relationship == CareRelationship.TREATS
        }
    )
    usual = median_low(carers.values() or [1])
    return {patient: count / usual for patient, count in carers.items() if count > usual}


def _places(cases: Iterable[PrivacyCase]) -> frozenset[int]:
    return frozenset(at for case in cases for at in case.reasons_by_access)


def _usual_ties(features: Sequence[AccessFeatures]) -> dict[str, CareRelationship]:
    """Return each group's usual care relationship. Each person has one vote, so nobody sets the norm alone."""
    ties = defaultdict[str, dict[str, list[CareRelationship]]](dict)
    patients = defaultdict[str, set[str]](set)
    for each in features:
        ties[each.group].setdefault(each.staff_member.id, []).append(each.relationship)
        patients[each.group].add(each.patient)
    usual = dict.fromkeys(ties, CareRelationship.TREATS)
    for group, people in ties.items():
        if len(people) >= SERVICE_PEOPLE_MIN and len(patients[group]) >= SERVICE_PATIENTS_MIN:
            # Somebody with a single access has no habit yet.
            habits = [median_low(own) for own in people.values() if len(own) > 1]
            usual[group] = (
                max(CareRelationship.TREATS, median_low(habits))
                if len(habits) >= SERVICE_PEOPLE_MIN
                else CareRelationship.TREATS
            )
    return usual


def _services(
    features: Sequence[AccessFeatures], usual: Mapping[str, CareRelationship], strangers: Collection[int]
) -> Iterator[AncillaryDepartment]:
    access_events = defaultdict[str, list[str]](list)
    for at, each in enumerate(features):
        if usual[each.group] > CareRelationship.TREATS < each.relationship and at not in strangers:
            access_events[each.group].append(each.staff_member.id)
    return (AncillaryDepartment(group, len({*people}), len(people)) for group, people in sorted(access_events.items()))


def _norm(counts: Iterable[int]) -> _Norm:
    """Return the usual count, and the highest that is still ordinary. A few outliers do not move either."""
    ordered = sorted(counts)
    middle, upper = (ordered[(len(ordered) - 1) * quarters // 4] for quarters in (2, 3))
    # Counts of independent events scatter by their square root, even if these few happen to agree.
    return _Norm(middle, upper + _SPREADS * max(upper - middle, sqrt(middle), _SPREAD_MIN))


def _norms(counts: Sequence[tuple[_Job, int]]) -> dict[_Job, _Norm]:
    """Return the norm of each job: a ward's physicians have more patients than its nurses.

    A job with few people gets the higher norm of its group and of its role, or else that of everybody.
    """
    peers = defaultdict[tuple[str | None, str | None], list[int]](list)
    for (group, role), count in counts:
        for each in {(group, role), (group, None), (None, role or None), (None, None)}:
            peers[each].append(count)
    known = {each: _norm(own) for each, own in peers.items() if len(own) >= PEERS_MIN or each == (None, None)}

    def norm_of(group: str, role: str) -> _Norm:
        wider = [known[each] for each in ((group, None), (None, role)) if each in known]
        return known.get((group, role)) or max(wider, key=lambda each: each.most, default=known[None, None])

    return {job: norm_of(*job) for job in {job for job, _ in counts}}


def _outliers(
    features: Sequence[AccessFeatures],
    kind: Kind,
    choices: Sequence[tuple[Collection[int], Mapping[str, float]]],
    without: Collection[int],
) -> list[PrivacyCase]:
    """Return the people with far more patients than their peers, or the patients with far more people than others.

    Each choice of accesses is counted by itself, with factors for those who may have more. The first that stands out
    makes the case.
    """
    by_person = kind == "many-patients"
    cases = dict[str, PrivacyCase]()
    jobs = (
        {c.staff_member.id: (c.group, c.role) for c in features}
        if by_person
        else {c.patient: ("", "") for c in features}
    )
    if not jobs:
        return []
    for places, factors in choices:
        access_events = defaultdict[str, list[int]](list)
        others = defaultdict[str, set[str]](set)
        for at in (each for each in places if each not in without):
            person = features[at].staff_member.id
            patient = features[at].patient
            access_events[person if by_person else patient].append(at)
            others[person if by_person else patient].add(patient if by_person else person)
        norms = _norms([(job, len(others.get(key, ()))) for key, job in jobs.items()])
        excess = {key: len(seen) / (norms[jobs[key]].most * factors.get(key, 1)) for key, seen in others.items()}
        above = sorted((key for key in excess if excess[key] > 1 and key not in cases), key=lambda key: -excess[key])
        for rank, key in enumerate(above, 1):
            # If many stand out by little, that is a habit which the tables do not show.
            if (weight := 1 + 3 * log10(excess[key]) - log10(rank)) >= 0:
                cases[key] = PrivacyCase(
                    kind, weight, dict.fromkeys(access_events[key], ()), len(others[key]), norms[jobs[key]].usual
                )
    return [*cases.values()]


class _CoincidenceModel:
    """How likely it is that an innocent access has some reasons."""

    def __init__(
        self, features: Sequence[AccessFeatures], strangers: Collection[int], without: Collection[int]
    ) -> None:
        patients = {each.patient: each.traits for each in features}
        self._patients = len(patients)
        self._with_trait = Counter(trait for each in patients.values() for trait in _traits(each))
        self._employees = len({each.patient for each in features if "colleague" in each.kinship})
        self._accesses_a_day = max(Counter(each.day for each in features).values(), default=0)
        self._habits = Counter[tuple[str, str]]()
        self._unlisted = Counter(each.staff_member.id for each in features if each.is_unlisted)
        self._unlisted_accesses = self._unlisted.total()
        self._accesses = len(features)
        kinds = Counter(
            (
                each.group,
                each.staff_member.id,
                each.relationship if at in strangers else None,
                each.is_night,
                _length(each),
            )
            for at, each in enumerate(features)
            if at not in without
        )
        for (group, person, tie, is_night, length), count in kinds.items():
            habits = ["any", *["night"] * is_night, *(each.name for each in CareRelationship if tie and each <= tie)]
            for habit in (*habits, *(f"length {each}" for each in range(length + 1))):
                self._habits[f"group {group}", habit] += count
                self._habits[f"person {person}", habit] += count

    def rate(self, contact: AccessFeatures, *, is_stranger: bool) -> tuple[float, tuple[str, ...]] | None:
        """Return the weight of an access and its reasons; None if chance explains it."""
        long = (
            self._of_peers(contact, f"length {_length(contact)}")
            if contact.relationship > CareRelationship.TREATS
            else 1
        )
        # Somebody must work for a colleague. That is only odd in the own department, without a task, or at length.
        chances = {each: self._of_kinship(contact, each) for each in contact.kinship}
        if "team" in chances or not (
            is_stranger or contact.relationship == CareRelationship.UNKNOWN or long < _RARE_SHARE
        ):
            chances.pop("colleague", None)
        if is_stranger:
            chances["no-treatment"] = self._of_peers(contact, contact.relationship.name)
            if contact.is_night and (night := self._of_peers(contact, "night")) < _NIGHT_SHIFT_SHARE:
                chances["night"] = night
        if long < _RARE_SHARE:
            chances["long"] = long
        if contact.is_unlisted:
            own = self._unlisted[contact.staff_member.id]
            if (unlisted := (self._unlisted_accesses - own + 1) / (self._accesses - own + 2)) < _RARE_SHARE:
                chances["unlisted"] = unlisted
        # The chances are multiplied. The weight is 0 if they predict BY_CHANCE_MAX such accesses on the busiest day.
        weight = log10(BY_CHANCE_MAX / self._accesses_a_day) - sum(map(log10, chances.values()))
        if bonus := max((_ALWAYS.get(each, 0) for each in chances), default=0):
            return max(weight, 0) + bonus, tuple(chances)
        return (weight, tuple(chances)) if chances and weight >= 0 else None

    def _of_peers(self, contact: AccessFeatures, habit: str) -> float:
        """Return the share of the peers' accesses that have a habit. Without any, it is a half."""
        group = f"group {contact.group}"
        person = f"person {contact.staff_member.id}"
        habits = self._habits
        alike, every = (max(0, habits[group, each] - habits[person, each]) for each in (habit, "any"))
        return (alike + 1) / (every + 2)

    def _of_kinship(self, contact: AccessFeatures, reason: str) -> float:
        """Return the share of the patients who have this in common with the person."""
        if reason in ("colleague", "team"):
            return max(1, self._employees) / self._patients
        shared = {*_traits(contact.traits)} & {*_traits(contact.staff_member.traits)}
        return min((self._with_trait[each] for each in shared if each[0] == reason), default=1) / self._patients


def _length(contact: AccessFeatures) -> int:
    """Return a class for the number of an access's entries. Each class has twice as many as the one before."""
    return contact.accesses.bit_length()


def _traits(person: NormalisedDemographics) -> Iterator[tuple[str, Hashable]]:
    yield from (("surname", word) for word in person.family)
    if place := person.address:
        yield from (("street", place.street), ("address", (place.street, place.house)))
