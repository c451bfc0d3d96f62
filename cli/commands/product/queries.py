"""The read-only commands of ``caretrace product``: verification, stock, and DSCSA statements.

A *verdict* says whether a pack may be used. A dishonest node could call a counterfeit genuine, so ``verify`` checks the
node's proof against the validators' signatures. The other commands show what the node says. A "case" in commands is a
quarantine.

* A proof shows the pack at one block. The node knows more: who holds the pack, the present time, and local recalls. So
  it may give a worse verdict than its proof, as ``_UNPROVABLE_VERDICTS`` lists, but never a better one.
* The proof must be about this very pack, because that of another genuine pack is valid too.
* There is no proof that a pack does not exist. So "unknown" is the only verdict that may come without one.
* An old proof may lack a recall, so exit code 0 also needs a recent one.
* Without a serial number, the proof is only about the lot.

Example: A pharmacy scans a copy of a pack that is still at the wholesaler. The proof says "genuine", because the number
is. The node says "not-here", which the command accepts, and the exit code is 6.
"""

from datetime import UTC, datetime
from pathlib import Path

import click
import msgspec

from caretrace.answers import product as answers
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json, convert_response, from_hex
from caretrace.client.lookup import call_operation, resolve_id_prefix, stale_proof_warning
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.operations import product as operations
from caretrace.operations.operation import NoQuestion
from caretrace.protocol import gs1
from caretrace.protocol.gs1 import is_expiry
from caretrace.protocol.ids import IdKind
from caretrace.protocol.product_state import ProvenPack, verify_lot_proof, verify_product_proof
from caretrace.protocol.receipt import ReceiptError
from cli.command import CliCommand, CommandResult
from cli.commands.product.packs import (
    PackIdentifier,
    ScanCorrectedPack,
    gtin,
    single_device_options,
    single_pack_options,
)
from cli.commands.product.patients import fetch_patient_labels
from cli.commands.product.suspect_packs import format_suspect_codes
from cli.commands.product.traces import describe_unknown_parties
from cli.layout import format_action_or_status, format_field_name, format_fields, format_table, short_id
from cli.options import FILE, with_read_only_session
from cli.summary import StatusMark, Summary, format_count, format_local_time

_SERIALS_MAX = 3


@click.command(
    "verify",
    cls=CliCommand,
    example="caretrace product verify --gtin 00614141123452 --serial 0042 --lot A-17 --node pharmacy",
)
@single_device_options
@click.option(
    "--out",
    metavar="FILE",
    type=FILE,
    help="Save the proof. caretrace receipt verify FILE checks it without a network.",
)
@click.option(
    "--number-only", is_flag=True, help="Check only the serial number, for a pack that is not at this member."
)
@with_read_only_session
def verify_pack_authenticity(
    session: Session, pack: PackIdentifier, out: Path | None, *, number_only: bool
) -> CommandResult:
    """Check whether a pack is genuine, and say what to do with it.

    The verdict is genuine, not-here, cannot-say, scan-again, unknown, wrong-lot, wrong-expiry, expired, recalled,
    quarantined, dispensed or duplicate-scan. Ask the node of the member that has the pack in hand, or any node with
    --number-only. This command checks the node's proof against the validators' signatures.

    Without a serial number, only the lot is checked. If its packs have serial numbers, the verdict is then at best
    serial-needed, or partly-recalled.

    The exit code is 0 only if the pack is genuine and the proof is recent. It is 2 if the barcode was not read for
    certain or the serial number is missing, and otherwise 6.
    """
    look_up = _fetch_lot_verdict if pack.serial is None else fetch_pack_verdict
    answer, proof = look_up(session, pack, in_hand=not number_only)
    if out is not None:
        if proof is None:
            raise CareTraceError("product.no_series", "there is no proof for a pack that does not exist")
        out.write_bytes(proof)
    return answer


