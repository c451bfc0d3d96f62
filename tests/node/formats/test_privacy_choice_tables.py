"""Each condition under which a Consent or a CON segment is a choice (docs/rules/ehr.md#opt-outs-in-the-ehr)."""

from datetime import date

import pytest

from node.formats.fhir.consent_forms import ConsentForms
from node.formats.fhir.privacy_choices import (
    ConSegment,
    PrivacyChoice,
    choice_in_con_segment,
    choice_in_consent,
    form_of_source,
    has_opt_out_expired,
    is_provably_later,
    opt_out_flags,
    read_again,
    source_of_opt_out,
    title_of,
)

TODAY = date(2027, 6, 15)
FORMS = ConsentForms(
    {
        "OUT": "opt-out",
        "IN": "opt-in",
        "OPT-OUT WITHDRAWN": "opt-in",
        "SMS": "unrelated",
        "TABLE": {"NO": "opt-out", "YES": "opt-in"},
        "BY STATUS": {"rejected": "opt-in", "active": "opt-out"},
        "003": "opt-in",
    },
    {"OUT": {"Void": "opt-in", "Scanned": "ignored"}},
)
NOT_NAMED = "PAPER"
ACTOR = [{"reference": {"reference": "Organization/1"}}]
OTHER_PURPOSES = ("HRESCH", "CLINTRCH", "HMARKT", "HDIRECT", "FAMRQT")


def coded(*codes):
    return {"coding": [{"code": each} for each in codes]}


def consent(form=NOT_NAMED, status="active", *, scope="patient-privacy", policy=None, elements=(), **provision):
    stated = {"id": "1", "status": status, "scope": coded(scope), "category": [{"text": form}], "provision": provision}
    return stated | ({"policyRule": coded(policy)} if policy else {}) | dict(elements)


def segment(form=NOT_NAMED, status="R", **fields):
    return ConSegment(form=form, status=status, **{"sent": TODAY} | fields)


def release(status="R", **fields):
    return segment("", status, **{"type_code": "001"} | fields)


def read(original):
    if isinstance(original, ConSegment):
        return choice_in_con_segment(original, FORMS)
    return choice_in_consent(original, TODAY, FORMS)


def conclusion(original):
    choice = read(original)
    return choice and choice.reading


@pytest.mark.parametrize(
    ("original", "expected"),
    [
        (consent(type="deny"), "opt-out"),
        (consent(policy="OPTOUT"), "opt-out"),
        (consent(elements={"policy": [{"uri": "http://hl7.org/fhir/ConsentPolicy/opt-out"}]}), "opt-out"),
        (consent(type="deny", elements={"policy": [{"uri": "https://example.org/policy"}]}), "opt-out"),
        (consent(type="deny", scope="", elements={"category": [coded("IDSCL")]}), "opt-out"),
        (consent(type="deny", purpose=[{"code": "TREAT"}], action=[coded("access")]), "opt-out"),
        (consent(type="deny", provision=[{"type": "deny", "actor": ACTOR}]), "opt-out"),
        (consent(policy="OPTOUT", provision=[{"type": "deny", "actor": ACTOR}]), "opt-out"),
        (consent(type="deny", provision=["no provision"], elements={"policyRule": coded(7)}), "opt-out"),
        (consent(type="deny", elements={"scope": coded("research", "patient-privacy")}), "opt-out"),
        (consent(type="deny", scope=""), "task"),
        (consent(type="deny", actor=ACTOR), "task"),
        (consent(type="deny", data=[{"meaning": "instance"}]), "task"),
        (consent(type="deny", purpose=[{"code": "HRESCH"}]), "unrelated"),
        (consent(type="deny", purpose=[{"code": each} for each in OTHER_PURPOSES]), "unrelated"),
        (consent(type="deny", purpose=[{"code": "HRESCH"}], provision=[{"type": "deny"}]), "task"),
        (consent(type="deny", purpose=[{"code": "HOPERAT"}]), "task"),
        (consent(type="deny", action=[coded("correct")]), "task"),
        (consent(type="deny", provision=[{"type": "permit"}]), "task"),
        (consent(type="deny", policy="OPTOUTE"), "task"),
        (consent(policy="EMRGONLY"), "task"),
        (consent(status="ZZ9", policy="OPTOUT"), "task"),
        (consent(status="rejected", type="permit"), "task"),
        (consent(status="rejected", type="deny"), "ended"),
        (consent(status="inactive", type="deny"), "ended"),
        (consent(status="entered-in-error", type="deny"), "ended"),
        (consent(type="permit"), "opt-in"),
        (consent(policy="OPTIN"), "opt-in"),
        (consent(type="permit", actor=ACTOR), "ended"),
        (consent(policy="OPTIN", provision=[{"type": "permit", "actor": ACTOR}]), "ended"),
        (consent(provision=[{"type": "permit"}, {"type": "permit", "actor": ACTOR}]), "ended"),
        (consent(type="deny", scope="research"), "unrelated"),
        (consent(status="proposed", type="deny"), None),
        (consent(), "unknown"),
        (consent(type="ZZ9"), "unknown"),
        (consent(status="ZZ9", type="permit"), "unknown"),
    ],
)
def test_a_consent_in_standard_codes(original, expected):
    assert conclusion(original) == expected


