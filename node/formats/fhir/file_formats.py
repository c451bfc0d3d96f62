"""Reads one file as a FHIR R4 resource: JSON or XML in any usual encoding, or HL7 CDA. Other files are Binaries.

The result is for checking the patient, classifying, and finding duplicates. So the rest of the node needs to understand
only one form. It is not what readers get, and need not be valid FHIR:

* The format is recognised by the file's bytes. A file whose content nobody can read, such as a picture, gives None.
* Decimal numbers stay text. In a resource from XML all values are text, and a list with one item stands as that item,
  so read it with ``values_at``.
* A CDA document becomes a Composition with its text, codes, days and a contained Patient. Its entries become single
  resources only in ``node.formats.conversion``.
* ``CDA_TIME``, ``CDA_ID``, ``RENDERED_TEXT``, ``PARTIAL`` and ``PIXELS`` name elements that FHIR does not have.
* A resource with a duplicate JSON key is refused: the node could classify one value while a reader sees the other.
* ``UNREADABLE`` stands for a resource that cannot be classified. It could be about anything, so all exclusions apply.

Stored digests are computed from these resources. A change in how a file is read can make a known file look new.

Example: a text letter gives ``{"resourceType": "Binary", "data": content}``, with bytes instead of base64.
``node.formats.analysis.contents`` reads the content of a Binary or an attachment.
"""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple
from xml.etree.ElementTree import Element
from xml.sax.saxutils import quoteattr

from caretrace.protocol.codes import CATEGORIES, NOT_FOR_GUARDIANS, SENSITIVITIES, labels_including
from node.formats.fhir.elements import FIRST_DAY, R4_TYPES, URI_SYSTEM, FhirError, reject_duplicate_keys
from node.formats.text_extraction import OLD_WORD, PDF, ZIP, decode_stored, starts_like_text
from node.formats.xml_tree import local_name, parse_xml, render_text, strip_namespaces, xml_in_utf8, xml_parser

# --- Resources in files -----------------------------------------------------------------------------------------------


RESOURCE_BYTES_MAX = 64 << 20
"""No larger file is read as a FHIR resource."""

BEGINNING_BYTES = 132
"""So many bytes tell the format of a file."""
LOCAL_SYSTEM = "local"
"""Stands for the system of an MRN if HL7 version 2 or DICOM names none."""
GZIP = b"\x1f\x8b"

_BEFORE_TEXT = b"\xef\xbb\xbf\xff\xfe\0 \r\n\t"


def may_be_json(beginning: bytes) -> bool:
    """Tell from a file's first bytes whether it may be a FHIR resource in JSON."""
    return beginning.lstrip(_BEFORE_TEXT).startswith(b"{")


def is_markup(content: bytes) -> bool:
    """Say whether a file begins like XML or HTML, in any encoding."""
    return content[:64].lstrip(_BEFORE_TEXT).startswith(b"<")


def is_dicom(beginning: bytes) -> bool:
    """Tell from a file's first bytes whether it is DICOM."""
    return beginning[128:BEGINNING_BYTES] == b"DICM"


def may_have_text(beginning: bytes) -> bool:
    """Tell from a file's first bytes whether it may have extractable text."""
    return beginning.startswith((PDF, ZIP, OLD_WORD)) or starts_like_text(beginning)


def is_classifiable(beginning: bytes) -> bool:
    """Tell from a file's first bytes whether its content can be classified; a picture's cannot."""
    return is_dicom(beginning) or beginning.startswith(GZIP) or may_have_text(beginning[:64])


def parse_resource(content: bytes | str) -> Any:
    """Parse JSON. Numbers stay text: what is decided here never depends on one.

    Raises:
        FhirError: an object has a duplicate key.
        ValueError: it is not JSON.
        RecursionError: it is nested too deep.
    """
    return json.loads(content, parse_float=str, parse_constant=str, object_pairs_hook=reject_duplicate_keys)


def read_file_as_resource(content: bytes) -> dict[str, Any] | None:
    """Return what a file holds as a FHIR resource: a CDA document as a Composition, a letter as a Binary.

    None if nobody can read it, such as a picture.

    Raises:
        FhirError: it is a resource with a duplicate JSON key, which parsers would read differently.
    """
    if not is_classifiable(content):
        return None
    if may_be_json(content[:64]) and (found := resource_in_json(content)):
        return found
    return (xml_to_resource(content) if is_markup(content) else None) or {"resourceType": "Binary", "data": content}