@click.command("stock", cls=CliCommand, example="caretrace product stock --node pharmacy")
@with_read_only_session
def list_stock(session: Session) -> CommandResult:
    """List the packs that this member holds, by lot and the first to expire first, and its closed containers."""
    found, fields = call_operation(session, operations.STOCK, NoQuestion())
    lots = [[each.gtin, each.lot, each.expiry, each.recalled_packs, each.packs] for each in found.lots]
    boxes = [[each.sscc, each.packs, each.containers] for each in found.containers]
    columns = ["GTIN", "LOT", "EXPIRY", "RECALLED", "PACKS"]
    packs = format_table(columns, lots, "")
    closed = format_table(["CONTAINER", "PACKS", "CONTAINERS"], boxes, "")
    text = f"{packs or 'no packs'}\n\n{closed or 'no closed containers'}"
    recalled = sum(each.packs if each.recalled else each.recalled_packs for each in found.lots)
    held = f"{format_count(sum(each.packs for each in found.lots), 'pack')} of {format_count(len(found.lots), 'lot')}"
    sentence = f"The stock has {held}." if lots or boxes else "The stock is empty."
    sentence += f" Recalled: {recalled:,}." * bool(recalled)
    columns = [*columns, "QUARANTINED"]
    rows = [[*row, each.quarantined_packs or None] for each, row in zip(found.lots, lots, strict=True)]
    if any(each.product for each in found.lots):
        named = [[_product_name(each), *row] for each, row in zip(found.lots, rows, strict=True)]
        packs = format_table(["PRODUCT", *columns], named, "", minor=("GTIN",))
    else:
        packs = format_table(columns, rows, "")
    body = "\n\n".join(filter(None, (packs, closed)))
    shown = CommandResult(fields, text, _quarantine_note(found.lots))
    return shown.with_sentence(sentence, body=body, mark=StatusMark.BAD if recalled else None)


def _quarantine_note(listed: list[answers.LotInStock] | list[answers.Shipment]) -> str:
    count = sum(each.quarantined_packs or 0 for each in listed)
    return f"this includes {format_count(count, 'pack')} in quarantine: caretrace product cases" if count else ""


def _product_name(lot: answers.LotInStock) -> str:
    return " ".join(filter(None, (lot.product.name, lot.product.strength))) if lot.product else lot.gtin


@click.command("shipments", cls=CliCommand, example="caretrace product shipments --node wholesaler")
@click.option("--in-transit", is_flag=True, help="Only shipments with goods on their way.")
@with_read_only_session
def list_shipments(session: Session, in_transit: bool) -> CommandResult:
    """List shipments to and from this member, the newest first."""
    found, fields = call_operation(session, operations.SHIPMENTS, operations.ShipmentsQuestion(in_transit))
    rows = [
        [
            *(each.shipment, format_action_or_status(each.status), each.from_, each.to, each.time),
            *(each.until, each.documents, each.price, each.recalled_packs),
        ]
        for each in found.shipments
    ]
    columns = ["SHIPMENT", "STATUS", "FROM", "TO", "TIME", "UNTIL", "DOCUMENTS", "PRICE", "RECALLED"]
    minor = ("PRICE", "TIME", "DOCUMENTS")
    shown = CommandResult(fields, format_table(columns, rows, "no shipments", minor), _quarantine_note(found.shipments))
    if not rows:
        return shown.with_sentence("No shipments.", mark=None)
    # A terminal leaves out empty columns.
    counted = [
        [*terms, each.packs_in_transit or None, recalled or None, each.quarantined_packs or None]
        for each, (*terms, recalled) in zip(found.shipments, rows, strict=True)
    ]
    body = format_table([*columns[:-1], "PACKS DUE", "RECALLED", "QUARANTINED"], counted, "", minor)
    return shown.with_sentence(f"Found {format_count(len(rows), 'shipment')}.", body=body, mark=None)


_ONLY_REPORTED = (
    "Only members that have reported are listed as holders. One whose node is down is missing, or has old numbers."
)


@click.command("lot", cls=CliCommand, example="caretrace product lot --gtin 00614141123452 --lot A-17 --node maker")
@gtin
@click.option("--lot", metavar="LOT", required=True, help="The lot number.")
@with_read_only_session
def show_lot(session: Session, gtin: str, lot: str) -> CommandResult:
    """Show the manufacturer and expiry of a lot, and whether it is recalled.

    After a recall, the member that recalled the lot and the regulators also see how many packs each member has. Each
    member sees which of its own patients are affected. given_unusable lists packs that were given out unchecked, and
    were recalled, expired or in quarantine when the ledger learned of it.
    """
    found, fields = call_operation(session, operations.LOT, operations.OneLot(gtin, lot))
    note = _ONLY_REPORTED if found.holders else ""
    if found.reports_go_to and not found.holders:
        note = f"No holder has reported here. Members report their packs to {', '.join(found.reports_go_to)}."
    return CommandResult(fields, format_fields(fields.items()), note).with_summary(lambda: _lot_summary(session, found))


