"""Whichever way a history arrives, searches, ``$summary`` and the pages give its true chart.

By the routes ``gateway``, ``ehr`` and ``hl7``, north sends all earlier visits. In the ``pilot``, south has had some.
Each reading is reduced to lists of facts, so a fact that appears twice is a difference too.
"""

import json
import subprocess
from collections import Counter
from datetime import UTC, datetime
from xml.etree.ElementTree import fromstring

import pytest

from testnet.histories.generator import generate_history
from testnet.histories.model import NORTH, SOUTH, ZONE, Culture, ImagingReport, Panel
from testnet.histories.rosa import rosa_history
from tests.simulation.whole.steady_trio import run_steadily
from tests.support.history_routes import history_route
from tests.support.required_programs import require_nodejs
from tests.support.source_tree import ROOT

ROUTES = ("gateway", "ehr", "hl7", "pilot")
KINDS = (
    *("AllergyIntolerance", "Condition", "DiagnosticReport", "Encounter", "Flag"),
    *("MedicationRequest", "MedicationStatement", "Observation"),
)
DOUBTS = ("Not on the", "Also current", "Stopped at", "Ended ")
RESULTS = ("measurements", "organisms", "susceptibilities", "texts")
RESULTS_IN_A_SUMMARY = 50
HISTORIES_IN_A_NETWORK = 10


@pytest.mark.slow
def test_rosa_has_her_true_chart(tmp_path):
    check(tmp_path, {"Rosa": rosa_history(datetime.now(ZONE).date())}, "hl7")


@pytest.mark.slow
@pytest.mark.parametrize("route", ROUTES)
def test_each_route_gives_the_true_chart(tmp_path, route, pytestconfig):
    """With ``--seed``, this replays one history of the long test."""
    seed = pytestconfig.getoption("--seed")
    check_generated(tmp_path, route, range(2) if seed is None else [seed])


@pytest.mark.long
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("first_seed", range(0, 50, HISTORIES_IN_A_NETWORK))
def test_each_route_gives_the_true_chart_of_many_histories(tmp_path, route, first_seed):
    check_generated(tmp_path, route, range(first_seed, first_seed + HISTORIES_IN_A_NETWORK))


def check_generated(folder, route, seeds):
    today = datetime.now(ZONE).date()
    hospitals = (NORTH, SOUTH) if route == "pilot" else (NORTH,)
    histories = {f"seed {seed}": generate_history(seed, today, hospitals) for seed in seeds}
    check(folder, histories, "hl7" if route == "pilot" else route)


async def send_and_read(folder, histories, route):
    """The patients share a network, so a fact in the wrong chart is a difference too."""
    responses = {}
    charts = []
    async with history_route(folder, route) as routed:
        for name, history in histories.items():
            await routed.send(history)
            found = [each for kind in KINDS for each in await routed.search(kind)]
            responses[name] = (found, await routed.summary())
            charts.append(await routed.records_of_the_pages())
    return responses, charts


def check(folder, histories, route):
    require_nodejs()
    # Without threads, a run is much faster, and no timeout depends on the machine.
    responses, charts = run_steadily(0, lambda: send_and_read(folder, histories, route))
    differences = [
        f"{name}, {difference}"
        for name, sections in zip(histories, summarise_in_pages(charts), strict=True)
        for difference in find_differences(histories[name], route, *responses[name], sections)
    ]
    assert not differences, "\n".join(differences)


def find_differences(history, route, found, summary, sections):
    readings = {"searches": read_searches(found), "$summary": read_summary(summary), "pages": read_pages(sections)}
    expected = stated_chart(history, route)
    optional = optional_facts(history)
    is_cut = len(of_kind(found, "Observation")) > RESULTS_IN_A_SUMMARY
    for reader, reading in readings.items():
        for subject, facts in reading.items():
            ignored = optional.get(subject, ())
            got = Counter(each for each in facts if each not in ignored)
            wanted = Counter(each for each in expected[subject] if each not in ignored)
            extra = got - wanted
            missing = wanted - got
            if is_cut and reader == "$summary" and subject in RESULTS:
                missing.clear()
            if extra or missing:
                yield f"{reader}, {subject}: too many {sorted(extra)}, missing {sorted(missing)}"


# --- What the formats state ---


def stated_chart(history, route):
    chart = history.true_chart()
    panels = [each for each in chart.reports if isinstance(each, Panel)]
    cultures = [each for each in chart.reports if isinstance(each, Culture)]
    stays = [each for each in history.visits if each.is_inpatient]
    # HL7 v2 and C-CDA state no alerts.
    unstated = {alert for each in history.visits if (each.hospital, route) == (NORTH, "hl7") for alert in each.alerts}
    newest = {each.analyte.test.code: each.value for panel in panels for each in panel.results}
    texts = [" ".join(each.lines) for each in chart.reports if isinstance(each, ImagingReport)]
    return {
        "gaps": [],
        "alerts": chart.alerts - unstated,
        "allergies": names(chart.allergies),
        "problems": names(chart.problems),
        # One hospital's list ends nothing at another.
        "medicines": names(chart.medicines) | last_list(history, NORTH) | last_list(history, SOUTH),
        "undoubted medicines": names(chart.medicines),
        "stays": [(instant(each.start), instant(each.end)) for each in stays],
        "reason of the last stay": [each.reason.name for each in stays if each.hospital == NORTH][-1:],
        "measurements": [
            (each.analyte.test.code, instant(panel.collected), each.value) for panel in panels for each in panel.results
        ],
        "newest measurements": list(newest.items()),
        "organisms": [each.organism.name for each in cultures],
        "susceptibilities": [(each.test.code, each.flag) for culture in cultures for each in culture.susceptibilities],
        "antibiograms": [(each.organism.name, len(each.susceptibilities)) for each in cultures],
        "texts": texts,
    }


