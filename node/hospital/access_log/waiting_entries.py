"""Brings the accesses of commands that run without a node into the access log.

``source test`` and ``source export`` read the EHR with the node's credentials, also while it is stopped. They cannot
open the log, so they leave a file in the home. It is encrypted to the member's public key, and the node turns it into
daily entries of the time at which the command ran.
"""

from collections.abc import Sequence
from pathlib import Path
from secrets import token_hex

import msgspec

from caretrace.keys.encryption import open_at_rest, seal_at_rest
from caretrace.keys.private_file import write_private
from caretrace.paths import glob
from node.hospital.access_log.viewers import Viewer

_SUBJECT = b"waiting entries"
_SUFFIX = ".entries"


class WaitingEntries(msgspec.Struct, frozen=True):
    """What one command has shown. A patient is an MRN, or ``|ID`` for a Patient resource whose MRN it did not get."""

    viewer: Viewer
    what: str
    time_ms: int
    patients: Sequence[str]


def leave_waiting_entries(folder: Path, encryption_key: bytes, entries: WaitingEntries) -> None:
    """Leave entries for the node. They are on disk when this returns.

    Raises:
        OSError: they cannot be written.
    """
    folder.mkdir(mode=0o700, exist_ok=True)
    if entries.patients:
        encrypted = seal_at_rest(encryption_key, msgspec.msgpack.encode(entries), _SUBJECT)
        write_private(folder / f"{entries.time_ms:015}-{token_hex(8)}{_SUFFIX}", encrypted, replace=False)


def waiting_files(folder: Path) -> list[Path]:
    """Return the files that are complete, the oldest first."""
    return sorted(glob(folder, f"*{_SUFFIX}"))


def read_waiting_entries(path: Path, encryption_secrets: Sequence[bytes]) -> WaitingEntries:
    """Decrypt a file.

    Raises:
        OSError, SealError, msgspec.DecodeError: it cannot be read, or is damaged.
    """
    return msgspec.msgpack.decode(open_at_rest(encryption_secrets, path.read_bytes(), _SUBJECT), type=WaitingEntries)
