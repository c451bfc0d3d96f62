"""Measures the figures of docs/performance.md, and writes their medians there. The main ones also go to README.md.

Each program runs its own networks. This tree makes the load at the gateways, so that it is the same for both.
"""

import argparse
import json
import os
import platform
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from importlib.metadata import version
from pathlib import Path
from statistics import median
from typing import NamedTuple

import tomlkit

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json, NodeClient
from caretrace.client.locator import TESTNET_FILE
from caretrace.protocol.versions import RELEASED
from storage.database import AREAS, STATE, opened_copy
from testnet.cluster import (
    ClusterNode,
    await_hospital_systems,
    deferring_signals,
    interrupting_on_termination,
    load_cluster,
    send_signal,
    start_gateways,
)
from testnet.commands import create_network, stop_network
from testnet.gateway_bench import GatewayBenchmark
from testnet.machine import describe_machine
from testnet.pilot.network import complete_pilot, configure_pilot
from testnet.pilot_bench.cases import PILOT_CASES, PilotOptions, run_pilot_case
from testnet.pilot_bench.ward import Ward

ROOT = Path(__file__).resolve().parent.parent
RUNS_FILE = ROOT / "build" / "measurements.json"
BEGIN = "<!-- figures -->"
END = "<!-- end of figures -->"
GATEWAY_CASES = ("bulk", "read", "distant", "unpaged", "screen")
LEDGER_CASES = {
    "transactions": ("--seconds", "10", "--signers", "300"),
    "receipt": ("--seconds", "8", "--signers", "8", "--rate", "10", "--warm-up", "1"),
}
CASES = (*GATEWAY_CASES, *LEDGER_CASES)
COMPARED_CASES = ("bulk", "distant", "unpaged", "transactions", *PILOT_CASES)
PILOT_OPTIONS = PilotOptions(seconds=40, victim=None, results=20_000)
PILOT_BEGIN = "<!-- figures of the pilot -->"


class Figure(NamedTuple):
    """A row of the table. ``baseline`` is the other program's case, if that is not the same one."""

    title: str
    case: str
    metric: str
    unit: str
    is_in_readme: bool = False
    baseline: str = ""


FIGURES = (
    Figure("First screen of a distant chart", "screen", "seconds", "s", baseline="distant"),
    Figure("All its 750 records, requested at once", "unpaged", "seconds", "s"),
    Figure("Processor time for each of them", "unpaged", "cpu_ms", "ms"),
    Figure("All its 750 records, in pages of 200", "distant", "seconds", "s"),
    Figure("Processor time for each of them", "distant", "cpu_ms", "ms"),
    Figure("Growth of each member's ledger by that chart", "distant", "ledger_bytes", "bytes"),
    Figure("Growth of its state", "distant", "state_entries", "entries"),
    Figure("Reading one record", "read", "p50_ms", "ms"),
    Figure("Records ingested in bulk", "bulk", "per_second", "a second"),
    Figure("Processor time for each of them", "bulk", "cpu_ms", "ms"),
    Figure("Transactions at full load", "transactions", "committed_per_second", "a second", is_in_readme=True),
    Figure("Processor time for each of them", "transactions", "cpu_ms_per_tx", "ms"),
    Figure("From a transaction to its verified receipt", "receipt", "p50", "ms", is_in_readme=True),
)
PILOT_FIGURES = (
    Figure("A distant chart in the peak hour", "peak", "chart_p50_s", "s", is_in_readme=True),
    Figure("A distant chart in the peak hour, p95", "peak", "chart_p95_s", "s", is_in_readme=True),
    Figure("The slowest break-glass read in the peak hour", "peak", "emergency_longest_s", "s"),
    Figure("The custodian's processor time at the peak", "peak", "custodian_cores", "cores"),
    Figure("Searches that got 503 or no response", "peak", "searches_unavailable", "searches"),
    Figure("Violated checks of the history", "peak", "violations", "checks"),
    Figure("Wait for the ACK of an HL7 v2 ORU", "feed", "ack_ms", "ms"),
    Figure("ORUs of ten results, stored and converted", "feed", "per_second", "a second", is_in_readme=True),
    Figure("Ten results become final, against new ones", "feed", "final_ratio", "times"),
    Figure("An ORU at 20,000 results, against 500", "growth", "oru_ratio", "times"),
    Figure("A first screen at 20,000 results, against 500", "growth", "screen_ratio", "times"),
    Figure("The custodian's memory with that chart", "growth", "custodian_mib", "MiB"),
    Figure("Its first screen after the custodian's restart", "growth", "screen_after_restart_s", "s"),
)