def optional_facts(history):
    chart = history.true_chart()
    return {
        # DG1 states the diagnosis of a visit, and no end of it.
        "problems": names(each.reason for each in history.visits) - names(chart.problems),
        # South's FHIR has no list that could omit one of north's medicines.
        "undoubted medicines": (last_list(history, NORTH) - names(chart.medicines)) | disputed_medicines(history),
    }


def disputed_medicines(history):
    """True medicines that only one hospital lists, while the other has another strength, or has stopped one."""
    disputed = set()
    for hospital in (NORTH, SOUTH):
        summaries = [each.summary for each in history.visits if each.hospital == hospital and each.summary]
        known = {each.drug.name.split()[0] for summary in summaries for each in summary.medicines + summary.stopped}
        unlisted = names(history.true_chart().medicines) - last_list(history, hospital)
        disputed |= {each for each in unlisted if each.split()[0] in known}
    return disputed


def last_list(history, hospital):
    summaries = [each.summary for each in history.visits if each.hospital == hospital and each.summary]
    return names(each.drug for summary in summaries[-1:] for each in summary.medicines)


def names(concepts):
    return {each.name for each in concepts}


def instant(moment):
    return datetime.fromisoformat(str(moment)).astimezone(UTC).isoformat() if moment else ""


# --- What the readers get ---


def read_searches(found):
    """A search has one match for each sender of a fact, and leaves it to the client to look at a ward order's stay."""
    finished = [each["identifier"][0]["value"] for each in of_kind(found, "Encounter") if each["status"] == "finished"]

    def is_current(resource):
        if "medicationCodeableConcept" not in resource:
            return True
        is_ward_order = '"inpatient"' in json.dumps(resource.get("category"))
        stay = resource.get("encounter", {}).get("identifier", {}).get("value")
        return resource["status"] == "active" and not (is_ward_order and stay in finished)

    reading = read_resources(list(filter(is_current, found)))
    from_two_senders = {each: set(reading[each]) for each in ("allergies", "problems", "medicines", "measurements")}
    issues = [issue for each in of_kind(found, "OperationOutcome") for issue in each["issue"]]
    gaps = [json.dumps(each) for each in issues if each["severity"] != "information"]
    return reading | from_two_senders | {"gaps": gaps}


def read_summary(resources):
    by_address = {f"{each['resourceType']}/{each.get('id')}": each for each in resources}
    sections = {each["code"]["coding"][0]["code"]: each for each in resources[0]["section"]}
    listed = [by_address[entry["reference"]] for each in sections.values() for entry in each.get("entry", ())]
    _, *rows = fromstring(sections["10160-0"]["text"]["div"]).find("{*}table")  # noqa: S314 - our own gateway's
    undoubted = [name.text for name, details, *_ in rows if not any(each in details.text for each in DOUBTS)]
    return read_resources(listed) | {"undoubted medicines": undoubted}


def read_resources(resources):
    observations = of_kind(resources, "Observation")
    quantities = [each for each in observations if "valueQuantity" in each]
    susceptibilities = [each for each in quantities if "comparator" in each["valueQuantity"]]
    medicines = of_kind(resources, "MedicationRequest", "MedicationStatement")
    periods = [each["period"] for each in of_kind(resources, "Encounter") if each["class"]["code"] == "IMP"]
    texts = [each.get("valueString") or each.get("conclusion") for each in resources]
    return {
        "alerts": [each["code"]["text"] for each in of_kind(resources, "Flag")],
        "allergies": [each["code"]["text"] for each in of_kind(resources, "AllergyIntolerance")],
        "problems": [each["code"]["text"] for each in of_kind(resources, "Condition")],
        "medicines": [each["medicationCodeableConcept"]["text"] for each in medicines],
        "stays": [(instant(each["start"]), instant(each.get("end"))) for each in periods],
        "measurements": [
            (code_of(each["code"]), instant(each["effectiveDateTime"]), each["valueQuantity"]["value"])
            for each in quantities
            if each not in susceptibilities
        ],
        "organisms": [each["valueCodeableConcept"]["text"] for each in observations if "valueCodeableConcept" in each],
        "susceptibilities": [(code_of(each["code"]), code_of(each["interpretation"][0])) for each in susceptibilities],
        "texts": [" ".join(each.split()) for each in texts if each],
    }


def summarise_in_pages(charts):
    command = [require_nodejs(), ROOT / "tests/node/web/summarise_records.mjs"]
    done = subprocess.run(command, input=json.dumps(charts), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def read_pages(sections):
    current = {
        name: [line for line in sections.get(name, ()) if not line["group"]]
        for name in ("alerts", "allergies", "problems", "medicines")
    }
    cultures = [line for line in sections["results"] if "antibiogram" in line]
    numeric = [line for line in sections["results"] if line["value"][0].isdigit()]
    # A critical value stays in sight beside a newer one.
    newest = [line for line in numeric if not any(note.startswith("newer") for note in line["notes"])]
    return {name: [line["title"] for line in lines] for name, lines in current.items()} | {
        "undoubted medicines": [line["title"] for line in current["medicines"] if not line["mark"]],
        "reason of the last stay": [sections.get("lastStay", {}).get("value", "")],
        "newest measurements": [(line["codes"][0].split("|")[-1], float(line["value"].split()[0])) for line in newest],
        "antibiograms": [(line["value"], len(line["antibiogram"])) for line in cultures],
        "texts": [" ".join(line["value"].split()) for line in sections["results"] if line not in cultures + numeric],
    }


def of_kind(resources, *kinds):
    return [each for each in resources if each["resourceType"] in kinds]


def code_of(concept):
    return concept["coding"][0]["code"]
