"""Finishes a restriction that is computed from a node's list, such as "revoke all consents to bob".

The list is only as new as the node's last block. If the node was cut off while the patient granted a consent at another
hospital, the list is empty, nothing is sent, and so nothing shows that the node is behind. Such a restriction therefore
has three steps:

1. Send what the list has. That comes first, so that it waits in the outbox even if the node has no quorum.
2. Have the validators *confirm* that the node is up to date (``GET /v1/confirmed``).
3. List again, and send what is new.

If step 2 or 3 fails, the error says what was done and that there may be more. It never looks like success.

``node/web/pages/unfinished.js`` does the same for the web pages.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from caretrace.answers.status import ConfirmedHeight
from caretrace.client.behind import name_of_member
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.lookup import fetch_current_status
from caretrace.client.receipts import Receipt
from caretrace.client.session import Session
from caretrace.client.times import format_rfc3339
from caretrace.client.writing import await_commit
from caretrace.operations.node import CONFIRMED

UNFINISHED = "restriction.unfinished"
_ALREADY_REVOKED = "consent.already_revoked"
_UNDECIDED = (Exit.NOT_COMMITTED, Exit.UNREACHABLE)
_NAMED_MAX = 5


@contextmanager
def confirming_list(
    session: Session, send_rest: Callable[[], object], describe_done: Callable[[], str]
) -> Iterator[None]:
    """Let the block send what a list has. Then confirm that the node is up to date, and call ``send_rest``.

    ``describe_done`` returns a sentence about what has been done so far.

    Raises:
        CareTraceError: the block's error, or ``restriction.unfinished``.
    """
    try:
        yield
    except CareTraceError as error:
        if session.has_signed and (error.exit_code in _UNDECIDED or error.code == _ALREADY_REVOKED):
            error.add_to_message(f"There may be more that this node does not know of: {_advice(session)}.")
        raise
    try:
        _confirm(session)
    except CareTraceError as error:
        session.mark_if_unreachable(error)
        why = f"{name_of_member(session)} cannot confirm that it is up to date"
        raise unfinished_error(session, describe_done(), why) from error
    try:
        send_rest()
    except CareTraceError as error:
        error.add_to_message(f"Not finished. {describe_done()} There may be more: repeat this.")
        raise


def unfinished_error(session: Session, done: str, why: str) -> CareTraceError:
    """Return the error for a restriction that has done what the node knows of."""
    facts: dict[str, object] = {"transactions": [entry.id for entry in session.committed]}
    if moment := session.freshness.known_until:
        facts["known_until"] = format_rfc3339(moment)
    message = f"not finished: there may be more, because {why}.\n{done}"
    return CareTraceError(UNFINISHED, message, hint=_advice(session), facts=facts)


def await_revocations(session: Session, transactions: Sequence[str]) -> list[Receipt | None]:
    """Wait for each transaction. None stands for a consent that had ended already, which an old list does not show.

    Raises:
        CareTraceError, ReceiptError: as for ``await_commit``.
    """
    started = time.monotonic()
    receipts = list[Receipt | None]()
    for transaction in transactions:
        try:
            receipts.append(await_commit(session, transaction, started))
        except CareTraceError as error:
            if error.code != _ALREADY_REVOKED:
                raise
            receipts.append(None)
    return receipts


def _confirm(session: Session) -> None:
    # What the node has said before no longer matters: the lists are fetched again.
    session.freshness.known_until = None
    session.node.get(CONFIRMED.path(), ConfirmedHeight)


def _advice(session: Session) -> str:
    try:
        session.require_node()
        status = fetch_current_status(session)
    except CareTraceError:
        return "repeat this at another hospital's node, or here later"
    others = [name for name in status.validators if name != status.member][:_NAMED_MAX]
    if not others:
        return "repeat this later"
    return f"repeat this at another hospital's node ({', '.join(others)}), or here later"
