"""What FHIR R4 and IHE's profiles demand of a resource, beside its JSON schema: what must be there, with which codes.

    python -m tests.support.fhir_profiles R4 PROFILES

writes ``fhir_profiles.json`` from the StructureDefinitions in two folders: R4's as the npm package @medplum/definitions
has them in ``dist/fhir/r4``, and those of IHE's Basic Audit Log Patterns and Privacy Consent on FHIR. HL7 publishes
FHIR under CC0, and IHE its profiles under CC BY 4.0 (https://profiles.ihe.net); of both, only a part is taken.
"""

import json
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any

from tests.support import r4_schema

TARGET = Path(__file__).with_suffix(".json")
PROFILES = (
    *(
        f"IHE.BasicAudit.{name}"
        for name in ("PatientCreate", "PatientRead", "PatientUpdate", "PrivacyDisclosure.Source")
    ),
    *(f"IHE.PCF.consent{name}" for name in ("Basic", "Intermediate", "Advanced")),
)

Json = dict[str, Any]
_REFERENCE = re.compile(r"(?:^|/)([A-Z][A-Za-z]+)/[^/]+$")


# --- Checking ---------------------------------------------------------------------------------------------------------


def faults(resource: Json, *profiles: str) -> list[str]:
    """What is wrong with a resource, and with each one in a Bundle, by R4, these profiles, and those that it claims."""
    return r4_schema.faults(resource) + _faults(resource, *profiles)


def _faults(resource: Json, *profiles: str) -> list[str]:
    kind = resource["resourceType"]
    names = dict.fromkeys((kind, *profiles, *claimed(resource)))
    found = [f"{name}: {fault}" for name in names for fault in _check(resource, _tree(name), kind)]
    found += [f"{key}: {kind}" for key, holds in INVARIANTS.get(kind, {}).items() if not holds(resource)]
    inner = [entry["resource"] for entry in resource.get("entry", ()) if "resource" in entry]
    return found + [fault for each in inner for fault in _faults(each)]


def claimed(resource: Json) -> list[str]:
    """The profiles of ours that a resource says it follows."""
    names = [str(url).rpartition("/")[2] for url in resource.get("meta", {}).get("profile", ())]
    return [name for name in names if name in PROFILES]


@cache
def _tree(profile: str) -> Json:
    """The rules of a profile by the parts of its elements' ids."""
    tree: Json = {}
    for name, rule in json.loads(TARGET.read_text("utf-8"))[profile].items():
        node = tree
        for part in name.split("."):
            node = node.setdefault("parts", {}).setdefault(part, {})
        node["rule"] = rule
    return tree


def _check(value: Json, node: Json, path: str) -> Iterator[str]:
    parts = node.get("parts", {})
    for name, part in parts.items():
        element, _, is_slice = name.partition(":")
        rule = part.get("rule", {})
        found = list(_values(value, element))
        if is_slice:
            by = parts[element]["rule"]["by"]
            found = [each for each in found if _is_of_slice(each, part, by)]
        if not rule.get("min", 0) <= len(found) <= rule.get("max", len(found)):
            yield f"{path}.{name} is there {len(found)} times"
        for each in found:
            if not _fits(each, rule):
                yield f"{path}.{name} must be {rule}"
            if isinstance(each, dict):
                yield from _check(each, part, f"{path}.{name}")


def _values(value: Json, element: str) -> Iterator[Any]:
    start = element.removesuffix("[x]")
    for name, found in value.items():
        if name == element or (start != element and name.startswith(start) and name[len(start)].isupper()):
            if isinstance(found, list):
                yield from found
            else:
                yield found


def _is_of_slice(value: Any, part: Json, by: str) -> bool:
    if by == "$this":
        return _fits(value, part["rule"])
    return by in value and _fits(value[by], part["parts"][by]["rule"])


def _fits(value: Any, rule: Json) -> bool:
    if "like" in rule and not _covers(value, rule["like"]):
        return False
    if "codes" in rule:
        codings = value.get("coding", [value]) if isinstance(value, dict) else [{"code": value}]
        if not any([each.get("system"), each.get("code")] in rule["codes"] for each in codings):
            return False
    kind = _REFERENCE.search(value.get("reference", "")) if "types" in rule else None
    return "types" not in rule or value.get("type", kind[1] if kind else rule["types"][0]) in rule["types"]


def _covers(value: Any, pattern: Any) -> bool:
    if isinstance(pattern, dict):
        return isinstance(value, dict) and all(_covers(value.get(name), each) for name, each in pattern.items())
    if isinstance(pattern, list):
        return isinstance(value, list) and all(any(_covers(each, wanted) for each in value) for wanted in pattern)
    return bool(value == pattern)


def _only_if(name: str, *types: str) -> Callable[[Json], bool]:
    return lambda bundle: all((name in each) == (bundle["type"] in types) for each in bundle.get("entry", ()))


def _differ(value: Json, listed: str, name: str) -> bool:
    names = [each[name] for each in value.get(listed, ()) if name in each]
    return len(names) == len(set(names))


