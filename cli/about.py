"""``caretrace version`` and ``completion``: commands about the program itself."""

import platform
from importlib.metadata import version as version_of

import click
from click.shell_completion import get_completion_class

from cli.command import Answer, Verb, facts
from storage.merkle.list_tree import IS_COMPILED


@click.command(cls=Verb, example="caretrace version --json")
def version() -> Answer:
    """Show the versions of CareTrace and its main dependencies."""
    fields = {
        "version": version_of("caretrace"),
        "python": platform.python_version(),
        "pynacl": version_of("pynacl"),
        "compiled": IS_COMPILED,
    }
    return Answer(fields, facts(fields.items()))


_PROGRAM = "caretrace"
_VARIABLE = "_CARETRACE_COMPLETE"


@click.command(
    cls=Verb,
    example=(
        'eval "$(caretrace completion bash)"          # in ~/.bashrc\n'
        'eval "$(caretrace completion zsh)"           # in ~/.zshrc\n'
        "caretrace completion fish | source           # in ~/.config/fish/config.fish"
    ),
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> Answer:
    """Print the completion script for a shell."""
    kind = get_completion_class(shell)
    assert kind is not None, "click completes all three shells"
    root = ctx.find_root().command
    script = kind(root, {}, _PROGRAM, _VARIABLE).source()
    return Answer({"shell": shell, "script": script}, script)
