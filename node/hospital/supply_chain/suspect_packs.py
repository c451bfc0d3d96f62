"""Tells a product's manufacturer and the regulators of a pack that may be a fake, and stores what others tell.

A *report* has a pack's printed code and its verdict at the reporting member. It needs no pack on the ledger, so it also
covers invented serial numbers. It is no transaction: it quarantines nothing, and other members do not learn of it.

A report waits in the stock store's outbox until its receiver has answered. It has a worker of its own, because a member
that is down or too old to answer must not delay the messages about shipments.

Each member stores ``REPORTS_PER_DAY_MAX`` reports a day from each member, itself included. Attack: a rival floods a
manufacturer with reports, to fill its disk or to bury the real ones. It cannot use up another member's share.
"""

import logging
from collections import defaultdict
from collections.abc import Sequence
from threading import Lock
from typing import Annotated, override

import msgspec
import trio

from caretrace.answers.product import SuspectCode, SuspectSighting
from caretrace.protocol import gs1
from caretrace.protocol.codec import Form, Value, encode, tagged_digest
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product import Gtin, LotNumber, SerialNumber
from caretrace.protocol.product_state import COMPANY_PREFIXES, REGULATORS
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import RAW, PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.supply_chain.deliveries import DONE
from node.hospital.supply_chain.labels import PackLabel
from node.hospital.supply_chain.stock import SupplyChainError
from node.hospital.supply_chain.stock_store.outbox import OutboxMessage
from node.hospital.supply_chain.stock_store.store import StockStore
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import NO_NAMES, Key, Merge, union
from node.hospital.vault.tables import Table
from node.ledger.contracts.entries import MEMBER_NAMES, latest_successor_or_self
from node.ledger.views.rendering import format_time_s

log = logging.getLogger("caretrace.trade")

REPORTS_PER_DAY_MAX = 100
_DAY_S = 86_400
_LAST_S = 1 << 33


class SuspectPackReport(Value, frozen=True):
    """A pack's code as it was scanned, its verdict, and when that was, in seconds since 1970."""

    gtin: Gtin
    serial: SerialNumber | None
    lot: LotNumber | None
    expiry: Annotated[str, msgspec.Meta(pattern=r"\A[0-9]{6}\Z")] | None
    verdict: Annotated[str, msgspec.Meta(pattern=r"\A[a-z-]{1,32}\Z")]
    time_s: Annotated[int, msgspec.Meta(ge=0, le=_LAST_S)]

    @property
    def label(self) -> PackLabel:
        """What is printed on the pack."""
        return PackLabel(self.gtin, self.lot, self.serial, self.expiry)


class StoredSuspectReport(msgspec.Struct, frozen=True):
    """A report, and the member that has made it."""

    member: str
    report: SuspectPackReport


_REPORT: Form[SuspectPackReport] = Form(SuspectPackReport, 256)
SUSPECT_SERVICE = PeerRpcMethod("trade.suspect", _REPORT, RAW, timeout_s=5.0, logger=log.name)


def suspect_report_receivers(state: StateReader, gtin: str) -> list[str]:
    """Return the owner of a product's company prefix, and the regulators."""
    makers = (each.member for each in COMPANY_PREFIXES.get(state) if gs1.is_of_company(gtin, each.prefix))
    return sorted({latest_successor_or_self(member, state) for member in (*makers, *REGULATORS.get(state))})


class SuspectReportStore:
    """The reports, in one row for each member and day. All methods block on the disk."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._rows = _REPORTS.open(data_keys)
        self._changing = Lock()

    def add(self, member: str, report: SuspectPackReport, now_s: int) -> SuspectPackReport | None:
        """Store a report. Return it, or the one of this day that it repeats; None if the day's share is used up."""
        key = f"{member} {now_s // _DAY_S}".encode()
        with self._changing:
            stored: list[StoredSuspectReport] = self._rows.get(key) or []
            for each in stored:
                if (each.report.label, each.report.verdict) == (report.label, report.verdict):
                    return each.report
            if len(stored) >= REPORTS_PER_DAY_MAX:
                return None
            self._rows.put(key, [*stored, StoredSuspectReport(member, report)])
            return report

    def all(self) -> tuple[list[StoredSuspectReport], bool]:
        """Return the reports that can be read, the newest first, and whether none is missing."""
        with self._changing:
            rows = [*self._rows.values()]
            count, _ = self._rows.rows.store.count_after(_REPORTS.name, 0)
        # A report whose response was lost at midnight is in two rows.
        reports = dict.fromkeys(each for row in rows for each in row)
        return sorted(reports, key=lambda each: (-each.report.time_s, each.member)), len(rows) == count


