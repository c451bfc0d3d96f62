"""The gateway benchmark: a laboratory submits results at one hospital, and physicians read them at another.

All requests go through the gateways. Costs are the processor time of all nodes and gateways, until the last
confirmation is committed. The load's own time and that of the login provider are left out.
"""

import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal, get_args

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json, NodeClient
from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Grant, Provision
from node.formats.fhir.elements import URI_SYSTEM
from testnet.chart_page import ChartPageClient
from testnet.cluster import (
    READY_TIMEOUT_S,
    Cluster,
    deferring_signals,
    gateway_pid,
    physician_token,
    start_node,
    stop_node,
    wait_for_nodes,
    why_not_started,
)
from testnet.fhir_client import FhirClient, service_client
from testnet.machine import cpu_seconds_by_process, memory_mib, process_cpu_seconds, signature_check_seconds
from testnet.population import make_signed_envelope, post_and_wait, register_member_population
from testnet.relay import ROUND_TRIP_MS, distant_hospitals

# Each case is the name of the method of ``GatewayBenchmark`` that measures it.
Case = Literal["bulk", "large", "read", "readers", "chart", "posts", "history", "plain", "distant", "unpaged", "screen"]
CASES: tuple[Case, ...] = get_args(Case)
"""In the order in which they run."""
DISTANT: frozenset[Case] = frozenset({"distant", "unpaged", "screen"})
"""These cases need a network with a relay, whose costs would change the others."""

PATIENTS = 16
RESULTS_EACH = 100
TRANSACTION_ENTRIES = 50
READS = 100
READERS = 32
READS_OF_MANY = 640
SENDERS = 16
POSTS = 320
CHART = {"AllergyIntolerance": 10, "MedicationRequest": 80, "Condition": 60, "Observation": 600}
PAGE_LENGTH = 200
LONGEST_PAGE = 1000
LARGE_MB = 200
INDEX_SAVED_S = 4.0
"""Twice the time for which a node gathers changes before it saves its index for searches."""
ALLERGIES = 2
QUIET_S = 1.5
"""A case ends when no block has come for so long."""
_TIMEOUT_S = 120.0
_LABORATORY = {"system": "http://terminology.hl7.org/CodeSystem/observation-category", "code": "laboratory"}
_ACTIVE = {"system": "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical", "code": "active"}

Figures = dict[str, Any]


def _failed(detail: str) -> CareTraceError:
    return CareTraceError("bench.failed", detail)


# --- The load ---------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class BenchPatient:
    """A patient at the custodian: DID, id of the Patient, and the addresses of the records."""

    did: str
    id: str
    records: list[str] = field(default_factory=list)


def make_synthetic_resource(kind: str, chart: BenchPatient, serial: int) -> Json:
    """Return a unique synthetic FHIR resource for a patient."""
    subject = {"reference": f"Patient/{chart.id}"}
    code = {"coding": [{"system": "urn:oid:2.999.3", "code": f"T{serial % 40}"}], "text": f"Test {serial % 40}"}
    chance = random.SystemRandom()
    when = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(chance.randrange(15 * 10**8, 17 * 10**8)))
    result = {"status": "final", "category": [{"coding": [_LABORATORY]}], "code": code, "subject": subject}
    prescription = {"status": "active", "intent": "order", "medicationCodeableConcept": code, "subject": subject}
    elements: dict[str, Json] = {
        "Observation": result
        | {"effectiveDateTime": when, "valueQuantity": {"value": round(chance.random() * 9, 3), "unit": "mg/dL"}},
        "Condition": {"code": code, "subject": subject, "onsetDateTime": when},
        "MedicationRequest": prescription | {"authoredOn": when},
        "AllergyIntolerance": {"clinicalStatus": {"coding": [_ACTIVE]}, "code": code, "patient": subject},
    }
    identifier = {"system": "urn:oid:2.999.2", "value": os.urandom(8).hex()}
    return {"resourceType": kind, "identifier": [identifier], **elements[kind]}


def _laboratory(cluster: Cluster) -> FhirClient:
    return service_client(cluster, cluster.places[0])


