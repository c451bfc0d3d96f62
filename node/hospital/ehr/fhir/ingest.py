"""Ingests EHR resources as records, and withdraws those that the EHR has deleted.

The EHR's id identifies the record, as in a PUT. A resource's *name* is ``Type/id``. The target's ``copies``, or *copy
index*, map each name to its record, and to a digest of the content as the EHR sent it. The synchroniser skips a
resource whose digest is unchanged, so an empty digest makes it ingest that resource again.

* A resource enters the copy index only once the ledger has its record.
* A rejected resource becomes a sync problem, and blocks no other: a rejected batch is halved until the culprit is
  alone. An outage is raised instead, because nothing is wrong with the resources.
* A resource without its Binary or its Medication is stored anyway, with a problem and an empty digest.
* A resource that the patient's consent does not let this hospital add is remembered as ``denied``. The same content is
  not submitted again until her consents change.
* An *answer* is staff's decision about an unclear resource: the id of its record, or ``new``.
* A deleted resource is marked as entered in error. If it is another patient's, its earlier versions are blocked too.
* A *lost erasure* is an erased record whose keys for finding duplicates are lost too, such as after a restore. Ingest
  cannot recognise it, so a delivery names the lost erasures that it ``may_be``.

Example: the EHR sends a letter, but not its Binary. The letter is stored, and the chart has the problem
``source.part_missing``. The next pull ingests it again. If the Binary comes then, the record gets a new version.
"""

from base64 import b64decode
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec import Struct, structs

from caretrace.protocol.codes import category_of
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import REGISTERED_MAX
from node.formats.analysis.file_links import FileLink
from node.formats.analysis.identity_keys import (
    NO_IDENTITY_KEYS,
    deduplication_keys_of,
    deduplication_keys_of_content,
    dependency_order,
    hash_identifying_texts,
)
from node.formats.fhir.elements import FhirError, values_at, walk_objects
from node.formats.fhir.file_formats import parse_resource, read_file_as_resource
from node.formats.fhir.patient_matching import PatientReferenceMatcher, subject_references_of
from node.formats.fhir.search import DOCUMENT
from node.hospital.ehr.fhir.client import EhrClient
from node.hospital.ehr.fhir.file_checks import hash_of, why_contradicted
from node.hospital.ehr.fhir.linked_files import link_digest, make_binary
from node.hospital.ehr.fhir.patients import EhrPerson
from node.hospital.ehr.fhir.preparation import PreparedEhrResource, may_be_ccda, prepare_resources
from node.hospital.ehr.fhir.references import resource_digest
from node.hospital.ehr.fhir.replaced_server import pair_resources
from node.hospital.ehr.fhir.staff_names import StaffNameReader
from node.hospital.ehr.fhir.threads import run_ehr_request
from node.hospital.ehr.progress import SyncedResource, SyncedResourceIndex
from node.hospital.ehr.sync_problems import FAILED, LOST_ORIGINAL, SyncProblem, make_sync_problem
from node.hospital.ehr.sync_triggers import types_in_categories
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.threads import in_thread
from node.hospital.records.derivation.converter import RecordConverter
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.executor import COMMIT_S, IngestExecutor
from node.hospital.records.ingest.medicines import read_record_json
from node.hospital.records.ingest.planner import IngestEntryError, IngestError, IngestErrorKind, IngestItem
from node.hospital.records.ingest.request import EHR_SYSTEM, IngestComponents, IngestEntry, IngestOptions, IngestResult
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import RecordMetadata, UploadError
from node.hospital.records.labels.service import InvalidLabelError
from node.hospital.records.store.record_identity import DeliveryOptions
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.policy import UNDATED
from node.ledger.contracts.record_state import load_holders, members_with_valid_copy, require_record

