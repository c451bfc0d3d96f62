"""What a receipt costs where thirty hospitals validate and a block is full.

``python -m tests.caretrace.protocol.test_receipts_of_large_networks`` prints it; docs/spec/receipt.md has them.
"""

import sys
import time

from msgspec.structs import replace
from nacl.bindings import crypto_scalarmult_base

from caretrace.merkle import list_tree
from caretrace.protocol.block import Outcome, Result
from caretrace.protocol.codec import encode
from caretrace.protocol.genesis import Genesis, Member, Parameters, check_body, encode_body
from caretrace.protocol.people import PatientRegistered
from caretrace.protocol.receipt import RECEIPT_VERSION, Receipt, verify_receipt
from caretrace.protocol.signatures import public_key_of
from tests.support.chain import certify_by, make_transaction, seed_of

VALIDATORS = 30
TRANSACTIONS = 512
BYTES_MAX = 8 * 1024
VERIFIED_WITHIN_S = 0.05
NAMES = ["north", *(f"hospital-{number:02}" for number in range(VALIDATORS - 1))]


def large_genesis() -> Genesis:
    members = tuple(
        Member(
            name=name,
            organisation_key=public_key_of(seed_of(f"{name}/organisation")),
            node_key=public_key_of(seed_of(f"{name}/node")),
            service_key=public_key_of(seed_of(f"{name}/service")),
            encryption_key=crypto_scalarmult_base(seed_of(f"{name}/encryption")),
            addresses=(),
            roles=("validator",),
        )
        for name in NAMES
    )
    return check_body(encode_body("large", Parameters(), members))


def receipt_of_a_full_block(genesis: Genesis) -> bytes:
    made = [make_transaction(genesis, number) for number in range(TRANSACTIONS)]
    outcomes = [Outcome("transaction", t.id, "ok", (PatientRegistered(t.body.signers[0], "north"),)) for t in made]
    leaves = [each.leaf for each in made]
    outcome_leaves = [list_tree.leaf_hash(encode(each)) for each in outcomes]
    header = replace(genesis.header, height=9, tx_root=list_tree.root(leaves), tx_count=len(leaves))
    result = Result(bytes(32), list_tree.root(outcome_leaves), len(outcomes), genesis.validators.digest())
    voters = list(enumerate(genesis.validators.validators))[-genesis.validators.quorum :]
    certificate = certify_by(genesis, header, result, [(at, seed_of(f"{each.name}/node")) for at, each in voters])
    at = TRANSACTIONS // 2
    paths = list_tree.inclusion_path(leaves, at), list_tree.inclusion_path(outcome_leaves, at)
    return encode(
        Receipt(
            version=RECEIPT_VERSION,
            envelope=made[at].envelope,
            tx_index=at,
            tx_path=paths[0],
            outcome=outcomes[at],
            outcome_index=at,
            outcome_path=paths[1],
            result=result,
            header=header,
            certificate=certificate,
        )
    )


def test_a_receipt_of_thirty_validators_is_at_most_8_kib_and_verifies_in_50_ms() -> None:
    genesis = large_genesis()
    receipt = receipt_of_a_full_block(genesis)
    took_s = []
    for _ in range(5):
        start_s = time.process_time()
        proven = verify_receipt(receipt, genesis)
        took_s.append(time.process_time() - start_s)

    assert len(proven.signers) == proven.quorum == 20
    assert len(receipt) <= BYTES_MAX
    assert min(took_s) <= VERIFIED_WITHIN_S, f"{len(receipt)} bytes, {1000 * min(took_s):.1f} ms"


def main() -> None:
    genesis = large_genesis()
    receipt = receipt_of_a_full_block(genesis)
    took_s = []
    for _ in range(50):
        start_s = time.process_time()
        verify_receipt(receipt, genesis)
        took_s.append(time.process_time() - start_s)
    median_ms = 1000 * sorted(took_s)[len(took_s) // 2]
    text = (
        f"{VALIDATORS} validators, {TRANSACTIONS} transactions: {len(receipt)} bytes, verified in {median_ms:.1f} ms\n"
    )
    sys.stdout.write(text)


if __name__ == "__main__":
    main()
