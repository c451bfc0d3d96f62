"""Lists the questions of identity that wait for the registration desk, and carries out its decisions.

Tasks are derived from the index, so one ends as soon as its cause does. A task has a ``kind``, one or two people, and
an action for each decision that it allows. ``_URGENCY`` has the kinds of the hospital's list, the most urgent first.
The list of one chart also shows settled things that the desk can undo, such as a match, an opt-out or a death.

* An *overlay* means that the EHR describes another person under a known MRN. The MRN is *held* until the desk decides.
* A *link* says how two charts are related, by its *grade*. A possible link is a task of the kind ``match`` if the other
  chart is another hospital's, and ``merge`` or ``duplicate`` if it is this one's.
* *Unassigned* records may be either of two people's, such as after an undone merge. ``theirs`` are the second one's.

A task's id is a digest of its kind, its records, and its people's MRNs, charts, names and birth dates. A decision
derives all tasks again, and looks the id up. So nobody decides about other people than those they saw. At most 100
tasks are shown, and the kinds take turns for these places, so that a flood of one kind hides no other.

Example: an ADT message names Bob under Ann's MRN, and the desk gets an ``overlay``. The decision ``same`` accepts the
new details, and ``different`` keeps Ann's. If her stored name changes first, the decision gets ``task.not_found``.
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from msgspec import UNSET
from msgspec.structs import replace

from caretrace.answers.worklist import UnassignedRecord, UncheckedScan, Worklist, WorklistPerson, WorklistTask
from caretrace.keys.did import encode_did
from caretrace.operations.worklist import Decision
from caretrace.protocol.ids import IdKind
from node.formats.fhir.consent_forms import DESK, name_of_flag, strictest
from node.formats.fhir.patient_matching import Demographics
from node.formats.fhir.privacy_choices import form_of_source, title_of
from node.hospital.ehr.fhir.merges import UNMERGED, PatientMergeReconciler
from node.hospital.ehr.fhir.unassigned import UnassignedRecords
from node.hospital.ehr.hl7.mismatches import MessageMismatchReview, MismatchedMessages
from node.hospital.ehr.hl7.moved_visits import MovedVisits
from node.hospital.ehr.identity.activation import ChartActivationService, DeskRequest, StoredLetter
from node.hospital.ehr.identity.discovery import present_and_former_sponsors, sponsor_of_chart
from node.hospital.ehr.identity.discovery_messages import TRAITS_SERVICE, ChartIdentityRequest
from node.hospital.ehr.identity.guardian_grounds import Guardianship, UngroundedGuardianships
from node.hospital.ehr.identity.mrn_moves import MrnMoveService
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.identity.undecided_choices import mrns_of_patient
from node.hospital.ehr.progress import SyncStateStore
from node.hospital.ehr.questions.service import flags_by_patient, is_kept_by_desk
from node.hospital.ehr.statements.model import Death, Merge, Name
from node.hospital.ehr.statements.service import StatementService
from node.hospital.ehr.statements.store import WaitingStatement
from node.hospital.ehr.stays.desk import VisitConfirmations
from node.hospital.ehr.sync_triggers import may_add_records
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.people import mpi
from node.hospital.people.duplicates import find_duplicates
from node.hospital.people.identity_rules import Trait, compare_traits
from node.hospital.people.linked_charts import ChartLink
from node.hospital.people.lost_mrns import ChartsMissingMrnScanner
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.partial_refusals import PAUSE, PartialRefusal
from node.hospital.people.person import BY_MERGE
from node.hospital.people.protections import BY_FILE
from node.hospital.people.received_notices import ReceivedNotice
from node.hospital.people.unclaimed import OBJECTED
from node.hospital.records.corrections.checks import name_scan
from node.hospital.records.labels.sensitive import current_records
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.records.store.doubts import SCAN
from node.hospital.records.store.held_records import HeldRecords
from node.ledger.contracts.entries import CUSTODIANS, is_member_or_successor, member_and_predecessors
from node.ledger.contracts.record_state import require_record
from node.ledger.contracts.signers import is_unclaimed_patient
from node.ledger.views.guardian_grants import find_ending_guardian_grants
from node.ledger.views.rendering import format_time_ms

TASKS_SHOWN = 100
_MANY_DEATHS = 20
_SCANS_NAMED = 10
# docs/operating/patient-identity.md explains each kind and its decisions. A new kind also needs its texts in
# ``cli/commands/patient/worklist.py`` and ``node/web/words/desk_*.js``. One chart's list has further kinds.
_URGENCY = (
    "overlay",
    "message",
    "unreadable_name",
    "assign",
    "moved_visit",
    "taken_back",
    "unknown_choice",
    "refusal",
    "file_refusal",
    "flag",
    "guardian_ground",
    "scan",
    "match",
    "duplicate",
    "merge",
    "file_merge",
    "file_death",
    "file_alive",
    "file_opt_in",
    "file_unprotected",
    "file_name",
    "many_deaths",
    "died_elsewhere",
    "silent_stay",
    "unclear_opt_out",
    "stale_opt_out",
    "lost_mrn",
    "guardian_consents",
    "unmerge",
    "not_moved",
    "account",
    "link",
    "move",
    "letter",
)

_KINDS_OF_FILES = {
    "merge": "file_merge",
    "death": "file_death",
    "end of death": "file_alive",
    "opt-in": "file_opt_in",
    "end of refusal": "file_opt_in",
    "end of protection": "file_unprotected",
    "name": "file_name",
}

log = logging.getLogger("caretrace.custody")


class WorklistError(Exception):
    """A decision is refused; ``code`` is stable."""

    def __init__(self, code: str, detail: str) -> None:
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
    code: str = ""
    source: str = ""
    until: str = ""
    unassigned: tuple[bytes, ...] = ()
    is_outdated: bool = False
    form: str = ""
    value: str = ""
    step: str = ""
    actions: Mapping[Decision, Callable[[], Awaitable[object]]]


def _kind_of(link: ChartLink, *, is_local: bool) -> str:
    # ``is_review`` on a match asks whether to move the duplicate's records. The last three kinds are possible links.
    if link.grade == "distinct":
        return "separated" if link.by else "separated_there"
    if link.grade == "match":
        return "move" if link.is_review else "matched"
    if link.is_suspected_duplicate:
        return "duplicate"
    return "merge" if is_local else "match"


def _choose_shown(tasks: Mapping[str, _Task]) -> list[tuple[str, _Task]]:
    """Give the places in the list to each kind and each CON form in turn, so that none can hide the others."""
    counts = Counter[tuple[str, ...]]()
    turns = dict[str, int]()
    for name, task in tasks.items():
        group = (task.kind, *(form_of_source(task.source)[-1:] or [task.form]))
        counts[group] += 1
        turns[name] = counts[group]
    chosen = {*sorted(turns, key=turns.__getitem__)[:TASKS_SHOWN]}
    return [(name, task) for name, task in tasks.items() if name in chosen]


class IdentityReviewWorklist:
    """The worklist of one hospital."""

    def __init__(
        self,
        context: MemberContext,
        index: MasterPatientIndex,
        statements: StatementService,
        merges: PatientMergeReconciler,
        moves: MrnMoveService,
        progress: SyncStateStore,
        lost: ChartsMissingMrnScanner,
        messages: MessageMismatchReview,
        activations: ChartActivationService,
        unassigned: UnassignedRecords,
        moved_visits: MovedVisits,
        held: HeldRecords,
        policies: ReleasePolicyFactory,
    ) -> None:
        self._context = context
        self._index = index
        self._store = index.store
        self._statements = statements
        self._merges = merges
        self._moves = moves
        self._progress = progress
        self._lost = lost
        self._visits = VisitConfirmations(context, index.treatments)
        self._guardianships = UngroundedGuardianships(context, index.store)
        self._messages = messages
        self._activations = activations
        self._unassigned = unassigned
        self._moved_visits = moved_visits
        self._held = held
        self._policies = policies

    async def show_tasks(self, chart: bytes | None = None) -> Worklist:
        """Return the open tasks; or all links of a ``chart``, whose decided ones can be undone.

        The names of other hospitals' patients are fetched, and not stored.
        """
        tasks = await self._find_tasks("", chart)
        silent = set[str]()
        shown = []
        for name, task in _choose_shown(tasks):
            traits = task.traits
            if not traits and task.second and task.kind != "guardian_ground":
                traits = compare_traits(task.first.person, task.second.person)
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
                    code=task.code or UNSET,
                    source=task.source or UNSET,
                    until=task.until or UNSET,
                    unassigned=[*map(self._show_record, task.unassigned)] or UNSET,
                    scans=await in_thread(self._name_scans, task, reads_only=True) if task.kind == "scan" else UNSET,
                    outdated=task.is_outdated or UNSET,
                    form=task.form or UNSET,
                    value=task.value or UNSET,
                    step=task.step or UNSET,
                )
            )
        return Worklist(tasks=shown, total=len(tasks))

    async def decide_task(
        self, name: str, decision: Decision, by: str, chart: bytes | None = None, theirs: Sequence[str] = ()
    ) -> str:
        """Carry out the decision of the person ``by``, about what ``show_tasks`` has listed for ``chart``.

        ``theirs`` are those of the task's unassigned records that are the second person's. Return the task's kind.

        Raises:
            WorklistError: the task has ended or changed, or does not allow this decision.
        """
        if (task := (await self._find_tasks(by, chart, theirs)).get(name.strip().lower())) is None:
            raise WorklistError("task.not_found", "this task is done, or its entries have changed")
        if decision not in task.actions:
            allowed = " or ".join(task.actions) or "none"
            raise WorklistError("request.invalid", f"the decision for this task can be: {allowed}")
        if not {*theirs} <= {*map(IdKind.RECORD.id, task.unassigned)}:
            raise WorklistError("request.invalid", "name only records that this task asks about, by their whole ids")
        await task.actions[decision]()
        await self._scan_lost_mrns()
        log.warning("%s decides the desk's task %s (%s): %s", by, name, task.kind, decision)
        return task.kind

    async def _scan_lost_mrns(self) -> None:
        """A lost MRN leads to a second chart only where patients are registered without a key."""
        if self._store.registrar.is_on:
            await self._lost.do()

    async def _find_tasks(self, by: str, chart: bytes | None, theirs: Sequence[str] = ()) -> dict[str, _Task]:
        """Return the tasks by their ids. An id changes with the names, so nobody decides about others than they saw."""
        if chart:
            return await self._find_tasks_of_chart(chart, by)
        charts = (await self._progress.load()).items()
        unmerged = [(did, each.entry) for did, sync in charts for each in sync.problems if each.code == UNMERGED]
        await self._scan_lost_mrns()
        mismatches = await self._messages.find()
        unreadable = await self._messages.find_unreadable_admissions()
        letters = await self._activations.letters_to_post()

        def find() -> dict[str, _Task]:
            tasks = [
                *self._mrn_tasks(by, theirs),
                *self._link_tasks(by),
                *(self._unmerge_task(*each) for each in unmerged),
            ]
            tasks += map(self._lost_mrn_task, self._store.registrar.lost_mrns.patients())
            tasks += self._guardian_tasks(by)
            tasks += map(self._silent_stay_task, self._index.treatments.silent_stays.copy())
            tasks += (self._message_task(each) for each in mismatches if not self._store.is_held(each.chart))
            tasks += (_Task(kind="unreadable_name", first=self._store.load(mrn), actions={}) for mrn in unreadable)
            tasks += (self._letter_task(*each) for each in letters.items())
            tasks += self._assignment_tasks(theirs)
            tasks += map(self._refusal_task, filter(self._is_for_desk, self._store.opt_outs.tasks.waiting()))
            tasks += self._flag_tasks()
            tasks += (self._file_task(each, by) for each in self._statements.open_tasks())
            tasks += self._scan_tasks()
            tasks += self._unseen_death_tasks()
            tasks.sort(key=lambda each: (_URGENCY.index(each.kind), each.first.mrn))
            return {self._task_id(each): each for each in tasks}

        return await in_thread(find)

    async def _find_tasks_of_chart(self, chart: bytes, by: str) -> dict[str, _Task]:
        request = await self._activations.request_at_desk(chart)

        def find() -> dict[str, _Task]:
            tasks = [*self._tasks_of_chart(chart, by)]
            if request:
                tasks.insert(0, self._hand_over_task(chart, request))
            return {self._task_id(task): task for task in tasks}

        return await in_thread(find)

    def _task_id(self, task: _Task) -> str:
        sides = [(each.mrn, each.chart, each.person.version) for each in (task.first, task.second) if each]
        return self._store.digest(repr((task.kind + task.source, sides, *task.records, *task.unassigned)))[:10]

    def _mrn_tasks(self, by: str, theirs: Sequence[str]) -> Iterator[_Task]:
        index = self._index
        for entry in self._store.entries_with_tasks():
            if hold := entry.state.hold:
                same: Callable[[], Awaitable[None]] = partial(index.confirm_person, entry.mrn, hold.person)
                if hold.is_new_mrn and self._store.mrn_index.current_mrn(entry.mrn) != entry.mrn:
                    # The chart keeps the name of the merge's survivor.
                    same = partial(index.apply, mpi.IdentityConfirmedAtDesk(entry.mrn, None))
                repaired = partial(self._end_overlay, entry.mrn)
                reported = mpi.MpiEntry(mrn=entry.mrn, person=hold.person)
                yield _Task(kind="overlay", first=entry, second=reported, actions={"same": same, "different": repaired})
            for review in entry.state.reviews:
                other = self._store.load(review.other)
                if review.withheld:
                    yield self._moved_visit_task(entry, other, review.withheld, theirs)
                    continue
                if review.kind == "account" and any(
                    its.withheld and its.other == entry.mrn for its in other.state.reviews
                ):
                    continue  # That task comes first.
                close = partial(index.apply, mpi.MrnReviewChanged(entry.mrn, review, is_open=False))
                merge = partial(self._merge_linked, entry, other, review, by)
                yield _Task(
                    kind="not_moved" if review.follows_move else review.kind,
                    first=entry,
                    second=other,
                    records=review.records,
                    actions={"same": merge, "different": close} if review.kind == "link" else {"done": close},
                )

    def _moved_visit_task(
        self, wrong: mpi.MpiEntry, right: mpi.MpiEntry, withheld: Sequence[str], theirs: Sequence[str]
    ) -> _Task:
        assign = partial(self._moved_visits.assign, wrong.mrn, right.mrn, withheld)
        return _Task(
            kind="moved_visit",
            first=wrong,
            second=right,
            unassigned=(*map(IdKind.RECORD.parse, withheld),),
            actions={"done": partial(assign, theirs or withheld), "staying": partial(assign, ())},
        )

    async def _end_overlay(self, mrn: str) -> None:
        if await self._index.pass_on_mrn(mrn):
            return
        await self._messages.discard_stays(mrn)
        await self._index.apply(mpi.IdentityConfirmedAtDesk(mrn, None))

    def _message_task(self, messages: MismatchedMessages) -> _Task:
        return _Task(
            kind="message",
            first=self._store.load(messages.mrn),
            second=mpi.MpiEntry(mrn=messages.mrn, person=messages.person),
            actions={
                "same": partial(self._messages.confirm, messages),
                "different": partial(self._messages.reject, messages),
            },
        )

    async def _merge_linked(self, entry: mpi.MpiEntry, other: mpi.MpiEntry, review: mpi.MrnReview, by: str) -> None:
        await self._index.merge_at_desk(other.mrn, entry.mrn, by)
        await self._index.apply(mpi.MrnReviewChanged(entry.mrn, review, is_open=False))

    async def _unmerge(self, entry: mpi.MpiEntry, other: mpi.MpiEntry, by: str) -> None:
        await self._index.apply(mpi.MrnRelationReported(entry.mrn, other.mrn, "unlink"))
        if entry.chart and other.chart:
            await self._index.link_charts(entry.chart, other.chart, "distinct", by)

    async def _move_records(self, duplicate: bytes, survivor: bytes, mrn: str, by: str) -> None:
        cause = ChangeAttribution(self._context.wall_ms(), by, "the desk has merged a duplicate chart")
        await self._moves.empty_duplicate(duplicate, survivor, mrn, cause)

    def _may_move_records(self, duplicate: bytes, survivor: bytes) -> bool:
        """A move cannot be undone, ends a hold, and leaves other hospitals' records where no reader would look."""
        state = self._context.state
        member = self._context.member
        return (
            is_unclaimed_patient(state, duplicate)
            and may_add_records(state, survivor, member, self._context.now_ms())
            and all(is_member_or_successor(member, each, state) for each in CUSTODIANS.get(state, duplicate))
            and not any(map(self._store.is_held, (duplicate, survivor)))
        )

    def _link_tasks(self, by: str) -> Iterator[_Task]:
        for chart, link in self._index.relations.links_to_review():
            if (task := self._link_task(chart, link, by)) and task.kind != "matched":
                yield task

    def _assignment_tasks(self, theirs: Sequence[str]) -> Iterator[_Task]:
        relations = self._index.relations
        for chart in relations.unsettled_charts():
            unassigned = relations.relations(chart).unassigned
            for other in dict(unassigned):
                if other == chart and self._has_moved_visit(chart):
                    continue
                yield _Task(
                    kind="assign",
                    first=self._entry_of(chart),
                    second=self._entry_of(other),
                    unassigned=tuple(record for merged, record in unassigned if merged == other),
                    actions={"done": partial(self._unassigned.assign, chart, other, theirs)},
                )

    def _has_moved_visit(self, chart: bytes) -> bool:
        entries = map(self._store.load, self._store.mrns_of(chart))
        return any(review.withheld for entry in entries for review in entry.state.reviews)

    def _show_record(self, record: bytes) -> UnassignedRecord:
        entry = require_record(self._context.state, record)
        return UnassignedRecord(
            record=IdKind.RECORD.id(record), category=entry.category, time=format_time_ms(entry.time_ms)
        )

    def _letter_task(self, chart: bytes, letter: StoredLetter) -> _Task:
        return _Task(
            kind="letter",
            first=self._entry_of(chart),
            second=self._entry_of(letter.account),
            code=letter.printed_code,
            actions={"done": partial(self._activations.mark_posted, chart)},
        )

    def _hand_over_task(self, chart: bytes, request: DeskRequest) -> _Task:
        account = self._entry_of(request.account)
        return _Task(kind="hand_over", first=self._entry_of(chart), second=account, code=request.code, actions={})

    def _is_for_desk(self, refusal: PartialRefusal) -> bool:
        """The privacy officer is asked about an unknown form, once for all patients. No answer ends an opt-out."""
        choice = self._store.opt_outs.choice_of(refusal)
        is_asked = choice is not None and choice.open_question is not None
        return not is_asked or refusal.source in self._store.registrar.protections.opt_out_sources([refusal.mrn])

    def _refusal_task(self, refusal: PartialRefusal) -> _Task:
        """Return the task for a choice in the EHR. Its kind depends on whether its source is an opt-out in force.

        If not, it is a form with an unknown value, or a refusal that the node cannot apply. If so, a
        permission may have followed it, or the EHR no longer shows it as it was.
        """

        async def close() -> None:
            await in_thread(self._store.opt_outs.tasks.mark_done, refusal)

        choice = self._store.opt_outs.choice_of(refusal)
        task = partial(
            _Task,
            first=self._store.load(refusal.mrn),
            source=refusal.source,
            form=title_of(refusal.original) if refusal.original else "",
            value=choice.value if choice else "",
        )
        if refusal.source == PAUSE:
            settle = partial(self._statements.settle_pause, refusal)
            apply, reject = (partial(settle, is_right=each) for each in (True, False))
            source = f"{PAUSE} {refusal.digest[:8]}"
            form = "; ".join(self._statements.forms_behind_pause(refusal.mrn))
            actions: dict[Decision, Callable[[], Awaitable[object]]] = {"end": reject, "done": apply}
            return task(kind="file_refusal", source=source, form=form, step=refusal.step, actions=actions)
        if refusal.source not in self._store.registrar.protections.opt_out_sources([refusal.mrn]):
            if not refusal.original:
                return task(kind="refusal", step=refusal.step, actions={"done": close})
            confirm = partial(self._store.opt_outs.confirm_opt_out, mrns_of_patient(self._store, refusal.mrn), refusal)
            if refusal.is_refusal:
                return task(kind="refusal", step=refusal.step, actions={"done": close, "same": confirm})
            return task(kind="unknown_choice", step=refusal.step, actions={"end": close, "done": confirm})
        end = partial(self._end_opt_out, refusal.mrn, refusal.source)
        if refusal.has_unclear_order:
            return task(kind="unclear_opt_out", actions={"end": end, "done": close})
        return task(kind="stale_opt_out", actions={"end": end})

    def _flag_tasks(self, mrns: Sequence[str] | None = None) -> Iterator[_Task]:
        """Yield a task for each flag about which the desk decides. A chart's list has all flags that it can end."""
        protections = self._store.registrar.protections
        forms = protections.forms
        for (mrn, mark), flags in flags_by_patient(self._store, mrns).items():
            question = forms.question_of_flag(mark)
            answer = forms.answer_to(question) if question else ""
            is_kept = is_kept_by_desk(self._store, mrn, mark, flags)
            end = partial(protections.learn, [each.mrn for each in flags], {each.reason: False for each in flags})
            actions: dict[Decision, Callable[[], Awaitable[object]]] = {"end": end}
            if answer == DESK and not is_kept:
                set_ms = min(each.time_ms for each in flags)
                actions["done"] = partial(in_thread, self._store.opt_outs.tasks.note, mrn, mark, set_ms)
            if "done" in actions or (mrns is not None and (is_kept or not answer)):
                name, step = name_of_flag(mark), strictest(forms.step_of_flag(each.mark) for each in flags)
                yield _Task(
                    kind="flag", first=self._store.load(mrn), source=name, form=name, step=step, actions=actions
                )

    def _file_task(self, waiting: WaitingStatement, by: str) -> _Task:
        """Return the task for what a file says against this hospital's knowledge."""
        statement = waiting.statement
        confirm, reject = (partial(self._statements.settle, waiting, by, is_right=each) for each in (True, False))
        task = partial(_Task, kind=_KINDS_OF_FILES[statement.fact], first=self._store.load(waiting.mrn))
        match statement:
            case Merge(duplicate, survivor):
                first, second = map(self._store.load, (survivor, duplicate))
                return task(first=first, second=second, actions={"same": confirm, "different": reject})
            case Name(person):
                second = mpi.MpiEntry(mrn=waiting.mrn, person=person)
                return task(second=second, actions={"same": confirm, "done": reject})
            case Death(death) if death != "no":
                return task(source=f"file, {death}".removesuffix(", yes"), actions={"same": confirm, "done": reject})
            case _:
                return task(actions={"end": confirm, "done": reject})

    def _scan_tasks(self) -> Iterator[_Task]:
        """The desk has no decision: a clinician must say what these records are about."""
        state = self._context.state
        names = member_and_predecessors(self._context.member, state)
        for chart in self._held.doubts.charts_with(SCAN):
            if self._policies.withholds_unreadable(chart):
                own = (each for each, entry in current_records(state, chart) if entry.custodian in names)
                scans = (each for each in own if SCAN in self._held.doubts_about(each))
                if records := (*map(IdKind.RECORD.id, scans),):
                    yield _Task(kind="scan", first=self._entry_of(chart), records=records, actions={})

    def _name_scans(self, task: _Task) -> list[UncheckedScan]:
        records = map(IdKind.RECORD.parse, task.records[:_SCANS_NAMED])
        return [name_scan(self._held, each, require_record(self._context.state, each)) for each in records]

    def _opt_out_tasks(self, chart: bytes) -> Iterator[_Task]:
        protections = self._store.registrar.protections
        subject = self._statements.subject_of(chart)
        mrns = subject.mrns
        flags = protections.flags_under(subject.protected)
        if reasons := [reason for reason, is_set in flags.items() if is_set and reason.startswith(BY_FILE)]:
            end_all = partial(protections.learn, subject.protected, dict.fromkeys(reasons, False))
            yield _Task(kind="file_protection", first=self._store.load(mrns[0]), actions={"end": end_all})
        yield from self._flag_tasks(subject.protected)
        yield from map(self._refusal_task, self._store.opt_outs.tasks.waiting_of(mrns))
        mrn_by_source = {source: mrn for mrn in reversed(mrns) for source in protections.opt_out_sources([mrn])}
        for source, mrn in mrn_by_source.items():
            end = partial(self._end_opt_out, mrn, source)
            yield _Task(kind="opt_out", first=self._store.load(mrn), source=source, actions={"end": end})

    async def _end_opt_out(self, mrn: str, source: str) -> None:
        await self._store.opt_outs.end(await in_thread(mrns_of_patient, self._store, mrn), [source])

    def _silent_stay_task(self, chart: bytes) -> _Task:
        confirm = partial(self._visits.confirm, chart)
        end = partial(self._visits.end_stays, chart)
        return _Task(kind="silent_stay", first=self._entry_of(chart), actions={"staying": confirm, "left": end})

    def _death_tasks(self, chart: bytes) -> Iterator[_Task]:
        deaths = self._store.deaths
        for mrn, statement in deaths.in_force(deaths.statements_of(chart)):
            end = partial(self._end_death, mrn, statement.source)
            yield _Task(kind="death", first=self._store.load(mrn), source=statement.source, actions={"end": end})

    async def _end_death(self, mrn: str, source: str) -> None:
        await in_thread(self._store.end_death, mrn, source)

    def _unseen_death_tasks(self) -> Iterator[_Task]:
        """Note the deaths that are recorded here too, or each later list would check them all again."""
        deaths = self._store.deaths
        recorded = []
        waiting = defaultdict[str, list[ReceivedNotice]](list)
        for received in deaths.received.unseen_deaths():
            charts = [*filter(self._store.mrns_of, self._index.relations.relations(received.chart).matched)]
            tasks = (task for chart in charts for task in self._received_tasks(chart) if task.source == received.member)
            # Of several charts that are merged here, one is enough.
            if task := next((task for task in tasks if "done" in task.actions), None):
                waiting[received.member].append(received)
                yield task
            elif any(deaths.death_of(chart) is not None for chart in charts):
                recorded.append(received)
        if recorded:
            deaths.received.note_deaths(recorded)
        for member, notices in waiting.items():
            if len(notices) >= _MANY_DEATHS:
                note = partial(in_thread, deaths.received.note_deaths, notices)
                yield _Task(kind="many_deaths", first=mpi.MpiEntry(mrn=""), source=member, actions={"done": note})

    def _received_tasks(self, chart: bytes) -> Iterator[_Task]:
        """Name what the hospitals of a chart's matches have reported. A death that is recorded here needs no task."""
        deaths = self._store.deaths
        for received in deaths.received.about(self._index.person_of(chart)):
            task = partial(_Task, first=self._entry_of(chart), source=received.member)
            decide = partial(self._decide_received, received)
            if received.has_opted_out:
                yield task(kind="opted_out_elsewhere", actions={"end": partial(decide, is_opt_out_ended=True)})
            if received.has_died and deaths.death_of(chart) is None:
                actions: dict[Decision, Callable[[], Awaitable[object]]] = {"end": partial(decide, is_death_ended=True)}
                if not received.is_death_seen:
                    actions["done"] = partial(decide, is_death_seen=True)
                yield task(kind="died_elsewhere", actions=actions)

    async def _decide_received(self, received: ReceivedNotice, **decided: bool) -> None:
        await in_thread(self._store.deaths.received.change, received, replace(received, **decided))

    def _merged_restriction_tasks(self, chart: bytes, by: str) -> Iterator[_Task]:
        """Name the merged charts that close this one. They do not follow it, because the merge may be wrong."""
        situations = self._index.treatments.situations
        restrictions = self._index.restrictions
        for merged in self._index.person_of(chart).merged:
            code = situations.own_refusal_code(merged)
            if code in ("", situations.own_refusal_code(chart)):
                continue
            mrns = self._store.mrn_index.mrns_of(merged)
            entry = self._entry_of(merged)
            if code == OBJECTED:
                withdraw = partial(restrictions.end_objection, mrns, by)
                yield _Task(kind="merged_opt_out", first=entry, actions={"end": withdraw})
                continue
            # The EHR decides about protections, but no longer sends messages about a retired MRN.
            others = self._index.matched_mrns(merged)
            ended = {mrn: self._store.registrar.protections.ended_on_survivor(mrn, others) for mrn in mrns}
            end = partial(restrictions.end_protections, ended)
            yield _Task(kind="merged_protection", first=entry, actions={"end": end} if any(ended.values()) else {})

    def _tasks_of_chart(self, chart: bytes, by: str) -> Iterator[_Task]:
        yield from self._death_tasks(chart)
        yield from self._opt_out_tasks(chart)
        yield from self._received_tasks(chart)
        yield from self._merged_restriction_tasks(chart, by)
        if not self._index.treatments.current(chart) and self._visits.find_visit(chart):
            confirm = partial(self._visits.confirm, chart)
            yield _Task(kind="closed_visit", first=self._entry_of(chart), actions={"staying": confirm})
        relations = self._index.relations
        links = (
            *relations.relations(chart).graded,
            *find_duplicates(self._store, relations, self._context.state, chart),
        )
        for link in links:
            # ``by`` names a person here, unless it is empty or ``BY_MERGE``. The desk can undo only its own refusal.
            # Another hospital's has no ``by``.
            is_shown = link.by != BY_MERGE and bool(link.by or not self._store.mrns_of(link.chart))
            is_refusal = link.grade == "distinct" and is_shown
            if (link.grade in ("match", "possible") or is_refusal) and (task := self._link_task(chart, link, by)):
                yield task

    def _link_task(self, chart: bytes, link: ChartLink, by: str) -> _Task | None:
        """Return what the desk can decide about a link."""
        first = self._named_entry_of(chart)
        second = self._entry_of(link.chart)
        if not first.mrn or (link.is_suspected_duplicate and link.chart in self._index.person_of(chart).same):
            return None
        kind = _kind_of(link, is_local=bool(second.mrn))
        if kind == "move" and second.mrn and not self._may_move_records(link.chart, chart):
            kind = "matched"
        if kind == "separated_there":
            return _Task(kind=kind, first=first, second=second, actions={})
        decide = partial(self._index.link_charts, chart, link.chart, by=by)
        actions: dict[Decision, Callable[[], Awaitable[object]]] = {}
        # The other hospital tells neither traits nor a name once nothing fits, so the desk has nothing to compare.
        is_outdated = kind == "match" and not link.traits
        if is_outdated:
            actions["end"] = partial(decide, "ended")
        if kind == "move":
            actions["same"] = partial(self._move_records, link.chart, chart, first.mrn, by)
        # Each of two keys keeps control of its chart, so only the operator's move of the MRN joins them.
        elif link.grade != "match" and not (second.mrn and first.has_key and second.has_key):
            actions["same"] = partial(self._confirm_match, chart, link.chart, by)
        if link.grade == "match" and second.mrn:
            actions["different"] = partial(self._unmerge, first, second, by)
        # A duplicate without an MRN has lost it in a move that was interrupted, and must be finished.
        elif kind not in ("move", "separated"):
            actions["different"] = partial(decide, "distinct")
        traits = dict(link.traits)
        return _Task(kind=kind, first=first, second=second, traits=traits, is_outdated=is_outdated, actions=actions)

    async def _confirm_match(self, chart: bytes, other: bytes, by: str) -> None:
        for rival in (await in_thread(self._index.relations.relations, other)).matched:
            if await in_thread(self._index.have_different_national_ids, chart, rival):
                detail = "that chart already matches a patient with another national identifier; unlink those two first"
                raise WorklistError("request.invalid", detail)
        await self._index.link_charts(chart, other, "match", by)
        if await in_thread(self._store.mrns_of, other):
            return
        # The other hospital compares again, and a confirmation waives only one difference.
        await self._index.discovery.ask_for_desk(chart)
        if (await in_thread(self._index.relations.relations, chart)).grade_of(other) == "possible":
            detail = (
                "the charts stay apart, because the national identifier differs, or two of given name, birth date and "
                "birth order do; call the other hospital, have the wrong details corrected, and then decide again"
            )
            raise WorklistError("task.details_differ", detail)

    def _unmerge_task(self, chart: bytes, problem_entry: str) -> _Task:
        value = problem_entry.partition("/")[2]
        mrn = f"{self._store.system}|{value}"
        check = partial(self._merges.separate, chart, [mrn, f"|{value}"], is_checked=True)
        return _Task(kind="unmerge", first=self._entry_of(chart), second=self._store.load(mrn), actions={"done": check})

    def _lost_mrn_task(self, patient: bytes) -> _Task:
        async def dismiss() -> None:
            await in_thread(self._store.registrar.lost_mrns.dismiss, patient)

        return _Task(kind="lost_mrn", first=self._entry_of(patient), actions={"done": dismiss})

    def _guardian_tasks(self, by: str) -> Iterator[_Task]:
        context = self._context
        for each in self._guardianships.find():
            confirm = partial(in_thread, self._guardianships.confirm, each, by)
            yield _Task(
                kind="guardian_ground",
                first=self._named_entry_of(each.patient),
                second=self._named_entry_of(each.guardian),
                actions={"done": confirm, "end": partial(self._end_guardianship, each)},
            )
        for patient, end_s in find_ending_guardian_grants(context.ledger, context.member, context.now_s()):
            yield _Task(
                kind="guardian_consents", first=self._entry_of(patient), until=format_time_ms(end_s * 1000), actions={}
            )

    async def _end_guardianship(self, guardianship: Guardianship) -> None:
        if refusal := await self._guardianships.end(guardianship):
            raise WorklistError(*refusal)

    def _entry_of(self, chart: bytes) -> mpi.MpiEntry:
        if mrns := self._store.mrns_of(chart):
            return self._store.load(mrns[0])
        return mpi.MpiEntry(mrn="", chart=chart, has_key=not is_unclaimed_patient(self._context.state, chart))

    def _named_entry_of(self, chart: bytes) -> mpi.MpiEntry:
        """Without an MRN of the EHR, go by any number with her name, such as a national identifier."""
        entry = self._entry_of(chart)
        known = None if entry.mrn else self._store.names.by_did(chart)
        return self._store.load(known.number) if known else entry

    async def _fetch_demographics(self, chart: bytes, silent: set[str]) -> Demographics | None:
        """Ask a chart's hospitals for its patient's name. One that she has chosen since may not know it."""
        context = self._context
        request = ChartIdentityRequest(chart, context.ledger.head.height)
        for member in present_and_former_sponsors(context.state, chart):
            if member in (context.member, *silent):
                continue
            traits = await TRAITS_SERVICE.try_request(context.peers, member, request)
            if traits is None:
                silent.add(member)
            elif (person := traits.to_demographics()) != Demographics():
                return person
        return None

    async def _show_person(self, entry: mpi.MpiEntry, silent: set[str]) -> WorklistPerson:
        context = self._context
        person = entry.person
        member = sponsor_of_chart(context.state, entry.chart) if entry.chart and not entry.mrn else context.member
        if entry.chart and not entry.mrn:
            person = await self._fetch_demographics(entry.chart, silent) or person
        return WorklistPerson(
            member=member,
            patient=encode_did(entry.chart) if entry.chart else None,
            number=entry.mrn or None,
            name=person.name or None,
            birth_date=person.birth_date or None,
            sex=person.sex or None,
            address=entry.person.address or None,
        )
