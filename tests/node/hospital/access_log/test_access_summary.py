"""How many different records a patient's summary of accesses counts for one reader."""

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from caretrace.answers.access_log import LedgerLook
from node.hospital.access_log.summary import group_access_events

READ = LedgerLook(
    time="2026-05-01T09:00:00.000Z",
    first="2026-05-01T09:00:00.000Z",
    height=1,
    transaction="00",
    actor="did:key:ben",
    member="south",
    action="read",
    patient="did:key:pia",
    record="r-1",
    category="note",
    custodian="north",
    purpose="TREAT",
    consent=None,
    outcome="ok",
    code="",
    state="served",
    count=1,
)


@pytest.mark.parametrize(
    ("other", "total"),
    [
        ({"record": "r-2", "emergency": True}, {"note": 2}),
        ({"record": "r-2", "ground": "treatment"}, {"note": 2}),
        ({"record": "r-2", "state": "received"}, {"note": 2}),
        ({"record": "r-1", "emergency": True}, UNSET),
        ({"record": "r-2", "state": "denied"}, UNSET),
        ({"record": "r-2", "state": "permitted"}, UNSET),
        ({"record": "r-2", "actor": "did:key:ana"}, UNSET),
        ({"record": "r-2", "patient": "did:key:match"}, UNSET),
    ],
)
def test_each_record_that_a_person_has_read_in_a_chart_counts_once(other: dict[str, object], total: object) -> None:
    groups = group_access_events([READ, replace(READ, **other)])

    assert [(each.records, each.all_records) for each in groups] == [({"note": 1}, total)] * 2
