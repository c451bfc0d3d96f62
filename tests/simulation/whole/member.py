"""One member's node through all its lives: real parts on a simulated machine, started again from its disk each time."""

from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from caretrace.protocol.codec import Value
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.transaction import encode_body, encode_envelope, sign_body
from caretrace.protocol.versions import NEWEST
from node.ledger.mempool import Mempool
from node.ledger.replication.peer_info import SoftwareVersionInfo
from node.runtime.ledger import open_ledger_and_vote_log, quarantine_damaged_ledger
from node.runtime.replica import ReplicaComponents, ReplicaIdentity
from storage.database import DatabaseCorruptError, DatabaseError, DatabaseMissingError
from storage.files import incoming_snapshot_folder, vote_log_file
from storage.vote_log import VoteLogError
from tests.simulation.whole.chain_checks import Checks
from tests.simulation.whole.machine import Machine, PowerLossError
from tests.simulation.whole.port import Port
from tests.simulation.whole.wires import Wires
from tests.simulation.whole.world import World, speaker
from tests.support.small_ledger import of_member, service

MEMPOOL_MAX = 8
BLOCKS_BEHIND_MAX = 6
START_NUMBER_BYTES = 16


class NodeGoneError(Exception):
    """The node died before it answered."""


class Member:
    """A machine, and what runs on it now."""

    def __init__(self, name: str, genesis: Genesis, folder: Path, world: World, wires: Wires, checks: Checks) -> None:
        self.name = name
        self.genesis = genesis
        self.world = world
        self.wires = wires
        self.checks = checks
        self.machine = Machine(name, folder, world.random, on_cut=self._on_cut)
        self.key = of_member(name, "node")
        self.clock_ms = 0
        self.mempool_max = MEMPOOL_MAX
        self.blocks_behind_max = BLOCKS_BEHIND_MAX
        self.history_days = 0
        self.on_boot: Callable[[ReplicaComponents, Port], None] = lambda *_: None
        """May change a replica before it starts."""
        self.replica: ReplicaComponents | None = None
        self.lives = 0
        self._may_run = trio.Event()
        self._scope = trio.CancelScope()
        self._ended = trio.Event()
        self._nursery: trio.Nursery | None = None

    @property
    def votes(self) -> Path:
        """Its vote log."""
        return vote_log_file(self.machine.folder, self.key.key)

    @property
    def ledger(self) -> Path:
        return self.machine.folder / "ledger"

    def wall_ms(self) -> int:
        return self.world.wall_ms() + self.clock_ms

    def start(self) -> None:
        """Turn the machine on, if it is off."""
        self._may_run.set()

    def stop(self, *, loses_power: bool, in_acts: int = 0) -> None:
        """End its life at once, or after so many more of its acts; it stays down until :meth:`start`."""
        self.machine.loses_power = loses_power
        if in_acts and self.machine.is_on:
            self.machine.cut_in = in_acts
        else:
            self.machine.cut()

    def _on_cut(self) -> None:
        self._may_run = trio.Event()
        how = "power" if self.machine.loses_power else "process"
        self.world.note(self.name, f"loses its {how}")
        self.world.seen["crashes"] += 1
        self.world.seen["unsynced writes lost"] += self.machine.writes_lost
        self.machine.writes_lost = 0
        self._scope.cancel()

    async def run(self) -> None:
        """Live again and again, until cancelled."""
        speaker.set(self.name)
        while True:
            await self._may_run.wait()
            self.machine.turn_on()
            self.lives += 1
            self._scope = trio.CancelScope()
            self._ended = trio.Event()
            with self._scope:
                await self._live()
            self.replica = None
            self._ended.set()
            if self.machine.is_on:
                self.machine.end()  # It begins again from its disk.
            self.machine.apply_losses()

    async def _live(self) -> None:
        try:
            try:
                damage = await self._run_replica()
            except* (DatabaseCorruptError, DatabaseMissingError) as group:
                damage = _leaves(group)[0]
            if damage is not None:
                self.world.note(self.name, f"puts its ledger aside: {damage.code}")
                self.world.seen["ledgers put aside"] += 1
                self.checks.on_ruin(self.name)
                quarantine_damaged_ledger(self.machine.folder, damage, self.votes.name)
        except* PowerLossError:
            pass
        except* DatabaseError, OSError, VoteLogError:
            if not self.machine.has_refused:
                raise
            # The operator sees why, makes room, and starts it again.
            self.world.note(self.name, "stops: its disk fails")
            self.world.seen["disk failures"] += 1
            self.machine.loses_power = False
            self.machine.cut()
            if not self.machine.fault:
                self.start()

    async def _run_replica(self) -> DatabaseError | None:
        with open_ledger_and_vote_log(self.machine.folder, self.genesis, self.key.key) as disk:
            port = Port(self.name, self.wires, self.machine, self._on_send)
            replica = ReplicaComponents(
                ReplicaIdentity(
                    self.name, self.key.seed, self._sign, self.wall_ms, SoftwareVersionInfo("simulated", NEWEST)
                ),
                self.genesis,
                disk,
                port,
                Mempool(self.mempool_max),
                self.blocks_behind_max,
                history_days=self.history_days,
            )
            port.set_peers(replica.peers())
            self.checks.on_boot(self.name, replica)
            replica.chain.listen(lambda committed: self.checks.on_commit(self.name, committed, disk.ledger.epochs))
            self.wires.costs.charge(self.name, replica)
            self.on_boot(replica, port)
            self.replica = replica
            async with port.run(), trio.open_nursery() as nursery:
                self._nursery = nursery
                replica.start(nursery, lambda: self.world.random.randbytes(START_NUMBER_BYTES))
                await replica.restart.requested.wait()
                self.world.note(self.name, "begins again")
                self.world.seen["begun again"] += 1
                self.world.seen["states fetched"] += incoming_snapshot_folder(self.ledger).exists()
                nursery.cancel_scope.cancel()
            return replica.restart.damage

    def _on_send(self, channel: str, message: bytes) -> None:
        self.checks.on_send(self.name, channel, message, is_on_disk=not self.machine.has_unsynced_promises)

    def _sign(self, not_after_s: int, method: str, arguments: Value) -> tuple[bytes, bytes]:
        key = service(self.name)
        nonce = self.world.random.randbytes(16)
        body = encode_body(self.genesis.chain_id, nonce, not_after_s, self.name, [key.key], method, arguments)
        return body, encode_envelope(body, [sign_body(body, key.seed)])

    async def ask[T](self, work: Callable[[ReplicaComponents], Awaitable[T]]) -> T:
        """Let the node do something for a client.

        Raises:
            NodeGoneError: it is down, or dies before it has answered.
        """
        replica = self.replica
        nursery = self._nursery
        ended = self._ended
        if replica is None or nursery is None or not self.machine.is_on or nursery.cancel_scope.cancel_called:
            raise NodeGoneError
        answers: list[T] = []

        async def answer() -> None:
            speaker.set(self.name)
            answers.append(await work(replica))
            ended_or_answered.set()

        ended_or_answered = trio.Event()
        nursery.start_soon(answer)
        async with trio.open_nursery() as waiting:

            async def await_end() -> None:
                await ended.wait()
                ended_or_answered.set()

            waiting.start_soon(await_end)
            await ended_or_answered.wait()
            waiting.cancel_scope.cancel()
        if not answers:
            raise NodeGoneError
        return answers[0]


def _leaves(group: BaseExceptionGroup[BaseException]) -> list[DatabaseError]:
    found: list[DatabaseError] = []
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            found += _leaves(error)
        else:
            assert isinstance(error, DatabaseError)
            found.append(error)
    return found
