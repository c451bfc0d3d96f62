"""A record was read too often for a certificate: its patient proves the erasure and the reads in other ways."""

import csv
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from caretrace.protocol.erasure_certificate import HOLDERS, HoldersEntry
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import DestroyedRecord
from cli.commands.record import erasure
from tests.cli.conftest import enrol
from tests.support.operated_nodes import Operated, operated
from tests.support.small_ledger import service

pytestmark = pytest.mark.slow

READS = 3
NORTH = ("--node", "north")


@pytest.fixture(scope="module")
def erased(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Operated, str]]:
    """A network, and a record that ben has read several times before north destroyed it."""
    with operated(tmp_path_factory.mktemp("erased")) as network:
        enrol(network)
        note = network.folder / "note.txt"
        note.write_text("read often")
        record = network.ask("record", "add", str(note), "--patient", "pia", "--category", "note", *NORTH)["record"]
        network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", *NORTH)
        for count in range(READS):
            out = str(network.folder / f"read-{count}")
            network.ask("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--out", out, "--node", "south")
        network.ask("record", "erase", record, "--as", "pia", *NORTH)
        network.chain.do("record.destroyed", DestroyedRecord(IdKind.RECORD.parse(record)), [service("north")])
        yield network, record


@pytest.mark.parametrize("limit", ["RECEIPTS_MAX", "CERTIFICATE_BYTES_MAX"])
def test_a_certificate_has_all_readers_up_to_a_limit_and_is_not_written_above_it(
    erased: tuple[Operated, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    network, record = erased
    certify = ("record", "erasure", record, *NORTH, "--out")
    out = tmp_path / "certificate"
    needed = READS + 2 if limit == "RECEIPTS_MAX" else network.ask(*certify, str(tmp_path / "measured"))["bytes"]

    monkeypatch.setattr(erasure, limit, needed - 1)
    assert network.refusal(*certify, str(out), exit_code=1)["code"] == "certificate.too_large"
    assert not out.exists()

    monkeypatch.setattr(erasure, limit, needed)
    network.ask(*certify, str(out))
    assert len(network.ask("receipt", "verify", str(out))["readers"]) == READS


def test_the_commands_in_the_hint_prove_the_erasure_and_every_read_offline(
    erased: tuple[Operated, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    network, record = erased
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(erasure, "RECEIPTS_MAX", READS)
    hint = network.refusal("record", "erasure", record, "--out", "certificate", *NORTH, exit_code=1)["hint"]
    prove_holders, export = (command.split() for command in re.findall(r"caretrace ([^;]+)", hint))

    proof = network.ask(*prove_holders, *NORTH)["file"]
    network.ask(*export, "--as", "pia", *NORTH)

    proven = network.ask("receipt", "verify", proof, "--genesis", str(network.genesis_file))
    entry = msgspec.msgpack.decode(bytes.fromhex(proven["value"]), type=HoldersEntry)
    assert (proven["key"], entry.status()) == (HOLDERS.key(IdKind.RECORD.parse(record)).hex(), "complete")
    subprocess.run([sys.executable, "verify_export.py"], cwd="FOLDER", check=True)
    trail = csv.DictReader(Path("FOLDER/trail.csv").read_text().splitlines())
    actions = [each["action"] for each in trail if each["record"] == record]
    assert actions == ["add-record", *["read"] * READS, "request-erasure", "destroy-record"]
