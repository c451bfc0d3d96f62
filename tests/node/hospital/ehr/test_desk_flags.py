"""The registration desk sees what the ADT feed says of a death, a protection and a merge."""

from node.settings.config import EhrSettings
from tests.support.two_ehrs import in_region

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
