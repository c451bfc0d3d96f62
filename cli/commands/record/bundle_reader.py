"""Reads one patient's FHIR R4 files, CDA documents and HL7 v2 messages, and classifies their resources.

An import first reads all its files here, without a node. So a bad file is refused before anything is stored. Each
format becomes a flat list of resources. A CDA document gives a Composition and its Patient, and an HL7 v2 message gives
itself and the patients of its PID segments. Each resource, except people and places, then becomes a record, with its
categories, labels and dates. Its *facts* are the keys by which the node recognises a resource that it has already. A
*petname* is a short name for a key in the wallet.

* All resources must be about one patient. One record of somebody else refuses the whole import, because others may be
  mixed up too.
* A record keeps the bytes of its resource, because FHIR distinguishes 7.10 from 7.1. But a reader gets each record
  alone. So Binaries and Medications are inserted into the resources that refer to them, and references to authors get
  their names.
* A Bundle within a Bundle is replaced by its entries. Only a document or a message stays whole.
* A security label that the Bundle has, and none of its entries, goes to all records, because each may be meant.
* Of several versions of a resource, the newest is kept. It also gets the labels that the older ones state, so no
  protection is lost.

Example: A Bundle has a Patient, a Practitioner, a Medication, and a MedicationRequest that refers to all three. It
gives one record: the request, with the Medication inside it and the prescriber's name.
"""

import json
import shlex
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import lru_cache
from pathlib import Path
from typing import Any

import msgspec

from caretrace.client.errors import CareTraceError
from caretrace.paths import exists, glob, is_dir, is_file
from caretrace.protocol.record import TAGS_MAX
from caretrace.text import EncodingError, decode_text, encoding_of, printable
from cli.commands.record.encodings import in_stated_encoding
from cli.commands.record.file_patient import StatedPatientIdentity
from cli.layout import is_brief
from cli.options import ENCODING_HINT
from node.formats.analysis.bundles import (
    INLINED_TYPES,
    BundleEntry,
    bundle_level_labels,
    inline_binaries_and_medications,
)
from node.formats.analysis.classification import (
    PEOPLE_AND_PLACES,
    Classification,
    ClassificationHints,
    classify_resource,
)
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.analysis.identity_keys import (
    DeduplicationKeys,
    add_display_names,
    compare_versions,
    deduplication_keys_of_content,
    inherit_classifications,
    medication_name_of,
    title_of,
)
from node.formats.fhir.elements import R4_TYPES, FhirError, objects_at, values_at
from node.formats.fhir.file_formats import (
    CDA_ID,
    documents_in_xml,
    entries_in_xml,
    is_dicom,
    is_markup,
    parse_resource,
    xml_to_resource,
)
from node.formats.fhir.meta import require_known_meta
from node.formats.fhir.patient_matching import (
    PatientReferenceMatcher,
    format_reference,
    group_same_people,
    identifier_pairs_of,
    merged_identifiers,
    merged_ids,
    merged_pairs,
    non_unique_identifiers,
    practitioner_name_of,
    strip_patient_to_demographics,
    subject_identifier_sets,
    subject_references_of,
)
from node.formats.hl7v2.charsets import Hl7File, split_file
from node.formats.xml_tree import declared_encoding
lazy from node.formats.hl7v2.events import parse_hl7_event
lazy from node.formats.hl7v2.parser import parse_messages, translate_parser_errors

# --- Reading files ----------------------------------------------------------------------------------------------------


