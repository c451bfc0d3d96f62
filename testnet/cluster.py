"""The processes of a test network: starts, watches and ends its nodes and gateways, and runs commands against them."""

import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from secrets import token_hex
from typing import Any
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import click
from click.core import ParameterSource
lazy from joserfc import jwt
lazy from joserfc.jwk import ECKey

from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError, UnreachableError
from caretrace.client.http import NodeClient
from caretrace.client.locator import (
    DAMAGED_HINT,
    TESTNET_FILE,
    TESTNET_FOLDER,
    find_added_homes,
    find_testnet_folder,
    path_from_environment,
    pid_holding_lock,
)
from caretrace.protocol.genesis import Genesis, load_file
from cli.home import format_home_option, running_pid, start_with_pid_file, stop_by_pid_file
from cli.options import FOLDER
from cli.running import start_in_background
from node.settings.home import Home
from testnet.port_holders import find_listeners
lazy from testnet.openid_provider import OFFICES, PAGES_CLIENT, ROLES

# --- Nodes ------------------------------------------------------------------------------------------------------------


_SCHEMA = "caretrace.testnet/1"
# Opening a ledger needs more free space than this.
_FULL_BYTES = 64 * 1024
_ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
# Time that a busy system may need to end a killed process.
_KILLED_S = 60.0
# A node that has ended is noticed at once. A living one may be slow on a busy machine, and have much to catch up.
READY_TIMEOUT_S = 180.0
_NO_ANSWER = "it does not answer"
# Substrings of the readiness failures that waiting cannot resolve. ``node/runtime/readiness.py`` reports them.
_LASTING = (
    "is not mounted",
    "takes no writes",
    "the vault cannot be used",
    "MiB left",
    "another machine uses",
    "removed from the network",
)
# These may hold for a moment: after a node has got new keys, and until it has reached enough upgraded peers.
_SOON_LASTING = ("refuse its key", "which these members do not support")
_MOMENT_S = 10.0
_OTHERS_S = 5.0
_REQUEST_S = 30.0


def _look_above(ctx: click.Context, _option: click.Parameter, folder: Path) -> Path:
    return find_testnet_folder() if ctx.get_parameter_source("folder") is ParameterSource.DEFAULT else folder


_folder_option = partial(
    click.option, "--dir", "folder", type=FOLDER, envvar="CARETRACE_TESTNET", default=TESTNET_FOLDER, show_default=True
)
testnet_folder = _folder_option(callback=_look_above, help="The network's folder, by default here or above.")
new_testnet_folder = _folder_option(help="The network's folder.")


class ClusterError(CareTraceError):
    """An operation on a test network failed."""

    def __init__(self, message: str, code: str = "testnet.failed", hint: str | None = None) -> None:
        super().__init__(code, message, hint=hint)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterNode:
    """One node of a test network: its name, home, addresses and process."""

    name: str
    home: Path
    http: str
    p2p: str
    reach: tuple[tuple[str, str], ...] = ()
    """The addresses of other nodes, by name, if a relay is between them."""
    gateway: str = ""
    """Where its hospital answers FHIR (HOST:PORT), if it does."""
    mllp: str = ""
    """Where it receives HL7 v2 (HOST:PORT), if it does."""

    @property
    def web(self) -> str:
        """The address of the node's pages. It has a name, because an IP address cannot have a passkey."""
        return f"http://localhost:{self.http.rpartition(':')[2]}/" if self.http else ""

    @property
    def log_file(self) -> Path:
        """The file with the node's output."""
        return self.home / "run" / "node.log"

    @property
    def organisation_key_file(self) -> Path:
        """The key with which its hospital votes. As at a real hospital, it is outside the home."""
        return self.home.parent / "cold" / f"{self.name}-organisation.key"

    @property
    def socket(self) -> Path:
        """The node's socket for its operator."""
        return self.home / "run" / "node.sock"

    @property
    def pid(self) -> int | None:
        """The node's process, if it runs."""
        return running_pid(Home(self.home))


