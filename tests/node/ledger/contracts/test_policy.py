from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import Period, Provision
from node.ledger.contracts.policy import PolicyDecision, PolicyRequest, evaluate_consents, explain_decision
from tests.support.policy_queries import CONSENT, NOW, OTHER, ask, consent
from tests.support.provisions import PRACTITIONERS, STUDIES, TAGS, TEAMS, provision


def decide_one(root: Provision, request: PolicyRequest) -> PolicyDecision:
    return evaluate_consents([(CONSENT, consent(root))], request)


def test_without_any_consent_the_answer_is_deny() -> None:
    decision = evaluate_consents([], ask())

    assert not decision.is_permitted
    assert decision.code == "consent.denied"


def test_a_consent_that_names_nobody_speaks_of_everyone() -> None:
    decision = decide_one(provision(purposes=("TREAT",)), ask())

    assert decision.is_permitted
    assert decision.consent == CONSENT


def test_a_role_is_one_within_a_member() -> None:
    root = provision(roles=("north/physician",))

    assert decide_one(root, ask(role="north/physician")).is_permitted
    assert not decide_one(root, ask(role="south/physician")).is_permitted
    assert not decide_one(root, ask(role="north/nurse")).is_permitted


def test_a_period_holds_on_both_of_its_ends_and_not_beyond() -> None:
    root = provision(period=Period(90, 110))

    permitted = [time_s for time_s in range(80, 120) if decide_one(root, ask(time_s=time_s)).is_permitted]

    assert permitted == list(range(90, 111))


def test_the_deepest_matching_provision_decides() -> None:
    innermost = provision("permit", tags=(TAGS[0],))
    exception = provision("deny", categories=("note",), provisions=(innermost,))
    root = provision(purposes=("TREAT",), provisions=(exception,))

    assert decide_one(root, ask(category="laboratory")).path == ()
    assert decide_one(root, ask(category="note")) == PolicyDecision(False, "narrowed", CONSENT, (1,))
    assert decide_one(root, ask(category="note", tags=TAGS)) == PolicyDecision(True, "granted", CONSENT, (1, 1))


def test_what_lies_below_a_provision_that_does_not_match_is_not_looked_at() -> None:
    below = provision("permit", categories=("laboratory",))
    root = provision("deny", provisions=(provision("deny", purposes=("HRESCH",), provisions=(below,)),))

    assert not decide_one(root, ask()).is_permitted


def test_at_equal_depth_deny_wins_whatever_the_order() -> None:
    permit = provision("permit", categories=("note",))
    deny = provision("deny", tags=(TAGS[0],))
    asked = ask(category="note", tags=(TAGS[0],))

    assert decide_one(provision(provisions=(permit, deny)), asked).path == (2,)
    assert decide_one(provision(provisions=(deny, permit)), asked).path == (1,)
    assert not decide_one(provision(provisions=(permit, deny)), asked).is_permitted


def test_a_deny_inside_a_grant_narrows_that_grant_only() -> None:
    narrow = consent(provision(provisions=(provision("deny", categories=("note",)),)))
    wide = consent(provision(members=("north",)))

    decision = evaluate_consents([(CONSENT, narrow), (OTHER, wide)], ask(category="note"))

    assert decision.is_permitted
    assert decision.consent == OTHER


def test_an_exclusion_beats_every_grant() -> None:
    grants = [(bytes([number]) * 32, consent(provision())) for number in range(5)]
    exclusion = consent(provision("deny", practitioners=PRACTITIONERS), is_exclusion=True)

    decision = evaluate_consents([*grants, (OTHER, exclusion)], ask())

    assert decision == PolicyDecision(False, "excluded", OTHER, ())


def test_a_permit_inside_an_exclusion_grants_nothing_but_lifts_the_exclusion() -> None:
    lifted = provision("deny", provisions=(provision("permit", purposes=("TREAT",)),))
    exclusion = (OTHER, consent(lifted, is_exclusion=True))

    assert evaluate_consents([exclusion], ask()).reason == "uncovered"
    assert evaluate_consents([exclusion, (CONSENT, consent(provision()))], ask()).is_permitted
    assert not evaluate_consents([exclusion, (CONSENT, consent(provision()))], ask(purpose="HRESCH")).is_permitted


