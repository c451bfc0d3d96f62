"""What a patient hides or erases in her chart is also closed in a chart that her hospital has merged with it."""

import pytest

from caretrace.protocol.consent import Exclude
from caretrace.protocol.record import RequestErasure
from node.hospital.records.store.derivation_table import iter_chart_versions
from tests.support.mock_ehr import entry
from tests.support.provisions import provision
from tests.support.two_ehrs import ALLERGY, DIAGNOSIS, in_region

pytestmark = pytest.mark.slow


async def undo_merge(site):
    await site.unmerge("101", "102")
    while await site.tasks():
        await site.decide("unmerge", "done")


@pytest.mark.parametrize(
    ("act", "kind", "expected"),
    [
        ("hide", DIAGNOSIS, ["Other", "record.in_doubt"]),
        ("hide", ALLERGY, ["Other", "record.in_doubt"]),
        ("erase", DIAGNOSIS, ["Other"]),
        ("erase", ALLERGY, ["Latex", "Other"]),
    ],
)
@in_region
async def test_a_twin_is_closed_while_the_charts_are_merged_but_not_for_an_erased_allergy(south, act, kind, expected):
    names = {DIAGNOSIS: "Gout", ALLERGY: "Latex"}
    chain = south.region.chain
    south.ehr.put(entry(kind, "first", names[kind], of="p101"))
    ada = await south.register_with_key("101", "Ada Berg")
    await south.report("A01", "101")
    assert await south.see("101", kind) == [names[kind]]
    (fact,) = iter_chart_versions(south.node.context.state, ada.key)
    if act == "hide":
        done = chain.do("consent.exclude", Exclude(provision("deny", records=(fact,)), False), [ada], "south")
    else:
        done = chain.do("record.request_erasure", RequestErasure(fact), [ada], "south")
        await south.node.erasures.step()
    assert done.code == "ok"
    south.ehr.put(entry(kind, "second", names[kind], of="p102"))
    south.put_fact("102", "Other", kind)
    await south.admit("102", "Ada Jones")
    before = await south.see("102", kind)

    await south.merge("102", "101")
    merged = await south.see("102", kind)
    await undo_merge(south)

    assert merged == expected
    assert await south.see("102", kind) == before == [names[kind], "Other"]
