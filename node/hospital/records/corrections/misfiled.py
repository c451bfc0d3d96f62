"""Corrects records that were mixed up: stored twice, merged, wrongly replaced, or in the wrong chart.

``IngestMistakeReviewer`` serves ``caretrace record review``. It finds the *mixups* in one chart, which
docs/rules/ingest.md lists with their corrections. ``MrnMover`` moves an MRN's records to the right patient.

A registered version never changes, so each correction adds versions or records. Each can be repeated after an
interruption. Records of earlier releases are *old*: their facts have no ``address.system``. ``store.record_identity``
explains the verdicts, addresses and numbers.
"""

import logging
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Literal, NamedTuple

import msgspec
import trio
from msgspec.structs import replace as changed

from caretrace.answers.patient_names import MovedRecord, MoveProgress
from caretrace.answers.record import UnreadableRecord
from caretrace.keys.did import encode_did
from caretrace.keys.encryption import BlobError, SealError
from caretrace.protocol.codec import DecodeError
from caretrace.protocol.ids import DIGIT, IdKind
from node.formats.analysis.identity_keys import RECORD_URN, RESULTS, DeduplicationKeys, deduplication_keys_of_content
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.fhir.elements import FhirError
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX, may_be_json, read_file_as_resource
from node.formats.fhir.mrn import Mrn
from node.formats.fhir.patient_matching import patient_identifiers_in
from node.hospital.member.threads import in_thread
from node.hospital.people.linked_charts import ChartRelationStore, has_active_exclusion
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.record_provenance import RecordMove
from node.hospital.records.corrections.wards import find_overlabelled_stays
from node.hospital.records.derivation.converter import RecordConverter
from node.hospital.records.derivation.overwritten import was_overwritten
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.classification import RecordLabels, propagate_labels
from node.hospital.records.ingest.executor import IngestExecutor, with_identifiers_of_duplicate
from node.hospital.records.ingest.fact_store import DeduplicationFactStore
from node.hospital.records.ingest.medicines import find_referenced_medication, read_record_json
from node.hospital.records.ingest.planner import (
    IngestError,
    IngestErrorKind,
    IngestPlan,
    plan_whole_part_links,
    with_labels,
)
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.ingest.service import IngestService, quote_name_for_log
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.records.store.held_records import WholePartLinkService, explicitly_denied_record_ids
from node.hospital.records.store.part_links import Link
from node.hospital.records.store.record_identity import (
    DeduplicationDecision,
    DeliveryOptions,
    VersionedRecord,
    decide_record_identity,
    find_wrongly_merged_versions,
    has_stable_resource_id,
    is_about_the_same,
    match_resources_to_records,
    may_have_dropped_last_update,
)
from node.hospital.vault.errors import BlobDamagedError, BlobNotFoundError
from node.ledger.contracts.entries import RECORDS, RecordEntry, is_member_or_successor
from node.ledger.contracts.record_state import load_versions
from node.ledger.views.rendering import walk_records

log = logging.getLogger("caretrace.custody")


# --- Doubles, replaced results and lost labels ------------------------------------------------------------------------
# Earlier releases have made these. To find them, the node asks ``decide_record_identity`` again about what is stored.
# The functions that are not async block on the disk.


# The order in which the kinds of ``IngestMistake`` are corrected. After a round with a change, the search is repeated.
_ROUNDS = (
    ("merged", "replaced"),
    ("double", "erased", "moved"),
    ("labels",),
    ("outdated", "number", "overwritten", "ward"),
    ("medicine",),
)
_SAME_RECORD = frozenset({"same", "older", "corrected", "withdrawn"})


class IngestMistake(msgspec.Struct, frozen=True, kw_only=True):
    """Something that is wrong with a record.

    Attributes:
        kind: a ``double`` of the ``other`` record; ``replaced`` by a version that belongs to the ``other``; a record
            that came back after the ``other`` was ``erased``; one that lacks ``labels`` or its ``medicine``; several
            resources that were ``merged``; one that was ``moved`` to the ``other``, of another patient; one that may
            be ``outdated``; one that arrived under a ``number`` (MRN) which identifies nobody; one whose correction
            a conversion had ``overwritten``; or a stay whose earlier records may have the ``labels`` of a later
            ``ward``.
        is_sure: whether the node can correct it without a person's choice.
        is_newer: whether the other record needs the newest version of this one.
        version: for ``replaced``, the position of the last version that belongs to this record.
    """

    kind: Literal[
        "double",
        "replaced",
        "erased",
        "labels",
        "merged",
        "medicine",
        "moved",
        "outdated",
        "number",
        "overwritten",
        "ward",
    ]
    record: str
    other: str
    why: str
    is_sure: bool
    is_newer: bool = False
    version: int = -1
    labels: tuple[str, ...] = ()


