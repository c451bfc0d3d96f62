"""Stores who this hospital's patients are, and finds them for clinicians. The ledger has no names or numbers.

Numbers, names, birth dates and addresses are sealed and stored with the data keys, so every backup has them. A number
is written as ``system|value``. The id of a Patient resource counts as a number without a system.

``PatientSearch`` finds a patient by number or name, and ``LinkedFiles`` finds a patient's other files in an emergency.
Both are here because they ask other hospitals which files belong to a person, which the ledger does not show.
"""

import logging
import os
import re
from base64 import b64decode, b64encode
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, date, datetime
from functools import reduce
from itertools import count
from pathlib import Path
from secrets import token_hex
from threading import RLock, local
from typing import Annotated, Literal, NamedTuple, Protocol, TypeVar

import msgspec
import trio
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.keys.encryption import SealError, open_at_rest, read_link, seal_at_rest
from caretrace.keys.private_file import sync_folder
from caretrace.operations.patient_names import NameText
from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from caretrace.protocol.declaring import StateReader
from node.formats.fhir.patient_matching import (
    SEXES,
    Demographics,
    Traits,
    birth_dates,
    distance,
    is_of_state,
    is_placeholder,
    number_to_show,
    one_line,
    traits_of,
)
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import Custodian
from node.hospital.member.peer_service import PeerService
from node.hospital.member.threads import in_thread
from node.hospital.vault.data_keys import DataKeys
from node.hospital.vault.errors import DataKeyDamagedError, VaultError, VaultUnreachableError
from node.hospital.vault.line_files import APPENDING, rewrite_lines
from node.ledger.contracts.emergency import CASES, EmergencyEntry, permits
from node.ledger.contracts.entries import (
    CUSTODIANS,
    MEMBER_NAMES,
    MEMBERS,
    PEOPLE,
    Practitioner,
    acts_for,
    present_name,
)
from node.ledger.contracts.people import LINKS, LinkEntry, has_enrolled
from node.ledger.contracts.signers import load_signing_keys, validity
from node.ledger.contracts.treatment import TREATING

log = logging.getLogger("caretrace.custody")

T = TypeVar("T")


def _load(data_keys: DataKeys, name: bytes, form: type[T]) -> T | None:
    content = data_keys.find_known(name)
    try:
        return None if content is None else msgspec.msgpack.decode(content, type=form)
    except msgspec.DecodeError as error:
        raise DataKeyDamagedError(f"a patient's stored number or name is malformed: {error}") from None


# --- Numbers ----------------------------------------------------------------------------------------------------------
# The node remembers which patient each number belongs to, and which records came by it. So it can check that a file
# belongs to the given patient, and correct a wrong link. For this, it compares names and birth dates as keyed digests.

Standing = Literal["known", "first", "unfamiliar", "another"]

DESK_SYSTEM = "urn:caretrace:patient-number"
"""The system of a number that somebody has typed, if the settings name none."""

_CONFIRMED, _ID, _ID_OF = b"confirmed ", b"patient by id ", b"id of patient "
_ABOUT, _DELIVERY, _MOVE = b"about ", b"delivery of ", b"move of "
_NO_TRAITS = Traits()


class KnownPatient(NamedTuple):
    """A patient of this hospital, with the hospital's numbers and the id on its FHIR server.

    The id is random, because a digest of the DID would be the same at all hospitals.
    """

    did: bytes
    numbers: tuple[str, ...]
    id: str


class Cause(msgspec.Struct, frozen=True):
    """When a link was confirmed or corrected, by whom, and why."""

    time_ms: int
    by: str
    reason: str


class NumberMove(msgspec.Struct, frozen=True):
    """The end of a wrong link: whose number it was, and whose it became."""

    source: bytes
    target: bytes
    cause: Cause


class MovedNumber(NamedTuple):
    """A move of a number, as its tombstone has it."""

    time_ms: int
    number: str
    source: bytes
    target: bytes
    by: str


class RecordMove(msgspec.Struct, frozen=True):
    """The version of a record that moves to another patient, and the new record once the move is complete."""

    version: bytes
    result: bytes = b""


class _About(msgspec.Struct, frozen=True):
    """What is known of a number beside its patient. Earlier releases stored none of it.

    ``came_with`` are the other numbers in the file that first had this one. ``is_shared``: it came for two patients.
    ``replaces`` is the number that the EHR had for this patient before. The file got this one only because the EHR has
    ``merged_into`` another.
    """

    came_with: tuple[str, ...] = ()
    traits: Traits = _NO_TRAITS
    moves: tuple[NumberMove, ...] = ()
    is_shared: bool = False
    replaces: str = ""
    merged_into: str = ""


class _Delivery(msgspec.Struct, frozen=True):
    """Records that came together, and the digests of the numbers by which their patient was named."""

    records: tuple[bytes, ...]
    numbers: frozenset[str]


