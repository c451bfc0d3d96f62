"""Which chunks of an export a patient's trail entry stands for (docs/spec/studies.md, What an entry stands for)."""

from node.hospital.research.export_cutoffs import ExportCutoff
from tests.support.tables import table

REQUEST_MS = 1_000_000
QUARTER_MS = 15 * 60 * 1000


@table(
    "entry_ms, nonce, now_ms, is_shown",
    {
        "an entry in the request's block": (REQUEST_MS, b"first", REQUEST_MS, True),
        "the entry of an earlier request": (REQUEST_MS - 1, b"first", REQUEST_MS, False),
        "another run": (REQUEST_MS, b"second", REQUEST_MS, False),
        "15 minutes after the entry": (REQUEST_MS + 5, b"first", REQUEST_MS + 5 + QUARTER_MS, True),
        "later": (REQUEST_MS + 5, b"first", REQUEST_MS + 6 + QUARTER_MS, False),
    },
)
def test_an_entry_stands_for_the_first_run_within_15_minutes(entry_ms, nonce, now_ms, is_shown):
    cutoff = ExportCutoff(request_ms=REQUEST_MS, nonce=b"first", height=1, gaps=())

    assert cutoff.is_shown_by_entry(entry_ms, nonce, now_ms) == is_shown