def _find_mixups(chart_records: IngestRecordLookup) -> list[IngestMistake]:
    """Return what is wrong with a patient's records, in the order in which it must be corrected."""
    replaced = [found for each in chart_records.documents() if (found := _wrongly_replaced(chart_records, each))]
    doubles = [
        each for each in _find_duplicates(chart_records) if {each.record, each.other}.isdisjoint(_records(replaced))
    ]
    lacking = (
        (record, topics.all - chart_records.topics(record).all)
        for record, topics in _right_topics(chart_records).items()
    )
    why = "an earlier version, a part or a whole has more labels"
    labels = [
        IngestMistake(kind="labels", record=record, other="", why=why, is_sure=True, labels=(*sorted(more),))
        for record, more in lacking
        if more
    ]
    return [*replaced, *doubles, *labels]


def _find_duplicates(chart_records: IngestRecordLookup) -> Iterator[IngestMistake]:
    """Yield the records that an import of today would not have added beside an earlier one."""
    earlier = set[str]()
    for document in chart_records.documents():
        known = [each for each in chart_records.near(document.newest) if each.record in earlier]
        earlier.add(document.record)
        if found := find_double(chart_records, document, known):
            yield found


def find_double(
    chart_records: IngestRecordLookup, document: VersionedRecord, earlier: list[VersionedRecord]
) -> IngestMistake | None:
    """Tell whether a record is one of some earlier ones, or has come back after the erasure of one."""
    new = document.newest
    decision = _decided(earlier, new) if earlier and not document.is_erased else DeduplicationDecision("different")
    other = next((each for each in earlier if each.record == decision.record), None)
    if other is None or (new.withdrawn and other.newest.withdrawn):
        return None
    if new.address.system and "" != new.address.name != other.newest.address.name != "":
        return None  # The sender's ids win.
    is_old = not new.address.system
    if decision.verdict == "erased":
        why = "it came back after an erasure"
        found = IngestMistake(kind="erased", record=document.record, other=other.record, why=why, is_sure=False)
        return found if is_old else None
    # Equal entries may have lain side by side in a file, such as two doses on one day.
    is_named = new.address.name == other.newest.address.name or bool(new.numbers & other.identifiers)
    is_uncompared = is_named and not (is_old or new.arrival)
    # A result never returns to a value that its sender has corrected or withdrawn. An allergy may.
    is_old_file = is_uncompared and new.type in RESULTS and any(new.content == e.content for e in other.versions[:-1])
    is_sure = is_named and (decision.verdict in _SAME_RECORD or is_old_file)
    if not (is_old or is_uncompared or (is_sure and decision.verdict == "same")):
        return None
    if is_uncompared and decision.verdict != "same":
        # Two files may use one id for two things. Staff may have withdrawn the other record in favour of this one.
        is_withdrawn_here = other.newest.withdrawn and (
            other.newest.arrival == "amended" or other.newest.content.startswith("withdrawn ")
        )
        is_overtaken = not is_old_file and chart_records.has_changed_since(other, document)
        is_sure = is_sure and is_about_the_same(other, new) and not (is_withdrawn_here or is_overtaken)
    return IngestMistake(
        kind="double",
        record=document.record,
        other=other.record,
        why=decision.why or ("it is the same record" if is_named else "it says the same under another name"),
        is_sure=is_sure,
        is_newer=decision.verdict not in ("same", "older") and not is_old_file,
    )


def _find_merged(parts: IngestComponents, chart_records: IngestRecordLookup) -> Iterator[IngestMistake]:
    """Yield the records in which one resource has replaced another, because the two share an identifier."""
    for document in chart_records.documents():
        if not document.is_erased and (merges := find_wrongly_merged_versions(document)):
            ids = [*chart_records.versions(document.record)]
            is_sure = all(_are_two(parts, *((ids[each], document.versions[each]) for each in pair)) for pair in merges)
            why = "resources with different ids have replaced each other"
            yield IngestMistake(kind="merged", record=document.record, other="", why=why, is_sure=is_sure)


def _are_two(parts: IngestComponents, *versions: tuple[bytes, DeduplicationKeys]) -> bool:
    """Tell whether two versions cannot be messages about one thing. Their stored facts do not say enough."""
    read = []
    for version, facts in versions:
        if (content := read_record_json(parts.ledger, parts.held, version)) is None:
            return False
        now = deduplication_keys_of_content(content, read_file_as_resource(content))
        read.append(changed(facts, details=now.details, is_served=now.is_served))
    before, after = read
    is_other = before.details != after.details or before.stage == after.stage
    return has_stable_resource_id(before) and has_stable_resource_id(after) and is_other and not after.corrects


