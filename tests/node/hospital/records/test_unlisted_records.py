"""Lists, counts and searches leave out what only the custodian knows to be closed, and say that they are incomplete."""

from unittest.mock import AsyncMock

import pytest

from caretrace.protocol.consent import Exclude, Period
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.search.withheld_messages import WithheldRequest
from tests.support.fhir_gateways import code_of
from tests.support.hospitals import content_of
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.two_ehrs import ALLERGY, DIAGNOSIS, ELI, HIV, in_region

NOT_RELEASED = "record.not_released"


async def closed_after_transfer(north, south, obstacle="protection"):
    south.start(discovery_partners=("north",))
    await north.admit("101", "Ada Berg", national="X123", allergy="Penicillin")
    await south.admit("901", "Ada Berg", national="X123", allergy="Latex")
    assert await south.see("901") == ["Latex", "Penicillin"]
    mrns = [f"{north.system}|101"]
    if obstacle == "protection":
        north.node.protections.set_flags(mrns, {"PD1-12": True})
    else:
        await north.node.patient_erasure.record_objection(mrns, "desk", is_withdrawn=False)
    return north.chart("101")


async def with_private_topic(north, south):
    south.start(discovery_partners=("north",))
    ada = await north.register_with_key("101", "Ada Berg", "X123")
    await north.keep_private(ada)
    for year in range(2001, 2008):
        labels = {} if year in (2001, 2007) else {"meta": HIV}
        south.put_fact("901", f"Illness {year}", DIAGNOSIS, recordedDate=f"{year}-01-01", **labels)
    await south.admit("901", "Ada Berg", national="X123")
    await south.region.settle()
    return south.chart("901")


def causes(listed):
    return [(each["cause"], each["types"]) for each in listed["incomplete"] if each["cause"] != "linked"]


@pytest.mark.parametrize("obstacle", ["protection", "opt-out"])
@in_region
async def test_another_hospital_sees_one_gap_without_a_reason_whatever_the_closed_chart_has(north, south, obstacle):
    chart = await closed_after_transfer(north, south, obstacle)
    gateway = await south.gateway()

    async def seen():
        query = {"patient.identifier": f"{south.system}|901"}
        bundles = [
            await gateway.send("ito", "GET", f"/{kind}", params=query) for kind in (DIAGNOSIS, "DocumentReference")
        ]
        lists = [await south.list_records(chart, overview=each) for each in ("", "summary")]
        return [*lists, *(each.json()["entry"] for each in bundles)]

    before = await seen()
    await north.add_record(chart, "condition")

    assert await seen() == before
    page, overview, *_ = before
    assert (page["records"], overview["kinds"]) == ([], [])
    assert causes(page) == causes(overview) == [("not_released", [])]
    assert "ehr_copies" not in overview
    assert not any(word in str(before) for word in ("protect", "objected"))
    assert await south.see("901") == ["Latex", NOT_RELEASED]


@in_region
async def test_a_closed_hospital_fails_no_search_of_the_readable_chart(north, south):
    await closed_after_transfer(north, south)
    gateway = await south.gateway()

    assert await south.see("901", DIAGNOSIS) == [NOT_RELEASED]
    query = {"identifier": f"{south.system}|901"}
    (patient,) = (await gateway.ask("ito", "GET", "/Patient", params=query))["entry"]
    for operation in ("$summary", "$everything"):
        text = str(await gateway.ask("ito", "GET", f"/Patient/{patient['resource']['id']}/{operation}"))
        assert [each in text for each in ("Latex", NOT_RELEASED, "Penicillin")] == [True, True, False]


@pytest.mark.slow
@in_region
async def test_a_node_that_does_not_ask_still_reports_the_gap_and_no_reason(north, south):
    await closed_after_transfer(north, south)
    south.node.record_search.withheld.ask = AsyncMock(return_value=None)

    assert await south.see("901") == ["Latex", NOT_RELEASED]


