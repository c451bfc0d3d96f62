"""Changes objections and protections when an MRN is replaced, when a merge is undone, and under a merged MRN."""

from collections.abc import Collection, Mapping, Sequence
from itertools import product

from node.formats.fhir.mrn import normalise_mrn
from node.hospital.member.threads import in_thread
from node.hospital.people.patient_erasure import PatientErasureService
from node.hospital.people.unclaimed import PatientRegistrar


class MrnRestrictions:
    """Works on MRNs, because such patients often have no chart. Each step is idempotent."""

    def __init__(self, registrar: PatientRegistrar, erasure: PatientErasureService) -> None:
        """``erasure`` has the other members keep each change."""
        self._objections = registrar.objections
        self._protections = registrar.protections
        self._erasure = erasure

    async def carry(self, old: str, new: str) -> None:
        """Give a patient's new or corrected MRN her restrictions. They also stay on the old one."""
        if objection := await in_thread(self._objections.find_under, [old]):
            await self._erasure.record_objection([new], objection.cause.by, is_withdrawn=False, origin=objection.origin)
        await self._protections.copy_flags(old, new)

    async def undo_merge(self, one: Collection[str], other: Collection[str]) -> None:
        """End what two sets of MRNs have from each other."""
        for old, new in (*product(one, other), *product(other, one)):
            await self._protections.end_merge(old, new)
            # A new MRN has a stored copy, and so has the survivor of a merge by a release up to 0.13.2.
            origin = normalise_mrn(old)
            if any(each.origin == origin for each in await in_thread(self._objections.with_value_of, new)):
                await self._erasure.record_objection([new], "", is_withdrawn=True, origin=origin)

    async def end_objection(self, mrns: Sequence[str], by: str) -> None:
        """Withdraw the objection under a merged chart's MRNs. Undoing the merge does not bring it back."""
        await self._erasure.record_objection(mrns, by, is_withdrawn=True)

    async def end_protections(self, reasons: Mapping[str, Collection[str]]) -> None:
        """End some protections of each MRN of a merged chart, likewise."""
        for mrn, ended in reasons.items():
            await self._protections.learn([mrn], dict.fromkeys(ended, False))
