"""A patient is registered under somebody else's MRN, and the EHR corrects that. Each then has a chart of their own."""

import pytest

from node.settings.config import EhrSettings
from tests.support.two_ehrs import in_region

FEED_ONLY = EhrSettings(mllp="127.0.0.1:2575", mllp_store=("ADT", "ORU"))
MIA = "Mia Holt", "1985-01-01"
KARL = "Karl Ibsen", "1940-01-01"


async def admit(site, mrn, person, allergy):
    site.put_patient(mrn, *person)
    visit = f"PV1|1|I{'|' * 17}{person[0]}"
    return await site.send("A01", site.pid(mrn), visit, f"AL1|1|DA|^{allergy}")


async def renumber(site, old, new, person):
    site.put_patient(new, *person)
    assert await site.send("A47", site.pid(new), f"MRG|{old}") == "AA"


async def see(site, mrn):
    await site.region.settle()
    await site.node.conversions.step()
    return await site.see(mrn)


def shown(site, mrn):
    names = site.node.patient_names
    patient = names.by_did(site.chart(mrn))
    return patient.person.name, names.shown_mrn(patient).partition("|")[2]


@pytest.mark.parametrize("mistyped", [["1"], ["3", "1"]])
@in_region
async def test_the_owner_of_a_replaced_mrn_gets_a_chart_and_the_other_patient_keeps_hers(south, mistyped):
    south.start(source=FEED_ONLY)
    await admit(south, mistyped[0], MIA, "Latex")
    for old, new in zip(mistyped, [*mistyped[1:], "2"], strict=True):
        await renumber(south, old, new, MIA)
    hers = south.chart("2")
    await admit(south, "1", KARL, "Iodine")

    await south.decide("overlay", "different")

    assert await south.tasks() == []
    assert (await see(south, "1"), await see(south, "2")) == (["Iodine"], ["Latex"])
    assert south.chart("2") == hers
    assert [shown(south, each) for each in "12"] == [("Karl Ibsen", "1"), ("Mia Holt", "2")]

    await south.report("A03", "1", visit="Karl Ibsen")
    assert (await see(south, "1"), await see(south, "2")) == (403, ["Latex"])


@in_region
async def test_a_death_under_the_replaced_mrn_stays_with_its_patient(south):
    south.start(source=FEED_ONLY)
    await admit(south, "1", MIA, "Latex")
    assert await south.send("A08", f"{south.pid('1')}{'|' * 23}Y") == "AA"
    await renumber(south, "1", "2", MIA)
    await admit(south, "1", KARL, "Iodine")

    await south.decide("overlay", "different")

    assert [south.node.patient_names.by_did(south.chart(each)).person.has_died for each in "12"] == [False, True]


@pytest.mark.parametrize("order", ["12", "21"])
@in_region
async def test_a_patient_who_is_renumbered_away_from_a_known_mrn_does_not_get_its_owners_chart(south, order):
    south.start(source=FEED_ONLY)
    await admit(south, "1", KARL, "Iodine")
    his = south.chart("1")
    south.put_patient("1", *MIA)
    await south.send("A08", south.pid("1"))
    await renumber(south, "1", "2", MIA)

    for mrn in order:
        (task,) = (each for each in await south.tasks() if each["first"]["number"].endswith(f"|{mrn}"))
        await south.desk("/v1/patient-files/worklist", task=task["task"], decision="different")
    await admit(south, "2", MIA, "Latex")

    assert south.chart("1") == his
    assert (await see(south, "1"), await see(south, "2")) == (["Iodine"], ["Latex"])
    assert [shown(south, each) for each in "12"] == [("Karl Ibsen", "1"), ("Mia Holt", "2")]


@pytest.mark.parametrize("before", [("Trauma Unknown", "1900-01-01"), ("Mia Berg", MIA[1]), (MIA[0], "1985-01-02")])
@in_region
async def test_a_renumbering_that_also_corrects_the_patients_details_needs_no_desk(south, before):
    south.start(source=FEED_ONLY)
    await admit(south, "1", before, "Latex")

    await renumber(south, "1", "2", MIA)

    assert (await south.tasks(), await see(south, "2")) == ([], ["Latex"])


@in_region
async def test_a_renumbered_patient_with_another_name_keeps_her_chart_once_the_desk_confirms_her(south):
    south.start(source=FEED_ONLY)
    await admit(south, "1", ("Wilhelmina Holt", MIA[1]), "Latex")
    await renumber(south, "1", "2", MIA)

    await south.decide("overlay", "same")

    assert (await see(south, "2"), shown(south, "1")) == (["Latex"], ("Mia Holt", "2"))
