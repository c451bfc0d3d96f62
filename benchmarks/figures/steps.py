"""The steps of ``scripts/measure``: which network runs, and which cases are measured on it.

Each program runs its own nodes and gateways. This tree makes the load, so that it is the same for all.
"""

import json
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

import tomlkit

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.client.locator import TESTNET_FILE
from storage.database import AREAS, STATE, opened_copy
from testnet.bench import LoadPlan, measure_transactions
from testnet.cluster import Cluster, ClusterNode, await_hospital_systems, load_cluster, send_signal, start_gateways
from testnet.gateway_bench import GatewayBenchmark
from testnet.lifecycle import create_network, stop_network
from testnet.machine import MachineProfile, describe_machine
from testnet.pilot.network import complete_pilot, configure_pilot
from testnet.pilot_bench.cases import PilotOptions, run_pilot_case
from testnet.pilot_bench.ward import Ward

ROOT = Path(__file__).resolve().parents[2]
FULL_LOAD = LoadPlan(warm_up_s=3, seconds=8, rate=None, signers=300)
LIGHT_LOAD = LoadPlan(warm_up_s=1, seconds=6, rate=5, signers=30)
PILOT_OPTIONS = PilotOptions(seconds=130, victim=None, results=20_000, has_single_messages=False)
PEAK_RUNS = 3
"""Together they open 117 charts. That leaves enough for a p95, although a patient has closed a few of them."""


@dataclass
class Program:
    """An installed checkout, the cases to measure on it, and by case the metrics of each run."""

    checkout: Path
    cases: Sequence[str]
    runs: dict[str, list[Json]] = field(default_factory=dict)

    def run_command(self, *arguments: str) -> Json:
        command = [str(self.checkout / ".venv/bin/caretrace"), *arguments, "--json"]
        done = subprocess.run(command, cwd=tempfile.gettempdir(), capture_output=True, text=True, check=False)
        if done.returncode:
            raise CareTraceError("bench.failed", f"{' '.join(command)}:\n{done.stderr}{done.stdout}")
        response: Json = json.loads(done.stdout)
        return response

    def read_protocol_version(self) -> int:
        """Return the newest released version that the program knows."""
        code = "from caretrace.protocol.versions import RELEASED; print(RELEASED)"
        return int(subprocess.check_output([self.checkout / ".venv/bin/python", "-P", "-c", code]))

    def list_values(self, case: str, metric: str) -> list[float]:
        return [run[metric] for run in self.runs.get(case, ()) if run.get(metric) is not None]


MeasureCase = Callable[[str], Json]
"""Runs a case once, and returns its metrics."""


class Step(NamedTuple):
    """A network for each program, and the cases that run on it: ``--runs`` times if it ``is_repeated``, else once."""

    start: Callable[[Program], AbstractContextManager[MeasureCase]]
    cases: Sequence[str]
    is_repeated: bool = False


@cache
def profile_machine() -> MachineProfile:
    with tempfile.TemporaryDirectory() as folder:
        return describe_machine(Path(folder))


@contextmanager
def running_network(program: Program, *options: str) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(prefix="caretrace-") as folder:
        try:
            program.run_command("testnet", "up", "--dir", folder, "--no-people", *options)
            yield load_cluster(Path(folder))
        finally:
            if Path(folder, TESTNET_FILE).exists():
                program.run_command("testnet", "down", "--dir", folder)


# --- Transactions -----------------------------------------------------------------------------------------------------


class Network(NamedTuple):
    """A network of validators, without gateways."""

    engine: str
    nodes: int

    def name_case(self, load: str) -> str:
        if self == USUAL_NETWORK:
            return load
        return f"{load}-{self.engine.lower()}-{self.nodes}"


USUAL_NETWORK = Network("PBFT", 4)
NETWORKS = (USUAL_NETWORK, Network("PBFT", 7), Network("PBFT", 10), Network("Raft", 3), Network("Raft", 5))


