"""Carries out reads: the custodian's ``Gatekeeper`` releases ciphertext and keys, and a ``Reader`` fetches them.

The gatekeeper releases ciphertext only with a valid permit, and a key only after the ledger has recorded the read. The
ledger has one line for each permit. Each further release under that permit is a line in this member's own log.

Some records wait for a conversation with a clinician before their patient can read them. This file also keeps the
releases that end the wait.
"""

import logging
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import cache, partial
from typing import Annotated, NamedTuple, Protocol, TypeVar

import msgspec
import trio
from msgspec.structs import replace as replace_fields

from caretrace.keys.encryption import (
    RECORD_VERSION,
    BlobError,
    Description,
    Location,
    Release,
    SealError,
    seal_data_key,
    seal_descriptions,
    sealed_size_bytes,
)
from caretrace.protocol.access import READS_MAX, AccessServed, ReadsServed, ServeAccess, ServeReads
from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import Bytes32, DecodeError, Form, Uint, Value
from caretrace.protocol.codes import EMERGENCY_ROLES
from caretrace.protocol.declaring import DECLARED, StateReader
from caretrace.protocol.record import ReleaseLabels, ReleaseRecord, release_preimage
from caretrace.protocol.signatures import SignatureError, verify_signature
from caretrace.protocol.study import EXPORT_SINCE
from caretrace.protocol.treatment import BY_CLAIM
from node.hospital.member.batching import Batcher, Gathering, all_at_once, both
from node.hospital.member.context import LEDGER_LAG_S, MemberContext
from node.hospital.member.custodian import (
    CHUNK_BYTES_MAX,
    DETAIL_CHARACTERS_MAX,
    SERVED_TIMEOUT_S,
    Chunk,
    Ciphertext,
    Detail,
    ErrorCode,
    PeerRefusal,
    PeerUnreachableError,
    SealedKey,
    WithheldError,
    outcome_of,
    why_refused,
    withheld_for,
)
from node.hospital.member.peer_service import RAW, PeerService
from node.hospital.member.threads import in_thread
from node.hospital.records.content_kinds import ContentKind, kind_of_blob
from node.hospital.records.expected_permits import ExpectedPermits, expect_permits
from node.hospital.records.held_records import Knowledge, find_label_key
from node.hospital.records.labels import has_hidden_labels, read_labels
from node.hospital.records.release_policy import DENIED, Clearance, RecordClearance, words_for
from node.hospital.vault.data_keys import DataKey, DataKeys
from node.hospital.vault.errors import BlobDamagedError, VaultError, VaultUnreachableError
from node.hospital.vault.lru_cache import Recent
from node.hospital.vault.vault import Vault
from node.ledger.contracts.access import releasing_members, served_at_once, why_withheld
from node.ledger.contracts.entries import (
    ACCESSES,
    PEOPLE,
    RECORDS,
    AccessEntry,
    Patient,
    RecordEntry,
    acts_for,
    present_name,
)
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record import RELEASES, clinician_of, must_give_back
from node.ledger.contracts.record_state import load_holders, load_versions, serving_members
from node.ledger.contracts.study_export import may_have_names
from storage.database import HistoryError

T = TypeVar("T")
log = logging.getLogger("caretrace.custody")


# --- Messages between nodes -------------------------------------------------------------------------------------------


CONTENTS_BYTES_MAX = 1 << 20
"""The maximum ciphertext in an answer with several keys, for all records together."""
DESCRIPTIONS_BYTES_MAX = 64 * 1024


class KeyRequest(Value, frozen=True):
    """Asks for a record's key with a permit that is on the ledger since ``height``."""

    access: Bytes32
    height: Uint


class KeysRequest(Value, frozen=True):
    """Asks for the keys of several records, which one reader may read since ``height``, and for contents that fit."""

    accesses: Annotated[tuple[Bytes32, ...], msgspec.Meta(min_length=1, max_length=READS_MAX)]
    height: Uint
    with_contents: bool

    @property
    def access(self) -> bytes:
        """The first access, which identifies the request in logs."""
        return self.accesses[0]


class ContentRequest(Value, frozen=True):
    """Asks for ciphertext from an offset on, with a permit that is on the ledger since ``height``."""

    access: Bytes32
    height: Uint
    offset: Uint


class ReleasedKey(Value, frozen=True, tag="key"):
    """The data key, sealed to the reader, with the transaction that served it and the ciphertext's length."""

    sealed_key: SealedKey
    served: Bytes32
    height: Uint
    size_bytes: Uint


class OpenedRead(Value, frozen=True):
    """One data key, as in ``ReleasedKey``, and the whole ciphertext if there was room for it."""

    access: Bytes32
    sealed_key: SealedKey
    served: Bytes32
    size_bytes: Uint
    data: Ciphertext | None


class WithheldRead(Value, frozen=True):
    """A record whose key is withheld, and the reason."""

    access: Bytes32
    code: ErrorCode
    detail: Detail


class ReleasedKeys(Value, frozen=True, tag="keys"):
    """The keys of several records. All were served by ``height``; ``descriptions`` are sealed to the reader."""

    height: Uint
    reads: Annotated[tuple[OpenedRead, ...], msgspec.Meta(max_length=READS_MAX)]
    withheld: Annotated[tuple[WithheldRead, ...], msgspec.Meta(max_length=READS_MAX)]
    descriptions: Annotated[bytes, msgspec.Meta(max_length=DESCRIPTIONS_BYTES_MAX)]


KEY_REQUEST: Form[KeyRequest] = Form(KeyRequest, 64)
KEY_ANSWER: Form[ReleasedKey | PeerRefusal] = Form(ReleasedKey | PeerRefusal, 1024)
KEYS_REQUEST: Form[KeysRequest] = Form(KeysRequest, READS_MAX * 34 + 64)
KEYS_ANSWER: Form[ReleasedKeys | PeerRefusal] = Form(
    ReleasedKeys | PeerRefusal, CONTENTS_BYTES_MAX + DESCRIPTIONS_BYTES_MAX + READS_MAX * 512
)
CONTENT_REQUEST: Form[ContentRequest] = Form(ContentRequest, 64)
CONTENT_ANSWER: Form[Chunk | PeerRefusal] = Form(Chunk | PeerRefusal, CHUNK_BYTES_MAX + 1024)
KEY_TIMEOUT_S = 30.0
CONTENT_SERVICE = PeerService("custody.content", CONTENT_REQUEST, CONTENT_ANSWER, 15.0, withheld_for)
KEY_SERVICE = PeerService("custody.key", KEY_REQUEST, KEY_ANSWER, KEY_TIMEOUT_S, withheld_for)
KEYS_SERVICE = PeerService("custody.keys", KEYS_REQUEST, KEYS_ANSWER, KEY_TIMEOUT_S, withheld_for)

