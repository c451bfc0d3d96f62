"""Every kind of file that left a node of 77cfba0 opens with the program of today, without any node."""

import subprocess
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests.support.source_tree import ROOT
from tests.support.stored_files import Stored


def test_a_ledger_verifies_from_genesis_to_its_head(stored: Stored) -> None:
    data = str(stored.folder / "network" / "north" / "data")

    report = stored.ask("ledger", "verify", "--data", data, "--genesis", stored.genesis)

    height = stored.expected["height"]
    assert (report["ok"], report["from"], report["to"], report["blocks"]) == (True, 0, height, height)


@pytest.mark.parametrize(
    ("name", "code"), [("served", "ok"), ("refused", "signers.count"), ("denied", "consent.denied")]
)
@pytest.mark.parametrize("epochs", ["epochs.bin", "network.recovery"])
def test_a_receipt_of_a_transaction_verifies(stored: Stored, name: str, code: str, epochs: str) -> None:
    verify = ("receipt", "verify", stored.file(f"{name}.receipt"), "--genesis", stored.genesis)

    proven = stored.ask(*verify, "--epochs", stored.file(epochs))

    assert (proven["transaction"], proven["status"]) == (stored.expected[name], code)


def test_a_receipt_of_the_state_proves_an_entry_or_that_there_is_none(stored: Stored) -> None:
    more = ("--genesis", stored.genesis, "--epochs", stored.file("epochs.bin"))

    member = stored.ask("receipt", "verify", stored.file("member.receipt"), *more)
    case = stored.ask("receipt", "verify", stored.file("absent.receipt"), *more)

    assert (bytes.fromhex(member["key"]), member["present"]) == (b"member/north", True)
    assert (bytes.fromhex(case["key"]), case["present"]) == (b"case/" + bytes(32), False)


def test_an_invite_leads_a_new_hospital_to_the_network(stored: Stored) -> None:
    home = str(stored.folder / "harbour")

    joined = stored.ask("join", stored.file("harbour.invite"), "--home", home, "--no-start")

    assert joined["chain_id"] == stored.expected["chain_id"]
    assert joined["members"] == ["east", "north", "south", "west"]


def test_a_backup_opens_every_record_and_becomes_a_home_again(stored: Stored, tmp_path: Path) -> None:
    backups = stored.file("backups")
    key = stored.file("backup.key")
    records = stored.expected["vault"]["records"]

    verified = stored.ask("backup", "verify", backups, "--key", key)
    restored = stored.ask("restore", backups, "--key", key, "--home", str(tmp_path / "north"))

    assert (verified["ok"], verified["records"]) == (True, records)
    assert (restored["ok"], restored["member"], restored["ciphertexts"]) == (True, "north", records)


def test_a_patients_export_is_verified_by_its_own_verifier_and_by_that_of_today(stored: Stored, tmp_path: Path) -> None:
    with ZipFile(stored.file("pia.zip")) as archive:
        archive.extractall(tmp_path)
    verifiers = [tmp_path / "pia" / "verify_export.py", ROOT / "scripts" / "verify_export.py"]

    said = [subprocess.check_output([sys.executable, each, tmp_path / "pia"], text=True) for each in verifiers]

    assert said[0].startswith("proved: ")
    assert said[0].endswith(" 1 records\n")
    # Today's verifier says "proved" only if no line can be missing.
    assert said[1].startswith(said[0].replace("proved", "verified"))
