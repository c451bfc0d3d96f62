"""Repeats ``caretrace bench`` and prints medians; with two commits, runs them by turns and prints ratios.

``scripts/bench`` starts it. This tree's benchmark founds the network and makes the load, so only the nodes differ. Both
commits must support the protocol version: for an older one, give ``--protocol``.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
FIGURES = ("checks_per_tx", "cpu_ms_per_tx", "check_us", "committed_per_second", "p50", "p99", "disk_bytes_per_tx")
OF_CASES = (
    "checks",
    "cpu_ms",
    "per_second",
    "p50_ms",
    "blocks",
    "confirmed_after_s",
    "ratio",
    "search_ratio",
    "gateway_growth_mib",
    "seconds",
)
THESE_FILES = "this tree"

Run = dict[str, Any]


def export(commit: str, folder: Path) -> Path:
    """Write a commit's program to a new folder."""
    archive = subprocess.run(["git", "archive", commit, "--", ":!tests"], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        sys.exit(f"bench: cannot read commit {commit}: {archive.stderr.decode().strip()}")
    folder.mkdir()
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)
    if any(folder.glob("**/compiled.c")):
        subprocess.run([sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"], cwd=folder, check=True)
    return folder


def run_once(source: Path, options: list[str]) -> Run:
    """Run the benchmark on nodes of the program in a folder, and return its figures."""
    # The nodes inherit PYTHONPATH, but not the benchmark's own sys.path.
    program = f"import sys; sys.path.insert(0, {str(ROOT)!r}); from cli.main import main; main()"
    command = [sys.executable, "-P", "-c", program, "bench", "--json", *options]
    done = subprocess.run(
        command, env=os.environ | {"PYTHONPATH": str(source)}, capture_output=True, text=True, check=False
    )
    if done.returncode:
        sys.exit(f"bench: a run failed with exit code {done.returncode}:\n{done.stderr}{done.stdout}")
    answer: Run = json.loads(done.stdout)
    answer |= answer.get("latency_ms", {})
    cases = answer.get("records", {}).items()
    return {name: answer.get(name) for name in FIGURES} | {
        f"{case}.{name}": figures.get(name) for case, figures in cases for name in OF_CASES
    }


def summary(runs: list[list[Run]]) -> dict[str, dict[str, Any]]:
    """Return each figure's values and median for each program.

    With two programs, ``ratio`` is the median of new / old over the pairs of runs: a machine's speed drifts less
    within a pair. A figure that a run lacks, such as a latency in a very short window, is left out.
    """
    figures: dict[str, dict[str, Any]] = {}
    for name in runs[0][0]:
        values = [[run[name] for run in of_program] for of_program in runs]
        if all(None not in each for each in values):
            figures[name] = {"values": values, "medians": [median(each) for each in values]}
            if len(values) == 2 and all(values[0]):
                figures[name]["ratio"] = round(median(new / old for old, new in zip(*values, strict=True)), 3)
    return figures


def table(names: list[str], figures: dict[str, dict[str, Any]]) -> str:
    lines = [["median (range)", *names, *["new / old"] * (len(names) - 1)]]
    for name, figure in figures.items():
        cells = [f"{median(each):g} ({min(each):g}-{max(each):g})" for each in figure["values"]]
        lines.append([name, *cells, *([f"{figure['ratio']:.3f}"] if "ratio" in figure else [])])
    return "\n".join("  ".join(cell.ljust(24) for cell in line).rstrip() for line in lines)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="scripts/bench", epilog="All other options go to caretrace bench.", allow_abbrev=False
    )
    parser.add_argument("--runs", type=int, default=3, help="runs of each program (3)")
    parser.add_argument("--compare", nargs="+", default=[], metavar="COMMIT", help="OLD, or OLD and NEW")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    asked, options = parser.parse_known_args()
    if asked.runs < 1 or len(asked.compare) > 2:
        parser.error("--runs requires at least 1, and --compare one or two commits")
    names = [*asked.compare, THESE_FILES][:2]
    runs: list[list[Run]] = [[] for _ in names]
    with tempfile.TemporaryDirectory(prefix="caretrace-commits-") as folder:
        sources = [export(commit, Path(folder, str(side))) for side, commit in enumerate(asked.compare)] + [ROOT]
        for number in range(asked.runs):
            # Old, new, new, old, ...: a machine that gets slower does not always burden the same program.
            for side in sorted(range(len(names)), reverse=number % 2 == 1):
                runs[side].append(run := run_once(sources[side], options))
                costs = (f"{name} {value}" for name, value in run.items() if "checks" in name and value)
                print(f"run {number + 1}, {names[side]}: {', '.join(costs)}", file=sys.stderr)
    figures = summary(runs)
    print(json.dumps({"programs": names, "figures": figures}) if asked.json else table(names, figures))


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