def _find_doubtful(fact_store: DeduplicationFactStore, chart_records: IngestRecordLookup) -> Iterator[IngestMistake]:
    """Yield the records that only their source can settle: another patient has them too, or they may be outdated."""
    for document in (each for each in chart_records.documents() if not each.is_erased and not each.newest.withdrawn):
        # Release 0.5.0 did not store the day of writing. Equal contents have the same one.
        new = changed(document.newest, recorded=document.newest.recorded or "unknown")
        elsewhere = [
            other for each in fact_store.find_in_all_charts(new) if (other := chart_records.of_another_patient(each))
        ]
        if elsewhere and (moved := decide_record_identity([], new, DeliveryOptions(), elsewhere)).record:
            why = "it came later for another patient"
            yield IngestMistake(kind="moved", record=document.record, other=moved.record, why=why, is_sure=False)
        elif may_have_dropped_last_update(document) and not find_wrongly_merged_versions(document):
            why = "release 0.5.0 dropped a later delivery if it equalled an earlier version"
            yield IngestMistake(kind="outdated", record=document.record, other="", why=why, is_sure=False)


def _find_overlabelled(parts: IngestComponents, chart_records: IngestRecordLookup) -> Iterator[IngestMistake]:
    why = "this stay has changed ward, and records from before may have that ward's label"
    for stay, labels in find_overlabelled_stays(parts.held.derivations, chart_records):
        yield IngestMistake(kind="ward", record=stay, other="", why=why, is_sure=False, labels=(*sorted(labels),))


def _find_overwritten(parts: IngestComponents, chart_records: IngestRecordLookup) -> Iterator[IngestMistake]:
    why = "a conversion has replaced a person's correction by the wrong value"
    for each in chart_records.documents():
        if not each.is_erased and was_overwritten(parts, chart_records, each.record):
            yield IngestMistake(kind="overwritten", record=each.record, other="", why=why, is_sure=False)


def _right_topics(chart_records: IngestRecordLookup) -> dict[str, RecordLabels]:
    """Return the labels that each record must have. Earlier releases dropped ``genetics`` in corrections."""
    own = {}
    for document in chart_records.documents():
        if not document.is_erased:
            topics = chart_records.topics(document.record)
            is_lost = chart_records.was_genetic(document.record) and GENETICS not in chart_records.denied(
                document.record
            )
            own[document.record] = topics._replace(all=topics.all | {GENETICS}) if is_lost else topics
    return propagate_labels(own, chart_records)


def _wrongly_replaced(chart_records: IngestRecordLookup, document: VersionedRecord) -> IngestMistake | None:
    """Tell whether the newest version belongs to another result of the same order."""
    new = document.newest
    if new.address.system or document.is_erased:
        return None
    for count, (before, after) in enumerate(pairwise(document.versions), 1):
        if not before.numbers & after.numbers or (after.address.name and after.address == before.address):
            continue
        if _decided([replace(document, versions=document.versions[:count])], new).verdict in _SAME_RECORD:
            return None
        decision = _decided([each for each in chart_records.near(new) if each.record != document.record], new)
        is_sure = decision.verdict in _SAME_RECORD
        why = (
            "its newest version belongs to another record" if is_sure else "its newest version is about something else"
        )
        is_newer = decision.verdict in ("corrected", "withdrawn")
        return IngestMistake(
            kind="replaced",
            record=document.record,
            other=decision.record if is_sure else "",
            why=why,
            is_sure=is_sure,
            is_newer=is_newer,
            version=count - 1,
        )
    return None


def _decided(known: list[VersionedRecord], new: DeduplicationKeys) -> DeduplicationDecision:
    (pairing,) = match_resources_to_records([new], [known])
    return decide_record_identity(known, new, DeliveryOptions(pairing=pairing))


def _records(mixups: list[IngestMistake]) -> set[str]:
    return {record for each in mixups for record in (each.record, each.other)}


