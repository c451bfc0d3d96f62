from collections.abc import Iterator
from pathlib import Path

import pytest

from testnet.openid_provider import OpenIdProvider
from tests.support.live_node import LiveChain, MemberNode


@pytest.fixture
def provider() -> Iterator[OpenIdProvider]:
    with OpenIdProvider() as running:
        yield running


@pytest.fixture
def chain(tmp_path: Path, protocol_version: int) -> Iterator[LiveChain]:
    live = LiveChain(tmp_path, version=protocol_version)
    yield live
    live.close()


@pytest.fixture
def north(tmp_path: Path, chain: LiveChain) -> MemberNode:
    return MemberNode("north", tmp_path / "north", chain)


@pytest.fixture
def south(tmp_path: Path, chain: LiveChain, north: MemberNode) -> MemberNode:
    node = MemberNode("south", tmp_path / "south", chain)
    node.peers.nodes = {"north": north}
    return node
