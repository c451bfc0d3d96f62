"""From protocol version 3 on, unusable goods only go back, and a recall reaches everything that came from a lot."""

from hashlib import sha256

import pytest

from caretrace.protocol import gs1
from caretrace.protocol.members import AssignPrefix, Succeed
from caretrace.protocol.product import (
    Commission,
    CorrectLot,
    Derive,
    DispenseLate,
    Part,
    Quarantine,
    Recall,
    RecallWithReason,
    Resolve,
    Run,
    SendBack,
    Uncommission,
    lot_id,
    series_id,
)
from caretrace.protocol.product_state import LOTS
from caretrace.protocol.transaction import derived_id
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts import product
from node.ledger.views.product import show_recall_reasons
from tests.support.product_ledger import GTIN, LOT, MAKER, PHARMACY, TERMS, WHOLESALER, Supply, containers, run, units
from tests.support.small_ledger import service
from tests.support.story import DAY_S


def is_gtin(text):
    try:
        return bool(gs1.gtin(text))
    except gs1.Gs1Error:
        return False


class Safety(Supply):
    """North has made the lot A-17."""

    def __init__(self, version=RELEASED):
        super().__init__(version=version)
        self.series, self.stock = self.commissioned()

    def own(self, method, call, member="north"):
        return self.do(method, call, [service(member)], member)

    def recall(self, lot=LOT, level=2):
        return self.own("product.recall", Recall(GTIN, lot, None, (), level))

    def make(self, *names):
        return [self.commissioned([name], name) for name in names]

    def derive(self, lot, *sources, member="north"):
        call = Derive(lot_id(GTIN, lot), tuple(lot_id(GTIN, each) for each in sources))
        return self.own("product.derive", call, member).code

    def make_at(self, member, prefix, *names):
        """Let another maker commission one lot for each name. Return the id and the units of each."""
        gtin = next(each for digit in range(10) if is_gtin(each := f"0{prefix}00000{digit}"))
        self.decide(AssignPrefix(member, prefix, True), "north", "south", "west")
        made = []
        for name in names:
            root = sha256(name.encode()).digest()
            outcome = self.own("product.commission", Commission(gtin, name, self.expiry_s, root, 1, MAKER.key), member)
            made.append((lot_id(gtin, name), Part(derived_id(outcome.id), series_id(gtin, root), run(0))))
        return made

    def correct(self, lot, series=None, member="north"):
        return self.own("product.correct_lot", CorrectLot(series or self.series, lot, self.expiry_s), member).code

    def level(self, lot):
        return LOTS.get(self.ledger.state, lot_id(GTIN, lot)).level

    def send_back(self, goods, payer):
        call = SendBack(goods, WHOLESALER.key, self.time_s + DAY_S, TERMS)
        return self.order(self.held("product.send_back", call, MAKER, payer=payer))[0].code

    def report(self, number, given_s, holder=MAKER):
        call = DispenseLate(self.stock, self.series, number, b"p" * 32, given_s)
        return self.by(holder, "product.dispense/2", call).code


@pytest.fixture
def world():
    return Safety()


def test_a_pack_that_was_given_out_while_cut_off_is_reported_once_after_a_recall(world):
    world.recall()
    assert world.dispense(world.stock, world.series, 0).code == "product.recalled"
    assert world.report(0, world.time_s, PHARMACY) == "product.not_holder"
    assert [world.report(0, world.time_s - 60) for _ in range(2)] == ["ok", "product.already_dispensed"]
    assert {world.report(1, world.time_s + days * DAY_S) for days in (-31, 1)} == {"product.given_time"}


def test_a_late_report_is_marked_only_if_the_pack_is_unusable(world):
    def marks(number):
        call = DispenseLate(world.stock, world.series, number, b"p" * 32, given_s)
        return [(each.reason, each.given_s) for each in world.by(MAKER, "product.dispense/2", call).events[1:]]

    world.wait(360 * DAY_S)
    given_s = world.time_s
    world.own("product.quarantine", Quarantine(None, world.series, run(1), "suspect"))
    assert [marks(0), marks(1)] == [[], [("quarantined", given_s)]]
    world.wait(6 * DAY_S)
    assert marks(2) == [("expired", given_s)]
    world.recall()
    assert marks(3) == [("recalled", given_s)]


