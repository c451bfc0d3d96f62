"""The state of the ledger: keys and values in LevelDB, and the tree whose root every certificate signs.

Start with ``State``. It compares each value that it reads with the tree, and also each "no such entry": a damaged
filter of LevelDB hides an entry without an error. ``check`` compares the buckets that nobody has needed yet.

The other classes spare it work. None of them is trusted: ``Subtrees`` computes buckets from the stored entries,
``SubtreeCache`` caches them, and ``BucketHashFile`` keeps their hashes for the next start.
"""

import mmap
import os
import struct
import sys
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile
from threading import Lock, RLock
from typing import Any, Self, TypeVar
from zlib import crc32

from caretrace.merkle import list_tree
from caretrace.merkle.list_tree import EMPTY_ROOT, HASH_BYTES, digest
from caretrace.merkle.state_tree import (
    FANOUT,
    NODE_BYTES,
    SPLITS_SINCE,
    Bucket,
    PreparedTree,
    StateTree,
    Subtree,
    bucket_index,
    bucket_root,
    child_towards,
    entry_leaf,
    entry_leaves,
    make_bucket,
    part_count,
    path_bounds,
    split,
)
from caretrace.protocol.declaring import Layer
from caretrace.protocol.receipt import StateEntry, StateProof
from storage.database import AREAS, STATE, Database, DatabaseCorruptError, DatabaseReader, stage_all

if list_tree.IS_COMPILED:
    from caretrace.merkle import compiled

# --- The state --------------------------------------------------------------------------------------------------------

