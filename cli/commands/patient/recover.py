"""``caretrace patient recover``: gives a new key to a patient who has lost theirs.

1. The patient chooses *parties* in advance: people, and at most one hospital's registration desk.
2. One party *starts* a recovery by naming the new key.
3. A second, independent party *confirms* the same key. If a desk is the only party, any other hospital's desk may do
   that. From then on, the old key has seven days to object.
4. The new key *finishes* the recovery. The DID stays the same.

The ledger enforces these rules, in ``node.ledger.contracts.people``.
"""

from dataclasses import replace
from typing import Any

import click
import msgspec

from caretrace.answers.people import Recovery
from caretrace.client.errors import CareTraceError, hint_for, usage_error
from caretrace.client.http import Json, from_hex
from caretrace.client.lookup import fetch_member, fetch_person, find_did
from caretrace.client.receipts import Receipt
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.people import (
    DESK_RECOVERY_SINCE,
    ConfirmRecovery,
    FinishRecovery,
    IdentityEvidence,
    KeyRotated,
    ObjectToRecovery,
    RecoveryChosen,
    RecoveryConfirmed,
    RecoveryEnded,
    RecoveryStarted,
    SetRecovery,
    StartRecovery,
)
from cli.command import CommandGroup, CommandResult
from cli.commands.key import bind_key_to_patient
from cli.commands.patient.unclaimed import find_chart, identity_check_options, record_identity_check
from cli.layout import format_fields, format_table
from cli.lookup import wallet_with_display_names
from cli.options import (
    hospital_name,
    patient_signer_option,
    scoped_to_member,
    with_read_only_session,
    with_revocation_session,
    with_signing_session,
    with_transaction_session,
)
from cli.summary import StatusMark, format_list
from cli.writing import ResultFields, confirm_cosigning, submit_payload

_PARTIES_MAX = 5
_new_key = click.option(
    "--new-key", metavar="WHO", required=True, help="The patient's new key: its DID (key show), or its name."
)
_party = click.option(
    "--as", "who", metavar="NAME", required=True, help="Who signs: one of the people whom the patient has chosen."
)


@click.group(cls=CommandGroup)
def recover() -> None:
    """Replace a patient's lost key with the help of two people or desks. The patient can object for seven days."""


@recover.command("set", example="caretrace patient recover set --party dora --party emil --as pia --node north")
@click.option(
    "--party",
    "parties",
    multiple=True,
    metavar="WHO",
    help="One of two to five people, from at least two members. Beside --desk, one is enough.",
)
@click.option(
    "--desk",
    metavar="MEMBER",
    type=hospital_name,
    help="A hospital whose desk may help, after an ID check.",
)
@click.option("--nobody", is_flag=True, help="Withdraw your earlier choice.")
@patient_signer_option("The patient.  [the only key]")
@with_transaction_session
def choose_key_recovery_helpers(
    session: Session, parties: tuple[str, ...], desk: str | None, nobody: bool, who: str | None
) -> CommandResult:
    """Choose who can replace your key if you lose it: two people from different members, or a desk and one person.

    That person must not work at the desk's hospital. If you name a desk and no people, a second hospital's desk must
    confirm. This replaces your earlier choice. --desk and --nobody need protocol version 6.
    """
    if nobody is bool(parties or desk):
        raise usage_error("give --party, --desk or both, or else --nobody")
    if (desk or nobody) and (version := session.status.protocol.version) < DESK_RECOVERY_SINCE:
        detail = f"--desk and --nobody need protocol version {DESK_RECOVERY_SINCE}, and the network follows {version}"
        raise usage_error(detail, "name two people with --party")
    if desk and len(parties) >= _PARTIES_MAX:
        raise usage_error(f"beside --desk, name at most {_PARTIES_MAX - 1} people")
    # On the ledger, a desk is a party like a person, and is named by its member's organisation key.
    desks = [from_hex(fetch_member(session, desk).organisation_key)] if desk else []
    arguments = SetRecovery((*(parse_did(find_did(session, party, by_whole_name=False)) for party in parties), *desks))
    chosen = submit_payload(
        session, session.only_key(who), "identity.set_recovery", arguments, _patient_of(RecoveryChosen)
    )
    if desk and not parties:
        return replace(chosen, note="a second hospital will have to check your ID too. Or add a person with --party")
    return chosen


