"""``caretrace product``: verifies, traces and moves medicines and devices.

It also has the commands for the statements that US law requires, and for EPCIS documents. ``packs`` has the options
that name the goods.
"""

import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, get_args

import click
import msgspec

from caretrace.answers import product as answers
from caretrace.answers.epcis import CaptureJob, CaptureResult, CaptureStart
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.goods import submit_act
from caretrace.client.http import Json, as_answer, from_hex, part_of
from caretrace.client.lookup import ask, find_did, find_id, said_long_ago
from caretrace.client.session import Session
from caretrace.client.times import rfc3339
from caretrace.client.writing import await_commit
from caretrace.operations import product as operations
from caretrace.operations.operation import NoQuestion
from caretrace.protocol import gs1
from caretrace.protocol.gs1 import is_expiry
from caretrace.protocol.ids import IdKind
from caretrace.protocol.product import Ending, Finding, Reason
from caretrace.protocol.product_state import ProvenPack, verify_lot_proof, verify_product_proof
from caretrace.protocol.receipt import ReceiptError
from cli.command import Answer, Noun, text_of
from cli.commands.product.packs import (
    GuessedPack,
    One,
    counted_packs,
    goods,
    gtin,
    label,
    lot,
    named_packs,
    one_device,
    one_pack,
    packs,
)
from cli.layout import code_words, facts, field_words, is_brief, is_terminal, short, table
from cli.options import FILE, any_case, reading, writing
from cli.progress import Progress
from cli.summary import Mark, Summary, counted, when
from cli.times import END, EXPIRY
from cli.writing import answer, reworded

# --- Looking at goods -------------------------------------------------------------------------------------------------


_SERIALS_MAX = 3
_STEPS = ("time", "action", "from", "to", "member", "sscc", "documents", "height")


_SECTIONS = {
    "Check": ("verify", "scan", "trace", "lot", "stock", "rights"),
    "Make": ("commission", "uncommission", "correct-lot", "derive"),
    "Ship and receive": ("pack", "unpack", "ship", "shipments", "receive", "cancel", "lost", "statement"),
    "Give out": ("dispense", "implant", "implants", "follow", "issue", "return", "decommission", "undo"),
    "Recall and quarantine": ("recall", "quarantine", "cases", "case", "resolve"),
    "Name products": ("import", "names"),
    "Exchange events": ("capture", "events"),
}


@click.group(
    cls=Noun,
    sections=_SECTIONS,
    elsewhere={"import": "cli.commands.product.catalog:import_products", "names": "cli.commands.product.catalog:names"},
)
def product() -> None:
    """Track packs and devices from their manufacturer to the patient, and check them."""


@product.command(
    "verify", example="caretrace product verify --gtin 00614141123452 --serial 0042 --lot A-17 --node pharmacy"
)
@one_device
@click.option(
    "--out",
    metavar="FILE",
    type=FILE,
    help="Save the proof. caretrace receipt verify FILE checks it without a network.",
)
@click.option("--number-only", is_flag=True, help="Check only the number, for a pack that is not at this member.")
@reading
def verify(session: Session, pack: One, out: Path | None, *, number_only: bool) -> Answer:
    """Check whether a pack is genuine, and say what to do with it.

    The verdict is genuine, not-here, cannot-say, scan-again, unknown, wrong-lot, wrong-expiry, expired, recalled,
    quarantined, dispensed or duplicate-scan. Ask the node of the member that has the pack in hand, or any node with
    --number-only. This command checks the node's proof against the validators' signatures.

    Without a serial number, only the lot is checked. If its packs have serial numbers, the verdict is then at best
    serial-needed, or partly-recalled.

    The exit code is 0 only if the pack is genuine and the proof is recent. It is 2 if the barcode was not read for
    certain or the serial number is missing, and otherwise 6.
    """
    look_up = _look_up_lot if pack.serial is None else _look_up_pack
    answer, proof = look_up(session, pack, in_hand=not number_only)
    if out is not None:
        if proof is None:
            raise CareTraceError("product.no_series", "there is no proof for a pack that does not exist")
        out.write_bytes(proof)
    return answer


@product.command("trace", example="caretrace product trace --gtin 00614141123452 --serial 0042 --node pharmacy")
@one_pack
@reading
def trace(session: Session, pack: One) -> Answer:
    """Show the history of a pack that this member holds or has dispensed."""
    found, fields = ask(session, operations.TRACE, operations.OnePack(pack.gtin, pack.serial or ""))
    steps = [
        [each.time, each.action, each.from_, each.to, each.member, each.sscc, each.documents, each.height]
        for each in found.history
    ]
    brief = table(["TIME", "WHAT HAPPENED"], [[each.time, _step_words(each)] for each in found.history], "")
    return Answer(fields, table([name.upper() for name in _STEPS], steps, "nothing is known")).said(
        f"Pack {found.serial} of {found.gtin} has {counted(len(steps), 'step')}.", body=brief, mark=None
    )


@product.command("stock", example="caretrace product stock --node pharmacy")
@reading
def stock(session: Session) -> Answer:
    """List the packs that this member holds, by lot, and its closed containers."""
    found, fields = ask(session, operations.STOCK, NoQuestion())
    # Nodes of earlier releases only say whether the whole lot is recalled.
    is_counted = all("recalled_packs" in each for each in fields["lots"])
    lots = [
        [each.gtin, each.lot, each.expiry, each.recalled_packs if is_counted else each.recalled, each.packs]
        for each in found.lots
    ]
    boxes = [[each.sscc, each.packs, each.containers] for each in found.containers]
    packs = table(["GTIN", "LOT", "EXPIRY", "RECALLED", "PACKS"], lots, "")
    closed = table(["CONTAINER", "PACKS", "CONTAINERS"], boxes, "")
    text = f"{packs or 'no packs'}\n\n{closed or 'no closed containers'}"
    recalled = sum(each.packs if each.recalled else each.recalled_packs for each in found.lots)
    held = f"{counted(sum(each.packs for each in found.lots), 'pack')} of {counted(len(found.lots), 'lot')}"
    sentence = f"The stock has {held}." if lots or boxes else "The stock is empty."
    sentence += f" Recalled: {recalled:,}." * bool(recalled)
    body = "\n\n".join(filter(None, (packs, closed)))
    return Answer(fields, text).said(sentence, body=body, mark=Mark.BAD if recalled else None)


