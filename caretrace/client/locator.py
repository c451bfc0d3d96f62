"""Finds the node and the wallet from what the user gave, the environment, and what is on this machine.

``NodeAndWalletLocator.choose_node`` is the only place that chooses a node, for all commands and the library.
The *own home* is that of the node which this account runs: ``~/.caretrace``.

* What the user names comes first: a node, then a wallet or a test network.
* The own home comes before what is only left over: a stopped test network, and the default wallet's home node.
* A running test network and an own home are both likely, and each mistake does harm. So the user is asked.
* The default wallet belongs to its first network. A home of another network gets a wallet beside it.

Example: Olga has rehearsed with a trial network, and has then founded the real one in ``~/.caretrace``. ``stop`` and
``health`` both mean that node, and neither uses the keys and the outbox of the trial.
"""

import fcntl
import os
import shlex
from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import NamedTuple
lazy import tomllib

import msgspec

from caretrace.client.code_names import member_named
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import NodeClient, NodeUrl, parse_node_url
from caretrace.client.wallet import Wallet
from caretrace.paths import glob, is_dir
from caretrace.protocol.genesis import GenesisError, load_file

TESTNET_FILE = "testnet.json"
TESTNET_FOLDER = Path("caretrace-testnet")
_TESTNET_BYTES_MAX = 1 << 20
DAMAGED_HINT = "stop each node (caretrace stop --home DIR), then remove the folder"


class TestnetNode(msgspec.Struct):
    """One node in a test network's file; the file also has its addresses, for people."""

    name: str
    home: str


class TestnetFile(msgspec.Struct):
    """The content of ``testnet.json``: the nodes in order, and the wallet's folder, relative to the file."""

    schema: str
    nodes: list[TestnetNode]
    wallet: str = "wallet"


@dataclass(frozen=True)
class Testnet:
    """A test network on this machine."""

    folder: Path
    homes: dict[str, Path]
    wallet: Path

    @property
    def is_running(self) -> bool:
        """Whether any of its nodes runs."""
        return any(pid_holding_lock(_pid_file(home)) for home in self.homes.values())


class LocalNode(NamedTuple):
    """A node on this machine: its name in messages, and its home."""

    name: str
    home: Path


