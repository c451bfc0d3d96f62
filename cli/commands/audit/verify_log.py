"""``caretrace audit verify-log``: checks a hospital's own log against its seals."""

import click

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, part_of, report_of
from caretrace.client.session import Session
from cli.command import Answer, Verb
from cli.layout import facts, table
from cli.options import reading


@click.command("verify-log", cls=Verb, example="caretrace audit verify-log --node north")
@reading
def verify_log(session: Session) -> Answer:
    """Compare this hospital's whole access log with its seals on the ledger.

    Exit code 6 if a line was changed, added or removed after its seal. The node keeps taking lines meanwhile.
    """
    report = report_of(session.node, "/v1/log/verify", "checked", "seals")
    if "stopped" in report:
        raise CareTraceError("log.failed", str(report["stopped"]), hint="see docs/operating/repair.md")
    changed, lost = part_of(report, "changed", list[Json]), part_of(report, "lost_seals", list[tuple[int, int]])
    shown = {
        "seals checked": report.get("seals"),
        "lines that match": report.get("lines"),
        "lines of forgotten patients, not checked": report.get("forgotten") or None,
        "seals lost, such as by a restore": [f"{first} to {last}" for first, last in lost] or None,
    }
    rows = [[each.get("seal"), each.get("why")] for each in changed]
    empty = "No change was found." if report.get("seals") else "Nothing was checked: seals need protocol version 3."
    text = f"{facts(shown.items())}\n\n{table(['SEAL', 'WHAT DIFFERS'], rows, empty)}"
    return Answer(report, text, exit_code=Exit.UNVERIFIED if changed else Exit.OK)
