"""What a statement about a patient does (docs/rules/identity.md#what-a-file-says-about-the-patient).

``test_one_way_in`` sends statements through each entrance. These tables have the conditions and their boundaries.
"""

from datetime import UTC, date, datetime

import msgspec
import pytest

from node.formats.fhir.consent_forms import ConsentForms
from node.formats.fhir.patient_matching import Demographics
from node.formats.fhir.privacy_choices import PrivacyChoice
from node.hospital.ehr.statements.model import FILE, Death, Details, Merge, Name, Protection, SharingChoice, Source
from node.hospital.ehr.statements.rules import Known, decide, last_word_on_death_s, result_of_choice
from node.hospital.people.deaths import FILES, DeathStatement
from node.hospital.people.mpi import DemographicsReceived, MpiEntry, MrnState
from node.hospital.people.opt_out_rules import IN_FILE, apply_choices


def noon_s(month, day=1):
    return int(datetime(2027, month, day, 12, tzinfo=UTC).timestamp())


MARCH, APRIL, MAY = map(noon_s, (3, 4, 5))
ANN = Demographics("Ann", "Berg", "1951-09-02")
PROTECTED = Protection("PD1-12", restricts=True)
UNPROTECTED = Protection("PD1-12", restricts=False)
FOREIGN = Source("file", is_foreign=True)
STORED = Source("file", is_stored=True)


def at(time_s, statement):
    return msgspec.structs.replace(statement, time_s=time_s)


def ann(**parts):
    return msgspec.structs.replace(ANN, **parts)


def effect_of(statement, source=FILE, **known):
    return decide(statement, source, Known(today=date(2027, 6, 15), **known)).effect


# --- Sources ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("source", "statement", "effect"),
    [
        pytest.param(Source("feed", APRIL), UNPROTECTED, "applied", id="as new as the newest"),
        pytest.param(Source("feed"), UNPROTECTED, "applied", id="without a time"),
        pytest.param(Source("feed", MARCH), UNPROTECTED, "ignored", id="late"),
        pytest.param(Source("feed", MARCH), PROTECTED, "applied", id="a late restriction"),
        pytest.param(Source("export", MAY, is_superseded=True), PROTECTED, "ignored", id="a later export has it"),
    ],
)
def test_a_live_source_counts_unless_it_is_late(source, statement, effect):
    assert effect_of(statement, source, newest_s=APRIL) == effect


PROTECTED_BY_FILE = {"flags": {"file PD1-12": True}, "file_times": {"PD1-12": APRIL}}


@pytest.mark.parametrize(
    ("source", "statement", "known", "effect"),
    [
        (FOREIGN, PROTECTED, {}, "paused"),
        (FOREIGN, PROTECTED, PROTECTED_BY_FILE, "known"),
        (FOREIGN, at(MAY, UNPROTECTED), PROTECTED_BY_FILE, "ignored"),
        (FOREIGN, Name(ANN), {}, "applied"),
        (STORED, PROTECTED, {}, "paused"),
        (STORED, at(MAY, UNPROTECTED), PROTECTED_BY_FILE, "ignored"),
        (STORED, Name(ANN), {}, "ignored"),
    ],
)
def test_a_restriction_only_pauses_if_its_file_is_another_organisations_or_was_stored(source, statement, known, effect):
    assert effect_of(statement, source, **known) == effect


@pytest.mark.parametrize(
    ("statement", "known", "effect"),
    [
        pytest.param(Name(ANN, MAY), {"file_times": {"name": APRIL}}, "applied", id="she returns to a name"),
        pytest.param(Name(ANN, APRIL), {"file_times": {"name": APRIL}}, "ignored", id="it is no later"),
        pytest.param(Name(ANN, MAY), {}, "ignored", id="the last name had no time"),
        pytest.param(
            Name(ANN, MAY), {"file_times": {"name": APRIL}, "person": ann(given="Eva")}, "ignored", id="no second task"
        ),
        pytest.param(
            Death("yes", MAY), {"file_times": {"death": APRIL}, "has_live_source": False}, "ignored", id="a death"
        ),
    ],
)
def test_a_repeated_statement_is_not_decided_again_but_for_later_demographics(statement, known, effect):
    assert effect_of(statement, is_repeat=True, **known) == effect


