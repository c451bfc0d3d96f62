"""A host that keeps the engine's contract in virtual time: effects in order, none before its persist has returned.

It stands for the driver, the mempool, the execution and the fetching of blocks of a real node, in their simplest
honest form, and may lose its power between any two effects. It knows no protocol: whoever makes engines is handed in.
"""

from collections import Counter, deque
from collections.abc import Callable
from typing import Protocol

from caretrace.protocol.block import ValidatorSet
from consensus.engine import (
    Broadcast,
    CancelTimer,
    CatchUp,
    CompactVoteLog,
    DeliverBlock,
    Effect,
    Engine,
    Event,
    MessageReceived,
    PeerConnected,
    PeerInLaterEpoch,
    PersistedState,
    PersistVotes,
    Send,
    SetTimer,
    TimerFired,
    TransactionsPending,
)
from tests.simulation.virtual_blocks import BlockDesk, commit_block
from tests.simulation.virtual_disk import Disk, StoredBlock, Write
from tests.simulation.virtual_fetching import Fetcher
from tests.simulation.virtual_manners import Manners
from tests.simulation.virtual_network import Letter, Network
from tests.simulation.virtual_process import Process
from tests.simulation.virtual_world import MS, World

EngineMaker = Callable[[ValidatorSet, int], Engine]
"""Makes the engine of an epoch from its validators and the height of the block that handed over to them."""


class Watcher(Protocol):
    """Who looks at everything that a host does."""

    seen: Counter[str]

    def on_step(self, host: Host, event: Event | None, effects: tuple[Effect, ...]) -> None: ...
    def on_send(self, host: Host, data: bytes) -> None: ...
    def on_commit(self, host: Host, block: StoredBlock) -> None: ...
    def on_start(self, host: Host) -> None: ...
    def on_crash(self, host: Host, *, writes_lost: bool) -> None: ...