@recover.command("show", example="caretrace patient recover show pia --node north")
@click.argument("patient", metavar="PATIENT")
@with_read_only_session
@scoped_to_member
def show_recovery(session: Session, patient: str) -> CommandResult:
    """Show whom a patient has chosen, and pending recoveries."""
    did = find_did(session, patient)
    found = fetch_person(session, did).recovery or None
    parties, under_way = (found.parties, found.under_way) if found else ([], [])
    fields = {"patient": did, **(msgspec.to_builtins(found) or {"parties": [], "under_way": []})}
    wallet = wallet_with_display_names(session, parties)
    people = wallet.named({"patient": did, "parties": parties}) | {"desk": (found and found.desk) or None}
    rows = [
        [
            wallet.shown(encode_did(from_hex(each.new_key))),
            each.desk or wallet.shown(each.started_by),
            each.confirming_desk or (each.confirmed_by and wallet.shown(each.confirmed_by)),
            *(each.finishes, each.ends),
        ]
        for each in under_way
    ]
    columns = ["NEW KEY", "STARTED BY", "CONFIRMED BY", "READY AT", "EXPIRES"]
    text = f"{format_fields(people.items())}\n\n{format_table(columns, rows, 'nobody is replacing the key')}"
    sentence = f"{'A' if rows else 'No'} recovery of {wallet.shown(did)}'s key is pending."
    desks = [f"the desk of {found.desk}"] if found and found.desk else []
    helpers = f"who may recover it: {format_list([*map(wallet.shown, parties), *desks]) or 'nobody is named'}"
    return CommandResult(fields, text, format_unrecoverable_key_warning(found)).with_sentence(
        sentence, helpers, body=format_table(columns, rows, ""), mark=StatusMark.WARNING if rows else None
    )


def format_unrecoverable_key_warning(recovery: Recovery | None) -> str:
    """Warn a patient if their helpers cannot replace a lost key any more; empty if they can."""
    if not recovery or not (member := recovery.shared_hospital):
        return ""
    return (
        f"warning: all helpers belong to {member} now, so they cannot replace a lost key. "
        "Choose somebody of another hospital: caretrace patient recover set"
    )


@recover.command(
    "start", example="caretrace patient recover start did:key:z6Mk... --new-key did:key:z6Mn... --as dora --node west"
)
@click.argument("patient", metavar="PATIENT")
@_new_key
@_party
@with_transaction_session
def start_recovery(session: Session, patient: str, new_key: str, who: str) -> CommandResult:
    """Start a recovery: name the new key of a patient who lost theirs. First make sure that the patient is asking."""
    key = session.key(who)
    did = find_did(session, patient)
    named = find_did(session, new_key, by_whole_name=False)
    arguments = StartRecovery(parse_did(did), parse_did(named))
    started = submit_payload(session, key, "identity.start_recovery", arguments, _patient_of(RecoveryStarted))
    if "patient" not in started.fields:
        return started  # The user did not wait for the commit.
    return replace(started, note=_second_step(session, key, did, named))


def _second_step(session: Session, key: Key, patient: str, new_key: str) -> str:
    """Say who confirms a new key after somebody has named it.

    By mistake, both people may name the key. Nobody has confirmed it then, and the seven days never begin.
    """
    try:
        found = fetch_person(session, patient).recovery
    except CareTraceError:
        found = None  # The recovery has started, so an error here must not look as if it had not.
    under_way = found.under_way if found else []
    others = {each.started_by for each in under_way if each.new_key == parse_did(new_key).hex()}
    others.discard(encode_did(key.did))
    confirm = f"caretrace patient recover confirm {patient} --new-key {new_key}"
    if others:
        who = " and ".join(map(session.wallet.shown, sorted(others)))
        return f"{who} named this key before you. The seven days begin once you confirm it: {confirm} --as {key.name}"
    if found and found.desk:
        return f"now the desk of {found.desk} confirms this key, or a person from another hospital: {confirm} --as NAME"
    return f"now a second person, from another hospital, confirms this key: {confirm} --as NAME"


@recover.command(
    "confirm",
    example="caretrace patient recover confirm did:key:z6Mk... --new-key did:key:z6Mn... --as emil --node east",
)
@click.argument("patient", metavar="PATIENT")
@_new_key
@_party
@with_transaction_session
def confirm_recovery(session: Session, patient: str, new_key: str, who: str) -> CommandResult:
    """Confirm a recovery as the second person, from another member. The patient then has seven days to object."""
    arguments = ConfirmRecovery(
        parse_did(find_did(session, patient)), parse_did(find_did(session, new_key, by_whole_name=False))
    )
    return submit_payload(session, session.key(who), "identity.confirm_recovery", arguments, _confirmed)


