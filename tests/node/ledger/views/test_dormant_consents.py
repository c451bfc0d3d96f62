"""When a consent is in force, and who cannot use it (``DormantRecipient``, and docs/spec/contracts/people.md)."""

from caretrace.protocol.study import Plan, add_names_clause
from node.ledger.contracts.entries import CONSENTS, FOLLOWED, USES
from node.ledger.contracts.study import PLANS
from node.ledger.views.consent_status import consent_status, grantees_paused_by_hospital_change, is_consent_paused
from tests.support.given_state import (
    BEN,
    EVA,
    GRANT,
    NOBODY,
    NOW_S,
    PIA,
    SAM,
    STUDY,
    TEAM,
    THEN_MS,
    care_team,
    delegate,
    deny,
    encrypted_rule,
    exclusion,
    for_south,
    for_study,
    given,
    grant,
    joined_by_consent,
    merged,
    moved,
    permit,
    practitioner,
    removed,
    since,
    study,
    until,
    version,
    withdrawn,
)
from tests.support.tables import table

FOR_BEN = permit(practitioners=(BEN,))
REVOKED = practitioner(BEN, revoked_ms=THEN_MS)
WITH_CRITERIA = PLANS.put(Plan((("icd10:E11",),), "shifted", True), STUDY, 1)


def status_of(*facts):
    state = given(*facts)
    return consent_status(state, GRANT, CONSENTS.get(state, GRANT), NOW_S)


@table(
    "fact, status",
    {
        "in its first second": (grant(for_south(period=since(NOW_S))), "active"),
        "before that": (grant(for_south(period=since(NOW_S + 1))), "pending"),
        "in its last second": (grant(for_south(period=until(NOW_S))), "active"),
        "after that": (grant(for_south(period=until(NOW_S - 1))), "expired"),
        "a consent that was ended": (grant(FOR_BEN, ended_ms=THEN_MS), "revoked"),
        "an exclusion that was ended": (exclusion(deny(), GRANT, ended_ms=THEN_MS), "ended"),
        "an exclusion": (exclusion(deny(practitioners=(BEN,)), GRANT), "active"),
    },
)
def test_the_status_follows_from_a_consents_own_times(fact, status):
    assert status_of(REVOKED, fact) == (status, False, [])


@table(
    "facts, reasons, is_dormant",
    {
        "a valid enrolment": ([grant(FOR_BEN)], [], False),
        "not enrolled yet": ([grant(permit(practitioners=(NOBODY,)))], [], False),
        "revoked": ([grant(FOR_BEN), REVOKED], ["revoked"], True),
        "expired": ([grant(FOR_BEN), practitioner(BEN, valid_until_s=NOW_S - 1)], ["expired"], True),
        "not begun": ([grant(FOR_BEN), practitioner(BEN, valid_from_s=NOW_S + 1)], ["not-yet-valid"], True),
        "moved": ([grant(FOR_BEN), moved(BEN)], ["moved"], True),
        "one use is left": ([grant(FOR_BEN, uses=2), USES.put(1, GRANT, BEN)], [], False),
        "none is left": ([grant(FOR_BEN, uses=2), USES.put(2, GRANT, BEN)], ["used-up"], True),
        "one of two": ([grant(permit(practitioners=(BEN, EVA))), REVOKED], ["revoked"], False),
        "a care team": ([care_team(BEN), grant(permit(care_teams=(TEAM,))), REVOKED], ["revoked"], True),
        "an empty care team": ([care_team(), grant(permit(care_teams=(TEAM,)))], [], True),
        "everybody": ([grant(permit()), REVOKED], [], False),
        "a hospital": ([grant(for_south())], [], False),
        "a removed hospital": ([grant(for_south()), removed("south")], ["removed"], True),
        "a role there": ([grant(permit(roles=("south/nurse",))), removed("south")], ["removed"], True),
        "a hospital with a successor": ([grant(for_south()), merged("south", into="east")], [], False),
        "a permit below a general denial": ([grant(deny(FOR_BEN)), REVOKED], ["revoked"], True),
        "a denial that names the reader": ([grant(deny(permit(), practitioners=(BEN,))), REVOKED], ["revoked"], True),
        "a study": ([study(), grant(for_study())], [], False),
        "an unknown study": ([grant(for_study())], ["study-closed"], True),
        "a withdrawal in its block": ([study(), grant(for_study()), withdrawn(THEN_MS)], ["withdrawn"], True),
        "a withdrawal before it": ([study(), grant(for_study()), withdrawn()], [], False),
        "a new version in its block": ([study(version=2, time_ms=THEN_MS), grant(for_study())], ["new-version"], True),
        "it agrees to that version": ([study(version=2, time_ms=THEN_MS), joined_by_consent(agreed=2)], [], False),
        "a delegate's, after a withdrawal": (
            [study(), withdrawn(), delegate(SAM), joined_by_consent(delegate=SAM)],
            ["needs-patient"],
            True,
        ),
        "a delegate's that takes part, after an encrypted withdrawal": (
            [study(), encrypted_rule(THEN_MS), delegate(SAM), joined_by_consent(delegate=SAM)],
            [],
            False,
        ),
        "single records of a study with criteria": (
            [study(), WITH_CRITERIA, grant(for_study())],
            ["export-only"],
            True,
        ),
        "the same with names": ([study(), WITH_CRITERIA, grant(add_names_clause(for_study(), (STUDY,)))], [], False),
        "taking part in a study with criteria": ([study(), WITH_CRITERIA, joined_by_consent()], [], False),
    },
)
def test_a_consent_is_dormant_if_none_of_its_recipients_can_use_it(facts, reasons, is_dormant):
    status = status_of(*facts)

    assert ([each.reason for each in status.dormant_for], status.is_dormant) == (reasons, is_dormant)


