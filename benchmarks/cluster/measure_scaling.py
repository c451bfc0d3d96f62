"""Measures networks of 4, 7 and 10 nodes and a simulated one of 100, and compares them with the scaling model.

    python -m benchmarks.cluster.measure_scaling [--write]

It takes about three minutes. With ``--write`` its prediction replaces that in docs/scaling.md.

The table of the runs has "predicted / measured" for one node and one transaction. The costs are calculated from the
figures with †, so only the others test the model. The simulator counts messages without framing, pings and gossip.
"""

import argparse
import re
import sys
import tempfile
import time
from dataclasses import dataclass
from functools import partial
from importlib.metadata import version
from itertools import cycle, islice
from pathlib import Path
from statistics import mean

import trio

from benchmarks.cluster import measure_idle_peers
from benchmarks.figures.tables import describe_hardware
from benchmarks.scaling_model import SIGNATURE, WATCHED_PEERS, Costs, Network, country
from caretrace.client.http import NodeClient
from caretrace.protocol.versions import RELEASED
from testnet.bench import (
    BenchPopulation,
    LoadState,
    _populate,
    _settle,
    _tell,
    cpu_seconds,
    describe_machine,
    generate_signed_workload,
    mean_ledger_size_bytes,
    measure_under_load,
    post_and_wait,
    read_node_counters,
    run_paced_load,
)
from testnet.cluster import Cluster, interrupting_on_termination
from testnet.lifecycle import create_or_start_network, stop_network
from tests.simulation.whole.many_members import ManyMembers
from tests.support.source_tree import ROOT

PAGE = ROOT / "docs" / "scaling.md"
PATIENTS = 40
IDLE_S = 5.0
"""One interval of an idle validator's STATUS."""
SLOW_PER_S = 5
BATCH = 250
WINDOW_S = 4.0
YEAR_S = 365 * 86_400
AVERAGE_PER_S = 5_000_000 / 86_400
PEAK_PER_S = 500


@dataclass(frozen=True)
class Run:
    """What an average node did in a second."""

    nodes: int
    transactions: float
    blocks: float
    cpu: float
    sent: float
    disk: float = 0.0


def idle_run(cluster: Cluster, nodes: list[NodeClient]) -> Run:
    sent = mean(read_node_counters(node)["sent_bytes"] for node in nodes)
    cpu_s = mean(map(cpu_seconds, cluster.places))
    time.sleep(IDLE_S)
    cpu_s = mean(map(cpu_seconds, cluster.places)) - cpu_s
    sent = mean(read_node_counters(node)["sent_bytes"] for node in nodes) - sent
    return Run(len(nodes), 0, 0, cpu_s / IDLE_S, sent / IDLE_S)


def send_batches(load: LoadState) -> None:
    """Send the next batch when the last one is committed. A backlog would be sent again, which the model leaves out."""
    calls = generate_signed_workload(load.people, 0, 1)
    nodes = cycle(load.nodes)
    while not load.stop.is_set():
        post_and_wait(next(nodes), list(islice(calls, BATCH)))


def loaded_run(cluster: Cluster, nodes: list[NodeClient], people: BenchPopulation, *, is_full: bool) -> Run:
    load = LoadState(people=people, genesis=cluster.genesis(), nodes=nodes)
    disk = mean_ledger_size_bytes(cluster)
    committed = read_node_counters(nodes[0])["transactions_committed"]
    run = partial(send_batches, load) if is_full else partial(run_paced_load, load, SLOW_PER_S)
    window, _ = measure_under_load(load, cluster.places, run, 0.5, WINDOW_S)
    assert _settle(nodes) is None
    disk_per_tx = (mean_ledger_size_bytes(cluster) - disk) / (
        read_node_counters(nodes[0])["transactions_committed"] - committed
    )
    transactions, blocks, sent = (
        mean(usage.counted[name] / usage.seconds for usage in window)
        for name in ("transactions_committed", "blocks_committed", "sent_bytes")
    )
    cpu = mean(usage.cpu_s / usage.seconds for usage in window)
    return Run(len(nodes), transactions, blocks, cpu, sent, disk_per_tx * transactions)


def real_runs(count: int, folder: Path) -> tuple[list[Run], float]:
    """Return the runs without, with little and with full load, and the average size of a transaction."""
    _tell(f"measuring {count} nodes")
    cluster = create_or_start_network(folder / str(count), count, "pbft", None, lambda _: None)
    try:
        nodes = [NodeClient(place.name, place.socket, 30.0) for place in cluster.places]
        people = _populate(nodes, cluster.genesis(), PATIENTS)
        slow = loaded_run(cluster, nodes, people, is_full=False)
        runs = [idle_run(cluster, nodes), slow, loaded_run(cluster, nodes, people, is_full=True)]
    finally:
        stop_network(cluster)
    return runs, mean(map(len, islice(generate_signed_workload(people, 0, 1), 10))) + 3


