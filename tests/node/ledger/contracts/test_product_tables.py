"""The limits of each rule about products, and which lots a recall reaches (docs/spec/contracts/products.md).

North makes the lot A, and East is a regulator. The lot has one series of ten units, which the key ``HOLDER`` has.
"""

import pytest
from msgspec.structs import replace

from caretrace.merkle import list_tree
from caretrace.protocol import product_state as tables
from caretrace.protocol.product import (
    Commission,
    CorrectLot,
    Derive,
    Dispense,
    DispenseLate,
    ExposeSerial,
    Goods,
    LotRecalled,
    Part,
    Quarantine,
    Recall,
    Resolve,
    Run,
    Scan,
    SerialPosition,
    Ship,
    Split,
    TakeBack,
    Uncommission,
    Undo,
    UnitsQuarantined,
    lot_id,
    unit_id,
)
from caretrace.protocol.transaction import derived_id
from tests.support.given_state import (
    LATER_S,
    NOW_MS,
    NOW_S,
    OTHER,
    THEN_MS,
    code_of,
    execute,
    given,
    named,
    service_key,
    together,
    version,
)
from tests.support.product_ledger import GTIN, PHARMACY, PREFIX, TERMS, containers, run, units
from tests.support.story import DAY_S
from tests.support.tables import table

SERIES, SECOND_SERIES, HOLDER, BOX, ENDING, COMMISSION = map(
    named, ("series", "second series", "holder", "box", "ending", "commission")
)
STOCK = derived_id(COMMISSION)
MADE = derived_id(named("transaction"))
RECEIVER = PHARMACY.key
UNSOUND = bytes(32)
OTHER_GTIN = "04012345000009"
DISORDERLY = (Run(2, 1), Run(0, 1))
ALL_UNITS = run(0, 10)
TEN_DAYS_MS = 10 * DAY_S * 1000
UNIT = unit_id(SERIES, 0)


def lot_named(number):
    return lot_id(GTIN, number)


def lot(number="A", *, series_count=1, gtin=GTIN, **changes):
    entry = tables.LotEntry(
        gtin=gtin, lot=number, member="north", expiry_s=LATER_S, level=None, recaller=None, recalled_ms=None
    )
    name = lot_id(gtin, number)
    return tables.LOTS.put(replace(entry, **changes), name) | tables.LOT_SERIES.put(series_count, name)


def recalled(number="A", level=2):
    return lot(number, level=level, recaller="east", recalled_ms=THEN_MS)


def series(name=SERIES, **changes):
    entry = tables.SeriesEntry(
        lot=lot_named("A"),
        root=name,
        count=10,
        transaction=COMMISSION,
        height=1,
        time_ms=THEN_MS,
        recalled=(),
        quarantined=(),
        ended=(),
    )
    return tables.SERIES.put(replace(entry, **changes), name)


def holding(name=STOCK, runs=ALL_UNITS, **changes):
    entry = tables.HoldingEntry(
        holder=HOLDER,
        inside=None,
        is_closed=False,
        stock=(tables.Stock(SERIES, runs),) if runs else (),
        holdings=(),
        depth=0,
        terms=None,
        transfer=None,
        transaction=COMMISSION,
        since_ms=THEN_MS,
    )
    return tables.HOLDINGS.put(replace(entry, **changes), name)


def shipped(**changes):
    return holding(transfer=tables.Transfer(RECEIVER, LATER_S * 1000), terms=TERMS, **changes)


def dispensed(time_ms=NOW_MS, seen=None):
    """The holder has dispensed unit 0."""
    entry = tables.UnitEntry(tables.Dispensing(HOLDER, OTHER, OTHER, time_ms), seen, None)
    return tables.UNITS.put(entry, UNIT) | holding(runs=run(1, 9))


def decommissioned(time_ms=NOW_MS, of=SERIES):
    """The holder has decommissioned the units 0 and 1."""
    entry = tables.EndingEntry(Part(STOCK, of, run(0, 2)), HOLDER, time_ms)
    return tables.ENDINGS.put(entry, ENDING) | series(of, ended=run(0, 2)) | holding(runs=run(2, 8))


