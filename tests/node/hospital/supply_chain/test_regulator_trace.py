"""East, the regulator, traces packs that north has made, south has sold on, and west has used."""

import logging
import random
from contextlib import closing
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.operations import goods
from caretrace.operations.product import PublishedRecall
from caretrace.protocol.codec import encode
from node.hospital.supply_chain import operations
from node.hospital.supply_chain.regulator_trace import TERMS_SERVICE, TermsRequest, TermsResponse
from node.hospital.supply_chain.shipment_terms import new_shipment_terms
from node.hospital.supply_chain.stock import SupplyChainError
from node.servers.api.recipient_operations import record_or_submit
from tests.support.api_server import until
from tests.support.product_ledger import GTIN, LOT
from tests.support.small_ledger import Actor
from tests.support.trading_members import SSCC, Traders, packs

PIA = Actor("pia")
SERIALS = ["1", "2", "3"]
(PACK,) = packs(["1"])


@pytest.fixture
def traders(tmp_path):
    with closing(Traders(tmp_path)) as world:
        world.chain.register(PIA)
        yield world


async def act(traders, member, operation):
    for submitted in await record_or_submit(operation, traders.houses[member]):
        assert traders.outcome(submitted).code == "ok"


async def make(traders):
    await traders.commission(SERIALS)
    await until(lambda: all(house.serials.find(GTIN, "1") for house in traders.houses.values()))


def supply(traders):
    async def story():
        await make(traders)
        await traders.settled(traders.houses["north"].shipping.pack(packs(SERIALS), [], SSCC))
        await traders.deliver("north", "south", [], [SSCC])
        await traders.settled(traders.houses["south"].shipping.unpack(SSCC))
        await traders.deliver("south", "west", packs(["1", "2"]), [])
        await act(traders, "west", goods.Dispense(gtin=GTIN, serial="1", patient=encode_did(PIA.key)))

    traders.run(story)


def trace(traders, pack=PACK):
    return traders.run(lambda: traders.houses["east"].regulator_tracer.trace(pack))


def route(history):
    return [(each.from_ or None, each.to or None) for each in history if each.action == "shipped"]


def disputes(found):
    return [(each.member, each.problem) for each in found.disputes]


def test_the_regulator_gets_the_whole_way_without_price_or_patient_and_each_member_logs_its_answer(traders, caplog):
    supply(traders)

    with caplog.at_level(logging.INFO, "caretrace.trade"):
        found = trace(traders)

    actions = ["commissioned", "packed", "shipped", "received", "unpacked", "shipped", "received", "dispensed"]
    assert [each.action for each in found.history] == actions
    assert route(found.history) == [("north", "south"), ("south", "west")]
    assert [each.confirmed_by for each in found.history if each.confirmed_by] == [["north", "south"], ["south", "west"]]
    assert (found.history[-1].member, found.silent, found.disputes) == ("west", [], [])
    assert caplog.text.count("answered the regulator east") == 3


def test_only_a_regulator_gets_terms_and_never_a_price(traders):
    supply(traders)
    south = traders.houses["south"]
    request = encode(TermsRequest(tuple(south.stock_store.shipments.all())))

    rival, regulator = (
        traders.run(lambda asker=asker: south.services[TERMS_SERVICE.name](asker, request))
        for asker in ("north", "east")
    )

    assert (rival, regulator.count(b"PO-1"), b"EUR" in regulator) == (b"", 2, False)


@pytest.mark.parametrize(
    ("silent", "known"),
    [(["south"], [("north", "south"), ("south", "west")]), (["south", "west"], [("north", "south"), (None, None)])],
)
def test_silent_members_are_named_and_are_no_dispute(traders, silent, known):
    supply(traders)
    for member in silent:
        traders.leave(member)

    found = trace(traders)

    assert (found.silent, route(found.history), found.disputes) == (silent, known, [])
    assert found.history[-1].member == known[-1][1]


def with_other_buyer(known):
    return tuple(
        replace(each, terms=replace(each.terms, parties=replace(each.terms.parties, receiver="north")))
        for each in known
    )


@pytest.mark.parametrize(("lie", "problem"), [(with_other_buyer, "false-terms"), (lambda _: (), "not-confirmed")])
def test_a_member_that_changes_or_hides_a_step_is_found_out(traders, lie, problem):
    supply(traders)
    south = traders.houses["south"].regulator_tracer
    honest = south._known_terms

    with patch.object(south, "_known_terms", lambda request: TermsResponse(lie(honest(request).shipments))):
        found = trace(traders)

    assert route(found.history) == [("north", "south"), ("south", "west")]
    assert disputes(found) == [("south", problem)] * 2


