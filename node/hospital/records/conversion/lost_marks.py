"""Serves a fact again if a restore has lost only a version that marked it as "no longer listed", or removed that mark.

A sender's later list gives each fact that it omits a new version. If that list is newer than the backup, the fact's
newest version is lost, although its own original is restored. The node then registers the restored version again.

A lost version may also have corrected, stopped or withdrawn the fact, and then the restored one must not return. Only
its length is on the ledger, so these rules decide:

* Every lost version is exactly as long as the restored one with or without a mark.
* A correction can keep the length, as from 5 mg to 2 mg. So at least one of the versions has a mark.
* A list that names a medicine again may have such a new dose. So a medicine returns without a mark only if every lost
  version has one. With a mark, it does not count as current.

Readers keep a gap for the lost list, and sending that again brings its marks back.
"""

import logging
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from itertools import product, takewhile

import msgspec
from typing_extensions import override

from caretrace.protocol.ids import IdKind
from node.formats.conversion.facts import ClinicalFact, Json
from node.formats.conversion.originals import encode_resource
from node.formats.conversion.placeholders import is_no_known_allergy
from node.formats.fhir.elements import values_at
from node.formats.fhir.extensions import LIST, OMITTED
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.records.conversion.list_status import OPEN_STATUSES, ListSnapshot, mark_omitted
from node.hospital.records.conversion.plan import UNREADABLE
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.executor import COMMIT_S, IngestExecutor
from node.hospital.records.ingest.planner import IngestError, IngestErrorKind
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.ingest.uploads import RecordMetadata, UploadError
from node.hospital.records.labels.service import LabelKeyUnavailableError
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.records.store.lost_exclusions import is_version_lost
from node.hospital.records.store.scrubbing import VaultScrubber
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_versions, require_record

log = logging.getLogger("caretrace.custody")

_LIST_KINDS = ("current", "discharge")
_LIST_DATES = ("2000", "2000-01", "2000-01-01", "2000-01-01T00:00:00+00:00")
"""One of each length that a converted time can have."""


class LostMarkWorker(Worker[bytes]):
    """Its jobs are the versions that the scrubber finds missing."""

    name = "lost_marks"
    needs_current_ledger = True

    def __init__(self, context: MemberContext, components: IngestComponents, scrubber: VaultScrubber) -> None:
        super().__init__(context)
        self._components = components
        self._executor = IngestExecutor(components)
        self._scrubber = scrubber
        scrubber.on_missing = self.enqueue

    @override
    async def pending_jobs(self) -> Iterable[bytes]:
        """Return the versions that are known to be missing."""
        return tuple(self._scrubber.missing)

    @override
    async def work(self, keys: Sequence[bytes]) -> Iterable[bytes]:
        """Serve the facts of these versions again, where that is safe."""
        unfinished = []
        for lost in await in_thread(lambda: [*filter(self._is_newest_of_derived_record, keys)], reads_only=True):
            try:
                await self._renew(lost)
            except UNREADABLE as error:
                log.error("record %s stays lost; see caretrace vault verify: %s", lost.hex(), error)
            except (IngestError, UploadError, LabelKeyUnavailableError) as error:
                log.warning("record %s is served again later: %s", lost.hex(), error.code)
                unfinished.append(lost)
        return unfinished

    def _is_newest_of_derived_record(self, version: bytes) -> bool:
        state = self._context.state
        versions = load_versions(state, version)
        role = self._components.held.derivations.role_of(RECORDS.get(state, version))
        return len(versions) > 1 and version == versions[-1] and ConversionRoleFlags.DERIVED in role

    async def _renew(self, lost: bytes) -> None:
        components = self._components
        patient = require_record(self._context.state, lost).patient
        record = IdKind.RECORD.id(load_versions(self._context.state, lost)[0])
        async with components.patient_locks.converting(patient), components.patient_locks.wait(patient):
            chart = await in_thread(IngestRecordLookup, components.fact_store, patient)
            restored = await in_thread(self._executor.find_substitute, chart, record, lost)
            if restored is None or not await in_thread(_has_lost_only_marks, components, chart.ids(record), restored):
                return
            about = RecordMetadata(patient=patient, categories=())
            made = await self._executor.register_again(chart, record, about, content_of=restored)
        if made is None or not made[0].transaction:
            return
        refusal = await await_acceptance_or_refusal(
            components.ledger, components.commits, made[0].transaction, COMMIT_S
        )
        if refusal and refusal[0].startswith("tx."):
            raise IngestError(IngestErrorKind.TIMED_OUT, *refusal)
        if refusal:
            log.warning("record %s stays lost: the ledger has refused a new version (%s)", record, refusal[0])


def _has_lost_only_marks(components: IngestComponents, versions: list[bytes], restored: bytes) -> bool:
    state = components.ledger.state
    store = components.fact_store
    later = [*takewhile(lambda each: each != restored, reversed(versions))]
    if not later or any(store.is_erased(each) or not is_version_lost(store.data_keys, each) for each in later):
        return False
    _, originals = components.held.derivations.originals_of(restored)
    newest = (load_versions(state, each)[-1] for each in originals)
    if not any(each in originals and not store.is_erased(each) for each in newest):
        return False
    content = b"".join(components.held.content(restored, require_record(state, restored)))
    resource = msgspec.json.Decoder(float_hook=Decimal).decode(content)  # A dose of 0.50 keeps its length.
    outlines = [*map(components.held.knowledge().outline, later)]
    lengths = [each.size_bytes for each in outlines if each is not None]
    return len(lengths) == len(later) and _differs_only_in_marks(resource, {*lengths})


def _differs_only_in_marks(restored: Json, lost_lengths: set[int]) -> bool:
    if LIST not in values_at(restored, "meta.extension.url"):
        return False
    forms = [ClinicalFact(resource=each, key=()) for each in _without_mark(restored)]
    fact = forms[0]
    if fact.type == "AllergyIntolerance" and is_no_known_allergy(fact.concept):
        return False  # The lost list has probably named an allergy.
    plain = {len(encode_resource(each.resource)) for each in forms}
    marked = {len(encode_resource(each)) for form in forms for each in _with_each_mark(form)}
    if not lost_lengths <= plain | marked:
        return False
    if _has_mark(restored):
        return True
    if fact.type.startswith("Medication"):
        return lost_lengths <= marked
    return not lost_lengths.isdisjoint(marked)


def _has_mark(resource: Json) -> bool:
    return OMITTED in values_at(resource, "extension.url")


def _with_each_mark(fact: ClinicalFact) -> Iterator[Json]:
    """Yield a fact with a mark of each length."""
    for kind, date, is_relisted in product(_LIST_KINDS, _LIST_DATES, (False, True)):
        yield mark_omitted(fact, ListSnapshot(kind, date, [], [], []), is_relisted=is_relisted)


def _without_mark(resource: Json) -> Iterator[Json]:
    """A marked medicine no longer tells its status, so it has several forms."""
    if not _has_mark(resource):
        yield resource
        return
    plain = resource | {
        "extension": [each for each in resource["extension"] if each["url"] != OMITTED],
        "note": resource["note"][1:],
    }
    plain = {name: value for name, value in plain.items() if value != []}
    if resource["resourceType"].startswith("Medication"):
        yield from (plain | {"status": status} for status in OPEN_STATUSES)
    else:
        yield plain
