import pytest

from caretrace.protocol.members import AssignPrefix, SetRegulator
from caretrace.protocol.product import SERIES_UNITS_MAX, Dispense, Run, UnitsCommissioned, Unpack, lot_id
from caretrace.protocol.product_state import LOTS, SERIES
from caretrace.protocol.refusals import explain
from tests.support.governance_ledger import organisation, vote_out
from tests.support.product_ledger import GTIN, LOT, MAKER, PREFIX, SERIALS, WHOLESALER, Supply, run
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S


@pytest.fixture
def world() -> Supply:
    return Supply()


def test_only_the_member_that_holds_the_company_prefix_commissions(world: Supply) -> None:
    outcomes = world.order(world.commissioning(), world.commissioning(member="south"))

    assert [outcome.code for outcome in outcomes] == ["ok", "product.not_maker"]
    assert outcomes[0].events[0] == UnitsCommissioned(
        outcomes[0].events[0].series, outcomes[0].events[0].holding, "north", GTIN, LOT, len(SERIALS)
    )


def test_a_mistyped_gtin_is_refused_by_its_check_digit(world: Supply) -> None:
    assert world.order(world.commissioning(gtin="00614141123453"))[0].code == "product.check_digit"


def test_of_two_that_commission_the_same_serial_numbers_the_second_is_told_which_did(world: Supply) -> None:
    first, second = world.order(world.commissioning(), world.commissioning(lot="another lot".replace(" ", "-")))

    assert (first.code, second.code) == ("ok", "product.already_commissioned")
    assert first.id.hex() in explain(second)[1]


def test_a_lot_is_commissioned_in_portions_that_all_have_its_expiry(world: Supply) -> None:
    world.commissioned()
    more = world.order(world.commissioning(["x1", "x2"]))[0]
    world.expiry_s += 1
    other = world.order(world.commissioning(["x3"]))[0]

    assert (more.code, other.code) == ("ok", "product.other_expiry")


def test_a_prefix_belongs_to_one_member_and_so_does_what_begins_like_it(world: Supply) -> None:
    def proposed(prefix: str, name: str, *, holds: bool = True) -> str:
        return world.propose(AssignPrefix(name, prefix, holds)).code

    assert proposed(PREFIX, "south") == "right.prefix_held"
    assert proposed(PREFIX[:6], "south") == "right.prefix_held"
    assert proposed(PREFIX + "1", "south") == "right.prefix_held"
    assert proposed("0999999", "south", holds=False) == "right.same"
    assert world.propose(SetRegulator("east", True)).code == "right.same"


def test_who_loses_a_prefix_commissions_no_more_and_still_recalls_its_lots(world: Supply) -> None:
    world.commissioned()
    world.decide(AssignPrefix("north", PREFIX, False), "north", "south", "west")

    assert world.order(world.commissioning(["x1"]))[0].code == "product.not_maker"
    assert world.order(world.recalling())[0].code == "ok"


def test_the_prefix_of_a_member_that_was_removed_passes_to_another(world: Supply) -> None:
    vote_out(world, "north")
    assert world.propose(AssignPrefix("north", "0999999", True), "south").code == "member.removed"

    for change in (AssignPrefix("north", PREFIX, False), AssignPrefix("south", PREFIX, True)):
        world.decide(change, "south", "east")

    assert world.order(world.commissioning(member="south"))[0].code == "ok"


def test_a_unit_is_dispensed_once(world: Supply) -> None:
    series, holding = world.commissioned()
    first = world.dispense(holding, series, 7)
    second = world.dispense(holding, series, 7)

    assert (first.code, second.code) == ("ok", "product.already_dispensed")
    assert first.id.hex() in explain(second)[1]


def test_an_expired_unit_is_not_dispensed(world: Supply) -> None:
    series, holding = world.commissioned()
    world.wait(366 * DAY_S)

    assert world.dispense(holding, series, 7).code == "product.expired"


def test_a_recall_holds_from_its_own_block_on_whatever_the_block_dispenses(world: Supply) -> None:
    series, holding = world.commissioned()
    dispensing = world.held("product.dispense", Dispense(holding, series, 3, b"p" * 32), MAKER)
    outcomes = world.order(world.recalling(), dispensing)

    assert [outcome.code for outcome in outcomes] == ["ok", "product.recalled"]


def test_some_units_of_a_lot_are_recalled_and_the_others_dispensed(world: Supply) -> None:
    series, holding = world.commissioned()
    assert world.order(world.recalling(series, run(10, 5)))[0].code == "ok"

    assert world.dispense(holding, series, 9).code == "ok"
    assert world.dispense(holding, series, 10).code == "product.recalled"
    assert world.order(world.recalling(series, run(11, 2)))[0].code == "product.already_recalled"
    assert world.order(world.recalling(series, (Run(11, 2), Run(13, 1))))[0].code == "product.runs"


def test_maker_and_regulator_recall_and_nobody_else(world: Supply) -> None:
    world.commissioned()
    others = world.order(world.recalling(member="south"))[0]
    regulator = world.order(world.recalling(member="east", level=2))[0]
    same = world.order(world.recalling(level=3))[0]
    graver = world.order(world.recalling(level=1))[0]

    assert [each.code for each in (others, regulator, same, graver)] == [
        "product.not_authority",
        "ok",
        "product.already_recalled",
        "ok",
    ]
    lot = LOTS.get(world.ledger.state, lot_id(GTIN, LOT))
    assert lot is not None
    assert (lot.level, lot.recaller) == (1, "north")


def test_destroyed_units_are_nowhere_any_more(world: Supply) -> None:
    series, holding = world.commissioned()

    assert world.end(holding, series, run(0, 50)).code == "ok"
    assert world.end(holding, series, run(49, 2)).code == "product.not_holder"
    assert world.holding(holding).runs_of(series) == run(50, 50)
    entry = SERIES.get(world.ledger.state, series)
    assert entry is not None
    assert entry.ended == run(0, 50)


def test_a_unit_comes_back_where_it_was_dispensed_and_waits_for_its_maker(world: Supply) -> None:
    series, holding = world.commissioned()
    world.dispense(holding, series, 7)

    assert world.take_back(series, 7, WHOLESALER).code == "product.not_dispensed"
    back = world.take_back(series, 7)
    assert back.code == "ok"
    assert world.dispense(back.events[0].holding, series, 7).code == "product.quarantined"
    assert world.resolve(back.events[1].quarantine).code == "ok"
    assert world.dispense(back.events[0].holding, series, 7).code == "ok"


def test_a_holder_is_a_key_of_its_own_and_some_member_signs_with_it(world: Supply) -> None:
    series, holding = world.commissioned()
    alone = world.sign("product.unpack", Unpack(holding), [organisation("west")], "west")
    twice = world.held("product.unpack", Unpack(holding), Actor("a stranger's key"))

    assert world.refusal(alone) == "signers.count"
    assert world.refusal(twice) == "product.not_holder"
    assert world.holding(holding).runs_of(series) == run(0, len(SERIALS))


def test_a_lot_of_forty_thousand_is_one_run() -> None:
    world = Supply()
    series, holding = world.commissioned([str(number) for number in range(SERIES_UNITS_MAX)])

    assert world.holding(holding).runs_of(series) == run(0, SERIES_UNITS_MAX)
