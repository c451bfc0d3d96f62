"""What must hold at every moment of a simulation, whatever the faults and the protocol: looked at as hosts act.

What a protocol's own messages must keep to is the business of its :class:`Promises`.
"""

from collections import Counter
from collections.abc import Callable
from typing import Protocol

from consensus.engine import CatchUp, Effect, Event, Halt, PeerFault, ReportEquivocation, ViewEntered
from tests.simulation.virtual_blocks import SET, block_result
from tests.simulation.virtual_disk import StoredBlock
from tests.simulation.virtual_host import Host
from tests.simulation.virtual_world import SECOND, World

SENDS_PER_SECOND_MAX = 1_000


class ViolationError(AssertionError):
    """A property of agreement does not hold."""


class Promises(Protocol):
    """What must hold of the words of an honest host under one protocol; raises :class:`ViolationError`."""

    def on_start(self, host: Host) -> None:
        """An engine has started."""

    def on_step(self, host: Host, event: Event | None, effects: tuple[Effect, ...]) -> None:
        """An engine has dealt with an event; with None it has started."""

    def on_send(self, host: Host, data: bytes) -> None:
        """A message leaves the host."""

    def excuse(self, name: str) -> None:
        """The vote log of this host is not what it was: its earlier words bind its later ones no more."""


