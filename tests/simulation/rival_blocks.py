"""Two blocks of one height: one that a single replica knows to be prepared, and a later one that another has committed.

Chance seldom brings this about, and only then does it matter which of the certificates a new view follows.
"""

from caretrace.protocol.block import VoteType
from tests.simulation.ordering import Ordering
from tests.simulation.virtual_host import Host
from tests.simulation.virtual_network import Letter, Link, Network
from tests.simulation.virtual_world import MS, World


class Rivalry:
    """Loses votes at one height, by the views that vote there: in the first, in the second, and not in later ones."""

    def __init__(self, world: World, network: Network, ordering: Ordering, rivals: tuple[str, str]) -> None:
        self._world = world
        self._network = network
        self._ordering = ordering
        self._keeper, self._committer = rivals
        self._height = 0
        self._views: list[int] = []

    def begin(self) -> None:
        """Take the height after the next that is voted about."""
        self._network.is_lost = self._is_lost

    def on_first_commit(self, host: Host) -> None:
        """Let the others go on without who has committed, and with who knows the earlier block."""
        is_second = host.disk.head.header.height == self._height and len(self._views) == 2
        if is_second and host.name == self._committer:
            self._network.cut -= self._links(self._keeper)
            self._isolate(self._committer)

    def _is_lost(self, receiver: str, letter: Letter) -> bool:
        place = self._ordering.round_of(letter)
        if place is None:
            return False
        height, view, kind = place
        self._height = self._height or height + 1
        if height != self._height:
            return False
        if view not in self._views:
            self._views.append(view)
            if len(self._views) == 1:
                self._world.after(self._world.between(100, 400) * MS, self._isolate, self._keeper)
        if view == self._views[0]:
            return kind == VoteType.COMMIT or receiver != self._keeper
        if view == self._views[1]:
            return receiver != self._committer if kind == VoteType.COMMIT else receiver == self._keeper
        return False

    def _isolate(self, name: str) -> None:
        # Once the faults are over nothing is lost any more.
        if self._network.is_lost is not None:
            self._world.note("schedule", f"cuts {name} off")
            self._network.cut |= self._links(name)

    def _links(self, name: str) -> set[Link]:
        others = self._network.receivers.keys() - {name}
        return {(name, other) for other in others} | {(other, name) for other in others}
