"""``caretrace officer duplicates``: lists staff who may appear twice."""

import click

from caretrace.answers.staff_links import StaffDid
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.operation import NoQuestion
from caretrace.operations.staff_links import DUPLICATES
from caretrace.protocol.people import FORMER_DIDS_SINCE
from cli.command import CliCommand, CommandResult
from cli.layout import format_table
from cli.options import with_read_only_session
from cli.staff_links import format_linked_person
from cli.summary import StatusMark, format_count

_REASONS = {"mapped": "mapped account", "fhir-user": "same fhirUser", "name": "same name"}


@click.command("duplicates", cls=CliCommand, example="caretrace officer duplicates --node south")
@click.option("--linked", "lists_linked", is_flag=True, help="List the people whose DIDs are linked instead.")
@with_read_only_session
def list_duplicates(session: Session, lists_linked: bool) -> CommandResult:
    """List staff who may appear twice, so that patients' blocks may miss one of their keys or logins.

    It compares the names and the fhirUser of logins among this hospital's staff. Settle each pair with
    caretrace practitioner link, or with caretrace practitioner unlink --from.
    """
    found, fields = call_operation(session, DUPLICATES, NoQuestion())
    if lists_linked:
        text = "\n\n".join(format_linked_person(session, each) for each in found.linked) or "no DIDs are linked"
        return CommandResult(fields, text).listing(
            found.linked, f"Found {format_count(len(found.linked), 'person', 'people')} with linked DIDs."
        )
    rows = [
        [
            " / ".join(dict.fromkeys(filter(None, (each.newer.name, each.older.name)))),
            _format_did(session, each.newer),
            _format_did(session, each.older),
            ", ".join(_REASONS[reason] for reason in each.reasons),
        ]
        for each in found.pairs
    ]
    notes = []
    if found.pairs and found.can_link:
        notes.append("one person: caretrace practitioner link NEWER OLDER")
    elif found.pairs:
        notes.append(f"linking needs protocol version {FORMER_DIDS_SINCE}; until then, patients must block each DID")
    if found.pairs:
        notes.append("different people: caretrace practitioner unlink NEWER --from OLDER")
    if found.unnamed:
        notes.append(f"not compared: {format_count(found.unnamed, 'DID')} without a name; see caretrace staff name")
    text = format_table(["NAME", "NEWER", "OLDER", "WHY"], rows, "no name or fhirUser appears twice")
    return CommandResult(fields, text, "\n".join(notes)).listing(
        rows, f"{format_count(len(rows), 'pair')} of DIDs may be one person.", StatusMark.WARNING
    )


def _format_did(session: Session, each: StaffDid) -> str:
    kind = "login" if each.is_login else "key"
    return f"{session.wallet.shown(each.did)} ({kind if each.status == 'valid' else each.status})"
