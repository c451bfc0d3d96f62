"""The limits of the checks of studies and research rules, and who takes part (docs/spec/contracts/research.md)."""

from contextlib import nullcontext

import pytest

from caretrace.protocol.members import Appoint
from caretrace.protocol.study import (
    PLAIN_PLAN,
    AmendStudy,
    ApproveStudy,
    CountParticipants,
    EnrolPortion,
    RegisterStudy,
    RequestWithTicket,
    ReturnResults,
    ReturnSealedResults,
    SealedChoice,
    SetResearchRule,
    SetSealedRule,
    StopStudy,
    WithdrawSealed,
    add_participation_clause,
)
from node.ledger.contracts import study as studies
from node.ledger.contracts.entries import STUDIES
from node.ledger.contracts.rule import ContractError
from node.ledger.contracts.study_versions import AMENDMENTS
from tests.support.given_state import (
    BEN,
    EVA,
    HEIGHT,
    LATER_S,
    NOW_MS,
    NOW_S,
    OTHER,
    PIA,
    RECORD,
    REN,
    STUDY,
    THEN_MS,
    admitted,
    code_of,
    deny,
    encrypted_rule,
    exclusion,
    execute,
    for_study,
    given,
    grant,
    joined_by_consent,
    named,
    participant,
    practitioner,
    public_rule,
    record,
    recovery,
    removed,
    since,
    study,
    terms,
    ticket,
    together,
    version,
    withdrawn,
)
from tests.support.research_ledger import rule
from tests.support.tables import table

BOARD = studies.ETHICS_BOARDS.put((EVA,))
DRAFT = study(approved_ms=None)
OVER = study(terms=terms(end_s=NOW_S - 1))
ENDS_NOW = study(terms=terms(end_s=NOW_S))
APPROVAL = ApproveStudy(STUDY, 1, terms().protocol)
CHOICE = SealedChoice(OTHER, b"", (), ())


def open_studies(count, end_s=LATER_S):
    return studies.OPEN_STUDIES.put(tuple(studies.OpenStudy(named(f"study {each}"), end_s) for each in range(count)))


def amending(**changes):
    return AmendStudy(STUDY, terms(**changes), PLAIN_PLAN, asks_again=False)


# --- Studies ----------------------------------------------------------------------------------------------------------


@table(
    "signer, changes, code",
    {
        "for this second": (REN, {"start_s": NOW_S, "end_s": NOW_S}, "ok"),
        "it is over": (REN, {"end_s": NOW_S - 1}, "study.period_over"),
        "it ends before it starts": (REN, {"start_s": LATER_S + 1}, "study.period_reversed"),
        "by a physician": (BEN, {}, "study.not_researcher"),
    },
)
def test_a_registration_and_an_amendment_pass_the_same_checks(signer, changes, code):
    assert code_of(given(), RegisterStudy(None, terms(**changes)), signer) == code
    assert code_of(given(study()), amending(**changes), signer) == code


@table("member, asks_again", {"the same": ("south", False), "another": ("west", True)})
def test_an_amendment_asks_again_if_it_changes_the_leading_member(member, asks_again):
    state = given(study(), practitioner(REN, member, "researcher"))

    execute(state, amending(), REN)

    assert AMENDMENTS.get(state, STUDY).asks_again is asks_again


@table(
    "facts, code",
    {
        "in its last second": ([study(approved_ms=None, terms=terms(end_s=NOW_S))], "ok"),
        "63 others are open": ([DRAFT, open_studies(63)], "ok"),
        "64 others are in their last second": ([DRAFT, open_studies(64, NOW_S)], "study.too_many"),
        "64 others are over": ([DRAFT, open_studies(64, NOW_S - 1)], "ok"),
    },
)
def test_when_a_study_can_be_approved(facts, code):
    assert code_of(given(BOARD, *facts), APPROVAL, EVA) == code


def test_the_approval_of_a_version_leaves_its_amendment_pending():
    state = given(BOARD, DRAFT)
    execute(state, amending(), REN)

    execute(state, APPROVAL, EVA)

    assert (STUDIES.get(state, STUDY).version, AMENDMENTS.get(state, STUDY).pending.version) == (1, 2)


def test_a_stopped_study_gives_up_its_place_among_the_open_ones():
    state = given(study())

    execute(state, StopStudy(STUDY), REN)

    assert studies.OPEN_STUDIES.get(state) == ()


ENROLLING = together(
    public_rule(),
    studies.RESEARCH_RULE_PAGES.put((PIA,), 0),
    studies.ENROLLING.put(
        studies.PendingEnrolments(height=1, portions=0, work=(studies.EnrolmentCursor(STUDY, 0, 2),))
    ),
)


