"""One patient's chart during an ingest request: finds the records that a resource may repeat or correct.

``planner`` explains facts, topics, wholes and parts. In this module:

* A *document* is any record with all its versions (``VersionedRecord``), and not only a letter.
* A version is *pending* until the ledger has decided about it, and *planned* while the request has not stored it.
* A *key* is a role and a keyed digest, such as ``("name", digest)`` (``store.identity_index``). The roles "part",
  "whole", "follows" and "replaces" list the records that refer to that name in this way.
* A label is *lifted* if it says nothing about the record's parts, for example because it has come up from one of them.
"""

from collections.abc import Callable, Iterable
from functools import cached_property, lru_cache, partial

from caretrace.protocol.codes import HIDDEN_LABEL
from caretrace.protocol.ids import IdKind
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.analysis.identity_keys import DeduplicationKeys, format_identifier_queries, to_relative_reference
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.conversion.facts import When
from node.formats.conversion.wards import WardTimes
from node.formats.fhir.extensions import DERIVED_SYSTEM
from node.formats.hl7v2.digest import message_name
from node.hospital.records.ingest.classification import RecordLabels, RuledOutLabelStore
from node.hospital.records.ingest.fact_store import DeduplicationFactStore
from node.hospital.records.labels.tags import decode_label_tags, has_unreadable_labels
from node.hospital.records.store.derivation_table import DerivationTable, read_row_unless_damaged
from node.hospital.records.store.doubts import WARD, DoubtStore
from node.hospital.records.store.held_records import (
    explicitly_denied_record_ids,
    find_label_key,
    read_record_categories_and_dates,
)
from node.hospital.records.store.identity_index import DeduplicationIndex, Key, VersionDeduplicationFacts
from node.hospital.records.store.record_identity import (
    VersionedRecord,
    duplicate_lookup_keys,
    identifier_lookup_keys,
    is_sent_document,
    is_unchanged,
    matches_without_code_or_date,
    once_shared,
    replaces_document,
)
from node.hospital.records.store.ward_times import name_ward_history, ward_times_of
from node.ledger.contracts.entries import RECORDS, RecordEntry
from node.ledger.contracts.record_state import load_record_classification, load_versions

PLANNED = "#"
"""Begins the id of a record that a request is about to add."""
DIGESTS_KEPT = 4096
"""A request needs the digest of each text three times: to pair its resource, to decide about it, and to store it."""


