"""Asks the release policy what a reader may find in a chart: in a search, a list, an overview or a gap."""

from abc import ABC, abstractmethod
from typing import override

from node.hospital.member.context import MemberContext
from node.hospital.people.reader_rights import ReaderRights
from node.hospital.records.release.policy_factory import RequestPolicies
from node.hospital.records.release.release_policy import RecordReleasePolicy
from node.hospital.records.store.held_records import HeldRecords
from node.ledger.contracts.record_state import require_record
from node.ledger.views.classes import RecordClass, RecordClasses


class ChartDecisions(ABC):
    """The decisions about one reader and one chart. Use it for one request only. It blocks on the disk."""

    def __init__(self, context: MemberContext, held: HeldRecords, policies: RequestPolicies, reader: bytes) -> None:
        self._policies = policies
        self._reader = reader
        self._facts_reader = held.facts_reader()
        self._classes = RecordClasses(context.state, context.now_ms())

    @abstractmethod
    def is_permitted_by_ledger(self, record: bytes) -> bool:
        """Tell whether the reader may have a record by what every member knows."""

    @abstractmethod
    def decide(self, policy: RecordReleasePolicy) -> str:
        """Return the code with which a policy refuses the reader; empty if it releases its record."""

    def policy_of(self, record: bytes) -> RecordReleasePolicy:
        """Load all that this member knows about a record."""
        return self._policies.of_record(record, self._facts_reader.facts_of(record))

    def refusal_of(self, record: bytes) -> str:
        """Decide about a record by all that this member knows."""
        return self.decide(self.policy_of(record))

    def refusal_of_group(self, sample: bytes) -> str:
        """Decide by a record's categories, labels and days, without its holds, originals, wholes and parts."""
        facts = self._facts_reader.facts_of(sample)
        policy = self._policies.of_record(sample, facts)
        return self.decide(policy.of_group(facts or policy.facts))


class SearchDecisions(ChartDecisions):
    """The decisions about a practitioner."""

    def __init__(
        self, context: MemberContext, held: HeldRecords, policies: RequestPolicies, patient: bytes, reader: bytes
    ) -> None:
        super().__init__(context, held, policies, reader)
        self._rights = ReaderRights(context, reader, patient).on_ledger.for_classes(self._classes)

    @override
    def is_permitted_by_ledger(self, record: bytes) -> bool:
        known = RecordClass(record=record, entry=require_record(self._classes.state, record))
        return self._classes.decide(self._reader, self._rights.covers_class, known)

    @override
    def decide(self, policy: RecordReleasePolicy) -> str:
        classes = self._classes
        about = (classes.state, self._reader, self._rights, classes.time_ms // 1000)
        return classes.decide(self._reader, RecordReleasePolicy.for_search, policy, *about)


class DelegateDecisions(ChartDecisions):
    """The decisions about a delegate or guardian."""

    @override
    def is_permitted_by_ledger(self, record: bytes) -> bool:
        """The ledger gives a delegate every permit."""
        return True

    @override
    def decide(self, policy: RecordReleasePolicy) -> str:
        classes = self._classes
        about = (classes.state, self._reader, classes.time_ms // 1000)
        return classes.decide(self._reader, RecordReleasePolicy.for_delegate, policy, *about)