def test_a_late_report_is_judged_by_the_expiry_at_the_counter(world):
    world.wait(366 * DAY_S)
    assert [world.report(0, world.expiry_s + after) for after in (1, 0)] == ["product.expired", "ok"]


@pytest.mark.parametrize("fault", ["lot", "units", "quarantine", "illegitimate", "expiry"])
def test_unusable_packs_only_go_back_even_inside_a_pallet(world, fault):
    case = derived_id(world.pack(units(world.stock, world.series, 0, 10)).id)
    pallet = containers(derived_id(world.pack(containers(case)).id))
    assert world.send_back(pallet, "north") == "product.usable"
    if fault == "expiry":
        world.wait(366 * DAY_S)
    elif fault in ("quarantine", "illegitimate"):
        opened = world.own("product.quarantine", Quarantine(None, world.series, run(9), "missing"))
        if fault == "illegitimate":
            assert world.own("product.resolve", Resolve(derived_id(opened.id), fault)).code == "ok"
    else:
        world.order(world.recalling(*((world.series, run(9)) if fault == "units" else ())))

    assert world.ship(pallet).code == "product.only_back"
    assert (world.ship(units(world.stock, world.series, 10)).code == "ok") == (fault not in ("lot", "expiry"))
    assert world.send_back(pallet, "west") == "product.not_authority"
    assert world.send_back(pallet, "east" if fault == "lot" else "north") == "ok"


def test_the_containers_of_a_shipment_are_limited(world, monkeypatch):
    monkeypatch.setattr(product, "CONTAINERS_MAX", 1)
    case = derived_id(world.pack(units(world.stock, world.series, 0)).id)
    assert world.ship(containers(derived_id(world.pack(containers(case)).id))).code == "product.too_many_containers"


@pytest.mark.parametrize(("version", "code"), [(2, "product.in_container"), (3, "ok")])
def test_sender_and_receiver_report_a_loss_on_the_way(version, code):
    world = Safety(version)
    case = derived_id(world.pack(units(world.stock, world.series, 0, 10)).id)
    world.ship(containers(derived_id(world.pack(containers(case)).id)))
    codes = [
        world.by(who, "product.quarantine", Quarantine(case, world.series, run(number), "missing")).code
        for number, who in enumerate((MAKER, WHOLESALER, PHARMACY))
    ]
    assert codes == [code, code, "product.in_container"]


def test_version_2_still_ships_recalled_packs():
    world = Safety(2)
    world.recall()
    assert world.ship(units(world.stock, world.series, 0)).code == "ok"


def test_a_recall_reaches_derived_lots_in_steps_and_in_circles(world):
    world.make("B", "C", "D")
    assert [world.derive("B", LOT), world.derive("C", "B", "B"), world.derive("B", "C")] == ["ok"] * 3
    assert [event.lot for event in world.recall().events] == [LOT, "B", "C"]
    assert world.level("D") is None
    assert (world.derive("D", "C"), world.level("D")) == ("ok", 2)
    world.recall("B", 1)
    assert [world.level(lot) for lot in (LOT, "B", "C", "D")] == [2, 1, 1, 1]


def test_only_the_maker_derives_and_corrects_and_only_with_another_lot(world):
    world.make("B")
    assert {world.derive("B", LOT, member="east"), world.correct("B", member="east")} == {"product.not_own_lot"}
    assert {world.derive("B", "B"), world.correct(LOT)} == {"product.same_lot"}
    assert {world.derive("B", "X"), world.derive("X", "B")} == {"product.no_lot"}
    world.expiry_s += 1
    assert world.correct("B") == "product.other_expiry"


def test_one_recall_reaches_the_most_lots_that_may_come_from_one(world):
    names = [f"L{number}" for number in range(product.RELATED_MAX + 1)]
    world.make(*names)
    codes = [world.derive(lot, source) for lot, source in zip(names, [LOT] * 32 + names, strict=False)]
    assert codes == ["ok"] * product.RELATED_MAX + ["product.too_many_lots"]
    assert len(world.recall().events) == 1 + product.RELATED_MAX


