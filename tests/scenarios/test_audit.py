"""Who saw what: the patient, both hospitals' privacy officers, an auditor and an outsider look at the same readings.

Pia's result lies at north. Ben of south is refused, reads it under her consent, then for public health, and once in an
emergency. Everybody finds the same lines, each in the view that is theirs, and whoever believes nobody has a receipt.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.running_network import RunningNetwork, running_network
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("n") / "net", is_one_story=True) as running:
        running.enrol()
        yield running


def test_everybody_sees_the_same_readings_each_from_their_side(network: RunningNetwork, tmp_path: Path) -> None:
    record = network.add_record()
    out = str(tmp_path / "result.json")
    reading = ("record", "get", record, "--as", "ben", "--out", out, "--node", "south")
    granting = ("consent", "grant", "--patient", "pia", "--to", "ben", "--node", "north")

    # Ben is refused, then permitted; he reads for treatment, twice for public health, and once in an emergency.
    assert network.refusal(*reading, "--purpose", "TREAT", exit_code=4)["code"] == "consent.denied"
    network.ask(*granting, "--purpose", "TREAT", "--purpose", "PUBHLTH")
    for purpose in ("TREAT", "PUBHLTH", "PUBHLTH"):
        network.ask(*reading, "--purpose", purpose)
    emergency = ("access", "emergency", "--patient", "pia", "--reason", "OVRER", "--as", "ben", "--node", "south")
    case = network.ask(*emergency, "--words", "found unconscious")["case"]
    read = network.ask(*reading, "--case", case)

    # Pia sees who asked, for what, and what came of it, the refusal too. Any node says the same.
    trail = network.ask("audit", "patient", "pia", "--node", "north")["entries"]
    reads = [(line["purpose"], line["code"], line["served"]) for line in trail if line["action"] == "read"]
    assert reads == [
        ("TREAT", "consent.denied", None),
        ("TREAT", "ok", True),
        ("PUBHLTH", "ok", True),
        ("PUBHLTH", "ok", True),
        ("ETREAT", "ok", True),
    ]
    assert network.ask("audit", "patient", "pia", "--node", "west")["entries"] == trail
    of_ben = network.ask("audit", "practitioner", "ben", "--node", "south")["entries"]
    assert [line for line in of_ben if line["action"] == "read"] == [line for line in trail if line["action"] == "read"]

    # The officers' day: north has an emergency to judge and sees who read; south sees what ben read elsewhere.
    north = network.ask("audit", "member", "--from", "1d", "--node", "north")
    south = network.ask("audit", "member", "--from", "1d", "--node", "south")
    assert north["counts"] == {"review-due": 1, "refused": 1, "read-here": 4}
    assert south["counts"] == {"emergency-open": 1, "refused": 1, "read-elsewhere": 4}
    assert north["entries"][0]["case"] == case
    network.ask("access", "review", case, "--verdict", "unjustified", "--node", "north")

    # What pia is owed an account of: not the treatment, but public health, and the emergency that was none.
    owed = network.ask("audit", "disclosures", "pia", "--fold", "--node", "north")
    assert [(each["purpose"], each["count"]) for each in owed["disclosures"]] == [
        ("public health", 2),
        ("emergency treatment", 1),
    ]
    assert [(each["why"], each["count"]) for each in owed["excluded"]] == [("care", 1)]

    # An auditor at west finds one irregularity in all that happened.
    found = network.ask("audit", "network", "--node", "west")
    assert [(line["finding"], line["case"]) for line in found["entries"]] == [("unjustified", case)]

    # An outsider believes none of them. One page of Python and the genesis file say that north served that reading.
    receipt = tmp_path / "read.receipt"
    network.ask("receipt", "get", read["served"], "--out", str(receipt), "--node", "south")
    genesis = network.folder / "genesis.json"
    proven = outsider(receipt, genesis)
    assert (proven["valid"], proven["method"], proven["status"]) == (True, "access.served", "ok")
    assert len(proven["signers"]) >= proven["quorum"] == 3
    forged = bytearray(receipt.read_bytes())
    forged[len(forged) // 2] ^= 1
    receipt.write_bytes(forged)
    assert not outsider(receipt, genesis)["valid"]


def outsider(receipt: Path, genesis: Path) -> dict[str, object]:
    """What the one-page verifier says, in a folder where nothing of ours is."""
    page = str(ROOT / "scripts" / "verify_receipt.py")
    command = [sys.executable, "-I", page, str(receipt), "--genesis", str(genesis)]
    done = subprocess.run(command, cwd=receipt.parent, capture_output=True, text=True, timeout=60, check=False)
    answer: dict[str, object] = json.loads(done.stdout)
    return answer


def test_a_patient_takes_the_whole_file_along(network: RunningNetwork, tmp_path: Path) -> None:
    network.ask("key", "new", "ives", "--no-passphrase")
    network.ask("patient", "register", "--as", "ives", "--node", "north")
    network.add_record("ives")

    export = ("patient", "export", "--as", "ives", "--out", str(tmp_path / "file"), "--node", "north")
    answer = network.ask(*export)

    check = [sys.executable, str(tmp_path / "file" / "verify_export.py")]
    done = subprocess.run(check, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert (answer["records"], answer["missing"], done.returncode) == (1, [], 0), done.stdout
