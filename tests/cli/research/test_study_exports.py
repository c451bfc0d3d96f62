"""``caretrace study export`` on three hospitals in one process."""

import json
import threading
import time
from datetime import date
from hashlib import sha256
from unittest.mock import Mock

import pytest

from caretrace.answers.gaps import RecordGap
from caretrace.client import study_export
from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Exclude
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import RequestErasure
from caretrace.protocol.study import SetResearchRule, add_names_clause
from node.formats.fhir.elements import find_validation_errors
from node.hospital.research import export_chunks, export_participants, exports
from node.hospital.research.loinc_map import LoincMap
from node.hospital.vault import data_keys, row_encryption
from tests.support.fixtures.study_exports_fixtures import HOSPITALS, Exporting
from tests.support.operated_nodes import operated
from tests.support.patience import PATIENCE_S
from tests.support.provisions import provision
from tests.support.research_ledger import rule
from tests.support.studies import NAMED_RECORD
from tests.support.study_resources import LOINC, concept, diagnosis, result
from tests.support.terminal import on_screen

pytestmark = pytest.mark.slow

HOUR_MS = 3600 * 1000


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    """For tests in which no patient changes anything but their part in one study."""
    with operated(tmp_path_factory.mktemp("e"), names=HOSPITALS) as network:
        yield Exporting(network, 7)


@pytest.fixture
def own(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("e"), names=HOSPITALS) as network:
        yield Exporting(network)


@pytest.fixture
def small_parts(monkeypatch):
    monkeypatch.setattr(export_chunks, "PART_RECORDS_MAX", 1)
    monkeypatch.setattr(export_participants, "LINES_TOGETHER", 2)
    for module in (export_participants, exports):
        monkeypatch.setattr(module, "PLACES_TOGETHER", 3)


def test_thirty_patients_give_ninety_rows_without_an_identifier_and_one_line_each(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("e"), names=HOSPITALS) as network:
        world = Exporting(network, 30, 3).begin()

        answer = world.export()

        assert world.values() == [n + k / 10 for n in range(30) for k in range(3)]
        assert {(row["age"], row["sex"]) for row in world.rows("Patient")} == {
            (world.rows("Patient")[0]["age"], "female")
        }
        assert (answer["permitting"], answer["patients"], answer["records"]) == (30, 30, 90)
        text = b"".join(each.read_bytes() for each in world.out.iterdir()).decode()
        secrets = [
            "Hedda",
            "Marwitz",
            "23125 041",
            "1961-",
            "urn:oid",
            "did:key",
            *(each[2:] for some in world.records for each in some),
        ]
        assert [each for each in secrets if each in text] == []
        assert [len(world.lines(each)) for each in world.patients] == [1] * 30
        assert network.ask("study", "show", world.study, "--node", "east")["exported"] == 30


def test_the_manifest_and_the_dictionary_describe_each_file_exactly(shared):
    shared.begin().export()

    files = shared.files()
    manifest = json.loads(files.pop("manifest.json"))

    assert manifest["sha256"] == {name: sha256(content).hexdigest() for name, content in files.items()}
    assert [(each["type"], each["count"]) for each in manifest["output"]] == [("Observation", 7), ("Patient", 7)]
    resources = [json.loads(line) for each in manifest["output"] for line in files[each["url"]].splitlines()]
    assert [fault for each in resources for fault in find_validation_errors(each)] == []
    tables = {name: content for name, content in files.items() if name.endswith(".csv") and name != "dictionary.csv"}
    columns = {(name, column) for name, content in tables.items() for column in content.decode().split()[0].split(",")}
    assert {(row["file"], row["column"]) for row in shared.rows("dictionary")} == columns
    assert shared.rows("codes")[0]["name"] == "Hemoglobin A1c/Hemoglobin.total in Blood"
    assert "LOINC is copyright" in manifest["credits"][shared.rows("codes")[0]["name_from"]]
    assert {each.stat().st_mode & 0o077 for each in (shared.out, *shared.out.iterdir())} == {0}


@pytest.mark.usefixtures("small_parts")
def test_a_second_export_has_the_same_rows_and_a_new_line(shared):
    shared.begin().export()
    first = shared.rows("Observation")

    for hours, lines in ((1, 2), (25, 3)):
        shared.chain.time_ms += hours * HOUR_MS
        shared.chain.order()
        shared.export()

        assert shared.rows("Observation") == first
        assert [len(shared.lines(each)) for each in shared.patients] == [lines] * 7