# Each cache uses up to twice this size. Before they split, the buckets of a million entries take 71 MB.
BUCKETS_BYTES_MAX = 64 << 20
VALUES_BYTES_MAX = 32 << 20
_VALUE_OVERHEAD_BYTES = 200
_HASH = slice(1, 33)
_BUCKETS_PER_TURN = 64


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
        self._subtrees = Subtrees(database, depth)
        splits = version >= SPLITS_SINCE
        self._tree = StateTree(depth, self._subtrees.load if splits else self._bucket, splits=splits)
        self._buckets = GenerationalCache(BUCKETS_BYTES_MAX)  # By path, until they split.
        self._ahead: SplitBucketHashes | None = None
        self._splitting = RLock()
        self._values = _Values(VALUES_BYTES_MAX, self._find)
        self.get = self._values.young.__getitem__
        self._lock = Lock()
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
        tree, hashes = state._tree, {}
        for index, bucket in state._subtrees.buckets(0, tree.bucket_count):
            subtree = state._hashed(tree, index, bucket)
            hashes[index] = subtree[0]
            state._keep({tree.bucket_count + index: subtree})
        tree.restore(hashes.items())
        return state

    @classmethod
    def resume(
        cls, database: DatabaseReader, depth: int, kept: "BucketHashFile", root: bytes, version: int = 0
    ) -> Self | None:
        """Build the tree from kept hashes, without reading an entry. Return None if they do not lead to this root."""
        for hashes in kept.read():
            state = cls(database, depth, version)
            if max(hashes, default=0) >= state._tree.bucket_count:
                continue
            state._tree.restore(hashes.items())
            if state.root == root:
                state._checked = bytearray(state._tree.bucket_count)
                state.keep_hashes(kept)
                return state
        return None

    def keep_hashes(self, kept: "BucketHashFile") -> None:
        """Keep the hashes of the tree from now on, so that ``resume`` finds them at the next start."""
        kept.write(self._tree.hashes())
        self._kept = kept

    def close(self) -> None:
        """Free the memory and the disk space of the cached subtrees."""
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
            ahead = self._ahead = self._ahead or SplitBucketHashes(tree, self._subtrees)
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
                raise DatabaseCorruptError(AREAS[STATE], "not what the head's certificate covers")
            hashes = self._ahead.hashes()
        tree = StateTree(old.depth, self._subtrees.load, splits=True)
        tree.restore(hashes)
        return tree

    @property
    def unchecked_share(self) -> float:
        """How much of the state was not compared with the tree since the ledger was opened, from 0 to 1."""
        return self._checked.count(0) / len(self._checked)

    def check(self) -> Iterator[None]:
        """Compare all entries with the tree, in short turns.

        Other threads may use the state between and during the turns.

        Raises:
            DatabaseCorruptError: an entry was changed or added, or is missing.
        """
        count = self._tree.bucket_count
        for first in range(0, count, _BUCKETS_PER_TURN):
            self._check(first, min(first + _BUCKETS_PER_TURN, count))
            yield

    def check_part(self, part: int) -> None:
        """Compare the entries of one snapshot chunk with the tree, before the chunk is sent."""
        width = self._tree.bucket_count // part_count(self._tree.depth)
        self._check(part * width, (part + 1) * width)

    @property
    def root(self) -> bytes:
        """The root after the last applied block."""
        return self._tree.root

    def estimate_entry_count(self) -> int:
        """Estimate the number of entries from about a thousandth of them."""
        return 1024 * sum(1 for _ in self._database.scan(STATE, b"", b"\x00\x40"))

    def part_hashes(self) -> bytes:
        """Return the hashes of the state's snapshot chunks, in order."""
        return self._tree.part_hashes()

    def values(self) -> Iterator[bytes]:
        """Yield all values that are stored when the first is asked for. Of their keys only the hashes are stored.

        Raises:
            DatabaseCorruptError: a stored value fails its checksum, or the tree does not cover it.
        """
        count, checked = self._tree.bucket_count, 0
        for stored, value in self._database.scan(STATE):
            index = bucket_index(stored[_HASH], self._tree.depth)
            while checked <= index:
                self._check(checked, min(checked + _BUCKETS_PER_TURN, count))
                checked += _BUCKETS_PER_TURN
            yield value
        self._check(min(checked, count), count)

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
        value = self._read(digest(key))
        with self._lock:
            # A block may have changed this key since we read it. Do not cache the old value.
            if applied_count == self._applied_count:
                values.put(key, value)
        return value

    def _read(self, key_hash: bytes) -> bytes | None:
        """Return the stored value that the tree covers.

        A search for a missing key is expensive in LevelDB: it visits each level, and causes earlier compactions. So the
        cached bucket answers that.
        """
        bucket = self._cached_bucket(key_hash)
        if bucket is not None:
            half = len(bucket) // 2
            at = bucket.find(key_hash, 0, half)
            if at < 0:
                return None
            value = self._database.get(STATE + key_hash)
            if value is not None and bucket.startswith(entry_leaf(key_hash, digest(value)), half + at):
                return value
        # A scan uses no filter.
        return self._scan_bucket(bucket_index(key_hash, self._tree.depth)).get(key_hash)

    def _cached_bucket(self, key_hash: bytes) -> Bucket | None:
        tree = self._tree
        index = bucket_index(key_hash, tree.depth)
        path, expected = tree.bucket_count + index, tree.bucket_hash(index)
        if expected == EMPTY_ROOT:
            return b""
        content = self._subtrees.cached(path, expected) if tree.splits else self._buckets.young.get(path)
        while content is not None and len(content) == NODE_BYTES:
            path, expected = child_towards(path, content, key_hash)
            content = self._subtrees.cached(path, expected)
        return content

    def _scan_bucket(self, index: int) -> dict[bytes, bytes]:
        """Return a bucket's values by the hashes of their keys, after comparing them with the tree.

        Another thread may have written a block that the tree does not have yet. Its hashes count too.
        """
        path = self._tree.bucket_count + index
        while True:
            applied_count, covered = self._applied_count, self._covered(index)
            values = {stored[_HASH]: value for stored, value in self._database.scan(STATE, *path_bounds(path, path))}
            bucket = b"".join([*values, *(entry_leaf(key_hash, digest(value)) for key_hash, value in values.items())])
            for tree, expected in covered | self._covered(index):
                subtree = self._hashed(tree, index, bucket)
                if subtree[0] == expected:
                    if tree.splits:
                        self._subtrees.keep({path: subtree})
                    self._checked[index] = 1
                    return values
            if applied_count == self._applied_count:
                raise DatabaseCorruptError(AREAS[STATE], "not what the head's certificate covers")

    def _covered(self, index: int) -> set[tuple[StateTree, bytes]]:
        """Return the hash of a bucket before and after the block that is being written, each with its tree."""
        staged, tree = self._staged, self._tree
        before = {(tree, tree.bucket_hash(index))}
        if staged is None:
            return before
        return before | {(staged.base, staged.tree.levels[0].get(index) or staged.base.bucket_hash(index))}

    def prepare(self, writes: Mapping[bytes, bytes | None], version: int = 0) -> PreparedState:
        """Compute the state after the writes of a block of this protocol version. None deletes a key.

        Raises:
            DatabaseCorruptError: stored entries do not match the root.
        """
        base = self._split_tree() if version >= SPLITS_SINCE and not self._tree.splits else self._tree
        leaves = entry_leaves(writes)
        if 0 in self._checked:
            # A bucket must be marked as checked before a block changes it: see _check.
            for index in {bucket_index(key_hash, base.depth) for key_hash in leaves}:
                self._check(index, index + 1)
        tree = base.prepare(leaves)
        return PreparedState(tree.root, base, tree, writes, tuple(leaves))

    def stage(self, prepared: PreparedState, batch: Any) -> None:
        """Add the prepared writes to the batch of their block, which must be written next."""
        self._staged = prepared
        if self._kept is not None:
            changed = prepared.tree.levels[0]
            self._kept.append(changed if prepared.base is self._tree else {**prepared.base.hashes(), **changed})
        stage_all(batch, STATE, [dict(zip(prepared.key_hashes, prepared.writes.values(), strict=True))])

    def apply(self, prepared: PreparedState) -> None:
        """Make the prepared state the current one, after its batch was written."""
        prepared.base.apply(prepared.tree)
        if prepared.base is not self._tree:
            with self._splitting:
                self._tree, self._buckets, self._ahead = prepared.base, GenerationalCache(0), None
        if self._kept is not None and self._kept.is_long:
            self._kept.write(self._tree.hashes())
        self._keep(prepared.tree.subtrees)
        with self._lock:
            self._applied_count += 1
            # All at once: readers take no lock, and must find each entry that another new entry refers to.
            self._values.put_all(prepared.writes)

    def prove(self, key: bytes) -> StateProof:
        """Prove the value of a key, or that it has none. Must not run while a block is committed.

        Raises:
            DatabaseCorruptError: the stored entries do not match the root.
        """
        tree, key_hash = self._tree, digest(key)
        index = bucket_index(key_hash, tree.depth)
        path, expected, families = tree.bucket_count + index, tree.bucket_hash(index), tree.families_of(index)
        content = self._subtrees.load(path, expected) if tree.splits else b""
        while len(content) == NODE_BYTES:
            families = (content[1:], *families)
            path, expected = child_towards(path, content, key_hash)
            content = self._subtrees.load(path, expected)
        stored = self._database.scan(STATE, *path_bounds(path, path))
        entries = tuple(StateEntry(each[_HASH], digest(value)) for each, value in stored)
        bucket = make_bucket({each.key_hash: entry_leaf(each.key_hash, each.value_hash) for each in entries})
        check_subtree_hash(path, bucket_root(bucket), expected)
        return StateProof(entries, families)

    def _keep(self, subtrees: dict[int, Subtree]) -> None:
        if self._tree.splits:
            self._subtrees.keep(subtrees)
        else:
            self._buckets.put_all({path: bucket for path, (_, bucket) in subtrees.items()})

    def _bucket(self, path: int, expected: bytes) -> Bucket:
        """Return a bucket of a tree that does not split."""
        bucket = b"" if expected == EMPTY_ROOT else self._buckets.get(path)
        if bucket is None:
            bucket = self._subtrees.bucket(path)
            check_subtree_hash(path, bucket_root(bucket), expected)
            self._buckets.put_all({path: bucket})
        return bucket

    def _hashed(self, tree: StateTree, index: int, bucket: Bucket) -> Subtree:
        return self._subtrees.split(tree.bucket_count + index, bucket) if tree.splits else (bucket_root(bucket), bucket)

    def _check(self, first: int, after: int) -> None:
        """Compare the stored entries of some buckets with the tree, except those that were compared before."""
        if self._checked.find(0, first, after) < 0:
            return
        tree = self._tree
        stored = dict(self._subtrees.buckets(first, after))
        for index in range(first, after):
            if self._checked[index]:
                continue
            is_right = self._hashed(tree, index, stored.get(index, b""))[0] == tree.bucket_hash(index)
            # A block may change a bucket between these reads. Then it has marked it before.
            if not is_right and not self._checked[index]:
                raise DatabaseCorruptError(AREAS[STATE], "not what the head's certificate covers")
            self._checked[index] = 1


