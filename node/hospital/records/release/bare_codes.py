"""Lists the unknown codes for which diagnoses and medicines are withheld, so that the hospital labels each once."""

from collections import Counter

from node.hospital.member.context import MemberContext
from node.hospital.records.labels.sensitive import current_records
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.records.store.doubts import SOME_CODE, unknown_codes_among
from node.hospital.records.store.held_records import HeldRecords

REFRESH_EVERY_MS = 600_000
"""A refresh reads a row for each chart that has had a doubt, and the records of those that hide a topic."""


class BareCodeReport:
    """Finds these codes in the charts of patients who withhold them, with the ``systems``. It names no patient."""

    def __init__(self, context: MemberContext, held: HeldRecords, policies: ReleasePolicyFactory) -> None:
        self._context = context
        self._held = held
        self._policies = policies
        self._due_ms = 0
        self.patient_counts = Counter[str]()
        self.systems = dict[str, str]()

    def refresh(self, *, is_due: bool = False) -> None:
        """Find the codes again, if that is due. This blocks on the disk."""
        if (now_ms := self._context.wall_ms()) < self._due_ms and not is_due:
            return
        state = self._context.state
        doubts = self._held.doubts
        counts = Counter[str]()
        for chart in doubts.charts_with(SOME_CODE):
            if self._policies.withholds_unreadable(chart):
                causes = set[str]().union(*(doubts.of_record(record) for record, _ in current_records(state, chart)))
                systems = {code.upper(): system for system, code in unknown_codes_among(causes).values()}
                counts.update(systems.keys())
                self.systems |= systems
        self.patient_counts = counts
        self._due_ms = now_ms + REFRESH_EVERY_MS
