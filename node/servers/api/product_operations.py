"""Runs the supply chain operations that ``caretrace.operations.goods`` declares.

``submit_operation`` has a handler for each kind of operation. It turns what the user has named into packs, and lets the
node's supply chain components (``trade``) submit the transactions. It returns them, usually before their commit. Most
requests come through ``recipient_operations``, which handles those that also say who has an item. The pharmacy's page
for receiving goods calls ``submit_operation`` directly.

Goods are named in three ways: by serial numbers, as a ``quantity`` of a lot, or as containers by their SSCC (here
``labels``). A *case* is a pack with its own serial number that contains other packs. A *holding* is goods that the
ledger keeps together, such as a shipment. Packs without serial numbers get placeholders, so the node can pick any of
them.

* An operation on a case usually covers its contents. One unusable pack stops the dispensing of its whole case, before
  any transaction is sent.
* A quantity of a recalled lot with serial numbers must be the whole unpacked stock. Otherwise the node would have to
  guess which of the recalled packs are meant.
* A recall or a quarantine is urgent. So a *misprint*, a pack that is not on the ledger as named, does not stop it. The
  other packs are stopped first, and the error then names the misprints.

Example: a recall names 100 serial numbers, and one has a typing error. The node recalls 99 packs, waits for the commit,
and then answers "1 of 100 packs are not on the ledger as named", with that number.
"""

from collections.abc import Awaitable, Callable
from functools import singledispatch

import trio

from caretrace.answers.product import RecallPreview
from caretrace.operations import goods
from caretrace.protocol import gs1
from caretrace.protocol.ids import IdKind
from node.hospital.supply_chain.lot_stock import Preference
from node.hospital.supply_chain.operations import ShippingAgreement
from node.hospital.supply_chain.recipient_store import GivenItem
from node.hospital.supply_chain.sending import Submission
from node.hospital.supply_chain.serials import is_placeholder_serial, placeholder_serials
from node.hospital.supply_chain.stock import Pack, SupplyChainError
from node.hospital.supply_chain.wiring import SupplyChainComponents
from node.servers.api.responses import parse_id_param

ISSUED_MAX = 500
CONTENTS_MAX = 500
MISPRINTS_SHOWN_MAX = 10


@singledispatch
async def submit_operation(operation: goods.Form, _trade: SupplyChainComponents) -> list[Submission]:
    """Submit the transactions of a supply chain operation."""
    raise TypeError(f"{type(operation).__name__} is not a complete supply chain operation")


@submit_operation.register
async def _commission(operation: goods.Commission, trade: SupplyChainComponents) -> list[Submission]:
    if operation.lot is None:
        raise SupplyChainError("request.invalid", "name the lot of the packs", "lot")
    if operation.quantity is not None:
        return [
            await trade.shipping.commission(
                *_counted_lot(operation), operation.expiry_s, placeholder_serials(operation.quantity)
            )
        ]
    serials = [pack.serial for pack in _numbered(operation)]
    if any(map(is_placeholder_serial, serials)):
        raise SupplyChainError(
            "product.serials", "this serial number format is reserved for packs without serial numbers", "serials"
        )
    return [
        await trade.shipping.commission(gs1.gtin(operation.gtin), gs1.lot(operation.lot), operation.expiry_s, serials)
    ]


@submit_operation.register
async def _packing(operation: goods.Packing, trade: SupplyChainComponents) -> list[Submission]:
    return await trade.contents.put_in(await _all_packs(operation, trade), _labels(operation), gs1.sscc(operation.sscc))


@submit_operation.register
async def _unpack(operation: goods.Unpack, trade: SupplyChainComponents) -> list[Submission]:
    labels = _labels(operation)
    sscc = gs1.sscc(operation.sscc)
    if operation.packs or labels:
        packs = await _all_packs(operation, trade, trade.stock.container(sscc).holding)
        return await trade.contents.take_out(packs, labels, sscc)
    return [await trade.shipping.unpack(sscc)]


@submit_operation.register
async def _ship(operation: goods.Ship, trade: SupplyChainComponents) -> list[Submission]:
    agreed = ShippingAgreement(tuple(operation.documents), operation.price, operation.until_s)
    return [await trade.shipping.ship(await _all_packs(operation, trade), _labels(operation), operation.to, agreed)]


@submit_operation.register
async def _receive(operation: goods.Receive, trade: SupplyChainComponents) -> list[Submission]:
    shipment = parse_id_param(IdKind.HOLDING, operation.shipment, "shipment")
    packs = await _all_packs(operation, trade, shipment)
    labels = _labels(operation)
    if not packs and not labels:
        return [await trade.shipping.receive(shipment, accept=operation.accept)]
    if not operation.accept:
        raise SupplyChainError(
            "request.invalid", "a shipment, or what is left of it, can only be sent back as a whole", "accept"
        )
    return await trade.partial_shipments.receive(shipment, trade.partial_shipments.inside(shipment, packs, labels))


