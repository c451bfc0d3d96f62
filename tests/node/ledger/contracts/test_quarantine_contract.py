import pytest

from caretrace.merkle import list_tree
from caretrace.protocol.product import ExposeSerial, Quarantine, Scan, SerialPosition, UnitScanned, UnitsQuarantined
from caretrace.protocol.transaction import derived_id
from tests.support.product_ledger import MAKER, SERIALS, WHOLESALER, Supply, run, units
from tests.support.small_ledger import service


@pytest.fixture
def world() -> Supply:
    return Supply()


def test_a_holder_puts_own_units_aside_and_the_maker_finds_what_they_are(world: Supply) -> None:
    series, holding = world.commissioned()
    aside = world.by(MAKER, "product.quarantine", Quarantine(holding, series, run(3, 2), "damaged"))
    by_another = world.by(WHOLESALER, "product.quarantine", Quarantine(holding, series, run(9), "suspect"))

    assert (aside.code, by_another.code) == ("ok", "product.not_holder")
    event = aside.events[0]
    assert isinstance(event, UnitsQuarantined)
    assert event.due_ms == world.time_ms - 1000 + 24 * 3_600_000
    assert world.dispense(holding, series, 4).code == "product.quarantined"
    assert world.resolve(event.quarantine, member="south").code == "product.not_authority"
    assert world.resolve(event.quarantine).code == "ok"
    assert world.resolve(event.quarantine).code == "product.resolved"
    assert world.dispense(holding, series, 4).code == "ok"


def test_what_is_found_illegitimate_stays_aside(world: Supply) -> None:
    series, holding = world.commissioned()
    arguments = Quarantine(None, series, run(3, 2), "suspect")
    aside = world.do("product.quarantine", arguments, [service("east")], "east")
    strange = world.do("product.quarantine", Quarantine(None, series, run(9), "suspect"), [service("south")], "south")

    assert (aside.code, strange.code) == ("ok", "product.not_authority")
    assert world.resolve(derived_id(aside.id), "illegitimate", "east").code == "ok"
    assert world.dispense(holding, series, 4).code == "product.quarantined"


def seen_elsewhere(world: Supply, series: bytes, member: str, number: int = 7) -> tuple[type, ...]:
    outcome = world.do("product.scan", Scan(None, series, number), [service(member)], member)
    assert outcome.code == "ok", outcome
    return tuple(type(event) for event in outcome.events)


def seen_by_holder(world: Supply, holding: bytes, series: bytes, number: int = 7) -> tuple[type, ...]:
    outcome = world.by(MAKER, "product.scan", Scan(holding, series, number))
    assert outcome.code == "ok", outcome
    return tuple(type(event) for event in outcome.events)


def test_two_scans_that_cannot_both_be_true_put_the_unit_aside(world: Supply) -> None:
    series, holding = world.commissioned()

    assert seen_by_holder(world, holding, series) == (UnitScanned,)
    assert seen_elsewhere(world, series, "south") == (UnitScanned, UnitsQuarantined)
    assert world.dispense(holding, series, 7).code == "product.quarantined"
    assert seen_elsewhere(world, series, "south", 8) == (UnitScanned,)
    assert seen_elsewhere(world, series, "south", 8) == (UnitScanned,)
    assert seen_elsewhere(world, series, "west", 8) == (UnitScanned, UnitsQuarantined)
    assert seen_elsewhere(world, series, "south", 9) == (UnitScanned,)
    assert seen_by_holder(world, holding, series, 9) == (UnitScanned, UnitsQuarantined)


def test_who_scans_a_delivery_before_and_after_receiving_it_contradicts_nobody(world: Supply) -> None:
    series, holding = world.commissioned()
    seen_by_holder(world, holding, series)
    shipment = derived_id(world.ship(units(holding, series, 7)).id)
    at_the_gate = world.by(WHOLESALER, "product.scan", Scan(shipment, series, 7))
    world.receive(shipment)
    inside = world.by(WHOLESALER, "product.scan", Scan(shipment, series, 7))

    assert [len(each.events) for each in (at_the_gate, inside)] == [1, 1]


def test_a_pack_that_came_before_its_papers_is_no_copy(world: Supply) -> None:
    series, holding = world.commissioned()
    assert seen_elsewhere(world, series, "south") == (UnitScanned,)
    shipment = world.handed_over(units(holding, series, 7))

    assert len(world.by(WHOLESALER, "product.scan", Scan(shipment, series, 7)).events) == 1


def test_a_destroyed_unit_that_somebody_has_in_hand_is_put_aside(world: Supply) -> None:
    series, holding = world.commissioned()
    world.end(holding, series, run(7))

    assert seen_elsewhere(world, series, "south") == (UnitScanned, UnitsQuarantined)


def place(series: bytes, serials: tuple[str, ...], number: int) -> SerialPosition:
    leaves = [list_tree.leaf_hash(serial.encode()) for serial in serials]
    return SerialPosition(series, number, list_tree.inclusion_path(leaves, number))


def test_a_serial_number_that_was_given_twice_is_proved_by_anybody(world: Supply) -> None:
    series, holding = world.commissioned()
    others = ("new", SERIALS[42], "newer")
    second, _ = world.commissioned(others)

    def expose(serial: str, *places: SerialPosition) -> str:
        return world.do("product.expose_serial", ExposeSerial(serial, *places), [service("south")], "south").code

    first_place = place(series, SERIALS, 42)
    second_place = place(second, others, 1)
    assert expose("new", first_place, second_place) == "product.not_double"
    assert expose(SERIALS[42], first_place, first_place) == "product.not_double"
    assert expose(SERIALS[42], first_place, place(second, others, 0)) == "product.not_double"
    assert expose(SERIALS[42], first_place, second_place) == "ok"
    assert expose(SERIALS[42], first_place, second_place) == "product.quarantined"
    assert world.dispense(holding, series, 42).code == "product.quarantined"