class SuspectReportWorker(Worker[str]):
    """Sends and receives the reports. A job is a member for which some wait."""

    name = "suspect_reports"
    retry_s = 30.0

    def __init__(self, context: MemberContext, stock_store: StockStore, store: SuspectReportStore) -> None:
        super().__init__(context)
        self._stock_store = stock_store
        self._store = store

    def record(self, label: PackLabel, verdict: str) -> SuspectPackReport:
        """Store a report of this member, and put it into the outbox. This blocks.

        Raises:
            SupplyChainError: this member has made too many reports today.
        """
        now_s = self._context.now_s()
        made = SuspectPackReport(label.gtin, label.serial, label.lot, label.expiry, verdict, now_s)
        report = self._store.add(self._context.member, made, now_s)
        if report is None:
            detail = f"this member has reported {REPORTS_PER_DAY_MAX} packs today"
            raise SupplyChainError("product.too_many_reports", detail)
        # A repeat is sent again, because the node may have stopped between these two writes.
        known = {self._context.member, *self._waiting_for(report)}
        for member in suspect_report_receivers(self._context.state, label.gtin):
            if member not in known:
                self._stock_store.outbox.send_later(
                    member, SUSPECT_SERVICE.name, _id_of(report), encode(report), _LAST_S
                )
        return report

    async def send_now(self, report: SuspectPackReport) -> list[str]:
        """Send a recorded report to all its receivers at once. Return those that have not taken it yet."""
        messages = [each for each in self._outgoing() if each.subject == _id_of(report)]
        try:
            async with trio.open_nursery() as nursery:
                for each in messages:
                    nursery.start_soon(self._send, each)
        finally:
            self.enqueue(*(each.member for each in messages))
        return self._waiting_for(report)

    def _outgoing(self) -> list[OutboxMessage]:
        return [each for each in self._stock_store.outbox.outgoing() if each.service == SUSPECT_SERVICE.name]

    def _waiting_for(self, report: SuspectPackReport) -> list[str]:
        return sorted({each.member for each in self._outgoing() if each.subject == _id_of(report)})

    @override
    async def pending_jobs(self) -> list[str]:
        """Return the members for which reports wait."""
        return [each.member for each in self._outgoing()]

    @override
    async def work(self, keys: Sequence[str]) -> list[str]:
        """Send each member its reports, the oldest first, until it is silent or refuses one."""

        async def send_to(member: str) -> None:
            for each in self._outgoing():
                if each.member == member and not await self._send(each):
                    return

        async with trio.open_nursery() as nursery:
            for member in keys:
                nursery.start_soon(send_to, member)
        return [member for member in await self.pending_jobs() if member in keys]

    async def _send(self, message: OutboxMessage) -> bool:
        """Return whether the message has left the outbox. A member that has lost its right to it gets none."""
        state = self._context.state
        member = latest_successor_or_self(message.member, state)
        report = _REPORT.decode(message.payload)
        is_due = member != self._context.member and member in MEMBER_NAMES.get(state)
        is_due = is_due and member in suspect_report_receivers(state, report.gtin)
        if is_due and await SUSPECT_SERVICE.try_request(self._context.peers, member, report) != DONE:
            return False
        self._stock_store.outbox.remove(message)
        return True

    @SUSPECT_SERVICE.handler
    async def on_report(self, peer: str, report: SuspectPackReport) -> bytes:
        """Store a member's report about a product that this member makes or oversees."""
        if self._context.member not in suspect_report_receivers(self._context.state, report.gtin):
            return b""
        stored = await in_thread(self._store.add, peer, report, self._context.now_s())
        if stored is report:
            log.warning(
                "%s reports a suspect pack of %s (%s): caretrace product cases", peer, report.gtin, report.verdict
            )
        return DONE if stored else b""

    def by_code(self) -> tuple[list[SuspectCode], bool]:
        """Return the reports by code, the newest first, and whether none is missing. This blocks."""
        reports, is_complete = self._store.all()
        waiting = defaultdict[bytes, set[str]](set)
        for message in self._outgoing():
            waiting[message.subject].add(message.member)
        groups = defaultdict[PackLabel, list[SuspectSighting]](list)
        for each in reports:
            silent = waiting[_id_of(each.report)] if each.member == self._context.member else ()
            groups[each.report.label].append(
                SuspectSighting(
                    member=each.member,
                    verdict=each.report.verdict,
                    time=format_time_s(each.report.time_s),
                    waiting_for=sorted(silent),
                )
            )
        codes = [
            SuspectCode(gtin=label.gtin, serial=label.serial, lot=label.lot, expiry=label.expiry, reports=sightings)
            for label, sightings in groups.items()
        ]
        return codes, is_complete


def _id_of(report: SuspectPackReport) -> bytes:
    return tagged_digest(b"CARETRACE/suspect-report/1", encode(report))


_REPORTS = Table(
    "suspectpacks",
    Key[bytes]("member and day"),
    list[StoredSuspectReport],
    content="the codes of packs that a member has reported as suspect",
    on_damage="fail",
    at_merger=Merge(union),
    at_forget=NO_NAMES,
    after_restore="backup",
)
