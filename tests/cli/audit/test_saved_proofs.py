"""An auditor saves the proof of one trail, and verifies it and a receipt with only the installed product."""

import subprocess
import sys

import pytest

from tests.cli.conftest import enrol
from tests.support.audit_trail_ledger import tell
from tests.support.operated_nodes import operated

pytestmark = pytest.mark.slow


def test_a_saved_proof_is_verified_by_the_command_and_by_its_own_scripts_and_a_changed_one_by_neither(tmp_path):
    saved = tmp_path / "proof"
    with operated(tmp_path) as network:
        enrol(network)
        tell(network)
        trail = network.ask("audit", "patient", "pia", "--save", str(saved), "--node", "south", "--whole-ledger")
        receipt = tmp_path / "line.receipt"
        network.ask("receipt", "get", trail["entries"][-1]["transaction"], "--out", str(receipt), "--node", "north")
        (proof,) = saved.glob("*.proof")
        genesis = ("--genesis", str(saved / "genesis.json"))

        def script(name, file):
            command = [sys.executable, saved / name, file, *genesis]
            return subprocess.run(command, capture_output=True, check=False).returncode

        proved = network.ask("receipt", "verify", str(proof), *genesis)
        assert (proved["patient"], proved["earlier_outcomes"]) == (network.ask("key", "show", "pia")["did"], 0)
        assert proved["outcomes"] > 2
        assert (trail["complete"], script("verify_export.py", proof), script("verify_receipt.py", receipt)) == (
            True,
            0,
            0,
        )

        proof.write_bytes(proof.read_bytes().replace(b"consent.granted", b"consent.revoked"))
        assert network.ask("receipt", "verify", str(proof), *genesis, exit_code=6)["error"]["code"] == "receipt.invalid"
        assert script("verify_export.py", proof) == 6
