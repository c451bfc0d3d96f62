"""Records what HL7 v2 messages say about visits and protections."""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple
from weakref import WeakValueDictionary

import trio
from msgspec.structs import replace

from caretrace.protocol.treatment import Reason
from node.formats.hl7v2.events import Hl7Event, Hl7Patient
from node.hospital.ehr.fhir.sync import ChartSynchroniser
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.visits import Visit, VisitHistory, VisitHistoryStore
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.people import mpi

ADMISSIONS = ("A01", "A04", "A06", "A07", "A13")
"""Admitted, registered for a visit, changed between inpatient and outpatient, or the discharge was cancelled."""
DISCHARGES = ("A03", "A11", "A23")
"""Discharged, or the visit was cancelled or deleted."""
VISIT_MOVES = ("A44", "A45")
DISCHARGE = "A03"
CANCELLED_DISCHARGE = "A13"
_REASONS: dict[str, Reason] = {"I": "inpatient", "B": "inpatient"}
_PLANS = ("A05", "A14", "A27", "A38")
"""A planned admission, or its cancellation."""


class MessageSubject(NamedTuple):
    """A message's patient with this hospital's MRNs in PID-3, first one that has a chart, and those in MRG-1."""

    stated: Hl7Patient
    mrns: list[str]
    former: list[str]
    report: mpi.DemographicsReceived


class VisitTracker:
    """Keeps the visit histories of one hospital current."""

    def __init__(
        self,
        context: MemberContext,
        index: MasterPatientIndex,
        synchroniser: ChartSynchroniser,
        histories: VisitHistoryStore,
    ) -> None:
        """Use a node's components."""
        self._context = context
        self._index = index
        self._registrar = index.store.registrar
        self._synchroniser = synchroniser
        self._histories = histories
        self._locks = WeakValueDictionary[str, trio.Lock]()

    async def follow(
        self, notice: Hl7Event, subject: MessageSubject, position: int, update_index: Callable[[], Awaitable[None]]
    ) -> None:
        """Carry out a message for its patient at a ``position``. A repeated one does not ``update_index`` again."""
        if notice.kind == "ADT" or subject.stated.protections:
            async with self._locks.setdefault(subject.mrns[0], trio.Lock()):
                await self._act_once(notice, subject, position, update_index)
        is_staying = notice.patient_class in _REASONS and notice.event not in (*ADMISSIONS, *DISCHARGES, *_PLANS)
        chart = await self._index.chart_of(*subject.mrns) if is_staying else None
        if chart and not await in_thread(self._index.store.is_held, chart):
            await self._index.treatments.renew(chart)

    async def _mrns_of_person(self, mrns: Sequence[str]) -> tuple[list[str], list[str]]:
        """Return some MRNs with the others of their chart; and those of the charts that are merged with it."""
        if (chart := await self._index.chart_of(*mrns)) is None:
            return [*mrns], []
        own = await self._synchroniser.mrns_of(chart)
        return [*dict.fromkeys((*mrns, *own))], await in_thread(self._index.matched_mrns, chart)

    async def _act_once(
        self, notice: Hl7Event, subject: MessageSubject, position: int, update_index: Callable[[], Awaitable[None]]
    ) -> None:
        """Carry out an event for one patient, unless this message was carried out before."""
        own, merged = await self._mrns_of_person(subject.mrns)
        histories = self._histories
        texts = (f"{notice.fingerprint} {position}", notice.visit, notice.former_visit)
        history = await in_thread(histories.of, [*own, *merged], texts)
        message, visit, former_visit = await in_thread(lambda: [*map(histories.key, texts)])
        if message in history.messages:
            return
        flags = history.apply_protections(subject.stated.protections, notice.event_s)
        await self._registrar.protections.learn(own, flags)
        history.rename(former_visit, visit)
        await self._follow_visit(notice, subject, history, visit, update_index)
        history.messages[message] = self._context.wall_ms()
        await in_thread(histories.store, [*own, *merged], history)

    async def _follow_visit(
        self,
        notice: Hl7Event,
        subject: MessageSubject,
        history: VisitHistory,
        key: str,
        update_index: Callable[[], Awaitable[None]],
    ) -> None:
        index = self._index
        registrar = self._registrar
        digest = self._histories.key
        is_back = notice.event == CANCELLED_DISCHARGE
        is_admission = notice.event in ADMISSIONS and (is_back or not history.has_ended(key, notice.event_s))
        may_be_protected = is_admission and registrar.is_on and registrar.protections.policy != "open"
        if may_be_protected and not await index.chart_of(*subject.mrns):
            await self._synchroniser.find_labels(subject.mrns)
        await update_index()
        visit = Visit(
            state="open",
            reason=_REASONS.get(notice.patient_class, "outpatient"),
            event_s=notice.event_s,
            seen_ms=self._context.wall_ms(),
            mrn=digest(subject.mrns[0]),
            account=digest(subject.stated.account),
        )
        if is_admission:
            await self._admit(subject, visit.reason)
            history.admit(key, visit)
        elif notice.event in DISCHARGES:
            end = replace(visit, state="ended" if notice.event == DISCHARGE else "cancelled")
            await self._discharge(subject.mrns[0], history, key, end)
        elif notice.event == "A37":
            if not await index.chart_of(*subject.mrns) and (reason := await index.open_visit_reason(subject.mrns)):
                await self._admit(subject, reason)
        elif notice.event in VISIT_MOVES:
            for former in {*subject.former} - {*subject.mrns}:
                await self._move_visits(former, subject, history, {key, digest(notice.former_visit)}, visit)

    async def _admit(self, subject: MessageSubject, reason: Reason) -> None:
        aliases = [each for each in subject.mrns[1:] if not await self._index.chart_of(each)]
        await self._index.apply(mpi.PatientAdmitted(subject.mrns[0], reason, subject.report.person, (*aliases,)))

    async def _discharge(self, mrn: str, history: VisitHistory, key: str, end: Visit) -> None:
        if reason := history.discharge(key, end, self._index.treatments.lapsed_before_ms()):
            await self._index.apply(mpi.PatientDischarged(mrn, reason))

    async def _move_visits(
        self, former: str, subject: MessageSubject, history: VisitHistory, keys: set[str], like: Visit
    ) -> None:
        """Move the open visits with some numbers, or of an account, to their right patient. Review both charts."""
        mrns = [each for some in await self._mrns_of_person([former]) for each in some]
        theirs = await in_thread(self._histories.of, mrns)
        for key, visit in [*theirs.visits.items()]:
            is_named = key in keys if any(keys) else bool(like.account) and visit.account == like.account
            if is_named and visit.state == "open":
                await self._admit(subject, visit.reason)
                history.admit(key, replace(like, reason=visit.reason))
                await self._discharge(former, theirs, key, replace(like, state="cancelled", reason=visit.reason))
        await in_thread(self._histories.store, mrns, theirs)
        if chart := await self._index.chart_of(former):
            for one, other in ((former, subject.mrns[0]), (subject.mrns[0], former)):
                await self._index.apply(mpi.MrnReviewChanged(one, mpi.MrnReview("account", other), is_open=True))
            await self._index.resync(chart)
