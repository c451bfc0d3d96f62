"""A disk takes no more while clients work: the node says why it ends, what clients were told stands, and it goes on."""

import subprocess
from pathlib import Path

import pytest

from tests.support.fixtures.damage_fixtures import running
from tests.support.full_disk import small_disk, why_no_small_disk
from tests.support.hostile_network import found
from tests.support.patience import PATIENCE_S
from tests.support.running_network import RunningNetwork, installed_program, until
from tests.support.workload import PASSING, Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long]
needs_small_disk = pytest.mark.skipif(bool(reason := why_no_small_disk()), reason=reason)

PAUSE_S = 0.3


def test_a_disk_that_takes_no_more_promises_stops_the_node_and_nothing_is_lost(own_network: RunningNetwork) -> None:
    with Workload(own_network, seed=1, pause_s=PAUSE_S) as work:
        own_network.kill("west")
        # One of the two halves of the vote log lies beyond the size of a file that this process may write.
        with running(own_network, "bash", "-c", 'ulimit -f 1024; exec "$0" "$@"') as process:
            _, words = process.communicate(timeout=PATIENCE_S)
        work.goes_on()
        own_network.start("west")
        work.goes_on()

    assert process.returncode == 1
    assert "caretrace: disk.failed: " in words
    assert "Traceback" not in words
    assert "why_not" not in own_network.status("west")
    assert work.found() == []


@needs_small_disk
def test_a_disk_without_room_stops_the_node_and_with_room_again_it_goes_on(own_network: RunningNetwork) -> None:
    # A client that reaches west before its next block is told of the full disk, and goes to another node.
    with Workload(own_network, seed=2, pause_s=PAUSE_S, passing=PASSING | {"disk.full"}) as work:
        own_network.kill("west")
        with small_disk(own_network.place("west").home / "data") as disk:
            with running(own_network, *disk.under) as process:
                until(lambda: own_network.is_ready("west"))
                disk.fill()
                _, words = process.communicate(timeout=PATIENCE_S)
            # Whoever watches over it starts it again before anybody has made room.
            with running(own_network, *disk.under) as again:
                _, words_again = again.communicate(timeout=PATIENCE_S)
            work.goes_on()
            disk.make_room()
            with running(own_network, *disk.under):
                until(lambda: own_network.is_ready("west"))
                work.goes_on()
        own_network.start("west")

    assert (process.returncode, again.returncode) == (1, 1)
    for said in (words, words_again):
        assert "caretrace: disk.full: " in said
        assert "try: make room, and start the node again" in said
        assert "Traceback" not in said
    assert work.found() == []


@needs_small_disk
def test_a_home_on_a_full_disk_is_not_begun(tmp_path: Path) -> None:
    found(tmp_path / "net", guests=())
    home = tmp_path / "net" / "west"

    with small_disk(home) as disk:
        disk.fill()
        command = [*disk.under, installed_program(), "start", "--home", home]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)

    assert done.returncode == 1
    assert done.stderr.startswith("caretrace: disk.full: ")
    assert "try: make room, and start the node again" in done.stderr
