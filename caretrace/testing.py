"""A real network of hospitals on this machine, for the tests of programs that use CareTrace.

The nodes run as processes of their own, so this module loads none of their code.
"""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Literal, override

from caretrace.answers.status import Status
from caretrace.api import Client, FilePath
from caretrace.client.errors import CareTraceError, UnreachableError, usage_error
from caretrace.client.locator import NodeAndWalletLocator
from caretrace.client.program import run_command
from caretrace.client.session import Session
from caretrace.client.sessions import SessionFactory
from caretrace.client.wallet import Wallet
from caretrace.operations.node import STATUS
from caretrace.paths import exists

__all__ = ["Network", "running_network"]

_POLL_S = 0.01


@dataclass(frozen=True)
class Network:
    """A running test network, and a wallet for it. ``caretrace testnet kill west --dir FOLDER`` causes a failure."""

    folder: Path
    wallet: Wallet
    hospitals: tuple[str, ...] = ("north", "south", "east", "west")
    _cut_off: set[str] = field(default_factory=set, repr=False, compare=False)

    def client(self, hospital: str = "north", *, signer: str | None = None) -> Client:
        """Return a client for a hospital's node. It sees at once what the clients of other hospitals have done.

        Raises:
            UsageError: there is no such hospital.
        """
        if hospital not in self.hospitals:
            raise usage_error(f"the test network has no hospital {hospital}", f"one of {', '.join(self.hospitals)}")
        return _NetworkClient(
            self.folder / hospital, self.wallet, signer, [self.folder / each for each in self.hospitals], self._cut_off
        )

    def patient(self, name: str, hospital: str = "north") -> Client:
        """Register a new patient with a test key, and return their client."""
        client = self.client(hospital, signer=name)
        self.wallet.create_key(name, "patient", passphrase=None)
        client.people.register()
        return client

    def practitioner(self, name: str, hospital: str = "south", role: str = "physician") -> Client:
        """Enrol a new practitioner with a test key, and return their client."""
        client = self.client(hospital, signer=name)
        self.wallet.create_key(name, "practitioner", passphrase=None)
        client.people.enrol(role)
        return client

    def with_wallet(self, folder: FilePath) -> Network:
        """Return the same network with another wallet, in which all names are free."""
        return replace(self, wallet=Wallet(folder))

    @contextmanager
    def partition(self, *hospitals: str) -> Iterator[None]:
        """Cut some hospitals off from the others until the block ends. This needs a network with ``relay``.

        Meanwhile a client sees only what the hospitals on its side have.

        Raises:
            CareTraceError: the network has no relay, or no such hospital, or is already partitioned.
        """
        if self._cut_off:
            raise usage_error("the test network is already partitioned")
        _testnet(self.folder, "partition", ",".join(hospitals))
        self._cut_off.update(hospitals)
        try:
            yield
        finally:
            self._cut_off.clear()
            _testnet(self.folder, "heal")
            _testnet(self.folder, "up")  # It waits until all are ready again.


class _NetworkClient(Client):
    def __init__(self, home: Path, wallet: Wallet, signer: str | None, homes: list[Path], cut_off: set[str]) -> None:
        super().__init__(home, wallet, signer=signer)
        # The parent's sessions, made to wait. ``cut_off`` is the network's own set, so a later partition counts too.
        self._sessions = _CaughtUpSessions(**vars(self._sessions), homes=homes, cut_off=cut_off)


@dataclass(frozen=True)
class _CaughtUpSessions(SessionFactory):
    """Waits for the newest block before each operation. If a node is a moment behind, tests fail by chance."""

    homes: list[Path]
    cut_off: set[str]

    @contextmanager
    @override
    def open(self) -> Iterator[Session]:
        with super().open() as session:
            is_cut_off = session.node_folder.name in self.cut_off
            side = [home for home in self.homes if (home.name in self.cut_off) == is_cut_off]
            newest = max(self._height(home) or 0 for home in side)
            until_s = time.monotonic() + self.timeout_s
            while (height := self._height(session.node_folder)) is not None and height < newest:
                if time.monotonic() > until_s:
                    raise CareTraceError("testnet.failed", f"{session.node.name} is at block {height} of {newest}")
                time.sleep(_POLL_S)
            yield session

    def _height(self, home: Path) -> int | None:
        try:
            return NodeAndWalletLocator(home_option=home).connect(self.timeout_s).get(STATUS.path(), Status).height
        except UnreachableError:
            return None  # The test has stopped it.


@contextmanager
def running_network(
    *, base_port: int | None = None, nodes: int = 4, engine: Literal["pbft", "raft"] = "pbft", relay: bool = False
) -> Iterator[Network]:
    """Start hospitals in a temporary folder. When the block ends, stop them and remove the folder.

    They are north, south, east, west, node-5 and so on. Each listens on two loopback ports from ``base_port`` on, or on
    free ones. A ``relay`` between them allows partitions, and takes one more port from each node to each other.

    Raises:
        CareTraceError: the network does not start; the message says why.
    """
    options = ["--no-people", "--nodes", str(nodes), "--engine", engine, "--allow-fewer-than-four"]
    if base_port is not None:
        options += ["--base-port", str(base_port)]
    if relay:
        options.append("--relay")
    # Not in the test's own folder: most other clients need a short path for a Unix socket.
    with TemporaryDirectory(prefix="caretrace-") as temporary:
        folder = Path(temporary)
        try:
            started = _testnet(folder, "up", *options)
            yield Network(folder, Wallet(folder / "wallet"), tuple(node["name"] for node in started["nodes"]))
        finally:
            if exists(folder / "testnet.json"):
                _testnet(folder, "down")


def _testnet(folder: Path, *arguments: str) -> Any:
    """Run ``caretrace testnet``, and return its JSON."""
    # The caller's CARETRACE_ variables are for other nodes.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CARETRACE_")}
    command = ["testnet", *arguments, "--dir", str(folder)]
    fields, exit_code = run_command(command, environment, crash_code="testnet.failed")
    if exit_code:
        raise CareTraceError("testnet.failed", f"testnet {arguments[0]} has ended with {exit_code}", facts=fields)
    return fields
