"""Ingests delivered contents as records. Imports, the gateway and single uploads all take this path.

The service parses each content, and refuses it if it is about another patient. Then ``planner`` decides what happens to
it, and ``executor`` stores that. Both run under the patient's lock, so that two requests cannot both find the same
resource new. ``docs/rules/ingest.md`` has the rules.

* A *delivery* is one content with what its sender says about it. ``about`` is the metadata, and ``how`` the options.
* Its *facts* are the keys by which duplicates are found. They are not the clinical facts of a conversion.
* A record is known by ``first``, the id of its first version. *Topics* are labels, and the category genetics.
* A single upload is deduplicated like an import with ``once``, or if a stored record has its id or an identifier. Any
  other is not planned: it is a new record, the correction that its sender names, or the *repeat* of a named file.
* *Twins* are the stored records that such a new record repeats. It inherits their labels and exclusions, so that a
  second upload reveals nothing that the patient has hidden. If she has erased them all, it is refused.
* A *lost* record is on the ledger, but this node cannot open its content. A content with its digest or its resource's
  id becomes its next version. Any other that may be it only takes over its restrictions (``lost_records``).

A resource needs many times its size in memory, so those over 4 MiB are parsed one at a time. A content that is too
large to parse is encrypted as it arrives, and classified by its *outline*, which lacks the attachments.

Example: a result is uploaded twice. The first answer is ``different``, and adds a record. The second is ``same``. If
its sender then calls it ``new``, the chart gets a second record, whose ``duplicate_of`` names the first.
"""

import logging
from collections.abc import AsyncGenerator, AsyncIterable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, nullcontext
from dataclasses import replace
from functools import partial
from io import BytesIO
from itertools import filterfalse
from typing import Any

import trio
from msgspec.structs import replace as changed

from caretrace.keys.did import encode_did
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import TAGS_MAX
from node.formats.analysis.classification import (
    NOT_COMPARED,
    UNKNOWN_IN_META,
    UNREAD,
    has_no_embedded_content,
    security_labels,
)
from node.formats.analysis.contents import embedded_documents_in, starts_like_hl7v2
from node.formats.analysis.file_links import without_signatures
from node.formats.analysis.identity_keys import (
    NO_IDENTITY_KEYS,
    NOT_STRICT,
    DeduplicationKeys,
    ResourceOrigin,
    deduplication_keys_of,
    deduplication_keys_of_content,
)
from node.formats.analysis.isolated import IN_NODE_BYTES_MAX, LargeResource, analyse, call_isolated, is_large
from node.formats.analysis.large_files import LargeFileOutline
from node.formats.analysis.node_warnings import SIGNATURE_REMOVED
from node.formats.conversion.dicom_studies import has_studies
from node.formats.conversion.originals import bare_codes_of_facts, find_encoding_fault, is_convertible, parse_original
from node.formats.conversion.settings import NO_SETTINGS, ConversionSettings
from node.formats.fhir.elements import URI_SYSTEM
from node.formats.fhir.file_formats import (
    BEGINNING_BYTES,
    RESOURCE_BYTES_MAX,
    is_classifiable,
    read_file_as_resource,
)
from node.formats.fhir.patient_matching import (
    identifier_pairs_of,
    patient_identifiers_in,
    patients_in,
)
from node.hospital.member.priorities import Priority, at_priority
from node.hospital.member.threads import in_thread
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.classification import RecordClassificationReview, classify_with_metadata, with_doubts
from node.hospital.records.ingest.executor import IngestExecutor
from node.hospital.records.ingest.large_contents import outline_content, outline_documents
from node.hospital.records.ingest.medicines import find_referenced_medication, read_record_json, with_inlined_medication
from node.hospital.records.ingest.patient_check import find_patient_mismatch, has_unverifiable_patient
from node.hospital.records.ingest.planner import (
    ADDING,
    CORRECTING,
    IngestError,
    IngestErrorKind,
    IngestItem,
    IngestPlan,
    IngestPlanner,
    IngestStep,
    InheritedFromDuplicates,
    inherit_from_duplicates,
    labels_of_lost,
    plan_label_propagation,
    with_categories_of_facts,
    with_labels,
)
from node.hospital.records.ingest.request import (
    DEFAULT_INGEST_OPTIONS,
    EHR_SYSTEM,
    PIECE_BYTES,
    IngestComponents,
    IngestEntry,
    IngestOptions,
    IngestResult,
    as_chunks,
)
from node.hospital.records.ingest.uploads import RecordMetadata, UploadedRecord
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.records.store.doubts import SCAN
from node.hospital.records.store.file_names import find_file_name
from node.hospital.records.store.id_checks import fingerprint_of
from node.hospital.records.store.record_identity import SEVERAL, DeliveryOptions
from node.ledger.contracts.entries import RECORDS, RecordEntry
from node.ledger.contracts.protocol import version_in_force

log = logging.getLogger("caretrace.custody")

BACKFILL_ENTRIES = 32
"""From this many entries on, a request gives way to single messages."""
QUICK_BYTES_MAX = 4096
SMALL_BYTES_MAX = 4 << 20
"""Larger resources are read one at a time, because each needs many times its size in memory."""


