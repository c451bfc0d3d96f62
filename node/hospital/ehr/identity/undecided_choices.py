"""A consent form whose value the node does not know: it holds the patient's new matches until somebody decides.

The desk decides one task. The operator decides all tasks of a value by naming it, which takes effect at a start.
"""

from collections.abc import Sequence

from typing import override

from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.people.mpi_store import MpiStore
from node.hospital.people.partial_refusals import PartialRefusal
from node.hospital.people.person import merged_group


def may_have_opted_out(store: MpiStore, relations: ChartRelationStore, chart: bytes) -> bool:
    """Tell whether an undecided choice holds the new matches of a chart, or of one merged with it. This blocks."""
    return store.opt_outs.holds_matches(mrn for each in merged_group(relations, chart) for mrn in store.mrns_of(each))


def mrns_of_patient(store: MpiStore, mrn: str) -> list[str]:
    """Return an MRN, and its patient's other ones. This blocks."""
    known = store.names.by_mrn(mrn)
    return [*dict.fromkeys((mrn, *(known.mrns if known else ())))]


class UndecidedChoiceWorker(Worker[PartialRefusal]):
    """Reads the undecided choices again after each start, when the settings may name their values."""

    name = "undecided_choices"

    def __init__(self, context: MemberContext, store: MpiStore) -> None:
        super().__init__(context)
        self._store = store

    @override
    async def pending_jobs(self) -> list[PartialRefusal]:
        """Return the desk's open tasks about such choices."""
        tasks = self._store.opt_outs.tasks
        return await in_thread(lambda: [task for task in tasks.waiting() if task.original], reads_only=True)

    @override
    async def work(self, keys: Sequence[PartialRefusal]) -> list[PartialRefusal]:
        """Apply the settings to each."""
        for task in keys:
            mrns = await in_thread(mrns_of_patient, self._store, task.mrn, reads_only=True)
            await self._store.opt_outs.read_again(mrns, task)
        return []
