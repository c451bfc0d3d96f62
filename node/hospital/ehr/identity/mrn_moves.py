"""Moves MRNs with their records to another chart, and lets the master patient index follow."""

from collections.abc import Callable

import trio

from caretrace.answers.patient_names import MoveProgress
from node.formats.fhir.patient_matching import preferred_mrn
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.member.threads import in_thread
from node.hospital.people.mpi import MrnReview, MrnReviewChanged
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.records.corrections.misfiled import MrnMover, MrnMoveRequest


class MrnMoveService:
    """Runs one move at a time. Its methods raise the errors of ``MrnMover`` and of the index, and can be repeated."""

    def __init__(self, mover: MrnMover, index: MasterPatientIndex, on_move: Callable[[bytes], None]) -> None:
        """``on_move`` gets each chart that may have received an MRN."""
        self._mover = mover
        self._index = index
        self._on_move = on_move
        self._moving = trio.Lock()

    async def move(self, request: MrnMoveRequest, target: bytes, cause: ChangeAttribution) -> MoveProgress:
        """Move MRNs, and their records for a while."""
        async with self._moving:
            sources = {each: await self._mover.owner(each) for each in request.numbers}
            try:
                return await self._move_some(request, target, cause)
            finally:
                for mrn, source in sources.items():
                    if source != await self._mover.owner(mrn):
                        await self._index.follow_move([mrn], source, target)

    async def empty_duplicate(self, duplicate: bytes, survivor: bytes, mrn: str, cause: ChangeAttribution) -> None:
        """Move a merged chart's MRNs and records. Records that cannot move become a task for the survivor's ``mrn``.

        Both charts stay matched until the last record has moved. So after a crash, readers miss nothing, and the desk
        still has its task.
        """
        async with self._moving:
            mrns = await in_thread(self._present_and_former_mrns, duplicate, survivor)
            request = MrnMoveRequest(
                numbers=tuple(mrns), only=False, records=(), all=True, dry_run=False, source=duplicate
            )
            pages = [await self._move_some(request, survivor, cause)]
            while pages[-1].left:
                pages.append(await self._move_some(request, survivor, cause))
            if refused := dict.fromkeys(each.record for page in pages for each in page.refused):
                review = MrnReview("account", preferred_mrn(mrns), tuple(refused), follows_move=True)
                await self._index.apply(MrnReviewChanged(mrn, review, is_open=True))
            await self._index.follow_move(mrns, duplicate, survivor)

    def _present_and_former_mrns(self, duplicate: bytes, survivor: bytes) -> list[str]:
        """Return a duplicate's MRNs, with those that have moved to the survivor already. This blocks."""
        mrn_index = self._index.store.mrn_index
        moved = (mrn for mrn, source in mrn_index.former_charts(survivor) if source == duplicate)
        return [*dict.fromkeys((*mrn_index.mrns_of(duplicate), *moved))]

    async def _move_some(self, request: MrnMoveRequest, target: bytes, cause: ChangeAttribution) -> MoveProgress:
        await self._index.store.registrar.keep_objections(() if request.dry_run else request.numbers)
        try:
            return await self._mover.move(request, target, cause)
        finally:
            self._on_move(target)