# A member may have four requests open at another one, and a request for keys stays open until a block is committed.
# So the requests of many readers travel in groups. Otherwise only four reads could share a block.
GROUP_MAX = 32
GROUPED_READS_MAX = 8
"""A request for more records travels alone."""
GROUPS_AT_ONCE = 2
GROUP_WAIT_S = 0.5
"""A group waits this long for earlier ones, which may be held up by a slow object store."""
KeysGroup = Annotated[tuple[KeysRequest, ...], msgspec.Meta(min_length=1, max_length=GROUP_MAX)]
GROUP_SERVICE: PeerService[tuple[KeysRequest, ...], tuple[ReleasedKeys | PeerRefusal, ...]] = PeerService(
    "custody.keys_of_readers",
    Form(KeysGroup, GROUP_MAX * (GROUPED_READS_MAX * 34 + 64)),
    Form(tuple[ReleasedKeys | PeerRefusal, ...], CONTENTS_BYTES_MAX + GROUP_MAX * GROUPED_READS_MAX * 2048),
    KEY_TIMEOUT_S,
)


class AnnouncedRead(Value, frozen=True):
    """A signed request to read records. The reader's node has ``height``."""

    envelope: Annotated[bytes, msgspec.Meta(max_length=1024 + READS_MAX * 34)]
    height: Uint


ANNOUNCE_SERVICE: PeerService[AnnouncedRead, bytes] = PeerService(
    "custody.announce", Form(AnnouncedRead, 1100 + READS_MAX * 34), RAW, 0.5
)
"""The answer is empty, whatever the custodian has done."""
ANNOUNCE_GROUP_SERVICE: PeerService[AnnouncedRead, bytes] = PeerService(
    "custody.announce_group", ANNOUNCE_SERVICE.request_form, RAW, 2.0
)
"""The same for several records. Its answer waits for a block, and release 0.6.0 takes only shorter requests."""


# --- The custodian's side ---------------------------------------------------------------------------------------------
# Attack: a requester's node that skips all checks asks without a permit, for another member's access, after a
# revocation, or for a key before the ledger has a trace. So this member decides by its own ledger, and checks
# everything again at the moment of release.


SERVED_LIFETIME_S = 60
TRAIL_LENGTH_MAX = 100
SERVINGS_KEPT = 16 * READS_MAX
OPENED_AT_ONCE = 4
SLOW_STORE_S, SLOW_STORE_RECORDS = 0.05, 5
"""A store is slow if it opens fewer records in this time."""
OPENED_EARLY_S = 2.0
"""Records that were opened for an announcement are not opened again if their keys are requested within this time."""
OPENED_EARLY_MAX = 32
REQUEST_WAIT_S = 1.0
"""An announced group waits this long for the block of its request."""
NOT_LOGGED = "access.not_logged"
VIEW_ONLY = "study.view_only"

_DENIED_BY_MORE = "the custodian checks more than the ledger does, and the patient's consents do not permit this read"

R = TypeVar("R", KeyRequest, KeysRequest, ContentRequest)


class RepeatedRead(NamedTuple):
    """A permit whose key is released once more."""

    patient: bytes
    access: bytes
    permit: AccessEntry


class FoundRecord(NamedTuple):
    """Where this member keeps a record, and what decides who gets it."""

    location: Location
    clearance: RecordClearance


_Finder = Callable[[bytes], FoundRecord]
_Seals = Mapping[Release, bytes]
"""Data keys that are sealed to their reader, and have not left yet."""


@dataclass(frozen=True, slots=True)
class _HeldRecord:
    """A permit, its record, and where this member keeps it."""

    access: AccessEntry
    record: RecordEntry
    location: Location

    @property
    def size_bytes(self) -> int:
        """The length of the ciphertext when it was written."""
        return sealed_size_bytes(self.location.size_bytes)


@dataclass(frozen=True, slots=True)
class _OpenedRecord:
    """A record that is ready to be served: its place, key and kind, and its ciphertext if that is short."""

    place: FoundRecord
    held: _HeldRecord
    data_key: DataKey
    kind: ContentKind
    data: bytes | None


class _OpenedEarly(NamedTuple):
    """The records of an announcement by permit, until when they may be used, and the store's writes before them."""

    records: dict[bytes, _OpenedRecord]
    until_s: float
    writes: int


