"""Stores under which MRNs each record arrived, and where it went when they moved to another chart."""

from collections.abc import Collection, Sequence

import msgspec

from node.hospital.member.threads import in_thread
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import (
    BY_RECORD,
    NO_NAMES,
    Drop,
    Import,
    Merger,
    Stage,
)
from node.hospital.vault.tables import ValueFamily
from node.ledger.views.rendering import walk_records


class RecordMove(msgspec.Struct, frozen=True):
    """The version of a record that moves to another patient, and the new record once the move is complete."""

    version: bytes
    result: bytes = b""


class _Delivery(msgspec.Struct, frozen=True):
    """Records that came together, and the digests of the MRNs by which their patient was named."""

    records: tuple[bytes, ...]
    numbers: frozenset[str]


class RecordProvenance:
    """Lets a wrong link be corrected with exactly its records. The methods that are not async block on the disk."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        """Store it with the data keys, so that every backup has it."""
        self._data_keys = data_keys
        self._deliveries = _DELIVERIES.open(data_keys)
        self._record_moves = _RECORD_MOVES.open(data_keys)

    async def record_delivery(self, records: Sequence[bytes], mrns: Sequence[str]) -> None:
        """Store by which MRNs the patient of new records was named."""
        if mrns:
            await in_thread(self.keep_delivery, records, mrns)

    def keep_delivery(self, records: Sequence[bytes], mrns: Sequence[str]) -> None:
        """Do what ``record_delivery`` does, as a part of this thread's transaction."""
        if records and mrns:
            self._deliveries.put(records[0], _Delivery(tuple(records), self.digests(mrns)))

    def digests(self, mrns: Collection[str]) -> frozenset[str]:
        """Return MRNs in the form in which ``deliveries`` has them."""
        return frozenset(map(self._data_keys.digest, mrns))

    def deliveries(self, records: Collection[bytes]) -> dict[bytes, frozenset[str]]:
        """Return the digests of the MRNs that each record came by, if known. Give all records of a patient."""
        found = map(self._deliveries.get, records)
        return {record: each.numbers for each in found if each for record in each.records}

    def record_move(self, record: bytes) -> RecordMove | None:
        """Return how far a record has moved with an MRN; None if it has not. Give its first version."""
        return self._record_moves.get(record)

    def keep_record_move(self, record: bytes, move: RecordMove) -> None:
        """Store how far a record has moved."""
        self._record_moves.put(record, move)


def _adopt_record_moves(merger: Merger) -> None:
    """Import where each record went when its MRN was moved to another chart. The record itself may be erased."""
    mrn_index = MrnIndex(merger.old)
    old = RecordProvenance(merger.old)
    own = RecordProvenance(merger.own)
    for source in {source for patient in merger.patients for _, source in mrn_index.former_charts(patient)}:
        for record, _ in walk_records(merger.state, source):
            if (move := old.record_move(record)) and move.result and not own.record_move(record):
                own.keep_record_move(record, move)


_DELIVERIES = ValueFamily(
    "delivery of ",
    BY_RECORD,
    _Delivery,
    content="the records that came together, and keyed digests of the MRNs that named their patient",
    on_damage="fail",
    at_merger=Drop("the digests have another key"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_RECORD_MOVES = ValueFamily(
    "move of ",
    BY_RECORD,
    RecordMove,
    content="where a record went when its MRN was moved",
    on_damage="fail",
    at_merger=Import(_adopt_record_moves, Stage.RESTRICTIONS),
    at_forget=NO_NAMES,
    after_restore="backup",
)
