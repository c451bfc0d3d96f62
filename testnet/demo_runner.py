"""Runs real commands against a test network, and reports them as the steps of a story."""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from caretrace.client.errors import CareTraceError, Exit
from cli.layout import format_for_stderr, is_terminal
from cli.summary import StatusMark, format_with_mark

# Long, because a Bundle with thousands of resources takes minutes to import.
_COMMAND_TIMEOUT_S = 900


class DemoRunner:
    """Runs commands in the folder of a test network. With ``is_verbose``, it prints them and their details."""

    def __init__(self, folder: Path, *, is_verbose: bool = False, uses_stderr: bool = False) -> None:
        self.folder = folder
        self._is_verbose = is_verbose
        self._uses_stderr = uses_stderr

    def chapter(self, title: str) -> None:
        """Print the title of the next steps."""
        click.secho(f"\n{title}", bold=True, err=self._uses_stderr)

    def tick(self, sentence: str) -> None:
        """Print a step whose result has been checked."""
        click.echo(format_with_mark(StatusMark.GOOD, sentence), err=self._uses_stderr)

    def detail(self, text: str) -> None:
        """Print a line if verbose."""
        if self._is_verbose:
            click.secho(format_for_stderr(f"    {text}", "  "), dim=True, err=self._uses_stderr)

    def run(self, *arguments: str, expect: int = Exit.OK, cwd: Path | None = None) -> dict[str, Any]:
        """Run a command with ``--json`` and return its output.

        Raises:
            CareTraceError: it ended with another exit code than expected.
        """
        done = self._process(arguments, json_too=True, cwd=cwd)
        if done.returncode != expect:
            raise _surprise(arguments, f"exit {done.returncode}, not {expect}: {done.stderr.strip()}")
        try:
            answer: dict[str, Any] = json.loads(done.stdout)
        except ValueError:
            raise _surprise(arguments, f"no JSON: {done.stdout[:200]}") from None
        return answer

    def show(self, *arguments: str) -> None:
        """If verbose, run a command and print its text."""
        if not self._is_verbose:
            return
        done = self._process(arguments, json_too=False, cwd=None)
        if done.returncode != Exit.OK:
            raise _surprise(arguments, done.stderr.strip())
        for line in (done.stdout or "").splitlines():
            click.echo(f"    {line}", err=self._uses_stderr)

    def refused(self, *arguments: str, exit_code: Exit, code: str, cwd: Path | None = None) -> None:
        """Run a command that must be refused with this exit code and code, and show its message.

        Raises:
            CareTraceError: it was not refused, or for another reason.
        """
        error = self.run(*arguments, expect=exit_code, cwd=cwd).get("error", {})
        if error.get("code") != code:
            raise _surprise(arguments, f"refused with {error.get('code')}, not {code}")
        self.detail(f"refused: {code}: {error['message']} (exit {int(exit_code)})")

    def _process(
        self, arguments: Sequence[str], *, json_too: bool, cwd: Path | None
    ) -> subprocess.CompletedProcess[str]:
        if self._is_verbose:
            click.secho(f"    $ caretrace {shlex.join(arguments)}", dim=True, err=self._uses_stderr)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("CARETRACE_")}
        environment["CARETRACE_TESTNET"] = str(self.folder)
        command = [sys.executable, "-P", "-m", "cli.main", *arguments, *(["--json"] if json_too else [])]
        return subprocess.run(
            command,
            # A command fits its output to a terminal only if it writes there itself.
            stdout=None if not json_too and is_terminal() and not self._uses_stderr else subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            timeout=_COMMAND_TIMEOUT_S,
            cwd=cwd or self.folder,
            env=environment,
            check=False,
        )


def _surprise(arguments: Sequence[str], what: str) -> CareTraceError:
    return CareTraceError("demo.surprise", f"caretrace {' '.join(arguments)}: {what}")


def expect(condition: bool, message: str) -> None:
    """Stop the demo if a condition does not hold.

    Raises:
        CareTraceError: with the message ``message``.
    """
    if not condition:
        raise CareTraceError("demo.surprise", message)
