"""Decides the categories, days and labels of this member's records, and finds stored records that have wrong ones.

``node.formats.analysis.classification`` reads them from one resource. This module adds what the sender and the hospital
know.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, NamedTuple, Protocol

import msgspec

from caretrace.protocol.codes import SENSITIVITIES, supported_categories
from node.formats.analysis.classification import (
    UNREAD,
    WRITTEN,
    Classification,
    ClassificationHints,
    classify_named,
    clinical_dates_of,
    mentions_day,
    sort_strictest_first,
)
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.analysis.identity_keys import NOT_STRICT, RESULTS
from node.formats.analysis.isolated import analyse
from node.formats.analysis.large_files import read_stream_as_resource
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.conversion.settings import ConversionSettings
from node.formats.fhir.elements import FhirError
from node.hospital.member.custodian import Custodian
from node.hospital.records.ingest.uploads import RecordMetadata, causes_of_doubt
from node.hospital.records.labels.tags import decode_label_tags, unreadable_tags
from node.hospital.records.store.doubts import (
    AT_SENDER,
    SCAN,
    VERY_RESTRICTED,
    DoubtStore,
    cause_of_code,
    unreadable_among,
)
from node.hospital.records.store.held_records import (
    HeldRecords,
    RecordCategoriesAndDates,
    find_label_key,
    format_record_date,
    read_record_categories_and_dates,
)
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import PART_OF_RECORD, Key, Merge, Merger
from node.hospital.vault.tables import ValueFamily
from node.ledger.contracts.entries import RECORDS, RecordEntry, is_member_or_successor
from node.ledger.contracts.policy import UNDATED
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import load_holders, load_versions, require_record
from node.settings.config import EhrSettings
from storage.ledger import Ledger


def classify_with_metadata(
    resource: dict[str, Any], metadata: RecordMetadata, now_ms: int, version: int
) -> tuple[RecordMetadata, Classification]:
    """Combine the classification of a resource with the statements of its sender. Return both results.

    Categories that the protocol ``version`` does not have are left out.
    """
    year_max = datetime.fromtimestamp(now_ms / 1000, UTC).year + 1
    first, last = (f"{day // 10_000:04}-{day // 100 % 100:02}-{day % 100:02}" for day in metadata.days)
    days = None if metadata.days == UNDATED else (first, last)
    hints = ClassificationHints(metadata.categories, days, metadata.sensitivities, metadata.not_about)
    found = analyse(classify_named, resource, year_max, hints)
    numbers = tuple(int(day.replace("-", "")) for day in (found.first_day, found.last_day) if day)
    # Leave out the resource's labels that are not sensitivities. If the sender states one, it is refused later.
    unknown = (label for label in metadata.sensitivities if label not in SENSITIVITIES)
    joined = replace(
        metadata,
        categories=supported_categories(found.categories, version),
        sensitivities=(*found.labels, *unknown),
        days=(numbers[0], numbers[1]) if numbers else UNDATED,
        is_written_date=clinical_dates_of(resource, year_max).guess == WRITTEN,
    )
    return joined, found


def with_doubts(
    metadata: RecordMetadata,
    resource: dict[str, Any] | None,
    found: Classification | None,
    settings: ConversionSettings,
    codes_of_facts: Iterable[tuple[str, str]] = (),
) -> RecordMetadata:
    """Add the labels that a record's local codes stand for, and the causes of doubt. A picture has no ``resource``."""
    meant = {code: settings.label_of_code(code) for code in (found.local_labels if found else ())}
    bare_codes = found.bare_codes if found else ()
    topics = [*meant.values(), *sorted(settings.labels_of_tests(code for _, code in bare_codes))]
    labels = dict.fromkeys(
        (*metadata.sensitivities, *(each for each in topics if each not in {"", GENETICS, *NOT_STRICT}))
    )
    categories = metadata.categories
    if GENETICS in topics:
        categories = sort_strictest_first((*categories, GENETICS))
    doubts = [code for code, label in meant.items() if not label]
    # A message's codes are those of its facts. ``HeldRecords.doubts_about`` says how long an original's causes count.
    is_message = isinstance(data := (resource or {}).get("data"), bytes) and starts_like_hl7v2(data)
    label_of = settings.label_of_clinical_code
    unknown = [(system, code) for system, code in bare_codes if not (is_message or label_of(code))]
    unknown += [(system, code) for system, code in codes_of_facts if label_of(code) not in NOT_STRICT]
    # Whoever rules out a topic has looked at the record.
    if not metadata.not_about:
        doubts += (cause_of_code(*each) for each in unknown)
    if not metadata.not_about and (found is None or UNREAD in found.guesses):
        doubts.append(SCAN)
    return replace(metadata, categories=categories, sensitivities=(*labels,), doubts=(*doubts,))


