"""``caretrace record``: adds, lists, corrects, copies, releases and erases clinical records.

``record_import`` adds many at once, and ``export`` exports them.
"""

import sys
import time
from codecs import getincrementaldecoder
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec

from caretrace.answers.record import (
    Correction,
    Erasure,
    HolderAnswer,
    MisfiledRecord,
    MixedUpRecord,
    Record,
    RightFiling,
    StoredFiling,
    UnreadableRecord,
)
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json, as_answer, from_hex, part_of
from caretrace.client.lookup import ask, entries_of, fetch_state_receipt, find_did, find_dids, find_id, member_named
from caretrace.client.provisions import category, sensitivity
from caretrace.client.records import deposit, follow_move, registered, upload
from caretrace.client.sending import seal_text
from caretrace.client.session import Session
from caretrace.client.times import rfc3339
from caretrace.client.wallet import Wallet
from caretrace.client.writing import await_commit, commit_each
from caretrace.keys.did import encode_did, is_did, parse_did
from caretrace.keys.private_file import write_private
from caretrace.operations.ledger import RECEIPT_FILE
from caretrace.operations.operation import NoQuestion, OfPatient
from caretrace.operations.record import (
    CORRECTION,
    CORRECTIONS,
    ERASURE,
    ERASURES,
    FORGET_RECORD,
    MISFILED_RECORDS,
    MIXED_UP_RECORDS,
    RECORD,
    REFILE,
    RELEASE_RECORD,
    REPAIR_MIXUPS,
    CorrectionsQuestion,
    MisfiledQuestion,
    MixupRepair,
    OneRecord,
    Refiling,
)
from caretrace.protocol.codec import encode
from caretrace.protocol.codes import RETENTION_BASES
from caretrace.protocol.emergency import SealedWords
from caretrace.protocol.erasure_certificate import (
    CERTIFICATE_VERSION,
    HOLDERS,
    RECEIPTS_MAX,
    ErasureCertificate,
    ErasureProven,
    Holder,
    verify_erasure,
)
from caretrace.protocol.ids import IdKind
from caretrace.protocol.receipt import Proven
from caretrace.protocol.record import (
    CopyTakenBack,
    HoldRecord,
    RecordRetained,
    RefuseCorrection,
    RequestCorrection,
    RequestErasure,
    RetainRecord,
    TakeBackCopy,
    forget_preimage,
    release_preimage,
)
from caretrace.protocol.signatures import sign
from cli.command import Answer, Noun, wants_json
from cli.commands.record.options import adding_again, again_query
from cli.consent_text import category_words
from cli.layout import facts, for_a_file, in_local_time, is_brief, printable, short, table
from cli.lookup import actor, whom_to_ask
from cli.options import FILE, INPUT, concerned, deciding, reading, signing, writing
from cli.progress import Progress
from cli.questions import confirm
from cli.summary import Mark, Summary, counted, listed, size, when
from cli.times import CLINICAL_DATE, END
from cli.writing import answer, reworded, write

if TYPE_CHECKING:
    from caretrace.client.reading import Reading


_SECTIONS = {
    "File and read": ("add", "import", "list", "show", "get", "export"),
    "Correct": ("amend", "request-correction", "correction", "corrections", "refuse-correction", "review"),
    "Keep and erase": ("retain", "hold", "release", "erase", "erasure", "erasures", "take-back"),
}


@click.group(
    cls=Noun,
    elsewhere={
        "export": "cli.commands.record.export:export_records",
        "import": "cli.commands.record.record_import:import_bundle",
    },
    sections=_SECTIONS,
)
def record() -> None:
    """Records: added by their custodian, read under consent."""


# --- Adding, listing and reading --------------------------------------------------------------------------------------


@record.command(
    "add", example="caretrace record add result.json --patient pia --category laboratory --date 2026-11-03 --node north"
)
@click.argument("path", metavar="FILE", type=INPUT)
@click.option("--patient", "who", metavar="PATIENT", required=True, help="Name or DID.")
@click.option(
    "--category",
    "code",
    metavar="CODE",
    required=True,
    help="A category: its name, its own FHIR or LOINC code, or a FHIR resource type.",
)
@click.option("--sensitivity", "sensitivities", metavar="CODE", multiple=True, help="An HL7 sensitivity, such as PSY.")
@click.option("--date", "days", metavar="YYYY-MM-DD", type=CLINICAL_DATE, help="The clinical day, month or year.")
@click.option("--dry-run", is_flag=True, help="Show how the file would be filed; store nothing.")
@adding_again
@writing
def add(
    session: Session,
    path: Path,
    who: str,
    code: str,
    sensitivities: tuple[str, ...],
    days: tuple[str, str] | None,
    dry_run: bool,
    again: tuple[str, ...],
    basis: str | None,
    by: str,
) -> Answer:
    """Seal a file in the vault of the node's member, and register it.

    If the file is a FHIR resource, the categories, dates and labels that it states count as well. The ledger gets its
    category, its year, a commitment, and its sealed location. It never gets the content.

    If the patient has a record with this content, the new one gets its labels. If they have erased it, it is refused.
    """
    # Imported late: only adding needs to understand FHIR.
    from cli.commands.record.record_import import filed_as, missing_in, show_filed, show_plan
    from node.formats.analysis.classification import NOT_COMPARED, StatedFacts

    stated = StatedFacts((category(code),), days, tuple(map(sensitivity, sensitivities)))
    filed = filed_as(path, stated)
    if dry_run:
        return Answer({"record": None, "dry_run": True} | show_filed(filed), show_plan([(path.name, filed)]))
    more = again_query(session, again, basis) | {"by": by} if again or basis else {}
    with path.open("rb") as file:
        deposited = deposit(session, file, find_did(session, who), filed.categories, filed.labels, filed.days, **more)
    if not deposited.transaction:
        return Answer({"record": deposited.record or None}, deposited.record or "", "it was added again before")
    # Wait the full time for the commit, however long the upload took.
    added = answer(
        session, deposited.transaction, time.monotonic(), lambda receipt: {"record": registered(receipt, deposited).id}
    )
    notes = [*missing_in(path.name, filed), *(f"guessed: {guess}" for guess in filed.guesses)]
    notes += [NOT_COMPARED] if NOT_COMPARED in deposited.guesses else []
    if (lost := deposited.amends) and not again:
        added = replace(added, fields=added.fields | {"amends": lost})
        added = reworded(added, lambda: "The file replaces a lost record.", keeps_fields=True)
        notes.append(f"it becomes the next version of the lost record {lost}: category, date and length match")
    return replace(added, note="\n".join(filter(None, (added.note, *notes))))


