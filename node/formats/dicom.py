"""Reads a DICOM file as a resource: its patient, its date, all its texts, and the document that it encapsulates.

The resource lets ``analysis`` classify the file. A DICOM file is a series of *elements*. Each has a tag (a group and a
number), a length, and a value. Its type is its *VR* (value representation), which files with implicit VR leave out. A
sequence (``SQ``) has *items*, which consist of elements again.
"""

import logging
import warnings
import zlib
from io import BytesIO
from itertools import islice
from struct import Struct
from typing import Any

lazy from pydicom import Dataset, dcmread
lazy from pydicom.filereader import read_dataset
lazy from pydicom.uid import DeflatedExplicitVRLittleEndian, ExplicitVRBigEndian

from node.formats.fhir.file_formats import (
    BEGINNING_BYTES,
    LOCAL_SYSTEM,
    PARTIAL,
    PIXELS,
    RESOURCE_BYTES_MAX,
    hl7_time_to_date,
)
from node.formats.xml_tree import ELEMENTS_MAX

# The library quotes the values that it finds wrong, and they are personal data.
logging.getLogger("pydicom").disabled = True
warnings.filterwarnings("ignore", module="pydicom")

# The VRs of free text.
_TEXTS = frozenset({"LO", "LT", "SH", "ST", "UC", "UT"})
# They name places, people and machines. A "Psychiatric Hospital" takes X-rays too.
_NOT_SAID = ("Institution", "Manufacturer", "Station", "Software", "Issuer", "PatientID", "PatientAddress")
_DATES = ("StudyDate", "SeriesDate", "AcquisitionDate", "ContentDate", "AcquisitionDateTime")
_SYSTEMS = {"LN": "http://loinc.org", "SCT": "http://snomed.info/sct", "I10": "http://hl7.org/fhir/sid/icd-10"}
# The group of the tags that begin an item, or end an item or a sequence.
_MARKS = 0xFFFE
_ITEM = 0xE000
_PIXELS = 0x7FE0
# The length of a value that ends with such a mark.
_UNDEFINED = 0xFFFFFFFF
# After these VRs, the length has four bytes instead of two.
_LONG_KINDS = frozenset(b"OB OD OF OL OV OW SQ SV UC UN UR UT UV".split())
# The modalities that examine a patient (PS3.3, C.7.3.1.1.1). Others, such as DOC, OT and the camera's XC, may be paper.
_IMAGING_DEVICES = """BDUS BMD CR CT DX ECG EEG EMG EPS ES GM HD IO IVOCT IVUS MG MR NM OCT OP OPM OPT PT PX RF RG
    RTIMAGE SM US XA"""
# The values of Conversion Type for a scanned document, a scanned image and a drawing.
_FROM_PAPER = ("SD", "SI", "DRW")
_PREGNANT = 3
"""The value of Pregnancy Status for "definitely pregnant"."""


def dicom_to_resource(content: bytes) -> dict[str, Any]:
    """Return a DICOM file as an ImagingStudy, or as a Basic if it only encapsulates a document.

    Raises:
        ValueError: it is damaged, or too large.
    """
    try:
        return _resource(_parse(BytesIO(content)))
    except _TooLargeError:
        raise ValueError(f"it has more than {ELEMENTS_MAX} elements, or {RESOURCE_BYTES_MAX >> 20} MiB") from None
    except Exception as error:  # noqa: BLE001 - the library raises errors of many types, which quote the file.
        raise ValueError(f"it is damaged ({type(error).__name__})") from None


def without_pixels(content: bytes) -> bytes:
    """Return the part of a DICOM file that ``dicom_to_resource`` reads."""
    file = BytesIO(content)
    try:
        _parse(file)
    except Exception:  # noqa: BLE001 - ``dicom_to_resource`` reports the damage.
        return content
    return content[: file.tell()]


class _TooLargeError(Exception):
    """A file has more than the reader opens."""


def _parse(file: BytesIO) -> Dataset:
    """Read a file up to its pixels."""
    file.seek(BEGINNING_BYTES)
    syntax = read_dataset(file, False, True, stop_when=lambda tag, _vr, _length: tag.group != 2).get(
        "TransferSyntaxUID"
    )
    elements = memoryview(file.getvalue())[file.tell() :]
    if syntax == DeflatedExplicitVRLittleEndian:
        # Attack: the library would unpack such a file without a limit.
        elements = memoryview(zlib.decompressobj(-zlib.MAX_WBITS).decompress(elements, RESOURCE_BYTES_MAX + 1))
        if len(elements) > RESOURCE_BYTES_MAX:
            raise _TooLargeError
    if _has_too_many(elements, ">" if syntax == ExplicitVRBigEndian else "<"):
        raise _TooLargeError
    file.seek(0)
    return dcmread(file, stop_before_pixels=True)