class PatientNumbers:
    """Finds patients by the hospital's numbers.

    Attributes:
        on_move: called after a confirmation has taken a number from another patient.
    """

    def __init__(self, data_keys: DataKeys, own_system: str = "", systems: Collection[str] = ()) -> None:
        """Store everything with the data keys, so that every backup has it.

        ``own_system`` is that of the hospital's numbers. If ``systems`` are given, no others identify a patient.
        """
        self._data_keys = data_keys
        self.named_systems = frozenset(filter(None, (own_system, *systems)))
        self._is_strict = bool(systems)
        self._changing = RLock()
        self._moved = data_keys.rows("moved")
        self._move_count = 0
        self.on_move: Callable[[], None] = lambda: None

    def may_identify(self, number: str) -> bool:
        """Tell whether a number can stand for a patient. Ids and the numbers that people have typed always can."""
        if _is_local(number):
            return True
        return not is_placeholder(number) and (not self._is_strict or self._is_named(number))

    def identifying(self, numbers: Sequence[str]) -> list[str]:
        """Return those of a person's numbers that say who it is. Beside one of a named system, others do not."""
        usable = [*filter(self.may_identify, numbers)]
        has_named = any(map(self._is_named, usable))
        return [each for each in usable if not has_named or self._is_named(each) or _is_local(each)]

    def _is_named(self, number: str) -> bool:
        return number.rpartition("|")[0] in self.named_systems

    async def compare(self, patient: bytes, numbers: Sequence[str], *, is_confirmed: bool = False) -> Standing:
        """Tell whether numbers from a file belong to a patient (a DID).

        Returns ``first`` if no number of the patient is known yet, and ``unfamiliar`` if only other numbers are known.
        With ``is_confirmed``, somebody has confirmed whose numbers these are. Then only confirmed numbers count.
        """
        return await in_thread(self._compare, patient, numbers, is_confirmed)

    async def differences(self, patient: bytes, numbers: Sequence[str], traits: Traits) -> list[str]:
        """Return which traits in a file contradict those that came with the patient's numbers before."""
        if traits == _NO_TRAITS:
            return []
        return await in_thread(lambda: self._traits(patient, numbers).differences(self._hidden(traits)))

    async def link(self, patient: bytes, numbers: Sequence[str], confirmation: Cause | None = None) -> None:
        """Store that these numbers belong to a patient, one after the other.

        Only a confirmation takes a number from another patient. The old link then stays as a trace.
        """
        with self._reporting_moves():
            await in_thread(self._link, patient, numbers, confirmation)

    async def remember(self, patient: bytes, numbers: Sequence[str], confirmation: Cause | None) -> None:
        """Link the numbers of a file. If a number that did not count is another patient's, it becomes nobody's."""
        with self._reporting_moves():
            await in_thread(self._remember, patient, numbers, confirmation)

    @contextmanager
    def _reporting_moves(self) -> Iterator[None]:
        before = self._move_count
        try:
            yield
        finally:
            if self._move_count != before:
                self.on_move()

    async def learn(self, patient: bytes, numbers: Sequence[str], traits: Traits) -> None:
        """Store the traits of a patient with those of the numbers that are theirs."""
        await in_thread(self._learn, patient, numbers, traits)

    async def find_patient(self, *, number: str = "", patient_id: str = "", did: bytes = b"") -> KnownPatient | None:
        """Return a patient by number, id or DID; None if no number of the patient is known here.

        Numbers that an earlier release has stored also find their patient, but are not in the list of numbers.
        """
        return await in_thread(self._find_patient, number, patient_id, did)

    async def note_delivery(self, records: Sequence[bytes], numbers: Sequence[str]) -> None:
        """Store by which numbers the patient of new records was named."""
        if numbers:
            await in_thread(self.keep_delivery, records, numbers)

    # The methods below block on the disk.

    def keep_delivery(self, records: Sequence[bytes], numbers: Sequence[str]) -> None:
        """Do what ``note_delivery`` does, as a part of this thread's transaction."""
        if records and numbers:
            self._keep(_DELIVERY + records[0], _Delivery(tuple(records), self.digests(numbers)))

    def owner(self, number: str) -> bytes | None:
        """Return the patient that a number belongs to."""
        return self._data_keys.find_known(_number(number))

    def numbers_of(self, patient: bytes) -> list[str]:
        """Return the numbers that belong to a patient now, the oldest first."""
        return [each for each in self._listed(patient) if self.owner(each) == patient]

    def void_numbers(self, patient: bytes) -> list[str]:
        """Return the numbers that were linked to a patient, but identify nobody."""
        return [each for each in self._listed(patient) if not self.may_identify(each) or self._about(each).is_shared]

    def moves(self, number: str) -> tuple[NumberMove, ...]:
        """Return how a number was moved between patients, the oldest move first."""
        return self._about(number).moves

    def former_files(self, patient: bytes) -> list[tuple[str, bytes]]:
        """Return a patient's numbers that other files had before, with each of these files."""
        moves = ((number, each.source) for number in self.numbers_of(patient) for each in self.moves(number))
        return [(number, source) for number, source in moves if source != patient]

    def merge_moves(self, told: Iterable[MovedNumber]) -> list[MovedNumber]:
        """Repeat the moves that this store has missed, each once. Return the stored moves that are not among them."""
        with self._changing:
            given, stored = {*told}, {msgspec.msgpack.decode(row, type=MovedNumber) for _, row in self._moved.items()}
            newest_ms = {each.number: each.time_ms for each in sorted(stored)}
            for move in sorted(given - stored):
                if move.time_ms >= newest_ms.get(move.number, 0) and self.owner(move.number) == move.source:
                    self._link(move.target, [move.number], Cause(move.time_ms, move.by, "repeated after a restoration"))
                else:
                    self._note_move(move)
        return sorted(stored - given)

    def _note_move(self, move: MovedNumber) -> None:
        row = msgspec.msgpack.encode(move)
        self._moved.put(bytes.fromhex(self._data_keys.digest(row.hex())), row)
        self._move_count += 1

    def digests(self, numbers: Collection[str]) -> frozenset[str]:
        """Return numbers in the form in which ``deliveries`` has them."""
        return frozenset(map(self._data_keys.digest, numbers))

    def deliveries(self, records: Collection[bytes]) -> dict[bytes, frozenset[str]]:
        """Return the digests of the numbers that each record came by, if known. Give all records of a patient."""
        found = (_load(self._data_keys, _DELIVERY + record, _Delivery) for record in records)
        return {record: each.numbers for each in found if each for record in each.records}

    def adopt(self, old: "PatientNumbers", patient: bytes, number: str, renamed: str, traits: Traits) -> None:
        """Link a predecessor's ``number`` of a patient with some traits, under the name that it has here."""
        with self._changing:
            self._link(patient, [renamed], None)
            self._learn(patient, [renamed], traits)
            if renamed == number and (former := old._about(number).replaces):
                self.note_renumbering(former, number)
            if renamed == number and (survivor := old._about(number).merged_into):
                self.note_merge(number, survivor)
            if old._is_confirmed(number) and self.owner(renamed) == patient and not self._is_confirmed(renamed):
                self._data_keys.keep_known(_CONFIRMED + _number(renamed), b"\x01")

    def note_renumbering(self, old: str, new: str) -> None:
        """Store that the EHR has given a patient a new number."""
        with self._changing:
            self._keep(_ABOUT + _number(new), msgspec.structs.replace(self._about(new), replaces=old))

    def note_merge(self, duplicate: str, survivor: str) -> None:
        """Store that a file has a number only because the EHR has merged it into another."""
        with self._changing:
            self._keep(_ABOUT + _number(duplicate), replace(self._about(duplicate), merged_into=survivor))

    def renumberings(self, numbers: Collection[str], patient: bytes) -> list[str]:
        """Return a patient's other numbers that have replaced these or were replaced by them, directly or not.

        A duplicate follows its survivor, but not the other way round: moving it may undo a wrong merge.
        """
        own, found = self.numbers_of(patient), [*numbers]
        about = {each: self._about(each) for each in (*own, *numbers)}

        def follows(one: str, other: str) -> bool:
            pairs = (about[one].replaces, other), (about[other].replaces, one), (about[one].merged_into, other)
            return any(number in (named, f"{DESK_SYSTEM}|{named.rpartition('|')[2]}") for named, number in pairs)

        for number in found:
            found += [each for each in own if each not in found and follows(each, number)]
        return found[len(numbers) :]

    def unlink(self, number: str) -> None:
        """Remove a number that was typed by mistake, so that its real patient can get it."""
        with self._changing:
            for prefix in (_CONFIRMED, _ABOUT, b""):
                self._data_keys.forget_known(prefix + _number(number))

    def forget_traits(self, number: str) -> None:
        """Remove the digests of the names and birth dates that came with a number."""
        with self._changing:
            if (about := self._about(number)).traits != _NO_TRAITS:
                self._keep(_ABOUT + _number(number), msgspec.structs.replace(about, traits=_NO_TRAITS))

    def record_move(self, record: bytes) -> RecordMove | None:
        """Return how far a record has moved with a number; None if it has not. Give its first version."""
        return _load(self._data_keys, _MOVE + record, RecordMove)

    def keep_record_move(self, record: bytes, move: RecordMove) -> None:
        """Store how far a record has moved."""
        self._keep(_MOVE + record, move)

    def companions(self, numbers: Sequence[str], *, only_ids: bool) -> list[str]:
        """Return the other numbers of the same patient that came with these, and that the patient did not have before.

        Another number of the same system is left out, because it may be another person's.
        """
        found = []
        for number in numbers:
            owner, (system, _, value) = self.owner(number), number.rpartition("|")
            for other in self.numbers_of(owner) if owner else ():
                other_system = other.rpartition("|")[0]
                is_wanted = not other_system or (other_system != system and not only_ids)
                if is_wanted and (number in self._about(other).came_with or other == f"|{value}"):
                    found.append(other)
        return [each for each in dict.fromkeys(found) if each not in numbers]

    def _compare(self, patient: bytes, numbers: Sequence[str], is_confirmed: bool) -> Standing:
        owners = set(self._owners(numbers, is_confirmed).values())
        if owners - {patient}:
            return "another"
        if owners or self._typed(patient, numbers):
            return "known"
        # A patient whose only number was moved away has none.
        has_others = self.numbers_of(patient) or (self._is_linked(patient) and not any(self._listed(patient)))
        return "unfamiliar" if has_others else "first"

    def _typed(self, patient: bytes, numbers: Sequence[str]) -> list[str]:
        """Return the numbers that the desk has typed for a patient without a system, and that are among these."""
        typed = (
            f"{DESK_SYSTEM}|{each.rpartition('|')[2]}" for each in self.identifying(numbers) if not each.startswith("|")
        )
        return [each for each in typed if self.owner(each) == patient]

    def _owners(self, numbers: Sequence[str], is_confirmed: bool) -> dict[str, bytes]:
        """Return the patients of the known numbers."""

        def owners(asked: Sequence[str]) -> dict[str, bytes]:
            counting = [each for each in asked if not is_confirmed or self._is_confirmed(each)]
            return {each: owner for each in counting if (owner := self.owner(each))}

        numbers = self.identifying(numbers)
        of_systems = [number for number in numbers if not number.startswith("|")]
        found = owners(of_systems)
        # Two systems may use the same id for different patients. So use ids only if no number with a system is known.
        return found if found or (is_confirmed and of_systems) else owners(numbers)

    def _traits(self, patient: bytes, numbers: Sequence[str]) -> Traits:
        own = [each for each, owner in self._owners(numbers, is_confirmed=False).items() if owner == patient]
        own = own or self._typed(patient, numbers)
        return reduce(Traits.joined, (self._about(each).traits for each in own), _NO_TRAITS)

    def _hidden(self, traits: Traits) -> Traits:
        return traits.hidden(self._data_keys.digest)

    def _learn(self, patient: bytes, numbers: Sequence[str], traits: Traits) -> None:
        with self._changing:
            known = self._traits(patient, numbers).joined(self._hidden(traits))
            for number in numbers:
                about = self._about(number)
                if self.owner(number) == patient and (joined := about.traits.joined(known)) != about.traits:
                    self._keep(_ABOUT + _number(number), msgspec.structs.replace(about, traits=joined))

    def _remember(self, patient: bytes, numbers: Sequence[str], confirmation: Cause | None) -> None:
        with self._changing:
            deciding, own = self.identifying(numbers), list[str]()
            for number in filter(self.may_identify, numbers):
                about, owner = self._about(number), self.owner(number)
                if number not in deciding and owner not in (None, patient):
                    self._keep(_ABOUT + _number(number), msgspec.structs.replace(about, is_shared=True))
                    for prefix in (_CONFIRMED, b""):
                        self._data_keys.forget_known(prefix + _number(number))
                elif not about.is_shared:
                    own.append(number)
            if own:
                self._link(patient, own, confirmation)

    def _link(self, patient: bytes, numbers: Sequence[str], confirmation: Cause | None) -> None:
        with self._changing:
            self._list(patient, numbers)
            for number in numbers:
                if self.owner(number) is None:
                    others = tuple(each for each in numbers if each != number)
                    self._keep(_ABOUT + _number(number), _About(others))
                    self._data_keys.keep_known(_number(number), patient)
                if confirmation:
                    self._confirm(number, patient, confirmation)

    def _confirm(self, number: str, patient: bytes, cause: Cause) -> None:
        owner = self.owner(number)
        if owner and owner != patient:
            about = self._about(number)
            # After a crash, the trace may have this move although it did not happen.
            before = about.moves[:-1] if about.moves and about.moves[-1].target != owner else about.moves
            moves = (*before, NumberMove(owner, patient, cause))
            self._keep(_ABOUT + _number(number), msgspec.structs.replace(about, moves=moves))
        if not self._is_confirmed(number):
            self._data_keys.keep_known(_CONFIRMED + _number(number), b"\x01")
        if owner != patient:
            self._data_keys.keep_known(_number(number), patient)
            if owner:
                self._note_move(MovedNumber(cause.time_ms, number, owner, patient, cause.by))

    def _list(self, patient: bytes, numbers: Sequence[str]) -> None:
        if not self._is_linked(patient):
            self._data_keys.keep_known(b"patient " + patient, b"\x01")
        listed = list(self._listed(patient))
        for place, number in enumerate((each for each in dict.fromkeys(numbers) if each not in listed), len(listed)):
            self._data_keys.keep_known(_place(patient, place), number.encode())

    def _listed(self, patient: bytes) -> Iterator[str]:
        """Yield all numbers that were ever stored for a patient, the oldest first."""
        for place in count():
            number = self._data_keys.find_known(_place(patient, place))
            if number is None:
                return
            yield number.decode()

    def _is_linked(self, patient: bytes) -> bool:
        return self._data_keys.find_known(b"patient " + patient) is not None

    def _is_confirmed(self, number: str) -> bool:
        return self._data_keys.find_known(_CONFIRMED + _number(number)) is not None

    def _find_patient(self, number: str, patient_id: str, did: bytes) -> KnownPatient | None:
        find = self._data_keys.find_known
        if number and not self.may_identify(number):
            return None
        found = self.owner(number) if number else find(_ID + patient_id.encode()) if patient_id else did
        if not found or not self._is_linked(found):
            return None
        numbers = self.numbers_of(found)
        if number and number not in numbers:
            numbers.append(number)
        with self._changing:
            known_id = find(_ID_OF + found)
            if known_id is None:
                known_id = token_hex(16).encode()
                self._data_keys.keep_known(_ID + known_id, found)
                self._data_keys.keep_known(_ID_OF + found, known_id)
        return KnownPatient(found, tuple(numbers), known_id.decode())

    def _about(self, number: str) -> _About:
        return _load(self._data_keys, _ABOUT + _number(number), _About) or _About()

    def _keep(self, name: bytes, value: msgspec.Struct) -> None:
        self._data_keys.keep_known(name, msgspec.msgpack.encode(value))


