"""An invented hospital with little in common with ``invented_hospital``, and other planted cases.

It works in three shifts, has an emergency room, clinics, transfers, coders and nurses who help out on other wards. A
few surnames are very common, many people live in blocks of flats, and some patients work here.
"""

import random
from collections import defaultdict
from datetime import date, datetime, time, timedelta
from itertools import accumulate

from tests.support.invented_hospital import Hospital

UNITS = (
    "Cardiología",
    "Oncología",
    "UCI",
    "Cirugía",
    "Pediatría",
    "Psiquiatría",
    "Maternidad",
    "Urgencias",
    "Consultas",
)
SUPPORT = {"Análisis": 0.08, "Anestesia": 0.03, "Fisioterapia": 0.02, "Admisión": 0.05, "Codificación": 0.04}
"""The departments without patients of their own, and their shares of the looks."""
_SHIFTS = (range(7, 15), range(15, 23), (23, *range(7)))


class CityHospital(Hospital):
    """``lines`` sets the numbers of staff and patients too."""

    def __init__(self, lines: int, day: date, seed: int) -> None:
        self._dice = dice = random.Random(seed)
        self._day = day
        self._names, self._givens = ([self._word(3) for _ in range(count)] for count in (3000, 200))
        self._weights = [*accumulate(1 / (rank + 3) for rank in range(3000))]
        self._streets = [self._word(3) for _ in range(lines // 100)]
        departments = dice.choices(UNITS, (3, 2, 2, 4, 1, 1, 1, 4, 4), k=lines // 90)
        departments += [name for name, share in SUPPORT.items() for _ in range(max(4, round(share * lines / 200)))]
        self.staff = {f"E{7 * at:05}": [*self._person(), each] for at, each in enumerate(departments)}
        self.patients = {f"HC-{13 * at:07}": self._person() for at in range(lines // 15)}
        self._teams = defaultdict[str, list[str]](list)
        for who, (*_, department) in self.staff.items():
            self._teams[department].append(who)
        self._hours = {who: dice.choice(_SHIFTS[: self._shifts_of(each[5])]) for who, each in self.staff.items()}
        self._admit()
        self.rows = []
        self.planted = {}
        self._ordinary_day(lines)
        self._plant_kinds()

    @staticmethod
    def _shifts_of(department: str) -> int:
        return 1 if department in ("Consultas", "Codificación", "Fisioterapia") else 3

    def _person(self) -> list[str]:
        dice = self._dice
        street = int(len(self._streets) * dice.random() ** 2)
        address = f"Calle {self._streets[street]} {dice.randint(1, 40)}, piso {dice.randint(1, 9)}"
        name = dice.choice(self._givens), *dice.choices(self._names, cum_weights=self._weights)
        return [*name, str(date(1935, 1, 1) + timedelta(days=dice.randrange(30_000))), address, "28001"]

    def _admit(self) -> None:
        """Half of the patients are here today. The others left weeks or years ago."""
        dice = self._dice
        day = self._day
        self.encounters = []
        self.ward_of = {}
        self._former = []
        for number in self.patients:
            unit = dice.choice(UNITS)
            if dice.random() < 0.5:
                left = day - timedelta(days=dice.choice((dice.randint(5, 70), dice.randint(70, 900))))
                self.encounters.append([number, left - timedelta(days=4), left, unit])
                self._former.append(number)
                continue
            came = day - timedelta(days=0 if unit in UNITS[-2:] else dice.randint(0, 12))
            self.encounters.append([number, came, day if unit in UNITS[-2:] else "", unit])
            self.encounters += [[number, came, came, "Urgencias"]] if dice.random() < 0.3 else []
            self.ward_of[number] = unit
        for number in dice.sample([*self.ward_of], len(self.ward_of) // 200):
            self.patients[number] = self.staff[dice.choice([*self.staff])][:5]

    def _look(self, who: str, patient: str, lines: int, hour: int | None = None) -> None:
        hour = self._dice.choice(self._hours.get(who, _SHIFTS[0])) if hour is None else hour
        first = datetime.combine(self._day, time(hour)) + timedelta(seconds=self._dice.randrange(1800))
        name = "{1}, {0}".format(*self.staff.get(who, ("Ex", "Empleado")))
        self.rows += ([str(first + timedelta(seconds=20 * at)), patient, who, name, "HC"] for at in range(lines))

    def _ordinary_day(self, lines: int) -> None:
        dice = self._dice
        here = [*self.ward_of]
        need = [*accumulate(dice.lognormvariate(0, 0.5) * (3 if self.ward_of[each] == "UCI" else 1) for each in here)]
        zeal = {name: [*accumulate(dice.lognormvariate(0, 0.5) for _ in team)] for name, team in self._teams.items()}
        for who in dice.sample(self._teams["Cirugía"], len(self._teams["Cirugía"]) // 25):
            # They help out on another ward, and the table of staff does not say so.
            for patient in dice.sample([each for each in here if self.ward_of[each] == "Oncología"], 8):
                self._look(who, patient, 4)
        while len(self.rows) < lines:
            (patient,) = dice.choices(here, cum_weights=need)
            (department,) = dice.choices([*SUPPORT, "", "consult"], [*SUPPORT.values(), 0.75, 0.03])
            department = dice.choice(UNITS) if department == "consult" else department or self.ward_of[patient]
            is_former = dice.random() < {"Codificación": 0.9, "Admisión": 0.2, "Consultas": 0.04}.get(department, 0.004)
            (who,) = dice.choices(self._teams[department], cum_weights=zeal[department])
            self._look(who, dice.choice(self._former) if is_former else patient, 1 + int(dice.expovariate(0.3)))

    def _plant_kinds(self) -> None:
        dice = self._dice
        staff = self.staff
        patients = self.patients
        here = dice.sample([each for each, unit in self.ward_of.items() if unit == "Psiquiatría"], 32)
        gone = [each[0] for each in self.encounters if each[2] and each[2] < self._day - timedelta(days=70)]
        nurses = dice.sample(self._teams["Cardiología"], 11)
        analysts = dice.sample(self._teams["Análisis"], 2)

        def plant(case: str, who: str, patient: str, lines: int = 3, hour: int | None = None) -> list[str]:
            self.planted.setdefault(case, set()).add((who, patient))
            self._look(who, patient, lines, hour)
            return patients[patient]

        plant("partner with another surname", nurses[0], here.pop())[3] = staff[nurses[0]][3]
        plant("parent with a rare surname", nurses[1], here.pop())[1] = staff[nurses[1]][1] = "Zubizarreta"
        plant("own child, from the laboratory", analysts[0], here.pop())[1::2] = staff[analysts[0]][1:4:2]
        plant("own old file", nurses[2], gone.pop())[:] = staff[nurses[2]][:5]
        plant("former patient, at night, by a day worker", self._teams["Consultas"][0], gone.pop(), hour=3)
        plant("one stranger, read all day", nurses[3], here.pop(), lines=80)
        patients[sick := here.pop()] = staff[nurses[4]][:5]
        for who in nurses[5:9]:
            plant("teammate in psychiatry", who, sick)
        famous = gone.pop()
        for who in dice.sample([each for each in staff if staff[each][5] in UNITS and each not in nurses], 9):
            plant("former patient in the news", who, famous)
        for _ in range(25):
            plant("browsing another ward", nurses[9], here.pop())
            plant("old files, from the laboratory", analysts[1], gone.pop())
            plant("account of somebody who has left", "E99999", gone.pop())
        for house in range(41, 45):
            plant("the own street", nurses[10], gone.pop())[3] = f"{staff[nurses[10]][3].rsplit(' ', 3)[0]} {house}"
