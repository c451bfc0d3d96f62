from collections.abc import Sequence

import pytest

from caretrace.protocol.consent import EndExclusion, Exclude, Grant
from caretrace.protocol.members import ReplaceKeys
from caretrace.protocol.people import (
    Delegate,
    KeyRotated,
    ObjectToRecovery,
    RecoveryConfirmed,
    RecoveryEnded,
    RecoveryStarted,
)
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.entries import PEOPLE
from node.ledger.contracts.people import RECOVERY_WAIT_MS
from node.ledger.contracts.signers import RECOVERY_LIFETIME_MS
from tests.support.fixtures.recovered_keys_fixtures import AT, DORA, EMIL, NEW, choose, confirm, finish, start
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, of_member
from tests.support.story import Story

TREATMENT = provision(purposes=("TREAT",))
FAY = Actor("fay")


def story_with_parties(parties: Sequence[Actor] = (DORA, EMIL, FAY)) -> Story:
    story = Story()
    for party in (DORA, EMIL, FAY):
        story.register(party, AT[party.name])
    assert choose(story, parties).code == "ok"
    return story


def test_two_whom_the_patient_chose_give_her_another_key_after_seven_days() -> None:
    story = story_with_parties()

    started = start(story)
    confirmed = confirm(story)
    too_soon = finish(story)
    story.wait(RECOVERY_WAIT_MS // 1000)
    finished = finish(story)

    assert started.events == (RecoveryStarted(story.pia.key, DORA.key, NEW.key),)
    assert isinstance(confirmed.events[0], RecoveryConfirmed)
    assert too_soon.code == "recovery.too_soon"
    assert finished.events == (RecoveryEnded(story.pia.key), KeyRotated(story.pia.key, "north"))
    entry = PEOPLE.get(story.ledger.state, story.pia.key)
    assert entry is not None
    assert (entry.signing_key, entry.sealing_key) == (NEW.key, NEW.sealing_key)
    assert story.do("consent.grant", Grant(TREATMENT, None), [NEW]).code == "ok"


def test_the_old_key_objects_and_nothing_has_happened() -> None:
    story = story_with_parties()
    start(story)
    confirm(story)

    objected = story.do("identity.object_to_recovery", ObjectToRecovery(), [story.pia])
    story.wait(RECOVERY_WAIT_MS // 1000)

    assert objected.events == (RecoveryEnded(story.pia.key),)
    assert finish(story).code == "recovery.not_found"
    assert story.do("consent.grant", Grant(TREATMENT, None), [story.pia]).code == "ok"


def test_no_one_party_alone_and_no_one_member_alone_recovers_a_key() -> None:
    story = story_with_parties()
    start(story, EMIL)

    by_the_same = confirm(story, EMIL)
    by_the_same_member = confirm(story, FAY)
    story.wait(RECOVERY_WAIT_MS // 1000)

    assert by_the_same.code == by_the_same_member.code == "recovery.one_member"
    assert finish(story).code == "recovery.not_found"


def test_the_second_confirms_the_very_key_that_the_first_named() -> None:
    story = story_with_parties()
    start(story)

    assert confirm(story, new=Actor("another key")).code == "recovery.not_found"


def test_nothing_is_granted_while_a_confirmed_recovery_is_under_way_but_much_is_shut_out() -> None:
    # Attack: whoever has stolen the key grants what they can before the owner gets another.
    story = story_with_parties()
    start(story)
    before = story.do("consent.grant", Grant(TREATMENT, None), [story.pia])
    confirm(story)

    during = story.do("consent.grant", Grant(TREATMENT, None), [story.pia])
    shut = story.do("consent.exclude", Exclude(provision("deny"), False), [story.pia])

    assert [before.code, during.code, shut.code] == ["ok", "recovery.under_way", "ok"]


def test_nobody_is_let_act_and_no_exclusion_ends_while_a_confirmed_recovery_is_under_way() -> None:
    # Attack: whoever has stolen the key lets a friend read in its owner's place, who goes on when she has another key.
    story = story_with_parties()
    shut = story.do("consent.exclude", Exclude(provision("deny"), False), [story.pia])
    start(story)
    confirm(story)

    delegated = story.do("identity.delegate", Delegate(FAY.key, ("read",), story.time_s + 9999), [story.pia])
    ended = story.do("consent.end_exclusion", EndExclusion(derived_id(shut.id)), [story.pia])

    assert (delegated.code, ended.code) == ("recovery.under_way", "recovery.under_way")


def test_a_recovery_that_nobody_finishes_is_over_after_thirty_days() -> None:
    story = story_with_parties()
    start(story)
    confirm(story)
    story.wait(RECOVERY_LIFETIME_MS // 1000)

    assert finish(story).code == "recovery.not_found"
    assert story.do("consent.grant", Grant(TREATMENT, None), [story.pia]).code == "ok"
    assert start(story).code == "ok"


def test_a_stranger_starts_nothing() -> None:
    story = story_with_parties([DORA, EMIL])

    assert start(story, FAY).code == "recovery.not_chosen"


def test_one_recovery_at_most_is_confirmed_and_the_parties_stay_meanwhile() -> None:
    story = story_with_parties()
    start(story)

    assert choose(story, [DORA, FAY]).code == "recovery.under_way"
    confirm(story)
    assert start(story, EMIL, Actor("another key")).code == "recovery.under_way"


def test_one_party_alone_keeps_the_others_from_no_recovery() -> None:
    # Attack: one whom she chose names keys of nobody, before the others and after them, every month anew.
    story = story_with_parties()
    hostile = [start(story, FAY, Actor("nobody's")).code]
    start(story)
    hostile += [start(story, FAY, Actor(f"nobody's {number}")).code for number in range(3)]

    confirmed = confirm(story)
    story.wait(RECOVERY_WAIT_MS // 1000)

    assert (hostile, confirmed.code) == (["ok"] * 4, "ok")
    assert finish(story).code == "ok"


@pytest.mark.parametrize(
    ("parties", "code"),
    [
        pytest.param([DORA], "recovery.parties", id="one"),
        pytest.param([DORA, DORA], "recovery.parties", id="one twice"),
        pytest.param([DORA, Actor("pia")], "recovery.parties", id="oneself"),
        pytest.param([DORA, Actor("nobody")], "identity.unknown", id="nobody"),
        pytest.param([EMIL, FAY], "recovery.one_member", id="two of one member"),
    ],
)
def test_parties_that_one_member_could_stand_for_are_refused(parties: list[Actor], code: str) -> None:
    assert choose(story_with_parties(), parties).code == code


def test_a_key_that_is_somebodys_recovers_nobody() -> None:
    story = story_with_parties()

    assert start(story, new=story.ben).code == "identity.key_in_use"


def test_no_member_prevents_a_recovery_by_naming_the_new_key_as_its_own() -> None:
    story = story_with_parties()
    start(story)
    confirm(story)

    replace = ReplaceKeys(None, NEW.key, None)
    taken = story.do("network.replace_keys", replace, [of_member("south", "organisation")], "south")
    story.wait(RECOVERY_WAIT_MS // 1000)

    assert (taken.code, finish(story).code) == ("member.key_used", "ok")


def test_a_key_that_became_somebodys_meanwhile_recovers_nobody() -> None:
    story = story_with_parties()
    start(story)
    confirm(story)
    story.register(NEW, "west")
    story.wait(RECOVERY_WAIT_MS // 1000)

    assert finish(story).code == "identity.key_in_use"