# --- Computing subtrees from the stored entries -----------------------------------------------------------------------


_HASHES_PER_COMPARISON = 64


class Subtrees:
    """The subtrees over the stored entries. Any thread may use it.

    Where buckets split, the results are cached (``SubtreeCache``). So a start needs only the hashes at the depth of
    genesis, however large the state is.

    Attributes:
        cached: returns the content of the subtree with a path and a hash; None if the cache does not have it.
        load: returns the same, from the entries if necessary. It raises ``DatabaseCorruptError`` if they have another
            hash.
        keep: caches subtrees by their paths.
        close: frees the memory and the disk space of the cache.
    """

    def __init__(self, database: DatabaseReader, depth: int) -> None:
        """Read from this database, for a tree with this depth of genesis."""
        self._database = database
        self._depth = depth
        file = SubtreeCache(database.path if isinstance(database, Database) else None)
        self.cached = file.finder(lambda _path, _hash: None)
        self.load = file.finder(self._from_entries)
        self.keep = file.put_all
        self.close = file.clear

    def _from_entries(self, path: int, expected: bytes) -> bytes:
        found, content = subtree = self.split(path, self.bucket(path))
        check_subtree_hash(path, found, expected)
        self.keep({path: subtree})
        return content

    def split(self, path: int, bucket: Bucket) -> Subtree:
        """Return the subtree with these entries. If they need more than one bucket, cache all its levels."""
        below: dict[int, Subtree] = {}
        top = split(path, bucket, below)
        if below:
            self.keep(below | {path: top})
        return top

    def bucket(self, path: int) -> Bucket:
        """Return all stored entries of a subtree as one bucket."""
        return b"".join(bucket for _, bucket in self._between(*path_bounds(path, path)))

    def buckets(self, first: int, after: int) -> Iterator[tuple[int, Bucket]]:
        """Yield those of some buckets at the depth of genesis that have entries, in order and not split."""
        count = FANOUT**self._depth
        return self._between(*path_bounds(count + first, count + after - 1))

    def _between(self, start: bytes, stop: bytes | None) -> Iterator[tuple[int, Bucket]]:
        shift = 24 - 4 * self._depth
        current, key_hashes, leaves = 0, list[bytes](), list[bytes]()
        for stored, value in self._database.scan(STATE, start, stop):
            # The same as bucket_index, entry_leaf and make_bucket, without the cost of calls. LevelDB has sorted them.
            key_hash = stored[1:]
            index = int.from_bytes(key_hash[:3], "big") >> shift
            if index != current and leaves:
                yield current, b"".join(key_hashes + leaves)
                key_hashes, leaves = [], []
            current = index
            key_hashes.append(key_hash)
            leaves.append(digest(b"\x00" + key_hash + digest(value)))
        if leaves:
            yield current, b"".join(key_hashes + leaves)


