"""``caretrace treatment``: a hospital declares that it treats a patient, and the patient sees it and may object."""

from dataclasses import replace
from typing import get_args

import click
import msgspec

from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import call_operation, find_did, find_signing_key_for_patient, resolve_id_prefix
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.writing import PreparedTransaction, commit_prepared
from caretrace.keys.did import parse_did
from caretrace.operations.operation import OfPatient
from caretrace.operations.treatment import (
    DECLARE_TREATMENT,
    END_TREATMENT,
    PAST_READS,
    TREATMENTS,
    PastReadsQuestion,
    TreatmentToDeclare,
    TreatmentToEnd,
)
from caretrace.protocol.codec import Form
from caretrace.protocol.consent import EndExclusion, Exclude, ExclusionSet, Provision
from caretrace.protocol.ids import IdKind
from caretrace.protocol.treatment import TREATMENT_DAYS_MAX, Reason
from cli.command import CommandGroup, CommandResult
from cli.consent_text import format_provision_tree
from cli.layout import format_fields, format_table, is_terminal
from cli.options import (
    SinglePatientOption,
    hospital_name,
    scoped_to_member,
    with_read_only_session,
    with_revocation_session,
    with_transaction_session,
)
from cli.summary import StatusMark, Summary, format_count, format_local_time
from cli.times import END, MOMENT
from cli.writing import submit_payload

_PROVISION: Form[Provision] = Form(Provision, 1 << 16)
_patient = click.option("--patient", "who", metavar="PATIENT", required=True, help="Name, DID or MRN.")


@click.group(cls=CommandGroup)
def treatment() -> None:
    """Treatments that let clinicians read without a consent."""


@treatment.command(
    "declare", example="caretrace treatment declare --patient pia --reason inpatient --until 14d --node south"
)
@_patient
@click.option(
    "--reason", type=click.Choice(get_args(Reason), case_sensitive=False), required=True, help="The kind of treatment."
)
@click.option("--from", "from_s", type=MOMENT, help="The start.  [now, or that of a treatment under way]")
@click.option("--until", "until_s", type=END, required=True, help=f"The end, at most {TREATMENT_DAYS_MAX} days ahead.")
@with_read_only_session
def declare_treatment(session: Session, who: str, reason: Reason, from_s: int | None, until_s: int) -> CommandResult:
    """Declare that the node's member treats a patient. To prolong the treatment, declare it again.

    The member's clinicians may then read the patient's records for treatment, except what the patient excludes. The
    patient's trail shows the declaration and each read. This requires a vote of the members:
    caretrace members propose treatment-ground.
    """
    start = None if from_s is None else rfc3339_from_ms(from_s * 1000)
    request = TreatmentToDeclare(find_did(session, who), reason, rfc3339_from_ms(until_s * 1000), start)
    done, fields = call_operation(session, DECLARE_TREATMENT, request)

    def summary() -> Summary:
        period = f"from {format_local_time(done.start)} until {format_local_time(done.end)}"
        sentence = f"{done.member} treats {session.wallet.shown(done.patient)} {period}."
        mark = StatusMark.WARNING if done.status == "excluded" else StatusMark.GOOD
        return Summary(sentence, [done.reason, done.status, "" if done.changed else "declared before"], mark=mark)

    return CommandResult(fields, format_fields(fields.items())).with_summary(summary)


@treatment.command("end", example="caretrace treatment end --patient pia --node south")
@_patient
@with_read_only_session
def end_treatment(session: Session, who: str) -> CommandResult:
    """End the treatment of a patient at the node's member now, or cancel a planned one."""
    done, fields = call_operation(session, END_TREATMENT, TreatmentToEnd(find_did(session, who)))
    note = "" if done.changed else f"{done.member} had no treatment of this patient."
    sentence = f"{done.member} has no declared treatment of {session.wallet.shown(done.patient)} now."
    return CommandResult(fields, format_fields(fields.items()), note).with_summary(lambda: Summary(sentence))


@treatment.command("list", example="caretrace treatment list --patient pia --node north")
@click.option(
    "--patient", "--as", "who", cls=SinglePatientOption, metavar="PATIENT", required=True, help="Name or DID."
)
@with_read_only_session
@scoped_to_member
def list_treatments(session: Session, who: str) -> CommandResult:
    """List the hospitals whose clinicians may read a patient's records because of a treatment."""
    found, fields = call_operation(session, TREATMENTS, OfPatient(find_did(session, who)))
    rows = [[each.member, each.status, each.reason, each.start, each.end] for each in found.treatments]
    empty = "no treatment is declared" if found.is_ground else "on this network, treatments permit no reads"
    text = format_table(["MEMBER", "STATUS", "REASON", "START", "END"], rows, empty)
    for each in found.exceptions:
        text += "\n\n" + format_provision_tree(session.wallet, each.provision, f"in any treatment, by {each.consent}")
    may_read = any(each.status != "excluded" for each in found.treatments)
    return CommandResult(
        fields, text, "The patient can object: caretrace treatment object MEMBER" if may_read else ""
    ).listing(rows, f"{who} has {format_count(len(rows), 'declared treatment')}.")