@contextmanager
def running_validators(network: Network, program: Program) -> Iterator[MeasureCase]:
    loads = {network.name_case("receipt"): LIGHT_LOAD, network.name_case("transactions"): FULL_LOAD}

    def measure(case: str) -> Json:
        metrics = measure_transactions(cluster, profile_machine(), loads[case])
        if metrics["divergence"]:
            raise CareTraceError("bench.failed", f"the nodes' ledgers differ: {metrics['divergence']}")
        return {**metrics, **metrics["latency_ms"], "node_cpu_ms": metrics["cpu_ms_per_tx"] / network.nodes}

    with running_network(program, "--engine", network.engine.lower(), "--nodes", str(network.nodes)) as cluster:
        yield measure


TRANSACTION_STEPS = tuple(
    Step(
        partial(running_validators, network),
        (network.name_case("receipt"), network.name_case("transactions")),
        is_repeated=network == USUAL_NETWORK,
    )
    for network in NETWORKS
)


# --- Records ----------------------------------------------------------------------------------------------------------


def read_ledger_size(node: ClusterNode) -> dict[str, int]:
    """Count the bytes of a node's keys and values. It is paused meanwhile, so that its files stay in place."""
    send_signal(node, signal.SIGSTOP)
    try:
        with opened_copy(node.home / "data" / "ledger") as ledger:
            sizes = {area: [len(key) + len(value) for key, value in ledger.scan(area)] for area in AREAS}
    finally:
        send_signal(node, signal.SIGCONT)
    return {"ledger_bytes": sum(map(sum, sizes.values())), "state_entries": len(sizes[STATE])}


@contextmanager
def running_gateways(program: Program) -> Iterator[MeasureCase]:
    def measure(case: str) -> Json:
        nonlocal benchmark
        if case == "distant" and case not in program.runs:
            # Only the first run counts the growth: during later ones, old entries against replays may expire.
            sizes = partial(read_ledger_size, cluster.places[-1])
            return GatewayBenchmark(cluster, history=0, read_sizes=sizes).distant()
        if case == "bulk" and case in program.runs:
            benchmark = GatewayBenchmark(cluster, history=0)  # Each run has new patients.
        metrics: Json = getattr(benchmark, case)()
        return metrics

    with running_network(program, "--relay", "--gateway") as cluster:
        benchmark = GatewayBenchmark(cluster, history=0)
        yield measure


RECORD_STEPS = (Step(running_gateways, ("bulk", "read", "distant", "unpaged", "screen"), is_repeated=True),)


# --- The reference pilot ----------------------------------------------------------------------------------------------


@contextmanager
def running_ward(program: Program, *, is_relayed: bool) -> Iterator[Ward]:
    """Create the pilot and run its EHR with this tree, so that each program gets the same."""
    protocol = program.read_protocol_version()
    with tempfile.TemporaryDirectory(prefix="caretrace-") as folder:
        cluster = create_network(
            Path(folder), 4, None, protocol=protocol, is_relayed=is_relayed, has_gateways=True, is_pilot=True
        )
        configure_pilot(cluster, has_patients=False, has_journals=True)
        if program.checkout != ROOT:
            for node in cluster.places:
                remove_unknown_settings(node.home / "config.toml", program)
        try:
            only_the_ehr = replace(cluster, places=(), provider="")
            start_gateways(only_the_ehr)
            await_hospital_systems(only_the_ehr)
            program.run_command("testnet", "up", "--dir", folder)
            complete_pilot(cluster, lambda _: None)
            yield Ward(cluster)
        finally:
            stop_network(cluster)


@contextmanager
def running_pilot(program: Program) -> Iterator[MeasureCase]:
    with running_ward(program, is_relayed=True) as ward:
        yield partial(run_pilot_case, ward=ward, options=PILOT_OPTIONS, run_command=program.run_command)


def remove_unknown_settings(file: Path, program: Program) -> None:
    """Remove what a program's source does not declare."""
    declared = (program.checkout / "node" / "settings" / "config.py").read_text()
    settings = tomlkit.parse(file.read_text())
    for table in (settings, settings.get("source", {})):
        for name in [name for name in table if f"\n    {name}: " not in declared]:
            del table[name]
    file.write_text(settings.as_string())


# Each peak has a new network, or its backup would grow from run to run.
PILOT_STEPS = (
    Step(running_pilot, ("feed", "matched"), is_repeated=True),
    *[Step(running_pilot, ("peak",))] * PEAK_RUNS,
)
CHART_STEPS = (Step(running_pilot, ("waiting",), is_repeated=True),)
GROWTH_STEPS = (Step(running_pilot, ("growth",)),)
