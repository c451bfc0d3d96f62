"""Types a file of lines, such as ``every_command.txt``, on a real network, with the program of any checkout.

* A line that begins with ``caretrace`` gets ``--json``, unless it writes to a file. It must succeed, or be refused
  with the code after ``# refused:``. Nodes may be a block behind each other, so it is typed again for a while.
* ``r-…`` is the newest record that an answer names, ``c-…`` the newest consent, and so on. ``did:…`` is a person,
  ``age1…`` a backup key, ``ni:…`` an event of EPCIS, ``tx:…`` a transaction, ``number:…`` a refused emergency.
* ``GET`` and ``POST`` name a node, a path, and what is sent.
* ``two votes of west, proved by north`` makes evidence against west.
* ``not run:`` names a command or route that no line covers, and why.
* Every other line is for the shell.
"""

import json
import os
import re
import shlex
import subprocess
import time
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import quote

from caretrace.client.http import UnixConnection
from tests.compatibility.recording_socket import NAME, Exchange, recording
from tests.compatibility.two_votes import prove_two_votes
from tests.support.forks import run_in_fork
from tests.support.running_network import COMMAND_TIMEOUT_S, base_port

Json = dict[str, Any]
NETWORK = "caretrace-testnet"
PATIENCE_S = 60.0
ANSWER_S = 60.0
OPEN = re.compile(r"([a-z]-|age1|did:|ni:|tx:|number:)…")
BY_FIELD = {"tx:": r'"transaction": "([0-9a-f]{64})"', "number:": r'"number": "([0-9a-f]{12})"'}
TWO_VOTES = re.compile(r"two votes of (\w+), proved by (\w+)")
REFUSED = re.compile(r"\s+# refused: (\S+)$")
# They start nodes, which must listen on their own socket.
STARTING = ("caretrace testnet", "caretrace start", "caretrace demo", "caretrace bench")


@dataclass
class Session:
    """A folder in which lines are typed, and all that came of them."""

    programs: Path
    """Where the program and its Python lie."""
    folder: Path
    names: dict[str, str]
    answers: list[tuple[str, Json]] = field(default_factory=list)
    """Each command as it was typed, with what it answered."""
    exchanges: list[Exchange] = field(default_factory=list)
    """What nodes were asked over HTTP, by commands or by lines with GET."""

    def type_in(self, line: str) -> None:
        """Type a line until what it says comes to pass."""
        refused = REFUSED.search(line)
        expected = refused[1] if refused else "ok"
        filled = OPEN.sub(self.newest, REFUSED.sub("", line))
        for name, value in self.names.items():
            filled = filled.replace("{" + name + "}", value)
        deadline = time.monotonic() + PATIENCE_S
        while (came := self.outcome(filled)) != expected:
            assert time.monotonic() < deadline, f"{filled}\n{came}, not {expected}"
            time.sleep(0.1)

    def newest(self, left_open: re.Match[str]) -> str:
        """Find what a line leaves open in the newest answer that has it."""
        pattern = re.compile(BY_FIELD.get(left_open[1], f'"({left_open[1]}[^" ]{{20,}})"'))
        answers = (json.dumps(answer) for _, answer in reversed(self.answers))
        found = next((found[1] for answer in answers if (found := pattern.search(answer))), None)
        assert found is not None, f"no answer has {left_open[0]}, which this line needs: {left_open.string}"
        return quote(found, safe="") if left_open[1] == "ni:" else found

    def outcome(self, line: str) -> str:
        """Run a line; returns ``ok``, the code of a refusal, or all that was printed."""
        if line.startswith(("GET ", "POST ")):
            return self.ask(*line.split(" ", 3))
        if votes := TWO_VOTES.fullmatch(line):
            prove_two_votes(self.folder / NETWORK, votes[1], votes[2])
            return "ok"
        environment = self.environment(line)
        if not line.startswith("caretrace ") or ">" in line:
            done = subprocess.run(
                ["bash", "-ec", line], cwd=self.folder, env=environment, capture_output=True, text=True, check=False
            )
            return "ok" if done.returncode == 0 else done.stdout + done.stderr
        arguments = [*shlex.split(line)[1:], "--json"]
        done = run_in_fork(self.programs / "caretrace", arguments, self.folder, environment, COMMAND_TIMEOUT_S)
        if not done.stdout.startswith("{"):
            return done.stdout + done.stderr
        # Some commands answer with several objects, one a line.
        answers = [json.loads(each) for each in done.stdout.splitlines()]
        self.answers += [(line, each) for each in answers]
        return "ok" if done.returncode == 0 else str(answers[-1].get("error", {}).get("code", answers[-1]))

    def ask(self, method: str, node: str, path: str, sent: str = "") -> str:
        """Ask a node over HTTP."""
        home = self.folder / (node if "/" in node else f"{NETWORK}/{node}")
        connection = UnixConnection(home / "run" / "node.sock", ANSWER_S)
        connection.request(method, path, sent.encode(), {"Content-Type": "application/json"})
        response = connection.getresponse()
        content_type = response.getheader("Content-Type", "").partition(";")[0]
        body = response.read()
        connection.end()
        self.exchanges.append(Exchange(method, path, sent.encode(), response.status, content_type, body))
        return "ok" if response.status < 300 else f"HTTP {response.status}: {body!r}"

    def environment(self, line: str) -> dict[str, str]:
        """What a line is started with: the program of this checkout, and the sockets that record."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("CARETRACE_")}
        inherited.pop("PYTHONPATH", None)
        own = {"HOME": str(self.folder), "PATH": f"{self.programs}:{os.environ['PATH']}"}
        is_recorded = line.startswith("caretrace ") and not line.startswith(STARTING)
        return inherited | own | ({"CARETRACE_SOCKET": f"run/{NAME}"} if is_recorded else {})


def type_session(lines: Path, checkout: Path, folder: Path) -> Session:
    """Type every line in an empty folder; whatever happens, no node is left running."""
    programs = checkout / ".venv" / "bin"
    port = base_port()
    names = {
        "port": str(port),
        "port of harbour": str(port + 30),
        "cold": f"{NETWORK}/cold",
        "python": shlex.quote(str(programs / "python")),
        "checkout": shlex.quote(str(checkout)),
    }
    with ExitStack() as recorders:
        session = Session(programs, folder, names)
        listening: set[Path] = set()
        try:
            for line in lines.read_text(encoding="utf-8").splitlines():
                running = set(folder.glob(f"{NETWORK}/*/run"))
                # A network may have been removed, and another one made in its place.
                for run in running - listening:
                    recorders.enter_context(recording(run, session.exchanges))
                listening = running
                if line and not line.startswith(("#", "==", "not run:")):
                    session.type_in(line)
        finally:
            for network in folder.glob("*/testnet.json"):
                session.outcome(f"caretrace testnet clean --dir {network.parent.name}")
    return session
