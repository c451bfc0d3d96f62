"""Applies what ``rules`` decides about a patient's statements, and what the desk decides about those that wait.

Each step can be repeated. A file's statement counts as *seen* only after its effect is stored, so a file that was
interrupted can be sent again, and one that was not changes nothing the second time.

A *pause* is one task in ``partial_refusals`` with the source ``PAUSE``, however many statements wait behind it.
"""

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple, assert_never

import trio
from msgspec.structs import replace

from caretrace.answers.record import PatientChange
from caretrace.protocol.dates import parse_iso_time
from node.formats.fhir.consent_forms import name_of_flag, strictest
from node.formats.fhir.elements import texts_at
from node.formats.fhir.mrn import is_resource_id
from node.formats.fhir.patient_matching import Demographics, traits_of
from node.formats.fhir.privacy_choices import PrivacyChoice, read_again, title_of
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.statements.model import (
    DETAILS,
    EHR,
    FILE,
    NOBODY,
    Death,
    Decision,
    Details,
    Merge,
    Name,
    Protection,
    SharingChoice,
    Source,
    Statement,
    is_undated_protection,
    with_origin,
)
from node.hospital.ehr.statements.rules import (
    APPLIED,
    FOR_THE_DESK,
    KNOWN,
    Known,
    decide,
    flags_of,
    last_word_on_death_s,
    last_word_on_relation_s,
    refusals_opposed_by,
    result_of_choice,
)
from node.hospital.ehr.statements.store import SEEN_MAX, StatementStore, WaitingStatement, digest_of_statement
from node.hospital.ehr.stays.rules import DAY_S
from node.hospital.ehr.stays.statements import seconds_in_zone
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.people import mpi
from node.hospital.people.deaths import DELIVERIES, FHIR_SERVER, FILES, DeathReport
from node.hospital.people.opt_out_rules import IN_FILE, digest_of
from node.hospital.people.partial_refusals import PAUSE, PartialRefusal
from node.hospital.people.protections import BY_FILE, DELIVERED
from node.hospital.vault.data_keys import DataKeyStore
from node.settings.config import Config, Step

_NO_MRN = Decision("ignored", "this hospital has no MRN of the patient")
_READING = ("read", "r", "s", "rs")
_REPORTERS = {"export": FHIR_SERVER, "gateway": DELIVERIES, "file": FILES}


class Subject(NamedTuple):
    """The patient of some statements. Her chart has some ``identifiers``, of which the sender has ``named`` some."""

    mrns: Sequence[str]
    chart: bytes | None = None
    identifiers: Sequence[str] = ()
    named: Sequence[str] = ()

    @property
    def protected(self) -> list[str]:
        """All under which a protection closes her chart."""
        return [*dict.fromkeys((*self.mrns, *self.identifiers))]


