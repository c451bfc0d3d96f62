"""Identifies people who call over the network: they sign each request with their current key on the ledger.

The signature (RFC 9421) covers the method, the whole address, and the digest of the body (RFC 9530). So there are no
passwords, tokens or sessions that somebody could steal. When a key is replaced on the ledger, this node accepts only
the new one.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from http_message_signatures import (
    HTTPMessageSignaturesException,
    HTTPMessageVerifier,
    HTTPSignatureKeyResolver,
    VerifyResult,
    algorithms,
)
from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from node.api.problems import RETRY_AFTER_S, ProblemError, hint_of
from node.contracts.entries import Patient, Practitioner
from node.contracts.signers import load_speaker, validity
from node.keys.did import parse_did
from storage.schema.declaring import StateReader

AGE_S_MAX = 60
CLOCK_SKEW_S_MAX = 30
REQUESTS_EACH_MAX = 8
FIELDS_LENGTH_MAX = 1024
_REMEMBERED_MS = (AGE_S_MAX + 2 * CLOCK_SKEW_S_MAX) * 1000
_FIELDS = ("signature-input", "signature")
_COVERED = ("@method", "@target-uri")
_HOW = "docs/http.md says how a request is signed"


class Places:
    """Limits how many requests of one person are answered at once."""

    def __init__(self) -> None:
        """Start without requests."""
        self._busy: Counter[bytes] = Counter()

    @contextmanager
    def one_more(self, did: bytes) -> Iterator[None]:
        """Count one more request of a person while it is being answered.

        Attack: a person sends many requests that wait for a transaction that never comes, and so blocks everybody else.

        Raises:
            ProblemError: too many requests of this person are being answered.
        """
        if self._busy[did] >= REQUESTS_EACH_MAX:
            detail = f"{REQUESTS_EACH_MAX} requests of yours are being answered already"
            raise ProblemError(429, "http.busy", detail, retry_after_s=RETRY_AFTER_S)
        self._busy[did] += 1
        try:
            yield
        finally:
            self._busy[did] -= 1
            if not self._busy[did]:
                del self._busy[did]


@dataclass(frozen=True, slots=True)
class Caller:
    """The person who has signed a request. A practitioner without a valid enrolment cannot be a caller."""

    did: bytes
    person: Patient | Practitioner


class _Keys(HTTPSignatureKeyResolver):
    def resolve_public_key(self, key_id: str) -> Ed25519PublicKey:
        return Ed25519PublicKey.from_public_bytes(parse_did(key_id))


class _Verifier(HTTPMessageVerifier):
    max_clock_skew = timedelta(seconds=CLOCK_SKEW_S_MAX)


@dataclass(frozen=True, slots=True)
class _Asked:
    """A request in the form that the signature library reads."""

    method: str
    url: str
    headers: Headers


class Signed:
    """ASGI middleware that rejects requests without a valid signature, except for the ``free`` paths."""

    def __init__(
        self,
        app: ASGIApp,
        *,
        urls: Sequence[str],
        free: Sequence[str],
        state: Callable[[], StateReader],
        wall_ms: Callable[[], int],
        since_s: int,
    ) -> None:
        """Accept requests that were signed for one of ``urls``, the addresses that people use.

        The header ``Host`` chooses among them. If a proxy has changed it, the first one applies.

        Attack: a server that receives a signed request forwards it to this node, and reads in the person's name.
        ``since_s`` is the start time of the node. It rejects requests that were signed earlier, because it cannot know
        whether they are repeated.
        """
        self._app = app
        self._url = urls[0].rstrip("/")
        self._other_urls = {url.partition("://")[2]: url for url in urls[1:]}
        self._free = frozenset(free)
        self._state = state
        self._wall_ms = wall_ms
        self._since_s = since_s
        self._verifier = _Verifier(signature_algorithm=algorithms.ED25519, key_resolver=_Keys())
        self._seen: dict[tuple[str, str], int] = {}
        self._places = Places()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Identify the person who signed a request, and pass it on with its ``caller`` and its complete body."""
        if scope["type"] != "http" or scope["path"] in self._free:
            await self._app(scope, receive, send)
            return
        try:
            # Verify the signature before reading the body.
            asked, result = self._verified(scope)
            scope["caller"] = caller = self._caller(str(result.parameters["keyid"]))
            # Attack: somebody fills the memory with nonces, signed with keys that they create for this purpose.
            self._require_new(result)
            with self._places.one_more(caller.did):
                scope["body"] = body = await whole(receive)
                self._check_body(asked, result, body)
                await self._app(scope, Repeated(body, receive), send)
        except ProblemError as problem:
            await _answer(problem, scope, receive, send)

    def _verified(self, scope: Scope) -> tuple[_Asked, VerifyResult]:
        query = scope["query_string"].decode("latin-1")
        target = scope["raw_path"].decode("latin-1") + (f"?{query}" if query else "")
        headers = Headers(scope=scope)
        asked = _Asked(scope["method"], self._other_urls.get(headers.get("host", ""), self._url) + target, headers)
        if "signature" not in asked.headers:
            raise ProblemError(401, "signature.missing", "requests over the network must be signed", hint=_HOW)
        # Attack: unsigned requests with header fields of 16 KiB. Parsing each takes 40 ms, and delays consensus, which
        # runs in the same loop.
        if sum(len(value) for name, value in asked.headers.items() if name in _FIELDS) > FIELDS_LENGTH_MAX:
            detail = f"{' and '.join(_FIELDS)} have more than {FIELDS_LENGTH_MAX} bytes"
            raise ProblemError(401, "signature.invalid", detail, hint=_HOW)
        try:
            (result,) = self._verifier.verify(asked, max_age=timedelta(seconds=AGE_S_MAX), require_components=_COVERED)
        except HTTPMessageSignaturesException as error:
            raise self._invalid(error) from None
        return asked, result

    def _require_new(self, result: VerifyResult) -> None:
        if not result.nonce:
            raise ProblemError(401, "signature.invalid", "the request has no nonce", hint=_HOW)
        if int(result.parameters["created"]) < self._since_s:
            detail = "it was signed before this node began, by the clocks of both"
            raise ProblemError(401, "signature.invalid", detail, hint="sign it again")
        now_ms, name = self._wall_ms(), (str(result.parameters["keyid"]), result.nonce)
        while self._seen and next(iter(self._seen.values())) < now_ms - _REMEMBERED_MS:
            del self._seen[next(iter(self._seen))]
        if name in self._seen:
            raise ProblemError(401, "signature.repeated", "this request was already sent")
        self._seen[name] = now_ms

    def _check_body(self, asked: _Asked, result: VerifyResult, body: bytes) -> None:
        try:
            self._verifier.verify_body(asked, [result], body)
        except HTTPMessageSignaturesException as error:
            raise self._invalid(error) from None

    def _invalid(self, error: Exception) -> ProblemError:
        detail = f"{str(error)[:200] or 'it does not verify'}; here this node is called {self._url}"
        return ProblemError(401, "signature.invalid", detail, hint=_HOW)

    def _caller(self, key_id: str) -> Caller:
        key, state = parse_did(key_id), self._state()
        spoken = load_speaker(state, key)
        if spoken is None or spoken[1].signing_key != key:
            detail = "nobody is registered under this key" if spoken is None else "this key has been replaced"
            raise ProblemError(401, "signature.unknown_key", detail)
        did, person = spoken
        if isinstance(person, Practitioner) and (code := validity(person, self._wall_ms() // 1000, state)):
            raise ProblemError(403, code, "the enrolment does not hold at this time", hint=hint_of(code))
        return Caller(did, person)


async def _answer(problem: ProblemError, scope: Scope, receive: Receive, send: Send) -> None:
    response = problem.response(scope["path"])
    if problem.status == 401:
        response.headers["www-authenticate"] = "Signature"
    await response(scope, receive, send)


async def whole(receive: Receive) -> bytes:
    """Read a request's whole body. ``Limits`` has limited its size."""
    pieces, has_more = [], True
    while has_more:
        message: Any = await receive()
        pieces.append(message.get("body", b""))
        has_more = message.get("more_body", False)
    return b"".join(pieces)


class Repeated:
    """Replays a body that was already read, followed by any later messages."""

    def __init__(self, body: bytes, receive: Receive) -> None:
        """Replay ``body``, then continue with ``receive``."""
        self._body: bytes | None = body
        self._receive = receive

    async def __call__(self) -> Message:
        """Return the next message."""
        if self._body is None:
            return await self._receive()
        body, self._body = self._body, None
        return {"type": "http.request", "body": body, "more_body": False}
