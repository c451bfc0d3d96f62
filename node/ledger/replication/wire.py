"""The messages by which nodes exchange transactions, blocks and states. All have fixed fields and limits.

The consensus engines, custody and other services define their own.
"""

from typing import Annotated

import msgspec

from caretrace.protocol.block import Certificate, Header
from caretrace.protocol.codec import UINT_MAX, Bytes32, Form, Uint, Value, encode
from caretrace.protocol.epochs import ReopenedLink
from caretrace.protocol.transaction import ENVELOPE_BYTES_MAX
from storage.snapshot import (
    PARTS_MAX,
    PAST_BLOCK_BYTES_MAX,
    SEEN_BYTES_MAX,
    VALUE_BYTES_MAX,
    SeenTransactionIds,
    SnapshotChunk,
)

BATCH_ENVELOPES_MAX = 500
BATCH_BYTES_MAX = 192 * 1024
BLOCKS_BYTES_MAX = 2 << 20
LEAVES_MAX = 2000
REOPENINGS_MAX = 16
# The size of one response. Only a single large entry, list or block may exceed it.
PARTS_BYTES_MAX = 1 << 20
HISTORY_BYTES_MAX = 512 * 1024

# Other releases use these names too, so they cannot change. ``transaction_relay`` handles transactions, ``driver``
# bodies, ``catch_up`` heads and blocks, ``snapshot`` snapshots and history, and ``retention`` the days of history.
TRANSACTIONS_TOPIC = "caretrace/transactions/1"
HEADS_TOPIC = "caretrace/heads/1"
BODIES_SERVICE = "bodies"
BLOCKS_SERVICE = "blocks"
NEXT_BLOCKS_SERVICE = "blocks.next"
NEXT_HEIGHT_SERVICE = "blocks.height"
SNAPSHOT_SERVICE = "snapshot"
PARTS_SERVICE = "snapshot.parts"
SEEN_SERVICE = "snapshot.seen"
HISTORY_SERVICE = "history"
RETENTION_SERVICE = "history.days"

_Body = Annotated[bytes, msgspec.Meta(max_length=ENVELOPE_BYTES_MAX)]
_Bodies = Annotated[tuple[_Body, ...], msgspec.Meta(max_length=LEAVES_MAX)]
_Batch = Annotated[tuple[_Body, ...], msgspec.Meta(max_length=BATCH_ENVELOPES_MAX)]
_Leaves = Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=LEAVES_MAX)]


class NewHead(Value, frozen=True):
    """A primary announces a committed block with its certificate, so that nodes notice that they are behind.

    ``leaves`` is part of the message's form, and always empty.
    """

    header: Header
    certificate: Certificate
    leaves: _Leaves = ()


# Two values of ``BlocksRequest.from_height`` that are higher than any chain, so that the response has only a height.
ASK_COMMITTED_HEIGHT = UINT_MAX
ASK_COMMIT_VOTE_HEIGHT = UINT_MAX - 1
"""The response also counts a block that the node has only voted to commit."""


class BlocksRequest(Value, frozen=True):
    """Asks for consecutive committed blocks from a height on, and for the reopenings before them.

    ``epoch`` is the one that decides this height, as far as the asking node knows.
    """

    from_height: Uint
    epoch: Uint


class BlocksResponse(Value, frozen=True):
    """Encoded committed blocks in order, as many as fit, and the height of the answering node.

    ``reopenings`` end the asking node's epoch, and perhaps later ones, below the requested height. The blocks end where
    another reopening starts.
    """

    head_height: Uint
    reopenings: Annotated[tuple[ReopenedLink, ...], msgspec.Meta(max_length=REOPENINGS_MAX)]
    blocks: tuple[bytes, ...]


class SnapshotPartsRequest(Value, frozen=True):
    """Asks for parts of the state at a height, in this order.

    Of the first part, only entries after the key hash ``behind`` are wanted: zeros, or the last entry received of a
    part that was too large for one response.
    """

    height: Uint
    behind: Bytes32
    parts: Annotated[tuple[Annotated[int, msgspec.Meta(ge=0, lt=PARTS_MAX)], ...], msgspec.Meta(max_length=PARTS_MAX)]


class SeenTransactionIdsRequest(Value, frozen=True):
    """Asks for the state's lists of known transaction ids at a height, after the list of this minute and block."""

    height: Uint
    minute: Uint
    block: Uint


class BackfillRequest(Value, frozen=True):
    """Asks for the block of a height, and for those below it, each with its outcomes."""

    height: Uint


_Entry = tuple[Bytes32, Annotated[bytes, msgspec.Meta(max_length=VALUE_BYTES_MAX)]]

BATCH: Form[tuple[bytes, ...]] = Form(_Batch, BATCH_BYTES_MAX)
BODIES: Form[tuple[bytes, ...]] = Form(_Bodies, BLOCKS_BYTES_MAX + 4096)
LEAVES: Form[tuple[bytes, ...]] = Form(_Leaves, 34 * LEAVES_MAX + 16)
NEW_HEAD: Form[NewHead] = Form(NewHead, 192 * 1024)
BLOCKS_REQUEST: Form[BlocksRequest] = Form(BlocksRequest, 32)
HEIGHT: Form[int] = Form(Uint, 9)
BLOCKS_RESPONSE: Form[BlocksResponse] = Form(BlocksResponse, 2 * BLOCKS_BYTES_MAX)
PARTS_REQUEST: Form[SnapshotPartsRequest] = Form(SnapshotPartsRequest, 3 * PARTS_MAX + 64)
PARTS: Form[tuple[SnapshotChunk, ...]] = Form(tuple[tuple[_Entry, ...], ...], 2 * PARTS_BYTES_MAX + VALUE_BYTES_MAX)
SEEN_REQUEST: Form[SeenTransactionIdsRequest] = Form(SeenTransactionIdsRequest, 32)
SEEN: Form[tuple[SeenTransactionIds, ...]] = Form(tuple[SeenTransactionIds, ...], PARTS_BYTES_MAX + SEEN_BYTES_MAX)
HISTORY_REQUEST: Form[BackfillRequest] = Form(BackfillRequest, 16)
HISTORY_DAYS: Form[int] = Form(Uint, 9)
HISTORY: Form[tuple[bytes, ...]] = Form(tuple[bytes, ...], HISTORY_BYTES_MAX + PAST_BLOCK_BYTES_MAX)


def encode_batches(envelopes: list[bytes]) -> list[bytes]:
    """Encode envelopes in batches within the size limits."""
    batches: list[bytes] = []
    current: list[bytes] = []
    size = 0
    for envelope in envelopes:
        if current and (len(current) == BATCH_ENVELOPES_MAX or size + len(envelope) > BATCH_BYTES_MAX - 4096):
            batches.append(encode(current))
            current = []
            size = 0
        current.append(envelope)
        size += len(envelope)
    if current:
        batches.append(encode(current))
    return batches


def snapshot_chunk_size_bytes(part: SnapshotChunk) -> int:
    """Return how much of a response the entries of a part use. If they use all of it, the part may have more."""
    # 40 bytes cover the key's hash of 32 bytes and the encoding. Sender and receiver must compute the same size.
    return sum(40 + len(value) for _, value in part)
