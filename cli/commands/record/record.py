"""``caretrace record``: lists, corrects, copies and releases clinical records.

A record never changes. A correction (``amend``) is a new record that names the one that it corrects, and together they
are *versions*. A withdrawal is such a version too. The ledger does not tell the two apart, so only the custodian's node
can say which it is.

* The *custodian* is the member that has added a record. After a takeover, its successor is the *present* custodian.
* The *holders* are the custodian and the members that have made a copy (``hold``). A member stays in that list after
  the patient has *taken back* its copy.
* To *release* a record is to let the patient read one that a clinician has to explain first.
* The reasons in a request for a correction and in its refusal are encrypted to the patient, the requester and the
  custodian. The code calls them "words".

A node that is behind may not know all copies. So ``take-back`` ends the known ones, has the node confirm that it is up
to date, and looks again.

Example: West has copies of a result and of its correction. ``record take-back`` with either id and ``--from west``
signs two transactions, one for each version.
"""

import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import click

from caretrace.answers.record import (
    Correction,
    FiledRecord,
    Record,
)
from caretrace.client.errors import CareTraceError, usage_error
from caretrace.client.http import Json, convert_response, from_hex
from caretrace.client.lookup import call_operation, fetch_member, fetch_person, find_did, find_dids, resolve_id_prefix
from caretrace.client.provisions import parse_sensitivity
from caretrace.client.records import (
    describe_copies,
    new_record_from_receipt,
    request_withdrawal,
    retry_with_new_record_id,
    upload_correction,
)
from caretrace.client.restrictions import confirming_list
from caretrace.client.sending import encrypt_text_for_readers
from caretrace.client.session import Session
from caretrace.client.writing import await_commit, commit_each
from caretrace.keys.did import encode_did, is_did, parse_did
from caretrace.keys.file_names import FileName
from caretrace.operations import officer
from caretrace.operations.record import (
    CORRECTION,
    CORRECTIONS,
    FILE_NAMES,
    RECORD,
    REFILE,
    RELEASE_RECORD,
    CorrectionsQuestion,
    FileNamesQuestion,
    OneRecord,
    Refiling,
)
from caretrace.protocol.emergency import SealedWords
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import (
    CopyTakenBack,
    HoldRecord,
    RequestCorrection,
    TakeBackCopy,
    release_preimage,
)
from caretrace.protocol.signatures import sign
from caretrace.text import printable
from cli.command import CommandGroup, CommandResult
from cli.commands.record.conversion import await_conversions
from cli.commands.record.options import chart_option, find_record_in_chart
from cli.commands.record.selection import FOR_ANOTHER
from cli.consent_text import format_categories
from cli.layout import format_fields, format_table, short_id
from cli.lookup import fetch_hospital_names
from cli.options import (
    INPUT,
    current_os_user_name,
    decided_by_option,
    encoding_option,
    hospital_name,
    patient_signer_option,
    scoped_to_member,
    with_read_only_session,
    with_signing_session,
    with_transaction_session,
)
from cli.summary import StatusMark, Summary, format_count, format_list, format_local_day, format_local_time
from cli.times import CLINICAL_DATE
from cli.writing import await_commit_result, submit_payload, with_summary_sentence
lazy from caretrace.client import record_lists
lazy from caretrace.client.fetching import ask_node_to_copy_record
lazy from caretrace.client.matched_charts import list_matched_charts
lazy from caretrace.client.own_charts import list_account
lazy from caretrace.keys.encryption import Words, find_words
lazy from cli.commands.record.encodings import file_to_store
lazy from node.formats.analysis.classification import UNDATED

_SECTIONS = {
    "Add and read": ("add", "import", "list", "show", "get", "export"),
    "Correct": ("amend", "withdraw", "request-correction", "correction", "corrections", "refuse-correction", "review"),
    "Keep and erase": ("retain", "hold", "release", "erase", "erasure", "erasures", "take-back"),
}


@click.group(
    cls=CommandGroup,
    elsewhere={
        "add": "cli.commands.record.add:add_record",
        "erase": "cli.commands.record.erasure:erase_record",
        "erasure": "cli.commands.record.erasure:show_erasure_progress",
        "erasures": "cli.commands.record.erasure:list_pending_erasures",
        "export": "cli.commands.record.export:export_records",
        "get": "cli.commands.record.get:read_record_content",
        "import": "cli.commands.record.record_import:import_bundle",
        "retain": "cli.commands.record.erasure:declare_legal_retention",
        "review": "cli.commands.record.review:review_ingest_mistakes",
    },
    sections=_SECTIONS,
)
def record() -> None:
    """Records: added by their custodian, read under consent."""


