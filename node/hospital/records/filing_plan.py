"""Plans what a request does to a patient's records, before anything is stored. ``filing`` carries the plan out.

``KnownRecords`` stores the facts of records. ``PatientFile`` finds the records that a delivered resource may repeat or
correct. ``Planner`` asks ``record_identity`` about each delivery, and returns the steps. Everything that is not
``async`` blocks on the disk.
"""

import json
import logging
import sys
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from functools import cached_property, lru_cache, partial
from hashlib import blake2b
from itertools import islice
from secrets import randbits
from threading import Lock
from types import MappingProxyType
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import msgspec
import trio
from msgspec import structs

from caretrace.keys.encryption import BlobError, SealError
from caretrace.protocol.codec import DecodeError
from caretrace.protocol.codes import HIDDEN_LABEL, SENSITIVITIES
from caretrace.protocol.ids import IdKind
from node.formats.analysis.classification import Classification, in_order, security_labels
from node.formats.analysis.identity_keys import (
    RECORD_URN,
    Facts,
    begin_digest,
    facts_in,
    keyed,
    linked,
    short_name,
    stays_by_identifier,
    with_records,
)
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.fhir.elements import FhirError
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX, can_be_read, resource_in
from node.hospital.member.threads import in_thread
from node.hospital.records.classification import DeniedTopics, Topics, filed_by, spread
from node.hospital.records.held_records import ALL_READ, HeldRecords, denied_records, find_label_key
from node.hospital.records.identity_index import FACTS, FactIndex, Key, StoredIndex, VersionFacts
from node.hospital.records.labels import has_hidden_labels, read_labels
from node.hospital.records.lost_records import LostRecords, filled_by, resembling
from node.hospital.records.record_identity import (
    Decision,
    Document,
    How,
    Pairing,
    alike,
    decide,
    has_lasting_id,
    is_lookalike,
    is_unchanged,
    lasting_id,
    name_keys,
    paired,
    search_keys,
    twins_of,
)
from node.hospital.records.uploads import About, Deposits, is_withdrawal
from node.hospital.vault.data_keys import DataKeys
from node.hospital.vault.errors import BlobDamagedError, BlobNotFoundError, DataKeyDamagedError, VaultError
from node.ledger.contracts.entries import PEOPLE, RECORDS, Patient, RecordEntry, acts_for, all_names
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import load_holders, load_kinds, load_versions
from node.ledger.views.rendering import chain
from storage.ledger import Ledger

log = logging.getLogger("caretrace.custody")


# --- Stored facts -----------------------------------------------------------------------------------------------------
# The facts of each version of a record are in one sealed file beside the data keys, so every backup has them. The file
# holds keyed digests. It stays after an erasure, or the next import would bring the record back. For records of earlier
# releases, the node writes it in the background, or when the next delivery for their patient arrives.


PATIENTS_MAX = 64
"""The indexes of so many patients stay in memory."""
SMALL_BYTES_MAX = 4 << 20
"""Larger pictures of earlier releases are only opened when a content of the same length arrives."""
AGAIN_S = 60.0
_RECORDS_MAX = 1 << 40
_PER_TURN = 20
_POINTER = b"record called "
_ORIGIN = "index of facts"
_COMPLETE = b"\x02"
"""The value under ``ALL_READ``. Release 0.5.0 stored 1, also if it had skipped the records of missing blocks."""

_decode = msgspec.msgpack.Decoder(VersionFacts).decode