class StatementService:
    """One hospital's way in. Its methods raise ``PatientRegistrationError`` and ``VaultError``."""

    def __init__(
        self, context: MemberContext, config: Config, data_keys: DataKeyStore, index: MasterPatientIndex
    ) -> None:
        self._context = context
        self._index = index
        self._store = index.store
        self._protections = index.store.registrar.protections
        self._opt_outs = index.store.opt_outs
        self._has_live_source = bool(config.source.fhir) or config.source.mllp != "off" or _may_post_patients(config)
        self._time_zone = config.source.time_zone
        self._deciding = trio.Lock()
        self.files = StatementStore(data_keys)

    def read_labels(self, people: Sequence[dict[str, Any]], *, is_complete: bool) -> list[Statement]:
        """Return what the labels of Patients say. Most senders omit labels, so only the EHR's silence ends one."""
        flags = self._protections.read_labels(people, is_complete=is_complete)
        return with_origin((Protection(*each) for each in flags.items()), people)

    def past_s(self, moment: datetime | None) -> int:
        """Return a statement's time. One in the future proves nothing, and is 0."""
        time_s = seconds_in_zone(moment, self._time_zone)
        return time_s if 0 < time_s <= self._context.now_s() + DAY_S else 0

    def updated_s(self, people: Sequence[dict[str, Any]]) -> int:
        """Return the ``lastUpdated`` of Patients. It may have been stamped anew, so it only orders demographics."""
        with suppress(ValueError):
            for text in (each for person in people for each in texts_at(person, "meta.lastUpdated")):
                return self.past_s(parse_iso_time(text))
        return 0

    def subject_of(self, chart: bytes, stated: Sequence[str] = ()) -> Subject:
        """Return a chart's patient, whom a sender knows by some identifiers. This blocks."""
        known = self._store.mrn_index.mrns_of(chart)
        mrns = self._store.mrns_of(chart) or [each for each in known if not is_resource_id(each)]
        return Subject(mrns, chart, known, [each for each in stated if each in known])

    def would_lose_restriction(self, subject: Subject, statements: Sequence[Statement]) -> bool:
        """Tell whether a valid opt-out or a protection is for a chart without an MRN. It is stored only under one."""
        nothing = Known(forms=self._opt_outs.forms, today=datetime.fromtimestamp(self._context.now_s(), UTC).date())
        closing = (each for each in statements if each.fact in ("opt-out", "protection"))
        return not subject.mrns and any(decide(each, FILE, nothing) == APPLIED for each in closing)

    async def take(
        self, source: Source, subject: Subject, statements: Sequence[Statement], protected_s: int = 0
    ) -> list[PatientChange]:
        """Decide and apply statements. Return each that has changed something, is a task, or was not applied.

        ``protected_s`` is the time of the feed's newest restriction of the patient.
        """
        if source.entrance == "file":
            async with self._deciding:
                decided = [(each, await self._take_from_file(source, subject, each)) for each in statements]
        else:
            decided = await self._take_live(source, subject, statements, protected_s)
        changes = ((each.fact, effect, why) for each, (effect, why, _) in decided if effect != "known")
        return [PatientChange(*each) for each in dict.fromkeys(changes)]

    async def take_report(self, report: mpi.Report) -> None:
        """Decide and apply what the feed or the EHR says of the person under an MRN, or of two MRNs."""
        await self._index.follow(report, await in_thread(self.take_found_report, report))

    def take_found_report(self, report: mpi.Report) -> Sequence[mpi.IndexEffect]:
        """Like ``take_report``, but return the effects. This blocks.

        A report is not split into statements, because only all its traits show another person under the MRN.
        """
        store = self._store
        is_read = isinstance(report, mpi.DemographicsReceived) and report.is_read
        source = EHR if is_read else Source("feed", report.event_s)

        def counts(statement: Statement, newest_s: int) -> bool:
            return decide(statement, source, Known(newest_s=newest_s)) == APPLIED

        with store.names.transaction(), store.cached_reads():
            entry = store.load(report.mrn)
            if isinstance(report, mpi.MrnRelationReported):
                newest_s = last_word_on_relation_s(entry, store.load(report.other))
                return store.apply(report) if counts(Merge(report.other, report.mrn), newest_s) else ()
            is_current = counts(Name(report.person), entry.state.updated_s)
            # A death may count although the name is late, or waits for the desk.
            is_apart = report.person.death and (entry.state.hold or not is_current)
            if is_apart and counts(Death(report.person.death), last_word_on_death_s(entry, report)):
                store.apply_death_only(report)
            return store.apply(report) if is_current else ()

    def take_found_deaths(self, deaths: Mapping[str, str]) -> None:
        """Like ``take``, for what the EHR's Patients say of a death, by MRN. Their silence ends one. This blocks."""
        for mrn, death in deaths.items():
            self._store.record_death(DeathReport(mrn, FHIR_SERVER, death))

    def take_found_labels(self, mrns: Sequence[str], people: Sequence[dict[str, Any]]) -> None:
        """Like ``take``, for the Patients that a search has found in the EHR. This blocks, and tells no other member.

        An emergency waits for it, and each search reads the labels again.
        """
        labels = self.read_labels(people, is_complete=True)
        self._protections.set_flags(mrns, _flags_of(EHR, (each for each in labels if isinstance(each, Protection))))

    async def _take_live(
        self, source: Source, subject: Subject, statements: Sequence[Statement], protected_s: int
    ) -> list[tuple[Statement, Decision]]:
        # The time of the feed's newest message says nothing of a death, which each source states for itself.
        newest_s: dict[type[Statement], int] = {Protection: protected_s, SharingChoice: protected_s}
        if source.time_s and any(isinstance(each, Name | Details) for each in statements):
            entry = await in_thread(self._store.load, (*subject.named, *subject.mrns)[0])
            newest_s[Name] = newest_s[Details] = entry.state.updated_s
        decided = [(each, decide(each, source, Known(newest_s=newest_s.get(type(each), 0)))) for each in statements]
        counting = [each for each, decision in decided if decision == APPLIED]
        # One message may state several choices on one form, and these count together.
        choices = [each for each in counting if isinstance(each, SharingChoice)]
        results: dict[Statement, Decision] = dict.fromkeys(choices, KNOWN)
        if await self._opt_outs.record(subject.mrns, [each.choice for each in choices]):
            stored = await in_thread(self._opt_outs.stored, subject.mrns)
            after = Known(choices=stored, forms=self._opt_outs.forms)
            results |= {each: result_of_choice(each.choice, after) for each in choices}
        # So do its marks: the end of ``ARV`` spares an ``ARV LOC`` beside it.
        marks = [each for each in counting if isinstance(each, Protection)]
        results |= dict.fromkeys(marks, APPLIED if await self._protect(source, subject, marks) else KNOWN)
        if described := [each for each in counting if isinstance(each, Name | Details | Death)]:
            results |= await self._describe(source, subject, described)
        for each in counting:
            if each not in results:
                results[each] = await self._apply(source, subject, each)
        return [(each, results.get(each, decision)) for each, decision in decided]

    async def _take_from_file(self, source: Source, subject: Subject, statement: Statement) -> Decision:
        if not (subject.mrns or (subject.named and isinstance(statement, Name | Details | Death))):
            return _NO_MRN if statement.restricts or isinstance(statement, Death) else KNOWN
        mrn = _key_of(subject)
        known = await in_thread(self._load, subject, statement, reads_only=True)
        decision = decide(statement, source, known)
        if decision.effect == "applied":
            result = await self._apply(source, subject, decision.part or statement)
            decision = decision if result == APPLIED else result
        elif decision.effect in ("paused", "task"):
            await in_thread(self._let_wait, WaitingStatement(mrn, statement))
        if not source.is_stored or decision.effect == "paused":
            await in_thread(self._remember, mrn, statement, decision)
        return decision

    def _load(self, subject: Subject, statement: Statement) -> Known:
        store = self._store
        mrn = _key_of(subject)
        with store.cached_reads():
            history = self.files.history(mrn)
            person = store.load(mrn).person
            deaths = store.deaths.in_force(store.deaths.statements_of(subject.chart or mrn))
            return Known(
                has_live_source=self._has_live_source or history.has_live_source,
                person=store.real_traits(person),
                by_files=history.by_files,
                flags=self._protections.flags_under(subject.protected),
                choices=self._opt_outs.stored(subject.mrns),
                deaths=[each for _, each in deaths],
                file_times=history.times,
                is_repeat=_digest(statement) in history.seen,
                is_mergeable=isinstance(statement, Merge) and self._is_mergeable(statement),
                is_placeholder=isinstance(statement, Name) and self._is_placeholder(statement.person),
                forms=self._opt_outs.forms,
                today=datetime.fromtimestamp(self._context.now_s(), UTC).date(),
            )

    def _is_placeholder(self, person: Demographics) -> bool:
        real = self._store.real_traits(person)
        return (real.given, real.family) != (person.given, person.family)

    def _is_mergeable(self, merge: Merge) -> bool:
        duplicate, survivor = map(self._store.load, (merge.duplicate, merge.survivor))
        if duplicate.chart and survivor.chart:
            link = self._index.relations.relations(survivor.chart).link_to(duplicate.chart)
            return duplicate.chart != survivor.chart and (link is None or link.is_suspected_duplicate)
        if merge.survivor in duplicate.state.linked_s:
            return False
        is_known = duplicate.chart or duplicate.person != NOBODY
        return bool(is_known or self._protections.policy_for([merge.duplicate]) != "open")

    def _let_wait(self, waiting: WaitingStatement) -> None:
        self.files.add(waiting)
        if waiting.statement.restricts:
            self.update_pause(waiting.mrn)

    def update_pause(self, mrn: str) -> None:
        """Give a patient's pause the step that the statements behind it have today. This blocks."""
        mrn = self._store.own_mrn(mrn) or mrn
        with self.files.transaction():
            steps = {each: self._step_of(each.statement) for each in self._behind_pause(mrn)}
            for each in [each for each, step in steps.items() if step == "nothing"]:
                del steps[each]
                if not self._depends_on_answer(each.statement):
                    self.files.remove(each)
            spelling = self._store.stored_spelling(mrn)
            # A flag that has paused her, as each did in release 0.15.0, goes on until its answer.
            stays_paused = any(isinstance(each.statement, Protection) for each in steps) and any(
                (task.source, task.step) == (PAUSE, "paused") for task in self._opt_outs.tasks.waiting_of([spelling])
            )
            pause = PrivacyChoice(
                source=PAUSE,
                reading="task" if steps else "ended",
                terms="".join(_digest(each.statement) for each in [*steps][-1:]),
                has_unknown_subject=strictest(steps.values()) == "in doubt" and not stays_paused,
            )
            self._opt_outs.tasks.record(spelling, [pause])

    def find_paused(self) -> list[str]:
        """Return the MRNs under which a file's restriction waits. This blocks."""
        return [each.mrn for each in self.files.waiting() if each.statement.restricts]

    def _depends_on_answer(self, statement: Statement) -> bool:
        """An answer may be changed, so such a statement is kept although it does nothing."""
        if isinstance(statement, SharingChoice):
            return bool((choice := self._read_again(statement.choice)) and choice.asked)
        return isinstance(statement, Protection) and bool(self._opt_outs.forms.question_of_flag(statement.mark))

    def forms_behind_pause(self, mrn: str) -> list[str]:
        """Return the forms and flags that pause a patient, in their own words. This blocks."""
        names = list[str]()
        for waiting in self._behind_pause(self._store.own_mrn(mrn) or mrn):
            if isinstance(statement := waiting.statement, Protection):
                names.append(name_of_flag(statement.mark) or statement.mark)
            elif isinstance(statement, SharingChoice):
                choice = statement.choice
                names.append(title_of(choice.original) if choice.original else ", ".join(choice.form))
        return [*dict.fromkeys(names)]

    def _behind_pause(self, mrn: str) -> list[WaitingStatement]:
        return [each for each in self.files.waiting_of(mrn) if each.statement.restricts]

    def _step_of(self, statement: Statement) -> Step:
        forms = self._opt_outs.forms
        if not isinstance(statement, SharingChoice):
            return forms.step_of_flag(statement.mark) if isinstance(statement, Protection) else "nothing"
        choice = self._read_again(statement.choice)
        return choice.step if choice else "nothing"

    def _read_again(self, choice: PrivacyChoice) -> PrivacyChoice | None:
        today = datetime.fromtimestamp(self._context.now_s(), UTC).date()
        return read_again(choice.original, today, self._opt_outs.forms) if choice.original else choice

    def _remember(self, mrn: str, statement: Statement, decision: Decision) -> None:
        """Store what the next file's statements are compared with."""
        is_demographic = isinstance(statement, Name | Details)
        with self.files.transaction():
            history = self.files.history(mrn)
            seen, times = history.seen, history.times
            # A restriction that is only known may come again after its end, and is no repetition then.
            # Nor is an undated protection that has counted: a later file may have the very same Patient.
            may_return = decision.effect == "known" and not is_demographic
            may_return |= decision.effect == "applied" and is_undated_protection(statement)
            if decision.effect != "ignored" and not may_return:
                seen = (*dict.fromkeys((*seen, _digest(statement))),)[-SEEN_MAX:]
            if (topic := _topic_of(statement)) and decision.effect in ("applied", "known"):
                time_s = getattr(statement, "time_s", 0)
                # After an undated restriction or death, no date proves that its end is later.
                is_unordered = decision.effect == "applied" and not (time_s or is_demographic)
                times = times | {topic: 0 if is_unordered else max(time_s, times.get(topic, 0))}
            self.files.change_history(mrn, seen=seen, times={name: each for name, each in times.items() if each})

    # --- Applying ---------------------------------------------------------------------------------------------------

    async def _apply(self, source: Source, subject: Subject, statement: Statement) -> Decision:
        """Store a statement under its source, and tell what has come of it."""
        match statement:
            case SharingChoice(choice):
                has_changed = await self._opt_outs.record(subject.mrns, [_in_file(choice)])
                if has_changed and statement.fact == "refusal":
                    return FOR_THE_DESK
            case Protection():
                has_changed = await self._protect(source, subject, [statement])
            case Merge():
                return await self._merge(statement)
            case Name() | Details() | Death():
                return (await self._describe(source, subject, [statement]))[statement]
            case _:
                assert_never(statement)
        return APPLIED if has_changed else KNOWN

    async def _protect(self, source: Source, subject: Subject, statements: Sequence[Protection]) -> bool:
        """Set and end flags in one step, and tell whether one has changed."""
        return await self._protections.learn(subject.protected, _flags_of(source, statements))

    async def _merge(self, merge: Merge) -> Decision:
        if not await in_thread(self._is_mergeable, merge, reads_only=True):
            return KNOWN
        await self._index.apply(mpi.MrnRelationReported(merge.survivor, merge.duplicate, "merge"))
        chart, other = [await self._index.chart_of(each) for each in (merge.survivor, merge.duplicate)]
        is_merged = chart and other in (await in_thread(self._index.person_of, chart)).charts
        return APPLIED if is_merged else Decision("task", "the desk must confirm that both are one person")

    async def _describe(
        self, source: Source, subject: Subject, statements: Sequence[Name | Details | Death]
    ) -> dict[Statement, Decision]:
        """Change a chart's demographics."""
        store = self._store
        chart = subject.chart
        assert chart is not None, "demographics come for a chart"
        mrns = subject.named or [await in_thread(store.stored_spelling, _key_of(subject))]
        mrn = min(mrns, key=lambda each: (not store.own_mrn(each), is_resource_id(each)))
        before = (await in_thread(store.load, mrn)).person
        person = _described(before, statements)
        report = mpi.DemographicsReceived(mrn=mrn, person=person, real=store.real_traits(person), may_hold=False)
        if person.death:  # Under the EHR's name, silence would take its earlier report back.
            report = replace(report, source=_REPORTERS[source.entrance])
        traits = traits_of([person.resource()])
        if await store.mrn_index.differences(chart, mrns, traits):
            await self._index.apply(report)  # The index follows a corrected name, and one in place of a placeholder.

        def learn() -> Demographics:
            store.mrn_index.store_traits(chart, mrns, traits)
            store.learn_delivery(chart, mrns, report)
            after = store.load(mrn).person
            self._note_source(source, _key_of(subject), person, before, after)
            return after

        after = await in_thread(learn)
        if after != before:
            await self._index.rematch_chart(chart)
        return {each: KNOWN if _part_of(before, each) == _part_of(after, each) else APPLIED for each in statements}

    def _note_source(
        self, source: Source, mrn: str, stated: Demographics, before: Demographics, after: Demographics
    ) -> None:
        """Store who has stated the present demographics. A name that a file has only completed is not a file's."""
        if source.entrance != "file":
            self.files.note_described(mrn, stated)
            if not self._has_live_source:
                self.files.change_history(mrn, has_live_source=True)
            return
        by_files = self.files.history(mrn).by_files
        parts = [part for part in DETAILS if getattr(stated, part)]
        if before.version == by_files.version or not self._store.real_traits(before).name:
            parts += ("given", "family", "birth_date")
        self.files.change_history(mrn, by_files=replace(by_files, **{part: getattr(after, part) for part in parts}))

    # --- The desk ---------------------------------------------------------------------------------------------------

    def open_tasks(self) -> Iterator[WaitingStatement]:
        """Yield the statements that wait, pause nothing, and would still change something. This blocks."""
        for each in self.files.waiting():
            if not each.statement.restricts:
                known = dataclasses.replace(self._load(self._subject_under(each.mrn), each.statement), is_repeat=False)
                if decide(each.statement, FILE, known).effect == "task":
                    yield each

    async def settle(self, waiting: WaitingStatement, by: str, *, is_right: bool) -> None:
        """Carry out the desk's decision. What it has confirmed counts against all sources."""
        statement = waiting.statement
        async with self._deciding:
            subject = await in_thread(self._subject_under, waiting.mrn)
            if is_right:
                await self._confirm(subject, statement, await in_thread(self._load, subject, statement), by)
            # Many messages may say the same, each with its own time. The desk sees them as one task.
            for each in await in_thread(self.files.waiting_of, waiting.mrn):
                if _without_time(each.statement) == _without_time(statement):
                    if is_right:
                        await in_thread(self._remember, _key_of(subject), each.statement, APPLIED)
                    if is_right and is_undated_protection(each.statement):
                        await in_thread(self.files.forget_seen, _key_of(subject), _digest(each.statement))
                    await in_thread(self.files.remove, each)

    async def settle_pause(self, task: PartialRefusal, *, is_right: bool) -> None:
        """Carry out the desk's decision about all refusals and protections that pause a patient."""
        mrn = self._store.own_mrn(task.mrn) or task.mrn
        for waiting in await in_thread(self._behind_pause, mrn):
            await self.settle(waiting, "", is_right=is_right)
        await in_thread(self._opt_outs.tasks.remove, task)

    async def _confirm(self, subject: Subject, statement: Statement, known: Known, by: str) -> None:
        match statement:
            case SharingChoice(choice) if not statement.restricts:
                await self._opt_outs.end(subject.mrns, [each.source for each in refusals_opposed_by(choice, known)])
            case Protection(restricts=False):
                await self._protections.learn(subject.protected, dict.fromkeys(flags_of(statement, known), False))
            case Death("no"):
                deaths = self._store.deaths
                patient = subject.chart or _key_of(subject)
                for mrn, each in await in_thread(lambda: deaths.in_force(deaths.statements_of(patient))):
                    await in_thread(self._store.end_death, mrn, each.source)
            case Merge(duplicate, survivor):
                await self._index.merge_at_desk(duplicate, survivor, by)
            case Name(person) if subject.chart:
                await self._apply(FILE, subject, statement)
                await self._index.confirm_person(_key_of(subject), person)
            case _:
                await self._apply(FILE, subject, statement)

    def _subject_under(self, mrn: str) -> Subject:
        chart = self._store.load(mrn).chart
        return self.subject_of(chart, [mrn]) if chart else Subject([mrn])