OTHER_FILES_HINT = "store other files with caretrace record add, and import each subfolder by itself"
_BUNDLE_BYTES_MAX = 64 << 20
_LINES = (".ndjson", ".jsonl")
# The first bytes of gzip, zip, 7z and RAR files.
_COMPRESSED = (b"\x1f\x8b", b"PK\x03\x04", b"7z\xbc\xaf", b"Rar!")
# Formats for ``record add``: the name for the error, the category that it suggests, and the test.
_SINGLE_FILES: tuple[tuple[str, str, Callable[[bytes], bool]], ...] = (
    ("a DICOM file", "imaging", is_dicom),
    ("a PDF", "document", lambda content: content.startswith(b"%PDF-")),
)
_WHOLE = ("document", "message")
"""Bundles that belong together: within another Bundle each of them is one record."""
_PROOFS = ("urn:caretrace:content:", "urn:caretrace:proof:", "urn:caretrace:receipt:")
"""The entries of a patient's FHIR file that prove its records (``node/web/js/bundle.js``)."""
_WRAPPER_DEPTH_MAX = 8
# The ``kind`` of an HL7 v2 message. All other kinds are FHIR resource types.
_HL7_MESSAGE = "HL7v2"
# An import looks at one CDA document several times in a row.
_parse_last_xml = lru_cache(1)(xml_to_resource)
_decode_level = msgspec.json.Decoder(dict[str, msgspec.Raw] | list[msgspec.Raw]).decode


class BundleError(CareTraceError):
    """A file or folder does not contain FHIR R4 resources of one patient."""

    def __init__(self, message: str, hint: str | None = None) -> None:
        super().__init__("input.no_bundle", message, hint=hint)


class _BundleEntry(msgspec.Struct):
    resource: msgspec.Raw = msgspec.Raw(b"null")
    full_url: Any = msgspec.field(default=None, name="fullUrl")
    request: Any = None


class _Bundle(msgspec.Struct, tag_field="resourceType", tag="Bundle"):
    entry: list[_BundleEntry] | None = None
    meta: Any = None
    link: Any = None


@dataclass(frozen=True, slots=True)
class RawResource:
    """One resource of a file: its bytes, and the name by which others in the file refer to it."""

    kind: str
    content: bytes
    url: Any = None

    @property
    def resource(self) -> dict[str, Any]:
        """The resource, parsed each time, because all parsed resources of a file would need much memory."""
        if self.kind == _HL7_MESSAGE:
            return {"resourceType": "Binary", "data": self.content}
        if is_markup(self.content):
            return _parse_last_xml(self.content) or {}
        resource: dict[str, Any] = json.loads(self.content, parse_float=str, parse_constant=str)
        return resource

    @property
    def id(self) -> str:
        """Its id. A resource without one has that of its address: ``http://ehr.example/fhir/Patient/17``."""
        _, is_address, own = str(self.url).rpartition(f"/{self.kind}/")
        return str(self.resource.get("id") or (own if is_address else ""))

    @property
    def in_bundle(self) -> BundleEntry:
        """The resource with its names."""
        url = self.url if isinstance(self.url, str) else None
        own_id = self.id
        return BundleEntry(self.kind, self.content, url, f"{self.kind}/{own_id}" if own_id else "")


@dataclass(frozen=True, slots=True)
class ParsedFhirFiles:
    """The content of files.

    ``labels`` belong to a whole Bundle, and no entry has them, so each entry may be meant. ``notes`` are for the user:
    guesses, and warnings of the server that wrote the file. ``unread`` are a folder's other files, and its subfolders.
    """

    entries: list[RawResource] = field(default_factory=list)
    labels: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    unread: list[Path] = field(default_factory=list)


def _read_entries(path: Path, encoding: str) -> ParsedFhirFiles:
    """Read a file, or all JSON, NDJSON, XML and HL7 v2 files of a folder.

    Raises:
        BundleError: there is none, it is too large, or one is neither FHIR nor CDA.
    """
    suffixes = (".json", ".xml", ".hl7", *_LINES)
    paths = [path]
    unread = []
    if is_dir(path):
        listed = sorted(path.iterdir())
        paths = [each for each in listed if each.suffix.lower() in suffixes]
        # Hidden files, such as .DS_Store, are in many folders, and nobody means them.
        unread = [each for each in listed if each.suffix.lower() not in suffixes and not each.name.startswith(".")]
    if not paths:
        raise BundleError(f"{path} contains no .json, .ndjson, .xml or .hl7 file", hint=OTHER_FILES_HINT)
    if any(not is_file(each) for each in paths):
        raise BundleError(f"{next(each for each in paths if not is_file(each))} is not a file")
    if sum(each.stat().st_size for each in paths) > _BUNDLE_BYTES_MAX:
        raise BundleError(f"{path} is larger than {_BUNDLE_BYTES_MAX} bytes")
    read = ParsedFhirFiles(unread=unread)
    for each in paths:
        try:
            _read_file(each, encoding, read, is_alone=len(paths) == 1)
        except msgspec.ValidationError:
            raise BundleError(f"{each} is not a FHIR Bundle") from None
        except FhirError as error:
            raise BundleError(f"{each}: {error}") from None
        except EncodingError as error:
            raise BundleError(f"{each}: {error}", hint=ENCODING_HINT) from None
        except (ValueError, RecursionError) as error:
            raise BundleError(f"{each} is not JSON: {error}") from None
    return read


