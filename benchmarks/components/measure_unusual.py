"""Measures the officer's imports and lists on an invented hospital, in processor time of command and node together.

.venv/bin/python -m benchmarks.components.measure_unusual day 200000
.venv/bin/python -m benchmarks.components.measure_unusual patients 100000
"""

import sys
import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from tests.support.fixtures.logs_of_other_systems_fixtures import SETTINGS
from tests.support.invented_hospital import Habits, Hospital
from tests.support.operated_nodes import Operated, operated


def measured(network: Operated, *words: str) -> dict[str, Any]:
    began = time.process_time()
    answer = network.ask(*words, "--node", "north", "--timeout", "600")
    sys.stdout.write(f"{' '.join(words[:3])}: {time.process_time() - began:.1f} s\n")
    return answer


def main(network: Operated, what: str, count: int) -> None:
    habits = Habits(lines=count, ward_staff=60, service_staff=75) if what == "day" else Habits(lines=0, patients=count)
    hospital = Hospital(habits, datetime.now(UTC).date() - timedelta(days=1), seed=1)
    hospital.write(network.folder)
    for kind in ("patients", "staff", "encounters") if what == "day" else ("patients",):
        measured(network, "officer", "import", kind, str(network.folder / f"{kind}.csv"))
    if what == "day":
        measured(network, "audit", "import", str(network.folder / "log.csv"))
        measured(network, "officer", "unusual")
        found = measured(network, "officer", "cases", "--looks", "1000")
        sys.stdout.write(f"{found['total']} cases; the planted ones are at {hospital.ranks(found['cases'])}\n")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, operated(Path(folder), version=3, settings=SETTINGS) as running:
        main(running, sys.argv[1], int(sys.argv[2]))
