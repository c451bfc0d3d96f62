"""Fetches a FHIR Bulk Data export, and indexes its resources by patient. Blocking; used by the command line.

An export is a *job* at the EHR. The client starts it, polls until the EHR returns a *manifest* with the addresses of
the files, and downloads those. They are NDJSON: one resource on each line. The folder keeps the job's address in
``job.txt`` until all is done, so the same command continues after an interruption, and an import refuses such a folder.
The stored manifest has the files' own names in place of their addresses, which may be secrets. ``export_folders``
finds the files of any client's folder, and compares them with the manifest.

An export has one file for each type, with all patients mixed. The index has only ids and offsets, no content. So a
large export is imported patient by patient, without being in memory.

* A resource's *name* is ``Type/id``. If a name comes twice, the later line counts.
* A *parcel* is a batch of one patient's resources, with the Binaries and Medications that they refer to. Stays and
  reports come before results, because they pass their labels on.
* An unusable line, or an error that the EHR reports, is a *fault*. The rest is still indexed, but its type has
  *failed*, so that the export does not pass for complete. A fault that names no type concerns all types.
* The *extent* says what the export covers, by the query of its request. It is *whole* if it has Patients, and its query
  has no ``_since``, ``_until`` or ``_typeFilter``. A request without a query proves nothing, because some EHRs drop it.
  Only a whole export may withdraw a record that it lacks.

Example: a line of the Condition file is cut short. The other Conditions are indexed, and ``failures`` has the file's
name and the line's number under ``Condition``.
"""

import re
import sqlite3
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, quote, urlencode, urljoin, urlsplit

import msgspec

from caretrace.keys.private_file import private_writer, write_private
from caretrace.paths import exists, glob, is_file
from caretrace.protocol.codes import CATEGORIES
from caretrace.protocol.dates import parse_iso_time
from caretrace.text import EncodingError, decode_text, printable
from node.formats.analysis.bundles import INLINED_TYPES
from node.formats.analysis.classification import PEOPLE_AND_PLACES
from node.formats.analysis.identity_keys import to_relative_reference, without_version
from node.formats.fhir.elements import values_at
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX
from node.formats.fhir.patient_matching import sanitise_text, subject_references_of
from node.hospital.ehr.fhir.client import (
    NAME,
    EhrClient,
    EhrDownError,
    EhrError,
    EhrRefusedError,
    EhrResponse,
    EhrTransientError,
    decode_ehr_response,
    referenced_resource_ids,
)
from node.hospital.ehr.fhir.export_folders import (
    JOB,
    MANIFEST,
    ExportManifest,
    InvalidExportError,
    ManifestFile,
    find_shortfall,
    list_export_folder,
    type_in_line,
)
from node.hospital.ehr.fhir.outcomes import issue_message, issues_of, may_have_missing_results
from node.hospital.ehr.fhir.patients import EhrPerson
from node.hospital.ehr.fhir.presets import SUPPLEMENTARY_TYPES
from node.summary_definition import CHART_TYPES
from storage.sqlite import FileSchema

# --- Fetching ---------------------------------------------------------------------------------------------------------

_REQUEST = "request.txt"
"""What the job was started with, which the call that continues it may not repeat. Older releases did not store it."""
POLL_S_MAX = 60.0
FAILED_POLLS_MAX = 10


class BulkExportRequest(NamedTuple):
    """What to export: the patients of a ``group`` or all, some types, and only what has changed ``since``."""

    group: str
    kinds: Sequence[str]
    since: str


