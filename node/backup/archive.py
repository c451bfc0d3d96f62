"""The secret part of a home as a sealed archive. Unpacked, it is a home without its ledger, store and ciphertext."""

import errno
import os
import re
import shutil
import sqlite3
import tarfile
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO

import msgspec
import pyrage
from pyrage import passphrase as by_passphrase
from pyrage import x25519

from caretrace.keys.keyfile import KeyFile
from caretrace.keys.private_file import PrivateFileError, private_writer, read_private, write_private
from node.backup.sets import DATA_KEYS, LOG_PREFIX, OWN_LOG, TRADE, BackupError, Backups, digest_of, name_in_home
from node.config import CONFIG_BYTES_MAX, OWN_LOG_FILE, Config, Home, parse_config
from node.vault.folder import Folder, write_error
from node.vault.mounts import ROW_KEYS, UNPACKED_KEYS
from storage.sqlite import damage_of, is_damage

Progress = Callable[[int, int], None]
"""Gets how many things are done, and how many there are."""
OpenKeys = Callable[[Sequence[KeyFile]], Sequence[bytes]]
"""Returns the secret encryption keys in a node's key file, and retired ones."""


# --- Months of the access log -----------------------------------------------------------------------------------------
# Each unchanged month is kept once, however many backups need it.


MONTH_NAME = re.compile(rf"\A({re.escape(LOG_PREFIX)}[0-9]{{4}}-[0-9]{{2}})\.[0-9a-f]{{32}}\.age\Z")
"""Matches the name of a sealed month. The digits stand for the state of the month's file, and for the recipients."""
AT_REST_S = 600
"""How long a file must be unchanged. The time of a newer change does not prove that the change is complete."""


class _Checksum(msgspec.Struct, frozen=True):
    sealed_bytes: int
    sealed_sha256: str


class SharedMonths:
    """Adds the months of one new backup to ``log/``. ``names`` lists those that it needs."""

    def __init__(self, backups: Backups, recipients: Sequence[x25519.Recipient], now_s: float) -> None:
        """Seal new months to ``recipients``."""
        self.names: list[str] = []
        self._backups = backups
        self._recipients = recipients
        self._now_s = now_s

    def keep(self, source: Path, write: Callable[[IO[bytes]], None]) -> str | None:
        """Return the name of a month's sealed file; None if ``source`` is no month, or has just changed.

        If the backups lack that file, ``write`` provides its content. Otherwise ``source`` is not even opened.
        """
        state = _state_of(source)
        if not state or max(changed_ns for _, changed_ns in state) > (self._now_s - AT_REST_S) * 1e9:
            return None
        mark = sha256(msgspec.json.encode([state, sorted(map(str, self._recipients))])).hexdigest()[:32]
        name = f"{LOG_PREFIX}{source.stem}.{mark}.age"
        if not MONTH_NAME.match(name):
            return None
        path = self._backups.months_folder / name
        if _find_checksum(path) is None:
            path.parent.mkdir(mode=0o700, exist_ok=True)
            _checksum_file(path).unlink(missing_ok=True)
            with private_writer(path, replace=True) as file:
                seal(file, self._recipients, write)
            checksum = _Checksum(path.stat().st_size, digest_of(path))
            write_private(_checksum_file(path), msgspec.json.encode(checksum), replace=True)
        self.names.append(name)
        return name

    def save(self, name: str) -> None:
        """Note which months a set needs, for the commands that cannot open it."""
        if self.names:
            write_private(self._backups.months_file(name), msgspec.json.encode(self.names), replace=True)


def _months_of(backups: Backups, names: Collection[str]) -> set[str]:
    """Return the sealed months that some sets need.

    Raises:
        BackupError: the list of a set is damaged.
    """
    months = set[str]()
    for path in map(backups.months_file, names):
        try:
            listed = msgspec.json.decode(path.read_bytes(), type=list[str])
        except FileNotFoundError:
            continue
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise BackupError("backup.damaged", f"{path} is damaged: {error}") from None
        if not all(map(MONTH_NAME.match, listed)):
            raise BackupError("backup.damaged", f"{path} is damaged: it names a file that is no month")
        months.update(listed)
    return months


