"""Backs up growing files, such as the access log, as encrypted chunks that backup sets share.

A file's first chunk is a checked full copy. An unchanged month needs only that. Frequent backups add incremental chunks
with the changed pages of a large file, and start with a full copy each day: so the sets that survive thinning need no
increments. SQLite can only check a whole file, so only the first backup of each hour checks the changes.
"""

import errno
import re
import tarfile
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from secrets import token_hex
from typing import IO

import msgspec
from pyrage import x25519

from caretrace.keys.private_file import private_writer, write_private
from caretrace.paths import exists, glob, is_file
from node.hospital.backup.encryption import decrypting_reader, encrypt_to_file
from node.hospital.backup.packing import (
    DIGEST_BYTES,
    add_tar_entry,
    apply_changed_pages,
    changed_page_offsets,
    extract_private_file,
    file_length,
    page_digests,
    write_changed_pages,
)
from node.hospital.backup.sets import LOG_PREFIX, BackupError, BackupFolder, archive_name_to_home_path, file_sha256
from node.hospital.backup.snapshots import UNREADABLE, DamagedFileError, open_checked_copy, open_database_file_in_place
from storage.files import make_folder
from storage.sqlite import find_corruption

CHUNK_NAME = re.compile(r"\A([a-z][a-z0-9_.-]{0,127})\.[0-9a-f]{32}\.age\Z")
"""Matches the name of a chunk: the stem of its file, and digits. Those of a file at rest stand for its state."""
MONTH_NAME = re.compile(rf"\A({re.escape(LOG_PREFIX)}[0-9]{{4}}-[0-9]{{2}})\.[0-9a-f]{{32}}\.age\Z")
"""Matches the name of a chunk of a month of the access log."""
AT_REST_S = 600
"""How long a file must be unchanged. The time of a newer change does not prove that the change is complete."""
LARGE_BYTES = 4 << 20
_FILE_OF_CHUNK = re.compile(r"\.[0-9a-f]{32}\.(?:age|json|pages)\b")
# Not the keys of goods: nothing can replace them, so each backup checks them.
_GROWING = re.compile(rf"\A(?:keys/{re.escape(LOG_PREFIX)}.*|trade/events\.db|logins/.*\.(?:jsonl|sealed))\Z")


class _Checksum(msgspec.Struct, frozen=True):
    sealed_bytes: int
    sealed_sha256: str


