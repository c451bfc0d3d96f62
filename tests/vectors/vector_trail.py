"""The proof of a patient's trail in two pages, and heads at other depths of the tree (docs/spec/trail.md)."""

import struct
from typing import Any

import vector_blocks as blocks
import vector_transactions as tx
from vector_genesis import CHAIN_ID, VALIDATORS, VALIDATORS_HASH
from vector_primitives import leaf_hash, named_bytes, pack, root, sha256
from vector_state_receipt import DEPTH, SIGNERS, STATE
from vector_trees import entries_of, node, proof

PATIENT = blocks.PATIENT
PHYSICIAN = blocks.PHYSICIAN
KEY = b"trail/" + PATIENT
DENIED = [["access.denied", tx.RECORD, PATIENT, PHYSICIAN, "south", "HRESCH", None], ["call.refused", "purpose", []]]
# Height, transaction, code, events, and the body if the outcome needs it.
HAPPENED: list[tuple[int, bytes, str, list[Any], bytes | None]] = [
    (1, named_bytes("registration"), "ok", [["patient.registered", PATIENT, "north"]], None),
    (1, named_bytes("record"), "ok", [["record.registered", tx.RECORD, PATIENT, "north", "laboratory"]], None),
    (2, tx.REQUEST_DENIED.id, "consent.denied", DENIED, tx.REQUEST_DENIED.body),
    (2, tx.REQUEST.id, "ok", [["access.permitted", *blocks.PERMITTED, tx.CONSENT, None, blocks.UNTIL_MS, None]], None),
    (3, named_bytes("serving"), "ok", [["access.served", *blocks.PERMITTED]], None),
]
ENTRIES = [
    [height, tx.BLOCK_TIME_MS - 1000 * (blocks.HEIGHT - height), pack(["transaction", name, code, events]), body]
    for height, name, code, events, body in HAPPENED
]
DIGESTS = [bytes(32)]
for height, time_ms, outcome, _ in ENTRIES:
    DIGESTS.append(sha256(b"CARETRACE/trail/1", DIGESTS[-1], struct.pack(">QQ", height, time_ms), leaf_hash(outcome)))
VALUE = pack([len(ENTRIES), DIGESTS[-1]])


def head(version: int = 3, depth: int = DEPTH) -> bytes:
    """The state receipt of the head, from a block of a protocol version whose tree is this deep at the key."""
    entries = entries_of(STATE | {KEY: VALUE})
    result = [node("", depth, entries), root(blocks.OUTCOME_LEAVES), len(blocks.OUTCOMES), VALIDATORS_HASH]
    header = list((blocks.HEADER_FIELDS | {"version": version}).values())
    digests = [sha256(b"CARETRACE/header/1", pack(header)), sha256(b"CARETRACE/result/1", pack(result))]
    numbers = struct.pack(">QBQQ", blocks.EPOCH, blocks.COMMIT, blocks.VIEW, blocks.HEIGHT)
    preimage = b"CARETRACE/vote/1" + CHAIN_ID + numbers + b"".join(digests)
    signatures = [VALIDATORS[position].node.sign(preimage) for position in SIGNERS]
    certificate = [blocks.EPOCH, blocks.VIEW, blocks.HEIGHT, *digests, SIGNERS, signatures]
    fields = [b"\xa5state", pack(0), pack(KEY), pack(VALUE), proof(KEY, depth, entries)]
    return b"\x98" + b"".join([*fields, pack(result), pack(header), pack(certificate)])


def trail() -> dict[str, Any]:
    newest = ["trail", 0, PATIENT, head(), 2, DIGESTS[2], ENTRIES[2:], 2 << 14]
    older = ["trail", 0, PATIENT, None, 0, DIGESTS[0], ENTRIES[:2], None]
    depths = [(3, DEPTH + 3, True), (3, DEPTH - 1, False), (2, DEPTH, True), (2, DEPTH + 1, False)]
    return {
        "patient": PATIENT.hex(),
        "time_ms": tx.BLOCK_TIME_MS,
        "digests": [digest.hex() for digest in DIGESTS],
        "pages": [pack(newest).hex(), pack(older).hex()],
        "heads": [
            {"version": version, "families": depth, "valid": is_valid, "receipt": head(version, depth).hex()}
            for version, depth, is_valid in depths
        ],
    }
