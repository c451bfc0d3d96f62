"""Disclosures of random charts, for ``call_recorder``: their replay pins the decisions for classes of records."""

import pytest

from caretrace.protocol.record import Kinds, RegisterRecordOfKinds
from caretrace.protocol.transaction import derived_id
from tests.support.fixtures.disclosure_contract_fixtures import disclose
from tests.support.fixtures.record_classes_fixtures import RandomChart
from tests.support.provisions import CATEGORIES
from tests.support.small_ledger import service


@pytest.mark.parametrize("chart_seed", range(30))
def test_a_page_is_disclosed_once_it_lacks_the_refused_records(chart_seed: int) -> None:
    chart = RandomChart(chart_seed)
    for categories, last_year in ((CATEGORIES[:1], 2019), (CATEGORIES[:1], 2021), (CATEGORIES, 2019)):
        kinds = Kinds(categories, (), 2019, last_year)
        call = RegisterRecordOfKinds(patient=chart.pia.key, kinds=kinds, tags=(), commitment=b"c" * 32, pointer=b"p")
        chart.records.append(derived_id(chart.do("record.register/2", call, [service("north")]).id))

    while chart.records and (outcome := disclose(chart, chart.records)).code != "ok":
        chart.records.remove(outcome.events[0].record)
        chart.wait(200)  # This stays below the quota of refusals.

    assert not chart.records or outcome.events[0].records == tuple(chart.records)
