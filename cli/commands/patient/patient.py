"""``caretrace patient``: patients, their hospital, and who acts for them.

A *delegate* acts for a patient who has chosen them. A *guardian* is a delegate whom hospitals have attested, for a
patient who cannot sign. A *link* says, encrypted, that two DIDs are one person's. A *sponsored* transaction is also
signed by the node's member, or only by it if the key is None.

Two hospitals attest a guardian through a file. The first signs and writes it. The second signs last and sends it, and
so is the transaction's ``payer``.
"""

import shlex
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
import msgspec

from caretrace.answers.ledger import MemberSignature
from caretrace.answers.people import Person
from caretrace.client.companions import exclude_new_delegate, exclusions_of_everybody
from caretrace.client.errors import CareTraceError, Exit, hint_for, usage_error
from caretrace.client.http import from_hex
from caretrace.client.lookup import call_operation, current_members, fetch_person, find_did, find_signer_and_patient
from caretrace.client.people import decrypt_patient_links, prepare_registration
from caretrace.client.receipts import Receipt
from caretrace.client.sending import encode_transaction_body, read_partly_signed, send
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did, parse_did
from caretrace.operations.ledger import SPONSOR
from caretrace.operations.people import PERSON, REPRESENTED, OfPerson, PersonQuestion
from caretrace.operations.study import RESEARCH
from caretrace.protocol.codes import DELEGATED, ROLES
from caretrace.protocol.consent import ConsentGranted, Grant, Period, Provision
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import (
    LINK_READERS,
    AppointGuardian,
    ChooseMember,
    Delegate,
    DelegationEnded,
    DelegationMade,
    EndDelegation,
    EndGuardianship,
    GuardianAppointed,
    GuardianshipEnded,
    IdentityEvidence,
    IdentityLinked,
    IdentityUnlinked,
    LinkIdentity,
    PatientMoved,
    UnlinkIdentity,
)
from caretrace.protocol.transaction import LIFETIME_S_MAX, Transaction
from cli.command import CommandGroup, CommandResult
from cli.commands.patient import unclaimed
from cli.commands.patient.recover import format_unrecoverable_key_warning
from cli.layout import format_fields, format_table
from cli.lookup import wallet_with_display_names, with_consents_left_by_delegate
from cli.options import (
    FILE,
    hospital_name,
    patient_signer_option,
    scoped_to_member,
    with_read_only_session,
    with_revocation_session,
    with_signing_session,
    with_transaction_session,
)
from cli.prompts import confirm, should_confirm
from cli.summary import Summary, format_count
from cli.testnet_defaults import create_missing_test_key
from cli.times import END
from cli.writing import (
    await_commit_result,
    awaiting_cosigner_result,
    confirm_cosigning,
    submit_payload,
    submit_prepared,
)
lazy from caretrace.keys.encryption import Same, make_link
lazy from cli.commands.patient.delegated import end_consents_of_delegate

# --- Patients ---------------------------------------------------------------------------------------------------------


_SECTIONS = {
    "Register and find": (
        "register",
        "name",
        "list",
        "find",
        "show",
        "searches",
        "show-number",
        "move-number",
        "worklist",
    ),
    "Relatives": (
        "delegate",
        "delegates",
        "end-delegation",
        "appoint-guardian",
        "confirm-guardian",
        "end-guardianship",
        "represented-by",
    ),
    "Keys and hospitals": ("recover", "activate", "link", "links", "unlink", "choose-hospital"),
    "Rights over the data": ("export", "close", "forget"),
    "Patients without a key": ("claim", "confirm-claim", "checks", "object", "objections"),
    "Charts of the wrong person": ("undo-claim", "freeze", "unfreeze", "freezes", "other-files"),
}