def resource_in_json(content: bytes) -> dict[str, Any] | None:
    """Return the resource in a JSON file; None if it has none. Raises ``FhirError`` for a duplicate key."""
    try:
        text = decode_stored(content)
        try:
            found = parse_resource(text)
        except FhirError:
            # Other JSON may have a name twice.
            if _is_resource(json.loads(text)):
                raise
            return None
        # A number stays text there, so a type that looks like none needs a second look.
        is_resource = _is_resource(found) and (found["resourceType"] in R4_TYPES or _is_resource(json.loads(text)))
        return dict(found) if is_resource else None
    except FhirError:
        raise
    except ValueError, RecursionError:
        return None


def _is_resource(found: object) -> bool:
    return isinstance(found, dict) and isinstance(found.get("resourceType"), str)


# --- XML --------------------------------------------------------------------------------------------------------------
# HL7 CDA is read as a Composition that says the same, and FHIR in XML like FHIR in JSON.


CDA_TIME = "_cdaTime"
"""A CDA document's time as it was written. It is in ``meta``, which comparisons of records ignore."""
CDA_ID = "_cdaId"
RENDERED_TEXT = "_renderedText"
"""Elements that FHIR does not have: a CDA document's ``id``, and narratives in the order in which they are read."""
CDA_NAMESPACE = "{urn:hl7-org:v3}"
_FHIR = "{http://hl7.org/fhir}"
_XHTML = "{http://www.w3.org/1999/xhtml}"
_OID = re.compile(r"[0-9.]*")
_GENDERS = {"F": "female", "M": "male", "UN": "other"}
_CONTACTS = ("NOK", "ECON", "GUARD", "CAREGIVER")
_PHONE = re.compile(r"(?:tel: ?)?([+(]{0,2}[0-9][^@]{2,60})", re.IGNORECASE)
_CODED = frozenset({"code", "value", "translation", "interpretationCode", "routeCode", "reasonCode"})


class XmlBundleEntry(NamedTuple):
    """One resource of a Bundle: the XML that it is written in, as a document of its own, and its ``fullUrl``."""

    content: bytes
    url: str | None


def xml_to_resource(content: bytes) -> dict[str, Any] | None:
    """Return a clinical document as a FHIR resource in JSON; None if it is no such document."""
    try:
        root = parse_xml(content)
    except ValueError:
        return None
    if root.tag.startswith(_FHIR):
        return _with_rendered_text(root)
    return cda_to_composition(root)


def cda_to_composition(root: Element) -> dict[str, Any] | None:
    """Return a parsed CDA document as a Composition; None if it is other XML. Its elements lose their namespaces."""
    return _composition(root) if root.tag == f"{CDA_NAMESPACE}ClinicalDocument" else None


def documents_in_xml(content: bytes) -> list[dict[str, Any]]:
    """Return the FHIR resources and CDA documents in XML, also within an envelope or without their namespace.

    Raises:
        ValueError: it is no XML, or not safe to read.
    """
    found = []
    within = [parse_xml(content)]
    for each in within:
        if local_name(each) == "ClinicalDocument":
            found.append(_composition(each))
        elif each.tag.startswith(_FHIR) or (local_name(each) in R4_TYPES and any(map(_is_plain, each.iter()))):
            found.append(_resource(each))
        else:
            within += each
    return found


def entries_in_xml(content: bytes) -> list[XmlBundleEntry]:
    """Return the resources of a FHIR Bundle that ``xml_to_resource`` has read."""
    return _Entries().read(content)


class _Entries:
    """Cuts the resources out of a Bundle that was read without an error before."""

    def __init__(self) -> None:
        self._found: list[XmlBundleEntry] = []
        self._path: list[str] = []
        self._namespaces: list[dict[str, str]] = [{}]
        self._start = 0
        self._url: str | None = None

    def read(self, content: bytes) -> list[XmlBundleEntry]:
        self._data = xml_in_utf8(content)
        with xml_parser(self._begin, self._end) as self._parser:
            self._parser.Parse(self._data, True)
        return self._found

    def _is_resource(self) -> bool:
        return len(self._path) == 4 and self._path[1:3] == ["entry", "resource"]

    def _begin(self, name: str, attributes: dict[str, str]) -> None:
        self._path.append(name.rpartition(":")[2])
        own = {key: value for key, value in attributes.items() if key == "xmlns" or key.startswith("xmlns:")}
        self._namespaces.append(self._namespaces[-1] | own)
        if self._is_resource():
            self._start = self._parser.CurrentByteIndex
            around = {key: value for key, value in self._namespaces[-1].items() if key not in own}
            self._opening = f"<{name}" + "".join(f" {key}={quoteattr(value)}" for key, value in around.items())
            self._name_bytes = len(f"<{name}".encode())
        elif self._path[1:] == ["entry"]:
            self._url = None
        elif self._path[1:] == ["entry", "fullUrl"]:
            self._url = attributes.get("value")

    def _end(self, _name: str) -> None:
        if self._is_resource():
            end = self._data.index(b">", self._parser.CurrentByteIndex) + 1
            rest = self._data[self._start + self._name_bytes : end]
            self._found.append(XmlBundleEntry(self._opening.encode() + rest, self._url))
        self._path.pop()
        self._namespaces.pop()


