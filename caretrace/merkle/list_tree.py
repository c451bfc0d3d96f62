"""Trees over lists (RFC 6962, section 2.1): a block's transactions, its outcomes, and the history of the chain.

Leaves and inner nodes are hashed with different prefixes, so that nobody can present an inner node as a leaf. All
functions are pure. Sizes and indexes count leaves, and hashes have 32 bytes.

``caretrace/merkle/compiled.c`` repeats the hot loops of this module and of the state. The Python defines the results.
"""

from collections.abc import Iterable, Sequence
from hashlib import sha256

# The beginning of the SHA-256 of compiled.c. A build from any other source is not used.
COMPILED_SOURCE = "1ed25f10df164b8e"
try:
    from caretrace.merkle import compiled
except ImportError:
    IS_COMPILED = False
else:
    IS_COMPILED = compiled.SOURCE == COMPILED_SOURCE

HASH_BYTES = 32
EMPTY_ROOT = sha256(b"").digest()
PATH_HASHES_MAX = 64


class ProofError(Exception):
    """A path does not connect the leaf with the root."""

    code = "proof.invalid"


def _digest(data: bytes | bytearray, /) -> bytes:
    return sha256(data).digest()


# SHA-256 of a short input. Use hashlib for long ones, because it lets other threads run.
digest = compiled.digest if IS_COMPILED else _digest  # type: ignore[possibly-undefined]


def leaf_hash(data: bytes) -> bytes:
    """Hash one entry of a list as a leaf (RFC 6962, 2.1: ``SHA-256(0x00 || entry)``)."""
    return digest(b"\x00" + data)


def node_hash(left: bytes, right: bytes) -> bytes:
    """Hash two children into their parent (RFC 6962, 2.1: ``SHA-256(0x01 || left || right)``)."""
    return digest(b"\x01" + left + right)


def root(leaves: Sequence[bytes]) -> bytes:
    """Return the tree head over leaf hashes, in order.

    This pairs nodes level by level and moves an odd last node up. The result equals RFC 6962's recursive split at the
    largest power of two.
    """
    if IS_COMPILED and set(map(len, leaves)) == {HASH_BYTES}:
        return compiled.root(b"".join(leaves))
    if not leaves:
        return EMPTY_ROOT
    level: Sequence[bytes] = leaves
    while len(level) > 1:
        level = _parents(level)
    return level[0]


def _parents(level: Sequence[bytes]) -> list[bytes]:
    paired = [digest(b"\x01" + level[i] + level[i + 1]) for i in range(0, len(level) - 1, 2)]
    if len(level) % 2:
        paired.append(level[-1])
    return paired


def levels(leaves: Sequence[bytes]) -> tuple[Sequence[bytes], ...]:
    """Return all nodes of a tree, from the leaves to the root. Use it to get many paths."""
    built = [leaves]
    while len(built[-1]) > 1:
        built.append(_parents(built[-1]))
    return tuple(built)


def path_in(tree: Sequence[Sequence[bytes]], index: int) -> tuple[bytes, ...]:
    """Return the audit path of one leaf (RFC 6962, 2.1.1) in a tree made by ``levels``, beginning with its sibling."""
    assert 0 <= index < len(tree[0]), "the tree has no such leaf"
    path = []
    for level in tree[:-1]:
        sibling = index ^ 1
        if sibling < len(level):
            path.append(level[sibling])
        index //= 2
    return tuple(path)


def inclusion_path(leaves: Sequence[bytes], index: int) -> tuple[bytes, ...]:
    """Return the audit path of one leaf (RFC 6962, 2.1.1), from the leaf's sibling upwards."""
    return path_in(levels(leaves), index)


def root_from_path(leaf: bytes, index: int, size: int, path: Sequence[bytes]) -> bytes:
    """Compute the root from a leaf and its audit path (RFC 9162, 2.1.3.2).

    The caller compares it with a trusted root. ``size`` must come from a trusted source too, because a path does not
    prove the size of its tree.

    Raises:
        ProofError: index, size and length of the path do not match.
    """
    if not 0 <= index < size:
        raise ProofError(f"leaf {index} is not in a tree of {size}")
    last = size - 1
    current = leaf
    remaining = list(path)
    while last > 0:
        if index % 2 or index < last:
            if not remaining:
                raise ProofError("the path is too short")
            sibling = remaining.pop(0)
            current = node_hash(sibling, current) if index % 2 else node_hash(current, sibling)
        index //= 2
        last //= 2
    if remaining:
        raise ProofError("the path is too long")
    return current


class Frontier:
    """The right edge of a growing tree. It is enough to append leaves and to compute the root, in O(log n) space.

    It holds one root for each complete subtree, largest first. They correspond to the binary digits of the size.
    """

    def __init__(self, size: int = 0, peaks: Iterable[bytes] = ()) -> None:
        """Continue a tree of ``size`` leaves. ``peaks`` are the roots of its complete subtrees, largest first."""
        self.size = size
        self.peaks = list(peaks)
        assert len(self.peaks) == size.bit_count(), "one peak for each binary digit of the size"

    def append(self, leaf: bytes) -> None:
        """Add one leaf hash at the right."""
        self.peaks.append(leaf)
        carry = self.size
        while carry & 1:
            right = self.peaks.pop()
            left = self.peaks.pop()
            self.peaks.append(node_hash(left, right))
            carry >>= 1
        self.size += 1

    def root(self) -> bytes:
        """Return the root over all leaves so far."""
        if not self.peaks:
            return EMPTY_ROOT
        current = self.peaks[-1]
        for peak in reversed(self.peaks[:-1]):
            current = node_hash(peak, current)
        return current

    def copy(self) -> Frontier:
        """Return an independent copy, to compute a root with leaves that may be dropped later."""
        return Frontier(self.size, self.peaks)
