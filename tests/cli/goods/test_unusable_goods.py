"""The commands of protocol version 3 about goods: a corrected lot, a derived lot, and a lost shipment."""

from tests.support.fixtures.dispensing_exit_codes_fixtures import make_packs
from tests.support.operated_nodes import operated
from tests.support.product_commands import pack
from tests.support.product_ledger import GTIN, LOT


def test_a_maker_corrects_and_derives_a_lot_and_reports_a_loss(tmp_path):
    with operated(tmp_path) as network:

        def north(*words, exit_code=0):
            return network.ask("product", *words, "--node", "north", exit_code=exit_code)

        make_packs(network)
        north("commission", *pack("9"), "--lot", "K-1", "--expiry", "800d")
        north("correct-lot", *pack("9"), "--new-lot", "K-2")
        assert north("verify", *pack("9"), "--lot", "K-2")["verdict"] == "genuine"
        north("derive", "--gtin", GTIN, "--lot", "K-2", "--from", GTIN, LOT)

        north("lost", north("ship", "--to", "south", *pack("0001"))["shipment"])
        assert [(case["reason"], case["serials"]) for case in north("cases")["quarantines"]] == [("missing", ["0001"])]

        north("recall", "--gtin", GTIN, "--lot", LOT)
        assert north("verify", *pack("9"), exit_code=6)["verdict"] == "recalled"