@recover.command(
    "desk", example="caretrace patient recover desk 4712 --new-key did:key:z6Mn... --seen photo-id --checked-by Carla"
)
@click.argument("patient", metavar="MRN|DID")
@_new_key
@identity_check_options(required=True)
@with_transaction_session
def attest_at_desk(
    session: Session, patient: str, new_key: str, seen: IdentityEvidence, checked_by: str, yes: bool
) -> CommandResult:
    """Start or confirm a recovery as a hospital, after checking the patient's identity in person.

    The hospital that the patient has chosen cannot do it alone. One of the patient's chosen people confirms the new
    key. If there are none, another hospital does, with this command.
    """
    chart = find_chart(session, patient)
    # The MRN may name a chart without a key, while the key is recovered for the same person's matched chart.
    if chart.unclaimed and chart.accounts_to_recover:
        chart = find_chart(session, chart.accounts_to_recover[0])
    key = find_did(session, new_key, by_whole_name=False)
    # Somebody else has named this key, so this desk confirms it. Otherwise it starts a recovery.
    is_second = key in (chart.keys_to_confirm or ())
    if not (chart.desk_recovery or is_second):
        code = "recovery.desk_not_chosen"
        raise CareTraceError(
            code, f"this patient has not chosen the desk of {session.status.member}", hint=hint_for(code)
        )
    if not yes:
        told = {"name": chart.name, "born": chart.birth_date, "MRN": chart.number, "new key": key}
        confirm_cosigning(told, "Is this the person in front of you, and the key on their device?")
    record_identity_check(session, chart, parse_did(key), seen, checked_by, "")
    named = parse_did(chart.patient), parse_did(key)
    if is_second:
        confirmed = submit_payload(
            session, None, "identity.confirm_recovery", ConfirmRecovery(*named), _confirmed, sponsored=True
        )
        finish = f"caretrace patient recover finish {chart.patient} --as NEW-KEY"
        return replace(confirmed, note=f"after seven days: {finish}")
    started = submit_payload(
        session, None, "identity.start_recovery", StartRecovery(*named), _patient_of(RecoveryStarted), sponsored=True
    )
    second = "one of the patient's chosen people confirms this key, or another hospital's desk if there are none"
    return replace(started, note=f"the seven days begin when {second}")


@recover.command("object", example="caretrace patient recover object --as pia --node north")
@patient_signer_option("The patient, whose key is not lost.  [the only key]")
@with_revocation_session
def object_to_recovery(session: Session, who: str | None) -> CommandResult:
    """Stop a recovery, as the patient whose key is not lost. A desk that has started it can start no other."""
    return submit_payload(
        session, session.only_key(who), "identity.object_to_recovery", ObjectToRecovery(), _patient_of(RecoveryEnded)
    )


@recover.command("finish", example="caretrace patient recover finish did:key:z6Mk... --as pia-new --node north")
@click.argument("patient", metavar="PATIENT")
@click.option("--as", "who", metavar="NAME", required=True, help="The new key in this wallet.")
@with_signing_session
def finish_recovery(session: Session, patient: str, who: str) -> CommandResult:
    """Finish a recovery with the new key, after the seven days; the node's member signs too.

    The key file then contains the patient's DID. If the command is interrupted, run it again. The patient sees who may
    still act for them, and the command that ends each right.
    """
    key = session.key(who)
    call = FinishRecovery(parse_did(find_did(session, patient)), key.file.public["sealing"])

    def finish() -> Json:
        return submit_payload(session, key, "identity.finish_recovery", call, _recovered, sponsored=True).fields

    return bind_key_to_patient(session, key, call.patient, finish)


def _recovered(committed: Receipt) -> dict[str, Any]:
    return {"patient": encode_did(committed.event(KeyRotated).person)}


def _confirmed(committed: Receipt) -> dict[str, Any]:
    event = committed.event(RecoveryConfirmed)
    return {"patient": encode_did(event.patient), "finishes": rfc3339_from_ms(event.finishes_ms)}


def _patient_of(kind: type[Any]) -> ResultFields:
    return lambda committed: {"patient": encode_did(committed.event(kind).patient)}