class IngestService:
    """Ingests contents: checks the patient, classifies and deduplicates them, and stores them as records."""

    def __init__(self, components: IngestComponents) -> None:
        self._components = components
        self._storing = IngestExecutor(components)
        self._large = trio.CapacityLimiter(1)
        self._refiling = trio.CapacityLimiter(1)
        self._outlines = trio.CapacityLimiter(1)
        self._turns = components.patient_locks

    async def ingest(
        self, entries: Sequence[IngestEntry], options: IngestOptions = DEFAULT_INGEST_OPTIONS
    ) -> list[IngestResult]:
        """Add or correct records of one patient. The node decides about all entries before it stores any.

        From protocol version 2 on, one transaction registers all new ones, unless they have too many labels. Each
        correction has its own, but they share a block. References to the patient's records become links to them.

        Raises:
            IngestError: an entry is unclear, erased, or about another patient.
            FhirError: different programs could read a resource differently.
            IngestEntryError, UploadError, InvalidLabelError, LabelKeyUnavailableError, VaultFullError: an entry is
                refused.
        """
        largest = max(len(entry.delivery.content) for entry in entries)
        with at_priority(_priority_of(entries)):
            # Always take the limit for large contents before the lock. Otherwise two requests could block each other.
            async with self._reading(largest), self._turns.wait(entries[0].delivery.about.patient):
                return await self._deliver(entries, options)

    async def ingest_stream(
        self, content: AsyncIterable[bytes], entry: IngestEntry, options: IngestOptions, *, once: bool
    ) -> IngestResult:
        """Store a content of any length. With ``once``, it is compared even if it has no id.

        Raises the same errors as ``ingest``.
        """
        once = (once or bool(options.reimported_ids)) and entry.delivery.about.amends is None
        entry = entry._replace(delivery=changed(entry.delivery, how=changed(entry.delivery.how, is_plain=not once)))
        replay = _BufferedBody(content)
        beginning = await replay.read(SMALL_BYTES_MAX)
        async with self._large if replay.is_cut() else nullcontext():
            beginning = await replay.read(RESOURCE_BYTES_MAX) if replay.is_cut() else beginning
            if replay.is_whole:
                whole = entry._replace(delivery=changed(entry.delivery, content=beginning))
                if not once:
                    return await self._add_or_compare(whole, options)
                async with self._turns.wait(entry.delivery.about.patient):
                    return (await self._deliver([whole], options))[0]
        # ``replay`` has it too, and a second copy would stay in memory until everything is encrypted.
        beginning = beginning[:BEGINNING_BYTES]
        outline = LargeFileOutline() if is_classifiable(beginning) else None
        return await self._noted(await self._take_stream(replay, entry, options, outline, once=once), options)

    async def ingest_derived(self, deliveries: Sequence[IngestItem]) -> list[IngestResult]:
        """Store converted facts. The caller must hold the patient's lock. Raises the same errors as ``ingest``."""
        return await self._storing.execute(await self._plan(deliveries, IngestOptions(continues_on_error=True)))

    async def move(self, record: bytes, patient: bytes, content: bytes) -> IngestResult:
        """Add a record's content to another patient's chart with the same classification, and withdraw the record.

        It is safe to call this again after an interruption. Raises the same errors as ``ingest``.
        """
        known = self._components.fact_store
        entry = RECORDS.get(self._components.ledger.state, record)
        assert entry is not None, "the caller has found the record"
        await in_thread(known.index_of, entry.patient, len(content))
        async with self._reading(len(content)), self._turns.wait(patient):
            return await self.reingest(
                patient, record, content, DeliveryOptions(record=IdKind.RECORD.id(record), is_checked=True)
            )

    async def reclassify(
        self, record: bytes, unstated: tuple[str, ...], not_about: tuple[str, ...], by: str
    ) -> IngestResult:
        """Replace a record by one with the same content and the right classification, unless that is already right.

        The categories ``unstated`` are not kept. The person ``by`` says that the record is ``not_about`` some topics.
        Raises the same errors as ``ingest``.
        """
        entry = RECORDS.get(self._components.ledger.state, record)
        first = self._components.fact_store.first_of(record)
        assert entry is not None, "the caller has found the record"
        number = self._storing.version_number(first, record)
        done = None
        async with self._refiling, self._turns.wait(entry.patient):
            reviewed = await in_thread(self._components.classification_reviewer.review, record, unstated, not_about)
            if not_about:
                await self._deny(record, reviewed, not_about)
            log_reclassification(by, IdKind.RECORD.id(record), not_about, ["category"] if unstated else [])
            if reviewed and reviewed.wrong:
                chart_records = await in_thread(IngestRecordLookup, self._components.fact_store, entry.patient)
                # A version that is still pending may have another content. Then the review is outdated.
                if chart_records.ids(first)[-1] == record:
                    done = await self._storing.register_again(chart_records, first, reviewed.corrected(record))
        if reviewed is None or done is None:
            same = UploadedRecord(record, None, reviewed.size_bytes if reviewed else 0)
            return IngestResult(deposited=same, answer="same", first=first, version=number)
        return IngestResult(
            deposited=done[0], answer="same", first=first, version=number + 1, amends=record, guesses=reviewed.guesses
        )

    async def _noted(self, made: IngestResult, options: IngestOptions) -> IngestResult:
        """Store the MRNs under which a new version arrived, unless the executor has already stored them."""
        if made.deposited and made.answer in ADDING | CORRECTING:
            await self._components.provenance.record_delivery([made.deposited.record], options.patient_mrns)
        return made

    async def _deny(self, record: bytes, reviewed: RecordClassificationReview | None, topics: tuple[str, ...]) -> None:
        """Store that a record is not about some topics.

        Raises:
            IngestError: the record itself states one of them, or nothing about the record was guessed.
        """
        if reviewed:
            _require_guessed(topics, reviewed.right)
            topics = reviewed.right.not_about
        elif SCAN not in await in_thread(self._components.held.doubts.of_record, record):
            detail = "this record has no inferred labels: it was corrected since, or the node cannot read it"
            raise IngestError(IngestErrorKind.INVALID, "request.invalid", detail, field="not_about")
        await in_thread(self._components.classification_reviewer.denied.keep, record, topics)

    def _reading(self, size_bytes: int) -> AbstractAsyncContextManager[object]:
        return self._large if size_bytes > SMALL_BYTES_MAX else nullcontext()

    async def _read(self, entry: IngestEntry) -> IngestItem:
        delivery = await in_thread(_parsed_new, entry, self._components.held.conversion_settings)
        warnings = await self._require_own(delivery.about.patient, delivery.resource)
        return changed(delivery, warnings=(*delivery.warnings, *warnings))

    async def _require_own(self, patient: bytes, resource: dict[str, Any] | None) -> tuple[str, ...]:
        """Refuse a resource that cannot be read, or that is about another patient. Return the warnings about it."""
        if resource is None:
            return ()

        def check() -> tuple[str, ...]:
            documents = [resource, *_documents_in(resource)]
            with self._components.fact_store.data_keys.store.cached_reads():
                return _require_documents(self._components, patient, documents)

        return await in_thread(check)

    async def _read_entries(self, entries: Sequence[IngestEntry]) -> list[IngestItem]:
        """Parse entries, and refuse those that are about another patient."""
        content = entries[0].delivery.content
        # For a single result, the change of thread would cost more than the work.
        if len(entries) == 1 and len(content) <= QUICK_BYTES_MAX and content.startswith(b"{"):
            delivery = _parsed_new(entries[0])
            if delivery.resource and has_no_embedded_content(delivery.resource):
                return await in_thread(self._check_patient, [delivery]) if _needs_check(delivery) else [delivery]
        settings = self._components.held.conversion_settings
        return await in_thread(lambda: self._check_patient([_parsed_new(each, settings) for each in entries]))

    def _check_patient(self, parsed: Sequence[IngestItem]) -> list[IngestItem]:
        """Return deliveries with the warnings about their patient, whose rows are read once. This blocks."""
        deliveries = list[IngestItem]()
        checked = set[str]()
        with self._components.fact_store.data_keys.store.cached_reads():
            for each in parsed:
                if each.resource and _needs_check(each) and _naming(each.resource) not in checked:
                    checked.add(_naming(each.resource))
                    _require_patient(self._components, each.about.patient, each.resource)
                documents = _documents_in(each.resource) if each.resource else []
                warnings = _require_documents(self._components, each.about.patient, documents)
                deliveries.append(changed(each, warnings=(*each.warnings, *warnings)))
        return deliveries

    async def _deliver(self, entries: Sequence[IngestEntry], options: IngestOptions) -> list[IngestResult]:
        deliveries = await self._read_entries(entries)
        if any(each.facts.medicine for each in deliveries):
            deliveries = await in_thread(self._with_medicines, entries, deliveries)
        plan = await self._plan(deliveries, options)
        if options.is_dry_run:
            return self._storing.dry_run(plan)
        await _accept(deliveries, options)
        filed = await self._storing.execute(plan)
        for made, step in zip(filed, plan.steps, strict=True):
            self._components.unknown_labels.add(step.labels_left_out)
            if step.delivery.facts.type == "Medication" and made.answer in ADDING:
                await self._name_in_prescriptions(plan.chart_records.patient, made.first)
        return filed

    def _with_medicines(self, entries: Sequence[IngestEntry], deliveries: Sequence[IngestItem]) -> list[IngestItem]:
        """Insert the Medications that came before into the resources that refer to them."""
        parts = self._components
        found = list[IngestItem]()
        chart_records = IngestRecordLookup(parts.fact_store, deliveries[0].about.patient)
        for entry, each in zip(entries, deliveries, strict=True):
            content = with_inlined_medication(parts.ledger, parts.held, chart_records, each.content, each.facts)
            found.append(_parsed(entry._replace(delivery=changed(each, content=content))) if content else each)
        return found

    async def _name_in_prescriptions(self, patient: bytes, medicine: str) -> None:
        """Insert a new Medication into the records that came before it."""
        chart_records = await in_thread(IngestRecordLookup, self._components.fact_store, patient)
        for record in await in_thread(
            lambda: [
                each for each in chart_records.followers(medicine) if find_referenced_medication(chart_records, each)
            ]
        ):
            await self._storing.newest(chart_records, medicine)
            await self._storing.newest(chart_records, record)
            await self.inline_medication(patient, record)

    async def inline_medication(self, patient: bytes, record: str) -> bool:
        """Correct a record by inserting the Medication that it refers to. The caller must hold the patient's lock."""
        chart_records = await in_thread(IngestRecordLookup, self._components.fact_store, patient)
        content = await in_thread(self.content_with_medicine, chart_records, record)
        if content:
            await self.reingest(
                patient, [*chart_records.versions(record)][-1], content, DeliveryOptions(record=record, is_checked=True)
            )
        return bool(content)

    def content_with_medicine(self, chart_records: IngestRecordLookup, record: str) -> bytes | None:
        """Return a record with the Medication that it only refers to; None if there is none. This blocks."""
        parts = self._components
        if not find_referenced_medication(chart_records, record):
            return None
        *_, (version, known) = chart_records.versions(record).items()
        content = read_record_json(parts.ledger, parts.held, version)
        if content is None or known.facts is None:
            return None
        facts = deduplication_keys_of_content(content, read_file_as_resource(content), known.facts.address.system)
        return with_inlined_medication(parts.ledger, parts.held, chart_records, content, facts)

    async def reingest(self, patient: bytes, version: bytes, content: bytes, how: DeliveryOptions) -> IngestResult:
        """Ingest a content for a patient, with the classification and the address of a stored version.

        The caller must hold the patient's lock. Raises the same errors as ``ingest``.
        """
        entry = RECORDS.get(self._components.ledger.state, version)
        before = await in_thread(self._components.fact_store.find, version)
        assert entry is not None, "the caller has found the record"
        address = before.facts.address if before and before.facts else ResourceOrigin()
        metadata = self._components.uploads.complete_metadata(
            RecordMetadata(patient=entry.patient, categories=(), amends=version)
        )
        role = await in_thread(self._role_after_move, version, entry)
        metadata = replace(metadata, patient=patient, amends=None, role=role)
        metadata = await self._storing.with_file_name_of(version, metadata)
        stated = IngestItem(content=content, resource=None, facts=NO_IDENTITY_KEYS, about=metadata, how=how)
        read = await in_thread(_parsed, IngestEntry(stated, address.system))
        facts = changed(read.facts, address=changed(address, name=read.facts.address.name))
        plan = await self._plan([changed(read, facts=facts, about=metadata)], DEFAULT_INGEST_OPTIONS)
        return (await self._storing.execute(plan))[0]

    def _role_after_move(self, version: bytes, entry: RecordEntry) -> ConversionRoleFlags:
        """A converted original is converted again in its new chart, as strictly as before. This blocks."""
        table = self._components.held.derivations
        converted = table.find_original(IdKind.RECORD.parse(self._components.fact_store.first_of(version)))
        if converted is None or converted.is_fhir_allergy:
            return table.role_of(entry)
        return (
            ConversionRoleFlags.ORIGINAL
            if converted.frees_allergies
            else ConversionRoleFlags.ORIGINAL | ConversionRoleFlags.LABELLED
        )

    async def _plan(self, deliveries: Sequence[IngestItem], options: IngestOptions, size_bytes: int = 0) -> IngestPlan:
        known = self._components.fact_store
        patient = deliveries[0].about.patient

        def make() -> IngestPlan:
            chart_records = IngestRecordLookup(
                known, patient, size_bytes or max(len(each.content) for each in deliveries)
            )
            settings = self._components.held.conversion_settings
            return IngestPlanner(
                known, chart_records, self._components.wall_ms(), settings, options.reimported_ids
            ).plan([*map(self.classify, deliveries)])

        plan = await in_thread(make)
        plan.patient_mrns = options.patient_mrns
        for place, step in enumerate(plan.steps):
            if not options.continues_on_error and (error := _error_of(step, place)):
                raise error
            _require_few_labels(step.metadata)
            _require_known_meta(step.delivery, step.metadata)
        if options.is_dry_run:
            return plan
        for step in plan.steps:
            if step.metadata.repeats:
                erased = step.decision.record
                log.warning(
                    "%s adds the erased record %s again, because of %s",
                    quote_name_for_log(options.by),
                    erased,
                    options.legal_basis,
                )
        return plan

    def classify(self, delivery: IngestItem) -> IngestItem:
        """Return a delivery as if its sender had classified it. This blocks.

        Raises:
            IngestError: the sender has not, and the content says nothing about itself.
        """
        if not delivery.is_unclassified:
            return delivery
        if delivery.resource is None:
            detail = "the node cannot read this content, so give its category"
            raise IngestError(IngestErrorKind.INVALID, "category.unknown", detail, field="category")
        version = version_in_force(self._components.ledger.state)
        metadata, found = classify_with_metadata(delivery.resource, delivery.about, self._components.wall_ms(), version)
        metadata = replace(metadata, guessed=(*metadata.guessed, *found.guessed_labels))
        return changed(delivery, about=metadata, classification=found, is_unclassified=False)

    async def _add_or_compare(self, entry: IngestEntry, options: IngestOptions) -> IngestResult:
        """Store a content as a new record, or as the correction that its sender names, unless its name is known."""
        delivery = await self._read(entry)
        # Under the lock, a result and its correction cannot both be new.
        async with self._turns.wait(delivery.about.patient) if _names_to_compare(delivery) else nullcontext():
            if await self._has_known_name(delivery, len(delivery.content)):
                return (await self._deliver([entry], options))[0]
            await _accept([delivery], options)
            inherited = await self._twins(delivery, len(delivery.content))
            metadata, guesses = await self._filed(delivery, inherited)
            delivery, metadata = await in_thread(self._after_loss, delivery, metadata, inherited, len(delivery.content))
            metadata = with_categories_of_facts(metadata, delivery.original)
            if repeat := await self._find_repeat(delivery, metadata, inherited, len(delivery.content)):
                return repeat
            remember = partial(self._remember, delivery, inherited)
            made = await self._components.uploads.upload(as_chunks(delivery.content), metadata, remember=remember)
        return await self._noted(await self._added(made, metadata, guesses, inherited), options)

    async def _find_repeat(
        self, delivery: IngestItem, metadata: RecordMetadata, twins: InheritedFromDuplicates, size_bytes: int
    ) -> IngestResult | None:
        """Return the record with a file's name, content and days, unless the file has a category or label more."""
        name = metadata.file_name.name
        if not (name and twins.equal) or metadata.amends or delivery.how.is_new:
            return None
        known = self._components.fact_store
        uploads = self._components.uploads
        new = uploads.complete_metadata(metadata)

        def is_repeated(version: bytes) -> bool:
            stored = uploads.pending_metadata(version) or self._components.held.facts_reader().ledger_summary_of(
                version
            )
            if stored is None or stored.days != new.days or find_file_name(known.data_keys, version).name != name:
                return False
            labels = IngestRecordLookup(known, new.patient).topics(known.first_of(version)).all
            return {*new.categories, *new.sensitivities} <= {*stored.categories, *labels}

        def find() -> IngestResult | None:
            if (version := next(filter(is_repeated, twins.equal), None)) is None:
                return None
            first = known.first_of(version)
            stored = UploadedRecord(version, uploads.transaction_of(version), size_bytes)
            number = self._storing.version_number(first, version)
            return IngestResult(deposited=stored, answer="same", first=first, version=number)

        return await in_thread(find)

    async def _has_known_name(self, delivery: IngestItem, size_bytes: int) -> bool:
        """Tell whether a stored record has the id or an identifier of a resource that may be its version."""
        if not (names := _names_to_compare(delivery)):
            return False
        chart = await in_thread(IngestRecordLookup, self._components.fact_store, delivery.about.patient, size_bytes)
        return await in_thread(lambda: any(map(chart.named, names)))

    def _after_loss(
        self, delivery: IngestItem, metadata: RecordMetadata, inherited: InheritedFromDuplicates, size_bytes: int
    ) -> tuple[IngestItem, RecordMetadata]:
        """Let a content replace the lost record with its digest or id, or give it a lookalike's labels. This blocks.

        Raises:
            IngestError: it may be a lost record that the patient has erased.
        """
        known = self._components.fact_store
        if metadata.amends:
            return delivery, metadata

        def is_newest(version: bytes) -> bool:
            return IngestRecordLookup(known, metadata.patient).ids(known.first_of(version))[-1] == version

        def amending(version: bytes) -> tuple[IngestItem, RecordMetadata]:
            return changed(delivery, about=replace(delivery.about, amends=version)), replace(metadata, amends=version)

        for damaged in filter(known.lost.is_unreadable, inherited.equal):
            outline = self._components.held.facts_reader().ledger_summary_of(damaged)
            days = self._components.uploads.complete_metadata(metadata).days
            if outline and outline.days == days and is_newest(damaged) and not known.is_erased(damaged):
                return amending(damaged)
        if not (lost := known.lost.for_patient(metadata.patient, known.index_of(metadata.patient))):
            return delivery, metadata
        complete = self._components.uploads.complete_metadata(metadata)
        found = {each: lost[each] for each in known.lost.find_resembled(lost, complete, {size_bytes}, delivery.facts)}
        for erased in map(known.first_of, filter(known.is_erased, found)):
            raise _error_of_erasure(erased, f"the patient has erased a record of this kind, day and length ({erased})")
        for version, each in found.items():
            if known.lost.is_sent_again(version, each, delivery.facts) and is_newest(version):
                return amending(version)
        labels = labels_of_lost(known, IngestRecordLookup(known, metadata.patient), found, delivery.facts)
        return delivery, with_labels(metadata, labels)

    async def _twins(self, delivery: IngestItem, size_bytes: int) -> InheritedFromDuplicates:
        """Find the records that a new one repeats.

        Raises:
            IngestError: the patient has erased this content.
        """
        known = self._components.fact_store
        metadata = delivery.about
        if metadata.amends:
            return InheritedFromDuplicates()
        inherited = await in_thread(
            lambda: inherit_from_duplicates(IngestRecordLookup(known, metadata.patient, size_bytes), delivery.facts)
        )
        if inherited.erased:
            raise _error_of_erasure(inherited.erased, f"the patient has erased this content ({inherited.erased})")
        return inherited

    async def _remember(self, delivery: IngestItem, inherited: InheritedFromDuplicates, record: bytes) -> None:
        """Store the facts and the links of a content under the id that it gets."""
        known = self._components.fact_store
        metadata = delivery.about
        first = known.first_of(metadata.amends or record)
        facts = changed(delivery.facts, arrival="amended" if metadata.amends else "delivery")
        await in_thread(known.keep_content, record, metadata.patient, first, facts, delivery.resource)
        if delivery.original:
            self._components.held.keep_parsed(record, delivery.original)
        if inherited.excluded:
            await self._components.part_links.link(
                metadata.patient, {IdKind.RECORD.parse(each): [record] for each in inherited.excluded}
            )

    async def _added(
        self, made: UploadedRecord, metadata: RecordMetadata, guesses: tuple[str, ...], twins: InheritedFromDuplicates
    ) -> IngestResult:
        known = self._components.fact_store
        first = known.first_of(metadata.amends or made.record)
        copies = tuple[bytes, ...]()
        if metadata.amends:
            denied = {*metadata.not_about} - {*metadata.categories, *metadata.sensitivities}
            await in_thread(self._components.classification_reviewer.denied.keep, metadata.amends, denied)
            async with self._turns.wait(metadata.patient):
                await self._storing.execute(
                    await in_thread(lambda: plan_label_propagation(IngestRecordLookup(known, metadata.patient), first))
                )
                chart_records = await in_thread(IngestRecordLookup, known, metadata.patient)
                copies = await in_thread(self._find_current_copies, chart_records, metadata.amends, made.record)
        if metadata.amends is None:
            answer = "different"
        elif metadata.withdraws:
            answer = "withdrawn"
        else:
            answer = "corrected"
        return IngestResult(
            deposited=made,
            answer=answer,
            first=first,
            version=self._storing.version_number(first, made.record),
            amends=metadata.amends,
            guesses=guesses,
            converts=ConversionRoleFlags.ORIGINAL in metadata.role,
            duplicate_of=None if metadata.amends else next(filterfalse(known.is_erased, twins.equal), None),
            current_copies=copies,
        )

    def _find_current_copies(self, chart: IngestRecordLookup, amended: bytes, new: bytes) -> tuple[bytes, ...]:
        """Return the records that still say what was corrected. Twins need nothing if only labels have changed."""
        before, after = (each and each.facts for each in map(self._components.fact_store.find, (amended, new)))
        is_changed = before and after and before.content != after.content
        twins = self._components.twins.uncorrected_twins_of(amended) if is_changed else ()
        return tuple(dict.fromkeys((*chart.current_copies(amended), *twins)))

    async def _take_stream(
        self,
        content: AsyncIterable[bytes],
        entry: IngestEntry,
        options: IngestOptions,
        outline: LargeFileOutline | None,
        *,
        once: bool,
    ) -> IngestResult:
        """Store a streamed content. A huge resource is classified without its attachments."""
        delivery = entry.delivery
        about = entry.delivery.about
        guesses = tuple[str, ...]()
        plans = list[IngestPlan]()
        twins = InheritedFromDuplicates()
        repeat: IngestResult | None = None
        turn = AsyncExitStack()

        async def listen() -> AsyncGenerator[bytes]:
            async for piece in content:
                if outline and outline.wants_more:
                    await in_thread(outline.add, piece)
                yield piece

        async def decide(digest: str, size_bytes: int) -> RecordMetadata | UploadedRecord:
            nonlocal delivery, about, guesses, twins, once, repeat
            delivery = await self._outlined(entry, outline, digest)
            once = once or await self._has_known_name(delivery, size_bytes)
            await _accept([delivery], options)
            if not once:
                twins = await self._twins(delivery, size_bytes)
                about, guesses = await self._filed(delivery, twins)
                delivery, about = await in_thread(self._after_loss, delivery, about, twins, size_bytes)
                repeat = await self._find_repeat(delivery, about, twins, size_bytes)
                return UploadedRecord(b"", None, size_bytes) if repeat else about
            # Wait for the lock only now, so that nobody waits for a client that sends slowly.
            await turn.enter_async_context(self._turns.wait(about.patient))
            plans.append(await self._plan([delivery], options, size_bytes))
            (step,) = plans[0].steps
            if step.decision.verdict not in ADDING | CORRECTING:
                return UploadedRecord(b"", None, size_bytes)
            return await self._storing.prepare(plans[0], step)

        async def remember(record: bytes) -> None:
            if once:
                await self._storing.store_facts(plans[0], plans[0].steps[0], {}, record)
            else:
                await self._remember(delivery, twins, record)

        async with turn, aclosing(listen()) as pieces:
            made = await self._components.uploads.upload(pieces, about, decide=decide, remember=remember)
            if once:
                return (await self._storing.execute(plans[0], made))[0]
        return repeat or await self._added(made, about, guesses, twins)

    async def _outlined(self, entry: IngestEntry, outline: LargeFileOutline | None, digest: str) -> IngestItem:
        async with self._outlines:
            resource = await in_thread(outline.resource) if outline else None
        facts = DeduplicationKeys(content=digest, address=ResourceOrigin(system=entry.system))
        warnings = await self._require_own(entry.delivery.about.patient, resource)
        if resource is not None and not isinstance(resource.get("data"), bytes):
            # The outline lacks the attachments, so only the digest of all bytes can tell two contents apart.
            facts = changed(
                await in_thread(deduplication_keys_of, resource, entry.system, entry.url), content=digest, value=digest
            )
        about = entry.delivery.about
        if entry.converts and resource is not None and await in_thread(has_studies, resource):
            about = _as_original(about)
        facts = _with_source(facts, entry.delivery)
        return changed(entry.delivery, resource=resource, facts=facts, about=about, warnings=warnings)

    async def _filed(
        self, delivery: IngestItem, inherited: InheritedFromDuplicates
    ) -> tuple[RecordMetadata, tuple[str, ...]]:
        """Combine the sender's metadata with the labels of duplicates and the content's own classification."""
        resource = delivery.resource
        fingerprint = await in_thread(fingerprint_of, self._components.fact_store.data_keys.digest, delivery.facts)
        metadata = replace(delivery.about, fingerprint=fingerprint)
        if inherited.topics:
            metadata = with_labels(metadata, inherited.topics)
            _require_few_labels(metadata)
        denied = metadata.not_about
        if metadata.amends:
            metadata = await in_thread(
                self._components.classification_reviewer.denied.applied, metadata.amends, metadata
            )
        settings = self._components.held.conversion_settings
        if resource is None:
            return with_doubts(metadata, None, None, settings), (UNREAD,)
        if metadata.amends and not metadata.categories:
            metadata = replace(metadata, categories=self._components.uploads.complete_metadata(metadata).categories)
        version = version_in_force(self._components.ledger.state)
        filed, found = await in_thread(classify_with_metadata, resource, metadata, self._components.wall_ms(), version)
        filed = with_doubts(filed, resource, found, settings, delivery.codes_of_facts)
        if found.is_withdrawn and metadata.amends is None:
            raise _error_of_withdrawal()
        _require_few_labels(filed)
        _require_known_meta(delivery, filed)
        _require_guessed(denied, filed, found.guessed_labels)
        self._components.unknown_labels.add(found.labels_left_out)
        filed = replace(filed, withdraws=found.is_withdrawn)
        return filed, (*found.guesses, *delivery.warnings)


