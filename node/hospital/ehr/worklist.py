"""Lists the questions of identity that wait for the registration desk, and carries out its decisions.

Tasks are derived from the index, so one ends as soon as its cause does.
"""

import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial

from caretrace.answers.worklist import Worklist, WorklistPerson, WorklistTask
from caretrace.keys.did import encode_did
from caretrace.operations.worklist import Decision
from node.formats.fhir.patient_matching import Demographics
from node.hospital.ehr.fhir.merges import UNMERGED, PatientMergeReconciler
from node.hospital.ehr.identity.discovery import sponsor_of_chart
from node.hospital.ehr.identity.discovery_messages import TRAITS_SERVICE, ChartIdentityRequest
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.progress import SyncStateStore
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.people import mpi
from node.hospital.people.identity_rules import Trait, compare_traits
from node.hospital.people.lost_mrns import ChartsMissingMrnScanner
from node.ledger.contracts.signers import is_unclaimed_patient

TASKS_SHOWN = 100
_URGENCY = ("overlay", "match", "merge", "lost_mrn", "unmerge", "account", "link")

log = logging.getLogger("caretrace.custody")


class WorklistError(Exception):
    """A decision is refused; ``code`` is stable."""

    def __init__(self, code: str, detail: str) -> None:
        """Give the code and the reason."""
        super().__init__(detail)
        self.code = code


@dataclass(frozen=True, slots=True, kw_only=True)
class _Task:
    """Two entries, and the action for each possible decision. Another hospital's entry has only its chart."""

    kind: str
    first: mpi.MpiEntry
    second: mpi.MpiEntry | None = None
    traits: Mapping[Trait, bool] = field(default_factory=dict)
    records: tuple[str, ...] = ()
    actions: Mapping[Decision, Callable[[], Awaitable[object]]]


