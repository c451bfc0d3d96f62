"""What all routes share: reading parameters and bodies, and writing answers, whole, in pages or in pieces."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Annotated, Any, TypeVar

import msgspec
import trio
from fastapi import Path, Query, Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from node.api.problems import ProblemError, not_found
from node.api.services import Services
from node.custody.encryption import Words, find_words
from node.keys.did import DidError, parse_did
from node.views.rendering import LIST_LENGTH_MAX, PAGE_LENGTH_MAX
from storage.schema.codec import DecodeError
from storage.schema.things import Thing
from storage.schema.transaction import decode_transaction

T = TypeVar("T")

MSGPACK = "application/msgpack"
OCTETS = "application/octet-stream"


# --- Parameters and bodies --------------------------------------------------------------------------------------------

TypedId = Annotated[str, Path(max_length=64, description="typed id")]
AccessId = Annotated[str, Path(max_length=64, description=f"access id, {Thing.ACCESS.prefix}…")]
RecordId = Annotated[str, Path(max_length=64, description=f"record id, {Thing.RECORD.prefix}…")]
PathDid = Annotated[str, Path(max_length=64, description="DID")]
QueryDid = Annotated[str, Query(max_length=64, description="DID")]
PatientDid = Annotated[str, Query(alias="patient", max_length=64, description="the patient's DID")]
ShortText = Annotated[str, msgspec.Meta(max_length=512)]


def hex_id(text: str, field: str) -> bytes:
    """Read 32 bytes written in hexadecimal."""
    try:
        raw = bytes.fromhex(text)
    except ValueError:
        raw = b""
    if len(raw) != 32 or raw.hex() != text:
        raise ProblemError(400, "id.malformed", "this must have 64 hexadecimal digits in lower case", field=field)
    return raw


def typed(thing: Thing, text: str, field: str) -> bytes:
    """Read a whole typed identifier, such as ``r-…``."""
    try:
        return thing.parse(text)
    except DecodeError as error:
        raise ProblemError(400, error.code, str(error), field=field) from None


def person(text: str, field: str) -> bytes:
    """Read a DID."""
    try:
        return parse_did(text)
    except DidError as error:
        raise ProblemError(400, error.code, str(error), field=field) from None


def decode_json(body: bytes, form: type[T]) -> T:
    """Read JSON of a given form.

    Raises:
        ProblemError: it has another form.
    """
    try:
        return msgspec.json.decode(body, type=form)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProblemError(400, "request.invalid", str(error)) from None


async def read_body(request: Request, form: type[T]) -> T:
    """Read a request's JSON object of a given form; a missing body is an empty object."""
    return decode_json(await request.body() or b"{}", form)


def body_of(media_type: str) -> dict[str, Any]:
    """Return the OpenAPI description of a body that is read as bytes."""
    content = {media_type: {"schema": {"type": "string", "format": "binary"}}}
    return {"requestBody": {"required": True, "content": content}}


# --- Answers ----------------------------------------------------------------------------------------------------------


def reply(value: Any, status: int = 200) -> Response:
    """Answer with JSON."""
    return Response(msgspec.json.encode(value), status, media_type="application/json")


def found(shown: dict[str, Any] | None, what: str, code: str) -> Response:
    """Answer with this content, or with 404 if there is none."""
    if shown is None:
        raise not_found(what, code)
    return reply(shown)


# --- Pages ------------------------------------------------------------------------------------------------------------
# Lists in pages, the newest entry first: ``next`` of one page is ``before`` of the following one.

Before = Annotated[str, Query(max_length=64, description="the value next of the previous page")]
Limit = Annotated[int, Query(ge=1, le=LIST_LENGTH_MAX, description="how many at most")]
BeforeNumber = Annotated[int, Query(ge=1, le=1 << 63, description="the next of the page before")]
ShortLimit = Annotated[int, Query(ge=1, le=PAGE_LENGTH_MAX, description="how many at most")]


def page(name: str, found: list[dict[str, Any]], limit: int, cursor: str) -> dict[str, Any]:
    """Return the answer for one page, with its entries under ``name``.

    ``found`` has one entry more than ``limit`` if there is another page. ``cursor`` is the field that identifies an
    entry.
    """
    return {name: found[:limit], "next": found[limit - 1][cursor] if len(found) > limit else None}


# --- Long answers -----------------------------------------------------------------------------------------------------

Write = Callable[[bytes], Awaitable[None]]


class CutShortError(Exception):
    """The rest of an answer is not available. The connection is closed, so that nobody takes the beginning for all."""


class StreamedResponse(Response):
    """A response whose body is written by a coroutine, which is cancelled when the client leaves."""

    def __init__(
        self,
        produce: Callable[[Write], Awaitable[None]],
        media_type: str,
        headers: Mapping[str, str] | None = None,
        status: int = 200,
    ) -> None:
        """Let ``produce`` write the body; it may raise ``CutShortError``."""
        super().__init__(None, status, headers, media_type)
        self._produce = produce
        # Only if the length is known in advance.
        self.raw_headers = [pair for pair in self.raw_headers if pair != (b"content-length", b"0")]

    async def __call__(self, _: Scope, receive: Receive, send: Send) -> None:
        """Answer an ASGI request."""

        async def write(data: bytes) -> None:
            if data:
                await send({"type": "http.response.body", "body": data, "more_body": True})

        await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
        is_whole = False

        async def produce() -> None:
            nonlocal is_whole
            with suppress(CutShortError):
                await self._produce(write)
                is_whole = True

        await while_listening(receive, produce)
        if is_whole:
            await send({"type": "http.response.body", "body": b""})


async def while_listening(receive: Receive, work: Callable[[], Awaitable[object]]) -> None:
    """Do some work for a client, and stop when the client leaves."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_cancel_when_gone, receive, nursery.cancel_scope)
        await work()
        nursery.cancel_scope.cancel()


async def _cancel_when_gone(receive: Receive, scope: trio.CancelScope) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()


# --- What only the blocks have ----------------------------------------------------------------------------------------


async def made_by(services: Services, thing: bytes, height: int) -> str | None:
    """Return the transaction that created something at a height, or None if no connected member has its block."""
    ledger = services.ledger
    if height < ledger.history_from:
        tx_id = await services.past.creator(thing, height)
    else:
        tx_id = ledger.outcome(*next(ledger.trail(thing, from_height=height, limit=1))).id
    return None if tx_id is None else tx_id.hex()


def words_in(
    services: Services, transaction: bytes, height: int, *, patient: bytes, practitioner: bytes
) -> dict[str, int | str | None]:
    """Return for how many members the words of a transaction were sealed, and the words if this node's is one of them.

    The words say why a practitioner opens an emergency, or asks for a consent. Both fields are None if the block was
    pruned: the ledger's state does not contain them.
    """
    ledger, custodian = services.ledger, services.custodian
    if height < ledger.history_from:
        return {"words_sealed": None, "words": None}
    place = ledger.locate(transaction)
    assert place is not None, "whatever stands in state came by a transaction"
    sealed = decode_transaction(ledger.block(height).envelopes[place[1]]).arguments.words
    about = Words(custodian.chain_id, patient, practitioner)
    return {"words_sealed": len(sealed), "words": find_words(custodian.encryption_secrets, sealed, about)}