@product.command("shipments", example="caretrace product shipments --node wholesaler")
@reading
def shipments(session: Session) -> Answer:
    """List shipments to and from this member, the newest first."""
    found, fields = ask(session, operations.SHIPMENTS, NoQuestion())
    rows = [
        [
            *(each.shipment, _status_words(each.status), each.from_, each.to, each.time),
            *(each.until, each.documents, each.price, each.recalled_packs),
        ]
        for each in found.shipments
    ]
    columns = ["SHIPMENT", "STATUS", "FROM", "TO", "TIME", "UNTIL", "DOCUMENTS", "PRICE", "RECALLED"]
    return Answer(fields, table(columns, rows, "no shipments", minor=("PRICE", "TIME", "DOCUMENTS"))).listing(
        rows, f"Found {counted(len(rows), 'shipment')}."
    )


def _status_words(status: str) -> str:
    """The state shows that the sender has the goods again, but not who has ended the shipment."""
    return "refused or cancelled" if status == "refused" and is_brief() else code_words(status)


@product.command("lot", example="caretrace product lot --gtin 00614141123452 --lot A-17 --node maker")
@gtin
@click.option("--lot", metavar="LOT", required=True, help="The lot number.")
@reading
def show_lot(session: Session, gtin: str, lot: str) -> Answer:
    """Show the manufacturer and expiry of a lot, and whether it is recalled.

    After a recall, the member that recalled the lot and the regulators also see how many packs each member has. Each
    member sees which of its own patients are affected. given_unusable lists packs that were given out unchecked, and
    were recalled, expired or in quarantine when the ledger learned of it.
    """
    found, fields = ask(session, operations.LOT, operations.OneLot(gtin, lot))
    return Answer(fields, facts(fields.items())).summarised(lambda: _lot_summary(session, found))


_AT_CONTAINER = {"packed": "into", "unpacked": "from", "dispensed": "from"}


def _step_words(step: answers.PackStep) -> str:
    parts = {
        "by": step.member,
        "from": step.from_,
        "to": step.to,
        f"{_AT_CONTAINER.get(step.action, 'with')} container": step.sscc,
        "under": ", ".join(step.documents or ()),
    }
    words = " ".join([step.action, *(f"{word} {value}" for word, value in parts.items() if value)])
    return f"{words}; it came back" if step.came_back else words


def _lot_here(session: Session, here: answers.LotHere) -> str:
    about = {
        "recalled of these": here.recalled_packs,
        "their serials": here.recalled,
        "given to": list(map(session.wallet.shown, here.patients)),
        "possibly recalled in": list(map(session.wallet.shown, here.possibly)),
        "issued to": here.wards,
    }
    return facts([("packs here", here.held), *((name, value or None) for name, value in about.items())])


def _lot_summary(session: Session, lot: answers.LotStatus) -> Summary:
    """Say whether a lot is recalled. Only some packs of it may be, and ``here`` lists this member's."""
    name = f"Lot {lot.lot} of {lot.gtin}"
    recall = (
        f"{name} was recalled by {lot.recaller} on {when(lot.recalled_at)}, class {lot.level}."
        if lot.recalled_at
        else ""
    )
    parts = [
        _lot_here(session, lot.here) if lot.here else "",
        table(
            ["MEMBER", "HOLDS", "DISPENSED"],
            ([each.member, each.held, each.dispensed] for each in lot.holders or ()),
            "",
        ),
        table(
            ["GIVEN UNUSABLE", "REASON", "GIVEN", "REPORTED"],
            ([each.serial, each.reason, each.given, each.reported] for each in lot.given_unusable or ()),
            "",
        ),
    ]
    sentence = recall or f"{name} is {'recalled' if lot.recalled else 'not recalled as a whole'}."
    details = [f"made by {lot.maker}", f"expiry {lot.expiry[:10]}"]
    return Summary(sentence, details, "\n\n".join(filter(None, parts)), Mark.BAD if recall or lot.recalled else None)


@product.command("case", example="caretrace product case q-mfrgg --node maker")
@click.argument("quarantine_id", metavar="QUARANTINE")
@reading
def show_case(session: Session, quarantine_id: str) -> Answer:
    """Show why packs are in quarantine, by when their manufacturer has to decide, and what it decided."""
    question = operations.OneQuarantine(find_id(session, IdKind.QUARANTINE, quarantine_id))
    found, fields = ask(session, operations.QUARANTINE, question)
    sentence = f"The quarantine of {counted(found.units, 'unit')} of lot {found.lot} is {found.status}."
    about = {
        "reason": found.reason,
        "gtin": found.gtin,
        "serials": found.serials or None,
        "maker": found.maker,
        "at": found.member,
    }
    end = f"resolved by {found.resolver} on {when(found.resolved)}" if found.resolved else f"due {when(found.due)}"
    return Answer(fields, facts(fields.items())).said(
        sentence, short(found.quarantine), end, body=facts(about.items()), mark=None
    )


