"""``caretrace audit verify-log``: checks a hospital's access log against its checkpoints."""

import click

from caretrace.answers.ledger import AccessLogReport, StoppedJob
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import as_answer, report_of
from caretrace.client.session import Session
from caretrace.operations.access_log import VERIFY_LOG
from cli.command import Answer, Verb
from cli.layout import facts, table
from cli.options import reading
from cli.summary import Mark, counted

_SEALS_SINCE = 3


@click.command("verify-log", cls=Verb, example="caretrace audit verify-log --node north")
@reading
def verify_log(session: Session) -> Answer:
    """Verify this hospital's whole access log against its checkpoints on the ledger.

    Exit code 6 if an entry was changed, added or removed after its checkpoint. The node keeps accepting entries
    meanwhile.
    """
    report = report_of(session.node, VERIFY_LOG.path(), "checked", "seals")
    if "stopped" in report:
        raise CareTraceError("log.failed", as_answer(report, StoppedJob).stopped, hint="see docs/operating/repair.md")
    found = as_answer(report, AccessLogReport)
    changed, lost = found.changed, found.lost_seals
    shown = {
        "checkpoints verified": found.seals,
        "entries that match": found.lines,
        "entries of forgotten patients, not checked": found.forgotten or None,
        "checkpoints lost, such as by a restore": [f"{first} to {last}" for first, last in lost] or None,
    }
    rows = [[each.seal, each.why] for each in changed]
    empty = "No change was found." if found.seals else f"Nothing was checked: {_why_unsealed(session)}"
    text = f"{facts(shown.items())}\n\n{table(['CHECKPOINT', 'WHAT DIFFERS'], rows, empty)}"
    sentence = f"The log differs from {counted(len(changed), 'checkpoint')}." if changed else empty
    mark = Mark.BAD if changed else Mark.GOOD if found.seals and not lost else Mark.WARNING
    return Answer(report, text, exit_code=Exit.UNVERIFIED if changed else Exit.OK).said(
        sentence, body=text if changed else facts(shown.items()), mark=mark
    )


def _why_unsealed(session: Session) -> str:
    if session.status.protocol.version < _SEALS_SINCE:
        return f"checkpoints need protocol version {_SEALS_SINCE}."
    return "the log has no checkpoint yet. The node checkpoints new entries each hour."
