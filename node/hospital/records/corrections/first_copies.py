"""Destroys the first copy of a moved record when its patient erases the record.

A move adds a record's content to the right chart, and blocks its versions in the former one: the *first copy*. The
patient cannot ask for its erasure, because the ledger has it under another DID. So the custodian destroys it before it
confirms hers, with all that was derived from it. As for derived records, only a local tombstone says so.

A first copy that a law retains stays, and the patient's erasure stays open with it.

Example: the desk moves a letter from a duplicate chart into Ann's. She erases the letter. The node destroys both keys,
and then confirms the erasure on the ledger.
"""

import logging
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import override

from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import SingleJobWorker
from node.hospital.people.mrn_index import MRN_MOVES
from node.hospital.records.derivation.converter import ConversionWorker
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.records.store.erasure import has_member_confirmed_destruction
from node.hospital.records.store.search_index import erase_search_index
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError
from node.hospital.vault.lru_cache import BoundedCache
from node.ledger.contracts.entries import PEOPLE
from node.ledger.contracts.record_state import holder_entries_of, load_holders, load_versions, require_record
from node.ledger.views.rendering import walk_records

_CHARTS_KEPT = 64

log = logging.getLogger("caretrace.custody")


class FirstCopyEraser(SingleJobWorker):
    """Follows each erasure to its first copies. At a start, it finds those that are left, as after a restore."""

    name = "first_copies"
    follows_blocks = False
    needs_current_ledger = True
    retry_s = 3600.0

    def __init__(
        self,
        context: MemberContext,
        components: IngestComponents,
        conversions: ConversionWorker,
        release_policies: ReleasePolicyFactory,
    ) -> None:
        super().__init__(context)
        self._is_misfiled = release_policies.is_misfiled
        self._components = components
        self._conversions = conversions
        self._data_keys = components.fact_store.data_keys
        # Closing a chart erases all its records, and each would read the former charts again.
        self._moves_by_chart = BoundedCache[bytes, tuple[object, Mapping[bytes, Sequence[bytes]]]](_CHARTS_KEPT)

    async def destroy_dependants(self, version: bytes) -> bool:
        """Destroy what is derived from a version, and its first copies. Return False if that must be tried again."""
        try:
            copies = await in_thread(self._first_copies, version, reads_only=True)
        except (RowDamagedError, DataKeyDamagedError) as error:
            # Other patients' erasures must go on.
            log.error("record %s is not erased while the moves of its chart cannot be read: %s", version.hex(), error)
            return False
        if retained := next(filter(self._is_retained, copies), None):
            log.warning("record %s is not erased while its first copy %s is retained", version.hex(), retained.hex())
            return False
        if not await self._conversions.destroy_derived(version):
            return False
        for copy in copies:
            if not await self._conversions.destroy_derived(copy):
                return False
            await in_thread(self._destroy, copy)
        return True

    @override
    async def do(self) -> bool:
        """Destroy the first copies of the records whose erasure this member has confirmed."""
        erased = await in_thread(self._find_erased, reads_only=True)
        return all([await self.destroy_dependants(each) for each in erased])

    def _find_erased(self) -> list[bytes]:
        context = self._context
        charts = {each.target for each in MRN_MOVES.open(self._data_keys).values() if each.source != each.target}
        moved = (record for chart in sorted(charts) for record in self._moves_into(chart))
        erased = (each for each in moved if has_member_confirmed_destruction(context.state, context.member, each))
        return [*filter(self._first_copies, erased)]

    def _first_copies(self, version: bytes) -> list[bytes]:
        """Return the blocked versions that are still here, of all charts through which a record has passed."""
        state = self._context.state
        moves = self._moves_into(require_record(state, version).patient)
        reached = [version]
        for each in reached:  # The list grows while it is read.
            versions = (earlier for first in moves.get(each, ()) for earlier in load_versions(state, first))
            # A record that has moved back goes on in later versions, which are not blocked.
            reached += [copy for copy in versions if copy not in reached and self._is_misfiled(copy)]
        return [*filter(self._data_keys.has, reached[1:])]

    def _moves_into(self, chart: bytes) -> Mapping[bytes, Sequence[bytes]]:
        """Return the moved records of a chart's former charts, by the version that each has become."""
        state = self._context.state
        mrn_index = self._components.mrn_index
        # The chart itself is among them if an MRN has left it, and has come back.
        sources = sorted({move.source for mrn in mrn_index.mrns_of(chart) for move in mrn_index.moves(mrn)})
        # Each move withdraws a record, and so changes the entry of its former chart.
        as_of = [(each, PEOPLE.get(state, each)) for each in sources]
        if (known := self._moves_by_chart.get(chart)) and known[0] == as_of:
            return known[1]
        moved = defaultdict[bytes, list[bytes]](list)
        for record, _ in (each for source in sources for each in walk_records(state, source)):
            if move := self._components.provenance.record_move(record):
                moved[move.result].append(record)
        if not moved.pop(b"", None):  # Such a move is under way.
            self._moves_by_chart.put(chart, (as_of, moved))
        return moved

    def _is_retained(self, version: bytes) -> bool:
        context = self._context
        holders = load_holders(context.state, version, require_record(context.state, version))
        own = holder_entries_of(context.state, holders, context.member)
        return any(context.now_s() <= (each.until_s or -1) for each in own)

    def _destroy(self, copy: bytes) -> None:
        erase_search_index(self._data_keys, require_record(self._context.state, copy).patient)
        self._conversions.destroy_with_tombstone(copy)