@pytest.mark.parametrize(
    ("original", "expected"),
    [
        (consent("OUT"), "opt-out"),
        (consent("OUT", scope="treatment"), "opt-out"),
        (consent("OUT", actor=ACTOR), "opt-out"),
        (consent("OUT", type="ZZ9"), "opt-out"),
        (consent("OUT", type="permit"), "task"),
        (consent("OUT", policy="OPTIN"), "task"),
        (consent("OUT", securityLabel=[{"code": "HIV"}]), "task"),
        (consent("OUT", provision=[{"type": "deny", "securityLabel": [{"code": "HIV"}]}]), "task"),
        (consent("OUT", "rejected"), "ended"),
        (consent("OUT", "Void"), "task"),
        (consent("OUT", "Scanned"), None),
        (consent("OUT", "ZZ9"), "undecided"),
        (consent("OUT", "ZZ9", type="deny"), "undecided"),
        (consent("OUT", ""), "undecided"),
        (consent("OUT", None), "undecided"),
        (consent("IN"), "opt-in"),
        (consent("IN", actor=ACTOR), "opt-in"),
        (consent("IN", "rejected"), "opt-out"),
        (consent("IN", "rejected", purpose=[{"code": "HRESCH"}]), "task"),
        (consent("IN", type="deny"), "opt-out"),
        (consent("IN", type="deny", actor=ACTOR), "task"),
        (consent("IN", type="ZZ9"), "undecided"),
        (consent("IN", "ZZ9"), "undecided"),
        (consent("IN", ""), "unknown"),
        (consent("TABLE", type="NO", actor=ACTOR), "opt-out"),
        (consent("TABLE", "NO"), "opt-out"),
        (consent("TABLE", type="NO", purpose=[{"code": "HRESCH"}]), "task"),
        (consent("TABLE", type="YES"), "opt-in"),
        (consent("TABLE", "YES"), "opt-in"),
        (consent("TABLE"), "undecided"),
        (consent("BY STATUS"), "opt-out"),
        (consent("BY STATUS", "rejected"), "opt-in"),
        (consent("SMS", type="deny"), "unrelated"),
    ],
)
def test_a_consent_on_a_form_that_the_hospital_has_named(original, expected):
    assert conclusion(original) == expected


@pytest.mark.parametrize(
    ("original", "expected"),
    [
        (release("R"), "opt-out"),
        (release("X"), "opt-out"),
        (release("R", type_code="1", type_system="HL70496"), "opt-out"),
        (release("A"), "opt-in"),
        (release("A", limits="NOT TO MY EMPLOYER"), "task"),
        (release("L"), "task"),
        (release("NO"), "task"),
        (release("P"), None),
        (release("B"), None),
        (release("ZZ9"), "unknown"),
        (release("R", type_system="LOCAL"), "undecided"),
        (release("A", type_system="LOCAL"), "unknown"),
        (release("R", type_code="002"), "unrelated"),
        (release("R", type_code="002", limits="NO BLOOD"), "unrelated"),
        (release("R", type_code="002", type_system="LOCAL"), "task"),
        (release("R", type_code="417"), "task"),
        (segment(status="OPTED OUT"), "task"),
        (segment(status="NO"), "undecided"),
        (segment(status="A"), "unknown"),
    ],
)
def test_a_segment_in_standard_codes(original, expected):
    assert conclusion(original) == expected


