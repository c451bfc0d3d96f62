"""Cuts a stream into messages.

On a stream, each message is preceded by its length as four bytes, big-endian.
"""

import struct

from node.ledger.network.peers import (
    PeerFaultError,
)

_LENGTH = struct.Struct(">I")
LENGTH_BYTES = _LENGTH.size


def encode_frame(message: bytes) -> bytes:
    """Put the length before a message."""
    return _LENGTH.pack(len(message)) + message


class FrameDecoder:
    """Cuts a stream of bytes back into messages, wherever the network split it.

    The length is checked against the limit before anything is kept, so memory is bounded by the limit and one read.
    """

    def __init__(self, size_bytes_max: int) -> None:
        """Take messages of at most ``size_bytes_max``."""
        self._size_bytes_max = size_bytes_max
        self._rest = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """Return the messages that these bytes complete, in order.

        Raises:
            PeerFaultError: the announced length is above the limit.
        """
        if not self._rest:
            messages, taken = self._cut(data)
            self._rest += memoryview(data)[taken:]
            return messages

        self._rest += data
        messages, taken = self._cut(self._rest)
        del self._rest[:taken]
        return messages

    def _cut(self, source: bytes | bytearray) -> tuple[list[bytes], int]:
        messages: list[bytes] = []
        start = 0
        end = len(source)
        with memoryview(source) as view:
            while end - start >= LENGTH_BYTES:
                (length,) = _LENGTH.unpack_from(view, start)
                if length > self._size_bytes_max:
                    raise PeerFaultError(f"announced a message of {length} bytes; {self._size_bytes_max} are allowed")
                if end - start - LENGTH_BYTES < length:
                    break
                start += LENGTH_BYTES
                messages.append(bytes(view[start : start + length]))
                start += length
        return messages, start

    @property
    def pending_bytes(self) -> int:
        """The number of bytes kept of an unfinished message."""
        return len(self._rest)
