"""``caretrace vault discard-row``: opens what a damaged row of the store keeps closed."""

import os
from pathlib import Path

import click

from caretrace.client.errors import usage_error
from cli.command import CliCommand, CommandResult
from cli.home import format_home_option, run_as_home_owner, running_pid
from cli.layout import format_fields
from cli.options import FOLDER
from cli.prompts import ask_yes_or_no
from cli.session import resolve_home
from node.hospital.vault.store_files import StorePaths
from node.hospital.vault.store_repair import discard_damaged_row
from node.settings.home import load_config


@click.command("discard-row", cls=CliCommand, example="caretrace vault discard-row 4711")
@click.argument("row", metavar="ROW", type=click.IntRange(0, 1 << 48))
@click.option("--yes", is_flag=True, help="Do not ask whether the privacy officer has decided this.")
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the stopped node.")
def discard_row(row: int, yes: bool, home: Path | None) -> CommandResult:
    """Give up a damaged row of the store that no backup has. This cannot be undone.

    The row may be a patient's opt-out, protection or chart hold, so the node refuses whatever needs it, and names the
    row. Afterwards it acts as if there were no such restriction. So the privacy officer first looks that patient up in
    the hospital's own records, and the desk enters her restrictions again.
    """
    place = resolve_home(home)
    config = load_config(place, os.environ)
    if running_pid(place):
        raise usage_error(f"a node runs in {place.path}", f"caretrace stop {format_home_option(place.path)}")
    if not (yes or ask_yes_or_no(f"Has the privacy officer decided to give up row {row}?", "--yes")):
        raise usage_error("nothing was changed", "caretrace vault discard-row --help says what the officer checks")
    with run_as_home_owner(place.path):
        if not discard_damaged_row(StorePaths.of(place, config), row):
            raise usage_error(f"the store has no damaged row {row}", "caretrace health names them")
    fields = {"home": str(place.path), "row": row}
    return (
        CommandResult(fields, format_fields(fields.items()))
        .with_sentence(f"Row {row} is given up.")
        .followed_by("\n\nStart the node, and have the patient's restrictions entered again at once.")
    )
