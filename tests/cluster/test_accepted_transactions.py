"""A revocation that one node has accepted during an outage is carried out, whichever way that node comes back."""

import shutil
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json, NodeClient
from caretrace.protocol.consent import Grant, Revoke
from caretrace.protocol.transaction import derived_id
from tests.support.fixtures.healing_fixtures import status_of
from tests.support.fixtures.voted_members_fixtures import decide
from tests.support.founding import cold_key
from tests.support.raw_transactions import caller, id_of, order, provision, refusal_of
from tests.support.running_network import RunningNetwork, base_port, running_network, until

pytestmark = pytest.mark.cluster

BLOCKS_BEHIND_MAX = 3


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    settings = {"CARETRACE_BLOCKS_BEHIND_MAX": str(BLOCKS_BEHIND_MAX)}
    with running_network(tmp_path_factory.mktemp("n") / "net", environment=settings) as running:
        running.enrol()
        yield running


def signed_revocation(network: RunningNetwork) -> bytes:
    """Let pia grant a consent, and return her revocation of it, which no node has yet."""
    pia = caller(network, "pia", "north")
    grant = pia.call("consent.grant", Grant(provision(), None))
    until(lambda: refusal_of(network, "north", grant) == "")
    until(lambda: status_of(network, id_of(grant)) == "ok")
    network.settle()
    return pia.call("consent.revoke", Revoke(derived_id(bytes.fromhex(id_of(grant)))), lifetime_s=3600)


def accepted_by_south_alone(network: RunningNetwork) -> str:
    """Hand south a revocation while all others are down, and kill south too. Return its transaction."""
    revocation = signed_revocation(network)
    network.kill("north", "east", "west")
    assert refusal_of(network, "south", revocation) == ""
    network.kill("south")
    return id_of(revocation)


def vote_in_one_view(*nodes: NodeClient) -> bool:
    with suppress(CareTraceError):  # A node that has fetched a state starts again.
        statuses = [node.get("/v1/status", Json) for node in nodes]
        places = {(each["epoch"], each["view"], each["height"], each["quorum"]["have"]) for each in statuses}
        is_idle = all(each["ready"] and not each["mempool"] for each in statuses)
        return is_idle and len(places) == 1 and statuses[0]["quorum"]["have"] == len(nodes)
    return False


def assert_carried_out(network: RunningNetwork, revocation: str, *more: NodeClient) -> None:
    until(lambda: status_of(network, revocation) == "ok")
    until(lambda: vote_in_one_view(*map(network.node, network.names), *more))


def test_after_half_of_the_nodes_were_down_and_the_accepting_one_was_restarted(network: RunningNetwork) -> None:
    """North has the revocation too. It times out while the others start, and may leave its view alone."""
    revocation = signed_revocation(network)
    network.kill("east", "west")
    assert refusal_of(network, "south", revocation) == ""
    until(lambda: network.status("north")["mempool"])
    network.kill("south")

    network.start("south", "east", "west")

    assert_carried_out(network, id_of(revocation))


def test_after_a_restart(network: RunningNetwork) -> None:
    revocation = accepted_by_south_alone(network)

    network.ask("testnet", "up")

    assert_carried_out(network, revocation)


@pytest.mark.long
def test_after_the_node_has_fetched_the_state_of_the_others(network: RunningNetwork) -> None:
    revocation = accepted_by_south_alone(network)
    network.start("north", "east", "west")
    for _ in range(3 * BLOCKS_BEHIND_MAX):
        order(network)
    fetched_before = network.log("south").count("the fetched state snapshot")

    network.start("south")

    assert_carried_out(network, revocation)
    assert network.log("south").count("the fetched state snapshot") > fetched_before


@pytest.mark.long
def test_after_the_node_has_healed_its_ledger(network: RunningNetwork) -> None:
    revocation = accepted_by_south_alone(network)
    shutil.rmtree(network.place("south").home / "data" / "ledger")

    network.ask("testnet", "up")

    assert_carried_out(network, revocation)
    assert network.status("south")["quarantine"]


@pytest.mark.long
def test_after_a_change_of_epoch_that_the_node_has_missed(network: RunningNetwork) -> None:
    revocation = accepted_by_south_alone(network)
    network.start("north", "east", "west")
    rekeyed = network.ask("members", "rekey", "--force", "--node", "west", "--key", cold_key(network, "west"))
    network.kill("west")

    network.ask("testnet", "up")

    assert_carried_out(network, revocation)
    assert network.status("south")["epoch"] == rekeyed["epoch"] > 0


@pytest.mark.long
def test_at_a_node_that_has_joined(network: RunningNetwork, tmp_path: Path) -> None:
    home = tmp_path / "h"
    invite = tmp_path / "harbour.invite"
    harbour = NodeClient("harbour", home / "run" / "node.sock", 20.0)
    network.ask(
        *("init", "--name", "harbour", "--home", str(home), "--port", str(base_port()), "--no-passphrase"),
        *("--organisation-key", str(tmp_path / "harbour-organisation.key")),
    )
    decide(network, "admit", str(home / "card.json"))
    network.ask("members", "invite", "harbour", "--node", "north", "--out", str(invite))
    process = network.begin("join", str(invite), "--home", str(home))
    try:
        decide(network, "role", "harbour", "validator")
        revocation = signed_revocation(network)
        until(lambda: vote_in_one_view(*map(network.node, network.names), harbour))
        network.kill(*network.names)
        harbour.post_msgpack("/v1/transactions", [revocation], Json)
        process.send_signal(signal.SIGKILL)
        process.communicate()

        process = network.begin("start", "--home", str(home))
        network.ask("testnet", "up")

        assert_carried_out(network, id_of(revocation), harbour)
    finally:
        process.send_signal(signal.SIGKILL)
        process.communicate()
