"""Gives the survivor of a merge the objection and the protections of the duplicate, until the merge is undone."""

from collections.abc import Collection
from itertools import product

from node.hospital.member.threads import in_thread
from node.hospital.people.demographics_store import plain_number
from node.hospital.people.patient_erasure import Forgetting
from node.hospital.people.unclaimed import Registrar


class MergedRestrictions:
    """Copies restrictions between MRNs, because such patients often have no chart. Each step is idempotent."""

    def __init__(self, registrar: Registrar, forgetting: Forgetting) -> None:
        """``forgetting`` has the other members keep each change."""
        self._objections, self._protections, self._forgetting = registrar.objections, registrar.protections, forgetting

    async def pass_on(self, old: str, new: str, *, is_merge: bool) -> None:
        """Copy the restrictions of MRN ``old`` to ``new``. Without ``is_merge``, one patient has only changed MRN."""
        origin = plain_number(old) if is_merge else ""
        if objection := await in_thread(self._objections.find, [old]):
            origin_of_objection = origin or objection.origin
            await self._forgetting.note_objection(
                [new], objection.cause.by, is_withdrawn=False, origin=origin_of_objection
            )
        await self._protections.pass_on(old, new, origin)

    async def take_back(self, one: Collection[str], other: Collection[str]) -> None:
        """Remove the objections and protections that a merge copied between two sets of MRNs."""
        for old, new in (*product(one, other), *product(other, one)):
            if await in_thread(self._objections.find, [new]):
                await self._forgetting.note_objection([new], "", is_withdrawn=True, origin=plain_number(old))
            await self._protections.take_back(new, plain_number(old))
