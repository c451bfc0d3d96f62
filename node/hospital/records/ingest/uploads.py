"""Accepts new records: encrypts them while they arrive, stores them, and submits their registration.

The node stores key, ciphertext and signed transaction atomically, before it submits the transaction. From then on
``registrations`` keeps the record until the ledger has decided.

The last section stores which records were withdrawn as entered in error.
"""

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

import msgspec
import trio
from msgspec.structs import asdict
from nacl.utils import random

from caretrace.keys.encryption import POINTER_BYTES_MAX, BlobSealer, Location, SealError, new_data_key
from caretrace.keys.file_names import UNNAMED, FileName
from caretrace.protocol.codec import encode
from caretrace.protocol.codes import marks_in, supported_categories
from caretrace.protocol.declaring import ARGUMENTS_BYTES_MAX, DECLARED
from caretrace.protocol.record import (
    REPEATED_MAX,
    AmendRecord,
    AmendRecordOfKinds,
    Kinds,
    NewRecord,
    RegisterRecord,
    RegisterRecordOfKinds,
    RegisterRecords,
    RegisterRepeatingRecords,
    RepeatingRecord,
)
from caretrace.protocol.transaction import joint_ids
from node.formats.analysis.classification import security_labels, sort_strictest_first
from node.formats.analysis.identity_keys import new_content_hasher
from node.formats.fhir.file_formats import UNREADABLE
from node.formats.text_extraction import decode_stored
from node.hospital.member.context import MemberContext
from node.hospital.member.joint_writes import JointWriter
from node.hospital.member.threads import in_thread, waves_of_this_run
from node.hospital.member.waves import is_in_wave
from node.hospital.records.ingest.registrations import PendingRegistration, RecordRegistrationWorker, current_record_id
from node.hospital.records.labels.service import LabelTagService
from node.hospital.records.labels.tags import Group, consent_tags_by_sensitivity, without_labels
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.records.store.doubts import VERY_RESTRICTED, DoubtStore
from node.hospital.records.store.file_names import store_file_name
from node.hospital.records.store.held_records import (
    RecordCategoriesAndDates,
    find_label_key,
    format_record_date,
    pack_record_details,
    read_record_categories_and_dates,
)
from node.hospital.records.store.id_checks import NO_FINGERPRINT, Fingerprint, new_blob_id
from node.hospital.vault.data_keys import DataKey, DataKeyStore
from node.hospital.vault.errors import VaultError, VaultFullError
from node.hospital.vault.store import deferred_fsync
from node.hospital.vault.table_rules import BY_RECORD, PART_OF_RECORD, Key, Merge, Merger, prefer_own
from node.hospital.vault.tables import ValueFamily
from node.hospital.vault.vault import SMALL_BYTES_MAX, BlobWriter, Vault
from node.ledger.contracts.entries import RECORDS, is_member_or_successor
from node.ledger.contracts.policy import DAY_MAX, UNDATED
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record import max_records_per_transaction
from node.ledger.contracts.record_state import load_record_classification, load_versions, possible_day_range

# --- Uploads ----------------------------------------------------------------------------------------------------------


WRITE_BYTES = 1 << 20
JOINT_BYTES_MAX = SMALL_BYTES_MAX // 2
"""The ciphertext of such a content is a row, so a transaction that fails leaves no file behind."""
_JOINT_GROUP_BYTES_MAX = 128 << 10
"""All other writers wait for a commit, so that of a wave must stay short."""

_IN_ERROR = "entered-in-error"
_VERIFICATIONS = {"AllergyIntolerance": "allergyintolerance-verification", "Condition": "condition-ver-status"}