INVARIANTS: Mapping[str, Mapping[str, Callable[[Json], bool]]] = {
    "AuditEvent": {
        "sev-1": lambda event: not any({"name", "query"} <= each.keys() for each in event.get("entity", ()))
    },
    "Bundle": {
        "bdl-1": lambda bundle: "total" not in bundle or bundle["type"] in ("searchset", "history"),
        "bdl-2": lambda bundle: (
            bundle["type"] == "searchset" or not any("search" in each for each in bundle.get("entry", ()))
        ),
        "bdl-3": _only_if("request", "batch", "transaction", "history"),
        "bdl-4": _only_if("response", "batch-response", "transaction-response", "history"),
        "bdl-5": lambda bundle: all(
            {"resource", "request", "response"} & each.keys() for each in bundle.get("entry", ())
        ),
        "bdl-7": lambda bundle: _differ(bundle, "entry", "fullUrl"),
        "bdl-8": lambda bundle: not any("/_history/" in each.get("fullUrl", "") for each in bundle.get("entry", ())),
    },
    "CapabilityStatement": {
        "cpb-1": lambda statement: "rest" in statement,
        "cpb-9": lambda statement: all(_differ(each, "resource", "type") for each in statement["rest"]),
        "cpb-12": lambda statement: all(
            _differ(each, "searchParam", "name") for rest in statement["rest"] for each in rest["resource"]
        ),
        "cpb-14": lambda statement: statement["kind"] != "instance" or "implementation" in statement,
    },
    "Consent": {"ppc-1": lambda consent: bool({"policy", "policyRule"} & consent.keys())},
    "Parameters": {
        "inv-1": lambda parameters: all(
            sum(name in ("part", "resource") or name.startswith("value") for name in each) == 1
            for each in parameters.get("parameter", ())
        )
    },
}
"""The constraints of R4 that could be broken by what the gateway writes."""


# --- Taking the rules from what is published --------------------------------------------------------------------------


def main(r4: Path, profiles: Path) -> None:
    """Write one line for each type and profile."""
    published = [
        each["resource"]
        for name in ("profiles-resources", "valuesets", "v3-codesystems")
        for each in json.loads((r4 / f"{name}.json").read_bytes())["entry"]
    ]
    published += [json.loads(path.read_bytes()) for path in sorted(profiles.glob("*/*.json"))]
    by_url = {each.get("url"): each for each in published}
    named = {each["id"]: each for each in published if each["resourceType"] == "StructureDefinition"}
    base = {kind: dict(_rules(named[kind]["snapshot"]["element"], by_url)) for kind in r4_schema.ANSWERED}
    rows = dict(base)
    for name in PROFILES:
        definition = named[name]
        elements = definition.get("snapshot", definition["differential"])["element"]
        known = base[definition["type"]]
        # What R4 says already is checked once.
        rows[name] = {
            element: rule
            for element, rule in _rules(elements, by_url)
            if rule != known.get(".".join(part.partition(":")[0] for part in element.split("."))) or ":" in element
        }
    lines = [f"{json.dumps(name)}: {json.dumps(rules, separators=(',', ':'))}" for name, rules in rows.items()]
    TARGET.write_text("{\n" + ",\n".join(lines) + "\n}\n", "utf-8")


def _rules(elements: list[Json], by_url: Mapping[str, Json]) -> Iterator[tuple[str, Json]]:
    for element in elements:
        name = element["id"].partition(".")[2]
        rule = _rule(element, by_url)
        if name and rule:
            yield name, rule


def _rule(element: Json, by_url: Mapping[str, Json]) -> Json:
    rule: Json = {"min": element["min"]} if element.get("min") else {}
    if element.get("max", "*") != "*" and (element["max"] == "0" or ":" in element["id"].rpartition(".")[2]):
        rule["max"] = int(element["max"])  # Whether others are lists, the schema says.
    for name in element:
        if name.startswith(("fixed", "pattern")):
            rule["like"] = element[name]
    if "slicing" in element and "extension" not in element["id"].lower():
        rule["by"] = element["slicing"]["discriminator"][0]["path"]
    binding = element.get("binding", {})
    types = element.get("type", [{}])
    if binding.get("strength") == "required" and types[0].get("code") != "code":
        rule["codes"] = list(_codes(by_url[binding["valueSet"].partition("|")[0]], by_url))
    if all(each.get("code") == "Reference" for each in types):
        targets = [url.rpartition("/")[2] for each in types for url in each.get("targetProfile", ())]
        rule |= {"types": targets} if targets and "Resource" not in targets else {}
    return rule


def _codes(value_set: Json, by_url: Mapping[str, Json]) -> Iterator[list[str]]:
    for part in value_set["compose"]["include"]:
        concepts = [*(part.get("concept") or by_url[part["system"]]["concept"])]
        for concept in concepts:
            concepts += concept.get("concept", ())
            yield [part["system"], concept["code"]]


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
