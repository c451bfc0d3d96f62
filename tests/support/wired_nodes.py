"""Whole nodes in this process, but for their HTTP: real ledgers, vote logs, engines and connections on loopback.

They are wired as ``node.runtime`` wires them, with a clock of the test's own for each.
"""

import secrets
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import trio

from caretrace.protocol.block import EngineName
from caretrace.protocol.codec import Value
from caretrace.protocol.epochs import ReopenedLink
from caretrace.protocol.genesis import Genesis, Member, Parameters, check_body
from caretrace.protocol.genesis import encode_body as encode_genesis_body
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.signatures import public_key_of
from caretrace.protocol.transaction import Transaction, decode_transaction, encode_body, encode_envelope, sign_body
from caretrace.protocol.versions import NEWEST, RELEASED
from consensus.engine import Engine
from node.ledger.contracts.entries import PEOPLE
from node.ledger.mempool import Mempool
from node.ledger.network.host import PeerNetwork
from node.ledger.replication.peer_info import SoftwareVersionInfo
from node.runtime.ledger import LedgerAndVoteLog, install_fetched_snapshot, open_ledger, open_vote_log
from node.runtime.replica import ReplicaComponents, ReplicaIdentity, other_members
from storage.vote_log import VoteLog, VoteLogAheadError, VoteLogError
from tests.support.chain import NAMES
from tests.support.libp2p_members import free_port, until
from tests.support.small_ledger import Actor, of_member, service


def make_genesis(
    parameters: Parameters | None = None, engine: EngineName = "pbft", *, tree_depth: int = 4, version: int = RELEASED
) -> Genesis:
    """Four members on loopback, each on a port that is free now."""
    members = tuple(
        Member(
            name=name,
            organisation_key=of_member(name, "organisation").key,
            node_key=of_member(name, "node").key,
            service_key=service(name).key,
            encryption_key=of_member(name, "encryption").sealing_key,
            addresses=(f"/ip4/127.0.0.1/tcp/{free_port()}",),
            roles=("validator",),
        )
        for name in NAMES
    )
    body = encode_genesis_body(
        "testnet", parameters or Parameters(), members, engine=engine, tree_depth=tree_depth, version=version
    )
    return check_body(body)


def registration(
    genesis: Genesis, number: int, *, payer: str = "north", lifetime_s: int = 300, nonce: bytes | None = None
) -> Transaction:
    """A new patient's registration; patients are numbered."""
    patient = Actor(f"patient {number}")
    body = encode_body(
        genesis.chain_id,
        nonce or secrets.token_bytes(16),
        int(time.time()) + lifetime_s,
        payer,
        [patient.key, service(payer).key],
        "identity.register_patient",
        RegisterPatient(patient.sealing_key),
    )
    return decode_transaction(
        encode_envelope(body, [sign_body(body, patient.seed), sign_body(body, service(payer).seed)])
    )


def is_registered(node: WiredNode, number: int) -> bool:
    return PEOPLE.get(node.chain.ledger.state, Actor(f"patient {number}").key) is not None