class Gatekeeper:
    """Releases this member's records to readers at all members, including its own."""

    def __init__(
        self,
        context: MemberContext,
        vault: Vault,
        data_keys: DataKeys,
        clearance: Clearance,
        foreseen: Callable[[], StateReader],
        checked: trio.Event,
        note_repeats: Callable[[Sequence[RepeatedRead], int], None],
    ) -> None:
        """Serve from ``vault`` once ``checked`` says that the ledger has caught up.

        ``foreseen`` returns the state after the revocations that are still pending. ``note_repeats`` stores lines
        of this time in the member's own log. It blocks, and raises ``VaultError`` if it cannot.
        """
        self._context = context
        self._vault = vault
        self._data_keys = data_keys
        self.clearance = clearance
        self._foreseen = foreseen
        self.checked = checked
        self.on_failed_read: Callable[[bytes], None] = lambda _record: None
        """Gets each record that a reader may have, and that is missing or damaged here. Any thread calls it."""
        self.waiting = WaitingRecords(context, data_keys)
        self._note_repeats = note_repeats
        self._served_in = Recent[bytes, bytes](SERVINGS_KEPT)
        self._serving: dict[bytes, trio.Lock] = {}
        # The permits that this node is serving, or has served without releasing the key, with their ends. After a
        # restart they are unknown, and a release counts as a repeated one.
        self._unreleased: dict[bytes, int] = {}
        # By permit: the call that was submitted with its request.
        self._early_servings: dict[bytes, bytes] = {}
        # Attack: a member announces requests that it never submits, to fill this node's memory.
        self._opened_early = deque[_OpenedEarly](maxlen=OPENED_EARLY_MAX)
        self._gathering = Gathering()
        # Threads that open many records from a fast disk would pass the interpreter back and forth for each row.
        self._opening = trio.Lock()

    @CONTENT_SERVICE.handler
    async def on_content_request(self, peer: str, request: ContentRequest) -> Chunk | PeerRefusal:
        """Answer a peer's request for ciphertext. The connection has authenticated ``peer``."""
        return await self._answer_peer(peer, request, self.content)

    @KEY_SERVICE.handler
    async def on_key_request(self, peer: str, request: KeyRequest) -> ReleasedKey | PeerRefusal:
        """Answer a peer's request for a data key."""
        return await self._answer_peer(peer, request, self.key)

    @KEYS_SERVICE.handler
    async def on_keys_request(self, peer: str, request: KeysRequest) -> ReleasedKeys | PeerRefusal:
        """Answer a peer's request for the keys of several records."""
        return await self._answer_peer(peer, request, self.keys)

    @GROUP_SERVICE.handler
    async def on_group(self, peer: str, requests: tuple[KeysRequest, ...]) -> tuple[ReleasedKeys | PeerRefusal, ...]:
        """Answer the requests of several readers, each by itself. They share the room for contents."""
        give = partial(self.keys, room_bytes=CONTENTS_BYTES_MAX // len(requests))
        return tuple(await all_at_once([partial(self._answer_peer, peer, each, give) for each in requests]))

    @ANNOUNCE_SERVICE.handler
    async def on_announcement(self, peer: str, request: AnnouncedRead) -> bytes:
        """Answer a peer that announces a read."""
        await self.serve_with_request(peer, request)
        return b""

    @ANNOUNCE_GROUP_SERVICE.handler
    async def on_group_announcement(self, peer: str, request: AnnouncedRead) -> bytes:
        """Answer a peer that announces a read of several records."""
        await self.serve_with_request(peer, request)
        return b""

    async def serve_with_request(self, peer: str, announced: AnnouncedRead) -> None:
        """Open the records of a request before its block is there, and submit their serving as early as possible.

        A single record is served in the block of its request, and a group in the next one. Serve only what this member
        would release. The reader learns of a refusal when it asks for the keys. ``keys`` decides again.
        """
        context = self._context
        if not self.checked.is_set() or not await context.catch_up(announced.height):
            return
        if (expected := expect_permits(context, self._foreseen(), announced.envelope)) is None:
            return
        permits, first = expected.permits, next(iter(expected.permits))
        async with self._turn(first):
            if not self._unreleased.keys().isdisjoint(permits):
                return
            with self._gathering.preparing():
                opened = await self._open_early(peer, expected)
                if opened and expected.is_group:
                    await outcome_of(context.ledger, context.commits, expected.request, REQUEST_WAIT_S)
                if permits[first].case is None:
                    await self._gathering.wait(len(permits))
            if expected.is_group:
                for some in self._begin_serving(opened):
                    await self._submit_early(ServeReads(some), {each: permits[each] for each in some})
            elif opened and ACCESSES.get(context.state, first) is None:
                await self._submit_early(ServeAccess(first), permits, announced.envelope)

    async def _submit_early(self, serving: Value, permits: Mapping[bytes, AccessEntry], *before: bytes) -> None:
        """Submit a serving behind other envelopes. If that fails, ``keys`` serves as usual."""
        *_, answer = await self._context.submit((*before, self._signed(serving)))
        if isinstance(answer, bytes):
            ends = {access: permit.until_ms for access, permit in permits.items()}
            self._note_unreleased(ends, dict.fromkeys(permits, answer))

    async def _open_early(self, peer: str, expected: ExpectedPermits) -> dict[bytes, _OpenedRecord]:
        """Open the records that this member would release, and keep them for the request for their keys."""
        writes = self._data_keys.store.writes
        records, _ = await self._wanted_records(peer, expected.permits, expected.draft)
        opened, _ = _fitting(await self._open_all(peer, records, expected.draft, {}), CONTENTS_BYTES_MAX)
        self._opened_early.append(_OpenedEarly(dict(opened), trio.current_time() + OPENED_EARLY_S, writes))
        return opened

    def _take_opened_early(self, accesses: Collection[bytes]) -> tuple[dict[bytes, _OpenedRecord], bool]:
        """Return the records that announcements have opened, and whether the store is unchanged since."""
        while self._opened_early and self._opened_early[0].until_s <= trio.current_time():
            self._opened_early.popleft()
        taken, is_current = dict[bytes, _OpenedRecord](), True
        for each in self._opened_early:
            for access in each.records.keys() & accesses:
                taken[access] = each.records.pop(access)
                is_current &= each.writes == self._data_keys.store.writes
        return taken, is_current

    async def _answer_peer(self, peer: str, request: R, give: Callable[[str, R], Awaitable[T]]) -> T | PeerRefusal:
        try:
            return await give(peer, request)
        except WithheldError as error:
            # A study's wallet asks for the ciphertext first, because older custodians have no views.
            if error.code != VIEW_ONLY:
                log.warning("withheld from %s, who asked for access %s: %s", peer, request.access.hex(), error.code)
            return withheld_for(error)

    async def content(self, peer: str, request: ContentRequest) -> Chunk:
        """Return up to 1 MiB of ciphertext, if a reader at ``peer`` has a valid permit.

        Raises:
            WithheldError: that member has no valid permit, or the record is damaged or missing here.
        """
        await self.be_ready(request.height)
        place = await self._asked_for(peer, request.access)
        held = self._permitted(peer, request.access, self._context.state, place)
        # Attack: a peer sends an offset that is too large for the file system. Answer that nothing is left to read.
        if request.offset >= held.size_bytes:
            return Chunk(held.size_bytes, b"")
        return Chunk(
            held.size_bytes,
            await in_thread(self._read, held, self._vault.read, held.location.blob, request.offset, reads_only=True),
        )

    async def key(self, peer: str, request: KeyRequest) -> ReleasedKey:
        """Return the record's key, sealed to the reader, after the ledger has certified that it is served.

        Raises:
            WithheldError: that member has no valid permit, or the ledger refused to serve the record.
        """
        held, data_key = await self._serve_one(peer, request, self._open_key, is_view=False)
        return self._release(request.access, held, data_key, {})

    async def serve_view(
        self, peer: str, request: KeyRequest, make: Callable[[AccessEntry, RecordEntry], bytes]
    ) -> tuple[bytes, bytes, int]:
        """Serve a study's permit. Return what ``make`` builds in a thread, and the serving's transaction and height.

        Raises:
            WithheldError: as for ``key``.
        """
        held, view = await self._serve_one(peer, request, lambda held: make(held.access, held.record), is_view=True)
        assert held.access.served_height is not None, "no view without the committed trace"
        return view, self._served_by(request.access, held.access.served_height), held.access.served_height

    async def _serve_one(
        self, peer: str, request: KeyRequest, prepare: Callable[[_HeldRecord], T], *, is_view: bool
    ) -> tuple[_HeldRecord, T]:
        """Prepare what a reader gets, and only then record the read, so that a damaged record does not count."""
        await self.be_ready(request.height)
        access = request.access
        async with self._turn(access):
            writes = self._data_keys.store.writes
            place = await self._asked_for(peer, access)
            held = self._permitted(peer, access, self._foreseen(), place, is_view=is_view)
            prepared = await in_thread(prepare, held, reads_only=True)
            if self._begin_serving([access]):
                await self._serve(ServeAccess(access))
            # Check again: meanwhile a revocation or a freeze may have arrived, or the permit may have expired.
            if writes != self._data_keys.store.writes:
                place = await self.find(held.access.record)
            held = self._permitted(peer, access, self._foreseen(), place, is_view=is_view)
        if await self._log_repeats([access]):
            raise _not_logged()
        return held, prepared

    async def keys(self, peer: str, request: KeysRequest, room_bytes: int = CONTENTS_BYTES_MAX) -> ReleasedKeys:
        """Return the keys of several records, sealed to their reader, after one call has served all of them.

        Raises:
            WithheldError: this node is behind, or the permits belong to several readers. The answer itself contains the
                errors of single records.
        """
        await self.be_ready(request.height)
        permits = [permit for access in request.accesses if (permit := ACCESSES.get(self._context.state, access))]
        # Attack: a member asks for records of two readers at once. One of them would get the descriptions of all.
        if len({permit.requester for permit in permits}) > 1:
            raise WithheldError("access.not_alike", "these permits are of several readers; ask for each by itself")
        async with self._turn(request.accesses[0]):
            writes = self._data_keys.store.writes
            with self._gathering.preparing():
                opened, withheld = await self._prepare(
                    peer, request.accesses, room_bytes if request.with_contents else 0
                )
                if any(each.served_height is None and each.case is None for each in permits):
                    await self._gathering.wait(len(permits))
            serve = partial(self._serve_all, opened)
            if len(opened) > GROUPED_READS_MAX:
                # The seals of many keys take as long as a round trip, so they are made while the block is agreed.
                unserved, seals = await both(serve, partial(in_thread, self._seal_early, opened, reads_only=True))
            else:
                unserved, seals = await serve(), {}
            withheld |= unserved
            # Any write during that wait may be a freeze or an objection.
            if writes != self._data_keys.store.writes:
                records = {access: each.held.access.record for access, each in opened.items()}
                opened, closed = _fitting(await self._open_all(peer, records, self._foreseen(), opened), room_bytes)
                withheld |= closed
            released = self._release_all(peer, opened, withheld, seals)
            if unlogged := await self._log_repeats([read.access for read in released.reads]):
                others = {read.access: opened[read.access] for read in released.reads if read.access not in unlogged}
                return self._release_all(peer, others, withheld | dict.fromkeys(unlogged, _not_logged()), seals)
            return released

    async def _serve_all(self, accesses: Collection[bytes]) -> dict[bytes, WithheldError]:
        """Wait until the ledger says that some permits are served. Return why it does not say so of the others."""
        for serving in {*filter(None, map(self._early_servings.get, accesses))}:
            await outcome_of(self._context.ledger, self._context.commits, serving, SERVED_TIMEOUT_S)
        unserved = dict[bytes, WithheldError]()
        for some in self._begin_serving(accesses):
            try:
                await self._serve(ServeReads(some))
            except WithheldError as error:
                unserved |= dict.fromkeys(some, error)
        return unserved

    def _seal_early(self, opened: Mapping[bytes, _OpenedRecord]) -> _Seals:
        releases = {self._release_of(access, each.held): each.data_key for access, each in opened.items()}
        return {release: seal_data_key(data_key.key, release) for release, data_key in releases.items()}

    async def _log_repeats(self, accesses: Sequence[bytes]) -> list[bytes]:
        """Store a line for each of these keys that was released before. Return those whose lines are not stored."""
        again, state = list[RepeatedRead](), self._context.state
        for access in accesses:
            if self._unreleased.pop(access, None) is None:
                permit = ACCESSES.get(state, access)
                assert permit is not None, "a released key has a permit"
                record = RECORDS.get(state, permit.record)
                assert record is not None, "a permit is for a registered record"
                again.append(RepeatedRead(record.patient, access, permit))
        try:
            if again:
                await in_thread(self._note_repeats, again, self._context.wall_ms())
        except VaultError as error:
            log.error("keys are not released again under the same permit: %s", error)
            return [each.access for each in again]
        return []

    async def _prepare(
        self, peer: str, accesses: Sequence[bytes], room_bytes: int
    ) -> tuple[dict[bytes, _OpenedRecord], dict[bytes, WithheldError]]:
        """Open records and check their content, so that damaged records are not recorded as read."""
        records, withheld = await self._wanted_records(peer, accesses, self._context.state)
        early, is_current = self._take_opened_early(accesses)
        # Any write since the announcement may be a freeze or an objection.
        uncleared = {access: record for access, record in records.items() if not is_current or access not in early}
        found = {**early, **await self._open_all(peer, uncleared, self._foreseen(), early)}
        opened, failed = _fitting({access: found[access] for access in records}, room_bytes)
        return opened, withheld | failed

    async def _wanted_records(
        self, peer: str, accesses: Iterable[bytes], state: StateReader
    ) -> tuple[dict[bytes, bytes], dict[bytes, WithheldError]]:
        """Return, by permit, the records that may be opened, and why the others may not."""
        records, withheld = dict[bytes, bytes](), dict[bytes, WithheldError]()
        for access in accesses:
            try:
                records[access] = (await self._wanted(peer, access, state)).record
            except WithheldError as error:
                withheld[access] = error
        return records, withheld

    async def _open_all(
        self, peer: str, records: Mapping[bytes, bytes], state: StateReader, early: Mapping[bytes, _OpenedRecord]
    ) -> dict[bytes, _OpenedRecord | WithheldError]:
        """Open the records of some permits, in their order. Those in ``early`` only need their clearance again."""
        if not records:
            return {}
        found = dict[bytes, _OpenedRecord | WithheldError]()
        waiting, done, find = iter(records.items()), trio.Event(), self._finder()

        def open_next() -> None:
            with self._data_keys.store.reading_once():
                for access, record in waiting:
                    try:
                        place = find(record)
                        held = self._permitted(peer, access, state, place)
                        found[access] = (
                            replace(early[access], place=place) if access in early else self._open(place, held)
                        )
                    except WithheldError as error:
                        found[access] = error

        async def open_some() -> None:
            await in_thread(open_next, reads_only=True)
            done.set()

        async def ends_quickly() -> bool:
            before = -SLOW_STORE_RECORDS
            while not done.is_set() and len(found) >= before + SLOW_STORE_RECORDS:
                before = len(found)
                with trio.move_on_after(SLOW_STORE_S):
                    await done.wait()
            return done.is_set()

        async with trio.open_nursery() as nursery, self._opening if len(records) > GROUPED_READS_MAX else nullcontext():
            # Add threads only if the first one is slow. With a fast disk they would only delay each other, but an
            # object store may take half a second for each record.
            for _ in range(min(OPENED_AT_ONCE, len(records))):
                nursery.start_soon(open_some)
                if await ends_quickly():
                    break
        return {access: found[access] for access in records}

    def _begin_serving(self, accesses: Iterable[bytes]) -> list[tuple[bytes, ...]]:
        """Return the accesses that were not served yet, in groups that fit into one call. Note them as unreleased."""
        state = self._context.state
        found = [(access, permit) for access in accesses if (permit := ACCESSES.get(state, access))]
        ends = {access: permit.until_ms for access, permit in found if permit.served_height is None}
        self._note_unreleased(ends, {})
        unserved = list(ends)
        most = max(1, served_at_once(state, found[0][1])) if found else 1
        return [tuple(unserved[first : first + most]) for first in range(0, len(unserved), most)]

    def _note_unreleased(self, ends: dict[bytes, int], servings: dict[bytes, bytes]) -> None:
        now_ms = self._context.wall_ms()
        self._unreleased = {access: end for access, end in self._unreleased.items() if end >= now_ms} | ends
        earlier = self._early_servings.items()
        self._early_servings = {access: call for access, call in earlier if access in self._unreleased} | servings

    def _open(self, place: FoundRecord, held: _HeldRecord) -> _OpenedRecord:
        """Open a record that this member would release. This blocks on the vault."""
        data_key = self._read(held, self._data_keys.get, held.access.record)
        beginning = self._read(held, self._vault.read, held.location.blob, 0)
        if len(beginning) != held.size_bytes:
            self._require_length(held)
        try:
            kind = kind_of_blob(data_key.key, held.record.commitment, beginning, held.size_bytes)
        except BlobError as error:
            raise self._damaged(held, str(error)) from None
        return _OpenedRecord(place, held, data_key, kind, beginning if len(beginning) == held.size_bytes else None)

    def _release_all(
        self, peer: str, opened: dict[bytes, _OpenedRecord], withheld: dict[bytes, WithheldError], seals: _Seals
    ) -> ReleasedKeys:
        """Seal the keys of all records that were served and are still permitted."""
        state, reads, descriptions, height, reader = self._foreseen(), list[OpenedRead](), list[Description](), 0, b""
        for access, each in opened.items():
            try:
                held = self._permitted(peer, access, state, each.place)
            except WithheldError as error:
                withheld[access] = error
                continue
            if held.access.served_height is None:
                withheld.setdefault(access, WithheldError("access.not_served", "it was not served; ask again"))
                continue
            key = self._release(access, held, each.data_key, seals)
            reads.append(OpenedRead(access, key.sealed_key, key.served, key.size_bytes, each.data))
            location = each.place.location
            descriptions.append(
                Description(access, each.kind.content_type, location.size_bytes, location.date, each.kind.title)
            )
            height, reader = max(height, key.height), held.access.requester
        refused = (
            WithheldRead(access, error.code, str(error)[:DETAIL_CHARACTERS_MAX]) for access, error in withheld.items()
        )
        sealed = b""
        if person := PEOPLE.get(state, reader):
            sealed = seal_descriptions(person.sealing_key, descriptions, self._context.custodian.chain_id)
        return ReleasedKeys(height, tuple(reads), tuple(refused), sealed)

    @asynccontextmanager
    async def _turn(self, access: bytes) -> AsyncIterator[None]:
        """Serve an access only once, even if it is requested twice at the same time."""
        lock = self._serving.setdefault(access, trio.Lock())
        try:
            async with lock:
                yield
        finally:
            if not lock.locked():
                self._serving.pop(access, None)

    async def be_ready(self, height: int) -> None:
        """Wait until this node has the requester's newest block, and the blocks that the others had at its start.

        Attack: a holder that has destroyed its key asks a node that was restored from a backup, and does not know yet
        that the record was erased.

        Raises:
            WithheldError: this takes too long. The requester may ask again.
        """
        with trio.move_on_after(LEDGER_LAG_S):
            await self.checked.wait()
        if not self.checked.is_set():
            detail = "the custodian's node has not read yet what was erased while it was away; ask again"
            raise WithheldError(VaultUnreachableError.code, detail)
        if not await self._context.catch_up(height):
            detail = "the custodian's node does not have the block of the permit yet; ask again"
            raise WithheldError(VaultUnreachableError.code, detail)

    async def _asked_for(self, peer: str, access_id: bytes) -> FoundRecord:
        return await self.find((await self._wanted(peer, access_id, self._context.state)).record)

    async def _wanted(self, peer: str, access_id: bytes, state: StateReader) -> AccessEntry:
        """Return a permit whose record may be opened.

        Raises:
            WithheldError: there is no such permit, the clearance refuses it, or the patient has to wait.
        """
        access, record = self._found(peer, access_id, state)
        for check in self.clearance.permit_checks:
            await check(access, record)
        if until_ms := await self.waiting.delay(access.requester, access.record):
            raise WithheldError(WAITS, why_waits(record.custodian, until_ms))
        return access

    def _found(self, peer: str, access_id: bytes, state: StateReader) -> tuple[AccessEntry, RecordEntry]:
        access = ACCESSES.get(state, access_id)
        # Answer the same for missing permits and for those of other members, so that nobody can find out about them.
        if access is None or not acts_for(peer, access.member, state):
            raise WithheldError("access.not_found", "the ledger has no such permit for a reader of this member")
        record = RECORDS.get(state, access.record)
        assert record is not None, "a permit is for a registered record"
        if self._context.member not in serving_members(state, load_holders(state, access.record, record)):
            raise WithheldError("access.not_custodian", "this member does not hold the record")
        time_s = self._context.ledger.head.header.time_ms // 1000
        if access.consent == BY_CLAIM:
            if not acts_for(self._context.member, access.member, state):
                raise WithheldError("access.not_custodian", "for a legal claim, a hospital only opens its own copy")
        elif must_give_back(state, self._context.member, access.record, record, time_s):
            raise WithheldError("record.not_held", "the patient has taken this member's copy back")
        return access, record

    def _permitted(
        self, peer: str, access_id: bytes, state: StateReader, place: FoundRecord, *, is_view: bool = False
    ) -> _HeldRecord:
        access, record = self._found(peer, access_id, state)
        now_ms = max(self._context.ledger.head.header.time_ms, self._context.wall_ms())
        if code := why_withheld(state, access, record, now_ms):
            raise WithheldError(code, "the permit is no longer valid")
        if code := place.clearance.for_permit(state, access, now_ms):
            raise WithheldError(code, _DENIED_BY_MORE if code == DENIED else words_for(code))
        known = place.clearance.known
        if access.study and not is_view and not may_have_names(state, access, record, now_ms // 1000, known):
            raise _view_only()
        return _HeldRecord(access, record, place.location)

    def _open_key(self, held: _HeldRecord) -> DataKey:
        data_key = self._read(held, self._data_keys.get, held.access.record)
        self._require_length(held)
        return data_key

    def _require_length(self, held: _HeldRecord) -> None:
        if self._read(held, self._vault.size_bytes, held.location.blob) != held.size_bytes:
            raise self._damaged(held, "its ciphertext has another length than was written")

    def _read(self, held: _HeldRecord, read: Callable[..., T], *arguments: object) -> T:
        """Read something of a record. This blocks for as long as a disk or an object store takes."""
        try:
            return read(*arguments)
        except VaultUnreachableError as error:
            log.error("record %s cannot be read now: %s", held.access.record.hex(), error)
            raise WithheldError(error.code, "the custodian's vault does not answer; try again") from None
        except BlobDamagedError as error:
            raise self._damaged(held, str(error)) from None
        except VaultError as error:
            log.error("the key or content of record %s: %s", held.access.record.hex(), error)
            self.on_failed_read(held.access.record)
            raise _not_held() from None

    def _damaged(self, held: _HeldRecord, why: str) -> WithheldError:
        """Log the damage for this member's operator, who may have a backup, and return the error for the reader."""
        log.error("record %s is damaged: %s; see caretrace vault verify", held.access.record.hex(), why)
        self.on_failed_read(held.access.record)
        return WithheldError("record.damaged", "the custodian's copy is damaged; its operator was notified")

    async def find(self, record: bytes) -> FoundRecord:
        """Return where this member keeps a record, and what it knows about the record.

        Raises:
            WithheldError: it is not here.
        """
        return await in_thread(self._finder(), record, reads_only=True)

    def _finder(self) -> _Finder:
        """Return what ``find`` does as a function that blocks, for the records of one request."""
        knowledge, clear = Knowledge(self._context.state, self._data_keys), self.clearance.for_request()

        def find(record: bytes) -> FoundRecord:
            try:
                kept = knowledge.kept(record)
            except SealError:
                self.on_failed_read(record)
                raise _not_held() from None
            return FoundRecord(kept.location, clear(record, kept.known))

        return find

    async def note_label_key(self, patient: bytes, member: str) -> None:
        """Record on the ledger that a member gets a key of a patient's labels, and wait for the commit.

        Raises:
            WithheldError: the call was refused, or not committed in time.
        """
        await self._serve(ReleaseLabels(patient, member))

    def _signed(self, call: Value) -> bytes:
        until_s = self._context.now_s() + SERVED_LIFETIME_S
        return self._context.custodian.sign(until_s, DECLARED[type(call)].name, call)[1]

    async def _serve(self, call: Value) -> None:
        """Record on the ledger that something is served. The contract checks the permit again."""
        (answer,) = await self._context.submit((self._signed(call),))
        if not isinstance(answer, bytes):
            raise WithheldError(answer.code, f"the custodian could not send the access to the ledger: {answer.detail}")
        outcome = await self._outcome(answer)
        # "Already served" is fine: this node served it before, but stopped before it saw the commit.
        if outcome.code not in ("ok", "access.already_served"):
            raise WithheldError(outcome.code, "the ledger refused to serve this access")

    async def _outcome(self, tx_id: bytes) -> Outcome:
        outcome = await outcome_of(self._context.ledger, self._context.commits, tx_id, SERVED_TIMEOUT_S)
        if outcome is None:
            code = self._context.commits.why_dropped(tx_id)
            detail = "no block takes the serving" if code else "the serving was not committed in time; ask again"
            raise WithheldError(code or "access.not_served", detail)
        return outcome

    def _release(self, access_id: bytes, held: _HeldRecord, data_key: DataKey, seals: _Seals) -> ReleasedKey:
        height = held.access.served_height
        assert height is not None, "no key without the committed trace"
        release = self._release_of(access_id, held)
        sealed = seals.get(release) or seal_data_key(data_key.key, release)
        return ReleasedKey(sealed, self._served_by(access_id, height), height, held.size_bytes)

    def _release_of(self, access_id: bytes, held: _HeldRecord) -> Release:
        reader = PEOPLE.get(self._context.state, held.access.requester)
        assert reader is not None, "a permit is for a person who is registered"
        return Release(
            chain_id=self._context.custodian.chain_id,
            access=access_id,
            record=held.access.record,
            version=RECORD_VERSION,
            recipient=held.access.requester,
            sealing_key=reader.sealing_key,
            purpose=held.access.purpose,
            commitment=held.record.commitment,
        )

    def _served_by(self, access_id: bytes, height: int) -> bytes:
        """Return the transaction that has served a permit. It is looked up once for all permits of its call."""
        if known := self._served_in.get(access_id):
            return known
        try:
            places = self._context.ledger.trail(access_id, from_height=height, limit=TRAIL_LENGTH_MAX)
        except HistoryError as error:
            raise WithheldError(error.code, str(error)) from None
        outcomes = (self._context.ledger.outcome(*place) for place in places)
        # The block may also have the request.
        accepted = (outcome for outcome in outcomes if outcome.code == "ok")
        serving = next(each for each in accepted if isinstance(each.events[0], AccessServed | ReadsServed))
        for other in event.accesses if isinstance(event := serving.events[0], ReadsServed) else ():
            self._served_in.put(other, serving.id)
        return serving.id


def _fitting(
    found: Mapping[bytes, _OpenedRecord | WithheldError], room_bytes: int
) -> tuple[dict[bytes, _OpenedRecord], dict[bytes, WithheldError]]:
    """Return the opened records, with as many contents as there is room for, and the errors of the others."""
    opened, withheld = dict[bytes, _OpenedRecord](), dict[bytes, WithheldError]()
    for access, each in found.items():
        if isinstance(each, WithheldError):
            withheld[access] = each
        elif len(each.data or b"") > room_bytes:
            opened[access] = replace(each, data=None)
        else:
            opened[access] = each
            room_bytes -= len(each.data or b"")
    return opened, withheld


def _not_logged() -> WithheldError:
    return WithheldError(NOT_LOGGED, "the custodian cannot write its access log; request the record with a new permit")


def _view_only() -> WithheldError:
    return WithheldError(VIEW_ONLY, "a study gets a record only without names, which needs CareTrace 0.6.0 or newer")


def _not_held() -> WithheldError:
    return WithheldError("record.not_held", "the custodian does not have this record's content or key")


# --- Records that wait for a conversation -----------------------------------------------------------------------------
# A patient must wait for a record with the label TBOO, so that a clinician can talk to them first. They can read it
# once a clinician of the hospital has released it, or 72 hours after its registration. Practitioners never wait. Each
# holder of a record applies this rule itself. Since protocol version 1, releases are on the ledger, so that the patient
# and all holders can see them.


WAITING_LABEL = "TBOO"
WAIT_MS_MAX = 72 * 3600 * 1000
RELEASE_LIFETIME_S = 600
RELEASE_TIMEOUT_S = 20.0
"""The command line waits for 30 seconds. It can only show the reason if this is less."""
WAITS = "record.waits"
"""The refusal code while a patient has to wait."""
_RELEASED = b"released "


class ReleaseError(Exception):
    """A record is not released to its patient.

    Attributes:
        code: stable, such as ``release.not_permitted``.
    """

    def __init__(self, code: str, detail: str) -> None:
        """Give the code and the reason."""
        super().__init__(detail)
        self.code = code


def why_waits(custodian: str, until_ms: int) -> str:
    """Return the message for a patient who has to wait."""
    until = datetime.fromtimestamp(until_ms / 1000, UTC).isoformat(timespec="minutes").replace("+00:00", "Z")
    return f"the patient can read this record at {until}, or as soon as a clinician of {custodian} releases it"


class WaitingRecords:
    """Tells which of this member's records wait for their release, and releases them."""

    def __init__(self, context: MemberContext, data_keys: DataKeys) -> None:
        """Store releases with the data keys."""
        self._context = context
        self._data_keys = data_keys

    async def delay(self, reader: bytes, record: bytes) -> int | None:
        """Return until when (milliseconds since 1970) a reader has to wait for a record; None if not at all."""
        if not isinstance(PEOPLE.get(self._context.state, reader), Patient):
            return None
        (until_ms,) = await self.until([record])
        return until_ms

    async def until(self, records: Sequence[bytes]) -> list[int | None]:
        """Return for each record until when it waits for its release; None if it does not wait."""
        # Cache the keys, because they are on disk, and most records in a list belong to the same patient.
        key_of = cache(partial(find_label_key, self._data_keys))
        return await in_thread(lambda: [self._until_ms(record, key_of) for record in records], reads_only=True)

    def _until_ms(self, record: bytes, key_of: Callable[[bytes], bytes | None]) -> int | None:
        state, now_ms = self._context.state, max(self._context.ledger.head.header.time_ms, self._context.wall_ms())
        entry = RECORDS.get(state, record)
        if entry is None or not entry.tags or now_ms >= entry.time_ms + WAIT_MS_MAX:
            return None
        if RELEASES.get(state, record) is not None:
            return None
        key = key_of(entry.patient)

        def is_labelled(tags: tuple[bytes, ...]) -> bool:
            # A member may lack the key of a label. Then assume that the label is TBOO.
            if key is None or has_hidden_labels(tags, key):
                return bool(tags)
            return any(label.code == WAITING_LABEL for label in read_labels(tags, key).values())

        if not is_labelled(entry.tags):
            return None
        versions = load_versions(state, record)
        earlier = (RECORDS.get(state, version) for version in versions[: versions.index(record)])
        # Attack: a hospital corrects a record repeatedly, so that its patient can never read the newest version.
        begun_ms = min([entry.time_ms, *(each.time_ms for each in earlier if each and is_labelled(each.tags))])
        until_ms = begun_ms + WAIT_MS_MAX
        return None if now_ms >= until_ms or self._data_keys.find_known(_RELEASED + record) else until_ms

    async def release(self, record: bytes, signing_key: bytes, signature: bytes) -> None:
        """Release a waiting record to its patient. A clinician of this hospital must have signed ``release_preimage``.

        Raises:
            ReleaseError: the record is not waiting here, the signer is not a clinician of this hospital, or the ledger
                refuses the release.
        """
        entry = RECORDS.get(self._context.state, record)
        is_own = entry is not None and acts_for(self._context.member, entry.custodian, self._context.state)
        if not is_own or (await self.until([record])) == [None]:
            raise ReleaseError("release.not_waiting", f"{self._context.member} has no such record that waits")
        state, now_ms = self._context.state, max(self._context.ledger.head.header.time_ms, self._context.wall_ms())
        did = clinician_of(state, self._context.member, signing_key, now_ms // 1000)
        if did is None:
            detail = f"one of these must sign, of {self._context.member}: {', '.join(sorted(EMERGENCY_ROLES))}"
            raise ReleaseError("release.not_permitted", detail)
        try:
            verify_signature(signing_key, release_preimage(self._context.custodian.chain_id, record), signature)
        except SignatureError as error:
            raise ReleaseError(error.code, str(error)) from None
        if version_in_force(state) < 1:
            await in_thread(self._data_keys.keep_known, _RELEASED + record, did)
            return
        # From version 1 on, the release is a call on the ledger, so that the patient sees who released the record.
        call = ReleaseRecord(record, signing_key, signature)
        _, envelope = self._context.custodian.sign(now_ms // 1000 + RELEASE_LIFETIME_S, "record.released", call)
        (answer,) = await self._context.submit((envelope,))
        if not isinstance(answer, bytes):
            raise ReleaseError(answer.code, answer.detail)
        refused = await why_refused(self._context.ledger, self._context.commits, answer, RELEASE_TIMEOUT_S)
        # Another clinician may have released it at the same time.
        if refused and refused[0] != "release.known":
            raise ReleaseError(*refused)


def adopt_release(own: DataKeys, old: DataKeys, record: bytes) -> None:
    """Take over a predecessor's note that a clinician has released a record to its patient."""
    if clinician := old.find_known(_RELEASED + record):
        own.keep_known(_RELEASED + record, clinician)


# --- The reader's side ------------------------------------------------------------------------------------------------


CHUNK_ATTEMPTS = 3
CHUNK_PAUSE_S = 0.5

_ASK_ANOTHER = frozenset({"record.not_held", "record.damaged", "vault.unreachable"})


class _ServedRead(Protocol):
    @property
    def height(self) -> int:
        """The height at which the read was served."""


S = TypeVar("S", bound=_ServedRead)


class CustodianUnreachableError(Exception):
    """The custodian's node does not answer. It can be asked again while the permit is valid.

    Attributes:
        since_ms: when it stopped answering, in milliseconds since 1970.
    """

    code = "custodian.unreachable"

    def __init__(self, custodian: str, since_ms: int, detail: str) -> None:
        """Give the custodian, the time and the reason."""
        super().__init__(f"{custodian} does not answer: {detail}")
        self.custodian = custodian
        self.since_ms = since_ms


_KeysAnswer = ReleasedKeys | PeerRefusal | CustodianUnreachableError


class Reader:
    """Fetches ciphertext and keys for this member's readers from the custodian, which may be this member itself."""

    def __init__(self, context: MemberContext, own: Gatekeeper) -> None:
        """Ask ``own`` for records that this member keeps itself, and other members for the rest."""
        self._context = context
        self._own = own
        self._silent_since_ms: dict[str, int] = {}
        self._groups = Batcher[KeysRequest, _KeysAnswer](GROUPS_AT_ONCE, GROUP_MAX, GROUP_WAIT_S)

    async def announce(self, custodian: str, envelope: bytes, *, is_group: bool = False) -> None:
        """Show a custodian a signed request, so that it can serve early. The caller then fetches the keys as usual.

        Submit a single request afterwards, because it can share a block with its serving. Submit a group before.
        """
        context, service = self._context, ANNOUNCE_GROUP_SERVICE if is_group else ANNOUNCE_SERVICE
        announced = AnnouncedRead(envelope, context.ledger.head.height)
        member = present_name(custodian, context.state)
        if member == context.member:
            with trio.move_on_after(service.timeout_s):
                await self._own.serve_with_request(member, announced)
        elif member not in self._silent_since_ms:
            await service.ask(context.peers, member, announced)

    async def fetch_key(self, access_id: bytes, *, builds_view: bool = False) -> ReleasedKey:
        """Return the record's key, sealed to the reader of an access.

        Custodians of 0.5.0 give a study the key. It is passed on only to a program that ``builds_view`` itself.

        Attack: a custodian sends a key without recording the read on the ledger, as a favour. The node logs this, and
        does not pass the key on.

        Raises:
            WithheldError: there is no such permit here, or the custodian refuses, or has not recorded the read.
            CustodianUnreachableError: the custodian does not answer.
        """
        access, members = self._permit(access_id)
        if not builds_view:
            self._refuse_study(access)
        request = KeyRequest(access_id, access.height)
        return await self._from_any(members, lambda member: self._key(member, request))

    def _refuse_study(self, access: AccessEntry) -> None:
        # From that version on, no custodian runs 0.5.0, and each decides itself which study gets names.
        if access.study is not None and version_in_force(self._context.state) < EXPORT_SINCE:
            raise _view_only()

    async def fetch_served(
        self,
        access_id: bytes,
        service: PeerService[KeyRequest, S | PeerRefusal],
        own: Callable[[str, KeyRequest], Awaitable[S]],
    ) -> S:
        """Return what a holder releases in place of a key, as ``fetch_key`` does. ``own`` is this member's answer."""
        access, members = self._permit(access_id)
        request = KeyRequest(access_id, access.height)

        async def ask(member: str) -> S:
            if member == self._context.member:
                return await own(member, request)
            try:
                answer = await service.request(self._context.peers, member, request)
            except (PeerUnreachableError, DecodeError) as error:
                raise self._unreachable(member, str(error)) from None
            if isinstance(answer, PeerRefusal):
                raise WithheldError(answer.code, answer.detail)
            await self._require_trace(member, answer.height, access_id)
            return answer

        return await self._from_any(members, ask)

    async def _key(self, custodian: str, request: KeyRequest) -> ReleasedKey:
        if custodian == self._context.member:
            return await self._own.key(self._context.member, request)
        answer = await self._ask(custodian, KEY_SERVICE, request, attempts=1)
        if isinstance(answer, PeerRefusal):
            raise WithheldError(answer.code, answer.detail)
        await self._require_trace(custodian, answer.height, request.access)
        return answer

    async def _require_trace(self, custodian: str, height: int, access: bytes) -> None:
        await self._require_block(custodian, height, access)
        if self._permit(access)[0].served_height != height:
            raise self._without_trace(custodian, access)

    async def _require_block(self, custodian: str, height: int, access: bytes) -> None:
        """Wait for the block in which a custodian has served something."""
        if not await self._context.catch_up(height):
            # This node may be behind: the trace may be in a block that it does not have yet.
            log.warning("%s offers the key of access %s by a later block", custodian, access.hex())
            detail = f"{custodian} served it in block {height}, which this node does not have yet; ask again"
            raise WithheldError(VaultUnreachableError.code, detail)

    def _without_trace(self, custodian: str, access: bytes) -> WithheldError:
        log.error("%s offers the key of access %s, which was not served by the ledger", custodian, access.hex())
        return WithheldError("custodian.no_trace", f"{custodian} offers a key without a trace; it was refused")

    async def fetch_keys(self, accesses: Sequence[bytes], *, with_contents: bool) -> list[ReleasedKeys]:
        """Return the keys of several records, sealed to their reader, as one answer from each holder.

        With ``with_contents``, an answer also has the ciphertexts that fit into it. ``fetch_chunk`` fetches the others.

        Raises:
            WithheldError, CustodianUnreachableError: as for ``fetch_key``.
        """
        held_by: dict[tuple[str, ...], list[bytes]] = {}
        height = 0
        for access_id in accesses:
            access, members = self._permit(access_id)
            self._refuse_study(access)
            held_by.setdefault(members, []).append(access_id)
            height = max(height, access.height)
        answers = []
        for members, part in held_by.items():
            answers += await self._keys_of(members, KeysRequest(tuple(part), height, with_contents))
        return answers

    def is_receiving(self, accesses: Iterable[bytes]) -> bool:
        """Tell whether an answer is arriving from a member that holds one of these permits' records."""
        holders = {member for access in accesses for member in self._holders(access)}
        return any(map(self._context.peers.is_answering, holders))

    def _holders(self, access: bytes) -> tuple[str, ...]:
        with suppress(WithheldError):  # ``fetch_keys`` reports it.
            return self._permit(access)[1]
        return ()

    async def _keys_of(self, members: Sequence[str], request: KeysRequest) -> list[ReleasedKeys]:
        """Ask one holder for keys, and other holders for the records that it has lost."""
        asked: list[str] = []

        async def ask(member: str) -> ReleasedKeys:
            asked.append(member)
            return await self._keys(member, request)

        answer = await self._from_any(members, ask)
        lost = tuple(each.access for each in answer.withheld if each.code in _ASK_ANOTHER)
        others = [member for member in members if member not in asked]
        if lost and others:
            with suppress(WithheldError, CustodianUnreachableError):
                found = await self._keys_of(others, replace_fields(request, accesses=lost))
                withheld = tuple(each for each in answer.withheld if each.access not in lost)
                return [replace_fields(answer, withheld=withheld), *found]
        return [answer]

    async def _keys(self, custodian: str, request: KeysRequest) -> ReleasedKeys:
        if custodian == self._context.member:
            return await self._own.keys(self._context.member, request)
        if len(request.accesses) > GROUPED_READS_MAX:
            answer = await self._ask_alone(custodian, request)
        else:
            answer = await self._groups.ask(custodian, request, partial(self._ask_together, custodian))
        if isinstance(answer, CustodianUnreachableError):
            raise answer
        if isinstance(answer, PeerRefusal):
            raise WithheldError(answer.code, answer.detail)
        await self._require_block(custodian, answer.height, request.accesses[0])
        for read in answer.reads:
            if read.access not in request.accesses or self._permit(read.access)[0].served_height is None:
                raise self._without_trace(custodian, read.access)
        return answer

    async def _ask_together(self, custodian: str, requests: Sequence[KeysRequest]) -> dict[KeysRequest, _KeysAnswer]:
        answers: Sequence[_KeysAnswer] = ()
        if len(requests) > 1:
            answers = await GROUP_SERVICE.ask(self._context.peers, custodian, tuple(requests)) or ()
        if len(answers) != len(requests):  # Release 0.5.0 does not take groups.
            answers = await all_at_once([partial(self._ask_alone, custodian, each) for each in requests])
        return dict(zip(requests, answers, strict=True))

    async def _ask_alone(self, custodian: str, request: KeysRequest) -> _KeysAnswer:
        try:
            return await self._ask(custodian, KEYS_SERVICE, request, attempts=1)
        except CustodianUnreachableError as error:
            return error

    async def fetch_chunk(self, access_id: bytes, offset: int) -> Chunk:
        """Return up to 1 MiB of the ciphertext from an offset. Only the reader's wallet can check it.

        Raises:
            WithheldError: there is no such permit here, or the custodian refuses.
            CustodianUnreachableError: the custodian does not answer, or its answer is malformed.
        """
        access, members = self._permit(access_id)
        request = ContentRequest(access_id, access.height, offset)
        return await self._from_any(members, lambda member: self._chunk(member, request))

    async def _chunk(self, custodian: str, request: ContentRequest) -> Chunk:
        if custodian == self._context.member:
            return await self._own.content(self._context.member, request)
        answer = await self._ask(custodian, CONTENT_SERVICE, request, CHUNK_ATTEMPTS)
        if isinstance(answer, PeerRefusal):
            raise WithheldError(answer.code, answer.detail)
        left_bytes = max(0, answer.size_bytes - request.offset)
        if len(answer.data) > left_bytes or (left_bytes and not answer.data):
            raise self._unreachable(custodian, "it sent less or more than the content")
        return answer

    async def _from_any(self, members: Sequence[str], ask: Callable[[str], Awaitable[T]]) -> T:
        """Ask the custodian and then the other holders until one answers. Ask those that were silent before last."""
        error: WithheldError | CustodianUnreachableError | None = None
        for member in sorted(members, key=lambda member: member in self._silent_since_ms):
            try:
                return await ask(member)
            except CustodianUnreachableError as silent:
                error = silent
            except WithheldError as withheld:
                if withheld.code not in _ASK_ANOTHER:
                    raise
                error = error or withheld
        assert error is not None, "a permitted record has a holder"
        raise error

    def _permit(self, access_id: bytes) -> tuple[AccessEntry, tuple[str, ...]]:
        access = ACCESSES.get(self._context.state, access_id)
        if access is None:
            raise WithheldError("access.not_found", "the ledger of this node has no such permit")
        if not acts_for(self._context.member, access.member, self._context.state):
            member = present_name(access.member, self._context.state)
            raise WithheldError("access.other_member", f"ask the node of {member}, where the reader is")
        record = RECORDS.get(self._context.state, access.record)
        assert record is not None, "a permit is for a registered record"
        return access, releasing_members(self._context.state, access, record) or (record.custodian,)

    async def _ask(self, custodian: str, service: PeerService[R, T], request: R, attempts: int) -> T:
        for attempt in range(1, attempts + 1):
            try:
                answer = await service.request(self._context.peers, custodian, request)
            except DecodeError as error:
                raise self._unreachable(custodian, f"its answer is malformed: {error}") from None
            except PeerUnreachableError as error:
                if attempt == attempts:
                    raise self._unreachable(custodian, str(error)) from None
                await trio.sleep(CHUNK_PAUSE_S)
                continue
            self._silent_since_ms.pop(custodian, None)
            return answer
        raise AssertionError("at least one attempt is made")

    def _unreachable(self, custodian: str, detail: str) -> CustodianUnreachableError:
        since_ms = self._silent_since_ms.setdefault(custodian, self._context.wall_ms())
        return CustodianUnreachableError(custodian, since_ms, detail)
