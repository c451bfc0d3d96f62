"""Real nodes on a slow line, behind firewalls and behind a proxy, also beside nodes of release 0.5.0."""

import json
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice
from pathlib import Path

import pytest

from benchmarks.cluster.measure_slow_links import GRANT, add_image, leave_behind, reading
from caretrace.keys.private_file import write_private
from node.ledger.replication.transaction_relay import PENDING_ALWAYS_ALLOWED
from node.settings.config import format_multiaddr, parse_multiaddr
from testnet.bench import _populate, generate_signed_workload
from tests.support.libp2p_members import free_port
from tests.support.patience import until
from tests.support.running_network import RunningNetwork, running_network
from tests.support.tinyproxy import PASSWORD, USER, tinyproxy

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def hospitals(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("n") / "net", "--relay") as network:
        network.enrol()
        network.ask(*GRANT)
        yield network


@pytest.fixture
def network(hospitals: RunningNetwork) -> Iterator[RunningNetwork]:
    yield hospitals
    hospitals.ask("testnet", "heal")
    until(lambda: all(is_direct(hospitals, name) for name in hospitals.names))


def is_direct(network: RunningNetwork, name: str) -> bool:
    return all(each["connected"] and "via" not in each for each in network.status(name)["peers"])


def peer(network: RunningNetwork, name: str, other: str) -> dict:
    return next(each for each in network.status(name)["peers"] if each["name"] == other)


def finding(network: RunningNetwork, name: str, other: str) -> str:
    """What the doctor says about another member. Its other findings depend on this machine."""
    findings = json.loads(network.run("doctor", "--node", name, "--json").stdout)["findings"]
    return next(each["detail"] for each in findings if each["subject"] == other)


def assert_read(network: RunningNetwork, record: str, content: bytes) -> None:
    network.ask(*reading(network, record))
    assert (network.folder / record).read_bytes() == content


def test_three_images_are_opened_at_once_over_1_mbit(network: RunningNetwork) -> None:
    images = dict(add_image(network, 2_000_000) for _ in range(3))
    network.ask("testnet", "slow", "south", "--kbit", "1000")

    reads = [network.begin(*reading(network, record)) for record in images]

    errors = [read.communicate()[1] for read in reads]
    assert [read.returncode for read in reads] == [0, 0, 0], errors
    assert {record: (network.folder / record).read_bytes() for record in images} == images


def test_an_import_waits_while_its_node_refuses_bulk_work_and_then_adds_everything(network: RunningNetwork) -> None:
    north = network.node("north")
    path = network.folder / "results.ndjson"
    result = {"resourceType": "Observation", "status": "final", "code": {"text": "Creatinine"}}
    results = [result | {"id": f"o{n}", "subject": {"reference": "Patient/p"}, "valueInteger": n} for n in range(60)]
    path.write_text("\n".join(map(json.dumps, [{"resourceType": "Patient", "id": "p"}, *results])))
    listing = ("record", "list", "--patient", "pia", "--node", "north")
    before = len(network.ask(*listing)["records"])
    calls = generate_signed_workload(_populate([north], network.genesis, 4), 0, 1)
    for name in ("east", "west"):
        network.ask("testnet", "pause", name)
    try:
        north.post_batch(list(islice(calls, PENDING_ALWAYS_ALLOWED)), dict)
        command = network.begin("record", "import", str(path), "--patient", "pia", "--confirm", "p", "--node", "north")
        note = command.stderr.readline()
    finally:
        for name in ("east", "west"):
            network.ask("testnet", "resume", name)

    output, errors = command.communicate()

    assert command.returncode == 0, output + note + errors
    assert "north is busy" in note
    assert len(network.ask(*listing)["records"]) == before + 60


def test_a_member_on_1_mbit_catches_up_on_9000_calls(network: RunningNetwork) -> None:
    height = leave_behind(network, "west")
    network.ask("testnet", "slow", "west", "--delay", "40ms", "--kbit", "1000")

    network.start("west")

    until(lambda: network.status("west")["height"] >= height)
    until(network.is_level)


def test_a_hospital_that_accepts_no_connection_works_through_its_proxy(tmp_path: Path) -> None:
    with running_network(tmp_path / "net") as network:
        network.enrol()
        network.ask(*GRANT)
        image = add_image(network, 3_000_000)
        home = network.place("south").home
        with tinyproxy(tmp_path, [parse_multiaddr(place.p2p)[1] for place in network.places]) as proxy:
            write_private(home / "keys/proxy.password", f"{PASSWORD}\n".encode(), replace=False)
            settings = (home / "config.toml").read_text()
            login = f'proxy_user = "{USER}"\nproxy_password_file = "keys/proxy.password"\n'
            (home / "config.toml").write_text(f'proxy = "127.0.0.1:{proxy.port}"\n{login}{settings}')
            # South now listens where nobody looks for it.
            replace(network, more=(("CARETRACE_LISTEN", format_multiaddr("127.0.0.1", free_port())),)).restart("south")
            until(lambda: is_direct(network, "south"))

            assert_read(network, *image)
            assert proxy.log.count("CONNECT 127.0.0.1") >= 3
        until(lambda: peer(network, "south", "north").get("why") == "cannot reach the proxy: connection refused")
        assert PASSWORD not in network.log("south")
