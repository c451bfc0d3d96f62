"""Fetches new blocks that the others have committed without this node, and checks their certificates.

``BlockSync`` fetches blocks, and serves them to others. It learns in two ways that this node is behind:

* ``want``: a verified certificate proves that a height exists. It comes from the consensus engine, or from a primary's
  gossiped announcement of its newest block. The node asks the *holders*, the peers that should have the blocks, until
  it has reached that height.
* ``hint``: a peer may be ahead, but nothing proves it. For example, its message is of a later epoch, whose validators
  this node does not know yet. Hints are followed at most once a second, so a false one costs little.

No peer is trusted. A block is applied only if a quorum of its epoch's validators has signed it, every transaction's
signature is valid, and executing it gives the certified result. A response may also bring a *reopening*: the members'
signed restart of a stuck ledger. It starts an epoch without a block. So progress is measured by ``_place``, which is
height and epoch together.

A node fetches the state instead (``node.ledger.replication.snapshot``), and restarts on it, if it is far behind or if
the peers no longer store its next block. Observers get no votes, so they fetch every block: see the last section.

Example: a validator at height 100 receives north's announcement of block 140. It verifies the certificate, and asks
north for the blocks from 101 on. North sizes its responses to take about two seconds each. If block 120 comes with a
forged certificate, the node keeps the blocks up to 119, and disconnects north. It still wants 140, and keeps asking the
holders.
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from hashlib import sha256

import trio

from caretrace.merkle import list_tree
from caretrace.protocol.block import (
    CertificateError,
    CertifiedBlock,
    VoteType,
    decode_certified_block,
    verify_certificate,
)
from caretrace.protocol.codec import DecodeError, encode
from caretrace.protocol.epochs import EpochError, ReopenedLink, ReopeningError
from caretrace.protocol.signatures import SignatureError
from caretrace.protocol.transaction import Transaction, decode_transaction
from node.ledger.network.peers import (
    PeerFaultError,
    PeerMessaging,
    PeerRequestError,
)
from node.ledger.replication.chain import Blockchain, NewlyCommittedBlock
from node.ledger.replication.driver import ConsensusDriver
from node.ledger.replication.pace import AdaptiveBatchSize
from node.ledger.replication.wire import (
    ASK_COMMIT_VOTE_HEIGHT,
    BLOCKS_BYTES_MAX,
    BLOCKS_REQUEST,
    BLOCKS_RESPONSE,
    BLOCKS_SERVICE,
    HEADS_TOPIC,
    HEIGHT,
    NEW_HEAD,
    NEXT_BLOCKS_SERVICE,
    NEXT_HEIGHT_SERVICE,
    REOPENINGS_MAX,
    BlocksRequest,
    BlocksResponse,
    NewHead,
)
from node.metrics import Metrics

log = logging.getLogger("caretrace.catch_up")


# A primary announces its newest block at most this often.
HEAD_EVERY_S = 0.5
# The pause between rounds of requests to peers that claim a later epoch. A false claim then costs little.
HINTS_EVERY_S = 1.0
# If transactions are pending this long without a new block, the node asks all peers: it may have missed one.
STUCK_S = 10.0
# The pause after no peer could give a missing block. It doubles up to the maximum, until a block arrives.
RETRY_S_MIN = 1.0
RETRY_S_MAX = 8.0
# How long a peer may take to send blocks that are known to exist. A response can have megabytes.
REQUEST_TIMEOUT_S = 10.0
# A response holds as many bytes as the asking peer took in this time, measured from one request to its next.
ANSWER_TARGET_MS = 2_000
ANSWER_BYTES_MIN = 256 * 1024
# How long a peer may take if it only claims to have blocks. The next round of requests waits for it.
HINT_TIMEOUT_S = 3.0
# Other tasks get a turn after this many transactions were verified.
VERIFY_CHUNK = 50
# An observer waits for its neighbours while they deliver a block this often, but no longer than the maximum.
NEIGHBOURS_S = 0.5
NEIGHBOURS_S_MAX = 5.0


class BlockSync:
    """Brings this node's chain to the height that a certificate shows to exist."""

    def __init__(
        self,
        name: str,
        chain: Blockchain,
        driver: ConsensusDriver,
        network: PeerMessaging,
        metrics: Metrics,
        verify: Callable[[Sequence[Transaction]], None],
        *,
        take_state: Callable[[], Awaitable[bool]],
        is_work_waiting: Callable[[], bool],
        blocks_behind_max: int,
    ) -> None:
        """Fetch over ``network`` and apply through ``driver``.

        ``take_state`` is called when more than ``blocks_behind_max`` blocks are missing, or when no peer has the next
        one. It returns whether it has fetched a state.
        """
        self._name = name
        self._chain = chain
        self._driver = driver
        self._network = network
        self._metrics = metrics
        self._verify = verify
        self._take_state = take_state
        self._is_work_waiting = is_work_waiting
        self._blocks_behind_max = blocks_behind_max
        self._target = 0
        self._holders: list[str] = []
        self._wanted = trio.Event()
        self._hints: dict[str, None] = {}
        self._hinted = trio.Event()
        self._announced: NewlyCommittedBlock | None = None
        self._applying = trio.Lock()
        self._pruned: set[str] = set()
        self._paces = defaultdict[str, AdaptiveBatchSize](
            partial(AdaptiveBatchSize, ANSWER_TARGET_MS, ANSWER_BYTES_MIN, BLOCKS_BYTES_MAX)
        )
        # The size and time of each peer's last response, if it had no room for all blocks.
        self._full_answers: dict[str, tuple[int, float]] = {}
        self.blocks_from: Counter[str] = Counter()
        """How many blocks were committed from each peer's responses."""
        self.on_overtaken: Callable[[], None] = lambda: None
        """Called if this observer's neighbours have not delivered a block that is known to be certified."""
        chain.listen(self._on_commit)

    def serve(self) -> None:
        """Serve blocks to peers that are behind, and listen to announcements."""
        self._network.on_request(BLOCKS_SERVICE, self.answer)
        self._network.on_gossip(HEADS_TOPIC, self._on_head)

    def want(self, height: int, peers: tuple[str, ...]) -> None:
        """Record that blocks up to ``height`` are certified, and which peers have them."""
        self._target = max(self._target, height)
        self._holders = [*peers, *(peer for peer in self._holders if peer not in peers)]
        self._wanted.set()

    def hint(self, peer: str) -> None:
        """Record that a peer claims to be in a later epoch. That is unproven, so only ask it for the next blocks."""
        self._hints[peer] = None
        self._hinted.set()

    @property
    def blocks_behind(self) -> int:
        """How many certified blocks this node knows of and does not have."""
        return max(0, self._target - self._chain.head.header.height)

    @property
    def is_observer(self) -> bool:
        """Whether this member is no validator, so that it gets no proposals and votes."""
        return self._chain.ledger.validators.position(self._name) is None

    async def applied(self) -> None:
        """Wait until the blocks that have already arrived are committed."""
        async with self._applying:
            pass

    async def run(self) -> None:
        """Fetch missing blocks and announce committed ones, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._fetch_wanted)
            nursery.start_soon(self._follow_hints)
            nursery.start_soon(self._announce)
            nursery.start_soon(self._ask_when_stuck)

    async def _fetch_wanted(self) -> None:
        while True:
            await self._wanted.wait()
            self._wanted = trio.Event()
            if self.is_observer and await self._neighbours_deliver(self._target):
                continue
            pause_s = RETRY_S_MIN
            while self._chain.head.header.height < self._target:
                before = self._chain.head.header.height
                if self.blocks_behind > self._blocks_behind_max and await self._take_state():
                    return
                self._pruned.clear()
                for holder in list(self._holders):
                    await self._fetch_from(holder, lambda: self._chain.head.header.height < self._target)
                if self._chain.head.header.height == before:
                    if self._pruned and await self._take_state():
                        return
                    # No peer could help, perhaps because of a short network failure. Ask again: in an idle network,
                    # the next announcement may take minutes.
                    await trio.sleep(RETRY_S_MIN)
                    with trio.move_on_after(pause_s - RETRY_S_MIN):
                        await self._wanted.wait()
                    self._wanted = trio.Event()
                    pause_s = min(2 * pause_s, RETRY_S_MAX)
                else:
                    pause_s = RETRY_S_MIN

    async def _neighbours_deliver(self, height: int) -> bool:
        """Wait for a block from this observer's neighbours. Otherwise all observers would ask the primary for it."""
        before = -1
        with trio.move_on_after(NEIGHBOURS_S_MAX):
            while before < self._chain.head.height < height:
                before = self._chain.head.height
                await trio.sleep(NEIGHBOURS_S)
        if self._chain.head.height < height:
            self.on_overtaken()
        return self._chain.head.height >= height

    async def _follow_hints(self) -> None:
        """Ask peers that claim to be in a later epoch, each at most once a second, without delaying other peers."""
        while True:
            await self._hinted.wait()
            self._hinted = trio.Event()
            hints = self._hints
            self._hints = {}
            is_wanted = partial(self._is_in, self._chain.ledger.validators.epoch)
            async with trio.open_nursery() as nursery:
                for peer in hints:
                    nursery.start_soon(self._fetch_from, peer, is_wanted, HINT_TIMEOUT_S)
            await trio.sleep(HINTS_EVERY_S)

    async def _ask_when_stuck(self) -> None:
        """Ask all peers for the next block while transactions are pending without progress.

        A member that has committed the block that ends its own right to vote sends no more messages about it, and
        without its vote the other validators may be too few to commit that block.
        """
        while True:
            before = self._place
            await trio.sleep(STUCK_S)
            if self._place == before and self._is_work_waiting():
                for peer in self._network.statuses():
                    if peer.connected:
                        self.hint(peer.name)

    @property
    def _place(self) -> tuple[int, int]:
        """This node's height, and the epoch that decides the next block."""
        return self._chain.head.header.height, self._chain.ledger.validators.epoch

    def _is_in(self, epoch: int) -> bool:
        return self._chain.ledger.validators.epoch == epoch

    async def _fetch_from(
        self, holder: str, is_wanted: Callable[[], bool], timeout_s: float = REQUEST_TIMEOUT_S
    ) -> None:
        """Fetch blocks from one peer while any are missing and its responses bring progress."""
        before = (-1, -1)
        while before < self._place and is_wanted():
            before = self._place
            began_s = trio.current_time()
            if not await self.fetch_once(holder, BLOCKS_SERVICE, timeout_s):
                return
            # Attack: a peer sends just fast enough to keep its request alive. The next peer may be faster.
            if trio.current_time() - began_s > REQUEST_TIMEOUT_S:
                return

    async def fetch_once(self, holder: str, service: str, timeout_s: float) -> bool:
        """Ask one peer for the next blocks, and commit them. Return False if it is no use to ask this peer again."""
        before = height, epoch = self._place
        request = encode(BlocksRequest(height + 1, epoch))
        try:
            response = BLOCKS_RESPONSE.decode(await self._network.request(holder, service, request, timeout_s))
            for link in response.reopenings:
                if link.recovery.epoch == self._chain.ledger.validators.epoch:
                    self._driver.reopen(link)
            # A state from before the reopening must not replace the blocks that the reopening has left out.
            if self._chain.left_out is not None:
                return False
            # The peer's height is not proven, but the state that is fetched then will be.
            if response.head_height - height > self._blocks_behind_max and await self._take_state():
                return False
            if not response.blocks and response.head_height > height and self._place == before:
                self._pruned.add(holder)  # Its own history begins above this node's last block.
                return False
            # One response at a time, so that a block that two peers have sent is checked once.
            async with self._applying:
                for encoded in response.blocks:
                    await self._apply(holder, decode_certified_block(encoded))
        except PeerRequestError as error:
            log.log(
                logging.INFO if service == BLOCKS_SERVICE else logging.DEBUG,
                "%s did not send blocks: %s",
                holder,
                error,
            )
            return False
        except (DecodeError, CertificateError, EpochError, ReopeningError, SignatureError) as error:
            self._network.drop(holder, f"sent an invalid block: {error}")
            return False
        return True

    async def _apply(self, holder: str, block: CertifiedBlock) -> None:
        """Verify one block under its certificate, and commit it.

        Raises:
            CertificateError: the certificate has no quorum, or is for something else.
            DecodeError: a transaction is malformed.
            SignatureError: a transaction's signature does not verify.
            DivergedError: executing it here gives another result than the certified one.
        """
        header = block.header
        certificate = block.certificate
        head = self._chain.head
        if header.height <= head.header.height:
            return  # Consensus has committed it meanwhile.
        validators = self._chain.ledger.validators
        verify_certificate(certificate, VoteType.COMMIT, self._chain.genesis.chain_id, validators)
        if (certificate.height, certificate.digest) != (header.height, header.digest()):
            raise CertificateError("the certificate is for another block")
        if header.parent != head.digest:
            raise CertificateError("the block does not extend this node's head")
        transactions = [decode_transaction(envelope) for envelope in block.envelopes]
        if list_tree.root([transaction.leaf for transaction in transactions]) != header.tx_root:
            raise CertificateError("the transactions do not match the header's tx_root")
        for start in range(0, len(transactions), VERIFY_CHUNK):
            if start:
                await trio.lowlevel.checkpoint()
            self._verify(transactions[start : start + VERIFY_CHUNK])
        if self._driver.apply_certified(header, transactions, certificate):
            self._metrics.blocks_caught_up.inc()
            self.blocks_from[holder] += 1
        await trio.lowlevel.checkpoint()

    async def answer(self, peer: str, payload: bytes) -> bytes:
        """Answer a request for blocks, with as many as the peer's network link carries in a few seconds.

        Raises:
            PeerFaultError: the request is malformed.
        """
        try:
            request = BLOCKS_REQUEST.decode(payload)
        except DecodeError as error:
            raise PeerFaultError(f"sent a malformed request for blocks: {error}") from None
        head_height = self._chain.head.header.height
        blocks: list[bytes] = []
        size = 0
        first = max(1, request.from_height)
        reopened = [link for link in self._chain.ledger.epochs.links if isinstance(link, ReopenedLink)]
        below = [each for each in reopened if each.header.height < first and each.recovery.epoch >= request.epoch]
        last = min((each.header.height for each in reopened if each.header.height >= first), default=head_height)
        size_max = self._answer_bytes_max(peer) if first <= last else 0
        # A node that started from a snapshot lacks the blocks below it, and must not send blocks from above a gap.
        if first >= self._chain.ledger.history_from:
            for height in range(first, last + 1):
                encoded = self._chain.ledger.encoded_block(height)
                if blocks and size + len(encoded) > size_max:
                    self._full_answers[peer] = size, trio.current_time()
                    break
                blocks.append(encoded)
                size += len(encoded)
                await trio.lowlevel.checkpoint()
        if request.from_height == ASK_COMMIT_VOTE_HEIGHT:
            head_height = max(head_height, self._driver.engine.commit_vote_height)
        return encode(BlocksResponse(head_height, tuple(below[:REOPENINGS_MAX]), tuple(blocks)))

    def _answer_bytes_max(self, peer: str) -> int:
        if previous := self._full_answers.pop(peer, None):
            size, sent_s = previous
            self._paces[peer].record_duration(size, round((trio.current_time() - sent_s) * 1000))
        return self._paces[peer].size

    def _on_commit(self, committed: NewlyCommittedBlock) -> None:
        if committed.header.proposer == self._name:
            self._announced = committed

    async def _announce(self) -> None:
        """Publish the newest block that this member proposed, every half second at most."""
        while True:
            await trio.sleep(HEAD_EVERY_S)
            committed = self._announced
            self._announced = None
            if committed is not None:
                await self._network.publish(HEADS_TOPIC, encode(NewHead(committed.header, committed.certificate)))

    def _on_head(self, publisher: str, data: bytes) -> None:
        """Check the certificate of an announced block, then fetch the missing blocks."""
        try:
            head = NEW_HEAD.decode(data)
            # The votes for the next block may still be on their way, but not to an observer.
            if head.header.height <= self._chain.head.header.height + (0 if self.is_observer else 1):
                return
            validators = self._chain.ledger.validators
            if head.certificate.epoch > validators.epoch:
                self.hint(publisher)
                return
            verify_certificate(head.certificate, VoteType.COMMIT, self._chain.genesis.chain_id, validators)
        except (DecodeError, CertificateError) as error:
            raise PeerFaultError(f"announced an invalid head: {error}") from None
        if (head.certificate.height, head.certificate.digest) == (head.header.height, head.header.digest()):
            self.want(head.header.height, (publisher,))


