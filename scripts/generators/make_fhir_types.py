"""Writes node/formats/fhir/r4_types.json from HL7's published definitions of FHIR R4.

    python scripts/generators/make_fhir_types.py FOLDER

FOLDER holds ``search-parameters.json`` and ``profiles-resources.json`` of FHIR 4.0.1. The npm package
@medplum/definitions has them in ``dist/fhir/r4``. HL7 publishes FHIR under CC0. ``node/formats/fhir/elements.py`` reads
what this writes.
"""

import json
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

TARGET = Path(__file__).resolve().parents[2] / "node" / "formats" / "fhir" / "r4_types.json"
DATES = {"date", "dateTime", "instant", "Period", "Timing"}
# FHIR's mapping to "who, what, when": when it happened, began or is to happen comes before when it was written down.
HAPPENED = {"FiveWs.done[x]", "FiveWs.init", "FiveWs.planned", "FiveWs.context"}
WRITTEN = {"FiveWs.recorded"}
# Clinical dates that FHIR gives no such mapping.
UNMAPPED = {
    "AdverseEvent": ("detected",),
    "AllergyIntolerance": ("lastOccurrence", "reaction.onset"),
    "Claim": ("procedure.date",),
    "Composition": ("event.period",),
    "Contract": ("applies", "issued"),
    "DocumentReference": ("context.period",),
    "EnrollmentRequest": ("created",),
    "ExplanationOfBenefit": ("procedure.date",),
    "ImagingStudy": ("series.started",),
    "ImmunizationRecommendation": ("date",),
    "MeasureReport": ("period",),
    "MedicationDispense": ("whenPrepared", "whenHandedOver"),
    "VisionPrescription": ("created",),
}
# A letter may be much older than the entry that refers to it.
UNMAPPED_WRITTEN = {"DocumentReference": ("content.attachment.creation",)}
SOURCE = "Generated from HL7's FHIR 4.0.1 definitions (CC0) by scripts/generators/make_fhir_types.py; change that."


def main(folder: Path) -> None:
    """Write the table of all resource types."""
    parameters = [each["resource"] for each in _entries(folder / "search-parameters.json")]
    definitions = [each["resource"] for each in _entries(folder / "profiles-resources.json")]
    types = [each for each in definitions if each.get("kind") == "resource" and not each["abstract"]]
    TARGET.write_text(as_json({each["type"]: _row(each, parameters) for each in types}), "utf-8")


def as_json(types: Mapping[str, Mapping[str, Sequence[str]]]) -> str:
    """Return the text of the file, with one line for each type."""
    lines = ",\n".join(f"{json.dumps(name)}: {json.dumps(types[name])}" for name in sorted(types))
    return f'{{"source": {json.dumps(SOURCE)},\n"types": {{\n{lines}\n}}}}\n'


def _entries(path: Path) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(path.read_bytes())["entry"]
    return found


def _row(definition: dict[str, Any], parameters: list[dict[str, Any]]) -> dict[str, list[str]]:
    name = definition["type"]
    elements = {each["path"].removeprefix(f"{name}."): each for each in definition["snapshot"]["element"]}
    patients = [path for path in _patients(name, parameters) if _may_be_a_patient(elements[path])]
    several = {path for path in patients if "." in path or elements[path]["max"] != "1"}
    fields = {
        "subjects": [path for path in patients if path not in several],
        "participants": [path for path in patients if path in several],
        "happened": [*_dates(elements, HAPPENED), *UNMAPPED.get(name, ())],
        "written": [*_dates(elements, WRITTEN), *UNMAPPED_WRITTEN.get(name, ())],
    }
    return {field: paths for field, paths in fields.items() if paths}


def _patients(name: str, parameters: list[dict[str, Any]]) -> list[str]:
    """Return the elements that the searches for a type's patient look at, as the patient compartment does."""
    found: dict[str, None] = {}
    for codes in ({"patient", "subject"}, {"actor"}):
        for parameter in parameters:
            if parameter["code"] in codes and name in parameter["base"]:
                paths = re.findall(rf"(?<![\w.]){name}\.([\w.]+?)(?=\.where|\s|\)|$)", parameter["expression"])
                found |= dict.fromkeys(paths)
        if found:
            break
    return list(found)


def _may_be_a_patient(element: dict[str, Any]) -> bool:
    targets = [target for each in element["type"] for target in each.get("targetProfile", ["/Resource"])]
    return any(target.endswith(("/Patient", "/Resource")) for target in targets)


def _dates(elements: dict[str, Any], mappings: set[str]) -> list[str]:
    return [
        path
        for path, element in elements.items()
        if path.count(".") < (2 if mappings is HAPPENED else 1)
        and path != "target.due[x]"  # A goal starts when it starts, whenever it is to be reached.
        and DATES & {each["code"] for each in element.get("type", [])}
        and mappings & {each["map"] for each in element.get("mapping", []) if each["identity"] == "w5"}
    ]


if __name__ == "__main__":
    main(Path(sys.argv[1]))
