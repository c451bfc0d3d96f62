"""Whichever way a history arrives, searches, ``$summary``, the screen and the printed document give its true chart.

The first history of a network is read twice: during its last stay at north, and after a correction and the discharge.
By the routes ``gateway``, ``ehr`` and ``hl7``, north sends all earlier visits. In the ``pilot``, south has had some.
Each reading is reduced to lists of facts, so a fact that appears twice is a difference too.
"""

import json
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from testnet.histories import codes
from testnet.histories.generator import generate_history
from testnet.histories.model import NORTH, SOUTH, ZONE, Culture, ImagingReport, Panel, Visit, WardOrder
from testnet.histories.rosa import rosa_history
from tests.simulation.whole.steady_trio import run_steadily
from tests.support.history_routes import history_route
from tests.support.required_programs import require_nodejs
from tests.support.summaries import SECTION_CODES, narrative_rows, summarise_in_pages

ROUTES = ("gateway", "ehr", "hl7", "pilot")
KINDS = ("AllergyIntolerance", "Condition", "DiagnosticReport", "Encounter", "Flag", "Observation")
MEDICINES = ("MedicationRequest", "MedicationStatement")
RESULTS = ("measurements", "organisms", "susceptibilities", "texts")
RESULTS_IN_A_SUMMARY = 50
HISTORIES_IN_A_NETWORK = 10


@pytest.mark.smoke
@pytest.mark.parametrize("route", ["gateway", "ehr", "hl7"])
def test_one_stay_gives_the_true_searches_and_summary_by_each_route(tmp_path, route):
    rosa = rosa_history(datetime.now(ZONE).date())
    _, stay, admission = rosa.visits
    history = rosa._replace(visits=(replace(stay, reports=stay.reports[:1]), admission))

    responses, _ = run_steadily(0, lambda: send_and_read(tmp_path, {"Rosa": history}, route))

    assert list(find_differences(history, route, *responses["Rosa"])) == []


@pytest.mark.slow
def test_rosa_has_her_true_chart(tmp_path):
    check(tmp_path, {"Rosa": rosa_history(datetime.now(ZONE).date())}, "hl7")


@pytest.mark.slow
def test_rosas_warfarin_is_still_questioned_after_norths_next_ccd(tmp_path):
    require_nodejs()
    rosa = rosa_history(datetime.now(ZONE).date())
    clinic, stay, admission = rosa.visits
    follow_up = Visit(
        hospital=NORTH,
        number="V3",
        is_inpatient=False,
        reason=codes.KIDNEY_INJURY,
        start=stay.end + timedelta(days=2),
        end=stay.end + timedelta(days=2, hours=1),
        summary=replace(stay.summary, stopped=(), letter=""),
    )
    histories = {"Rosa": rosa._replace(visits=(clinic, stay, follow_up, admission))}

    responses, charts = run_steadily(0, lambda: send_and_read(tmp_path, histories, "hl7"))

    _, summary = responses["Rosa"]
    (sections,) = summarise_in_pages(charts, datetime.now(UTC).isoformat())
    for reading in (read_summary(summary), read_screen(sections)):
        assert codes.WARFARIN.name in reading["medicines"]
        assert codes.WARFARIN.name not in reading["undoubted medicines"]
        assert codes.APIXABAN.name in reading["undoubted medicines"]


@pytest.mark.slow
@pytest.mark.parametrize("route", ROUTES)
def test_each_route_gives_the_true_chart(tmp_path, route, pytestconfig):
    """With ``--seed``, this replays one history of the long test."""
    seed = pytestconfig.getoption("--seed")
    count = 2 if route == "pilot" else 1
    check_generated(tmp_path, route, range(count) if seed is None else [seed])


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


def split_at_last_stay(history):
    """Return a history as it is during its last stay at north, and as it ends, with a corrected result of that stay."""
    visits = history.visits
    place = max(place for place, each in enumerate(visits) if each.hospital == NORTH and each.is_inpatient)
    stay = visits[place]
    # South's admission lets its physician read. While both stays are open, a drug of both would be a conflict.
    at_south = {each.drug for each in visits[-1].ward_orders}
    drugs = (each for each in (codes.ENOXAPARIN, codes.MEROPENEM, codes.FUROSEMIDE) if each not in at_south)
    stay = replace(stay, ward_orders=tuple(WardOrder(each, 40, 24, codes.INTRAVENOUS, stay.start) for each in drugs))
    panel = [each for each in stay.newest_reports if isinstance(each, Panel)][-1]
    wrong, *others = panel.results
    right = wrong._replace(value=round(wrong.analyte.high * 2, 1), is_critical=True)
    correction = replace(panel, status="corrected", issued=stay.end - timedelta(minutes=1), results=(right, *others))
    during = (*visits[:place], replace(stay, end=None, summary=None), visits[-1])
    after = (*visits[:place], replace(stay, reports=(*stay.reports, correction)), *visits[place + 1 :])
    return history._replace(visits=during), history._replace(visits=after)


