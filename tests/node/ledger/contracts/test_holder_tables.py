"""What a holder refuses although the ledger's permit is valid (docs/spec/contracts/decision.md and consents.md)."""

from msgspec.structs import replace

from caretrace.protocol.codes import record_mark
from caretrace.protocol.treatment import BY_CLAIM, BY_TREATMENT
from node.ledger.contracts.access_decisions import (
    applicable_consents,
    decide_for_delegate,
    exclusions_against_granting_delegate,
    find_other_ground,
    is_denied_by_holder,
)
from node.ledger.contracts.entries import CONSENTS, RECORDS
from node.ledger.contracts.policy import PolicyRequest
from tests.support.given_state import (
    BEN,
    CASE,
    GRANT,
    LABELLED,
    LABORATORY,
    NOW_MS,
    NOW_S,
    OTHER,
    PIA,
    RECORD,
    REN,
    SAM,
    STUDY,
    TAG,
    access,
    delegate,
    deny,
    emergency,
    exclusion,
    for_south,
    for_study,
    given,
    grant,
    participant,
    record,
    study,
    treatment,
    until,
)
from tests.support.tables import table

TOPIC = {"tags": (TAG,)}
HIDDEN_FROM_SAM = deny(practitioners=(SAM,), **TOPIC)
FOR_STUDY = access(REN, study=STUDY, purpose="HRESCH")
IN_EMERGENCY = access(case=CASE, purpose="ETREAT")
WITH_NOTE = replace(LABORATORY, categories=("laboratory", "note"))
SAMS_GRANT = grant(for_south(), delegate=SAM, height=5)


@table(
    "facts, permit_, known, is_denied",
    {
        "a legal claim": ([exclusion(deny())], access(consent=BY_CLAIM, purpose="HLEGAL"), LABELLED, False),
        "the patient": ([exclusion(deny(practitioners=(PIA,)))], access(PIA), LABELLED, False),
        "a delegate": ([exclusion(deny(**TOPIC))], access(SAM), LABELLED, False),
        "a delegate from whom it is hidden": ([exclusion(HIDDEN_FROM_SAM)], access(SAM), LABELLED, True),
        "a participant": ([study(), participant()], FOR_STUDY, LABELLED, False),
        "a participant who excludes the topic": (
            [study(), participant(), exclusion(deny(**TOPIC))],
            FOR_STUDY,
            LABELLED,
            True,
        ),
        "a study that lacks one of its categories": ([study(), participant()], FOR_STUDY, WITH_NOTE, True),
        "a study's grant that leaves the topic out": (
            [study(), grant(for_study(deny(**TOPIC)))],
            replace(FOR_STUDY, consent=GRANT),
            LABELLED,
            True,
        ),
        "an emergency": ([emergency()], IN_EMERGENCY, LABELLED, False),
        "an emergency that lacks one of its categories": ([emergency()], IN_EMERGENCY, WITH_NOTE, True),
        "the same if that is incidental": (
            [emergency()],
            IN_EMERGENCY,
            replace(WITH_NOTE, incidental=("note",)),
            False,
        ),
        "a delegate's grant for what is hidden from him": (
            [delegate(SAM), SAMS_GRANT, exclusion(HIDDEN_FROM_SAM, height=6)],
            access(consent=GRANT),
            LABELLED,
            True,
        ),
        "a former delegate's, hidden in its block": (
            [SAMS_GRANT, exclusion(HIDDEN_FROM_SAM, height=5)],
            access(consent=GRANT),
            LABELLED,
            True,
        ),
        "a former delegate's, hidden later": (
            [SAMS_GRANT, exclusion(HIDDEN_FROM_SAM, height=6)],
            access(consent=GRANT),
            LABELLED,
            False,
        ),
        "a former delegate's, and one of her own": (
            [SAMS_GRANT, grant(for_south(deny(**TOPIC)), OTHER, height=7), exclusion(HIDDEN_FROM_SAM, height=5)],
            access(consent=GRANT),
            LABELLED,
            True,
        ),
    },
)
def test_what_a_holder_refuses_by_the_full_facts(facts, permit_, known, is_denied):
    state = given(*facts)

    assert is_denied_by_holder(state, permit_, RECORDS.get(state, RECORD), NOW_MS, known) is is_denied


def test_a_later_exclusion_by_a_former_delegate_does_not_free_his_grant():
    state = given(
        SAMS_GRANT,
        exclusion(HIDDEN_FROM_SAM, height=5),
        exclusion(deny(days=until(2000_01_01)), OTHER, delegate=SAM, height=7),
    )

    assert is_denied_by_holder(state, access(consent=GRANT), RECORDS.get(state, RECORD), NOW_MS, LABELLED)
    assert exclusions_against_granting_delegate(state, CONSENTS.get(state, OTHER), NOW_S) == []


def test_without_the_facts_a_label_under_an_unknown_key_may_be_what_is_hidden():
    state = given(record(tags=(b"o" * 16, record_mark(b"f" * 8, 1))), exclusion(HIDDEN_FROM_SAM))

    assert not decide_for_delegate(state, SAM, RECORD, RECORDS.get(state, RECORD), "FAMRQT", NOW_S, None).is_permitted


@table(
    "fact, ground",
    {
        "none": ({}, None),
        "a treatment": (treatment(), BY_TREATMENT),
        "another grant": (grant(for_south(), OTHER), OTHER),
        "a grant with limits": (grant(for_south(), OTHER, uses=1), None),
    },
)
def test_which_ground_is_left_if_the_permits_grant_is_void(fact, ground):
    state = given(grant(for_south()), fact)

    assert find_other_ground(state, access(consent=GRANT), RECORDS.get(state, RECORD), NOW_MS, {GRANT}) == ground


@table(
    "changes, counts",
    {
        "a practitioner": ({"practitioner": BEN}, True),
        "a practitioner who reads for a study": ({"practitioner": BEN, "study": STUDY}, False),
        "the hospital itself": ({}, False),
    },
)
def test_for_whom_a_treatment_counts(changes, counts):
    request = replace(PolicyRequest.of_member("south", action="read", purpose="TREAT", time_s=NOW_S), **changes)

    assert bool(applicable_consents(given(treatment()), PIA, request)) is counts