def _read_file(path: Path, encoding: str, read: ParsedFhirFiles, *, is_alone: bool) -> None:
    content = in_stated_encoding(path.read_bytes(), encoding)
    if content.startswith(_COMPRESSED):
        raise BundleError(f"{path} is a compressed file", hint="unpack it, and import the file or folder in it")
    for name, category, is_of_format in _SINGLE_FILES:
        if is_of_format(content):
            command = f"caretrace record add {shlex.quote(str(path))} --patient PATIENT --category {category}"
            raise BundleError(f"{path} is {name}, not FHIR", hint=f"add it as one record: {command}")
    found: list[RawResource | None]
    if is_markup(content):
        if not content.isascii():
            decode_text(content, declared_encoding(content))  # The parser would take any bytes.
        found, meta = _markup(path, content)
    elif starts_like_hl7v2(content):
        found = _hl7_messages(path, content)
        meta = None
    else:
        if encoding_of(content) == "utf-8":
            decode_text(content)  # Only a check: a large file is not copied twice.
        else:
            content = decode_text(content).encode()
        if path.suffix.lower() in _LINES:
            found, meta = _without_bundles(_entries_in_lines(content), read.notes)
        else:
            found, meta = _bundle_or_resources(content, read.notes, is_alone=is_alone)
    entries = [entry for entry in found if entry]
    for patient in (each.resource for each in entries if each.kind == "Patient"):
        require_known_meta(patient)
    read.labels.extend(
        [each for each in bundle_level_labels(meta, (e.resource for e in entries)) if each not in read.labels]
    )
    read.notes.extend(warning for each in entries for warning in _warnings(each))
    read.entries.extend(each for each in entries if each.kind != "OperationOutcome")


def _hl7_messages(path: Path, content: bytes) -> list[RawResource | None]:
    """Return each message of a file, and their patients. Only a file with one message keeps its bytes."""
    file = Hl7File.of(content)
    if file.fault:
        raise EncodingError(file.fault)
    patients = [RawResource("Patient", each.encode()) for each in sorted(_patients_in_messages(path, file))]
    return [*patients, *(RawResource(_HL7_MESSAGE, each) for each in split_file(file))]


def _patients_in_messages(path: Path, file: Hl7File) -> set[str]:
    """Return the distinct patients of the PID segments, as JSON."""
    try:
        with translate_parser_errors():
            people = [each.patients() for each in parse_messages(file)]
    except ValueError as error:
        raise BundleError(f"{path} cannot be read: it is {error}") from None
    if not all(people):
        raise BundleError(f"{path} has a message without a PID segment, so its patient is unknown")
    # The node reads all else from the messages, with their times.
    names = ("resourceType", "identifier", "name", "birthDate")
    return {json.dumps({name: each[name] for name in names}) for some in people for each in some}


def _markup(path: Path, content: bytes) -> tuple[list[RawResource | None], Any]:
    """Return the entries and the ``meta`` of FHIR in XML, or a CDA document with its patient.

    The identifiers in a CDA document say who the patient is; it gives them no id.
    """
    document = _parse_last_xml(content)
    if document is None:
        try:
            documents_in_xml(content)
        except ValueError as error:
            raise BundleError(f"{path} is neither FHIR nor a CDA document that can be read: {error}") from None
        raise BundleError(f"{path} is neither FHIR nor a CDA document")
    if CDA_ID in document:
        person = {name: value for name, value in document["contained"][0].items() if name != "id"}
        if not identifier_pairs_of(person):
            hint = "caretrace record add takes it, if its name and birth date fit the patient"
            raise BundleError(f"{path} has no identifier of its patient, which an import needs", hint)
        return [RawResource("Patient", json.dumps(person).encode()), RawResource("Composition", content)], None
    if document["resourceType"] != "Bundle":
        return [RawResource(printable(str(document["resourceType"])), content)], None
    resources = entries_in_xml(content)
    kinds = (xml_to_resource(each.content) or {} for each in resources)
    found = [
        RawResource(printable(str(kind.get("resourceType", "unknown"))), each.content, each.url)
        for each, kind in zip(resources, kinds, strict=True)
    ]
    return list(found), document.get("meta")


