"""Receipts: small files that prove a transaction with its outcome, or an entry of the state, without a node.

The verifier trusts only the genesis file. Genesis names the first validators, and the chain of epochs the later ones. A
quorum of them has signed the header and the result. The header covers the transaction, and the result covers the
outcome and the state (docs/spec/receipt.md).

``scripts/verify_receipt.py`` and ``node/web/js/receipt.js`` take the same steps without this package.
"""

from hashlib import sha256
from itertools import pairwise
from typing import Annotated

import msgspec

from caretrace.merkle.list_tree import HASH_BYTES, PATH_HASHES_MAX, ProofError, leaf_hash, root_from_path
from caretrace.merkle.state_tree import FANOUT, bucket_root, entry_leaf, make_bucket, node_hash
from caretrace.protocol.block import (
    Certificate,
    CertificateError,
    Header,
    Outcome,
    RawOutcome,
    Result,
    ValidatorSet,
    VoteType,
    certified,
    verify_certificate,
)
from caretrace.protocol.codec import Bytes32, DecodeError, Form, Uint, Value, encode
from caretrace.protocol.epochs import EpochError, Epochs
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.signatures import SignatureError
from caretrace.protocol.transaction import ENVELOPE_BYTES_MAX, UNKNOWN_METHOD, Transaction, decode_transaction
from caretrace.protocol.versions import NEWEST

# --- The receipt of a transaction -------------------------------------------------------------------------------------

RECEIPT_VERSION = 0
RECEIPT_BYTES_MAX = 64 * 1024

_Path = Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=PATH_HASHES_MAX)]
assert HASH_BYTES == 32


class ReceiptError(Exception):
    """A receipt does not prove its statement. The message names the first step that fails."""

    code = "receipt.invalid"


class DroppedReceiptError(ReceiptError):
    """A receipt is genuine, but its block is no longer part of the ledger."""

    code = "receipt.dropped"


class Receipt(Value, frozen=True, kw_only=True):
    """A transaction, its outcome, and the proofs from both to the signatures of a quorum."""

    version: Uint
    envelope: Annotated[bytes, msgspec.Meta(max_length=ENVELOPE_BYTES_MAX)]
    tx_index: Uint
    tx_path: _Path
    outcome: Outcome
    outcome_index: Uint
    outcome_path: _Path
    result: Result
    header: Header
    certificate: Certificate


class _RawReceipt(Receipt, frozen=True, kw_only=True):
    outcome: RawOutcome  # type: ignore[assignment]  # The same bytes, with events of any kind.


RECEIPT: Form[Receipt] = Form(Receipt, RECEIPT_BYTES_MAX)
_RAW_RECEIPT: Form[_RawReceipt] = Form(_RawReceipt, RECEIPT_BYTES_MAX)


class Proven(msgspec.Struct, frozen=True):
    """What a valid receipt proves. ``unknown`` names a newer method, and the newer events that ``outcome`` lacks."""

    transaction: Transaction
    outcome: Outcome
    header: Header
    signers: tuple[str, ...]
    quorum: int
    unknown: tuple[str, ...] = ()


def verify_receipt(data: bytes, genesis: Genesis, epochs: Epochs | None = None) -> Proven:
    """Verify a receipt with the genesis of its network, and with the chain of epochs if the validators have changed.

    Raises:
        ReceiptError: names the step that failed. Then do not trust anything in the receipt.
    """
    try:
        receipt = _RAW_RECEIPT.decode(data)
        outcome, unknown = receipt.outcome.known()
    except DecodeError as error:
        raise ReceiptError(f"this is not a receipt: {error}") from None
    try:
        if receipt.version != RECEIPT_VERSION:
            raise ReceiptError(f"receipt version {receipt.version} is not known here")
        transaction = decode_transaction(receipt.envelope, unknown=UNKNOWN_METHOD)
        _check_transaction(receipt, transaction, genesis)
        _check_outcome(receipt, transaction)
        validators = (epochs or Epochs(genesis)).of(receipt.header.epoch)
        _check_certificate(receipt, genesis.chain_id, validators)
    except (DecodeError, ProofError, CertificateError, EpochError, SignatureError) as error:
        raise ReceiptError(str(error)) from None
    _check_not_dropped(receipt.header, epochs)
    names = [validators.validators[signer].name for signer in receipt.certificate.signers]
    call = (transaction.body.method,) if transaction.method is UNKNOWN_METHOD else ()
    return Proven(transaction, outcome, receipt.header, tuple(names), validators.quorum, (*call, *unknown))