@dataclass
class Program:
    """An installed checkout, the cases to measure on it, and by case the metrics of each run."""

    checkout: Path
    cases: Sequence[str]
    protocol: int = RELEASED
    runs: dict[str, list[Json]] = field(default_factory=dict)

    def run_command(self, *arguments: str) -> Json:
        command = [str(self.checkout / ".venv/bin/caretrace"), *arguments, "--json"]
        done = subprocess.run(command, cwd=tempfile.gettempdir(), capture_output=True, text=True, check=False)
        if done.returncode:
            raise CareTraceError("bench.failed", f"{' '.join(command)}:\n{done.stderr}{done.stdout}")
        response: Json = json.loads(done.stdout)
        return response

    def list_values(self, case: str, metric: str) -> list[float]:
        return [run[metric] for run in self.runs.get(case, ()) if run[metric] is not None]


Measure = Callable[[Program], Iterator[tuple[str, Json]]]


# --- Measuring --------------------------------------------------------------------------------------------------------


def read_ledger_size(node: ClusterNode) -> dict[str, int]:
    """Count the bytes of a node's keys and values. It is paused meanwhile, so that its files stay in place."""
    send_signal(node, signal.SIGSTOP)
    try:
        with opened_copy(node.home / "data" / "ledger") as ledger:
            sizes = {area: [len(key) + len(value) for key, value in ledger.scan(area)] for area in AREAS}
    finally:
        send_signal(node, signal.SIGCONT)
    return {"ledger_bytes": sum(map(sum, sizes.values())), "state_entries": len(sizes[STATE])}


def measure_gateways(program: Program) -> Iterator[tuple[str, Json]]:
    """Yield the metrics of each case on a new network. The network also tells the program's protocol version."""
    if {*program.cases} <= {*PILOT_CASES}:
        return
    with tempfile.TemporaryDirectory(prefix="caretrace-") as folder:
        try:
            program.run_command("testnet", "up", "--dir", folder, "--relay", "--gateway", "--no-people")
            cluster = load_cluster(Path(folder))
            last = cluster.places[-1]
            program.protocol = NodeClient(last.name, last.socket, 30.0).get("/v1/status", Json)["protocol"]["version"]
            benchmark = GatewayBenchmark(cluster, history=0, read_sizes=partial(read_ledger_size, last))
            for case in GATEWAY_CASES:
                if case in program.cases or (case == "bulk" and "read" in program.cases):
                    yield case, getattr(benchmark, case)()
        finally:
            if Path(folder, TESTNET_FILE).exists():
                program.run_command("testnet", "down", "--dir", folder)


def measure_ledger(program: Program) -> Iterator[tuple[str, Json]]:
    for case, options in LEDGER_CASES.items():
        if case in program.cases:
            metrics = program.run_command("bench", "--protocol", str(program.protocol), *options)
            yield case, metrics | metrics["latency_ms"]


