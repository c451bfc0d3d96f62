"""HL7's JSON schema of FHIR R4, as far as it is about what the gateway answers.

    python -m tests.support.r4_schema FILE

writes ``r4_schema.json`` from ``fhir.schema.json`` of FHIR 4.0.1, which the npm package @medplum/definitions has in
``dist/fhir/r4``. HL7 publishes FHIR under CC0.
"""

import json
import re
import sys
from functools import cache
from pathlib import Path
from typing import Any

from jsonschema import Draft7Validator

TARGET = Path(__file__).with_suffix(".json")
ANSWERED = (
    "AllergyIntolerance",
    "AuditEvent",
    "Binary",
    "Bundle",
    "CapabilityStatement",
    "Composition",
    "Condition",
    "Consent",
    "Device",
    "DiagnosticReport",
    "DocumentReference",
    "Encounter",
    "Flag",
    "Immunization",
    "Medication",
    "MedicationAdministration",
    "MedicationRequest",
    "MedicationStatement",
    "Observation",
    "OperationOutcome",
    "Organization",
    "Parameters",
    "Patient",
    "Practitioner",
    "Procedure",
    "Provenance",
)

Json = dict[str, Any]


def faults(resource: Json) -> list[str]:
    """What is wrong with a resource, and with each one in a Bundle, by the schema of its type."""
    inner = [entry["resource"] for entry in resource.get("entry", ()) if "resource" in entry]
    found = [
        f"{resource['resourceType']}.{'.'.join(map(str, error.absolute_path))}: {error.message[:200]}"
        for error in _validator(resource["resourceType"]).iter_errors(resource)
    ]
    return found + [fault for each in inner for fault in faults(each)]


@cache
def _validator(kind: str) -> Draft7Validator:
    definitions = json.loads(TARGET.read_text("utf-8"))
    assert kind in definitions, f"{kind} is missing: add it to ANSWERED"
    # What lies in a Bundle is checked by its own type.
    return Draft7Validator({"$ref": f"#/definitions/{kind}", "definitions": definitions | {"ResourceList": {}}})


def main(file: Path) -> None:
    """Write one line for each definition that the answered types need."""
    published = json.loads(file.read_bytes())["definitions"]
    needed = dict[str, Json]()
    left = list(ANSWERED)
    while left:
        name = left.pop()
        if name not in needed and name in published and name != "ResourceList":
            needed[name] = _without_words(published[name])
            left += re.findall(r"#/definitions/(\w+)", json.dumps(needed[name]))
    lines = [f"{json.dumps(name)}: {json.dumps(needed[name], separators=(',', ':'))}" for name in sorted(needed)]
    TARGET.write_text("{\n" + ",\n".join(lines) + "\n}\n", "utf-8")


def _without_words(value: Any) -> Any:
    if isinstance(value, list):
        return [_without_words(each) for each in value]
    if not isinstance(value, dict):
        return value
    return {name: _without_words(each) for name, each in value.items() if not _is_description(name, each)}


def _is_description(name: str, value: Any) -> bool:
    return name == "description" and isinstance(value, str)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
