"""What physicians and patients notice when a network has more work than it can do, or a validator is down.

    python -m benchmarks.cluster.measure_overload burst      twice the capacity for a minute, with round trips of
80 ms
    python -m benchmarks.cluster.measure_overload kill       the primary is killed, idle and in a burst, with 80 ms
    python -m benchmarks.cluster.measure_overload down       reads on loopback while one of four validators is down

It needs an idle machine. Further options go to ``caretrace testnet up``, such as ``--engine raft``.
"""

import argparse
import json
import math
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from itertools import cycle, islice
from pathlib import Path
from signal import SIGKILL
from statistics import median, quantiles

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.protocol.access import RequestReads
from caretrace.protocol.consent import Revoke
from caretrace.protocol.ids import IdKind
from testnet import bench
from testnet.population import (
    BenchSigner,
    add_records,
    generate_signed_workload,
    make_signed_envelope,
    post_and_wait,
    register_member_population,
    typical_grant_to,
)
from tests.support.running_network import RunningNetwork, running_network

BATCH = 200
PAUSE_S = 0.5
SIGNERS = 400
SPARE_PATIENTS = 8


class Scene:
    """A network with people who make bursts. Apart from them, a physician of south reads records of north."""

    def __init__(self, network: RunningNetwork, signers: int = SIGNERS) -> None:
        self.network = network
        self._chain_id = network.genesis.chain_id
        self.nodes = {name: network.node(name) for name in network.names}
        self._people = bench._populate(list(self.nodes.values()), network.genesis, signers)
        patients, _ = self._enrol("north", SPARE_PATIENTS)
        self._reader = self._enrol("south", 0)[1][0]
        self._records = cycle(add_records(self.nodes["north"], patients))
        self._patients = cycle(patients)
        self._grant = typical_grant_to(self._reader.key)
        grants = [make_signed_envelope(self._chain_id, each, "consent.grant", self._grant) for each in patients]
        post_and_wait(self.nodes["north"], grants)
        network.settle()
        self.refusals = 0
        self.revocations: list[bytes] = []
        """Signed in advance, because a grant is ordinary work and waits in a burst."""

    def _enrol(self, name: str, patients: int) -> tuple[list[BenchSigner], list[BenchSigner]]:
        key = bytes.fromhex(self.network.status(name)["service_key"])
        return register_member_population(self._chain_id, self.nodes[name], key, name, patients)

    def move_apart(self) -> None:
        """Make each round trip between two nodes take 80 ms."""
        for name in self.nodes:
            self.network.ask("testnet", "slow", name, "--delay", "20ms")

    def view(self) -> int:
        return max(self.network.status(name)["view"] for name in self.nodes)

    def committed(self) -> int:
        return bench.read_node_counters(next(iter(self.nodes.values())))["transactions_committed"]

    def commit(self, name: str, envelope: bytes) -> Json:
        (tx_id,) = self.nodes[name].post_msgpack("/v1/transactions", [envelope], Json)["transactions"]
        outcome = self.nodes[name].get(f"/v1/transactions/{tx_id}", Json, wait=60)
        assert outcome["status"] == "ok", outcome
        return outcome

    def revocation(self, name: str = "north") -> bytes:
        """Commit a grant, and return its signed revocation."""
        patient = next(self._patients)
        granted = self.commit(name, make_signed_envelope(self._chain_id, patient, "consent.grant", self._grant))
        consent = IdKind.CONSENT.parse(granted["events"][0]["consent"])
        return make_signed_envelope(self._chain_id, patient, "consent.revoke", Revoke(consent))

    def time_revocation(self) -> float:
        revocation = self.revocations.pop() if self.revocations else self.revocation()
        return seconds_of(lambda: self.commit("north", revocation))

    def time_read(self) -> float:
        """Return how long it takes from the request until the physician has the key and the ciphertext."""
        call = make_signed_envelope(
            self._chain_id, self._reader, "access.request/2", RequestReads((next(self._records),), "TREAT")
        )
        began_s = time.monotonic()
        answer = self.nodes["south"]._read("POST", "/v1/accesses", {"contents": "true"}, call, "application/msgpack")
        assert len(json.loads(answer)["reads"]) == 1, answer
        return time.monotonic() - began_s

    @contextmanager
    def flooded(self, names: Sequence[str], calls_per_s: float) -> Iterator[None]:
        """Offer these nodes so many calls a second while this lasts. The senders ignore ``Retry-After``."""
        ended = threading.Event()
        with ThreadPoolExecutor(len(names)) as pool:
            every_s = BATCH * len(names) / calls_per_s
            senders = [pool.submit(self._flood, name, every_s, ended) for name in names]
            try:
                yield
            finally:
                ended.set()
        for sender in senders:
            sender.result()

    def _flood(self, name: str, every_s: float, ended: threading.Event) -> None:
        names = self.network.names
        calls = generate_signed_workload(self._people, names.index(name), len(names) + 1)
        batch = []
        due_s = time.monotonic()
        while not ended.wait(max(0.0, due_s - time.monotonic())):
            batch = batch or list(islice(calls, BATCH))
            due_s = due_s + every_s
            try:
                assert self.nodes[name].post_msgpack("/v1/transactions", batch, Json)["refused"] == []
                batch = []
            except CareTraceError as error:
                if error.code != "mempool.full":
                    raise
                self.refusals += 1

    def capacity(self, seconds: float) -> float:
        """Return how many calls a second the network commits under the benchmark's full load."""
        load = bench.LoadState(people=self._people, genesis=self.network.genesis, nodes=list(self.nodes.values()))
        before = self.committed()
        taken_s = seconds_of(lambda: bench.run_saturating_load(load, seconds))
        rate = (self.committed() - before) / taken_s
        self.network.settle()
        return rate