@click.group(
    cls=CommandGroup,
    elsewhere={
        "activate": "cli.commands.patient.activate:activate_chart",
        "checks": "cli.commands.patient.unclaimed:list_identity_checks",
        "claim": "cli.commands.patient.unclaimed:claim_chart",
        "close": "cli.commands.patient.close:close_chart_and_request_erasure",
        "confirm-claim": "cli.commands.patient.unclaimed:cosign_chart_claim",
        "export": "cli.commands.patient.export:export_chart",
        "find": "cli.commands.patient.names:search_patients",
        "forget": "cli.commands.patient.names:erase_demographics",
        "freeze": "cli.commands.patient.chart_holds:freeze_chart",
        "freezes": "cli.commands.patient.chart_holds:list_frozen_charts",
        "list": "cli.commands.patient.names:list_patients",
        "move-number": "cli.commands.patient.names:reassign_mrn",
        "name": "cli.commands.patient.names:store_demographics",
        "object": "cli.commands.patient.unclaimed:record_registration_opt_out",
        "objections": "cli.commands.patient.unclaimed:list_registration_opt_outs",
        "other-files": "cli.commands.patient.chart_holds:list_possible_duplicate_charts",
        "recover": "cli.commands.patient.recover:recover",
        "searches": "cli.commands.patient.names:list_patient_searches",
        "show-number": "cli.commands.patient.names:show_mrn_history",
        "undo-claim": "cli.commands.patient.chart_holds:undo_wrong_chart_claim",
        "unfreeze": "cli.commands.patient.chart_holds:unfreeze_chart",
        "worklist": "cli.commands.patient.worklist:list_or_resolve_identity_tasks",
    },
    sections=_SECTIONS,
)
def patient() -> None:
    """Patients: each has a DID, and is registered by a member."""


@patient.command("register", example="caretrace patient register pia --node north")
@click.argument("name", required=False)
@patient_signer_option("The patient's name in the wallet.  [the only key in it]")
@click.option("--without-key", "number", metavar="MRN", help="Register the patient with this MRN.")
@with_transaction_session
def register_patient(session: Session, name: str | None, who: str | None, number: str | None) -> CommandResult:
    """Register a patient; the node's member sponsors them.

    The patient and the node's member both sign. On a test network, a missing key is created.

    With --without-key, the patient need not be there, and claims the chart later (patient claim). This needs their name
    (patient name), the setting register_without_key, and protocol version 4.
    """
    if name is not None and who not in (None, name):
        raise usage_error(f"{name} and {who} are two patients", "name one of them")
    who = who or name
    if number is not None:
        if who:
            raise usage_error("--without-key and a key's name exclude each other", "leave out one of them")
        return unclaimed.register_without_key(session, number)
    if who:
        create_missing_test_key(session, who, "patient")
    return submit_prepared(session, prepare_registration(session.only_key(who)), lambda made: {"patient": made.did})


@patient.command("show", example="caretrace patient show pia --node north")
@click.argument("who", metavar="PATIENT")
@with_read_only_session
@scoped_to_member
def show_patient(session: Session, who: str) -> CommandResult:
    """Show what the ledger says of a patient."""
    return show_person(session, who)


def show_person(session: Session, who: str, *, with_name: bool = False) -> CommandResult:
    """Show the ledger's data about a person, by name or DID."""
    person, fields = call_operation(session, PERSON, PersonQuestion(find_did(session, who), choosing=with_name))
    shown = CommandResult(
        fields, format_fields(fields.items()), format_unrecoverable_key_warning(person.recovery or None)
    )
    return shown.with_summary(lambda: _person_summary(session, person))


def _person_summary(session: Session, person: Person) -> Summary:
    shown = session.wallet.shown
    hospital = person.present_member or person.member
    role = ROLES.get(person.role, person.role) if person.role else person.kind
    recovery = person.recovery or None
    about = {
        "enrolment": person.status,
        "from": person.valid_from,
        "until": person.revoked or person.valid_until,
        "key": "none yet" if person.unclaimed else person.kept_by_member and "kept by the hospital",
        "same person as": [*map(shown, person.former_dids or ())],
        "records at": person.custodians,
        "delegates": [shown(each.delegate) for each in person.delegates or ()],
        "recovery by": recovery and [*map(shown, recovery.parties)],
        "recovery at": (recovery and recovery.desk) or None,
        "recovery": recovery and recovery.under_way and "under way: caretrace patient recover show",
        "has moved": [f"{shown(each.practitioner)} to {each.member}" for each in person.moved_practitioners or ()],
        "takeover": [f"{each.member} by {each.successor} ({each.status})" for each in person.successions or ()],
    }
    body = format_fields((name, value) for name, value in about.items() if value)
    return Summary(f"{person.name or shown(person.did)}: {role} at {hospital}.", [person.did], body, None)


# --- Changing hospital ------------------------------------------------------------------------------------------------


_LATE_RESULTS_DAYS = 90

patient_option = click.option("--patient", "who", metavar="NAME", help="The patient.  [who signs]")
signer_option = click.option(
    "--as", "signer", metavar="NAME", help="Who signs: the patient, or a delegate.  [the only key]"
)