def _bundle_or_resources(
    data: bytes, notes: list[str], *, is_alone: bool
) -> tuple[list[RawResource | None], list[Any]]:
    """Return the entries of a Bundle, and the ``meta`` of it and of the Bundles in it.

    A file may also contain one resource, or one on each line.

    Resources that the Bundle reports as deleted are added to ``notes``.

    Raises:
        msgspec.ValidationError: the file contains something else, or only people while ``is_alone``.
        ValueError: it is not JSON.
    """
    try:
        bundle = msgspec.json.decode(data, type=_Bundle)
    except msgspec.DecodeError as error:
        try:
            found = _entries_in_lines(data)
        except msgspec.DecodeError:
            found = [_parse_entry(data)]
        kinds = {entry.kind for entry in found if entry} & R4_TYPES.keys()
        if "Bundle" in kinds:
            raise
        if not kinds or (is_alone and kinds <= PEOPLE_AND_PLACES):
            raise msgspec.ValidationError("it contains no records") from error
        return found, []
    if bundle.entry is None and (wrapped := list(_wrapped(data))):
        notes.append("the file is not FHIR itself; the FHIR resources in it are read, and everything else is left out")
        return _without_bundles(wrapped, notes)
    if "next" in values_at({"link": bundle.link}, "link.relation"):
        notes.append("the file is one page of a longer search result: import the other pages too")
    requests = [entry.request for entry in bundle.entry or () if isinstance(entry.request, dict)]
    deleted = [printable(str(each.get("url"))) for each in requests if each.get("method") == "DELETE"]
    notes += [
        f"{name} was deleted in the system that wrote the file; a record of it is not changed" for name in deleted
    ]
    if "SUBSETTED" in values_at({"meta": bundle.meta}, "meta.tag.code"):
        notes.append("the file says that it is incomplete")
    entries = [each for each in bundle.entry or () if not str(each.full_url).startswith(_PROOFS)]
    if len(entries) < len(bundle.entry or ()):
        notes.append("the file's proofs are left out, and were not checked; the page 'Verify a download' checks them")
    found, metas = _without_bundles([_parse_entry(bytes(each.resource), each.full_url) for each in entries], notes)
    return found, [bundle.meta, *metas]


def _wrapped(data: bytes, depth: int = 0) -> Iterator[RawResource | None]:
    """Yield the resources in JSON of another form, such as the export of a patient's app. They keep their bytes."""
    if depth > _WRAPPER_DEPTH_MAX or not data.lstrip().startswith((b"{", b"[")) or b'"resourceType"' not in data:
        return
    value = _decode_level(data)
    if isinstance(value, dict) and "resourceType" in value:
        if depth:
            yield _parse_entry(data)
        return
    for each in value.values() if isinstance(value, dict) else value:
        yield from _wrapped(bytes(each), depth + 1)


def _without_bundles(
    entries: Sequence[RawResource | None], notes: list[str]
) -> tuple[list[RawResource | None], list[Any]]:
    """Replace each Bundle, such as one of the results of several searches, by its entries. Return its ``meta`` too."""
    found = list[RawResource | None]()
    metas = list[Any]()
    for each in entries:
        if each and each.kind == "Bundle" and each.resource.get("type") not in _WHOLE:
            answer, more = _bundle_or_resources(each.content, notes, is_alone=False)
            found += answer
            metas += more
        else:
            found.append(each)
    return found, metas


