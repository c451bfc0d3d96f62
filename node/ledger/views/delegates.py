"""Decides what a delegate or guardian sees if something is hidden from them (docs/security/privacy.md, Delegates).

They see that something is hidden, and not what: no hidden record, no entry about one, no research, and no condition of
a rule that could name the topic. Which records are hidden, only their holders know (``search.delegate_filter``).

Two kinds of exclusion *bind* somebody who acts for a patient: those that name them, and for a guardian also those of
everybody that she has signed before the appointment, when she could not name them yet.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import override

from msgspec.structs import replace

from caretrace.protocol.block import Event, Outcome, single_outcomes
from caretrace.protocol.codes import marks_in, purposes_above
from caretrace.protocol.consent import ALWAYS, ConsentGranted, ExclusionSet, Provision
from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.access_decisions import (
    Exclusions,
    decide_for_delegate,
    exclusions_naming_person,
    with_record_facts,
)
from node.ledger.contracts.entries import CONSENTS, FOR_EVERYONE, ConsentEntry, RecordEntry
from node.ledger.contracts.former_dids import load_former_dids
from node.ledger.contracts.policy import PolicyRequest, RecordFacts, evaluate_consents
from node.ledger.contracts.record_state import load_record_facts, require_record
from node.ledger.contracts.signers import DELEGATES, DELEGATIONS, is_guardian, was_activated_by
from node.ledger.views.trail import LedgerReader, LedgerViewer

FAMILY_PURPOSE = "FAMRQT"
"""HL7's purpose of use "family requested"."""
_PURPOSES = (FAMILY_PURPOSE, "PATRQT")


def is_other_persons_guardian(state: StateReader, patient: bytes, did: bytes) -> bool:
    """Tell a guardian from the patient's own account, which the ledger stores as one."""
    return is_guardian(state, patient, did) and not was_activated_by(state, patient, did)


def is_bound_by_exclusions(
    state: StateReader, did: bytes, patient: bytes, time_s: int, charts: Iterable[bytes] = ()
) -> bool:
    """Tell whether an exclusion binds a patient's delegate, in her chart or in some other ``charts`` of hers."""
    return any(
        exclusions_naming_person(state, chart, did, time_s) or _before_appointment(state, did, patient, chart, time_s)
        for chart in {patient, *charts}
    )


def is_hidden_before_appointment(
    state: StateReader, did: bytes, patient: bytes, record: bytes, entry: RecordEntry, facts: RecordFacts, time_s: int
) -> bool:
    """Tell whether an earlier exclusion of everybody, in the chart that ``entry`` names, binds a patient's guardian."""
    if not (exclusions := _before_appointment(state, did, patient, entry.patient, time_s)):
        return False
    anybody = PolicyRequest.of_member("", action="read", purpose=FAMILY_PURPOSE, time_s=time_s)
    own = replace(with_record_facts(state, anybody, record, entry), practitioner=did)
    requests = (each for purpose in _PURPOSES for each in replace(own, purpose=purpose).at_holder(facts))
    return any(evaluate_consents(exclusions, each).reason == "excluded" for each in requests)


def is_hidden_by_ledger(state: StateReader, did: bytes, record: bytes, time_s: int) -> bool:
    """Tell whether every member can see that a record is hidden from a delegate. Its holder may hide more."""
    entry = require_record(state, record)
    facts = replace(load_record_facts(state, record, entry), marks=marks_in(entry.tags))
    if not decide_for_delegate(state, did, record, entry, FAMILY_PURPOSE, time_s, facts).is_permitted:
        return True
    return is_hidden_before_appointment(state, did, entry.patient, record, entry, facts, time_s)


def _before_appointment(state: StateReader, did: bytes, patient: bytes, chart: bytes, time_s: int) -> Exclusions:
    """Those of another guardian do not count, and neither do those that are only about copies or research."""
    appointment = DELEGATIONS.get(state, patient, did)
    if appointment is None or not is_other_persons_guardian(state, patient, did):
        return []
    purposes = {*_PURPOSES, *(above for each in _PURPOSES for above in purposes_above(each))}

    def binds(entry: ConsentEntry) -> bool:
        root = entry.provision
        is_hers = entry.delegate is None or was_activated_by(state, chart, entry.delegate)
        is_about_reads = "read" in (root.actions or ("read",)) and not purposes.isdisjoint(root.purposes or purposes)
        return is_hers and is_about_reads and entry.time_ms <= appointment.time_ms

    listed = (each for each in FOR_EVERYONE.get(state, chart) if each.is_exclusion and time_s <= (each.end_s or time_s))
    return [(each.consent, entry) for each in listed if (entry := CONSENTS.get(state, each.consent)) and binds(entry)]