def _resource(element: Element) -> dict[str, Any]:
    """Return a resource that is written in XML; a list with one item stands as the item."""
    return {"resourceType": local_name(element)} | _fields(element)


def _fields(element: Element) -> dict[str, Any]:
    fields: dict[str, Any] = {name: value for name, value in element.attrib.items() if name in ("id", "url")}
    values = [(local_name(child), _value(child)) for child in element]
    # Like JSON, list the extensions of a plain value under its name with an underscore.
    values += [(f"_{local_name(each)}", _fields(each)) for each in element if len(each) and _is_plain(each)]
    for name, value in values:
        before = fields.get(name)
        if before is None:
            fields[name] = value
        elif isinstance(before, list):
            before.append(value)
        else:
            fields[name] = [before, value]
    return fields


def _is_plain(element: Element) -> bool:
    return "value" in element.attrib


def _value(element: Element) -> Any:
    if element.tag.startswith(_XHTML):
        return _text(element)
    if _is_plain(element):
        return element.attrib["value"]
    if local_name(element) in ("contained", "resource", "outcome") and len(element):
        return _resource(element[0])
    return _fields(element)


def _with_rendered_text(root: Element) -> dict[str, Any]:
    """Return a resource with its narratives as they read: markup within a word must not hide the word."""
    narratives = [render_text(each) for each in root.iterfind(f".//{_FHIR}text/{_XHTML}div") if len(each)]
    return _resource(root) | ({RENDERED_TEXT: ";".join(narratives)} if narratives else {})


def _by_level(root: Element) -> list[Element]:
    """Return an element and all within it, level by level. Stored digests depend on this order."""
    found = [root]
    for each in found:
        found += each
    return found


def _own_texts(element: Element) -> Iterator[str]:
    return filter(None, (element.text, *(child.tail for child in element)))


def _text(element: Element) -> str:
    return " ".join(text for each in _by_level(element) for text in _own_texts(each))


def _composition(document: Element) -> dict[str, Any]:
    """Return a CDA document as a Composition. Its entries stand as codes and days, and its pictures as Binaries.

    All versions of a document share its ``setId``, so that is the identifier.
    """
    elements = _by_level(strip_namespaces(document))
    people = [_identifier(each) for each in document.iterfind("recordTarget/patientRole/id") if _is_mrn(each)]
    days = sorted(_days(elements))
    levels = [each.get("code", "") for each in elements if each.tag == "confidentialityCode"]
    files = [each for each in elements if each.get("representation") == "B64"]
    encoded = {text for each in files for text in _own_texts(each)}
    coded = {(*each.items(),): each for each in elements if each.tag in _CODED and "code" in each.attrib}
    replaced = document.iterfind("relatedDocument[@typeCode='RPLC']/parentDocument/id")
    is_only_link = document.find("component/nonXMLBody/text/reference") is not None
    return ({PARTIAL: True} if is_only_link else {}) | {
        "resourceType": "Composition",
        "identifier": [{"system": URI_SYSTEM} | _identifier(each) for each in document.iterfind("setId")],
        CDA_ID: [*map(_identifier, document.iterfind("id"))],
        "relatesTo": [{"code": "replaces", "targetIdentifier": _identifier(each)} for each in replaced],
        "meta": {
            "versionId": "".join(each.get("value", "") for each in document.iterfind("versionNumber")),
            CDA_TIME: "".join(each.get("value", "") for each in document.iterfind("effectiveTime")),
        },
        "title": " ".join(map(_text, document.iterfind("title"))),
        "type": [_concept(each) for each in document.iterfind("code")],
        "date": [hl7_time_to_date(each.get("value", "")) for each in document.iterfind("effectiveTime")],
        "confidentiality": [level for level in levels if level],
        # Vendors also write lists as adjacent inline elements, so both readings count.
        "text": {"div": " ".join(text for text in document.itertext() if not text.isspace() and text not in encoded)},
        RENDERED_TEXT: ";".join(map(render_text, _narratives_in(document))),
        "subject": {"reference": "#patient"},
        "section": [_section(each) for each in elements if each.tag == "section"],
        "event": [{"code": [*map(_concept, coded.values())]}],
        "contained": [
            {"resourceType": "Patient", "id": "patient", "identifier": people} | _person(document),
            *({"resourceType": "Basic", "created": day} for day in dict.fromkeys((*days[:1], *days[-1:]))),
            *({"resourceType": "Binary", "data": _text(each)} for each in files),
        ],
    }


