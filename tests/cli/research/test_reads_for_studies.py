"""``record get --study`` gives a record without names, under every protocol version."""

import json
import re

import pytest
import trio

from caretrace.clinical.encrypted_extracts import sign_and_encrypt_study_message
from caretrace.keys.did import encode_did
from caretrace.protocol.ids import IdKind
from caretrace.protocol.versions import RELEASED
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.release.read_messages import RecordKeyRequest, RecordKeysRequest
from node.hospital.research import single_extracts
from tests.support.operated_nodes import operated
from tests.support.provisions import provision
from tests.support.small_ledger import service
from tests.support.studies import IDENTIFIERS, NAMED_RECORD, Studies
from tests.support.study_resources import LOINC, concept

pytestmark = pytest.mark.slow

VIEW = {
    "resourceType": "Observation",
    "subject": {"type": "Patient"},
    "status": "final",
    "code": concept(LOINC, "4548-4"),
    "effectiveDateTime": "2026",
    "valueQuantity": {"value": 6.2, "unit": "%", "system": "http://unitsofmeasure.org", "code": "%"},
}


class Reading(Studies):
    def __init__(self, network):
        super().__init__(network)
        self.hedda = self.patient("hedda")
        self.out = network.folder / "out.json"
        self.record = self.imported(self.hedda, NAMED_RECORD)[-1]
        self.study = self.approved("--category medication")

    def get(self, record="", exit_code=0):
        self.out.unlink(missing_ok=True)
        return self.do(f"record get {record or self.record} --study {self.study} --out {self.out}", exit_code=exit_code)

    def is_view(self):
        view = json.loads(self.out.read_text())
        # Its id is a digest, whose digits may happen to be her year of birth.
        text = json.dumps(view | {"id": re.sub(r"^x[0-9a-f]{16}$", "", view.get("id", ""))})
        return VIEW.items() <= view.items() and not any(each in text for each in IDENTIFIERS)

    def letter(self):
        place = ("--patient", encode_did(self.hedda.key), "--node", "north")
        self.protocol.with_name("letter.txt").write_text("Dear Mrs Marwitz")
        added = ("record", "add", str(self.protocol.with_name("letter.txt")), "--category", "laboratory")
        return self.network.ask(*added, *place)["record"]

    def last_read(self):
        trail = self.network.ask("audit", "patient", encode_did(self.hedda.key), "--node", "north")["entries"]
        return [line for line in trail if line["action"] == "read"][-1]


@pytest.fixture(scope="module")
def reading(request, tmp_path_factory):
    with operated(tmp_path_factory.mktemp("v"), version=getattr(request, "param", RELEASED)) as network:
        yield Reading(network)


@pytest.mark.parametrize("version", [0, 1, 2, 3, 4])
def test_a_study_gets_no_name_number_or_phone(tmp_path_factory, version):
    with operated(tmp_path_factory.mktemp("v"), version=version) as network:
        reading = Reading(network)

        answer = reading.get()

        assert reading.is_view()
        assert (answer["view"], answer["checked_by"]) == (True, "custodian")
        assert (reading.last_read()["served"], reading.last_read()["received"]) == (True, True)


def test_the_same_permit_gives_the_same_view_again(reading):
    first = reading.get()

    again = reading.do(f"record get {reading.record} --access {first['access']} --out {reading.out}")

    assert reading.is_view()
    assert again["sha256"] == first["sha256"]


def test_a_letter_has_no_view_and_is_not_recorded_as_read(reading):
    error = reading.get(reading.letter(), exit_code=4)

    assert (error["code"], reading.out.exists()) == ("study.no_view", False)
    assert reading.last_read()["served"] is False


def test_a_prescription_has_the_code_of_a_medicine_that_is_a_record_of_its_own(reading):
    medicine = {"resourceType": "Medication", "id": "m", "code": concept("http://www.whocc.no/atc", "A10BA02")}
    prescription = {"resourceType": "MedicationRequest", "id": "p", "status": "active", "intent": "order"}
    records = reading.file(
        reading.hedda, prescription | {"medicationReference": {"reference": "Medication/m"}}, medicine
    )
    words = f"--study {reading.study} --as ren --node south".split()

    answers = {reading.network.run("record", "get", each, *words).stdout for each in records}

    assert [json.loads(each)["medicationCodeableConcept"] for each in answers if each] == [medicine["code"]]


@pytest.mark.parametrize("reading", [3, 4], indirect=True)
def test_a_custodian_gives_a_study_no_key_whatever_the_researchers_node_asks(reading):
    request = RecordKeyRequest(IdKind.ACCESS.parse(reading.get()["access"]), 0)
    gatekeeper = reading.network.nodes["north"].key_release

    with pytest.raises(ReleaseRefusedError) as refusal:
        trio.run(gatekeeper.key, "south", request)
    keys = trio.run(gatekeeper.keys, "south", RecordKeysRequest((request.access,), 0, True))

    assert [each.code for each in (refusal.value, *keys.withheld)] == ["study.view_only"] * 2
    assert not keys.reads


def test_a_view_that_the_custodian_has_not_signed_is_rejected(reading, monkeypatch):
    forged = service("south").seed
    monkeypatch.setattr(
        single_extracts,
        "sign_and_encrypt_study_message",
        lambda reader, _, *rest: sign_and_encrypt_study_message(reader, forged, *rest),
    )

    assert reading.get(exit_code=6)["code"] == "signature.invalid"
    assert not reading.out.exists()


def test_the_holder_of_a_copy_serves_the_view_while_the_custodian_is_down(reading, monkeypatch):
    reading.get()
    reading.chain.grant(reading.hedda, provision(members=("south",), actions=("share",), purposes=("TREAT",)))
    reading.network.ask("record", "hold", reading.record, "--node", "south")
    monkeypatch.delitem(reading.network.nodes["south"].peers.nodes, "north")

    assert reading.get()["checked_by"] == "custodian"
    assert reading.is_view()


def test_a_study_gets_no_file_name_whatever_the_researchers_node_asks(reading):
    access = IdKind.ACCESS.parse(reading.get()["access"])

    for node in reading.network.nodes.values():
        assert trio.run(node.served_details.fetch, [access]) == {}
