import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import Provision
from node.ledger.contracts.entries import ConsentEntry
from node.ledger.contracts.policy import PolicyRequest, evaluate_consents, explain_decision
from tests.support.fixtures.policy_laws_fixtures import entries, requests
from tests.support.policy_model import model_permits
from tests.support.policy_queries import CONSENT, OTHER, consent
from tests.support.provisions import (
    provisions,
)


def has_reversed_days(provision: Provision) -> bool:
    """The ledger refuses such a consent, so the policy never decides by one."""
    days = provision.days
    is_reversed = days.start is not None and days.end is not None and days.start > days.end
    return is_reversed or any(map(has_reversed_days, provision.provisions))


@pytest.mark.slow
@settings(max_examples=250)
@given(st.lists(entries, max_size=4), requests, st.integers(0, 15))
def test_the_policy_decides_as_the_plain_model_does(
    consents: list[ConsentEntry], request: PolicyRequest, spent_bits: int
) -> None:
    accepted = [each for each in consents if not has_reversed_days(each.provision)]
    named = [(bytes([number]) * 32, entry) for number, entry in enumerate(accepted)]
    spent = tuple(name for number, (name, entry) in enumerate(named) if entry.uses and spent_bits >> number & 1)

    decision = evaluate_consents(named, request, spent)

    assert decision.is_permitted is model_permits(named, request, spent)


@settings(max_examples=50)
@given(st.lists(entries, max_size=4), requests)
def test_every_decision_can_be_explained(consents: list[ConsentEntry], request: PolicyRequest) -> None:
    named = [(bytes([number]) * 32, entry) for number, entry in enumerate(consents)]

    decision = evaluate_consents(named, request)

    words = explain_decision(decision, named, request)
    assert decision.consent is None or typed_id("x", decision.consent)[2:] in words
    assert len(words) > 10


@settings(max_examples=50)
@given(provisions(), requests, provisions())
def test_an_exclusion_never_makes_a_request_permitted(root: Provision, request: PolicyRequest, shut: Provision) -> None:
    before = evaluate_consents([(CONSENT, consent(root))], request)

    after = evaluate_consents([(CONSENT, consent(root)), (OTHER, consent(shut, is_exclusion=True))], request)

    assert before.is_permitted or not after.is_permitted
