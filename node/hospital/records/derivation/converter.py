"""Keeps derived records in step with their originals: when one is added, replaced, relabelled, withdrawn or erased.

An *original* is a stored C-CDA document or HL7 v2 message. DICOM studies, and FHIR allergies that need a redacted copy,
are treated as originals too. Each *fact* in an original becomes a *derived record*. Several originals may state one
fact, so the derivation table has a *row* for each original, under the id of its ``first`` version.

``plan_conversion`` decides what must change, and this module carries that out:

1. Ingest the new and the changed facts, and withdraw those that no original states any more.
2. Wait for the ledger. A fact that is refused becomes a gap. A timeout makes the worker repeat the job.
3. Link the derived records to the original as its parts, so that an exclusion of the original covers them.
4. If the original lacks a label or a category of its facts, correct it, and convert that new version.
5. Convert the other originals that the plan has affected.

When any record gets a new version, the originals of its *twins* are converted again (``planning.twin_corrections``).

The row is marked as done last, so an interrupted conversion is repeated. A chart has one conversion at a time. The
patient's ingest lock is taken only for single steps, so that deliveries can go on between them. The conversions of
different charts go in waves (``member.waves``). Where more messages wait for one chart than there are charts, those
that cannot affect each other (``first_reports``) take step 1 together instead. Each then takes the others alone.

A derived version is destroyed when its last original is, or an original that it *quotes*. The worker's stored jobs are
records, although the methods that it inherits call them patients.

Example: two documents state the same allergy, so the chart has one derived record. If the patient erases one document,
that record stays. If she erases the other too, it is destroyed. ``docs/rules/conversion.md`` has the rules.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import override

import trio
from msgspec.structs import replace

from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import REGISTERED_MAX, AmendRecord, AmendRecordOfKinds, DestroyedRecord, RequestErasure
from caretrace.protocol.transaction import REGISTERING_CALLS, registered_records
from node.formats.analysis.identity_keys import RESULTS
from node.formats.conversion.excerpts import categories_for_original
from node.formats.conversion.facts import LEDGER_REFUSAL, ConversionGap
from node.formats.conversion.originals import WRAPPING_CATEGORIES, ParsedOriginal
from node.formats.conversion.same_fact import ALLERGY
from node.formats.fhir.search import DOCUMENT
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.joint_writes import JointWriter
from node.hospital.member.patient_worker import PersistentPatientWorker
from node.hospital.member.priorities import Priority, at_priority, current_priority
from node.hospital.member.threads import in_thread
from node.hospital.member.waves import RIDERS_MAX, joining_waves, leaving_waves
from node.hospital.member.workers import CommittedBlock, LaneWorker, run_jobs_concurrently
from node.hospital.records.derivation.allergy_labels import find_outdated_labels
from node.hospital.records.derivation.cache import ConversionCache
from node.hospital.records.derivation.fact_labels import has_context_topics
from node.hospital.records.derivation.first_reports import TOGETHER_MAX, is_first_report
from node.hospital.records.derivation.label_origins import LabelOrigins
from node.hospital.records.derivation.later_labels import LaterLabelFinder, has_gained_labels
from node.hospital.records.derivation.plan import UNREADABLE, ConversionPlan, without_added_elements
from node.hospital.records.derivation.planner import plan_conversion
from node.hospital.records.derivation.planning.hand_corrections import find_standing_correction
from node.hospital.records.derivation.planning.superseded import find_outdated_conversions
from node.hospital.records.derivation.planning.twin_corrections import (
    find_originals_of_corrected,
    find_originals_of_twins,
)
from node.hospital.records.derivation.planning.workspace import PlanningWorkspace, is_fhir_allergy
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.executor import COMMIT_S, IngestExecutor
from node.hospital.records.ingest.planner import (
    IngestEntryError,
    IngestError,
    IngestErrorKind,
    IngestItem,
    with_labels,
)
from node.hospital.records.ingest.replaced_documents import reach_documents
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import RecordMetadata, UploadedRecord, UploadError
from node.hospital.records.labels.service import InvalidLabelError, LabelKeyUnavailableError
from node.hospital.records.store.derivation_table import (
    NO_SOURCES,
    ConversionRoleFlags,
    DerivationTable,
    SourceConversionState,
    read_row_unless_damaged,
)
from node.hospital.records.store.erasure import destroy_record, has_member_confirmed_destruction
from node.hospital.records.store.search_index import erase_search_index
from node.hospital.vault.errors import DataKeyDamagedError
from node.hospital.vault.store import deferred_fsync
from node.hospital.vault.vault import Vault
from node.ledger.contracts.entries import RECORDS, RecordEntry, is_member_or_successor
from node.ledger.contracts.record_state import load_versions, require_record

log = logging.getLogger("caretrace.custody")

GROUPS_AT_ONCE = 3
"""A group of messages holds its chart's lock while it is planned. More at once would only make each hold it longer."""
LARGE_BYTES = 256 << 10
"""Larger originals are converted two at a time, and give way to the others."""