def check_version(header: Header) -> None:
    """Check that this release knows the rules of a receipt's block.

    Raises:
        ReceiptError: a newer release is needed to verify the receipt.
    """
    if header.version > NEWEST:
        raise ReceiptError(f"its block follows protocol version {header.version}: verify it with a newer CareTrace")


def _check_not_dropped(header: Header, epochs: Epochs | None) -> None:
    if epochs is not None and epochs.is_dropped(header):
        raise DroppedReceiptError(
            f"block {header.height} was signed, but dropped when the members reopened the ledger; "
            "what it records is not in force unless it was repeated"
        )


def _check_transaction(receipt: Receipt, transaction: Transaction, genesis: Genesis) -> None:
    header = receipt.header
    check_version(header)
    if transaction.body.chain_id != genesis.chain_id or header.chain_id != genesis.chain_id:
        raise ReceiptError("it belongs to another network")
    transaction.verify_signatures()
    if root_from_path(transaction.leaf, receipt.tx_index, header.tx_count, receipt.tx_path) != header.tx_root:
        raise ReceiptError("the transaction is not in the block")


def _check_outcome(receipt: Receipt, transaction: Transaction) -> None:
    outcome = receipt.outcome
    result = receipt.result
    if outcome.source != "transaction" or outcome.id != transaction.id:
        raise ReceiptError("the outcome is another transaction's")
    leaf = leaf_hash(encode(outcome))
    reached = root_from_path(leaf, receipt.outcome_index, result.outcome_count, receipt.outcome_path)
    if reached != result.outcomes_root:
        raise ReceiptError("the outcome is not among the block's outcomes")


def _check_certificate(receipt: Receipt, chain_id: bytes, validators: ValidatorSet) -> None:
    if receipt.header.validators_hash != validators.digest():
        raise ReceiptError("the block's validators are not those of its epoch")
    if not certified(receipt.header, receipt.result, receipt.certificate):
        raise ReceiptError("the certificate is about another block or another result")
    verify_certificate(receipt.certificate, VoteType.COMMIT, chain_id, validators)


# --- The proof of an entry of the state -------------------------------------------------------------------------------
# The proof contains all entries of the key's bucket, so it can prove absence too. It also contains the groups of 16
# siblings from the bucket to the root. It has about 2 KiB at depth 4, and 64 bytes more for each entry of the bucket
# (docs/spec/state.md).


# A bucket usually holds one or two entries. Attack: search for keys of the same bucket. Each costs 16 ** depth hashes.
PROOF_ENTRIES_MAX = 4096
# From protocol version 3 on, a bucket may split by further hexadecimal digits of the key hash.
FAMILIES_MAX = 2 * HASH_BYTES
_FAMILY_BYTES = FANOUT * HASH_BYTES
_Family = Annotated[bytes, msgspec.Meta(min_length=_FAMILY_BYTES, max_length=_FAMILY_BYTES)]


class StateEntry(Value, frozen=True):
    """The hashes of one key and its value, as the tree contains them."""

    key_hash: Bytes32
    value_hash: Bytes32


class StateProof(Value, frozen=True):
    """A bucket's entries, ordered by key hash, and the sibling groups from the bucket's own upwards."""

    entries: Annotated[tuple[StateEntry, ...], msgspec.Meta(max_length=PROOF_ENTRIES_MAX)]
    families: Annotated[tuple[_Family, ...], msgspec.Meta(min_length=1, max_length=FAMILIES_MAX)]


STATE_PROOF: Form[StateProof] = Form(StateProof, 64 + FAMILIES_MAX * (_FAMILY_BYTES + 3) + PROOF_ENTRIES_MAX * 69)


def _has_depth(proof: StateProof, depth: int, version: int) -> bool:
    """Tell whether a proof fits the depth of genesis: exactly, or at least from protocol version 3 on."""
    if version >= 3:
        return len(proof.families) >= depth
    return len(proof.families) == depth