# --- Following as an observer -----------------------------------------------------------------------------------------
# Observers follow the chain without proposals and votes: each fetches certified blocks from three neighbours.
#
# An observer always has a request open at each neighbour, which answers as soon as it commits the next block. The first
# neighbour, the feeder, sends the block. The other two only send their height. So a block arrives one message after the
# feeder has committed it, and only once. ``BlockSync`` checks every block.
#
# The neighbours are the first three connected peers in this order: validators before observers; peers that have not
# failed in the last minute, then the one that failed first; the observer's *home* (``_home_of``); a hash of both names.
#
# * If the feeder's connection ends, or it refuses, or answers early without a block, the next peer becomes the feeder.
#   That costs a few messages. A feeder that sends an invalid block is also disconnected.
# * If the feeder is silent or slow, the observer fetches the block from the neighbour that has reported it, ``LATE_S``
#   later, and replaces the feeder. That block is 0.15 to 0.3 s late.
# * A neighbour that reports a block and does not send it is replaced, and the feeder stays.
# * If all three hold blocks back, an announcement or a STATUS shows the certificate. After ``NEIGHBOURS_S`` without a
#   block, ``BlockSync`` fetches from the sender, and all three are replaced.
#
# A validator sends no proposals and votes to the observers that have used these services since they connected.


