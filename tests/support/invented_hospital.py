"""An invented hospital: its tables of staff, patients and stays, and one day of its access log with planted cases."""

import csv
import random
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from itertools import accumulate
from pathlib import Path

_SYLLABLES = "ba be bo da del dor fa fen gar hal ka ko lin lo ma mer no ol pa ri ros sa ste tor ul ve wal zim"
SERVICES = ("Billing", "Laboratory", "Pharmacy", "Radiology")
PERSON = ("First name", "Last name", "Date of birth", "Address", "Zip")


@dataclass(kw_only=True)
class Habits:
    """How a hospital works. Shares are those of the ordinary visits."""

    lines: int = 20_000
    patients: int = 0
    """By default, one for 25 lines."""
    wards: int = 20
    ward_staff: int = 20
    service_staff: int = 25
    by_services: float = 0.25
    consults: float = 0.0
    """The share of the wards' visits to patients of other wards."""
    uneven: float = 0.0
    """How much busier some people and patients are than others: the sigma of a log-normal distribution."""
    curious: int = 85
    hunted: int = 300


class Hospital:
    """``planted`` has the users and patients of each planted case."""

    def __init__(self, habits: Habits, day: date, seed: int) -> None:
        self._dice = dice = random.Random(seed)
        self._day = day
        self._names, self._givens, self._streets = (
            [self._word(size) for _ in range(count)] for size, count in ((3, 6000), (2, 300), (3, 900))
        )
        self._weights = [*accumulate(1 / (rank + 25) for rank in range(6000))]
        wards = [f"Ward {number}" for number in range(habits.wards)]
        departments = wards * habits.ward_staff + [*SERVICES] * habits.service_staff
        self.staff = {f"u{at}": [*self._person(), each] for at, each in enumerate(departments)}
        self.patients = {str(5_000_000 + at): self._person() for at in range(habits.patients or habits.lines // 25)}
        self.ward_of = {each: dice.choice(wards) for each in self.patients}
        self.encounters = [[number, day - timedelta(days=3), "", ward] for number, ward in self.ward_of.items()]
        self.rows = list[list[str]]()
        self.planted = dict[str, set[tuple[str, str]]]()
        self._work(habits)
        self._plant(habits)

    def _word(self, size: int) -> str:
        return "".join(self._dice.choices(_SYLLABLES.split(), k=size)).title()

    def _person(self) -> list[str]:
        dice = self._dice
        born = date(1940, 1, 1) + timedelta(days=dice.randrange(23_000))
        name = dice.choice(self._givens), *dice.choices(self._names, cum_weights=self._weights)
        return [*name, str(born), f"{dice.choice(self._streets)}weg {dice.randint(1, 60)}", "12345"]

    def _look(self, who: str, patient: str, lines: int) -> None:
        first = datetime.combine(self._day, time(6)) + timedelta(seconds=self._dice.randrange(15 * 3600))
        name = "{1}, {0}".format(*self.staff[who])
        self.rows += ([str(first + timedelta(seconds=9 * at)), patient, who, name, "Chart"] for at in range(lines))

    def _work(self, habits: Habits) -> None:
        dice = self._dice
        teams = dict[str, list[str]]()
        for who, (*_, department) in self.staff.items():
            teams.setdefault(department, []).extend([who] * round(10 * dice.lognormvariate(0, habits.uneven)))
        patients = [each for each in self.patients for _ in range(round(10 * dice.lognormvariate(0, habits.uneven)))]
        while len(self.rows) < habits.lines:
            patient = dice.choice(patients)
            ward = self.ward_of[dice.choice(patients) if dice.random() < habits.consults else patient]
            department = dice.choice(SERVICES) if dice.random() < habits.by_services else ward
            self._look(dice.choice(teams[department]), patient, dice.randint(1, 7))

    def _plant(self, habits: Habits) -> None:
        dice = self._dice
        staff = self.staff
        people = dice.sample([who for who, each in staff.items() if each[5] not in SERVICES], 6 + habits.curious)
        free = dice.sample([*self.patients], len(self.patients))

        def plant(case: str, who: str, *, is_own: bool = False, patient: str = "") -> list[str]:
            patient = patient or next(each for each in free if (self.ward_of[each] == staff[who][5]) == is_own)
            if patient in free:
                free.remove(patient)
            self.planted.setdefault(case, set()).add((who, patient))
            self._look(who, patient, 3)
            return self.patients[patient]

        for case, who in (("spouse, other ward", people[0]), ("spouse, own ward", people[1])):
            spouse = plant(case, who, is_own=who == people[1])
            spouse[1] = staff[who][1]
            spouse[3] = staff[who][3]
        plant("neighbour", people[2])[3] = f"{staff[people[2]][3].split()[0]} 99"
        teammate = next(each for who, each in staff.items() if who != people[3] and each[5] == staff[people[3]][5])
        plant("colleague of the same ward", people[3], is_own=True)[:] = teammate[:5]
        plant("oneself", people[4])[:] = staff[people[4]][:5]
        famous = free[0]
        for who in (each for each in people[6:] if staff[each][5] != self.ward_of[famous]):
            plant("one patient, many people", who, patient=famous)
        for _ in range(habits.hunted):
            plant("one person, many patients", people[5])
        in_laboratory = next(who for who, each in staff.items() if each[5] == "Laboratory")
        for _ in range(habits.hunted):
            plant("one person of a service, many patients", in_laboratory)

    def write(self, folder: Path) -> None:
        """Write staff.csv, patients.csv, encounters.csv and log.csv."""
        tables = {
            "staff": [["Login", *PERSON, "Department"], *([who, *each] for who, each in self.staff.items())],
            "patients": [["MRN", *PERSON], *([number, *each] for number, each in self.patients.items())],
            "encounters": [["MRN", "Admitted", "Discharged", "Department"], *self.encounters],
            "log": [["ACCESS_TIME", "PAT_MRN_ID", "SYSTEM_LOGIN", "USER_NAME", "METRIC_NAME"], *sorted(self.rows)],
        }
        for name, rows in tables.items():
            with (folder / f"{name}.csv").open("w", newline="") as file:
                csv.writer(file).writerows(rows)

    def ranks(self, cases: list[dict]) -> dict[str, int | None]:
        """Return the place of the first case that has most looks of each planted one; None if none has."""
        listed = [{(each["account"]["id"], each["patient"]["id"].split("|")[1]) for each in c["looks"]} for c in cases]
        return {
            name: next((at for at, looks in enumerate(listed, 1) if len(pairs & looks) > 0.9 * len(pairs)), None)
            for name, pairs in self.planted.items()
        }
