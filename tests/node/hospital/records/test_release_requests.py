"""What each kind of request answers the release policy (docs/spec/records.md, stays.md and contracts/decision.md)."""

import pytest
from msgspec.structs import replace

from caretrace.protocol.treatment import BY_TREATMENT
from node.hospital.records.release.release_requests import ClinicalSearch, CopyRequest, StudyRead, request_of_permit
from node.ledger.contracts.access_decisions import build_read_request
from node.ledger.contracts.entries import PEOPLE, RECORDS
from node.ledger.views.access import PractitionerChartRights
from tests.support.given_state import (
    BEN,
    CASE,
    GRANT,
    LABELLED,
    NOW_MS,
    NOW_S,
    OTHER,
    PIA,
    RECORD,
    REN,
    SAM,
    STUDY,
    TAG,
    THEN_MS,
    TREATMENTS_PERMIT,
    access,
    admitted,
    deny,
    emergency,
    encrypted_rule,
    exclusion,
    for_south,
    for_study,
    given,
    grant,
    joined_by_consent,
    named,
    participant,
    patient,
    practitioner,
    public_rule,
    study,
    together,
    treatment,
    withdrawn,
)
from tests.support.tables import table

CHART = named("her other chart")
TOPIC = {"tags": (TAG,)}
CONSENT = grant(for_south())
BY_GRANT = access(consent=GRANT)
TREATING = access(consent=BY_TREATMENT)
IN_EMERGENCY = access(case=CASE, purpose="ETREAT")
FOR_STUDY = access(REN, study=STUDY, purpose="HRESCH")
FOR_STUDY_BY_GRANT = access(REN, study=STUDY, purpose="HRESCH", consent=GRANT)


def read(state, permit_):
    return request_of_permit(state, permit_, RECORDS.get(state, RECORD), NOW_MS)


def search(state, permit_):
    did = permit_.requester
    rights = PractitionerChartRights(state, did, PEOPLE.get(state, did), PIA, NOW_MS)
    return ClinicalSearch(state, RECORD, RECORDS.get(state, RECORD), NOW_MS, reader=did, rights=rights)


def copy(state):
    return CopyRequest(state, RECORD, RECORDS.get(state, RECORD), NOW_MS, member="south")


READ_OR_SEARCH = pytest.mark.parametrize("asking", [read, search])


def survives(request):
    """Name what the policy can take away, and still have the record with its label permitted."""
    narrower = {
        "all": request,
        "protection": request.by_consent(),
        "protection-but-emergency": request.by_consent(or_emergency=True),
        "opt-out": request.by_choices_since(THEN_MS + 1),
        "frozen-account": request.without_account(SAM),
    }
    return {name for name, each in narrower.items() if each.is_permitted(LABELLED)}


NEVER = set()
ALWAYS = {"all", "protection", "protection-but-emergency", "opt-out", "frozen-account"}
UNTIL_OPT_OUT = ALWAYS - {"opt-out"}
RESEARCHER = practitioner(BEN, role="researcher")


@table(
    "facts, permit_, expected",
    {
        "a consent": ([CONSENT], BY_GRANT, UNTIL_OPT_OUT),
        "a consent from the moment of the opt-out": ([grant(for_south(), time_ms=THEN_MS + 1)], BY_GRANT, ALWAYS),
        "a later one with limits": ([CONSENT, grant(for_south(), OTHER, time_ms=NOW_MS, uses=1)], BY_GRANT, ALWAYS),
        "the account's consent": ([grant(for_south(), delegate=SAM)], BY_GRANT, UNTIL_OPT_OUT - {"frozen-account"}),
        "a consent that leaves the topic out": ([grant(for_south(deny(**TOPIC)))], BY_GRANT, NEVER),
        "a treatment": ([treatment()], TREATING, {"all", "frozen-account"}),
        "a treatment and a consent": ([treatment(), CONSENT], TREATING, UNTIL_OPT_OUT),
        "an emergency": ([emergency()], IN_EMERGENCY, {"all", "frozen-account", "protection-but-emergency"}),
        "a researcher, by a consent for his hospital": ([RESEARCHER, CONSENT], BY_GRANT, NEVER),
        "a researcher, by a consent that names him": (
            [RESEARCHER, grant(for_south(practitioners=(BEN,)))],
            BY_GRANT,
            UNTIL_OPT_OUT,
        ),
        "a physician in an emergency, now a researcher": (
            [RESEARCHER, emergency()],
            IN_EMERGENCY,
            {"all", "frozen-account", "protection-but-emergency"},
        ),
    },
)
@READ_OR_SEARCH
def test_which_restrictions_a_clinicians_ground_survives(asking, facts, permit_, expected):
    assert survives(asking(given(*facts), permit_)) == expected


def test_a_consent_with_limits_does_not_replace_the_ground_of_a_permit():
    state = given(treatment(), grant(for_south(), uses=1))

    assert survives(read(state, TREATING)) == {"all", "frozen-account"}


AS_PARTICIPANT = {"all", "protection", "protection-but-emergency"}
AFTER_OPT_OUT = {*AS_PARTICIPANT, "opt-out"}


