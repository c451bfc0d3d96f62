"""On random charts and consents, deciding once for each class gives each record the decision that it gets alone."""

from collections import Counter
from functools import partial
from typing import Any

from caretrace.protocol.access import DiscloseRecords, RequestReads
from caretrace.protocol.record import Kinds, RequestErasure
from node.ledger.contracts.entries import ACCESSES, RECORDS
from node.ledger.contracts.record_classes import AccessDecisionCache
from node.ledger.contracts.record_state import KINDS
from node.ledger.contracts.rule import ContractError, StateOverlay
from node.ledger.views.access import predict_access_decision
from tests.support.fixtures.record_classes_fixtures import FOR_SOUTH, RandomChart
from tests.support.provisions import CATEGORIES, provision
from tests.support.small_ledger import service
from tests.support.story import Story

SEEDS = range(60)


class NewestState:
    """Follows the blocks of a story, as the state of a node does."""

    def __init__(self, story: Story) -> None:
        self._story = story

    def get(self, key: bytes) -> bytes | None:
        return self._story.ledger.state.get(key)


def holders_decision(chart: RandomChart, state: StateOverlay, record: bytes, counts: Counter[str]) -> object:
    about = (state, chart.ben.key, record, "TREAT", chart.time_s)
    checked = predict_access_decision(*about, facts=chart.known[record], is_for_patient=True)
    counts[checked.code] += 1
    return checked.code, checked.consent


def test_a_holder_decides_by_class_as_about_each_record_alone() -> None:
    alone = Counter[str]()
    by_class = Counter[str]()
    for seed in SEEDS:
        chart = RandomChart(seed)
        state = StateOverlay(chart.ledger.state)
        for record in chart.records[-3:]:
            state.apply(KINDS.put(Kinds(CATEGORIES, (), 2019, chart.chance.choice((2019, 2021))), record))
        classes = AccessDecisionCache[object](state, chart.ben.key, chart.pia.key, chart.time_s, is_holder=True)
        for record, known in chart.known.items():
            decide = partial(holders_decision, chart, state, record)

            decision = classes.decide(record, RECORDS.get(state, record), partial(decide, by_class), facts=known)

            assert decision == decide(alone), f"seed {seed}"
    assert min(alone[code] - by_class[code] for code in ("ok", "consent.denied")) > 50, "many decisions were shared"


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


def test_a_grant_for_one_record_that_arrives_during_a_request_does_not_open_its_class() -> None:
    story = Story()
    records = (story.record, story.add_record("laboratory"))
    state = NewestState(story)
    classes = AccessDecisionCache[Any](state, story.ben.key, story.pia.key, story.time_s, is_holder=True)
    story.grant(provision(**FOR_SOUTH, records=records[:1]))

    checks = {
        each: partial(predict_access_decision, state, story.ben.key, each, "TREAT", story.time_s) for each in records
    }
    codes = [classes.decide(each, RECORDS.get(state, each), check).code for each, check in checks.items()]

    assert codes == ["ok", "consent.denied"]


def test_an_erasure_during_the_decision_about_a_record_does_not_close_its_class() -> None:
    story = Story()
    records = (story.record, story.add_record("laboratory"))
    story.grant(provision(**FOR_SOUTH))
    state = NewestState(story)
    classes = AccessDecisionCache[str](state, story.ben.key, story.pia.key, story.time_s, is_holder=True)

    def decide(record: bytes) -> str:
        if record == story.record:
            story.do("record.request_erasure", RequestErasure(record), [story.pia])
        return predict_access_decision(state, story.ben.key, record, "TREAT", story.time_s).code

    codes = [classes.decide(each, RECORDS.get(state, each), partial(decide, each)) for each in records]

    assert codes == ["record.erased", "ok"]
