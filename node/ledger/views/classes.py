"""Decides once for all records that a patient's rules cannot tell apart (docs/spec/contracts/decision.md).

A chart has hundreds of records, and its rules test only a few of their facts. A record's *class* is all that is known
about it, without what no rule of the chart tests:

* It has no id, content, height or time. In ``RecordClasses.state``, it is a record with a random id.
* Of its wholes and parts, it has only those that a rule names.
* Each of its days is the first of the *period* into which it falls. Periods begin and end where the rules' days do.

A decision gets only the class, so it cannot read what the class lacks. A record is a class by itself, with all its
facts, if a rule names it, if it has a correction, a copy or an erasure, or if a consent counts the reader's reads.

Example: Pia excludes everything from July on. Her results of March and of May are one class, with the day 0. That of
August is another, with the day 1 July.

None of this is a ledger rule. The ledger knows no more than its entries, and has ``contracts.record_classes`` for them.
"""

from bisect import bisect_right
from collections.abc import Callable, Hashable
from typing import Any, NamedTuple, cast

import msgspec
from msgspec.structs import replace
from nacl.utils import random

from caretrace.protocol.declaring import StateReader
from caretrace.protocol.erasure_certificate import HOLDERS
from caretrace.protocol.record import Kinds
from node.ledger.contracts.access_decisions import applicable_consents, build_practitioner_request
from node.ledger.contracts.entries import PEOPLE, RECORDS, Patient, Practitioner, RecordEntry
from node.ledger.contracts.policy import RecordFacts, has_usage_limits
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_classes import flatten_provisions
from node.ledger.contracts.record_state import KINDS, VERSIONS, load_versions
from node.ledger.contracts.rule import StateOverlay
from node.ledger.views.rendering import walk_consents

_UNDECIDED = object()


class RecordClass(msgspec.Struct, frozen=True, kw_only=True):
    """All that a decision can read about a record, or about all records of its class. A subclass adds to it.

    Attributes:
        facts: all its categories, days, labels, wholes and parts. None if only the ledger's are known.
        through_originals: if it was converted from documents or messages, its facts as each of them widens them.
    """

    record: bytes
    entry: RecordEntry
    facts: RecordFacts | None = None
    through_originals: tuple[RecordFacts, ...] = ()

    @property
    def charts(self) -> tuple[bytes, ...]:
        """The charts whose rules apply to it, its own first."""
        return (self.entry.patient,)

    @property
    def needs_own_id(self) -> bool:
        """Whether a rule may name it by an id that the ledger does not connect with it."""
        return False


class _Criteria(NamedTuple):
    """What the rules of some charts test, beside categories and labels. Ended rules count, so a block only adds to it.

    Attributes:
        newest_rules: that of each chart.
        records: the records that they name.
        periods: the first day of each, in order. The first is 0.
        counts_reads: whether one read can change the decision about the next.
    """

    newest_rules: tuple[bytes | None, ...]
    records: frozenset[bytes]
    periods: tuple[int, ...]
    counts_reads: bool

    def tested_part(self, facts: RecordFacts) -> RecordFacts:
        """Return facts with only the periods, and the wholes and parts, that the rules name."""
        periods = self.periods
        first, last = facts.days
        days = periods[bisect_right(periods, first) - 1], periods[bisect_right(periods, last) - 1]
        if not facts.together:
            return replace(facts, days=days)
        named = self.records.intersection
        return replace(
            facts, days=days, together=(*sorted(named(facts.together)),), doubtful=(*sorted(named(facts.doubtful)),)
        )


