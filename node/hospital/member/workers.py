"""Runs the work that follows the ledger: wakes it, retries it, and finds what a node has missed.

A node misses blocks' work when it is killed, starts from a snapshot, or adopts another member's data. It sees blocks
twice when an older ledger is restored. So each follower says how it finds its open work, and can repeat any of it.
"""

import logging
import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator, Sequence
from typing import ClassVar, Generic, NamedTuple, TypeVar

import trio
from typing_extensions import override

from caretrace.protocol.block import OUTCOME, Event, Header
from caretrace.protocol.transaction import Transaction
from node.hospital.member.context import MemberContext
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError, VaultFullError, VaultUnreachableError

CURRENT_EVERY_S = 1.0
DAMAGE_RETRY_S = 60.0

Key = TypeVar("Key", bound=Hashable)

log = logging.getLogger("caretrace.custody")


class CommittedBlock(NamedTuple):
    """A block that has just been committed, with the encoded outcome of each transaction."""

    header: Header
    transactions: Sequence[Transaction]
    outcomes: Sequence[bytes]

    def events(self, method_prefix: str) -> Iterator[tuple[Transaction, Event]]:
        """Yield the events of the calls whose method begins like this. Other outcomes are not decoded."""
        for transaction, outcome in zip(self.transactions, self.outcomes, strict=True):
            if transaction.method.name.startswith(method_prefix):
                yield from ((transaction, event) for event in OUTCOME.decode(outcome).events)