@in_region
async def test_a_silent_custodian_adds_no_hidden_record_to_a_list_but_a_gap(north, south):
    south.start(discovery_partners=("north",))
    ada = await north.register_with_key("101", "Ada Berg", "X123")
    for day in (2026_03_05, 2026_05_04):
        about = RecordMetadata(patient=ada.key, categories=("procedure",), days=(day, day))
        await north.node.uploads.upload(content_of(f"A cast on {day}.".encode()), about)
    await south.admit("901", "Ada Berg", national="X123")
    assert await south.see("901", DIAGNOSIS) == []
    march = provision("deny", days=Period(2026_03_01, 2026_03_31))
    assert north.region.chain.do("consent.exclude", Exclude(march, False), [ada], "north").code == "ok"
    assert len((await south.list_records(ada.key))["records"]) == 1

    south.node.record_search.withheld.ask = AsyncMock(return_value=None)

    listed = await south.list_records(ada.key)
    assert (listed["records"], causes(listed).count(("unreachable", []))) == ([], 1)


@pytest.mark.slow
@in_region
async def test_the_hospitals_own_staff_get_the_reason(north, south):
    chart = await closed_after_transfer(north, south)
    query = {"patient.identifier": f"{north.system}|101"}
    await north.add_record(chart, "condition")

    response = await (await north.gateway()).send("ito", "GET", f"/{DIAGNOSIS}", params=query)

    assert code_of(response.json()) == "patient.protected"


@pytest.mark.slow
@in_region
async def test_only_the_hospital_of_a_permitted_reader_learns_that_a_chart_is_closed(north, south):
    chart = await closed_after_transfer(north, south)
    north.region.chain.enrol(stranger := Actor("ola"), "east")

    async def scope(peer, reader):
        response = await north.node.record_search.withheld.answer(
            peer, WithheldRequest(chart, reader.key, 0, "clinician")
        )
        return response and response.scope

    assert [await scope("south", ELI), await scope("east", ELI), await scope("east", stranger)] == ["none", None, "all"]


@pytest.mark.slow
@in_region
async def test_a_consent_of_a_protected_patient_lists_only_what_it_opens(north, south):
    south.start(discovery_partners=("north",))
    ada = await north.register_with_key("101", "Ada Berg", "X123", allergy="Penicillin")
    north.put_fact("101", "Fracture", DIAGNOSIS)
    await south.admit("901", "Ada Berg", national="X123")
    assert await south.see("901", DIAGNOSIS) == ["Fracture"]
    north.node.protections.set_flags([f"{north.system}|101"], {"PD1-12": True})
    north.region.chain.grant(ada, provision(members=("south",), purposes=("TREAT",), categories=("allergy",)))

    overview = await south.list_records(ada.key, overview="counts")

    assert [each["category"] for each in overview["kinds"]] == ["allergy"]
    assert ("not_released", []) in causes(overview)
    assert await south.see("901", ALLERGY) == ["Penicillin"]


@in_region
async def test_pages_of_a_search_skip_the_records_that_a_private_topic_may_mean(north, south):
    await with_private_topic(north, south)
    query = {"patient.identifier": f"{south.system}|901", "_count": 2, "_sort": "recorded-date"}

    bundle = await (await south.gateway()).ask("ito", "GET", f"/{DIAGNOSIS}", params=query)

    *found, outcome = (each["resource"] for each in bundle["entry"])
    assert [each["code"]["text"] for each in found] == ["Illness 2001", "Illness 2007"]
    assert (code_of(outcome), "Binary/" in str(outcome)) == ("record.in_doubt", False)
    assert [each["relation"] for each in bundle["link"]] == ["self"]


@pytest.mark.slow
@in_region
async def test_the_first_page_of_a_list_has_the_gap_of_later_pages(north, south, monkeypatch):
    monkeypatch.setattr("node.servers.api.record.RECORDS_PER_TURN", 1)
    chart = await with_private_topic(north, south)
    for category in ("allergy", "device"):
        await south.add_record(chart, category)

    assert ("in_doubt", ["Condition"]) in causes(await south.list_records(chart, limit=1))