class RecordClasses:
    """The decisions of one request at one time. Use it in one thread, and for no study.

    Attributes:
        state: the given state with an entry for each class. A decision must read this one.
    """

    def __init__(self, state: StateReader, time_ms: int) -> None:
        self.state = StateOverlay(state)
        self.time_ms = time_ms
        self._criteria = dict[Hashable, _Criteria]()
        self._registered = dict[Hashable, tuple[bytes, RecordEntry]]()
        self._decisions = dict[Hashable, Any]()

    def decide[Known: RecordClass, *More, T](
        self, reader: bytes, decide: Callable[[Known, *More], T], known: Known, *more: *More
    ) -> T:
        """Return what ``decide`` says about a record's class. It is called once for each class and ``more``."""
        charts = known.charts
        while True:
            if (criteria := self._criteria.get((reader, charts))) is None:
                criteria = self._criteria[reader, charts] = self._load_criteria(reader, charts)
            if (its_class := self._classify(known, criteria)) is None:
                return decide(known, *more)
            key = (reader, decide, its_class, more)
            if (decided := self._decisions.get(key, _UNDECIDED)) is not _UNDECIDED:
                return cast("T", decided)
            decision = decide(its_class, *more)
            if self._newest_rules(charts) == criteria.newest_rules:
                self._decisions[key] = decision
                return decision
            # A block has added a rule meanwhile, which may test what the class lacks.
            del self._criteria[reader, charts]
            self._decisions.clear()

    def _classify[Known: RecordClass](self, known: Known, criteria: _Criteria) -> Known | None:
        """Return a record's class; None if it is one by itself."""
        state = self.state
        record = known.record
        if criteria.counts_reads or known.needs_own_id or HOLDERS.get(state, record):
            return None
        versions = load_versions(state, record)
        # An older version also has the facts of its corrections.
        if versions[-1] != record or not criteria.records.isdisjoint(versions):
            return None
        entry = known.entry
        year = entry.year
        kinds = KINDS.get(state, record)
        if len(criteria.periods) == 1:
            year = 0
            kinds = kinds and replace(kinds, first_year=0, last_year=0)
        stated = (entry.patient, entry.custodian, entry.category, entry.tags, year, kinds)
        if stated not in self._registered:
            self._registered[stated] = self._register(*stated)
        class_id, class_entry = self._registered[stated]
        return replace(
            known,
            record=class_id,
            entry=class_entry,
            facts=known.facts and criteria.tested_part(known.facts),
            through_originals=(*map(criteria.tested_part, known.through_originals),),
        )

    def _register(
        self, patient: bytes, custodian: str, category: str, tags: tuple[bytes, ...], year: int, kinds: Kinds | None
    ) -> tuple[bytes, RecordEntry]:
        """Give a class its id and entries in ``state``. The id is random, so that no rule can name it."""
        class_id = random(32)
        entry = RecordEntry(
            patient=patient,
            custodian=custodian,
            category=category,
            tags=tags,
            year=year,
            commitment=b"",
            pointer=b"",
            height=0,
            time_ms=0,
            previous=None,
        )
        # The absent entries are written too, so that the disk is not searched for them.
        absent = HOLDERS.put(None, class_id) | VERSIONS.put(None, class_id)
        self.state.apply(RECORDS.put(entry, class_id) | KINDS.put(kinds, class_id) | absent)
        return class_id, entry

    def _load_criteria(self, reader: bytes, charts: tuple[bytes, ...]) -> _Criteria:
        newest_rules = self._newest_rules(charts)
        rules = (rule for chart in charts for _, rule in walk_consents(self.state, chart))
        provisions = [*flatten_provisions(rule.provision for rule in rules)]
        starts = {each.days.start for each in provisions if each.days.start is not None}
        after_ends = {each.days.end + 1 for each in provisions if each.days.end is not None}
        return _Criteria(
            newest_rules,
            frozenset(record for each in provisions for record in each.records),
            (*sorted({0, *starts, *after_ends}),),
            self._counts_reads(reader, charts[0]),
        )

    def _newest_rules(self, charts: tuple[bytes, ...]) -> tuple[bytes | None, ...]:
        people = (PEOPLE.get(self.state, chart) for chart in charts)
        return tuple(each.newest_consent if isinstance(each, Patient) else None for each in people)

    def _counts_reads(self, reader: bytes, patient: bytes) -> bool:
        state = self.state
        person = PEOPLE.get(state, reader)
        if not isinstance(person, Practitioner):
            return False
        about = (state, reader, person, patient)
        asked = build_practitioner_request(
            *about, action="read", purpose="", study=None, time_s=self.time_ms // 1000, version=version_in_force(state)
        )
        return any(has_usage_limits(rule) for _, rule in applicable_consents(state, patient, asked))
