"""Registers pre-admitted patients shortly before their date. A cancelled plan thus leaves nothing on the ledger."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import override

from node.hospital.ehr.stays.rules import Situation, care_periods
from node.hospital.ehr.stays.worker import TreatmentWorker
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import SingleJobWorker
from node.hospital.people.mpi import PatientAdmitted
from node.hospital.people.unclaimed import PatientRegistrationError

log = logging.getLogger("caretrace.source")


class PreAdmissionWorker(SingleJobWorker):
    """Goes through the MRNs that have a planned visit."""

    name = "pre_admissions"
    follows_blocks = False
    needs_current_ledger = True
    rescan_s = retry_s = 1800.0

    def __init__(
        self, context: MemberContext, treatments: TreatmentWorker, admit: Callable[[PatientAdmitted], Awaitable[None]]
    ) -> None:
        """``admit`` gives a patient a chart, unless they must have none."""
        super().__init__(context)
        self._limits = treatments.limits
        self._situations = treatments.situations
        self._admit = admit

    async def consider(self, mrns: Sequence[str]) -> None:
        """Also register those of some patients who have a visit now. A flag may have kept them from getting a chart."""
        situations = self._situations

        def add() -> None:
            with situations.plans.transaction():
                for mrn in mrns:
                    if situations.index.mrn_index.owner(mrn) is None:
                        situations.plans.put(mrn, mrn)

        await in_thread(add)
        self.enqueue(None)

    @override
    async def do(self) -> bool:
        """Register those whose visit opens."""
        is_finished = True
        for mrn in await in_thread(lambda: [*self._situations.plans.values()], reads_only=True):
            try:
                if admission := await in_thread(self._admission_of, mrn):
                    await self._admit(admission)
                    await in_thread(self._situations.plans.remove, mrn)
            except PatientRegistrationError as error:
                log.warning("a pre-admitted patient cannot be registered now; the node retries: %s", error)
                is_finished = False
        return is_finished

    def _admission_of(self, mrn: str) -> PatientAdmitted | None:
        """Return the admission that is due. Drop an MRN whose plan is cancelled or past."""
        situations = self._situations
        now_s = self._context.now_s()
        with situations.plans.transaction():
            visits = [*situations.histories.of([mrn]).visits.values()]
            periods = care_periods(Situation(visits=visits), self._limits, now_s)
            if not periods or situations.index.registrar.is_forgotten([mrn]):
                situations.plans.remove(mrn)
                return None
        return next(
            (PatientAdmitted(mrn, each.reason, is_arriving=False) for each in periods if each.start_s <= now_s), None
        )
