"""Measures a record of 50 MB over round trips of 80 ms, and a member on 1 Mbit/s that is 9,000 calls behind.

``python -m benchmarks.cluster.measure_slow_links`` starts four nodes, takes about a minute, and prints the figures
as JSON.
"""

import json
import os
import sys
import time
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory

from testnet.bench import _populate, generate_signed_workload, post_and_wait
from tests.support.patience import until
from tests.support.running_network import RunningNetwork, running_network

RECORD_BYTES = 50_000_000
CALLS = 9_000
BATCH = 250
GRANT = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")


def add_image(network: RunningNetwork, size_bytes: int) -> tuple[str, bytes]:
    """Add random bytes as a record of pia at north; return its id and its content."""
    path = network.folder / "image"
    content = os.urandom(size_bytes)
    path.write_bytes(content)
    added = network.ask("record", "add", str(path), "--patient", "pia", "--category", "imaging", "--node", "north")
    network.settle()
    return added["record"], content


def reading(network: RunningNetwork, record: str) -> tuple[str, ...]:
    """The command with which ben reads a record at south, into a file with its id as the name."""
    out = str(network.folder / record)
    return "record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south", "--out", out


def leave_behind(network: RunningNetwork, name: str) -> int:
    """Stop a node, and commit ``CALLS`` without it. Return the height that it then lacks."""
    others = [network.node(each) for each in network.names if each != name]
    network.kill(name)
    calls = generate_signed_workload(_populate(others, network.genesis, 40), 0, 1)
    for _ in range(CALLS // BATCH):
        post_and_wait(others[0], list(islice(calls, BATCH)))
    return network.status(others[0].name)["height"]


def read_s(network: RunningNetwork, record: str, content: bytes) -> float:
    began_s = time.monotonic()
    network.ask(*reading(network, record))
    took_s = time.monotonic() - began_s
    assert (network.folder / record).read_bytes() == content
    return took_s


def main() -> None:
    with TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "net", "--relay") as network:
        network.enrol()
        network.ask(*GRANT)
        small = add_image(network, 1000)
        large = add_image(network, RECORD_BYTES)
        for name in network.names:
            network.ask("testnet", "slow", name, "--delay", "20ms")  # At both ends, in each direction.
        small_s = read_s(network, *small)
        large_s = read_s(network, *large)
        network.ask("testnet", "heal")

        height = leave_behind(network, "west")
        network.ask("testnet", "slow", "west", "--delay", "40ms", "--kbit", "1000")
        began_s = time.monotonic()
        network.start("west")
        until(lambda: network.status("west")["height"] >= height)
        figures = {
            "read_of_1_kb_s": small_s,
            "read_of_50_mb_s": large_s,
            "whole_command_mbit_per_s": 8e-6 * RECORD_BYTES / large_s,
            "without_the_small_read_mbit_per_s": 8e-6 * RECORD_BYTES / (large_s - small_s),
            "start_and_catch_up_s": time.monotonic() - began_s,
        }
    sys.stdout.write(json.dumps({name: round(value, 1) for name, value in figures.items()}) + "\n")


if __name__ == "__main__":
    main()
