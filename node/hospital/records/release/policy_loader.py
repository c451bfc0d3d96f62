"""Loads the release policies of a request's records, and tells after a wait whether they still hold.

A read waits for a block between opening and release. A freeze or an opt-out may arrive meanwhile, but most writes are
about other charts. The policies are *outdated*, and must be loaded again, after any of these:

* A row that was read for them has been written or removed. That includes the rows that were missing.
* The ledger has a new record or rule in one of the person's charts.
* She has asked to erase something that a loaded record repeats: a whole, a part, an original or another version.
* Any wait, if an original awaits its conversion, because nobody knows yet what it repeats.
* The store has had any write, and a chart's restrictions now read differently. Their owners keep some in memory.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from caretrace.keys.encryption import Location
from caretrace.protocol.erasure_certificate import HOLDERS
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.records.release.release_policy import RecordReleasePolicy
from node.hospital.records.store.held_records import OffLedgerRecordFactsReader
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.store import RowsRead
from node.ledger.contracts.entries import PEOPLE, Person
from node.ledger.contracts.record_state import load_versions, require_record


class RecordLocationAndPolicy(NamedTuple):
    """A record's location in the vault, its release policy, and the loader that knows whether that still holds."""

    location: Location
    policy: RecordReleasePolicy
    loader: PolicyLoader


class PolicyLoader:
    """The policies of one request. Several threads may load them."""

    def __init__(self, context: MemberContext, data_keys: DataKeyStore, factory: ReleasePolicyFactory) -> None:
        self._context = context
        self._store = data_keys.store
        self._factory = factory
        self._writes = self._store.writes
        self._block_time_ms = context.ledger.head.header.time_ms
        self._repeated = set[bytes]()
        self._rows = RowsRead()
        self._charts = set[bytes]()
        # A patient's entry changes with each new record or rule.
        self._patients = dict[bytes, Person | None]()
        self._facts_reader = OffLedgerRecordFactsReader(context.state, data_keys)
        self._policies = factory.for_request()

    @contextmanager
    def loading(self) -> Iterator[None]:
        """Let this thread call ``load``."""
        with self._store.noting_reads(self._rows), self._store.cached_reads():
            yield

    def load(self, record: bytes) -> RecordLocationAndPolicy:
        """Return where this member keeps a record, and its policy. This blocks on the disk.

        Raises:
            SealError: this member does not keep the record.
        """
        chart = require_record(self._context.state, record).patient
        if chart not in self._charts:
            self._note_entries(chart)
        kept = self._facts_reader.stored_info_of(record)
        policy = self._policies.of_record(record, kept.facts)
        self._repeated.update(policy.facts.together)
        for facts in policy.through_originals:
            self._repeated.update(facts.together, load_versions(self._context.state, record))
        return RecordLocationAndPolicy(kept.location, policy, self)

    def _note_entries(self, chart: bytes) -> None:
        """Each entry is read before anything that depends on it."""
        state = self._context.state
        self._patients.setdefault(chart, PEOPLE.get(state, chart))
        related = self._policies.related_charts_of(chart)
        for other in (*related.linked, *related.possible):
            self._patients.setdefault(other, PEOPLE.get(state, other))
        self._charts.add(chart)

    async def is_current(self) -> bool:
        """Tell whether the loaded policies still hold. Without a write since, this does not wait."""
        if self._has_changed_inputs():
            return False
        if self._writes == self._store.writes:
            return True
        return await in_thread(self._has_same_restrictions, reads_only=True) and not self._has_changed_inputs()

    def _has_changed_inputs(self) -> bool:
        state = self._context.state
        return (
            self._rows.has_changed
            or self._policies.derivations.has_passed_unconverted()
            or any(map(self._is_newly_erased, self._repeated))
            or any(PEOPLE.get(state, chart) != entry for chart, entry in self._patients.items())
        )

    def _is_newly_erased(self, version: bytes) -> bool:
        """A later block may have the time of the one before, so that time counts too."""
        holders = HOLDERS.get(self._context.state, version)
        return holders is not None and holders.requested_ms is not None and holders.requested_ms >= self._block_time_ms

    def _has_same_restrictions(self) -> bool:
        now = self._factory.for_request()
        return all(self._policies.has_restrictions_of(now, chart) for chart in self._charts)
