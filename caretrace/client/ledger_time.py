"""The time by which the ledger will judge a transaction: this machine's, or the newest block's if that is later.

Block time never falls, so it is ahead after the validators' clocks were (``node.ledger.clock``).
"""

import time

from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import fetch_state_receipt
from caretrace.client.session import Session
from caretrace.protocol.declaring import Key

_ANY_ENTRY = Key("member").word  # Anybody may have such a key proved, and the proof names the newest block.
_TOLERATED_S = 60
# A holder counts the time for which block time stands still. An end must lie well within that.
_SHARE_OF_STANDSTILL = 0.9


def ledger_now_s(session: Session) -> int:
    """Return the ledger's time in seconds since 1970.

    Attack: a node names a time far ahead, keeps the grant that is signed for it, and submits it then. So it must prove
    a block of that time.
    """
    now_s = int(time.time())
    if session.proved_block_s is None and session.status.block_s > now_s + _TOLERATED_S:
        try:
            session.require_node()
            with session.view.lifted():
                session.proved_block_s = fetch_state_receipt(session, _ANY_ENTRY)[1].header.time_ms // 1000
        except CareTraceError as error:
            # A restriction is signed all the same. The outbox signs it again when the node is back.
            if not (session.signs_offline and session.mark_if_unreachable(error)):
                raise
    return max(now_s, session.proved_block_s or 0)


def end_on_ledger(session: Session, end_s: int) -> int:
    """Return the end that a rule needs on the ledger to last until a real time. It differs only if the ledger is ahead.

    Example: the ledger is two days ahead, and a consent shall last for one hour. It ends an hour after the ledger's
    time. Its holders end it after one real hour.
    """
    now_s = int(time.time())
    ledger_s = ledger_now_s(session)
    if end_s <= now_s or ledger_s <= now_s + _TOLERATED_S:
        return end_s
    return max(end_s, ledger_s + min(end_s - now_s, int((ledger_s - now_s) * _SHARE_OF_STANDSTILL)))
