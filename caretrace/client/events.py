"""Follows the blocks that a node commits (``GET /v1/events``)."""

import time
from collections.abc import Callable, Iterator
from typing import Protocol

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.fetching import TRANSIENT_ERRORS
from caretrace.client.http import NodeClient, decode_response, split_stream_lines
from caretrace.operations.ledger import EVENT_STREAM

_PAUSE_S = 0.5


class _Block(Protocol):
    @property
    def height(self) -> int: ...


def stream_blocks_until_node_stops[B: _Block](
    node: NodeClient, after: int | None, block_type: type[B], on_open: Callable[[], None]
) -> Iterator[B]:
    """Yield the blocks above a height, or else the new ones, until the node stops.

    ``on_open`` is called at the node's first message, which does not wait for a block.

    Raises:
        CareTraceError: the node is not reachable, or does not have these blocks.
    """
    for number, block in enumerate(_messages(node, after, block_type)):
        if number == 0:
            on_open()
        if block is not None:
            yield block


def follow_blocks[B: _Block](node: NodeClient, after: int, block_type: type[B], retry_for_s: float) -> Iterator[B]:
    """Yield each block above a height once, in order. If the connection ends, connect again and continue.

    Raises:
        CareTraceError: the node was away for ``retry_for_s``, does not have these blocks, or has skipped one.
    """
    away_since: float | None = None
    while True:
        try:
            for block in _messages(node, after, block_type):
                if block is not None:
                    if block.height != after + 1:
                        detail = f"{node.name} sent block {block.height} after block {after}"
                        raise CareTraceError("node.bad_answer", detail, exit_code=Exit.UNVERIFIED)
                    after = block.height
                    yield block
                away_since = None
            raise CareTraceError("node.not_reachable", "the node is stopping", exit_code=Exit.UNREACHABLE)
        except CareTraceError as error:
            away_since = time.monotonic() if away_since is None else away_since
            if error.code not in TRANSIENT_ERRORS or time.monotonic() - away_since >= retry_for_s:
                raise
        time.sleep(_PAUSE_S)


def _messages[B: _Block](node: NodeClient, after: int | None, block_type: type[B]) -> Iterator[B | None]:
    """Yield the block of each server-sent event that has one, and None for other events, such as keep-alives."""
    headers = {} if after is None else {"Last-Event-ID": str(after)}
    fields: dict[bytes, bytes] = {}
    for line in split_stream_lines(node.stream("GET", EVENT_STREAM.path(), headers)):
        name, _, value = line.partition(b": ")
        if name in (b"event", b"data"):
            fields[name] = value
        elif not line:  # Only an empty line shows that a message is whole.
            yield decode_response(fields.get(b"data", b""), block_type) if fields.get(b"event") == b"block" else None
            fields = {}
