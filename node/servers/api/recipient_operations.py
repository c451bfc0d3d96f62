"""Runs the operations that say who has an item. They make a transaction only if it leaves or enters the stock.

A recall must find everybody who got a product, but the ledger only knows that a pack has left the stock. So the node
keeps a register of *items*: each is a pack or device with its *recipient*, a patient or a ward. A ``label`` is what is
printed on it. An item with a ``commitment`` stands for a dispensing on the ledger. Operations that have no recipient,
such as shipping, go straight to ``product_operations``.

Giving an item to a patient takes one of these ways:

* The register already has it, such as for a ward, or for the wrong patient (``instead_of``). It is *passed on* from
  that entry (its ``source``), without a transaction.
* Its manufacturer is no member, so the ledger cannot know it. It is only recorded here. The user must say
  ``unverified`` or ``past``, so that nobody takes that for a passed check.
* With ``past``, the patient already has it. No verdict may refuse that, because a recalled pack is the very one that
  must be recorded. The node then takes it out of the stock as far as the ledger agrees.
* It is an implant whose serial number is unknown. Only its lot is recorded, because the node must not guess a unit.
* With ``part``, she gets some of its contents, and the pack stays where it is.
* Otherwise it is dispensed from the stock, with a transaction.

Example: the pharmacy issues a pack to a ward, which is a transaction. The ward gives it to a patient, which changes
only the register. An undo of that second step also needs no transaction, because the pack does not return to the stock.
"""

from contextlib import suppress

from msgspec.structs import replace

from caretrace.operations import goods
from node.hospital.member.threads import in_thread
from node.hospital.supply_chain.dispensing import WARD
from node.hospital.supply_chain.labels import PackLabel
from node.hospital.supply_chain.recipient_store import GivenItem
from node.hospital.supply_chain.sending import Submission
from node.hospital.supply_chain.stock import Pack, SupplyChainError, check_expiry_matches_lot
from node.hospital.supply_chain.wiring import SupplyChainComponents
from node.servers.api.product_operations import ISSUED_MAX, dispense_from_stock, submit_operation, undo_on_ledger
from node.servers.api.responses import parse_did_param

ToPatient = goods.Dispense | goods.Implant


async def record_or_submit(operation: goods.Form, trade: SupplyChainComponents, by: bytes = b"") -> list[Submission]:
    """Run any supply chain operation, ``by`` a practitioner or the operator. Return its transactions, if it has any."""
    match operation:
        case goods.Dispense(part=True):
            await in_thread(_give_part, operation, trade, by)
            return []
        case goods.Undo(part=True):
            await in_thread(_undo_part, operation, trade)
            return []
        case goods.Dispense() | goods.Implant():
            return await _give_to_patient(operation, trade, by)
        case goods.Issue() if _is_unverifiable(operation, trade):
            await in_thread(_issue_unverified, operation, trade)
            return []
        case goods.Recall() if _is_unverifiable(operation, trade):
            hint = "enter the published recall at this hospital: add --local and --reference"
            raise _no_member(_labels(operation)[0], hint)
        case goods.TakeBack():
            return await _take_back(operation, trade)
        case goods.Undo():
            return await _undo(operation, trade, by)
    return await submit_operation(operation, trade)


def _labels(operation: goods.Single | goods.Packs | goods.Recall) -> list[PackLabel]:
    """Return a label for each serial number, or else the one of the lot."""
    expiry = operation.expiry if isinstance(operation, goods.Single | goods.Issue) else None
    serials = [operation.serial] if isinstance(operation, goods.Single) else [*dict.fromkeys(operation.serials)]
    labels = [PackLabel(operation.gtin, operation.lot, serial, expiry).normalised() for serial in serials or [None]]
    if not (labels[0].serial or labels[0].lot):
        raise SupplyChainError("request.invalid", "name the serial number, or at least the lot", "serial")
    return labels