def test_two_studies_have_no_pseudonym_or_id_in_common(shared):
    def names():
        shared.begin().export()
        return {row[column] for row in shared.rows("Observation") for column in ("patient", "id")}

    first = names()
    second = names()

    assert (len(first), len(second), first & second) == (14, 14, set())


def test_criteria_join_hospitals_and_the_ledger_does_not_show_who_met_them(own):
    both = own.patients[0]
    refuted = own.patients[3]
    old = own.patient("old", "east")
    own.file(both, diagnosis("d"), result("e", 50, "2026-03-01"), node="east")
    own.file(refuted, diagnosis("d", verified="refuted"))
    own.file(old, diagnosis("d"), born="1931-01-01")
    for patient in (own.patients[n] for n in (1, 2, 4, 5)):
        own.file(patient, diagnosis("d"))
    own.begin("--category condition --include ICD-10:e11*,sct:44054006 --include age:40-79")

    answer = own.export()

    at = {row["hospital"]: row for row in own.rows("Observation") if row["patient"] == own.pseudonym(0)}
    assert (answer["permitting"], answer["patients"], own.values()) == (7, 5, [0, 1, 2, 4, 5, 50])
    assert own.pseudonym(0) in {row["patient"] for row in own.rows("Condition")}
    assert (date.fromisoformat(at["east"]["date"]) - date.fromisoformat(at["north"]["date"])).days == 50
    assert at["north"]["date"] < "2026-01-10"
    said = [
        {name: each for name, each in own.lines(patient)[0].items() if name not in ("time", "height", "transaction")}
        for patient in own.patients
    ]
    assert said == said[:1] * 6
    assert (
        own.do(f"record get {own.records[3][0]} --study {own.study} --out {own.out}/x", exit_code=4)["code"]
        == "study.export_only"
    )


def test_criteria_that_fewer_than_five_patients_meet_give_no_file(own):
    for patient in own.patients[:4]:
        own.file(patient, diagnosis("d"))

    error = own.begin("--category condition --include icd10:E11*").export(exit_code=4)

    assert (error["code"], "4" in error["message"]) == ("study.too_few", False)
    assert [each.name for each in own.out.rglob("*") if each.is_file()] == [".export.json"]


def test_a_custodian_copies_from_its_ehr_first_and_names_what_it_lacks_also_if_too_few_match(shared, monkeypatch):
    asked = []

    async def sync_charts(patients, categories, _timeout_s):
        asked.append((set(patients), set(categories)))
        return {patients[0]: [RecordGap(member="north", cause="unreachable", types=["Observation"])]}

    monkeypatch.setattr(shared.network.nodes["north"].research.exports, "sync_charts", sync_charts)

    answer = shared.begin().export()
    error = shared.begin("--include loinc:718-7").export(exit_code=4)

    assert asked[0] == ({each.key for each in shared.patients[::3]}, {"laboratory"})
    assert answer["incomplete"] == [
        {"member": "north", "cause": "unreachable", "types": ["Observation"], "patients": 1}
    ]
    assert "north or its EHR does not answer" in error["message"]


def test_a_frozen_file_is_a_gap_and_gives_no_age(own):
    own.network.ask("patient", "freeze", encode_did(own.patients[0].key), "--reason", "in doubt", "--node", "north")

    answer = own.begin().export()

    assert answer["incomplete"] == [{"member": "north", "cause": "identity", "types": [], "patients": 1}]
    with_results = {row["patient"] for row in own.rows("Observation")}
    ages = {(row["patient"] in with_results, bool(row["age"])) for row in own.rows("Patient")}
    assert ages == {(True, True), (False, False)}


