"""A transaction: its encoding, its identifiers, and the checks that need no state (docs/spec/transaction.md).

The arguments of each method are a closed struct in the file of its subject. They never change after their release: a
new form of a method has a new name (``consent.grant/2``). The rules are in ``node/ledger/contracts``.

The last section has the keys under which the state remembers recent transactions.

The *payer* is the member against whose quota a transaction counts. No money is involved. ``declaring.Method`` explains
the properties of a method, such as ``urgent`` and ``sponsored``.
"""

from collections.abc import Iterable, Sequence
from hashlib import sha256
from typing import Annotated, Any

import msgspec

from caretrace.merkle.list_tree import digest
from caretrace.protocol import access, consent, emergency, members, own_log, people, product, record, study, treatment  # noqa: F401 - declare calls
from caretrace.protocol.codec import (
    Bytes16,
    Bytes32,
    Bytes64,
    DecodeError,
    Form,
    MemberName,
    Uint,
    Value,
    encode,
    tagged_digest,
)
from caretrace.protocol.consent import ChangeCareTeam
from caretrace.protocol.declaring import ARGUMENTS_BYTES_MAX, DECLARED, Key, Method, Table
from caretrace.protocol.members import ReplaceKeys, SetOfficers
from caretrace.protocol.people import RotateKey
from caretrace.protocol.record import (
    AmendRecord,
    AmendRecordOfKinds,
    RegisterRecord,
    RegisterRecordOfKinds,
    RegisterRecords,
)
from caretrace.protocol.signatures import SigningKey, sign, verify_signature
from caretrace.protocol.study import SetResearchRule, SetSealedRule

TRANSACTION_VERSION = 0
SIGNERS_MAX = 4
BODY_BYTES_MAX = ARGUMENTS_BYTES_MAX + 512
ENVELOPE_BYTES_MAX = BODY_BYTES_MAX + 512
LIFETIME_S_MAX = 24 * 3600
_Signers = msgspec.Meta(min_length=1, max_length=SIGNERS_MAX)

METHODS: dict[str, Method] = {each.name: each for each in sorted(DECLARED.values(), key=lambda each: each.name)}
"""Every method, by its name."""
UNKNOWN_METHOD = Method(
    name="",
    arguments=Value,
    form=Form(msgspec.Raw, ENVELOPE_BYTES_MAX),
    signers="",
    action="unknown",
    urgent=False,
    by_member=False,
    sponsored=False,
    paid_by_other=False,
    since=0,
)
"""Stands for a method that this release does not know. Its arguments stay bytes."""


class Body(Value, frozen=True, kw_only=True):
    """The signed part. ``not_after_s`` is the last block time, in seconds, at which the transaction may be included."""

    version: Uint
    chain_id: Bytes32
    nonce: Bytes16
    not_after_s: Uint
    payer: MemberName
    signers: Annotated[tuple[Bytes32, ...], _Signers]
    method: Annotated[str, msgspec.Meta(max_length=64)]
    arguments: msgspec.Raw


class Envelope(Value, frozen=True):
    """A body's bytes with one signature for each signer, in the same order."""

    body: Annotated[bytes, msgspec.Meta(max_length=BODY_BYTES_MAX)]
    signatures: Annotated[tuple[Bytes64, ...], _Signers]


BODY: Form[Body] = Form(Body, BODY_BYTES_MAX)
ENVELOPE: Form[Envelope] = Form(Envelope, ENVELOPE_BYTES_MAX)


