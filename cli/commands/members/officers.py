"""``caretrace members officers``, ``sign`` and ``send``: a member's officers and their multi-signature files.

These officers are the keys that sign for a member, and not its privacy officers. ``transactions`` explains the file,
and why it has several *bodies* for one transaction.
"""

import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.lookup import call_operation, fetch_current_status
from caretrace.client.receipts import Receipt
from caretrace.client.session import Session
from caretrace.client.wallet import load_organisation_key
from caretrace.operations.ledger import TRANSACTION, OneTransaction
from caretrace.protocol.members import (
    OfficersSet,
    ReplaceKeys,
    SetOfficers,
)
from caretrace.protocol.transaction import transaction_id
from cli.command import CliCommand, CommandGroup, CommandResult
from cli.commands.members.governance import naming_withdrawal, preflight_governance_vote, with_vote_tally
from cli.commands.members.key_rotation import await_quorum_and_sync, key_rotation_fields, rotation_to_card
from cli.commands.members.options import officer_appointment_parameters, parse_officers, vote_force_option
from cli.commands.members.transactions import (
    MemberSigningOptions,
    MultisigFile,
    describe_multisig_file,
    load_multisig_file,
    member_signer_options,
    organisation_passphrase_option,
    pending_signing_officers,
    proposal_result_fields,
    signing_officers_of,
    submit_member_transaction,
    submit_signed_transaction,
)
from cli.layout import format_for_stderr
from cli.options import FILE, INPUT, passphrase_option, with_transaction_session
from cli.passphrases import CliPassphraseSource
from cli.preflight import find_rekey_risks, warn_or_refuse_on_risks
from cli.writing import await_commit_result, with_summary_sentence
from node.settings.membership import MemberCard, load_card

_FINISH_REKEY = (
    "Now run caretrace members rekey again on the node's machine. It puts the new keys in place. "
    "If that node is not running, add --appointed: its --help says how."
)


@click.group(cls=CommandGroup)
def officers() -> None:
    """The people who sign for your member, in place of its organisation key."""


@officers.command(
    "set", example="caretrace members officers set ANN-KEY BOB-KEY CEM-KEY --needed 2 --out officers.json"
)
@officer_appointment_parameters
@member_signer_options
def set_officers(
    session: Session, keys: tuple[str, ...], needed: int | None, signer: MemberSigningOptions
) -> CommandResult:
    """Choose one to three officers who sign for your member instead of the current ones, at most once in 24 hours.

    Each KEY is a public key from `caretrace key officer`, or a key file. The current officers sign, and so does each
    new one. A key that you leave out is never valid again.

    The first KEY alone signs reopenings (`members recover`), so keep a copy of its file in a safe.
    """
    call = SetOfficers(parse_officers(keys, needed))
    return submit_member_transaction(session, signer, signer.member(session), call, _officers_fields)


@officers.command("object", example="caretrace members officers object --key north-organisation.key")
@member_signer_options
def veto_officer_replacement(session: Session, signer: MemberSigningOptions) -> CommandResult:
    """Keep your current officers, after the other members have appointed new ones for lost keys.

    This works for seven days after their vote.
    """
    member = signer.member(session)
    if pending_signing_officers(member) is None:
        detail = f"no new officers are waiting to sign for {member.name}"
        raise CareTraceError(
            "officers.not_found", detail, hint="to reject an open proposal: caretrace members vote --reject"
        )
    done = submit_member_transaction(
        session, signer, member, SetOfficers(signing_officers_of(member)), _officers_fields
    )
    return with_summary_sentence(
        done, lambda: f"The appointment of new officers is stopped. {member.name} keeps its keys."
    )


def _officers_fields(committed: Receipt) -> dict[str, Any]:
    event = committed.event(OfficersSet)
    return {"member": event.member, "officers": [key.hex() for key in event.officers], "needed": event.needed}


