"""Keeps a custodian's part of an export within what the patient's trail says.

The entry on the ledger tells a patient *when* a study got her records. But a study can fetch chunks for a day after
it, to continue an interrupted export. Two rules keep the entry true:

* **No newer records.** At the first chunk after a researcher's request, the custodian copies from its EHR, and then
  stores the ledger's height: the *cut-off*. Later records need a new request, and so a new entry.
* **No other time.** The entry stands for one run that follows it within ``ENTRY_LASTS_MS``. The custodian writes any
  other serving into its access log. It does not refuse, because hospitals up to release 0.12.1 write no entry for a
  second request within 12 hours, and their patients must not stop a study.

Example: an export begins at 9:00, and is interrupted. A result arrives at 10:00, and the export continues at 11:00. It
lacks that result, and the patients whose chunks are served at 11:00 get an entry in the access log.
"""

from collections.abc import Iterable

import msgspec

from caretrace.answers.gaps import RecordGap
from node.hospital.vault.table_rules import NO_NAMES, Drop, Key
from node.hospital.vault.tables import Table
from node.ledger.views.study_exports import ENTRY_LASTS_MS


class ExportCutoff(msgspec.Struct, frozen=True, kw_only=True):
    """Where the records end that a request gets here. It is stored.

    Attributes:
        request_ms: the time of the researcher's request.
        nonce: that of the first run for this request.
        gaps: what any of the charts lacked at ``height``. It does not say whose, so the row has no personal data.
    """

    request_ms: int
    nonce: bytes
    height: int
    gaps: tuple[RecordGap, ...]

    def is_shown_by_entry(self, entry_ms: int, nonce: bytes, now_ms: int) -> bool:
        """Tell whether a patient's entry on the ledger stands for a chunk that a run gets now."""
        return nonce == self.nonce and self.request_ms <= entry_ms and now_ms <= entry_ms + ENTRY_LASTS_MS


CUTOFFS = Table(
    "cutoff",
    Key[bytes]("study"),
    ExportCutoff,
    content="the height up to which a study's newest export gets records",
    on_damage="rebuild",
    at_merger=Drop("the successor's patients have other pseudonyms, so an export begins again"),
    at_forget=NO_NAMES,
    after_restore="backup",
)


def distinct_gaps(by_patient: Iterable[Iterable[RecordGap]]) -> tuple[RecordGap, ...]:
    """Return each kind of gap once, with only what a study is told of it."""
    kinds = {(gap.member, gap.cause, *gap.types) for gaps in by_patient for gap in gaps}
    return tuple(RecordGap(member=member, cause=cause, types=types) for member, cause, *types in sorted(kinds))
