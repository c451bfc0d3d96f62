"""A document is filed alike wherever it lies. What cannot be read is refused, shut, or named."""

import gzip
import json
import random
from base64 import encodebytes, urlsafe_b64encode

import pytest
from pydicom import Dataset
from pydicom.uid import DeflatedExplicitVRLittleEndian, ExplicitVRLittleEndian, ImplicitVRLittleEndian

from caretrace.protocol.codes import CATEGORIES
from node.formats.analysis import contents, large_files
from node.formats.analysis.classification import (
    NO_CONTENT,
    UNREAD,
    ClassificationHints,
    classify_resource,
    is_unread_content_warning,
    security_labels,
)
from node.formats.analysis.contents import embedded_documents_in
from node.formats.analysis.large_files import read_stream_as_resource
from node.formats.dicom import dicom_to_resource
from node.formats.fhir.elements import FhirError
from node.formats.fhir.file_formats import UNREADABLE, read_file_as_resource
from node.formats.fhir.patient_matching import PatientReferenceMatcher, patient_identifiers_in
from tests.support.clinical_files import ALLERGIES, FILES, cda, dicom, encoded, in_hl7, letter, message, zipped

SECRET = cda("V", body=ALLERGIES)
RESULT = {"resourceType": "Observation", "meta": {"security": [{"code": "ETH"}]}}


def as_json(resource):
    return json.dumps(resource).encode()


WRAPPINGS = {
    "attachment": lambda content: as_json(letter(content)),
    "wrong content type": lambda content: as_json(letter(content, contentType="image/png")),
    "base64 in lines": lambda content: as_json(letter(b"", data=encodebytes(content).decode())),
    "base64 for URLs": lambda content: as_json(letter(b"", data=urlsafe_b64encode(content).decode().rstrip("="))),
    "base64 twice": lambda content: as_json(letter(encoded(content).encode())),
    "data URL": lambda content: as_json(letter(b"", url=f"data:text/xml;base64,{encoded(content)}")),
    "Binary": lambda content: as_json({"resourceType": "Binary", "data": encoded(content)}),
    "Binary in XML": lambda content: (
        f'<Binary xmlns="http://hl7.org/fhir"><data value="{encoded(content)}"/></Binary>'.encode()
    ),
    "CDA": lambda content: cda(body=f'<text representation="B64">{encoded(content)}</text>').encode(),
    "gzip": gzip.compress,
    "zip": zipped,
    "HL7": in_hl7,
    "HL7 in pieces": lambda content: in_hl7(content, pieces=3),
    "HL7 in hex": lambda content: message(f"OBX|1|ED|X||^text^^Hex^{content.hex()}").encode(),
    "DICOM": lambda content: dicom(EncapsulatedDocument=content),
    "DICOM, deflated": lambda content: dicom(DeflatedExplicitVRLittleEndian, EncapsulatedDocument=content),
    "beside a resource": lambda content: as_json({"result": {"resourceType": "Basic"}, "file": encoded(content)}),
    "mail": lambda content: b"Content-Transfer-Encoding: base64\n\n" + encodebytes(content),
}


def filed(content, *categories):
    return classify_resource(read_file_as_resource(content), None, 2027, ClassificationHints(categories))


def is_shut(result):
    return (
        (set(result.labels), set(result.categories)) == (set(security_labels(UNREADABLE)), set(CATEGORIES))
        and result.last_day == "9999-12-31"
        and any("every exclusion" in each and is_unread_content_warning(each) for each in result.guesses)
    )


@pytest.mark.parametrize("name", WRAPPINGS)
def test_a_wrapped_document_keeps_its_label_its_categories_and_its_patient(name):
    content = WRAPPINGS[name](SECRET.encode())

    result = filed(content)

    assert "V" in result.labels
    assert "allergy" in result.categories
    assert not is_shut(result)
    assert any(
        "urn:oid:2.999.7|880031" in patient_identifiers_in(each)
        for each in embedded_documents_in(read_file_as_resource(content))
    )


