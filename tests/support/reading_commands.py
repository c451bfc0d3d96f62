"""Lists the commands that ask a node, each with its first example, for tests that type them all."""

import re
import shlex
from collections.abc import Iterator
from typing import NamedTuple

import click

from cli.main import caretrace

NOT_RUN = {
    "ledger follow": "it does not end",
    "ledger prune": "nodes in the test's process cannot prune",
    "web": "it does not end",
}


class Example(NamedTuple):
    """A command, the flags that it takes, and the words of its first example without ``--node`` and ``--until``."""

    name: str
    flags: set[str]
    words: list[str]


def commands_that_ask_a_node(group: click.Group = caretrace, above: str = "") -> Iterator[Example]:
    """Yield each command that a node in the test's process can answer."""
    context = click.Context(group)
    for word in group.list_commands(context):
        command = group.get_command(context, word)
        name = f"{above} {word}".strip()
        if isinstance(command, click.Group):
            yield from commands_that_ask_a_node(command, name)
            continue
        flags = {flag for each in command.params for flag in each.opts}
        if name in NOT_RUN or not {"--node", "--timeout"} <= flags:
            continue
        line = command.example.splitlines()[0].removeprefix("caretrace ").partition(" && ")[0]
        # A command that takes a home checks the hospital's other systems, which such a network does not have.
        if "--home" not in line:
            yield Example(name, flags, shlex.split(re.sub(r"--(node|until) \S+", "", line.removesuffix("\\"))))