class KnownRecords:
    """The facts of one member's records. Methods that are not ``async`` block on the disk."""

    def __init__(self, member: str, ledger: Ledger, data_keys: DataKeys, held: HeldRecords, deposits: Deposits) -> None:
        """Read nothing yet."""
        self.member = member
        self.ledger = ledger
        self.data_keys = data_keys
        self.deposits = deposits
        self.lost = LostRecords(ledger, data_keys, held)
        self._held = held
        self._indexes: OrderedDict[bytes, StoredIndex] = OrderedDict()
        # Also those that only a request still has: two indexes of one patient would overwrite each other's pages.
        self._in_use = WeakValueDictionary[bytes, StoredIndex]()
        self._choosing = Lock()

    def index_of(self, patient: bytes, size_bytes: int = 0) -> StoredIndex:
        """Return a patient's records. ``size_bytes`` is the length of a large content that will be compared with them.

        Raises:
            VaultUnreachableError: a record without facts cannot be read now.
        """
        found = self._index(patient)
        with found.changing:
            found.open(self._origin)
            self._read_on(patient, found)
            for record in found.unopened.get(size_bytes, ()):
                self._learn(record, found, None)
            found.unopened.pop(size_bytes, None)
            found.save_if_due()
        return found

    def _index(self, patient: bytes) -> StoredIndex:
        with self._choosing:
            found = self._in_use.get(patient) or StoredIndex(self.data_keys, patient, self._find_or_read)
            self._indexes[patient] = self._in_use[patient] = found
            self._indexes.move_to_end(patient)
            if len(self._indexes) > PATIENTS_MAX:
                self._indexes.popitem(last=False)
        return found

    def _origin(self) -> str:
        """Return what stored indexes must name to be current. A restored or repaired store has lost its notes."""
        store = self.data_keys.store
        with self._choosing:
            if (number := store.note(_ORIGIN)) is None:
                number = randbits(62)
                # On a full disk, no index is stored either.
                with suppress(VaultError):
                    store.keep_note(_ORIGIN, number)
        return " ".join((str(number), sys.byteorder, *all_names(self.member, self.ledger.state)))

    def read_again(self) -> None:
        """Drop all indexes, because this member has adopted records that they lack."""
        with self._choosing:
            self.data_keys.store.keep_note(_ORIGIN, None)
            for index in self._in_use.values():
                index.drop()
            self._in_use.clear()
            self._indexes.clear()

    def find(self, version: bytes) -> VersionFacts | None:
        """Return what is stored about a version; None if nothing is, or if the file is damaged."""
        try:
            stored = self.data_keys.find_known(FACTS + version)
            return None if stored is None else _decode(stored)
        except (DataKeyDamagedError, msgspec.DecodeError) as error:
            log.error("the facts of record %s are damaged: %s", version.hex(), error)
            return None

    def keep(self, version: bytes, known: VersionFacts) -> None:
        """Store what is known about a version. Call it before the ledger can register the version.

        Raises:
            VaultFullError: nothing changed.
        """
        if known.facts:
            own = self.data_keys.digest(own_name(IdKind.RECORD.id(version)))
            known = structs.replace(known, facts=structs.replace(known.facts, names=known.facts.names | {own}))
        index = self._index(known.patient)
        with index.changing:
            if RECORDS.get(self.ledger.state, version):
                index.open(self._origin)
                index.note_change(version)
            self.data_keys.keep_known(FACTS + version, msgspec.msgpack.encode(known))
            if index.is_current or index.has(version):
                index.add(version, known)

    def keep_new(self, version: bytes, known: VersionFacts) -> None:
        """Like ``keep``, and make the record findable if it is later delivered for another patient."""
        self.keep(version, known)
        if known.facts and not known.facts.withdrawn:
            for name in _pointers(known.facts):
                self.data_keys.keep_known(name, IdKind.RECORD.parse(known.first))

    def keep_content(
        self, version: bytes, patient: bytes, first: str, facts: Facts, resource: Any = None
    ) -> VersionFacts:
        """Store the facts of a content whose references already name records."""
        records = {name: record for name in facts.references if (record := self.record_named(name, patient))}
        known = VersionFacts(
            patient, first, keyed(linked(facts, records), self.data_keys.digest), self.lifted_in(resource)
        )
        self.keep_new(version, known)
        return known

    def add_stays(self, version: bytes, resource: dict[str, Any]) -> None:
        """Add the stays that a version names by identifier to its facts. Earlier releases have left them out."""
        stays = frozenset(map(self.data_keys.digest, stays_by_identifier(resource)))
        known = self.find(version) if stays else None
        if known and known.facts and not stays <= known.facts.follows:
            facts = structs.replace(known.facts, follows=known.facts.follows | stays)
            self.keep(version, structs.replace(known, facts=facts))

    def lifted_in(self, resource: dict[str, Any] | None) -> frozenset[str]:
        """Return the labels that do not go down from a resource. A summary mentions many topics."""
        if resource is None or resource["resourceType"] != "Composition":
            return frozenset()
        return frozenset(map(self.data_keys.digest, SENSITIVITIES.keys() - {*security_labels(resource)}))

    def elsewhere(self, facts: Facts) -> set[bytes]:
        """Return the records of any patient that were last delivered under a name of this resource."""
        return {found for name in _pointers(facts) if (found := self.data_keys.find_known(name))}

    def with_lost_address(self, document: Document, new: Facts) -> Document:
        """Give a record a resource's address if it came under that before.

        Damaged facts are read from the content again, which has the id but not the sender.
        """
        name = "" if new.has_position else new.address.name
        if not (name and any(each.name == name and not each.system for each in document.addresses)):
            return document
        first = self.data_keys.find_known(_pointers(new)[0])
        if first is None or IdKind.RECORD.id(first) != document.record:
            return document
        newest = structs.replace(document.newest, aliases=(*document.newest.aliases, new.address))
        return replace(document, versions=(*document.versions[:-1], newest))

    def record_named(self, reference: str, patient: bytes) -> str:
        """Return the first version of a patient's record that a reference names by its id; empty if there is none."""
        text = reference.removeprefix(RECORD_URN).rpartition("/")[2]
        with suppress(DecodeError):
            record = IdKind.RECORD.parse(text) if text.startswith(IdKind.RECORD.prefix) else b""
            if record and (entry := RECORDS.get(self.ledger.state, record)) and entry.patient == patient:
                return self.first_of(record)
        return ""

    def first_of(self, version: bytes) -> str:
        """Return the id of a record's first version."""
        return IdKind.RECORD.id(load_versions(self.ledger.state, version)[0])

    def is_erased(self, version: bytes) -> bool:
        """Tell whether the patient has asked for the erasure of a version."""
        entry = RECORDS.get(self.ledger.state, version)
        return entry is not None and load_holders(self.ledger.state, version, entry).requested_ms is not None

    def forget(self, version: bytes, patient: bytes) -> None:
        """Remove the facts of an erased version. After that, a delivery can add it again."""
        first, known = self.first_of(version), self.find(version)
        for name in _pointers(known.facts) if known and known.facts else ():
            if self.data_keys.find_known(name) == IdKind.RECORD.parse(first):
                self.data_keys.forget_known(name)
        self.data_keys.forget_known(FACTS + version)
        # The empty entry also hides the names that an earlier release has stored.
        self.keep(version, VersionFacts(patient, first, None))
        index = self._index(patient)
        with index.changing:
            index.erase()
            with self._choosing:
                self._in_use.pop(patient, None)
                self._indexes.pop(patient, None)

    def named_earlier(self, patient: bytes, name: str, resource: dict[str, Any] | None = None) -> bytes | None:
        """Return the record that an earlier release has stored under a name; None if there is none.

        With ``resource``, look among the records that shared an identifier for the one with its code.
        """
        place = patient + name.encode(errors="replace")
        if resource is not None:
            elements = ("code", "medicationCodeableConcept", "medicationReference", "vaccineCode", "type")
            code = json.dumps(next(filter(None, map(resource.get, elements)), None), sort_keys=True)
            place += b" about " + blake2b(code.encode(), digest_size=32).digest()
        if stored := self.data_keys.find_known(b"resource " + place):
            return bytes(msgspec.msgpack.decode(stored)[0])
        return self.data_keys.find_known(b"source " + place)

    async def withdrawals(self, corrections: Mapping[bytes, bytes]) -> set[bytes]:
        """Return the corrections that withdraw their record as entered in error. Each is given with its record."""
        keys = self.data_keys
        return await in_thread(lambda: {each for each, of in corrections.items() if is_withdrawal(keys, each, of)})

    async def read_old_records(self, on_patient: Callable[[bytes], Awaitable[None]]) -> None:
        """Give all records of earlier releases their facts, once. ``on_patient`` gets each of their patients."""
        while True:
            try:
                if await in_thread(self.data_keys.find_known, ALL_READ) != _COMPLETE:
                    await self.read_all(on_patient)
                    await in_thread(self.data_keys.keep_known, ALL_READ, _COMPLETE)
                return
            except VaultError as error:
                log.warning("records of earlier releases cannot be read now; the node retries: %s", error)
                await trio.sleep(AGAIN_S)

    async def read_all(self, on_patient: Callable[[bytes], Awaitable[None]]) -> None:
        """Read the facts of all records that lack them. ``on_patient`` gets each patient with such records.

        Raises:
            VaultError: a disk is full or cannot be reached.
        """
        records, patients = self._held.after(None), set[bytes]()
        while await in_thread(self._read_old, records, patients, reads_only=True):
            pass
        for patient in patients:
            await on_patient(patient)

    def _read_old(self, records: Iterator[bytes], patients: set[bytes]) -> bool:
        """Read some records, and add the patients of old ones to ``patients``. Return False after the last record."""
        some = list(islice(records, _PER_TURN))
        for record in some:
            known = self._find_or_read(record)
            if known and known.facts and not known.facts.address.system:
                patients.add(known.patient)
        return bool(some)

    def _read_on(self, patient: bytes, listed: StoredIndex) -> None:
        """List the records that were registered since the last call, and at first the changed and pending ones."""
        # Ask for pending ones first, because a block may register them meanwhile.
        pending = () if listed.is_current else self.deposits.undecided()
        listed.load_changed()
        person, added = PEOPLE.get(self.ledger.state, patient), list[bytes]()
        newest = person.newest_record if isinstance(person, Patient) else None
        for record, _ in chain(newest, partial(RECORDS.get, self.ledger.state), _RECORDS_MAX):
            if record == listed.newest:
                break
            added.append(record)
        for record in reversed(added):
            if listed.has(record) or self._learn(record, listed, listed.unopened):
                listed.note_new(record)
            listed.newest = record
        for record in pending:
            about = self.deposits.about(record)
            known = self.find(record) if about is None or about.patient == patient else None
            if known and known.patient == patient:
                listed.add(record, known)
        listed.is_current = True

    def _find_or_read(self, record: bytes) -> VersionFacts | None:
        return self._learn(record, FactIndex(), {})

    def _learn(self, record: bytes, listed: FactIndex, unopened: dict[int, list[bytes]] | None) -> VersionFacts | None:
        """List a version if it is this member's. If it has no facts yet, read them from its content.

        A large picture is only added to ``unopened``, if that is given.
        """
        entry = RECORDS.get(self.ledger.state, record)
        if entry is None or not acts_for(self.member, entry.custodian, self.ledger.state):
            return None
        known = self.find(record)
        if known is None:
            listed.has_old_records = True
            # Erased, lost and damaged records stay without facts: their content is unknown.
            with suppress(BlobError, BlobDamagedError, BlobNotFoundError, DataKeyDamagedError, SealError):
                known = self._read(record, entry, unopened)
        if known:
            listed.add(record, known)
        return known

    def _read(self, record: bytes, entry: RecordEntry, unopened: dict[int, list[bytes]] | None) -> VersionFacts | None:
        size_bytes = self.data_keys.locate(record, entry.pointer, entry.commitment).size_bytes
        pieces = self._held.content(record, entry)
        beginning, resource = next(filter(None, pieces), b""), None
        if size_bytes <= (RESOURCE_BYTES_MAX if can_be_read(beginning[:64]) else SMALL_BYTES_MAX):
            content = b"".join((beginning, *pieces))
            with suppress(FhirError):  # An ambiguous resource is compared byte for byte.
                resource = resource_in(content)
            facts = facts_in(content, resource)
        elif unopened is None:
            facts = Facts(content=_digest_of(beginning, pieces))
        else:
            unopened.setdefault(size_bytes, []).append(record)
            return None
        self.keep_content(record, entry.patient, self.first_of(record), facts, resource)
        return self.find(record)