# --- Labels of records that belong together ---------------------------------------------------------------------------
# The labels of a whole go down to all its parts. The labels of a part go up, because a report repeats its results. They
# do not go down again: one HIV test excludes the report, but not the potassium in it. An encounter and a medicine only
# pass their labels down, and a ward's label only reaches the records of the time on that ward.
# The category ``genetics`` counts as a label.


class RecordLabels(NamedTuple):
    """The labels of a record. Those in ``lifted`` say nothing about its parts, so they do not go down."""

    all: frozenset[str]
    lifted: frozenset[str] = frozenset()


class RecordRelations(Protocol):
    """The records of one patient, by the ids of their first versions."""

    def topics(self, record: str) -> RecordLabels:
        """Return the labels that a record has now."""

    def denied(self, record: str) -> Iterable[str]:
        """Return the labels that a person has removed from a record."""

    def type(self, record: str) -> str:
        """Return a record's resource type."""

    def parts(self, record: str) -> Iterable[str]:
        """Return the results or attachments of a record."""

    def wholes(self, record: str) -> Iterable[str]:
        """Return the reports or letters that a record is a part of."""

    def followers(self, record: str) -> Iterable[str]:
        """Return the records of an encounter, or the prescriptions of a medicine."""

    def follows(self, record: str) -> Iterable[str]:
        """Return the encounter and the medicine of a record."""

    def spared(self, stay: str, record: str) -> frozenset[str]:
        """Return the labels of a stay's wards that do not go down to one of its records."""

    def successors(self, record: str) -> Iterable[str]:
        """Return the documents that replace one."""

    def label_sources(self, record: str) -> Iterable[str]:
        """Return the documents that one replaces."""


def propagate_labels(delivered: Mapping[str, RecordLabels], relations: RecordRelations) -> dict[str, RecordLabels]:
    """Propagate labels between related records. Return those of the delivered and the changed records."""
    passing = _LabelPropagation(delivered, relations)
    for record in delivered:
        for whole in (*relations.wholes(record), *relations.follows(record)):
            passing.down(whole, record)
        for part in relations.parts(record):
            passing.up(part, record)
        for replaced in relations.label_sources(record):
            passing.onward(replaced, record)
    # Each round adds a label, or lets one go down. So this ends, even if records are parts of each other.
    while passing.pending:
        record, _ = passing.pending.popitem()
        if passing.found[record].all:
            for whole in relations.wholes(record):
                passing.up(record, whole)
            for part in (*relations.parts(record), *relations.followers(record)):
                passing.down(record, part)
            for successor in relations.successors(record):
                passing.onward(record, successor)
    return passing.found


class _LabelPropagation:
    """The labels that records have so far, and the records whose labels must still be passed on."""

    def __init__(self, delivered: Mapping[str, RecordLabels], relations: RecordRelations) -> None:
        self.found = dict(delivered)
        self.pending = dict.fromkeys(delivered)
        self._relations = relations

    def up(self, part: str, whole: str) -> None:
        """Give a whole the labels of its part."""
        # ``NOT_STRICT`` are the ordinary levels of confidentiality, such as ``N``. They are never passed on.
        if given := self._topics(part).all - NOT_STRICT:
            self._give(whole, given, goes_up=True)

    def down(self, whole: str, part: str) -> None:
        """Give a part the labels that its whole has by itself."""
        own = self._topics(whole)
        if given := own.all - own.lifted - NOT_STRICT:
            given -= self._relations.spared(whole, part)
            # ``genetics`` goes down only from a result or a report, or to an attached file.
            is_genetic = self._relations.type(whole) in RESULTS or self._relations.type(part) == "Binary"
            self._give(part, given if is_genetic else given - {GENETICS}, goes_up=False)

    def onward(self, replaced: str, successor: str) -> None:
        """Give a document all labels of one that it replaces."""
        self.up(replaced, successor)
        self.down(replaced, successor)

    def _topics(self, record: str) -> RecordLabels:
        return self.found.get(record) or self._relations.topics(record)

    def _give(self, record: str, given: frozenset[str], *, goes_up: bool) -> None:
        before = self._topics(record)
        if missing := given - before.all:
            missing -= {*self._relations.denied(record)}
        after = RecordLabels(before.all | missing, before.lifted | missing if goes_up else before.lifted - given)
        if after != before:
            self.found[record] = after
            self.pending[record] = None


