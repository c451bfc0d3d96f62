"""Declares and ends this hospital's treatments for its visits: on a patient's chart, and on the matched ones."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from weakref import WeakValueDictionary

import trio
from msgspec.structs import replace

from caretrace.protocol.codec import Value
from caretrace.protocol.treatment import DeclareTreatment, EndTreatment, Reason
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.threads import in_thread
from node.hospital.people.linked_charts import ChartRelationStore, StoredChartRelations
from node.hospital.people.unclaimed import PatientRegistrationError
from node.ledger.contracts.entries import member_and_predecessors
from node.ledger.contracts.treatment import TREATMENT_GROUND, TreatmentEntry, load_unexpired_treatment

LIFETIME_S = 60
DAY_S = 86_400


class VisitTreatmentDeclarer:
    """The treatments of one hospital. Methods raise ``PatientRegistrationError`` if the ledger does not take one."""

    def __init__(self, context: MemberContext, relations: ChartRelationStore, days: int, follow_up_days: int) -> None:
        """An admission declares a treatment of some ``days``; none with 0. It outlasts its visit by the others."""
        self._context = context
        self._relations = relations
        self._length_s = days * DAY_S
        self._follow_up_s = follow_up_days * DAY_S
        self._locks = WeakValueDictionary[bytes, trio.Lock]()

    def current(self, chart: bytes) -> TreatmentEntry | None:
        """Return this hospital's treatment on a chart, if it has begun."""
        now_s = self._context.now_s()
        found = load_unexpired_treatment(self._context.state, chart, self._context.member, now_s)
        return found if found and found.start_s <= now_s else None

    def lapsed_before_ms(self) -> int:
        """Return the time before which a visit's last message no longer counts: many visits get no discharge."""
        return self._context.wall_ms() - self._length_s * 1000

    async def begin(self, chart: bytes, reason: Reason) -> None:
        """Declare the treatment for an admission."""
        if self._length_s and TREATMENT_GROUND.get(self._context.state) is not None:
            async with self._lock_person(chart) as relations:
                await self._declare(chart, reason, self._context.now_s() + self._length_s)
                for other in relations.matched:
                    await self._mark_extended(other, chart, is_extended=False)
            await self.extend_to_matches(chart)

    async def renew(self, chart: bytes) -> None:
        """Prolong a stay that goes on, once half of its treatment has passed."""
        stay = self.current(chart)
        if stay and stay.reason == "inpatient" and stay.end_s - self._context.now_s() < self._length_s / 2:
            await self.begin(chart, "inpatient")

    async def discharge(self, chart: bytes, reason: Reason, *, has_died: bool) -> None:
        """End a visit's treatment, after the time in which late reports arrive.

        A dead patient cannot consent to those, so the treatment just runs out. The ledger thus shows no death.
        """
        if has_died and self._follow_up_s < self._length_s / 2:
            await self.renew(chart)
        else:
            await self.end(chart, reason, after_s=self._follow_up_s)

    async def end(self, chart: bytes, reason: Reason, *, after_s: int = 0) -> None:
        """End this hospital's treatments and those of its predecessors, unless one has another reason."""
        state = self._context.state
        now_s = self._context.now_s()
        members = member_and_predecessors(self._context.member, state)
        async with self._lock_person(chart) as relations:
            for did in (chart, *relations.matched) if self._length_s else ():
                reasons = {
                    each.reason for name in members if (each := load_unexpired_treatment(state, did, name, now_s))
                }
                if reasons and (reason == "inpatient" or reasons == {reason}):
                    if after_s and (running := self.current(did)):
                        follow_up = DeclareTreatment(did, running.start_s, now_s + after_s, "outpatient")
                        await self._commit(follow_up, "treatment.same")
                    else:
                        await self._commit(EndTreatment(did), "treatment.not_found")

    async def extend_to_matches(self, chart: bytes) -> None:
        """Give the matched charts a chart's treatment. End it on those that have lost the match or the treatment."""
        async with self._lock_person(chart) as relations:
            own = self.current(chart)
            for other in relations.extended_to - {*(relations.matched if own else ())}:
                if self.current(other):
                    await self._commit(EndTreatment(other), "treatment.not_found")
                await self._mark_extended(chart, other, is_extended=False)
            for other in relations.matched:
                is_origin = chart in (await in_thread(self._relations.relations, other)).extended_to
                if own and not is_origin:
                    if not self.current(other):
                        await self._mark_extended(chart, other, is_extended=True)
                    await self._declare(other, own.reason, own.end_s)

    @asynccontextmanager
    async def _lock_person(self, chart: bytes) -> AsyncIterator[StoredChartRelations]:
        matched = (await in_thread(self._relations.relations, chart)).matched
        async with self._locks.setdefault(min([chart, *matched]), trio.Lock()):
            yield await in_thread(self._relations.relations, chart)

    async def _mark_extended(self, chart: bytes, other: bytes, *, is_extended: bool) -> None:
        def marked(now: StoredChartRelations) -> StoredChartRelations:
            return replace(now, extended_to=now.extended_to | {other} if is_extended else now.extended_to - {other})

        await in_thread(self._relations.change, chart, marked)

    async def _declare(self, chart: bytes, reason: Reason, end_s: int) -> None:
        # By the newest block, so that the treatment permits the next read.
        start_s = self._context.ledger.head.header.time_ms // 1000
        if before := self.current(chart):
            # A visit to a clinic during a stay neither shortens the stay, nor lets its discharge end the stay.
            start_s = min(start_s, before.start_s)
            end_s = max(before.end_s, end_s)
            reason = before.reason if before.reason == "inpatient" else reason
            if before.reason == reason and end_s - before.end_s < 3600:
                return
        await self._commit(DeclareTreatment(chart, start_s, end_s, reason), "treatment.same")

    async def _commit(self, payload: Value, unchanged: str) -> None:
        context = self._context
        sent = await context.send(payload, context.now_s() + LIFETIME_S)
        if not isinstance(sent, bytes):
            raise PatientRegistrationError(sent.code, sent.detail, is_transient=True)
        refusal = await await_acceptance_or_refusal(context.ledger, context.commits, sent)
        if refusal and refusal[0] != unchanged:
            raise PatientRegistrationError(*refusal, is_transient=refusal[0].startswith("tx."))