@table(
    "facts, permit_, expected",
    {
        "the patient": ([], access(PIA), ALWAYS),
        "her account": ([], access(SAM), ALWAYS - {"frozen-account"}),
        "a delegate from whom it is hidden": ([exclusion(deny(practitioners=(SAM,), **TOPIC))], access(SAM), NEVER),
        "a participant": ([participant(), public_rule()], FOR_STUDY, AS_PARTICIPANT),
        "her rule is from the moment of the opt-out": (
            [participant(), public_rule(time_ms=THEN_MS + 1)],
            FOR_STUDY,
            AFTER_OPT_OUT,
        ),
        "her encrypted rule is": ([admitted(), encrypted_rule(time_ms=THEN_MS + 1)], FOR_STUDY, AFTER_OPT_OUT),
        "her public rule is, after an encrypted one": (
            [participant(), encrypted_rule(ended_ms=NOW_MS), public_rule(time_ms=NOW_MS)],
            FOR_STUDY,
            AFTER_OPT_OUT,
        ),
        "she has ended that rule, and an older grant is left": (
            [public_rule(time_ms=NOW_MS, ended_ms=NOW_MS), grant(for_study())],
            FOR_STUDY_BY_GRANT,
            AS_PARTICIPANT,
        ),
        "she excludes the topic": ([participant(), exclusion(deny(**TOPIC))], FOR_STUDY, NEVER),
        "the leader has become a clerk": ([participant(), practitioner(REN, role="clerk")], FOR_STUDY, NEVER),
        "a grant for the study": ([grant(for_study())], FOR_STUDY_BY_GRANT, AS_PARTICIPANT),
        "one from after the opt-out": ([grant(for_study(), time_ms=NOW_MS)], FOR_STUDY_BY_GRANT, AFTER_OPT_OUT),
        "a delegate's, after her withdrawal": (
            [withdrawn(), grant(for_study(), delegate=SAM)],
            FOR_STUDY_BY_GRANT,
            NEVER,
        ),
    },
)
def test_which_restrictions_a_patients_or_a_studys_read_survives(facts, permit_, expected):
    assert survives(read(given(study(), *facts), permit_)) == expected


@table(
    "fact, expected",
    {
        "she takes part by a consent": (joined_by_consent(), AS_PARTICIPANT),
        "a grant for single records": (grant(for_study()), NEVER),
    },
)
def test_an_export_needs_a_participation(fact, expected):
    state = given(study(), fact)
    entry = RECORDS.get(state, RECORD)
    export = build_read_request(state, REN, PEOPLE.get(state, REN), RECORD, entry, "HRESCH", NOW_S, study=STUDY)

    assert survives(StudyRead(state, RECORD, entry, NOW_MS, reader=REN, purpose="HRESCH", export=export)) == expected


@table(
    "facts, expected",
    {
        "a consent to share": ([grant(for_south(actions=("share",)))], UNTIL_OPT_OUT),
        "a consent to read": ([grant(for_south(actions=("read",)))], NEVER),
        "a member that may not read it": ([CONSENT, exclusion(deny(actions=("read",), **TOPIC))], NEVER),
    },
)
def test_which_restrictions_a_copy_survives(facts, expected):
    assert survives(copy(given(*facts))) == expected


# --- The exclusions of her other charts -------------------------------------------------------------------------------


def is_excluded_elsewhere(request):
    """Tell whether her other chart closes every way in which the recipient could get the record."""
    there = replace(request.entry, patient=CHART)
    return all(is_excluded(there, LABELLED) for is_excluded in request.exclusion_tests(LABELLED))


def elsewhere(root, **changes):
    return together(patient(CHART), exclusion(root, patient=CHART, **changes))


EXCEPTION_ELSEWHERE = together(
    patient(CHART), TREATMENTS_PERMIT, grant(for_south(deny(**TOPIC)), OTHER, patient=CHART, ended_ms=THEN_MS)
)


@table(
    "facts, permit_, is_excluded",
    {
        "a consent, and an exclusion of the topic": ([CONSENT, elsewhere(deny(**TOPIC))], BY_GRANT, True),
        "an exclusion of notes": ([CONSENT, elsewhere(deny(categories=("note",)))], BY_GRANT, False),
        "an exclusion of the purpose above": (
            [grant(for_south(purposes=("CLINTRCH",))), elsewhere(deny(purposes=("HRESCH",)))],
            access(consent=GRANT, purpose="CLINTRCH"),
            True,
        ),
        "a consent, and an exception there": ([CONSENT, EXCEPTION_ELSEWHERE], BY_GRANT, False),
        "a treatment, and an exception there": ([treatment(), EXCEPTION_ELSEWHERE], TREATING, True),
        "a treatment, and nothing there": ([treatment(), patient(CHART)], TREATING, False),
        "an emergency, and an exclusion that spares it": ([emergency(), elsewhere(deny())], IN_EMERGENCY, False),
        "an emergency, and one that does not": ([emergency(), elsewhere(deny(), emergency=True)], IN_EMERGENCY, True),
    },
)
@READ_OR_SEARCH
def test_which_rules_of_her_other_chart_bind_a_clinician(asking, facts, permit_, is_excluded):
    assert is_excluded_elsewhere(asking(given(*facts), permit_)) is is_excluded


@pytest.mark.parametrize(("action", "is_excluded"), [("share", True), ("read", True), ("correct", False)])
def test_a_member_that_may_not_read_or_share_in_her_other_chart_gets_no_copy(action, is_excluded):
    assert is_excluded_elsewhere(copy(given(elsewhere(deny(actions=(action,)))))) is is_excluded
