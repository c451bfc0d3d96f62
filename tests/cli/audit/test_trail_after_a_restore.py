"""A restored node lacks the access log entries since its backup, and cannot know whose they were."""

from pathlib import Path

from node.hospital.access_log.entries import Line
from node.hospital.access_log.restore_time import write_restore_time
from tests.cli.conftest import enrol
from tests.support.operated_nodes import operated


def test_a_patient_without_any_remaining_entry_is_told_of_the_loss(tmp_path: Path) -> None:
    with operated(tmp_path) as network:
        enrol(network)
        auditing = ("audit", "patient", "pia", "--node")
        assert "have lost" not in network.run(*auditing, "north").stdout

        network.nodes["north"].access_log.mark_checkpoints_lost(0)

        for options in (("north",), ("north", "--prove"), ("south",)):
            assert "north may have lost a part of its node's log" in network.run(*auditing, *options).stdout


def test_a_restore_that_loses_no_checkpoint_is_told_unless_the_patient_came_later(tmp_path: Path) -> None:
    with operated(tmp_path) as network:
        enrol(network)
        write_restore_time(tmp_path / "north" / "own_log", network.chain.wall_ms())
        network.chain.time_ms += 1000
        network.ask("key", "new", "otto", "--no-passphrase")
        network.ask("patient", "register", "--as", "otto", "--node", "north")

        def is_told(patient: str, node: str = "north") -> bool:
            return "north may have lost" in network.run("audit", "patient", patient, "--node", node).stdout

        assert (is_told("pia"), is_told("pia", "south"), is_told("otto")) == (True, True, False)

        # The EHR may have logged accesses under his MRN before he had a key.
        person = ("--family", "Ott", "--given", "Otto", "--born", "1980-01-02")
        network.ask("patient", "name", "4711", *person, "--patient", "otto", "--node", "north")
        line = Line(time_ms=1, who="nurse", name="", act="read", what="", purpose="", outcome="ok", source="ehr")
        network.nodes["north"].access_log.add([("0815", line)], network.chain.wall_ms())

        assert is_told("otto")
