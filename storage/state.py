"""The state of the ledger: keys and values in LevelDB, and the tree whose root every certificate signs.

``State`` compares each value that it reads with the tree, and also each "no such entry": a damaged filter of LevelDB
hides an entry without an error. ``check`` compares the entries that nobody reads.

The tree is stored too (``storage.tree_files``), so neither a start nor a lookup grows with the state.
``storage.subtrees`` finds its parts.

``caretrace.merkle.state_tree`` defines the tree. LevelDB has each value under the hash of its key, and the first digits
of that hash name its *bucket*. From protocol version 3 on, a full bucket *splits* into 16. A *path* names a subtree. A
bucket at the depth of genesis has the path ``bucket_count + index``.

A block takes three steps. ``prepare`` computes the new root and changes nothing. ``stage`` adds the writes to the
block's batch. After that is written, ``apply`` changes what is in memory.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from threading import Lock, RLock
from typing import Any, Self

from caretrace.merkle.list_tree import EMPTY_ROOT, HASH_BYTES, digest
from caretrace.merkle.state_tree import (
    NODE_BYTES,
    SPLITS_SINCE,
    PreparedTree,
    StateTree,
    bucket_index,
    bucket_root,
    child_towards,
    entry_leaf,
    entry_leaves,
    make_bucket,
    part_count,
    path_bounds,
)
from caretrace.protocol.declaring import Layer
from caretrace.protocol.receipt import StateEntry, StateProof
from storage.database import AREAS, STATE, DatabaseCorruptError, DatabaseReader, add_entries_to_batch
from storage.subtrees import SubtreeStore, TreeUpgradeHashCache, check_subtree_hash, compute_subtrees
from storage.tree_files import BucketHashFile

# The cache uses up to twice this size.
VALUES_BYTES_MAX = 32 << 20
_VALUE_OVERHEAD_BYTES = 200
# The hash in a stored key, after the prefix of the area.
_HASH = slice(1, 33)
_BUCKETS_PER_TURN_MAX = 256
_ENTRIES_PER_TURN = 1024


@dataclass(frozen=True, slots=True)
class PreparedState:
    """The state after a block's writes. Nothing is changed until ``apply``, so it can be dropped.

    ``base`` is the tree that the writes change. For the first block whose buckets split, it is not the current one.
    """

    root: bytes
    base: StateTree
    tree: PreparedTree
    writes: Mapping[bytes, bytes | None]
    key_hashes: tuple[bytes, ...]


class State:
    """The committed state. One thread prepares and commits. Others may read at any time.

    Attributes:
        get: returns the value of a key, or None. It raises ``DatabaseCorruptError`` if the stored value fails its
            checksum, or the tree does not cover it.
    """

    def __init__(self, database: DatabaseReader, depth: int, version: int = 0) -> None:
        """Create the state of a database that contains no entries, for a protocol version."""
        self._database = database
        self._subtrees = SubtreeStore(database, depth)
        splits = version >= SPLITS_SINCE
        self._tree = StateTree(depth, self._subtrees.load if splits else self._subtrees.load_unsplit, splits=splits)
        self._ahead: TreeUpgradeHashCache | None = None
        self._splitting = RLock()
        self._values = _Values(VALUES_BYTES_MAX, self._find)
        self.get = self._values.young.__getitem__
        self._lock = Lock()
        self._storing_nodes = Lock()
        self._applied_count = 0
        self._staged: PreparedState | None = None
        self._kept: BucketHashFile | None = None
        # 1 for each bucket whose stored entries were compared with the tree.
        self._checked = bytearray(b"\x01" * self._tree.bucket_count)

    @classmethod
    def load(cls, database: DatabaseReader, depth: int, version: int = 0) -> Self:
        """Build the tree from all stored entries. Takes a few microseconds per entry.

        The caller compares the root with a certified one.

        Raises:
            DatabaseCorruptError: an entry fails its checksum.
        """
        state = cls(database, depth, version)
        tree = state._tree
        hashes = {}
        for index, bucket in state._subtrees.buckets(0, tree.bucket_count):
            path = tree.bucket_count + index
            subtrees = compute_subtrees(path, bucket, splits=tree.splits)
            hashes[index] = subtrees[path][0]
            state._subtrees.keep(subtrees)
        tree.restore(hashes.items())
        return state

    @classmethod
    def resume(
        cls, database: DatabaseReader, depth: int, kept: BucketHashFile, root: bytes, version: int = 0
    ) -> Self | None:
        """Build the tree from kept hashes, without reading an entry. Return None if they do not lead to this root."""
        for hashes in kept.read():
            state = cls(database, depth, version)
            if max(hashes, default=0) >= state._tree.bucket_count:
                continue
            state._tree.restore(hashes.items())
            if state.root == root:
                state._checked = bytearray(state._tree.bucket_count)
                state._subtrees.recover(root)
                state.keep_hashes(kept)
                return state
        return None

    def keep_hashes(self, kept: BucketHashFile) -> None:
        """Keep the hashes of the tree from now on, so that ``resume`` finds them at the next start."""
        kept.write(self._tree.hashes(), sync=self._subtrees.is_large)
        self._kept = kept

    def close(self) -> None:
        """Free the memory of the cached subtrees."""
        self._subtrees.close()

    @property
    def splits(self) -> bool:
        """Whether full buckets split, as they do from protocol version 3 on."""
        return self._tree.splits

    def split_ahead(self) -> Iterator[None]:
        """Compute the hashes that the buckets will have once they split, one bucket per turn.

        The first block of protocol version 3 then computes only those of the buckets that have changed since, and so
        does a further call. Other threads may use the state between and during the turns.

        Raises:
            DatabaseCorruptError: an entry fails its checksum.
        """
        with self._splitting:
            tree = self._tree
            if tree.splits:
                return
            ahead = self._ahead = self._ahead or TreeUpgradeHashCache(tree, self._subtrees)
        for index in ahead.outdated():
            with self._splitting:
                if self._tree is not tree:
                    return
                ahead.update(index)
            yield

    def _split_tree(self) -> StateTree:
        """Return a tree over the current entries whose buckets split."""
        old = self._tree
        with self._splitting:
            for _ in self.split_ahead():
                pass
            assert self._ahead is not None, "split_ahead has created it"
            if next(self._ahead.outdated(), None) is not None:
                raise DatabaseCorruptError(AREAS[STATE], "does not match the certified state root")
            hashes = self._ahead.hashes()
        tree = StateTree(old.depth, self._subtrees.load, splits=True)
        tree.restore(hashes)
        return tree

    @property
    def unchecked_share(self) -> float:
        """How much of the state was not compared with the tree since the ledger was opened, from 0 to 1."""
        return self._checked.count(0) / len(self._checked)

    def check(self) -> Iterator[int]:
        """Compare all entries with the tree in short turns, and store the inner nodes that are missing or outdated.

        Each turn yields how many entries it has read, except under nodes that it has stored: that work is urgent.
        Other threads may use the state between and during the turns.

        Raises:
            DatabaseCorruptError: an entry was changed or added, or is missing.
        """
        count = self._tree.bucket_count
        width = _ENTRIES_PER_TURN * count // (self.estimate_entry_count() + 1)
        firsts = range(0, count, min(max(width, 1), _BUCKETS_PER_TURN_MAX))
        # Each start begins elsewhere, so that a node that restarts often checks everything too.
        begin = int.from_bytes(self.root[:4], "big") % len(firsts)
        for first in (*firsts[begin:], *firsts[:begin]):
            yield self._check(first, min(first + firsts.step, count))

    def check_part(self, part: int) -> None:
        """Compare the entries of one snapshot chunk with the tree, before the chunk is sent."""
        width = self._tree.bucket_count // part_count(self._tree.depth)
        self._check(part * width, (part + 1) * width)

    @property
    def root(self) -> bytes:
        """The root after the last applied block."""
        return self._tree.root

    def estimate_entry_count(self) -> int:
        """Estimate the number of entries from a few hundred of them."""
        return self._subtrees.estimate_entry_count()

    def part_hashes(self) -> bytes:
        """Return the hashes of the state's snapshot chunks, in order."""
        return self._tree.part_hashes()

    def bucket_values(self, start: int = 0) -> Iterator[tuple[int, list[bytes]]]:
        """Yield the index and the values of each bucket from ``start`` on. Of the keys only the hashes are stored.

        Raises:
            DatabaseCorruptError: a stored value fails its checksum, or the tree does not cover it.
        """
        for index in range(start, self._tree.bucket_count):
            if self._tree.bucket_hash(index) != EMPTY_ROOT:
                yield index, list(self._read_covered(index, self._scan_subtree).values())

    def _find(self, key: bytes) -> bytes | None:
        values = self._values
        with self._lock:
            applied_count = self._applied_count
            if key in values.young:  # A block has written it a moment ago.
                return values.young[key]
            if key in values.old:
                value = values.old[key]
                values.put(key, value)
                return value
        key_hash = digest(key)
        value = self._read_covered(bucket_index(key_hash, self._tree.depth), partial(self._read_value, key_hash))
        with self._lock:
            # A block may have changed this key since we read it. Do not cache the old value.
            if applied_count == self._applied_count:
                values.put(key, value)
        return value

    def _read_covered[T](self, index: int, read: Callable[[bool, int, bytes], T]) -> T:
        """Call a function that compares stored entries with a bucket: whether it splits, its path, and its hash.

        Another thread may have written a block that the tree does not have yet. Its hashes count too.
        """
        while True:
            applied_count = self._applied_count
            tree = self._tree
            try:
                try:
                    return read(tree.splits, tree.bucket_count + index, tree.bucket_hash(index))
                except DatabaseCorruptError:
                    if (staged := self._staged) is None:
                        raise
                expected = staged.tree.levels[0].get(index) or staged.base.bucket_hash(index)
                return read(staged.base.splits, tree.bucket_count + index, expected)
            except DatabaseCorruptError:
                # It is damage only if no block was applied during the read. Otherwise read again.
                if applied_count == self._applied_count:
                    raise

    def _read_value(self, key_hash: bytes, splits: bool, path: int, expected: bytes) -> bytes | None:
        """Return the stored value that a subtree covers.

        A search for a missing key is expensive in LevelDB: it visits each level, and causes earlier compactions. So the
        bucket answers that.
        """
        load = self._subtrees.load if splits else self._subtrees.load_unsplit
        while len(content := load(path, expected)) == NODE_BYTES:
            path, expected = child_towards(path, content, key_hash)
        # A bucket's first half has the hashes of its keys, and the second their leaves in the same order.
        half = len(content) // 2
        at = content.find(key_hash, 0, half)
        if at < 0:
            return None
        value = self._database.get(STATE + key_hash)
        if value is not None and content.startswith(entry_leaf(key_hash, digest(value)), half + at):
            return value
        # A scan uses no filter.
        return self._scan_subtree(splits, path, expected).get(key_hash)

    def _scan_subtree(self, splits: bool, path: int, expected: bytes) -> dict[bytes, bytes]:
        """Return a subtree's values by the hashes of their keys, after comparing them with its hash."""
        values = {stored[_HASH]: value for stored, value in self._database.scan(STATE, *path_bounds(path, path))}
        bucket = b"".join([*values, *(entry_leaf(key_hash, digest(value)) for key_hash, value in values.items())])
        check_subtree_hash(compute_subtrees(path, bucket, splits=splits)[path][0], expected)
        return values

    def prepare(self, writes: Mapping[bytes, bytes | None], version: int = 0) -> PreparedState:
        """Compute the state after the writes of a block of this protocol version. None deletes a key.

        Raises:
            DatabaseCorruptError: stored entries do not match the root.
        """
        base = self._split_tree() if version >= SPLITS_SINCE and not self._tree.splits else self._tree
        leaves = entry_leaves(writes)
        tree = base.prepare(leaves)
        return PreparedState(tree.root, base, tree, writes, tuple(leaves))

    def stage(self, prepared: PreparedState, batch: Any) -> None:
        """Add the prepared writes to the batch of their block, which must be written next."""
        self._staged = prepared
        self._subtrees.stage(prepared.root, prepared.tree.subtrees)
        if self._kept is not None:
            changed = prepared.tree.levels[0]
            changed = changed if prepared.base is self._tree else {**prepared.base.hashes(), **changed}
            self._kept.append(changed, sync=self._subtrees.is_large)
        add_entries_to_batch(batch, STATE, [dict(zip(prepared.key_hashes, prepared.writes.values(), strict=True))])

    def apply(self, prepared: PreparedState) -> None:
        """Make the prepared state the current one, after its batch was written."""
        with self._storing_nodes:
            prepared.base.apply(prepared.tree)
            self._subtrees.keep(prepared.tree.subtrees)
        if prepared.base is not self._tree:
            with self._splitting:
                self._tree = prepared.base
                self._ahead = None
        if self._kept is not None and self._kept.is_long:
            self.keep_hashes(self._kept)
        with self._lock:
            self._applied_count += 1
            # All at once: readers take no lock, and must find each entry that another new entry refers to.
            self._values.put_all(prepared.writes)

    def prove(self, key: bytes) -> StateProof:
        """Prove the value of a key, or that it has none. Must not run while a block is committed.

        Raises:
            DatabaseCorruptError: the stored entries do not match the root.
        """
        tree = self._tree
        key_hash = digest(key)
        index = bucket_index(key_hash, tree.depth)
        path = tree.bucket_count + index
        expected = tree.bucket_hash(index)
        families = tree.families_of(index)
        content = self._subtrees.load(path, expected) if tree.splits else b""
        while len(content) == NODE_BYTES:
            families = (content[1:], *families)
            path, expected = child_towards(path, content, key_hash)
            content = self._subtrees.load(path, expected)
        stored = self._database.scan(STATE, *path_bounds(path, path))
        entries = tuple(StateEntry(each[_HASH], digest(value)) for each, value in stored)
        bucket = make_bucket({each.key_hash: entry_leaf(each.key_hash, each.value_hash) for each in entries})
        check_subtree_hash(bucket_root(bucket), expected)
        return StateProof(entries, families)

    def _check(self, first: int, after: int) -> int:
        """Compare the entries of some buckets with the tree, unless that was done. Return what ``check`` yields."""
        if self._checked.find(0, first, after) < 0:
            return 0
        tree = self._tree
        stored = dict(self._subtrees.buckets(first, after))
        for index in range(first, after):
            if index not in stored and tree.bucket_hash(index) == EMPTY_ROOT:
                continue
            path = tree.bucket_count + index
            subtrees = compute_subtrees(path, stored.get(index, b""), splits=tree.splits)
            with self._storing_nodes:
                if subtrees[path][0] == tree.bucket_hash(index):
                    if self._subtrees.mend(subtrees):
                        del stored[index]
                    continue
            self._read_covered(index, self._scan_subtree)  # A block may have changed it meanwhile.
        self._checked[first:after] = b"\x01" * (after - first)
        return sum(map(len, stored.values())) // (2 * HASH_BYTES)


