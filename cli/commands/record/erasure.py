"""The commands of ``caretrace record`` for erasure and legal retention, and the certificate of an erasure.

To erase a record is to destroy its key. The patient requests that on the ledger. Each *holder* of the key then answers:
it has destroyed the key, or a law (the *basis*) makes it keep the record for a time.

A request covers one record, but the same facts may be in others. So ``erase`` looks for them, and names those that
stay:

* All *versions* of the record are erased, and older records with the same document, unless the user gives ``--only``.
  The newest version goes first, because a result whose earlier version alone is erased gets a new version.
* Its *originals* are the documents and messages that it was converted from. They have other facts too, so they are
  erased only if the patient says so.
* Its *twins* state the same fact, such as a letter's copy of a result. They are closed to all but the patient, and
  erased only if she says so.
* *Related* documents replace this one, or are replaced by it. The patient is asked about them at a terminal.

A node that is behind may lack a version. So the command has it confirm that it is up to date, and lists the versions
again.

The *certificate* has the receipts of the request, the answers and the earlier reads. If they are too many or too large,
no certificate is written, because a shortened one would verify and hide readers.

Example: Pia erases a corrected result that came in an HL7 v2 message. The command requests the erasure of both
versions, and tells her that the message stays unless she adds ``--with-originals``.
"""

import sys
from collections.abc import Iterable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import click
import msgspec

from caretrace.answers.record import (
    Erasure,
    HolderAnswer,
    Record,
)
from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json, convert_response, response_field
from caretrace.client.lookup import call_operation, fetch_state_receipt, iter_list_entries, resolve_id_prefix
from caretrace.client.restrictions import confirming_list
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.wallet import Wallet
from caretrace.client.writing import commit_each
from caretrace.keys.did import encode_did
from caretrace.keys.private_file import write_private
from caretrace.operations.ledger import RECEIPT_FILE
from caretrace.operations.operation import NoQuestion
from caretrace.operations.record import (
    ERASURE,
    ERASURES,
    FORGET_RECORD,
    OneRecord,
)
from caretrace.protocol.codec import encode
from caretrace.protocol.codes import RETENTION_BASES
from caretrace.protocol.erasure_certificate import (
    CERTIFICATE_BYTES_MAX,
    CERTIFICATE_VERSION,
    HOLDERS,
    RECEIPTS_MAX,
    ErasureCertificate,
    ErasureProven,
    Holder,
    build_erasure_certificate,
)
from caretrace.protocol.ids import IdKind
from caretrace.protocol.receipt import Proven
from caretrace.protocol.record import (
    RecordRetained,
    RequestErasure,
    RetainRecord,
    forget_preimage,
)
from caretrace.protocol.signatures import sign
from cli.command import CliCommand, CommandResult, wants_json
from cli.commands.record.record import fetch_record_metadata
from cli.layout import format_fields, format_table, plain_layout, short_id
from cli.lookup import format_actor, format_hospital_contacts
from cli.options import (
    FILE,
    patient_signer_option,
    with_read_only_session,
    with_signing_session,
    with_transaction_session,
)
from cli.prompts import confirm, should_confirm
from cli.summary import StatusMark, format_count
from cli.times import END
from cli.writing import submit_payload


