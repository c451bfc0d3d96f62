"""The step of each form and flag that a hospital has not named, and of the flags that it has."""

from datetime import date

import pytest

from node.formats.fhir.consent_forms import NO_FORMS, ConsentForms
from node.formats.fhir.privacy_choices import ConSegment, choice_in_con_segment, choice_in_consent
from node.formats.hl7v2.events import parse_hl7_event
from node.settings.config import EhrSettings, _find_wrong_meaning
from tests.support.mock_ehr import opt_out

# By a form's name: its step if she has signed it, and if she has refused it.
FORMS = {
    ("paused", "paused"): [
        *("HIE OPT OUT", "HIE_Opt-Out", "Opt-out", "Care Everywhere opt-out", "Opt-out for treatment purposes"),
        *("Dissent from shared care record", "Do not share my records", "Don't share", "Objection to data sharing"),
        *("Request to restrict disclosure", "Widerspruch", "Keine Weitergabe", "HIE and text alerts opt-out"),
        *("Consent directive opt-out", "Admission packet - opt out", "Opt-out by email", "Provider portal opt-out"),
        *("Care Everywhere and research opt-out", "Medication history opt-out", "Widerspruch ePA Versicherte"),
        *("Opt-out of record sharing with insurers or providers", "Restriction on treatment, payment, operations"),
    ],
    ("nothing", "paused"): [
        *("Health information exchange", "Release of medical information", "Consent to treatment and disclosure"),
        *("Information sharing & research", "Share with family doctor", "Datenübermittlung"),
        *("Disclosure of HIV test results", "Research/data sharing", "Data sharing - signed via portal"),
        *(
            "Disclosure to providers, insurers, researchers",
            "Teaching hospital data sharing",
            "Radiology image exchange",
        ),
        *("Datenweitergabe Versicherter", "Datenübermittlung an Hausarzt, Abrechnung"),
        *("Use or disclosure for treatment, research", "Use or disclosure of PHI", "Data sharing and/or research"),
        "Regional exchange",
    ],
    ("in doubt", "in doubt"): ["Care Everywhere refusal", "Dissent"],
    ("nothing", "in doubt"): [
        *("F17", "Care Everywhere", "Surgery records", "Psychotherapy notes", "No-show policy", "Lockbox directive"),
        *("Drug and alcohol information", "Discharge summary to GP", "Access by external providers for treatment"),
        *("Care coordination program", "Zur Verfügung stellen"),
    ],
    ("nothing", "nothing"): [
        *("Clinical photography", "Students present", "Blood transfusion", "Refusal of blood transfusion"),
        *("Flu vaccine declination", "Text reminders opt-out", "Newsletter opt-out", "Plasma exchange", "Living will"),
        *("Do not resuscitate", "No information to callers", "Disclosure to family and friends", "Colonoscopy"),
        *("Notice of privacy practices", "Consent to treatment", "Financial responsibility", "Release of body"),
        *("Share data for research", "Facility directory opt-out", "Leaving against medical advice", "Autopsy"),
        *("Disclosure of Protected Health Information to Family/Friends", "Organspende", "Organ donation"),
        *("Advance directive", "Patientenverfügung", "Vaccine information statement", "Text and email opt-out"),
        *("Out-of-network billing", "Conditions of admission", "Patient portal opt-out", "Hiermit lehne ich Fotos ab"),
        *("Authorization to use or disclose PHI for research", "Release of information to family and/or friends"),
        "https://example.org/forms/disclosure-to-family",
    ],
}


@pytest.mark.parametrize(("name", "steps"), [(name, steps) for steps, names in FORMS.items() for name in names])
def test_a_local_form_counts_by_its_words(name, steps):
    segments = [ConSegment(type_code="X7", type_text=name.upper(), status=status) for status in "AR"]

    assert tuple(choice_in_con_segment(each).step for each in segments) == steps


@pytest.mark.parametrize(
    ("code", "text", "status", "step"),
    [
        ("001", "", "R", "closed"),
        ("001", "", "L", "paused"),
        ("097", "", "R", "nothing"),
        ("110", "", "A", "paused"),
        ("17", "HIE OPT OUT", "A", "paused"),
        ("X7", "HEALTH INFORMATION EXCHANGE", "NO", "paused"),
        ("X7", "CARE EVERYWHERE", "N", "in doubt"),
        ("X7", "LIVING WILL", "N", "nothing"),
    ],
)
def test_a_standard_type_and_a_plain_no_have_their_steps(code, text, status, step):
    assert choice_in_con_segment(ConSegment(type_code=code, type_text=text, status=status)).step == step


