"""South's EHR: a small FHIR R4 server on loopback, without a login. ``python -m testnet.pilot.ehr PORT FILE``.

It has read, search, and transactions of updates. ``FILE`` keeps the resources, so that they outlast a restart.
"""

import json
import sqlite3
import sys
import unicodedata
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from typing import override

Resource = dict[str, Any]
_Response = tuple[int, Resource]

_MEDIA_TYPE = "application/fhir+json"
_BODY_BYTES_MAX = 16 * 1024 * 1024
_TYPES = (
    *("AllergyIntolerance", "CarePlan", "Condition", "Consent", "Device", "DeviceUseStatement", "DiagnosticReport"),
    *("DocumentReference", "Encounter", "Flag", "Immunization", "MedicationRequest", "Observation", "Patient"),
    *("Procedure", "ServiceRequest"),
)
_CAPABILITIES = {
    "resourceType": "CapabilityStatement",
    "status": "active",
    "kind": "instance",
    "fhirVersion": "4.0.1",
    "format": ["json"],
    "rest": [{"mode": "server", "resource": [{"type": each} for each in _TYPES]}],
}


def _is_about(resource: Resource, patient: str) -> bool:
    subject = resource.get("subject") or resource.get("patient") or {}
    return subject.get("reference") in (patient, f"Patient/{patient}")


def _has_identifier(resource: Resource, token: str) -> bool:
    identifiers = resource.get("identifier", ())
    return any(token in (each.get("value"), f"{each.get('system')}|{each.get('value')}") for each in identifiers)


def _has_category(resource: Resource, token: str) -> bool:
    codings = [coding for each in resource.get("category", ()) if "coding" in each for coding in each["coding"]]
    return any(token in (each.get("code"), f"{each.get('system')}|{each.get('code')}") for each in codings)


def _has_name(resource: Resource, start: str) -> bool:
    parts = [part for name in resource.get("name", ()) for part in (name.get("family", ""), *name.get("given", ()))]
    return any(_without_case_and_accents(part).startswith(_without_case_and_accents(start)) for part in parts)


def _without_case_and_accents(text: str) -> str:
    return "".join(each for each in unicodedata.normalize("NFD", text.lower()) if not unicodedata.combining(each))


_PARAMETERS: dict[str, Callable[[Resource, str], bool]] = {
    "patient": _is_about,
    "identifier": _has_identifier,
    "category": _has_category,
    "birthdate": lambda resource, day: resource.get("birthDate") == day,
    "name": _has_name,
    "family": _has_name,
    "given": _has_name,
}


class EhrServer(ThreadingHTTPServer):
    """Answers at ``/fhir``."""

    def __init__(self, port: int, file: Path) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self._file = file
        with closing(sqlite3.connect(file)) as database:
            database.execute("CREATE TABLE IF NOT EXISTS resources (type, id, content, PRIMARY KEY (type, id))")

    def get(self, path: str, query: str) -> _Response:
        """Answer a read or a search."""
        kind, _, own_id = path.partition("/")
        if kind == "metadata":
            return 200, _CAPABILITIES
        with closing(sqlite3.connect(self._file)) as database:
            rows = database.execute("SELECT id, content FROM resources WHERE type = ?", (kind,))
            resources = {key: json.loads(content) for key, content in rows}
        if own_id in resources:
            return 200, resources[own_id]
        if own_id or kind not in _TYPES:
            return _outcome(404, "not-found", "there is no such resource")
        return _search(list(resources.values()), query)

    def update(self, transaction: Resource) -> _Response:
        """Store the resources of a transaction under their own ids."""
        resources = [entry["resource"] for entry in transaction["entry"]]
        if any(each["resourceType"] not in _TYPES for each in resources):
            return _outcome(400, "not-supported", f"this server stores only {', '.join(_TYPES)}")
        with closing(sqlite3.connect(self._file)) as database, database:
            for each in resources:
                each.setdefault("meta", {})["lastUpdated"] = datetime.now(UTC).isoformat(timespec="milliseconds")
                row = (each["resourceType"], str(each["id"]), json.dumps(each))
                database.execute("REPLACE INTO resources VALUES (?, ?, ?)", row)
        entries = [{"response": {"status": "200 OK"}} for _ in resources]
        return 200, {"resourceType": "Bundle", "type": "transaction-response", "entry": entries}


def _search(found: list[Resource], query: str) -> _Response:
    """Return all matches in one page. FHIR lets a server ignore the parameters that it does not know."""
    for name, values in parse_qsl(query):
        if matches := _PARAMETERS.get(name):
            found = [each for each in found if any(matches(each, value) for value in values.split(","))]
    bundle: Resource = {"resourceType": "Bundle", "type": "searchset", "total": len(found)}
    if found:
        bundle["entry"] = [{"resource": each, "search": {"mode": "match"}} for each in found]
    return 200, bundle


def _outcome(status: int, code: str, message: str) -> _Response:
    issue = {"severity": "error", "code": code, "diagnostics": message}
    return status, {"resourceType": "OperationOutcome", "issue": [issue]}


class _Handler(BaseHTTPRequestHandler):
    server: EhrServer

    def do_GET(self) -> None:
        address = urlsplit(self.path)
        self._send(*self.server.get(address.path.removeprefix("/fhir/"), address.query))

    def do_POST(self) -> None:
        self._send(*self._transaction())

    def _transaction(self) -> _Response:
        # A web page of another origin cannot send this media type.
        if self.path.rstrip("/") != "/fhir" or self.headers.get_content_type() != _MEDIA_TYPE:
            return _outcome(400, "not-supported", f"post a transaction to /fhir, as {_MEDIA_TYPE}")
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or int(length) > _BODY_BYTES_MAX:
            return _outcome(413, "too-long", f"state a Content-Length of at most {_BODY_BYTES_MAX}")
        try:
            return self.server.update(json.loads(self.rfile.read(int(length))))
        except (ValueError, KeyError, TypeError):
            return _outcome(400, "invalid", "send a Bundle in which each entry has a resource with an id")

    def _send(self, status: int, resource: Resource) -> None:
        content = json.dumps(resource).encode()
        self.send_response(status)
        self.send_header("Content-Type", _MEDIA_TYPE)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    @override
    def log_message(self, *_: object) -> None:
        """Log nothing."""


if __name__ == "__main__":
    EhrServer(int(sys.argv[1]), Path(sys.argv[2])).serve_forever()
