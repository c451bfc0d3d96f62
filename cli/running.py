"""Runs a node: ``caretrace start``, ``stop``, ``status``, ``health``, ``peers``, ``gateway`` and ``members move``."""

import gc
import os
import shlex
import signal
import sys
import time
import tomllib
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO
from urllib.parse import quote

import click
import msgspec

from cli.client import Json, part_of
from cli.command import Answer, CliError, Exit, Verb, facts, show, table, usage_error
from cli.home import (
    PROVE_APPOINTED,
    as_owner,
    home_option,
    listening_at,
    load_appointed,
    load_card,
    load_genesis,
    move_card,
    require_owner,
    running_pid,
    start_holding,
)
from cli.input_file import read_input
from cli.options import FILE, FOLDER, passphrase, reading
from cli.session import Session, home_of
from cli.wallet import Passphrases
from node.config import (
    CONFIG_BYTES_MAX,
    Config,
    Home,
    load_config,
    multiaddr,
    parse_config,
    parse_host_port,
    parse_multiaddr,
)
from node.keys.keyfile import KeyFile, load_key_file
from node.keys.private_file import write_private
from storage.schema.genesis import GENESIS_BYTES_MAX, load_file

if TYPE_CHECKING:
    import subprocess

# --- Starting and stopping --------------------------------------------------------------------------------------------


_STOP_S = 30.0
_LOOK_FOR_END_S = 0.05


class Ending(msgspec.Struct, frozen=True):
    """The error that ended a node, and a hint if there is one."""

    time_ms: int
    code: str
    message: str
    hint: str | None


@click.command(
    cls=Verb, example="caretrace start --home /var/lib/caretrace --passphrase-file /etc/caretrace/passphrase"
)
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
@click.option("--genesis", metavar="FILE", type=FILE, help="The network's genesis file, for the first start.")
@click.option("--no-heal", "keeps", is_flag=True, help="Stop if the ledger is damaged, instead of fetching it again.")
@passphrase
def start(home: Path | None, genesis: Path | None, keeps: bool, passphrases: Passphrases) -> Answer:
    """Run a node in the foreground until it is stopped.

    If the ledger is damaged or missing, the node moves it to data/quarantine and fetches it from the other members.

    The log goes to standard error. SIGTERM and SIGINT stop the node cleanly, a second one immediately. SIGHUP makes it
    read its log level and address again.
    """
    place = home_of(home)
    if genesis:
        load_key_file(place.key_file)
        _place_genesis(place, genesis)
    return run_node(place, passphrases, heals=not keeps)


def run_node(home: Home, passphrases: Passphrases, *, heals: bool = True) -> Answer:
    """Run a home's node in the foreground until it is stopped; ``heals`` as in ``node.runtime.process.run``.

    Raises:
        CliError: the node cannot run, or failed.
    """
    config = load_config(home, os.environ)
    require_owner(home.path)
    keys = load_key_file(home.key_file)
    check_membership(home, config, keys)
    retired = [load_key_file(path) for path in home.retired_key_files]
    (secrets, *older), _ = passphrases.open_together([keys, *retired], f"the node {config.name}")
    # Imported late, by name: it loads libp2p, which takes a second that no other command should spend.
    # Its two thousand modules make little garbage, and to look for it would take a tenth of that time.
    gc.disable()
    import_module("node.runtime.libp2p_loading").load_libp2p()
    process, endings = import_module("node.runtime.process"), import_module("node.runtime.endings")
    gc.freeze()
    # A block allocates thousands of objects that live until it is committed. Python would search them after each 700.
    gc.set_threshold(50_000)
    gc.enable()
    _ending_file(home).unlink(missing_ok=True)
    try:
        older_secrets = [each["encryption"] for each in older]
        status: int = process.run(home.path, secrets, older_secrets, heals=heals)
    except endings.StartError as error:
        if error.code != "home.in_use":
            _note_ending(home, Ending(round(time.time() * 1000), error.code, str(error), error.hint))
        raise CliError(error.code, str(error), hint=error.hint) from None
    return Answer({"name": config.name, "home": str(home.path)}, exit_code=Exit.OK if status == 0 else Exit.ERROR)


