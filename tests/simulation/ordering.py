"""What the simulator has to know of a protocol, so that one simulator serves each engine."""

from collections import Counter
from typing import Protocol

from caretrace.protocol.block import EngineName, ValidatorSet
from consensus.engine import Engine, Signer
from tests.simulation.ledger_checks import Checks, Promises
from tests.simulation.virtual_host import Host
from tests.simulation.virtual_network import Letter


class Ordering(Protocol):
    """One protocol: its engines, what they must keep to, and who lies in it.

    Attributes:
        engine: its name in validator sets.
        tricks: what its liars can do; a schedule draws some. Without any there are no liars.
    """

    engine: EngineName
    tricks: tuple[str, ...]

    def count_of(self, seed: int) -> int | None:
        """Return how many validate in the schedule of a seed; None leaves it to the plan."""

    def faults_tolerated(self, count: int) -> int:
        """Return how many of ``count`` may lie, or come back without their vote log."""

    def make(
        self,
        name: str,
        chain_id: bytes,
        validators: ValidatorSet,
        handover_height: int,
        signer: Signer,
        rotation_blocks: int,
    ) -> Engine:
        """Make the engine of an epoch."""

    def promises(self, checks: Checks) -> Promises:
        """Make what watches the words of honest hosts."""

    def corrupt(self, host: Host, names: tuple[str, ...], signer: Signer, tricks: frozenset[str]) -> Liar:
        """Make a host lie from now on."""

    def round_of(self, letter: Letter) -> tuple[int, ...] | None:
        """Return which round of votes a letter is of, by height, view and step; None if it is no vote."""


class Liar(Protocol):
    """Who lies."""

    @property
    def seen(self) -> Counter[str]:
        """Count what it did."""
