"""Remembers a wallet's committed restrictions, and finds those that a reopening of the ledger has dropped.

The folder ``committed-N`` of the outbox has those that the ledger had after N reopenings. So nothing is read or looked
up until there is another one. A dropped restriction returns to the outbox as failed. Only its signer can say whether it
is still wanted, so it is not sent by itself.

A *restriction* takes a right away, as a revocation does (``is_lasting``). The members *reopen* a ledger that has too
few voters left, from an agreed block (``caretrace.protocol.epochs``). Later blocks are dropped. The node's status has
one of its ``lost_periods`` for each reopening.
"""

import time
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from caretrace.client.errors import CareTraceError
from caretrace.client.outbox import DROPPED, Outbox, OutboxEntry
from caretrace.client.receipts import fetch_receipt
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.paths import glob
from caretrace.protocol.transaction import is_lasting

_PREFIX = "committed-"
_KEPT_S = 30 * 86_400
"""A little longer than backups are kept by default."""
_CLOCK_ERROR_S = 300


def remember_restriction(session: Session, entry: OutboxEntry) -> None:
    """Keep a committed transaction if it is a restriction.

    Raises:
        OSError: the wallet cannot be written.
    """
    if is_lasting(entry.call):
        _checked(session).put(replace(entry, state="done", decided_s=int(time.time())))


def return_dropped_restrictions(session: Session) -> None:
    """Put the restrictions that a reopening has dropped back into the outbox, and forget old ones.

    Raises:
        CareTraceError, ReceiptError: the node cannot tell now. The next call continues.
        OSError: the wallet cannot be written.
    """
    for reopenings, folder in _folders(session.wallet.outbox):
        session.require_same_network()
        periods = session.status.lost_periods[reopenings:]
        kept = Outbox(folder)
        if not periods:
            kept.remove_decided_before(time.time() - _KEPT_S)
            continue
        for entry in kept.entries():
            # Over the network, a hospital must not learn that two DIDs share a wallet.
            if session.caller not in (None, entry.signer):
                continue
            if _is_dropped(session, entry, periods[0].from_):
                Outbox(session.wallet.outbox).put(replace(entry, state="failed", reason=DROPPED, awaited_until_s=0))
            else:
                _checked(session).put(entry)
            kept.remove(entry)


def _checked(session: Session) -> Outbox:
    return Outbox(session.wallet.outbox / f"{_PREFIX}{len(session.status.lost_periods)}")


def _folders(outbox: Path) -> Iterator[tuple[int, Path]]:
    for folder in sorted(glob(outbox, f"{_PREFIX}*")):
        reopenings = folder.name.removeprefix(_PREFIX)
        if reopenings.isdecimal() and any(glob(folder, "*.call")):
            yield int(reopenings), folder


def _is_dropped(session: Session, entry: OutboxEntry, lost_from: str) -> bool:
    try:
        fetch_receipt(session, entry.id, 0)
    except CareTraceError as error:
        if error.code == "history.incomplete":
            # This node lacks old blocks, so only the time can tell.
            return rfc3339_from_ms((entry.decided_s + _CLOCK_ERROR_S) * 1000) >= lost_from
        if error.code == "tx.not_found":
            return True
        raise
    return False