@record.command(
    "list",
    example="caretrace record list --patient pia --node north\n"
    "caretrace record list --patient pia --linked --node north",
)
@click.option("--patient", "who", metavar="PATIENT", required=True, help="Name or DID.")
@click.option("--linked", is_flag=True, help="Also those of other DIDs that the patient has told this hospital of.")
@reading
def list_records(session: Session, who: str, linked: bool) -> Answer:
    """List a patient's records, the newest first. If a name has keys for several hospitals, list the records of all."""
    # Imported late: only this command needs it.
    from caretrace.client import record_lists

    dids = [find_did(session, who)] if is_did(who) else find_dids(session, who)
    lists = [record_lists.list_records(session, did, linked="true" if linked else None) for did in dids]
    found = [record for each in lists for record in each.records]
    if linked or len(dids) > 1:
        # The wallet and the hospital may both know that two DIDs belong to the same patient.
        found = list({as_answer(each, Record).record: each for each in found}.values())
        found.sort(key=lambda each: as_answer(each, Record).height, reverse=True)
    records = as_answer(found, list[Record])
    rows = [
        # Nodes of release 0.1.0 only send the main category.
        [each.record, each.categories or each.category, each.year, each.custodian, each.time, _standing(each)]
        for each in records
    ]
    columns = ["RECORD", "CATEGORY", "YEAR", "CUSTODIAN", "REGISTERED", "STANDING"]
    gaps, copies = [gap for each in lists for gap in each.gaps], [copy for each in lists for copy in each.ehr_copies]
    notes = [note for each in lists for note in each.notes()] + [each.words() for each in copies]
    is_withheld = any(each.is_withheld for each in lists)
    fields = {"records": found} | record_lists.fields_of(gaps, copies, is_withheld=is_withheld)

    def summary() -> Summary:
        is_partial = any(each.notes() for each in lists)
        sentence = f"{session.wallet.shown(dids[0])} has {counted(len(records), 'record')}"
        sentence += f" at {listed(sorted({each.custodian for each in records}))}" if records else ""
        sentence += " in this list, which is incomplete." if is_partial else "."
        brief = table(["RECORD", "CATEGORY", "YEAR", "AT", "ADDED", "STANDING"], map(_brief_row, records), "")
        return Summary(sentence, body=brief, mark=Mark.WARNING if is_partial else None)

    note = "\n".join(map(printable, dict.fromkeys(notes)))
    return Answer(fields, table(columns, rows, "no records"), note).summarised(summary)


def _brief_row(shown: Record) -> list[object]:
    added = in_local_time(datetime.fromisoformat(shown.time)).date()
    return [shown.record, shown.categories or shown.category, shown.year, shown.custodian, added, _standing(shown)]


def _standing(shown: Record) -> str:
    """Say whether a record is erased, waits for a clinician, was corrected, or corrects or withdraws another."""
    if shown.erasure:
        said = {"complete": "erased", "incomplete": "erased where anybody answers"}
        return said.get(shown.erasure, "to be erased")
    if shown.waits_until:
        return f"opens for the patient at {shown.waits_until}, or when a clinician releases it"
    if shown.newest != shown.record:
        return f"corrected by {shown.newest}"
    verb = "withdraws" if shown.entered_in_error else "corrects"
    return f"{verb} {shown.amends}" if shown.amends else "-"


@record.command("show", example="caretrace record show r-mfrgg --node north")
@click.argument("record_id", metavar="RECORD")
@reading
def show(session: Session, record_id: str) -> Answer:
    """Show what the ledger says of a record. It never has the content."""

    def shown(record: str) -> Answer:
        found, fields = ask(session, RECORD, OneRecord(record))
        return Answer(fields, facts(fields.items())).summarised(lambda: _record_summary(session.wallet, found))

    return _at_current_id(find_id(session, IdKind.RECORD, record_id), shown)


def _record_summary(wallet: Wallet, shown: Record) -> Summary:
    kinds = category_words(shown.categories or [shown.category]) + (f" of {shown.year}" if shown.year else "")
    sentence = (
        f"{short(shown.record)} has {wallet.shown(shown.patient)}'s {kinds}. Its custodian is {_custodian(shown)}."
    )
    version = f"version {shown.version} of {len(shown.versions)}" if len(shown.versions) > 1 else ""
    standing = _standing(shown)
    more = {
        "standing": None if standing == "-" else standing,
        "copies at": sorted(_copies(shown)) or None,
        "copies taken back": shown.taken_back or None,
        "can be read": None if shown.servable else "no",
    }
    return Summary(
        sentence, [f"added {when(shown.time)}", f"block {shown.height:,}", version], facts(more.items()), None
    )


def _custodian(shown: Record) -> str:
    return shown.present_custodian or shown.custodian


def _copies(shown: Record) -> set[str]:
    """Return the members that hold a copy now."""
    return {*shown.holders} - {_custodian(shown), *shown.taken_back}


def _fetch(session: Session, record: str) -> Record:
    return ask(session, RECORD, OneRecord(record))[0]


