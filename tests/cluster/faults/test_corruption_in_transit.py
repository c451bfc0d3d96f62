"""A byte of a record changes between two hospitals: the connection ends, another is made, and the record is whole."""

import secrets
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.support.corrupting_relay import ChangingCable, changing_cable
from tests.support.running_network import RunningNetwork, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

MIB = 1 << 20


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("n") / "net") as running:
        running.enrol()
        yield running


@pytest.fixture(scope="module")
def cables(network: RunningNetwork) -> Iterator[list[ChangingCable]]:
    """North and south reach each other only through these, whoever dials."""
    ends = ("north", "south")
    with ExitStack() as stack:
        laid = [stack.enter_context(changing_cable(network.place(name).p2p)) for name in ends]
        network.kill(*ends)
        for name, other, cable in (("south", "north", laid[0]), ("north", "south", laid[1])):
            with (network.place(name).home / "config.toml").open("a") as config:
                config.write(f'\n[reach]\n{other} = ["{cable.address}"]\n')
        for name in ends:
            network.start(name)
        until(network.is_level)
        yield laid


def test_a_byte_that_changes_on_the_way_is_found_and_what_follows_it_is_fetched_again(
    network: RunningNetwork, cables: list[ChangingCable]
) -> None:
    content = secrets.token_bytes(96 * MIB)
    path = network.folder / "scan.dcm"
    out = network.folder / "read.dcm"
    path.write_bytes(content)
    record = network.ask("record", "add", str(path), "--patient", "pia", "--category", "imaging", "--node", "north")[
        "record"
    ]
    network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    lost_before = network.log("south").count("lost north")

    get = ("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south", "--out", str(out))
    reading = network.begin(*get, "--timeout", "120")
    ciphertext = network.folder / f".{record}.sealed"
    until(lambda: reading.poll() is not None or (ciphertext.exists() and ciphertext.stat().st_size > 4 * MIB))
    for cable in cables:
        cable.change_next.set()
    shown, errors = reading.communicate()

    assert reading.returncode == 0, shown + errors
    # The second connection may come by the other cable, which changes a byte as well.
    assert sum(cable.changed for cable in cables) in (1, 2)
    assert out.read_bytes() == content
    assert network.log("south").count("lost north") > lost_before
