"""The relay of a test network: a process between the nodes, which cuts and slows their connections on command.

Each node reaches each other node through a port of the relay (``ClusterNode.reach``), so the port tells who calls whom.
The *weather* is the faults in force. A *cable* is one connection, and a *flow* is one of its two directions.

A cut closes nothing. The relay only stops reading and writing that flow, so the nodes see silence, as with a broken
link. If they have not given up when the cut ends, the data that was held arrives.
"""

import math
import os
import secrets
import selectors
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import msgspec

from caretrace.client.errors import CareTraceError
from caretrace.unix_sockets import socket_address
from node.settings.config import parse_multiaddr
from testnet.cluster import Cluster, ClusterError, load_cluster

# --- Settings ---------------------------------------------------------------------------------------------------------


ROUND_TRIP_MS = 80
_SOCKET_NAME = "relay.sock"
_LOG_NAME = "relay.log"
_MESSAGE_BYTES_MAX = 1 << 20
_ASK_S = 30.0
_START_S = 60.0
_POLL_S = 0.05


class LinkImpairment(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The delay of a node's traffic in both directions.

    Each chunk waits ``delay_ms``, plus or minus ``jitter_ms``, without overtaking another. TCP resends lost packets, so
    ``loss_percent`` of the chunks, and all behind them, wait for that long. All connections of the node share a link
    of ``kbit_per_s`` in each direction; 0 means no limit.
    """

    delay_ms: int
    jitter_ms: int
    loss_percent: int
    kbit_per_s: int = 0


class NetworkFaults(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The cut connections, as pairs (sender, receiver), and the slow nodes."""

    cuts: frozenset[tuple[str, str]] = frozenset()
    slow: dict[str, LinkImpairment] = {}


class RelayCommand(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A command to the relay: new settings, None to ask for the current ones, or stop."""

    weather: NetworkFaults | None = None
    stop: bool = False


class RelayReport(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The relay's response: its process, and the current settings."""

    pid: int
    weather: NetworkFaults


def relay_socket(folder: Path) -> Path:
    """Return the socket of a network's relay."""
    return folder / _SOCKET_NAME


def send_relay_command(folder: Path, command: RelayCommand) -> RelayReport | None:
    """Send a command to the relay, and return its response; None if it does not run.

    Raises:
        ClusterError: the response is invalid.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_ASK_S)
        try:
            with socket_address(relay_socket(folder)) as address:
                connection.connect(address)
            connection.sendall(msgspec.json.encode(command))
            connection.shutdown(socket.SHUT_WR)
            response = b""
            while piece := connection.recv(_MESSAGE_BYTES_MAX):
                response += piece
            return msgspec.json.decode(response, type=RelayReport)
        except FileNotFoundError, ConnectionRefusedError:
            return None
        except (OSError, msgspec.DecodeError) as error:
            raise ClusterError(f"the relay of {folder} does not answer: {error}") from None


def start_relay(cluster: Cluster) -> subprocess.Popen[bytes] | None:
    """Start the relay in the background, if the network has one and it does not run; no connection is cut at first.

    Raises:
        ClusterError: it does not start; with the last line of its output.
    """
    if not cluster.is_relayed or send_relay_command(cluster.folder, RelayCommand()) is not None:
        return None
    log_file = cluster.folder / _LOG_NAME
    with log_file.open("wb") as output:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "testnet.relay", str(cluster.folder)],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            cwd=cluster.folder,
        )
    deadline = time.monotonic() + _START_S
    while send_relay_command(cluster.folder, RelayCommand()) is None:
        if process.poll() is not None or time.monotonic() > deadline:
            process.kill()
            process.wait()
            words = log_file.read_text(errors="replace").strip().splitlines() or ["(it printed nothing)"]
            raise ClusterError(f"the relay does not start: {words[-1]}")
        time.sleep(_POLL_S)
    return process


def stop_relay(cluster: Cluster) -> None:
    """Stop the relay, if it runs, and wait until it has ended."""
    if cluster.is_relayed and send_relay_command(cluster.folder, RelayCommand(stop=True)) is not None:
        deadline = time.monotonic() + _START_S
        while relay_socket(cluster.folder).exists() and time.monotonic() < deadline:
            time.sleep(_POLL_S)


@contextmanager
def distant_hospitals(cluster: Cluster, round_trip_ms: int = ROUND_TRIP_MS) -> Iterator[None]:
    """Give all connections between the hospitals a longer round trip."""
    # The relay delays a packet at both of its ends.
    delays = {each.name: LinkImpairment(round_trip_ms // 4, 0, 0, 0) for each in cluster.places}
    set_network_faults(cluster, NetworkFaults(slow=delays))
    try:
        yield
    finally:
        set_network_faults(cluster, NetworkFaults())


def set_network_faults(cluster: Cluster, faults: NetworkFaults) -> RelayReport:
    """Apply new settings, and return those in force.

    Raises:
        ClusterError: the network has no relay, or it does not run.
    """
    report = fetch_network_faults(cluster)
    return _running(send_relay_command(cluster.folder, RelayCommand(faults))) if report.weather != faults else report


def fetch_network_faults(cluster: Cluster) -> RelayReport:
    """Return the current settings.

    Raises:
        ClusterError: the network has no relay, or it does not run.
    """
    if not cluster.is_relayed:
        raise ClusterError("this network has no relay between its nodes; create one with: caretrace testnet up --relay")
    return _running(send_relay_command(cluster.folder, RelayCommand()))


def _running(report: RelayReport | None) -> RelayReport:
    if report is None:
        raise ClusterError("the relay is not running, so no node reaches another; start it with: caretrace testnet up")
    return report


# --- The process ------------------------------------------------------------------------------------------------------
# The relay has no keys, because all traffic is encrypted from node to node. It is not part of a node, and runs without
# trio like the whole command line.


_PIECE_BYTES = 16 * 1024
# Most bytes in transit in one direction of a connection; then the sender has to wait, as with TCP.
_HELD_BYTES_MAX = 1 << 20
# Time after which TCP sends a lost packet again.
_RESEND_S = 0.2
# On a rate-limited link, a chunk is one packet or takes this long. A connection queues at most ``_QUEUE_S`` of data.
_PIECE_S = 0.02
_PACKET_BYTES = 1460
_QUEUE_S = 0.1
_BACKLOG = 64

Uniform = Callable[[float, float], float]


class DelayedStream:
    """One direction of a connection: chunks of data in order, each with the time of its arrival."""

    def __init__(self, sender: str, receiver: str, source: socket.socket, sink: socket.socket) -> None:
        """Carry data from ``source`` to ``sink``."""
        self.sender = sender
        self.receiver = receiver
        self.source = source
        self.sink = sink
        # The sender has closed its end.
        self.is_ended = False
        # The receiver is gone, so further data is dropped.
        self.is_deaf = False
        # The receiver's socket is full, so the flow waits for it and not for the clock.
        self.is_blocked = False
        self.held_bytes_max = _HELD_BYTES_MAX
        self._held: deque[tuple[float, bytes]] = deque()
        self._held_bytes = 0

    @property
    def wants_more(self) -> bool:
        """Whether the sender may send."""
        return not self.is_ended and self._held_bytes < self.held_bytes_max

    @property
    def is_over(self) -> bool:
        """Whether the sender has ended, and all its data has arrived."""
        return self.is_ended and not self._held

    @property
    def due_s(self) -> float | None:
        """The time at which the next chunk arrives."""
        return self._held[0][0] if self._held and not self.is_blocked else None

    def read(self, size_bytes_max: int, arrival_s: Callable[[int], float]) -> None:
        """Read data from the sender. It arrives at ``arrival_s`` of its size, and after all earlier data."""
        try:
            piece = self.source.recv(size_bytes_max)
        except BlockingIOError:
            return
        except OSError:
            piece = b""
        if not piece:
            self.is_ended = True
        elif not self.is_deaf:
            last_s = self._held[-1][0] if self._held else 0.0
            self._held.append((max(last_s, arrival_s(len(piece))), piece))
            self._held_bytes += len(piece)

    def write(self, now_s: float) -> None:
        """Deliver the data that is due, as far as the receiver accepts it."""
        self.is_blocked = False
        while self._held and self._held[0][0] <= now_s:
            due_s, piece = self._held.popleft()
            try:
                taken = self.sink.send(piece)
            except BlockingIOError:
                taken = 0
            except OSError:
                # The receiver is gone. The sender learns this when the end of the other direction arrives.
                self.is_deaf = True
                self._held.clear()
                self._held_bytes = 0
                return
            self._held_bytes -= taken
            if taken < len(piece):
                self._held.appendleft((due_s, piece[taken:]))
                self.is_blocked = True
                return


class RelayedConnection:
    """A connection between two nodes; it is opened to the second node once neither direction is cut."""

    def __init__(self, caller: str, called: str, arrived: socket.socket) -> None:
        """Take the connection that ``caller`` has opened."""
        self.caller = caller
        self.called = called
        self.sockets = (arrived, socket.socket())
        for each in self.sockets:
            each.setblocking(False)
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        near, far = self.sockets
        self.flows = (DelayedStream(caller, called, near, far), DelayedStream(called, caller, far, near))
        # Whether the relay has begun to connect to the called node.
        self.is_through = False

    def reach(self, address: tuple[str, int]) -> None:
        """Connect to the called node; if that fails, the first read reports it."""
        self.is_through = True
        self.sockets[1].connect_ex(address)

    def close(self) -> None:
        """End both connections."""
        for each in self.sockets:
            each.close()


class FaultInjectingRelay:
    """All connections of a network, with their cuts and delays."""

    def __init__(self, cluster: Cluster, uniform: Uniform) -> None:
        """Listen at each address that a node uses for another node.

        Raises:
            OSError: another process listens there.
        """
        self._folder = cluster.folder
        self._uniform = uniform
        self._weather = NetworkFaults()
        self._cables: list[RelayedConnection] = []
        # Until when a node's link is in use, by its name and by whether that is the sending direction.
        self._busy_until_s: dict[tuple[str, bool], float] = {}
        self._listeners: list[socket.socket] = []
        self._selector = selectors.DefaultSelector()
        self._stopped = False
        self._addresses = {place.name: parse_multiaddr(place.p2p) for place in cluster.places}
        for place in cluster.places:
            for called, address in place.reach:
                listener = socket.create_server(parse_multiaddr(address), backlog=_BACKLOG)
                self._listen(listener, partial(self._take, place.name, called))
        path = relay_socket(self._folder)
        path.unlink(missing_ok=True)
        control = socket.socket(socket.AF_UNIX)
        with socket_address(path) as control_address:
            control.bind(control_address)
        control.listen(_BACKLOG)
        self._listen(control, self._hear)

    def _listen(self, listener: socket.socket, take: Callable[[socket.socket], None]) -> None:
        def accept(_mask: int) -> None:
            # The caller may already have given up.
            with suppress(BlockingIOError, ConnectionAbortedError):
                take(listener.accept()[0])

        listener.setblocking(False)
        self._listeners.append(listener)
        self._selector.register(listener, selectors.EVENT_READ, accept)

    def run(self) -> None:
        """Carry data until a command stops the relay."""
        try:
            while not self._stopped:
                for key, mask in self._selector.select(self._pause_s()):
                    key.data(mask)
                now_s = time.monotonic()
                for cable in list(self._cables):
                    self._carry(cable, now_s)
        finally:
            for cable in list(self._cables):
                self._drop(cable)
            for listener in self._listeners:
                listener.close()
            self._selector.close()
            # Last, because the command that stops the relay waits for this.
            relay_socket(self._folder).unlink()

    def _take(self, caller: str, called: str, arrived: socket.socket) -> None:
        # A node opens one connection to another at a time, so it has given up earlier ones that did not get through.
        for cable in [c for c in self._cables if (c.caller, c.called) == (caller, called) and not c.is_through]:
            self._drop(cable)
        self._cables.append(RelayedConnection(caller, called, arrived))

    def _carry(self, cable: RelayedConnection, now_s: float) -> None:
        """Do what a connection allows now, and wait for the rest."""
        opened = [flow for flow in cable.flows if (flow.sender, flow.receiver) not in self._weather.cuts]
        if not cable.is_through:
            if len(opened) < len(cable.flows):
                return
            cable.reach(self._addresses[cable.called])
        for flow in opened:
            flow.write(now_s)
        if any(flow.is_over for flow in opened):
            self._drop(cable)
            return
        for index, each in enumerate(cable.sockets):
            outgoing = cable.flows[index]
            incoming = cable.flows[1 - index]
            wanted = selectors.EVENT_READ if outgoing in opened and outgoing.wants_more else 0
            if incoming in opened and incoming.is_blocked:
                wanted |= selectors.EVENT_WRITE
            self._watch(each, wanted, outgoing)

    def _watch(self, each: socket.socket, wanted: int, outgoing: DelayedStream) -> None:
        key = self._selector.get_map().get(each.fileno())
        if not wanted:
            if key is not None:
                self._selector.unregister(each)
            return
        if key is None:
            self._selector.register(each, wanted, lambda mask: self._read(outgoing, mask))
        elif key.events != wanted:
            self._selector.modify(each, wanted, key.data)

    def _read(self, flow: DelayedStream, mask: int) -> None:
        if not mask & selectors.EVENT_READ:
            return
        slow = {name: self._weather.slow[name] for name in (flow.sender, flow.receiver) if name in self._weather.slow}
        delay_s = sum(map(self._hold_up_s, slow.values()))
        # A kilobit has 125 bytes.
        bytes_per_s = {name: 125 * each.kbit_per_s for name, each in slow.items() if each.kbit_per_s}

        def arrival_s(size_bytes: int) -> float:
            sent_s = time.monotonic()
            for name, rate in bytes_per_s.items():
                line = name, name == flow.sender
                sent_s = self._busy_until_s[line] = max(sent_s, self._busy_until_s.get(line, 0.0)) + size_bytes / rate
            return sent_s + delay_s

        slowest = min(bytes_per_s.values(), default=math.inf)
        flow.held_bytes_max = int(min(_HELD_BYTES_MAX, slowest * (delay_s + _QUEUE_S)))
        flow.read(int(min(_PIECE_BYTES, max(_PACKET_BYTES, slowest * _PIECE_S))), arrival_s)

    def _hold_up_s(self, slow: LinkImpairment) -> float:
        delay_s = max(0.0, slow.delay_ms + self._uniform(-slow.jitter_ms, slow.jitter_ms)) / 1000
        return delay_s + (_RESEND_S if self._uniform(0, 100) < slow.loss_percent else 0.0)

    def _pause_s(self) -> float | None:
        """Return the time until the next chunk is due; None if there is none."""
        due = [
            flow.due_s
            for cable in self._cables
            for flow in cable.flows
            if flow.due_s is not None and (flow.sender, flow.receiver) not in self._weather.cuts
        ]
        return max(0.0, min(due) - time.monotonic()) if due else None

    def _drop(self, cable: RelayedConnection) -> None:
        for flow in cable.flows:
            self._watch(flow.source, 0, flow)
        cable.close()
        self._cables.remove(cable)

    def _hear(self, asker: socket.socket) -> None:
        """Answer a command; an invalid or slow one gets no answer."""
        with asker:
            asker.settimeout(_ASK_S)
            said = b""
            try:
                while (piece := asker.recv(_MESSAGE_BYTES_MAX)) and len(said) <= _MESSAGE_BYTES_MAX:
                    said += piece
                command = msgspec.json.decode(said, type=RelayCommand)
                self._weather = self._weather if command.weather is None else command.weather
                self._stopped = command.stop
                asker.sendall(msgspec.json.encode(RelayReport(os.getpid(), self._weather)))
            except (OSError, msgspec.DecodeError) as error:
                print(f"invalid command: {error}", file=sys.stderr, flush=True)


def main(folder: Path) -> int:
    """Run the relay of a network until a command stops it."""
    try:
        FaultInjectingRelay(load_cluster(folder), secrets.SystemRandom().uniform).run()
    except (CareTraceError, OSError) as error:
        print(f"the relay ends: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
