"""One history reaches north as HL7 v2 and C-CDA, and east as FHIR. A study gets the same rows from both."""

import csv
import json
from datetime import datetime

import pytest

from caretrace.clinical.extracts import TYPES
from caretrace.keys.did import encode_did
from caretrace.protocol.codes import CATEGORIES
from caretrace.protocol.consent import Exclude
from caretrace.protocol.ids import IdKind
from node.hospital.records.store.derivation_table import SourceConversionState
from testnet.histories import codes
from testnet.histories.ccda import summary_document
from testnet.histories.fhir import transaction_bundle, visit_updates
from testnet.histories.generator import generate_history
from testnet.histories.hl7 import result_message, visit_messages
from testnet.histories.model import NORTH, ZONE
from testnet.histories.rosa import rosa_history
from tests.support.clinical_files import ccd, cda_allergy, cda_medicine, oru
from tests.support.operated_nodes import operated
from tests.support.provisions import provision
from tests.support.studies import Studies
from tests.support.study_resources import LOINC, concept, result

pytestmark = pytest.mark.slow

EVERYTHING = " ".join(f"--category {each}" for each in ("allergy", "condition", "note", "imaging", "medication"))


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
        bundle = json.dumps(transaction_bundle([*newest.values(), *spelled_out(newest.values())]))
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


@pytest.mark.seeds(2, long_from=1)
def test_a_study_gets_the_same_rows_by_both_routes_and_no_identifier_or_text(network, seed):
    study = TwoRoutes(network, seed)
    study.send_as_fhir()

    manifest = study.export(f"{EVERYTHING} --dates exact")

    assert manifest["incomplete"] == []
    converted = comparable_rows(study, "north")
    as_fhir = comparable_rows(study, "east")
    for row in (each for each in converted if each["type"] == "MedicationRequest"):
        if not row["visit"] and row["status"] in ("unknown", "completed"):
            row["status"] = "stopped"  # A list only omits it, or gives its last day.
        elif row["status"] == "unknown":
            row["status"] = "completed"  # No message ends a ward order.
    assert sorted(converted, key=str) == sorted(as_fhir, key=str)
    assert {row["type"] for row in converted if row["visit"]} >= {"Condition", "DiagnosticReport", "Observation"}
    person = study.history.person
    exported = "".join(each.read_text() for each in study.out.iterdir() if each.is_file())
    identifiers = (person.given, person.family, person.mrns[NORTH], person.national_id, person.phone, str(person.born))
    texts = ('"text"', '"display"', '"note"', '"valueString"', '"conclusion"', '"identifier"')
    facts = "".join(each.read_text() for each in study.out.glob("*.ndjson") if each.stem in TYPES)
    assert [each for each in identifiers if each in exported] + [each for each in texts if each in facts] == []


def comparable_rows(study, hospital):
    """Return the rows without their pseudonyms. A visit is named by its date."""
    dates = {"": ""} | {row["id"]: row["date"] for row in study.rows(hospital, "Encounter")}
    return [
        row
        | {"type": kind, "patient": "", "id": "", "hospital": "", "visit": dates[row["visit"]]}
        | comparable_dose(row)
        for kind in TYPES
        for row in study.rows(hospital, kind)
    ]


def comparable_dose(row):
    """One format says "1, twice a day", and another "1 tablet every 12 hours". HL7 v2 orders say how often in words."""
    if "dose" not in row:
        return {}
    hours = None
    if row["period"] and not row["visit"]:
        length, unit = row["period"].split()
        hours = float(length) * {"h": 1, "d": 24, "wk": 168}[unit] / int(row["frequency"] or 1)
    return {"dose_unit": row["dose_unit"].removesuffix("{tbl}"), "frequency": None, "period": hours}


