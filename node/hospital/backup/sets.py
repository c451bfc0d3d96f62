"""The files that record backups: the sets in a folder of backups, and their status files in a home.

| name | content |
|---|---|
| ``vault/`` | the ciphertext of large records; each blob once, however many sets need it |
| ``vault/rows/`` | the encrypted rows of the store, in segments; each row once |
| ``datakeys/`` | the keys of these rows, in encrypted chunks; sets share them |
| ``sets/<time>.age`` | the secrets at that time, encrypted: the node's keys, trade, settings |
| ``sets/<time>.json`` | marks this set as complete, and lists its blobs, segments and pieces |
| ``sets/<time>.months`` | lists the files of ``log/`` that this set needs, if there are any |
| ``sets/<time>.lacks`` | lists the files of the home that were damaged or missing at that time, if there are any |
| ``sets/<time>.rows`` | lists the rows of the store that were damaged at that time, if there are any |
| ``sets/<time>.ledger`` | the height of the node's ledger just after this set, if the node could tell |
| ``sets/<time>.archived`` | the lowest and the highest block that ``ledger/`` has had, unless it is switched off |
| ``sets/<time>.seq<N>`` | empty; its sequence number, if that is not its time in seconds: the clock went back |
| ``log/`` | encrypted chunks of the access log and other growing files, with checksums; sets share them |
| ``ledger/`` | the archive of certified blocks (``node.hospital.backup.ledger``) |

A *set* is one backup (``backups``), and its *description* is its manifest. ``store_copy`` explains segments and pieces.
"""

import fcntl
import os
import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime
from hashlib import file_digest
from pathlib import Path
from typing import Annotated, Literal

import msgspec

from caretrace.keys.private_file import write_private
from caretrace.paths import exists, glob, is_dir
from caretrace.protocol.codec import MemberName
from node.hospital.vault.folder import BLOB_NAME, PrivateFolder
from node.hospital.vault.rows import SEGMENTS
from node.hospital.vault.vault import Vault
from node.settings.home import ACCESS_LOG_FILE, Home
from storage.files import make_folder

DATA_KEYS = "datakeys"
TRADE = "trade"
OWN_LOG = "own_log"
"""Folders in the encrypted archive of a set."""
LOG_PREFIX = "own_log."
"""A set has the access log's files in ``keys/``, with this prefix."""
OLD_KEY_FILE = "encryption.pub"
"""In an adopted set: the old member's public encryption key, by which the node checks whose set it is."""
TIME_FORMAT = "%Y%m%dT%H%M%SZ"
_DESCRIPTION = re.compile(r"\A([0-9]{8}T[0-9]{6}Z)\.json\Z")
_SEQUENCE_FILE = re.compile(r"\A([0-9]{8}T[0-9]{6}Z)\.seq([0-9]+)\Z")
_FILE_OF_SET = re.compile(r"\A\.?([0-9]{8}T[0-9]{6}Z)\.")
"""Matches the files of a set, and a file that was not written completely."""
_BLOB_IN_JSON = re.compile("[0-9a-f]{32}")

_Digest = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]
_Blob = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{32}\Z")]
_Size = Annotated[int, msgspec.Meta(ge=0)]


class BackupError(Exception):
    """A backup cannot be made, read, or restored.

    Attributes:
        code: stable, such as ``backup.not_found``.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


class RowSegment(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A file with the rows that follow the segment before, up to the slot ``last``. Its digest is its name."""

    sha256: _Digest
    size_bytes: _Size
    last: _Size


