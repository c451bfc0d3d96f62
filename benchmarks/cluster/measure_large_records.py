"""What a large record costs on four nodes: seconds from hospital to hospital, the memory of all who carry it, and how
long grants take meanwhile that have nothing to do with it.

``python -m benchmarks.cluster.measure_large_records [MIB]`` starts a network of its own, and prints what it saw as
JSON.
"""

import json
import os
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from hashlib import sha256
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from caretrace.protocol.consent import Grant
from tests.support.raw_transactions import caller, ordered, provision
from tests.support.running_network import RunningNetwork, running_network

MIB = 1 << 20
QUIET_S = 10


@dataclass(frozen=True)
class Cost:
    """Seconds of a command, the most memory it had, and by how much the nodes' peaks grew (MiB)."""

    seconds: float
    command_mib: int
    grew_mib: dict[str, int]


def main() -> None:
    """Measure, and print."""
    size_mib = int(sys.argv[1]) if sys.argv[1:] else 1024
    with TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "net") as network:
        network.enrol()
        network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
        content = network.folder / "scan.dcm"
        out = network.folder / "read.dcm"
        digest = write_random(content, size_mib)
        with beside(network) as before:
            time.sleep(QUIET_S)
        with beside(network) as while_added:
            added, answer = add(network, content)
        with beside(network) as while_read:
            read, again = get(network, answer["record"], out)
        assert again["sha256"] == digest, "what was read is what was added"
        result = {"mib": size_mib, "add": asdict(added), "get": asdict(read)}
        grants = {"before": before, "while_added": while_added, "while_read": while_read}
        result["grants_ms"] = {when: {"p50": median(times), "worst": max(times)} for when, times in grants.items()}
    sys.stdout.write(json.dumps(result) + "\n")


@contextmanager
def beside(network: RunningNetwork) -> Iterator[list[int]]:
    """Hand in one grant after the other at a node that carries nothing; gives the milliseconds that each took."""
    pia = caller(network, "pia", "north")
    times = list[int]()
    is_over = threading.Event()

    def work() -> None:
        while not is_over.wait(0.1):
            began = time.monotonic()
            ordered(network, "west", pia.call("consent.grant", Grant(provision(), None)))
            times.append(round((time.monotonic() - began) * 1000))

    with ThreadPoolExecutor(1) as threads:
        working = threads.submit(work)
        try:
            yield times
        finally:
            is_over.set()
            working.result()


def write_random(path: Path, size_mib: int) -> str:
    """Make a file that nothing can compress; returns its SHA-256."""
    digest = sha256()
    with path.open("wb") as file:
        for _ in range(size_mib):
            piece = os.urandom(MIB)
            digest.update(piece)
            file.write(piece)
    return digest.hexdigest()


def add(network: RunningNetwork, content: Path) -> tuple[Cost, dict[str, str]]:
    """Add a file as a record of pia's at north."""
    return _run(network, "record", "add", str(content), "--patient", "pia", "--category", "imaging", "--node", "north")


def get(network: RunningNetwork, record: str, out: Path) -> tuple[Cost, dict[str, str]]:
    """Read a record as ben of south."""
    how = ("--as", "ben", "--purpose", "TREAT", "--node", "south", "--out", str(out))
    return _run(network, "record", "get", record, *how)


def peak_mib(pid: int | None) -> int:
    """The most memory that a process has had so far; 0 if it has just ended."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except FileNotFoundError:
        return 0
    return int((status.partition("VmHWM:")[2].split() or ["0"])[0]) // 1024


def _run(network: RunningNetwork, *arguments: str) -> tuple[Cost, dict[str, str]]:
    nodes = {name: network.place(name).pid for name in ("north", "south")}
    before = {name: peak_mib(pid) for name, pid in nodes.items()}
    began = time.monotonic()
    command_mib = 0
    command = network.begin(*arguments, "--json")
    while command.poll() is None:
        command_mib = max(command_mib, peak_mib(command.pid))
        time.sleep(0.02)
    seconds = round(time.monotonic() - began, 2)
    answer, errors = command.communicate()
    assert command.returncode == 0, f"{arguments}: {answer}{errors}"
    grew = {name: peak_mib(pid) - before[name] for name, pid in nodes.items()}
    return Cost(seconds, command_mib, grew), json.loads(answer)


if __name__ == "__main__":
    main()