NEIGHBOURS = 3
# How long a neighbour keeps a request open if there is no new block.
HOLD_S = 5.0
# How long an observer waits for the response to such a request, including the transfer of the blocks.
HELD_TIMEOUT_S = HOLD_S + 10.0
# How long the feeder may take after another neighbour has reported a block.
LATE_S = 0.15
# The shortest time between requests for blocks. A peer limits the requests a second, and custody needs some of them.
FEED_EVERY_S = 0.02
# The shortest time between two requests to a neighbour, if the first has failed.
NEIGHBOUR_RETRY_S = 1.0
# For this long, an observer prefers other validators to a neighbour that has failed or was late.
AVOID_S = 60.0
# An observer chooses its neighbours again, and asks all validators for their height, at least this often.
SURVEY_EVERY_S = 10.0
# The pause before it asks. Both sides learn of a connection at different times, and connections come in bursts.
SURVEY_DELAY_S = 0.2


class ObserverFeedServer:
    """Answers observers as soon as there is a new block, and knows which of them need no votes."""

    def __init__(self, chain: Blockchain, network: PeerMessaging, catch_up: BlockSync) -> None:
        """Answer with the blocks that ``catch_up`` reads from ``chain``."""
        self._chain = chain
        self._network = network
        self._fetchers: set[str] = set()
        self._committed = trio.Event()
        self._catch_up = catch_up
        chain.listen(self._on_commit)

    def serve(self) -> None:
        """Answer observers."""
        self._network.on_request(NEXT_BLOCKS_SERVICE, self._answer_blocks)
        self._network.on_request(NEXT_HEIGHT_SERVICE, self._answer_height)
        self._network.on_connected(self._fetchers.discard)

    def observers(self) -> set[str]:
        """Return the peers that get no proposals and votes: those that fetch blocks and are no validators."""
        return self._fetchers - self._chain.ledger.validators.names if self._fetchers else set()

    async def _answer_blocks(self, peer: str, payload: bytes) -> bytes:
        await self._hold(peer, payload)
        return await self._catch_up.answer(peer, payload)

    async def _answer_height(self, peer: str, payload: bytes) -> bytes:
        await self._hold(peer, payload)
        return encode(self._chain.head.height)

    async def _hold(self, peer: str, payload: bytes) -> None:
        """Wait until this node has the requested block, or for ``HOLD_S``."""
        try:
            height = BLOCKS_REQUEST.decode(payload).from_height
        except DecodeError as error:
            raise PeerFaultError(f"sent a malformed request for the next block: {error}") from None
        self._fetchers.add(peer)
        with trio.move_on_after(HOLD_S):
            while self._chain.head.height < height:
                await self._committed.wait()

    def _on_commit(self, _: NewlyCommittedBlock) -> None:
        self._committed.set()
        self._committed = trio.Event()