def _digest_of(beginning: bytes, rest: Iterable[bytes]) -> str:
    digest = begin_digest(beginning)
    for piece in rest:
        digest.update(piece)
    return digest.hexdigest()


def _pointers(facts: Facts) -> list[bytes]:
    """Return the names under which a resource is found among all patients. Each name costs a file."""
    name, server, system = facts.address.name, facts.address.server, facts.address.system
    names = [f"{name} {server or system}"] if name and not facts.has_position else []
    if facts.numbers:
        names.append(f"{min(facts.numbers)} {min(facts.codes or facts.words or {''})} {facts.moment or facts.day}")
    return [_POINTER + each.encode(errors="replace") for each in names]


# --- One patient's records during a request ---------------------------------------------------------------------------


PLANNED = "#"
"""Begins the id of a record that a request is about to add."""
DIGESTS_KEPT = 4096
"""A request needs the digest of each text three times: to pair its resource, to decide about it, and to store it."""


class PatientFile:
    """Finds a patient's records by facts and names: the stored ones, and those that a request is about to add.

    Records are named by their first version.

    All methods block on the disk. It remembers what it has read from the ledger, so use it for one request only.
    """

    def __init__(self, known: KnownRecords, patient: bytes, size_bytes: int = 0) -> None:
        """Read the patient's facts if they are not in memory. ``KnownRecords.index_of`` explains ``size_bytes``."""
        self.patient = patient
        self.size_bytes = size_bytes
        self.stored = known.index_of(patient, size_bytes)
        self.digest: Callable[[str], str] = lru_cache(DIGESTS_KEPT)(known.data_keys.digest)
        self._known = known
        self._state = known.ledger.state
        self._planned = FactIndex()
        self._documents: dict[str, Document | None] = {}

    def document(self, record: str) -> Document | None:
        """Return a record; None if this member has no facts of it, or the ledger has refused it."""
        if record not in self._documents:
            versions = [*self.versions(record).values(), *self._planned.versions(record).values()]
            self._documents[record] = self._document(record, versions)
        return self._documents[record]

    def documents(self) -> list[Document]:
        """Return all stored records, the oldest first."""
        return [document for record in self.stored.all_records() if (document := self.document(record))]

    def versions(self, record: str) -> dict[bytes, VersionFacts]:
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
        pending = [each for each in self.stored.versions(record) if self._known.deposits.transaction_of(each)]
        first = IdKind.RECORD.parse(record)
        registered = load_versions(self._state, first) if RECORDS.get(self._state, first) else ()
        return [*dict.fromkeys((*registered, *pending))]

    def of_another_patient(self, version: bytes) -> Document | None:
        """Return a record of this member that is in another patient's file."""
        entry = RECORDS.get(self._state, version)
        if entry is None or entry.patient == self.patient:
            return None
        versions = (self._known.find(each) for each in load_versions(self._state, version))
        return self._document(self._known.first_of(version), [each for each in versions if each])

    def plan(self, record: str, facts: Facts) -> None:
        """Suppose that a record gets a version, so that later entries of the request are compared with it."""
        count = len(self._planned.versions(record))
        self._planned.add(f"{record} {count}".encode(), VersionFacts(self.patient, record, facts))
        self._documents.pop(record, None)

    def near(self, facts: Facts, *more: Key) -> list[Document]:
        """Return all records that a resource may belong to, and those that are listed under ``more``."""
        return self._listed((*search_keys(facts), *more))

    def near_delivery(self, facts: Facts, *more: Key) -> list[Document]:
        """Like ``near``, but quick for a resource that comes again unchanged, however many others look alike."""
        named = self._listed((*name_keys(facts), *more))
        return named if is_unchanged(named, facts) else self.near(facts, *more)

    def near_paired(self, facts: Facts, *more: Key) -> list[Document]:
        """Like ``near_delivery``, without mere lookalikes. ``more`` lists those that the pairing has found."""
        named = self._listed((*name_keys(facts), *more))
        if is_unchanged(named, facts):
            return named
        records = {each.record for each in named}
        return [each for each in self.near(facts, *more) if each.record in records or not is_lookalike(each, facts)]

    def named(self, name: str, system: str = "") -> str:
        """Return the record that a reference names; empty if there is none. Records of ``system`` come first."""
        if record := self._known.record_named(name, self.patient):
            return record
        found = self._listed([("name", self.digest(name))])
        if not found and short_name(name) != name:
            # Exports without a ``fullUrl`` still refer by the whole address.
            found = self._listed([("name", self.digest(short_name(name)))])
            found = [each for each in found if any(one.system == system and not one.server for one in each.addresses)]
        if not found and self.stored.has_old_records and (old := self._known.named_earlier(self.patient, name)):
            return self._known.first_of(old) if RECORDS.get(self._state, old) else ""
        # Several results may have one identifier: then the first keeps it. An id belongs to its latest user.
        found = found if "?identifier=" in name else found[::-1]
        found.sort(key=lambda each: (each.is_erased, all(one.system != system for one in each.addresses)))
        return found[0].record if found else ""

    def topics(self, record: str) -> Topics:
        """Return the labels of a record's newest registered version, and the category ``genetics``."""
        registered = [(each, entry) for each in self.ids(record) if (entry := RECORDS.get(self._state, each))]
        topics = set[str]()
        for version, entry in registered[-1:]:
            if entry.tags:
                topics |= {label.code for label in read_labels(entry.tags, self._label_key).values()}
                topics |= {HIDDEN_LABEL} if has_hidden_labels(entry.tags, self._label_key) else set()
            topics |= {GENETICS} & {*load_kinds(self._state, version, entry).categories}
        for version in self.ids(record)[len(registered) :]:
            about = self._known.deposits.about(version)
            topics |= {*about.sensitivities, *{GENETICS} & {*about.categories}} if about else set()
        lifted = self.lifted(record)
        return Topics(frozenset(topics), frozenset(each for each in topics if self.digest(each) in lifted))

    def was_genetic(self, record: str) -> bool:
        """Tell whether a registered version of a record has the category ``genetics``."""
        entries = ((each, entry) for each in self.ids(record) if (entry := RECORDS.get(self._state, each)))
        return any(GENETICS in load_kinds(self._state, *each).categories for each in entries)

    def lifted(self, record: str) -> frozenset[str]:
        """Return the digests of the labels that do not go down from a record."""
        return next((each.lifted for each in reversed(self.versions(record).values())), frozenset())

    def denied(self, record: str) -> tuple[str, ...]:
        """Return the labels that a person has removed from a record."""
        if record.startswith(PLANNED):
            return ()
        return DeniedTopics(self._known.ledger, self._known.data_keys).find(IdKind.RECORD.parse(record))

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
        """Return the stay and the medicine of a record."""
        return self._related(record, "follows", "")

    def followers(self, record: str) -> list[str]:
        """Return the records of a stay, or the prescriptions of a medicine."""
        return self._related(record, "", "follows")

    def with_id(self, name: str, beside: str) -> str:
        """Return a record other than ``beside`` whose newest version has this id, as a digest; empty if none has."""
        found = (each for each in self._listed([("name", name)]) if each.newest.address.name == name)
        return next((each.record for each in found if each.record != beside), "")

    def containing(self, medicine: str) -> list[Document]:
        """Return the records into which the Medication with this name was inserted."""
        found = self._listed([("follows", self.digest(short_name(medicine)))])
        return [each for each in found if each.newest.inserted and not each.is_erased]

    def erased_whole(self, facts: Facts) -> str:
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

    def _listed(self, keys: Iterable[Key]) -> list[Document]:
        indexes = self.stored, self._planned
        records = dict.fromkeys(record for key in keys for index in indexes for record in index.records(key))
        return [document for record in records if (document := self.document(record))]

    def _document(self, record: str, versions: list[VersionFacts]) -> Document | None:
        facts = tuple(each.facts for each in versions if each.facts)
        if not facts or versions[-1].is_joined:
            return None
        ids = self.ids(record)
        return Document(record, facts, bool(ids) and self._known.is_erased(ids[-1]), not self._shut.isdisjoint(ids))

    @cached_property
    def _shut(self) -> set[bytes]:
        return denied_records(self._state, self.patient)

    @cached_property
    def _label_key(self) -> bytes | None:
        return find_label_key(self._known.data_keys, self.patient)