def made_from(number, *sources, maker="north"):
    """The connections of a lot. They stay when a lot is removed."""

    def writes(state):
        name = lot_named(number)
        found = tables.SOURCE_LOTS.put(tuple(map(lot_named, sources)), name) | tables.LOT_MAKERS.put(maker, name)
        for source in map(lot_named, sources):
            found |= tables.DERIVED_LOTS.put((*tables.DERIVED_LOTS.get(state, source), name), source)
            found |= tables.LOT_MAKERS.put("north", source)
        return found

    return writes


RIGHTS = tables.COMPANY_PREFIXES.put((tables.CompanyPrefix(PREFIX, "north"),)) | tables.REGULATORS.put(("east",))
ASIDE = series(quarantined=run(0))


def supply(*facts):
    return given(RIGHTS, lot(), series(), holding(), *facts)


def signed_by(holder):
    return holder, service_key("north")


def commission(number="B", **changes):
    return replace(Commission(GTIN, number, LATER_S, OTHER, 10, RECEIVER), **changes)


def recall(level=2, *, of=None, runs=()):
    return Recall(GTIN, "A", of, runs, level)


def ship(**changes):
    return replace(Ship(units(STOCK, SERIES, 0), RECEIVER, NOW_S + DAY_S, TERMS), **changes)


REMOVAL = Uncommission((Part(STOCK, SERIES, ALL_UNITS),))
TO_LOT_B = CorrectLot(SERIES, "B", LATER_S)
SERIAL_HASH = list_tree.leaf_hash(b"17")
SAME_SERIAL = ExposeSerial("17", SerialPosition(SERIES, 0, ()), SerialPosition(SECOND_SERIES, 0, ()))


def one_serial_twice(gtin):
    only_unit = {"root": SERIAL_HASH, "count": 1}
    return [series(**only_unit), lot("B", gtin=gtin), series(SECOND_SERIES, lot=lot_id(gtin, "B"), **only_unit)]


# --- Who may do what, and until when ----------------------------------------------------------------------------------


@table(
    "transaction, facts, code",
    {
        "commission in the last second": (commission(expiry_s=NOW_S), [], "ok"),
        "commission after the expiry": (commission(expiry_s=NOW_S - 1), [], "product.expired"),
        "commission for an unsound key": (commission(holder=UNSOUND), [], "product.key_unsound"),
        "commission under another prefix": (commission(gtin=OTHER_GTIN), [], "product.not_maker"),
        "remove a series": (REMOVAL, [], "ok"),
        "remove one of a recalled lot": (REMOVAL, [recalled()], "product.recalled"),
        "remove one with a unit in quarantine": (REMOVAL, [ASIDE], "product.quarantined"),
        "remove parts of two series": (
            Uncommission((Part(STOCK, SERIES, run(0, 5)), Part(STOCK, SECOND_SERIES, run(5, 5)))),
            [],
            "product.runs",
        ),
        "correct a lot number": (TO_LOT_B, [lot("B")], "ok"),
        "correct another maker's": (TO_LOT_B, [lot(member="south")], "product.not_own_lot"),
        "correct it to another maker's lot": (TO_LOT_B, [lot("B", member="south")], "product.not_own_lot"),
        "derive from a known and an unknown lot": (
            Derive(lot_named("A"), (lot_named("B"), lot_named("C"))),
            [lot("B")],
            "product.no_lot",
        ),
        "recall at a graver level": (recall(1), [recalled(level=2)], "ok"),
        "recall at the same level": (recall(2), [recalled(level=2)], "product.already_recalled"),
        "recall units without their series": (recall(runs=run(0)), [], "product.runs"),
        "recall a series without units": (recall(of=SERIES), [], "product.runs"),
        "recall units of another lot": (
            recall(of=SERIES, runs=run(0)),
            [lot("B"), series(lot=lot_named("B"))],
            "product.runs",
        ),
        "quarantine the last unit": (Quarantine(None, SERIES, run(9), "suspect"), [], "ok"),
        "quarantine one beyond it": (Quarantine(None, SERIES, run(10), "suspect"), [], "product.runs"),
        "quarantine runs out of order": (Quarantine(None, SERIES, DISORDERLY, "suspect"), [], "product.runs"),
        "quarantine a unit again": (Quarantine(None, SERIES, run(0, 2), "suspect"), [ASIDE], "product.quarantined"),
        "resolve an unknown quarantine": (Resolve(OTHER, "cleared"), [], "product.no_quarantine"),
        "scan the last unit": (Scan(None, SERIES, 9), [], "ok"),
        "scan one beyond it": (Scan(None, SERIES, 10), [], "product.runs"),
        "prove a serial number twice in one product": (SAME_SERIAL, one_serial_twice(GTIN), "ok"),
        "in two products": (SAME_SERIAL, one_serial_twice(OTHER_GTIN), "product.not_double"),
    },
)
def test_what_the_maker_may_do(transaction, facts, code):
    assert code_of(supply(*facts), transaction) == code


