"""The custodian's side of a read: releases ciphertext and data keys to readers.

Ciphertext needs a valid permit, and a key is released only after the ledger has recorded the read. The ledger has one
entry for each permit. Each further release under that permit is an entry in this member's access log.

Attack: a requester's node that skips all checks asks without a permit, for another member's access, after a revocation,
or for a key before the ledger has recorded the read. So this member decides by its own ledger, and checks everything
again at the moment of release.
"""

import logging
import math
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence, Sized
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple, TypeVar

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
from caretrace.protocol.codec import Value
from caretrace.protocol.declaring import DECLARED, StateReader, Writes
from caretrace.protocol.record import ReleaseLabels
from caretrace.protocol.treatment import BY_CLAIM
from node.hospital.member.batching import SubmissionBarrier, run_both, run_concurrently
from node.hospital.member.context import LEDGER_LAG_S, MemberContext
from node.hospital.member.custodian import (
    DETAIL_CHARACTERS_MAX,
    SERVED_TIMEOUT_S,
    CiphertextChunk,
    PeerRefusal,
    ReleaseRefusedError,
    to_peer_refusal,
    wait_for_outcome,
)
from node.hospital.member.threads import in_thread
from node.hospital.records.release.content_kinds import MediaTypeAndTitle, detect_blob_type_and_title
from node.hospital.records.release.delayed_release import WAITS, DelayedReleases, format_delay_message
from node.hospital.records.release.expected_permits import ExpectedPermits, predict_permits
from node.hospital.records.release.read_messages import (
    ANNOUNCE_GROUP_SERVICE,
    ANNOUNCE_SERVICE,
    CONTENT_SERVICE,
    CONTENTS_BYTES_MAX,
    GROUP_SERVICE,
    GROUPED_READS_MAX,
    KEY_SERVICE,
    KEYS_SERVICE,
    CiphertextRequest,
    ForwardedReadRequest,
    RecordKeyRequest,
    RecordKeysRequest,
    ReleasedKey,
    ReleasedKeys,
    ReleasedKeyWithContent,
    WithheldRead,
)
from node.hospital.records.release.release_classes import cached_release_refusal_code
from node.hospital.records.release.release_policy import (
    DENIED,
    RecordReleasePolicy,
    ReleasePolicyFactory,
    refusal_message,
)
from node.hospital.records.store.held_records import OffLedgerRecordFactsReader
from node.hospital.vault.data_keys import DataKey, DataKeyStore
from node.hospital.vault.errors import BlobDamagedError, VaultError, VaultUnreachableError
from node.hospital.vault.lru_cache import BoundedCache
from node.hospital.vault.vault import Vault
from node.ledger.contracts.access import max_permits_per_transaction
from node.ledger.contracts.access_decisions import permit_refusal_code
from node.ledger.contracts.entries import ACCESSES, PEOPLE, RECORDS, AccessEntry, RecordEntry, is_member_or_successor
from node.ledger.contracts.record import must_destroy_copy
from node.ledger.contracts.record_classes import AccessDecisionCache
from node.ledger.contracts.record_state import load_holders, serving_members
from node.ledger.contracts.rule import StateOverlay
from node.ledger.contracts.study_export import may_get_identified_record
from node.ledger.views.disclosure import StateWithDisclosurePermits, find_disclosure_of
from storage.database import HistoryIncompleteError

T = TypeVar("T")
log = logging.getLogger("caretrace.custody")
R = TypeVar("R", RecordKeyRequest, RecordKeysRequest, CiphertextRequest)

SERVED_LIFETIME_S = 60
TRAIL_LENGTH_MAX = 100
SERVINGS_KEPT = 16 * READS_MAX
OPENED_AT_ONCE = 4
SLOW_STORE_S = 0.05
SLOW_STORE_RECORDS = 5
"""A store is slow if it opens fewer records in this time."""
OPENED_EARLY_S = 2.0
"""Records that were opened for an announcement are not opened again if their keys are requested within this time."""
OPENED_EARLY_MAX = 32
REQUEST_WAIT_S = 1.0
"""An announced group waits this long for the block of its request."""
NOT_LOGGED = "access.not_logged"
VIEW_ONLY = "study.view_only"

_DENIED_BY_MORE = "the patient's consents do not permit this read (the custodian checks more than the ledger does)"


class RepeatedKeyRelease(NamedTuple):
    """A permit whose key is released once more."""

    patient: bytes
    access: bytes
    permit: AccessEntry


