"""Decides whether a medicine is current, by its list or stay. Absence from a list never invents a stop.

A medicine's *own* state comes from its status, intent and dates. A stop or a "do not give" is final. Otherwise its
context may override that state: first the end of its stay, then a later list that lacks it, then an admission list. A
*list* is a sender's list of medicines, of which conversion leaves the extensions ``LIST`` and ``OMITTED``. A *ward
order* is a medicine with the category ``inpatient``. A medicine on hold is ``CURRENT``, and also a *halt*.

``docs/rules/chart.md`` has the rules for readers. ``node/web/pages/summary/medicines.js`` must agree with this module.
"""

import re
from collections.abc import Hashable, Mapping, Sequence
from enum import Enum
from typing import NamedTuple

from node.formats.fhir.elements import values_at
from node.formats.fhir.extensions import DISCHARGED, LIST, OMITTED, STATUS_CHANGED
from node.formats.fhir.modifiers import unknown_modifiers
from node.formats.fhir.narrative_names import is_unnamed
from node.formats.summary.entries import Json, StatedDate, SummaryEntry, name_concept
from node.formats.summary.repeats import comparable, regimen_of
from node.formats.summary.single_doses import due_date_of, is_single_dose
from node.formats.summary.stays import stay_of
from node.formats.summary.substances import MedicineNames, substance_of
from node.summary_definition import (
    LOCAL_TIME_NOTE,
    PLANNED_STATUSES,
    PROPOSED_INTENTS,
    REPORT_DAY_NOTE,
    STOPPED_STATUSES,
    VISIT_CANCELLATION_NOTES,
    WARD_ORDER_DAYS,
)

_DAY_MS = 86_400_000


class MedicineState(Enum):
    """Each value is the remark of a row in that state."""

    CURRENT = "Current"
    FORBIDDEN = "Must not be given"
    SINGLE = "Ordered once"
    STOPPED = "Stopped"
    ENDED = "Ended"
    PLANNED = "Only planned or proposed"
    OMITTED = "No longer listed"
    REPLACED = "Replaced by a newer entry"
    ADMISSION = "Taken on admission"
    WARD = "Ordered or given in hospital"


class MedicationList(NamedTuple):
    """A sender's dated list, as the records that it states or omits describe it."""

    # ``current``, ``discharge``, ``admission``, ``administered`` or ``prescribed``: see ``conversion.cda``.
    kind: str
    date: StatedDate
    is_complete: bool
    sender: tuple[str, str]

    @property
    def name(self) -> str:
        """Such as "discharge list of 2026-12-27 (north)"."""
        return f"{'discharge list' if self.kind == 'discharge' else 'list'} of {self.date.day} ({self.sender[0]})"


def read_list(entry: SummaryEntry, url: str) -> MedicationList | None:
    """Return the list that first stated an entry (``LIST``), or that first lacked it (``OMITTED``)."""
    if (parts := entry.extension(url)) is None:
        return None
    kind = str(next(values_at(parts, "kind.valueCode"), ""))
    is_complete = url == OMITTED or True in values_at(parts, "complete.valueBoolean")
    return MedicationList(kind, StatedDate.read(parts, "date.valueDateTime"), is_complete, entry.sender)


