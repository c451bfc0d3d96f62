"""What the recipes in docs/recipes.md need, and one person could not type in a minute: votes, studies and files.

Each step can be repeated, so ``testnet up --samples`` also works on a network that is in use.
"""

import json
from collections.abc import Callable
from pathlib import Path

from caretrace.answers.status import Status
from caretrace.client.errors import usage_error
from caretrace.protocol.study import PARTICIPATION_SINCE
from testnet.actors import NetworkActors
from testnet.cluster import Cluster
from testnet.medicine import vote_for_sample_prefix
from testnet.studies import COMPANY_STUDY, UNIVERSITY_STUDY, SampleStudies

_HBA1C = {
    "resourceType": "Observation",
    "status": "final",
    "category": [
        {"coding": [{"system": "http://terminology.hl7.org/CodeSystem/observation-category", "code": "laboratory"}]}
    ],
    "code": {"coding": [{"system": "http://loinc.org", "code": "4548-4"}], "text": "HbA1c"},
    "effectiveDateTime": "2026-01-10",
    "valueQuantity": {"value": 7.2, "unit": "%"},
}
_ALLERGY = {
    "resourceType": "AllergyIntolerance",
    "patient": {"display": "Rosa Lindqvist"},
    "code": {"text": "Penicillin"},
    "recordedDate": "2026-02-03",
}
_CREATININE = (
    "MSH|^~\\&|LAB|NORTH|CARETRACE|NORTH|202603020900+0000||ORU^R01|1|P|2.5",
    "PID|1||N5001^^^NORTH^MR||Lindqvist^Rosa||19490412|F",
    "OBR|1||L-1|2160-0^Creatinine^LN|||202603020800+0000|||||||||||||||||CH|F",
    "OBX|1|NM|2160-0^Creatinine^LN||1.9|mg/dL|0.5-1.1|H|||F",
)
_FILES = {
    "hba1c.json": json.dumps(_HBA1C, indent=2),
    "allergy.json": json.dumps(_ALLERGY, indent=2),
    "creatinine.hl7": "\n".join(_CREATININE),
    "discharge.txt": "Discharged after three days. No further treatment.",
    "therapy.txt": "Weekly sessions continue.",
}


def samples_folder(cluster: Cluster) -> Path:
    """Return the folder with the sample files."""
    return cluster.folder / "samples"


def add_samples(cluster: Cluster, report_progress: Callable[[str], None]) -> None:
    """Write the sample files, make one hospital a manufacturer, and open two studies with their volunteers.

    Raises:
        CareTraceError: the network has an older protocol version, or a node has refused something.
    """
    wallet = cluster.folder / "wallet"
    actors = NetworkActors(cluster, wallet)
    if actors.node(actors.place(0)).get("/v1/status", Status).protocol_version < PARTICIPATION_SINCE:
        detail = f"--samples requires protocol version {PARTICIPATION_SINCE} or later"
        raise usage_error(detail, "a new network, without --protocol")
    samples_folder(cluster).mkdir(exist_ok=True)
    for name, content in _FILES.items():
        (samples_folder(cluster) / name).write_text(f"{content}\n", encoding="utf-8")
    report_progress("voting for a manufacturer")
    vote_for_sample_prefix(actors)
    report_progress("opening two studies")
    studies = SampleStudies(cluster)
    studies.recruit_volunteers()
    for study in (UNIVERSITY_STUDY, COMPANY_STUDY):
        studies.open(study)
        studies.copy_researchers_key(study, wallet)
