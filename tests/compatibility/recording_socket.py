"""A Unix socket before that of a node: it passes every request on, and keeps what was asked and answered."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPException, HTTPResponse, IncompleteRead
from io import BytesIO
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingMixIn, UnixStreamServer

NAME = "recorded.sock"


@dataclass(frozen=True)
class Exchange:
    """One request and its answer, as far as it came."""

    method: str
    target: str
    sent: bytes
    status: int
    content_type: str
    answered: bytes


class RecordingSocket(ThreadingMixIn, UnixStreamServer):
    """Listens beside a node's socket."""

    def __init__(self, run_folder: Path, exchanges: list[Exchange]) -> None:
        self.node = run_folder / "node.sock"
        self.exchanges = exchanges
        super().__init__(str(run_folder / NAME), Relayed)


class Relayed(BaseRequestHandler):
    """One connection; clients of ours send one request on each."""

    server: RecordingSocket
    request: socket.socket

    def handle(self) -> None:
        with socket.socket(socket.AF_UNIX) as node:
            try:
                node.connect(str(self.server.node))
            except OSError:
                # No node runs: whoever asks sees that the connection ends.
                return
            asked = bytearray()
            sending = threading.Thread(target=pass_on, args=(self.request, node, asked))
            sending.start()
            answered = bytearray()
            pass_on(node, self.request, answered)
            sending.join()
        self.server.exchanges += exchange(bytes(asked), bytes(answered))


def pass_on(source: socket.socket, target: socket.socket, kept: bytearray) -> None:
    """Pass bytes on until either side ends."""
    try:
        while piece := source.recv(1 << 16):
            kept += piece
            target.sendall(piece)
    except OSError:
        # The client has what it wanted, or the node was stopped.
        pass
    for end, how in ((target, socket.SHUT_WR), (source, socket.SHUT_RD)):
        try:
            end.shutdown(how)
        except OSError:
            continue


def exchange(asked: bytes, answered: bytes) -> Iterator[Exchange]:
    """Yield the exchange, if there was an answer."""
    head, _, sent = asked.partition(b"\r\n\r\n")
    method, target, _ = head.partition(b"\r\n")[0].decode("latin-1").split(" ")
    response = HTTPResponse(Sent(answered), method=method)  # type: ignore[arg-type]
    try:
        response.begin()
        body = response.read()
    except IncompleteRead as error:
        if not response.getheader("Content-Type", "").startswith("text/event-stream"):
            # The node was stopped, or the client did not wait.
            return
        # A stream of events ends when its reader has enough.
        body = error.partial
    except HTTPException:
        return
    content_type = response.getheader("Content-Type", "").partition(";")[0]
    yield Exchange(method, target, sent, response.status, content_type, body)


class Sent(BytesIO):
    """Bytes that were received, in the form in which ``HTTPResponse`` takes a socket."""

    def makefile(self, _mode: str) -> Sent:
        return self


@contextmanager
def recording(run_folder: Path, exchanges: list[Exchange]) -> Iterator[None]:
    """Listen in a node's ``run`` folder; what passes is added to ``exchanges``."""
    with RecordingSocket(run_folder, exchanges) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()
            (run_folder / NAME).unlink(missing_ok=True)
