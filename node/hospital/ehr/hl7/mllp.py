"""Receives HL7 v2 messages over MLLP, and sends their acknowledgements.

MLLP has no authentication or encryption, and an admission lets clinicians read. So only the listed senders may connect.
"""

import ipaddress
import math
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from typing import NamedTuple

import trio

START = b"\x0b"
END = b"\x1c\r"
MESSAGE_BYTES_MAX = 16 << 20
HEAD_BYTES = 64 << 10
CONNECTIONS_MAX = 16
MESSAGE_S = 60.0
"""How long the rest of a message may take. Between two messages, a sender may be silent for any time."""


class DisconnectError(Exception):
    """The connection must end: its sender has violated MLLP or a limit, or its message cannot be kept."""


class MllpFrame(NamedTuple):
    """A message. If it is too large, ``content`` is only its beginning, and ``fault`` says so."""

    content: bytes
    fault: str = ""


class MllpListener:
    """Accepts MLLP connections from one hospital's HL7 senders."""

    def __init__(
        self,
        senders: Sequence[str],
        handle_message: Callable[[bytes, str], Awaitable[bytes]],
        report: Callable[[str, str], Awaitable[None]],
    ) -> None:
        """``senders`` are addresses or networks; without any, only this machine may send.

        ``handle_message`` returns the acknowledgement of a frame, or nothing. ``report`` gets a sender and why it was
        disconnected.
        """
        self._senders = [ipaddress.ip_network(each, strict=False) for each in senders or ("127.0.0.0/8", "::1")]
        self._handle_message = handle_message
        self._report = report
        self._connections = 0

    async def run(self, listener: socket.socket, sustain: Callable[..., Awaitable[None]]) -> None:
        """Accept connections until cancelled. ``sustain`` starts that again after an internal error."""
        with listener:
            await sustain(self._accept, listener)

    async def _accept(self, listener: socket.socket) -> None:
        await trio.serve_listeners(self._serve, [trio.SocketListener(trio.socket.from_stdlib_socket(listener.dup()))])

    async def _serve(self, stream: trio.SocketStream) -> None:
        with suppress(OSError, trio.BrokenResourceError):
            sender = stream.socket.getpeername()[0]
            try:
                await self._converse(stream, sender)
            except DisconnectError as error:
                await self._report(sender, str(error))

    async def _converse(self, stream: trio.SocketStream, sender: str) -> None:
        if not any(ipaddress.ip_address(sender.partition("%")[0]) in each for each in self._senders):
            raise DisconnectError("the sender is not in source.mllp_senders")
        if self._connections == CONNECTIONS_MAX:
            raise DisconnectError(f"{CONNECTIONS_MAX} connections are open already")
        # Otherwise the connections of a sender that was switched off would stay open for good.
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        self._connections += 1
        try:
            async with aclosing(read_mllp_frames(stream)) as messages:
                async for message in messages:
                    if answer := await self._handle_message(*message):
                        await stream.send_all(START + answer + END)
        finally:
            self._connections -= 1


async def read_mllp_frames(stream: trio.abc.ReceiveStream) -> AsyncGenerator[MllpFrame, None]:
    """Yield the messages of a connection until it ends.

    Raises:
        DisconnectError: says what is wrong.
    """
    waiting = bytearray()
    searched = 0
    deadline = 0.0
    fault = ""
    too_large = f"the message has more than {MESSAGE_BYTES_MAX} bytes; send it without its attachments"
    while True:
        if not searched:
            waiting = waiting.lstrip(b"\r\n\0 ")
            deadline = trio.current_time() + MESSAGE_S
        if waiting and not waiting.startswith(START):
            raise DisconnectError("a message does not begin with the byte 0x0b of MLLP; TLS is not supported here")
        if (end := waiting.find(END[:1], searched)) >= 0:
            yield MllpFrame(bytes(waiting[1:end]), too_large if end - 1 > MESSAGE_BYTES_MAX else fault)
            waiting = waiting[end + 1 :]
            searched = 0
            fault = ""
            continue
        if fault or len(waiting) - 1 > MESSAGE_BYTES_MAX:
            # Read on to its end: a sender that gets no ACK repeats the message, and sends no other.
            del waiting[HEAD_BYTES:]
            fault = too_large
        searched = len(waiting)
        piece = b""
        with trio.move_on_at(deadline if waiting else math.inf):
            piece = bytes(await stream.receive_some())
        if not piece and waiting:
            raise DisconnectError(fault or "a message is incomplete: its MLLP end byte did not arrive")
        if not piece:
            return
        waiting += piece