def damaged_months(backups: Backups) -> dict[str, str]:
    """Read all months that a set needs. Return those that are missing or damaged, with advice."""
    paths = [backups.months_folder / name for name in sorted(_months_of(backups, backups.names()))]
    return {
        f"{path.parent.name}/{path.name}": "it is missing or damaged; remove it, and the next backup copies the month"
        for path in paths
        if (checksum := _find_checksum(path)) is None or checksum.sealed_sha256 != digest_of(path)
    }


def remove_unneeded_months(backups: Backups) -> None:
    """Remove the months that no set needs, and the remains of interrupted copies."""
    needed = {Path(name).stem for name in _months_of(backups, backups.names())}
    for path in backups.months_folder.glob(f"*{LOG_PREFIX}*"):
        if path.stem not in needed:
            path.unlink()


def _state_of(source: Path) -> list[tuple[int, int]]:
    """Return length and time of change of an SQLite file and its log of writes. Reading creates an empty log."""
    state = []
    # The log of writes first: SQLite moves its content to the main file, and then removes it.
    for path in (source.with_name(f"{source.name}-wal"), source):
        with suppress(FileNotFoundError):
            if (found := path.stat()).st_size:
                state.append((found.st_size, found.st_mtime_ns))
    return state


def _find_checksum(path: Path) -> _Checksum | None:
    """Return the checksum of a sealed month; None unless the month is there with its full length."""
    try:
        checksum = msgspec.json.decode(_checksum_file(path).read_bytes(), type=_Checksum)
        return checksum if checksum.sealed_bytes == path.stat().st_size else None
    except (FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError):
        return None


def _checksum_file(path: Path) -> Path:
    return path.with_suffix(".json")


# --- Packing and unpacking --------------------------------------------------------------------------------------------
# The archive is a tar file. Anybody can seal something to a public key, so an archive may be hostile. Only files with
# one of these names are unpacked.


_CONFIG = "config.toml"
_FILES = (_CONFIG, "genesis.json", "card.json", "network.invite", "network.recovery", "network.addresses")
_DATABASES = ("book.db", "events.db")
_NAME = re.compile(
    r"\A(?:[a-z]+\.[a-z]+|(keys|datakeys|logins|own_log|staff|trade)/([A-Za-z0-9][A-Za-z0-9._-]{0,127}))\Z"
)
_SCRATCH = ".backup-"

PathOf = Callable[[str], Path]
"""Returns where a file of the archive belongs."""
PathsFor = Callable[[Config], PathOf]
"""Returns the function for that, once the settings are known; it may reject them."""


class _DamagedFileError(Exception):
    """A database of the home is damaged."""


def write_archive(file: IO[bytes], home: Home, config: Config, months: SharedMonths, lacks: dict[str, str]) -> None:
    """Write everything that exists only in this home, except store and ciphertext; its node may keep running.

    An unchanged month of the access log goes to ``months``. The archive then has an empty file with its name. The
    files in ``lacks`` are left out, and damaged ones are added to it, with the reason.
    """
    trade = home.resolve(config.trade)
    databases = {f"keys/{path.name}": path for path in home.databases}
    databases |= {f"{TRADE}/{name}": trade / name for name in _DATABASES}
    # The patients' file comes first, then the newest month. So no file names a seal that a later one lacks.
    log = (path for path in sorted(home.own_log_folder.glob("*.db"), reverse=True) if OWN_LOG_FILE.match(path.name))
    databases |= {f"keys/{LOG_PREFIX}{path.name}": path for path in log}
    with tarfile.open(fileobj=file, mode="w|") as archive:
        for name, path in _small_files(home, config):
            try:
                content = b"" if name in lacks else path.read_bytes()
            except FileNotFoundError:
                continue  # It does not exist, or its record was just erased.
            except OSError as error:
                if error.errno != errno.EIO or name == _CONFIG:
                    raise
                content, lacks[name] = b"", "the disk cannot read it"
            # A file that is being erased was overwritten already.
            if any(content):
                archive.addfile(_entry(name, len(content)), BytesIO(content))
        for folder in (home.path, trade, home.own_log_folder):
            for leftover in folder.glob(f"{_SCRATCH}*"):
                shutil.rmtree(leftover, ignore_errors=_is_read_only(folder))
        for name, path in databases.items():
            if name in lacks or not path.exists():
                continue
            try:
                if shared := months.keep(path, partial(_write_month, path, name)):
                    archive.addfile(_entry(f"keys/{shared}", 0))
                else:
                    _add_database(archive, path, name)
            except _DamagedFileError as error:
                lacks[name] = f"it is damaged: {error}"