@dataclass
class WiredNode(ReplicaComponents):
    """The node of one member, which runs once; its folder outlives it, so that it can be made again."""

    name: str
    genesis: Genesis
    folder: Path
    clock_ms: int = 0
    """How far the node's clock is ahead of this machine's."""
    mempool_max: int = 1000
    blocks_behind_max: int = 200
    history_days: int = 0
    listen: tuple[str, ...] = ()
    """Where a member listens that genesis does not name."""
    node_key: str = "node"
    """Which of the member's node keys it holds."""
    home_recovery: ReopenedLink | None = None
    """What lies in the member's home."""
    halted_log: VoteLogError | None = None
    """Why its vote log cannot be used."""
    has_started: bool = False
    is_closed: bool = False

    def __post_init__(self) -> None:
        genesis = self.genesis
        name = self.name
        founder = genesis.member(name)
        self.folder.mkdir(exist_ok=True)
        install_fetched_snapshot(self.folder, genesis)
        self.ledger = open_ledger(self.folder, genesis)
        self.vote_log: VoteLog | None = None
        try:
            self.vote_log = open_vote_log(self.folder, self.ledger, genesis, public_key_of(self.node_seed))
        except VoteLogError as error:
            self.halted_log = error
        log_height = self.halted_log.height if isinstance(self.halted_log, VoteLogAheadError) else 0
        listen = founder.addresses if founder else self.listen
        super().__init__(
            ReplicaIdentity(name, self.node_seed, self.sign, self.wall_ms, SoftwareVersionInfo("simulated", NEWEST)),
            genesis,
            LedgerAndVoteLog(self.ledger, self.vote_log, log_height),
            PeerNetwork(name, self.node_seed, listen, other_members(self.ledger.state, name)),
            Mempool(self.mempool_max),
            self.blocks_behind_max,
            self.home_recovery,
            self.history_days,
        )

    @property
    def engine(self) -> Engine:
        """That of the epoch in force."""
        return self.driver.engine

    @property
    def node_seed(self) -> bytes:
        return of_member(self.name, self.node_key).seed

    def sign(self, not_after_s: int, method: str, arguments: Value) -> tuple[bytes, bytes]:
        """Sign a call with the member's service key."""
        key = service(self.name)
        nonce = secrets.token_bytes(16)
        body = encode_body(self.genesis.chain_id, nonce, not_after_s, self.name, [key.key], method, arguments)
        return body, encode_envelope(body, [sign_body(body, key.seed)])

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000 + self.clock_ms

    @property
    def height(self) -> int:
        return self.chain.head.header.height

    @property
    def may_vote(self) -> bool:
        return self.has_started and self.engine.may_vote

    def counted(self, name: str) -> int:
        """One of its own counters."""
        value = self.metrics.registry.get_sample_value(f"caretrace_{name}_total")
        assert value is not None, name
        return int(value)

    async def submit(self, *transactions: Transaction) -> list[str]:
        """Hand in what a client would; the codes of the refusals, empty where it was taken."""
        answers = await self.intake.submit([transaction.envelope for transaction in transactions])
        return ["" if isinstance(answer, bytes) else answer.code for answer in answers]

    def _start_number(self) -> bytes:
        self.has_started = True
        return secrets.token_bytes(16)

    def close(self) -> None:
        """Close what lies on disk, once; a node that runs is to be stopped first."""
        if not self.is_closed and self.vote_log is not None:
            self.vote_log.close()
        self.ledger.close()
        self.is_closed = True

    @asynccontextmanager
    async def run(self) -> AsyncIterator[None]:
        """Run it; when the context ends it is gone at once, as if killed."""
        async with self.network.run(), trio.open_nursery() as nursery:
            self.start(nursery, self._start_number)
            try:
                await until(lambda: self.has_started)
                yield
            finally:
                nursery.cancel_scope.cancel()


@asynccontextmanager
async def running(*nodes: WiredNode) -> AsyncIterator[None]:
    """Run nodes until all of them may vote, and then as long as the context lasts."""
    async with AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(node.run())
        await until(lambda: all(node.may_vote for node in nodes))
        yield


@asynccontextmanager
async def killed_in_the_end(node: WiredNode) -> AsyncIterator[trio.CancelScope]:
    """Run one node in a scope of its own: cancelling it kills the node while the others go on."""
    async with trio.open_nursery() as nursery:
        scope = trio.CancelScope()

        async def live() -> None:
            with scope:
                async with node.run():
                    await trio.sleep_forever()

        nursery.start_soon(live)
        try:
            yield scope
        finally:
            scope.cancel()


def make_nodes(folder: Path, genesis: Genesis, names: Sequence[str] = NAMES) -> list[WiredNode]:
    return [WiredNode(name, genesis, folder / name) for name in names]


def are_level(nodes: Sequence[WiredNode], height: int = 0) -> bool:
    """Whether all stand on one block, at this height at least."""
    heads = {(node.chain.head.digest, node.chain.head.result_digest) for node in nodes}
    return len(heads) == 1 and nodes[0].height >= height
