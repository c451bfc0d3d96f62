"""Goods that have only a lot, and barcodes that lack the serial number. North makes them, and south is a hospital."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from caretrace.client.http import NodeClient
from caretrace.keys.did import encode_did
from tests.support.fixtures.dispensing_exit_codes_fixtures import make_packs
from tests.support.operated_nodes import Operated, operated
from tests.support.product_ledger import GTIN, LOT
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.terminal import on_screen
from tests.support.trading_members import SSCC

pytestmark = pytest.mark.slow

PIA = Actor("pia")
PATIENT = ("--patient", encode_did(PIA.key))
SCREWS = ("--gtin", GTIN, "--lot", "S-9")
LOT_ONLY = ("--udi", f"(01){GTIN}(10){LOT}")
"""The code of a lot whose packs have serial numbers."""


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Operated]:
    with operated(tmp_path) as running:
        make_packs(running)
        running.chain.register(PIA)
        running.chain.grant(PIA, provision(members=("north", "south"), actions=("share",), purposes=("PATSFTY",)))
        product(running, "north", "commission", *SCREWS, "--expiry", "2099-12-31", "--quantity", "20")
        yield running


def product(network: Operated, member: str, *words: str, exit_code: int = 0) -> dict:
    answer = network.ask("product", *words, "--node", member, exit_code=exit_code)
    assert "!LOT!" not in json.dumps(answer)
    return answer


def refusal(network: Operated, member: str, *words: str, exit_code: int = 4) -> str:
    error = network.refusal("product", *words, "--node", member, exit_code=exit_code)
    assert "!LOT!" not in json.dumps(error)
    return error["code"]


def ship_to_south(network: Operated, *goods: str) -> str:
    shipment = product(network, "north", "ship", "--to", "south", *goods)["shipment"]
    trio.run(network.nodes["north"].supply_chain.deliveries.step)  # These nodes run no background work.
    return shipment


def screws(network: Operated, member: str) -> int:
    return sum(each["packs"] for each in product(network, member, "stock")["lots"] if each["lot"] == "S-9")


def implants(network: Operated, member: str, *words: str) -> list[tuple]:
    found = product(network, member, "implants", *words)["implants"]
    return [(each["lot"], each["serial"], each["recalled"], each["possibly"]) for each in found]


def test_a_lot_is_commissioned_shipped_verified_implanted_and_recalled_by_quantity(network: Operated) -> None:
    product(network, "north", "pack", "--sscc", SSCC, *SCREWS, "--quantity", "8")
    shipment = ship_to_south(network, "--container", SSCC)
    assert product(network, "south", "verify", *SCREWS)["answer"] == "arriving"
    product(network, "south", "receive", shipment)
    assert product(network, "south", "verify", *SCREWS)["answer"] == "packed"
    assert refusal(network, "south", "implant", *SCREWS, *PATIENT) == "product.not_holder"
    product(network, "south", "unpack", "--sscc", SSCC, *SCREWS, "--quantity", "5")
    verdict = product(network, "south", "verify", "--udi", f"(01){GTIN}(10)S-9")
    assert (verdict["verdict"], verdict.get("serial"), verdict["proven"]) == ("genuine", None, True)
    product(network, "south", "implant", *SCREWS, *PATIENT)
    product(network, "south", "issue", "--ward", "Ward 3", *SCREWS, "--quantity", "2")
    assert (screws(network, "north"), screws(network, "south")) == (12, 5)
    assert implants(network, "south") == [("S-9", None, False, False)]

    product(network, "north", "recall", *SCREWS, "--class", "1")

    assert implants(network, "south", "--recalled") == [("S-9", None, True, False)]
    here = product(network, "south", "lot", *SCREWS)["here"]
    assert (here["recalled"], here["recalled_packs"], here["patients"], here["wards"]) == (
        [],
        5,
        [PATIENT[1]],
        ["Ward 3"],
    )
    assert product(network, "south", "verify", *SCREWS, exit_code=6)["verdict"] == "recalled"
    assert refusal(network, "south", "dispense", *SCREWS, *PATIENT) == "product.recalled"
    assert refusal(network, "south", "issue", "--ward", "Ward 3", *SCREWS, "--quantity", "1") == "product.recalled"


def test_packs_in_quarantine_are_not_given_out_and_are_destroyed_first(network: Operated) -> None:
    product(network, "north", "implant", *SCREWS, *PATIENT)
    product(network, "north", "return", *SCREWS, *PATIENT)
    assert implants(network, "north") == []
    assert refusal(network, "north", "return", *SCREWS, *PATIENT) == "product.not_dispensed"
    product(network, "north", "quarantine", *SCREWS, "--quantity", "2", "--reason", "damaged")
    assert [case["serials"] for case in product(network, "north", "cases")["quarantines"]] == [[], []]
    assert refusal(network, "north", "issue", "--ward", "W", *SCREWS, "--quantity", "18") == "product.not_holder"

    product(network, "north", "decommission", *SCREWS, "--quantity", "3", "--how", "destroyed")

    product(network, "north", "issue", "--ward", "W", *SCREWS, "--quantity", "17")
    assert screws(network, "north") == 0


def test_a_part_of_a_shipment_is_received_by_quantity(network: Operated) -> None:
    assert product(network, "south", "verify", *SCREWS, exit_code=6)["verdict"] == "not-here"
    shipment = ship_to_south(network, *SCREWS, "--quantity", "6")

    product(network, "south", "receive", shipment, *SCREWS, "--quantity", "4")
    product(network, "north", "cancel", shipment, *SCREWS, "--quantity", "2")

    assert (screws(network, "north"), screws(network, "south")) == (16, 4)


def test_the_newest_commission_of_a_lot_is_corrected_or_undone_by_its_lot(network: Operated) -> None:
    more = ("commission", *SCREWS, "--expiry", "2099-12-31", "--quantity")
    product(network, "north", *more, "3")
    product(network, "north", "uncommission", *SCREWS)
    product(network, "north", *more, "5")
    assert screws(network, "north") == 25

    product(network, "north", "correct-lot", *SCREWS, "--new-lot", "S-8")

    assert screws(network, "north") == 20


def test_a_lot_has_serial_numbers_for_all_of_its_packs_or_for_none(network: Operated) -> None:
    new = ("commission", "--gtin", GTIN, "--expiry", "900d", "--lot")

    assert refusal(network, "north", *new, LOT, "--quantity", "3", exit_code=1) == "product.serials"
    assert refusal(network, "north", *new, "S-9", "--serial", "77", exit_code=1) == "product.serials"
    assert (
        refusal(network, "north", *new, "S-1", "--serial", "!LOT!0123456789" + "00000", exit_code=1)
        == "product.serials"
    )
    moving = ("ship", "--to", "south", "--gtin", GTIN, "--lot", LOT, "--quantity", "1")
    assert refusal(network, "north", *moving, exit_code=1) == "product.serial_needed"


def test_no_serial_number_is_invented_for_an_implant_and_a_recall_of_any_finds_its_patient(network: Operated) -> None:
    assert refusal(network, "north", "implant", *LOT_ONLY, *PATIENT, exit_code=1) == "product.serial_needed"
    assert product(network, "north", "implant", *LOT_ONLY, *PATIENT, "--serial-unknown")["noted"]
    assert implants(network, "north") == [(LOT, None, False, False)]

    product(network, "north", "recall", "--gtin", GTIN, "--lot", LOT, "--serial", "0003", "--class", "1")

    assert implants(network, "north", "--recalled") == [(LOT, None, True, True)]
    assert "possibly" in network.run("product", "implants", "--node", "north").output
    product(network, "north", "return", *LOT_ONLY, *PATIENT)
    assert implants(network, "north") == []


def test_a_lot_says_that_some_packs_are_recalled_although_none_of_them_is_in_stock(network: Operated) -> None:
    of_lot = ("--gtin", GTIN, "--lot", LOT)
    product(network, "north", "dispense", *of_lot, "--serial", "0003", *PATIENT)
    assert "partly_recalled" not in product(network, "north", "lot", *of_lot)

    product(network, "north", "recall", *of_lot, "--serial", "0003", "--class", "1")

    shown = on_screen(network, f"product lot --gtin {GTIN} --lot {LOT} --node north")
    assert f"✗ Some packs of lot {LOT} of {GTIN} are recalled, class 1." in shown
    assert "Only those who got a recalled pack are listed." in shown
    lot = product(network, "north", "lot", *of_lot)
    assert (lot["recalled"], lot["partly_recalled"], lot["packs_level"]) == (False, True, 1)


def test_a_code_without_its_serial_number_gets_the_state_of_the_lot_and_is_never_genuine(network: Operated) -> None:
    recall = ("recall", "--gtin", GTIN, "--lot", LOT)

    assert product(network, "north", "verify", *LOT_ONLY, exit_code=2)["verdict"] == "serial-needed"
    assert "No single pack was checked" in network.run("product", "verify", *LOT_ONLY, "--node", "north").output
    assert (
        product(network, "north", "verify", *SCREWS, "--expiry", "2020-01-31", exit_code=6)["verdict"] == "wrong-expiry"
    )
    assert product(network, "north", "verify", "--gtin", GTIN, "--lot", "X", exit_code=6)["verdict"] == "unknown"
    product(network, "north", *recall, "--serial", "0003")
    assert product(network, "north", "verify", *LOT_ONLY, exit_code=6)["verdict"] == "partly-recalled"
    product(network, "north", *recall)
    assert product(network, "north", "verify", *LOT_ONLY, exit_code=6)["verdict"] == "recalled"


@pytest.mark.parametrize("shown_lot", ["S-9", LOT], ids=["its own proof", "the proof of another lot"])
def test_a_node_cannot_call_a_recalled_lot_genuine(
    network: Operated, monkeypatch: pytest.MonkeyPatch, shown_lot: str
) -> None:
    product(network, "north", "recall", *SCREWS)
    honest = NodeClient.get

    def lying(node: NodeClient, path: str, answer: type, /, **query: object) -> object:
        if path != "/v1/products/lot-verdict":
            return honest(node, path, answer, **query)
        return honest(node, path, answer, **query | {"lot": shown_lot}) | {"verdict": "genuine"}

    monkeypatch.setattr(NodeClient, "get", lying)

    assert refusal(network, "north", "verify", *SCREWS, exit_code=6) == "receipt.invalid"


def test_a_mistake_is_undone_for_the_named_patient_or_ward_or_else_for_the_last_decommissioning(
    network: Operated,
) -> None:
    undo = ("undo", *SCREWS, "--quantity")
    product(network, "north", "implant", *SCREWS, *PATIENT)
    product(network, "north", "issue", "--ward", "Ward 3", *SCREWS, "--quantity", "3")
    product(network, "north", "decommission", *SCREWS, "--quantity", "2")
    product(network, "north", "decommission", *SCREWS, "--quantity", "4", "--how", "destroyed")
    for words in (("3",), ("2", *PATIENT), ("1", "--ward", "Ward 4")):
        assert refusal(network, "north", *undo, *words) == "product.not_dispensed"

    product(network, "north", *undo, "2")
    product(network, "north", *undo, "2", "--ward", "Ward 3")
    assert (screws(network, "north"), len(implants(network, "north"))) == (14, 1)
    product(network, "north", *undo, "1", *PATIENT)
    assert (screws(network, "north"), implants(network, "north")) == (15, [])

    product(network, "north", "recall", *SCREWS)
    here = product(network, "north", "lot", *SCREWS)["here"]
    assert (here["patients"], here["wards"]) == ([], ["Ward 3"])


def test_recalled_packs_that_join_a_lot_without_serial_numbers_stop_all_of_it(network: Operated) -> None:
    product(network, "north", "dispense", *SCREWS, *PATIENT)
    wrong = ("--gtin", GTIN, "--lot", "S-6")
    product(network, "north", "commission", *wrong, "--expiry", "2099-12-31", "--quantity", "2")
    product(network, "north", "recall", *wrong)

    product(network, "north", "correct-lot", *wrong, "--new-lot", "S-9")

    assert product(network, "north", "verify", *SCREWS, exit_code=6)["verdict"] == "recalled"
    assert refusal(network, "north", "dispense", *SCREWS, *PATIENT) == "product.recalled"
    assert product(network, "north", "lot", *SCREWS)["here"]["patients"] == [PATIENT[1]]


def test_a_terminal_says_that_a_whole_commission_has_changed(network: Operated) -> None:
    corrected = on_screen(network, f"product correct-lot --gtin {GTIN} --lot S-9 --new-lot S-8 --node north")
    product(network, "north", "commission", *SCREWS, "--expiry", "2099-12-31", "--quantity", "3")
    removed = on_screen(network, f"product uncommission --gtin {GTIN} --lot S-9 --node north")

    assert corrected.startswith("✓ All packs of this commission now belong to lot S-8.")
    assert removed.startswith("✓ All packs of this commission are removed.")


def test_a_cancelled_shipment_is_not_blamed_on_its_receiver(network: Operated) -> None:
    shipment = product(network, "north", "ship", *SCREWS, "--quantity", "2", "--to", "south")["shipment"]
    assert "on its way" in on_screen(network, "product shipments --node north")
    assert shipment in str(product(network, "north", "shipments", "--in-transit"))

    product(network, "north", "cancel", shipment)

    assert shipment not in str(product(network, "north", "shipments", "--in-transit"))
    assert "cancelled" in on_screen(network, "product shipments --node north")
    assert "refused" not in network.run("product", "shipments", "--node", "north").stdout
