"""``caretrace patient close``: excludes all access to a chart, stops its EHR sync, and requests its erasure."""

import shlex

import click

from caretrace.answers.record import Record
from caretrace.client.errors import usage_error
from caretrace.client.http import Json, convert_response
from caretrace.client.lookup import call_operation, fetch_person, find_signer_and_patient
from caretrace.client.people import linked_dids
from caretrace.client.record_lists import list_records
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.client.writing import commit_each
from caretrace.keys.did import encode_did
from caretrace.operations.consent import CHECK_READS, CONSENTS, Check
from caretrace.operations.operation import OfPatient
from caretrace.protocol.consent import CLOSING, Exclude, ExclusionSet
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import RequestErasure
from cli.command import CliCommand, CommandResult
from cli.layout import format_fields, short_id
from cli.lookup import grantees
from cli.options import with_signing_session
from cli.summary import format_count
from cli.writing import confirm_cosigning

GUARDIANS_ERASE_SINCE = 5
_AT_ONCE = 50


@click.command("close", cls=CliCommand, example="caretrace patient close --as pia --node north")
@click.option("--as", "who", metavar="NAME", help="Who signs: the patient, or a guardian.  [the only key]")
@click.option("--patient", metavar="PATIENT", help="The patient, if a guardian signs.  [the signer]")
@click.option("--yes", is_flag=True, help="Do not ask. Nobody can undo an erasure.")
@with_signing_session
def close_chart_and_request_erasure(session: Session, who: str | None, patient: str | None, yes: bool) -> CommandResult:
    """Close a patient's whole file, and ask for the erasure of all its records.

    An exclusion keeps everybody out, also in emergencies, and hospitals copy nothing more from their own systems. A
    hospital may have to keep a record by law, and keeps its own systems as they are. The trail stays on the ledger.

    If the command is interrupted, run it again. consent end-exclusion opens the file for new records.
    """
    key, did, ward = find_signer_and_patient(session, patient, who)
    if ward:
        _require_guardian(session, did, key)
    if not yes:
        told = {"patient": session.wallet.shown(did), "records to erase": len(_unerased(session, did))}
        confirm_cosigning(told, "Close this file, also for emergencies, and erase its records? Nobody can undo that")
    secrets = session.open(key)
    if (exclusion := _closing_exclusion(session, did)) is None:
        (made,) = commit_each(session, key, secrets, "consent.exclude", [Exclude(CLOSING, True, ward)])
        exclusion = IdKind.EXCLUSION.id(made.event(ExclusionSet).exclusion)
    erased = list[str]()
    closed = set[str]()
    # A hospital may have been adding records at that moment.
    while records := [each for each in _unerased(session, did) if each not in {*erased, *closed}]:
        for start in range(0, len(records), _AT_ONCE):
            some = records[start : start + _AT_ONCE]
            closed |= _closed_to(session, key, some) if ward else set()
            asked = [each for each in some if each not in closed]
            calls = [RequestErasure(IdKind.RECORD.parse(each)) for each in asked]
            commit_each(session, key, secrets, "record.request_erasure", calls)
            erased += asked
    fields: Json = {"patient": did, "exclusion": exclusion, "erasures": erased}
    if ward and (closed or list_records(session, did).is_withheld):
        fields["withheld"] = True
    notes = [f"to open the file again: caretrace consent end-exclusion {exclusion} --as {shlex.quote(key.name)}"]
    notes += ["each hospital's answer: caretrace record erasure RECORD"] if erased else []
    notes += ["records that the hospital closes to guardians are not erased"] if ward else []
    for other in () if ward else filter(None, linked_dids(session, did).values()):
        notes.append(
            f"the linked file {session.wallet.shown(other)} is closed too; to erase it, repeat this with its key"
        )
    return CommandResult(
        fields, format_fields((fields | {"erasures": f"{len(erased)} asked for"}).items()), "\n".join(notes)
    ).with_sentence(
        f"Closed the file, and requested the erasure of {format_count(len(erased), 'record')}.", short_id(exclusion)
    )


def _require_guardian(session: Session, patient: str, key: Key) -> None:
    """Refuse before anything is signed, if the ledger would take the exclusion and refuse the erasures."""
    delegates = fetch_person(session, patient).delegates or ()
    is_guardian = any(each.delegate == encode_did(key.did) and each.attested_by for each in delegates)
    if not is_guardian or session.status.protocol.version < GUARDIANS_ERASE_SINCE:
        detail = f"only the patient can ask for erasure, or a guardian from protocol version {GUARDIANS_ERASE_SINCE} on"
        raise usage_error(detail, "keep everybody out without erasing: caretrace consent exclude --emergency")


def _unerased(session: Session, patient: str) -> list[str]:
    records = convert_response(list_records(session, patient).records, list[Record])
    return [each.record for each in records if each.erasure is None]


def _closed_to(session: Session, key: Key, records: list[str]) -> set[str]:
    question = Check(requester=encode_did(key.did), purpose="FAMRQT", records=tuple(records))
    refused = call_operation(session, CHECK_READS, question)[0].refused
    return {each.record for each in refused if each.code == "consent.denied"}


def _closing_exclusion(session: Session, patient: str) -> str | None:
    """Return the exclusion that an earlier run has made."""
    for each in call_operation(session, CONSENTS, OfPatient(patient))[0].consents:
        said = each.provision
        limits: list[object] = [
            grantees(said),
            said.purposes,
            said.categories,
            said.tags,
            said.records,
            said.provisions,
        ]
        limits += [said.period.start, said.period.end, said.days.start, said.days.end]
        is_whole = said.actions == [*CLOSING.actions] and not any(limits) and not each.withheld
        if each.kind == "exclusion" and each.status == "active" and each.emergency and is_whole:
            return each.consent
    return None
