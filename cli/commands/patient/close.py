"""``caretrace patient close``: excludes all access to a chart, stops its EHR sync, and requests its erasure.

``node/web/pages/close_file.js`` does the same on the patient's pages, so change both together.

The exclusion comes first, because it also stops hospitals from copying new records into the chart. The erasures are
then requested until the list has no new record.

``ward`` is the patient if a guardian signs, and else None. The owner of an *activated* chart signs for it as its
delegate, so that is a ward too. A *linked* chart has another key of hers. Her other charts are *uncovered*: the command
only names them (``caretrace.client.own_charts``).
"""

import shlex

import click
import msgspec

from caretrace.answers.record import Record
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json, convert_response
from caretrace.client.lookup import call_operation, fetch_person, find_signer_and_patient
from caretrace.client.own_charts import (
    PatientAccount,
    describe_uncovered,
    fetch_own_charts,
    find_account,
    without_linked,
)
from caretrace.client.record_lists import list_records
from caretrace.client.restrictions import confirming_list, unfinished_error
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.client.writing import commit_each
from caretrace.keys.did import encode_did, parse_did
from caretrace.operations.consent import CHECK_READS, CONSENTS, Check
from caretrace.operations.operation import OfPatient
from caretrace.protocol.consent import CLOSING, Exclude, ExclusionSet
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import RequestErasure
from caretrace.text import printable
from cli.access_log import build_listing_auth_query
from cli.command import CliCommand, CommandResult
from cli.layout import format_fields, short_id
from cli.lookup import grantees
from cli.options import with_signing_session
from cli.summary import StatusMark, format_count
from cli.writing import confirm_cosigning

GUARDIANS_ERASE_SINCE = 5
_AT_ONCE = 50
_ONLY_EXCLUDE = "keep everybody out without erasing: caretrace consent exclude --emergency"


@click.command("close", cls=CliCommand, example="caretrace patient close --as pia --node north")
@click.option("--as", "who", metavar="NAME", help="Who signs: the patient, or a guardian.  [the only key]")
@click.option("--patient", metavar="PATIENT", help="The patient, if a guardian signs.  [the signer]")
@click.option("--linked", "with_linked", is_flag=True, help="Also erase the charts that you have linked with it.")
@click.option("--yes", is_flag=True, help="Do not ask. Nobody can undo an erasure.")
@with_signing_session
def close_chart_and_request_erasure(
    session: Session, who: str | None, patient: str | None, with_linked: bool, yes: bool
) -> CommandResult:
    """Close a patient's whole file, and ask for the erasure of all its records.

    An exclusion keeps everybody out, also in emergencies, and hospitals copy nothing more from their own systems. A
    hospital may have to keep a record by law, and keeps its own systems as they are. The trail stays on the ledger.

    It includes the charts that you have activated, and names your others, whose records stay. --linked needs their keys
    in the wallet.

    If the command is interrupted, run it again. consent end-exclusion opens the file for new records.
    """
    key, did, ward = find_signer_and_patient(session, patient, who)
    if ward:
        _require_guardian(session, did, key)
    account = PatientAccount([], []) if ward else find_account(session, key)
    if not with_linked:
        account = without_linked(session, account)
    linked = [(session.asking_as(encode_did(each.did)), each, encode_did(each.did)) for each in account.linked_keys]
    if not yes:
        told = {"patient": session.wallet.shown(did), "records to erase": len(_unerased(session, did))}
        told |= {f"records of the linked {each.name}": len(_unerased(asking, other)) for asking, each, other in linked}
        told |= {f"records at {each.member}": len(_unerased(session, each.patient)) for each in account.activated}
        if account.uncovered:
            told["not erased"] = printable("; ".join(map(describe_uncovered, account.uncovered)))
        what = "these files" if linked or account.activated else "this file"
        confirm_cosigning(told, f"Close {what}, also for emergencies, and erase the records? Nobody can undo that")
    charts = [(session, key, did, ward), *((*each, None) for each in linked)]
    charts += [(session, key, each.patient, parse_did(each.patient)) for each in account.activated]
    fields, *others = _close_charts(session, charts)
    # She has not seen a chart that the node knows only now, so it is not erased without another command.
    if not ward and len(fetch_own_charts(session, did).activated) > len(account.activated):
        done = "The known charts are closed, and their erasure is requested."
        raise unfinished_error(session, done, "another chart has been activated meanwhile")
    count = sum(len(each["erasures"]) for each in (fields, *others))
    text = format_fields((fields | {"erasures": f"{count} asked for"}).items())
    # A guardian gets no list of charts, and another hospital's node may know of none.
    # Without any known chart, the gaps of the record list may still show that there is a linked one.
    listed = None if any(account) else list_records(session, did, **build_listing_auth_query(session, key, did))
    # A guardian's list lacks the records of a hospital that does not answer.
    causes = ("linked", "unreachable") if listed and listed.is_withheld else ("linked",)
    gaps = [each for each in (listed.gaps if listed else ()) if each.cause in causes]
    left = [*map(describe_uncovered, account.uncovered), *(each.words() for each in gaps)]
    notes = [f"not erased: {printable(each)}" for each in dict.fromkeys(left)]
    if any(each.status == "unclaimed" for each in account.uncovered):
        notes.append("once that chart's records are in your account, run this command again to erase them")
    rest = "Another chart is not erased."
    if any(each.cause == "unreachable" for each in gaps):
        rest = "Some records are not erased."
        notes.append("once that hospital answers, run this command again")
    signers = (key, *account.linked_keys, *(key for _ in account.activated))
    for signer, closed in zip(signers, (fields, *others), strict=True):
        command = f"caretrace consent end-exclusion {closed['exclusion']} --as {shlex.quote(signer.name)}"
        notes.append(f"to open the file again: {command}")
    notes += ["each hospital's answer: caretrace record erasure RECORD"] if count else []
    notes += ["records that the hospital closes to guardians are not erased"] if ward else []
    more = {"linked": others, "not_erased": account.uncovered, "incomplete": gaps}
    fields |= {name: msgspec.to_builtins(each) for name, each in more.items() if each}
    sentence = f"Closed the file, and requested the erasure of {format_count(count, 'record')}."
    return CommandResult(fields, text, "\n".join(notes)).with_sentence(
        f"{sentence} {rest}" if left else sentence,
        short_id(fields["exclusion"]),
        mark=StatusMark.WARNING if left else StatusMark.GOOD,
    )