def _entries_in_lines(data: bytes) -> list[RawResource | None]:
    lines = msgspec.json.Decoder(msgspec.Raw).decode_lines(data)
    if len(lines) == 1 and bytes(lines[0]).startswith(b"["):
        lines = msgspec.json.decode(lines[0], type=list[msgspec.Raw])
    return [_parse_entry(bytes(line)) for line in lines]


def _parse_entry(content: bytes, url: Any = None) -> RawResource | None:
    resource = parse_resource(content)
    if not isinstance(resource, dict):
        return None
    return RawResource(printable(str(resource.get("resourceType", "unknown"))), content, url)


def _warnings(entry: RawResource) -> Iterator[str]:
    """Yield the warnings that a server has added to its own response."""
    for issue in objects_at(entry.resource, "issue") if entry.kind == "OperationOutcome" else ():
        words = issue.get("diagnostics") or next(values_at(issue, "details.text"), None) or issue.get("code")
        yield f"the server that wrote the file says: {printable(str(words))}"


def _kinds_of(entries: Sequence[RawResource]) -> dict[str, str]:
    """Return the type of each entry by the names that others may use: its ``fullUrl``, and ``Type/id``."""
    by_id = {f"{each.kind}/{name}": each.kind for each in entries if (name := each.id)}
    return by_id | {each.url: each.kind for each in entries if isinstance(each.url, str)}


# --- One patient's resources ------------------------------------------------------------------------------------------
# People (Patient, Practitioner, Organization …) are not records; every other resource becomes one.


_WITH_AUTHOR = frozenset(
    {"MedicationRequest", "MedicationStatement", "MedicationDispense", "MedicationAdministration"}
    | {"DocumentReference", "DiagnosticReport", "Composition", "ClinicalImpression"}
)
_REFUSALS_SHOWN = 5
_NUMBERS_SHOWN = 3
_MANY = "a Bulk Data export of many patients, or its deletions, is for: caretrace source import EXPORT"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassifiedResource:
    """One resource of a file, ready to be encrypted: ``content`` has the exact bytes of the file.

    ``source`` is the name by which references in the file use it, its ``fullUrl`` or ``Type/id``; ``name`` is always
    the latter. FHIR distinguishes 7.10 from 7.1, so numbers must not be rewritten.
    """

    type: str
    title: str
    classification: Classification
    content: bytes
    source: str | None = None
    name: str = ""
    url: str = ""
    packed_facts: bytes = b""
    lacks_medicine: bool = False

    @property
    def facts(self) -> DeduplicationKeys:
        """What identifies it. They are kept as MessagePack, which needs a tenth of the memory."""
        return msgspec.msgpack.decode(self.packed_facts, type=DeduplicationKeys)

    @property
    def category(self) -> str:
        """The main category: the strictest."""
        return self.classification.categories[0]

    @property
    def date(self) -> str | None:
        """The earliest day that the resource is about."""
        return self.classification.first_day or None

    @property
    def labels(self) -> tuple[str, ...]:
        """Its security labels, also those that are not sensitivities."""
        return (*self.classification.labels, *self.left_out)

    @property
    def left_out(self) -> tuple[str, ...]:
        """Its security labels that are not sensitivities."""
        return tuple(map(printable, self.classification.labels_left_out))


@dataclass(frozen=True, slots=True, kw_only=True)
class PatientBundle(StatedPatientIdentity):
    """One patient's files: the first name for a wallet name, the physician they name, and the records.

    ``withdrawn`` are the resources that their source marks as entered in error. ``notes`` are for the user.
    ``unread`` are the files and subfolders of a folder that were not opened.
    """

    path: Path
    petname: str
    physician: str | None
    resources: tuple[ClassifiedResource, ...]
    withdrawn: tuple[ClassifiedResource, ...] = ()
    notes: tuple[str, ...] = ()
    unread: tuple[Path, ...] = ()