async def _accept(deliveries: Sequence[IngestItem], options: IngestOptions) -> None:
    if options.on_accepted:
        for each in deliveries:
            await options.on_accepted(each)


def _priority_of(entries: Sequence[IngestEntry]) -> Priority:
    # A chart is often copied from the EHR because somebody has just opened it.
    is_backfill = len(entries) >= BACKFILL_ENTRIES and entries[0].system != EHR_SYSTEM
    return Priority.BACKFILL if is_backfill else Priority.FEED


def _names_to_compare(delivery: IngestItem) -> set[str]:
    """Return a resource's id and identifiers; none if its sender has said which record it is, or that it is new."""
    is_decided = delivery.about.amends or delivery.how.is_new
    return set() if is_decided else {delivery.facts.address.name, *delivery.facts.numbers} - {""}


def _needs_check(delivery: IngestItem) -> bool:
    """Tell whether a resource names its patient in a way that only the store can confirm."""
    resource = delivery.resource
    # An import has checked its whole file. Two systems may use one id for different patients.
    if resource is None or "id" in resource:
        return False
    return bool(_stated_mrns(delivery.about.patient, resource)) or any(patients_in(resource))


def _stated_mrns(patient: bytes, resource: dict[str, Any]) -> Sequence[str]:
    """Return the identifiers by which a resource names its patient; none if it only has this patient's DID."""
    identifiers = patient_identifiers_in(resource)
    return () if identifiers == (f"{URI_SYSTEM}|{encode_did(patient)}",) else identifiers


