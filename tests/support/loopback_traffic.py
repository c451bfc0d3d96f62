"""What goes over this machine's loopback, as anyone on the cable between two hospitals would see it."""

import select
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

_ALL_PROTOCOLS = 3  # ETH_P_ALL, linux/if_ether.h
_BUFFER_BYTES = 32 << 20
_PACKET_BYTES_MAX = 1 << 17


class Traffic:
    """Packets as they came, one after the other."""

    def __init__(self) -> None:
        self.seen = bytearray()


@contextmanager
def listening() -> Iterator[Traffic | None]:
    """Take down what is sent on loopback meanwhile; None where only root may, and this is not root."""
    try:
        cable = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ALL_PROTOCOLS))
    except PermissionError:
        yield None
        return
    traffic = Traffic()
    over = threading.Event()
    with cable:
        cable.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
        cable.bind(("lo", 0))
        thread = threading.Thread(target=_take_down, args=(cable, traffic, over))
        thread.start()
        try:
            yield traffic
        finally:
            over.set()
            thread.join()


def _take_down(cable: socket.socket, traffic: Traffic, over: threading.Event) -> None:
    while not over.is_set():
        readable, _, _ = select.select([cable], [], [], 0.2)
        if readable:
            traffic.seen += cable.recv(_PACKET_BYTES_MAX)