class SplitBucketHashes:
    """For each bucket of a tree that does not split yet: a hash that it had, and the hash of the same entries split."""

    def __init__(self, tree: StateTree, subtrees: Subtrees) -> None:
        """Begin with the hashes of an empty state."""
        self._tree = tree
        self._subtrees = subtrees
        self._whole = bytearray(EMPTY_ROOT * tree.bucket_count)
        self._split = bytearray(self._whole)

    def outdated(self) -> Iterator[int]:
        """Yield the indexes of the buckets whose hash in the tree is another one."""
        tree, whole = self._tree, self._whole
        for first in range(0, tree.bucket_count, _HASHES_PER_COMPARISON):
            after = min(first + _HASHES_PER_COMPARISON, tree.bucket_count)
            if tree.bucket_hashes(first, after) != whole[first * HASH_BYTES : after * HASH_BYTES]:
                yield from (each for each in range(first, after) if tree.bucket_hash(each) != whole[_place(each)])

    def update(self, index: int) -> None:
        """Compute both hashes of a bucket. They belong to the same entries, even if a block changes it meanwhile."""
        path = self._tree.bucket_count + index
        bucket = self._subtrees.bucket(path)
        self._split[_place(index)] = self._subtrees.split(path, bucket)[0]
        self._whole[_place(index)] = bucket_root(bucket)

    def hashes(self) -> Iterator[tuple[int, bytes]]:
        """Yield each index with the hash of its split bucket."""
        hashes = bytes(self._split)
        return ((index, hashes[_place(index)]) for index in range(self._tree.bucket_count))


