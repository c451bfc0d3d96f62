"""A chart's banner has the name and the MRN that the EHR uses now."""

import pytest

from caretrace.keys.did import encode_did
from node.hospital.people.mrn_index import ChangeAttribution
from node.settings.config import EhrSettings
from tests.support.two_ehrs import ELI, in_region

FEED_ONLY = EhrSettings(mllp="127.0.0.1:2575")


async def banner(south, chart):
    await south.region.settle()
    details = south.node.patient_details
    named, _ = await details.names_of([chart], ELI.key)
    (shown,) = await details.with_details(named, ELI.key)
    assert shown.did == chart
    return shown.name, shown.birth_date, shown.number.partition("|")[2]


@pytest.mark.parametrize(
    ("messages", "mrn"),
    [
        (["A47 1 2"], "2"),
        (["A47 1 2", "A47 2 3", "A47 1 2"], "3"),
        (["A47 1 2", "A47 2 1"], "1"),
        (["A47 1 2", "A47 2 3", "A47 3 2"], "2"),
        (["A40 1 2"], "2"),
        (["A40 2 1"], "1"),
    ],
)
@in_region
async def test_banner_card_and_search_show_the_mrn_that_has_replaced_the_others(south, messages, mrn):
    south.start(source=FEED_ONLY)
    await south.admit("1", "Ada Berg")
    chart = south.chart("1")

    for event, old, new in map(str.split, messages):
        south.put_patient(new, "Ada Berg")
        assert await south.send(event, south.pid(new), f"MRG|{old}") == "AA"

    assert await banner(south, chart) == ("Ada Berg", "1960-01-02", mrn)
    card = await south.desk(f"/v1/patient-files?patient={encode_did(chart)}")
    (found,) = (await south.desk("/v1/patient-names/find", name="Ada Berg", birth_date="1960-01-02"))["patients"]
    assert card["number"] == found["number"] == f"{south.system}|{mrn}"
    assert south.node.patient_names.by_did(chart).number == f"{south.system}|1", "the oldest decides identity"


@in_region
async def test_a_placeholder_has_its_patients_name_while_they_are_merged(south):
    south.start(source=FEED_ONLY)
    await south.admit("1", "Ada Berg")
    await south.admit("2", "Trauma Unknown", "1900-01-01")
    placeholder = south.chart("2")

    await south.merge("2", "1")
    assert await banner(south, placeholder) == ("Ada Berg", "1960-01-02", "1")

    await south.unmerge("1", "2")
    assert await banner(south, placeholder) == ("Trauma Unknown", "1900-01-01", "2")


@in_region
async def test_a_placeholder_tells_another_hospital_no_name_that_its_patients_chart_withholds(north, south):
    south.start(discovery_partners=("north",))
    await north.admit("1", "Ada Berg", national="X123")
    await north.admit("2", "Trauma Unknown", "1900-01-01")
    await north.merge("2", "1")
    await south.admit("901", "Ada Berg", national="X123")
    assert await banner(south, north.chart("2")) == ("Ada Berg", "1960-01-02", "1")

    await north.node.chart_holds.freeze(north.chart("1"), ChangeAttribution(0, "desk", "claim in doubt"))

    await south.region.settle()
    named, _ = await south.node.patient_details.names_of([north.chart("2")], ELI.key)
    assert not named, "a freeze closes the merged chart too"
