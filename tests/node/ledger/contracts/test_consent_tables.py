"""The limits of the checks of consents, care teams and requests (docs/spec/contracts/consents.md)."""

from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from caretrace.protocol.consent import (
    CLOSING,
    AnswerRequest,
    AskForConsent,
    ChangeCareTeam,
    EndExclusion,
    Exclude,
    Grant,
    Period,
    Revoke,
)
from caretrace.protocol.study import add_participation_clause
from node.ledger.contracts.consent import (
    PENDING_REQUESTS,
    REQUESTS,
    PendingConsentRequest,
    check_delegate_respects_exclusions,
    check_excludes_no_other_guardian,
    is_chart_closed_by_patient,
)
from node.ledger.contracts.export_list import EXPORTS
from node.ledger.contracts.rule import ContractError
from node.ledger.contracts.signers import FORMER_GUARDIANS
from tests.support.given_state import (
    BEN,
    EVA,
    EXCLUSION,
    GRANT,
    LATER_S,
    NOW_MS,
    NOW_S,
    OTHER,
    PIA,
    REN,
    SAM,
    STUDY,
    TAG,
    TEAM,
    UNCLAIMED,
    care_team,
    code_of,
    delegate,
    deny,
    exclusion,
    execute,
    for_south,
    for_study,
    former_dids,
    given,
    grant,
    named,
    permit,
    recovery,
    since,
    study,
    until,
    version,
)
from tests.support.tables import table


def people(count):
    return tuple(named(f"person {number}") for number in range(count))


@table(
    "criteria, code",
    {
        "it ends now": ({"period": until(NOW_S)}, "ok"),
        "it is over": ({"period": until(NOW_S - 1)}, "consent.period_over"),
        "one second": ({"period": Period(LATER_S, LATER_S)}, "ok"),
        "only a last day": ({"days": until(2020_02_29)}, "ok"),
        "no such first day": ({"days": since(2021_02_29)}, "consent.no_such_day"),
        "no such last day": ({"days": until(2021_02_29)}, "consent.no_such_day"),
        "an unknown care team": ({"care_teams": (TEAM,)}, "team.not_found"),
        "an unknown study": ({"studies": (STUDY,)}, "study.not_found"),
        "64 grantees": ({"practitioners": people(64)}, "ok"),
        "65 grantees": ({"practitioners": people(64), "members": ("south",)}, "consent.too_many_grantees"),
    },
)
def test_grants_and_exclusions_pass_the_same_checks(criteria, code):
    assert code_of(given(), Grant(permit(purposes=("TREAT",), **criteria), None), PIA) == code
    assert code_of(given(), Exclude(deny(**criteria), emergency=False), PIA) == code


@pytest.mark.parametrize(("most", "code"), [(1, "ok"), (64, "ok"), (65, "consent.records_max")])
def test_a_grant_is_for_up_to_64_records(most, code):
    assert code_of(given(), Grant(for_south(), None, records_max=most), PIA) == code


@table(
    "protocol, uses, is_listed",
    {"version 7": (7, None, True), "version 6": (6, None, False), "it counts reads": (7, 1, False)},
)
def test_which_participation_clause_gives_a_place_in_the_export_list(protocol, uses, is_listed):
    state = given(version(protocol), study())

    execute(state, Grant(add_participation_clause(for_study(), STUDY, 1), uses), PIA)

    assert (EXPORTS.get(state, STUDY, PIA) is not None) is is_listed


@table(
    "facts, is_closed",
    {
        "no exclusion": ([], False),
        "everything, also in emergencies": (
            [exclusion(deny(tags=(TAG,)), OTHER), exclusion(CLOSING, emergency=True)],
            True,
        ),
        "everything, but not in emergencies": ([exclusion(CLOSING)], False),
        "one topic, also in emergencies": ([exclusion(deny(tags=(TAG,)), emergency=True)], False),
    },
)
def test_which_exclusion_closes_a_chart(facts, is_closed):
    assert is_chart_closed_by_patient(given(*facts), PIA) is is_closed