class UploadError(Exception):
    """A record was not accepted. Nothing of it is stored.

    Attributes:
        code: ``record.empty``, or the code by which the node refused the registration.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordMetadata:
    """What the sender states about a new record.

    ``amends`` is the record that it corrects. It keeps that record's labels, categories and days beside its own. It
    does not keep what ``not_about`` names: labels, or the category ``genetics``, that were guessed wrongly.

    Attributes:
        categories: all categories of the record. The ledger shows the first one.
        days: its earliest and its latest clinical day (20261103). The ledger shows their year if both have the same.
        guessed: the categories and labels that were guessed from words in the record.
        withdraws: whether this correction says that the record was entered in error.
        overrides: ``category`` or ``date``, if a person wants this correction's values to replace the record's.
        is_written_date: its days only say when it was written, so they do not change a record's clinical days.
        repeats: the erased record that this one adds again.
        fingerprint: what shows that it is sent again, should it be lost.
        role: whether it is to be converted, or was derived by a conversion.
        doubts: the causes in its content (``store.doubts``).
        ward_labels: those of the ward on which a medicine was ordered. Ingest makes labels or a doubt of them.
    """

    patient: bytes
    categories: tuple[str, ...]
    sensitivities: tuple[str, ...] = ()
    days: tuple[int, int] = UNDATED
    amends: bytes | None = None
    not_about: tuple[str, ...] = ()
    guessed: tuple[str, ...] = ()
    withdraws: bool = False
    overrides: tuple[str, ...] = ()
    is_written_date: bool = False
    repeats: bytes | None = None
    fingerprint: Fingerprint = NO_FINGERPRINT
    role: ConversionRoleFlags = ConversionRoleFlags.NONE
    file_name: FileName = UNNAMED
    doubts: tuple[str, ...] = ()
    ward_labels: tuple[str, ...] = ()

    @property
    def year(self) -> int:
        """The year of the record; 0 if it is unknown or there are several."""
        first, last = (day // 10_000 for day in self.days)
        return first if first == last else 0


def causes_of_doubt(metadata: RecordMetadata) -> tuple[str, ...]:
    """Add ``V``, unless the node has given all labels to a broken document. Every exclusion covers that one anyway."""
    labels = {*metadata.sensitivities}
    is_stated = VERY_RESTRICTED in labels and not labels.issuperset(security_labels(UNREADABLE))
    return (*metadata.doubts, VERY_RESTRICTED) if is_stated else metadata.doubts


@dataclass(frozen=True, slots=True)
class UploadedRecord:
    """A record that was encrypted, stored and submitted for registration. ``size_bytes`` is the length of its content.

    ``transaction`` is None if the record was already here, so that nothing was done.
    """

    record: bytes
    transaction: bytes | None
    size_bytes: int


@dataclass(frozen=True, slots=True)
class PlannedRecord:
    """A new record that will be registered together with others: its description for the ledger, and its id."""

    kinds: Kinds
    tags: tuple[bytes, ...]
    record: bytes


@dataclass(frozen=True, slots=True)
class RecordRegistrationBatch:
    """New records of one patient that one transaction will register. The ledger accepts all of them or none."""

    patient: bytes
    salt: bytes
    planned: tuple[PlannedRecord, ...]


class GroupUpload(NamedTuple):
    """The records of a batch. ``keep`` stores their facts with them, so a resend after a crash finds them."""

    batch: RecordRegistrationBatch
    metadata_list: Sequence[RecordMetadata]
    contents: Sequence[bytes]
    keep: Callable[[], None]


class _EncryptedContent(NamedTuple):
    """A ciphertext that is not stored yet, its key, and what the ledger gets of it."""

    data_key: DataKey
    file: BlobWriter
    commitment: bytes
    pointer: bytes
    metadata: RecordMetadata


class UploadService:
    """Encrypts and stores new records, and submits their registration.

    Attributes:
        registrations: keeps them until the ledger has decided.
    """

    def __init__(self, context: MemberContext, vault: Vault, data_keys: DataKeyStore, labels: LabelTagService) -> None:
        """Continue with the records that were pending when the node stopped."""
        self._custodian = context.custodian
        self._ledger = context.ledger
        self._vault = vault
        self._data_keys = data_keys
        self._labels = labels
        self._abouts: dict[bytes, RecordMetadata] = {}
        self._held_back = dict[trio.lowlevel.Task, list[PendingRegistration]]()
        self._joint = JointWriter(data_keys.store)
        self.registrations = RecordRegistrationWorker(context, vault, data_keys, self._forget_abouts)

    def _forget_abouts(self, records: Iterable[bytes]) -> None:
        for record in records:
            self._abouts.pop(record, None)

    def undecided(self) -> tuple[bytes, ...]:
        """Return the records that the ledger may still register, also those from before this start."""
        return self.registrations.undecided()

    def pending_metadata(self, record: bytes) -> RecordMetadata | None:
        """Return a pending record's metadata; None unless it was submitted since this start."""
        return self._abouts.get(record)

    def transaction_of(self, record: bytes) -> bytes | None:
        """Return the transaction that registers a record, if the ledger has not decided about it yet."""
        return self.registrations.transaction_of(record)

    async def current_id(self, record: bytes) -> bytes:
        """Return a record's id on the ledger. It is another one if its first registration has expired."""
        if RECORDS.get(self._ledger.state, record):
            return record
        return await in_thread(current_record_id, self._data_keys, record, reads_only=True)

    async def upload(
        self,
        content: AsyncIterable[bytes],
        metadata: RecordMetadata,
        *,
        decide: Callable[[str, int], Awaitable[RecordMetadata | UploadedRecord]] | None = None,
        remember: Callable[[bytes], Awaitable[None]] | None = None,
        keep: Callable[[bytes], None] = lambda _: None,
        gather: Callable[[], Awaitable[None]] | None = None,
    ) -> UploadedRecord:
        """Encrypt a content into the vault, and submit its registration. This needs little memory for any length.

        ``decide`` gets the digest and the length of the whole content. It returns its metadata, or the result if
        nothing is to be stored. ``remember`` gets the record's id before the record is stored. ``keep`` gets it in the
        store's transaction. ``gather`` waits briefly for other records, so that small ones share a sync and a block.

        Raises:
            UploadError: the content is empty, or the node rejects the transaction.
            InvalidLabelError: a sensitivity is unknown.
            LabelKeyUnavailableError: the record needs labels, and no member can provide their key now.
            VaultFullError: no space is left.
        """
        metadata = self.complete_metadata(metadata)
        tags = await self._labels.for_record(metadata.patient, metadata.sensitivities)
        key = new_data_key()
        sealer = BlobSealer(key)
        digest = new_content_hasher()
        blob, file = self._begin(metadata)
        with file:
            await self._write(file, sealer, content, digest.update)
            if not sealer.size_bytes:
                raise UploadError("record.empty", "the record is empty")
            if decide:
                decided = await decide(digest.hexdigest(), sealer.size_bytes)
                if isinstance(decided, UploadedRecord):
                    return decided
                metadata = self.complete_metadata(decided)
                tags = await self._labels.for_record(metadata.patient, metadata.sensitivities)
            pointer = self._pointer(metadata, blob, sealer.size_bytes, sealer.commitment)
            payload = partial(self._registration, metadata, tags, sealer.commitment, pointer)
            # Only labels and corrections need the disk.
            registration = self.registrations.sign(await in_thread(payload) if tags or metadata.amends else payload())
            (record,) = registration.records
            with deferred_fsync():
                if metadata.amends:
                    note = partial(
                        _mark_correction, self._data_keys, record, metadata.amends, withdraws=metadata.withdraws
                    )
                    await in_thread(note)
                if remember:
                    await remember(record)
            encrypted = _EncryptedContent(DataKey(key, blob, 0), file, sealer.commitment, pointer, metadata)
            store = partial(self._store, [registration], [encrypted], partial(keep, record))
            await self._commit(store, [sealer.size_bytes], gather)
        await self._submit([registration], [metadata])
        return UploadedRecord(record, registration.transaction, sealer.size_bytes)

    async def _commit(
        self, store: Callable[[], None], sizes_bytes: Sequence[int], gather: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Store new records. Small ones share their commit with their wave, or with those that ``gather`` waits for."""
        gather = waves_of_this_run().gather if is_in_wave() else gather
        if gather and max(sizes_bytes) <= JOINT_BYTES_MAX and sum(sizes_bytes) <= _JOINT_GROUP_BYTES_MAX:
            await gather()
            await self._joint.write(store)
        else:
            await in_thread(store)

    async def _submit(
        self, registrations: Sequence[PendingRegistration], metadata_list: Sequence[RecordMetadata]
    ) -> None:
        self._abouts |= zip(_records_of(registrations), metadata_list, strict=True)
        if (held := self._held_back.get(trio.lowlevel.current_task())) is not None:
            self.registrations.note_new(*registrations)
            held += registrations
        else:
            await self._submit_now(registrations)

    async def _submit_now(self, registrations: Sequence[PendingRegistration]) -> None:
        if registrations and (rejection := await self.registrations.submit(*registrations)):
            raise UploadError(rejection.code, rejection.detail)

    @asynccontextmanager
    async def submitting_together(self) -> AsyncIterator[None]:
        """Submit this task's uploads only at the end, so that they share a block. Nothing may wait for them before.

        Raises:
            UploadError: the node rejects one of the transactions.
        """
        task = trio.lowlevel.current_task()
        self._held_back[task] = []
        try:
            yield
        finally:
            await self._submit_now(self._held_back.pop(task))

    async def plan(self, patient: bytes, metadata_list: Sequence[RecordMetadata]) -> list[RecordRegistrationBatch]:
        """Decide which new records of a patient one transaction registers together, and give them their ids.

        Raises:
            InvalidLabelError, LabelKeyUnavailableError: as for ``upload``.
        """
        distinct = dict.fromkeys(metadata.sensitivities for metadata in metadata_list)
        tags = {labels: await self._labels.for_record(patient, labels) for labels in distinct}
        return await in_thread(
            self._plan, patient, metadata_list, [tags[metadata.sensitivities] for metadata in metadata_list]
        )

    def _plan(
        self, patient: bytes, metadata_list: Sequence[RecordMetadata], tags: Sequence[tuple[bytes, ...]]
    ) -> list[RecordRegistrationBatch]:
        most = max_records_per_transaction(self._ledger.state, patient, self._custodian.member)
        most = min(most, REPEATED_MAX) if self._names_erased(metadata_list) else most
        labels = {each: self._rule_tags(patient, each) for each in {*tags}}
        stated = [
            (self._kinds(metadata, labels[each]), each) for metadata, each in zip(metadata_list, tags, strict=True)
        ]
        return _grouped(patient, self._custodian.service_key, stated, most)

    def _names_erased(self, metadata_list: Sequence[RecordMetadata]) -> bool:
        """Tell whether a record is added again, and the network's protocol version can show that in the trail."""
        can_name = version_in_force(self._ledger.state) >= DECLARED[RegisterRepeatingRecords].since
        return can_name and any(metadata.repeats for metadata in metadata_list)

    def _group_payload(
        self, group: RecordRegistrationBatch, metadata_list: Sequence[RecordMetadata], new_records: Sequence[NewRecord]
    ) -> RegisterRecords:
        if not self._names_erased(metadata_list):
            return RegisterRecords(group.patient, group.salt, tuple(new_records))
        records = (
            RepeatingRecord(**asdict(each), repeats=metadata.repeats)
            for each, metadata in zip(new_records, metadata_list, strict=True)
        )
        return RegisterRepeatingRecords(group.patient, group.salt, tuple(records))

    async def upload_groups(self, groups: Iterable[GroupUpload]) -> list[UploadedRecord]:
        """Encrypt the contents of planned records into the vault, and submit their transactions for the same block.

        Raises:
            UploadError, VaultFullError: as for ``upload``. A group is stored whole, or not at all.
        """
        stored = list[tuple[PendingRegistration, GroupUpload]]()
        try:
            for group in groups:
                stored.append((await self._store_group(group), group))
        finally:
            if stored:
                metadata_list = [each for _, group in stored for each in group.metadata_list]
                await self._submit([registration for registration, _ in stored], metadata_list)
        return [
            UploadedRecord(record, registration.transaction, len(content))
            for registration, group in stored
            for record, content in zip(registration.records, group.contents, strict=True)
        ]

    async def _store_group(self, group: GroupUpload) -> PendingRegistration:
        batch, metadata_list, contents, keep = group
        with ExitStack() as files:
            encrypted = await in_thread(
                lambda: [*map(partial(self._encrypt, files), metadata_list, contents, strict=True)]
            )
            new_records = [
                NewRecord(planned.kinds, planned.tags, each.commitment, each.pointer)
                for planned, each in zip(batch.planned, encrypted, strict=True)
            ]
            registration = self.registrations.sign(self._group_payload(batch, metadata_list, new_records))
            await self._commit(partial(self._store, [registration], encrypted, keep), [*map(len, contents)])
        return registration

    async def upload_corrections(
        self, metadata_list: Sequence[RecordMetadata], contents: Sequence[bytes], keep: Callable[[list[bytes]], None]
    ) -> list[UploadedRecord]:
        """Store corrections of different records with one sync, and submit them together, so that they share a block.

        The protocol has one transaction for each. ``keep`` gets their ids in the store's transaction.

        Raises the same errors as ``upload``.
        """
        tags = [await self._labels.for_record(each.patient, each.sensitivities) for each in metadata_list]

        def encrypt_and_sign() -> tuple[list[_EncryptedContent], list[PendingRegistration]]:
            completed = map(self.complete_metadata, metadata_list)
            parts = [*map(partial(self._encrypt, files), completed, contents, strict=True)]
            return parts, [
                self.registrations.sign(self._registration(each.metadata, its_tags, each.commitment, each.pointer))
                for its_tags, each in zip(tags, parts, strict=True)
            ]

        def keep_with_marks(versions: list[bytes]) -> None:
            for version, metadata in zip(versions, metadata_list, strict=True):
                assert metadata.amends, "each is a correction"
                _mark_correction(self._data_keys, version, metadata.amends, withdraws=metadata.withdraws)
            keep(versions)

        with ExitStack() as files:
            encrypted, registrations = await in_thread(encrypt_and_sign)
            keep_all = partial(keep_with_marks, _records_of(registrations))
            await self._commit(partial(self._store, registrations, encrypted, keep_all), [*map(len, contents)])
        await self._submit(registrations, [each.metadata for each in encrypted])
        return [
            UploadedRecord(each.records[0], each.transaction, len(content))
            for each, content in zip(registrations, contents, strict=True)
        ]

    def _encrypt(self, files: ExitStack, metadata: RecordMetadata, content: bytes) -> _EncryptedContent:
        """Write the ciphertext of one record under a temporary name. ``_store`` makes it permanent. This blocks."""
        if not content:
            raise UploadError("record.empty", "the record is empty")
        key = new_data_key()
        blob, file = self._begin(metadata)
        sealer = BlobSealer(key)
        files.enter_context(file).write(sealer.update(content) + sealer.finish())
        pointer = self._pointer(metadata, blob, len(content), sealer.commitment)
        return _EncryptedContent(DataKey(key, blob, 0), file, sealer.commitment, pointer, metadata)

    def _begin(self, metadata: RecordMetadata) -> tuple[bytes, BlobWriter]:
        self._data_keys.require_second_place()
        blob = new_blob_id(self._data_keys.digest, metadata.fingerprint)
        return blob, self._vault.begin_with_id(blob)

    def _pointer(self, metadata: RecordMetadata, blob: bytes, size_bytes: int, commitment: bytes) -> bytes:
        details = (
            pack_record_details(RecordCategoriesAndDates(metadata.categories, metadata.days)) | metadata.role.value
        )
        location = Location(details, blob, size_bytes, format_record_date(metadata.days))
        return self._data_keys.encrypt_pointer(location, commitment)

    def _registration(
        self, metadata: RecordMetadata, tags: tuple[bytes, ...], commitment: bytes, pointer: bytes
    ) -> RegisterRecord | RegisterRecordOfKinds | RegisterRecords | AmendRecord | AmendRecordOfKinds:
        """Return the payload that registers a record, in the form of the network's protocol version."""
        state = self._ledger.state
        before = RECORDS.get(state, metadata.amends) if metadata.amends else None
        if before is not None:
            # A correction keeps the labels of the record, unless they were wrong. Otherwise more people could read it.
            key = find_label_key(self._data_keys, metadata.patient) if metadata.not_about else None
            tags = tuple(sorted({*tags, *without_labels(before.tags, key, metadata.not_about)}))
        content = tags, commitment, pointer
        if version_in_force(state):
            labels = (
                load_record_classification(state, metadata.amends, before).labels if metadata.amends and before else ()
            )
            kinds = self._kinds(metadata, self._rule_tags(metadata.patient, tags, labels))
            if metadata.amends and before:
                return AmendRecordOfKinds(metadata.amends, kinds, *content)
            if version_in_force(state) < DECLARED[RegisterRecords].since:
                return RegisterRecordOfKinds(metadata.patient, kinds, *content)
            # The record's id then survives a new signature.
            return RegisterRecords(metadata.patient, random(SALT_BYTES), (NewRecord(kinds, *content),))
        category = metadata.categories[0]
        if metadata.amends is None or before is None:
            return RegisterRecord(metadata.patient, category, tags, metadata.year, commitment, pointer)
        return AmendRecord(metadata.amends, category, tags, metadata.year, commitment, pointer)

    def _rule_tags(self, patient: bytes, tags: tuple[bytes, ...], before: tuple[Group, ...] = ()) -> tuple[Group, ...]:
        """Return the tags by which rules name a record's labels. ``before``: those of the corrected record."""
        if not tags:
            return ()
        key = find_label_key(self._data_keys, patient)
        # Without the label key, no label can have been added. Then keep the labels of the corrected record.
        return consent_tags_by_sensitivity(tags, key, before) if key or marks_in(tags) else before

    def _kinds(self, metadata: RecordMetadata, labels: tuple[Group, ...]) -> Kinds:
        """Return the description of a record for the ledger."""
        first, last = (0 if day in UNDATED else day // 10_000 for day in metadata.days)
        return Kinds(metadata.categories, labels, first, last)

    def complete_metadata(self, metadata: RecordMetadata) -> RecordMetadata:
        """Leave out categories that the network's protocol version does not have.

        A correction keeps the categories and days of the record that it corrects. Otherwise more people could read it.
        """
        if metadata.categories:
            version = version_in_force(self._ledger.state)
            metadata = replace(metadata, categories=supported_categories(metadata.categories, version))
        before = RECORDS.get(self._ledger.state, metadata.amends) if metadata.amends else None
        if metadata.amends is None or before is None:
            return metadata
        kinds = load_record_classification(self._ledger.state, metadata.amends, before)
        known = RecordCategoriesAndDates(kinds.categories, possible_day_range(kinds))
        if is_member_or_successor(self._custodian.member, before.custodian, self._ledger.state):
            # The key of a predecessor may be missing.
            with suppress(SealError):
                known = read_record_categories_and_dates(
                    before, self._data_keys.locate(metadata.amends, before.pointer, before.commitment)
                )
        kept = [name for name in known.categories if name not in metadata.not_about]
        if "category" in metadata.overrides:
            kept = [name for name in kept if name == "genetics"]
        categories = metadata.categories
        if not {*kept} <= {*categories}:
            categories = sort_strictest_first((*categories, *kept)) if categories else tuple(kept)
        days = metadata.days if "date" in metadata.overrides else _spanning(known.days, metadata)
        return replace(metadata, categories=categories or ("document",), days=days)

    async def _write(
        self, file: BlobWriter, sealer: BlobSealer, content: AsyncIterable[bytes], listen: Callable[[bytes], None]
    ) -> None:
        waiting = bytearray()
        async for part in content:
            listen(part)
            waiting += sealer.update(part)
            if len(waiting) >= WRITE_BYTES:
                await in_thread(file.write, bytes(waiting))
                waiting.clear()
        waiting += sealer.finish()
        if sealer.size_bytes < WRITE_BYTES // 2:
            file.write(bytes(waiting))  # The writer keeps less than a chunk in memory.
        else:
            await in_thread(file.write, bytes(waiting))

    def _store(
        self,
        registrations: Sequence[PendingRegistration],
        parts: Sequence[_EncryptedContent],
        keep: Callable[[], None],
    ) -> None:
        is_complete = False
        try:
            with self._data_keys.store.transaction():
                for record, part in zip(_records_of(registrations), parts, strict=True):
                    self._data_keys.keep(record, part.data_key)
                    store_file_name(self._data_keys, record, part.data_key.key, part.metadata.file_name)
                    if causes := causes_of_doubt(part.metadata):
                        DoubtStore(self._ledger.state, self._data_keys).add(
                            part.metadata.patient, part.commitment, causes
                        )
                    part.file.keep()
                for registration in registrations:
                    self.registrations.store(registration)
                keep()
                is_complete = True
        except VaultError as error:
            # After any other failure of the commit, it may be on the disk. Then the large ciphertexts must stay.
            if not is_complete or isinstance(error, VaultFullError):
                for part in parts:
                    if part.file.is_kept_file:
                        with suppress(VaultError):
                            self._vault.remove(part.data_key.blob)
            raise


def _records_of(registrations: Iterable[PendingRegistration]) -> list[bytes]:
    return [record for each in registrations for record in each.records]


def _spanning(before: tuple[int, int], metadata: RecordMetadata) -> tuple[int, int]:
    """Return the days that span a record and its correction. A known end closes an open one."""
    if metadata.days == UNDATED or (metadata.is_written_date and before != UNDATED):
        return before
    first = min(filter(None, (before[0], metadata.days[0])), default=0)
    return first, metadata.days[1] if before[1] == DAY_MAX else max(before[1], metadata.days[1])


# --- Several records in one transaction -------------------------------------------------------------------------------


SALT_BYTES = 32
# Patient, salt and the lengths of what follows.
_CALL_BYTES = 80


def _grouped(
    patient: bytes, service_key: bytes, stated: Sequence[tuple[Kinds, tuple[bytes, ...]]], count_max: int
) -> list[RecordRegistrationBatch]:
    """Group new records of a patient by the transactions that will register them, in their order."""
    groups = []
    for places in _fitting([_record_bytes(*each) for each in stated], count_max):
        salt = random(SALT_BYTES)
        ids = joint_ids(service_key, salt, len(places))
        planned = (PlannedRecord(*stated[place], record) for place, record in zip(places, ids, strict=True))
        groups.append(RecordRegistrationBatch(patient, salt, tuple(planned)))
    return groups


def _record_bytes(kinds: Kinds, tags: tuple[bytes, ...]) -> int:
    """Return the maximum size of one record in a transaction."""
    return len(encode(NewRecord(kinds, tags, bytes(32), bytes(POINTER_BYTES_MAX))))


def _fitting(sizes_bytes: Sequence[int], count_max: int) -> Iterator[range]:
    """Yield the places of records that fit into one transaction, in their order."""
    first = 0
    used_bytes = _CALL_BYTES
    for place, size_bytes in enumerate(sizes_bytes):
        if place > first and (used_bytes + size_bytes > ARGUMENTS_BYTES_MAX or place - first == count_max):
            yield range(first, place)
            first = place
            used_bytes = _CALL_BYTES
        used_bytes += size_bytes
    if sizes_bytes:
        yield range(first, len(sizes_bytes))


# --- Records entered in error -----------------------------------------------------------------------------------------
# The ledger does not show which corrections withdraw a record as entered in error, so the node marks them.


def _mark_correction(data_keys: DataKeyStore, record: bytes, corrected: bytes, *, withdraws: bool) -> None:
    """Store whether a correction withdraws a record. Call it before the ledger can commit the correction.

    Raises:
        VaultFullError: nothing changed.
    """
    if withdraws or _BY_NEXT.open(data_keys).get(corrected):
        _WITHDRAWS.open(data_keys).put(record, b"\x01" if withdraws else b"\x00")


def is_entered_in_error_version(data_keys: DataKeyStore, record: bytes, corrected: bytes) -> bool:
    """Tell whether a correction says that the record was entered in error."""
    noted = _WITHDRAWS.open(data_keys).get(record)
    return (_BY_NEXT.open(data_keys).get(corrected) if noted is None else noted) == b"\x01"


def copy_entered_in_error_mark(data_keys: DataKeyStore, old: bytes, new: bytes) -> None:
    """Copy a correction's withdrawal mark to its new id."""
    if noted := _WITHDRAWS.open(data_keys).get(old):
        _WITHDRAWS.open(data_keys).put(new, noted)


def _previous_versions(merger: Merger) -> Iterable[tuple[bytes, bytes]]:
    return ((each, each) for record in merger.records for each in load_versions(merger.state, record)[:-1])


_WITHDRAWS = ValueFamily(
    "withdraws ",
    BY_RECORD,
    bytes,
    content="whether a correction says that its record was entered in error",
    on_damage="fail",
    at_merger=Merge(prefer_own),
    at_forget=PART_OF_RECORD,
    after_restore="backup",
)
# It does not name the correction, so a refused one also marked the next one.
_BY_NEXT = ValueFamily(
    "withdrawn by the correction of ",
    Key[bytes]("record", adopted=_previous_versions),
    bytes,
    content="like `withdraws`, as earlier releases stored it",
    on_damage="fail",
    at_merger=Merge(prefer_own),
    at_forget=PART_OF_RECORD,
    after_restore="backup",
)


def as_entered_in_error(content: bytes) -> bytes:
    """Return a resource in JSON with the status "entered in error". For any other content, return a line of text."""
    try:
        elements = msgspec.json.decode(decode_stored(content), type=dict[str, msgspec.Raw])
        kind = msgspec.json.decode(elements["resourceType"], type=str)
    except msgspec.DecodeError, ValueError, KeyError, RecursionError:
        kind = "Binary"
        elements = {}
    if kind == "Binary":
        return b"This record was entered in error."
    if kind not in _VERIFICATIONS:
        return msgspec.json.encode({**elements, "status": _IN_ERROR})
    # FHIR forbids a clinical status beside this one.
    elements.pop("clinicalStatus", None)
    coding = {"system": f"http://terminology.hl7.org/CodeSystem/{_VERIFICATIONS[kind]}", "code": _IN_ERROR}
    return msgspec.json.encode({**elements, "verificationStatus": {"coding": [coding]}})
