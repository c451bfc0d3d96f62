"""An EHR for tests, by the documents of FHIR R4, SMART Backend Services (STU 2) and Bulk Data (2.0).

It checks assertions with ``cryptography`` alone, so it shares no code with the client. With an ``upstream``, it only
guards another FHIR server with its login. ``vendor_ehrs`` has its strict modes.
"""

import json
import re
import secrets
import socket
import threading
import time
import unicodedata
from base64 import urlsafe_b64decode
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, ClassVar
from urllib.parse import parse_qsl, urlencode, urlsplit

import httpx
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA384

from tests.support.patience import PATIENCE_S

SYSTEM = "urn:oid:2.999.1"
CLIENT = "caretrace-north"
Json = dict[str, Any]
Response = tuple[int, dict[str, str], Any]


def patient(own_id: str, number: str, family: str = "Sommer", given: str = "Pia", born: str = "1951-02-09") -> Json:
    named = {"name": [{"family": family, "given": [given]}], "birthDate": born}
    return {"resourceType": "Patient", "id": own_id, "identifier": [{"system": SYSTEM, "value": number}], **named}


def entry(kind: str, own_id: str, text: str, of: str = "p1", **more: Any) -> Json:
    """A small resource of a patient."""
    subject = {"reference": f"Patient/{of}"}
    concept = {"text": text}
    own = {
        "AllergyIntolerance": {"patient": subject, "code": concept},
        "Condition": {"subject": subject, "code": concept, "onsetDateTime": "2026-03-01"},
        "Encounter": {"subject": subject, "status": "finished", "class": {"code": "IMP"}, "type": [concept]},
        "MedicationRequest": {"subject": subject, "status": "active", "intent": "order", "authoredOn": "2026-03-01"}
        | ({} if "medicationReference" in more else {"medicationCodeableConcept": concept}),
        "DocumentReference": {"subject": subject, "status": "current", "type": concept},
        "Flag": {"subject": subject, "status": "active", "code": concept},
        "ServiceRequest": {"subject": subject, "status": "active", "intent": "order", "code": concept},
    }.get(kind, {"subject": subject, "status": "final", "code": concept, "effectiveDateTime": "2026-03-01"})
    return {"resourceType": kind, "id": own_id} | own | more


def opt_out(of: str) -> Json:
    """A patient's refusal of all sharing."""
    terms = "http://terminology.hl7.org/CodeSystem"
    return {
        "resourceType": "Consent",
        "id": f"opt-out-{of}",
        "status": "active",
        "scope": {"coding": [{"system": f"{terms}/consentscope", "code": "patient-privacy"}]},
        "category": [{"coding": [{"system": "http://loinc.org", "code": "59284-0"}]}],
        "patient": {"reference": f"Patient/{of}"},
        "policyRule": {"coding": [{"system": f"{terms}/v3-ActCode", "code": "OPTOUT"}]},
        "provision": {"type": "deny"},
    }


def outcome(status: int, words: str, code: str = "processing", **headers: str) -> Response:
    issue = {"severity": "error", "code": code, "diagnostics": words}
    return status, headers, {"resourceType": "OperationOutcome", "issue": [issue]}


def _unless_unchanged(reply: Response, headers: Any) -> Response:
    """Answer a conditional request as RFC 9110 says."""
    etag = reply[1].get("ETag")
    return (304, {"ETag": etag}, b"") if etag and headers.get("If-None-Match") == etag else reply


def _bytes_of(text: str) -> bytes:
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))


def _verify(key: Json, signature: bytes, signed: bytes) -> None:
    if key["kty"] == "RSA":
        public = rsa.RSAPublicNumbers(*(int.from_bytes(_bytes_of(key[each])) for each in "en")).public_key()
        public.verify(signature, signed, padding.PKCS1v15(), SHA384())
    else:
        point = ec.EllipticCurvePublicNumbers(*(int.from_bytes(_bytes_of(key[each])) for each in "xy"), ec.SECP384R1())
        pair = encode_dss_signature(int.from_bytes(signature[:48]), int.from_bytes(signature[48:]))
        point.public_key().verify(pair, signed, ec.ECDSA(SHA384()))


