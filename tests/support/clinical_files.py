"""Invented clinical files in the formats that hospitals have, and the wrappings in which they arrive."""

from base64 import b64encode
from io import BytesIO
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile

from pydicom import Dataset, FileMetaDataset
from pydicom.uid import EncapsulatedCDAStorage, ExplicitVRLittleEndian

FILES = Path(__file__).parents[1] / "cases" / "files"
ALLERGIES = '<section><code code="48765-2" codeSystem="2.16.840.1.113883.6.1"/><text>Penicillin</text></section>'


def cda(level="N", number="880031", body=""):
    return (
        f'<ClinicalDocument xmlns="urn:hl7-org:v3"><confidentialityCode code="{level}"/>'
        f'<effectiveTime value="20190304"/><recordTarget><patientRole><id root="2.999.7" extension="{number}"/>'
        f"</patientRole></recordTarget><title>Brief für Dr. Müller</title>{body}</ClinicalDocument>"
    )


def ccd(*sections, own_id="1", day="20260301", header="", level="N"):
    """A summary of Pia Sommer. Each section is its LOINC code, followed by its entries or its ``<text>``."""
    body = "".join(
        f'<component><section><code code="{code}"/>'
        + "".join(each if each.startswith("<text") else f"<entry>{each}</entry>" for each in parts)
        + "</section></component>"
        for code, *parts in sections
    )
    return (
        '<ClinicalDocument xmlns="urn:hl7-org:v3" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance">'
        f'<id root="2.999.7" extension="{own_id}"/><effectiveTime value="{day}"/><confidentialityCode code="{level}"/>'
        '<recordTarget><patientRole><id root="2.999.1" extension="4711"/></patientRole></recordTarget>'
        f"{header}<component><structuredBody>{body}</structuredBody></component></ClinicalDocument>"
    ).encode()


def cda_code(name, tag="code"):
    stated = f'code="{name}" codeSystem="2.999.9" displayName="{name}"' if name else 'nullFlavor="NA"'
    return f'<{tag} xsi:type="CD" {stated}/>'


def cda_allergy(name, own_id="a", attributes="", more=""):
    agent = f"<participantRole><playingEntity>{cda_code(name)}</playingEntity></participantRole>"
    return (
        f'<act><entryRelationship typeCode="SUBJ"><observation moodCode="EVN" {attributes}><id root="{own_id}"/>'
        f'<value code="416098002"/><participant>{agent}</participant>{more}</observation></entryRelationship></act>'
    )


def cda_medicine(name, more="", attributes='moodCode="EVN"'):
    product = f"<manufacturedMaterial>{cda_code(name)}</manufacturedMaterial>"
    return (
        f'<substanceAdministration {attributes}><id root="m"/><statusCode code="completed"/>{more}'
        f"<consumable><manufacturedProduct>{product}</manufacturedProduct></consumable></substanceAdministration>"
    )


def hl7_message(kind, *segments, sent="20260301120000", person="4711^^^NORTH&2.999.1&ISO^MR||Sommer^Pia||19510209"):
    header = f"MSH|^~\\&|LAB|NORTH|CT|NORTH|{sent}||{kind}|M{sent}|P|2.5.1"
    return "\r".join((header, f"PID|1||{person}", *segments, "")).encode()


def oru(*results, hour=12, drawn="202603010900", **more):
    """The results of one order, each as test, value and status. ``hour`` is when the laboratory issued them."""
    order = f"OBR|1||L77|Electrolytes|||{drawn}{'|' * 15}20260301{hour}00||CH|F"
    lines = (f"OBX|1|NM|{test}^{test}||{value}|mmol/L|||||{status}" for test, value, status in results)
    return hl7_message("ORU^R01", order, *lines, **more)


def encoded(content):
    return b64encode(content).decode()


def letter(content, **attachment):
    """A DocumentReference with one attachment."""
    attachment = {"contentType": "text/xml", "data": encoded(content)} | attachment
    return {"resourceType": "DocumentReference", "status": "current", "content": [{"attachment": attachment}]}


def message(*segments, person="N-900^^^NORTH^MR||Okafor^Tunde||19940203"):
    """A message of HL7 version 2."""
    header = "MSH|^~\\&|LAB|NORTH|CT|NORTH|20190304101500||MDM^T02|M1|P|2.5.1"
    return "\r".join((header, f"PID|1||{person}", *segments))


def in_hl7(content, pieces=1):
    text = encoded(content)
    size = -(-len(text) // (4 * pieces)) * 4
    parts = (text[at : at + size] for at in range(0, len(text), size))
    return message(*(f"OBX|1|ED|18842-5||^text^xml^Base64^{each}" for each in parts)).encode()


def dicom(syntax=ExplicitVRLittleEndian, **elements):
    data = Dataset()
    file = BytesIO()
    data.update({"SOPClassUID": EncapsulatedCDAStorage, "SOPInstanceUID": "2.999.4.1"} | elements)
    data.file_meta = FileMetaDataset()
    data.file_meta.TransferSyntaxUID = syntax
    data.save_as(file, enforce_file_format=True)
    return file.getvalue()


def zipped(*contents):
    file = BytesIO()
    with ZipFile(file, "w", ZIP_DEFLATED) as archive:
        for number, content in enumerate(contents):
            archive.writestr(f"IHE_XDM/{number}", content)
    return file.getvalue()
