"""Finds the stored records that a delivered resource may repeat or correct. ``record_identity`` then decides.

The facts of each version of a record are in one sealed file beside the data keys, so every backup has them. The file
holds keyed digests. It stays after an erasure, or the next import would bring the record back. For records of earlier
releases, the node writes it in the background, or when the next delivery for their patient arrives.
"""

import json
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from hashlib import blake2b
from itertools import islice
from threading import Lock
from typing import Any

import msgspec
import trio
from msgspec import structs

from node.contracts.entries import PEOPLE, RECORDS, Patient, RecordEntry, acts_for
from node.contracts.record_state import load_holders, load_kinds, load_versions
from node.custody.classification import DeniedTopics, Topics
from node.custody.data_keys import DataKeyDamagedError, DataKeys
from node.custody.deposits import FACTS, Deposits, is_withdrawal
from node.custody.encryption import BlobError
from node.custody.held_records import HeldRecords, denied_records, find_label_key
from node.custody.label_keys import has_hidden_labels, read_labels
from node.custody.record_identity import Document, index_keys, is_lookalike, is_unchanged, name_keys, search_keys
from node.custody.sealing import SealError
from node.custody.threads import in_thread
from node.custody.vault import BlobDamagedError, BlobNotFoundError, VaultError
from node.fhir.classification import security_labels
from node.fhir.elements import FhirError
from node.fhir.facts import Facts, begin_digest, facts_in, keyed, linked, short_name
from node.fhir.file_formats import RESOURCE_BYTES_MAX, can_be_read, resource_in
from node.fhir.references import RECORD_URN
from node.fhir.topics import GENETICS
from node.views.rendering import chain
from storage.ledger import Ledger
from storage.schema.codec import DecodeError
from storage.schema.codes import HIDDEN_LABEL, SENSITIVITIES
from storage.schema.things import Thing

log = logging.getLogger("caretrace.custody")


# --- Stored facts -----------------------------------------------------------------------------------------------------


PATIENTS_MAX = 64
SMALL_BYTES_MAX = 4 << 20
"""Larger pictures of earlier releases are only opened when a content of the same length arrives."""
AGAIN_S = 60.0
_RECORDS_MAX = 1 << 40
_PER_TURN = 20
_POINTER, _ALL_READ = b"record called ", b"all records have their facts"

Key = tuple[str, ...]


class Known(msgspec.Struct, frozen=True, omit_defaults=True):
    """What this member knows about one version of a record. Nodes store this form: do not rename fields.

    Attributes:
        first: the id of the record's first version.
        facts: None if the patient has asked the hospital to forget them.
        lifted: digests of the labels that do not go down to its parts.
        is_joined: this version withdraws a double, which is no longer found.
    """

    patient: bytes
    first: str
    facts: Facts | None
    lifted: frozenset[str] = frozenset()
    is_joined: bool = False


_decode = msgspec.msgpack.Decoder(Known).decode


@dataclass(slots=True)
class FactIndex:
    """The known versions of one patient's records, listed by the keys of their facts."""

    versions: dict[str, dict[bytes, Known]] = field(default_factory=dict)
    """By the first version's id."""
    by_key: dict[Key, dict[str, None]] = field(default_factory=dict)
    newest: bytes | None = None
    """The newest record that was read from the ledger."""
    unopened: dict[int, list[bytes]] = field(default_factory=dict)
    """Large records without facts, by their length."""
    has_old_records: bool = False
    """Whether an earlier release has stored one of the records."""
    reading: Lock = field(default_factory=Lock)

    def add(self, version: bytes, known: Known) -> None:
        """List a version, or replace what is known about it."""
        self.versions.setdefault(known.first, {})[version] = known
        if facts := known.facts:
            self.has_old_records |= not facts.address.system
            named = {"part": facts.parts, "whole": facts.wholes, "follows": facts.follows}
            for key in (*index_keys(facts), *((role, name) for role, names in named.items() for name in names)):
                self.by_key.setdefault(key, {})[known.first] = None


