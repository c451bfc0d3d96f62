"""What a node of an idle network uses: share of a core, and memory."""

import argparse
import json
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

from testnet.bench import _tell
from testnet.lifecycle import create_or_start_network, stop_network

SETTLE_S = 15.0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=60.0)
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="caretrace-idle-"))
    cluster = create_or_start_network(folder / "net", arguments.nodes, "pbft", None, _tell)
    try:
        time.sleep(SETTLE_S)
        pids = [pid for place in cluster.places if (pid := place.pid) is not None]
        before = list(map(used_s, pids))
        since = time.monotonic()
        time.sleep(arguments.seconds)
        lasted_s = time.monotonic() - since
        shares = [100 * (used_s(pid) - was) / lasted_s for pid, was in zip(pids, before, strict=True)]
        memory = [resident_mib(pid) for pid in pids]
    finally:
        stop_network(cluster)
        shutil.rmtree(folder, ignore_errors=True)
    found = {"core_percent": [round(share, 2) for share in shares], "memory_mib": memory}
    sys.stdout.write(json.dumps(found, indent=1) + "\n")


def used_s(pid: int) -> float:
    """Processor time of a process so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_mib(pid: int) -> int:
    """Memory that a process has now."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") >> 20


if __name__ == "__main__":
    main()