@table(
    "facts, joins, goes_on",
    {
        "in the study's last second": ([ENDS_NOW], True, True),
        "after that": ([OVER], False, False),
        "she takes part already": ([study(), participant()], False, True),
    },
)
def test_whether_a_portion_enrols_pia_and_has_a_next_one(facts, joins, goes_on):
    state = given(ENROLLING, *facts)

    enrolled = execute(state, EnrolPortion(STUDY, 0)).events[0]

    assert (bool(enrolled.participants), bool(studies.ENROLLING.get(state).work)) == (joins, goes_on)


def counted(of_version=1):
    return studies.COUNTS.put(
        (studies.ParticipantCount(member="north", version=of_version, height=50, count=1),), STUDY
    )


IMPOSSIBLE = "study.count_impossible"


@table(
    "fact, of_version, height, count, code",
    {
        "all its encrypted rules": ({}, 1, HEIGHT - 1, 3, "ok"),
        "more than that": ({}, 1, 50, 4, IMPOSSIBLE),
        "at this block": ({}, 1, HEIGHT, 3, IMPOSSIBLE),
        "after its last count": (counted(), 1, 51, 3, "ok"),
        "at its last count": (counted(), 1, 50, 3, IMPOSSIBLE),
        "its last count was for another version": (together(study(version=2), counted()), 2, 50, 3, "ok"),
        "another version": ({}, 2, 50, 3, "study.other_version"),
        "the study is over": (OVER, 1, 50, 3, "study.not_open"),
    },
)
def test_what_north_can_count(fact, of_version, height, count, code):
    state = given(study(), studies.SEALED_RULE_COUNTS.put(studies.EncryptedResearchRuleCount(3, 1), "north"), fact)

    assert code_of(state, CountParticipants(STUDY, of_version, height, count)) == code


def test_only_members_with_encrypted_rules_have_a_count():
    state = given(studies.SEALED_RULE_COUNTS.put(studies.EncryptedResearchRuleCount(3, 1), "north"))

    assert studies.count_encrypted_rules_by_member(state) == {"north": 3}


@table(
    "fact, code",
    {
        "she has left": (withdrawn(), "ok"),
        "she had an admission": (admitted(), "ok"),
        "she withdrew before she joined": (
            participant(version=0, ending="withdrawn", ended_ms=1),
            "study.not_participant",
        ),
    },
)
def test_who_can_get_results(fact, code):
    assert code_of(given(study(), fact), ReturnResults(STUDY, PIA, OTHER, b"pointer"), REN) == code


@pytest.mark.parametrize(("signer", "code"), [(REN, "ok"), (BEN, "study.not_yours")], ids=["its leader", "another"])
def test_only_a_studys_leader_returns_results_without_names(signer, code):
    assert code_of(given(study()), ReturnSealedResults(STUDY, OTHER, (b"pointer",) * 8), signer) == code


# --- Research rules ---------------------------------------------------------------------------------------------------

NO_RULE = SetResearchRule(None)


@table(
    "facts, transaction, code",
    {
        "a rule that ends now": ([], SetResearchRule(rule(until_s=NOW_S)), "ok"),
        "an unknown term": ([], SetResearchRule(rule("DUO:9999999")), "duo.unknown"),
        "an unknown category": ([], SetResearchRule(rule(categories=("dreams",))), "category.unknown"),
        "a public rule during a recovery": ([recovery()], SetResearchRule(rule()), "recovery.under_way"),
        "an encrypted rule during a recovery": ([recovery()], SetSealedRule(CHOICE), "recovery.under_way"),
        "a public rule after an encrypted withdrawal": (
            [encrypted_rule(1)],
            SetResearchRule(rule()),
            "research.sealed",
        ),
        "an encrypted withdrawal without such a rule": ([], WithdrawSealed(CHOICE), "research.no_rule"),
        "the 32nd encrypted withdrawal": ([encrypted_rule(*[1] * 31)], WithdrawSealed(CHOICE), "ok"),
        "the 33rd": ([encrypted_rule(*[1] * 32)], WithdrawSealed(CHOICE), "research.too_many_withdrawals"),
        "the end of a rule that has ended": ([encrypted_rule(ended_ms=THEN_MS)], NO_RULE, "research.no_rule"),
        "no rule, but a consent": ([ENDS_NOW, joined_by_consent()], NO_RULE, "research.withdraw_from_each_study"),
        "the same for a study that is over": ([OVER, joined_by_consent()], NO_RULE, "research.no_rule"),
    },
)
def test_which_choices_pia_can_make(facts, transaction, code):
    assert code_of(given(*facts), transaction, PIA) == code