@patient.command("choose-hospital", example="caretrace patient choose-hospital --as wim --node south")
@patient_option
@signer_option
@click.option(
    "--late-results", is_flag=True, help=f"Let the hospital that you leave add records for {_LATE_RESULTS_DAYS} days."
)
@with_transaction_session
def choose_hospital(session: Session, who: str | None, signer: str | None, late_results: bool) -> CommandResult:
    """Make the node's member the patient's hospital. Records, consents and exclusions stay.

    The patient or a delegate signs, and so does the new hospital. The old one need not agree, or still be a member.
    The new hospital can read the topics of the patient's exclusions.
    """
    if late_results and not session.waits:
        raise usage_error("--late-results cannot be combined with --no-wait")
    key, patient, named = find_signer_and_patient(session, who, signer)
    moved = submit_payload(session, key, "identity.choose_member", ChooseMember(named), _moved, sponsored=True)
    if not session.waits:
        return moved
    session.set_member_of(patient, session.status.member)
    before = session.present_name(moved.fields["before"])
    name = session.wallet.shown(patient)
    notes = [
        f"{session.status.member} does not know the patient's name yet: caretrace patient name",
        "passkeys work only on the old hospital's pages; sign in at the new one with the recovery code, and add one",
        "the old hospital sends e-mails until you turn them off there; for the new one: caretrace mail on",
    ]
    notes += _research_rule_notes(session, patient)
    if all(each.name != before for each in current_members(session)):
        notes += [f"{before} has left the network, and adds no more records"] if late_results else []
    elif late_results:
        until_s = session.started_s + _LATE_RESULTS_DAYS * 86_400
        granted = submit_payload(session, key, "consent.grant", Grant(_adding(before, until_s), None, named), _granted)
        consent = granted.fields["consent"]
        moved = replace(moved, fields=moved.fields | {"consent": consent})
        notes.append(f"{before} may add records for {_LATE_RESULTS_DAYS} days ({consent})")
    else:
        grant = f"--patient {name} --to {before} --action correct --purpose TREAT --until {_LATE_RESULTS_DAYS}d"
        notes.append(f"to let {before} add late results: caretrace consent grant {grant}")
    return replace(moved, note="\n".join(notes))


def _moved(committed: Receipt) -> dict[str, Any]:
    event = committed.event(PatientMoved)
    return {"patient": encode_did(event.patient), "member": event.member, "before": event.other_member}


def _granted(committed: Receipt) -> dict[str, Any]:
    return {"consent": IdKind.CONSENT.id(committed.event(ConsentGranted).consent)}


def _adding(member: str, until_s: int) -> Provision:
    """Return the provision that lets a member add records, and read none."""
    return Provision(
        effect="permit", period=Period(None, until_s), members=(member,), actions=("correct",), purposes=("TREAT",)
    )


def _research_rule_notes(session: Session, patient: str) -> list[str]:
    advice = "set it again: caretrace consent research set"
    try:
        is_encrypted = call_operation(session, RESEARCH, OfPerson(patient))[0].sealed
    except CareTraceError as error:
        if error.code == "http.not_yours":  # A delegate for consents may not see the rule.
            return []
        # The patient has moved, so an error here must not look as if she had not.
        return [f"the node cannot show research rules ({error.code}); if the patient has a research rule, {advice}"]
    return [f"the new hospital cannot decrypt the research rule; {advice}"] if is_encrypted else []


# --- Delegates --------------------------------------------------------------------------------------------------------