class Checks:
    """Watches the honest hosts, raises :class:`ViolationError`, and counts what a schedule has seen.

    Attributes:
        acknowledged: height of every transaction that was committed anywhere.
        goal: the height that all have to reach; the world is over when they have.
    """

    def __init__(
        self,
        world: World,
        names: tuple[str, ...],
        honest: frozenset[str],
        promises: Callable[[Checks], Promises],
    ) -> None:
        self.seen: Counter[str] = Counter()
        self.on_first_commit: Callable[[Host], None] = lambda _: None
        self.acknowledged: dict[bytes, int] = {}
        self.halts: dict[str, list[Effect]] = {name: [] for name in names}
        self.sent: Counter[tuple[str, int]] = Counter()
        self.world = world
        self.honest = honest
        self._promises = promises(self)
        self._forgetful: set[str] = set()
        self._agreed: dict[int, tuple[bytes, bytes]] = {}
        self._first_view: dict[int, int] = {}
        self._entered: dict[str, tuple[int, int]] = dict.fromkeys(names, (0, 0))
        self._height: dict[str, int] = dict.fromkeys(names, 0)
        self._goal: tuple[int, frozenset[bytes]] | None = None

    def excuse(self, name: str) -> None:
        """Expect no votes any more of a replica whose vote log was tampered with; it still has to follow."""
        self._forgetful.add(name)
        self._height[name] = 0
        self._promises.excuse(name)

    def set_back(self, name: str) -> None:
        """Expect that a replica has lost its ledger."""
        self._height[name] = 0

    def aim(self, goal: int, owed: frozenset[bytes]) -> None:
        """Let the world be over once every honest host has come so far and everything owed is committed."""
        self._goal = goal, owed
        self._look_whether_over()

    def on_step(self, host: Host, event: Event | None, effects: tuple[Effect, ...]) -> None:
        """No honest replica is blamed or halted."""
        if host.name not in self.honest:
            return
        for effect in effects:
            match effect:
                case PeerFault(member, reason):
                    self.demand(member not in self.honest, f"{host.name} blames honest {member}: {reason}")
                    self.seen["faults"] += 1
                case Halt(reason):
                    excused = host.disk.log_height > 0 or host.name in self._forgetful
                    self.demand(excused, f"{host.name} halts: {reason}")
                    self.world.note(host.name, f"halts: {reason}")
                    self.halts[host.name].append(effect)
                case ReportEquivocation(member):
                    # Who was set back may contradict what it said before.
                    is_just = member not in self.honest or member in self._forgetful
                    self.demand(is_just, f"{host.name} accuses honest {member}")
                    self.seen["accusations"] += 1
                case ViewEntered(view, primary):
                    self._note_view(host, view, primary)
                case CatchUp(height):
                    self.world.note(host.name, f"catches up to {height}")
                    self.seen["catch-ups"] += 1
                case _:
                    pass
        self._promises.on_step(host, event, effects)

    def on_send(self, host: Host, data: bytes) -> None:
        """Nobody talks without end, or against its word."""
        if host.name in self.honest:
            second = (host.name, self.world.now_us // SECOND)
            self.sent[second] += 1
            self.demand(self.sent[second] <= SENDS_PER_SECOND_MAX, f"{host.name} sends without end")
            self._promises.on_send(host, data)

    def on_commit(self, host: Host, block: StoredBlock) -> None:
        """One block and one result at each height, proved by a real quorum, on its parent, each transaction once."""
        header = block.header
        certificate = block.certificate
        digest = header.digest()
        self.world.note(host.name, f"commits {header.height} {digest.hex()[:8]}")
        if host.name not in self.honest:
            return
        parent = host.disk.ledger[header.height - 1]
        assert certificate is not None
        if header.height not in self._agreed:
            self.on_first_commit(host)
        agreed = self._agreed.setdefault(header.height, (digest, block.result))
        self._first_view[header.height] = min(certificate.view, self._first_view.get(header.height, certificate.view))
        self.demand(agreed == (digest, block.result), f"{host.name} commits another block at {header.height}")
        self.demand(header.parent == parent.header.digest(), f"{host.name} commits on another parent")
        self.demand(header.parent_result == parent.result, f"{host.name} commits on another parent's result")
        true = block_result(parent.result, digest, block.validators)
        self.demand(block.result == true, f"{host.name} commits a false result")
        named = (certificate.height, certificate.digest, certificate.result) == (header.height, digest, block.result)
        self.demand(named, f"{host.name} commits with a certificate of something else")
        proved = host.manners.is_certified(certificate, parent.validators)
        self.demand(proved, f"{host.name} commits without a quorum")
        for transaction in block.transactions:
            height = self.acknowledged.setdefault(transaction, header.height)
            self.demand(height == header.height, f"{host.name} commits a transaction twice")
        self._height[host.name] = header.height
        self._look_whether_over()

    def on_start(self, host: Host) -> None:
        """What was committed in an earlier life still stands."""
        if host.name in self.honest:
            self.demand(len(host.disk.ledger) > self._height[host.name], f"{host.name} lost committed blocks")
            self._promises.on_start(host)

    def on_crash(self, host: Host, *, writes_lost: bool) -> None:
        self.world.note(host.name, "is down")
        self.seen["crashes"] += 1
        self.seen["unsynced writes lost"] += writes_lost

    def check_ledgers(self, hosts: list[Host]) -> None:
        """At the end, whatever anyone was told to be committed stands with everyone."""
        for host in hosts:
            held = {body: block.header.height for block in host.disk.ledger for body in block.transactions}
            for height, agreed in self._agreed.items():
                if height < len(host.disk.ledger):
                    block = host.disk.ledger[height]
                    self.demand((block.header.digest(), block.result) == agreed, f"{host.name} differs at {height}")
            for transaction, height in self.acknowledged.items():
                if height < len(host.disk.ledger):
                    self.demand(held.get(transaction) == height, f"{host.name} lost an acknowledged transaction")

    def committed_before(self, height: int, view: int) -> bytes | None:
        """Return the digest of the block that was committed at a height in an earlier view than this, if any was."""
        return self._agreed[height][0] if self._first_view.get(height, view) < view else None

    def demand(self, holds: bool, what: str) -> None:
        """State a property.

        Raises:
            ViolationError: it does not hold.
        """
        if not holds:
            self.world.note("check", what)
            raise ViolationError(f"at {self.world.now_us} us: {what}")

    def _note_view(self, host: Host, view: int, primary: str) -> None:
        self.world.note(host.name, f"enters view {view} of {primary} at {len(host.disk.ledger) - 1}")
        place = host.validators.epoch, view
        if view > 0 and place > self._entered[host.name]:
            self.seen["views changed"] += 1
        self._entered[host.name] = max(place, self._entered[host.name])

    def _look_whether_over(self) -> None:
        if self._goal is not None:
            goal, owed = self._goal
            arrived = all(self._height[name] >= goal for name in self.honest)
            self.world.is_over = arrived and owed <= self.acknowledged.keys()


def is_membership(transaction: bytes) -> bool:
    """Tell whether a transaction is about who validates."""
    return transaction.startswith(SET)
