"""What Pia's exclusions, consents and withdrawals mean for a study (``PatientResearch``, and contracts/research.md)."""

from types import SimpleNamespace

from msgspec import UNSET

from caretrace.answers.study import PatientResearch
from node.ledger.contracts.entries import STUDIES
from node.ledger.views.rendering import format_id
from node.ledger.views.study_consents import (
    excludes_study,
    show_participation_by_consent,
    with_exclusions_and_consents,
)
from node.ledger.views.study_withdrawals import choices_changed_ms, may_override_withdrawal
from tests.support.given_state import (
    BEN,
    GRANT,
    NOW_MS,
    NOW_S,
    OTHER,
    PIA,
    REN,
    SAM,
    STUDY,
    TAG,
    THEN_MS,
    delegate,
    deny,
    encrypted_rule,
    exclusion,
    for_south,
    for_study,
    former_dids,
    given,
    grant,
    in_export_list,
    joined_by_consent,
    permit,
    practitioner,
    public_rule,
    since,
    study,
    terms,
    together,
    until,
    version,
    withdrawn,
)
from tests.support.tables import table

NAME = format_id("study", STUDY)
LABORATORY_ONLY = ("laboratory",)
NO_RESEARCH = exclusion(deny(purposes=("HRESCH",)))
STOPPED = study(stopped_ms=THEN_MS)


def ending(end_s, **changes):
    return study(terms=terms(end_s=end_s), **changes)


OVER = ending(NOW_S - 1)


@table(
    "facts, is_excluded",
    {
        "none": ([], False),
        "a grant that denies": ([grant(deny(permit(categories=LABORATORY_ONLY, members=("east",))))], False),
        "of all research": ([NO_RESEARCH], True),
        "of its leader's former DID": ([former_dids(REN, OTHER), exclusion(deny(practitioners=(OTHER,)))], True),
        "of one of its categories": ([exclusion(deny(categories=LABORATORY_ONLY))], False),
        "of each": ([exclusion(deny(categories=LABORATORY_ONLY)), exclusion(deny(categories=("note",)), OTHER)], True),
        "of a label": ([exclusion(deny(tags=(TAG,)))], False),
        "with an exception for others": ([exclusion(deny(permit(members=("east",))))], True),
        "with one more for a label": ([exclusion(deny(permit(members=("east",)), permit(tags=(TAG,))))], False),
    },
)
def test_which_exclusions_leave_a_study_of_results_and_notes_nothing(facts, is_excluded):
    state = given(study(terms=terms(categories=("laboratory", "note"))), *facts)

    assert excludes_study(state, STUDY, STUDIES.get(state, STUDY), PIA, NOW_S) is is_excluded


def lists_with_study(facts, **by_rule):
    """Name the lists in which Pia sees the study. ``by_rule`` is what her hospital has found in her rule."""
    shown = PatientResearch(patient=format_id("patient", PIA), rule=None, **{"studies": []} | by_rule)
    shown = with_exclusions_and_consents(shown, given(study(), *facts), PIA, NOW_S)
    fields = ("studies", "excluded", "consented", "by_consent", "withdrawn", "paused")
    return " ".join(field for field in fields if getattr(shown, field))


BY_DELEGATE = together(delegate(SAM), joined_by_consent(delegate=SAM))


@table(
    "facts, lists",
    {
        "no choice": ([], ""),
        "an exclusion": ([NO_RESEARCH, joined_by_consent()], "excluded"),
        "an exclusion of a label": ([exclusion(deny(studies=(STUDY,), tags=(TAG,)))], ""),
        "she takes part by a consent": ([joined_by_consent()], "consented by_consent"),
        "she did": ([joined_by_consent(ended_ms=NOW_MS)], ""),
        "a consent for single records": ([grant(for_study())], "consented"),
        "one that has yet to begin": ([grant(for_study(period=since(NOW_S + 1)))], "consented"),
        "one that is over": ([grant(for_study(period=until(NOW_S - 1)))], ""),
        "one from before a withdrawal": ([grant(for_study()), withdrawn(THEN_MS)], "withdrawn"),
        "the same, and its other recipient is revoked": (
            [grant(for_study(practitioners=(BEN,))), practitioner(BEN, revoked_ms=1), withdrawn(THEN_MS)],
            "withdrawn",
        ),
        "stopped, and no choice": ([STOPPED], ""),
        "stopped, and a consent": ([STOPPED, joined_by_consent()], "paused"),
        "stopped, and a delegate's consent": ([STOPPED, BY_DELEGATE], "paused"),
        "stopped, and a rule": ([STOPPED, public_rule()], "paused"),
        "the same in its last second": ([ending(NOW_S, stopped_ms=THEN_MS), public_rule()], "paused"),
        "the same under protocol version 6": ([STOPPED, public_rule(), version(6)], ""),
        "under version 7": ([STOPPED, public_rule(), version(7)], "paused"),
        "stopped, and a rule that has ended": ([STOPPED, public_rule(ended_ms=NOW_MS)], ""),
        "stopped, and a rule that names it": ([STOPPED, public_rule(studies=(STUDY,))], ""),
        "stopped, and a rule for notes": ([STOPPED, public_rule(categories=("note",))], ""),
        "stopped, a rule and a withdrawal": ([STOPPED, public_rule(), withdrawn()], ""),
        "stopped in its last second, and an exclusion": ([ending(NOW_S, stopped_ms=THEN_MS), NO_RESEARCH], "excluded"),
        "never approved, and a rule": ([study(approved_ms=None), public_rule()], ""),
        "over, and a rule": ([OVER, public_rule()], ""),
        "over, and a consent": ([OVER, joined_by_consent()], "paused"),
        "over, and an exclusion": ([OVER, NO_RESEARCH], ""),
        "over, a consent and an exclusion": ([OVER, joined_by_consent(), NO_RESEARCH], "excluded"),
    },
)
def test_in_which_lists_she_sees_the_study(facts, lists):
    assert lists_with_study(facts) == lists