def fetch_export(
    ehr: EhrClient, request: BulkExportRequest, folder: Path, sleep: Callable[[float], object]
) -> tuple[str, int]:
    """Have the EHR export into a folder. Return its time of the export, and the number of files.

    After an interruption, the same call continues with the job that the folder names.

    Raises:
        EhrError: the export has failed.
    """
    job = folder / JOB
    started_with = folder / _REQUEST
    level = f"Group/{quote(request.group, safe='')}" if request.group else "Patient"
    query = urlencode(
        {"_type": ",".join(request.kinds)} | ({"_since": request.since} if request.since else {}), safe=","
    )
    url = f"{ehr.base}/{level}/$export?{query}"
    if not exists(job):
        with _naming_refusal("the request to start an export"):
            reply = ehr.request(url, {"Prefer": "respond-async"})
        if reply.status != 202 or not reply.headers.get("Content-Location"):
            raise EhrRefusedError(f"the EHR has not started an export: status {reply.status} without Content-Location")
        write_private(job, urljoin(url, reply.headers["Content-Location"]).encode(), replace=False)
        write_private(started_with, url.encode(), replace=True)
    body = _finished(ehr, job.read_text(), sleep).body
    manifest = decode_ehr_response(body, ExportManifest, "the manifest of an export")
    if manifest.has_next_page:
        raise EhrRefusedError("the EHR has split the export's manifest into pages, which is not supported")
    lists = {
        kind: [_download(ehr, manifest, each, folder / f"{kind}-{place}.ndjson") for place, each in enumerate(some, 1)]
        for kind, some in manifest.lists.items()
    }
    own_request = started_with.read_text() if exists(started_with) else ""
    # Some EHRs repeat the request without its query.
    kept = {"transactionTime": manifest.transaction_time, "request": own_request or manifest.request, **lists}
    write_private(folder / MANIFEST, msgspec.json.encode(kept), replace=True)
    # This only tells the EHR that it may remove its files. They expire anyway.
    with suppress(EhrError):
        ehr.request(job.read_text(), method="DELETE")
    job.unlink()
    started_with.unlink(missing_ok=True)
    return manifest.transaction_time, sum(map(len, lists.values()))


def patients_in_download(folder: Path, system: str) -> list[str]:
    """Return whose data the files of ``fetch_export`` have, also after an interruption.

    A patient is an MRN of ``system``. An export of changes may lack her Patient resource: then she is ``|ID``.
    """
    found = dict[str, str]()
    for resource in _readable_resources(sorted(glob(folder, "output-*.ndjson"))):
        if resource.get("resourceType") == "Patient":
            mrns = EhrPerson((resource,), "").mrns(system)
            found[f"Patient/{resource.get('id')}"] = next(iter(mrns), f"|{resource.get('id')}")
        elif patient := _patient_of(resource):
            found.setdefault(patient, f"|{patient.removeprefix('Patient/')}")
    return sorted({*found.values()})


def _readable_resources(paths: Sequence[Path]) -> Iterator[dict[str, Any]]:
    """Yield the resources of some files, for their ids. ``source import`` reports the lines that it cannot read."""
    for path in paths:
        with path.open("rb") as file:
            while line := file.readline(RESOURCE_BYTES_MAX + 1):
                with suppress(ValueError, RecursionError):
                    yield msgspec.json.decode(line.decode("utf-8-sig", "replace"), type=dict[str, Any])


def _finished(ehr: EhrClient, url: str, sleep: Callable[[float], object]) -> EhrResponse:
    """Wait for the manifest. By Bulk Data, a transient error concerns only the request, not the export."""
    pause_s = 0.5
    failures = 0
    while True:
        pause_s = min(pause_s * 2, POLL_S_MAX)
        try:
            with _naming_refusal("the request for the export's status"):
                reply = ehr.request(url, {"Accept": "application/json"})
            failures = 0
        except EhrTransientError, EhrDownError:
            if (failures := failures + 1) == FAILED_POLLS_MAX:
                raise
            sleep(pause_s)
            continue
        if reply.status != 202:
            return reply
        sleep(ehr.retry_after_s(reply) or pause_s)


@contextmanager
def _naming_refusal(request: str) -> Iterator[None]:
    try:
        yield
    except EhrRefusedError as error:
        raise EhrRefusedError(f"{request} is refused: {error}", error.status, error.issues) from None


def _download(ehr: EhrClient, manifest: ExportManifest, listed: ManifestFile, path: Path) -> ManifestFile:
    """Fetch a file unless the folder has it, and return its entry for the stored manifest."""
    if not exists(path):
        with private_writer(path, replace=False) as file, _naming_refusal("the download of a file"):
            ehr.download(listed.url, file, with_token=manifest.requires_access_token)
    with path.open("rb") as saved:
        found = sum(bool(line.strip()) for line in saved)
    if found < (listed.count or 0):
        path.unlink()
        raise EhrError(f"a file of the export has {found} lines, but the EHR has announced {listed.count}")
    return ManifestFile(path.name, listed.type, found)


