"""What the routes of node and gateway share: errors, parsing of parameters and bodies, and responses.

The gateway imports this module, so it must not import ``services`` or any route. ``RecordUpload`` is here for the same
reason: the gateway writes it and ``record_ingest`` reads it.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Annotated, Any, Literal, override

import msgspec
import trio
from fastapi import Path, Query
from fastapi.exceptions import RequestValidationError
from msgspec import UNSET
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from caretrace.answers.problem import Problem
from caretrace.keys.did import DidError, parse_did
from caretrace.protocol.codec import DecodeError
from caretrace.protocol.ids import IdKind
from caretrace.protocol.refusals import REFUSALS
from node.formats.fhir.elements import operation_outcome
from node.hospital.records.store.record_identity import Pairing
from node.hospital.vault.errors import NoSecondPlaceError, VaultError, VaultFullError, VaultUnreachableError
from node.ledger.views.rendering import LIST_LENGTH_MAX, PAGE_LENGTH_MAX
from storage.database import DatabaseCorruptError, DatabaseError, DiskFailedError, DiskFullError

log = logging.getLogger("caretrace.http")

JSON_TYPE = "application/json"
MSGPACK = "application/msgpack"
OCTETS = "application/octet-stream"
MEDIA_TYPE = "application/problem+json"
FHIR_PATH = "/fhir"
FHIR_MEDIA_TYPE = "application/fhir+json"


# --- Errors -----------------------------------------------------------------------------------------------------------
# A route raises ``ProblemError``. The client gets problem details (RFC 9457) with a stable code.

RETRY_AFTER_S = 1
HISTORY_RETRY_AFTER_S = 10
_STATUS_CODES = {
    404: "http.no_such_path",
    405: "http.method_not_allowed",
    413: "http.body_too_large",
    415: "http.media_type",
    429: "http.busy",
    431: "http.headers_too_many",
}


class ProblemError(Exception):
    """A refused request.

    ``code`` is stable, and ``detail`` gives the reason without any secret. ``field`` names the wrong argument, ``hint``
    says what to try, and ``transaction`` (hex) is the one it is about. ``facts`` are additional JSON fields.
    """

    def __init__(
        self,
        status: int,
        code: str,
        detail: str,
        *,
        field: str = "",
        hint: str = "",
        transaction: str = "",
        retry_after_s: int | None = None,
        facts: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(detail)
        self.status = status
        self.code = code
        self.detail = detail
        self.retry_after_s = retry_after_s
        self.facts = dict(facts or {})
        self._field = field
        self.hint = hint
        self._transaction = transaction

    def response(self, path: str = "") -> Response:
        """Return the response for a path: under ``/fhir``, clients expect an OperationOutcome."""
        headers = {} if self.retry_after_s is None else {"retry-after": str(self.retry_after_s)}
        if f"{FHIR_PATH}/" in f"{path}/":
            message = "; ".join(filter(None, (self.detail, self.hint)))
            outcome = operation_outcome(self.status, self.code, message_for_code(self.code), message, self._field)
            return Response(msgspec.json.encode(outcome), self.status, headers, FHIR_MEDIA_TYPE)
        problem = Problem(
            type=f"urn:caretrace:problem:{self.code}",
            title=message_for_code(self.code),
            status=self.status,
            detail=self.detail,
            code=self.code,
            field=self._field or UNSET,
            hint=self.hint or UNSET,
            transaction=self._transaction or UNSET,
        )
        return Response(
            msgspec.json.encode(msgspec.to_builtins(problem) | self.facts), self.status, headers, MEDIA_TYPE
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer an ASGI request with this problem."""
        scope["problem"] = self.code  # For the security log.
        await self.response(scope["path"])(scope, receive, send)


def message_for_code(code: str) -> str:
    """Return the text for a code; the code itself if the table of refusals does not have it."""
    refusal = REFUSALS.get(code)
    return refusal.words if refusal else code


def hint_for_code(code: str) -> str:
    """Return the hint for a code; empty if there is none."""
    refusal = REFUSALS.get(code)
    return refusal.hint if refusal else ""


