"""The keys of an archive.

Segments outlive the backup key that was in use when they were written. So each is also encrypted to an archive key
in the home's ``keys``, which every later set carries. The node may read that key: it has the ledger anyway.
"""

import errno
from collections.abc import Iterable, Sequence
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import pyrage
from pyrage import x25519

from caretrace.keys.keyfile import load_key_file
from caretrace.keys.private_file import write_private
from caretrace.paths import glob
from node.hospital.backup.ledger.segments import UNENCRYPTED
from node.settings.home import Home


class ArchiveEncryption(NamedTuple):
    """The recipients and the tag of new segments, and the tags of all segments that a restore could decrypt."""

    recipients: Sequence[x25519.Recipient]
    tag: str
    readable_tags: frozenset[str]


NO_ENCRYPTION = ArchiveEncryption((), UNENCRYPTED, frozenset([UNENCRYPTED]))


def prepare_encryption(home: Home, recipients: Sequence[x25519.Recipient]) -> ArchiveEncryption:
    """Choose the keys of new segments. New recipients or node keys get a new archive key: the old may be stolen.

    Raises:
        KeyFileError: the home has lost the node's keys.
    """
    node_keys = load_key_file(home.key_file).public.values()
    path = home.key_file.with_name(f"archive-{_tag([*recipients, *map(bytes.hex, node_keys)])}.key")
    current = _read_key(path) or _create_key(path)
    readable_tags = frozenset([_tag(recipients), *(_tag([key.to_public()]) for key in load_archive_keys(home))])
    if current is None:
        return ArchiveEncryption(recipients, _tag(recipients), readable_tags)
    return ArchiveEncryption([*recipients, current.to_public()], _tag([current.to_public()]), readable_tags)


def load_archive_keys(home: Home) -> list[x25519.Identity]:
    """Return a home's archive keys. A damaged one is left out, so the next backup writes its segments again."""
    return list(filter(None, map(_read_key, glob(home.key_file.parent, "archive-*.key"))))


def _read_key(path: Path) -> x25519.Identity | None:
    try:
        return x25519.Identity.from_str(path.read_text("ascii").strip())
    except FileNotFoundError, UnicodeDecodeError, pyrage.IdentityError:
        return None


def _create_key(path: Path) -> x25519.Identity | None:
    """Return a new key; None if the home is read-only, as a snapshot is."""
    key = x25519.Identity.generate()
    try:
        write_private(path, f"{key}\n".encode(), replace=True)
    except OSError as error:
        if error.errno not in (errno.EROFS, errno.EACCES):
            raise
        return None
    return key


def _tag(public_keys: Iterable[object]) -> str:
    return sha256(" ".join(sorted(map(str, public_keys))).encode()).hexdigest()[:8]
