"""The wall clock of a running node, set forward and back: a small C library laid under it, where a compiler is."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from caretrace.client.errors import CareTraceError
from tests.support.required_programs import MISSING
from tests.support.running_network import RunningNetwork, running_network, until

SOURCE = Path(__file__).with_name("clock_offset.c")
COMPILER = shutil.which("cc")
NO_COMPILER = f"{MISSING}: cc"
needs_compiler = pytest.mark.skipif(not COMPILER, reason=NO_COMPILER)


@contextmanager
def clocked_network(folder: Path, *options: str, enrols: bool = True, **environment: str) -> Iterator[RunningNetwork]:
    """Run four hospitals with their people, whose clocks can be set, and show the right time."""
    with running_network(folder / "net", *options, environment=build_clock(folder) | environment) as network:
        network.ask("testnet", "down")
        for name in network.names:
            give_clock(network, name)
        network.ask("testnet", "up")
        if enrols:
            network.enrol()
        yield network


def build_clock(folder: Path) -> dict[str, str]:
    """Compile the library; returns the environment that lays it under what is started."""
    assert COMPILER, NO_COMPILER
    library = folder / "clock_offset.so"
    subprocess.run([COMPILER, "-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o", library, SOURCE], check=True)
    # scripts/test has laid its own library under everything, which turns syncing off.
    return {"LD_PRELOAD": f"{library} {os.environ.get('LD_PRELOAD', '')}".strip()}


def give_clock(network: RunningNetwork, name: str) -> None:
    """Put the file there by which a node's clock is set, from its next start on."""
    (network.place(name).home / "clock-offset").write_bytes(bytes(8))


def set_clock(network: RunningNetwork, name: str, offset_s: int) -> None:
    """Have a node's wall clock differ by so much from now on."""
    with (network.place(name).home / "clock-offset").open("r+b") as file:
        file.write(offset_s.to_bytes(8, sys.byteorder, signed=True))


def set_all_clocks(network: RunningNetwork, offset_s: int) -> None:
    """Set the clocks of all nodes, and wait until none of them goes by what the others showed before."""
    for name in network.names:
        set_clock(network, name, offset_s)
    until(lambda: not any("clock_wrong" in conditions_of(network, name) for name in network.names))


def conditions_of(network: RunningNetwork, name: str) -> set[str]:
    """The codes of a node's conditions. One that does not answer has heard no clock."""
    try:
        return {each["code"] for each in network.status(name).get("conditions", ())}
    except CareTraceError:
        return set()


def let_pass(network: RunningNetwork, seconds: int) -> None:
    """Set all clocks forward: those of the nodes, and that of whoever types commands."""
    (network.folder.parent / "clock-offset").write_bytes(seconds.to_bytes(8, sys.byteorder))
    set_all_clocks(network, seconds)
    until(lambda: all(map(network.is_ready, network.names)))
