"""``caretrace access ask``: asks a patient for a consent."""

import click

from caretrace.client.lookup import find_did
from caretrace.client.provisions import parse_category, parse_purpose
from caretrace.client.sending import encrypt_text_for_readers
from caretrace.client.session import Session
from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.consent import (
    AskForConsent,
    ConsentRequested,
)
from caretrace.protocol.ids import IdKind
from cli.command import CliCommand, CommandResult
from cli.options import with_transaction_session
from cli.times import END
from cli.writing import submit_payload


@click.command(
    "ask",
    cls=CliCommand,
    example="caretrace access ask --patient pia --purpose TREAT --category laboratory --until 30d "
    '--words "I see you on Monday and need your last blood tests" --as ben --node south',
)
@click.option("--patient", "patient_name", metavar="PATIENT", required=True, help="Who is asked: name or DID.")
@click.option("--purpose", "code", metavar="CODE", required=True, help="Purpose of use, such as TREAT.")
@click.option("--category", "categories", metavar="CODE", multiple=True, help="Only these records.  [all]")
@click.option("--until", "until_s", type=END, required=True, help="Until when you need them: a time, or 30d from now.")
@click.option(
    "--words",
    metavar="TEXT",
    required=True,
    help="Your reason. Only the patient, the patient's hospital and you can read it.",
)
@click.option("--as", "who", metavar="NAME", help="The practitioner who asks.  [the only key in the wallet]")
@with_transaction_session
def request_consent(
    session: Session,
    patient_name: str,
    code: str,
    categories: tuple[str, ...],
    until_s: int,
    words: str,
    who: str | None,
) -> CommandResult:
    """Ask a patient to let you read records.

    The request appears in the patient's trail, and can be answered for 14 days. If the patient declines, you can ask
    again after that time. consent requests --practitioner shows the answers.
    """
    key = session.only_key(who)
    patient = find_did(session, patient_name)
    sealed = encrypt_text_for_readers(
        session,
        words,
        "--words",
        patient=parse_did(patient),
        author=key.did,
        people=(patient, encode_did(key.did)),
        members=(session.present_name(session.member_of(patient)),),
    )
    named = tuple(dict.fromkeys(map(parse_category, categories)))
    arguments = AskForConsent(parse_did(patient), parse_purpose(code), named, until_s, sealed)
    return submit_payload(
        session,
        key,
        "access.ask",
        arguments,
        lambda committed: {"request": IdKind.REQUEST.id(committed.event(ConsentRequested).request)},
    )
