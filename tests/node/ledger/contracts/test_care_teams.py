import pytest

from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import CARE_TEAM_SIZE_MAX, CareTeamChanged, ChangeCareTeam, Grant, Revoke
from caretrace.protocol.people import Delegate
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.consent import CARE_TEAM_LISTS, CARE_TEAMS, CARE_TEAMS_MAX
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S, Story

EVE = Actor("eve")
DORA = Actor("dora")


def change(
    story: Story, team: bytes | None, *joining: Actor, leaving: tuple[Actor, ...] = (), signer: Actor | None = None
) -> Outcome:
    names = ([each.key for each in joining], [each.key for each in leaving])
    patient = None if signer is None else story.pia.key
    arguments = ChangeCareTeam(team, *map(tuple, names), patient)
    return story.do("consent.change_care_team", arguments, [signer or story.pia], "west" if signer else "north")


def formed(story: Story, *practitioners: Actor) -> bytes:
    outcome = change(story, None, *practitioners)
    assert outcome.code == "ok", outcome
    return derived_id(outcome.id)


def test_whoever_joins_a_care_team_may_read_without_a_new_grant_and_whoever_leaves_may_not() -> None:
    story = Story()
    team = formed(story, EVE)
    story.grant(provision(care_teams=(team,), purposes=("TREAT",)))
    assert story.request().code == "consent.denied"

    joined = change(story, team, story.ben)
    permit = story.request()
    left = change(story, team, leaving=(story.ben,))

    assert joined.events == (CareTeamChanged(team, story.pia.key, (story.ben.key,), (), None),)
    assert left.events == (CareTeamChanged(team, story.pia.key, (), (story.ben.key,), None),)
    assert permit.code == "ok"
    assert story.serve(derived_id(permit.id)).code == "consent.denied"
    assert story.request().code == "consent.denied"


def test_a_delegate_keeps_a_care_team_only_where_the_patient_let_them() -> None:
    story = Story()
    story.register(DORA, "west")
    team = formed(story, EVE)

    def let(*scopes: str) -> None:
        story.do("identity.delegate", Delegate(DORA.key, scopes, story.time_s + DAY_S), [story.pia])

    let("consent")
    assert change(story, team, story.ben, signer=DORA).code == "delegation.not_given"
    let("care-team")
    assert change(story, team, story.ben, signer=DORA).events[0].delegate == DORA.key


def test_nobody_uses_or_changes_a_care_team_of_another_patient() -> None:
    story = Story()
    zoe = Actor("zoe")
    story.register(zoe)
    team = formed(story, story.ben)

    theirs = ChangeCareTeam(team, (EVE.key,), ())
    granted = Grant(provision(care_teams=(team,), purposes=("TREAT",)), None)

    assert story.do("consent.change_care_team", theirs, [zoe]).code == "team.not_found"
    assert story.do("consent.grant", granted, [zoe]).code == "team.not_found"


def test_a_team_that_everybody_has_left_counts_no_more_and_may_begin_again() -> None:
    story = Story()
    teams = [formed(story, EVE) for _ in range(CARE_TEAMS_MAX)]
    assert change(story, None, EVE).code == "team.too_many"

    assert change(story, teams[0], leaving=(EVE,)).code == "ok"

    assert CARE_TEAM_LISTS.get(story.ledger.state, story.pia.key) == tuple(teams[1:])
    assert change(story, teams[0], story.ben).code == "ok"
    entry = CARE_TEAMS.get(story.ledger.state, teams[0])
    assert entry is not None
    assert entry.practitioners == (story.ben.key,)


@pytest.mark.parametrize(
    ("joining", "leaving", "code"),
    [
        ([], [], "team.same"),
        ([EVE], [], "team.same"),
        ([], [DORA], "team.same"),
        ([Actor(f"nurse {number}") for number in range(CARE_TEAM_SIZE_MAX)], [], "team.too_large"),
    ],
    ids=["nothing", "in it already", "not in it", "too many"],
)
def test_a_change_that_cannot_be_meant_is_refused(joining: list[Actor], leaving: list[Actor], code: str) -> None:
    story = Story()
    team = formed(story, EVE)

    assert change(story, team, *joining, leaving=tuple(leaving)).code == code


def test_a_consent_for_a_care_team_ends_like_any_other() -> None:
    story = Story()
    consent = story.grant(provision(care_teams=(formed(story, story.ben),), purposes=("TREAT",)))
    assert story.request().code == "ok"

    story.do("consent.revoke", Revoke(consent), [story.pia])

    assert story.request().code == "consent.denied"
