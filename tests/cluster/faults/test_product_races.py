"""What must hold when members act on the same packs at the same time, on real nodes and past every check of our own."""

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from secrets import token_bytes

import pytest

from caretrace.client.http import Json
from caretrace.protocol.codec import Value
from caretrace.protocol.product import Commission, Dispense, Goods, Pack, Part, Recall, Receive, Ship, series_id
from caretrace.protocol.receipt import Proven
from caretrace.protocol.refusals import explain
from caretrace.protocol.signatures import public_key_of
from caretrace.protocol.transaction import derived_id
from node.hospital.supply_chain.serials import serials_merkle_root
from tests.support.product_ledger import GTIN, PREFIX, run
from tests.support.raw_transactions import committed, id_of, refusal_of, service_seed, signed_together
from tests.support.running_network import RunningNetwork, lapsed, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

HOLDER = token_bytes(32)
RECEIVER = token_bytes(32)
TRANSFERS = 1_000
BATCH = 250
LATER_S = 365 * 86_400


class Makers:
    """A network whose north makes products; every call is signed by hand."""

    def __init__(self, network: RunningNetwork) -> None:
        self.network = network
        keys = network.folder / "cold"
        proposing = ("members", "propose", "prefix", "north", PREFIX, "--node", "north")
        proposal = network.ask(*proposing, "--key", str(keys / "north-organisation.key"))["proposal"]
        for member in ("south", "west"):
            key = str(keys / f"{member}-organisation.key")
            network.ask("members", "vote", proposal, "--key", key, "--node", member)

    def commissioning(self, serials: Sequence[str], lot: str, *, gtin: str = GTIN, expiry_s: int = 0) -> bytes:
        key = public_key_of(HOLDER)
        call = Commission(
            gtin, lot, expiry_s or int(time.time()) + LATER_S, serials_merkle_root(serials), len(serials), key
        )
        return signed_together(self.network, "north", [service_seed(self.network, "north")], "product.commission", call)

    def commissioned(self, serials: Sequence[str], lot: str) -> tuple[bytes, bytes]:
        """The series of new packs, and the holding that they lie in."""
        proven = self.ordered(self.commissioning(serials, lot))
        assert proven.outcome.code == "ok"
        return series_id(GTIN, serials_merkle_root(serials)), derived_id(proven.outcome.id)

    def held(self, method: str, arguments: Value, seed: bytes = HOLDER) -> bytes:
        seeds = [seed, service_seed(self.network, "west")]
        return signed_together(self.network, "west", seeds, method, arguments)

    def ordered(self, envelope: bytes, node: str = "south") -> Proven:
        assert refusal_of(self.network, node, envelope) == ""
        return committed(self.network, node, id_of(envelope))

    def code(self, envelope: bytes) -> str:
        return self.ordered(envelope).outcome.code


@pytest.fixture(scope="module")
def makers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Makers]:
    with running_network(tmp_path_factory.mktemp("n") / "net") as network:
        yield Makers(network)


def one(holding: bytes, series: bytes, number: int = 0) -> Goods:
    return Goods((Part(holding, series, run(number)),), ())


def shipping(goods: Goods, receiver: bytes) -> Ship:
    return Ship(goods, public_key_of(receiver), int(time.time()) + 3_600, bytes(32))


def test_of_two_nodes_that_commission_the_same_serial_at_once_one_is_told_of_the_other(makers: Makers) -> None:
    calls = {"south": makers.commissioning(["S-1"], "A-1"), "west": makers.commissioning(["S-1"], "B-1")}
    with ThreadPoolExecutor() as threads:
        proven = list(threads.map(lambda node: makers.ordered(calls[node], node), calls))

    won, lost = sorted((each.outcome for each in proven), key=lambda outcome: outcome.code != "ok")
    assert (won.code, lost.code) == ("ok", "product.already_commissioned")
    assert won.id.hex() in explain(lost)[1]


