import re
from collections.abc import Iterator

import click
import pytest

from caretrace.protocol.refusals import REFUSALS
from cli.main import caretrace
from tests.support.source_tree import PACKAGES, ROOT, python_files


def commands(command: click.Command, context: click.Context) -> Iterator[tuple[str, click.Command]]:
    """Every command that a person may type, with its whole name; groups too."""
    yield context.command_path, command
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child is not None, f"{context.command_path} lists {name} and does not know it"
            if not child.hidden:
                yield from commands(child, click.Context(child, parent=context, info_name=name))


def shown_help(path: str, command: click.Command) -> str:
    """What ``--help`` prints: the usage, a blank line, and the rest."""
    return command.get_help(click.Context(command, info_name=path, terminal_width=200))


EVERY = list(commands(caretrace, click.Context(caretrace, info_name="caretrace")))
LEAVES = [(path, command) for path, command in EVERY if not isinstance(command, click.Group)]


@pytest.mark.parametrize(("path", "command"), EVERY, ids=[path for path, _ in EVERY])
def test_a_command_says_what_it_is_for(path: str, command: click.Command) -> None:
    assert command.help
    assert command.get_short_help_str()


def test_no_summary_of_a_command_is_cut() -> None:
    helps = [command.get_help(click.Context(command, terminal_width=60)) for _, command in EVERY]

    assert [line for text in helps for line in text.splitlines() if re.search(r"[a-z,]\.\.\.$", line)] == []


@pytest.mark.parametrize(("path", "command"), LEAVES, ids=[path for path, _ in LEAVES])
def test_a_command_shows_an_example(path: str, command: click.Command) -> None:
    _, _, words = shown_help(path, command).partition("\n\n")

    assert re.search(rf"^\s*(?:\$ )?{re.escape(path)}(?![\w-])", words, flags=re.MULTILINE), words


@pytest.mark.parametrize(("path", "command"), LEAVES, ids=[path for path, _ in LEAVES])
def test_every_option_of_a_command_says_what_it_does(path: str, command: click.Command) -> None:
    silent = [
        option.opts[-1]
        for option in command.params
        if isinstance(option, click.Option) and not option.hidden and not option.help
    ]

    assert silent == []


@pytest.mark.parametrize("path", [path for path, _ in LEAVES])
def test_a_command_stands_in_the_reference(path: str) -> None:
    reference = (ROOT / "docs" / "reference" / "commands.md").read_text()

    assert re.search(rf"{re.escape(path)}(?![\w-])", reference), f"the reference does not name {path!r}"


def test_the_reference_names_no_command_that_does_not_exist() -> None:
    known = {path for path, _ in EVERY}
    reference = (ROOT / "docs" / "reference" / "commands.md").read_text()

    headings = re.findall(r"^#+ `?(caretrace(?: [a-z-]+)*)`?", reference, flags=re.MULTILINE)

    assert sorted(set(headings) - known) == []


def test_whatever_the_program_tells_somebody_to_type_exists() -> None:
    known = {path for path, _ in EVERY}
    groups = {path for path, command in EVERY if isinstance(command, click.Group)}
    # The help hides the commands of a draft protocol version.
    known |= {
        f"{path} {name}"
        for path, command in EVERY
        if isinstance(command, click.Group)
        for name in command.list_commands(click.Context(command))
    }
    unknown = []
    for file in python_files(*PACKAGES):
        for told in re.findall(r"(?<![/\w])caretrace((?: [a-z][a-z-]*)+)", file.read_text()):
            path = "caretrace"
            for word in told.split():
                if path not in groups:
                    break
                path += f" {word}"
            unknown += [] if path in known else [f"{file.name}: {path}"]

    assert unknown == []


@pytest.mark.parametrize("code", [code for code, refusal in REFUSALS.items() if "--" in refusal.hint])
def test_every_option_that_a_hint_names_exists(code: str) -> None:
    hint = REFUSALS[code].hint
    path = max((path for path, _ in LEAVES if path in hint), key=len, default="")
    options = {
        option for leaf, command in LEAVES if path in ("", leaf) for each in command.params for option in each.opts
    }

    assert set(re.findall(r"--[a-z-]+", hint)) <= options
