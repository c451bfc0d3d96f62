"""A bug that another member's request meets fails that request. The node goes on, and tells its operator."""

import pytest

from tests.support.running_network import running_network, until

pytestmark = pytest.mark.cluster

ONE_BUG = """
import sys
if "start" in sys.orig_argv:
    from node.hospital.records.release.key_release import KeyReleaseService as Service
    answer = Service._answer_peer

    def fail_once(*arguments):
        Service._answer_peer = answer
        raise KeyError("planted")

    Service._answer_peer = fail_once
"""


@pytest.mark.long
def test_the_custodian_stays_up_names_the_bug_and_serves_the_next_request(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(ONE_BUG)
    with running_network(tmp_path / "net", environment={"PYTHONPATH": str(tmp_path)}) as network:
        network.enrol()
        read = ("record", "get", network.add_record(), "--as", "ben", "--purpose", "TREAT")
        network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--until", "7d")
        network.settle()
        north = network.place("north")
        pid = north.pid

        network.run(*read)
        second = network.run(*read)

        assert "Observation" in second.stdout
        assert north.pid == pid
        assert "internal error in the response to custody." in network.run("status", "--node", "north").stdout
        until(lambda: "KeyError: 'planted'" in network.log("north"))
        north.log_file.write_text("")  # Such a line fails every other test.
