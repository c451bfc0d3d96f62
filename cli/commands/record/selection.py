"""Finds the records that a reader means by a patient and some categories, and says what the choice lacks."""

from dataclasses import dataclass

from caretrace.answers.limits import LimitedChart
from caretrace.answers.record import Record
from caretrace.client.access_limits import describe_limits
from caretrace.client.errors import CareTraceError
from caretrace.client.http import convert_response
from caretrace.client.lookup import fetch_person
from caretrace.client.matched_charts import list_matched_charts
from caretrace.client.own_charts import list_with_activated
from caretrace.client.record_lists import (
    RecordListing,
    list_records,
    wait_for_ehr_sync,
)
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did
from caretrace.protocol.codes import CLAIM_PURPOSE, EMERGENCY_CATEGORIES
from caretrace.text import printable
from cli.access_log import build_listing_auth_query

FOR_ANOTHER = "You act for the patient, so this list may be incomplete."
"""It does not depend on whether anything is hidden, because that would tell them so."""


@dataclass(frozen=True)
class RecordSelection:
    """The current records of a patient in some categories, or in all.

    Attributes:
        charts: the records by the DID of their chart. Charts without any are left out.
        listed: the gaps and limits of all charts together.
        not_granted: the named categories of which the reader was granted nothing.
        refused: the charts of which the ledger permits none of these records. Reading one tells the reader why.
        is_for_another: the reader is a delegate or a guardian.
    """

    categories: set[str]
    charts: dict[str, list[Record]]
    listed: RecordListing
    not_granted: list[str]
    refused: set[str]
    is_for_another: bool = False

    def describe_limits(self) -> str:
        """Say what the reader's grants cover, if that is less than was asked for."""
        # With genetics, each usual consent would have the note.
        return describe_limits(self.listed.limits, self.categories or {*EMERGENCY_CATEGORIES}, has_matches=False)

    def notes(self) -> list[str]:
        """Return a sentence for each reason why the patient may have more such records."""
        refused = f"You have no permission for: {', '.join(self.not_granted)}." if self.not_granted else ""
        # Hospitals name their matches to no operator of another. So the chart that one knows may be among these.
        unsure = [gap for gap in self.listed.gaps if gap.cause == "linked" and len(self.charts) > 1]
        members = ", ".join(dict.fromkeys(gap.member for gap in unsure))
        further = members and f"{len(self.charts)} charts are included. The patient may have more, known to: {members}."
        rest = self.listed._replace(gaps=[gap for gap in self.listed.gaps if gap not in unsure])
        for_another = FOR_ANOTHER if self.is_for_another else ""
        notes = (refused, self.describe_limits(), *rest.notes(), further, for_another)
        return [printable(note) for note in notes if note]

    @property
    def refusal(self) -> str:
        """The code with which a part of the request is refused without a read; empty if none is."""
        for gap in self.listed.gaps:
            # These two causes of a gap are also error codes, with "record." before them.
            if gap.cause in ("not_released", "in_doubt"):
                return f"record.{gap.cause}"
        return "consent.denied" if self.not_granted else ""

    def empty_error(self) -> CareTraceError:
        """Return the error for a selection without records."""
        message = "there is no such record of this patient that can be read"
        return CareTraceError(self.refusal or "record.not_found", message, hint="\n".join(self.notes()))


def select_records(session: Session, key: Key, patient: str, categories: set[str], purpose: str) -> RecordSelection:
    """List what the owner of ``key`` may read of a patient. Clinicians also get the matched charts."""
    lister = _ChartLister(session, key, categories, purpose)
    listings = lister.list_charts(patient)
    charts = {did: records for did, each in listings.items() if (records := _current_records(each, categories))}
    limits = tuple(limit for each in listings.values() for limit in each.limits)
    listed = RecordListing(
        [],
        [gap for each in listings.values() for gap in each.gaps],
        [copy for each in listings.values() for copy in each.ehr_copies],
        listings[patient].is_withheld,
        limits,
    )
    permitted = charts.keys() - lister.refused
    has_whole_chart = any(not listings[did].limits for did in permitted)
    not_granted = _find_not_granted(categories, limits) if limits and not has_whole_chart else []
    is_for_another = encode_did(key.did) != patient and (key.file.kind == "patient" or purpose == "FAMRQT")
    return RecordSelection(categories, charts, listed, not_granted, lister.refused, is_for_another)


def _find_not_granted(categories: set[str], limits: tuple[LimitedChart, ...]) -> list[str]:
    granted = {name for chart in limits for grant in chart.grants for name in grant.categories or categories}
    return sorted(categories - granted)


class _ChartLister:
    def __init__(self, session: Session, key: Key, categories: set[str], purpose: str) -> None:
        self._session = session
        self._key = key
        self._categories = categories
        self._purpose = purpose
        self.refused = set[str]()

    def list_charts(self, patient: str) -> dict[str, RecordListing]:
        session = self._session
        reader = encode_did(self._key.did)
        if patient == reader:
            return list_with_activated(session, patient, self._list_chart)
        # On its socket, the node cannot tell a patient or a delegate from its operator.
        if session.caller or fetch_person(session, reader, only_keys=True).kind == "practitioner":
            return list_matched_charts(session, patient, self._list_permitted, self._key)
        return {patient: self._list_chart(patient)}

    def _list_chart(self, chart: str, **options: str) -> RecordListing:
        query = build_listing_auth_query(self._session, self._key, chart)
        wait_for_ehr_sync(self._session, chart, **query)
        return list_records(self._session, chart, **query, for_reader=encode_did(self._key.did), **options)

    def _list_permitted(self, chart: str) -> RecordListing:
        if self._purpose == CLAIM_PURPOSE:  # It needs no permission of the patient.
            return self._list_chart(chart)._replace(limits=())
        if self._session.caller:  # Only the node's socket lists more than the reader may have.
            return self._list_chart(chart)
        # With ``export``, the node leaves out the records that the ledger refuses this reader.
        permitted = self._list_chart(chart, export="true")
        if _current_records(permitted, self._categories):
            return permitted
        # Nothing is permitted. List the records all the same: the attempt to read one gives the reason, and a trace.
        self.refused.add(chart)
        return list_records(self._session, chart, **build_listing_auth_query(self._session, self._key, chart))


def _current_records(listed: RecordListing, categories: set[str]) -> list[Record]:
    return [
        each
        for each in convert_response(listed.records, list[Record])
        if each.newest == each.record
        and each.servable
        and (not categories or categories & set(each.categories or [each.category]))
    ]
