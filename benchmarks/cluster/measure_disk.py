"""Counts the bytes that a stay and a result message add on the reference pilot, for the sizing in docs/scaling.md.

    python -m benchmarks.cluster.measure_disk [BASE_PORT]

North gets one HL7 v2 message at a time, so messages share no blocks. The ledger's bytes are those of its keys and
values, without LevelDB's own. The store's bytes are those of its pages in use and of its key file.
"""

import sqlite3
import sys
import tempfile
from collections import Counter
from contextlib import closing
from pathlib import Path

from benchmarks.figures.steps import read_ledger_size
from testnet.cluster import ClusterNode, interrupting_on_termination
from testnet.histories.hl7 import result_message
from testnet.lifecycle import create_or_start_network, stop_network
from testnet.pilot.feeds import MllpSender
from testnet.pilot.network import await_backlogs, complete_pilot
from testnet.pilot_bench.ward import Ward

PATIENTS = 10
MESSAGES_PER_PATIENT = 4
USED_BYTES = """
    SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size
"""


def read_sizes(node: ClusterNode) -> Counter[str]:
    (store,) = node.home.rglob("store.db")
    with closing(sqlite3.connect(f"{store.as_uri()}?mode=ro", uri=True)) as database:
        (used_bytes,) = database.execute(USED_BYTES).fetchone()
    key_bytes = (node.home / "datakeys" / "caretrace.keys").stat().st_size
    return Counter(read_ledger_size(node), store_bytes=used_bytes + key_bytes)


def measure_growth(ward: Ward, messages: list[str]) -> Counter[str]:
    before = read_sizes(ward.north)
    with closing(MllpSender(ward.north.mllp)) as sender:
        for message in messages:
            sender.send(message)
            await_backlogs(ward.cluster)
    return read_sizes(ward.north) - before


def report(title: str, growth: Counter[str], count: int) -> None:
    means = ", ".join(f"{total / count:,.0f} {name}" for name, total in growth.items())
    sys.stdout.write(f"{title}: {means}\n")


def measure(ward: Ward) -> None:
    patients = [ward.new_patient() for _ in range(PATIENTS)]
    admissions = measure_growth(ward, [ward.adt(each, "A01") for each in patients])
    results = [result_message(each.person, each.stay, ward.new_panel()) for each in patients * MESSAGES_PER_PATIENT]
    report("a message with ten results", measure_growth(ward, results), len(results))
    discharges = measure_growth(ward, [ward.adt(each, "A03") for each in patients])
    report("a new patient's admission and discharge", admissions + discharges, PATIENTS)


@interrupting_on_termination()
def main() -> None:
    base_port = int(sys.argv[1]) if len(sys.argv) > 1 else None
    with tempfile.TemporaryDirectory(prefix="caretrace-") as folder:
        cluster = create_or_start_network(Path(folder), 4, "pbft", base_port, lambda _: None, is_pilot=True)
        try:
            complete_pilot(cluster, lambda _: None)
            await_backlogs(cluster)
            measure(Ward(cluster))
        finally:
            stop_network(cluster)


if __name__ == "__main__":
    main()
