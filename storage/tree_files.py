"""Stores the state tree in the folder of a ledger, in files that LevelDB ignores.

| file | content |
|---|---|
| ``state.hashes`` | the hashes at the depth of genesis, from which a start computes the root |
| ``state.nodes`` | the inner nodes from that depth downwards |
| ``state.journal`` | the inner nodes of the newest block |

Nothing in them is trusted: the hashes must lead to the certified root, and each node must have the hash that its parent
states. Whatever is missing, outdated or damaged is computed from the entries again. So the ledger works while the files
cannot be written, and after an older release has committed blocks.

``caretrace.merkle.state_tree`` defines buckets, nodes, their *paths*, and the depth that genesis fixes. The journal is
written before its block, and the nodes after it. So a start can complete the nodes if the process ended in between.
"""

import os
import struct
import sys
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from caretrace.keys.private_file import sync_folder
from caretrace.merkle.list_tree import HASH_BYTES, digest
from caretrace.merkle.state_tree import FANOUT, NODE_BYTES, NODE_PREFIX

# --- The inner nodes --------------------------------------------------------------------------------------------------
# Keys are hashes, so the tree fills level by level. Each node therefore has a fixed place, as in a binary heap: reading
# or replacing it is one system call, and the file needs no index and no compaction.


NODES_FILE = "state.nodes"
JOURNAL_FILE = "state.journal"
_CHILDREN_BYTES = NODE_BYTES - len(NODE_PREFIX)
# A level is stored once its subtrees have so many entries on average. Before, it has few nodes, which have hardly more
# entries than a bucket. So keys that were chosen for their hashes cannot make the file large.
_ENTRIES_PER_PLACE_MIN = 12
_NODES_BETWEEN_ESTIMATES = 4096
_JOURNAL_HEAD = struct.Struct(f">{HASH_BYTES}sI")
_JOURNAL_NODE = struct.Struct(f">Q{NODE_BYTES}s")


class InnerNodeFile:
    """The inner nodes of one ledger's tree, by their paths. Any thread may use it. It is never synced."""

    def __init__(self, ledger: Path, depth: int, estimate_entry_count: Callable[[], int]) -> None:
        """Open the file if it exists. A small state needs none."""
        self._folder = ledger
        self._first_path: int = FANOUT**depth
        self._estimate_entry_count = estimate_entry_count
        self._end_path = 0  # The first path of the first level that is not stored.
        self._nodes_until_estimate = 0
        self._descriptor = -1
        with suppress(OSError):
            self._open(os.O_RDWR)

    @property
    def exists(self) -> bool:
        """Whether any node was ever stored."""
        return self._descriptor >= 0

    def read(self, path: int, expected: bytes) -> bytes | None:
        """Return the content of a node if it is stored with this hash."""
        if self._descriptor < 0 or 0 < self._end_path <= path:
            return None
        try:
            node = NODE_PREFIX + os.pread(self._descriptor, _CHILDREN_BYTES, self._offset(path))
        except OSError, OverflowError:
            return None
        return node if digest(node) == expected else None

    def write(self, nodes: Mapping[int, bytes]) -> bool:
        """Store those nodes whose level is dense enough. Return whether any was stored."""
        has_stored = False
        with suppress(OSError):  # Out of descriptors or space. A lookup that misses a node tries again.
            for path, node in nodes.items():
                if path < self._end_path or self._extend_to(path):
                    if self._descriptor < 0:
                        self._open(os.O_RDWR | os.O_CREAT)
                    os.pwrite(self._descriptor, node[1:], self._offset(path))
                    has_stored = True
        return has_stored

    def write_journal(self, root: bytes, nodes: Mapping[int, bytes]) -> None:
        """Record the nodes of the next block, before that block is written."""
        packed = [_JOURNAL_NODE.pack(path, node) for path, node in nodes.items() if path.bit_length() <= 64]
        # Not truncated, because ext4 would then flush the file.
        flags = os.O_WRONLY | os.O_CREAT
        with suppress(OSError), os.fdopen(os.open(self._folder / JOURNAL_FILE, flags, 0o600), "wb") as file:
            file.write(b"".join([_JOURNAL_HEAD.pack(root, len(packed)), *packed]))

    def replay_journal(self, root: bytes) -> None:
        """Store the recorded nodes if their block, which has this root, was written."""
        try:
            data = (self._folder / JOURNAL_FILE).read_bytes()
            recorded_root, count = _JOURNAL_HEAD.unpack_from(data)
            nodes = dict(_JOURNAL_NODE.iter_unpack(data[_JOURNAL_HEAD.size :][: count * _JOURNAL_NODE.size]))
        except OSError, struct.error:
            return
        if recorded_root == root:
            self.write(nodes)

    def _offset(self, path: int) -> int:
        # A path is a hexadecimal 1 and then one digit for each level, so a level's first path is a power of 16. The
        # file has the levels one after the other. The division counts the nodes of the stored levels above this one.
        first_of_level = 1 << (path.bit_length() & ~3)
        return (path - first_of_level + (first_of_level - self._first_path) // (FANOUT - 1)) * _CHILDREN_BYTES

    def _extend_to(self, path: int) -> bool:
        """Begin to store further levels if the state has grown. Return whether that of a path is among them."""
        self._nodes_until_estimate -= 1
        if self._nodes_until_estimate < 0:
            self._nodes_until_estimate = _NODES_BETWEEN_ESTIMATES
            end_path = self._first_path
            entry_count = self._estimate_entry_count()
            while end_path * _ENTRIES_PER_PLACE_MIN <= entry_count:
                end_path *= FANOUT
            self._end_path = max(self._end_path, end_path)
        return path < self._end_path

    def _open(self, flags: int) -> None:
        self._descriptor = descriptor = os.open(self._folder / NODES_FILE, flags, 0o600)
        # Threads may read after the ledger was closed, so the descriptor must not be reused before they have ended.
        weakref.finalize(self, os.close, descriptor)
        if hasattr(os, "posix_fadvise"):
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_RANDOM)


