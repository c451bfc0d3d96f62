"""Decides once for all records that a patient's rules cannot tell apart (docs/spec/contracts/decision.md).

A chart has hundreds of records, and its consents test only a few of their facts. Records with the same tested facts are
a *class*. A record is decided by itself if a rule names it, if it has corrections or other holders, or if a consent
counts reads. So the decisions are always those that each record would get alone. For a holder, a record's newest
version has a class too.
"""

from bisect import bisect_right
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from caretrace.protocol.consent import Provision
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.erasure_certificate import HOLDERS
from node.ledger.contracts.access_decisions import (
    applicable_consents,
    build_practitioner_request,
    exclusions_naming_person,
)
from node.ledger.contracts.entries import PEOPLE, Practitioner, RecordEntry
from node.ledger.contracts.policy import RecordFacts, has_usage_limits
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import KINDS, VERSIONS, load_versions
from node.ledger.contracts.signers import DELEGATES
from node.ledger.contracts.standing_denials import find_standing_denials


class _Criteria(NamedTuple):
    """What the rules for one reader test, beside categories and labels.

    Attributes:
        records: the records that they name.
        day_cuts: the first day of each period that they name, and the number after its last day, in order.
        counts_reads: whether one read can change the decision about the next.
    """

    records: frozenset[bytes]
    day_cuts: tuple[int, ...]
    counts_reads: bool


class AccessDecisionCache[T]:
    """Caches one kind of decision about a reader and a patient's records. Use it for one request, and for no study."""

    def __init__(self, state: StateReader, reader: bytes, patient: bytes, time_s: int, *, is_holder: bool) -> None:
        """A record holder also applies the exclusions of former delegates, which the ledger does not read."""
        self._state = state
        self._reader = reader
        self._patient = patient
        self._time_s = time_s
        self._is_holder = is_holder
        self._criteria = {patient: self._load_criteria(patient)}
        self._decisions: dict[Hashable, T] = {}

    def decide(
        self,
        record: bytes,
        entry: RecordEntry,
        decide_alone: Callable[[], T],
        *,
        facts: RecordFacts | None = None,
        other_charts: Sequence[bytes] = (),
        other_facts: Hashable = None,
    ) -> T:
        """Return what ``decide_alone`` has returned for a record of the same class, or else call it.

        Pass all else that it depends on: the holder's ``facts``, the ``other_charts`` whose rules it applies, and
        any ``other_facts``.
        """
        charts = (self._patient, *other_charts)
        record_class = self._classify(record, entry, facts, charts)
        if record_class is None:
            return decide_alone()
        key = (record_class, charts, other_facts)
        if key in self._decisions:
            return self._decisions[key]
        decision = decide_alone()
        # A holder decides in a thread. Meanwhile a block may have named, corrected or erased just this record.
        is_outdated = self._is_holder and (
            any(self._load_criteria(chart) != self._criteria[chart] for chart in charts)
            or self._classify(record, entry, facts, charts) != record_class
        )
        if not is_outdated:
            self._decisions[key] = decision
        return decision

    def _classify(
        self, record: bytes, entry: RecordEntry, facts: RecordFacts | None, charts: Sequence[bytes]
    ) -> Hashable | None:
        """Return the facts of a record that rules can test; None if it needs a decision of its own."""
        state = self._state
        if entry.patient != self._patient or HOLDERS.get(state, record):
            return None
        versions: tuple[bytes, ...] = (record,)
        if VERSIONS.get(state, record):
            versions = load_versions(state, record)
            # An older version also has the facts of its corrections.
            if not self._is_holder or versions[-1] != record:
                return None
        is_dated = False
        for criteria in map(self._criteria_of, charts):
            if criteria is None or criteria.counts_reads or not criteria.records.isdisjoint(versions):
                return None
            is_dated |= bool(criteria.day_cuts)
        kinds = KINDS.get(state, record)
        # Years tell records apart only if a rule names days. ``kinds`` is None if the record's entry says everything.
        stated = (entry.year, kinds) if is_dated else kinds and (kinds.categories, kinds.labels)
        return entry.custodian, entry.category, entry.tags, stated, facts and self.tested_part(facts, charts[1:])

    def tested_part(self, facts: RecordFacts, other_charts: Sequence[bytes]) -> Hashable:
        """Return a holder's facts with only the periods, and the wholes and parts, that the rules name."""
        periods = list[int]()
        named = set[bytes]()
        for criteria in map(self._criteria_of, (self._patient, *other_charts)):
            if criteria is None:
                return facts
            # A day counts only by the interval between two cuts into which it falls.
            periods += [bisect_right(criteria.day_cuts, day) for day in facts.days] if criteria.day_cuts else []
            named.update(criteria.records.intersection(facts.together) if criteria.records else ())
        return replace(facts, days=(0, 0), together=tuple(sorted(named))), bool(facts.together), *periods

    def _criteria_of(self, chart: bytes) -> _Criteria | None:
        if chart not in self._criteria:
            self._criteria[chart] = self._load_criteria(chart)
        return self._criteria[chart]

    def _load_criteria(self, patient: bytes) -> _Criteria | None:
        """Return what a patient's rules for the reader test; None if the reader is no practitioner."""
        state = self._state
        time_s = self._time_s
        person = PEOPLE.get(self._state, self._reader)
        if not isinstance(person, Practitioner):
            return None
        about = (state, self._reader, person, patient)
        version = version_in_force(state)
        asked = build_practitioner_request(
            *about, action="read", purpose="", study=None, time_s=time_s, version=version
        )
        rules = [entry for _, entry in applicable_consents(state, patient, asked)]
        grantors = [each.delegate for each in rules if each.delegate] if self._is_holder else []
        for delegate in dict.fromkeys((*DELEGATES.get(state, patient), *grantors)):
            rules += [entry for _, entry in exclusions_naming_person(state, patient, delegate, time_s)]
        provisions = list(_flatten(each.provision for each in rules))
        if self._is_holder:
            provisions += _flatten(each.provision for each in find_standing_denials(state, patient))
        starts = {each.days.start for each in provisions if each.days.start is not None}
        ends = {each.days.end + 1 for each in provisions if each.days.end is not None}
        records = frozenset(record for each in provisions for record in each.records)
        return _Criteria(records, tuple(sorted(starts | ends)), any(map(has_usage_limits, rules)))


def _flatten(provisions: Iterable[Provision]) -> Iterator[Provision]:
    for provision in provisions:
        yield provision
        yield from _flatten(provision.provisions)