@table(
    "facts, paused, decides_nothing",
    {
        "a consent for him": ([grant(FOR_BEN)], [BEN], True),
        "from the block of the move": ([grant(FOR_BEN, time_ms=THEN_MS + 1)], [BEN], True),
        "from after the move": ([grant(FOR_BEN, time_ms=THEN_MS + 2)], [], False),
        "she has followed him": ([grant(FOR_BEN), FOLLOWED.put(1, PIA, BEN)], [], False),
        "under protocol version 3": ([grant(FOR_BEN), version(3)], [BEN], True),
        "before protocol version 3": ([grant(FOR_BEN), version(2)], [], False),
        "a revoked consent": ([grant(FOR_BEN, ended_ms=THEN_MS)], [], False),
        "in its last second": ([grant(permit(practitioners=(BEN,), period=until(NOW_S)))], [BEN], True),
        "after that": ([grant(permit(practitioners=(BEN,), period=until(NOW_S - 1)))], [], False),
        "an empty care team": ([care_team(), grant(permit(care_teams=(TEAM,)))], [], False),
        "also for a colleague": ([grant(permit(practitioners=(BEN, EVA)))], [BEN], False),
        "also for a hospital": ([grant(for_south(practitioners=(BEN,)))], [BEN], False),
        "also for a role": ([grant(permit(practitioners=(BEN,), roles=("east/nurse",)))], [BEN], False),
        "also for a study": ([grant(for_study(practitioners=(BEN,)))], [BEN], False),
        "for everybody, and for him": ([grant(permit(FOR_BEN))], [BEN], False),
        "its denials still count": ([grant(permit(permit(), deny(), practitioners=(BEN,)))], [BEN], False),
        "a denial of him": ([grant(for_south(deny(practitioners=(BEN,))))], [], False),
        "a denial of him with an exception": ([grant(deny(deny(), permit(), practitioners=(BEN,)))], [BEN], False),
        "with a further denial": ([grant(for_south(deny(deny(), practitioners=(BEN,))))], [], False),
        "with an exception for another": ([grant(deny(permit(members=("east",)), practitioners=(BEN,)))], [], False),
        "an exclusion of him with an exception": ([exclusion(deny(permit(), practitioners=(BEN,)), GRANT)], [], False),
        "an exclusion of all but him": ([exclusion(deny(FOR_BEN), GRANT)], [BEN], False),
    },
)
def test_what_is_paused_after_bens_move(facts, paused, decides_nothing):
    state = given(moved(BEN), *facts)
    entry = CONSENTS.get(state, GRANT)

    assert grantees_paused_by_hospital_change(state, entry, NOW_S) == paused
    assert is_consent_paused(state, entry, paused) is decides_nothing