def _place(index: int) -> slice:
    return slice(index * HASH_BYTES, (index + 1) * HASH_BYTES)


def check_subtree_hash(path: int, found: bytes, expected: bytes) -> None:
    """Check the hash of a subtree's stored entries.

    Raises:
        DatabaseCorruptError: it is not the expected one.
    """
    if found != expected:
        raise DatabaseCorruptError(AREAS[STATE], f"bucket {f'{path:x}'[1:]} is not what the root covers")


# --- Caching subtrees -------------------------------------------------------------------------------------------------
# Where buckets split, they and their nodes are cached: in memory up to a limit, and the rest in a temporary file.
#
# Otherwise, each write would have to read its bucket from LevelDB and hash all of its values again.
#
# The file has no name and ends with the process, so it contains only what this process has computed. A reader states
# the hash that it expects. It gets nothing if the record is missing, outdated or damaged, and then reads the entries
# instead. So the file needs no sync and no recovery, and the ledger works while it cannot be written.


# Each path of up to six digits has its own slot, which is enough for 200 million entries. Longer paths share slots.
# A slot takes 5 bytes of memory once it is used.
SLOT_COUNT = (1 << 25) + 35
# The subtree's hash, a checksum, and the length of its content. The checksum covers the hash too: a reader may get the
# hash of one record and the rest of another, which a second thread is writing.
_HEAD = struct.Struct("<32sIH")
_HEAD_BYTES = _HEAD.size
_UNIT_BYTES = 64
_UNITS_MAX = 1 << 32
_SMALL_BYTES = 1 << 20  # Reserved memory begins with small pages, which are enough for the subtrees of a small state.
T = TypeVar("T")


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


def reserve_memory(size: int, *, or_else: int) -> mmap.mmap:
    """Return zeroed memory for random access. The system provides it only when it is written.

    Some systems limit reserved memory, even if it is not used. The memory then has the size ``or_else``.
    """
    try:
        memory = mmap.mmap(-1, size, mmap.MAP_PRIVATE)
    except OSError:
        return mmap.mmap(-1, or_else, mmap.MAP_PRIVATE)
    with suppress(AttributeError, OSError):  # Huge pages save time, but not every system has them.
        if size > _SMALL_BYTES:
            memory.madvise(mmap.MADV_HUGEPAGE, _SMALL_BYTES)
    return memory


