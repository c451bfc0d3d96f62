"""Which records share a decision outside the ledger, and what a decision can read of them."""

from msgspec.structs import replace

from caretrace.protocol.erasure_certificate import Holder
from caretrace.protocol.record import Kinds, RequestErasure
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import KINDS, new_version_writes
from node.ledger.views.access import predict_access_decision
from node.ledger.views.classes import RecordClass, RecordClasses
from tests.support.fixtures.record_classes_fixtures import FOR_SOUTH
from tests.support.given_state import (
    BEN,
    LABORATORY,
    NOBODY,
    NOW_MS,
    OTHER,
    PIA,
    RECORD,
    SAM,
    THEN_MS,
    deny,
    exclusion,
    for_south,
    given,
    grant,
    holders,
    named,
    permit,
    record,
    since,
    until,
)
from tests.support.provisions import provision
from tests.support.story import Story
from tests.support.tables import table

OLD = named("old version")
LATELY = since(2020_06_01)
OF_RECORD = {"records": (RECORD,)}


class InTwoCharts(RecordClass, frozen=True):
    charts = (PIA, SAM)


class WithAFormerId(RecordClass, frozen=True):
    needs_own_id = True


class WithAChartThatTheLedgerLacks(RecordClass, frozen=True):
    charts = (PIA, NOBODY)


def itself(known):
    return known


def classes_of(facts, known=(None, None), reader=BEN, kind=InTwoCharts):
    """Return what a decision gets for ``RECORD`` and for ``OTHER``. They are alike, unless the facts say otherwise."""
    state = given(record(OTHER), *facts)
    classes = RecordClasses(state, NOW_MS)
    return [
        classes.decide(reader, itself, kind(record=name, entry=RECORDS.get(state, name), facts=its))
        for name, its in zip((RECORD, OTHER), known, strict=True)
    ]


def kinds(name, *categories, year=2020):
    return KINDS.put(Kinds(categories, (), year, year), name)


YEARS_APART = [kinds(RECORD, "laboratory"), kinds(OTHER, "laboratory", year=2019)]


@table(
    "facts, shares",
    {
        "alike": ([grant(for_south())], True),
        "another category": ([record(OTHER, category="note")], False),
        "another second category": ([kinds(RECORD, "laboratory", "note"), kinds(OTHER, "laboratory")], False),
        "another label": ([record(OTHER, tags=(bytes(16),))], False),
        "another custodian": ([record(OTHER, custodian="east")], False),
        "another patient's": ([record(OTHER, patient=SAM)], False),
        "another year": ([record(OTHER, year=2019)], True),
        "another year, and a rule about days": ([record(OTHER, year=2019), grant(for_south(days=LATELY))], False),
        "other years": (YEARS_APART, True),
        "other years, and a rule about days": ([*YEARS_APART, grant(for_south(days=LATELY))], False),
        "one has a copy": ([holders(Holder("north"), Holder("west"))], False),
        "one is a correction": ([new_version_writes((OLD,), RECORD)], True),
        "one corrects a named record": ([new_version_writes((OLD,), RECORD), exclusion(deny(records=(OLD,)))], False),
        "one has been corrected": ([new_version_writes((RECORD,), OLD)], False),
        "a rule names one": ([grant(for_south(deny(**OF_RECORD)))], False),
        "an ended rule names one": ([grant(for_south(deny(**OF_RECORD)), ended_ms=THEN_MS)], False),
        "a rule of her other chart names one": ([exclusion(deny(**OF_RECORD), patient=SAM)], False),
        "one of two consents counts reads": ([grant(for_south()), grant(for_south(), OLD, uses=1)], False),
        "a consent for others counts reads": ([grant(permit(members=("east",)), uses=1)], True),
    },
)
def test_records_share_a_decision_if_no_rule_can_tell_them_apart(facts, shares):
    one, other = classes_of(facts)

    assert (one is other) is shares


IN_MAY = replace(LABORATORY, days=(2020_05_31, 2020_05_31))
IN_JUNE = replace(LABORATORY, days=(2020_06_01, 2020_06_01))
UNTIL_JUNE = replace(LABORATORY, days=(2020_05_31, 2020_06_01))
PARTS = (replace(LABORATORY, together=(OLD,)), replace(LABORATORY, together=(NOBODY,)))


@table(
    "facts, known, shares",
    {
        "other days": ([], (IN_MAY, IN_JUNE), True),
        "a rule begins between their days": ([grant(for_south(days=LATELY))], (IN_MAY, IN_JUNE), False),
        "a rule ends between their days": ([grant(for_south(days=until(2020_05_31)))], (IN_MAY, IN_JUNE), False),
        "a rule ends with the later day": ([grant(for_south(days=until(2020_06_01)))], (IN_MAY, IN_JUNE), True),
        "one reaches into a rule's days": ([grant(for_south(days=LATELY))], (IN_MAY, UNTIL_JUNE), False),
        "other wholes": ([], PARTS, True),
        "a whole that a rule names": ([exclusion(deny(records=(OLD,)))], PARTS, False),
        "a whole that her other chart's rule names": ([exclusion(deny(records=(OLD,)), patient=SAM)], PARTS, False),
    },
)
def test_of_a_holders_facts_only_those_count_that_a_rule_tests(facts, known, shares):
    one, other = classes_of(facts, known)

    assert (one is other) is shares


@table(
    "kind, shares",
    {
        "a rule may name an id from before a move": (WithAFormerId, False),
        "the ledger does not have her other chart yet": (WithAChartThatTheLedgerLacks, True),
    },
)
def test_what_a_holder_knows_of_her_other_charts_counts_if_a_rule_can_test_it(kind, shares):
    one, other = classes_of([], kind=kind)

    assert (one is other) is shares


def test_a_decision_gets_neither_the_id_nor_the_content_nor_the_day_of_a_record():
    known, _ = classes_of([], (replace(IN_MAY, together=(OLD,), doubtful=(OLD,)), None), reader=PIA)

    assert known.record not in (RECORD, OTHER)
    assert (known.entry.commitment, known.entry.pointer, known.entry.height, known.entry.year) == (b"", b"", 0, 0)
    assert known.facts == replace(LABORATORY, days=(0, 0))


class NewestState:
    """Follows the blocks of a story, as the state of a node does."""

    def __init__(self, story):
        self._story = story

    def get(self, key):
        return self._story.ledger.state.get(key)


def codes_with(story, records, meanwhile):
    """Decide about records in one request. Something happens when the first has its class, and no decision yet."""
    classes = RecordClasses(NewestState(story), story.time_ms)
    acts = [meanwhile]

    def decide(known):
        while acts:
            acts.pop()()
        return predict_access_decision(classes.state, story.ben.key, known.record, "TREAT", story.time_s + 5).code

    found = [RecordClass(record=each, entry=RECORDS.get(classes.state, each)) for each in records]
    return [classes.decide(story.ben.key, decide, each) for each in found]


def test_a_grant_for_one_record_that_arrives_during_a_decision_opens_only_that_record():
    story = Story()
    records = (story.record, story.add_record("laboratory"))

    codes = codes_with(story, records, lambda: story.grant(provision(**FOR_SOUTH, records=records[:1])))

    assert codes == ["ok", "consent.denied"]


def test_an_erasure_during_the_decision_about_a_record_does_not_close_its_class():
    story = Story()
    records = (story.record, story.add_record("laboratory"))
    story.grant(provision(**FOR_SOUTH))

    def erase():
        story.do("record.request_erasure", RequestErasure(story.record), [story.pia])

    assert codes_with(story, (*records, story.record), erase)[1:] == ["ok", "record.erased"]
