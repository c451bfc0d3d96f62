"""The searches of a matched chart share their lookups, and none gets an outdated result."""

from itertools import count
from unittest.mock import Mock, patch

import pytest

from node.hospital.member.shared_lookups import SharedLookups
from node.hospital.people.linked_charts import ChartRelationStore
from testnet.pilot_bench.ward import CHART_TYPES
from tests.support.two_ehrs import in_region


@pytest.mark.slow
@in_region
async def test_a_charts_four_searches_share_their_lookups(north, south):
    south.start(discovery_partners=("north",))
    await north.admit("101", "Ada Berg", national="X123", allergy="Penicillin")
    await south.admit("901", "Ada Berg", national="X123")
    assert await south.see("901") == ["Penicillin"]
    gateway = await south.gateway()
    query = {"patient.identifier": f"{south.system}|901"}
    read = ChartRelationStore._read_relations

    with (
        patch("node.hospital.member.shared_lookups._Moment", lambda writes, height, _time_s: (writes, height)),
        patch.object(ChartRelationStore, "_read_relations", autospec=True, side_effect=read) as lookup,
    ):
        for kind in CHART_TYPES:
            assert (await gateway.send("ito", "GET", f"/{kind}", params=query)).is_success

    assert lookup.call_count <= 115  # Without sharing, they need about 150.


async def test_a_result_ends_with_a_write_a_block_or_the_second_even_during_its_lookup():
    context = Mock(**{"ledger.head.height": 1, "wall_ms.return_value": 0})
    store = Mock(writes=0)
    lookups = SharedLookups(context, store)
    calls = count(1)

    def overtaken_by_write():
        store.writes += 1
        return next(calls)

    assert [await lookups.get(next, calls) for _ in range(2)] == [1, 1]
    store.writes += 1
    assert await lookups.get(next, calls) == 2
    context.ledger.head.height += 1
    assert await lookups.get(next, calls) == 3
    context.wall_ms.return_value += 1000
    assert await lookups.get(next, calls) == 4
    assert [await lookups.get(overtaken_by_write) for _ in range(2)] == [5, 6]