def measure_pilot(cases: Sequence[str], program: Program) -> Iterator[tuple[str, Json]]:
    """Run some cases on one network. This tree creates it, and runs the EHR: release 0.8.0 has no ``--pilot``."""
    wanted = [each for each in cases if each in program.cases]
    if not wanted:
        return
    with tempfile.TemporaryDirectory(prefix="caretrace-") as folder:
        cluster = create_network(Path(folder), 4, None, is_relayed=True, has_gateways=True, is_pilot=True)
        configure_pilot(cluster, has_patients=False)
        if program.checkout != ROOT:
            for node in cluster.places:
                remove_unknown_settings(node.home / "config.toml", program)
        try:
            only_the_ehr = replace(cluster, places=(), provider="")
            start_gateways(only_the_ehr)
            await_hospital_systems(only_the_ehr)
            program.run_command("testnet", "up", "--dir", folder)
            complete_pilot(cluster, lambda _: None)
            ward = Ward(cluster)
            for case in wanted:
                yield case, run_pilot_case(case, ward, PILOT_OPTIONS, program.run_command)
        finally:
            with deferring_signals():
                stop_network(cluster)


def remove_unknown_settings(file: Path, program: Program) -> None:
    """Remove what a program's source does not declare, such as ``mllp_ack`` for release 0.8.0."""
    (source,) = program.checkout.glob("node/**/config.py")  # Releases have it in different folders.
    declared = source.read_text()
    settings = tomlkit.parse(file.read_text())
    for table in (settings, settings.get("source", {})):
        for name in [name for name in table if f"\n    {name}: " not in declared]:
            del table[name]
    file.write_text(settings.as_string())


def plan_steps(programs: Sequence[Program], runs: int) -> Iterator[tuple[Measure, Program]]:
    """Yield the most important steps first. A long chart takes minutes to build, so each program gets only one."""
    own, *others = programs
    measure_growth = partial(measure_pilot, ("growth",))
    for run in range(runs):
        for measure in (measure_gateways, measure_ledger, partial(measure_pilot, ("peak", "feed"))):
            # The order alternates, so a machine that gets slower does not always burden the same program.
            for program in programs[:: -1 if run % 2 else 1]:
                yield measure, program
        if run == 0:
            yield measure_growth, own
    for program in others:
        yield measure_growth, program


def measure_programs(programs: Sequence[Program], runs: int) -> bool:
    """Measure by turns, and save each result at once. Return whether all runs have succeeded."""
    began_s = time.monotonic()
    is_complete = True
    for measure, program in plan_steps(programs, runs):
        try:
            for case, metrics in measure(program):
                program.runs.setdefault(case, []).append(metrics)
                RUNS_FILE.write_text(json.dumps({str(each.checkout): each.runs for each in programs}, indent=1))
                print(f"{time.monotonic() - began_s:3.0f} s  {program.checkout}: {case}", file=sys.stderr)
        except Exception:  # noqa: BLE001 - the other runs still count, and the exit code tells
            traceback.print_exc()
            is_complete = False
    return is_complete


def stop_for_lack_of_time() -> None:
    """Interrupt the main thread, which stops its network and reports what it has."""
    print("the remaining runs are left out for lack of time; raise --minutes", file=sys.stderr)
    os.kill(os.getpid(), signal.SIGTERM)


# --- Reporting --------------------------------------------------------------------------------------------------------


def format_number(value: float) -> str:
    return f"{float(f'{value:.3g}'):,.10g}"


def format_table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (headings, ["---"] * len(headings), *rows))


def format_median(values: Sequence[float], unit: str) -> str:
    return f"{format_number(median(values))} {unit}" if values else "not measured"


def format_figures(own: Program, other: Program | None = None, figures: Sequence[Figure] = FIGURES) -> str:
    """Return the table of all figures, and with another program also its figures and the ratio of the medians."""
    rows = []
    for figure in figures:
        values = own.list_values(figure.case, figure.metric)
        row = [figure.title, f"`{figure.case}`", format_median(values, figure.unit)]
        row.append("; ".join(map(format_number, values)))
        if other:
            others = other.list_values(figure.baseline or figure.case, figure.metric)
            row.append(format_median(others, figure.unit) + (f" (`{figure.baseline}`)" if figure.baseline else ""))
            row.append(f"{median(values) / median(others):.0%}" if values and others and median(others) else "")
        rows.append(row)
    return format_table(["figure", "case", "median", "runs", *([other.checkout.name, "ratio"] if other else [])], rows)