@submit_operation.register
async def _cancel(operation: goods.Cancel, trade: SupplyChainComponents) -> list[Submission]:
    shipment = parse_id_param(IdKind.HOLDING, operation.shipment, "shipment")
    goods = trade.partial_shipments.inside(shipment, await _all_packs(operation, trade, shipment), _labels(operation))
    return await trade.partial_shipments.cancel(shipment, goods)


@submit_operation.register
async def _loss(operation: goods.Loss, trade: SupplyChainComponents) -> list[Submission]:
    return await trade.partial_shipments.report_loss(parse_id_param(IdKind.HOLDING, operation.shipment, "shipment"))


async def dispense_from_stock(
    operation: goods.Single, recipient: GivenItem, trade: SupplyChainComponents
) -> list[Submission]:
    """Dispense a pack, with its contents, to a patient. ``recipient_operations`` has the other ways to a patient."""
    return [
        await trade.dispensing.dispense(
            pack, recipient.patient, is_implant=recipient.is_implant, by=recipient.pharmacist
        )
        for pack in await _with_usable_contents([_from_stock(operation, trade)], trade)
    ]


@submit_operation.register
async def _issue(operation: goods.Issue, trade: SupplyChainComponents) -> list[Submission]:
    if (operation.quantity or len(operation.serials)) > ISSUED_MAX:
        raise SupplyChainError("request.invalid", f"a ward gets at most {ISSUED_MAX} packs at once", "serials")
    packs = (
        trade.lot_stock.choose_for_dispensing(*_counted_lot(operation), operation.quantity)
        if operation.quantity
        else _numbered(operation)
    )
    packs = [pack._replace(expiry=operation.expiry) for pack in packs]
    return await trade.dispensing.issue(await _with_usable_contents(packs, trade), operation.ward)


@submit_operation.register
async def _take_back(operation: goods.TakeBack, trade: SupplyChainComponents) -> list[Submission]:
    return [await trade.dispensing.take_back(pack) for pack in await _with_contents([_one_pack(operation)], trade)]


@submit_operation.register
async def undo_on_ledger(operation: goods.Undo, trade: SupplyChainComponents, by: bytes = b"") -> list[Submission]:
    """Put packs back into stock, ``by`` a practitioner or the operator."""
    if operation.quantity is None:
        return await trade.undo_service.undo(await _with_contents(_numbered(operation), trade), by)
    return await trade.undo_service.undo(trade.lot_stock.ended_last(*_counted_lot(operation), operation.quantity))


@submit_operation.register
async def _uncommission(operation: goods.Uncommission, trade: SupplyChainComponents) -> list[Submission]:
    return [await trade.undo_service.uncommission(_one_pack(operation, trade.lot_stock.commissioned_last))]


@submit_operation.register
async def _correct_lot(operation: goods.CorrectLot, trade: SupplyChainComponents) -> list[Submission]:
    if operation.serial is None:
        old = trade.lot_stock.entry(*_lot_of_pack(operation))
    else:
        _, old = trade.stock.series_and_lot(trade.stock.unit(_one_pack(operation)).series)
    lot = old.lot if operation.new_lot is None else gs1.lot(operation.new_lot)
    if lot == old.lot and operation.new_expiry_s is not None and operation.new_expiry_s != old.expiry_s:
        return await trade.lots.correct_expiry(old, operation.new_expiry_s)
    pack = _one_pack(operation, trade.lot_stock.commissioned_last)
    return [await trade.lots.correct(pack, lot, operation.new_expiry_s)]


@submit_operation.register
async def _derive(operation: goods.Derive, trade: SupplyChainComponents) -> list[Submission]:
    return await trade.lots.derive(_lot_name(operation), [_lot_name(source) for source in operation.sources])


@submit_operation.register
async def _scan(operation: goods.Scan, trade: SupplyChainComponents) -> list[Submission]:
    return [await trade.dispensing.scan(_one_pack(operation))]


@submit_operation.register
async def _decommission(operation: goods.Decommission, trade: SupplyChainComponents) -> list[Submission]:
    return await trade.dispensing.decommission(
        await _each_pack(operation, trade, "quarantined first"), operation.ending
    )