def last_ending(home: Home) -> Ending | None:
    """Return the error that ended a home's node; None if it runs, was stopped, or has never failed."""
    if home.ended_by_read_error:
        data = home.resolve(load_config(home, os.environ).data)
        detail = f"the disk with {data} could not be read, so the kernel ended the node"
        hint = "look at the disk (dmesg, smartctl); caretrace start then names the file"
        return Ending(round(home.fault_file.stat().st_mtime * 1000), "disk.failed", detail, hint)
    try:
        return msgspec.json.decode(_ending_file(home).read_bytes(), type=Ending)
    except (FileNotFoundError, msgspec.DecodeError):
        return None


def _note_ending(home: Home, ending: Ending) -> None:
    # The disk may be full. The error is still shown, and only doctor cannot repeat it.
    with suppress(OSError):
        write_private(_ending_file(home), msgspec.json.encode(ending), replace=True)


def _ending_file(home: Home) -> Path:
    return home.run_folder / "ending.json"


def _place_genesis(home: Home, source: Path) -> None:
    data = read_input(source, GENESIS_BYTES_MAX)
    load_file(data)
    try:
        with as_owner(home.path):
            write_private(home.genesis_file, data, replace=False)
    except FileExistsError:
        if home.genesis_file.read_bytes() != data:
            detail = f"{home.genesis_file} belongs to another network than {source}"
            raise CliError("genesis.exists", detail, hint="create another home for it") from None


def check_membership(home: Home, config: Config, keys: KeyFile) -> None:
    """Check that a home's keys and genesis belong together, as far as the home shows it.

    Raises:
        CliError: there is no genesis or no such member, or the keys are not the appointed ones.
    """
    genesis = load_genesis(home)
    member = genesis.member(config.name)
    if member is None and not home.invite_file.exists() and not home.reopening_file.exists():
        detail = f"{config.name} is not a founder of the network {genesis.body.name}"
        raise CliError("member.unknown", detail, hint="others join with an invite: caretrace join INVITE")
    member = member or load_card(home.card_file).member()
    first = {"node": member.node_key, "service": member.service_key, "encryption": member.encryption_key}
    appointed = load_appointed(home)
    if dict(keys.public) != (appointed or first):
        stated = "that the organisation appointed last" if appointed else "that genesis, or the card, states"
        hint = "finish it: caretrace members rekey" if home.next_key_file.exists() else PROVE_APPOINTED
        if not appointed and _is_new(home, config, keys):
            rekey = f"caretrace members rekey --of {shlex.quote(str(home.path))} --key {config.name}-organisation.key"
            hint = f"have them appointed: {rekey} --node OTHER-HOME; or caretrace members recover apply"
        raise CliError("member.keys_differ", f"the keys in {home.key_file} are not those {stated}", hint=hint)


def _is_new(home: Home, config: Config, keys: KeyFile) -> bool:
    """Return whether a home still has the keys with which ``caretrace init`` made it."""
    if not home.card_file.exists():
        return False
    card = load_card(home.card_file)
    return (card.name, card.node_key) == (config.name, keys.public["node"].hex())


@click.command(cls=Verb, example="caretrace stop --home /var/lib/caretrace")
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
@click.option(
    "--timeout",
    "timeout_s",
    metavar="SECONDS",
    type=click.FloatRange(min=0.1),
    default=_STOP_S,
    show_default=True,
    help="How long to wait until it has ended.",
)
def stop(home: Path | None, timeout_s: float) -> Answer:
    """Stop a home's node, and wait until it has ended."""
    place = home_of(home)
    pid = running_pid(place)
    if pid is None:
        raise CliError("node.not_running", f"no node is running in {place.path}", exit_code=Exit.UNREACHABLE)
    os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + timeout_s
    while running_pid(place) == pid:
        if time.monotonic() > deadline:
            raise CliError("node.still_running", f"process {pid} has not ended in {timeout_s:g} s", hint=f"kill {pid}")
        time.sleep(_LOOK_FOR_END_S)
    return Answer({"home": str(place.path), "pid": pid}, f"stopped: process {pid}")


