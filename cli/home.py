"""A node's home on this machine: its files and keys, its owner, and the process that runs on it.

A *home* is the folder of one node. Its *card* has the member's name, public keys and addresses, from which the other
members admit it. The *organisation key* can replace the node's keys, so it is never stored in the home.
"""

import fcntl
import os
import shlex
import signal
import time
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import BinaryIO, Literal
lazy import shutil
lazy import subprocess

import click
import msgspec

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.locator import pid_holding_lock
from caretrace.hosts import is_loopback
from caretrace.keys.hardware_token import TokenError, TokenKey, TokenUri, is_token_uri
from caretrace.keys.keyfile import KeyFile, create_key_file, ensure_organisation_key, load_key_file, new_node_keys
from caretrace.keys.private_file import sync_folder, user_name_of_uid, write_private
from caretrace.paths import exists, glob, is_dir, is_empty_folder
from caretrace.protocol.codec import MemberName
from cli.settings_file import with_settings
from node.settings.config import format_multiaddr, parse_config, parse_multiaddr
from node.settings.home import Home, load_config
from node.settings.membership import MemberCard, encode_rotated_public_keys, load_card

USUAL_PORT = 4101
YEARS = click.IntRange(0, 200)
ABOUT_RETENTION = (
    "Patients can ask for the erasure of a record. If a law requires you to keep records, the node keeps each one for "
    "that many years after the record's year. With 0, it destroys the record at once."
)


def parse_node_token(text: str) -> TokenUri:
    """Read the URI of the token for a node's keys."""
    try:
        uri = TokenUri.parse(text)
    except TokenError as error:
        raise click.BadParameter(str(error)) from None
    if uri.pin_file is None:
        raise click.BadParameter("a node cannot ask for the PIN: add pin-source=FILE after the ?")
    return uri


token_option = click.option(
    "--token", metavar="URI", type=parse_node_token, help="The pkcs11: URI of a token for the node's signing keys."
)

# --- The running node -------------------------------------------------------------------------------------------------
# A process is known by the lock on its pid file.


_POLL_S = 0.05


def running_pid(home: Home) -> int | None:
    """Return the process that runs in a home: the one that holds the lock on its pid file."""
    return pid_holding_lock(home.pid_file)


def format_home_option(home: Path) -> str:
    """Return the option that names a home, to paste into a shell: a folder's name may have spaces."""
    return f"--home {shlex.quote(str(home))}"


def start_with_pid_file(
    pid_file: Path, command: Sequence[str], output: BinaryIO, folder: Path
) -> subprocess.Popen[bytes] | None:
    """Start a process in its own session, holding the lock on a pid file.

    Return None if another process holds the lock.

    This process takes the lock, and passes it on as standard input. So the new process can be found from its first
    moment.
    """
    with os.fdopen(os.open(pid_file, os.O_RDWR | os.O_CREAT, 0o600), "r+b", buffering=0) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return None
        lock.truncate(0)
        process = spawn_detached(command, lock, output, folder)
        lock.write(f"{process.pid}\n".encode())
        return process


def spawn_detached(command: Sequence[str], stdin: BinaryIO, output: BinaryIO, folder: Path) -> subprocess.Popen[bytes]:
    """Start a process in its own session. Nodes and gateways start here, so tests can fork them instead."""
    return subprocess.Popen(command, stdin=stdin, stdout=output, stderr=output, start_new_session=True, cwd=folder)


def stop_by_pid_file(pid_file: Path, patience_s: float = 10.0) -> None:
    """Stop the process that holds the lock on a pid file, and wait until it has ended.

    Kill it if that takes too long.
    """
    for number in (signal.SIGTERM, signal.SIGKILL):
        deadline = time.monotonic() + patience_s
        if pid := pid_holding_lock(pid_file):
            with suppress(ProcessLookupError):
                os.kill(pid, number)
        while pid_holding_lock(pid_file) and time.monotonic() < deadline:
            time.sleep(_POLL_S)


# --- The home's owner -------------------------------------------------------------------------------------------------
# Root may work on a home, but the node runs as the owner and must be able to read root's files.


_ROOT = 0


