"""``caretrace outbox``: lists, sends and drops the pending transactions in a wallet."""

import time
from collections.abc import Sequence

import click

from caretrace.client.dropped_restrictions import return_dropped_restrictions
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.outbox import Outbox, OutboxEntry
from caretrace.client.resending import (
    NOT_YET,
    describe_outbox_entry,
    outbox_entry_fields,
    send_outbox_entries,
    unfinished_outbox_entries,
)
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.wallet import Wallet
from cli.command import CommandGroup, CommandResult
from cli.layout import format_table, shorten_ids_and_times
from cli.options import normalise_id_or_member_name, with_offline_wallet, with_outbox_session
from cli.summary import format_count

_STATUSES = {"waiting": NOT_YET, "done": "in force", "failed": "failed"}


def format_outbox_table(wallet: Wallet, entries: Sequence[OutboxEntry]) -> str:
    """Format outbox transactions as a table."""

    def status(kept: OutboxEntry) -> str:
        # An entry ``is_late`` once the command that signed it has stopped waiting.
        return "sent, not confirmed" if kept.state == "waiting" and not kept.is_late else _STATUSES[kept.state]

    rows = [
        [
            kept.id[:16],
            status(kept),
            describe_outbox_entry(wallet, kept),
            rfc3339_from_ms(kept.asked_s * 1000),
            kept.reason,
        ]
        for kept in entries
    ]
    return format_table(["TRANSACTION", "STATUS", "WHAT", "SINCE", "WHY"], rows, "nothing is pending")


@click.group(cls=CommandGroup)
def outbox() -> None:
    """The outbox: transactions that you have signed and that are not yet committed."""


@outbox.command("list", example="caretrace outbox list")
@with_offline_wallet
def list_outbox_transactions(wallet: Wallet) -> CommandResult:
    """List pending transactions, and those that failed in the last week. This needs no node."""
    return _outbox_output(wallet, unfinished_outbox_entries(wallet))


@outbox.command("send", example="caretrace outbox send --node north\ncaretrace outbox send 3fa9 --node south")
@click.argument("call_id", metavar="[TXID]", required=False, type=normalise_id_or_member_name)
@with_outbox_session
def submit_pending_transactions(session: Session, call_id: str | None) -> CommandResult:
    """Submit the pending transactions, and wait until they are committed.

    Expired revocations, exclusions and other restrictions are signed again, unless the ledger has them. Any other
    expired transaction, such as a grant, is signed again only if you name it. Exit code 7: a transaction is still
    pending; 4: one has failed.

    It also repeats your restrictions of the last 30 days that a reopening of the ledger has dropped.
    """
    try:
        return_dropped_restrictions(session)
    except CareTraceError as error:
        session.mark_if_unreachable(error)
        session.feedback.note(f"cannot check whether a reopening has dropped a restriction: {error.message}")
    unfinished = unfinished_outbox_entries(session.wallet)
    # An entry that ``is_dropped`` was in force until a reopening dropped its block.
    waiting = [kept for kept in unfinished if kept.state == "waiting" or kept.is_dropped]
    entries = [_find_transaction(session.wallet, call_id)] if call_id else waiting
    sent = send_outbox_entries(session, entries, session.timeout_s, may_prompt=True, insists=bool(call_id))
    states = {kept.state for kept in sent}
    if "waiting" in states:
        exit_code = Exit.NOT_COMMITTED
    elif "failed" in states:
        exit_code = Exit.REFUSED
    else:
        exit_code = Exit.OK
    return _outbox_output(session.wallet, sent, exit_code)


@outbox.command("drop", example="caretrace outbox drop 3fa9")
@click.argument("call_id", metavar="TXID", type=normalise_id_or_member_name)
@with_offline_wallet
def drop_transaction(wallet: Wallet, call_id: str) -> CommandResult:
    """Drop a transaction: this wallet no longer sends it, and does not sign it again.

    A node that has already received it can still commit it until it expires.
    """
    kept = _find_transaction(wallet, call_id)
    Outbox(wallet.outbox).remove(kept)
    call = describe_outbox_entry(wallet, kept)
    text = ""
    not_after_s = kept.transaction.body.not_after_s
    if kept.state == "waiting":
        until = f", or until {rfc3339_from_ms(not_after_s * 1000)}" if not_after_s >= time.time() else ""
        text += f"\nIf a node has received it, it may have come into force already{until}."
        text += f" To find out: caretrace ledger tx {kept.id[:16]}"
    done = CommandResult(outbox_entry_fields(wallet, kept) | {"status": "dropped"}, f"dropped: {call}{text}")
    return done.with_sentence(
        "The transaction is removed from the outbox.",
        shorten_ids_and_times(call),
        body=shorten_ids_and_times(text.strip()),
    )


def _find_transaction(wallet: Wallet, prefix: str) -> OutboxEntry:
    found = [kept for kept in Outbox(wallet.outbox).entries() if prefix and kept.id.startswith(prefix)]
    if not found:
        detail = f"the outbox of {wallet.folder} has no transaction whose id begins with {prefix}"
        raise CareTraceError("call.not_found", detail, hint="caretrace outbox list")
    if len(found) > 1:
        raise usage_error(f"{len(found)} transactions begin with {prefix}", "give a longer prefix")
    return found[0]


def _outbox_output(wallet: Wallet, entries: list[OutboxEntry], exit_code: Exit = Exit.OK) -> CommandResult:
    stored = Outbox(wallet.outbox)
    # Reading the entries fills ``unreadable``.
    stored.entries()
    unreadable = [str(path) for path in stored.unreadable]
    note = "\n".join(f"cannot read {path}: it is damaged, or comes from a later release" for path in unreadable)
    fields = {"calls": [outbox_entry_fields(wallet, kept) for kept in entries], "unreadable": unreadable}
    return CommandResult(fields, format_outbox_table(wallet, entries), note, exit_code).listing(
        entries,
        f"Not in force: {sum(kept.state != 'done' for kept in entries)} "
        f"of {format_count(len(entries), 'transaction')}.",
    )