@pytest.mark.parametrize(("is_mergeable", "effect"), [(True, "task"), (False, "known")])
def test_a_file_merges_no_patients(is_mergeable, effect):
    assert effect_of(Merge("1", "2"), is_mergeable=is_mergeable) == effect


# --- Choices about sharing --------------------------------------------------------------------------------------------


def choice(reading, decided="", source="Consent/1", form="HIE", **more):
    return PrivacyChoice(source=source, reading=reading, terms=reading + decided, form=(form,), decided=decided, **more)


def live(reading, decided="", source="Consent/2", form="HIE"):
    """Return a choice that was stored on 1 May."""
    return apply_choices([], [choice(reading, decided, source, form)], MAY * 1000)[0]


def filed(reading, decided=""):
    return live(reading, decided, IN_FILE + reading + decided)


def ended_by_desk(stored):
    return msgspec.structs.replace(stored, is_ended_by_desk=True)


@pytest.mark.parametrize(
    ("stored", "effect"),
    [
        pytest.param([], "applied", id="nothing is known"),
        pytest.param([live("opt-out", "20270401"), live("opt-out", "20270301")], "known", id="it holds already"),
        pytest.param([live("opt-out", "20270402")], "applied", id="a later refusal"),
        pytest.param([live("opt-in", "20270301")], "applied", id="an earlier permission"),
        pytest.param([live("opt-in", "20270401")], "paused", id="a permission of the same day"),
        pytest.param([live("opt-in", "20270301"), live("opt-in")], "paused", id="an undated permission"),
        pytest.param([live("opt-in", "20270301"), live("opt-in", "20270402")], "ignored", id="a later permission"),
        pytest.param([live("opt-in", "20270402", form="INSURER")], "applied", id="that is on another form"),
        pytest.param([ended_by_desk(live("opt-out"))], "ignored", id="the desk has ended a later refusal"),
    ],
)
def test_a_files_opt_out_counts_unless_a_later_choice_is_known_or_may_be(stored, effect):
    assert effect_of(SharingChoice(choice("opt-out", "20270401")), choices=stored) == effect


@pytest.mark.parametrize(
    ("decided", "ended", "effect"),
    [
        pytest.param("", "", "ignored", id="the same"),
        pytest.param("", "20270301", "paused", id="another, undated one"),
        pytest.param("20270601", "20270301", "applied", id="a later one"),
    ],
)
def test_an_opt_out_that_the_desk_has_ended_does_not_return_by_a_file(decided, ended, effect):
    stored = [ended_by_desk(live("opt-out", ended)), live("opt-in", "20270101")]

    assert effect_of(SharingChoice(choice("opt-out", decided)), choices=stored) == effect


def test_an_undated_opt_out_pauses_if_it_was_followed_by_a_permission_and_comes_again():
    stored = [live("opt-out"), live("opt-in", "20270601")]

    assert effect_of(SharingChoice(choice("opt-out")), choices=stored) == "paused"


@pytest.mark.parametrize(
    ("flags", "stored", "effect"),
    [
        pytest.param({"opt-out Consent/1": False}, [], "paused", id="withdrawn"),
        pytest.param({"opt-out Consent/1": True}, [], "applied", id="in force"),
        pytest.param({"opt-out Consent/2": False}, [], "applied", id="another one was withdrawn"),
        pytest.param({"opt-out Consent/1": False}, [live("opt-in", "20270301", "Consent/1")], "applied", id="dated"),
    ],
)
def test_a_files_opt_out_pauses_if_the_ehr_has_withdrawn_it_without_a_date(flags, stored, effect):
    assert effect_of(SharingChoice(choice("opt-out", "20270401")), flags=flags, choices=stored) == effect


@pytest.mark.parametrize(("last_day", "effect"), [("20270601", "ignored"), ("20270615", "applied")])
def test_an_expired_opt_out_does_nothing(last_day, effect):
    assert effect_of(SharingChoice(choice("opt-out", last_day=last_day))) == effect