def _write_month(path: Path, name: str, file: IO[bytes]) -> None:
    with tarfile.open(fileobj=file, mode="w|") as archive:
        _add_database(archive, path, name)


def unpack(
    backups: Backups,
    name: str,
    identities: Sequence[x25519.Identity],
    place_of: PathsFor,
    *,
    missing: dict[str, str] | None = None,
    only: str = "",
) -> bytes:
    """Unpack the sealed part of a set, and its months; returns the settings in it, which are not written.

    With ``missing``, a lost or damaged month of the access log is no error: it is added there, with the reason.
    With ``only``, no other file than that one is written.

    Raises:
        BackupError: it does not open, or contains something else than a home.
        ConfigError: its settings are invalid.
    """
    path = backups.sealed_file(name)
    try:
        with path.open("rb") as file, opened(file, identities) as archive:
            settings, months = _read_archive(archive, place_of, only)
    except FileNotFoundError:
        raise BackupError("backup.not_found", f"{path} is missing") from None
    for month, target in months.items():
        try:
            _unpack_month(backups.months_folder / month, identities, target)
        except BackupError as error:
            target.unlink(missing_ok=True)
            if missing is None:
                raise
            missing[f"{backups.months_folder.name}/{month}"] = str(error)
    return settings


def unpack_all(
    backups: Backups, name: str, identities: Sequence[x25519.Identity], place_of: PathsFor, missing: dict[str, str]
) -> bytes:
    """Unpack a set like ``unpack``. Take each file that it lacks from an earlier set, and add it to ``missing``."""
    settings = unpack(backups, name, identities, place_of, missing=missing)
    place = place_of(parse_config(settings, {}))
    for entry in filter(_is_known, backups.lacks(name)):
        why = "it was damaged or missing when the backup was made"
        if earlier := backups.last_with(entry, name):
            try:
                unpack(backups, earlier, identities, lambda _: place, only=entry)
            except BackupError:
                place(entry).unlink(missing_ok=True)
        source = f"this is the one of the backup {earlier}" if place(entry).exists() else "no earlier backup has it"
        missing[name_in_home(entry)] = f"{why}; {source}"
    return settings


def _unpack_month(path: Path, identities: Sequence[x25519.Identity], target: Path) -> None:
    if not path.is_file():
        raise BackupError("backup.not_found", f"{path} is missing")
    try:
        with path.open("rb") as file, opened(file, identities) as plain, tarfile.open(fileobj=plain, mode="r|") as tar:
            entry = tar.next()
            is_month = entry is not None and entry.isreg() and entry.name == _entry_of_month(path.name)
            source = tar.extractfile(entry) if entry and is_month else None
            if source is None:
                raise BackupError("backup.damaged", f"{path} does not contain this month")
            _write(target, source)
    except tarfile.TarError as error:
        raise BackupError("backup.damaged", f"{path} does not contain an archive: {error}") from None


def _entry_of_month(name: str) -> str:
    """Return the name that the content of a sealed month has in an archive."""
    return MONTH_NAME.sub(r"keys/\1.db", name)


