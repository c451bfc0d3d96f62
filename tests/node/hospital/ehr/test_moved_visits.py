"""Eva's visit was entered under Ada's MRN. The EHR moves it."""

from unittest.mock import patch

import pytest

from node.hospital.ehr.hl7.moved_visits import MovedVisits
from node.settings.config import EhrSettings
from tests.support.two_ehrs import DIAGNOSIS, in_region

pytestmark = pytest.mark.slow
GAP = "source.identity"


async def send_visit(north, mrn, visit, diagnosis, *segments):
    with_account = f"{north.pid(mrn)}{'|' * 11}K{visit}"
    stay = f"PV1|1|I{'|' * 17}V{visit}"
    assert await north.send("A01", with_account, stay, f"DG1|1||^{diagnosis}|||F", *segments) == "AA"


async def misfile(north, *segments):
    north.start(source=EhrSettings(mllp_store=("ADT",)))
    north.put_patient("101", "Ada Berg")
    north.put_patient("102", "Eva Lang", "1971-05-06")
    await send_visit(north, "101", 2, "Appendicitis", *segments)
    await send_visit(north, "101", 1, "Gout")
    await send_visit(north, "102", 3, "Asthma")


async def both_charts(north):
    await north.node.conversions.step()
    return [await north.see(mrn, DIAGNOSIS) for mrn in ("101", "102")]


@pytest.mark.parametrize(("event", "moved"), [("A45", "MRG|101||||V9\rMRG|101||||V2"), ("A44", "MRG|101||K2")])
@in_region
async def test_a_moved_visit_is_withheld_at_once_and_leaves_the_chart_when_the_desk_confirms(north, event, moved):
    await misfile(north)
    assert await both_charts(north) == [["Appendicitis", "Gout"], ["Asthma"]]

    assert await north.send(event, north.pid("102"), moved) == "AA"
    assert await both_charts(north) == [["Gout", GAP], ["Asthma", GAP]]
    (task,) = await north.tasks()
    await north.decide("moved_visit", "done")

    assert await both_charts(north) == [["Gout"], ["Asthma", GAP]]
    assert [each["records"] for each in await north.tasks()] == [[task["unassigned"][0]["record"]]]
    await send_visit(north, "102", 2, "Appendicitis")
    await north.decide("account", "done")
    assert await both_charts(north) == [["Gout"], ["Appendicitis", "Asthma"]]


@pytest.mark.parametrize("undone_by", ["the desk", "the EHR"])
@in_region
async def test_a_wrong_move_loses_nothing(north, undone_by):
    await misfile(north)
    await north.send("A45", north.pid("102"), "MRG|101||||V2")

    if undone_by == "the desk":
        await north.decide("moved_visit", "staying")
    else:
        await north.send("A45", north.pid("101"), "MRG|102||||V2")
        await north.decide("account", "done")
        await north.decide("account", "done")

    assert (await both_charts(north), await north.tasks()) == ([["Appendicitis", "Gout"], ["Asthma"]], [])
    await send_visit(north, "101", 2, "Peritonitis")
    assert "Peritonitis" in (await both_charts(north))[0]
    assert await north.tasks() == []


@pytest.mark.parametrize(("event", "moved"), [("A45", "MRG|101||||V2"), ("A44", "MRG|101||K2")])
@in_region
async def test_later_messages_of_a_moved_visit_under_the_old_mrn_are_withheld_too(north, event, moved):
    await misfile(north)
    await north.send(event, north.pid("102"), moved)

    for diagnosis in ("Peritonitis", "Sepsis"):  # Before the desk's first decision, and after it.
        await north.send("A08", north.pid("101"), f"PV1|1|I{'|' * 17}V2", f"DG1|1||^{diagnosis}|||F")
        assert await both_charts(north) == [["Gout", GAP], ["Asthma", GAP]]
        await north.decide("moved_visit", "done")
        await north.decide("account", "done")
        north.start(source=EhrSettings(mllp_store=("ADT",)))

    await send_visit(north, "101", 4, "Migraine")
    await send_visit(north, "102", 2, "Sepsis")
    assert await both_charts(north) == [["Gout", "Migraine"], ["Asthma", "Sepsis"]]


@in_region
async def test_a_later_message_of_a_moved_visit_is_not_readable_before_the_desk_has_its_task(north):
    await misfile(north)
    await north.send("A45", north.pid("102"), "MRG|101||||V2")
    await both_charts(north)
    gateway = await north.gateway()
    withhold = MovedVisits.withhold_later_message
    responses = []

    async def read_first(visits, move, chart, record):
        responses.append(await gateway.send("ito", "GET", f"/Binary/{record}"))
        await withhold(visits, move, chart, record)
        responses.append(await gateway.send("ito", "GET", f"/Binary/{record}"))

    with patch.object(MovedVisits, "withhold_later_message", read_first):
        await north.send("A08", north.pid("101"), f"PV1|1|I{'|' * 17}V2", "DG1|1||^Sepsis|||F")

    assert [response.status_code for response in responses] == [403, 403]
    await north.decide("moved_visit", "staying")
    assert "Sepsis" in (await both_charts(north))[0]


@in_region
async def test_an_allergy_that_leaves_with_a_visit_is_a_gap_until_it_is_sent_again(north):
    await misfile(north, "AL1|1|DA|^Penicillin")
    await both_charts(north)
    await north.send("A45", north.pid("102"), "MRG|101||||V2")
    await north.decide("moved_visit", "done")
    await both_charts(north)
    assert await north.see("101") == [GAP]

    await north.send("A31", north.pid("101"), "AL1|1|DA|^Penicillin")
    await north.decide("account", "done")

    await both_charts(north)
    assert await north.see("101") == ["Penicillin"]