@table(
    "transaction, code",
    {
        "a revocation": (Revoke(GRANT), "ok"),
        "an exclusion": (Exclude(deny(), emergency=False), "ok"),
        "somebody leaves a team": (ChangeCareTeam(TEAM, (), (BEN,)), "recovery.under_way"),
        "somebody joins a team": (ChangeCareTeam(TEAM, (EVA,), ()), "recovery.under_way"),
        "the end of an exclusion": (EndExclusion(EXCLUSION), "recovery.under_way"),
        "a grant": (Grant(for_south(), None), "recovery.under_way"),
    },
)
def test_during_a_key_recovery_nobody_gets_more_access(transaction, code):
    state = given(grant(for_south()), exclusion(deny()), care_team(BEN), recovery())

    assert code_of(state, transaction, PIA) == code


def test_a_refusal_names_the_argument_of_its_transaction():
    with pytest.raises(ContractError) as refused:
        execute(given(), EndExclusion(EXCLUSION), PIA)

    assert (refused.value.code, refused.value.field) == ("consent.not_found", "exclusion")


@table(
    "change, code",
    {
        "64 people": (ChangeCareTeam(TEAM, people(63), ()), "ok"),
        "65 people": (ChangeCareTeam(TEAM, people(64), ()), "team.too_large"),
        "an unknown team": (ChangeCareTeam(OTHER, (EVA,), ()), "team.not_found"),
    },
)
def test_the_limits_of_a_care_team(change, code):
    assert code_of(given(care_team(BEN)), change, PIA) == code


# --- Delegates and guardians ------------------------------------------------------------------------------------------

TEAM_EXCLUDED = exclusion(deny(care_teams=(TEAM,)))
BEN_EXCLUDED = exclusion(deny(practitioners=(BEN,)))
BEN_LEAVES = ChangeCareTeam(TEAM, (), (BEN,), PIA)


@table(
    "facts, transaction, is_bound",
    {
        "he leaves an excluded team": ([TEAM_EXCLUDED], BEN_LEAVES, True),
        "he leaves it, and has a former DID": ([TEAM_EXCLUDED, former_dids(BEN, OTHER)], BEN_LEAVES, True),
        "he leaves another team": ([], BEN_LEAVES, False),
        "he takes somebody else out": ([TEAM_EXCLUDED], ChangeCareTeam(TEAM, (), (EVA,), PIA), False),
        "he is not in it": ([TEAM_EXCLUDED, care_team(EVA)], BEN_LEAVES, False),
        "he is excluded, and adds somebody": ([BEN_EXCLUDED], ChangeCareTeam(TEAM, (REN,), (), PIA), True),
        "he names those who are in it": ([BEN_EXCLUDED], ChangeCareTeam(TEAM, (BEN, EVA), (), PIA), False),
        "he makes a new team": ([BEN_EXCLUDED], ChangeCareTeam(None, (REN,), (), PIA), False),
        "he ends his exclusion": ([BEN_EXCLUDED], EndExclusion(EXCLUSION), True),
        # The transaction's other checks refuse these, each with a code of its own.
        "he may not change teams": ([TEAM_EXCLUDED, delegate(BEN, scopes=("read",))], BEN_LEAVES, False),
        "an unknown team": ([], ChangeCareTeam(OTHER, (), (BEN,), PIA), False),
        "an unknown exclusion": ([], EndExclusion(EXCLUSION), False),
        "a grant is no exclusion": ([grant(permit(practitioners=(BEN,)))], EndExclusion(GRANT), False),
    },
)
def test_which_transactions_of_the_delegate_ben_would_get_around_an_exclusion(facts, transaction, is_bound):
    state = given(delegate(BEN), care_team(BEN, EVA), *facts)
    refusal = pytest.raises(ContractError, match=r"consent\.binds_delegate") if is_bound else nullcontext()

    with refusal:
        check_delegate_respects_exclusions(transaction, BEN, state, NOW_S)


def guardian(did, **changes):
    return delegate(did, attested_by=("east", "west"), **changes)


@table(
    "facts, excluded, code",
    {
        "another guardian": ([guardian(SAM), guardian(EVA)], EVA, "guardian.excluded"),
        "one in her last second": ([guardian(SAM), guardian(EVA, until_s=NOW_S)], EVA, "guardian.excluded"),
        "one after that": ([guardian(SAM), guardian(EVA, until_s=NOW_S - 1)], EVA, "ok"),
        "himself": ([guardian(SAM)], SAM, "ok"),
        "he is only a delegate": ([delegate(SAM), guardian(EVA)], EVA, "ok"),
    },
)
def test_a_guardian_excludes_no_other_guardian(facts, excluded, code):
    assert code_of(given(*facts), Exclude(deny(practitioners=(excluded,)), emergency=False, patient=PIA), SAM) == code


