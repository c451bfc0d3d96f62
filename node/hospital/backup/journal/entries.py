"""The journal's stored format: chains, entries, and the files that hold them.

Entries are numbered from 1. Lists are plain MessagePack, and ``age`` encrypts to the setting ``backup_to``::

    tag(subject, content) = HMAC-SHA-256(the chain's secret, subject ‖ newline ‖ content)
    file  = _HEADER ‖ SHA-256(list) ‖ list
    list  = [age(tag("entry " ‖ decimal number, entry) ‖ entry), …]
    entry = [time in Unix ms, is behind, change]
"""

import hmac
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path

import msgspec
import pyrage
from msgspec import Struct, msgpack
from pyrage import x25519

from node.settings.config import Config
from node.settings.home import Home
from storage.journal import Change

_HEADER = b"caretrace.journal/3\n"
"""It rises with the store's version, so that no release replays rows that it would misread over an older backup."""
_KNOWN_HEADERS = (b"caretrace.journal/1\n", b"caretrace.journal/2\n", _HEADER)
_DIGEST_BYTES = 32


class JournalDamagedError(Exception):
    """A file or an entry is missing or cannot be used."""


class Void(Struct, frozen=True, array_like=True, tag="void"):
    """The change of an earlier entry was not committed."""

    number: int


class Entry(Struct, frozen=True, array_like=True):
    """One entry. A heartbeat has no change. If the journal ``is_behind``, nobody has waited for it."""

    time_ms: int
    is_behind: bool
    change: Change | Void | None


_ENTRY = msgpack.Decoder(Entry)


class Chain(Struct, frozen=True):
    """The secret of a chain. Anybody can encrypt to a public key, so entries are authenticated with it."""

    secret: bytes

    @property
    def name(self) -> str:
        """The name of its folder."""
        return self.tag(b"name", b"")[:8].hex()

    def tag(self, subject: bytes, content: bytes) -> bytes:
        """Authenticate a content."""
        return hmac.digest(self.secret, b"%b\n%b" % (subject, content), "sha256")

    def encrypt(self, number: int, entry: Entry, recipients: Sequence[x25519.Recipient]) -> bytes:
        """Return an entry as the spool and the files have it."""
        content = msgpack.encode(entry)
        return bytes(pyrage.encrypt(self.tag(b"entry %d" % number, content) + content, [*recipients]))

    def decrypt(self, number: int, encrypted: bytes, identities: Sequence[x25519.Identity]) -> Entry:
        """Return an entry.

        Raises:
            JournalDamagedError: it is not this chain's entry of that number.
        """
        try:
            plain = pyrage.decrypt(encrypted, [*identities])
            content = plain[_DIGEST_BYTES:]
            if not hmac.compare_digest(plain[:_DIGEST_BYTES], self.tag(b"entry %d" % number, content)):
                raise JournalDamagedError("was not written by this node")
            return _ENTRY.decode(content)
        except pyrage.DecryptError, msgspec.DecodeError:
            raise JournalDamagedError("cannot be decrypted") from None


def chain_file(home: Home) -> Path:
    """Return the file with the chain's secret. It is in ``keys``, so each backup has it."""
    return home.key_file.with_name("journal.json")


def load_chain(home: Home) -> Chain | None:
    """Return a home's chain; None if it has no usable one."""
    try:
        return msgspec.json.decode(chain_file(home).read_bytes(), type=Chain)
    except OSError, ValueError:
        return None


def roots_of(home: Home, config: Config) -> dict[str, Path]:
    """Return the folders with which the names in changes begin. The first that contains a file names it."""
    vault = {"vault": home.resolve(config.vault)} if isinstance(config.vault, str) else {}
    return {"datakeys": home.resolve(config.data_keys), "trade": home.resolve(config.trade), **vault, "home": home.path}


def encode_file(entries: Sequence[bytes]) -> bytes:
    """Return a file with encrypted entries. Its checksum needs no key."""
    content = msgpack.encode(entries)
    return _HEADER + sha256(content).digest() + content


def decode_file(data: bytes) -> list[bytes]:
    """Return the encrypted entries of a file.

    Raises:
        JournalDamagedError: it is damaged, or of a later format.
    """
    digest, content = data[len(_HEADER) :][:_DIGEST_BYTES], data[len(_HEADER) + _DIGEST_BYTES :]
    if not data.startswith(_KNOWN_HEADERS):
        raise JournalDamagedError("is damaged, or of a newer release")
    try:
        if sha256(content).digest() == digest:
            return msgpack.decode(content, type=list[bytes])
    except msgspec.DecodeError:
        pass
    raise JournalDamagedError("is damaged")