def spelled_out(resources):
    """Yield what this EHR keeps inside other resources, and HL7 v2 apart: a visit's diagnosis, and an antibiogram."""
    for each in resources:
        if each["resourceType"] == "Encounter":
            yield {
                "resourceType": "Condition",
                "id": each["id"],
                "subject": each["subject"],
                "category": [
                    concept("http://terminology.hl7.org/CodeSystem/condition-category", "encounter-diagnosis")
                ],
                "code": each["reasonCode"][0],
                "encounter": {"reference": f"Encounter/{each['id']}"},
            }
        if tested := each.get("hasMember"):
            report = next(whole for whole in resources if tested[0] in whole.get("result", ()))
            panel = concept(LOINC, codes.SUSCEPTIBILITY_PANEL.code)
            yield report | {"id": f"{report['id']}S", "code": panel, "result": tested}


@pytest.mark.parametrize("custodian", ["north", "south"], ids=["another hospital", "the researcher's hospital"])
def test_a_study_with_names_gets_facts_but_no_original_narrative_or_segments(network, custodian, tmp_path):
    studies = Studies(network)
    study = studies.approved("--with-names " + " ".join(f"--category {each}" for each in CATEGORIES))
    history = generate_history(1, datetime.now(ZONE).date(), (NORTH,))
    visit = history.visits[0]
    (tmp_path / "a.xml").write_text(summary_document(history.person, visit))
    (tmp_path / "b.hl7").write_text(result_message(history.person, visit, visit.reports[0]) + "\rRXD|1|X^Tea\r")

    def ask(words):
        return network.ask(*words.split(), "--node", custodian)

    network.ask("key", "new", "pia", "--no-passphrase")
    ask("patient register --as pia")
    ask(f"consent grant --to {study} --purpose HRESCH --with-names --as pia")
    for name in ("a.xml", "b.hl7"):
        ask(f"record import {tmp_path / name} --patient pia --confirm {history.person.mrns[NORTH]}")

    read = set()
    refusals = []
    for each in ask("record list --patient pia")["records"]:
        out = tmp_path / each["record"]
        done = network.run(*f"record get {each['record']} --study {study} --out {out} --as ren --node south".split())
        if out.exists():
            read.add(json.loads(out.read_text())["resourceType"])
        else:
            refusals.append(done.stderr)

    assert {"Observation", "MedicationRequest"} <= read <= {*TYPES, "Flag"}
    # Both originals, the unconverted segment, and three narratives.
    assert sum("cannot be de-identified" in each for each in refusals) >= 6, refusals


def test_a_study_gets_an_allergy_but_not_its_redacted_copy(network, tmp_path):
    studies = Studies(network)
    for number in range(4):
        studies.file(studies.patient(f"other {number}"), result("r"))
    patient = studies.patient("allergic")
    allergy = {
        "resourceType": "AllergyIntolerance",
        "id": "a",
        "code": concept("http://www.whocc.no/atc", "J01CE01", display="Penicillin"),
        "note": [{"text": "Began with her HIV therapy"}],
    }
    whole = studies.file(patient, allergy)[-1]
    network.ask("record", "review", "--convert", "--node", "north")
    listed = network.ask("record", "list", "--patient", encode_did(patient.key), "--node", "north")["records"]
    (copy,) = {each["record"] for each in listed if each["category"] == "allergy"} - {whole}
    study = studies.approved("--category allergy")

    refusal = studies.do(f"record get {copy} --study {study} --out {tmp_path / 'copy'}", exit_code=4)
    manifest = studies.do(f"study export {study} --out {tmp_path / 'out'}")

    assert (refusal["code"], manifest["incomplete"]) == ("study.no_view", [])
    assert (tmp_path / "out" / "AllergyIntolerance.ndjson").read_text().count("J01CE01") == 1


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
        network.nodes["north"].held_records.derivations.store_original(
            IdKind.RECORD.parse(original), SourceConversionState()
        )

    assert [each["cause"] for each in study.export("")["incomplete"]] == ["converted"]


