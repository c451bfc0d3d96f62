"""Prompts and status messages of interactive commands. All of it goes to standard error."""

import sys
from collections.abc import Callable
from typing import TypeVar

import click

from caretrace.client.errors import CareTraceError, usage_error
from cli.layout import fitted, for_standard_error, printable, terminal_width

T = TypeVar("T")
_LINE_MAX = 1 << 16


def say(text: str) -> None:
    """Print what is happening."""
    click.echo(for_standard_error(text, "  " * text.startswith(("✓", "✗", "!"))), err=True)


def ask(question: str, option: str, default: str | None = None, *, is_secret: bool = False) -> str:
    """Return the answer to a question. An empty line chooses the default; without one, the question is repeated.

    Raises:
        CareTraceError: the input has ended, and there is no default. The error names ``option``.
    """
    if is_secret and sys.stdin.isatty():
        return str(click.prompt(question, default, hide_input=True, show_default=False, err=True)).strip()
    while True:
        shown = f" [{default}]" if default and not is_secret else ""
        click.echo(printable(f"{question}{shown}: "), nl=False, err=True)
        line = sys.stdin.readline(_LINE_MAX)
        if not (line and sys.stdin.isatty()):
            click.echo(err=True)
        if not line and sys.stdin.isatty():
            raise click.Abort
        if line.strip() or default is not None:
            return line.strip() or default or ""
        if not line:
            raise usage_error(f"there is no answer to: {question}", f"give {option}")


def ask_until_valid(question: str, option: str, read: Callable[[str], T], default: str | None = None) -> T:
    """Return what ``read`` makes of the answer. In a terminal, a wrong answer is explained and asked for again."""
    while True:
        answer = ask(question, option, default)
        try:
            return read(answer)
        except (CareTraceError, click.BadParameter) as error:
            if not sys.stdin.isatty():
                raise
            say(f"  {error.message}")


def confirm(question: str) -> bool:
    """Ask once, with no as the default. A terminal gets the question wrapped, with room for the answer."""
    room = terminal_width() if sys.stderr.isatty() else 0
    return click.confirm(fitted(printable(question), room and max(room - len(" [y/N]: yes"), 1)), err=True)


def agrees(question: str, option: str) -> bool:
    """Ask until the answer is yes or no."""
    while (answer := ask(f"{question} (yes or no)", option).lower()) not in ("y", "yes", "n", "no"):
        pass
    return answer.startswith("y")