# --- Corrected guesses ------------------------------------------------------------------------------------------------
# The node remembers which guessed topics a hospital has corrected, so that it does not guess them again.


def _first_versions(merger: Merger) -> Iterable[tuple[bytes, bytes]]:
    return ((first, first) for first in {load_versions(merger.state, record)[0] for record in merger.records})


_RULED_OUT = ValueFamily(
    "denied topics ",
    Key[bytes]("record", adopted=_first_versions),
    str,
    content="the topics that a record and its corrections are not about",
    on_damage="fail",
    at_merger=Merge[str](lambda own, adopted: " ".join(sorted({*own.split(), *adopted.split()}))),
    at_forget=PART_OF_RECORD,
    after_restore="backup",
)


class RuledOutLabelStore:
    """Topics that a record is not about: labels, or the category ``genetics``. All methods block on the disk."""

    def __init__(self, ledger: Ledger, data_keys: DataKeyStore) -> None:
        """Store the topics with the data keys, so that every backup has them."""
        self._ledger = ledger
        self._data_keys = data_keys

    def find(self, record: bytes) -> tuple[str, ...]:
        """Return the topics that were denied for a record, or for a record that it corrects."""
        found = _RULED_OUT.open(self._data_keys).get(self._first_version(record))
        return tuple(found.split()) if found else ()

    def keep(self, record: bytes, topics: Iterable[str]) -> None:
        """Store all topics that were denied for a record and its corrections. They replace the stored ones."""
        denied = tuple(sorted(set(topics)))
        if denied != self.find(record):
            _RULED_OUT.open(self._data_keys).put(self._first_version(record), " ".join(denied))
        if denied:
            doubts = DoubtStore(self._ledger.state, self._data_keys)
            doubts.settle(record, (*unreadable_among(doubts.of_record(record)), *denied))

    def applied(self, record: bytes, metadata: RecordMetadata) -> RecordMetadata:
        """Return the metadata for a record's correction, without denied topics that were only guessed again."""
        stated = {*metadata.categories, *metadata.sensitivities} - {*metadata.guessed}
        denied = ({*self.find(record)} - stated) | {*metadata.not_about}
        categories, labels = (
            tuple(each for each in named if each not in denied)
            for named in (metadata.categories, metadata.sensitivities)
        )
        return replace(metadata, categories=categories, sensitivities=labels, not_about=tuple(sorted(denied)))

    def _first_version(self, record: bytes) -> bytes:
        return load_versions(self._ledger.state, record)[0]


# --- Misfiled records -------------------------------------------------------------------------------------------------
# Earlier releases, and clients that state category, date and labels themselves, have stored records whose
# classification does not match their content.


UNRECOGNISED = "document"
"""The category that earlier releases gave to records that they did not recognise."""


class RecordClassificationReview(msgspec.Struct, frozen=True, kw_only=True):
    """One record that is a FHIR resource, and how it should be classified.

    Attributes:
        wrong: what must be corrected: ``category``, ``date`` or ``sensitivity``; empty if everything is right.
        guesses: what was guessed because the resource does not state it, as text.
        is_withdrawn: whether its source says that it was entered in error.
    """

    entry: RecordEntry
    size_bytes: int
    resource: dict[str, Any]
    stored: RecordCategoriesAndDates
    right: RecordMetadata
    wrong: tuple[str, ...]
    guesses: tuple[str, ...]
    is_withdrawn: bool

    def corrected(self, record: bytes) -> RecordMetadata:
        """Return the metadata for a correction of the record; ``record`` is its id."""
        return replace(self.right, amends=record, withdraws=self.is_withdrawn, overrides=("category", "date"))


