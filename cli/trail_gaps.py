"""Tells the reader of an audit trail which entries a reopening may have dropped, and that an outage's are owed."""

from collections.abc import Callable
from dataclasses import replace
from functools import wraps
from typing import Any

import msgspec

from caretrace.client.outage import describe_owed_entries
from caretrace.client.session import Session
from caretrace.client.trail import lost_periods_within, period_query, watch_end_of_period
from cli.command import CommandResult


def noting_gaps(command: Callable[..., CommandResult]) -> Callable[..., CommandResult]:
    """Add the lost periods between a command's ``--from`` and ``--until`` to its fields and to its note."""

    @wraps(command)
    def noted(session: Session, **values: Any) -> CommandResult:
        query = period_query(values.get("from_s"), values.get("until_s"))
        watch_end_of_period(session, query)
        periods = lost_periods_within(session, query)
        owed = describe_owed_entries(session)
        result = command(session, **values).with_warnings(owed)
        if not periods:
            return result
        note = "\n".join(filter(None, [result.note, *(period.describe() for period in periods)]))
        return replace(result.with_fields(lost_periods=msgspec.to_builtins(periods)), note=note)

    return noted
