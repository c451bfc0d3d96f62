"""In an outage, a command says what its transaction waits for, and whether to repeat it."""

import shlex
import socket
from typing import Any

import pytest

from tests.support.operated_nodes import KNOWN_OUTAGE, Operated

pytestmark = pytest.mark.usefixtures("unhurried")


@pytest.fixture
def outage(network: Operated) -> Operated:
    network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT")
    (network.folder / "k.txt").write_text("Potassium 5.1")
    network.why_not_ready.append(KNOWN_OUTAGE)
    network.chain.is_holding = True
    return network


def timed_out(network: Operated, line: str) -> dict[str, Any]:
    return network.ask(*shlex.split(line), "--timeout", "0.1", exit_code=7)


def add_record(network: Operated) -> dict[str, Any]:
    return timed_out(network, f"record add {network.folder / 'k.txt'} --patient pia --category note")


@pytest.mark.parametrize(
    ("line", "when_sent", "when_looked_up"),
    [
        ("record add {folder}/k.txt --patient pia --category note", "do not add it again", "do not add it again"),
        ("practitioner revoke ben", "Repeating this command does no harm", "repeating it does no harm"),
        ("patient register zoe", "You need not repeat this command", "do not repeat it"),
    ],
)
def test_a_write_and_its_lookup_name_the_lost_quorum_and_say_whether_to_repeat_it(
    outage: Operated, line: str, when_sent: str, when_looked_up: str
) -> None:
    sent = timed_out(outage, line.format(folder=outage.folder))
    transaction = sent["error"]["transaction"]

    looked_up = outage.ask("ledger", "tx", transaction, exit_code=5)

    for answer, advice in ((sent, when_sent), (looked_up, when_looked_up)):
        assert answer["pending"] is True
        assert KNOWN_OUTAGE in answer["error"]["message"]
        assert advice in answer["error"]["message"] + answer["error"]["hint"]


@pytest.mark.parametrize(
    ("option", "hint"), [("--new", "still to add: the 1 file after k.txt"), ("", "the command can be repeated")]
)
def test_of_several_files_those_after_the_pending_one_are_left_to_add(outage: Operated, option: str, hint: str) -> None:
    (outage.folder / "na.txt").write_text("Sodium 140")

    stopped = timed_out(
        outage, f"record add {outage.folder}/k.txt {outage.folder}/na.txt --patient pia {option}".strip()
    )

    assert hint in stopped["error"]["hint"]


def test_a_pending_transaction_keeps_the_codes_of_one_that_no_block_has(outage: Operated) -> None:
    pending = add_record(outage)["error"]["transaction"]

    answers = [outage.ask("ledger", "tx", each, exit_code=5) for each in (pending, pending[:8], "f" * 64, "f" * 8)]

    assert [(each["error"]["code"], each.get("pending")) for each in answers] == [
        ("tx.not_found", True),
        ("transaction.not_found", True),
        ("tx.not_found", None),
        ("transaction.not_found", None),
    ]


def test_a_stored_record_stays_pending_when_its_transaction_leaves_the_mempool(outage: Operated) -> None:
    transaction = add_record(outage)["error"]["transaction"]
    outage.chain.held.clear()

    error = outage.refusal("ledger", "tx", transaction[:8], exit_code=5)

    assert "the record is stored at north" in error["message"]
    assert [each["transaction"] for each in outage.ask("ledger", "pending")["transactions"]] == [transaction]


def test_the_operator_lists_what_waits_until_it_is_committed(outage: Operated) -> None:
    record = add_record(outage)["error"]["transaction"]
    timed_out(outage, "patient register zoe")

    oldest = outage.ask("ledger", "pending", "--limit", "1")
    outage.chain.order_held()

    assert [(each["transaction"], each["member"], each["records"]) for each in oldest["transactions"]] == [
        (record, "north", 1)
    ]
    assert (oldest["total"], oldest["why"]) == (2, KNOWN_OUTAGE)
    assert outage.ask("ledger", "pending")["transactions"] == []
    assert outage.ask("ledger", "tx", record[:8])["status"] == "ok"


def test_if_a_node_on_the_network_does_not_answer_the_error_names_the_other_hospitals(shared: Operated) -> None:
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        address = f"http://pia@127.0.0.1:{not_listening.getsockname()[1]}"

        error = shared.refusal("consent", "list", "pia", "--node", address, exit_code=3)

    assert all(member.name in error["message"] for member in shared.chain.genesis.body.members)
