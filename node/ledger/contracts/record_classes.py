"""Lets the ledger decide once for all records of a disclosure that a patient's rules cannot tell apart.

A chart has hundreds of records, and its consents test only a few of their facts. A record is decided by itself if a
rule names it, if it has corrections or other holders, or if a consent counts reads. So the decisions are always those
that each record would get alone (docs/spec/contracts/decision.md). Holders know more, and use ``views.classes``.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import NamedTuple

from caretrace.protocol.consent import Provision
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.erasure_certificate import HOLDERS
from node.ledger.contracts.access_decisions import (
    applicable_consents,
    build_practitioner_request,
    exclusions_naming_person,
)
from node.ledger.contracts.entries import PEOPLE, Practitioner, RecordEntry
from node.ledger.contracts.policy import has_usage_limits
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import KINDS, VERSIONS
from node.ledger.contracts.signers import DELEGATES


class _Criteria(NamedTuple):
    """What the rules for one reader test, beside categories and labels.

    Attributes:
        records: the records that they name.
        names_days: whether one of them has a first or a last day.
        counts_reads: whether one read can change the decision about the next.
    """

    records: frozenset[bytes]
    names_days: bool
    counts_reads: bool


class AccessDecisionCache[T]:
    """Caches the decisions about a reader and a patient's records. Use it for one transaction, and for no study."""

    def __init__(self, state: StateReader, reader: bytes, patient: bytes, time_s: int) -> None:
        self._state = state
        self._patient = patient
        self._criteria = _load_criteria(state, reader, patient, time_s)
        self._decisions: dict[Hashable, T] = {}

    def decide(self, record: bytes, entry: RecordEntry, decide_alone: Callable[[], T]) -> T:
        """Return what ``decide_alone`` has returned for a record of the same class, or else call it."""
        record_class = self._classify(record, entry)
        if record_class is None:
            return decide_alone()
        if record_class not in self._decisions:
            self._decisions[record_class] = decide_alone()
        return self._decisions[record_class]

    def _classify(self, record: bytes, entry: RecordEntry) -> Hashable | None:
        """Return the facts of a record that rules can test; None if it needs a decision of its own."""
        state = self._state
        criteria = self._criteria
        if entry.patient != self._patient or HOLDERS.get(state, record) or VERSIONS.get(state, record):
            return None
        if criteria is None or criteria.counts_reads or record in criteria.records:
            return None
        kinds = KINDS.get(state, record)
        # Years tell records apart only if a rule names days. ``kinds`` is None if the record's entry says everything.
        stated = (entry.year, kinds) if criteria.names_days else kinds and (kinds.categories, kinds.labels)
        return entry.custodian, entry.category, entry.tags, stated


def _load_criteria(state: StateReader, reader: bytes, patient: bytes, time_s: int) -> _Criteria | None:
    """Return what a patient's rules for the reader test; None if the reader is no practitioner."""
    person = PEOPLE.get(state, reader)
    if not isinstance(person, Practitioner):
        return None
    version = version_in_force(state)
    asked = build_practitioner_request(
        state, reader, person, patient, action="read", purpose="", study=None, time_s=time_s, version=version
    )
    rules = [entry for _, entry in applicable_consents(state, patient, asked)]
    for delegate in DELEGATES.get(state, patient):
        rules += [entry for _, entry in exclusions_naming_person(state, patient, delegate, time_s)]
    provisions = list(flatten_provisions(each.provision for each in rules))
    names_days = any(each.days.start is not None or each.days.end is not None for each in provisions)
    records = frozenset(record for each in provisions for record in each.records)
    return _Criteria(records, names_days, any(map(has_usage_limits, rules)))


def flatten_provisions(provisions: Iterable[Provision]) -> Iterator[Provision]:
    """Yield provisions with all below them."""
    for provision in provisions:
        yield provision
        yield from flatten_provisions(provision.provisions)
