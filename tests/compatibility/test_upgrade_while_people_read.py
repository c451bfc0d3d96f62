"""A network of 0.6.0 takes today's program and protocol version 5. The people keep their older programs."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from caretrace.client.http import Json
from tests.support.past_release import VERSION_3, VERSION_4, past_release
from tests.support.running_network import RunningNetwork, installed_program, running_network, until
from tests.support.upgrades import move_to
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


def ask(network: RunningNetwork, command: str, exit_code: int = 0) -> Json:
    return network.ask(*command.split(), exit_code=exit_code)


def test_a_network_upgrades_node_by_node_and_votes_while_people_write_and_read(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    folder = tmp_path_factory.mktemp("u") / "net"
    reads = []
    has_changed = threading.Event()
    with running_network(folder, "--no-people", program=past_release(VERSION_4).program) as old:
        # It founds a network with version 3: 0.5.0 rejects a newer genesis.
        with Workload(old, seed=61, clients=1, pause_s=1.0):
            move_to(old, 4, "north", "south", "east")
        old.enrol()
        record = old.add_record()
        ask(old, "consent grant --patient pia --as pia --to ben --purpose TREAT --node north")
        old.settle()
        new = replace(old, program=installed_program())
        oldest = replace(old, program=past_release(VERSION_3).program)

        def read(ground: str = "--purpose TREAT") -> None:
            out = tmp_path / f"read-{len(reads)}"
            ask(oldest if len(reads) % 2 else old, f"record get {record} --as ben --node south --out {out} {ground}")
            reads.append(out.read_bytes())

        def keep_reading() -> None:
            while not has_changed.is_set():
                read()

        read()
        with Workload(new, seed=60, clients=2, pause_s=0.3) as work, ThreadPoolExecutor(1) as pool:
            for name in old.names:
                new.restart(name)
                work.goes_on()
                until(lambda: all(new.status(each)["ready"] for each in old.names))
                read()
            reading = pool.submit(keep_reading)
            try:
                assert move_to(new, 5, "north", "south", "east")["left_behind"] == []
                work.goes_on()
            finally:
                has_changed.set()
            reading.result()
        assert work.found() == []

        ask(oldest, "consent grant --patient pia --as pia --to ben --purpose HRESCH --node east")
        opened = ask(old, "access emergency --patient pia --reason OVRER --words unconscious --as ben --node south")
        read(f"--case {opened['case']}")
        old.settle()

        assert len(set(reads)) == 1
        for program in (oldest, old):
            proved = ask(program, "audit patient pia --prove --node west")
            assert proved["complete"] is True
            assert [each["action"] for each in proved["entries"]].count("read") == len(reads)
        for name in old.names:
            assert new.status(name)["protocol"]["version"] == 5
            assert ask(new, f"ledger verify --node {name}")["ok"] is True
