"""Maps this hospital's medical record numbers (MRNs) to patients' DIDs. The ledger has no MRNs.

An MRN (``number`` in fields) is written as ``system|value``. The id of a Patient resource counts as an MRN without a
system. An MRN that the desk has typed without a system has ``DESK_SYSTEM``. MRNs are encrypted and stored with the data
keys, so every backup has them.

An MRN has one *owner*, which is a chart. A chart lists all MRNs that it has ever had, and its own are those whose owner
it still is. That list is written first, so a crash leaves no MRN that its chart does not list.

* Not every identifier identifies a patient. Placeholders never do. Beside an MRN of a *named* system, which is one from
  the settings, other systems do not count. If such an identifier comes for a second patient, as a family's insurance
  number does, it is *shared*, and belongs to nobody.
* Ids count only if no MRN with a system is known, because two systems may use one id for different patients.
* Only a *confirmation*, which says who has made it and why, *moves* an MRN to another chart. The other members keep a
  *tombstone* of the move, so that a restored node can repeat it.
* An MRN that the EHR has replaced or merged still finds its chart.

The index also keeps keyed digests of the names and birth dates that came with each MRN, its *traits*. They recognise a
patient's earlier names, and decide alone for an MRN without stored demographics.

Example: Ann has MRN 17, and Bob has 23. ``compare`` for Ann returns ``known`` for a file with 17, ``another`` for one
with 23, and ``unfamiliar`` for one with only 42. For a chart without any MRN, 42 gives ``first``.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import reduce
from itertools import count
from secrets import token_hex
from threading import RLock
from typing import Any, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from node.formats.fhir.mrn import DESK_SYSTEM, Mrn, is_resource_id
from node.formats.fhir.patient_matching import IdentityTraits, is_placeholder_identifier
from node.hospital.member.hooks import RequiredHook
from node.hospital.member.threads import in_thread
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError
from node.hospital.vault.table_rules import (
    BY_MRN,
    BY_PATIENT,
    NO_NAMES,
    Drop,
    Keep,
    Key,
    With,
)
from node.hospital.vault.tables import MARK, Table, ValueFamily

# ``known``: an MRN is this patient's. ``another``: one is somebody else's, which wins. If none is anybody's: ``first``
# for a patient without MRNs, and otherwise ``unfamiliar``.
MrnMatch = Literal["known", "first", "unfamiliar", "another"]

_NO_TRAITS = IdentityTraits()


class IndexedPatient(NamedTuple):
    """A patient of this hospital, with the hospital's MRNs and the id on its FHIR server.

    The id is random, because a digest of the DID would be the same at all hospitals.
    """

    did: bytes
    mrns: tuple[str, ...]
    id: str


class ChangeAttribution(msgspec.Struct, frozen=True):
    """When a link was confirmed or corrected, by whom, and why."""

    time_ms: int
    by: str
    reason: str


class MrnMove(msgspec.Struct, frozen=True):
    """The end of a wrong link: whose MRN it was, and whose it became."""

    source: bytes
    target: bytes
    cause: ChangeAttribution


class MrnMoveInTombstone(NamedTuple):
    """A move of an MRN, as its tombstone has it. A registration has the new chart as ``source`` and ``target``."""

    time_ms: int
    mrn: str
    source: bytes
    target: bytes
    by: str


class _MrnInfo(msgspec.Struct, frozen=True, kw_only=True):
    """What is known of an MRN beside its patient. Earlier releases stored none of it.

    ``came_with`` are the other MRNs in the file that first had this one. ``is_shared``: it came for two patients.
    ``replaces`` is the MRN that the EHR had for this patient before. The chart got this one only because the EHR has
    ``merged_into`` another. ``is_restored``: only a tombstone has told whose it is.
    """

    came_with: tuple[str, ...] = ()
    traits: IdentityTraits = _NO_TRAITS
    moves: tuple[MrnMove, ...] = ()
    is_shared: bool = False
    replaces: str = ""
    merged_into: str = ""
    is_restored: bool = False


class MrnIndex:
    """Finds patients by the hospital's MRNs.

    Attributes:
        on_move: called after a confirmation has taken an MRN from another patient.
        check_document: returns the traits in which a Patient differs from a chart's, under some MRNs. It blocks.
    """

    check_document = RequiredHook[Callable[[bytes, Sequence[str], dict[str, Any]], list[str]]]()

    def __init__(self, data_keys: DataKeyStore, own_system: str = "", systems: Collection[str] = ()) -> None:
        """Store everything with the data keys, so that every backup has it.

        ``own_system`` is that of the hospital's MRNs. If ``systems`` are given, no others identify a patient.
        """
        self._data_keys = data_keys
        self.named_systems = frozenset(filter(None, (own_system, *systems)))
        self._is_strict = bool(systems)
        self._changing = RLock()
        self._charts = _CHARTS.open(data_keys)
        self._info = _INFO.open(data_keys)
        self._confirmed = _CONFIRMED.open(data_keys)
        self._linked = _LINKED.open(data_keys)
        self._mrns = _MRNS.open(data_keys)
        self._by_fhir_id = _BY_FHIR_ID.open(data_keys)
        self._fhir_ids = _FHIR_IDS.open(data_keys)
        self._moved = MRN_MOVES.open(data_keys)
        self._move_count = 0
        self.on_move: Callable[[], None] = lambda: None

    def may_identify(self, mrn: str) -> bool:
        """Tell whether an MRN can identify a patient. Ids and the MRNs that people have typed always can."""
        if _is_local(mrn):
            return True
        return not is_placeholder_identifier(mrn) and (not self._is_strict or self._is_named(mrn))

    def identifying_mrns(self, mrns: Sequence[str]) -> list[str]:
        """Return those of a person's MRNs that say who it is. Beside one of a named system, others do not."""
        usable = [*filter(self.may_identify, mrns)]
        has_named = any(map(self._is_named, usable))
        return [each for each in usable if not has_named or self._is_named(each) or _is_local(each)]

    def _is_named(self, mrn: str) -> bool:
        return Mrn.parse(mrn).system in self.named_systems

    async def compare(self, patient: bytes, mrns: Sequence[str], *, is_confirmed: bool = False) -> MrnMatch:
        """Tell whether MRNs from a file belong to a patient (a DID).

        Returns ``first`` if no MRN of the patient is known yet, and ``unfamiliar`` if only other MRNs are known.
        With ``is_confirmed``, somebody has confirmed whose MRNs these are. Then only confirmed MRNs count.
        """
        return await in_thread(self.match_of, patient, mrns, is_confirmed)

    async def differences(self, patient: bytes, mrns: Sequence[str], traits: IdentityTraits) -> list[str]:
        """Return which traits in a file contradict those that came with the patient's MRNs before."""
        if traits == _NO_TRAITS:
            return []
        return await in_thread(self.unfamiliar_traits, patient, mrns, traits)

    async def link(self, patient: bytes, mrns: Sequence[str], confirmation: ChangeAttribution | None = None) -> None:
        """Store that these MRNs belong to a patient, one after the other.

        Only a confirmation takes an MRN from another patient. The old link then stays as a trace.
        """
        with self._reporting_moves():
            await in_thread(self._link, patient, mrns, confirmation)

    async def remember(self, patient: bytes, mrns: Sequence[str], confirmation: ChangeAttribution | None) -> None:
        """Link the MRNs in a delivered file. If one that did not count is another patient's, it becomes nobody's."""
        with self._reporting_moves():
            await in_thread(self._remember, patient, mrns, confirmation)

    @contextmanager
    def _reporting_moves(self) -> Iterator[None]:
        before = self._move_count
        try:
            yield
        finally:
            if self._move_count != before:
                self.on_move()

    async def learn(self, patient: bytes, mrns: Sequence[str], traits: IdentityTraits) -> None:
        """Store the traits of a patient with those of the MRNs that are theirs."""
        await in_thread(self.store_traits, patient, mrns, traits)

    async def find_patient(self, *, mrn: str = "", patient_id: str = "", did: bytes = b"") -> IndexedPatient | None:
        """Return a patient by MRN, id or DID; None if no MRN of the patient is known here.

        MRNs that an earlier release has stored also find their patient, but are not in the list of numbers.
        """
        return await in_thread(self._find_patient, mrn, patient_id, did)

    # The methods below block on the disk.

    def unfamiliar_traits(self, patient: bytes, mrns: Sequence[str], traits: IdentityTraits) -> list[str]:
        """Do what ``differences`` does, in this thread."""
        return [] if traits == _NO_TRAITS else self._traits(patient, mrns).differences(self._hidden(traits))

    def has_given_names(self, patient: bytes, mrns: Sequence[str], traits: IdentityTraits) -> bool:
        """Tell whether exactly the given names of one of some names came with a patient's MRNs before."""
        stored = {each.given for each in self._traits(patient, mrns).names}
        return any(each.given and each.given in stored for each in self._hidden(traits).names)

    def check_traits(self, patient: bytes, mrn: str, traits: IdentityTraits) -> Literal["", "known", "contradicted"]:
        """Tell whether exactly this name and birth date came with an MRN before, or contradict all that did."""
        stored = self._traits(patient, [mrn])
        stated = self._hidden(traits)
        if stored.differences(stated):
            return "contradicted"
        return "known" if {*stated.names} & {*stored.names} and {*stated.births} & {*stored.births} else ""

    def owner(self, mrn: str) -> bytes | None:
        """Return the patient that an MRN belongs to."""
        return self._charts.get(mrn)

    def mrns_of(self, patient: bytes) -> list[str]:
        """Return the MRNs that belong to a patient now, the oldest first."""
        return [each for each in self._listed(patient) if self.owner(each) == patient]

    def current_chart(self, patient: bytes) -> bytes:
        """Return the one chart to which all MRNs of a chart have moved; otherwise that chart itself."""
        owners = {*filter(None, map(self.owner, self._listed(patient)))}
        return owners.pop() if len(owners) == 1 else patient

    def void_mrns(self, patient: bytes) -> list[str]:
        """Return the MRNs that were linked to a patient, but identify nobody."""
        return [each for each in self._listed(patient) if not self.may_identify(each) or self._about(each).is_shared]

    def moves(self, mrn: str) -> tuple[MrnMove, ...]:
        """Return how an MRN was moved between patients, the oldest move first."""
        return self._about(mrn).moves

    def former_charts(self, patient: bytes) -> list[tuple[str, bytes]]:
        """Return a patient's MRNs that other charts had before, with each of these charts."""
        moves = ((mrn, each.source) for mrn in self.mrns_of(patient) for each in self.moves(mrn))
        return [(mrn, source) for mrn, source in moves if source != patient]

    def repeat_move(self, move: MrnMoveInTombstone, history: Iterable[MrnMoveInTombstone]) -> None:
        """Repeat a move once, if this store has missed it. ``history`` has the tombstones of its MRN."""
        with self._changing:
            if move.source == move.target:
                self._repeat_registration(move)
            elif self._has_noted(move):
                return
            elif self.owner(move.mrn) == move.source and not self._has_noted_later(move, history):
                cause = ChangeAttribution(move.time_ms, move.by, "repeated after a restoration")
                self._link(move.target, [move.mrn], cause)
            else:
                self._note_move(move)

    def _has_noted_later(self, move: MrnMoveInTombstone, history: Iterable[MrnMoveInTombstone]) -> bool:
        # The newest moves may have no tombstone yet.
        traced = (
            MrnMoveInTombstone(each.cause.time_ms, move.mrn, each.source, each.target, each.cause.by)
            for each in self.moves(move.mrn)
        )
        return any(each.time_ms > move.time_ms and self._has_noted(each) for each in (*history, *traced))

    def _has_noted(self, move: MrnMoveInTombstone) -> bool:
        """Tell whether this store has made a move, or has decided to skip it. A damaged row still shows that."""
        try:
            return self._moved.get(self._move_row_name(move)) is not None
        except RowDamagedError, DataKeyDamagedError:
            return True

    def _move_row_name(self, move: MrnMoveInTombstone) -> bytes:
        return bytes.fromhex(self._data_keys.digest(msgspec.msgpack.encode(move).hex()))

    def _repeat_registration(self, move: MrnMoveInTombstone) -> None:
        if not (self.owner(move.mrn) or self._is_linked(move.target)):
            with self._moved.transaction():
                self._link(move.target, [move.mrn], None)
                self._info.put(move.mrn, _MrnInfo(is_restored=True))

    def restored_mrns(self, patient: bytes) -> list[str]:
        """Return the MRNs that a chart has got back from a tombstone, and with which no name has come since."""
        return [each for each in self.mrns_of(patient) if self._about(each).is_restored]

    def _note_move(self, move: MrnMoveInTombstone) -> None:
        self._moved.put(self._move_row_name(move), move)
        self._move_count += 1

    def adopt(self, old: MrnIndex, patient: bytes, mrn: str, names: Mapping[str, str], traits: IdentityTraits) -> None:
        """Link a predecessor's ``mrn`` of a patient with some traits. ``names`` has their MRNs as written here."""
        renamed = names[mrn]
        with self._changing:
            is_new = self.owner(renamed) is None
            self._link(patient, [renamed], None)
            if is_new:
                came_with = tuple(names[each] for each in old._about(mrn).came_with if each in names)
                self._info.put(renamed, _MrnInfo(came_with=came_with))
            self.store_traits(patient, [renamed], traits)
            # The former charts have the first copies of her moved records, which her erasures must find.
            if old.moves(mrn) and self.owner(renamed) == patient:
                about = self._about(renamed)
                moves = sorted(dict.fromkeys((*about.moves, *old.moves(mrn))), key=lambda each: each.cause.time_ms)
                self._info.put(renamed, replace(about, moves=(*moves,)))
            if renamed == mrn and (former := old._about(mrn).replaces):
                self.record_renumbering(former, mrn)
            if renamed == mrn and (survivor := old._about(mrn).merged_into):
                self.record_merge(mrn, survivor)
            if old._is_confirmed(mrn) and self.owner(renamed) == patient and not self._is_confirmed(renamed):
                self._confirmed.put(renamed, MARK)

    def record_renumbering(self, old: str, new: str) -> None:
        """Store that the EHR has given a patient a new MRN. One that she gets back becomes the newest again."""
        with self._changing, self._info.transaction():
            about = self._about(new)
            if about.replaces == old:
                return
            if successor := self.replacement_of(new):
                self._info.put(successor, replace(self._about(successor), replaces=about.replaces))
            self._info.put(new, replace(about, replaces=old))

    def current_mrn(self, mrn: str) -> str:
        """Return the MRN of the same chart that the EHR uses now in place of this one. It is only for display."""
        retired = set[str]()
        while mrn not in retired:
            retired.add(mrn)
            successor = self.replacement_of(mrn) or self._about(mrn).merged_into
            if successor and self.owner(successor) == self.owner(mrn):
                mrn = successor
        return mrn

    def replacement_of(self, mrn: str) -> str | None:
        """Return the MRN of the same chart that a renumbering has put in place of this one."""
        if (patient := self.owner(mrn)) is None:
            return None
        return next((each for each in self.mrns_of(patient) if self._about(each).replaces == mrn), None)

    def record_merge(self, duplicate: str, survivor: str) -> None:
        """Store that the EHR has merged one of a chart's MRNs into another."""
        with self._changing:
            self._info.put(duplicate, replace(self._about(duplicate), merged_into=survivor))

    def renumberings(self, mrns: Collection[str], patient: bytes) -> list[str]:
        """Return a patient's other MRNs that have replaced these or were replaced by them, directly or not.

        A duplicate follows its survivor, but not the other way round: moving it may undo a wrong merge.
        """
        own = self.mrns_of(patient)
        found = [*mrns]
        about = {each: self._about(each) for each in (*own, *mrns)}

        def follows(one: str, other: str) -> bool:
            pairs = (about[one].replaces, other), (about[other].replaces, one), (about[one].merged_into, other)
            return any(mrn in (named, Mrn.parse(named).in_system(DESK_SYSTEM)) for named, mrn in pairs)

        for mrn in found:
            found += [each for each in own if each not in found and follows(each, mrn)]
        return found[len(mrns) :]

    def unlink(self, mrn: str) -> None:
        """Remove an MRN that was typed by mistake, so that its real patient can get it."""
        with self._changing:
            if successor := self.replacement_of(mrn):
                self._info.put(successor, replace(self._about(successor), replaces=self._about(mrn).replaces))
            for table in (self._confirmed, self._info, self._charts):
                table.erase(mrn)

    def forget_traits(self, mrn: str) -> None:
        """Remove the digests of the names and birth dates that came with an MRN."""
        with self._changing:
            if (about := self._about(mrn)).traits != _NO_TRAITS:
                self._info.put(mrn, msgspec.structs.replace(about, traits=_NO_TRAITS))

    def companions(self, mrns: Sequence[str], *, only_ids: bool) -> list[str]:
        """Return the other MRNs of the same patient that came with these, and that the patient did not have before.

        Another MRN of the same system is left out, because it may be another person's.
        """
        found = []
        for mrn in mrns:
            owner = self.owner(mrn)
            system, value = Mrn.parse(mrn)
            if not owner:
                continue
            for other in self.mrns_of(owner):
                other_system = Mrn.parse(other).system
                is_wanted = not other_system or (other_system != system and not only_ids)
                if is_wanted and (mrn in self._about(other).came_with or other == f"|{value}"):
                    found.append(other)
        return [each for each in dict.fromkeys(found) if each not in mrns]

    def match_of(self, patient: bytes, mrns: Sequence[str], is_confirmed: bool = False) -> MrnMatch:
        """Do what ``compare`` does, in this thread."""
        owners = set(self._owners(mrns, is_confirmed).values())
        if owners - {patient}:
            return "another"
        if owners or self._typed(patient, mrns):
            return "known"
        # A patient whose only number was moved away has none.
        has_others = self.mrns_of(patient) or (self._is_linked(patient) and not any(self._listed(patient)))
        return "unfamiliar" if has_others else "first"

    def _typed(self, patient: bytes, mrns: Sequence[str]) -> list[str]:
        """Return the numbers that the desk has typed for a patient without a system, and that are among these."""
        typed = (
            Mrn.parse(each).in_system(DESK_SYSTEM) for each in self.identifying_mrns(mrns) if not is_resource_id(each)
        )
        return [each for each in typed if self.owner(each) == patient]

    def _owners(self, mrns: Sequence[str], is_confirmed: bool) -> dict[str, bytes]:
        """Return the patients of the known numbers."""

        def owners(asked: Sequence[str]) -> dict[str, bytes]:
            counting = [each for each in asked if not is_confirmed or self._is_confirmed(each)]
            return {each: owner for each in counting if (owner := self.owner(each))}

        mrns = self.identifying_mrns(mrns)
        of_systems = [mrn for mrn in mrns if not is_resource_id(mrn)]
        found = owners(of_systems)
        # Two systems may use the same id for different patients. So use ids only if no number with a system is known.
        return found if found or (is_confirmed and of_systems) else owners(mrns)

    def _traits(self, patient: bytes, mrns: Sequence[str]) -> IdentityTraits:
        own = [each for each, owner in self._owners(mrns, is_confirmed=False).items() if owner == patient]
        own = own or self._typed(patient, mrns)
        return reduce(IdentityTraits.joined, (self._about(each).traits for each in own), _NO_TRAITS)

    def _hidden(self, traits: IdentityTraits) -> IdentityTraits:
        return traits.blinded(self._data_keys.digest)

    def store_traits(self, patient: bytes, mrns: Sequence[str], traits: IdentityTraits) -> None:
        """Do what ``learn`` does, as a part of this thread's transaction."""
        with self._changing:
            known = self._traits(patient, mrns).joined(self._hidden(traits))
            for mrn in mrns:
                about = self._about(mrn)
                if self.owner(mrn) == patient and (joined := about.traits.joined(known)) != about.traits:
                    self._info.put(mrn, replace(about, traits=joined, is_restored=False))

    def _remember(self, patient: bytes, mrns: Sequence[str], confirmation: ChangeAttribution | None) -> None:
        with self._changing:
            deciding = self.identifying_mrns(mrns)
            own = list[str]()
            for mrn in filter(self.may_identify, mrns):
                about = self._about(mrn)
                owner = self.owner(mrn)
                if mrn not in deciding and owner not in (None, patient):
                    self._info.put(mrn, msgspec.structs.replace(about, is_shared=True))
                    for table in (self._confirmed, self._charts):
                        table.erase(mrn)
                elif not about.is_shared:
                    own.append(mrn)
            if own:
                self._link(patient, own, confirmation)

    def _link(self, patient: bytes, mrns: Sequence[str], confirmation: ChangeAttribution | None) -> None:
        self._data_keys.require_second_place()
        with self._changing:
            self._list(patient, mrns)
            for mrn in mrns:
                if self.owner(mrn) is None:
                    others = tuple(each for each in mrns if each != mrn)
                    self._info.put(mrn, _MrnInfo(came_with=others))
                    self._charts.put(mrn, patient)
                if confirmation:
                    self._confirm(mrn, patient, confirmation)

    def _confirm(self, mrn: str, patient: bytes, cause: ChangeAttribution) -> None:
        owner = self.owner(mrn)
        if owner and owner != patient:
            about = self._about(mrn)
            # After a crash, the trace may have this move although it did not happen.
            before = about.moves[:-1] if about.moves and about.moves[-1].target != owner else about.moves
            moves = (*before, MrnMove(owner, patient, cause))
            self._info.put(mrn, msgspec.structs.replace(about, moves=moves))
        if not self._is_confirmed(mrn):
            self._confirmed.put(mrn, MARK)
        if owner != patient:
            self._charts.put(mrn, patient)
            if owner:
                self._note_move(MrnMoveInTombstone(cause.time_ms, mrn, owner, patient, cause.by))

    def _list(self, patient: bytes, mrns: Sequence[str]) -> None:
        if not self._is_linked(patient):
            self._linked.put(patient, MARK)
        listed = list(self._listed(patient))
        for place, mrn in enumerate((each for each in dict.fromkeys(mrns) if each not in listed), len(listed)):
            self._mrns.put(_place(patient, place), mrn)

    def _listed(self, patient: bytes) -> Iterator[str]:
        """Yield all numbers that were ever stored for a patient, the oldest first."""
        for place in count():
            mrn = self._mrns.get(_place(patient, place))
            if mrn is None:
                return
            yield mrn

    def _is_linked(self, patient: bytes) -> bool:
        return self._linked.get(patient) is not None

    def _is_confirmed(self, mrn: str) -> bool:
        return self._confirmed.get(mrn) is not None

    def _find_patient(self, mrn: str, patient_id: str, did: bytes) -> IndexedPatient | None:
        if mrn and not self.may_identify(mrn):
            return None
        if mrn:
            found = self.owner(mrn)
        elif patient_id:
            found = self._by_fhir_id.get(patient_id)
        else:
            found = did
        if not found or not self._is_linked(found):
            return None
        mrns = self.mrns_of(found)
        if mrn and mrn not in mrns:
            mrns.append(mrn)
        with self._changing:
            known_id = self._fhir_ids.get(found)
            if known_id is None:
                known_id = token_hex(16)
                self._by_fhir_id.put(known_id, found)
                self._fhir_ids.put(found, known_id)
        return IndexedPatient(found, tuple(mrns), known_id)

    def _about(self, mrn: str) -> _MrnInfo:
        return self._info.get(mrn) or _MrnInfo()


