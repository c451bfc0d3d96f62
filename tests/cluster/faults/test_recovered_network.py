"""Two of four hospitals lose their nodes for good: the organisations open the next epoch, and the network goes on."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.fixtures.recovered_network_fixtures import signed
from tests.support.running_network import RunningNetwork, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]
WITHIN_S = 90.0


@pytest.fixture(scope="module")
def halved(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """North and south run. East's machine burnt with all that was on it; west's stands in a flooded cellar."""
    with running_network(tmp_path_factory.mktemp("n") / "net") as network:
        network.enrol()
        network.add_record()
        until(network.is_level, WITHIN_S)
        network.kill("east", "west")
        shutil.rmtree(network.place("east").home)
        until(lambda: network.status("north")["quorum"]["have"] == 2, WITHIN_S)
        yield network


def receipt_of_newest(network: RunningNetwork, out: Path) -> str:
    head = network.ask("ledger", "block", "head", "--node", "north")
    network.ask("receipt", "get", head["transactions"][0]["transaction"], "--out", str(out), "--node", "north")
    return str(out)


def test_the_organisations_open_the_next_epoch_and_nothing_is_lost(halved: RunningNetwork, tmp_path: Path) -> None:
    network = halved
    file = tmp_path / "r.recovery"
    genesis = str(halved.folder / "genesis.json")
    old = receipt_of_newest(network, tmp_path / "old.receipt")
    height = network.status("north")["height"]
    east = network.place("east")
    draft = ("members", "recover", "draft", "--node", "north", "--out", str(file))

    why = network.status("north")["why_not"]
    unreached = network.refusal(*draft, exit_code=1)
    card = new_home_of_east(network)
    few = network.refusal(*draft, "--without", "west", "--new-keys", card, exit_code=4)
    drafted = network.ask(*draft, "--without", "west", "--new-keys", card, "--allow-fewer-than-four")

    assert "a quorum is 3 validators, and 2 are reachable" in why
    assert "east, west" in str(why)
    assert unreached["code"] == "recovery.not_reached"
    assert few["code"] == "network.too_few_validators"
    assert (drafted["ends_epoch"], drafted["height"], drafted["missing"]) == (0, height, 3)
    assert (drafted["validators"], drafted["dropped"]) == (["east", "north", "south"], ["west"])
    assert "NONE MAY LIE" in drafted["tolerance"]

    signed(network, file, "north")
    assert "non-voting in epoch 0" in str(network.status("north")["why_not"])
    signed(network, file, "south")
    apply = ("members", "recover", "apply", str(file), "--home")
    too_few = network.refusal(*apply, str(network.place("north").home), exit_code=4)
    assert (too_few["code"], too_few["hint"]) == ("recovery.too_few", "ask east, west")
    assert signed(network, file, "east")["missing"] == 0

    applied = network.ask(*apply, str(network.place("north").home))
    assert applied["epoch"] == 1
    until(lambda: network.status("south")["epoch"] == 1, WITHIN_S)
    until(lambda: network.status("south")["height"] > height, WITHIN_S)

    network.ask(*apply, str(east.home), "--genesis", genesis)
    network.start("east")
    network.add_record()
    until(lambda: network.is_level("east", "north", "south"), WITHIN_S)
    assert network.status("east")["membership"] == "validator"

    verify = ("receipt", "verify", "--genesis", genesis, "--epochs", str(file))
    new = receipt_of_newest(network, tmp_path / "new.receipt")
    assert [network.ask(*verify, each)["epoch"] for each in (old, new)] == [0, 1]
    for name in ("north", "east"):
        assert network.ask("ledger", "verify", "--node", name)["ok"]

    network.start("west")
    until(network.is_level, WITHIN_S)
    assert network.status("west")["membership"] == "observer: it lost its vote with epoch 1"
    assert network.status("west")["epoch"] == 1
    over = signed(network, file, "south", exit_code=4)["error"]
    assert over["code"] == "recovery.epoch_over"


def new_home_of_east(network: RunningNetwork) -> str:
    east = network.place("east")
    port = east.p2p.rpartition("/")[2]
    key = str(network.folder / "cold" / "east-organisation.key")
    where = ("--home", str(east.home), "--port", port, "--http", east.http)
    network.ask("init", "--name", "east", *where, "--rejoin", key, "--no-passphrase")
    return str(east.home / "card.json")
