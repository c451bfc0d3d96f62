"""Measures what a start, some requests and an idle minute cost real nodes, as their unrelated history grows.

``python -m benchmarks.cluster.measure_aged_network FOLDER ENTRIES ...`` creates four nodes with gateways, and
ingests a chart of 750 records. For each size it ages the network, starts it, kills all nodes, and starts them again. It
prints processor times: of the median node for a start and an idle minute, and of all nodes for the median of three
requests. Ten million entries take 3 GB and a few minutes.
"""

import signal
import sys
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median

from caretrace.client.http import Json, NodeClient
from testnet.aging import fill_state_with_expired_permits
from testnet.cluster import Cluster, physician_token, send_signal
from testnet.gateway_bench import CHART, FhirClient, GatewayBenchmark, _laboratory, register_bench_patients
from testnet.lifecycle import create_or_start_network, stop_network
from testnet.machine import cpu_seconds, memory_mib
from tests.support.patience import PATIENCE_S, until


def start(folder: Path) -> Cluster:
    return create_or_start_network(folder, 4, "pbft", None, lambda _: None, has_gateways=True)


def cost_ms(cluster: Cluster, work: Callable[[], object]) -> int:
    before_s = sum(map(cpu_seconds, cluster.places))
    work()
    return round(1000 * (sum(map(cpu_seconds, cluster.places)) - before_s))


def read_chart(cluster: Cluster, did: str) -> None:
    reading = cluster.places[1]
    with closing(FhirClient(f"http://{reading.gateway}/fhir", physician_token(cluster, reading, 0))) as client:
        assert {kind: client.count(f"/{kind}?_count=200&patient.identifier={did}") for kind in CHART} == CHART


def measure(cluster: Cluster, did: str) -> dict[str, float]:
    start(cluster.folder)
    register_bench_patients(cluster, 1)
    for place in cluster.places:
        send_signal(place, signal.SIGKILL)
    until(lambda: all(place.pid is None for place in cluster.places))
    start(cluster.folder)
    figures = {"start_ms": round(1000 * median(map(cpu_seconds, cluster.places)))}
    *others, west = (NodeClient(each.name, each.socket, PATIENCE_S) for each in cluster.places)
    before_s = {place: cpu_seconds(place) for place in cluster.places}
    time.sleep(60)
    figures["first_minute_ms"] = round(1000 * median(cpu_seconds(place) - each for place, each in before_s.items()))
    time.sleep(15)  # Until the second minute's share of the state is checked.
    lists = (partial(node.get, f"/v1/people/{did}/represented", Json) for node in others)
    figures["first_patient_list_ms"] = median(cost_ms(cluster, each) for each in lists)
    figures["chart_ms"] = median(cost_ms(cluster, partial(read_chart, cluster, did)) for _ in range(3))
    time.sleep(5)
    audit = partial(west.get, "/v1/audit/network", Json, member="west")
    figures["uninvolved_audit_ms"] = median(cost_ms(cluster, audit) for _ in range(3))
    return figures | {"node_mib": memory_mib(cluster.places[0].pid, "RssAnon")}


def main(folder: Path, sizes: list[int]) -> None:
    cluster = start(folder)
    try:
        (chart,) = register_bench_patients(cluster, 1)
        with closing(_laboratory(cluster)) as laboratory:
            for kind, count in CHART.items():
                GatewayBenchmark._ingest(laboratory, chart, kind, count)
        for before, size in zip([0, *sizes], sizes, strict=False):
            stop_network(cluster)
            fill_state_with_expired_permits(cluster, size - before)
            sys.stdout.write(f"{size:,} entries: {measure(cluster, chart.did)}\n")
    finally:
        stop_network(cluster)


if __name__ == "__main__":
    main(Path(sys.argv[1]), [int(float(each)) for each in sys.argv[2:]])