def read_patient_bundles(folder: Path, on_skipped: Callable[[str], None]) -> list[PatientBundle]:
    """Read every Bundle in a folder, in the order of the file names.

    Other JSON files are skipped; ``on_skipped`` gets their names and the reasons.

    Raises:
        BundleError: it is not a folder, or has no Bundle with a Patient.
    """
    if not is_dir(folder):
        raise BundleError(f"{folder} is not a folder")
    bundles = []
    for path in sorted(glob(folder, "*.json")):
        try:
            if is_dir(path):
                raise BundleError(f"{path} is not a file")
            bundles.append(read_patient_bundle(path))
        except BundleError as error:
            on_skipped(error.message)
    if not bundles:
        raise BundleError(f"{folder} does not contain a FHIR R4 Bundle with a Patient")
    return bundles


def read_patient_bundle(path: Path, encoding: str = "") -> PatientBundle:
    """Read one patient's Bundle or NDJSON file, or a folder of them.

    Raises:
        BundleError: too large, not FHIR, not about exactly one patient, or with a record that may be another person's.
    """
    if not exists(path):
        raise BundleError(f"{path} is not a file")
    read = _read_entries(path, encoding)
    records = [each for each in read.entries if each.kind not in PEOPLE_AND_PLACES]
    people, names = _patient_of_file(path, read.entries, records)
    # The first Patient gives the name. Of messages with equal times, the last counts.
    newest = max((each.content for each in reversed(records) if each.kind == _HL7_MESSAGE), key=_time_s, default=b"")
    if newest:
        current = _patients_in_messages(path, Hl7File.of(newest))
        people.sort(key=lambda each: json.dumps(each) not in current)
    person = people[0] if people else {}
    records = _with_parts(path, _without_dangling_provenance(records, read))
    displays = _authors(read.entries) | _medicines(records)
    records = [
        replace(each, content=add_display_names(each.content, displays)) if each.kind in _WITH_AUTHOR else each
        for each in records
    ]
    resources = _classified(path, records, names, read.labels)
    if any(len(each.classification.labels) > TAGS_MAX for each in resources):
        raise BundleError(f"{path} labels a resource with more than {TAGS_MAX} sensitivities")
    physicians = [each.resource for each in read.entries if each.kind == "Practitioner"]
    return PatientBundle(
        path=path,
        petname=_petname(person) or _letters(path.stem) or "patient",
        physician=_petname(physicians[0]) if physicians else None,
        resources=tuple(each for each in resources if not each.classification.is_withdrawn),
        withdrawn=tuple(each for each in resources if each.classification.is_withdrawn),
        notes=tuple(read.notes),
        unread=tuple(read.unread),
        person=_described(person, names),
        numbers=(
            *sorted(
                f"{system}|{value}"
                for system, value in names.identifiers.difference(*map(non_unique_identifiers, people))
            ),
            *sorted(f"|{each}" for each in names.ids),
        ),
        traits=tuple(map(strip_patient_to_demographics, people)),
        merges=tuple(merged_pairs(people)),
        message=_pid_segments(newest) if newest else "",
    )


def _time_s(message: bytes) -> int:
    """Return the time of a message's event, or else of its sending. A damaged message counts as the oldest."""
    try:
        notice = parse_hl7_event(message)
    except ValueError:
        return 0
    return notice.event_s or notice.sent_s


def _pid_segments(message: bytes) -> str:
    """Return what a node needs to find its own MRNs in a message, and the time of its names."""
    return "\r".join(each for each in Hl7File.of(message).segments if each.startswith(("MSH", "EVN", "PID")))


def _without_dangling_provenance(records: list[RawResource], read: ParsedFhirFiles) -> list[RawResource]:
    """Leave out each Provenance whose targets were only named for another file, and say so."""
    urls = {str(each.url) for each in read.entries}

    def is_dangling(entry: RawResource) -> bool:
        targets = [*map(str, values_at(entry.resource, "target.reference"))] if entry.kind == "Provenance" else []
        return bool(targets) and all(each.startswith("urn:uuid:") and each not in urls for each in targets)

    kept = [each for each in records if not is_dangling(each)]
    if len(kept) < len(records):
        read.notes.append(f"left out {len(records) - len(kept)} Provenance whose target is not in the file")
    return kept


