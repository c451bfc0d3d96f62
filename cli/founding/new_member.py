"""A hospital before its first start: creates or opens its home, and starts its node. For ``found`` and ``join``."""

import os
import secrets
import time
from contextlib import suppress
from dataclasses import dataclass, field, fields
from functools import update_wrapper
from pathlib import Path
from typing import Any, Literal

import click

from caretrace.client.errors import CareTraceError, usage_error
from caretrace.client.locator import default_node_home
from caretrace.client.session import Session
from caretrace.client.wallet import Key, load_organisation_key
from caretrace.keys.hardware_token import TokenUri, is_token_uri
from caretrace.keys.keyfile import load_key_file
from caretrace.keys.private_file import write_private
from caretrace.paths import exists
from caretrace.protocol.signatures import SigningKey
from cli.command import CommandResult, TerminalFeedback
from cli.home import (
    ABOUT_RETENTION,
    USUAL_PORT,
    YEARS,
    NewHomeSettings,
    create_home,
    format_home_option,
    is_key_at_hand,
    listen_addresses_for,
    refuse_root_in_others_home,
    require_member_name,
    require_same_home,
    running_pid,
    save_settings,
    token_option,
)
from cli.lifecycle import await_node
from cli.options import FILE, FOLDER, Function, if_needed_option, with_options
from cli.passphrases import CliPassphraseSource
from cli.prompts import ask_until_valid, print_status
from cli.service import BackgroundProcess, home_and_service, node_arguments, passphrase_file_of
from cli.session import CliNodeLocator, place_for_home
from cli.systemd import SystemdService
from node.settings.config import Config, format_multiaddr, is_multiaddr
from node.settings.home import Home, load_config
from node.settings.membership import MemberCard, load_card
lazy from node.hospital.backup.encryption import load_backup_key

