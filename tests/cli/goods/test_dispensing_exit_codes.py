"""What a pharmacy's own programs rely on: a pack that must not be given out never ends a command with 0."""

from calendar import monthrange
from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace import Client, UsageError
from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json, NodeClient
from caretrace.keys.did import encode_did
from caretrace.operations import goods
from caretrace.operations.operation import NoQuestion
from caretrace.operations.product import STOCK
from tests.support.fixtures.dispensing_exit_codes_fixtures import make_packs
from tests.support.operated_nodes import Operated, operated
from tests.support.partner_documents import CONTEXT, object_event
from tests.support.product_commands import pack
from tests.support.product_ledger import GTIN, LOT
from tests.support.program import PATIENCE_S
from tests.support.small_ledger import Actor

pytestmark = pytest.mark.slow

PIA = encode_did(Actor("pia").key)


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Operated]:
    with operated(tmp_path) as running:
        make_packs(running)
        yield running


def test_only_a_pack_that_may_be_given_out_ends_with_0(network: Operated) -> None:
    giving = ("dispense", *pack("0001"), "--patient", PIA)
    network.ask("product", *giving, "--node", "north")

    looked_up = {
        ("0000", LOT): ("genuine", 0),
        ("0000", "B-18"): ("wrong-lot", 6),
        ("0001", LOT): ("dispensed", 6),
        ("9999", LOT): ("unknown", 6),
    }
    for (serial, lot), (verdict, exit_code) in looked_up.items():
        told = network.ask("product", "verify", *pack(serial), "--lot", lot, "--node", "north", exit_code=exit_code)
        assert (told["verdict"], told["serial"]) == (verdict, serial)
    copy = network.ask("product", "verify", *pack("0000"), "--node", "south", exit_code=6)
    guess = network.ask("product", "verify", "--udi", f"(01){GTIN}(10)a-17(21)0000", "--node", "north", exit_code=2)
    assert (copy["verdict"], guess["verdict"]) == ("not-here", "scan-again")
    foreign = network.ask(
        "product", "verify", "--gtin", "03007812345678", "--serial", "1", "--node", "north", exit_code=6
    )
    scanned = network.ask("product", "scan", *pack("0002"), "--node", "south", exit_code=6)
    assert (foreign["answer"], scanned["verdict"]) == ("not-covered", "not-here")


def test_a_list_is_shown_before_packs_are_made_of_it_for_good(network: Operated, tmp_path: Path) -> None:
    (tmp_path / "packs.csv").write_text("Serial;Lot\n7100;B-18\n7101;B-18\n")
    (tmp_path / "rounded.txt").write_text("7.20012E+11\n720012000003\n")
    made = (
        "product",
        "commission",
        "--gtin",
        GTIN,
        "--lot",
        "B-18",
        "--expiry",
        "900d",
        "--node",
        "north",
        "--serials",
    )
    height = network.chain.kept.head.header.height

    shown = network.ask(*made, str(tmp_path / "packs.csv"), "--dry-run")
    assert (shown["packs"], shown["first"], shown["last"], shown["lot"]) == (2, "7100", "7101", "B-18")
    refused = network.refusal(*made, str(tmp_path / "rounded.txt"), exit_code=2)
    assert (refused["code"], refused["field"]) == ("list.bad_line", "rounded.txt, line 1")
    assert network.chain.kept.head.header.height == height

    assert network.ask(*made, str(tmp_path / "packs.csv"))["packs"] == 2
    assert network.ask("product", "verify", *pack("7101"), "--lot", "B-18", "--node", "north")["verdict"] == "genuine"


def test_a_pack_is_found_and_given_out_whose_numbers_contain_a_slash(network: Operated) -> None:
    named = ("--gtin", GTIN, "--serial", "AB/12")
    network.ask("product", "commission", *named, "--lot", "A/7", "--expiry", "900d", "--node", "north")

    assert network.ask("product", "verify", *named, "--lot", "A/7", "--node", "north")["verdict"] == "genuine"
    assert network.ask("product", "lot", "--gtin", GTIN, "--lot", "A/7", "--node", "south")["lot"] == "A/7"
    network.ask("product", "dispense", *named, "--patient", PIA, "--node", "north")


def test_a_pack_that_shows_another_expiry_than_its_lot_has_is_neither_genuine_nor_given_out(network: Operated) -> None:
    true = network.ask("product", "verify", *pack("0000"), "--node", "north")["expiry"][:10]
    printed = true[2:].replace("-", "")
    last = monthrange(int(true[:4]), int(true[5:7]))[1]

    def udi(expiry: str) -> tuple[str, str]:
        return "--udi", f"(01){GTIN}(17){expiry}(10){LOT}(21)0000"

    for expiry, verdict in ((printed, "genuine"), ("200131", "wrong-expiry"), ("991231", "wrong-expiry")):
        exit_code = 0 if verdict == "genuine" else 6
        told = network.ask("product", "verify", *udi(expiry), "--node", "north", exit_code=exit_code)
        assert told["verdict"] == verdict
    month = (*pack("0000"), "--expiry", true[:7], "--node", "north")
    assert network.run("product", "verify", *month).exit_code == (0 if int(true[8:]) == last else 6)
    for act in (("dispense", *udi("200131"), "--patient", PIA), ("scan", *udi("200131")), ("return", *udi("200131"))):
        refused = network.refusal("product", *act, "--node", "north", exit_code=4)
        assert refused["code"] == "product.wrong_expiry"
    network.ask("product", "dispense", *udi(printed), "--patient", PIA, "--node", "north")


