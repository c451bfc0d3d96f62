"""How much of a network's throughput remains when one of its four nodes is dead.

    python -m benchmarks.cluster.measure_degraded --seconds 20 --rounds 3

The same load, as much as it takes, on all four nodes and then, one killed, on the other three; by turns, for a ledger
grows slower as it grows, and other work on the machine comes and goes. It exits 1 where less than 80 % remains.
"""

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from caretrace.client.http import NodeClient
from testnet.bench import LoadState, NodeUsage, _populate, _settle, read_node_counters, run_saturating_load
from testnet.population import BenchPopulation
from tests.support.running_network import RunningNetwork, running_network

SHARE_MIN = 0.8


def main(arguments: list[str]) -> int:
    """Measure both; returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cluster.measure_degraded", description=__doc__)
    parser.add_argument("--seconds", type=float, default=20.0, help="how long each load lasts")
    parser.add_argument("--rounds", type=int, default=3, help="how often both are measured")
    parser.add_argument("--signers", type=int, default=1000, help="patients who sign")
    parser.add_argument("--down", default="west", help="the node that is killed")
    wanted = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "net") as network:
        people = _populate(_nodes(network, network.names), network.genesis, wanted.signers)
        left = [name for name in network.names if name != wanted.down]
        whole = []
        degraded = []
        for _ in range(wanted.rounds):
            whole.append(_rate(network, network.names, people, wanted.seconds))
            network.kill(wanted.down)
            degraded.append(_rate(network, left, people, wanted.seconds))
            network.start(wanted.down)
    share = sum(degraded) / sum(whole)
    summary = {"whole_tx_s": whole, "one_down_tx_s": degraded, "share": round(share, 3)}
    sys.stdout.write(json.dumps(summary | {"down": wanted.down, "seconds": wanted.seconds}, indent=1) + "\n")
    return 0 if share >= SHARE_MIN else 1


def _nodes(network: RunningNetwork, names: Sequence[str]) -> list[NodeClient]:
    return [NodeClient(name, network.place(name).socket, 30.0) for name in names]


def _rate(network: RunningNetwork, names: Sequence[str], people: BenchPopulation, seconds: float) -> float:
    """Transactions a second that all these nodes have committed and not refused, while the load lasted."""
    nodes = _nodes(network, names)
    before = [read_node_counters(node) for node in nodes]
    start_s = time.monotonic()
    run_saturating_load(LoadState(people=people, genesis=network.genesis, nodes=nodes), seconds)
    elapsed_s = time.monotonic() - start_s
    after = [read_node_counters(node) for node in nodes]
    differs = _settle(nodes)
    assert differs is None, differs
    gained = [NodeUsage(0, 0, a) - NodeUsage(0, 0, b) for a, b in zip(after, before, strict=True)]
    return round(min(usage.committed for usage in gained) / elapsed_s, 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
