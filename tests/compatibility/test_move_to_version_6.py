"""A network votes for protocol version 6. The programs of 0.6.0 and 0.7.0 keep working, and hide no disclosure."""

import subprocess
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from caretrace.client.http import Json
from testnet.cluster import physician_token
from testnet.gateway_bench import FhirClient
from tests.support.past_release import VERSION_4, VERSION_5, past_release
from tests.support.running_network import RunningNetwork, running_network, until
from tests.support.upgrades import accept_upgrade

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def ask(network: RunningNetwork, command: str) -> Json:
    return network.ask(*command.split())


def vote_for(network: RunningNetwork, version: int) -> str:
    """Move to a version, and return the record whose registration made its first block."""
    accept_upgrade(network, version, "north", "south", "east")
    begins_ms = network.status("north")["protocol"].get("upgrade", {}).get("at_ms", 0)
    until(lambda: time.time() * 1000 > begins_ms, 400)
    return network.add_record()


def read_by_login(network: RunningNetwork, record: str) -> None:
    south = network.place("south")
    with closing(FhirClient(f"http://{south.gateway}/fhir", physician_token(network.cluster, south, 0))) as client:
        assert client.ask(f"/Observation/{record}")["status"] == "final"
    network.settle()


def test_older_programs_list_a_disclosure_and_say_that_they_cannot_explain_its_proof(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    folder, drafts = tmp_path_factory.mktemp("u") / "net", {"CARETRACE_DRAFT_PROTOCOL": "true"}
    with running_network(folder, "--gateway", "--protocol", "4", environment=drafts, is_one_story=True) as new:
        new.enrol()
        ask(new, "consent grant --patient pia --as pia --to south --purpose TREAT --node north")
        read_by_login(new, vote_for(new, 5))
        read_by_login(new, record := vote_for(new, 6))
        proved = ask(new, "audit patient pia --prove --node east")
        permitted, disclosed = (each for each in proved["entries"] if each["action"] == "read")
        transaction, short_id = disclosed["transaction"], disclosed["access"][:10]

        assert permitted["transaction"] != permitted["served_transaction"]
        assert (proved["complete"], disclosed["record"], disclosed["served_transaction"]) == (True, record, transaction)
        assert ask(new, f"access login {short_id} --node south")["access"] == disclosed["access"]
        assert ask(new, "ledger verify --node west")["ok"] is True
        for name in (VERSION_5, VERSION_4):
            release, out = past_release(name), tmp_path / name
            old = replace(new, program=release.program)
            assert disclosed in ask(old, "audit patient pia --node north")["entries"]
            assert ask(old, f"access show {short_id} --node north")["transaction"] == transaction
            ask(old, f"receipt get {transaction} --out {out}.receipt --node north")
            ask(old, f"record get {record} --purpose TREAT --as ben --out {out}.json --node south")
            ask(old, f"patient export --as pia --out {out} --node north")
            verify = [release.python, "-E", release.folder / "scripts" / "verify_export.py", out]
            for done in (
                old.run("audit", "patient", "pia", "--prove", "--node", "east"),
                subprocess.run(verify, capture_output=True, text=True, check=False),
            ):
                said = " ".join((done.stdout + done.stderr).split())
                assert done.returncode == 0, said
                assert f"{transaction[:12]}: a line of a newer kind, not explained here (access.disclosed)" in said