def _is_local(number: str) -> bool:
    return number.startswith(("|", DESK_SYSTEM))


def _number(number: str) -> bytes:
    return b"number " + number.encode()


def _place(patient: bytes, place: int) -> bytes:
    return b"number of " + patient + place.to_bytes(2)


# --- Names ------------------------------------------------------------------------------------------------------------
# Names are stored by number, so a patient needs no key for this. Indexes are written first and may name too many
# numbers, so a crash loses nobody. All methods block on the disk.

_FIRST_BIRTH = date(1900, 1, 1)
_SYSTEMS_MAX = 32
_SYSTEMS = b"systems of numbers"
_PATTERNS_MAX = 32
_PATTERNS = b"patterns of numbers"
"""Lists how the numbers of imported tables are written: ``urn:north|P-00000`` for ``urn:north|P-04711``."""
_PATTERNED = re.compile(r"(.+\|[^0-9|]{0,3})([0-9]{1,20})")


class NamedPatient(NamedTuple):
    """A patient of this hospital. ``did`` is None if they have no key; ``person`` is empty if no name is known."""

    did: bytes | None
    numbers: tuple[str, ...]
    person: Demographics

    @property
    def number(self) -> str:
        """The number that lists show."""
        return number_to_show(self.numbers)


class _Entry(msgspec.Struct, frozen=True):
    """What is stored under a number.

    Attributes:
        revision: of a patient's entries, the one with the highest revision counts.
        typed_for: the patient for whom somebody typed this number, until a file confirms the name. If the number moves
            to another patient, it was a typing error, and the name does not move with it.
    """

    person: Demographics
    revision: int
    typed_for: bytes = b""


class _Batch(local):
    """The indexes that this thread has read or changed while it stores many patients, and the names of the changed."""

    lists: dict[bytes, list[str]] | None = None
    changed: set[bytes]