@pytest.mark.parametrize(
    ("elements", "step"),
    [
        ({"category": [{"text": "Text messages"}]}, "nothing"),
        ({"category": [{"text": "Patient consent directive"}]}, "closed"),
        ({"category": [{"text": "Notice of privacy practices"}]}, "closed"),
        ({"category": [{"text": "Research"}, {"text": "HIE"}]}, "closed"),
        ({"policy": [{"uri": "https://test.family.example/research/opt-out"}]}, "closed"),
        ({"category": [{"text": "F17"}], "scope": None, "policyRule": None}, "in doubt"),
    ],
)
def test_only_the_title_of_a_consent_makes_its_denial_unrelated(elements, step):
    assert choice_in_consent(opt_out("p1") | elements, date(2027, 6, 15)).step == step


def flags_in(segment, forms=NO_FORMS, kind="ADT^A08"):
    message = f"MSH|^~\\&|EHR|X|CT|X|20270615120000||{kind}|1|P|2.6\rPID|1||4711||Sommer^Pia\r{segment}"
    flags = parse_hl7_event(message.encode(), forms).subjects[0].protections
    return [forms.step_of_flag(mark) if is_set else "ended" for mark, is_set in flags.items()]


@pytest.mark.parametrize(
    ("segment", "setting", "step"),
    [
        *((f"PD1{'|' * 12}{each}", {}, "closed") for each in ("Y", "y^Yes", "Yes", "1", "true")),
        *((f"PD1{'|' * 12}{each}", {}, "ended") for each in ("N", "No", "0", "false", '""')),
        (f"PD1{'|' * 12}U", {}, "in doubt"),
        (f"PD1{'|' * 12}U", {"PD1-12 U": "unrelated"}, "ended"),
        (f"PD1{'|' * 12}Y", {"PD1-12 U": "unrelated"}, "closed"),
        (f"PD1{'|' * 12}Y", {"PD1-12": "protected"}, "protected"),
        (f"PD1{'|' * 12}Y", {"P*": "unrelated"}, "closed"),
        (f"PV2{'|' * 22}Y", {}, "in doubt"),
        (f"PV2{'|' * 22}Y", {"PV2-22": "closed"}, "closed"),
        ("ARV|1|A|OO", {}, "closed"),
        ("ARV|1|A|all", {"ARV": "unrelated"}, "closed"),
        ("ARV|1|A|LOC", {}, "in doubt"),
        ("ARV|1|A|LOC", {"ARV-3": "closed", "arv-3 loc": "unrelated"}, "nothing"),
        ("ARV|1|A|PSY", {"ARV-3": "closed", "arv-3 loc": "unrelated"}, "closed"),
    ],
)
def test_a_flag_counts_by_its_value_unless_the_hospital_has_named_it(segment, setting, step):
    assert flags_in(segment, ConsentForms(setting)) == [step]


@pytest.mark.parametrize(
    ("kind", "segment", "setting", "steps"),
    [
        ("VXU^V04", f"PD1{'|' * 12}N", {}, []),
        ("ORU^R01", "ARV|1|U|OI", {}, []),
        ("VXU^V04", f"PD1{'|' * 12}Y", {}, ["in doubt"]),
        ("ORU^R01", "ARV|1|A|ALL", {"ARV-3": "closed"}, ["in doubt"]),
        ("VXU^V04", f"PD1{'|' * 12}Y", {"VXU PD1-12 Y": "unrelated"}, ["nothing"]),
        ("VXU^V04", f"PD1{'|' * 12}Y", {"vxu pd1-12": "closed"}, ["closed"]),
        ("ORU^R01", f"PD1{'|' * 12}Y", {"VXU PD1-12": "unrelated"}, ["in doubt"]),
        ("ORU^R01", f"PV2{'|' * 22}Y", {"PV2-22": "unrelated"}, ["nothing"]),
        ("ADT^A08", f"PD1{'|' * 12}Y", {"VXU PD1-12": "unrelated"}, ["closed"]),
        ("", f"PD1{'|' * 12}Y", {}, ["closed"]),
        ("", f"PD1{'|' * 12}N", {}, []),
    ],
)
def test_outside_adt_a_flag_has_a_name_of_its_own_and_nothing_ends(kind, segment, setting, steps):
    assert flags_in(segment, ConsentForms(setting), kind) == steps


@pytest.mark.parametrize(
    ("setting", "policies"),
    [("closed", ["closed", "emergency"]), ("emergency", ["emergency", "emergency"]), ("open", ["open", "open"])],
)
def test_the_setting_for_protected_patients_decides_what_the_first_two_steps_do(setting, policies):
    assert [*map(EhrSettings(protected_patients=setting).policy_at, ("closed", "protected"))] == policies


@pytest.mark.parametrize(
    ("setting", "advice"),
    [({"ARV-3 LOC": "opt-out"}, "is a flag"), ({"ARV LOC": "protected"}, "such as ARV-3 LOC")],
)
def test_a_form_does_not_take_the_meaning_of_a_flag_nor_the_reverse(setting, advice):
    assert advice in _find_wrong_meaning(setting)
