"""Which provision decides, what a holder adds, and how a decision is explained (docs/spec/contracts/decision.md)."""

import pytest
from msgspec.structs import replace

from caretrace.protocol.codes import record_mark, rule_mark
from caretrace.protocol.consent import Period
from caretrace.protocol.treatment import BY_TREATMENT
from node.ledger.contracts.policy import OWN, decide_as_holder, evaluate_consents, explain_decision
from tests.support.given_state import (
    BEN,
    EVA,
    EXCLUSION,
    GRANT,
    LABELLED,
    LABORATORY,
    NOW_S,
    OTHER,
    RECORD,
    REN,
    STUDY,
    TAG,
    deny,
    for_south,
    named,
    permit,
    since,
    until,
)
from tests.support.policy_queries import ask, consent
from tests.support.tables import table

READ = replace(ask(practitioner=BEN, role="south/physician"), records=(RECORD,))
BOTH = pytest.mark.parametrize("request_", [READ, READ.with_facts(LABORATORY)], ids=["version 0", "later versions"])


def granting(root, name=GRANT, **changes):
    return name, consent(root, **changes)


def excluding(root):
    return EXCLUSION, consent(root, is_exclusion=True)


EVERYTHING = granting(permit())
TREATMENT = granting(for_south(), BY_TREATMENT)


@table(
    "root, reason, path",
    {
        "the first of two permits": (deny(permit(), permit()), "granted", (1,)),
        "the first of two denials": (permit(deny(), deny()), "narrowed", (1,)),
        "a deeper permit before a denial": (permit(deny(permit()), deny()), "granted", (1, 1)),
        "a deeper permit after a denial": (permit(deny(), deny(permit())), "granted", (2, 1)),
    },
)
@BOTH
def test_the_deepest_provision_decides_and_then_the_first(request_, root, reason, path):
    decision = evaluate_consents([granting(root)], request_)

    assert (decision.reason, decision.path) == (reason, path)


@BOTH
def test_a_permit_without_an_end_ends_with_its_consent(request_):
    assert evaluate_consents([granting(permit(permit(), period=until(150)))], request_).end_s == 150


def test_of_the_permits_for_a_records_categories_the_deepest_is_named():
    request = READ.with_facts(replace(LABORATORY, categories=("laboratory", "note")))

    assert evaluate_consents([granting(permit(permit(categories=("note",))))], request).path == (1,)


def test_a_request_without_facts_has_its_main_category():
    assert READ.categories == {"laboratory"}


@table(
    "changes, consents, is_permitted",
    {
        "a grant from the block of his move": ({"asleep_until_ms": 1}, [granting(permit(practitioners=(BEN,)))], False),
        "a grant for his new hospital": ({"asleep_until_ms": 1}, [granting(for_south())], True),
        "a grant for somebody else": ({"asleep_until_ms": 1}, [granting(permit(practitioners=(EVA,)))], False),
        "a grant for a former DID": ({"former_dids": (EVA,)}, [granting(permit(practitioners=(EVA,)))], False),
        "a denial of a former DID": ({"former_dids": (EVA,)}, [granting(permit(deny(practitioners=(EVA,))))], False),
        "a denial of a stranger": ({"former_dids": (EVA,)}, [granting(permit(deny(practitioners=(REN,))))], True),
    },
)
@BOTH
def test_denials_follow_a_practitioner_and_grants_do_not(request_, changes, consents, is_permitted):
    assert evaluate_consents(consents, replace(request_, **changes)).is_permitted is is_permitted


def test_a_denial_of_a_former_did_counts_for_each_category_of_a_record():
    request = replace(READ, former_dids=(EVA,)).with_facts(replace(LABORATORY, categories=("laboratory", "note")))
    root = permit(deny(practitioners=(EVA,), categories=("note",)))

    assert evaluate_consents([granting(root)], request).reason == "narrowed"


# --- What holders add -------------------------------------------------------------------------------------------------

FAMILY = b"f" * 8
OTHER_TAG = b"o" * 16
UNDER_TWO_KEYS = replace(LABELLED, marks=(record_mark(FAMILY, 1), record_mark(FAMILY, 2)))
PART = replace(LABORATORY, together=(OTHER,))
NO_LABORATORY_IN_JUNE = deny(days=Period(2020_06_01, 2020_06_30))


def holders_reason(consents, facts, purpose="TREAT", exhausted=()):
    request = replace(READ, purpose=purpose)
    return decide_as_holder(consents, request, facts, evaluate_consents(consents, request, exhausted)).reason


def other_label(*keys):
    return OTHER_TAG, rule_mark(FAMILY, keys)