class KeyFileChunk(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An encrypted chunk of the key file. ``content`` is a digest of its keys and recipients."""

    sha256: _Digest
    size_bytes: _Size
    content: _Digest


class StoreCopyManifest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The custody store in one set, and how many data keys and ciphertexts it has.

    ``damaged_tags`` has the tag of each damaged row, by its slot. With it, a restored store has that row as damaged.
    """

    id: _Blob
    records: _Size
    blobs: _Size
    segments: list[RowSegment]
    keys: list[KeyFileChunk]
    damaged_tags: dict[_Size, bytes] = {}


class BackupSetManifest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One set: its member, the checksum of its encrypted (``sealed``) archive, and the length of each ciphertext.

    ``vault`` is empty, or names the bucket that has the large ciphertexts. Then this folder has none of them. The
    ``schema`` rises with the store's version, so that a release refuses a set whose store it would refuse.
    """

    schema: Literal[
        "caretrace.backup-set/1",
        "caretrace.backup-set/2",
        "caretrace.backup-set/3",
        "caretrace.backup-set/4",
        "caretrace.backup-set/5",
        "caretrace.backup-set/6",
        "caretrace.backup-set/7",
        "caretrace.backup-set/8",
        "caretrace.backup-set/9",
        "caretrace.backup-set/10",
    ] = "caretrace.backup-set/10"
    member: MemberName
    chain_id: _Digest
    sealed_bytes: _Size
    sealed_sha256: _Digest
    vault: str
    blobs: dict[_Blob, _Size]
    store: StoreCopyManifest | msgspec.UnsetType = msgspec.UNSET

    @property
    def ciphertexts(self) -> int:
        """The number of its ciphertexts: files and rows."""
        return len(self.blobs) + (self.store.blobs if self.store else 0)


class _Part(msgspec.Struct, frozen=True, gc=False):
    sha256: str


class _StoreParts(msgspec.Struct, frozen=True):
    id: str = ""
    segments: list[_Part] = []
    keys: list[_Part] = []


class BackupSetOutline(msgspec.Struct, frozen=True):
    """Whose a set is, and which files it needs. Each backup reads this of all sets, so it is not checked in detail."""

    member: str
    chain_id: str
    blobs: msgspec.Raw
    store: _StoreParts = _StoreParts()

    def blob_names(self) -> set[str]:
        """Return the ids of its large ciphertexts."""
        return set(_BLOB_IN_JSON.findall(str(self.blobs, "latin-1")))


class BackupFolder:
    """A folder of backups of one home."""

    def __init__(self, folder: Path) -> None:
        """Use a folder; nothing is read or created yet."""
        self.folder = folder

    @property
    def vault(self) -> Vault:
        """The ciphertext in this folder, for reading."""
        return Vault(PrivateFolder.open_read_only(self.folder / "vault"))

    @property
    def rows_folder(self) -> Path:
        """Where the rows of the store are."""
        return self.folder / "vault" / SEGMENTS

    @property
    def keys_folder(self) -> Path:
        """Where the encrypted keys of these rows are."""
        return self.folder / DATA_KEYS

    @property
    def months_folder(self) -> Path:
        """Where the chunks of shared files are, such as the months of the access log."""
        return self.folder / "log"

    def months_file(self, name: str) -> Path:
        """Return where the list of a set's months is."""
        return self.folder / "sets" / f"{name}.months"

    def missing_files(self, name: str) -> dict[str, str]:
        """Return the files that a set lacks, by their names in its archive, each with the reason.

        Raises:
            BackupError: the list is damaged.
        """
        return _read_reasons(self._gaps_file(name))

    def save_missing_files(self, name: str, gaps: Mapping[str, str]) -> None:
        """Store the list of missing files."""
        if gaps:
            write_private(self._gaps_file(name), msgspec.json.encode(gaps), replace=True)

    def missing_rows(self, name: str) -> dict[str, str]:
        """Return the damaged rows of the store that a set lacks, each with the reason. Earlier releases listed none.

        Raises:
            BackupError: the list is damaged.
        """
        return _read_reasons(self._file(name).with_suffix(".rows"))

    def save_missing_rows(self, name: str, rows: Mapping[str, str]) -> None:
        """Store that list. It stands apart from the missing files, for which an earlier set is kept."""
        if rows:
            write_private(self._file(name).with_suffix(".rows"), msgspec.json.encode(rows), replace=True)

    def ledger_height(self, name: str) -> int:
        """Return the height of the node's ledger just after a set; 0 if that is not known."""
        try:
            return int(self._file(name).with_suffix(".ledger").read_bytes())
        except FileNotFoundError, ValueError:
            return 0

    def save_ledger_height(self, name: str, height: int) -> None:
        """Store that height."""
        write_private(self._file(name).with_suffix(".ledger"), b"%d\n" % height, replace=True)

    def archived_heights(self, name: str) -> range:
        """Return the blocks that had been archived while a set was the newest; none if that is not known."""
        try:
            first, last = map(int, self._file(name).with_suffix(".archived").read_bytes().split())
        except FileNotFoundError, ValueError:
            return range(0)
        return range(first, last + 1)

    def save_archived_heights(self, name: str, heights: range) -> None:
        """Store these heights outside the archive, which cannot show that its first or last files are gone."""
        if heights and heights != self.archived_heights(name):
            write_private(
                self._file(name).with_suffix(".archived"), b"%d %d\n" % (heights[0], heights[-1]), replace=True
            )

    def last_with(self, entry: str, name: str) -> str | None:
        """Return the newest set up to ``name`` that does not lack a file."""
        names = self.names()
        for each in reversed(names[: names.index(name) + 1]):
            with suppress(BackupError):  # Each backup names a set whose list is damaged.
                if entry not in self.missing_files(each):
                    return each
        return None

    def _gaps_file(self, name: str) -> Path:
        return self.folder / "sets" / f"{name}.lacks"

    def blobs(self) -> list[str]:
        """Return the ids of all ciphertext in this folder."""
        folder = self.folder / "vault"
        return (
            [name for name in PrivateFolder.open_read_only(folder).names() if BLOB_NAME.match(name)]
            if is_dir(folder)
            else []
        )

    def names(self) -> list[str]:
        """Return the names of all complete sets in the order in which they were made, whatever the clock said."""
        return [name for _, name in self._numbered_sets()]

    def _numbered_sets(self) -> list[tuple[int, str]]:
        try:
            # Not ``glob``, which takes a folder that it may not read for an empty one.
            files = [path.name for path in (self.folder / "sets").iterdir()]
        except FileNotFoundError, NotADirectoryError:
            return []
        numbers = {found[1]: int(found[2]) for found in map(_SEQUENCE_FILE.match, files) if found}
        names = (found[1] for found in map(_DESCRIPTION.match, files) if found)
        return sorted((numbers.get(name) or int(backup_set_start_time(name).timestamp()), name) for name in names)

    def newest(self) -> str:
        """Return the name of the newest set.

        Raises:
            BackupError: there is none.
        """
        names = self.names()
        if not names:
            raise BackupError("backup.not_found", f"{self.folder} contains no backup")
        return names[-1]

    def archive_file(self, name: str) -> Path:
        """Return the path of a set's encrypted archive."""
        return self.folder / "sets" / f"{name}.age"

    def load(self, name: str) -> BackupSetManifest:
        """Read the description of a set.

        Raises:
            BackupError: there is no such set, or its description is damaged.
        """
        if name not in self.names():
            raise BackupError("backup.not_found", f"{self.folder} contains no backup {name}")
        return self._decode(name, BackupSetManifest)

    def outline(self, name: str) -> BackupSetOutline:
        """Read the outline of one of the ``names``.

        Raises:
            BackupError: its description is damaged.
        """
        return self._decode(name, BackupSetOutline)

    def readable_outlines(self) -> Iterator[tuple[str, BackupSetOutline]]:
        """Yield the name and outline of each set whose description can be read, newest first."""
        for name in reversed(self.names()):
            with suppress(BackupError):
                yield name, self.outline(name)

    def _decode[T](self, name: str, form: type[T]) -> T:
        try:
            return msgspec.json.decode(self._file(name).read_bytes(), type=form)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise BackupError("backup.damaged", f"{self._file(name)} is damaged: {error}") from None

    def save(self, name: str, content: BackupSetManifest) -> None:
        """Mark a set as complete, and as the newest."""
        if (sets := self._numbered_sets()) and (last := sets[-1][0]) >= backup_set_start_time(name).timestamp():
            write_private(self._file(name).with_suffix(f".seq{last + 1}"), b"", replace=True)
        write_private(self._file(name), msgspec.json.encode(content) + b"\n", replace=False)

    def remove(self, name: str) -> None:
        """Remove a set, but not its ciphertext and months, which other sets may need."""
        self._file(name).unlink(missing_ok=True)
        for path in [*glob(self.folder / "sets", f"{name}.*")]:
            path.unlink()

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Create the folder and lock it for this process; remains of an interrupted backup are removed.

        Raises:
            BackupError: another process writes to it.
        """
        if not is_dir(self.folder / "sets"):  # If a share fails, ``mkdir`` only says that the folder exists.
            (self.folder / "sets").mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(self.folder / "sets", os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            whole = self.names()
            for path in (self.folder / "sets").iterdir():
                found = _FILE_OF_SET.match(path.name)
                if found and (found[1] not in whole or path.name.startswith(".")):
                    path.unlink()
            yield
        except BlockingIOError:
            raise BackupError("backup.busy", f"another backup into {self.folder} is running") from None
        finally:
            os.close(descriptor)

    def _file(self, name: str) -> Path:
        return self.folder / "sets" / f"{name}.json"


def _read_reasons(path: Path) -> dict[str, str]:
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, str])
    except FileNotFoundError:
        return {}
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BackupError("backup.damaged", f"{path} is damaged: {error}") from None


def backup_set_start_time(name: str) -> datetime:
    """Return when a set was begun, by the clock of its machine.

    Raises:
        BackupError: somebody has renamed the set.
    """
    try:
        return datetime.fromisoformat(name)
    except ValueError:
        raise BackupError("backup.damaged", f"the name of the backup {name} is not a valid time") from None


def file_sha256(path: Path) -> str:
    """Return the SHA-256 of a file of any length; empty if it is missing."""
    try:
        with path.open("rb") as file:
            return file_digest(file, "sha256").hexdigest()
    except FileNotFoundError:
        return ""


def archive_name_to_home_path(entry: str) -> str:
    """Return the usual path, in a home, of a file of an archive."""
    name = entry.removeprefix("keys/")
    if name.startswith(LOG_PREFIX):
        return f"{OWN_LOG}/{name.removeprefix(LOG_PREFIX)}"
    return name if name.endswith(".db") else entry


def home_path_to_archive_name(name: str) -> str:
    """Return the name that a file of a home has in an archive."""
    if name.startswith(f"{OWN_LOG}/"):
        return f"keys/{LOG_PREFIX}{name.removeprefix(f'{OWN_LOG}/')}"
    return f"keys/{name}" if name.endswith(".db") and "/" not in name else name


def move_restored_access_log(keys: Path, folder: Path) -> None:
    """Move the access log's files from ``keys``, where a set has them, to their folder. No file is replaced."""
    for path in sorted(glob(keys, f"{LOG_PREFIX}*.db")):
        name = path.name.removeprefix(LOG_PREFIX)
        if ACCESS_LOG_FILE.match(name) and not exists(folder / name):
            make_folder(folder)
            shutil.move(path, folder / name)


# --- Status files in the home -----------------------------------------------------------------------------------------
# ``backup create`` and ``restore`` write these files, so that the node can alert its operator.


class LastBackupStatus(msgspec.Struct, frozen=True):
    """When the last backup began, and the error code of the last attempt; empty if that succeeded.

    ``slot`` is the last row of the store that the backup has. From a restore to the next backup,
    ``restored_height`` is the ledger's height at the restored set, or 0 if the set does not say.
    """

    made_ms: int | None = None
    failure: str = ""
    slot: int = 0
    restored_height: int | None = None


def read_backup_status(home: Home) -> LastBackupStatus:
    """Return the status of the last backup. A missing or damaged file means that no backup is known."""
    try:
        return msgspec.json.decode(_status_file(home).read_bytes(), type=LastBackupStatus)
    except OSError, ValueError, msgspec.DecodeError:
        return LastBackupStatus()


def write_backup_status(home: Home, made_ms: int | None, failure: str, slot: int = 0) -> None:
    """Record a backup attempt. ``made_ms`` is None if it made no backup.

    Raises:
        OSError: the home is not writable.
    """
    note = (
        LastBackupStatus(made_ms, failure, slot)
        if made_ms
        else msgspec.structs.replace(read_backup_status(home), failure=failure)
    )
    write_private(_status_file(home), msgspec.json.encode(note), replace=True)


def write_restored_status(home: Home, height: int) -> None:
    """Record that a home comes from a set that was made at this height of the ledger."""
    write_private(_status_file(home), msgspec.json.encode(LastBackupStatus(restored_height=height)), replace=True)


def restore_marker_file(home: Home) -> Path:
    """Return the file that exists from a restoration until the node has checked all its records."""
    return home.path / "restored"


def finished_restore_file(home: Home) -> Path:
    """Return the file that says that a restored node is the only one, although it cannot get new keys yet."""
    return home.path / "restore.finished"


def _status_file(home: Home) -> Path:
    return home.path / "backup.json"