def test_of_a_thousand_transfers_of_one_pack_at_four_nodes_one_succeeds_everywhere(makers: Makers) -> None:
    series, holding = makers.commissioned(["only"], "C-1")
    calls = [makers.held("product.ship", shipping(one(holding, series), token_bytes(32))) for _ in range(TRANSFERS)]
    names = makers.network.names

    def hand_in(number: int) -> None:
        batch = calls[number * BATCH : (number + 1) * BATCH]
        taken = makers.network.node(names[number]).post_msgpack("/v1/transactions", batch, Json)
        assert len(taken["transactions"]) == BATCH

    with ThreadPoolExecutor() as threads:
        list(threads.map(hand_in, range(TRANSFERS // BATCH)))
    until(makers.network.is_level)
    outcomes = [committed(makers.network, "north", id_of(call)).outcome for call in calls]

    won = [outcome for outcome in outcomes if outcome.code == "ok"]
    lost = [outcome for outcome in outcomes if outcome.code == "product.not_holder"]
    assert (len(won), len(lost)) == (1, TRANSFERS - 1)
    assert all(won[0].id.hex() in explain(outcome)[1] for outcome in lost)


def test_a_recall_in_the_same_block_is_before_every_dispensing(makers: Makers) -> None:
    series, holding = makers.commissioned(["r-1", "r-2", "r-3"], "D-1")
    dispensing = [makers.held("product.dispense", Dispense(holding, series, number, bytes(32))) for number in range(3)]
    recall = Recall(GTIN, "D-1", None, (), 1)
    recalling = signed_together(
        makers.network, "north", [service_seed(makers.network, "north")], "product.recall", recall
    )

    makers.network.node("east").post_msgpack("/v1/transactions", [*dispensing, recalling], Json)
    recalled = committed(makers.network, "east", id_of(recalling))

    for call in dispensing:
        proven = committed(makers.network, "east", id_of(call))
        is_before = proven.header.height < recalled.header.height
        assert proven.outcome.code == ("ok" if is_before else "product.recalled")
    assert makers.code(makers.held("product.dispense", Dispense(holding, series, 2, bytes(32)))) != "ok"


def test_the_ledger_refuses_what_no_honest_node_would_hand_in(makers: Makers) -> None:
    series, holding = makers.commissioned(["x-1", "x-2", "x-3", "x-4"], "E-1")
    held = makers.held
    code = makers.code
    case = derived_id(makers.ordered(held("product.pack", Pack(one(holding, series, 1)))).outcome.id)
    shipment = derived_id(makers.ordered(held("product.ship", shipping(one(holding, series), RECEIVER))).outcome.id)

    assert code(makers.commissioning(["x-9"], "E-1", gtin="00614141123453")) == "product.check_digit"
    assert code(held("product.receive", Receive(shipment, True), token_bytes(32))) == "product.not_receiver"
    assert (
        code(held("product.ship", shipping(one(holding, series, 2), RECEIVER), token_bytes(32))) == "product.not_holder"
    )
    assert code(held("product.ship", shipping(one(case, series, 1), RECEIVER))) == "product.in_container"
    assert code(held("product.dispense", Dispense(holding, bytes(32), 0, bytes(32)))) == "product.no_series"
    assert code(held("product.dispense", Dispense(holding, series, 3, bytes(32)))) == "ok"
    assert code(held("product.dispense", Dispense(holding, series, 3, bytes(32)))) == "product.already_dispensed"
    assert code(held("product.receive", Receive(shipment, True), RECEIVER)) == "ok"


def test_an_expired_pack_is_not_dispensed(makers: Makers) -> None:
    def commissioned(end_s: int) -> Proven | None:
        proven = makers.ordered(makers.commissioning(["old"], "F-1", expiry_s=end_s))
        return proven if proven.outcome.code == "ok" else None

    holding = derived_id(lapsed(commissioned).outcome.id)
    series = series_id(GTIN, serials_merkle_root(["old"]))

    assert makers.code(makers.held("product.dispense", Dispense(holding, series, 0, bytes(32)))) == "product.expired"
