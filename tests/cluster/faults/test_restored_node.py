"""A hospital loses the disk of its node, and makes a new one of last night's backup, in a network that went on."""

import os
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.client.wallet import Wallet
from caretrace.keys.keyfile import load_key_file, seal_anew
from caretrace.protocol.genesis import load_file
from cli.commands.restore.ownership import chown_home
from node.settings.home import Home
from tests.support.running_network import RunningNetwork, running_network, until
from tests.support.service_user_homes import SERVICE
from tests.support.source_tree import ROOT
from tests.support.store_damage import rows_in

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("n") / "net") as running:
        running.enrol()
        running.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
        yield running


def reading(network: RunningNetwork, record: str) -> tuple[str, ...]:
    """How ben of south reads."""
    out = str(network.folder / "read.json")
    return ("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south", "--out", out)


def status(network: RunningNetwork) -> Json:
    try:
        return network.status("north")
    except CareTraceError:
        return {"height": -1}


def test_after_a_lost_disk_all_is_read_again_but_what_was_erased_and_the_node_votes_with_new_keys(
    network: RunningNetwork, tmp_path: Path
) -> None:
    home = network.place("north").home
    backups = str(tmp_path / "backups")
    key = str(tmp_path / "north-backup.key")
    kept = network.add_record()
    erased = network.add_record()
    recipient = network.ask("backup", "key", key, "--no-passphrase")["recipient"]
    made = network.ask("backup", "create", backups, "--to", recipient, "--home", str(home))
    verified = network.ask("backup", "verify", backups, "--key", key)
    network.ask("record", "erase", erased, "--as", "pia", "--node", "north")
    until(lambda: network.ask("record", "erasure", erased, "--node", "south")["status"] == "complete")
    network.kill("north")
    shutil.rmtree(home)

    restored = network.ask("restore", backups, "--key", key, "--home", str(home))
    brought_back = len(rows_in(home, "record"))
    node = network.begin("start", "--home", str(home))
    try:
        until(lambda: status(network)["height"] == network.status("south")["height"])
        until(lambda: len(rows_in(home, "record")) == 1)
        network.ask(*reading(network, kept))
        refused = network.refusal(*reading(network, erased), exit_code=4)
        follows = status(network)
        cold = str(network.folder / "cold" / "north-organisation.key")
        network.ask("members", "rekey", "--home", str(home), "--key", cold)
    finally:
        node.terminate()
        node.communicate()
    network.start("north")

    assert (made["ciphertexts"], verified["records"], restored["ciphertexts"], brought_back) == (2, 2, 2, 2)
    assert refused["code"] == "record.erased"
    assert not follows["ready"]
    assert "non-voting and only follows" in follows["why_not"][0]
    assert network.ask(*reading(network, kept))["record"] == kept
    assert network.ask("vault", "verify", "--node", "north")["records"] == 1
    certificate = str(tmp_path / "erased.certificate")
    epochs = str(tmp_path / "epochs.bin")
    network.ask("record", "erasure", erased, "--out", certificate, "--node", "north")
    network.ask("ledger", "export", "--epochs", "--out", epochs, "--node", "south")
    genesis = str(network.folder / "genesis.json")
    assert network.ask("receipt", "verify", certificate, "--genesis", genesis, "--epochs", epochs)["valid"]


