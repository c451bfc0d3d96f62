"""Shows records: their public description, their holders, erasures, and the corrections that patients ask for."""

from collections.abc import Collection
from functools import partial
from itertools import islice

from caretrace.answers.record import (
    Correction,
    Erasure,
    HolderAnswer,
    Record,
)
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.erasure_certificate import Holder, HoldersEntry
from node.ledger.contracts.entries import RECORDS, latest_successor_or_self, member_and_predecessors
from node.ledger.contracts.record import (
    CORRECTION_COUNTS,
    CORRECTION_PLACES,
    CORRECTIONS,
    CorrectionRequestEntry,
    next_record_version,
)
from node.ledger.contracts.record_state import (
    ERASURE_COUNTS,
    VERSIONS_MAX,
    load_holders,
    load_pending_erasure_at,
    load_record_classification,
    load_versions,
    members_with_revoked_copy,
    serving_members,
)
from node.ledger.contracts.signers import is_removed
from node.ledger.views.index import LedgerIndex
from node.ledger.views.rendering import format_id, format_time_ms, format_time_s, numbered_page
from storage.ledger import Ledger


def show_record(state: StateReader, record: bytes, *, is_in_list: bool = False) -> Record | None:
    """Show the ledger's data about a record; None if there is none.

    In a list, only the newest version names more than 64 ``versions``. Otherwise lists would grow with their square.
    """
    entry = RECORDS.get(state, record)
    if entry is None:
        return None
    versions = load_versions(state, record)
    holders = load_holders(state, record, entry)
    place = versions.index(record)
    kinds = load_record_classification(state, record, entry)
    named = versions[:VERSIONS_MAX] if is_in_list and record != versions[-1] else versions
    keeping = (holder.member for holder in holders.holders if holder.destroyed_ms is None)
    return Record(
        record=format_id("record", record),
        patient=format_id("patient", entry.patient),
        custodian=entry.custodian,
        present_custodian=latest_successor_or_self(entry.custodian, state),
        servable=holders.requested_ms is None and bool(serving_members(state, holders)),
        category=entry.category,
        categories=list(kinds.categories),
        tags=[tag.hex() for tag in entry.tags],
        year=entry.year or None,
        years=[kinds.first_year or None, kinds.last_year or None] if kinds.first_year or kinds.last_year else None,
        commitment=entry.commitment.hex(),
        height=entry.height,
        time=format_time_ms(entry.time_ms),
        version=place + 1,
        amends=format_id("record", versions[place - 1]) if place else None,
        newest=format_id("record", versions[-1]),
        versions=[format_id("record", version) for version in named],
        holders=list(dict.fromkeys(latest_successor_or_self(name, state) for name in keeping)),
        taken_back=list(members_with_revoked_copy(state, record, holders)),
        erasure=_erasure_status(state, holders),
    )


def show_erasure(state: StateReader, record: bytes) -> Erasure | None:
    """Show each holder's answer to a request to erase a record; None if there is no such record.

    It is complete once all have answered: destroyed, or retained because of a law. ``missing`` are those who can still
    answer, ``never_answered`` those who were removed from the network before.
    """
    entry = RECORDS.get(state, record)
    if entry is None:
        return None
    holders = load_holders(state, record, entry)
    missing = [holder.member for holder in holders.holders if holder.is_missing]
    return Erasure(
        record=format_id("record", record),
        patient=format_id("patient", entry.patient),
        status=_erasure_status(state, holders) or "not-requested",
        requested=None if holders.requested_ms is None else format_time_ms(holders.requested_ms),
        transaction=None if holders.transaction is None else holders.transaction.hex(),
        holders=[_answer(state, each) for each in holders.holders],
        missing=[member for member in missing if not is_removed(member, state)],
        never_answered=[member for member in missing if is_removed(member, state)],
    )


def list_outstanding_erasures(state: StateReader, member: str, first: int, limit: int) -> list[Erasure]:
    """List the records that a member still has to erase, from an index on, also those that it must keep for a time."""
    places = (
        (number, name)
        for name in member_and_predecessors(member, state)
        for number in range(ERASURE_COUNTS.get(state, name))
    )
    listed = (
        show_erasure(state, load_pending_erasure_at(state, *place)) for place in islice(places, first, first + limit)
    )
    return [shown for shown in listed if shown is not None]


def _erasure_status(state: StateReader, holders: HoldersEntry) -> str | None:
    return holders.status([holder.member for holder in holders.holders if is_removed(holder.member, state)])


def _answer(state: StateReader, holder: Holder) -> HolderAnswer:
    if holder.destroyed_ms is not None:
        answer = "destroyed"
    elif holder.basis:
        answer = "retained"
    else:
        answer = None
    return HolderAnswer(
        member=holder.member,
        answer=answer,
        destroyed=None if holder.destroyed_ms is None else format_time_ms(holder.destroyed_ms),
        basis=holder.basis,
        until=None if holder.until_s is None else format_time_s(holder.until_s),
        transaction=None if holder.transaction is None else holder.transaction.hex(),
        present_member=latest_successor_or_self(holder.member, state),
    )


# --- Corrections ------------------------------------------------------------------------------------------------------


def show_newest_correction_request(state: StateReader, record: bytes) -> Correction | None:
    """Show the newest request to correct a record; None if there was none.

    Its status is ``open`` until the hospital has answered, then ``corrected`` or ``refused``.
    """
    entry = CORRECTIONS.get(state, record)
    return None if entry is None else _shown_correction(state, record, entry)


def _shown_correction(state: StateReader, record: bytes, entry: CorrectionRequestEntry) -> Correction:
    about = RECORDS.get(state, record)
    correction = next_record_version(state, record)
    assert about is not None, "a request is about a record that exists"
    if correction:
        status = "corrected"
    elif entry.refusal:
        status = "refused"
    else:
        status = "open"
    return Correction(
        record=format_id("record", record),
        status=status,
        patient=format_id("patient", about.patient),
        custodian=about.custodian,
        category=about.category,
        requested_by=format_id("patient", entry.delegate or about.patient),
        time=format_time_ms(entry.time_ms),
        transaction=entry.transaction.hex(),
        correction=format_id("record", correction),
        refused=None if entry.ended_ms is None else format_time_ms(entry.ended_ms),
        refusal=None if entry.refusal is None else entry.refusal.hex(),
    )


def list_requested_corrections(
    state: StateReader,
    subject: bytes,
    *,
    before: int | None,
    limit: int,
    is_open: bool,
    among: Collection[int] | None = None,
) -> tuple[list[Correction], int | None]:
    """List a patient's correction requests, or a custodian's by its organisation key, the newest record first.

    Returns them with the ``before`` of the next page, None after the last. ``is_open``: only those without an answer.
    ``among``: the numbers from ``list_uncorrected``.
    """
    tables = (CORRECTION_COUNTS, CORRECTION_PLACES)
    show = partial(show_newest_correction_request, state)
    return numbered_page(state, subject, tables, show, before=before, limit=limit, is_open=is_open, among=among)


def list_uncorrected(ledger: Ledger, subject: bytes) -> dict[int, bytes]:
    """Return the records with an open or a refused request, which may open again, by number. Call it in a thread."""

    def is_corrected(record: bytes) -> bool:
        return next_record_version(ledger.state, record) is not None

    tables = (CORRECTION_COUNTS, CORRECTION_PLACES)
    return LedgerIndex(ledger).list_unsettled("corrections", subject, tables, is_corrected)
