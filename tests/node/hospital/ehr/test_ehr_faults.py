"""A failed request affects only what depends on it, is named, and heals. The EHR's load follows reads and changes."""

from base64 import b64encode
from itertools import count

import pytest

from node.hospital.ehr.fhir import coverage
from node.hospital.ehr.fhir.demographic_search import search_ehr_by_birth_date
from node.hospital.ehr.gap_messages import FRESH_KINDS, SyncCoverageQuery
from node.hospital.people.protections import protection_flags_from_ehr
from tests.support.ehr_network import ehr_town, with_gateway, working
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.ehr_client_fixtures import bundle, by_epic
from tests.support.fixtures.ehr_faults_fixtures import HOUR_S, pass_time
from tests.support.fixtures.ehr_sync_fixtures import ALLERGY, MEDICINE, PENICILLIN, copy, searched
from tests.support.mock_ehr import SYSTEM, entry, outcome, patient
from tests.support.patience import PATIENCE_S
from tests.support.small_ledger import Actor

LETTER = "DocumentReference"
REPORT = "DiagnosticReport"
RESTRICTED = {
    "resourceType": "OperationOutcome",
    "issue": [{"severity": "information", "code": "processing", "details": by_epic("4134")}],
}


@pytest.fixture
async def town(tmp_path):
    """Its ``ahead_s`` moves the clock of north's sync."""
    async with ehr_town(tmp_path) as made:
        yield made


async def copied(town, who=PIA):
    """The resources that were copied completely."""
    return {name for name, each in (await town.source.progress.copies(who.key)).entries.items() if each.digest}


async def gap_types(town, who=PIA, *read):
    gaps = (await town.north.chart_gaps.find(who.key, SyncCoverageQuery(fresh=read))).gaps
    return {kind for each in gaps if each.cause != "only_directives" for kind in each.types or ["all"]}


def letter(own_id, of="p1"):
    content = [{"attachment": {"contentType": "text/plain", "url": f"Binary/{own_id}"}}]
    file = {"contentType": "text/plain", "data": b64encode(own_id.encode()).decode()}
    return entry(LETTER, own_id, "Letter", of, content=content), {"resourceType": "Binary", "id": own_id, **file}


def chart(who):
    """The resources of a patient, each with the beginnings of the requests that it needs beside its own search."""

    def link(kind):
        return {"reference": f"{kind}/{who}"}

    stay, episode = (f"{kind}/{who}" for kind in ("Encounter", "EpisodeOfCare"))
    return [
        (entry(ALLERGY, f"{who}-1", "Latex", who), []),
        (entry(ALLERGY, who, "Pollen", who, encounter=link("Encounter")), [stay, episode]),
        (entry(MEDICINE, who, "", who, medicationReference=link("Medication")), [f"Medication/{who}"]),
        *((entry("Condition", f"{who}-{each}", f"Rash {each}", who), []) for each in range(3)),
        (entry("Condition", who, "Asthma", who), [f"Condition?patient={who}&_count=200&_offset"]),
        (entry("Encounter", who, "Stay", who, episodeOfCare=[link("EpisodeOfCare")]), [episode]),
        (entry(REPORT, who, "Panel", who, encounter=link("Encounter"), result=[link("Observation")]), [episode]),
        (entry("Observation", who, "Potassium", who), [f"{REPORT}?", episode]),
        *((letter(f"{who}-{each}", who)[0], [f"Binary/{who}-{each}"]) for each in range(2)),
    ]