# --- Listing ----------------------------------------------------------------------------------------------------------


_names_option = click.option(
    "--names", "with_names", is_flag=True, help="For the custodian's operator: show file names. The patient sees that."
)


def _fetch_file_names(session: Session, records: list[Record]) -> dict[str, str]:
    names = dict[str, str]()
    for patient in {each.patient for each in records if _custodian(each) == session.status.member}:
        names |= call_operation(session, FILE_NAMES, FileNamesQuestion(patient, current_os_user_name()))[0].names
    if any(_custodian(each) != session.status.member for each in records):
        session.feedback.note("the file names at other hospitals come only with a read")
    return names


@record.command(
    "list",
    example="caretrace record list --patient pia --node north\n"
    "caretrace record list --patient pia --linked --node north",
)
@click.option("--patient", "who", metavar="PATIENT", required=True, help="Name, DID or MRN.")
@click.option("--linked", is_flag=True, help="Also those of other DIDs that the patient has told this hospital of.")
@_names_option
@with_read_only_session
def list_records(session: Session, who: str, linked: bool, with_names: bool) -> CommandResult:
    """List a patient's records, the newest first. If a name has keys for several hospitals, list the records of all.

    Clinicians and operators also get those of the charts that hospitals have matched with this one. The patient gets
    those that she has linked or activated.
    """
    dids = [find_did(session, who)] if is_did(who) else find_dids(session, who)
    list_chart = partial(record_lists.list_records, session, linked="true" if linked else None)
    lists = [chart for did in dids for chart in list_matched_charts(session, did, list_chart).values()]
    if session.caller and session.caller in dids:
        lists = list_account(session, session.caller, lists)
    found = [record for chart in lists for record in chart.records]
    if linked or len(lists) > 1:
        # The wallet and the hospital may both know that two DIDs belong to the same patient.
        found = list({convert_response(record, Record).record: record for record in found}.values())
        found.sort(key=lambda record: convert_response(record, Record).height, reverse=True)
    records = convert_response(found, list[Record])
    rows = [
        [
            record.record,
            record.categories,
            record.year,
            record.custodian,
            record.time,
            _format_status(record, session.status.member),
        ]
        for record in records
    ]
    columns = ["RECORD", "CATEGORY", "YEAR", "CUSTODIAN", "REGISTERED", "STATUS"]
    names = _fetch_file_names(session, records) if with_names else {}
    if with_names:
        columns.append("NAME")
        for listed, row, entry in zip(records, rows, found, strict=True):
            entry["name"] = names.get(listed.record)
            row.append(names.get(listed.record))
    gaps = [gap for chart in lists for gap in chart.gaps]
    copies = [copy for chart in lists for copy in chart.ehr_copies]
    notes = [note for chart in lists for note in chart.notes()]
    notes += [copy.words() for copy in copies]
    if (
        (reader := session.caller)
        and reader not in dids
        and fetch_person(session, reader, only_keys=True).kind == "patient"
    ):
        notes.append(FOR_ANOTHER)
    is_withheld = any(chart.is_withheld for chart in lists)
    fields = {"records": found} | record_lists.gap_json_fields(gaps, copies, is_withheld=is_withheld)

    def summary() -> Summary:
        is_partial = any(chart.notes() for chart in lists)
        count = len({record.newest for record in records})
        sentence = f"{session.wallet.shown(dids[0])} has {format_count(count, 'record')}"
        if count < len(records):
            sentence += f" ({format_count(len(records), 'version')})"
        if records:
            hospitals = fetch_hospital_names(session)
            custodians = sorted({hospitals.get(record.custodian, record.custodian) for record in records})
            sentence += f" at {format_list(custodians)}"
        sentence += " in this list, which is incomplete." if is_partial else "."
        brief = format_brief_records(records, session.status.member, names)
        return Summary(sentence, body=brief, mark=StatusMark.WARNING if is_partial else None)

    note = "\n".join(map(printable, dict.fromkeys(notes)))
    return CommandResult(fields, format_table(columns, rows, "no records"), note).with_summary(summary)