@patient.command(
    "delegate",
    example="caretrace patient delegate --to dora --scope consent --scope read --until 365d --as pia --node north",
)
@click.option("--to", "delegate_name", metavar="WHO", required=True, help="The delegate: a registered person.")
@click.option(
    "--scope",
    "scopes",
    multiple=True,
    required=True,
    type=click.Choice(list(DELEGATED)),
    help="; ".join(f"{name}: {words}" for name, words in DELEGATED.items()) + ".",
)
@click.option("--until", "until_s", type=END, required=True, help="Until when.")
@click.option("--with-hidden", is_flag=True, help="Let them also see and share what you have hidden from everybody.")
@click.option("--yes", is_flag=True, help="Do not ask. Without --with-hidden, that stays hidden from them.")
@patient_signer_option("The patient.  [the only key]")
@with_transaction_session
def appoint_delegate(
    session: Session,
    delegate_name: str,
    scopes: tuple[str, ...],
    until_s: int,
    with_hidden: bool,
    yes: bool,
    who: str | None,
) -> CommandResult:
    """Let somebody act for a patient: a parent for a child, a daughter for her father.

    Delegates sign with their own key, as in consent grant --patient pia --as dora, and every trail shows who acted for
    whom. A new delegation replaces an earlier one for the same person. Consents that a delegate grants end with the
    delegation. Before protocol version 9, they outlast its expiry.
    """
    arguments = Delegate(
        parse_did(find_did(session, delegate_name, by_whole_name=False)), tuple(dict.fromkeys(scopes)), until_s
    )
    key = session.only_key(who)
    # These come first, so that the delegate never sees it in between.
    exclusions = [] if with_hidden else _hide_from_new_delegate(session, key, arguments.delegate, yes=yes)
    if exclusions:
        session.feedback.note(f"what you hide from everybody is hidden from them too, by: {', '.join(exclusions)}")
    return submit_payload(session, key, "identity.delegate", arguments, _delegated)


def _hide_from_new_delegate(session: Session, key: Key, delegate: bytes, *, yes: bool) -> list[str]:
    """A renewal keeps what she has chosen."""
    known = call_operation(session, PERSON, PersonQuestion(encode_did(key.did)))[0].delegates or []
    if delegate in {key.did, *(parse_did(each.delegate) for each in known)}:
        return []
    hidden = exclusions_of_everybody(session, key.did)
    question = "You hide records from everybody. A carer may need them, such as medicines. May this person see them?"
    if hidden and should_confirm(yes=yes) and confirm(question):
        return []
    return exclude_new_delegate(session, key, hidden, delegate)


def _delegated(committed: Receipt) -> dict[str, Any]:
    event = committed.event(DelegationMade)
    return {"delegate": encode_did(event.delegate), "until": rfc3339_from_ms(event.until_s * 1000)}


@patient.command(
    "end-delegation", example="caretrace patient end-delegation --patient pia --to dora --as pia --node north"
)
@click.option("--patient", "patient_name", metavar="PATIENT", required=True, help="The patient.")
@click.option("--to", "delegate_name", metavar="WHO", required=True, help="Who acts.")
@click.option("--as", "who", metavar="NAME", help="Who signs: the patient, or the delegate.  [the patient]")
@click.option("--keep-consents", is_flag=True, help="Leave the delegate's consents from before protocol version 9.")
@click.option("--yes", is_flag=True, help="Do not ask before ending those consents.")
@with_revocation_session
def end_delegation(
    session: Session, patient_name: str, delegate_name: str, who: str | None, keep_consents: bool, yes: bool
) -> CommandResult:
    """End a delegation at once, and the consents that the delegate has granted.

    The command lists them, and consent keep signs one again as your own. Exclusions stay. A guardian's consents last
    90 days longer. Those from before protocol version 9 stay until somebody revokes them.
    """
    patient = find_did(session, patient_name)
    delegate = find_did(session, delegate_name, by_whole_name=False)
    who = who or patient_name
    key = session.key(who)
    ended = submit_payload(
        session,
        key,
        "identity.end_delegation",
        EndDelegation(parse_did(patient), parse_did(delegate)),
        lambda committed: {"delegate": encode_did(committed.event(DelegationEnded).delegate)},
    )
    uncovered = "this covers one chart: a guardian or delegate for a chart at another hospital goes on"
    ended = replace(ended, note=f"{ended.note}\n{uncovered}".strip())
    if encode_did(key.did) != patient:
        return ended  # A former delegate may no longer see the patient's consents.
    if session.waits:
        ended = end_consents_of_delegate(session, ended, key, delegate, keeps_older=keep_consents, yes=yes)
    return with_consents_left_by_delegate(session, ended, patient, delegate, f"--as {shlex.quote(key.name)}")


@patient.command("delegates", example="caretrace patient delegates pia --node north")
@click.argument("who", metavar="PATIENT")
@with_read_only_session
@scoped_to_member
def list_delegates(session: Session, who: str) -> CommandResult:
    """List who may act for a patient now."""
    did = find_did(session, who)
    found = fetch_person(session, did).delegates or []
    wallet = wallet_with_display_names(session, (each.delegate for each in found))
    rows = [[wallet.shown(each.delegate), each.scopes, each.until, each.attested_by] for each in found]
    text = format_table(["WHO", "MAY", "UNTIL", "GUARDIAN, ATTESTED BY"], rows, "nobody acts for them")
    return CommandResult({"patient": did, "delegates": msgspec.to_builtins(found)}, text).listing(
        rows, f"{format_count(len(rows), 'person', 'people')} may act for {wallet.shown(did)}."
    )


