"""The check of the peak load finds each kind of fault in a history, and blames nothing else."""

import pytest

from testnet.pilot_bench.history_check import (
    ChartHistory,
    Delivery,
    Denial,
    Fact,
    Search,
    Trail,
    Write,
    check_chart,
    count_by_rule,
)

KIND = "Observation"
FIRST = Delivery(Fact(KIND, "1", 0), "r-1", 1)
CORRECTED = Delivery(Fact(KIND, "1", 1), "r-1", 2)
ANOTHER_PATIENTS = Delivery(Fact(KIND, "2", 0), "r-1", 1)


def violated_by(began, delivered, reader="ito", **more):
    """A result is acknowledged at 10, and its correction at 20. The patient revokes at 30, and consents again at 40."""
    history = ChartHistory(
        writes=[Write([FIRST.fact], 10), Write([CORRECTED.fact], 20)],
        searches=[Search(kind=KIND, reader=reader, began=began, ended=began + 1, delivered=delivered, **more)],
        denials=[Denial((KIND,), began=30, confirmed=32, undo_began=40, undone=42)],
        trail=Trail({("ito", "r-1"), ("ito", "r-2"), ("ana", "r-1")}, {"r-1": "r-2"}),
    )
    return [rule for rule, result in count_by_rule(list(check_chart("N1", history))).items() if result.violated]


@pytest.mark.parametrize(
    ("began", "delivered", "more"),
    [
        pytest.param(9.5, [], {}, id="before the acknowledgement"),
        pytest.param(19, [FIRST], {}, id="the old version during a correction"),
        pytest.param(19, [CORRECTED], {}, id="the new version during a correction"),
        pytest.param(25, [], {"gaps": ["record.not_converted"]}, id="a gap that is named"),
        pytest.param(25, [], {"status": 503}, id="an outage"),
        pytest.param(31, [CORRECTED], {}, id="before the revocation is confirmed"),
        pytest.param(35, [], {"status": 403}, id="refused after it"),
        pytest.param(50, [CORRECTED], {"is_final": True}, id="complete at the end"),
    ],
)
def test_a_correct_search_violates_nothing(began, delivered, more):
    assert violated_by(began, delivered, **more) == []


@pytest.mark.parametrize(
    ("rule", "began", "delivered", "more"),
    [
        ("nothing silently omitted", 15, [], {}),
        ("nothing silently omitted", 25, [FIRST], {}),
        ("nothing doubled", 25, [FIRST, CORRECTED], {}),
        ("only the patient's facts", 25, [CORRECTED, ANOTHER_PATIENTS], {}),
        ("each read is in the trail", 25, [CORRECTED], {"reader": "ana"}),
        ("no read after a revocation", 32.01, [CORRECTED], {}),
        ("no permitted search is refused", 45, [], {"status": 403}),
        ("nothing lost", 50, [], {"is_final": True, "status": 503}),
        ("no gap remains", 50, [CORRECTED], {"is_final": True, "gaps": ["record.not_converted"]}),
    ],
)
def test_a_planted_fault_violates_its_rule(rule, began, delivered, more):
    assert violated_by(began, delivered, **more) == [rule]
