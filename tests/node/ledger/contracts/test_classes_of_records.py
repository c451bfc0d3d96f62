"""Which two records share one decision (docs/spec/contracts/decision.md, Classes of records)."""

from msgspec.structs import replace

from caretrace.protocol.erasure_certificate import Holder
from caretrace.protocol.record import Kinds
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_classes import AccessDecisionCache
from node.ledger.contracts.record_state import KINDS, new_version_writes
from tests.support.given_state import (
    BEN,
    LABORATORY,
    NOBODY,
    NOW_S,
    OTHER,
    PIA,
    RECORD,
    SAM,
    THEN_MS,
    TREATMENTS_PERMIT,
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
)
from tests.support.tables import table

OLD = named("old version")
LATELY = since(2020_06_01)
OF_RECORD = {"records": (RECORD,)}


def is_shared(facts, *, is_holder, known=(None, None), reader=BEN, **more):
    """Tell whether ``OTHER`` gets the decision about ``RECORD``. They are alike, unless the facts say otherwise."""
    state = given(record(OTHER), *facts)
    cache = AccessDecisionCache(state, reader, PIA, NOW_S, is_holder=is_holder)
    cache.decide(RECORD, RECORDS.get(state, RECORD), lambda: True, facts=known[0], **more)
    return cache.decide(OTHER, RECORDS.get(state, OTHER), lambda: False, facts=known[1], **more)


def kinds(name, *categories):
    return KINDS.put(Kinds(categories, (), 2020, 2020), name)


@table(
    "facts, at_ledger, at_holder",
    {
        "alike": ([grant(for_south())], True, True),
        "another category": ([record(OTHER, category="note")], False, False),
        "another second category": ([kinds(RECORD, "laboratory", "note"), kinds(OTHER, "laboratory")], False, False),
        "another patient's": ([record(OTHER, patient=SAM)], False, False),
        "another year": ([record(OTHER, year=2019)], True, True),
        "another year, and a rule about days": (
            [record(OTHER, year=2019), grant(for_south(days=LATELY))],
            False,
            False,
        ),
        "one has a copy": ([holders(Holder("north"), Holder("west"))], False, False),
        "one is a correction": ([new_version_writes((OLD,), RECORD)], False, True),
        "one has been corrected": ([new_version_writes((RECORD,), OLD)], False, False),
        "a rule names one": ([grant(for_south(deny(**OF_RECORD)))], False, False),
        "a rule for others names one": ([grant(permit(members=("east",), **OF_RECORD))], True, True),
        "one of two consents counts reads": ([grant(for_south()), grant(for_south(), OLD, uses=1)], False, False),
        "one is hidden from a former delegate who has granted": (
            [exclusion(deny(practitioners=(SAM,), **OF_RECORD)), grant(for_south(), delegate=SAM)],
            True,
            False,
        ),
        "an ended consent has excepted one": (
            [TREATMENTS_PERMIT, grant(for_south(deny(**OF_RECORD)), ended_ms=THEN_MS)],
            True,
            False,
        ),
    },
)
def test_records_share_a_decision_if_no_rule_can_tell_them_apart(facts, at_ledger, at_holder):
    assert is_shared(facts, is_holder=False) is at_ledger
    assert is_shared(facts, is_holder=True) is at_holder


IN_MAY = replace(LABORATORY, days=(2020_05_31, 2020_05_31))
PARTS = (replace(LABORATORY, together=(OLD,)), replace(LABORATORY, together=(NOBODY,)))


@table(
    "facts, known, shares",
    {
        "other days": ([], (LABORATORY, IN_MAY), True),
        "days that a rule separates": ([grant(for_south(days=LATELY))], (LABORATORY, IN_MAY), False),
        "other wholes": ([], PARTS, True),
        "a whole that a rule names": ([exclusion(deny(records=(OLD,)))], PARTS, False),
        "a whole that her other chart's rule names": ([exclusion(deny(records=(OLD,)), patient=SAM)], PARTS, False),
    },
)
def test_of_a_holders_facts_only_those_count_that_a_rule_tests(facts, known, shares):
    assert is_shared(facts, is_holder=True, known=known, other_charts=(SAM,)) is shares


def test_for_somebody_who_is_no_practitioner_every_record_and_fact_counts():
    assert not is_shared([], is_holder=True, reader=SAM)
    assert AccessDecisionCache(given(), SAM, PIA, NOW_S, is_holder=True).tested_part(IN_MAY, ()) == IN_MAY


def test_a_decision_is_not_kept_if_a_rule_of_any_chart_has_changed_meanwhile():
    state = given(record(OTHER))
    cache = AccessDecisionCache(state, BEN, PIA, NOW_S, is_holder=True)

    def exclude_it():
        state.update(exclusion(deny(**OF_RECORD), patient=SAM)(state))
        return "denied"

    cache.decide(RECORD, RECORDS.get(state, RECORD), exclude_it, other_charts=(SAM,))

    assert cache.decide(OTHER, RECORDS.get(state, OTHER), lambda: "ok", other_charts=(SAM,)) == "ok"
