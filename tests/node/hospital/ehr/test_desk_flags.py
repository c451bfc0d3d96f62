"""The registration desk sees what the ADT feed says of a death, a protection and a merge."""

import pytest

from caretrace.keys.did import encode_did
from node.settings.config import EhrSettings
from tests.support.two_ehrs import WORKLIST, in_region

FEED_ONLY = EhrSettings(mllp="127.0.0.1:2575")


async def find(site, mrn):
    (found,) = (await site.desk("/v1/patient-names/find", number=mrn))["patients"]
    return found


async def shown(site, mrn, field):
    """A field on which the search and the chart's card agree."""
    found = await find(site, mrn)
    card = await site.desk(f"/v1/patient-files?patient={found['patient']}")
    assert card.get(field) == found.get(field)
    return found.get(field)


async def report_death(site, mrn, stated, at=""):
    assert await site.send("A08", f"{site.pid(mrn)}{'|' * 22}{stated}", at=at) == "AA"


@in_region
async def test_a_protection_is_shown_until_the_ehr_ends_it(north):
    north.start(source=FEED_ONLY)
    await north.admit("1", "Ada Berg")
    flags = []

    for stated in ("Y", "", "N"):
        assert await north.send("A08", north.pid("1"), f"PD1{'|' * 12}{stated}") == "AA"
        flags.append(await shown(north, "1", "protected"))

    assert flags == [True, True, None]


@in_region
async def test_a_merged_placeholder_leads_to_its_patient_and_shares_a_death_and_its_correction(north):
    north.start(source=FEED_ONLY)
    await north.admit("1", "Tom Berg")
    await north.admit("2", "MALE UNKNOWN", born="1900-01-01")
    await report_death(north, "2", "|Y", at="20260301")

    await north.merge("2", "1")
    assert [(await find(north, each)).get("identified_as") for each in "12"] == [None, f"{north.system}|1"]
    assert await shown(north, "1", "death") == ""

    await report_death(north, "1", "|N", at="20260302")
    assert await shown(north, "2", "death") is None

    await north.unmerge("1", "2")
    assert "identified_as" not in await find(north, "2")


@in_region
async def test_a_search_by_name_says_which_of_its_results_are_merged(north):
    async def merges():
        found = await north.desk("/v1/patient-names/find", name="Tom Berg", birth_date="1960-01-02")
        return {each["number"].partition("|")[2]: each.get("merged_with") for each in found["patients"]}

    north.start(source=FEED_ONLY)
    for mrn in "123":
        await north.admit(mrn, "Tom Berg")

    await north.merge("2", "1")
    assert await merges() == {"1": [f"{north.system}|2"], "2": [f"{north.system}|1"], "3": None}

    await north.unmerge("1", "2")
    assert await merges() == dict.fromkeys("123")


@in_region
async def test_neither_a_merge_nor_a_discharge_nor_a_late_update_takes_a_death_back(north):
    north.start(source=FEED_ONLY)
    await north.admit("1", "Tom Berg")
    await report_death(north, "1", "|N", at="20260301")
    await north.admit("2", "MALE UNKNOWN", born="1900-01-01")
    await report_death(north, "2", "20260303|Y", at="20260303")
    alive = f"{north.pid('1')}{'|' * 23}N"

    for event, segment, day in (("A40", "MRG|2", 4), ("A03", "PV1|1|O", 5), ("A08", "PV1|1|O", 2)):
        assert await north.send(event, alive, segment, at=f"2026030{day}") == "AA"
        assert await shown(north, "1", "death") == "2026-03-03", event


async def card_tasks(site, mrn, kind):
    listed = await site.desk(f"{WORKLIST}?patient={encode_did(site.chart(mrn))}")
    return [each for each in listed["tasks"] if each["kind"] == kind]


async def end(site, mrn, task):
    return await site.desk(WORKLIST, patient=encode_did(site.chart(mrn)), task=task["task"], decision="end")


async def opt_out(site, mrn, **more):
    return await site.desk("/v1/patient-files/objections", number=f"{site.system}|{mrn}", by="Carla", **more)


async def protect(site, mrn, stated):
    assert await site.send("A08", site.pid(mrn), f"PD1{'|' * 12}{stated}") == "AA"


@in_region
async def test_the_desk_ends_the_death_of_each_source_until_there_is_a_new_report(north):
    north.put_patient("1", "Tom Berg", deceasedBoolean=True)
    await north.report("A01", "1")
    await report_death(north, "1", "|Y")
    await north.region.settle()
    deaths = []

    for task in await card_tasks(north, "1", "death"):
        await end(north, "1", task)
        await north.report("A08", "1")
        await north.region.settle()
        deaths.append((task["source"], await shown(north, "1", "death")))
    await report_death(north, "1", "|Y")

    assert deaths == [("HL7 EHR", ""), ("FHIR server", None)]
    assert await shown(north, "1", "death") == ""


@pytest.mark.parametrize("kind", ["merged_opt_out", "merged_protection"])
@in_region
async def test_the_desk_names_and_ends_the_restriction_that_stays_under_a_retired_mrn(north, kind):
    await north.admit("1", "Ada Berg", allergy="Latex")
    await north.admit("2", "Ada Berg")
    if kind == "merged_opt_out":
        await opt_out(north, "2")
    else:
        await protect(north, "2", "Y")
    await north.merge("2", "1")
    assert await card_tasks(north, "1", kind) == []

    if kind == "merged_opt_out":
        assert (await opt_out(north, "1", withdraw=True))["still_closed_by"] == [f"{north.system}|2"]
    else:
        await protect(north, "1", "N")
        assert await shown(north, "1", "protected")
    (task,) = await card_tasks(north, "1", kind)
    assert (task["first"]["number"], await north.see("1")) == (f"{north.system}|2", 403)

    await end(north, "1", task)
    assert await north.see("1") == ["Latex"]


@in_region
async def test_the_desk_cannot_end_a_protection_that_the_ehr_has_not_ended(north):
    await north.admit("1", "Ada Berg")
    await north.admit("2", "Ada Berg")
    await north.merge("2", "1")
    await protect(north, "1", "Y")

    (task,) = await card_tasks(north, "2", "merged_protection")

    assert await end(north, "2", task) == "request.invalid"


@in_region
async def test_an_opt_out_its_end_and_the_card_name_the_hospital_that_they_do_not_cover(north, south):
    south.start(discovery_partners=("north",))
    await north.admit("1", "Ada Berg", national="7001")
    await south.admit("9", "Ada Berg", national="7001")
    await north.region.settle()

    card = await north.desk(f"/v1/patient-files?patient={encode_did(north.chart('1'))}")
    responses = [card, await opt_out(north, "1"), await opt_out(north, "1", withdraw=True)]

    assert [each["other_charts_at"] for each in responses] == [["south"]] * 3