@patient.command("represented-by", example="caretrace patient represented-by dora --node east")
@click.argument("who", metavar="WHO")
@with_read_only_session
@scoped_to_member
def list_represented_patients(session: Session, who: str) -> CommandResult:
    """List the patients for whom somebody may act now, and how many requests are waiting for an answer."""
    did = find_did(session, who, by_whole_name=False)
    page, fields = call_operation(session, REPRESENTED, OfPerson(did))
    rows = [
        [session.wallet.shown(each.patient), each.member, each.scopes, each.until, each.requests]
        for each in page.patients
    ]
    text = format_table(["PATIENT", "HOSPITAL", "MAY", "UNTIL", "REQUESTS"], rows, "they act for nobody")
    return CommandResult({"delegate": did} | fields, text).listing(
        rows, f"{who} acts for {format_count(len(rows), 'patient')}."
    )


# --- Guardians --------------------------------------------------------------------------------------------------------
# A court has appointed them. Two hospitals attest them for a patient who cannot sign.


_APPOINT_EVERYWHERE = "a guardianship counts for one chart: each other hospital must appoint the guardian too"
_END_EVERYWHERE = "a guardianship at another hospital goes on: tell each hospital that may have appointed this guardian"
_guardian = click.option("--guardian", metavar="WHO", required=True, help="The guardian: a registered person.")


@patient.command(
    "appoint-guardian",
    example="caretrace patient appoint-guardian pia --guardian dora --scope read --scope consent --until 365d "
    "--second south --for-second guardian.json --node north",
)
@click.argument("patient_name", metavar="PATIENT")
@_guardian
@click.option(
    "--scope",
    "scopes",
    multiple=True,
    required=True,
    type=click.Choice(list(DELEGATED)),
    help="What the court permits the guardian to do.",
)
@click.option("--until", "until_s", type=END, required=True, help="Until when.")
@click.option("--second", metavar="MEMBER", type=hospital_name, help="The hospital that has also seen the decision.")
@click.option("--for-second", "file", metavar="FILE", type=FILE, help="Where to write what it signs.")
@unclaimed.identity_check_options(required=False)
@with_transaction_session
def appoint_guardian(
    session: Session,
    patient_name: str,
    guardian: str,
    scopes: tuple[str, ...],
    until_s: int,
    second: str | None,
    file: Path | None,
    seen: IdentityEvidence | None,
    checked_by: str | None,
    yes: bool,
) -> CommandResult:
    """Attest a guardian whom a court has appointed for a patient who cannot sign.

    Check the court's decision first. Your hospital signs the file, and nothing is sent yet: give the file to the second
    hospital within a day (patient confirm-guardian). One of the two must have registered the patient or hold records of
    them. The guardian then acts as a delegate does, and the patient's trail names both hospitals.

    For a patient whom your hospital has registered without a key, give --seen and --checked-by instead of --second.
    Your check is then the only guard against an impostor. A parent acts until the child's 18th birthday. Beyond it, and
    for an adult, you must have seen a court-order, a like document such as a power of attorney (other), or a
    signed-form of the adult patient, whose identity you have checked too.
    """
    unclaimed.require_second_signer_options(second, file)
    # With --second, neither of the two may be given. Without it, both must be.
    if (seen is None, checked_by is None) != (second is not None,) * 2:
        detail = "give either --second and --for-second, or --seen and --checked-by for a patient without a key"
        raise usage_error(detail, "caretrace patient appoint-guardian --help")
    signers = [] if second is None else unclaimed.fetch_attesting_hospital_keys(session, second)
    # The ledger refuses these too, but only after the second hospital has compared the appointment with the decision.
    if until_s < time.time():
        raise CareTraceError(
            "delegation.period_over", "--until is in the past", hint=hint_for("delegation.period_over")
        )
    patient = parse_did(find_did(session, patient_name))
    delegate = parse_did(find_did(session, guardian, by_whole_name=False))
    for did in (patient, delegate):
        session.member_of(encode_did(did))
    arguments = AppointGuardian(patient, delegate, tuple(dict.fromkeys(scopes)), until_s)
    if second is None or file is None:
        assert seen is not None, "the options are checked above"
        child = unclaimed.find_chart(session, encode_did(patient))
        unclaimed.refuse_if_cosigner_needed(child)
        question = "" if yes else f"May {guardian} act for this patient"
        unclaimed.record_identity_check(session, child, delegate, seen, checked_by or "", question)
        appointed = submit_payload(session, None, "identity.appoint_guardian", arguments, _appointed, sponsored=True)
        return unclaimed.with_uncovered_charts(session, appointed, child.patient, _APPOINT_EVERYWHERE)
    body = encode_transaction_body(session, second, signers, "identity.appoint_guardian", arguments, LIFETIME_S_MAX)
    unclaimed.write_half_signed_transaction(session, body, file)
    fields = {"status": "unsigned", "file": str(file), "guardian": encode_did(delegate), "member": second}
    confirm = f"caretrace patient confirm-guardian {shlex.quote(file.name)}"
    return awaiting_cosigner_result(fields, f"{file} waits for {second}, for a day", confirm)