def _is_unverifiable(operation: goods.Packs | goods.Recall, trade: SupplyChainComponents) -> bool:
    return all(map(trade.off_ledger.is_unverifiable, _labels(operation)))


def _no_member(
    label: PackLabel, hint: str = "check the pack in another way, then record it for recalls with --unverified"
) -> SupplyChainError:
    detail = f"no member of this network makes the product {label.gtin}, so the ledger does not know its packs"
    code, field = ("product.no_series", "serial") if label.serial else ("product.no_lot", "lot")
    return SupplyChainError(code, detail, field, hint)


def _issue_unverified(operation: goods.Issue, trade: SupplyChainComponents) -> None:
    labels = _labels(operation)
    if bool(operation.serials) == bool(operation.quantity) or (operation.quantity or len(labels)) > ISSUED_MAX:
        detail = f"name up to {ISSUED_MAX} packs, by either their serial numbers or a quantity"
        raise SupplyChainError("request.invalid", detail, "serials")
    if not operation.unverified:
        raise _no_member(labels[0])
    trade.stock_store.dispensings.ward(operation.ward)
    trade.off_ledger.dispense(labels * (operation.quantity or 1), GivenItem(ward=operation.ward))


# --- To a patient -----------------------------------------------------------------------------------------------------


async def _give_to_patient(operation: ToPatient, trade: SupplyChainComponents, by: bytes) -> list[Submission]:
    (label,) = _labels(operation)
    patient = parse_did_param(operation.patient, "patient")
    recipient = GivenItem(patient=patient, pharmacist=by, is_implant=isinstance(operation, goods.Implant))
    submitted = list[Submission]()
    if not await in_thread(_pass_on, operation, label, recipient, trade):
        stored = await in_thread(_as_stored, recipient, trade, reads_only=True)
        submitted = await _give_new(operation, label, stored, trade)
    # Any other item was checked against the recalls just now.
    if operation.past or operation.instead_of or (recipient.is_implant and not submitted):
        trade.on_recalls_changed()
    return submitted


def _as_stored(recipient: GivenItem, trade: SupplyChainComponents) -> GivenItem:
    """Leave out the patient of an implant if she may not be named. This blocks."""
    if not recipient.is_implant:
        return recipient
    return replace(recipient, patient=trade.implants.patient_to_store(recipient.patient))


def _pass_on(operation: ToPatient, label: PackLabel, recipient: GivenItem, trade: SupplyChainComponents) -> bool:
    """Give the patient an item that is recorded for a ward or for the wrong person. Return whether there is one."""
    with trade.recipients.store.changing:
        source = _find_source(operation, label, recipient, trade)
        if source is None:
            return False
        if source.is_implant:
            recipient = replace(recipient, is_implant=True)
        contents = _contents(source, trade)
        if not (operation.past or operation.instead_of):
            trade.off_ledger.require_usable(label, source)
            for each in contents:
                trade.off_ledger.require_usable(PackLabel(each.gtin, each.lot, each.serial), each)
        for each in (*contents, source):
            trade.recipients.pass_on(each, _as_stored(recipient, trade))
        return True


def _find_source(
    operation: ToPatient, label: PackLabel, recipient: GivenItem, trade: SupplyChainComponents
) -> GivenItem | None:
    """Return the entry that an operation replaces. This blocks.

    Raises:
        SupplyChainError: the patient or the ward that it names does not have the item.
    """
    if label.serial:
        items = [each for each in [trade.recipients.with_serial(label)] if each and not each.is_returned]
    elif operation.from_ward and not operation.instead_of:
        items = trade.recipients.last_on_ward(label, operation.from_ward)
    elif operation.instead_of or operation.past:
        items = trade.recipients.without_serial(label)
    else:
        return None
    if operation.instead_of:
        charts = trade.recipients.charts_of(parse_did_param(operation.instead_of, "instead_of"))
        items = [each for each in items if each.patient in charts]
    elif operation.from_ward:
        items = [each for each in items if each.ward.casefold() == operation.from_ward.casefold()]
    else:
        return next((each for each in items if _is_free_for(each, recipient, is_past=operation.past)), None)
    if not items:
        who = "that patient" if operation.instead_of else f"the ward {operation.from_ward}"
        hint = "see who has packs of this lot: caretrace product lot"
        raise SupplyChainError("product.not_dispensed", f"{label.describe()} is not recorded for {who}", "serial", hint)
    return items[0]


