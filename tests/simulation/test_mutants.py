"""The tester is tested: bugs of the kind that others have had are planted in the engines, and found."""

import pytest

from caretrace.protocol.block import EngineName
from tests.simulation.bug_search import search, setting_for
from tests.simulation.orderings import MUTANTS

pytestmark = [pytest.mark.simulation, pytest.mark.long]

# A change of the simulator moves what a seed draws; then a neighbour finds the bug, or it is searched anew.
NEIGHBOURS = 8


@pytest.mark.parametrize("name", sorted(MUTANTS["pbft"]))
def test_a_planted_bug_is_found(name: str) -> None:
    demand_found("pbft", name)


@pytest.mark.parametrize("name", sorted(MUTANTS["raft"]))
def test_a_bug_planted_in_raft_is_found(name: str) -> None:
    demand_found("raft", name)


def demand_found(engine: EngineName, name: str) -> None:
    setting = setting_for(engine, name)
    first = MUTANTS[engine][name].seed

    _, found = search((setting, name), range(first, first + NEIGHBOURS))

    assert found is not None, f"search it anew: {setting.command(0, mutant=name)} --count 5000"
    assert found.sound is None
