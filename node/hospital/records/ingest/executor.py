"""Executes an ingest plan: stores new versions through ``uploads``, with their facts, links and labels.

``planner`` explains the plan's terms. A record is named by its first version, and ``ids`` maps the planned names of new
records to their real ids. *Facts* are the keys by which duplicates are found. The order of work is:

1. Register the new records. From protocol version 2 on they share transactions, and their ids are known before they are
   encrypted, so their contents can refer to each other.
2. Register the corrections. Each names the version that it replaces, so it first waits until the ledger has that one.
3. *Tighten* the stored records that now lack a label or a category.
4. Remember the new names under which known contents came.
5. Withdraw a moved record from its old chart, but only once the ledger has the new record. Otherwise a refusal would
   leave neither patient with it.
6. Mark the documents that were replaced as superseded.

A registered version never changes. So tightening, superseding and withdrawing all *register again*: they add a version
with a stored content, and with other metadata or a mark. A *misfiled* record is another patient's. Its versions are
also blocked, because a withdrawal alone leaves the earlier ones readable.

A version's facts and links are stored before the ledger can register it. So no record is readable while the node does
not know which exclusions cover it. Most transactions are not awaited here: the caller gets them in the results.

Example: a new report with the label ``HIV`` refers to a stored result without labels. Step 1 adds the report. Step 3
gives the result a second version, with the same content and that label.
"""

import logging
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice

from msgspec.structs import replace as changed

from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import REGISTERED_MAX, RegisterRecords
from caretrace.protocol.refusals import refusal_of
from node.formats.analysis.identity_keys import (
    DeduplicationKeys,
    hash_identifying_texts,
    replace_references_with_records,
)
from node.formats.analysis.isolated import analyse
from node.formats.analysis.search_fields import search_fields_of, search_fields_without_facts
from node.formats.analysis.unsearchable import ALL_KINDS
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.threads import in_thread
from node.hospital.records.ingest.chart_view import PLANNED, IngestRecordLookup
from node.hospital.records.ingest.classification import UNRECOGNISED
from node.hospital.records.ingest.fact_store import record_reference
from node.hospital.records.ingest.planner import (
    ADDING,
    CORRECTING,
    REPEATING,
    IngestError,
    IngestErrorKind,
    IngestPlan,
    IngestStep,
    with_labels,
)
from node.hospital.records.ingest.replaced_documents import as_superseded, find_wrong_statuses
from node.hospital.records.ingest.request import IngestComponents, IngestResult, as_chunks
from node.hospital.records.ingest.uploads import GroupUpload, RecordMetadata, UploadedRecord, as_entered_in_error
from node.hospital.records.store.derivation_table import ConversionRoleFlags, read_row_unless_damaged
from node.hospital.records.store.file_names import find_file_name
from node.hospital.records.store.id_checks import NO_FINGERPRINT, Fingerprint, compared_content
from node.hospital.records.store.identity_index import VersionDeduplicationFacts
from node.hospital.records.store.record_identity import find_wrongly_merged_versions, is_sent_document
from node.hospital.vault.store import deferred_fsync
from node.ledger.contracts.entries import RECORDS, RecordEntry
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import load_versions

log = logging.getLogger("caretrace.custody")

COMMIT_S = 20.0
"""How long a correction waits until the ledger has the record that it corrects."""
# A version keeps its last ``ALIASES_MAX`` further addresses. With more than ``NAMES_MAX`` names, it gets no new ones.
ALIASES_MAX = 4
NAMES_MAX = 128

Ids = dict[str, str]
"""The records that were added, by their planned ids."""


