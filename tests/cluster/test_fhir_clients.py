"""Published FHIR clients, as they are, before the gateways of a test network."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import requests
from fhirclient.client import FHIRClient
from fhirclient.models.documentreference import DocumentReference
from fhirclient.models.observation import Observation
from fhirpy import SyncFHIRClient
from fhirpy.base.exceptions import ForbiddenError

from caretrace.protocol.versions import RELEASED
from tests.support.fhir_profiles import faults
from tests.support.patience import PATIENCE_S
from tests.support.required_programs import require_program
from tests.support.running_network import RunningNetwork, running_network

pytestmark = pytest.mark.cluster

NPM = Path(__file__).with_name("npm")
INSTALLING_S = 300
ASKING_S = 120
TERMS = "http://terminology.hl7.org/CodeSystem/"
LAB = [{"coding": [{"system": f"{TERMS}observation-category", "code": "laboratory"}]}]


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    # A short name for the folder: the path of a Unix socket has 107 bytes.
    options = ("--gateway", "--protocol", str(RELEASED))
    with running_network(tmp_path_factory.mktemp("f") / "n", *options, is_one_story=True) as running:
        yield running


def hospitals(network: RunningNetwork) -> tuple[dict[str, Any], dict[str, Any]]:
    """North and south, with fresh tokens."""
    north, south, *_ = network.ask("testnet", "status")["nodes"]
    return north, south


def create_patient(hospital: dict[str, Any], number: str, did: str) -> str:
    """Say which DID a number of the hospital is, as its registration desk does; returns the Patient's id."""
    desk = SyncFHIRClient(hospital["programs_fhir"], authorization=f"Bearer {hospital['program_token']}")
    identifiers = [{"system": "urn:oid:2.999.1", "value": number}, {"system": "urn:ietf:rfc:3986", "value": did}]
    patient = desk.resource("Patient", identifier=identifiers)
    patient.save()
    return str(patient["id"])


def logged_in(hospital: dict[str, Any], user: str) -> FHIRClient:
    """A SMART app in which somebody has logged in at the hospital's provider."""
    settings = {"app_id": "ehr", "api_base": hospital["fhir"], "redirect_uri": "http://127.0.0.1/app"}
    app = FHIRClient(settings=settings)
    app.prepare()
    asked = requests.get(f"{app.authorize_url}&login_hint={user}", allow_redirects=False, timeout=PATIENCE_S)
    app.handle_callback(asked.headers["location"])
    return app


def draft_of(patient: str) -> dict[str, Any]:
    """A consent that lets the physician who is logged in read laboratory results."""
    return {
        "status": "proposed",
        "scope": {"coding": [{"system": f"{TERMS}consentscope", "code": "patient-privacy"}]},
        "category": [{"coding": [{"system": "http://loinc.org", "code": "59284-0"}]}],
        "patient": {"reference": f"Patient/{patient}"},
        "provision": {
            "type": "permit",
            "actor": [
                {
                    "role": {"coding": [{"system": f"{TERMS}v3-ParticipationType", "code": "IRCP"}]},
                    "reference": {"reference": "Practitioner/17"},
                }
            ],
            "purpose": [{"system": f"{TERMS}v3-ActReason", "code": "TREAT"}],
            "class": [{"system": f"{TERMS}observation-category", "code": "laboratory"}],
        },
    }


