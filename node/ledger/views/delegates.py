"""Decides what a delegate or guardian sees if something is hidden from them (docs/security/privacy.md, Delegates).

They see that something is hidden, and not what: no hidden record, no entry about one, no research, and no condition of
a rule that could name the topic.
"""

from dataclasses import dataclass

from msgspec.structs import replace
from typing import override

from caretrace.protocol.block import Event, Outcome, single_outcomes
from caretrace.protocol.consent import ALWAYS, ConsentGranted, ExclusionSet, Provision
from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.access_decisions import decide_for_delegate, exclusions_naming_person
from node.ledger.contracts.entries import CONSENTS, RECORDS, ConsentEntry
from node.ledger.contracts.former_dids import load_former_dids
from node.ledger.contracts.policy import RecordFacts
from node.ledger.contracts.signers import DELEGATES
from node.ledger.views.trail import LedgerReader, LedgerViewer


@dataclass(frozen=True, slots=True, kw_only=True)
class RestrictedDelegate:
    """A delegate whom an exclusion of the patient names, or a guardian to whom the hospitals have ``closed`` records.

    ``categories`` are those that such exclusions name. They may name the delegate by one of the ``former_dids``.
    """

    did: bytes
    patient: bytes
    time_s: int
    categories: frozenset[str] = frozenset()
    closed: frozenset[bytes] = frozenset()
    former_dids: tuple[bytes, ...] = ()

    def sees_record(self, state: StateReader, record: bytes, facts: RecordFacts | None) -> bool:
        """Tell whether the delegate may know of a record. ``facts`` has the details that a holder checks."""
        entry = RECORDS.get(state, record)
        # The exclusion says nothing about a linked DID's records, which may be about the same topic.
        if entry is None or entry.patient != self.patient or record in self.closed:
            return False
        # "FAMRQT" is HL7's purpose of use "family requested".
        return decide_for_delegate(state, self.did, record, entry, "FAMRQT", self.time_s, facts).is_permitted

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