def _read_archive(file: IO[bytes], place_of: PathsFor, only: str) -> tuple[bytes, dict[str, Path]]:
    """Write the files of an archive. Return its settings, and the sealed months that it names, with their places."""
    months = {}
    try:
        with tarfile.open(fileobj=file, mode="r|") as archive:
            first = archive.next()
            content = archive.extractfile(first) if first is not None and first.name == _CONFIG else None
            if content is None:
                raise BackupError("backup.damaged", "it does not begin with a home's settings")
            settings = content.read(CONFIG_BYTES_MAX + 1)
            place = place_of(parse_config(settings, {}))
            # An iterator would yield the first entry again.
            while (entry := archive.next()) is not None:
                source = archive.extractfile(entry) if entry.isreg() and _is_known(entry.name) else None
                if source is None:
                    raise BackupError("backup.damaged", f"it contains {entry.name!r}, which does not belong in a home")
                if MONTH_NAME.match(month := entry.name.removeprefix("keys/")):
                    if only in ("", _entry_of_month(month)):
                        months[month] = place(_entry_of_month(month))
                elif only in ("", entry.name):
                    _write(place(entry.name), source)
    except tarfile.TarError as error:
        raise BackupError("backup.damaged", f"it does not contain an archive: {error}") from None
    return settings, months


def place_in(home: Home, config: Config) -> PathOf:
    """Return where files of an archive belong in a home with these settings."""
    folders = {DATA_KEYS: home.resolve(config.data_keys), TRADE: home.resolve(config.trade)}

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
        return OWN_LOG_FILE.match(rest) is not None
    return rest in _DATABASES if folder == TRADE else folder is not None or name in _FILES


def _small_files(home: Home, config: Config) -> Iterator[tuple[str, Path]]:
    """List the small files, settings first, because unpacking needs them."""
    yield from ((name, home.path / name) for name in _FILES)
    folders = {
        "keys": home.key_file.parent,
        DATA_KEYS: home.resolve(config.data_keys),
        "logins": home.logins_folder,
        "staff": home.staff_folder,
    }
    for folder, path in folders.items():
        listed = {ROW_KEYS, UNPACKED_KEYS}
        # Twice, because a running node of release 0.5.0 renames the key of a record when its block is committed.
        for _ in range(2 if path.is_dir() else 0):
            names = [name for name in Folder.of_others(path).names() if name not in listed and not name.startswith(".")]
            listed.update(names)
            yield from ((f"{folder}/{name}", path / name) for name in names if (path / name).is_file())


def _add_database(archive: tarfile.TarFile, database: Path, name: str) -> None:
    # A consistent copy, made beside the original, where it is equally safe. If that disk is read-only, the copy is
    # made in a private folder in TMPDIR. It must not lie among the backups, which hold nothing unsealed.
    is_read_only = _is_read_only(database.parent)
    with ExitStack() as scratch:
        try:
            folder = TemporaryDirectory(prefix=_SCRATCH, dir=None if is_read_only else database.parent)
            path = Path(scratch.enter_context(folder), database.name)
            original = _copy_files(database, path.with_name("original")) if is_read_only else database
            with closing(sqlite3.connect(original)) as source, closing(sqlite3.connect(path)) as copy:
                source.backup(copy)
            damage = damage_of(path)
        except (OSError, sqlite3.Error) as error:
            if not is_damage(error):
                # If the home's disk is full, this must not look like a full disk of backups.
                raise BackupError("backup.database", f"{database} cannot be copied: {error}") from None
            raise _DamagedFileError(error) from None
        if damage:
            raise _DamagedFileError(damage)
        with path.open("rb") as content:
            archive.addfile(_entry(name, path.stat().st_size), content)


def _is_read_only(folder: Path) -> bool:
    error = write_error(folder)
    return error is not None and error.errno == errno.EROFS


