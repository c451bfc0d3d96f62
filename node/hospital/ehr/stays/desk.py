"""Records what the registration desk knows about a visit, and no message has said."""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from node.hospital.ehr.stays.rules import AROUND_PLAN_S, find_open_stays
from node.hospital.ehr.stays.situation import ChartTreatment
from node.hospital.ehr.stays.visits import Evidence, Visit
from node.hospital.ehr.stays.worker import TreatmentWorker
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread


class VisitConfirmations:
    """Opens pre-admissions early, and confirms or ends silent stays."""

    def __init__(self, context: MemberContext, treatments: TreatmentWorker) -> None:
        """Each decision waits for ``treatments``, and raises its errors."""
        self._context = context
        self._treatments = treatments
        self._situations = treatments.situations

    def find_visit(self, chart: bytes) -> Visit | None:
        """Return the visit that the desk would confirm: the stay, else a pre-admission, else a lapsed stay. Blocks."""
        limits = self._treatments.limits
        now_s = self._context.now_s()
        situation = self._situations.situation_of(chart, ChartTreatment())
        if situation.refusal_code or not (limits.length_s and self._treatments.may_declare()):
            return None
        plans = (each for each in situation.visits if each.state == "planned" and not each.is_held)
        coming = [each for each in plans if not 0 < each.planned_s < now_s - AROUND_PLAN_S]
        # At the time 0, no stay has lapsed yet, so the last call finds the lapsed ones.
        found = find_open_stays(situation, limits, now_s) or coming or find_open_stays(situation, limits, 0)
        return found[-1] if found else None

    async def confirm(self, chart: bytes) -> None:
        """Record that the patient is in care now."""
        chosen = await in_thread(self.find_visit, chart)
        now_ms = self._context.wall_ms()
        confirmed = partial(replace, confirmed_s=now_ms // 1000, opened_ms=now_ms)
        await self._change(chart, lambda visit: confirmed(visit) if visit == chosen else visit)

    async def end_stays(self, chart: bytes) -> None:
        """Record that an inpatient has left, although no discharge has come."""
        ended = partial(replace, state="ended", evidence=Evidence.VISIT_EVENT)
        await self._change(chart, lambda visit: ended(visit, ended_s=visit.heard_s) if visit.is_open_stay else visit)

    async def _change(self, chart: bytes, change: Callable[[Visit], Visit]) -> None:
        mrns = await in_thread(self._situations.mrns_of_person, chart)
        await in_thread(self._situations.histories.change_visits, mrns, self._context.wall_ms(), change)
        await self._treatments.review(chart)