def start_in_background(home: Home, output: BinaryIO) -> "subprocess.Popen[bytes] | None":
    """Start a home's node in its own session; None if a node is already running or starting there.

    The node is known to be running from the first moment, although it needs a second to start.
    """
    home.run_folder.mkdir(mode=0o700, exist_ok=True)
    command = [sys.executable, "-P", "-m", "cli.main", "start", "--home", str(home.path)]
    return start_holding(home.pid_file, command, output, home.path)


# --- The state of a node ----------------------------------------------------------------------------------------------


_WATCH_S = 1.0


class _Peer(msgspec.Struct, kw_only=True):
    name: str
    connected: bool
    height: int | None = None
    latency_ms: float | None = None
    why: str = ""
    release: str | None = None
    newest_protocol: int | None = None


@click.command(cls=Verb, example="caretrace status --node north\ncaretrace status --watch")
@reading
@click.option("--watch", is_flag=True, help="Repeat every second until interrupted.")
@click.pass_context
def status(ctx: click.Context, session: Session, watch: bool) -> Answer:
    """Show a node's state, and why it is not ready."""
    while watch:
        answer = _status_answer(session)
        if not ctx.meta["as_json"]:
            click.clear()
        show(answer, "caretrace.status/1", as_json=ctx.meta["as_json"])
        time.sleep(_WATCH_S)
    return _status_answer(session)


def _status_answer(session: Session) -> Answer:
    fields = session.node.get("/v1/status", Json)
    peers = part_of(fields, "peers", list[_Peer])
    told = {name: value for name, value in fields.items() if name not in ("peers", "duties")}
    if "protocol" in fields:
        told["protocol"] = _protocol_words(part_of(fields, "protocol", Json))
    duties = part_of(fields, "duties", list[Json]) if "duties" in fields else []
    due = table(["DUE", "DO"], [[each.get("what"), each.get("do")] for each in duties], "")
    return Answer(fields, "\n\n".join(filter(None, (facts(told.items()), _peer_table(peers), due))))


def _protocol_words(protocol: Json) -> str:
    words = f"version {protocol.get('version')}; this node supports up to version {protocol.get('newest')}"
    upgrade = protocol.get("upgrade")
    return f"{words}; upgrade to version {upgrade['version']} at {upgrade['at']}" if upgrade else words


def _peer_table(peers: list[_Peer]) -> str:
    rows = [[p.name, p.connected, p.height, p.latency_ms, p.release, p.newest_protocol, p.why] for p in peers]
    return table(["PEER", "CONNECTED", "HEIGHT", "LATENCY MS", "RELEASE", "PROTOCOL", "WHY NOT"], rows, "no peers")


@click.command(cls=Verb, example="caretrace peers --node north")
@reading
def peers(session: Session) -> Answer:
    """List the other members' nodes and their connections."""
    fields = session.node.get("/v1/status", Json)
    return Answer({"peers": fields.get("peers")}, _peer_table(part_of(fields, "peers", list[_Peer])))


@click.command(cls=Verb, example="caretrace health --node north && echo well")
@reading
def health(session: Session) -> Answer:
    """Check whether a node is ready: exit code 0, or 8 with the reasons."""
    reasons = session.node.why_not_ready()
    fields: dict[str, Any] = {"ready": not reasons}
    if reasons:
        fields["why_not"] = reasons
    return Answer(fields, facts(fields.items()), exit_code=Exit.UNHEALTHY if reasons else Exit.OK)


# --- Another address --------------------------------------------------------------------------------------------------


_LOOK_FOR_ADDRESS_S = 0.1


class _Located(msgspec.Struct):
    addresses: tuple[str, ...]


