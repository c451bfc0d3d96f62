"""``caretrace health``: tells a monitor by its exit code whether a node has a fault."""

from typing import Any

import click
import msgspec

from caretrace.client.errors import Exit
from caretrace.client.session import Session
from cli.command import CliCommand, CommandResult
from cli.commands.status import fetch_node_status, format_condition
from cli.conditions import conditions_of
from cli.layout import format_fields
from cli.options import with_diagnostic_session
from cli.summary import StatusMark, Summary, format_count, format_with_mark


@click.command("health", cls=CliCommand, example="caretrace health --node north && echo well")
@click.option("--ready", "only_ready", is_flag=True, help="Check only readiness, as /readyz does. Use this in probes.")
@with_diagnostic_session
def check_node_health(session: Session, only_ready: bool) -> CommandResult:
    """Check that a node is ready and has no fault: exit code 0, or 8.

    The command names each fault with its remedy. It also names warnings, which do not change the exit code.
    """
    reasons = session.node.why_not_ready()
    conditions = [] if only_ready else conditions_of(fetch_node_status(session)[0])
    faults = [each for each in conditions if each.severity == "fault"]
    warnings = [each for each in conditions if each.severity != "fault"]
    readiness: dict[str, Any] = {"ready": not reasons} | ({"why_not": reasons} if reasons else {})
    lists = {name: msgspec.to_builtins(found) for name, found in (("faults", faults), ("warnings", warnings)) if found}
    lines = [format_condition(each) for each in (*faults, *warnings)]
    text = "\n\n".join((format_fields(readiness.items()), *lines))

    has_failed = bool(reasons or faults)
    sentence = f"The node is {'not ready' if reasons else 'ready'}"
    if faults or not (only_ready or reasons):
        sentence += f", and has {format_count(len(faults), 'fault') if faults else 'no fault'}"
    explained = {each.text for each in faults}
    unexplained = [format_with_mark(StatusMark.BAD, each) for each in reasons if each not in explained]
    mark = StatusMark.BAD if has_failed else StatusMark.GOOD
    summary = Summary(f"{sentence}.", body="\n".join((*unexplained, *lines)), mark=mark)
    exit_code = Exit.UNHEALTHY if has_failed else Exit.OK
    return CommandResult(readiness | lists, text, exit_code=exit_code).with_summary(lambda: summary)
