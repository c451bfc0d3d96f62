"""Three nodes of one organisation agree by Raft: founded, killed under load, stopped, asked as any other network."""

import json
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.client.http import Json
from testnet.demo.crash import ConsentGrantLoadGenerator
from testnet.population import BenchSigner
from tests.support.raw_transactions import caller, harmless, id_of, ordered
from tests.support.running_network import RunningNetwork, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def raft(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    folder = tmp_path_factory.mktemp("r") / "net"
    with running_network(folder, "--engine", "raft", "--nodes", "3") as running:
        running.enrol()
        yield running


def asked_for(raft: RunningNetwork) -> tuple[str, int]:
    """Have north commit a request, which the contract refuses; returns its transaction and height."""
    envelope = harmless(raft)
    return id_of(envelope), ordered(raft, "north", envelope).header.height


def test_every_node_says_that_raft_orders_its_blocks(raft: RunningNetwork) -> None:
    listed = raft.ask("members", "list", "--node", "north")
    statuses = [raft.status(name) for name in raft.names]

    assert (listed["engine"], len(listed["members"])) == ("raft", 3)
    assert {status["engine"] for status in statuses} == {"raft"}
    assert {status["quorum"]["need"] for status in statuses} == {2}
    assert raft.genesis.parameters.rotation_blocks == 0


def test_the_leader_is_killed_under_load_and_no_acknowledged_transaction_is_lost(raft: RunningNetwork) -> None:
    pia = caller(raft, "pia", "north")
    flow = ConsentGrantLoadGenerator(
        genesis=raft.genesis,
        patients=[BenchSigner(pia.seed, pia.key, "north")],
        nodes=[raft.node(n) for n in raft.names],
        pause_s=0.1,
    )
    flow.start()
    try:
        for _ in range(3):
            before = len(flow.acknowledged)
            until(lambda: len(flow.acknowledged) >= before + 5 or flow.failure)  # noqa: B023
            leader = raft.status(raft.names[0])["primary"]
            raft.kill(leader)
            before = len(flow.acknowledged)
            until(lambda: len(flow.acknowledged) >= before + 5 or flow.failure)  # noqa: B023
            raft.start(leader)
    finally:
        flow.stop()

    assert flow.failure is None
    until(raft.is_level)
    for name in raft.names:
        for tx_id in flow.acknowledged:
            assert raft.node(name).get(f"/v1/transactions/{tx_id}", Json)["transaction"] == tx_id
    assert raft.status("north")["view"] > 0


def test_a_leader_that_is_stopped_hands_over(raft: RunningNetwork) -> None:
    leader = raft.status(raft.names[0])["primary"]
    raft.signal(leader, signal.SIGTERM)
    until(lambda: raft.place(leader).pid is None)
    others = [name for name in raft.names if name != leader]

    assert {raft.status(name)["primary"] for name in others} <= set(others)
    until(lambda: "is now the leader" in raft.log(leader))
    raft.start(leader)


def test_a_read_that_is_confirmed_sees_what_another_node_has_committed(raft: RunningNetwork) -> None:
    tx_id, at = asked_for(raft)

    confirmed = raft.node("east").get("/v1/confirmed", Json)["height"]

    assert confirmed >= at
    assert raft.node("east").get(f"/v1/transactions/{tx_id}", Json)["transaction"] == tx_id


def test_a_receipt_and_the_whole_ledger_verify_offline_under_the_majority(raft: RunningNetwork, tmp_path: Path) -> None:
    tx_id, _ = asked_for(raft)
    receipt = str(tmp_path / "one.receipt")
    genesis = str(raft.folder / "genesis.json")
    raft.ask("receipt", "get", tx_id, "--out", receipt, "--node", "north")

    verified = raft.ask("receipt", "verify", receipt, "--genesis", genesis)
    report = raft.ask("ledger", "verify", "--node", "south")

    assert len(verified["signers"]) >= 2
    assert report["ok"]


def test_a_network_of_one_engine_is_not_taken_up_with_another(raft: RunningNetwork) -> None:
    error = raft.refusal("testnet", "up", "--engine", "pbft", exit_code=1)

    assert error["code"] == "testnet.exists"
    assert "raft network of 3 nodes" in error["message"]
    assert json.loads((raft.folder / "genesis.json").read_text())["readable"]["engine"] == "raft"