@dataclass(frozen=True)
class NodeAndWalletLocator:
    """Finds the node and the wallet, when they are needed, from what the user gave."""

    node_option: str | None = None
    home_option: Path | None = None
    folder_option: Path | None = None
    wallet_option: Path | None = None

    @property
    def options(self) -> list[str]:
        """The options that the user gave, for a command that is suggested to them."""
        given = (
            ("--node", self.node_option),
            ("--home", self.home_option),
            ("--dir", self.folder_option),
            ("--wallet", self.wallet_option),
        )
        return [f"{name} {shlex.quote(str(value))}" for name, value in given if value]

    def choose_node(self) -> LocalNode | NodeUrl:
        """Return the node that is meant.

        Raises:
            CareTraceError: what the user has named does not exist, or two nodes are equally likely.
        """
        if named := self._node_named:
            return parse_node_url(named) or LocalNode(named, self._home_of(named))
        if home := self._home_named:
            return _node_in(home)
        if self._wallet_named and (remembered := _home_node_of(self._wallet_named)):
            return remembered
        if testnet := self._testnet_in_use:
            if self._own_home and not self._testnet_named:
                detail = f"both the test network in {testnet.folder} and the node in {self._own_home} may be meant"
                own, test = (shlex.quote(str(each.absolute())) for each in (self._own_home, testnet.folder))
                raise usage_error(detail, f"add --home {own}, or for the other: export CARETRACE_TESTNET={test}")
            return _home_node_of(self._usual_wallet) or LocalNode(*next(iter(testnet.homes.items())))
        if self._own_home:
            return _node_in(self._own_home)
        return _home_node_of(self._usual_wallet) or _node_in(self.place_for_home)

    def node_home(self) -> LocalNode:
        """Return the node that is meant, for work that needs its home.

        Raises:
            CareTraceError: as for ``choose_node``, or the node is on another machine.
        """
        node = self.choose_node()
        if isinstance(node, NodeUrl):
            hint = "run it on the node's machine, with --home and the node's home folder"
            raise usage_error("this command requires the node's home folder on this computer", hint)
        return node

    @property
    def place_for_home(self) -> Path:
        """Where this account's node has its home, or gets it. A test network or a wallet never decides that."""
        return self._home_named or self._usual_homes[0]

    @cached_property
    def wallet(self) -> Path:
        """The wallet's folder: ``--wallet``, ``$CARETRACE_WALLET``, the test network's, or ``~/.caretrace-wallet``."""
        usual = self._usual_wallet
        if self._wallet_named or usual != _default_wallet():
            return usual
        # Whoever needs the node, its genesis or the wallet's network reports what is wrong with them.
        with suppress(CareTraceError, GenesisError, OSError):
            if pin := Wallet(usual).pin():
                genesis = (self.node_home().home / "genesis.json").read_bytes()
                if genesis != pin.genesis.encode() and (chain_id := load_file(genesis).chain_id.hex()) != pin.chain_id:
                    return usual.with_name(f"{usual.name}-{chain_id[:16]}")
        return usual

    @cached_property
    def testnet(self) -> Testnet | None:
        """The test network that is named, or else the one in this folder or above it."""
        named = self._testnet_named
        folder = named or find_testnet_folder()
        try:
            data = (folder / TESTNET_FILE).read_bytes()
        except PermissionError:
            # After runuser, a service's user is still in root's folder, which that user cannot enter.
            if named or os.access(".", os.X_OK, effective_ids=True):
                raise
            return None
        except FileNotFoundError, NotADirectoryError:
            if named:
                raise usage_error(f"there is no test network in {folder}", "caretrace testnet up") from None
            return None
        return _read_testnet(folder, data)

    @property
    def names_a_node(self) -> bool:
        """Whether an option or a variable names the node."""
        return bool(self._node_named or self._home_named)

    @cached_property
    def _node_named(self) -> str | None:
        if self.node_option and self.home_option:
            raise usage_error("use either --node or --home")
        return self.node_option or (None if self.home_option else os.environ.get("CARETRACE_NODE"))

    @property
    def _home_named(self) -> Path | None:
        return self.home_option or path_from_environment("CARETRACE_HOME")

    @property
    def _wallet_named(self) -> Path | None:
        return self.wallet_option or path_from_environment("CARETRACE_WALLET")

    @property
    def _testnet_named(self) -> Path | None:
        return self.folder_option or path_from_environment("CARETRACE_TESTNET")

    @cached_property
    def _usual_homes(self) -> tuple[Path, ...]:
        return (default_node_home(),)

    @property
    def _own_home(self) -> Path | None:
        return next((home for home in self._usual_homes if os.path.exists(home / "config.toml")), None)

    @cached_property
    def _testnet_in_use(self) -> Testnet | None:
        is_left_over = self.testnet and not self._testnet_named and self._own_home and not self.testnet.is_running
        return None if is_left_over else self.testnet

    @property
    def _usual_wallet(self) -> Path:
        if self._wallet_named:
            return self._wallet_named
        # In this order, because a home or an address needs no test network, whatever the environment names.
        if self._in_testnet(self._node_named) and self.testnet:
            return self.testnet.wallet
        if not self.names_a_node and self._testnet_in_use:
            return self._testnet_in_use.wallet
        return _default_wallet()

    def _in_testnet(self, name: str | None) -> bool:
        if name is None or _is_path_or_address(name):
            return False
        return self.testnet is not None and member_named(name) in self.testnet.homes

    def _home_of(self, name: str) -> Path:
        if _is_path_or_address(name):
            return Path(name).expanduser()
        if self.testnet is None and is_dir(Path(name)):
            return Path(name)
        if self.testnet is None:
            hint = "give the node's address (https://...) or home folder, or --dir with the test network's folder"
            raise usage_error(f"there is no test network here, so there is no node {name}", hint)
        if member_named(name) not in self.testnet.homes:
            names = ", ".join(self.testnet.homes)
            detail = f"the test network in {self.testnet.folder} has no node {name}; it has {names}"
            hint = "name one of these, or give the address of another node: https://..."
            raise usage_error(detail, f"{hint} A member that joins later is found in {self.testnet.folder / name}")
        return self.testnet.homes[member_named(name)]

    def connect(self, timeout_s: float) -> NodeClient:
        """Return a client for the node, which is on this machine.

        Raises:
            CareTraceError: there is no such node.
        """
        name, path = self.node_home()
        if not is_dir(path):
            raise CareTraceError(
                "node.not_reachable",
                f"there is no home of a node at {path}",
                exit_code=Exit.UNREACHABLE,
                hint="caretrace testnet up, or caretrace init, or name a node with --node or a test network with --dir",
            )
        return NodeClient(name, self.socket_of(path), timeout_s, partial(pid_holding_lock, _pid_file(path)))

    def socket_of(self, home: Path) -> Path:
        """Return the operator's socket of the node in a home.

        Raises:
            CareTraceError: the home has no settings, or they are not TOML.
        """
        path = home / "config.toml"
        try:
            settings = tomllib.loads(path.read_text("utf-8-sig"))
        except FileNotFoundError:
            raise CareTraceError("config.not_found", f"there is no {path}, so this is not the home of a node") from None
        except ValueError as error:
            raise CareTraceError("config.damaged", f"{path}: {error}") from None
        return (home / (os.environ.get("CARETRACE_SOCKET") or str(settings.get("socket", "run/node.sock")))).absolute()