def may_be_sensitive_allergy(entry: RecordEntry | None) -> bool:
    """Tell by the ledger alone whether a record may need a redacted copy."""
    if entry is None:
        return False
    return entry.category == "genetics" or (entry.category == "allergy" and bool(entry.tags))


@dataclass(slots=True)
class _Planned:
    """A conversion that has begun. ``made`` has the type and the version of each fact, once they are delivered."""

    chart: IngestRecordLookup
    plan: ConversionPlan
    cache: ConversionCache
    made: list[tuple[str, UploadedRecord | None]] | None = None


class RecordConverter:
    """Derives FHIR records from one member's C-CDA documents and HL7 v2 messages."""

    def __init__(self, components: IngestComponents) -> None:
        self._components = components
        self._table = DerivationTable(components.fact_store.data_keys)
        self._ingest = IngestService(components)
        self._executor = IngestExecutor(components)
        self._groups = trio.CapacityLimiter(GROUPS_AT_ONCE)
        self._done_marks = JointWriter(components.fact_store.data_keys.store)

    async def convert(self, version: bytes, *, again: bool = False) -> SourceConversionState | None:
        """Convert a record unless that is done, and wait for the commits. Return None if it is no original.

        Raises:
            IngestError, UploadError, LabelKeyUnavailableError, VaultError: try again later.
            One of ``UNREADABLE``: the original is lost or damaged.
        """
        state = self._components.ledger.state
        if (entry := RECORDS.get(state, version)) is None:
            return None
        first = load_versions(state, version)[0]
        async with self._components.patient_locks.converting(entry.patient):
            parsed = self._components.held.just_parsed.pop(version)
            row = await self._find(first)
            newest = load_versions(state, first)[-1]
            if (
                row
                and row.is_done
                and row.version == newest
                and not (again or row.has_refused_allergy or self._components.fact_store.is_erased(newest))
            ):
                return row
            others = await self._convert_one(entry.patient, first, self._new_cache(parsed))
            return await self._convert_affected(entry.patient, first, others)

    async def convert_together(self, patient: bytes, versions: Sequence[bytes]) -> None:
        """Convert the first reports with which a chart's waiting records begin. Raises the errors of ``convert``."""
        components = self._components
        if not await in_thread(self._is_first_report, patient, versions[0]):
            return
        begun = dict[bytes, _Planned]()
        async with components.patient_locks.converting(patient):
            # Under the lock, no other request can wait for a record that is not submitted yet.
            async with self._groups, components.patient_locks.wait(patient), components.uploads.submitting_together():
                for version in versions:
                    if (planned := await in_thread(self._plan_first_report, patient, version)) is None:
                        break
                    begun[version] = planned
                    if not planned.plan.only_adds or not 0 < len(planned.plan.deliveries) <= REGISTERED_MAX:
                        break
                    planned.made = await self._deliver(planned.plan, planned.plan.deliveries)
            for version, planned in begun.items():
                await self._convert_affected(patient, version, await self._carry_out(version, planned))

    def _is_first_report(self, patient: bytes, version: bytes) -> bool:
        return is_first_report(self._components, IngestRecordLookup(self._components.fact_store, patient), version)

    def _plan_first_report(self, patient: bytes, version: bytes) -> _Planned | None:
        if not self._is_first_report(patient, version):
            return None
        return self._plan(patient, version, self._new_cache(self._components.held.just_parsed.pop(version)))

    def _new_cache(self, parsed: ParsedOriginal | None = None) -> ConversionCache:
        return ConversionCache(parsed, self._components.held.conversion_settings)

    async def _convert_affected(self, patient: bytes, first: bytes, others: set[bytes]) -> SourceConversionState | None:
        """Convert the other originals that a conversion has affected, and mark all as done."""
        waiting = [first, *others - {first}]
        outdated = list[bytes]()
        # The list grows while it is read.
        for place, each in islice(enumerate(waiting), 1, None):
            cache = self._new_cache()
            waiting += await self._convert_one(patient, each, cache) - {*waiting}
            if cache.outdates_earlier_plans:
                outdated = waiting[:place]
        # These were planned with the facts of a document that they replace, with a cancellation whose effect has
        # changed since, or with an earlier release's events, in which a stop looks like a prescription.
        for each in outdated:
            await self._convert_one(patient, each, self._new_cache())
        # Only now, so that an interruption leaves none of the others behind.
        for each in reversed(waiting[1:]):
            await in_thread(self._mark_done, each)
        return await self._done_marks.write(partial(self._mark_done, first))

    def find_replaced(self, version: bytes) -> list[bytes]:
        """Return the documents that one replaces, back to those that need no conversion, oldest first. This blocks."""
        known = self._components.fact_store.find(version)
        if not (known and known.facts and known.facts.type == DOCUMENT):
            return []
        chart = IngestRecordLookup(self._components.fact_store, known.patient)

        def is_settled(record: str) -> bool:
            versions = chart.ids(record)
            row = read_row_unless_damaged(self._table.find_original, versions[0])
            role = self._table.role_of(RECORDS.get(self._components.ledger.state, versions[-1]))
            return row.version == versions[-1] if row else ConversionRoleFlags.ORIGINAL not in role

        return [*map(IdKind.RECORD.parse, reach_documents(known.first, chart.label_sources, is_settled))][::-1]

    async def follow_replacement(self, version: bytes) -> None:
        """Correct the status of what a changed document replaces."""
        patient = require_record(self._components.ledger.state, version).patient
        async with self._components.patient_locks.wait(patient):
            await self._executor.follow_replacements(patient, [self._components.fact_store.first_of(version)])

    def find_outdated(self, version: bytes) -> list[bytes]:
        """Return the superseded originals that a changed document requires to be converted again. This blocks."""
        store = self._components.fact_store
        chart = IngestRecordLookup(store, require_record(self._components.ledger.state, version).patient)
        return find_outdated_conversions(self._components, chart, store.first_of(version))

    async def _find(self, first: bytes) -> SourceConversionState | None:
        return await in_thread(read_row_unless_damaged, self._table.find_original, first)

    def _mark_done(self, first: bytes) -> SourceConversionState | None:
        if row := self._table.find_original(first):
            row.is_done = True
            row.is_repeated = False
            self._table.store_original(first, row)
        return row

    def _plan(self, patient: bytes, first: bytes, cache: ConversionCache) -> _Planned | None:
        chart = IngestRecordLookup(self._components.fact_store, patient)
        if (plan := plan_conversion(PlanningWorkspace(self._components, chart, first, cache))) is None:
            return None
        plan.deliveries = [*map(self._classify_fact, plan.deliveries)]
        return _Planned(chart, plan, cache)

    async def _convert_one(self, patient: bytes, first: bytes, cache: ConversionCache) -> set[bytes]:
        """Return the other originals that must be converted again."""
        with deferred_fsync():  # Its statements are durable before the ledger gets a record, or the row is done.
            planned = await in_thread(self._plan, patient, first, cache)
        return await self._carry_out(first, planned) if planned else set()

    async def _carry_out(self, first: bytes, planned: _Planned) -> set[bytes]:
        components = self._components
        chart = planned.chart
        plan = planned.plan
        patient = chart.patient
        if (made := planned.made) is None:
            made = []
            for start in range(0, len(plan.deliveries), REGISTERED_MAX):
                async with components.patient_locks.wait(patient):
                    deliveries = plan.deliveries[start : start + REGISTERED_MAX]
                    if len(plan.corrections) > 0 and await in_thread(self._is_overtaken, plan, deliveries):
                        raise IngestError(IngestErrorKind.BUSY, "record.amended_before", "it was just corrected")
                    made += await self._deliver(plan, deliveries)
        for record in plan.revised:
            async with components.patient_locks.wait(patient):
                made.append((chart.type(record), await self._revise(chart, plan, first, record)))
        for transaction in {each.transaction for _, each in made if each and each.transaction}:
            if refusal := await await_acceptance_or_refusal(
                components.ledger, components.commits, transaction, COMMIT_S
            ):
                # Here and below, such a code means that the ledger has not decided, so the job is repeated.
                if refusal[0].startswith("tx."):
                    raise IngestError(IngestErrorKind.TIMED_OUT, *refusal)
                kinds = {kind for kind, each in made if each and each.transaction == transaction}
                why = f"{LEDGER_REFUSAL} ({refusal[0]})"
                plan.converted.gaps += (ConversionGap(each, why) for each in kinds)
                plan.records.clear()
        # A new allergy may have inherited a label, which is checked like that of a stored one.
        plan.records = {name: record for name, record in plan.records.items() if not self._is_labelled_allergy(record)}
        if not all(map(plan.records.get, plan.stated)):
            chart = await in_thread(IngestRecordLookup, components.fact_store, patient)
            # An interrupted conversion may have left pending facts. Their ids change if the service key has.
            for record in await in_thread(self._find_pending, chart, plan):
                await self._executor.newest(chart, record)
        await self._remove_outdated_labels(chart, plan)
        async with components.patient_locks.wait(patient):
            with deferred_fsync():  # They are durable once the conversion is marked as done.
                missing = await in_thread(self._store_records, chart, first, plan)
                parts = (*plan.converted.records.values(), *plan.stated_earlier)
                await components.part_links.link(patient, {first: parts})
            corrected = missing and await self._executor.register_again(chart, IdKind.RECORD.id(first), missing)
        if corrected:
            newest = await self._executor.newest(chart, IdKind.RECORD.id(first))
            return plan.others | (
                await self._convert_one(patient, first, planned.cache) if newest != plan.converted.version else set()
            )
        return plan.others

    def _is_overtaken(self, plan: ConversionPlan, deliveries: Sequence[IngestItem]) -> bool:
        """Tell whether a person has corrected one of these records since the plan, which must then be made again."""
        chart = IngestRecordLookup(self._components.fact_store, deliveries[0].about.patient)
        records = plan.corrections.keys() & {each.how.record for each in deliveries}
        return any(find_standing_correction(chart, each) != plan.corrections[each] for each in records)

    def _find_pending(self, chart: IngestRecordLookup, plan: ConversionPlan) -> list[str]:
        records = filter(None, (chart.named(name) for name in plan.stated if name not in plan.records))
        return [each for each in records if not RECORDS.get(self._components.ledger.state, IdKind.RECORD.parse(each))]

    def _is_labelled_allergy(self, record: str) -> bool:
        return may_be_sensitive_allergy(RECORDS.get(self._components.ledger.state, IdKind.RECORD.parse(record)))

    async def _remove_outdated_labels(self, chart: IngestRecordLookup, plan: ConversionPlan) -> None:
        """A version inherits all labels, so one sensitive word would hide an allergy for good. Old ones keep theirs."""
        components = self._components
        allergies = [
            name for name in plan.stated if name.startswith("AllergyIntolerance/") and name not in plan.records
        ]
        if not (allergies and plan.converted.frees_allergies):
            return

        def find_labels() -> dict[str, set[str]]:
            records = filter(None, map(chart.named, allergies))
            return {record: find_outdated_labels(components, chart, record) for record in records}

        async with components.patient_locks.wait(chart.patient):
            for record, labels in (await in_thread(find_labels)).items():
                if labels:
                    await self._remove_labels(chart, record, labels)

    async def _remove_labels(self, chart: IngestRecordLookup, record: str, labels: set[str]) -> None:
        about = RecordMetadata(patient=chart.patient, categories=(), not_about=tuple(sorted(labels)))
        made = await self._executor.register_again(chart, record, about)
        if made is None or not made[0].transaction:
            return
        components = self._components
        refusal = await await_acceptance_or_refusal(
            components.ledger, components.commits, made[0].transaction, COMMIT_S
        )
        if refusal and refusal[0].startswith("tx."):
            raise IngestError(IngestErrorKind.TIMED_OUT, *refusal)
        if refusal:
            log.warning("allergy %s keeps its labels: the ledger has refused a new version (%s)", record, refusal[0])

    def _classify_fact(self, delivery: IngestItem) -> IngestItem:
        said = without_added_elements(delivery)
        return replace(self._ingest.classify(replace(delivery, resource=said)), resource=delivery.resource)

    async def _deliver(
        self, plan: ConversionPlan, deliveries: Sequence[IngestItem]
    ) -> list[tuple[str, UploadedRecord | None]]:
        try:
            results = await self._ingest.ingest_derived(deliveries)
        except (IngestError, IngestEntryError, InvalidLabelError) as error:
            if isinstance(error, IngestError) and error.kind in (IngestErrorKind.BUSY, IngestErrorKind.TIMED_OUT):
                raise
            if len(deliveries) > 1:
                return [made for each in deliveries for made in await self._deliver(plan, [each])]
            plan.converted.gaps.append(ConversionGap(deliveries[0].facts.type, f"a record is refused ({error.code})"))
            return []
        done = [*zip(deliveries, results, strict=True)]
        plan.records |= {each.facts.address.name: result.first for each, result in done if result.answer == "different"}
        pairs = [(each.facts.type, result) for each, result in done]
        plan.converted.gaps += (
            ConversionGap(kind, each.why) for kind, each in pairs if each.answer in ("ask", "erased")
        )
        # The original says what the patient has excluded or erased, so her decision covers it too. But a result that
        # only has the same test and day may be a second measurement.
        same = (
            each for kind, each in pairs if each.answer == "erased" or (each.answer == "ask" and kind not in RESULTS)
        )
        hidden = [IdKind.RECORD.parse(record) for each in same for record in each.candidates or (each.first,) if record]
        await self._components.part_links.link(deliveries[0].about.patient, {plan.converted.version: hidden})
        return [(kind, each.deposited) for kind, each in pairs]

    async def _revise(
        self, chart: IngestRecordLookup, plan: ConversionPlan, first: bytes, record: str
    ) -> UploadedRecord | None:
        """Withdraw a derived record, give it its original's labels, or remove those that were denied for that."""
        if plan.withdrawals.get(record):
            return await self._executor.withdraw_misfiled(chart, record, None)
        denied = await in_thread(chart.denied, IdKind.RECORD.id(first)) if record in plan.unlabelled else ()
        if denied:
            await in_thread(self._components.classification_reviewer.denied.keep, IdKind.RECORD.parse(record), denied)
        about = RecordMetadata(patient=chart.patient, categories=(), not_about=denied, withdraws=not denied)
        done = await self._executor.register_again(chart, record, plan.relabelled.get(record, about))
        return done[0] if done else None

    def _store_records(self, chart: IngestRecordLookup, first: bytes, plan: ConversionPlan) -> RecordMetadata | None:
        """Store an original's records. Return the categories and labels of its facts, if it lacks some."""
        row = plan.converted
        named = {name: plan.records.get(name) or chart.named(name) for name in plan.stated}
        row.records = {name: IdKind.RECORD.parse(record) for name, record in named.items() if record}
        row.independent = {
            row.records[name]
            for name, contexts in plan.contexts.items()
            if name in row.records and has_context_topics(chart, self._components.held, named[name], contexts)
        }
        guessed = plan.labels.union(*(each.about.guessed for each in plan.deliveries))
        later = self._find_later_labels(chart, first, row) - guessed
        row.labels_of_facts |= later
        self._table.store_original(first, row)
        may_lack_some = plan.deliveries or plan.categories or plan.labels or later
        if not may_lack_some or (known := self._components.held.facts_of(row.version)) is None:
            return None
        original = IdKind.RECORD.id(first)
        labels = (guessed | later) - chart.topics(original).all
        delivered = (categories_for_original(each.resource or {}, each.about.categories) for each in plan.deliveries)
        categories = plan.categories.union(*delivered) - {*known.categories}
        labels, categories = (each - {*chart.denied(original), *WRAPPING_CATEGORIES} for each in (labels, categories))
        about = RecordMetadata(patient=chart.patient, categories=tuple(sorted(categories)))
        return with_labels(about, labels) if labels or categories else None

    def _find_later_labels(self, chart: IngestRecordLookup, first: bytes, row: SourceConversionState) -> set[str]:
        """Return the later labels that an original lacks, also those of the facts in its replaced versions."""
        finder = LaterLabelFinder(self._components.ledger.state, self._table, chart)
        earlier = filter(None, map(chart.named, row.facts - row.records.keys()))
        facts = (*row.records.values(), *map(IdKind.RECORD.parse, earlier))
        return {label for fact in facts for label in finder.missing_in(first, fact)}

    def originals_lacking_labels(self, version: bytes) -> list[bytes]:
        """Return the originals of a derived record that lack one of its later labels. This blocks."""
        state = self._components.ledger.state
        fact = load_versions(state, version)[0]
        chart = IngestRecordLookup(self._components.fact_store, require_record(state, fact).patient)
        finder = LaterLabelFinder(state, self._table, chart)
        return [each for each in finder.originals_of(fact) if finder.missing_in(each, fact)]

    async def label_twins(self, version: bytes) -> None:
        """Register the twins of a record again, with the later labels that they lack."""
        components = self._components
        patient = require_record(components.ledger.state, version).patient
        async with components.patient_locks.wait(patient):
            chart = await in_thread(IngestRecordLookup, components.fact_store, patient)
            for twin, labels in (await in_thread(self.find_unlabelled_twins, chart, version)).items():
                about = with_labels(RecordMetadata(patient=patient, categories=()), labels)
                await self._executor.register_again(chart, IdKind.RECORD.id(twin), about)

    def find_unlabelled_twins(self, chart: IngestRecordLookup, version: bytes) -> dict[bytes, frozenset[str]]:
        """Return the twins of a record that lack some of its later labels, with those. This blocks."""
        state = self._components.ledger.state
        fact = load_versions(state, version)[0]
        missing = LaterLabelFinder(state, self._table, chart).missing_in_twins(fact, self._components.twins)
        if missing and chart.type(record := IdKind.RECORD.id(fact)) == ALLERGY:
            # A guess must not hide an allergy.
            _, stated = LabelOrigins(self._components, chart).guessed_and_stated([record])
            return {twin: labels & stated for twin, labels in missing.items() if labels & stated}
        return missing

    def derived_versions(self, version: bytes) -> list[bytes]:
        """Return the derived versions of all facts that an original has stated. This blocks."""
        state = self._components.ledger.state
        entry = RECORDS.get(state, version)
        row = read_row_unless_damaged(self._table.find_original, load_versions(state, version)[0])
        if entry is None or row is None:
            return []
        chart = IngestRecordLookup(self._components.fact_store, entry.patient)
        found = ((each, RECORDS.get(state, each)) for name in row.facts for each in chart.ids(chart.named(name)))
        return [each for each, its in found if its is None or ConversionRoleFlags.DERIVED in self._table.role_of(its)]

    def forget_original(self, version: bytes, patient: bytes) -> None:
        """Remove the digests of an erased original's facts, unless another original states them. This blocks."""
        orphans = [each for each in self.derived_versions(version) if self._table.originals_of(each)[1] == [version]]
        # While a law retains them, the table must still lead to their keys.
        if all(map(self._table.has_tombstone, orphans)):
            for each in orphans:
                self._components.fact_store.forget(each, patient)
            self._table.forget_statements(self._components.ledger.state, version)