def own_name(record: str) -> str:
    """Return the reference that names a record by its id."""
    return RECORD_URN + record


# --- Deliveries, their steps and errors -------------------------------------------------------------------------------


ADDING = frozenset({"different", "moved"})
CORRECTING = frozenset({"corrected", "withdrawn"})
REPEATING = frozenset({"same", "older"})
_TWINS_OPENED_MAX = 5
_WAS_LOST = "this member had lost its content"
_ANY_RECORD = IdKind.RECORD.id(bytes(32))


class Obstacle(Enum):
    """The kind of reason why records are not filed."""

    INVALID = auto()
    UNKNOWN = auto()
    CONFLICT = auto()
    AMBIGUOUS = auto()
    TOO_LARGE = auto()
    BUSY = auto()
    TIMED_OUT = auto()


class FilingError(Exception):
    """Records are not filed.

    ``code`` is stable. ``field`` names the wrong argument, ``hint`` says what to try, and ``facts`` are for programs.
    """

    def __init__(
        self,
        obstacle: Obstacle,
        code: str,
        detail: str,
        *,
        field: str = "",
        hint: str = "",
        facts: Mapping[str, Any] | None = None,
    ) -> None:
        """Say what has happened."""
        super().__init__(detail)
        self.obstacle = obstacle
        self.code = code
        self.field = field
        self.hint = hint
        self.facts = facts