class PatientNames:
    """Finds patients by number, birth date or family name.

    Attributes:
        are_withheld: set while a restored home may have names that were forgotten. Reading one then fails.
        additions, removals: count the changes since the start, for those who keep names in memory.
    """

    are_withheld = False
    additions = removals = 0

    def __init__(self, data_keys: DataKeys, numbers: PatientNumbers, system: str = "") -> None:
        """``system`` is that of the numbers which people type without one."""
        self._data_keys = data_keys
        self._numbers = numbers
        self._system = system
        self._changing = RLock()
        self._batch = _Batch()

    def by_number(self, number: str) -> NamedPatient | None:
        """Return the patient with a ``system|value``; None if this hospital does not know the number."""
        if did := self._numbers.owner(number):
            numbers = tuple(dict.fromkeys((number, *self._numbers.numbers_of(did))))
            return NamedPatient(did, numbers, self._newest(numbers).person)
        entry = self._entry(number)
        return None if entry is None else NamedPatient(None, (number,), entry.person)

    def by_did(self, did: bytes) -> NamedPatient | None:
        """Return the patient with a DID; None if they have no number here."""
        numbers = self._numbers.numbers_of(did)
        return NamedPatient(did, tuple(numbers), self._newest(numbers).person) if numbers else None

    def by_typed_number(self, typed: str) -> list[NamedPatient]:
        """Return the patients with a number. It needs no system; case, separators and leading zeros do not count."""
        return self._patients([typed] if "|" in typed else self._with_value(typed))

    def by_birth_date(self, day: str) -> list[NamedPatient]:
        """Return the patients who were born on a day, and those of whom only its month or year is known."""
        dates = (day, day[:7], day[:4])
        numbers = [number for each in dates for number in self._listed(_index("born", each))]
        found = self._patients(sorted(numbers, key=lambda each: not each.startswith(f"{self._system}|")))
        return [each for each in found if each.person.birth_date in dates]

    def by_family_word(self, word: str) -> list[NamedPatient]:
        """Return the patients who have or had a family name, given as one of ``Demographics.family_words``."""
        found = self._patients(self._listed(_index("named", word)))
        return [each for each in found if word in each.person.family_words]

    def whole_number(self, typed: str) -> str:
        """Return a typed number as ``system|value``."""
        if "|" in typed:
            return typed
        known = [each for each in self._with_value(typed) if self.by_number(each)]
        own = [each for each in known if not self._system or each.startswith(f"{self._system}|")]
        return own[0] if len(own) == 1 else f"{self._system or DESK_SYSTEM}|{typed}"

    def is_typed(self, number: str) -> bool:
        """Tell whether a number was typed for its patient, and no file has confirmed it."""
        entry = self._entry(number)
        return bool(entry and entry.typed_for)

    def learn(self, did: bytes, numbers: Sequence[str], stated: Demographics) -> None:
        """Add what a file says of a patient, under those of its numbers that are theirs."""
        with self._changing:
            own = [each for each in numbers if self._numbers.owner(each) == did]
            newest = self._newest(self._numbers.numbers_of(did) + own)
            person = newest.person.updated(stated)
            entry = _Entry(person, newest.revision + (person != newest.person))
            for number in own:
                self._keep(number, entry)

    def note_death(self, did: bytes, death: str) -> None:
        """Store what the EHR says now of a patient's death. Nothing is stored of one whose name is forgotten."""
        with self._changing:
            known = self.by_did(did)
            if known and known.person.name and death != known.person.death and (death or known.person.has_died):
                self.learn(did, known.numbers, replace(known.person, death=death or "no"))

    def state(self, number: str, person: Demographics, *, is_new_link: bool = False) -> None:
        """Store what somebody has typed. It replaces what was known of the patient."""
        with self._changing, self._data_keys.store.together():
            known = self.by_number(number)
            newest = self._newest(known.numbers if known else ())
            typed_for = known.did if known and (is_new_link or self.is_typed(number)) else None
            self._keep(number, _Entry(person, newest.revision + 1, typed_for or b""))

    def import_all(self, rows: Sequence[tuple[str, Demographics]]) -> list[str]:
        """Add what a table says of some numbers, in one transaction. Return those that are known as other people's."""
        with self._changing, self._data_keys.store.together():
            lists = self._batch.lists = {}
            self._batch.changed = set()
            try:
                refused = [number for number, person in rows if not self._import(number, person)]
            finally:
                self._batch.lists = None
            for index in self._batch.changed:
                self._keep_list(index, lists[index])
        return refused

    def _import(self, number: str, stated: Demographics) -> bool:
        self.require_shown()
        # Most rows are of patients without a key, and new or unchanged. Two reads decide that.
        before, is_keyless = self._stored(number), self._numbers.owner(number) is None
        if is_keyless and (before is None or before.typed_for):
            self._replace(number, before, _Entry(stated, 1))
        elif is_keyless and before and before.person == stated:
            return True
        elif (known := self.by_number(number)) and stated != known.person:
            if traits_of([known.person.resource()]).differences(traits_of([stated.resource()])):
                return False
            if (person := known.person.updated(stated)) != known.person:
                self.state(number, person)
        return True

    def numbers_to_forget(self, did: bytes, numbers: Iterable[str]) -> list[str]:
        """Return a patient's numbers, with the given ones. In an older backup, one of those may be somebody else's."""
        own = self._numbers.numbers_of(did) if did else []
        return [*{*own, *(each for each in numbers if self._numbers.owner(each) in (None, did))}]

    def stored(self, numbers: Iterable[str]) -> list[Demographics]:
        """Return what ``forget`` would remove."""
        return [each.person for each in map(self._stored, numbers) if each]

    def forget(self, numbers: Iterable[str]) -> None:
        """Remove the names, birth dates and addresses under these numbers, and their digests."""
        with self._changing:
            for number in numbers:
                if entry := self._stored(number):
                    for index in _indexes(entry.person):
                        self._unlist(index, number)
                self._numbers.forget_traits(number)
                self._data_keys.forget_known(_index("person", number))
                if self._numbers.owner(number) is None:
                    self._unlist(_value_index(number), number)
                self.removals += 1

    def adopted_number(self, old: "PatientNames", member: str, number: str) -> str:
        """Return what a number of the predecessor ``member`` is called here.

        It gets the member's name if it has no system of its own, or if it belongs to somebody else here.
        """
        system, _, value = number.rpartition("|")
        if system in ("", DESK_SYSTEM):
            return f"{DESK_SYSTEM}:{member}{'' if system else ':id'}|{value}"
        here, there = self.by_number(number), old.by_number(number)
        is_same = here and there and (here.did == there.did if here.did and there.did else here.person == there.person)
        return number if here is None or is_same else f"{DESK_SYSTEM}:{member}:{number}"

    def adopt_patient(self, old: "PatientNames", member: str, did: bytes) -> None:
        """Add a patient's numbers and name from a predecessor. A name that is known here stays."""
        if found := old.by_did(did):
            self._adopt(old, member, found)

    def adopt_keyless(self, old: "PatientNames", member: str, now_ms: int) -> None:
        """Add a predecessor's patients who have no key. Only the index of birth dates can list them."""
        for born in _birth_dates(now_ms) if old._listed(_SYSTEMS) else ():
            for found in old._patients(old._listed(_index("born", born))):
                if found.did is None:
                    self._adopt(old, member, found)

    def _adopt(self, old: "PatientNames", member: str, found: NamedPatient) -> None:
        with self._changing:
            for number in found.numbers:
                renamed = self.adopted_number(old, member, number)
                if found.did:
                    self._numbers.adopt(old._numbers, found.did, number, renamed, traits_of([found.person.resource()]))
                known = self.by_number(renamed)
                newest = self._newest(known.numbers if known else ())
                if self._entry(renamed) is None:
                    self._keep(renamed, newest if newest.person != Demographics() else _Entry(found.person, 1))

    def _with_value(self, typed: str) -> list[str]:
        # Earlier releases stored numbers without an index.
        systems = (self._system, *self._listed(_SYSTEMS))
        exact = [f"{system}|{typed.strip()}" for system in systems if system]
        plain = plain_number(typed)
        by_pattern = (each for p in self._listed(_PATTERNS) if plain_number(each := _in_pattern(p, plain)) == plain)
        return list(dict.fromkeys((*exact, *self._listed(_value_index(typed)), *by_pattern)))

    def _patients(self, numbers: Iterable[str]) -> list[NamedPatient]:
        found: dict[bytes | str, NamedPatient] = {}
        for number in numbers:
            if self._numbers.owner(number) not in found and (patient := self.by_number(number)):
                found[patient.did or number] = patient
        return list(found.values())

    def _newest(self, numbers: Iterable[str]) -> _Entry:
        entries = filter(None, map(self._entry, numbers))
        return max(entries, key=lambda each: each.revision, default=_Entry(Demographics(), 0))

    def require_shown(self) -> None:
        """Raise ``VaultUnreachableError`` while a name may be a forgotten one, or a number may have moved."""
        if self.are_withheld:
            raise VaultUnreachableError(
                "this node was restored, and shows no names until it has asked the other members whom it has forgotten"
            )

    def _stored(self, number: str) -> _Entry | None:
        return _load(self._data_keys, _index("person", number), _Entry)

    def _entry(self, number: str) -> _Entry | None:
        self.require_shown()
        entry = self._stored(number)
        return None if entry and entry.typed_for not in (b"", self._numbers.owner(number)) else entry

    def _keep(self, number: str, entry: _Entry) -> None:
        self._replace(number, self._stored(number), entry)

    def _replace(self, number: str, before: _Entry | None, entry: _Entry) -> None:
        if entry == before:
            return
        self.additions += 1
        if system := number.rpartition("|")[0]:
            self._index_value(number)
            if len(self._listed(_SYSTEMS)) < _SYSTEMS_MAX:
                self._list(_SYSTEMS, system)
        indexes = _indexes(entry.person)
        for index in indexes:
            self._list(index, number)
        if before or entry.person != Demographics():
            self._data_keys.keep_known(_index("person", number), msgspec.msgpack.encode(entry))
        for index in _indexes(before.person) - indexes if before else ():
            self._unlist(index, number)

    def _index_value(self, number: str) -> None:
        """Let a typed number find this one. A table's numbers share a few patterns, which saves a seal for each."""
        if self._batch.lists is not None and (found := _PATTERNED.fullmatch(number)):
            pattern, known = found[1] + "0" * len(found[2]), self._listed(_PATTERNS)
            if pattern in known or len(known) < _PATTERNS_MAX:
                self._list(_PATTERNS, pattern)
                return
        self._list(_value_index(number), number)

    def _listed(self, index: bytes) -> list[str]:
        lists = {} if self._batch.lists is None else self._batch.lists
        if index not in lists:
            lists[index] = _load(self._data_keys, index, list[str]) or []
        return lists[index]

    def _list(self, index: bytes, text: str) -> None:
        if text not in (listed := self._listed(index)):
            self._keep_list(index, [*listed, text])

    def _unlist(self, index: bytes, text: str) -> None:
        self._keep_list(index, [each for each in self._listed(index) if each != text])

    def _keep_list(self, index: bytes, texts: list[str]) -> None:
        if self._batch.lists is not None:
            self._batch.lists[index] = texts
            self._batch.changed.add(index)
        elif texts:
            self._data_keys.keep_known(index, msgspec.msgpack.encode(texts))
        else:
            self._data_keys.forget_known(index)