def _is_free_for(item: GivenItem, recipient: GivenItem, *, is_past: bool) -> bool:
    """Tell whether an item goes on to a patient although nobody has said where it comes from."""
    if not item.serial:
        # An implant that was recorded without a name is somebody else's, and a recall must go on counting it.
        is_unnamed = item.is_implant and not item.replaces
        return is_past and not (item.patient or item.ward or is_unnamed)
    if item.patient:
        return item.patient == recipient.patient and recipient.is_implant and not item.is_implant
    # If an unknown person has got this serial number, the pack in hand may be a copy.
    return is_past or item.ward not in ("", WARD)


def _contents(case: GivenItem, trade: SupplyChainComponents) -> list[GivenItem]:
    packs = trade.packaging.with_contents([Pack(case.gtin, case.serial)]) if case.series and case.serial else []
    return [item for pack in packs[1:] if (item := trade.recipients.of_unit(trade.stock.unit(pack)))]


async def _give_new(
    operation: ToPatient, label: PackLabel, recipient: GivenItem, trade: SupplyChainComponents
) -> list[Submission]:
    if trade.off_ledger.is_unverifiable(label):
        if not (operation.unverified or operation.past):
            raise _no_member(label)
        if recipient.is_implant:
            # Some devices, such as pacemakers, have no lot. Their recalls list serial numbers in its place.
            label = label._replace(lot=label.lot or label.serial)
        if not operation.past:
            await in_thread(trade.off_ledger.dispense, [label], recipient)
            return []
    elif operation.past:
        return await _record_past(label, recipient, trade)
    elif not _lacks_serial(operation, label, trade):
        return await dispense_from_stock(operation, recipient, trade)
    elif label.expiry:
        check_expiry_matches_lot(trade.lot_stock.entry(label.gtin, label.lot or ""), label.expiry)
    await in_thread(trade.off_ledger.record_fact, label, recipient)
    return []


def _lacks_serial(operation: ToPatient, label: PackLabel, trade: SupplyChainComponents) -> bool:
    is_unknown = isinstance(operation, goods.Implant) and operation.serial_unknown and not label.serial
    return is_unknown and trade.lot_stock.has_serials(label.gtin, label.lot or "")


async def _record_past(label: PackLabel, recipient: GivenItem, trade: SupplyChainComponents) -> list[Submission]:
    """Record a member's item with its contents, and then take them out of the stock as far as the ledger agrees."""
    packs = await in_thread(trade.packaging.with_contents, [Pack(label.gtin, label.serial)]) if label.serial else []
    if not label.serial:
        # Only its lot is recorded if the packs have serial numbers, or if none is in stock.
        with suppress(SupplyChainError):
            (pack,) = trade.lot_stock.choose(label.gtin, label.lot or "", 1, "usable first")
            label = label._replace(serial=pack.serial)
    labels = [label, *(PackLabel(each.gtin, None, each.serial) for each in packs[1:])]
    items = [await in_thread(trade.off_ledger.record_fact, each, recipient) for each in labels]
    return [submitted for item in items for submitted in await trade.late_dispensings.report(item)]


# --- Parts of a pack --------------------------------------------------------------------------------------------------


def _give_part(operation: goods.Dispense, trade: SupplyChainComponents, by: bytes) -> None:
    (label,) = _labels(operation)
    if operation.from_ward or operation.instead_of:
        hint = "to correct a part's patient, undo it and record it again"
        raise SupplyChainError("request.invalid", "a part comes from no ward and no other patient", "part", hint)
    if trade.off_ledger.is_unverifiable(label) and not (operation.unverified or operation.past):
        raise _no_member(label)
    trade.opened_packs.give(label, parse_did_param(operation.patient, "patient"), by, is_past=operation.past)
    if operation.past:
        trade.on_recalls_changed()


