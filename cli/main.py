"""The program ``caretrace``: finds the command, loads only its module, and reports errors without a traceback.

``help``, ``version`` and ``completion`` are here, because they are about the program itself.
"""

import gc
import json
import os
import sys
from contextlib import suppress
from types import TracebackType
from typing import Any

import click

from caretrace.client.errors import CareTraceError, Exit
from cli.command import Answer, CommandError, Noun, Verb
from cli.layout import facts

# --- The program ------------------------------------------------------------------------------------------------------


SECTIONS = {
    "Try it": {
        "demo": "testnet.demo:demo",
        "testnet": "testnet.commands:testnet",
        "bench": "testnet.bench:bench",
    },
    "For patients": {
        "key": "cli.key:key",
        "consent": "cli.consent:consent",
        "audit": "cli.trail:audit",
        "mail": "cli.mail:mail",
        "outbox": "cli.outbox:outbox",
    },
    "For clinicians and the desk": {
        "patient": "cli.people:patient",
        "record": "cli.record:record",
        "access": "cli.access:access",
        "treatment": "cli.treatment:treatment",
    },
    "For privacy officers and auditors": {
        "officer": "cli.officer:officer",
        "receipt": "cli.receipt:receipt",
        "ledger": "cli.ledger:ledger",
        "evidence": "cli.members:evidence",
    },
    "For pharmacies and researchers": {
        "product": "cli.product:product",
        "study": "cli.study:study",
    },
    "For hospital IT, to set up": {
        "init": "cli.init:init",
        "found": "cli.found:found",
        "join": "cli.join:join",
        "setup": "cli.setup:setup",
        "members": "cli.members:members",
        "login": "cli.login:login",
        "practitioner": "cli.people:practitioner",
        "staff": "cli.people:staff",
        "source": "cli.source:source",
    },
    "For hospital IT, every day": {
        "start": "cli.running:start",
        "stop": "cli.running:stop",
        "status": "cli.status:status",
        "health": "cli.status:health",
        "peers": "cli.status:peers",
        "doctor": "cli.doctor:doctor",
        "web": "cli.web:web",
        "gateway": "cli.web:gateway",
        "vault": "cli.vault:vault",
        "backup": "cli.backup:backup",
        "restore": "cli.backup:restore",
    },
    "About this program": {
        "help": "cli.main:help_",
        "version": "cli.main:version",
        "completion": "cli.main:completion",
    },
}
"""The headings of the help, each with the module and name of its commands."""
COMMANDS = {name: place for section in SECTIONS.values() for name, place in section.items()}


class Program(Noun):
    """The group of all commands. It turns their errors into messages and exit codes."""

    def list_commands(self, _ctx: click.Context) -> list[str]:
        """Return the names in the order of ``COMMANDS``."""
        return list(COMMANDS)

    def main(self, args: Any = None, prog_name: str | None = None, *rest: Any, **extra: Any) -> Any:
        """Run a command and leave the process with its exit code."""
        arguments = list(sys.argv[1:] if args is None else args)
        if not all(map(_is_text, arguments)):
            _show_usage_error(click.UsageError("an argument is not text in UTF-8"), as_json="--json" in arguments)
            sys.exit(Exit.USAGE)
        extra |= {"standalone_mode": False, "color": False if os.environ.get("NO_COLOR") else None}
        try:
            status = self._attempt(arguments, prog_name or "caretrace", *rest, **extra)
        except OSError as error:
            CommandError(CareTraceError("system.error", f"cannot write the answer: {error.strerror}")).show()
            status = Exit.ERROR
        _drop_what_cannot_be_written()
        sys.exit(int(status or 0))

    def _attempt(self, arguments: list[str], *rest: Any, **extra: Any) -> Any:
        try:
            return super().main(arguments, *rest, **extra)
        except click.UsageError as error:
            with suppress(BrokenPipeError):
                _show_usage_error(error, as_json="--json" in arguments)
            return Exit.USAGE
        except (CommandError, CareTraceError) as error:
            # A group or an option fails before a command has begun.
            ending = error if isinstance(error, CommandError) else CommandError(error)
            # The reader has closed the pipe, as head does. The exit code still shows the result.
            with suppress(BrokenPipeError):
                ending.show()
            return ending.error.exit_code
        except click.Abort:
            with suppress(BrokenPipeError):
                _show_interruption(as_json="--json" in arguments)
            return Exit.INTERRUPTED


