"""A line with a delay and a rate, for nodes in this process. Real processes have ``caretrace testnet slow``."""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

import trio

from node.settings.config import parse_multiaddr

_PACKET_BYTES = 1460
_PIECE_BYTES = 64 * 1024
_PIECE_S = 0.02
_ENDS = (trio.BrokenResourceError, trio.ClosedResourceError)


@dataclass
class Line:
    """One direction of a line. All connections over it share its rate. Both values may change at any time."""

    delay_s: float = 0.0
    bits_per_s: float = math.inf
    carried_bytes: int = 0
    _turn: trio.Lock = field(default_factory=trio.Lock)

    async def carry(self, source: trio.abc.ReceiveStream, sink: trio.abc.SendStream) -> None:
        """Copy bytes until the source ends, and then close the sink."""
        sent, arriving = trio.open_memory_channel[tuple[float, bytes]](math.inf)

        async def deliver() -> None:
            with suppress(*_ENDS), arriving:
                async for due_s, piece in arriving:
                    await trio.sleep_until(due_s)
                    await sink.send_all(piece)
            await sink.aclose()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(deliver)
            with suppress(*_ENDS), sent:
                while piece := await source.receive_some(self._piece_bytes()):
                    async with self._turn:
                        await trio.sleep(8 * len(piece) / self.bits_per_s)
                    self.carried_bytes += len(piece)
                    sent.send_nowait((trio.current_time() + self.delay_s, bytes(piece)))

    def _piece_bytes(self) -> int:
        return int(max(_PACKET_BYTES, min(_PIECE_BYTES, self.bits_per_s / 8 * _PIECE_S)))


async def join(near: trio.abc.Stream, far: trio.abc.Stream, out: Line, back: Line) -> None:
    """Carry bytes from ``near`` to ``far`` over ``out``, and the other way over ``back``, until they end."""
    async with near, far, trio.open_nursery() as nursery:
        nursery.start_soon(out.carry, near, far)
        nursery.start_soon(back.carry, far, near)


@asynccontextmanager
async def delay_line(address: str, out: Line, back: Line) -> AsyncIterator[str]:
    """Give the multiaddr of a port on loopback whose connections reach ``address`` over these lines."""

    async def connect(near: trio.SocketStream) -> None:
        with suppress(OSError):  # Nobody listens there, so the caller's connection is closed.
            await join(near, await trio.open_tcp_stream(*parse_multiaddr(address)), out, back)

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, connect, 0, host="127.0.0.1"))
        yield f"/ip4/127.0.0.1/tcp/{listener.socket.getsockname()[1]}"
        nursery.cancel_scope.cancel()
