"""Takes patients' requests and shows them their messages, at this node or through another member's.

The member in between is not trusted. People sign what they send, and all text is encrypted to its reader.
"""

import logging
from collections.abc import Sequence
from typing import Annotated

import msgspec
from msgspec.structs import replace

from caretrace.keys.encryption import SealError, open_message, seal_message
from caretrace.keys.request_text import request_preimage
from caretrace.protocol.codec import Bytes16, Bytes32, Bytes64, Form, MemberName, Uint, Value
from caretrace.protocol.signatures import SignatureError, verify_signature
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod, optional_codec
from node.hospital.messages.store import MessageStore, PrivateMessageDetails, StoredMessage
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import PEOPLE, RECORDS, is_member_or_successor

log = logging.getLogger("caretrace.custody")

REQUEST_KINDS = ("complaint", "correction", "erasure")
WITHDRAWAL = "withdrawal"
SIGNED_FOR_S = 2 * 3600
SEALED_BYTES_MAX = 32 * 1024
OPEN_MAX = 100
REQUESTS_MAX = 500
"""How many requests of one author about one patient may be open, and how many the hospital keeps."""
PATIENTS_MAX = 64
SHOWN_MAX = 200
UNAVAILABLE = "message.unavailable"
_PADDED_BYTES = 256

_Word = Annotated[str, msgspec.Meta(max_length=32)]
_Record = Annotated[bytes, msgspec.Meta(max_length=32)]


class SignedPatientRequest(Value, frozen=True, kw_only=True):
    """A request to a ``hospital``, or the withdrawal of the one with this ``id``. ``sealed`` has its details."""

    hospital: MemberName
    patient: Bytes32
    author: Bytes32
    id: Bytes16
    kind: _Word
    record: _Record
    sealed: Annotated[bytes, msgspec.Meta(max_length=SEALED_BYTES_MAX)]
    until_s: Uint
    signature: Bytes64
    height: Uint

    def preimage(self, chain_id: bytes) -> bytes:
        """Return what the author signs."""
        about = (chain_id, self.hospital, self.patient, self.id)
        return request_preimage(*about, kind=self.kind, record=self.record, sealed=self.sealed, until_s=self.until_s)


class MessageQuery(Value, frozen=True):
    """Asks for a reader's messages about some patients, after marking those in ``seen``.

    The reader has signed that the asking member may do so until ``until_s``.
    """

    reader: Bytes32
    until_s: Uint
    signature: Bytes64
    patients: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=PATIENTS_MAX)]
    seen: Annotated[tuple[Bytes16, ...], msgspec.Meta(max_length=SHOWN_MAX)]
    height: Uint


_Ms = Annotated[int, msgspec.Meta(ge=0, le=1 << 45)]


class EncryptedMessage(Value, frozen=True, kw_only=True):
    """A message for one reader. ``ended_ms`` is 0 unless it is a request with an outcome."""

    patient: Bytes32
    id: Bytes16
    kind: _Word
    time_ms: _Ms
    author: Bytes32 | None
    record: Bytes32 | None
    outcome: _Word
    ended_ms: _Ms
    is_erased: bool
    is_new: bool
    sealed: Annotated[bytes, msgspec.Meta(max_length=2 * SEALED_BYTES_MAX)]


class MessagePage(Value, frozen=True):
    """A reader's messages: the new and the open ones, then the newest. ``more`` counts those that are left out."""

    messages: Annotated[tuple[EncryptedMessage, ...], msgspec.Meta(max_length=SHOWN_MAX)]
    more: Uint


REQUEST_SERVICE: PeerRpcMethod[SignedPatientRequest, str] = PeerRpcMethod(
    "custody.request",
    Form(SignedPatientRequest, 2 * SEALED_BYTES_MAX),
    Form(str, 128),
    10.0,
    lambda _: "message.invalid",
)
"""The response is the code of a refusal; empty if the request is stored."""
MESSAGES_SERVICE: PeerRpcMethod[MessageQuery, MessagePage | None] = PeerRpcMethod(
    "custody.messages", Form(MessageQuery, 16 * 1024), optional_codec(Form(MessagePage, 4 << 20)), 8.0
)


class RequestRefusedError(Exception):
    """A hospital rejects a patient's request. The argument is the error code."""


