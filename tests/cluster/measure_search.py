"""How long a clinician waits for a patient's 30 newest results, which another hospital holds.

``python -m tests.cluster.measure_search [RESULTS]`` starts a network of its own. The patient gets 2,000 results, eight
a day, in no order. It prints a line of JSON for each step, with the median and the longest time in seconds.
"""

import json
import random
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

from caretrace.client.http import Json
from caretrace.protocol.record import REGISTERED_MAX
from node.servers.api.responses import RecordUpload
from tests.cluster.measure_gateway import PATIENCE_S, Software, tell, timed
from tests.support.running_network import RunningNetwork, running_network

RESULTS = 2000
PAGE = 30
TIMES = 5
LAB = [{"coding": [{"system": "http://terminology.hl7.org/CodeSystem/observation-category", "code": "laboratory"}]}]


def add_results(network: RunningNetwork, patient: str, numbers: list[int]) -> None:
    """Give a patient results at north. A higher number is a later result, and its value."""
    node = network.node("north", PATIENCE_S)
    for first in range(0, len(numbers), REGISTERED_MAX):
        some = [_result(number) for number in numbers[first : first + REGISTERED_MAX]]
        node.post_msgpack("/v1/records", some, Json, several="true", patient=patient)
    network.settle()


def _result(number: int) -> RecordUpload:
    moment = datetime(2020, 1, 1, tzinfo=UTC) + timedelta(hours=3 * number)
    resource = {"resourceType": "Observation", "status": "final", "category": LAB, "code": {"text": "Potassium"}}
    resource |= {"effectiveDateTime": moment.isoformat(), "valueInteger": number}
    return RecordUpload(content=json.dumps(resource).encode(), category="laboratory", date=moment.date().isoformat())


def new_patient(network: RunningNetwork, name: str, results: int) -> str:
    """Register a patient who has results at north, and lets south read them. Returns the DID."""
    network.ask("key", "new", name, "--no-passphrase")
    network.ask("patient", "register", "--as", name, "--node", "north")
    network.ask("consent", "grant", "--patient", name, "--to", "south", "--purpose", "TREAT", "--node", "north")
    did = str(network.ask("key", "show", name)["did"])
    add_results(network, did, random.Random(0).sample(range(results), results))
    return did


def measure(network: RunningNetwork, results: int) -> None:
    """Search at south, and check each answer."""
    other, did = new_patient(network, "ole", PAGE), new_patient(network, "pia", results)
    south = network.ask("testnet", "status")["nodes"][1]
    physician = Software(south["fhir"], south["token"])

    def search(patient: str, count: int) -> None:
        found = physician.ask(f"/Observation?patient={patient}&category=laboratory&_sort=-date&_count={PAGE}")
        assert [entry["resource"]["valueInteger"] for entry in found["entry"]] == [*range(count)][: -PAGE - 1 : -1]

    tell("the physician's first login, and a search", [timed(search, other, PAGE)])
    network.settle()
    tell(f"first search among {results} results", [timed(search, did, results)])
    seconds = []
    for _ in range(TIMES):
        add_results(network, did, [*range(results, results + PAGE)])
        results += PAGE
        seconds.append(timed(search, did, results))
    tell(f"search after {PAGE} new results", seconds)
    network.settle()
    tell("the same again", [timed(search, did, results) for _ in range(TIMES)])


def main() -> None:
    """Measure, and print."""
    with TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "n", "--gateway") as network:
        measure(network, int(sys.argv[1]) if sys.argv[1:] else RESULTS)


if __name__ == "__main__":
    main()