@click.command("erase", cls=CliCommand, example="caretrace record erase r-mfrgg --as pia --node north")
@click.argument("record_id", metavar="RECORD")
@click.option("--only", is_flag=True, help="This version alone, and not those that it corrects or that correct it.")
@patient_signer_option("The patient.  [the only key in the wallet]")
@click.option("--yes", is_flag=True, help="Do not ask at a terminal whether a shortened id means this record.")
@click.option("--forget", is_flag=True, help="Also remove the digests by which the hospital recognises it.")
@click.option(
    "--with-originals", is_flag=True, help="Also erase the documents and messages that it was converted from."
)
@click.option("--with-twins", is_flag=True, help="Also erase the hospital's other records of the same fact.")
@with_signing_session
def erase_record(
    session: Session,
    record_id: str,
    only: bool,
    who: str | None,
    yes: bool,
    forget: bool,
    with_originals: bool,
    with_twins: bool,
) -> CommandResult:
    """Erase a record permanently: every hospital that has its key destroys the key, and signs that it did.

    From now on, no hospital serves it. If a law requires a hospital to keep it, the hospital says until when. Until
    then, you and your delegates can read it. If the hospital keeps it for a legal claim, its physicians and clerks can
    too. Copies that people made when they read it are not erased: caretrace record erasure shows who read it.

    The hospital keeps keyed digests of the record, so that its next import does not add the record again. With
    --forget it removes these too, also of a record that is erased already. The record may then come back.

    A record that was converted from a document or a message has originals that say the same. If they stay, their
    hospital serves them only to you. Erasing them also erases their other facts, unless another original has those.
    The hospital's other records of the same fact, its twins, are served only to you too, and so are their originals.
    """
    record = resolve_id_prefix(session, IdKind.RECORD, record_id)
    key = session.only_key(who)
    known = fetch_record_metadata(session, record)
    versions = [record] if only else known.versions
    # Scripts name the whole id, and may run at a terminal too.
    may_ask = record_id != record and sys.stdin.isatty() and sys.stderr.isatty() and not yes and not wants_json()
    if forget or with_originals or with_twins:
        _require_custodian(session, versions, "forget" if forget else "find the originals and twins of")
    versions = [*versions, *([] if only else _choose_twins(session, known, is_wanted=with_twins, may_ask=may_ask))]
    originals = _find_originals(session, versions)
    if with_originals or (originals and may_ask and _offer_originals(originals)):
        versions = [*versions, *originals]
        originals = {}
    related = [] if only else _find_related(session, known.related_documents or ())
    if related and should_confirm(yes=yes) and confirm(f"{_describe_related(related)}. Erase those too?"):
        versions = [*versions, *(version for each in related for version in each.versions)]
    elif related:
        click.echo(f"{_describe_related(related)}. Those stay; erase each with this command.", err=True)
    erasures = [_fetch_erasure(session, version) for version in versions]
    # ``also_stored_as`` are older records that have the same document.
    left_behind = [] if only else sorted({old for each in erasures for old in each.also_stored_as or ()} - {*versions})
    versions = [*versions, *left_behind]
    asked = [each.record for each in erasures if each.status == "not-requested"] + left_behind
    # If all is requested already, the request is sent again, and the ledger answers it. --forget needs no new request.
    asked = asked or ([] if forget else [record])
    if asked and may_ask:
        _confirm_erasure(record, known, len(asked))
    note = f"its originals stay ({', '.join(originals)}); to erase them too, repeat this with --with-originals"
    # The newest first: a result whose earlier version alone is erased gets a new version without that value.
    in_order = [each for each in reversed(known.versions) if each in asked]
    in_order += [each for each in asked if each not in in_order]
    secrets = session.open(key)
    rows = list[dict[str, object]]()

    def request_erasure(of: list[str]) -> None:
        calls = [RequestErasure(IdKind.RECORD.parse(version)) for version in of]
        for version, receipt in zip(of, commit_each(session, key, secrets, calls), strict=True):
            rows.append({"record": version, "transaction": receipt.transaction, "height": receipt.height})

    def erase_new_versions() -> None:
        listed = [each for each in fetch_record_metadata(session, record).versions if each not in versions]
        new = [each for each in listed if _fetch_erasure(session, each).status == "not-requested"]
        request_erasure(new[::-1])
        versions.extend(listed)
        asked.extend(new)

    done = "The erasure of the known versions is requested."
    with nullcontext() if only else confirming_list(session, erase_new_versions, lambda: done):
        request_erasure(in_order)
    rows.sort(key=lambda row: asked.index(str(row["record"])))
    lines = [f"{version}  asked for; see: caretrace record erasure {version}" for version in asked]
    if forget:
        for version in versions:
            signature = sign(
                secrets["signing"], forget_preimage(session.genesis.chain_id, IdKind.RECORD.parse(version))
            )
            session.node.post_msgpack(FORGET_RECORD.path(record=version), signature, Json)
            lines.append(f"{version}  forgotten; an import can add it again")
    _warn_of_remains(session, erasures)
    said = [f"Requested the erasure of {format_count(len(asked), 'version')}."] if asked else []
    said += ["The record is forgotten: an import can add it again."] * forget
    return CommandResult(
        {"records": rows, "status": "ok", "forgotten": versions if forget else []}
        | ({"originals": [*originals]} if originals else {}),
        "\n".join(lines),
        note if originals else "",
    ).with_sentence(" ".join(said), *(f"see: caretrace record erasure {short_id(each)}" for each in asked))


