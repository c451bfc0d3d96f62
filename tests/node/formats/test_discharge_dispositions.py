"""Where a patient went after a stay reaches the summary from each format, and never labels the stay."""

import pytest

from node.formats.conversion.originals import convert_cda_or_hl7v2
from node.formats.summary.entries import SummaryEntry
from node.formats.summary.sections import build_sections
from node.hospital.ehr.hl7.repeats import statements_in
from tests.support.clinical_files import ccd, hl7_message

STAY = (
    '<code code="IMP" codeSystem="2.16.840.1.113883.5.4"/>'
    '<effectiveTime><low value="20260220"/><high value="20260227"/></effectiveTime>'
    '<dischargeDispositionCode code="65" displayName="Elm House"/>'
)
HEADER = f"<componentOf><encompassingEncounter>{STAY}</encompassingEncounter></componentOf></ClinicalDocument>"


def discharge(disposition):
    return hl7_message("ADT^A03", f"PV1|1|I{'|' * 17}V1{'|' * 17}{disposition}")


def describe_stays(resources):
    entries = [SummaryEntry(each | {"id": str(place)}, "", "North") for place, each in enumerate(resources)]
    return next(each["text"]["div"] for each in build_sections(entries, {}, 0) if each["title"] == "Hospital stays")


@pytest.mark.parametrize(
    "original",
    [
        discharge("65^Elm House"),
        ccd().replace(b"</ClinicalDocument>", HEADER.encode()),
        ccd().replace(b"</ClinicalDocument>", HEADER.replace("IMP", "32485007").encode()),
        ccd(("46240-8", f"<encounter>{STAY}</encounter>")),
    ],
    ids=["PV1", "header", "hospital admission", "entry"],
)
def test_a_psychiatric_destination_is_a_labelled_record_beside_the_stay(original):
    (found,) = convert_cda_or_hl7v2(original)
    stay, disposition = found.facts

    assert "Discharge: Elm House" in describe_stays([stay.resource, disposition.resource])
    assert "Elm House" not in str(stay.resource)
    assert (stay.topics, disposition.topics) == (set(), {"PSY"})


def test_an_encounter_in_fhir_states_its_own():
    went = {"dischargeDisposition": {"coding": [{"display": "Hospice"}]}, "destination": {"display": "Elm House"}}
    stay = {"resourceType": "Encounter", "class": {"code": "IMP"}, "hospitalization": went}

    assert "Discharge: Hospice, Elm House" in describe_stays([stay])


def test_a_corrected_disposition_is_no_repeat():
    messages = [discharge("01"), discharge("03")]

    first, second = (statements_in(each, *convert_cda_or_hl7v2(each), "1", "V1") for each in messages)

    assert first.contents != second.contents


def test_a_bare_code_of_fhir_is_put_into_words():
    coding = {"system": "http://terminology.hl7.org/CodeSystem/discharge-disposition", "code": "other-hcf"}
    went = {"dischargeDisposition": {"coding": [coding]}}
    stay = {"resourceType": "Encounter", "class": {"code": "IMP"}, "hospitalization": went}

    assert "Discharge: another healthcare facility" in describe_stays([stay])