@dataclass(frozen=True, slots=True)
class Cluster:
    """A test network in one folder."""

    folder: Path
    network: str
    # The founders' nodes.
    places: tuple[ClusterNode, ...]
    provider: str = ""
    """Where the OpenID provider of the hospitals with a gateway answers (HOST:PORT)."""
    ehr: str = ""
    """Where South's EHR answers (HOST:PORT), if this is the reference pilot."""
    added: tuple[ClusterNode, ...] = ()
    """The nodes of the hospitals that have joined later. The relay does not carry their connections."""

    @property
    def nodes(self) -> tuple[ClusterNode, ...]:
        """The founders' nodes, and then the added ones."""
        return (*self.places, *self.added)

    @property
    def dir_option(self) -> str:
        """What a suggested command needs at its end to find this network."""
        found = path_from_environment("CARETRACE_TESTNET") or find_testnet_folder()
        return "" if found.resolve() == self.folder else f" --dir {shlex.quote(str(self.folder))}"

    @property
    def ehr_url(self) -> str:
        """The FHIR address of the pilot's EHR."""
        return f"http://{self.ehr}/fhir"

    @property
    def is_relayed(self) -> bool:
        """Whether the nodes are connected through a relay."""
        return any(node.reach for node in self.places)

    def genesis(self) -> Genesis:
        """Read the network's genesis file."""
        return load_file((self.folder / "genesis.json").read_bytes())

    def place(self, name: str) -> ClusterNode:
        """Return a node by name.

        Raises:
            ClusterError: there is no such node.
        """
        for node in self.nodes:
            if node.name == name.lower():
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise ClusterError(f"no node {name}; there are {names}", "node.not_found")

    def save(self) -> None:
        """Write ``testnet.json``, in which commands find the nodes."""
        nodes = [
            {"name": p.name, "home": p.home.name, "http": p.http, "p2p": p.p2p, "reach": dict(p.reach)}
            | ({"gateway": p.gateway} if p.gateway else {})
            | ({"mllp": p.mllp} if p.mllp else {})
            for p in self.places
        ]
        content = {"schema": _SCHEMA, "network": self.network, "wallet": "wallet", "nodes": nodes}
        if self.provider:
            content["provider"] = self.provider
        if self.ehr:
            content["ehr"] = self.ehr
        (self.folder / TESTNET_FILE).write_text(json.dumps(content, indent=1) + "\n")


def load_cluster(folder: Path) -> Cluster:
    """Read the test network in a folder.

    Raises:
        ClusterError: there is none.
    """
    try:
        content: dict[str, Any] = json.loads((folder / TESTNET_FILE).read_text())
        places = [
            ClusterNode(
                name=n["name"],
                home=(folder / n["home"]).resolve(),
                http=n["http"],
                p2p=n["p2p"],
                reach=tuple(n.get("reach", {}).items()),
                gateway=n.get("gateway", ""),
                mllp=n.get("mllp", ""),
            )
            for n in content["nodes"]
        ]
        added = tuple(map(_added_node, find_added_homes(folder, [node.name for node in places]).values()))
        return Cluster(
            folder.resolve(),
            content["network"],
            tuple(places),
            content.get("provider", ""),
            content.get("ehr", ""),
            added,
        )
    except OSError:
        words = f"{folder} contains no test network; create one with: caretrace testnet up"
        raise ClusterError(words, "testnet.not_found") from None
    except ValueError, KeyError, TypeError:
        raise ClusterError(f"{folder / TESTNET_FILE} is damaged", "testnet.damaged", DAMAGED_HINT) from None


def _added_node(home: Path) -> ClusterNode:
    settings = tomllib.loads(Home(home).config_file.read_text("utf-8-sig"))
    p2p = next(iter(settings.get("listen", ())), "")
    http = settings.get("http_tcp", "off")
    return ClusterNode(name=home.name, home=home.resolve(), http="" if http == "off" else http, p2p=p2p)


def start_node(node: ClusterNode) -> subprocess.Popen[bytes]:
    """Start a node in the background; it outlives this command unless ``end_processes`` stops it.

    Raises:
        ClusterError: it is already running.
    """
    node.log_file.parent.mkdir(mode=0o700, exist_ok=True)
    with node.log_file.open("ab") as output:
        process = start_in_background(Home(node.home), output)
    if process is None:
        raise ClusterError(f"{node.name} is already running as process {node.pid}")
    return process


def _heeded() -> dict[int, Any]:
    """Return the signals that end a command, with their handlers, except those that nohup ignores."""
    handlers = {number: signal.getsignal(number) for number in _ENDING}
    return {number: handler for number, handler in handlers.items() if handler is not signal.SIG_IGN}


