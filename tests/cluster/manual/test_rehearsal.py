"""An operator pastes docs/operating/rehearse.md into a shell: she founds a network, loses a node, and restores it."""

import subprocess

import pytest

from tests.support.documented_commands import BLOCK
from tests.support.running_network import base_port, installed_program
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_the_restored_node_has_the_record(tmp_path_factory: pytest.TempPathFactory) -> None:
    folder = tmp_path_factory.mktemp("h")
    page = (ROOT / "docs" / "operating" / "rehearse.md").read_text("utf-8")
    first_port = base_port()
    for number in range(4):
        page = page.replace(f"--port {4101 + number} ", f"--port {first_port + number} ")
    *steps, clean_up = (block for _, _, block in BLOCK.findall(page))
    environment = {"PATH": f"{installed_program().parent}:/usr/bin:/bin", "HOME": str(folder)}

    try:
        subprocess.run(["bash", "-ec", "".join(steps)], cwd=folder, env=environment, check=True)
    finally:
        subprocess.run(["bash", "-c", clean_up], cwd=folder, env=environment, check=True)

    assert (folder / "restored.txt").read_text() == "Allergic to penicillin.\n"
