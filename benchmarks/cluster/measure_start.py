"""How long a node with many transactions takes to start, and the memory that it uses then.

The transactions are executed here by the rules of the ledger and committed into the home of a stopped node: half an
hour of a whole network's work takes minutes so. Processor time counts, because other programs may use the machine.
"""

import argparse
import json
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from itertools import chain, islice
from pathlib import Path

from benchmarks.cluster.measure_idle import used_s
from caretrace.client.http import Json, NodeClient
from caretrace.client.locator import TESTNET_FILE
from caretrace.keys.keyfile import load_key_file, public_key
from caretrace.protocol.block import Certificate, Header, Result
from caretrace.protocol.codec import Value
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.people import EnrolPractitioner, RegisterPatient
from caretrace.protocol.transaction import Transaction, decode_transaction, encode_body, encode_envelope, sign_body
from node.settings.home import Home
from storage.files import LEDGER_FOLDER
from testnet.bench import _tell
from testnet.cluster import Cluster, load_cluster, start_node
from testnet.lifecycle import create_or_start_network, stop_network
from testnet.population import BenchSigner, make_bench_signer, typical_grant_to
from tests.support.chain import certify_by
from tests.support.persistent_ledger import KeptLedger

GRANTS_PER_PATIENT = 9
BLOCK_MS = 10_000
LIFETIME_S = 600
REST_S = 30.0


class LedgerOfOne(KeptLedger):
    """The ledger of a network with one validator, which signs here."""

    def __init__(self, path: Path, genesis: Genesis, seed: bytes) -> None:
        super().__init__(path, genesis)
        self.seed = seed

    def _certificate(self, header: Header, result: Result) -> Certificate:
        return certify_by(self.genesis, header, result, [(0, self.seed)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--transactions", type=int, default=200_000, help="0, or at least 6000")
    parser.add_argument("--keep", type=Path, help="keep the filled network in this folder, and use it again next time")
    arguments = parser.parse_args()
    folder: Path = arguments.keep or Path(tempfile.mkdtemp(prefix="caretrace-start-"))
    try:
        found = start_measured(filled(folder / "net", arguments.transactions))
    finally:
        if arguments.keep is None:
            shutil.rmtree(folder)
    sys.stdout.write(json.dumps(found, indent=1) + "\n")


def filled(folder: Path, count: int) -> Cluster:
    """Return a stopped network of one node with so many transactions; it is made unless the folder has one."""
    if (folder / TESTNET_FILE).exists():
        return load_cluster(folder)
    cluster = create_or_start_network(folder, 1, "pbft", None, _tell)
    stop_network(cluster)
    if count:
        home = cluster.places[0].home
        shutil.rmtree(home / "data")
        fill(home, cluster.genesis(), count)
    return cluster


def start_measured(cluster: Cluster) -> dict[str, float]:
    """Start the node, and stop it when it has checked its state and its memory was read."""
    place = cluster.places[0]
    try:
        since = time.monotonic()
        start_node(place)
        node = NodeClient(place.name, place.socket, 30.0)
        while not place.socket.exists() or not node.get("/v1/status", Json)["ready"]:
            time.sleep(0.02)
        ready_s = time.monotonic() - since
        assert place.pid is not None
        used = used_s(place.pid)
        time.sleep(REST_S)
        while "state_unchecked_percent" in node.get("/v1/status", Json):
            time.sleep(REST_S)
        return {"ready_after_s": round(ready_s, 1), "processor_s": round(used, 1), **memory_of(place.pid)}
    finally:
        stop_network(cluster)


def memory_of(pid: int) -> dict[str, float]:
    """The process's own memory, and the pages of files in it. The kernel takes these back when others need memory."""
    lines = (line.split() for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    sizes = {words[0]: int(words[1]) >> 10 for words in lines if words[0] in ("RssAnon:", "RssFile:")}
    return {"own_memory_mib": sizes["RssAnon:"], "pages_of_files_mib": sizes["RssFile:"]}


def fill(home: Path, genesis: Genesis, count: int) -> None:
    """Commit transactions to a stopped node's ledger: patients who register, then grant consents."""
    seeds = load_key_file(Home(home).key_file).open_secrets(None)
    ledger = LedgerOfOne(home / "data" / LEDGER_FOLDER, genesis, seeds["node"])
    size = genesis.parameters.block_tx_max
    time_ms = round(time.time() * 1000) - (count // size + 1) * BLOCK_MS
    calls = calls_of(genesis, seeds["service"], count)
    while transactions := [signed(genesis, time_ms, *call) for call in islice(calls, size)]:
        ledger.append(transactions, time_ms)
        time_ms += BLOCK_MS
    ledger.close()


Call = tuple[list[BenchSigner], str, Value]


def calls_of(genesis: Genesis, service_seed: bytes, count: int) -> Iterator[Call]:
    """Yield so many calls, each with its signers."""
    member = genesis.body.members[0]
    hospital = BenchSigner(service_seed, member.service_key, member.name)
    sealing_key = public_key("sealing", os.urandom(32))
    now_s = int(time.time())
    staff = [make_bench_signer(member.name) for _ in range(8)]
    patients = [make_bench_signer(member.name) for _ in range((count - len(staff)) // (GRANTS_PER_PATIENT + 1))]
    enrolment = EnrolPractitioner(sealing_key, "physician", now_s - 10 * 86_400, now_s + 86_400)
    enrolled: Iterator[Call] = (([person, hospital], "identity.enrol_practitioner", enrolment) for person in staff)
    registration = RegisterPatient(sealing_key)
    registered: Iterator[Call] = (
        ([person, hospital], "identity.register_patient", registration) for person in patients
    )
    granted: Iterator[Call] = (
        ([patient], "consent.grant", typical_grant_to(staff[number % len(staff)].key))
        for number in range(GRANTS_PER_PATIENT)
        for patient in patients
    )
    return chain(enrolled, registered, granted)


def signed(genesis: Genesis, time_ms: int, signers: list[BenchSigner], method: str, arguments: Value) -> Transaction:
    """Sign a call for a block of this time."""
    keys = [signer.key for signer in signers]
    not_after_s = time_ms // 1000 + LIFETIME_S
    body = encode_body(genesis.chain_id, os.urandom(16), not_after_s, signers[0].member, keys, method, arguments)
    return decode_transaction(encode_envelope(body, [sign_body(body, signer.seed) for signer in signers]))


if __name__ == "__main__":
    main()