class ObserverFeedClient:
    """Fetches each new block while this node is an observer. Does nothing at a validator."""

    def __init__(self, name: str, chain: Blockchain, network: PeerMessaging, catch_up: BlockSync) -> None:
        """Follow for the member ``name``; ``catch_up`` checks and commits the blocks."""
        self._name = name
        self._chain = chain
        self._network = network
        self._catch_up = catch_up
        self.neighbours: list[str] = []
        """The feeder, then the neighbours that only report their height."""
        self.heights: dict[str, int] = {}
        """The height that each validator has last reported. Nothing proves it."""
        self._attended: set[str] = set()
        self._failed_s: dict[str, float] = {}
        self._changed = trio.Event()
        self._nursery: trio.Nursery  # Set by ``run``.
        chain.listen(self._on_commit)
        network.on_connected(self._on_connected)

    async def run(self) -> None:
        """Choose the neighbours and survey the validators, regularly and after each change, until cancelled."""
        self._catch_up.on_overtaken = lambda: self._avoid(*self.neighbours)
        async with trio.open_nursery() as self._nursery:
            while True:
                self._changed = trio.Event()
                self._choose()
                if self._catch_up.is_observer:
                    await trio.sleep(SURVEY_DELAY_S)
                    for peer in sorted(self._chain.ledger.validators.names - {self._name}):
                        self._nursery.start_soon(self._ask_height, peer, 0)
                with trio.move_on_after(SURVEY_EVERY_S):
                    await self._changed.wait()

    def _on_connected(self, _peer: str) -> None:
        self._changed.set()

    def _on_commit(self, committed: NewlyCommittedBlock) -> None:
        if committed.members_changed or committed.header.epoch != self._chain.ledger.validators.epoch:
            self._changed.set()

    def _choose(self) -> None:
        """Choose the neighbours among the connected peers, and start a task for each that has none."""
        if not self._catch_up.is_observer:
            self.neighbours = []
            return
        peers = self._network.statuses()
        validators = self._chain.ledger.validators.names
        home = _home_of(self._name, {peer.name for peer in peers}, validators)
        self._failed_s = {peer: at_s for peer, at_s in self._failed_s.items() if trio.current_time() < at_s + AVOID_S}

        def rank(peer: str) -> tuple[bool, float, bool, bytes]:
            # The hash spreads the observers of a failed validator over all others.
            drawn = sha256(f"{self._name} {peer}".encode()).digest()
            return peer not in validators, self._failed_s.get(peer, float("-inf")), peer != home, drawn

        usable = [peer.name for peer in peers if peer.connected]
        self.neighbours = sorted(usable, key=rank)[:NEIGHBOURS]
        for peer in self.neighbours:
            if peer not in self._attended:
                self._attended.add(peer)
                self._nursery.start_soon(self._attend, peer)

    def _avoid(self, *peers: str) -> None:
        self._failed_s |= dict.fromkeys(peers, trio.current_time())
        self._choose()

    async def _attend(self, peer: str) -> None:
        """Keep a request open at a peer while it is a neighbour."""
        while peer in self.neighbours:
            began_s = trio.current_time()
            is_good = await (self._feed(peer) if peer == self.neighbours[0] else self._watch(peer))
            if not is_good:
                self._avoid(peer)
            await trio.sleep_until(began_s + (FEED_EVERY_S if is_good else NEIGHBOUR_RETRY_S))
        self._attended.remove(peer)

    async def _feed(self, peer: str) -> bool:
        """Fetch the next blocks. Return False if the peer fails, or answers early without one."""
        height = self._chain.head.height
        began_s = trio.current_time()
        if not await self._catch_up.fetch_once(peer, NEXT_BLOCKS_SERVICE, HELD_TIMEOUT_S):
            return False
        return self._chain.head.height > height or trio.current_time() - began_s > HOLD_S / 2

    async def _watch(self, peer: str) -> bool:
        """Wait for a peer's next block, and fetch it if the feeder is late. Return False if the peer fails or lies."""
        height = await self._ask_height(peer, self._chain.head.height + 1)
        if height is None:
            return False
        feeder = self.neighbours[:1]
        if feeder == [peer]:
            return True
        await trio.sleep(LATE_S)
        await self._catch_up.applied()
        reached = self._chain.head.height
        if reached >= height:
            return True
        fetched = self._catch_up.blocks_from[peer]
        # Attack: a neighbour reports blocks that do not exist, to have an honest feeder replaced.
        await self._catch_up.fetch_once(peer, NEXT_BLOCKS_SERVICE, HELD_TIMEOUT_S)
        if self._catch_up.blocks_from[peer] > fetched:
            self._avoid(*feeder)
        return self._chain.head.height > reached

    async def _ask_height(self, peer: str, awaited: int) -> int | None:
        """Return a peer's height once it has the block ``awaited``, or after ``HOLD_S``; None if it does not say."""
        request = encode(BlocksRequest(awaited, self._chain.ledger.validators.epoch))
        try:
            height = HEIGHT.decode(await self._network.request(peer, NEXT_HEIGHT_SERVICE, request, HELD_TIMEOUT_S))
        except PeerRequestError:
            return None
        except DecodeError as error:
            self._network.drop(peer, f"sent a malformed height: {error}")
            return None
        self.heights[peer] = height
        return height


def _home_of(observer: str, peers: set[str], validators: frozenset[str]) -> str:
    """Return an observer's first choice of a feeder. The validators take the observers in turn, by name."""
    turn = sum(peer < observer for peer in peers - validators)
    return sorted(validators)[turn % len(validators)]
