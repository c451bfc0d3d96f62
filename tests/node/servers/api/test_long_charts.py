"""A new result, a search and an overview take no more work in a long chart, and the overview stays right."""

import time
from collections import Counter
from contextlib import contextmanager
from datetime import date, timedelta
from itertools import count
from unittest.mock import patch

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Period
from caretrace.protocol.ids import IdKind
from caretrace.protocol.treatment import DeclareTreatment
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.records.search import search_heap
from node.hospital.records.store import chart_groups
from node.hospital.vault.store import CustodyStore
from node.ledger.views.classes import RecordClasses
from tests.support.api_server import services_of
from tests.support.clinical_files import ccd, cda_allergy, oru
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.signing_clients import letting_people_in, signature
from tests.support.small_ledger import Actor, service

BEN = Actor("ben")
DID = encode_did(PIA.key)


@pytest.fixture
async def town(tmp_path):
    """``town.overview`` asks as a physician of south."""
    async with (
        converting_town(tmp_path) as made,
        letting_people_in(services_of(made.town.south, made.chain), tmp_path / "p.sock") as client,
    ):
        made.chain.enrol(BEN)
        made.days = count(1)
        started_s = made.chain.time_s  # Each block moves this clock further into the future.

        async def overview(which):
            request = client.build_request("GET", f"/v1/records?patient={DID}&overview={which}")
            request.headers.update(signature(BEN, request, created=max(started_s + 1, int(time.time()))))
            response = await client.send(request)
            assert response.is_success, response.text
            return response.json()

        made.overview = overview
        yield made


def panel(day, potassium=4.1, status="F", hour=12):
    drawn = date(2026, 1, 31) + timedelta(day)
    sent = f"{drawn + timedelta(28):%Y%m%d}{hour}0000"
    message = oru(("K", potassium, status), ("Na", 140, "F"), drawn=f"{drawn:%Y%m%d}0900", sent=sent, hour=hour)
    return message.replace(b"L77", b"L%d" % day)


async def add_panels(town, number):
    await town.ingest_together([panel(next(town.days)) for _ in range(number)])


@contextmanager
def counting_work():
    """Count the rows that both nodes read, their decisions, and the records that they group or sort."""
    work = Counter()

    def counted(owner, name):
        original = getattr(owner, name)
        return patch.object(owner, name, lambda *given, **more: work.update([name]) or original(*given, **more))

    with (
        counted(CustodyStore, "_row"),
        counted(RecordClasses, "decide"),
        counted(ReleasePolicyFactory, "_of_record"),
        counted(chart_groups, "load_holders"),
        counted(search_heap, "_position"),
    ):
        yield work


async def test_a_new_result_with_the_next_first_screen_and_search_takes_no_more_work_in_a_longer_chart(town):
    await town.ingest(ccd(("48765-2", cda_allergy("Heparin"))))

    async def add_and_look():
        with counting_work() as work:
            await add_panels(town, 1)
            counts, first, *_ = [await town.overview(each) for each in ("counts", "first", "allergy", "early")]
            page = await town.town.gateway.ask("ito", "GET", f"/Observation?patient={DID}&_count=2")
        assert first["records"]
        assert len(page["entry"]) == 2
        return work, next(each["count"] for each in counts["kinds"] if each["category"] == "laboratory")

    measured = []
    for more in (4, 98):
        await add_panels(town, more)
        await add_and_look()
        measured.append(await add_and_look())

    (short, few), (long, many) = measured
    assert (few, many) == (6 * 3, 106 * 3)  # Each panel is a report with two results.
    # A panel's records have one date, and so are sorted by their random ids: a page may pass over more of them,
    # which costs up to 30 steps.
    # Work that follows the chart's length would take at least one step for each panel.
    added_panels = 106 - 6
    assert {name: steps for name, steps in (long - short).items() if steps >= added_panels} == {}


async def test_a_declared_treatment_prepares_the_chart_at_both_hospitals(town):
    await add_panels(town, 2)
    town.town.vote_for_treatments()
    now_s = town.chain.time_s
    declared = DeclareTreatment(PIA.key, now_s, now_s + 3600, "outpatient")
    assert town.chain.do("treatment.declare", declared, [service("south")], "south").code == "ok"
    for node in (town.north, town.town.south):
        await node.record_search.index.step()

    with counting_work() as work:
        assert (await town.overview("counts"))["kinds"]

    assert not work["load_holders"]


async def correct(town):
    await town.ingest(panel(2, 6.8, "C", hour=13))


async def erase_a_result(town):
    await town.erase(IdKind.RECORD.parse((await town.resources("Observation"))[0][0]["id"]))


async def exclude_the_newest_result(town):
    town.exclude(records=(IdKind.RECORD.parse((await town.resources("Observation"))[0][0]["id"]),))


async def exclude_a_day(town):
    town.exclude(days=Period(2026_02_02, 2026_02_02))


@pytest.mark.parametrize("change", [correct, erase_a_result, exclude_the_newest_result, exclude_a_day])
async def test_after_a_change_the_overview_has_what_searches_find(town, change):
    await add_panels(town, 3)
    before = (await town.overview("laboratory"))["records"]

    await change(town)

    after = await town.overview("laboratory")
    found = [each for kind in ("Observation", "DiagnosticReport") for each in (await town.resources(kind))[0]]
    listed = [([*each["earlier"], each["record"]][0], str(len(each["earlier"]) + 1)) for each in after["records"]]
    assert sorted(listed) == sorted((each["id"], each["meta"]["versionId"]) for each in found)
    assert [each["count"] for each in after["kinds"]] == [len(found)]
    assert after["records"] != before


async def test_a_message_that_is_corrected_later_no_longer_passes_for_one_like_the_others(town):
    messages = [await town.ingest(panel(day)) for day in (1, 2, 3)]
    await town.overview("counts")

    await correct(town)

    status = await town.north.record_search.local_conversions(PIA.key)
    assert [each.record for each in status.originals if each.is_outdated] == [messages[1]]
