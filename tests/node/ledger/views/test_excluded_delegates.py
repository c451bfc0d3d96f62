"""What Pia's delegate Sam sees if something is hidden from him (docs/security/privacy.md, Delegates)."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from caretrace.protocol.access import Read, ReadsReceived
from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import ConsentGranted, ExclusionSet
from node.ledger.contracts.entries import CONSENTS
from node.ledger.views.delegates import DelegateViewer, find_delegate_restrictions, is_hidden_by_ledger
from tests.support.given_state import (
    BEN,
    GRANT,
    NOBODY,
    NOW_S,
    OTHER,
    PIA,
    RECORD,
    SAM,
    STUDY,
    TAG,
    delegate,
    deny,
    exclusion,
    for_south,
    for_study,
    former_dids,
    given,
    grant,
    permit,
    record,
    since,
    together,
    until,
)
from tests.support.tables import table

NOTES = ("note",)
HIDING_NOTES = deny(practitioners=(SAM,), categories=NOTES)
EXCLUDED_SAM = together(delegate(SAM), exclusion(HIDING_NOTES))


def sam_in(state):
    return find_delegate_restrictions(state, PIA, SAM, NOW_S)


@table(
    "facts, is_restricted",
    {
        "a delegate whom an exclusion names": ([EXCLUDED_SAM], True),
        "under a former DID": ([delegate(SAM), former_dids(SAM, BEN), exclusion(deny(practitioners=(BEN,)))], True),
        "an exclusion of everybody": ([delegate(SAM), exclusion(deny())], False),
        "a consent that names him": ([delegate(SAM), grant(permit(practitioners=(SAM,)))], False),
        "in the exclusion's last second": (
            [delegate(SAM), exclusion(replace(HIDING_NOTES, period=until(NOW_S)))],
            True,
        ),
        "after that": ([delegate(SAM), exclusion(replace(HIDING_NOTES, period=until(NOW_S - 1)))], False),
        "he is no delegate": ([exclusion(HIDING_NOTES)], False),
    },
)
def test_who_is_restricted(facts, is_restricted):
    assert (sam_in(given(*facts)) is not None) is is_restricted


@table(
    "fact, is_hidden",
    {"another category": (record(OTHER), False), "the hidden category": (record(OTHER, category="note"), True)},
)
def test_which_records_the_ledger_alone_hides_from_him(fact, is_hidden):
    assert is_hidden_by_ledger(given(EXCLUDED_SAM, fact), SAM, OTHER, NOW_S) is is_hidden


LATELY = since(2020_01_01)


@table(
    "fact, shown",
    {
        "a rule without a topic": (grant(for_south(deny(days=LATELY))), for_south(deny(days=LATELY))),
        "labels and records": (grant(for_south(tags=(TAG,), records=(RECORD,))), for_south()),
        "a category that is hidden": (grant(for_south(categories=("imaging", "note"))), for_south()),
        "another category": (grant(for_south(categories=("imaging",))), for_south(categories=("imaging",))),
        "an exception with a label": (grant(for_south(deny(tags=(TAG,)))), for_south()),
        "an exception with a record": (grant(for_south(deny(records=(RECORD,)))), for_south()),
        "an exception with a study": (grant(for_south(deny(studies=(STUDY,)))), for_south()),
        "an exception with the hidden category": (grant(for_south(deny(categories=NOTES))), for_south()),
        "an exception with a label inside": (grant(for_south(deny(permit(), permit(tags=(TAG,))))), for_south()),
        "an exclusion of him": (
            exclusion(deny(permit(), practitioners=(SAM,), days=LATELY), GRANT),
            deny(practitioners=(SAM,)),
        ),
        "an exclusion of another": (
            exclusion(deny(practitioners=(BEN,), days=LATELY), GRANT),
            deny(practitioners=(BEN,), days=LATELY),
        ),
        "a consent for him": (
            grant(permit(practitioners=(SAM,), days=LATELY)),
            permit(practitioners=(SAM,), days=LATELY),
        ),
        "his own rule": (grant(for_south(tags=(TAG,)), delegate=SAM), for_south(tags=(TAG,))),
    },
)
def test_a_rule_is_shown_without_what_could_name_the_topic(fact, shown):
    state = given(EXCLUDED_SAM, fact)

    assert sam_in(state).redacted(CONSENTS.get(state, GRANT)).provision == shown


@table(
    "fact, sees_rule, sees_entry",
    {
        "a rule without a topic": (grant(for_south()), True, True),
        "a rule with a label": (grant(for_south(tags=(TAG,))), True, False),
        "a rule for a study": (grant(for_study()), False, False),
        "his own rule for a study": (grant(for_study(), delegate=SAM), True, False),
    },
)
@pytest.mark.parametrize(
    "event", [ConsentGranted(GRANT, PIA, None), ExclusionSet(GRANT, PIA, None)], ids=["grant", "exclusion"]
)
def test_which_rules_he_sees_and_which_of_their_entries(fact, event, sees_rule, sees_entry):
    state = given(EXCLUDED_SAM, fact)

    assert sam_in(state).sees_rule(state, GRANT) is sees_rule
    assert viewer_in(state).sees_entry(state, outcome_with(event)) is sees_entry


def test_he_sees_no_unknown_rule():
    state = given(EXCLUDED_SAM)

    assert not sam_in(state).sees_rule(state, NOBODY)


def viewer_in(state):
    return DelegateViewer(member="north", delegate=sam_in(state), records=frozenset({RECORD}))


def outcome_with(event, code="ok"):
    return SimpleNamespace(code=code, events=(event,))


@table(
    "fields, code, is_seen",
    {
        "about a record that he sees": ({"record": RECORD, "study": None}, "ok", True),
        "about a hidden record": ({"record": OTHER}, "ok", False),
        "a study's read": ({"record": RECORD, "study": STUDY}, "ok", False),
        "a research rule": ({"left": ()}, "ok", False),
        "about the patient": ({"patient": PIA}, "ok", True),
        "a refused emergency": ({"patient": PIA}, "emergency.role", True),
        "a refused rule": ({}, "consent.too_many", False),
    },
)
def test_which_other_entries_of_the_trail_he_sees(fields, code, is_seen):
    state = given(EXCLUDED_SAM)

    assert viewer_in(state).sees_entry(state, outcome_with(SimpleNamespace(**fields), code)) is is_seen


@table("records, is_seen", {"all are visible": ((RECORD, RECORD), True), "one is hidden": ((RECORD, OTHER), False)})
def test_he_sees_a_transaction_about_several_records_whole_only_if_he_sees_each(records, is_seen):
    state = given(EXCLUDED_SAM)
    event = ReadsReceived(PIA, BEN, "south", tuple(Read(OTHER, each) for each in records))
    outcome = Outcome("transaction", OTHER, "ok", (event,))

    assert viewer_in(state).sees_outcome(SimpleNamespace(state=state), 1, 0, outcome) is is_seen