@click.command(
    "move",
    cls=Verb,
    example="caretrace members move --host north-2.example --home /var/lib/caretrace\n"
    "caretrace members move --port 4102 --home /var/lib/caretrace",
)
@click.option("--host", help="Address or name by which others find the node now.  [as before]")
@click.option("--port", type=click.IntRange(1, 65535), help="TCP port by which others find it.  [as before]")
@reading
def move(session: Session, host: str | None, port: int | None) -> Answer:
    """Announce your node's new address to all members.

    It is written into the node's settings. The node signs it and sends it to the other members, and they pass it on
    to those that are away now. Nobody else has to do anything.
    """
    if host is None and port is None:
        raise usage_error("say where the node is now: --host or --port, or both")
    home = session.home
    config = load_config(home, os.environ)
    old = parse_multiaddr(config.addresses[0])
    new = (host or old[0], port or old[1])
    advertise, listen = (multiaddr(*new),), _listen_after(config, old, new)
    text = home.config_file.read_text()
    settings = replace_lists(text, {"advertise": advertise} | ({"listen": listen} if listen != config.listen else {}))
    planned = parse_config(settings.encode(), os.environ)
    if (planned.advertise, planned.listen) != (advertise, listen):
        raise usage_error("an environment variable overrides the settings: change CARETRACE_ADVERTISE or _LISTEN there")
    with as_owner(home.path):
        write_private(home.config_file, settings.encode(), replace=True)
        move_card(home, advertise)
    pid = running_pid(home)
    needs_restart = pid is not None and listen != config.listen
    if pid is not None and not needs_restart:
        os.kill(pid, signal.SIGHUP)
        _await_announcement(session, config.name, advertise)
    fields = {"name": config.name, "addresses": advertise, "listen": listen, "restart": needs_restart}
    return Answer(fields, f"{facts(fields.items())}\n\n{_next_step(home.path, pid, needs_restart=needs_restart)}")


def _next_step(home: Path, pid: int | None, *, needs_restart: bool) -> str:
    if pid and not needs_restart:
        return "The node has announced it."
    stop = f"caretrace stop {home_option(home)}; " if pid else ""
    return f"The node announces it when it starts: {stop}caretrace start {home_option(home)}"


def _listen_after(config: Config, old: tuple[str, int], new: tuple[str, int]) -> tuple[str, ...]:
    """Return the node's listening addresses after the move.

    A port that a gateway forwards to, and an interface other than the former address, do not change.
    """
    listen: list[str] = []
    for address in config.listen:
        host, port = parse_multiaddr(address)
        port = new[1] if port == old[1] else port
        moved = listening_at(new[0], port) if host == old[0] != new[0] else (multiaddr(host, port),)
        listen += [each for each in moved if each not in listen]
    return tuple(listen)


def _await_announcement(session: Session, name: str, addresses: tuple[str, ...]) -> None:
    deadline = time.monotonic() + session.timeout_s
    while session.node.get(f"/v1/members/{quote(name, safe='')}", _Located).addresses != addresses:
        if time.monotonic() > deadline:
            detail = f"the node has not announced its new address within {session.timeout_s:g} s"
            hint = "the address is in its settings, and it keeps trying: caretrace members list"
            raise CliError("address.not_announced", detail, exit_code=Exit.NOT_COMMITTED, hint=hint)
        time.sleep(_LOOK_FOR_ADDRESS_S)


def replace_lists(text: str, values: Mapping[str, tuple[str, ...]]) -> str:
    """Set lists of texts at the top of a TOML file; all other lines and comments stay.

    Raises:
        CliError: the file is written in a form that this function does not understand.
    """
    wanted = tomllib.loads(text) | {name: list(value) for name, value in values.items()}
    for name, value in values.items():
        text = f"{name} = {msgspec.json.encode(value).decode()}\n{_without_setting(text, name)}"
    if len(text.encode()) > CONFIG_BYTES_MAX or _parsed(text) != wanted:
        detail = f"cannot change {', '.join(values)} in this config.toml"
        raise CliError("config.not_changed", detail, hint="write the new address there yourself, and restart the node")
    return text