@patient.command("confirm-guardian", example="caretrace patient confirm-guardian guardian.json --yes --node south")
@click.argument("file", metavar="FILE", type=FILE)
@click.option("--yes", is_flag=True, help="Do not ask; you have compared the appointment with the court's decision.")
@with_transaction_session
def cosign_guardian_appointment(session: Session, file: Path, yes: bool) -> CommandResult:
    """Attest a guardian as the second hospital, and send the appointment.

    The command shows who may do what for whom, and asks. Compare it with the court's decision.
    """
    transaction, first = read_partly_signed(session, file, AppointGuardian, "a guardian's appointment")
    if transaction.body.payer != session.status.member:
        detail = f"{file} is for {transaction.body.payer}, and this node belongs to {session.status.member}"
        raise CareTraceError("second.not_yours", detail, exit_code=Exit.REFUSED)
    if not yes:
        _ask_court(session, transaction)
    second = session.node.post_msgpack(SPONSOR.path(), [transaction.body_bytes, [first]], MemberSignature).signature
    started = time.monotonic()
    send(session, transaction.body_bytes, [first, from_hex(second)])
    appointed = await_commit_result(session, transaction.id.hex(), started, _appointed)
    return unclaimed.with_uncovered_charts(
        session, appointed, encode_did(transaction.arguments.patient), _APPOINT_EVERYWHERE
    )


def _ask_court(session: Session, transaction: Transaction) -> None:
    said: AppointGuardian = transaction.arguments
    names = session.wallet.names_by_did
    patient = encode_did(said.patient)
    guardian = encode_did(said.delegate)
    told = {
        # Court decisions name no DID. The guardian shows it, and a name in the wallet helps to compare.
        "patient": [patient, *([names[patient]] if patient in names else [])],
        "guardian": [guardian, *([names[guardian]] if guardian in names else [])],
        "may": [DELEGATED.get(scope, scope) for scope in said.scopes],
        "until": rfc3339_from_ms(said.until_s * 1000),
    }
    confirm_cosigning(told, "Does the court's decision say the same")


def _appointed(committed: Receipt) -> dict[str, Any]:
    event = committed.event(GuardianAppointed)
    return {
        "guardian": encode_did(event.delegate),
        "attested_by": list(dict.fromkeys((event.other_member, event.member))),
        "until": rfc3339_from_ms(event.until_s * 1000),
    }


@patient.command(
    "end-guardianship", example="caretrace patient end-guardianship --patient pia --guardian dora --node north"
)
@click.option("--patient", "patient_name", metavar="PATIENT", required=True, help="The patient.")
@_guardian
@with_transaction_session
def end_guardianship(session: Session, patient_name: str, guardian: str) -> CommandResult:
    """End a guardian's rights, for the node's member. Each of the two hospitals that attested the guardian can do this.

    The patient and the guardian use patient end-delegation instead. The guardian's exclusions stay in force, and their
    consents for 90 days, or without an end if they are older than protocol version 9. The command lists them.

    Once your EHR has reported a patient's death, this also ends the rights of a delegate whom the patient had chosen.
    That needs protocol version 6, and nobody can end that delegate's exclusions.
    """
    patient = find_did(session, patient_name)
    delegate = find_did(session, guardian, by_whole_name=False)
    ended = submit_payload(
        session,
        None,
        "identity.end_guardianship",
        EndGuardianship(parse_did(patient), parse_did(delegate)),
        lambda committed: {"guardian": encode_did(committed.event(GuardianshipEnded).delegate)},
        sponsored=True,
    )
    ended = unclaimed.with_uncovered_charts(session, ended, patient, _END_EVERYWHERE)
    return with_consents_left_by_delegate(session, ended, patient, delegate, "--as WHO")


