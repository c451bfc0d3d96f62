"""North makes the product, and south oversees it. Somebody at west has a pack that may be a fake."""

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import encode
from caretrace.protocol.members import AssignPrefix, SetRegulator
from node.hospital.supply_chain import suspect_packs
from node.hospital.supply_chain.suspect_packs import SuspectPackReport
from tests.support.governance_ledger import vote_for
from tests.support.operated_nodes import operated
from tests.support.product_ledger import GTIN, LOT, PREFIX
from tests.support.small_ledger import Actor

pytestmark = pytest.mark.slow

PIA = Actor("pia")
MEMBERS = ("north", "south", "east", "west")


@pytest.fixture
def network(tmp_path):
    with operated(tmp_path, names=MEMBERS) as running:
        running.chain.register(PIA)
        for change in (AssignPrefix("north", PREFIX, True), SetRegulator("south", True)):
            vote_for(running.chain, change, "north", "south", "west")
        product(running, "north", f"commission --gtin {GTIN} --lot {LOT} --expiry 2068-06-30 --serial 1 --serial 2")
        product(running, "north", f"dispense --gtin {GTIN} --serial 2 --patient {encode_did(PIA.key)}")
        yield running


def product(network, node, words, exit_code=0):
    answer = network.ask("product", *words.split(), "--node", node, exit_code=exit_code)
    return answer.get("error", answer)


def reports(network, node):
    codes = product(network, node, "cases").get("suspect", [])
    return {code["serial"]: sorted((each["member"], each["verdict"]) for each in code["reports"]) for code in codes}


def test_copies_and_invented_numbers_reach_the_manufacturer_and_the_regulator_alone(network):
    height = network.chain.kept.head.height
    for node, serial in (("west", "9999"), ("west", "9999"), ("east", "9999"), ("west", "1"), ("west", "2")):
        assert product(network, node, f"report --gtin {GTIN} --serial {serial}")["told"] == ["north", "south"]

    expected = {
        "9999": [("east", "unknown"), ("west", "unknown")],
        "1": [("west", "not-here")],
        "2": [("west", "dispensed")],
    }
    assert reports(network, "north") == reports(network, "south") == expected
    assert reports(network, "east") == {"9999": [("east", "unknown")]}
    assert network.chain.kept.head.height == height
    assert "3 codes were reported as suspect" in network.run("product", "cases", "--node", "north").stdout


@pytest.mark.parametrize(
    ("pack", "exit_code", "verdict"),
    [("--serial 9999", 5, "unknown"), ("--serial 1 --lot B-18", 4, "wrong-lot"), ("--serial 1", 6, "not-here")],
)
def test_a_scan_reports_a_sign_of_a_fake_and_keeps_its_exit_code(network, pack, exit_code, verdict):
    trio.run(network.nodes["west"].supply_chain.lists.step)

    scanned = network.run(*f"product scan --gtin {GTIN} {pack} --node west".split())

    assert (scanned.exit_code, "to north, south" in scanned.stderr) == (exit_code, True)
    assert [*reports(network, "north").values()] == [[("west", verdict)]]


@pytest.mark.parametrize(
    ("pack", "code"),
    [(f"--gtin {GTIN} --serial 1", "product.not_suspect"), ("--gtin 04012345123456 --serial 1", "product.not_maker")],
)
def test_a_genuine_pack_and_another_manufacturers_are_not_reported(network, pack, code):
    assert product(network, "north", f"report {pack}", 4)["code"] == code
    assert reports(network, "south") == {}


def test_a_silent_member_is_named_and_gets_the_report_later(network):
    west = network.nodes["west"]
    north = west.peers.nodes.pop("north")

    receipt = product(network, "west", f"report --gtin {GTIN} --lot INVENTED")
    trio.run(west.supply_chain.deliveries.step)
    trio.run(west.supply_chain.suspect_reports.step)

    assert (receipt["told"], receipt["silent"], reports(network, "north")) == (["south"], ["north"], {})
    assert product(network, "west", "cases")["suspect"][0]["reports"][0]["waiting_for"] == ["north"]
    west.peers.nodes["north"] = north
    trio.run(west.supply_chain.suspect_reports.step)
    assert reports(network, "north") == {None: [("west", "unknown")]}
    assert west.supply_chain.stock_store.outbox.outgoing() == []


def test_each_member_has_its_own_share_of_a_day_at_both_ends(network, monkeypatch):
    monkeypatch.setattr(suspect_packs, "REPORTS_PER_DAY_MAX", 2)

    def send(sender, receiver, serial):
        report = SuspectPackReport(GTIN, serial, None, None, "unknown", network.chain.time_s)
        return trio.run(network.nodes[receiver].supply_chain.suspect_reports.on_report, sender, encode(report))

    assert [send("east", "north", serial) for serial in "7789"] == [b"ok", b"ok", b"ok", b""]
    assert send("east", "west", "7") == b""
    for serial in ("77", "78"):
        assert product(network, "west", f"report --gtin {GTIN} --serial {serial}")["silent"] == []
    assert product(network, "west", f"report --gtin {GTIN} --serial 79", 4)["code"] == "product.too_many_reports"
