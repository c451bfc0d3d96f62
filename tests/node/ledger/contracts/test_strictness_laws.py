from collections.abc import Sequence
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from node.ledger.contracts.entries import ConsentEntry
from node.ledger.contracts.policy import (
    DAY_MAX,
    UNDATED,
    PolicyRequest,
    RecordFacts,
    decide_emergency,
    evaluate_consents,
)
from tests.support.fixtures.policy_laws_fixtures import entries, requests
from tests.support.provisions import CATEGORIES, TAGS

RANGES = (UNDATED, (2017_01_01, 2017_12_31), (2018_06_14, 2018_06_15), (2019_02_02, 2019_02_02), (2022_06_01, DAY_MAX))
labels = st.lists(st.sampled_from([(TAGS[0],), (TAGS[1],), TAGS]), max_size=3).map(tuple)
knowledge = st.builds(
    RecordFacts,
    categories=st.lists(st.sampled_from(CATEGORIES), min_size=1, max_size=2).map(tuple),
    labels=labels,
    days=st.sampled_from(RANGES),
)
Consents = Sequence[tuple[bytes, ConsentEntry]]
several = st.lists(entries, max_size=4).map(
    lambda entries: [(bytes([number]) * 32, entry) for number, entry in enumerate(entries)]
)


def permits(consents: Consents, request: PolicyRequest, known: RecordFacts) -> bool:
    return evaluate_consents(consents, request.with_facts(known)).is_permitted


@pytest.mark.slow
@settings(max_examples=100)
@given(several, requests, knowledge)
def test_a_strict_decision_is_never_laxer_than_the_ledgers(
    consents: Consents, request: PolicyRequest, known: RecordFacts
) -> None:
    strict = request.with_facts(known)

    assert evaluate_consents(consents, request).is_permitted or not evaluate_consents(consents, strict).is_permitted
    assert decide_emergency(consents, request).is_permitted or not decide_emergency(consents, strict).is_permitted


@pytest.mark.slow
@settings(max_examples=100)
@given(several, requests, knowledge, st.sampled_from(CATEGORIES))
def test_a_further_category_never_makes_a_request_permitted(
    consents: Consents, request: PolicyRequest, known: RecordFacts, category: str
) -> None:
    more = replace(known, categories=(*known.categories, category))

    assert permits(consents, request, known) or not permits(consents, request, more)


@pytest.mark.slow
@settings(max_examples=100)
@given(several, requests, knowledge, st.sampled_from([(TAGS[0],), (TAGS[1],), TAGS]))
def test_a_further_label_never_makes_a_request_permitted(
    consents: Consents, request: PolicyRequest, known: RecordFacts, label: tuple[bytes, ...]
) -> None:
    # A first label may: what is granted by label opens only records that bear one.
    labelled = replace(known, labels=known.labels or ((TAGS[0],),))
    more = replace(labelled, labels=(*labelled.labels, label))

    assert permits(consents, request, labelled) or not permits(consents, request, more)


@pytest.mark.slow
@settings(max_examples=300)
@given(entries, requests, knowledge)
def test_a_consent_decides_as_if_each_category_with_each_label_was_asked_by_itself(
    entry: ConsentEntry, request: PolicyRequest, known: RecordFacts
) -> None:
    consents = [(bytes(32), entry)]
    alone = [
        evaluate_consents(
            consents, request.with_facts(RecordFacts(categories=(category,), labels=(label,), days=known.days))
        )
        for category, label in product(known.categories, known.labels or ((),))
    ]

    together = evaluate_consents(consents, request.with_facts(known))

    assert together.is_permitted is all(decision.is_permitted for decision in alone)
    assert (together.reason == "excluded") is any(decision.reason == "excluded" for decision in alone)