@contextmanager
def deferring_signals() -> Iterator[None]:
    """Defer terminating signals until a step is complete, such as starting a process and saving its pid.

    Delayed signals take effect afterwards, such as the KeyboardInterrupt of a Ctrl-C.
    """
    held_back: list[int] = []
    before = _heeded()
    for number in before:
        signal.signal(number, lambda number, _: held_back.append(number))
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    if held_back:
        signal.raise_signal(held_back[0])


@contextmanager
def interrupting_on_termination() -> Iterator[None]:
    """Let SIGTERM, and SIGHUP from a closed terminal, end a command like Ctrl-C, so that it stops its nodes.

    Only the first signal counts: another one, such as a second Ctrl-C, would interrupt the stopping.
    """
    before = _heeded()

    def end(_number: int, _frame: object) -> None:
        for number in before:
            signal.signal(number, signal.SIG_IGN)
        raise KeyboardInterrupt

    for number in before:
        signal.signal(number, end)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def send_signal(node: ClusterNode, signal_number: signal.Signals) -> int:
    """Send a signal to a node's process; returns its pid.

    Raises:
        ClusterError: it does not run.
    """
    pid = node.pid
    if pid is None:
        raise ClusterError(f"{node.name} is not running")
    os.kill(pid, signal_number)
    return pid


def stop_node(node: ClusterNode, timeout_s: float = 10.0) -> bool:
    """Stop a node, and kill it if that takes too long; returns False if it was not running."""
    if node.pid is None:
        return False
    # The node may end by itself between these steps.
    with suppress(ClusterError, ProcessLookupError):
        send_signal(node, signal.SIGCONT)
        send_signal(node, signal.SIGTERM)
        if not _wait(lambda: node.pid is None, timeout_s):
            kill_node(node)
    return True


def end_processes(processes: Sequence[subprocess.Popen[bytes]], timeout_s: float = 10.0) -> None:
    """Stop the nodes that this command has started, all at once."""
    for process in processes:
        process.terminate()
    for process in processes:
        try:
            process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait(_KILLED_S)


def kill_node(node: ClusterNode) -> int:
    """Kill a node like a crash (SIGKILL); returns its former pid."""
    pid = send_signal(node, signal.SIGKILL)
    _wait(lambda: node.pid is None, _KILLED_S)
    return pid


def wait_for_nodes(nodes: tuple[ClusterNode, ...], why_not: Callable[[ClusterNode], str], timeout_s: float) -> None:
    """Wait until ``why_not`` returns no reason for any node.

    Raises:
        ClusterError: a node has ended, with the last lines of its log; or it cannot become ready by itself, or the time
            is over, with the reasons.
    """
    deadline = time.monotonic() + timeout_s
    said_since: dict[ClusterNode, float] = {}
    reasons = dict.fromkeys(nodes, "")
    while reasons:
        for node in list(reasons):
            if node.pid is None:
                raise ClusterError(f"{node.name} has ended: {_why_ended(node)}")
            reasons[node] = why_not(node)
            said = "" if reasons[node].startswith(_NO_ANSWER) else reasons[node]
            if not any(part in said for part in _SOON_LASTING):
                said_since.pop(node, None)
            said_s = time.monotonic() - said_since.setdefault(node, time.monotonic())
            lasting = "; ".join(each for each in said.split("; ") if any(part in each for part in _LASTING))
            if lasting or said_s > _MOMENT_S:
                raise ClusterError(f"{node.name} cannot become ready: {lasting or said}", hint=_doctor(node))
            if not reasons[node]:
                del reasons[node]
        if reasons and time.monotonic() > deadline:
            told = "\n".join(f"{node.name}: {reason}" for node, reason in reasons.items())
            raise ClusterError(f"not ready in {timeout_s:.0f} s:\n{told}")
        time.sleep(0.05)


def _doctor(node: ClusterNode) -> str:
    return f"caretrace doctor {format_home_option(node.home)}"


def _why_ended(node: ClusterNode) -> str:
    """Return the end of a node's log, and whether its disk is full, which the log cannot say."""
    free_bytes = shutil.disk_usage(node.home).free
    full = f"the disk of {node.home} is full\n" if free_bytes < _FULL_BYTES else ""
    return f"{full}its log ends with\n{tail_node_log(node)}"


def why_not_ready(node: ClusterNode) -> str:
    """Return the reasons why a node is not ready, for ``wait_for_nodes``; empty if it is ready."""
    try:
        return "; ".join(NodeClient(node.name, node.socket, 2.0).why_not_ready())
    except CareTraceError:
        return f"{_NO_ANSWER}; its log ends with\n{tail_node_log(node)}"


