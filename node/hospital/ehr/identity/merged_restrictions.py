"""Gives the survivor of a merge the objection and the protections of the duplicate, until the merge is undone."""

from collections.abc import Collection, Mapping, Sequence
from itertools import product

from node.formats.fhir.mrn import normalise_mrn
from node.hospital.member.threads import in_thread
from node.hospital.people.patient_erasure import PatientErasureService
from node.hospital.people.unclaimed import PatientRegistrar


class MrnRestrictionCopier:
    """Copies restrictions between MRNs, because such patients often have no chart. Each step is idempotent."""

    def __init__(self, registrar: PatientRegistrar, erasure: PatientErasureService) -> None:
        """``erasure`` has the other members keep each change."""
        self._objections = registrar.objections
        self._protections = registrar.protections
        self._erasure = erasure

    async def copy_restrictions(self, old: str, new: str, *, is_merge: bool) -> None:
        """Copy the restrictions of MRN ``old`` to ``new``. Without ``is_merge``, one patient has only changed MRN."""
        origin = normalise_mrn(old) if is_merge else ""
        if objection := await in_thread(self._objections.find, [old]):
            origin_of_objection = origin or objection.origin
            await self._erasure.record_objection(
                [new], objection.cause.by, is_withdrawn=False, origin=origin_of_objection
            )
        await self._protections.copy_flags(old, new, origin)

    async def undo_merge(self, one: Collection[str], other: Collection[str]) -> None:
        """Remove the objections and protections that a merge copied between two sets of MRNs."""
        for old, new in (*product(one, other), *product(other, one)):
            if await in_thread(self._objections.find, [new]):
                await self._erasure.record_objection([new], "", is_withdrawn=True, origin=normalise_mrn(old))
            await self._protections.remove_copied_flags(new, normalise_mrn(old))

    async def end_objection(self, mrns: Sequence[str], by: str) -> None:
        """Withdraw the objection under a merged chart's MRNs. Undoing the merge does not bring it back."""
        await self._erasure.record_objection(mrns, by, is_withdrawn=True)

    async def end_protections(self, reasons: Mapping[str, Collection[str]]) -> None:
        """End some protections of each MRN of a merged chart, likewise."""
        for mrn, ended in reasons.items():
            await self._protections.learn([mrn], dict.fromkeys(ended, False))
