"""``caretrace audit verify-log``: checks a hospital's access log against its checkpoints."""

import click

from caretrace.answers.ledger import AccessLogReport, StoppedJob
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import convert_response, run_node_job
from caretrace.client.session import Session
from caretrace.operations.access_log import VERIFY_LOG
from cli.command import CliCommand, CommandResult
from cli.layout import format_fields, format_table
from cli.options import with_read_only_session
from cli.summary import StatusMark, format_count

_CHECKPOINTS_SINCE = 3


@click.command("verify-log", cls=CliCommand, example="caretrace audit verify-log --node north")
@with_read_only_session
def verify_access_log(session: Session) -> CommandResult:
    """Verify this hospital's whole access log against its checkpoints on the ledger.

    Exit code 6 if an entry was changed, added or removed after its checkpoint. The node keeps accepting entries
    meanwhile.
    """
    report = run_node_job(session.node, VERIFY_LOG.path(), "checked", "checkpoints")
    if "stopped" in report:
        raise CareTraceError(
            "log.failed", convert_response(report, StoppedJob).stopped, hint="see docs/operating/repair.md"
        )
    found = convert_response(report, AccessLogReport)
    changed = found.changed
    lost = found.lost_seals
    shown = {
        "checkpoints verified": found.seals,
        "entries that match": found.lines,
        "entries of forgotten patients, not checked": found.forgotten or None,
        "checkpoints lost, such as by a restore": [f"{first} to {last}" for first, last in lost] or None,
    }
    rows = [[each.seal, each.why] for each in changed]
    empty = "No change was found." if found.seals else f"Nothing was checked: {_why_no_checkpoint(session)}"
    text = f"{format_fields(shown.items())}\n\n{format_table(['CHECKPOINT', 'WHAT DIFFERS'], rows, empty)}"
    sentence = f"The log differs from {format_count(len(changed), 'checkpoint')}." if changed else empty
    if changed:
        mark = StatusMark.BAD
    elif found.seals and not lost:
        mark = StatusMark.GOOD
    else:
        mark = StatusMark.WARNING
    return CommandResult(report, text, exit_code=Exit.UNVERIFIED if changed else Exit.OK).with_sentence(
        sentence, body=text if changed else format_fields(shown.items()), mark=mark
    )


def _why_no_checkpoint(session: Session) -> str:
    if session.status.protocol.version < _CHECKPOINTS_SINCE:
        return f"checkpoints need protocol version {_CHECKPOINTS_SINCE}."
    return "the log has no checkpoint yet. The node checkpoints new entries each hour."
