"""Which of a patient's refusals in the EHR hold (docs/rules/ehr.md#opt-outs-in-the-ehr)."""

from dataclasses import replace
from datetime import UTC, datetime

import msgspec
import pytest

from node.formats.fhir.consent_forms import NO_FORMS, ConsentForms
from node.formats.fhir.privacy_choices import PrivacyChoice
from node.hospital.people.opt_out_rules import (
    IN_FILE,
    UNCLEAR_ORDER,
    StoredChoice,
    agree_with_flags,
    apply_choices,
    choices_for_tasks,
    refusals_in_force,
    standing_of,
)

SEGMENT = "CON/001/HIE"
CONSENT = "Consent/1"


def noon_ms(day_of_june):
    return int(datetime(2027, 6, day_of_june, 12, tzinfo=UTC).timestamp() * 1000)


def refusal(decided="", *, source=CONSENT, form="HIE", **more):
    return PrivacyChoice(source=source, reading="opt-out", terms="R", form=(form,), decided=decided, **more)


def permission(decided="", *, source="Consent/2", form="HIE"):
    return PrivacyChoice(source=source, reading="opt-in", terms="A", form=(form,), decided=decided)


def after(*messages, stored=()):
    """Return the stored choices after one message a day, from 10 June 2027 on."""
    for day, message in enumerate(messages, 10):
        stored = apply_choices(stored, message, noon_ms(day))
    return stored


def standings(stored, forms=NO_FORMS):
    return [standing_of(each, stored, forms) for each in stored if each.is_refusal]


def ended_by_desk(stored):
    return [msgspec.structs.replace(each, is_ended_by_desk=True) for each in stored]


@pytest.mark.parametrize(
    ("messages", "standing"),
    [
        pytest.param([[refusal()]], "holds", id="no permission"),
        pytest.param([[refusal("20270101")], [permission("20270201")]], "ended", id="a later permission"),
        pytest.param([[permission("20270201")], [refusal("20270101")]], "ended", id="it arrives first"),
        pytest.param([[refusal("20270201")], [permission("20270101")]], "holds", id="an earlier permission"),
        pytest.param([[refusal("20270101")], [permission("20270101")]], "unclear", id="the same day"),
        pytest.param([[refusal("20270101")], [permission()]], "unclear", id="an undated permission"),
        pytest.param([[refusal(), permission()]], "unclear", id="both undated, in one search"),
        pytest.param([[permission()], [refusal()]], "holds", id="an undated refusal counts from its arrival"),
        pytest.param([[refusal()], [permission("20270611")]], "unclear", id="within a time zone of that arrival"),
        pytest.param([[refusal()], [], [permission("20270612")]], "ended", id="two days after that arrival"),
        pytest.param(
            [[refusal("20270201")], [permission("20270101"), permission("20270301", source="Consent/3")]],
            "ended",
            id="one later permission is enough",
        ),
        pytest.param(
            [[refusal("20270201")], [permission("20270101"), permission(source="Consent/3")]],
            "unclear",
            id="one unclear permission is enough",
        ),
    ],
)
def test_a_refusal_ends_only_if_a_permission_is_provably_later(messages, standing):
    stored = after(*messages)

    assert standings(stored) == [standing]
    assert [each.source for each in refusals_in_force(stored, NO_FORMS)] == ([] if standing == "ended" else [CONSENT])


@pytest.mark.parametrize(
    ("form", "setting", "standing"),
    [
        ("HIE-2024", {}, "ended"),
        ("INSURER", {}, "holds"),
        ("NETWORK", {"HIE": "opt-out", "NETWORK": "opt-in"}, "ended"),
        ("INSURER", {"HIE": "opt-out", "INSURER": "unrelated"}, "holds"),
    ],
)
def test_a_later_permission_counts_only_on_a_version_of_the_form_or_another_sharing_form(form, setting, standing):
    stored = after([refusal("20270101")], [permission("20270201", form=form)])

    assert standings(stored, ConsentForms(setting)) == [standing]


@pytest.mark.parametrize(
    ("refused_in", "permitted_in", "standing"),
    [("", IN_FILE, "holds"), (IN_FILE, IN_FILE, "ended"), (IN_FILE, "", "ended")],
)
def test_a_files_permission_ends_only_a_files_refusal(refused_in, permitted_in, standing):
    refused = refusal("20270101", source=refused_in + CONSENT)

    assert standings(after([refused], [permission("20270201", source=permitted_in + SEGMENT)])) == [standing]


@pytest.mark.parametrize("source", [CONSENT, SEGMENT])
@pytest.mark.parametrize(
    ("reading", "expected"),
    [("ended", []), ("opt-in", [])]
    + [(each, ["holds"]) for each in ("task", "undecided", "unrelated", "unknown", "missing")],
)
def test_a_refusal_stays_until_its_own_source_ends_it_or_permits_sharing(source, reading, expected):
    stored = after([refusal(source=source)], [PrivacyChoice(source=source, reading=reading)])

    assert standings(stored) == expected


def test_the_end_of_one_refusal_leaves_the_others():
    stored = after([refusal("20270101"), refusal("20270201", source="Consent/2")])

    assert standings(stored) == ["holds", "holds"]
    assert after([PrivacyChoice(source="Consent/2", reading="ended")], stored=stored) == stored[:1]


