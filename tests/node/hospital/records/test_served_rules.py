"""Who gets the file name and date of a record (docs/spec/records.md)."""

import pytest
from msgspec.structs import replace

from node.hospital.records.search.served_rules import may_learn_details
from node.ledger.contracts.entries import SUCCESSORS, AccessEntry, SuccessorEntry

NOW_MS = 1000
SERVED_TO_SOUTH = AccessEntry(
    record=b"r" * 32,
    requester=b"b" * 32,
    signing_key=b"b" * 32,
    member="south",
    purpose="TREAT",
    consent=b"c" * 32,
    study=None,
    until_ms=NOW_MS + 1,
    height=1,
    served_height=2,
    received_height=None,
    case=None,
)


@pytest.mark.parametrize(
    ("member", "permit", "may"),
    [
        pytest.param("south", {}, True, id="the reader's hospital"),
        pytest.param("east", {}, False, id="another hospital"),
        pytest.param("east", {"member": "west"}, True, id="the successor of the reader's hospital"),
        pytest.param("south", {"served_height": None}, False, id="before the read is served"),
        pytest.param("south", {"until_ms": NOW_MS}, True, id="in the permit's last millisecond"),
        pytest.param("south", {"until_ms": NOW_MS - 1}, False, id="after the permit"),
        pytest.param("south", {"study": b"s" * 32}, False, id="a study never does"),
    ],
)
def test_who_learns_the_details_of_a_served_record(member, permit, may):
    state = SUCCESSORS.put(SuccessorEntry(member="east", height=1, time_ms=1), "west")

    assert may_learn_details(member, replace(SERVED_TO_SOUTH, **permit), state, NOW_MS) is may