class _Values:
    """Caches entries in two generations. When the young one is full, it becomes the old one.

    Attributes:
        young: the young generation. It is always the same object, and can be read without a lock.
        old: the old generation.
    """

    def __init__(self, bytes_max: int, find: Callable[[bytes], bytes | None]) -> None:
        """Hold up to ``bytes_max`` in each generation. ``young`` calls ``find`` for a key that it lacks."""
        self._bytes_max = bytes_max
        self._put_bytes = 0  # Includes values that were replaced since.
        self.young = Layer(find)
        self.old: dict[bytes, bytes | None] = {}

    def put(self, key: bytes, value: bytes | None) -> None:
        """Store a value, or None for a key without an entry."""
        self.young[key] = value
        self._count(len(key) + len(value or b""))

    def put_all(self, entries: Mapping[bytes, bytes | None]) -> None:
        """Store several. A thread that reads ``young`` sees all of them or none."""
        self.young.update(entries)
        self._count(sum(map(len, entries)) + sum(map(len, filter(None, entries.values()))))

    def _count(self, size_bytes: int) -> None:
        self._put_bytes += size_bytes
        if self._put_bytes + len(self.young) * _VALUE_OVERHEAD_BYTES > self._bytes_max:
            self.old = dict(self.young)
            self._put_bytes = 0
            self.young.clear()
