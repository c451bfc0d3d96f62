"""The rules about products: from their commission, through shipments and quarantines, to dispensing or recall.

The ledger must refuse a pack that is sold twice or recalled, without showing competitors who has which goods. So it
knows packs only by number, and their holders only by key (docs/spec/contracts/products.md):

| word | meaning |
|---|---|
| maker | a manufacturer: the member with the company prefix of a product's GTIN |
| series | packs of one lot that were *commissioned* (registered) together. The ledger has their list's Merkle root |
| unit, run | a pack, by its position in that list; a range ``[first, count]`` of positions |
| holding | loose stock, a container or a shipment. It has units and other holdings |
| holder | the key that holds an outermost holding, and so everything in it. It names no member |
| goods | what a transaction moves: *parts*, which are runs out of open holdings, and whole closed containers |
| ended | decommissioned or destroyed |

* A unit is in at most one holding, and only its holder, or the receiver of a shipment, takes it out. That is why it
  cannot be sold twice.
* Holders' keys sign first, and a member's service key signs last, to pay. That member need not own the goods.
* Recalls and quarantines are marks on the lot or the series. So they work without knowing where the units are.
* A recall never ends, and its level 1 is the gravest. A quarantine ends if the maker or a regulator clears it.

Example: a maker commissions 100 units, the run ``[0, 100]``, and ships ``[0, 10]``. Its holding keeps ``[10, 90]``, and
the shipment is a new holding. A pharmacy's key receives it and dispenses unit 3, which leaves ``[0, 3]`` and
``[4, 6]``.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import cache, partial

from msgspec.structs import replace

from caretrace.merkle import list_tree
from caretrace.protocol import gs1
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.members import AssignPrefix, SetRegulator
from caretrace.protocol.product import (
    Commission,
    CorrectLot,
    Decommission,
    Derive,
    Dispense,
    DispenseLate,
    ExposeSerial,
    Fault,
    Goods,
    GoodsPacked,
    GoodsShipped,
    GoodsUnpacked,
    LotCorrected,
    LotDerived,
    LotRecalled,
    Pack,
    Part,
    PrefixAssigned,
    Quarantine,
    QuarantineResolved,
    Reason,
    Recall,
    RecallWithReason,
    Receive,
    RegulatorAppointed,
    Resolve,
    Run,
    Scan,
    SendBack,
    SerialPosition,
    Ship,
    ShipmentAnswered,
    ShipmentSplit,
    Split,
    TakeBack,
    Uncommission,
    Undo,
    UnitDispensed,
    UnitScanned,
    UnitsCommissioned,
    UnitsEnded,
    UnitsQuarantined,
    UnitsRestored,
    UnitsWithdrawn,
    UnitTakenBack,
    Unpack,
    UnusableDispensed,
    lot_id,
    series_id,
    unit_id,
)
from caretrace.protocol.product_state import (
    COMPANY_PREFIXES,
    DERIVED_LOTS,
    ENDINGS,
    HOLDINGS,
    LOT_MAKERS,
    LOT_SERIES,
    LOTS,
    QUARANTINES,
    RECALL_REASONS,
    REGULATORS,
    SERIES,
    SOURCE_LOTS,
    UNITS,
    CompanyPrefix,
    Dispensing,
    EndingEntry,
    HoldingEntry,
    LotEntry,
    QuarantineEntry,
    Runs,
    SeriesEntry,
    Sighting,
    Stock,
    Transfer,
    contain,
    holds,
    is_orderly,
    joined,
    meet,
    unit_count,
    without,
)
from caretrace.protocol.signatures import is_sound_signing_key
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.entries import are_same_member, is_member_or_successor, load_member
from node.ledger.contracts.rule import (
    ContractError,
    ExecutionContext,
    StateChanges,
    StateOverlay,
    missing_entry_finder,
    rule,
)
from node.ledger.contracts.signers import acting_member

# --- Commissioning ----------------------------------------------------------------------------------------------------


@rule(Commission, makes=lambda transaction: lot_id(transaction.arguments.gtin, transaction.arguments.lot))
def commission(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Register new units of a lot. They are in one open holding of the maker."""
    arguments: Commission = context.arguments
    member = acting_member(context, state, position=0, count=1)
    _check_prefix(member.name, arguments.gtin, state)
    if arguments.expiry_s < context.time_s:
        raise ContractError("product.expired", "expiry_s")
    _check_holder_key(arguments.holder, "holder")
    series = series_id(arguments.gtin, arguments.root)
    lot = lot_id(arguments.gtin, arguments.lot)
    before = SERIES.get(state, series)
    if before is not None:
        raise ContractError("product.already_commissioned", "root", transaction=before.transaction.hex())
    entry = LOTS.get(state, lot) or LotEntry(
        gtin=arguments.gtin,
        lot=arguments.lot,
        member=member.name,
        expiry_s=arguments.expiry_s,
        level=None,
        recaller=None,
        recalled_ms=None,
    )
    if entry.expiry_s != arguments.expiry_s:
        raise ContractError("product.other_expiry", "expiry_s")
    holding = derived_id(context.tx_id)
    runs = (Run(0, arguments.count),)
    made = SeriesEntry(
        lot=lot,
        root=arguments.root,
        count=arguments.count,
        transaction=context.tx_id,
        height=context.height,
        time_ms=context.time_ms,
        recalled=(),
        quarantined=(),
        ended=(),
    )
    stock = _new_holding(arguments.holder, series, runs, context)
    writes = LOTS.put(entry, lot) | SERIES.put(made, series) | HOLDINGS.put(stock, holding)
    if context.version > 0:
        # A lot from protocol version 0 has no count of its series (None), and never gets one.
        others = LOT_SERIES.get(state, lot) if LOTS.get(state, lot) else 0
        writes |= {} if others is None else LOT_SERIES.put(others + 1, lot)
    event = UnitsCommissioned(series, holding, member.name, arguments.gtin, arguments.lot, arguments.count)
    changes = StateChanges(writes, (event,))
    return changes if context.version < 3 or LOTS.get(state, lot) else _with_missed_recall(changes, lot, context, state)


def _with_missed_recall(
    changes: StateChanges, lot: bytes, context: ExecutionContext, state: StateReader
) -> StateChanges:
    """Recall a new lot if it existed before, and one of its sources was recalled since. It keeps its connections."""
    draft = StateOverlay(state)
    draft.apply(changes.writes)
    recalls = _inherit_recall(draft, lot, context)
    return StateChanges(draft.writes(), (*changes.events, *recalls))


