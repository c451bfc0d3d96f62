"""A network of real processes, started by the installed program, hurt and asked as an operator would, and removed."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import count
from pathlib import Path
from typing import Any

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, NodeClient
from caretrace.keys.keyfile import load_key_file
from caretrace.protocol.genesis import Genesis, load_file
from caretrace.protocol.versions import RELEASED
from testnet.cluster import Cluster, ClusterNode, is_port_free, load_cluster, stop_gateways
from testnet.relay import stop_relay
from testnet.tour.process import stop_tour
from tests.support import forks
from tests.support.patience import PATIENCE_S, until
from tests.support.ports import PORTS, own_ports

COMMAND_TIMEOUT_S = 200
LOG_LINES_SHOWN = 30


def installed_program() -> Path:
    """The program as installing put it beside Python."""
    return Path(sys.executable).with_name("caretrace")


def base_port() -> int:
    """The first of thirty-two ports that nobody listens on; runs and workers beside each other have different ones."""
    own = own_ports()
    for turn in count(os.getpid()):
        base = own[turn * 7 % len(own)]
        if all(map(is_port_free, range(base, base + PORTS.step))):
            return base
    raise AssertionError("counting ends never")


def lapsed[T](make: Callable[[int], T | None]) -> T:
    """Have something made that ends at a time, given to ``make``, and wait until it has ended; returns it.

    Where the machine is so slow that the time was over before it was made, nothing comes, and it gets a longer one.
    """
    for lasts_s in (3, 15, 60):
        end_s = int(time.time()) + lasts_s
        if made := make(end_s):
            until(lambda end_s=end_s: time.time() > end_s + 1)
            return made
    raise AssertionError("it was over each time before it was made")


@dataclass(frozen=True)
class RunningNetwork:
    """A test network in ``folder``, and how it is talked to."""

    folder: Path
    more: tuple[tuple[str, str], ...] = ()
    is_one_story: bool = False
    """Whether each command finds what came of those before it, whichever node it asks."""
    program: Path = field(default_factory=installed_program)
    """The ``caretrace`` that runs the commands, and the nodes that they start."""

    @property
    def environment(self) -> dict[str, str]:
        """What commands are started with: nothing of ours from outside but where the network is."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("CARETRACE_")}
        inherited.pop("PYTHONPATH", None)
        own = {"CARETRACE_TESTNET": str(self.folder), "HOME": str(self.folder.parent)}
        return inherited | own | dict(self.more)

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command to its end."""
        if self.is_one_story:
            self.settle()
        # Python and libraries may read other variables only once, while the program loads.
        is_usual = all(name.startswith(("CARETRACE_", "LD_PRELOAD")) for name, _ in self.more)
        if forks.are_allowed() and is_usual:
            return forks.run_in_fork(self.program, arguments, self.folder.parent, self.environment, COMMAND_TIMEOUT_S)
        return subprocess.run(
            [self.program, *arguments],
            cwd=self.folder.parent,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )

    def begin(self, *arguments: str, more: Mapping[str, str] | None = None) -> subprocess.Popen[str]:
        """Start a command and leave it running; ``more`` is added to its environment."""
        return subprocess.Popen(
            [self.program, *arguments],
            cwd=self.folder.parent,
            env=self.environment | dict(more or {}),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def ask(self, *arguments: str, exit_code: int = 0) -> dict[str, Any]:
        """Run a command with ``--json`` and return its answer."""
        done = self.run(*arguments, "--json")
        assert done.returncode == exit_code, f"{arguments}: exit {done.returncode}: {done.stdout}{done.stderr}"
        assert "Traceback" not in done.stderr
        answer: dict[str, Any] = json.loads(done.stdout)
        return answer

    def refusal(self, *arguments: str, exit_code: int) -> dict[str, Any]:
        """Run a command that must fail so, and return what it says of it."""
        error: dict[str, Any] = self.ask(*arguments, exit_code=exit_code)["error"]
        return error

    @cached_property
    def cluster(self) -> Cluster:
        return load_cluster(self.folder)

    @cached_property
    def genesis(self) -> Genesis:
        return load_file((self.folder / "genesis.json").read_bytes())

    @property
    def places(self) -> tuple[ClusterNode, ...]:
        return self.cluster.places

    @property
    def names(self) -> list[str]:
        return [place.name for place in self.places]

    def place(self, name: str) -> ClusterNode:
        return self.cluster.place(name)

    def node(self, name: str, timeout_s: float = PATIENCE_S) -> NodeClient:
        """The socket of a node, to send it whatever bytes a test likes."""
        return NodeClient(name, self.place(name).socket, timeout_s)

    def status(self, name: str) -> Json:
        return self.node(name).get("/v1/status", Json)

    def is_ready(self, name: str) -> bool:
        """Whether a node runs, answers, and says that it is ready."""
        if self.place(name).pid is None:
            return False
        try:
            return self.node(name).status_of("/readyz")[0] == 200
        except CareTraceError:
            # After a crash its old socket stands there, where nobody listens, until it makes a new one.
            return False

    def is_level(self, *names: str, may_wait: bool = False) -> bool:
        """Whether nodes (all, if none is named) stand at one height and state.

        Unless ``may_wait``, no transaction waits for a block. Without a quorum one may wait for good, because each node
        checkpoints its access log by itself.
        """
        try:
            statuses = [self.status(name) for name in names or self.names]
        except CareTraceError as error:
            if error.exit_code != Exit.UNREACHABLE:
                raise
            return False  # A node that heals its ledger has no socket for a moment.
        points = {(status["height"], status["block_hash"], status["state_root"]) for status in statuses}
        return len(points) == 1 and (may_wait or not any(status["mempool"] for status in statuses))

    def settle(self) -> None:
        """Wait until every node that runs has all blocks that any of them has now."""
        running = [place.name for place in self.places if place.pid is not None]
        newest = max((self.status(name)["height"] for name in running), default=0)
        until(lambda: all(self.status(name)["height"] >= newest for name in running))

    def signal(self, name: str, number: signal.Signals) -> int:
        """Send a node's process a signal; returns its pid."""
        pid = self.place(name).pid
        assert pid is not None, f"{name} runs"
        os.kill(pid, number)
        return pid

    def kill(self, *names: str) -> None:
        """End nodes at once, as a power cut would, and wait until they are gone."""
        for name in names:
            self.signal(name, signal.SIGKILL)
        until(lambda: all(self.place(name).pid is None for name in names))

    def start(self, *names: str) -> None:
        """Start nodes that were stopped and wait until each says that it is ready."""
        for name in names:
            self.ask("testnet", "start", name)

    def restart(self, *names: str) -> None:
        """Stop nodes as their operators do, unless they have ended, and start them with this network's program."""
        for name in names:
            if self.place(name).pid is not None:
                self.signal(name, signal.SIGTERM)
                until(lambda name=name: self.place(name).pid is None)
            self.start(name)

    def seed(self, name: str, key: str = "signing") -> bytes:
        """The secret of a test key in the network's wallet."""
        return load_key_file(self.folder / "wallet" / f"{name}.key").open_secrets(None)[key]

    def log(self, name: str) -> str:
        return self.place(name).log_file.read_text()

    def enrol(self) -> None:
        """Make the people of the story: the patient pia at north, the physician ben at south."""
        self.ask("key", "new", "pia", "--no-passphrase")
        self.ask("key", "new", "ben", "--kind", "practitioner", "--no-passphrase")
        self.ask("patient", "register", "--as", "pia", "--node", "north")
        self.ask("practitioner", "enrol", "ben", "--role", "physician", "--node", "south")
        self.settle()

    def add_record(self, patient: str = "pia", node: str = "north") -> str:
        """Seal a record of a patient at her hospital; returns its id, which every node knows then."""
        path = self.folder / "result.json"
        path.write_text('{"resourceType": "Observation", "status": "final"}')
        arguments = ("record", "add", str(path), "--patient", patient, "--category", "laboratory", "--node", node)
        added = self.ask(*arguments)
        if "transaction" not in added:  # She has it already. Old releases add it anyway, and lack the option.
            added = self.ask(*arguments, "--new")
        self.settle()
        return str(added["record"])


