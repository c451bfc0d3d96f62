"""The socket options that keep TCP connections working across firewalls and VPNs."""

import socket
import sys
from typing import Protocol

KEEPALIVE_IDLE_S = 30
"""Firewalls forget a silent connection without notice."""
KEEPALIVE_INTERVAL_S = 10
SEGMENT_BYTES_MAX = 1200
"""Some tunnels drop larger packets without an ICMP message. The limit of one side applies in both directions."""

TCP_OPTIONS: list[tuple[int, int, int]] = [
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
]
if sys.platform == "linux":
    TCP_OPTIONS += [
        (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_S),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_INTERVAL_S),
        (socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES_MAX),
    ]


class _Socket(Protocol):
    def setsockopt(self, level: int, option: int, value: int, /) -> None: ...


def set_tcp_options(unconnected: _Socket) -> None:
    """Prepare a socket that is about to connect, or a listener, whose connections inherit the options."""
    for option in TCP_OPTIONS:
        unconnected.setsockopt(*option)