DISPENSE = Dispense(STOCK, SERIES, 0, OTHER)


def dispensed_at(given_s):
    return DispenseLate(STOCK, SERIES, 0, OTHER, given_s)


def pallet_with(count):
    def writes(_):
        boxes = tuple(named(f"box {number}") for number in range(count))
        (box,) = holding(runs=(), holder=None, inside=BOX, is_closed=True).values()
        pallet = holding(BOX, (), is_closed=True, holdings=boxes, depth=1)
        return pallet | dict.fromkeys(map(tables.HOLDINGS.key, boxes), box)

    return writes


@table(
    "transaction, facts, code",
    {
        "dispense in the last second": (DISPENSE, [lot(expiry_s=NOW_S)], "ok"),
        "dispense after the expiry": (DISPENSE, [lot(expiry_s=NOW_S - 1)], "product.expired"),
        "dispense of an unknown series": (replace(DISPENSE, series=OTHER), [], "product.no_series"),
        "report after 30 days": (dispensed_at(NOW_S - 30 * DAY_S), [], "ok"),
        "report later": (dispensed_at(NOW_S - 30 * DAY_S - 1), [], "product.given_time"),
        "report five minutes ahead": (dispensed_at(NOW_S + 300), [], "ok"),
        "report further ahead": (dispensed_at(NOW_S + 301), [], "product.given_time"),
        "take back what was not dispensed": (TakeBack(SERIES, 0), [], "product.not_dispensed"),
        "undo a dispensing after ten days": (Undo(SERIES, run(0), None), [dispensed(NOW_MS - TEN_DAYS_MS)], "ok"),
        "undo it later": (Undo(SERIES, run(0), None), [dispensed(NOW_MS - TEN_DAYS_MS - 1)], "product.undo_too_late"),
        "undo a decommissioning later": (
            Undo(SERIES, run(0), ENDING),
            [decommissioned(NOW_MS - TEN_DAYS_MS - 1)],
            "product.undo_too_late",
        ),
        "undo that of another series": (
            Undo(SERIES, run(0), ENDING),
            [decommissioned(of=SECOND_SERIES)],
            "product.not_ended",
        ),
        "undo in an unknown series": (Undo(OTHER, run(0), None), [], "product.no_series"),
        "undo runs out of order": (Undo(SERIES, DISORDERLY, None), [], "product.runs"),
        "undo 512 units that were not dispensed": (Undo(SERIES, run(0, 512), None), [], "product.not_dispensed"),
        "undo 513": (Undo(SERIES, run(0, 513), None), [], "product.too_many_units"),
        "ship in the last second": (ship(), [lot(expiry_s=NOW_S)], "ok"),
        "ship recalled goods under version 3": (ship(), [version(3), recalled()], "product.only_back"),
        "ship to an unsound key": (ship(receiver=UNSOUND), [], "product.key_unsound"),
        "ship until now": (ship(until_s=NOW_S), [], "product.acceptance_limit"),
        "ship for 60 days": (ship(until_s=NOW_S + 60 * DAY_S), [], "ok"),
        "ship 2,048 containers": (ship(goods=containers(BOX)), [pallet_with(2047)], "ok"),
        "take goods out of a shipment, and out of another holding": (
            Split(STOCK, Goods((Part(STOCK, SERIES, run(0)), Part(OTHER, SERIES, run(9))), ())),
            [shipped(runs=run(0, 9)), holding(OTHER, run(9))],
            "product.not_holder",
        ),
        "quarantine a unit that is elsewhere": (
            Quarantine(STOCK, SERIES, run(0), "suspect"),
            [holding(runs=run(1, 9))],
            "product.not_holder",
        ),
        "scan a unit that is elsewhere": (Scan(STOCK, SERIES, 0), [holding(runs=run(1, 9))], "product.not_holder"),
        "scan a unit of another key": (Scan(STOCK, SERIES, 0), [holding(holder=OTHER)], "product.not_holder"),
        "scan a unit that it has shipped": (Scan(STOCK, SERIES, 0), [shipped()], "product.not_holder"),
        "scan a unit that is shipped to it": (
            Scan(STOCK, SERIES, 0),
            [holding(holder=OTHER, transfer=tables.Transfer(HOLDER, NOW_MS))],
            "ok",
        ),
    },
)
def test_what_a_holder_may_do(transaction, facts, code):
    assert code_of(supply(*facts), transaction, *signed_by(HOLDER)) == code