def _may_post_patients(config: Config) -> bool:
    """Tell whether a service client may send Patients to the gateway."""
    scopes = (scope.partition(".") for each in config.gateway.programs.values() for scope in each.scopes)
    return any(kind in ("system/Patient", "system/*") and acts not in _READING for kind, _, acts in scopes)


def _flags_of(source: Source, statements: Iterable[Protection]) -> dict[str, bool]:
    """Each source has flags of its own, so that it can end no other's."""

    def reason(mark: str) -> str:
        return {"file": BY_FILE + mark, "gateway": DELIVERED}.get(source.entrance, mark)

    return {reason(each.mark): each.restricts for each in statements}


def _key_of(subject: Subject) -> str:
    return (*subject.mrns, *subject.named)[0]


def _topic_of(statement: Statement) -> str:
    """Return the name under which the time of a statement is stored. A choice has its date in ``opt_out_rules``."""
    if isinstance(statement, Protection):
        return statement.mark
    return "" if isinstance(statement, SharingChoice | Merge) else statement.fact.removeprefix("end of ")


def _digest(statement: Statement) -> str:
    """Each message repeats the demographics with a new time, and each export the choices."""
    if isinstance(statement, SharingChoice):
        return digest_of(statement.choice)
    return digest_of_statement(_without_time(statement) if isinstance(statement, Name | Details) else statement)


def _without_time(statement: Statement) -> Statement:
    if isinstance(statement, Protection):
        return replace(statement, time_s=0, origin="")
    return statement if isinstance(statement, SharingChoice | Merge) else replace(statement, time_s=0)


def _in_file(choice: PrivacyChoice) -> PrivacyChoice:
    """Give a file's choice a source of its own. Its id may also be that of the EHR's Consent, or of another file's."""
    name = "_".join(choice.source.split())[:80]
    return dataclasses.replace(choice, source=f"{IN_FILE}{name}#{digest_of(choice)[:8]}")


def _described(known: Demographics, statements: Sequence[Name | Details | Death]) -> Demographics:
    """Return the demographics that some statements give. They have the known name, unless one states a name."""
    person = next((each.person for each in statements if isinstance(each, Name)), Demographics(*known.version))
    for each in statements:
        if isinstance(each, Death):
            person = replace(person, death=each.death)
        elif isinstance(each, Details):
            person = replace(person, **{part: getattr(each.person, part) for part in DETAILS})
    return person


def _part_of(person: Demographics, statement: Name | Details | Death) -> object:
    if isinstance(statement, Death):
        return person.day_of_death
    return [getattr(person, part) for part in DETAILS] if isinstance(statement, Details) else person.version