# Staff's answer that an unclear resource is a record of its own.
NEW = "new"
NOT_PERMITTED = "record.not_permitted"
NO_FILE = b""
"""Stands for another person who has no chart here."""
PARCEL_BYTES_MAX = 8 << 20
_TRANSIENT = (IngestErrorKind.BUSY, IngestErrorKind.TIMED_OUT)
UNCLEAR = "record.unclear"
PART_MISSING = "source.part_missing"
_DENIED = "the patient is registered at another hospital, and their consent does not let this one add it"


class ChartSyncTarget(Struct, frozen=True, kw_only=True):
    """A chart being synchronised: its patient, the same person in the EHR, and its copy index.

    ``is_live``: the resources are the EHR's newest, whatever their times say. An export may be old.
    ``may_have_new_id``: the entries of ``copies`` that may come under another name, from a replaced server.
    """

    patient: bytes
    person: EhrPerson
    copies: SyncedResourceIndex
    answers: Mapping[str, str]
    is_live: bool
    may_have_new_id: Collection[str] = ()


class SyncResult(NamedTuple):
    """The ingest outcome of each accepted resource (``outcomes``), and the problems."""

    outcomes: dict[str, str]
    problems: list[SyncProblem]


class EhrIngester:
    """Ingests the resources of one member's EHR."""

    def __init__(self, components: IngestComponents, ehr: EhrClient) -> None:
        self._components = components
        self._ehr = ehr
        self._staff_names = StaffNameReader(ehr)
        self._ingest_service = IngestService(components)
        self._storing = IngestExecutor(components)

    async def ingest(self, target: ChartSyncTarget, resources: Mapping[str, bytes]) -> SyncResult:
        """Ingest resources by ``Type/id``, wait for the commit, and add them to the target's ``copies``.

        Binaries, linked files and Medications go into the resources that refer to them.

        Raises:
            IngestError, LabelKeyUnavailableError, VaultError: nothing is wrong with the resources; try again later.
        """
        sync_result = SyncResult({}, [])
        denied = {
            name for name, digest in target.copies.denied.items() if resource_digest(resources.get(name, b"")) == digest
        }
        sync_result.problems.extend(self.problem(name, NOT_PERMITTED, _DENIED) for name in denied)
        permitted = {name: each for name, each in resources.items() if name not in denied}
        if self._ehr.base and self._ehr.plan.reads_names:
            permitted = await run_ehr_request(self._staff_names.add_names, permitted)
        now_ms = self._components.wall_ms()
        ready, problems = await in_thread(prepare_resources, self._ehr, target.person, permitted, now_ms)
        sync_result.problems.extend(problems)
        if target.may_have_new_id:
            await in_thread(self._follow_new_ids, target, ready)
        for batch in _batches(ready):
            await self._deliver(target, batch, resources, sync_result)
        for place, problem in enumerate(sync_result.problems):
            if problem.kind == "DocumentReference" and problem.entry in resources:
                may_have_facts = await in_thread(may_be_ccda, resources[problem.entry])
                sync_result.problems[place] = structs.replace(problem, may_be_ccda=may_have_facts)
        # Deduplication may have found the records of further ones.
        entries = target.copies.entries
        found = {entries[name].record for name in sync_result.outcomes}
        for name in target.may_have_new_id:
            if name in entries and name not in resources and entries[name].record in found:
                del entries[name]
        return sync_result

    def _follow_new_ids(self, target: ChartSyncTarget, resources: Sequence[PreparedEhrResource]) -> None:
        """Give entries of the copy index the names that their resources have now. This blocks."""
        entries = target.copies.entries
        chart = IngestRecordLookup(self._components.fact_store, target.patient)
        kinds = {each.type for each in resources}
        candidates = entries.keys() & {*target.may_have_new_id} - {each.name for each in resources}
        old = {
            name: document.newest
            for name in sorted(candidates)
            if name.partition("/")[0] in kinds and (document := chart.document(entries[name].record))
        }
        new = {}
        for each in resources:
            if old and each.name not in entries:
                keys = deduplication_keys_of_content(
                    each.content, parse_resource(each.content), EHR_SYSTEM, each.source
                )
                new[each.name] = hash_identifying_texts(keys, chart.digest)
        for name, former in pair_resources(old, new).items():
            # Without a server, its delivery names the record.
            entries[name] = SyncedResource(digest="", record=entries.pop(former).record, server="")

    async def current_records(self, target: ChartSyncTarget, names: Sequence[str]) -> dict[str, str]:
        """Return the records of some copied resources, unless they are withdrawn or erased."""

        def find() -> dict[str, str]:
            chart = IngestRecordLookup(self._components.fact_store, target.patient)
            return {name: record for name in names if chart.current(record := target.copies.entries[name].record)}

        return await in_thread(find) if names else {}

    async def withdraw(self, patient: bytes, record: str, belongs_to: bytes | None = None, name: str = "") -> bool:
        """Mark a record as entered in error, and wait for the ledger. Return False if it was not current.

        If it ``belongs_to`` another patient, or to ``NO_FILE``, its earlier versions become unreadable too.
        If the resource's ``name`` is that of a former document of the record, its replacement stays.
        Raises the same errors as ``ingest``.
        """
        async with self._components.patient_locks.wait(patient):
            chart_records = await in_thread(IngestRecordLookup, self._components.fact_store, patient)
            document = await in_thread(chart_records.document, record)
            if document is None or document.is_erased or (document.newest.withdrawn and belongs_to is None):
                return False
            if (digest := chart_records.digest(name)) in document.former_documents:
                if belongs_to is not None:
                    await self._storing.block_former_document(chart_records, record, digest, belongs_to or None)
                return False
            if belongs_to is None:
                about = RecordMetadata(patient=patient, categories=(), withdraws=True)
                made, _ = await self._storing.register_again(chart_records, record, about) or (None, b"")
            else:
                made = await self._storing.withdraw_misfiled(chart_records, record, belongs_to or None)
        if made and made.transaction and (refusal := await self._refusal(made.transaction)):
            raise IngestError(IngestErrorKind.CONFLICT, *refusal)
        return made is not None

    def upgrade_documents(self, patient: bytes, copies: SyncedResourceIndex) -> None:
        """Have the documents in an index of release 0.11.1 compared again, because it ignored their status.

        Records that are erased or blocked, or that staff have changed, keep their form. This blocks.
        """
        names_by_record = defaultdict[str, list[str]](list)
        for name, entry in copies.entries.items():
            if name.startswith(f"{DOCUMENT}/") and not entry.is_withdrawn:
                names_by_record[entry.record].append(name)
        copies.sharing_documents = frozenset()
        if not names_by_record:
            return
        chart = IngestRecordLookup(self._components.fact_store, patient)
        for record, names in names_by_record.items():
            document = chart.document(record)
            if document is None or document.has_erased_version or document.newest.arrival == "amended":
                continue
            former = {name for name in names if chart.digest(name) in document.former_documents}
            is_withdrawn_by_staff = document.newest.withdrawn and former != {*names}
            if is_withdrawn_by_staff or self._components.holds.is_misfiled(chart.ids(record)[-1]):
                continue
            copies.sharing_documents |= former
            for name in names:
                copies.entries[name] = structs.replace(copies.entries[name], digest="")

    async def delivered_by(self, patient: bytes, mrns: Collection[str]) -> list[str]:
        """Return the records that were delivered under one of these MRNs, and under no other MRN of the chart."""

        def find() -> list[str]:
            known = self._components.mrn_index
            chart_records = IngestRecordLookup(self._components.fact_store, patient)
            named = self._components.provenance.digests(mrns)
            others = self._components.provenance.digests({*known.mrns_of(patient)} - {*mrns})
            records = [each.record for each in chart_records.documents()]
            deliveries = self._components.provenance.deliveries(
                [version for each in records for version in chart_records.ids(each)]
            )
            came_by = {each: deliveries.get(IdKind.RECORD.parse(each), frozenset()) for each in records}
            return [each for each in records if came_by[each] & named and not came_by[each] & others]

        return await in_thread(find) if mrns else []

    def is_frozen(self, patient: bytes) -> bool:
        """Tell whether a chart is frozen: an impostor with its key would see each new category. This blocks."""
        return self._components.holds.is_frozen(patient)

    async def lost_erasures(self, patient: bytes) -> list[str]:
        """Return a chart's erased records whose identity keys are lost, so that ingest cannot recognise them."""
        known = self._components.fact_store
        lost = await in_thread(lambda: known.lost.for_patient(patient, known.index_of(patient)))
        return [known.first_of(each) for each in lost if known.is_erased(each)]

    async def lost_originals(self, patient: bytes, kinds: Collection[str]) -> list[SyncProblem]:
        """Report the lost records of some types that the EHR has not sent again, while another member serves a copy.

        The EHR may have corrected or moved their resources, whose ids are lost too. So readers must be warned.
        """
        known = self._components.fact_store
        lost = await in_thread(lambda: known.lost.for_patient(patient, known.index_of(patient)))
        state = self._components.ledger.state
        problems = list[SyncProblem]()
        for version, summary in lost.items():
            holders = load_holders(state, version, require_record(state, version))
            if len(members_with_valid_copy(state, version, holders)) > 1 and not known.is_erased(version):
                record = IdKind.RECORD.id(version)
                detail = (
                    "it is lost here, and the EHR has not sent it again, but another hospital serves a copy. Fetch it, "
                    "so that the next sync can compare it with the EHR: caretrace vault verify --fetch"
                )
                concerned = types_in_categories(summary.categories, kinds)
                problems += (self.problem(f"{kind}/{record}", LOST_ORIGINAL, detail) for kind in concerned)
        return problems

    def fetched_back(self, target: ChartSyncTarget, kinds: Collection[str]) -> dict[str, str]:
        """Return the recovered records that refer to the EHR's Patient, but that the copy index lacks. This blocks."""
        components = self._components
        known = components.fact_store
        versions = [each for each, facts in known.fetched_back(target.patient).items() if facts.type in kinds]
        if not versions:
            return {}
        chart = IngestRecordLookup(known, target.patient)
        indexed = {each.record for each in target.copies.entries.values()}
        found = {}
        for version in versions:
            record = known.first_of(version)
            if record in indexed or version not in chart.current(record):
                continue
            content = read_record_json(components.ledger, components.held, version)
            resource = read_file_as_resource(content) if content else None
            if resource and "id" in resource and _refers_to(target.person, resource):
                found[f"{resource['resourceType']}/{resource['id']}"] = record
        return found

    def stored_files(self, target: ChartSyncTarget, name: str, links: Mapping[str, FileLink]) -> dict[str, bytes]:
        """Return as Binaries those of some files that a resource's record has from the same links. This blocks."""
        entry = target.copies.entries[name]
        components = self._components
        versions = IngestRecordLookup(components.fact_store, target.patient).current(entry.record)
        content = read_record_json(components.ledger, components.held, versions[0]) if versions else None
        resource = (content and read_file_as_resource(content)) or {}
        # The record does not say which of its labels have come from a Binary.
        labels = {"meta": {"security": found}} if (found := [*values_at(resource, "meta.security")]) else {}
        binaries = dict[str, bytes]()
        for attachment in (each for _, each in walk_objects(resource) if isinstance(each.get("data"), str)):
            with suppress(ValueError):  # Only an attachment has base64 there.
                file = b64decode(attachment["data"])
                for part, link in links.items():
                    is_same = (entry.files[part].link, entry.files[part].hash) == (link_digest(link), hash_of(file))
                    if is_same and not why_contradicted(link, file):
                        binaries[part] = make_binary(
                            str(attachment.get("contentType", "")), attachment["data"], **labels
                        )
        return binaries

    async def unreadable(self, target: ChartSyncTarget, names: Collection[str]) -> list[str]:
        """Decrypt the current records of some copied resources. Return those whose record is lost or damaged."""

        def find() -> list[str]:
            chart_records = IngestRecordLookup(self._components.fact_store, target.patient)
            lost = self._components.fact_store.lost
            return [
                name
                for name in names
                if any(map(lost.is_unreadable, chart_records.current(target.copies.entries[name].record)))
            ]

        return await in_thread(find)

    async def find(self, name: str, server: str, system: str) -> list[tuple[bytes, str]]:
        """Return patient and record of a resource that came from a server, or without one from a system."""
        known = self._components.fact_store
        kind, _, own_id = name.partition("/")
        facts = deduplication_keys_of(
            {"resourceType": kind, "id": own_id}, system, f"{server}/{name}" if server else ""
        )
        records = await in_thread(
            lambda: known.find_in_all_charts(hash_identifying_texts(facts, known.data_keys.digest))
        )
        entries = ((RECORDS.get(self._components.ledger.state, each), each) for each in records)
        return [(entry.patient, known.first_of(record)) for entry, record in entries if entry]

    def problem(self, entry: str, code: str, detail: object, candidates: Sequence[str] = ()) -> SyncProblem:
        """Return a problem that is found now."""
        return make_sync_problem(entry, code, detail, self._components.wall_ms(), candidates)

    async def _deliver(
        self,
        target: ChartSyncTarget,
        batch: Sequence[PreparedEhrResource],
        resources: Mapping[str, bytes],
        sync_result: SyncResult,
    ) -> None:
        """Ingest a batch. If it is rejected, bisect it."""
        erased = await self.lost_erasures(target.patient)
        unknown = {*erased} - {each.record for each in target.copies.entries.values()} if erased else set()
        options = IngestOptions(continues_on_error=True, patient_mrns=target.copies.numbers)
        try:
            entries = [
                _entry(target, each, erased, unknown - target.copies.erasures_ruled_out(each.name, resources))
                for each in batch
            ]
            made = await self._ingest_service.ingest(entries, options)
        except (IngestError, FhirError, IngestEntryError, UploadError, InvalidLabelError, VaultError) as error:
            # A letter that waits for the vault's files holds up no other resource.
            if isinstance(error, VaultError) and not error.is_of_files:
                raise
            if isinstance(error, IngestError) and error.kind in _TRANSIENT:
                raise
            if isinstance(error, UploadError) or error.code.startswith("tx."):  # No transaction is accepted.
                raise IngestError(IngestErrorKind.BUSY, error.code, str(error)) from None
            if len(batch) == 1:
                code = FAILED if isinstance(error, VaultError) else error.code
                sync_result.problems.append(self.problem(batch[0].name, code, error))
                return
            await self._deliver(target, batch[: len(batch) // 2], resources, sync_result)
            await self._deliver(target, batch[len(batch) // 2 :], resources, sync_result)
            return
        transactions = {each.deposited.transaction for each in made if each.deposited}
        refusals = {each: await self._refusal(each) for each in transactions if each}
        for resource, filed in zip(batch, made, strict=True):
            if refusal := refusals.get(filed.deposited.transaction or b"") if filed.deposited else None:
                sync_result.problems.append(self.problem(resource.name, *refusal))
                if refusal[0] == NOT_PERMITTED:
                    target.copies.denied[resource.name] = resource_digest(resources[resource.name])
            else:
                await self._redact_allergy(resource, filed)
                self._record_result(target, resource, filed, resource_digest(resources[resource.name]), sync_result)

    async def _redact_allergy(self, resource: PreparedEhrResource, result: IngestResult) -> None:
        """Wait for a sensitive allergy's redacted copy, so that the gap ``copying`` does not end before it is there."""
        if resource.type == "AllergyIntolerance" and resource.classification.guessed_labels and result.deposited:
            try:
                await RecordConverter(self._components).convert(result.deposited.record)
            except UploadError as error:
                raise IngestError(IngestErrorKind.BUSY, error.code, str(error)) from None

    def _record_result(
        self,
        target: ChartSyncTarget,
        resource: PreparedEhrResource,
        result: IngestResult,
        digest: str,
        sync_result: SyncResult,
    ) -> None:
        # This ``answer`` is ingest's verdict (``IdentityVerdict`` in ``record_identity``), not staff's decision. With
        # ``ask``, ingest cannot tell which record the resource belongs to. With ``erased``, its record was erased.
        if result.answer == "ask":
            sync_result.problems.append(self.problem(resource.name, UNCLEAR, result.why, result.candidates))
            return
        if resource.missing_part and result.answer != "erased":
            digest = ""
            detail = f"it was ingested without {resource.missing_part}"
            sync_result.problems.append(self.problem(resource.name, PART_MISSING, detail))
        sync_result.outcomes[resource.name] = result.answer
        if target.copies.sharing_documents:
            target.copies.sharing_documents -= {resource.name}
        is_gone = resource.classification.is_withdrawn or result.answer == "erased"
        target.copies.entries[resource.name] = SyncedResource(
            digest=digest,
            record=result.first,
            server=target.person.server,
            is_withdrawn=is_gone,
            patient=resource.patient,
        )

    async def _refusal(self, transaction: bytes) -> tuple[str, str] | None:
        """Wait for a transaction. Return why the ledger has refused it, or None."""
        refusal = await await_acceptance_or_refusal(
            self._components.ledger, self._components.commits, transaction, COMMIT_S
        )
        if refusal and refusal[0].startswith("tx."):
            raise IngestError(IngestErrorKind.TIMED_OUT, *refusal)
        return refusal


def _refers_to(person: EhrPerson, resource: dict[str, Any]) -> bool:
    """Tell whether a resource names its patient by the EHR's id. Other senders use the MRN too."""
    names = PatientReferenceMatcher(frozenset(person.ids))
    return any(names.judge(named, {}) == "this" for _, named in subject_references_of(resource))


def _batches(resources: Sequence[PreparedEhrResource]) -> Iterator[list[PreparedEhrResource]]:
    """Yield resources in groups for one transaction each. A resource follows those that it refers to."""
    batch = list[PreparedEhrResource]()
    size_bytes = 0
    for each in (resources[place] for place in dependency_order(resources)):
        if batch and (len(batch) == REGISTERED_MAX or size_bytes + len(each.content) > PARCEL_BYTES_MAX):
            yield batch
            batch = []
            size_bytes = 0
        batch.append(each)
        size_bytes += len(each.content)
    if batch:
        yield batch


def _entry(
    target: ChartSyncTarget, resource: PreparedEhrResource, erased: Collection[str], may_be: set[str]
) -> IngestEntry:
    """``erased`` are the chart's lost erasures. The resource ``may_be`` some of them."""
    filed = resource.classification
    answer = target.answers.get(resource.name, "")
    first, last = (int(day.replace("-", "") or 0) for day in (filed.first_day, filed.last_day))
    about = RecordMetadata(
        patient=target.patient,
        categories=tuple(filter(None, map(category_of, filed.categories))),
        sensitivities=filed.labels,
        days=(first, last) if first else UNDATED,
        guessed=filed.guessed_labels,
    )
    before = target.copies.entries.get(resource.name)
    # After the EHR has moved to another address, only this list knows that its ids are still the same.
    record = before.record if before and (before.server != target.person.server or before.record in erased) else ""
    how = DeliveryOptions(
        put="id",
        record=record if answer in ("", NEW) else answer,
        is_new=answer == NEW,
        is_checked=target.is_live,
        may_be=frozenset(may_be),
        gets_own_record=resource.name in (target.copies.sharing_documents or ()),
    )
    delivery = IngestItem(content=resource.content, resource=None, facts=NO_IDENTITY_KEYS, about=about, how=how)
    return IngestEntry(delivery, EHR_SYSTEM, resource.source, converts=True)
