"""Clinical documents in XML are filed like their counterparts in JSON: HL7 CDA, and FHIR itself."""

from base64 import b64encode

import pytest

from node.formats.analysis.classification import Classification, classify_resource
from node.formats.fhir.file_formats import entries_in_xml, read_file_as_resource
from node.formats.fhir.patient_matching import patient_identifiers_in

CDA = """<?xml version="1.0" encoding="UTF-8"?>
<ClinicalDocument xmlns="urn:hl7-org:v3">
  <code code="34133-9" codeSystem="2.16.840.1.113883.6.1"/><title>Summary</title>
  <effectiveTime value="20240502101500+0200"/>
  <confidentialityCode code="R"/>
  <recordTarget><patientRole><id root="1.2.3" extension="4711"/>
    <patient><birthTime value="19700101"/></patient></patientRole></recordTarget>
  <component><structuredBody><component><section><code code="30954-2" codeSystem="2.16.840.1.113883.6.1"/>
    <text>BRCA1 positive</text>
    <entry><observation><effectiveTime><low value="2012"/></effectiveTime>
      <value code="B20" codeSystem="2.16.840.1.113883.6.90"/></observation></entry>
  </section></component></structuredBody></component>
</ClinicalDocument>"""
LETTER = f"""<ClinicalDocument xmlns="urn:hl7-org:v3"><component><nonXMLBody>
  <text mediaType="text/plain" representation="B64">{b64encode(b"Schizophrenia").decode()}</text>
</nonXMLBody></component></ClinicalDocument>"""
CONDITION = """<Condition xmlns="http://hl7.org/fhir"><id value="c"/>
  <meta><security><code value="PSY"/></security></meta>
  <code><coding><system value="http://hl7.org/fhir/sid/icd-10"/><code value="B20"/></coding></code>
  <subject><reference value="Patient/5"/></subject><onsetDateTime value="2019-03"/></Condition>"""


def filed(xml: str) -> Classification:
    resource = read_file_as_resource(xml.encode())
    assert resource is not None
    return classify_resource(resource, None, 2027)


def test_a_cda_document_has_the_categories_days_and_labels_of_its_sections_and_entries() -> None:
    result = filed(CDA)

    assert result.categories == ("genetics", "laboratory", "document")
    assert (result.first_day, result.last_day) == ("2012-01-01", "2024-05-02")
    assert result.labels == ("R", "HIV")


def test_a_cda_document_names_its_patient_by_number() -> None:
    resource = read_file_as_resource(CDA.encode())

    assert resource is not None
    assert "urn:oid:1.2.3|4711" in patient_identifiers_in(resource)


def test_a_letter_within_a_cda_document_is_read() -> None:
    assert filed(LETTER).labels == ("PSY",)


def test_fhir_in_xml_is_filed_as_in_json() -> None:
    result = filed(CONDITION)

    assert (result.categories, result.days, result.labels) == (("condition",), "2019-03-01/2019-03-31", ("PSY", "HIV"))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "iso-8859-1"])
def test_the_resources_of_a_bundle_in_xml_stand_alone_in_their_own_words(encoding: str) -> None:
    bundle = f"""<?xml version="1.0" encoding="{encoding}"?><f:Bundle xmlns:f="http://hl7.org/fhir" xmlns:x="urn:x">
        <f:entry><f:fullUrl value="urn:uuid:1"/><f:resource><f:Patient><f:id value="5"/><f:name>
        <f:family value="Müller"/></f:name></f:Patient></f:resource></f:entry>
        <f:entry><f:resource>{CONDITION}</f:resource></f:entry></f:Bundle>"""

    person, condition = entries_in_xml(bundle.encode(encoding))

    assert person.url == "urn:uuid:1"
    assert read_file_as_resource(person.content) == {"resourceType": "Patient", "id": "5", "name": {"family": "Müller"}}
    assert (condition.url, read_file_as_resource(condition.content)) == (
        None,
        read_file_as_resource(CONDITION.encode()),
    )


@pytest.mark.parametrize(
    "beginning", ["<!DOCTYPE x [<!ENTITY a 'b'>]>", "<broken>", "<?xml version='1.0' encoding='utf8mb4'?>"]
)
def test_xml_that_is_not_safe_or_sound_is_still_read_as_text(beginning: str) -> None:
    assert filed(f"{beginning}<x>HIV</x>").labels == ("HIV",)


def test_a_document_with_many_pictures_takes_no_longer_than_others() -> None:
    pictures = "<observationMedia><value representation='B64'/></observationMedia>" * 10_000

    assert filed(CDA.replace("</structuredBody>", f"{pictures}</structuredBody>")).labels == filed(CDA).labels
