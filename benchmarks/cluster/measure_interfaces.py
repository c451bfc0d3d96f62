"""What everyday tasks cost through their interfaces, with a small input and with one ten times as large.

``python -m benchmarks.cluster.measure_interfaces [TASK]...`` starts the reference pilot. It prints the processor time
of all nodes and gateways until they are idle again, and that of the command or the library.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from itertools import count
from pathlib import Path

from benchmarks.costs.comparison import measure_action
from benchmarks.figures.steps import ROOT, Program, running_ward
from caretrace import Client
from caretrace.client.http import Json
from testnet.cluster import interrupting_on_termination
from testnet.histories.fhir import ResourceWriter, patient_resource
from testnet.histories.hl7 import result_message
from testnet.histories.model import NORTH
from testnet.pilot.feeds import await_chart
from testnet.pilot_bench.ward import RESULTS, Inpatient, Physician, Ward
from tests.support.invented_week import SETTINGS, form, invent_week
from tests.support.product_ledger import GTIN

SHOWN_ON_HOME = 50
Action = Callable[[], object]


class Tasks:
    """Each method prepares a task of some size, and returns it."""

    def __init__(self, ward: Ward) -> None:
        self._ward = ward
        self._north = ward.operator()
        self._serials = count(1)
        self._admitted: list[Inpatient] = []
        self._charts: dict[int, Inpatient] = {}

    def messages_with_forms(self, size: int) -> Action:
        patient = self._new_patient()
        refusals = (form("PHOTO^Clinical photography^L", "R"), form("001", "R", "20200101"))
        updates = (self._ward.adt(patient, "A08") + "\r".join((*refusals, "")) for _ in range(size))
        return self._importing(patient, self._write("".join(updates), ".hl7"))

    def bundle_with_forms(self, size: int) -> Action:
        patient = self._new_patient()
        scope = {
            "coding": [{"system": "http://terminology.hl7.org/CodeSystem/consentscope", "code": "patient-privacy"}]
        }
        consent = {"resourceType": "Consent", "status": "active", "scope": scope, "provision": {"type": "deny"}}
        about = {"patient": {"reference": f"Patient/{patient_resource(patient.person, NORTH)['id']}"}}
        forms = [consent | about | {"id": f"c{each}", "dateTime": f"{1970 + each}-01-01"} for each in range(size)]
        return self._importing(patient, self._write_bundle(patient, forms))

    def add(self, size: int) -> Action:
        patient = self._new_patient()
        files = [self._write(json.dumps(each), ".json") for each in self._results(patient, size)]
        return partial(self._run, "record", "add", *files, "--patient", patient.did)

    def import_bundle(self, size: int) -> Action:
        patient = self._new_patient()
        return self._importing(patient, self._write_bundle(patient, self._results(patient, size)))

    def import_messages(self, size: int) -> Action:
        patient = self._new_patient()
        messages = (result_message(patient.person, patient.stay, self._ward.new_panel()) for _ in range(size))
        return self._importing(patient, self._write("".join(messages), ".hl7"))

    def rehearse(self, size: int) -> Action:
        (home := self._ward.cluster.folder / f"rehearsal-{size}").mkdir()
        (home / "config.toml").write_text(SETTINGS)
        (home / "week.hl7").write_bytes(b"".join(invent_week(size, time.time(), results=4)))
        return partial(self._run, "source", "test", "--files", str(home / "week.hl7"), home=home, exit_code=1)

    def search(self, size: int) -> Action:
        people = [each.person for each in self._admit(size)[-10:]]
        typed = [{"number": each.national_id, "or_national_id": True} for each in people]
        typed += [{"name": f"{each.given} {each.family}", "birth_date": each.born.isoformat()} for each in people]

        def find() -> None:
            for each in typed:
                assert self._north.post("/v1/patient-names/find", each, Json)["patients"], each

        return find

    def home(self, size: int) -> Action:
        """Send the requests of Home that depend on the chart. A physician has read all of it for each 100 results."""
        patient = self._chart(size)
        for _ in range(size // 100):
            assert len(self._ward.search(patient, Physician(next(self._serials), ""), RESULTS).delivered) == size
        week = {"from": self._ward.opened.isoformat()}

        def open_home() -> None:
            self._north.get("/v1/looks/summary", Json, patient=patient.did, **week)
            self._north.get_bytes(f"/v1/audit/patients/{patient.did}/proof", limit=150, bytes_max=60_000)
            newest = self._north.get("/v1/records", Json, patient=patient.did, limit=SHOWN_ON_HOME)["records"]
            with self._ward.client(patient, self._ward.north) as client:
                assert len(client.records.read_many(each["record"] for each in newest)) == SHOWN_ON_HOME

        return open_home

    def emergency(self, size: int) -> Action:
        patient = self._chart(size)
        wallet = self._ward.cluster.folder / f"wallet-{next(self._serials)}"
        with Client(self._ward.south.home, wallet, signer="physician") as client:
            client.wallet.create_key("physician", "practitioner", passphrase=None)
            client.people.enrol("physician")
        listed = self._north.entries("/v1/records", "records", "before", patient=patient.did)
        allergy = next(each["record"] for each in listed if each["category"] == "allergy")

        def open_and_read() -> None:
            with Client(self._ward.south.home, wallet) as client:
                case = client.emergencies.open(patient.did, reason="OVRER", words="found unconscious")
                client.records.read(allergy, case=case)

        return open_and_read

    def recall(self, size: int) -> Action:
        """Enter the recall of a lot that so many patients have got."""
        lot = f"L{next(self._serials)}"
        for position, patient in enumerate(self._admit(size)):
            with closing(self._ward.gateway(NORTH)) as gateway:
                identifiers = await_chart(gateway, f"{NORTH.mrn_system}|{patient.mrn}")["identifier"]
            did = next(each["value"] for each in identifiers if each["value"].startswith("did:"))
            pack = {"gtin": GTIN, "lot": lot, "serial": f"{lot}-{position}", "unverified": True}
            self._north.post("/v1/counter/give", pack | {"patient": did}, Json)
        notice = {"gtin": GTIN, "level": 1, "reference": lot, "lots": [lot]}
        return partial(self._north.post, "/v1/counter/recalls", notice, Json)

    def recall_list(self, size: int) -> Action:
        """List the tasks of all recalls so far, and add a note to one."""

        def add_note() -> None:
            recall = max(self._north.get("/v1/counter/notices", Json)["recalls"], key=lambda each: len(each["tasks"]))
            assert len(recall["tasks"]) >= size
            self._north.post("/v1/counter/tasks", {"task": recall["tasks"][0]["task"], "note": "called"}, Json)

        return add_note

    def _new_patient(self) -> Inpatient:
        self._ward.admit_with_consent(patient := self._ward.new_patient())
        return patient

    def _chart(self, results: int) -> Inpatient:
        if results not in self._charts:
            patient = self._charts[results] = self._new_patient()
            for _ in range(results // 50):
                self._ward.put_results(patient, [self._ward.new_panel() for _ in range(5)])
        return self._charts[results]

    def _admit(self, size: int) -> list[Inpatient]:
        new = [self._ward.new_patient() for _ in range(size - len(self._admitted))]
        self._ward.admit_at_north(new)
        self._admitted += new
        return self._admitted[:size]

    def _results(self, patient: Inpatient, size: int) -> list[Json]:
        writer = ResourceWriter(patient.person, patient.stay)
        return [each for _ in range(size // 10) for each in writer.measurements(self._ward.new_panel())]

    def _write(self, text: str, suffix: str) -> str:
        (file := self._ward.cluster.folder / f"input-{next(self._serials)}{suffix}").write_text(text)
        return str(file)

    def _write_bundle(self, patient: Inpatient, resources: list[Json]) -> str:
        entries = [{"resource": each} for each in (patient_resource(patient.person, NORTH), *resources)]
        return self._write(json.dumps({"resourceType": "Bundle", "type": "collection", "entry": entries}), ".json")

    def _importing(self, patient: Inpatient, file: str) -> Action:
        return partial(self._run, "record", "import", file, "--patient", patient.did, "--yes")

    def _run(self, *words: str, home: Path | None = None, exit_code: int = 0) -> None:
        folders = ("--home", home or self._ward.north.home, "--wallet", self._ward.cluster.folder / "wallet")
        command = [sys.executable, "-m", "caretrace", *words, *map(str, folders), "--json"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == exit_code, done.stdout[-1000:] + done.stderr[-1000:]


SMALL_SIZES = {
    "messages_with_forms": 5,
    "bundle_with_forms": 5,
    "add": 10,
    "import_bundle": 100,
    "import_messages": 5,
    "rehearse": 50,
    "home": 100,
    "emergency": 100,
    "search": 20,
    "recall": 20,
    "recall_list": 20,
}


def measure(ward: Ward, action: Action) -> str:
    client_s = 0.0

    def run() -> None:
        nonlocal client_s
        before_s = sum(os.times()[:4])
        action()
        client_s = sum(os.times()[:4]) - before_s

    return f"{measure_action(ward, run, is_feed=False)['all ms']:,.0f} ms, client {client_s * 1000:,.0f} ms"


@interrupting_on_termination()
def main() -> None:
    with running_ward(Program(ROOT, ()), is_relayed=False) as ward:
        tasks = Tasks(ward)
        for factor in (1, 10):
            for name in sys.argv[1:] or SMALL_SIZES:
                size = SMALL_SIZES[name] * factor
                print(f"{name} {size}: {measure(ward, getattr(tasks, name)(size))}", flush=True)


if __name__ == "__main__":
    main()