def test_a_maker_cannot_use_up_the_places_of_another_makers_lot(world, monkeypatch):
    def derive(member, lot, source):
        return world.own("product.derive", Derive(lot, (source,)), member).code

    monkeypatch.setattr(product, "RELATED_MAX", 4)
    source = lot_id(GTIN, LOT)
    full = "product.too_many_lots"
    (first, its_units), (second, _), (third, _) = world.make_at("south", "4012345", "1", "2", "3")
    ((honest, _),) = world.make_at("west", "7012345", "4")
    assert [derive("south", lot, source) for lot in (first, second, third)] == ["ok", "ok", full]
    assert derive("south", third, second) == full
    assert world.own("product.uncommission", Uncommission((its_units,)), "south").code == "ok"
    assert derive("south", third, source) == full
    assert [derive("west", honest, source), derive("south", second, source)] == ["ok", "ok"]
    assert [event.lot for event in world.recall().events] == [LOT, "2", "4"]


def test_a_lot_that_is_commissioned_again_gets_the_recall_that_it_missed(world):
    ((series, holding),) = world.make("B")
    assert world.derive("B", LOT) == "ok"
    assert world.own("product.uncommission", Uncommission((Part(holding, series, run(0)),))).code == "ok"
    world.recall()
    world.make("B")
    assert world.level("B") == 2


def test_corrections_of_a_source_do_not_grow_a_lots_entry_without_limit(world, monkeypatch):
    monkeypatch.setattr(product, "DIRECT_SOURCES_MAX", 2)
    world.make("kit")
    assert [world.derive("kit", LOT), world.correct("B"), world.correct("C")] == ["ok", "ok", "product.too_many_lots"]


def test_a_corrected_lot_number_does_not_end_a_recall(world):
    world.recall()
    assert world.correct("B") == "ok"
    assert world.dispense(world.stock, world.series, 99).code == "product.recalled"
    assert (world.level(LOT), world.level("B")) == (2, None)


def test_a_corrected_lot_keeps_its_sources_and_what_was_made_from_it(world):
    world.make("bulk", "kit")
    assert [world.derive(LOT, "bulk"), world.derive("kit", LOT), world.correct("B")] == ["ok"] * 3
    assert world.recall().code == "product.no_lot"
    assert [event.lot for event in world.recall("B", 3).events] == ["B", "kit"]
    assert [event.lot for event in world.recall("bulk").events] == ["bulk", "B", "kit"]


def test_a_lot_stays_while_a_corrected_series_is_in_it(world):
    ((series, holding),) = world.make("B")
    assert world.correct("B") == "ok"
    assert world.own("product.uncommission", Uncommission((Part(holding, series, run(0)),))).code == "ok"
    assert world.dispense(world.stock, world.series, 0).code == "ok"


def test_a_successor_acts_for_a_maker_that_has_left(world):
    world.make("bulk")
    world.recall()
    world.decide(Succeed("north", "south", True), "south", "west", "east")
    assert [world.derive(LOT, "bulk", member="south"), world.correct("B", member="south")] == ["ok"] * 2
    assert world.send_back(units(world.stock, world.series, 0), "south") == "ok"


def test_only_an_authority_recalls_with_a_reason():
    recall = RecallWithReason(GTIN, LOT, None, (), 2, "impurity")
    world = Safety()

    assert world.own("product.recall/2", recall, "south").code == "product.not_authority"
    assert show_recall_reasons(world.ledger.state, lot_id(GTIN, LOT)) == []
    assert world.own("product.recall/2", recall).code == "ok"
    assert world.dispense(world.stock, world.series, 0).code == "product.recalled"


def test_a_derived_lot_shows_the_reasons_of_its_source_once_all_of_that_is_recalled():
    world = Safety()
    world.make("B")
    world.derive("B", LOT)

    def reasons():
        return [show_recall_reasons(world.ledger.state, lot_id(GTIN, lot)) for lot in (LOT, "B")]

    world.own("product.recall/2", RecallWithReason(GTIN, LOT, world.series, (Run(0, 1),), 3, "storage"))
    assert reasons() == [["storage"], []]
    world.own("product.recall/2", RecallWithReason(GTIN, LOT, None, (), 1, "impurity"))
    assert reasons() == [["impurity", "storage"]] * 2