class DeliveryError(Exception):
    """An entry of a request cannot be carried out.

    Attributes:
        code: stable, such as ``record.outdated``.
        place: the position of the entry.
    """

    def __init__(self, code: str, detail: str, place: int) -> None:
        """Give the code, the reason and the entry."""
        super().__init__(detail)
        self.code = code
        self.place = place


class Delivery(msgspec.Struct, frozen=True, kw_only=True):
    """One content of a request. ``StatedRecord`` in ``node.servers.api.responses`` explains the sender's statements.

    ``resource`` is None if the content is not one. ``pairing`` is None unless the sender has had its file paired.
    ``warnings`` are what the sender must be told beside the guesses. If it ``is_unclassified``, the sender has left
    the classification to the node, which puts it into ``about`` and ``classification`` before it plans.
    """

    content: bytes
    resource: dict[str, Any] | None
    facts: Facts
    about: About
    how: How = How()
    pairing: Pairing | None = None
    source: str = ""
    name: str = ""
    unless_named: bool = False
    if_version: int = 0
    links: Mapping[str, str] = MappingProxyType({})
    warnings: tuple[str, ...] = ()
    is_unclassified: bool = False
    classification: Classification | None = None


@dataclass(slots=True, kw_only=True)
class Step:
    """What happens to one delivery.

    Attributes:
        record: the first version of its record. For a new record it begins with ``PLANNED``.
        about: how a new version is filed.
        records: the records that its references name.
        topics: the labels that it has by itself, or from records that say the same.
        inherited: the labels that it gets from other records.
    """

    delivery: Delivery
    decision: Decision
    record: str
    about: About
    records: dict[str, str]
    topics: frozenset[str] = frozenset()
    inherited: frozenset[str] = frozenset()
    guesses: tuple[str, ...] = ()
    has_own_names: bool = False


@dataclass(slots=True)
class Plan:
    """The steps of a request.

    ``topics`` are the labels that records must have afterwards. ``together`` are wholes and their parts, which an
    exclusion of one shuts out together. ``named_by`` are the numbers by which the sender has named the patient.
    """

    file: PatientFile
    steps: list[Step] = field(default_factory=list)
    topics: dict[str, Topics] = field(default_factory=dict)
    together: set[tuple[str, str]] = field(default_factory=set)
    named_by: Sequence[str] = ()

    def facts(self, step: Step, ids: Mapping[str, str]) -> Facts:
        """Return the facts to store for a step. ``ids`` has the records that were added for planned ones."""
        plain = linked(step.delivery.facts, self.links(step, ids), has_own_names=step.has_own_names)
        return keyed(structs.replace(plain, arrival="delivery"), self.file.digest)

    def links(self, step: Step, ids: Mapping[str, str]) -> dict[str, str]:
        """Return the records that the references of a step name, as far as they have ids yet."""
        found = {name: ids.get(record, record) for name, record in step.records.items()}
        return {name: record for name, record in found.items() if not record.startswith(PLANNED)}


# --- Planning ---------------------------------------------------------------------------------------------------------


def pair_file(known: KnownRecords, patient: bytes, file: Sequence[Facts]) -> list[Pairing]:
    """Pair the resources of a whole file with a patient's records, so that it can be sent in several requests."""
    return _paired(PatientFile(known, patient), file)


def _paired(records: PatientFile, file: Sequence[Facts]) -> list[Pairing]:
    if records.stored.is_empty and not any(each.numbers for each in file):
        return [Pairing()] * len(file)
    facts = [keyed(each, records.digest) for each in file]
    return paired(facts, [records.near_delivery(each) for each in facts])