@submit_operation.register
async def _quarantine(operation: goods.Quarantine, trade: SupplyChainComponents) -> list[Submission]:
    return await _without_misprints(
        trade,
        await _each_pack(operation, trade, "usable only"),
        lambda packs: trade.dispensing.quarantine(packs, operation.reason),
        "in quarantine",
    )


@submit_operation.register
async def _resolve(operation: goods.Resolve, trade: SupplyChainComponents) -> list[Submission]:
    return [
        await trade.dispensing.resolve(
            parse_id_param(IdKind.QUARANTINE, operation.quarantine, "quarantine"), operation.finding
        )
    ]


@submit_operation.register
async def _recall(operation: goods.Recall, trade: SupplyChainComponents) -> list[Submission]:
    gtin, lot, named = _recalled_packs(operation)
    terms = (operation.level, operation.reason)

    async def recall(packs: list[Pack]) -> list[Submission]:
        if not operation.with_contents:
            return await trade.dispensing.recall(gtin, lot, packs, *terms)
        plan = await trio.to_thread.run_sync(trade.recall_planner.plan, gtin, lot, packs)
        is_repeated = await trio.to_thread.run_sync(trade.recall_planner.is_recalled, plan.named, operation.level)
        submitted = []
        for scope in plan.contents if is_repeated and plan.contents else [plan.named, *plan.contents]:
            submitted += await trade.dispensing.recall(scope.lot.gtin, scope.lot.lot, scope.packs, *terms)
        return submitted

    return await _without_misprints(trade, named, recall, "recalled")


def preview_recall(operation: goods.Recall, trade: SupplyChainComponents) -> RecallPreview:
    """Count what a recall would stop. Like the recall, it leaves misprinted serial numbers out. This blocks."""
    gtin, lot, packs = _recalled_packs(operation)
    misprints = _misprints(trade, packs)
    known = [pack for pack in packs if pack not in misprints]
    return trade.recall_planner.preview(trade.recall_planner.plan(gtin, lot, known or packs))


def _recalled_packs(operation: goods.Recall) -> tuple[str, str, list[Pack]]:
    gtin = gs1.gtin(operation.gtin)
    lot = gs1.lot(operation.lot)
    return gtin, lot, [Pack(gtin, gs1.serial(serial), lot) for serial in operation.serials]


# --- The packs that an operation names --------------------------------------------------------------------------------


def _numbered(operation: goods.NumberedPacks) -> list[Pack]:
    """Return the individual packs, normalised."""
    if not operation.serials:
        raise SupplyChainError("request.invalid", "name the packs' serial numbers", "serials")
    gtin = gs1.gtin(operation.gtin)
    lot = None if operation.lot is None else gs1.lot(operation.lot)
    return [Pack(gtin, gs1.serial(serial), lot) for serial in operation.serials]


async def _with_contents(packs: list[Pack], trade: SupplyChainComponents) -> list[Pack]:
    """Return the packs, followed by the contents of those that are cases."""
    return await trio.to_thread.run_sync(trade.packaging.with_contents, packs)


async def _with_usable_contents(packs: list[Pack], trade: SupplyChainComponents) -> list[Pack]:
    """Return the same for dispensing. One unusable pack stops its whole case, before any of it is dispensed."""
    await trio.to_thread.run_sync(trade.packaging.require_no_recalled_contents, packs)
    everything = await _with_contents(packs, trade)
    if len(everything) > len(packs) + CONTENTS_MAX:
        detail = f"these cases contain more than {CONTENTS_MAX} packs: name fewer cases, or the packs in them"
        raise SupplyChainError("request.invalid", detail, "serials")
    if everything != packs:
        for pack in everything:
            trade.dispensing.check_usable(pack)
    return everything


def _counted_lot(operation: goods.Packs) -> tuple[str, str]:
    """Return GTIN and lot of a quantity, normalised."""
    if operation.serials or operation.lot is None:
        raise SupplyChainError("request.invalid", "a quantity requires a lot, and no serial numbers", "quantity")
    return gs1.gtin(operation.gtin), gs1.lot(operation.lot)


async def _each_pack(
    operation: goods.Packs, trade: SupplyChainComponents, preference: Preference, inside: bytes | None = None
) -> list[Pack]:
    """Return the packs one by one. A quantity is taken from the unpacked stock, or from ``inside`` a holding."""
    if operation.quantity is None:
        return await _with_contents(_numbered(operation), trade)
    gtin, lot = _counted_lot(operation)
    is_recalled = trade.lot_stock.entry(gtin, lot).level is not None
    if is_recalled and inside is None and trade.lot_stock.has_serials(gtin, lot):
        packs = await trio.to_thread.run_sync(_whole_shelf, gtin, lot, operation.quantity, trade)
        return await _with_contents(packs, trade)
    return trade.lot_stock.choose(gtin, lot, operation.quantity, preference, inside)


