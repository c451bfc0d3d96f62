"""Tells the reader of an audit trail which of its entries the node may not have."""

from collections.abc import Callable
from dataclasses import replace
from functools import wraps
from typing import Any

import msgspec

from caretrace.client.lookup import fetch_current_status
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.trail import lost_periods_within, period_query
from cli.command import CommandResult
from cli.layout import printable
from cli.summary import format_local_time


def noting_gaps(command: Callable[..., CommandResult]) -> Callable[..., CommandResult]:
    """Add the gaps between a command's ``--from`` and ``--until`` to its fields and to its note.

    A reopening of the ledger may have dropped blocks, and a node that is not ready may lack the newest ones.
    """

    @wraps(command)
    def noted(session: Session, **values: Any) -> CommandResult:
        until_s = values.get("until_s")
        query = period_query(values.get("from_s"), until_s)
        # Asked first, because the node may catch up after it has answered with a short trail.
        node = fetch_current_status(session)
        result = command(session, **values)
        notes = [result.note]
        if periods := lost_periods_within(session, query):
            notes += [period.describe() for period in periods]
            result = result.with_fields(lost_periods=msgspec.to_builtins(periods))
        if not node.ready and (until_s is None or until_s >= node.time_ms // 1000):
            newest = rfc3339_from_ms(node.time_ms)
            notes.append(
                f"Entries after {format_local_time(newest)} may be missing, because {printable(node.member)} "
                "is not ready. Ask another member's node, or try again later."
            )
            result = result.with_fields(known_until=newest)
        return replace(result, note="\n".join(filter(None, notes)))

    return noted
