"""How long a write and a read wait with a journal, and a feed's rate with a distant share.

Home and backups share one disk.
"""

import json
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.support.mixed_load import LoadedHospital
from tests.support.running_network import running_network

TURNS = 60
MESSAGES = 300
DISTANT_SHARE = """
import sys, time
if "start" in sys.orig_argv:
    from node.hospital.backup.journal import sender
    send = sender.send_entries
    sender.send_entries = lambda *arguments: time.sleep(0.01) or send(*arguments)
"""
"""Makes each file of the journal take 10 ms longer."""


def wait_ms(write: Callable[[int], object], number: int) -> float:
    started = time.perf_counter()
    assert write(number)
    return 1000 * (time.perf_counter() - started)


def hospital_in(stack: ExitStack, folder: Path, **options: Any) -> LoadedHospital:
    folder.mkdir()
    network = stack.enter_context(running_network(folder / "net", "--gateway", **options))
    return LoadedHospital(network, folder / "backups")


def median_waits(folder: Path) -> dict[str, float]:
    with ExitStack() as stack:
        north = hospital_in(stack, folder / "near")
        medians = {}
        for kind in ("HL7 results", "FHIR writes", "reads"):
            waits = []
            for _ in range(TURNS):
                waits.append(wait_ms(north.writers()[kind], next(north.numbers)))
                time.sleep(0.15)  # For the conversion.
            medians[kind] = round(statistics.median(waits), 1)
        return medians


def feed_rate(folder: Path) -> dict[str, float]:
    (folder / "sitecustomize.py").write_text(DISTANT_SHARE)
    with ExitStack() as stack:
        north = hospital_in(stack, folder / "distant", environment={"PYTHONPATH": str(folder)})
        waits = [wait_ms(north.send_result, next(north.numbers)) for _ in range(MESSAGES)]
        assert "only on this machine" not in north.network.log("north"), "the node has stopped waiting"
        return {"per_s": round(1000 / statistics.mean(waits), 1), "median_ms": round(statistics.median(waits), 1)}


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="caretrace-") as folder:
        print(json.dumps({"distant_feed": feed_rate(Path(folder))}), flush=True)
        print(json.dumps({"median_ms": median_waits(Path(folder))}))


if __name__ == "__main__":
    main()