def _section(section: Element) -> dict[str, Any]:
    """Return a section's code and title, and an empty reference if it has entries."""
    return {
        "code": [_concept(each) for each in section.iterfind("code")],
        "title": " ".join(_text(each) for each in section.iterfind("title")),
        "entry": [{}] if section.find("entry") is not None else [],
    }


def _narratives_in(document: Element) -> Iterator[Element]:
    """Yield the outermost ``text`` elements that have markup."""
    inner = set[Element]()
    for each in document.iter("text"):
        if len(each) and each not in inner:
            inner.update(each.iter("text"))
            yield each


def _person(document: Element) -> dict[str, Any]:
    """Return the names, sex, date of birth and the death of a document's patient."""
    path = "recordTarget/patientRole/patient"
    born = [hl7_time_to_date(each.get("value", "")) for each in document.iterfind(f"{path}/birthTime")]
    died, stated = (
        "".join(each.get("value", "") for each in document.iterfind(f"{path}/{name}"))
        for name in ("deceasedTime", "deceasedInd")
    )
    person = {"name": [*map(_name, document.iterfind(f"{path}/name"))], "birthDate": "".join(born[:1])}
    for sex in document.iterfind(f"{path}/administrativeGenderCode"):
        person |= {"gender": gender} if (gender := _GENDERS.get(sex.get("code", "").upper())) else {}
    return person | deceased_element(died, has_died=stated == "true") | _read_contacts(document)


def _read_contacts(document: Element) -> dict[str, Any]:
    """Return the telephone numbers of a document's patient, guardians, next of kin and emergency contacts."""
    related = [each for each in document.iterfind("participant/associatedEntity") if each.get("classCode") in _CONTACTS]
    contacts = [
        {
            "name": [{"text": " ".join(" ".join(name.itertext()).split())} for name in each.findall("*/name")[:1]],
            "relationship": [{"text": code.get("displayName", "")} for code in each.iterfind("code")],
            "telecom": _read_phones(each.iterfind("telecom")),
        }
        for each in (*document.iterfind("recordTarget/patientRole/patient/guardian"), *related)
    ]
    found = {"telecom": _read_phones(document.iterfind("recordTarget/patientRole/telecom")), "contact": contacts}
    return {name: values for name, values in found.items() if values}


def _read_phones(telecoms: Iterable[Element]) -> list[dict[str, Any]]:
    current = (each for each in telecoms if {"BAD", "OLD"}.isdisjoint(each.get("use", "").split()))
    numbers = (_PHONE.fullmatch(each.get("value", "").strip()) for each in current)
    return [{"system": "phone", "value": each[1]} for each in numbers if each]


def _name(name: Element) -> dict[str, Any]:
    return {"given": [*map(_text, name.iterfind("given"))], "family": " ".join(map(_text, name.iterfind("family")))}


def _is_mrn(identifier: Element) -> bool:
    """Tell whether an id names a patient. An OID without an extension names a system, which all patients share."""
    is_system = not identifier.get("extension") and _OID.fullmatch(identifier.get("root", ""))
    return not is_system and "nullFlavor" not in identifier.attrib


def _identifier(element: Element) -> dict[str, str]:
    """Return an identifier as FHIR has it: its OID is a URI, and a root alone is the value."""
    root = element.get("root", "")
    extension = element.get("extension")
    return {"value": root} if extension is None else {"system": f"urn:oid:{root}", "value": extension}


def _concept(element: Element) -> dict[str, Any]:
    attributes = element.attrib
    system = f"urn:oid:{attributes.get('codeSystem', '')}"
    coding = {"system": system, "code": attributes.get("code", ""), "display": attributes.get("displayName", "")}
    return {"coding": [coding]}


def _days(elements: list[Element]) -> Iterator[str]:
    """Yield the days on which something happened that the document tells of."""
    for element in elements:
        if element.tag == "effectiveTime":
            for time in (element, *element):
                if date := hl7_time_to_date(time.get("value", "")):
                    yield date


def hl7_time_to_date(time: str) -> str:
    """Return a time of HL7 or DICOM (``20240502101500+0200``, ``2019``) as a date of FHIR."""
    digits = time[:8]
    return "-".join(filter(None, (digits[:4], digits[4:6], digits[6:8]))) if digits.isdecimal() else ""


