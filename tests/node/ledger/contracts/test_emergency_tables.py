"""When an emergency needs a second hospital, and what its review changes (docs/spec/contracts/emergencies.md)."""

import pytest

from caretrace.protocol.emergency import OpenEmergency, ReviewCase, SealedWords, Vouch
from node.ledger.contracts.emergency import (
    CASES,
    OPEN_CASES,
    UNJUSTIFIED,
    UnreviewedEmergency,
    load_verdicts_against,
    review_lifts_cosigner_need,
)
from node.ledger.contracts.rule import ContractError
from node.ledger.contracts.treatment import TREATING
from tests.support.given_state import (
    BEN,
    CASE,
    EVA,
    NOBODY,
    NOW_MS,
    OTHER,
    PIA,
    THEN_MS,
    code_of,
    emergency,
    execute,
    former_dids,
    given,
    named,
    together,
    version,
)
from tests.support.tables import table

OPENING = OpenEmergency(PIA, "OVRER", (), (SealedWords(PIA, bytes(560)),))
NEEDED = "emergency.second_needed"
OVERDUE = emergency(review_by_ms=NOW_MS - 1)
FULL_LIST = OPEN_CASES.put((UnreviewedEmergency(CASE, NOW_MS),) * 64, BEN)
EAST_UNDECIDED = TREATING.put(None, "east")


@table(
    "facts, signers, before_3, from_3",
    {
        "a review is due now": ([emergency(review_by_ms=NOW_MS)], [BEN], "ok", "ok"),
        "a review is overdue": ([OVERDUE], [BEN], NEEDED, NEEDED),
        "64 wait for a review": ([FULL_LIST], [BEN], "emergency.too_many", "ok"),
        "nobody has voted on the second hospital": (
            [EAST_UNDECIDED],
            [BEN, EVA],
            "ok",
            "emergency.second_not_independent",
        ),
    },
)
def test_who_opens_an_emergency_before_and_from_protocol_version_3(facts, signers, before_3, from_3):
    codes = [code_of(given(version(number), *facts), OPENING, *signers, payer="south") for number in (2, 3)]

    assert codes == [before_3, from_3]


def test_the_refusal_counts_only_the_reviews_that_are_overdue():
    with pytest.raises(ContractError) as refused:
        execute(given(OVERDUE, emergency(OTHER, review_by_ms=NOW_MS)), OPENING, BEN, payer="south")

    assert refused.value.data == {"overdue": 1}


def test_an_ordinary_emergency_removes_no_entry():
    """Even the removal of an entry that does not exist would be among a block's writes."""
    assert None not in execute(given(), OPENING, BEN, payer="south").writes.values()


@table(
    "chart, opener, code",
    {
        "a patient and a physician": (PIA, BEN, "ok"),
        "an unknown patient": (NOBODY, BEN, "identity.not_patient"),
        "an unknown physician": (PIA, NOBODY, "identity.not_practitioner"),
    },
)
def test_for_whom_eva_can_vouch(chart, opener, code):
    assert code_of(given(OVERDUE), Vouch(chart, opener, None), EVA, payer="east") == code


@pytest.mark.parametrize(("protocol", "code"), [(6, "case.already_reviewed"), (7, "ok")])
def test_a_stricter_verdict_replaces_the_first_from_protocol_version_7_on(protocol, code):
    state = given(version(protocol), emergency(verdict="justified", reviewer="north", reviewed_ms=THEN_MS))

    assert code_of(state, ReviewCase(CASE, "unjustified")) == code


def verdict_against(did, reviewed_ms):
    case = did[:16] + CASE[:16]
    judged = emergency(case, practitioner=did, verdict="unjustified", reviewer="north", reviewed_ms=reviewed_ms)
    return together(judged, UNJUSTIFIED.put(case, did))


WITH_SECOND = emergency(second=EVA, time_ms=THEN_MS)
FORMER, OLDER = named("former"), named("older")
LINKED = together(version(8), former_dids(BEN, FORMER, OLDER))


@table(
    "facts, restores_trust, verdicts_left",
    {
        "no verdict": ([WITH_SECOND], False, 0),
        "opened in the verdict's block": ([WITH_SECOND, verdict_against(BEN, THEN_MS)], True, 0),
        "opened before the verdict": ([WITH_SECOND, verdict_against(BEN, THEN_MS + 1)], False, 1),
        "without a second hospital": ([emergency(), verdict_against(BEN, THEN_MS)], False, 1),
        "a verdict against a former DID": ([WITH_SECOND, LINKED, verdict_against(FORMER, THEN_MS)], True, 0),
        "a later one against another": (
            [WITH_SECOND, LINKED, verdict_against(FORMER, THEN_MS), verdict_against(OLDER, THEN_MS + 1)],
            False,
            1,
        ),
    },
)
def test_which_justified_emergency_lets_ben_act_alone_again(facts, restores_trust, verdicts_left):
    state = given(*facts)
    assert review_lifts_cosigner_need(CASES.get(state, CASE), state) is restores_trust

    execute(state, ReviewCase(CASE, "justified"))

    assert len(load_verdicts_against(state, BEN)) == verdicts_left