def _lot_here(session: Session, here: answers.LotHere, *, is_counted: bool) -> str:
    returned = here.returned or []
    labels = fetch_patient_labels(session, [*here.patients, *here.possibly, *returned])
    about = {
        "shipped of these": here.packs_in_transit and f"{here.packs_in_transit:,}, not accepted yet",
        "recalled of these": here.recalled_packs,
        "their serials": here.recalled,
        "in quarantine": here.quarantined_packs and f"{here.quarantined_packs:,}, see caretrace product cases",
        "given to": [labels[did] for did in here.patients],
        "possibly recalled in": [labels[did] for did in here.possibly],
        "issued to": here.wards,
        "returned by": [labels[did] for did in returned],
        "to unnamed patients": here.unnamed and format_count(here.unnamed, "pack"),
    }
    return format_fields(
        [
            ("packs here", here.held if is_counted else "not counted"),
            *((name, value or None) for name, value in about.items()),
        ]
    )


def _lot_summary(session: Session, lot: answers.LotStatus) -> Summary:
    """Say whether a lot is recalled. Only some packs of it may be, and ``here`` lists this member's."""
    name = f"Lot {lot.lot} of {lot.gtin}"
    recall = (
        f"{name} was recalled by {lot.recaller} on {format_local_time(lot.recalled_at)}, class {lot.level}."
        if lot.recalled_at
        else ""
    )
    if lot.partly_recalled:
        of_class = f", class {lot.packs_level}" if lot.packs_level else ""
        recall = f"Some packs of lot {lot.lot} of {lot.gtin} are recalled{of_class}."
    parts = [
        _lot_here(session, lot.here, is_counted=bool(lot.maker)) if lot.here else "",
        "Only those who got a recalled pack are listed." if lot.partly_recalled and lot.here else "",
        format_table(["DELIVERED TO", "PACKS"], (lot.sold_to or {}).items(), ""),
        "Sales may be missing: this node lacks some blocks since the lot was made." if lot.sales_incomplete else "",
        format_table(
            ["MEMBER", "HOLDS", "DISPENSED"],
            ([each.member, each.held, each.dispensed] for each in lot.holders or ()),
            "",
        ),
        format_table(
            ["GIVEN UNUSABLE", "REASON", "GIVEN", "REPORTED"],
            ([each.serial, each.reason, each.given, each.reported] for each in lot.given_unusable or ()),
            "",
        ),
    ]
    sentence = recall or f"{name} is {'recalled' if lot.recalled else 'not recalled as a whole'}."
    details = [f"made by {lot.maker}", f"expiry {lot.expiry[:10]}"] if lot.maker else ["its manufacturer is no member"]
    if lot.unverified_packs:
        details.append(f"{format_count(lot.unverified_packs, 'pack')} dispensed unverified")
    details += [f"local recall {recall} ({reference})" for recall, reference in (lot.local_recalls or {}).items()]
    if lot.reasons:
        details.append(f"reason: {', '.join(lot.reasons)}")
    return Summary(
        sentence, details, "\n\n".join(filter(None, parts)), StatusMark.BAD if recall or lot.recalled else None
    )


@click.command("case", cls=CliCommand, example="caretrace product case q-mfrgg --node maker")
@click.argument("quarantine_id", metavar="QUARANTINE")
@with_read_only_session
def show_quarantine(session: Session, quarantine_id: str) -> CommandResult:
    """Show why packs are in quarantine, by when their manufacturer has to decide, and what it decided."""
    question = operations.OneQuarantine(resolve_id_prefix(session, IdKind.QUARANTINE, quarantine_id))
    found, fields = call_operation(session, operations.QUARANTINE, question)
    sentence = f"The quarantine of {format_count(found.units, 'unit')} of lot {found.lot} is {found.status}."
    about = {
        "reason": found.reason,
        "gtin": found.gtin,
        "serials": found.serials or None,
        "maker": found.maker,
        "at": found.member,
    }
    end = (
        f"resolved by {found.resolver} on {format_local_time(found.resolved)}"
        if found.resolved
        else f"due {format_local_time(found.due)}"
    )
    return CommandResult(fields, format_fields(fields.items())).with_sentence(
        sentence, short_id(found.quarantine), end, body=format_fields(about.items()), mark=None
    )