class SubtreeCache:
    """The newest content of each subtree, by its path. Any thread may use it.

    Records get their space in the order in which they arrive. The first part of that space is memory, and the file
    follows. Keys are hashes, so no subtree is needed more often than another, and none moves back into memory.
    """

    def __init__(self, folder: Path | None) -> None:
        """Create the file in this folder once it is needed. Without a folder, cache nothing."""
        self._folder = folder
        self._file = -1
        # Start and size of each slot's space in the file, in units. The system provides memory only for used pages.
        slots = memoryview(reserve_memory(5 * SLOT_COUNT if folder else 5, or_else=5))
        self._slot_count = count = len(slots) // 5
        self._starts, self._sizes = slots[: 4 * count].cast("I"), slots[4 * count :]
        size = min(memory_bytes_max(), _UNITS_MAX // 2 * _UNIT_BYTES) if folder else 0
        self._memory = reserve_memory(_UNIT_BYTES + size, or_else=_UNIT_BYTES)
        self._memory_units = len(self._memory) // _UNIT_BYTES
        self._cache = self._memory, self._starts, self._sizes
        self._end = 0
        self._writing = Lock()

    def finder(self, otherwise: Callable[[int, bytes], T]) -> Callable[[int, bytes], bytes | T]:
        """Return a function like ``get`` that knows empty subtrees, and calls ``otherwise`` for those that it lacks."""

        def find(path: int, expected: bytes) -> bytes | T:
            content = b"" if expected == EMPTY_ROOT else self.get(path, expected)
            return otherwise(path, expected) if content is None else content

        return compiled.finder(self._cache, find) if list_tree.IS_COMPILED else find

    def get(self, path: int, expected: bytes) -> bytes | None:
        """Return the content of a subtree if the cache has it with this hash."""
        slot = path % self._slot_count
        start, size = self._starts[slot], self._sizes[slot] * _UNIT_BYTES
        in_memory = start < self._memory_units
        try:
            if in_memory:  # One slice, so that no other thread writes between the head and the content.
                record = self._memory[start * _UNIT_BYTES : start * _UNIT_BYTES + size]
            else:
                record = os.pread(self._file, size, (start - self._memory_units) * _UNIT_BYTES)
            found, checksum, length = _HEAD.unpack_from(record)
        except (OSError, struct.error):
            return None
        content = record[_HEAD_BYTES : _HEAD_BYTES + length]
        is_whole = len(content) == length and (in_memory or crc32(found + content) == checksum)
        return content if found == expected and is_whole else None

    def put_all(self, subtrees: dict[int, Subtree]) -> None:
        """Store subtrees by their paths, as far as there is space for them."""
        if self._folder is None:
            return
        starts, sizes, memory, memory_units = self._starts, self._sizes, self._memory, self._memory_units
        with self._writing:
            if list_tree.IS_COMPILED:
                subtrees, self._end = compiled.store_records(self._cache, subtrees, self._end)
            for path, (value, content) in subtrees.items():
                slot, size = path % self._slot_count, _HEAD_BYTES + len(content)
                if size > sizes[slot] * _UNIT_BYTES and not self._grow(slot, len(content)):
                    continue
                if starts[slot] < memory_units:
                    at = starts[slot] * _UNIT_BYTES
                    memory[at : at + size] = _HEAD.pack(value, 0, len(content)) + content
                else:
                    record = _HEAD.pack(value, crc32(value + content), len(content)) + content
                    with suppress(OSError):  # Out of descriptors or space. The next record tries again.
                        os.pwrite(self._opened(), record, (starts[slot] - memory_units) * _UNIT_BYTES)

    def _opened(self) -> int:
        if self._file < 0:
            with TemporaryFile(dir=self._folder) as file:
                self._file = os.dup(file.fileno())
            weakref.finalize(self, os.close, self._file)
            if hasattr(os, "posix_fadvise"):
                os.posix_fadvise(self._file, 0, 0, os.POSIX_FADV_RANDOM)
        return self._file

    def _grow(self, slot: int, content_bytes: int) -> bool:
        """Give a slot new space, if any is left. Its old space is not reused."""
        # Space grows by four entries, so a slot moves at most three times.
        size = 1 + (content_bytes // _UNIT_BYTES + 3) // 4 * 4
        start = self._memory_units if self._end < self._memory_units < self._end + size else self._end
        if start >= _UNITS_MAX:
            return False
        self._starts[slot], self._sizes[slot], self._end = start, size, start + size
        return True

    def clear(self) -> None:
        """Free the memory and the disk space at once. Another thread may still use the cache."""
        with suppress(OSError):
            self._memory.madvise(mmap.MADV_DONTNEED)
            os.ftruncate(self._file, 0)


# --- Keeping the hashes for the next start ----------------------------------------------------------------------------
# A file keeps the hashes of the state's buckets, so that a ledger opens without reading its whole state.
#
# Nobody trusts this file: a ledger uses it only if its hashes lead to the root that the head's certificate covers.
# Nobody needs it either: while it cannot be read or written, the ledger works without it.
#
# The file is a list of changes. Each change has a count, the indexes of the changed buckets, and their hashes. The
# first one has all buckets with entries. The ledger appends another one for each block, before it writes the block to
# the database. So if the process is killed, the file ends with the head or with the block above it. Nothing is synced:
# after a power failure, the end may be missing, and the ledger then reads its whole state.


FILE_NAME = "state.hashes"
_COUNT_BYTES = 4
_INDEX_BYTES = 4
_ENTRY_BYTES = _INDEX_BYTES + HASH_BYTES
# About a hundred full blocks. Writing all hashes again takes as long as committing two.
_APPENDED_BYTES_MIN = 4 << 20
_MUST_BE_REPLACED = sys.maxsize


class BucketHashFile:
    """The file in the folder of one ledger, where LevelDB ignores it."""

    def __init__(self, ledger: Path) -> None:
        """Use the file of this ledger. It may be missing."""
        self._path = ledger / FILE_NAME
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

    def write(self, hashes: Mapping[int, bytes]) -> None:
        """Replace the file by the hashes of all buckets with entries."""
        new, data = self._path.with_suffix(".new"), _encode_change(hashes)
        try:
            new.write_bytes(data)
            new.replace(self._path)
        except OSError:
            self._appended_bytes = _MUST_BE_REPLACED
        else:
            self._first_bytes, self._appended_bytes = len(data), 0

    def append(self, changed: Mapping[int, bytes]) -> None:
        """Append the hashes that the next block changes."""
        data = _encode_change(changed)
        try:
            with self._path.open("ab") as file:
                file.write(data)
        except OSError:  # Out of descriptors, for example. That passes, and must not end the node.
            self._appended_bytes = _MUST_BE_REPLACED
        else:
            self._appended_bytes += len(data)

    @property
    def is_long(self) -> bool:
        """Whether the file has become so long, or lacks a change, that it should be written again."""
        return self._appended_bytes > max(self._first_bytes, _APPENDED_BYTES_MIN)


def _encode_change(hashes: Mapping[int, bytes]) -> bytes:
    count = len(hashes)
    return struct.pack(f">{1 + count}I", count, *hashes) + b"".join(hashes.values())


def _decode_change(entries: bytes) -> dict[int, bytes]:
    count = len(entries) // _ENTRY_BYTES
    hashes = struct.iter_unpack(f"{HASH_BYTES}s", entries[_INDEX_BYTES * count :])
    return {index: value for index, (value,) in zip(struct.unpack_from(f">{count}I", entries), hashes, strict=True)}


# --- Caching values, and buckets that do not split --------------------------------------------------------------------


# What Python needs for an entry besides its content.
BUCKET_OVERHEAD_BYTES = 100


class GenerationalCache:
    """A cache of two generations. When the young one is full, it becomes the old one, and the old one is dropped.

    A used entry moves into the young generation, so an entry is dropped only after it was not used for a whole
    generation. A hit in the young generation costs one dictionary lookup. The cache holds at most twice ``bytes_max``.

    Attributes:
        young: the young generation. It can be read without a lock, but lacks the entries of the old one.
    """

    def __init__(self, bytes_max: int) -> None:
        """Hold up to ``bytes_max`` in each generation."""
        self._bytes_max = bytes_max
        self._content_bytes = 0
        self.young: dict[int, bytes] = {}
        self._old: dict[int, bytes] = {}

    def get(self, index: int) -> bytes | None:
        """Return the content at an index, or None."""
        found = self.young.get(index)
        if found is None:
            found = self._old.get(index)
            if found is not None:
                self.put_all({index: found})
        return found

    def put_all(self, contents: Mapping[int, bytes]) -> None:
        """Store contents by index, replacing older ones."""
        replaced = filter(None, map(self.young.get, contents))
        self._content_bytes += sum(map(len, contents.values())) - sum(map(len, replaced))
        self.young.update(contents)
        if self._content_bytes + len(self.young) * BUCKET_OVERHEAD_BYTES > self._bytes_max:
            self._old, self.young, self._content_bytes = self.young, {}, 0


class _Values:
    """Caches entries in two generations, like ``GenerationalCache``, but with less work for each read and write.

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
            self.old, self._put_bytes = dict(self.young), 0
            self.young.clear()