# --- The hashes at the depth of genesis -------------------------------------------------------------------------------
# The file is a list of changes. Each change has a count, the indexes of the changed buckets, and their hashes. The
# first one has all buckets with entries. The ledger appends another one for each block, before it writes the block to
# the database. So after a crash, the file ends with the head or with the block above it.
#
# Without the file, a start reads the whole state. So a large state syncs it, and a small one saves that time.


HASHES_FILE = "state.hashes"
_COUNT_BYTES = 4
_INDEX_BYTES = 4
_ENTRY_BYTES = _INDEX_BYTES + HASH_BYTES
# About a hundred full blocks. Writing all hashes again takes as long as committing two.
_APPENDED_BYTES_MIN = 4 << 20
_MUST_BE_REPLACED = sys.maxsize


class BucketHashFile:
    """The hashes of one ledger's buckets at the depth of genesis."""

    def __init__(self, ledger: Path) -> None:
        """Use the file of this ledger. It may be missing."""
        self._path = ledger / HASHES_FILE
        self._first_bytes = self._appended_bytes = 0

    def read(self) -> Iterator[Mapping[int, bytes]]:
        """Yield the hashes by the index of their bucket: first with the last stored change, then without it."""
        try:
            data = self._path.read_bytes()
        except OSError:
            return
        hashes: dict[int, bytes] = {}
        last: dict[int, bytes] = {}
        at = 0
        while at < len(data):
            end = at + _COUNT_BYTES + _ENTRY_BYTES * int.from_bytes(data[at : at + _COUNT_BYTES], "big")
            if end > len(data):
                break  # The process was killed before it wrote the rest, and so before it wrote the block.
            hashes |= last
            last = _decode_change(data[at + _COUNT_BYTES : end])
            at = end
        yield hashes | last
        yield hashes

    def write(self, hashes: Mapping[int, bytes], *, sync: bool) -> None:
        """Replace the file by the hashes of all buckets with entries."""
        new = self._path.with_suffix(".new")
        data = _encode_change(hashes)
        try:
            _write_file(new, "wb", data, sync=sync)
            new.replace(self._path)
            if sync:
                sync_folder(self._path.parent)
        except OSError:
            self._appended_bytes = _MUST_BE_REPLACED
        else:
            self._first_bytes = len(data)
            self._appended_bytes = 0

    def append(self, changed: Mapping[int, bytes], *, sync: bool) -> None:
        """Append the hashes that the next block changes."""
        data = _encode_change(changed)
        try:
            _write_file(self._path, "ab", data, sync=sync)
        except OSError:  # Out of descriptors, for example. That passes, and must not end the node.
            self._appended_bytes = _MUST_BE_REPLACED
        else:
            self._appended_bytes += len(data)

    @property
    def is_long(self) -> bool:
        """Whether the file has become so long, or lacks a change, that it should be written again."""
        return self._appended_bytes > max(self._first_bytes, _APPENDED_BYTES_MIN)


def _write_file(path: Path, mode: str, data: bytes, *, sync: bool) -> None:
    with path.open(mode) as file:
        file.write(data)
        if sync:
            file.flush()
            os.fsync(file.fileno())


def _encode_change(hashes: Mapping[int, bytes]) -> bytes:
    count = len(hashes)
    return struct.pack(f">{1 + count}I", count, *hashes) + b"".join(hashes.values())


def _decode_change(entries: bytes) -> dict[int, bytes]:
    count = len(entries) // _ENTRY_BYTES
    hashes = struct.iter_unpack(f"{HASH_BYTES}s", entries[_INDEX_BYTES * count :])
    return {index: value for index, (value,) in zip(struct.unpack_from(f">{count}I", entries), hashes, strict=True)}
