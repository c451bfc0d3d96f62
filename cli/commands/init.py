"""``caretrace init``: creates a node's home and its keys."""

from pathlib import Path
from typing import Literal

import click
from click.core import ParameterSource

from caretrace.client.errors import usage_error
from caretrace.client.wallet import load_organisation_key
from caretrace.keys.hardware_token import TokenUri, is_token_uri
from caretrace.paths import exists
from cli.command import CliCommand, CommandResult, wants_json
from cli.home import (
    ABOUT_RETENTION,
    RETENTION_UNSET,
    SET_RETENTION,
    USUAL_PORT,
    YEARS,
    NewHomeSettings,
    card_path_beside_key,
    create_home,
    is_key_at_hand,
    listen_addresses_for,
    require_member_name,
    require_same_home,
    save_settings,
    token_option,
)
from cli.layout import format_fields
from cli.options import FILE, FOLDER, if_needed_option, new_passphrase_options
from cli.passphrases import CliPassphraseSource
from cli.prompts import ask_briefly, has_terminal
from cli.session import place_for_home
from node.settings.config import format_multiaddr
from node.settings.membership import load_card

_ANSWER_S = 25
"""How long ``init`` waits for the retention period. It is below the 30 s after which pexpect gives up."""
_NOT_APART = (
    "the organisation key has the node's passphrase, which stays on this server. "
    "To give it another one, create the home with --organisation-passphrase-file."
)


