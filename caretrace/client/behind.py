"""What a command or a method says about a node that may be behind.

Such a node sends the time of its newest block with each response, and ``freshness`` keeps it. This module turns that
time into a warning. ``cli.options`` adds it for all commands, and ``sessions`` for the library.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime

from caretrace.answers.status import describe_known_until
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.session import Session
from caretrace.client.times import format_rfc3339

# "There is no such consent", or "she is not enrolled", may be true only of the old state.
_MAY_COME_FROM_OLD_STATE = (Exit.NOT_FOUND, Exit.REFUSED, Exit.USAGE)

TimeFormat = Callable[[str], str]


def known_until(session: Session) -> datetime | None:
    """Return the time after which a session's result may lack changes. One that has committed has a receipt instead."""
    return None if session.committed else session.freshness.gap_from


def describe_old_state(session: Session, moment: datetime, show: TimeFormat = str) -> str:
    """Return the sentence about a result that ends at a time. ``show`` formats that time, which is RFC 3339."""
    return describe_known_until(show(format_rfc3339(moment)), name_of_member(session))


def name_of_member(session: Session) -> str:
    """Return the name of the node's member, or what the user calls the node if it no longer answers."""
    try:
        return session.status.member
    except CareTraceError:
        return session.node.name


@contextmanager
def marking_errors_of_old_state(session: Session, show: TimeFormat = str) -> Iterator[None]:
    """Add the sentence and ``known_until`` to an error that a node which is up to date might not give."""
    try:
        yield
    except CareTraceError as error:
        moment = known_until(session)
        if moment and error.receipt is None and error.exit_code in _MAY_COME_FROM_OLD_STATE:
            error.add_to_message(describe_old_state(session, moment, show))
            error.facts["known_until"] = format_rfc3339(moment)
        raise