class IngestRecordLookup:
    """Finds a patient's records by facts and names: the stored ones, and those that a request is about to add.

    Records are named by their first version.

    All methods block on the disk. It remembers what it has read from the ledger, so use it for one request only.
    """

    def __init__(self, fact_store: DeduplicationFactStore, patient: bytes, size_bytes: int = 0) -> None:
        """Read the patient's facts if they are not in memory. The store's ``index_of`` explains ``size_bytes``."""
        self.patient = patient
        self.size_bytes = size_bytes
        self.stored = fact_store.index_of(patient, size_bytes)
        self.digest: Callable[[str], str] = lru_cache(DIGESTS_KEPT)(fact_store.data_keys.digest)
        self._fact_store = fact_store
        self._state = fact_store.ledger.state
        self._planned = DeduplicationIndex()
        self._documents: dict[str, VersionedRecord | None] = {}
        self._ward_times = dict[str, WardTimes]()
        self._labels_by_tags: dict[tuple[bytes, ...], set[str]] = {(): set()}

    def document(self, record: str) -> VersionedRecord | None:
        """Return a record; None if this member has no facts of it, or the ledger has refused it."""
        if record not in self._documents:
            versions = [*self.versions(record).values(), *self._planned.versions(record).values()]
            self._documents[record] = self._document(record, versions)
        return self._documents[record]

    def documents(self) -> list[VersionedRecord]:
        """Return all stored records, the oldest first."""
        return [document for record in self.stored.all_records() if (document := self.document(record))]

    def versions(self, record: str) -> dict[bytes, VersionDeduplicationFacts]:
        """Return the stored versions of a record that have facts, the newest last. Pending ones are included."""
        stored = self.stored.all_versions(record)
        return {each: stored[each] for each in self.ids(record) if each in stored and stored[each].facts}

    def current(self, record: str) -> tuple[bytes, ...]:
        """Return a record's newest version; none if it is only planned, has no facts, or is withdrawn or erased."""
        document = self.document(record)
        if document is None or document.is_erased or document.newest.withdrawn or self._planned.versions(record):
            return ()
        stored = self.stored.all_versions(record)
        return tuple(each for each in self.ids(record)[-1:] if each in stored and stored[each].facts)

    def ids(self, record: str) -> list[bytes]:
        """Return all versions of a record that are registered or pending, also those of other members."""
        if not record or record.startswith(PLANNED):
            return []
        # Ask for pending ones first, because a block may register them meanwhile.
        pending = [each for each in self.stored.versions(record) if self._fact_store.uploads.transaction_of(each)]
        first = IdKind.RECORD.parse(record)
        registered = load_versions(self._state, first) if RECORDS.get(self._state, first) else ()
        return [*dict.fromkeys((*registered, *pending))]

    def of_another_patient(self, version: bytes) -> VersionedRecord | None:
        """Return a record of this member that is in another patient's chart."""
        entry = RECORDS.get(self._state, version)
        if entry is None or entry.patient == self.patient:
            return None
        versions = (self._fact_store.find(each) for each in load_versions(self._state, version))
        return self._document(self._fact_store.first_of(version), [each for each in versions if each])

    def plan(self, record: str, facts: DeduplicationKeys) -> None:
        """Suppose that a record gets a version, so that later entries of the request are compared with it."""
        count = len(self._planned.versions(record))
        self._planned.add(f"{record} {count}".encode(), VersionDeduplicationFacts(self.patient, record, facts))
        self._documents.pop(record, None)

    def near(self, facts: DeduplicationKeys, *more: Key) -> list[VersionedRecord]:
        """Return all records that a resource may belong to, and those that are listed under ``more``."""
        return self._listed((*duplicate_lookup_keys(facts), *more))

    def near_delivery(self, facts: DeduplicationKeys, *more: Key) -> list[VersionedRecord]:
        """Like ``near``, but quick for a resource that comes again unchanged, however many others look alike."""
        named = self._listed((*identifier_lookup_keys(facts), *more))
        return named if is_unchanged(named, facts) else self.near(facts, *more)

    def near_paired(self, facts: DeduplicationKeys, *more: Key, by_code: bool) -> list[VersionedRecord]:
        """Like ``near_delivery``, without mere lookalikes. ``more`` lists those that the pairing has found."""
        named = self._listed((*identifier_lookup_keys(facts), *more))
        if is_unchanged(named, facts):
            return named
        records = {each.record for each in named}
        return [
            each
            for each in self._listed((*duplicate_lookup_keys(facts, by_code=by_code), *more))
            if each.record in records or not matches_without_code_or_date(each, facts)
        ]

    def with_name_of(self, facts: DeduplicationKeys) -> list[VersionedRecord]:
        """Return the records that have the id or an identifier of a stored version."""
        return self._listed(_name_keys(facts))

    def has_changed_since(self, record: VersionedRecord, added: VersionedRecord) -> bool:
        """Tell whether a record shows a content that came after another record with its name was added.

        A content that it has from a joined duplicate came when that duplicate did.
        """
        named = {record.record, *(each for key in _name_keys(added.newest) for each in self.stored.records(key))}
        stating = (
            RECORDS.get(self._state, version)
            for each in named
            for version, known in self.versions(each).items()
            if known.facts and known.facts.content == record.newest.content
        )
        first = RECORDS.get(self._state, IdKind.RECORD.parse(added.record))
        return not (first and any(each and each.height <= first.height for each in stating))

    def is_registered(self, record: str) -> bool:
        """Tell whether the ledger has a stored record."""
        return RECORDS.get(self._state, IdKind.RECORD.parse(record)) is not None

    def has_from_feed(self, content: bytes) -> bool:
        """Tell whether the feed has stored this HL7 v2 message. No other entrance gives a message its name."""
        return starts_like_hl7v2(content) and bool(self.named(message_name(content)))

    def named(self, name: str, system: str = "") -> str:
        """Return the record that a reference names; empty if there is none. Records of ``system`` come first."""
        if record := self._fact_store.record_named(name, self.patient):
            return record
        found = self._listed([("name", self.digest(name))])
        if not found and to_relative_reference(name) != name:
            # Exports without a ``fullUrl`` still refer by the whole address.
            found = self._listed([("name", self.digest(to_relative_reference(name)))])
            found = [each for each in found if any(one.system == system and not one.server for one in each.addresses)]
        if not found and self.stored.has_old_records and (old := self._fact_store.named_earlier(self.patient, name)):
            return self._fact_store.first_of(old) if RECORDS.get(self._state, old) else ""
        # Several results may have one identifier: then the first keeps it. An id belongs to its latest user.
        found = found if "?identifier=" in name else found[::-1]
        found.sort(key=lambda each: (each.is_erased, all(one.system != system for one in each.addresses)))
        return found[0].record if found else ""

    def numbered(self, kind: str, number: str) -> set[str]:
        """Return the stored records of a type that have an order's or a visit's number."""
        names = format_identifier_queries(kind, [{"value": number}])
        return {each for name in names for each in self.stored.records(("name", self.digest(name)))}

    def topics(self, record: str) -> RecordLabels:
        """Return the labels of a record's newest registered version, and the category ``genetics``."""
        registered = [(each, entry) for each in self.ids(record) if (entry := RECORDS.get(self._state, each))]
        topics = set[str]()
        for version, entry in registered[-1:]:
            topics |= self.topics_of_version(version, entry)
        for version in self.ids(record)[len(registered) :]:
            about = self._fact_store.uploads.pending_metadata(version)
            topics |= {*about.sensitivities, *{GENETICS} & {*about.categories}} if about else set()
        lifted = self.lifted(record)
        return RecordLabels(frozenset(topics), frozenset(each for each in topics if self.digest(each) in lifted))

    def topics_of_version(self, version: bytes, entry: RecordEntry) -> set[str]:
        """Return the labels with which a version was registered, and the category ``genetics``."""
        topics = {GENETICS} & {*load_record_classification(self._state, version, entry).categories}
        if entry.tags not in self._labels_by_tags:
            labels = {label.code for label in decode_label_tags(entry.tags, self._label_key).values()}
            labels |= {HIDDEN_LABEL} if has_unreadable_labels(entry.tags, self._label_key) else set()
            self._labels_by_tags[entry.tags] = labels
        return topics | self._labels_by_tags[entry.tags]

    def was_genetic(self, record: str) -> bool:
        """Tell whether a registered version of a record has the category ``genetics``."""
        entries = ((each, entry) for each in self.ids(record) if (entry := RECORDS.get(self._state, each)))
        return any(GENETICS in load_record_classification(self._state, *each).categories for each in entries)

    def lifted(self, record: str) -> frozenset[str]:
        """Return the digests of the labels that do not go down from a record."""
        return next((each.lifted for each in reversed(self.versions(record).values())), frozenset())

    def denied(self, record: str) -> tuple[str, ...]:
        """Return the labels that a person has removed from a record."""
        if record.startswith(PLANNED):
            return ()
        return RuledOutLabelStore(self._fact_store.ledger, self._fact_store.data_keys).find(IdKind.RECORD.parse(record))

    def type(self, record: str) -> str:
        """Return the resource type of a record."""
        document = self.document(record)
        return document.described.type if document else ""

    def parts(self, record: str) -> list[str]:
        """Return the results or attachments of a record."""
        return self._related(record, "parts", "whole")

    def wholes(self, record: str) -> list[str]:
        """Return the reports or letters that a record is a part of."""
        return self._related(record, "wholes", "part")

    def follows(self, record: str) -> list[str]:
        """Return the encounter and the medicine of a record."""
        return self._related(record, "follows", "")

    def followers(self, record: str) -> list[str]:
        """Return the records of an encounter, or the prescriptions of a medicine."""
        return self._related(record, "", "follows")

    def ward_times(self, stay: str) -> WardTimes:
        """Return the stints of a stay that was converted from ADT messages. Any other record has none."""
        if stay not in self._ward_times:
            document = self.document(stay)
            find = partial(read_row_unless_damaged, DerivationTable(self._fact_store.data_keys).find_history)
            names = document.names if document and self.type(stay) == "Encounter" and _is_derived(document) else ()
            histories = filter(None, (find(name_ward_history(self.patient, name)) for name in names))
            self._ward_times[stay] = ward_times_of(each for history in histories for each in history.statements)
        return self._ward_times[stay]

    def spared(self, stay: str, record: str) -> frozenset[str]:
        """Return the labels of a stay's wards that do not go down to one of its records.

        A record gets them with its conversion or its ingest. Only a FHIR record may have come before the ward's report.
        """
        times = self.ward_times(stay)
        document = self.document(record) if times.labels else None
        entry = next((RECORDS.get(self._state, each) for each in self.ids(record)[-1:]), None) if document else None
        if not (document and entry) or _is_derived(document) or self.type(record) == "AllergyIntolerance":
            return times.labels
        if WARD in DoubtStore(self._state, self._fact_store.data_keys).of_record(self.ids(record)[-1]):
            return times.labels
        location = self._fact_store.data_keys.decrypt_pointer(entry.pointer, entry.commitment)
        first, last = read_record_categories_and_dates(entry, location).days
        day = f"{first // 10_000:04}-{first // 100 % 100:02}-{first % 100:02}" if first == last else ""
        return times.labels - times.labels_for(self.type(record), When(day))

    def successors(self, record: str) -> list[str]:
        """Return the DocumentReferences that replace one. An erasure must not bring back what was corrected."""
        document = self.document(record)
        if document is None or not is_sent_document(document.described):
            return []
        naming = self._listed(("replaces", name) for name in document.names)
        standing = (other for other in naming if other.record != record and not other.newest.withdrawn)
        return [other.record for other in standing if replaces_document(other.newest, document)]

    def label_sources(self, record: str) -> list[str]:
        """Return the records whose labels and exclusions a DocumentReference inherits.

        These are the documents that it has ever replaced, and a record that it has shared.
        """
        document = self.document(record)
        if document is None or not is_sent_document(document.described):
            return []
        named = self._listed(("name", name) for version in document.versions for name in version.replaces)
        replaced = (other for other in named if any(replaces_document(each, other) for each in document.versions))
        return [other.record for other in (*replaced, *self.once_shared_by(document)) if other.record != record]

    def once_shared_by(self, document: VersionedRecord) -> list[VersionedRecord]:
        """Return the records of other documents that have earlier versions of this one."""
        own = document.described
        return [other for other in self._listed([("name", own.address.name)]) if once_shared(other, own)]

    def with_id(self, name: str, beside: str) -> str:
        """Return a record other than ``beside`` whose newest version has this id, as a digest; empty if none has."""
        found = (each for each in self._listed([("name", name)]) if each.newest.address.name == name)
        return next((each.record for each in found if each.record != beside), "")

    def with_content_of(self, version: bytes) -> list[VersionedRecord]:
        """Return the other records that have or had the content of a version, except erased ones."""
        known = self._fact_store.find(version)
        if known is None or known.facts is None:
            return []
        content = known.facts.content
        first = self._fact_store.first_of(version)
        others = (each for each in self._listed([("content", content)]) if each.record != first and not each.is_erased)
        return [each for each in others if any(one.content == content for one in each.versions)]

    def current_copies(self, version: bytes) -> tuple[bytes, ...]:
        """Return the newest versions of other records that have the content of a version, and are not withdrawn."""
        known = self._fact_store.find(version)
        content = known.facts.content if known and known.facts else None
        equal = (each for each in self.with_content_of(version) if each.newest.content == content)
        return tuple(newest for each in equal for newest in self.current(each.record))

    def containing(self, medicine: str) -> list[VersionedRecord]:
        """Return the records into which the Medication with this name was inserted."""
        found = self._listed([("follows", self.digest(to_relative_reference(medicine)))])
        return [each for each in found if each.newest.inserted and not each.is_erased]

    def erased_whole(self, facts: DeduplicationKeys) -> str:
        """Return an erased record that a new resource is a part of; empty if there is none, or another one is here."""
        wholes = self._listed([*(("part", name) for name in facts.names), *(("name", name) for name in facts.wholes)])
        return wholes[0].record if wholes and all(each.is_erased for each in wholes) else ""

    def _related(self, record: str, names: str, named_as: str) -> list[str]:
        """Return the records that a record names in a field of its facts, and those that name it in a role."""
        document = self.document(record)
        if document is None:
            return []
        keys: list[Key] = [("name", name) for each in document.versions if names for name in getattr(each, names)]
        keys += [(named_as, name) for name in document.names if named_as]
        return [each.record for each in self._listed(keys) if each.record != record and not each.is_erased]

    def _listed(self, keys: Iterable[Key]) -> list[VersionedRecord]:
        indexes = self.stored, self._planned
        records = dict.fromkeys(record for key in keys for index in indexes for record in index.records(key))
        return [document for record in records if (document := self.document(record))]

    def _document(self, record: str, versions: list[VersionDeduplicationFacts]) -> VersionedRecord | None:
        facts = tuple(each.facts for each in versions if each.facts)
        if not facts or versions[-1].is_joined:
            return None
        ids = self.ids(record)
        erased = [*map(self._fact_store.is_erased, ids)]
        return VersionedRecord(record, facts, any(erased[-1:]), not self._shut.isdisjoint(ids), any(erased))

    @cached_property
    def _shut(self) -> set[bytes]:
        return explicitly_denied_record_ids(self._state, self.patient)

    @cached_property
    def _label_key(self) -> bytes | None:
        return find_label_key(self._fact_store.data_keys, self.patient)


def _is_derived(document: VersionedRecord) -> bool:
    return document.versions[0].address.system == DERIVED_SYSTEM


def _name_keys(facts: DeduplicationKeys) -> list[Key]:
    return [("name", name) for name in (facts.address.name, *facts.numbers) if name]
