"""Lets a node begin with a snapshot: transfers the state in parts (docs/spec/snapshot.md).

A new node, or one that is far behind, fetches the state of one height instead of executing all blocks. This module has
both sides of the transfer, and ``storage.snapshot`` verifies and stores the data. ``history`` then fetches the blocks
below the snapshot. A fetch has three steps:

1. Members send *offers*. An offer is a manifest (in the specification: a *foundation*) with a certified header and the
   hash of each part. A certificate proves that a state is real, but not that it is recent. So the node needs f + 1
   offers, of which one is honest, and chooses the highest.
2. It fetches the *parts*, up to 4,096 subtrees of the state, from four members at a time. Each part is verified by its
   hash, and kept if the fetch is interrupted.
3. It fetches the *seen* lists: the ids of recent transactions, without which it could not refuse a replay.

The result is a folder beside the ledger, which replaces the ledger when the node restarts. The fetch gives up after
three rounds without a new part. A member that has failed to send is ``_slow``: it is asked last, and its offer is
chosen only if no other is left.

The serving side *holds* a view of its database at the offered height. That keeps overwritten values on its disk, so it
holds at most two, and each expires. It reads for one response at a time, in a thread, so that agreement goes on.

Example: east offers height 900, and north and south offer 905. The node chooses 905. East can still send each part
whose hash is the same at both heights. The other parts, and the seen lists, come from north and south.
"""

import logging
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

import trio

from caretrace.protocol.block import faults_tolerated
from caretrace.protocol.codec import DecodeError, Form, encode
from node.ledger.network.peers import PeerFaultError, PeerMessaging, PeerRequestError, PeerRequestRefusedError
from node.ledger.replication.chain import Blockchain
from node.ledger.replication.wire import (
    HISTORY_BYTES_MAX,
    HISTORY_REQUEST,
    HISTORY_SERVICE,
    PARTS,
    PARTS_BYTES_MAX,
    PARTS_REQUEST,
    PARTS_SERVICE,
    SEEN,
    SEEN_REQUEST,
    SEEN_SERVICE,
    SNAPSHOT_SERVICE,
    SeenTransactionIdsRequest,
    SnapshotPartsRequest,
    snapshot_chunk_size_bytes,
)
from storage.database import DatabaseCorruptError, HistoryIncompleteError
from storage.files import incoming_snapshot_folder
from storage.snapshot import (
    PART_BYTES_MAX,
    SNAPSHOT_MANIFEST,
    IncomingSnapshot,
    OutgoingSnapshot,
    SeenTransactionIds,
    SnapshotChunk,
    SnapshotManifest,
    SnapshotVerificationError,
    verify_manifest,
)

log = logging.getLogger("caretrace.snapshot")


# --- Serving ----------------------------------------------------------------------------------------------------------


HELD_MAX = 2
# A held snapshot is offered again for this long, even if newer blocks are committed.
FRESH_S = 20.0
# Longer than one response can take on the slowest network link.
IDLE_S = 300.0
AGE_S_MAX = 900.0
# A large state needs longer, so a snapshot is kept one more second for each MiB that was sent.
# Attack: a member keeps fetching, so that this node's disk keeps all overwritten values.
BYTES_PER_EXTRA_S = 1 << 20
EXTRA_S_MAX = 6 * 3600.0
SWEEP_EVERY_S = 5.0


@dataclass(slots=True)
class _SnapshotLease:
    snapshot: OutgoingSnapshot
    made_at: float
    used_at: float
    sent_bytes: int = 0

    def has_expired(self, now: float) -> bool:
        extra_s = min(self.sent_bytes / BYTES_PER_EXTRA_S, EXTRA_S_MAX)
        return now - self.used_at > IDLE_S or now - self.made_at > AGE_S_MAX + extra_s


