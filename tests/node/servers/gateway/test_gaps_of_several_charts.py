"""A search over two charts at one hospital reports the gaps of both."""

import pytest

from caretrace.answers.gaps import RecordGap
from node.servers.gateway.incomplete import SearchGaps


@pytest.mark.parametrize(
    ("first", "second", "reported"),
    [([], ["Device"], []), (["Device"], [], []), (["Device"], ["Flag", "Device"], ["Device", "Flag"])],
)
def test_the_gap_of_one_chart_does_not_hide_that_of_another(first, second, reported):
    gaps = SearchGaps("DocumentReference")

    gaps.add_ehr_gaps([RecordGap(member="north", cause="not_copied", types=each) for each in (first, second)], [])

    (issue,) = gaps.issues()
    assert [each["valueCode"] for each in issue["extension"][0]["extension"] if each["url"] == "type"] == reported
