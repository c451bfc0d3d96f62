"""Protocol version 4: the fence, and exclusions that bind delegates."""

import pytest

from caretrace.protocol.consent import ChangeCareTeam, EndExclusion, Exclude, Grant
from caretrace.protocol.members import Upgrade
from caretrace.protocol.people import (
    Delegate,
    EndDelegation,
)
from caretrace.protocol.transaction import METHODS, derived_id
from caretrace.protocol.versions import FORM
from node.ledger.contracts.access_decisions import applicable_provision_count
from node.ledger.contracts.protocol import version_in_force
from node.ledger.execution.includable import AdmissionError, BlockInvalidError, check_delegate_exclusions
from tests.support.governance_ledger import Council
from tests.support.json_views import predict_access_decision
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S, Story

OTTO = Actor("otto")
DORA = Actor("dora")
SCOPES = ("read", "consent", "care-team")


def test_versions_4_and_5_add_only_calls_that_enter_no_trail_of_a_patient() -> None:
    newer = {name for name, method in METHODS.items() if FORM < method.since <= 5}

    assert newer == {"network.propose/3", "study.admit", "study.register/2"}


def test_only_an_empty_block_states_version_4_and_the_next_one_may_follow_at_once() -> None:
    council = Council(version=3)
    upgrade = Upgrade(4, (council.time_ms // 60_000 + 1) * 60_000)
    council.decide(upgrade.proposed_by("north"), "north", "south", "east")
    council.time_ms = upgrade.at_ms

    with pytest.raises(BlockInvalidError, match="must contain no transactions"):
        council.add_record("laboratory")
    council.order()
    council.order()
    with pytest.raises(BlockInvalidError, match="the block is empty"):
        council.order()
    council.add_record("laboratory")

    assert [header.version for header, *_ in council.ledger.blocks[-4:]] == [3, 4, 3, 3]
    assert version_in_force(council.ledger.state) == 4


# --- Exclusions that bind delegates -----------------------------------------------------------------------------------


def family(version: int) -> Story:
    story = Story(version=version)
    story.register(OTTO)
    story.register(DORA)
    for each in (OTTO, DORA, story.ben):
        story.do("identity.delegate", Delegate(each.key, SCOPES, story.time_s + DAY_S), [story.pia])
    return story


def exclude(story: Story, **whom: object) -> EndExclusion:
    outcome = story.do("consent.exclude", Exclude(provision("deny", **whom), False), [story.pia])
    assert outcome.code == "ok"
    return EndExclusion(derived_id(outcome.id))


@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize(
    ("whom", "signer", "is_bound"),
    [
        ({"practitioners": (OTTO.key,)}, "otto", True),
        ({"practitioners": (OTTO.key,)}, "dora", True),
        ({"practitioners": (OTTO.key,)}, "pia", False),
        ({"members": ("south",)}, "ben", True),
        ({"roles": ("south/physician",)}, "ben", True),
        ({}, "ben", True),
        ({"members": ("east",)}, "ben", False),
        ({"members": ("south",)}, "otto", False),
    ],
)
def test_who_may_end_an_exclusion(version: int, whom: dict[str, object], signer: str, is_bound: bool) -> None:
    story = family(version)
    payer = "south" if signer == "ben" else "north"
    ending = story.sign("consent.end_exclusion", exclude(story, **whom), [Actor(signer)], payer)

    if is_bound:
        with pytest.raises(AdmissionError, match="only the patient"):
            check_delegate_exclusions(ending, story.ledger.state, story.time_s)
    else:
        check_delegate_exclusions(ending, story.ledger.state, story.time_s)
    assert story.order(ending)[0].code == ("consent.binds_delegate" if is_bound and version == 4 else "ok")


def test_a_delegate_neither_ends_the_exclusion_of_his_team_nor_leaves_the_team() -> None:
    story = family(4)
    team = derived_id(story.do("consent.change_care_team", ChangeCareTeam(None, (story.ben.key,), ()), [story.pia]).id)
    ending = exclude(story, care_teams=(team,))
    leaving = ChangeCareTeam(team, (), (story.ben.key,), story.pia.key)

    assert story.do("consent.end_exclusion", ending, [story.ben], "south").code == "consent.binds_delegate"
    assert story.do("consent.change_care_team", leaving, [story.ben], "south").code == "consent.binds_delegate"


def test_a_delegate_ends_his_own_exclusion_of_another_delegate_but_not_of_himself() -> None:
    story = family(4)

    def set_and_end(whom: Actor) -> str:
        call = Exclude(provision("deny", practitioners=(whom.key,)), False, story.pia.key)
        ending = EndExclusion(derived_id(story.do("consent.exclude", call, [OTTO]).id))
        return story.do("consent.end_exclusion", ending, [OTTO]).code

    assert (set_and_end(DORA), set_and_end(OTTO)) == ("ok", "consent.binds_delegate")


@pytest.mark.parametrize("version", [3, 4])
def test_an_excluded_delegate_adds_nobody_to_a_team_but_can_remove_people(version: int) -> None:
    story = family(version)
    friend = Actor("friend")
    team = derived_id(story.do("consent.change_care_team", ChangeCareTeam(None, (story.ben.key,), ()), [story.pia]).id)
    exclude(story, practitioners=(OTTO.key,), categories=("laboratory",))
    adding = story.sign("consent.change_care_team", ChangeCareTeam(team, (friend.key,), (), story.pia.key), [OTTO])
    removing = ChangeCareTeam(team, (), (story.ben.key,), story.pia.key)

    with pytest.raises(AdmissionError, match="only the patient"):
        check_delegate_exclusions(adding, story.ledger.state, story.time_s)
    assert story.order(adding)[0].code == ("consent.binds_delegate" if version == 4 else "ok")
    assert story.do("consent.change_care_team", removing, [OTTO]).code == "ok"


# --- Grants of an excluded delegate -----------------------------------------------------------------------------------


def with_grant_of_otto(version: int, *, is_excluded_first: bool = True, **limits: object) -> tuple[Story, bytes]:
    """Pia hides her results from Otto, who lets Ben read everything. Return also a record that is not hidden."""
    story = Story(version=version)
    story.register(OTTO)
    story.do("identity.delegate", Delegate(OTTO.key, SCOPES, story.time_s + DAY_S), [story.pia])
    grant = Grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)), None, story.pia.key)
    steps = [
        lambda: exclude(story, practitioners=(OTTO.key,), categories=("laboratory",), **limits),
        lambda: story.do("consent.grant", grant, [OTTO]),
    ]
    for step in steps if is_excluded_first else reversed(steps):
        step()
    return story, story.add_record("allergy")


