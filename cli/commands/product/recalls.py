"""``caretrace product recall`` and ``undo-recall``: on the ledger, or for this hospital alone."""

import dataclasses
import sys
from functools import partial
from pathlib import Path
from typing import get_args

import click
from msgspec import UNSET, to_builtins
from msgspec.structs import replace

from caretrace.answers.product import PacksOfLot, RecallMatches, RecallPreview
from caretrace.client.errors import CareTraceError, Exit, UnreachableError, usage_error
from caretrace.client.http import Json
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.goods import Recall
from caretrace.operations.product import (
    ENTER_RECALL,
    LOT_FILE_BYTES_MAX,
    PREVIEW_RECALL,
    UNDO_RECALL,
    OneRecall,
    PublishedRecall,
)
from caretrace.protocol import gs1
from caretrace.protocol.product import Level, RecallReason
from caretrace.protocol.refusals import REFUSALS
from caretrace.text import printable
from cli.command import CliCommand, CommandResult, read_file_bounded
from cli.commands.product.lots import recall_all_lots
from cli.commands.product.operations import run_operation
from cli.commands.product.packs import dry_run_result, gtin, serial_list_options
from cli.layout import format_table
from cli.options import with_read_only_session, with_transaction_session
from cli.prompts import confirm, print_status, should_confirm
from cli.summary import format_count
lazy from node.formats.lot_lists import LotListError, means_all_lots, read_typed_lots

# A GTIN of 14 digits that begins with one of these names a packaging level, such as a case.
_PACKAGING_INDICATORS = "12345678"
_PERMANENT = "A recall is permanent. To stop packs while you investigate: caretrace product quarantine"


