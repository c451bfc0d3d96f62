import pytest

from caretrace.protocol.product import Goods, Part, Run
from caretrace.protocol.refusals import explain
from caretrace.protocol.transaction import derived_id
from tests.support.product_ledger import MAKER, PHARMACY, SERIALS, WHOLESALER, Supply, containers, run, units
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S


@pytest.fixture
def world() -> Supply:
    return Supply()


def test_goods_change_hands_when_both_have_signed(world: Supply) -> None:
    series, holding = world.commissioned()
    shipment = derived_id(world.ship(units(holding, series, 0, 10)).id)

    assert world.dispense(shipment, series, 3, WHOLESALER).code == "product.not_holder"
    assert world.dispense(shipment, series, 3, MAKER).code == "product.not_holder"
    assert world.receive(shipment).code == "ok"
    assert world.dispense(shipment, series, 3, MAKER).code == "product.not_holder"
    assert world.dispense(shipment, series, 3, WHOLESALER).code == "ok"


def test_nobody_receives_what_was_shipped_to_another(world: Supply) -> None:
    series, holding = world.commissioned()
    shipment = derived_id(world.ship(units(holding, series, 0)).id)

    assert world.receive(shipment, PHARMACY).code == "product.not_receiver"
    assert world.receive(holding, PHARMACY).code == "product.not_receiver"


def test_what_is_not_received_in_time_is_the_senders_again_without_anybodys_doing(world: Supply) -> None:
    series, holding = world.commissioned()
    shipment = derived_id(world.ship(units(holding, series, 0, 2), days=3).id)
    world.wait(3 * DAY_S)

    assert world.receive(shipment).code == "product.too_late"
    assert world.dispense(shipment, series, 1, MAKER).code == "ok"


def test_a_shipment_may_be_sent_back_at_once(world: Supply) -> None:
    series, holding = world.commissioned()
    shipment = derived_id(world.ship(units(holding, series, 0, 2)).id)

    assert world.receive(shipment, accept=False).code == "ok"
    assert world.receive(shipment).code == "product.not_receiver"
    assert world.dispense(shipment, series, 1, MAKER).code == "ok"


def test_of_a_thousand_transfers_of_one_unit_one_succeeds_and_the_others_are_told_which(world: Supply) -> None:
    series, holding = world.commissioned(["only"])
    receivers = [Actor(f"receiver {number}") for number in range(500)]
    outcomes = world.order(*(world.shipping(units(holding, series, 0), receiver=each) for each in receivers))
    outcomes += world.order(*(world.shipping(units(holding, series, 0), receiver=each) for each in receivers))

    winner = outcomes[0].id.hex()
    assert [outcome.code for outcome in outcomes] == ["ok", *["product.not_holder"] * 999]
    assert all(winner in explain(outcome)[1] for outcome in outcomes[1:])


def test_a_container_moves_as_one_and_nothing_in_it_alone(world: Supply) -> None:
    series, holding = world.commissioned()
    case = derived_id(world.pack(units(holding, series, 0, 10)).id)
    pallet = derived_id(world.pack(Goods((Part(holding, series, run(20, 5)),), (case,))).id)

    assert world.ship(units(case, series, 1)).code == "product.in_container"
    assert world.ship(containers(case)).code == "product.in_container"
    assert world.dispense(pallet, series, 20).code == "product.in_container"
    shipment = world.handed_over(containers(pallet))
    assert world.unpack(pallet, MAKER).code == "product.not_holder"
    assert world.unpack(pallet, WHOLESALER).code == "ok"
    assert world.dispense(pallet, series, 20, WHOLESALER).code == "ok"
    assert world.dispense(case, series, 1, WHOLESALER).code == "product.in_container"
    assert world.ship(containers(case), WHOLESALER, PHARMACY).code == "ok"
    assert world.holding(shipment).holdings == (pallet,)
    assert world.holding(pallet).holdings == ()


def test_what_was_unpacked_is_packed_anew(world: Supply) -> None:
    series, holding = world.commissioned()
    case = derived_id(world.pack(units(holding, series, 0, 10)).id)
    world.unpack(case)
    again = derived_id(world.pack(units(case, series, 0, 9)).id)

    assert world.holding(again).runs_of(series) == run(0, 9)
    assert world.holding(case).runs_of(series) == run(9)
    assert world.pack(containers(case)).code == "product.open"
    assert world.unpack(case).code == "product.open"


def test_what_lies_under_up_to_three_keys_is_packed_together(world: Supply) -> None:
    series, holding = world.commissioned()
    shipment = world.handed_over(units(holding, series, 0, 5))
    both = Goods((Part(shipment, series, run(0, 5)), Part(holding, series, run(5, 5))), ())

    assert world.pack(both, WHOLESALER).code == "product.not_holder"
    packed = world.pack(both, WHOLESALER, MAKER)
    container = world.holding(derived_id(packed.id))
    assert (container.holder, container.runs_of(series)) == (WHOLESALER.key, run(0, 10))


@pytest.mark.parametrize(
    ("name", "code"),
    [
        ("nothing", "product.nothing"),
        ("unit twice", "product.not_holder"),
        ("container twice", "product.in_container"),
        ("itself", "product.in_container"),
        ("unordered", "product.runs"),
        ("unknown", "product.no_holding"),
    ],
)
def test_goods_are_named_once_and_exist(world: Supply, name: str, code: str) -> None:
    series, holding = world.commissioned()
    case = derived_id(world.pack(units(holding, series, 0, 10)).id)
    pallet = derived_id(world.pack(containers(case)).id)
    world.unpack(pallet)
    inner = derived_id(world.pack(containers(case)).id)
    one = Part(holding, series, run(20))
    goods = {
        "nothing": Goods((), ()),
        "unit twice": Goods((one, one), ()),
        "container twice": Goods((), (inner, inner)),
        "itself": Goods((), (inner, case)),
        "unordered": Goods((Part(holding, series, (Run(30, 2), Run(32, 1))),), ()),
        "unknown": containers(b"?" * 32),
    }[name]
    before = world.ledger.state.values

    assert world.pack(goods).code == code
    assert {key for key in before if key.startswith(b"holding/")} == {
        key for key, value in world.ledger.state.values.items() if key.startswith(b"holding/") and before[key] == value
    }


def test_containers_nest_eight_deep(world: Supply) -> None:
    series, holding = world.commissioned()
    container = derived_id(world.pack(units(holding, series, 0)).id)
    codes = []
    for _ in range(9):
        packed = world.pack(containers(container))
        codes.append(packed.code)
        container = derived_id(packed.id)

    assert codes == ["ok"] * 8 + ["product.too_deep"]


def test_a_shipment_waits_sixty_days_at_most_and_goes_to_a_sound_key(world: Supply) -> None:
    series, holding = world.commissioned()
    goods = units(holding, series, 0, len(SERIALS))

    assert world.ship(goods, days=61).code == "product.acceptance_limit"
    assert world.ship(goods, days=0).code == "product.acceptance_limit"
    assert world.ship(goods, days=60).code == "ok"
