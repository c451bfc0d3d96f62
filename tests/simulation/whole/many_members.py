"""A simulated network of whole nodes with any number of validators and observers, and a record of what they send."""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path

import trio

from caretrace.protocol import genesis
from caretrace.protocol.block import EngineName
from caretrace.protocol.codec import Value
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.transaction import Transaction, decode_transaction, encode_body, encode_envelope, sign_body
from caretrace.protocol.versions import RELEASED
from node.ledger.replication.chain import NewlyCommittedBlock
from node.ledger.replication.wire import NEXT_BLOCKS_SERVICE, NEXT_HEIGHT_SERVICE
from node.runtime.replica import ReplicaComponents
from tests.simulation.whole.chain_checks import Checks
from tests.simulation.whole.disks import laid_under
from tests.simulation.whole.member import Member
from tests.simulation.whole.port import Port
from tests.simulation.whole.signed_calls import remembered_signatures
from tests.simulation.whole.steady_trio import run_steadily
from tests.simulation.whole.whole_network import memory_folder, node_logs
from tests.simulation.whole.wires import Weather, Wires
from tests.simulation.whole.world import World
from tests.support.small_ledger import Actor, of_member, service

STARTED_S = 1.5
PATIENCE_S = 30.0


class _ChecksOfBlocks(Checks):
    """Checks blocks only. The checks of votes know PBFT alone, and would decode each copy of a message."""

    def on_send(self, name: str, channel: str, data: bytes, *, is_on_disk: bool) -> None:
        pass


class ManyMembers:
    """Validators ``v00``, ``v01``, ... and observers ``o00``, ``o01``, ...; ``old`` ones act as an earlier release."""

    def __init__(
        self, validators: int, observers: int, engine: EngineName = "pbft", old: Sequence[str] = (), seed: int = 0
    ) -> None:
        self.validators = [f"v{number:02}" for number in range(validators)]
        self.observers = [f"o{number:02}" for number in range(observers)]
        founders = [_founder(name, "observer") for name in self.observers]
        founders += [_founder(name, "validator") for name in self.validators]
        parameters = genesis.Parameters(rotation_blocks=0) if engine == "raft" else genesis.Parameters()
        body = genesis.encode_body("many", parameters, tuple(founders), engine=engine, tree_depth=2, version=RELEASED)
        self.genesis = genesis.check_body(body)
        self.sent: list[tuple[str, str, str, bytes]] = []
        """Sender, receiver, channel and bytes of each message since the network was ready."""
        self.committed_s: dict[bytes, dict[str, float]] = {}
        """When each node committed each transaction."""
        self.proposers: dict[bytes, str] = {}
        self.blocks_behind_max = 200
        self.history_days: dict[str, int] = {}
        self._old = old
        self._seed = seed
        self._numbers = count()

    def run[T](self, story: Callable[[ManyMembers], Awaitable[T]]) -> T:
        """Start all nodes, and play a story in virtual time."""
        with ExitStack() as stack:
            folder = stack.enter_context(memory_folder())
            stack.enter_context(remembered_signatures())
            return run_steadily(self._seed, partial(self._main, story, folder, stack))

    async def _main[T](self, story: Callable[[ManyMembers], Awaitable[T]], folder: Path, stack: ExitStack) -> T:
        names = (*self.observers, *self.validators)
        self.world = world = World(self._seed)
        stack.enter_context(node_logs(world, traced=False))
        self.checks = _ChecksOfBlocks(world, self.genesis)
        self.wires = Wires(world, names, Weather())
        self.wires.on_blame = self.checks.on_blame
        stack.enter_context(self.wires.costs.holding_tasks())
        self.members = {
            name: Member(name, self.genesis, folder / name, world, self.wires, self.checks) for name in names
        }
        stack.enter_context(laid_under([member.machine for member in self.members.values()]))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.run)
            for name, member in self.members.items():
                member.mempool_max = 20_000
                member.blocks_behind_max = self.blocks_behind_max
                member.history_days = self.history_days.get(name, 0)
                member.on_boot = partial(self._on_boot, name)
                member.start()
                nursery.start_soon(member.run)
            await trio.sleep(STARTED_S)
            self.wires.on_sent = lambda *message: self.sent.append(message)
            result = await story(self)
            nursery.cancel_scope.cancel()
        return result

    def _on_boot(self, name: str, replica: ReplicaComponents, port: Port) -> None:
        replica.chain.listen(partial(self._on_commit, name))
        if name in self._old:
            del port._services[NEXT_BLOCKS_SERVICE], port._services[NEXT_HEIGHT_SERVICE]
            replica.following.run = trio.sleep_forever

    def _on_commit(self, name: str, committed: NewlyCommittedBlock) -> None:
        for transaction in committed.transactions:
            self.committed_s.setdefault(transaction.id, {})[name] = trio.current_time()
            self.proposers[transaction.id] = committed.header.proposer

    def replica(self, name: str) -> ReplicaComponents:
        replica = self.members[name].replica
        assert replica is not None, f"{name} is down"
        return replica

    def signed(self, method: str, arguments: Value, payer: str, *signers: Actor) -> Transaction:
        """Sign a call with a nonce of its own."""
        nonce = next(self._numbers).to_bytes(16, "big")
        not_after_s = self.world.wall_ms() // 1000 + 600
        keys = [signer.key for signer in signers]
        body = encode_body(self.genesis.chain_id, nonce, not_after_s, payer, keys, method, arguments)
        return decode_transaction(encode_envelope(body, [sign_body(body, signer.seed) for signer in signers]))

    def registration(self, payer: str) -> Transaction:
        """Return the registration of a new patient."""
        patient = Actor(f"patient {next(self._numbers)}")
        call = RegisterPatient(patient.sealing_key)
        return self.signed("identity.register_patient", call, payer, patient, service(payer))

    async def submit(self, name: str, *transactions: Transaction) -> None:
        """Hand transactions in at a node, which must accept them."""
        envelopes = [transaction.envelope for transaction in transactions]
        answers = await self.members[name].ask(lambda replica: replica.intake.submit(envelopes))
        assert answers == [transaction.id for transaction in transactions]

    async def everywhere(self, transaction: Transaction) -> dict[str, float]:
        """Wait until all running nodes have a transaction. Return how long after the first node each committed it."""
        running = {name for name, member in self.members.items() if member.machine.is_on}
        with trio.fail_after(PATIENCE_S):
            while not running <= self.committed_s.get(transaction.id, {}).keys():  # noqa: ASYNC110 - virtual time
                await trio.sleep(0.05)
        times = self.committed_s[transaction.id]
        return {name: at_s - min(times.values()) for name, at_s in times.items()}

    async def order(self, name: str) -> dict[str, float]:
        """Register a patient at a node, and return the delays of ``everywhere``."""
        transaction = self.registration(name)
        await self.submit(name, transaction)
        return await self.everywhere(transaction)

    def copies(self, transaction: Transaction) -> Counter[str]:
        """Count how often each node has sent a transaction, in any message, request, answer or gossip."""
        return Counter(sender for sender, _, _, data in self.sent if transaction.envelope in data)


def _founder(name: str, role: str) -> genesis.Member:
    return genesis.Member(
        name=name,
        organisation_key=of_member(name, "organisation").key,
        node_key=of_member(name, "node").key,
        service_key=service(name).key,
        encryption_key=of_member(name, "encryption").sealing_key,
        addresses=(),
        roles=(role,),
    )