def register_bench_patients(cluster: Cluster, count: int) -> list[BenchPatient]:
    """Register patients at the first hospital, who let the second one read."""
    custodian, reading = cluster.places[:2]
    chain_id = cluster.genesis().chain_id
    node = NodeClient(custodian.name, custodian.socket, _TIMEOUT_S)
    service_key = bytes.fromhex(node.get("/v1/status", Json)["service_key"])
    patients, _ = register_member_population(chain_id, node, service_key, custodian.name, count)
    grant = Grant(Provision(effect="permit", members=(reading.name,), actions=("read",), purposes=("TREAT",)), None)
    post_and_wait(node, [make_signed_envelope(chain_id, each, "consent.grant", grant) for each in patients])
    charts = []
    with closing(_laboratory(cluster)) as laboratory:
        for did in (encode_did(each.key) for each in patients):
            numbers = [{"system": "urn:oid:2.999.1", "value": did[-12:]}, {"system": URI_SYSTEM, "value": did}]
            made = laboratory.ask("/Patient", {"resourceType": "Patient", "identifier": numbers})
            charts.append(BenchPatient(did, made["id"]))
    return charts


def _is_finished(read: Json) -> bool:
    """Tell whether a trail's read is confirmed, or is a disclosure, which has no confirmation."""
    return bool(read.get("received") or read.get("served_transaction") == read["transaction"])


def _drive(clients: Sequence[FhirClient], count: int, send: Callable[[FhirClient, int], object]) -> Figures:
    """Let each client send one request after the other, until ``count`` are answered. Return their times."""
    numbers = iter(range(count))
    times_ms = list[float]()

    def work(client: FhirClient) -> None:
        with closing(client):
            for number in numbers:
                began = time.perf_counter()
                send(client, number)
                times_ms.append((time.perf_counter() - began) * 1000)

    with ThreadPoolExecutor(len(clients)) as pool:
        try:
            list(pool.map(work, clients))
        finally:
            list(numbers)  # After an error or Ctrl-C, the others send nothing more.
    cuts = statistics.quantiles(times_ms, n=100, method="inclusive")
    return {"p50_ms": round(cuts[49], 1), "p99_ms": round(cuts[98], 1)}


# --- The cases --------------------------------------------------------------------------------------------------------