def _warn_of_remains(session: Session, before: Iterable[Erasure]) -> None:
    doubtful = (each.record for each in before if each.also_stored_as or each.ask_custodian)
    remains = (_describe_remains(_fetch_erasure(session, record)) for record in doubtful)
    for sentence in dict.fromkeys(filter(None, remains)):
        click.echo(sentence, err=True)


def _describe_remains(erasure: Erasure) -> str:
    """Say what an erasure leaves of its document, and how to erase that; nothing if it leaves none."""
    if erasure.requested and erasure.also_stored_as:
        commands = "; ".join(f"caretrace record erase {version} --only" for version in erasure.also_stored_as)
        return f"An older record still has this document. To erase it there: {commands}"
    if erasure.requested and erasure.ask_custodian:
        return (
            f"Only {erasure.ask_custodian} can tell whether an older record still has this document. "
            "Ask its node with: caretrace record erasure"
        )
    return ""


def _find_originals(session: Session, versions: list[str]) -> dict[str, list[str]]:
    """Return each unerased version of a record's originals, with their holders. Only its custodian knows them."""
    stating = {each for version in versions for each in fetch_record_metadata(session, version).derived_from or ()}
    related = {version for each in stating for version in fetch_record_metadata(session, each).versions}
    erasures = (_fetch_erasure(session, each) for each in sorted(related))
    return {each.record: [one.member for one in each.holders] for each in erasures if each.status == "not-requested"}


def _choose_twins(session: Session, known: Record, *, is_wanted: bool, may_ask: bool) -> list[str]:
    """Return the versions of the twins that are erased too, the newest first. Name the twins if they stay."""
    twins = fetch_record_metadata(session, known.newest).twins or []
    stated_again = f"The hospital states the same in: {', '.join(twins)}"
    if is_wanted or (twins and may_ask and confirm(f"{stated_again}. Erase those too?")):
        return [each for twin in twins for each in reversed(fetch_record_metadata(session, twin).versions)]
    if twins:
        click.echo(f"{stated_again}. Only you get those; to erase them too, repeat this with --with-twins.", err=True)
    return []


def _find_related(session: Session, documents: Iterable[str]) -> list[Record]:
    found = (fetch_record_metadata(session, document) for document in documents)
    return [each for each in found if _fetch_erasure(session, each.newest).status == "not-requested"]


def _describe_related(related: Iterable[Record]) -> str:
    return f"This document replaces, or is replaced by: {', '.join(each.record for each in related)}"


def _offer_originals(originals: dict[str, list[str]]) -> bool:
    rows = [[original, ", ".join(holders)] for original, holders in originals.items()]
    click.echo(f"{format_table(['CONVERTED FROM', 'HELD BY'], rows, '')}\n", err=True)
    return confirm("These originals say the same. Erase them too, with all facts that only they have?")


def _require_custodian(session: Session, versions: list[str], action: str) -> None:
    """Check before an erasure that the node is the custodian of all versions."""
    for version in versions:
        custodian = session.present_name(fetch_record_metadata(session, version).custodian)
        if custodian != session.status.member:
            hint = f"ask the node of {custodian}, and add --only for this version; nothing was erased"
            raise CareTraceError("access.not_custodian", f"only {custodian} can {action} {version}", hint=hint)


def _confirm_erasure(record: str, known: Record, versions: int) -> None:
    told = {"record": record, "category": known.category, "year": known.year, "custodian": known.custodian}
    with plain_layout():  # With the whole id, because the user has typed only its beginning.
        click.echo(f"{format_fields((told | {'versions to erase': versions}).items())}\n", err=True)
    if not confirm("Erase it permanently? Nobody can undo this"):
        raise CareTraceError("record.not_confirmed", "not confirmed; nothing was erased")


def _fetch_erasure(session: Session, record: str) -> Erasure:
    return call_operation(session, ERASURE, OneRecord(record))[0]


