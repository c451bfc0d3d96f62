import pytest

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import Grant
from caretrace.protocol.people import (
    AppointGuardian,
    Delegate,
    EndDelegation,
    GuardianAppointed,
    GuardianshipEnded,
)
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts.signers import DELEGATES, GUARDIANS
from tests.support.fixtures.guardians_fixtures import DORA, SCOPES, appoint, end
from tests.support.governance_ledger import vote_out
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story


@pytest.fixture
def story(protocol_version: int) -> Story:
    """Pia is a patient of north and cannot sign; a court has appointed dora of west."""
    story = Story(version=protocol_version)
    story.register(DORA, "west")
    return story


def read(story: Story) -> str:
    return story.do("access.request", RequestAccess(story.record, "FAMRQT"), [DORA], "west").code


def test_a_guardian_attested_by_two_hospitals_reads_and_grants_until_the_end(story: Story) -> None:
    before = read(story)

    appointed = appoint(story)

    until_s = appointed.events[0].until_s
    assert appointed.events == (GuardianAppointed(story.pia.key, DORA.key, "south", "north", SCOPES, until_s),)
    assert (before, read(story)) == ("identity.not_practitioner", "ok")
    grant = Grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)), None, story.pia.key)
    assert story.do("consent.grant", grant, [DORA], "west").code == "ok"
    story.wait(31 * DAY_S)
    assert read(story) == "identity.not_practitioner"


@pytest.mark.parametrize(
    ("protocol_version", "member", "again"),
    [
        (1, "north", "guardian.not_found"),
        (RELEASED, "north", "delegation.not_found"),
        (RELEASED, "south", "guardian.not_found"),
    ],
)
def test_either_hospital_ends_it_and_nobody_elses(story: Story, member: str, again: str) -> None:
    appoint(story)

    others = end(story, "west")
    ended = end(story, member)

    assert others.code == "guardian.not_found"
    assert ended.events == (GuardianshipEnded(story.pia.key, DORA.key, member),)
    assert read(story) == "identity.not_practitioner"
    assert DELEGATES.get(story.ledger.state, story.pia.key) == ()
    assert end(story, member).code == again


@pytest.mark.parametrize("who", ["pia", "dora"])
def test_the_patient_or_the_guardian_ends_it(story: Story, who: str) -> None:
    appoint(story)
    signer, payer = (story.pia, "north") if who == "pia" else (DORA, "west")

    ended = story.do("identity.end_delegation", EndDelegation(story.pia.key, DORA.key), [signer], payer)

    assert ended.code == "ok"
    assert read(story) == "identity.not_practitioner"
    assert end(story, "north").code == "delegation.not_found"


def test_one_hospital_alone_appoints_nobody(story: Story) -> None:
    alone = story.do(
        "identity.appoint_guardian",
        AppointGuardian(story.pia.key, DORA.key, SCOPES, story.time_s + DAY_S),
        [service("north")],
        "north",
    )
    with_a_person = story.do(
        "identity.appoint_guardian",
        AppointGuardian(story.pia.key, DORA.key, SCOPES, story.time_s + DAY_S),
        [DORA, service("north")],
        "north",
    )

    assert (alone.code, with_a_person.code) == ("signers.count", "guardian.members")


def test_a_removed_hospital_attests_nobody(story: Story) -> None:
    vote_out(story, "south")

    assert appoint(story, "south", "north").code == "guardian.members"


def test_one_of_the_two_knows_the_patient(story: Story) -> None:
    assert appoint(story, "south", "west").code == "guardian.not_concerned"


@pytest.mark.parametrize("protocol_version", [1])
def test_before_version_6_what_the_patient_has_delegated_stays_theirs(story: Story) -> None:
    until_s = story.time_s + DAY_S
    story.do("identity.delegate", Delegate(DORA.key, ("read",), until_s), [story.pia])

    during = appoint(story)
    story.wait(2 * DAY_S)
    after = appoint(story)
    story.do("identity.delegate", Delegate(DORA.key, ("read",), story.time_s + DAY_S), [story.pia])

    assert (during.code, after.code) == ("guardian.delegated", "ok")
    assert GUARDIANS.get(story.ledger.state, story.pia.key, DORA.key) == ()
    assert end(story, "north").code == "guardian.not_found"


def test_two_hospitals_prolong_what_they_have_attested(story: Story) -> None:
    appoint(story, days=1)

    assert appoint(story, "north", "west", scopes=("read",)).code == "ok"
    assert end(story, "south").code == "guardian.not_found"
    assert end(story, "west").code == "ok"


def test_the_rules_for_delegates_hold_for_guardians(story: Story) -> None:
    codes = [
        appoint(story, guardian=story.pia).code,
        appoint(story, guardian=Actor("nobody")).code,
        appoint(story, scopes=()).code,
        appoint(story, scopes=("everything",)).code,
        appoint(story, days=-1).code,
        appoint(story, patient=story.ben).code,
    ]

    assert codes == [
        *("delegation.self", "delegation.unknown", "delegation.scopes", "delegation.scopes"),
        *("delegation.period_over", "identity.not_patient"),
    ]


@pytest.mark.parametrize(
    ("version", "member", "may_end"), [(5, "north", False), (6, "east", False), (6, "north", True)]
)
def test_from_version_6_a_hospital_of_the_patient_can_end_their_own_delegation(
    version: int, member: str, may_end: bool
) -> None:
    story = Story(version=version)
    story.register(DORA, "west")
    story.do("identity.delegate", Delegate(DORA.key, SCOPES, story.time_s + DAY_S), [story.pia])

    assert (end(story, member).code, read(story)) == (
        ("ok", "identity.not_practitioner") if may_end else ("guardian.not_found", "ok")
    )