@record.command(
    "get",
    example="caretrace record get r-mfrgg --as ben --purpose TREAT --out result.json --node south\n"
    "caretrace record get r-mfrgg --as ben --case b-mfrgg --out result.json --node south",
)
@click.argument("record_id", metavar="RECORD")
@click.option("--purpose", "code", metavar="CODE", help="What for, such as TREAT.  [PATRQT for your own records]")
@click.option("--study", "study_id", metavar="STUDY", help="For this study, as its researcher: without names.")
@click.option("--case", "case_id", metavar="CASE", help="In this emergency, which you have opened.")
@click.option("--access", metavar="ACCESS", help="Read again with an earlier permit that is still valid.")
@click.option("--as", "who", metavar="NAME", help="Who reads.  [the only key in the wallet]")
@click.option("--out", metavar="FILE", type=FILE, help="Where to write it.  [standard output]")
@signing
def get(
    session: Session,
    record_id: str,
    code: str | None,
    study_id: str | None,
    case_id: str | None,
    access: str | None,
    who: str | None,
    out: Path | None,
) -> Answer:
    """Read a record under the patient's consent. The ledger records each read.

    First the ledger decides about your request. Then the custodian records that it serves the record, and releases the
    key. The command checks each step by its receipt, and the content by the commitment on the ledger. Finally it
    confirms on the ledger that you have the record. If the read fails, repeat it with --access, which uses no further
    permit.

    After an interruption, the encrypted part that was fetched stays beside FILE, and is not fetched again. If the
    permit has expired, request the record again with the same FILE.
    """
    # Imported late: only reading needs it.
    from caretrace.client.reading import ReadRequest, read_record, resolved, warnings_about

    if out is None and wants_json():
        raise usage_error("--json requires --out FILE", "--out FILE")
    key, place, views = session.only_key(who), out or _StandardOutput(), None
    if study_id or access:
        # Imported late: it loads the rules of research.
        from cli.commands.record.study_view import Views

        views = Views(session, key, place)

    def read(record: str) -> Answer:
        request = ReadRequest(
            record=record, purpose=code, study=study_id, case=case_id, access=access, out=place, views=views
        )
        reading = read_record(session, key, resolved(session, key, request))
        fields = _reading_fields(reading, out, views.fields if views else {})
        text, notes = facts(fields.items()), [*warnings_about(reading), views.warning if views else ""]
        if out is None:
            # The content has taken standard output.
            text, notes = "", [_reading_summary(reading, out).text() if is_brief() else text, *notes]
        answer = Answer(fields, text, "\n".join(filter(None, notes)))
        return answer.summarised(lambda: _reading_summary(reading, out, facts(views.fields.items()) if views else ""))

    return _at_current_id(find_id(session, IdKind.RECORD, record_id), read)


def _reading_summary(reading: "Reading", out: Path | None, body: str = "") -> Summary:
    done = f"Wrote {size(reading.size_bytes)} to {out}" if out else f"Read {size(reading.size_bytes)}"
    grounds = {"emergency": reading.case, "study": reading.study, "consent": reading.consent}
    why = next((f"{name} {short(each)}" for name, each in grounds.items() if each), reading.ground or "your own record")
    details = [why, f"access {short(reading.access)}", f"in the patient's trail, block {reading.served.height:,}"]
    # A study gets a view of the record, which the commitment does not cover.
    return Summary(f"{done}." if reading.study else f"{done}. The content matches the ledger.", details, body)


def _at_current_id(record: str, command: Callable[[str], Answer]) -> Answer:
    answer, moved = follow_move(record, command)
    return replace(answer, note="\n".join(filter(None, [moved, answer.note])))


class _StandardOutput:
    """Writes a record's content. Another hospital chose these bytes, so they must not control a terminal."""

    def __init__(self) -> None:
        self._decoder = getincrementaldecoder("utf-8")("replace")

    def write(self, data: bytes, /) -> None:
        if sys.stdout.isatty():
            data = printable(self._decoder.decode(data).replace("\r\n", "\n").expandtabs()).encode()
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()


def _reading_fields(reading: "Reading", out: Path | None, of_view: Json) -> Json:
    return {
        "record": reading.record,
        "bytes": reading.size_bytes,
        "sha256": reading.sha256,
        "access": reading.access,
        "served": reading.served.transaction,
        "consent": reading.consent,
        **({"ground": reading.ground} if reading.ground else {}),
        "study": reading.study,
        "case": reading.case,
        "height": reading.served.height,
        "transaction": reading.permitted.transaction,
        "status": "ok",
        "file": None if out is None else str(out),
        "newest": reading.newest,
        "latency_ms": reading.latency_ms,
        **of_view,
        "received": reading.received.transaction if reading.received else None,
        **({"not_confirmed": reading.not_confirmed} if reading.not_confirmed else {}),
    }


# --- Versions and copies ----------------------------------------------------------------------------------------------


@record.command(
    "amend",
    example="caretrace record amend r-mfrgg corrected.json --node north\n"
    "caretrace record amend r-mfrgg --not-about PSY --node north",
)
@click.argument("record_id", metavar="RECORD")
@click.argument("path", metavar="[FILE]", type=INPUT, required=False)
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
@deciding
@writing
def amend(
    session: Session,
    record_id: str,
    path: Path | None,
    code: str | None,
    sensitivities: tuple[str, ...],
    days: tuple[str, str] | None,
    denied: tuple[str, ...],
    by: str,
) -> Answer:
    """Correct a record with a new file. Both versions stay, and readers of the old one are informed.

    The node's member must be the custodian of a version, or have the patient's consent (--action correct).
    The correction keeps the record's labels, categories and days, unless you give --not-about, --category or --date.
    Then the node's log shows who decided it. Consents and exclusions for the record also apply to the correction. The
    patient's trail shows it, and whether labels were removed.
    """
    record, topics = find_id(session, IdKind.RECORD, record_id), tuple(map(_topic, denied))
    session.require_same_network()
    if path is None:
        if not topics or code or sensitivities or days:
            raise usage_error("name the corrected file", "FILE, or --not-about CODE alone")
        deposited, _ = ask(session, REFILE, Refiling(record, not_about=topics, by=by))
    else:
        query = {
            "amends": record,
            "category": category(code) if code else None,
            "sensitivity": tuple(map(sensitivity, sensitivities)),
            "date": "/".join(dict.fromkeys(days)) if days else None,
            "not_about": topics,
            "by": by,
        }
        with path.open("rb") as file:
            deposited = upload(session, file, query)
    if not deposited.transaction:
        return Answer({"record": record, "amends": None}, f"{record} does not have these labels, and will not get them")
    amended = answer(
        session,
        deposited.transaction,
        time.monotonic(),
        lambda receipt: {"record": registered(receipt, deposited).id, "amends": record},
    )
    return replace(
        amended, note="\n".join(filter(None, (amended.note, *(f"guessed: {each}" for each in deposited.guesses))))
    )