def test_a_source_that_says_two_things_has_ended_if_one_of_them_ends_it():
    message = [PrivacyChoice(source=SEGMENT, reading=each) for each in ("ended", "task")]

    assert after([refusal(source=SEGMENT)], message) == []


def test_a_permission_that_has_become_narrower_no_longer_ends_a_refusal():
    narrower = PrivacyChoice(source="Consent/2", reading="task")

    assert standings(after([refusal("20270101"), permission("20270201")], [narrower])) == ["holds"]


@pytest.mark.parametrize(
    ("source", "dates", "expected"),
    [
        pytest.param(SEGMENT, ["20270101"], ["holds"], id="a message repeats an earlier signature"),
        pytest.param(SEGMENT, ["20270301"], [], id="a message has a later signature"),
        pytest.param(SEGMENT, ["20270101", "20270301"], [], id="a message has both"),
        pytest.param(CONSENT, ["20270101"], [], id="a Consent has only its present state"),
    ],
)
def test_a_permission_replaces_the_refusal_in_its_source_unless_it_is_an_old_message(source, dates, expected):
    permissions = [permission(each, source=source) for each in dates]

    assert standings(after([refusal("20270201", source=source)], permissions)) == expected


@pytest.mark.parametrize(
    ("changes", "standing"),
    [
        ({}, "ended"),
        ({"terms": "X"}, "holds"),
        ({"signature": "another number"}, "holds"),
        ({"form": ("NETWORK",)}, "holds"),
    ],
)
def test_a_refusal_that_the_desk_has_ended_holds_again_only_if_it_is_new(changes, standing):
    stored = ended_by_desk(apply_choices([], [refusal()], noon_ms(1)))

    assert standings(after([replace(refusal(), **changes)], stored=stored)) == [standing]


@pytest.mark.parametrize("choice", [refusal(), permission()])
def test_a_resend_changes_nothing(choice):
    assert after([choice], [choice, choice]) == after([choice])


@pytest.mark.parametrize("readings", [("opt-out", "opt-in"), ("opt-in", "opt-out")])
def test_a_new_setting_can_make_the_same_form_a_refusal_but_ends_none(readings):
    assert standings(after(*([replace(refusal(), reading=each)] for each in readings))) == ["holds"]


def test_the_order_of_arrival_holds_even_if_the_clock_is_set_back():
    stored = apply_choices(after([permission()]), [refusal()], noon_ms(1))

    assert standings(stored) == ["holds"]


def test_the_protection_flags_decide_which_refusals_are_in_force():
    kept, unflagged, permitted = after([refusal(), refusal(source="Consent/3"), permission()])

    agreed = agree_with_flags([kept, unflagged, permitted], {CONSENT: 5, SEGMENT: 7}, NO_FORMS)

    assert agreed == [kept, permitted, StoredChoice(source=SEGMENT, is_refusal=True, seen_ms=7, form=("HIE", "001"))]


@pytest.mark.parametrize(
    ("choice", "expected"),
    [
        pytest.param(refusal(), [("ended", 5)], id="undated"),
        pytest.param(refusal("20270101"), [("ended", 5)], id="signed before the flag"),
        pytest.param(refusal("20270605"), [("holds", 10)], id="perhaps signed after it"),
        pytest.param(permission(source=CONSENT), [("permits", 10)], id="a permission"),
    ],
)
def test_a_refusal_of_which_only_the_flag_was_known_is_not_new_when_it_comes_again(choice, expected):
    flagged = ended_by_desk(agree_with_flags([], {CONSENT: noon_ms(5)}, NO_FORMS))

    stored = after([choice], stored=flagged)

    found = [(standing_of(each, stored, NO_FORMS) if each.is_refusal else "permits", each.seen_ms) for each in stored]
    assert found == [(standing, noon_ms(day)) for standing, day in expected]


def read_as(reading, **changes):
    return replace(refusal(), reading=reading, **changes)


@pytest.mark.parametrize(
    ("is_in_force", "choice", "reading"),
    [
        pytest.param(True, refusal(), "opt-out", id="a resend"),
        pytest.param(True, read_as("undecided"), "opt-out", id="the desk has confirmed just this form"),
        pytest.param(True, read_as("undecided", terms="L"), "undecided", id="its terms have changed"),
        pytest.param(True, read_as("unrelated"), "task", id="its source no longer states the refusal"),
        pytest.param(False, refusal(), "task", id="an ended refusal, or a new one like it"),
        pytest.param(False, refusal(signature="17"), "opt-out", id="its number shows that it is the ended one"),
        pytest.param(False, read_as("unrelated"), "unrelated", id="another subject"),
    ],
)
def test_the_desk_gets_a_task_if_a_choice_leaves_open_whether_she_refuses(is_in_force, choice, reading):
    stored = after([refusal()])

    tasks = choices_for_tasks(stored if is_in_force else ended_by_desk(stored), [choice], (), NO_FORMS)

    assert [each.reading for each in tasks] == [reading]


@pytest.mark.parametrize(
    ("permitted", "expected"),
    [("20261201", []), ("20270101", [("task", UNCLEAR_ORDER)]), ("20270201", [("ended", "")])],
)
def test_a_refusal_has_a_task_while_a_permission_may_be_later(permitted, expected):
    tasks = choices_for_tasks(after([refusal("20270101")], [permission(permitted)]), [], [CONSENT], NO_FORMS)

    assert [(each.reading, each.terms) for each in tasks] == expected