def _parsed_new(entry: IngestEntry, settings: ConversionSettings = NO_SETTINGS) -> IngestItem:
    """Refuse clinical content whose encoding would have to be guessed. Any other file is stored as it is."""
    if (unsigned := without_signatures(entry.delivery.content)) != entry.delivery.content:
        entry = entry._replace(delivery=changed(entry.delivery, content=unsigned, warnings=(SIGNATURE_REMOVED,)))
    delivery = _parsed(entry, settings)
    data = (delivery.resource or {}).get("data")
    is_clinical = starts_like_hl7v2(data) if isinstance(data, bytes) else delivery.resource is not None
    content = data if isinstance(data, bytes) else delivery.content
    find_fault = (
        partial(call_isolated, find_encoding_fault) if len(content) > IN_NODE_BYTES_MAX else find_encoding_fault
    )
    if is_clinical and entry.system != EHR_SYSTEM and (fault := find_fault(content)):
        hint = "save it as UTF-8, or name its encoding: caretrace record import FILE --encoding windows-1252"
        detail = f"the file cannot be read: {fault}"
        raise IngestError(IngestErrorKind.INVALID, "request.invalid", detail, field="content", hint=hint)
    return delivery


def _parsed(entry: IngestEntry, settings: ConversionSettings = NO_SETTINGS) -> IngestItem:
    delivery = entry.delivery
    original = (delivery.original or parse_original(delivery.content, settings)) if entry.converts else None
    resource: dict[str, Any] | None
    if original is None and is_large(delivery.content):
        outline, facts, converts = call_isolated(outline_content, delivery.content, entry.system, entry.url)
        resource = LargeResource(delivery.content, outline)
    else:
        resource = original.resource if original else read_file_as_resource(delivery.content)
        facts = deduplication_keys_of_content(delivery.content, resource, entry.system, entry.url)
        converts = entry.converts and is_convertible(delivery.content, resource)
    metadata = delivery.about
    if entry.converts and converts:
        metadata = _as_original(metadata)
    elif resource and _may_label_allergies(facts) and _stated_labels(metadata) - {*security_labels(resource)}:
        metadata = replace(metadata, role=ConversionRoleFlags.LABELLED)  # Its content would not show that later.
    if ConversionRoleFlags.ORIGINAL in metadata.role:
        delivery = changed(delivery, codes_of_facts=bare_codes_of_facts(delivery.content, original, settings))
    return changed(delivery, resource=resource, facts=_with_source(facts, delivery), about=metadata, original=original)