_READY_S = 180.0
_POLL_S = 0.25
_ANSWER_S = 30.0
_ORGANISATION_OPTION = "--organisation-passphrase-file"
_OPTIONS = (
    click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node; it is created if necessary."),
    click.option("--name", help="This hospital's name in the network: lower-case letters, digits, -."),
    click.option("--host", help="Address or name by which the others find this machine."),
    click.option("--port", type=click.IntRange(1, 65535), help=f"TCP port of the node.  [{USUAL_PORT}]"),
    click.option("--role", type=click.Choice(["validator", "observer"]), help="Whether the node votes.  [validator]"),
    click.option("--retain-years", metavar="YEARS", type=YEARS, help="How long your law requires you to keep records."),
    click.option("--organisation-key", metavar="FILE", type=FILE, help="Its file or URI.  [NAME-organisation.key]"),
    click.option(_ORGANISATION_OPTION, metavar="FILE", type=FILE, help="File with that key's passphrase."),
    click.option("--offline", is_flag=True, help="That key is on another machine: sign there with found sign."),
    click.option("--passphrase-file", metavar="FILE", type=FILE, help="File with the node's passphrase."),
    click.option("--no-passphrase", is_flag=True, help="Create test keys without protection."),
    token_option,
    click.option("--yes", is_flag=True, help="Do not compare the words. Only if you run all the machines yourself."),
    click.option("--no-start", is_flag=True, help="Only prepare the home; caretrace start runs the node later."),
    click.option(
        "--share-for-treatment",
        metavar="yes|no",
        type=bool,
        help="Whether clinicians read an admitted patient's records without a consent. A legal decision.",
    ),
    click.option("--backup-folder", metavar="DIR", help="Where the node makes backups: another machine's disk."),
    click.option("--backup-key", metavar="FILE", help="The key that decrypts them.  [NAME-backup.key, created]"),
    click.option("--backup-passphrase-file", metavar="FILE", help="File with that key's passphrase."),
    click.option(
        "--second-place",
        type=click.Choice(["replicated", "rehearsal"]),
        help="Take patient data without backups: the disk is replicated, or the data is invented.",
    ),
    if_needed_option,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NewHospitalOptions:
    """The options that describe a hospital. The command asks for what a new home needs and these lack."""

    home: Path | None
    name: str | None
    host: str | None
    port: int | None
    role: Literal["observer", "validator"] | None
    retain_years: int | None
    organisation_key: Path | None
    organisation_passphrase_file: Path | None
    offline: bool
    passphrase_file: Path | None
    no_passphrase: bool
    token: TokenUri | None
    yes: bool
    no_start: bool
    share_for_treatment: bool | None
    backup_folder: str | None
    backup_key: str | None
    backup_passphrase_file: str | None
    second_place: str | None
    if_needed: bool

    def backup_answers(self) -> dict[str, str | None]:
        """Return the options that answer the questions of ``setup backup``."""
        names = ("backup_folder", "backup_key", "backup_passphrase_file", "second_place")
        return {name: getattr(self, name) for name in names}


def new_hospital_options(function: Function) -> Function:
    """Add the options that describe a hospital to a command, which gets them as ``options``.

    Its result gets the field ``changed``. The command sets that only for what does not show in the home.
    """

    def with_home_options(**values: Any) -> CommandResult:
        options = NewHospitalOptions(**{each.name: values.pop(each.name) for each in fields(NewHospitalOptions)})
        home = place_for_home(options.home)
        before = _state_of(home)
        result: CommandResult = function(options=options, **values)
        return result.with_fields(changed=bool(result.fields.get("changed")) or _state_of(home) != before)

    return with_options(update_wrapper(with_home_options, function), *_OPTIONS)


def _state_of(home: Home) -> tuple[object, ...]:
    """Return what ``found`` and ``join`` can change in a home, and the process of its node."""
    files = (home.config_file, home.genesis_file, home.invite_file)
    return running_pid(home), *(file.read_bytes() for file in files if exists(file))


@dataclass(frozen=True, slots=True, kw_only=True)
class JoiningMember:
    """A home with its keys unlocked. ``organisation_seed`` is None if that key is offline, or not needed.

    ``has_joined`` says that the home belonged to a network before this command. ``node_seed`` is then empty.
    """

    home: Home
    config: Config
    card: MemberCard
    service: SystemdService | None
    passphrase_file: Path | None
    organisation_key: Path
    has_joined: bool
    node_seed: SigningKey = field(repr=False)
    organisation_seed: SigningKey | None = field(repr=False)

    def start(self) -> None:
        """Start the node: as the service if it has one, else in the background."""
        if self.service:
            self.service.chown_folder(self.home.path)
            self.service.enable()
            self.service.restart()
            # So the operator's next commands find this node without --home.
            if not os.path.lexists(link := default_node_home()) and os.access(link.parent, os.W_OK):
                link.symlink_to(self.home.path)
            return
        refuse_root_in_others_home(self.home.path)
        BackgroundProcess.of_node(self.home).restart(node_arguments(self.home, self.passphrase_file))

    def wait_until_responding(self) -> None:
        """Wait until the node that was just started responds, ready or not.

        Raises:
            CareTraceError: it does not.
        """
        await_node(self.home, self.service, _READY_S, ready=False)

    def next_steps(self, *, has_started: bool) -> list[str]:
        """Return what the operator must still do or know."""
        start = f"caretrace start {format_home_option(self.home.path)}"
        start += f" --passphrase-file {self.passphrase_file}" if self.passphrase_file else ""
        if self.service:
            start = f"chown -R caretrace: {self.home.path} && systemctl enable --now caretrace"
        lines = [] if has_started else [f"Start the node: {start}"]
        if has_started and not self.service:
            lines.append(f"The node runs in the background, and writes node.log. After a reboot: {start} --background")
        if self.passphrase_file:
            lines.append(f"Keep a copy of {self.passphrase_file}: a restored node needs it.")
        if not is_token_uri(self.organisation_key) and exists(self.organisation_key):
            lines.append(f"Take {self.organisation_key} off this machine. It replaces all other keys.")
        is_found = False
        with suppress(CareTraceError):  # The next command would ask which node is meant.
            is_found = home_and_service(None)[0] == self.home
        return [*lines, "Next: caretrace setup" + ("" if is_found else f" {format_home_option(self.home.path)}")]


def session_for_home(home: Home) -> Session:
    """Return a session with the node of a home."""
    return Session(
        CliNodeLocator(home_option=home.path), CliPassphraseSource(), TerminalFeedback(), _ANSWER_S, waits=True
    )


def await_readiness(home: Home, patience_s: float = _READY_S) -> list[str]:
    """Wait until a node that was just started is ready. Return the reasons if it is not by then."""
    deadline = time.monotonic() + patience_s
    session = session_for_home(home)
    while True:
        try:
            reasons = session.node.why_not_ready()
        except CareTraceError as error:
            reasons = [error.message]
        if not reasons or time.monotonic() > deadline:
            return reasons
        time.sleep(_POLL_S)


def prepare_member_home(options: NewHospitalOptions, *, signs: bool) -> JoiningMember:
    """Create the home unless it exists, and unlock its keys: with ``signs``, also the organisation's.

    Raises:
        CareTraceError: the home belongs to a network already, or differs from the options.
    """
    home, service = home_and_service(place_for_home(options.home).path)
    has_joined = exists(home.genesis_file)
    if has_joined and not options.if_needed:
        hint = "caretrace status. In a script that is run again, add --if-needed"
        raise CareTraceError("genesis.exists", f"{home.path} belongs to a network already", hint=hint)
    if options.no_passphrase and (options.passphrase_file or options.organisation_passphrase_file):
        raise usage_error("use either --no-passphrase or files with passphrases")
    if service and options.passphrase_file not in (None, service.passphrase_file):
        raise usage_error(
            f"the service reads another passphrase file: {service.passphrase_file}", "omit --passphrase-file"
        )
    passphrase_file = (options.passphrase_file or passphrase_file_of(home, service)).absolute()
    created = None if exists(home.config_file) else _create(home, options, passphrase_file)
    config = load_config(home, os.environ)
    card = load_card(home.card_file)
    node_keys = load_key_file(home.key_file)
    described = {"--name": options.name, "--host": options.host, "--port": options.port, "--role": options.role}
    require_same_home(home, described | {"--token": bool(options.token) or None})
    if has_joined:
        _require_same_choices(home, config, card, options)
    elif options.retain_years is not None:
        save_settings(home, {"retain_years": options.retain_years})
    if node_keys.is_sealed and not exists(passphrase_file) and not has_joined:
        # The home is from init. The node will start without a terminal.
        passphrase = CliPassphraseSource().of(f"the node {card.name}")
        node_keys.open_secrets(passphrase)
        _store_passphrase(passphrase_file, passphrase)
    key_file = options.organisation_key or Path(f"{card.name}-organisation.key")
    node_seed: SigningKey = b""
    if has_joined:
        # Only a missing vote needs a key now. The organisation's is usually offline by then.
        signs = signs and bool(options.share_for_treatment) and is_key_at_hand(key_file)
    else:
        opened = CliPassphraseSource(passphrase_file).open(node_keys, f"the node {card.name}")
        node_seed = node_keys.signing_key("node", opened)
    return JoiningMember(
        home=home,
        config=config,
        card=card,
        service=service,
        passphrase_file=passphrase_file if node_keys.is_sealed else None,
        organisation_key=key_file,
        has_joined=has_joined,
        node_seed=node_seed,
        organisation_seed=_open(key_file, card, options, created) if signs and not options.offline else None,
    )


def _require_same_choices(home: Home, config: Config, card: MemberCard, options: NewHospitalOptions) -> None:
    """Refuse the options that a repeated command would not carry out. Keys that are offline cannot be compared."""
    folder = options.backup_folder
    is_none_as_stored = folder == "none" and not config.backup_folder
    chosen = {
        "--retain-years": options.retain_years,
        "--no-passphrase": options.no_passphrase or None,
        "--second-place": options.second_place,
        "--backup-folder": Path(folder).expanduser().resolve() if folder and not is_none_as_stored else None,
    }
    require_same_home(home, chosen)
    if options.organisation_key and is_key_at_hand(options.organisation_key):
        _load_own_organisation_key(options.organisation_key, card)
    if options.backup_key and exists(file := Path(options.backup_key).expanduser()):
        given = options.backup_passphrase_file
        passphrases = CliPassphraseSource(Path(given) if given else None, "--backup-passphrase-file")
        if str(load_backup_key(file, lambda: passphrases.of(file.name))[0].to_public()) not in config.backup_to:
            detail = f"{home.path} was created with another --backup-key than {file}"
            raise usage_error(detail, "omit --backup-key, or add it: caretrace setup backup")
    if options.share_for_treatment is False and shares_for_treatment(config):
        hint = "omit --share-for-treatment. To stop sharing: docs/operating/found-and-join.md, Share for treatment"
        raise usage_error(f"{card.name} shares for treatment, and this command does not stop that", hint)
    if options.share_for_treatment and not (config.expect_sharing or shares_for_treatment(config)):
        hint = "omit --share-for-treatment, or begin to share: caretrace members share-for-treatment"
        raise usage_error(f"{card.name} has chosen not to share for treatment", hint)


def shares_for_treatment(config: Config) -> bool:
    """Tell whether these are the settings of a hospital that shares."""
    return config.register_without_key and bool(config.discovery_partners)


def _create(home: Home, options: NewHospitalOptions, passphrase_file: Path) -> NewHomeSettings:
    name = options.name or ask_until_valid("Short name of this hospital, such as north", "--name", _member_name)
    host = options.host or ask_until_valid("Name or IP address by which the others find this machine", "--host", _host)
    name = _member_name(name)
    host = _host(host)
    port = options.port or USUAL_PORT
    years = options.retain_years
    if years is None:
        print_status(ABOUT_RETENTION)
        years = ask_until_valid("Years to keep records", "--retain-years", YEARS)
    key_file = options.organisation_key or Path(f"{name}-organisation.key")
    source = CliPassphraseSource(options.organisation_passphrase_file, _ORGANISATION_OPTION)
    of_organisation = (
        None if is_token_uri(key_file) else source.choose(str(key_file), unprotected=options.no_passphrase)
    )
    of_node = None
    if not options.no_passphrase:
        if not exists(passphrase_file):
            _store_passphrase(passphrase_file, secrets.token_urlsafe().encode())
        of_node = CliPassphraseSource(passphrase_file).of(f"the node {name}")
        if of_node == of_organisation:
            raise usage_error("the organisation key must not have the node's passphrase, which stays on this server")
    wanted = NewHomeSettings(
        home=home,
        name=name,
        listen=listen_addresses_for(host, port),
        advertise=format_multiaddr(host, port),
        organisation_key=key_file,
        passphrase=of_node,
        organisation_passphrase=of_organisation,
        role=options.role or "validator",
        retain_years=years,
        token=options.token,
    )
    create_home(wanted)
    return wanted


def _member_name(text: str) -> str:
    require_member_name(text.lower())
    return text.lower()


def _host(text: str) -> str:
    if not is_multiaddr(format_multiaddr(text, USUAL_PORT)):
        raise usage_error(f"{text!r} is not a host name or an IP address, such as north.example; a port goes to --port")
    return text


def _store_passphrase(file: Path, passphrase: bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    write_private(file, passphrase + b"\n", replace=False)


def _load_own_organisation_key(key_file: Path, card: MemberCard) -> Key:
    key = load_organisation_key(key_file)
    if key.did != card.member().organisation_key:
        raise usage_error(f"{key_file} is not the organisation key of {card.name}'s home", "--organisation-key FILE")
    return key


def _open(key_file: Path, card: MemberCard, options: NewHospitalOptions, created: NewHomeSettings | None) -> SigningKey:
    if not is_key_at_hand(key_file):
        hint = "name it with --organisation-key FILE, or sign on another machine with --offline"
        raise CareTraceError("keyfile.not_found", f"there is no {key_file}", hint=hint)
    key = _load_own_organisation_key(key_file, card)
    if created:
        return CliPassphraseSource(known=created.organisation_passphrase).open_organisation_key(key)
    return CliPassphraseSource(options.organisation_passphrase_file, _ORGANISATION_OPTION).open_organisation_key(key)
