"""``caretrace start``: runs a node."""

from pathlib import Path

import click

from caretrace.client.errors import CareTraceError
from caretrace.keys.keyfile import load_key_file
from caretrace.keys.private_file import write_private
from caretrace.protocol.genesis import GENESIS_BYTES_MAX, as_rendered, load_file
from cli.command import CliCommand, CommandResult, read_input
from cli.home import (
    as_owner,
)
from cli.options import FILE, FOLDER, passphrase_option
from cli.passphrases import CliPassphraseSource
from cli.running import run_node
from cli.session import home_of
from node.home import Home


@click.command(
    cls=CliCommand, example="caretrace start --home /var/lib/caretrace --passphrase-file /etc/caretrace/passphrase"
)
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
@click.option("--genesis", metavar="FILE", type=FILE, help="The network's genesis file, for the first start.")
@click.option("--no-heal", "keeps", is_flag=True, help="Stop if the ledger is damaged, instead of fetching it again.")
@passphrase_option
def start(home: Path | None, genesis: Path | None, keeps: bool, passphrases: CliPassphraseSource) -> CommandResult:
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


def _place_genesis(home: Home, source: Path) -> None:
    data = as_rendered(read_input(source, GENESIS_BYTES_MAX))
    load_file(data)
    try:
        with as_owner(home.path):
            write_private(home.genesis_file, data, replace=False)
    except FileExistsError:
        if as_rendered(home.genesis_file.read_bytes()) != data:
            detail = f"{home.genesis_file} belongs to another network than {source}"
            raise CareTraceError("genesis.exists", detail, hint="create another home for it") from None
