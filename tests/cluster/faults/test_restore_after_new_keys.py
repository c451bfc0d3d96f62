"""From protocol version 9 on, a node that has just changed its keys can be restored, and votes."""

import shutil

import pytest

from tests.support.running_network import running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_a_backup_from_before_todays_keys_comes_back_with_its_vote(tmp_path_factory, tmp_path):
    with running_network(tmp_path_factory.mktemp("n") / "net", "--protocol", "9") as network:
        home = network.place("west").home
        own = ("--home", str(home))
        backups, key, keys, proof, epochs = (str(tmp_path / name) for name in ("b", "k", "keys", "proof", "epochs"))
        cold = str(network.folder / "cold" / "west-organisation.key")
        recipient = network.ask("backup", "key", key, "--no-passphrase")["recipient"]
        network.ask("backup", "create", backups, "--to", recipient, *own)
        network.ask("members", "rekey", "--key", cold, *own)
        network.kill("west")
        shutil.rmtree(home)
        restore = ("restore", backups, "--key", key, "--organisation-key", cold, *own)

        assert network.ask(*restore, exit_code=3)["diagnosis"] == "own_keys_replaced"
        card = str(home / "new-card.json")
        network.ask("members", "rekey", "--card", card, "--out", keys, "--node", "south")
        network.ask("members", "sign", keys, "--card", card, "--key", cold, "--yes")
        network.ask("members", "send", keys, "--node", "south")
        network.ask("receipt", "state", "member", "west", "--out", proof, "--node", "south")
        network.ask("ledger", "export", "--epochs", "--out", epochs, "--node", "south")
        network.ask("members", "rekey", "--appointed", proof, "--epochs", epochs, *own)
        network.ask(*restore)

        network.start("west")
        until(lambda: network.status("west")["ready"])
        network.kill("east")
        network.ask("key", "new", "uli", "--no-passphrase")
        assert network.ask("patient", "register", "--as", "uli", "--node", "west")["status"] == "ok"
