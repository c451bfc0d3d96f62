"""What four vendors' sandboxes export is imported at north, and a physician at south finds all of it.

The files are not in this repository. What is expected comes from them alone, by none of the product's code.
"""

import json
import re
from collections import Counter

import httpx
import pytest

from tests.support.browser import browsing
from tests.support.fixtures.staff_logins_in_a_browser_fixtures import log_in
from tests.support.patience import PATIENCE_S, until
from tests.support.running_network import running_network
from tests.support.source_tree import ROOT

VENDORS = ROOT.parent / "shared" / "data" / "vendors"
pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.skipif(not VENDORS.is_dir(), reason="the vendors' exports are not beside this repository"),
]

ON_THE_PAGE = ("AllergyIntolerance", "MedicationRequest", "Condition", "Observation")
TYPES = (*ON_THE_PAGE, "DiagnosticReport", "Immunization", "Procedure", "Encounter")
FACTS = re.compile(
    r"(clinical|verification)?[sS]tatus|(vaccineC|c)ode|value.*|component|dosageInstruction|reaction|criticality"
    r"|interpretation|conclusion|(effective|onset|occurrence|performed)[A-Z].*"
)
STATUS_WORDS = {"active": "current", "completed": "done", "final": "", "confirmed": "", "refuted": "ruled out"}
STATUS_WORDS |= {"recurrence": "came back"}
STATUS_WORDS |= dict.fromkeys(("unconfirmed", "differential"), "suspected")
IN_ATTACHED_CDA = {
    ("Epic", "Immunization"): 5 * [("DTaP", "")] + 2 * [("MMR", "")],
    ("Epic", "Observation"): [
        ("Tobacco smoking status NHIS", "Tobacco smoking consumption unknown"),
        ("Pregnancy status", "Unknown (coded as: Possible pregnancy)"),
        ("Sex assigned at birth", "Not on file"),
        ("Sex", "Female"),
        ("Systolic blood pressure", 123),
        ("Diastolic blood pressure", 95),
        ("Heart rate", 83),
        ("Body height", 197),
        ("Body temperature", 36.61),
        ("Body weight", 22),
        ("BMI", 25.77),
        ("Body mass index (BMI) [Percentile] Per age and sex", 99.87),
    ],
}
"""The name and value of each entry of the C-CDA that an export has as a Binary."""
SHOW_MORE = """
    const more = [...document.querySelectorAll('button.show')].filter((each) => !each.hidden);
    if (!document.querySelector('progress')) more[0]?.click();
    return !more.length"""
ROWS = "return [...document.querySelectorAll('[data-kind] tr:has(.record)')].map((row) => row.textContent)"


def name_of(concept):
    return concept.get("text") or next((each.get("display", "") for each in concept.get("coding", ())), "")


def title_of(resource, source):
    """The name of what a resource is about. A prescription's Medication lies in it, or among ``source``."""
    if reference := resource.get("medicationReference", {}).get("reference"):
        medicines = (*resource.get("contained", ()), *source)
        (resource,) = (each for each in medicines if re.split("[/#]", reference)[-1] == each.get("id"))
    return name_of(resource.get("code") or resource.get("medicationCodeableConcept") or resource.get("vaccineCode", {}))


def statuses_of(resource):
    concepts = (resource.get(name, {}) for name in ("verificationStatus", "clinicalStatus"))
    coded = [each["code"] for concept in concepts for each in concept.get("coding", ())]
    return ["refuted"] if "refuted" in coded else coded or [resource["status"]]


def facts_of(resource, source):
    facts = {name: value for name, value in resource.items() if FACTS.fullmatch(name)}
    return json.dumps([title_of(resource, source), facts], sort_keys=True)


def value_of(resource):
    return resource.get("valueQuantity", {}).get("value", name_of(resource.get("valueCodeableConcept", {})))


def is_derived(resource):
    return any(each.get("system") == "urn:caretrace:derived" for each in resource["meta"].get("tag", ()))


def search(node, kind, did):
    address = f"{node['fhir']}/{kind}?patient.identifier=urn:ietf:rfc:3986|{did}&_count=200"
    found = []
    while address:
        headers = {"authorization": f"Bearer {node['token']}"}
        bundle = httpx.get(address, headers=headers, timeout=PATIENCE_S, trust_env=False).raise_for_status().json()
        found += [each["resource"] for each in bundle.get("entry", ()) if each["search"]["mode"] == "match"]
        address = next((link["url"] for link in bundle["link"] if link["relation"] == "next"), None)
    return found


def letters_of(text):
    return re.sub(r"[^a-z0-9.]", "", str(text).lower())


def words_of(resource, source):
    """What the row of a resource must say: its name, status, dose, reactions and values."""
    said = [title_of(resource, source), *(STATUS_WORDS.get(each, each) for each in statuses_of(resource))]
    said += [each["text"] for each in resource.get("dosageInstruction", ())]
    said += [name_of(sign) for each in resource.get("reaction", ()) for sign in each["manifestation"]]
    for part in (resource, *resource.get("component", ())):
        said += [part.get("valueString", ""), name_of(part.get("valueCodeableConcept", {}))]
        said += [f"{part['valueQuantity']['value']:g}"] if "value" in part.get("valueQuantity", {}) else []
    return tuple(map(letters_of, said))


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    with running_network(tmp_path_factory.mktemp("n") / "net", "--gateway", is_one_story=True) as running:
        yield running


def rows_on_the_page(node, did):
    with browsing() as pc:
        pc.open(f"{node['staff_pages']}#patient/{did}")
        log_in(pc, "Dr Kenji Ito")
        pc.see("button.show")
        until(lambda: pc.run(SHOW_MORE))
        return [letters_of(each) for each in pc.run(ROWS)]


@pytest.mark.parametrize("vendor", ["Epic", "NextGen", "DrChrono", "EclinicalWorks"])
def test_each_fact_arrives_with_its_status_and_dose_or_is_named_by_the_import(network, vendor):
    path = VENDORS / f"{vendor}.json"
    who = vendor.lower()
    source = [entry["resource"] for entry in json.loads(path.read_bytes())["entry"]]
    facts = [each for each in source if each["resourceType"] in TYPES]
    wrong = [each for each in facts if "entered-in-error" in statuses_of(each)]
    valid = [each for each in facts if each not in wrong]
    did = network.ask("key", "new", who, "--no-passphrase")["did"]
    network.ask("patient", "register", "--as", who, "--node", "north")

    report = network.ask("record", "import", str(path), "--patient", who, "--node", "north")
    network.ask(
        "consent", "grant", "--patient", who, "--to", "south/physician", "--purpose", "TREAT", "--node", "north"
    )
    south = network.ask("testnet", "status")["nodes"][1]

    assert Counter(each["title"] for each in report["withdrawn"]) == Counter(title_of(each, source) for each in wrong)
    for kind in TYPES:
        sent = Counter(facts_of(each, source) for each in valid if each["resourceType"] == kind)
        found = search(south, kind, did)
        assert Counter(facts_of(each, ()) for each in found if not is_derived(each)) == sent
        derived = Counter((title_of(each, ()), value_of(each)) for each in filter(is_derived, found))
        assert derived == Counter(IN_ATTACHED_CDA.get((vendor, kind), ()))
    rows = rows_on_the_page(south, did)
    for resource in (each for each in valid if each["resourceType"] in ON_THE_PAGE):
        words = words_of(resource, source)
        assert any(all(word in row for word in words) for row in rows), words
    again = network.ask("record", "import", str(path), "--patient", who, "--node", "north")
    assert {each["answer"] for each in again["records"]} == {"same"}
