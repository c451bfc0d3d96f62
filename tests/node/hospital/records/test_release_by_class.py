"""On random charts, rules and restrictions, a record's class gets the decision that the record gets alone."""

from collections import Counter
from functools import partial

from msgspec.structs import replace

from caretrace.protocol.consent import Exclude
from caretrace.protocol.record import Kinds, RegisterRecord
from caretrace.protocol.transaction import derived_id
from node.hospital.people.person import RelatedCharts
from node.hospital.records.release.release_policy import RecordReleasePolicy
from node.ledger.contracts.access_decisions import permit_refusal_code
from node.ledger.contracts.entries import PEOPLE, RECORDS, AccessEntry
from node.ledger.contracts.record_state import KINDS
from node.ledger.contracts.rule import StateOverlay
from node.ledger.views.access import PractitionerChartRights, predict_access_decision
from node.ledger.views.classes import RecordClasses
from node.ledger.views.rendering import walk_consents
from tests.support.fixtures.record_classes_fixtures import OTTO, RandomChart
from tests.support.provisions import CATEGORIES
from tests.support.small_ledger import Actor, service

SEEDS = range(60)
OTHER_CHART = Actor("pia elsewhere")


class HeldChart(RandomChart):
    """She also has another chart with an exclusion, and north knows more about both than the ledger."""

    def __init__(self, seed):
        super().__init__(seed)
        self.register(OTHER_CHART)
        call = RegisterRecord(OTHER_CHART.key, "laboratory", (), 2020, b"e" * 32, b"pointer")
        self.elsewhere = derived_id(self.do("record.register", call, [service("north")]).id)
        denial = self.rule("deny")
        denial = replace(denial, records=(self.elsewhere,)) if denial.records else denial
        self.require("consent.exclude", Exclude(denial, emergency=False), OTHER_CHART)
        self.state = StateOverlay(self.ledger.state)
        for record in self.records[-3:]:
            self.state.apply(KINDS.put(Kinds(CATEGORIES, (), 2019, self.chance.choice((2019, 2021))), record))
        self.grants = [name for name, rule in walk_consents(self.state, self.pia.key) if not rule.is_exclusion]
        other = (OTHER_CHART.key,)
        moved = ((self.records[0], self.elsewhere),)
        related = [{}, {}, {"linked": other}, {"possible": other}, {"linked": other, "moved": moved}]
        self.related = RelatedCharts(**self.chance.choice(related))

    def policy_of(self, record):
        chance = self.chance
        facts = self.known[record]
        its_own = [
            {"facts": replace(facts, doubtful=facts.together)},
            {"through_originals": tuple(chance.sample([*self.known.values()], chance.randint(1, 2)))},
            {"facts": replace(facts, together=(self.elsewhere,))},
            {"closed": "record.misfiled"},
            {"is_for_patient_only": True},
            {"is_sensitive": True},
            {"is_unreadable": True},
            {"allergies": ((self.pia.key, self.known[chance.choice(self.records)]),)},
        ]
        entry = RECORDS.get(self.state, record)
        usual = RecordReleasePolicy(record=record, entry=entry, facts=facts, related_charts=self.related)
        return replace(usual, **chance.choice(its_own)) if chance.random() < 0.4 else usual

    def search(self, policy, state):
        ben = self.ben.key
        rights = PractitionerChartRights(state, ben, PEOPLE.get(state, ben), self.pia.key, self.time_ms)
        return policy.for_search(state, ben, rights, self.time_s)

    def read(self, policy, state):
        permit = AccessEntry(
            record=policy.record,
            requester=self.ben.key,
            signing_key=PEOPLE.get(state, self.ben.key).signing_key,
            member="south",
            purpose="TREAT",
            consent=self.grants[0],
            study=None,
            until_ms=self.time_ms,
            height=1,
            served_height=None,
            received_height=None,
            case=None,
        )
        by_ledger = permit_refusal_code(state, permit, policy.entry, self.time_ms)
        return by_ledger or policy.for_permit(state, permit, self.time_ms)

    def list_as_delegate(self, policy, state):
        return policy.for_delegate(state, OTTO.key, self.time_s)

    def predict(self, policy, state):
        about = (state, self.ben.key, policy.record, "TREAT", self.time_s)
        return predict_access_decision(*about, facts=policy.facts, is_for_patient=True).code.replace("ok", "")


def counting(counts, way, policy, state):
    code = way(policy, state)
    counts[way.__name__, code] += 1
    return code


def test_a_class_is_decided_like_each_of_its_records_alone():
    alone = Counter()
    by_class = Counter()
    decide = partial(counting, by_class)
    for seed in SEEDS:
        chart = HeldChart(seed)
        classes = RecordClasses(chart.state, chart.time_ms)
        ben = chart.ben.key
        ways = {chart.search: ben, chart.read: ben, chart.predict: ben, chart.list_as_delegate: OTTO.key}
        deciders = {way: partial(decide, way) for way in ways}
        for policy in map(chart.policy_of, chart.known):
            for way, reader in ways.items():
                code = classes.decide(reader, deciders[way], policy, classes.state)

                assert code == counting(alone, way, policy, chart.state), f"seed {seed}, {way.__name__}"
    shared = alone - by_class
    for way in ("search", "read", "predict", "list_as_delegate"):
        assert min(shared[way, ""], shared[way, "consent.denied"]) > 10, f"few decisions were shared: {shared}"
