"""Measures what the network layer of a validator spends on each idle observer, with 499 real connections on loopback.

``python -m benchmarks.cluster.measure_idle_peers`` takes about a minute. The observers run in a second process.
"""

import resource
import sys
import time
from dataclasses import replace
from functools import partial

import trio

from node.ledger.network.peers import NetworkLimits
from tests.support.libp2p_members import SERVICE, Member, Node, make_node, running, until

PEERS = 499
MEASURED_S = 32.0
REQUEST_EVERY_S = 5.0
"""An observer asks each validator for its height, and whether it votes, every 10 s."""
OBSERVERS = [Member(f"m{number}", 0) for number in range(PEERS)]


def allow_many_sockets() -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 8 * PEERS), most))


async def observe(observer: Node, task_status: trio.TaskStatus[None]) -> None:
    async with running(observer, meshed=False):
        task_status.started()
        await until(lambda: observer.hears("north"))
        while True:
            await observer.network.request("north", SERVICE, bytes(16), 60)
            await trio.sleep(REQUEST_EVERY_S)


async def run_observers(port: int) -> None:
    """Each has one peer, and pings it as rarely as it would among all."""
    limits = NetworkLimits(idle_pings_max=NetworkLimits().idle_pings_max / PEERS)
    async with trio.open_nursery() as nursery:
        for member in OBSERVERS:
            await nursery.start(observe, make_node(member, [Member("north", port)], limits))
            await trio.sleep(0.02)


async def measure() -> tuple[float, float]:
    """Return the share of a core, and the bytes sent in a second, for each connection."""
    allow_many_sockets()
    north = make_node(Member("north", 0), [], NetworkLimits())
    north.network.set_peers([replace(member.peer, addresses=()) for member in OBSERVERS])
    async with running(north, meshed=False), trio.open_nursery() as nursery:
        port = north.network.addresses[0].rpartition("/")[2]
        nursery.start_soon(partial(trio.run_process, [sys.executable, "-m", __spec__.name, port]))
        await until(lambda: len(set(north.connected)) == PEERS, 240)
        await trio.sleep(REQUEST_EVERY_S)
        cpu_s = time.process_time()
        sent = north.network.sent_bytes
        connections = len(north.connected)
        await trio.sleep(MEASURED_S)
        cpu_s = time.process_time() - cpu_s
        sent = north.network.sent_bytes - sent
        assert len(north.connected) == connections, "no connection was replaced"
        assert all(peer.connected for peer in north.network.statuses())
        nursery.cancel_scope.cancel()
    return cpu_s / PEERS / MEASURED_S, sent / PEERS / MEASURED_S


if __name__ == "__main__":
    if sys.argv[1:]:
        trio.run(run_observers, int(sys.argv[1]))
    else:
        share, sent = trio.run(measure)
        sys.stdout.write(f"each second, a connection takes {share * 1000:.4f} ms and sends {sent:.1f} bytes\n")