def _topic(code: str) -> str:
    return code.lower() if code.lower() == "genetics" else sensitivity(code)


@record.command("hold", example="caretrace record hold r-mfrgg --node south")
@click.argument("record_id", metavar="RECORD")
@writing
def hold(session: Session, record_id: str) -> Answer:
    """Store a copy of a record at the node's member, so that people can read it while its custodian is offline.

    The patient must permit it (consent grant --to MEMBER --action share). The ledger then lists the member as a holder
    of the record, so an erasure also reaches this copy. If the connection breaks, the node continues with any member
    that has the record. If none of them answers, repeat the command.
    """
    from caretrace.client.fetching import fetch_copy

    record, member = find_id(session, IdKind.RECORD, record_id), session.status.member
    fields: Json = {}
    known = _fetch(session, record)
    if member not in known.holders or member in known.taken_back:
        arguments = HoldRecord(IdKind.RECORD.parse(record))
        fields |= write(session, None, "record.hold", arguments, lambda _: {}, sponsored=True).fields
    fields |= fetch_copy(session.node, record, session.timeout_s)
    return Answer(fields, facts(fields.items())).summarised(lambda: Summary(f"{member} has a copy of {short(record)}."))


@record.command("take-back", example="caretrace record take-back r-mfrgg --from west --as pia --node north")
@click.argument("record_id", metavar="RECORD")
@click.option("--from", "member", metavar="MEMBER", required=True, help="The hospital that has the copy.")
@click.option("--as", "who", metavar="NAME", help="The patient, or a delegate.  [the only key in the wallet]")
@signing
def take_back(session: Session, record_id: str, member: str, who: str | None) -> Answer:
    """Take back a hospital's copy of a record, in all versions. The record stays at its custodian.

    The hospital serves the copy to nobody from now on. Its node destroys the copy and signs that it did, also if it is
    offline now. If a law requires it to keep the copy, it says until when. To take back all copies at a hospital,
    revoke the consent for share instead.
    """
    record, key, member = find_id(session, IdKind.RECORD, record_id), session.only_key(who), member.strip().lower()
    copies = [version for version in _fetch(session, record).versions if member in _copies(_fetch(session, version))]
    # Without a copy, the ledger's refusal names the reason.
    calls = [TakeBackCopy(IdKind.RECORD.parse(version), member) for version in copies or [record]]
    rows = [
        {
            "record": IdKind.RECORD.id(each.event(CopyTakenBack).record),
            "transaction": each.proven.transaction.id.hex(),
            "height": each.proven.header.height,
        }
        for each in commit_each(session, key, session.open(key), "record.take_back", calls)
    ]
    text = "\n".join(f"{row['record']}  taken back from {member}; your trail will show its answer" for row in rows)
    note = f"{member} can fetch a new copy while a consent for share permits it; see: caretrace consent list"
    return Answer({"records": rows, "member": member, "status": "ok"}, text, note=note).said(
        f"{member} must destroy its copy of {short(record)}. Your trail will show its answer."
    )


@record.command("release", example="caretrace record release r-mfrgg --as cara --node north")
@click.argument("record_id", metavar="RECORD")
@click.option("--as", "who", metavar="NAME", help="Who signs: a clinician of the hospital.  [the only key]")
@signing
def release(session: Session, record_id: str, who: str | None) -> Answer:
    """Let a patient read a record labelled TBOO, which a clinician has to explain first.

    Without a release the patient can read it 72 hours after it was registered. Clinicians can always read it as usual.
    """
    record, key = find_id(session, IdKind.RECORD, record_id), session.only_key(who)
    statement = release_preimage(session.genesis.chain_id, IdKind.RECORD.parse(record))
    signed = [key.signing_key, sign(session.open(key)["signing"], statement)]
    fields = session.node.post_msgpack(RELEASE_RECORD.path(record=record), signed, Json)
    return Answer(fields, facts(fields.items())).summarised(
        lambda: Summary(f"The patient can read {short(record)} now.")
    )


# --- Corrections that patients ask for --------------------------------------------------------------------------------


_CORRECTION_COLUMNS = ["RECORD", "STATUS", "CATEGORY", "PATIENT", "CUSTODIAN", "REQUESTED", "WHAT IS WRONG", "ANSWER"]


@record.command(
    "request-correction",
    example='caretrace record request-correction r-mfrgg --reason "this is not my blood group" --as pia --node north',
)
@click.argument("record_id", metavar="RECORD")
@click.option("--reason", required=True, metavar="TEXT", help="What is wrong; only you and the hospital can read it.")
@click.option("--as", "who", metavar="NAME", help="The patient, or a delegate who may read.  [the only key]")
@writing
def request_correction(session: Session, record_id: str, reason: str, who: str | None) -> Answer:
    """Ask the hospital that keeps a record to correct it.

    The request appears in your trail and waits at the hospital. record correction shows the answer.
    """
    record, key = find_id(session, IdKind.RECORD, record_id), session.only_key(who)
    about = _fetch(session, record)
    people = (about.patient, encode_did(key.did))
    words = _seal_reason(session, reason, about, people, speaker=key.did)
    arguments = RequestCorrection(IdKind.RECORD.parse(record), words)
    made = {"record": record, "custodian": about.custodian}
    return write(session, key, "record.request_correction", arguments, lambda _: made)


@record.command(
    "refuse-correction",
    example='caretrace record refuse-correction r-mfrgg --reason "both laboratories found the same" --node north',
)
@click.argument("record_id", metavar="RECORD")
@click.option("--reason", required=True, metavar="TEXT", help="Why; only the patient and your hospital can read it.")
@writing
def refuse_correction(session: Session, record_id: str, reason: str) -> Answer:
    """Refuse to correct a record, for the member of the node, and tell the patient why.

    If the patient is right, correct the record instead: record amend answers the request as well.
    """
    record = find_id(session, IdKind.RECORD, record_id)
    asked, _ = ask(session, CORRECTION, OneRecord(record))
    speaker = _organisation(session, asked.custodian)
    words = _seal_reason(session, reason, asked, (asked.patient, asked.requested_by), speaker=speaker)
    arguments = RefuseCorrection(IdKind.RECORD.parse(record), words)
    made = {"record": record}
    return write(session, None, "record.refuse_correction", arguments, lambda _: made, sponsored=True)


