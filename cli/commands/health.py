"""``caretrace health``: tells a monitor by its exit code whether a node is ready."""

from typing import Any

import click
import msgspec

from caretrace.answers.status import LOSSES, UNSAVED, NodeCondition
from caretrace.client.errors import Exit
from caretrace.client.session import Session
from cli.command import CliCommand, CommandResult
from cli.commands.status import fetch_node_status, format_condition
from cli.layout import format_fields
from cli.options import with_diagnostic_session
from cli.summary import StatusMark, Summary, format_with_mark


@click.command("health", cls=CliCommand, example="caretrace health --node north && echo well")
@click.option("--ready", "only_ready", is_flag=True, help="Check only readiness, as /readyz does. Use this in probes.")
@with_diagnostic_session
def check_node_health(session: Session, only_ready: bool) -> CommandResult:
    """Check that a node is ready, has lost nothing, saves its data and serves its feed: exit code 0, or 8."""
    reasons = session.node.why_not_ready()
    fields: dict[str, Any] = {"ready": not reasons}
    if reasons:
        fields["why_not"] = reasons
    text = format_fields(fields.items())
    status = None if only_ready else fetch_node_status(session)[0]
    if lost := [each for each in (status and status.duties) or () if each.kind in LOSSES]:
        fields["lost"] = msgspec.to_builtins(lost)
        text += "".join(f"\n\n{each.what}\n  do: {each.do}" for each in lost)
    conditions = (status and status.conditions) or ()
    if unsaved := [each for each in conditions if each.code in UNSAVED and each.severity == "fault"]:
        fields["unsaved"] = msgspec.to_builtins(unsaved)
        text += "".join(f"\n\n{format_condition(each)}" for each in unsaved)
    if unserved := [each for each in conditions if each.code == "feed_not_served"]:
        fields["unserved"] = msgspec.to_builtins(unserved)
        text += f"\n\n{format_condition(unserved[0])}"
    if owed := [each for each in conditions if each.code == "trail_entries_owed"]:
        fields["owed"] = msgspec.to_builtins(owed)
        text += f"\n\n{format_condition(owed[0])}"
    has_failed = bool(reasons or lost or unsaved or unserved)

    def summary() -> Summary:
        if only_ready:
            losses = ""
        elif lost:
            losses = ", and has lost data"
        elif unsaved:
            losses = ", and has data that exists only on this machine"
        elif unserved:
            losses = ", and its HL7 v2 feed does not listen"
        else:
            losses = ", and reports no loss"
        lines = [format_with_mark(StatusMark.BAD, each) for each in reasons]
        lines += [format_condition(NodeCondition.of_alert(each)) for each in lost]
        lines += map(format_condition, (*unsaved, *unserved, *owed))
        body = "\n".join(lines)
        sentence = f"The node is {'not ready' if reasons else 'ready'}{losses}."
        return Summary(sentence, body=body, mark=StatusMark.BAD if has_failed else StatusMark.GOOD)

    exit_code = Exit.UNHEALTHY if has_failed else Exit.OK
    return CommandResult(fields, text, exit_code=exit_code).with_summary(summary)
