"""Measures a day of a large hospital's accesses: the processor time of command and node, and the bytes on the disk.

.venv/bin/python -m benchmarks.components.measure_access_log [EVENTS]
"""

import json
import random
import sqlite3
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

from tests.support.ehr_events import audit_event
from tests.support.operated_nodes import operated

PATIENTS = 30_000
STAFF = 3_000
HOUR_MS = 3_600_000
BUSY = [1, 1, 1, 1, 1, 2, 5, 10, 14, 14, 13, 11, 9, 12, 13, 12, 10, 7, 5, 4, 3, 3, 2, 2]
KINDS = ["Observation", "DiagnosticReport", "MedicationRequest", "Condition", "DocumentReference"]


def events_of(hour: int, count: int) -> Iterator[str]:
    """One event in a hundred is about nobody, and five are ward lists."""
    dice = random.Random(hour)
    for _ in range(count * BUSY[hour] // sum(BUSY) + (hour < 12)):
        roll = dice.random()
        who = dice.randrange(STAFF)
        size = 0 if roll < 0.01 else dice.randint(2, 18) if roll < 0.062 else 1
        patients = [int(PATIENTS * dice.random() ** 2) for _ in range(size)]
        at = datetime(2024, 12, 20, hour, *divmod(dice.randrange(3600), 60), dice.randrange(1000) * 1000, tzinfo=UTC)
        what = f"{dice.choice(KINDS)}/{dice.randrange(10**6)}"
        yield json.dumps(audit_event(patients, at.isoformat(), f"u{who}", f"Person {who}", what)) + "\n"


def used_mib(paths: Iterator[Path]) -> float:
    """Free pages do not count: the next lines use them."""
    query = "SELECT (page_count - freelist_count) * page_size FROM "
    query += "pragma_page_count, pragma_freelist_count, pragma_page_size"
    total = 0
    for path in paths:
        with closing(sqlite3.connect(path)) as file:
            total += file.execute(query).fetchone()[0]
    return total / (1 << 20)


def measure(count: int, deliveries: list[list[int]]) -> str:
    with tempfile.TemporaryDirectory() as name, operated(Path(name)) as network:
        log = network.nodes["north"].access_log
        path = Path(name) / "day"
        taking_s = 0.0
        sealing_s = 0.0
        lines = 0
        for number, hours in enumerate(deliveries):
            with path.open("w") as file:
                file.writelines(event for hour in hours for event in events_of(hour, count))
            began = time.process_time()
            lines += network.ask("audit", "import", str(path), "--node", "north")["lines"]
            taken = time.process_time()
            log.prepare(number, network.chain.time_ms)
            log.confirm(number, bytes(1500))
            taking_s = taking_s + taken - began
            sealing_s = sealing_s + time.process_time() - taken
        folder = network.nodes["north"].folder / "own_log"
        month, people = (used_mib(folder.glob(pattern)) for pattern in ("2*.db", "people.db"))
        sizes = f"{month:.1f} MiB, and {people:.1f} MiB for new patients"
        return f"{lines} lines, taken in {taking_s:.0f} s and sealed in {sealing_s:.0f} s of processor time; {sizes}"


if __name__ == "__main__":
    events = int(sys.argv[1]) if sys.argv[1:] else 200_000
    for way, hours in (("in one file", [list(range(24))]), ("hour by hour", [[hour] for hour in range(24)])):
        sys.stdout.write(f"{events} events {way}: {measure(events, hours)}\n")