@pytest.mark.parametrize(
    ("reading", "stored", "effect"),
    [
        pytest.param("opt-in", [filed("opt-out", "20270301")], "applied", id="a file's earlier refusal"),
        pytest.param("opt-in", [filed("opt-out", "20270401")], "task", id="of the same day"),
        pytest.param("opt-in", [filed("opt-out", "20270402")], "ignored", id="a later one"),
        pytest.param("opt-in", [live("opt-out", "20270301")], "task", id="a live source's"),
        pytest.param("opt-in", [filed("opt-out", "20270301"), live("opt-out", "20270301")], "task", id="both"),
        pytest.param("opt-in", [live("opt-out", "20270301", form="INSURER")], "ignored", id="on another form"),
        pytest.param("opt-in", [], "applied", id="an older file may still come"),
        pytest.param("opt-in", [filed("opt-in", "20270401")], "known", id="it is stored already"),
        pytest.param("ended", [filed("opt-out", "20270301")], "task", id="an end has no date of its own"),
        pytest.param("ended", [], "known", id="there is nothing to end"),
        pytest.param("unrelated", [live("opt-out")], "known", id="another subject"),
        pytest.param("unknown", [live("opt-out")], "known", id="an unknown form"),
    ],
)
def test_a_file_ends_only_the_earlier_opt_out_of_a_file(reading, stored, effect):
    assert effect_of(SharingChoice(choice(reading, "20270401")), choices=stored) == effect


@pytest.mark.parametrize(
    ("reading", "after", "effect"),
    [
        ("opt-out", [live("opt-out", "20270401")], "applied"),
        ("opt-out", [live("opt-in", "20270402")], "ignored"),
        ("opt-in", [], "applied"),
        ("opt-in", [live("opt-out", "20270401")], "task"),
        ("opt-in", [live("opt-out", "20270402")], "ignored"),
        ("ended", [live("opt-out", "20270402")], "applied"),
        ("undecided", [], "task"),
        ("unrelated", [], "known"),
    ],
)
def test_a_live_source_is_told_what_has_come_of_its_choice(reading, after, effect):
    assert result_of_choice(choice(reading, "20270401"), Known(choices=after)).effect == effect


# --- Protections and deaths -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("time_s", "flags", "file_s", "effect"),
    [
        pytest.param(0, {}, 0, "applied", id="nothing is known"),
        pytest.param(MAY, {"file PD1-12": False, "PD1-12": True}, 0, "known", id="it holds already"),
        pytest.param(MAY, {"PV2-22": True, "PD1-12 U": True}, 0, "applied", id="other marks hold"),
        pytest.param(MAY, {"file PD1-12": False}, APRIL, "applied", id="after a file's end"),
        pytest.param(MARCH, {"file PD1-12": False}, APRIL, "ignored", id="before it"),
        pytest.param(APRIL, {"file PD1-12": False}, APRIL, "paused", id="at the same time"),
        pytest.param(MAY, {"file PD1-12": False}, 0, "paused", id="the end had no time"),
        pytest.param(0, {}, APRIL, "paused", id="a file says that she is not protected"),
        pytest.param(MAY, {"file PD1-12": False, "PD1-12": False}, APRIL, "paused", id="a live source has ended it"),
    ],
)
def test_a_files_protection_counts_unless_its_end_is_later_or_may_be(time_s, flags, file_s, effect):
    assert effect_of(at(time_s, PROTECTED), flags=flags, file_times={"PD1-12": file_s}) == effect


def test_a_flag_that_the_hospital_calls_unrelated_pauses_nothing():
    assert effect_of(PROTECTED, FOREIGN, forms=ConsentForms({"PD1-12": "unrelated"})) == "known"