@click.command("cases", cls=CliCommand, example="caretrace product cases --overdue --node maker")
@click.option("--overdue", is_flag=True, help="Only packs whose manufacturer is late.")
@with_read_only_session
def list_open_quarantines(session: Session, overdue: bool) -> CommandResult:
    """List packs in quarantine whose manufacturer has not decided yet, the most urgent first.

    Below them are the codes of the packs that were reported as possible fakes, by this member or to it.
    """
    found, fields = call_operation(session, operations.QUARANTINES, operations.QuarantinesQuestion(overdue))
    rows = [
        [
            *(each.quarantine, each.status, each.due, each.reason, each.gtin),
            *(each.lot, each.units, each.maker, _first_serials(each)),
        ]
        for each in found.quarantines
    ]
    columns = ["QUARANTINE", "STATUS", "DUE", "REASON", "GTIN", "LOT", "UNITS", "MAKER", "SERIALS"]
    text = format_table(columns, rows, "no packs wait for a decision", minor=("MAKER", "GTIN", "SERIALS"))
    lowest = found.from_
    gap = f"\n\nthis node does not know quarantines from before block {lowest}: ask the node of another member"
    sentence = f"{format_count(len(rows), 'quarantine waits', 'quarantines wait')} for a decision."
    return (
        CommandResult(fields, text)
        .listing(rows, sentence)
        .followed_by(gap * (lowest > 1) + format_suspect_codes(found))
    )


def _first_serials(case: answers.QuarantinedPacks) -> str:
    serials = case.serials or []
    return ", ".join(serials[:_SERIALS_MAX]) + (", .." if len(serials) > _SERIALS_MAX else "")


@click.command("rights", cls=CliCommand, example="caretrace product rights --node maker")
@with_read_only_session
def list_prefixes_and_regulators(session: Session) -> CommandResult:
    """Show which member makes products under which company prefix, and which members are regulators."""
    found, fields = call_operation(session, operations.RIGHTS, NoQuestion())
    rows = [[each.prefix, each.member] for each in found.prefixes]
    overseers = ", ".join(found.regulators) or "nobody"
    prefixes = format_table(["PREFIX", "MEMBER"], rows, "")
    regulators = f"regulators: {overseers}"
    return CommandResult(fields, f"{prefixes or 'no prefixes'}\n\n{regulators}").with_sentence(
        f"The members have assigned {format_count(len(rows), 'company prefix', 'company prefixes')}.",
        regulators,
        body=prefixes,
        mark=None,
    )


# --- Verdicts ---------------------------------------------------------------------------------------------------------
# The command checks the node's proof, because a dishonest node could call a counterfeit genuine.


_LAST_S = int(datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC).timestamp())
"""Later expiries are shown as this day."""
# By the response's ``answer``, which is more exact, or else by its ``verdict``. The pharmacy's pages have their own
# texts, in ``node/web/words/pharmacy_en.js`` and ``pharmacy_de.js``.
_TO_DO = {
    "unknown": "put it aside and tell the manufacturer: the ledger knows no such pack (caretrace product report)",
    "wrong-lot": "read lot and serial number again; if they are right, put the pack aside and tell the manufacturer",
    "wrong-expiry": "read the expiry again; if it is right, put the pack aside and tell the manufacturer",
    "expired": "put it aside",
    "recalled": "put it aside, and follow the manufacturer's instructions",
    "quarantined": "put it aside until the manufacturer has decided: caretrace product cases",
    "dispensed": "do not give it to anybody: it was dispensed before, and this pack may be a copy",
    "duplicate-scan": "put it aside: two members scanned it, so one of them has a copy",
    "not-covered": "check it in another way: no member of this network makes this product",
    "not-here": "put it aside: the number is genuine, but this member does not hold the pack, so it may be a copy",
    "sent": "put it aside: this member has shipped the pack with this number",
    "illegitimate": "do not use it: its manufacturer or a regulator found that it is not genuine",
    "given-here": "this member has dispensed it. If that was a mistake: caretrace product undo",
    "cannot-say": "check it later: this node may have missed a recall (caretrace status)",
    "scan-again": "correct the scanner's setting and scan it again: the barcode had to be guessed",
    "serial-needed": "scan the barcode with the serial number: the lot is not recalled, but the pack was not checked",
    "partly-recalled": "scan the barcode with the serial number: some packs of this lot are recalled",
    "arriving": "receive the shipment first: caretrace product shipments",
    "packed": "take it out of its container first: caretrace product unpack",
}
_UNPROVABLE_VERDICTS = {
    "genuine": ("not-here", "cannot-say", "scan-again", "expired", "dispensed", "recalled", "quarantined"),
    "dispensed": ("recalled",),
    "expired": ("recalled",),
}
"""What a node may say in place of each proven verdict.

A proof lacks the holder, the present, local recalls, and the contents of a case.
"""
_TAKEN_OUT = "do not use it: it was taken out of use for good"
# The same in GS1's terms, or shown on a line of its own.
_NOT_SHOWN = {"current", "data", "height", "proven", "reason", "responderGLN", "time", "verificationTimestamp"}