async def sync_with_fault(town, who, number, fault):
    """Copy a new chart while one of its requests fails each time. Return the patient, and that request."""
    town.ehr.put(patient(who, f"9{who}"), *(each for each, _ in chart(who)))
    town.ehr.put(*(letter(f"{who}-{each}")[1] for each in range(2)))
    town.ehr.put({"resourceType": "Medication", "id": who, "code": {"text": "Warfarin"}})
    town.ehr.put({"resourceType": "EpisodeOfCare", "id": who, "patient": {"reference": f"Patient/{who}"}})
    seen = {}
    town.ehr.intercept = lambda path: fault if who in path and seen.setdefault(path, len(seen)) == number else None
    await town.link(person := Actor(who), f"9{who}")
    town.grant(person)
    await town.settle()
    return person, next((path for path, place in seen.items() if place == number), None)


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(outcome(500, "a field is missing", "required"), id="500", marks=pytest.mark.slow),
        pytest.param((504, {"Content-Type": "text/html"}, b"<html>"), id="504", marks=pytest.mark.long),
        pytest.param((200, {"Content-Length": "999"}, b"{"), id="truncated", marks=pytest.mark.long),
    ],
)
async def test_each_request_of_a_sync_can_fail(town, fault):
    await copy(town, PENICILLIN)
    for number in count():
        person, failed = await sync_with_fault(town, who := f"x{number}x", number, fault)
        if failed is None:
            break
        needs = {f"{each['resourceType']}/{each['id']}": more for each, more in chart(who)}
        search = failed.partition("?")[0] if "?" in failed and "_offset" not in failed else None
        dependent = {
            name
            for name, more in needs.items()
            # The stay is also read for the allergy.
            if failed.startswith(("Patient", *more)) or name.partition("/")[0] == search != "Encounter"
        }
        assert needs.keys() - await copied(town, person) == dependent, failed
        assert (town.source.client.outage, await gap_types(town)) == ("", set()), failed
        kinds = {name.partition("/")[0] for name in dependent} | {search} - {None}
        assert await gap_types(town, person) == ({*town.source.pulls.kinds} if search == "Patient" else kinds), failed
        assert "source.failed" in {code for _, code in await town.problems()}, failed

        town.ehr.intercept = lambda _: None
        await pass_time(town, 11)
        assert (needs.keys() - await copied(town, person), await town.problems()) == (set(), []), failed
        assert await gap_types(town, person) == set(), failed

    assert number == 24


async def test_a_request_is_repeated_after_a_bad_gateway(town):
    reads = count(1)
    town.ehr.intercept = lambda path: outcome(502, "bad") if "Binary" in path and next(reads) % 3 == 0 else None

    await copy(town, *(each for number in range(5) for each in letter(f"b{number}")))

    assert (len(await copied(town)), await town.problems(), town.pauses) == (5, [], [0.1, 0.1])


async def test_what_arrived_before_an_outage_is_not_downloaded_again(town):
    town.ehr.intercept = lambda _: outcome(502, "bad") if "Binary/b2" in town.ehr.requests else None
    await copy(town, *(each for number in range(4) for each in letter(f"b{number}")))
    assert (len(await copied(town)), "502" in str([*town.source.conditions()])) == (2, True)

    town.ehr.intercept = lambda _: None
    await pass_time(town, 11)

    assert (len(await copied(town)), town.ehr.requests.count("Binary/b0"), [*town.source.conditions()]) == (4, 1, [])


async def test_timeouts_hold_up_a_sync_only_for_a_minute(town):
    def time_out(path):
        town.ahead_s += 31 * path.startswith("Binary")
        return outcome(504, "late") if path.startswith("Binary") else None

    town.ehr.intercept = time_out
    town.ehr.put(*(each for number in range(5) for each in letter(f"b{number}")))
    town.grant()
    await town.source.pulls.pull(PIA.key, [LETTER])

    assert (sum("Binary" in each for each in town.ehr.requests), len(await town.problems())) == (2, 5)


@pytest.mark.smoke
async def test_a_lasting_failure_is_repeated_alone_and_ever_more_rarely(town):
    town.ehr.intercept = lambda path: outcome(504, "late") if path.startswith("Immunization") else None
    await copy(town, PENICILLIN)
    town.ehr.requests.clear()

    for _ in range(24):
        await pass_time(town, 100)

    assert searched(town) in (["Immunization"] * 4, ["Immunization"] * 5)


@pytest.mark.parametrize(("missing", "gaps"), [("application/pdf", set()), ("text/plain", {LETTER})])
async def test_a_document_is_no_gap_if_it_has_arrived_in_another_format(town, missing, gaps):
    document, file = letter("b1")
    document["content"].append({"attachment": {"contentType": missing, "url": "Binary/gone"}})
    await copy(town, document, file)
    assert await gap_types(town) == gaps

    await town.source.request_sync(PIA.key, {})
    await town.settle()
    assert await gap_types(town) == gaps