def format_brief_records(records: Sequence[Record], member: str, names: Mapping[str, str]) -> str:
    """Return the table of records for a terminal, as the node of ``member`` has listed them."""
    has_several_custodians = len({shown.custodian for shown in records}) > 1
    rows = [
        [
            shown.record,
            names.get(shown.record),
            shown.categories or shown.category,
            shown.year,
            shown.custodian if has_several_custodians else None,
            format_local_day(shown.time),
            _format_status(shown, member),
        ]
        for shown in records
    ]
    return format_table(["RECORD", "NAME", "CATEGORY", "YEAR", "AT", "ADDED", "STATUS"], rows, "")


def _format_status(shown: Record, member: str) -> str:
    """Say whether a record is erased, waits for a clinician, was corrected, or corrects or withdraws another."""
    if shown.erasure:
        said = {"complete": "erased", "incomplete": "erased by all holders that answered"}
        return said.get(shown.erasure, "to be erased")
    if shown.waits_until:
        return f"opens for the patient at {shown.waits_until}, or when a clinician releases it"
    if _custodian(shown) != member:  # The ledger does not tell the two apart.
        replaced, replaces = "corrected or withdrawn", "corrects or withdraws"
    elif shown.entered_in_error:
        replaced, replaces = "withdrawn as entered in error", "withdraws"
    else:
        replaced, replaces = "corrected", "corrects"
    if shown.newest != shown.record:
        return f"{replaced} by {shown.newest}"
    return f"{replaces} {shown.amends}" if shown.amends else "-"


@record.command("show", example="caretrace record show r-mfrgg --node north")
@click.argument("record_id", metavar="RECORD")
@chart_option
@_names_option
@with_read_only_session
def show_record_metadata(session: Session, record_id: str, patient: str | None, with_names: bool) -> CommandResult:
    """Show what the ledger says of a record. It never has the content."""

    def shown(record: str) -> CommandResult:
        found, fields = call_operation(session, RECORD, OneRecord(record))
        name = _fetch_file_names(session, [found]).get(record) if with_names else None
        fields |= {"name": name} if with_names else {}
        return CommandResult(fields, format_fields(fields.items())).with_summary(
            lambda: _record_summary(session, found, name)
        )

    return at_current_id(find_record_in_chart(session, record_id, patient), shown)


def _record_summary(session: Session, shown: Record, name: str | None) -> Summary:
    kinds = format_categories(shown.categories or [shown.category])
    if shown.year:
        kinds += f" of {shown.year}"
    patient = session.wallet.shown(shown.patient)
    sentence = f"{short_id(shown.record)} has {patient}'s {kinds}. Its custodian is {_custodian(shown)}."
    version = f"version {shown.version} of {len(shown.versions)}" if len(shown.versions) > 1 else ""
    standing = _format_status(shown, session.status.member)
    more = {
        "name": name,
        "status": None if standing == "-" else standing,
        "copies at": sorted(_copies(shown)) or None,
        "copies taken back": shown.taken_back or None,
        "can be read": None if shown.servable else "no",
    }
    return Summary(
        sentence,
        [f"added {format_local_time(shown.time)}", f"block {shown.height:,}", version],
        format_fields(more.items()),
        None,
    )


def _custodian(shown: Record) -> str:
    return shown.present_custodian or shown.custodian


def _copies(shown: Record) -> set[str]:
    """Return the members that hold a copy now."""
    return {*shown.holders} - {_custodian(shown), *shown.taken_back}


def fetch_record_metadata(session: Session, record: str) -> Record:
    """Return the ledger's metadata of a record."""
    return call_operation(session, RECORD, OneRecord(record))[0]


def at_current_id(record: str, command: Callable[[str], CommandResult]) -> CommandResult:
    """Run a command on a record. If the record was ingested again, use its new id, and say so."""
    answer, moved = retry_with_new_record_id(record, command)
    return replace(answer, note="\n".join(filter(None, [moved, answer.note])))


# --- Versions and copies ----------------------------------------------------------------------------------------------