class IdentityReviewWorklist:
    """The worklist of one hospital."""

    def __init__(
        self,
        context: MemberContext,
        index: MasterPatientIndex,
        merges: PatientMergeReconciler,
        progress: SyncStateStore,
        lost: ChartsMissingMrnScanner,
    ) -> None:
        """Use a node's components."""
        self._context = context
        self._index = index
        self._store = index.store
        self._merges = merges
        self._progress = progress
        self._lost = lost

    async def show_tasks(self) -> Worklist:
        """Return the open tasks. The names of other hospitals' patients are fetched, and not stored."""
        tasks = await self._find_tasks(by="")
        silent = set[str]()
        shown = []
        for name, task in [*tasks.items()][:TASKS_SHOWN]:
            traits = task.traits or (compare_traits(task.first.person, task.second.person) if task.second else {})
            shown.append(
                WorklistTask(
                    task=name,
                    kind=task.kind,
                    first=await self._show_person(task.first, silent),
                    second=await self._show_person(task.second, silent) if task.second else None,
                    agrees=[trait for trait, agrees in traits.items() if agrees],
                    differs=[trait for trait, agrees in traits.items() if not agrees],
                    records=[*task.records],
                    decisions=[*task.actions],
                )
            )
        return Worklist(tasks=shown, total=len(tasks))

    async def decide_task(self, name: str, decision: Decision, by: str) -> None:
        """Carry out the decision of the person ``by``.

        Raises:
            WorklistError: the task has ended or changed, or does not allow this decision.
        """
        if (task := (await self._find_tasks(by)).get(name.strip().lower())) is None:
            raise WorklistError("task.not_found", "this task is done, or its entries have changed")
        if decision not in task.actions:
            raise WorklistError("request.invalid", f"the decision for this task can be: {' or '.join(task.actions)}")
        await task.actions[decision]()
        await self._scan_lost_mrns()
        log.warning("%s decides the desk's task %s (%s): %s", by, name, task.kind, decision)

    async def _scan_lost_mrns(self) -> None:
        """A lost MRN leads to a second chart only where patients are registered without a key."""
        if self._store.registrar.is_on:
            await self._lost.do()

    async def _find_tasks(self, by: str) -> dict[str, _Task]:
        """Return the tasks by their ids. An id changes with the names, so nobody decides about others than they saw."""
        charts = (await self._progress.load()).items()
        unmerged = [(did, each.entry) for did, sync in charts for each in sync.problems if each.code == UNMERGED]
        await self._scan_lost_mrns()

        def find() -> dict[str, _Task]:
            tasks = [*self._mrn_tasks(by), *self._link_tasks(by), *(self._unmerge_task(*each) for each in unmerged)]
            tasks += map(self._lost_mrn_task, self._store.registrar.lost_mrns.patients())
            tasks.sort(key=lambda each: (_URGENCY.index(each.kind), each.first.mrn))
            return {self._task_id(each): each for each in tasks}

        return await in_thread(find)

    def _task_id(self, task: _Task) -> str:
        sides = [(each.mrn, each.chart, each.person.version) for each in (task.first, task.second) if each]
        (digest,) = self._store.mrn_index.digests([repr((task.kind, sides))])
        return digest[:10]

    def _mrn_tasks(self, by: str) -> Iterator[_Task]:
        index = self._index
        for entry in self._store.entries_with_tasks():
            if hold := entry.state.hold:
                same = partial(index.confirm_person, entry.mrn, hold.person)
                repaired = partial(index.apply, mpi.IdentityConfirmedAtDesk(entry.mrn, None))
                reported = mpi.MpiEntry(mrn=entry.mrn, person=hold.person)
                yield _Task(kind="overlay", first=entry, second=reported, actions={"same": same, "different": repaired})
            for review in entry.state.reviews:
                other = self._store.load(review.other)
                close = partial(index.apply, mpi.MrnReviewChanged(entry.mrn, review, is_open=False))
                merge = partial(self._merge_linked, entry, other, review, by)
                yield _Task(
                    kind=review.kind,
                    first=entry,
                    second=other,
                    records=review.records,
                    actions={"same": merge, "different": close} if review.kind == "link" else {"done": close},
                )

    async def _merge_linked(self, entry: mpi.MpiEntry, other: mpi.MpiEntry, review: mpi.MrnReview, by: str) -> None:
        await self._index.apply(mpi.MrnRelationReported(entry.mrn, other.mrn, "merge"))
        if entry.chart and other.chart and entry.chart != other.chart and not (entry.has_key and other.has_key):
            await self._index.link_charts(other.chart, entry.chart, "match", by)
        await self._index.apply(mpi.MrnReviewChanged(entry.mrn, review, is_open=False))

    def _link_tasks(self, by: str) -> Iterator[_Task]:
        for chart, link in self._index.relations.links_to_review():
            first = self._entry_of(chart)
            second = self._entry_of(link.chart)
            if not first.mrn and (known := self._store.names.by_did(chart)):
                first = self._store.load(known.number)  # Such as a national identifier.
            decide = partial(self._index.link_charts, chart, link.chart, by=by)
            actions: dict[Decision, Callable[[], Awaitable[object]]] = {"different": partial(decide, "distinct")}
            # Each of two keys keeps control of its chart, so only a move of the MRN joins them.
            if not (second.mrn and first.has_key and second.has_key):
                actions = {"same": partial(decide, "match"), **actions}
            if first.mrn:
                kind = "merge" if second.mrn else "match"
                yield _Task(kind=kind, first=first, second=second, traits=dict(link.traits), actions=actions)

    def _unmerge_task(self, chart: bytes, problem_entry: str) -> _Task:
        value = problem_entry.partition("/")[2]
        mrn = f"{self._store.system}|{value}"
        check = partial(self._merges.separate, chart, [mrn, f"|{value}"], is_checked=True)
        return _Task(kind="unmerge", first=self._entry_of(chart), second=self._store.load(mrn), actions={"done": check})

    def _lost_mrn_task(self, patient: bytes) -> _Task:
        async def dismiss() -> None:
            await in_thread(self._store.registrar.lost_mrns.dismiss, patient)

        return _Task(kind="lost_mrn", first=self._entry_of(patient), actions={"done": dismiss})

    def _entry_of(self, chart: bytes) -> mpi.MpiEntry:
        if mrns := self._store.mrns_of(chart):
            return self._store.load(mrns[0])
        return mpi.MpiEntry(mrn="", chart=chart, has_key=not is_unclaimed_patient(self._context.state, chart))

    async def _show_person(self, entry: mpi.MpiEntry, silent: set[str]) -> WorklistPerson:
        context = self._context
        person = entry.person
        member = sponsor_of_chart(context.state, entry.chart) if entry.chart and not entry.mrn else context.member
        if entry.chart and member not in (context.member, *silent):
            request = ChartIdentityRequest(entry.chart, context.ledger.head.height)
            traits = await TRAITS_SERVICE.try_request(context.peers, member, request)
            silent.update(() if traits else (member,))
            person = traits.to_demographics() if traits else Demographics()
        return WorklistPerson(
            member=member,
            patient=encode_did(entry.chart) if entry.chart else None,
            number=entry.mrn or None,
            name=person.name or None,
            birth_date=person.birth_date or None,
            sex=person.sex or None,
            address=entry.person.address or None,
        )