def _seal_reason(
    session: Session, text: str, about: Record | Correction, people: tuple[str, ...], *, speaker: bytes
) -> tuple[SealedWords, ...]:
    """Seal a reason to the custodian of a record and to these people."""
    patient, members = parse_did(about.patient), (session.present_name(about.custodian),)
    return seal_text(session, text, "--reason", patient=patient, speaker=speaker, people=people, members=members)


def _organisation(session: Session, member: str) -> bytes:
    """Return the organisation key of a member, which identifies it in sealed words."""
    return from_hex(member_named(session, member).organisation_key)


@record.command(
    "corrections",
    example="caretrace record corrections --open --node north\ncaretrace record corrections --patient pia --node north",
)
@click.option(
    "--patient", "who", metavar="PATIENT", help="Those that a patient asked for.  [those at the node's member]"
)
@click.option("--open", "is_open", is_flag=True, help="Only those that have no answer yet.")
@reading
@concerned
def corrections(session: Session, who: str | None, is_open: bool) -> Answer:
    """List the corrections that patients have asked for, and the answers."""
    question = CorrectionsQuestion(patient=find_did(session, who) if who else None, open=is_open)
    page, fields = ask(session, CORRECTIONS, question)
    rows = [_correction_row(session, each) for each in page.corrections]
    return Answer(fields, table(_CORRECTION_COLUMNS, rows, "no requests", minor=("CUSTODIAN", "CATEGORY"))).listing(
        rows, f"Found {counted(len(rows), 'request')} for a correction."
    )


def _correction_row(session: Session, each: Correction) -> list[object]:
    return [
        *(each.record, each.status, each.category, session.wallet.shown(each.patient), each.custodian, each.time),
        *(each.reason or "(sealed)", each.correction or each.refusal_reason or None),
    ]


@record.command("correction", example="caretrace record correction r-mfrgg --as pia --node north")
@click.argument("record_id", metavar="RECORD")
@click.option("--as", "who", metavar="NAME", help="Whose key decrypts the reasons.  [the node's member]")
@signing
def correction(session: Session, record_id: str, who: str | None) -> Answer:
    """Show what a patient wants corrected in a record, and what the hospital answered."""
    asked, fields = ask(session, CORRECTION, OneRecord(find_id(session, IdKind.RECORD, record_id)))
    if who:
        # The node may have decrypted what this key cannot, such as the words of another delegate.
        opened = _reasons(session, asked, who)
        fields |= {name: words for name, words in opened.items() if words is not None}
        asked = as_answer(fields, Correction)
    about = {
        "asked by": session.wallet.shown(asked.requested_by),
        "what is wrong": asked.reason or None,
        "corrected by": asked.correction,
        "refused": asked.refused,
        "because": asked.refusal_reason or None,
    }
    sentence = f"The request to correct {short(asked.record)} is {asked.status}."
    return Answer(fields, facts(session.wallet.named(fields).items())).said(
        sentence, asked.category, f"at {asked.custodian}", when(asked.time), body=facts(about.items()), mark=None
    )


def _reasons(session: Session, asked: Correction, who: str) -> Json:
    """Decrypt the reasons with a person's key, from the receipts that prove who gave them."""
    from caretrace.keys.encryption import Words, find_words

    secrets, patient = [session.open(session.key(who))["sealing"]], parse_did(asked.patient)
    said = {"reason": (asked.transaction, parse_did(asked.requested_by))}
    if asked.refusal:
        said["refusal_reason"] = (asked.refusal, _organisation(session, asked.custodian))
    found = {}
    for name, (transaction, speaker) in said.items():
        sealed = await_commit(session, transaction, time.monotonic()).proven.transaction.arguments.words
        found[name] = find_words(secrets, sealed, Words(session.genesis.chain_id, patient, speaker))
    return found


# --- Reviewing how records are filed ----------------------------------------------------------------------------------


_DONE_MEANWHILE = ("record.amended_before", "record.erased")


def _filing_words(filing: StoredFiling) -> str:
    labels = filing.sensitivities if isinstance(filing, RightFiling) else ()
    return "; ".join(filter(None, (", ".join(filing.categories), filing.date, ", ".join(labels))))


class _Filed(StoredFiling):
    sensitivities: tuple[str, ...] = ()  # Always empty, but a released field of the command's answer.


class _MisfiledRecord(MisfiledRecord, kw_only=True):
    """With the result of its correction."""

    filed: _Filed
    corrected_by: str | None = None
    why_not: str | None = None

    @property
    def standing(self) -> str:
        """Describe the result, and what the hospital has to check itself."""
        notes = [f"corrected by {self.corrected_by}"] if self.corrected_by else []
        notes += [f"not corrected: {self.why_not}"] if self.why_not else []
        notes += ["entered in error"] if self.entered_in_error else []
        notes += ["may be another patient's"] if self.another_patient else []
        return "; ".join(notes)


def _mixup_advice(mixup: MixedUpRecord) -> str:
    if mixup.corrected or mixup.sure:
        return "corrected" if mixup.corrected else "not corrected"
    steps = {
        "double": f"if it is one, add --correct --join {mixup.record}",
        "moved": f"if it is the other patient's, add --correct --join {mixup.record}",
        "merged": f"if they are several, add --correct --split {mixup.record}",
        "outdated": "import the current export of its source",
        "number": "check whose it is",
        "erased": "tell the patient",
    }
    return steps.get(mixup.kind, "check it; see: caretrace record amend")


