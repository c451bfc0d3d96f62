"""All errors over HTTP: problem details (RFC 9457) with a stable code."""

import logging
from collections.abc import Callable, Mapping
from typing import Any

import msgspec
from fastapi.exceptions import RequestValidationError
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from node.custody.vault import VaultError, VaultFullError, VaultUnreachableError
from node.fhir.elements import operation_outcome
from storage.database import DatabaseCorruptError, DatabaseError, HistoryError
from storage.schema.refusals import REFUSALS

MEDIA_TYPE = "application/problem+json"
FHIR_PATH = "/fhir"
FHIR_MEDIA_TYPE = "application/fhir+json"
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

log = logging.getLogger("caretrace.http")


class ProblemError(Exception):
    """A refused request.

    ``code`` is stable, and ``detail`` gives the reason without any secret. ``field`` names the wrong argument, ``hint``
    says what to try, and ``transaction`` (hex) is the one it is about. ``facts`` are more members for programs.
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
        """Refuse with an HTTP status."""
        super().__init__(detail)
        self.status = status
        self.code = code
        self.detail = detail
        self.retry_after_s = retry_after_s
        self.facts = dict(facts or {})
        self._extra = {"field": field, "hint": hint, "transaction": transaction}

    def response(self, path: str = "") -> Response:
        """Return the response for a path: under ``/fhir``, clients expect an OperationOutcome."""
        headers = {} if self.retry_after_s is None else {"retry-after": str(self.retry_after_s)}
        if f"{FHIR_PATH}/" in f"{path}/":
            said = "; ".join(filter(None, (self.detail, self._extra["hint"])))
            outcome = operation_outcome(self.status, self.code, words_of(self.code), said, self._extra["field"])
            return Response(msgspec.json.encode(outcome), self.status, headers, FHIR_MEDIA_TYPE)
        body = {
            "type": f"urn:caretrace:problem:{self.code}",
            "title": words_of(self.code),
            "status": self.status,
            "detail": self.detail,
            "code": self.code,
            **{name: value for name, value in self._extra.items() if value},
            **self.facts,
        }
        return Response(msgspec.json.encode(body), self.status, headers, MEDIA_TYPE)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer an ASGI request with this problem."""
        await self.response(scope["path"])(scope, receive, send)


def words_of(code: str) -> str:
    """Return the text for a code; the code itself if the table of refusals does not have it."""
    refusal = REFUSALS.get(code)
    return refusal.words if refusal else code


def hint_of(code: str) -> str:
    """Return the hint for a code; empty if there is none."""
    refusal = REFUSALS.get(code)
    return refusal.hint if refusal else ""


def not_found(what: str, code: str) -> ProblemError:
    """Return the refusal for a thing that this node does not know."""
    return ProblemError(404, code, f"the ledger of this node has no {what} with this id", hint=hint_of(code))


async def answer_problem(request: Request, problem: Exception) -> Response:
    """Answer an error that a route raised."""
    assert isinstance(problem, ProblemError)
    return problem.response(request.url.path)


async def answer_http_error(request: Request, error: Exception) -> Response:
    """Answer routing errors: an unknown path, or a wrong method."""
    assert isinstance(error, HTTPException)
    code = _STATUS_CODES.get(error.status_code, "http.refused")
    response = ProblemError(error.status_code, code, str(error.detail)).response(request.url.path)
    response.headers.update(error.headers or {})
    return response


async def answer_invalid(request: Request, error: Exception) -> Response:
    """Answer invalid arguments in the path or the query."""
    assert isinstance(error, RequestValidationError)
    first: dict[str, Any] = error.errors()[0]
    field = ".".join(str(part) for part in first["loc"][1:])
    return ProblemError(400, "request.invalid", str(first["msg"]), field=field).response(request.url.path)


async def answer_history_missing(request: Request, error: Exception) -> Response:
    """Answer that the data may be in blocks that are not stored here, and name the lowest stored one."""
    assert isinstance(error, HistoryError)
    problem = ProblemError(503, error.code, str(error), retry_after_s=HISTORY_RETRY_AFTER_S)
    return problem.response(request.url.path)


async def answer_disk_error(
    request: Request, error: Exception, on_damage: Callable[[DatabaseCorruptError], None]
) -> Response:
    """Answer a failure or damage of stored data: with its code, and what is damaged."""
    assert isinstance(error, DatabaseError | VaultError)
    log.error("%s %s: %s", request.method, request.url.path, error)
    if isinstance(error, DatabaseCorruptError):
        on_damage(error)
    status, hint = 500, "ask the node to verify its ledger"
    if isinstance(error, VaultFullError):
        status, hint = 507, "free some space on the node's disk"
    elif isinstance(error, VaultUnreachableError):
        status, hint = 503, "caretrace health shows when it is available again"
    return ProblemError(status, error.code, str(error), hint=hint).response(request.url.path)


async def answer_bug(request: Request, error: Exception) -> Response:
    """Answer an internal error; only the log has the details."""
    log.error("%s %s failed", request.method, request.url.path, exc_info=error)
    problem = ProblemError(500, "node.failed", "internal error in the node; see its log")
    return problem.response(request.url.path)
