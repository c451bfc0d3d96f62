"""The commands of ``caretrace product`` that commission, ship, dispense, implant and recall goods."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, get_args

import click

from caretrace.answers import product as answers
from caretrace.client.errors import usage_error
from caretrace.client.goods import submit_act
from caretrace.client.http import Json
from caretrace.client.lookup import ask, find_did, find_id
from caretrace.client.session import Session
from caretrace.client.writing import await_commit
from caretrace.operations import product as operations
from caretrace.protocol.ids import IdKind
from caretrace.protocol.product import Ending, Finding, Reason
from cli.command import Answer, Verb, text_of
from cli.commands.product.packs import (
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
from cli.commands.product.queries import fetch_pack_verdict
from cli.layout import is_terminal, table
from cli.options import any_case, reading, writing
from cli.summary import Mark, counted
from cli.times import END, EXPIRY
from cli.writing import answer, reworded

_sscc = click.option("--sscc", type=label, metavar="SSCC", required=True, help="The container's label: 18 digits.")


@click.command(
    "commission",
    cls=Verb,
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


@click.command(
    "pack",
    cls=Verb,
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


@click.command(
    "unpack",
    cls=Verb,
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


@click.command(
    "ship",
    cls=Verb,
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


@click.command("receive", cls=Verb, example="caretrace product receive h-mfrgg --node wholesaler")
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


@click.command(
    "cancel", cls=Verb, example="caretrace product cancel h-mfrgg --container 106141412345678915 --node maker"
)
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


@click.command("lost", cls=Verb, example="caretrace product lost h-mfrgg --node wholesaler")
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


@click.command(
    "dispense",
    cls=Verb,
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


@click.command(
    "issue",
    cls=Verb,
    example="caretrace product issue --ward 'Ward 3' --gtin 00614141123452 --serials packs.txt --node pharmacy",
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


@click.command(
    "return", cls=Verb, example="caretrace product return --gtin 00614141123452 --serial 0042 --node pharmacy"
)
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


@click.command(
    "undo",
    cls=Verb,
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


@click.command(
    "uncommission", cls=Verb, example="caretrace product uncommission --gtin 00614141123452 --serial 0042 --node maker"
)
@one_device
@writing
def uncommission(session: Session, pack: One) -> Answer:
    """Undo a mistaken commission. Name one of its packs, and all of them are removed.

    It is refused if any of them was shipped or used, or is in a closed container. The serial numbers can then be
    commissioned again. For goods without serial numbers, name the lot: that means its newest commission.
    """
    return _act(session, "uncommission", pack._asdict())


@click.command(
    "correct-lot",
    cls=Verb,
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


@click.command(
    "derive",
    cls=Verb,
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


@click.command("scan", cls=Verb, example="caretrace product scan --gtin 00614141123452 --serial 0042 --node pharmacy")
@one_pack
@writing
def scan(session: Session, pack: One) -> Answer:
    """Report on the ledger that this member has a pack in hand, and check the pack.

    If another member reports the same pack, one of the two is a copy, and the pack goes into quarantine. If this member
    does not hold the pack, the ledger shows its name. The output and the exit codes are those of product verify, which
    reports nothing.
    """
    scanned = _act(session, "scan", pack._asdict())
    if not session.waits:
        return scanned
    seen, _ = fetch_pack_verdict(session, pack)
    both = replace(seen, fields=seen.fields | scanned.fields)
    return both.followed_by(f"\n\n{text_of(scanned)}" if is_terminal() else f"\n{scanned.text}")


@click.command(
    "decommission",
    cls=Verb,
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


@click.command(
    "quarantine",
    cls=Verb,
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


@click.command("resolve", cls=Verb, example="caretrace product resolve q-mfrgg --finding cleared --node maker")
@click.argument("quarantine_id", metavar="QUARANTINE")
@click.option("--finding", type=click.Choice(get_args(Finding)), required=True, help="The decision.")
@writing
def resolve(session: Session, quarantine_id: str, finding: str) -> Answer:
    """Decide about packs in quarantine, as their manufacturer or a regulator."""
    return _act(
        session, "resolve", {"quarantine": find_id(session, IdKind.QUARANTINE, quarantine_id), "finding": finding}
    )


@click.command(
    "recall", cls=Verb, example="caretrace product recall --gtin 00614141123452 --lot A-17 --class 1 --node maker"
)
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


@click.command(
    "implant",
    cls=Verb,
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
    If the devices of a lot have no serial numbers, the lot is enough. With --serial-unknown, this node records only the
    lot, and each recall in it lists the patient. When the device is taken out, use product return.
    """
    if serial_unknown and pack.serial is not None:
        raise usage_error("the device's serial number is known", "the same command without --serial-unknown")
    wish = pack._asdict() | {"patient": find_did(session, who), "serial_unknown": serial_unknown or None}
    return _act(session, "implant", wish)


@click.command("implants", cls=Verb, example="caretrace product implants --recalled --node hospital")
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


@click.command("follow", cls=Verb, example="caretrace product follow --patient pia --from hospital --node clinic")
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
    """Ask the node to run a supply chain operation, wait until the ledger has decided, and return the result.

    ``holding`` is the output field for the container or shipment. The output also has the quarantine that was opened,
    if any, and the fields in ``told``.

    Raises:
        CareTraceError: the node or the ledger refused it, or it was not committed in time.
        ReceiptError: the node's proof is invalid.
    """
    started = time.monotonic()
    given = {key: value for key, value in wish.items() if value is not None}
    calls = submit_act(session, name, given)
    if not calls:
        return Answer({"noted": True}, "recorded at this member only; the ledger and its count of packs are unchanged")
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
"""The ledger's transactions hide packs and partners, so these sentences come from the request."""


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
