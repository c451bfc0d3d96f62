"""What the commands say about the holders of goods."""

import pytest

from caretrace.protocol.members import AssignPrefix, SetRegulator
from tests.support.governance_ledger import vote_for
from tests.support.operated_nodes import operated
from tests.support.product_ledger import GTIN, LOT, PREFIX

pytestmark = pytest.mark.slow


@pytest.fixture
def network(tmp_path):
    with operated(tmp_path) as running:
        for change in (AssignPrefix("north", PREFIX, True), SetRegulator("south", True)):
            vote_for(running.chain, change, "north", "south", "west")
        running.ask(*f"product commission --gtin {GTIN} --lot {LOT} --expiry 900d --serial 1 --node north".split())
        yield running


def test_an_audit_names_no_member_for_the_act_of_a_holder(network):
    network.ask(*f"product pack --sscc 106141412345678908 --gtin {GTIN} --serial 1 --node north".split())

    lines = network.run(*["audit", "network", "--all", "--node", "south"]).stdout.splitlines()

    members = {"north", "south", "east", "west"}
    made, packed = (
        next({*line.split()} for line in lines if ":" in line and act in line.split()) for act in ("commission", "pack")
    )
    assert (made & members, packed & members) == ({"north"}, set())


def test_a_manufacturer_is_told_who_gets_the_reports_about_a_regulators_recall(network):
    network.ask(*f"product recall --gtin {GTIN} --lot {LOT} --node south".split())

    shown = network.run(*f"product lot --gtin {GTIN} --lot {LOT} --node north".split())

    assert "Members report their packs to south." in shown.stderr