@pytest.mark.parametrize(
    ("original", "expected"),
    [
        (segment("OUT", "A"), "opt-out"),
        (segment("OUT", "A", type_code="002"), "opt-out"),
        (segment("OUT", "X"), "opt-in"),
        (segment("OUT", "VOID"), "opt-in"),
        (segment("OUT", "SCANNED"), None),
        (segment("OUT", "L"), "task"),
        (segment("OUT", "ZZ9"), "undecided"),
        (segment("OUT", ""), "undecided"),
        (segment("IN", "A"), "opt-in"),
        (segment("IN", "R"), "opt-out"),
        (segment("IN", "X"), "opt-out"),
        (segment("IN", "L"), "task"),
        (segment("IN", "ZZ9"), "undecided"),
        (segment("IN", "DECLINED"), "undecided"),
        (segment("IN", ""), "unknown"),
        (segment("OPT-OUT WITHDRAWN", ""), "unknown"),
        (segment("TABLE", "NO"), "opt-out"),
        (segment("TABLE", "YES"), "opt-in"),
        (segment("TABLE", "A"), "undecided"),
        (segment("TABLE", "R", type_code="001"), "opt-out"),
        (segment("SMS", "R", type_code="001"), "unrelated"),
    ],
)
def test_a_segment_on_a_form_that_the_hospital_has_named(original, expected):
    assert conclusion(original) == expected


@pytest.mark.parametrize(
    ("original", "expected"),
    [
        (consent(type="deny", period={"start": "2027-06-16"}), "opt-out"),
        (consent(type="deny", period={"start": "2027-06-17"}), "task"),
        (consent(type="permit", period={"start": "2027-06-17"}), "ended"),
        (consent(type="deny", period={"end": "2027-06-14"}), "opt-out"),
        (consent(type="deny", period={"end": "2027-06-13"}), "ended"),
        (consent(type="deny", period={"end": "2027-06"}), "opt-out"),
        (consent(type="deny", period={"end": "1970-01-01"}), "opt-out"),
        (release("R", start="20270616"), "opt-out"),
        (release("R", start="20270617"), "task"),
        (release("R", start="SOON"), "opt-out"),
        (release("R", end="20270614"), "opt-out"),
        (release("R", end="20270613"), "ended"),
        (release("L", end="20270613"), "ended"),
        (release("X", end="20270613"), "opt-out"),
        (release("A", start="20270617"), None),
        (release("A", end="20270613"), None),
        (release("R", type_code="002", start="20270617"), "unrelated"),
        (release("R", type_code="002", end="20270613"), "unrelated"),
        (segment("OUT", "ZZ9", end="20270613"), "unknown"),
        (release("R", start="20270617", end="20270613", sent=None), "opt-out"),
    ],
)
def test_a_choice_counts_within_its_period_with_a_day_of_grace_for_time_zones(original, expected):
    assert conclusion(original) == expected


@pytest.mark.parametrize(
    ("original", "step"),
    [
        (consent(type="deny", actor=ACTOR), "paused"),
        (consent(policy="EMRGONLY", scope=""), "paused"),
        (consent("HIE", type="deny", scope=""), "paused"),
        (consent(type="deny", scope=""), "in doubt"),
        (release("R", type_system="LOCAL"), "paused"),
        (release("R", type_system="LOCAL", type_text="FLU VACCINE"), "nothing"),
        (release("A", type_code="110", type_system="LOCAL"), "nothing"),
    ],
)
def test_a_partial_refusal_pauses_only_if_its_codes_or_its_words_are_about_sharing(original, step):
    assert read(original).step == step


@pytest.mark.parametrize(
    ("original", "title"),
    [
        (segment("F17", type_code="X7", type_text="DISSENT"), "DISSENT, F17, X7"),
        (consent("Dissent", policy="EMRGONLY"), "Dissent, EMRGONLY"),
    ],
)
def test_a_task_names_its_form_in_the_forms_own_words(original, title):
    assert title_of(read(original).original) == title


@pytest.mark.parametrize(
    ("original", "decided"),
    [
        (consent(period={"start": "2027-01-01"}, elements={"dateTime": "2027-02-01T10:30:00Z"}), "20270201103000+0000"),
        (consent(period={"start": "2027-01-01"}), "20270101"),
        (consent(), ""),
        (release(decided="20270201", start="20270101", end="20280101"), "20270201"),
        (release(start="20270101"), "20270101"),
        (release(start="20270101", sent=None), "20270101"),
        (release("X", decided="20270101", end="20270301"), "20270301"),
        (release(decided="20270617"), ""),
        (release(decided="19700101"), ""),
        (release(decided="1971"), ""),
        (release(decided="2027 OR SO"), ""),
    ],
)
def test_a_choice_is_dated_by_its_signature_or_else_its_start_but_never_by_a_placeholder(original, decided):
    assert read(original).decided == decided


