"""Applies tombstones of objections, protections, matches and MRN moves to a store, and derives them from its rows.

Each call reads only the rows of the MRNs and charts that it is given. All calls block on the disk.

A move is repeated only if the former chart still has the MRN. A registration links chart and MRN again if the store
knows neither. The MRN is then held for the desk, unless the DID fits the next reported given name and birth date.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable

from caretrace.keys.did import encode_did, parse_did
from node.hospital.people.linked_charts import RELATIONS, ChartRelationStore
from node.hospital.people.mrn_index import MRN_MOVES, ChangeAttribution, MrnIndex, MrnMoveInTombstone
from node.hospital.people.protections import PROTECTIONS, PatientProtections, ProtectionFlag
from node.hospital.people.tombstone import Tombstone
from node.hospital.people.unclaimed import OBJECTIONS, ChartOptOutStore, RegistrationOptOut
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError


class TombstoneEffects:
    """The effects of tombstones in one store. Applying one again changes nothing."""

    def __init__(self, data_keys: DataKeyStore, mrn_index: MrnIndex) -> None:
        self._mrn_index = mrn_index
        self._relations = ChartRelationStore(data_keys)
        self._objections = ChartOptOutStore(data_keys)
        self._protections = PatientProtections(data_keys)

    def apply(self, tombstones: Iterable[Tombstone]) -> set[str]:
        """Apply all but erasures. With each one, give the others of its ``history_key``, in any order.

        Return the keys that a damaged row blocks. That must not cost other patients their restrictions.
        """
        histories = defaultdict[str, list[Tombstone]](list)
        blocked = set[str]()
        # One chart can get several MRNs, so all moves are repeated in the order of their times.
        ordered = sorted((each for each in tombstones if not each.is_erasure), key=lambda each: each.time_ms)
        for each in ordered:
            histories[each.history_key].append(each)
        for each in ordered:
            history = histories[key := each.history_key]
            try:
                if each.subject == "move" and key not in blocked:
                    self._mrn_index.repeat_move(_as_move(each), map(_as_move, history))
                elif each.subject == "namesake":
                    self._relations.restore_match(each.did, parse_did(each.numbers[0]))
                elif each is history[-1] and each.subject in ("protection", "release"):
                    self._protections.restore([*map(_as_flag, history)])
                elif each is history[-1] and each.subject in ("objection", "withdrawal"):
                    self._objections.merge(_as_opt_outs(history, "objection"), _as_opt_outs(history, "withdrawal"))
            except RowDamagedError, DataKeyDamagedError:
                blocked.add(key)
        return blocked

    def stored_objections(self, mrns: Iterable[str]) -> list[Tombstone]:
        """Return the objections of all MRNs with these values."""
        return [_objection_tombstone(each) for mrn in mrns for each in self._objections.with_value_of(mrn)]


def _as_move(move: Tombstone) -> MrnMoveInTombstone:
    return MrnMoveInTombstone(move.time_ms, move.numbers[0], parse_did(move.origin), move.did, move.by)


def _as_flag(flag: Tombstone) -> ProtectionFlag:
    return ProtectionFlag(flag.numbers[0], flag.by, flag.time_ms, flag.subject == "protection")


def _as_opt_outs(history: Collection[Tombstone], subject: str) -> list[RegistrationOptOut]:
    return [
        RegistrationOptOut(each.numbers[0], ChangeAttribution(each.time_ms, each.by, ""), each.origin)
        for each in history
        if each.subject == subject
    ]


def match_tombstone(chart: bytes, other: bytes) -> Tombstone:
    """Return the tombstone that puts a chart under another one's exclusions."""
    return Tombstone("namesake", 0, chart, (encode_did(other),))


def _objection_tombstone(objection: RegistrationOptOut) -> Tombstone:
    cause = objection.cause
    return Tombstone("objection", cause.time_ms, b"", (objection.number,), cause.by, objection.origin)


def _objections_in(_name: bytes, row: bytes) -> list[Tombstone]:
    return [*map(_objection_tombstone, OBJECTIONS.decode(row))]


def _protections_in(_name: bytes, row: bytes) -> list[Tombstone]:
    return [
        Tombstone("protection" if each.is_set else "release", each.time_ms, b"", (each.mrn,), each.reason)
        for each in PROTECTIONS.decode(row)
        if not each.marks_erasure
    ]


def _moves_in(_name: bytes, row: bytes) -> list[Tombstone]:
    move = MRN_MOVES.decode(row)
    return [Tombstone("move", move.time_ms, move.target, (move.mrn,), move.by, encode_did(move.source))]


def _matches_in(chart: bytes, row: bytes) -> list[Tombstone]:
    others = RELATIONS.decode(row).namesakes
    return [match_tombstone(chart, other) for other in others]


TOMBSTONES_BY_ROW_KIND: dict[str, Callable[[bytes, bytes], list[Tombstone]]] = {
    OBJECTIONS.name: _objections_in,
    PROTECTIONS.name: _protections_in,
    MRN_MOVES.name: _moves_in,
    RELATIONS.name: _matches_in,
}
"""For each kind of row, the tombstones that a name and its content need. The numerous matches come last."""
