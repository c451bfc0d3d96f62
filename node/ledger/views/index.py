"""Lists what the state cannot, because it is read by exact keys. No list costs more when other history grows.

| prefix | key after the prefix |
|---|---|
| ``p`` | a patient |
| ``g`` | a person, and a patient who has named them: in a consent, in a care team, or as a delegate |
| ``w`` | a patient, and a delegate whose grants end with the delegation |
| ``r`` | a member, and a record that it has held |
| ``b`` | a member, and the height of a block that may concern it |
| ``e`` | the height of a block, and a patient whose research choices or hospital it has changed |
| ``n`` | a practitioner, the time of a block that has enrolled them, and the role |

``product_index`` has the keys about products.
Keys are only added. So the index says where to look, and the state decides what is still valid.
It follows the stored blocks, outside of consensus. Where the oldest blocks are missing, it begins with the state.
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from heapq import merge
from itertools import groupby
from typing import NamedTuple

import trio
from msgspec.msgpack import Decoder

from caretrace.protocol.access import AccessDenied, AccessPermitted
from caretrace.protocol.block import Event, Header, Outcome
from caretrace.protocol.codec import encode
from caretrace.protocol.consent import CareTeamChanged, ConsentGranted
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.people import (
    DelegationMade,
    GuardianAppointed,
    PatientMoved,
    PatientRegistered,
    PractitionerEnrolled,
)
from caretrace.protocol.product import LotCorrected, UnitsCommissioned, lot_id
from caretrace.protocol.record import RecordAddedAgain, RecordAmended, RecordHeld, RecordRegistered
from caretrace.protocol.study import (
    ResearchRuleEnded,
    ResearchRuleSealed,
    ResearchRuleSet,
    StudyWithdrawn,
    WithdrawalSealed,
)
from caretrace.protocol.transaction import payer_of
from node.ledger.contracts.consent import CARE_TEAM_LISTS, CARE_TEAMS
from node.ledger.contracts.entries import (
    CONSENTS,
    CUSTODIANS,
    GRANT_TERMS,
    PEOPLE,
    RECORDS,
    ConsentEntry,
    Patient,
    member_and_predecessors,
)
from node.ledger.contracts.record_state import load_holders
from node.ledger.contracts.signers import DELEGATES, load_key_owner
from node.ledger.views import product_index
from node.ledger.views.rendering import NumberedTables, load_numbered_list, walk_linked_list
from storage.blocks import height_key
from storage.database import DiskFailedError, DiskFullError, HistoryIncompleteError
from storage.index_store import IndexDamagedError, IndexUnavailableError
from storage.ledger import Ledger

WORK_PER_TURN = 500
"""A turn ends after so many blocks, outcomes and entries of the state."""
KEYS_AT_ONCE = 256
CATCH_UP_S = 2.0
LOCK_WAIT_S = 0.02
THREAD_WAIT_S = 0.5
CATCH_UP_TURNS = 12
_PATIENTS = b"p"
_GRANTEES = b"g"
_TERMS = b"w"
_RECORDS = b"r"
_BLOCKS = b"b"
_RESEARCH = b"e"
_ENROLMENTS = b"n"
_TIME_BYTES = 8


class _Position(NamedTuple):
    """The range of indexed blocks, the digest of the last, and the next bucket while the state is still being read."""

    first: int
    last: int
    digest: bytes
    bucket: int | None


class _Unsettled(NamedTuple):
    """The numbers of the unsettled entries among the first ``length`` of a list, as of a block."""

    height: int = 0
    digest: bytes = b""
    length: int = 0
    numbers: tuple[int, ...] = ()


_decode_unsettled = Decoder(_Unsettled).decode
_decode_position = Decoder(_Position).decode
# Stored blocks are known to be canonical, so these decoders skip that check.
_decode_outcome = Decoder(Outcome).decode
# The index reads each consent once. The table's cache would keep it, and drop those that requests need.
# So a delegate's grant has the period that was signed, which no key depends on.
_decode_consent = Decoder(ConsentEntry).decode


class LedgerIndex:
    """The index of one ledger. It keeps nothing in memory, and any thread may use it.

    A list first adds the blocks that are not indexed yet. Methods that are not ``async`` block on the disk.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._store = ledger.index_store

    # --- Lists --------------------------------------------------------------------------------------------------------

    def list_patients(self, after: bytes | None = None) -> Iterator[bytes]:
        """Yield the DIDs of all patients, in order."""
        return self._list_keys(_PATIENTS, after)

    def list_granting_delegates(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield each patient and delegate who has made a grant that ends with the delegation."""
        return ((key[:32], key[32:]) for key in self._list_keys(_TERMS))

    def list_records(self, member: str, after: bytes | None = None) -> Iterator[bytes]:
        """Yield the records that a member or one of its predecessors has ever held, in order."""
        names = member_and_predecessors(member, self._ledger.state)
        lists = (self._list_keys(_member_prefix(_RECORDS, name), after) for name in names)
        return (record for record, _ in groupby(merge(*lists)))

    async def patients_of(self, did: bytes) -> list[bytes]:
        """Return the patients who have named a person, in order. Some may have revoked this since."""
        await self._catch_up()
        return await trio.to_thread.run_sync(lambda: list(self._list_keys(_GRANTEES + did)))

    async def make_block_filter(self, member: str) -> Callable[[range], Iterator[int]]:
        """Return a function that leaves out the heights of blocks with no entry for a member's audit trail.

        It leaves out nothing while the index is far behind, busy or unavailable, so that no audit depends on it.
        """
        height = self._ledger.head.height
        names = member_and_predecessors(member, self._ledger.state)
        with trio.move_on_after(CATCH_UP_S), suppress(IndexUnavailableError):
            await self._catch_up()
        return partial(self._filter_blocks, names, height)

    def _filter_blocks(self, names: Sequence[str], as_of: int, heights: range) -> Iterator[int]:
        start = heights.start
        while start < heights.stop:
            stop = min(start + KEYS_AT_ONCE, heights.stop)
            found: Iterable[int] = range(start, stop)
            # This runs on the loop of consensus, and a thread that builds the index hardly ever frees the lock.
            if self._store.lock.acquire(timeout=LOCK_WAIT_S):
                try:
                    found, stop = self._find_blocks(names, as_of, start, heights.stop)
                finally:
                    self._store.lock.release()
            yield from found
            start = stop

    def _find_blocks(self, names: Sequence[str], as_of: int, start: int, stop: int) -> tuple[Iterable[int], int]:
        """Return the heights that may concern these members in the first part of a range, and the end of that part."""
        with suppress(IndexDamagedError, IndexUnavailableError):
            position = self._load_position()
            if start < position.first:
                stop = min(stop, position.first)
            # A later block may have moved a patient to these members, with all earlier events.
            elif position.last >= max(as_of, start):
                stop, found = min(stop, position.last + 1), set[int]()
                for name in names:
                    keys = self._store.read_keys(_member_prefix(_BLOCKS, name), height_key(start), KEYS_AT_ONCE)
                    found.update(heights := [int.from_bytes(key, "big") for key in keys])
                    if len(keys) == KEYS_AT_ONCE:
                        stop = min(stop, heights[-1] + 1)
                return sorted(height for height in found if height < stop), stop
        return range(start, stop), stop

    def _list_keys(self, prefix: bytes, after: bytes | None = None) -> Iterator[bytes]:
        while True:
            keys = None
            with self._store.lock, suppress(IndexDamagedError):
                if not self._advance():
                    keys = self._store.read_keys(prefix, after + b"\0" if after else b"", KEYS_AT_ONCE)
            if keys is not None:
                yield from keys
                if len(keys) < KEYS_AT_ONCE:
                    return
                after = keys[-1]

    # --- Shortcuts ----------------------------------------------------------------------------------------------------
    # No recall or review depends on the index. While it is being built or cannot be used, a ``find`` method returns
    # None, and its caller checks all entries that it knows.

    def find_products(self) -> list[str] | None:
        """Return the GTINs of all products that have had packs."""
        return self._read_current(partial(product_index.read_products, self._store))

    def find_series_of_product(self, gtin: str) -> set[bytes] | None:
        """Return the series that have belonged to a product."""
        keys = self._find_keys(product_index.LOT_SERIES + gtin.encode())
        return None if keys is None else {key[-32:] for key in keys}

    def find_recalled_series(self) -> list[bytes] | None:
        """Return the series of all lots that were recalled, whole or in part."""
        return self._find_keys(product_index.RECALLED_SERIES)

    def find_recalled_lots(self) -> list[str] | None:
        """Return these lots, each as its GTIN followed by its number."""
        names = self._find_keys(product_index.RECALLED_LOTS)
        return None if names is None else [name[:-1].decode() for name in names]

    def find_quarantined_series(self) -> list[bytes] | None:
        """Return the series that have had packs in quarantine."""
        return self._find_keys(product_index.QUARANTINED_SERIES)

    def find_commissions(self, maker: str, from_height: int) -> dict[bytes, bytes] | None:
        """Return the series that a member has commissioned from a block on, each with its first holding."""
        keys = self._find_keys(product_index.maker_prefix(maker), height_key(from_height))
        return None if keys is None else {key[-64:-32]: key[-32:] for key in keys}

    def find_research_changes(self, from_height: int) -> set[bytes] | None:
        """Return the patients whose research choices or hospital have changed from a block on."""
        keys = self._find_keys(_RESEARCH, height_key(from_height), needs_blocks_from=from_height)
        return None if keys is None else {key[-32:] for key in keys}

    def find_series_of_lot(self, gtin: str, lot: str) -> list[bytes] | None:
        """Return the series that have belonged to a lot, in order. It indexes no block, so the loop may call it."""
        ledger = self._ledger
        prefix = product_index.LOT_SERIES + product_index.lot_name(gtin, lot)

        def find() -> list[bytes] | None:
            if (position := self._load_position()).bucket is not None:
                return None
            places = ledger.trail(lot_id(gtin, lot), from_height=position.last + 1)
            events = (event for place in places for event in ledger.outcome(*place).events)
            newer = {each.series for each in events if isinstance(each, UnitsCommissioned | LotCorrected)}
            return sorted(newer.union(self._store.read_keys(prefix, b"", sys.maxsize)))

        return self._attempt(find, LOCK_WAIT_S)

    def find_enrolments(self, practitioner: bytes) -> list[tuple[int, str]] | None:
        """Return the time and role of each enrolment, oldest first. It indexes no block, so the loop may call it."""
        ledger = self._ledger

        def find() -> list[tuple[int, str]] | None:
            position = self._load_position()
            places = list(ledger.trail(practitioner, from_height=position.last + 1, limit=WORK_PER_TURN))
            if len(places) == WORK_PER_TURN:
                return None
            keys = self._store.read_keys(_ENROLMENTS + practitioner, b"", sys.maxsize)
            indexed = [(int.from_bytes(key[:_TIME_BYTES], "big"), key[_TIME_BYTES:].decode()) for key in keys]
            return indexed + [
                (ledger.header(height).time_ms, event.role)
                for height, index in places
                for event in ledger.outcome(height, index).events
                if isinstance(event, PractitionerEnrolled) and event.practitioner == practitioner
            ]

        return self._attempt(find, LOCK_WAIT_S)

    def list_unsettled(
        self, purpose: str, subject: bytes, tables: NumberedTables, is_settled: Callable[[bytes], bool]
    ) -> dict[int, bytes]:
        """Return the ids in a numbered list of the state that are not settled, by their numbers in rising order.

        Settled entries are remembered under ``purpose``, and never read again. So ``is_settled`` must depend only on
        the ledger, and stay true in all later blocks.
        """
        ledger = self._ledger
        owners, length, load = load_numbered_list(ledger.state, subject, *tables)
        if not length:
            return {}
        name = encode((purpose, owners))  # A merger renumbers the list.
        known = self._attempt(partial(self._load_unsettled, name)) or _Unsettled()
        # Another thread may have seen a longer list.
        numbers = (*(each for each in known.numbers if each < length), *range(known.length, length))
        found = {number: each for number in numbers if not is_settled(each := load(number))}
        if (length, tuple(found)) != (known.length, known.numbers):
            head = ledger.head
            value = encode(_Unsettled(head.height, head.digest, length, tuple(found)))
            self._attempt(partial(self._store.write_cached, name, value))
        return found

    def _load_unsettled(self, name: bytes) -> _Unsettled | None:
        """Return what is cached about a list, unless the ledger was set back or replaced since."""
        ledger = self._ledger
        stored = self._store.read_cached(name)
        if stored is None or (known := _decode_unsettled(stored)).height > ledger.head.height:
            return None
        is_pruned = known.height < ledger.history_from
        return known if is_pruned or ledger.header(known.height).digest() == known.digest else None

    def _find_keys(
        self, prefix: bytes, start: bytes = b"", *, needs_blocks_from: int = sys.maxsize
    ) -> list[bytes] | None:
        return self._read_current(partial(self._store.read_keys, prefix, start, sys.maxsize), needs_blocks_from)

    def _read_current[T](self, read: Callable[[], T], needs_blocks_from: int = sys.maxsize) -> T | None:
        """Call ``read`` once the newest block is indexed; None if that would take long."""
        height = self._ledger.head.height

        def find() -> T | None:
            for _ in range(CATCH_UP_TURNS):
                if (position := self._load_position()).bucket is not None or position.first > needs_blocks_from:
                    break
                if position.last >= height:
                    return read()
                self._advance()
            return None

        return self._attempt(find)

    def _attempt[T](self, use: Callable[[], T], wait_s: float = THREAD_WAIT_S) -> T | None:
        """Use the store alone; None if it is busy or fails. ``update`` meets lasting failures too, and reports them."""
        if not self._store.lock.acquire(timeout=wait_s):
            return None
        try:
            return use()
        except IndexDamagedError, IndexUnavailableError, DiskFullError, DiskFailedError, HistoryIncompleteError:
            return None
        finally:
            self._store.lock.release()

    # --- Following the ledger -----------------------------------------------------------------------------------------

    def update(self) -> Iterator[None]:
        """Index the new blocks, and the old ones that have arrived since a snapshot, in short turns."""
        while self._advance(with_history=True):
            yield

    async def _catch_up(self) -> None:
        while await trio.to_thread.run_sync(self._advance, abandon_on_cancel=True):  # type: ignore[call-arg]
            pass

    def _advance(self, *, with_history: bool = False) -> bool:
        """Take one turn. Return whether another one is needed."""
        ledger = self._ledger
        keys = set[bytes]()
        with self._store.lock, suppress(IndexDamagedError, HistoryIncompleteError):  # The next turn starts over.
            position = self._load_position()
            head_height = ledger.head.height
            if position.bucket is not None:
                position = position._replace(bucket=self._read_state(position.bucket, keys))
            elif position.last < head_height:
                last = self._read_blocks(range(position.last + 1, head_height + 1), keys)
                position = position._replace(last=last, digest=ledger.header(last).digest())
            elif with_history and (older := range(position.first - 1, ledger.history_from - 1, -1)):
                position = position._replace(first=self._read_blocks(older, keys))
            else:
                return False
            self._store.add_keys(keys | product_index.join_recalled_series(self._store, keys), encode(position))
            lacks_history = with_history and position.first > ledger.history_from
            return position.bucket is not None or position.last < head_height or lacks_history
        return True

    def _load_position(self) -> _Position:
        """Return the stored position if the ledger continues it. Otherwise begin a new index."""
        ledger = self._ledger
        head = self._ledger.head
        if stored := self._store.read_position():
            position = _decode_position(stored)
            if position.digest == head.digest or (
                ledger.history_from <= position.last + 1 <= head.height
                and position.digest == ledger.header(position.last + 1).parent
            ):
                return position
            self._store.clear()
        if ledger.history_from == 1:
            return _Position(1, 0, b"", None)
        return _Position(head.height + 1, head.height, head.digest, 0)

    def _read_state(self, first_bucket: int, keys: set[bytes]) -> int | None:
        """Add the keys of some buckets. Return the next bucket, if there is one."""
        state = self._ledger.state
        work = 0
        for bucket, values in state.bucket_values(first_bucket):
            for value in values:
                if value.startswith(_PATIENT_TAG):
                    keys.update(_keys_of_patient(state, _decode_patient(value)))
                elif value.startswith(product_index.VALUE_STARTS):
                    keys.update(product_index.keys_of_value(state, value))
            if (work := work + len(values)) + len(keys) >= WORK_PER_TURN:
                return bucket + 1
        return None

    def _read_blocks(self, heights: range, keys: set[bytes]) -> int:
        """Add the keys of the first blocks in a range. Return the last height that was read."""
        ledger = self._ledger
        work = 0
        for height in heights:
            block = ledger.block(height)
            events = [event for outcome in block.outcomes for event in _decode_outcome(outcome).events]
            for event in events:
                keys.update(_keys_of_event(ledger, block.header, event))
            members = set(map(payer_of, block.envelopes)) | _members_in(ledger.state, events)
            keys.update(_member_prefix(_BLOCKS, name) + height_key(height) for name in members)
            if (work := work + 1 + len(block.outcomes)) >= WORK_PER_TURN:
                return height
        return heights[-1]


# --- The keys ---------------------------------------------------------------------------------------------------------


_NOBODY = Patient(member="", signing_key=b"", sealing_key=b"", newest_consent=None, newest_record=None)
_PATIENT_TAG = encode(_NOBODY)[:9]  # The length of the array, and the word "patient".
_decode_patient = Decoder(Patient).decode


def _member_prefix(kind: bytes, member: str) -> bytes:
    return kind + member.encode() + b"\0"


def _keys_of_event(ledger: Ledger, header: Header, event: Event) -> Iterable[bytes]:
    match event:  # The most frequent come first.
        case AccessPermitted():
            return ()
        case ConsentGranted():
            stored = ledger.state.get(CONSENTS.key(event.consent))
            return _keys_of_consent(ledger.state, event.consent, _decode_consent(stored)) if stored else ()
        case RecordRegistered() | RecordAddedAgain() | RecordAmended():
            return [_member_prefix(_RECORDS, event.custodian) + event.record]
        case RecordHeld():
            return [_member_prefix(_RECORDS, event.member) + event.record]
        case CareTeamChanged():
            return _grantee_keys(event.patient, event.joining)
        case DelegationMade() | GuardianAppointed():
            return _grantee_keys(event.patient, [event.delegate])
        case PatientRegistered():
            return [_PATIENTS + event.patient]
        case PractitionerEnrolled():
            time = header.time_ms.to_bytes(_TIME_BYTES, "big")
            return [_ENROLMENTS + event.practitioner + time + event.role.encode()]
        case ResearchRuleSet() | ResearchRuleSealed() | ResearchRuleEnded() | StudyWithdrawn() | WithdrawalSealed():
            return [_RESEARCH + height_key(header.height) + event.patient]
        case PatientMoved():
            prefix = _member_prefix(_BLOCKS, event.member)
            blocks = [prefix + height_key(height) for height, _ in ledger.trail(event.patient)]
            return [_RESEARCH + height_key(header.height) + event.patient, *blocks]
    return product_index.keys_of_event(ledger.state, event)


def _keys_of_patient(state: StateReader, patient: Patient) -> Iterator[bytes]:
    owner = load_key_owner(state, patient.signing_key)
    assert owner is not None, "a registered patient has a signing key"
    did = owner[0]
    yield _PATIENTS + did
    yield from _grantee_keys(did, DELEGATES.get(state, did))
    for team in filter(None, (CARE_TEAMS.get(state, each) for each in CARE_TEAM_LISTS.get(state, did))):
        yield from _grantee_keys(did, team.practitioners)
    for consent, rule in walk_linked_list(patient.newest_consent, partial(CONSENTS.get, state)):
        yield from _keys_of_consent(state, consent, rule)
    for record, entry in walk_linked_list(patient.newest_record, partial(RECORDS.get, state)):
        yield from (
            _member_prefix(_RECORDS, each.member) + record for each in load_holders(state, record, entry).holders
        )


def _grantee_keys(patient: bytes, people: Iterable[bytes]) -> list[bytes]:
    return [_GRANTEES + did + patient for did in people]


def _keys_of_consent(state: StateReader, consent: bytes, entry: ConsentEntry) -> list[bytes]:
    if entry.ended_ms is not None or entry.is_exclusion:
        return []
    terms = [_TERMS + entry.patient + entry.delegate] if entry.delegate and GRANT_TERMS.get(state, consent) else []
    return terms + _grantee_keys(entry.patient, entry.provision.practitioners)


def _members_in(state: StateReader, events: Sequence[Event]) -> set[str]:
    """Return the members that the events' entries in the audit trail may name. Each person is looked up once."""
    parties = {
        getattr(event, field, None) for event in events for field in ("member", "custodian", "patient", *event.actors)
    }
    members = {party for party in parties if isinstance(party, str)}
    people = (PEOPLE.get(state, party) for party in parties if isinstance(party, bytes))
    members.update(person.member for person in people if person)
    # One lookup for all records of a patient. Only a refused record may be somebody else's.
    for patient in filter(None, {getattr(event, "patient", None) for event in events}):
        members.update(CUSTODIANS.get(state, patient))
    for event in events:
        for refused in (event,) if isinstance(event, AccessDenied) else getattr(event, "refused", ()):
            if entry := RECORDS.get(state, refused.record):
                members.add(entry.custodian)
    return members - {""}
