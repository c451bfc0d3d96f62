"""The pure rules of the master patient index: the overlay check, holds, merges, and grades."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from node.formats.fhir.patient_matching import Demographics
from node.hospital.people import mpi
from node.hospital.people.identity_rules import grade_match, without_placeholders


def person(text):
    """Read "given names,family,born,national identifier,birth order"."""
    given, family, born, national, order, *_ = (*text.split(","), "", "", "")
    return Demographics(given, family, born, national_id=national, birth_order=order)


def after(*texts, entry=None, **facts):
    """The entry after some reports."""
    entry = entry or mpi.MpiEntry(mrn="1", chart=b"1")
    for each in map(person, texts):
        event = mpi.DemographicsReceived(mrn=entry.mrn, person=each, real=without_placeholders(each, ["Zulu"]), **facts)
        (entry,) = mpi.apply_mpi_event({entry.mrn: entry}, event).entries or (entry,)
    return entry


IDA = "Ida,Alt,1991-02-01"


@pytest.mark.parametrize(
    "versions",
    [
        (IDA, "Ida,Neu,1991-02-01", IDA),
        (IDA, "Ida Maria,Alt,1991-02-01"),
        (IDA, "Ida,Alt,1919-02-01", "Ida,Neu,1919-02-01"),
        (IDA, "Ida,Alt,1991-01-02,x1"),
        ("Wei,Zhang,1991-02-01", "Zhang,Wei,1991-02-01", "Zhang,Wei,1991-02-01", "Wei,Zhang,1991-02-01"),
        ("Katherine,Alt,1991-02-01,x1", "Catherine,Alt,1991-02-01,x1", "Catherine,Neu,1991-02-01"),
        ("Jürgen,Alt,1991", "JUERGEN,ALT,1991-02-01"),
        ("Anne-Marie,Alt,1991-02-01", "Annemarie,Alt,1991-02-01"),
        ("Baby Girl A,Alt,1991-02-01", IDA),
        ("Wendysgirl,Neu,1991-02-01", IDA),
        ("Jane,Doe,1980-01-01", IDA),
        ("Seven,Zulu,1980-01-01", IDA),
        ("Red,Falcon,", IDA),
        ("Red,Falcon,1900-01-01", IDA),
    ],
)
def test_an_ordinary_change_is_accepted(versions):
    entry = after(*versions)

    assert (entry.person.version, entry.state.hold) == (person(versions[-1]).version, None)


@pytest.mark.parametrize(
    "versions",
    [
        ("Thomas,Berg,1991-02-01", "Paul,Thomas,1991-02-01"),
        ("Jose,Alt,1991-02-01", "Jose Luis,Alt,1991-02-01", "Jose,Alt,1991-02-01", "Jose Antonio,Alt,1991-02-01"),
        ("Maria,Alt,1991-02-01,x1", "Mario,Alt,1991-02-01,x1", "Dario,Alt,1991-02-01,x1"),
        (IDA, "Ida,Alt,1992-03-01"),
        (IDA, "Ida,Neu,1992-02-01"),
        (IDA, "Ida,Alt,1992-02-01", "Ida,Alt,1992-03-01"),
        (IDA, "Babygirl,Alt,2026-01-28"),
        (f"{IDA},x1", f"{IDA},x2"),
        ("Baby,Alt,2026-01-28,,1", "Baby,Alt,2026-01-28,,2"),
        (IDA, "Unknown,Female,", "Eva,Alt,1991-02-01"),
    ],
)
def test_another_person_holds_the_mrn_and_changes_no_demographics(versions):
    entry = after(*versions)

    assert (entry.person, entry.state.hold.person) == (after(*versions[:-1]).person, person(versions[-1]))


def test_a_corrected_birth_date_that_describes_another_entry_is_an_overlay():
    assert after(IDA, "Ida,Alt,1961-02-01", describes_another=True).state.hold


@pytest.mark.parametrize("is_read", [True, False])
def test_a_fitting_read_ends_only_a_hold_that_a_read_has_begun(is_read):
    held = after(IDA, "Eva,Alt,1991-02-01", is_read=is_read)

    assert (after(IDA, entry=held, is_read=True).state.hold is None) == is_read


@pytest.mark.parametrize(("text", "facts"), [(IDA, {"is_read": True}), (",,", {}), ("Jane,Doe,", {})])
def test_stale_and_empty_reports_overwrite_nothing(text, facts):
    married = after(IDA, "Ida,Neu,1991-02-01", event_s=2)

    assert after(text, entry=married, **facts) == married


@pytest.mark.parametrize("is_same", [True, False])
def test_an_admission_waits_for_the_desk_and_counts_only_for_the_same_person(is_same):
    held = after(IDA, "Eva,Alt,1991-02-01")
    admission = mpi.PatientAdmitted("1", "inpatient")
    (waiting,), effects = mpi.apply_mpi_event({"1": held}, admission)

    decided = mpi.apply_mpi_event(
        {"1": waiting}, mpi.IdentityConfirmedAtDesk("1", held.state.hold.person if is_same else None)
    )

    assert (effects, mpi.StartTreatmentEffect(admission) in decided.effects) == ((), is_same)


def test_the_desk_sees_who_was_admitted_and_its_confirmation_keeps_a_later_correction():
    admitted = "Ida,Alt,1991-02-09"
    held = after(IDA, "Ida,Neu,1991-02-09", admitted)
    (waiting,), _ = mpi.apply_mpi_event({"1": held}, mpi.PatientAdmitted("1", "inpatient"))
    corrected = after(IDA, entry=waiting)
    shown = corrected.state.hold.person

    (confirmed,), _ = mpi.apply_mpi_event({"1": corrected}, mpi.IdentityConfirmedAtDesk("1", shown, shown))

    assert shown.version == person(admitted).version
    assert confirmed.person.version == person(IDA).version


def confirmed_at_desk(entry):
    shown = entry.state.hold.person
    return mpi.apply_mpi_event({"1": entry}, mpi.IdentityConfirmedAtDesk("1", shown, shown)).entries[0]


def with_admission(entry):
    return mpi.apply_mpi_event({"1": entry}, mpi.PatientAdmitted("1", "inpatient")).entries[0]


@pytest.mark.parametrize("is_admitted", [False, True])
@pytest.mark.parametrize(
    "versions",
    [
        ("Eva,Alt,1991-02-01", "Eva,Neu,1991-02-01", "Eva,Neu,1991-02-09"),
        ("Ida,Neu,1991-02-09", "Ida,Neu,1991-02-07", "Ida,Neu,1991-02-01"),
        ("Ida,Neu,1991-02-09", "Ida,Alt,1991-02-09", "Ida,Roth,1991-02-09"),
    ],
)
def test_the_newest_report_of_a_held_person_counts_in_any_order_of_arrival(versions, is_admitted):
    held = after(IDA, versions[0], event_s=1)
    for arrivals in permutations(enumerate(versions, start=1)):
        entry = with_admission(held) if is_admitted else held
        for event_s, text in arrivals:
            entry = after(text, entry=entry, event_s=event_s)

        confirmed = confirmed_at_desk(entry)

        assert confirmed.person.version == person(versions[-1]).version, arrivals
        assert confirmed.state.updated_s == 3, "her earlier messages are late from now on"


def test_a_second_correction_during_a_hold_builds_on_the_first():
    waiting = with_admission(after(IDA, "Ida,Neu,1991-02-09"))

    corrected = after("Ida,Neu,1991-02-01,x1", IDA, entry=waiting)

    confirmed = confirmed_at_desk(corrected).person
    assert (confirmed.version, confirmed.national_id) == (person(IDA).version, "x1")


@pytest.mark.parametrize(
    ("how", "duplicate", "has_key", "grades"),
    [
        ("merge", "Jane,Doe,", False, ["match"]),
        ("merge", f"{IDA},x2", False, ["possible"]),
        ("merge", IDA, True, ["possible"]),
        ("renumber", IDA, False, ["possible"]),
        ("link", IDA, False, ["match"]),
        ("link", "Babygirl,Alt,2026-01-28", False, []),
    ],
)
def test_two_charts_are_matched_unless_the_desk_must_look(how, duplicate, has_key, grades):
    entries = {
        "1": after(f"{IDA},x1"),
        "2": after(duplicate, entry=mpi.MpiEntry(mrn="2", chart=b"2", has_key=has_key)),
    }

    effects = mpi.apply_mpi_event(entries, mpi.MrnRelationReported("1", "2", how)).effects

    assert [each.grade for each in effects if isinstance(each, mpi.LinkCharts)] == grades


@pytest.mark.parametrize(
    ("other", "evidence", "grade"),
    [
        ("Ida,Neu,1991-02-01,x1", {}, "match"),
        (IDA, {"has_mrn": True}, "match"),
        (IDA, {}, "possible"),
        (f"{IDA},x2", {"has_mrn": True}, "possible"),
        ("Eva,Alt,1991-02-01,x1", {}, "possible"),
        ("Eva,Alt,1991-02-01", {}, None),
        ("Eva,Neu,1960-05-05,x1", {}, None),
        ("Ida,Alt,1991-02-02", {"is_confirmed": True}, "match"),
        ("Eva,Alt,1991-02-02", {"is_confirmed": True}, "possible"),
    ],
)
def test_a_match_between_hospitals_needs_an_identifier_or_the_desk(other, evidence, grade):
    assert grade_match(person(f"{IDA},x1"), person(other), **evidence).grade == grade


@pytest.mark.parametrize(("national_id", "grade"), [("x1", "match"), ("", "possible"), ("x2", "possible")])
def test_another_middle_name_at_a_second_hospital_hides_no_chart(national_id, grade):
    found = grade_match(person("Ida Ann,Alt,1991-02-01,x1"), person(f"Ida Anne,Alt,1991-02-01,{national_id}"))

    assert (found.grade, found.traits["given name"]) == (grade, False)


HOME = "4 Elm Row, EH7 4AA Leith"


@pytest.mark.parametrize(
    ("other", "addresses", "grade"),
    [
        ("Ida,Neu,1991-02-01", (HOME, HOME.upper()), "possible"),
        ("Ida,Neu,1991-02-01", (HOME, f"1{HOME}"), None),
        ("Ida,Neu,1991-02-01", ("EH7 4AA Leith",) * 2, None),
        ("Ida,Neu,1991-02-01", ("No fixed abode, ZZ99 3VZ",) * 2, None),
        ("Ida,Neu,1991", (HOME, HOME), None),
        ("Eva,Alt,1991-02-01", (HOME, HOME), None),
        ("Ida,Neu,1991-02-01,x2", (HOME, HOME), None),
        ("Ida,Neu,1991-02-01,,2", (HOME, HOME), None),
    ],
)
def test_a_full_address_stands_in_only_for_the_family_name(other, addresses, grade):
    here = replace(person(f"{IDA},x1,1"), address=addresses[0])

    assert grade_match(here, replace(person(other), address=addresses[1])).grade == grade
