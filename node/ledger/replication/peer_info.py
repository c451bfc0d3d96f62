"""What nodes tell each other about themselves: whether they vote, their release, their address and their run id.

These are four independent exchanges. Each answers peers' requests, and asks a peer when it connects. None of them has
an effect on the ledger. Only addresses are signed and stored; the rest is a peer's claim, kept in memory.

* *Presence* is whether a node votes, and the time on its clock. A connected validator may not be voting, so readiness
  cannot just count connections. This is also polled every 10 s. The code calls a non-voting peer a *follower*.
* *Program* is a node's release, and the newest protocol version that it supports.
* A *move* is a member's new address, signed with its node key and numbered. The highest number wins. The signature lets
  any member pass a move on, but none forge it (docs/spec/addresses.md).
* A *run* is one start of a node, with a random id. An id that returns after another one shows that two machines use the
  same key, because a restart never repeats an id.

A peer that sends a malformed presence, release, address or run id is disconnected.

Example: north moves to a new address while south is offline. North signs move 1, and sends it to east. When south
returns, it dials north's old address in vain, but reaches east. East passes the move on. South verifies it with north's
key on the ledger, and dials the new address.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import msgspec
import trio

from caretrace.keys.private_file import write_private
from caretrace.protocol.codec import Bytes32, DecodeError, Form, Uint, Value, encode
from caretrace.protocol.members import NodeAddress, SignedAddress, decode_addresses, encode_addresses, sign_address
from caretrace.protocol.signatures import SigningKey, public_key_of
from node.ledger.clock import NodeClock
from node.ledger.network.peers import (
    Peer,
    PeerFaultError,
    PeerMessaging,
    PeerRequestError,
)
from node.ledger.replication.chain import Blockchain

REQUEST_TIMEOUT_S = 5.0

log = logging.getLogger("caretrace.replication")


# --- Votes and clocks -------------------------------------------------------------------------------------------------


PRESENCE_SERVICE = "presence"
VOTES_LOST_SERVICE = "presence.lost"
ASK_EVERY_S = 10.0
ASK_AGAIN_S = 2.0
ROUND_TRIP_MS_MAX = 2_000  # A slower response says too little about a clock.
# With more peers than this, only the validators are asked, so that idle connections stay idle.
PEERS_ASKED_MAX = 32


class VotingStatusAndClock(Value, frozen=True):
    """Whether a node votes, and its clock."""

    votes: bool
    time_ms: Uint


PRESENCE: Form[VotingStatusAndClock] = Form(VotingStatusAndClock, 64)
_YES = encode(True)


class PeerVotingAndClockMonitor:
    """Regularly asks the connected members whether they vote, and what time their clocks show.

    A node that was restored, has lost its vote log, or is alone in its view connects like the others but does not vote.
    So readiness counts only members that say they vote.

    Attributes:
        with_lost_votes: the non-voting peers that say that they need a new key. A new epoch is enough for the others.
    """

    def __init__(
        self,
        votes: Callable[[], bool],
        clock: NodeClock,
        network: PeerMessaging,
        validators: Callable[[], frozenset[str]],
        has_lost_votes: Callable[[], bool] = lambda: False,
    ) -> None:
        """Answer with ``votes`` and the machine's time. ``run`` asks the peers; ``validators`` should vote."""
        self._votes = votes
        self._clock = clock
        self._network = network
        self._validators = validators
        self._followers: set[str] = set()
        self._has_lost_votes = has_lost_votes
        self.with_lost_votes: set[str] = set()
        self._wake = trio.Event()
        network.on_request(PRESENCE_SERVICE, self._answer)
        network.on_request(VOTES_LOST_SERVICE, self._answer_votes_lost)
        network.on_connected(self._on_connected)

    @property
    def non_voting(self) -> frozenset[str]:
        """The peers whose last response was that they do not vote."""
        return frozenset(self._followers)

    async def run(self) -> None:
        """Ask the connected peers until cancelled: more often if a validator does not vote, or a clock has jumped."""
        while True:
            self._wake = trio.Event()
            connected = [peer.name for peer in self._network.statuses() if peer.connected]
            if len(connected) > PEERS_ASKED_MAX:
                connected = sorted(self._validators().intersection(connected))
            self._clock.keep_only(connected)
            async with trio.open_nursery() as nursery:
                for name in connected:
                    nursery.start_soon(self._ask, name)
            missed = self._followers.intersection(connected, self._validators())
            with trio.move_on_after(ASK_AGAIN_S if missed else ASK_EVERY_S):
                while not self._wake.is_set():
                    with trio.move_on_after(ASK_AGAIN_S):
                        await self._wake.wait()
                    # The others' clocks may have jumped too.
                    if self._clock.correction_ms:
                        break

    async def _ask(self, peer: str) -> None:
        asked_ms = self._clock.steady_ms()
        try:
            response = PRESENCE.decode(await self._network.request(peer, PRESENCE_SERVICE, b"", REQUEST_TIMEOUT_S))
        except PeerRequestError as error:
            log.debug("%s did not say whether it votes: %s", peer, error)
            return
        except DecodeError as error:
            self._network.drop(peer, f"sent a malformed presence: {error}")
            return
        # The peer has read its clock about halfway between the request and the response.
        if (took_ms := self._clock.steady_ms() - asked_ms) <= ROUND_TRIP_MS_MAX:
            self._clock.hear(peer, response.time_ms, asked_ms + took_ms // 2)
        if response.votes:
            self._followers.discard(peer)
        else:
            self._followers.add(peer)
        if not response.votes and peer in self._validators() and await self._ask_votes_lost(peer):
            self.with_lost_votes.add(peer)
        else:
            self.with_lost_votes.discard(peer)

    async def _ask_votes_lost(self, peer: str) -> bool:
        try:
            return await self._network.request(peer, VOTES_LOST_SERVICE, b"", REQUEST_TIMEOUT_S) == _YES
        except PeerRequestError as error:
            log.debug("%s did not say why it does not vote: %s", peer, error)
            return False

    async def _answer_votes_lost(self, _peer: str, _payload: bytes) -> bytes:
        return encode(self._has_lost_votes())

    def _on_connected(self, peer: str) -> None:
        # It may vote again, for example with a new key.
        self._followers.discard(peer)
        self.with_lost_votes.discard(peer)
        self._wake.set()

    async def _answer(self, _peer: str, _payload: bytes) -> bytes:
        return encode(VotingStatusAndClock(self._votes(), self._clock.machine_ms()))


# --- Releases ---------------------------------------------------------------------------------------------------------


PROGRAM_SERVICE = "program"  # The service that tells a peer's release.
PROGRAM_RETRY_S = 10.0


class SoftwareVersionInfo(Value, frozen=True):
    """A release of CareTrace, such as ``0.2.0``, and the newest protocol version that it supports."""

    release: Annotated[str, msgspec.Meta(pattern=r"\A[0-9A-Za-z.+-]{1,32}\Z")]
    newest_version: Uint


PROGRAM: Form[SoftwareVersionInfo] = Form(SoftwareVersionInfo, 64)


class PeerSoftwareVersions:
    """Tells the peers which release this node runs, and asks for theirs.

    Operators can see the responses before they vote for an upgrade.
    """

    def __init__(self, own: SoftwareVersionInfo, chain: Blockchain, network: PeerMessaging) -> None:
        """Answer with ``own``. ``run`` asks the peers."""
        self.own = own
        self._chain = chain
        self._network = network
        self._known: dict[str, SoftwareVersionInfo] = {}
        self._unasked: set[str] = set()
        self._wake = trio.Event()

    def serve(self) -> None:
        """Answer peers, and ask each peer that connects: it may have been upgraded."""
        self._network.on_request(PROGRAM_SERVICE, self._answer)
        self._network.on_connected(self._on_connected)

    def of(self, peer: str) -> SoftwareVersionInfo | None:
        """Return the release that a peer ran when it last connected; None if it has not answered yet."""
        return self._known.get(peer)

    async def run(self) -> None:
        """Ask until cancelled."""
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            for peer in sorted(self._unasked):
                await self._ask(peer)
            if self._unasked:
                with trio.move_on_after(PROGRAM_RETRY_S):
                    await self._wake.wait()
                self._wake.set()

    def _on_connected(self, peer: str) -> None:
        self._unasked.add(peer)
        self._wake.set()

    async def _ask(self, peer: str) -> None:
        try:
            release = PROGRAM.decode(await self._network.request(peer, PROGRAM_SERVICE, b"", REQUEST_TIMEOUT_S))
        except PeerRequestError as error:
            log.debug("%s did not say which release it runs: %s", peer, error)
            return
        except DecodeError as error:
            self._network.drop(peer, f"sent a malformed release version: {error}")
            return
        self._unasked.discard(peer)
        self._known[peer] = release
        self._chain.releases.setdefault(release.newest_version, release.release)

    async def _answer(self, _peer: str, _payload: bytes) -> bytes:
        return encode(self.own)


# --- Addresses --------------------------------------------------------------------------------------------------------


ADDRESS_SERVICE = "addresses"
ADDRESS_ROUND_S = 10.0
SIGN_EVERY_S = 10.0
"""The minimum time between two signed addresses. It slows down two machines with the same key that alternate."""


class AddressBook:
    """Stores the newest address of each member that has moved, and announces this node's own.

    A node signs its new address with its node key, and no other member has to change its settings. Nodes exchange known
    addresses when they connect, and pass on new ones at once. So a member that was offline learns them from the first
    member that it reaches.
    """

    def __init__(
        self,
        name: str,
        node_seed: SigningKey,
        chain_id: bytes,
        file: Path,
        members: Callable[[], Sequence[Peer]],
        network: PeerMessaging,
    ) -> None:
        """Read ``file`` if it exists. ``members`` returns all members, with their addresses on the ledger."""
        self.on_moved: Callable[[], None] = lambda: None
        """Called when a member has a new address."""
        self._name = name
        self._seed = node_seed
        self._chain_id = chain_id
        self._file = file
        self._members = members
        self._network = network
        self._moves = {move.stated.member: move for move in _load_moves(file)}
        self._saved = encode_addresses(self._moves.values())
        self.advertised: tuple[str, ...] = ()
        self._signed_s = float("-inf")
        self._unasked: set[str] = set()
        self._wake = trio.Event()
        network.on_request(ADDRESS_SERVICE, self._answer)
        network.on_connected(self._on_connected)

    def locate(self, peer: Peer) -> Peer:
        """Return a member with its newest announced addresses, if its current key has signed them."""
        move = self._moves.get(peer.name)
        if move is None or not move.is_valid(self._chain_id, peer.node_key):
            return peer
        return replace(peer, addresses=move.stated.addresses)

    def find(self, member: str) -> tuple[str, ...] | None:
        """Return the addresses that a member has announced; None if those on the ledger are still valid."""
        stated = next((peer for peer in self._members() if peer.name == member), None)
        located = None if stated is None else self.locate(stated)
        return None if located is stated or located is None else located.addresses

    def advertise(self, addresses: Sequence[str]) -> None:
        """Announce these addresses if the members know different ones. If there are none, announce nothing."""
        self.advertised = tuple(addresses)
        self._wake.set()

    def on_members_changed(self) -> None:
        """Ask all peers again. Addresses are ignored while the ledger does not know their member or its new key."""
        self._unasked |= self._connected()
        self._wake.set()

    async def run(self) -> None:
        """Announce, store and exchange addresses until cancelled."""
        while True:
            with trio.move_on_after(ADDRESS_ROUND_S):
                await self._wake.wait()
            self._wake = trio.Event()
            self._announce()
            self._save()
            async with trio.open_nursery() as nursery:
                for peer in sorted(self._unasked & self._connected()):
                    nursery.start_soon(self._exchange, peer)

    def _connected(self) -> set[str]:
        return {peer.name for peer in self._network.statuses() if peer.connected}

    def _on_connected(self, peer: str) -> None:
        self._unasked.add(peer)
        self._wake.set()

    def _announce(self) -> None:
        own = next((peer for peer in self._members() if peer.name == self._name), None)
        # Nobody accepts addresses from a key that is not on the ledger.
        if not self.advertised or own is None or own.node_key != public_key_of(self._seed):
            return
        if self.locate(own).addresses == self.advertised or trio.current_time() < self._signed_s + SIGN_EVERY_S:
            return
        self._signed_s = trio.current_time()
        former = self._moves.get(self._name)
        number = former.stated.number + 1 if former and former.is_valid(self._chain_id, own.node_key) else 1
        stated = NodeAddress(self._chain_id, self._name, number, self.advertised)
        log.info("announcing to the members that this node is now at %s", ", ".join(self.advertised))
        self._take([sign_address(self._seed, stated)])

    def _take(self, moves: Iterable[SignedAddress]) -> None:
        """Store addresses that are newer than the known ones, and pass them on."""
        keys = {peer.name: peer.node_key for peer in self._members()}
        news = [move for move in moves if self._is_news(move, keys.get(move.stated.member))]
        if not news:
            return
        for move in news:
            self._moves[move.stated.member] = move
            log.debug("%s is now at %s", move.stated.member, ", ".join(move.stated.addresses))
        self.on_moved()
        self.on_members_changed()

    def _is_news(self, move: SignedAddress, node_key: bytes | None) -> bool:
        known = self._moves.get(move.stated.member)
        if node_key is None or move == known:
            return False
        if known is not None and known.order >= move.order and known.is_valid(self._chain_id, node_key):
            return False
        return move.is_valid(self._chain_id, node_key)

    async def _exchange(self, peer: str) -> None:
        # Do this before the request: if this node learns a new address during the request, it must ask the peer again.
        self._unasked.discard(peer)
        try:
            response = await self._network.request(peer, ADDRESS_SERVICE, self._encoded(), REQUEST_TIMEOUT_S)
        except PeerRequestError as error:
            self._unasked.add(peer)
            log.debug("%s did not say where members have moved to: %s", peer, error)
            return
        try:
            moves = decode_addresses(response)
        except DecodeError as error:
            self._network.drop(peer, f"sent malformed addresses: {error}")
            return
        self._take(moves)

    async def _answer(self, _peer: str, payload: bytes) -> bytes:
        try:
            moves = decode_addresses(payload)
        except DecodeError as error:
            raise PeerFaultError(f"sent malformed addresses: {error}") from None
        self._take(moves)
        return self._encoded()

    def _encoded(self) -> bytes:
        present = {peer.name for peer in self._members()}
        return encode_addresses(move for name, move in self._moves.items() if name in present)

    def _save(self) -> None:
        data = self._encoded()
        if data != self._saved:
            # Do not sync: after a power failure, the other members still have the addresses.
            write_private(self._file, data, replace=True, is_durable=False)
            self._saved = data


def _load_moves(file: Path) -> tuple[SignedAddress, ...]:
    """Read the stored moves of a node. A damaged file counts as empty, because the other members have the moves too."""
    try:
        return decode_addresses(file.read_bytes())
    except FileNotFoundError:
        return ()
    except DecodeError as error:
        log.warning("%s is damaged (%s): the addresses will be fetched from the other members", file, error)
        return ()


# --- Two machines with one key ----------------------------------------------------------------------------------------


RUN_SERVICE = "run"
RUN_ID_BYTES = 32
FORGET_S = 30.0
"""The machines replace each other every few seconds. After this time without a change, one of them has stopped."""
RUNS_MAX = 4


class NodeProcessIdentity(Value, frozen=True):
    """One start of a node, and the IP address from which a peer has seen it; empty if that is unknown."""

    id: Bytes32
    host: Annotated[str, msgspec.Meta(pattern=r"\A[0-9A-Za-z.:%_-]{0,64}\Z")]


class DuplicateNodeRuns(Value, frozen=True):
    """The runs that use the receiver's key at the same time; usually none."""

    runs: Annotated[tuple[NodeProcessIdentity, ...], msgspec.Meta(max_length=2)]


RIVAL_RUNS: Form[DuplicateNodeRuns] = Form(DuplicateNodeRuns, 256)


class DuplicateNodeDetector:
    """Notices when two machines use one node key, for example after a backup was restored while the old one runs.

    Each start of a node has a random run id. A peer keeps one connection for each key, so the two machines replace each
    other there. The peer sees run A, then B, then A again, which no restart causes. It tells both machines.

    Nothing stops by itself, because somebody who stole a key could then stop its node.
    """

    def __init__(self, run_id: bytes, network: PeerMessaging, wall_ms: Callable[[], int]) -> None:
        """Answer with ``run_id``. ``run`` asks each peer that connects."""
        self._run_id = run_id
        self._network = network
        self._wall_ms = wall_ms
        self._runs: dict[str, list[NodeProcessIdentity]] = {}
        self._doubled_ms: dict[str, int] = {}
        self._reports: dict[str, tuple[str, int]] = {}
        self._unasked: set[str] = set()
        self._wake = trio.Event()
        network.on_request(RUN_SERVICE, self._answer)
        network.on_connected(self._on_connected)

    @property
    def reports(self) -> dict[str, str]:
        """The address of the other machine with this node's key, by the peer that has just reported it."""
        return {peer: host for peer, (host, at_ms) in self._reports.items() if self._is_recent(at_ms)}

    @property
    def doubled(self) -> list[str]:
        """The peers whose key two machines use now."""
        return sorted(peer for peer, at_ms in self._doubled_ms.items() if self._is_recent(at_ms))

    async def run(self) -> None:
        """Ask until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                await self._wake.wait()
                self._wake = trio.Event()
                while self._unasked:
                    nursery.start_soon(self._ask, self._unasked.pop())

    def _is_recent(self, at_ms: int) -> bool:
        return abs(self._wall_ms() - at_ms) < FORGET_S * 1000

    def _on_connected(self, peer: str) -> None:
        self._unasked.add(peer)
        self._wake.set()

    async def _ask(self, peer: str) -> None:
        try:
            run_id = await self._network.request(peer, RUN_SERVICE, encode(DuplicateNodeRuns(())), REQUEST_TIMEOUT_S)
            if len(run_id) != RUN_ID_BYTES:
                self._network.drop(peer, "sent a malformed run id")
            elif rivals := self._note(peer, run_id):
                await self._network.request(peer, RUN_SERVICE, encode(DuplicateNodeRuns(rivals)), REQUEST_TIMEOUT_S)
        except PeerRequestError as error:
            log.debug("%s did not send its run id: %s", peer, error)

    def _note(self, peer: str, run_id: bytes) -> tuple[NodeProcessIdentity, ...]:
        """Remember a peer's run. If an earlier run has returned, return it and the run that it has replaced."""
        host = next((each.host for each in self._network.statuses() if each.name == peer), "")
        run = NodeProcessIdentity(run_id, host)
        before = self._runs.get(peer, [])
        self._runs[peer] = [*(each for each in before if each.id != run_id), run][-RUNS_MAX:]
        # The last run in ``before`` is the present one. The same id again is only a reconnect.
        if all(each.id != run_id for each in before[:-1]):
            return ()
        if peer not in self.doubled:
            log.warning("two machines use the node key of %s, at %s and %s", peer, host, before[-1].host)
        self._doubled_ms[peer] = self._wall_ms()
        return run, before[-1]

    async def _answer(self, peer: str, payload: bytes) -> bytes:
        try:
            others = [each for each in RIVAL_RUNS.decode(payload).runs if each.id != self._run_id]
        except DecodeError as error:
            self._network.drop(peer, f"sent malformed run ids: {error}")
            return self._run_id
        if others:
            host = others[0].host or "an unknown address"
            if peer not in self.reports:
                log.warning("%s reports that another machine uses this node's key, at %s", peer, host)
            self._reports[peer] = (host, self._wall_ms())
        return self._run_id