@click.command(
    "recall",
    cls=CliCommand,
    example="caretrace product recall --gtin 00614141123452 --lot A-17 --class 1 --node maker\n"
    "caretrace product recall --local --gtin 04012345123456 --lots notice.xlsx --reference D-0412-2027 --node pharmacy",
)
@gtin
@click.option("--lot", metavar="LOT", help="The lot number. With --local, also several with commas between them.")
@click.option(
    "--all-lots", is_flag=True, help="Every lot of the product. Only with --local, also those that come later."
)
@partial(serial_list_options, has_own_preview=True)
@click.option("--with-contents", is_flag=True, help="For cases: also recall the packs in them.")
@click.option(
    "--class", "level", type=click.IntRange(1, 3), default=2, show_default=True, help="1 is the most serious."
)
@click.option(
    "--reason",
    type=click.Choice(get_args(RecallReason), case_sensitive=False),
    metavar="REASON",
    help=f"Pharmacies and patients see it: {', '.join(get_args(RecallReason))}. On the ledger, it requires protocol "
    "version 6.",
)
@click.option("--local", is_flag=True, help="Enter a published recall for this hospital's unverified packs.")
@click.option(
    "--lots",
    "lot_file",
    metavar="FILE",
    type=click.Path(path_type=Path),
    help="With --local: a list or a table (CSV, xlsx) of lots.",
)
@click.option("--reference", metavar="TEXT", help="With --local: the number or title of the published notice.")
@click.option("--name", metavar="TEXT", help="With --local: the product's name for patients, if it has none here.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@with_transaction_session
def recall_lot_or_packs(
    session: Session,
    *,
    gtin: str,
    lot: str | None,
    all_lots: bool,
    numbers: list[str],
    level: Level,
    reason: RecallReason | None,
    local: bool,
    lot_file: Path | None,
    reference: str | None,
    name: str | None,
    yes: bool,
    with_contents: bool,
    list_preview: Json | None = None,
) -> CommandResult:
    """Recall a lot, or only the packs that you name, as its manufacturer or a regulator.

    Nobody can ever dispense them again, so a terminal asks first. Members that have some report it: see product lot.
    A recall of packs reaches their cases. A recall of cases reaches their packs only with --with-contents, and if
    this node has captured the EPCIS events of their packing.

    --all-lots shows the product's lots, asks, and recalls each. Without a terminal it needs --yes. Repeat it after a
    failure, and for lots that are commissioned later.

    If the manufacturer is no member, each hospital enters its recall with --local. That first shows how many packs and
    patients match. Then it tells the patients, and gives the pharmacy its tasks.
    """
    if not local:
        if lot_file or reference or name:
            raise usage_error("--lots, --reference and --name are for a published recall", "add --local")
        if means_all_lots(lot or ""):
            raise usage_error(f"nothing was recalled: {lot!r} is no lot number", "for all lots, give --all-lots")
        if all_lots and (lot or numbers):
            raise usage_error("--all-lots cannot be combined with --lot or --serial", "name all lots, or one")
        if not (lot or all_lots):
            raise usage_error("no lot was specified", "--lot LOT, or --all-lots")
        recall = Recall(
            gtin=gtin, lot=lot or "", serials=numbers, level=level, reason=reason, with_contents=with_contents
        )
        if all_lots:
            describe = partial(_fetch_reach, session)
            return recall_all_lots(session, recall, describe, yes=yes, dry_run=list_preview is not None)
        # ``serial_list_options`` gives it only with --dry-run.
        if list_preview:
            return _dry_run(session, recall, list_preview)
        return _recall_on_ledger(session, recall, asks=should_confirm(yes=yes))
    if with_contents:
        raise usage_error("--with-contents is for a recall on the ledger", "enter a recall for each product number")
    if not (reference and (lot or lot_file or all_lots)):
        raise usage_error(
            "--local needs the notice's reference and its lots",
            "--reference TEXT, and --lot LOT, --lots FILE or --all-lots",
        )
    content = read_file_bounded(lot_file, LOT_FILE_BYTES_MAX) if lot_file else b""
    if len(content) > LOT_FILE_BYTES_MAX:
        raise usage_error(
            f"the file of lots is larger than {LOT_FILE_BYTES_MAX >> 20} MiB", "keep only the column of lots"
        )
    notice = PublishedRecall(
        gtin=gtin,
        name=name or "",
        lots=_typed_lots(lot or ""),
        all_lots=all_lots or UNSET,
        file=content,
        serials=numbers,
        level=level,
        reason=reason,
        reference=reference,
        dry_run=list_preview is not None,
    )
    return _enter_recall(session, notice, is_confirmed=yes)


def _typed_lots(text: str) -> list[str]:
    try:
        return read_typed_lots(text)
    except LotListError as error:
        refusal = REFUSALS[error.code]
        message = f"{refusal.words}: {error.value!r}"
        raise CareTraceError(error.code, message, exit_code=Exit.USAGE, hint=refusal.hint) from None


def _dry_run(session: Session, recall: Recall, list_preview: Json) -> CommandResult:
    try:
        preview = _fetch_preview(session, recall)
    except UnreachableError as error:
        # As with the other commands, a list of packs can be tried out without a node.
        listed = dry_run_result({**list_preview, "packs": list_preview["packs"] or None})
        return dataclasses.replace(listed, note=f"the lot and its packs were not checked: {error}\n{_PERMANENT}")
    result = dry_run_result({**list_preview, "packs": preview.packs})
    note = "\n".join([*_describe_reach(recall, preview), _PERMANENT])
    return dataclasses.replace(result, fields=result.fields | to_builtins(preview), note=note)


def _fetch_preview(session: Session, recall: Recall) -> RecallPreview:
    return call_operation(session, PREVIEW_RECALL, recall)[0]


def _fetch_reach(session: Session, recall: Recall) -> list[str]:
    return _describe_reach(recall, _fetch_preview(session, recall))


def _recall_on_ledger(session: Session, recall: Recall, *, asks: bool) -> CommandResult:
    if asks:
        recall = _confirm_recall(recall, _fetch_preview(session, recall))
    result = run_operation(session, "recall", to_builtins(recall))
    # The preview comes second, so that it never delays or prevents a program's recall.
    try:
        preview = _fetch_preview(session, recall)
    except CareTraceError as error:
        return dataclasses.replace(result, note=f"the node did not say whether these are cases of other packs: {error}")
    if recall.with_contents:
        return result
    fields = result.fields | ({"contents": to_builtins(preview.contents)} if preview.contents else {})
    return dataclasses.replace(
        result, fields=fields, note="\n".join(filter(None, (result.note, *_describe_reach(recall, preview))))
    )


def _confirm_recall(recall: Recall, preview: RecallPreview) -> Recall:
    """Return the recall as the user has confirmed it: perhaps with the contents of its cases."""
    packs = format_count(preview.packs, "pack")
    print_status(f"This recalls {packs} of lot {recall.lot} of {recall.gtin}, class {recall.level}.")
    if preview.contents and not recall.with_contents:
        question = f"They are cases, and contain {_format_lots(preview.contents)}. Recall these too?"
        recall = replace(recall, with_contents=confirm(question))
    for line in (*_describe_reach(recall, preview), _PERMANENT):
        print_status(line)
    if not confirm("Recall them permanently?"):
        raise CareTraceError("recall.not_confirmed", "not confirmed; nothing was recalled")
    return recall


def _describe_reach(recall: Recall, preview: RecallPreview) -> list[str]:
    lines = []
    if (unknown := len({*recall.serials}) - preview.packs) > 0:
        lines.append(f"Not in this lot, and left out: {format_count(unknown, 'serial number')}.")
    if preview.derived:
        lines.append(f"It includes what was made from this lot: {_format_lots(preview.derived)}.")
    if preview.contents and recall.with_contents:
        lines.append(f"It includes the contents: {_format_lots(preview.contents)}.")
    elif preview.contents:
        lines.append(
            f"The contents stay in use: {_format_lots(preview.contents)}. To recall them, add --with-contents."
        )
    elif gs1.gtin(recall.gtin)[0] in _PACKAGING_INDICATORS:
        lines.append("This may be the GTIN of a case. This node knows of no packs in use in it: check their GTIN too.")
    return lines


def _format_lots(lots: list[PacksOfLot]) -> str:
    return ", ".join(f"{format_count(each.packs, 'pack')} of lot {each.lot} of {each.gtin}" for each in lots)


def _enter_recall(session: Session, notice: PublishedRecall, *, is_confirmed: bool) -> CommandResult:
    if not (is_confirmed or notice.dry_run):
        preview, _ = call_operation(session, ENTER_RECALL, replace(notice, dry_run=True))
        click.echo(f"{_format_matches(preview)}\n", err=True)
        if not sys.stdin.isatty():
            raise usage_error(
                "nobody was told: there is no terminal to ask for confirmation", "read it, then give --yes"
            )
        if not confirm("Enter this recall, and tell these patients?"):
            raise CareTraceError("recall.not_confirmed", "not confirmed; nobody was told")
    matches, fields = call_operation(session, ENTER_RECALL, notice)
    end = f"The recall is entered. After a mistake: caretrace product undo-recall {matches.recall}"
    if notice.dry_run:
        end = "Nobody was told: this was a dry run."
    return CommandResult(fields | {"dry_run": notice.dry_run}, f"{_format_matches(matches)}\n\n{end}")


def _format_matches(matches: RecallMatches) -> str:
    name = printable(matches.product.name if matches.product else matches.gtin)
    recipients = f"{format_count(matches.patients, 'patient')} and {format_count(matches.wards, 'ward')}"
    parts = [
        f"{format_count(matches.packs, 'pack')} of {name} went to {recipients}.",
        format_table(["LOT", "PACKS"], ([each.lot, each.packs] for each in matches.lots), ""),
    ]
    if matches.all_lots:
        parts.append("The recall names all lots. It also stops lots that this hospital has not recorded yet.")
    if matches.other_products:
        others = printable(", ".join(matches.other_products))
        parts.append(f"Not included, but in the list or with the same lots: {others}.")
    return "\n\n".join(parts)


@click.command("undo-recall", cls=CliCommand, example="caretrace product undo-recall 3f9a0c71be --node pharmacy")
@click.argument("recall", metavar="RECALL")
@with_read_only_session
def undo_local_recall(session: Session, recall: str) -> CommandResult:
    """End a recall that was entered with --local by mistake. product lot shows its id.

    Its packs can be dispensed again, and its patients get a correction. The pharmacy gets a task for each patient
    whom it has called.
    """
    matches, fields = call_operation(session, UNDO_RECALL, OneRecall(recall))
    return CommandResult(fields, f"The recall is undone. It concerned {format_count(matches.patients, 'patient')}.")