class GatewayBenchmark:
    """Runs the cases on a new test network with gateways. Each method of a case returns its metrics."""

    def __init__(
        self, cluster: Cluster, history: int, chart_times: int = 1, read_sizes: Callable[[], dict[str, int]] = dict
    ) -> None:
        """``history`` counts the records of the patient with a long chart. ``chart_times`` multiplies ``CHART``.

        The metrics of a chart also say by how much each result of ``read_sizes`` has grown.
        """
        self._read_sizes = read_sizes
        self._cluster = cluster
        self._history = history
        self._chart_counts = {kind: count * chart_times for kind, count in CHART.items()}
        self._custodian, self._reading, *_ = cluster.places
        self._node = NodeClient(self._custodian.name, self._custodian.socket, _TIMEOUT_S)
        self._charts = register_bench_patients(self._cluster, PATIENTS)

    def run(self, cases: Sequence[Case], report_progress: Callable[[str], None]) -> dict[str, Figures]:
        """Return the metrics of these cases. ``bulk`` runs with all but ``DISTANT``: it ingests their data."""
        figures = dict[str, Figures]()
        wanted = {*cases, "bulk"} if {*cases} - DISTANT else {*cases}
        for case in (each for each in CASES if each in wanted):
            report_progress(f"measuring the case {case}")
            figures[case] = getattr(self, case)()
        return figures

    def bulk(self) -> Figures:
        """Ingest results in FHIR transactions, one after the other."""
        count = PATIENTS * RESULTS_EACH

        def send(client: FhirClient, number: int) -> None:
            self._ingest(client, self._charts[number % PATIENTS], "Observation", TRANSACTION_ENTRIES)

        laboratory = _laboratory(self._cluster)
        return self._measure(count, partial(_drive, [laboratory], count // TRANSACTION_ENTRIES, send))

    def posts(self) -> Figures:
        """Ingest single results, from several senders at once."""

        def send(client: FhirClient, number: int) -> None:
            client.ask("/Observation", make_synthetic_resource("Observation", self._charts[number % PATIENTS], number))

        first = _laboratory(self._cluster)
        senders = [FhirClient(first.base, first.token) for _ in range(SENDERS)]
        return self._measure(POSTS, partial(_drive, senders, POSTS, send))

    def read(self) -> Figures:
        """Let one physician read one record after the other."""
        return self._reads(1, READS)

    def readers(self) -> Figures:
        """Let many physicians do so at once."""
        return self._reads(READERS, READS_OF_MANY)

    def _reads(self, readers: int, count: int) -> Figures:
        """Each read is the first of its login and record, so it goes through the ledger."""
        records = [each for some in zip(*(chart.records for chart in self._charts), strict=False) for each in some]
        clients = [self._physician(number) for number in range(readers)]

        def send(client: FhirClient, number: int) -> None:
            if "valueQuantity" not in client.ask(f"/{records[number]}"):
                raise _failed(f"{records[number]} came without its value")

        figures = self._measure(count, partial(_drive, clients, count, send), is_read=True)
        for record in records[count - READERS : count]:
            lines = self._node.get(f"/v1/audit/records/{record.rpartition('/')[2]}", Json)["entries"]
            if {_is_finished(each) for each in lines if each["action"] == "read"} != {True}:
                raise _failed(f"the trail of {record} does not confirm its read")
        return figures

    def chart(self) -> Figures:
        """Search for all records of a patient: first for the allergies, and then for the other types at once."""
        search = partial(self._search_chart, self._physician(0), is_paged=True)
        return self._measure_chart(search, is_distant=False)

    def distant(self) -> Figures:
        """Run the case ``chart`` with a long round-trip time between all hospitals."""
        return self._measure_chart(partial(self._search_chart, self._physician(0), is_paged=True))

    def unpaged(self) -> Figures:
        """Search a distant chart for all types at once, with the longest pages that the gateway gives."""
        return self._measure_chart(partial(self._search_chart, self._physician(0), is_paged=False))

    def screen(self) -> Figures:
        """Open a distant chart as the staff pages do, until the summary has its safety sections."""
        page = ChartPageClient(f"http://{self._reading.gateway}")
        page.load_first_screen(self._charts[0].did)
        expected = sum(CHART.values()) - CHART["Observation"]

        def load(chart: BenchPatient) -> Figures:
            if (shown := page.load_first_screen(chart.did)) < expected:
                raise _failed(f"the first screen has {shown} of {expected} records")
            return {"shown": shown}

        return self._measure_chart(load)

    def _measure_chart(self, read: Callable[[BenchPatient], Figures], *, is_distant: bool = True) -> Figures:
        """Ingest a new chart, and measure its first read."""
        (chart,) = register_bench_patients(self._cluster, 1)
        with closing(_laboratory(self._cluster)) as laboratory:
            for kind, count in self._chart_counts.items():
                self._ingest(laboratory, chart, kind, count)
        with distant_hospitals(self._cluster) if is_distant else nullcontext():
            time.sleep(INDEX_SAVED_S)
            before = self._read_sizes()
            figures = self._measure(sum(self._chart_counts.values()), partial(read, chart), is_read=True)
        if is_distant:
            figures["round_trip_ms"] = ROUND_TRIP_MS
        return figures | {name: size - before[name] for name, size in self._read_sizes().items()}

    def _search_chart(self, login: FhirClient, chart: BenchPatient, *, is_paged: bool) -> Figures:
        length = PAGE_LENGTH if is_paged else LONGEST_PAGE
        kinds = [*CHART]

        def search(kind: str) -> None:
            with closing(FhirClient(login.base, login.token)) as client:
                found = client.count(f"/{kind}?_count={length}&patient.identifier={chart.did}")
            if found != self._chart_counts[kind]:
                raise _failed(f"a search found {found} of {self._chart_counts[kind]} resources of the type {kind}")

        if is_paged:
            search(kinds.pop(0))
        with ThreadPoolExecutor(len(kinds)) as pool:
            list(pool.map(search, kinds))
        return {}

    def history(self) -> Figures:
        """After a restart, ingest a result and search for allergies: in a long chart, and in one a tenth as long."""
        short, long = register_bench_patients(self._cluster, 2)
        with closing(_laboratory(self._cluster)) as laboratory:
            self._ingest(laboratory, short, "Observation", self._history // 10)
            self._ingest(laboratory, long, "Observation", self._history)
            for chart in (short, long):
                self._ingest(laboratory, chart, "AllergyIntolerance", ALLERGIES)
        time.sleep(INDEX_SAVED_S)
        with deferring_signals():
            stop_node(self._custodian)
            start_node(self._custodian)
        wait_for_nodes(self._cluster.places, why_not_started, READY_TIMEOUT_S)

        def post(chart: BenchPatient) -> Figures:
            laboratory.ask("/Observation", make_synthetic_resource("Observation", chart, 0))
            return {}

        with closing(_laboratory(self._cluster)) as laboratory:
            for chart in self._charts[:8]:  # The node loads its code and its tables.
                post(chart)
            small, large = (self._measure(1, partial(post, chart)) for chart in (short, long))
        ratio = round(large["cpu_ms"] / small["cpu_ms"], 2)
        figures = {"records": self._history, "cpu_ms_at_a_tenth": small["cpu_ms"], "ratio": ratio}
        return large | figures | {"search_ratio": self._search_ratio(short, long)}

    def _search_ratio(self, short: BenchPatient, long: BenchPatient) -> float:
        """Return how many times more the first search for allergies costs in the long chart."""

        def search(chart: BenchPatient) -> Figures:
            if (found := client.count(f"/AllergyIntolerance?patient.identifier={chart.did}")) != ALLERGIES:
                raise _failed(f"a search found {found} of {ALLERGIES} allergies")
            return {}

        with closing(self._physician(0)) as client:
            small, large = (self._measure(1, partial(search, chart), is_read=True) for chart in (short, long))
        return float(round(large["cpu_ms"] / small["cpu_ms"], 2))

    def plain(self) -> Figures:
        """Let many clients read from a server that has only SQLite. Only its processor time counts."""
        command = (sys.executable, "-P", "-m", "testnet.plain_server", str(self._cluster.folder / "plain.db"))
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
            assert server.stdout is not None
            if not (port := server.stdout.readline().strip()):
                raise _failed("the plain server has not started")
            clients = [FhirClient(f"http://127.0.0.1:{port}/fhir", "none") for _ in range(READERS)]
            resources = (
                make_synthetic_resource("Observation", self._charts[0], number) for number in range(READS_OF_MANY)
            )
            ids = [clients[0].ask("/Observation", each)["id"] for each in resources]

            def send(client: FhirClient, number: int) -> None:
                if "valueQuantity" not in client.ask(f"/Observation/{ids[number]}"):
                    raise _failed("the plain server has answered without a value")

            load = partial(_drive, clients, len(ids), send)
            return self._measure(len(ids), load, used_s=lambda: {"server": process_cpu_seconds(server.pid)})

    def large(self) -> Figures:
        """Read a large picture. Its costs are for one megabyte."""
        size_bytes = LARGE_MB * 10**6
        with tempfile.TemporaryFile(dir=self._cluster.folder) as file:
            file.write(b"\x89PNG\r\n".ljust(size_bytes % (1 << 20), b"\0"))
            file.writelines(os.urandom(1 << 20) for _ in range(size_bytes >> 20))
            file.seek(0)
            about = {"patient": self._charts[0].did, "category": "imaging"}
            made = self._node.upload("/v1/records", file, size_bytes, Json, **about)
        self._node.get_bytes(f"/v1/transactions/{made['transaction']}/receipt", wait_s=30)
        client = self._physician(0)
        pid = gateway_pid(self._cluster, self._reading)
        before_mib = memory_mib(pid, "VmRSS")

        def fetch() -> Figures:
            began = time.perf_counter()
            with closing(client), client.response(f"/Binary/{made['record']}") as response:
                first_byte_s = round(time.perf_counter() - began, 2)
                if sum(map(len, iter(partial(response.read, 1 << 20), b""))) != size_bytes:
                    raise _failed("the large record came with another length")
            return {"first_byte_s": first_byte_s, "gateway_growth_mib": memory_mib(pid, "VmHWM") - before_mib}

        return self._measure(LARGE_MB, fetch, is_read=True)

    def _measure(
        self,
        count: int,
        load: Callable[[], Figures],
        *,
        is_read: bool = False,
        used_s: Callable[[], dict[str, float]] | None = None,
    ) -> Figures:
        """Run a load, and divide its costs by ``count``. After reads, blocks go on until all are confirmed."""
        check_s = signature_check_seconds()
        height = self._node.get("/v1/status", Json)["height"]
        used_s = used_s or partial(cpu_seconds_by_process, self._cluster)
        before = used_s()
        began = time.time()
        figures = load()
        ended = time.time()
        status = self._last_block() if is_read else None
        time.sleep(0 if is_read else 0.05)  # The other nodes commit the last block a moment later.
        used = {name: seconds - before[name] for name, seconds in used_s().items()}
        blocks = (status or self._node.get("/v1/status", Json))["height"] - height
        check_s = (check_s + signature_check_seconds()) / 2
        each_s = sum(used.values()) / count
        return figures | {
            "count": count,
            "seconds": round(ended - began, 2),
            "per_second": round(count / (ended - began), 1),
            "cpu_ms": round(each_s * 1000, 2),
            "cpu_ms_of": {name: round(seconds / count * 1000, 2) for name, seconds in used.items()},
            "check_us": round(check_s * 1e6, 1),
            # The cost in verifications of a signature. That unit depends less on the machine than a time does.
            "checks": round(each_s / check_s),
            "blocks": round(blocks / count, 3),
            "confirmed_after_s": status and round(max(0, status["time_ms"] / 1000 - ended), 2),
        }

    def _last_block(self) -> Json:
        """Wait until blocks have stopped, and return the custodian's status."""
        while True:
            time.sleep(QUIET_S)
            status = self._node.get("/v1/status", Json)
            if time.time() - status["time_ms"] / 1000 >= QUIET_S and not status["mempool"]:
                return status

    def _physician(self, number: int) -> FhirClient:
        """Return a new login of a physician who is enrolled, and has read something before."""
        base = f"http://{self._reading.gateway}/fhir"
        token = partial(physician_token, self._cluster, self._reading)
        with closing(FhirClient(base, token(number))) as earlier:
            earlier.count(f"/AllergyIntolerance?patient.identifier={self._charts[0].did}")
        return FhirClient(base, token(number))

    @staticmethod
    def _ingest(laboratory: FhirClient, chart: BenchPatient, kind: str, count: int) -> None:
        for first in range(0, count, TRANSACTION_ENTRIES):
            resources = (
                make_synthetic_resource(kind, chart, each)
                for each in range(first, min(count, first + TRANSACTION_ENTRIES))
            )
            entries = [{"resource": each, "request": {"method": "POST", "url": kind}} for each in resources]
            response = laboratory.ask("", {"resourceType": "Bundle", "type": "transaction", "entry": entries})
            responses = [each["response"] for each in response["entry"]]
            if {each["status"] for each in responses} != {"201 Created"}:
                raise _failed(f"not all entries of a transaction became new records: {responses}")
            chart.records += (each["location"] for each in responses)


def format_metric_rows(figures: dict[str, Figures]) -> list[tuple[str, str]]:
    """Return the name and the text of each metric."""
    names = {
        "read": "a read alone",
        "readers": f"a read among {READERS} readers",
        "chart": "a record of a whole chart",
        "bulk": "a record ingested in bulk",
        "posts": f"a record posted by {SENDERS} senders",
    }
    costs = "{checks} checks, {cpu_ms} ms of processor time, {blocks} blocks; {per_second} a second"
    lines = [(name, costs.format(**figures[case])) for case, name in names.items() if case in figures]
    others = (
        ("plain", "a read from plain SQLite", "{checks} checks, {cpu_ms} ms of processor time; {per_second} a second"),
        ("distant", "a distant chart", "{seconds} s for {count} records, with round trips of {round_trip_ms} ms"),
        ("unpaged", "a distant chart, all at once", "{seconds} s for {count} records"),
        ("screen", "a distant chart's first screen", "{seconds} s for {shown} of {count} records"),
        ("history", "first result, long chart", "{ratio} times the cost at a tenth of its {records} records"),
        ("history", "allergies, long chart", "{search_ratio} times the cost at a tenth of its {records} records"),
        ("large", f"a record of {LARGE_MB} MB", "the gateway grows by {gateway_growth_mib} MiB"),
        ("readers", "confirmations", "{confirmed_after_s} s after the last read"),
    )
    return lines + [(name, text.format(**figures[case])) for case, name, text in others if case in figures]
