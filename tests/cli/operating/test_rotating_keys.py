import os
from pathlib import Path

import pytest

from caretrace.keys.did import parse_did
from caretrace.keys.keyfile import create_key_file, new_secrets
from tests.support.operated_nodes import Operated

pytestmark = pytest.mark.slow


def grant(network: Operated, *more: str) -> tuple[str, ...]:
    return ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north", *more)


def test_a_patient_goes_on_under_new_keys_and_the_same_did(network: Operated) -> None:
    before = network.ask("key", "show", "pia")
    consent = network.ask(*grant(network))["consent"]

    rotated = network.ask("key", "rotate", "pia", "--node", "north")
    after = network.ask("key", "show", "pia")

    assert rotated["did"] == after["did"] == before["did"]
    assert rotated["signing_key"] == after["signing_key"] != before["signing_key"]
    shown = network.ask("patient", "show", "pia", "--node", "south")
    assert (shown["signing_key"], shown["sealing_key"]) == (after["signing_key"], after["sealing_key"])
    assert network.ask("consent", "revoke", consent, "--node", "north")["status"] == "ok"
    assert network.ask(*grant(network))["status"] == "ok"
    assert network.ask("key", "rotate", "pia", "--node", "north")["did"] == before["did"]
    assert [key["name"] for key in network.ask("key", "list")["keys"]] == ["ben", "pia"]


def test_what_the_old_key_signs_is_taken_nowhere(network: Operated) -> None:
    wallet = network.folder / "wallet"
    stolen = (wallet / "pia.key").read_bytes()
    retired = Path(network.ask("key", "rotate", "pia", "--node", "north")["retired"])

    assert retired.read_bytes() == stolen
    assert retired.stat().st_mode & 0o777 == 0o600
    os.replace(retired, wallet / "pia.key")
    assert network.refusal(*grant(network), exit_code=1)["code"] == "tx.payer_unbound"


def test_a_practitioner_reads_with_new_keys(network: Operated) -> None:
    (network.folder / "scan.txt").write_text("scan")
    add = ("record", "add", str(network.folder / "scan.txt"), "--patient", "pia", "--category", "imaging")
    record = network.ask(*add, "--node", "north")["record"]
    network.ask(*grant(network))
    network.ask("key", "rotate", "ben", "--node", "south")

    out = network.folder / "read.txt"
    get = ("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south", "--out", str(out))

    assert network.ask(*get)["status"] == "ok"
    assert out.read_text() == "scan"


def test_a_rotation_that_was_interrupted_before_the_ledger_heard_is_finished_by_the_same_command(
    network: Operated,
) -> None:
    wallet = network.folder / "wallet"
    did = parse_did(network.ask("key", "show", "pia")["did"])
    made = create_key_file(wallet / "pia.next", "patient", new_secrets("patient"), None, inception=did)

    finished = network.ask("key", "rotate", "pia", "--node", "north")

    assert finished["signing_key"] == made.public["signing"].hex()
    assert not (wallet / "pia.next").exists()
    assert network.ask(*grant(network))["status"] == "ok"


def test_a_rotation_that_was_interrupted_after_the_ledger_named_the_keys_is_finished_by_the_same_command(
    network: Operated,
) -> None:
    wallet = network.folder / "wallet"
    rotated = network.ask("key", "rotate", "pia", "--node", "north")
    (wallet / "pia.key").rename(wallet / "pia.next")
    (wallet / "retired").joinpath(Path(rotated["retired"]).name).rename(wallet / "pia.key")

    finished = network.ask("key", "rotate", "pia", "--node", "north")

    assert finished["signing_key"] == rotated["signing_key"] == network.ask("key", "show", "pia")["signing_key"]
    assert "transaction" not in finished


def test_a_rotation_that_no_node_takes_leaves_the_old_keys_at_work(network: Operated) -> None:
    before = network.ask("key", "show", "pia")

    assert network.refusal("key", "rotate", "pia", "--node", "nowhere", exit_code=2)["code"] == "usage"

    assert network.ask("key", "show", "pia") == before


def test_an_organisations_key_is_not_rotated_as_a_persons(network: Operated) -> None:
    network.ask("key", "new", "board", "--kind", "organisation", "--no-passphrase")

    assert network.refusal("key", "rotate", "board", "--node", "north", exit_code=1)["code"] == "keyfile.wrong_kind"