# --- Restricted patients ----------------------------------------------------------------------------------------------


async def test_a_restricted_patient_has_a_gap_and_is_protected_until_the_ehr_ends_that(town):
    def policy():
        return town.north.registrar.protections.policy_for([f"{SYSTEM}|4711"])

    town.ehr.intercept = lambda path: bundle(RESTRICTED) if path.startswith(ALLERGY) else None
    await copy(town, PENICILLIN)
    assert (await gap_types(town), policy()) == ({ALLERGY}, "closed")

    town.ehr.intercept = lambda _: None
    await town.refresh()
    assert (await gap_types(town), policy()) == (set(), "open")


@pytest.mark.parametrize("ids", [["p1"], ["p1", "p2"]])
async def test_an_emergency_search_protects_only_the_restricted_one_of_its_matches(town, ids):
    people = [patient(each, f"47{each}") for each in ids]
    town.ehr.intercept = lambda path: bundle(people[1]) if "_id=p2" in path else bundle(*people, RESTRICTED)

    found = search_ehr_by_birth_date(town.source.client, "1951-02-09", "Pia Sommer").patients

    assert {each["id"]: protection_flags_from_ehr([each])["label"] for each in found} == {e: e == "p1" for e in ids}


# --- Refreshing on demand ---------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("patient_readers")
async def test_a_chart_that_nobody_reads_costs_nothing_and_its_next_reader_gets_the_changes(town):
    await copy(town, PENICILLIN)
    town.ehr.put(entry("Condition", "c1", "Asthma"))
    town.ehr.requests.clear()
    for _ in range(3):
        await pass_time(town, HOUR_S + 1)
    town.start()
    await town.settle()
    assert (searched(town), town.source.progress.files, town.source.refreshes._queue) == ([], {}, [])
    assert town.source.metrics().followed == 1

    async with working(town):
        assert await gap_types(town, PIA, *town.source.pulls.kinds) == set()
    assert ("Condition/c1" in await copied(town), town.source.metrics().followed) == (True, 1)


async def test_an_idle_chart_is_forgotten_when_its_consent_is_revoked(town):
    consent = await copy(town, PENICILLIN)
    await pass_time(town, HOUR_S + 1)

    town.chain.revoke(PIA, consent)
    await town.settle()

    assert (town.source.metrics().followed, (await town.source.progress.of(PIA.key)).readings) == (0, {})


async def test_a_chart_is_refreshed_during_an_emergency_also_after_a_restart(town):
    async with with_gateway(town):
        await town.open_emergency()
    await town.settle()
    town.start(refresh_minutes=10)

    for minutes, searches in ((5, 1), (6, 2), (11, 3)):
        await pass_time(town, 60 * minutes)
        assert searched(town).count("Condition") == searches


async def test_only_the_type_with_a_problem_is_searched_again_each_day(town):
    town.ehr.intercept = lambda path: outcome(403, "no") if path.startswith("Device?") else None
    await copy(town, PENICILLIN)
    town.ehr.intercept = lambda _: None
    town.ehr.requests.clear()

    await pass_time(town, 23 * HOUR_S)
    assert searched(town) == []
    await pass_time(town, 2 * HOUR_S)
    assert (searched(town), await town.problems()) == (["Device"], [])


@pytest.mark.parametrize(
    ("kind", "read"), [(ALLERGY, [ALLERGY]), ("Observation", FRESH_KINDS)], ids=["one type", "whole chart"]
)
async def test_the_first_reader_after_a_repair_gets_no_gap(town, monkeypatch, kind, read):
    monkeypatch.setattr(coverage, "WAIT_S", PATIENCE_S)
    town.ehr.intercept = lambda path: outcome(500, "broken") if path.startswith(kind) else None
    await copy(town, PENICILLIN)
    assert await gap_types(town, PIA, *read) == {kind}

    town.ehr.intercept = lambda _: None
    town.ahead_s += 11
    async with working(town):
        assert await gap_types(town, PIA, *read) == set()