@treatment.command("object", example="caretrace treatment object south --patient pia --node north")
@click.argument("member", metavar="MEMBER", type=hospital_name)
@_patient
@with_revocation_session
def object_to_treatment_access(session: Session, member: str, who: str) -> CommandResult:
    """Stop a hospital from reading your records, in this treatment and in later ones.

    This is an exclusion of everybody there, so it also overrides your consents for them. Emergencies stay possible. To
    hide only some records, or from one person, use caretrace consent exclude.
    """
    key = find_signing_key_for_patient(session, who)
    patient = key.did if key.name.partition("@")[0] == who.partition("@")[0] else parse_did(find_did(session, who))
    call = Exclude(
        Provision(effect="deny", members=(member,), actions=("read",)), False, None if patient == key.did else patient
    )
    done = submit_payload(
        session,
        key,
        "consent.exclude",
        call,
        lambda made: {"exclusion": IdKind.EXCLUSION.id(made.event(ExclusionSet).exclusion)},
    )
    note = (
        "Their clinicians may now lack facts that matter for your care. To undo this: caretrace consent end-exclusion"
    )
    if is_terminal():
        note = f"In an emergency, their clinicians can still read your records.\n{note}"
    return replace(done, note=f"{done.note}\n{note}".strip())


@treatment.command("lift", example="caretrace treatment lift c-4fq2 --patient pia --node north")
@click.argument("consent", metavar="CONSENT")
@_patient
@with_transaction_session
def lift_exceptions(session: Session, consent: str, who: str) -> CommandResult:
    """Let treatments open what an ended consent had excepted.

    An exception binds all staff of the consent's hospital, also after the consent has ended: see caretrace treatment
    list. The trail shows the lifting as an exclusion, and its end.
    """
    key = find_signing_key_for_patient(session, who)
    patient = parse_did(find_did(session, who))
    consent = resolve_id_prefix(session, IdKind.CONSENT, consent)
    found, _ = call_operation(session, TREATMENTS, OfPatient(find_did(session, who)))
    lifts = [each.lifted_by for each in found.exceptions if each.consent == consent and each.lifted_by]
    if not lifts:
        hint = "revoke a consent that is in force first; see caretrace treatment list"
        raise CareTraceError("consent.not_found", "this consent has no exception that can be lifted", hint=hint)
    # The ledger has no transaction that lifts an exception. An exclusion with the provision in ``lifted_by`` does it,
    # once it has ended.
    for each in lifts:
        exclude = Exclude(_PROVISION.decode(bytes.fromhex(each)), False, None if patient == key.did else patient)
        made = commit_prepared(session, PreparedTransaction(key, exclude, lambda done: done.event(ExclusionSet)))
        commit_prepared(session, PreparedTransaction(key, EndExclusion(made.exclusion), lambda _: None))
    fields = {"consent": consent, "lifted": len(lifts)}
    sentence = "Treatments now open what this consent had excepted."
    return CommandResult(fields, format_fields(fields.items())).with_summary(lambda: Summary(sentence))


@treatment.command("past-reads", example="caretrace treatment past-reads --node north")
@with_read_only_session
def list_past_reads(session: Session) -> CommandResult:
    """List the reads that releases up to 0.8.0 served, and that would be refused today.

    Run it once at each hospital, for its privacy officer. The causes are: excepted (a treatment opened what a consent
    excepts), raw_message (another hospital got a whole HL7 v2 message), and restricted (your staff read another
    hospital's record of a patient who is now protected, opted out or frozen here; check since when).
    """
    page, _ = call_operation(session, PAST_READS, PastReadsQuestion())
    reads = page.reads
    while page.next:
        page, _ = call_operation(session, PAST_READS, PastReadsQuestion(page.next))
        reads += page.reads
    rows = sorted([each.time, each.cause, each.patient, each.record, each.reader, each.member] for each in reads)
    text = format_table(["TIME", "CAUSE", "PATIENT", "RECORD", "READER", "MEMBER"], rows, "no such read was found")
    note = f"This node lacks the blocks before {page.history_from}, and their reads." if page.history_from > 1 else ""
    return CommandResult({"reads": msgspec.to_builtins(reads), "history_from": page.history_from}, text, note)