def test_a_private_topic_keeps_back_codes_without_names(own, tmp_path):
    hiv = concept("http://snomed.info/sct", "86406008")
    prescribed = {"resourceType": "MedicationRequest", "status": "active", "intent": "order"}
    medicines = [
        prescribed | {"id": code, "medicationCodeableConcept": concept("http://www.whocc.no/atc", code)}
        for code in ("J05AR20", "A10BA02")
    ]
    facts = (diagnosis("h") | {"code": hiv}, result("cd4", 311, code=concept(LOINC, "24467-3")), *medicines)
    own.network.ask("key", "new", "vera", "--no-passphrase")
    own.do("patient register", "vera")
    facts += ({"resourceType": "Patient", "id": "vera"},)
    bundle = {"resourceType": "Bundle", "type": "collection", "entry": [{"resource": each} for each in facts]}
    (tmp_path / "vera.json").write_text(json.dumps(bundle))
    own.network.ask("record", "import", str(tmp_path / "vera.json"), "--patient", "vera", "--node", "south")
    own.network.ask("consent", "research", "set", "--patient", "vera", "--permission", "GRU", "--node", "south")
    own.begin("--category condition --category medication").export()
    before = {row["code"] for row in own.rows("codes")}

    own.network.ask("consent", "exclude", "--patient", "vera", "--sensitivity", "HIV", "--node", "south")
    answer = own.export()

    assert before - {row["code"] for row in own.rows("codes")} == {"sct:86406008", "atc:J05AR20", "loinc:24467-3"}
    assert ([row["code"] for row in own.rows("MedicationRequest")], answer["left_out"]) == (["atc:A10BA02"], {})


def test_a_unit_that_did_not_pass_is_named_to_the_hospital_and_if_five_patients_have_it_to_the_study(own, caplog):
    north = [own.patients[0], own.patients[3], *(own.patient(f"more {n}") for n in range(3))]
    for number, patient in enumerate(north):
        units = ("G/L", "Marwitz" if number == 0 else "%")
        own.file(
            patient,
            *(
                result(unit[0], day="2026-02-02", valueQuantity={"value": 7, "unit": unit}) | {"id": f"u{n}"}
                for n, unit in enumerate(units)
            ),
        )

    assert own.begin().export()["unknown_units"] == ["G/L"]
    assert "['G/L', 'Marwitz']" in caplog.text


@pytest.mark.parametrize(
    ("criterion", "named"),
    [
        ("icd10:E11*", "--category condition"),
        ("age:41-79", "whole bands"),
        ("loinc:4548-5", "loinc:4548-5"),
        (",", "empty"),
    ],
)
def test_a_criterion_that_can_match_nobody_is_refused_at_the_registration(shared, criterion, named):
    error = shared.do(shared.registering(f"--include {criterion}"), exit_code=2)

    assert named in f"{error['message']} {error['hint']}"


@pytest.mark.parametrize("number", [0, 1], ids=["sealed rule", "public rule"])
def test_after_a_withdrawal_the_rows_are_gone_and_the_pseudonym_is_listed(shared, number):
    shared.begin().export()
    gone = shared.pseudonym(number)
    shared.choose(shared.patients[number], shared.study, is_sealed=number == 0)

    assert [shared.export()["withdrawn_now"] for _ in range(2)] == [1, 0]

    assert [row["patient"] for row in shared.rows("withdrawn")] == [gone]
    assert [name for name, content in shared.files().items() if gone.encode() in content] == ["withdrawn.csv"]


def test_an_excluded_or_erased_record_is_gone_and_a_corrected_one_replaced(own):
    own.begin().export()
    before = {float(row["value"]): row["id"] for row in own.rows("Observation")}
    first, second = (IdKind.RECORD.parse(each[0]) for each in own.records[0:4:3])
    assert (
        own.chain.do("consent.exclude", Exclude(provision("deny", records=(first,)), False), [own.patients[0]]).code
        == "ok"
    )
    assert own.chain.do("record.request_erasure", RequestErasure(second), [own.patients[3]]).code == "ok"
    own.file(own.patients[2], result("r0", 22, "2026-01-10", status="corrected"))

    answer = own.export()

    assert {float(row["value"]): row["id"] for row in own.rows("Observation")} == {
        1: before[1],
        22: before[2],
        4: before[4],
        5: before[5],
    }
    assert (answer["patients"], answer["left_out"]) == (6, {})


