from typing import Any

import pytest

from caretrace.protocol.emergency import WORDS_SEALED_BYTES, NoticeGiven, SealedWords
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.emergency import OPEN_CASE_COUNTS
from tests.support.break_glass_ledger import Glass
from tests.support.provisions import provision
from tests.support.small_ledger import Actor


@pytest.mark.parametrize("verdict", ["justified", "unjustified"])
def test_the_sponsor_and_custodian_reviews_once_and_nobody_waits_any_more(verdict: Any) -> None:
    story = Glass()
    case = story.open_case()

    outcome = story.review(case, verdict)

    assert (outcome.events[0].reviewer, outcome.events[0].verdict) == ("north", verdict)
    assert [event.member for event in outcome.events if isinstance(event, NoticeGiven)] == ["south", "north"]
    assert OPEN_CASE_COUNTS.get(story.ledger.state, "south") == 0
    assert story.review(case).code == "case.already_reviewed"


def test_an_emergency_found_unjustified_ends_with_all_its_permits() -> None:
    story = Glass()
    case = story.open_case()
    access = derived_id(story.cite(case).id)

    story.review(case, "unjustified")

    assert story.serve(access).code == "case.over"
    assert story.cite(case).code == "case.over"


def test_an_emergency_found_justified_goes_on_until_its_hours_are_over() -> None:
    story = Glass()
    case = story.open_case()
    story.review(case)

    assert story.cite(case).code == "ok"


def test_a_review_is_never_the_requesters_own_members_nor_a_strangers() -> None:
    story = Glass()
    case = story.open_case()

    assert story.review(case, member="south").code == "case.own_member"
    assert story.review(case, member="east").code == "case.not_reviewer"
    assert story.review(b"?" * 32).code == "case.not_found"


def test_a_custodian_that_is_not_the_sponsor_may_review() -> None:
    story = Glass()
    story.grant(provision(members=("west",), actions=("correct",), purposes=("TREAT",)))
    story.add_record("note", "west")

    assert story.review(story.open_case(), member="west").code == "ok"


def test_of_a_patient_whom_only_the_requesters_member_knows_any_other_member_reviews() -> None:
    story = Glass()
    story.enrol(Actor("nora"), "north")
    case = story.open_case(Actor("nora"), member="north")

    assert story.review(case, member="north").code == "case.own_member"
    assert story.review(case, member="east").code == "ok"


@pytest.mark.parametrize(("version", "told"), [(1, ["north"]), (2, ["north", "east", "south", "west"])])
def test_from_version_2_on_all_who_may_judge_an_emergency_are_told_of_it(version: int, told: list[str]) -> None:
    story = Glass(version=version)
    story.enrol(Actor("nora"), "north")

    words = (SealedWords(bytes(32), bytes(WORDS_SEALED_BYTES)),)
    outcome = story.emergency(Actor("nora"), member="north", words=words)

    assert [event.member for event in outcome.events if isinstance(event, NoticeGiven)] == told
