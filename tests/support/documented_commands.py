"""What a page of the docs tells its readers to type, and a reader who types it.

With ``RENEW_OUTPUTS=1``, the reader also writes what each command of a ``console`` block prints into its page.
"""

import json
import os
import pty
import re
import shlex
import subprocess
import termios
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import dedent
from typing import Any

from tests.support.forks import start_fork
from tests.support.running_network import COMMAND_TIMEOUT_S, RunningNetwork

# Commands stand in blocks without a word after the fence; a file that they use, in one with its name: ```json made.json
BLOCK = re.compile(r"^( *)```([^\n]*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
# In a block ```console, a command follows "$ ", and what it prints comes below it.
PROMPTED = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ |```).*\n)*)", re.MULTILINE)
COLUMNS = 88
# What a page leaves open: an id by its letter, a key of backups, or a transaction.
OPEN = re.compile(r"(?<!\S)([a-z]-|age1)?…(?!\S)")
REFUSED = re.compile(r"\s+# refused: (\S+)$")
# The network enrols participants by itself, and nodes may be a block behind each other: readers try again.
PATIENCE_S = 300.0


class Prompted(str):
    """A command whose output stands in ``page``, where it is the one with this ``number``."""

    __slots__ = ("number", "page")
    page: Path
    number: int

    def show(self, output: str) -> None:
        """Replace the command's output in its page."""
        text = self.page.read_text()
        start, end = list(PROMPTED.finditer(text))[self.number].span(2)
        self.page.write_text(text[:start] + output + text[end:])


def commands_of(page: Path) -> dict[str, list[str]]:
    """What stands in the blocks of a page, by its headings; a loop, a continued line or a file is one command."""
    parts = re.split(r"^#+ ", page.read_text(), flags=re.MULTILINE)
    found = {part.partition("\n")[0]: commands_in(part) for part in parts}
    prompted = (each for commands in found.values() for each in commands if isinstance(each, Prompted))
    for number, command in enumerate(prompted):
        command.page = page
        command.number = number
    return {heading: commands for heading, commands in found.items() if commands}


def commands_in(part: str) -> list[str]:
    found: list[str] = []
    for _, shown, indented in BLOCK.findall(part):
        block = dedent(indented)
        if shown == "console":
            found += [Prompted(line.replace("\\\n", " ")) for line, _ in PROMPTED.findall(block)]
            continue
        if shown:
            found.append(f"cat > {shown.split()[-1]} <<'END'\n{block}END")
            continue
        text = block.replace("\\\n", " ")
        found += re.findall(r"^for [\s\S]*?^done$|^.+$", text, flags=re.MULTILINE)
    return found


def open_terminal() -> tuple[int, int]:
    """Return the descriptors of a new terminal: for its screen, and for the program."""
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (24, COLUMNS))
    return screen, terminal


def read_screen(screen: int) -> str:
    """Wait until the program has closed its terminal, and return what stays visible."""
    printed = b""
    # Linux reports the end of a terminal's output as an error.
    with suppress(OSError):
        while chunk := os.read(screen, 4096):
            printed += chunk
    os.close(screen)
    rows = re.sub(r"\x1b\[[\d;]*[A-Za-z]", "", printed.decode()).rstrip().split("\r\n")
    # Progress overwrites its own line.
    return "".join(row.rpartition("\r")[2].rstrip() + "\n" for row in rows if printed)


def newcomers_variables(network: RunningNetwork) -> dict[str, str]:
    """A newcomer has exported nothing."""
    return {name: value for name, value in network.environment.items() if name not in ("CARETRACE_TESTNET", "COLUMNS")}


def type_in_a_terminal(network: RunningNetwork, command: str) -> subprocess.CompletedProcess[str]:
    """Run a ``caretrace`` command beside the network's folder, and wait until all nodes have its blocks."""
    screen, descriptor = open_terminal()
    with os.fdopen(descriptor, "wb") as terminal:
        arguments = shlex.split(command)[1:]
        variables = newcomers_variables(network)
        fork = start_fork(network.program, arguments, network.folder.parent, variables, [terminal] * 3)
    shown = read_screen(screen)
    exit_code = fork.wait(COMMAND_TIMEOUT_S)
    network.settle()
    return subprocess.CompletedProcess(command, exit_code, shown)


@dataclass
class Reader:
    """Somebody who types a page in ``folder``."""

    folder: Path
    environment: Mapping[str, str]
    answers: list[str] = field(default_factory=list)

    def type_in(self, command: str, as_written: str = "") -> None:
        """Run a command until what the page says of it comes to pass. Give ``as_written`` if you have changed it."""
        written = as_written or command
        renewed = written if isinstance(written, Prompted) and os.environ.get("RENEW_OUTPUTS") else None
        refused = REFUSED.search(command)
        expected = refused[1] if refused else "ok"
        line = OPEN.sub(self._filled_in, REFUSED.sub("", command))
        deadline = time.monotonic() + PATIENCE_S
        while (came := self._renew(renewed, line, expected) if renewed else self._run(line)) != expected:
            assert time.monotonic() < deadline, f"{line}\n{came}, not {expected}"
            time.sleep(0.5)

    def _filled_in(self, left_open: re.Match[str]) -> str:
        an_id = rf'"({left_open[1]}[a-z0-9]{{6,}})"'
        pattern = an_id if left_open[1] else r'"transaction": "([0-9a-f]{64})"'
        return next(found[1] for answer in reversed(self.answers) if (found := re.search(pattern, answer)))

    def _renew(self, command: Prompted, line: str, expected: str) -> str:
        """Run a line in a terminal. If it ends as expected, show its output in the page."""
        screen, terminal = open_terminal()
        environment = {**self.environment, "NO_COLOR": "1"}
        streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": terminal, "stderr": terminal}
        with subprocess.Popen(["bash", "-ec", line], cwd=self.folder, env=environment, **streams) as process:
            os.close(terminal)
            text = read_screen(screen)
        if (process.returncode == 0) != (expected == "ok"):
            return text
        command.show(text.replace(f"{self.folder}/", ""))
        self.answers.append(json.dumps(re.findall(r"[\w-]+", text)))
        return expected

    def _run(self, line: str) -> str:
        """Run a line as a shell would; what came of it is ``ok`` or the code of the refusal."""
        is_asked = line.startswith("caretrace ") and ">" not in line
        words = [*shlex.split(line), "--json"] if is_asked else ["bash", "-ec", line]
        done = subprocess.run(
            words,
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=4 * COMMAND_TIMEOUT_S,
            check=False,
        )
        if not is_asked:
            return "ok" if done.returncode == 0 else done.stdout + done.stderr
        answer: dict[str, Any] = json.loads(done.stdout)
        if done.returncode == 0:
            self.answers.append(done.stdout)
        return "ok" if done.returncode == 0 else str(answer.get("error", answer).get("code", answer.get("verdict")))