@pytest.mark.parametrize(
    ("time", "other", "is_later"),
    [
        ("20270102", "20270101", True),
        ("20270101", "20270101", False),
        ("20270101", "20270102", False),
        ("202701011200", "202701011100", True),
        ("202701011200", "20270101", False),
        ("202701011200+0100", "202701011100-0500", False),
        ("202701021200+0100", "202701011100-0500", True),
        ("202701011200-0500", "202701011300+0100", True),
        ("202701011200+0100", "202701011100+0000", False),
        ("20270101-0500", "20270101+0100", False),
        ("202701011200+0100", "202701011100", False),
        ("202701011200", "202701011100+0100", False),
        ("20270101", "", False),
        ("", "20270101", False),
    ],
)
def test_one_time_is_later_only_as_far_as_both_are_stated_and_comparable(time, other, is_later):
    assert is_provably_later(time, other) == is_later


@pytest.mark.parametrize(
    ("original", "source", "form"),
    [
        (release(type_code="1", type_text="RELEASE"), "CON/001", ("001",)),
        (segment("MY FORM", type_code="001"), "CON/001/MY_FORM", ("MY FORM", "001")),
        (segment("IN", type_text="OUT"), "CON/000/IN", ("IN",)),
        (release(type_code="003", type_text="OUT"), "CON/003", ("003",)),
        (release(type_text="OUT"), "CON/001", ("001", "OUT")),
        (release(type_code="NW", type_text="NETWORK"), "CON/0NW", ("NW", "NETWORK")),
        (release(type_code="NW"), "CON/0NW", ("NW",)),
        (release(type_code="", type_text="NETWORK"), "CON/NETWORK", ("NETWORK",)),
        (release(type_code=""), "CON/000", ("CON",)),
        (consent("C", policy="B", elements={"policy": [{"uri": "A"}]}), "Consent/1", ("A", "B", "C")),
        (consent(policy="OPTOUT", elements={"category": []}), "Consent/1", ("Consent",)),
    ],
)
def test_a_choice_has_the_names_of_its_form_in_the_order_in_which_they_are_looked_up(original, source, form):
    choice = read(original)

    assert (choice.source, choice.form) == (source, form)


@pytest.mark.parametrize(
    ("source", "form"), [("CON/001/HIE", ("HIE", "001")), ("CON/001", ("001",)), ("Consent/1", ())]
)
def test_only_the_source_of_a_segment_shows_its_form(source, form):
    assert form_of_source(source) == form


@pytest.mark.parametrize("original", [consent("OUT", "SIGNED"), segment("OUT", "SIGNED")])
def test_naming_an_unknown_status_decides_the_choices_that_have_it(original):
    named = ConsentForms({"OUT": "opt-out"}, {"OUT": {"Signed": "opt-out"}})

    decided = read_again(read(original).original, TODAY, named)

    assert (decided.reading, decided.original) == ("opt-out", None)


@pytest.mark.parametrize(
    ("readings", "is_set"),
    [
        (["opt-out"], True),
        (["opt-in"], False),
        (["ended"], False),
        (["opt-out", "opt-in"], True),
        (["opt-in", "opt-out"], True),
        (["task", "undecided", "unknown", "unrelated", "missing"], None),
    ],
)
def test_only_a_general_choice_changes_the_protection_and_a_refusal_wins(readings, is_set):
    flags = opt_out_flags(PrivacyChoice(source="CON/001", reading=each) for each in readings)

    assert flags == ({} if is_set is None else {"opt-out CON/001": is_set})


@pytest.mark.parametrize(
    ("status", "day", "has_expired"),
    [
        ("R", date(2027, 7, 2), [False]),
        ("R", date(2027, 7, 3), [True]),
        ("X", date(2028, 1, 1), [False]),
        ("A", TODAY, []),
    ],
)
def test_only_the_status_refused_ends_a_day_after_its_end_date(status, day, has_expired):
    flags = opt_out_flags([read(release(status, end="20270701"))])

    assert {*map(source_of_opt_out, flags)} == {"CON/001"}
    assert [has_opt_out_expired(flag, day) for flag, is_set in flags.items() if is_set] == has_expired
