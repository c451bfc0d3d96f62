"""Decides which medicines are current, by their lists and stays. Absence from a list never invents a stop."""

import re
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import NamedTuple

from node.formats.fhir.elements import values_at
from node.formats.fhir.extensions import LIST, OMITTED
from node.formats.summary.entries import Json, StatedDate, SummaryEntry, SummaryRow
from node.formats.summary.repeats import comparable, regimen_of
from node.formats.summary.single_doses import is_past_single_dose
from node.summary_definition import (
    ONGOING_STAY_STATUSES,
    PLANNED_STATUSES,
    PROPOSED_INTENTS,
    STOPPED_STATUSES,
    WARD_ORDER_DAYS,
)

_DAY_MS = 86_400_000
_FROM_STRENGTH = re.compile(r"\s\d.*")
_UNLISTED = "Not on the"
_PLANNED = "Only planned or proposed"


class _List(NamedTuple):
    kind: str
    date: StatedDate
    is_complete: bool
    sender: tuple[str, str]

    @property
    def name(self) -> str:
        return f"{'discharge list' if self.kind == 'discharge' else 'list'} of {self.date.day} ({self.sender[0]})"


def _read_list(entry: SummaryEntry, url: str) -> _List | None:
    if (parts := entry.extension(url)) is None:
        return None
    kind = str(next(values_at(parts, "kind.valueCode"), ""))
    is_complete = url == OMITTED or True in values_at(parts, "complete.valueBoolean")
    return _List(kind, StatedDate.read(parts, "date.valueDateTime"), is_complete, entry.sender)


class _Medicine:
    """An entry in the context of its list or stay. Its ``date`` is that of the last list that has confirmed it."""

    def __init__(
        self, entry: SummaryEntry, lists: Mapping[tuple[str, str], _List], stays: Sequence[SummaryEntry], now_ms: int
    ) -> None:
        self.entry = entry
        self._now_ms = now_ms
        dosages = entry.objects("dosageInstruction", "dosage")
        self.regimen = tuple(map(regimen_of, dosages))
        bounds: list[Json] = [next(values_at(each, "timing.repeat.boundsPeriod"), {}) for each in dosages]
        self._periods = entry.objects("effectivePeriod") or bounds
        ends = (StatedDate.read(each, "end") for each in self._periods)
        self.end = max(ends, key=lambda each: each.last_ms, default=StatedDate())
        self.first_list = _read_list(entry, LIST)
        self.is_inpatient = "inpatient" in entry.texts("category.coding.code")
        self.is_forbidden = entry.resource.get("doNotPerform") is True
        self.is_stopped = not entry.texts("status").isdisjoint(STOPPED_STATUSES)
        self.why_not_current = "" if self.is_forbidden else self._why_not_current(stays)
        self.date = StatedDate.read(entry.resource, "dateAsserted", "authoredOn", "effective[x]")
        self.is_listed = bool(self.first_list) and not self.is_inpatient and self.why_not_current in ("", _PLANNED)
        if self.first_list and self.is_listed:
            newest = lists.get(entry.sender, self.first_list)
            self.date = max(self.first_list.date, newest.date, key=lambda each: each.first_ms)
        codings = entry.objects("medicationCodeableConcept.coding", "contained.code.coding")
        codes = {f"{each.get('system')}|{each['code']}" for each in codings if "code" in each}
        self.products = {each for each in codes if "NullFlavor" not in each and "data-absent-reason" not in each}
        self.products |= {entry.title.lower()} - {entry.kind.lower()}

    def _why_not_current(self, stays: Sequence[SummaryEntry]) -> str:
        resource = self.entry.resource
        if self.is_stopped:
            return "Stopped"
        if self.is_inpatient and (reason := self._why_past_ward_order(stays)):
            return reason
        if resource.get("status") == "completed" or self.end.last_ms < self._now_ms:
            return "Ended"
        # US Core writes a medicine that the patient reports taking as a reported plan.
        is_reported = resource.get("reportedBoolean") is True or "reportedReference" in resource
        is_proposed = resource.get("intent") in PROPOSED_INTENTS and not (resource["intent"] == "plan" and is_reported)
        if is_proposed or resource.get("status") in PLANNED_STATUSES:
            return _PLANNED
        if self.entry.extension(OMITTED) is not None:
            return "No longer listed"
        if is_past_single_dose(self.entry, self._now_ms):
            return "A single dose that was due earlier"
        return "Taken on admission" if self.first_list and self.first_list.kind == "admission" else ""

    def _why_past_ward_order(self, stays: Sequence[SummaryEntry]) -> str:
        entry = self.entry
        stay = next(filter(entry.names_stay, stays), None) or next(filter(self._is_during, stays), None)
        if stay and stay.has_ended(self._now_ms):
            return f"During the stay of {stay.date.day or '…'} to {_end_of(stay).day or '…'}"
        is_stale = not (stay and _goes_on(stay)) and entry.date.last_ms < self._now_ms - WARD_ORDER_DAYS * _DAY_MS
        is_administered = self.first_list and self.first_list.kind == "administered"
        return "Ordered or given in hospital" if is_stale or is_administered else ""

    def _is_during(self, stay: SummaryEntry) -> bool:
        date = self.entry.date
        end = _end_of(stay)
        is_dated = bool(date.text and stay.date.text and (end.text or _goes_on(stay)))
        is_outside = date.is_before(stay.date) or end.is_before(date)
        return stay.hospital == self.entry.hospital and is_dated and not is_outside

    @property
    def content(self) -> Hashable:
        """What the entries of one row have in common."""
        resource = self.entry.resource
        if self.why_not_current or not self.products:
            return str(resource["id"])
        has_begun = all(StatedDate.read(each, "start").first_ms <= self._now_ms for each in self._periods)
        periods = self.end.text if has_begun and len(self._periods) <= 1 else comparable(self._periods)
        names = {each.lower() for each in self.entry.texts("medicationCodeableConcept.coding.display")}
        others = [resource.get(name) for name in ("status", "modifierExtension")]
        notes = sorted(each for each in self.entry.texts("note.text") if not each.endswith("gave no time zone."))
        product = self.entry.objects("contained.form", "contained.ingredient")
        return (
            frozenset({self.entry.title.lower(), *names}),
            self.regimen,
            comparable([periods, self.is_inpatient, self.is_forbidden, others, notes, product]),
        )