@pytest.mark.usefixtures("small_parts")
def test_an_interrupted_export_continues_without_a_patient_who_has_withdrawn_meanwhile(shared, monkeypatch):
    shared.begin().interrupt_after(monkeypatch, 5)
    assert shared.files() == {}
    assert not any(b"4548" in each.read_bytes() for each in shared.out.rglob("*") if each.is_file())
    shared.choose(shared.patients[2], shared.study)
    next(shared.out.rglob("north-")).write_bytes(b"damaged")

    answer = shared.export()

    assert (answer["parts"], shared.values()) == ({"kept": 4, "fetched": 3}, [0, 1, 3, 4, 5, 6])


@pytest.mark.usefixtures("small_parts")
def test_who_joins_during_an_interruption_is_in_the_export_after_the_continued_one(own, monkeypatch):
    own.begin().interrupt_after(monkeypatch, 4)
    own.file(own.patient("new", "east"), result("r", 9))

    assert (own.export()["parts"]["kept"], own.values()) == (4, [0, 1, 2, 3, 4, 5])
    assert (own.export()["parts"]["kept"], own.values()) == (0, [0, 1, 2, 3, 4, 5, 9])


@pytest.mark.usefixtures("small_parts")
def test_an_interrupted_export_begins_again_if_a_participant_has_set_their_rule_again(own, monkeypatch):
    own.begin().interrupt_after(monkeypatch, 4)
    own.choose(own.patients[0], rule())

    assert (own.export()["parts"]["kept"], own.values()) == (0, [0, 1, 2, 3, 4, 5])


@pytest.mark.parametrize("step", ["roster", "chunk"])
def test_a_rule_that_is_set_again_during_an_export_is_no_withdrawal(own, monkeypatch, step):
    own.begin().export()
    before = own.files()
    fetch = study_export._ExportClient.fetch
    waiting = [own.patients[0]]

    def meanwhile(members, member, form, *given, **place):
        if waiting and step in form.__name__.lower():
            own.choose(waiting.pop(), rule())
        return fetch(members, member, form, *given, **place)

    monkeypatch.setattr(study_export._ExportClient, "fetch", meanwhile)

    assert (own.export(exit_code=3)["code"], own.files()) == ("study.export_changed", before)
    assert (own.export()["patients"], own.rows("withdrawn")) == (6, [])


def test_withdrawals_during_an_export_that_leave_fewer_than_five_give_no_file(own, monkeypatch):
    own.begin()
    fetch = study_export._ExportClient.fetch
    leaving = list(own.patients[4:])

    def meanwhile(members, member, form, *given, **place):
        while leaving and form is study_export.ExportChunk:
            own.choose(leaving.pop(), own.study)
        return fetch(members, member, form, *given, **place)

    monkeypatch.setattr(study_export._ExportClient, "fetch", meanwhile)

    assert own.export(exit_code=4)["code"] == "study.too_few"
    assert [each.name for each in own.out.rglob("*") if each.is_file()] == [".export.json"]


def test_an_export_right_after_the_approval_waits_until_earlier_studies_and_its_own_are_enrolled(own, monkeypatch):
    def enrol_one_study_in_an_hour(_):
        clock.monotonic.return_value += 3600
        own.enrol_next_page()

    earlier_study = own.just_approved()
    own.study = own.just_approved()
    assert own.study != earlier_study
    own.out = own.network.folder / own.study
    clock = Mock(wraps=time, **{"monotonic.return_value": 0})
    monkeypatch.setattr(study_export, "time", clock)
    monkeypatch.setattr(study_export, "sleep", enrol_one_study_in_an_hour)

    assert own.export()["patients"] == len(own.patients)


def test_an_export_says_so_if_the_enrolment_does_not_advance(own):
    own.study = own.just_approved()
    own.out = own.network.folder / own.study

    error = own.export("--timeout 1", exit_code=3)

    assert (error["code"], "still enrolling" in error["message"]) == ("study.export_changed", True)


def test_no_table_changes_while_a_hospital_is_down(shared, monkeypatch):
    shared.begin().export()
    before = shared.files()
    monkeypatch.delitem(shared.network.nodes["south"].peers.nodes, "east")

    errors = [shared.export(more, exit_code=3) for more in ("", "--only-withdrawals")]

    assert [(each["code"], "east" in each["message"]) for each in errors] == [("research.unreachable", True)] * 2
    assert shared.files() == before


