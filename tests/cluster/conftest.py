"""Networks of real processes. Each file gets new ones, so that it does not matter which files ran before it."""

from collections.abc import Generator, Iterator

import pytest

from tests.support.confirmations import PRESSED, not_pressed_by
from tests.support.running_network import RunningNetwork, running_network


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Generator[None]:
    """Fail a test that no longer presses the confirmations for which it is listed."""
    PRESSED.clear()
    yield
    assert not_pressed_by(item.originalname) == []


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """The network of a file's tests that leave all four nodes running. Each command waits until they are level."""
    # A short name: the path of a Unix socket has 107 bytes.
    with running_network(tmp_path_factory.mktemp("n") / "net", is_one_story=True) as running:
        running.enrol()
        yield running


@pytest.fixture(scope="module")
def own_network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """The network of a file's tests that kill nodes and start them again."""
    with running_network(tmp_path_factory.mktemp("n") / "net") as running:
        running.enrol()
        yield running
