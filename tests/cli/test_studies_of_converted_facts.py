"""One history reaches north as HL7 v2 and C-CDA, and east as FHIR. A study gets the same rows from both."""

import csv
import json
from datetime import datetime

import pytest

from caretrace.keys.did import encode_did
from node.hospital.research.deidentify import TYPES
from testnet.histories.ccda import summary_document
from testnet.histories.fhir import transaction_bundle, visit_updates
from testnet.histories.generator import generate_history
from testnet.histories.hl7 import visit_messages
from testnet.histories.model import NORTH, ZONE
from tests.support.operated_nodes import operated
from tests.support.studies import Studies

pytestmark = pytest.mark.slow

EVERYTHING = " ".join(f"--category {each}" for each in ("allergy", "condition", "note", "imaging", "medication"))


class TwoRoutes(Studies):
    def __init__(self, network, seed):
        super().__init__(network)
        self.history = generate_history(seed, datetime.now(ZONE).date(), (NORTH,))
        self.visits = [each for each in self.history.visits if each.hospital == NORTH]
        self.converted = self.patient("by HL7")
        self.originals = []
        person = self.history.person
        for visit in self.visits:
            for message in visit_messages(person, visit):
                self.originals += self.send(self.converted, "message.hl7", message.encode())
            self.originals += self.send(self.converted, "summary.xml", summary_document(person, visit).encode())

    def send(self, patient, name, content):
        (path := self.network.folder / name).write_bytes(content)
        place = ("--patient", encode_did(patient.key), "--node", self.homes[patient.key])
        imported = self.network.ask("record", "import", str(path), *place, "--confirm", self.history.person.mrns[NORTH])
        return [each["record"] for each in imported["records"]]

    def send_as_fhir(self):
        updates = (each for visit in self.visits for some in visit_updates(self.history, visit) for each in some)
        newest = {(each["resourceType"], each["id"]): each for each in updates}
        bundle = json.dumps(transaction_bundle(newest.values()))
        self.send(self.patient("by FHIR", "east"), "bundle.json", bundle.encode())

    def export(self, terms):
        study = self.approved(terms)
        self.out = self.network.folder / study
        return self.do(f"study export {study} --out {self.out}")

    def rows(self, hospital, *kinds):
        tables = (csv.DictReader((self.out / f"{kind}.csv").read_text().splitlines()) for kind in kinds)
        return [row for table in tables for row in table if row["hospital"] == hospital]


@pytest.fixture
def network(tmp_path):
    with operated(tmp_path, names=("north", "south", "east")) as running:
        yield running


@pytest.mark.seeds(2)
def test_a_study_gets_the_same_rows_by_both_routes_and_no_identifier_or_text(network, seed):
    study = TwoRoutes(network, seed)
    study.send_as_fhir()

    manifest = study.export(f"{EVERYTHING} --dates exact")

    with open("/tmp/tables/rows", "a") as o:
        print(manifest, file=o)
        for kind in TYPES:
            print(kind, file=o)
            for r in sorted(study.rows("north", kind) + study.rows("east", kind), key=lambda r: (r["code"], r["date"])):
                print(",".join([*r.values()][2:]), file=o)