def describe_hardware() -> str:
    with tempfile.TemporaryDirectory() as folder:
        machine = describe_machine(Path(folder))
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.partition(": ")[2] for line in lines if line.startswith("model name")), platform.machine())
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return (
        f"{machine.cpus} cores ({model}), {memory_gib:.0f} GiB and Python {platform.python_version()}.\n"
        f"A sync on {machine.filesystem} takes {machine.fsync_ms} ms, "
        f"and a core verifies {format_number(machine.verify_per_second_one_core)} signatures a second."
    )


def replace_figures(page: Path, text: str, begin: str = BEGIN) -> None:
    """Replace what stands between the markers of a page, if it has them."""
    before, marker, rest = page.read_text().partition(begin)
    if marker:
        page.write_text(f"{before}{begin}\n\n{text}\n\n{rest[rest.index(END) :]}")


def write_pages(own: Program, hardware: str, root: Path) -> None:
    about = f"CareTrace {version('caretrace')} with protocol version {own.protocol}, on {hardware}"
    page = root / "docs" / "performance.md"
    figures, begin = (PILOT_FIGURES, PILOT_BEGIN) if own.cases == PILOT_CASES else (FIGURES, BEGIN)
    replace_figures(page, f"{format_figures(own, figures=figures)}\n\n{about}", begin)
    headlines = [each for each in figures if each.is_in_readme]
    rows = [(each.title, format_median(own.list_values(each.case, each.metric), each.unit)) for each in headlines]
    replace_figures(root / "README.md", format_table(("figure", "median"), rows), begin)


@interrupting_on_termination()
def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/measure", description=__doc__)
    parser.add_argument("--beside", type=Path, metavar="CHECKOUT", help="compare with this checkout, by turns")
    parser.add_argument("--runs", type=int, default=3, help="runs of each case but growth (3)")
    parser.add_argument("--minutes", type=float, help="stop after this time (10; 14 with --beside; 30 for the pilot)")
    parser.add_argument(
        "--case", action="append", choices=(*CASES, *PILOT_CASES), help="measure only this, and change no page"
    )
    parser.add_argument("--pilot", action="store_true", help="measure peak, feed and growth instead")
    options = parser.parse_args()
    if options.beside and not (options.beside / ".venv/bin/caretrace").exists():
        parser.error(f"{options.beside} is not installed; run its scripts/setup first")
    own = Program(ROOT, options.case or (PILOT_CASES if options.pilot else CASES))
    hardware = describe_hardware()
    other = options.beside and Program(options.beside.resolve(), [each for each in own.cases if each in COMPARED_CASES])
    usual_minutes = 14 if other else 10
    if {*own.cases} & {*PILOT_CASES}:
        usual_minutes = 30
    time_limit = threading.Timer(60 * (options.minutes or usual_minutes), stop_for_lack_of_time)
    figures = [each for each in FIGURES + PILOT_FIGURES if each.case in own.cases]
    RUNS_FILE.parent.mkdir(exist_ok=True)
    try:
        time_limit.start()
        is_complete = measure_programs([own, other] if other else [own], options.runs)
    finally:
        time_limit.cancel()
        print(f"{format_figures(own, other, figures)}\n\n{hardware}\nAll metrics are in {RUNS_FILE}.")
        if own.runs and not options.case:
            write_pages(own, hardware, ROOT)
    if any(own.list_values("peak", "violations")):
        sys.exit(f"measure: the network has violated a rule under load; see the rules in {RUNS_FILE}")
    sys.exit(0 if is_complete else 1)


if __name__ == "__main__":
    try:
        main()
    except CareTraceError as error:
        sys.exit(f"measure: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
