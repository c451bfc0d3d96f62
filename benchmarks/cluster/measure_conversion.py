"""Compares the processor time of importing C-CDA files with that of importing their facts as FHIR, on four real nodes.

python -m benchmarks.cluster.measure_conversion FILE...
"""

import json
import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

from node.formats.conversion.originals import assign_fact_ids, convert_cda_or_hl7v2, encode_resource

PATIENT = b'<recordTarget><patientRole><id root="2.999.1" extension="%d"/></patientRole></recordTarget>'


def as_bundle(document, scope):
    ids = dict(assign_fact_ids(convert_cda_or_hl7v2(document)[0], scope))
    resources = {}
    for fact, own_id in ids.items():
        subject = "patient" if fact.type in ("AllergyIntolerance", "Immunization") else "subject"
        results = (
            {"result": [{"reference": f"Observation/{ids[each]}"} for each in fact.results]} if fact.results else {}
        )
        resources[own_id] = fact.resource | results | {"id": own_id, subject: {"reference": f"Patient/{scope}"}}
    return encode_resource({"resourceType": "Bundle", "entry": [{"resource": each} for each in resources.values()]})


def measure(run, folder, files):
    nodes = [psutil.Process(each["pid"]) for each in run("testnet", "status")["nodes"]]
    totals = {"ccda": Counter(), "fhir": Counter()}

    def used_s():
        return Counter(nodes=sum(sum(each.cpu_times()[:2]) for each in nodes), command=sum(os.times()[2:4]))

    with_facts = [each for each in files if convert_cda_or_hl7v2(each.read_bytes())[0].facts]
    for number, file in enumerate(with_facts, 5000):
        document = re.sub(rb"(?s)<recordTarget.*</recordTarget>", PATIENT % number, file.read_bytes())
        for name, content in (("fhir", as_bundle(document, f"p{number}")), ("ccda", document)):
            (folder / name).write_bytes(content)
            run("key", "new", patient := f"{name}{number}", "--no-passphrase")
            run("patient", "register", "--as", patient, "--node", "north")
            before = used_s()
            done = run("record", "import", str(folder / name), "--patient", patient, "--node", "north")
            totals[name].update(used_s() - before, records=len(done.get("derived", done["records"])))
    return totals


def main(files):
    with TemporaryDirectory() as folder:
        environment = os.environ | {"CARETRACE_TESTNET": f"{folder}/net", "CARETRACE_WALLET": f"{folder}/wallet"}

        def run(*words):
            command = [Path(sys.executable).with_name("caretrace"), *words, "--json"]
            done = subprocess.run(command, env=environment, input=b"", capture_output=True, check=False)
            answer = json.loads(done.stdout)
            assert not done.returncode or answer.get("questions"), answer
            return answer

        run("testnet", "up", "--no-people")
        try:
            totals = measure(run, Path(folder), files)
        finally:
            run("testnet", "down")
    for part in ("nodes", "command"):
        derived, plain = (1000 * each[part] / each["records"] for each in totals.values())
        sys.stdout.write(
            f"{part}: {derived:.2f} ms per derived record, {plain:.2f} as FHIR: {derived / plain:.2f} times\n"
        )
    sys.stdout.write(f"records: {[each['records'] for each in totals.values()]}\n")


if __name__ == "__main__":
    main([*map(Path, sys.argv[1:])])
