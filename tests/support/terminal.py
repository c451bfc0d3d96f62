"""Commands in a terminal of 80 columns."""

import os
import pty
import select
import shlex
import subprocess
import sys
import termios
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import click
import pytest
from click import testing

from tests.support.operated_nodes import Operated
from tests.support.patience import until
from tests.support.program import PROGRAM, environment

# Only a program that owns its terminal is sent SIGINT when somebody types Ctrl-C there.
TAKE_TERMINAL = """
import fcntl, os, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execv(sys.argv[1], sys.argv[1:])
"""


class Terminal:
    """A command with a terminal of its own, and somebody who types."""

    def __init__(self, *arguments: str, folder: Path, more: Mapping[str, str] | None = None) -> None:
        self.master, slave = pty.openpty()
        termios.tcsetwinsize(slave, (24, 80))
        self.seen = ""
        self.process = subprocess.Popen(
            [sys.executable, "-c", TAKE_TERMINAL, *PROGRAM, *arguments],
            cwd=folder,
            env=environment(folder, more),
            stdin=slave,
            stdout=slave,
            stderr=slave,
            start_new_session=True,
        )
        os.close(slave)

    def wait_for(self, words: str) -> None:
        self._read_until(lambda: words in self.seen)

    def type(self, text: str) -> None:
        os.write(self.master, text.encode())

    def type_unseen(self, text: str) -> None:
        """Type once the terminal shows nothing (it drops what came before) and the program waits for input.

        Python misses a Ctrl-C in the moment before it begins to read, and then waits for the next one.
        """
        self._read_until(lambda: not termios.tcgetattr(self.master)[3] & termios.ECHO and self._sleeps())
        self.type(text)

    def _sleeps(self) -> bool:
        _, state = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(") ", 1)
        return state.startswith("S")

    def end(self) -> int:
        """Read to the end; returns the exit code."""
        self._read_until(lambda: self.process.poll() is not None)
        while self._read():
            pass
        return self.process.returncode

    def _read_until(self, is_so: Callable[[], bool]) -> None:
        until(lambda: is_so() or (self._read() and is_so()), tell=lambda: self.seen)

    def _read(self) -> bool:
        # select.select refuses a descriptor above 1023.
        watched = select.poll()
        watched.register(self.master, select.POLLIN)
        if not watched.poll(100):
            return False
        try:
            piece = os.read(self.master, 4096)
        except OSError:
            return False
        self.seen += piece.decode(errors="replace")
        return bool(piece)


@contextmanager
def terminal(*arguments: str, folder: Path, more: Mapping[str, str] | None = None) -> Iterator[Terminal]:
    opened = Terminal(*arguments, folder=folder, more=more)
    try:
        yield opened
    finally:
        if opened.process.poll() is None:
            opened.process.kill()
            opened.process.wait()
        os.close(opened.master)


@contextmanager
def as_if_in_a_terminal(*streams: str) -> Iterator[None]:
    """Let commands in this process take these streams, such as ``<stdout>``, for a terminal."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(testing._NamedTextIOWrapper, "isatty", lambda stream: stream.name in streams, raising=False)
        patch.setattr(testing._NamedTextIOWrapper, "fileno", lambda _: 1, raising=False)
        patch.setattr(os, "get_terminal_size", lambda *_: os.terminal_size((80, 24)))
        yield


def on_screen(network: Operated, line: str) -> str:
    """Run a command in this process as if it had a terminal, and return what it shows, without colours."""
    with as_if_in_a_terminal("<stdout>"):
        return click.unstyle(network.run(*shlex.split(line)).stdout)