class Host(Process):
    """One node. ``disk`` survives :meth:`crash`; all else is of one life."""

    def __init__(
        self,
        world: World,
        network: Network,
        name: str,
        disk: Disk,
        make_engine: EngineMaker,
        watcher: Watcher,
        peers: tuple[str, ...],
        manners: Manners,
    ) -> None:
        super().__init__(world)
        self.network = network
        self.name = name
        self.disk = disk
        self.make_engine = make_engine
        self.watcher = watcher
        self.peers = peers
        self.manners = manners
        self.sync_us_max = manners.sync_us_max
        self.lazy_truncation = world.chance(0.5)
        self.crash_in_effects: int | None = None
        self._work_told = False
        self.desk = BlockDesk(self)
        self.fetcher = Fetcher(self)
        network.receivers[name] = self.receive

    @property
    def validators(self) -> ValidatorSet:
        return self.disk.head.validators

    def boot(self) -> None:
        """Start anew from the disk."""
        self.begin()
        self.pool: dict[bytes, None] = {}
        self._pending_truncation: Write | None = None
        self._pumping = False
        if self.disk.log_height < len(self.disk.ledger):
            self.disk.log_height = 0
        self.desk.restart()
        self.fetcher.restart()
        self.world.note(self.name, f"boots at {self.disk.head.header.height}, log of {len(self.disk.log)}")
        self._start_engine(booted=True)
        self.fetcher.announce()
        self.fetcher.ask_when_stuck()

    def crash(self) -> None:
        """Lose power: what was not synced may be lost."""
        assert self.running
        self.running = False
        self.crash_in_effects = None
        lost = self.disk.crash(self.world)
        self.world.note(self.name, f"crashes{', writes lost' if lost else ''}")
        self.watcher.on_crash(self, writes_lost=lost)

    def step(self, event: Event) -> None:
        """Give the engine an event, and carry out what follows from it."""
        self._take(event, self.engine.step(self.now_ms, event))

    def offer(self, transaction: bytes) -> None:
        """A client's transaction reaches this node, if it runs."""
        if not self.running or self.paused or transaction in self.pool:
            return
        if not self.desk.is_committed(transaction):
            self.pool[transaction] = None
            self.tell_work()
            self.desk.draft_soon()

    def tell_work(self) -> None:
        """Let the engine know whether work waits, when that has changed."""
        waiting = bool(self.pool)
        if waiting != self._work_told:
            self._work_told = waiting
            self.step(TransactionsPending(waiting))

    def receive(self, sender: str, letter: Letter) -> None:
        """A letter arrives."""
        if not self.running:
            return
        if self.paused:
            self.put_off(self.receive, sender, letter)
            return
        kind = letter[0]
        if kind == "engine":
            self.step(MessageReceived(sender, letter[1]))
        elif kind == "bodies?":
            transactions = self.desk.transactions_of(letter[1])
            if transactions is not None:
                self.network.send(self.name, sender, ("bodies", letter[1], transactions))
        elif kind == "bodies":
            self.desk.on_bodies(letter[1], letter[2])
        elif kind == "blocks?":
            self.fetcher.on_wanted(sender, letter[1])
        elif kind == "head":
            self.fetcher.on_head(sender, letter[1])
        else:
            self.fetcher.on_blocks(letter[1])

    def connected(self, peer: str) -> None:
        """A connection stands again."""
        if self.running and not self.paused:
            self.step(PeerConnected(peer))

    def commit(self, block: StoredBlock) -> bool:
        """Write a block, in one synced batch; True if the engine of now goes on, False if another has begun."""
        assert block.header.height == len(self.disk.ledger)
        before = self.validators
        self.disk.ledger.append(block)
        for transaction in block.transactions:
            self.pool.pop(transaction, None)
        self.watcher.on_commit(self, block)
        if self.disk.log_height and self.disk.log_height < len(self.disk.ledger):
            self.later(MS, self._rise)
        if block.validators is before:
            self.later(0, self.tell_work)
            return True
        self.world.note(self.name, f"begins epoch {block.validators.epoch}")
        self.watcher.seen["epochs begun"] += 1
        self.desk.begin_epoch()
        if not self.disk.log_height:
            spent = self._pending_truncation
            self._truncate(self.disk.log_written if spent is None else spent.records)
        self._start_engine(booted=False)
        return False

    def _start_engine(self, *, booted: bool) -> None:
        """Begin a life of the engine, on the head; nothing that the one before still wanted is owed to anybody."""
        self.life += 1
        self.queue: deque[Effect] = deque()
        self.timers: dict[str, int] = {}
        self._work_told = False
        self._token_synced = 0
        disk = self.disk
        head = self.disk.head
        self.engine: Engine = self.make_engine(head.validators, self._handover_height())
        on_disk = PersistedState(
            head.header, head.certificate, head.result, tuple(disk.log), disk.log_whole, disk.log_height
        )
        effects = self.engine.start(self.now_ms, on_disk, self.world.random.randbytes(16))
        self.watcher.on_start(self)
        self._take(None, effects)
        if not booted:
            self.later(0, self.tell_work)
            self.fetcher.go_on()

    def _handover_height(self) -> int:
        epoch = self.validators.epoch
        height = len(self.disk.ledger) - 1
        while height > 0 and self.disk.ledger[height - 1].validators.epoch == epoch:
            height -= 1
        return height

    def _rise(self) -> None:
        """Stand where the log does, after the ledger was lost: start anew, to vote again."""
        self.crash()
        self.boot()

    def _take(self, event: Event | None, effects: tuple[Effect, ...]) -> None:
        self.watcher.on_step(self, event, effects)
        if effects:
            self.queue.extend(effects)
            self._pump()

    def _pump(self) -> None:
        """Carry out effects in order, up to one whose persist has not returned."""
        if self._pumping:
            return
        self._pumping = True
        while self.queue and self.running:
            after = getattr(self.queue[0], "after", None)
            if after is not None and after > self._token_synced:
                break
            self._perform(self.queue.popleft())
            if self.crash_in_effects is not None:
                self.crash_in_effects -= 1
                if self.crash_in_effects <= 0:
                    self.crash()
        self._pumping = False

    def _perform(self, effect: Effect) -> None:
        match effect:
            case Broadcast(data):
                self._send(data, self.peers)
            case Send(peer, data):
                self._send(data, (peer,))
            case SetTimer(name, at_ms):
                self.timers[name] = at_ms
                delay_us = max((at_ms - self.clock_begin_ms) * MS - self.world.now_us, 0)
                self.later(delay_us, self._fire, name, at_ms)
            case CancelTimer(name):
                self.timers.pop(name, None)
            case PersistVotes():
                self._persist(effect)
            case CompactVoteLog(records):
                self._truncate(records)
            case DeliverBlock():
                self._deliver(effect)
            case CatchUp(height, holders):
                self.fetcher.catch_up(height, holders)
            case PeerInLaterEpoch(peer):
                self.fetcher.ask_for_epoch(peer)
            case _:
                self.desk.perform(effect)

    def _send(self, data: bytes, peers: tuple[str, ...]) -> None:
        self.watcher.on_send(self, data)
        letter = ("engine", data)
        for peer in peers:
            self.network.send(self.name, peer, letter)

    def _deliver(self, effect: DeliverBlock) -> None:
        if effect.header.height == len(self.disk.ledger):
            transactions = self.desk.transactions_of(effect.certificate.digest)
            assert transactions is not None, "a block is delivered with its bodies held"
            self.commit(commit_block(self.disk.head, effect.header, transactions, effect.certificate))

    def _persist(self, effect: PersistVotes) -> None:
        # The spent log goes together with the next promise: no sync of its own.
        self._write_truncation()
        bodies: tuple[tuple[bytes, tuple[bytes, ...]], ...] = ()
        if effect.bodies_of is not None:
            transactions = self.desk.transactions_of(effect.bodies_of)
            assert transactions is not None, "bodies are kept of a block whose bodies are held"
            bodies = ((effect.bodies_of, transactions),)
        number = self.disk.write(Write(effect.records, bodies=bodies, spent=len(self.disk.ledger) - 1))
        self.later(self.world.between(50, self.sync_us_max), self._synced, effect.token, number)

    def _truncate(self, records: tuple[bytes, ...]) -> None:
        self._pending_truncation = Write(records, whole_to=len(self.disk.ledger) - 1)
        if not self.lazy_truncation:
            self._write_truncation()

    def _write_truncation(self) -> None:
        if self._pending_truncation is not None:
            self.disk.write(self._pending_truncation)
            self._pending_truncation = None

    def _synced(self, token: int, number: int) -> None:
        self.disk.sync(number)
        self._token_synced = max(self._token_synced, token)
        self._pump()

    def _fire(self, name: str, at_ms: int) -> None:
        if self.timers.get(name) == at_ms:
            del self.timers[name]
            self.step(TimerFired(name))