class Twins(NamedTuple):
    """What a new record takes over from the records that it repeats.

    Attributes:
        topics: their labels.
        shut: those that the patient has shut. The new record is shut out together with them.
        erased: one of them, if the patient has erased them all.
        equal: the newest few that have the same content now, as versions. If one is lost, the new content replaces it.
    """

    topics: frozenset[str] = frozenset()
    shut: tuple[str, ...] = ()
    erased: str = ""
    equal: tuple[bytes, ...] = ()


def find_twins(file: PatientFile, facts: Facts) -> Twins:
    """Find the records that a content repeats."""
    if file.stored.is_empty:
        return Twins()
    new = keyed(facts, file.digest)
    twins = twins_of(file.near(new), new)
    topics = frozenset[str]().union(*(file.topics(each.record).all for each in twins))
    erased = twins[-1].record if twins and all(each.is_erased for each in twins) else ""
    equal = [each.record for each in twins if each.newest.content == new.content]
    versions = tuple(version for record in equal[-_TWINS_OPENED_MAX:] for version in file.current(record))
    return Twins(topics, tuple(each.record for each in twins if each.is_shut), erased, versions)


def plan_labels(file: PatientFile, record: str) -> Plan:
    """Plan which labels pass between a stored record and its parts and wholes."""
    return Plan(file, topics=spread({record: file.topics(record)}, file), together=plan_links(file, [record]))


def plan_links(file: PatientFile, records: Iterable[str]) -> set[tuple[str, str]]:
    """Return the wholes and parts that records belong to or have."""
    found = set[tuple[str, str]]()
    for record in records:
        medicines = (each for each in file.follows(record) if file.type(each) == "Medication")
        found |= {(whole, record) for whole in file.wholes(record)}
        found |= {(record, part) for part in (*file.parts(record), *medicines)}
    return found