def not_found_error(what: str, code: str) -> ProblemError:
    """Return the 404 error for an object that this node does not know."""
    return ProblemError(404, code, f"the ledger of this node has no {what} with this id", hint=hint_for_code(code))


# --- Handlers that turn exceptions into responses ---------------------------------------------------------------------


async def handle_problem(request: Request, problem: Exception) -> Response:
    """Respond to an error that a route raised."""
    assert isinstance(problem, ProblemError)
    request.scope["problem"] = problem.code  # For the security log.
    return problem.response(request.url.path)


async def handle_http_error(request: Request, error: Exception) -> Response:
    """Respond to routing errors: an unknown path, or a wrong method."""
    assert isinstance(error, HTTPException)
    code = _STATUS_CODES.get(error.status_code, "http.refused")
    response = ProblemError(error.status_code, code, str(error.detail)).response(request.url.path)
    response.headers.update(error.headers or {})
    return response


async def handle_validation_error(request: Request, error: Exception) -> Response:
    """Respond to invalid arguments in the path or the query."""
    assert isinstance(error, RequestValidationError)
    first: dict[str, Any] = error.errors()[0]
    field = ".".join(str(part) for part in first["loc"][1:])
    return ProblemError(400, "request.invalid", str(first["msg"]), field=field).response(request.url.path)


async def handle_disk_error(
    request: Request, error: Exception, on_damage: Callable[[DatabaseCorruptError], None]
) -> Response:
    """Respond to a failure or damage of stored data: with its code, and what is damaged."""
    assert isinstance(error, DatabaseError | VaultError)
    log.error("%s %s: %s", request.method, request.url.path, error)
    if isinstance(error, DatabaseCorruptError):
        on_damage(error)
    status = 500
    hint = "ask the node to verify its ledger"
    if isinstance(error, NoSecondPlaceError):
        status = 507
        hint = "the node's operator types that command, and can also declare a replicated disk or a rehearsal there"
    elif isinstance(error, VaultFullError):
        status = 507
        hint = "free some space on the node's disk"
    elif isinstance(error, VaultUnreachableError):
        status = 503
        hint = "caretrace health shows when it is available again"
    elif isinstance(error, DiskFullError):
        hint = "free some space on the node's disk"
    elif isinstance(error, VaultError | DiskFailedError):
        hint = "run caretrace doctor on the node's machine, and see docs/operating/repair.md"
    return ProblemError(status, error.code, str(error), hint=hint).response(request.url.path)


async def handle_internal_error(request: Request, error: Exception) -> Response:
    """Respond to an internal error; only the log has the details."""
    log.error("%s %s failed", request.method, request.url.path, exc_info=error)
    problem = ProblemError(500, "node.failed", "internal error in the node; see its log")
    return problem.response(request.url.path)


# --- Parameters and bodies --------------------------------------------------------------------------------------------

TypedId = Annotated[str, Path(max_length=64, description="typed id")]
AccessId = Annotated[str, Path(max_length=64, description=f"access id, {IdKind.ACCESS.prefix}…")]
RecordId = Annotated[str, Path(max_length=64, description=f"record id, {IdKind.RECORD.prefix}…")]
PathDid = Annotated[str, Path(max_length=64, description="DID")]
QueryDid = Annotated[str, Query(max_length=64, description="DID")]
PatientDid = Annotated[str, Query(alias="patient", max_length=64, description="the patient's DID")]


def parse_hex_id(text: str, field: str) -> bytes:
    """Parse 32 bytes written in hexadecimal."""
    try:
        raw = bytes.fromhex(text)
    except ValueError:
        raw = b""
    if len(raw) != 32 or raw.hex() != text:
        raise ProblemError(400, "id.malformed", "this must have 64 hexadecimal digits in lower case", field=field)
    return raw


def parse_id_param(id_kind: IdKind, text: str, field: str) -> bytes:
    """Parse a complete typed identifier, such as ``r-…``."""
    try:
        return id_kind.parse(text)
    except DecodeError as error:
        raise ProblemError(400, error.code, str(error), field=field) from None