def _check_prefix(member: str, gtin: str, state: StateReader) -> None:
    try:
        gs1.gtin(gtin)
    except gs1.Gs1Error:
        raise ContractError("product.check_digit", "gtin") from None
    if not any(each.member == member and gs1.is_of_company(gtin, each.prefix) for each in COMPANY_PREFIXES.get(state)):
        raise ContractError("product.not_maker", "gtin")


@rule(Uncommission)
def uncommission(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Remove a series as if it was never made. Its serial numbers can be used again."""
    arguments: Uncommission = context.arguments
    member = acting_member(context, state, position=0, count=1)
    draft = StateOverlay(state)
    name = arguments.parts[0].series
    series = require_series(state, name)
    lot = lot_of(series, state)
    if not is_member_or_successor(member.name, lot.member, state):
        raise ContractError("product.not_authority", "signers")
    if series.recalled or lot.level is not None:
        raise ContractError("product.recalled", "parts")
    if series.quarantined:
        raise ContractError("product.quarantined", "parts")
    # The maker chose this key when it commissioned them. Later holders have another key.
    maker = _known_holding(state, derived_id(series.transaction)).holder
    assert maker is not None, "the first holding of a series is never inside another one"
    found: Runs = ()
    for part in arguments.parts:
        if part.series != name:
            raise ContractError("product.runs", "parts", series=name.hex())
        remove_units_from_holding(draft, part, (maker,), context)
        found = joined(found, part.runs)
    if found != (Run(0, series.count),):
        raise ContractError("product.not_all", "parts", count=series.count)
    draft.apply(SERIES.put(None, name))
    _leave_lot(draft, series.lot)
    return StateChanges(draft.writes(), (UnitsWithdrawn(name, member.name, lot.gtin, lot.lot, series.count),))


# --- Dispensing and decommissioning, and undoing both -----------------------------------------------------------------


REPORT_DAYS = 30
"""A unit that was dispensed while its holder was offline can be reported for this long."""
# A reported time may be this far ahead of the block's.
CLOCK_AHEAD_S = 300
UNDO_DAYS = 10
"""Pharmacies in the European Union may undo either for this long (Delegated Regulation (EU) 2016/161, article 13)."""
_UNDO_MS = UNDO_DAYS * 24 * 3600 * 1000
# The most dispensed units that one transaction restores. Each has its own entry in the state.
_DISPENSED_MAX = 512


@rule(Dispense)
def dispense(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Dispense one unit to a patient, unless something forbids it in this block."""
    arguments: Dispense = context.arguments
    draft, event = _given_out(arguments, context.time_ms, context, state)
    series = require_series(state, arguments.series)
    lot = lot_of(series, state)
    match _fault(lot, series, arguments.number, context):
        case "recalled":
            raise ContractError("product.recalled", "number")
        case "expired":
            raise ContractError("product.expired", "number")
        case "quarantined":
            raise ContractError("product.quarantined", "number")
    return StateChanges(draft.writes(), (event,))


@rule(DispenseLate)
def record_past_dispensing(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Record a unit that was dispensed earlier. A recall or quarantine does not stop this: the patient has the unit.

    Attack: a holder sells recalled units, and claims that it was offline. So the lot's trail shows each such report.
    """
    arguments: DispenseLate = context.arguments
    if not context.time_s - REPORT_DAYS * 86_400 <= arguments.given_s <= context.time_s + CLOCK_AHEAD_S:
        raise ContractError("product.given_time", "given_s", days=REPORT_DAYS)
    draft, event = _given_out(arguments, min(arguments.given_s * 1000, context.time_ms), context, state)
    series = require_series(state, arguments.series)
    lot = lot_of(series, state)
    if lot.expiry_s < arguments.given_s:
        raise ContractError("product.expired", "number")
    if (fault := _fault(lot, series, arguments.number, context)) is None:
        return StateChanges(draft.writes(), (event,))
    warning = UnusableDispensed(arguments.series, arguments.number, lot.gtin, lot.lot, fault, arguments.given_s)
    return StateChanges(draft.writes(), (event, warning))


def _fault(lot: LotEntry, series: SeriesEntry, number: int, context: ExecutionContext) -> Fault | None:
    """Return why a unit may not be dispensed in this block; None if it may."""
    if lot.level is not None or holds(series.recalled, number):
        return "recalled"
    if lot.expiry_s < context.time_s:
        return "expired"
    return "quarantined" if holds(series.quarantined, number) else None


def _given_out(
    arguments: Dispense | DispenseLate, time_ms: int, context: ExecutionContext, state: StateReader
) -> tuple[StateOverlay, UnitDispensed]:
    """Move a unit from its holding to a patient, without checking whether it may be used."""
    keys = _signing_holders(context, state)
    draft = StateOverlay(state)
    require_series(state, arguments.series)
    unit = unit_id(arguments.series, arguments.number)
    entry = UNITS.get(state, unit)
    if entry.dispensed is not None:
        raise ContractError("product.already_dispensed", "number", transaction=entry.dispensed.transaction.hex())
    remove_units_from_holding(
        draft, Part(arguments.holding, arguments.series, (Run(arguments.number, 1),)), keys, context
    )
    holder = load_outermost_holding(state, _known_holding(state, arguments.holding)).holder
    assert holder is not None, "the outermost holding has a holder"
    given = Dispensing(holder, arguments.patient, context.tx_id, time_ms)
    draft.apply(UNITS.put(replace(entry, dispensed=given, seen=None), unit))
    return draft, UnitDispensed(arguments.series, arguments.number, arguments.holding)


@rule(TakeBack)
def quarantine_returned_unit(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Take back a dispensed unit at the place that dispensed it.

    It stays in quarantine until its maker has verified it.
    """
    arguments: TakeBack = context.arguments
    keys = _signing_holders(context, state)
    draft = StateOverlay(state)
    series = require_series(state, arguments.series)
    unit = unit_id(arguments.series, arguments.number)
    entry = UNITS.get(state, unit)
    if entry.dispensed is None or entry.dispensed.holder not in keys:
        raise ContractError("product.not_dispensed", "number")
    runs = (Run(arguments.number, 1),)
    made = derived_id(context.tx_id)
    holding = _new_holding(entry.dispensed.holder, arguments.series, runs, context)
    draft.apply(HOLDINGS.put(holding, made) | UNITS.put(replace(entry, dispensed=None), unit))
    event = UnitTakenBack(arguments.series, arguments.number, made)
    if holds(series.quarantined, arguments.number):
        return StateChanges(draft.writes(), (event,))
    told = _open_quarantine(draft, arguments.series, runs, "returned", None, context, index=1)
    return StateChanges(draft.writes(), (event, told))


@rule(Decommission)
def decommission(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Take units out of use permanently, because they were destroyed or will never be used."""
    arguments: Decommission = context.arguments
    keys = _signing_holders(context, state)
    draft = StateOverlay(state)
    part = arguments.part
    remove_units_from_holding(draft, part, keys, context)
    series = require_series(state, part.series)
    draft.apply(SERIES.put(replace(series, ended=joined(series.ended, part.runs)), part.series))
    if context.version > 0 and arguments.ending == "decommissioned":
        holder = load_outermost_holding(state, _known_holding(state, part.holding)).holder
        assert holder is not None, "the outermost holding has a holder"
        draft.apply(ENDINGS.put(EndingEntry(part, holder, context.time_ms), derived_id(context.tx_id)))
    count = unit_count(part.runs)
    return StateChanges(draft.writes(), (UnitsEnded(part.series, part.holding, count, arguments.ending),))


@rule(Undo)
def restore_units_to_stock(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Return units to stock that never left the premises. They need no quarantine."""
    arguments: Undo = context.arguments
    holder = _signing_holders(context, state)[0]
    draft = StateOverlay(state)
    made = derived_id(context.tx_id)
    require_series(state, arguments.series)
    if not is_orderly(arguments.runs):
        raise ContractError("product.runs", "runs")
    if arguments.ending is None:
        _undo_dispensing(draft, arguments.series, arguments.runs, holder, context)
        sources: tuple[bytes, ...] = ()
    else:
        sources = (_undo_ending(draft, arguments, holder, context),)
    draft.apply(HOLDINGS.put(_new_holding(holder, arguments.series, arguments.runs, context), made))
    event = UnitsRestored(arguments.series, made, sources, unit_count(arguments.runs))
    return StateChanges(draft.writes(), (event,))


def _undo_dispensing(
    overlay: StateOverlay, series: bytes, runs: Runs, holder: bytes, context: ExecutionContext
) -> None:
    if unit_count(runs) > _DISPENSED_MAX:
        raise ContractError("product.too_many_units", "runs", most=_DISPENSED_MAX)
    for number in (number for run in runs for number in range(run.first, run.first + run.count)):
        unit = unit_id(series, number)
        entry = UNITS.get(overlay, unit)
        if entry.dispensed is None or entry.dispensed.holder != holder:
            raise ContractError("product.not_dispensed", "runs")
        _check_in_time(entry.dispensed.time_ms, context)
        overlay.apply(UNITS.put(replace(entry, dispensed=None, seen=None), unit))


def _undo_ending(overlay: StateOverlay, arguments: Undo, holder: bytes, context: ExecutionContext) -> bytes:
    assert arguments.ending is not None, "the caller has checked this"
    ending = ENDINGS.get(overlay, arguments.ending)
    if ending is None or ending.holder != holder or ending.part.series != arguments.series:
        raise ContractError("product.not_ended", "ending")
    if not contain(ending.part.runs, arguments.runs):
        raise ContractError("product.not_ended", "runs")
    _check_in_time(ending.time_ms, context)
    left = replace(ending, part=replace(ending.part, runs=without(ending.part.runs, arguments.runs)))
    series = require_series(overlay, arguments.series)
    restored = replace(series, ended=without(series.ended, arguments.runs))
    overlay.apply(
        ENDINGS.put(left if left.part.runs else None, arguments.ending) | SERIES.put(restored, arguments.series)
    )
    return ending.part.holding


def _check_in_time(time_ms: int, context: ExecutionContext) -> None:
    if context.time_ms > time_ms + _UNDO_MS:
        raise ContractError("product.undo_too_late", "runs", days=UNDO_DAYS)


# --- Packing and shipping ---------------------------------------------------------------------------------------------
# A shipment takes two signed steps. If it is not received in time, it belongs to its sender again. This needs no
# transaction.


ACCEPTANCE_S_MAX = 60 * 24 * 3600
CONTAINERS_MAX = 2048
"""From protocol version 3 on, the rules look into all containers of a shipment. This bounds that work."""


@rule(Pack)
def pack(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Close units and containers into a new container. From now on, they move together."""
    arguments: Pack = context.arguments
    keys = _signing_holders(context, state)
    draft = StateOverlay(state)
    made = derived_id(context.tx_id)
    container = move_goods_to_new_holding(draft, arguments.goods, keys, context, made)
    draft.apply(HOLDINGS.put(container, made))
    return StateChanges(draft.writes(), (GoodsPacked(made, _sources_of(arguments.goods)),))


@rule(Unpack)
def unpack(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Open a container. Its content stays where it is, and can be taken out."""
    arguments: Unpack = context.arguments
    keys = _signing_holders(context, state)
    entry = _known_holding(state, arguments.holding)
    check_held_by_keys(state, entry, keys, context)
    if not entry.is_closed:
        raise ContractError("product.open", "holding")
    after = replace(entry, is_closed=False, transfer=None, transaction=context.tx_id)
    return StateChanges(HOLDINGS.put(after, arguments.holding), (GoodsUnpacked(arguments.holding),))


@rule(Ship)
def ship(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Ship goods to the holder of the receiver's key. Nobody can move them until the receiver answers."""
    changes = _shipped(context.arguments, context, state)
    if context.version >= 3 and (lots := unusable_lots(context.arguments.goods, context.time_s, state)):
        raise ContractError("product.only_back", "goods", lot=lots[0].lot, maker=lots[0].member)
    return changes


@rule(SendBack)
def return_unusable_goods(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Ship goods that nobody may use, if their maker or a regulator pays. The ledger does not learn who sends them."""
    changes = _shipped(context.arguments, context, state)
    lots = unusable_lots(context.arguments.goods, context.time_s, state)
    if not lots:
        raise ContractError("product.usable", "goods")
    for lot in lots:
        _check_authority(lot, context.payer, state)
    return changes


def unusable_lots(goods: Goods, time_s: int, state: StateReader) -> list[LotEntry]:
    """Return the lots of those goods that are recalled, expired or in quarantine, also inside closed containers.

    Raises:
        ContractError: the goods have too many containers.
    """
    units: dict[bytes, list[Run]] = defaultdict(list)
    for part in goods.parts:
        units[part.series] += part.runs
    containers = list(goods.holdings)
    for holding in containers:
        entry = _known_holding(state, holding, "goods.holdings")
        containers.extend(entry.holdings)
        if len(containers) > CONTAINERS_MAX:
            raise ContractError("product.too_many_containers", "goods.holdings", most=CONTAINERS_MAX)
        for stock in entry.stock:
            units[stock.series] += stock.runs
    lots: dict[bytes, LotEntry] = {}
    for name, found in units.items():
        series = require_series(state, name)
        runs = joined((), tuple(found))
        lot = lot_of(series, state)
        is_stopped = meet(series.recalled, runs) or meet(series.quarantined, runs)
        if is_stopped or lot.level is not None or lot.expiry_s < time_s:
            lots[series.lot] = lot
    return list(lots.values())


def _shipped(arguments: Ship | SendBack, context: ExecutionContext, state: StateReader) -> StateChanges:
    keys = _signing_holders(context, state)
    draft = StateOverlay(state)
    made = derived_id(context.tx_id)
    _check_holder_key(arguments.receiver, "receiver")
    if not context.time_s < arguments.until_s <= context.time_s + ACCEPTANCE_S_MAX:
        raise ContractError("product.acceptance_limit", "until_s", days=ACCEPTANCE_S_MAX // 86_400)
    shipment = move_goods_to_new_holding(draft, arguments.goods, keys, context, made)
    until_ms = arguments.until_s * 1000
    transfer = Transfer(arguments.receiver, until_ms)
    on_its_way = replace(shipment, is_closed=False, terms=arguments.terms, transfer=transfer)
    draft.apply(HOLDINGS.put(on_its_way, made))
    return StateChanges(draft.writes(), (GoodsShipped(made, _sources_of(arguments.goods), until_ms),))


@rule(Receive)
def receive_shipment(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Accept a shipment, or send it back. Only the key to which it was shipped can do this, and only in time."""
    arguments: Receive = context.arguments
    keys = _signing_holders(context, state)
    entry = _known_holding(state, arguments.holding)
    if entry.transfer is None or entry.transfer.receiver not in keys:
        raise ContractError("product.not_receiver", "signers")
    if entry.on_its_way(context.time_ms) is None:
        raise ContractError("product.too_late", "holding")
    after = replace(entry, transfer=None, transaction=context.tx_id)
    if arguments.accept:
        after = replace(after, holder=entry.transfer.receiver, since_ms=context.time_ms)
    event = ShipmentAnswered(arguments.holding, arguments.accept)
    return StateChanges(HOLDINGS.put(after, arguments.holding), (event,))


@rule(Split)
def split_shipment(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Take goods out of a shipment that is in transit. The rest stays in transit."""
    arguments: Split = context.arguments
    keys = _signing_holders(context, state)
    draft = StateOverlay(state)
    made = derived_id(context.tx_id)
    shipment = _known_holding(state, arguments.holding)
    if shipment.transfer is None:
        raise ContractError("product.not_receiver", "holding")
    if shipment.on_its_way(context.time_ms) is None:
        raise ContractError("product.too_late", "holding")
    receiver = shipment.transfer.receiver
    taker = next((key for key in (receiver, shipment.holder) if key in keys), None)
    if taker is None:
        raise ContractError("product.not_receiver", "signers")
    _check_inside(arguments.goods, arguments.holding, state)
    # Only the holder of a holding can take goods out of it. So the signer holds the shipment for this moment.
    draft.apply(HOLDINGS.put(replace(shipment, holder=taker, transfer=None), arguments.holding))
    taken = move_goods_to_new_holding(draft, arguments.goods, (taker,), context, made)
    is_accepted = taker == receiver
    rest = _known_holding(draft, arguments.holding)
    if rest.stock or rest.holdings:
        rest = replace(rest, holder=shipment.holder, transfer=shipment.transfer)
    draft.apply(
        HOLDINGS.put(rest, arguments.holding)
        | HOLDINGS.put(replace(taken, is_closed=False, terms=shipment.terms if is_accepted else None), made)
    )
    sources = tuple(dict.fromkeys((arguments.holding, *_sources_of(arguments.goods))))
    return StateChanges(draft.writes(), (ShipmentSplit(made, sources, is_accepted),))


def _check_inside(goods: Goods, shipment: bytes, state: StateReader) -> None:
    """Check that goods are directly in a shipment, not in another holding of the same key."""
    places = [part.holding for part in goods.parts]
    places += [_known_holding(state, each, "goods.holdings").inside or b"" for each in goods.holdings]
    if any(place != shipment for place in places):
        raise ContractError("product.not_holder", "goods")


# --- Quarantine -------------------------------------------------------------------------------------------------------
# Units go into quarantine if they are suspect, or if two scans contradict each other. Somebody has to decide within
# a day, the time that DSCSA gives for reporting illegitimate products (21 U.S.C. 360eee-1, (c)(4)(B)). Later, all views
# show the quarantine as overdue.


QUARANTINE_DUE_MS = 24 * 3600 * 1000


@rule(Quarantine)
def quarantine(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Put units into quarantine. Holders can do this with their own units, makers and regulators with any."""
    arguments: Quarantine = context.arguments
    series = require_series(state, arguments.series)
    member = None
    if arguments.holding is None:
        member = acting_member(context, state, position=0, count=1).name
        _check_authority(lot_of(series, state), member, state)
    else:
        keys = _signing_holders(context, state)
        holding = _known_holding(state, arguments.holding)
        if context.version < 3 or not _is_party(
            load_outermost_holding(state, holding, into_closed=True), keys, context
        ):
            check_held_by_keys(state, holding, keys, context)
        if not contain(holding.runs_of(arguments.series), arguments.runs):
            raise ContractError("product.not_holder", "runs")
    if not is_orderly(arguments.runs) or not contain((Run(0, series.count),), arguments.runs):
        raise ContractError("product.runs", "runs")
    if meet(series.quarantined, arguments.runs):
        raise ContractError("product.quarantined", "runs")
    draft = StateOverlay(state)
    event = _open_quarantine(draft, arguments.series, arguments.runs, arguments.reason, member, context)
    return StateChanges(draft.writes(), (event,))


def _is_party(shipment: HoldingEntry, keys: tuple[bytes, ...], context: ExecutionContext) -> bool:
    """Tell whether a holding is in transit from or to one of these keys. They are the first to learn of a loss."""
    transfer = shipment.on_its_way(context.time_ms)
    return transfer is not None and (transfer.receiver in keys or shipment.holder in keys)


def _open_quarantine(
    overlay: StateOverlay,
    series: bytes,
    runs: tuple[Run, ...],
    reason: Reason,
    member: str | None,
    context: ExecutionContext,
    index: int = 0,
) -> UnitsQuarantined:
    """Open a quarantine as the ``index``-th thing that the transaction creates. No unit may already be in one."""
    made = derived_id(context.tx_id, index)
    before = require_series(overlay, series)
    due_ms = context.time_ms + QUARANTINE_DUE_MS
    entry = QuarantineEntry(
        series=series,
        runs=runs,
        reason=reason,
        member=member,
        height=context.height,
        time_ms=context.time_ms,
        due_ms=due_ms,
        finding=None,
        resolver=None,
        resolved_ms=None,
    )
    after = replace(before, quarantined=joined(before.quarantined, runs))
    overlay.apply(QUARANTINES.put(entry, made) | SERIES.put(after, series))
    return UnitsQuarantined(made, series, reason, member, due_ms)


@rule(Resolve)
def resolve_quarantine(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Decide about units in quarantine. Cleared units can be dispensed again, illegitimate ones never."""
    arguments: Resolve = context.arguments
    member = acting_member(context, state, position=0, count=1)
    entry = QUARANTINES.get(state, arguments.quarantine)
    if entry is None:
        raise ContractError("product.no_quarantine", "quarantine")
    series = require_series(state, entry.series)
    _check_authority(lot_of(series, state), member.name, state)
    if entry.finding is not None:
        raise ContractError("product.resolved", "quarantine", finding=entry.finding)
    resolved = replace(entry, finding=arguments.finding, resolver=member.name, resolved_ms=context.time_ms)
    writes = QUARANTINES.put(resolved, arguments.quarantine)
    if arguments.finding == "cleared":
        left = replace(series, quarantined=without(series.quarantined, entry.runs))
        writes |= SERIES.put(left, entry.series)
    event = QuarantineResolved(arguments.quarantine, entry.series, arguments.finding, member.name)
    return StateChanges(writes, (event,))


@rule(ExposeSerial)
def report_duplicate_serial(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Prove that two units of one product have the same serial number.

    Both go into quarantine, because one may be a copy.

    The ledger does not contain serial numbers, so only nodes with the lists can notice this.
    """
    arguments: ExposeSerial = context.arguments
    member = acting_member(context, state, position=0, count=1).name
    places = (arguments.first, arguments.second)
    if (places[0].series, places[0].number) == (places[1].series, places[1].number):
        raise ContractError("product.not_double", "second")
    lots = [_lot_at(place, arguments.serial, state) for place in places]
    if lots[0].gtin != lots[1].gtin:
        raise ContractError("product.not_double", "second", gtin=lots[1].gtin)
    draft = StateOverlay(state)
    events = []
    for index, place in enumerate(places):
        if not holds(require_series(draft, place.series).quarantined, place.number):
            runs = (Run(place.number, 1),)
            events.append(_open_quarantine(draft, place.series, runs, "serial-twice", member, context, index))
    if not events:
        raise ContractError("product.quarantined", "first")
    return StateChanges(draft.writes(), tuple(events))


def _lot_at(place: SerialPosition, serial: str, state: StateReader) -> LotEntry:
    series = require_series(state, place.series)
    leaf = list_tree.leaf_hash(serial.encode())
    try:
        is_there = list_tree.root_from_path(leaf, place.number, series.count, place.path) == series.root
    except list_tree.ProofError:
        is_there = False
    if not is_there:
        raise ContractError("product.not_double", "first")
    return lot_of(series, state)


@rule(Scan)
def report_scan(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Report that somebody has a unit in hand. If this contradicts an earlier report, the unit goes into quarantine.

    Units only move between members by shipments, which the ledger knows. If somebody has a unit that is elsewhere
    according to the ledger, one of the two is a copy.
    """
    arguments: Scan = context.arguments
    series = require_series(state, arguments.series)
    if arguments.number >= series.count:
        raise ContractError("product.runs", "number", count=series.count)
    since_ms = None
    if arguments.holding is None:
        member = acting_member(context, state, position=0, count=1).name
        seen = Sighting(None, member, context.time_ms)
    else:
        key, since_ms = _in_hand(arguments, _signing_holders(context, state), context, state)
        seen = Sighting(key, None, context.time_ms)
    unit = unit_id(arguments.series, arguments.number)
    entry = UNITS.get(state, unit)
    draft = StateOverlay(state)
    events: tuple[UnitScanned | UnitsQuarantined, ...] = (UnitScanned(arguments.series, arguments.number, seen.member),)
    is_ended = holds(series.ended, arguments.number)
    # Two packs seem to have one serial number: the unit should no longer exist, or two reports contradict each other.
    # The scan of a dispensed unit is only recorded.
    is_double = is_ended or (entry.dispensed is None and _contradict(entry.seen, seen, since_ms, state))
    if is_double and not holds(series.quarantined, arguments.number):
        runs = (Run(arguments.number, 1),)
        told = _open_quarantine(draft, arguments.series, runs, "scanned-twice", seen.member, context)
        events = (*events, told)
        entry = replace(entry, doubled=told.quarantine)
    draft.apply(UNITS.put(replace(entry, seen=seen), unit))
    return StateChanges(draft.writes(), events)


def _in_hand(
    arguments: Scan, keys: tuple[bytes, ...], context: ExecutionContext, state: StateReader
) -> tuple[bytes, int]:
    """Return the key of the person who has a unit in hand, as its holder or as its next receiver, and since when."""
    assert arguments.holding is not None, "only a holder names a holding"
    holding = _known_holding(state, arguments.holding)
    if not holds(holding.runs_of(arguments.series), arguments.number):
        raise ContractError("product.not_holder", "number")
    outer = load_outermost_holding(state, holding, into_closed=True)
    transfer = outer.on_its_way(context.time_ms)
    if transfer is not None and transfer.receiver in keys:
        return transfer.receiver, context.time_ms
    check_held_by_keys(state, holding, keys, context)
    assert outer.holder is not None, "the outermost holding has a holder"
    return outer.holder, outer.since_ms


def _contradict(before: Sighting | None, now: Sighting, since_ms: int | None, state: StateReader) -> bool:
    """Tell whether two reports about one unit contradict each other.

    Two holders do not contradict each other, because shipments connect them. A member that is not a holder contradicts
    everybody else, unless the present holder has received the unit since.
    """
    if before is None or (before.holder is not None and now.holder is not None):
        return False
    if now.holder is not None:
        return since_ms is None or since_ms <= before.time_ms
    return before.member is None or now.member is None or not are_same_member(before.member, now.member, state)


# --- Recalls, and lots that come from other lots ----------------------------------------------------------------------
# A lot comes from another one if it was made from it, or if its number was corrected. A recall reaches these lots too.


RELATED_MAX = 64
"""The most lots that may derive from one lot, directly or not. This bounds a recall's work and its outcome."""
DIRECT_SOURCES_MAX = 256
"""Each correction of a source adds a source to a lot. This bounds the lot's entry."""


@rule(Recall, lacks=missing_entry_finder(LOTS, lambda call: lot_id(call.gtin, call.lot)))
def recall(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Recall a lot, or some of its units. From this block on, nobody can dispense them."""
    arguments: Recall = context.arguments
    member = acting_member(context, state, position=0, count=1)
    lot = lot_id(arguments.gtin, arguments.lot)
    entry = LOTS.get(state, lot)
    if entry is None:
        raise ContractError("product.no_lot", "lot")
    _check_authority(entry, member.name, state)
    event = LotRecalled(member.name, arguments.gtin, arguments.lot, arguments.series, arguments.level)
    if arguments.series is None:
        if arguments.runs:
            raise ContractError("product.runs", "runs")
        if entry.level is not None and entry.level <= arguments.level:
            raise ContractError("product.already_recalled", "level")
        after = replace(entry, level=arguments.level, recaller=member.name, recalled_ms=context.time_ms)
        draft = StateOverlay(state)
        draft.apply(LOTS.put(after, lot))
        derived = _pass_recall_on(draft, after, lot, context) if context.version >= 3 else []
        return StateChanges(draft.writes(), (event, *derived))
    series = require_series(state, arguments.series)
    if series.lot != lot or not arguments.runs or not is_orderly(arguments.runs):
        raise ContractError("product.runs", "runs", series=arguments.series.hex())
    if contain(series.recalled, arguments.runs):
        raise ContractError("product.already_recalled", "runs")
    recalled = replace(series, recalled=joined(series.recalled, arguments.runs))
    return StateChanges(SERIES.put(recalled, arguments.series), (event,))


@rule(RecallWithReason, lacks=missing_entry_finder(LOTS, lambda call: lot_id(call.gtin, call.lot)))
def recall_with_reason(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Recall a lot or some of its units, and add the reason to those of the lot."""
    arguments: RecallWithReason = context.arguments
    changes = recall(context, state)
    lot = lot_id(arguments.gtin, arguments.lot)
    reasons = tuple(sorted({*RECALL_REASONS.get(state, lot), arguments.reason}))
    return StateChanges({**changes.writes, **RECALL_REASONS.put(reasons, lot)}, changes.events)


@rule(Derive)
def link_source_lots(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Connect a lot with the lots that it was made from. If one of them is already recalled, it is recalled too."""
    arguments: Derive = context.arguments
    member = acting_member(context, state, position=0, count=1).name
    draft = StateOverlay(state)
    lot = LOTS.get(state, arguments.lot)
    if lot is None:
        raise ContractError("product.no_lot", "lot")
    _check_maker_of_lot(lot, member, state)
    if arguments.lot in arguments.sources:
        raise ContractError("product.same_lot", "sources")
    if any(LOTS.get(state, source) is None for source in arguments.sources):
        raise ContractError("product.no_lot", "sources")
    _connect(draft, member, arguments.sources, arguments.lot, (), state)
    recalls = _inherit_recall(draft, arguments.lot, context)
    return StateChanges(draft.writes(), (LotDerived(member, lot.gtin, lot.lot, arguments.sources), *recalls))


@rule(CorrectLot)
def move_series_to_lot(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Move a series to another lot. Its units stay recalled, and later recalls of their sources still reach them."""
    arguments: CorrectLot = context.arguments
    member = acting_member(context, state, position=0, count=1).name
    draft = StateOverlay(state)
    series = require_series(state, arguments.series)
    old = lot_of(series, state)
    _check_maker_of_lot(old, member, state)
    name = lot_id(old.gtin, arguments.lot)
    if name == series.lot:
        raise ContractError("product.same_lot", "lot")
    new = LOTS.get(state, name) or LotEntry(
        gtin=old.gtin,
        lot=arguments.lot,
        member=member,
        expiry_s=arguments.expiry_s,
        level=None,
        recaller=None,
        recalled_ms=None,
    )
    _check_maker_of_lot(new, member, state)
    if new.expiry_s != arguments.expiry_s:
        raise ContractError("product.other_expiry", "expiry_s")
    recalled = series.recalled if old.level is None else (Run(0, series.count),)
    draft.apply(LOTS.put(new, name) | SERIES.put(replace(series, lot=name, recalled=recalled), arguments.series))
    others = LOT_SERIES.get(state, name) if LOTS.get(state, name) else 0
    if others is not None:
        draft.apply(LOT_SERIES.put(others + 1, name))
    _leave_lot(draft, series.lot)
    # Holders' nodes report recalled packs when they see this event.
    levels = [lot.level for lot in (old, new) if lot.level is not None]
    recalls = [LotRecalled(member, new.gtin, new.lot, arguments.series, min(levels))] if levels else []
    _connect(draft, member, SOURCE_LOTS.get(state, series.lot), name, DERIVED_LOTS.get(state, series.lot), state)
    recalls += _inherit_recall(draft, name, context)
    return StateChanges(draft.writes(), (LotCorrected(arguments.series, member, old.gtin, old.lot, new.lot), *recalls))


def _leave_lot(overlay: StateOverlay, name: bytes) -> None:
    """Count one series less in a lot. Remove the lot with its last series, unless it is recalled."""
    count = LOT_SERIES.get(overlay, name)
    lot = LOTS.get(overlay, name)
    if count is not None and lot is not None:
        overlay.apply(LOT_SERIES.put(count - 1 or None, name))
        if count == 1 and lot.level is None:
            overlay.apply(LOTS.put(None, name))


def _pass_recall_on(
    overlay: StateOverlay, source: LotEntry, name: bytes, context: ExecutionContext
) -> list[LotRecalled]:
    """Give the recall of ``source`` to a lot, and to all lots that were made from it, directly or in steps."""
    assert source.level is not None, "the source is recalled"
    assert source.recaller is not None, "the source is recalled"
    events = []
    for made in (name, *_reached(name, partial(DERIVED_LOTS.get, overlay))):
        lot = LOTS.get(overlay, made)  # None if its maker has removed its last series.
        if lot is not None and (lot.level is None or lot.level > source.level):
            after = replace(lot, level=source.level, recaller=source.recaller, recalled_ms=context.time_ms)
            overlay.apply(LOTS.put(after, made))
            events.append(LotRecalled(source.recaller, lot.gtin, lot.lot, None, source.level))
    return events


def _inherit_recall(overlay: StateOverlay, name: bytes, context: ExecutionContext) -> list[LotRecalled]:
    """Give the most severe recall among a lot and its origins to the lot, and to all lots that were made from it.

    Raises:
        ContractError: the lot comes from too many lots.
    """
    origins = (name, *_reached(name, partial(SOURCE_LOTS.get, overlay)))
    recalled = [lot for each in origins if (lot := LOTS.get(overlay, each)) is not None and lot.level is not None]
    gravest = min(recalled, key=lambda lot: lot.level or 0, default=None)
    return [] if gravest is None else _pass_recall_on(overlay, gravest, name, context)


def _check_maker_of_lot(lot: LotEntry, member: str, state: StateReader) -> None:
    if not is_member_or_successor(member, lot.member, state):
        raise ContractError("product.not_own_lot", "signers")


def _connect(
    overlay: StateOverlay,
    member: str,
    sources: Iterable[bytes],
    name: bytes,
    products: Iterable[bytes],
    before: StateReader,
) -> None:
    """Record that a lot of ``member`` was made from ``sources``, and ``products`` from it.

    Raises:
        ContractError: too many lots would be connected.
    """
    for source, made in (*((each, name) for each in sources), *((name, each) for each in products)):
        if source != made and made not in (others := DERIVED_LOTS.get(overlay, source)):
            its_sources = (*SOURCE_LOTS.get(overlay, made), source)
            if len(its_sources) > DIRECT_SOURCES_MAX:
                raise ContractError("product.too_many_lots", "lot", most=DIRECT_SOURCES_MAX)
            overlay.apply(DERIVED_LOTS.put((*others, made), source) | SOURCE_LOTS.put(its_sources, made))
            for each in (source, made):
                if (lot := LOTS.get(overlay, each)) is not None:
                    overlay.apply(LOT_MAKERS.put(lot.member, each))
    _check_places(overlay, member, name, before)


def _check_places(overlay: StateOverlay, member: str, name: bytes, before: StateReader) -> None:
    """Check that a lot and its products fit among the lots that come from each of its origins.

    Attack: a maker uses up the places of another maker's lot, so that a recall does not reach honest makers' lots.
    So a maker must leave as many places free as it takes.

    Raises:
        ContractError: they do not fit.
    """
    made_from = cache(partial(DERIVED_LOTS.get, overlay))
    made_before = cache(partial(DERIVED_LOTS.get, before))

    @cache
    def is_own(lot: bytes) -> bool:
        maker = LOT_MAKERS.get(overlay, lot)
        assert maker is not None, "every connected lot has this entry"
        return is_member_or_successor(member, maker, overlay)

    added = {name, *_reached(name, made_from)}
    for origin in _reached(name, partial(SOURCE_LOTS.get, overlay)):
        lots = _reached(origin, made_from)
        if not is_own(origin) and len(lots) > len(_reached(origin, made_before)):
            taken = sum(lot in added or is_own(lot) for lot in lots)
            if taken > RELATED_MAX - len(lots):
                others = len(lots) - taken
                raise ContractError("product.too_many_lots", "lot", most=(RELATED_MAX - others) // 2)


def _reached(start: bytes, neighbours: Callable[[bytes], Iterable[bytes]]) -> list[bytes]:
    """Return the other lots that can be reached from one, the nearest first.

    Raises:
        ContractError: there are too many. ``_check_places`` checks this, so it never stops a recall.
    """
    found = [start]
    for name in found:
        found.extend([each for each in neighbours(name) if each not in found])
        if len(found) > 1 + RELATED_MAX:
            raise ContractError("product.too_many_lots", "lot", most=RELATED_MAX)
    return found[1:]


# --- Holdings, series and lots ----------------------------------------------------------------------------------------
# A key holds a holding, or the holding is inside another one. The content of a closed holding moves with it, and cannot
# be taken out.


DEPTH_MAX = 8


def require_series(state: StateReader, series: bytes) -> SeriesEntry:
    """Return a series of units.

    Raises:
        ContractError: there is none.
    """
    entry = SERIES.get(state, series)
    if entry is None:
        raise ContractError("product.no_series", "series")
    return entry


def lot_of(series: SeriesEntry, state: StateReader) -> LotEntry:
    """Return the lot of a series."""
    lot = LOTS.get(state, series.lot)
    assert lot is not None, "every series belongs to a lot"
    return lot


def _check_authority(lot: LotEntry, member: str, state: StateReader) -> None:
    """Check that a member may act on a whole lot.

    Raises:
        ContractError: it is neither the maker nor a regulator.
    """
    if not is_member_or_successor(member, lot.member, state) and member not in REGULATORS.get(state):
        raise ContractError("product.not_authority", "signers")


def _check_holder_key(key: bytes, field: str) -> None:
    """Check that a key is secure, so that nobody else can sign for its goods.

    Raises:
        ContractError: it is not secure.
    """
    if not is_sound_signing_key(key):
        raise ContractError("product.key_unsound", field)


def _signing_holders(context: ExecutionContext, state: StateReader) -> tuple[bytes, ...]:
    """Return the signing holders' keys: all signers except the last, which is the paying member's service key.

    Raises:
        ContractError: only the member signed, or the last signer is not the member.
    """
    count = max(2, len(context.signers))
    acting_member(context, state, position=count - 1, count=count)
    return context.signers[:-1]


def _new_holding(holder: bytes, series: bytes, runs: Runs, context: ExecutionContext) -> HoldingEntry:
    """Return an open holding with units of one series."""
    return HoldingEntry(
        holder=holder,
        inside=None,
        is_closed=False,
        stock=(Stock(series, runs),),
        holdings=(),
        depth=0,
        terms=None,
        transfer=None,
        transaction=context.tx_id,
        since_ms=context.time_ms,
    )


def _known_holding(state: StateReader, holding: bytes, field: str = "holding") -> HoldingEntry:
    """Return a holding.

    Raises:
        ContractError: there is none.
    """
    entry = HOLDINGS.get(state, holding)
    if entry is None:
        raise ContractError("product.no_holding", field)
    return entry


def load_outermost_holding(state: StateReader, entry: HoldingEntry, *, into_closed: bool = False) -> HoldingEntry:
    """Return the outermost holding around this one. Its holder holds everything inside it.

    Raises:
        ContractError: a holding around it is closed, unless ``into_closed`` is set.
    """
    while entry.inside is not None:
        around = entry.inside
        entry = _known_holding(state, around)
        if entry.is_closed and not into_closed:
            raise ContractError("product.in_container", "holding", around=around.hex())
    return entry


def check_held_by_keys(
    state: StateReader, entry: HoldingEntry, keys: tuple[bytes, ...], context: ExecutionContext
) -> None:
    """Check that one of these keys holds a holding now.

    Raises:
        ContractError: another key holds it, or it is in transit to one. The refusal names the transaction that caused
            this.
    """
    outer = load_outermost_holding(state, entry)
    if outer.on_its_way(context.time_ms) is not None:
        raise ContractError("product.not_holder", "holding", shipped=outer.transaction.hex())
    if outer.holder not in keys:
        raise ContractError("product.not_holder", "holding", taken=outer.transaction.hex())


def remove_units_from_holding(
    overlay: StateOverlay, part: Part, keys: tuple[bytes, ...], context: ExecutionContext
) -> None:
    """Take units out of an open holding.

    Raises:
        ContractError: the runs are not in order, the holding is closed or somebody else's, or it does not contain the
            units.
    """
    if not is_orderly(part.runs):
        raise ContractError("product.runs", "runs")
    entry = _known_holding(overlay, part.holding)
    check_held_by_keys(overlay, entry, keys, context)
    if entry.is_closed:
        raise ContractError("product.in_container", "holding", container=part.holding.hex())
    runs = entry.runs_of(part.series)
    if not contain(runs, part.runs):
        raise ContractError("product.not_holder", "holding", changed=entry.transaction.hex())
    left = entry.with_runs(part.series, without(runs, part.runs))
    overlay.apply(HOLDINGS.put(replace(left, transfer=None, transaction=context.tx_id), part.holding))


def move_goods_to_new_holding(
    overlay: StateOverlay, goods: Goods, keys: tuple[bytes, ...], context: ExecutionContext, made: bytes
) -> HoldingEntry:
    """Take goods out of their holdings, and return the closed holding ``made`` with them, held by the first key.

    Raises:
        ContractError: nothing is named, something is named twice, or these keys do not hold it.
    """
    if not goods.parts and not goods.holdings:
        raise ContractError("product.nothing", "goods")
    filled = HoldingEntry(
        holder=keys[0],
        inside=None,
        is_closed=True,
        stock=(),
        holdings=goods.holdings,
        depth=0,
        terms=None,
        transfer=None,
        transaction=context.tx_id,
        since_ms=context.time_ms,
    )
    # The new holding exists while it is being filled. So if a transaction names something twice, the second one is
    # found in a closed container.
    overlay.apply(HOLDINGS.put(filled, made))
    for part in goods.parts:
        remove_units_from_holding(overlay, part, keys, context)
        filled = filled.with_runs(part.series, joined(filled.runs_of(part.series), part.runs))
    depths = [_move(overlay, holding, keys, context, made) for holding in goods.holdings]
    depth = 1 + max(depths) if depths else 0
    if depth > DEPTH_MAX:
        raise ContractError("product.too_deep", "goods.holdings", most=DEPTH_MAX)
    return replace(filled, depth=depth)


def _move(
    overlay: StateOverlay, holding: bytes, keys: tuple[bytes, ...], context: ExecutionContext, made: bytes
) -> int:
    entry = _known_holding(overlay, holding, "goods.holdings")
    check_held_by_keys(overlay, entry, keys, context)
    if not entry.is_closed:
        raise ContractError("product.open", "goods.holdings")
    if entry.inside is not None:
        around = _known_holding(overlay, entry.inside)
        others = tuple(each for each in around.holdings if each != holding)
        left = replace(around, holdings=others, transfer=None, transaction=context.tx_id)
        overlay.apply(HOLDINGS.put(left, entry.inside))
    moved = replace(entry, holder=None, inside=made, transfer=None, transaction=context.tx_id)
    overlay.apply(HOLDINGS.put(moved, holding))
    return entry.depth


def _sources_of(goods: Goods) -> tuple[bytes, ...]:
    """Return the holdings that goods are taken from or consist of, each once."""
    return tuple(dict.fromkeys((*(part.holding for part in goods.parts), *goods.holdings)))


# --- Makers and regulators --------------------------------------------------------------------------------------------
# The members vote on company prefixes for makers, and on the role of regulator.


PREFIXES_MAX = 1024


def check_prefix_or_regulator_change(change: AssignPrefix | SetRegulator, state: StateReader) -> None:
    """Check that a right can be given or ended now.

    Raises:
        ContractError: it is not possible.
    """
    if isinstance(change, SetRegulator):
        if (change.name in REGULATORS.get(state)) is change.regulates:
            raise ContractError("right.same", "change.regulates")
        return
    prefixes = COMPANY_PREFIXES.get(state)
    if not change.holds:
        if CompanyPrefix(change.prefix, change.name) not in prefixes:
            raise ContractError("right.same", "change.holds")
        return
    for each in prefixes:
        # If one prefix is the beginning of another, two members could make the same products.
        if each.prefix.startswith(change.prefix) or change.prefix.startswith(each.prefix):
            raise ContractError("right.prefix_held", "change.prefix", member=each.member, prefix=each.prefix)
    if len(prefixes) >= PREFIXES_MAX:
        raise ContractError("right.too_many", "change.prefix", most=PREFIXES_MAX)


def apply_prefix_or_regulator_change(change: AssignPrefix | SetRegulator, state: StateReader) -> StateChanges:
    """Give or end a right. ``check_prefix_or_regulator_change`` must have checked it."""
    member = load_member(state, change.name)
    if isinstance(change, SetRegulator):
        others = [name for name in REGULATORS.get(state) if name != change.name]
        names = tuple(sorted([*others, change.name] if change.regulates else others))
        told = RegulatorAppointed(change.name, member.organisation_key, change.regulates)
        return StateChanges(REGULATORS.put(names or None), (told,))
    line = CompanyPrefix(change.prefix, change.name)
    kept = [each for each in COMPANY_PREFIXES.get(state) if each != line]
    lines = tuple(sorted([*kept, line] if change.holds else kept, key=lambda each: each.prefix))
    event = PrefixAssigned(change.name, member.organisation_key, change.prefix, change.holds)
    return StateChanges(COMPANY_PREFIXES.put(lines or None), (event,))
