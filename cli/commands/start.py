"""``caretrace start``: runs a node."""

from pathlib import Path

import click

from caretrace.client.errors import CareTraceError, usage_error
from caretrace.keys.keyfile import load_key_file
from caretrace.keys.private_file import write_private
from caretrace.protocol.genesis import GENESIS_BYTES_MAX, as_rendered, load_file
from cli.command import CliCommand, CommandResult, read_file_bounded
from cli.home import (
    refuse_root_in_others_home,
    run_as_home_owner,
    running_pid,
)
from cli.layout import format_fields
from cli.lifecycle import START_S, await_node, find_gateway, restart_gateway, restart_node
from cli.options import FILE, FOLDER, passphrase_option
from cli.passphrases import CliPassphraseSource
from cli.running import require_startable, run_node
from cli.service import BackgroundProcess, home_and_service, node_arguments
from cli.session import resolve_home
from node.settings.home import Home


@click.command(
    "start",
    cls=CliCommand,
    example="caretrace start --home /var/lib/caretrace --passphrase-file /etc/caretrace/passphrase",
)
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
@click.option("--genesis", metavar="FILE", type=FILE, help="The network's genesis file, for the first start.")
@click.option("--no-heal", "keeps", is_flag=True, help="Stop if the ledger is damaged, instead of fetching it again.")
@click.option("--background", is_flag=True, help="Start the node and its gateway, unless they run, and return.")
@passphrase_option
def start_node(
    home: Path | None, genesis: Path | None, keeps: bool, background: bool, passphrases: CliPassphraseSource
) -> CommandResult:
    """Run a node until it is stopped, in the foreground or in the background.

    If the ledger is damaged or missing, the node moves it to data/quarantine and fetches it from the other members.

    The log goes to standard error. SIGTERM and SIGINT stop the node cleanly, a second one immediately. SIGHUP makes it
    read its log level, address and certificate again. All other settings need a restart.
    """
    place = resolve_home(home)
    if genesis:
        load_key_file(place.key_file)
        _place_genesis(place, genesis)
    if background:
        return _start_in_background(place, passphrases.file, heals=not keeps)
    return run_node(place, passphrases, heals=not keeps)


def _start_in_background(home: Home, passphrase_file: Path | None, *, heals: bool) -> CommandResult:
    home, service = home_and_service(home.path)
    if running_pid(home) is None:
        if service is None:
            refuse_root_in_others_home(home.path)
        elif not heals:
            hint = f"add it to ExecStart: systemctl edit {service.name}"
            raise usage_error("--no-heal cannot be passed to a service", hint)
        restart_node(
            home, service, node_arguments(home, require_startable(home, service, passphrase_file), heals=heals)
        )
    name = await_node(home, service, START_S, ready=False).name
    gateway = find_gateway(home, service)
    if gateway and not gateway.is_listening():
        restart_gateway(gateway)
    fields = {"name": name, "home": str(home.path), "pid": running_pid(home), "gateway": gateway is not None}
    return CommandResult(fields, format_fields(fields.items())).with_sentence(
        f"The node and the gateway of {name} run." if gateway else f"The node of {name} runs.",
        f"log: {f'journalctl -u {service.name}' if service else BackgroundProcess.of_node(home).log}",
    )


def _place_genesis(home: Home, source: Path) -> None:
    data = as_rendered(read_file_bounded(source, GENESIS_BYTES_MAX))
    load_file(data)
    try:
        with run_as_home_owner(home.path):
            write_private(home.genesis_file, data, replace=False)
    except FileExistsError:
        if as_rendered(home.genesis_file.read_bytes()) != data:
            detail = f"{home.genesis_file} belongs to another network than {source}"
            raise CareTraceError("genesis.exists", detail, hint="create another home for it") from None