class IngestMistakeReviewer:
    """Finds and corrects the mixups among a patient's records."""

    def __init__(self, components: IngestComponents) -> None:
        self._components = components
        self._storing = IngestExecutor(components)
        self._ingest_service = IngestService(components)

    async def find(self, patient: bytes) -> list[IngestMistake]:
        """Return a patient's mixups."""
        return await in_thread(self._find, await self._chart_records(patient))

    def _find(self, chart_records: IngestRecordLookup) -> list[IngestMistake]:
        why = "it only refers to its medicine"
        bare = [
            IngestMistake(
                kind="medicine",
                record=each.record,
                other=find_referenced_medication(chart_records, each.record),
                why=why,
                is_sure=True,
            )
            for each in chart_records.documents()
            if self._ingest_service.content_with_medicine(chart_records, each.record)
        ]
        doubtful = _find_doubtful(self._components.fact_store, chart_records)
        return [
            *_find_merged(self._components, chart_records),
            *_find_mixups(chart_records),
            *bare,
            *doubtful,
            *self._by_void_mrn(chart_records),
            *_find_overwritten(self._components, chart_records),
            *_find_overlabelled(self._components, chart_records),
        ]

    def _by_void_mrn(self, chart_records: IngestRecordLookup) -> Iterator[IngestMistake]:
        """Yield the records that named their patient only by MRNs which others may have too."""
        numbers = self._components.mrn_index
        why = "it came with an MRN that does not identify a patient"
        if not (void := self._components.provenance.digests(numbers.void_mrns(chart_records.patient))):
            return
        deliveries = self._components.provenance.deliveries(
            [version for each in chart_records.stored.all_records() for version in chart_records.ids(each)]
        )
        for document in (
            each for each in chart_records.documents() if not each.is_erased and not each.newest.withdrawn
        ):
            came_by = deliveries.get(IdKind.RECORD.parse(document.record))
            if came_by and came_by <= void:
                yield IngestMistake(kind="number", record=document.record, other="", why=why, is_sure=False)

    async def correct(
        self, patient: bytes, joined: Iterable[bytes], split: Iterable[bytes], by: str
    ) -> list[tuple[IngestMistake, bool]]:
        """Correct the sure mixups, and those that the person ``by`` wants ``joined`` or ``split``.

        Wait for the commits. Return each mixup, and whether it was corrected. Raises the same errors as
        ``IngestExecutor.execute``.
        """
        doubles, merged = ({*map(self._components.fact_store.first_of, each)} for each in (joined, split))
        confirmed = {"double": doubles, "moved": doubles, "merged": merged}
        results = list[tuple[IngestMistake, bool]]()
        async with self._components.patient_locks.wait(patient):
            # Each kind of correction may reveal mixups of the next kind.
            found = await self.find(patient)
            for kinds in _ROUNDS:
                count = sum(is_corrected for _, is_corrected in results)
                for mistake in [each for each in found if each.kind in kinds]:
                    is_wanted = mistake.is_sure or mistake.record in confirmed.get(mistake.kind, ())
                    is_corrected = is_wanted and await self.correct_one(await self._chart_records(patient), mistake)
                    if is_corrected:
                        log.warning("%s corrects %s: %s", quote_name_for_log(by), mistake.record, mistake.why)
                    results.append((mistake, is_corrected))
                if sum(is_corrected for _, is_corrected in results) > count:
                    found = await self.find(patient)
        return results

    async def _chart_records(self, patient: bytes) -> IngestRecordLookup:
        return await in_thread(IngestRecordLookup, self._components.fact_store, patient)

    async def correct_one(self, chart_records: IngestRecordLookup, mistake: IngestMistake) -> bool:
        """Return whether the ledger has registered the correction. The caller must hold the patient's lock.

        The last step is the one that ends the mixup.
        """
        count = len(chart_records.ids(mistake.record))
        if mistake.kind == "merged":
            return await self._split(chart_records, mistake.record)
        if mistake.kind in ("medicine", "moved"):
            if mistake.kind == "moved":
                await self._withdraw(chart_records, mistake)
            else:
                await self._ingest_service.inline_medication(chart_records.patient, mistake.record)
            await self._storing.newest(chart_records, mistake.record)
            return len(chart_records.ids(mistake.record)) > count
        if mistake.kind == "labels":
            topics = (await in_thread(_right_topics, chart_records))[mistake.record]
            await self._storing.execute(IngestPlan(chart_records, topics={mistake.record: topics}))
            return len(chart_records.ids(mistake.record)) > count
        *_, (version, known) = versions = [*chart_records.versions(mistake.record).items()]
        if not await self._pass_on(chart_records, mistake, version):
            return False
        if mistake.kind == "replaced":
            about = RecordMetadata(patient=chart_records.patient, categories=())
            right = versions[mistake.version][0]
            await self._storing.register_again(chart_records, mistake.record, about, content_of=right)
        else:
            about = RecordMetadata(patient=chart_records.patient, categories=(), withdraws=True)
            joined = changed(known, is_joined=True)
            await self._storing.register_again(chart_records, mistake.record, about, version_facts=joined)
        await self._storing.newest(chart_records, mistake.record)
        return len(chart_records.ids(mistake.record)) > count

    async def _split(self, chart_records: IngestRecordLookup, record: str) -> bool:
        """Give each resource of a record its own record. The first one keeps the old record.

        The record loses the facts of the others last, so it is found again after an interruption.
        """
        known = self._components.fact_store
        document = await in_thread(chart_records.document, record)
        assert document is not None, "the mixup was found under the patient's lock"
        versions = chart_records.versions(record)
        topics = await in_thread(chart_records.topics, record)
        # A version that does not begin another resource belongs to the one before it.
        beginnings = {after for _, after in find_wrongly_merged_versions(document)}
        resources = dict[str, list[bytes]]()
        name = ""
        for place, (version, facts) in enumerate(zip(versions, document.versions, strict=True)):
            name = facts.address.name if place in beginnings or not place or facts.address.name in resources else name
            resources.setdefault(name, []).append(version)
        apart = {name: await in_thread(chart_records.with_id, name, record) for name in resources}
        own = resources.pop(next((name for name in resources if not apart[name]), next(iter(resources))))
        for name, (*_, last) in resources.items():
            if not apart[name] and not document.versions[[*versions].index(last)].withdrawn:
                about = self._components.uploads.complete_metadata(
                    RecordMetadata(patient=chart_records.patient, categories=(), amends=last)
                )
                about = with_labels(replace(about, amends=None), topics.all)
                await self._storing.register_as_new(last, versions[last], about, document.is_excluded)
        if own[-1] != [*versions][-1]:
            count = len(chart_records.ids(record))
            await self._storing.register_again(
                chart_records, record, RecordMetadata(patient=chart_records.patient, categories=()), content_of=own[-1]
            )
            await self._storing.newest(chart_records, record)
            if len(chart_records.ids(record)) == count:
                return False
        for version in (each for others in resources.values() for each in others):
            await in_thread(known.keep, version, changed(versions[version], facts=None))
        return True

    async def _withdraw(self, chart_records: IngestRecordLookup, moved: IngestMistake) -> None:
        """Withdraw a record that belongs to another patient, whose copy gets its labels."""
        entry = RECORDS.get(self._components.ledger.state, IdKind.RECORD.parse(moved.other))
        assert entry is not None, "the mixup names a registered record"
        right = await self._chart_records(entry.patient)
        own = await in_thread(chart_records.topics, moved.record)
        other = await in_thread(right.topics, moved.other)
        await self._storing.execute(IngestPlan(right, topics={moved.other: other._replace(all=own.all | other.all)}))
        await self._storing.withdraw_misfiled(chart_records, moved.record, entry.patient)

    async def _pass_on(self, chart_records: IngestRecordLookup, mistake: IngestMistake, version: bytes) -> bool:
        """Give the other record what it lacks of a version: its content if newer, its metadata, and its names."""
        count = len(chart_records.ids(mistake.other))
        known = self._components.fact_store
        own, other = [await in_thread(chart_records.topics, each) for each in (mistake.record, mistake.other)]
        if mistake.kind == "double":
            await self._link(chart_records, mistake)
        if is_changed := mistake.is_newer or not own.all <= other.all:
            filed = replace(
                self._components.uploads.complete_metadata(
                    RecordMetadata(patient=chart_records.patient, categories=(), amends=version)
                ),
                amends=None,
            )
            content_of = version if mistake.is_newer else None
            await self._storing.register_again(
                chart_records, mistake.other, with_labels(filed, own.all), content_of=content_of
            )
        await self._storing.newest(chart_records, mistake.other)
        if is_changed and len(chart_records.ids(mistake.other)) == count:
            return False
        *_, (newest, kept) = chart_records.versions(mistake.other).items()
        copy = chart_records.versions(mistake.record)[version].facts
        if copy and mistake.kind == "double":
            await in_thread(known.keep, newest, changed(kept, facts=with_identifiers_of_duplicate(kept, copy)))
        return True

    async def _link(self, chart_records: IngestRecordLookup, double: IngestMistake) -> None:
        first, second = (IdKind.RECORD.parse(each) for each in (double.other, double.record))
        await self._components.part_links.link(chart_records.patient, {first: [second]})