def _undo_part(operation: goods.Undo, trade: SupplyChainComponents) -> None:
    labels = _labels(operation)
    if len(labels) > 1 or (operation.quantity or 1) > 1 or operation.ward or not operation.patient:
        raise SupplyChainError("request.invalid", "name one pack, and the patient who got the part", "part")
    trade.opened_packs.undo(labels[0], parse_did_param(operation.patient, "patient"))
    trade.on_recalls_changed()


# --- Returns and mistakes ---------------------------------------------------------------------------------------------


async def _take_back(operation: goods.TakeBack, trade: SupplyChainComponents) -> list[Submission]:
    (label,) = _labels(operation)
    if operation.patient and operation.ward:
        raise SupplyChainError("request.invalid", "give a patient or a ward, never both", "ward")
    if (operation.patient or operation.ward) and not label.serial:
        items = await in_thread(_last_given, label, operation.patient, operation.ward, operation.quantity, trade)
    elif operation.quantity > 1:
        raise SupplyChainError("request.invalid", "a quantity needs a patient or a ward, and no serial", "quantity")
    else:
        items = await in_thread(_with_serials, [label], trade)
    if items and not (label.serial and items[0].commitment):
        return await trade.dispensing.take_back_items(items)
    return await submit_operation(operation, trade)


async def _undo(operation: goods.Undo, trade: SupplyChainComponents, by: bytes) -> list[Submission]:
    named = {operation.patient, operation.ward} - {None}
    # With a quantity, one recipient may be named. Without one, none.
    if len(named) > (operation.quantity is not None) or (named and operation.serials):
        raise SupplyChainError(
            "request.invalid", "give a patient or a ward only with a quantity, and never both", "quantity"
        )
    labels = _labels(operation)
    if named and operation.quantity:
        items = await in_thread(_last_given, labels[0], operation.patient, operation.ward, operation.quantity, trade)
    else:
        items = await in_thread(_with_serials, labels, trade)
    # These are undone in the register alone: a ward has passed them on, or the ledger never had their dispensing.
    local = [each for each in items if each.from_ward or not each.commitment]
    if not (named or local):
        return await undo_on_ledger(operation, trade, by)
    if len(items) < len(labels):
        raise SupplyChainError("product.not_dispensed", "this member has not dispensed all of these packs", "serial")
    contents = await in_thread(lambda: [each for case in local for each in _contents(case, trade) if each not in local])
    await in_thread(trade.off_ledger.undo, labels[0], local, by)
    await in_thread(trade.off_ledger.undo, labels[0]._replace(lot=None), contents, by)
    trade.on_recalls_changed()
    packs = [_pack_of(each, trade) for each in items if each.commitment and not each.from_ward]
    return await trade.undo_service.undo(await in_thread(trade.packaging.with_contents, packs), by) if packs else []


def _with_serials(labels: list[PackLabel], trade: SupplyChainComponents) -> list[GivenItem]:
    return [*filter(None, map(trade.recipients.with_serial, labels))]


def _last_given(
    label: PackLabel, did: str | None, ward: str | None, quantity: int, trade: SupplyChainComponents
) -> list[GivenItem]:
    """Return the last items without serial numbers that a patient or a ward got, or raise ``SupplyChainError``."""
    patient = parse_did_param(did, "patient") if did else b""
    if not trade.recipients.stored_of_lot(label.gtin, label.lot or ""):
        trade.lot_stock.entry(label.gtin, label.lot or "")  # Names a mistyped lot.
    return trade.recipients.last_given(label, quantity, patient, ward or "")


def _pack_of(item: GivenItem, trade: SupplyChainComponents) -> Pack:
    return Pack(item.gtin, item.serial) if item.serial else trade.lot_stock.pack_of(item.gtin, item.lot, item.unit)