def _node_in(home: Path) -> LocalNode:
    return LocalNode(str(home), home)


def _pid_file(home: Path) -> Path:
    return home / "run" / "node.pid"


def _default_wallet() -> Path:
    return Path("~/.caretrace-wallet").expanduser()


def _home_node_of(wallet: Path) -> LocalNode | NodeUrl | None:
    """Return the node with which a wallet was first used. One without anybody's keys has only verified there."""
    if any(glob(wallet, "*.key")) and (pin := Wallet(wallet).pin()):
        return parse_node_url(pin.home_node) or _node_in(Path(pin.home_node))
    return None


def find_testnet_folder() -> Path:
    """Return the folder of the nearest test network, in the working folder or above; else the place for one here.

    Attack: another user puts a test network into ``/tmp``, and gets the keys that are made in the folders below.
    """
    if not os.path.lexists(TESTNET_FOLDER):
        # The working folder may be removed, or closed to this user.
        with suppress(FileNotFoundError, PermissionError):
            for folder in (parent / TESTNET_FOLDER for parent in Path.cwd().parents):
                if os.path.isfile(folder / TESTNET_FILE) and folder.lstat().st_uid == os.geteuid():
                    return folder
    return TESTNET_FOLDER


def _is_path_or_address(node: str) -> bool:
    return "/" in node or node in (".", "..")


def default_node_home() -> Path:
    """Return ``~/.caretrace``, or the home to which it links: a service's user cannot pass through root's folder."""
    path = Path("~/.caretrace").expanduser()
    return path.resolve() if os.path.islink(path) and os.path.isdir(path) else path


def path_from_environment(variable: str) -> Path | None:
    """Return the path in an environment variable; None if it is unset or empty."""
    text = os.environ.get(variable)
    return Path(text).expanduser() if text else None


def _read_testnet(folder: Path, data: bytes) -> Testnet:
    try:
        content = msgspec.json.decode(data[:_TESTNET_BYTES_MAX], type=TestnetFile)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise CareTraceError("testnet.damaged", f"{folder / TESTNET_FILE}: {error}", hint=DAMAGED_HINT) from None
    homes = {node.name: folder / node.home for node in content.nodes}
    if not homes:
        raise CareTraceError("testnet.damaged", f"{folder / TESTNET_FILE} contains no node", hint=DAMAGED_HINT)
    return Testnet(folder, homes | find_added_homes(folder, homes), folder / content.wallet)


def find_added_homes(folder: Path, founders: Container[str]) -> dict[str, Path]:
    """Return the homes in a test network's folder whose hospitals have joined it later, by name."""
    homes = {}
    for genesis in sorted(glob(folder, "*/genesis.json")):
        home = genesis.parent
        if home.name in founders:
            continue
        # Any other folder, such as an export or the copy of a home, is no member.
        with suppress(OSError, msgspec.DecodeError, UnicodeDecodeError):
            settings = msgspec.toml.decode((home / "config.toml").read_text("utf-8-sig"))
            if settings.get("name") == home.name and genesis.read_bytes() == (folder / genesis.name).read_bytes():
                homes[home.name] = home
    return homes


def pid_holding_lock(pid_file: Path) -> int | None:
    """Return the process that holds the lock on a pid file; None if none does.

    The pid alone is not enough, because after a crash another program may have it.
    """
    try:
        with pid_file.open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                text = file.read(32).strip()
                return int(text) if text.isdigit() else None
            return None
    except FileNotFoundError:
        return None
