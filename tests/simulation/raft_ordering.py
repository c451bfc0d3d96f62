"""Raft as the simulator sees it: nobody lies, and nobody loses its vote log."""

from caretrace.protocol.block import EngineName, ValidatorSet, VoteType
from consensus.engine import Signer
from consensus.raft.replica import RaftReplica
from consensus.raft.state import MESSAGE
from consensus.votes import Proposal, Vote
from tests.simulation.ledger_checks import Checks
from tests.simulation.ordering import Liar
from tests.simulation.raft_promises import RaftPromises
from tests.simulation.virtual_host import Host
from tests.simulation.virtual_network import Letter

COUNTS = (3, 4, 3, 5, 3, 7, 3, 4, 3, 5, 3, 6)


class RaftOrdering:
    """See :class:`tests.simulation.ordering.Ordering`."""

    engine: EngineName = "raft"
    tricks: tuple[str, ...] = ()

    def count_of(self, seed: int) -> int:
        return COUNTS[seed % len(COUNTS)]

    def faults_tolerated(self, _: int) -> int:
        return 0

    def make(
        self,
        name: str,
        chain_id: bytes,
        validators: ValidatorSet,
        handover_height: int,
        signer: Signer,
        _: int,
    ) -> RaftReplica:
        return RaftReplica(name, chain_id, validators, signer, handover_height=handover_height)

    def promises(self, checks: Checks) -> RaftPromises:
        return RaftPromises(checks)

    def corrupt(self, host: Host, _names: tuple[str, ...], _signer: Signer, _tricks: frozenset[str]) -> Liar:
        raise AssertionError(f"nobody lies under Raft, {host.name} neither")

    def round_of(self, letter: Letter) -> tuple[int, ...] | None:
        message = MESSAGE.decode(letter[1]) if letter[0] == "engine" else None
        if isinstance(message, Proposal):
            return message.header.height, message.view, VoteType.PROPOSAL
        return (message.height, message.view, message.kind) if isinstance(message, Vote) else None


RAFT = RaftOrdering()
