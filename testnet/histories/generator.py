"""Invents a person and a history from a seed. Different seeds give different MRNs, visit numbers and orders."""

from collections.abc import Iterator
from datetime import date, datetime, timedelta
from itertools import count
from random import Random
from textwrap import wrap

from msgspec.structs import replace

from testnet.histories import codes
from testnet.histories.model import (
    NORTH,
    SOUTH,
    Allergy,
    Analyte,
    Concept,
    Culture,
    History,
    Hospital,
    ImagingReport,
    Measurement,
    Medicine,
    Panel,
    Person,
    Problem,
    Relative,
    Report,
    Summary,
    Visit,
    WardOrder,
    days_before,
)

_WOMEN = ("Agnes", "Bettina", "Chloé", "Dorothy", "Esra", "Fatima", "Grace", "Hanna", "Ingrid", "Júlia")
_MEN = ("Arthur", "Bogdan", "Callum", "Dmitri", "Emeka", "Farid", "Günter", "Hugo", "Isaac", "José")
_FAMILIES = (
    *("Abara", "Bianchi", "Castillo", "Dvořák", "Eriksen", "Fontaine", "Gallagher", "Hoffmann", "Iyer", "Jansen"),
    *("Kowalczyk", "Lloyd-Evans", "Müller", "Nakamura", "O'Brien", "Petrov", "Quinn", "Rahman", "Silva", "van Dijk"),
)
# Each chronic problem is treated with at most one of its drugs, given with the hours between doses.
_THERAPIES = {
    codes.ATRIAL_FIBRILLATION: ((codes.WARFARIN, 24), (codes.APIXABAN, 12)),
    codes.DIABETES: ((codes.METFORMIN_500, 12), (codes.METFORMIN_1000, 12)),
    codes.HEART_FAILURE: ((codes.METOPROLOL_25, 12), (codes.METOPROLOL_50, 12)),
    codes.HYPERLIPIDEMIA: ((codes.ATORVASTATIN_20, 24), (codes.ATORVASTATIN_40, 24)),
    codes.HYPERTENSION: ((codes.LISINOPRIL, 24), (codes.AMLODIPINE, 24)),
    codes.HYPOTHYROIDISM: ((codes.LEVOTHYROXINE_50, 24), (codes.LEVOTHYROXINE_75, 24)),
}
_WARD_DRUGS = (
    (codes.MEROPENEM, 1000, 8, codes.INTRAVENOUS),
    (codes.ENOXAPARIN, 40, 24, codes.SUBCUTANEOUS),
    (codes.FUROSEMIDE, 40, 12, codes.INTRAVENOUS),
)
_ALLERGENS = (codes.PENICILLIN, codes.CEFTRIAXONE, codes.IBUPROFEN, codes.SULFAMETHOXAZOLE)
_ACUTE = (codes.PNEUMONIA, codes.UROSEPSIS, codes.KIDNEY_INJURY, codes.SYNCOPE)
_ALERTS = ("Difficult airway", "Risk of falls", "MRSA carrier")
# An examination, its preliminary text, and the final text that contradicts it.
_READINGS = (
    (
        codes.HEAD_CT,
        "No acute hemorrhage. The ventricles are normal.",
        "Thin subdural hematoma. There is no midline shift.",
    ),
    (
        codes.CHEST_X_RAY,
        "Both lungs are clear. The heart is of normal size.",
        "Small left pneumothorax. There is no pleural effusion.",
    ),
)
_LINE_LENGTH = 36
_HOUR = timedelta(hours=1)
_DAY = timedelta(days=1)


def generate_person(seed: int) -> Person:
    """Return a person with an MRN at North and at South. Seeds go from 0 to 400,000."""
    chance = Random(f"person {seed}")  # noqa: S311 - test data
    given = chance.choice(_WOMEN + _MEN)
    family = chance.choice(_FAMILIES)
    return Person(
        given=given,
        family=family,
        born=date(1935, 1, 1) + chance.randrange(40 * 365) * _DAY,
        sex="female" if given in _WOMEN else "male",
        national_id=_nhs_number(seed),
        mrns={NORTH: f"N{10_000 + seed}", SOUTH: f"S{20_000 + seed}"},
        phone=_phone_number(chance),
        street=f"{seed + 1} Damson Lane",
        next_of_kin=Relative(chance.choice(_WOMEN + _MEN), family, _phone_number(chance)),
    )


