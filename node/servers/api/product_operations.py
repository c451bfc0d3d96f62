"""Runs the supply chain operations that ``caretrace.operations.goods`` declares."""

from collections.abc import Awaitable, Callable
from functools import singledispatch

import trio

from caretrace.operations import goods
from caretrace.protocol import gs1
from caretrace.protocol.ids import IdKind
from node.hospital.supply_chain.lot_stock import Preference
from node.hospital.supply_chain.operations import ShippingAgreement
from node.hospital.supply_chain.sending import Submission
from node.hospital.supply_chain.serials import is_placeholder, placeholder_serials
from node.hospital.supply_chain.stock import Pack, TradeError
from node.hospital.supply_chain.wiring import SupplyChain
from node.servers.api.responses import parse_did_param, parse_id_param

ISSUED_MAX = 500
MISPRINTS_SHOWN_MAX = 10


@singledispatch
async def submit_operation(wish: goods.Form, _trade: SupplyChain) -> list[Submission]:
    """Submit the transactions of a supply chain operation."""
    raise TypeError(f"{type(wish).__name__} is only a part of an operation")


@submit_operation.register
async def _commission(wish: goods.Commission, trade: SupplyChain) -> list[Submission]:
    if wish.lot is None:
        raise TradeError("request.invalid", "name the lot of the packs", "lot")
    if wish.quantity is not None:
        return [await trade.desk.commission(*_counted_lot(wish), wish.expiry_s, placeholder_serials(wish.quantity))]
    serials = [pack.serial for pack in _numbered(wish)]
    if any(map(is_placeholder, serials)):
        raise TradeError(
            "product.serials", "this serial number format is reserved for packs without serial numbers", "serials"
        )
    return [await trade.desk.commission(gs1.gtin(wish.gtin), gs1.lot(wish.lot), wish.expiry_s, serials)]


@submit_operation.register
async def _packing(wish: goods.Packing, trade: SupplyChain) -> list[Submission]:
    return await trade.contents.put_in(_all_packs(wish, trade), _labels(wish), gs1.sscc(wish.sscc))


@submit_operation.register
async def _unpack(wish: goods.Unpack, trade: SupplyChain) -> list[Submission]:
    labels, sscc = _labels(wish), gs1.sscc(wish.sscc)
    if wish.packs or labels:
        packs = _all_packs(wish, trade, trade.stock.container(sscc).holding)
        return await trade.contents.take_out(packs, labels, sscc)
    return [await trade.desk.unpack(sscc)]


@submit_operation.register
async def _ship(wish: goods.Ship, trade: SupplyChain) -> list[Submission]:
    agreed = ShippingAgreement(tuple(wish.documents), wish.price, wish.until_s)
    return [await trade.desk.ship(_all_packs(wish, trade), _labels(wish), wish.to, agreed)]


@submit_operation.register
async def _receive(wish: goods.Receive, trade: SupplyChain) -> list[Submission]:
    shipment = parse_id_param(IdKind.HOLDING, wish.shipment, "shipment")
    packs, labels = _all_packs(wish, trade, shipment), _labels(wish)
    if not packs and not labels:
        return [await trade.desk.receive(shipment, accept=wish.accept)]
    if not wish.accept:
        raise TradeError(
            "request.invalid", "a shipment, or what is left of it, can only be sent back as a whole", "accept"
        )
    return await trade.answers.receive(shipment, trade.answers.inside(shipment, packs, labels))


@submit_operation.register
async def _cancel(wish: goods.Cancel, trade: SupplyChain) -> list[Submission]:
    shipment = parse_id_param(IdKind.HOLDING, wish.shipment, "shipment")
    goods = trade.answers.inside(shipment, _all_packs(wish, trade, shipment), _labels(wish))
    return await trade.answers.cancel(shipment, goods)


@submit_operation.register
async def _loss(wish: goods.Loss, trade: SupplyChain) -> list[Submission]:
    return await trade.answers.report_loss(parse_id_param(IdKind.HOLDING, wish.shipment, "shipment"))


@submit_operation.register
async def _dispense(wish: goods.Dispense, trade: SupplyChain) -> list[Submission]:
    return [await trade.counter.dispense(_from_stock(wish, trade), parse_did_param(wish.patient, "patient"))]


@submit_operation.register
async def _issue(wish: goods.Issue, trade: SupplyChain) -> list[Submission]:
    if (wish.quantity or len(wish.serials)) > ISSUED_MAX:
        raise TradeError("request.invalid", f"a ward gets at most {ISSUED_MAX} packs at once", "serials")
    packs = (
        trade.lot_stock.choose_for_dispensing(*_counted_lot(wish), wish.quantity) if wish.quantity else _numbered(wish)
    )
    return await trade.counter.issue(packs, wish.ward)


