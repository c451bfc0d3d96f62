"""A receiver that has not got the terms of all earlier shipments says so."""

from pathlib import Path

import pytest
import trio

from node.hospital.supply_chain.stock_store import shipments
from tests.support.fixtures.dispensing_exit_codes_fixtures import make_packs
from tests.support.operated_nodes import Operated, operated
from tests.support.product_commands import pack

pytestmark = pytest.mark.slow


def hand_over(network: Operated, sender: str, receiver: str, *goods: str) -> None:
    shipment = network.ask("product", "ship", "--to", receiver, *goods, "--node", sender)["shipment"]
    trio.run(network.nodes[sender].supply_chain.deliveries.step)  # These nodes run no background work.
    network.ask("product", "receive", shipment, "--node", receiver)


def test_a_history_that_was_too_long_to_send_is_called_incomplete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shipments, "LINEAGE_MAX", 1)
    with operated(tmp_path, names=("north", "south", "west")) as network:
        make_packs(network)
        for serial in ("0000", "0001"):
            hand_over(network, "north", "south", *pack(serial))
        hand_over(network, "south", "west", *pack("0000"), "--serial", "0001")

        warned = {}
        for serial in ("0000", "0001"):
            history = network.ask("product", "statement", *pack(serial), "--node", "west")["history"]
            papers = network.run("product", "statement", *pack(serial), "--node", "west").stdout
            trace = network.run("product", "trace", *pack(serial), "--node", "west").stderr
            warned[tuple(each["from"] for each in history)] = ["is incomplete" in each for each in (papers, trace)]

    assert warned == {("north", "south"): [False, False], (None, "south"): [True, True]}
