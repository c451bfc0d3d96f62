"""Stores a patient's choices about sharing that the EHR reports, and keeps her protection flags and tasks in step.

A *choice* is what one *source* says: a Consent, or a form in a CON segment. ``node.formats.fhir.privacy_choices``
defines its ``reading``. Each change writes three things under the patient's MRNs, in one transaction:

* her general refusals and permissions, of which ``opt_out_rules`` decides which hold;
* a flag in ``protections`` for each refusal that holds. Only these flags close her chart;
* a task in ``partial_refusals`` for each choice that the desk must read. Passing a choice with any reading but ``task``
  or ``undecided`` there ends its source's task.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

from msgspec import structs

from node.formats.fhir.consent_forms import ConsentForms
from node.formats.fhir.privacy_choices import TASK_READINGS, PrivacyChoice, Reading, opt_out_flags, read_again
from node.hospital.member.threads import in_thread
from node.hospital.member.waves import WaveLock
from node.hospital.people.opt_out_rules import (
    StoredChoice,
    agree_with_flags,
    apply_choices,
    choices_for_tasks,
    refusals_in_force,
)
from node.hospital.people.partial_refusals import PartialRefusal, PartialRefusalStore
from node.hospital.people.protections import PatientProtections
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_MRN, Drop, Erase
from node.hospital.vault.tables import Table

FORMS_COUNTED_MAX = 200
_OTHER_FORMS = ("further forms",)


class EhrOptOuts:
    """The opt-outs in one hospital's EHR.

    Attributes:
        arrivals: how often each form has come since the start, by its names, its value and its reading.
    """

    def __init__(
        self, data_keys: DataKeyStore, protections: PatientProtections, forms: ConsentForms, wall_ms: Callable[[], int]
    ) -> None:
        self._rows = _CHOICES.open(data_keys)
        self._protections = protections
        self._wall_ms = wall_ms
        self._recording = WaveLock()
        self.forms = forms
        self.tasks = PartialRefusalStore(data_keys)
        self.arrivals = Counter[tuple[tuple[str, ...], str, Reading]]()

    async def record(self, mrns: Sequence[str], choices: Sequence[PrivacyChoice]) -> bool:
        """Apply what one message or one search says about the patient with these MRNs. Tell whether that is news."""
        self._count(choices)
        if not choices:
            return False
        async with self._recording:
            return await self._apply(mrns, choices)

    def stored(self, mrns: Iterable[str]) -> list[StoredChoice]:
        """Return a patient's general refusals and permissions. This blocks."""
        rows = ((self._rows.get(mrn) or [], self._protections.opt_out_times(mrn)) for mrn in mrns)
        return [each for row, flagged_ms in rows for each in agree_with_flags(row, flagged_ms, self.forms)]

    async def read_again(self, mrns: Sequence[str], task: PartialRefusal) -> None:
        """Apply today's settings to a task's choice. The task ends if they name its form or its value."""
        async with self._recording:
            if task not in await in_thread(self.tasks.waiting_of, [task.mrn], reads_only=True):
                return  # A newer message, or the desk, has decided meanwhile.
            if choice := self.choice_of(task):
                self._count([choice])
                await self._apply(mrns, [choice])
            else:
                await in_thread(self.tasks.remove, task)

    async def confirm_opt_out(self, mrns: Sequence[str], task: PartialRefusal) -> None:
        """Store a task's choice as a general refusal, because the desk says that it is one."""
        choice = self.choice_of(task) or PrivacyChoice(source=task.source, reading="opt-out")
        async with self._recording:
            await self._apply(mrns, [replace(choice, reading="opt-out", original=None)])

    def choice_of(self, task: PartialRefusal) -> PrivacyChoice | None:
        """Return what a task's form means with today's settings, if it was kept."""
        today = datetime.fromtimestamp(self._wall_ms() / 1000, UTC).date()
        choice = read_again(task.original, today, self.forms) if task.original else None
        return replace(choice, source=task.source) if choice else None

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

    def count_unknown_forms(self) -> int:
        """Count the forms that have come without a meaning that the node knows."""
        return len({form for form, _, reading in self.arrivals if reading in ("unknown", "undecided")})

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
        def store() -> tuple[bool, bool]:
            has_changed = is_news = False
            with self._protections.transaction():
                closing = self._protections.opt_out_sources(mrns)
                with_task = set[str]()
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

        has_changed_flags, is_news = await in_thread(store)
        if has_changed_flags:
            await self._protections.announce(mrns)
        return is_news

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
