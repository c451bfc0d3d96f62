"""Finds the buckets and inner nodes of the state tree below the depth of genesis.

A caller names a subtree by its path, and states the hash that its parent has for it. The subtree comes from the cache,
from the stored inner nodes, or else from its entries, of which a bucket that splits has at most 16.

``caretrace.merkle.state_tree`` defines paths, buckets and nodes. A subtree's *content* is either an inner node, which
has exactly ``NODE_BYTES``, or a bucket, which never has. The *depth of genesis* is the depth down to which the tree is
kept in memory.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path

from caretrace.merkle.list_tree import EMPTY_ROOT, HASH_BYTES, digest
from caretrace.merkle.state_tree import (
    BUCKET_ENTRIES_MAX,
    FANOUT,
    NODE_BYTES,
    Bucket,
    StateTree,
    Subtree,
    bucket_root,
    path_bounds,
    split,
)
from storage.database import AREAS, STATE, Database, DatabaseCorruptError, DatabaseReader
from storage.tree_files import InnerNodeFile

CACHE_BYTES_MAX = 1 << 30
# What Python needs for a bucket of 13 entries. At no size of the state is the average subtree larger.
_SLOT_BYTES = 1024
_BUCKET_BYTES_MAX = BUCKET_ENTRIES_MAX * 2 * HASH_BYTES
_HASHES_PER_COMPARISON = 64
_SAMPLES = 4
_ENTRIES_PER_SAMPLE = 64


class SubtreeStore:
    """The subtrees over the stored entries. Any thread may use it."""

    def __init__(self, database: DatabaseReader, depth: int) -> None:
        """Read from this database, for a tree with this depth of genesis. For a snapshot, cache and store nothing."""
        self._database = database
        self._depth = depth
        folder = database.path if isinstance(database, Database) else None
        self._nodes = InnerNodeFile(folder, depth, self.estimate_entry_count) if folder else None
        cache_bytes = min(memory_bytes_max(), CACHE_BYTES_MAX) if folder else 0
        # Hash and content of a subtree by its slot, which follows from its path. Keys are hashes, so no bucket is
        # needed more often than another, and a new one simply replaces what its slot has.
        self._cache: dict[int, bytes] = {}
        self._slot_count = cache_bytes // _SLOT_BYTES | 1
        self._content_bytes_max = max(_SLOT_BYTES, cache_bytes // FANOUT**depth) if cache_bytes else 0
        self._staged: Mapping[int, Subtree] = {}

    @property
    def is_large(self) -> bool:
        """Whether inner nodes are stored. That begins near a million entries, which take seconds to read."""
        return self._nodes is not None and self._nodes.exists

    def load(self, path: int, expected: bytes, *, splits: bool = True) -> bytes:
        """Return the content of the subtree with this path and this hash.

        Raises:
            DatabaseCorruptError: its entries have another hash.
        """
        if expected == EMPTY_ROOT:
            return b""
        cached = self._cache.get(path % self._slot_count)
        if cached is not None and cached.startswith(expected):
            return cached[HASH_BYTES:]
        if (staged := self._staged.get(path)) and staged[0] == expected:
            return staged[1]
        content = self._nodes.read(path, expected) if self._nodes else None
        if content is None:
            content = self.bucket(path)
            if splits and len(content) > _BUCKET_BYTES_MAX:
                return self._rebuild_node(path, expected, content)
            check_subtree_hash(bucket_root(content), expected)
        if len(content) <= self._content_bytes_max:
            self._cache[path % self._slot_count] = expected + content
        return content

    def _rebuild_node(self, path: int, expected: bytes, entries: Bucket) -> bytes:
        subtrees = compute_subtrees(path, entries, splits=True)
        check_subtree_hash(subtrees[path][0], expected)
        self.keep(subtrees)
        return subtrees[path][1]

    def load_unsplit(self, path: int, expected: bytes) -> Bucket:
        """Do the same as ``load``, for a tree whose buckets do not split."""
        return self.load(path, expected, splits=False)

    def stage(self, root: bytes, subtrees: Mapping[int, Subtree]) -> None:
        """Announce the subtrees of the block that is written next. ``keep`` stores them afterwards."""
        self._staged = subtrees
        if self._nodes and self._nodes.exists:
            self._nodes.write_journal(root, _inner_nodes(subtrees))

    def recover(self, root: bytes) -> None:
        """Store the inner nodes of the block with this root, which a killed process may have only staged."""
        if self._nodes:
            self._nodes.replay_journal(root)

    def keep(self, subtrees: Mapping[int, Subtree]) -> None:
        """Cache subtrees by their paths, and store the inner nodes among them."""
        self._cache_all(subtrees)
        if self._nodes and (nodes := _inner_nodes(subtrees)):
            self._nodes.write(nodes)

    def mend(self, subtrees: Mapping[int, Subtree]) -> bool:
        """Do the same as ``keep``, but store only missing and outdated nodes. Return whether any was stored."""
        self._cache_all(subtrees)
        if (file := self._nodes) is None:
            return False
        nodes = _inner_nodes(subtrees).items()
        return file.write({path: node for path, node in nodes if not file.read(path, subtrees[path][0])})

    def _cache_all(self, subtrees: Mapping[int, Subtree]) -> None:
        cache = self._cache
        slot_count = self._slot_count
        bytes_max = self._content_bytes_max
        for path, (value, content) in subtrees.items():
            if len(content) <= bytes_max:
                cache[path % slot_count] = value + content

    def close(self) -> None:
        """Free the memory of the cache at once. Another thread may still use it."""
        self._cache = {}
        self._staged = {}

    def estimate_entry_count(self) -> int:
        """Estimate the number of entries from how close their key hashes are, in a few places."""
        width = 256 // _SAMPLES
        count = 0
        # How much of the range of key hashes the samples cover, in units of the first byte: 256 is all of it.
        spanned = 0.0
        for first in range(0, 256, width):
            stop = bytes([first + width]) if first + width < 256 else None
            some = list(islice(self._database.scan(STATE, bytes([first]), stop), _ENTRIES_PER_SAMPLE + 1))
            count += min(len(some), _ENTRIES_PER_SAMPLE)
            is_cut = len(some) > _ENTRIES_PER_SAMPLE
            spanned += int.from_bytes(some[-1][0][1:], "big") / 256 ** (HASH_BYTES - 1) - first if is_cut else width
        return round(256 * count / spanned)

    def bucket(self, path: int) -> Bucket:
        """Return all stored entries of a subtree as one bucket. The caller checks its hash."""
        key_hashes = []
        leaves = []
        for stored, value in self._database.read_range(STATE, *path_bounds(path, path)):
            key_hashes.append(key_hash := stored[1:])
            leaves.append(digest(b"\x00" + key_hash + digest(value)))
        return b"".join(key_hashes + leaves)

    def buckets(self, first: int, after: int) -> Iterator[tuple[int, Bucket]]:
        """Yield those of some buckets at the depth of genesis that have entries, in order and not split."""
        count = FANOUT**self._depth
        shift = 24 - 4 * self._depth
        current = 0
        key_hashes = list[bytes]()
        leaves = list[bytes]()
        for stored, value in self._database.scan(STATE, *path_bounds(count + first, count + after - 1)):
            # The same as bucket_index, entry_leaf and make_bucket, without the cost of calls. LevelDB has sorted them.
            key_hash = stored[1:]
            index = int.from_bytes(key_hash[:3], "big") >> shift
            if index != current and leaves:
                yield current, b"".join(key_hashes + leaves)
                key_hashes = []
                leaves = []
            current = index
            key_hashes.append(key_hash)
            leaves.append(digest(b"\x00" + key_hash + digest(value)))
        if leaves:
            yield current, b"".join(key_hashes + leaves)


def compute_subtrees(path: int, bucket: Bucket, *, splits: bool) -> dict[int, Subtree]:
    """Return the subtree with these entries and all its descendants, by their paths."""
    subtrees: dict[int, Subtree] = {}
    subtrees[path] = split(path, bucket, subtrees) if splits else (bucket_root(bucket), bucket)
    return subtrees


def _inner_nodes(subtrees: Mapping[int, Subtree]) -> dict[int, bytes]:
    return {path: content for path, (_, content) in subtrees.items() if len(content) == NODE_BYTES}


def check_subtree_hash(found: bytes, expected: bytes) -> None:
    """Check the hash of a subtree's stored entries.

    Raises:
        DatabaseCorruptError: it is not the expected one.
    """
    if found != expected:
        raise DatabaseCorruptError(AREAS[STATE], "does not match the certified state root")


def memory_bytes_max(system: Path = Path("/")) -> int:
    """Return how much memory subtrees may take: an eighth of the machine's, or of a container's or service's limit."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    groups = list[str]()
    with suppress(OSError):  # Only Linux has control groups.
        groups = (system / "proc/self/cgroup").read_text(errors="replace").splitlines()
    for group in groups:
        own = Path(group.partition(":/")[2])
        for folder in (own, *own.parents):
            for file in (folder / "memory.max", "memory" / folder / "memory.limit_in_bytes"):
                with suppress(OSError, ValueError):  # This group has no limit.
                    limits.append(int((system / "sys/fs/cgroup" / file).read_text()))
    return min(limits) // 8


