"""``caretrace evidence``: proofs of equivocation by a validator."""

import click

from caretrace.client.lookup import ask
from caretrace.client.session import Session
from caretrace.operations.members import EVIDENCE
from caretrace.operations.operation import NoQuestion
from cli.command import Answer, Noun
from cli.layout import facts, short, table
from cli.lookup import find_evidence
from cli.options import any_case, reading
from cli.summary import Mark, Summary, counted, when


@click.group(cls=Noun)
def evidence() -> None:
    """Evidence of equivocation: contradicting votes signed by one member."""


@evidence.command("list", example="caretrace evidence list --node north")
@reading
def list_evidence(session: Session) -> Answer:
    """List members whose nodes signed contradicting votes, the newest first."""
    page, fields = ask(session, EVIDENCE, NoQuestion())
    rows = [[each.evidence, each.member, each.view, each.height, each.reporter] for each in page.evidence]
    return Answer(
        fields, table(["EVIDENCE", "MEMBER", "VIEW", "HEIGHT", "REPORTED BY"], rows, "there is no evidence")
    ).listing(rows, f"The ledger has {counted(len(rows), 'proof')} of contradicting votes.", Mark.WARNING)


@evidence.command("show", example="caretrace evidence show e-5f3a --node north")
@click.argument("which", metavar="EVIDENCE", type=any_case)
@reading
def show_evidence(session: Session, which: str) -> Answer:
    """Show the evidence against a member.

    EVIDENCE is its id, or that of its transaction. To prove it to others, use caretrace receipt get.
    """
    found, fields = find_evidence(session, which)
    sentence = f"The node of {found.member} signed contradicting votes for block {found.height:,}."
    details = [
        short(found.evidence),
        f"reported by {found.reporter}",
        when(found.time),
        f"tx {short(found.transaction)}",
    ]
    return Answer(fields, facts(fields.items())).summarised(lambda: Summary(sentence, details, mark=Mark.BAD))
