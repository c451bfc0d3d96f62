"""What a study may pull and export, and when it gets names (docs/spec/contracts/research.md, Exports)."""

from caretrace.protocol.study import EXPORT_PAGE, AdmitToExport, Applicant, Plan, PullCohort, add_names_clause
from node.ledger.contracts.entries import RECORDS, STUDIES
from node.ledger.contracts.study import ADMISSIONS, PLANS, PULLS, CohortPullEntry
from node.ledger.contracts.study_export import (
    EXPORT_REQUESTS,
    EXPORTED_COUNTS,
    export_logged_ms,
    is_export_only,
    may_get_identified_record,
)
from tests.support.given_state import (
    GRANT,
    NOW_MS,
    NOW_S,
    OTHER,
    PIA,
    RECORD,
    REN,
    STUDY,
    THEN_MS,
    access,
    admitted,
    code_of,
    encrypted_rule,
    execute,
    for_study,
    given,
    grant,
    in_export_list,
    participant,
    practitioner,
    study,
    terms,
    ticket,
    version,
)
from tests.support.policy_queries import consent
from tests.support.tables import table

HOUR_MS = 3600 * 1000
DAY_MS = 24 * HOUR_MS
FIRST_PAGE = PullCohort(STUDY, 0)
EXPORT = PullCohort(STUDY, EXPORT_PAGE)


def starting(start_s):
    return study(participants=1, terms=terms(start_s=start_s))


@table(
    "facts, pull, code",
    {
        "an export in the study's first second": ([starting(NOW_S)], EXPORT, "ok"),
        "an export before that": ([starting(NOW_S + 1)], EXPORT, "study.not_open"),
        "an export under protocol version 4": ([starting(0), version(4)], EXPORT, "ok"),
        "an export under version 3": ([starting(0), version(3)], EXPORT, "study.no_page"),
    },
)
def test_what_the_leader_can_pull(facts, pull, code):
    assert code_of(given(*facts), pull, REN, payer="south", study_count_min=1) == code


@table(
    "protocol, pages, is_stored",
    {"version 2": (2, 1, False), "version 3": (3, 1, True), "version 6": (6, 1, True), "version 7": (7, 2, True)},
)
def test_a_pull_is_stored_from_version_3_on_and_has_the_export_list_from_7_on(protocol, pages, is_stored):
    state = given(version(protocol), study(participants=1, lines=1), in_export_list())

    pulled = execute(state, FIRST_PAGE, REN, payer="south", study_count_min=1).events[0]

    assert (pulled.pages, PULLS.get(state, STUDY) is not None) == (pages, is_stored)


def requested(*, of_version=1, time_ms=NOW_MS):
    return EXPORT_REQUESTS.put(CohortPullEntry(of_version, time_ms), STUDY)


@table(
    "fact, code",
    {
        "an hour after the request": (requested(time_ms=NOW_MS - HOUR_MS), "ok"),
        "later": (requested(time_ms=NOW_MS - HOUR_MS - 1), "study.export_not_requested"),
        "a request for another version": (requested(of_version=2), "study.export_not_requested"),
        "in the study's first second": (starting(NOW_S), "ok"),
        "before that": (starting(NOW_S + 1), "study.not_open"),
        "its leader has moved": (practitioner(REN, "west", "researcher"), "identity.moved"),
        "under protocol version 4": (version(4), "ok"),
    },
)
def test_when_north_can_admit_pia_and_log_her_export(fact, code):
    state = given(study(), participant(), requested(), fact)

    assert code_of(state, AdmitToExport(STUDY, (Applicant(PIA, None),))) == code
    assert code_of(state, FIRST_PAGE) == code


def test_a_second_ticket_leaves_the_time_since_which_she_takes_part():
    state = given(study(), encrypted_rule(), admitted(), requested())

    execute(state, AdmitToExport(STUDY, (Applicant(PIA, ticket()),)))

    assert ADMISSIONS.get(state, STUDY, PIA).time_ms == THEN_MS


def test_a_patient_counts_once_for_each_version():
    state = given(study(), participant(), requested(), in_export_list())

    execute(state, FIRST_PAGE)
    execute(state, FIRST_PAGE)

    assert EXPORTED_COUNTS.get(state, STUDY, 1) == 1


@table(
    "facts, counts",
    {
        "a day ago": ([in_export_list(version=1, time_ms=NOW_MS - DAY_MS)], True),
        "longer ago": ([in_export_list(version=1, time_ms=NOW_MS - DAY_MS - 1)], False),
        "for another version": ([in_export_list(version=2, time_ms=NOW_MS)], False),
        "before she joined again": (
            [in_export_list(version=1, time_ms=NOW_MS - 1), participant(time_ms=NOW_MS)],
            False,
        ),
        "never": ([], False),
    },
)
def test_which_export_in_her_trail_lets_custodians_release(facts, counts):
    state = given(study(), participant(), *facts)

    assert bool(export_logged_ms(state, STUDY, STUDIES.get(state, STUDY), PIA, NOW_S)) is counts


def plan(*, names, include=()):
    return PLANS.put(Plan(include, "shifted", names), STUDY, 1)


def with_names(**criteria):
    return add_names_clause(for_study(**criteria), (STUDY,))


NAMES = plan(names=True)


@table(
    "facts, ground, gets_name",
    {
        "the plan asks, and her consent agrees": ([NAMES, grant(with_names())], GRANT, True),
        "the plan does not ask": ([grant(with_names())], GRANT, False),
        "her consent does not agree": ([NAMES, grant(for_study())], GRANT, False),
        "only her rule permits": ([NAMES, participant()], None, False),
        "her rule, and a consent that agrees": ([NAMES, participant(), grant(with_names())], None, True),
        "her rule, and such a consent with limits": ([NAMES, participant(), grant(with_names(), uses=1)], None, False),
        "the permit has used that consent": ([NAMES, grant(with_names(), uses=1)], GRANT, True),
        "one of two consents covers the record": (
            [NAMES, grant(with_names()), grant(with_names(categories=("note",)), OTHER)],
            GRANT,
            True,
        ),
        "none does": ([NAMES, participant(), grant(with_names(categories=("note",)))], None, False),
    },
)
def test_when_a_study_gets_a_record_with_her_name(facts, ground, gets_name):
    state = given(study(), *facts)
    permit_ = access(REN, study=STUDY, purpose="HRESCH", consent=ground)

    assert may_get_identified_record(state, permit_, RECORDS.get(state, RECORD), NOW_S) is gets_name


@table(
    "names, roots, only_exports",
    {
        "one consent agrees to the names that it asks for": (True, [for_study(), with_names()], False),
        "none agrees": (True, [for_study()], True),
        "it asks for none": (False, [with_names()], True),
    },
)
def test_a_study_with_criteria_gets_single_records_only_with_names(names, roots, only_exports):
    state = given(study(), plan(names=names, include=(("icd10:E11",),)))

    assert is_export_only(state, STUDY, STUDIES.get(state, STUDY), map(consent, roots)) is only_exports
