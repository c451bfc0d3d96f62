"""The secret part of a home as an encrypted tar file. Unpacked, it is a home without ledger, store and ciphertext."""

import errno
import os
import re
import shutil
import tarfile
from collections.abc import Callable, Iterator, Sequence
from fnmatch import fnmatchcase
from io import BytesIO
from pathlib import Path
from typing import IO

import msgspec
from pyrage import x25519

from caretrace.keys.keyfile import KeyFile
from caretrace.paths import exists, glob, is_dir, is_file
from node.hospital.backup.encryption import decrypting_reader
from node.hospital.backup.packing import add_tar_entry, extract_private_file
from node.hospital.backup.sets import (
    DATA_KEYS,
    LOG_PREFIX,
    OWN_LOG,
    TRADE,
    BackupError,
    BackupFolder,
    archive_name_to_home_path,
)
from node.hospital.backup.shared_files import MONTH_NAME, IncrementalChunkWriter, parse_chunk_list, reassemble_file
from node.hospital.backup.snapshots import SCRATCH, UNREADABLE, DamagedFileError, is_read_only, open_checked_copy
from node.hospital.vault.folder import PrivateFolder
from node.hospital.vault.mounts import ROW_KEYS, UNPACKED_KEYS
from node.settings.config import Config, ConfigError, parse_config
from node.settings.home import ACCESS_LOG_FILE, CONFIG_BYTES_MAX, Home, load_config
from node.settings.running import load_running_settings

Progress = Callable[[int, int], None]
"""Gets how many things are done, and how many there are."""
OpenKeys = Callable[[Sequence[KeyFile]], Sequence[bytes]]
"""Returns the secret encryption keys in a node's key file, and retired ones."""


# Anybody can encrypt to a public key, so an archive may be hostile. Only files with these names are unpacked.
_CONFIG = "config.toml"
_FILES = (_CONFIG, "genesis.json", "card.json", "network.invite", "network.recovery", "network.addresses")
_DATABASES = ("book.db", "events.db")
_NAME = re.compile(
    r"\A(?:[a-z]+\.[a-z]+|(keys|datakeys|logins|own_log|staff|trade|(?:logins|trade)/owed|own_log\.waiting)"
    r"/([A-Za-z0-9][A-Za-z0-9._-]{0,127}))\Z"
)
_OWED = "owed"
_PARTS = "parts/"
"""Before the name of a file, for the list of its chunks."""
_LIST_BYTES_MAX = 8 << 20

PathOf = Callable[[str], Path]
"""Returns where a file of the archive belongs."""
PathsFor = Callable[[Config], PathOf]
"""Returns the function for that, once the settings are known; it may reject them."""


def write_archive(
    file: IO[bytes], home: Home, config: Config, shared: IncrementalChunkWriter, gaps: dict[str, str]
) -> None:
    """Write everything that exists only in this home, except store and ciphertext; its node may keep running.

    The files in ``gaps`` are left out, and damaged ones are added to it, with the reason.
    """
    trade = home.resolve(config.trade)
    databases = {f"keys/{path.name}": path for path in home.databases}
    databases |= {f"{TRADE}/{name}": trade / name for name in _DATABASES}
    # The patients' database comes first, then the newest month. So no file refers to a checkpoint that a later one
    # lacks.
    log = (
        path for path in sorted(glob(home.access_log_folder, "*.db"), reverse=True) if ACCESS_LOG_FILE.match(path.name)
    )
    databases |= {f"keys/{LOG_PREFIX}{path.name}": path for path in log}
    for folder in (home.path, trade, home.access_log_folder):
        for leftover in glob(folder, f"{SCRATCH}*"):
            shutil.rmtree(leftover, ignore_errors=is_read_only(folder))
    with tarfile.open(fileobj=file, mode="w|") as archive:
        for files, add in ((_small_files(home, config), _add_small_file), (databases.items(), _add_database)):
            for name, path in files:
                if name in gaps:
                    continue
                try:
                    if name == _CONFIG and (accepted := _replace_invalid_settings(home)):
                        add_tar_entry(archive, name, BytesIO(accepted))
                    # A large or finished log is stored outside the archive, where sets share it (``shared_files``).
                    elif chunks := shared.back_up(path, name):
                        _add_parts(archive, chunks, name)
                    else:
                        add(archive, path, name)
                except DamagedFileError as error:
                    gaps[name] = f"it is damaged: {error}"


def _replace_invalid_settings(home: Home) -> bytes:
    """Return the text with which the node has started, if ``config.toml`` is invalid: a restore could not read that."""
    try:
        load_config(home, os.environ)
    except ConfigError:
        if running := load_running_settings(home):
            return running.text.encode()
    return b""


def _add_small_file(archive: tarfile.TarFile, path: Path, name: str) -> None:
    try:
        content = path.read_bytes()
    except FileNotFoundError:
        return  # It does not exist, or its record was just erased.
    except OSError as error:
        if error.errno != errno.EIO or name == _CONFIG:
            raise
        raise DamagedFileError(UNREADABLE) from None
    # A file that is being erased was overwritten already.
    if any(content):
        add_tar_entry(archive, name, BytesIO(content))


def _add_database(archive: tarfile.TarFile, path: Path, name: str) -> None:
    if exists(path):
        with open_checked_copy(path) as copy:
            add_tar_entry(archive, name, copy)


def _add_parts(archive: tarfile.TarFile, chunks: Sequence[str], name: str) -> None:
    if len(chunks) == 1 and MONTH_NAME.match(chunks[0]):
        add_tar_entry(archive, f"keys/{chunks[0]}", BytesIO())  # The form that earlier releases know.
    else:
        add_tar_entry(archive, _PARTS + name, BytesIO(msgspec.json.encode(chunks)))