@click.command(
    "init",
    cls=CliCommand,
    example="caretrace init --name north --home /var/lib/caretrace --host north.example --port 4101",
)
@click.option("--name", required=True, help="The member's name in the network: lower-case letters, digits, -.")
@click.option("--home", metavar="DIR", type=FOLDER, help="Folder to create; it must not exist, or be empty.")
@click.option("--host", default="127.0.0.1", show_default=True, help="Address or name by which others find the node.")
@click.option(
    "--port", type=click.IntRange(1, 65535), default=USUAL_PORT, show_default=True, help="TCP port of the node."
)
@click.option("--http", "http_tcp", default="off", show_default=True, help="HOST:PORT for probes and users.")
@click.option(
    "--role",
    type=click.Choice(["validator", "observer"]),
    default="validator",
    show_default=True,
    help="Whether the node votes on blocks.",
)
@click.option(
    "--organisation-key", metavar="FILE", type=FILE, help="The new key's file or URI.  [NAME-organisation.key]"
)
@click.option("--rejoin", metavar="FILE", type=FILE, help="Your organisation's existing key; all other keys are new.")
@click.option("--organisation-passphrase-file", metavar="FILE", type=FILE, help="File with that key's passphrase.")
@click.option(
    "--retain-years",
    metavar="YEARS",
    type=YEARS,
    envvar="CARETRACE_RETAIN_YEARS",
    help="How long your law requires you to keep a record that its patient wants erased.",
)
@token_option
@if_needed_option
@new_passphrase_options
def init_node_home(
    name: str,
    home: Path | None,
    host: str,
    port: int,
    http_tcp: str,
    role: Literal["observer", "validator"],
    organisation_key: Path | None,
    rejoin: Path | None,
    organisation_passphrase_file: Path | None,
    retain_years: int | None,
    token: TokenUri | None,
    if_needed: bool,
    passphrases: CliPassphraseSource,
    no_passphrase: bool,
) -> CommandResult:
    """Create a node's home: its keys, its settings, and a card.

    Send the card to the other founders. The organisation key is written outside the home. It appoints and replaces all
    other keys, so keep it offline. With --rejoin, the existing organisation key is read, and the card is for members
    recover.

    If the command asks you for a passphrase, it also asks how long records must be kept. Scripts give --retain-years.
    """
    require_member_name(name)
    if rejoin and (organisation_key or organisation_passphrase_file):
        raise usage_error("--rejoin uses the existing organisation key: omit the options for a new one")
    if no_passphrase and organisation_passphrase_file:
        raise usage_error("use either --no-passphrase or --organisation-passphrase-file")
    place = place_for_home(home)
    cold = rejoin or organisation_key or Path(f"{name}-organisation.key")
    fields = {"name": name, "home": str(place.path), "card": str(place.card_file), "organisation_key": str(cold)}
    if if_needed and exists(place.config_file):
        flags = {"--no-passphrase": no_passphrase or None, "--token": bool(token) or None}
        require_same_home(place, _given_home_options() | flags)
        if (
            is_key_at_hand(cold)
            and load_organisation_key(cold).did != load_card(place.card_file).member().organisation_key
        ):
            raise usage_error(f"{cold} is not the organisation key of {name}'s home", "--organisation-key FILE")
        unchanged = {"retain_years": retain_years, "created": False, "changed": False}
        found = CommandResult(fields | unchanged, format_fields(fields.items()))
        return found.with_sentence(f"{name} has its home in {place.path} already.")
    cold_source = CliPassphraseSource(organisation_passphrase_file) if organisation_passphrase_file else passphrases
    wanted = NewHomeSettings(
        home=place,
        name=name,
        listen=listen_addresses_for(host, port),
        advertise=format_multiaddr(host, port),
        organisation_key=cold,
        passphrase=passphrases.choose(f"the node {name}", unprotected=no_passphrase),
        organisation_passphrase=None
        if rejoin or is_token_uri(cold)
        else cold_source.choose(f"the organisation {name}", unprotected=no_passphrase),
        http_tcp=http_tcp,
        role=role,
        rejoins=rejoin is not None,
        retain_years=retain_years,
        token=token,
    )
    create_home(wanted)
    is_attended = not (no_passphrase or passphrases.is_given) and has_terminal()
    if retain_years is None and is_attended and not wants_json():
        retain_years = _ask_retention()
        if retain_years is not None:
            save_settings(place, {"retain_years": retain_years})
    warning = _about_cold_key(cold, name, is_new=not rejoin)
    if passphrases.is_given and wanted.passphrase and wanted.passphrase == wanted.organisation_passphrase:
        warning += f"\n\nNote: {_NOT_APART}"
    if retain_years is None:
        warning += f"\n\nNote: {RETENTION_UNSET}. Before the first record, {SET_RETENTION}."
    created = {"retain_years": retain_years, "created": True, "changed": True}
    made = CommandResult(fields | created, format_fields(fields.items()))
    made = made.with_sentence(f"{name} has a home and keys in {place.path}.", f"its card: {place.card_file}")
    return made.followed_by(f"\n\n{warning}")


def _given_home_options() -> dict[str, object]:
    """Return the options that describe the home. A default must not contradict a setting that was changed since."""
    context = click.get_current_context()
    return {
        each.opts[0]: context.params[name]
        for each in context.command.params
        if (name := each.name or "") in ("name", "host", "port", "role", "http_tcp", "retain_years")
        and context.get_parameter_source(name) is ParameterSource.COMMANDLINE
    }


def _about_cold_key(file: Path, name: str, *, is_new: bool) -> str:
    if is_token_uri(file):
        return f"KEEP THE ORGANISATION KEY'S PIN OFF THIS MACHINE: that key replaces every other key of {name}."
    card = f"\nKeep {card_path_beside_key(file)} beside it: found sign compares the draft with it." if is_new else ""
    return f"TAKE {file} OFFLINE: it replaces every other key of {name}, and a node never needs it.{card}"


def _ask_retention() -> int | None:
    """Ask for the years; None without an answer. A script that types the passphrases does not expect this prompt."""
    click.echo(ABOUT_RETENTION, err=True)
    correction = f"Type a number from {YEARS.min} to {YEARS.max}."
    years: int | None = ask_briefly("For how many years must you keep records", YEARS, correction, _ANSWER_S)
    return years