@contextmanager
def run_as_home_owner(home: Path) -> Iterator[None]:
    """Write to a home as its owner, if the command runs as root.

    Attack: a link in the home leads root to other files. With the owner's rights, the kernel prevents this.
    """
    owner = home.stat()
    if os.geteuid() != _ROOT or owner.st_uid == _ROOT:
        yield
        return
    os.setegid(owner.st_gid)
    os.seteuid(owner.st_uid)
    try:
        yield
    finally:
        os.seteuid(_ROOT)
        os.setegid(_ROOT)


@contextmanager
def drop_root_to_write_backups(home: Path, folder: Path) -> Iterator[None]:
    """Write backups as the home's owner if that user makes them, whose next backup must read root's."""
    owner = home.stat().st_uid
    if is_dir(folder) and all(path.lstat().st_uid == owner for path in (folder, *glob(folder, "sets/*"))):
        with run_as_home_owner(home):
            yield
    else:
        yield


@contextmanager
def chown_new_files_to_owner(folder: Path) -> Iterator[None]:
    """Give the files that root creates in a folder to its owner.

    Unlike ``run_as_home_owner``, this also works for a copy in a place that the owner cannot reach.
    """
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    owner = os.fstat(descriptor)
    try:
        yield
    finally:
        try:
            if os.geteuid() == _ROOT != owner.st_uid:
                for name in os.listdir(descriptor):
                    _chown_file_of_root(descriptor, name, owner)
        finally:
            os.close(descriptor)


def _chown_file_of_root(folder: int, name: str, owner: os.stat_result) -> None:
    with suppress(FileNotFoundError):  # The node runs, and has just removed it.
        file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder)
        try:
            # Attack: the owner has linked one of root's own files into the folder.
            if (found := os.fstat(file)).st_uid == _ROOT and found.st_nlink == 1:
                os.fchown(file, owner.st_uid, owner.st_gid)
        finally:
            os.close(file)


def refuse_root_in_others_home(home: Path) -> None:
    """Refuse to let root run another user's node, which could not use the files that root leaves.

    Raises:
        CareTraceError: the home belongs to another user.
    """
    if os.geteuid() != _ROOT or (uid := home.stat().st_uid) == _ROOT:
        return
    detail = f"{home} belongs to {user_name_of_uid(uid)}, whose service could not read what root's node writes"
    hint = f"start its service, or: runuser -u {user_name_of_uid(uid)} -- caretrace start {format_home_option(home)}"
    raise CareTraceError("home.other_user", detail, exit_code=Exit.USAGE, hint=hint)


# --- Creating and reading a home --------------------------------------------------------------------------------------


RETENTION_UNSET = "nobody has set how long records must be kept, so a patient's signature destroys a record at once"
SET_RETENTION = "set retain_years in config.toml to the years that your law requires, or to 0"


@dataclass(frozen=True, slots=True, kw_only=True)
class NewHomeSettings:
    """The settings for a new home: the member, the node's addresses, and the protection of its keys.

    A passphrase of None makes test keys. ``organisation_key`` is a file outside the home, which a node never reads. It
    is created, unless ``rejoins`` is set: then it is the member's existing key, and only the home is new. ``reach`` has
    the addresses of members that are not at the address on the ledger. ``retain_years`` is None if nobody has
    decided it. ``token`` generates the node's signing keys. An organisation key in a token may exist already.
    """

    home: Home
    name: str
    listen: tuple[str, ...]
    advertise: str
    organisation_key: Path
    passphrase: bytes | None
    organisation_passphrase: bytes | None
    http_tcp: str = "off"
    reach: tuple[tuple[str, str], ...] = ()
    role: Literal["observer", "validator"] = "validator"
    rejoins: bool = False
    draft_protocol: bool = False
    retain_years: int | None = None
    token: TokenUri | None = None