@record.command(
    "review", example="caretrace record review --node north\ncaretrace record review --correct --node north"
)
@click.option("--correct", is_flag=True, help="Correct what is wrong; the patients' trails show it.")
@click.option(
    "--unstated",
    metavar="CODE",
    multiple=True,
    help="A category that nobody stated, such as document: replace it where the record says another.",
)
@click.option("--join", metavar="RECORD", multiple=True, help="With --correct: this possible double is one.")
@click.option("--split", metavar="RECORD", multiple=True, help="With --correct: this record's versions are several.")
@deciding
@writing
def review(
    session: Session, correct: bool, unstated: tuple[str, ...], join: tuple[str, ...], split: tuple[str, ...], by: str
) -> Answer:
    """Find records that are filed wrongly, doubled, merged or wrongly replaced, or that lack labels.

    The node reads again every FHIR resource of which its member is the custodian. With --correct it registers
    corrections, and deletes nothing. Categories that were stated before stay beside those that the resource states. A
    double is withdrawn, and the first record gets its newer content and its labels. After an interruption, run the
    command again: it corrects no record twice.
    """
    if (join or split) and not correct:
        raise usage_error(f"{'--join' if join else '--split'} requires --correct")
    join, split = (tuple(find_id(session, IdKind.RECORD, each) for each in records) for records in (join, split))
    unstated, patients = tuple(map(category, unstated)), set[str]()
    if correct:
        session.require_same_network()
    found, unreadable, checked = list[_MisfiledRecord](), list[UnreadableRecord](), 0
    following: str | None = ""
    with Progress("checked", "records") as progress:
        while following is not None:
            page, _ = ask(session, MISFILED_RECORDS, MisfiledQuestion(following, unstated))
            records = msgspec.convert(page.records, list[_MisfiledRecord], from_attributes=True)
            if correct:
                _refile(session, [each for each in records if each.wrong], unstated, by)
            found += records
            unreadable += page.unreadable
            checked += page.checked
            patients.update(page.patients)
            progress.tell(checked)
            following = page.next
    mixups = [each for did in sorted(patients) for each in _mixups(session, MixupRepair(did, join, split, by), correct)]
    fields = msgspec.to_builtins(
        {"checked": checked, "records": found, "unreadable": unreadable, "corrected": correct, "mixed_up": mixups}
    )
    failed = any(each.why_not for each in found) or (
        correct and any(each.sure and not each.corrected for each in mixups)
    )
    notes = _review_notes(found, unreadable, correct, is_mixed_up=any(each.sure for each in mixups))
    text, count = _review_text(found, mixups), len(found) + len(mixups)
    return Answer(fields, text, notes, Exit.ERROR if failed else Exit.OK).said(
        f"Checked how {counted(checked, 'record is', 'records are')} filed. Findings: {count or 'none'}.",
        body=text if count else "",
        mark=Mark.WARNING if notes else Mark.GOOD,
    )


def _mixups(session: Session, repair: MixupRepair, correct: bool) -> list[MixedUpRecord]:
    if correct:
        return ask(session, REPAIR_MIXUPS, repair)[0].records
    return ask(session, MIXED_UP_RECORDS, OfPatient(repair.patient))[0].records


def _refile(session: Session, records: Sequence[_MisfiledRecord], unstated: tuple[str, ...], by: str) -> None:
    """Correct records, wait for the commits, and note each result."""
    transactions = []
    for each in records:
        try:
            made, _ = ask(session, REFILE, Refiling(each.record, unstated, by=by))
        except CareTraceError as error:
            _note_failure(each, error)
            continue
        each.corrected_by = made.record or None if made.transaction else None
        transactions.append((each, made.transaction or ""))
    for each, transaction in transactions:
        if session.waits and transaction:
            try:
                await_commit(session, transaction, time.monotonic())
            except CareTraceError as error:
                each.corrected_by = None
                _note_failure(each, error)


def _note_failure(record: _MisfiledRecord, error: CareTraceError) -> None:
    """Note why a record could not be corrected, and continue with the others.

    Raises:
        CareTraceError: the node does not answer, so nothing else can be corrected either.
    """
    if error.exit_code in (Exit.UNREACHABLE, Exit.NOT_COMMITTED, Exit.INTERRUPTED):
        raise error
    record.why_not = None if error.code in _DONE_MEANWHILE else f"{error.code}: {error.message}"


def _review_text(found: Sequence[_MisfiledRecord], mixups: Sequence[MixedUpRecord]) -> str:
    rows = [
        [each.record, each.type, _filing_words(each.filed), _filing_words(each.right), each.standing] for each in found
    ]
    filed = table(["RECORD", "TYPE", "FILED AS", "SHOULD BE", "NOTE"], rows, "every record is filed as it says")
    more = [[each.record, each.kind, each.other or each.labels, each.why, _mixup_advice(each)] for each in mixups]
    mixed_up = table(["RECORD", "MIXUP", "WITH", "WHY", "NOTE"], more, "") if mixups else ""
    return "\n\n".join(filter(None, (filed if found or not mixups else "", mixed_up)))


def _review_notes(
    found: Sequence[_MisfiledRecord], unreadable: Sequence[UnreadableRecord], correct: bool, *, is_mixed_up: bool
) -> str:
    notes = []
    if not correct and (is_mixed_up or any(each.wrong for each in found)):
        notes.append("add --correct to correct these records")
        if any("sensitivity" in each.wrong for each in found):
            notes.append("if a label is a wrong guess, say so first: caretrace record amend RECORD --not-about CODE")
    if unreadable:
        notes.append(f"{len(unreadable)} records could not be read; see: caretrace vault verify")
    return "\n".join(notes)


# --- Erasing a record, or keeping it under a law ----------------------------------------------------------------------


