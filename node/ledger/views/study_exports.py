"""Finds a study's exports on the ledger, for the reports that must count every exported patient.

An export is a researcher's *request*, and then one *entry* for each participant, which the patient's hospital writes.
Custodians serve a patient for 24 hours after her entry. So an entry can also stand for a later time:

* Hospitals up to release 0.12.1 kept an entry that was under 12 hours old, and wrote none for a new request. The ledger
  does not say which release a hospital ran. So a request has *possibly* exported each patient who has such an entry,
  has no new one, and had not left.
* Chunks follow their entry. Custodians log those that come later than ``ENTRY_LASTS_MS``, so a report that begins
  within that time counts the patient as possibly exported.

Example: Pia has an entry at 9:00. After a request at 14:00 she has none. A report from noon on lists her as possible.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from caretrace.answers.study import ExportPage, ListedExport
from caretrace.keys.did import encode_did
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.study import EXPORT_PAGE, CohortPulled
from caretrace.protocol.transaction import decode_transaction
from node.ledger.contracts.entries import STUDIES, former_hospitals, is_member_or_successor
from node.ledger.contracts.study_export import EXPORT_VALID_MS, REQUEST_VALID_MS, participant_since_ms
from node.ledger.views.rendering import format_time_ms
from node.ledger.views.study_withdrawals import choices_changed_ms
from node.ledger.views.trail import LedgerReader, LedgerViewer, trail_outcomes

ENTRY_LASTS_MS = 15 * 60 * 1000
"""How long after its entry a chunk needs no entry in the custodian's access log."""
KEPT_ENTRY_MS = 12 * 3600 * 1000
"""Hospitals up to release 0.12.1 wrote no entry for a patient who had one of this age or less."""
PAGE_PATIENTS = 20_000
"""A page of exports ends with the one that reaches this many patients."""


@dataclass(kw_only=True)
class LedgerExport:
    """A researcher's request, and whom it has exported.

    Attributes:
        entries: the time of each patient's entry for this request.
        possible: the patients who have only an earlier entry, with its time.
    """

    request: CohortPulled
    time_ms: int
    transaction: bytes
    entries: dict[bytes, int] = field(default_factory=dict)
    possible: dict[bytes, int] = field(default_factory=dict)


class ExportedInPeriod(NamedTuple):
    """Whom a period's exports have reached, beyond the entries that the period has.

    Attributes:
        possible: each possible export of a patient, with its time.
        fetchable: the patients whose records a study could still fetch. Only their custodians' logs tell if it has.
    """

    possible: list[tuple[bytes, int]]
    fetchable: set[bytes]


def list_exports(
    ledger: LedgerReader, subject: bytes, head_height: int, from_ms: int, until_ms: int | None
) -> Iterator[LedgerExport]:
    """Yield the exports of a study or a researcher whose chunks may have been fetched between two times, inclusive.

    Each study's oldest export comes first. These begin up to a day before the period.

    Raises:
        HistoryIncompleteError: this node lacks blocks of the period. It may lack those of the day before.
    """
    if ledger.history_from > 1 and from_ms <= ledger.header(ledger.history_from).time_ms:
        ledger.check_history()
    since_ms = from_ms - EXPORT_VALID_MS - REQUEST_VALID_MS
    # Entries follow their request, so read on beyond the period.
    end_ms = None if until_ms is None else until_ms + REQUEST_VALID_MS
    newest = dict[bytes, LedgerExport]()
    last_entries = dict[tuple[bytes, int], dict[bytes, int]]()
    for time_ms, event, transaction in _pulls(ledger, subject, head_height, since_ms, end_ms):
        last = last_entries.setdefault((event.study, event.version), {})
        if event.is_export:
            (patient,) = event.patients
            last[patient] = time_ms
            if export := newest.get(event.study):
                export.entries[patient] = time_ms
                export.possible.pop(patient, None)
        elif event.page == EXPORT_PAGE:
            if export := newest.pop(event.study, None):
                yield _without_leavers(ledger.state, export)
            if until_ms is None or time_ms <= until_ms:
                kept_from_ms = time_ms // 1000 * 1000 - KEPT_ENTRY_MS
                kept = {patient: entry_ms for patient, entry_ms in last.items() if entry_ms >= kept_from_ms}
                newest[event.study] = LedgerExport(
                    request=event, time_ms=time_ms, transaction=transaction, possible=kept
                )
    yield from (_without_leavers(ledger.state, export) for export in newest.values())