@click.command(
    "erasure",
    cls=CliCommand,
    example="caretrace record erasure r-mfrgg --node north\n"
    "caretrace record erasure r-mfrgg --out erased.certificate --node north",
)
@click.argument("record_id", metavar="RECORD")
@click.option("--out", metavar="FILE", type=FILE, help="Write the certificate, which receipt verify checks offline.")
@with_read_only_session
def show_erasure_progress(session: Session, record_id: str, out: Path | None) -> CommandResult:
    """Show the progress of an erasure: each hospital's answer, missing answers, and who had read the record.

    It is complete once every hospital with the key has destroyed it, or named the law that requires it to keep the
    record. If a hospital was removed from the network before it answered, the erasure stays incomplete, and the command
    says so.
    """
    record = resolve_id_prefix(session, IdKind.RECORD, record_id)
    found, shown = call_operation(session, ERASURE, OneRecord(record))
    if out is None:
        return build_erasure_report(session.wallet, shown)
    data = _fetch_certificate(session, IdKind.RECORD.parse(record), found)
    write_private(out, data, replace=True)
    fields = shown | {"file": str(out), "bytes": len(data)}
    return build_erasure_report(session.wallet, fields)


@click.command("erasures", cls=CliCommand, example="caretrace record erasures --node north")
@with_read_only_session
def list_pending_erasures(session: Session) -> CommandResult:
    """List the records that the node's member still has to erase.

    The node erases them itself, unless a law delays it.
    """
    member = session.status.member
    found = list(iter_list_entries(session, ERASURES, NoQuestion(), Erasure))
    rows = []
    for each, _ in found:
        own = next(holder for holder in each.holders if member in (holder.member, holder.present_member))
        rows.append([each.record, each.requested or "copy taken back", own.basis, own.until])
    text = format_table(["RECORD", "ASKED FOR", "KEPT BECAUSE OF", "UNTIL"], rows, "nothing is to be erased")
    return CommandResult({"member": member, "erasures": [fields for _, fields in found]}, text).listing(
        rows, f"{member} still has to erase {format_count(len(rows), 'record')}."
    )


