"""An admission or a summary tells whom to telephone."""

from node.formats.fhir.file_formats import read_file_as_resource
from node.formats.fhir.patient_matching import demographics_of, patients_in
from node.formats.hl7v2.events import parse_hl7_event
from tests.support.clinical_files import ccd


def person_in(*segments):
    message = "\r".join((r"MSH|^~\&|HIS|NORTH|||20260101||ADT^A01|1|P|2.5", *segments))
    return demographics_of([parse_hl7_event(message.encode()).subjects[0].resource])


def test_a_later_message_without_next_of_kin_keeps_them() -> None:
    admitted = person_in("PID|1||7||Holm^Greta||||||||555-0100", "NK1|1|Holm^Per|SPO^Spouse||555-0101")

    person = admitted.updated(person_in("PID|1||7||Holm^Greta||||||||555-0177", "NK1"))

    assert person.contacts == (("555-0177", "", ""), ("555-0101", "Per Holm", "Spouse"))


def test_numbers_are_read_whole_or_in_parts_and_a_fax_is_none() -> None:
    person = person_in(
        "PID|1||7||Holm^Greta||||||||555-0199^PRN^FX~^NET^Internet^g@example.org~^PRN^PH^^1^555^0100",
        "NK1|1|Holm^Ida|MTH^Mother",
        "NK1|2|Holm^Per|SPO^Spouse||555-0101",
    )

    assert person.contacts == (("+1 555 0100", "", ""), ("555-0101", "Per Holm", "Spouse"))


def test_a_cda_header_gives_the_numbers_of_the_patient_and_her_kin_but_not_of_her_physician() -> None:
    own = b'<telecom value="fax:555-0199"/><telecom use="BAD" value="tel:555-0198"/><telecom value="tel:+1-555-0100"/>'
    people = "".join(
        f'<participant><associatedEntity classCode="{role}"><code displayName="Spouse"/><telecom value="555-0101"/>'
        "<associatedPerson><name><given>Per</given><family>Holm</family></name></associatedPerson>"
        "</associatedEntity></participant>"
        for role in ("PROV", "NOK")
    )
    document = read_file_as_resource(ccd(header=people).replace(b"</patientRole>", own + b"</patientRole>"))

    person = demographics_of([*patients_in(document or {})])

    assert person.contacts == (("+1-555-0100", "", ""), ("555-0101", "Per Holm", "Spouse"))