@pytest.mark.parametrize("order", range(20))
def test_wrappings_within_wrappings_lose_no_label(order):
    content = SECRET.encode()
    for name in random.Random(order).choices(list(WRAPPINGS), k=3):
        content = WRAPPINGS[name](content)

    assert "V" in filed(content).labels


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "latin-1"])
@pytest.mark.parametrize(
    ("text", "label"),
    [
        (SECRET, "V"),
        (f'\n<?xml version="1.0" encoding="UTF-16"?>{SECRET}', "V"),
        (" " * 200 + SECRET, "V"),
        (SECRET.replace(' xmlns="urn:hl7-org:v3"', ""), "V"),
        (f"<Envelope><Body>{SECRET}</Body></Envelope>", "V"),
        (json.dumps(RESULT), "ETH"),
        (json.dumps({"export": [RESULT]}), "ETH"),
        (f"{json.dumps(RESULT)}\n{json.dumps(RESULT)}\n", "ETH"),
        (message("NTE|1||Müller: HIV"), "HIV"),
    ],
    ids=["CDA", "declared", "blanks", "no namespace", "envelope", "JSON", "export", "NDJSON", "HL7"],
)
def test_encoding_and_envelope_do_not_change_the_labels(text, label, encoding):
    content = text.encode(encoding)

    assert filed(content).labels == filed(as_json(letter(content))).labels == (label,)


def test_an_entity_of_html_does_not_cost_a_result_its_label():
    assert filed((FILES / "labelled-result.xml").read_bytes()).labels == ("ETH",)


DAMAGED = {
    "entities": (FILES / "letter-of-another-patient.xml").read_bytes(),
    "cut CDA": SECRET.encode()[:-9],
    "ampersand": SECRET.replace("Penicillin", "A & B").encode(),
    "deep XML": cda(body="<a>" * 300 + "</a>" * 300).encode(),
    "cut JSON": as_json(RESULT)[:-1],
    "deep JSON": b'{"resourceType": "Basic", "a": ' + b"[" * 100_000 + b"]" * 100_000 + b"}",
}


@pytest.mark.parametrize("name", DAMAGED)
def test_a_damaged_document_is_refused_as_a_file_and_shut_as_an_attachment(name):
    with pytest.raises(FhirError, match=r"looks like FHIR or CDA, but cannot be read: ."):
        embedded_documents_in(read_file_as_resource(DAMAGED[name]))

    assert embedded_documents_in(letter(DAMAGED[name])) == []
    assert is_shut(filed(as_json(letter(DAMAGED[name]))))


@pytest.mark.parametrize("text", ["<html><p>Dear colleague<br></html>", '{"a": ', "see http://hl7.org/fhir"])
def test_other_text_that_does_not_parse_is_only_text(text):
    assert embedded_documents_in(read_file_as_resource(text.encode())) == []
    assert filed(text.encode()).labels == ()


def test_a_document_in_a_cut_archive_is_shut():
    assert is_shut(filed(gzip.compress(SECRET.encode())[:-30]))


def test_a_record_beyond_a_limit_is_shut(monkeypatch):
    deep = b"text"
    for _ in range(contents.LEVELS_MAX):
        assert not is_shut(filed(deep))
        deep = gzip.compress(deep)
    monkeypatch.setattr(contents, "UNPACKED_BYTES_MAX", 10_000)
    monkeypatch.setattr(contents, "FILES_MAX", 9)
    monkeypatch.setattr(contents, "PDFS_MAX", 0)

    for content in (deep, gzip.compress(bytes(20_000)), zipped(bytes(20_000)), zipped(*[b"a"] * 9), b"%PDF-"):
        assert is_shut(filed(content))


def test_a_zip_whose_stated_sizes_exceed_the_limit_is_not_unpacked(monkeypatch):
    archive = zipped(b"a" * 60_000, b"b" * 60_000)
    monkeypatch.setattr(contents, "UNPACKED_BYTES_MAX", len(archive) + 100_000)
    monkeypatch.setattr("zipfile.ZipFile.open", lambda *_: pytest.fail("a file was unpacked"))

    assert is_shut(filed(archive))


@pytest.mark.parametrize(
    "content",
    [as_json(letter(b"\xff\xd8\xff\0")), zipped(b"text")[:30], message("OBX|1|RP|X||file.pdf").encode()],
    ids=["picture", "cut archive", "pointer"],
)
def test_content_that_was_not_looked_into_says_so(content):
    assert UNREAD in filed(content).guesses


def test_a_letter_in_hl7_has_the_date_and_confidentiality_of_the_message_and_the_topic_of_its_pdf():
    result = filed((FILES / "letter.hl7").read_bytes(), "document")

    assert (result.labels, result.days, result.categories) == (("R", "HIV"), "2019-03-04", ("document",))


@pytest.mark.parametrize("line_end", [b"\r", b"\n", b"\r\n"])
@pytest.mark.parametrize("around", [b"%s", b"\x0b%s\x1c\r", b"FHS|^~\\&\rBHS|^~\\&\r%s\rBTS|1\rFTS|1"])
def test_a_result_in_hl7_is_read_with_any_line_end_and_framing(line_end, around):
    content = (around % (FILES / "result.hl7").read_bytes()).replace(b"\r", line_end)

    result = filed(content, "laboratory")

    assert (result.labels, result.days, result.categories) == (("HIV",), "2019-03-04", ("laboratory",))
    assert [patient_identifiers_in(each) for each in embedded_documents_in(read_file_as_resource(content))] == [
        ("NORTH|N-900",)
    ]