@click.command(
    "retain",
    cls=CliCommand,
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
@with_transaction_session
def declare_legal_retention(session: Session, record_id: str, basis: str, until_s: int) -> CommandResult:
    """State the law that requires the node's member to keep a record even if the patient wants it erased.

    The patient sees this on the ledger. After the patient has asked for the erasure, only the patient and their
    delegates can read the record, and it is destroyed when the period ends. To set this for all records, use the node's
    settings retain_years and retain_basis.

    This member's physicians and clerks can read a record that it keeps for legal-claims:
    caretrace record get --purpose HLEGAL. The patient's trail shows each read before the record opens.
    """
    record = resolve_id_prefix(session, IdKind.RECORD, record_id)
    arguments = RetainRecord(IdKind.RECORD.parse(record), basis, until_s)
    return submit_payload(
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
        CareTraceError: nobody has asked for the erasure, or its receipts do not fit into one certificate.
        ReceiptError: a receipt of the node does not verify.
    """
    if shown.transaction is None:
        raise CareTraceError("record.not_to_erase", "the patient has not asked for its erasure")
    holders = shown.holders
    answers = [each.transaction or (each.removed and each.removed.transaction) for each in holders]
    readings = [each.transaction for each in shown.readers or ()]
    wanted = list(dict.fromkeys(str(each) for each in (shown.transaction, *answers, *readings) if each))
    if len(wanted) > RECEIPTS_MAX:
        raise _too_large_error(shown, f"{RECEIPTS_MAX} receipts, not {len(wanted)}")
    receipts = tuple(session.node.get_bytes(RECEIPT_FILE.path(tx_id=each)) for each in wanted)
    state, _ = fetch_state_receipt(session, HOLDERS.key(record))
    size = len(encode(ErasureCertificate(CERTIFICATE_VERSION, record, state, receipts)))
    if size > CERTIFICATE_BYTES_MAX:
        raise _too_large_error(shown, f"{CERTIFICATE_BYTES_MAX} bytes, not {size}")
    return build_erasure_certificate(record, state, receipts, session.genesis, session.epochs)


def _too_large_error(shown: Erasure, limit: str) -> CareTraceError:
    """Name the proofs that replace a certificate. One with fewer receipts would verify, and hide readers."""
    hint = (
        f"prove the request and each holder's answer: caretrace receipt state holders {shown.record}; "
        "the patient's export proves who had read it: caretrace patient export --out FOLDER"
    )
    detail = f"this record was read too often for a certificate, which can have at most {limit}"
    return CareTraceError("certificate.too_large", detail, hint=hint)


def erasure_certificate_fields(proven: ErasureProven) -> dict[str, Any]:
    """Return what a certificate proves, in the same fields in which a node shows an erasure."""
    header = proven.state.header
    entry = proven.entry
    removals = proven.removals
    missing = [holder.member for holder in entry.holders if holder.is_missing]
    return {
        "valid": True,
        "record": IdKind.RECORD.id(proven.record),
        "status": entry.status(removals),
        "requested": None if entry.requested_ms is None else rfc3339_from_ms(entry.requested_ms),
        "holders": [
            _holder_answer(holder) | {"removed": _removal(removals.get(holder.member))} for holder in entry.holders
        ],
        "missing": [member for member in missing if member not in removals],
        "never_answered": [member for member in missing if member in removals],
        "readers": [
            {
                "time": rfc3339_from_ms(reading.header.time_ms),
                "reader": encode_did(event.requester),
                "member": event.member,
                "purpose": event.purpose,
                "transaction": reading.transaction.id.hex(),
            }
            for event, reading in proven.readings
        ],
        "height": header.height,
        "time": rfc3339_from_ms(header.time_ms),
        "signers": list(proven.state.signers),
        "quorum": proven.state.quorum,
        "epoch": header.epoch,
    }


def with_reader_names(session: Session, proven: Json) -> Json:
    """Add the names of the readers in a certificate, as far as the node knows them."""
    shown, _ = call_operation(session, ERASURE, OneRecord(proven["record"]))
    known = {each.transaction: msgspec.to_builtins(each) for each in shown.readers or ()}
    # The node only adds names; the proven facts do not change.
    readers = [known.get(each["transaction"], {}) | each for each in response_field(proven, "readers", list[Json])]
    return proven | {"readers": readers}


def _holder_answer(holder: Holder) -> dict[str, Any]:
    if holder.destroyed_ms is not None:
        answer = "destroyed"
    elif holder.basis:
        answer = "retained"
    else:
        answer = None
    return {
        "member": holder.member,
        "answer": answer,
        "destroyed": None if holder.destroyed_ms is None else rfc3339_from_ms(holder.destroyed_ms),
        "basis": holder.basis,
        "until": None if holder.until_s is None else rfc3339_from_ms(holder.until_s * 1000),
        "transaction": None if holder.transaction is None else holder.transaction.hex(),
    }


def _removal(proven: Proven | None) -> dict[str, Any] | None:
    if proven is None:
        return None
    header = proven.header
    return {
        "height": header.height,
        "time": rfc3339_from_ms(header.time_ms),
        "transaction": proven.transaction.id.hex(),
    }


def _format_holder_status(holder: HolderAnswer, *, is_asked: bool) -> str:
    if holder.removed:
        return f"removed at height {holder.removed.height}, never answered"
    return str(holder.answer or ("no answer yet" if is_asked else "not asked"))


def build_erasure_report(wallet: Wallet, shown: Json) -> CommandResult:
    """Show the status of an erasure, as a node reports it or as a certificate proves it."""
    lists = {"holders", "readers"}
    # A certificate names neither the patient nor the request.
    erasure = convert_response({"patient": "", "transaction": None} | shown, Erasure)
    holders = erasure.holders
    readers = erasure.readers or []
    answers = [
        [
            each.member,
            _format_holder_status(each, is_asked=erasure.requested is not None),
            each.destroyed,
            each.basis,
            each.until,
        ]
        for each in holders
    ]
    read = [
        [
            each.time,
            format_actor(wallet, each.reader, each.reader_name, each.reader_role),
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
    body = format_fields((name, value or None) for name, value in needed.items())
    tables = (
        format_table(["HOLDER", "ANSWER", "DESTROYED", "KEPT BECAUSE OF", "UNTIL"], answers, "no member holds it"),
        format_table(["READ BEFORE", "BY", "AT", "FOR"], read, "no read of it is on the ledger")
        + format_hospital_contacts(msgspec.to_builtins(readers)),
        "A study's export names no records, and may have had this one. caretrace audit patient lists the exports.",
    )
    remains = _describe_remains(erasure)
    said = CommandResult(shown, format_fields(about.items()), remains).with_sentence(
        f"The erasure of {short_id(erasure.record)} is {status}.",
        body=body,
        mark=StatusMark.GOOD if status == "complete" and not remains else StatusMark.WARNING,
    )
    return said.followed_by("".join(f"\n\n{each}" for each in tables))