@record.command(
    "amend",
    example="caretrace record amend r-mfrgg corrected.json --node north\n"
    "caretrace record amend r-mfrgg --not-about PSY --node north",
)
@click.argument("record_id", metavar="RECORD")
@click.argument("path", metavar="[FILE]", type=INPUT, required=False)
@chart_option
@click.option("--category", "code", metavar="CODE", help="Another category.  [the record's own]")
@click.option("--sensitivity", "sensitivities", metavar="CODE", multiple=True, help="A further HL7 sensitivity.")
@click.option("--date", "days", metavar="YYYY-MM-DD", type=CLINICAL_DATE, help="The clinical day, month or year.")
@click.option(
    "--not-about",
    "denied",
    metavar="CODE",
    multiple=True,
    help="A sensitivity that was guessed wrongly, or genetics. Without FILE the content stays the same.",
)
@encoding_option
@decided_by_option
@with_transaction_session
def amend_record(
    session: Session,
    record_id: str,
    path: Path | None,
    patient: str | None,
    code: str | None,
    sensitivities: tuple[str, ...],
    days: tuple[str, str] | None,
    denied: tuple[str, ...],
    encoding: str,
    by: str,
) -> CommandResult:
    """Correct a record with a new file. Both versions stay, and readers of the old one are informed.

    The node's member must be the custodian of a version, or have the patient's consent (--action correct).
    The correction keeps the record's labels, categories and days, unless you give --not-about, --category or --date.
    Then the node's log shows who decided it. Consents and exclusions for the record also apply to the correction. The
    patient's trail shows it, and whether labels were removed.
    """
    record = find_record_in_chart(session, record_id, patient)
    topics = tuple(map(_topic, denied))
    session.require_same_network()
    if path is None:
        if not topics or code or sensitivities or days:
            raise usage_error("name the corrected file", "FILE, or --not-about CODE alone")
        deposited, _ = call_operation(session, REFILE, Refiling(record, not_about=topics, by=by))
    else:
        with file_to_store(path, encoding, path.name).open("rb") as file:
            deposited = upload_correction(
                session,
                record,
                file,
                FileName(path.name),
                category=code,
                labels=sensitivities,
                days="/".join(dict.fromkeys(days)) if days else None,
                not_about=topics,
                by=by,
            )
    if not deposited.transaction:
        return CommandResult(
            {"record": record, "amends": None}, f"{record} does not have these labels, and will not get them"
        )
    amended = await_commit_result(
        session,
        deposited.transaction,
        time.monotonic(),
        lambda receipt: {"record": new_record_from_receipt(receipt, deposited).id, "amends": record},
    )
    # A correction without a date keeps that of its record, so that is no news.
    guesses = [f"guessed: {guess}" for guess in deposited.guesses if guess != UNDATED.guess]
    return _with_copies(replace(amended, note="\n".join(filter(None, (amended.note, *guesses)))), deposited)


def _with_copies(result: CommandResult, filed: FiledRecord) -> CommandResult:
    """Add the other records with the content that was corrected or withdrawn."""
    if filed.closed_copies:
        result = result.with_fields(closed_copies=filed.closed_copies)
    if filed.current_copies:
        result = result.with_fields(current_copies=filed.current_copies)
    return replace(result, note="\n".join(filter(None, (*describe_copies(filed), result.note))))


def _topic(code: str) -> str:
    return code.lower() if code.lower() == "genetics" else parse_sensitivity(code)


@record.command("withdraw", example="caretrace record withdraw r-mfrgg --node north")
@click.argument("record_id", metavar="RECORD")
@chart_option
@click.option(
    "--wrong-patient", is_flag=True, help="It is about another person: none of its versions ever opens again."
)
@click.option("--right-patient", metavar="PATIENT", help="With --wrong-patient: that person's name, DID or MRN.")
@decided_by_option
@with_transaction_session
def withdraw_record(
    session: Session, record_id: str, patient: str | None, wrong_patient: bool, right_patient: str | None, by: str
) -> CommandResult:
    """Mark a record as entered in error, with the facts that were converted from it.

    A fact that another document or message states returns to what that one says. Earlier versions stay readable, and
    their readers are informed. To undo it, amend the withdrawal with the record's file.

    With --right-patient, that person sees who has read the misfiled record. You can also name them later. The record
    does not move: add or import its file for them.
    """
    record = find_record_in_chart(session, record_id, patient)
    made = request_withdrawal(session, record, wrong_patient=wrong_patient, right_patient=right_patient, by=by)
    if wrong_patient:
        sentence = "The record is withdrawn as another person's. None of its versions opens any more."
    else:
        sentence = "The record is withdrawn as entered in error."
    if fetch_record_metadata(session, record).related_documents:
        sentence += " A document that only this one has replaced counts again, unless its sender has superseded it."
    if made.transaction:
        result = await_commit_result(
            session,
            made.transaction,
            time.monotonic(),
            lambda receipt: {"record": new_record_from_receipt(receipt, made).id, "amends": made.amends},
        )
        result = with_summary_sentence(result, lambda: sentence, keeps_fields=True)
    else:
        text = f"{record} was withdrawn before" + ("; now none of its versions opens any more" if wrong_patient else "")
        result = CommandResult({"record": made.record, "amends": None}, text).with_sentence(sentence)
    await_conversions(session, [record, *(made.closed_copies or ())])
    command = shlex.join(["caretrace", "record", "withdraw", record, "--wrong-patient", "--node", session.node.name])
    if right_patient:
        note = "The record has not moved. If the right patient's chart lacks it, add or import its file for them."
    elif wrong_patient:
        note = f"To let the right patient see who has read it: {command} --right-patient PATIENT"
    else:
        note = (
            "A record that is only withdrawn stays readable for the patient and those whom they permit. "
            f"If it is about another person, close it: {command}"
        )
    return _with_copies(replace(result, note=note), made)


