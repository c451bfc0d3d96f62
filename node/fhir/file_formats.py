"""Reads files as FHIR R4 resources: JSON in any usual encoding, XML, HL7 CDA, and the text of PDF, Word and RTF."""

import html
import json
import re
import subprocess
import sys
import zlib
from collections.abc import Iterator
from io import BytesIO
from typing import Any, NamedTuple, NoReturn
from xml.parsers import expat
from xml.sax.saxutils import quoteattr
from zipfile import BadZipFile, ZipFile

from node.fhir.elements import FIRST_DAY, URI_SYSTEM, FhirError, once_each
from storage.schema.codes import CATEGORIES, SENSITIVITIES, labels_including

# --- Resources in files -----------------------------------------------------------------------------------------------


RESOURCE_BYTES_MAX = 64 << 20
"""No larger file is read as a FHIR resource."""

_JSON_BEGINNINGS = (b"{", b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff")


def may_be_json(beginning: bytes) -> bool:
    """Say whether a file that begins so may be a FHIR resource in JSON."""
    return beginning.lstrip().startswith(_JSON_BEGINNINGS)


def is_markup(content: bytes) -> bool:
    """Say whether a file begins like XML or HTML, in any encoding."""
    return content[:64].lstrip(b"\xef\xbb\xbf\xff\xfe\0 \r\n\t").startswith(b"<")


def can_be_read(beginning: bytes) -> bool:
    """Say whether a file that begins so may say how it is to be filed; a picture does not."""
    return may_be_json(beginning) or may_have_text(beginning)


def as_utf8(data: bytes) -> tuple[bytes, str]:
    """Return JSON in UTF-8 without a byte order mark, and in words what was guessed.

    Raises:
        ValueError: it is not text in the encoding that it begins in.
    """
    encoding = json.detect_encoding(data)
    if encoding != "utf-8":
        return data.decode(encoding).encode(), ""
    try:
        data.decode()
    except UnicodeDecodeError:
        return data.decode("cp1252").encode(), "is not UTF-8; it was read as Windows-1252 (check names with accents)"
    return data, ""


def parse_resource(content: bytes) -> Any:
    """Parse JSON. Numbers stay text: what is decided here never depends on one.

    Raises:
        FhirError: a name stands twice in an object.
        ValueError: it is not JSON.
        RecursionError: it is nested too deep.
    """
    return json.loads(content, parse_float=str, parse_constant=str, object_pairs_hook=once_each)


def resource_in(content: bytes) -> dict[str, Any] | None:
    """Return what a file holds as a FHIR resource: a CDA document as a Composition, a letter as a Binary.

    None if nobody can read it, such as a picture.

    Raises:
        FhirError: it is a resource in which a name stands twice, so that two readers would read two things.
    """
    if not can_be_read(content[:64]):
        return None
    if may_be_json(content[:64]) and (found := _resource_in_json(content)):
        return found
    return (resource_in_xml(content) if is_markup(content) else None) or {"resourceType": "Binary", "data": content}


def _resource_in_json(content: bytes) -> dict[str, Any] | None:
    try:
        text = as_utf8(content)[0]
        found = json.loads(text)
        is_resource = isinstance(found, dict) and isinstance(found.get("resourceType"), str)
        return dict(parse_resource(text)) if is_resource else None
    except FhirError:
        raise
    except (ValueError, RecursionError):
        return None


# --- XML --------------------------------------------------------------------------------------------------------------
# HL7 CDA is read as a Composition that says the same, and FHIR in XML like FHIR in JSON.


ELEMENTS_MAX = 1_000_000
DEPTH_MAX = 200
_FHIR, _CDA, _XHTML = "http://hl7.org/fhir", "urn:hl7-org:v3", "http://www.w3.org/1999/xhtml"
_CODED = frozenset({"code", "value", "translation", "interpretationCode", "routeCode", "reasonCode"})


class XmlEntry(NamedTuple):
    """One resource of a Bundle: the XML that it is written in, as a document of its own, and its ``fullUrl``."""

    content: bytes
    url: str | None


class _Element:
    """An element, and all text in it."""

    __slots__ = ("attributes", "children", "name", "namespace", "texts")

    def __init__(self, name: str, attributes: dict[str, str]) -> None:
        self.namespace, _, self.name = name.rpartition(" ")
        self.attributes = attributes
        self.children: list[_Element] = []
        self.texts: list[str] = []

    def at(self, path: str) -> "Iterator[_Element]":
        """Yield the elements at a path."""
        name, _, rest = path.partition("/")
        for child in self.children:
            if child.name == name:
                yield from child.at(rest) if rest else (child,)

    def all(self) -> "Iterator[_Element]":
        """Yield this element and all within it."""
        within = [self]
        for each in within:
            yield each
            within += each.children

    @property
    def text(self) -> str:
        """All text in it; a blank stands between two elements."""
        return " ".join(text for each in self.all() for text in each.texts)


def resource_in_xml(content: bytes) -> dict[str, Any] | None:
    """Return a clinical document as a FHIR resource in JSON; None if it is no such document."""
    try:
        root = _parse_xml(content)
    except ValueError:
        return None
    if root.namespace == _FHIR:
        return _resource(root)
    return _composition(root) if (root.namespace, root.name) == (_CDA, "ClinicalDocument") else None


def entries_in_xml(content: bytes) -> list[XmlEntry] | None:
    """Return the resources of a FHIR Bundle in XML, or the only one of another FHIR document; None if it is no FHIR."""
    try:
        root = _parse_xml(content)
    except ValueError:
        return None
    if root.namespace != _FHIR:
        return None
    return _Entries().read(content) if root.name == "Bundle" else [XmlEntry(content, None)]


class _Entries:
    """Cuts the resources out of a Bundle that was read without an error before."""

    def __init__(self) -> None:
        self._found: list[XmlEntry] = []
        self._path: list[str] = []
        self._namespaces: list[dict[str, str]] = [{}]
        self._start = 0
        self._url: str | None = None

    def read(self, content: bytes) -> list[XmlEntry]:
        encodings: list[str | None] = []
        declared = expat.ParserCreate()
        declared.XmlDeclHandler = lambda _version, encoding, _standalone: encodings.append(encoding)
        declared.Parse(content, True)
        by_bytes: str = json.detect_encoding(content)
        encoding = (encodings and encodings[0]) or by_bytes
        self._data = content.decode(encoding if by_bytes == "utf-8" else by_bytes).encode()
        self._parser = expat.ParserCreate("utf-8")
        self._parser.StartElementHandler = self._begin
        self._parser.EndElementHandler = self._end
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
            self._found.append(XmlEntry(self._opening.encode() + rest, self._url))
        self._path.pop()
        self._namespaces.pop()


def _parse_xml(content: bytes) -> _Element:
    """Parse XML.

    Raises:
        ValueError: it is no XML, or not safe to read.
    """
    top = _Element("", {})
    opened, count = [top], 0

    def begin(name: str, attributes: dict[str, str]) -> None:
        nonlocal count
        count += 1
        if count > ELEMENTS_MAX or len(opened) > DEPTH_MAX:
            raise ValueError("too many elements")
        element = _Element(name, attributes)
        opened[-1].children.append(element)
        opened.append(element)

    def add(text: str) -> None:
        opened[-1].texts.append(text)

    parser = expat.ParserCreate(namespace_separator=" ")
    parser.buffer_text = True
    parser.StartElementHandler = begin
    parser.EndElementHandler = lambda _: opened.pop()
    parser.CharacterDataHandler = add
    # Attack: entities that hold each other grow without bound.
    parser.EntityDeclHandler = _refuse_entities
    try:
        parser.Parse(content, True)
    except expat.ExpatError as error:
        raise ValueError(expat.ErrorString(error.code)) from None
    except LookupError as error:  # An encoding that Python does not know.
        raise ValueError(str(error)) from None
    return top.children[0]


def _refuse_entities(*_declared: object) -> NoReturn:
    raise ValueError("it declares entities")


def _resource(element: _Element) -> dict[str, Any]:
    """Return a resource that is written in XML; a list with one item stands as the item."""
    return {"resourceType": element.name} | _fields(element)


def _fields(element: _Element) -> dict[str, Any]:
    fields: dict[str, Any] = {name: value for name, value in element.attributes.items() if name in ("id", "url")}
    values = [(child.name, _value(child)) for child in element.children]
    # Like JSON, list the extensions of a plain value under its name with an underscore.
    values += [(f"_{each.name}", _fields(each)) for each in element.children if each.children and _is_plain(each)]
    for name, value in values:
        before = fields.get(name)
        if before is None:
            fields[name] = value
        elif isinstance(before, list):
            before.append(value)
        else:
            fields[name] = [before, value]
    return fields


def _is_plain(element: _Element) -> bool:
    return "value" in element.attributes


def _value(element: _Element) -> Any:
    if element.namespace == _XHTML:
        return element.text
    if _is_plain(element):
        return element.attributes["value"]
    if element.name in ("contained", "resource", "outcome") and element.children:
        return _resource(element.children[0])
    return _fields(element)


def _composition(document: _Element) -> dict[str, Any]:
    """Return a CDA document as a Composition. Its entries stand as codes and days, and its pictures as Binaries.

    All versions of a document share its ``setId``, so that is the identifier.
    """
    elements = list(document.all())
    files = list(filter(_is_file, elements))
    people = [_number(each) for each in document.at("recordTarget/patientRole/id")]
    days = sorted(_days(elements))
    titles = [{"code": _concept(code)} for each in elements if each.name == "section" for code in each.at("code")]
    levels = [each.attributes.get("code", "") for each in elements if each.name == "confidentialityCode"]
    text = " ".join(text for each in elements if not _is_file(each) for text in each.texts)
    return {
        "resourceType": "Composition",
        "identifier": [{"system": URI_SYSTEM} | _number(each) for each in document.at("setId")],
        "meta": {"versionId": "".join(each.attributes.get("value", "") for each in document.at("versionNumber"))},
        "title": " ".join(each.text for each in document.at("title")),
        "type": [_concept(each) for each in document.at("code")],
        "date": [_date(each.attributes.get("value", "")) for each in document.at("effectiveTime")],
        "confidentiality": [level for level in levels if level],
        "text": {"div": text},
        "subject": {"reference": "#patient"},
        "section": titles,
        "event": [{"code": [_concept(each) for each in elements if each.name in _CODED and "code" in each.attributes]}],
        "contained": [
            {"resourceType": "Patient", "id": "patient", "identifier": people} | _person(document),
            *({"resourceType": "Basic", "created": day} for day in dict.fromkeys((*days[:1], *days[-1:]))),
            *({"resourceType": "Binary", "data": each.text} for each in files),
        ],
    }


def _is_file(element: _Element) -> bool:
    return element.attributes.get("representation") == "B64"


def _person(document: _Element) -> dict[str, Any]:
    """Return the name and the date of birth of a document's patient."""
    path = "recordTarget/patientRole/patient"
    given, family = ([each.text for each in document.at(f"{path}/name/{part}")] for part in ("given", "family"))
    born = [_date(each.attributes.get("value", "")) for each in document.at(f"{path}/birthTime")]
    return {"name": [{"given": given, "family": " ".join(family)}], "birthDate": "".join(born[:1])}


def _number(element: _Element) -> dict[str, str]:
    """Return an identifier as FHIR has it: its OID is a URI, and a root alone is the value."""
    root, extension = element.attributes.get("root", ""), element.attributes.get("extension")
    return {"value": root} if extension is None else {"system": f"urn:oid:{root}", "value": extension}


def _concept(element: _Element) -> dict[str, Any]:
    attributes = element.attributes
    system = f"urn:oid:{attributes.get('codeSystem', '')}"
    coding = {"system": system, "code": attributes.get("code", ""), "display": attributes.get("displayName", "")}
    return {"coding": [coding]}


def _days(elements: list[_Element]) -> Iterator[str]:
    """Yield the days on which something happened that the document tells of."""
    for element in elements:
        if element.name == "effectiveTime":
            for time in (element, *element.children):
                if date := _date(time.attributes.get("value", "")):
                    yield date


def _date(time: str) -> str:
    """Return a time of HL7 version 3 (``20240502101500+0200``, ``2019``) as a date of FHIR."""
    digits = time[:8]
    return "-".join(filter(None, (digits[:4], digits[4:6], digits[6:8]))) if digits.isdecimal() else ""


# --- Text in PDF, Word, RTF, HTML and plain files ---------------------------------------------------------------------


TEXT_BYTES_MAX = 32 << 20
"""No more of one file's text is looked at."""
PDF_SECONDS_MAX = 60

_PDF, _ZIP, _OLD_WORD, _RTF = b"%PDF-", b"PK\x03\x04", b"\xd0\xcf\x11\xe0", b"{\\rtf"
# No text has these; HL7 version 2 may be framed by 0B and 1C.
_CONTROLS = re.compile(rb"[\x00-\x08\x0e-\x1a\x1d-\x1f\x7f]")
_WIDE = {b"\xff\xfe": "utf-16", b"\xfe\xff": "utf-16"}
# Where documents of Word and LibreOffice have their text.
_TEXT_MEMBERS = re.compile(r"word/.+\.xml|content\.xml")
_RTF_CHARACTER = re.compile(rb"\\'([0-9a-fA-F]{2})")
_RTF_WORD = re.compile(rb"\\[a-z]+-?[0-9]* ?|[{}\r\n]")
_RUNS = re.compile(rb"[\x20-\x7e\xa0-\xff]{4,}|(?:[\x20-\x7e\xa0-\xff]\x00){4,}")
# Markup that may stand within a word: of HTML, and of Word, which begins a new run wherever somebody has typed.
_TAGS = re.compile(
    r"</?(?:b|i|u|em|strong|span|font|w:(?!(?:p|br|cr|tab|tc|tr)\b)[a-z]+)(?: [^<>]*)?/?>", re.IGNORECASE
)


def may_have_text(beginning: bytes) -> bool:
    """Say whether a file that begins so may have text that can be read."""
    return beginning.startswith((_PDF, _ZIP, _OLD_WORD, *_WIDE)) or not _CONTROLS.search(beginning)


class Text(NamedTuple):
    """The text of a file, and whether that is all that it says: of a picture or a scan nothing is known."""

    words: str
    is_whole: bool


NOTHING = Text("", is_whole=False)


def text_in(content: bytes) -> Text:
    """Return the text of a file."""
    if _PDF in content[:1024]:
        return _text_of_pdf(content)
    if content.startswith(_ZIP):
        return _text_of_archive(content)
    beginning, is_whole = content[:TEXT_BYTES_MAX], len(content) <= TEXT_BYTES_MAX
    if content.startswith(_OLD_WORD):
        runs = _RUNS.findall(beginning)
        words = "\n".join(run.decode("utf-16-le" if run[1:2] == b"\0" else "cp1252", "replace") for run in runs)
        return Text(words, is_whole)
    if content.startswith(_RTF):
        characters = _RTF_CHARACTER.sub(lambda found: bytes.fromhex(found[1].decode()), beginning)
        return Text(_RTF_WORD.sub(b"", characters).decode("cp1252", "replace"), is_whole)
    return Text(_decode_text(beginning), is_whole) if may_have_text(content[:4096]) else NOTHING


def _decode_text(content: bytes) -> str:
    """Decode text in any usual encoding."""
    try:
        text = content.decode(_WIDE.get(content[:2], "utf-8"))
    except UnicodeDecodeError:
        text = content.decode("cp1252", "replace")
    return join_words(text)


def join_words(text: str) -> str:
    """Take out the markup that can stand within a word; other tags stay, and part words as they should."""
    return html.unescape(_TAGS.sub("", text)) if "<" in text else text


def _text_of_archive(content: bytes) -> Text:
    try:
        with ZipFile(BytesIO(content)) as archive:
            members = [each for each in archive.infolist() if _TEXT_MEMBERS.fullmatch(each.filename)]
            texts = []
            for member in members:
                with archive.open(member) as file:
                    texts.append(_decode_text(file.read(TEXT_BYTES_MAX // len(members))))
            return Text("\n".join(texts), is_whole=bool(members))
    # A member may be damaged, encrypted, or packed in a way that Python does not know.
    except (BadZipFile, NotImplementedError, RuntimeError, OSError, ValueError, zlib.error):
        return NOTHING


def _text_of_pdf(content: bytes) -> Text:
    """Have another process read a PDF.

    Attack: a PDF that takes a reader hours, or all memory. So the process may take neither.
    """
    command = [sys.executable, "-P", "-m", "node.fhir.pdf_text"]
    try:
        done = subprocess.run(command, input=content, capture_output=True, check=False, timeout=PDF_SECONDS_MAX)
        output, is_whole = done.stdout, done.returncode == 0
    except subprocess.TimeoutExpired as late:
        output, is_whole = late.stdout or b"", False
    words = output.decode(errors="replace")
    return Text(words, is_whole and bool(words.strip()))


# --- Large resources --------------------------------------------------------------------------------------------------
# A resource that is too large to be parsed is read without its attachments, while it streams by.


# Attachments are long runs of base64, which JSON may break into lines.
_ATTACHMENT = re.compile(rb"[A-Za-z0-9+/=\\]{1000,}")


def _all_labels() -> tuple[str, ...]:
    """Return labels with which every exclusion by label is about a record; not ``TBOO``, which delays patients."""
    names = [code for code in SENSITIVITIES if code != "TBOO"]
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


class Outline:
    """What has come of a resource, without its attachments."""

    def __init__(self) -> None:
        """Begin with nothing."""
        self._kept = bytearray()

    def add(self, piece: bytes) -> None:
        """Take the next piece of the file. Nothing more is kept once it is too large without attachments too."""
        if len(self._kept) <= RESOURCE_BYTES_MAX:
            self._kept += _ATTACHMENT.sub(b"", piece)

    def resource(self) -> dict[str, Any] | None:
        """Return the resource, or ``UNREADABLE``; None if it is no FHIR.

        Raises:
            FhirError: a name stands twice in it, so that two readers would read two things.
        """
        content = bytes(self._kept)
        if b'"resourceType"' not in content:
            return None
        found = resource_in(content) if len(content) <= RESOURCE_BYTES_MAX else None
        return UNREADABLE if found is None or found["resourceType"] == "Binary" else found


# --- Other versions of FHIR: DSTU2, STU3 and R5 -----------------------------------------------------------------------
# Only what decides about the filing of a record is renamed: types, and elements with clinical dates.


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


def in_r4(resource: dict[str, Any]) -> dict[str, Any]:
    """Return a resource as R4 writes it, or itself if there is nothing to rename."""
    kind = str(resource.get("resourceType"))
    known = _R4_TYPE_NAMES.get(kind, kind)
    elements = _R4_ELEMENT_NAMES.get(known, {})
    if known == kind and not elements.keys() & resource.keys():
        return resource
    renamed = {elements[name]: value for name, value in resource.items() if name in elements}
    # What has R4's own name counts.
    return renamed | {name: value for name, value in resource.items() if name not in elements} | {"resourceType": known}
