"""When a treatment is valid, and which can be declared or ended (docs/spec/contracts/access.md, Treatments)."""

from msgspec.structs import replace

from caretrace.protocol.treatment import DeclareTreatment, EndTreatment
from node.ledger.contracts.entries import load_member
from node.ledger.contracts.treatment import (
    TREATING,
    TREATMENT_GROUND,
    default_treating_status_writes,
    load_treatment_covering_staff,
    load_unexpired_treatment,
    other_treating_members,
)
from tests.support.given_state import (
    LATER_S,
    NOBODY,
    NOW_S,
    PIA,
    TREATMENTS_PERMIT,
    code_of,
    given,
    merged,
    removed,
    treatment,
)
from tests.support.tables import table

LAST_S = NOW_S + 90 * 24 * 3600
MERGED = merged("south", into="east")


@table(
    "facts, is_valid",
    {
        "in its last second": ([treatment(end_s=NOW_S)], True),
        "after that": ([treatment(end_s=NOW_S - 1)], False),
        "from the block of the vote": ([treatment(height=5), TREATMENT_GROUND.put(5)], True),
        "from before the vote": ([treatment(height=5), TREATMENT_GROUND.put(6)], False),
        "treatments permit nothing": ([treatment(), TREATMENT_GROUND.put(None)], False),
        "its member does not treat": ([treatment(), TREATING.put(False, "south")], False),
        "its member was removed": ([treatment(), removed("south")], False),
    },
)
def test_which_treatment_is_valid(facts, is_valid):
    assert (load_unexpired_treatment(given(*facts), PIA, "south", NOW_S) is not None) is is_valid


def easts(height=11):
    return treatment("east", reason="referral", height=height)


@table(
    "facts, reason",
    {
        "their own, from its first second": ([treatment(start_s=NOW_S), easts()], "inpatient"),
        "the successor's, until their own begins": ([treatment(start_s=NOW_S + 1), easts()], "referral"),
        "none from the block of the merger": ([easts(height=10)], None),
    },
)
def test_which_treatment_covers_the_staff_of_a_merged_hospital(facts, reason):
    found = load_treatment_covering_staff(given(MERGED, *facts), PIA, "south", NOW_S)

    assert (found and found.reason) == reason


def declaring(start_s, end_s, chart=PIA):
    return DeclareTreatment(chart, start_s, end_s, "inpatient")


BEGINS_NOW = treatment(start_s=NOW_S)


@table(
    "fact, transaction, code",
    {
        "an unknown patient": ({}, declaring(NOW_S, LATER_S, NOBODY), "identity.not_patient"),
        "for this second": ({}, declaring(NOW_S, NOW_S), "ok"),
        "it is over": ({}, declaring(0, NOW_S - 1), "treatment.period"),
        "for 90 days": ({}, declaring(NOW_S, LAST_S), "ok"),
        "for longer": ({}, declaring(NOW_S, LAST_S + 1), "treatment.too_long"),
        "the same again": (BEGINS_NOW, declaring(NOW_S, LATER_S), "treatment.same"),
        "another end": (BEGINS_NOW, declaring(NOW_S, LAST_S), "ok"),
        "a later one in place of the present": (BEGINS_NOW, declaring(NOW_S + 1, LAST_S), "treatment.under_way"),
        "an end in its last second": (treatment(end_s=NOW_S), EndTreatment(PIA), "ok"),
        "an end after that": (treatment(end_s=NOW_S - 1), EndTreatment(PIA), "treatment.not_found"),
    },
)
def test_what_south_can_declare_or_end(fact, transaction, code):
    assert code_of(given(TREATMENTS_PERMIT, fact), transaction, payer="south") == code


@table("role, treats", {"a validator": ("validator", True), "an observer": ("observer", None)})
def test_without_a_vote_only_a_validator_treats(role, treats):
    state = given(TREATING.put(None, "west"))
    member = replace(load_member(state, "west"), roles=(role,))

    assert TREATING.get(default_treating_status_writes(member, state), "west") is treats


def test_a_member_is_not_among_the_others_that_treat():
    assert other_treating_members(given(TREATING.put(False, "west")), "south") == ("east", "north")