def fetch_pack_verdict(
    session: Session, pack: PackIdentifier, *, in_hand: bool = True
) -> tuple[CommandResult, bytes | None]:
    """Ask a node about a pack, check its response, and return the output with the proof.

    The exit code is 0 only if the pack may be used and the proof is recent.

    Raises:
        CareTraceError: the proof is missing, or does not match the response.
        ReceiptError: the proof is invalid.
    """
    guessed = "true" if isinstance(pack, ScanCorrectedPack) else None
    fields = session.node.get(pack.path, Json, exp=pack.expiry, guessed=guessed, in_hand=None if in_hand else "false")
    told = convert_response(fields, answers.PackVerdict)
    proof = from_hex(told.proof) if told.proof else None
    fields.pop("proof", None)
    proven = None if proof is None else verify_product_proof(proof, session.genesis, session.epochs)
    check_verdict_against_proof(pack, told, proven)
    fields["proven"] = proven is not None
    if proven is None:
        word = "no: no node can prove that a pack does not exist. Ask the node of another member too"
        return _verdict_output(told, fields, word, "", Exit.UNVERIFIED), None
    warning = stale_proof_warning(proven.time_ms, session.genesis)
    moment = rfc3339_from_ms(proven.time_ms)
    fields |= {"height": proven.height, "time": moment, "current": not warning}
    is_sound = proven.verdict == told.verdict == "genuine" and not warning
    word = f"yes: the ledger said so at {moment}, after block {proven.height}"
    if told.verdict != proven.verdict and (proven.verdict == "genuine" or told.verdict == "recalled"):
        word = f"only the number: the ledger had it at {moment}, after block {proven.height}"
    failure = Exit.USAGE if told.verdict == "scan-again" else Exit.UNVERIFIED
    return _verdict_output(told, fields, word, warning, Exit.OK if is_sound else failure), proof


def _fetch_lot_verdict(session: Session, pack: PackIdentifier, *, in_hand: bool) -> tuple[CommandResult, bytes | None]:
    """Verify a pack of which only the lot is known. The proof shows manufacturer, expiry and recall."""
    asked = {"guessed": isinstance(pack, ScanCorrectedPack), "in_hand": in_hand, "exp": pack.expiry}
    fields = session.node.get(operations.LOT_VERDICT.path(), Json, gtin=pack.gtin, lot=pack.lot, **asked)
    told = convert_response(fields, answers.LotVerdict)
    proof = from_hex(told.proof)
    del fields["proof"]
    lot, header = verify_lot_proof(proof, gs1.gtin(pack.gtin), gs1.lot(pack.lot or ""), session.genesis, session.epochs)
    is_usable = (
        lot is not None
        # ``level`` is the class of the lot's recall.
        and lot.level is None
        and lot.expiry_s >= header.time_ms // 1000
        and (pack.expiry is None or is_expiry(pack.expiry, lot.expiry_s))
    )
    if not is_usable and told.verdict in ("genuine", "serial-needed"):
        raise _unproven(f"the node says {told.verdict}, but its proof says that the lot must not be used")
    if lot is not None and (told.maker, _seconds(told.expiry)) != (
        lot.member,
        min(lot.expiry_s, _LAST_S),
    ):
        raise _unproven("the node's proof has another manufacturer or expiry than its response")
    warning = stale_proof_warning(header.time_ms, session.genesis)
    time = rfc3339_from_ms(header.time_ms)
    fields |= {"proven": True, "height": header.height, "time": time, "current": not warning}
    word = f"only the lot, as it was at {time}, after block {header.height}. No single pack was checked"
    failure = Exit.USAGE if told.verdict in ("scan-again", "serial-needed") else Exit.UNVERIFIED
    exit_code = Exit.OK if told.verdict == "genuine" and not warning else failure
    return _verdict_output(told, fields, word, warning, exit_code), proof