def test_the_papers_of_a_pack_contain_what_gs1_us_and_the_law_want(network: Operated) -> None:
    asking = ("product", "statement", *pack("0000"), "--node", "north")
    product = ("--name", "Aspirin", "--strength", "100 mg", "--form", "tablet", "--size", "30 tablets")

    paper = network.ask(*asking, *product, "--address", "north=North Pharma, 1 Main St, Boston MA")

    assert paper["dscsaTransactionStatement"] == {
        "affirmTransactionStatement": True,
        "legalNotice": "Seller has complied with each applicable subsection of FDCA Sec. 581(27)(A)-(G).",
    }
    expected = {
        "regulatedProductName": "Aspirin",
        "strengthDescription": "100 mg",
        "dosageFormType": "tablet",
        "netContentDescription": "30 tablets",
        "lot": LOT,
        "serial": "0000",
        "maker": "north",
        "addresses": {"north": "North Pharma, 1 Main St, Boston MA"},
    }
    assert paper["information"].items() >= expected.items()
    assert "--strength" in network.run(*asking).stderr
    network.refusal(*asking, "--address", "north", exit_code=2)


def test_a_scan_with_a_fault_is_read_and_the_fault_is_named(network: Operated) -> None:
    scanned = f"01{GTIN}10{LOT}210000"

    told = network.run("product", "verify", "--udi", scanned, "--node", "north")
    typed = network.refusal(
        "product", "verify", "--udi", "+A999KNIE00421/$$3280630A17/S00425", "--node", "north", exit_code=2
    )

    assert (told.exit_code, "group separator" in told.stderr) == (0, True)
    assert typed["code"] == "scan.hibc"
    assert (
        network.refusal("product", "scan", "--udi", f"(01){GTIN}(10){LOT}", "--node", "south", exit_code=2)["code"]
        == "usage"
    )


def test_a_mistyped_number_is_refused_with_what_to_do(network: Operated) -> None:
    wrong = ("--gtin", GTIN[:-1] + "3", "--serial", "0000")

    refused = network.refusal("product", "verify", *wrong, "--node", "north", exit_code=2)

    assert refused["hint"] == "read the number again, digit by digit"


def test_who_scans_a_pack_that_another_has_learns_that_one_of_them_is_a_copy(network: Operated) -> None:
    looking = ("product", "verify", *pack("0002"), "--number-only", "--node", "south")
    assert network.ask(*looking)["current"]
    first = network.ask("product", "scan", *pack("0002"), "--node", "north")

    second = network.run("product", "scan", *pack("0002"), "--node", "south")

    assert (first["verdict"], first["status"]) == ("genuine", "ok")
    assert second.exit_code == 6
    assert "one of them has a copy" in second.stdout


def test_a_proof_of_long_ago_says_nothing_of_now(network: Operated) -> None:
    network.ahead_ms = 3600 * 1000

    told = network.ask("product", "verify", *pack("0000"), "--node", "north", exit_code=6)
    shown = network.run("product", "verify", *pack("0000"), "--node", "north")

    assert (told["verdict"], told["current"]) == ("genuine", False)
    assert "ask the node of another member" in shown.stderr


def test_events_beyond_the_first_page_are_found_by_what_that_ends_with(network: Operated) -> None:
    node = NodeClient("north", network.folder / "north" / "run" / "node.sock", PATIENCE_S)
    for number in range(3):
        seen = object_event(epcList=[f"urn:epc:id:grai:0614141.12345.{number}"], bizStep="storing", disposition=None)
        node.post("/epcis/events", {"@context": CONTEXT} | seen, Json)
    asking = ("product", "events", "--where", "perPage=2", "--node", "north")

    first = network.run(*asking).stdout
    token = first.split()[-1]
    second = network.run(*asking, "--where", token).stdout

    assert token.startswith("nextPageToken=")
    assert (first.count("ni:///"), second.count("ni:///")) == (2, 1)
    assert "there are more" not in second
    either = [f"MATCH_epc=urn:epc:id:grai:0614141.12345.{number}" for number in range(2)]
    found = network.run("product", "events", "--where", either[0], "--where", either[1], "--node", "north").stdout
    assert found.count("ni:///") == 2
    assert (
        "path: unknown query parameter"
        in network.run("product", "events", "--where", "path=x", "--node", "north").stderr
    )
    for condition in ("storing", "bizStep=storing"):
        refused = network.run("product", "events", "--where", condition, "--node", "north")
        assert "EQ_bizStep" in refused.stderr


def test_the_library_moves_packs_and_raises_for_one_that_must_not_be_given(network: Operated) -> None:
    north, south = (
        Client(network.folder / at, network.folder / "wallet", timeout_s=PATIENCE_S) for at in ("north", "south")
    )
    packs = [goods.Packs(gtin=GTIN, serials=["0001", "0002"])]

    shipped = north.goods.carry_out(goods.Ship(packs=packs, to="south", until_s=network.chain.time_ms // 1000 + 3600))
    received = south.goods.carry_out(goods.Receive(shipment=shipped.holding))
    north.goods.carry_out(goods.Recall(gtin=GTIN, lot=LOT, level=1))

    assert [each.method for each in (*shipped.receipts, *received.receipts)] == ["product.ship", "product.receive"]
    assert [(each.packs, each.recalled) for each in north.ask(STOCK, NoQuestion()).lots] == [(2, True)]
    with pytest.raises(CareTraceError, match="recalled"):
        north.goods.carry_out(goods.Dispense(gtin=GTIN, serial="0003", patient=PIA))
    with pytest.raises(UsageError, match="act is a Packs"):
        south.goods.carry_out(packs[0])
