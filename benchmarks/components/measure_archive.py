"""What archiving the ledger and rebuilding it cost, with one history and with ten times that history.

Each step is the operator's command. The ledger has registrations and grants, and one validator. Times are medians of
runs that alternate between both ledgers. Memory is measured with small segments and caches, which both ledgers exceed.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from itertools import islice
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.cluster.measure_start import BLOCK_MS, LedgerOfOne, calls_of, filled, memory_of, signed
from caretrace.keys.keyfile import load_key_file
from node.hospital.backup.encryption import create_backup_key
from node.hospital.backup.ledger.segments import list_segments
from node.settings.home import Home
from node.settings.membership import load_genesis
from storage.files import LEDGER_FOLDER

WITH_SMALL_LIMITS = """
from cli.main import main
from node.hospital.backup.ledger import segments
from storage import database, state, subtrees
segments.SEGMENT_BYTES = state.VALUES_BYTES_MAX = subtrees.CACHE_BYTES_MAX = 1 << 20
database.BLOCK_CACHE_BYTES = database.WRITE_BUFFER_BYTES = 1 << 20
main()
"""
SHORT_RUNS = 3
"""Commands that take about a second run so many times in each round."""


class Cost(NamedTuple):
    """A command's processor time without and with its child processes, and the time that it takes."""

    own_s: float
    total_s: float
    wall_s: float


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--transactions", type=int, default=4000, help="of the shorter history")
    parser.add_argument("--block", type=int, default=100, help="transactions in each block")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keep", type=Path, help="keep the ledgers in this folder, and use them again next time")
    arguments = parser.parse_args()
    if arguments.transactions < 12 * arguments.block:
        parser.error("give at least 12 blocks of transactions: a patient cannot grant in the block that registers her")
    with tempfile.TemporaryDirectory(prefix="caretrace-archive-") as scratch:
        histories = []
        for count in (arguments.transactions, 10 * arguments.transactions):
            home = home_with((arguments.keep or Path(scratch)) / f"n{count}", count, arguments.block)
            histories.append(MeasuredHistory(home, Path(scratch, f"measured{count}"), count))
        shorter, longer = histories
        for _ in range(arguments.rounds):
            for _ in range(SHORT_RUNS):
                shorter.time_idle_backup()
                longer.time_idle_backup()
                shorter.time_rebuild()
            longer.time_rebuild()
        short, long = (history.summarise_times() | history.measure_memory() for history in histories)
    compared = ("idle_backup_s", "rebuild_us_each", "rebuild_wall_us_each", "archive_peak_mib", "rebuild_peak_mib")
    ratios = {name: round(long[name] / short[name], 2) for name in compared}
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


class MeasuredHistory:
    """One home with its backups, and the costs of the runs so far."""

    def __init__(self, home: Home, folder: Path, count: int) -> None:
        folder.mkdir()
        self._count = count
        self._backups = folder / "backups"
        self._restored = folder / "restored"
        recipient = create_backup_key(folder / "key", None)
        self._back_up = ("backup", "create", self._backups, "--to", recipient, "--home", home.path)
        self._restore = ("restore", self._backups, "--key", folder / "key", "--home", self._restored, "--ledger")
        self._archiving = cost_of(*self._back_up)
        time.sleep(1)  # Two backups cannot have the same second. Later, a rebuild is between them.
        self._idle_backups: list[Cost] = []
        self._rebuilds: list[Cost] = []
        self._starts: list[Cost] = []

    def time_idle_backup(self) -> None:
        self._idle_backups.append(cost_of(*self._back_up))

    def time_rebuild(self) -> None:
        """Also time the same restore without an archive, which is the part that does not depend on the blocks."""
        self._rebuilds.append(cost_of(*self._restore))
        shutil.rmtree(self._restored)
        hidden = (self._backups / "ledger").rename(self._backups.with_name("hidden"))
        self._starts.append(cost_of(*self._restore))
        shutil.rmtree(self._restored)
        hidden.rename(self._backups / "ledger")

    def summarise_times(self) -> dict[str, float]:
        idle, rebuild, start = map(median_cost, (self._idle_backups, self._rebuilds, self._starts))
        archive_bytes = sum(path.stat().st_size for path in (self._backups / "ledger").iterdir())
        seconds = {
            "archive_us_each": self._archiving.total_s - idle.total_s,
            "rebuild_us_each": rebuild.own_s - start.own_s,
            "signatures_us_each": rebuild.total_s - rebuild.own_s,
            "rebuild_wall_us_each": rebuild.wall_s - start.wall_s,
        }
        return {
            "transactions": self._count,
            "archive_bytes_each": archive_bytes // self._count,
            "idle_backup_s": round(idle.total_s, 3),
            **{name: round(total_s / self._count * 1e6) for name, total_s in seconds.items()},
        }

    def measure_memory(self) -> dict[str, float]:
        shutil.rmtree(self._backups / "ledger")
        return {
            "archive_peak_mib": peak_mib_of(*self._back_up, "--only", "ledger"),
            "rebuild_peak_mib": peak_mib_of(*self._restore),
            "small_segments": len(list_segments(self._backups / "ledger")),
        }


def median_cost(costs: list[Cost]) -> Cost:
    return Cost(*map(median, zip(*costs, strict=True)))


def cost_of(*arguments: str | Path) -> Cost:
    began = time.monotonic()
    command = subprocess.Popen([sys.executable, "-m", "cli.main", *arguments], stdout=subprocess.DEVNULL)
    os.waitid(os.P_PID, command.pid, os.WEXITED | os.WNOWAIT)
    wall_s = time.monotonic() - began
    ticks = Path(f"/proc/{command.pid}/stat").read_text().split()[13:17]
    assert command.wait() == 0, arguments
    user_s, system_s, *children_s = (int(count) / os.sysconf("SC_CLK_TCK") for count in ticks)
    return Cost(user_s + system_s, user_s + system_s + sum(children_s), wall_s)


def peak_mib_of(*arguments: str | Path) -> float:
    """Sample the main process's own memory. LevelDB's mapped tables do not count: the kernel takes them back."""
    command = subprocess.Popen([sys.executable, "-c", WITH_SMALL_LIMITS, *arguments], stdout=subprocess.DEVNULL)
    peak_mib = 0.0
    while command.poll() is None:
        with suppress(KeyError):  # It has just ended.
            peak_mib = max(peak_mib, memory_of(command.pid)["own_memory_mib"])
        time.sleep(0.01)
    assert command.returncode == 0, arguments
    return peak_mib


if __name__ == "__main__":
    main()