class PatientMessageExchange:
    """Both ends of the exchange: the node that a person uses, and the hospital that has the messages."""

    def __init__(self, context: MemberContext, store: MessageStore) -> None:
        self._context = context
        self._store = store

    async def send(self, member: str, request: SignedPatientRequest) -> str:
        """Give a request to a member. Return the code of its refusal; empty if it has stored the request."""
        if member == self._context.member:
            return await self._take(request)
        code = await REQUEST_SERVICE.try_request(self._context.peers, member, request)
        return UNAVAILABLE if code is None else code

    async def fetch(self, member: str, query: MessageQuery) -> MessagePage | None:
        """Return a reader's messages at a member; None if it does not answer."""
        if member == self._context.member:
            return await self._page(member, query)
        return await MESSAGES_SERVICE.try_request(self._context.peers, member, query)

    def has_pass(self, member: str, query: MessageQuery) -> bool:
        """Tell whether the reader has let this member ask for their messages now."""
        # node/web/js/messages.js signs the same text.
        said = f"CARETRACE/message-pass/1 {self._context.custodian.chain_id.hex()} {member} {query.until_s}"
        return self._has_signed(query.reader, said.encode(), query.signature, query.until_s)

    def _has_signed(self, did: bytes, preimage: bytes, signature: bytes, until_s: int) -> bool:
        person = PEOPLE.get(self._context.state, did)
        now_s = self._context.wall_ms() // 1000
        if person is None or not now_s <= until_s <= now_s + SIGNED_FOR_S:
            return False
        try:
            verify_signature(person.signing_key, preimage, signature)
        except SignatureError:
            return False
        return True

    # --- Requests -----------------------------------------------------------------------------------------------------

    @REQUEST_SERVICE.handler
    async def on_request(self, _peer: str, request: SignedPatientRequest) -> str:
        """Store a request that came through another member's node."""
        return await self._take(request) if await self._context.catch_up(request.height) else UNAVAILABLE

    async def _take(self, request: SignedPatientRequest) -> str:
        try:
            self._check(request)
            if request.kind == WITHDRAWAL:
                await self._store.change(request.patient, lambda old: self._withdrawn(request, old), erases=True)
            else:
                message = self._opened(request)
                await self._store.change(request.patient, lambda old: _with_request(message, old))
        except RequestRefusedError as refusal:
            return str(refusal)
        except VaultError as error:
            log.error("a patient's request cannot be stored: %s", error)
            return UNAVAILABLE
        return ""

    def _check(self, request: SignedPatientRequest) -> None:
        context = self._context
        if request.kind not in (*REQUEST_KINDS, WITHDRAWAL) or len(request.record) not in (0, 32):
            raise RequestRefusedError("message.invalid")
        # Attack: the member in between invents a request, changes one, or gives it to another hospital.
        preimage = request.preimage(context.custodian.chain_id)
        is_signed = self._has_signed(request.author, preimage, request.signature, request.until_s)
        if not (is_signed and is_member_or_successor(context.member, request.hospital, context.state)):
            raise RequestRefusedError("message.invalid")
        record = RECORDS.get(context.state, request.record) if request.record else None
        is_of_patient = record.patient == request.patient if record else not request.record
        if request.author not in self._store.readers(request.patient) or not is_of_patient:
            raise RequestRefusedError("message.not_yours")

    def _opened(self, request: SignedPatientRequest) -> StoredMessage:
        custodian = self._context.custodian
        subject = custodian.chain_id + request.patient + request.author + request.id
        try:
            content = open_message(custodian.encryption_secrets, request.sealed, subject)
            details = msgspec.json.decode(content, type=PrivateMessageDetails)
        except SealError, msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise RequestRefusedError("message.invalid") from None
        if request.kind != "erasure" and not details.words.strip():
            raise RequestRefusedError("message.invalid")
        return StoredMessage(
            id=request.id,
            kind=request.kind,
            time_ms=self._context.wall_ms(),
            details=replace(details, answer=""),
            author=request.author,
            record=request.record,
        )

    def _withdrawn(self, request: SignedPatientRequest, messages: list[StoredMessage]) -> list[StoredMessage]:
        """Erase the details of a request, and end it if it is open. Its id stays, so that it cannot be sent again."""
        found = next((each for each in messages if each.id == request.id and each.author), None)
        if found is None or request.author not in (found.author, request.patient):
            raise RequestRefusedError("message.not_found")
        erased = replace(found, details=PrivateMessageDetails(), is_erased=True)
        if found.is_open:
            erased = replace(erased, outcome="withdrawn", ended_ms=self._context.wall_ms())
        return [erased if each is found else each for each in messages]

    # --- Showing ------------------------------------------------------------------------------------------------------

    @MESSAGES_SERVICE.handler
    async def on_query(self, peer: str, query: MessageQuery) -> MessagePage | None:
        """Answer a member that has the reader's pass."""
        return await self._page(peer, query) if await self._context.catch_up(query.height) else None

    async def _page(self, peer: str, query: MessageQuery) -> MessagePage | None:
        if not self.has_pass(peer, query):
            return None
        reader = query.reader
        found = list[tuple[bytes, StoredMessage]]()
        try:
            for patient in query.patients:
                shown = await self._store.shown_to(reader, patient)
                if seen := [each.id for each in shown if each.id in query.seen]:
                    await self._store.mark_seen(patient, reader, seen)
                    shown = await self._store.shown_to(reader, patient)
                found += [(patient, each) for each in shown]
        except VaultError as error:
            log.error("a patient's messages cannot be read: %s", error)
            return None
        found.sort(key=lambda each: (each[1].news_ms(reader), each[1].is_open, each[1].time_ms), reverse=True)
        return MessagePage(tuple(self._sealed(reader, *each) for each in found[:SHOWN_MAX]), len(found[SHOWN_MAX:]))

    def _sealed(self, reader: bytes, patient: bytes, message: StoredMessage) -> EncryptedMessage:
        person = PEOPLE.get(self._context.state, reader)
        content = msgspec.json.encode(message.details)
        assert person is not None, "the reader has signed the pass"
        subject = self._context.custodian.chain_id + patient + reader + message.id
        return EncryptedMessage(
            patient=patient,
            id=message.id,
            kind=message.kind,
            time_ms=message.time_ms,
            author=message.author or None,
            record=message.record or None,
            outcome=message.outcome,
            ended_ms=message.ended_ms,
            is_erased=message.is_erased,
            is_new=bool(message.news_ms(reader)),
            sealed=seal_message(person.sealing_key, content + b" " * (-len(content) % _PADDED_BYTES), subject),
        )


def _with_request(request: StoredMessage, messages: Sequence[StoredMessage]) -> list[StoredMessage]:
    """Add a request. One that is sent again changes nothing."""
    if any(each.id == request.id for each in messages):
        return [*messages]
    own = [each for each in messages if each.author == request.author]
    if len(own) >= REQUESTS_MAX or sum(each.is_open for each in own) >= OPEN_MAX:
        raise RequestRefusedError("message.too_many")
    return [*messages, request]