def parse_did_param(text: str, field: str) -> bytes:
    """Parse a DID from a request. If it is invalid, the 400 error names ``field``."""
    try:
        return parse_did(text)
    except DidError as error:
        raise ProblemError(400, error.code, str(error), field=field) from None


def decode_json[T](body: bytes, body_type: type[T]) -> T:
    """Decode JSON as the type ``body_type``.

    Raises:
        ProblemError: it does not match the type, or a required text has only spaces.
    """
    try:
        decoded = msgspec.json.decode(body, type=body_type)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProblemError(400, "request.invalid", str(error)) from None
    for name in getattr(decoded, "__struct_fields__", ()):
        if isinstance(text := getattr(decoded, name), str) and text.isspace() and _is_required(body_type, name):
            raise ProblemError(400, "request.invalid", f"{name} has only spaces", field=name)
    return decoded


def _is_required(struct: Any, name: str) -> bool:
    return any(each.name == name and each.required for each in msgspec.structs.fields(struct))


async def read_body[T](request: Request, body_type: type[T]) -> T:
    """Read a request's JSON object as the type ``body_type``; a missing body is an empty object."""
    return decode_json(await request.body() or b"{}", body_type)


# --- The body that the gateway writes and the node reads --------------------------------------------------------------
# It belongs to ``record_ingest``, but the gateway cannot import that without loading a node's components.

STATED_BYTES_MAX = 16 << 20
UPLOADS_MAX = 500

_Labels = Annotated[tuple[str, ...], msgspec.Meta(max_length=64)]


def patient_cache_stamp(did: str, patient_id: str, mrns: Iterable[str]) -> str:
    """Return a patient's DID with a digest of what a sender has cached: the Patient's id, and all MRNs."""
    return f"{did}/{sha256(msgspec.json.encode([patient_id, *sorted(mrns)])).hexdigest()}"


BY_CONTENT = "auto"
"""In the place of a category: the sender leaves the classification to the node."""


