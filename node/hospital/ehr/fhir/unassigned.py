"""Withholds the records that came while two people's charts were merged, until the desk has said whose they are.

They are listed in the chart's ``StoredChartRelations.unassigned``, as pairs of the other chart and a record. That list
withholds them from readers, and gives the desk its task ``assign``.
"""

from collections.abc import Collection

from msgspec.structs import replace

from caretrace.protocol.ids import IdKind
from node.hospital.ehr.fhir.merges import PatientMergeReconciler
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.member.threads import in_thread
from node.hospital.people import mpi
from node.hospital.people.linked_charts import StoredChartRelations
from node.hospital.records.corrections.misfiled import MrnMover


class UnassignedRecords:
    """Both methods can be repeated after an interruption."""

    def __init__(self, index: MasterPatientIndex, mover: MrnMover, merges: PatientMergeReconciler) -> None:
        self._index = index
        self._mover = mover
        self._merges = merges

    async def withhold(self, chart: bytes, other: bytes, merge_height: int) -> bool:
        """Withhold what a chart has got since its merge with another. Tell whether there is such a record.

        The EHR says itself whose its entries are, so their copies stay.
        """
        copied = await self._merges.copied_records(chart)
        newer = await in_thread(self._mover.records_since, chart, merge_height)
        found = [(other, each) for each in newer if IdKind.RECORD.id(each) not in copied]

        def marked(now: StoredChartRelations) -> StoredChartRelations:
            return replace(now, unassigned=tuple(dict.fromkeys((*now.unassigned, *found))))

        await in_thread(self._index.relations.change, chart, marked)
        return bool(found)

    async def assign(self, chart: bytes, other: bytes, theirs: Collection[str]) -> None:
        """Withdraw the records of the ``other`` patient, and release the rest.

        They do not move, because their content names the wrong person. The desk has them sent again.
        """
        store = self._index.store
        for record in theirs:
            await self._merges.withdraw_misfiled(chart, record, other)
        wrong = await in_thread(store.mrns_of, chart)
        right = await in_thread(store.mrns_of, other)
        if theirs and wrong and right:
            reviews = (await in_thread(store.load, right[0])).state.reviews
            earlier = (record for each in reviews if each.other == wrong[0] for record in each.records)
            review = mpi.MrnReview("unmerge", wrong[0], tuple(dict.fromkeys((*earlier, *theirs))))
            await self._index.apply(mpi.MrnReviewChanged(right[0], review, is_open=True))

        def released(now: StoredChartRelations) -> StoredChartRelations:
            return replace(now, unassigned=tuple(each for each in now.unassigned if each[0] != other))

        await in_thread(self._index.relations.change, chart, released)