def _whole_shelf(gtin: str, lot: str, counted: int, trade: SupplyChainComponents) -> list[Pack]:
    """Return all unpacked packs of a lot, if that many were counted. So no serial number is guessed. This blocks."""
    # The ledger may still have a pack in stock that was recorded for a patient after its recall.
    given = {series: trade.recipients.dispensed_numbers(series) for series in trade.lot_stock.series(gtin, lot)}
    unpacked = trade.lot_stock.unpacked(gtin, lot)
    packs = [pack for unit, pack in unpacked.items() if unit.number not in given[unit.series]]
    if len(packs) == counted:
        return packs
    detail = f"the unpacked stock of lot {lot} is {len(packs)}, not {counted}"
    hint = f"name the serial numbers, or give --quantity {len(packs)} if you have them all"
    raise SupplyChainError("product.serial_needed", detail, "quantity", hint if packs else "caretrace product stock")


async def _all_packs(operation: goods.Goods, trade: SupplyChainComponents, inside: bytes | None = None) -> list[Pack]:
    """Return the packs of all products."""
    counted = [_counted_lot(packs) for packs in operation.packs if packs.quantity is not None]
    if len(set(counted)) < len(counted):
        raise SupplyChainError("request.invalid", "give one quantity for each lot", "packs")
    # A pack may be named beside its case.
    found = [pack for packs in operation.packs for pack in await _each_pack(packs, trade, "usable first", inside)]
    return list(dict.fromkeys(found))


def _labels(operation: goods.Goods) -> list[str]:
    """Return the containers' SSCCs."""
    return [gs1.sscc(label) for label in operation.containers]


def _lot_of_pack(operation: goods.Single) -> tuple[str, str]:
    """Return GTIN and lot of a pack without a serial number, normalised."""
    if operation.lot is None:
        raise SupplyChainError("request.invalid", "name the serial number, or at least the lot", "serial")
    return gs1.gtin(operation.gtin), gs1.lot(operation.lot)


def _one_pack(operation: goods.Single, of_lot: Callable[[str, str], Pack] | None = None) -> Pack:
    """Return the normalised pack. ``of_lot`` finds one that has no serial number."""
    if operation.serial is not None:
        lot = None if operation.lot is None else gs1.lot(operation.lot)
        return Pack(gs1.gtin(operation.gtin), gs1.serial(operation.serial), lot, operation.expiry)
    if of_lot is None:
        raise SupplyChainError("request.invalid", "name the serial number", "serial")
    return of_lot(*_lot_of_pack(operation))._replace(expiry=operation.expiry)


def _from_stock(operation: goods.Single, trade: SupplyChainComponents) -> Pack:
    """Return the pack, or any usable one of its lot if these have no serial numbers."""
    return _one_pack(operation, lambda gtin, lot: trade.lot_stock.choose_for_dispensing(gtin, lot, 1)[0])


def _lot_name(operation: goods.Lot) -> tuple[str, str]:
    """Return the normalised GTIN and lot number."""
    return gs1.gtin(operation.gtin), gs1.lot(operation.lot)


async def _without_misprints(
    trade: SupplyChainComponents,
    packs: list[Pack],
    stop: Callable[[list[Pack]], Awaitable[list[Submission]]],
    done_to: str,
) -> list[Submission]:
    """Stop packs from being used, even if some of the named packs do not exist.

    Raises:
        SupplyChainError: some packs are unknown; the others were stopped. Or nothing could be done.
    """
    refused = await trio.to_thread.run_sync(_misprints, trade, packs)
    known = [pack for pack in packs if pack not in refused]
    if not refused or not known:
        return await stop(packs)
    for done in await stop(known):
        await trade.commit_waiter.wait_for(done.transaction)
    first = next(iter(refused.values()))
    serials = [pack.serial for pack in refused]
    named = ", ".join(serials[:MISPRINTS_SHOWN_MAX]) + (", …" if len(serials) > MISPRINTS_SHOWN_MAX else "")
    detail = f"{len(refused)} of {len(packs)} packs are not on the ledger as named: {named}. The others are {done_to}"
    raise SupplyChainError(first.code, detail, first.field)


def _misprints(trade: SupplyChainComponents, packs: list[Pack]) -> dict[Pack, SupplyChainError]:
    """Return the packs that are not on the ledger as named, each with the reason."""
    refused: dict[Pack, SupplyChainError] = {}
    for pack in packs:
        try:
            trade.stock.unit(pack)
        except SupplyChainError as error:
            refused[pack] = error
    return refused
