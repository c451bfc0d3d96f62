"""A cable between two nodes that changes a byte on the way when it is told to, as a broken switch would."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from node.settings.config import parse_multiaddr

_PIECE_BYTES = 64 * 1024
# Only among much data: ciphertext on its way, no vote.
_LARGE_BYTES = 8 * 1024


class ChangingCable:
    """Carries connections to one address, and changes one byte once ``change_next`` is set."""

    def __init__(self, to: str) -> None:
        self.change_next = threading.Event()
        self.changed = 0
        self._to = parse_multiaddr(to)
        self._listener = socket.create_server(("127.0.0.1", 0))

    @property
    def address(self) -> str:
        """Where the cable begins."""
        return f"/ip4/127.0.0.1/tcp/{self._listener.getsockname()[1]}"

    def carry(self) -> None:
        """Take connections until the cable is closed."""
        while True:
            try:
                near, _ = self._listener.accept()
            except OSError:
                return
            far = socket.socket()
            if far.connect_ex(self._to):
                near.close()
                continue
            for source, sink in ((near, far), (far, near)):
                threading.Thread(target=self._pump, args=(source, sink), daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _pump(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError), source, sink:
            while piece := source.recv(_PIECE_BYTES):
                if len(piece) > _LARGE_BYTES and self.change_next.is_set():
                    self.change_next.clear()
                    self.changed += 1
                    piece = piece[:-1] + bytes([piece[-1] ^ 1])
                sink.sendall(piece)
            sink.shutdown(socket.SHUT_RDWR)


@contextmanager
def changing_cable(to: str) -> Iterator[ChangingCable]:
    """Lay a cable to an address."""
    cable = ChangingCable(to)
    thread = threading.Thread(target=cable.carry)
    thread.start()
    try:
        yield cable
    finally:
        cable.close()
        thread.join()