def test_one_command_brings_a_home_back_with_its_vote_and_lists_what_is_lost(
    network: RunningNetwork, tmp_path: Path
) -> None:
    home = network.place("west").home
    backups = str(tmp_path / "backups")
    key = str(tmp_path / "backup.key")
    (tmp_path / "passphrase").write_text("correct horse")
    (tmp_path / "wrong").write_text("wrong horse")
    network.ask("key", "new", "uli", "--no-passphrase")
    network.ask("patient", "register", "--as", "uli", "--node", "west")
    network.kill("west")
    keys = load_key_file(home / "keys" / "node.key")
    seal_anew(keys, keys.open_secrets(None), b"correct horse")
    recipient = network.ask("backup", "key", key, "--no-passphrase")["recipient"]
    network.ask("backup", "create", backups, "--to", recipient, "--home", str(home))
    seal_anew(load_key_file(keys.path), keys.open_secrets(None), None)
    network.start("west")
    until(network.is_level)
    add = ("record", "add", str(tmp_path / "wrong"), "--patient", "uli", "--category", "note", "--node", "west")
    lost = network.ask(*add)["record"]
    network.kill("west")
    shutil.rmtree(home)
    # As the Debian package leaves it on a new machine, if the test may do that.
    home.mkdir(mode=0o700)
    os.chown(home, owner := os.geteuid() or SERVICE, -1)
    cold = str(network.folder / "cold" / "west-organisation.key")
    command = ("restore", backups, "--key", key, "--home", str(home), "--organisation-key", cold)

    other_network = (ROOT / "tests/vectors/genesis.json").read_bytes()
    Wallet(tmp_path / "wallet").keep_pin(load_file(other_network).chain_id, other_network, str(home))
    operator = replace(network, more=(("CARETRACE_WALLET", str(tmp_path / "wallet")),))

    refused = operator.run(*command, "--node-passphrase-file", str(tmp_path / "wrong"))
    answer = operator.ask(*command, "--node-passphrase-file", str(tmp_path / "passphrase"), exit_code=6)

    assert {path.lstat().st_uid for path in (home, *home.rglob("*"))} == {owner}
    chown_home(Home(home), (os.geteuid(), os.getegid()))
    for path in (Home(home).key_file, *Home(home).retired_key_files):
        file = load_key_file(path)
        seal_anew(file, file.open_secrets(b"correct horse"), None)
    network.start("west")
    until(lambda: network.status("west")["ready"])
    assert "passphrase.wrong" in refused.stderr
    assert [each["name"] for each in answer["damaged"]] == [lost]
    assert "records_missing" in [e["code"] for e in network.ask("health", "--node", "west", exit_code=8)["faults"]]
    assert network.ask("health", "--ready", "--node", "west")["ready"]


def test_after_a_lost_disk_without_a_backup_the_records_come_back_that_another_hospital_holds(
    network: RunningNetwork,
) -> None:
    east = network.place("east")
    cold = str(network.folder / "cold" / "east-organisation.key")
    network.ask("key", "new", "ola", "--no-passphrase")
    network.ask("patient", "register", "--as", "ola", "--node", "east")
    grant = ("consent", "grant", "--patient", "ola", "--purpose", "TREAT", "--node", "east")
    network.ask(*grant, "--to", "ben")
    network.ask(*grant, "--to", "west", "--action", "share")
    (network.folder / "note.txt").write_text("held by two")
    add = ("record", "add", str(network.folder / "note.txt"), "--patient", "ola", "--category", "note")
    record = network.ask(*add, "--node", "east")["record"]
    network.ask("record", "hold", record, "--node", "west")
    network.kill("east")
    shutil.rmtree(east.home)

    where = ("--home", str(east.home), "--port", east.p2p.rpartition("/")[2], "--http", east.http)
    network.ask("init", "--name", "east", *where, "--rejoin", cold, "--no-passphrase")
    card = str(east.home / "card.json")
    own = ("--home", str(east.home))
    keys, proof, epochs, invite = (str(network.folder / name) for name in ("keys.json", "proof", "epochs", "invite"))
    until(lambda: not any(peer["connected"] for peer in network.status("south")["peers"] if peer["name"] == "east"))
    network.ask("members", "rekey", "--card", card, "--out", keys, "--node", "south")
    network.ask("members", "sign", keys, "--card", card, "--key", cold, "--yes")
    network.ask("members", "send", keys, "--node", "south")
    network.ask("receipt", "state", "member", "east", "--out", proof, "--node", "south")
    network.ask("ledger", "export", "--epochs", "--out", epochs, "--node", "south")
    network.ask("members", "invite", "east", "--out", invite, "--node", "south")
    network.ask("join", invite, "--no-start", *own)
    network.ask("members", "rekey", "--appointed", proof, "--epochs", epochs, *own)
    network.start("east")
    until(network.is_level)
    until(lambda: all(peer["connected"] for peer in network.status("east")["peers"]))
    restored = network.ask("vault", "verify", "--fetch", "--node", "east")["restored"]
    network.kill("west")

    assert restored == [record]
    assert network.ask(*reading(network, record))["record"] == record
