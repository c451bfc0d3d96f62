"""Lists a patient's records with the gaps in the list, and waits for hospitals that are copying from their EHRs.

A *gap* says what a list may lack, and why. ``caretrace.answers.gaps`` has the message for each cause.
"""

import time
from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

import msgspec

from caretrace.answers.gaps import EhrCopy, RecordGap
from caretrace.answers.limits import LimitedChart
from caretrace.answers.record import Record, RecordPage
from caretrace.client.http import Json, split_off_raw_list
from caretrace.client.lookup import fetch_all_pages
from caretrace.client.session import Session
from caretrace.operations.record import LIST_RECORDS

POLL_S = 0.25
_ARRIVING = ("copying", "outdated")
"""The causes of gaps that a hospital is closing now."""


class RecordList(list[Record]):
    """A patient's records, the newest first.

    Attributes:
        incomplete: the gaps in the list. It is empty if the list is complete.
        ehr_copies: when the hospitals that copy from an EHR last asked it.
        withheld: some records may be hidden from the delegate or guardian who asks.
        known_until: the node may lack changes after this time. None if it is up to date, as far as it knows.
    """

    def __init__(
        self,
        records: Iterable[Record],
        incomplete: list[RecordGap],
        ehr_copies: list[EhrCopy],
        withheld: bool = False,
        known_until: datetime | None = None,
    ) -> None:
        super().__init__(records)
        self.incomplete = incomplete
        self.ehr_copies = ehr_copies
        self.withheld = withheld
        self.known_until = known_until


class RecordListing(NamedTuple):
    """A node's list of records. ``is_withheld``: the patient hides some from the delegate who asks."""

    records: list[Json]
    gaps: list[RecordGap]
    ehr_copies: list[EhrCopy]
    is_withheld: bool
    limits: tuple[LimitedChart, ...] = ()

    def notes(self) -> list[str]:
        """Return a message for each gap in the list."""
        return ["Some records may be hidden from you."] * self.is_withheld + format_gap_warnings(self.gaps)


def format_gap_warnings(gaps: Iterable[RecordGap]) -> list[str]:
    """Return a sentence for each gap."""
    return [f"The list is incomplete: {each.words()}." for each in gaps]


def gap_json_fields(gaps: list[RecordGap], ehr_copies: list[EhrCopy], *, is_withheld: bool) -> Json:
    """Return the fields of a command's JSON that say what it lacks. Like the node, leave out empty ones."""
    fields = {"incomplete": gaps, "ehr_copies": ehr_copies, "withheld": is_withheld}
    return {name: msgspec.to_builtins(each) for name, each in fields.items() if each}


def has_transient_gap(gaps: Iterable[RecordGap]) -> bool:
    """Return whether any gap is temporary, so that a retry may get more records."""
    return any(each.cause in (*_ARRIVING, "unreachable") for each in gaps)


def list_records(session: Session, patient: str, **query: object) -> RecordListing:
    """Return all records of a DID. ``query`` has more arguments of the route."""
    fields = fetch_all_pages(session, LIST_RECORDS.path(), "records", "before", patient=patient, **query)
    page, records = split_off_raw_list(fields, RecordPage, "records")
    return RecordListing(
        records, page.incomplete or [], page.ehr_copies or [], bool(page.withheld), page.limited_access or ()
    )


def wait_for_ehr_sync(session: Session, patient: str, **query: object) -> list[RecordGap]:
    """Begin an export: wait while hospitals copy the chart from their EHRs. Return what is still missing.

    The waiting ends if no further type arrives within the session's timeout.
    """
    asked = {"patient": patient, "limit": 1, **query}
    gaps = _gaps(session, export="true", **asked)
    seen = set[bytes]()
    deadline = time.monotonic()
    while arriving := [(each.member, each.types) for each in gaps if each.cause in _ARRIVING]:
        if (state := msgspec.json.encode(arriving)) not in seen:
            if not seen:
                session.feedback.note("waiting for hospitals that copy records from their own systems")
            seen.add(state)
            deadline = time.monotonic() + session.timeout_s
        elif time.monotonic() > deadline:
            break
        time.sleep(POLL_S)
        gaps = _gaps(session, **asked)
    return gaps


def _gaps(session: Session, **query: object) -> list[RecordGap]:
    return session.node.get(LIST_RECORDS.path(), RecordPage, **query).incomplete or []