def create_home(settings: NewHomeSettings) -> MemberCard:
    """Create a home and the organisation's key, or nothing at all; existing files are not changed.

    Raises:
        CareTraceError: the home exists, or the organisation's key exists or would be inside it.
        ConfigError: the name or an address is invalid.
    """
    home = settings.home
    config = _config_text(settings)
    parse_config(config.encode(), {})
    place = settings.organisation_key
    _check_places(home.path, place, is_kept=settings.rejoins)
    is_new_file = not (settings.rejoins or is_token_uri(place))
    if is_new_file:
        place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with ExitStack() as undo:
        if not settings.rejoins:
            ensure_organisation_key(place, lambda: settings.organisation_passphrase)
        if is_new_file:
            undo.callback(place.unlink)
        undo.callback(_remove_home, home, keep_folder=exists(home.path))
        organisation = load_key_file(place).public["organisation"]
        node_keys = new_node_keys(settings.token)
        home.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        # The package has created the folder for the service's user.
        with run_as_home_owner(home.path):
            card = _fill_home(settings, config, organisation, node_keys)
        if is_new_file:
            write_private(card_path_beside_key(place), _card_text(card), replace=True)
        undo.pop_all()
    return card


def is_key_at_hand(organisation_key: Path) -> bool:
    """Tell whether an organisation key's file exists, or a token is named for it."""
    return is_token_uri(organisation_key) or exists(organisation_key)


def card_path_beside_key(organisation_key: Path) -> Path:
    """Return the copy of a member's card that stays with its organisation key."""
    return organisation_key.with_name(f"{organisation_key.stem}.card.json")


def save_settings(home: Home, values: Mapping[str, object]) -> None:
    """Write top-level settings to a home's ``config.toml``, unless it states these values already.

    Raises:
        ConfigError: the node would not start with them.
    """
    before = home.config_text()
    after = with_settings(before, {(name,): value for name, value in values.items()})
    parse_config(after.encode(), os.environ)
    if tomllib.loads(after) != tomllib.loads(before):
        with run_as_home_owner(home.path):
            write_private(home.config_file, after.encode(), replace=True)


_HOW_TO_CHANGE = {
    "--second-place": "or change it: caretrace setup backup",
    "--backup-folder": "or change it: caretrace setup backup",
    "--no-passphrase": "because its keys have a passphrase",
    "--token": "or move the keys: caretrace members rekey --token URI",
}


def require_same_home(home: Home, options: Mapping[str, object]) -> None:
    """Refuse options that contradict an existing home. They are given by name, and None is an omitted one.

    Raises:
        CareTraceError: names the first that differs.
    """
    card = load_card(home.card_file)
    config = load_config(home, os.environ)
    keys = load_key_file(home.key_file)
    host, port = parse_multiaddr(card.addresses[0])
    stored = {
        "--name": card.name,
        "--host": host,
        "--port": port,
        "--role": card.roles[0],
        "--http": config.http_tcp,
        "--retain-years": config.retain_years,
        "--second-place": config.second_place,
        "--backup-folder": home.resolve(config.backup_folder).resolve() if config.backup_folder else None,
        "--no-passphrase": not keys.is_sealed or None,
        "--token": bool(keys.token_keys) or None,
    }
    for option, value in options.items():
        present = stored[option]
        is_same = value == present if isinstance(value, Path) else str(value).lower() == str(present).lower()
        if value is not None and not is_same:
            made = f"without {option}" if present is None else f"with {option} {present}"
            hint = _HOW_TO_CHANGE.get(option, "or give that value. Another hospital needs another --home")
            raise usage_error(f"{home.path} was created {made}", f"omit {option}, {hint}")


def require_member_name(name: str) -> None:
    """Refuse a name that no member can have.

    Raises:
        CareTraceError: it has other characters, or too many.
    """
    try:
        msgspec.convert(name, MemberName)
    except msgspec.ValidationError:
        allowed = "a lower-case letter, then such letters, digits and -, at most 32 in all"
        raise usage_error(f"{name!r} is not a valid member name: {allowed}", "a name such as north-clinic") from None


def listen_addresses_for(host: str, port: int) -> tuple[str, ...]:
    """Return the listening address for a host that others connect to: all addresses, unless it is this machine only.

    The host may be a name, or the address of a gateway that forwards to this machine.
    """
    if is_loopback(host):
        return (format_multiaddr(host, port),)
    return format_multiaddr(str(IPv4Address(0)), port), format_multiaddr(str(IPv6Address(0)), port)


