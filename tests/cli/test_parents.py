"""Two parents act for a child who has no key."""

from collections.abc import Iterator

import pytest

from tests.cli.test_claiming_files import CHECKED, Desk
from tests.support.operated_nodes import operated


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    with operated(tmp_path_factory.mktemp("parents"), version=5) as network:
        network.nodes["north"].registrar.is_on = True
        made = Desk(network)
        for name in ("dad", "mum"):
            made.new_key(name)
            made(f"patient register --as {name}")
        yield made


def child_of_both(desk: Desk, number: int) -> str:
    child = desk.register(number)
    rights = f"--scope read --scope consent --until 9d {CHECKED} --yes"
    for name in ("dad", "mum"):
        desk(f"patient appoint-guardian {child} --guardian {name} {rights}")
    return child


def test_a_command_about_the_childs_research_never_changes_or_shows_the_parents(desk: Desk) -> None:
    child = child_of_both(desk, 1)
    for_child = f"--patient {child} --as dad"

    for command in ("consent research set --permission GRU", "consent research show", "treatment list"):
        assert desk.refusal(f"{command} {for_child}", 2) == "usage"
    assert desk("consent research show --patient dad --as dad")["rule"] is None
    desk("consent research set --permission GRU --patient dad --as dad")
    exclusion = desk(f"consent research end {for_child}")["exclusion"]

    assert desk("consent research show --patient dad")["rule"] is not None
    shown = desk(f"consent show {exclusion}")
    assert (shown["patient"], shown["provision"]["purposes"]) == (child, ["HRESCH"])