class KnownRecords:
    """The facts of one member's records. Methods that are not ``async`` block on the disk."""

    def __init__(self, member: str, ledger: Ledger, data_keys: DataKeys, held: HeldRecords, deposits: Deposits) -> None:
        """Read nothing yet."""
        self.member = member
        self.ledger = ledger
        self.data_keys = data_keys
        self.deposits = deposits
        self._held = held
        self._indexes: OrderedDict[bytes, FactIndex] = OrderedDict()
        self._choosing = Lock()

    def index_of(self, patient: bytes, size_bytes: int = 0) -> FactIndex:
        """Return a patient's records. ``size_bytes`` is the length of a large content that will be compared with them.

        Raises:
            VaultUnreachableError: a record without facts cannot be read now.
        """
        with self._choosing:
            found = self._indexes.setdefault(patient, FactIndex())
            self._indexes.move_to_end(patient)
            if len(self._indexes) > PATIENTS_MAX:
                self._indexes.popitem(last=False)
        with found.reading:
            self._read_on(patient, found)
            for record in found.unopened.get(size_bytes, ()):
                self._learn(record, found, opens_large=True)
            found.unopened.pop(size_bytes, None)
        return found

    def read_again(self) -> None:
        """Drop the lists in memory, because this member has adopted records that they lack."""
        with self._choosing:
            self._indexes.clear()

    def find(self, version: bytes) -> Known | None:
        """Return what is stored about a version; None if nothing is, or if the file is damaged."""
        try:
            stored = self.data_keys.find_known(FACTS + version)
            return None if stored is None else _decode(stored)
        except (DataKeyDamagedError, msgspec.DecodeError) as error:
            log.error("the facts of record %s are damaged: %s", version.hex(), error)
            return None

    def keep(self, version: bytes, known: Known) -> None:
        """Store what is known about a version. Call it before the ledger can register the version.

        Raises:
            VaultFullError: nothing changed.
        """
        if known.facts:
            own = self.data_keys.digest(RECORD_URN + Thing.RECORD.id(version))
            known = structs.replace(known, facts=structs.replace(known.facts, names=known.facts.names | {own}))
        self.data_keys.keep_known(FACTS + version, msgspec.msgpack.encode(known))
        if listed := self._indexes.get(known.patient):
            listed.add(version, known)

    def keep_new(self, version: bytes, known: Known) -> None:
        """Like ``keep``, and make the record findable if it is later delivered for another patient."""
        self.keep(version, known)
        if known.facts and not known.facts.withdrawn:
            for name in _pointers(known.facts):
                self.data_keys.keep_known(name, Thing.RECORD.parse(known.first))

    def keep_content(self, version: bytes, patient: bytes, first: str, facts: Facts, resource: Any = None) -> Known:
        """Store the facts of a content whose references already name records."""
        records = {name: record for name in facts.references if (record := self.record_named(name, patient))}
        known = Known(patient, first, keyed(linked(facts, records), self.data_keys.digest), self.lifted_in(resource))
        self.keep_new(version, known)
        return known

    def lifted_in(self, resource: dict[str, Any] | None) -> frozenset[str]:
        """Return the labels that do not go down from a resource. A summary mentions many topics."""
        if resource is None or resource["resourceType"] != "Composition":
            return frozenset()
        return frozenset(map(self.data_keys.digest, SENSITIVITIES.keys() - {*security_labels(resource)}))

    def elsewhere(self, facts: Facts) -> set[bytes]:
        """Return the records of any patient that were last delivered under a name of this resource."""
        return {found for name in _pointers(facts) if (found := self.data_keys.find_known(name))}

    def record_named(self, reference: str, patient: bytes) -> str:
        """Return the first version of a patient's record that a reference names by its id; empty if there is none."""
        text = reference.removeprefix(RECORD_URN).rpartition("/")[2]
        with suppress(DecodeError):
            record = Thing.RECORD.parse(text) if text.startswith(Thing.RECORD.prefix) else b""
            if record and (entry := RECORDS.get(self.ledger.state, record)) and entry.patient == patient:
                return self.first_of(record)
        return ""

    def first_of(self, version: bytes) -> str:
        """Return the id of a record's first version."""
        return Thing.RECORD.id(load_versions(self.ledger.state, version)[0])

    def is_erased(self, version: bytes) -> bool:
        """Tell whether the patient has asked for the erasure of a version."""
        entry = RECORDS.get(self.ledger.state, version)
        return entry is not None and load_holders(self.ledger.state, version, entry).requested_ms is not None

    def forget(self, version: bytes, patient: bytes) -> None:
        """Remove the facts of an erased version. After that, a delivery can add it again."""
        first, known = self.first_of(version), self.find(version)
        for name in _pointers(known.facts) if known and known.facts else ():
            if self.data_keys.find_known(name) == Thing.RECORD.parse(first):
                self.data_keys.forget_known(name)
        self.data_keys.forget_known(FACTS + version)
        # The empty entry also hides the names that an earlier release has stored.
        self.keep(version, Known(patient, first, None))
        with self._choosing:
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
                return await self._read_all(on_patient)
            except VaultError as error:
                log.warning("records of earlier releases cannot be read now; the node retries: %s", error)
                await trio.sleep(AGAIN_S)

    async def _read_all(self, on_patient: Callable[[bytes], Awaitable[None]]) -> None:
        if await in_thread(self.data_keys.find_known, _ALL_READ):
            return
        records, patients = self._held.after(None), set[bytes]()
        while await in_thread(self._read_old, records, patients, reads_only=True):
            pass
        for patient in patients:
            await on_patient(patient)
        await in_thread(self.data_keys.keep_known, _ALL_READ, b"\x01")

    def _read_old(self, records: Iterator[bytes], patients: set[bytes]) -> bool:
        """Read some records, and add the patients of old ones to ``patients``. Return False after the last record."""
        some = list(islice(records, _PER_TURN))
        for record in some:
            known = self._learn(record, FactIndex())
            if known and known.facts and not known.facts.address.system:
                patients.add(known.patient)
        return bool(some)

    def _read_on(self, patient: bytes, listed: FactIndex) -> None:
        """List the records that were registered since the last call."""
        if listed.newest is None:
            for record in self.deposits.undecided():
                if (known := self.find(record)) and known.patient == patient:
                    listed.add(record, known)
        person, added = PEOPLE.get(self.ledger.state, patient), list[bytes]()
        newest = person.newest_record if isinstance(person, Patient) else None
        for record, _ in chain(newest, partial(RECORDS.get, self.ledger.state), _RECORDS_MAX):
            if record == listed.newest:
                break
            added.append(record)
        for record in reversed(added):
            if record not in listed.versions.get(self.first_of(record), ()):
                self._learn(record, listed)
            listed.newest = record

    def _learn(self, record: bytes, listed: FactIndex, *, opens_large: bool = False) -> Known | None:
        """List a version if it is this member's. If it has no facts yet, read them from its content."""
        entry = RECORDS.get(self.ledger.state, record)
        if entry is None or not acts_for(self.member, entry.custodian, self.ledger.state):
            return None
        known = self.find(record)
        if known is None:
            listed.has_old_records = True
            # Erased, lost and damaged records stay without facts: their content is unknown.
            with suppress(BlobError, BlobDamagedError, BlobNotFoundError, DataKeyDamagedError, SealError):
                known = self._read(record, entry, None if opens_large else listed.unopened)
        if known:
            listed.add(record, known)
        return known

    def _read(self, record: bytes, entry: RecordEntry, unopened: dict[int, list[bytes]] | None) -> Known | None:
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


