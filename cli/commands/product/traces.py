"""``caretrace product trace``: the history of a pack, as a member that has had it or a regulator knows it."""

import click

from caretrace.answers.product import PackHistory, PackStep
from caretrace.client.errors import Exit
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.product import TRACE, OnePack
from cli.command import CliCommand, CommandResult
from cli.commands.product.packs import PackIdentifier, single_pack_options
from cli.layout import format_table, short_id
from cli.options import with_read_only_session
from cli.summary import StatusMark, format_count

_COLUMNS = ("TIME", "ACTION", "FROM", "TO", "MEMBER", "SSCC", "DOCUMENTS", "HEIGHT")
_AT_CONTAINER = {"packed": "into", "unpacked": "from", "dispensed": "from"}
_DISPUTES = {
    "false-terms": "{member} sent terms of shipment {shipment} that contradict the ledger.",
    "wrong-sender": "Shipment {shipment} names {member} as its sender, but the earlier steps left the pack elsewhere.",
    "not-confirmed": "{member} does not confirm shipment {shipment}, although the way names it as a party.",
}


@click.command(
    "trace", cls=CliCommand, example="caretrace product trace --gtin 00614141123452 --serial 0042 --node pharmacy"
)
@single_pack_options
@with_read_only_session
def show_pack_history(session: Session, pack: PackIdentifier) -> CommandResult:
    """Show the history of a pack up to now, or up to when it left this member, and its recalls.

    A regulator gets the whole history of any pack, without prices or patient. Its node asks all members, checks their
    answers against the ledger, and names those that are silent. The exit code is 6 if an answer contradicts the way.
    """
    found, fields = call_operation(session, TRACE, OnePack(pack.gtin, pack.serial or ""))
    steps = [
        [each.time, each.action, each.from_, each.to, each.member, each.sscc, each.documents, each.height]
        for each in found.history
    ]
    brief = format_table(["TIME", "WHAT HAPPENED"], [[each.time, _format_step(each)] for each in found.history], "")
    text = format_table([*_COLUMNS], steps, "nothing is known")
    exit_code = Exit.UNVERIFIED if found.disputes else Exit.OK
    return CommandResult(fields, text, "\n".join(_describe_doubts(found)), exit_code).with_sentence(
        f"Pack {found.serial} of {found.gtin} has {format_count(len(steps), 'step')}.",
        body=brief,
        mark=StatusMark.BAD if found.disputes else None,
    )


def describe_unknown_parties(steps: list[PackStep]) -> str:
    """Warn of shipments whose terms this member lacks. The ledger has each shipment, but not its parties."""
    count = sum(step.action == "shipped" and not step.from_ for step in steps)
    if not count:
        return ""
    unknown = f"the parties and documents of {format_count(count, 'shipment')} are not known here"
    return f"The history is incomplete: {unknown}. Ask the supplier."


def _describe_doubts(found: PackHistory) -> list[str]:
    lines = [describe_unknown_parties(found.history)]
    if found.silent:
        lines.append(f"No answer from {', '.join(found.silent)}: down, or with a release that cannot answer this.")
    disputes = found.disputes or ()
    lines += (_DISPUTES[each.problem].format(member=each.member, shipment=short_id(each.shipment)) for each in disputes)
    return [*filter(None, lines)]


def _format_step(step: PackStep) -> str:
    parts = {
        "by": step.member,
        "from": step.from_,
        "to": step.to,
        f"{_AT_CONTAINER.get(step.action, 'with')} container": step.sscc,
        "under": ", ".join(step.documents or ()),
        "as class": step.level,
    }
    action = "found illegitimate" if step.action == "illegitimate" else step.action
    words = " ".join([action, *(f"{word} {value}" for word, value in parts.items() if value)])
    if step.confirmed_by:
        words += f"; confirmed by {' and '.join(step.confirmed_by)}"
    return f"{words}; it came back" if step.came_back else words