class Planner:
    """Decides about the deliveries of one request, in their order."""

    def __init__(self, known: KnownRecords, file: PatientFile, now_ms: int, again: Iterable[str] = ()) -> None:
        """Plan for a patient's file. ``again`` are the erased records that a person wants added again."""
        self._known = known
        self._file = file
        self._now_ms = now_ms
        self._again = frozenset(again)
        self._denied = DeniedTopics(known.ledger, known.data_keys)
        self._called: dict[str, str] = {}
        """The records of this request by the names of their entries; empty for an entry without a record."""
        self._lost = known.lost.of(file.patient, file.stored)
        self._coming = set[str]()
        """The names of all entries of this request."""

    def plan(self, deliveries: Sequence[Delivery]) -> Plan:
        """Return the steps for deliveries.

        Raises:
            DeliveryError: a named record does not exist, or has another version than the sender expects.
        """
        plan, own_names = Plan(self._file), {each.name for each in deliveries}
        self._coming = {name for each in deliveries for name in _names_of(each)}
        pairings = [each.pairing for each in deliveries if each.pairing is not None]
        if len(pairings) < len(deliveries):
            pairings = _paired(self._file, [each.facts for each in deliveries])
        for place, (delivery, pairing) in enumerate(zip(deliveries, pairings, strict=True)):
            step = Step(
                delivery=delivery,
                decision=Decision("different"),
                record="",
                about=delivery.about,
                records=self._records_in(delivery),
            )
            step.has_own_names = not own_names.isdisjoint(delivery.facts.references)
            self._decide(step, place, pairing)
            plan.steps.append(step)
        for step in plan.steps:
            self._link_forward(step)
        self._inherit(plan)
        return plan

    def _records_in(self, delivery: Delivery) -> dict[str, str]:
        """Return the records that the references of a delivery name. Entries of its own file come first."""
        facts, found = delivery.facts, dict[str, str]()
        for name in dict.fromkeys((*facts.references, *facts.replaces)):
            record = self._called.get(name)
            if record is None and name in delivery.links:
                record = self._known.record_named(delivery.links[name], self._file.patient)
            found[name] = self._file.named(name, facts.address.system) if record is None else record
        return {name: record for name, record in found.items() if record}

    def _keyed(self, step: Step) -> Facts:
        return keyed(linked(step.delivery.facts, step.records, has_own_names=step.has_own_names), self._file.digest)

    def _suppose(self, step: Step, facts: Facts) -> None:
        names = facts.names | {self._file.digest(own_name(step.record))}
        self._file.plan(step.record, structs.replace(facts, names=names, arrival="delivery"))

    def _link_forward(self, step: Step) -> None:
        """Resolve the references of a new version to entries that follow it."""
        names = (name for name in step.delivery.facts.references if name not in step.records)
        later = {name: record for name in names if (record := self._called.get(name))}
        step.records |= later
        if later and step.decision.answer in ADDING | CORRECTING:
            self._suppose(step, self._keyed(step))

    def _decide(self, step: Step, place: int, pairing: Pairing) -> None:
        delivery, facts = step.delivery, self._keyed(step)
        how = self._how(delivery, facts, pairing, place)
        keys = [("name", self._file.digest(own_name(each))) for each in (pairing.record, how.record) if each]
        keys += [("name", self._file.digest(own_name(each))) for each in pairing.others]
        keys.insert(0, ("name", how.target))
        known = self._file.near(facts, *keys) if how.record else self._file.near_paired(facts, *keys)
        known = [self._known.with_lost_address(each, facts) for each in known]
        elsewhere = self._elsewhere(known, facts, how, place)
        decision = self._already_named(delivery, place) or decide(known, facts, how, elsewhere)
        if decision.answer == "different" and self._file.stored.has_old_records:
            decision = self._erased_earlier(delivery) or decision
        if decision.record in self._again and (decision.answer == "erased" or self._asks_about_erased(decision)):
            decision = self._added_again(known, facts, how, decision.record)
        if self._repeats_lost(facts, decision) or self._renews_lost(delivery, decision):
            decision = Decision("corrected", decision.record, _WAS_LOST)
        self._require_version(delivery, decision, place)
        if self._lost and decision == Decision("different", why=decision.why):
            decision = self._filling(step) or decision
        step.decision = decision
        step.record = f"{PLANNED}{place}" if decision.answer in ADDING else decision.record
        if decision.answer in ADDING | CORRECTING:
            self._file_version(step)
            self._suppose(step, facts)
        elif decision.answer in REPEATING:
            step.topics = self._stated_topics(step)
        if decision.answer in ADDING or decision.why == _WAS_LOST:
            similar = [each.record for each in alike(known, facts) if not each.record.startswith(PLANNED)]
            step.inherited = frozenset[str]().union(*(self._file.topics(each).all for each in similar))
        record = "" if decision.answer in ("ask", "nothing") else step.record
        self._called |= dict.fromkeys(_names_of(delivery), record)

    def _filling(self, step: Step) -> Decision | None:
        """Return the lost record that a new content is, or was before its erasure."""
        delivery, known, about = step.delivery, self._known, step.delivery.about
        if delivery.resource is not None:
            about, _ = filed_by(delivery.resource, about, self._now_ms, version_in_force(known.ledger.state))
        # It was stored with the ids of the records that it refers to, and all ids have one length.
        later = self._coming.intersection(delivery.facts.references)
        choices = (dict.fromkeys(names, _ANY_RECORD) for names in ((), step.records, {*step.records, *later}))
        sizes = {len(with_records(delivery.content, each)) or self._file.size_bytes for each in choices}
        about, may_be = known.deposits.completed(about), delivery.how.may_be
        found = filled_by(self._lost, about, sizes, delivery.facts.moment)
        if may_be is not None:
            found = [each for each in found if not known.is_erased(each) or known.first_of(each) in may_be]
            # It may have been corrected since its erasure.
            found = found or [each for each in resembling(self._lost, about) if known.first_of(each) in may_be]
        # The ledger may not have an earlier filling yet.
        firsts = {version: known.first_of(version) for version in found}
        firsts = {version: first for version, first in firsts.items() if self._file.ids(first)[-1] == version}
        erased = [first for version, first in firsts.items() if known.is_erased(version)]
        if erased and self._again.isdisjoint(erased):
            if len(erased) == len(firsts) and may_be is None:
                return Decision("erased", erased[0], "the patient has erased a record of this kind, day and length")
            if not delivery.how.is_new:
                return Decision("ask", erased[0], "it may be a record that the patient has erased", tuple(erased))
        for version, first in firsts.items():
            is_other = known.lost.had_other_id(self._lost[version], delivery.facts)
            if first not in erased and not is_other and not self._has_other_id(first, step):
                del self._lost[version]
                return Decision("corrected", first, _WAS_LOST)
        return None

    def _renews_lost(self, delivery: Delivery, decision: Decision) -> bool:
        """Tell whether a known record's newest version is lost, and the sender vouches that this content is current."""
        is_current_repeat = bool(self._lost) and delivery.how.is_checked and decision.answer in REPEATING
        return is_current_repeat and any(each in self._lost for each in self._file.ids(decision.record)[-1:])

    def _has_other_id(self, record: str, step: Step) -> bool:
        """Tell whether the versions that are left of a record show that it is another resource than a new one."""
        document, new = self._file.document(record), self._keyed(step)
        if document is None or not (has_lasting_id(new) and has_lasting_id(document.newest)):
            return False
        return document.newest.address.name != new.address.name

    def _how(self, delivery: Delivery, facts: Facts, pairing: Pairing, place: int) -> How:
        how = delivery.how
        if not pairing.erased:
            pairing = structs.replace(pairing, erased=self._file.erased_whole(facts))
        record = how.record
        if record:
            version = IdKind.RECORD.parse(record)
            if RECORDS.get(self._known.ledger.state, version) is None:
                raise DeliveryError("record.not_found", f"there is no record {record}", place)
            record = self._known.first_of(version)
        target = self._file.digest(f"{facts.type}?identifier={how.target}") if how.target else ""
        return structs.replace(how, pairing=pairing, record=record, target=target, is_checked=bool(delivery.if_version))

    def _elsewhere(self, known: list[Document], facts: Facts, how: How, place: int) -> list[Document]:
        """Return the records of other patients that matter for a decision. A named record is added to ``known``."""
        if not how.record:
            if any(facts.address in each.addresses and facts.content == each.newest.content for each in known):
                return []
            return [each for record in self._known.elsewhere(facts) if (each := self._file.of_another_patient(record))]
        version = IdKind.RECORD.parse(how.record)
        other = self._file.of_another_patient(version)
        named = other or self._file.document(how.record)
        if (
            named is None
            and self._known.record_named(how.record, self._file.patient)
            and self._known.is_erased(version)
        ):
            named = Document(how.record, (facts,), is_erased=True)
        if named is None or named.described.type not in ("", facts.type):
            raise DeliveryError("record.not_found", f"this member has no {facts.type} {how.record}", place)
        if other is None and named not in known:
            known.append(named)
        return [other] if other else []

    def _already_named(self, delivery: Delivery, place: int) -> Decision | None:
        """Return the record that has the name in a conditional create."""
        if not delivery.unless_named:
            return None
        record = self._file.named(delivery.source, delivery.facts.address.system)
        if (document := self._file.document(record)) and not document.is_erased:
            return Decision("older", record, "a record has this name", version=0)
        listed = self._file.stored.records(("name", self._file.digest(delivery.source)))
        if not record and {IdKind.RECORD.parse(each) for each in listed} & {*self._known.deposits.undecided()}:
            detail = f"{delivery.source}: it was sent before this node started, and the ledger may still register it"
            raise DeliveryError("tx.not_committed", detail, place)
        return None

    def _erased_earlier(self, delivery: Delivery) -> Decision | None:
        """Recognise a record that was erased before it had facts. Only its names are left."""
        facts, find = delivery.facts, self._known.named_earlier
        found = [(find(self._file.patient, facts.address.name), not facts.has_position)] if facts.address.name else []
        for number in sorted(facts.numbers):
            found += [
                (find(self._file.patient, number, delivery.resource), True),
                (find(self._file.patient, number), False),
            ]
        for record, is_sure in found:
            if record and self._known.is_erased(record) and self._known.find(record) is None:
                first = self._known.first_of(record)
                if is_sure or first in self._again:
                    return Decision("erased", first, "the patient has erased it")
                if not delivery.how.is_new:
                    return Decision("ask", first, "the patient has erased a record with this name", (first,))
        return None

    def _asks_about_erased(self, decision: Decision) -> bool:
        return decision.answer == "ask" and self._known.is_erased(IdKind.RECORD.parse(decision.record))

    def _added_again(self, known: list[Document], facts: Facts, how: How, record: str) -> Decision:
        erased = self._file.document(record) or Document(record, (facts,), is_erased=True)
        return decide([erased, *known], facts, structs.replace(how, record=record, is_again=True))

    def _repeats_lost(self, facts: Facts, decision: Decision) -> bool:
        """Tell whether a content equals the current version of a record, and that version does not open."""
        document = self._file.document(decision.record) if decision.answer == "same" else None
        if document is None or document.newest.content != facts.content:
            return False
        return any(map(self._known.lost.is_unreadable, self._file.current(decision.record)))

    def _require_version(self, delivery: Delivery, decision: Decision, place: int) -> None:
        if not delivery.if_version or decision.answer in ("ask", "erased"):
            return
        count = 0 if decision.answer == "different" else len(self._file.ids(decision.record))
        if count != delivery.if_version:
            detail = (
                f"the record has version {count}, not {delivery.if_version}" if count else "there is no such record"
            )
            raise DeliveryError("record.outdated", detail, place)

    def _file_version(self, step: Step) -> None:
        """Combine the statements of the sender with what the content says."""
        about, resource, decision = step.delivery.about, step.delivery.resource, step.decision
        if decision.answer in CORRECTING and not decision.record.startswith(PLANNED):
            about = self._denied.applied(IdKind.RECORD.parse(decision.record), about)
        if resource is not None:
            found = step.delivery.classification
            if found is None or about != step.delivery.about:
                about, found = filed_by(resource, about, self._now_ms, version_in_force(self._known.ledger.state))
            about, step.guesses = replace(about, withdraws=decision.answer == "withdrawn"), found.guesses
        if decision.answer == "different" and decision.record:
            about = replace(about, repeats=self._file.ids(decision.record)[-1])
        about = replace(about, resource_id=lasting_id(step.delivery.facts))
        step.about, step.topics = about, frozenset({*about.sensitivities, *{GENETICS} & {*about.categories}})

    def _stated_topics(self, step: Step) -> frozenset[str]:
        """Return the labels of a copy. The node does not guess again, because the content is the same."""
        about, resource = step.delivery.about, step.delivery.resource
        stated = {*security_labels(resource)} & SENSITIVITIES.keys() if resource else set[str]()
        named = {*about.sensitivities, *{GENETICS} & {*about.categories}}
        guessed = named & {*about.guessed}
        return frozenset(
            stated | (named - guessed) | (guessed - {*self._file.denied(step.record)} if guessed else set())
        )

    def _inherit(self, plan: Plan) -> None:
        """Find the labels that all records must have, and add them to the new versions."""
        own = dict[str, Topics]()
        steps = [each for each in plan.steps if each.decision.answer in ADDING | CORRECTING | REPEATING]
        for step in steps:
            before = own.get(step.record) or self._file.topics(step.record)
            if step.decision.answer == "moved" or step.about.repeats:
                step.inherited |= self._topics_of(step.decision.record)
            elif (named := step.delivery.how.record) and not self._known.record_named(named, self._file.patient):
                # It comes from another patient's file, and this patient has it already.
                step.inherited |= self._topics_of(self._known.first_of(IdKind.RECORD.parse(named)))
            kept_up = self._known.lifted_in(step.delivery.resource) if step.topics else ()
            lifted = {each for each in step.topics if self._file.digest(each) in kept_up}
            lifted |= (before.lifted - step.topics) | (step.inherited - before.all - step.topics)
            own[step.record] = Topics(before.all | step.topics | step.inherited, frozenset(lifted))
        plan.topics, plan.together = spread(own, self._file), plan_links(self._file, own)
        plan.together |= {(step.decision.record, step.record) for step in steps if step.about.repeats}
        for step in steps:
            step.inherited = plan.topics[step.record].all - step.topics
            if step.decision.answer not in REPEATING:
                step.about = with_topics(step.about, plan.topics[step.record].all)

    def _topics_of(self, record: str) -> frozenset[str]:
        entry = RECORDS.get(self._known.ledger.state, IdKind.RECORD.parse(record))
        assert entry is not None, "a moved or erased record is registered"
        return PatientFile(self._known, entry.patient).topics(record).all


def _names_of(delivery: Delivery) -> Iterator[str]:
    """Yield the names by which other entries of its request may refer to a delivery."""
    facts = delivery.facts
    return filter(None, (delivery.name, facts.address.name, *(name for name in facts.names if "?" not in name)))


def with_topics(about: About, topics: Iterable[str]) -> About:
    """Add labels, or the category ``genetics``, to a filing."""
    topics = {*topics}
    is_missing = GENETICS in topics and GENETICS not in about.categories
    categories = in_order((*about.categories, GENETICS)) if is_missing else about.categories
    labels = tuple(dict.fromkeys((*about.sensitivities, *sorted(topics - {GENETICS}))))
    return replace(about, categories=categories, sensitivities=labels)
