"""From protocol version 1 on a shipment arrives in part, and what was booked by mistake can be undone."""

import pytest

from caretrace.protocol.product import Goods, Part, Run, Split, Uncommission, Undo, lot_id, unit_id
from caretrace.protocol.product_state import LOTS, SERIES, UNITS
from caretrace.protocol.transaction import derived_id
from tests.support.product_ledger import GTIN, LOT, MAKER, PHARMACY, SERIALS, WHOLESALER, Supply, run, units
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S


@pytest.fixture
def world() -> Supply:
    return Supply()


def split(world: Supply, shipment: bytes, goods: Goods, holder: Actor = WHOLESALER) -> str:
    return world.by(holder, "product.split", Split(shipment, goods)).code


def undo(world: Supply, series: bytes, runs: tuple[Run, ...], ending: bytes | None = None, by: Actor = MAKER) -> str:
    return world.by(by, "product.undo", Undo(series, runs, ending)).code


def uncommission(world: Supply, *parts: Part, member: str = "north") -> str:
    return world.do("product.uncommission", Uncommission(parts), [service(member)], member).code


def test_a_receiver_accepts_a_part_and_the_rest_stays_on_its_way(world: Supply) -> None:
    series, holding = world.commissioned()
    case = derived_id(world.pack(units(holding, series, 0, 10)).id)
    goods = Goods((Part(holding, series, run(20, 5)),), (case,))
    shipment = derived_id(world.ship(goods, days=3).id)

    accepted = world.by(
        WHOLESALER, "product.split", Split(shipment, Goods((Part(shipment, series, run(20, 3)),), (case,)))
    )

    arrived = derived_id(accepted.id)
    assert world.dispense(arrived, series, 20, WHOLESALER).code == "ok"
    assert world.unpack(case, WHOLESALER).code == "ok"
    assert world.holding(arrived).terms == world.holding(shipment).terms
    assert world.dispense(shipment, series, 24, MAKER).code == "product.not_holder"
    assert world.receive(shipment).code == "ok"
    assert world.dispense(shipment, series, 24, WHOLESALER).code == "ok"


def test_what_is_left_of_a_shipment_returns_to_its_sender_in_time(world: Supply) -> None:
    series, holding = world.commissioned()
    shipment = derived_id(world.ship(units(holding, series, 0, 5), days=3).id)
    assert split(world, shipment, units(shipment, series, 0, 4)) == "ok"
    world.wait(3 * DAY_S)

    assert split(world, shipment, units(shipment, series, 4)) == "product.too_late"
    assert world.dispense(shipment, series, 4, MAKER).code == "ok"


def test_a_sender_takes_back_what_never_left_until_it_is_received(world: Supply) -> None:
    series, holding = world.commissioned()
    shipment = derived_id(world.ship(units(holding, series, 0, 5)).id)

    assert split(world, shipment, units(shipment, series, 0, 2), PHARMACY) == "product.not_receiver"
    assert split(world, shipment, units(shipment, series, 0, 2), MAKER) == "ok"
    assert split(world, shipment, units(holding, series, 50), MAKER) == "product.not_holder"
    assert world.receive(shipment).code == "ok"
    assert world.holding(shipment).runs_of(series) == run(2, 3)
    assert split(world, shipment, units(shipment, series, 2), MAKER) == "product.not_receiver"


def test_a_dispensing_is_undone_within_days_by_who_dispensed(world: Supply) -> None:
    series, holding = world.commissioned()
    for number in (3, 4):
        assert world.dispense(holding, series, number).code == "ok"

    assert undo(world, series, run(3), by=WHOLESALER) == "product.not_dispensed"
    assert undo(world, series, run(3, 3)) == "product.not_dispensed"
    assert undo(world, series, run(3)) == "ok"
    assert UNITS.get(world.ledger.state, unit_id(series, 3)).dispensed is None
    entry = SERIES.get(world.ledger.state, series)
    assert entry is not None
    assert entry.quarantined == ()
    world.wait(10 * DAY_S)
    assert undo(world, series, run(4)) == "product.undo_too_late"


def test_units_that_were_decommissioned_are_restored_but_not_destroyed_ones(world: Supply) -> None:
    series, holding = world.commissioned()
    ended = derived_id(world.end(holding, series, run(0, 5), "decommissioned").id)
    destroyed = derived_id(world.end(holding, series, run(5, 5)).id)

    assert undo(world, series, run(5), destroyed) == "product.not_ended"
    assert undo(world, series, run(4, 2), ended) == "product.not_ended"
    assert undo(world, series, run(1, 2), ended, WHOLESALER) == "product.not_ended"
    assert undo(world, series, run(1, 2), ended) == "ok"
    assert undo(world, series, run(1, 2), ended) == "product.not_ended"
    entry = SERIES.get(world.ledger.state, series)
    assert entry is not None
    assert entry.ended == (Run(0, 1), Run(3, 7))
    assert undo(world, series, (Run(0, 1), Run(3, 2)), ended) == "ok"


def test_a_commission_is_undone_while_all_its_units_are_with_their_maker(world: Supply) -> None:
    series, holding = world.commissioned()
    case = derived_id(world.pack(units(holding, series, 0, 10)).id)
    parts = Part(case, series, run(0, 10)), Part(holding, series, run(10, 90))

    assert uncommission(world, *parts) == "product.in_container"
    world.unpack(case)
    assert uncommission(world, parts[1]) == "product.not_all"
    assert uncommission(world, *parts, member="south") == "product.not_authority"
    assert uncommission(world, *parts) == "ok"
    assert LOTS.get(world.ledger.state, lot_id(GTIN, LOT)) is None
    world.expiry_s += DAY_S
    assert world.commissioned()[0] == series


def test_a_commission_stands_once_a_unit_was_shipped_recalled_or_put_aside(world: Supply) -> None:
    series, holding = world.commissioned()
    everything = Part(holding, series, run(0, 100))
    other, other_holding = world.commissioned(["other"])

    shipment = world.handed_over(units(other_holding, other, 0))
    assert uncommission(world, Part(shipment, other, run(0))) == "product.not_holder"
    assert world.order(world.recalling(series, run(3)))[0].code == "ok"
    assert uncommission(world, everything) == "product.recalled"
    assert len(SERIALS) == 100


def test_a_lot_stays_while_another_series_of_it_does(world: Supply) -> None:
    world.commissioned()
    series, holding = world.commissioned(["other"])

    assert uncommission(world, Part(holding, series, run(0))) == "ok"
    assert LOTS.get(world.ledger.state, lot_id(GTIN, LOT)) is not None


def test_version_0_does_not_know_these_calls() -> None:
    world = Supply(version=0)
    series, holding = world.commissioned()
    before = dict(world.ledger.state.values)
    world.end(holding, series, run(0, 5), "decommissioned")

    added = world.ledger.state.values.keys() - before.keys()
    assert not any(key.startswith((b"ending/", b"lot-series/")) for key in added | before.keys())
