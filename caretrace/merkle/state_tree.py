"""The tree over the state: 16-ary, over the SHA-256 of the keys (docs/spec/state.md).

The first ``depth`` hexadecimal digits of a key's hash name its bucket. Genesis fixes the depth. The hash of a bucket is
the RFC 6962 root over its entries, sorted by key hash. The hash of a node is ``SHA-256(0x02 || its 16 children)``. The
prefixes 0x00, 0x01 and 0x02 separate entries, nodes within a bucket, and nodes above the buckets.

From protocol version 3 on, buckets split: one with more than 16 entries is a node, whose children divide the entries by
the next digit, and so on. Only the entries decide the shape. A *path* names a subtree: it is the number whose
hexadecimal digits are a 1 followed by the digits that the subtree's key hashes begin with.

The tree is updated once per block with all its writes. It keeps the hashes down to the depth of genesis in memory
(2 MiB at depth 4), and loads everything below when it needs it.
"""

import struct
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from caretrace.merkle import list_tree
from caretrace.merkle.list_tree import digest

if list_tree.IS_COMPILED:
    from caretrace.merkle import compiled

HASH_BYTES = list_tree.HASH_BYTES
FANOUT = 16
DEPTH_MAX = 5
# A snapshot has 4096 chunks ("parts"). With a million entries, each has about 50 KiB.
PART_DIGITS_MAX = 3
SPLITS_SINCE = 3
BUCKET_ENTRIES_MAX = 16
NODE_PREFIX = b"\x02"
_FAMILY_BYTES = FANOUT * HASH_BYTES
_BUCKET_BYTES_MAX = BUCKET_ENTRIES_MAX * 2 * HASH_BYTES
# The content of a node is what is hashed: the prefix and its children. No bucket has this length.
NODE_BYTES = 1 + _FAMILY_BYTES
_HIGH_DIGIT = bytes(byte >> 4 for byte in range(256))
_LOW_DIGIT = bytes(byte & 15 for byte in range(256))

# The content of a bucket: the hashes of its keys, in order, followed by the leaf hashes of the same entries.
Bucket = bytes
# The hash and the content of a bucket or a node.
Subtree = tuple[bytes, bytes]
# Returns the content of the subtree with this path and this hash.
LoadSubtree = Callable[[int, bytes], bytes]


def entry_leaf(key_hash: bytes, value_hash: bytes) -> bytes:
    """Return the leaf hash of one entry of the state (RFC 6962, 2.1)."""
    return digest(b"\x00" + key_hash + value_hash)


def entry_leaves(writes: Mapping[bytes, bytes | None]) -> dict[bytes, bytes | None]:
    """Return the leaf hashes of values by the hashes of their keys, in the same order. None stays None."""
    if list_tree.IS_COMPILED:
        return compiled.entry_leaves(dict(writes))
    hashed = zip(map(digest, writes), writes.values(), strict=True)
    return {key_hash: None if value is None else entry_leaf(key_hash, digest(value)) for key_hash, value in hashed}


def bucket_index(key_hash: bytes, depth: int) -> int:
    """Return the index of a key's bucket, of ``16 ** depth``."""
    return int.from_bytes(key_hash[:3], "big") >> (24 - 4 * depth)


def make_bucket(leaves: Mapping[bytes, bytes]) -> Bucket:
    """Build a bucket from leaf hashes by key hash."""
    keys = sorted(leaves)
    return b"".join(keys) + b"".join([leaves[key] for key in keys])


def bucket_root(bucket: Bucket) -> bytes:
    """Return the RFC 6962 root over the bucket's leaf hashes."""
    half = len(bucket) // 2
    if list_tree.IS_COMPILED:
        return compiled.root(bucket[half:])
    return list_tree.root([bucket[at : at + HASH_BYTES] for at in range(half, len(bucket), HASH_BYTES)])