@pytest.mark.parametrize(
    ("time_s", "flags", "file_s", "effect"),
    [
        pytest.param(MAY, {"file PD1-12": True, "PD1-12": False}, APRIL, "applied", id="a file's earlier protection"),
        pytest.param(MAY, {"file PD1-12 U": True}, APRIL, "applied", id="another value of the field"),
        pytest.param(MARCH, {"file PD1-12": True}, APRIL, "ignored", id="a later one"),
        pytest.param(APRIL, {"file PD1-12": True}, APRIL, "task", id="at the same time"),
        pytest.param(MAY, {"file PD1-12": True}, 0, "task", id="an undated one"),
        pytest.param(MAY, {"file PD1-12": True, "PD1-12": True}, APRIL, "task", id="a live source's too"),
        pytest.param(MAY, {"PV2-22": True}, APRIL, "known", id="another field"),
    ],
)
def test_a_file_ends_only_the_earlier_protection_of_a_file(time_s, flags, file_s, effect):
    assert effect_of(at(time_s, UNPROTECTED), flags=flags, file_times={"PD1-12": file_s}) == effect


@pytest.mark.parametrize(
    ("statement", "later_mark", "effect"),
    [
        (Protection("ARV PSY", restricts=True), "ARV", "ignored"),
        (Protection("ARV PSY", restricts=True), "PV2-22", "applied"),
        (Protection("ARV", restricts=False), "ARV LOC", "ignored"),
    ],
)
def test_a_field_and_its_values_are_ordered_by_the_same_times(statement, later_mark, effect):
    assert effect_of(at(APRIL, statement), flags={"file ARV LOC": True}, file_times={later_mark: MAY}) == effect


DIED = DeathStatement(FILES, "2027-04-01")
DIED_BY_FEED = DeathStatement("ADT", "2027-04-01")


@pytest.mark.parametrize(
    ("statement", "deaths", "has_live_source", "effect"),
    [
        (Death("yes", MAY), [], False, "applied"),
        (Death("yes", MAY), [], True, "task"),
        (Death("yes", MARCH), [], False, "ignored"),
        (Death("yes", MAY), [DIED_BY_FEED], True, "known"),
        (Death("2027-04-01", MAY), [DIED_BY_FEED], True, "known"),
        (Death("2027-04-02", MAY), [DIED_BY_FEED], True, "task"),
    ],
)
def test_a_files_death_counts_only_without_a_live_source(statement, deaths, has_live_source, effect):
    assert effect_of(statement, deaths=deaths, has_live_source=has_live_source, file_times={"death": APRIL}) == effect


@pytest.mark.parametrize(
    ("time_s", "deaths", "file_s", "effect"),
    [
        pytest.param(MAY, [], 0, "known", id="she is alive"),
        pytest.param(MAY, [DIED], APRIL, "applied", id="a file's earlier report"),
        pytest.param(noon_s(3, 2), [DIED], MARCH, "applied", id="that report has a wrong day"),
        pytest.param(MAY, [DIED_BY_FEED], 0, "task", id="a live source's report"),
        pytest.param(0, [DIED_BY_FEED], 0, "task", id="without a time"),
        pytest.param(noon_s(3, 31), [DIED_BY_FEED], 0, "task", id="within a time zone of her death"),
        pytest.param(noon_s(3, 30), [DIED_BY_FEED], 0, "ignored", id="from her lifetime"),
    ],
)
def test_a_file_ends_only_the_death_that_an_earlier_file_has_reported(time_s, deaths, file_s, effect):
    assert effect_of(Death("no", time_s), deaths=deaths, file_times={"death": file_s}) == effect


