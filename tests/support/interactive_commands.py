"""People who type commands that ask questions, each on a machine without systemd unless a test brings one."""

import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from threading import Thread

from tests.support.patience import PATIENCE_S, until


class Dialogue:
    """A command that runs. ``said`` is its standard error so far."""

    def __init__(self, folder: Path, *words: object, environment: Mapping[str, str] = {}, program: tuple = ()) -> None:
        command = [*(program or (sys.executable, "-m", "cli.main")), *map(str, words)]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        own = {"PATH": str(folder / "no-programs"), "HOME": str(folder), "LANG": "C.UTF-8"}
        self.process = subprocess.Popen(command, cwd=folder, env=own | dict(environment), bufsize=0, **pipes)
        self._said = b""
        self._answered = 0
        self._listening = Thread(target=self._listen, daemon=True)
        self._listening.start()

    @property
    def said(self) -> str:
        return self._said.decode(errors="replace")

    def _listen(self) -> None:
        while piece := self.process.stderr.read(4096):
            self._said += piece

    def hear(self, pattern: str) -> str:
        """Wait until the command has said something, and return the pattern's last group."""
        until(lambda: re.search(pattern, self.said) or not self._listening.is_alive())
        found = re.search(pattern, self.said)
        assert found, self.said
        return found[found.lastindex or 0]

    def next_question(self, until_said: str) -> str:
        """Wait for a question that has no answer yet. Return nothing if the command ends, or has said something."""

        def question() -> str:
            found = re.search(r"[^\n]*: \Z|Then paste .*\n\Z", self.said[self._answered :])
            return found[0] if found else ""

        until(lambda: re.search(until_said, self.said) or question() or not self._listening.is_alive())
        if re.search(until_said, self.said):
            return ""
        asked = question()
        self._answered = len(self.said)
        return asked

    def answer(self, *lines: str) -> None:
        self.process.stdin.write("".join(f"{line}\n" for line in lines).encode())

    def end(self, code: int = 0) -> str:
        """Wait for the command's end, and return all that it has printed."""
        with self.process:
            self.process.stdin.close()
            self.process.wait(4 * PATIENCE_S)
            self._listening.join(PATIENCE_S)
            printed = self.said + self.process.stdout.read().decode()
        assert self.process.returncode == code, printed
        return printed

    def kill(self) -> None:
        with self.process:
            self.process.kill()
            self._listening.join(PATIENCE_S)