def _phone_number(chance: Random) -> str:
    """Return a London number of the range that is kept for fiction."""
    return f"020 7946 0{chance.randrange(1000):03}"


def _nhs_number(seed: int) -> str:
    """Return a number of the range 999, which is kept for tests."""
    # A stem whose check digit would be 10 is invalid. The next one is then valid, so each seed has two.
    stems = (f"999{100 + 2 * seed + spare:06}" for spare in (0, 1))
    checks = {stem: -sum(int(digit) * (10 - place) for place, digit in enumerate(stem)) % 11 for stem in stems}
    return next(f"{stem}{check}" for stem, check in checks.items() if check < 10)


def generate_history(seed: int, today: date, hospitals: tuple[Hospital, ...] = (NORTH, SOUTH)) -> History:
    """Return two to four visits to ``hospitals``, among them a stay at North, and then today's admission at South."""
    return History(generate_person(seed), tuple(_HistoryGenerator(seed, today).visits(hospitals)))


class _HistoryGenerator:
    """Follows one person's lists from visit to visit."""

    def __init__(self, seed: int, today: date) -> None:
        self._chance = Random(f"history {seed}")  # noqa: S311 - test data
        self._today = today
        self._numbers = (f"{seed}-{serial}" for serial in count(1))
        self._problems: list[Problem] = []
        self._medicines: dict[Concept, Medicine] = {}
        """By the diagnosis that they treat."""
        self._allergies: list[Allergy] = []
        self._allergies_known_at: dict[Hospital, tuple[Allergy, ...]] = {}
        self._unused_alerts = self._chance.sample(_ALERTS, len(_ALERTS))
        for diagnosis in self._chance.sample(list(_THERAPIES), 3):
            self._diagnose(diagnosis, today - self._chance.randrange(500, 3000) * _DAY)

    def visits(self, hospitals: tuple[Hospital, ...]) -> Iterator[Visit]:
        chance = self._chance
        kinds = [(NORTH, True)]
        kinds += [(chance.choice(hospitals), self._happens(0.4)) for _ in range(chance.randint(1, 3))]
        chance.shuffle(kinds)
        days_ago = sorted(chance.sample(range(10, 400, 15), len(kinds)), reverse=True)
        for days, (hospital, is_inpatient) in zip(days_ago, kinds, strict=True):
            start = days_before(self._today, days, chance.randint(7, 11), chance.randrange(60))
            yield self._finish(self._begin(hospital, start, is_inpatient=is_inpatient))
        yield self._begin(SOUTH, days_before(self._today, 0), is_inpatient=True)

    def _happens(self, probability: float) -> bool:
        return self._chance.random() < probability

    def _begin(self, hospital: Hospital, start: datetime, *, is_inpatient: bool) -> Visit:
        reasons = _ACUTE if is_inpatient else [each.diagnosis for each in self._problems]
        ward_drugs = self._chance.sample(_WARD_DRUGS, self._chance.randint(0, 2)) if is_inpatient else []
        return Visit(
            hospital=hospital,
            number=f"V{next(self._numbers)}",
            is_inpatient=is_inpatient,
            reason=self._chance.choice(reasons),
            start=start,
            known_allergies=self._allergies_known_at.get(hospital, ()),
            alerts=(self._unused_alerts.pop(),) if self._unused_alerts and self._happens(0.25) else (),
            ward_orders=tuple(WardOrder(*each, start) for each in ward_drugs),
        )

    def _finish(self, visit: Visit) -> Visit:
        end = visit.start + 6 * _HOUR
        reports: list[Report] = [*self._panel(visit.hospital, visit.start + _HOUR)]
        if visit.is_inpatient:
            end += self._chance.randint(3, 8) * _DAY
            reports += self._panel(visit.hospital, end - 5 * _HOUR)
            if self._happens(0.5):
                reports += self._culture(visit.start + 2 * _HOUR)
            if self._happens(0.5):
                reports += self._imaging(visit.start + 3 * _HOUR)
        return replace(visit, end=end, reports=tuple(reports), summary=self._review_lists(visit, end.date()))

    def _review_lists(self, visit: Visit, day: date) -> Summary:
        before = list(self._medicines.values())
        for problem in self._problems:
            if self._happens(0.3):
                self._prescribe(problem.diagnosis, day)
            elif self._happens(0.1) and len(self._medicines) > 1:
                self._medicines.pop(problem.diagnosis, None)
        diagnosis = self._chance.choice(list(_THERAPIES))
        if all(each.diagnosis != diagnosis for each in self._problems):
            self._diagnose(diagnosis, day)
        substance = self._chance.choice(_ALLERGENS)
        if self._happens(0.5) and all(each.substance != substance for each in self._allergies):
            self._allergies.append(Allergy(substance, self._chance.choice((codes.HIVES, codes.ANAPHYLAXIS)), day))
        self._allergies_known_at[visit.hospital] = tuple(self._allergies)
        ended = [each for each in before if each not in self._medicines.values()]
        sentences = [f"Treated for {visit.reason.name.lower()}.", *(f"We stopped {each.drug.name}." for each in ended)]
        return Summary(
            medicines=tuple(self._medicines.values()),
            stopped=tuple(each for each in ended if self._happens(0.5)),
            allergies=tuple(self._allergies),
            problems=tuple(self._problems),
            letter=" ".join(sentences) if visit.is_inpatient else "",
        )

    def _diagnose(self, diagnosis: Concept, day: date) -> None:
        self._problems.append(Problem(diagnosis, day))
        self._prescribe(diagnosis, day)

    def _prescribe(self, diagnosis: Concept, day: date) -> None:
        """Begin a therapy, or change to the other one."""
        taken = {each.drug for each in self._medicines.values()}
        drug, every_hours = self._chance.choice([each for each in _THERAPIES[diagnosis] if each[0] not in taken])
        self._medicines[diagnosis] = Medicine(drug, every_hours, day)

    def _panel(self, hospital: Hospital, collected: datetime) -> Iterator[Panel]:
        analytes = list(codes.CHEMISTRY[: self._chance.randint(3, 5)])
        if hospital == SOUTH:
            analytes = [codes.as_south_names_it(each) for each in analytes]
        final = Panel(
            order=f"L{next(self._numbers)}",
            service=codes.METABOLIC_PANEL,
            collected=collected,
            issued=collected + 2 * _HOUR,
            results=tuple(map(self._measure, analytes)),
        )
        if self._happens(0.3):
            early = tuple(map(self._measure, analytes[:2]))
            yield replace(final, status="preliminary", issued=collected + _HOUR, results=early)
        yield final
        if self._happens(0.2):
            results = (self._measure(analytes[0]), *final.results[1:])
            yield replace(final, status="corrected", issued=collected + 3 * _HOUR, results=results)

    def _measure(self, analyte: Analyte) -> Measurement:
        margin = (analyte.high - analyte.low) / 3
        return Measurement(analyte, round(self._chance.uniform(analyte.low - margin, analyte.high + margin), 1))

    def _culture(self, collected: datetime) -> Iterator[Culture]:
        suspected, found = self._chance.sample((codes.E_COLI, codes.KLEBSIELLA), 2)
        final = Culture(
            order=f"M{next(self._numbers)}",
            service=codes.BLOOD_CULTURE,
            collected=collected,
            issued=collected + 2 * _DAY,
            organism=found,
            susceptibilities=codes.ONLY_MEROPENEM_WORKS,
        )
        yield replace(final, status="preliminary", issued=collected + _DAY, organism=suspected, susceptibilities=())
        yield final

    def _imaging(self, collected: datetime) -> Iterator[ImagingReport]:
        service, first_text, final_text = self._chance.choice(_READINGS)
        final = ImagingReport(
            order=f"R{next(self._numbers)}",
            service=service,
            collected=collected,
            issued=collected + _DAY,
            lines=tuple(wrap(final_text, _LINE_LENGTH)),
        )
        yield replace(
            final, status="preliminary", issued=collected + _HOUR, lines=tuple(wrap(first_text, _LINE_LENGTH))
        )
        yield final