async def backfill_deduplication_facts(parts: IngestComponents) -> None:
    """Compute the facts of earlier releases' records, and link their parts and duplicates. This runs once."""
    await parts.fact_store.read_old_records(partial(link_related_records, parts.fact_store, parts.part_links))


async def link_related_records(
    fact_store: DeduplicationFactStore, part_links: WholePartLinkService, patient: bytes
) -> None:
    """Store the links between a patient's wholes and parts, and between duplicates, as their facts show them."""

    def find_links() -> set[Link]:
        chart_records = IngestRecordLookup(fact_store, patient)
        links = plan_whole_part_links(chart_records, [each.record for each in chart_records.documents()])
        links |= {(each.other, each.record) for each in _find_duplicates(chart_records) if each.is_sure}
        return {(IdKind.RECORD.parse(whole), IdKind.RECORD.parse(part)) for whole, part in links}

    await part_links.add(patient, await in_thread(find_links, reads_only=True))


# --- Records of another patient ---------------------------------------------------------------------------------------
# If an MRN was linked to the wrong patient, the records that arrived under it move with it. The link changes first, so
# that new records reach the right patient. Each request then moves records for a while. The remaining work follows from
# the link's history, so a request can be repeated after any interruption.


PAGE_S = 2.0
"""After this time, a request begins to move no further record."""
_LINK = re.compile(f"{RECORD_URN}({IdKind.RECORD.prefix}{DIGIT}+)".encode())
_UUID = re.compile(rb'"urn:uuid:([^"]+)"')
_UNREADABLE = (BlobError, SealError, BlobDamagedError, BlobNotFoundError, FhirError)
# After these codes, and after an ``_UNREADABLE`` error, the record is blocked in the wrong chart, and the move goes on.
# Any other error ends the request.
_ONLY_THIS_RECORD = ("record.erased", "record.unclear", "record.too_large", "record.not_held")


class MrnMoveRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The MRNs (``numbers``) to move to another patient.

    Attributes:
        only: leave the other MRNs that came with them.
        records: undecided records that move too; with ``all``, every one.
        dry_run: only decide.
        source: take records only from this chart, and from none that had the MRNs before it.
    """

    numbers: tuple[str, ...]
    only: bool
    records: tuple[str, ...]
    all: bool
    dry_run: bool
    source: bytes | None = None


class _MovePlan(NamedTuple):
    """The records of wrong patients that move, and those of which the node cannot tell; the oldest first.

    Each is given by its first version.
    """

    moving: list[bytes]
    undecided: list[bytes]
    kept_mrns: list[str]


class MrnMover:
    """Moves MRNs and their records to other patients. Only one move may run at a time."""

    def __init__(self, components: IngestComponents) -> None:
        self._components = components
        self._mrn_index = components.mrn_index
        self._relation_store = ChartRelationStore(components.fact_store.data_keys)
        self._ingest_service = IngestService(components)

    async def move(self, request: MrnMoveRequest, target: bytes, cause: ChangeAttribution) -> MoveProgress:
        """Give MRNs to the patient ``target``, and move records for a while. Return what was done and what is left.

        Raises the same errors as ``IngestService.ingest``.
        """
        wrong = [mrn for mrn in request.numbers if await self.owner(mrn) != target]
        mrns = await in_thread(self._moving_mrns, request, wrong, target)
        plan = await in_thread(self._plan, request, target, mrns)
        ended = await in_thread(lambda: {*filter(self._has_ended, plan.moving)})
        left = dict.fromkeys(each for each in plan.moving if each not in ended)
        moved = list[MovedRecord]()
        refused = list[UnreadableRecord]()
        if not request.dry_run:
            await in_thread(self._keep_exclusions, target, mrns)
            await self._mrn_index.link(target, mrns, cause)
            for record in ended:
                await self._close(record, target)
            end_s = trio.current_time() + PAGE_S
            while left and (not moved or trio.current_time() < end_s):
                record = await in_thread(self._take_next, left)
                try:
                    new = await self._move_record(record, target, request.numbers)
                    moved.append(MovedRecord(from_=IdKind.RECORD.id(record), to=IdKind.RECORD.id(new)))
                except (IngestError, *_UNREADABLE) as error:
                    if error.code not in _ONLY_THIS_RECORD and isinstance(error, IngestError):
                        raise
                    await self._close(record, target)
                    refused.append(UnreadableRecord(record=IdKind.RECORD.id(record), code=error.code, why=str(error)))
        return MoveProgress(
            patient=encode_did(target),
            numbers=mrns,
            kept_numbers=plan.kept_mrns,
            moved=moved,
            refused=refused,
            left=[IdKind.RECORD.id(record) for record in left],
            undecided=[IdKind.RECORD.id(record) for record in plan.undecided],
        )

    async def owner(self, mrn: str) -> bytes:
        """Return the patient who has an MRN.

        Raises:
            IngestError: nobody has it.
        """
        owner = await in_thread(self._mrn_index.owner, mrn)
        if owner is None:
            detail = f"this member knows no patient by {mrn}"
            hint = "write the MRN as SYSTEM|VALUE"
            raise IngestError(IngestErrorKind.UNKNOWN, "patient.unknown", detail, field="number", hint=hint)
        return owner

    def records_since(self, chart: bytes, height: int) -> list[bytes]:
        """Return the current records that this member has added to a chart after a block, oldest first. This blocks."""
        return [
            each for each in self._records_of(chart) if self._entry(each).height > height and not self._has_ended(each)
        ]

    def _moving_mrns(self, request: MrnMoveRequest, wrong: Sequence[str], target: bytes) -> list[str]:
        """Return the ``wrong`` MRNs last. As long as they are wrong, a repeated request finds the others."""
        sources = self._sources(request, target) if request.all and not request.only else ()
        mrns = [*(each for source in sources for each in self._mrn_index.renumberings(request.numbers, source)), *wrong]
        return [*self._mrn_index.companions(mrns, only_ids=request.only), *mrns]

    def _sources(self, request: MrnMoveRequest, target: bytes) -> list[bytes]:
        """Return the other charts that have or had the MRNs."""
        if request.source:
            return [request.source]
        mrns = request.numbers
        former = {each.source for mrn in mrns for each in self._mrn_index.moves(mrn)}
        return sorted(former.union(filter(None, map(self._mrn_index.owner, mrns))) - {target})

    def _keep_exclusions(self, target: bytes, mrns: Sequence[str]) -> None:
        """Apply the exclusions of a chart that loses these MRNs to the target, if both may be one person's.

        They are two people's if the chart is frozen, or keeps another patient's MRN of the same system. The target
        always gets the chart's possible matches: it is unknown by which MRN's name a search found them.
        """
        state = self._components.ledger.state
        systems = {Mrn.parse(each).system for each in mrns} - {""}
        for source in {*filter(None, map(self._mrn_index.owner, mrns))} - {target}:
            self._relation_store.copy_possible_matches(state, source, target)
            kept = {*self._mrn_index.mrns_of(source)} - {*mrns, *self._mrn_index.renumberings(mrns, source)}
            if any(Mrn.parse(each).system in systems for each in kept):
                continue
            linked, _ = self._relation_store.linked(state, source)
            if any(has_active_exclusion(state, each) for each in linked) and not self._components.holds.freezes(source):
                self._relation_store.add_source(target, source)

    def _keep_former_ids(self, target: bytes, old: bytes, new: bytes) -> None:
        """Let an exclusion of single records find one that has moved, also several times."""
        state = self._components.ledger.state
        files = self._relation_store
        moved = files.relations(self._entry(old).patient).moved
        versions = load_versions(state, old)
        excluded = self._derived_from(old) & explicitly_denied_record_ids(state, self._entry(old).patient)
        for former in (old, *sorted(excluded), *(earlier for later, earlier in moved if later in versions)):
            patient = self._entry(former).patient
            if patient in files.relations(target).possible_charts and explicitly_denied_record_ids(state, patient):
                files.add_source(target, patient, ((new, former),))

    def _derived_from(self, original: bytes) -> set[bytes]:
        return {*RecordConverter(self._components).derived_versions(original)}

    def _entry(self, version: bytes) -> RecordEntry:
        entry = RECORDS.get(self._components.ledger.state, version)
        assert entry is not None, "the record is in its patient's list"
        return entry

    def _plan(self, request: MrnMoveRequest, target: bytes, mrns: Sequence[str]) -> _MovePlan:
        """Sort the records of everybody who had these MRNs wrongly. ``mrns`` are about to move."""
        known = self._mrn_index
        plan = _MovePlan([], [], [])
        for source in self._sources(request, target):
            gone = [each for each in known.mrns_of(target) if source in {m.source for m in known.moves(each)}]
            kept = [each for each in known.mrns_of(source) if each not in mrns]
            plan.kept_mrns.extend(kept)
            wrong = self._components.provenance.digests({*gone, *mrns})
            own = self._components.provenance.digests(kept)
            # The renumbering itself may have been the mistake, so a person decides.
            doubtful = wrong | self._components.provenance.digests(known.renumberings(request.numbers, source))
            for record, came_by in self._records_of(source).items():
                # ``came_by`` are the MRNs under which a record arrived. It moves if they include a wrong one and none
                # that stays. It stays if they include one that stays and no doubtful one. Otherwise a person decides.
                if self._is_begun(record) or (came_by & wrong and not came_by & own):
                    plan.moving.append(record)
                elif came_by & doubtful or not came_by & own:
                    plan.undecided.append(record)
        named = {load_versions(self._components.ledger.state, _named_record(each))[0] for each in request.records}
        chosen = {*plan.undecided} if request.all else named
        return plan._replace(
            moving=[*plan.moving, *(each for each in plan.undecided if each in chosen)],
            undecided=[each for each in plan.undecided if each not in chosen],
        )

    def _records_of(self, patient: bytes) -> dict[bytes, frozenset[str]]:
        """Return the records that can leave a chart, oldest first, with the digests of their MRNs."""
        state = self._components.ledger.state
        known = self._components.fact_store
        known.index_of(patient)
        listed = [record for record, _ in walk_records(state, patient)]
        deliveries = self._components.provenance.deliveries(listed)
        records = {}
        for record in reversed(listed):
            versions = load_versions(state, record)
            is_own = any(is_member_or_successor(known.member, self._entry(each).custodian, state) for each in versions)
            # A derived record is withdrawn when its original leaves, and derived again in the other chart.
            is_own = is_own and ConversionRoleFlags.DERIVED not in self._components.held.derivations.role_of(
                self._entry(record)
            )
            if record == versions[0] and is_own and not (self._has_ended(record) and self._is_closed(versions)):
                noted = frozenset[str]().union(*(deliveries.get(each, ()) for each in versions))
                records[record] = noted or self._components.provenance.digests(self._mrns_in(versions[-1]))
        return records

    def _has_ended(self, record: bytes) -> bool:
        """Tell whether a record is withdrawn or erased. It does not move, but a version of it may still be readable."""
        known = self._components.fact_store
        newest = load_versions(self._components.ledger.state, record)[-1]
        stored = known.find(newest)
        is_withdrawn = bool(stored and stored.facts and stored.facts.withdrawn)
        return known.is_erased(newest) or (is_withdrawn and not self._is_begun(record))

    def _is_closed(self, versions: Sequence[bytes]) -> bool:
        """Tell whether no version of a record can be read: it is blocked as misfiled, or all its keys are gone."""
        return self._components.holds.is_misfiled(versions[-1]) or not any(
            map(self._components.fact_store.data_keys.has, versions)
        )

    async def _close(self, record: bytes, target: bytes) -> None:
        """Block a record that stays in the wrong chart. A backup or another holder may still have a lost one."""
        versions = load_versions(self._components.ledger.state, record)
        chart_records = await in_thread(IngestRecordLookup, self._components.fact_store, self._entry(record).patient)
        await IngestExecutor(self._components).block_misfiled(chart_records, versions, len(versions), target)

    def _mrns_in(self, version: bytes) -> list[str]:
        """Return the MRNs in a record. Earlier releases did not store under which MRN a record arrived."""
        with suppress(IngestError, *_UNREADABLE):
            content = self._content(version)
            if resource := read_file_as_resource(content):
                return [
                    *patient_identifiers_in(resource),
                    *(f"|{each.decode(errors='replace')}" for each in _UUID.findall(content)),
                ]
        return []

    def _is_begun(self, record: bytes) -> bool:
        """Tell whether a request has begun to move a record, and has not stored its new id."""
        move = self._components.provenance.record_move(record)
        return move is not None and not move.result

    def _take_next(self, left: dict[bytes, None]) -> bytes:
        """Remove the next record and return it. A record waits for those that it refers to, to get their new ids."""
        record = next(iter(left))
        seen = set[bytes]()
        with suppress(IngestError, *_UNREADABLE):
            while record not in seen:
                seen.add(record)
                linked = map(self._first_version, _LINK.findall(self._content(self._moving_version(record))))
                record = next((each for each in linked if each in left and each not in seen), record)
        del left[record]
        return record

    async def _move_record(self, record: bytes, target: bytes, mrns: Sequence[str]) -> bytes:
        """Add a record to the right patient and withdraw it, and return its new id."""
        version = await in_thread(self._moving_version, record)
        content = await in_thread(self._rewritten, version, target)
        await in_thread(self._components.provenance.keep_record_move, record, RecordMove(version))
        made = (await self._ingest_service.move(version, target, content)).deposited
        assert made is not None, "ingestion refuses a record that it does not add"
        await in_thread(self._keep_former_ids, target, record, made.record)
        await self._components.provenance.record_delivery([made.record], mrns)
        await in_thread(self._components.provenance.keep_record_move, record, RecordMove(version, made.record))
        return made.record

    def _moving_version(self, record: bytes) -> bytes:
        """Return the newest version, or the one that an interrupted request was moving when it withdrew it."""
        move = self._components.provenance.record_move(record)
        newest = load_versions(self._components.ledger.state, record)[-1]
        stored = self._components.fact_store.find(newest)
        return move.version if move and stored and stored.facts and stored.facts.withdrawn else newest

    def _rewritten(self, version: bytes, target: bytes) -> bytes:
        """Return a content that names the right patient, and the new ids of the moved records that it refers to."""

        def moved(link: re.Match[bytes]) -> bytes:
            move = self._components.provenance.record_move(self._first_version(link[1]))
            return (RECORD_URN + IdKind.RECORD.id(move.result)).encode() if move and move.result else link[0]

        if any(map(self._components.fact_store.is_erased, self._derived_from(version))):
            detail = "the patient has erased a record derived from it; if it is misfiled, add it to the right chart"
            raise IngestError(IngestErrorKind.CONFLICT, "record.erased", detail)
        content = self._content(version)
        entry = RECORDS.get(self._components.ledger.state, version)
        if entry is None or not may_be_json(content[:64]):
            return content
        return _LINK.sub(moved, content).replace(encode_did(entry.patient).encode(), encode_did(target).encode())

    def _first_version(self, record_id: bytes) -> bytes:
        with suppress(DecodeError):
            return load_versions(self._components.ledger.state, IdKind.RECORD.parse(record_id.decode()))[0]
        return b""

    def _content(self, version: bytes) -> bytes:
        entry = self._entry(version)
        held = self._components.held
        stored = self._components.fact_store.find(version)
        if stored is None or stored.facts is None:
            detail = "its newest version is lost, or is another hospital's; add it to the right patient again"
            raise IngestError(IngestErrorKind.UNKNOWN, "record.not_held", detail)
        if held.blob_and_size_of(version, entry)[1] > RESOURCE_BYTES_MAX:
            detail = "it is too large to be moved; add its file to the right patient, and withdraw it"
            raise IngestError(IngestErrorKind.TOO_LARGE, "record.too_large", detail)
        return b"".join(held.content(version, entry))


def _named_record(text: str) -> bytes:
    try:
        return IdKind.RECORD.parse(text)
    except DecodeError as error:
        raise IngestError(IngestErrorKind.INVALID, error.code, str(error), field="records") from None
