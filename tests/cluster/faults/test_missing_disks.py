"""A node whose disks are not mounted when it starts: it says so, leaves them alone, and goes on with the ledger."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.protocol.ids import IdKind
from tests.support.running_network import RunningNetwork, running_network, until
from tests.support.store_damage import rows_in

pytestmark = pytest.mark.cluster

FOLDERS = ("datakeys", "trade", "vault")


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("n") / "net") as running:
        running.enrol()
        yield running


def unmount(home: Path) -> None:
    """Leave empty mount points, as a start without the disks finds them."""
    for name in FOLDERS:
        (home / name).rename(home / f"{name}.disk")
        (home / name).mkdir(mode=0o700)


def mount(home: Path) -> None:
    for name in FOLDERS:
        (home / name).rmdir()
        (home / f"{name}.disk").rename(home / name)


def answers(network: RunningNetwork, name: str) -> bool:
    try:
        return network.node(name).status_of("/livez")[0] == 200
    except CareTraceError:
        return False


@contextmanager
def started(network: RunningNetwork, name: str) -> Iterator[None]:
    """Run a node that may never become ready."""
    process = network.begin("start", "--home", str(network.place(name).home))
    try:
        until(lambda: answers(network, name))
        yield
    finally:
        process.kill()
        process.communicate()


def test_a_missing_disk_is_named_and_neither_written_to_nor_signed_for(network: RunningNetwork) -> None:
    record = network.add_record()
    home = network.place("north").home
    network.kill("north")
    unmount(home)

    with started(network, "north"):
        # A node that starts asks each member for what lies on that disk.
        network.restart("east")
        # The ledger goes on, and needs north's vote: west is away.
        network.kill("west")
        until(lambda: network.status("north")["quorum"]["have"] == 3)
        network.ask("record", "erase", record, "--as", "pia", "--node", "south")
        until(lambda: network.is_level("north", "east", "south"))
        add = ("record", "add", str(home / "card.json"), "--patient", "pia", "--category", "laboratory")
        refused = [network.refusal(*command, "--node", "north", exit_code=3) for command in (add, ("product", "stock"))]
        reasons = network.status("north")["why_not"]

        assert [
            reason for name in FOLDERS for reason in reasons if f"{home / name} is not mounted" in reason
        ] == reasons
        assert len(reasons) == len(FOLDERS)
        assert [error["code"] for error in refused] == ["vault.unreachable"] * 2
        assert [list((home / name).iterdir()) for name in FOLDERS] == [[]] * 3
        assert network.ask("record", "erasure", record, "--node", "south")["status"] != "complete"
        # The answer is about a patient, and north cannot log it.
        unlogged = network.refusal("record", "erasure", record, "--node", "north", exit_code=1)
        assert unlogged["code"] == "log.failed"
        assert "caretrace doctor" in unlogged["hint"]

        mount(home)
        until(lambda: network.is_ready("north"))
        until(lambda: network.ask("record", "erasure", record, "--node", "south")["status"] == "complete")

        assert IdKind.RECORD.parse(record).hex() not in rows_in(home, "record")
        network.ask("product", "stock", "--node", "north")
