"""A node accepts calls that nobody else hears of, and goes down. However it comes back, the calls are committed.

Each schedule also demands what all do: in the end all validators vote in one view, and nothing is pending.
"""

import pytest

from tests.simulation.whole.fault_plan import Fault, Plan, cut_off
from tests.simulation.whole.signed_calls import NEWCOMER
from tests.simulation.whole.whole_network import WholeNetwork
from tests.simulation.whole.wires import Weather
from tests.support.chain import NAMES

pytestmark = pytest.mark.simulation

LEDGER_LOST = 0


def plan(name: str, *faults: Fault, calls: int = 3, epochs: int = 0) -> Plan:
    """Cut a node off, hand it an ordinary and an urgent call, and let the faults follow."""
    cut = cut_off(0.5, name, 4.0, (*NAMES, NEWCOMER) if epochs else NAMES)
    return Plan((cut, *faults), Weather(), 3, 1, calls, 0.05, trusted=((0.6, name), (0.7, name)), epochs=epochs)


# By way back: the schedule, and what it must have seen.
WAYS = {
    "restart": (plan("south", Fault(0.8, "power", "south", 4.0)), "crashes"),
    "fetched state": (plan("south", Fault(0.8, "kill", "south", 5.0), calls=48), "states fetched"),
    "healed ledger": (plan("south", Fault(0.8, "ruin", "south", 4.0, number=LEDGER_LOST)), "ledgers put aside"),
    "change of epoch": (plan("south", Fault(0.8, "kill", "south", 5.0), epochs=2), "epochs begun"),
    "joined node": (plan(NEWCOMER, Fault(0.8, "power", NEWCOMER, 4.0), epochs=1), "epochs begun"),
    "wrong clock": (plan("south", Fault(0.1, "clock", "north", 0.0, number=60_000), calls=16), "members alone"),
}


@pytest.mark.slow
@pytest.mark.seeds(2)
@pytest.mark.parametrize("way", WAYS)
def test_what_one_node_accepted_is_committed_and_all_vote_in_one_view(way: str, seed: int) -> None:
    schedule, event = WAYS[way]

    seen = WholeNetwork(seed, plan=schedule).run().seen

    assert seen[event] > 0
    assert seen["promises kept"] == 2