def test_a_consent_that_was_ended_neither_permits_nor_excludes() -> None:
    ended_grant = (CONSENT, consent(provision(), ended_ms=5))
    ended_exclusion = (CONSENT, consent(provision("deny"), is_exclusion=True, ended_ms=5))

    assert not evaluate_consents([ended_grant], ask()).is_permitted
    assert evaluate_consents([ended_exclusion, (OTHER, consent(provision()))], ask()).is_permitted


def test_of_a_record_whose_day_is_unknown_a_permit_matches_if_it_may_and_a_denial_if_it_must() -> None:
    days = Period(2019_06_15, 2020_12_31)
    permit = provision(days=days)
    narrowed = provision(provisions=(provision("deny", days=days),))

    assert [decide_one(permit, ask(year=year)).is_permitted for year in (0, 2018, 2019, 2020, 2021)] == [
        *(True, False, True, True, False)
    ]
    assert [decide_one(narrowed, ask(year=year)).is_permitted for year in (0, 2018, 2019, 2020, 2021)] == [
        *(True, True, True, False, True)
    ]


def test_of_a_record_whose_day_is_known_both_ends_of_the_days_belong_to_them() -> None:
    days = Period(2019_06_15, 2019_07_01)
    permit = provision(days=days)
    narrowed = provision(provisions=(provision("deny", days=days),))

    for day, is_within in ((2019_06_14, False), (2019_06_15, True), (2019_07_01, True), (2019_07_02, False)):
        assert decide_one(permit, ask(day=day)).is_permitted is is_within
        assert decide_one(narrowed, ask(day=day)).is_permitted is not is_within


def test_a_care_team_and_a_study_are_actors_like_others() -> None:
    team = provision(care_teams=(TEAMS[0],))
    study = provision(studies=(STUDIES[0],))

    assert decide_one(team, ask(care_teams=TEAMS)).is_permitted
    assert not decide_one(team, ask(care_teams=TEAMS[1:])).is_permitted
    assert decide_one(study, ask(study=STUDIES[0])).is_permitted
    assert not decide_one(study, ask(study=STUDIES[1])).is_permitted
    assert not decide_one(study, ask()).is_permitted


def test_a_grant_without_limit_of_uses_answers_before_a_limited_one() -> None:
    limited = consent(provision(), uses=3)
    unlimited = consent(provision())

    decision = evaluate_consents([(CONSENT, limited), (OTHER, unlimited)], ask())

    assert decision.consent == OTHER


def test_a_grant_whose_uses_are_spent_does_not_permit() -> None:
    limited = consent(provision(), uses=3)

    decision = evaluate_consents([(CONSENT, limited)], ask(), exhausted=(CONSENT,))

    assert decision == PolicyDecision(False, "spent", CONSENT, ())


def test_a_permit_ends_with_the_earliest_end_on_the_way_to_its_provision() -> None:
    shorter = provision(period=Period(None, 130), categories=("note",))
    longer = provision(period=Period(None, 170), tags=(TAGS[0],))
    root = provision(period=Period(None, 150), provisions=(shorter, longer))

    assert decide_one(root, ask(category="note")).end_s == 130
    assert decide_one(root, ask(category="laboratory")).end_s == 150
    assert decide_one(root, ask(tags=(TAGS[0],))).end_s == 150
    assert decide_one(provision(), ask()).end_s is None


def test_the_explanation_names_consent_provision_and_what_it_speaks_of() -> None:
    root = provision(purposes=("TREAT",), provisions=(provision("deny", categories=("note",)),))
    consents = [(CONSENT, consent(root))]
    asked = ask(category="note")

    words = explain_decision(evaluate_consents(consents, asked), consents, asked)

    assert words.startswith(f"{typed_id('c', CONSENT)}, provision 1, leaves it out")
    assert words.endswith("deny; category note")


def test_an_exclusion_is_explained_by_its_own_kind_of_id() -> None:
    consents = [(OTHER, consent(provision("deny", purposes=("TREAT",)), is_exclusion=True))]

    words = explain_decision(evaluate_consents(consents, ask()), consents, ask())

    assert words.startswith(f"{typed_id('x', OTHER)}, the consent itself, shuts it out")


def test_where_nothing_covers_it_the_explanation_says_what_each_consent_lacks() -> None:
    consents = [
        (CONSENT, consent(provision(purposes=("HRESCH",)))),
        (OTHER, consent(provision(period=Period(None, NOW - 1)))),
    ]

    words = explain_decision(evaluate_consents(consents, ask()), consents, ask())

    assert f"{typed_id('c', CONSENT)} is for other purposes" in words
    assert f"{typed_id('c', OTHER)} is not in force at this time" in words