# --- Links ------------------------------------------------------------------------------------------------------------


_other_keys = click.option("--with", "other", metavar="NAME", required=True, help="The other keys, such as pia@south.")
_linking_patient = patient_signer_option("The patient.", required=True)


@patient.command("link", example="caretrace patient link --as pia --with pia@south --node north")
@_linking_patient
@_other_keys
@with_transaction_session
def link_patient_dids(session: Session, who: str, other: str) -> CommandResult:
    """Tell your hospital and your delegates that other keys are yours too, so that they find your whole chart.

    Both keys sign. The exclusions of each chart then apply to the other, and the hospitals that hold its records learn
    of the link for that. Without an exclusion, nobody else learns of it: the ledger only shows that you sent encrypted
    data. To tell the other hospital yourself, create a link there too. Wait some time in between, or the times show
    that both DIDs are yours.
    """
    key = session.key(who)
    second = session.wallet.key(other)
    if key.did == second.did:
        raise usage_error(
            "--as and --with name the same keys", "--with the keys of another hospital, such as pia@south"
        )
    same = Same(session.genesis.chain_id, key.did, second.did)
    seed = session.open(second)["signing"]
    sealed = make_link(same, seed, second.signing_key, _link_readers(session, key.did))
    return submit_payload(
        session,
        key,
        "identity.link",
        LinkIdentity(sealed),
        lambda committed: {"link": IdKind.LINK.id(committed.event(IdentityLinked).link)},
    )


def _link_readers(session: Session, patient: bytes) -> list[bytes]:
    """Return the keys of the patient, of their own hospital, and of those who act for them."""
    person = fetch_person(session, encode_did(patient))
    keys = {each.name: each.encryption_key for each in current_members(session)}
    delegates = [fetch_person(session, each.delegate, only_keys=True).sealing_key for each in person.delegates or ()]
    member = session.present_name(person.member)
    hospital = [keys[member]] if member in keys else []
    return [from_hex(reader) for reader in [person.sealing_key, *hospital, *delegates][:LINK_READERS]]


@patient.command("links", example="caretrace patient links pia --as pia --node north")
@click.argument("patient", metavar="PATIENT")
@click.option(
    "--as", "who", metavar="NAME", help="Whose key decrypts the links: the patient's, or a delegate's.  [the patient]"
)
@with_signing_session
def list_linked_dids(session: Session, patient: str, who: str | None) -> CommandResult:
    """List a patient's other keys, as far as your key can decrypt the links."""
    did = find_did(session, patient)
    found = decrypt_patient_links(session, did, who or patient)
    fields = [{"link": each.link, "time": each.time, "other": other} for each, other in found]
    rows = [
        [each.link, each.time, session.wallet.shown(other) if other else "encrypted for others"]
        for each, other in found
    ]
    return CommandResult(
        {"patient": did, "links": fields}, format_table(["LINK", "SINCE", "ALSO"], rows, "no links")
    ).listing(rows, f"{patient} has {format_count(len(rows), 'linked chart')}.")


@patient.command("unlink", example="caretrace patient unlink --as pia --with pia@south --node north")
@_linking_patient
@_other_keys
@with_revocation_session
def unlink_patient_dids(session: Session, who: str, other: str) -> CommandResult:
    """End a link: your hospital then treats the two DIDs as different people. It may remember what it has seen."""
    key = session.key(who)
    second = encode_did(session.wallet.did(other))
    standing = [
        each.link for each, linked in decrypt_patient_links(session, encode_did(key.did), who) if linked == second
    ]
    if not standing:
        raise usage_error(f"{who} has no link to {other}", "list the links: caretrace patient links")
    return submit_payload(
        session,
        key,
        "identity.unlink",
        UnlinkIdentity(IdKind.LINK.parse(standing[-1])),
        lambda committed: {"link": IdKind.LINK.id(committed.event(IdentityUnlinked).link)},
    )
