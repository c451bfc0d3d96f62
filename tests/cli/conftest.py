"""Networks for commands to talk to."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.client import locator
from caretrace.client.http import NodeClient
from tests.support.operated_nodes import Operated, operated
from tests.support.program import PATIENCE_S


@pytest.fixture
def network(tmp_path: Path, protocol_version: int) -> Iterator[Operated]:
    with operated(tmp_path, version=protocol_version) as running:
        enrol(running)
        yield running


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operated]:
    """One network for the tests that do not mind what others leave behind."""
    with operated(tmp_path_factory.mktemp("shared")) as running:
        enrol(running)
        yield running


@pytest.fixture
def unhurried(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let ``--timeout`` bound what never comes, and none of the answers that a busy node gives before."""
    monkeypatch.setattr(locator, "NodeClient", lambda name, socket, _, find: NodeClient(name, socket, PATIENCE_S, find))


def enrol(network: Operated) -> None:
    network.ask("key", "new", "pia", "--no-passphrase")
    network.ask("key", "new", "ben", "--kind", "practitioner", "--no-passphrase")
    network.ask("patient", "register", "--as", "pia", "--node", "north")
    network.ask("practitioner", "enrol", "ben", "--role", "physician", "--node", "south")