@submit_operation.register
async def _implant(wish: goods.Implant, trade: SupplyChain) -> list[Submission]:
    patient = parse_did_param(wish.patient, "patient")
    if wish.serial is None and wish.serial_unknown and trade.lot_stock.has_serials(*_lot_of_pack(wish)):
        trade.implants.record_by_lot(*_lot_of_pack(wish), wish.expiry, patient)
        return []
    return [await trade.implants.implant(_from_stock(wish, trade), patient)]


@submit_operation.register
async def _take_back(wish: goods.TakeBack, trade: SupplyChain) -> list[Submission]:
    if wish.serial is not None or wish.patient is None:
        return [await trade.counter.take_back(_one_pack(wish))]
    patient = parse_did_param(wish.patient, "patient")
    if trade.implants.remove_by_lot(*_lot_of_pack(wish), patient):
        return []
    pack = _one_pack(wish, lambda gtin, lot: trade.lot_stock.given_to(gtin, lot, patient)[0])
    return [await trade.counter.take_back(pack)]


@submit_operation.register
async def _undo(wish: goods.Undo, trade: SupplyChain) -> list[Submission]:
    if len({wish.patient, wish.ward} - {None}) > (wish.quantity is not None):
        raise TradeError("request.invalid", "name a patient or a ward, and only with a quantity", "quantity")
    if wish.quantity is None:
        return await trade.mistakes.undo(_numbered(wish))
    lot = _counted_lot(wish)
    if wish.patient is not None:
        recipient = parse_did_param(wish.patient, "patient")
        if wish.quantity == 1 and trade.implants.remove_by_lot(*lot, recipient):
            return []
    elif wish.ward is not None:
        recipient = trade.book.ward(wish.ward)
    else:
        return await trade.mistakes.undo(trade.lot_stock.ended_last(*lot, wish.quantity))
    return await trade.mistakes.undo(trade.lot_stock.given_to(*lot, recipient, wish.quantity))


@submit_operation.register
async def _uncommission(wish: goods.Uncommission, trade: SupplyChain) -> list[Submission]:
    return [await trade.mistakes.uncommission(_one_pack(wish, trade.lot_stock.commissioned_last))]


@submit_operation.register
async def _correct_lot(wish: goods.CorrectLot, trade: SupplyChain) -> list[Submission]:
    pack = _one_pack(wish, trade.lot_stock.commissioned_last)
    return [await trade.lots.correct(pack, gs1.lot(wish.new_lot), wish.new_expiry_s)]


@submit_operation.register
async def _derive(wish: goods.Derive, trade: SupplyChain) -> list[Submission]:
    return await trade.lots.derive(_lot_name(wish), [_lot_name(source) for source in wish.sources])


@submit_operation.register
async def _scan(wish: goods.Scan, trade: SupplyChain) -> list[Submission]:
    return [await trade.counter.scan(_one_pack(wish))]


@submit_operation.register
async def _decommission(wish: goods.Decommission, trade: SupplyChain) -> list[Submission]:
    return await trade.counter.decommission(_each_pack(wish, trade, "quarantined first"), wish.ending)


@submit_operation.register
async def _quarantine(wish: goods.Quarantine, trade: SupplyChain) -> list[Submission]:
    return await _without_misprints(
        trade,
        _each_pack(wish, trade, "usable only"),
        lambda packs: trade.counter.quarantine(packs, wish.reason),
        "in quarantine",
    )


@submit_operation.register
async def _resolve(wish: goods.Resolve, trade: SupplyChain) -> list[Submission]:
    return [await trade.counter.resolve(parse_id_param(IdKind.QUARANTINE, wish.quarantine, "quarantine"), wish.finding)]


@submit_operation.register
async def _recall(wish: goods.Recall, trade: SupplyChain) -> list[Submission]:
    gtin, lot = gs1.gtin(wish.gtin), gs1.lot(wish.lot)
    packs = [Pack(gtin, gs1.serial(serial), lot) for serial in wish.serials]
    return await _without_misprints(
        trade, packs, lambda packs: trade.counter.recall(gtin, lot, packs, wish.level, wish.reason), "recalled"
    )


# --- The packs that an operation names --------------------------------------------------------------------------------


