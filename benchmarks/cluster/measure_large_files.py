"""What a large file that the node must parse costs a validator: its memory, and emergency reads meanwhile.

``python -m benchmarks.cluster.measure_large_files [NAME...]`` starts a network of its own, and prints JSON.
"""

import json
import sys
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory

from benchmarks.cluster.measure_large_records import MIB, peak_mib
from caretrace.api import Client
from tests.support.running_network import RunningNetwork, running_network

QUIET_READS = 20
AFTERWARDS_S = 10
"""The node converts and indexes a file after it has answered."""


def repeated(line, size_mib: int) -> str:
    lines, size = [], 0
    while size < size_mib * MIB:
        lines.append(line(len(lines)))
        size += len(lines[-1])
    return "".join(lines)


def table() -> bytes:
    return repeated(lambda n: f"2026-01-05T{n % 24:02}:{n % 60:02}:00,pulse,{60 + n % 40},per minute\n", 60).encode()


def bundle() -> bytes:
    def entry(number: int) -> str:
        code = {"coding": [{"system": "http://loinc.org", "code": "8867-4", "display": "Heart rate"}]}
        result = {"resourceType": "Observation", "id": f"o{number}", "status": "final", "code": code}
        result |= {"effectiveDateTime": "2026-01-05T10:00:00Z", "valueQuantity": {"value": 60 + number % 40}}
        return json.dumps({"resource": result}) + ","

    return f'{{"resourceType": "Bundle", "type": "collection", "entry": [{repeated(entry, 38)[:-1]}]}}'.encode()


def message() -> bytes:
    head = "MSH|^~\\&|LAB|NORTH|||20260105100000||ORU^R01|1|P|2.5\rPID|1\rOBR|1||1|8867-4^Heart rate^LN|||20260105\r"
    return (head + repeated(lambda n: f"OBX|{n}|NM|8867-4^Heart rate^LN||{60 + n % 40}|/min|||||F\r", 14)).encode()


def document() -> bytes:
    """A C-CDA with a long table of measurements, and one entry."""
    rows = repeated(lambda n: f"<tr><td>Heart rate at rest, reading {n}</td><td>{60 + n % 40} per minute</td></tr>", 14)
    entry = """<entry><observation classCode="OBS" moodCode="EVN"><id root="2.999.8" extension="1"/>
    <code code="8867-4" codeSystem="2.16.840.1.113883.6.1" displayName="Heart rate"/><statusCode code="completed"/>
    <effectiveTime value="20260105"/><value xsi:type="PQ" value="60" unit="/min"/></observation></entry>"""
    return f"""<ClinicalDocument xmlns="urn:hl7-org:v3" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance">
    <id root="2.999.7" extension="1"/><code code="34133-9" codeSystem="2.16.840.1.113883.6.1"/>
    <title>Summary of care</title><effectiveTime value="20260105"/><component><structuredBody><component><section>
    <code code="8716-3" codeSystem="2.16.840.1.113883.6.1"/><title>Vital signs</title>
    <text><table><tbody>{rows}</tbody></table></text>{entry}
    </section></component></structuredBody></component></ClinicalDocument>""".encode()


FILES = {"table.csv": table, "table.zip": table, "bundle.json": bundle, "message.hl7": message, "letter.xml": document}


def write(folder: Path, name: str) -> Path:
    path = folder / name
    if name == "table.zip":
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
            archive.writestr("table.csv", table())
    else:
        path.write_bytes(FILES[name]())
    return path


def measure(network: RunningNetwork, name: str, allergy: str) -> dict:
    """Add a file for another patient at north, while ben of south reads pia's record in an emergency."""
    path = write(network.folder, name)
    network.restart("north")  # Forget its peak.
    network.settle()
    wallet = network.folder / "wallet"
    with (
        Client(network.place("south").home, wallet, signer="ben") as ben,
        Client(network.place("north").home, wallet, timeout_s=600) as north,
        ThreadPoolExecutor(1) as threads,
    ):
        case = ben.emergencies.open("pia", reason="OVRER", words="unconscious")

        def read_ms() -> int:
            time.sleep(0.1)
            began = time.monotonic()
            ben.records.read(allergy, case=case)
            return round((time.monotonic() - began) * 1000)

        def add() -> float:
            began = time.monotonic()
            north.records.add(path, patient="ola", category="document", new=True)
            seconds = time.monotonic() - began
            time.sleep(AFTERWARDS_S)
            return round(seconds, 1)

        usual = [read_ms() for _ in range(QUIET_READS)][1:]
        before_mib = peak_mib(network.place("north").pid)
        adding = threads.submit(add)
        meanwhile = []
        while not adding.done():
            meanwhile.append(read_ms())
    return {
        "file": name,
        "seconds": adding.result(),
        "node_grew_mib": peak_mib(network.place("north").pid) - before_mib,
        "read_ms": {
            when: {"p50": median(times), "p90": round(quantiles(times, n=10)[-1]), "worst": max(times)}
            for when, times in (("usual", usual), ("meanwhile", meanwhile))
        },
    }


def main() -> None:
    with TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "net") as network:
        network.enrol()
        network.ask("key", "new", "ola", "--no-passphrase")
        network.ask("patient", "register", "--as", "ola", "--node", "north")
        record = network.add_record()
        for name in sys.argv[1:] or FILES:
            sys.stdout.write(json.dumps(measure(network, name, record)) + "\n")
            sys.stdout.flush()


if __name__ == "__main__":
    main()
