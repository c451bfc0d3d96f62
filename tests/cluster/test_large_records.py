"""A record of 128 MiB between hospitals: constant memory, and nothing is fetched twice, whoever dies on the way."""

import signal
import subprocess
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from benchmarks.cluster.measure_large_records import add, get, write_random
from tests.support.patience import pause
from tests.support.running_network import RunningNetwork, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SIZE_MIB = 128
# Of 128 MiB, whoever kept more than some pieces of it would need far more.
GROWTH_MIB_MAX = 32
COMMAND_MIB_MAX = 80


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("n") / "net") as running:
        running.enrol()
        yield running


@pytest.fixture
def consent(network: RunningNetwork) -> Iterator[str]:
    """What pia permits ben, for one test."""
    grant = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    granted: str = network.ask(*grant)["consent"]
    yield granted
    network.run("consent", "revoke", granted, "--as", "pia", "--node", "north")


@pytest.fixture(scope="module")
def record(network: RunningNetwork) -> tuple[str, str]:
    """The record, taken in with constant memory, and the SHA-256 of its content."""
    content = network.folder / "scan.dcm"
    digest = write_random(content, SIZE_MIB)

    cost, answer = add(network, content)

    assert cost.command_mib < COMMAND_MIB_MAX, cost
    assert max(cost.grew_mib.values()) < GROWTH_MIB_MAX, cost
    return answer["record"], digest


def ciphertext(network: RunningNetwork, record: str) -> Path:
    """What has come of a record to the folder of the network."""
    return network.folder / f".{record}.sealed"


def fetched_mib(network: RunningNetwork, record: str) -> int:
    path = ciphertext(network, record)
    return path.stat().st_size >> 20 if path.exists() else 0


def begun(network: RunningNetwork, record: str, out: Path, from_mib: int) -> subprocess.Popen[str]:
    """Begin to read, and wait until so much has come."""
    how = ("--as", "ben", "--purpose", "TREAT", "--node", "south", "--out", str(out), "--timeout", "300")
    reading = network.begin("record", "get", record, *how)
    until(lambda: fetched_mib(network, record) >= from_mib or reading.poll() is not None)
    assert reading.poll() is None, reading.communicate()
    return reading


def test_it_is_read_with_constant_memory(network: RunningNetwork, record: tuple[str, str], consent: str) -> None:
    cost, answer = get(network, record[0], network.folder / "read.dcm")

    assert answer["sha256"] == record[1]
    assert cost.command_mib < COMMAND_MIB_MAX, cost
    assert max(cost.grew_mib.values()) < GROWTH_MIB_MAX, cost


def test_whoever_dies_on_the_way_it_goes_on_where_it_was(
    network: RunningNetwork, record: tuple[str, str], consent: str
) -> None:
    out = network.folder / "resumed.dcm"

    killed = begun(network, record[0], out, 16)
    killed.kill()
    killed.communicate()
    left_mib = fetched_mib(network, record[0])
    reading = begun(network, record[0], out, left_mib + 8)
    network.kill("south")
    while_away_mib = fetched_mib(network, record[0])
    network.start("south")
    shown, errors = reading.communicate()

    assert 16 <= left_mib < while_away_mib < SIZE_MIB
    assert reading.returncode == 0, shown + errors
    assert sha256(out.read_bytes()).hexdigest() == record[1]
    assert not ciphertext(network, record[0]).exists()


def test_who_stalls_holds_up_nobody_and_keeps_no_permit_alive(
    network: RunningNetwork, record: tuple[str, str], consent: str
) -> None:
    out = network.folder / "stalled.dcm"

    reading = begun(network, record[0], out, 16)
    reading.send_signal(signal.SIGSTOP)
    revoked = network.ask("consent", "revoke", consent, "--as", "pia", "--node", "north")
    reading.send_signal(signal.SIGCONT)
    shown, errors = reading.communicate()

    assert revoked["status"] == "ok"
    assert (reading.returncode, "consent.denied" in errors) == (4, True), shown + errors
    assert not out.exists()
    assert not ciphertext(network, record[0]).exists()


def on_its_way(network: RunningNetwork, member: str) -> dict[str, int]:
    """What is being written to a vault: how many MiB of which blob."""
    parts = (network.place(member).home / "vault").glob("*.part")
    return {path.stem: path.stat().st_size >> 20 for path in parts}


def left_behind(network: RunningNetwork, member: str) -> tuple[str, int]:
    """Which blob is half there, and how many MiB of it, once the node has noticed that nobody asks for more."""
    seen: list[dict[str, int]] = []

    def stands_still() -> bool:
        seen.append(on_its_way(network, member))
        pause(0.5)
        return seen[-4:] == [seen[-1]] * 4

    until(stands_still)
    ((blob, mib),) = seen[-1].items()
    return blob, mib


def test_a_copy_goes_on_where_it_was_when_the_command_and_who_gives_it_die(
    network: RunningNetwork, record: tuple[str, str], consent: str
) -> None:
    sharing = ("--to", "west", "--purpose", "TREAT", "--action", "share", "--node", "north")
    network.ask("consent", "grant", "--patient", "pia", *sharing)
    holding = ("record", "hold", record[0], "--node", "west", "--timeout", "300")

    killed = network.begin(*holding)
    until(lambda: any(mib >= 16 for mib in on_its_way(network, "west").values()) or killed.poll() is not None)
    killed.kill()
    killed.communicate()
    blob, left_mib = left_behind(network, "west")
    again = network.begin(*holding)
    until(lambda: on_its_way(network, "west").get(blob, SIZE_MIB) >= left_mib + 8 or again.poll() is not None)
    network.kill("north")
    network.start("north")
    shown, errors = again.communicate()

    assert again.returncode == 0, shown + errors
    assert (network.place("west").home / "vault" / blob[:2] / blob).stat().st_size >> 20 >= SIZE_MIB
    network.kill("north")
    get(network, record[0], network.folder / "from-west.dcm")
    network.start("north")
    assert sha256((network.folder / "from-west.dcm").read_bytes()).hexdigest() == record[1]
