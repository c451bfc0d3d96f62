"""A restored node lacks the access log entries since its backup, and cannot know whose they were."""

from pathlib import Path

from tests.cli.conftest import enrol
from tests.support.operated_nodes import operated


def test_a_patient_without_any_remaining_entry_is_told_of_the_loss(tmp_path: Path) -> None:
    with operated(tmp_path) as network:
        enrol(network)
        auditing = ("audit", "patient", "pia", "--node")
        assert "has lost" not in network.run(*auditing, "north").stdout

        network.nodes["north"].access_log.mark_checkpoints_lost(0)

        for options in (("north",), ("north", "--prove"), ("south",)):
            assert "north has lost a part of its node's log" in network.run(*auditing, *options).stdout