BY_RULE = {"studies": [SimpleNamespace(study=NAME)]}
LEFT = {"sealed": SimpleNamespace(withdrawals=[SimpleNamespace(study=NAME)])}


@table(
    "facts, by_rule, lists",
    {
        "it permits the study": ([], BY_RULE, "studies"),
        "an exclusion overrides it": ([NO_RESEARCH], BY_RULE, "excluded"),
        "it would resume": ([STOPPED], {"paused": [NAME]}, "paused"),
        "a withdrawal, and a delegate's consent": ([STOPPED, BY_DELEGATE], LEFT, ""),
        "a withdrawal, and her own consent too": ([STOPPED, BY_DELEGATE, joined_by_consent(OTHER)], LEFT, "paused"),
    },
)
def test_what_her_encrypted_rule_adds_to_the_lists(facts, by_rule, lists):
    assert lists_with_study(facts, **by_rule) == lists


SECOND_VERSION = study(version=2)


@table(
    "facts, shown",
    {
        "her own consent": ([joined_by_consent()], (1, True, None, False)),
        "a delegate's": ([BY_DELEGATE], (1, True, None, True)),
        "both": ([BY_DELEGATE, joined_by_consent(OTHER)], (1, True, None, False)),
        "a revoked one": ([joined_by_consent(ended_ms=NOW_MS)], (None, False, "rule", UNSET)),
        "an expired one": ([joined_by_consent(root=for_study(period=until(1)))], (None, False, "rule", UNSET)),
        "one for the version before": ([SECOND_VERSION, joined_by_consent()], (None, False, "new-version", UNSET)),
        "one for single records": ([grant(for_study())], None),
    },
)
def test_how_her_participation_by_a_consent_is_shown(facts, shown):
    state = given(study(), *facts)

    part = show_participation_by_consent(state, STUDY, STUDIES.get(state, STUDY), PIA, NOW_S)

    assert (part and (part.version, part.time is not None, part.ending, part.by_delegate)) == shown


# --- Withdrawals ------------------------------------------------------------------------------------------------------


@table(
    "facts, changed_ms",
    {
        "never": ([], 0),
        "a public rule": ([public_rule(time_ms=7)], 7),
        "its end": ([public_rule(time_ms=7, ended_ms=8)], 8),
        "an encrypted withdrawal": ([encrypted_rule(9, time_ms=7)], 9),
        "a withdrawal": ([withdrawn(6)], 6),
        "a consent to take part": ([joined_by_consent()], 0),
        "its revocation": ([joined_by_consent(ended_ms=NOW_MS)], NOW_MS),
        "the revocation of another consent": ([grant(for_south(), ended_ms=NOW_MS)], 0),
    },
)
def test_when_her_choices_about_a_study_last_changed(facts, changed_ms):
    assert choices_changed_ms(given(*facts), STUDY, PIA) == changed_ms


SAMS = grant(for_study(), delegate=SAM)
REGISTERED_MS = 1000


@table(
    "facts, overrides",
    {
        "no withdrawal": ([SAMS], False),
        "after a withdrawal": ([SAMS, withdrawn()], True),
        "her own consent": ([grant(for_study()), withdrawn(NOW_MS)], False),
        "she has consented again too": ([SAMS, withdrawn(), grant(for_study(), OTHER)], False),
        "an encrypted rule": ([SAMS, encrypted_rule()], False),
        "an encrypted withdrawal in its block": ([SAMS, encrypted_rule(THEN_MS)], True),
        "one after it": ([SAMS, encrypted_rule(THEN_MS + 1)], False),
        "one in the block of the registration": ([SAMS, encrypted_rule(REGISTERED_MS)], True),
        "one before the study existed": ([SAMS, encrypted_rule(REGISTERED_MS - 1)], False),
        "one before its second version": ([SAMS, SECOND_VERSION, encrypted_rule(REGISTERED_MS - 1)], True),
        "her hospital has exported her since": (
            [SAMS, encrypted_rule(THEN_MS), in_export_list(version=1, time_ms=THEN_MS + 1)],
            False,
        ),
        "it did in the consent's block": (
            [SAMS, encrypted_rule(THEN_MS), in_export_list(version=1, time_ms=THEN_MS)],
            True,
        ),
    },
)
def test_whether_a_delegates_consent_may_override_her_withdrawal(facts, overrides):
    state = given(study(), *facts)

    assert may_override_withdrawal(state, STUDY, STUDIES.get(state, STUDY), GRANT) is overrides
