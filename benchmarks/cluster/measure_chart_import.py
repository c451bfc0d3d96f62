"""What it costs to import a patient's file, to import it again, to list its records and to export them.

``python -m benchmarks.cluster.measure_chart_import [ENTRIES [PROTOCOL]]`` starts a network of four nodes, which
follows that version of the protocol. It prints a line of JSON for each command: its seconds, and the milliseconds of
processor time that the command and its node took for each entry.
"""

import json
import os
import sys
import time
from pathlib import Path
from resource import RUSAGE_CHILDREN, getrusage
from tempfile import TemporaryDirectory

from tests.support.running_network import RunningNetwork, running_network

ENTRIES = 100


def bundle(count: int) -> str:
    """Write results of one length, so that the node cannot tell them apart by that."""
    results = [
        {"resourceType": "Observation", "id": f"result-{number:06}", "subject": {"reference": "Patient/p1"}}
        for number in range(count)
    ]
    entries = [{"resource": each} for each in ({"resourceType": "Patient", "id": "p1"}, *results)]
    return json.dumps({"resourceType": "Bundle", "entry": entries})


def processor_s(network: RunningNetwork) -> float:
    """Return the processor time of north's node and of all commands that have ended."""
    pid = network.place("north").pid
    commands = getrusage(RUSAGE_CHILDREN)
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    ticks = int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK") + commands.ru_utime + commands.ru_stime


def measure(network: RunningNetwork, what: str, count: int, *arguments: str) -> None:
    """Run a command to its end, however long it takes, and print what it cost."""
    began = time.monotonic()
    before_s = processor_s(network)
    command = network.begin(*arguments, "--node", "north", "--json")
    answer, errors = command.communicate()
    assert command.returncode == 0, f"{arguments}: {answer}{errors}"
    taken_s = time.monotonic() - began
    processor_ms = (processor_s(network) - before_s) * 1000 / count
    line = {"what": what, "entries": count, "seconds": round(taken_s, 1), "processor_ms": round(processor_ms, 1)}
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


def main() -> None:
    """Measure, and print."""
    count = int(sys.argv[1]) if sys.argv[1:] else ENTRIES
    version = ("--protocol", sys.argv[2]) if sys.argv[2:] else ()
    with TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "net", *version) as network:
        network.enrol()
        path = network.folder / "bundle.json"
        path.write_text(bundle(count))
        importing = ("record", "import", str(path), "--patient", "pia")
        measure(network, "import", count, *importing)
        measure(network, "import again", count, *importing)
        network.kill("north")
        network.start("north")
        measure(network, "import after a restart", count, *importing)
        measure(network, "list", count, "record", "list", "--patient", "pia")
        measure(network, "export", count, "patient", "export", "--as", "pia", "--out", str(network.folder / "file"))


if __name__ == "__main__":
    main()