def _is_local(mrn: str) -> bool:
    """Tell whether an MRN is the id of a Patient resource, or was typed without a system."""
    return mrn.startswith(("|", DESK_SYSTEM))


def _place(patient: bytes, place: int) -> bytes:
    return patient + place.to_bytes(2)


_FINDS_CHART = Keep("the MRN must not get a second chart")
_OWN_IDS = Drop("each FHIR server has its own ids")
_CHARTS = ValueFamily(
    "number ",
    BY_MRN,
    bytes,
    content="an MRN's chart",
    on_damage="fail",
    at_merger=With("person"),
    at_forget=_FINDS_CHART,
    after_restore="peers",
)
_INFO = ValueFamily(
    "about number ",
    BY_MRN,
    _MrnInfo,
    content="an MRN's moves and merges, and keyed digests of the names and birth dates that came with it",
    on_damage="fail",
    at_merger=With("person"),
    at_forget=Keep("it loses the digests with `person`"),
    after_restore="backup",
)
_CONFIRMED = ValueFamily(
    "confirmed number ",
    BY_MRN,
    bytes,
    content="says that somebody has confirmed whose MRN it is",
    on_damage="fail",
    at_merger=With("person"),
    at_forget=_FINDS_CHART,
    after_restore="backup",
)
_LINKED = ValueFamily(
    "patient ",
    BY_PATIENT,
    bytes,
    content="says that a chart has had an MRN",
    on_damage="fail",
    at_merger=With("person"),
    at_forget=_FINDS_CHART,
    after_restore="peers",
)
_MRNS = ValueFamily(
    "number of ",
    Key[bytes]("DID, position"),
    str,
    content="one of the MRNs that a chart has had",
    on_damage="fail",
    at_merger=With("person"),
    at_forget=_FINDS_CHART,
    after_restore="peers",
)
_BY_FHIR_ID = ValueFamily(
    "patient by id ",
    Key[str]("FHIR id"),
    bytes,
    content="the chart with an id at the gateway",
    on_damage="fail",
    at_merger=_OWN_IDS,
    at_forget=NO_NAMES,
    after_restore="backup",
)
_FHIR_IDS = ValueFamily(
    "id of patient ",
    BY_PATIENT,
    str,
    content="a chart's id at the gateway",
    on_damage="fail",
    at_merger=_OWN_IDS,
    at_forget=NO_NAMES,
    after_restore="backup",
)
MRN_MOVES = Table(
    "moved",
    Key[bytes]("keyed hash"),
    MrnMoveInTombstone,
    content="a move of an MRN to another chart, for its tombstone",
    on_damage="fail",
    at_merger=Drop("the moves are carried out in the backup first"),
    at_forget=_FINDS_CHART,
    after_restore="peers",
)