def _without_setting(text: str, name: str) -> str:
    """Remove a setting: its first line, and the following lines of its value."""
    rest = {key: value for key, value in tomllib.loads(text).items() if key != name}
    lines = text.splitlines(keepends=True)
    for start in (number for number, line in enumerate(lines) if line.partition("=")[0].strip(" \t\"'") == name):
        for end in range(start + 1, len(lines) + 1):
            shorter = "".join(lines[:start] + lines[end:])
            if _parsed(shorter) == rest:
                return shorter
    return text


def _parsed(text: str) -> dict[str, Any] | None:
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return None


# --- The gateway ------------------------------------------------------------------------------------------------------


_PEM = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.command(
    cls=Verb,
    example="caretrace gateway --socket /run/caretrace-gateway/node.sock --data /var/lib/caretrace-gateway\n"
    "caretrace gateway --socket ~/.caretrace/run/gateway.sock --data ~/gateway --listen 127.0.0.1:8200",
)
@click.option(
    "--socket", metavar="FILE", type=click.Path(path_type=Path), required=True, help="The node's token socket."
)
@click.option("--data", metavar="DIR", type=FOLDER, required=True, help="Where drafts of consents wait.")
@click.option("--listen", metavar="HOST:PORT", default="127.0.0.1:8120", show_default=True, help="Where to answer.")
@click.option(
    "--client-secret",
    "secret_file",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="The secret of the staff pages' client at the OpenID provider, if it has one.",
)
@click.option("--atna", metavar="HOST:PORT", help="Also receive ATNA audit messages here, as syslog over TLS.")
@click.option("--atna-certificate", type=_PEM, help="The gateway's certificate for --atna.")
@click.option("--atna-key", type=_PEM, help="Its private key.  [in the certificate's file]")
@click.option("--atna-clients", type=_PEM, help="The authorities whose certificates the senders must have.")
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
    help="What to log.",
)
@click.option(
    "--log-format",
    type=click.Choice(["text", "json"]),
    default="text",
    show_default=True,
    help="For people, or for machines.",
)
def gateway(
    socket: Path, data: Path, listen: str, secret_file: Path | None, log_level: str, log_format: str, **atna: Any
) -> Answer:
    """Run a FHIR R4 server for the hospital's software, and the pages for its staff.

    It holds no keys: with each request it shows the node the caller's access token. Put a server with a certificate in
    front of it. The node's setting [gateway] names the address at which clients reach it.
    """
    place = parse_host_port(listen)
    if place is None:
        raise usage_error(f"{listen!r} is not of the form HOST:PORT", "--listen 127.0.0.1:8120")
    secret = secret_file.read_text("utf-8-sig", "replace").strip() if secret_file else ""
    if secret_file and not (secret and secret.isprintable()):
        raise usage_error(f"{secret_file} does not contain a secret", "write the secret as one line of UTF-8")
    # Imported late, by name: it loads the HTTP server, which no other command needs.
    process, endings = import_module("node.runtime.gateway"), import_module("node.runtime.endings")
    try:
        process.run(socket, *place, data, log_level, log_format, client_secret=secret, atna=_atna_settings(**atna))
    except endings.StartError as error:
        # The gateway has options instead of config.toml.
        hint = "check the options: caretrace gateway --help" if error.code == "config.invalid" else error.hint
        raise CliError(error.code, str(error), hint=hint) from None
    return Answer({"socket": str(socket), "data": str(data)})


def _atna_settings(
    atna: str | None, atna_certificate: Path | None, atna_key: Path | None, atna_clients: Path | None
) -> tuple[str, int, Path, Path, Path] | None:
    if not (atna or atna_certificate or atna_key or atna_clients):
        return None
    place = parse_host_port(atna or "")
    if not (place and atna_certificate and atna_clients):
        hint = "--atna 10.0.0.5:6514 --atna-certificate FILE --atna-key FILE --atna-clients FILE"
        raise usage_error("ATNA requires an address, a certificate, and the senders' authority", hint)
    return *place, atna_certificate, atna_key or atna_certificate, atna_clients