class SnapshotServer:
    """Serves the state in parts to peers that lack it, and old blocks to peers that started from a snapshot.

    A peer gets the snapshot of one height. This node keeps at most ``HELD_MAX`` of them, and each expires. One costs
    128 KiB for hashes, and the space for the old values in LevelDB. A separate thread reads one response at a time, so
    that consensus continues.
    """

    def __init__(self, chain: Blockchain, network: PeerMessaging) -> None:
        self._chain = chain
        self._network = network
        self._held: dict[int, _SnapshotLease] = {}
        self._turn = trio.CapacityLimiter(1)

    def serve(self) -> None:
        """Answer peers that lack the state or history."""
        self._network.on_request(SNAPSHOT_SERVICE, self._offer)
        self._network.on_request(PARTS_SERVICE, self._parts)
        self._network.on_request(SEEN_SERVICE, self._seen)
        self._network.on_request(HISTORY_SERVICE, self._history)

    async def run(self) -> None:
        """Release snapshots that are no longer used, until cancelled."""
        while True:
            await trio.sleep(SWEEP_EVERY_S)
            now = trio.current_time()
            for height, held in list(self._held.items()):
                if held.has_expired(now):
                    del self._held[height]

    async def _offer(self, _peer: str, _payload: bytes) -> bytes:
        await trio.lowlevel.checkpoint()
        head = self._chain.head
        now = trio.current_time()
        if head.certificate is None:
            raise PeerRequestRefusedError("no block is committed yet")
        newest = self._held.get(max(self._held, default=0))
        if newest is None or (newest.snapshot.height < head.height and now - newest.made_at > FRESH_S):
            while len(self._held) >= HELD_MAX:
                del self._held[min(self._held, key=lambda height: self._held[height].used_at)]
            depth = self._chain.genesis.body.tree_depth
            newest = self._held[head.height] = _SnapshotLease(OutgoingSnapshot(self._chain.ledger, depth), now, now)
        newest.used_at = now
        return encode(newest.snapshot.foundation)

    async def _parts(self, _peer: str, payload: bytes) -> bytes:
        request = _decoded(PARTS_REQUEST, payload)
        held = self._snapshot_at(request.height)
        if any(part >= held.part_count for part in request.parts):
            raise PeerFaultError("requested a snapshot part that does not exist")

        def read() -> list[SnapshotChunk]:
            parts: list[SnapshotChunk] = []
            size_bytes = 0
            for part in request.parts:
                entries: list[tuple[bytes, bytes]] = []
                for entry in held.entries(part, b"" if parts else request.behind):
                    entries.append(entry)
                    size_bytes += snapshot_chunk_size_bytes((entry,))
                    if size_bytes >= PARTS_BYTES_MAX:
                        return parts or [tuple(entries)]
                parts.append(tuple(entries))
            return parts

        response = encode(await self._read_in_thread(read))
        if request.height in self._held:
            self._held[request.height].sent_bytes += len(response)
        return response

    async def _seen(self, _peer: str, payload: bytes) -> bytes:
        request = _decoded(SEEN_REQUEST, payload)
        held = self._snapshot_at(request.height)

        def read() -> list[SeenTransactionIds]:
            lists: list[SeenTransactionIds] = []
            size_bytes = 0
            for each in held.seen_after(request.minute, request.block):
                size_bytes += 32 + len(each.ids)
                if lists and size_bytes > PARTS_BYTES_MAX:
                    break
                lists.append(each)
            return lists

        return encode(await self._read_in_thread(read))

    async def _history(self, _peer: str, payload: bytes) -> bytes:
        request = _decoded(HISTORY_REQUEST, payload)
        ledger = self._chain.ledger
        lowest = ledger.history_from
        if not lowest <= request.height <= ledger.head.height:
            raise PeerRequestRefusedError("this node does not store that block")

        def read() -> list[bytes]:
            blocks: list[bytes] = []
            size_bytes = 0
            for height in range(request.height, lowest - 1, -1):
                block = ledger.encoded_whole_block(height)
                size_bytes += len(block)
                if blocks and size_bytes > HISTORY_BYTES_MAX:
                    break
                blocks.append(block)
            return blocks

        try:
            return encode(await self._read_in_thread(read))
        except HistoryIncompleteError:
            raise PeerRequestRefusedError("this node has just pruned that block") from None

    def _snapshot_at(self, height: int) -> OutgoingSnapshot:
        held = self._held.get(height)
        if held is None:
            raise PeerRequestRefusedError("the snapshot of that height is no longer available")
        held.used_at = trio.current_time()
        return held.snapshot

    async def _read_in_thread[T](self, read: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(read, limiter=self._turn)


def _decoded[T](form: Form[T], payload: bytes) -> T:
    try:
        return form.decode(payload)
    except DecodeError as error:
        raise PeerFaultError(f"sent a malformed snapshot request: {error}") from None


# --- Fetching ---------------------------------------------------------------------------------------------------------
# The parts come from several members at once, so that a node need not execute every block since genesis.
#
# One certificate proves all parts, and a member that sends something else is disconnected. Any certified height will
# do, because the remaining blocks are fetched afterwards. One honest member's height is new enough, so at least f + 1
# are asked. Members offer different heights while new blocks are committed. Most parts are the same at all heights and
# are identified by their hash, so any member that has a part can send it, and parts from before an interruption are
# kept.


REQUEST_TIMEOUT_S = 20.0
OFFER_TIMEOUT_S = 5.0
OFFERS_WITHIN_S = 5.0
OFFERS_AGAIN_S = 0.25
# Members that send at the same time. They share this node's network link, and on a slow one more of them would all time
# out.
SENDERS_MAX = 4
# No more members are asked once there are this many offers, and f + 1.
OFFERS_ENOUGH = 8
PARTS_PER_REQUEST_MAX = 256
ROUNDS_WITHOUT_GAIN_MAX = 3
ROUND_PAUSE_S = 1.0
RETRY_AFTER_S = 30.0
LOG_EVERY_PARTS = 512
# Fetching this many entries of the state counts as much as executing one block (``cost_in_blocks``).
ENTRIES_PER_BLOCK = 1000


class _MissingParts:
    """Which parts are missing, and which have been requested."""

    def __init__(self, missing: Sequence[int], peer_count: int) -> None:
        self._missing = dict.fromkeys(missing)
        self._share = max(1, min(PARTS_PER_REQUEST_MAX, len(missing) // (4 * peer_count)))
        self.in_flight = 0

    @property
    def are_missing(self) -> bool:
        return bool(self._missing) or self.in_flight > 0

    def take(self, has: Callable[[int], bool]) -> list[int]:
        taken = list(islice(filter(has, self._missing), self._share))
        for part in taken:
            del self._missing[part]
        self.in_flight += len(taken)
        return taken

    def give_back(self, requested: Sequence[int], given: Sequence[int]) -> None:
        self.in_flight -= len(requested)
        self._missing.update(dict.fromkeys(requested[len(given) :]))


class SnapshotFetcher:
    """Stores a complete state in a folder beside the ledger. The node then restarts and replaces the ledger with it."""

    def __init__(
        self, chain: Blockchain, network: PeerMessaging, ledger_folder: Path, genesis_state: Mapping[bytes, bytes]
    ) -> None:
        """Fetch over ``network``, into a folder beside the chain's ledger."""
        self._chain = chain
        self._network = network
        self._folder = incoming_snapshot_folder(ledger_folder)
        self._genesis_state = genesis_state
        self._depth = chain.genesis.body.tree_depth
        self._is_here = False
        self._turn = trio.Lock()
        self._not_before = 0.0
        self._slow: set[str] = set()
        self._writing = trio.Lock()
        self.progress: tuple[int, int] | None = None
        """How many parts are here, and how many there are, while a state is being fetched."""

    def cost_in_blocks(self) -> int:
        """Return how many missing blocks a node should execute rather than fetch a state as large as its own.

        Otherwise, a node would be far behind again after each fetch of a large state, and would never catch up.
        """
        return self._chain.ledger.state.estimate_entry_count() // ENTRIES_PER_BLOCK

    async def take(self) -> bool:
        """Fetch the newest state that members offer. Return False if none is above this node's last block."""
        async with self._turn:  # If several callers ask, they all wait for the same state.
            if not self._is_here and trio.current_time() >= self._not_before:
                self._is_here = await self._fetch()
                self._not_before = trio.current_time() + RETRY_AFTER_S
            return self._is_here

    async def _fetch(self) -> bool:
        done = False
        self._slow.clear()
        try:
            with closing(IncomingSnapshot.open(self._folder, self._depth)) as incoming:
                done = await self._fetch_into(incoming)
        except* DatabaseCorruptError as group:
            # The new copy is damaged, not the ledger. Otherwise the node would move the ledger to quarantine.
            log.error("the downloaded snapshot is damaged on disk, so it is fetched again: %s", group.exceptions)
            shutil.rmtree(self._folder)
        finally:
            self.progress = None
        return done

    async def _fetch_into(self, incoming: IncomingSnapshot) -> bool:
        fruitless = 0
        while fruitless < ROUNDS_WITHOUT_GAIN_MAX:
            offers = await self._offers()
            if offers is None:
                return False
            # Attack: a member always offers the newest state, but never sends it. So do not choose its offer again.
            choice = [offer for peer, offer in offers.items() if peer not in self._slow] or list(offers.values())
            newest = max(choice, key=lambda offer: offer.header.height)
            if newest.header.height <= self._chain.head.height:
                return False
            log.info("fetching the snapshot of block %d from %s", newest.header.height, ", ".join(sorted(offers)))
            await trio.to_thread.run_sync(incoming.begin, newest)
            before = len(incoming.missing)
            await self._fetch_parts(incoming, offers)
            if not incoming.missing and await self._fetch_seen(incoming, offers):
                incoming.finish(self._chain.genesis, self._genesis_state, self._chain.ledger.vote_log_key)
                log.info("the snapshot of block %d is complete and verified", newest.header.height)
                return True
            fruitless = 0 if len(incoming.missing) < before else fruitless + 1
            await trio.sleep(ROUND_PAUSE_S)
        log.warning("no member can send a snapshot now")
        return False

    async def _offers(self) -> dict[str, SnapshotManifest] | None:
        """Ask the connected members; None if fewer than f + 1 offer a certified state in time."""
        validators = self._chain.ledger.validators
        faults_max = faults_tolerated(len(validators.validators))
        until = trio.current_time() + OFFERS_WITHIN_S
        while trio.current_time() < until:
            offers: dict[str, SnapshotManifest] = {}
            connected = [peer.name for peer in self._network.statuses() if peer.connected]
            unasked = iter(sorted(connected, key=lambda peer: (peer in self._slow, peer not in validators.names)))
            async with trio.open_nursery() as nursery:
                for _ in range(SENDERS_MAX):
                    nursery.start_soon(self._ask_offers, unasked, offers, max(OFFERS_ENOUGH, faults_max + 1))
            if len(offers) > faults_max:
                return offers
            await trio.sleep(OFFERS_AGAIN_S)  # After a start, members connect one after the other.
        return None

    async def _ask_offers(self, unasked: Iterator[str], offers: dict[str, SnapshotManifest], enough: int) -> None:
        while len(offers) < enough and (peer := next(unasked, None)):
            await self._ask_offer(peer, offers)

    async def _ask_offer(self, peer: str, offers: dict[str, SnapshotManifest]) -> None:
        try:
            offer = SNAPSHOT_MANIFEST.decode(await self._network.request(peer, SNAPSHOT_SERVICE, b"", OFFER_TIMEOUT_S))
            verify_manifest(offer, self._chain.genesis)
        except PeerRequestError as error:
            log.info("%s offers no snapshot: %s", peer, error)
        except (DecodeError, SnapshotVerificationError) as error:
            self._network.drop(peer, f"offered an invalid snapshot: {error}")
        else:
            offers[peer] = offer

    async def _fetch_parts(self, incoming: IncomingSnapshot, offers: Mapping[str, SnapshotManifest]) -> None:
        """Fetch the missing parts from the members that offer the state, several at a time."""
        parts = _MissingParts(incoming.missing, min(len(offers), SENDERS_MAX))
        self._report_progress(incoming)
        unasked = iter(sorted(offers, key=lambda peer: (peer in self._slow, -offers[peer].header.height)))

        async def fetch() -> None:
            for peer in unasked:
                await self._fetch_from(peer, offers[peer], incoming, parts)

        async with trio.open_nursery() as nursery:
            for _ in range(SENDERS_MAX):
                nursery.start_soon(fetch)

    async def _fetch_from(
        self, peer: str, offer: SnapshotManifest, incoming: IncomingSnapshot, parts: _MissingParts
    ) -> None:
        foundation = incoming.foundation
        assert foundation is not None, "a foundation is chosen before its parts are fetched"
        while parts.are_missing:
            requested = parts.take(lambda part: offer.part_hash(part) == foundation.part_hash(part))
            if not requested:
                if not parts.in_flight:
                    return
                await trio.sleep(0.05)  # Another member may still fail to send its part.
                continue
            given: Sequence[int] = ()
            try:
                response = await self._ask_parts(peer, offer.header.height, requested)
                async with self._writing:
                    found = dict(zip(requested, response, strict=False))
                    await trio.to_thread.run_sync(incoming.add_chunks, found)
                given = requested[: len(response)]
                self._report_progress(incoming)
            except PeerRequestError as error:
                log.info("%s did not send snapshot parts: %s", peer, error)
                self._slow.add(peer)
                return
            except (DecodeError, SnapshotVerificationError) as error:
                self._network.drop(peer, f"sent invalid snapshot parts: {error}")
                return
            finally:
                parts.give_back(requested, given)

    async def _ask_parts(self, peer: str, height: int, requested: Sequence[int]) -> Sequence[SnapshotChunk]:
        """Ask for parts. A part that is too large for one response takes several.

        Attack: somebody chooses the names of their entries so that all belong to one part.
        """
        begun: SnapshotChunk = ()
        while True:
            request = encode(SnapshotPartsRequest(height, begun[-1][0] if begun else bytes(32), tuple(requested)))
            response = PARTS.decode(await self._network.request(peer, PARTS_SERVICE, request, REQUEST_TIMEOUT_S))
            if not 0 < len(response) <= len(requested):
                raise SnapshotVerificationError("the response has no parts, or more than requested")
            begun += response[0]
            # A part that fills the response may have been cut off. Then ask for its rest, after its last key.
            if snapshot_chunk_size_bytes(response[0]) < PARTS_BYTES_MAX:
                return (begun, *response[1:])
            if snapshot_chunk_size_bytes(begun) > PART_BYTES_MAX:
                raise SnapshotVerificationError("a part exceeds the size limit")
            requested = requested[:1]

    async def _fetch_seen(self, incoming: IncomingSnapshot, offers: Mapping[str, SnapshotManifest]) -> bool:
        """Fetch the state's lists of known transaction ids, from one member after the other."""
        assert incoming.foundation is not None, "the parts of the state are complete"
        height = incoming.foundation.header.height
        for peer in sorted(peer for peer, offer in offers.items() if offer.header.height == height):
            try:
                while not incoming.is_every_list_here:
                    request = encode(SeenTransactionIdsRequest(height, *incoming.last_seen))
                    response = SEEN.decode(await self._network.request(peer, SEEN_SERVICE, request, REQUEST_TIMEOUT_S))
                    if not response:
                        raise SnapshotVerificationError("lists of seen transaction ids are missing")
                    await trio.to_thread.run_sync(incoming.add_seen, response)
            except PeerRequestError as error:
                log.info("%s did not send the seen transaction ids: %s", peer, error)
                self._slow.add(peer)
            except (DecodeError, SnapshotVerificationError) as error:
                # It is unknown which ids this member left out, so start again with the next member.
                incoming.drop_seen()
                self._network.drop(peer, f"sent invalid lists of seen transaction ids: {error}")
            else:
                return True
        return False

    def _report_progress(self, incoming: IncomingSnapshot) -> None:
        had = self.progress
        here, of = incoming.part_counts
        self.progress = (here, of)
        if had is None or here // LOG_EVERY_PARTS != had[0] // LOG_EVERY_PARTS:
            log.info("snapshot download: %d of %d parts", here, of)
