"""Labels and converts those stored records again for which another release or other settings gave another result.

An *upgrade rule* looks at one version that this member holds or has held, and returns the records that need it.
A release that adds a rule, or that labels differently, raises the ``revision`` of ``ReconversionWorker``.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import override

from node.hospital.member.context import MemberContext
from node.hospital.member.stored_records import StoredRecordWorker, declare_progress
from node.hospital.member.threads import in_thread
from node.hospital.records.derivation.converter import ConversionWorker
from node.hospital.records.derivation.misread import find_misread_message, leave_gap_if_misread
from node.hospital.records.derivation.overwritten import find_overwritten, restore_correction
from node.hospital.records.derivation.planning.naming import find_reworded_procedure
from node.hospital.records.derivation.planning.other_times import find_stored_orphans
from node.hospital.records.derivation.planning.twin_corrections import find_stored_twins
from node.hospital.records.derivation.stored_labels import (
    add_missing_labels,
    find_labelled_allergies,
    find_messages_of_labelled_stay,
    find_unlabelled,
)
from node.hospital.records.derivation.stored_links import find_stored_links, remove_stored_links
from node.hospital.records.derivation.unread_documents import find_unread_document, leave_gap_if_unread
from node.hospital.records.ingest.planner import IngestError
from node.hospital.records.ingest.request import IngestComponents
from node.ledger.contracts.record_state import load_versions, require_record

UpgradeRule = Callable[[IngestComponents, bytes], Iterable[bytes]]
"""It blocks. After an interruption, it may see a version twice."""


def _find_converted_with_settings(components: IngestComponents, version: bytes) -> list[bytes]:
    """Nothing says with which settings an original was converted."""
    held = components.held
    return [version] if held.conversion_settings.changes_facts and held.derivations.find_original(version) else []


RULES: tuple[UpgradeRule, ...] = (
    find_stored_twins,
    find_misread_message,
    find_unread_document,
    find_stored_orphans,
    find_reworded_procedure,
    find_labelled_allergies,
    find_messages_of_labelled_stay,
    _find_converted_with_settings,
    find_unlabelled,
    find_overwritten,
    find_stored_links,
)


class ReconversionWorker(StoredRecordWorker):
    """Its jobs are originals, and records that lack labels or whose twins may, by their first versions."""

    name = "reconversions"
    progress = declare_progress(
        "originals converted again",
        "how far the stored originals were converted again after an upgrade",
    )
    revision = 5
    corrections_at_once = 8

    def __init__(
        self,
        context: MemberContext,
        components: IngestComponents,
        conversions: ConversionWorker,
        may_add: Callable[[bytes], bool],
        has_opted_out: Callable[[bytes], bool],
    ) -> None:
        """``may_add`` tells whether the ledger lets this member add records to a chart. Both functions block."""
        super().__init__(context, components.fact_store.data_keys)
        self.settings = components.held.conversion_settings.digest
        self._components = components
        self._conversions = conversions
        self._may_add = may_add
        self._has_opted_out = has_opted_out

    @override
    def find(self, version: bytes) -> Iterator[bytes]:
        """Apply each rule."""
        for rule in RULES:
            for original in rule(self._components, version):
                yield load_versions(self._context.state, original)[0]

    @override
    async def correct(self, record: bytes) -> bool:
        """Label a record. Convert it unless its chart takes no records: a fact would be withdrawn, and not replaced."""
        if not (
            await restore_correction(self._components, record)
            and await add_missing_labels(self._components, record)
            and await remove_stored_links(self._components, record)
        ):
            return False
        chart = require_record(self._context.state, record).patient
        if await in_thread(lambda: self._may_add(chart) and not self._has_opted_out(chart), reads_only=True):
            return await self._conversions.convert(record, again=True) and await self._conversions.label_twins(record)
        try:
            async with self._components.patient_locks.converting(chart):
                await in_thread(leave_gap_if_misread, self._components, record)
                await in_thread(leave_gap_if_unread, self._components, record)
        except IngestError:  # The chart is busy.
            return False
        return True
