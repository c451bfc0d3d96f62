"""``caretrace consent follow``: lets a patient's consents follow a practitioner to another hospital."""

import click
import msgspec

from caretrace.client.lookup import fetch_person, find_signer_and_patient
from caretrace.client.names import find_grantee
from caretrace.client.session import Session
from caretrace.keys.did import parse_did
from caretrace.protocol.people import (
    Follow,
)
from cli.command import CliCommand, CommandResult
from cli.commands.patient.patient import patient_option, signer_option
from cli.layout import format_table
from cli.options import with_transaction_session
from cli.writing import submit_payload


@click.command(
    "follow",
    cls=CliCommand,
    example="caretrace consent follow --as pia --node north\ncaretrace consent follow ben --as pia --node north",
)
@click.argument("practitioner", required=False)
@patient_option
@signer_option
@with_transaction_session
def resume_for_moved_practitioner(
    session: Session, practitioner: str | None, who: str | None, signer: str | None
) -> CommandResult:
    """Resume consents for a practitioner who changed hospital. Without a name, list such practitioners.

    When a practitioner changes hospital, the consents, care teams and delegations that name them are suspended until
    the patient agrees. Exclusions stay in force.
    """
    key, patient, named = find_signer_and_patient(session, who, signer)
    if practitioner is None:
        waiting = fetch_person(session, patient).moved_practitioners or []
        rows = [[session.wallet.shown(each.practitioner), each.before, each.member, each.time] for each in waiting]
        text = format_table(["PRACTITIONER", "WAS AT", "IS AT", "SINCE"], rows, "nobody waits for an answer")
        return CommandResult({"patient": patient, "moved_practitioners": msgspec.to_builtins(waiting)}, text)
    did = find_grantee(session, practitioner)
    member = fetch_person(session, did).member
    call = Follow(parse_did(did), member, named)
    return submit_payload(session, key, "consent.follow", call, lambda _: {"practitioner": did, "member": member})
