"""The test patient and the test physician, with whom people try the web pages.

Their keys follow from genesis, which is public, so no secret has to reach a page: ``node/web/js/testpeople.js``
computes the same keys. They protect nothing, and only ``caretrace testnet up`` and ``demo --keep`` register them.
"""

import json
from hashlib import sha256
from pathlib import Path
from typing import Any

from caretrace.client.http import Json, NodeClient
from caretrace.keys.did import encode_did
from caretrace.keys.keyfile import KEY_NAMES, Kind, create_key_file, load_key_file
from testnet.actors import is_registered
from testnet.cluster import Cluster
from testnet.demo_runner import DemoRunner
from testnet.histories.model import NORTH

PATIENT_MRN = "1001"
PHYSICIAN_NAME = "Dr Ben Osei"
TEST_PATIENT_BUNDLE = Path(__file__).parents[1] / "cli" / "patients" / "type2_diabetes-7-0000.json"
_KINDS: tuple[Kind, ...] = ("patient", "practitioner")
_TIMEOUT_S = 30.0
# A few of each kind are enough to look around, and are added in two seconds instead of ten.
_RESOURCES = frozenset({"Patient", "Practitioner", "Condition", "MedicationRequest"})
_EARLIER = "4548-4"  # LOINC: haemoglobin A1c.
_EARLIER_VALUES = (("2024-12-03", 8.9), ("2025-04-08", 8.4), ("2025-09-02", 8.0))
_RESULTS = frozenset({_EARLIER, "2345-7", "2160-0", "2093-3", "9318-7", "85354-9", "29463-7"})
# The bundle states no doses and no ranges, without which the chart can say little.
_DOSES = {"hydrochlorothiazide": (25, 1), "losartan": (50, 1), "metformin": (500, 2)}  # mg, and how often a day.
_RANGES = {_EARLIER: (4, 5.6), "2345-7": (70, 140), "2160-0": (0.5, 1.1), "2093-3": (0, 200), "9318-7": (0, 30)}


def people_wallet_folder(cluster: Cluster) -> Path:
    """Return the folder with the keys of the test people. It exists only if the network has them."""
    return cluster.folder / "people"


def mrn_system_of(cluster: Cluster) -> str:
    """Return the system of the test patient's MRN. In the reference pilot, North has a setting for it."""
    return NORTH.mrn_system if cluster.ehr else "urn:caretrace:test-patient"


def _secrets_of(chain_id: bytes, kind: Kind) -> dict[str, bytes]:
    """Return the secret keys of a test person, which anybody can compute."""
    uses = KEY_NAMES[kind]
    return {use: sha256(b"CARETRACE/test-person/1" + chain_id + f"{kind}/{use}".encode()).digest() for use in uses}


def create_test_people_files(cluster: Cluster) -> None:
    """Create the people's key files, and the file with their records, which is removed after their registration."""
    folder = people_wallet_folder(cluster)
    chain_id = cluster.genesis().chain_id
    folder.mkdir(mode=0o700)
    for kind in _KINDS:
        create_key_file(folder / f"{kind}.key", kind, _secrets_of(chain_id, kind), None)
    content = json.dumps(_few_records(json.loads(TEST_PATIENT_BUNDLE.read_text("utf-8")), mrn_system_of(cluster)))
    _records_of(cluster).write_text(content, encoding="utf-8")


def are_test_people_unregistered(cluster: Cluster) -> bool:
    """Return whether the people are not registered yet, also after an interruption."""
    return _records_of(cluster).exists()


def register_test_people(cluster: Cluster) -> None:
    """Register a patient with records at the first hospital, and a physician at the second, if there is one.

    Raises:
        CareTraceError: a command was refused. People who are already registered are not changed.
    """
    home = cluster.places[0]
    other = cluster.places[1 % len(cluster.places)]
    runner = DemoRunner(cluster.folder)
    wallet = ("--wallet", str(people_wallet_folder(cluster)))
    for node in cluster.places:
        client = NodeClient(node.name, node.socket, _TIMEOUT_S)
        about = {
            "hospital": client.get("/v1/staff", Json).get("hospital") or f"{node.name.title()} Hospital",
            "contact": f"Privacy office, privacy@{node.name}.example, 020 7946 0000",
        }
        client.post("/v1/staff", about, Json)
    if not is_registered(home, did_of(cluster, "patient")):
        runner.run("patient", "register", "--as", "patient", "--node", home.name, *wallet)
    if not is_registered(other, did_of(cluster, "practitioner")):
        enrol = ("practitioner", "enrol", "practitioner", "--role", "physician", "--name", PHYSICIAN_NAME)
        runner.run(*enrol, "--node", other.name, *wallet)
    records = _records_of(cluster)
    runner.run("record", "import", str(records), "--patient", "patient", "--node", home.name, *wallet)
    records.unlink()


def _records_of(cluster: Cluster) -> Path:
    return people_wallet_folder(cluster) / "records.json"


def did_of(cluster: Cluster, name: str) -> str:
    """Return the DID of a test person, by the name of their key."""
    return encode_did(load_key_file(people_wallet_folder(cluster) / f"{name}.key").public["signing"])


def _few_records(bundle: dict[str, Any], mrn_system: str) -> dict[str, Any]:
    taken = [entry for entry in bundle["entry"] if _is_taken(entry["resource"])]
    for entry in taken:
        if entry["resource"]["resourceType"] == "Patient":
            # With the Bundle's own MRN, no other patient could import the same Bundle: an MRN belongs to one patient.
            entry["resource"]["identifier"] = [{"system": mrn_system, "value": PATIENT_MRN}]
        _complete(entry["resource"])
    measured = next(entry for entry in taken if _EARLIER in _codes(entry["resource"]))
    return {**bundle, "entry": taken + [_earlier(measured, *values) for values in _EARLIER_VALUES]}


def _complete(resource: dict[str, Any]) -> None:
    """Give a prescription its dose, and a result its usual range."""
    if medicine := resource.get("medicationCodeableConcept"):
        name = medicine["coding"][0].pop("display").split()[0]
        dose, daily = _DOSES[name]
        medicine["text"] = f"{name.title()} {dose} mg tablet"
        timing = {"repeat": {"frequency": daily, "period": 1, "periodUnit": "d"}}
        amount = {"doseQuantity": {"value": 1, "unit": "tablet"}}  # As in the discharge summary of the tour.
        resource["dosageInstruction"] = [{"timing": timing, "doseAndRate": [amount]}]
    if quantity := resource.get("valueQuantity"):
        for code in _codes(resource) & _RANGES.keys():
            low, high = (quantity | {"value": value} for value in _RANGES[code])
            resource["referenceRange"] = [{"low": low, "high": high}]


def _codes(resource: dict[str, Any]) -> set[str]:
    return {coding["code"] for coding in resource.get("code", {}).get("coding", ())}


def _is_taken(resource: dict[str, Any]) -> bool:
    return resource["resourceType"] in _RESOURCES or bool(_codes(resource) & _RESULTS)


def _earlier(entry: dict[str, Any], day: str, value: float) -> dict[str, Any]:
    """Return a result with an earlier date and value, so that the pages can show a trend."""
    quantity = {**entry["resource"]["valueQuantity"], "value": value}
    resource = {**entry["resource"], "effectiveDateTime": day, "valueQuantity": quantity}
    return {**entry, "fullUrl": f"{entry['fullUrl']}-{day}", "resource": resource}