@record.command("hold", example="caretrace record hold r-mfrgg --node south")
@click.argument("record_id", metavar="RECORD")
@with_transaction_session
def store_record_copy(session: Session, record_id: str) -> CommandResult:
    """Store a copy of a record at the node's member, so that people can read it while its custodian is offline.

    The patient must permit it (consent grant --to MEMBER --action share). The ledger then lists the member as a holder
    of the record, so an erasure also reaches this copy. If the connection breaks, the node continues with any member
    that has the record. If none of them answers, repeat the command.
    """
    record = resolve_id_prefix(session, IdKind.RECORD, record_id)
    member = session.status.member
    fields: Json = {}
    metadata = fetch_record_metadata(session, record)
    if member not in metadata.holders or member in metadata.taken_back:
        arguments = HoldRecord(IdKind.RECORD.parse(record))
        fields |= submit_payload(session, None, "record.hold", arguments, lambda _: {}, sponsored=True).fields
    fields |= ask_node_to_copy_record(session.node, record, session.timeout_s)
    return CommandResult(fields, format_fields(fields.items())).with_summary(
        lambda: Summary(f"{member} has a copy of {short_id(record)}.")
    )


@record.command("take-back", example="caretrace record take-back r-mfrgg --from west --as pia --node north")
@click.argument("record_id", metavar="RECORD")
@click.option(
    "--from", "member", metavar="MEMBER", type=hospital_name, required=True, help="The hospital that has the copy."
)
@patient_signer_option("The patient, or a delegate.  [the only key in the wallet]")
@with_signing_session
def revoke_record_copy(session: Session, record_id: str, member: str, who: str | None) -> CommandResult:
    """Take back a hospital's copy of a record, in all versions. The record stays at its custodian.

    The hospital serves the copy to nobody from now on. Its node destroys the copy and signs that it did, also if it is
    offline now. If a law requires it to keep the copy, it says until when. To take back all copies at a hospital,
    revoke the consent for share instead.
    """
    record = resolve_id_prefix(session, IdKind.RECORD, record_id)
    key = session.only_key(who)
    rows = list[Json]()

    def list_copies() -> list[str]:
        versions = fetch_record_metadata(session, record).versions
        return [version for version in versions if member in _copies(fetch_record_metadata(session, version))]

    def take_back(versions: list[str]) -> None:
        calls = [TakeBackCopy(IdKind.RECORD.parse(version), member) for version in versions]
        rows.extend(
            {
                "record": IdKind.RECORD.id(receipt.event(CopyTakenBack).record),
                "transaction": receipt.proven.transaction.id.hex(),
                "height": receipt.proven.header.height,
            }
            for receipt in commit_each(session, key, session.open(key), calls)
        )

    with confirming_list(session, lambda: take_back(list_copies()), lambda: "The known copies are taken back."):
        try:
            # Without a copy, the ledger's refusal names the reason.
            take_back(list_copies() or [record])
        except CareTraceError as error:
            # The node has the block of that refusal now, and with it perhaps the copy of another version.
            if error.code not in ("record.no_copy", "record.taken_back_before") or not (copies := list_copies()):
                raise
            take_back(copies)
    text = "\n".join(f"{row['record']}  taken back from {member}; your trail will show its answer" for row in rows)
    note = f"{member} can fetch a new copy while a consent for share permits it; see: caretrace consent list"
    return CommandResult({"records": rows, "member": member, "status": "ok"}, text, note=note).with_sentence(
        f"{member} must destroy its copy of {short_id(record)}. Your trail will show its answer."
    )