@pytest.mark.parametrize(
    ("death", "known_death", "state", "effect"),
    [
        pytest.param("yes", "", {}, "applied", id="the newer message was silent on it"),
        pytest.param("no", "yes", {}, "ignored", id="only a death counts late"),
        pytest.param("yes", "no", {"alive_s": {"ADT": MARCH}}, "applied", id="after its sender's denial"),
        pytest.param("yes", "no", {"alive_s": {"ADT": APRIL}}, "ignored", id="in the second of that denial"),
        pytest.param("yes", "no", {"alive_s": {"ADT": APRIL}, "updated_s": APRIL}, "applied", id="that is not late"),
        pytest.param("yes", "no", {"alive_s": {"LAB": MAY}}, "applied", id="another sender's denial"),
        pytest.param("yes", "no", {}, "ignored", id="a denial of an unknown sender"),
        pytest.param("yes", "yes", {"deaths": (DeathStatement("ADT", "", MAY),)}, "ignored", id="its later report"),
        pytest.param("yes", "yes", {"deaths": (DeathStatement("LAB", "", MAY),)}, "applied", id="another's report"),
    ],
)
def test_a_late_message_reports_a_death_unless_its_sender_has_spoken_of_it_since(death, known_death, state, effect):
    entry = MpiEntry(mrn="1", person=ann(death=known_death), state=MrnState(**{"updated_s": MAY} | state))
    report = DemographicsReceived(mrn="1", person=ann(death=death), real=ANN, source="ADT", event_s=APRIL)

    assert effect_of(Death(death), Source("feed", APRIL), newest_s=last_word_on_death_s(entry, report)) == effect


# --- Demographics -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("stated", "known", "effect"),
    [
        pytest.param(ANN, {}, "known", id="the same"),
        pytest.param(ann(family="Meier"), {}, "task", id="another family name"),
        pytest.param(ann(given="Eva"), {}, "task", id="another given name"),
        pytest.param(ann(birth_date="1951-02-09"), {}, "task", id="another birth date"),
        pytest.param(ann(given="Ann Maria"), {}, "ignored", id="a middle name"),
        pytest.param(ANN, {"person": ann(given="", birth_date="1951")}, "applied", id="it fills blanks"),
        pytest.param(ann(family="Meier"), {"has_live_source": False}, "applied", id="without a live source"),
        pytest.param(ann(family="Meier"), {"by_files": ANN}, "applied", id="it replaces a file's"),
        pytest.param(ann(family="Meier"), {"by_files": ANN, "file_times": {"name": MAY}}, "ignored", id="a later file"),
        pytest.param(ann(family="Meier"), {"person": ann(former=("Meier",))}, "task", id="she may return to a name"),
        pytest.param(
            ANN, {"person": ann(given="Ann Maria", earlier=(ANN.version,))}, "ignored", id="it was completed since"
        ),
        pytest.param(ann(given="Baby", family="Meier"), {"is_placeholder": True}, "ignored", id="a placeholder"),
        pytest.param(
            ann(given="Baby"), {"is_placeholder": True, "person": Demographics()}, "applied", id="she has no name yet"
        ),
    ],
)
def test_a_files_name_fills_a_blank_or_replaces_what_a_file_has_said(stated, known, effect):
    assert effect_of(Name(stated, APRIL), **{"person": ANN} | known) == effect


@pytest.mark.parametrize(
    ("stated", "known", "effect", "why"),
    [
        pytest.param({"address": "Kiel"}, {}, "known", "", id="the same"),
        pytest.param({"address": "Kiel", "sex": "female"}, {}, "applied", "", id="it fills a blank"),
        pytest.param({"sex": "female"}, {"file_times": {"details": MAY}}, "applied", "", id="an old file does too"),
        pytest.param({"address": "Ulm"}, {}, "ignored", "own systems", id="a live source has another"),
        pytest.param({"address": "Ulm"}, {"has_live_source": False}, "applied", "", id="without a live source"),
        pytest.param({"address": "Ulm"}, {"by_files": ann(address="Kiel")}, "applied", "", id="it replaces a file's"),
        pytest.param(
            {"address": "Ulm"},
            {"has_live_source": False, "file_times": {"details": MAY}},
            "ignored",
            "later",
            id="a later file",
        ),
    ],
)
def test_a_files_address_fills_a_blank_or_replaces_what_a_file_has_said(stated, known, effect, why):
    decision = decide(Details(ann(**stated), APRIL), FILE, Known(person=ann(address="Kiel"), **known))

    assert (decision.effect, decision.part) == (effect, None)
    assert why in decision.why


def test_a_file_fills_a_blank_also_if_its_other_details_do_not_count():
    decision = decide(Details(ann(address="Ulm", sex="female")), FILE, Known(person=ann(address="Kiel")))

    assert (decision.effect, decision.part) == ("applied", Details(Demographics(sex="female")))