def unpack_backup_set(
    backups: BackupFolder,
    name: str,
    identities: Sequence[x25519.Identity],
    paths_for: PathsFor,
    *,
    missing: dict[str, str] | None = None,
    only: str = "",
) -> bytes:
    """Unpack a set's encrypted archive and its shared files. Return its settings, which are not written.

    With ``missing``, a lost or damaged chunk of a shared file is no error: it is added there, with the reason.
    With ``only``, no other file than that one is written.

    Raises:
        BackupError: it cannot be decrypted, or does not contain a home.
        ConfigError: its settings are invalid.
    """
    path = backups.archive_file(name)
    try:
        with path.open("rb") as file, decrypting_reader(file, identities) as archive:
            settings, shared = _read_archive(archive, paths_for, only)
    except FileNotFoundError:
        raise BackupError("backup.not_found", f"{path} is missing") from None
    for entry, (chunks, target) in shared.items():
        for chunk, why in reassemble_file(backups, entry, chunks, identities, target).items():
            if missing is None:
                raise BackupError("backup.damaged", why)
            missing[chunk] = why
    return settings


def unpack_backup_set_with_fallback(
    backups: BackupFolder,
    name: str,
    identities: Sequence[x25519.Identity],
    paths_for: PathsFor,
    missing: dict[str, str],
) -> bytes:
    """Like ``unpack_backup_set``, but take each missing file from an earlier set, and report it in ``missing``."""
    settings = unpack_backup_set(backups, name, identities, paths_for, missing=missing)
    place = paths_for(parse_config(settings, {}))
    for entry in filter(_is_known, backups.missing_files(name)):
        why = "it was damaged or missing when the backup was made"
        if earlier := backups.last_with(entry, name):
            try:
                unpack_backup_set(backups, earlier, identities, lambda _: place, missing=missing, only=entry)
            except BackupError:
                place(entry).unlink(missing_ok=True)
        source = f"restored from the backup {earlier}" if exists(place(entry)) else "no earlier backup has it"
        missing[archive_name_to_home_path(entry)] = f"{why}; {source}"
    return settings


def _read_archive(file: IO[bytes], paths_for: PathsFor, only: str) -> tuple[bytes, dict[str, tuple[list[str], Path]]]:
    """Write the files of an archive. Return its settings, and the chunks and the path of each shared file."""
    shared = {}
    try:
        with tarfile.open(fileobj=file, mode="r|") as archive:
            first = archive.next()
            content = archive.extractfile(first) if first is not None and first.name == _CONFIG else None
            if content is None:
                raise BackupError("backup.damaged", "the archive does not begin with config.toml")
            settings = content.read(CONFIG_BYTES_MAX + 1)
            place = paths_for(parse_config(settings, {}))
            # An iterator would yield the first entry again.
            while (entry := archive.next()) is not None:
                name = entry.name.removeprefix(_PARTS)
                chunks = []
                source = archive.extractfile(entry) if entry.isreg() and _is_known(name) else None
                if source is None:
                    raise BackupError(
                        "backup.damaged", f"the archive has {entry.name!r}, which does not belong in a home"
                    )
                if month := MONTH_NAME.match(name.removeprefix("keys/")):
                    name, chunks = f"keys/{month[1]}.db", [month[0]]
                elif name != entry.name:
                    chunks = parse_chunk_list(source.read(_LIST_BYTES_MAX), entry.name)
                if only and not fnmatchcase(name, only):
                    continue
                if chunks:
                    shared[name] = chunks, place(name)
                else:
                    extract_private_file(place(name), source)
    except tarfile.TarError as error:
        raise BackupError("backup.damaged", f"the backup does not contain an archive: {error}") from None
    return settings, shared


def restore_paths_for(home: Home, config: Config) -> PathOf:
    """Return where files of an archive belong in a home with these settings."""
    folders = {DATA_KEYS: home.resolve(config.data_keys), TRADE: home.resolve(config.trade)}
    folders[f"{TRADE}/{_OWED}"] = folders[TRADE] / _OWED

    def place(name: str) -> Path:
        folder, _, rest = name.rpartition("/")
        return folders.get(folder, home.path / folder) / rest

    return place


def _is_known(name: str) -> bool:
    match = _NAME.match(name)
    if match is None or name == _CONFIG:
        return False
    folder, rest = match.groups()
    if folder == OWN_LOG:  # Only the first builds with a log wrote this folder.
        return ACCESS_LOG_FILE.match(rest) is not None
    return rest in _DATABASES if folder == TRADE else folder is not None or name in _FILES


def _small_files(home: Home, config: Config) -> Iterator[tuple[str, Path]]:
    """List the small files, settings first, because unpacking needs them."""
    yield from ((name, home.path / name) for name in _FILES)
    folders = {
        "keys": home.key_file.parent,
        DATA_KEYS: home.resolve(config.data_keys),
        "logins": home.logins_folder,
        "staff": home.staff_folder,
        f"logins/{_OWED}": home.logins_folder / _OWED,
        f"{TRADE}/{_OWED}": home.resolve(config.trade) / _OWED,
        home.waiting_entries_folder.name: home.waiting_entries_folder,
    }
    for folder, path in folders.items():
        if not is_dir(path):
            continue
        listed = {ROW_KEYS, UNPACKED_KEYS}
        # Twice, because a running node of release 0.5.0 renames the key of a record when its block is committed.
        for _ in range(2):
            names = [
                name
                for name in PrivateFolder.open_read_only(path).names()
                if name not in listed and not name.startswith(".")
            ]
            listed.update(names)
            yield from ((f"{folder}/{name}", path / name) for name in names if is_file(path / name))
