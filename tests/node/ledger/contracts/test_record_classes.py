"""On random charts and consents, deciding once for each class gives each record the decision that it gets alone."""

from collections import Counter
from functools import partial
from random import Random
from typing import Any

from caretrace.protocol.access import DiscloseRecords, RequestReads
from caretrace.protocol.consent import Exclude, Grant, Period, Provision
from caretrace.protocol.people import Delegate, EndDelegation
from caretrace.protocol.record import AmendRecord, Kinds, RegisterRecord, RequestErasure
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.entries import ACCESSES, RECORDS
from node.ledger.contracts.policy import RecordFacts
from node.ledger.contracts.record_classes import AccessDecisionCache
from node.ledger.contracts.record_state import KINDS
from node.ledger.contracts.rule import ContractError, StateOverlay
from node.ledger.views.access import predict_access_decision
from tests.support.provisions import CATEGORIES, TAGS, provision
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story

SEEDS = range(60)
DAYS = (2019_06_15, 2020_06_14, 2020_06_15, 2020_06_16, 2021_06_15)
FOR_SOUTH = {"members": ("south",), "purposes": ("TREAT",)}
OTTO = Actor("otto")


class RandomChart(Story):
    """Pia has records, one corrected and one erased, and random rules, some by her delegate or about him."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.chance = chance = Random(seed)
        days = chance.choices(DAYS, k=24)
        calls = [RegisterRecord(self.pia.key, *self._kind(day), b"c" * 32, b"pointer") for day in days]
        outcomes = self.order(*(self.sign("record.register", each, [service("north")]) for each in calls))
        self.records = [derived_id(each.id) for each in outcomes]
        self.known = dict(zip(self.records, map(self._facts, calls, days), strict=True))
        correction = AmendRecord(self.records[5], *self._kind(DAYS[0]), b"d" * 32, b"pointer")
        corrected = derived_id(self.do("record.amend", correction, [service("north")]).id)
        self.known[corrected] = self._facts(correction, DAYS[0])
        self.require("record.request_erasure", RequestErasure(self.records[9]), self.pia)
        self.register(OTTO)
        self.require("identity.delegate", Delegate(OTTO.key, ("read", "consent"), self.time_s + DAY_S), self.pia)
        for who in chance.sample([{"members": ("south",)}, {"practitioners": (OTTO.key,)}], chance.randrange(3)):
            self.require("consent.exclude", Exclude(self._rule("deny", **who), emergency=False), self.pia)
        for signer in chance.choices((self.pia, OTTO), k=chance.randint(1, 2)):
            narrowed = provision(**FOR_SOUTH, provisions=(self._rule("deny"),))
            root = chance.choice((provision(**FOR_SOUTH), narrowed, self._rule("permit", **FOR_SOUTH)))
            uses = chance.choice((5, *[None] * 7))
            patient = self.pia.key if signer is OTTO else None
            self.require("consent.grant", Grant(root, uses, patient=patient), signer)
        if chance.random() < 0.3:
            self.require("identity.end_delegation", EndDelegation(self.pia.key, OTTO.key), self.pia)

    def require(self, method: str, arguments: Any, signer: Actor) -> None:
        outcome = self.do(method, arguments, [signer])
        assert outcome.code == "ok", outcome

    def _kind(self, day: int) -> tuple[str, tuple[bytes, ...], int]:
        return self.chance.choice(CATEGORIES), self.chance.choice(((), (), (), TAGS[:1])), day // 10_000

    def _facts(self, call: RegisterRecord, day: int) -> RecordFacts:
        categories = CATEGORIES if self.chance.random() < 0.1 else (call.category,)
        together = (self.chance.choice(self.records),) if self.chance.random() < 0.3 else ()
        labels = (call.tags,) if call.tags else ()
        return RecordFacts(categories=categories, labels=labels, days=(day, day), together=together)

    def _rule(self, effect: str, **who: Any) -> Provision:
        first, last = sorted(self.chance.choices(DAYS, k=2))
        criteria = {
            "categories": (self.chance.choice(CATEGORIES),),
            "tags": TAGS[:1],
            "records": tuple(self.chance.sample(self.records, 4)),
            "days": self.chance.choice((Period(first, last), Period(None, last), Period(first, None))),
        }
        return provision(effect, **who, **dict(self.chance.sample([*criteria.items()], self.chance.choice((1, 1, 2)))))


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
