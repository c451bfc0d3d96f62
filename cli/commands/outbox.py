"""``caretrace outbox``: lists, sends and drops the pending transactions in a wallet."""

import time
from collections.abc import Sequence

import click

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.outbox import KeptCall, Outbox
from caretrace.client.resending import NOT_YET, call_fields, describe_call, open_calls, send_all
from caretrace.client.session import Session
from caretrace.client.times import rfc3339
from caretrace.client.wallet import Wallet
from cli.command import Answer, Noun
from cli.layout import briefly, table
from cli.options import any_case, keeping, sending_itself
from cli.summary import counted

_STATUSES = {"waiting": NOT_YET, "done": "in force", "failed": "failed"}


def calls_table(wallet: Wallet, calls: Sequence[KeptCall]) -> str:
    """Format outbox transactions as a table."""

    def status(kept: KeptCall) -> str:
        return "sent, not confirmed" if kept.state == "waiting" and not kept.is_late else _STATUSES[kept.state]

    rows = [
        [kept.id[:16], status(kept), describe_call(wallet, kept), rfc3339(kept.asked_s * 1000), kept.reason]
        for kept in calls
    ]
    return table(["TRANSACTION", "STATUS", "WHAT", "SINCE", "WHY"], rows, "nothing is pending")


@click.group(cls=Noun)
def outbox() -> None:
    """The outbox: transactions that you have signed and that are not yet committed."""


@outbox.command("list", example="caretrace outbox list")
@keeping
def list_calls(wallet: Wallet) -> Answer:
    """List pending transactions, and those that failed in the last week. This needs no node."""
    return _calls_answer(wallet, open_calls(wallet))


@outbox.command("send", example="caretrace outbox send --node north\ncaretrace outbox send 3fa9 --node south")
@click.argument("call_id", metavar="[TXID]", required=False, type=any_case)
@sending_itself
def send_calls(session: Session, call_id: str | None) -> Answer:
    """Submit the pending transactions, and wait until they are committed.

    Expired revocations, exclusions and other restrictions are signed again, unless the ledger has them. Any other
    expired transaction, such as a grant, is signed again only if you name it. Exit code 7: a transaction is still
    pending; 4: one has failed.
    """
    waiting = [kept for kept in open_calls(session.wallet) if kept.state == "waiting"]
    calls = [_find_call(session.wallet, call_id)] if call_id else waiting
    sent = send_all(session, calls, session.timeout_s, may_ask=True, insists=bool(call_id))
    states = {kept.state for kept in sent}
    exit_code = Exit.NOT_COMMITTED if "waiting" in states else Exit.REFUSED if "failed" in states else Exit.OK
    return _calls_answer(session.wallet, sent, exit_code)


@outbox.command("drop", example="caretrace outbox drop 3fa9")
@click.argument("call_id", metavar="TXID", type=any_case)
@keeping
def drop(wallet: Wallet, call_id: str) -> Answer:
    """Drop a transaction: this wallet no longer sends it, and does not sign it again.

    A node that has already received it can still commit it until it expires.
    """
    kept = _find_call(wallet, call_id)
    Outbox(wallet.outbox).remove(kept)
    call, text, not_after_s = describe_call(wallet, kept), "", kept.transaction.body.not_after_s
    if kept.state == "waiting":
        until = f", or until {rfc3339(not_after_s * 1000)}" if not_after_s >= time.time() else ""
        text += f"\nIf a node has received it, it may have come into force already{until}."
        text += f" To find out: caretrace ledger tx {kept.id[:16]}"
    done = Answer(call_fields(wallet, kept) | {"status": "dropped"}, f"dropped: {call}{text}")
    return done.said("The transaction is removed from the outbox.", briefly(call), body=briefly(text.strip()))


def _find_call(wallet: Wallet, prefix: str) -> KeptCall:
    found = [kept for kept in Outbox(wallet.outbox).calls() if prefix and kept.id.startswith(prefix)]
    if not found:
        detail = f"the outbox of {wallet.folder} has no transaction whose id begins with {prefix}"
        raise CareTraceError("call.not_found", detail, hint="caretrace outbox list")
    if len(found) > 1:
        raise usage_error(f"{len(found)} transactions begin with {prefix}", "give a longer prefix")
    return found[0]


def _calls_answer(wallet: Wallet, calls: list[KeptCall], exit_code: Exit = Exit.OK) -> Answer:
    stored = Outbox(wallet.outbox)
    stored.calls()
    unreadable = [str(path) for path in stored.unreadable]
    note = "\n".join(f"cannot read {path}: it is damaged, or comes from a later release" for path in unreadable)
    fields = {"calls": [call_fields(wallet, kept) for kept in calls], "unreadable": unreadable}
    return Answer(fields, calls_table(wallet, calls), note, exit_code).listing(
        calls, f"Not in force: {sum(kept.state != 'done' for kept in calls)} of {counted(len(calls), 'transaction')}."
    )
