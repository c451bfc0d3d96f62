"""Acts in the member's name: holds its keys, signs its calls, and waits until the ledger has committed them."""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Protocol

import msgspec
import trio
from nacl.utils import random

from node.contracts.entries import acts_for
from node.contracts.signers import load_speaker
from node.custody.threads import in_thread
from node.execution.includable import Rejection, Submit
from node.keys.private_file import sync_folder, write_private
from storage.ledger import Ledger
from storage.schema.access import READS_MAX
from storage.schema.block import Outcome
from storage.schema.codec import UINT_MAX, Bytes32, DecodeError, Form, Uint, Value, encode
from storage.schema.declaring import DECLARED, StateReader
from storage.schema.refusals import REFUSALS, explain
from storage.schema.signatures import public_key_of
from storage.schema.transaction import (
    LASTING_S,
    Transaction,
    decode_transaction,
    encode_body,
    encode_envelope,
    is_lasting,
    sign_body,
)

# --- JOIN custodian ---------------------------------------------------------------------------------------------------

log = logging.getLogger("caretrace.custody")


# --- The member's keys ------------------------------------------------------------------------------------------------


NONCE_BYTES = 16


@dataclass(frozen=True, slots=True)
class Custodian:
    """A member's name, its network, and its service and encryption keys (32 bytes each).

    ``encryption_secrets`` has the secret of ``encryption_key`` first. The secrets of replaced keys follow, because data
    that was sealed to them is not sealed again.
    """

    member: str
    chain_id: bytes
    service_key: bytes
    encryption_key: bytes
    service_seed: bytes = field(repr=False)
    encryption_secrets: tuple[bytes, ...] = field(repr=False)

    def sign(self, not_after_s: int, method: str, arguments: Value) -> tuple[bytes, bytes]:
        """Create a call that the service key signs and this member pays for. Return its body and its envelope."""
        nonce = random(NONCE_BYTES)
        body = encode_body(self.chain_id, nonce, not_after_s, self.member, (self.service_key,), method, arguments)
        return body, encode_envelope(body, (sign_body(body, self.service_seed),))


# --- Waiting for a call -----------------------------------------------------------------------------------------------


COMMIT_TIMEOUT_S = 60.0


class CommitFeed(Protocol):
    """Notifies tasks that wait for commits."""

    async def wait_for(self, tx_id: bytes, timeout_s: float) -> bool:
        """Wait until a transaction has committed or was dropped; False if neither has happened in time."""
        ...

    @property
    def why_dropped(self) -> Callable[[bytes], str]:
        """Returns the code for why no block will contain a transaction; empty if one still may."""
        ...

    async def wait_above(self, height: int) -> int:
        """Wait for a block above ``height``, and return the newest height. If the node stops, return at once."""
        ...


async def outcome_of(ledger: Ledger, commits: CommitFeed, tx_id: bytes, timeout_s: float) -> Outcome | None:
    """Return the outcome of a transaction; None if it was dropped, or is in no block after ``timeout_s``."""
    place = ledger.locate(tx_id)
    if place is None:
        await commits.wait_for(tx_id, timeout_s)
        place = ledger.locate(tx_id)
    return None if place is None else ledger.outcome(*place)


async def why_refused(
    ledger: Ledger, commits: CommitFeed, tx_id: bytes, timeout_s: float = COMMIT_TIMEOUT_S
) -> tuple[str, str] | None:
    """Wait for a call. If the ledger has not accepted it, return the reason as a code and in words; else None."""
    outcome = await outcome_of(ledger, commits, tx_id, timeout_s)
    if outcome is None:
        code = commits.why_dropped(tx_id) or "tx.not_committed"
        return code, f"{REFUSALS[code].words}: {tx_id.hex()}"
    return None if outcome.code == "ok" else (outcome.code, explain(outcome)[1])


# --- Calls that must be committed -------------------------------------------------------------------------------------
# The node has the keys of these calls, so it signs them again until they are committed, also after a restart. Use this
# only for calls that the ledger refuses the second time, such as a recall. Then a call counts once even if this node is
# behind, or lacks the block that has it.


LIFETIME_S = 600
LOOK_EVERY_S = 5.0
_PASSING = ("mempool.full", "disk.full", "disk.failed", "tx.replayed", "tx.expired")


def payer_for(custodian: Custodian, signers: Sequence[bytes], state: StateReader) -> str:
    """Return the payer of a call that this node signs. After a merger, a person's calls name their old hospital."""
    speaker = None if custodian.service_key in signers else load_speaker(state, signers[0])
    return speaker[1].member if speaker and acts_for(custodian.member, speaker[1].member, state) else custodian.member