def needs_new_node_key(node: ClusterNode) -> bool:
    """Return whether a node follows the ledger without a vote until it gets new keys, as after a restored backup."""
    return _names_keys(why_not_ready(node))


def _names_keys(reasons: str) -> bool:
    # The log of a node that does not answer yet may end with the reasons of its previous run.
    return "needs a new node key" in reasons and not reasons.startswith(_NO_ANSWER)


def why_not_started(node: ClusterNode) -> str:
    """Return why a node is not ready, for ``wait_for_nodes``; empty if it gets no further before it has new keys."""
    reasons = why_not_ready(node)
    return "" if _names_keys(reasons) else reasons


def why_not_responding(node: ClusterNode) -> str:
    """Return why a node does not answer, for ``wait_for_nodes``; without a quorum it cannot do more than answer."""
    try:
        NodeClient(node.name, node.socket, 2.0).status_of("/livez")
    except CareTraceError:
        return why_not_ready(node)
    return ""


def catch_up(cluster: Cluster, node: ClusterNode) -> int:
    """Wait until a node has all blocks that the others have now, and return that height.

    Raises:
        CareTraceError: it does not answer, or does not get them in time.
    """
    newest = 0
    for other in cluster.nodes:
        with suppress(UnreachableError):  # Somebody has stopped or frozen it.
            newest = max(newest, _height(other, _OTHERS_S))
    if not _wait(lambda: _height(node, _REQUEST_S) >= newest, READY_TIMEOUT_S):
        raise ClusterError(f"{node.name} is at block {_height(node, _REQUEST_S)} of {newest}")
    return newest


def current_quorum(cluster: Cluster) -> int:
    """Return how many validators must agree. Members may have changed, so a running node knows it best."""
    for node in cluster.nodes:
        with suppress(CareTraceError):  # It is stopped or frozen.
            return NodeClient(node.name, node.socket, _OTHERS_S).get("/v1/status", Status).quorum.need
    return min(cluster.genesis().validators.quorum, len(cluster.nodes))


def _height(node: ClusterNode, timeout_s: float) -> int:
    return NodeClient(node.name, node.socket, timeout_s).get("/v1/status", Status).height


def read_metrics(node: ClusterNode) -> dict[str, float]:
    """Return a node's metrics by their names and labels, without the prefix ``caretrace_``."""
    lines = NodeClient(node.name, node.socket, _REQUEST_S).get_bytes("/metrics").decode().splitlines()
    samples = (line.rsplit(" ", 1) for line in lines if line.startswith("caretrace_"))
    return {name.removeprefix("caretrace_"): float(value) for name, value in samples}


def tail_node_log(node: ClusterNode, count: int = 8) -> str:
    """Return the end of a node's log."""
    try:
        lines = node.log_file.read_text(errors="replace").splitlines()
    except OSError:
        return "(it printed nothing)"
    return "\n".join(lines[-count:]) or "(it printed nothing)"


def _wait(is_done: Callable[[], bool], timeout_s: float) -> bool:
    deadline = time.monotonic() + timeout_s
    while not is_done():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.02)
    return True


# --- Gateways ---------------------------------------------------------------------------------------------------------
# Two hospitals have a FHIR server and pages for staff. Anybody can log in there, through ``openid_provider``.


GATEWAYS = 2
"""The number of hospitals with a gateway."""
_PHYSICIAN = "ito"
SERVICE_CLIENT = "laboratory"
_GATEWAY_START_S = 60.0
_POLL_S = 0.1
_ASK_S = 10.0
_ASSERTION_S = 200
_JWT_BEARER = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"


def prepare_gateways(cluster: Cluster) -> None:
    """Write the gateway settings of these nodes, which say who may log in, and create a service client's key."""
    folder = _gateways_folder(cluster)
    folder.mkdir(mode=0o700)
    key = ECKey.generate_key("P-256", parameters={"kid": SERVICE_CLIENT, "alg": "ES256", "use": "sig"})
    _service_client_key(cluster).touch(mode=0o600)
    _service_client_key(cluster).write_text(json.dumps(key.as_dict(private=True)))
    public = json.dumps({"keys": [key.as_dict(private=False)]})
    for node in cluster.places:
        if node.gateway:
            home = Home(node.home)
            keys = home.key_file.with_name(f"{SERVICE_CLIENT}.json")
            keys.write_text(public)
            with home.config_file.open("a", encoding="utf-8") as settings:
                settings.write(_gateway_settings(cluster, node, keys))


