"""A restore is one command, also within a day of a change of keys, and from a backup that is older than these."""

import shutil

import pytest

from cli.home import save_settings
from node.settings.home import Home
from tests.support.running_network import running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_a_node_that_cannot_get_new_keys_yet_serves_and_is_restored_again(tmp_path):
    """Before version 9, a node's keys change only once a day."""
    with running_network(tmp_path / "net", "--protocol", "8") as network:
        network.enrol()
        network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
        home = network.place("north").home
        at_home = ("--home", str(home))
        (backups := tmp_path / "backups").mkdir()
        key = str(tmp_path / "backup.key")
        cold = str(network.folder / "cold" / "north-organisation.key")
        recipient = network.ask("backup", "key", key, "--no-passphrase")["recipient"]
        save_settings(Home(home), {"backup_folder": str(backups), "backup_to": [recipient], "backup_ledger": "off"})
        records = [network.add_record()]
        older = network.ask("backup", "create", *at_home)["backup"]
        network.ask("members", "rekey", "--key", cold, *at_home)
        network.restart("north")
        network.ask("backup", "create", *at_home)

        def lose_and_restore(*options):
            network.kill("north")
            shutil.rmtree(home)
            done = network.ask("restore", str(backups), "--key", key, "--organisation-key", cold, *at_home, *options)
            network.ask("start", "--background", *at_home)
            until(lambda: network.status("north")["quorum"]["have"] >= 3 and network.is_level("south", "east"))
            return done

        first = lose_and_restore("--set", older)
        until(lambda: all(each["code"] != "journal_behind" for each in network.status("north")["conditions"]))
        records.append(network.add_record())
        second = lose_and_restore()

        assert ("not the newest" in first["gap"], second["gap"]) == (True, None)
        assert "members rekey" in first["next"]["rekey"] == second["next"]["rekey"]
        assert "vote again, from" in network.status("north")["why_not"][0]
        for record in records:
            read = ("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south")
            assert network.ask(*read, "--out", str(tmp_path / record))["record"] == record