@dataclass(frozen=True, slots=True, kw_only=True)
class RestrictedDelegate:
    """A delegate whom an exclusion of the patient names, or one from whom the hospitals hide records.

    ``categories`` are those that such exclusions name. They may name the delegate by one of the ``former_dids``.
    """

    did: bytes
    patient: bytes
    time_s: int
    categories: frozenset[str] = frozenset()
    former_dids: tuple[bytes, ...] = ()

    def sees_rule(self, state: StateReader, consent: bytes) -> bool:
        """Tell whether the delegate may know of a consent or an exclusion. A study can name a disease."""
        entry = CONSENTS.get(state, consent)
        return entry is not None and (entry.delegate == self.did or not entry.provision.studies)

    def redacted(self, entry: ConsentEntry) -> ConsentEntry:
        """Return a consent or an exclusion without the conditions that could tell what is hidden."""
        root = entry.provision
        if entry.delegate == self.did:
            return entry
        if entry.is_exclusion and not {self.did, *self.former_dids}.isdisjoint(root.practitioners):
            root = replace(root, categories=(), days=ALWAYS, provisions=())
        categories = root.categories if self.categories.isdisjoint(root.categories) else ()
        inner = tuple(each for each in root.provisions if not self._is_telling(each))
        return replace(entry, provision=replace(root, categories=categories, tags=(), records=(), provisions=inner))

    def _is_telling(self, provision: Provision) -> bool:
        names_topic = (
            provision.tags or provision.records or provision.studies or self.categories & {*provision.categories}
        )
        return bool(names_topic) or any(map(self._is_telling, provision.provisions))


def find_delegate_restrictions(
    state: StateReader, patient: bytes, did: bytes, time_s: int
) -> RestrictedDelegate | None:
    """Return a person as an excluded delegate of a patient; None if they are no delegate, or nothing is hidden."""
    if did not in DELEGATES.get(state, patient):
        return None
    roots = [entry.provision for _, entry in exclusions_naming_person(state, patient, did, time_s)]
    if not roots:
        return None
    categories = frozenset(category for root in roots for category in root.categories)
    former = load_former_dids(state, did)
    return RestrictedDelegate(did=did, patient=patient, time_s=time_s, categories=categories, former_dids=former)


@dataclass(frozen=True, slots=True, kw_only=True)
class DelegateViewer(LedgerViewer):
    """An excluded delegate who views the patient's trail. ``records`` are those that they may know of."""

    delegate: RestrictedDelegate
    records: frozenset[bytes]

    @override
    def sees(self, state: StateReader, kind: str, raw: bytes) -> bool:
        """Return False: the delegate sees no trail unfiltered."""
        return False

    @override
    def sees_outcome(self, ledger: LedgerReader, height: int, index: int, outcome: Outcome) -> bool:
        """Tell whether the delegate may see every entry of an outcome."""
        return all(self.sees_entry(ledger.state, each) for each in single_outcomes(outcome))

    def sees_entry(self, state: StateReader, outcome: Outcome) -> bool:
        """Tell whether the delegate may see an outcome that is about one record at most."""
        event = outcome.events[0]
        # Research is hidden. Only the events of research rules and of encrypted withdrawals have ``left``: the studies
        # that the patient leaves.
        if getattr(event, "study", None) or hasattr(event, "left"):
            return False
        if record := getattr(event, "record", None):
            return record in self.records
        # Attack: an entry names the transaction of a rule, and its receipt has the tags. So does a refused rule's.
        if outcome.code != "ok":
            return hasattr(event, "patient")
        entry = _rule_made_by(state, event)
        return entry is None or (self.delegate.redacted(entry) == entry and not entry.provision.studies)


def _rule_made_by(state: StateReader, event: Event) -> ConsentEntry | None:
    if isinstance(event, ConsentGranted):
        return CONSENTS.get(state, event.consent)
    return CONSENTS.get(state, event.exclusion) if isinstance(event, ExclusionSet) else None