class ClassificationReviewer:
    """Compares the records of one custodian with their content. All methods block on the disk."""

    def __init__(
        self,
        custodian: Custodian,
        ledger: Ledger,
        held: HeldRecords,
        data_keys: DataKeyStore,
        wall_ms: Callable[[], int],
    ) -> None:
        self._custodian = custodian
        self._ledger = ledger
        self._held = held
        self._data_keys = data_keys
        self._wall_ms = wall_ms
        self.denied = RuledOutLabelStore(ledger, data_keys)

    def review(
        self, record: bytes, unstated: Collection[str] = (), not_about: Collection[str] = ()
    ) -> RecordClassificationReview | None:
        """Read a record again, and compare its content with its classification.

        Stored categories stay in addition to those of the resource, because somebody may have chosen them by hand.
        Categories in ``unstated`` do not stay. Topics in ``not_about``, and those that the hospital has denied before,
        are wrong for this record.

        Returns None if there is nothing to compare: nobody can read the record, it was corrected since, its
        patient has asked for its erasure, or another member is its custodian.

        Raises:
            BlobError, SealError, VaultError: the record is damaged or missing, or the vault cannot be reached.
            FhirError: the resource is ambiguous, so that two programs could read it differently.
        """
        entry = RECORDS.get(self._ledger.state, record)
        if entry is None or not self.is_current(record, entry):
            return None
        resource = read_stream_as_resource(self._held.content(record, entry))
        if resource is None:
            return None
        location = self._data_keys.locate(record, entry.pointer, entry.commitment)
        stored = read_record_categories_and_dates(entry, location)
        denied = tuple(dict.fromkeys((*self.denied.find(record), *not_about)))
        stated = tuple(category for category in stored.categories if category not in {*unstated, *denied})
        is_unrecognised = stated == (UNRECOGNISED,)
        days = self._stated_days(resource, stored)
        metadata = RecordMetadata(
            patient=entry.patient, categories=() if is_unrecognised else stated, days=days, not_about=denied
        )
        right, found = classify_with_metadata(resource, metadata, self._wall_ms(), version_in_force(self._ledger.state))
        right = with_doubts(right, resource, found, self._held.conversion_settings)
        if is_unrecognised:
            right = replace(right, categories=sort_strictest_first((*right.categories, UNRECOGNISED)))
        checks = {
            "category": set(right.categories) != set(stored.categories),
            "date": right.days != stored.days,
            "sensitivity": self._is_wrongly_labelled(entry, right),
        }
        wrong = tuple(name for name, is_wrong in checks.items() if is_wrong)
        return RecordClassificationReview(
            entry=entry,
            size_bytes=location.size_bytes,
            resource=resource,
            stored=stored,
            right=right,
            wrong=wrong,
            guesses=found.guesses,
            is_withdrawn=found.is_withdrawn,
        )

    def inspect_copy(self, record: bytes) -> None:
        """Store the doubts that the content of another member's record gives. A copy comes without a verdict."""
        state = self._ledger.state
        entry = require_record(state, record)
        about = RecordMetadata(patient=entry.patient, categories=())
        found = None
        try:
            if resource := read_stream_as_resource(self._held.content(record, entry)):
                about, found = classify_with_metadata(resource, about, self._wall_ms(), version_in_force(state))
        except FhirError:
            resource = None
        # A holder cannot label a copy, so even a code that stands for a topic here remains a cause.
        about = with_doubts(about, resource, found, ConversionSettings(EhrSettings()))
        stated = (AT_SENDER,) if self._may_have_stated_v(entry, about) else ()
        self._held.doubts.add(entry.patient, entry.commitment, (*causes_of_doubt(about), *stated))

    def _may_have_stated_v(self, entry: RecordEntry, content: RecordMetadata) -> bool:
        """Without the label key, a holder can only count: a label that the content does not explain may be ``V``."""
        key = find_label_key(self._data_keys, entry.patient)
        known = {label.code for label in decode_label_tags(entry.tags, key).values()}
        unexplained = len(unreadable_tags(entry.tags, key)) - len({*content.sensitivities} - known)
        return VERY_RESTRICTED in known - {*content.sensitivities} or unexplained > 0

    def is_current(self, record: bytes, entry: RecordEntry) -> bool:
        """Tell whether a version is this member's, the newest of its record, and not erased."""
        state = self._ledger.state
        return (
            is_member_or_successor(self._custodian.member, entry.custodian, state)
            and load_versions(state, record)[-1] == record
            and load_holders(state, record, entry).requested_ms is None
            and not self._held.derivations.is_destroyed(record, entry)
        )

    def _stated_days(self, resource: dict[str, Any], stored: RecordCategoriesAndDates) -> tuple[int, int]:
        """Return the stored days if somebody has stated them. Days from the resource itself may be wrong."""
        day = format_record_date(stored.days)
        return UNDATED if day and mentions_day(resource, day) else stored.days

    def _is_wrongly_labelled(self, entry: RecordEntry, right: RecordMetadata) -> bool:
        """Tell whether a record lacks a label, or has one that was denied."""
        key = self._data_keys.find_label_key(entry.patient) if entry.tags else None
        labels = {label.code for label in decode_label_tags(entry.tags, key).values()}
        needed = {*right.sensitivities}
        return not needed <= labels or not labels.isdisjoint({*right.not_about} - needed)