def deceased_element(time: str, *, has_died: bool) -> dict[str, Any]:
    """Return a Patient's element for a death. "Alive" is left out: an older letter must not take a death back."""
    if day := hl7_time_to_date(time):
        return {"deceasedDateTime": day}
    if has_died:
        return {"deceasedBoolean": True}
    return {}


# --- Large resources --------------------------------------------------------------------------------------------------
# A resource that is too large to be parsed is read without its attachments, while it streams by. Of any other file,
# only the beginning is read.


PARTIAL = "_partial"
"""The element that marks a resource of which parts were left out."""
PIXELS = "_pixels"
"""The element that marks a DICOM file with an image or a waveform."""


def _all_labels() -> tuple[str, ...]:
    """Return labels with which every exclusion by label is about a record, but none that holds back the family."""
    names = [code for code in SENSITIVITIES if code not in {"TBOO", *NOT_FOR_GUARDIANS}]
    # What many exclusions mean comes first, so that the others need no label of their own.
    names.sort(key=lambda code: -len(labels_including(code)))
    found: list[str] = []
    for code in names:
        if not any(code in labels_including(other) for other in found):
            found.append(code)
    return tuple(found)


UNREADABLE: dict[str, Any] = {
    "resourceType": "Encounter",
    "period": {"start": FIRST_DAY},
    "category": [{"coding": [{"code": category.code} for category in CATEGORIES.values()]}],
    "meta": {"security": [{"code": code} for code in _all_labels()]},
}
"""Stands for a resource that nobody can classify: every exclusion is about it, by category, label or date."""


# --- Other versions of FHIR: DSTU2, STU3 and R5 -----------------------------------------------------------------------
# Only what affects classification is renamed: types, and elements with clinical dates.


_R4_TYPE_NAMES = {
    "BodySite": "BodyStructure",
    "DeviceComponent": "DeviceMetric",
    "DeviceDispense": "DeviceUseStatement",
    "DeviceUsage": "DeviceUseStatement",
    "DeviceUseRequest": "DeviceRequest",
    "DiagnosticOrder": "ServiceRequest",
    "EligibilityRequest": "CoverageEligibilityRequest",
    "EligibilityResponse": "CoverageEligibilityResponse",
    "GenomicStudy": "MolecularSequence",
    "ImagingManifest": "ImagingStudy",
    "ImagingObjectSelection": "ImagingStudy",
    "ImagingSelection": "ImagingStudy",
    "MedicationOrder": "MedicationRequest",
    "MedicationPrescription": "MedicationRequest",
    "MedicationUsage": "MedicationStatement",
    "ProcedureRequest": "ServiceRequest",
    "ReferralRequest": "ServiceRequest",
    "Sequence": "MolecularSequence",
}
_R4_ELEMENT_NAMES = {
    "AllergyIntolerance": {"assertedDate": "recordedDate"},
    "Condition": {"assertedDate": "recordedDate", "dateRecorded": "recordedDate"},
    "DeviceUseStatement": {"whenUsed": "timingPeriod"},
    "Encounter": {"actualPeriod": "period"},
    "Immunization": {"date": "occurrenceDateTime"},
    "MedicationAdministration": {
        "effectiveTimeDateTime": "effectiveDateTime",
        "effectiveTimePeriod": "effectivePeriod",
        "occurenceDateTime": "effectiveDateTime",  # R5 writes it so.
        "occurencePeriod": "effectivePeriod",
    },
    "MedicationRequest": {"dateWritten": "authoredOn"},
    "Procedure": {f"occurrence{kind}": f"performed{kind}" for kind in ("DateTime", "Period", "Age", "Range", "String")},
    "ServiceRequest": {"orderedOn": "authoredOn", "scheduledDateTime": "occurrenceDateTime"},
}
"""By the type in R4: the elements of other versions, and what R4 calls them."""


def convert_to_r4(resource: dict[str, Any]) -> dict[str, Any]:
    """Return a resource as R4 writes it, or itself if there is nothing to rename."""
    kind = str(resource.get("resourceType"))
    known = _R4_TYPE_NAMES.get(kind, kind)
    elements = _R4_ELEMENT_NAMES.get(known, {})
    if known == kind and not elements.keys() & resource.keys():
        return resource
    renamed = {elements[name]: value for name, value in resource.items() if name in elements}
    # What has R4's own name counts.
    return renamed | {name: value for name, value in resource.items() if name not in elements} | {"resourceType": known}