def seconds_of(work: Callable[[], object]) -> float:
    began_s = time.monotonic()
    work()
    return time.monotonic() - began_s


def sample(timed: Callable[[], float], seconds: float) -> list[float]:
    times_s = []
    ends_s = time.monotonic() + seconds
    while time.monotonic() < ends_s:
        time.sleep(PAUSE_S)
        times_s.append(timed())
    return times_s


def summary(times_s: Sequence[float]) -> Json:
    return {"count": len(times_s), "median_s": round(median(times_s), 3), "longest_s": round(max(times_s), 3)}


def burst(scene: Scene, seconds: float) -> Json:
    scene.revocations += [scene.revocation() for _ in range(int(seconds))]
    scene.move_apart()
    view = scene.view()
    capacity = scene.capacity(10)
    before = scene.committed()
    with scene.flooded(list(scene.nodes), 2 * capacity), ThreadPoolExecutor(2) as pool:
        began_s = time.monotonic()
        reads, revocations = pool.map(sample, (scene.time_read, scene.time_revocation), (seconds, seconds))
        rate = (scene.committed() - before) / (time.monotonic() - began_s)
    return {
        "capacity_per_s": round(capacity),
        "committed_per_s": round(rate),
        "batches_refused": scene.refusals,
        "view_changes": scene.view() - view,
        "reads": summary(reads),
        "revocations": summary(revocations),
    }


def kill(scene: Scene, _seconds: float) -> Json:
    """Kill the primary, and time a revocation that is handed in at that moment: twice idle, three times in a burst."""
    scene.move_apart()
    capacity = scene.capacity(5)
    times_s = {"idle_s": [], "in_a_burst_s": []}
    for kind in ("idle_s", "idle_s", "in_a_burst_s", "in_a_burst_s", "in_a_burst_s"):
        times_s[kind].append(round(_kill_primary(scene, 2 * capacity if kind == "in_a_burst_s" else 0), 2))
    return times_s


def _kill_primary(scene: Scene, calls_per_s: float) -> float:
    network = scene.network
    revocation = scene.revocation()
    primary = network.status("north")["primary"]
    others = [name for name in scene.nodes if name != primary]
    with scene.flooded(others, calls_per_s) if calls_per_s else nullcontext():
        time.sleep(2)
        if network.status(others[0])["primary"] == primary:
            network.signal(primary, SIGKILL)
            waited_s = seconds_of(lambda: scene.commit(others[-1], revocation))
        else:
            waited_s = math.nan
    if math.isnan(waited_s):  # The turn has passed to a node that takes the burst.
        return _kill_primary(scene, calls_per_s)
    network.start(primary)
    network.settle()
    return waited_s


def down(scene: Scene, _seconds: float) -> Json:
    """Time 400 reads with all validators, and 400 without one. Each series gives every validator three turns."""
    figures = {}
    for series in ("all_up", "one_down"):
        times_s = [scene.time_read() for _ in range(400)]
        figures[series] = summary(times_s) | {"p99_s": round(quantiles(times_s, n=100)[-1], 3)}
        if series == "all_up":
            scene.network.kill("west")
            sample(scene.time_read, 2)  # ``kill`` measures the failure itself.
    return figures


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    measures = {"burst": burst, "kill": kill, "down": down}
    parser.add_argument("what", choices=measures)
    parser.add_argument("--seconds", type=float, default=60.0, help="how long the burst lasts")
    wanted, more = parser.parse_known_args(arguments)
    more += [] if wanted.what == "down" else ["--relay"]
    with tempfile.TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "net", *more) as network:
        sys.stdout.write(json.dumps(measures[wanted.what](Scene(network), wanted.seconds)) + "\n")


if __name__ == "__main__":
    main(sys.argv[1:])