def _verdict_output(
    verdict: answers.PackVerdict | answers.LotVerdict, fields: Json, proven: str, warning: str, exit_code: Exit
) -> CommandResult:
    to_do = _TO_DO.get(verdict.answer or "") or _TO_DO.get(verdict.verdict)
    if isinstance(verdict, answers.PackVerdict) and verdict.reason == "decommissioned":
        to_do = _TAKEN_OUT
    if verdict.verdict in ("unknown", "not-covered") and verdict.answer in ("recalled", "expired"):
        to_do = f"it is {verdict.answer}: {to_do}"  # The ledger's verdict does not say so.
    rest = {name: value for name, value in fields.items() if name not in _NOT_SHOWN | {"verdict"}}
    text = format_fields([("verdict", verdict.verdict), ("what to do", to_do), *rest.items(), ("proven", proven)])
    advice = f" {to_do[0].upper()}{to_do[1:].rstrip('.')}." if to_do else ""
    summary = Summary(
        f"Verdict: {verdict.verdict}.{advice}",
        body=format_fields([*((name, value) for name, value in rest.items() if name != "answer"), ("proven", proven)]),
        mark=StatusMark.GOOD if verdict.verdict == "genuine" else StatusMark.BAD,
    )
    return CommandResult(fields, text, warning, exit_code).with_summary(lambda: summary)


def check_verdict_against_proof(pack: PackIdentifier, told: answers.PackVerdict, proven: ProvenPack | None) -> None:
    """Compare a node's verdict about a pack with its proof. There is no proof that a pack is unknown.

    Raises:
        CareTraceError: the proof is missing, or does not match. It could be about another pack that is genuine.
    """
    verdict = told.verdict
    if proven is None:
        if verdict != "unknown":
            raise _unproven(f"the node says {verdict}, and sent no proof")
        return
    if (proven.gtin, proven.serial) != (pack.gtin.zfill(len(proven.gtin)), pack.serial):
        raise _unproven(f"the node's proof is about another pack: {proven.gtin}, {proven.serial}")
    true_verdict: str = proven.verdict
    if pack.lot not in (None, proven.lot):
        true_verdict = "wrong-lot"
    elif pack.expiry is not None and not is_expiry(pack.expiry, proven.expiry_s):
        true_verdict = "wrong-expiry"
    if verdict not in (true_verdict, *_UNPROVABLE_VERDICTS.get(true_verdict, ())):
        raise _unproven(f"the node says {verdict}, but its proof says {true_verdict}")
    if (told.lot, told.maker) != (proven.lot, proven.maker):
        raise _unproven("the node's proof has another lot or manufacturer than its response")
    if _seconds(told.expiry) != min(proven.expiry_s, _LAST_S):
        raise _unproven("the node's proof has another expiry than its response")


def _seconds(time: object) -> int | None:
    try:
        return int(datetime.fromisoformat(str(time)).timestamp())
    except ValueError:
        return None


def _unproven(message: str) -> CareTraceError:
    return CareTraceError(ReceiptError.code, message, exit_code=Exit.UNVERIFIED, hint="ask the node of another member")


# --- Statements -------------------------------------------------------------------------------------------------------
# The documents that US law requires for a pack (DSCSA, 21 USC 360eee).


_SELLER_STATES = (
    "is authorized as required under the Drug Supply Chain Security Act",
    "received the product from a person that is authorized as required",
    "received transaction information and a transaction statement from the prior owner of the product, as required",
    "did not knowingly ship a suspect or illegitimate product",
    "had systems and processes in place to comply with verification requirements",
    "did not knowingly provide false transaction information",
    "did not knowingly alter the transaction history",
)
"""What the seller of a product has to state, after 21 USC 360eee(27)."""
_GS1_STATEMENT = {
    "affirmTransactionStatement": True,
    "legalNotice": "Seller has complied with each applicable subsection of FDCA Sec. 581(27)(A)-(G).",
}
"""The same in the words of GS1 US, as used in EPCIS documents (``gs1ushc:dscsaTransactionStatement``)."""
_NOT_ON_LEDGER = {
    "regulatedProductName": "--name",
    "strengthDescription": "--strength",
    "dosageFormType": "--form",
    "netContentDescription": "--size",
}
"""What the law requires and the ledger lacks: GS1's names, each with its option."""