def test_an_image_has_the_date_and_topic_of_its_study():
    result = filed((FILES / "ultrasound.dcm").read_bytes(), "imaging")

    assert (result.labels, result.days, result.categories) == (("PREGNANT",), "2019-03-04", ("imaging",))
    assert UNREAD not in result.guesses


@pytest.mark.parametrize("syntax", [ExplicitVRLittleEndian, ImplicitVRLittleEndian, DeflatedExplicitVRLittleEndian])
def test_an_image_with_too_many_elements_is_refused_before_it_is_parsed(syntax, monkeypatch):
    finding = Dataset()
    finding.update({"RelationshipType": "CONTAINS", "ValueType": "TEXT", "TextValue": "normal"})
    fitting, larger = (dicom(syntax, ContentSequence=[finding] * count) for count in (32, 33))
    monkeypatch.setattr("node.formats.dicom.ELEMENTS_MAX", 99)

    assert len(dicom_to_resource(fitting)["note"]) == 32
    monkeypatch.delattr("node.formats.dicom.dcmread")
    with pytest.raises(ValueError, match="more than 99 elements"):
        dicom_to_resource(larger)


def test_the_name_of_an_institution_is_no_topic_of_an_image():
    content = dicom(ImplicitVRLittleEndian, InstitutionName="Psychiatric Hospital", SeriesDescription="HIV clinic")

    assert filed(content).labels == ("HIV",)


@pytest.mark.parametrize("name", ["ultrasound.dcm", "result.hl7"])
def test_any_damage_to_a_file_gives_a_filing_and_no_crash(name):
    content = (FILES / name).read_bytes()
    chance = random.Random(name)
    for _ in range(300):
        damaged = bytearray(content[: chance.choice([len(content), chance.randrange(4, len(content))])])
        for _ in range(3):
            damaged[chance.randrange(len(damaged))] = chance.choice(b"|^~\\&\r\0\xffA9")
        resource = read_file_as_resource(bytes(damaged))
        assert resource is None or classify_resource(resource, None, 2027).categories


def test_files_too_large_to_hold_are_filed_by_their_beginning_or_shut(monkeypatch):
    monkeypatch.setattr(large_files, "RESOURCE_BYTES_MAX", 2000)
    monkeypatch.setattr(large_files, "HEAD_BYTES", 1000)
    long_letter = cda(body="<p>text</p>" * 500).encode()

    def large(content):
        return classify_resource(
            read_stream_as_resource(content[at : at + 1500] for at in range(0, len(content), 1500)), None, 2027
        )

    image = large(dicom(StudyDescription="pregnancy", BitsAllocated=8, PixelData=bytes(9000)))
    assert (image.labels, UNREAD in image.guesses) == (("PREGNANT",), True)
    assert is_shut(large(long_letter))
    assert is_shut(large(as_json(letter(long_letter))))


def test_an_attached_letter_with_another_number_of_the_same_system_is_refused():
    ines = PatientReferenceMatcher(identifiers=frozenset({("urn:oid:2.999.7", "880031")}))

    assert classify_resource(letter(cda("V").encode()), ines, 2027).labels == ("V",)
    with pytest.raises(FhirError, match="880032"):
        classify_resource(letter(cda(number="880032").encode()), ines, 2027)


def test_an_attachment_without_data_and_url_is_missing():
    assert classify_resource(letter(b""), None, 2027).missing == (NO_CONTENT,)
    assert classify_resource(letter(b"text"), None, 2027).missing == ()


@pytest.mark.parametrize("line_end", ["\\r", "<CR>", " "])
def test_a_message_that_has_lost_its_line_ends_is_shut(line_end):
    assert is_shut(filed(message("OBX|1|TX|X||HIV infection").replace("\r", line_end).encode()))


def test_hl7_version_2_in_xml_is_shut():
    content = b'<MDM_T02 xmlns="urn:hl7-org:v2xml"><MSH><MSH.1>|</MSH.1></MSH><TXA><TXA.18>V</TXA.18></TXA></MDM_T02>'

    assert is_shut(filed(content))
    assert is_shut(filed(as_json(letter(content))))


def test_a_letter_that_only_links_to_its_body_says_that_it_was_not_looked_into():
    body = '<component><nonXMLBody><text><reference value="letter.pdf"/></text></nonXMLBody></component>'

    assert UNREAD in filed(cda(body=body).encode()).guesses