@product.command("cases", example="caretrace product cases --overdue --node maker")
@click.option("--overdue", is_flag=True, help="Only packs whose manufacturer is late.")
@reading
def show_cases(session: Session, overdue: bool) -> Answer:
    """List packs in quarantine whose manufacturer has not decided yet, the most urgent first."""
    found, fields = ask(session, operations.QUARANTINES, operations.QuarantinesQuestion(overdue))
    rows = [
        [
            *(each.quarantine, each.status, each.due, each.reason, each.gtin),
            *(each.lot, each.units, each.maker, _first_serials(each)),
        ]
        for each in found.quarantines
    ]
    columns = ["QUARANTINE", "STATUS", "DUE", "REASON", "GTIN", "LOT", "UNITS", "MAKER", "SERIALS"]
    text, lowest = table(columns, rows, "no packs wait for a decision", minor=("MAKER", "GTIN", "SERIALS")), found.from_
    gap = f"\n\nthis node does not know quarantines from before block {lowest}: ask the node of another member"
    sentence = f"{counted(len(rows), 'quarantine waits', 'quarantines wait')} for a decision."
    return Answer(fields, text).listing(rows, sentence).followed_by(gap * (lowest > 1))


def _first_serials(case: answers.QuarantinedPacks) -> str:
    serials = case.serials or []
    return ", ".join(serials[:_SERIALS_MAX]) + (", .." if len(serials) > _SERIALS_MAX else "")


@product.command("rights", example="caretrace product rights --node maker")
@reading
def rights(session: Session) -> Answer:
    """Show which member makes products under which company prefix, and which members are regulators."""
    found, fields = ask(session, operations.RIGHTS, NoQuestion())
    rows = [[each.prefix, each.member] for each in found.prefixes]
    overseers = ", ".join(found.regulators) or "nobody"
    prefixes, regulators = table(["PREFIX", "MEMBER"], rows, ""), f"regulators: {overseers}"
    return Answer(fields, f"{prefixes or 'no prefixes'}\n\n{regulators}").said(
        f"The members have assigned {counted(len(rows), 'company prefix', 'company prefixes')}.",
        regulators,
        body=prefixes,
        mark=None,
    )


# --- Verdicts ---------------------------------------------------------------------------------------------------------
# The command checks the node's proof, because a dishonest node could call a counterfeit genuine.


