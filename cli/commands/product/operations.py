"""The commands of ``caretrace product`` that commission, ship, dispense, implant and quarantine goods.

Most commands name their packs with the options of the module ``packs``, and ask the node for an *operation*. The node
makes and signs the transactions. ``run_operation`` waits for their receipts. To *commission* packs is to register them
as their manufacturer. A *holding* is the ledger's entry for goods that move together, such as a container or a
shipment.

* One operation may need several transactions. The result is about the last, and lists the others.
* It may need none. An *unverified* pack, whose manufacturer is no member, is only recorded at this node, so that a
  recall finds its patient.
* The ledger's transactions hide packs and partners. So the sentence about a result is made from the request, and not
  from the receipt.

Example: ``product dispense`` with a barcode and ``--patient pia`` marks the pack as dispensed on the ledger. Only this
node learns that Pia has it.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, get_args

import click

from caretrace.answers import product as answers
from caretrace.client.code_names import choose_only, is_same_name
from caretrace.client.errors import CareTraceError, usage_error
from caretrace.client.goods import submit_goods_operation
from caretrace.client.http import Json
from caretrace.client.lookup import call_operation, find_did, resolve_id_prefix
from caretrace.client.session import Session
from caretrace.client.times import datetime_from_ms
from caretrace.client.writing import await_commit
from caretrace.operations import product as operations
from caretrace.protocol.ids import IdKind, kind_of_id
from caretrace.protocol.product import Ending, Finding, Reason
from cli.command import CliCommand, CommandResult, render_result
from cli.commands.product.implant_entries import list_entries, note_if_unnamed
from cli.commands.product.packs import (
    PackIdentifier,
    build_pack_selection,
    goods_options,
    gtin,
    lot,
    parse_sscc,
    serials_or_quantity_options,
    single_device_options,
    single_pack_options,
)
from cli.commands.product.patients import fetch_patient_labels
from cli.commands.product.queries import fetch_pack_verdict
from cli.commands.product.suspect_packs import SIGNS_OF_A_FAKE, report_after_scan
from cli.layout import format_table, is_terminal
from cli.options import hospital_name, with_read_only_session, with_transaction_session
from cli.summary import StatusMark, Summary, format_count
from cli.times import END, EXPIRY, PRINTED_EXPIRY
from cli.writing import await_commit_result, with_summary_sentence

_sscc = click.option("--sscc", type=parse_sscc, metavar="SSCC", required=True, help="The container's label: 18 digits.")
_unverified = click.option(
    "--unverified", is_flag=True, help="If the manufacturer is no member: record it at this node, for recalls."
)
_past = click.option("--past", is_flag=True, help="The patient has it already: record that, whatever its verdict.")
_from_ward = click.option(
    "--from-ward", metavar="NAME", help="Without a serial number: the ward that it was issued to."
)
_instead_of = click.option("--instead-of", metavar="PATIENT", help="The patient who was recorded for it by mistake.")
_IF_PAST = "do not use it. If the patient has it already, record that with --past"
_PATIENT_HINTS = {"product.recalled": _IF_PAST, "product.expired": _IF_PAST, "product.quarantined": _IF_PAST}


@click.command(
    "commission",
    cls=CliCommand,
    example="caretrace product commission --gtin 00614141123452 --lot A-17 --expiry 2028-06-30 --serials packs.txt",
)
@gtin
@click.option("--lot", metavar="LOT", required=True, help="The lot number.")
@click.option("--expiry", "expiry_s", type=EXPIRY, required=True, help="The expiry date.")
@serials_or_quantity_options
@with_transaction_session
def commission_packs(
    session: Session, gtin: str, lot: str, expiry_s: int, numbers: list[str], quantity: int | None
) -> CommandResult:
    """Register up to 40,000 new packs, in the order in which they will be packed.

    For goods without serial numbers, give --quantity. Only the member with the product's company prefix may do this:
    see members propose prefix.
    """
    request = build_pack_selection(gtin, lot, numbers, quantity) | {"expiry_s": expiry_s}
    return run_operation(session, "commission", request, packs=quantity or len(numbers))


@click.command(
    "pack",
    cls=CliCommand,
    example="caretrace product pack --sscc 106141412345678908 --gtin 00614141123452 --serials case-1.txt --node maker\n"
    "caretrace product pack --sscc 106141412345678915 --container 106141412345678908 --node maker",
)
@_sscc
@goods_options
@with_transaction_session
def pack_container(session: Session, sscc: str, goods: dict[str, Any]) -> CommandResult:
    """Pack packs and containers into a container. From then on it moves as one.

    If this member has a closed container with this label, they are added to it.
    """
    return run_operation(session, "pack", goods | {"sscc": sscc})


@click.command(
    "unpack",
    cls=CliCommand,
    example="caretrace product unpack --sscc 106141412345678908 --node pharmacy\n"
    "caretrace product unpack --sscc 106141412345678908 --gtin 00614141123452 --serial 0042 --node pharmacy",
)
@_sscc
@goods_options
@with_transaction_session
def unpack_container(session: Session, sscc: str, goods: dict[str, Any]) -> CommandResult:
    """Open a container, or take only some packs or containers out of it.

    If you name packs or containers, the rest stays in the closed container under the same label.
    """
    return run_operation(session, "unpack", _if_any(goods) | {"sscc": sscc})


@click.command(
    "ship",
    cls=CliCommand,
    example="caretrace product ship --to wholesaler --container 106141412345678915 --document PO-4711 --node maker",
)
@click.option(
    "--to",
    metavar="MEMBER",
    type=hospital_name,
    required=True,
    help="The receiver. Its node has to be running.",
)
@click.option(
    "--until", "until_s", type=END, default="14d", show_default=True, help="How long the receiver can accept it."
)
@click.option("--document", "documents", metavar="NUMBER", multiple=True, help="An order or despatch number.")
@click.option("--price", metavar="TEXT", default="", help="The price. Only the receiver's node learns it.")
@goods_options
@with_transaction_session
def ship_goods(
    session: Session, to: str, until_s: int, documents: tuple[str, ...], price: str, goods: dict[str, Any]
) -> CommandResult:
    """Ship packs and containers to another member.

    Goods that it does not accept in time are yours again. Other members see that goods move, but not from whom to whom.
    Recalled, expired and quarantined packs can only go to their manufacturer or to a regulator.
    For all unpacked packs of a recalled lot, --lot and their --quantity are enough.
    """
    request = goods | {"to": to, "until_s": until_s, "documents": list(documents), "price": price}
    return _remove_from_stock(session, "ship", request, "shipment")


def _remove_from_stock(session: Session, name: str, request: Json, holding: str = "holding") -> CommandResult:
    try:
        return run_operation(session, name, request, holding)
    except CareTraceError as error:
        if error.code == "product.already_dispensed":
            error.hint = "if a ward or patient brought it back, use product return first. Otherwise it may be a copy"
        raise


def _find_shipment(session: Session, typed: str) -> str:
    """Return the id of a shipment for its beginning, or for a document of one that is on its way."""
    if kind_of_id(typed.strip().lower()) is not IdKind.HOLDING:
        listed, _ = call_operation(session, operations.SHIPMENTS, operations.ShipmentsQuestion(in_transit=True))
        documented = {
            each.shipment: f"from {each.from_} to {each.to}"
            for each in listed.shipments
            if each.until and any(is_same_name(document, typed) for document in each.documents)
        }
        if found := choose_only(typed, "shipments", documented):
            # Its sender has chosen the document's number, so the receiver must see who that is.
            session.feedback.note(f"{typed} is the shipment {documented[found]}")
            return found
        raise usage_error(
            f"no shipment that is on its way has the document {typed!r}",
            "see each shipment's id and status: caretrace product shipments",
        )
    return resolve_id_prefix(session, IdKind.HOLDING, typed)


@click.command("receive", cls=CliCommand, example="caretrace product receive h-mfrgg --node wholesaler")
@click.argument("shipment", metavar="SHIPMENT")
@click.option("--refuse", is_flag=True, help="Send the shipment back.")
@goods_options
@with_transaction_session
def receive_shipment(session: Session, shipment: str, refuse: bool, goods: dict[str, Any]) -> CommandResult:
    """Accept a shipment to this member, by its id or its document. product shipments lists them.

    If only a part of it has arrived, name these packs and containers. The rest stays on its way, and --refuse sends it
    back.
    """
    found = _find_shipment(session, shipment)
    part = _if_any(goods)
    if refuse and part:
        raise usage_error("--refuse sends back everything that is still on its way", "--refuse without packs")
    return run_operation(session, "receive", part | {"shipment": found, "accept": not refuse}, "shipment")


@click.command(
    "cancel", cls=CliCommand, example="caretrace product cancel h-mfrgg --container 106141412345678915 --node maker"
)
@click.argument("shipment", metavar="SHIPMENT")
@goods_options
@with_transaction_session
def cancel_shipment(session: Session, shipment: str, goods: dict[str, Any]) -> CommandResult:
    """Cancel a shipment of this member that never left, or only the packs and containers that did not.

    This works until the receiver has accepted the goods.
    """
    return run_operation(
        session,
        "cancel",
        _if_any(goods) | {"shipment": _find_shipment(session, shipment)},
        "shipment",
    )


@click.command("lost", cls=CliCommand, example="caretrace product lost h-mfrgg --node wholesaler")
@click.argument("shipment", metavar="SHIPMENT")
@with_transaction_session
def report_shipment_lost(session: Session, shipment: str) -> CommandResult:
    """Report a shipment as lost or stolen, as its sender or its receiver.

    All its packs that are still on their way go into quarantine. For single packs, use product quarantine --reason
    missing.
    """
    return run_operation(session, "lost", {"shipment": _find_shipment(session, shipment)}, "shipment")


def _if_any(goods: dict[str, Any]) -> dict[str, Any]:
    """Return the goods that the user has named; nothing if the act is about all of them."""
    return goods if any(goods.values()) else {}


@click.command(
    "dispense",
    cls=CliCommand,
    example="caretrace product dispense --gtin 00614141123452 --serial 0042 --lot A-17 --patient pia --node pharmacy",
)
@single_device_options
@click.option(
    "--patient", "who", metavar="PATIENT", required=True, help="The patient's name or DID. It stays on this node."
)
@_unverified
@_past
@_from_ward
@_instead_of
@click.option("--part", is_flag=True, help="The patient gets some of its contents. The pack stays where it is.")
@with_transaction_session
def dispense_to_patient(session: Session, pack: PackIdentifier, who: str, **options: Any) -> CommandResult:
    """Dispense a pack to a patient, from the stock or from a ward.

    It is refused if the pack is recalled, expired, in quarantine, or was dispensed before. For goods without serial
    numbers, name the lot.
    """
    return _give_to_patient(session, "dispense", pack, find_did(session, who), options)


def _hint_if_dispensed(options: Json) -> str:
    """Advise only the options that the command has, and that were not given."""
    advice = {
        "part": "If patients share it, add --part.",
        "instead_of": "If the wrong patient was recorded, add --instead-of PATIENT.",
        "past": "If no patient was recorded, add --past.",
    }
    unused = (text for option, text in advice.items() if option in options and not options[option])
    return " ".join(("this pack may be a copy.", *unused))


def _give_to_patient(session: Session, name: str, pack: PackIdentifier, patient: str, options: Json) -> CommandResult:
    request = pack._asdict() | {"patient": patient} | {option: value for option, value in options.items() if value}
    if wrong := options["instead_of"]:
        request["instead_of"] = find_did(session, wrong)
    try:
        result = run_operation(session, name, request)
    except CareTraceError as error:
        error.hint = _PATIENT_HINTS.get(error.code, error.hint)
        if error.code == "product.already_dispensed":
            error.hint = _hint_if_dispensed(options)
        if error.code == "product.not_holder" and not pack.serial:
            error.hint = "receive and unpack the goods. If a ward has them, add --from-ward NAME"
        raise
    return replace(result, note=f"if {wrong} got a recall notice for it, a correction follows") if wrong else result


@click.command(
    "issue",
    cls=CliCommand,
    example="caretrace product issue --ward 'Ward 3' --gtin 00614141123452 --serials packs.txt --node pharmacy",
)
@click.option("--ward", metavar="NAME", required=True, help="The ward's name. It stays on this node.")
@gtin
@lot
@serials_or_quantity_options
@click.option("--expiry", type=PRINTED_EXPIRY, help="The expiry date on the packs.")
@_unverified
@with_transaction_session
def issue_to_ward(
    session: Session,
    *,
    ward: str,
    gtin: str,
    lot: str | None,
    numbers: list[str],
    quantity: int | None,
    expiry: str | None,
    unverified: bool,
) -> CommandResult:
    """Dispense up to 500 packs to a ward of this hospital.

    If one of them may not be dispensed, none is.
    """
    request = build_pack_selection(gtin, lot, numbers, quantity) | {
        "ward": ward,
        "expiry": expiry,
        "unverified": unverified or None,
    }
    return run_operation(session, "issue", request, packs=quantity or len(numbers))


@click.command(
    "return", cls=CliCommand, example="caretrace product return --gtin 00614141123452 --serial 0042 --node pharmacy"
)
@single_device_options
@click.option("--patient", "who", metavar="PATIENT", help="Without a serial number: the patient who had it.")
@click.option("--ward", metavar="NAME", help="Without a serial number: the ward that had it.")
@click.option("--quantity", metavar="N", type=click.IntRange(1, 500), help="Without serial numbers: how many packs.")
@with_transaction_session
def accept_returned_pack(
    session: Session, pack: PackIdentifier, who: str | None, ward: str | None, quantity: int | None
) -> CommandResult:
    """Take back a pack that was dispensed here. It stays in quarantine until its manufacturer clears it.

    If it has no serial number, or was implanted with --serial-unknown, name its lot and the patient or ward.
    """
    if sum(each is not None for each in (pack.serial, who, ward)) != 1:
        raise usage_error(
            "name the pack", "--gtin GTIN with --serial SERIAL, or with --lot LOT and --patient or --ward"
        )
    request = pack._asdict() | {"patient": who and find_did(session, who), "ward": ward, "quantity": quantity}
    return run_operation(session, "take-back", request)


@click.command(
    "undo",
    cls=CliCommand,
    example="caretrace product undo --gtin 00614141123452 --serial 0042 --node pharmacy\n"
    "caretrace product undo --gtin 00614141123452 --lot S-9 --quantity 2 --patient pia --node pharmacy",
)
@gtin
@lot
@serials_or_quantity_options
@click.option("--patient", "who", metavar="PATIENT", help="Without serial numbers: the patient who got them.")
@click.option("--ward", metavar="NAME", help="Without serial numbers: the ward that got them.")
@click.option("--part", is_flag=True, help="Cancel only the last part of one pack that --patient got.")
@with_transaction_session
def undo_dispense_or_decommission(
    session: Session,
    *,
    part: bool,
    gtin: str,
    lot: str | None,
    numbers: list[str],
    quantity: int | None,
    who: str | None,
    ward: str | None,
) -> CommandResult:
    """Return packs to stock that were dispensed or decommissioned by mistake in the last 10 days.

    Use it only if the packs never left your premises: they can be dispensed again at once. Destroyed packs cannot be
    returned. --quantity means the last packs that --patient or --ward got, or else the last decommissioned ones.
    For an implant, this means "not used".
    """
    if (who and ward) or (numbers and (who or ward) and not part):
        raise usage_error("name the packs in one way", "serial numbers, or --quantity with either --patient or --ward")
    request = build_pack_selection(gtin, lot, numbers, quantity) | {
        "patient": who and find_did(session, who),
        "ward": ward,
        "part": part or None,
    }
    return run_operation(session, "undo", request)


@click.command(
    "uncommission",
    cls=CliCommand,
    example="caretrace product uncommission --gtin 00614141123452 --serial 0042 --node maker",
)
@single_device_options
@with_transaction_session
def undo_commission(session: Session, pack: PackIdentifier) -> CommandResult:
    """Undo a mistaken commission. Name one of its packs, and all of them are removed.

    It is refused if any of them was shipped or used, or is in a closed container. The serial numbers can then be
    commissioned again. For goods without serial numbers, name the lot: that means its newest commission.
    """
    return run_operation(session, "uncommission", pack._asdict())


@click.command(
    "correct-lot",
    cls=CliCommand,
    example="caretrace product correct-lot --gtin 00614141123452 --serial 0042 --new-lot A-71 --node maker",
)
@single_device_options
@click.option("--new-lot", metavar="LOT", help="The lot number that is printed on the packs.")
@click.option(
    "--new-expiry", "new_expiry_s", type=EXPIRY, help="The printed expiry date. Alone, it corrects the whole lot."
)
@with_transaction_session
def correct_lot(session: Session, pack: PackIdentifier, new_lot: str | None, new_expiry_s: int | None) -> CommandResult:
    """Correct the lot or expiry of a commission, as its manufacturer. Name one of its packs, and all are corrected.

    This works wherever the packs are. Recalled packs stay recalled. For goods without serial numbers, name the lot:
    that means its newest commission.
    """
    if new_lot is None and new_expiry_s is None:
        raise usage_error("there is nothing to correct", "--new-lot LOT, or --new-expiry DATE")
    done = run_operation(session, "correct-lot", pack._asdict() | {"new_lot": new_lot, "new_expiry_s": new_expiry_s})
    if new_lot is None and new_expiry_s is not None:
        day = datetime_from_ms(new_expiry_s * 1000).date()
        return with_summary_sentence(done, lambda: f"All packs of this lot now expire on {day}.")
    return done


@click.command(
    "derive",
    cls=CliCommand,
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
@with_transaction_session
def declare_source_lots(session: Session, gtin: str, lot: str, sources: tuple[tuple[str, str], ...]) -> CommandResult:
    """State which lots a lot was made from, so that their recalls reach it.

    All members can read this, and it cannot be undone.
    """
    named = [{"gtin": product, "lot": number} for product, number in sources]
    return run_operation(session, "derive", {"gtin": gtin, "lot": lot, "sources": named})


@click.command(
    "scan", cls=CliCommand, example="caretrace product scan --gtin 00614141123452 --serial 0042 --node pharmacy"
)
@single_pack_options
@with_transaction_session
def record_pack_scan(session: Session, pack: PackIdentifier) -> CommandResult:
    """Report on the ledger that this member has a pack in hand, and check the pack.

    If another member reports the same pack, one of the two is a copy, and the pack goes into quarantine. If this member
    does not hold the pack, the ledger shows its name. The output and the exit codes are those of product verify, which
    reports nothing. A pack that may be a fake is also reported as by product report.
    """
    try:
        scanned = run_operation(session, "scan", pack._asdict())
    except CareTraceError as error:
        if error.code in ("product.no_series", "product.wrong_lot", "product.wrong_expiry"):
            error.hint = ". ".join(filter(None, (error.hint, report_after_scan(session, pack))))
        raise
    if not session.waits:
        return scanned
    seen, _ = fetch_pack_verdict(session, pack)
    both = replace(seen, fields=seen.fields | scanned.fields)
    if seen.fields.get("answer") in SIGNS_OF_A_FAKE:
        both = both.with_warnings([report_after_scan(session, pack)])
    return both.followed_by(f"\n\n{render_result(scanned)}" if is_terminal() else f"\n{scanned.text}")


@click.command(
    "decommission",
    cls=CliCommand,
    example="caretrace product decommission --gtin 00614141123452 --serial 0042 --how destroyed --node pharmacy",
)
@gtin
@lot
@serials_or_quantity_options
@click.option(
    "--how",
    "ending",
    type=click.Choice(get_args(Ending)),
    default="decommissioned",
    show_default=True,
    help="What happens to them.",
)
@with_transaction_session
def decommission_packs(
    session: Session, gtin: str, lot: str | None, numbers: list[str], quantity: int | None, ending: str
) -> CommandResult:
    """Take packs out of use permanently.

    A case takes along the packs that EPCIS events put in it. For an emptied case, capture its unpacking first.
    For all unpacked packs of a recalled lot, --lot and their --quantity are enough.
    """
    return _remove_from_stock(
        session, "decommission", build_pack_selection(gtin, lot, numbers, quantity) | {"ending": ending}
    )


@click.command(
    "quarantine",
    cls=CliCommand,
    example="caretrace product quarantine --gtin 00614141123452 --serial 0042 --reason suspect --node pharmacy",
)
@gtin
@lot
@serials_or_quantity_options
@click.option(
    "--reason",
    # Suspect, damaged and missing. The others follow from a return, a second scan or a repeated serial number.
    type=click.Choice(get_args(Reason)[:3]),
    default="suspect",
    show_default=True,
    help="What is wrong with them.",
)
@with_transaction_session
def quarantine_packs(
    session: Session, gtin: str, lot: str | None, numbers: list[str], quantity: int | None, reason: str
) -> CommandResult:
    """Put packs into quarantine.

    Their manufacturer or a regulator has 24 hours to decide about them with product resolve.
    """
    packs = build_pack_selection(gtin, lot, numbers, quantity)
    try:
        return run_operation(session, "quarantine", packs | {"reason": reason})
    except CareTraceError as error:
        if error.code == "product.no_series":
            error.hint = "; ".join(filter(None, (error.hint, "if a pack really has it: caretrace product report")))
        raise


@click.command("resolve", cls=CliCommand, example="caretrace product resolve q-mfrgg --finding cleared --node maker")
@click.argument("quarantine_id", metavar="QUARANTINE")
@click.option("--finding", type=click.Choice(get_args(Finding)), required=True, help="The decision.")
@with_transaction_session
def resolve_quarantine(session: Session, quarantine_id: str, finding: str) -> CommandResult:
    """Decide about packs in quarantine, as their manufacturer or a regulator."""
    return run_operation(
        session,
        "resolve",
        {"quarantine": resolve_id_prefix(session, IdKind.QUARANTINE, quarantine_id), "finding": finding},
    )


_LIST_RECALLED = "caretrace product implants --recalled"


@click.command(
    "implant",
    cls=CliCommand,
    example="caretrace product implant --udi '(01)00614141123452(10)A-17(21)0042' --patient pia --node hospital",
)
@single_device_options
@click.option(
    "--patient", "who", metavar="PATIENT", required=True, help="The patient's name or DID. It stays on this node."
)
@click.option("--serial-unknown", is_flag=True, help="The device has a serial number, but nobody knows it.")
@_unverified
@_past
@_from_ward
@_instead_of
@with_transaction_session
def record_implant(session: Session, pack: PackIdentifier, who: str, **options: Any) -> CommandResult:
    """Record which patient has a device, so that a recall finds the patient.

    It needs no consent. If the patient has refused that this hospital lists her implants, a recall only counts it.
    If the devices of a lot have no serial numbers, the lot is enough. With --serial-unknown, this node records only the
    lot, and each recall in it lists the patient. After a mistake or a removal, use product correct-implant.

    If an --unverified device has no lot, its serial number counts as its lot. If it has no GTIN, give its HIBC code or
    its ISBT 128 device identifier as --gtin.
    """
    if options["serial_unknown"] and pack.serial is not None:
        raise usage_error("--serial-unknown conflicts with the given serial number", "leave --serial-unknown out")
    patient = find_did(session, who)
    recorded = _give_to_patient(session, "implant", pack, patient, options)
    if unnamed := note_if_unnamed(session, patient):
        recorded = replace(recorded, note="\n".join(filter(None, (recorded.note, unnamed))))
    if not (options["unverified"] or options["past"] or options["instead_of"]):
        return recorded
    question = operations.ImplantsQuestion(patient=patient, recalled=True)
    try:
        found, _ = call_operation(session, operations.IMPLANTS, question)
    except CareTraceError as error:
        # The implant is recorded, and an error now would have it recorded twice.
        note = f"unknown whether this patient has a recalled implant ({error.code}): {_LIST_RECALLED}"
        return replace(recorded, note="\n".join(filter(None, (recorded.note, note))))
    lots = ", ".join(sorted({each.lot for each in found.implants}))
    note = f"this patient has a recalled implant, of lot {lots}: {_LIST_RECALLED}" if lots else ""
    return replace(
        recorded,
        fields=recorded.fields | {"has_recalled_implant": bool(lots)},
        note="\n".join(filter(None, (recorded.note, note))),
    )


@click.command("implants", cls=CliCommand, example="caretrace product implants --recalled --node hospital")
@click.option("--patient", "who", metavar="PATIENT", help="Only this patient's implants: name or DID.")
@click.option("--recalled", is_flag=True, help="Only recalled implants.")
@click.option("--history", is_flag=True, help="With --patient: this hospital's own entries, with their corrections.")
@with_read_only_session
def list_implants(session: Session, who: str | None, recalled: bool, history: bool) -> CommandResult:
    """List the implants that this member follows, and which of them are recalled.

    A device is possibly recalled if some of its lot are, and its serial number is unknown or not confirmed.
    Patients who have refused it, or have revoked their consent, are not named.
    """
    if history:
        if who is None or recalled:
            raise usage_error("--history lists all entries of one patient", "--history --patient PATIENT")
        return list_entries(session, find_did(session, who))
    patient = None if who is None else find_did(session, who)
    question = operations.ImplantsQuestion(patient=patient, recalled=recalled)
    return _implants_output(session, *call_operation(session, operations.IMPLANTS, question))


@click.command("follow", cls=CliCommand, example="caretrace product follow --patient pia --from hospital --node clinic")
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
    type=hospital_name,
    required=True,
    help="The hospital that implanted the devices.",
)
@with_read_only_session
def track_transferred_implants(session: Session, who: str, hospital: str) -> CommandResult:
    """Follow the implants of a patient who comes from another hospital, so that recalls are seen here too.

    The patient has to permit it first: consent grant --to MEMBER --action share --purpose PATSFTY
    --category device.
    """
    source = operations.ImplantSource(find_did(session, who), hospital)
    return _implants_output(session, *call_operation(session, operations.FOLLOW_IMPLANTS, source))


def _implants_table(found: answers.ImplantList, label_of: Callable[[str], str]) -> str:
    rows = [
        [
            label_of(each.patient) if each.patient else None,
            each.gtin,
            each.lot,
            f"{each.serial} (not confirmed)" if each.serial and not each.scanned else each.serial,
            each.hospital,
            each.implanted,
            "possibly" if each.possibly else each.recalled,
        ]
        for each in found.implants
    ]
    return format_table(["PATIENT", "GTIN", "LOT", "SERIAL", "HOSPITAL", "IMPLANTED", "RECALLED"], rows, "no implants")


def _implants_summary(session: Session, found: answers.ImplantList) -> Summary:
    if not found.implants:
        return Summary("No implants.", mark=None)
    labels = fetch_patient_labels(session, (each.patient for each in found.implants if each.patient))
    recalled = sum(bool(each.recalled or each.possibly) for each in found.implants)
    sentence = f"Found {format_count(len(found.implants), 'implant')}."
    if recalled:
        sentence += f" Recalled or possibly recalled: {recalled}."
    return Summary(sentence, body=_implants_table(found, labels.__getitem__), mark=StatusMark.BAD if recalled else None)


def _implants_output(session: Session, found: answers.ImplantList, fields: Json) -> CommandResult:
    text = _implants_table(found, session.wallet.shown)
    shown = CommandResult(fields, text, _NO_NOTES if found.complete is False else "")
    return shown.with_summary(lambda: _implants_summary(session, found))


_NO_NOTES = (
    "the other hospital did not say which serial numbers were scanned, or which devices it knows only by lot. Try again"
)


def run_operation(
    session: Session, name: str, request: Mapping[str, Any], holding: str = "holding", **told: object
) -> CommandResult:
    """Ask the node to run a supply chain operation, wait until the ledger has decided, and return the result.

    ``holding`` is the output field for the container or shipment. The output also has the quarantines that were
    opened, and the fields in ``told``.

    Raises:
        CareTraceError: the node or the ledger refused it, or it was not committed in time.
        ReceiptError: the node's proof is invalid.
    """
    started = time.monotonic()
    given = {key: value for key, value in request.items() if value is not None}
    calls = submit_goods_operation(session, name, given)
    if not calls and given.get("unverified"):
        message = "recorded at this member only, for recalls; nothing shows that it is genuine"
        return CommandResult({"noted": True, "unverified": True}, message)
    if not calls:
        message = "recorded at this member only; the ledger and its count of packs are unchanged"
        noted = CommandResult({"noted": True}, message)
        if name in ("dispense", "implant"):
            return noted.with_sentence(
                _operation_sentence(session, name, given), "recorded at this member only", body=""
            )
        return noted
    *others, last = calls
    if session.waits:
        for call in others:
            await_commit(session, call.transaction, started)
    opened = [call.quarantine for call in calls if call.quarantine]
    made = {
        holding: last.holding,
        "quarantine": last.quarantine,
        "quarantines": opened if len(opened) > 1 else None,
        "others": [call.transaction for call in others],
        **told,
    }
    done = await_commit_result(
        session, last.transaction, started, lambda _: {name: value for name, value in made.items() if value}
    )
    if "quarantines" in done.fields:
        note = f"this opened {len(opened):,} quarantines, and each needs its own decision: caretrace product cases"
        done = replace(done, note=note)
    return (
        with_summary_sentence(done, lambda: _operation_sentence(session, name, given))
        if name in _OPERATION_SENTENCES
        else done
    )


_OPERATION_SENTENCES = {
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
    "take-back": "Took {goods} back, into quarantine.",
    "undo": "Put {goods} back into stock.",
}
"""The ledger's transactions hide packs and partners, so these sentences come from the request."""


def _operation_sentence(session: Session, name: str, request: Json) -> str:
    return _OPERATION_SENTENCES[name].format_map(session.wallet.named(request) | {"goods": _goods(name, **request)})


def _goods(
    act: str,
    gtin: str = "",
    lot: str = "",
    serial: str = "",
    serials: Sequence[str] = (),
    quantity: int = 1,
    *,
    part: bool = False,
    **_: object,
) -> str:
    if part:
        return f"a part of {_goods(act, gtin, lot, serial, serials)}"
    kind = f"{gtin} (lot {lot})" if lot else gtin
    numbers = [serial] if serial else serials
    if len(numbers) == 1:
        return f"pack {numbers[0]} of {kind}"
    if act == "recall" and not numbers:
        return f"lot {lot} of {gtin}"
    return f"{format_count(len(numbers) or quantity, 'pack')} of {kind}"