def _copy_files(database: Path, copy: Path) -> Path:
    """Copy a database and its log of writes, because SQLite cannot always open them on a read-only disk."""
    endings = [ending for ending in ("", "-wal", "-journal") if Path(f"{database}{ending}").exists()]

    def changed() -> list[int]:
        return [Path(f"{database}{ending}").stat().st_mtime_ns for ending in endings]

    before = changed()
    for ending in endings:
        shutil.copyfile(f"{database}{ending}", f"{copy}{ending}")
    if changed() != before:
        # The disk is read-only for this command alone, for example in a container.
        raise OSError(errno.EROFS, "it changed meanwhile; let this command write to its folder")
    return copy


def _entry(name: str, size_bytes: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = size_bytes, 0o600
    return entry


def _write(path: Path, source: IO[bytes]) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    path.touch(mode=0o600)
    with path.open("wb") as file:
        shutil.copyfileobj(source, file)


# --- Sealing ----------------------------------------------------------------------------------------------------------
# Archives are sealed to public keys, in the format that the program ``age`` opens. The machine that makes backups
# cannot open them. The key that can is an ``age`` file too, sealed with a passphrase.


_KEY_BYTES_MAX = 64 * 1024
_SEALED = b"age-encryption.org/"
_ESTIMATES_MAX = 50


def create_key(path: Path, passphrase: bytes | None) -> str:
    """Write a new key that opens backups, mode 0600; returns its public half, to which backups are sealed.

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


def load_key(path: Path, ask: Callable[[], bytes]) -> list[x25519.Identity]:
    """Read a key that opens backups; ``ask`` gives the passphrase, if the file is sealed with one.

    Raises:
        BackupError: it is not such a file, others can read it, the passphrase is wrong, or this machine is too slow.
    """
    try:
        data = read_private(path, _KEY_BYTES_MAX)
        if data.startswith(_SEALED):
            data = _unseal(path, data, _passphrase_text(ask()))
        lines = [line.strip() for line in data.decode().splitlines()]
        identities = [x25519.Identity.from_str(line) for line in lines if line and not line.startswith("#")]
    except PrivateFileError as error:
        raise BackupError("keyfile.not_private", str(error)) from None
    except pyrage.DecryptError:
        raise BackupError("passphrase.wrong", f"the passphrase does not open {path}") from None
    except (pyrage.IdentityError, UnicodeDecodeError):
        identities = []
    if not identities:
        raise BackupError("backup.no_key", f"{path} is not a key that opens backups")
    return identities


def _unseal(path: Path, data: bytes, passphrase: str) -> bytes:
    """Open a key file with its passphrase.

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
    detail = f"this machine is too slow or too busy to open {path}; try again, or use a faster one"
    raise BackupError("backup.key_too_hard", detail)


def parse_recipient(text: str) -> x25519.Recipient:
    """Read a public key to which backups are sealed.

    Raises:
        BackupError: it is not one.
    """
    try:
        return x25519.Recipient.from_str(text)
    except pyrage.RecipientError:
        raise BackupError("backup.recipient", f"{text!r} is not a backup's public key: those begin with age1") from None


def seal(file: IO[bytes], recipients: Sequence[x25519.Recipient], write: Callable[[IO[bytes]], None]) -> None:
    """Seal into ``file`` what ``write`` writes; no unencrypted copy touches a disk."""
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
def opened(file: IO[bytes], identities: Sequence[x25519.Identity]) -> Iterator[IO[bytes]]:
    """Open what was sealed, to be read to its end: only a normal return proves that all of it is authentic.

    Raises:
        BackupError: these keys do not open it, or it was changed.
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
                raise BackupError("backup.cannot_open", f"the sealed part does not open: {error}") from None


def _passphrase_text(passphrase: bytes) -> str:
    try:
        return passphrase.decode()
    except UnicodeDecodeError:
        raise BackupError("passphrase.unusable", "the passphrase of a backup key must be UTF-8 text") from None