def _drop_what_cannot_be_written() -> None:
    """Discard output that cannot be written.

    Otherwise the interpreter would try again at its end, and change the exit code.
    """
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _is_text(argument: str) -> bool:
    try:
        argument.encode()
    except UnicodeEncodeError:
        return False
    return True


def _show_usage_error(error: click.UsageError, *, as_json: bool) -> None:
    with suppress(OSError):
        error.show()
    if as_json:
        path = error.ctx.command_path.split()[1:] if error.ctx else []
        content = {"code": "usage", "message": error.format_message()}
        click.echo(json.dumps({"schema": ".".join(["caretrace", *path]) + "/1", "error": content}))


def _show_interruption(*, as_json: bool) -> None:
    click.echo("caretrace: interrupted", err=True)
    if as_json:
        click.echo(json.dumps({"schema": "caretrace/1", "error": {"code": "interrupted", "message": "interrupted"}}))


@click.command(
    cls=Program,
    elsewhere=COMMANDS,
    sections=SECTIONS,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(package_name="caretrace", message="caretrace %(version)s")
def caretrace() -> None:
    """A ledger for hospitals: no record is read without a trace that anyone can check.

    Start here: `caretrace demo` shows how it works; `caretrace testnet up` starts four hospitals to try it on.
    """


def report_bug(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    """Report an internal error in one line, and write its traceback to a private file."""
    if issubclass(kind, KeyboardInterrupt):
        print("caretrace: interrupted", file=sys.stderr)
        return
    # Imported late: together they take as long to load as everything else that a command needs.
    import tempfile
    import traceback

    with tempfile.NamedTemporaryFile("w", prefix="caretrace-bug-", suffix=".txt", delete=False) as file:
        file.writelines(traceback.format_exception(kind, error, trace))
    message = f"{kind.__name__}, an error in CareTrace. Please report it with this traceback: {file.name}"
    print(f"caretrace: internal.error: {message}", file=sys.stderr)
    if "--json" in sys.argv:
        print(json.dumps({"schema": "caretrace/1", "error": {"code": "internal.error", "message": message}}))


def main() -> None:
    """Run the program; the entry point of the package."""
    if not __debug__:
        sys.exit("caretrace: it requires Python's asserts; unset PYTHONOPTIMIZE, and start Python without -O")
    sys.excepthook = report_bug
    try:
        caretrace()
    finally:
        # Else Python looks for garbage in all modules while it exits, which takes a fifth of a command's time.
        gc.freeze()


# --- caretrace help, version and completion ---------------------------------------------------------------------------


@click.command("help", cls=Verb, example="caretrace help consent grant")
@click.argument("words", metavar="[COMMAND]...", nargs=-1)
@click.pass_context
def help_(ctx: click.Context, words: tuple[str, ...]) -> Answer:
    """Show the help of a command."""
    place = ctx.find_root()
    for word in words:
        if not isinstance(place.command, click.Group):
            raise click.UsageError(f"{place.command_path} has no command {word!r}", place)
        name, command, _ = place.command.resolve_command(place, [word])
        assert command is not None, "an unknown word has raised an error"
        place = click.Context(command, parent=place, info_name=name)
    return Answer({"command": place.command_path, "help": place.get_help()}, place.get_help())


@click.command(cls=Verb, example="caretrace version --json")
def version() -> Answer:
    """Show the version of CareTrace, and whether its dependencies have the versions that it was tested with."""
    # Imported late, because every command loads this file.
    import platform
    from importlib.metadata import version as version_of

    from caretrace.merkle.list_tree import IS_COMPILED
    from cli.dependencies import describe, untested

    fields = {
        "version": version_of("caretrace"),
        "python": platform.python_version(),
        "pynacl": version_of("pynacl"),
        "compiled": IS_COMPILED,
    }
    others = untested()
    text = facts([*fields.items(), ("dependencies", describe(others))])
    listed = None if others is None else [each._asdict() for each in others]
    return Answer({**fields, "untested": listed}, text)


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
    from click.shell_completion import get_completion_class

    kind = get_completion_class(shell)
    assert kind is not None, "click completes all three shells"
    root = ctx.find_root().command
    script = kind(root, {}, _PROGRAM, _VARIABLE).source()
    return Answer({"shell": shell, "script": script}, script)


if __name__ == "__main__":
    main()