def _without_leavers(state: StateReader, export: LedgerExport) -> LedgerExport:
    """Drop the possible patients whose choices had ended their entry before the request. In doubt, a patient stays."""
    study_id = export.request.study
    study = STUDIES.get(state, study_id)
    assert study is not None, "the ledger has accepted the request"
    for patient, entry_ms in list(export.possible.items()):
        if entry_ms < choices_changed_ms(state, study_id, patient) <= export.time_ms:
            joined_ms = participant_since_ms(state, study_id, study, patient, export.time_ms // 1000)
            if joined_ms is None or joined_ms > entry_ms:
                del export.possible[patient]
    return export


def find_possible_exports_of(
    ledger: LedgerReader, patient: bytes, head_height: int, from_ms: int, until_ms: int | None
) -> list[int]:
    """Return when a patient was possibly exported between two times, inclusive, by an entry from before them."""
    last_ms = from_ms + KEPT_ENTRY_MS if until_ms is None else min(until_ms, from_ms + KEPT_ENTRY_MS)
    earlier = _pulls(ledger, patient, head_height, from_ms - KEPT_ENTRY_MS - 1000, from_ms - 1)
    entries = [(time_ms, event.study) for time_ms, event, _ in earlier if event.is_export]
    studies = {study for _, study in entries}
    exports = (each for study in studies for each in list_exports(ledger, study, head_height, from_ms, last_ms))
    times = (each.time_ms for each in exports if patient in each.possible and each.possible[patient] < from_ms)
    found = {time_ms for time_ms in times if time_ms >= from_ms}
    if any(time_ms + ENTRY_LASTS_MS >= from_ms for time_ms, _ in entries):
        found.add(from_ms)
    return sorted(found)


def _pulls(
    ledger: LedgerReader, subject: bytes, head_height: int, from_ms: int, until_ms: int | None
) -> Iterator[tuple[int, CohortPulled, bytes]]:
    """Yield time, event and transaction of each pull, as far as this node has its block."""
    after = ledger.history_from + 1 if ledger.history_from > 1 else 0
    found = trail_outcomes(ledger, subject, head_height, from_ms=max(0, from_ms), until_ms=until_ms, after=after)
    for _, _, time_ms, outcome in found:
        event = outcome.events[0]
        if outcome.code == "ok" and isinstance(event, CohortPulled):
            yield time_ms, event, outcome.id


def may_have_exported(ledger: LedgerReader, study: bytes, patient: bytes, member: str) -> bool:
    """Tell whether an exported patient had an entry from a member. Only its entries are for its pseudonym of her."""
    if not former_hospitals(ledger.state, patient) or ledger.history_from > 1:
        return True
    for height, index in ledger.trail(patient):
        event = ledger.outcome(height, index).events[0]
        if isinstance(event, CohortPulled) and event.is_export and event.study == study:
            payer = decode_transaction(ledger.block(height).envelopes[index]).body.payer
            if is_member_or_successor(member, payer, ledger.state):
                return True
    return False


def show_exports(
    viewer: LedgerViewer | None,
    ledger: LedgerReader,
    study: bytes,
    head_height: int,
    from_ms: int,
    until_ms: int | None,
    after_ms: int,
) -> ExportPage:
    """Show the next exports of a period, also one whose entries stand for its beginning.

    Another hospital than the leader's sees only its own patients.
    """
    page = ExportPage(exports=[], next=None)
    patients = 0
    last_ms = after_ms
    for export in list_exports(ledger, study, head_height, max(from_ms, after_ms), until_ms):
        if export.time_ms <= after_ms or max([export.time_ms, *export.entries.values()]) + ENTRY_LASTS_MS < from_ms:
            continue
        if patients >= PAGE_PATIENTS and export.time_ms > last_ms:
            page.next = last_ms
            break
        if shown := _show_export(viewer, ledger.state, export):
            page.exports.append(shown)
            patients += 1 + len(shown.patients) + len(shown.possible)
            last_ms = export.time_ms
    return page


def _show_export(viewer: LedgerViewer | None, state: StateReader, export: LedgerExport) -> ListedExport | None:
    request = export.request
    if viewer and (
        is_member_or_successor(viewer.member, request.member, state) or viewer.sees(state, "person", request.researcher)
    ):
        viewer = None

    def visible(patients: Iterable[bytes]) -> list[str]:
        return [encode_did(each) for each in patients if viewer is None or viewer.sees(state, "person", each)]

    shown = ListedExport(
        time=format_time_ms(export.time_ms),
        transaction=export.transaction.hex(),
        version=request.version,
        actor=encode_did(request.researcher),
        member=request.member,
        patients=visible(export.entries),
        possible=visible(export.possible),
    )
    return shown if viewer is None or shown.patients or shown.possible else None


def find_exported_in_period(
    ledger: LedgerReader, researcher: bytes, head_height: int, from_ms: int, until_ms: int | None
) -> ExportedInPeriod:
    """Return whom a researcher may have exported between two times, inclusive, without an entry at that time."""
    possible = list[tuple[bytes, int]]()
    just_before = set[bytes]()
    listed = set[bytes]()
    fetchable = set[bytes]()
    for export in list_exports(ledger, researcher, head_height, from_ms, until_ms):
        if export.request.researcher != researcher:
            continue
        times = dict.fromkeys(export.possible, export.time_ms) | export.entries
        for patient, time_ms in times.items():
            if until_ms is not None and time_ms > until_ms:
                continue
            if time_ms >= from_ms:
                listed.add(patient)
                possible += [(patient, time_ms)] if patient in export.possible else []
            elif time_ms + ENTRY_LASTS_MS >= from_ms:
                just_before.add(patient)
            elif time_ms + EXPORT_VALID_MS >= from_ms:
                fetchable.add(patient)
    possible += [(patient, from_ms) for patient in sorted(just_before - listed)]
    return ExportedInPeriod(possible, fetchable - just_before - listed)