@record.command("release", example="caretrace record release r-mfrgg --as cara --node north")
@click.argument("record_id", metavar="RECORD")
@click.option("--as", "who", metavar="NAME", help="Who signs: a clinician of the hospital.  [the only key]")
@with_signing_session
def release_to_patient(session: Session, record_id: str, who: str | None) -> CommandResult:
    """Let a patient read a record labelled TBOO, which a clinician has to explain first.

    Without a release the patient can read it 72 hours after it was registered. Clinicians can always read it as usual.
    """
    record = resolve_id_prefix(session, IdKind.RECORD, record_id)
    key = session.only_key(who)
    statement = release_preimage(session.genesis.chain_id, IdKind.RECORD.parse(record))
    signed = [key.signing_key, sign(session.open(key)["signing"], statement)]
    fields = session.node.post_msgpack(RELEASE_RECORD.path(record=record), signed, Json)
    return CommandResult(fields, format_fields(fields.items())).with_summary(
        lambda: Summary(f"The patient can read {short_id(record)} now.")
    )


# --- Corrections that patients ask for --------------------------------------------------------------------------------


_CORRECTION_COLUMNS = ["RECORD", "STATUS", "CATEGORY", "PATIENT", "CUSTODIAN", "REQUESTED", "WHAT IS WRONG", "ANSWER"]


@record.command(
    "request-correction",
    example='caretrace record request-correction r-mfrgg --reason "this is not my blood group" --as pia --node north',
)
@click.argument("record_id", metavar="RECORD")
@click.option("--reason", required=True, metavar="TEXT", help="What is wrong; only you and the hospital can read it.")
@patient_signer_option("The patient, or a delegate who may read.  [the only key]")
@with_transaction_session
def request_correction(session: Session, record_id: str, reason: str, who: str | None) -> CommandResult:
    """Ask the hospital that keeps a record to correct it.

    The request appears in your trail and waits at the hospital. record correction shows the answer.
    """
    record = resolve_id_prefix(session, IdKind.RECORD, record_id)
    key = session.only_key(who)
    about = fetch_record_metadata(session, record)
    people = (about.patient, encode_did(key.did))
    words = _encrypt_reason(session, reason, about, people, speaker=key.did)
    arguments = RequestCorrection(IdKind.RECORD.parse(record), words)
    made = {"record": record, "custodian": about.custodian}
    return submit_payload(session, key, "record.request_correction", arguments, lambda _: made)


@record.command(
    "refuse-correction",
    example='caretrace record refuse-correction r-mfrgg --reason "both laboratories found the same" --node north',
)
@click.argument("record_id", metavar="RECORD")
@click.option("--reason", required=True, metavar="TEXT", help="Why; only the patient and your hospital can read it.")
@with_transaction_session
def refuse_correction(session: Session, record_id: str, reason: str) -> CommandResult:
    """Refuse to correct a record, for the member of the node, and tell the patient why.

    This answers her request, as a privacy officer does, and fails if one has agreed to it.
    If the patient is right, correct the record instead: record amend answers the request as well.
    """
    record = resolve_id_prefix(session, IdKind.RECORD, record_id)
    asked, _ = call_operation(session, CORRECTION, OneRecord(record))
    if asked.status != "open":
        raise _unanswerable("correction.not_found", f"the request is {asked.status} already")
    if session.present_name(asked.custodian) != session.status.member:
        raise _unanswerable("access.not_custodian", f"only {asked.custodian} can refuse to correct this record")
    by = current_os_user_name()
    question = officer.RequestsQuestion(patient=asked.patient, limit=officer.REQUESTS_MAX, by=by)
    received, _ = call_operation(session, officer.REQUESTS, question)
    requests = [each for each in received.requests if (each.kind, each.record) == ("correction", asked.record)]
    waiting = [each for each in requests if each.outcome is None]
    if not waiting or any(each.outcome == "agreed" for each in requests):
        raise _unanswerable("message.ended", "a privacy officer has answered the request already")
    started = time.monotonic()
    answers = (
        officer.NewAnswer(patient=asked.patient, id=each.id, outcome="declined", words=reason, by=by)
        for each in waiting
    )
    sent = [call_operation(session, officer.ANSWER, each)[0].transaction for each in answers]
    if not (transaction := next(filter(None, sent), None)):
        raise _unanswerable("correction.not_found", "the request was ended meanwhile")
    return await_commit_result(session, transaction, started, lambda _: {"record": record})


