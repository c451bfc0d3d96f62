"""Encrypts the secrets of a backup to public keys, in the ``age`` format.

The machine that creates backups cannot decrypt them. The private key is an ``age`` file too, under a passphrase.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

import pyrage
from pyrage import passphrase as by_passphrase
from pyrage import x25519

from caretrace.keys.private_file import PrivateFileError, read_private, write_private
from caretrace.text import EncodingError, decode_text
from node.hospital.backup.sets import BackupError

_KEY_BYTES_MAX = 64 * 1024
_AGE_HEADER = b"age-encryption.org/"
_AGE_ARMOR = b"-----BEGIN AGE ENCRYPTED FILE-----"
_ESTIMATES_MAX = 50


def create_backup_key(path: Path, passphrase: bytes | None) -> str:
    """Write a new private backup key, mode 0600. Return its public key, to which backups are encrypted.

    Raises:
        BackupError: the name is taken.
    """
    identity = x25519.Identity.generate()
    text = f"# public key: {identity.to_public()}\n{identity}\n"
    data = text.encode() if passphrase is None else by_passphrase.encrypt(text.encode(), _passphrase_text(passphrase))
    try:
        write_private(path, data, replace=False)
    except FileExistsError:
        raise BackupError("keyfile.exists", f"{path} already exists; keys are never overwritten") from None
    return str(identity.to_public())


def load_backup_key(path: Path, ask_passphrase: Callable[[], bytes]) -> list[x25519.Identity]:
    """Read a private backup key; ``ask_passphrase`` gives the passphrase, if the file is encrypted with one.

    Raises:
        BackupError: it is not such a file, others can read it, the passphrase is wrong, or this machine is too slow.
    """
    try:
        data = read_private(path, _KEY_BYTES_MAX)
        if not data.startswith(_AGE_HEADER):
            data = "\n".join(_text_lines(data)).encode()
        if data.startswith((_AGE_HEADER, _AGE_ARMOR)):
            data = _decrypt_key_file(path, data, _passphrase_text(ask_passphrase()))
        identities = [x25519.Identity.from_str(line) for line in _text_lines(data) if not line.startswith("#")]
    except PrivateFileError as error:
        raise BackupError("keyfile.not_private", str(error)) from None
    except pyrage.DecryptError:
        raise BackupError("passphrase.wrong", f"wrong passphrase for {path}") from None
    except pyrage.IdentityError, EncodingError:
        identities = []
    if not identities:
        raise BackupError("backup.no_key", f"{path} is not a private backup key (an age identity)")
    return identities


def _text_lines(data: bytes) -> list[str]:
    """Return the lines with text, however an editor or PowerShell has saved them."""
    return [line.strip() for line in decode_text(data).splitlines() if line.strip()]


def _decrypt_key_file(path: Path, data: bytes, passphrase: str) -> bytes:
    """Decrypt a key file with its passphrase.

    The library first times a few milliseconds of work, and refuses a file that would then take over 16 seconds. On a
    busy machine that estimate can be 30 times too high, so one refusal means nothing.
    """
    for _ in range(_ESTIMATES_MAX):
        try:
            opened: bytes = by_passphrase.decrypt(data, passphrase)
        except pyrage.DecryptError as error:
            if not str(error).startswith("Excessive work"):
                raise
        else:
            return opened
    detail = f"this machine is too slow or too busy to decrypt {path}; try again, or use a faster one"
    raise BackupError("backup.key_too_hard", detail)


def parse_recipient(text: str) -> x25519.Recipient:
    """Read a public key to which backups are encrypted.

    Raises:
        BackupError: it is not one.
    """
    try:
        return x25519.Recipient.from_str(text)
    except pyrage.RecipientError:
        raise BackupError("backup.recipient", f"{text!r} is not a backup's public key: those begin with age1") from None


def encrypt_to_file(
    file: IO[bytes], recipients: Sequence[x25519.Recipient], write: Callable[[IO[bytes]], None]
) -> None:
    """Encrypt into ``file`` what ``write`` writes; no unencrypted copy touches a disk."""
    reading, writing = os.pipe()

    def written() -> None:
        with open(writing, "wb") as pipe:
            write(pipe)

    with ThreadPoolExecutor(1) as thread:
        with open(reading, "rb") as pipe:
            done = thread.submit(written)
            pyrage.encrypt_io(pipe, file, recipients)
        done.result()


@contextmanager
def decrypting_reader(file: IO[bytes], identities: Sequence[x25519.Identity]) -> Iterator[IO[bytes]]:
    """Yield a stream of the plaintext. Only a normal exit from the context proves that all of it is authentic.

    Raises:
        BackupError: these keys cannot decrypt it, or it was changed.
    """
    reading, writing = os.pipe()

    def opens() -> None:
        # The reader may have stopped after a damaged beginning.
        with suppress(BrokenPipeError), open(writing, "wb") as pipe:
            pyrage.decrypt_io(file, pipe, identities)

    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(opens)
        try:
            with open(reading, "rb") as pipe:
                yield pipe
                while pipe.read(1 << 16):
                    pass
        finally:
            if (error := done.exception()) is not None:
                raise BackupError("backup.cannot_open", f"cannot decrypt the backup: {error}") from None


def _passphrase_text(passphrase: bytes) -> str:
    try:
        return passphrase.decode()
    except UnicodeDecodeError:
        raise BackupError("passphrase.unusable", "the passphrase of a backup key must be UTF-8 text") from None
