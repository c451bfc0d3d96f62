"""Break-glass access tells a physician who the patient is only while the emergency or its review lasts."""

from types import SimpleNamespace

import pytest

from node.hospital.people.reader_rights import ReaderRights
from node.ledger.contracts.emergency import CASES
from tests.support.break_glass_ledger import Glass


@pytest.mark.parametrize(
    ("verdict", "while_open", "until_review_is_due"),
    [(None, True, True), ("justified", True, False), ("unjustified", False, False)],
)
def test_the_name_is_told_until_the_emergency_and_its_review_are_over(verdict, while_open, until_review_is_due):
    story = Glass()
    case = story.open_case()
    if verdict:
        assert story.review(case, verdict).code == "ok"
    emergency = CASES.get(story.ledger.state, case)

    def is_told_at(time_ms):
        north = SimpleNamespace(
            member="north", state=story.ledger.state, now_ms=lambda: time_ms, now_s=lambda: time_ms // 1000
        )
        return ReaderRights(north, story.ben.key, story.pia.key).may_learn_identity

    assert is_told_at(emergency.until_ms) == while_open
    assert is_told_at(emergency.review_by_ms) == until_review_is_due
    assert not is_told_at(emergency.review_by_ms + 1)
