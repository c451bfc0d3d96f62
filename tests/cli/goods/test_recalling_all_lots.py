"""North has made three lots of one product, and recalls them all."""

import pytest

from caretrace.client.errors import CareTraceError, Exit
from caretrace.protocol.members import AssignPrefix
from cli.commands.product import lots
from tests.support.governance_ledger import vote_for
from tests.support.operated_nodes import operated
from tests.support.product_ledger import GTIN, PREFIX

pytestmark = pytest.mark.slow

RECALL = f"recall --gtin {GTIN} --all-lots"


@pytest.fixture
def network(tmp_path):
    with operated(tmp_path) as running:
        vote_for(running.chain, AssignPrefix("north", PREFIX, True), "north", "south", "west")
        for lot, packs in (
            ("A", "--serial 1 --serial 2"),
            ("A", "--serial 3"),
            ("B", "--quantity 5"),
            ("C", "--serial 4"),
        ):
            product(running, f"commission --gtin {GTIN} --lot {lot} --expiry 2068-06-30 {packs}")
        yield running


def product(network, words, exit_code=0, node="north"):
    answer = network.ask("product", *words.split(), "--node", node, exit_code=exit_code)
    return answer.get("error", answer)


def levels(network):
    return {each["lot"]: each["level"] for each in product(network, f"lots --gtin {GTIN}")["lots"]}


def test_the_list_has_each_lot_also_if_no_pack_of_it_is_in_stock(network):
    product(network, f"decommission --gtin {GTIN} --serial 4 --how destroyed")
    product(network, f"recall --gtin {GTIN} --lot A --serial 2")

    listed = product(network, f"lots --gtin {GTIN[1:]}")

    counts = [(each["lot"], each["packs"], each["recalled_packs"]) for each in listed["lots"]]
    assert (counts, listed["complete"]) == ([("A", 3, 1), ("B", 5, 0), ("C", 1, 0)], True)


def test_nothing_is_recalled_unconfirmed_or_by_another_member(network):
    assert product(network, f"{RECALL} --dry-run")["lots"] == ["A", "B", "C"]
    assert "--yes" in product(network, RECALL, Exit.USAGE)["hint"]
    assert "--serial" in product(network, f"{RECALL} --serial 1 --yes", Exit.USAGE)["message"]
    assert product(network, f"{RECALL} --yes", 4, "south")["code"] == "product.not_authority"

    assert levels(network) == dict.fromkeys("ABC")


def test_a_repeat_recalls_what_a_failure_has_left_and_later_lots(network, monkeypatch):
    submit = lots.submit_goods_operation

    def failing(session, name, recall):
        if recall["lot"] == "B":
            raise CareTraceError("node.timeout", "no answer", exit_code=Exit.UNREACHABLE)
        return submit(session, name, recall)

    with monkeypatch.context() as patched:
        patched.setattr(lots, "submit_goods_operation", failing)
        assert "repeat" in product(network, f"{RECALL} --yes", Exit.UNREACHABLE)["hint"]
    product(network, f"recall --gtin {GTIN} --lot C --class 3")

    repeated = product(network, f"{RECALL} --yes")
    assert (repeated["lots"], repeated["already_recalled"]) == (["B", "C"], ["A"])

    product(network, f"commission --gtin {GTIN} --lot D --expiry 2068-06-30 --serial 9")
    assert levels(network) == {"A": 2, "B": 2, "C": 2, "D": None}
    assert "later are not covered" in network.run("product", *RECALL.split(), "--yes", "--node", "north").stderr
    assert levels(network)["D"] == 2


def test_a_lot_that_another_ones_recall_has_reached_is_no_failure(network):
    product(network, f"derive --gtin {GTIN} --lot C --from {GTIN} A")

    product(network, f"{RECALL} --yes")

    assert levels(network) == dict.fromkeys("ABC", 2)