def _birth_dates(now_ms: int) -> Iterable[str]:
    """Return each day, month and year in which a patient can have been born."""
    tomorrow = datetime.fromtimestamp(now_ms / 1000, UTC).toordinal() + 1
    days = (date.fromordinal(each).isoformat() for each in range(_FIRST_BIRTH.toordinal(), tomorrow + 1))
    return dict.fromkeys(each for day in days for each in (day, day[:7], day[:4]))


def _index(kind: str, text: str) -> bytes:
    return f"{kind} {text}".encode()


def plain_number(number: str) -> str:
    """Return a number without its system, letter case, separators and leading zeros."""
    return re.sub(r"[\W_]", "", number.rpartition("|")[2].casefold()).lstrip("0")


def _in_pattern(pattern: str, plain: str) -> str:
    start = pattern.rstrip("0")
    return start + plain.removeprefix(plain_number(start)).zfill(len(pattern) - len(start))


def _value_index(number: str) -> bytes:
    return _index("value", plain_number(number))


def _indexes(person: Demographics) -> set[bytes]:
    born = {_index("born", person.birth_date)} if person.birth_date else set()
    return born | {_index("named", word) for word in person.family_words}


# --- Who has searched -------------------------------------------------------------------------------------------------
# The notes are for the privacy officer: one file a day, and one sealed line for each search.


_NOTE_SUBJECT = b"search"
_NOTES_FILE = "searches-{}.sealed"


class NoteError(VaultUnreachableError):
    """A search cannot be noted, so it is not answered."""

    code = "search.not_noted"


class SearchNote(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One search, with what was typed.

    Attributes:
        who, member: the practitioner's DID and hospital; for the operator or an office, who they said they are.
        patient: the DID that was looked up, instead of a number or a name.
        everywhere: it was an emergency, and all hospitals were asked.
        found: this hospital's numbers of the patients who were shown; DIDs for those of other hospitals.
        forgotten: the patient was forgotten, and what was typed about them is removed.
    """

    time_ms: int
    who: str
    member: str
    number: str = ""
    name: str = ""
    birth_date: str = ""
    patient: str = ""
    everywhere: bool = False
    found: tuple[str, ...] = ()
    forgotten: bool = False


class SearchNotes:
    """The notes of one member. It blocks on the disk."""

    def __init__(self, folder: Path, custodian: Custodian) -> None:
        """Use a folder that backups include. It is created with the first note."""
        self._folder = folder
        self._custodian = custodian

    def add(self, note: SearchNote) -> None:
        """Store a note durably.

        Raises:
            NoteError: it is not stored.
        """
        path = self._folder / _NOTES_FILE.format(datetime.fromtimestamp(note.time_ms / 1000, UTC).date())
        line = self._sealed(note)
        try:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            with APPENDING, open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:
                is_new = not file.tell()
                # The line break comes first, because a crash may have cut off the line before.
                file.write(b"\n" + line)
                file.flush()
                os.fsync(file.fileno())
            if is_new:
                sync_folder(self._folder)
        except OSError as error:
            raise NoteError(f"the node cannot note the search in {path}: {error.strerror}") from None

    def read(self, first: date, last: date) -> Iterator[SearchNote | None]:
        """Yield the notes of some days in UTC, the newest first; None for a line that is damaged."""
        for path in self.files():
            if _NOTES_FILE.format(first) <= path.name <= _NOTES_FILE.format(last):
                yield from map(self._opened, reversed(path.read_bytes().split()))

    def files(self) -> list[Path]:
        """Return the files of the days, the newest first."""
        return sorted(self._folder.glob(_NOTES_FILE.format("*")), reverse=True)

    def rewrite(self, path: Path, change: Callable[[SearchNote], SearchNote]) -> None:
        """Change notes in one of the ``files``.

        Raises:
            NoteError: the file is as it was.
        """

        def changed(line: bytes) -> bytes:
            note = self._opened(line)
            return line if note is None or (new := change(note)) == note else self._sealed(new)

        try:
            rewrite_lines(path, changed)
        except OSError as error:
            raise NoteError(f"the node cannot change the notes in {path}: {error.strerror}") from None

    def is_intact(self, line: bytes) -> bool:
        """Tell whether a line of one of the ``files`` opens."""
        return self._opened(line) is not None

    def identity(self, line: bytes) -> object:
        """Return what tells the line of a search from others, also after a ``rewrite``."""
        note = self._opened(line)
        return (note.time_ms, note.who, note.member) if note else line

    def _sealed(self, note: SearchNote) -> bytes:
        return b64encode(seal_at_rest(self._custodian.encryption_key, msgspec.msgpack.encode(note), _NOTE_SUBJECT))

    def _opened(self, line: bytes) -> SearchNote | None:
        try:
            sealed = b64decode(line, validate=True)  # Otherwise a damaged line break would hide the next note.
            content = open_at_rest(self._custodian.encryption_secrets, sealed, _NOTE_SUBJECT)
            return msgspec.msgpack.decode(content, type=SearchNote)
        except (SealError, ValueError):
            return None


# --- Searches ---------------------------------------------------------------------------------------------------------
# Clinicians find patients, and learn the names of those whom they treat. Nobody can list patients: a search needs a
# number, or a name and a birth date. In an emergency the other hospitals are asked too. Each hospital notes a search
# before it answers.


# A clinician at a bedside waits for this.
REQUEST_TIMEOUT_S = 3.0
FOUND_MAX = 10
PATIENTS_MAX = 100
NUMBERS_PER_HOUR = 120
_HOUR_MS = 3_600_000
_FOUND_FOR_MS = 12 * _HOUR_MS

Treats = Callable[[StateReader, bytes, Practitioner, bytes, int], bool]
"""Tells whether a practitioner treats a patient at a time."""


class Query(Value, frozen=True):
    """What somebody has typed: a number, or a name and a birth date."""

    number: NameText = ""
    name: NameText = ""
    birth_date: NameText = ""


class Match(msgspec.Struct, frozen=True, kw_only=True):
    """A patient as a hospital knows them. Other hospitals state no address, and number and sex only on request."""

    did: bytes | None
    member: str
    name: str
    birth_date: str
    is_exact: bool = True
    number: str = ""
    address: str = ""
    sex: str = ""


class EmergencyFiles(Protocol):
    """Gives files to the patients without a key whom an emergency finds. ``unclaimed.Registrar`` does that."""

    is_on: bool

    async def for_emergency(self, matches: Sequence[Match]) -> tuple[list[Match], bool]:
        """Return the matches with the DIDs that the emergency may use, and whether all registrations are finished."""
        ...


class SearchError(Exception):
    """A search is refused; ``code`` is stable."""

    def __init__(self, code: str, detail: str, field: str) -> None:
        """Give the code, the reason, and the field to correct."""
        super().__init__(detail)
        self.code, self.field = code, field


class _Request(Value, frozen=True):
    """A practitioner's search in an emergency, or the patients whose names they need."""

    practitioner: Bytes32
    height: Uint
    name: NameText
    birth_date: NameText
    patients: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=PATIENTS_MAX)]


