"""Logs patient searches for the privacy officer: one file a day, and one encrypted line for each search."""

import os
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime
from pathlib import Path

import msgspec

from caretrace.keys.encryption import SealError, open_at_rest, seal_at_rest
from caretrace.keys.private_file import sync_folder
from caretrace.paths import exists, glob
from node.hospital.member.custodian import Custodian
from node.hospital.vault.errors import VaultUnreachableError
from node.hospital.vault.inventory import RESTORED_SUFFIX
from node.hospital.vault.line_files import APPENDING, rewrite_lines
from storage.journal import append_durably

_NOTE_SUBJECT = b"search"
_NOTES_FILE = "searches-{}.sealed"


class SearchLogError(VaultUnreachableError):
    """A search cannot be logged, so it is not answered."""

    code = "search.not_noted"


class SearchLogEntry(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One search, with what was typed.

    Attributes:
        who, member: the practitioner's DID and hospital; for the operator or non-clinical staff, who they said they
        are. patient: the DID that was looked up, instead of an MRN or a name. everywhere: it was an emergency, and all
        hospitals were asked. found: this hospital's MRNs of the patients who were shown; DIDs for those of other
        hospitals. forgotten: the patient was forgotten, and what was typed about them is removed.
    """

    time_ms: int
    who: str
    member: str
    number: str = ""
    name: str = ""
    birth_date: str = ""
    patient: str = ""
    everywhere: bool = False
    found: tuple[str, ...] = ()
    forgotten: bool = False


class PatientSearchLog:
    """One member's log of patient searches. It blocks on the disk."""

    def __init__(self, folder: Path, custodian: Custodian) -> None:
        """Use a folder that backups include. It is created with the first entry."""
        self._folder = folder
        self._custodian = custodian

    def add(self, entry: SearchLogEntry) -> None:
        """Store an entry durably.

        Raises:
            SearchLogError: it is not stored.
        """
        path = self._folder / _NOTES_FILE.format(datetime.fromtimestamp(entry.time_ms / 1000, UTC).date())
        line = self._encrypt(entry)
        try:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            with APPENDING, open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:
                is_new = not file.tell()
                # The line break comes first, because a crash may have cut off the line before.
                append_durably(path, file, b"\n" + line)
            if is_new:
                sync_folder(self._folder)
        except OSError as error:
            raise SearchLogError(f"the node cannot log the search in {path}: {error.strerror}") from None

    def read(self, first: date, last: date) -> Iterator[SearchLogEntry | None]:
        """Yield the entries of some days in UTC, the newest first; None for a line that is damaged."""
        for path in self.files():
            if _NOTES_FILE.format(first) <= path.name <= _NOTES_FILE.format(last):
                yield from map(self._decrypt, reversed(path.read_bytes().split()))

    def between(self, from_ms: int, until_ms: int) -> Iterator[SearchLogEntry | None]:
        """Like ``read``, from a time and before another."""
        first, last = (datetime.fromtimestamp(max(each, 0) / 1000, UTC).date() for each in (from_ms, until_ms))
        return (each for each in self.read(first, last) if each is None or from_ms <= each.time_ms < until_ms)

    def files(self) -> list[Path]:
        """Return the files of the days, the newest first."""
        return sorted(glob(self._folder, _NOTES_FILE.format("*")), reverse=True)

    def restored_files(self) -> dict[Path, int]:
        """Return the files that may name forgotten patients again, each with its backup's time in milliseconds."""
        try:
            marks = {
                each.with_suffix(".sealed"): each.read_bytes() for each in glob(self._folder, f"*{RESTORED_SUFFIX}")
            }
        except OSError as error:
            raise SearchLogError(f"the node cannot read {error.filename}: {error.strerror}") from None
        return {path: int(mark) if mark.isdigit() else 0 for path, mark in marks.items() if exists(path)}

    def mark_redacted(self, path: Path) -> None:
        """Remove a file from the ``restored_files``."""
        try:
            path.with_suffix(RESTORED_SUFFIX).unlink(missing_ok=True)
        except OSError as error:
            raise SearchLogError(f"the node cannot remove {error.filename}: {error.strerror}") from None

    def rewrite(self, path: Path, change: Callable[[SearchLogEntry], SearchLogEntry]) -> None:
        """Change entries in one of the ``files``.

        Raises:
            SearchLogError: the file is as it was.
        """

        def changed(line: bytes) -> bytes:
            entry = self._decrypt(line)
            return line if entry is None or (new := change(entry)) == entry else self._encrypt(new)

        try:
            rewrite_lines(path, changed)
        except OSError as error:
            raise SearchLogError(f"the node cannot rewrite the search log in {path}: {error.strerror}") from None

    def is_intact(self, line: bytes) -> bool:
        """Tell whether a line of one of the ``files`` can be decrypted."""
        return self._decrypt(line) is not None

    def identity(self, line: bytes) -> object:
        """Return what tells the line of a search from others, also after a ``rewrite``."""
        entry = self._decrypt(line)
        return (entry.time_ms, entry.who, entry.member) if entry else line

    def _encrypt(self, entry: SearchLogEntry) -> bytes:
        return b64encode(seal_at_rest(self._custodian.encryption_key, msgspec.msgpack.encode(entry), _NOTE_SUBJECT))

    def _decrypt(self, line: bytes) -> SearchLogEntry | None:
        try:
            encrypted = b64decode(line, validate=True)  # Otherwise a damaged line break would hide the next entry.
            content = open_at_rest(self._custodian.encryption_secrets, encrypted, _NOTE_SUBJECT)
            return msgspec.msgpack.decode(content, type=SearchLogEntry)
        except SealError, ValueError:
            return None