def _with_parts(path: Path, records: list[RawResource]) -> list[RawResource]:
    """Insert Binaries and Medications into the resources that refer to them. The others stay records of their own."""
    if not any(each.kind in INLINED_TYPES for each in records):
        return records
    try:
        done = inline_binaries_and_medications([each.in_bundle for each in records])
    except FhirError as error:
        raise BundleError(f"{path}: {error}") from None
    kept = ((place, each) for place, each in enumerate(records) if place not in done.parents)
    return [replace(each, content=done.contents.get(place, each.content)) for place, each in kept]


def _medicines(records: Sequence[RawResource]) -> dict[str, str]:
    """Return the names of the Medications that could not be inserted, as in XML, by the references to them."""
    named = ((each.in_bundle, title_of(each.resource)) for each in records if each.kind == "Medication")
    return {name: title for each, title in named for name in (each.source, each.name) if name and title != each.type}


def _authors(entries: Sequence[RawResource]) -> dict[str, str]:
    """Return the names of a file's practitioners, by the references to them and to their roles."""
    names: dict[str, str] = {}
    for kind in ("Practitioner", "PractitionerRole"):
        for entry in (each for each in entries if each.kind == kind):
            resource = entry.resource
            person = names.get(str(next(values_at(resource, "practitioner.reference"), "")))
            if name := person or practitioner_name_of(resource):
                for reference in (entry.url, entry.id and f"{kind}/{entry.id}"):
                    if reference and isinstance(reference, str):
                        names[reference] = name
    return names


def _patient_of_file(
    path: Path, entries: Sequence[RawResource], records: Sequence[RawResource]
) -> tuple[list[dict[str, Any]], PatientReferenceMatcher]:
    """Return the Patient resources, the active ones first, and all names by which records may refer to the patient."""
    patients = [each for each in entries if each.kind == "Patient"]
    same = group_same_people([(each.resource, [each.url] if isinstance(each.url, str) else []) for each in patients])
    if len(same) > 1:
        raise BundleError(f"{path} contains {len(same)} patients; an import must be about one patient", _MANY)
    if not patients:
        return [], _named_by_records(path, entries, records)
    people = sorted((each.resource for each in patients), key=lambda each: each.get("active") is False)
    ids = frozenset(each.id for each in patients if each.id).union(*map(merged_ids, people))
    urls = frozenset(each.url for each in patients if isinstance(each.url, str))
    mrns = frozenset[tuple[str, str]]().union(*map(identifier_pairs_of, people), *map(merged_identifiers, people))
    others = {name: kind for name, kind in _kinds_of(entries).items() if kind != "Patient"}
    return people, PatientReferenceMatcher(ids, urls, mrns, others)


def _named_by_records(
    path: Path, entries: Sequence[RawResource], records: Sequence[RawResource]
) -> PatientReferenceMatcher:
    """Return the one patient that all records of a search result name, if it has no Patient entry."""
    resources = [each.resource for each in records]
    references = [reference for each in resources for _, reference in subject_references_of(each)]
    named = {
        format_reference(reference).partition("/_history/")[0]
        for reference in references
        if "Patient/" in format_reference(reference)
    }
    if not named and (mrns := [each for resource in resources for each in subject_identifier_sets(resource)]):
        if same := frozenset.intersection(*mrns):
            return PatientReferenceMatcher(identifiers=same, entries=_kinds_of(entries))
        raise BundleError(f"{path} contains {len({*mrns})} patients; an import must be about one patient", _MANY)
    if len(named) != 1:
        raise BundleError(f"{path} contains {len(named)} patients; an import must be about one patient", _MANY)
    (url,) = named
    base, _, number = url.rpartition("Patient/")
    return PatientReferenceMatcher(frozenset({number}), frozenset({url} if base else ()), entries=_kinds_of(entries))