def _documents_in(resource: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the embedded documents whose patients must be checked. This blocks."""
    return analyse(outline_documents if isinstance(resource, LargeResource) else embedded_documents_in, resource)


def _may_label_allergies(facts: DeduplicationKeys) -> bool:
    """A letter passes its labels to a C-CDA that replaces it. One from the EHR has them all in its content."""
    is_sent_letter = facts.type == "DocumentReference" and facts.address.system != EHR_SYSTEM
    return is_sent_letter or facts.type == "AllergyIntolerance"


def _as_original(metadata: RecordMetadata) -> RecordMetadata:
    role = ConversionRoleFlags.ORIGINAL
    if _stated_labels(metadata):
        role |= ConversionRoleFlags.LABELLED
    return replace(metadata, role=role)


def _stated_labels(metadata: RecordMetadata) -> set[str]:
    return {*metadata.sensitivities} - {*metadata.guessed} - NOT_STRICT


def _with_source(facts: DeduplicationKeys, delivery: IngestItem) -> DeduplicationKeys:
    return changed(facts, names=facts.names | {delivery.source}) if delivery.source else facts


def _require_few_labels(metadata: RecordMetadata) -> None:
    if len(metadata.sensitivities) > TAGS_MAX:
        raise IngestError(
            IngestErrorKind.INVALID, "request.invalid", f"more than {TAGS_MAX} sensitivities", field="sensitivity"
        )


def _require_known_meta(delivery: IngestItem, metadata: RecordMetadata) -> None:
    """Refuse what may be a misspelt label. The EHR cannot be told, so its record is in doubt, like a stored one."""
    unknown = [each.removeprefix(UNKNOWN_IN_META) for each in metadata.doubts if each.startswith(UNKNOWN_IN_META)]
    if unknown and delivery.facts.address.system != EHR_SYSTEM and not delivery.how.is_checked:
        detail = f"FHIR has no element meta.{unknown[0].lower()}, so the node cannot tell whether it is a label"
        hint = "correct or remove it; labels belong in meta.security"
        raise IngestError(IngestErrorKind.INVALID, "request.invalid", detail, field="meta", hint=hint)


def _require_guessed(denied: Collection[str], filed: RecordMetadata, guessed: Collection[str] = ()) -> None:
    """Refuse a request to deny something that the record itself states.

    Raises:
        IngestError: names the label or category.
    """
    for topic in denied:
        if topic in {*filed.sensitivities, *filed.categories} - {*guessed}:
            hint = "correct the file, and amend the record with it"
            raise IngestError(
                IngestErrorKind.INVALID,
                "request.invalid",
                f"{topic} cannot be ruled out: the file itself states this label or category",
                field="not_about",
                hint=hint,
            )


def _error_of(step: IngestStep, place: int) -> IngestError | None:
    """Return the refusal of a delivery that is unclear, erased, or withdraws nothing; None for any other."""
    decision = step.decision
    facts = step.delivery.facts
    if decision.verdict == "nothing":
        return _error_of_withdrawal()
    records = decision.candidates or ((decision.record,) if decision.record else ())
    name = facts.address.name or min(facts.numbers, default=facts.type or "the content")
    detail = f"{name[:200]}: {decision.why}" + (f" ({', '.join(records)})" if records else "")
    if decision.verdict == "erased":
        return _error_of_erasure(decision.record, detail, place)
    if decision.verdict != "ask":
        return None
    more = {"candidates": records, "entry": place}
    hint = "send it again with the record that it belongs to, or say that it is new; nothing was stored"
    if decision.why == SEVERAL:
        return IngestError(
            IngestErrorKind.AMBIGUOUS, "record.ambiguous", detail, hint="name the record by its id", facts=more
        )
    return IngestError(IngestErrorKind.CONFLICT, "record.unclear", detail, hint=hint, facts=more)


def _error_of_erasure(record: str, detail: str, place: int = 0) -> IngestError:
    """Return the refusal of a content that the patient has erased."""
    hint = f"if a law requires it, a person can add or import it with --again {record} --basis LAW"
    return IngestError(
        IngestErrorKind.CONFLICT, "record.erased", detail, hint=hint, facts={"candidates": (record,), "entry": place}
    )


def _error_of_withdrawal() -> IngestError:
    """Return the refusal of a resource that was entered in error, and has no record."""
    detail = "the resource is marked as entered in error, and matches no existing record"
    return IngestError(
        IngestErrorKind.INVALID, "record.withdrawn", detail, hint="to withdraw a record, amend it with this file"
    )


def _naming(resource: dict[str, Any]) -> str:
    """Return how a resource names its patient. Resources that do so alike need one check."""
    return repr((patient_identifiers_in(resource), *patients_in(resource)))


def _require_patient(parts: IngestComponents, patient: bytes, resource: dict[str, Any]) -> None:
    """Refuse a resource that is about somebody other than this patient. This blocks.

    Raises:
        IngestError: this member knows another patient by an MRN in the resource, or another name or birth date.
    """
    mrns = _stated_mrns(patient, resource)
    if mrns and parts.mrn_index.match_of(patient, mrns) == "another":
        detail = "the MRN in the resource belongs to another patient at this member"
        hint = "check that the file is about this patient; nothing was added"
        raise IngestError(IngestErrorKind.INVALID, "patient.another", detail, field="patient", hint=hint)
    for each in patients_in(resource):
        own = [f"{system}|{value}" for system, value in identifier_pairs_of(each)]
        if differences := parts.mrn_index.check_document(patient, own, each):
            raise demographics_mismatch_error(differences)


def _require_documents(parts: IngestComponents, patient: bytes, documents: Sequence[dict[str, Any]]) -> tuple[str, ...]:
    """Refuse a record that embeds a document about another patient. Return a warning if that cannot be checked.

    Raises:
        IngestError: names the mismatch.
    """
    for each in {_naming(each): each for each in documents}.values():
        _require_patient(parts, patient, each)
    if why := find_patient_mismatch(parts.mrn_index, patient, documents):
        hint = (
            "check that the file is about this patient; if they also have the name in it, store that name: "
            "caretrace patient name NUMBER --given NAME --confirm"
        )
        raise IngestError(IngestErrorKind.INVALID, "patient.another", why, field="patient", hint=hint)
    return (NOT_COMPARED,) if has_unverifiable_patient(parts.mrn_index, patient, documents) else ()


def demographics_mismatch_error(differences: Sequence[str]) -> IngestError:
    """Return the refusal of a Patient who differs in some traits from the one with their MRN."""
    detail = f"this hospital knows the MRN with another {' and '.join(differences)}"
    hint = "check who the patient is; if it is the same person, confirm it: caretrace record import --confirm MRN"
    return IngestError(IngestErrorKind.CONFLICT, "patient.unconfirmed", detail, field="patient", hint=hint)


def log_reclassification(by: str, record: str, denied: Sequence[str], replaced: Sequence[str] = ()) -> None:
    """Log who has removed labels from a record, or replaced its category or date. The log never names a label."""
    if what := [*(["labels"] if denied else []), *replaced]:
        log.warning("%s changes the classification of %s: %s", quote_name_for_log(by), record, ", ".join(what))


def quote_name_for_log(by: str) -> str:
    """Return a person's name for the log. It is quoted, so that it cannot forge a line."""
    return repr(by) if by else "an operator who gave no name"


class _BufferedBody:
    """A body whose beginning was read already, and is repeated when the whole body is read."""

    def __init__(self, content: AsyncIterable[bytes]) -> None:
        self._rest = aiter(content)
        self._read = BytesIO()  # Its value is no copy.
        self._beginning = b""
        self._repeated_bytes = 0
        self.is_whole = False
        """Whether the body was read to its end."""

    def is_cut(self) -> bool:
        """Return whether the body may describe its own classification, and is longer than what was read."""
        return not self.is_whole and (len(self._beginning) < BEGINNING_BYTES or is_classifiable(self._beginning))

    async def read(self, bytes_max: int) -> bytes:
        """Read up to a size, as long as the body may describe its own classification; return what was read so far."""
        while not self.is_whole and self._read.tell() <= bytes_max and self.is_cut():
            part = await anext(self._rest, None)
            self.is_whole = part is None
            self._read.write(part or b"")
            self._beginning += (part or b"")[: BEGINNING_BYTES - len(self._beginning)]
        return self._read.getvalue()

    def __aiter__(self) -> _BufferedBody:
        """Read all of it, from its beginning."""
        return self

    async def __anext__(self) -> bytes:
        """Return the next chunk."""
        self._read.seek(self._repeated_bytes)
        if piece := self._read.read(PIECE_BYTES):
            self._repeated_bytes += len(piece)
            return piece
        self._read = BytesIO()
        return await anext(self._rest)