def _gateway_settings(cluster: Cluster, node: ClusterNode, keys: Path) -> str:
    lines = [
        "",
        "[gateway]",
        f'url = "http://{node.gateway}"',
        f'issuer = "http://{cluster.provider}"',
        f'client_id = "{PAGES_CLIENT}"',
        "names = true",
        "[gateway.offices]",
        *(f'{theirs} = "{ours}"' for theirs, ours in OFFICES.items()),
        "[gateway.roles]",
        *(f'{theirs} = "{ours}"' for theirs, ours in ROLES.items()),
        f"[gateway.programs.{SERVICE_CLIENT}]",
        f'keys = "{keys.relative_to(node.home)}"',
        'scopes = ["system/*.crus", "system/AuditEvent.c", "__declare-treatments"]',
    ]
    return "\n".join(lines) + "\n"


def start_gateways(cluster: Cluster) -> list[subprocess.Popen[bytes]]:
    """Start those of the provider, the EHR and the gateways that are not running."""
    started = []
    for name, command in _gateway_commands(cluster).items():
        with _log_file(cluster, name).open("ab") as output:
            started.append(start_with_pid_file(_pid_file(cluster, name), command, output, cluster.folder))
    return [process for process in started if process]


def await_hospital_systems(cluster: Cluster) -> None:
    """Wait until the provider and the EHR answer. A node that does not find one would try again only some time later.

    Raises:
        ClusterError: it has ended, or does not answer in time.
    """
    if cluster.provider:
        _await_answers(cluster, {"provider": f"http://{cluster.provider}/jwks"})
    if cluster.ehr:
        _await_answers(cluster, {"ehr": f"{cluster.ehr_url}/metadata"})


def await_gateways(cluster: Cluster) -> None:
    """Wait until every gateway can reach its node.

    Raises:
        ClusterError: one has ended, or cannot do so in time.
    """
    _await_answers(cluster, {node.name: f"http://{node.gateway}/readyz" for node in cluster.places if node.gateway})


def _await_answers(cluster: Cluster, addresses: dict[str, str]) -> None:
    deadline = time.monotonic() + _GATEWAY_START_S
    for name, address in addresses.items():
        while not _answers(address):
            if pid_holding_lock(_pid_file(cluster, name)) is None or time.monotonic() > deadline:
                lines = _log_file(cluster, name).read_text(errors="replace").strip().splitlines()
                raise ClusterError(f"the gateway of {name} does not start: {lines[-1] if lines else 'no output'}")
            time.sleep(_POLL_S)


def _gateway_commands(cluster: Cluster) -> dict[str, list[str]]:
    """Return the command that starts each process; none if the network has no gateways."""
    python = [sys.executable, "-P", "-m"]
    found = {}
    if cluster.provider:
        found["provider"] = [*python, "testnet.openid_provider", cluster.provider.rpartition(":")[2]]
    if cluster.ehr:
        found["ehr"] = [*python, "testnet.pilot.ehr", cluster.ehr.rpartition(":")[2], str(cluster.folder / "ehr.db")]
    for node in cluster.places:
        if node.gateway:
            socket = node.home / "run" / "gateway.sock"
            data = _gateways_folder(cluster) / node.name
            options = ["--socket", str(socket), "--data", str(data), "--listen", node.gateway]
            found[node.name] = [*python, "cli.main", "gateway", *options]
    return found


def stop_gateways(cluster: Cluster) -> None:
    """Stop the provider, the EHR and all gateways."""
    for name in _gateway_commands(cluster):
        stop_by_pid_file(_pid_file(cluster, name))


def stop_gateway(cluster: Cluster, node: ClusterNode) -> None:
    """Stop a hospital's gateway, if it has one."""
    if node.gateway:
        stop_by_pid_file(_pid_file(cluster, node.name))


def gateway_urls_and_tokens(cluster: Cluster, node: ClusterNode) -> dict[str, Any]:
    """Return the URLs of a hospital's FHIR server and staff pages, and tokens for a physician and a service client.

    None while no token is available.
    """
    if not node.gateway:
        return {}
    fhir = f"http://{node.gateway}/fhir"
    programs = f"http://{node.gateway}/services/fhir"
    described: dict[str, Any] = {"fhir": fhir, "token": None, "programs_fhir": programs, "program_token": None}
    described["staff_pages"] = f"http://{node.gateway}/"
    with suppress(OSError, ValueError, KeyError):
        query = urlencode({"user": _PHYSICIAN, "aud": fhir})
        described["token"] = _ask(f"http://{cluster.provider}/any-token?{query}")["access_token"]
        described["program_token"] = _service_client_token(cluster, f"http://{node.gateway}/services/token")
    return described