class OwedCalls:
    """Stores one envelope for each call until a block has it."""

    def __init__(
        self,
        folder: Path,
        custodian: Custodian,
        ledger: Ledger,
        submit: Submit,
        wall_ms: Callable[[], int],
        seed_for: Callable[[bytes], bytes | None],
        is_ready: Callable[[], bool] = lambda: True,
    ) -> None:
        """Use a folder, which is created when needed.

        ``seed_for`` returns the seed that now signs for a public key, and may block. While the node is not ready, it
        may only be behind: then nothing is signed again or given up.
        """
        self._folder = folder
        self._custodian = custodian
        self._ledger = ledger
        self._submit = submit
        self._wall_ms = wall_ms
        self._seed_for = seed_for
        self._is_ready = is_ready
        self._changing = trio.Lock()

    async def submit(self, call: Value, seed: bytes) -> Transaction | Rejection:
        """Sign, store and submit a call. If the same call is still pending, submit that one again."""
        path = self._folder / sha256(encode((DECLARED[type(call)].name, public_key_of(seed), call))).hexdigest()
        async with self._changing:
            signed = self._read(path)
            was_owed = signed is not None and not self._ledger.contains(signed.id)
            if signed is None or not was_owed or self._has_expired(signed):
                signed = await self._sign(path, call, seed)
        (answer,) = await self._submit([signed.envelope])
        if isinstance(answer, bytes) or answer.code == "tx.replayed":
            return signed
        if not was_owed:  # Otherwise an earlier caller was told that it is accepted.
            await self._forget(path, signed)
        return answer

    async def run(self) -> None:
        """Remove the calls that are committed, and submit the others again, until cancelled."""
        while True:
            await trio.sleep(LOOK_EVERY_S)
            for path in sorted(self._folder.glob("[0-9a-f]*")):
                try:
                    await self._look_at(path)
                except OSError as error:
                    log.warning("cannot use the stored call %s: %s", path, error.strerror)

    async def _look_at(self, path: Path) -> None:
        async with self._changing:
            signed = self._read(path)
            if signed is None or self._ledger.contains(signed.id):
                await in_thread(_remove, path)
                return
            if not self._is_ready():
                return
            seed = None
            if self._has_expired(signed):
                seed = await in_thread(self._seed_for, signed.body.signers[0])
                if seed is None:
                    log.error("%s %s has failed: its key is no longer here", signed.method.name, signed.id.hex())
                    await in_thread(_remove, path)
                    return
                expired, signed = signed, await self._sign(path, signed.arguments, seed)
                log.info("%s %s has expired; it is now %s", signed.method.name, expired.id.hex(), signed.id.hex())
        (answer,) = await self._submit([signed.envelope])
        # A key that was replaced meanwhile is refused too. That call is signed with the new key when it expires.
        if seed is not None and not isinstance(answer, bytes) and answer.code not in _PASSING:
            log.error("%s %s has failed: %s", signed.method.name, signed.id.hex(), answer.detail)
            await self._forget(path, signed)

    def _has_expired(self, signed: Transaction) -> bool:
        return signed.body.not_after_s < self._now_s()

    def _now_s(self) -> int:
        return max(self._ledger.head.header.time_ms, self._wall_ms()) // 1000

    async def _sign(self, path: Path, call: Value, seed: bytes) -> Transaction:
        until_s = self._now_s() + (LASTING_S if is_lasting(call) else LIFETIME_S)
        signers = [public_key_of(seed)]
        payer = payer_for(self._custodian, signers, self._ledger.state)
        about = (self._custodian.chain_id, random(NONCE_BYTES), until_s, payer, signers)
        body = encode_body(*about, DECLARED[type(call)].name, call)
        envelope = encode_envelope(body, [sign_body(body, seed)])
        try:
            await in_thread(self._write, path, envelope)
        except OSError as error:
            # A full disk must not prevent a recall.
            log.warning("cannot store a call in %s, so it is not signed again: %s", self._folder, error.strerror)
        return decode_transaction(envelope)

    def _write(self, path: Path, envelope: bytes) -> None:
        if not self._folder.is_dir():
            self._folder.mkdir(mode=0o700)
            sync_folder(self._folder.parent)
        write_private(path, envelope, replace=True)

    def _read(self, path: Path) -> Transaction | None:
        try:
            return decode_transaction(path.read_bytes())
        except (FileNotFoundError, NotADirectoryError):
            return None
        except DecodeError as error:
            log.error("the stored call %s is damaged, and is not submitted: %s", path, error)
            return None

    async def _forget(self, path: Path, signed: Transaction) -> None:
        async with self._changing:
            if (stored := self._read(path)) and stored.id == signed.id:
                await in_thread(_remove, path)


def _remove(path: Path) -> None:
    # Not synced: a call that comes back after a crash is looked up again.
    path.unlink(missing_ok=True)


