"""What an export says about the charts that it may lack."""

from caretrace.answers.gaps import RecordGap
from caretrace.client.record_lists import RecordListing
from cli.commands.record.selection import RecordSelection


def notes_of(*charts: str) -> list[str]:
    listed = RecordListing([], [RecordGap(member="north", cause="linked", types=[])], [], False)
    return RecordSelection(set(), {chart: [] for chart in charts}, listed, [], set()).notes()


def test_an_export_of_two_charts_does_not_claim_that_the_other_one_is_missing() -> None:
    assert notes_of("first", "second") == ["2 charts are included. The patient may have more, known to: north."]
    assert "whose records are not included" in notes_of("first")[0]