@table(
    "consents, facts, reason",
    {
        "a denial of its whole": ([granting(permit(deny(records=(OTHER,))))], PART, "narrowed"),
        "a grant for its whole lifts no denial": (
            [granting(permit(deny(records=(OTHER,)))), granting(permit(records=(OTHER,)), OTHER)],
            PART,
            "narrowed",
        ),
        "a denial of a label that it may deserve": (
            [EVERYTHING, excluding(deny(tags=(TAG,)))],
            replace(LABORATORY, suspected=(TAG,)),
            "excluded",
        ),
        "another label, under both its keys": (
            [EVERYTHING, excluding(deny(tags=other_label(1, 2)))],
            UNDER_TWO_KEYS,
            "granted",
        ),
        "another label, under one key only": (
            [EVERYTHING, excluding(deny(tags=other_label(1)))],
            UNDER_TWO_KEYS,
            "excluded",
        ),
        "an exception under one key stays narrow": (
            [EVERYTHING, excluding(deny(permit(tags=other_label(1)), tags=other_label(1)))],
            UNDER_TWO_KEYS,
            "excluded",
        ),
        "a widened denial's exception lifts no other denial": (
            [granting(permit(deny(tags=(TAG,)), deny(permit(), tags=other_label(1))))],
            UNDER_TWO_KEYS,
            "narrowed",
        ),
        "the ledger's grant has limits": ([granting(permit(), uses=1)], LABORATORY, "granted"),
        "another grant has no limits": (
            [granting(permit(NO_LABORATORY_IN_JUNE)), granting(permit(), OTHER)],
            LABORATORY,
            "granted",
        ),
        "another grant has limits": (
            [granting(permit(NO_LABORATORY_IN_JUNE)), granting(permit(), OTHER, uses=1)],
            LABORATORY,
            "narrowed",
        ),
        "a treatment": ([TREATMENT], LABORATORY, "granted"),
        "a treatment beside a grant with limits": ([granting(permit(), uses=1), TREATMENT], LABORATORY, "granted"),
        "a treatment, and a denial in a grant with limits": (
            [granting(permit(NO_LABORATORY_IN_JUNE), uses=1), TREATMENT],
            LABORATORY,
            "narrowed",
        ),
        "a treatment, that denial, and another grant with limits": (
            [granting(permit(NO_LABORATORY_IN_JUNE), uses=1), granting(permit(), OTHER, uses=1), TREATMENT],
            LABORATORY,
            "narrowed",
        ),
    },
)
def test_a_holder_decides_again_by_all_that_it_knows(consents, facts, reason):
    assert holders_reason(consents, facts) == reason


@table(
    "consents, reason",
    {
        "a denial of the purpose above": ([EVERYTHING, excluding(deny(purposes=("HRESCH",)))], "excluded"),
        "a denial of another purpose": ([EVERYTHING, excluding(deny(purposes=("TREAT",)))], "granted"),
        "a grant for the purpose above": ([granting(permit(purposes=("HRESCH",)))], "uncovered"),
    },
)
@pytest.mark.parametrize("facts", [None, LABORATORY], ids=["without facts", "with facts"])
def test_only_denials_cover_the_purposes_below(consents, facts, reason):
    assert holders_reason(consents, facts, "CLINTRCH") == reason


def test_a_holder_never_permits_what_the_ledger_has_refused():
    assert holders_reason([granting(permit(), uses=1)], LABORATORY, exhausted=(GRANT,)) == "spent"


def test_without_facts_or_wider_purposes_a_holder_has_nothing_to_add():
    assert READ.at_holder(None) == []


# --- Explanations -----------------------------------------------------------------------------------------------------


def for_research(count):
    return [granting(permit(purposes=("HRESCH",)), named(f"grant {number}")) for number in range(count)]


@table(
    "consents, ending",
    {
        "no consent": ([], "no active consent applies to this requester"),
        "a revoked one": ([granting(permit(), ended_ms=1)], "no active consent applies to this requester"),
        "an exclusion of others": ([excluding(deny(members=("east",)))], "no active consent applies to this requester"),
        "three consents are all named": (for_research(3), "is for other purposes"),
        "a fourth is counted": (for_research(4), "is for other purposes; and 1 more"),
        "a treatment": ([TREATMENT], "south has declared a treatment, and no exclusion forbids this"),
        "a treatment that has not begun": (
            [granting(for_south(period=since(NOW_S)), BY_TREATMENT)],
            "the treatment is not in force at this time",
        ),
        "one person": ([granting(permit(practitioners=(BEN,)))], "permits it: permit; 1 practitioner"),
        "two studies": ([granting(for_south(studies=(STUDY, OTHER)))], "purpose TREAT; 2 studies"),
        "a first day": ([granting(permit(days=since(2020_01_01)))], "permit; records of 2020-01-01 to ..."),
        "a last day": ([granting(permit(days=until(2020_12_31)))], "permit; records of ... to 2020-12-31"),
    },
)
def test_a_decision_is_explained_to_the_patient(consents, ending):
    assert explain_decision(evaluate_consents(consents, READ), consents, READ).endswith(ending)


def test_the_patients_own_read_is_explained_without_a_consent():
    assert explain_decision(OWN, [], READ) == "patients may always read their own records"