@table("signer, terms", {"the receiver accepts them": (RECEIVER, TERMS), "the sender takes them back": (HOLDER, None)})
def test_the_rest_of_a_shipment_stays_on_its_way_when_its_loose_units_leave(signer, terms):
    state = supply(shipped(holdings=(BOX,)), holding(BOX, (), holder=None, inside=STOCK, is_closed=True))

    execute(state, Split(STOCK, units(STOCK, SERIES, 0, 10)), *signed_by(signer))

    taken = tables.HOLDINGS.get(state, MADE)
    assert (taken.holder, taken.terms) == (signer, terms)
    assert tables.HOLDINGS.get(state, STOCK).on_its_way(NOW_MS)


@table("runs, left", {"one of two": (run(0), run(1)), "both": (run(0, 2), None)})
def test_an_ending_lists_the_units_that_can_still_be_restored(runs, left):
    state = supply(decommissioned())

    execute(state, Undo(SERIES, runs, ENDING), *signed_by(HOLDER))

    ending = tables.ENDINGS.get(state, ENDING)
    assert (ending and ending.part.runs) == left


# --- Quarantine -------------------------------------------------------------------------------------------------------


def scanned(holder=None, member=None, time_ms=THEN_MS):
    return tables.UNITS.put(tables.UnitEntry(None, tables.Sighting(holder, member, time_ms), None), UNIT)


BY_KEY = (Scan(STOCK, SERIES, 0), *signed_by(HOLDER))
BY_MEMBER = (Scan(None, SERIES, 0),)
TAKING_BACK = (TakeBack(SERIES, 0), *signed_by(HOLDER))


@table(
    "signed, facts, opens",
    {
        "a key scans after a key": (BY_KEY, [scanned(holder=OTHER)], False),
        "after a member, in whose block it got the holding": (BY_KEY, [scanned(member="south")], True),
        "it got the holding later": (BY_KEY, [scanned(member="south", time_ms=THEN_MS - 1)], False),
        "a member scans after a key": (BY_MEMBER, [scanned(holder=HOLDER)], True),
        "the unit is there already": (BY_MEMBER, [scanned(holder=HOLDER), ASIDE], False),
        "the unit is dispensed": (BY_MEMBER, [dispensed(seen=tables.Sighting(None, "south", THEN_MS))], False),
        "a unit is taken back": (TAKING_BACK, [dispensed()], True),
        "that one is there already": (TAKING_BACK, [dispensed(), ASIDE], False),
    },
)
def test_when_a_unit_goes_into_quarantine(signed, facts, opens):
    events = execute(supply(*facts), *signed).events

    assert any(isinstance(event, UnitsQuarantined) for event in events) is opens