def update_card_addresses(home: Home, addresses: tuple[str, ...]) -> None:
    """Write a node's new address to the cards that its home has."""
    for path in (home.card_file, home.next_card_file):
        if exists(path):
            card = msgspec.structs.replace(load_card(path), addresses=addresses)
            write_private(path, _card_text(card), replace=True)


def _fill_home(
    wanted: NewHomeSettings, config: str, organisation: bytes, keys: Mapping[str, bytes | TokenKey]
) -> MemberCard:
    home = wanted.home
    home.key_file.parent.mkdir(mode=0o700, exist_ok=True)
    home.key_file.parent.chmod(0o700)
    node_keys = create_key_file(home.key_file, "node", keys, wanted.passphrase).public
    card = MemberCard(
        schema="caretrace.card/1",
        name=wanted.name,
        organisation_key=organisation.hex(),
        node_key=node_keys["node"].hex(),
        service_key=node_keys["service"].hex(),
        encryption_key=node_keys["encryption"].hex(),
        addresses=(wanted.advertise,),
        roles=(wanted.role,),
    )
    write_private(home.card_file, _card_text(card), replace=False)
    # Last, so that a home with settings is complete.
    write_private(home.config_file, config.encode(), replace=False)
    return card


def _card_text(card: MemberCard) -> bytes:
    return msgspec.json.format(msgspec.json.encode(card)) + b"\n"


def _remove_home(home: Home, *, keep_folder: bool) -> None:
    shutil.rmtree(home.key_file.parent, ignore_errors=True)
    with suppress(OSError):
        home.card_file.unlink(missing_ok=True)
        home.config_file.unlink(missing_ok=True)
        if not keep_folder:
            home.path.rmdir()


def _check_places(home: Path, organisation_key: Path, *, is_kept: bool) -> None:
    if exists(home) and not is_empty_folder(home):
        raise CareTraceError("home.exists", f"{home} exists and is not empty", hint="another folder: --home DIR")
    if is_token_uri(organisation_key):
        return
    if organisation_key.absolute().is_relative_to(home.absolute()):
        raise CareTraceError(
            "organisation_key.in_home",
            "store the organisation's key outside the home, so that nobody who steals the node gets it",
            hint="--organisation-key FILE",
        )
    if exists(organisation_key) and not is_kept:
        raise CareTraceError("keyfile.exists", f"{organisation_key} already exists; keys are never overwritten")


def _config_text(settings: NewHomeSettings) -> str:
    def toml(text: str) -> str:
        return msgspec.json.encode(text).decode()

    lines = [
        "# The settings of this node; configs/example-config.toml in the sources explains all of them.",
        f"name = {toml(settings.name)}",
        f"listen = [{', '.join(map(toml, settings.listen))}]",
        f"advertise = [{toml(settings.advertise)}]",
        f"http_tcp = {toml(settings.http_tcp)}",
    ]
    if settings.retain_years is not None:
        lines.append(f"retain_years = {settings.retain_years}")
    if settings.draft_protocol:
        lines.append("draft_protocol = true")
    if settings.reach:
        lines += ["[reach]", *(f"{toml(name)} = [{toml(address)}]" for name, address in settings.reach)]
    return "\n".join(lines) + "\n"


def install_rotated_node_keys(home: Home, new_keys: KeyFile) -> None:
    """Replace the node's keys by those that the ledger has appointed; after a crash, call it again.

    The new keys are recorded first, because a node only starts with the recorded keys.
    """
    save_rotated_public_keys(home, new_keys.public)
    with run_as_home_owner(home.path):
        if exists(home.card_file):
            write_card_with_keys(home, new_keys, home.card_file)
        new_keys.path.replace(home.key_file)
        sync_folder(home.key_file.parent)
        home.next_card_file.unlink(missing_ok=True)


def write_card_with_keys(home: Home, keys: KeyFile, path: Path) -> None:
    """Write a home's card with other node keys."""
    public = {f"{name}_key": key.hex() for name, key in keys.public.items()}
    write_private(path, _card_text(msgspec.structs.replace(load_card(home.card_file), **public)), replace=True)


def save_rotated_public_keys(home: Home, public: Mapping[str, bytes]) -> None:
    """Record the keys with which the node may start from now on."""
    with run_as_home_owner(home.path):
        write_private(home.appointed_file, encode_rotated_public_keys(public), replace=True)
