"""One history reaches north as HL7 v2 and C-CDA, and east as FHIR. A study gets the same rows from both."""

import csv
import json
from datetime import datetime

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Exclude
from caretrace.protocol.ids import IdKind
from node.hospital.records.store.derivation_table import SourceConversionState
from node.hospital.research.deidentify import TYPES
from testnet.histories import codes
from testnet.histories.ccda import summary_document
from testnet.histories.fhir import transaction_bundle, visit_updates
from testnet.histories.generator import generate_history
from testnet.histories.hl7 import visit_messages
from testnet.histories.model import NORTH, ZONE
from tests.support.operated_nodes import operated
from tests.support.provisions import provision
from tests.support.studies import LOINC, Studies, concept, result

pytestmark = pytest.mark.slow

EVERYTHING = " ".join(f"--category {each}" for each in ("allergy", "condition", "note", "imaging", "medication"))
OWN_COLUMNS = ("patient", "id", "hospital", "visit")
UNSTATED = dict.fromkeys(TYPES, ()) | {"MedicationRequest": ("status",)}
"""No message ends a ward order, and a list that omits a medicine does not say that it was stopped."""


class TwoRoutes(Studies):
    def __init__(self, network, seed):
        super().__init__(network)
        self.history = generate_history(seed, datetime.now(ZONE).date(), (NORTH,))
        self.visits = [each for each in self.history.visits if each.hospital == NORTH]
        self.converted = self.patient("by HL7")
        for number in range(4):
            creatinine = result("r", code=concept(LOINC, codes.CREATININE.test.code))
            self.file(self.patient(f"at south {number}", "south"), creatinine)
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
        tables = (
            csv.DictReader(each.read_text().splitlines()) for each in self.out.glob("*.csv") if each.stem in kinds
        )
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

    assert manifest["incomplete"] == []
    for kind, unstated in UNSTATED.items():
        converted, as_fhir = (
            sorted([value for name, value in row.items() if name not in (*OWN_COLUMNS, *unstated)] for row in rows)
            for rows in (comparable(study, "north", kind), study.rows("east", kind))
        )
        assert converted == as_fhir, kind
    for hospital in ("north", "east"):
        visits = {row["id"] for row in study.rows(hospital, "Encounter")}
        assert {row["visit"] for row in study.rows(hospital, *TYPES)} - {""} == visits != set()
    person = study.history.person
    exported = "".join(each.read_text() for each in study.out.iterdir() if each.is_file())
    identifiers = (person.given, person.family, person.mrns[NORTH], person.national_id, person.phone, str(person.born))
    texts = ('"text"', '"display"', '"note"', '"valueString"', '"conclusion"', '"identifier"')
    facts = "".join(each.read_text() for each in study.out.glob("*.ndjson") if each.stem in TYPES)
    assert [each for each in identifiers if each in exported] + [each for each in texts if each in facts] == []


def comparable(study, hospital, kind):
    """Leave out what only the messages have: a visit's diagnosis as a Condition, and an antibiogram's own report."""
    rows = (row for row in study.rows(hospital, kind) if not (kind == "Condition" and row["visit"]))
    return [row for row in rows if row["code"] != f"loinc:{codes.SUSCEPTIBILITY_PANEL.code}"]


def test_converted_facts_meet_criteria_and_obey_an_exclusion_of_their_original(network):
    study = TwoRoutes(network, 1)
    with_creatinine = f"--include loinc:{codes.CREATININE.test.code}"
    assert study.export(with_creatinine)["incomplete"] == []
    assert len({row["patient"] for row in study.rows("north", "Observation")}) == 1

    excluded = provision(effect="deny", records=tuple(map(IdKind.RECORD.parse, dict.fromkeys(study.originals))))
    assert network.chain.do("consent.exclude", Exclude(excluded, False), [study.converted]).code == "ok"

    assert study.export("")["incomplete"] == study.rows("north", *TYPES) == []


def test_an_original_that_is_not_converted_yet_is_a_gap(network):
    study = TwoRoutes(network, 1)
    for original in study.originals:
        network.nodes["north"].held.derivations.store_original(IdKind.RECORD.parse(original), SourceConversionState())

    assert [each["cause"] for each in study.export("")["incomplete"]] == ["converted"]