# --- Lots, and those that come from them ------------------------------------------------------------------------------


def levels_in(state):
    """Return the level of each lot's recall; None if it has none."""
    lots = (tables.LOTS.get(state, lot_named(number)) for number in "ABC")
    return {each.lot: each.level for each in lots if each}


B_FROM_A = made_from("B", "A")


@table(
    "transaction, facts, levels",
    {
        "a recall under version 3": (recall(), [version(3), lot("B"), B_FROM_A], {"A": 2, "B": 2}),
        "a removed lot returns under version 3": (
            commission("B"),
            [version(3), recalled(), B_FROM_A],
            {"A": 2, "B": 2},
        ),
        "the gravest of two sources": (
            Derive(lot_named("A"), (lot_named("B"), lot_named("C"))),
            [recalled("B", 2), recalled("C", 1)],
            {"A": 1, "B": 2, "C": 1},
        ),
        "through a removed lot": (
            commission("C"),
            [recalled(), B_FROM_A, made_from("C", "B")],
            {"A": 2, "C": 2},
        ),
    },
)
def test_which_lots_a_recall_reaches(transaction, facts, levels):
    state = supply(*facts)

    execute(state, transaction)

    assert levels_in(state) == levels


@table(
    "facts, levels",
    {
        "neither is recalled": ([], []),
        "the old lot is": ([recalled()], [2]),
        "the new lot is, more gravely": ([recalled(), recalled("B", 1)], [1]),
    },
)
def test_a_series_that_moves_is_announced_as_recalled_if_either_lot_is(facts, levels):
    events = execute(supply(*facts), TO_LOT_B).events

    assert [each.level for each in events if isinstance(each, LotRecalled) and each.series == SERIES] == levels


def test_a_lot_whose_series_moves_to_its_source_does_not_make_that_its_own_source():
    state = supply(lot("B"), made_from("A", "B"))

    execute(state, TO_LOT_B)

    assert tables.SOURCE_LOTS.get(state, lot_named("B")) == ()


@table(
    "facts, transaction, counts",
    {
        "its last series is removed": ([], REMOVAL, {}),
        "one of two is": ([lot(series_count=2)], REMOVAL, {"A": 1}),
        "the lot is from version 0": ([lot(series_count=None)], REMOVAL, {"A": None}),
        "such a lot gets a series": ([lot(series_count=None)], commission("A"), {"A": None}),
        "its last series moves to a new lot": ([], TO_LOT_B, {"B": 1}),
    },
)
def test_a_lot_counts_its_series_and_goes_with_the_last(facts, transaction, counts):
    state = supply(*facts)

    execute(state, transaction)

    assert {number: tables.LOT_SERIES.get(state, lot_named(number)) for number in levels_in(state)} == counts


@table("facts, code", {"it exists": ([lot("B")], "ok"), "it was removed": ([], "product.too_many_lots")})
def test_a_lot_that_comes_from_65_lots_gets_more_series_but_does_not_return(facts, code):
    state = supply(made_from("B", *map(str, range(65))), *facts)

    assert code_of(state, commission("B")) == code


@pytest.mark.parametrize(("count", "code"), [(31, "ok"), (32, "product.too_many_lots")])
def test_a_lot_and_what_others_have_made_from_it_take_at_most_half_the_places_of_another_makers_lot(count, code):
    products = together(*(made_from(str(number), "A", maker="west") for number in range(count)))
    state = supply(lot("B", member="south"), products)

    assert code_of(state, Derive(lot_named("A"), (lot_named("B"),))) == code