class Follower(ABC, Generic[Key]):
    """One kind of background work. A key names one piece of it, such as a patient or a product.

    Attributes:
        name: its label in the metrics.
        retry_s: the pause before unfinished keys are tried again.
        gather_s: the pause before each round, so that the keys of several blocks are done together.
        rescan_s: how often ``keys_due`` is called. Set it if time alone makes work due.
        needs_current_ledger: nothing is done while this node is behind the other members.
        ends_node: an internal error ends the node. Otherwise it is reported, and the follower starts again.
    """

    name: ClassVar[str]
    retry_s: float = 10.0
    gather_s: float = 0.0
    rescan_s: float = math.inf
    needs_current_ledger: ClassVar[bool] = False
    ends_node: ClassVar[bool] = False

    def __init__(self, context: MemberContext) -> None:
        """Do nothing before ``run``."""
        self._context = context
        self.pending: dict[Key, int] = {}
        """The unfinished keys, oldest first, each with the time in milliseconds at which this run learned of it."""
        self._fresh: set[Key] = set()
        self._damaged: set[Key] = set()
        self._is_starting = False
        self._rescan_at = -math.inf
        self._retry_at = math.inf
        self._wake = trio.Event()

    def keys_in(self, block: CommittedBlock) -> Iterable[Key]:  # noqa: ARG002
        """Return the work that a new block causes. Consensus waits for this: be quick, and raise no error."""
        return ()

    @abstractmethod
    async def keys_due(self) -> Iterable[Key]:
        """Return all work that may be open, from the state and the disk alone.

        The runner calls it at each start, which includes the start from a snapshot, and after an adoption.
        """

    @abstractmethod
    async def work(self, keys: Sequence[Key]) -> Iterable[Key]:
        """Do the work of some keys, and return the unfinished ones. Doing it again must do no harm.

        Raises:
            VaultFullError, VaultUnreachableError: all these keys are tried again.
        """

    def on_block(self, block: CommittedBlock) -> None:
        """Queue the work of a new block."""
        self.want(*self.keys_in(block))

    def want(self, *keys: Key) -> None:
        """Queue keys. A key that is being worked on now gets another turn."""
        if keys:
            now_ms = self._context.wall_ms()
            for key in keys:
                self.pending.setdefault(key, now_ms)
            self._fresh.update(keys)
            self._wake.set()

    def rescan(self) -> None:
        """Have ``keys_due`` called again at once."""
        self._rescan_at = -math.inf
        self._wake.set()

    def pending_count(self) -> int:
        """Count the unfinished keys. The first ``keys_due`` of a run counts as one, until it has answered."""
        return len(self.pending) + self._is_starting

    def delay_s(self) -> float:
        """Return how long the oldest unfinished key has waited."""
        now_ms = self._context.wall_ms()
        return max(now_ms - next(iter(self.pending.values()), now_ms), 0) / 1000

    async def run(self) -> None:
        """Work until cancelled. After an error, a second call continues with all unfinished keys."""
        self._retry_at = -math.inf
        self._is_starting = True
        self.rescan()
        while True:
            with trio.move_on_at(min(self._retry_at, self._rescan_at)):
                await self._wake.wait()
            await trio.sleep(self.gather_s)
            while self.needs_current_ledger and not self._context.is_current():  # noqa: ASYNC110
                await trio.sleep(CURRENT_EVERY_S)
            self._wake = trio.Event()
            try:
                await self.step(retries=trio.current_time() >= self._retry_at)
            except* (VaultFullError, VaultUnreachableError) as errors:
                # The node's status names the disk.
                log.debug("%s is interrupted, and continues in %g s: %s", self.name, self.retry_s, errors.exceptions)
                await trio.sleep(self.retry_s)
            except* (RowDamagedError, DataKeyDamagedError) as errors:
                log.error("%s cannot find its work; see caretrace health: %s", self.name, errors.exceptions)
                await trio.sleep(DAMAGE_RETRY_S)

    async def step(self, *, retries: bool = True) -> None:
        """Do one round: call ``keys_due`` if it is time, and work on the new keys. With ``retries``, on all keys."""
        try:
            if trio.current_time() >= self._rescan_at:
                await self._scan()
            keys = [key for key in self.pending if retries or key in self._fresh]
            self._fresh = set()
            unfinished = await self._work_around_damage(keys) if keys else set()
        except BaseException:
            self._retry_at = -math.inf
            raise
        for key in keys:
            if key not in unfinished:
                del self.pending[key]
                if key in self._fresh:  # New work under the same key, with an age of its own.
                    self.want(key)
        retry_at = trio.current_time() + self.retry_s if unfinished else math.inf
        self._retry_at = retry_at if retries else min(retry_at, self._retry_at)

    async def _work_around_damage(self, keys: Sequence[Key]) -> set[Key]:
        """Return the unfinished keys. A damaged row of the store stops only the keys that need it."""
        try:
            return set(await self.work(keys))
        except* (RowDamagedError, DataKeyDamagedError) as errors:
            if len(keys) == 1 and keys[0] not in self._damaged:
                self._damaged.add(keys[0])
                log.error("%s waits for a damaged row; see caretrace health: %s", self.name, errors.exceptions)
        if len(keys) == 1:
            return {*keys}
        half = len(keys) // 2
        return await self._work_around_damage(keys[:half]) | await self._work_around_damage(keys[half:])

    async def _scan(self) -> None:
        self._rescan_at = trio.current_time() + self.rescan_s
        try:
            self.want(*await self.keys_due())
        except BaseException:
            self._rescan_at = -math.inf
            raise
        self._is_starting = False


class SingleJob(Follower[None]):
    """Work that needs no keys, because ``do`` finds all of it in the state and on the disk."""

    follows_blocks: ClassVar[bool] = True

    @abstractmethod
    async def do(self) -> bool:
        """Do what is due. Return whether it is finished."""

    @override
    def keys_in(self, block: CommittedBlock) -> list[None]:
        """Look after each block, if blocks cause this work."""
        return [None] if self.follows_blocks else []

    @override
    async def keys_due(self) -> list[None]:
        """Always look."""
        return [None]

    @override
    async def work(self, keys: Sequence[None]) -> Sequence[None]:
        """Call ``do``."""
        return () if await self.do() else keys


async def unfinished_of(keys: Iterable[Key], work: Callable[[Key], Awaitable[bool]]) -> list[Key]:
    """Work on all keys at the same time. Return those for which ``work`` returns False."""
    unfinished = []

    async def run(key: Key) -> None:
        if not await work(key):
            unfinished.append(key)

    async with trio.open_nursery() as nursery:
        for key in keys:
            nursery.start_soon(run, key)
    return unfinished