_Named = tuple[Bytes32, NameText, NameText, bool]
_Answer = Annotated[tuple[_Named, ...], msgspec.Meta(max_length=PATIENTS_MAX)] | None
NAMES_SERVICE: PeerService[_Request, _Answer] = PeerService(
    "custody.names", Form(_Request, 8192), Form(_Answer, PATIENTS_MAX * 2048), REQUEST_TIMEOUT_S, lambda _: None
)
_Details = Annotated[tuple[tuple[Bytes32, NameText, NameText], ...], msgspec.Meta(max_length=PATIENTS_MAX)] | None
"""The DID, sex and hospital number of each patient."""
DETAILS_SERVICE: PeerService[_Request, _Details] = PeerService(
    "custody.details", Form(_Request, 8192), Form(_Details, PATIENTS_MAX * 2048), REQUEST_TIMEOUT_S, lambda _: None
)
_Deaths = Annotated[tuple[tuple[Bytes32, NameText], ...], msgspec.Meta(max_length=PATIENTS_MAX)] | None
"""The DID of each patient who has died, and the day if it is known."""
DEATHS_SERVICE: PeerService[_Request, _Deaths] = PeerService(
    "custody.deaths", Form(_Request, 8192), Form(_Deaths, PATIENTS_MAX * 1024), REQUEST_TIMEOUT_S, lambda _: None
)


def is_clinician(person: object) -> bool:
    """Tell whether a person may learn patients' names. Researchers, for example, may not."""
    return isinstance(person, Practitioner) and person.role not in ("researcher", "ethics-board", "clerk")


