"""The quickstart and the examples of release 0.12.1 work on a new network, with its programs and with today's."""

import shlex
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.documented_commands import BLOCK
from tests.support.past_release import RELEASE_0_12, past_release
from tests.support.running_network import COMMAND_TIMEOUT_S, RunningNetwork, installed_program, running_network

pytestmark = [pytest.mark.cluster, pytest.mark.long]

EXIT_CODES = [0, 0, 0, 4, 0, 0, 0, 0]


@pytest.fixture(params=["its programs", "today's programs"])
def network(request, tmp_path_factory):
    program = past_release(RELEASE_0_12).program if request.param == "its programs" else installed_program()
    with running_network(tmp_path_factory.mktemp("r") / "net", program=installed_program()) as new:
        yield replace(new, program=program)


def run_python(network: RunningNetwork, *arguments: str | Path) -> str:
    """Use the Python that has the library of the network's program."""
    command = [network.program.with_name("python"), *arguments]
    folder = network.folder.parent
    return subprocess.check_output(command, cwd=folder, env=network.environment, text=True, timeout=COMMAND_TIMEOUT_S)


def check_the_quickstart(network: RunningNetwork, readme: Path) -> None:
    folder = network.folder.parent
    blocks = {language: text for _, language, text in BLOCK.findall(readme.read_text("utf-8"))}
    write_the_note, start, *commands = blocks["sh"].splitlines()
    assert start == "caretrace testnet up"
    subprocess.run(["sh", "-c", write_the_note], cwd=folder, check=True)
    note = (folder / "note.txt").read_bytes()

    results = []
    for command in commands:
        results.append(network.run(*shlex.split(command)[1:]))
        network.settle()

    assert [each.returncode for each in results] == EXIT_CODES, results
    assert (folder / "copy").read_bytes() == note
    assert "is complete" in results[-1].stdout
    assert run_python(network, "-c", blocks["python"]) == f"{note}\nTrue\n"


def check_the_examples(network: RunningNetwork, examples: Path) -> None:
    told = dict(line.split(": ", 1) for line in run_python(network, examples / "consent_and_read.py").splitlines())
    assert ("HbA1c 6.1 %" in told["read"], told["refused"]) == (True, "consent.denied")
    assert "served" in run_python(network, examples / "check_trail.py", "south", told["patient"])

    follow = ["timeout", "300", network.program.with_name("python"), examples / "follow_events.py", "east"]
    folder = network.folder.parent
    with subprocess.Popen(follow, cwd=folder, env=network.environment, stdout=subprocess.PIPE, text=True) as follower:
        try:
            assert any(told["patient"] in line for line in follower.stdout)
        finally:
            follower.terminate()


def test_the_quickstart_and_the_examples_keep_working(network):
    source = past_release(RELEASE_0_12).folder

    check_the_quickstart(network, source / "README.md")
    check_the_examples(network, source / "examples")