def test_a_guardians_exclusion_in_his_own_chart_may_name_anybody():
    state = given(guardian(SAM), guardian(EVA))
    own = Exclude(deny(practitioners=(EVA,)), emergency=False)

    check_excludes_no_other_guardian(own, SAM, state, NOW_S)

    assert code_of(state, own, SAM) == "ok"


FORMER_GUARDIAN = FORMER_GUARDIANS.put(("east", "west"), PIA, SAM)
STAYS = "guardian.rule_stays"


@table(
    "facts, hospital, revoking, ending",
    {
        "a former guardian": ([FORMER_GUARDIAN], "east", "ok", "ok"),
        "under version 5": ([FORMER_GUARDIAN, version(5)], "east", "ok", "ok"),
        "under version 4": ([FORMER_GUARDIAN, version(4)], "east", "identity.unknown", "identity.unknown"),
        "a hospital that has not attested him": ([FORMER_GUARDIAN], "north", STAYS, STAYS),
        "not even for an unclaimed patient": ([FORMER_GUARDIAN, UNCLAIMED], "north", STAYS, STAYS),
        "an unclaimed patient's guardian of old": ([UNCLAIMED], "north", "ok", "ok"),
        "a present guardian": ([guardian(SAM)], "east", STAYS, STAYS),
        "his exclusion names another guardian": ([guardian(SAM), guardian(EVA)], "east", STAYS, "ok"),
        "a former delegate, under version 6": ([version(6)], "north", "ok", STAYS),
        "a former delegate, under version 5": ([version(5)], "north", STAYS, STAYS),
        "a present delegate": ([delegate(SAM)], "north", STAYS, STAYS),
    },
)
def test_which_of_sams_rules_a_hospital_may_end(facts, hospital, revoking, ending):
    sams_grant = grant(permit(practitioners=(EVA,)), delegate=SAM)
    state = given(sams_grant, exclusion(deny(practitioners=(EVA,)), delegate=SAM), *facts)

    assert code_of(state, Revoke(GRANT), payer=hospital) == revoking
    assert code_of(state, EndExclusion(EXCLUSION), payer=hospital) == ending


# --- Requests for a consent -------------------------------------------------------------------------------------------


def asking(until_s=LATER_S):
    return AskForConsent(PIA, "TREAT", (), until_s, ())


def pending(did, ends_ms):
    return PendingConsentRequest(request=OTHER, practitioner=did, member="south", ends_ms=ends_ms)


@table(
    "fact, until_s, code",
    {
        "for a consent that ends now": ({}, NOW_S, "ok"),
        "for one that is over": ({}, NOW_S - 1, "consent.period_over"),
        "in his last request's last moment": (
            PENDING_REQUESTS.put((pending(BEN, NOW_MS),), PIA),
            LATER_S,
            "request.made_before",
        ),
        "after that": (PENDING_REQUESTS.put((pending(BEN, NOW_MS - 1),), PIA), LATER_S, "ok"),
    },
)
def test_when_ben_may_ask(fact, until_s, code):
    assert code_of(given(fact), asking(until_s), BEN) == code


@pytest.mark.parametrize(("ends_ms", "code"), [(NOW_MS, "ok"), (NOW_MS - 1, "request.over")])
def test_a_request_can_be_answered_until_its_last_moment(ends_ms, code):
    state = given()
    request = execute(state, asking(), BEN).events[0].request
    state |= REQUESTS.put(replace(REQUESTS.get(state, request), ends_ms=ends_ms), request)

    assert code_of(state, AnswerRequest(request, None), PIA) == code


def test_an_answer_leaves_the_other_requests_in_the_lists():
    other = pending(BEN, LATER_S * 1000)
    state = given(PENDING_REQUESTS.put((other,), BEN))
    request = execute(state, asking(), BEN).events[0].request

    execute(state, AnswerRequest(request, None), PIA)

    assert PENDING_REQUESTS.get(state, BEN) == (other,)
