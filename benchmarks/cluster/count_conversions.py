"""Counts the coded entries of C-CDA files against what a search at another hospital returns.

    python -m benchmarks.cluster.count_conversions FILE...

Entries are found by their template ids, which the mapper does not use. Both hospitals run in this process.
"""

import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree as ET

import trio
from fhirclient.models.fhirelementfactory import FHIRElementFactory

from node.formats.conversion.facts import DERIVED_TYPES
from tests.support.converting_town import converting_town
from tests.support.r4_schema import faults
from tests.support.small_ledger import Actor

PRODUCT = "{*}consumable/*/{*}manufacturedMaterial/{*}code"
TEMPLATES = {
    "7": ("AllergyIntolerance", "{*}participant/*/{*}playingEntity/{*}code"),
    "16": ("Medication", PRODUCT),
    "52": ("Immunization", PRODUCT),
    "4": ("Condition", "{*}value"),
    **dict.fromkeys(("2", "27"), ("Observation", "{*}code")),
    **dict.fromkeys(("12", "13", "14"), ("Procedure", "{*}code")),
}
PLAN = "{*}code[@code='18776-5']"


def coded_entries(file):
    """Yield type, code and dose or value of each entry that is neither planned nor negated."""
    sections = (each for each in ET.parse(file).iterfind(".//{*}section") if each.find(PLAN) is None)  # noqa: S314
    for entry in (each for section in sections for each in section.iterfind("{*}entry//*[{*}templateId]")):
        roots = {
            each.get("root", "").removeprefix("2.16.840.1.113883.10.20.22.4.")
            for each in entry.iterfind("{*}templateId")
        }
        for kind, path in {TEMPLATES[each] for each in roots & TEMPLATES.keys()}:
            codes = (*entry.iterfind(f"{path}[@code]"), *entry.iterfind(f"{path}/{{*}}translation[@code]"))
            is_history = entry.get("negationInd") != "true" and (kind == "Medication" or entry.get("moodCode") == "EVN")
            amount = entry.find("{*}value" if kind == "Observation" else "{*}doseQuantity")
            if is_history and (code := next((each.get("code") for each in codes if not each.get("nullFlavor")), None)):
                yield kind, code.strip(), number_in("" if amount is None else amount.get("value", ""))


def number_in(text):
    try:
        return max(float(text), 0) or None
    except ValueError:
        return None


def returned_facts(resource):
    kind = "Medication" if "Medication" in resource["resourceType"] else resource["resourceType"]
    concept = resource.get("code") or resource.get("medicationCodeableConcept") or resource.get("vaccineCode", {})
    dose = (resource.get("dosage") or resource.get("dosageInstruction") or [{}])[0].get("doseAndRate", [resource])[0]
    amount = resource.get("valueQuantity") or dose.get("doseQuantity", {})
    return {(kind, each["code"], one) for each in concept.get("coding", ()) for one in (amount.get("value"), None)}


async def count_file(town, file, totals):
    patient = Actor(file.name)
    town.chain.register(patient)
    town.town.grant(patient)
    await town.ingest(file.read_bytes(), patient=patient)
    answers = {kind: await town.resources(kind, patient.key) for kind in DERIVED_TYPES if kind != "DocumentReference"}
    found = [each for matches, _ in answers.values() for each in matches]
    facts = set().union(*map(returned_facts, found))
    for entry in coded_entries(file):
        has_gap = any(issues for kind, (_, issues) in answers.items() if kind.startswith(entry[0]))
        outcome = "returned" if entry in facts else "gap" if has_gap else "MISSING"
        totals[outcome] += 1
        if entry not in facts:
            sys.stdout.write(f"{file.name} {outcome} {entry} {'with another amount' * ((*entry[:2], None) in facts)}\n")
    for each in found:
        FHIRElementFactory.instantiate(each["resourceType"], each)
        totals["INVALID" if faults(each) else "valid resources"] += 1


async def main(files):
    totals = Counter()
    with TemporaryDirectory() as folder:
        async with converting_town(Path(folder)) as town:
            for file in files:
                await count_file(town, file, totals)
    sys.stdout.write(f"{dict(totals)}\n")


if __name__ == "__main__":
    trio.run(main, [*map(Path, sys.argv[1:])])