def test_a_sender_that_has_put_another_name_into_the_terms_is_found_out(traders):
    async def story():
        await make(traders)
        with patch.object(operations, "new_shipment_terms", lambda _, *rest: new_shipment_terms("west", *rest)):
            agreed = operations.ShippingAgreement((), "", traders.chain.time_s + 3600)
            await traders.settled(traders.houses["north"].shipping.ship([PACK], [], "south", agreed))

    traders.run(story)

    assert disputes(trace(traders)) == [("west", "wrong-sender")]


def test_terms_that_a_supplier_has_forged_are_neither_shown_nor_blamed_on_its_buyer(traders):
    store = traders.houses["south"].stock_store.shipments
    honest = store.without_prices
    with patch.object(store, "without_prices", lambda shipments: with_other_buyer(honest(shipments))):
        supply(traders)
    west = traders.houses["west"]

    assert route(west.trace.of(west.stock.unit(PACK))) == [(None, None), ("south", "west")]
    assert trace(traders).disputes == []


def test_every_trace_shows_the_recalls_of_its_own_pack(traders):
    supply(traders)
    north, west = (traders.houses[name] for name in ("north", "west"))
    traders.run(lambda: north.dispensing.recall(GTIN, LOT, packs(["2"]), 3))
    traders.run(lambda: traders.houses["east"].dispensing.recall(GTIN, LOT, [], 2))
    west.local_recalls.enter(PublishedRecall(gtin=GTIN, all_lots=True, level=1, reference="D-17"), b"")

    def recalls(history):
        return [(each.member, each.level) for each in history if each.action == "recalled"]

    assert recalls(trace(traders).history) == recalls(north.trace.of(north.stock.unit(PACK))) == [("east", 2)]
    assert recalls(west.trace.of(west.stock.unit(*packs(["2"])))) == [("north", 3), ("east", 2), ("west", 1)]


@pytest.mark.seeds(3)
def test_the_regulator_finds_the_same_way_as_the_holder_after_any_acts(traders, seed):
    draw = random.Random(seed)
    serial = {"gtin": GTIN, "serials": ["1"]}
    shipped = []

    async def check(holder):
        house = traders.houses[holder]
        own = house.trace.of(house.stock.unit(PACK))
        found = await traders.houses["east"].regulator_tracer.trace(PACK)
        assert [each.transaction for each in found.history] == [each.transaction for each in own]
        assert (route(found.history), found.disputes) == (shipped, [])

    async def story():
        await make(traders)
        holder = "north"
        for number in range(8):
            other = draw.choice([each for each in ("north", "south", "west") if each != holder])
            step = draw.choice(["sell", "sell in a case", "refuse", "dispense", "destroy"])
            if step not in ("dispense", "destroy"):
                shipped.append((holder, other))
            match step:
                case "sell":
                    await traders.deliver(holder, other, [PACK], [])
                    holder = other
                case "sell in a case":
                    sscc = f"{number:018}"
                    await traders.settled(traders.houses[holder].shipping.pack([PACK], [], sscc))
                    await traders.deliver(holder, other, [], [sscc])
                    holder = other
                    await check(holder)
                    await traders.settled(traders.houses[holder].shipping.unpack(sscc))
                case "refuse":
                    shipment = await traders.ship(holder, other, [PACK], [])
                    await check(holder)
                    await traders.settled(traders.houses[other].shipping.receive(shipment, accept=False))
                case "dispense":
                    await act(traders, holder, goods.Dispense(gtin=GTIN, serial="1", patient=encode_did(PIA.key)))
                    await check(holder)
                    await act(traders, holder, goods.Undo(**serial))
                case "destroy":
                    await act(traders, holder, goods.Decommission(**serial, ending="decommissioned"))
                    await check(holder)
                    await act(traders, holder, goods.Undo(**serial))
            await check(holder)
        await act(traders, holder, goods.Dispense(gtin=GTIN, serial="1", patient=encode_did(PIA.key)))
        await act(traders, holder, goods.TakeBack(gtin=GTIN, serial="1"))
        await check(holder)

    traders.run(story)


def test_a_member_that_never_had_the_pack_gets_no_way(traders):
    supply(traders)
    west = traders.houses["west"]

    with pytest.raises(SupplyChainError, match="only members that have had a pack"):
        west.trace.of(west.stock.unit(*packs(["3"])))
