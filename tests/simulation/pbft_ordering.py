"""PBFT as the simulator sees it."""

from collections.abc import Callable

from caretrace.protocol.block import EngineName, ValidatorSet, faults_tolerated
from consensus.engine import Signer
from consensus.pbft.replica import PbftReplica
from tests.simulation.ledger_checks import Checks
from tests.simulation.pbft_adversary import TRICKS, Adversary, round_of
from tests.simulation.pbft_promises import PbftPromises
from tests.simulation.virtual_host import Host
from tests.simulation.virtual_network import Letter


class PbftOrdering:
    """See :class:`tests.simulation.ordering.Ordering`."""

    engine: EngineName = "pbft"
    tricks: tuple[str, ...] = TRICKS

    def __init__(self, make: Callable[..., PbftReplica] = PbftReplica) -> None:
        self._make = make

    def count_of(self, _: int) -> None:
        return None

    def faults_tolerated(self, count: int) -> int:
        return faults_tolerated(count)

    def make(
        self,
        name: str,
        chain_id: bytes,
        validators: ValidatorSet,
        handover_height: int,
        signer: Signer,
        rotation_blocks: int,
    ) -> PbftReplica:
        place = {"rotation_blocks": rotation_blocks, "handover_height": handover_height}
        return self._make(name, chain_id, validators, signer, **place)

    def promises(self, checks: Checks) -> PbftPromises:
        return PbftPromises(checks)

    def corrupt(self, host: Host, names: tuple[str, ...], signer: Signer, tricks: frozenset[str]) -> Adversary:
        return Adversary(host, names, signer, tricks)

    def round_of(self, letter: Letter) -> tuple[int, ...] | None:
        return round_of(letter)


PBFT = PbftOrdering()