def _close_charts(session: Session, charts: list[tuple[Session, Key, str, bytes | None]]) -> list[Json]:
    """Close charts, each given as the arguments of ``_close_chart``. Look again when the node is surely up to date."""
    closed = list[Json]()

    def close_again() -> None:
        for earlier, chart in zip(closed, charts, strict=True):
            again = _close_chart(*chart)
            earlier.update(again, erasures=earlier["erasures"] + again["erasures"])

    with confirming_list(session, close_again, lambda: "The erasure of the known records is requested."):
        closed += [_close_chart(*chart) for chart in charts]
    return closed


def _close_chart(session: Session, key: Key, did: str, ward: bytes | None) -> Json:
    """Close one chart and request its erasure. Return the exclusion and the records."""
    secrets = session.open(key)
    if (exclusion := _closing_exclusion(session, did)) is None:
        (made,) = commit_each(session, key, secrets, [Exclude(CLOSING, True, ward)])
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
            commit_each(session, key, secrets, calls)
            erased += asked
    fields: Json = {"patient": did, "exclusion": exclusion, "erasures": erased}
    if ward and (closed or list_records(session, did).is_withheld):
        fields["withheld"] = True
    return fields


def _require_guardian(session: Session, patient: str, key: Key) -> None:
    """Refuse before anything is signed, if the ledger would take the exclusion and refuse the erasures."""
    delegates = fetch_person(session, patient).delegates or ()
    is_guardian = any(each.delegate == encode_did(key.did) and each.attested_by for each in delegates)
    if not is_guardian or session.status.protocol.version < GUARDIANS_ERASE_SINCE:
        detail = f"only the patient can ask for erasure, or a guardian from protocol version {GUARDIANS_ERASE_SINCE} on"
        raise usage_error(detail, _ONLY_EXCLUDE)
    if _is_named_by_exclusion(session, patient, key) and _has_erasable_record(session, patient, key):
        detail = "an exclusion names this guardian, so they cannot ask for erasure. Nothing was closed"
        hint = f"ask the patient or another guardian, or {_ONLY_EXCLUDE}"
        raise CareTraceError("consent.binds_delegate", detail, hint=hint, exit_code=Exit.REFUSED)


def _is_named_by_exclusion(session: Session, patient: str, key: Key) -> bool:
    """As on the ledger, an exclusion counts also if it has not begun, or names a former DID."""
    did = encode_did(key.did)
    dids = {did, *(fetch_person(session, did).former_dids or ())}
    return any(
        each.kind == "exclusion"
        and each.status in ("active", "pending")
        and not dids.isdisjoint(each.provision.practitioners)
        for each in call_operation(session, CONSENTS, OfPatient(patient))[0].consents
    )


def _has_erasable_record(session: Session, patient: str, key: Key) -> bool:
    records = _unerased(session, patient)
    groups = (records[start : start + _AT_ONCE] for start in range(0, len(records), _AT_ONCE))
    return any({*some} - _closed_to(session, key, some) for some in groups)


def _unerased(session: Session, patient: str) -> list[str]:
    records = convert_response(list_records(session, patient).records, list[Record])
    return [each.record for each in records if each.erasure is None]


def _closed_to(session: Session, key: Key, records: list[str]) -> set[str]:
    # A guardian does not erase what they may not read. FAMRQT, "family requested", is the purpose of their reads.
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
        # Only an exclusion without any limit closes a chart. A ``withheld`` one may have limits that are not shown.
        is_whole = said.actions == [*CLOSING.actions] and not any(limits) and not each.withheld
        if each.kind == "exclusion" and each.status == "active" and each.emergency and is_whole:
            return each.consent
    return None
