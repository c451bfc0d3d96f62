from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from caretrace.protocol.genesis import Genesis
from node.ledger.replication import history
from tests.support.wired_nodes import WiredNode, make_genesis

Make = Callable[..., WiredNode]


@pytest.fixture
def genesis(request: pytest.FixtureRequest) -> Genesis:
    return make_genesis(tree_depth=getattr(request, "param", 4))


@pytest.fixture
def quick_backfill(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node first looks for old blocks before any peer has connected. This shortens the pause until it looks again."""
    monkeypatch.setattr(history, "NOBODY_HAS_IT_S", 0.1)


@pytest.fixture
def make(tmp_path: Path, genesis: Genesis) -> Iterator[Make]:
    """Makes a member's node on its folder; one that stood there before must have stopped, and is closed."""
    made: dict[str, WiredNode] = {}

    def make_node(name: str, **how: Any) -> WiredNode:
        if name in made:
            made[name].close()
        made[name] = WiredNode(name, genesis, tmp_path / name, **how)
        return made[name]

    yield make_node
    for node in made.values():
        node.close()
