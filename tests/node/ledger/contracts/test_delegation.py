from collections.abc import Sequence
from pathlib import Path

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import ConsentGranted, ConsentRevoked, EndExclusion, Exclude, Grant, Revoke
from caretrace.protocol.people import Delegate, DelegationEnded, DelegationMade, EndDelegation, RevokePractitioner
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.people import DELEGATES_MAX
from node.ledger.contracts.signers import DELEGATES, may_act_for_patient
from tests.support.json_views import audit
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story

TREATMENT = provision(purposes=("TREAT",))
DORA = Actor("dora")


def story_with_dora(path: Path | None = None) -> Story:
    story = Story(path=path)
    story.register(DORA, "west")
    return story


def delegate(story: Story, who: Actor = DORA, scopes: Sequence[str] = ("consent",), days: int = 30) -> Outcome:
    arguments = Delegate(who.key, tuple(scopes), story.time_s + days * DAY_S)
    return story.do("identity.delegate", arguments, [story.pia])


def grant_as_dora(story: Story) -> Outcome:
    return story.do("consent.grant", Grant(TREATMENT, None, story.pia.key), [DORA], "west")


def test_a_delegate_grants_and_revokes_for_the_patient_and_every_act_says_who_acted() -> None:
    story = story_with_dora()
    made = delegate(story)

    granted = grant_as_dora(story)
    consent = derived_id(granted.id)
    revoked = story.do("consent.revoke", Revoke(consent), [DORA], "west")

    assert made.events == (DelegationMade(story.pia.key, DORA.key, ("consent",), made.events[0].until_s),)
    assert granted.events == (ConsentGranted(consent, story.pia.key, DORA.key),)
    assert revoked.events == (ConsentRevoked(consent, story.pia.key, DORA.key),)


def test_a_delegate_shuts_out_and_lets_in_again() -> None:
    story = story_with_dora()
    delegate(story)

    shut = story.do("consent.exclude", Exclude(provision("deny"), False, story.pia.key), [DORA], "west")
    ended = story.do("consent.end_exclusion", EndExclusion(derived_id(shut.id)), [DORA], "west")

    assert (shut.code, ended.code) == ("ok", "ok")


def test_nobody_acts_for_a_patient_who_has_not_let_them() -> None:
    story = story_with_dora()
    consent = story.grant(TREATMENT)

    assert grant_as_dora(story).code == "delegation.not_given"
    assert story.do("consent.revoke", Revoke(consent), [DORA], "west").code == "consent.not_yours"


def test_a_practitioner_who_was_revoked_acts_for_nobody_and_reads_nothing_that_was_permitted_before() -> None:
    # Attack: the hospital revokes a physician whose key was stolen, and the thief goes on as the patient's delegate.
    story = story_with_dora()
    delegate(story, story.ben, scopes=["read", "consent"])
    permit = derived_id(story.request().id)

    story.do("identity.revoke_practitioner", RevokePractitioner(story.ben.key), [service("south")], "south")
    granted = story.do("consent.grant", Grant(TREATMENT, None, story.pia.key), [story.ben], "south")

    assert story.serve(permit).code == granted.code == "delegation.not_given"
    assert story.request().code == "identity.revoked"


def test_a_delegate_does_nothing_beyond_the_scope() -> None:
    story = story_with_dora()
    delegate(story, scopes=["read"])

    assert grant_as_dora(story).code == "delegation.not_given"


def test_a_delegation_ends_by_block_time() -> None:
    story = story_with_dora()
    delegate(story, days=1)
    story.wait(DAY_S + 1)

    assert grant_as_dora(story).code == "delegation.not_given"
    assert not may_act_for_patient(story.ledger.state, story.pia.key, DORA.key, "consent", story.time_s)