# --- Sorting ----------------------------------------------------------------------------------------------------------

PARCEL_RESOURCES_MAX = 500
PARCEL_BYTES_MAX = 16 << 20
FAULTS_SHOWN = 20
_RANKS = {"EpisodeOfCare": 0, "Encounter": 1, "AllergyIntolerance": 2, "DiagnosticReport": 3}
"""Stays and reports come first, because they pass their labels on."""
_KINDS = {*CHART_TYPES, *SUPPLEMENTARY_TYPES, *(kind for each in CATEGORIES.values() for kind in each.resource_types)}
_KINDS -= {"Bundle"}  # In an export, it lists deletions.
_NARROWING = ("_since", "_until", "_typeFilter", "allowPartialManifests")
"""With the last, each page of the manifest has a folder of its own, and the last page looks like a whole export."""
ALL_KINDS = "Patient"
_SCHEMA = FileSchema(
    """
    CREATE TABLE IF NOT EXISTS lines (name TEXT PRIMARY KEY, patient TEXT, rank INT, file INT, start INT, length INT);
    CREATE TABLE IF NOT EXISTS deleted (name TEXT PRIMARY KEY);
    CREATE INDEX IF NOT EXISTS by_patient ON lines (patient, rank, file, start);
    """,
    pragmas=("synchronous = OFF",),
    is_journaled=False,
)


class ExportScope(NamedTuple):
    """What an export covers, by its manifest: the types ``kinds``, if it names any; a ``group``, or all patients.

    ``since_ms`` is 0 if the export was not limited to changes, and None if that is not known.
    """

    time_ms: int
    since_ms: int | None = None
    kinds: tuple[str, ...] = ()
    group: str = ""