@click.command("sign", cls=CliCommand, example="caretrace members sign vote.json --key ann.key")
@click.argument("path", metavar="FILE", type=FILE)
@click.option("--key", "key_file", metavar="FILE", type=FILE, help="Your key. Without it, nothing is signed.")
@click.option("--card", metavar="FILE", type=INPUT, help="Refuse unless it appoints exactly this card's node keys.")
@click.option("--yes", is_flag=True, help="Do not ask; you have read what you sign.")
@organisation_passphrase_option
@passphrase_option
def sign_multisig_file(
    path: Path,
    key_file: Path | None,
    card: Path | None,
    yes: bool,
    organisation_passphrase_file: Path | None,
    passphrases: CliPassphraseSource,
) -> CommandResult:
    """Show the transaction in a file written by --out, and add your signature. This works offline."""
    file = load_multisig_file([path])
    if card:
        _require_rotation_to(load_card(card), file)
    if key_file is None:
        return describe_multisig_file(file, path)
    key = load_organisation_key(key_file)
    if key.did in file.may_sign:
        file.require_valid()
        if not yes:
            _confirm_signing(file)
        if organisation_passphrase_file:
            passphrases = CliPassphraseSource(organisation_passphrase_file)
        file = file.signed_with(passphrases.open_organisation_key(key))
        file.write(path, is_new=False)
    elif key.did not in file.signed:
        detail = f"{key.name} is not one of the keys that sign {path}"
        raise CareTraceError("officers.not_named", detail, hint=f"see them: caretrace members sign {path}")
    return describe_multisig_file(file, path)


def _require_rotation_to(card: MemberCard, file: MultisigFile) -> None:
    """Attack: the member that drafts another's key rotation puts in keys of its own."""
    if (file.call.body.payer, file.call.arguments) != (card.name, rotation_to_card(card)):
        detail = f"this transaction does not give {card.name} the keys of its card; nothing was signed"
        hint = "send the card again, and ask for a new file: caretrace members rekey --card CARD --out FILE"
        raise CareTraceError("officers.file_invalid", detail, exit_code=Exit.UNVERIFIED, hint=hint)


def _confirm_signing(file: MultisigFile) -> None:
    click.echo(f"{format_for_stderr(file.text())}\n", err=True)
    if not sys.stdin.isatty():
        raise usage_error("there is no terminal to ask for confirmation", "read it, then give --yes")
    if not click.confirm("Sign this?", err=True):
        raise CareTraceError("officers.not_confirmed", "nothing was signed")


@click.command(
    "send", cls=CliCommand, example="caretrace members send vote.json\ncaretrace members send ann.json bob.json"
)
@click.argument("paths", metavar="FILE...", nargs=-1, required=True, type=FILE)
@vote_force_option
@with_transaction_session
def submit_multisig_file(session: Session, paths: tuple[Path, ...], force: bool) -> CommandResult:
    """Submit a transaction that enough officers have signed, in one file or in copies, to any member's node."""
    file = load_multisig_file(paths)
    call = file.call.arguments
    complete = file.complete()
    if file.call.body.chain_id != session.genesis.chain_id:
        raise CareTraceError("network.other", f"{paths[0]} is for another network", exit_code=Exit.UNVERIFIED)
    if isinstance(call, SetOfficers):
        made = _officers_fields
    elif isinstance(call, ReplaceKeys):
        made = key_rotation_fields
    else:
        made = proposal_result_fields
    if known := _sent_before(session, list(complete)):
        with naming_withdrawal(session, call):
            done = await_commit_result(session, known, time.monotonic(), made)
    else:
        file.require_valid()
        if not complete:
            detail = f"{file.missing} more of these keys must sign: {', '.join(key.hex() for key in file.may_sign)}"
            hint = f"caretrace members sign {paths[0]} --key KEY"
            raise CareTraceError("officers.too_few", detail, exit_code=Exit.REFUSED, hint=hint)
        preflight_governance_vote(session, call, force=force)
        if isinstance(call, ReplaceKeys):
            await_quorum_and_sync(session)
            # Which home has the new keys was checked when the file was written.
            risks = find_rekey_risks(fetch_current_status(session), file.call.body.payer, is_home_running=True)
            warn_or_refuse_on_risks(risks, force=force)
        with naming_withdrawal(session, call):
            done = submit_signed_transaction(session, *next(iter(complete.items())), made)
    if made is proposal_result_fields:
        return with_vote_tally(session, done, call)
    return replace(done, note=_FINISH_REKEY) if isinstance(call, ReplaceKeys) else done


def _sent_before(session: Session, bodies: Sequence[bytes]) -> str | None:
    """Return the transaction id of a body that the node already has. Another body would repeat the action."""
    for transaction in (transaction_id(body).hex() for body in bodies):
        try:
            call_operation(session, TRANSACTION, OneTransaction(transaction))
        except CareTraceError as error:
            if error.exit_code not in (Exit.NOT_FOUND, Exit.NOT_COMMITTED):
                raise
        else:
            return transaction
    return None
