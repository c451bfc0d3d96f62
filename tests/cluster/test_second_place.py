"""A node whose keys have a passphrase is no test node, so it takes patient data only with a second place."""

import pytest

from caretrace.keys.keyfile import create_key_file, load_key_file
from cli.home import save_settings
from node.settings.home import Home
from testnet.demo_transfer import send_by_mllp
from tests.support.feeding_hospital import Hospital
from tests.support.running_network import running_network

pytestmark = pytest.mark.cluster


def test_a_new_node_takes_only_opt_outs_until_it_has_a_second_place_and_then_never_stops(tmp_path):
    with running_network(tmp_path / "net") as network:
        network.enrol()
        north = Hospital(network, "north", "4711")
        north.connect_feed()
        home = Home(network.place("north").home)
        at_home = ("--home", str(home.path))
        secrets = load_key_file(home.key_file).open_secrets(None)
        home.key_file.unlink()
        create_key_file(home.key_file, "node", secrets, b"of north")
        (passphrase := tmp_path / "net" / "north.passphrase").write_text("of north")
        passphrase.chmod(0o600)

        def restart():
            network.ask("stop", "--force", *at_home)
            network.ask("start", "--background", "--passphrase-file", str(passphrase), *at_home)
            network.settle()

        def severities():
            return [each["severity"] for each in network.status("north")["conditions"] if "second" in each["code"]]

        restart()
        (note := tmp_path / "note.txt").write_text("Allergic to penicillin.")
        add = ("record", "add", str(note), "--patient", "pia", "--category", "document", "--node", "north")
        assert network.refusal(*add, exit_code=1)["code"] == "vault.no_second_place"
        ack = send_by_mllp(north.port, north.message("ADT^A01", "PV1|1|I"))
        assert (b"MSA|AR" in ack, b"caretrace setup backup" in ack) == (True, True)
        assert b"MSA|AA" in send_by_mllp(north.port, north.message("ADT^A08", "PD1" + "|" * 12 + "Y"))
        network.ask("patient", "object", "4712", "--node", "north")
        assert severities() == ["warning"]
        assert f"it is in {passphrase}" in network.run("doctor", *at_home).stdout

        network.ask("setup", "backup", "--second-place", "rehearsal", "--force", *at_home)
        network.ask(*add)
        assert severities() == []

        save_settings(home, {"second_place": "backups"})
        restart()
        note.write_text("Allergic to latex.")
        network.ask(*add)
        assert (severities(), network.run("health", *at_home).returncode) == (["fault"], 8)
