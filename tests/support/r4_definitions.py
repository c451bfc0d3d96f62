"""What HL7 publishes on each FHIR R4 resource type, in short, for tests of how records are filed.

    python -m tests.support.r4_definitions FOLDER

writes ``r4_definitions.json`` from the published files in FOLDER, which ``scripts/generators/make_fhir_types.py``
names. It reads the patient compartment, the meaning of dates and the value sets, and shares no code with that script.
"""

import json
import re
import sys
from collections.abc import Iterator
from html import unescape
from pathlib import Path
from typing import Any

TARGET = Path(__file__).with_suffix(".json")
DATES = {"date", "dateTime", "instant", "Period", "Timing"}
IN_ERROR = "entered-in-error"

Json = dict[str, Any]


def main(folder: Path) -> None:
    """Write one line for each resource type."""
    compartment = json.loads((folder / "compartmentdefinition-patient.json").read_bytes())["resource"]
    searches = {each["code"]: each.get("param", []) for each in compartment}
    parameters = _published(folder / "search-parameters.json")
    statuses = _value_sets_with_errors(_published(folder / "valuesets.json"))
    rows = []
    for each in _published(folder / "profiles-resources.json"):
        if each.get("kind") == "resource" and not each["abstract"]:
            kind = each["type"]
            elements = [element for element in each["snapshot"]["element"] if element["path"].count(".") == 1]
            patients = [path for code in searches.get(kind, ()) for path in _searched(parameters, kind, code)]
            row = {
                "area": unescape(each["extension"][0]["valueString"]),
                "patient": list(dict.fromkeys(patients)),
                "done": dict(_dates(elements, "FiveWs.done[x]")),
                "recorded": dict(_dates(elements, "FiveWs.recorded")),
                "status": {_name(each): each["type"][0]["code"] for each in elements if _bound_to(each) in statuses},
            }
            rows.append(f"{json.dumps(kind)}: {json.dumps({name: value for name, value in row.items() if value})}")
    TARGET.write_text("{\n" + ",\n".join(sorted(rows)) + "\n}\n")


def _published(path: Path) -> list[Json]:
    return [each["resource"] for each in json.loads(path.read_bytes())["entry"]]


def _searched(parameters: list[Json], kind: str, code: str) -> list[str]:
    """Return the elements of a type that a search parameter looks at."""
    found = [each["expression"] for each in parameters if each["code"] == code and kind in each["base"]]
    return re.findall(rf"(?<![\w.]){kind}\.([\w.]+?)(?=\.where|\s|\)|$)", " ".join(found))


def _dates(elements: list[Json], meaning: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the type of each date that FHIR maps to one of its five Ws."""
    for element in elements:
        if any(each["map"] == meaning for each in element.get("mapping", ())):
            for kind in sorted({each["code"] for each in element["type"]} & DATES):
                yield _name(element).replace("[x]", kind[0].upper() + kind[1:]), kind


def _name(element: Json) -> str:
    return str(element["path"]).partition(".")[2]


def _bound_to(element: Json) -> str:
    return str(element.get("binding", {}).get("valueSet")).partition("|")[0]


def _value_sets_with_errors(published: list[Json]) -> set[str]:
    """Return the value sets by which something can be said to be entered in error."""
    systems = {each["url"] for each in published if each["resourceType"] == "CodeSystem" and _has_error(each)}
    return {
        each["url"]
        for each in published
        if each["resourceType"] == "ValueSet"
        and any(
            _has_error(part) if "concept" in part else part.get("system") in systems
            for part in each.get("compose", {}).get("include", ())
        )
    }


def _has_error(holder: Json) -> bool:
    return any(each["code"] == IN_ERROR or _has_error(each) for each in holder.get("concept", ()))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
