"""How much processor time and memory a study's export takes, in the command and in the nodes.

``python -m benchmarks.cluster.measure_export PATIENTS RESULTS [--without-vault] [--small-caches]`` prints JSON.

The command is the real program, in a process of its own. Three hospitals share this process and one ledger, so there is
no consensus and no libp2p between them. With ``--without-vault`` the results are neither stored nor registered: each
custodian builds its views from invented resources. That leaves out the decision about each record and its decryption.
``--small-caches`` limits the ledger's caches and buffers to 1 MiB each, so that a small run fills them.
The nodes' memory is what they have allocated, without the files that LevelDB maps.
"""

import json
import os
import resource
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.study import SetSealedRule
from node.hospital.records.ingest.uploads import GroupUpload, RecordMetadata
from node.hospital.research.export_chunks import ExportChunkBuilder
from storage import database, state, subtrees
from tests.support.operated_nodes import operated
from tests.support.research_ledger import rule
from tests.support.running_network import installed_program
from tests.support.small_ledger import Actor, service
from tests.support.studies import Studies, sealed_choice
from tests.support.study_resources import result

HOSPITALS = ("north", "south", "east")
TOGETHER = 200


def results_of(count):
    return [result(str(n), 4 + n / 37, f"{2016 + n % 10}-{1 + n % 12:02}-{1 + n % 28:02}") for n in range(count)]


def register(chain, patients):
    for first in range(0, len(patients), TOGETHER):
        some = patients[first : first + TOGETHER]
        calls = ((RegisterPatient(each.sealing_key), [each, service(home)], home) for each, home in some)
        chain.order(*(chain.sign("identity.register_patient", *call) for call in calls))
        calls = ((SetSealedRule(sealed_choice(chain, each, rule())), [each], home) for each, home in some)
        chain.order(*(chain.sign("consent.set_research_rule/2", *call) for call in calls))


async def store(network, patients, count):
    contents = [json.dumps(each).encode() for each in results_of(count)]
    chain = network.chain
    chain.is_holding = True
    for number, (patient, home) in enumerate(patients, 1):
        deposits = network.nodes[home].uploads
        about = RecordMetadata(patient=patient.key, categories=("laboratory",))
        left = iter(contents)
        for group in await deposits.plan(patient.key, [about] * count):
            some = [next(left) for _ in group.planned]
            await deposits.upload_groups([GroupUpload(group, [about] * len(some), some, lambda: None)])
        if number % 10 == 0 or number == len(patients):
            chain.order_held()
    chain.is_holding = False


def invent(count):
    sources = [(bytes(n), source) for n, source in enumerate(results_of(count))]
    ExportChunkBuilder._views = lambda _self, _state, _id, _study, _patient, by: [by.view(*each) for each in sources]


def megabytes(process="self", field="RssAnon"):
    lines = Path(f"/proc/{process}/status").read_text().splitlines()
    return next((int(line.split()[1]) // 1024 for line in lines if line.startswith(field)), 0)


def export(network, study):
    places = {"CARETRACE_TESTNET": str(network.folder), "CARETRACE_WALLET": str(network.folder / "wallet")}
    words = f"study export {study} --out {network.folder}/data --as ren --node south --timeout 600 --json".split()
    before_mb = megabytes()
    before_s = time.process_time()
    peaks = {"nodes": 0, "command": 0}
    with subprocess.Popen([installed_program(), *words], env=os.environ | places, stdout=subprocess.PIPE) as command:
        while command.poll() is None:
            # The peak that the kernel reports for a child includes this process's memory at the fork.
            peaks = {
                "nodes": max(peaks["nodes"], megabytes()),
                "command": megabytes(command.pid, "VmHWM") or peaks["command"],
            }
            with suppress(subprocess.TimeoutExpired):
                command.wait(0.1)
        answer = json.loads(command.stdout.read())
    assert command.returncode == 0, answer
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return {
        "patients": answer["patients"],
        "records": answer["records"],
        "command_cpu_s": round(used.ru_utime + used.ru_stime, 1),
        "command_peak_mb": peaks["command"],
        "nodes_cpu_s": round(time.process_time() - before_s, 1),
        "nodes_before_mb": before_mb,
        "nodes_peak_mb": peaks["nodes"],
    }


def main():
    patient_count, count = map(int, sys.argv[1:3])
    if "--small-caches" in sys.argv:
        database.WRITE_BUFFER_BYTES = database.BLOCK_CACHE_BYTES = 1 << 20
        subtrees.CACHE_BYTES_MAX = state.VALUES_BYTES_MAX = 1 << 20
    with TemporaryDirectory(prefix="ct-") as folder, operated(Path(folder), version=4, names=HOSPITALS) as network:
        world = Studies(network)
        patients = [(Actor(f"p{n}"), HOSPITALS[n % 3]) for n in range(patient_count)]
        register(network.chain, patients)
        if "--without-vault" in sys.argv:
            invent(count)
        else:
            trio.run(store, network, patients, count)
        study = world.approved()
        built_s = time.process_time()
        figures = export(network, study)
    assert figures["records"] == patient_count * count, figures
    sys.stdout.write(json.dumps(figures | {"building_cpu_s": round(built_s, 1)}) + "\n")


if __name__ == "__main__":
    main()
