"""Loads all commands of a release, for the process that forks (``tests/support/forks.py``).

The Python of any release runs this file, so it uses only what the program of 77cfba0 has too.
"""

import click

from cli.main import caretrace

__all__ = ["caretrace", "load"]


def load(command: click.Command) -> None:
    """Import the modules of a command and of all below it."""
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child is not None
            load(child)
