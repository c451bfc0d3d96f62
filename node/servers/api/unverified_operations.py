"""Runs the supply chain operations on goods whose manufacturer is no member. They make no transaction."""

from caretrace.operations import goods
from node.hospital.member.threads import in_thread
from node.hospital.supply_chain.sending import Submission
from node.hospital.supply_chain.stock import SupplyChainError
from node.hospital.supply_chain.unverified import PackLabel
from node.hospital.supply_chain.wiring import SupplyChainComponents
from node.servers.api.product_operations import ISSUED_MAX, submit_operation
from node.servers.api.responses import parse_did_param

_NO_MEMBER = "no member of this network makes the product {}, so the ledger does not know its packs"


async def record_or_submit(operation: goods.Form, trade: SupplyChainComponents) -> list[Submission]:
    """Record an operation on unverified packs at this node, or else submit its transactions."""
    match operation:
        case goods.Dispense() | goods.Implant() | goods.Issue() if _is_unverifiable(operation, trade):
            if not operation.unverified:
                return await _explain_refusal(operation, trade)
            await in_thread(_dispense, operation, trade)
            if isinstance(operation, goods.Implant):
                trade.on_recalls_changed()
            return []
        case goods.Recall() if _is_unverifiable(operation, trade):
            hint = "enter the published recall at this hospital: add --local and --reference"
            code = "product.no_series" if operation.serials else "product.no_lot"
            raise SupplyChainError(code, _NO_MEMBER.format(operation.gtin), "gtin", hint)
        case goods.TakeBack() if await in_thread(_take_back, operation, trade):
            return []
        case goods.Undo() if await in_thread(_undo, operation, trade):
            return []
    return await submit_operation(operation, trade)


def _labels(operation: goods.Single | goods.Packs | goods.Recall) -> list[PackLabel]:
    """Return a label for each serial number, or else the one of the lot."""
    expiry = operation.expiry if isinstance(operation, goods.Single | goods.Issue) else None
    serials = [operation.serial] if isinstance(operation, goods.Single) else [*dict.fromkeys(operation.serials)]
    return [PackLabel(operation.gtin, operation.lot, serial, expiry).normalised() for serial in serials or [None]]


def _is_unverifiable(operation: goods.Single | goods.Packs | goods.Recall, trade: SupplyChainComponents) -> bool:
    return all(map(trade.unverified.is_unverifiable, _labels(operation)))


async def _explain_refusal(operation: goods.Single | goods.Packs, trade: SupplyChainComponents) -> list[Submission]:
    """Refuse a pack with the code that programs know, and name the cause."""
    try:
        return await submit_operation(operation, trade)
    except SupplyChainError as error:
        if error.code not in ("product.no_series", "product.no_lot"):
            raise
        hint = "check the pack in another way, then record it for recalls with --unverified"
        raise SupplyChainError(error.code, _NO_MEMBER.format(operation.gtin), error.field, hint) from None


def _dispense(operation: goods.Dispense | goods.Implant | goods.Issue, trade: SupplyChainComponents) -> None:
    labels = _labels(operation)
    if isinstance(operation, goods.Issue):
        if bool(operation.serials) == bool(operation.quantity) or (operation.quantity or len(labels)) > ISSUED_MAX:
            detail = f"name up to {ISSUED_MAX} packs, by either their serial numbers or a quantity"
            raise SupplyChainError("request.invalid", detail, "serials")
        trade.unverified.dispense(labels * (operation.quantity or 1), ward=operation.ward)
        return
    patient = parse_did_param(operation.patient, "patient")
    if isinstance(operation, goods.Implant):
        trade.implants.require_permission_to_record(patient)
        trade.unverified.implant(labels[0], patient, is_past=operation.past)
    else:
        trade.unverified.dispense(labels, patient=patient)


def _take_back(operation: goods.TakeBack, trade: SupplyChainComponents) -> bool:
    """Return whether the pack was dispensed unverified. Its manufacturer may have joined since."""
    (label,) = _labels(operation)
    pack = trade.unverified.find(label)
    if operation.patient and not label.serial:
        packs = trade.unverified.given_to(label, patient=parse_did_param(operation.patient, "patient"))
        pack = next(iter(packs), None)
    if pack:
        trade.unverified.take_back(pack)
    return pack is not None


def _undo(operation: goods.Undo, trade: SupplyChainComponents) -> bool:
    """Return whether the packs were dispensed unverified."""
    labels = _labels(operation)
    packs = [*map(trade.unverified.find, labels)]
    if operation.quantity and not operation.serials:
        patient = parse_did_param(operation.patient, "patient") if operation.patient else b""
        newest = iter(trade.unverified.given_to(labels[0], patient=patient, ward=operation.ward or ""))
        packs = [next(newest, None) for _ in range(operation.quantity)]
    if any(packs):
        trade.unverified.undo(labels[0], packs)
    return any(packs)