@record.command("erase", example="caretrace record erase r-mfrgg --as pia --node north")
@click.argument("record_id", metavar="RECORD")
@click.option("--only", is_flag=True, help="This version alone, and not those that it corrects or that correct it.")
@click.option("--as", "who", metavar="NAME", help="The patient.  [the only key in the wallet]")
@click.option("--yes", is_flag=True, help="Do not ask at a terminal whether a shortened id means this record.")
@click.option("--forget", is_flag=True, help="Also remove the digests by which the hospital recognises it.")
@signing
def erase(session: Session, record_id: str, only: bool, who: str | None, yes: bool, forget: bool) -> Answer:
    """Erase a record permanently: every hospital that has its key destroys the key, and signs that it did.

    From now on, no hospital serves it. If a law requires a hospital to keep it, the hospital says until when. Until
    then, you and your delegates can read it. If the hospital keeps it for a legal claim, its physicians and clerks can
    too. Copies that people made when they read it are not erased: caretrace record erasure shows who read it.

    The hospital keeps keyed digests of the record, so that its next import does not add the record again. With
    --forget it removes these too, also of a record that is erased already. The record may then come back.
    """
    record, key = find_id(session, IdKind.RECORD, record_id), session.only_key(who)
    known = _fetch(session, record)
    versions = [record] if only else known.versions
    standing = {version: _erasure_status(session, version) for version in versions}
    asked = [version for version in versions if standing[version] == "not-requested"] or ([] if forget else [record])
    if forget:
        _require_custodian(session, versions)
    # Scripts name the whole id, and may run at a terminal too.
    is_typed = record_id != record and sys.stdin.isatty() and sys.stderr.isatty()
    if asked and is_typed and not yes and not wants_json():
        _confirm_erasure(record, known, len(asked))
    calls = [RequestErasure(IdKind.RECORD.parse(version)) for version in asked]
    secrets = session.open(key)
    done = commit_each(session, key, secrets, "record.request_erasure", calls) if calls else []
    rows = [
        {"record": version, "transaction": each.proven.transaction.id.hex(), "height": each.proven.header.height}
        for version, each in zip(asked, done, strict=True)
    ]
    lines = [f"{version}  asked for; see: caretrace record erasure {version}" for version in asked]
    for version in versions if forget else ():
        signature = sign(secrets["signing"], forget_preimage(session.genesis.chain_id, IdKind.RECORD.parse(version)))
        session.node.post_msgpack(FORGET_RECORD.path(record=version), signature, Json)
        lines.append(f"{version}  forgotten; an import can add it again")
    said = [f"Requested the erasure of {counted(len(asked), 'version')}."] if asked else []
    said += ["The record is forgotten: an import can add it again."] * forget
    return Answer({"records": rows, "status": "ok", "forgotten": versions if forget else []}, "\n".join(lines)).said(
        " ".join(said), *(f"see: caretrace record erasure {short(each)}" for each in asked)
    )


def _require_custodian(session: Session, versions: list[str]) -> None:
    """Check before an erasure that the node has the digests of all versions."""
    for version in versions:
        custodian = session.present_name(_fetch(session, version).custodian)
        if custodian != session.status.member:
            hint = f"ask the node of {custodian}, and add --only for this version; nothing was erased"
            raise CareTraceError("access.not_custodian", f"only {custodian} can forget {version}", hint=hint)


def _confirm_erasure(record: str, known: Record, versions: int) -> None:
    told = {"record": record, "category": known.category, "year": known.year, "custodian": known.custodian}
    with for_a_file():  # With the whole id, because the user has typed only its beginning.
        click.echo(f"{facts((told | {'versions to erase': versions}).items())}\n", err=True)
    if not confirm("Erase it permanently? Nobody can undo this"):
        raise CareTraceError("record.not_confirmed", "not confirmed; nothing was erased")


def _erasure_status(session: Session, record: str) -> str:
    return ask(session, ERASURE, OneRecord(record))[0].status


@record.command(
    "erasure",
    example="caretrace record erasure r-mfrgg --node north\n"
    "caretrace record erasure r-mfrgg --out erased.certificate --node north",
)
@click.argument("record_id", metavar="RECORD")
@click.option("--out", metavar="FILE", type=FILE, help="Write the certificate, which receipt verify checks offline.")
@reading
def erasure(session: Session, record_id: str, out: Path | None) -> Answer:
    """Show the progress of an erasure: each hospital's answer, missing answers, and who had read the record.

    It is complete once every hospital with the key has destroyed it, or named the law that requires it to keep the
    record. If a hospital was removed from the network before it answered, the erasure stays incomplete, and the command
    says so.
    """
    record = find_id(session, IdKind.RECORD, record_id)
    found, shown = ask(session, ERASURE, OneRecord(record))
    if out is None:
        return answer_erasure(session.wallet, shown)
    data = _fetch_certificate(session, IdKind.RECORD.parse(record), found)
    write_private(out, data, replace=True)
    fields = shown | {"file": str(out), "bytes": len(data)}
    return answer_erasure(session.wallet, fields)


@record.command("erasures", example="caretrace record erasures --node north")
@reading
def erasures(session: Session) -> Answer:
    """List the records that the node's member still has to erase.

    The node erases them itself, unless a law delays it.
    """
    member, found = session.status.member, list(entries_of(session, ERASURES, NoQuestion(), Erasure))
    rows = []
    for each, _ in found:
        own = next(holder for holder in each.holders if member in (holder.member, holder.present_member))
        rows.append([each.record, each.requested or "copy taken back", own.basis, own.until])
    text = table(["RECORD", "ASKED FOR", "KEPT BECAUSE OF", "UNTIL"], rows, "nothing is to be erased")
    return Answer({"member": member, "erasures": [fields for _, fields in found]}, text).listing(
        rows, f"{member} still has to erase {counted(len(rows), 'record')}."
    )


@record.command(
    "retain",
    example="caretrace record retain r-mfrgg --basis legal-claims --until 2031-12-31 --node north",
)
@click.argument("record_id", metavar="RECORD")
@click.option(
    "--basis",
    required=True,
    type=click.Choice(list(RETENTION_BASES)),
    help="; ".join(f"{name}: {words}" for name, words in RETENTION_BASES.items()) + ".",
)
@click.option("--until", "until_s", type=END, required=True, help="Until when.")
@writing
def retain(session: Session, record_id: str, basis: str, until_s: int) -> Answer:
    """State the law that requires the node's member to keep a record even if the patient wants it erased.

    The patient sees this on the ledger. After the patient has asked for the erasure, only the patient and their
    delegates can read the record, and it is destroyed when the period ends. To set this for all records, use the node's
    settings retain_years and retain_basis.

    This member's physicians and clerks can read a record that it keeps for legal-claims:
    caretrace record get --purpose HLEGAL. The patient's trail shows each read before the record opens.
    """
    record = find_id(session, IdKind.RECORD, record_id)
    arguments = RetainRecord(IdKind.RECORD.parse(record), basis, until_s)
    return write(
        session,
        None,
        "record.retained",
        arguments,
        lambda done: {"record": IdKind.RECORD.id(done.event(RecordRetained).record), "basis": basis},
        sponsored=True,
    )