def test_a_study_that_has_begun_only_by_the_ledgers_time_gets_nothing_yet(shared, monkeypatch):
    chain = shared.network.chain
    shared.begin()
    read = f"record get {shared.records[0][0]} --study {shared.study} --out {shared.out}.json"
    real_ms = chain.time_ms - 30_000

    with monkeypatch.context() as ahead:
        for node in shared.network.nodes.values():
            ahead.setattr(node.context.clock, "machine_ms", lambda: real_ms)
        assert shared.export(exit_code=4)["code"] == "study.not_open"
        assert shared.do(read, "ren", 4)["code"] == "consent.denied"

    shared.do(read, "ren")
    shared.export()
    assert shared.values()


def test_a_stopped_study_and_another_key_are_refused(shared):
    shared.begin()

    assert shared.export(exit_code=4, who="board")["code"] == "study.not_yours"
    shared.do(f"study stop {shared.study}")
    assert shared.export(exit_code=4)["code"] == "study.not_open"
    assert (shared.out.exists(), shared.lines(shared.patients[0])) == (False, [])


def test_fewer_than_five_participants_get_no_line(shared):
    shared.begin()
    for patient in shared.patients[2:5]:
        shared.choose(patient, shared.study)

    assert (shared.export(exit_code=4)["code"], shared.lines(shared.patients[0])) == ("study.too_few", [])


@pytest.mark.parametrize("end", ["stop", "new version"])
def test_withdrawals_reach_a_study_after_its_end(own, end):
    own.begin().export()
    gone = sorted(own.pseudonym(value) for value in (0, 1))
    own.do(f"study stop {own.study}" if end == "stop" else own.registering(f"--of {own.study}"))
    own.choose(own.patients[0], own.study, is_sealed=False)
    assert own.chain.do("consent.set_research_rule", SetResearchRule(None), [own.patients[1]], "south").code == "ok"

    assert "--only-withdrawals" in own.export(exit_code=4 if end == "stop" else 1)["hint"]
    answer = own.export("--only-withdrawals")

    assert (sorted(row["patient"] for row in own.rows("withdrawn")), own.values()) == (gone, [2, 3, 4, 5])
    assert (answer["patients"], answer["records"], len(own.rows("Patient"))) == (4, 4, 4)


def test_a_folder_with_other_files_is_not_touched(shared):
    shared.begin().export()
    folder = shared.out
    before = shared.files()
    shared.begin().out = folder

    assert (shared.export(exit_code=1)["code"], shared.files()) == ("study.folder", before)


def test_rows_keep_panels_coded_results_medicines_and_mapped_codes_and_the_rest_is_counted(own, tmp_path):
    def without_value(name, **other):
        return {key: value for key, value in result(name, **other).items() if key != "valueQuantity"}

    pressure = [
        {"code": concept(LOINC, code), "valueQuantity": {"value": value, "unit": "mmHg"}}
        for code, value in (("8480-6", 120), ("8462-4", 80))
    ]
    titre = {"numerator": {"value": 1}, "denominator": {"value": 160}}
    own.file(
        own.patients[0],
        without_value("a", code=concept(LOINC, "85354-9"), component=pressure),
        without_value("b", code=concept("urn:lab", "NIT"), valueString="negative"),
        without_value("c", code=concept(LOINC, "5048-4"), valueRatio=titre),
        result("d", code=concept("urn:lab", "UNKNOWN")),
        result("e", day="2026-02-02", modifierExtension=[{"url": "urn:x", "valueBoolean": True}]),
        {"resourceType": "Medication", "id": "m", "code": concept("http://www.whocc.no/atc", "A10BA02")},
        {
            "resourceType": "MedicationRequest",
            "id": "p",
            "status": "active",
            "intent": "order",
            "medicationReference": {"reference": "Medication/m"},
            "dosageInstruction": [
                {
                    "doseAndRate": [{"doseQuantity": {"value": 500, "unit": "mg"}}],
                    "timing": {"repeat": {"frequency": 2, "period": 1, "periodUnit": "d"}},
                    "asNeededCodeableConcept": {"text": "pain"},
                }
            ],
        },
    )
    (tmp_path / "map.csv").write_text("system,code,loinc\nurn:lab,NIT,5802-4\n")
    own.network.nodes["north"].research.records.loinc_map = LoincMap(tmp_path / "map.csv")

    answer = own.begin("--category medication --category vital-signs").export()

    rows = {
        row["code"]: (row["value"], row["unit"], row["value_code"])
        for row in own.rows("Observation")
        if row["code"] != "loinc:4548-4"
    }
    assert rows == {
        "loinc:8480-6": ("120", "mm[Hg]", ""),
        "loinc:8462-4": ("80", "mm[Hg]", ""),
        "loinc:5802-4": ("", "", "sct:260385009"),
        "loinc:5048-4": ("", "", "1:160"),
    }
    (medicine,) = own.rows("MedicationRequest")
    assert [*medicine.values()][-7:] == ["atc:A10BA02", "", "500", "mg", "2", "1 d", "true"]
    assert {row["code"]: row["name"] for row in own.rows("codes")}["sct:260385009"] == "negative"
    assert answer["left_out"] == {
        "records with an unknown status or modifier": 1,
        "records without a code of a known system": 1,
    }
    assert on_screen(own.network, f"study export {own.study} --out {own.out} --as ren --node south").startswith("!")

    (tmp_path / "map.csv").write_text("code,loinc\nNIT,5802-5\n")
    assert own.export(exit_code=1)["code"] == "study.loinc_map"


