"""Finds the resources that were copied for a chart under another DID, or by a predecessor of this hospital.

Only the chart's copy index maps records to EHR resources. A record missing from it would survive its deletion in the
EHR, and an undone merge would be applied again. Everything here blocks on the disk.

A *list* is a copy index (``SyncedResourceIndex``), and its ``numbers`` are the chart's MRNs. A *former chart* had one
of this chart's MRNs before. A *predecessor* is a hospital that has merged into this one.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from caretrace.protocol.ids import IdKind
from node.hospital.ehr.progress import COPIES, SyncedResourceIndex
from node.hospital.member.context import MemberContext
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.record_provenance import RecordProvenance
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_PATIENT, NO_NAMES, Import
from node.hospital.vault.tables import Table
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_versions

_ADOPTED = Table(
    "adoptedcopies",
    BY_PATIENT,
    list[SyncedResourceIndex],
    content="the `sourced` rows of predecessors",
    on_damage="rebuild",
    at_merger=Import(lambda merger: adopt_predecessor_sync_state(merger.old, merger.own, merger.patients)),
    at_forget=NO_NAMES,
    after_restore="backup",
)


def adopt_predecessor_sync_state(old: DataKeyStore, own: DataKeyStore, patients: Iterable[bytes]) -> None:
    """Adopt a predecessor's copy indexes. They apply once this hospital reads the same EHR."""
    for patient in {name for table in (COPIES, _ADOPTED) for name, _ in table.open(old).items()}:
        _adopt(own, patient, _all_lists(old, patient))
    # A chart that nobody has read since it got an MRN is still indexed under the MRN's former chart.
    mrn_index = MrnIndex(old)
    for patient in patients:
        for mrn, source in mrn_index.former_charts(patient):
            left = [replace(each, numbers=(*each.numbers, mrn)) for each in _all_lists(old, source)]
            _adopt(own, patient, [*_all_lists(old, patient), *left])


def _adopt(own: DataKeyStore, patient: bytes, lists: list[SyncedResourceIndex]) -> None:
    others = [each for each in _adopted(own, patient) if each not in lists]
    _ADOPTED.open(own).put(patient, lists + others)


def _all_lists(data_keys: DataKeyStore, patient: bytes) -> list[SyncedResourceIndex]:
    return [
        *filter(None, [COPIES.open(data_keys).get(patient)]),
        *_adopted(data_keys, patient),
    ]


def _adopted(data_keys: DataKeyStore, patient: bytes) -> list[SyncedResourceIndex]:
    return _ADOPTED.open(data_keys).get(patient) or []


class InheritedSyncIndexMerger:
    """Completes a chart's copy index from the indexes of former charts and of predecessors."""

    def __init__(self, context: MemberContext, data_keys: DataKeyStore, mrn_index: MrnIndex, server: str) -> None:
        """``server`` is the address of this hospital's EHR."""
        self._context = context
        self._data_keys = data_keys
        self._mrn_index = mrn_index
        self._provenance = RecordProvenance(data_keys)
        self._server = server

    def add_to(self, patient: bytes, copies: SyncedResourceIndex) -> None:
        """Add the records that a chart has inherited from other indexes, and their data on the EHR's patients."""
        for former in self._lists(patient, copies):
            lacking = ((name, each) for name, each in former.entries.items() if name not in copies.entries)
            # Without a server, the next delivery names the record. Adopted records have lost their sender's ids.
            new = {
                name: replace(each, digest="", server="", record=record, is_withdrawn=False)
                for name, each in lacking
                if (record := self._record_in(patient, each.record))
            }
            if new or not copies.patients:
                copies.entries |= new
                copies.patients = former.patients | copies.patients
                copies.merged = [*copies.merged, *(each for each in former.merged if each not in copies.merged)]
                separated = {mrn: each for mrn, each in former.separated.items() if mrn not in copies.numbers}
                copies.separated = separated | copies.separated

    def _lists(self, patient: bytes, own: SyncedResourceIndex) -> Iterator[SyncedResourceIndex]:
        for did in dict.fromkeys((patient, *(source for _, source in self._mrn_index.former_charts(patient)))):
            if did != patient and (left := COPIES.open(self._data_keys).get(did)):
                yield left
            for adopted in _adopted(self._data_keys, did):
                # Another EHR has other resources under the same ids.
                servers = {each.server for each in adopted.entries.values()} - {""}
                if {*adopted.numbers} & {*own.numbers} and (not servers or self._server in servers):
                    yield adopted

    def _record_in(self, patient: bytes, record_id: str) -> str:
        """Follow a record's moves into a chart. Return its id there; empty if it has not arrived."""
        state = self._context.state
        record = IdKind.RECORD.parse(record_id) if record_id else b""
        seen = set[bytes]()
        while record and record not in seen and (entry := RECORDS.get(state, record)):
            if entry.patient == patient:
                return IdKind.RECORD.id(record)
            seen.add(record)
            move = self._provenance.record_move(record)
            record = load_versions(state, move.result)[0] if move and move.result else b""
        return ""
