"""``caretrace health``: tells a monitor by its exit code whether a node is ready."""

from typing import Any

import click
import msgspec

from caretrace.client.errors import Exit
from caretrace.client.session import Session
from cli.command import Answer, Verb
from cli.commands.status import LOSSES, ask_status, duty_text
from cli.layout import facts
from cli.options import reading
from cli.summary import Mark, Summary, marked


@click.command(cls=Verb, example="caretrace health --node north && echo well")
@click.option("--ready", "only_ready", is_flag=True, help="Check only readiness, as /readyz does. Use this in probes.")
@reading
def health(session: Session, only_ready: bool) -> Answer:
    """Check that a node is ready and has lost nothing: exit code 0, or 8 with the reasons."""
    reasons = session.node.why_not_ready()
    fields: dict[str, Any] = {"ready": not reasons}
    if reasons:
        fields["why_not"] = reasons
    text = facts(fields.items())
    if lost := [] if only_ready else [each for each in ask_status(session)[0].duties or () if each.kind in LOSSES]:
        fields["lost"] = msgspec.to_builtins(lost)
        text += "".join(f"\n\n{each.what}\n  do: {each.do}" for each in lost)

    def summary() -> Summary:
        losses = "" if only_ready else ", and has lost data" if lost else ", and reports no loss"
        body = "\n".join([*(marked(Mark.BAD, each) for each in reasons), *map(duty_text, lost)])
        sentence = f"The node is {'not ready' if reasons else 'ready'}{losses}."
        return Summary(sentence, body=body, mark=Mark.BAD if body else Mark.GOOD)

    return Answer(fields, text, exit_code=Exit.UNHEALTHY if reasons or lost else Exit.OK).summarised(summary)
