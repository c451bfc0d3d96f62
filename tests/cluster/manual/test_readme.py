"""The README's quickstart, typed in an empty folder. ``RENEW_OUTPUTS=1`` writes its output into the README."""

import os
import re
import shlex
import subprocess
import sys

import pytest

from tests.support.documented_commands import BLOCK, open_terminal, read_screen
from tests.support.forks import run_in_fork, start_fork
from tests.support.patience import until
from tests.support.running_network import COMMAND_TIMEOUT_S, RunningNetwork, remove
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.smoke]

README = ROOT / "README.md"
BLOCKS = {language: text for _, language, text in BLOCK.findall(README.read_text("utf-8"))}
WRITE_THE_NOTE, *COMMANDS = BLOCKS["sh"].splitlines()
COMMANDS_WITH_OUTPUT = 5
EXIT_CODES = [0, 0, 0, 0, 4, 0, 0, 0, 0]
TRAIL_ROW = re.compile(r"^\d+ \w{3} \d\d:\d\d ", re.MULTILINE)
TRANSACTION = re.compile(r"\b[0-9a-f]{12}\b")
VARYING = (
    r"\b[a-z]-[a-z2-7]{10}\b",
    r"\b\d\d? [A-Z][a-z]{2}\b( \d{4})?",
    r"\d\d:\d\d",
    r"block \d+",
    r"signed by \d",
)


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    # The README says "in any folder". This one is longer than the address of a Unix socket can be.
    network = RunningNetwork(tmp_path_factory.mktemp("synchronised documents " * 4) / "caretrace-testnet")
    yield network
    remove(network)


def variables(network):
    """A newcomer has exported nothing."""
    return {name: value for name, value in network.environment.items() if name not in ("CARETRACE_TESTNET", "COLUMNS")}


def type_in_a_terminal(network, command):
    screen, descriptor = open_terminal()
    with os.fdopen(descriptor, "wb") as terminal:
        arguments = shlex.split(command)[1:]
        fork = start_fork(network.program, arguments, network.folder.parent, variables(network), [terminal] * 3)
    shown = read_screen(screen)
    exit_code = fork.wait(COMMAND_TIMEOUT_S)
    network.settle()
    return subprocess.CompletedProcess(command, exit_code, shown)


def type_in_a_pipe(network, command):
    arguments = shlex.split(command)[1:]
    done = run_in_fork(network.program, arguments, network.folder.parent, variables(network), COMMAND_TIMEOUT_S)
    network.settle()
    return done


def without_what_varies(text):
    """A longer date wraps a row around its transaction's id, so only the other words are compared."""
    words = " ".join(TRANSACTION.sub("", text).split())
    return re.sub("|".join(VARYING), "…", words).split()


def test_a_terminal_shows_what_the_readme_shows_and_its_program_then_reads_the_note(network):
    folder = network.folder.parent
    subprocess.run(["sh", "-c", WRITE_THE_NOTE], cwd=folder, check=True)
    note = (folder / "note.txt").read_bytes()

    *steps, audit = COMMANDS
    results = [type_in_a_terminal(network, command) for command in steps]
    # South tells North of the refused opening in the background.
    until(lambda: "open-without-access" in type_in_a_pipe(network, f"{audit} --json").stdout)
    results.append(type_in_a_terminal(network, audit))

    assert [each.returncode for each in results] == EXIT_CODES, results
    assert (folder / "copy").read_bytes() == note
    _, table, caveats = results[-1].stdout.split("\n\n")
    assert (len(TRAIL_ROW.findall(table)), len(caveats.splitlines())) == (6, 1)
    shown = "".join(f"$ {each.args}\n{each.stdout}" for each in results[-COMMANDS_WITH_OUTPUT:])
    if os.environ.get("RENEW_OUTPUTS"):
        renewed = README.read_text("utf-8").replace(f"```console\n{BLOCKS['console']}", f"```console\n{shown}")
        README.write_text(renewed, "utf-8")
    else:
        assert without_what_varies(shown) == without_what_varies(BLOCKS["console"])
    program = [sys.executable, "-c", BLOCKS["python"]]
    assert subprocess.check_output(program, cwd=folder, env=variables(network), text=True) == f"{note}\nTrue\n"


def test_in_a_pipe_a_binary_file_comes_back_and_each_step_says_what_it_did(network):
    scan = bytes(range(256))
    (network.folder.parent / "scan.bin").write_bytes(scan)
    own = {"alice": "carol", "bob": "dave", "note.txt": "scan.bin", "copy": "copy.bin"}
    commands = [" ".join(own.get(word, word) for word in command.split()) for command in COMMANDS]

    results = [type_in_a_pipe(network, command) for command in commands]

    assert [each.returncode for each in results] == EXIT_CODES, results
    assert (network.folder.parent / "copy.bin").read_bytes() == scan
    _, registered, _, _, refused, granted, _, revoked, trail = results
    assert "carol is registered as a patient" in registered.stderr
    assert "consent.denied" in refused.stderr
    assert "dave may read carol's records for treatment" in granted.stderr
    assert "Revoked 1 consent to dave" in revoked.stdout + revoked.stderr
    assert "is complete" in trail.stdout
    assert not any("\x1b" in each.stdout + each.stderr for each in results)