async def send_and_read(folder, histories, route):
    """The patients share a network, so a fact in the wrong chart is a difference too."""
    responses = {}
    charts = []
    async with history_route(folder, route) as routed:
        for name, history in histories.items():
            await routed.send(history)
            found = [each for kind in KINDS for each in await routed.search(kind)]
            found += [each for kind in MEDICINES for each in await routed.search(kind, status="active")]
            responses[name] = (found, await routed.summary())
            charts.append(await routed.records_of_the_pages())
    return responses, charts


def check(folder, histories, route):
    require_nodejs()
    first = next(iter(histories))
    during, after = split_at_last_stay(histories[first])
    histories = {f"{first} during the stay": during} | histories | {first: after}
    # Without threads, a run is much faster, and no timeout depends on the machine.
    responses, charts = run_steadily(0, lambda: send_and_read(folder, histories, route))
    pages = summarise_in_pages(charts, datetime.now(UTC).isoformat(), is_printed=True)
    differences = [
        f"{name}, {difference}"
        for name, sections in zip(histories, pages, strict=True)
        for difference in find_differences(histories[name], route, *responses[name], sections)
    ]
    assert not differences, "\n".join(differences)


def find_differences(history, route, found, summary, sections=None):
    readings = {"searches": read_searches(found), "$summary": read_summary(summary)}
    if sections is not None:
        readings |= {
            "screen": read_screen(sections),
            "printed summary": read_printed_summary(sections["paper"]["summary"]),
            "printed records": read_printed_records(sections["paper"]["records"]),
        }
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
        "newest values": list(newest.values()),
        "values": {each.value for panel in panels for each in panel.results},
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
        "undoubted medicines": unquestioned_medicines(history) | disputed_medicines(history),
    }


def unquestioned_medicines(history):
    """Ended medicines that no discharge list omits. South's FHIR has no lists."""
    of_stays = [each for each in history.visits if each.hospital == NORTH and each.is_inpatient and each.summary]
    at_south = [each for each in history.visits if each.hospital == SOUTH and each.summary]
    unquestioned = last_list(history, SOUTH)
    if of_stays and at_south and at_south[-1].start < of_stays[-1].start:
        unquestioned &= names(each.drug for each in of_stays[-1].summary.medicines)
    return (last_list(history, NORTH) | unquestioned) - names(history.true_chart().medicines)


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
    """A search has one match for each sender of a fact."""
    reading = read_resources(found)
    from_two_senders = {each: set(reading[each]) for each in ("allergies", "problems", "medicines", "measurements")}
    issues = [issue for each in of_kind(found, "OperationOutcome") for issue in each["issue"]]
    gaps = [json.dumps(each) for each in issues if each["severity"] != "information"]
    return reading | from_two_senders | {"gaps": gaps}


def read_summary(resources):
    by_address = {f"{each['resourceType']}/{each.get('id')}": each for each in resources}
    sections = {each["code"]["coding"][0]["code"]: each for each in resources[0]["section"]}
    listed = [by_address[entry["reference"]] for each in sections.values() for entry in each.get("entry", ())]
    rows = narrative_rows(sections[SECTION_CODES["medicines"]])
    undoubted = [row.title for row in rows if not row.heading and not row.has_warning]
    return read_resources(listed) | {"undoubted medicines": undoubted}


def read_resources(resources):
    observations = of_kind(resources, "Observation")
    quantities = [each for each in observations if "valueQuantity" in each]
    susceptibilities = [each for each in quantities if "comparator" in each["valueQuantity"]]
    medicines = of_kind(resources, *MEDICINES)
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


def read_screen(sections):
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
        "reason of the last stay": [sections.get("lastStay", {}).get("value", "").removesuffix(" (provisional)")],
        "newest measurements": [(line["codes"][0].split("|")[-1], float(line["value"].split()[0])) for line in newest],
        "antibiograms": [(line["value"], len(line["antibiogram"])) for line in cultures],
        "texts": [" ".join(line["value"].split()) for line in sections["results"] if line not in cultures + numeric],
    }


def read_printed_summary(entries):
    current = [each for each in entries if each.get("group") in (None, "current")]
    medicines = [each for each in entries if each["section"] == "medicines"]
    numeric = [each for each in entries if each["section"] == "results" and each["amount"][0].isdigit()]
    lists = ("alerts", "allergies", "problems")
    return {name: [each["name"] for each in current if each["section"] == name] for name in lists} | {
        "undoubted medicines": [each["name"] for each in medicines if each in current and not each["mark"]],
        "newest values": [float(each["amount"].split()[0]) for each in numeric if "newer:" not in each["text"]],
    }


def read_printed_records(records):
    """A sheet may be read alone, so each medicine without a caution must be a true one."""
    plain = [each["facts"] for each in records if not each["cautions"]]
    results = [each["facts"]["Result"] for each in records if "Reference range" in each["facts"]]
    return {
        "undoubted medicines": {each["Medicine"] for each in plain if "Medicine" in each},
        "values": {float(each.split()[0]) for each in results},
    }


def of_kind(resources, *kinds):
    return [each for each in resources if each["resourceType"] in kinds]


def code_of(concept):
    return concept["coding"][0]["code"]