def _has_too_many(elements: memoryview, order: str) -> bool:
    """Count elements and items by their headers alone (PS3.5, 7.1 and 7.5). The library takes 30 times as long."""
    header = Struct(f"{order}HH2sH").unpack_from
    long = Struct(f"{order}I").unpack_from
    item = Struct(f"{order}HH").pack(_MARKS, _ITEM)
    at = 0
    count = 0
    items = 0
    while at + 12 <= len(elements) and count <= ELEMENTS_MAX and items <= ELEMENTS_MAX:
        group, number, kind, length = header(elements, at)
        at += 8
        if group == _MARKS:
            items += number == _ITEM
            continue
        if kind in _LONG_KINDS:
            (length,) = long(elements, at)
            at = at + 4
        elif not (kind.isalpha() and kind.isupper()):  # The file uses implicit VR.
            (length,) = long(elements, at - 4)
        if group == _PIXELS and length == _UNDEFINED:
            break
        count += 1
        # Skip the value, unless it is a sequence: its items count too.
        if length != _UNDEFINED and (length < 8 or elements[at : at + 4] != item):
            at += length
    return max(count, items) > ELEMENTS_MAX


def _resource(data: Dataset) -> dict[str, Any]:
    elements = list(islice(data.iterall(), ELEMENTS_MAX + 1))
    if len(elements) > ELEMENTS_MAX:
        raise _TooLargeError
    said = [each for each in elements if each.VR in _TEXTS and not each.keyword.startswith(_NOT_SAID)]
    items = [item for each in elements if each.VR == "SQ" for item in each.value if "CodeValue" in item]
    day = next(filter(None, (hl7_time_to_date(_text(data, name)) for name in _DATES)), "")
    document = data.get("EncapsulatedDocument")
    found: dict[str, Any] = {
        "meta": {"security": [{"code": each} for each in [_text(data, "ConfidentialityCode")] if each]},
        "subject": {"reference": "#patient"},
        "description": _text(data, "StudyDescription"),
        "note": [{"text": str(each.value)} for each in said if each.value],
        "reasonCode": [{"coding": [_coding(each) for each in items]}],
        "contained": [_patient(data)],
    }
    if data.get("PregnancyStatus") == _PREGNANT:
        found["note"].append({"text": "pregnancy"})
    if isinstance(document, bytes):
        # A value of odd length is filled up with a zero, which no parser of text accepts.
        is_padded_text = document.find(b"\0") == len(document) - 1
        found["contained"].append({"resourceType": "Binary", "data": document[:-1] if is_padded_text else document})
        return found | {"resourceType": "Basic", "created": day}
    found |= {"resourceType": "ImagingStudy", "started": day}
    if "ContentSequence" in data:  # A structured report is all text.
        return found
    return found | {PIXELS: True} | ({} if _is_described(data) else {PARTIAL: True})


def _is_described(data: Dataset) -> bool:
    """Tell whether the texts say what the pixels or waveforms are about. The index of a disc only lists other files."""
    is_paper = _text(data, "ConversionType") in _FROM_PAPER
    is_examination = _text(data, "Modality") in _IMAGING_DEVICES.split() and not is_paper
    has_description = bool(_text(data, "StudyDescription") or _text(data, "SeriesDescription"))
    return (is_examination and has_description) or "DirectoryRecordSequence" in data


def _patient(data: Dataset) -> dict[str, Any]:
    family, given, *_ = (*_text(data, "PatientName").partition("=")[0].split("^"), "")
    issuers = [_text(each, "UniversalEntityID") for each in data.get("IssuerOfPatientIDQualifiersSequence") or ()]
    number = _text(data, "PatientID")
    system = f"urn:oid:{issuers[0]}" if issuers and issuers[0][:1].isdecimal() else _text(data, "IssuerOfPatientID")
    return {
        "resourceType": "Patient",
        "id": "patient",
        "identifier": [{"system": system or LOCAL_SYSTEM, "value": number}] if number else [],
        "name": [{"family": family, "given": [given]} if given else {"text": family}],
        "birthDate": hl7_time_to_date(_text(data, "PatientBirthDate")),
    }


def _coding(item: Dataset) -> dict[str, str]:
    scheme = _text(item, "CodingSchemeDesignator")
    return {"system": _SYSTEMS.get(scheme, scheme), "code": _text(item, "CodeValue")}


def _text(data: Dataset, keyword: str) -> str:
    return str(data.get(keyword) or "").strip()