def _classified(
    path: Path, records: Sequence[RawResource], names: PatientReferenceMatcher, more_labels: Sequence[str]
) -> list[ClassifiedResource]:
    """Classify all records. A record of another person refuses the whole file, because others may be mixed up too."""
    found = []
    refused = []
    for each in records:
        resource = each.resource
        try:
            classification = classify_resource(
                resource,
                None if each.kind == _HL7_MESSAGE else names,
                datetime.now(UTC).year + 1,
                ClassificationHints(labels=tuple(more_labels)),
            )
        except FhirError as error:
            refused.append(printable(str(error)))
            continue
        # The text comes from outside, and is shown on a terminal.
        title = "HL7 v2 message" if each.kind == _HL7_MESSAGE else " ".join(printable(_title(resource)).split())
        url = each.url if isinstance(each.url, str) else ""
        facts = deduplication_keys_of_content(each.content, resource, url=url)
        name = facts.address.name or min(facts.numbers, default="")
        found.append(
            ClassifiedResource(
                type=each.kind,
                title=title,
                classification=classification,
                content=each.content,
                source=printable(url or name) or None,
                name=name,
                url=url,
                packed_facts=_packed(facts),
                lacks_medicine=medication_name_of(resource) == "",
            )
        )
    if refused:
        more = f"; and {len(refused) - _REFUSALS_SHOWN} more" if len(refused) > _REFUSALS_SHOWN else ""
        raise BundleError(
            f"{path} holds records of somebody who is not the Bundle's patient: "
            f"{'; '.join(refused[:_REFUSALS_SHOWN])}{more}",
            hint="nothing was added; export this patient's records alone",
        )
    newest = _newest(found)
    return [
        replace(each, classification=classification)
        for each, classification in zip(newest, inherit_classifications(newest), strict=True)
    ]


def _packed(facts: DeduplicationKeys) -> bytes:
    try:
        return msgspec.msgpack.encode(facts)
    except UnicodeEncodeError:
        # Some programs cut a text in the middle of an emoji. The node can then only pair it by its content.
        return msgspec.msgpack.encode(DeduplicationKeys(content=facts.content))


def _described(person: dict[str, Any], names: PatientReferenceMatcher) -> str:
    """Describe the patient of a file by name, date of birth and identifiers, as far as it has them."""
    name = next(iter(objects_at(person, "name")), {})
    words = [*map(str, values_at(name, "given")), str(name.get("family", "")) or str(name.get("text", ""))]
    born = f"born {person['birthDate']}" if person.get("birthDate") else ""
    mrns = (" or " if is_brief() else " ").join(
        sorted({value for _, value in names.identifiers} | names.ids)[:_NUMBERS_SHOWN]
    )
    parts = (" ".join(word for word in words if word), born, f"number {mrns}" if mrns else "")
    return printable(", ".join(part for part in parts if part)) or "somebody without a name or number"


def _newest(resources: Sequence[ClassifiedResource]) -> list[ClassifiedResource]:
    """Keep only the newest version of each resource, with the labels of all; a file may contain the whole history."""
    kept: dict[object, ClassifiedResource] = {}
    for place, resource in enumerate(resources):
        facts = resource.facts
        # Several results may share an identifier. The node decides about all that are not plainly the same thing.
        name = (
            facts.address
            if facts.address.name
            else (
                facts.numbers or place,
                facts.codes or facts.words,
                facts.day,
                facts.moment,
                facts.where,
                facts.details,
            )
        )
        before = kept.get(name)
        # "newer" or "older", or empty if their versions do not tell. Then both are kept.
        order = compare_versions(before.facts, facts) if before else ""
        if before and order:
            older, newer = (before, resource) if order == "newer" else (resource, before)
            stated = (
                label for label in older.classification.labels if label not in older.classification.guessed_labels
            )
            labels = tuple(dict.fromkeys((*newer.classification.labels, *stated)))
            kept[name] = replace(newer, classification=replace(newer.classification, labels=labels))
        else:
            kept[place if before else name] = resource
    return list(kept.values())


def _petname(person: dict[str, Any]) -> str | None:
    """Return the patient's first name that consists of letters only."""
    return next(filter(None, (_letters(str(given)) for given in values_at(person, "name.given"))), None)


def _letters(text: str) -> str:
    return "".join(letter for letter in text.lower() if "a" <= letter <= "z")[:24]


def _title(resource: dict[str, Any]) -> str:
    for concept in objects_at(resource, "code", "medicationCodeableConcept", "vaccineCode", "type"):
        if text := concept.get("text") or next(filter(None, values_at(concept, "coding.display")), None):
            return str(text)[:60]
    return (medication_name_of(resource) or "")[:60] or str(resource.get("resourceType", "unknown"))
