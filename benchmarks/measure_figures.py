"""Measures the tables of docs/performance.md, and writes each when it is done. The main figures go to README.md."""

import argparse
import json
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.costs.comparison import COMPARISONS, compare_costs
from benchmarks.figures.steps import ROOT, MeasureCase, Program, Step
from benchmarks.figures.tables import (
    GROWTH,
    PILOT,
    RECORDS,
    TABLES,
    TRANSACTIONS,
    Table,
    calculate_figure,
    describe_hardware,
    format_figures,
    write_table,
)
from caretrace.client.errors import CareTraceError
from testnet.cluster import interrupting_on_termination

RUNS_FILE = ROOT / "build" / "measurements.json"
COMPARED_CASES = ("transactions", "bulk", "distant", "unpaged", "screen", "waiting", "feed", "matched")


class Measurement:
    """Measures one program, or two by turns. Each result is saved at once, and a failure ends only its own run."""

    def __init__(self, own: Program, other: Program | None, runs: int) -> None:
        self.has_failed = False
        self._own = own
        self._other = other
        self._programs = [own, other] if other else [own]
        self._runs = runs
        self._began_s = time.monotonic()

    def measure_table(self, table: Table, hardware: str, pages_root: Path | None) -> None:
        """Print a table, and write it to the pages under ``pages_root``. After an interruption it has gaps."""
        figures = [figure for figure in table.figures if figure.case in self._own.cases]
        try:
            for step in table.steps:
                with self._reporting_failure():
                    self._run_step(step)
        finally:
            print(f"{format_figures(figures, self._own, self._other)}\n", flush=True)
            if pages_root and any(case in self._own.runs for case in table.cases):
                write_table(table, self._own, hardware, pages_root)
        if any(calculate_figure(figure, self._own) is None for figure in figures):
            self.has_failed = True

    def _run_step(self, step: Step) -> None:
        with ExitStack() as networks:
            turns = []
            for program in self._programs:
                if any(case in program.cases for case in step.cases):
                    with self._reporting_failure():
                        turns.append((program, networks.enter_context(step.start(program))))
            for _ in range(self._runs if step.is_repeated else 1):
                for case in step.cases:
                    for program, measure in turns:
                        self._run_case(case, program, measure)
                turns.reverse()  # A machine that gets slower must not always burden the same program.

    def _run_case(self, case: str, program: Program, measure: MeasureCase) -> None:
        if case not in program.cases:
            return
        with self._reporting_failure():
            metrics = measure(case)
            program.runs.setdefault(case, []).append(metrics)
            all_runs = {str(measured.checkout): measured.runs for measured in self._programs}
            RUNS_FILE.write_text(json.dumps(all_runs, indent=1))
            print(f"{time.monotonic() - self._began_s:3.0f} s  {program.checkout}: {case}", file=sys.stderr)

    @contextmanager
    def _reporting_failure(self) -> Iterator[None]:
        try:
            yield
        except Exception:  # noqa: BLE001 - the other runs still count, and the exit code tells
            traceback.print_exc()
            self.has_failed = True


def stop_for_lack_of_time() -> None:
    """Interrupt the main thread, which stops its network and reports what it has."""
    print("the remaining runs are left out for lack of time; raise --minutes", file=sys.stderr)
    os.kill(os.getpid(), signal.SIGTERM)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/measure", description=__doc__)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument(
        "--table",
        action="append",
        choices=[table.name for table in TABLES],
        help="measure these tables, in this order (transactions and records)",
    )
    choice.add_argument("--pilot", action="store_true", help="measure the tables pilot and growth")
    choice.add_argument(
        "--case",
        action="append",
        metavar="CASE",
        choices=[case for table in TABLES for case in table.cases],
        help="measure only these, and change no page: %(choices)s",
    )
    choice.add_argument(
        "--cost",
        nargs="*",
        metavar="LOAD",
        choices=[comparison.name for comparison in COMPARISONS],
        help="print the processor time of these loads, or of all, and change no page: %(choices)s",
    )
    parser.add_argument("--turns", type=int, help="turns of each load of --cost (2 to 10)")
    parser.add_argument(
        "--beside",
        type=Path,
        metavar="CHECKOUT",
        help=f"compare with this checkout, by turns: each --case or --cost, or else {', '.join(COMPARED_CASES)}",
    )
    parser.add_argument("--runs", type=int, default=3, help="runs of each case but peak, growth and other networks (3)")
    parser.add_argument("--minutes", type=float, default=30, help="stop after this time, with the results so far (30)")
    options = parser.parse_args()
    if options.beside and not (options.beside / ".venv/bin/caretrace").exists():
        parser.error(f"{options.beside} is not installed; run its scripts/setup first")
    if options.case and "read" in options.case:
        options.case.append("bulk")  # It ingests the records that are read.
    return options


def choose_tables(options: argparse.Namespace) -> list[Table]:
    if options.case:
        return [table for table in TABLES if any(case in options.case for case in table.cases)]
    if options.table:
        return [table for name in options.table for table in TABLES if table.name == name]
    return [PILOT, GROWTH] if options.pilot else [TRANSACTIONS, RECORDS]


def measure_costs(options: argparse.Namespace) -> None:
    chosen = [each for each in COMPARISONS if each.name in options.cost or not options.cost]
    checkouts = [ROOT, options.beside.resolve()] if options.beside else [ROOT]
    compare_costs(chosen, [Program(checkout, ()) for checkout in checkouts], options.turns)


def measure_tables(options: argparse.Namespace) -> None:
    tables = choose_tables(options)
    own = Program(ROOT, options.case or [case for table in tables for case in table.cases])
    other = options.beside and Program(options.beside.resolve(), options.case or COMPARED_CASES)
    hardware = describe_hardware()
    measurement = Measurement(own, other, options.runs)
    RUNS_FILE.parent.mkdir(exist_ok=True)
    try:
        for table in tables:
            measurement.measure_table(table, hardware, None if options.case else ROOT)
    finally:
        print(f"{hardware}\nAll metrics are in {RUNS_FILE}.")
    if any(own.list_values("peak", "violations")):
        sys.exit(f"measure: the network has violated a rule under load; see the rules in {RUNS_FILE}")
    if measurement.has_failed:
        sys.exit("measure: a run has failed, or a figure is missing; see above")


@interrupting_on_termination()
def main() -> None:
    options = parse_options()
    time_limit = threading.Timer(60 * options.minutes, stop_for_lack_of_time)
    try:
        time_limit.start()
        if options.cost is None:
            measure_tables(options)
        else:
            measure_costs(options)
    finally:
        time_limit.cancel()


if __name__ == "__main__":
    try:
        main()
    except CareTraceError as error:
        sys.exit(f"measure: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
