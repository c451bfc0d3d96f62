"""``caretrace audit blocks``: the options of the command that lists an exported ledger. ``export_listing`` does it."""

from functools import partial
from pathlib import Path

import click

from caretrace.client.errors import usage_error
from caretrace.client.trail import period_query
from caretrace.client.wallet import Wallet
from cli.command import CliCommand, CommandResult, wants_json
from cli.commands.audit.export_listing import Selection, list_export
from cli.options import FILE, INPUT, INPUT_FOLDER, with_offline_wallet
from cli.times import TimeParam


@click.command(
    "blocks",
    cls=CliCommand,
    example="caretrace audit blocks blocks --genesis genesis.json --only accesses --from 2026-11-01\n"
    "caretrace audit blocks blocks --genesis genesis.json --format csv --out ledger.csv",
)
@click.argument("export", metavar="DIR", type=INPUT_FOLDER)
@click.option("--genesis", metavar="FILE", type=INPUT, required=True, help="The network's genesis file.")
@click.option(
    "--only",
    "kinds",
    type=click.Choice(["accesses", "refusals", "membership"]),
    multiple=True,
    help="List only entries of this kind.",
)
@click.option("--patient", metavar="DID", help="List this patient's trail. A name in your wallet works too.")
@click.option("--from", "from_s", type=TimeParam(is_past=True), help="From this time on; 7d is a week ago.")
@click.option(
    "--until", "until_s", type=TimeParam(is_end=True, is_past=True), help="Up to this time; a day includes its end."
)
@click.option(
    "--format", "form", type=click.Choice(["table", "csv"]), default="table", show_default=True, help="Output."
)
@click.option("--out", metavar="FILE", type=FILE, help="Write the list to this file.  [standard output]")
@partial(with_offline_wallet, is_needed=False)  # It only gives names to DIDs.
def audit_exported_blocks(
    wallet: Wallet,
    export: Path,
    genesis: Path,
    kinds: tuple[str, ...],
    patient: str | None,
    from_s: int | None,
    until_s: int | None,
    form: str,
    out: Path | None,
) -> CommandResult:
    """Verify an exported ledger, and list its entries without a node.

    DIR is a folder from ledger export --blocks. The command executes every block again, in a temporary ledger in
    TMPDIR. If anything was changed, it lists nothing, with exit code 6. Otherwise it lists what audit network --all
    shows at a node, or with --patient the ledger's entries of audit patient. Days and times are those of UTC.

    Accesses are reads, listings, emergencies, copies at other hospitals, and what studies fetch, also if they were
    refused. Membership is proposals, votes, and changes of a member's keys or officers.

    The ledger has no names of people, and of the hospitals' own access logs it has only checkpoints. A patient may have
    several DIDs, and each has its own trail.
    """
    if wants_json() and not out:
        raise usage_error("--json prints only a summary, so the list needs a file", "add --format csv --out FILE")
    if patient is not None and "membership" in kinds:
        raise usage_error("a patient's trail has no changes of membership", "leave out --patient or --only membership")
    did = None if patient is None else wallet.did(patient)
    selection = Selection(frozenset(kinds), did, period_query(from_s, until_s))
    return list_export(export, genesis, selection, wallet, form, out)