def test_a_hospitals_name_for_a_code_passes_only_if_five_patients_have_it(own):
    north = [own.patients[0], own.patients[3], *(own.patient(f"more {n}") for n in range(3))]
    for number, patient in enumerate(north):
        named = (("41653-7", "=Glucose in blood"), ("3091-6", "Urea of Marwitz" if number else "Urea"))
        own.file(patient, *(result(code, code=concept(LOINC, code, display=name)) for code, name in named))

    own.begin().export()

    names = {row["code"]: (row["name"], row["name_from"]) for row in own.rows("codes")}
    assert (names["loinc:41653-7"], names["loinc:3091-6"]) == (("Glucose in blood", "hospital"), ("", ""))


def test_the_patient_sees_the_export_in_a_proved_trail_and_among_the_disclosures(shared):
    shared.begin().export()
    patient = shared.patients[0]
    (line,) = shared.lines(patient)

    proved = shared.audit("patient", patient, "--prove")
    text = shared.network.run("audit", "patient", encode_did(patient.key), "--node", "north").stdout
    listed = shared.audit("disclosures", patient, "--by", "north")["disclosures"]
    as_fhir = shared.network.run("audit", "disclosures", encode_did(patient.key), "--format", "fhir", "--node", "north")

    assert line["transaction"] in [each["transaction"] for each in proved["entries"]]
    assert text.count("without name or numbers") >= 2
    (disclosure,) = [each for each in listed if each["transaction"] == line["transaction"]]
    assert (disclosure["member"], disclosure["purpose_code"]) == ("south", "HRESCH")
    assert len(json.loads(as_fhir.stdout)["entry"]) == len(listed)


def test_an_answer_for_an_earlier_export_is_rejected(shared, monkeypatch):
    fetch = study_export._ExportClient.fetch
    monkeypatch.setattr(
        study_export._ExportClient,
        "fetch",
        lambda members, member, form, _, **place: fetch(members, member, form, bytes(16), **place),
    )

    assert shared.begin().export(exit_code=6)["code"] == "node.bad_answer"


@pytest.mark.parametrize(("in_study", "by_patient"), [(True, False), (False, True), (True, True)])
def test_names_need_the_choices_of_both_the_study_and_the_patient(shared, tmp_path, in_study, by_patient):
    shared.begin("--with-names" if in_study else "")
    if by_patient:
        studies = (IdKind.STUDY.parse(shared.study),)
        shared.chain.grant(
            shared.patients[0], add_names_clause(provision(studies=studies, purposes=("HRESCH",)), studies)
        )

    answer = shared.do(f"record get {shared.records[0][0]} --study {shared.study} --out {tmp_path}/read")
    shared.export()

    assert ("Marwitz" in (tmp_path / "read").read_text(), not answer["view"]) == (in_study and by_patient,) * 2
    assert not any(b"Marwitz" in content for content in shared.files().values())


