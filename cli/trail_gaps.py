"""Tells the reader of an audit trail which of its entries the node may not have."""

from collections.abc import Callable
from dataclasses import replace
from functools import wraps
from typing import Any

import msgspec

from caretrace.client.http import Json
from caretrace.client.session import Session
from caretrace.client.trail import Query, describe_known_until, fetch_known_until, lost_periods_within, period_query
from cli.command import CommandResult
from cli.layout import printable
from cli.summary import format_local_time


def noting_gaps(command: Callable[..., CommandResult]) -> Callable[..., CommandResult]:
    """Add the gaps between a command's ``--from`` and ``--until`` to its fields and to its note.

    A reopening of the ledger may have dropped blocks, and a node that is not ready may lack the newest ones.
    """

    @wraps(command)
    def noted(session: Session, **values: Any) -> CommandResult:
        notes, fields = fetch_trail_gaps(session, period_query(values.get("from_s"), values.get("until_s")))
        result = command(session, **values)
        return replace(result.with_fields(**fields), note="\n".join(filter(None, [result.note, *notes])))

    return noted


def fetch_trail_gaps(session: Session, query: Query) -> tuple[list[str], Json]:
    """Return the gaps within a query, as sentences and as fields. Call it before fetching the entries."""
    notes = list[str]()
    fields: Json = {}
    if periods := lost_periods_within(session, query):
        notes += [period.describe() for period in periods]
        fields["lost_periods"] = msgspec.to_builtins(periods)
    if known_until := fetch_known_until(session, query):
        notes.append(describe_known_until(format_local_time(known_until), printable(session.status.member)))
        fields["known_until"] = known_until
    return notes, fields