_LAST_S = int(datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC).timestamp())
"""Later expiries are shown as this day."""
_TO_DO = {
    "unknown": "put it aside and tell the manufacturer: the ledger knows no such pack",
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
_DOUBTS = ("not-here", "cannot-say", "scan-again", "expired", "dispensed")
"""Verdicts that a node may give although its proof says genuine: a proof shows neither the holder nor the present."""
_TAKEN_OUT = "do not use it: it was taken out of use for good"
# The same in GS1's words, or shown on a line of its own.
_NOT_SHOWN = {"current", "data", "height", "proven", "reason", "responderGLN", "time", "verificationTimestamp"}


def _look_up_pack(session: Session, pack: One, *, in_hand: bool = True) -> tuple[Answer, bytes | None]:
    """Ask a node about a pack, check its answer, and return the answer with its proof.

    The exit code is 0 only if the pack may be used and the proof is recent.

    Raises:
        CareTraceError: the proof is missing, or does not match the answer.
        ReceiptError: the proof is invalid.
    """
    guessed = "true" if isinstance(pack, GuessedPack) else None
    fields = session.node.get(pack.path, Json, exp=pack.expiry, guessed=guessed, in_hand=None if in_hand else "false")
    told = as_answer(fields, answers.PackVerdict)
    proof = from_hex(told.proof) if told.proof else None
    fields.pop("proof", None)
    proven = None if proof is None else verify_product_proof(proof, session.genesis, session.epochs)
    require_proven(pack, told, proven)
    fields["proven"] = proven is not None
    if proven is None:
        word = "no: no node can prove that a pack does not exist. Ask the node of another member too"
        return _verdict_answer(told, fields, word, "", Exit.UNVERIFIED), None
    doubt, moment = said_long_ago(proven.time_ms, session.genesis), rfc3339(proven.time_ms)
    fields |= {"height": proven.height, "time": moment, "current": not doubt}
    is_sound = proven.verdict == told.verdict == "genuine" and not doubt
    word = f"yes: the ledger said so at {moment}, after block {proven.height}"
    if told.verdict != proven.verdict == "genuine":
        word = f"only the number: the ledger had it at {moment}, after block {proven.height}"
    failure = Exit.USAGE if told.verdict == "scan-again" else Exit.UNVERIFIED
    return _verdict_answer(told, fields, word, doubt, Exit.OK if is_sound else failure), proof


def _look_up_lot(session: Session, pack: One, *, in_hand: bool) -> tuple[Answer, bytes | None]:
    """Do the same for a pack of which only the lot is known. The proof shows manufacturer, expiry and recall."""
    asked = {"guessed": isinstance(pack, GuessedPack), "in_hand": in_hand, "exp": pack.expiry}
    fields = session.node.get(operations.LOT_VERDICT.path(), Json, gtin=pack.gtin, lot=pack.lot, **asked)
    told = as_answer(fields, answers.LotVerdict)
    proof = from_hex(told.proof)
    del fields["proof"]
    lot, header = verify_lot_proof(proof, gs1.gtin(pack.gtin), gs1.lot(pack.lot or ""), session.genesis, session.epochs)
    is_usable = (
        lot is not None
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
        raise _unproven("the node's proof has another manufacturer or expiry than its answer")
    doubt, time = said_long_ago(header.time_ms, session.genesis), rfc3339(header.time_ms)
    fields |= {"proven": True, "height": header.height, "time": time, "current": not doubt}
    word = f"only the lot, as it was at {time}, after block {header.height}. No single pack was checked"
    failure = Exit.USAGE if told.verdict in ("scan-again", "serial-needed") else Exit.UNVERIFIED
    exit_code = Exit.OK if told.verdict == "genuine" and not doubt else failure
    return _verdict_answer(told, fields, word, doubt, exit_code), proof


def _verdict_answer(
    told: answers.PackVerdict | answers.LotVerdict, fields: Json, proven: str, doubt: str, exit_code: Exit
) -> Answer:
    to_do = _TO_DO.get(told.answer or "") or _TO_DO.get(told.verdict)
    if isinstance(told, answers.PackVerdict) and told.reason == "decommissioned":
        to_do = _TAKEN_OUT
    rest = {name: value for name, value in fields.items() if name not in _NOT_SHOWN | {"verdict"}}
    text = facts([("verdict", told.verdict), ("what to do", to_do), *rest.items(), ("proven", proven)])
    advice = f" {to_do[0].upper()}{to_do[1:].rstrip('.')}." if to_do else ""
    summary = Summary(
        f"Verdict: {told.verdict}.{advice}",
        body=facts([*((name, value) for name, value in rest.items() if name != "answer"), ("proven", proven)]),
        mark=Mark.GOOD if told.verdict == "genuine" else Mark.BAD,
    )
    return Answer(fields, text, doubt, exit_code).summarised(lambda: summary)


def require_proven(pack: One, told: answers.PackVerdict, proven: ProvenPack | None) -> None:
    """Compare a node's answer about a pack with its proof. There is no proof that a pack is unknown.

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
    if verdict != true_verdict and not (true_verdict == "genuine" and verdict in _DOUBTS):
        raise _unproven(f"the node says {verdict}, but its proof says {true_verdict}")
    if (told.lot, told.maker) != (proven.lot, proven.maker):
        raise _unproven("the node's proof has another lot or manufacturer than its answer")
    if _seconds(told.expiry) != min(proven.expiry_s, _LAST_S):
        raise _unproven("the node's proof has another expiry than its answer")


def _seconds(time: object) -> int | None:
    try:
        return int(datetime.fromisoformat(str(time)).timestamp())
    except ValueError:
        return None


def _unproven(message: str) -> CareTraceError:
    return CareTraceError(ReceiptError.code, message, exit_code=Exit.UNVERIFIED, hint="ask the node of another member")


# --- Acts -------------------------------------------------------------------------------------------------------------


_sscc = click.option("--sscc", type=label, metavar="SSCC", required=True, help="The container's label: 18 digits.")


@product.command(
    "commission",
    example="caretrace product commission --gtin 00614141123452 --lot A-17 --expiry 2028-06-30 --serials packs.txt",
)
@gtin
@click.option("--lot", metavar="LOT", required=True, help="The lot number.")
@click.option("--expiry", "expiry_s", type=EXPIRY, required=True, help="The expiry date.")
@counted_packs
@writing
def commission(
    session: Session, gtin: str, lot: str, expiry_s: int, numbers: list[str], quantity: int | None
) -> Answer:
    """Register up to 40,000 new packs, in the order in which they will be packed.

    For goods without serial numbers, give --quantity. Only the member with the product's company prefix may do this:
    see members propose prefix.
    """
    wish = named_packs(gtin, lot, numbers, quantity) | {"expiry_s": expiry_s}
    return _act(session, "commission", wish, packs=quantity or len(numbers))


@product.command(
    "pack",
    example="caretrace product pack --sscc 106141412345678908 --gtin 00614141123452 --serials case-1.txt --node maker\n"
    "caretrace product pack --sscc 106141412345678915 --container 106141412345678908 --node maker",
)
@_sscc
@goods
@writing
def pack(session: Session, sscc: str, goods: dict[str, Any]) -> Answer:
    """Pack packs and containers into a container. From then on it moves as one.

    If this member has a closed container with this label, they are added to it.
    """
    return _act(session, "pack", goods | {"sscc": sscc})


@product.command(
    "unpack",
    example="caretrace product unpack --sscc 106141412345678908 --node pharmacy\n"
    "caretrace product unpack --sscc 106141412345678908 --gtin 00614141123452 --serial 0042 --node pharmacy",
)
@_sscc
@goods
@writing
def unpack(session: Session, sscc: str, goods: dict[str, Any]) -> Answer:
    """Open a container, or take only some packs or containers out of it.

    If you name packs or containers, the rest stays in the closed container under the same label.
    """
    return _act(session, "unpack", _if_any(goods) | {"sscc": sscc})


@product.command(
    "ship",
    example="caretrace product ship --to wholesaler --container 106141412345678915 --document PO-4711 --node maker",
)
@click.option("--to", metavar="MEMBER", type=any_case, required=True, help="The receiver. Its node has to be running.")
@click.option(
    "--until", "until_s", type=END, default="14d", show_default=True, help="How long the receiver can accept it."
)
@click.option("--document", "documents", metavar="NUMBER", multiple=True, help="An order or despatch number.")
@click.option("--price", metavar="TEXT", default="", help="The price. Only the receiver's node learns it.")
@goods
@writing
def ship(
    session: Session, to: str, until_s: int, documents: tuple[str, ...], price: str, goods: dict[str, Any]
) -> Answer:
    """Ship packs and containers to another member.

    Goods that it does not accept in time are yours again. Other members see that goods move, but not from whom to whom.
    Recalled, expired and quarantined packs can only go to their manufacturer or to a regulator.
    """
    wish = goods | {"to": to, "until_s": until_s, "documents": list(documents), "price": price}
    return _act(session, "ship", wish, "shipment")


@product.command("receive", example="caretrace product receive h-mfrgg --node wholesaler")
@click.argument("shipment", metavar="SHIPMENT")
@click.option("--refuse", is_flag=True, help="Send the shipment back.")
@goods
@writing
def receive(session: Session, shipment: str, refuse: bool, goods: dict[str, Any]) -> Answer:
    """Accept a shipment to this member. product shipments lists them.

    If only a part of it has arrived, name these packs and containers. The rest stays on its way, and --refuse sends it
    back.
    """
    found, part = find_id(session, IdKind.HOLDING, shipment), _if_any(goods)
    if refuse and part:
        raise usage_error("--refuse sends back everything that is still on its way", "--refuse without packs")
    return _act(session, "receive", part | {"shipment": found, "accept": not refuse}, "shipment")


@product.command("cancel", example="caretrace product cancel h-mfrgg --container 106141412345678915 --node maker")
@click.argument("shipment", metavar="SHIPMENT")
@goods
@writing
def cancel(session: Session, shipment: str, goods: dict[str, Any]) -> Answer:
    """Cancel a shipment of this member that never left, or only the packs and containers that did not.

    This works until the receiver has accepted the goods.
    """
    return _act(
        session, "cancel", _if_any(goods) | {"shipment": find_id(session, IdKind.HOLDING, shipment)}, "shipment"
    )


@product.command("lost", example="caretrace product lost h-mfrgg --node wholesaler")
@click.argument("shipment", metavar="SHIPMENT")
@writing
def lost(session: Session, shipment: str) -> Answer:
    """Report a shipment as lost or stolen, as its sender or its receiver.

    All its packs that are still on their way go into quarantine. For single packs, use product quarantine --reason
    missing.
    """
    return _act(session, "lost", {"shipment": find_id(session, IdKind.HOLDING, shipment)}, "shipment")


def _if_any(goods: dict[str, Any]) -> dict[str, Any]:
    """Return goods for the node if there are any: older nodes do not know the fields."""
    return goods if any(goods.values()) else {}


@product.command(
    "dispense",
    example="caretrace product dispense --gtin 00614141123452 --serial 0042 --lot A-17 --patient pia --node pharmacy",
)
@one_device
@click.option(
    "--patient", "who", metavar="PATIENT", required=True, help="The patient's name or DID. It stays on this node."
)
@writing
def dispense(session: Session, pack: One, who: str) -> Answer:
    """Dispense a pack to a patient.

    It is refused if the pack is recalled, expired, in quarantine, or was dispensed before. For goods without serial
    numbers, name the lot.
    """
    return _act(session, "dispense", pack._asdict() | {"patient": find_did(session, who)})


@product.command(
    "issue", example="caretrace product issue --ward 'Ward 3' --gtin 00614141123452 --serials packs.txt --node pharmacy"
)
@click.option("--ward", metavar="NAME", required=True, help="The ward's name. It stays on this node.")
@gtin
@lot
@counted_packs
@writing
def issue(session: Session, ward: str, gtin: str, lot: str | None, numbers: list[str], quantity: int | None) -> Answer:
    """Dispense up to 500 packs to a ward of this hospital.

    If one of them may not be dispensed, none is.
    """
    wish = named_packs(gtin, lot, numbers, quantity) | {"ward": ward}
    return _act(session, "issue", wish, packs=quantity or len(numbers))


@product.command("return", example="caretrace product return --gtin 00614141123452 --serial 0042 --node pharmacy")
@one_device
@click.option("--patient", "who", metavar="PATIENT", help="Without a serial number: the patient who had it.")
@writing
def take_back(session: Session, pack: One, who: str | None) -> Answer:
    """Take back a pack that was dispensed here. It stays in quarantine until its manufacturer clears it.

    If it has no serial number, or was implanted with --serial-unknown, name its lot and the patient.
    """
    if (pack.serial is None) == (who is None):
        raise usage_error("name the pack", "--gtin GTIN with either --serial SERIAL, or --lot LOT --patient PATIENT")
    return _act(session, "take-back", pack._asdict() | {"patient": who and find_did(session, who)})


@product.command(
    "undo",
    example="caretrace product undo --gtin 00614141123452 --serial 0042 --node pharmacy\n"
    "caretrace product undo --gtin 00614141123452 --lot S-9 --quantity 2 --patient pia --node pharmacy",
)
@gtin
@lot
@counted_packs
@click.option("--patient", "who", metavar="PATIENT", help="Without serial numbers: the patient who got them.")
@click.option("--ward", metavar="NAME", help="Without serial numbers: the ward that got them.")
@writing
def undo(
    session: Session,
    gtin: str,
    lot: str | None,
    numbers: list[str],
    quantity: int | None,
    who: str | None,
    ward: str | None,
) -> Answer:
    """Return packs to stock that were dispensed or decommissioned by mistake in the last 10 days.

    Use it only if the packs never left your premises: they can be dispensed again at once. Destroyed packs cannot be
    returned. --quantity means the last packs that --patient or --ward got, or else the last decommissioned ones.
    """
    if (who and ward) or (numbers and (who or ward)):
        raise usage_error("name the packs in one way", "serial numbers, or --quantity with either --patient or --ward")
    wish = named_packs(gtin, lot, numbers, quantity) | {"patient": who and find_did(session, who), "ward": ward}
    return _act(session, "undo", wish)


@product.command(
    "uncommission", example="caretrace product uncommission --gtin 00614141123452 --serial 0042 --node maker"
)
@one_device
@writing
def uncommission(session: Session, pack: One) -> Answer:
    """Undo a mistaken commission. Name one of its packs, and all of them are removed.

    It is refused if any of them was shipped or used, or is in a closed container. The serial numbers can then be
    commissioned again. For goods without serial numbers, name the lot: that means its newest commission.
    """
    return _act(session, "uncommission", pack._asdict())


@product.command(
    "correct-lot",
    example="caretrace product correct-lot --gtin 00614141123452 --serial 0042 --new-lot A-71 --node maker",
)
@one_device
@click.option("--new-lot", metavar="LOT", required=True, help="The lot number that is printed on the packs.")
@click.option("--new-expiry", "new_expiry_s", type=EXPIRY, help="The expiry date of that lot, if it differs.")
@writing
def correct_lot(session: Session, pack: One, new_lot: str, new_expiry_s: int | None) -> Answer:
    """Correct the lot number of a commission, as its manufacturer. Name one of its packs, and all are corrected.

    This works wherever the packs are. Recalled packs stay recalled. For goods without serial numbers, name the lot:
    that means its newest commission.
    """
    return _act(session, "correct-lot", pack._asdict() | {"new_lot": new_lot, "new_expiry_s": new_expiry_s})


@product.command(
    "derive",
    example="caretrace product derive --gtin 00614141123452 --lot B-18 --from 00614141123452 A-17 --node maker",
)
@gtin
@click.option("--lot", metavar="LOT", required=True, help="The lot that this member has made.")
@click.option(
    "--from",
    "sources",
    metavar="GTIN LOT",
    nargs=2,
    multiple=True,
    required=True,
    help="A lot that it was made from.",
)
@writing
def derive(session: Session, gtin: str, lot: str, sources: tuple[tuple[str, str], ...]) -> Answer:
    """State which lots a lot was made from, so that their recalls reach it.

    All members can read this, and it cannot be undone.
    """
    named = [{"gtin": product, "lot": number} for product, number in sources]
    return _act(session, "derive", {"gtin": gtin, "lot": lot, "sources": named})


@product.command("scan", example="caretrace product scan --gtin 00614141123452 --serial 0042 --node pharmacy")
@one_pack
@writing
def scan(session: Session, pack: One) -> Answer:
    """Report on the ledger that this member has a pack in hand, and check the pack.

    If another member reports the same pack, one of the two is a copy, and the pack goes into quarantine. If this member
    does not hold the pack, the ledger shows its name. The answer and the exit codes are those of product verify, which
    reports nothing.
    """
    scanned = _act(session, "scan", pack._asdict())
    if not session.waits:
        return scanned
    seen, _ = _look_up_pack(session, pack)
    both = replace(seen, fields=seen.fields | scanned.fields)
    return both.followed_by(f"\n\n{text_of(scanned)}" if is_terminal() else f"\n{scanned.text}")


@product.command(
    "decommission",
    example="caretrace product decommission --gtin 00614141123452 --serial 0042 --how destroyed --node pharmacy",
)
@gtin
@lot
@counted_packs
@click.option(
    "--how",
    "ending",
    type=click.Choice(get_args(Ending)),
    default="decommissioned",
    show_default=True,
    help="What happens to them.",
)
@writing
def decommission(
    session: Session, gtin: str, lot: str | None, numbers: list[str], quantity: int | None, ending: str
) -> Answer:
    """Take packs out of use permanently."""
    return _act(session, "decommission", named_packs(gtin, lot, numbers, quantity) | {"ending": ending})


@product.command(
    "quarantine",
    example="caretrace product quarantine --gtin 00614141123452 --serial 0042 --reason suspect --node pharmacy",
)
@gtin
@lot
@counted_packs
@click.option(
    "--reason",
    type=click.Choice(get_args(Reason)[:3]),
    default="suspect",
    show_default=True,
    help="What is wrong with them.",
)
@writing
def quarantine(
    session: Session, gtin: str, lot: str | None, numbers: list[str], quantity: int | None, reason: str
) -> Answer:
    """Put packs into quarantine.

    Their manufacturer or a regulator has 24 hours to decide about them with product resolve.
    """
    return _act(session, "quarantine", named_packs(gtin, lot, numbers, quantity) | {"reason": reason})


@product.command("resolve", example="caretrace product resolve q-mfrgg --finding cleared --node maker")
@click.argument("quarantine_id", metavar="QUARANTINE")
@click.option("--finding", type=click.Choice(get_args(Finding)), required=True, help="The decision.")
@writing
def resolve(session: Session, quarantine_id: str, finding: str) -> Answer:
    """Decide about packs in quarantine, as their manufacturer or a regulator."""
    return _act(
        session, "resolve", {"quarantine": find_id(session, IdKind.QUARANTINE, quarantine_id), "finding": finding}
    )


@product.command("recall", example="caretrace product recall --gtin 00614141123452 --lot A-17 --class 1 --node maker")
@gtin
@click.option("--lot", metavar="LOT", required=True, help="The lot number.")
@packs
@click.option(
    "--class", "level", type=click.IntRange(1, 3), default=2, show_default=True, help="1 is the most serious."
)
@writing
def recall(session: Session, gtin: str, lot: str, numbers: list[str], level: int) -> Answer:
    """Recall a lot, or only the packs that you name, as its manufacturer or a regulator.

    From then on nobody can dispense them. Members that have some report it: see product lot.
    """
    return _act(session, "recall", {"gtin": gtin, "lot": lot, "serials": numbers, "level": level})


@product.command(
    "implant",
    example="caretrace product implant --udi '(01)00614141123452(10)A-17(21)0042' --patient pia --node hospital",
)
@one_device
@click.option(
    "--patient", "who", metavar="PATIENT", required=True, help="The patient's name or DID. It stays on this node."
)
@click.option("--serial-unknown", is_flag=True, help="The device has a serial number, but nobody knows it.")
@writing
def implant(session: Session, pack: One, who: str, serial_unknown: bool) -> Answer:
    """Record which patient has a device, so that a recall finds the patient.

    The patient has to permit it first: consent grant --to MEMBER --action share --purpose PATSFTY.
    If the devices of a lot have no serial numbers, the lot is enough. With --serial-unknown, this node notes only the
    lot, and each recall in it lists the patient. When the device is taken out, use product return.
    """
    if serial_unknown and pack.serial is not None:
        raise usage_error("the device's serial number is known", "the same command without --serial-unknown")
    wish = pack._asdict() | {"patient": find_did(session, who), "serial_unknown": serial_unknown or None}
    return _act(session, "implant", wish)


@product.command("implants", example="caretrace product implants --recalled --node hospital")
@click.option("--patient", "who", metavar="PATIENT", help="Only this patient's implants: name or DID.")
@click.option("--recalled", is_flag=True, help="Only recalled implants.")
@reading
def implants(session: Session, who: str | None, recalled: bool) -> Answer:
    """List the implants that this member follows, and which of them are recalled.

    A device is possibly recalled if some of its lot are, and its serial number is unknown or not confirmed.
    Patients who have withdrawn their consent are left out.
    """
    patient = None if who is None else find_did(session, who)
    question = operations.ImplantsQuestion(patient=patient, recalled=recalled)
    return _implants_answer(session, *ask(session, operations.IMPLANTS, question))


@product.command("follow", example="caretrace product follow --patient pia --from hospital --node clinic")
@click.option(
    "--patient",
    "who",
    metavar="PATIENT",
    required=True,
    help="The patient's name, or the DID that the other hospital uses.",
)
@click.option(
    "--from",
    "hospital",
    metavar="MEMBER",
    type=any_case,
    required=True,
    help="The hospital that implanted the devices.",
)
@reading
def follow(session: Session, who: str, hospital: str) -> Answer:
    """Follow the implants of a patient who comes from another hospital, so that recalls are seen here too.

    The patient has to permit it first: consent grant --to MEMBER --action share --purpose PATSFTY.
    """
    source = operations.ImplantSource(find_did(session, who), hospital)
    return _implants_answer(session, *ask(session, operations.FOLLOW_IMPLANTS, source))


def _implants_answer(session: Session, found: answers.ImplantList, fields: Json) -> Answer:
    rows = [
        [
            session.wallet.shown(each.patient) if each.patient else None,
            each.gtin,
            each.lot,
            f"{each.serial} (not confirmed)" if each.serial and not each.scanned else each.serial,
            each.hospital,
            each.implanted,
            "possibly" if each.possibly else each.recalled,
        ]
        for each in found.implants
    ]
    text = table(["PATIENT", "GTIN", "LOT", "SERIAL", "HOSPITAL", "IMPLANTED", "RECALLED"], rows, "no implants")
    recalled = sum(bool(each.recalled or each.possibly) for each in found.implants)
    sentence = f"Found {counted(len(rows), 'implant')}." + f" Recalled or possibly recalled: {recalled}." * bool(
        recalled
    )
    shown = Answer(fields, text, _NO_NOTES if found.complete is False else "")
    return shown.listing(rows, sentence, Mark.BAD if recalled else None)


_NO_NOTES = (
    "the other hospital did not say which serial numbers were scanned, or which devices it knows only by lot. "
    "Releases up to 0.5.0 cannot. If it runs a newer one, try again"
)


def _act(session: Session, name: str, wish: Mapping[str, Any], holding: str = "holding", **told: object) -> Answer:
    """Ask the node to act for its member, wait until the ledger has decided, and return the result.

    ``holding`` is the answer's name for the container or shipment. The answer also has the quarantine that was opened,
    if any, and the fields in ``told``.

    Raises:
        CareTraceError: the node or the ledger refused it, or it was not committed in time.
        ReceiptError: the node's proof is invalid.
    """
    started = time.monotonic()
    given = {key: value for key, value in wish.items() if value is not None}
    calls = submit_act(session, name, given)
    if not calls:
        return Answer({"noted": True}, "noted at this member only; the ledger and its count of packs are unchanged")
    *others, last = calls
    if session.waits:
        for call in others:
            await_commit(session, call.transaction, started)
    made = {
        holding: last.holding,
        "quarantine": last.quarantine,
        "others": [call.transaction for call in others],
        **told,
    }
    done = answer(session, last.transaction, started, lambda _: {name: value for name, value in made.items() if value})
    return reworded(done, lambda: _act_sentence(session, name, given)) if name in _ACT_SENTENCES else done


_ACT_SENTENCES = {
    "commission": "Registered {goods}.",
    "decommission": "Took {goods} out of use: {ending}.",
    "dispense": "Dispensed {goods} to {patient}.",
    "implant": "{patient} now has {goods} as an implant.",
    "issue": "Issued {goods} to {ward}.",
    "lost": "The shipment is reported lost, and its packs are in quarantine.",
    "pack": "Packed the goods into container {sscc}.",
    "quarantine": "Put {goods} into quarantine: {reason}.",
    "recall": "Recalled {goods}, class {level}.",
    "resolve": "The quarantine has its finding: {finding}.",
    "ship": "Shipped the goods to {to}.",
    "undo": "Put {goods} back into stock.",
}
"""The ledger's calls hide packs and partners, so these sentences come from the request."""


def _act_sentence(session: Session, name: str, wish: Json) -> str:
    return _ACT_SENTENCES[name].format_map(session.wallet.named(wish) | {"goods": _goods(name, **wish)})


def _goods(
    act: str,
    gtin: str = "",
    lot: str = "",
    serial: str = "",
    serials: Sequence[str] = (),
    quantity: int = 1,
    **_: object,
) -> str:
    kind, numbers = f"{gtin} (lot {lot})" if lot else gtin, [serial] if serial else serials
    if len(numbers) == 1:
        return f"pack {numbers[0]} of {kind}"
    if act == "recall" and not numbers:
        return f"lot {lot} of {gtin}"
    return f"{counted(len(numbers) or quantity, 'pack')} of {kind}"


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


@product.command("statement", example="caretrace product statement --gtin 00614141123452 --serial 0042 --node pharmacy")
@one_pack
@click.option("--name", "regulatedProductName", metavar="TEXT", help="The product's proprietary or established name.")
@click.option("--strength", "strengthDescription", metavar="TEXT", help="Its strength, such as 50 mg.")
@click.option("--form", "dosageFormType", metavar="TEXT", help="Its dosage form, such as tablet.")
@click.option("--size", "netContentDescription", metavar="TEXT", help="What a pack contains, such as 30 tablets.")
@click.option(
    "--address", "addresses", metavar="MEMBER=TEXT", multiple=True, help="A member's business name and address."
)
@reading
def statement(session: Session, pack: One, addresses: tuple[str, ...], **product: str | None) -> Answer:
    """Write the transaction information, history and statement of a pack that this member has.

    Print them after you have shipped the pack and before the receiver accepts it: then they include this sale. Check
    that the statement is true before you sign it.
    """
    pairs = [each.partition("=") for each in addresses]
    if bad := next((member for member, sign, _ in pairs if not sign), None):
        raise usage_error(f"{bad!r} names no address", "--address 'MEMBER=NAME, STREET, CITY'")
    shown = session.node.get(pack.path, answers.PackVerdict, proof=False, exp=pack.expiry)
    steps = ask(session, operations.TRACE, operations.OnePack(pack.gtin, pack.serial or ""))[0].history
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
    return Answer(fields, _statement_text(information, changed), note).headed(
        f"Pack {shown.serial} of {shown.gtin} has had {counted(len(changed), 'change')} of owner."
    )


def _statement_text(information: Json, transfers: list[answers.PackStep]) -> str:
    rows = [[each.time, each.from_, each.to, each.documents] for each in transfers]
    return "\n".join(
        (
            "TRANSACTION INFORMATION",
            facts((field_words(name), value) for name, value in information.items() if value != {}),
            "\nTRANSACTION HISTORY",
            table(["TIME", "FROM", "TO", "DOCUMENTS"], rows, "never changed hands"),
            f"\nTRANSACTION STATEMENT\n{_GS1_STATEMENT['legalNotice']}",
            "The entity that transfers ownership of this product",
            ";\n".join(f"({letter}) {line}" for letter, line in zip("ABCDEFG", _SELLER_STATES, strict=True)) + ".",
        )
    )


# --- EPCIS ------------------------------------------------------------------------------------------------------------


_ASK_EVERY_S = 0.1


def _event_fields(event: CaptureResult) -> Json:
    more = {"eventID": event.event_id, "transactions": event.transactions, "code": event.code, "detail": event.detail}
    return {"status": event.status} | {name: value for name, value in more.items() if value}


@product.command("capture", example="caretrace product capture shipments.json --node maker")
@click.argument("file", metavar="FILE", type=FILE)
@writing
def capture(session: Session, file: Path) -> Answer:
    """Load an EPCIS document, in JSON or XML, and carry out this member's events on the ledger.

    An event that contradicts the ledger is refused with the reason, and the others are captured. You can load a file
    again: it changes nothing. The exit code is 4 if any event was refused.
    """
    with file.open("rb") as content:
        size_bytes = file.stat().st_size
        started = session.node.upload(operations.CAPTURE.path(), content, size_bytes, CaptureStart).capture_id
    if not session.waits:
        return Answer({"capture": started}, started)
    job = _finished(session, started)
    counts = {
        status: sum(event.status == status for event in job.events) for status in ("captured", "known", "refused")
    }
    events = [_event_fields(event) for event in job.events]
    refused = [
        [str(place), event.code, event.detail] for place, event in enumerate(job.events) if event.status == "refused"
    ]
    head, text = ", ".join(f"{count} {status}" for status, count in counts.items()), ""
    if not job.events:
        text += "\n\nThe file has no events. The node does not keep master data."
    if refused:
        text += "\n\n" + table(["EVENT", "CODE", "WHY"], refused, "")
    notes = Counter(event.detail for event in job.events if event.detail and event.status != "refused")
    if notes:
        text += "\n\n" + table(["EVENTS", "NOTE"], [[str(count), note] for note, count in notes.items()], "")
    exit_code = Exit.REFUSED if refused else Exit.OK
    done = Answer({"capture": started} | counts | {"events": events}, head, exit_code=exit_code)
    return done.said(f"Read {counted(len(events), 'event')}: {head}.").followed_by(text)


def _finished(session: Session, capture_id: str) -> CaptureJob:
    deadline, done = time.monotonic() + session.timeout_s, 0
    with Progress("captured", "events") as progress:
        while True:
            job = session.node.get(operations.CAPTURE_JOB.path(job=capture_id), CaptureJob)
            if not job.running:
                return job
            progress.tell(job.done, job.total)
            if job.done > done:
                # A file has many commits, and each may take that long.
                deadline, done = time.monotonic() + session.timeout_s, job.done
            if time.monotonic() > deadline:
                detail = f"{job.done} of {job.total} events are captured; the node goes on: capture {capture_id}"
                raise CareTraceError("tx.not_committed", detail, exit_code=Exit.NOT_COMMITTED)
            time.sleep(_ASK_EVERY_S)


@product.command("events", example="caretrace product events --where EQ_bizStep=shipping --where perPage=100")
@click.option("--where", "conditions", metavar="NAME=VALUE", multiple=True, help="An EPCIS query parameter.")
@reading
def events(session: Session, conditions: tuple[str, ...]) -> Answer:
    """List captured events, the newest first. --json writes an EPCIS document.

    docs/spec/gs1.md lists the parameters. For the next page, repeat them and add the token at the end of this page.
    """
    pairs = [condition.partition("=") for condition in conditions]
    if bad := next((name for name, sign, _ in pairs if not sign), None):
        raise usage_error(f"{bad!r} is not a condition", "--where NAME=VALUE, such as --where EQ_bizStep=shipping")
    values: dict[str, list[str]] = {}
    for name, _, value in pairs:
        # If a user adds the token of each page to the previous command, only the newest token counts.
        values[name] = [value] if name == "nextPageToken" else [*values.get(name, ()), value]
    fields = session.node.get(operations.EPCIS_EVENTS.path(), Json, **values)
    results = part_of(part_of(fields, "epcisBody", Json), "queryResults", Json)
    body = part_of(results, "resultsBody", Json)
    found = part_of(body, "eventList", list[Json])
    rows = [[event.get(name) for name in ("eventTime", "type", "action", "bizStep", "eventID")] for event in found]
    text = table(["TIME", "TYPE", "ACTION", "STEP", "EVENT"], rows, "no events", minor=("EVENT",))
    token = body.get("caretrace:nextPageToken")
    shown = Answer(fields, text).listing(rows, f"Found {counted(len(rows), 'event')}.")
    return shown.followed_by(f"\n\nmore events: --where nextPageToken={token}" if token else "")
