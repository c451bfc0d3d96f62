"""The demo's story on four real nodes. It checks each line that it prints, and ends at the first surprise."""

import pytest

from cli.commands.record.bundle_reader import read_patient_bundles
from testnet.demo.cast import DemoCast
from testnet.demo.command import tell_story
from testnet.demo.records import choose_demo_records
from testnet.demo_runner import DemoRunner
from testnet.people import TEST_PATIENT_BUNDLE
from tests.support.forks import run_in_fork
from tests.support.running_network import COMMAND_TIMEOUT_S, running_network

LINES_MAX = 46
LINES_OF_THE_COMMAND = 6
"""Those about the network's start and its end."""


@pytest.mark.smoke
def test_the_five_uses_and_a_crash_work_on_real_nodes(tmp_path_factory, monkeypatch, capsys):
    bundles, selection = choose_demo_records(read_patient_bundles(TEST_PATIENT_BUNDLE.parent, pytest.fail))
    monkeypatch.setenv("COLUMNS", "80")

    with running_network(tmp_path_factory.mktemp("uses") / "net") as network:

        def run_without_loading_again(runner, arguments, *, cwd, **_):
            command = [*arguments, "--json"]
            return run_in_fork(network.program, command, cwd or runner.folder, network.environment, COMMAND_TIMEOUT_S)

        monkeypatch.setattr(DemoRunner, "_process", run_without_loading_again)
        tell_story(DemoCast(network.cluster, DemoRunner(network.folder), bundles[:1]), selection)

    lines = capsys.readouterr().out.splitlines()
    assert [line for line in lines if line[:1].isdigit()] == [
        "1. Sharing with an audit trail",
        "2. Patient control",
        "3. Consent contracts",
        "4. Interoperability",
        "5. Tamper-proof history and provenance",
    ]
    assert len(lines) + LINES_OF_THE_COMMAND <= LINES_MAX