@pytest.mark.parametrize("who", ["pia", "dora"])
def test_the_patient_and_the_delegate_may_end_it_and_what_was_granted_stands(who: str) -> None:
    story = story_with_dora()
    delegate(story)
    consent = derived_id(grant_as_dora(story).id)
    signer, payer = (story.pia, "north") if who == "pia" else (DORA, "west")

    ended = story.do("identity.end_delegation", EndDelegation(story.pia.key, DORA.key), [signer], payer)

    assert ended.events == (DelegationEnded(story.pia.key, DORA.key, signer.key),)
    assert grant_as_dora(story).code == "delegation.not_given"
    assert DELEGATES.get(story.ledger.state, story.pia.key) == ()
    assert story.do("consent.revoke", Revoke(consent), [story.pia]).code == "ok"


def test_nobody_else_ends_a_delegation_and_none_is_ended_twice() -> None:
    story = story_with_dora()
    delegate(story)
    end = EndDelegation(story.pia.key, DORA.key)

    assert story.do("identity.end_delegation", end, [story.ben], "south").code == "delegation.not_yours"
    assert story.do("identity.end_delegation", end, [story.pia]).code == "ok"
    assert story.do("identity.end_delegation", end, [story.pia]).code == "delegation.not_found"


def test_a_delegate_hands_nothing_on() -> None:
    story = story_with_dora()
    delegate(story)
    arguments = Delegate(story.ben.key, ("consent",), story.time_s + DAY_S)

    handed_on = story.do("identity.delegate", arguments, [DORA], "west")

    assert handed_on.code == "ok", "for herself she may"
    assert story.do("consent.grant", Grant(TREATMENT, None, story.pia.key), [story.ben], "south").code == (
        "delegation.not_given"
    )


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        pytest.param(lambda story: Delegate(story.pia.key, ("consent",), 2**40), "delegation.self", id="oneself"),
        pytest.param(lambda _: Delegate(Actor("nobody").key, ("consent",), 2**40), "delegation.unknown", id="nobody"),
        pytest.param(lambda _: Delegate(DORA.key, (), 2**40), "delegation.scopes", id="nothing"),
        pytest.param(lambda _: Delegate(DORA.key, ("read", "read"), 2**40), "delegation.scopes", id="twice"),
        pytest.param(lambda _: Delegate(DORA.key, ("everything",), 2**40), "delegation.scopes", id="unknown"),
        pytest.param(lambda _: Delegate(DORA.key, ("read",), 1), "delegation.period_over", id="over"),
    ],
)
def test_a_delegation_that_cannot_be_meant_is_refused(arguments: object, code: str) -> None:
    story = story_with_dora()
    assert callable(arguments)

    assert story.do("identity.delegate", arguments(story), [story.pia]).code == code


def test_whoever_acts_for_themselves_names_nobody() -> None:
    story = story_with_dora()

    assert story.do("consent.grant", Grant(TREATMENT, None, story.pia.key), [story.pia]).code == "delegation.self"


def test_so_many_act_for_one_patient_and_those_whose_time_is_over_make_room() -> None:
    story = story_with_dora()
    people = [Actor(f"friend {number}") for number in range(DELEGATES_MAX)]
    for person in people:
        story.register(person)
        assert delegate(story, person, days=1).code == "ok"

    too_many = delegate(story)
    again = delegate(story, people[0], days=2)
    story.wait(DAY_S + 10)
    room = delegate(story)

    assert [too_many.code, again.code, room.code] == ["delegation.too_many", "ok", "ok"]
    assert DELEGATES.get(story.ledger.state, story.pia.key) == (people[0].key, DORA.key)


def test_the_trail_of_the_patient_and_of_the_delegate_say_who_acted_for_whom(tmp_path: Path) -> None:
    story = story_with_dora(tmp_path / "ledger")
    delegate(story)
    granted = grant_as_dora(story)

    for subject in (story.pia, DORA):
        line = next(
            line
            for line in audit(story.ledger, subject.key, story.ledger.head.height)
            if line["transaction"] == granted.id.hex()
        )
        assert (line["actor"], line["for"], line["member"]) == (
            encode_did(DORA.key),
            encode_did(story.pia.key),
            "west",
        )
