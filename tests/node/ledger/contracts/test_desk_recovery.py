"""A hospital's desk replaces a lost key only with the patient's agreement, a second party, and seven days."""

import pytest

from caretrace.protocol.people import ConfirmRecovery, ObjectToRecovery, RecoveryStarted, StartRecovery
from node.ledger.contracts.entries import PEOPLE
from tests.support.fixtures.recovered_keys_fixtures import AT, DORA, EMIL, NEW, choose, confirm, finish, start
from tests.support.governance_ledger import merge, organisation
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

DESK = organisation("north")
DAY_S = 86_400


@pytest.fixture
def story() -> Story:
    made = Story()
    for party in (DORA, EMIL):
        made.register(party, AT[party.name])
    assert choose(made, [DORA, DESK, EMIL]).code == "ok"
    return made


def start_at_desk(story: Story, member: str = "north", new: Actor = NEW):
    return story.do("identity.start_recovery", StartRecovery(story.pia.key, new.key), [service(member)], member)


def confirm_at_desk(story: Story, member: str):
    return story.do("identity.confirm_recovery", ConfirmRecovery(story.pia.key, NEW.key), [service(member)], member)


def test_a_hospital_alone_cannot_take_over_however_long_the_patient_is_silent(story: Story) -> None:
    choose(story, [DESK]), start_at_desk(story)

    assert confirm_at_desk(story, "north").code == "recovery.one_member"
    story.wait(8 * DAY_S)
    assert finish(story).code == "recovery.not_found"


def test_a_successor_cannot_confirm_what_its_predecessor_has_started(story: Story) -> None:
    choose(story, [DESK]), start_at_desk(story)
    merge(story, "north", "east")

    assert confirm_at_desk(story, "east").code == "recovery.one_member"


def test_no_hospital_stands_in_for_the_people_whom_the_patient_has_chosen(story: Story) -> None:
    start_at_desk(story)

    assert (confirm_at_desk(story, "south").code, confirm(story).code) == ("recovery.desk_not_chosen", "ok")


def test_a_person_whom_the_patient_has_not_chosen_cannot_confirm(story: Story) -> None:
    choose(story, [DESK]), start_at_desk(story)

    assert confirm(story).code == "recovery.not_chosen"


def test_one_relative_at_the_same_hospital_is_enough_and_may_go_first(story: Story) -> None:
    assert choose(story, [organisation("west"), DORA]).code == "ok"

    assert (start(story, DORA).code, confirm_at_desk(story, "west").code) == ("ok", "ok")


def test_the_hospitals_own_staff_are_no_second_party(story: Story) -> None:
    story.enrol(physician := Actor("physician of north"), "north")
    assert choose(story, [DESK, physician]).code == "recovery.one_member"
    choose(story, [DESK, physician, DORA]), start_at_desk(story)

    confirmed = story.do("identity.confirm_recovery", ConfirmRecovery(story.pia.key, NEW.key), [physician])

    assert confirmed.code == "recovery.one_member"


def test_two_desks_replace_the_key_seven_days_after_the_second(story: Story) -> None:
    assert choose(story, [DESK]).code == "ok"

    assert start_at_desk(story).events == (RecoveryStarted(story.pia.key, DESK.key, NEW.key),)
    story.wait(DAY_S)
    assert confirm_at_desk(story, "south").code == "ok"
    story.wait(7 * DAY_S - 60)
    assert finish(story).code == "recovery.too_soon"
    story.wait(60)
    assert finish(story).code == "ok"
    assert PEOPLE.get(story.ledger.state, story.pia.key).signing_key == NEW.key


@pytest.mark.parametrize("parties", [[], [DORA, EMIL], [organisation("south")]])
def test_a_hospital_cannot_start_once_the_patient_has_chosen_otherwise(story: Story, parties: list[Actor]) -> None:
    assert choose(story, parties).code == "ok"

    assert start_at_desk(story).code == "recovery.desk_not_chosen"


def test_a_hospital_cannot_start_for_a_patient_who_has_never_chosen() -> None:
    assert start_at_desk(Story()).code == "recovery.desk_not_chosen"


def test_an_objection_ends_the_desks_right_and_keeps_the_peoples(story: Story) -> None:
    start_at_desk(story)

    assert story.do("identity.object_to_recovery", ObjectToRecovery(), [story.pia]).code == "ok"

    assert start_at_desk(story).code == "recovery.desk_not_chosen"
    story.wait(8 * DAY_S)
    assert finish(story).code == "recovery.not_found"
    assert (start(story).code, confirm(story).code) == ("ok", "ok")


def test_another_new_key_needs_another_confirmation(story: Story) -> None:
    start_at_desk(story), confirm(story)
    story.wait(6 * DAY_S)

    assert start_at_desk(story, new=(second := Actor("second phone"))).code == "ok"

    story.wait(2 * DAY_S)
    assert (finish(story).code, finish(story, second).code) == ("recovery.not_found", "recovery.not_found")


def test_a_desk_does_not_replace_what_two_people_have_confirmed(story: Story) -> None:
    start(story), confirm(story)

    assert start_at_desk(story, new=Actor("other")).code == "recovery.under_way"


def test_after_a_merger_the_successors_desk_recovers_the_key(story: Story) -> None:
    merge(story, "north", "east")

    assert start_at_desk(story, "east").code == "ok"


@pytest.mark.parametrize(
    ("parties", "code"),
    [
        ([DESK, organisation("south")], "recovery.several_desks"),
        ([DORA], "recovery.parties"),
        ([service("north"), DORA, EMIL], "identity.unknown"),
    ],
)
def test_a_choice_has_one_desk_at_most_and_no_single_person(story: Story, parties: list[Actor], code: str) -> None:
    assert choose(story, parties).code == code


def test_version_5_has_no_desks() -> None:
    story = Story(version=5)

    assert [choose(story, each).code for each in ([], [DESK])] == ["recovery.parties"] * 2
    assert start_at_desk(story).code == "identity.unknown"