class TreeUpgradeHashCache:
    """For each bucket of a tree that does not split yet: a hash that it had, and the hash of the same entries split."""

    def __init__(self, tree: StateTree, subtrees: SubtreeStore) -> None:
        """Begin with the hashes of an empty state."""
        self._tree = tree
        self._subtrees = subtrees
        self._whole = bytearray(EMPTY_ROOT * tree.bucket_count)
        self._split = bytearray(self._whole)

    def outdated(self) -> Iterator[int]:
        """Yield the indexes of the buckets whose hash in the tree is another one."""
        tree = self._tree
        whole = self._whole
        for first in range(0, tree.bucket_count, _HASHES_PER_COMPARISON):
            after = min(first + _HASHES_PER_COMPARISON, tree.bucket_count)
            if tree.bucket_hashes(first, after) != whole[first * HASH_BYTES : after * HASH_BYTES]:
                yield from (each for each in range(first, after) if tree.bucket_hash(each) != whole[_place(each)])

    def update(self, index: int) -> None:
        """Compute both hashes of a bucket. They belong to the same entries, even if a block changes it meanwhile."""
        path = self._tree.bucket_count + index
        bucket = self._subtrees.bucket(path)
        subtrees = compute_subtrees(path, bucket, splits=True)
        self._subtrees.keep(subtrees)
        self._split[_place(index)] = subtrees[path][0]
        self._whole[_place(index)] = bucket_root(bucket)

    def hashes(self) -> Iterator[tuple[int, bytes]]:
        """Yield each index with the hash of its split bucket."""
        hashes = bytes(self._split)
        return ((index, hashes[_place(index)]) for index in range(self._tree.bucket_count))


def _place(index: int) -> slice:
    return slice(index * HASH_BYTES, (index + 1) * HASH_BYTES)