@click.command(
    "statement",
    cls=CliCommand,
    example="caretrace product statement --gtin 00614141123452 --serial 0042 --node pharmacy",
)
@single_pack_options
@click.option("--name", "regulatedProductName", metavar="TEXT", help="The product's proprietary or established name.")
@click.option("--strength", "strengthDescription", metavar="TEXT", help="Its strength, such as 50 mg.")
@click.option("--form", "dosageFormType", metavar="TEXT", help="Its dosage form, such as tablet.")
@click.option("--size", "netContentDescription", metavar="TEXT", help="What a pack contains, such as 30 tablets.")
@click.option(
    "--address", "addresses", metavar="MEMBER=TEXT", multiple=True, help="A member's business name and address."
)
@with_read_only_session
def write_dscsa_statement(
    session: Session, pack: PackIdentifier, addresses: tuple[str, ...], **product: str | None
) -> CommandResult:
    """Write the DSCSA transaction information, history and statement of a pack that this member has or had.

    Print them after you have shipped the pack: then they include this sale. Check that the statement is true before
    you sign it.
    """
    pairs = [each.partition("=") for each in addresses]
    if bad := next((member for member, sign, _ in pairs if not sign), None):
        raise usage_error(f"--address {bad!r} must begin with MEMBER=", "--address 'MEMBER=NAME, STREET, CITY'")
    shown = session.node.get(pack.path, answers.PackVerdict, proof=False, exp=pack.expiry)
    asked = operations.OnePack(pack.gtin, pack.serial or "", as_holder=True)
    steps = call_operation(session, operations.TRACE, asked)[0].history
    if shown.verdict == "not-here":  # This member has sold it, which casts no doubt on the pack.
        shown = session.node.get(pack.path, answers.PackVerdict, proof=False, exp=pack.expiry, in_hand="false")
    # Goods that were sent back, or not accepted in time, have not changed hands.
    changed = [step for step in steps if step.action == "shipped" and not step.came_back]
    transfers = [
        {
            "time": step.time,
            "from": step.from_ or None,
            "to": step.to or None,
            "documents": None if step.documents is msgspec.UNSET else step.documents,
            "transaction": step.transaction,
        }
        for step in changed
    ]
    information = {name: product[name] for name in _NOT_ON_LEDGER} | {
        "ndc": gs1.national_drug_code(pack.gtin),
        "gtin": shown.gtin,
        "serial": shown.serial,
        "lot": shown.lot,
        "expiry": shown.expiry,
        "verdict": shown.verdict,
        "maker": next((step.member or None for step in steps if step.action == "commissioned"), None),
        "numberOfContainers": 1,
        "addresses": {member: address.strip() for member, _, address in pairs},
    }
    if changed:
        last = changed[-1]
        information |= {"transactionDate": last.time, "from": last.from_ or None, "to": last.to or None}
    fields = {
        "information": information,
        "history": transfers,
        "statement": list(_SELLER_STATES),
        "dscsaTransactionStatement": _GS1_STATEMENT,
    }
    missing = [option for name, option in _NOT_ON_LEDGER.items() if product[name] is None]
    note = f"the law also requires details that the ledger does not have: {', '.join(missing)}" if missing else ""
    return CommandResult(fields, _statement_text(information, changed), note).with_heading(
        f"Pack {shown.serial} of {shown.gtin} has had {format_count(len(changed), 'change')} of owner."
    )


def _statement_text(information: Json, transfers: list[answers.PackStep]) -> str:
    rows = [[each.time, each.from_, each.to, each.documents] for each in transfers]
    return "\n".join(
        (
            "TRANSACTION INFORMATION",
            format_fields((format_field_name(name), value) for name, value in information.items() if value != {}),
            "\nTRANSACTION HISTORY",
            format_table(["TIME", "FROM", "TO", "DOCUMENTS"], rows, "never changed hands"),
            *filter(None, [describe_unknown_parties(transfers)]),
            f"\nTRANSACTION STATEMENT\n{_GS1_STATEMENT['legalNotice']}",
            "The entity that transfers ownership of this product",
            ";\n".join(f"({letter}) {line}" for letter, line in zip("ABCDEFG", _SELLER_STATES, strict=True)) + ".",
        )
    )
