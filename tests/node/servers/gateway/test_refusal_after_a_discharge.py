"""A physician who is refused after a discharge learns why, unless the patient wants that unknown."""

from datetime import date

from caretrace.protocol.consent import Exclude, Provision
from tests.support.two_ehrs import ALLERGY, in_region


async def refusal(site, mrn):
    await site.region.settle()
    query = {"patient.identifier": f"{site.system}|{mrn}"}
    response = await (await site.gateway()).send("ito", "GET", f"/{ALLERGY}", params=query)
    assert response.status_code == 403
    return response.text


@in_region
async def test_the_refusal_has_the_day_and_a_remedy_except_after_a_protection_or_an_exclusion(north):
    chain = north.region.chain
    eva = await north.register_with_key("3", "Eva Lind")
    for mrn, name in (("1", "Ada Berg"), ("2", "Ida Alt"), ("3", "Eva Lind")):
        await north.admit(mrn, name)
        await north.report("A03", mrn)
    day = date.fromtimestamp(chain.time_s)  # noqa: DTZ012 - the hospital has this machine's zone.
    await north.send("A08", north.pid("2"), f"PD1{'|' * 12}Y")
    chain.do("consent.exclude", Exclude(Provision(effect="deny", members=("north",)), False), [eva], "north")

    told, *others = [await refusal(north, mrn) for mrn in "123"]

    assert f"last visit here ended on {day}" in told
    assert "follow-up visit" in told
    assert [("visit" in each, "has not let you read this" in each) for each in others] == [(False, True)] * 2