class MedicineEntry:
    """An entry in the context of its list or stay.

    Attributes:
        stated: when it was last said to be so, by itself or by a list.
        since: when it began, unless a list has confirmed it later.
        products: its codes and its whole name.
        substances: its codes, and its name and ingredients without strength and salt.
        is_listed: a list has stated it, no later one lacks it, and it is neither over nor a ward order.
    """

    def __init__(
        self,
        entry: SummaryEntry,
        lists: Mapping[tuple[str, str], MedicationList],
        stays: Sequence[SummaryEntry],
        now_ms: int,
    ) -> None:
        self.entry = entry
        self._now_ms = now_ms
        self.status = str(entry.resource.get("status"))
        written = entry.texts("note.text").difference(VISIT_CANCELLATION_NOTES.values())
        notes = (each for each in sorted(written) if not re.match(LOCAL_TIME_NOTE, each))
        self.notes = [*notes, *map(name_concept, entry.objects("statusReason"))]

        dosages = entry.objects("dosageInstruction", "dosage")
        bounds: list[Json] = [next(values_at(each, "timing.repeat.boundsPeriod"), {}) for each in dosages]
        self.regimen = (*map(regimen_of, dosages), *(StatedDate.read(each, "end").day for each in bounds))
        self._periods = entry.objects("effectivePeriod") or bounds
        ends = (StatedDate.read(each, "end") for each in self._periods)
        self.end = max(ends, key=lambda each: each.last_ms, default=StatedDate())
        self.past_end = self.end if self.end.first_ms <= now_ms else StatedDate()

        self.first_list = read_list(entry, LIST)
        self.stated = StatedDate.read(entry.resource, "dateAsserted", "authoredOn", "effective[x]")
        self.since = StatedDate.read(entry.resource, "effective[x]", "authoredOn", "dateAsserted")
        if status_change := entry.extension(STATUS_CHANGED):
            self.stated = self.since = StatedDate.read(status_change, "date.valueDateTime")
        if self.first_list and not self.stated.text:
            self.stated = self.since = self.first_list.date

        self.is_inpatient = "inpatient" in entry.texts("category.coding.code")
        self.stay = stay_of(entry, self.since, stays) if self.is_inpatient and not entry.visit_cancellation else None
        self.state = self._find_state()
        is_open = self.state in (MedicineState.CURRENT, MedicineState.SINGLE, MedicineState.PLANNED)
        self.is_listed = bool(self.first_list) and not self.is_inpatient and is_open
        # A later complete list without it would have marked it as omitted. So the sender's newest list confirms it.
        if self.first_list and self.is_listed and self.state is MedicineState.CURRENT:
            newest = lists.get(entry.sender, self.first_list)
            self.stated = self.since = max(self.first_list.date, newest.date, key=lambda each: each.first_ms)

        names = {entry.title.lower()} - {entry.kind.lower()}
        codes = entry.specific_codes("medicationCodeableConcept.coding", "contained.code.coding")
        self.products = codes | names
        names |= {*map(name_concept, entry.objects("contained.ingredient.itemCodeableConcept"))}
        names |= entry.texts("contained.ingredient.itemReference.display")
        self.substances = codes | {*filter(None, map(substance_of, names))}
        displays = entry.texts("medicationCodeableConcept.coding.display", "contained.code.coding.display")
        self.names = MedicineNames(names | displays)

    def _find_state(self) -> MedicineState:
        state = self._find_own_state()
        if state in (MedicineState.FORBIDDEN, MedicineState.STOPPED):
            return state
        if self.is_inpatient and self._is_past_ward_order():
            return MedicineState.WARD
        if state not in (MedicineState.CURRENT, MedicineState.SINGLE):
            return state
        if (omission := self.entry.extension(OMITTED)) is not None:
            is_relisted = True in values_at(omission, "relisted.valueBoolean")
            return MedicineState.REPLACED if is_relisted else MedicineState.OMITTED
        return MedicineState.ADMISSION if self.first_list and self.first_list.kind == "admission" else state

    def _find_own_state(self) -> MedicineState:
        resource = self.entry.resource
        if self.status in STOPPED_STATUSES:
            return MedicineState.STOPPED
        if self.status == "completed":
            return MedicineState.STOPPED if resource.get("statusReason") else MedicineState.ENDED
        if resource.get("doNotPerform") is True:
            return MedicineState.FORBIDDEN
        # Systems write a medicine that the patient reports taking as a reported plan or proposal.
        is_reported = resource.get("reportedBoolean") is True or "reportedReference" in resource
        is_proposed = resource.get("intent") in PROPOSED_INTENTS and not is_reported
        if is_proposed or self.status in PLANNED_STATUSES:
            return MedicineState.PLANNED
        if is_single_dose(self.entry):
            return MedicineState.SINGLE
        return MedicineState.ENDED if self.end.last_ms < self._now_ms else MedicineState.CURRENT

    def _is_past_ward_order(self) -> bool:
        if self.entry.visit_cancellation:
            return True
        if self.entry.extension(DISCHARGED) is not None or (self.stay and self.stay.has_ended(self._now_ms)):
            return True
        if self.first_list and self.first_list.kind == "administered":
            return True
        is_old = self.since.last_ms < self._now_ms - WARD_ORDER_DAYS * _DAY_MS
        return is_old and not (self.stay and self.stay.goes_on)

    @property
    def is_halt(self) -> bool:
        """Whether it speaks against taking its medicine."""
        if self.state in (MedicineState.FORBIDDEN, MedicineState.STOPPED):
            return True
        # Some systems call every ended order completed, and give the reason in a note.
        has_reason = self.status == "completed" and bool(self.notes)
        return self.state is not MedicineState.WARD and (self.status == "on-hold" or has_reason)

    @property
    def is_routine_ward_stop(self) -> bool:
        """Whether a ward has stopped its order without a reason, as wards do at each discharge."""
        has_reason = any(not re.match(REPORT_DAY_NOTE, note) for note in self.notes)
        return self.is_inpatient and self.status in STOPPED_STATUSES and not has_reason

    @property
    def stopped_by(self) -> StatedDate:
        """The latest day on which it can have been stopped. The day of its order says nothing about that."""
        return self.past_end if self.past_end.text else StatedDate.read(self.entry.resource, "meta.lastUpdated")

    @property
    def row_date(self) -> StatedDate:
        """A single dose is dated by when it was due."""
        return due_date_of(self.entry) if self.state is MedicineState.SINGLE else self.stated

    def is_on(self, medication_list: MedicationList) -> bool:
        """Tell whether its sender has listed it ever since a list."""
        is_newer = self.first_list and medication_list.date.is_before(self.first_list.date)
        return self.is_listed and self.entry.sender == medication_list.sender and not is_newer

    def was_listed_since(self, medication_list: MedicationList) -> bool:
        """Tell whether a list, or a later one of its sender, had it among the medicines to take."""
        if self.entry.sender != medication_list.sender or not self.first_list or self.is_inpatient:
            return False
        omission = read_list(self.entry, OMITTED)
        return self.is_listed or medication_list.date.is_before(omission.date if omission else self.end)

    @property
    def content(self) -> Hashable:
        """What the entries of one row have in common."""
        resource = self.entry.resource
        # Its id keeps any other entry in a row of its own.
        if (
            self.state not in (MedicineState.CURRENT, MedicineState.FORBIDDEN)
            or not self.products
            or is_unnamed(resource)
        ):
            return str(resource["id"])
        has_begun = all(StatedDate.read(each, "start").first_ms <= self._now_ms for each in self._periods)
        periods = self.end.text if has_begun and len(self._periods) <= 1 else comparable(self._periods)
        names = {each.lower() for each in self.entry.texts("medicationCodeableConcept.coding.display")}
        others = [self.is_inpatient, self.state, self.status, unknown_modifiers(resource)]
        others.append(self.entry.visit_cancellation)
        product = self.entry.objects("contained.form", "contained.ingredient")
        return (
            frozenset({self.entry.title.lower(), *names}),
            self.regimen,
            comparable([periods, others, self.notes, product]),
        )
