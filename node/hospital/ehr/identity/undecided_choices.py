"""Moves each stored consent form to the step that today's settings and answers give it.

The desk decides one task. The hospital decides all of a form: by an answer, or by a setting and a start.
"""

from collections.abc import Callable, Sequence
from itertools import batched
from typing import override

from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.people.mpi_store import MpiStore

PATIENTS_AT_ONCE = 256
"""Messages with a form wait for one such transaction."""


def mrns_of_patient(store: MpiStore, mrn: str) -> list[str]:
    """Return an MRN, and its patient's other ones. This blocks."""
    known = store.names.by_mrn(mrn)
    return [*dict.fromkeys((mrn, *(known.mrns if known else ())))]


class UndecidedChoiceWorker(Worker[str]):
    """Its jobs are the MRNs with such forms."""

    name = "undecided_choices"

    def __init__(
        self,
        context: MemberContext,
        store: MpiStore,
        find_paused: Callable[[], list[str]],
        update_pause: Callable[[str], None],
    ) -> None:
        """The two functions do the same for the restrictions in files that wait for the desk. They block."""
        super().__init__(context)
        self._find_paused = find_paused
        self._update_pause = update_pause
        self._store = store

    @override
    async def pending_jobs(self) -> list[str]:
        """Return the MRNs with open tasks about forms, or with forms whose meaning has changed."""
        found = await in_thread(lambda: (*self._store.opt_outs.find_outdated(), *self._find_paused()), reads_only=True)
        return [*dict.fromkeys(found)]

    @override
    async def work(self, keys: Sequence[str]) -> list[str]:
        """Apply the settings and the answers to each."""
        for some in batched(keys, PATIENTS_AT_ONCE, strict=False):
            await self._store.opt_outs.read_again(await in_thread(self._update_pauses, some))
        return []

    def _update_pauses(self, mrns: Sequence[str]) -> list[list[str]]:
        """Also return all MRNs of each patient."""
        for mrn in mrns:
            self._update_pause(mrn)
        return [mrns_of_patient(self._store, mrn) for mrn in mrns]