def test_a_result_goes_from_one_hospitals_software_to_anothers_once_the_patient_has_signed(
    network: RunningNetwork, tmp_path: Path
) -> None:
    network.ask("key", "new", "pia", "--no-passphrase")
    network.ask("patient", "register", "--as", "pia", "--node", "north")
    did = network.ask("key", "show", "pia")["did"]
    north, south = hospitals(network)
    at_north = create_patient(north, "N-1", did)
    at_south = create_patient(south, "S-9", did)

    laboratory = SyncFHIRClient(north["programs_fhir"], authorization=f"Bearer {north['program_token']}")
    result = laboratory.resource(
        "Observation",
        status="final",
        category=LAB,
        code={"text": "HbA1c"},
        subject={"reference": f"Patient/{at_north}"},
        effectiveDateTime="2026-12-18",
        valueQuantity={"value": 7.1, "unit": "%"},
    )
    result.save()
    network.settle()
    physician = SyncFHIRClient(south["fhir"], authorization=f"Bearer {south['token']}")
    with pytest.raises(ForbiddenError) as refused:
        physician.reference("Observation", result["id"]).to_resource()
    draft = physician.resource("Consent", **draft_of(at_south))
    draft.save()
    file = tmp_path / "draft.json"
    file.write_text(json.dumps(draft.serialize()))
    network.ask("consent", "import", str(file), "--node", "north")
    network.settle()
    listed = physician.resources("DocumentReference").search(patient=f"Patient/{at_south}").fetch_all()
    read = physician.reference("Observation", result["id"]).to_resource()

    assert "consent.denied" in str(refused.value)
    assert [document["id"] for document in listed] == [result["id"]]
    assert (read["valueQuantity"]["value"], faults(json.loads(json.dumps(read.serialize())))) == (7.1, [])

    app = logged_in(south, "ito")
    (document,) = DocumentReference.where({"patient": f"Patient/{at_south}"}).perform_resources_iter(app.server)
    again = Observation.read(document.id, app.server)
    lines = network.ask("access", "list", "--patient", "pia", "--node", "north")["accesses"]

    assert again.valueQuantity.value == 7.1
    codes = [line["code"] for line in lines for _ in range(line["count"])]
    assert codes == ["consent.denied", "ok", "ok"], "each login counts"
    assert {(line["record"], line["actor_role"], line["logged_in"]) for line in lines} == {
        (result["id"], "physician", True)
    }


def test_the_python_clients_update_and_search(network: RunningNetwork) -> None:
    network.ask("key", "new", "una", "--no-passphrase")
    network.ask("patient", "register", "--as", "una", "--node", "north")
    network.ask(
        "consent", "grant", "--as", "una", "--patient", "una", "--to", "south", "--purpose", "TREAT", "--node", "north"
    )
    did = network.ask("key", "show", "una")["did"]
    north, south = hospitals(network)
    at_north, at_south = (create_patient(each, "U-1", did) for each in (north, south))
    laboratory = SyncFHIRClient(north["programs_fhir"], authorization=f"Bearer {north['program_token']}")
    physician = SyncFHIRClient(south["fhir"], authorization=f"Bearer {south['token']}")
    app = logged_in(south, "ito")
    result = laboratory.resource("Observation", status="final", category=LAB, code={"text": "HbA1c"})
    result["subject"] = {"reference": f"Patient/{at_north}"}
    result["effectiveDateTime"] = "2026-12-18"
    result["valueQuantity"] = {"value": 7.1}
    result.save()

    result["valueQuantity"]["value"] = 7.2
    result.save()
    network.settle()
    about = {"patient": f"Patient/{at_south}", "category": "laboratory"}
    (by_fhirpy,) = (
        physician.resources("Observation").search(**about, date__ge="2026").sort("-date").limit(30).fetch_all()
    )
    program = FHIRClient(settings={"app_id": "laboratory", "api_base": north["programs_fhir"]})
    program.server.session.headers["authorization"] = f"Bearer {north['program_token']}"
    changed = Observation(json.loads(json.dumps(result.serialize())))
    changed.valueQuantity.value = 7.3
    changed.update(program.server)
    network.settle()
    (by_fhirclient,) = Observation.where(about).perform_resources_iter(app.server)

    assert (by_fhirpy["id"], by_fhirpy["valueQuantity"]["value"]) == (result["id"], 7.2)
    assert (by_fhirclient.id, by_fhirclient.meta.versionId, by_fhirclient.valueQuantity.value) == (
        result["id"],
        "3",
        7.3,
    )


