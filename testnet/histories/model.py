"""A person's visits to hospitals, and the chart that is true after them."""

from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Literal, NamedTuple
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from msgspec import Struct

NATIONAL_SYSTEM = "https://fhir.nhs.uk/Id/nhs-number"
NATIONAL_AUTHORITY = "NHS"
ZONE: tzinfo
try:
    ZONE = ZoneInfo("Europe/London")
except ZoneInfoNotFoundError:  # A minimal system has no table of time zones.
    ZONE = UTC

ReportStatus = Literal["preliminary", "final", "corrected"]


def days_before(today: date, days: int, hour: int = 0, minute: int = 0) -> datetime:
    """Return a time on the hospitals' clocks."""
    return datetime.combine(today - timedelta(days=days), time(hour, minute), ZONE)


class Hospital(NamedTuple):
    """A member of the network, and the OID of its MRNs."""

    name: str
    oid: str

    @property
    def mrn_system(self) -> str:
        """The FHIR system of its MRNs."""
        return f"urn:oid:{self.oid}"

    @property
    def authority(self) -> str:
        """The assigning authority of its MRNs in HL7 v2."""
        return self.name.upper()


NORTH = Hospital("north", "2.999.1")
SOUTH = Hospital("south", "2.999.2")


class CodeSystem(NamedTuple):
    """A code system's names in FHIR, C-CDA and HL7 v2."""

    url: str
    oid: str
    hl7: str


class Concept(NamedTuple):
    """A code, and a hospital's name for it."""

    system: CodeSystem
    code: str
    name: str


class Relative(NamedTuple):
    """A patient's child, who is the emergency contact."""

    given: str
    family: str
    phone: str


class Person(Struct, frozen=True, kw_only=True):
    """A patient's demographics."""

    given: str
    family: str
    born: date
    sex: Literal["female", "male"]
    national_id: str
    mrns: dict[Hospital, str]
    phone: str
    street: str
    city: str = "London"
    next_of_kin: Relative | None = None


class Medicine(NamedTuple):
    """One tablet at fixed intervals, taken at home."""

    drug: Concept
    every_hours: int
    since: date


class WardOrder(NamedTuple):
    """A medicine for one stay. No message ends it, except the discharge."""

    drug: Concept
    dose_mg: int
    every_hours: int
    route: Concept
    ordered: datetime


class Allergy(NamedTuple):
    """An allergy to a drug."""

    substance: Concept
    reaction: Concept
    since: date


class Problem(NamedTuple):
    """An entry of the problem list."""

    diagnosis: Concept
    since: date


class Analyte(NamedTuple):
    """A laboratory test, with its UCUM unit and its reference range."""

    test: Concept
    unit: str
    low: float
    high: float


class Measurement(NamedTuple):
    """A numeric result."""

    analyte: Analyte
    value: float
    is_critical: bool = False

    @property
    def flag(self) -> str:
        """The interpretation code, which HL7 v2, C-CDA and FHIR share."""
        if self.value > self.analyte.high:
            return "HH" if self.is_critical else "H"
        if self.value < self.analyte.low:
            return "LL" if self.is_critical else "L"
        return "N"


class Susceptibility(NamedTuple):
    """An antibiotic's minimum inhibitory concentration in ug/mL, and whether the organism is susceptible."""

    test: Concept
    comparator: Literal["<=", ">="]
    concentration: float
    flag: Literal["S", "R"]


class _ReportVersion(Struct, frozen=True, kw_only=True):
    """A later version with the same ``order`` replaces this one."""

    order: str
    service: Concept
    collected: datetime
    issued: datetime
    status: ReportStatus = "final"


class Panel(_ReportVersion, frozen=True, kw_only=True):
    """A report with numeric results."""

    results: tuple[Measurement, ...]


class Culture(_ReportVersion, frozen=True, kw_only=True):
    """A microbiology report."""

    organism: Concept
    susceptibilities: tuple[Susceptibility, ...] = ()


class ImagingReport(_ReportVersion, frozen=True, kw_only=True):
    """A radiologist's text, broken into lines regardless of its sentences."""

    lines: tuple[str, ...]


Report = Panel | Culture | ImagingReport


class Summary(Struct, frozen=True, kw_only=True):
    """The complete lists at the end of a visit.

    ``stopped`` are the medicines whose end it states. Others that have ended are only missing from ``medicines``.
    """

    medicines: tuple[Medicine, ...] = ()
    stopped: tuple[Medicine, ...] = ()
    allergies: tuple[Allergy, ...] = ()
    problems: tuple[Problem, ...] = ()
    letter: str = ""


class Visit(Struct, frozen=True, kw_only=True):
    """A stay or an outpatient visit. While it lasts, it has no ``end`` and no ``summary``.

    ``known_allergies`` are those that its ADT messages list. Only FHIR states ``alerts``.
    """

    hospital: Hospital
    number: str
    is_inpatient: bool
    reason: Concept
    start: datetime
    end: datetime | None = None
    known_allergies: tuple[Allergy, ...] = ()
    alerts: tuple[str, ...] = ()
    ward_orders: tuple[WardOrder, ...] = ()
    reports: tuple[Report, ...] = ()
    summary: Summary | None = None

    @property
    def newest_reports(self) -> tuple[Report, ...]:
        """The last version of each report."""
        by_order = {report.order: report for report in sorted(self.reports, key=lambda report: report.issued)}
        return tuple(by_order.values())


class TrueChart(Struct, frozen=True, kw_only=True):
    """What is true after a history. ``medicines`` include the ward orders of a stay that still lasts."""

    medicines: frozenset[Concept]
    allergies: frozenset[Concept]
    problems: frozenset[Concept]
    alerts: frozenset[str]
    reports: tuple[Report, ...]


class History(NamedTuple):
    """A person, and their visits from the oldest to the newest."""

    person: Person
    visits: tuple[Visit, ...]

    def true_chart(self) -> TrueChart:
        """Return what a physician must find."""
        newest = next((visit.summary for visit in reversed(self.visits) if visit.summary), Summary())
        on_the_ward = {order.drug for visit in self.visits if visit.end is None for order in visit.ward_orders}
        return TrueChart(
            medicines=frozenset(each.drug for each in newest.medicines) | on_the_ward,
            allergies=frozenset(each.substance for each in newest.allergies),
            problems=frozenset(each.diagnosis for each in newest.problems),
            alerts=frozenset(alert for visit in self.visits for alert in visit.alerts),
            reports=tuple(report for visit in self.visits for report in visit.newest_reports),
        )