class PatientFile:
    """Finds a patient's records by facts and names: the stored ones, and those that a request is about to add.

    Records are named by their first version.

    All methods block on the disk. It remembers what it has read from the ledger, so use it for one request only.
    """

    def __init__(self, known: KnownRecords, patient: bytes, size_bytes: int = 0) -> None:
        """Read the patient's facts if they are not in memory. ``KnownRecords.index_of`` explains ``size_bytes``."""
        self.patient = patient
        self.stored = known.index_of(patient, size_bytes)
        self.digest = known.data_keys.digest
        self._known = known
        self._state = known.ledger.state
        self._planned = FactIndex()
        self._documents: dict[str, Document | None] = {}

    def document(self, record: str) -> Document | None:
        """Return a record; None if this member has no facts of it, or the ledger has refused it."""
        if record not in self._documents:
            versions = [*self.versions(record).values(), *self._planned.versions.get(record, {}).values()]
            self._documents[record] = self._document(record, versions)
        return self._documents[record]

    def documents(self) -> list[Document]:
        """Return all stored records, the oldest first."""
        return [document for record in (*self.stored.versions,) if (document := self.document(record))]

    def versions(self, record: str) -> dict[bytes, Known]:
        """Return the stored versions of a record that have facts, the newest last. Pending ones are included."""
        stored = dict(self.stored.versions.get(record, {}))
        return {each: stored[each] for each in self.ids(record) if each in stored and stored[each].facts}

    def ids(self, record: str) -> list[bytes]:
        """Return all versions of a record that are registered or pending, also those of other members."""
        if not record or record.startswith(PLANNED):
            return []
        # Ask for pending ones first, because a block may register them meanwhile.
        pending = [
            each for each in (*self.stored.versions.get(record, ()),) if self._known.deposits.transaction_of(each)
        ]
        first = Thing.RECORD.parse(record)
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
        count = len(self._planned.versions.get(record, ()))
        self._planned.add(count.to_bytes(4), Known(self.patient, record, facts))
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
        return DeniedTopics(self._known.ledger, self._known.data_keys).find(Thing.RECORD.parse(record))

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
        indexes = self.stored.by_key, self._planned.by_key
        records = dict.fromkeys(record for key in keys for index in indexes for record in (*index.get(key, ()),))
        return [document for record in records if (document := self.document(record))]

    def _document(self, record: str, versions: list[Known]) -> Document | None:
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