def _has_name(resource: Json, parts: tuple[str, ...], value: str) -> bool:
    """FHIR compares the beginning of a text, without case and accents."""

    def plain(text: str) -> str:
        return "".join(each for each in unicodedata.normalize("NFD", text.lower()) if not unicodedata.combining(each))

    texts = [each.get(part, []) for each in resource.get("name", ()) for part in parts]
    return any(plain(e).startswith(plain(value)) for each in texts for e in ([each] if isinstance(each, str) else each))


class Mode:
    """How an EHR departs from a server that accepts everything."""

    types: ClassVar[set[str]] = set()
    """The types in its CapabilityStatement. Without any, it has no statement."""
    parameters: tuple[str, ...] = ()
    """The search parameters that the statement declares for each of them."""

    def token(self, scope: str, token: Json) -> Response:
        return 200, {}, token | {"scope": scope}

    def answer(self, path: str, usual: Callable[[str], Response]) -> Response:
        return usual(path)


class MockEhr:
    """Tests change ``resources``, and may answer any FHIR request themselves in ``intercept``."""

    def __init__(self, origin: str) -> None:
        self.origin = origin
        self.base = f"{origin}/fhir"
        self.upstream = ""
        self.mode = Mode()
        self.algorithms = ["RS384", "ES384"]
        self.resources: dict[str, Json] = {}
        self.deleted: list[str] = []
        self.keys: list[Json] | None = None
        """The client's public keys. Without them, the EHR requires no login."""
        self.tokens: set[str] = set()
        self.logins: list[Json] = []
        self.requests: list[str] = []
        self.page_length = 3
        self.now_s: Callable[[], float] = time.time
        self.intercept: Callable[[str], Response | None] = lambda _: None
        self.files: dict[str, list[Json]] = {}
        self.cache: dict[str, Response] | None = None
        """If it is set, a repeated search gets its first response unless it says ``no-cache``, as at HAPI."""
        self._job: Json | None = None
        self.storage: dict[str, Response] = {}
        """What whole paths with their query answer without a login, as signed links do."""
        self.tokens_at_storage: list[str] = []

    def signed_link(self, content: bytes, media_type: str = "text/plain", name: str = "file") -> str:
        """A link to a file, with a new signature each time."""
        path = f"/storage/{name}?Expires=1799463702&Signature=S{len(self.storage)}"
        self.storage[path] = 200, {"Content-Type": media_type}, content
        return f"{self.origin}{path}"

    def put(self, *resources: Json) -> None:
        for each in resources:
            self.resources[f"{each['resourceType']}/{each['id']}"] = each

    def delete(self, name: str) -> None:
        del self.resources[name]
        self.deleted.append(name)

    def answer(self, method: str, target: str, headers: Any, body: bytes) -> Response:
        path = target.removeprefix("/fhir/")
        if target.startswith("/storage/"):
            self.requests.append(target)
            self.tokens_at_storage += headers.get_all("Authorization", [])
            reply = self.storage.get(target, (401, {"Content-Type": "text/plain"}, b"Unauthorized"))
            return _unless_unchanged(reply, headers)
        if path == ".well-known/smart-configuration":
            server = {"token_endpoint": f"{self.origin}/token", "capabilities": ["client-confidential-asymmetric"]}
            return 200, {}, server | {"token_endpoint_auth_signing_alg_values_supported": self.algorithms}
        if path == "metadata":
            declared = [{"name": each, "type": "date"} for each in self.mode.parameters]
            rest = [
                {"mode": "server", "resource": [{"type": each, "searchParam": declared} for each in self.mode.types]}
            ]
            return (
                (200, {}, {"resourceType": "CapabilityStatement", "rest": rest}) if self.mode.types else (404, {}, b"")
            )
        if (method, target) == ("POST", "/token"):
            return self._log_in(dict(parse_qsl(body.decode())))
        self.requests.append(path if method == "GET" else f"{method} {path}")
        if self.keys is not None and headers.get("Authorization", "").removeprefix("Bearer ") not in self.tokens:
            return outcome(401, "the token has expired", "expired")
        if intercepted := self.intercept(path):
            return _unless_unchanged(intercepted, headers)
        return self.mode.answer(path, lambda asked: self._usual(method, asked, headers))

    def _usual(self, method: str, path: str, headers: Any) -> Response:
        if self.upstream:
            passed = httpx.get(f"{self.upstream}/{path}", verify=False, trust_env=False, timeout=PATIENCE_S)  # noqa: S501 - plain HTTP
            return passed.status_code, {}, json.loads(passed.text.replace(self.upstream, self.base))
        name = urlsplit(path).path
        query = dict(parse_qsl(urlsplit(path).query))
        if name.endswith("$export") or name.startswith("jobs/"):
            return self._export(method, name, query, headers)
        if "/" not in name:
            found = self._search(name, query)
            is_cached = self.cache is not None and "no-cache" not in headers.get("Cache-Control", "")
            return self.cache.setdefault(path, found) if is_cached else found
        if name in self.resources:
            return 200, {}, self.resources[name]
        return outcome(410 if name in self.deleted else 404, "there is no such resource", "not-found")

    def _log_in(self, form: dict[str, str]) -> Response:
        head, claims, signature = form["client_assertion"].split(".")
        header = json.loads(_bytes_of(head))
        said = json.loads(_bytes_of(claims))
        key = next((each for each in self.keys or () if each["kid"] == header["kid"] and "d" not in each), None)
        is_valid = (
            key is not None
            and form["grant_type"] == "client_credentials"
            and form["client_assertion_type"] == "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
            and (header["alg"], header["typ"]) == (key["alg"], "JWT")
            and header["alg"] in self.algorithms
            and (said["iss"], said["sub"], said["aud"]) == (CLIENT, CLIENT, f"{self.origin}/token")
            and self.now_s() < said["exp"] <= self.now_s() + 300
            and all(each["jti"] != said["jti"] for each in self.logins)
            and all(re.fullmatch(r"system/(\w+|\*)\.(read|rs)", each) for each in form["scope"].split())
        )
        try:
            if key and is_valid:
                _verify(key, _bytes_of(signature), f"{head}.{claims}".encode())
                self.logins.append(said | {"scope": form["scope"]})
                self.tokens.add(token := secrets.token_hex(16))
                return self.mode.token(
                    form["scope"], {"access_token": token, "token_type": "bearer", "expires_in": 300}
                )
        except InvalidSignature:
            pass
        return 400, {}, {"error": "invalid_client"}

    def _search(self, kind: str, query: dict[str, str]) -> Response:
        def fits(resource: Json, name: str, value: str) -> bool:
            value = re.sub(r"\\(.)", r"\1", value)
            subject = resource.get("subject") or resource.get("patient")
            return {
                "patient": subject == {"reference": f"Patient/{value}"},
                "identifier": any(f"{e['system']}|{e['value']}" == value for e in resource.get("identifier", ())),
                "date": f"ge{resource.get('effectiveDateTime', '')}" >= value[:12],
                "date:missing": ("effectiveDateTime" not in resource) == (value == "true"),
                "_lastUpdated": f"ge{resource.get('meta', {}).get('lastUpdated', '')}" >= value,
                "birthdate": resource.get("birthDate") == value,
                "family": _has_name(resource, ("family",), value),
                "given": _has_name(resource, ("given",), value),
                "name": _has_name(resource, ("family", "given"), value),
                "category": f'"code": "{value}"' in json.dumps(resource.get("category")),
                "intent": resource.get("intent") in value.split(","),
                "clinical-status": any(
                    f'"{e}"' in json.dumps(resource.get("clinicalStatus")) for e in value.split(",")
                ),
            }[name]

        wanted = {name: value for name, value in query.items() if name == "_lastUpdated" or not name.startswith("_")}
        of_kind = (each for each in [*self.resources.values()] if each["resourceType"] == kind)
        found = [each for each in of_kind if all(fits(each, *pair) for pair in wanted.items())]
        first = int(query.get("_offset", 0))
        end = first + min(self.page_length, int(query.get("_count", 10)))
        bundle: Json = {"resourceType": "Bundle", "type": "searchset", "total": len(found)}
        if found[first:end]:
            bundle["entry"] = [{"resource": each, "search": {"mode": "match"}} for each in found[first:end]]
        if end < len(found):
            bundle["link"] = [{"relation": "next", "url": f"{self.base}/{kind}?{urlencode(query | {'_offset': end})}"}]
        return 200, {}, bundle

    def _export(self, method: str, name: str, query: dict[str, str], headers: Any) -> Response:
        if name.endswith("$export"):
            if (headers["Prefer"], headers["Accept"]) != ("respond-async", "application/fhir+json"):
                return outcome(400, "Prefer and Accept are required")
            listed = {
                kind: [e for e in self.resources.values() if e["resourceType"] == kind]
                for kind in query["_type"].split(",")
            }
            self.files = {kind: some for kind, some in listed.items() if some}
            requests = [{"request": {"method": "DELETE", "url": each}} for each in self.deleted]
            if requests and "_since" in query:
                self.files["Bundle"] = [{"resourceType": "Bundle", "type": "transaction", "entry": requests}]
            self._job = {"polls": 0, "request": f"{self.base}/{name}?{urlencode(query)}"}
            return 202, {"Content-Location": f"{self.base}/jobs/1"}, b""
        if self._job is None:
            return outcome(404, "there is no such job", "not-found")
        if method == "DELETE":
            self._job = None
            return 202, {}, b""
        if name != "jobs/1":
            lines = b"".join(json.dumps(each).encode() + b"\n" for each in self.files[name.rpartition("/")[2]])
            return 200, {"Content-Type": "application/fhir+ndjson"}, lines
        self._job["polls"] += 1
        if self._job["polls"] == 1:
            return 202, {"X-Progress": "50% complete", "Retry-After": "7"}, b""
        files = [{"type": k, "url": f"{self.base}/jobs/1/{k}", "count": len(some)} for k, some in self.files.items()]
        lists = {
            "request": self._job["request"],
            "error": [],
            "output": [e for e in files if e["type"] != "Bundle"],
            "deleted": [e for e in files if e["type"] == "Bundle"],
        }
        return 200, {}, {"transactionTime": "2026-12-01T02:00:00Z", "requiresAccessToken": True, **lists}


@contextmanager
def mock_ehr() -> Iterator[MockEhr]:
    """An EHR on loopback."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, headers, content = ehr.answer(self.command, self.path, self.headers, body)
            content = content if isinstance(content, bytes) else json.dumps(content).encode()
            self.send_response(status)
            usual = {"Content-Type": "application/fhir+json", "Content-Length": str(len(content))}
            for name, value in (usual | headers).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(content)

        do_POST = do_DELETE = do_HEAD = do_GET  # noqa: N815

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        ehr = MockEhr(f"http://127.0.0.1:{server.server_port}")
        thread = threading.Thread(target=server.serve_forever, daemon=True)
        thread.start()
        try:
            yield ehr
        finally:
            # On Linux, this wakes the server before its next poll. BSD refuses it for a listening socket.
            with suppress(OSError):
                server.socket.shutdown(socket.SHUT_RDWR)
            server.shutdown()