class IncrementalChunkWriter:
    """Adds the chunks of one new set to ``log/``."""

    def __init__(
        self,
        backups: BackupFolder,
        name: str,
        recipients: Sequence[x25519.Recipient],
        now_s: float,
        secret: bytes | None,
        overwritten: Collection[str],
    ) -> None:
        """Encrypt chunks to ``recipients``. With a ``secret`` of the home, copy only the changes of large files.

        ``overwritten`` are damaged files of the backups, on which the set must not build.
        """
        self._backups = backups
        self._overwritten = {Path(name).stem for name in overwritten}
        self._name = name
        self._recipients = recipients
        self._encrypted_to = sorted(map(str, recipients))
        self._now_s = now_s
        self._salt = sha256(msgspec.json.encode([secret, self._encrypted_to])).digest() if secret else b""
        self._chains: list[list[str]] = []
        self._earlier: list[str] = []
        # The first 8 characters of a set's name are its day, and the first 11 its day and hour.
        today = [each for each in backups.names() if each[:8] == name[:8]]
        self._is_first_of_hour = not any(each[:11] == name[:11] for each in today)
        with suppress(BackupError):  # A damaged list is named when the new set is complete.
            self._earlier = chunks_of_sets(backups, today[-1:])

    def back_up(self, source: Path, entry: str) -> list[str]:
        """Return the chunks of the file with the archive name ``entry``; none if it belongs in the archive itself.

        A file at rest whose copy exists is not even opened.
        """
        state = _state_of(source) if _GROWING.match(entry) else []
        is_at_rest = bool(state) and max(changed_ns for _, changed_ns in state) <= (self._now_s - AT_REST_S) * 1e9
        mark = sha256(msgspec.json.encode([state, self._encrypted_to])).hexdigest()[:32] if is_at_rest else None
        whole = _chunk_name(entry, mark)
        # A followed file is large, and gets incremental chunks. Only frequent backups have a salt.
        is_followed = self._salt and sum(size for size, _ in state) >= LARGE_BYTES and CHUNK_NAME.match(whole)
        if not (is_followed or (is_at_rest and MONTH_NAME.match(whole))):
            return []
        if self._is_usable(whole):
            chain = [whole]
        else:
            chain = (self._continue(source, entry) if is_followed else []) or self._begin(source, entry, whole)
        self._chains.append(chain)
        return chain

    def save(self) -> None:
        """Record which chunks the set needs, for the commands that cannot decrypt it."""
        if names := [name for chain in self._chains for name in chain]:
            write_private(self._backups.months_file(self._name), msgspec.json.encode(names), replace=True)
        newest = {self._digests_file(chain[-1]) for chain in self._chains}
        for path in {*glob(self._backups.months_folder, "*.pages")} - newest:
            path.unlink()

    def _begin(self, source: Path, entry: str, name: str) -> list[str]:
        """Add a copy of a whole file."""
        with open_checked_copy(source) as file:
            size_bytes = file_length(file)

            def write(chunk: IO[bytes]) -> None:
                with tarfile.open(fileobj=chunk, mode="w|") as archive:
                    add_tar_entry(archive, entry, file, size_bytes)

            self._add(name, write, self._digests(file, size_bytes) if self._salt else [])
        return [name]

    def _continue(self, source: Path, entry: str) -> list[str]:
        """Add the changes since the last set of today. Return no chunks if that set has none to build on."""
        chain = [name for name in self._earlier if CHUNK_NAME.sub(r"\1", name) == Path(entry).stem]
        before = self._find_digests(chain[-1]) if chain else b""
        if not before or not all(map(self._is_usable, chain)):
            return []
        with (open_checked_copy if self._is_first_of_hour else open_database_file_in_place)(source) as file:
            size_bytes = file_length(file)
            digests = self._digests(file, size_bytes)
            offsets = changed_page_offsets(before, digests)
            if not offsets and len(before) == len(digests) * DIGEST_BYTES:
                return chain
            name = _chunk_name(entry)

            def write(chunk: IO[bytes]) -> None:
                chunk.write(name.encode())
                write_changed_pages(file, size_bytes, offsets, chunk)

            self._add(name, write, digests)
        return [*chain, name]

    def _add(self, name: str, write: Callable[[IO[bytes]], None], digests: Sequence[bytes]) -> None:
        path = self._path(name)
        make_folder(path.parent)
        _checksum_file(path).unlink(missing_ok=True)
        with private_writer(path, replace=True) as file:
            encrypt_to_file(file, self._recipients, write)
        checksum = _Checksum(path.stat().st_size, file_sha256(path))
        write_private(_checksum_file(path), msgspec.json.encode(checksum), replace=True)
        if joined := b"".join(digests):
            write_private(self._digests_file(name), self._tag(joined) + joined, replace=True)

    def _digests(self, file: IO[bytes], size_bytes: int) -> list[bytes]:
        try:
            return page_digests(file, size_bytes, self._salt)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            raise DamagedFileError(UNREADABLE) from None

    def _find_digests(self, name: str) -> bytes:
        """Return a file's page digests after a chunk; empty if they are lost, or were made with other keys."""
        try:
            noted = self._digests_file(name).read_bytes()
        except FileNotFoundError:
            return b""
        tag = noted[:DIGEST_BYTES]
        joined = noted[DIGEST_BYTES:]
        return joined if tag == self._tag(joined) else b""

    def _tag(self, joined: bytes) -> bytes:
        return sha256(self._salt + joined).digest()[:DIGEST_BYTES]

    def _is_usable(self, name: str) -> bool:
        return Path(name).stem not in self._overwritten and _find_checksum(self._path(name)) is not None

    def _path(self, name: str) -> Path:
        return self._backups.months_folder / name

    def _digests_file(self, name: str) -> Path:
        return self._path(name).with_suffix(".pages")


def _chunk_name(entry: str, mark: str | None = None) -> str:
    return f"{Path(entry).stem}.{mark or token_hex(16)}.age"


def parse_chunk_list(listed: bytes, origin: object) -> list[str]:
    """Read a list of chunks.

    Raises:
        BackupError: it is something else.
    """
    try:
        names = msgspec.json.decode(listed, type=list[str])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BackupError("backup.damaged", f"{origin} is damaged: {error}") from None
    if not (names and all(map(CHUNK_NAME.match, names))):
        raise BackupError("backup.damaged", f"{origin} is damaged: it does not list files of log/")
    return names


def chunks_of_sets(backups: BackupFolder, names: Collection[str]) -> list[str]:
    """Return the chunks that some sets need, in their order.

    Raises:
        BackupError: the list of a set is damaged.
    """
    lists = (path for path in map(backups.months_file, names) if exists(path))
    return [*dict.fromkeys(chunk for path in lists for chunk in parse_chunk_list(path.read_bytes(), path))]