def fit(four: list[Run], ten: list[Run], check_s: float, envelope_bytes: float, further: tuple[float, float]) -> Costs:
    """Solve the model for its costs, from the runs with four nodes and the idle and slow runs with ten."""
    idle, slow, full = four
    idle_10, slow_10, _ = ten
    transaction_s, block_4_s = solve(slow, full, slow.cpu - idle.cpu, full.cpu - idle.cpu)
    block_10_s = (slow_10.cpu - idle_10.cpu - slow_10.transactions * transaction_s) / slow_10.blocks
    validator_s = (block_10_s - block_4_s) / 6
    transaction_disk, block_disk = solve(slow, full, slow.disk, full.disk)
    return Costs(
        check_s=check_s,
        transaction_s=transaction_s,
        block_s=block_4_s - 3 * validator_s,
        validator_s=validator_s,
        peer_share=idle_10.cpu / 9,
        peer_bytes_per_s=idle_10.sent / 9,
        further_peer_share=further[0],
        further_peer_bytes_per_s=further[1],
        envelope_bytes=envelope_bytes,
        transaction_disk_bytes=transaction_disk,
        block_disk_bytes=block_disk - 3 * SIGNATURE,
    )


def solve(first: Run, second: Run, first_cost: float, second_cost: float) -> tuple[float, float]:
    """Return the costs of a transaction and of a block that explain both runs."""
    determinant = first.transactions * second.blocks - second.transactions * first.blocks
    return (
        (first_cost * second.blocks - second_cost * first.blocks) / determinant,
        (first.transactions * second_cost - second.transactions * first_cost) / determinant,
    )


async def simulated(costs: Costs, many: ManyMembers) -> str:
    """Send 60 transactions in a virtual second to 100 whole nodes, and compare the bytes with the model."""
    await many.order("v00")
    many.sent.clear()
    observer = many.replica("o00")
    names = [*many.validators, *many.observers]
    height = observer.chain.head.height
    calls = [many.registration("v00") for _ in range(60)]
    for start in range(0, len(calls), 12):
        await many.submit(names[start + 3], *calls[start : start + 12])
        await trio.sleep(0.2)
    await many.everywhere(calls[-1])
    size = mean(len(call.envelope) for call in calls) + 3
    sized = Costs(**vars(costs) | {"envelope_bytes": size})
    model = Network(sized, 30, 70, len(calls), observer.chain.head.height - height)
    (primary,) = {many.proposers[call.id] for call in calls}
    direct = [(sender, receiver, len(data)) for sender, receiver, _, data in many.sent if receiver]
    rows = [
        ("sent by all nodes", model.all_send, sum(size for *_, size in direct)),
        ("sent by the primary", model.proposals + model.validator_sends, sum(s for a, _, s in direct if a == primary)),
        ("received by an observer", model.feed, sum(size for _, to, size in direct if to in many.observers) / 70),
    ]
    cells = [(f"bytes {name}", f"{a / len(calls):,.0f}", f"{b / len(calls):,.0f}") for name, a, b in rows]
    copies = max(many.copies(call)[primary] for call in calls)
    return table(
        ("for each transaction", "predicted", "simulated"),
        [*cells, ("copies from the primary", f"{29 + 70 / 30:.1f}", f"at most {copies}")],
    )


def table(heads: tuple[str, ...], rows: list[tuple[str, ...]]) -> str:
    return "\n".join(
        ["| " + " | ".join(heads) + " |", "|---" * len(heads) + "|", *("| " + " | ".join(row) + " |" for row in rows)]
    )


def costs_table(costs: Costs) -> str:
    rows = [
        ("a signature check", f"{costs.check_s * 1e3:.3f} ms", ""),
        (
            "a transaction",
            f"{costs.transaction_s * 1e3:.2f} ms",
            f"{costs.envelope_bytes:.0f} in a message, {costs.transaction_disk_bytes:,.0f} on disk",
        ),
        (
            "a block",
            f"{costs.block_s * 1e3:.1f} ms",
            f"{costs.block_disk_bytes:,.0f} on disk, and {SIGNATURE} for each signature",
        ),
        ("a block, for each other validator", f"{costs.validator_s * 1e3:.2f} ms", "two votes"),
        ("an idle connection, each second", f"{costs.peer_share * 1e3:.2f} ms", f"{costs.peer_bytes_per_s:.0f} sent"),
        (
            f"the same, beyond the first {WATCHED_PEERS}",
            f"{costs.further_peer_share * 1e3:.2f} ms",
            f"{costs.further_peer_bytes_per_s:.0f} sent",
        ),
    ]
    return table(("one node spends on", "processor time", "bytes"), rows)


