"""The sender's order decides which statement about a result counts, in whatever order the messages arrive."""

from itertools import permutations

import pytest

from node.formats.conversion.facts import ClinicalFactStatus
from node.hospital.records.store.derivation_rules import SourceFactStatement, resolve_fact_statements

STAGES = {
    "P": ClinicalFactStatus.PRELIMINARY,
    "S": ClinicalFactStatus.STATED,
    "F": ClinicalFactStatus.FINAL,
    "C": ClinicalFactStatus.CORRECTED,
    "D": ClinicalFactStatus.WITHDRAWN,
}


def statement(text):
    """``1Fa`` is the final value "a" at the time 1."""
    value = text[2:]
    stage = STAGES[text[1]]
    return SourceFactStatement(
        original=text.encode(), content=value and text[1:], value=value, stage=stage, issued_s=int(text[0]), sent_s=0
    )


@pytest.mark.parametrize(
    ("sent", "current", "disputed"),
    [
        ("1Pa 2Fb 3Pc", "2Fb", ""),
        ("1Fa 1Cb", "1Cb", ""),
        ("1Fa 2Cb 3Fb", "2Cb", ""),
        ("1Fa 2Cb 3Fa", "2Cb", "3Fa"),
        ("1Fa 2Fb 3Fa", "3Fa", "2Fb"),
        ("1Fa 2Fb 3Cb", "3Cb", ""),
        ("1Fa 2D", "2D", ""),
        ("1Fa 2D 3Fb", "3Fb", ""),
        ("1Sa 2Sb 3Sa", "3Sa", ""),
    ],
)
def test_the_order_of_arrival_changes_nothing(sent, current, disputed):
    for arrived in permutations(map(statement, sent.split())):
        found = resolve_fact_statements(arrived)

        assert (found.current, found.disputed) == (statement(current), {*disputed.encode().split()})


def test_of_two_different_statements_of_one_moment_the_second_is_disputed():
    assert resolve_fact_statements(map(statement, ("1Sa", "1Sb"))).disputed == {b"1Sb"}
