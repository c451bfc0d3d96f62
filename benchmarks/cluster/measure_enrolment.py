"""How long a study enrols many patients on four nodes, and how long other transactions take meanwhile.

``python -m benchmarks.cluster.measure_enrolment [PATIENTS]`` starts a network of its own, and prints what it saw
as JSON.
"""

import json
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

from testnet.bench import LoadState, _time_one, read_node_counters
from testnet.population import BenchPopulation, BenchSigner, make_signed_envelope, typical_grant_to
from tests.support.research_ledger import HMB, rule
from tests.support.research_participants import crowd
from tests.support.running_network import RunningNetwork, running_network

PATIENTS = 10_000
QUIET_S = 10.0
EVERY_S = 0.05


def main() -> None:
    count = int(sys.argv[1]) if sys.argv[1:] else PATIENTS
    with TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "net") as network:
        people = crowd(network, "north", count, rule(HMB))
        study, protocol = stated(network)
        quiet = during(network, people, lambda: time.sleep(QUIET_S))
        refused = read_node_counters(network.node("north"))["transactions_refused"]
        started = time.monotonic()
        busy = during(network, people, lambda: approve_and_wait(network, study, protocol))
        enrolled_s = time.monotonic() - started
        refused = read_node_counters(network.node("north"))["transactions_refused"] - refused
        shown = network.ask("study", "enrolled", study, "--node", "north")
    result = {
        "patients": count,
        "enrolled": shown["participants"],
        "enrolled_s": round(enrolled_s, 1),
        "refused_meanwhile": refused,
        "other_ms_before": percentiles(quiet),
        "other_ms_meanwhile": percentiles(busy),
    }
    sys.stdout.write(json.dumps(result, indent=2) + "\n")


def stated(network: RunningNetwork) -> tuple[str, str]:
    """A study of south's that east's board may approve: its id, and the file of its protocol."""
    for name, role, member in (("ren", "researcher", "south"), ("board", "ethics-board", "east")):
        network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")
        network.ask("practitioner", "enrol", name, "--role", role, "--node", member)
    keys = [str(network.folder / "cold" / f"{member}-organisation.key") for member in ("north", "south", "west")]
    appointing = ("members", "propose", "appoint", "east", "board", "--office", "ethics", "--node", "north")
    proposal = network.ask(*appointing, "--key", keys[0])["proposal"]
    for key in keys[1:]:
        network.ask("members", "vote", proposal, "--key", key, "--node", "north")
    protocol = network.folder / "protocol.txt"
    protocol.write_text("what is measured")
    described = ("--permission", "HMB", "--category", "laboratory", "--until", "30d", "--protocol", str(protocol))
    return network.ask("study", "register", "--as", "ren", "--node", "south", *described)["study"], str(protocol)


def approve_and_wait(network: RunningNetwork, study: str, protocol: str) -> None:
    network.ask("study", "approve", study, "--protocol", protocol, "--as", "board", "--node", "east")
    while network.node("north").get(f"/v1/studies/{study}", dict)["enrolling"] is not None:
        time.sleep(0.1)


def during(network: RunningNetwork, people: list[BenchSigner], work: Callable[[], None]) -> list[float]:
    """Do something, and have grants committed at each node one after the other meanwhile; their times in ms."""
    nodes = [network.node(name) for name in network.names]
    load = LoadState(
        people=BenchPopulation(network.genesis.chain_id, tuple(people), (), ()), genesis=network.genesis, nodes=nodes
    )
    threads = [threading.Thread(target=grant_on, args=(load, number)) for number in range(len(nodes))]
    for thread in threads:
        thread.start()
    try:
        work()
    finally:
        load.stop.set()
        for thread in threads:
            thread.join()
    return load.latencies_ms


def grant_on(load: LoadState, node: int) -> None:
    """Have one patient after the other grant something at a node; each waits for the commit of the one before."""
    for person in load.people.patients[node :: len(load.nodes)]:
        if load.stop.wait(EVERY_S):
            return
        call = make_signed_envelope(load.people.chain_id, person, "consent.grant", typical_grant_to(person.key))
        _time_one(load, load.nodes[node], call)


def percentiles(times_ms: list[float]) -> dict[str, float]:
    ordered = sorted(times_ms)
    at = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "max": 1.0}
    found = {name: round(ordered[min(len(ordered) - 1, int(share * len(ordered)))], 1) for name, share in at.items()}
    return {"count": len(ordered), **found}


if __name__ == "__main__":
    main()
