"""``caretrace evidence``: proofs of equivocation by a validator."""

import click

from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.members import EVIDENCE
from caretrace.operations.operation import NoQuestion
from cli.command import CommandGroup, CommandResult
from cli.layout import format_fields, format_table, short_id
from cli.lookup import find_equivocation_evidence
from cli.options import normalise_id_or_member_name, with_read_only_session
from cli.summary import StatusMark, Summary, format_count, format_local_time


@click.group(cls=CommandGroup)
def evidence() -> None:
    """Evidence of equivocation: contradicting votes signed by one member."""


@evidence.command("list", example="caretrace evidence list --node north")
@with_read_only_session
def list_equivocation_evidence(session: Session) -> CommandResult:
    """List members whose nodes signed contradicting votes, the newest first."""
    page, fields = call_operation(session, EVIDENCE, NoQuestion())
    rows = [[each.evidence, each.member, each.view, each.height, each.reporter] for each in page.evidence]
    return CommandResult(
        fields, format_table(["EVIDENCE", "MEMBER", "VIEW", "HEIGHT", "REPORTED BY"], rows, "there is no evidence")
    ).listing(rows, f"The ledger has {format_count(len(rows), 'proof')} of contradicting votes.", StatusMark.WARNING)


@evidence.command("show", example="caretrace evidence show e-5f3a --node north")
@click.argument("which", metavar="EVIDENCE", type=normalise_id_or_member_name)
@with_read_only_session
def show_equivocation_evidence(session: Session, which: str) -> CommandResult:
    """Show the evidence against a member.

    EVIDENCE is its id, or that of its transaction. To prove it to others, use caretrace receipt get.
    """
    found, fields = find_equivocation_evidence(session, which)
    sentence = f"The node of {found.member} signed contradicting votes for block {found.height:,}."
    details = [
        short_id(found.evidence),
        f"reported by {found.reporter}",
        format_local_time(found.time),
        f"tx {short_id(found.transaction)}",
    ]
    return CommandResult(fields, format_fields(fields.items())).with_summary(
        lambda: Summary(sentence, details, mark=StatusMark.BAD)
    )
