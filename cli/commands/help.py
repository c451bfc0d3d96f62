"""``caretrace help``: shows the help of a command."""

import click

from cli.command import CliCommand, CommandResult


@click.command("help", cls=CliCommand, example="caretrace help consent grant")
@click.argument("words", metavar="[COMMAND]...", nargs=-1)
@click.pass_context
def help_(ctx: click.Context, words: tuple[str, ...]) -> CommandResult:
    """Show the help of a command."""
    place = ctx.find_root()
    for word in words:
        if not isinstance(place.command, click.Group):
            raise click.UsageError(f"{place.command_path} has no command {word!r}", place)
        name, command, _ = place.command.resolve_command(place, [word])
        assert command is not None, "an unknown word has raised an error"
        place = click.Context(command, parent=place, info_name=name)
    return CommandResult({"command": place.command_path, "help": place.get_help()}, place.get_help())