def _unanswerable(code: str, detail: str) -> CareTraceError:
    hint = "see: caretrace record correction RECORD. If your hospital has agreed, use: caretrace record amend"
    return CareTraceError(code, detail, hint=hint)


def _encrypt_reason(
    session: Session, text: str, about: Record | Correction, people: tuple[str, ...], *, speaker: bytes
) -> tuple[SealedWords, ...]:
    """Encrypt a reason to the custodian of a record and to these people."""
    patient = parse_did(about.patient)
    members = (session.present_name(about.custodian),)
    return encrypt_text_for_readers(
        session, text, "--reason", patient=patient, author=speaker, people=people, members=members
    )


def _organisation(session: Session, member: str) -> bytes:
    """Return the organisation key of a member, which identifies it in an encrypted reason."""
    return from_hex(fetch_member(session, member).organisation_key)


@record.command(
    "corrections",
    example="caretrace record corrections --open --node north\ncaretrace record corrections --patient pia --node north",
)
@click.option(
    "--patient", "who", metavar="PATIENT", help="Those that a patient asked for.  [those at the node's member]"
)
@click.option("--open", "is_open", is_flag=True, help="Only those that have no answer yet.")
@with_read_only_session
@scoped_to_member
def list_correction_requests(session: Session, who: str | None, is_open: bool) -> CommandResult:
    """List the corrections that patients have asked for, and the answers."""
    question = CorrectionsQuestion(patient=find_did(session, who) if who else None, open=is_open)
    page, fields = call_operation(session, CORRECTIONS, question)
    rows = [_correction_row(session, request) for request in page.corrections]
    return CommandResult(
        fields, format_table(_CORRECTION_COLUMNS, rows, "no requests", minor=("CUSTODIAN", "CATEGORY"))
    ).listing(rows, f"Found {format_count(len(rows), 'request')} for a correction.")


def _correction_row(session: Session, request: Correction) -> list[object]:
    return [
        request.record,
        request.status,
        request.category,
        session.wallet.shown(request.patient),
        request.custodian,
        request.time,
        request.reason or "(encrypted)",
        request.correction or request.refusal_reason or None,
    ]


@record.command("correction", example="caretrace record correction r-mfrgg --as pia --node north")
@click.argument("record_id", metavar="RECORD")
@click.option("--as", "who", metavar="NAME", help="Whose key decrypts the reasons.  [the node's member]")
@with_signing_session
def show_correction_request(session: Session, record_id: str, who: str | None) -> CommandResult:
    """Show what a patient wants corrected in a record, and what the hospital answered."""
    asked, fields = call_operation(session, CORRECTION, OneRecord(resolve_id_prefix(session, IdKind.RECORD, record_id)))
    if who:
        # The node may have decrypted what this key cannot, such as the reason of another delegate.
        opened = _reasons(session, asked, who)
        fields |= {name: words for name, words in opened.items() if words is not None}
        asked = convert_response(fields, Correction)
    about = {
        "asked by": session.wallet.shown(asked.requested_by),
        "what is wrong": asked.reason or None,
        "corrected by": asked.correction,
        "refused": asked.refused,
        "because": asked.refusal_reason or None,
    }
    sentence = f"The request to correct {short_id(asked.record)} is {asked.status}."
    return CommandResult(fields, format_fields(session.wallet.named(fields).items())).with_sentence(
        sentence,
        asked.category,
        f"at {asked.custodian}",
        format_local_time(asked.time),
        body=format_fields(about.items()),
        mark=None,
    )


def _reasons(session: Session, asked: Correction, who: str) -> Json:
    """Decrypt the reasons with a person's key, from the receipts that prove who gave them."""
    secrets = [session.open(session.key(who))["sealing"]]
    patient = parse_did(asked.patient)
    said = {"reason": (asked.transaction, parse_did(asked.requested_by))}
    if asked.refusal:
        said["refusal_reason"] = (asked.refusal, _organisation(session, asked.custodian))
    found = {}
    for name, (transaction, speaker) in said.items():
        sealed = await_commit(session, transaction, time.monotonic()).proven.transaction.arguments.words
        found[name] = find_words(secrets, sealed, Words(session.genesis.chain_id, patient, speaker))
    return found