class BulkExportFileIndex:
    """An index of an export's NDJSON lines, by patient.

    Attributes:
        faults: the first unusable lines and errors of the EHR; ``fault_count`` counts all.
        failures: the first fault of each incomplete type. The key is ``ALL_KINDS`` if a fault names no type.
        skipped: how many resources belong to no patient, by type.
        unread: the files and folders that are no NDJSON.
        extent: what the export covers. Without a manifest, its time is that of its oldest file.
    """

    def __init__(self, path: Path, index_file: Path, encoding: str = "") -> None:
        """Read a file, or all NDJSON files of a folder. They are in UTF-8, unless ``encoding`` names another.

        Raises:
            InvalidExportError: there is none, one is compressed or in UTF-16, or the manifest lists more.
        """
        self._encoding = encoding
        self._paths, self.unread = list_export_folder(path)
        self._folder = path.parent if is_file(path) else path
        self.faults = list[str]()
        self.fault_count = 0
        self.skipped = Counter[str]()
        self.failures = dict[str, str]()
        self._kinds = set[str]()
        manifest, self.extent = _read_manifest(path / MANIFEST) if is_file(path / MANIFEST) else (None, self._own_age())
        self._database = _SCHEMA.open(index_file)
        try:
            with self._database:
                line_counts = [*map(self._read_file, range(len(self._paths)))]
            if manifest and (shortfall := find_shortfall(manifest, line_counts)):
                unread = f" (not read: {', '.join(self.unread[:FAULTS_SHOWN])})" if self.unread else ""
                raise InvalidExportError(printable(f"{path} is incomplete: {shortfall}{unread}; download it again"))
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the index."""
        self._database.close()

    def patients(self) -> list[tuple[str, int]]:
        """Return each ``Patient/id`` that has records, with their count."""
        return self._rows("SELECT patient, count(*) FROM lines WHERE patient != '' GROUP BY patient").fetchall()

    def without_records(self) -> list[str]:
        """Return each ``Patient/id`` that has no records."""
        query = "SELECT name FROM lines WHERE name GLOB 'Patient/*' AND name NOT IN (SELECT patient FROM lines)"
        return [name for (name,) in self._rows(query)]

    def names(self, patient: str) -> list[str]:
        """Return the resources of a patient by type and id."""
        return [name for (name,) in self._rows("SELECT name FROM lines WHERE patient = ?", patient)]

    def kinds(self) -> list[str]:
        """Return the types that the export was asked for. If its manifest names none, return those that it has."""
        return sorted(self.extent.kinds or self._kinds - {"Bundle"})

    def is_whole(self) -> bool:
        """Tell whether the export was asked for all records of its types, and has patients."""
        return self.extent.since_ms == 0 and "Patient" in self._kinds

    def may_be_whole(self) -> bool:
        """Tell whether the export is whole, or has patients, records and no deletions after an unknown request."""
        is_like_whole = "Patient" in self._kinds and len(self._kinds) > 1 and "Bundle" not in self._kinds
        return is_like_whole if self.extent.since_ms is None else self.is_whole()

    def deleted(self) -> list[str]:
        """Return the resources that the EHR has deleted, and has not exported again."""
        return [name for (name,) in self._rows("SELECT name FROM deleted WHERE name NOT IN (SELECT name FROM lines)")]

    def content(self, name: str) -> bytes:
        """Return a resource by type and id; empty if the export lacks it."""
        for number, start, length in self._rows("SELECT file, start, length FROM lines WHERE name = ?", name):
            with self._paths[number].open("rb") as file:
                file.seek(start)
                return _plain(file.read(length), self._encoding)
        return b""

    def batches(self, patient: str) -> Iterator[dict[str, bytes]]:
        """Yield a patient's resources in groups, each with the Binaries and Medications that it refers to."""
        parcel = dict[str, bytes]()
        size_bytes = 0
        query = "SELECT name FROM lines WHERE patient = ? ORDER BY rank, file, start"
        for (name,) in self._rows(query, patient).fetchall():
            if len(parcel) >= PARCEL_RESOURCES_MAX or size_bytes > PARCEL_BYTES_MAX:
                yield parcel
                parcel = {}
                size_bytes = 0
            waiting = [name]
            for each in waiting:
                if each not in parcel and (content := self.content(each)):
                    parcel[each] = content
                    size_bytes += len(content)
                    waiting += referenced_resource_ids("", content, INLINED_TYPES)
        yield parcel

    def _rows(self, query: str, *values: object) -> sqlite3.Cursor:
        return self._database.execute(query, values)

    def _own_age(self) -> ExportScope:
        return ExportScope(min(each.stat().st_mtime_ns // 1_000_000 for each in self._paths))

    def _read_file(self, file_index: int) -> Counter[str]:
        """Index a file, and count its lines by their type."""
        path = self._paths[file_index]
        counts = Counter[str]()
        with path.open("rb") as file:
            if file.peek(4).startswith((b"\x1f\x8b", b"PK\x03\x04")):
                raise InvalidExportError(f"{path} is a compressed file; unpack it first")
            if file.peek(4).startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
                raise InvalidExportError(f"{path} is saved as UTF-16; save it as UTF-8")
            start = 0
            place = 0
            while line := file.readline(RESOURCE_BYTES_MAX + 1):
                if len(line) > RESOURCE_BYTES_MAX:
                    raise InvalidExportError(f"{path} has a line of more than {RESOURCE_BYTES_MAX} bytes")
                place += 1
                resource = None
                try:
                    if content := _plain(line, self._encoding):
                        resource = msgspec.json.decode(content, type=dict[str, Any])
                        counts[str(resource.get("resourceType", ""))] += 1
                        self._add(resource, (file_index, start, len(line)))
                except (ValueError, RecursionError) as error:
                    counts[""] += resource is None
                    name = path.relative_to(self._folder)
                    self._add_fault(f"{name}, line {place}: {sanitise_text(str(error))}", line)
                start += len(line)
        return counts

    def _add_fault(self, fault: str, line: bytes) -> None:
        """Record a line that cannot be used. Its type has failed, or the types that an error of the EHR names."""
        self.fault_count += 1
        self.faults += [fault][: FAULTS_SHOWN - len(self.faults)]
        stated = type_in_line(line)
        named = re.findall(r"\w+", line[:65536].decode(errors="replace")) if stated == "OperationOutcome" else [stated]
        for kind in _KINDS.intersection(named) or [ALL_KINDS]:
            self.failures.setdefault(kind, fault)

    def _add(self, resource: dict[str, Any], position: tuple[int, int, int]) -> None:
        """Index one line.

        Raises:
            ValueError: it cannot be used, or reports an error of the EHR.
        """
        kind = str(resource.get("resourceType"))
        name = f"{resource.get('resourceType')}/{resource.get('id', '')}"
        self._kinds |= {kind} & {*_KINDS, "Patient", "Bundle"}
        if kind == "OperationOutcome":
            if issue := next(filter(may_have_missing_results, issues_of(resource)), None):
                raise ValueError(f"the EHR reports: {issue_message(issue)}")
        elif kind == "Bundle":
            self._add_deletions(resource)
        elif kind in PEOPLE_AND_PLACES - {"Patient"}:
            return
        elif not NAME.fullmatch(name):
            raise ValueError("it is not a resource with a type and an id")
        elif (patient := "" if kind in {"Patient", *INLINED_TYPES} else _patient_of(resource)) is None:
            self.skipped[kind] += 1
        else:
            self._rows("REPLACE INTO lines VALUES (?, ?, ?, ?, ?, ?)", name, patient, _RANKS.get(kind, 4), *position)

    def _add_deletions(self, bundle: dict[str, Any]) -> None:
        for entry in values_at(bundle, "entry"):
            request = entry.get("request") if isinstance(entry, dict) else None
            name = (
                to_relative_reference(without_version(str(request.get("url")))).lstrip("/")
                if isinstance(request, dict)
                else ""
            )
            if not request or not NAME.fullmatch(name) or str(request.get("method")).upper() != "DELETE":
                raise ValueError("a Bundle in an export may only delete resources by type and id")
            self._rows("REPLACE INTO deleted VALUES (?)", name)


def _read_manifest(path: Path) -> tuple[ExportManifest, ExportScope]:
    try:
        manifest = decode_ehr_response(path.read_bytes(), ExportManifest, "the manifest of an export")
        return manifest, _extent_of(manifest)
    except (EhrError, ValueError) as error:
        raise InvalidExportError(f"{path} is not the manifest of an export; correct or remove it: {error}") from None


def _extent_of(manifest: ExportManifest) -> ExportScope:
    time_ms = _time_ms(manifest.transaction_time)
    request = urlsplit(manifest.request)
    group = request.path.partition("Group/")[2].partition("/")[0]
    if not (request.query or manifest.has_next_page):
        return ExportScope(time_ms, group=group)
    query = [each for each in parse_qsl(request.query.replace("+", "%2B")) if each[1] != "false"]
    kinds = [kind.strip() for name, value in query if name == "_type" for kind in value.split(",")]
    # A filter or a further page leaves resources out, as if they had not changed.
    since = [_time_ms(value) if name == "_since" else time_ms for name, value in query if name in _NARROWING]
    since_ms = time_ms if manifest.has_next_page else max(since, default=0)
    return ExportScope(time_ms, since_ms, (*sorted({*kinds} & {*_KINDS, "Patient"}),), group)


def _time_ms(text: str) -> int:
    return max(int(parse_iso_time(text).timestamp() * 1000), 0)


def _plain(line: bytes, encoding: str) -> bytes:
    try:
        return decode_text(line, encoding).encode().strip()
    except EncodingError:
        raise ValueError(f"it is not in {(encoding or 'UTF-8').upper()}; name its encoding with --encoding") from None


def _patient_of(resource: dict[str, Any]) -> str | None:
    texts = (each.get("reference") for _, each in subject_references_of(resource) if isinstance(each, dict))
    names = (to_relative_reference(without_version(each)).removeprefix("/") for each in texts if isinstance(each, str))
    return next((each for each in names if each.startswith("Patient/") and NAME.fullmatch(each)), None)
