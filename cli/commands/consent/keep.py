"""``caretrace consent keep``: makes a delegate's consent the patient's own."""

import click

from caretrace.client.consent_copies import provision_to_sign
from caretrace.client.errors import usage_error
from caretrace.client.lookup import call_operation, resolve_id_prefix
from caretrace.client.session import Session
from caretrace.keys.did import encode_did
from caretrace.operations.consent import CONSENT, OneConsent
from caretrace.protocol.consent import ConsentGranted, Grant
from caretrace.protocol.ids import IdKind
from cli.command import CliCommand, CommandResult
from cli.commands.patient.delegated import IN_FORCE, as_signed, revoke_each
from cli.options import normalise_id_or_member_name, patient_signer_option, with_transaction_session
from cli.writing import submit_payload


@click.command("keep", cls=CliCommand, example="caretrace consent keep c-mfrgg --as pia --node north")
@click.argument("consent_id", metavar="CONSENT", type=normalise_id_or_member_name)
@patient_signer_option("The patient.  [the only key]")
@with_transaction_session
def keep_consent(session: Session, consent_id: str, who: str | None) -> CommandResult:
    """Sign a delegate's or guardian's consent again as your own, until the end that they had chosen.

    Yours replaces theirs, and no longer depends on the delegation. It also covers what you have hidden from them.
    """
    key = session.only_key(who)
    old, _ = call_operation(session, CONSENT, OneConsent(resolve_id_prefix(session, IdKind.CONSENT, consent_id)))
    if not old.delegate or old.patient != encode_did(key.did) or old.provision.studies:
        raise usage_error("this is not a delegate's consent to your records, or it is for a study", "use consent grant")
    grant = Grant(provision_to_sign(as_signed(old).provision), old.uses, None, old.records_max)
    kept = submit_payload(
        session,
        key,
        "consent.grant",
        grant,
        lambda made: {"consent": IdKind.CONSENT.id(made.event(ConsentGranted).consent)},
    )
    if session.waits and old.status in IN_FORCE:
        revoke_each(session, key, [old])
    return kept
