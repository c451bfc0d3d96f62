"""Writes node/formats/fhir/r4_elements.json, the elements of every FHIR R4 type, from HL7's published definitions.

    python scripts/generators/make_fhir_elements.py FOLDER

FOLDER holds ``profiles-types.json``, ``profiles-resources.json`` and ``valuesets.json`` of FHIR 4.0.1, as the one of
``make_fhir_types.py`` does. ``node/formats/fhir/elements.py`` reads what this writes.
"""

import json
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

TARGET = Path(__file__).resolve().parents[2] / "node" / "formats" / "fhir" / "r4_elements.json"
# Ids, and the addresses of extensions, have types of FHIRPath.
SYSTEM_TYPE = "http://hl7.org/fhirpath/System."

Json = dict[str, Any]


def main(folder: Path) -> None:
    """Write one line for each type, and one for each set of codes that an element requires."""
    published = {each["url"]: each for each in _published(folder / "valuesets.json")}
    types = dict[str, dict[str, str]]()
    codes = dict[str, list[str]]()
    for name in ("profiles-types.json", "profiles-resources.json"):
        for definition in filter(_is_type, _published(folder / name)):
            for element in definition["snapshot"]["element"][1:]:
                holder, _, own_name = element["path"].rpartition(".")
                types.setdefault(holder, {})[own_name] = _described(element, published, codes)
    TARGET.write_text(f'{{"types": {_table(types)},\n"codes": {_table(codes)}}}\n', "utf-8")


def _table(rows: Mapping[str, object]) -> str:
    lines = (f"{json.dumps(name)}: {json.dumps(rows[name])}" for name in sorted(rows))
    return "{\n" + ",\n".join(lines) + "\n}"


def _published(path: Path) -> Iterator[Json]:
    return (each["resource"] for each in json.loads(path.read_bytes())["entry"])


def _is_type(definition: Json) -> bool:
    if definition["resourceType"] != "StructureDefinition" or definition.get("derivation") == "constraint":
        return False
    return definition["kind"] == "complex-type" or (definition["kind"] == "resource" and not definition["abstract"])


def _described(element: Json, published: dict[str, Json], codes: dict[str, list[str]]) -> str:
    """Return an element's cardinality, its types, and the name of the set that its code must be of."""
    size = f"{element['min'] and 1}..{'1' if element['max'] == '1' else '*'}"
    if "contentReference" in element:
        return f"{size} {element['contentReference'].removeprefix('#')}"
    types = [_type(element["path"], each["code"]) for each in element["type"]]
    binding = element.get("binding", {})
    if types == ["code"] and binding.get("strength") == "required":
        url = binding["valueSet"].partition("|")[0]
        if found := _codes(published.get(url, {}), published):
            name = url.rpartition("/")[2]
            codes[name] = sorted(found)
            return f"{size} code {name}"
    return f"{size} {'|'.join(types)}"


def _type(path: str, code: str) -> str:
    """Return the name of a type; what is defined within another type is called by its path."""
    is_within = code == "BackboneElement" or (code == "Element" and "." in path)
    return path if is_within else code.removeprefix(SYSTEM_TYPE).lower() if code.startswith(SYSTEM_TYPE) else code


def _codes(value_set: Json, published: dict[str, Json]) -> set[str]:
    """Return the codes of a value set; none if HL7 does not list all of them, as of media types and currencies."""
    found = set[str]()
    for part in value_set.get("compose", {}).get("include", ()):
        listed = [_codes(published.get(url.partition("|")[0], {}), published) for url in part.get("valueSet", ())]
        if "system" in part:
            system = published.get(part["system"], {})
            listed.append(set(_below(part.get("concept") or ("filter" not in part and system.get("concept")) or ())))
        if not all(listed):
            return set()
        found = found.union(*listed)
    return found


def _below(concepts: Any) -> Iterator[str]:
    for concept in concepts:
        yield concept["code"]
        yield from _below(concept.get("concept", ()))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