def at_holder(story: Story, reader: Actor, record: bytes, purpose: str = "TREAT") -> str:
    return predict_access_decision(story.ledger.state, reader.key, record, purpose, story.time_s)["decision"]


@pytest.mark.parametrize("version", range(5))
@pytest.mark.parametrize("is_excluded_first", [True, False])
def test_a_delegates_grant_does_not_open_what_is_hidden_from_him(version: int, is_excluded_first: bool) -> None:
    story, other = with_grant_of_otto(version, is_excluded_first=is_excluded_first)

    assert [at_holder(story, story.ben, each) for each in (story.record, other)] == ["deny", "permit"]
    assert [story.request(each).code for each in (story.record, other)] == [
        "consent.denied" if version == 4 else "ok",
        "ok",
    ]

    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
    assert (at_holder(story, story.ben, story.record), story.request().code) == ("permit", "ok")


@pytest.mark.parametrize(("is_excluded_first", "decision"), [(True, "deny"), (False, "permit")])
def test_after_a_delegation_only_earlier_exclusions_limit_its_grants(is_excluded_first: bool, decision: str) -> None:
    story, _ = with_grant_of_otto(4, is_excluded_first=is_excluded_first)

    assert story.do("identity.end_delegation", EndDelegation(story.pia.key, OTTO.key), [OTTO]).code == "ok"

    assert at_holder(story, story.ben, story.record) == decision


def test_a_delegate_cannot_get_past_an_exclusion_by_stating_another_purpose() -> None:
    story, _ = with_grant_of_otto(4, purposes=("FAMRQT",))

    assert (at_holder(story, OTTO, story.record, "HPAYMT"), story.request().code) == ("deny", "consent.denied")


def test_the_exclusions_of_delegates_count_towards_the_work_of_a_block() -> None:
    story, _ = with_grant_of_otto(4)
    about = (story.ledger.state, story.pia.key, story.ben.key, "south")

    assert [applicable_provision_count(*about, version=version) for version in (3, 4)] == [1, 2]
