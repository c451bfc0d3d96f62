"""An admission tells whom to telephone."""

from node.formats.fhir.patient_matching import demographics_of
from node.formats.hl7v2.contacts import read_contact_elements
from node.formats.hl7v2.parser import Hl7Message


def test_numbers_are_read_whole_or_in_parts_and_a_fax_is_none() -> None:
    segments = (
        r"MSH|^~\&|HIS|NORTH|||20260101||ADT^A01|1|P|2.5",
        "PID|1||7||Holm^Greta||||||||555-0199^PRN^FX~^NET^Internet^g@example.org~^PRN^PH^^1^555^0100",
        "NK1|1|Holm^Ida|MTH^Mother",
        "NK1|2|Holm^Per|SPO^Spouse||555-0101",
    )
    person = demographics_of([read_contact_elements(Hl7Message("\r".join(segments)))])

    assert person.contacts == (("+1 555 0100", "", ""), ("555-0101", "Per Holm", "Spouse"))