# --- The certificate of an erasure ------------------------------------------------------------------------------------


def _fetch_certificate(session: Session, record: bytes, shown: Erasure) -> bytes:
    """Create the certificate for an erasure as a node has ``shown`` it, and verify it.

    Raises:
        CareTraceError: nobody has asked for the erasure, or it has more receipts than one file can contain.
        ReceiptError: a receipt of the node does not verify.
    """
    if shown.transaction is None:
        raise CareTraceError("record.not_to_erase", "the patient has not asked for its erasure")
    holders = shown.holders
    answers = [each.transaction or (each.removed and each.removed.transaction) for each in holders]
    readings = [each.transaction for each in shown.readers or ()]
    wanted = list(dict.fromkeys(str(each) for each in (shown.transaction, *answers, *readings) if each))
    if len(wanted) > RECEIPTS_MAX:
        raise CareTraceError(
            "certificate.too_large", f"a certificate can have at most {RECEIPTS_MAX} receipts, not {len(wanted)}"
        )
    receipts = tuple(session.node.get_bytes(RECEIPT_FILE.path(tx_id=each)) for each in wanted)
    state, _ = fetch_state_receipt(session, HOLDERS.key(record))
    data = encode(ErasureCertificate(CERTIFICATE_VERSION, record, state, receipts))
    verify_erasure(data, session.genesis, session.epochs)
    return data


def certified_fields(proven: ErasureProven) -> dict[str, Any]:
    """Return what a certificate proves, in the same fields in which a node shows an erasure."""
    header, entry, removals = proven.state.header, proven.entry, proven.removals
    missing = [holder.member for holder in entry.holders if holder.is_missing]
    return {
        "valid": True,
        "record": IdKind.RECORD.id(proven.record),
        "status": entry.status(removals),
        "requested": None if entry.requested_ms is None else rfc3339(entry.requested_ms),
        "holders": [
            _holder_answer(holder) | {"removed": _removal(removals.get(holder.member))} for holder in entry.holders
        ],
        "missing": [member for member in missing if member not in removals],
        "never_answered": [member for member in missing if member in removals],
        "readers": [
            {
                "time": rfc3339(reading.header.time_ms),
                "reader": encode_did(event.requester),
                "member": event.member,
                "purpose": event.purpose,
                "transaction": reading.transaction.id.hex(),
            }
            for event, reading in proven.readings
        ],
        "height": header.height,
        "time": rfc3339(header.time_ms),
        "signers": list(proven.state.signers),
        "quorum": proven.state.quorum,
        "epoch": header.epoch,
    }


def with_reader_names(session: Session, proven: Json) -> Json:
    """Add the names of the readers in a certificate, as far as the node knows them."""
    shown, _ = ask(session, ERASURE, OneRecord(proven["record"]))
    known = {each.transaction: msgspec.to_builtins(each) for each in shown.readers or ()}
    # The node only adds names; the proven facts do not change.
    readers = [known.get(each["transaction"], {}) | each for each in part_of(proven, "readers", list[Json])]
    return proven | {"readers": readers}


def _holder_answer(holder: Holder) -> dict[str, Any]:
    return {
        "member": holder.member,
        "answer": "destroyed" if holder.destroyed_ms is not None else "retained" if holder.basis else None,
        "destroyed": None if holder.destroyed_ms is None else rfc3339(holder.destroyed_ms),
        "basis": holder.basis,
        "until": None if holder.until_s is None else rfc3339(holder.until_s * 1000),
        "transaction": None if holder.transaction is None else holder.transaction.hex(),
    }


def _removal(proven: Proven | None) -> dict[str, Any] | None:
    if proven is None:
        return None
    header = proven.header
    return {
        "height": header.height,
        "time": rfc3339(header.time_ms),
        "transaction": proven.transaction.id.hex(),
    }


def _holder_words(holder: HolderAnswer, *, is_asked: bool) -> str:
    if holder.removed:
        return f"removed at height {holder.removed.height}, never answered"
    return str(holder.answer or ("no answer yet" if is_asked else "not asked"))


def answer_erasure(wallet: Wallet, shown: Json) -> Answer:
    """Answer with an erasure, as a node shows it or as a certificate proves it."""
    lists = {"holders", "readers"}
    # A certificate names neither the patient nor the request.
    erasure = as_answer({"patient": "", "transaction": None} | shown, Erasure)
    holders, readers = erasure.holders, erasure.readers or []
    answers = [
        [
            each.member,
            _holder_words(each, is_asked=erasure.requested is not None),
            each.destroyed,
            each.basis,
            each.until,
        ]
        for each in holders
    ]
    read = [
        [
            each.time,
            actor(wallet, each.reader, each.reader_name, each.reader_role),
            each.hospital or each.member,
            each.purpose,
        ]
        for each in readers
    ]
    about = wallet.named({name: value for name, value in shown.items() if name not in lists})
    status = erasure.status.replace("-", " ")
    needed = {
        "valid": shown.get("valid"),
        "patient": wallet.shown(erasure.patient),
        "requested": erasure.requested,
        "missing": erasure.missing,
        "never answered": erasure.never_answered,
        "file": shown.get("file"),
    }
    body = facts((name, value or None) for name, value in needed.items())
    tables = (
        table(["HOLDER", "ANSWER", "DESTROYED", "KEPT BECAUSE OF", "UNTIL"], answers, "no member holds it"),
        table(["READ BEFORE", "BY", "AT", "FOR"], read, "nobody had read it")
        + whom_to_ask(msgspec.to_builtins(readers)),
    )
    said = Answer(shown, facts(about.items())).said(
        f"The erasure of {short(erasure.record)} is {status}.",
        body=body,
        mark=Mark.GOOD if status == "complete" else Mark.WARNING,
    )
    return said.followed_by("".join(f"\n\n{each}" for each in tables))
