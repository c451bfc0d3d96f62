"""Encrypts the texts of a hospital's access log at rest. Checkpoints and proofs are made of the plain texts."""

import hmac
import logging
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from nacl.secret import Aead

from node.hospital.access_log.entries import Line

DAMAGED = "(damaged)"
"""Stands for a text that does not decrypt. Its entry then fails the check against its checkpoint."""

_BLOCK_BYTES = 16
_CACHED = 1 << 14

Stored = str | bytes
"""A text in a file: encrypted bytes, or a string that release 0.5.0 has written."""
Details = tuple[str, str, str, str]
"""An entry's ``act``, ``what``, ``purpose`` and ``outcome``."""

_DETAILS: msgspec.msgpack.Decoder[Details] = msgspec.msgpack.Decoder(Details)

log = logging.getLogger("caretrace.own_log")


class LogCipher:
    """The keys of one log. Equal texts give equal bytes (AES-SIV), so SQLite can still look them up.

    Attributes:
        key: the log's key, from which the others are derived.
        secrets: encrypts the table of staff, and in files of release 0.5.0 also secrets, complaints and verdicts.
    """

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.secrets = Aead(key)
        self._siv = AESSIV(hmac.digest(key, b"texts", "sha512"))
        self._text = lru_cache(_CACHED)(self._open_text)
        self._details = lru_cache(_CACHED)(self._open_details)

    def encrypt(self, content: bytes) -> bytes:
        """Encrypt bytes. Padding hides their exact length."""
        return self._siv.encrypt(content + b"\x80" + bytes(-(len(content) + 1) % _BLOCK_BYTES), None)

    def decrypt(self, content: bytes) -> bytes:
        """Return what ``encrypt`` was given.

        Raises:
            InvalidTag: the bytes were changed, or belong to another log.
        """
        return self._siv.decrypt(content, None).rstrip(b"\0")[:-1]

    def encrypt_text(self, text: Stored) -> Stored:
        """Encrypt a text for storage. An empty one stays empty."""
        return self.encrypt(text.encode()) if text and isinstance(text, str) else text

    def decrypt_text(self, text: Stored) -> str:
        """Decrypt a stored text. A plaintext of release 0.5.0 is returned unchanged."""
        return text if isinstance(text, str) else self._text(text)

    def encrypt_details(self, act: str, what: Stored, purpose: str, outcome: str) -> bytes:
        """Return an entry's column ``what``. It has all four texts, and the other three columns stay empty."""
        return what if isinstance(what, bytes) else self.encrypt(msgspec.msgpack.encode((act, what, purpose, outcome)))

    def decrypt_details(self, act: str, what: Stored, purpose: str, outcome: str) -> Details:
        """Return the texts in these four columns of an entry."""
        return (act, what, purpose, outcome) if isinstance(what, str) else self._details(what)

    def decrypt_entry(self, row: Sequence[Any]) -> Line:
        """Decrypt a stored row into an entry."""
        time_ms, who, name, *details, source = row
        return Line.of_row(
            (time_ms, self.decrypt_text(who), self.decrypt_text(name), *self.decrypt_details(*details), source)
        )

    def digest(self, text: str) -> bytes:
        """Return a keyed digest, under which a text can be looked up."""
        return hmac.digest(self.key, b"index" + text.encode(), "sha256")

    def of_patient(self, secret: bytes) -> Aead:
        """Return the cipher for texts about one patient. It is lost with their secret."""
        return Aead(hmac.digest(self.key, b"officer" + secret, "sha256"))

    def _open_text(self, text: bytes) -> str:
        try:
            return self.decrypt(text).decode()
        except InvalidTag, ValueError:
            return _damaged()

    def _open_details(self, what: bytes) -> Details:
        try:
            return _DETAILS.decode(self.decrypt(what))
        except InvalidTag, ValueError:
            return "", _damaged(), "", ""


def _damaged() -> str:
    log.error("a text in the access log is damaged; caretrace audit verify-log names its checkpoint")
    return DAMAGED