def _numbered(wish: goods.NumberedPacks) -> list[Pack]:
    """Return the individual packs, normalised."""
    if not wish.serials:
        raise TradeError("request.invalid", "name the packs' serial numbers", "serials")
    gtin, lot = gs1.gtin(wish.gtin), None if wish.lot is None else gs1.lot(wish.lot)
    return [Pack(gtin, gs1.serial(serial), lot) for serial in wish.serials]


def _counted_lot(wish: goods.Packs) -> tuple[str, str]:
    """Return GTIN and lot of a quantity, normalised."""
    if wish.serials or wish.lot is None:
        raise TradeError("request.invalid", "a quantity requires a lot, and no serial numbers", "quantity")
    return gs1.gtin(wish.gtin), gs1.lot(wish.lot)


def _each_pack(
    wish: goods.Packs, trade: SupplyChain, preference: Preference, inside: bytes | None = None
) -> list[Pack]:
    """Return the packs one by one. A quantity is taken from the unpacked stock, or from ``inside`` a holding."""
    if wish.quantity is None:
        return _numbered(wish)
    return trade.lot_stock.choose(*_counted_lot(wish), wish.quantity, preference, inside)


def _all_packs(wish: goods.Goods, trade: SupplyChain, inside: bytes | None = None) -> list[Pack]:
    """Return the packs of all products."""
    counted = [_counted_lot(packs) for packs in wish.packs if packs.quantity is not None]
    if len(set(counted)) < len(counted):
        raise TradeError("request.invalid", "give one quantity for each lot", "packs")
    return [pack for packs in wish.packs for pack in _each_pack(packs, trade, "usable first", inside)]


def _labels(wish: goods.Goods) -> list[str]:
    """Return the containers' SSCCs."""
    return [gs1.sscc(label) for label in wish.containers]


def _lot_of_pack(wish: goods.Single) -> tuple[str, str]:
    """Return GTIN and lot of a pack without a serial number, normalised."""
    if wish.lot is None:
        raise TradeError("request.invalid", "name the serial number, or at least the lot", "serial")
    return gs1.gtin(wish.gtin), gs1.lot(wish.lot)


def _one_pack(wish: goods.Single, of_lot: Callable[[str, str], Pack] | None = None) -> Pack:
    """Return the normalised pack. ``of_lot`` finds one that has no serial number."""
    if wish.serial is not None:
        lot = None if wish.lot is None else gs1.lot(wish.lot)
        return Pack(gs1.gtin(wish.gtin), gs1.serial(wish.serial), lot, wish.expiry)
    if of_lot is None:
        raise TradeError("request.invalid", "name the serial number", "serial")
    return of_lot(*_lot_of_pack(wish))._replace(expiry=wish.expiry)


def _from_stock(wish: goods.Single, trade: SupplyChain) -> Pack:
    """Return the pack, or any usable one of its lot if these have no serial numbers."""
    return _one_pack(wish, lambda gtin, lot: trade.lot_stock.choose_for_dispensing(gtin, lot, 1)[0])


def _lot_name(wish: goods.Lot) -> tuple[str, str]:
    """Return the normalised GTIN and lot number."""
    return gs1.gtin(wish.gtin), gs1.lot(wish.lot)


async def _without_misprints(
    trade: SupplyChain, packs: list[Pack], stop: Callable[[list[Pack]], Awaitable[list[Submission]]], done_to: str
) -> list[Submission]:
    """Stop packs from being used, even if some of the named packs do not exist.

    Raises:
        TradeError: some packs are unknown; the others were stopped. Or nothing could be done.
    """
    refused = await trio.to_thread.run_sync(_misprints, trade, packs)
    known = [pack for pack in packs if pack not in refused]
    if not refused or not known:
        return await stop(packs)
    for done in await stop(known):
        await trade.settlement.wait_for(done.transaction)
    first, serials = next(iter(refused.values())), [pack.serial for pack in refused]
    named = ", ".join(serials[:MISPRINTS_SHOWN_MAX]) + (", …" if len(serials) > MISPRINTS_SHOWN_MAX else "")
    detail = f"{len(refused)} of {len(packs)} packs are not on the ledger as named: {named}. The others are {done_to}"
    raise TradeError(first.code, detail, first.field)


def _misprints(trade: SupplyChain, packs: list[Pack]) -> dict[Pack, TradeError]:
    """Return the packs that are not on the ledger as named, each with the reason."""
    refused: dict[Pack, TradeError] = {}
    for pack in packs:
        try:
            trade.stock.unit(pack)
        except TradeError as error:
            refused[pack] = error
    return refused