class RecordLocationAndPolicy(NamedTuple):
    """A record's location in the vault, and its release policy."""

    location: Location
    policy: RecordReleasePolicy


_Finder = Callable[[bytes], RecordLocationAndPolicy]
_Seals = Mapping[Release, bytes]
"""Data keys that are wrapped for their reader, but not sent yet."""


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

    place: RecordLocationAndPolicy
    held: _HeldRecord
    data_key: DataKey
    kind: MediaTypeAndTitle
    data: bytes | None


class _OpenedEarly(NamedTuple):
    """The records of an announcement by permit, until when they may be used, and the store's writes before them."""

    records: dict[bytes, _OpenedRecord]
    until_s: float
    writes: int


class PreparedKeyReleases(NamedTuple):
    """By permit: what this member would release, and why not the rest. ``writes`` is the store's count before."""

    ready: dict[bytes, _OpenedRecord]
    withheld: dict[bytes, ReleaseRefusedError]
    writes: int


_Classes = dict[tuple[bytes, bytes], AccessDecisionCache[str]]
"""The refusal codes of one request on one state, by reader and patient."""


class KeyReleaseService:
    """Releases this member's records to readers at all members, including its own."""

    def __init__(
        self,
        context: MemberContext,
        vault: Vault,
        data_keys: DataKeyStore,
        release_policies: ReleasePolicyFactory,
        pending_state: Callable[[], StateReader],
        checked: trio.Event,
        note_repeats: Callable[[Sequence[RepeatedKeyRelease], int], None],
    ) -> None:
        """Serve from ``vault`` once ``checked`` says that the ledger has caught up.

        ``pending_state`` returns the state after the revocations that are still pending. ``record_repeated_reads``
        stores entries with the given time in the access log. It blocks, and raises ``VaultError`` if it cannot.
        """
        self._context = context
        self._vault = vault
        self._data_keys = data_keys
        self.release_policies = release_policies
        self._pending_state = pending_state
        self.checked = checked
        self.on_failed_read: Callable[[bytes], None] = lambda _record: None
        """Gets each record that a reader may have, and that is missing or damaged here. Any thread calls it."""
        self.waiting = DelayedReleases(context, data_keys)
        self._note_repeats = note_repeats
        self._with_disclosures = StateWithDisclosurePermits(context.ledger)
        self._served_in = BoundedCache[bytes, bytes](SERVINGS_KEPT)
        self._serving: dict[bytes, trio.Lock] = {}
        # The permits that this node is serving, or has served without releasing the key, with their ends. After a
        # restart they are unknown, and a release counts as a repeated one.
        self._unreleased: dict[bytes, int] = {}
        # By permit: the transaction that was submitted with its request.
        self._early_servings: dict[bytes, bytes] = {}
        # Attack: a member announces requests that it never submits, to fill this node's memory.
        self._opened_early = deque[_OpenedEarly](maxlen=OPENED_EARLY_MAX)
        self._gathering = SubmissionBarrier()
        # Threads that open many records from a fast disk would pass the interpreter back and forth for each row.
        self._opening = trio.Lock()

    @CONTENT_SERVICE.handler
    async def on_content_request(self, peer: str, request: CiphertextRequest) -> CiphertextChunk | PeerRefusal:
        """Answer a peer's request for ciphertext. The connection has authenticated ``peer``."""
        return await self._answer_peer(peer, request, self.content)

    @KEY_SERVICE.handler
    async def on_key_request(self, peer: str, request: RecordKeyRequest) -> ReleasedKey | PeerRefusal:
        """Answer a peer's request for a data key."""
        return await self._answer_peer(peer, request, self.key)

    @KEYS_SERVICE.handler
    async def on_keys_request(self, peer: str, request: RecordKeysRequest) -> ReleasedKeys | PeerRefusal:
        """Answer a peer's request for the keys of several records."""
        return await self._answer_peer(peer, request, self.keys)

    @GROUP_SERVICE.handler
    async def on_group(
        self, peer: str, requests: tuple[RecordKeysRequest, ...]
    ) -> tuple[ReleasedKeys | PeerRefusal, ...]:
        """Answer the requests of several readers, each by itself. They share the room for contents."""
        give = partial(self.keys, room_bytes=CONTENTS_BYTES_MAX // len(requests))
        return tuple(await run_concurrently([partial(self._answer_peer, peer, each, give) for each in requests]))

    @ANNOUNCE_SERVICE.handler
    async def on_announcement(self, peer: str, request: ForwardedReadRequest) -> bytes:
        """Answer a peer that announces a read."""
        await self.serve_with_request(peer, request)
        return b""

    @ANNOUNCE_GROUP_SERVICE.handler
    async def on_group_announcement(self, peer: str, request: ForwardedReadRequest) -> bytes:
        """Answer a peer that announces a read of several records."""
        await self.serve_with_request(peer, request)
        return b""

    async def serve_with_request(self, peer: str, announced: ForwardedReadRequest) -> None:
        """Open the records of a request before its block is there, and submit their serving as early as possible.

        A single record is served in the block of its request, and a group in the next one. Serve only what this member
        would release. The reader learns of a refusal when it asks for the keys. ``keys`` decides again.
        """
        context = self._context
        if not self.checked.is_set() or not await context.catch_up(announced.height):
            return
        if (expected := predict_permits(context, self._pending_state(), announced.envelope)) is None:
            return
        permits = expected.permits
        first = next(iter(expected.permits))
        async with self._turn(first):
            if not self._unreleased.keys().isdisjoint(permits):
                return
            with self._gathering.preparing():
                opened = await self._open_early(peer, expected)
                if opened and expected.is_group:
                    await wait_for_outcome(context.ledger, context.commits, expected.request, REQUEST_WAIT_S)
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
        records, _ = await self._wanted_records(peer, expected.permits, expected.state_after)
        opened, _ = _fitting(await self._open_all(peer, records, expected.state_after, {}), CONTENTS_BYTES_MAX)
        self._opened_early.append(_OpenedEarly(dict(opened), trio.current_time() + OPENED_EARLY_S, writes))
        return opened

    def _take_opened_early(self, accesses: Collection[bytes]) -> tuple[dict[bytes, _OpenedRecord], bool]:
        """Return the records that announcements have opened, and whether the store is unchanged since."""
        while self._opened_early and self._opened_early[0].until_s <= trio.current_time():
            self._opened_early.popleft()
        taken = dict[bytes, _OpenedRecord]()
        is_current = True
        for each in self._opened_early:
            for access in each.records.keys() & accesses:
                taken[access] = each.records.pop(access)
                is_current &= each.writes == self._data_keys.store.writes
        return taken, is_current

    async def _answer_peer(self, peer: str, request: R, give: Callable[[str, R], Awaitable[T]]) -> T | PeerRefusal:
        try:
            return await give(peer, request)
        except ReleaseRefusedError as error:
            # A study's wallet asks for the ciphertext first, because older custodians have no views.
            if error.code != VIEW_ONLY:
                log.warning("withheld from %s, who asked for access %s: %s", peer, request.access.hex(), error.code)
            return to_peer_refusal(error)

    async def content(self, peer: str, request: CiphertextRequest) -> CiphertextChunk:
        """Return up to 1 MiB of ciphertext, if a reader at ``peer`` has a valid permit.

        Raises:
            ReleaseRefusedError: that member has no valid permit, or the record is damaged or missing here.
        """
        await self.wait_until_ready(request.height)
        place = await self._asked_for(peer, request.access)
        held = self._permitted(peer, request.access, self._context.state, place)
        # Attack: a peer sends an offset that is too large for the file system. Answer that nothing is left to read.
        if request.offset >= held.size_bytes:
            return CiphertextChunk(held.size_bytes, b"")
        return CiphertextChunk(
            held.size_bytes,
            await in_thread(self._read, held, self._vault.read, held.location.blob, request.offset, reads_only=True),
        )

    async def key(self, peer: str, request: RecordKeyRequest) -> ReleasedKey:
        """Return the record's key, wrapped for the reader, after the ledger has certified that it is served.

        Raises:
            ReleaseRefusedError: that member has no valid permit, or the ledger refused to serve the record.
        """
        held, data_key = await self._serve_one(peer, request, self._open_key, is_view=False)
        return self._release(request.access, held, data_key, {})

    async def serve_view(
        self, peer: str, request: RecordKeyRequest, make: Callable[[AccessEntry, RecordEntry], bytes]
    ) -> tuple[bytes, bytes, int]:
        """Serve a study's permit. Return what ``make`` builds in a thread, and the serving's transaction and height.

        Raises:
            ReleaseRefusedError: as for ``key``.
        """
        held, view = await self._serve_one(peer, request, lambda held: make(held.access, held.record), is_view=True)
        assert held.access.served_height is not None, "no view without the committed trace"
        return view, self._served_by(request.access, held.access.served_height), held.access.served_height

    async def _serve_one(
        self, peer: str, request: RecordKeyRequest, prepare: Callable[[_HeldRecord], T], *, is_view: bool
    ) -> tuple[_HeldRecord, T]:
        """Prepare what a reader gets, and only then record the read, so that a damaged record does not count."""
        await self.wait_until_ready(request.height)
        access = request.access
        async with self._turn(access):
            writes = self._data_keys.store.writes
            place = await self._asked_for(peer, access)
            held = self._permitted(peer, access, self._pending_state(), place, is_view=is_view)
            prepared = await in_thread(prepare, held, reads_only=True)
            if self._begin_serving([access]):
                await self._serve(ServeAccess(access))
            # Check again: meanwhile a revocation or a freeze may have arrived, or the permit may have expired.
            if writes != self._data_keys.store.writes:
                place = await self.find(held.access.record)
            held = self._permitted(peer, access, self._pending_state(), place, is_view=is_view)
        if await self._log_repeats([access]):
            raise _not_logged()
        return held, prepared

    async def keys(self, peer: str, request: RecordKeysRequest, room_bytes: int = CONTENTS_BYTES_MAX) -> ReleasedKeys:
        """Return the wrapped keys of several records, after one transaction has recorded all as served.

        Raises:
            ReleaseRefusedError: this node is behind, or the permits belong to several readers. Errors of single records
            are
                in the response.
        """
        await self.wait_until_ready(request.height)
        permits = [permit for access in request.accesses if (permit := ACCESSES.get(self._with_disclosures, access))]
        # Attack: a member asks for records of two readers at once. One of them would get the descriptions of all.
        if len({permit.requester for permit in permits}) > 1:
            raise ReleaseRefusedError(
                "access.not_alike", "these permits belong to several readers; send one request per reader"
            )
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
                # Wrapping many keys takes as long as a round trip, so do it while consensus on the block runs.
                unserved, seals = await run_both(
                    serve, partial(in_thread, self._wrap_keys_early, opened, reads_only=True)
                )
            else:
                unserved = await serve()
                seals = {}
            withheld |= unserved
            # Any write during that wait may be a freeze or an objection.
            if writes != self._data_keys.store.writes:
                records = {access: each.held.access.record for access, each in opened.items()}
                opened, closed = _fitting(
                    await self._open_all(peer, records, self._pending_state(), opened), room_bytes
                )
                withheld |= closed
            released = self._release_all(peer, opened, withheld, seals)
            if unlogged := await self._log_repeats([read.access for read in released.reads]):
                others = {read.access: opened[read.access] for read in released.reads if read.access not in unlogged}
                return self._release_all(peer, others, withheld | dict.fromkeys(unlogged, _not_logged()), seals)
            return released

    async def open_records(
        self, peer: str, accesses: Iterable[bytes], draft: StateReader, room_bytes: int
    ) -> PreparedKeyReleases:
        """Check and open the records of the permits that a disclosure would give, which ``draft`` has."""
        writes = self._data_keys.store.writes
        records, withheld = await self._wanted_records(peer, accesses, draft)
        ready, failed = _fitting(await self._open_all(peer, records, draft, {}, with_titles=False), room_bytes)
        return PreparedKeyReleases(ready, withheld | failed, writes)

    async def check_again(self, peer: str, opened: PreparedKeyReleases, permits: Writes) -> PreparedKeyReleases:
        """Return what may still be released under the committed ``permits``. Release it without another wait."""

        def foreseen() -> StateReader:
            state = StateOverlay(self._pending_state())
            state.apply(permits)
            return state

        found: dict[bytes, _OpenedRecord | ReleaseRefusedError] = {**opened.ready}
        # Any write since they were opened may be a freeze or an objection.
        if (writes := self._data_keys.store.writes) != opened.writes:
            records = {access: each.held.access.record for access, each in opened.ready.items()}
            found = await self._open_all(peer, records, foreseen(), opened.ready)
        checked = PreparedKeyReleases({}, {}, writes)
        state = foreseen()
        classes = _classes_for(found)
        for access, each in found.items():
            if isinstance(each, ReleaseRefusedError):
                checked.withheld[access] = each
                continue
            try:
                self._permitted(peer, access, state, each.place, classes)
                checked.ready[access] = each
            except ReleaseRefusedError as error:
                checked.withheld[access] = error
        return checked

    async def _serve_all(self, accesses: Collection[bytes]) -> dict[bytes, ReleaseRefusedError]:
        """Wait until the ledger says that some permits are served. Return why it does not say so of the others."""
        for serving in {*filter(None, map(self._early_servings.get, accesses))}:
            await wait_for_outcome(self._context.ledger, self._context.commits, serving, SERVED_TIMEOUT_S)
        unserved = dict[bytes, ReleaseRefusedError]()
        for some in self._begin_serving(accesses):
            try:
                await self._serve(ServeReads(some))
            except ReleaseRefusedError as error:
                unserved |= dict.fromkeys(some, error)
        return unserved

    def _wrap_keys_early(self, opened: Mapping[bytes, _OpenedRecord]) -> _Seals:
        releases = {self._release_of(access, each.held): each.data_key for access, each in opened.items()}
        return {release: seal_data_key(data_key.key, release) for release, data_key in releases.items()}

    async def _log_repeats(self, accesses: Sequence[bytes]) -> list[bytes]:
        """Write an access log entry for each key that was released before. Return the permits not logged."""
        again = list[RepeatedKeyRelease]()
        state = self._with_disclosures
        for access in accesses:
            if self._unreleased.pop(access, None) is None:
                permit = ACCESSES.get(state, access)
                assert permit is not None, "a released key has a permit"
                record = RECORDS.get(state, permit.record)
                assert record is not None, "a permit is for a registered record"
                again.append(RepeatedKeyRelease(record.patient, access, permit))
        try:
            if again:
                await in_thread(self._note_repeats, again, self._context.wall_ms())
        except VaultError as error:
            log.error("cannot write the access log, so repeated key releases are refused: %s", error)
            return [each.access for each in again]
        return []

    async def _prepare(
        self, peer: str, accesses: Sequence[bytes], room_bytes: int
    ) -> tuple[dict[bytes, _OpenedRecord], dict[bytes, ReleaseRefusedError]]:
        """Open records and check their content, so that damaged records are not recorded as read."""
        records, withheld = await self._wanted_records(peer, accesses, self._context.state)
        early, is_current = self._take_opened_early(accesses)
        # Any write since the announcement may be a freeze or an objection.
        uncleared = {access: record for access, record in records.items() if not is_current or access not in early}
        found = {**early, **await self._open_all(peer, uncleared, self._pending_state(), early)}
        opened, failed = _fitting({access: found[access] for access in records}, room_bytes)
        return opened, withheld | failed

    async def _wanted_records(
        self, peer: str, accesses: Iterable[bytes], state: StateReader
    ) -> tuple[dict[bytes, bytes], dict[bytes, ReleaseRefusedError]]:
        """Return, by permit, the records that may be opened, and why the others may not."""
        records = dict[bytes, bytes]()
        withheld = dict[bytes, ReleaseRefusedError]()
        for access in accesses:
            try:
                records[access] = (await self._wanted(peer, access, state)).record
            except ReleaseRefusedError as error:
                withheld[access] = error
        return records, withheld

    async def _open_all(
        self,
        peer: str,
        records: Mapping[bytes, bytes],
        state: StateReader,
        early: Mapping[bytes, _OpenedRecord],
        *,
        with_titles: bool = True,
    ) -> dict[bytes, _OpenedRecord | ReleaseRefusedError]:
        """Open the records of some permits, in their order. Those in ``early`` only need a new policy check."""
        if not records:
            return {}
        found = dict[bytes, _OpenedRecord | ReleaseRefusedError]()
        waiting = iter(records.items())
        done = trio.Event()
        find = self._finder()

        def open_next() -> None:
            classes = _classes_for(records)
            with self._data_keys.store.cached_reads():
                for access, record in waiting:
                    try:
                        place = find(record)
                        held = self._permitted(peer, access, state, place, classes)
                        found[access] = (
                            replace(early[access], place=place)
                            if access in early
                            else self._open(place, held, with_title=with_titles)
                        )
                    except ReleaseRefusedError as error:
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
            for _ in range(min(OPENED_AT_ONCE * math.ceil(len(records) / READS_MAX), len(records))):
                nursery.start_soon(open_some)
                if await ends_quickly():
                    break
        return {access: found[access] for access in records}

    def _begin_serving(self, accesses: Iterable[bytes]) -> list[tuple[bytes, ...]]:
        """Return the unserved accesses, in groups that fit into one transaction. Mark them as unreleased."""
        state = self._context.state
        found = [(access, permit) for access in accesses if (permit := ACCESSES.get(state, access))]
        ends = {access: permit.until_ms for access, permit in found if permit.served_height is None}
        self._note_unreleased(ends, {})
        unserved = list(ends)
        most = max(1, max_permits_per_transaction(state, found[0][1])) if found else 1
        return [tuple(unserved[first : first + most]) for first in range(0, len(unserved), most)]

    def _note_unreleased(self, ends: dict[bytes, int], servings: dict[bytes, bytes]) -> None:
        now_ms = self._context.wall_ms()
        self._unreleased = {access: end for access, end in self._unreleased.items() if end >= now_ms} | ends
        earlier = self._early_servings.items()
        self._early_servings = {access: call for access, call in earlier if access in self._unreleased} | servings

    def _open(self, place: RecordLocationAndPolicy, held: _HeldRecord, *, with_title: bool) -> _OpenedRecord:
        """Open a record that this member would release. This blocks on the vault."""
        data_key = self._read(held, self._data_keys.get, held.access.record)
        beginning = self._read(held, self._vault.read, held.location.blob, 0)
        if len(beginning) != held.size_bytes:
            self._require_length(held)
        try:
            kind = detect_blob_type_and_title(
                data_key.key, held.record.commitment, beginning, held.size_bytes, with_title=with_title
            )
        except BlobError as error:
            raise self._damaged(held, str(error)) from None
        return _OpenedRecord(place, held, data_key, kind, beginning if len(beginning) == held.size_bytes else None)

    def _release_all(
        self, peer: str, opened: dict[bytes, _OpenedRecord], withheld: dict[bytes, ReleaseRefusedError], seals: _Seals
    ) -> ReleasedKeys:
        """Wrap the keys of all records that were served and are still permitted."""
        state = self._pending_state()
        reads = list[ReleasedKeyWithContent]()
        descriptions = list[Description]()
        height = 0
        reader = b""
        classes = _classes_for(opened)
        for access, each in opened.items():
            try:
                held = self._permitted(peer, access, state, each.place, classes)
            except ReleaseRefusedError as error:
                withheld[access] = error
                continue
            if held.access.served_height is None:
                withheld.setdefault(
                    access, ReleaseRefusedError("access.not_served", "the read is not recorded yet; try again")
                )
                continue
            key = self._release(access, held, each.data_key, seals)
            reads.append(ReleasedKeyWithContent(access, key.sealed_key, key.served, key.size_bytes, each.data))
            location = each.place.location
            descriptions.append(
                Description(access, each.kind.content_type, location.size_bytes, location.date, each.kind.title)
            )
            height = max(height, key.height)
            reader = held.access.requester
        refused = (
            WithheldRead(access, error.code, str(error)[:DETAIL_CHARACTERS_MAX]) for access, error in withheld.items()
        )
        wrapped = b""
        if person := PEOPLE.get(state, reader):
            wrapped = seal_descriptions(person.sealing_key, descriptions, self._context.custodian.chain_id)
        return ReleasedKeys(height, tuple(reads), tuple(refused), wrapped)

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

    async def wait_until_ready(self, height: int) -> None:
        """Wait until this node has the requester's newest block, and the blocks that the others had at its start.

        Attack: a holder that has destroyed its key asks a node that was restored from a backup, and does not know yet
        that the record was erased.

        Raises:
            ReleaseRefusedError: this takes too long. The requester may ask again.
        """
        with trio.move_on_after(LEDGER_LAG_S):
            await self.checked.wait()
        if not self.checked.is_set():
            detail = "the custodian's node is still catching up on erasures after its start; try again"
            raise ReleaseRefusedError(VaultUnreachableError.code, detail)
        if not await self._context.catch_up(height):
            detail = "the custodian's node does not have the block of the permit yet; ask again"
            raise ReleaseRefusedError(VaultUnreachableError.code, detail)

    async def _asked_for(self, peer: str, access_id: bytes) -> RecordLocationAndPolicy:
        return await self.find((await self._wanted(peer, access_id, self._context.state)).record)

    async def _wanted(self, peer: str, access_id: bytes, state: StateReader) -> AccessEntry:
        """Return a permit whose record may be opened.

        Raises:
            ReleaseRefusedError: there is no such permit, the release policy refuses it, or the patient has to wait.
        """
        access, record = self._found(peer, access_id, state)
        for check in self.release_policies.permit_checks:
            await check(access, record)
        if until_ms := await self.waiting.delay(access.requester, access.record):
            raise ReleaseRefusedError(WAITS, format_delay_message(record.custodian, until_ms))
        return access

    def _found(self, peer: str, access_id: bytes, state: StateReader) -> tuple[AccessEntry, RecordEntry]:
        access = ACCESSES.get(state, access_id) or ACCESSES.get(self._with_disclosures, access_id)
        # Answer the same for missing permits and for those of other members, so that nobody can find out about them.
        if access is None or not is_member_or_successor(peer, access.member, state):
            raise ReleaseRefusedError("access.not_found", "the ledger has no such permit for a reader of this member")
        record = RECORDS.get(state, access.record)
        assert record is not None, "a permit is for a registered record"
        if self._context.member not in serving_members(state, load_holders(state, access.record, record)):
            raise ReleaseRefusedError("access.not_custodian", "this member does not hold the record")
        time_s = self._context.ledger.head.header.time_ms // 1000
        if access.consent == BY_CLAIM:
            if not is_member_or_successor(self._context.member, access.member, state):
                raise ReleaseRefusedError(
                    "access.not_custodian", "for a legal claim, a hospital may read only its own copy"
                )
        elif must_destroy_copy(state, self._context.member, access.record, record, time_s):
            raise ReleaseRefusedError("record.not_held", "the patient has revoked this member's copy")
        return access, record

    def _permitted(
        self,
        peer: str,
        access_id: bytes,
        state: StateReader,
        place: RecordLocationAndPolicy,
        classes: _Classes | None = None,
        *,
        is_view: bool = False,
    ) -> _HeldRecord:
        access, record = self._found(peer, access_id, state)
        now_ms = max(self._context.ledger.head.header.time_ms, self._context.wall_ms())

        def refusal() -> str:
            return permit_refusal_code(state, access, record, now_ms) or place.policy.for_permit(state, access, now_ms)

        if classes is None or access.study:
            code = refusal()
        else:
            if (pair := (access.requester, record.patient)) not in classes:
                classes[pair] = AccessDecisionCache(state, *pair, now_ms // 1000, is_holder=True)
            code = cached_release_refusal_code(classes[pair], place.policy, refusal, replace_fields(access, record=b""))
        if code and permit_refusal_code(state, access, record, now_ms):
            raise ReleaseRefusedError(code, "the permit is no longer valid")
        if code:
            raise ReleaseRefusedError(code, _DENIED_BY_MORE if code == DENIED else refusal_message(code))
        known = place.policy.known
        if access.study and not is_view and not may_get_identified_record(state, access, record, now_ms // 1000, known):
            raise deidentified_only_error()
        return _HeldRecord(access, record, place.location)

    def _open_key(self, held: _HeldRecord) -> DataKey:
        data_key = self._read(held, self._data_keys.get, held.access.record)
        self._require_length(held)
        return data_key

    def _require_length(self, held: _HeldRecord) -> None:
        if self._read(held, self._vault.size_bytes, held.location.blob) != held.size_bytes:
            raise self._damaged(held, "its ciphertext has a different length than when it was written")

    def _read(self, held: _HeldRecord, read: Callable[..., T], *arguments: object) -> T:
        """Read something of a record. This blocks for as long as a disk or an object store takes."""
        try:
            return read(*arguments)
        except VaultUnreachableError as error:
            log.error("record %s cannot be read now: %s", held.access.record.hex(), error)
            raise ReleaseRefusedError(error.code, "the custodian's vault does not answer; try again") from None
        except BlobDamagedError as error:
            raise self._damaged(held, str(error)) from None
        except VaultError as error:
            log.error("cannot read the key or content of record %s: %s", held.access.record.hex(), error)
            self.on_failed_read(held.access.record)
            raise _not_held() from None

    def _damaged(self, held: _HeldRecord, why: str) -> ReleaseRefusedError:
        """Log the damage for this member's operator, who may have a backup, and return the error for the reader."""
        log.error("record %s is damaged: %s; see caretrace vault verify", held.access.record.hex(), why)
        self.on_failed_read(held.access.record)
        return ReleaseRefusedError("record.damaged", "the custodian's copy is damaged; its operator was notified")

    async def find(self, record: bytes) -> RecordLocationAndPolicy:
        """Return where this member keeps a record, and what it knows about the record.

        Raises:
            ReleaseRefusedError: it is not here.
        """
        return await in_thread(self._finder(), record, reads_only=True)

    def _finder(self) -> _Finder:
        """Return what ``find`` does as a function that blocks, for the records of one request."""
        knowledge = OffLedgerRecordFactsReader(self._context.state, self._data_keys)
        clear = self.release_policies.for_request()

        def find(record: bytes) -> RecordLocationAndPolicy:
            try:
                kept = knowledge.kept(record)
            except SealError:
                self.on_failed_read(record)
                raise _not_held() from None
            return RecordLocationAndPolicy(kept.location, clear(record, kept.facts))

        return find

    async def record_label_key_release(self, patient: bytes, member: str) -> None:
        """Record on the ledger that a member gets a key of a patient's labels, and wait for the commit.

        Raises:
            ReleaseRefusedError: the transaction was refused, or not committed in time.
        """
        await self._serve(ReleaseLabels(patient, member))

    def _signed(self, payload: Value) -> bytes:
        until_s = self._context.now_s() + SERVED_LIFETIME_S
        return self._context.custodian.sign(until_s, DECLARED[type(payload)].name, payload)[1]

    async def _serve(self, payload: Value) -> None:
        """Record on the ledger that something is served. The contract checks the permit again."""
        outcome = await self.commit_envelope(self._signed(payload))
        # "Already served" is fine: this node served it before, but stopped before it saw the commit.
        if outcome.code not in ("ok", "access.already_served"):
            raise ReleaseRefusedError(outcome.code, "the ledger refused to serve this access")

    async def commit_envelope(self, envelope: bytes) -> Outcome:
        """Submit a transaction that records a release, and return its outcome.

        Raises:
            ReleaseRefusedError: it was not accepted, or not committed in time.
        """
        (tx_id,) = await self._context.submit((envelope,))
        if not isinstance(tx_id, bytes):
            raise ReleaseRefusedError(
                tx_id.code, f"the custodian could not send the access to the ledger: {tx_id.detail}"
            )
        outcome = await wait_for_outcome(self._context.ledger, self._context.commits, tx_id, SERVED_TIMEOUT_S)
        if outcome is None:
            code = self._context.commits.why_dropped(tx_id)
            detail = "the custodian's transaction " + ("was dropped" if code else "timed out; try again")
            raise ReleaseRefusedError(code or "access.not_served", detail)
        return outcome

    def _release(self, access_id: bytes, held: _HeldRecord, data_key: DataKey, seals: _Seals) -> ReleasedKey:
        height = held.access.served_height
        assert height is not None, "no key without the committed trace"
        release = self._release_of(access_id, held)
        wrapped = seals.get(release) or seal_data_key(data_key.key, release)
        return ReleasedKey(wrapped, self._served_by(access_id, height), height, held.size_bytes)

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
        """Return the transaction that has served a permit. It is looked up once for all permits of that transaction."""
        if known := self._served_in.get(access_id):
            return known
        if disclosure := find_disclosure_of(self._context.ledger, access_id):
            for other in disclosure.accesses:
                self._served_in.put(other, disclosure.transaction)
            return disclosure.transaction
        try:
            places = self._context.ledger.trail(access_id, from_height=height, limit=TRAIL_LENGTH_MAX)
        except HistoryIncompleteError as error:
            raise ReleaseRefusedError(error.code, str(error)) from None
        outcomes = (self._context.ledger.outcome(*place) for place in places)
        # The block may also have the request.
        accepted = (outcome for outcome in outcomes if outcome.code == "ok")
        serving = next(each for each in accepted if isinstance(each.events[0], AccessServed | ReadsServed))
        for other in event.accesses if isinstance(event := serving.events[0], ReadsServed) else ():
            self._served_in.put(other, serving.id)
        return serving.id


def _classes_for(records: Sized) -> _Classes | None:
    """Return an empty cache of decisions; None for a single record, which is decided faster without one."""
    return {} if len(records) > 1 else None


def _fitting(
    found: Mapping[bytes, _OpenedRecord | ReleaseRefusedError], room_bytes: int
) -> tuple[dict[bytes, _OpenedRecord], dict[bytes, ReleaseRefusedError]]:
    """Return the opened records, with as many contents as there is room for, and the errors of the others."""
    opened = dict[bytes, _OpenedRecord]()
    withheld = dict[bytes, ReleaseRefusedError]()
    for access, each in found.items():
        if isinstance(each, ReleaseRefusedError):
            withheld[access] = each
        elif len(each.data or b"") > room_bytes:
            opened[access] = replace(each, data=None)
        else:
            opened[access] = each
            room_bytes -= len(each.data or b"")
    return opened, withheld


def _not_logged() -> ReleaseRefusedError:
    return ReleaseRefusedError(
        NOT_LOGGED, "the custodian cannot write its access log; request the record with a new permit"
    )


def deidentified_only_error() -> ReleaseRefusedError:
    """Return the refusal for a study that requests a record instead of its de-identified view."""
    return ReleaseRefusedError(
        VIEW_ONLY, "a study gets only de-identified records, which needs CareTrace 0.6.0 or newer"
    )


def _not_held() -> ReleaseRefusedError:
    return ReleaseRefusedError("record.not_held", "the custodian does not have this record's content or key")