def test_a_second_public_rule_keeps_the_place_of_the_first():
    state = given()

    execute(state, SetResearchRule(rule()), PIA)
    execute(state, SetResearchRule(rule(until_s=LATER_S)), PIA)

    assert studies.RESEARCH_RULE_PAGES.get(state, 0) == (PIA,)


def test_a_new_rule_joins_no_study_that_is_over():
    assert execute(given(OVER), SetResearchRule(rule()), PIA).events[0].joined == ()


def test_a_new_encrypted_rule_ends_all_admissions_and_keeps_the_withdrawals():
    state = given(encrypted_rule(THEN_MS))

    execute(state, SetSealedRule(CHOICE), PIA)

    entry = studies.SEALED_RULES.get(state, PIA)
    assert (entry.revision, entry.withdrawals) == (2, 1)


@table(
    "fact, permits",
    {
        "none": ({}, False),
        "one that matches": (public_rule(), True),
        "one for notes": (public_rule(categories=("note",)), False),
    },
)
def test_whether_a_public_rule_permits_a_study(fact, permits):
    state = given(OVER, fact)

    assert studies.public_research_rule_permits(state, STUDY, STUDIES.get(state, STUDY), PIA) is permits


# --- Who takes part ---------------------------------------------------------------------------------------------------

CLAUSE = add_participation_clause(for_study(), STUDY, 1)


@table(
    "facts, takes_part",
    {
        "in the grant's first second": ([joined_by_consent(root=for_study(period=since(NOW_S)))], True),
        "before that": ([joined_by_consent(root=for_study(period=since(NOW_S + 1)))], False),
        "under protocol version 6": ([joined_by_consent(), version(6)], False),
        "a grant from then, without a place in the export list": ([grant(CLAUSE)], False),
        "she withdrew in the grant's block": ([joined_by_consent(), withdrawn(THEN_MS)], False),
        "she had withdrawn before": ([joined_by_consent(), withdrawn()], True),
        "her rule has stopped matching since": (
            [joined_by_consent(), participant(ending="rule", ended_ms=NOW_MS)],
            True,
        ),
    },
)
def test_when_pia_takes_part_by_a_consent(facts, takes_part):
    state = given(study(), *facts)

    assert bool(studies.participation_consents(state, STUDY, STUDIES.get(state, STUDY), PIA, NOW_S)) is takes_part


def test_an_exclusion_of_a_study_is_no_return_after_a_withdrawal():
    assert not any(studies.grants_since_withdrawal(given(withdrawn(), exclusion(deny(studies=(STUDY,)))), STUDY, PIA))


@table(
    "facts, shown, is_needed, code",
    {
        "her hospital's ticket": ([encrypted_rule()], ticket(), True, "ok"),
        "another hospital's": ([encrypted_rule()], ticket(signer="west"), True, "consent.denied"),
        "her hospital was removed": (
            [encrypted_rule(), removed("north"), record(custodian="west")],
            ticket(),
            True,
            "consent.denied",
        ),
        "no encrypted rule": ([], ticket(), False, "consent.denied"),
        "a withdrawal": ([encrypted_rule(), withdrawn()], ticket(), False, "consent.denied"),
        "a rule from the block of version 2": (
            [study(version=2, height=5), encrypted_rule(height=5)],
            ticket(2),
            False,
            "consent.denied",
        ),
        "an admission": ([encrypted_rule(), admitted()], ticket(signer="west"), False, "ok"),
        "an admission to the version before": (
            [study(version=2), encrypted_rule(), admitted()],
            ticket(signer="west"),
            True,
            "consent.denied",
        ),
    },
)
def test_whether_a_read_needs_a_ticket_and_which_is_valid(facts, shown, is_needed, code):
    state = given(study(), *facts)

    assert studies.needs_participation_ticket(state, STUDY, STUDIES.get(state, STUDY), PIA) is is_needed
    assert code_of(state, RequestWithTicket(RECORD, STUDY, shown), REN, payer="south") == code


# --- Ethics boards ----------------------------------------------------------------------------------------------------


def boards(count):
    return studies.ETHICS_BOARDS.put(tuple(named(f"board {number}") for number in range(count)))


EVA_REVOKED = practitioner(EVA, "east", revoked_ms=THEN_MS)


@table(
    "facts, office, code",
    {
        "as the 64th": ([boards(63)], "ethics", "ok"),
        "as the 65th": ([boards(64)], "ethics", "office.too_many"),
        "she is revoked": ([EVA_REVOKED], "ethics", "identity.revoked"),
        "her appointment can still be ended": ([EVA_REVOKED, BOARD], None, "ok"),
    },
)
def test_when_eva_can_be_appointed_as_an_ethics_board(facts, office, code):
    with nullcontext() if code == "ok" else pytest.raises(ContractError, match=code):
        studies.check_ethics_board_change(Appoint("east", EVA, office), given(*facts))
