"""Stores a patient's choices about sharing that the EHR reports, and keeps her protection flags and tasks in step.

A *choice* is what one *source* says: a Consent, or a form in a CON segment. ``node.formats.fhir.privacy_choices``
defines its ``reading``. Each change writes four things under the patient's MRNs, in one transaction:

* her general refusals and permissions, of which ``opt_out_rules`` decides which hold;
* a flag in ``protections`` for each refusal that holds. Only these flags close her chart;
* a task in ``partial_refusals`` for each choice that the desk must read. Passing a choice with any reading but ``task``
  or ``undecided`` there ends its source's task;
* the form itself in ``kept_forms``, if its meaning is a guess or an answer.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

from msgspec import structs

from node.formats.fhir.privacy_choices import (
    TASK_READINGS,
    ChoiceOriginal,
    PrivacyChoice,
    Reading,
    opt_out_flags,
    read_again,
)
from node.hospital.member.threads import in_thread
from node.hospital.member.waves import WaveLock
from node.hospital.people.kept_forms import KeptFormStore
from node.hospital.people.opt_out_rules import (
    StoredChoice,
    agree_with_flags,
    apply_choices,
    choices_for_tasks,
    digest_of,
    refusals_in_force,
)
from node.hospital.people.partial_refusals import PartialRefusal, PartialRefusalStore
from node.hospital.people.protections import PatientProtections
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_MRN, Drop, Erase
from node.hospital.vault.tables import Table

FORMS_COUNTED_MAX = 200
_OTHER_FORMS = ("further forms",)


def _is_answered(choice: PrivacyChoice) -> bool:
    return any(each.answer for each in choice.asked)


class EhrOptOuts:
    """The opt-outs in one hospital's EHR.

    Attributes:
        arrivals: how often each form has come since the start, by its names, its value and its reading.
        recording: held while choices are applied, so that an answer comes either before or after.
    """

    def __init__(self, data_keys: DataKeyStore, protections: PatientProtections, wall_ms: Callable[[], int]) -> None:
        self._rows = _CHOICES.open(data_keys)
        self._protections = protections
        self._wall_ms = wall_ms
        self.recording = WaveLock()
        self.forms = protections.forms
        self.kept = KeptFormStore(data_keys)
        self.tasks = PartialRefusalStore(data_keys)
        self.arrivals = Counter[tuple[tuple[str, ...], str, Reading]]()

    async def record(self, mrns: Sequence[str], choices: Sequence[PrivacyChoice]) -> bool:
        """Apply what one message or one search says about the patient with these MRNs. Tell whether that is news."""
        self._count(choices)
        if not choices:
            return False
        async with self.recording:
            present = [*map(self._with_present_answers, choices)]
            if any(map(_is_answered, present)):
                present = await in_thread(self._without_decided, mrns, present, reads_only=True)
            return await self._apply(mrns, present)

    def _without_decided(self, mrns: Sequence[str], choices: Sequence[PrivacyChoice]) -> list[PrivacyChoice]:
        """An answer ends no decision of the desk, also not when the EHR repeats that form. This blocks.

        Without a date or a number, a form may be a new one. So it counts.
        """
        done = self.tasks.done_of(mrns)
        opened = self.sources_opened_by_desk(mrns) if done else set()
        forms = filter(None, (self.choice_of(task) for task in done if task.source in opened))
        decided = {(each.source, digest_of(each)) for each in forms if each.signature.strip()}
        return [each for each in choices if not (_is_answered(each) and (each.source, digest_of(each)) in decided)]

    def _with_present_answers(self, choice: PrivacyChoice) -> PrivacyChoice:
        """An answer may have come since the message was parsed."""
        if choice.original is None or (choice.asked and self.forms.still_says(choice.asked)):
            return choice
        present = self._read(choice.source, choice.original)
        return present if present and present.asked != choice.asked else choice

    def stored(self, mrns: Iterable[str]) -> list[StoredChoice]:
        """Return a patient's general refusals and permissions. This blocks."""
        rows = ((self._rows.get(mrn) or [], self._protections.opt_out_times(mrn)) for mrn in mrns)
        return [each for row, flagged_ms in rows for each in agree_with_flags(row, flagged_ms, self.forms)]

    def find_outdated(self) -> list[str]:
        """Return the MRNs with a task about a form, or with a kept form that has a new meaning. This blocks."""
        with_tasks = (task.mrn for task in self.tasks.waiting() if task.original)
        return [*dict.fromkeys((*with_tasks, *(form.mrn for form in self.kept.all() if form.is_outdated(self.forms))))]

    async def read_again(self, patients: Sequence[Sequence[str]]) -> None:
        """Apply today's settings and answers to these forms of some patients, by their MRNs, in one transaction."""

        def store() -> list[str]:
            with self._protections.transaction():
                return [mrn for mrns in patients if self._read_again(mrns) for mrn in mrns]

        async with self.recording:
            changed = await in_thread(store)
        if changed:
            await self._protections.announce(changed)

    def _read_again(self, mrns: Sequence[str]) -> bool:
        """Tell whether a flag has changed. This ends no opt-out, unless a setting names the very value."""
        tasks = [task for task in self.tasks.waiting_of(mrns) if task.original]
        decided = self.sources_opened_by_desk(mrns)
        kept = [form for mrn in mrns for form in self.kept.of(mrn) if form.source not in decided]
        sources = {task.source for task in tasks} | {form.source for form in kept if form.is_outdated(self.forms)}
        originals = [(task.source, task.original) for task in tasks if task.original]
        originals += [(form.source, form.original) for form in kept if form.source in sources]
        has_opted_out = bool(self._protections.opt_out_sources(mrns))
        choices = []
        for source, original in dict.fromkeys(originals):
            if choice := self._read(source, original):
                is_named = self.forms.meaning_of_value(choice.form, choice.value)
                would_open = has_opted_out and choice.reading in ("opt-in", "ended") and not is_named
                choices.append(replace(choice, reading="unknown") if would_open else choice)
        ignored = sources - {choice.source for choice in choices}
        self.kept.record(mrns, [PrivacyChoice(source=source, reading="ended") for source in ignored])
        for task in tasks:
            if task.source in ignored:
                self.tasks.remove(task)
        self._count(choices)
        change = partial(apply_choices, choices=choices, now_ms=self._wall_ms())
        return bool(choices) and self._store(mrns, choices, change)[0]

    def sources_opened_by_desk(self, mrns: Sequence[str]) -> set[str]:
        """Return the sources despite which the desk has let a patient share. This blocks."""
        ended = {each.source for mrn in mrns for each in self._rows.get(mrn) or () if each.is_ended_by_desk}
        waiting = {task.source for task in self.tasks.waiting_of(mrns)}
        done = {task.source for task in self.tasks.done_of(mrns)}
        return (ended | done) - waiting - self._protections.opt_out_sources(mrns).keys()

    async def confirm_opt_out(self, mrns: Sequence[str], task: PartialRefusal) -> None:
        """Store a task's choice as a general refusal, because the desk says that it is one."""
        choice = self.choice_of(task) or PrivacyChoice(source=task.source, reading="opt-out")
        async with self.recording:
            await self._apply(mrns, [replace(choice, reading="opt-out")])

    def choice_of(self, task: PartialRefusal) -> PrivacyChoice | None:
        """Return what a task's form means with today's settings, if it was kept."""
        return self._read(task.source, task.original) if task.original else None

    def _read(self, source: str, original: ChoiceOriginal) -> PrivacyChoice | None:
        choice = read_again(original, datetime.fromtimestamp(self._wall_ms() / 1000, UTC).date(), self.forms)
        return replace(choice, source=source) if choice else None

    async def _apply(self, mrns: Sequence[str], choices: Sequence[PrivacyChoice]) -> bool:
        return await self._change(mrns, choices, partial(apply_choices, choices=choices, now_ms=self._wall_ms()))

    async def end(self, mrns: Sequence[str], sources: Collection[str]) -> None:
        """End general refusals and their tasks for the desk. Only a new refusal closes the chart again."""

        def ended(stored: Sequence[StoredChoice]) -> list[StoredChoice]:
            now_ms = self._wall_ms()
            return [
                structs.replace(old, is_ended_by_desk=True, seen_ms=now_ms) if old.source in sources else old
                for old in stored
            ]

        await self._change(mrns, (), ended)

    def permission_sources(self, mrns: Iterable[str]) -> set[str]:
        """Return where the EHR has stated a patient's general permissions. This blocks."""
        return {choice.source for mrn in mrns for choice in self._rows.get(mrn) or () if not choice.is_refusal}

    def _count(self, choices: Iterable[PrivacyChoice]) -> None:
        for choice in choices:
            key = (choice.form, choice.value, choice.reading)
            if choice.form:
                has_room = key in self.arrivals or len(self.arrivals) < FORMS_COUNTED_MAX
                self.arrivals[key if has_room else (_OTHER_FORMS, "", choice.reading)] += 1

    async def _change(
        self,
        mrns: Sequence[str],
        choices: Sequence[PrivacyChoice],
        change: Callable[[Sequence[StoredChoice]], list[StoredChoice]],
    ) -> bool:
        has_changed_flags, is_news = await in_thread(self._store, mrns, choices, change)
        if has_changed_flags:
            await self._protections.announce(mrns)
        return is_news

    def _store(
        self,
        mrns: Sequence[str],
        choices: Sequence[PrivacyChoice],
        change: Callable[[Sequence[StoredChoice]], list[StoredChoice]],
    ) -> tuple[bool, bool]:
        """Tell whether a flag has changed, and whether anything is news. This blocks."""
        has_changed = is_news = False
        with self._protections.transaction():
            closing = self._protections.opt_out_sources(mrns)
            with_task = set[str]()
            self.kept.record(mrns, choices)
            for mrn in mrns:
                flagged_ms = self._protections.opt_out_times(mrn)
                before = self._rows.get(mrn) or []
                agreed = agree_with_flags(before, flagged_ms, self.forms)
                after = change(agreed)
                if {*after} != {*before}:
                    self._rows.put(mrn, after)
                    is_news = True
                has_changed |= self._protections.set_flags([mrn], self._changed_flags(agreed, after))
                # A source is one task: under the first MRN that it closes, or else under the first.
                elsewhere = with_task | (closing.keys() - flagged_ms.keys())
                tasks = [*choices_for_tasks(after, choices, flagged_ms, self.forms)]
                own = [replace(task, reading="ended") if task.source in elsewhere else task for task in tasks]
                is_news |= self.tasks.record(mrn, own)
                with_task.update(task.source for task in own if task.reading in TASK_READINGS)
        return has_changed, is_news

    def _changed_flags(self, before: Sequence[StoredChoice], after: Sequence[StoredChoice]) -> dict[str, bool]:
        old = {*refusals_in_force(before, self.forms)}
        new = {*refusals_in_force(after, self.forms)}
        ended = {refusal.source for refusal in old} - {refusal.source for refusal in new}
        changed = {refusal.source for refusal in old ^ new}
        begun = [
            PrivacyChoice(source=each.source, reading="opt-out", last_day=each.last_day)
            for each in new
            if each.source in changed
        ]
        return opt_out_flags(begun + [PrivacyChoice(source=source, reading="ended") for source in ended])


_CHOICES = Table(
    "choices",
    BY_MRN,
    list[StoredChoice],
    content="forms and dates of a patient's choices about sharing in the EHR",
    on_damage="rebuild",
    at_merger=Drop("the refusals in force are in `protected`"),
    at_forget=Erase(),
    after_restore="backup",
)
