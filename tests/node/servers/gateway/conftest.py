from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from testnet.openid_provider import OpenIdProvider
from tests.support.fhir_gateways import PIA, Hospital, PresentChain, gateway_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.staff_browsers import Ward


@pytest.fixture
def provider() -> Iterator[OpenIdProvider]:
    with OpenIdProvider() as running:
        yield running


@pytest.fixture
def chain(tmp_path: Path, request: pytest.FixtureRequest, protocol_version: int) -> Iterator[LiveChain]:
    live = PresentChain(tmp_path, version=getattr(request, "param", protocol_version))
    live.register(PIA)
    yield live
    live.close()


@pytest.fixture
def nodes(tmp_path: Path, chain: LiveChain) -> dict[str, MemberNode]:
    """North is pia's hospital, and south reads there."""
    nodes = {name: MemberNode(name, tmp_path / name, chain) for name in ("north", "south")}
    for node in nodes.values():
        node.peers.nodes = nodes
        node.folder.mkdir(exist_ok=True)
    return nodes


@pytest.fixture
async def north(nodes: dict[str, MemberNode], chain: LiveChain, provider: OpenIdProvider) -> AsyncIterator[Hospital]:
    async with gateway_of(nodes["north"], chain, provider, nodes["north"].folder) as hospital:
        yield hospital


@pytest.fixture
async def south(nodes: dict[str, MemberNode], chain: LiveChain, provider: OpenIdProvider) -> AsyncIterator[Hospital]:
    async with gateway_of(nodes["south"], chain, provider, nodes["south"].folder) as hospital:
        yield hospital


@pytest.fixture
def ward(nodes: dict[str, MemberNode], chain: LiveChain, provider: OpenIdProvider) -> Ward:
    return Ward(nodes["south"], chain, provider)