class ConversionWorker(PersistentPatientWorker, LaneWorker[bytes]):
    """Converts originals once the ledger has them, whichever way they came. Its jobs are records, not patients."""

    name = "conversions"
    stored_as = b"originals to convert"
    needs_current_ledger = True

    def __init__(self, context: MemberContext, components: IngestComponents, vault: Vault) -> None:
        super().__init__(context, components.fact_store.data_keys)
        self._components = components
        self._vault = vault
        self._converter = RecordConverter(components)
        self._table = DerivationTable(self._data_keys)
        self._slots = trio.CapacityLimiter(RIDERS_MAX)
        self._large_slots = trio.CapacityLimiter(2)
        # It is called with an original whose job has converted it, and raises like ``RecordConverter.convert``.
        self.on_converted: Callable[[bytes], Awaitable[None]] | None = None

    @override
    def lane_of(self, key: bytes) -> bytes:
        """Return the patient of a record."""
        entry = RECORDS.get(self._context.state, key)
        return entry.patient if entry else b""

    @override
    def possible_jobs(self, block: CommittedBlock) -> set[bytes]:
        """Return the block's records that this member is the custodian of."""
        state = self._context.state
        entries = {record: RECORDS.get(state, record) for record in block.records(state)}
        member = self._context.member
        return {
            key for key, entry in entries.items() if entry and is_member_or_successor(member, entry.custodian, state)
        }

    @override
    def jobs_in_block(self, block: CommittedBlock) -> Iterator[bytes]:
        """Yield this member's new originals and allergies, and its records that were corrected, labelled or erased."""
        state = self._context.state
        member = self._context.member
        for each in block.calls(*REGISTERING_CALLS):
            if each.body.payer == member:
                for record in registered_records(each):
                    entry = RECORDS.get(state, record)
                    role = self._table.role_of(entry)
                    # An allergy may need a redacted copy, or a stand-in because its twin is erased.
                    is_allergy = entry is not None and (entry.category == "allergy" or may_be_sensitive_allergy(entry))
                    if ConversionRoleFlags.ORIGINAL in role or (ConversionRoleFlags.DERIVED not in role and is_allergy):
                        yield record
        for each in block.calls(AmendRecord, AmendRecordOfKinds, RequestErasure, DestroyedRecord):
            entry = RECORDS.get(state, each.arguments.record)
            if entry is not None and is_member_or_successor(member, entry.custodian, state):
                yield each.arguments.record

    @override
    async def work_for(self, patients: Sequence[bytes]) -> Iterable[bytes]:
        """Convert those of some records that are originals, and let the originals and twins of the others follow."""
        with at_priority(Priority.FEED), joining_waves(lambda: len(self._lanes) > 1):
            return await self._work_for(patients)

    async def _work_for(self, patients: Sequence[bytes]) -> Iterable[bytes]:
        originals, replacements = await in_thread(self._sort_jobs, patients)
        failed = [*await run_jobs_concurrently(originals, self.convert)]
        failed += [record for record in replacements if not await self._convert_replacement(record)]
        converted = [each for each in (*originals, *replacements) if each not in failed]
        failed += [each for each in converted if not await self._report_converted(each)]
        for fact in filter(self._is_labelled_fact, patients):
            lacking = await in_thread(self._converter.originals_lacking_labels, fact)
            if not all([await self.convert(each, again=True) for each in lacking]):
                failed.append(fact)
        for fact in filter(self._is_erased_alone, patients):
            # The newest version must not go on quoting it.
            newest = load_versions(self._context.state, fact)[-1]
            sources = await in_thread(read_row_unless_damaged, self._table.sources_of, newest)
            quoting = sources.originals if sources and sources.quoted else []
            if not all([await self.convert(each, again=True) for each in quoting]):
                failed.append(fact)
        known = [each for each in patients if RECORDS.get(self._context.state, each)]
        following = await in_thread(lambda: {each: self._find_following(each) for each in known})
        undone = {each for each in set().union(*following.values()) if not await self.convert(each, again=True)}
        failed += [fact for fact, originals in following.items() if originals & undone]
        return [*failed, *[fact for fact in known if not await self.label_twins(fact)]]

    async def _report_converted(self, version: bytes) -> bool:
        """Return False if that must be tried again."""
        try:
            if self.on_converted and RECORDS.get(self._context.state, version):
                await self.on_converted(version)
        except UNREADABLE as error:
            log.error("record %s waits for a merged chart; see caretrace vault verify: %s", version.hex(), error)
            return False
        except (IngestError, UploadError, LabelKeyUnavailableError) as error:
            log.warning("record %s changes its merged charts later: %s", version.hex(), error.code)
            return False
        return True

    def _find_following(self, version: bytes) -> set[bytes]:
        components = self._components
        return find_originals_of_twins(components, version) | find_originals_of_corrected(components, version)

    async def label_twins(self, version: bytes) -> bool:
        """Pass a record's later labels to its twins. Return False if that must be tried again."""
        try:
            if has_gained_labels(self._context.state, version):
                await self._converter.label_twins(version)
        except (IngestError, UploadError, LabelKeyUnavailableError) as error:
            log.warning("the twins of record %s get its labels later: %s", version.hex(), error.code)
            # Each further refusal would be an entry in the patient's trail.
            return isinstance(error, IngestError) and error.kind == IngestErrorKind.CONFLICT
        return True

    def _sort_jobs(self, records: Sequence[bytes]) -> tuple[list[bytes], list[bytes]]:
        """Return the originals that replace nothing, and the documents that replace others. This blocks."""
        replacements = dict.fromkeys(filter(self._converter.find_replaced, records))
        return [each for each in records if each not in replacements and self._is_original(each)], [*replacements]

    async def _convert_replacement(self, replacement: bytes) -> bool:
        """The earlier documents come first: their conversions tell which of the inherited labels are only guessed."""
        results = []
        try:
            await self._converter.follow_replacement(replacement)
        except (IngestError, UploadError, LabelKeyUnavailableError) as error:
            log.warning("a document that %s replaces still has its old status: %s", replacement.hex(), error.code)
            # Each further refusal would be an entry in the patient's trail.
            results.append(isinstance(error, IngestError) and error.kind == IngestErrorKind.CONFLICT)
        earlier = await in_thread(self._converter.find_replaced, replacement)
        originals = await in_thread(lambda: [*filter(self._is_original, (*earlier, replacement))])
        results += [await self.convert(original) for original in originals]
        outdated = await in_thread(self._converter.find_outdated, replacement)
        return all(results + [await self.convert(original, again=True) for original in outdated])

    def _is_erased_alone(self, version: bytes) -> bool:
        """Tell whether the patient has erased a version, but not the newest version of its record."""
        is_erased = self._components.fact_store.is_erased
        return is_erased(version) and not is_erased(load_versions(self._context.state, version)[-1])

    def _is_labelled_fact(self, version: bytes) -> bool:
        state = self._context.state
        if not has_gained_labels(state, version):
            return False
        return ConversionRoleFlags.DERIVED in self._table.role_of(RECORDS.get(state, load_versions(state, version)[0]))

    def _is_original(self, version: bytes) -> bool:
        state = self._context.state
        if may_be_sensitive_allergy(RECORDS.get(state, version)) and is_fhir_allergy(self._components, version):
            return True
        has_role = ConversionRoleFlags.ORIGINAL in self._table.role_of(RECORDS.get(state, version))
        return (
            has_role or read_row_unless_damaged(self._table.find_original, load_versions(state, version)[0]) is not None
        )

    def _is_large(self, version: bytes) -> bool:
        outline = self._components.held.facts_reader().ledger_summary_of(
            load_versions(self._context.state, version)[-1]
        )
        return outline is not None and outline.size_bytes > LARGE_BYTES

    async def convert(self, version: bytes, *, again: bool = False) -> bool:
        """Convert an original in its turn. Return False if it must be tried again."""
        is_large = self._is_large(version)
        try:
            async with self._large_slots if is_large else self._slots:
                # A restored store has the keys again.
                is_destroyed = has_member_confirmed_destruction(self._context.state, self._context.member, version)
                if is_destroyed and not await self.destroy_derived(version):
                    return False
                with at_priority(Priority.BACKFILL if is_large else current_priority(Priority.FEED)):
                    if not again:
                        await self._convert_with_waiting(version)
                    row = await self._converter.convert(version, again=again)
        except UNREADABLE as error:
            log.error("record %s is not converted; see caretrace vault verify: %s", version.hex(), error)
        except (IngestError, UploadError, LabelKeyUnavailableError) as error:
            log.warning("record %s is converted later: %s", version.hex(), error.code)
            return False
        else:
            if row and row.disputed:
                log.warning(
                    "record %s contradicts an earlier one; see: caretrace record review --convert", version.hex()
                )
        return True

    async def _convert_with_waiting(self, version: bytes) -> None:
        """Let the job that has its turn take the next ones of its chart along. Their own turns then find them done."""
        patient = self.lane_of(version)
        waiting = [*islice(self._lanes.get(patient, ()), TOGETHER_MAX)]
        if not patient or len(waiting) <= len(self._lanes) or waiting[0] != version:
            return
        try:
            with leaving_waves(lambda: True):  # It would gather once for each message, with the chart's lock.
                await self._converter.convert_together(patient, waiting)
        except (*UNREADABLE, DataKeyDamagedError, IngestError, UploadError, LabelKeyUnavailableError) as error:
            log.debug(
                "the messages after %s are converted one by one, which reports the fault: %r", version.hex(), error
            )

    async def destroy_derived(self, version: bytes) -> bool:
        """Destroy the derived versions whose last original is being destroyed. Return False if the chart is busy."""
        entry = RECORDS.get(self._context.state, version)
        if ConversionRoleFlags.DERIVED in self._table.role_of(entry):
            await in_thread(self._destroy_quotations, version)
        if entry is None or not await in_thread(self._is_original, version):
            return True
        locks = self._components.patient_locks
        try:
            async with locks.converting(entry.patient), locks.wait(entry.patient):
                await in_thread(self._destroy_orphans, version, entry.patient)
        except IngestError:
            return False
        return True

    def destroy_with_tombstone(self, version: bytes) -> None:
        """Destroy a version whose erasure the ledger does not know of. This blocks."""
        self._table.store_tombstone(version)
        self._components.held.doubts.erase_codes(version)
        destroy_record(self._vault, self._data_keys, version)

    def _destroy_quotations(self, erased: bytes) -> None:
        """Destroy the later versions of a result that may quote an erased one. An erased one awaits its own turn."""
        versions = load_versions(self._context.state, erased)
        for each in versions[versions.index(erased) + 1 :]:
            sources = read_row_unless_damaged(self._table.sources_of, each) or NO_SOURCES
            is_erased = self._components.fact_store.is_erased(each)
            if sources.quoted and sources.name.startswith("Observation/") and not is_erased:
                self.destroy_with_tombstone(each)

    def _destroy_orphans(self, erased: bytes, patient: bytes) -> None:
        def is_gone(original: bytes) -> bool:
            is_keyless = self._components.fact_store.is_erased(original) and not self._data_keys.has(original)
            return (
                original == erased
                or is_keyless
                or self._table.has_tombstone(original)
                or has_member_confirmed_destruction(self._context.state, self._context.member, original)
            )

        for each in self._converter.derived_versions(erased):
            _, originals, quoted = read_row_unless_damaged(self._table.sources_of, each) or NO_SOURCES
            if all(map(is_gone, originals)) or any(map(is_gone, quoted)):
                self.destroy_with_tombstone(each)
        erase_search_index(self._data_keys, patient)
        if (known := self._components.fact_store.find(erased)) and known.facts is None:
            self._converter.forget_original(erased, patient)
