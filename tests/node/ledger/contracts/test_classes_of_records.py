"""Which two records of a disclosure share one decision (docs/spec/contracts/decision.md, Classes of records)."""

from caretrace.protocol.erasure_certificate import Holder
from caretrace.protocol.record import Kinds
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_classes import AccessDecisionCache
from node.ledger.contracts.record_state import KINDS, new_version_writes
from tests.support.given_state import (
    BEN,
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
    until,
)
from tests.support.tables import table

OLD = named("old version")
LATELY = since(2020_06_01)
OF_RECORD = {"records": (RECORD,)}


def is_shared(facts, reader=BEN):
    """Tell whether ``OTHER`` gets the decision about ``RECORD``. They are alike, unless the facts say otherwise."""
    state = given(record(OTHER), *facts)
    cache = AccessDecisionCache(state, reader, PIA, NOW_S)
    cache.decide(RECORD, RECORDS.get(state, RECORD), lambda: True)
    return cache.decide(OTHER, RECORDS.get(state, OTHER), lambda: False)


def kinds(name, *categories):
    return KINDS.put(Kinds(categories, (), 2020, 2020), name)


@table(
    "facts, shares",
    {
        "alike": ([grant(for_south())], True),
        "another category": ([record(OTHER, category="note")], False),
        "another second category": ([kinds(RECORD, "laboratory", "note"), kinds(OTHER, "laboratory")], False),
        "another patient's": ([record(OTHER, patient=SAM)], False),
        "another year": ([record(OTHER, year=2019)], True),
        "another year, and a rule about days": (
            [record(OTHER, year=2019), grant(for_south(days=LATELY))],
            False,
        ),
        "another year, and a rule that ends": (
            [record(OTHER, year=2019), grant(for_south(days=until(2020_06_01)))],
            False,
        ),
        "one has a copy": ([holders(Holder("north"), Holder("west"))], False),
        "one is a correction": ([new_version_writes((OLD,), RECORD)], False),
        "one has been corrected": ([new_version_writes((RECORD,), OLD)], False),
        "a rule names one": ([grant(for_south(deny(**OF_RECORD)))], False),
        "a rule for others names one": ([grant(permit(members=("east",), **OF_RECORD))], True),
        "one of two consents counts reads": ([grant(for_south()), grant(for_south(), OLD, uses=1)], False),
        "one is hidden from a former delegate who has granted": (
            [exclusion(deny(practitioners=(SAM,), **OF_RECORD)), grant(for_south(), delegate=SAM)],
            True,
        ),
        "an ended consent has excepted one": (
            [TREATMENTS_PERMIT, grant(for_south(deny(**OF_RECORD)), ended_ms=THEN_MS)],
            True,
        ),
    },
)
def test_records_share_a_decision_if_no_rule_can_tell_them_apart(facts, shares):
    assert is_shared(facts) is shares


def test_for_somebody_who_is_no_practitioner_every_record_counts():
    assert not is_shared([], reader=SAM)
