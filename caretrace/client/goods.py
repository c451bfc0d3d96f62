"""Submits supply chain operations ("acts") on the goods of the node's member."""

import time
from dataclasses import dataclass

from caretrace.answers.product import SubmittedAct, SubmittedActs
from caretrace.client.errors import usage_error
from caretrace.client.http import Json
from caretrace.client.receipts import Receipt
from caretrace.client.session import Session
from caretrace.client.writing import await_commit
from caretrace.operations.goods import ACT, FORMS, Form


@dataclass(frozen=True)
class GoodsAct:
    """The receipts of a supply chain operation. ``holding`` is the id of its series, container or shipment.

    An unverified pack, or an implant whose serial number is unknown, is recorded only at the node, and has no receipt.
    """

    receipts: tuple[Receipt, ...] = ()
    holding: str | None = None
    quarantine: str | None = None


def submit_goods_operation(session: Session, name: str, request: Form | Json) -> list[SubmittedAct]:
    """Have the node sign and submit the transactions of an operation. The ledger may still refuse them."""
    session.require_same_network()
    return session.node.post(ACT.path(act=name), request, SubmittedActs).calls


def commit_goods_operation(session: Session, operation: Form) -> GoodsAct:
    """Submit an operation, and verify the receipt of each of its transactions."""
    name = next((name for name, form in FORMS.items() if type(operation) is form), None)
    if name is None:
        forms = ", ".join(each.__name__ for each in FORMS.values())
        raise usage_error(f"act is a {type(operation).__name__}", f"use one of caretrace.operations.goods: {forms}")
    started = time.monotonic()
    transactions = submit_goods_operation(session, name, operation)
    receipts = tuple(await_commit(session, each.transaction, started) for each in transactions)
    return GoodsAct(receipts, transactions[-1].holding, transactions[-1].quarantine) if transactions else GoodsAct()