class PatientSearch:
    """Searches this hospital's patients, asks other hospitals, and answers them."""

    def __init__(
        self, context: MemberContext, names: PatientNames, notes: SearchNotes, treats: Treats, files: EmergencyFiles
    ) -> None:
        """Search ``names``, and note each search in ``notes``."""
        self._context = context
        self.names = names
        self.notes = notes
        self._treats = treats
        self._files = files
        self.look_up: Callable[[Query], Awaitable[bool]] | None = None
        """Stores the names of the EHR's patients who fit an emergency's search, and tells whether it has finished."""
        self.on_move: Callable[[bytes], None] = lambda _: None
        """Called with a file that has got another one's number, and so its name."""
        self.on_emergency: Callable[[Query, bytes, Sequence[Match]], Awaitable[None]] | None = None
        """Gets an emergency's search, its practitioner, and this hospital's matches, before they are shown."""
        self._found: dict[tuple[bytes, bytes], tuple[int, Match]] = {}
        self._hour = 0
        self._tried = defaultdict[bytes, set[str]](set)

    @property
    def today(self) -> date:
        """The day in UTC."""
        return datetime.fromtimestamp(self._context.wall_ms() / 1000, UTC).date()

    async def find(self, query: Query, who: bytes | str, *, everywhere: bool = False) -> tuple[list[Match], list[str]]:
        """Return the patients that fit, the best first, and the hospitals that did not answer.

        ``who`` is a practitioner of this hospital, or the name of somebody who works in an office.

        Raises:
            SearchError: the query is incomplete or malformed.
            NoteError: the search cannot be noted.
        """
        self._check(query, who, everywhere=everywhere)
        if everywhere and isinstance(who, bytes):
            found, silent = await self._find_everywhere(query, who)
        else:
            found, silent = await in_thread(self._matches, query, False), []
        found.sort(key=lambda each: not each.is_exact)
        await self._note(who, self._context.member, found, everywhere=everywhere, **msgspec.structs.asdict(query))
        if isinstance(who, bytes):
            self._remember(who, found)
        return found, silent

    async def _find_everywhere(self, query: Query, who: bytes) -> tuple[list[Match], list[str]]:
        found, is_finished = await self._in_emergency(query, who, is_for_others=False)
        others, silent = list[Match](), list[str]()
        if query.name and query.birth_date:
            request = _Request(who, self._context.ledger.head.header.height, query.name, query.birth_date, ())
            others, silent = await self._ask(dict.fromkeys(self.hospitals(), request))
        elif not found:
            # The other hospitals do not know this one's numbers.
            await self._note(who, self._context.member, found, everywhere=True, **msgspec.structs.asdict(query))
            detail = "this hospital has found nobody by the number; give the name and the birth date"
            raise SearchError("search.incomplete", detail, "birth_date" if query.name else "name")
        return _once([*found, *others]), silent + ([] if is_finished else [self._context.member])

    async def _in_emergency(self, query: Query, who: bytes, *, is_for_others: bool) -> tuple[list[Match], bool]:
        """Return this hospital's patients with their files, and whether the answer is complete."""
        is_looked_up = await self.look_up(query) if self.look_up else True
        found, is_finished = await self._files.for_emergency(await in_thread(self._matches, query, is_for_others))
        if self.on_emergency:
            await self.on_emergency(query, who, found)
        # An EHR that is down must not hide a patient whom the node knows.
        return found, is_finished and (is_looked_up or any(each.is_exact for each in found))

    def _check(self, query: Query, who: bytes | str, *, everywhere: bool) -> None:
        if not query.number and not (query.name and query.birth_date):
            detail = "give the name and the birth date" + ("" if everywhere else ", or the hospital's number")
            raise SearchError("search.incomplete", detail, "birth_date" if query.name else "name")
        if query.birth_date and not birth_dates(query.birth_date, self.today):
            detail = "this is not a possible birth date; write it like 1951-02-09 or 9.2.1951"
            raise SearchError("search.birth_date", detail, "birth_date")
        if isinstance(who, bytes) and not query.birth_date:
            # Attack: somebody tries one number after the other, and so lists all patients.
            if self._hour != self._context.wall_ms() // _HOUR_MS:
                self._hour, self._tried = self._context.wall_ms() // _HOUR_MS, defaultdict(set)
            if query.number not in self._tried[who] and len(self._tried[who]) >= NUMBERS_PER_HOUR:
                detail = f"you have tried {NUMBERS_PER_HOUR} numbers in this hour; add the patient's birth date"
                raise SearchError("search.too_many", detail, "birth_date")
            self._tried[who].add(query.number)

    def fitting(self, query: Query) -> list[Match]:
        """Return the patients who fit a search as closely as another hospital requires. This blocks on the disk."""
        return self._matches(query, is_for_others=True)

    def _matches(self, query: Query, is_for_others: bool) -> list[Match]:
        days = birth_dates(query.birth_date, self.today)
        ranked: list[tuple[int, NamedPatient]] = []
        for each in self.names.by_typed_number(query.number) if query.number else ():
            if not days or each.person.birth_date in {day[:end] for day in days for end in (4, 7, 10)}:
                differs = query.name and distance(query.name, each.person) != 0
                ranked.append((1 if differs else -1, each))
        for each in (each for day in days if query.name for each in self.names.by_birth_date(day)):
            wrong = distance(query.name, each.person, needs_given=is_for_others)
            is_whole = each.person.birth_date in days
            # With only a year, a vague name would fit too many.
            if wrong is not None and (is_whole or distance(query.name, each.person, needs_given=True) == 0):
                ranked.append((wrong + (not is_whole), each))
        ranked.sort(key=lambda each: each[0])
        needs_did = is_for_others and not self._files.is_on
        matches = (self._match(each, is_exact=wrong <= 0) for wrong, each in ranked if each.did or not needs_did)
        return _once(matches)[:FOUND_MAX]

    def _match(self, patient: NamedPatient, *, is_exact: bool = True) -> Match:
        person = patient.person
        return Match(
            did=patient.did,
            member=self._context.member,
            name=person.name,
            birth_date=person.birth_date,
            is_exact=is_exact,
            number=patient.number,
            address=person.address,
            sex=person.sex,
        )

    async def names_of(self, patients: Sequence[bytes], who: bytes | None) -> tuple[list[Match], list[str]]:
        """Return the names that a clinician may learn of some patients, and the hospitals that did not answer.

        Without ``who``, return the names that this hospital has.
        """
        found = await in_thread(self._own, patients)
        if who is None:
            return found, []
        treated = await in_thread(self._treated, who, patients)
        lately = {did: kept[1] for did in patients if (kept := self._found.get((who, did))) and self._is_fresh(kept[0])}
        for each in found:
            if each.did and each.did not in treated and each.did not in lately:
                await self._note(who, self._context.member, [each], patient=encode_did(each.did))
                self._remember(who, [each])
        others, silent = await self._ask(self._requests(who, treated - {each.did for each in found} - lately.keys()))
        return _once([*found, *lately.values(), *(each for each in others if each.did in treated)]), silent

    def _requests(self, who: bytes, patients: Iterable[bytes]) -> dict[str, _Request]:
        """Return a request to each other hospital that has registered one of some patients, or keeps records."""
        state, wanted = self._context.state, defaultdict[str, list[bytes]](list)
        for did in patients:
            sponsor = PEOPLE.get(state, did)
            names = (*CUSTODIANS.get(state, did), sponsor.member if sponsor else self._context.member)
            for member in {present_name(name, state) for name in names} - {self._context.member}:
                wanted[member].append(did)
        height = self._context.ledger.head.header.height
        return {to: _Request(who, height, "", "", tuple(dids)) for to, dids in wanted.items()}

    async def deaths(self, patients: Sequence[bytes], who: bytes) -> list[tuple[bytes, str, str]]:
        """Return DID, hospital and day for each death that a hospital tells the clinician who treats the patient."""
        treated = await in_thread(self._treated, who, patients)
        answers = {self._context.member: await in_thread(self._own_deaths, treated)}

        async def ask(member: str, request: _Request) -> None:
            answers[member] = await DEATHS_SERVICE.ask(self._context.peers, member, request) or ()

        async with trio.open_nursery() as nursery:
            for member, request in self._requests(who, treated).items():
                nursery.start_soon(ask, member, request)
        told = ((did, member, one_line(day)) for member, answer in answers.items() for did, day in answer)
        return sorted(each for each in told if each[0] in treated)

    def _own_deaths(self, patients: Iterable[bytes]) -> tuple[tuple[bytes, str], ...]:
        known = ((did, each.person) for did in patients if (each := self.names.by_did(did)))
        return tuple((did, person.death.removeprefix("yes")) for did, person in known if person.has_died)

    async def with_details(self, matches: Sequence[Match], who: bytes) -> list[Match]:
        """Add sex and number to the matches of other hospitals, as far as these tell them to a clinician."""
        height, known = self._context.ledger.head.header.height, dict[tuple[str, bytes | None], tuple[str, str]]()

        async def ask(member: str) -> None:
            dids = tuple(each.did for each in matches if each.did and each.member == member)
            answer = await DETAILS_SERVICE.ask(self._context.peers, member, _Request(who, height, "", "", dids))
            for did, sex, number in answer or ():
                known[member, did] = sex if sex in SEXES else "", one_line(number)

        async with trio.open_nursery() as nursery:
            for member in {each.member for each in matches} - {self._context.member}:
                nursery.start_soon(ask, member)
        told = ((each, known.get((each.member, each.did), (each.sex, each.number))) for each in matches)
        return [replace(each, sex=sex, number=number) for each, (sex, number) in told]

    def _own(self, patients: Iterable[bytes]) -> list[Match]:
        return [self._match(each) for each in map(self.names.by_did, patients) if each and each.person.name]

    def _treated(self, who: bytes, patients: Iterable[bytes]) -> set[bytes]:
        state, now_ms = self._context.state, self._context.wall_ms()
        person = PEOPLE.get(state, who)
        assert isinstance(person, Practitioner), "the caller has checked the practitioner"
        return {each for each in patients if self._treats(state, who, person, each, now_ms)}

    def _remember(self, who: bytes, found: Iterable[Match]) -> None:
        """Let the headings of the next pages name the patients whom a clinician has found."""
        while self._found and not self._is_fresh(next(iter(self._found.values()))[0]):
            del self._found[next(iter(self._found))]
        for each in found:
            if each.did and each.name:
                self._found.pop((who, each.did), None)
                # This hospital's own names are read again each time, because they may be corrected or forgotten.
                kept = each if each.member != self._context.member else replace(each, did=None, name="")
                self._found[who, each.did] = self._context.wall_ms(), kept

    def _is_fresh(self, time_ms: int) -> bool:
        return self._context.wall_ms() < time_ms + _FOUND_FOR_MS

    async def _note(self, who: bytes | str, member: str, found: Sequence[Match], **asked: str | bool) -> None:
        shown = tuple(each.number or encode_did(each.did or b"") for each in found)
        note = SearchNote(
            time_ms=self._context.wall_ms(),
            who=who if isinstance(who, str) else encode_did(who),
            member=member,
            found=shown,
        )
        await in_thread(self.notes.add, msgspec.structs.replace(note, **asked))

    def hospitals(self) -> list[str]:
        """Return the other members that treat patients. Before they vote on that, go by their roles and staff."""
        state = self._context.state

        def treats(name: str) -> bool:
            entry, voted = MEMBERS.get(state, name), TREATING.get(state, name)
            is_validator = entry is not None and "validator" in entry.roles
            return voted if voted is not None else is_validator or has_enrolled(name, state)

        return [name for name in MEMBER_NAMES.get(state) if name != self._context.member and treats(name)]

    async def _ask(self, requests: Mapping[str, _Request]) -> tuple[list[Match], list[str]]:
        answers: dict[str, _Answer] = dict.fromkeys(sorted(requests))
        unknown: list[str] = []

        async def ask(member: str) -> None:
            answers[member] = await NAMES_SERVICE.ask(self._context.peers, member, requests[member])
            # That hospital may have registered a patient for this search, in a block that this node still lacks.
            if not await self._await_people([did for did, *_ in answers[member] or ()]):
                unknown.append(member)

        async with trio.open_nursery() as nursery:
            for member in requests:
                nursery.start_soon(ask, member)
        state = self._context.state
        found = [
            Match(did=did, member=member, name=one_line(name), birth_date=one_line(born), is_exact=is_exact)
            for member, answer in answers.items()
            for did, name, born, is_exact in answer or ()
            if PEOPLE.get(state, did) is not None
        ]
        return found, [member for member, answer in answers.items() if answer is None or member in unknown]

    async def _await_people(self, dids: Sequence[bytes]) -> bool:
        """Wait up to 3 s until this node's ledger has these people. Return whether it has."""
        context = self._context

        def has_all() -> bool:
            return all(PEOPLE.get(context.state, did) is not None for did in dids)

        with trio.move_on_after(REQUEST_TIMEOUT_S):
            while not has_all() and await context.catch_up(context.ledger.head.header.height + 1):
                pass
        return has_all()

    async def _is_peers_clinician(self, peer: str, request: _Request) -> bool:
        # A node that is behind can still answer for a practitioner whom it knows.
        if request.patients or PEOPLE.get(self._context.state, request.practitioner) is None:
            await self._context.catch_up(request.height)
        state = self._context.state
        person = PEOPLE.get(state, request.practitioner)
        # Attack: a member asks in the name of another hospital's practitioner, or of a researcher.
        if not isinstance(person, Practitioner) or not acts_for(peer, person.member, state):
            return False
        return is_clinician(person) and not validity(person, self._context.wall_ms() // 1000, state)

    @DETAILS_SERVICE.handler
    async def on_details_request(self, peer: str, request: _Request) -> _Details:
        """Tell sex and number of the patients whom a clinician of the asking member treats."""
        if not await self._is_peers_clinician(peer, request):
            return None
        try:
            found = await in_thread(lambda: self._own(self._treated(request.practitioner, request.patients)))
        except VaultError as error:
            log.error("a question of %s about patients' numbers cannot be answered: %s", peer, error)
            return None
        return tuple(
            (each.did, each.sex, "" if is_of_state(each.number) else each.number) for each in found if each.did
        )

    @DEATHS_SERVICE.handler
    async def on_deaths_request(self, peer: str, request: _Request) -> _Deaths:
        """Tell which of the patients whom a clinician of the asking member treats have died."""
        if not await self._is_peers_clinician(peer, request):
            return None
        try:
            return await in_thread(lambda: self._own_deaths(self._treated(request.practitioner, request.patients)))
        except VaultError as error:
            log.error("a question of %s about deaths cannot be answered: %s", peer, error)
            return None

    @NAMES_SERVICE.handler
    async def on_request(self, peer: str, request: _Request) -> _Answer:
        """Answer for a clinician of the asking member. Answer None if this node cannot, or may not."""
        if await self._is_peers_clinician(peer, request):
            try:
                found = await self._answer(peer, request)
                if found is not None:
                    return tuple((each.did, each.name, each.birth_date, each.is_exact) for each in found if each.did)
            except VaultError as error:
                log.error("a question of %s about patients' names cannot be answered: %s", peer, error)
        return None

    async def _answer(self, peer: str, request: _Request) -> list[Match] | None:
        if request.patients:
            return await in_thread(lambda: self._own(self._treated(request.practitioner, request.patients)))
        is_asked = TREATING.get(self._context.state, peer) is not False
        query, who = Query("", one_line(request.name), one_line(request.birth_date)), request.practitioner
        found, is_finished = await self._in_emergency(query, who, is_for_others=True) if is_asked else ([], True)
        # Without one of the patients, the answer would say that this hospital does not know them.
        found = _once(each for each in found if each.did and is_finished)
        await self.note_for(peer, who, query, found)
        return found if is_finished else None

    async def note_for(self, peer: str, who: bytes, query: Query, found: Sequence[Match]) -> None:
        """Note that another hospital learns of patients for an emergency's search. Raises ``NoteError``."""
        typed = {"name": one_line(query.name), "birth_date": one_line(query.birth_date)}
        await self._note(who, peer, found, everywhere=True, **typed)


def _once(matches: Iterable[Match]) -> list[Match]:
    """Return the first match of each patient."""
    found: dict[bytes | str, Match] = {}
    for each in matches:
        if each.did or each.name:
            found.setdefault(each.did or each.number, each)
    return list(found.values())


# --- A patient's other files in an emergency --------------------------------------------------------------------------
# A link between two files is sealed to the patient's own hospital. So the node where the emergency was opened asks that
# hospital's node, which answers while the emergency is open on its own ledger. Like a search, this identifies a
# patient, and releases no record.


class LinkedRequest(Value, frozen=True):
    """Asks for the patient's other files in an emergency that is on the ledger since ``height``."""

    case: Bytes32
    height: Uint


LINKED_SERVICE: PeerService[LinkedRequest, tuple[bytes, ...] | None] = PeerService(
    "custody.linked", Form(LinkedRequest, 64), Form(tuple[Bytes32, ...] | None, 1024), REQUEST_TIMEOUT_S, lambda _: None
)


class OpenedLink(NamedTuple):
    """An active link, with the other DID if this member can open the link and the other DID has signed it."""

    entry: LinkEntry
    other: bytes | None


def links_of(custodian: Custodian, state: StateReader, patient: bytes) -> Iterator[OpenedLink]:
    """Yield a patient's links. Only those sealed to this member show the other DID."""
    for entry in LINKS.get(state, patient):
        found = read_link(custodian.encryption_secrets, entry.sealed, custodian.chain_id, patient)
        # Attack: a patient says that somebody else's DID is theirs, and signs it with a key of their own.
        is_signed = found is not None and found[1] in load_signing_keys(state, found[0])
        yield OpenedLink(entry, found[0] if found is not None and is_signed else None)


class LinkedFiles:
    """Finds the other files of a patient for an emergency, here and at the patient's hospital."""

    def __init__(self, context: MemberContext) -> None:
        """Use a node's parts."""
        self._context = context

    async def find(self, case: bytes, entry: EmergencyEntry) -> tuple[list[bytes], list[str]]:
        """Return the DIDs of the patient's other files, and the name of the member that did not answer, if any."""
        found = self._known(entry.patient)
        patient = PEOPLE.get(self._context.state, entry.patient)
        assert patient is not None, "an emergency is about a patient"
        member, hospital = self._context.member, present_name(patient.member, self._context.state)
        if hospital == member or not acts_for(member, entry.member, self._context.state):
            return found, []
        others = await LINKED_SERVICE.ask(self._context.peers, hospital, LinkedRequest(case, entry.height))
        return list(dict.fromkeys([*found, *(others or ())])), [hospital] if others is None else []

    @LINKED_SERVICE.handler
    async def on_request(self, peer: str, request: LinkedRequest) -> tuple[bytes, ...] | None:
        """Answer the member whose practitioner has opened the emergency. Answer None if this node cannot tell."""
        if not await self._context.catch_up(request.height):
            return None
        entry = CASES.get(self._context.state, request.case)
        # Attack: a member asks for a patient's other files without an emergency of its own.
        if (
            entry is None
            or not acts_for(peer, entry.member, self._context.state)
            or not permits(entry, self._context.wall_ms())
        ):
            return None
        return tuple(self._known(entry.patient))

    def _known(self, patient: bytes) -> list[bytes]:
        links = links_of(self._context.custodian, self._context.state, patient)
        return [link.other for link in links if link.other is not None]
