"""How long a hospital's software waits for its gateway: to hand in 30 results, to read one, and to open all at once.

``python -m tests.cluster.measure_gateway [TIMES [RECORDS]]`` starts a network of its own. It prints a line of JSON for
each step, with the median and the longest time in seconds, and for steady reading how many reads came in a second. With
RECORDS it then gives the patient so many more, which takes minutes for 10,000, and measures a page of a search.
"""

import json
import statistics
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import local
from typing import Any

import requests

from caretrace.client.http import Json
from caretrace.protocol.record import REGISTERED_MAX
from node.servers.api.responses import RecordUpload
from tests.support.running_network import RunningNetwork, running_network

TIMES = 3
RESULTS = 30
PATIENCE_S = 120
STEADY_S = 10
CLIENTS = (4, 16)
PAGES = 10


class _Connections(local):
    """Keeps a connection for each thread, as software in hospitals does."""

    def __init__(self) -> None:
        self.session = requests.Session()


class Software:
    """A program that asks a hospital's gateway with one token."""

    def __init__(self, address: str, token: str) -> None:
        self._address = address
        self._headers = {"authorization": f"Bearer {token}"}
        self._connections = _Connections()

    def ask(self, path: str, resource: Any = None) -> Any:
        """Read a resource, or post one."""
        method = "GET" if resource is None else "POST"
        url = f"{self._address}{path}"
        answer = self._connections.session.request(
            method, url, json=resource, headers=self._headers, timeout=PATIENCE_S
        )
        assert answer.ok, answer.text
        return answer.json()

    def read(self, record: str) -> None:
        """Read a result."""
        self.ask(f"/{record}")

    def create_patient(self, number: str, did: str) -> str:
        """Say which DID a number of the hospital is; returns the Patient's id."""
        identifiers = [{"system": "urn:oid:2.999.1", "value": number}, {"system": "urn:ietf:rfc:3986", "value": did}]
        return str(self.ask("/Patient", {"resourceType": "Patient", "identifier": identifiers})["id"])


def bundle(patient: str, turn: int) -> Any:
    """A transaction with results that are like no others."""
    results = [
        {
            "resourceType": "Observation",
            "status": "final",
            "code": {"text": f"Test {number}"},
            "subject": {"reference": f"Patient/{patient}"},
            "effectiveDateTime": "2026-12-19",
            "valueQuantity": {"value": 1000 * turn + number},
        }
        for number in range(RESULTS)
    ]
    entries = [{"resource": each, "request": {"method": "POST", "url": "Observation"}} for each in results]
    return {"resourceType": "Bundle", "type": "transaction", "entry": entries}


def timed(act: Callable[..., Any], *arguments: Any) -> float:
    """How many seconds something takes."""
    began = time.monotonic()
    act(*arguments)
    return time.monotonic() - began


def tell(what: str, seconds: Iterable[float]) -> None:
    """Print the times of one step."""
    taken = list(seconds)
    median_s, longest_s = (round(each, 2) for each in (statistics.median(taken), max(taken)))
    print_line({"what": what, "times": len(taken), "median_s": median_s, "longest_s": longest_s})


def print_line(line: dict[str, Any]) -> None:
    """Print what a step has shown."""
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


def read_steadily(physician: Software, records: Sequence[str], clients: int) -> None:
    """Read the same records again and again, each client one after the other, and print how fast they come."""
    seconds = list[float]()
    end = time.monotonic() + STEADY_S

    def read(first: int) -> None:
        for turn in count(first):
            if time.monotonic() > end:
                return
            seconds.append(timed(physician.read, records[turn % len(records)]))

    with ThreadPoolExecutor(clients) as pool:
        list(pool.map(read, range(clients)))
    median_s, p99_s = (round(statistics.quantiles(seconds, n=100)[each - 1], 2) for each in (50, 99))
    what = f"steady reading by {clients} clients"
    a_second = round(len(seconds) / STEADY_S)
    print_line({"what": what, "a_second": a_second, "median_s": median_s, "p99_s": p99_s})


def add_records(network: RunningNetwork, patient: str, records: int) -> None:
    """Give a patient results at north; the hospital's own node takes 50 at a time."""
    node = network.node("north", PATIENCE_S)
    sent = 0
    while sent < records:
        some = [
            RecordUpload(content=b'{"resourceType": "Observation", "id": "%d"}' % each, category="laboratory")
            for each in range(sent, min(sent + REGISTERED_MAX, records))
        ]
        node.post_msgpack("/v1/records", some, Json, several="true", patient=patient)
        sent += len(some)
    network.settle()


def measure(network: RunningNetwork, times: int, more_records: int) -> None:
    """Hand results in at north, and read them at south."""
    network.ask("key", "new", "pia", "--no-passphrase")
    network.ask("patient", "register", "--as", "pia", "--node", "north")
    did = network.ask("key", "show", "pia")["did"]
    network.ask("consent", "grant", "--patient", "pia", "--to", "south", "--purpose", "TREAT", "--node", "north")
    network.settle()
    north, south, *_ = network.ask("testnet", "status")["nodes"]
    laboratory = Software(north["programs_fhir"], north["program_token"])
    physician = Software(south["fhir"], south["token"])
    patient = laboratory.create_patient("N-1", did)

    seconds = []
    charts = []
    for turn in range(times + 1):
        sent = bundle(patient, turn)
        began = time.monotonic()
        made = laboratory.ask("", sent)
        seconds.append(time.monotonic() - began)
        charts.append([each["response"]["location"] for each in made["entry"]])
    tell(f"transaction of {RESULTS} results", seconds)
    network.settle()
    single, *charts = charts
    physician.read(single.pop())  # It makes this physician's keys.
    tell("first read of a result", [timed(physician.read, record) for record in single])
    tell("the same again", [timed(physician.read, record) for record in single])
    with ThreadPoolExecutor(RESULTS) as pool:

        def open_chart(records: list[str]) -> None:
            list(pool.map(physician.read, records))

        tell(f"{RESULTS} results at once", [timed(open_chart, records) for records in charts])
        tell(f"the same {RESULTS} again", [timed(open_chart, records) for records in charts])
    for clients in CLIENTS:
        read_steadily(physician, charts[0], clients)
    if more_records:
        add_records(network, did, more_records)
        search = f"/DocumentReference?patient.identifier={did}&category=laboratory&_count=50"
        tell("a page of a search", [timed(physician.ask, search) for _ in range(PAGES)])


def main() -> None:
    """Measure, and print."""
    times = int(sys.argv[1]) if sys.argv[1:] else TIMES
    with TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "n", "--gateway") as network:
        measure(network, times, int(sys.argv[2]) if sys.argv[2:] else 0)


if __name__ == "__main__":
    main()