def split(path: int, bucket: Bucket, below: dict[int, Subtree]) -> Subtree:
    """Return the subtree at a path with these entries, where buckets split. Add its descendants to ``below``."""
    if len(bucket) <= _BUCKET_BYTES_MAX:
        return bucket_root(bucket), bucket
    half = len(bucket) // 2
    digits = digit_count(path)
    next_digits = bucket[digits // 2 : half : HASH_BYTES].translate(_LOW_DIGIT if digits % 2 else _HIGH_DIGIT)
    node = NODE_PREFIX
    start = 0
    for digit in range(FANOUT):
        stop = start + next_digits.count(digit) * HASH_BYTES
        if stop == start:
            node += list_tree.EMPTY_ROOT
            continue
        child = path * FANOUT + digit
        below[child] = split(child, bucket[start:stop] + bucket[half + start : half + stop], below)
        node += below[child][0]
        start = stop
    return digest(node), node


def digit_count(path: int) -> int:
    """Return how many digits of a key hash a path has."""
    return path.bit_length() // 4


def path_bounds(first: int, last: int) -> tuple[bytes, bytes | None]:
    """Return the lowest key hash of one subtree, and the lowest after another one of the same level, if any."""
    bits = first.bit_length() - 1
    level = 1 << bits
    shift = 8 * HASH_BYTES - bits
    start = (first - level) << shift
    stop = (last + 1 - level) << shift
    return start.to_bytes(HASH_BYTES, "big"), None if stop >> 8 * HASH_BYTES else stop.to_bytes(HASH_BYTES, "big")


def child_towards(path: int, node: bytes, key_hash: bytes) -> tuple[int, bytes]:
    """Return the path and the hash of the node's child that a key belongs to."""
    digits = path.bit_length() >> 2
    digit = key_hash[digits >> 1] & 15 if digits & 1 else key_hash[digits >> 1] >> 4
    at = 1 + digit * HASH_BYTES
    return path * FANOUT + digit, node[at : at + HASH_BYTES]


def node_hash(children: bytes | bytearray) -> bytes:
    """Return the hash of a node from its 16 children, 512 bytes."""
    return digest(NODE_PREFIX + children)


def part_digits(depth: int) -> int:
    """Return how many digits of the key hash identify a snapshot chunk ("part"), a subtree of the state."""
    return min(depth, PART_DIGITS_MAX)


def part_count(depth: int) -> int:
    """Return the number of chunks in a snapshot of the state."""
    return 1 << 4 * part_digits(depth)


def part_root(leaves: Mapping[bytes, bytes], depth: int, *, splits: bool = False) -> bytes:
    """Return the hash of a snapshot chunk, from its leaf hashes by key hash."""
    buckets: dict[int, dict[bytes, bytes]] = {}
    width = 1 << 4 * (depth - part_digits(depth))
    for key_hash, leaf in leaves.items():
        buckets.setdefault(bucket_index(key_hash, depth) % width, {})[key_hash] = leaf
    made = [make_bucket(buckets.get(place, {})) for place in range(width)]
    # The hash of a subtree depends on the length of its path, but not on its digits.
    level = b"".join(split(FANOUT**depth, bucket, {})[0] if splits else bucket_root(bucket) for bucket in made)
    while len(level) > HASH_BYTES:
        level = _above(level)
    return level


def root_of_parts(hashes: bytes) -> bytes:
    """Return the root of a state from the hashes of its snapshot chunks, in order."""
    while len(hashes) > HASH_BYTES:
        hashes = _above(hashes)
    return hashes


def _above(level: bytes | bytearray) -> bytes:
    return b"".join(node_hash(level[at : at + _FAMILY_BYTES]) for at in range(0, len(level), _FAMILY_BYTES))


@dataclass(frozen=True, slots=True)
class PreparedTree:
    """The tree after a set of writes. Nothing is changed until ``apply``, so it can be dropped.

    ``subtrees`` has the changed buckets and nodes at the depth of genesis and below, by path. ``levels`` has the
    changed hashes of each level from the depth of genesis upwards, by ascending index.
    """

    base: bytes
    root: bytes
    subtrees: dict[int, Subtree]
    levels: tuple[dict[int, bytes], ...]


class StateTree:
    """The hashes of the tree down to the depth of genesis. Computes how a set of writes changes them."""

    def __init__(self, depth: int, load: LoadSubtree = lambda _path, _hash: b"", *, splits: bool = False) -> None:
        """Create the tree of an empty state. ``load`` finds the subtrees that earlier writes have left."""
        assert 1 <= depth <= DEPTH_MAX, "genesis bounds the depth"
        self.depth = depth
        self.bucket_count = FANOUT**depth
        self.splits = splits
        self._load = load
        # Level 0 holds the hashes of the buckets, the last one the 16 children of the root.
        self._levels: list[bytearray] = []
        current = list_tree.EMPTY_ROOT
        for height in range(depth, 0, -1):
            self._levels.append(bytearray(current * FANOUT**height))
            current = node_hash(current * FANOUT)
        self.root = current

    def fill(self, buckets: Iterable[tuple[int, Bucket]]) -> None:
        """Set all buckets of a new tree that are not empty, and compute the hashes above them once."""
        assert not self.splits, "the caller splits buckets, because it must keep the subtrees"
        self.restore((index, bucket_root(bucket)) for index, bucket in buckets)

    def restore(self, hashes: Iterable[tuple[int, bytes]]) -> None:
        """Do the same as ``fill``, from the hashes of the buckets."""
        self.apply(self._with_parents(dict(sorted(hashes)), {}))

    def prepare(self, leaves: Mapping[bytes, bytes | None]) -> PreparedTree:
        """Compute the tree after these changes: leaf hashes by key hash, None for a deleted entry."""
        subtrees: dict[int, Subtree] = {}
        if list_tree.IS_COMPILED:
            hashes = compiled.changed_subtrees(
                dict(leaves), self.depth, self._levels[0], self._load, self.splits, split, _merged, subtrees
            )
        else:
            hashes = self._changed_subtrees(leaves, subtrees)
        return self._with_parents(hashes, subtrees)

    def _with_parents(self, hashes: dict[int, bytes], subtrees: dict[int, Subtree]) -> PreparedTree:
        levels = []
        for level in self._levels:
            levels.append(hashes)
            hashes = (compiled.changed_parents if list_tree.IS_COMPILED else _changed_parents)(level, hashes)
        return PreparedTree(self.root, hashes.get(0, self.root), subtrees, tuple(levels))

    def _changed_subtrees(self, leaves: Mapping[bytes, bytes | None], subtrees: dict[int, Subtree]) -> dict[int, bytes]:
        """Add the changed subtrees to ``subtrees``. Return their hashes at the depth of genesis, by ascending index."""
        # The path of bucket 0 at the depth of genesis. Paths from ``2 * first`` on are below that depth.
        first = self.bucket_count
        load = self._load
        changed: dict[int, bytes] = {}
        # The nodes above a deleted entry. They may fit into one bucket again.
        shrunk: set[int] = set()
        for key_hash, leaf in leaves.items():
            path = first + bucket_index(key_hash, self.depth)
            content = changed[path] if path in changed else load(path, self.bucket_hash(path - first))
            while len(content) == NODE_BYTES:
                changed[path] = content
                if leaf is None:
                    shrunk.add(path)
                path, value = child_towards(path, content, key_hash)
                content = changed[path] if path in changed else load(path, value)
            changed[path] = _changed(content, key_hash, leaf)
        for path in sorted(changed, reverse=True):  # Children come before their parents.
            content = _merged(path, changed[path], subtrees, load) if path in shrunk else changed[path]
            if len(content) == NODE_BYTES:
                subtrees[path] = digest(content), content
            else:
                subtrees[path] = split(path, content, subtrees) if self.splits else (bucket_root(content), content)
            if path >= 2 * first:
                parent = changed[path >> 4]
                at = 1 + (path & 15) * HASH_BYTES
                changed[path >> 4] = parent[:at] + subtrees[path][0] + parent[at + HASH_BYTES :]
        return {path - first: subtrees[path][0] for path in sorted(changed) if path < 2 * first}

    def apply(self, prepared: PreparedTree) -> None:
        """Make the prepared tree the current one. It must have been prepared on this tree."""
        assert prepared.base == self.root, "the tree was prepared on another state"
        for level, hashes in zip(self._levels, prepared.levels, strict=True):
            (compiled.set_hashes if list_tree.IS_COMPILED else _set_hashes)(level, hashes)
        self.root = prepared.root

    def part_hashes(self) -> bytes:
        """Return the hashes of all snapshot chunks, in order."""
        return bytes(self._levels[self.depth - part_digits(self.depth)])

    def hashes(self) -> dict[int, bytes]:
        """Return the hashes of all buckets that have entries, by index."""
        buckets = self._levels[0]
        empty = list_tree.EMPTY_ROOT * FANOUT
        used = (at for at in range(0, len(buckets), _FAMILY_BYTES) if not buckets.startswith(empty, at))
        return {
            index: value
            for at in used
            for index, value in enumerate(struct.unpack_from(f"{HASH_BYTES}s" * FANOUT, buckets, at), at // HASH_BYTES)
            if value != list_tree.EMPTY_ROOT
        }

    def bucket_hash(self, index: int) -> bytes:
        """Return the hash of one bucket."""
        return bytes(self._levels[0][index * HASH_BYTES : (index + 1) * HASH_BYTES])

    def bucket_hashes(self, first: int, after: int) -> bytearray:
        """Return the hashes of some buckets, joined."""
        return self._levels[0][first * HASH_BYTES : after * HASH_BYTES]

    def families_of(self, index: int) -> tuple[bytes, ...]:
        """Return the groups of 16 siblings on the way from a bucket to the root, beginning with the bucket's own."""
        families = []
        for level in self._levels:
            index //= FANOUT
            families.append(bytes(level[index * _FAMILY_BYTES : (index + 1) * _FAMILY_BYTES]))
        return tuple(families)


def _changed(bucket: Bucket, key_hash: bytes, leaf: bytes | None) -> Bucket:
    half = len(bucket) // 2
    at = 0
    while at < half and bucket[at : at + HASH_BYTES] < key_hash:
        at += HASH_BYTES
    after = at + HASH_BYTES if at < half and bucket[at : at + HASH_BYTES] == key_hash else at
    if leaf is None:
        key_hash = leaf = b""
    return bucket[:at] + key_hash + bucket[after : half + at] + leaf + bucket[half + after :]


def _merged(path: int, node: bytes, below: Mapping[int, Subtree], load: LoadSubtree) -> bytes:
    """Return a node's entries as one bucket if they fit into one. Otherwise return the node."""
    key_hashes = leaves = b""
    for digit in range(FANOUT):
        child = path * FANOUT + digit
        at = 1 + digit * HASH_BYTES
        content = below[child][1] if child in below else load(child, node[at : at + HASH_BYTES])
        if len(content) == NODE_BYTES or 2 * len(leaves) + len(content) > _BUCKET_BYTES_MAX:
            return node
        key_hashes += content[: len(content) // 2]
        leaves += content[len(content) // 2 :]
    return key_hashes + leaves


def _changed_parents(level: bytearray, hashes: dict[int, bytes], /) -> dict[int, bytes]:
    """Return the hashes of the parents, if these hashes of a level change."""
    families: dict[int, bytearray] = {}
    for index, value in hashes.items():
        parent, place = divmod(index, FANOUT)
        if parent not in families:
            families[parent] = level[parent * _FAMILY_BYTES : (parent + 1) * _FAMILY_BYTES]
        families[parent][place * HASH_BYTES : (place + 1) * HASH_BYTES] = value
    return {parent: node_hash(family) for parent, family in families.items()}


def _set_hashes(level: bytearray, hashes: dict[int, bytes], /) -> None:
    for index, value in hashes.items():
        level[index * HASH_BYTES : (index + 1) * HASH_BYTES] = value
