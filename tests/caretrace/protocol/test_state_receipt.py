import pytest
from msgspec.structs import replace

from caretrace.protocol.codec import encode
from caretrace.protocol.receipt import STATE_RECEIPT, ReceiptError, StateReceipt, is_state_receipt, verify_state_receipt
from tests.support.vectors import vector_bytes, vector_genesis

NAMES = ["receipt-state.bin", "receipt-state-absent.bin"]


def good(name: str = "receipt-state.bin") -> StateReceipt:
    return STATE_RECEIPT.decode(vector_bytes(name))


def refused(receipt: StateReceipt) -> str:
    with pytest.raises(ReceiptError) as error:
        verify_state_receipt(encode(receipt), vector_genesis())
    return str(error.value)


def test_it_proves_what_stands_under_a_key_and_that_nothing_stands_under_another() -> None:
    present, absent = (verify_state_receipt(vector_bytes(name), vector_genesis()) for name in NAMES)

    assert (present.key, absent.key, absent.value) == (b"person/7", b"person/nobody", None)
    assert present.value == good().value
    assert present.value is not None
    assert (present.signers, present.quorum, present.header.height) == (("east", "north", "west"), 3, 3)


@pytest.mark.parametrize("name", NAMES)
def test_it_is_told_from_the_receipt_of_a_transaction_by_its_first_bytes(name: str) -> None:
    assert is_state_receipt(vector_bytes(name))
    assert not is_state_receipt(vector_bytes("receipt.bin"))
    assert not is_state_receipt(b"")


@pytest.mark.parametrize("name", NAMES)
def test_no_byte_of_it_can_be_changed_or_left_out_but_to_prove_that_another_key_is_absent_too(name: str) -> None:
    data = vector_bytes(name)
    genesis = vector_genesis()
    proven = []
    for at in range(0, len(data), 2):
        for changed in (data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :], data[:at] + data[at + 1 :], data[:at]):
            try:
                proven.append(verify_state_receipt(changed, genesis))
            except ReceiptError:
                continue

    present = {f"person/{number}".encode() for number in range(24)}
    assert all(each.value is None and each.key not in present for each in proven)
    assert bool(proven) is ("absent" in name)


def test_a_value_cannot_be_denied_nor_one_made_up() -> None:
    assert "another value" in refused(replace(good(), value=None))
    assert "another value" in refused(replace(good("receipt-state-absent.bin"), value=b""))
    assert "another value" in refused(replace(good(), value=b"\x90"))


def test_the_proof_of_another_key_proves_nothing_of_this_one() -> None:
    other = good("receipt-state-absent.bin")

    assert "another value" in refused(replace(good(), proof=other.proof))
    assert refused(replace(other, key=b"person/7"))


def test_a_proof_of_a_tree_of_another_depth_is_refused() -> None:
    receipt = good()
    proof = replace(receipt.proof, families=receipt.proof.families[1:])

    assert "not of this network's tree" in refused(replace(receipt, proof=proof))


def test_a_result_that_the_quorum_did_not_sign_is_refused() -> None:
    receipt = good()
    other = replace(good().result, outcome_count=7)

    assert "another result" in refused(replace(receipt, result=other))


def test_an_unknown_version_is_refused() -> None:
    assert "version" in refused(replace(good(), version=1))
