"""The audit of the network says how each member has voted, on what, and what that has decided."""

from typing import Any

import pytest

from caretrace.protocol.members import WITHDRAWAL_SINCE, VoteOn
from tests.support.governance_ledger import Council, card
from tests.support.json_views import audit, audit_network


def last_entry(council: Council) -> dict[str, Any]:
    height = council.ledger.head.header.height
    ((_, entry),) = audit_network(council.ledger, height, after=height - 1)
    return dict(entry)


@pytest.mark.parametrize(
    ("votes", "code", "ending"),
    [
        ([("south", True)], "ok", None),
        ([("south", False)], "ok", None),
        ([("south", True), ("east", True)], "ok", "accepted"),
        ([("south", False), ("east", False)], "ok", "rejected"),
        ([("north", False)], "ok", "withdrawn"),
        ([("south", True), ("south", False)], "proposal.already_voted", None),
    ],
)
def test_a_vote_has_its_side_its_change_and_its_effect(
    votes: list[tuple[str, bool]], code: str, ending: str | None
) -> None:
    council = Council(version=WITHDRAWAL_SINCE)
    proposal = council.proposed(card("abbey"))

    for member, approve in votes:
        council.vote(proposal, member, approve=approve)

    entry = last_entry(council)
    assert (entry["member"], entry["approve"], entry["code"]) == (*votes[-1], code)
    assert (entry["change"]["kind"], entry["change"]["name"]) == ("admit", "abbey")
    assert [each["ending"] for each in entry.get("decided", ())] == ([ending] if ending else [])


def test_a_patients_trail_gets_no_new_field_even_if_she_signs_a_vote() -> None:
    council = Council()
    proposal = council.proposed(card("abbey"))

    council.order(council.sign("network.vote", VoteOn(proposal, True), [council.pia]))

    *_, entry = audit(council.ledger, council.pia.key, council.ledger.head.header.height)
    assert (entry["action"], entry["outcome"]) == ("vote", "refused")
    assert entry.keys().isdisjoint({"approve", "change", "decided"})