def find_damaged_chunks(backups: BackupFolder, sets: Collection[str]) -> dict[str, str]:
    """Read all chunks that some sets need. Return those that are missing or damaged, with advice."""
    paths = [backups.months_folder / name for name in sorted(chunks_of_sets(backups, sets))]
    return {
        f"{path.parent.name}/{path.name}": "it is missing or damaged; remove it, and the next backup copies its file"
        for path in paths
        if not is_chunk_intact(path)
    }


def is_chunk_intact(path: Path) -> bool:
    """Compare an encrypted chunk with its checksum."""
    return (checksum := _find_checksum(path)) is not None and checksum.sealed_sha256 == file_sha256(path)


def remove_unneeded_chunks(backups: BackupFolder) -> None:
    """Remove the chunks that no set needs, and the remains of interrupted copies."""
    needed = {Path(name).stem for name in chunks_of_sets(backups, backups.names())}
    for path in glob(backups.months_folder, "*"):
        if _FILE_OF_CHUNK.search(path.name) and path.stem not in needed:
            path.unlink()


def reassemble_file(
    backups: BackupFolder, entry: str, chain: Sequence[str], identities: Sequence[x25519.Identity], target: Path
) -> dict[str, str]:
    """Rebuild a file from as many chunks as give an intact result. Return the first unused chunk, and why."""
    paths = [backups.months_folder / name for name in chain]

    def fault_of(count: int) -> str:
        try:
            _unpack_whole(paths[0], entry, identities, target)
            for path in paths[1:count]:
                _unpack_changes(path, identities, target)
        except BackupError as error:
            return str(error)
        # Changes were copied without a check, so they may have brought damage from the home.
        damage = count > 1 and entry.endswith(".db") and find_corruption(target)
        return f"the file was damaged in the home: {damage}" if damage else ""

    if not (why := fault_of(len(chain))):
        return {}
    # The largest number of chunks that gives an intact file.
    sound = bisect_left(range(1, len(chain)), True, key=lambda count: bool(fault_of(count)))
    if sound and not fault_of(sound):
        home_path = archive_name_to_home_path(entry)
        why += f"; {home_path} lacks the changes of the last {len(chain) - sound} of {len(chain)} chunks"
    else:
        target.unlink(missing_ok=True)
    return {f"{backups.months_folder.name}/{chain[sound]}": why}


@contextmanager
def _decrypted_chunk(path: Path, identities: Sequence[x25519.Identity]) -> Iterator[IO[bytes]]:
    if not is_file(path):
        raise BackupError("backup.not_found", f"{path} is missing")
    with path.open("rb") as file, decrypting_reader(file, identities) as plain:
        yield plain


def _unpack_whole(path: Path, name: str, identities: Sequence[x25519.Identity], target: Path) -> None:
    try:
        with _decrypted_chunk(path, identities) as plain, tarfile.open(fileobj=plain, mode="r|") as archive:
            entry = archive.next()
            source = archive.extractfile(entry) if entry and entry.isreg() and entry.name == name else None
            if source is None:
                raise BackupError("backup.damaged", f"{path} does not contain {archive_name_to_home_path(name)}")
            extract_private_file(target, source)
    except tarfile.TarError as error:
        raise BackupError("backup.damaged", f"{path} does not contain an archive: {error}") from None


def _unpack_changes(path: Path, identities: Sequence[x25519.Identity], target: Path) -> None:
    with _decrypted_chunk(path, identities) as changes, target.open("r+b") as file:
        if changes.read(len(path.name)) != path.name.encode():
            raise BackupError("backup.damaged", f"{path} contains the wrong chunk")
        apply_changed_pages(changes, file)


def _state_of(source: Path) -> list[tuple[int, int]]:
    """Return size and mtime of an SQLite file and its WAL. An empty WAL is ignored: reading creates one."""
    state = []
    # The WAL first: SQLite moves its content to the main file, and then removes it.
    for path in (source.with_name(f"{source.name}-wal"), source):
        with suppress(FileNotFoundError):
            if (found := path.stat()).st_size:
                state.append((found.st_size, found.st_mtime_ns))
    return state


def _find_checksum(path: Path) -> _Checksum | None:
    """Return the checksum of an encrypted chunk; None unless the chunk exists with its full length."""
    try:
        checksum = msgspec.json.decode(_checksum_file(path).read_bytes(), type=_Checksum)
        return checksum if checksum.sealed_bytes == path.stat().st_size else None
    except FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError:
        return None


def _checksum_file(path: Path) -> Path:
    return path.with_suffix(".json")