@contextmanager
def running_network(
    folder: Path,
    *more: str,
    environment: Mapping[str, str] | None = None,
    is_one_story: bool = False,
    has_people: bool = False,
    program: Path | None = None,
) -> Iterator[RunningNetwork]:
    """Start four hospitals in a folder that is not there yet; whatever happens, nothing of them is left.

    ``more`` are options of ``testnet up``; ``environment`` is added to that of every command and node.
    ``program`` is another ``caretrace``, such as one of ``tests/support/past_release.py``. With ``has_people`` there
    are a test patient and a test physician for the web pages.

    Unless ``more`` names another protocol version, the network has the released one.
    """
    more = more if program else ("--protocol", str(RELEASED), *more)
    # The first release registers nobody, and does not know the option.
    nobody = () if has_people or program else ("--no-people",)
    network = RunningNetwork(folder, tuple((environment or {}).items()), program=program or installed_program())
    try:
        network.ask("testnet", "up", "--base-port", str(base_port()), *nobody, *more)
        yield replace(network, is_one_story=is_one_story)
    except Exception as failure:
        # The folder is removed, and a failure that comes by chance leaves nothing else to look at.
        for place in load_cluster(folder).nodes if (folder / "testnet.json").exists() else ():
            lines = place.log_file.read_text(errors="replace").splitlines() if place.log_file.is_file() else []
            failure.add_note("\n".join([f"--- the end of {place.name}'s log", *lines[-LOG_LINES_SHOWN:]]))
        raise
    finally:
        remove(network)


def remove(network: RunningNetwork) -> None:
    """End every process of a network, frozen ones too, and remove its folder. No response may have met a bug."""
    logs = []
    if (network.folder / "testnet.json").exists():
        cluster = load_cluster(network.folder)
        stop_tour(cluster)
        stop_gateways(cluster)
        for place in cluster.nodes:
            if place.pid is not None:
                os.kill(place.pid, signal.SIGKILL)
        until(lambda: not any(place.pid for place in cluster.nodes))
        stop_relay(cluster)
        logs = [place.log_file.read_text(errors="replace") for place in cluster.nodes if place.log_file.is_file()]
    shutil.rmtree(network.folder, ignore_errors=True)
    assert not [log for log in logs if re.search(r"internal error in (the |a stream|\S+\._?on_)", log)]