class RecordUpload(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """One record's content, and its sender's metadata. ``POST /v1/records`` explains them.

    Attributes:
        name: the name that later contents in the list use for it. The node replaces it by the record's id, and does not
            store it. ``source``, in contrast, may be an identifier that several records share.
        pairing: the result of ``POST /v1/record-pairings`` for it, if its file takes several requests.
        links: the records of earlier requests, by the names that its references use for them.
    """

    content: bytes
    category: Annotated[str, msgspec.Meta(max_length=256)]
    sensitivity: _Labels = ()
    date: str = ""
    source: Annotated[str, msgspec.Meta(max_length=4096)] = ""
    unless_named: bool = False
    guessed: _Labels = ()
    name: Annotated[str, msgspec.Meta(max_length=256)] = ""
    url: Annotated[str, msgspec.Meta(max_length=4096)] = ""
    put: Literal["", "id", "identifier"] = ""
    target: Annotated[str, msgspec.Meta(max_length=4096)] = ""
    record: Annotated[str, msgspec.Meta(max_length=64)] = ""
    new: bool = False
    if_version: Annotated[int, msgspec.Meta(ge=0)] = 0
    pairing: Pairing | None = None
    links: dict[str, str] = {}


RecordUploads = Annotated[list[RecordUpload], msgspec.Meta(min_length=1, max_length=UPLOADS_MAX)]


# --- Responses --------------------------------------------------------------------------------------------------------
# A route's return annotation describes its result in ``/openapi.json``: a struct of ``caretrace.answers``, a
# ``JsonResponse`` with one, or ``Annotated[Response, ResponseSpec(...)]``.


class JsonResponse[T](Response):
    """A JSON response, for a route that chooses its status or sets headers. Other routes return the struct itself."""

    media_type = JSON_TYPE


def json_response[T](value: T, status: int = 200) -> JsonResponse[T]:
    """Return a JSON response."""
    return JsonResponse(msgspec.json.encode(value), status)


@dataclass(frozen=True, eq=False)
class ResponseSpec:
    """Describes a response that a route writes itself.

    Attributes:
        form: the type or the JSON Schema of its body; None for bytes or text.
        item: the type of each line or message, if it is a stream.
        is_error: it is a form of errors, beside ``Problem``.
    """

    media_type: str
    description: str = ""
    form: Any = None
    item: Any = None
    is_error: bool = False


def fhir_response_spec(resource_type: str) -> ResponseSpec:
    """Describe a FHIR resource in outline. The standard defines its elements."""
    outline = {
        "type": "object",
        "required": ["resourceType"],
        "properties": {"resourceType": {"type": "string", "enum": [resource_type]}},
        "externalDocs": {"url": f"https://hl7.org/fhir/R4/{resource_type.lower()}.html"},
    }
    return ResponseSpec(FHIR_MEDIA_TYPE, f"A FHIR R4 {resource_type}.", outline)


FhirPatient = Annotated[dict[str, Any], msgspec.Meta(extra_json_schema=fhir_response_spec("Patient").form)]
Refusal = Annotated[Response, "a problem with headers of its own"]
"""In a return annotation: the route returns an error instead of raising it."""


def require_found[T](value: T | None, what: str, code: str) -> T:
    """Return ``value``, or refuse with 404 if there is none."""
    if value is None:
        raise not_found_error(what, code)
    return value


# --- Pages ------------------------------------------------------------------------------------------------------------
# Lists in pages, the newest entry first: ``next`` of one page is ``before`` of the following one.

Before = Annotated[str, Query(max_length=64, description="`next` from the previous page")]
Limit = Annotated[int, Query(ge=1, le=LIST_LENGTH_MAX, description="how many at most")]
BeforeNumber = Annotated[int, Query(ge=1, le=1 << 63, description="`next` from the previous page")]
ShortLimit = Annotated[int, Query(ge=1, le=PAGE_LENGTH_MAX, description="how many at most")]


def next_page_cursor[T](found: Sequence[T], limit: int, cursor_of: Callable[[T], str]) -> str | None:
    """Return ``next`` of a page. ``found`` has one entry more than ``limit`` if there is another page."""
    return cursor_of(found[limit - 1]) if len(found) > limit else None


# --- Streamed responses -----------------------------------------------------------------------------------------------

Write = Callable[[bytes], Awaitable[None]]


class TruncatedResponseError(Exception):
    """The rest of a response is unavailable. The connection is closed, so that the client notices the truncation."""


class StreamedResponse(Response):
    """A response whose body is written by a coroutine, which is cancelled when the client leaves."""

    def __init__(
        self,
        produce: Callable[[Write], Awaitable[None]],
        media_type: str,
        headers: Mapping[str, str] | None = None,
        status: int = 200,
    ) -> None:
        """Let ``produce`` write the body; it may raise ``TruncatedResponseError``."""
        super().__init__(None, status, headers, media_type)
        self._produce = produce
        # Only if the length is known in advance.
        self.raw_headers = [pair for pair in self.raw_headers if pair != (b"content-length", b"0")]

    @override
    async def __call__(self, _: Scope, receive: Receive, send: Send) -> None:
        """Answer an ASGI request."""

        async def write(data: bytes) -> None:
            if data:
                await send({"type": "http.response.body", "body": data, "more_body": True})

        await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
        is_whole = False

        async def produce() -> None:
            nonlocal is_whole
            with suppress(TruncatedResponseError):
                await self._produce(write)
                is_whole = True

        await run_until_disconnect(receive, produce)
        if is_whole:
            await send({"type": "http.response.body", "body": b""})


async def run_until_disconnect(receive: Receive, work: Callable[[], Awaitable[object]]) -> None:
    """Do some work for a client, and stop when the client leaves."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_cancel_when_gone, receive, nursery.cancel_scope)
        await work()
        nursery.cancel_scope.cancel()


async def _cancel_when_gone(receive: Receive, scope: trio.CancelScope) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()
