"""``caretrace product lots``, and the recall of all lots of a product.

A recall on the ledger names one lot. So ``recall_all_lots`` sends one for each lot that the ledger has now, and leaves
out those that are already recalled as seriously. That makes it safe to repeat.
"""

import time
from collections.abc import Callable, Iterable

import click
from msgspec import to_builtins
from msgspec.structs import replace

from caretrace.answers.product import ProductLot, ProductLots
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.goods import submit_goods_operation
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.client.writing import await_commit
from caretrace.operations.goods import Recall
from caretrace.operations.product import LOTS, OneProduct
from caretrace.text import printable
from cli.command import CliCommand, CommandResult
from cli.commands.product.packs import gtin
from cli.layout import format_table
from cli.options import with_read_only_session
from cli.prompts import confirm, should_confirm
from cli.summary import format_count

_LATER_LOTS = "Lots that are commissioned later are not covered: repeat this command then."
_INCOMPLETE = "Lots may be missing: this node is still indexing its ledger. Repeat this command later."


@click.command("lots", cls=CliCommand, example="caretrace product lots --gtin 00614141123452 --node maker")
@gtin
@with_read_only_session
def list_lots(session: Session, gtin: str) -> CommandResult:
    """List the lots of a product on the ledger, wherever their packs are now."""
    found, fields = call_operation(session, LOTS, OneProduct(gtin))
    listed = CommandResult(fields, _format_lots(found.lots), "" if found.complete else _INCOMPLETE)
    return listed.listing(found.lots, f"The ledger has {format_count(len(found.lots), 'lot')} of {found.gtin}.")


def _format_lots(lots: Iterable[ProductLot]) -> str:
    rows = ([each.lot, each.expiry[:10], each.packs, each.recalled_packs, each.level] for each in lots)
    return format_table(
        ["LOT", "EXPIRY", "PACKS MADE", "RECALLED", "CLASS"], rows, "the ledger has no lot of this product"
    )


def recall_all_lots(
    session: Session, terms: Recall, describe_reach: Callable[[Recall], list[str]], *, yes: bool, dry_run: bool
) -> CommandResult:
    """Recall each lot of a product on the ``terms``, whose own lot is ignored.

    Raises:
        CareTraceError: it is not confirmed, the product has no lot, or some lots may not be recalled yet.
    """
    found, _ = call_operation(session, LOTS, OneProduct(terms.gtin))
    if not found.lots:
        raise CareTraceError(
            "product.no_lot",
            f"the ledger has no lot of {found.gtin}",
            exit_code=Exit.NOT_FOUND,
            hint="check the GTIN. If its manufacturer is no member, add --local" if found.complete else _INCOMPLETE,
        )
    due = [each for each in found.lots if each.level is None or each.level > terms.level]
    recalls = [replace(terms, lot=each.lot) for each in due]
    fields = {
        "gtin": found.gtin,
        "lots": [each.lot for each in due],
        "already_recalled": [each.lot for each in found.lots if each not in due],
        "dry_run": dry_run,
    }
    if dry_run or (due and not yes):
        reach = (printable(f"Lot {each.lot}: {line}") for each in recalls for line in describe_reach(each))
        preview = "\n".join([_describe(found, due, terms), *reach, _LATER_LOTS])
        if dry_run:
            return CommandResult(fields, f"{preview}\nNothing was recalled: this was a dry run.")
        _confirm(preview)
    fields["transactions"] = _submit(session, recalls)
    if not found.complete:
        raise CareTraceError("product.lists_missing", f"recalled {format_count(len(due), 'lot')}", hint=_INCOMPLETE)
    done = "Recalled" if session.waits else "Submitted the recall of"
    sentence = f"{done} {format_count(len(due), 'lot')} of {found.gtin}, class {terms.level}."
    if others := len(found.lots) - len(due):
        sentence += f" Already recalled: {others:,}."
    names = ", ".join(each.lot for each in due)
    return CommandResult(fields, f"{sentence}\n{names}".strip(), _LATER_LOTS).with_sentence(sentence, body=names)


def _describe(found: ProductLots, due: list[ProductLot], terms: Recall) -> str:
    packs = format_count(sum(each.packs for each in due), "pack")
    sentence = f"This recalls {packs} in {format_count(len(due), 'lot')} of {found.gtin}, class {terms.level}."
    return "\n".join([_format_lots(found.lots), "", printable(sentence), *([] if found.complete else [_INCOMPLETE])])


def _confirm(preview: str) -> None:
    click.echo(preview, err=True)
    if not should_confirm(yes=False):
        raise usage_error(
            "nothing was recalled: there is no terminal to ask for confirmation", "read it, then give --yes"
        )
    if not confirm("Recall them permanently?"):
        raise CareTraceError("recall.not_confirmed", "not confirmed; nothing was recalled")


def _submit(session: Session, recalls: list[Recall]) -> list[str]:
    """Send all recalls before waiting for any, so that they share blocks."""
    try:
        sent = [
            call.transaction
            for each in recalls
            for call in submit_goods_operation(session, "recall", to_builtins(each))
        ]
        for transaction in sent if session.waits else ():
            _await_recall(session, transaction)
    except CareTraceError as error:
        error.hint = "; ".join(filter(None, (error.hint, "repeat this command to recall the remaining lots")))
        raise
    return sent


def _await_recall(session: Session, transaction: str) -> None:
    try:
        await_commit(session, transaction, time.monotonic())
    except CareTraceError as error:
        # The recall of a lot also reaches those that were made from it.
        if error.code != "product.already_recalled":
            raise
