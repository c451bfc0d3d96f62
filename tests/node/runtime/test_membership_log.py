"""The log names who has joined or left, and whose connections are refused."""

import logging
from types import SimpleNamespace

import pytest

from caretrace.protocol.members import Remove
from node.runtime.membership_log import MembershipChangeLogger
from tests.support.governance_ledger import Council, card

BLOCK = SimpleNamespace(members_changed=True, header=SimpleNamespace(height=7))


def test_an_admission_a_removal_and_each_kind_of_refusal_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    council = Council()

    def get_current(key: bytes) -> bytes | None:
        return council.ledger.state.get(key)

    logged = MembershipChangeLogger(SimpleNamespace(get=get_current), lambda: 0)
    caplog.set_level(logging.INFO)

    council.admit("harbour")
    logged.on_block(BLOCK)
    council.decide_by_quorum(Remove("harbour", False))
    logged.on_block(BLOCK)
    council.proposed(card("hill"))
    for key in (card("harbour").node_key, card("hill").node_key, bytes(32), b"x" * 32) * 2:
        logged.on_refused(key)

    assert caplog.messages == [
        "harbour was admitted as observer with block 7",
        "harbour was removed from the network with block 7",
        "refused a connection of harbour: it was removed from the network",
        "refused a connection of hill: the members have not admitted it yet",
        "refused a connection of an unknown node: no member has its key, and no proposal names it",
    ]
