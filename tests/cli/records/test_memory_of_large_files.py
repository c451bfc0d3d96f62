import json
import tracemalloc
from pathlib import Path

import pytest

from cli.commands.record.bundle_reader import read_patient_bundle
from node.formats.analysis.identity_keys import dependency_order


@pytest.mark.slow
def test_reading_a_bundle_takes_at_most_three_times_its_size_in_memory(tmp_path: Path) -> None:
    coding = {"system": "http://terminology.hl7.org/CodeSystem/observation-category", "code": "laboratory"}
    observation = {
        "resourceType": "Observation",
        "status": "final",
        "text": {"status": "generated", "div": f"<div>{20 * 'Total cholesterol, fasting. '}</div>"},
        "category": [{"coding": [coding]}],
        "code": {"coding": [{"system": "http://loinc.org", "code": "2093-3", "display": "Cholesterol"}]},
        "subject": {"reference": "Patient/p1"},
        "effectiveDateTime": "2019-04-03T10:00:00+02:00",
        "valueQuantity": {"value": 180.5, "unit": "mg/dL", "system": "http://unitsofmeasure.org", "code": "mg/dL"},
    }
    entries = [{"resource": {"resourceType": "Patient", "id": "p1"}}]
    entries += [{"resource": observation | {"id": f"result-{number}"}} for number in range(500)]
    path = tmp_path / "bundle.json"
    path.write_text(json.dumps({"resourceType": "Bundle", "entry": entries}))
    read_patient_bundle(path)  # Modules and tables are loaded by now.

    tracemalloc.start()
    try:
        bundle = read_patient_bundle(path)
        order = list(dependency_order(bundle.resources))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert len(bundle.resources) == len(order) == 500
    assert peak_bytes < 3 * path.stat().st_size
