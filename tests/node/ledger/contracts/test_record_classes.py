"""On random charts and consents, a disclosure decides by classes as a request does about each record alone."""

from caretrace.protocol.access import DiscloseRecords, RequestReads
from node.ledger.contracts.entries import ACCESSES
from node.ledger.contracts.rule import ContractError
from tests.support.fixtures.record_classes_fixtures import RandomChart
from tests.support.small_ledger import service

SEEDS = range(60)


def test_a_disclosure_has_the_grounds_refusals_and_counts_of_a_request() -> None:
    for seed in SEEDS:
        chart = RandomChart(seed)
        refused = []
        request = chart.sign("access.request/2", RequestReads(tuple(chart.records), "TREAT"), [chart.ben], "south")
        chart.wait(1)
        disclosed = None
        while chart.records and disclosed is None:
            call = DiscloseRecords(tuple(chart.records), "north", "TREAT")
            try:
                disclosed = chart.apply(chart.sign("access.disclose", call, [chart.ben, service("north")], "south"))
            except ContractError as error:
                refused.append((error.events[0].record, error.code))
                chart.records.remove(error.events[0].record)
        if disclosed is None:
            assert chart.order(request)[0].code != "ok", f"seed {seed}"
            continue

        requested = chart.apply(request)

        decided = requested.events[0]
        grounds = disclosed.events[0].records_with_grounds()
        assert refused == [(each.record, each.code) for each in decided.refused], f"seed {seed}"
        assert [(record, each.consent, each.until_ms) for record, each in grounds] == [
            (each.record, each.consent, each.until_ms) for each in decided.permitted
        ]
        permits = {*map(ACCESSES.key, decided.accesses)}
        assert disclosed.writes == {key: value for key, value in requested.writes.items() if key not in permits}
