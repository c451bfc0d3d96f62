"""What ``consent revoke --to`` and ``consent grant`` say about all consents to one recipient."""

from dataclasses import asdict

from caretrace.client.errors import CareTraceError, usage_error
from caretrace.client.recipients import EVERYONE, OtherGround, find_wider_consents, revoke_consents_to
from caretrace.client.session import Session
from cli.command import CommandResult
from cli.layout import printable
from cli.summary import StatusMark, format_count

_GROUNDS = {
    "consent": "a consent to {holder}. To end it: caretrace consent revoke --to {holder}",
    "treatment": "a treatment at {holder}. To object: caretrace consent exclude --to {recipient}",
    "emergency": "an emergency of {holder}, until it expires or is found unjustified",
    "delegation": "a delegation to {holder}. To end it: caretrace patient end-delegation --to {holder}",
    "research": "your research rule, where it matches. To stop that: caretrace consent exclude --to {holder}",
}
_OPEN_CONSENT = "a consent to everyone. To find it: caretrace consent list"


def revoke_by_recipient(session: Session, to: str, patient: str | None, signer: str | None) -> CommandResult:
    """End all consents to a recipient, and name each ground that is left."""
    if not session.waits:
        raise usage_error("--to and --no-wait exclude each other", "leave out --no-wait")
    revoked = revoke_consents_to(session, to, patient=patient, signer=signer)
    name = session.wallet.shown(revoked.recipient)
    grounds = revoked.other_grounds
    sentence = f"No consent names {name}."
    if revoked.ids:
        sentence = f"Revoked {format_count(len(revoked.ids), 'consent')} to {name}."
    lines = []
    if revoked.also_ended_for:
        lines.append(f"That also ends the consent to: {', '.join(map(session.wallet.shown, revoked.also_ended_for))}")
    if grounds:
        lines.append("Unless you have excluded them, they can still read by:")
        lines += [f"  {_format_ground(session, ground, name)}" for ground in grounds]
    body = "\n".join(map(printable, lines))
    fields = {
        "to": revoked.recipient,
        "consents": revoked.ids,
        "transactions": [receipt.transaction for receipt in revoked.receipts],
        "also_ended_for": revoked.also_ended_for,
        "other_grounds": None if grounds is None else [asdict(ground) for ground in grounds],
    }
    mark = StatusMark.GOOD if grounds == [] else StatusMark.WARNING
    return CommandResult(fields, f"{sentence}\n{body}".strip()).with_sentence(sentence, body=body, mark=mark)


def _format_ground(session: Session, ground: OtherGround, recipient: str) -> str:
    if ground.holder == EVERYONE:
        return _OPEN_CONSENT
    return _GROUNDS[ground.kind].format(holder=session.wallet.shown(ground.holder), recipient=recipient)


def describe_wider_consents(session: Session, patient: str, consent_id: str) -> list[str]:
    """Return a note about each earlier consent that a new one might seem to narrow."""
    try:
        wider = find_wider_consents(session, patient, consent_id)
    except CareTraceError as error:
        # The new consent is in force, so the command must not fail.
        return [f"unknown whether an earlier consent gives them more ({error.code})"]
    return [
        f"an earlier consent gives them more, and stays. To end it: caretrace consent revoke {old.id}" for old in wider
    ]
