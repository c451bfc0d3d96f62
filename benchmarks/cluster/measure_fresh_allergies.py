"""How much later a physician gets allergies because their hospital first asks its EHR again.

``python -m benchmarks.cluster.measure_fresh_allergies`` starts a network of its own, and an EHR that answers at
once. It prints a line of JSON for each step, with the median and the longest time in seconds. It fails if asking again
costs more than half a second.
"""

import json
import statistics
import sys
import time
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from testnet.fhir_client import FhirClient
from tests.support.mock_ehr import SYSTEM, MockEhr, entry, mock_ehr, patient
from tests.support.patience import until
from tests.support.running_network import RunningNetwork, running_network

ALLERGY = "AllergyIntolerance"
LATER_S_MAX = 0.5
TIMES = 9
NORTH = ("--node", "north")


def tell(step: str, seconds: list[float]) -> None:
    times = {"median_s": round(statistics.median(seconds), 2), "longest_s": round(max(seconds), 2)}
    sys.stdout.write(json.dumps({"what": step, "times": len(seconds), **times}) + "\n")


def measure(network: RunningNetwork, ehr: MockEhr) -> float:
    """Return how much later the allergies come, by the medians."""
    file = network.folder / "north" / "config.toml"
    settings = f'patient_number_system = "{SYSTEM}"\n{file.read_text()}\n[source]\nfhir = "{ehr.base}"\n'
    numbers = count()

    def add_allergy() -> None:
        number = next(numbers)
        ehr.put(entry(ALLERGY, f"a{number}", f"Substance {number}"))

    def restart(fresh_seconds: int) -> None:
        file.write_text(f"{settings}fresh_seconds = {fresh_seconds}\n")
        network.restart("north")
        network.settle()

    ehr.put(patient("p1", "4711"))
    for _ in range(3):
        add_allergy()
    restart(3600)
    did = network.ask("key", "new", "pia", "--no-passphrase")["did"]
    network.ask("patient", "register", "--as", "pia", *NORTH)
    name = ("--given", "Pia", "--family", "Sommer", "--born", "1951-02-09")
    network.ask("patient", "name", "4711", *name, "--patient", "pia", *NORTH)
    network.ask("consent", "grant", "--patient", "pia", "--to", "south", "--purpose", "TREAT", *NORTH)
    network.ask("source", "pull", "4711", *NORTH)
    south = network.ask("testnet", "status")["nodes"][1]
    physician = FhirClient(south["fhir"], south["token"])

    def total() -> int | None:
        return physician.ask(f"/{ALLERGY}?patient={did}").get("total")

    def time_search(expected: int) -> float:
        began = time.monotonic()
        assert total() == expected
        return time.monotonic() - began

    def series(step: str, *, is_changing: bool = False) -> float:
        until(total)
        known = total() or 0
        seconds = []
        for _ in range(TIMES):
            if is_changing:
                add_allergy()
                known += 1
            time.sleep(1.2)
            seconds.append(time_search(known))
        tell(step, seconds)
        return statistics.median(seconds)

    of_copy = series("allergies from the copy")
    restart(1)
    asked_again = series("allergies after asking the EHR again")
    with_new = series("the same, with a new allergy each time", is_changing=True)
    return max(asked_again, with_new) - of_copy


def main() -> None:
    with (
        TemporaryDirectory() as folder,
        mock_ehr() as ehr,
        running_network(Path(folder) / "net", "--gateway", is_one_story=True) as network,
    ):
        later_s = measure(network, ehr)
    tell("later than from the copy", [later_s])
    sys.exit(later_s > LATER_S_MAX)


if __name__ == "__main__":
    main()