@pytest.fixture(scope="module")
def javascript(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Programs beside the JavaScript clients that they use, as npm installs these."""
    require_program("npm")
    folder = tmp_path_factory.mktemp("npm")
    shutil.copytree(NPM, folder, dirs_exist_ok=True)
    command = ("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund")
    subprocess.run(command, cwd=folder, check=True, timeout=INSTALLING_S)
    return folder


@pytest.mark.parametrize("client", ["fhir-kit-client", "fhirclient"])
def test_a_javascript_client_hands_in_drafts_reads_updates_and_searches(
    network: RunningNetwork, javascript: Path, tmp_path: Path, client: str
) -> None:
    network.ask("key", "new", client, "--no-passphrase")
    network.ask("patient", "register", "--as", client, "--node", "north")
    did = network.ask("key", "show", client)["did"]
    north, south = hospitals(network)
    at_north, at_south = (create_patient(each, client, did) for each in (north, south))
    program = javascript / f"{client}.mjs"

    def ask(server: str, token: str, method: str, **request: Any) -> Any:
        command = ("node", program, server, token, method, json.dumps(request))
        done = subprocess.run(command, capture_output=True, text=True, timeout=ASKING_S, check=False)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    laboratory = (north["programs_fhir"], north["program_token"])
    physician = (south["fhir"], south["token"])
    observation = {
        "resourceType": "Observation",
        "status": "final",
        "category": LAB,
        "code": {"text": "HbA1c"},
        "subject": {"reference": f"Patient/{at_north}"},
        "valueQuantity": {"value": 7.1, "unit": "%"},
    }
    result = ask(*laboratory, "create", resourceType="Observation", body=observation)
    network.settle()
    refused = ask(*physician, "read", resourceType="Observation", id=result["id"])
    consent = {"resourceType": "Consent"} | draft_of(at_south)
    draft = ask(*physician, "create", resourceType="Consent", body=consent)
    file = tmp_path / "draft.json"
    file.write_text(json.dumps(draft))
    network.ask("consent", "import", str(file), "--node", "north")
    network.settle()
    about = {"patient": f"Patient/{at_south}"}
    found = ask(*physician, "search", resourceType="DocumentReference", searchParams=about)
    read = ask(*physician, "read", resourceType="Observation", id=result["id"])

    assert (refused["status"], refused["outcome"]["issue"][0]["code"]) == (403, "forbidden")
    assert [entry["resource"]["id"] for entry in found["entry"]] == [result["id"]]
    assert (read["valueQuantity"]["value"], faults(read)) == (7.1, [])

    changed = result | {"valueQuantity": {"value": 7.2, "unit": "%"}}
    ask(*laboratory, "update", resourceType="Observation", id=result["id"], body=changed)
    network.settle()
    results = ask(*physician, "search", resourceType="Observation", searchParams=about | {"category": "laboratory"})

    assert [(each["resource"]["id"], each["resource"]["valueQuantity"]["value"]) for each in results["entry"]] == [
        (result["id"], 7.2)
    ]


def test_a_smart_app_in_javascript_is_launched_for_a_patient_and_reads_after_the_login(
    network: RunningNetwork, javascript: Path
) -> None:
    network.ask("key", "new", "lea", "--no-passphrase")
    network.ask("patient", "register", "--as", "lea", "--node", "north")
    did = network.ask("key", "show", "lea")["did"]
    north, south = hospitals(network)
    laboratory = SyncFHIRClient(north["programs_fhir"], authorization=f"Bearer {north['program_token']}")
    subject = {"identifier": {"system": "urn:ietf:rfc:3986", "value": did}}
    laboratory.resource("Observation", status="final", code={"text": "HbA1c"}, subject=subject).save()
    about = ("--purpose", "TREAT", "--until", "7d")
    network.ask("consent", "grant", "--as", "lea", "--patient", "lea", "--to", "south", *about, "--node", "north")
    network.settle()
    launched = {"iss": south["fhir"], "launch": create_patient(south, "S-11", did)}

    with subprocess.Popen(("node", javascript / "smart_app.mjs"), stdout=subprocess.PIPE, text=True) as app:
        try:
            assert app.stdout is not None
            address = f"http://127.0.0.1:{int(app.stdout.readline())}/launch"
            asked = requests.get(address, launched, allow_redirects=False, timeout=ASKING_S)
            # What a person does on the provider's page.
            shown = requests.get(f"{asked.headers['location']}&login_hint=ito", timeout=ASKING_S).json()
        finally:
            app.kill()

    assert (shown["resourceType"], shown["code"], faults(shown)) == ("Observation", {"text": "HbA1c"}, [])