def verify_state_proof(proof: StateProof, key: bytes, value: bytes | None, root: bytes) -> None:
    """Verify that ``key`` has ``value`` in the state of a trusted root, or no value if that is None.

    Each level of the tree has its own hash prefix, so a proof of another depth fails.

    Raises:
        ProofError: the proof does not show this.
    """
    key_hash = sha256(key).digest()
    keys = [entry.key_hash for entry in proof.entries]
    if any(a >= b for a, b in pairwise(keys)):
        raise ProofError("the bucket's entries are not distinct and in order")
    values = {entry.key_hash: entry.value_hash for entry in proof.entries}
    if values.get(key_hash) != (None if value is None else sha256(value).digest()):
        raise ProofError("the bucket holds another value for this key")
    if _reached_root(proof, key_hash) != root:
        raise ProofError("the bucket is not part of this state")


def _reached_root(proof: StateProof, key_hash: bytes) -> bytes:
    index = int(key_hash.hex()[: len(proof.families)], FANOUT)
    current = bucket_root(make_bucket({e.key_hash: entry_leaf(e.key_hash, e.value_hash) for e in proof.entries}))
    for family in proof.families:
        at = (index % FANOUT) * HASH_BYTES
        if family[at : at + HASH_BYTES] != current:
            raise ProofError("a node is not among its siblings")
        current = node_hash(family)
        index //= FANOUT
    return current


# --- The receipt of an entry of the state -----------------------------------------------------------------------------
# A receipt proves the state after one block, not later changes (docs/spec/receipt.md).


STATE_RECEIPT_VERSION = 0
STATE_KEY_BYTES_MAX = 256
STATE_VALUE_BYTES_MAX = 1 << 20
STATE_RECEIPT_BYTES_MAX = STATE_PROOF.size_bytes_max + STATE_VALUE_BYTES_MAX + 16 * 1024

# The struct's tag in MessagePack. It follows the one byte that begins the array.
_BEGINS = b"\xa5state"


class StateReceipt(Value, frozen=True, tag="state", kw_only=True):
    """A key, its value or None, the proof to the root of the state, and the signatures of a quorum."""

    version: Uint
    key: Annotated[bytes, msgspec.Meta(max_length=STATE_KEY_BYTES_MAX)]
    value: Annotated[bytes, msgspec.Meta(max_length=STATE_VALUE_BYTES_MAX)] | None
    proof: StateProof
    result: Result
    header: Header
    certificate: Certificate


STATE_RECEIPT: Form[StateReceipt] = Form(StateReceipt, STATE_RECEIPT_BYTES_MAX)


class StateProven(msgspec.Struct, frozen=True):
    """What a valid state receipt proves: after the block, ``key`` had this ``value``, or none."""

    key: bytes
    value: bytes | None
    header: Header
    signers: tuple[str, ...]
    quorum: int


def is_state_receipt(data: bytes) -> bool:
    """Tell from the first bytes whether a file is a state receipt. Otherwise it is the receipt of a transaction."""
    return data[1 : 1 + len(_BEGINS)] == _BEGINS


def verify_state_receipt(data: bytes, genesis: Genesis, epochs: Epochs | None = None) -> StateProven:
    """Verify a state receipt with the genesis of its network, and the chain of epochs if the validators have changed.

    Raises:
        ReceiptError: names the step that failed. Then do not trust anything in the receipt.
    """
    try:
        receipt = STATE_RECEIPT.decode(data)
        header = receipt.header
        result = receipt.result
        certificate = receipt.certificate
        if receipt.version != STATE_RECEIPT_VERSION:
            raise ReceiptError(f"receipt version {receipt.version} is not known here")
        check_version(header)
        if header.chain_id != genesis.chain_id:
            raise ReceiptError("it belongs to another network")
        if not _has_depth(receipt.proof, genesis.body.tree_depth, header.version):
            raise ReceiptError("the proof is not of this network's tree")
        verify_state_proof(receipt.proof, receipt.key, receipt.value, result.state_root)
        validators = (epochs or Epochs(genesis)).of(header.epoch)
        if header.validators_hash != validators.digest():
            raise ReceiptError("the block's validators are not those of its epoch")
        if not certified(header, result, certificate):
            raise ReceiptError("the certificate is about another block or another result")
        verify_certificate(certificate, VoteType.COMMIT, genesis.chain_id, validators)
    except (DecodeError, ProofError, CertificateError, EpochError) as error:
        raise ReceiptError(str(error)) from None
    _check_not_dropped(header, epochs)
    names = tuple(validators.validators[signer].name for signer in certificate.signers)
    return StateProven(receipt.key, receipt.value, header, names, validators.quorum)
