"""A backup is restored by mistake while the old machine still runs."""

import subprocess

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.client.http import NodeClient
from cli.running import start_in_background
from node.settings.home import Home
from testnet.cluster import end_processes
from tests.support.libp2p_members import free_port
from tests.support.patience import PATIENCE_S
from tests.support.running_network import running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_both_machines_name_each_other_and_the_new_one_counts_its_missing_records(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    folder = tmp_path_factory.mktemp("t")
    home = Home(folder / "second")
    key = str(folder / "backup.key")
    backups = str(folder / "backups")
    second = NodeClient("second", home.run_folder / "node.sock", PATIENCE_S)

    def names_other(node: NodeClient) -> bool:
        try:
            return any("another machine uses this node's key, at 127.0.0.1" in it for it in node.why_not_ready())
        except CareTraceError:
            return False

    def duties() -> list[str]:
        return [each["what"] for each in second.get("/v1/status", dict).get("duties", [])]

    with running_network(folder / "net") as network:
        network.enrol()
        old = str(network.place("north").home)
        recipient = network.ask("backup", "key", key, "--no-passphrase")["recipient"]
        network.ask("backup", "create", backups, "--to", recipient, "--home", old)
        network.add_record()
        network.ask("restore", backups, "--key", key, "--home", str(home.path))
        settings = home.config_file.read_text()
        for address in (network.place("north").p2p.rpartition("/")[2], network.place("north").http.rpartition(":")[2]):
            settings = settings.replace(address, str(free_port()))
        home.config_file.write_text(settings)

        with (folder / "second.log").open("wb") as log:
            process = start_in_background(home, log)
        assert isinstance(process, subprocess.Popen)
        try:
            until(lambda: names_other(second) and names_other(network.node("north")))
            for each in (old, str(home.path)):
                findings = network.ask("doctor", "--home", each, exit_code=8)["findings"]
                assert any(it["state"] == "bad" and "another machine" in it["detail"] for it in findings)
            assert b"caretrace_key_used_elsewhere 1.0" in second.status_of("/metrics")[1]

            network.kill("north")
            until(lambda: duties() == ["1 record is missing or damaged"])
            assert b"caretrace_records_missing 1.0" in second.status_of("/metrics")[1]
        finally:
            end_processes([process])
