"""Protocol version 5: how it begins, and admission by one vote. ``test_rules_of_guardians.py`` has its other rules."""

import pytest
from msgspec.structs import asdict

from caretrace.protocol.members import Join, Upgrade
from node.ledger.contracts.protocol import version_in_force
from tests.support.governance_ledger import Council, card, organisation


def joining(name: str, role: str, *, treats: bool = True, **changed: object) -> Join:
    return Join(**asdict(card(name, **changed)), role=role, treats=treats)


def test_versions_that_are_voted_for_the_same_minute_begin_in_consecutive_blocks() -> None:
    council = Council(version=3)
    at_ms = (council.time_ms // 60_000 + 2) * 60_000
    for version in (4, 5):
        council.decide(Upgrade(version, at_ms).proposed_by("north"), "north", "south", "east")
    council.time_ms = at_ms

    for _ in range(3):
        council.order()
    council.add_record("laboratory")

    assert [header.version for header, *_ in council.ledger.blocks[-5:]] == [3, 4, 5, 3, 3]
    assert version_in_force(council.ledger.state) == 5


@pytest.mark.parametrize(("role", "treats"), [("validator", True), ("observer", False)])
def test_a_hospital_can_take_a_seat_only_if_its_admission_offered_one(role: str, treats: bool) -> None:
    council = Council(version=5)
    council.decide_by_quorum(joining("harbour", role, treats=treats))
    assert "harbour" not in council.names()

    council.take_seat("harbour")

    assert ("harbour" in council.names()) is (role == "validator")


def test_a_hospital_cannot_join_with_the_name_or_key_of_a_member() -> None:
    council = Council(version=5)
    with_used_key = joining("harbour", "observer", node_key=organisation("east").key)

    assert council.propose(joining("east", "validator")).code == "member.name_used"
    assert council.propose(with_used_key).code == "member.key_used"