class IngestExecutor:
    """Executes an ingest plan. The caller must hold the patient's lock."""

    def __init__(self, components: IngestComponents) -> None:
        self._components = components
        self._known = components.fact_store
        self._uploads = components.uploads

    async def execute(self, plan: IngestPlan, streamed: UploadedRecord | None = None) -> list[IngestResult]:
        """Store everything, and return the result of each step. ``streamed``: the only step's content is stored.

        Raises:
            IngestError: the ledger has not registered a record in time that is to be corrected.
            UploadError, InvalidLabelError, LabelKeyUnavailableError, VaultError: as for ``UploadService.upload``.
        """
        ids = Ids()
        made = dict[int, UploadedRecord]()
        if streamed and streamed.transaction:
            made[0] = streamed
            ids |= {step.record: IdKind.RECORD.id(streamed.record) for step in plan.steps if step.record[0] == PLANNED}
        else:
            made |= await self._add_new(plan, ids)
            for steps in _correction_batches(plan):
                made |= zip(steps, await self._correct(plan, [*steps.values()], ids), strict=True)
        await self._link(plan, ids)
        stricter = await self._tighten(plan, ids)
        if any(step.decision.verdict in REPEATING for step in plan.steps):
            await in_thread(self._note_repeats, plan, ids)
        size_bytes = streamed.size_bytes if streamed else 0
        filed = [
            self._filed(plan, step, ids, made.get(place), stricter, size_bytes) for place, step in enumerate(plan.steps)
        ]
        for step, each in zip(plan.steps, filed, strict=True):
            await self._withdraw_moved(plan, step, each.deposited)
        documents = [step.record for step in plan.steps if step.record and is_sent_document(step.delivery.facts)]
        if documents:
            await self.follow_replacements(plan.chart_records.patient, [ids.get(each, each) for each in documents])
        return filed

    async def follow_replacements(self, patient: bytes, documents: Sequence[str]) -> None:
        """Mark what some changed documents replace as superseded, and let count again what they no longer replace.

        It can be repeated after an interruption. Raises the errors of ``execute``.
        """

        def find() -> tuple[IngestRecordLookup, list[str]]:
            chart = IngestRecordLookup(self._known, patient)
            return chart, find_wrong_statuses(chart, documents)

        chart, wrong = await in_thread(find)
        if not wrong:
            return
        # The ledger may yet refuse a replacement. Each is looked up after the wait before it, which may have ended it.
        pending = (self._uploads.transaction_of(version) for record in documents for version in chart.ids(record))
        for transaction in filter(None, pending):
            if not await self._components.commits.wait_for(transaction, COMMIT_S):
                raise IngestError(IngestErrorKind.TIMED_OUT, "tx.not_committed", "the document is not registered yet")
        chart, wrong = await in_thread(find)
        for made in filter(None, [await self._change_status(chart, record) for record in wrong]):
            await self._require_registered(made)

    async def _change_status(self, chart: IngestRecordLookup, record: str) -> UploadedRecord | None:
        """Supersede a current document, or give a superseded one its sender's content again."""
        newest = await self.newest(chart, record)
        versions = await in_thread(chart.versions, record)
        as_sent = [each for each, known in versions.items() if known.facts and not known.facts.superseded_by]
        if not as_sent or not await in_thread(self._may_copy, as_sent[-1]):
            log.warning("document %s keeps its status, because its content is erased, blocked or lost", record)
            return None
        metadata = RecordMetadata(patient=chart.patient, categories=())
        done = await self.register_again(
            chart, record, metadata, content_of=as_sent[-1], supersedes=as_sent[-1] == newest
        )
        return done[0] if done else None

    def _may_copy(self, version: bytes) -> bool:
        is_closed = self._known.is_erased(version) or self._components.holds.is_misfiled(version)
        return not (is_closed or self._known.lost.is_unreadable(version))

    def dry_run(self, plan: IngestPlan) -> list[IngestResult]:
        """Return the result of each step without storing anything."""
        return [self._filed(plan, step, {}, None, {}, 0) for step in plan.steps]

    async def prepare(self, plan: IngestPlan, step: IngestStep, ids: Mapping[str, str] | None = None) -> RecordMetadata:
        """Return the metadata of a step's new version. A correction waits until the ledger has its record."""
        if step.decision.verdict in CORRECTING:
            newest = await self.newest(plan.chart_records, (ids or {}).get(step.record, step.record))
            step.metadata = replace(step.metadata, amends=newest)
        return step.metadata

    async def store_facts(self, plan: IngestPlan, step: IngestStep, ids: Ids, version: bytes) -> None:
        """Store the facts and the links of a step's new version, before the ledger can register it."""
        await in_thread(self._keep, plan, step, version, ids)
        await self._link_new(plan, step, ids, version)

    async def _link_new(self, plan: IngestPlan, step: IngestStep, ids: Ids, version: bytes) -> None:
        await self._link(
            plan, ids | ({step.record: IdKind.RECORD.id(version)} if step.decision.verdict in ADDING else {})
        )

    async def _link(self, plan: IngestPlan, ids: Ids) -> None:
        """Store which records are excluded together, as far as they have ids yet."""
        parts = dict[bytes, list[bytes]]()
        for link in [*plan.part_links]:
            whole, part = (ids.get(each, each) for each in link)
            if not whole.startswith(PLANNED) and not part.startswith(PLANNED):
                parts.setdefault(IdKind.RECORD.parse(whole), []).append(IdKind.RECORD.parse(part))
                plan.part_links.remove(link)
        await self._components.part_links.link(plan.chart_records.patient, parts)

    def _keep(self, plan: IngestPlan, step: IngestStep, version: bytes, ids: Mapping[str, str]) -> None:
        """Store the facts of a step's new version. This blocks on the disk."""
        first = IdKind.RECORD.id(version) if step.decision.verdict in ADDING else ids.get(step.record, step.record)
        lifted = frozenset(map(plan.chart_records.digest, plan.topics[step.record].lifted))
        lifted |= self._known.lifted_in(step.delivery.resource)
        with self._known.data_keys.store.transaction():
            self._known.keep_new(
                version, VersionDeduplicationFacts(plan.chart_records.patient, first, plan.facts(step, ids), lifted)
            )
        resource = step.delivery.resource
        # Of other contents, ``resource`` may be only an outline, or a translation. A FHIR document's references count,
        # and ``resource`` does not have those that are stored.
        is_as_stored = step.delivery.content.startswith(b"{") and (resource or {}).get("resourceType") != "Composition"
        is_whole = is_as_stored or ConversionRoleFlags.ORIGINAL in step.metadata.role
        if resource and is_whole and resource["resourceType"] in (*ALL_KINDS, "Composition"):
            self._components.held.just_ingested.put(version, analyse(search_fields_without_facts, resource, ()))
        elif step.delivery.original and step.decision.verdict in ADDING:  # It is a message.
            self._components.held.just_ingested.put(version, search_fields_of(resource, step.metadata.categories))
        if step.delivery.original:
            self._components.held.keep_parsed(version, step.delivery.original)

    def version_number(self, first: str, version: bytes) -> int:
        """Return the position of a version, from 1. A pending version is the next one."""
        state = self._components.ledger.state
        raw = IdKind.RECORD.parse(first)
        versions = [*dict.fromkeys((*load_versions(state, raw), version))]
        return versions.index(version) + 1

    async def register_again(
        self,
        chart_records: IngestRecordLookup,
        record: str,
        metadata: RecordMetadata,
        *,
        content_of: bytes | None = None,
        version_facts: VersionDeduplicationFacts | None = None,
        supersedes: bool = False,
    ) -> tuple[UploadedRecord, bytes] | None:
        """Correct a record with a stored content: by default its own. Return the new version and the one before it.

        ``content_of`` is the version whose content and facts are used. ``version_facts`` replaces those facts. If
        ``metadata`` withdraws the record, the content is marked as entered in error. Return None if the content is not
        this member's, or the record is erased. With ``supersedes``, the content is marked as superseded.
        """
        newest = await self.newest(chart_records, record)
        version = content_of or newest
        if metadata.withdraws and not version_facts:
            version = await in_thread(self._find_withdrawable, chart_records, record, version)
        entry = RECORDS.get(self._components.ledger.state, version)
        version_facts = version_facts or await in_thread(self._known.find, version)
        if entry is None or version_facts is None or version_facts.facts is None or self._known.is_erased(newest):
            return None
        facts = version_facts.facts
        content = self._content(version)
        if metadata.withdraws and not facts.withdrawn:
            content = self._marked_content(version, entry, as_entered_in_error)
            # ``DerivationTable.sources_of`` reads the digest behind the space.
            facts = changed(facts, content=f"withdrawn {facts.content}", withdrawn=True, corrects=True)
        elif supersedes:
            content = self._marked_content(version, entry, as_superseded)
            facts = changed(facts, superseded_by="replacement")
        again = changed(version_facts, first=record, facts=facts)
        # If this version is lost, a resend of the sender's content must not undo the node's mark.
        is_marked = facts.withdrawn or facts.superseded_by == "replacement"
        # The same content has the same codes, also after the earlier version's erasure.
        codes = await in_thread(self._components.held.doubts.codes_of, entry.commitment, reads_only=True)
        metadata = replace(
            metadata,
            doubts=metadata.doubts if metadata.not_about else (*metadata.doubts, *codes),
            amends=newest,
            withdraws=facts.withdrawn,
            role=self._components.held.derivations.role_of(entry),
            fingerprint=NO_FINGERPRINT if is_marked else Fingerprint(content=compared_content(facts)),
        )
        if not metadata.withdraws:
            metadata = await self.with_file_name_of(version, metadata)
        made = await self._uploads.upload(
            content, metadata, remember=lambda new: in_thread(self._known.keep, new, again)
        )
        return made, newest

    async def with_file_name_of(self, version: bytes, metadata: RecordMetadata) -> RecordMetadata:
        """Let a content that is registered again keep the file name of its stored version."""
        file_name = await in_thread(find_file_name, self._known.data_keys, version, reads_only=True)
        return replace(metadata, file_name=file_name)

    async def _marked_content(
        self, version: bytes, entry: RecordEntry, mark: Callable[[bytes], bytes]
    ) -> AsyncIterator[bytes]:
        _, size_bytes = await in_thread(self._components.held.blob_and_size_of, version, entry)
        whole = b"" if size_bytes > RESOURCE_BYTES_MAX else b"".join([piece async for piece in self._content(version)])
        async for chunk in as_chunks(await in_thread(mark, whole)):
            yield chunk

    def _find_withdrawable(self, chart_records: IngestRecordLookup, record: str, version: bytes) -> bytes:
        """Return a version, or an earlier one of a derived record if it is lost. A withdrawal needs some content."""
        if version not in self._known.lost.for_patient(chart_records.patient, chart_records.stored):
            return version
        earlier = self.find_substitute(chart_records, record, version) or version
        role = self._components.held.derivations.role_of(RECORDS.get(self._components.ledger.state, earlier))
        return earlier if ConversionRoleFlags.DERIVED in role else version

    def find_substitute(self, chart_records: IngestRecordLookup, record: str, lost_version: bytes) -> bytes | None:
        """Return the earlier version whose content the withdrawal of a lost one may copy. This blocks on the disk."""
        earlier = next(filter(self._known.data_keys.has, reversed(chart_records.versions(record))), None)
        if earlier is None:
            return None
        kept, lost = (RECORDS.get(self._components.ledger.state, each) for each in (earlier, lost_version))
        # The copy gets the labels of the lost version, so those must cover it.
        return earlier if kept and lost and {*kept.tags} <= {*lost.tags} else None

    async def register_as_new(
        self, version: bytes, version_facts: VersionDeduplicationFacts, metadata: RecordMetadata, is_excluded: bool
    ) -> None:
        """Register the content of a version as a new record, and wait for its commit.

        If the old record is excluded (``is_excluded``), the exclusion also covers the new one.

        Raises:
            IngestError: the ledger has refused it, or has not decided in time.
        """
        assert version_facts.facts is not None, "the caller has compared its facts"
        names = version_facts.facts.names - {self._known.data_keys.digest(record_reference(IdKind.RECORD.id(version)))}
        apart = changed(version_facts, facts=changed(version_facts.facts, names=names))

        async def remember(new: bytes) -> None:
            await in_thread(self._known.keep_new, new, changed(apart, first=IdKind.RECORD.id(new)))
            if is_excluded:
                await self._components.part_links.link(
                    version_facts.patient, {IdKind.RECORD.parse(version_facts.first): [new]}
                )

        metadata = await self.with_file_name_of(version, metadata)
        made = await self._uploads.upload(self._content(version), metadata, remember=remember)
        await self._require_registered(made)

    async def _content(self, version: bytes) -> AsyncIterator[bytes]:
        entry = RECORDS.get(self._components.ledger.state, version)
        assert entry is not None, "the caller has found the record"
        pieces = await in_thread(self._components.held.content, version, entry)
        while (piece := await in_thread(lambda: next(pieces, None))) is not None:
            yield piece

    async def _add_new(self, plan: IngestPlan, ids: Ids) -> dict[int, UploadedRecord]:
        """Register the new records, and add their ids to ``ids``. Return them by the positions of their steps."""
        left = [(place, step) for place, step in enumerate(plan.steps) if step.decision.verdict in ADDING]
        made = dict[int, UploadedRecord]()
        is_joint = version_in_force(self._components.ledger.state) >= DECLARED[RegisterRecords].since
        if not is_joint or (len(plan.steps) == 1 and not plan.steps[0].metadata.repeats):
            for place, step in left:
                made[place] = await self._take(plan, step, ids)
                ids[step.record] = IdKind.RECORD.id(made[place].record)
            return made
        abouts = [self._uploads.complete_metadata(step.metadata) for _, step in left]
        groups = await self._uploads.plan(plan.chart_records.patient, abouts) if left else []
        planned = [each.record for group in groups for each in group.planned]
        ids |= {step.record: IdKind.RECORD.id(record) for (_, step), record in zip(left, planned, strict=True)}
        if groups:
            with deferred_fsync():  # They are durable once the records are.
                await self._link(plan, ids)
        uploads = list[GroupUpload]()
        steps_left = (step for _, step in left)
        abouts_left = iter(abouts)
        for group in groups:
            steps = [*islice(steps_left, len(group.planned))]
            contents = [replace_references_with_records(step.delivery.content, plan.links(step, ids)) for step in steps]
            keep = partial(self._keep_all, plan, steps, ids, *(each.record for each in group.planned))
            uploads.append(GroupUpload(group, [*islice(abouts_left, len(steps))], contents, keep))
        return dict(zip((place for place, _ in left), await self._uploads.upload_groups(uploads), strict=True))

    def _keep_all(self, plan: IngestPlan, steps: Sequence[IngestStep], ids: Ids, *versions: bytes) -> None:
        """Store the facts of the steps' new versions, and the MRNs under which they arrived."""
        for step, version in zip(steps, versions, strict=True):
            self._keep(plan, step, version, ids)
        self._components.provenance.keep_delivery(versions, plan.patient_mrns)

    async def _correct(self, plan: IngestPlan, steps: Sequence[IngestStep], ids: Ids) -> list[UploadedRecord]:
        """Register new versions of different records."""
        if len(steps) == 1:  # It may share its sync with other requests.
            return [await self._take(plan, steps[0], ids)]
        metadata_list = [await self.prepare(plan, step, ids) for step in steps]
        contents = [replace_references_with_records(step.delivery.content, plan.links(step, ids)) for step in steps]
        with deferred_fsync():  # They are durable once the corrections are.
            await self._link(plan, ids)
        made = await self._uploads.upload_corrections(
            metadata_list, contents, lambda versions: self._keep_all(plan, steps, ids, *versions)
        )
        await in_thread(self._end_denials, metadata_list)
        return made

    async def _take(self, plan: IngestPlan, step: IngestStep, ids: Ids) -> UploadedRecord:
        """Register one new version in a transaction of its own."""
        metadata = await self.prepare(plan, step, ids)
        content = replace_references_with_records(step.delivery.content, plan.links(step, ids))
        made = await self._uploads.upload(
            as_chunks(content),
            metadata,
            remember=partial(self._link_new, plan, step, ids),
            keep=partial(self._keep_all, plan, [step], ids),
            gather=self._components.patient_locks.gather if len(plan.steps) == 1 else None,
        )
        if metadata.amends:
            await in_thread(self._end_denials, [metadata])
        return made

    def _end_denials(self, corrections: Sequence[RecordMetadata]) -> None:
        """Forget that a label was denied, once the source itself states it. This blocks."""
        denied = self._components.classification_reviewer.denied
        for each in corrections:
            if each.amends and (labels := {*denied.find(each.amends)}):
                denied.keep(each.amends, labels - {*each.categories, *each.sensitivities})

    async def _tighten(self, plan: IngestPlan, ids: Ids) -> dict[str, tuple[UploadedRecord, bytes]]:
        """Register stored contents again that lack a label or a category. Return the new versions by their records."""
        stricter = dict[str, tuple[UploadedRecord, bytes]]()
        written = {step.record for step in plan.steps if step.decision.verdict in ADDING | CORRECTING}
        others = plan.topics.keys() - written
        missing = await in_thread(self._missing, plan, others) if others else {}
        for record, (metadata, known) in missing.items():
            if done := await self.register_again(plan.chart_records, record, metadata, version_facts=known):
                await in_thread(self._end_denials, [replace(metadata, amends=done[1])])
                stricter[record] = done
        # The sender only waits for the transactions of its own entries.
        for record in stricter.keys() - {ids.get(step.record, step.record) for step in plan.steps}:
            if await self.newest(plan.chart_records, record) != stricter[record][0].record:
                log.error("the ledger has refused the labels that %s lacks; see: caretrace record review", record)
        return stricter

    def _missing(
        self, plan: IngestPlan, records: Collection[str]
    ) -> dict[str, tuple[RecordMetadata, VersionDeduplicationFacts]]:
        """Return the new classification and the facts of each of these stored records that is not strict enough."""
        copies = {step.record: step.metadata.categories for step in plan.steps if step.decision.verdict == "same"}
        found = {}
        for record in records:
            ids = plan.chart_records.ids(record)
            versions = plan.chart_records.versions(record)
            topics = plan.topics[record]
            if ids[-1] not in versions:
                continue  # Another member has made the newest version.
            entry = RECORDS.get(self._components.ledger.state, ids[-1])
            before = plan.chart_records.topics(record)
            # A PDF that came alone gets the category of its letter. Other categories may have been chosen by hand.
            categories = copies.get(record, ()) if entry and entry.category == UNRECOGNISED else ()
            lifted = plan.chart_records.lifted(record) - {
                *map(plan.chart_records.digest, before.lifted - topics.lifted)
            }
            known = changed(versions[ids[-1]], lifted=lifted | {*map(plan.chart_records.digest, topics.lifted)})
            if topics.all - before.all or {*categories} - {UNRECOGNISED}:
                found[record] = (
                    with_labels(RecordMetadata(patient=plan.chart_records.patient, categories=categories), topics.all),
                    known,
                )
            elif known != versions[ids[-1]]:
                self._known.keep(ids[-1], known)
        return found

    def _note_repeats(self, plan: IngestPlan, ids: Ids) -> None:
        """Store the new names under which known versions came."""
        for step in plan.steps:
            if step.decision.verdict not in REPEATING or step.delivery.unless_named:
                continue
            versions = [*plan.chart_records.versions(ids.get(step.record, step.record)).items()]
            if versions and step.decision.version < len(versions):
                version, known = versions[step.decision.version]
                facts = with_identifiers_of_duplicate(
                    known, hash_identifying_texts(step.delivery.facts, plan.chart_records.digest)
                )
                # Its source confirms the correction. But the review must still find resources that were merged.
                document = plan.chart_records.document(ids.get(step.record, step.record)) if len(versions) > 1 else None
                if (
                    facts
                    and step.decision.verdict == "same"
                    and document
                    and not find_wrongly_merged_versions(document)
                ):
                    facts = changed(facts, arrival="delivery")
                # It stays superseded, also if its replacement is withdrawn.
                if facts and facts.superseded_by and step.delivery.facts.superseded_by == "sender":
                    facts = changed(facts, superseded_by="sender")
                if facts != known.facts:
                    self._known.keep(version, changed(known, facts=facts))

    async def _withdraw_moved(self, plan: IngestPlan, step: IngestStep, added: UploadedRecord | None) -> None:
        """Withdraw a record in the chart that it was moved from, also if an earlier request was interrupted."""
        record = step.delivery.how.record
        if not record or not added or step.decision.verdict not in ("moved", "corrected", "same", "older"):
            return
        entry = RECORDS.get(self._components.ledger.state, IdKind.RECORD.parse(record))
        if entry and entry.patient != plan.chart_records.patient:
            chart_records = await in_thread(IngestRecordLookup, self._known, entry.patient)
            first = self._known.first_of(IdKind.RECORD.parse(record))
            # If the ledger refuses the new record, the old one must stay. Otherwise neither patient would have it.
            await self._require_registered(added)
            if done := await self.withdraw_misfiled(chart_records, first, plan.chart_records.patient):
                await self._require_registered(done)

    async def withdraw_misfiled(
        self, chart_records: IngestRecordLookup, record: str, right_patient: bytes | None
    ) -> UploadedRecord | None:
        """Block all versions of another patient's record, and withdraw it. Return the withdrawal, if it is new."""
        document = await in_thread(chart_records.document, record)
        if document is None:
            return None
        versions = chart_records.ids(record)
        is_current = not document.newest.withdrawn
        for shared in await in_thread(chart_records.once_shared_by, document):
            await self.block_former_document(
                chart_records, shared.record, document.described.address.name, right_patient
            )
        # The count includes the withdrawal that is about to be added, because that repeats the content.
        await self.block_misfiled(chart_records, versions, len(versions) + is_current, right_patient)
        metadata = RecordMetadata(patient=chart_records.patient, categories=(), withdraws=True)
        done = await self.register_again(chart_records, record, metadata) if is_current else None
        return done[0] if done else None

    async def block_former_document(
        self, chart_records: IngestRecordLookup, record: str, name: str, right_patient: bytes | None
    ) -> None:
        """Block a record's versions up to the last one of a former document. ``name`` is the digest of its id."""
        known = await in_thread(chart_records.versions, record)
        if own := [version for version, each in known.items() if each.facts and each.facts.address.name == name]:
            versions = chart_records.ids(record)
            count = versions.index(own[-1]) + 1
            await self.block_misfiled(chart_records, versions[:count], count, right_patient)

    async def block_misfiled(
        self, chart_records: IngestRecordLookup, versions: Sequence[bytes], count: int, right_patient: bytes | None
    ) -> None:
        """Block ``count`` versions of a record. Tell the right patient who has read it, or its derived records."""
        derived = await in_thread(self._first_stated_by, chart_records, versions) if right_patient else []
        await self._components.holds.mark_misfiled([*versions, *derived], count, right_patient)

    def _first_stated_by(self, chart_records: IngestRecordLookup, versions: Sequence[bytes]) -> list[bytes]:
        """Return an original's derived versions, but not those that the chart had before: they are its patient's."""
        table = self._components.held.derivations
        row = read_row_unless_damaged(table.find_original, versions[0])
        names = sorted(row.facts) if row else []
        found = []
        for derived in (each for name in names for each in chart_records.ids(chart_records.named(name))):
            _, originals = read_row_unless_damaged(table.originals_of, derived) or ("", [])
            if originals and originals[-1] in versions:
                found.append(derived)
        return found

    async def _require_registered(self, made: UploadedRecord) -> None:
        """Wait until the ledger has a version.

        Raises:
            IngestError: the ledger has refused it, or has not decided in time.
        """
        ledger = self._components.ledger
        commits = self._components.commits
        refused = (
            await await_acceptance_or_refusal(ledger, commits, made.transaction, COMMIT_S) if made.transaction else None
        )
        if RECORDS.get(ledger.state, made.record) is None:
            code, detail = refused or ("tx.not_committed", "the record is not registered yet")
            if code == "tx.not_committed":
                raise IngestError(IngestErrorKind.TIMED_OUT, code, detail)
            raise IngestError(IngestErrorKind.CONFLICT, code, detail, hint=refusal_of(code).hint)

    async def newest(self, chart_records: IngestRecordLookup, record: str) -> bytes:
        """Return the newest version of a record, once the ledger has decided about all pending ones."""
        state = self._components.ledger.state
        first = IdKind.RECORD.parse(record)
        for version in chart_records.ids(record):
            transaction = self._uploads.transaction_of(version)
            if transaction and not await self._components.commits.wait_for(transaction, COMMIT_S):
                break
        else:
            if RECORDS.get(state := self._components.ledger.state, first):
                return load_versions(state, first)[-1]
        detail = "the record that this one corrects is not registered yet"
        raise IngestError(IngestErrorKind.TIMED_OUT, "tx.not_committed", detail)

    def _filed(
        self,
        plan: IngestPlan,
        step: IngestStep,
        ids: Ids,
        made: UploadedRecord | None,
        stricter: Mapping[str, tuple[UploadedRecord, bytes]],
        size_bytes: int,
    ) -> IngestResult:
        """Return a step's result. ``made`` is its new version, and ``stricter`` are the versions of ``_tighten``."""
        decision = step.decision
        first = ids.get(step.record, step.record)
        amends = step.metadata.amends
        size_bytes = size_bytes or len(step.delivery.content)
        if made is None and first in stricter and decision.verdict in REPEATING:
            made, amends = stricter[first]
        elif made is None and decision.verdict != "ask" and first and not first.startswith(PLANNED):
            versions = plan.chart_records.ids(first) if decision.version < 0 else [*plan.chart_records.versions(first)]
            version = versions[decision.version] if versions else IdKind.RECORD.parse(first)
            made = UploadedRecord(version, self._uploads.transaction_of(version), size_bytes)
        number = self.version_number(first, made.record) if made else 0
        filed = IngestResult(
            deposited=made,
            answer=decision.verdict,
            first=first if made else "",
            version=number,
            amends=amends,
            guesses=(*step.guesses, *step.delivery.warnings),
            why=decision.why,
            converts=ConversionRoleFlags.ORIGINAL in step.metadata.role
            and decision.verdict in ADDING | CORRECTING | REPEATING,
        )
        moved_from = decision.record if decision.verdict == "moved" else ""
        return changed(
            filed, candidates=decision.candidates, inherited=tuple(sorted(step.inherited)), moved_from=moved_from
        )


def _correction_batches(plan: IngestPlan) -> Iterator[dict[int, IngestStep]]:
    """Yield the corrections by their places, in order. A record's second one must wait for the block of its first."""
    batch = dict[int, IngestStep]()
    for place, step in enumerate(plan.steps):
        if step.decision.verdict not in CORRECTING:
            continue
        if len(batch) == REGISTERED_MAX or any(each.record == step.record for each in batch.values()):
            yield batch
            batch = {}
        batch[place] = step
    if batch:
        yield batch


def with_identifiers_of_duplicate(
    version_facts: VersionDeduplicationFacts, copy: DeduplicationKeys
) -> DeduplicationKeys | None:
    """Add the names of a copy to the facts of a version. Ids that are only positions in a file are left out."""
    facts = version_facts.facts
    if facts is None or len(facts.names) > NAMES_MAX or copy.has_position:
        return facts
    is_known = not copy.address.name or copy.address in (facts.address, *facts.aliases)
    aliases = facts.aliases if is_known else (*facts.aliases, copy.address)[-ALIASES_MAX:]
    return changed(facts, aliases=aliases, numbers=facts.numbers | copy.numbers, names=facts.names | copy.names)
