"""What archiving the ledger and rebuilding it cost, with one history and with ten times that history.

Each step is the operator's command. The ledger has registrations and grants, and one validator.
"""

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import time
from itertools import islice
from pathlib import Path
from statistics import median_low
from typing import NamedTuple

from benchmarks.cluster.measure_start import BLOCK_MS, LedgerOfOne, calls_of, filled, signed
from caretrace.keys.keyfile import load_key_file
from node.hospital.backup.encryption import create_backup_key
from node.settings.home import Home
from node.settings.membership import load_genesis
from storage.files import LEDGER_FOLDER

# A child's peak memory includes that of the process that has forked it, so a small process measures the command.
MEASURING = """
import os, resource, subprocess, sys
command = subprocess.Popen([sys.executable, "-m", "cli.main", *sys.argv[1:]], stdout=subprocess.DEVNULL)
os.waitid(os.P_PID, command.pid, os.WEXITED | os.WNOWAIT)
own_ticks = sum(map(int, open(f"/proc/{command.pid}/stat").read().split()[13:15]))
assert command.wait() == 0
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print(own_ticks / os.sysconf("SC_CLK_TCK"), usage.ru_utime + usage.ru_stime, usage.ru_maxrss >> 10)
"""


class Cost(NamedTuple):
    """A command's processor time without and with its child processes, and the peak memory of the largest."""

    own_s: float
    total_s: float
    peak_mib: float


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--transactions", type=int, default=10_000, help="of the shorter history")
    parser.add_argument("--block", type=int, default=100, help="transactions in each block")
    parser.add_argument("--keep", type=Path, help="keep the ledgers in this folder, and use them again next time")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="caretrace-archive-") as scratch:
        counts = (arguments.transactions, 10 * arguments.transactions)
        homes = [home_with((arguments.keep or Path(scratch)) / f"n{count}", count, arguments.block) for count in counts]
        short = measure(homes[0], Path(scratch, "short"), counts[0], runs=5)
        long = measure(homes[1], Path(scratch, "long"), counts[1], runs=1)
    ratios = {name: round(long[name] / short[name], 2) for name in ("idle_backup_s", "rebuild_us_each")}
    sys.stdout.write(json.dumps({"short": short, "long": long, "ratios": ratios}, indent=1) + "\n")


def home_with(folder: Path, count: int, block_size: int) -> Home:
    """Return the home of a stopped node with so many transactions."""
    is_new = not folder.exists()
    home = Home(filled(folder, 0).places[0].home)
    if is_new:
        shutil.rmtree(home.path / "data")
        genesis = load_genesis(home)
        seeds = load_key_file(home.key_file).open_secrets(None)
        ledger = LedgerOfOne(home.path / "data" / LEDGER_FOLDER, genesis, seeds["node"])
        time_ms = round(time.time() * 1000) - (count // block_size + 1) * BLOCK_MS
        calls = calls_of(genesis, seeds["service"], count)
        while transactions := [signed(genesis, time_ms, *call) for call in islice(calls, block_size)]:
            ledger.append(transactions, time_ms)
            time_ms += BLOCK_MS
        ledger.database.flush()
        ledger.close()
    return home


def measure(home: Home, folder: Path, count: int, runs: int) -> dict[str, float]:
    folder.mkdir()
    backups = folder / "backups"
    back_up = ("backup", "create", backups, "--to", create_backup_key(folder / "key", None), "--home", home.path)
    restore = ("restore", backups, "--key", folder / "key", "--home", folder / "restored")
    archiving = run(*back_up)
    idle_s = min(run(*back_up).total_s for _ in range(3))
    rebuilds = []
    for _ in range(runs):
        shutil.rmtree(folder / "restored", ignore_errors=True)
        run(*restore)
        rebuilds.append(run(*restore, "--ledger"))
    rebuilding = median_low(rebuilds)
    start_s = min(run(*restore, "--ledger").total_s for _ in range(3))
    return {
        "transactions": count,
        "archive_bytes_each": sum(path.stat().st_size for path in (backups / "ledger").iterdir()) // count,
        "archive_us_each": round((archiving.total_s - idle_s) / count * 1e6),
        "archive_peak_mib": archiving.peak_mib,
        "idle_backup_s": round(idle_s, 2),
        "rebuild_us_each": round((rebuilding.own_s - start_s) / count * 1e6),
        "signatures_us_each": round((rebuilding.total_s - rebuilding.own_s) / count * 1e6),
        "rebuild_peak_mib": rebuilding.peak_mib,
    }


def run(*arguments: str | Path) -> Cost:
    time.sleep(1)  # Two backups cannot have the same second.
    return Cost(*map(float, subprocess.check_output([sys.executable, "-c", MEASURING, *arguments]).split()))


if __name__ == "__main__":
    main()