def test_a_ward_order_is_unknown_after_its_stay_also_for_a_study_that_gets_no_stays(network):
    study = TwoRoutes(network, 1)
    stay = next(each for each in rosa_history(datetime.now(ZONE).date()).visits if each.ward_orders)
    patient = study.patient("on the ward", "east")
    messages = [*visit_messages(study.history.person, stay)]

    for events, status in ((("ADT^A01", "RDE^O11"), "active"), (("ADT^A03",), "unknown")):
        for message in (each for each in messages if any(event in each for event in events)):
            study.send(patient, "message.hl7", message.encode())
        study.export("--category medication")
        assert [row["status"] for row in study.rows("east", "MedicationRequest", "Encounter")] == [status] * 2


def summary_with_new_ids(month, *, has_ended):
    """It lists warfarin, a pneumonia and an allergy to penicillin."""
    end = '<high value="20260115"/>' if has_ended else ""
    period = f'<effectiveTime xsi:type="IVL_TS"><low value="20251220"/>{end}</effectiveTime>'
    medicine = cda_medicine("11289", period).replace('"m"', f'"m{month}"')
    problem = (
        f'<act><statusCode code="active"/><entryRelationship typeCode="SUBJ"><observation moodCode="EVN">'
        f'<id root="p{month}"/>{period}<value code="J18.9" codeSystem="2.16.840.1.113883.6.90"/>'
        "</observation></entryRelationship></act>"
    )
    document = ccd(
        ("10160-0", medicine.replace("completed", "aborted" if has_ended else "active")),
        ("11450-4", problem),
        ("48765-2", cda_allergy("7980", f"a{month}", 'negationInd="true"' if has_ended else "")),
        own_id=month,
        day=f"20260{month}01",
        header='<code code="34133-9"/>',
    )
    return document.replace(b"2.999.9", b"2.16.840.1.113883.6.88")


@pytest.mark.parametrize("months", [(1, 2), (2, 1)], ids=str)
def test_what_a_later_summary_ends_under_a_new_id_has_one_row(network, months, tmp_path):
    studies = Studies(network)
    patient, *_ = [studies.patient(f"number {number}") for number in range(5)]
    path = tmp_path / "summary.xml"
    for month in months:
        path.write_bytes(summary_with_new_ids(month, has_ended=month == 2))
        network.ask(*f"record import {path} --patient {encode_did(patient.key)} --confirm 4711 --node north".split())

    studies.do(f"study export {studies.approved(EVERYTHING)} --out {tmp_path / 'out'}")

    expected = {"MedicationStatement": "stopped", "Condition": "inactive", "AllergyIntolerance": "refuted"}
    rows = {kind: (tmp_path / "out" / f"{kind}.csv").read_text().splitlines()[1:] for kind in expected}
    assert [[status in row for row in rows[kind]] for kind, status in expected.items()] == [[True]] * 3, rows


def test_two_final_values_of_one_test_are_both_disputed_and_have_the_visit_of_their_report(network, tmp_path):
    """The order has only a local code, so the report itself has no row."""
    studies = Studies(network)
    patient, *_ = [studies.patient(f"number {number}") for number in range(5)]
    path = tmp_path / "result.hl7"
    for potassium in ("4.1", "6.8"):
        message = oru(("K", potassium, "F"), ("Na", "139", "F")).decode().replace("OBR|", f"PV1|1|I{'|' * 17}V7\rOBR|")
        for name, code in {"K^K": "2823-3", "Na^Na": "2951-2"}.items():
            message = message.replace(name, f"{code}^^LN")
        path.write_text(message)
        network.ask(*f"record import {path} --patient {encode_did(patient.key)} --confirm 4711 --node north".split())

    studies.do(f"study export {studies.approved()} --out {tmp_path / 'out'}")

    rows = list(csv.DictReader((tmp_path / "out" / "Observation.csv").read_text().splitlines()))
    values = sorted((row["value"], row["status"]) for row in rows)
    assert values == [("", "final|disputed"), ("", "final|disputed"), ("139", "final")]
    (visit,) = {row["visit"] for row in rows}
    assert visit