def test_the_board_is_told_of_names_before_it_agrees(shared):
    study = shared.do(shared.registering("--with-names"))["study"]
    approving = f"study approve {study} --protocol {shared.protocol}"

    assert "--with-names" in shared.do(approving, "board", exit_code=2)["hint"]
    assert shared.do(f"{approving} --with-names", "board")["plan"]["names"] is True


def test_only_a_consent_that_agrees_to_names_gives_them_and_its_copy_in_fhir_does_not(own, tmp_path):
    study = own.approved("--with-names")
    other = own.approved("--with-names")
    network = own.network
    network.ask("key", "new", "pia", "--no-passphrase")
    own.do("patient register", "pia")

    def ask(words, *paths):
        return network.ask(*words.split(), *paths, "--node", "south")

    record = ask("record import --patient pia", str(NAMED_RECORD))["records"][-1]["record"]

    def has_name(reader=study):
        own.do(f"record get {record} --study {reader} --out {tmp_path}/read")
        content = (tmp_path / "read").read_text()
        (tmp_path / "read").unlink()
        return "Marwitz" in content

    def run(words):
        return network.run(*words.split(), "--node", "south")

    told = run(f"consent grant --to {study} --to {other} --purpose HRESCH --as pia").stderr
    assert ("gets them without it" in told, has_name()) == (True, False)

    told = run(f"consent grant --to {study} --purpose HRESCH --with-names --as pia").stderr
    assert ("gets your records with your name" in told, has_name(), has_name(other)) == (True, True, False)

    newest, oldest = ask("consent list --patient pia")["consents"]
    assert (newest["with_names"], newest["provision"]["provisions"], oldest["with_names"]) == ([study], [], [])
    assert run("consent list --patient pia").stdout.count("with the patient's name") == 1

    (tmp_path / "consent.json").write_text(run(f"consent show {newest['consent']} --format fhir").stdout)
    for each in (newest, oldest):
        own.do(f"consent revoke {each['consent']}", "pia")
    ask(f"consent import {tmp_path}/consent.json")
    assert not has_name()


def test_each_further_record_costs_its_custodian_one_decryption_with_its_own_key(own, monkeypatch):
    def opened():
        calls = []
        with monkeypatch.context() as patch:
            for owner, name in ((row_encryption.AtRestCipher, "decrypt"), (data_keys, "open_pointer")):
                real = getattr(owner, name)
                patch.setattr(owner, name, lambda *given, real=real: (real(*given), calls.append(real))[0])
            own.export()
        return len(calls)

    own.begin().export()
    before = opened()
    own.file(own.patients[0], *(result(f"more{n}", 10 + n) for n in range(10)))

    assert opened() - before == 10  # The data key. The pointer is in memory since the filing.


def test_an_export_has_every_patient_although_a_node_keeps_few_of_their_rules_open(own, monkeypatch):
    monkeypatch.setattr("node.hospital.research.study.OPENED_MAX", 1)

    assert own.begin().export()["patients"] == len(own.patients)
    assert [len(own.network.nodes[name].study_matcher._opened) for name in HOSPITALS] == [1, 1, 1]


def test_an_export_needs_protocol_version_4(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("e"), version=3) as network:
        world = Exporting(network, 0).begin()

        assert "version 4" in world.export(exit_code=1)["message"]
        assert "version 4" in world.do(world.registering("--with-names"), exit_code=1)["message"]


def test_a_chunk_that_takes_longer_than_a_request_is_built_once_and_the_export_finishes(shared, monkeypatch):
    world = shared.begin()
    build, refusal_of = export_chunks.ExportChunkBuilder.build_chunk, exports.refusal_of
    told_to_ask_again, built = threading.Event(), []

    def slow(builder, *about):
        assert told_to_ask_again.wait(PATIENCE_S)
        built.append((builder, *about[-2:]))
        return build(builder, *about)

    def refused(code):
        monkeypatch.setattr(exports, "ANSWER_S", PATIENCE_S)
        told_to_ask_again.set()
        return refusal_of(code)

    monkeypatch.setattr(exports, "ANSWER_S", 0.2)
    monkeypatch.setattr(export_chunks.ExportChunkBuilder, "build_chunk", slow)
    monkeypatch.setattr(exports, "refusal_of", refused)

    assert world.export()["patients"] == 7
    assert len(built) == len(set(built))
