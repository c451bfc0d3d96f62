"""Finds the allergies that a label hides until their conversion is committed.

The answer is the same for all readers, so it reveals no exclusion.

An original or an allergy in FHIR is closed to readers who are excluded from one of its labels. The conversion gives
them the allergy without the sensitive words, or a stand-in. Until then, they get a gap: ``copying`` while the
conversion is under way, and ``allergy_withheld`` if the ledger does not let this member add the record. That one has
the stand-in's advice.
"""

import logging
from collections.abc import Callable
from typing import Literal, NamedTuple

import trio

from caretrace.protocol.ids import IdKind
from node.formats.analysis.identity_keys import NOT_STRICT
from node.formats.analysis.sensitive_topics import GENETICS
from node.hospital.member.threads import in_thread
from node.hospital.records.derivation.converter import ConversionWorker
from node.hospital.records.derivation.plan import UNREADABLE
from node.hospital.records.derivation.planning.workspace import is_fhir_allergy
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.records.store.search_index import SearchIndex
from node.hospital.vault.errors import DataKeyDamagedError
from node.hospital.vault.lru_cache import BoundedCache
from node.ledger.contracts.entries import PEOPLE, Patient
from node.ledger.contracts.record_state import load_versions, require_record

log = logging.getLogger("caretrace.custody")

POLL_S = 0.025
CHARTS_KEPT = 10_000


class _Checked(NamedTuple):
    """How many versions of a chart were checked, the newest of them, and those that awaited their conversion.

    ``started`` are those that a read has had converted. Each further refusal would be an entry in the patient's trail.
    """

    size: int = 0
    newest: bytes | None = None
    waiting: tuple[bytes, ...] = ()
    started: tuple[bytes, ...] = ()


class PendingAllergies:
    """Checks each version of a chart once. That also finds the allergies that an earlier release has stored."""

    def __init__(
        self,
        components: IngestComponents,
        index: SearchIndex,
        worker: ConversionWorker,
        may_convert: Callable[[bytes], bool],
        has_opted_out: Callable[[bytes], bool],
    ) -> None:
        """``may_convert`` tells whether the ledger lets this member add records to a chart. Both functions block."""
        self._components = components
        self._index = index
        self._worker = worker
        self._may_convert = may_convert
        self._has_opted_out = has_opted_out
        self._checked = BoundedCache[bytes, _Checked](CHARTS_KEPT)

    async def convert(self, patient: bytes, wait_s: float) -> Literal["", "copying", "allergy_withheld"]:
        """Have a chart's hidden allergies converted. Return the cause of the gap that remains after ``wait_s``."""
        person = PEOPLE.get(self._components.ledger.state, patient)
        checked = self._checked.get(patient) or _Checked()
        if not isinstance(person, Patient) or (person.newest_record == checked.newest and not checked.waiting):
            return ""
        checked = await in_thread(self._check, patient, checked, reads_only=True)
        if checked.waiting:
            if await in_thread(self._has_opted_out, patient, reads_only=True):
                return ""  # An opt-out is silent.
            if not await in_thread(self._may_convert, patient, reads_only=True):
                self._checked.put(patient, checked._replace(started=()))
                return "allergy_withheld"
        pending = self._worker.pending
        self._worker.enqueue(*(each for each in checked.waiting if each not in pending and each not in checked.started))
        checked = checked._replace(started=checked.waiting)
        self._checked.put(patient, checked)
        if not checked.waiting:
            return ""
        deadline = trio.current_time() + wait_s
        while any(version in pending for version in checked.waiting):
            if trio.current_time() >= deadline:
                return "copying"
            await trio.sleep(POLL_S)
        refused = await in_thread(lambda: tuple(filter(self._is_refused, checked.waiting)), reads_only=True)
        self._checked.put(patient, checked._replace(waiting=refused))
        return "allergy_withheld" if refused else ""

    def _is_refused(self, version: bytes) -> bool:
        first = load_versions(self._components.ledger.state, version)[0]
        row = self._components.held.derivations.find_original(first)
        return row is not None and row.has_refused_allergy

    def _check(self, patient: bytes, before: _Checked) -> _Checked:
        state = self._components.ledger.state
        entries = self._index.entries_of(patient)
        labelled = (
            entry.record
            for entry in entries[before.size :]
            if GENETICS in entry.categories
            or ("allergy" in entry.categories and require_record(state, entry.record).tags)
        )
        waiting = list[bytes]()
        for version in (*before.waiting, *labelled):
            try:
                if self._awaits_conversion(version):
                    waiting.append(version)
            except (*UNREADABLE, DataKeyDamagedError) as error:
                log.error("record %s is not converted; see caretrace vault verify: %s", version.hex(), error)
        return _Checked(len(entries), entries[-1].record, tuple(waiting), before.started)

    def _awaits_conversion(self, version: bytes) -> bool:
        components = self._components
        table = components.held.derivations
        versions = load_versions(components.ledger.state, version)
        if version != versions[-1] or components.fact_store.is_erased(version):
            return False
        row = table.find_original(versions[0])
        if row and row.is_done and row.version == version:
            return row.has_refused_allergy
        entry = require_record(components.ledger.state, version)
        if ConversionRoleFlags.ORIGINAL in table.role_of(entry):
            return True
        if not is_fhir_allergy(components, version):
            return False
        chart = IngestRecordLookup(components.fact_store, entry.patient)
        record = IdKind.RECORD.id(versions[0])
        return bool(chart.topics(record).all - NOT_STRICT and chart.current(record))