class Transaction(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A decoded, canonical transaction. Its signatures are not verified yet.

    ``id`` identifies the body: with another valid signature over the same body, it is still the same transaction.
    ``leaf`` identifies the whole envelope. It is the leaf hash in the block's tree.
    """

    envelope: bytes
    leaf: bytes
    id: bytes
    body_bytes: bytes
    body: Body
    method: Method
    arguments: Any
    signatures: tuple[bytes, ...]

    def verify_signatures(self) -> None:
        """Verify all signatures.

        Raises:
            SignatureError: one of them is invalid.
        """
        preimage = signing_preimage(self.body_bytes)
        for place, public_key in enumerate(self.body.signers):
            verify_signature(public_key, preimage, self.signatures[place])


def signing_preimage(body: bytes) -> bytes:
    """Return the bytes that each signer of a body signs."""
    return b"CARETRACE/tx/1" + digest(body)


def transaction_id(body: bytes) -> bytes:
    """Return the 32-byte id of a body."""
    return digest(b"CARETRACE/txid/1" + body)


def envelope_leaf(envelope: bytes) -> bytes:
    """Return the RFC 6962 leaf hash of an envelope. Proposals contain these, so they already have the tree's leaves."""
    return digest(b"\x00" + envelope)


def derived_id(tx_id: bytes, index: int = 0) -> bytes:
    """Return the identifier of the ``index``-th thing that a transaction creates (a consent, a record, an access)."""
    return digest(tx_id + index.to_bytes(4, "big"))


def decode_transaction(envelope: bytes, leaf: bytes = b"", *, unknown: Method | None = None) -> Transaction:
    """Decode untrusted bytes as a transaction of this version. Pass their ``envelope_leaf`` if you have computed it.

    Verifiers pass ``UNKNOWN_METHOD`` as ``unknown``, to accept the methods of later protocol versions.

    Raises:
        DecodeError: not canonical, an unknown version or method, invalid arguments, or signers that are not distinct or
            do not match the signatures.
    """
    outer = ENVELOPE.decode(envelope)
    body = BODY.decode(outer.body)
    if body.version != TRANSACTION_VERSION:
        raise DecodeError("tx.version", f"version {body.version}, this network takes {TRANSACTION_VERSION}")
    method = METHODS.get(body.method, unknown)
    if method is None:
        raise DecodeError("tx.method_unknown", "no such method")
    count = len(body.signers)
    if count != len(outer.signatures) or (count > 1 and len(set(body.signers)) != count):
        raise DecodeError("tx.signers", "signers must be distinct, with one signature each")
    arguments = method.form.decode(bytes(body.arguments))
    return Transaction(
        envelope=envelope,
        leaf=leaf or envelope_leaf(envelope),
        id=transaction_id(outer.body),
        body_bytes=outer.body,
        body=body,
        method=method,
        arguments=arguments,
        signatures=outer.signatures,
    )


# The first fields of ``Envelope`` and ``Body``, in their order.
class _SignedPart(msgspec.Struct, array_like=True, gc=False):
    body: memoryview


class _BodyUpToPayer(msgspec.Struct, array_like=True, gc=False):
    version: int
    chain_id: memoryview
    nonce: memoryview
    not_after_s: int
    payer: str


_decode_signed_part = msgspec.msgpack.Decoder(_SignedPart).decode
_decode_up_to_payer = msgspec.msgpack.Decoder(_BodyUpToPayer).decode


def payer_of(envelope: bytes) -> str:
    """Return the payer of a committed transaction. This checks nothing, and skips the other fields."""
    return _decode_up_to_payer(_decode_signed_part(envelope).body).payer


def encode_body(
    chain_id: bytes,
    nonce: bytes,
    not_after_s: int,
    payer: str,
    signers: Sequence[bytes],
    method: str,
    arguments: Value,
) -> bytes:
    """Encode a body for its signers. ``nonce`` is 16 random bytes."""
    raw = msgspec.Raw(encode(arguments))
    return encode(
        Body(
            version=TRANSACTION_VERSION,
            chain_id=chain_id,
            nonce=nonce,
            not_after_s=not_after_s,
            payer=payer,
            signers=tuple(signers),
            method=method,
            arguments=raw,
        )
    )


def sign_body(body: bytes, seed: SigningKey) -> bytes:
    """Sign a body with the seed of one of its signers' keys."""
    return sign(seed, signing_preimage(body))


def encode_envelope(body: bytes, signatures: Sequence[bytes]) -> bytes:
    """Encode a body with its signatures, as it is sent, stored and proven."""
    return encode(Envelope(body, tuple(signatures)))


# --- The records that a transaction registers -------------------------------------------------------------------------


def joint_ids(signer: bytes, salt: bytes, count: int) -> tuple[bytes, ...]:
    """Return the ids of records that one transaction registers together, signed by a service key.

    Attack: a member copies the ids from another member's pending transaction, and registers records under them first.
    So the ids depend on the signing key.
    """
    root = tagged_digest(b"CARETRACE/records/1", signer, salt)
    return tuple(derived_id(root, index) for index in range(count))


_REGISTERING_ONE = (RegisterRecord, RegisterRecordOfKinds, AmendRecord, AmendRecordOfKinds)
REGISTERING_CALLS = (RegisterRecords, *_REGISTERING_ONE)


def registered_records(transaction: Transaction) -> dict[bytes, bytes]:
    """Return the commitments of the records that a transaction registers, by id. Corrections count as records."""
    arguments = transaction.arguments
    if isinstance(arguments, RegisterRecords):
        ids = joint_ids(transaction.body.signers[0], arguments.salt, len(arguments.records))
        return {record: each.commitment for record, each in zip(ids, arguments.records, strict=True)}
    if isinstance(arguments, _REGISTERING_ONE):
        return {derived_id(transaction.id): arguments.commitment}
    return {}


# --- Lifetimes --------------------------------------------------------------------------------------------------------
# Some transactions live for 23 hours, and are signed again when they expire (docs/spec/transaction.md, Lifetimes).
#
# This is no rule of the ledger, which accepts any lifetime up to 24 hours. All who sign follow it; the web pages have
# the same list in ``node/web/js/outbox.js``.


LASTING_S = 23 * 3600
"""An hour below the ledger's limit, because clocks differ."""


def is_lasting(call: Value) -> bool:
    """Return whether a payload is urgent, and harmless if it is committed hours or days after signing."""
    match call:
        case ChangeCareTeam():
            # Nobody can take back a signed transaction, so one that lets somebody read must not wait for hours.
            # Only a change that just removes people from an existing team lasts. Without ``team``, it makes a new one.
            return call.team is not None and not call.joining
        case SetResearchRule() | SetSealedRule():
            # A new rule may permit more than the previous one.
            return call == SetResearchRule(None)
        case RotateKey() | ReplaceKeys():
            # The old keys stop working with the commit, so the command must be there to put the new ones in place.
            return False
        case SetOfficers():
            # No wallet has the officers' keys, so no command can sign it again.
            return False
    return DECLARED[type(call)].urgent


# --- Recent transactions ----------------------------------------------------------------------------------------------
# A recent transaction must not be accepted twice, so nodes keep lists of their ids. The state has a digest of each
# list, and the number of lists. The lists themselves are stored beside it. So nobody who sends a snapshot can leave out
# a list unnoticed.


# The digest of the ids of one block that expire in the same minute. Stored as raw bytes, not encoded.
seen_key = Key("seen").by_number("minute").by_number("height")
SEEN_LIST_COUNT = Table(Key("seen-lists"), int, "How many digests are stored under `seen/`", default=0)


def seen_digest(ids: Iterable[bytes]) -> bytes:
    """Return the digest of a sorted list of ids."""
    return sha256(b"".join(ids)).digest()
