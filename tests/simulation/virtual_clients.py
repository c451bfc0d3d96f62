"""Clients that send transactions to every node, again what is not committed yet, and rest at times."""

from tests.simulation.fault_schedule import FaultSchedule
from tests.simulation.ledger_checks import Checks
from tests.simulation.schedule_plan import Plan
from tests.simulation.virtual_blocks import set_transaction
from tests.simulation.virtual_host import Host
from tests.simulation.virtual_world import MS, World

WAITING_MAX = 6
AGAIN_MS = 200


class Clients:
    """All clients of a cluster."""

    def __init__(self, world: World, hosts: list[Host], checks: Checks, faults: FaultSchedule, plan: Plan) -> None:
        self._world = world
        self._hosts = hosts
        self._checks = checks
        self._faults = faults
        self._plan = plan
        self._submitted = 0
        self._sets_submitted = 0
        self._waiting: list[bytes] = []

    def owed(self) -> frozenset[bytes]:
        """Return what was handed in and not committed; all of it has to be."""
        return frozenset(self._waiting)

    def begin(self) -> None:
        """Begin to hand transactions in."""
        self._submit()
        self._submit_again()

    def _submit(self) -> None:
        """Hand one more transaction in, unless too many wait."""
        world = self._world
        world.after(world.between(5, 2 * self._plan.submit_ms) * MS, self._submit)
        if not self._faults.idle and len(self._waiting) < WAITING_MAX:
            self._submitted += 1
            self._offer(b"tx%d" % self._submitted)

    def _submit_again(self) -> None:
        """Hand in again what is not committed yet, and what the members want by now."""
        self._world.after(AGAIN_MS * MS, self._submit_again)
        if self._faults.idle:
            return
        acknowledged = self._checks.acknowledged
        waiting = [transaction for transaction in self._waiting if transaction not in acknowledged]
        self._waiting = []
        while self._sets_submitted < self._faults.wanted_sets:
            self._sets_submitted += 1
            waiting.append(set_transaction(self._plan.sets[self._sets_submitted]) + b" " * self._sets_submitted)
        for transaction in waiting:
            self._offer(transaction)

    def _offer(self, transaction: bytes) -> None:
        self._waiting.append(transaction)
        for host in self._hosts:
            if host.name not in self._plan.untold:
                host.offer(transaction)