# --- JOIN wire --------------------------------------------------------------------------------------------------------
# The messages between nodes about records, and the interface through which custody reaches other nodes.

CONTENT_SERVICE = "custody.content"
KEY_SERVICE = "custody.key"
KEYS_SERVICE = "custody.keys"
COPY_SERVICE = "custody.copy"
LABEL_SERVICE = "custody.label"
LINKED_SERVICE = "custody.linked"
SEARCH_SERVICE = "custody.search"
FOUND_MAX = 1024
CHUNK_BYTES_MAX = 1 << 20
CONTENTS_BYTES_MAX = 1 << 20
"""The maximum ciphertext in an answer with several keys, for all records together."""
DESCRIPTIONS_BYTES_MAX = 64 * 1024
DETAILS_OFFSET = UINT_MAX
"""With this offset, a holder sends the details of a record's location instead of ciphertext."""
INTACT_OFFSET = UINT_MAX - 1
"""With this offset, a holder that gives up its copy asks another one to confirm that it has the record."""
SEALED_RULE_BYTES_MAX = 17 * 1024

_SealedKey = Annotated[bytes, msgspec.Meta(min_length=80, max_length=80)]
_SealedRule = Annotated[bytes, msgspec.Meta(max_length=SEALED_RULE_BYTES_MAX)]
_Data = Annotated[bytes, msgspec.Meta(max_length=CHUNK_BYTES_MAX)]
_Words = Annotated[str, msgspec.Meta(max_length=256)]
_Day = Annotated[str, msgspec.Meta(pattern=r"\A([0-9]{4}-[0-9]{2}-[0-9]{2})?\Z")]
_Name = Annotated[str, msgspec.Meta(max_length=64)]
_Value = Annotated[str, msgspec.Meta(max_length=1024)]
_Position = Annotated[int, msgspec.Meta(gt=-(1 << 62), lt=1 << 62)]
_Code = Annotated[str, msgspec.Meta(pattern=r"\A[a-z_.]{1,64}\Z")]


class _Message(msgspec.Struct, array_like=True, forbid_unknown_fields=True, frozen=True):
    """The form of all messages: an array with fixed fields."""


class KeyRequest(_Message, frozen=True):
    """Asks for a record's key with a permit that is on the ledger since ``height``."""

    access: Bytes32
    height: Uint


class KeysRequest(_Message, frozen=True):
    """Asks for the keys of several records, which one reader may read since ``height``, and for contents that fit."""

    accesses: Annotated[tuple[Bytes32, ...], msgspec.Meta(min_length=1, max_length=READS_MAX)]
    height: Uint
    with_contents: bool

    @property
    def access(self) -> bytes:
        """The first access, which identifies the request in logs."""
        return self.accesses[0]


class ContentRequest(_Message, frozen=True):
    """Asks for ciphertext from an offset on, with a permit that is on the ledger since ``height``."""

    access: Bytes32
    height: Uint
    offset: Uint


class CopyRequest(_Message, frozen=True):
    """A holder asks another one for the data key (``offset`` is None), or for ciphertext from an offset."""

    record: Bytes32
    height: Uint
    offset: Uint | None


class CopiedKey(_Message, frozen=True, tag="copy"):
    """The data key, sealed to the new holder, with the content's length and its clinical day, if known."""

    sealed_key: _SealedKey
    size_bytes: Uint
    date: _Day


class LabelRequest(_Message, frozen=True):
    """Asks for the key of a patient's labels. The receiver checks that the sender may have it."""

    patient: Bytes32
    height: Uint


class HospitalKeyRequest(_Message, frozen=True, tag="own"):
    """Asks for a key with which to label a patient's records. The answer may be this hospital's own key."""

    patient: Bytes32
    height: Uint


class RuleRequest(_Message, frozen=True, tag="rule"):
    """Passes on a question about a rule by label, which is sealed to the patient's hospital."""

    patient: Bytes32
    height: Uint
    sealed: _SealedRule


class LabelKey(_Message, frozen=True, tag="label"):
    """A key of a patient's labels, sealed to the requesting member."""

    sealed_key: Annotated[bytes, msgspec.Meta(min_length=80, max_length=96)]


class WrittenRule(_Message, frozen=True, tag="rule"):
    """The answer to a ``RuleRequest``. Only the person who asked can open it."""

    sealed: _SealedRule


class LinkedRequest(_Message, frozen=True):
    """Asks for the patient's other files in an emergency that is on the ledger since ``height``."""

    case: Bytes32
    height: Uint