def _end_of(stay: SummaryEntry) -> StatedDate:
    return StatedDate.read(stay.resource, "period.end")


def _goes_on(stay: SummaryEntry) -> bool:
    return stay.resource.get("status") in ONGOING_STAY_STATUSES


def build_medicine_rows(
    entries: Sequence[SummaryEntry], chart: Sequence[SummaryEntry], now_ms: int, *, is_partial: bool
) -> list[SummaryRow]:
    """Return a row for each medicine and dose. ``chart`` has the stays and the narratives.

    If some medicines could not be read (``is_partial``), no list is said to lack one.
    """
    stating = (*entries, *(each for each in chart if each.excerpt == "medicines"))
    marks = filter(None, (_read_list(each, url) for each in stating for url in (LIST, OMITTED)))
    complete = [each for each in marks if each.is_complete and each.date.text]
    lists = {each.sender: each for each in sorted(complete, key=lambda each: (each.date.first_ms, each.kind))}
    stays = sorted((each for each in chart if each.is_stay), key=lambda each: -each.date.first_ms)
    medicines = [_Medicine(each, lists, stays, now_ms) for each in entries]
    by_content = defaultdict[Hashable, list[_Medicine]](list)
    by_product = defaultdict[str, list[_Medicine]](list)
    for medicine in sorted(medicines, key=lambda each: -each.date.first_ms):
        by_content[medicine.content].append(medicine)
        for product in medicine.products:
            by_product[product].append(medicine)

    rows = []
    for same in by_content.values():
        newest = same[0]
        row = SummaryRow([each.entry for each in same], is_current=not newest.why_not_current, date=newest.date.text)
        if newest.why_not_current:
            row.remarks = [newest.why_not_current]
        elif not newest.is_forbidden:
            related = [each for product in sorted(newest.products) for each in by_product[product]]
            related = [each for each in related if not _is_restarted(each, same)]
            row.remarks = [*dict.fromkeys(_doubts(newest, related, [] if is_partial else [*lists.values()]))]
        rows.append(row)
    _mark_other_strengths(rows)
    return sorted(rows, key=lambda row: (bool(row.remarks), row.entries[0].title.lower()))


def _is_restarted(stop: _Medicine, current: Sequence[_Medicine]) -> bool:
    """Tell whether a hospital has a later current entry than its own stop, for which it gave no reason."""
    later = {each.entry.hospital for each in current if stop.date.is_before(each.date)}
    return stop.is_stopped and stop.entry.hospital in later and not stop.entry.texts("statusReason", "note")


def _mark_other_strengths(rows: Sequence[SummaryRow]) -> None:
    """Let current medicines name each other if their names agree up to the strength.

    One that a newer list lacks casts no doubt on the others, but names them: the list may only spell it differently.
    """
    by_substance = defaultdict[str, list[SummaryRow]](list)
    for row in rows:
        entry = row.entries[0]
        if row.is_current and not entry.resource.get("doNotPerform"):
            by_substance[_FROM_STRENGTH.sub("", entry.title.lower())].append(row)
    for same in by_substance.values():
        listed = (row for row in same if not any(each.startswith(_UNLISTED) for each in row.remarks))
        titles = sorted({row.entries[0].title.lower() for row in listed})
        for row in same:
            row.remarks += [f"Also current: {each}" for each in titles if each != row.entries[0].title.lower()]


def _doubts(medicine: _Medicine, same_product: Sequence[_Medicine], lists: Sequence[_List]) -> Iterator[str]:
    """Yield what speaks against a current medicine."""
    if medicine.is_inpatient:
        yield "Ward order"
    elif medicine.products:
        listing = {each.entry.sender for each in same_product if each.is_listed}
        newer = (each for each in lists if medicine.date.is_before(each.date))
        # An exclusion may hide it from that list. The words are the same without one, or they would reveal it.
        yield from (f"{_UNLISTED} {each.name}, as far as it is shared" for each in newer if each.sender not in listing)
    for other in same_product:
        hospital = other.entry.hospital
        is_elsewhere = hospital != medicine.entry.hospital
        is_after_list = medicine.first_list and not other.first_list and not other.date.is_before(medicine.date)
        if other.is_forbidden:
            yield f"Must not be given, according to {hospital}"
        elif not other.why_not_current:
            if other.regimen != medicine.regimen:
                yield f"Also current in another dose ({hospital})"
        elif other.is_stopped and (is_elsewhere or is_after_list or medicine.date.is_before(other.date)):
            yield f"Stopped at {hospital}"
        elif is_elsewhere and not other.is_inpatient and medicine.date.is_before(other.end):
            yield f"Ended {other.end.day} at {hospital}"
