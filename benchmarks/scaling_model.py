"""The model behind docs/scaling.md: a node's processor time, traffic and disk, from the size and load of its network.

``python -m benchmarks.cluster.measure_scaling`` measures the ``Costs``, checks the model, and writes the page.
"""

import math
from dataclasses import dataclass

# Sizes in bytes, from the encodings in docs/spec, with the framing of a connection.
VOTE = 160
HEADER = 250
RESULT = 180
LEAF = 34
SIGNATURE = 67
CERTIFICATE = 80
"""Without its signatures."""
REQUEST = 60
"""An observer's request and the frame of its answer."""
GOSSIP_ENVELOPE = 190
GOSSIP_COPIES = 4
ANNOUNCEMENTS_PER_S = 2
NEIGHBOURS = 3
WATCHED_PEERS = 32
"""In a large network, a node spends on idle connections what it would on this many, and a little on each other one."""
# Assumed for a country: the primary's pause of 10 ms, and three messages of 10 ms one after the other.
WAIT_S = 0.04


@dataclass(frozen=True, kw_only=True)
class Costs:
    """What one node spends: processor time in seconds, sizes in bytes."""

    check_s: float
    transaction_s: float
    block_s: float
    validator_s: float
    """For each block and each other validator: two votes out, two in, and their signatures."""
    peer_share: float
    """The share of a core for each idle connection."""
    peer_bytes_per_s: float
    further_peer_share: float
    """The same for each idle connection beyond ``WATCHED_PEERS``."""
    further_peer_bytes_per_s: float
    envelope_bytes: float
    transaction_disk_bytes: float
    block_disk_bytes: float
    """Without the signatures of the certificate."""


@dataclass(frozen=True)
class Network:
    """A PBFT network under a steady load. All results are per second."""

    costs: Costs
    validators: int
    observers: int
    transactions: float
    blocks: float

    @property
    def members(self) -> int:
        return self.validators + self.observers

    @property
    def quorum(self) -> int:
        return math.ceil(2 * self.validators / 3)

    def _of_all_peers(self, watched: float, further: float) -> float:
        return watched * min(self.members - 1, WATCHED_PEERS) + further * max(0, self.members - 1 - WATCHED_PEERS)

    @property
    def idle_cpu(self) -> float:
        return self._of_all_peers(self.costs.peer_share, self.costs.further_peer_share)

    @property
    def validator_block_s(self) -> float:
        # A request with its answer counts as half of a validator's four messages.
        requests = NEIGHBOURS * self.observers / self.validators
        return self.costs.block_s + self.costs.validator_s * (self.validators - 1 + requests / 2)

    @property
    def validator_cpu(self) -> float:
        return self.idle_cpu + self.transactions * self.costs.transaction_s + self.blocks * self.validator_block_s

    @property
    def observer_cpu(self) -> float:
        block_s = self.costs.block_s + self.quorum * self.costs.check_s + NEIGHBOURS * self.costs.validator_s / 2
        return self.idle_cpu + self.transactions * self.costs.transaction_s + self.blocks * block_s

    @property
    def disk(self) -> float:
        block = self.costs.block_disk_bytes + self.quorum * SIGNATURE
        return self.transactions * self.costs.transaction_disk_bytes + self.blocks * block

    @property
    def _certified_headers(self) -> float:
        return self.blocks * (HEADER + CERTIFICATE + self.quorum * SIGNATURE)

    @property
    def feed(self) -> float:
        """The blocks of one observer, with its requests."""
        bodies = self.transactions * self.costs.envelope_bytes
        return bodies + self._certified_headers + self.blocks * (RESULT + NEIGHBOURS * REQUEST)

    @property
    def proposals(self) -> float:
        """What the primary sends to the other validators in place of its first vote."""
        each = self.transactions * (self.costs.envelope_bytes + LEAF) + self.blocks * (HEADER + SIGNATURE - VOTE)
        return (self.validators - 1) * each

    @property
    def validator_sends(self) -> float:
        """The votes and feeds of a validator that is not the primary."""
        return self.blocks * 2 * VOTE * (self.validators - 1) + self.feed * self.observers / self.validators

    @property
    def all_send(self) -> float:
        """What all nodes together send about transactions and blocks, without ``background``."""
        forwarded = self.transactions * self.costs.envelope_bytes * (1 - 1 / self.members)
        return forwarded + self.proposals + self.validators * self.validator_sends

    @property
    def background(self) -> float:
        """What each node sends in pings, status and gossiped announcements."""
        announced = (self._certified_headers + self.transactions * LEAF) / self.blocks + GOSSIP_ENVELOPE
        gossip = min(self.blocks, ANNOUNCEMENTS_PER_S) * announced * min(GOSSIP_COPIES, self.members - 2)
        return gossip + self._of_all_peers(self.costs.peer_bytes_per_s, self.costs.further_peer_bytes_per_s)


def country(costs: Costs, validators: int, observers: int, transactions: float) -> Network:
    """Return a network whose primary proposes as soon as the previous block is committed and a transaction is pending.

    Raises:
        ValueError: one core is not enough, however large the blocks are.
    """
    network = Network(costs, validators, observers, transactions, 1)
    free = 1 - network.idle_cpu - transactions * costs.transaction_s
    if free <= 0:
        raise ValueError(f"connections and transactions alone take {1 - free:.0%} of a core")
    round_s = (WAIT_S + network.validator_block_s) / free
    blocks = 1 / (round_s + math.exp(-transactions * round_s) / transactions)
    return Network(costs, validators, observers, transactions, blocks)
