"""Wires the components that read a hospital's EHR, and reports their status."""

from collections.abc import Callable
from typing import Any, NamedTuple

from node.config import Config
from node.home import Home
from node.hospital.ehr.adt import Admissions, ProblemExpiry
from node.hospital.ehr.chart_locks import Targets
from node.hospital.ehr.coverage import Coverage
from node.hospital.ehr.directory import Directory
from node.hospital.ehr.ehr import Ehr, wait
from node.hospital.ehr.exports import UNKNOWN_SERVER, Exports
from node.hospital.ehr.former_copies import FormerCopies
from node.hospital.ehr.gaps import Gaps
from node.hospital.ehr.ingest import Intake
from node.hospital.ehr.inventories import Inventories
from node.hospital.ehr.merged_restrictions import MergedRestrictions
from node.hospital.ehr.merges import Merges
from node.hospital.ehr.mllp import Listener
from node.hospital.ehr.progress import EXPORT_FAILED, HOSPITAL, Problem, ProgressStore
from node.hospital.ehr.sync import Pulls
from node.hospital.ehr.workers import FirstFacts, Refreshes, WholeFiles
from node.hospital.member.context import MemberContext
from node.hospital.member.workers import Follower
from node.hospital.people.patient_erasure import Forgetting
from node.hospital.people.patient_search import PatientSearch
from node.hospital.people.unclaimed import Registrar
from node.hospital.records.ingest_request import FilingParts

LATE_S = 900.0


class SourceFigures(NamedTuple):
    """Counts of synchronised charts, waiting charts and open problems, and the longest delay."""

    followed: int
    waiting: int
    delay_s: float
    problems: int


class Source:
    """One hospital's connection to its EHR. Without ``source.fhir``, it accepts only exports and HL7 messages."""

    def __init__(
        self,
        home: Home,
        config: Config,
        context: MemberContext,
        filing: FilingParts,
        search: PatientSearch,
        registrar: Registrar,
        forgetting: Forgetting,
        gaps: Gaps,
        sleep: Callable[[float], object] = wait,
    ) -> None:
        """Connect the components, and let ``search`` and ``gaps`` ask them. Nothing runs yet."""
        self.settings, self.system = settings, system = config.source, config.patient_number_system
        data_keys, numbers, intake = filing.known.data_keys, filing.patient_numbers, Intake(filing)
        self.ehr = ehr = Ehr(home, settings, context.wall_ms, sleep)
        self.progress = progress = ProgressStore(data_keys)
        former = FormerCopies(context, data_keys, numbers, ehr.base or UNKNOWN_SERVER)
        targets = Targets(context, system, numbers, intake, progress, former)
        restrictions = MergedRestrictions(registrar, forgetting)
        self.merges = merges = Merges(system, numbers, search.names, intake, targets, progress, restrictions)
        self.pulls = pulls = Pulls(context, settings, ehr, registrar, intake, targets, merges, progress)
        self.files = WholeFiles(context, data_keys, pulls)
        self.first = FirstFacts(context, pulls, self.files)
        self.refreshes = Refreshes(context, pulls, progress, ehr, system)
        inventories = Inventories(data_keys, targets, progress)
        self.coverage = Coverage(context, settings, ehr, pulls, progress, self.first, self.files, inventories)
        self.upkeep = ProblemExpiry(context, progress, numbers, () if settings.fhir else (EXPORT_FAILED,))
        self._copying: list[Follower[bytes]] = [self.first, self.files, self.refreshes] if settings.fhir else []
        self.followers: list[Follower[Any]] = [*self._copying, *([self.upkeep] if system else ())]
        self.followers += [self.coverage.rereads] if settings.fhir else []
        self.exports = Exports(ehr, system, data_keys, numbers, registrar, intake, pulls, merges, inventories)
        self.admissions = Admissions(context, settings, system, numbers, registrar, pulls, merges, progress, self._want)
        self.listener = Listener(settings.mllp_senders, self.admissions.answer, self.admissions.report)
        if settings.fhir:
            gaps.own = self.coverage.of
            if registrar.is_on:
                search.look_up = Directory(context, ehr, system, search.names, registrar).look_up
        elif system:
            gaps.own = self.coverage.of_exports

    async def request(self, patient: bytes, answers: dict[str, str]) -> None:
        """Request a full sync of a chart, even if nobody may read it. ``answers`` resolve ambiguous matches."""
        async with self.progress.change(patient) as progress:
            progress.answers |= answers
            progress.is_requested = bool(self.pulls.kinds)
            progress.note(self.pulls.kinds)
        self.pulls.failures.pop(patient, None)
        self._want(patient)

    async def problems(self) -> list[tuple[bytes | None, Problem]]:
        """Return all problems with their patients, the newest first."""
        await self.upkeep.do()
        files = await self.progress.load()
        found = [(None if did == HOSPITAL else did, each) for did, file in files.items() for each in file.problems]
        return sorted(found, key=lambda each: -each[1].time_ms)

    def figures(self) -> SourceFigures:
        """Count from memory, for the status and the metrics."""
        files = self.progress.files.values()
        return SourceFigures(
            followed=sum(bool(each.readings) for each in files),
            waiting=len({patient for each in self._copying for patient in each.pending}),
            delay_s=max((each.delay_s() for each in self._copying), default=0.0),
            problems=sum(len(each.problems) for each in files),
        )

    def warning(self) -> str:
        """Say what an operator must look at; empty if all is well."""
        figures = self.figures()
        if self.ehr.outage:
            return f"the EHR cannot be read: {self.ehr.outage}"
        if figures.delay_s > LATE_S:
            return f"charts have waited {figures.delay_s / 60:.0f} minutes for the EHR: caretrace source status"
        return (
            f"some EHR data could not be ingested ({figures.problems}): caretrace source problems"
            if figures.problems
            else ""
        )

    def _want(self, patient: bytes) -> None:
        if self._copying:
            self.files.want(patient)