class SearchRequest(_Message, frozen=True, kw_only=True):
    """Asks for the first ``limit`` records that a reader may read, behind the position and the record in ``after``.

    ``kind`` is a FHIR type; ``category``, ``dates`` and ``order`` are as in a FHIR search. ``records`` restricts it.
    """

    patient: Bytes32
    reader: Bytes32
    height: Uint
    kind: _Name
    category: _Value
    records: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=FOUND_MAX)]
    dates: Annotated[tuple[tuple[_Value, _Value], ...], msgspec.Meta(max_length=16)]
    order: _Name
    after: tuple[_Position, Bytes32] | None
    limit: Annotated[int, msgspec.Meta(ge=1, le=FOUND_MAX)]


class Found(_Message, frozen=True):
    """A record's position in a search, and its FHIR type: empty if it is no resource, None if that is not known."""

    position: _Position
    record: Bytes32
    kind: _Name | None


class ReleasedKey(_Message, frozen=True, tag="key"):
    """The data key, sealed to the reader, with the transaction that served it and the ciphertext's length."""

    sealed_key: _SealedKey
    served: Bytes32
    height: Uint
    size_bytes: Uint


class OpenedRead(_Message, frozen=True):
    """One data key, as in ``ReleasedKey``, and the whole ciphertext if there was room for it."""

    access: Bytes32
    sealed_key: _SealedKey
    served: Bytes32
    size_bytes: Uint
    data: _Data | None


class WithheldRead(_Message, frozen=True):
    """A record whose key is withheld, and the reason."""

    access: Bytes32
    code: _Code
    detail: _Words


class ReleasedKeys(_Message, frozen=True, tag="keys"):
    """The keys of several records. All were served by ``height``; ``descriptions`` are sealed to the reader."""

    height: Uint
    reads: Annotated[tuple[OpenedRead, ...], msgspec.Meta(max_length=READS_MAX)]
    withheld: Annotated[tuple[WithheldRead, ...], msgspec.Meta(max_length=READS_MAX)]
    descriptions: Annotated[bytes, msgspec.Meta(max_length=DESCRIPTIONS_BYTES_MAX)]


class Chunk(_Message, frozen=True, tag="chunk"):
    """A piece of ciphertext, and the length of the whole ciphertext. The piece is empty at the end."""

    size_bytes: Uint
    data: _Data


class Withheld(_Message, frozen=True, tag="withheld"):
    """The request is refused, with the reason as a code and in words."""

    code: _Code
    detail: _Words


KEY_REQUEST: Form[KeyRequest] = Form(KeyRequest, 64)
KEY_ANSWER: Form[ReleasedKey | Withheld] = Form(ReleasedKey | Withheld, 1024)
KEYS_REQUEST: Form[KeysRequest] = Form(KeysRequest, READS_MAX * 34 + 64)
KEYS_ANSWER: Form[ReleasedKeys | Withheld] = Form(
    ReleasedKeys | Withheld, CONTENTS_BYTES_MAX + DESCRIPTIONS_BYTES_MAX + READS_MAX * 512
)
CONTENT_REQUEST: Form[ContentRequest] = Form(ContentRequest, 64)
COPY_REQUEST: Form[CopyRequest] = Form(CopyRequest, 64)
COPY_ANSWER: Form[CopiedKey | Chunk | Withheld] = Form(CopiedKey | Chunk | Withheld, CHUNK_BYTES_MAX + 1024)
DETAILS: Form[int] = Form(Uint, 9)
SEALED_RULE: Form[bytes] = Form(_SealedRule, SEALED_RULE_BYTES_MAX + 8)
LABEL_REQUEST: Form[LabelRequest] = Form(LabelRequest, 64)
NEWER_LABEL_REQUEST: Form[HospitalKeyRequest | RuleRequest] = Form(
    HospitalKeyRequest | RuleRequest, SEALED_RULE_BYTES_MAX + 64
)
LABEL_ANSWER: Form[LabelKey | WrittenRule | Withheld] = Form(
    LabelKey | WrittenRule | Withheld, SEALED_RULE_BYTES_MAX + 64
)
CONTENT_ANSWER: Form[Chunk | Withheld] = Form(Chunk | Withheld, CHUNK_BYTES_MAX + 1024)


LINKED_REQUEST: Form[LinkedRequest] = Form(LinkedRequest, 64)
LINKED_ANSWER: Form[tuple[Bytes32, ...] | None] = Form(tuple[Bytes32, ...] | None, 1024)
SEARCH_REQUEST: Form[SearchRequest] = Form(SearchRequest, 128 * 1024)
SEARCH_ANSWER: Form[tuple[Found, ...] | None] = Form(tuple[Found, ...] | None, FOUND_MAX * 128)


class PeerUnreachableError(Exception):
    """A member's node does not answer: it is not connected, too slow, or has ended the connection."""

    code = "peer.unreachable"


class Peers(Protocol):
    """Requests to other members' nodes, over authenticated connections."""

    async def request(self, member: str, service: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request to a member's node, and return the answer.

        Raises:
            PeerUnreachableError: the node did not answer.
        """
        ...