def check_table(costs: Costs, runs: dict[int, list[Run]]) -> str:
    rows = []
    for count, (idle, slow, full) in runs.items():
        rows.append(
            (
                str(count),
                "none",
                "",
                f"{costs.peer_share * (count - 1) * 1e3:.1f} / {idle.cpu * 1e3:.1f} a second{' †' * (count == 10)}",
                "",
                "",
            )
        )
        for run in (slow, full):
            model = Network(costs, count, 0, run.transactions, run.blocks)
            each = 1 / run.transactions
            is_fitted = count == 4 or (count == 10 and run is slow)
            rows.append((
                str(count),
                f"{run.transactions:,.0f}",
                f"{run.transactions / run.blocks:.0f}",
                f"{model.validator_cpu * each * 1e3:.2f} / {run.cpu * each * 1e3:.2f}{' †' * is_fitted}",
                f"{(model.all_send / count + model.background) * each:,.0f} / {run.sent * each:,.0f}",
                f"{model.disk * each:,.0f} / {run.disk * each:,.0f}{' †' * (count == 4)}",
            ))  # fmt: skip
    return table(("nodes", "transactions a second", "in a block", "processor ms", "bytes sent", "bytes on disk"), rows)


def country_table(costs: Costs) -> str:
    columns = []
    for validators, observers in ((30, 470), (10, 490), (30, 98)):
        usual, peak = (country(costs, validators, observers, rate) for rate in (AVERAGE_PER_S, PEAK_PER_S))
        sent = usual.validator_sends + usual.proposals / validators + usual.background
        peak_sent = peak.proposals + peak.validator_sends + peak.background
        columns.append({
            "validators + observers": f"{validators} + {observers}",
            "blocks a second: average, peak": f"{usual.blocks:.1f}, {peak.blocks:.1f}",
            "share of a core at a validator: average, peak": f"{usual.validator_cpu:.0%}, {peak.validator_cpu:.0%}",
            "the same at an observer": f"{usual.observer_cpu:.0%}, {peak.observer_cpu:.0%}",
            "TB a year sent by a validator": f"{sent * YEAR_S / 1e12:.0f}",
            "TB a year received by an observer": f"{(usual.feed + usual.background) * YEAR_S / 1e12:.1f}",
            "Mbit/s sent by the primary at the peak": f"{peak_sent * 8 / 1e6:.0f}",
            "TB a year on each disk": f"{usual.disk * YEAR_S / 1e12:.1f}",
        })  # fmt: skip
    heads, *rows = [(name, *(column[name] for column in columns)) for name in columns[0]]
    return table(heads, rows)


def write_prediction(costs: Costs, page: Path) -> None:
    """Replace the paragraph after each marker."""
    paragraphs = {
        "country": country_table(costs),
        "basis": f"It rests on one run of CareTrace {version('caretrace')} with protocol version {RELEASED}, "
        f"on {describe_hardware()}\n"
        f"A node spent {costs.transaction_s * 1e3:.2f} ms on a transaction, {costs.block_s * 1e3:.1f} ms on a block, "
        f"and {costs.validator_s * 1e3:.2f} ms more on a block for each other validator.",
    }
    marked = re.compile(r"(<!-- measure_scaling: (\w+) -->\n)(?:.+\n)*")
    page.write_text(marked.sub(lambda found: f"{found[1]}{paragraphs[found[2]]}\n", page.read_text()))


@interrupting_on_termination()
def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="replace the prediction in docs/scaling.md")
    is_written = parser.parse_args().write
    runs = {}
    with tempfile.TemporaryDirectory(prefix="caretrace-scaling-") as folder:
        machine = describe_machine(Path(folder))
        for count in (4, 7, 10):
            runs[count], envelope_bytes = real_runs(count, Path(folder))
    _tell("measuring 499 idle connections")
    further = trio.run(measure_idle_peers.measure)
    costs = fit(runs[4], runs[10], 1 / machine.verify_per_second_one_core, envelope_bytes, further)
    _tell("simulating 100 nodes")
    tables = [
        costs_table(costs),
        check_table(costs, runs),
        ManyMembers(30, 70).run(partial(simulated, costs)),
        country_table(costs),
    ]
    sys.stdout.write("\n\n".join(tables) + "\n")
    if is_written:
        write_prediction(costs, PAGE)


if __name__ == "__main__":
    main()
