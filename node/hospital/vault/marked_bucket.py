"""Notices that the settings name the wrong bucket or prefix, in which every record would seem to be missing.

The node puts a marker with its name and network below its prefix, and a row about it into its store. If there is a row
but no marker, or the marker of another node, the bucket counts as a missing disk.
"""

from typing import Literal

from node.hospital.vault.errors import BlobNotFoundError, DiskMissingError, StoreMismatchError, VaultUnreachableError
from node.hospital.vault.mounts import MARKER
from node.hospital.vault.store import CustodyStore
from node.hospital.vault.table_rules import NO_NAMES, Drop, Key
from node.hospital.vault.tables import PlainTable
from node.hospital.vault.vault import BlobBackend, BlobFileWriter

_MARKER_BYTES_MAX = 1024
_VAULT = b"vault"


class OwnershipCheckedBucket:
    """A bucket that can only be used while it is this node's. Each call may raise ``StoreMismatchError``.

    Attributes:
        state: what the last check has found, or ``unknown`` before the first. A ``marked`` bucket has this node's
            marker. An ``unmarked`` one never had it, and is used until ``records.store.scrubbing`` has looked for
            records there. A ``wrong`` one has another marker, has lost its own, or has none of those records.
    """

    def __init__(self, bucket: BlobBackend, url: str, store: CustodyStore, member: str, chain_id: bytes) -> None:
        self._bucket = bucket
        self._url = url
        self._notes = _MARKED.rows(store)
        self._marker = f"CareTrace keeps the records of {member} here, in network {chain_id.hex()}.\n".encode()
        self._is_doubted = False
        self.state: Literal["unknown", "marked", "unmarked", "wrong"] = "unknown"

    def check(self) -> None:
        """Check that the bucket answers, and is this node's."""
        found = self._read_marker()
        is_noted = self._notes.get(_VAULT) is not None
        if found == self._marker:
            if not is_noted:
                self._notes.put(_VAULT, b"\x01")
            self.state = "marked"
        elif found is None and not is_noted and not self._is_doubted:
            self.state = "unmarked"
        else:
            self.state = "wrong"
            raise self._mismatch(found)

    def mark(self) -> None:
        """Declare that this is the right bucket, unless it has the marker of another node."""
        if self._read_marker() is None:
            file = self._bucket.begin(MARKER)
            try:
                file.write(self._marker)
                file.keep()
            finally:
                file.abandon()
        self.check()

    def mark_suspect(self) -> None:
        """Record that an unmarked bucket has none of the records that the node has looked for."""
        self._is_doubted = True
        self.state = "wrong"

    def require(self) -> None:
        """Raise ``StoreMismatchError`` if the last check has shown that the bucket is wrong, and it still is."""
        if self.state == "wrong":
            self.check()

    def begin(self, name: str) -> BlobFileWriter:
        """Begin a file of any length."""
        return self._checked().begin(name)

    def size_bytes(self, name: str) -> int:
        """Return a file's length."""
        return self._checked().size_bytes(name)

    def read(self, name: str, offset: int, length_max: int) -> bytes:
        """Return up to ``length_max`` bytes; fewer only at the end."""
        return self._checked().read(name, offset, length_max)

    def remove(self, name: str) -> None:
        """Remove a file for good."""
        try:
            self._checked()
        except VaultUnreachableError as error:
            # A bucket that does not answer records the removal, and repeats it later.
            if isinstance(error, DiskMissingError) or self.state == "wrong":
                raise
        self._bucket.remove(name)

    def tidy(self) -> None:
        """Remove the files of broken writers."""
        self._checked().tidy()

    def _checked(self) -> BlobBackend:
        if self.state in ("unknown", "wrong"):
            self.check()
        return self._bucket

    def _read_marker(self) -> bytes | None:
        try:
            # A listing first, because only its errors tell a missing bucket from a missing object.
            self._bucket.size_bytes(MARKER)
            return self._bucket.read(MARKER, 0, _MARKER_BYTES_MAX)
        except BlobNotFoundError:
            return None

    def _mismatch(self, found: bytes | None) -> StoreMismatchError:
        what = "has the marker of another node" if found else "does not have this node's marker and records"
        return StoreMismatchError(f"{self._url} {what}: check vault.url (docs/operating/repair.md, A wrong bucket)")


_MARKED = PlainTable(
    "marked",
    Key[bytes]("`vault`"),
    bytes,
    content="says that the bucket has this node's marker",
    on_damage="fail",
    at_merger=Drop("the successor has its own"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
