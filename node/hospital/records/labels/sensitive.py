"""Finds the records that an exclusion of a topic would cover, so that a patient sees them before they decide."""

from collections.abc import Callable, Iterable, Iterator, Mapping

from caretrace.protocol.consent import Provision
from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.entries import RecordEntry
from node.ledger.contracts.policy import CategoryLabelMask, RecordFacts
from node.ledger.contracts.record_state import load_holders, load_record_facts, load_versions
from node.ledger.views.rendering import walk_records

GENETICS = "genetics"
"""The one topic that is a category. All others are labels."""


def current_records(state: StateReader, patient: bytes) -> Iterator[tuple[bytes, RecordEntry]]:
    """Yield the newest version of each record of a patient, unless its erasure was requested."""
    for record, entry in walk_records(state, patient):
        if load_versions(state, record)[-1] == record and load_holders(state, record, entry).requested_ms is None:
            yield record, entry


def find_sensitive_topics(
    state: StateReader,
    records: Iterable[tuple[bytes, RecordEntry]],
    denials: Mapping[str, Provision],
    facts_of: Callable[[bytes], RecordFacts | None],
) -> dict[bytes, list[str]]:
    """Return, for each sensitive record, the topics whose exclusion would cover it. This blocks on the disk.

    ``denials`` has the exclusion of each label, and ``facts_of`` returns what this member knows of a record.
    """
    found = {}
    for record, entry in records:
        facts = (facts_of(record) if entry.tags else None) or load_record_facts(state, record, entry)
        aspects = CategoryLabelMask(facts, entry.category, (*entry.tags, *facts.suspected))
        topics = [label for label, denial in denials.items() if aspects.named_by(denial)]
        topics += [GENETICS] if GENETICS in facts.categories else []
        if topics:
            found[record] = topics
    return found