def physician_token(cluster: Cluster, node: ClusterNode, physician_index: int) -> str:
    """Log one of many physicians in at a hospital, and return the access token."""
    claims = {"sub": f"physician-{physician_index}", "fhirUser": f"Practitioner/p{physician_index}"}
    query = urlencode({"user": _PHYSICIAN, "aud": f"http://{node.gateway}/fhir", **claims})
    return str(_ask(f"http://{cluster.provider}/any-token?{query}")["access_token"])


def gateway_pid(cluster: Cluster, node: ClusterNode) -> int:
    """Return the process of a hospital's gateway.

    Raises:
        ClusterError: it does not run.
    """
    pid = pid_holding_lock(_pid_file(cluster, node.name))
    if pid is None:
        raise ClusterError(f"the gateway of {node.name} is not running")
    return pid


def _service_client_token(cluster: Cluster, token_url: str) -> Any:
    """Get a token for a service client with SMART Backend Services."""
    now_s = int(time.time())
    claims = {"iss": SERVICE_CLIENT, "sub": SERVICE_CLIENT, "aud": token_url, "iat": now_s, "exp": now_s + _ASSERTION_S}
    key = ECKey.import_key(json.loads(_service_client_key(cluster).read_text()))
    assertion = jwt.encode({"alg": "ES256", "kid": SERVICE_CLIENT}, claims | {"jti": token_hex(16)}, key)
    form = {"grant_type": "client_credentials", "client_assertion_type": _JWT_BEARER, "client_assertion": assertion}
    scope = "system/*.crs system/*.u system/AuditEvent.c __declare-treatments"
    return _ask(token_url, urlencode(form | {"scope": scope}).encode())["access_token"]


def _ask(url: str, form: bytes | None = None) -> Any:
    # All servers of this network are on loopback, so ignore the proxy settings in the environment.
    with build_opener(ProxyHandler({})).open(url, form, timeout=_ASK_S) as response:
        return json.load(response)


def _answers(url: str) -> bool:
    try:
        _ask(url)
    except OSError, ValueError:
        return False
    return True


def _gateways_folder(cluster: Cluster) -> Path:
    return cluster.folder / "gateways"


def _service_client_key(cluster: Cluster) -> Path:
    return _gateways_folder(cluster) / f"{SERVICE_CLIENT}.jwk"


def _pid_file(cluster: Cluster, name: str) -> Path:
    return _gateways_folder(cluster) / f"{name}.pid"


def _log_file(cluster: Cluster, name: str) -> Path:
    return _gateways_folder(cluster) / f"{name}.log"


# --- Ports ------------------------------------------------------------------------------------------------------------


_BASE_PORT = 27100
HOST = "127.0.0.1"


def choose_ports(count: int, base_port: int | None) -> list[int]:
    """Return ports from ``base_port`` on, or the first free range if it is None.

    Raises:
        CareTraceError: a requested port is in use.
    """
    if base_port is not None:
        taken = [port for port in range(base_port, base_port + count) if not is_port_free(port)]
        if taken:
            raise _ports_taken_error(taken)
        return list(range(base_port, base_port + count))
    starts = range(_BASE_PORT, 32000, count)
    for turn in range(len(starts)):
        # Start at different ports, because two commands at the same time would find the same ones free.
        start = starts[(os.getpid() + turn) % len(starts)]
        ports = list(range(start, start + count))
        if all(map(is_port_free, ports)):
            return ports
    raise CareTraceError("port.taken", f"there are no {count} free ports in a row from {_BASE_PORT} on")


def _ports_taken_error(taken: list[int]) -> CareTraceError:
    hint = "choose another --base-port"
    if listeners := find_listeners(taken):
        named = ", ".join(f"{name} (pid {pid})" for pid, name in listeners.items())
        hint += f", or end what listens on the network's ports: {named}. Nodes run on if their folder is deleted"
    return CareTraceError("port.taken", f"port {taken[0]} of {HOST} is in use", field="--base-port", hint=hint)


def is_port_free(port: int) -> bool:
    """Return whether nobody uses this port now."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
    return True
