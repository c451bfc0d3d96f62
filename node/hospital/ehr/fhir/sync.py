"""Synchronises one patient's chart with the EHR, or with a Bulk Data export of it.

A *pull* finds the chart's person in the EHR by MRN, searches the types that are due, and ingests what has changed.

* A *kind* is a FHIR resource type, and a *name* is ``Type/id``.
* The chart's *copies* map each name to its record, and to a digest of the content that was last ingested.
* A *reading* says when a kind was last searched in full. A *notice* announces a change in the EHR. A reading has the
  count of notices from before its search, so a notice that arrives during the search keeps the kind due.
* An *increment* is a search for only recent resources. It cannot show that a resource is gone.
* A *part* is a Binary or a Medication, which is embedded in the record that refers to it. It can change while that
  resource stays the same, so it has a digest of its own. A file that cannot be fetched or verified leaves the stored
  one in place, with a problem.
* A *problem* says why a kind or a resource is missing or outdated. Readers get it as a gap.

A pull withdraws a record only if a read shows that the EHR no longer has it for this patient: a search may leave a
resource out for many reasons. While the EHR withholds a part of a search, a 404 does not show a deletion, but a 410
does. If the FHIR server was replaced, the records that only the former one had stay.

A failed request becomes a problem of the type or the resources that need it, and the pull goes on. An outage of the
whole EHR interrupts it. Observations wait if the search for reports fails, because they inherit the reports' labels.

Example: the copies have ``Condition/1`` and ``Condition/2``, and a full search finds only the first, unchanged. The
node reads ``Condition/2``. After a 410 it withdraws the record. After a 403 it keeps the record, and stores a problem.
"""

import logging
from collections import ChainMap, Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import cache

import trio
from msgspec.structs import replace

from node.formats.analysis.bundles import INLINED_TYPES
from node.formats.analysis.file_links import SyncedFile
from node.formats.fhir.patient_matching import demographics_of
from node.hospital.ehr.fhir.chart_locks import NOBODY, ChartLocks
from node.hospital.ehr.fhir.client import (
    GONE,
    EhrClient,
    EhrDownError,
    EhrError,
    EhrRefusedError,
    resource_type_of,
)
from node.hospital.ehr.fhir.increments import increment_condition, may_search_increment
from node.hospital.ehr.fhir.ingest import (
    NO_FILE,
    NOT_PERMITTED,
    PART_MISSING,
    UNCLEAR,
    ChartSyncTarget,
    EhrIngester,
    SyncResult,
)
from node.hospital.ehr.fhir.linked_files import files_of, part_names_of
from node.hospital.ehr.fhir.merges import UNMERGED, PatientMergeReconciler
from node.hospital.ehr.fhir.opt_outs import CONSENT, EhrOptOutReader
from node.hospital.ehr.fhir.patients import (
    EhrPerson,
    PatientIdentityError,
    find_patient_candidates,
    is_another_patients,
)
from node.hospital.ehr.fhir.preparation import may_be_directive
from node.hospital.ehr.fhir.references import STAYS, UNCHANGED, ReferencedResourceFetcher, resource_digest
from node.hospital.ehr.fhir.replaced_server import (
    NOT_MIGRATED,
    has_former_patient,
    is_of_former_server,
    recognise_moved_server,
    release_former_ids,
    release_id,
)
from node.hospital.ehr.fhir.searches import search_resource_type
from node.hospital.ehr.fhir.threads import run_ehr_request
from node.hospital.ehr.progress import RETRY_MS_MIN, SyncedResource, SyncStateStore, SyncWatermark
from node.hospital.ehr.statements.model import EHR, Protection
from node.hospital.ehr.statements.service import StatementService, Subject
from node.hospital.ehr.sync_problems import FAILED, LOST_ORIGINAL, WHOLE_CHART, SyncProblem
from node.hospital.ehr.sync_triggers import ANY_TIME, RequiredFreshness, SyncTriggers, may_add_records, outdated_types
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.people.deaths import FHIR_SERVER, statements_in_force
from node.hospital.people.mpi_store import MpiStore
from node.hospital.people.protections import FORGOTTEN
from node.hospital.people.unclaimed import OBJECTED
from node.hospital.records.ingest.planner import IngestError
from node.hospital.records.labels.service import LabelKeyUnavailableError
from node.hospital.records.release.release_policy import FROZEN
from node.hospital.vault.errors import VaultUnreachableError
from node.ledger.contracts.entries import PEOPLE, former_hospitals, is_member_or_successor
from node.ledger.contracts.signers import is_unclaimed_patient
from node.settings.config import EhrSettings

FIRST_KINDS = ("AllergyIntolerance", "MedicationRequest", "MedicationStatement", "Condition", "Flag")
"""What a physician needs first, in this order."""
RESULTS = ("DiagnosticReport", "Observation")
"""They are ingested together, because a report passes its labels to its results."""
# The EHR has answered a search, but may have left resources out. ``gap_messages`` has this code as a literal.
PARTIAL = "source.partial"
# A Binary or a Medication of an unchanged resource could not be read again.
PART_UNREAD = "source.part_unread"
_UNVERIFIED = (
    "its link now returns another web page, which may not be the letter, so the stored one stays. "
    "The EHR should change the resource too, or state the attachment's size or hash"
)
LABELS_S = 3.0
OPT_OUTS_S = 2.0
"""The other searches wait so long for the opt-outs. A slower EHR's are read in the background."""
PARTS_FRESH_MS = 86_400_000
"""Letters are large, so a refresh reads them again only after this time."""
BATCH_BYTES_MAX = 64 << 20


log = logging.getLogger("caretrace.source")


class ChartSyncOutcome(Enum):
    """How a chart's synchronisation has ended."""

    DONE = auto()
    SEARCH_FAILED = auto()
    """The chart's state says when that search is repeated."""
    INTERRUPTED = auto()
    """The EHR or the ledger is down. The caller must try again."""


class ChartSynchroniser:
    """Synchronises the charts of one member's patients from its EHR."""

    def __init__(
        self,
        context: MemberContext,
        settings: EhrSettings,
        ehr: EhrClient,
        index_store: MpiStore,
        statements: StatementService,
        ingester: EhrIngester,
        chart_locks: ChartLocks,
        merges: PatientMergeReconciler,
        progress: SyncStateStore,
    ) -> None:
        self._context = context
        self._ehr = ehr
        self._index_store = index_store
        self._registrar = index_store.registrar
        self._statements = statements
        self.opt_outs = EhrOptOutReader(context, ehr, index_store, statements)
        self.refresh_ms = settings.refresh_minutes * 60_000
        self._ingester = ingester
        self._chart_locks = chart_locks
        self._merges = merges
        self._progress = progress
        self.mrns_of = chart_locks.mrns_of
        stated = ehr.plan.kinds if settings.fhir else []
        self.kinds = [
            *dict.fromkeys((*(each for each in (*FIRST_KINDS, STAYS[0], *RESULTS) if each in stated), *stated))
        ]
        """The types that are searched, in their order."""
        self.triggers = SyncTriggers(context, self.kinds)
        self.failures: dict[bytes, str] = {}
        """Why the last pull of a patient has failed."""

    async def why_blocked(self, patient: bytes) -> str:
        """Return the code of the reason why this hospital must not copy a chart; empty if it may."""
        _, obstacle = await self._mrns_and_obstacle(patient)
        return obstacle

    async def _mrns_and_obstacle(self, patient: bytes) -> tuple[Sequence[str], str]:
        """Return the MRNs under which a chart may be copied, or none and the code of ``why_blocked``."""

        def read() -> tuple[Sequence[str], str]:
            with self._index_store.cached_reads():
                if self._registrar.read_has_objected(patient):
                    return (), OBJECTED
                if self._ingester.is_frozen(patient):
                    return (), FROZEN
                mrns = self._index_store.mrns_of(patient)
                return ((), FORGOTTEN) if self._registrar.is_forgotten(mrns) else (mrns, "")

        if not may_add_records(self._context.state, patient, self._context.member, self._context.now_ms()):
            return (), NOT_PERMITTED
        return await in_thread(read, reads_only=True)

    async def why_unsynced(self, patient: bytes, *, is_own_access: bool = False) -> str:
        """Return the cause of the gap in a chart that is not synchronised; empty if readers are told nothing.

        They are told only if the ledger shows that this hospital knows the patient.
        """
        state = self._context.state
        member = self._context.member
        person = PEOPLE.get(state, patient)
        mrns, obstacle = await self._mrns_and_obstacle(patient)
        hospitals = (person.member, *former_hospitals(state, patient)) if person else ()
        is_own = any(is_member_or_successor(member, each, state) for each in hospitals)
        # A patient who has objected can read their chart after claiming it, and so can those they consent to.
        if (
            obstacle == OBJECTED
            and not is_own_access
            and (is_unclaimed_patient(state, patient) or await self._registrar.is_closed(patient))
        ):
            return ""
        if obstacle == FROZEN:
            return "identity"
        if obstacle:
            return "not_copied" if is_own or (await self._progress.copies(patient)).entries else ""
        # The registration desk has not entered the MRN, or it was lost in a restore.
        return "identity" if is_own and not mrns else ""

    async def find_labels(self, mrns: Sequence[str]) -> None:
        """Ask the EHR for a patient's protection and opt-out. If it does not answer now, the first pull learns them."""
        if not self.opt_outs.is_on and self._registrar.protections.policy_at("closed") == "open":
            return
        with suppress(EhrError, PatientIdentityError), trio.move_on_after(LABELS_S):
            if self._ehr.base and not self._ehr.outage:
                person = await run_ehr_request(find_patient_candidates, self._ehr, mrns)
                await self._store_labels(mrns, person)
                if person.ids and self.opt_outs.has_just_failed:
                    # A patient who has opted out gets no pull, which would notice her withdrawal.
                    self.opt_outs.read_later(mrns, person)
                else:
                    await self._read_opt_outs(mrns, person)

    async def check_death(self, mrn: str) -> None:
        """End the EHR's statement of a death that the feed denies, if the EHR has taken it back too.

        A search may have read it for a chart that is no longer copied, so that no pull would notice its end.
        """
        store = self._index_store
        person = await in_thread(lambda: store.deaths.statements_of(store.stored_spelling(mrn)), reads_only=True)
        stated = [under for under, each in statements_in_force(person) if each.source == FHIR_SERVER]
        if not (stated and self._ehr.base) or self._ehr.outage:
            return
        with suppress(EhrError, PatientIdentityError), trio.move_on_after(LABELS_S):
            found = await run_ehr_request(find_patient_candidates, self._ehr, stated)
            if found.ids and not any(demographics_of([each]).has_died for each in found.resources):
                await in_thread(self._statements.take_found_deaths, dict.fromkeys(stated, ""))

    async def _store_labels(self, mrns: Sequence[str], person: EhrPerson) -> None:
        labels = self._statements.read_labels(person.resources, is_complete=True)
        await self._statements.take(EHR, Subject(mrns), labels)

    async def _read_opt_outs(self, mrns: Sequence[str], person: EhrPerson) -> None:
        if person.ids and not self.opt_outs.has_just_failed:
            await self.opt_outs.refresh(mrns, person, OPT_OUTS_S)

    async def wanted_types(self, patient: bytes, *, with_demands: bool = True) -> dict[str, RequiredFreshness]:
        """Return the types that somebody may read, and this hospital may copy. See ``SyncTriggers``."""
        is_requested = (await self._progress.of(patient)).is_requested
        if not (found := self.triggers.of(patient, is_requested=is_requested, with_demands=with_demands)):
            return {}
        mrns, _ = await self._mrns_and_obstacle(patient)
        return found if mrns else {}

    async def due_types(self, patient: bytes) -> list[str] | None:
        """Return the types to search now. Return None if the chart is not synchronised."""
        if not (wanted := self.triggers.with_rereads(patient, await self.wanted_types(patient))):
            return None
        progress = await self._progress.of(patient)
        now_ms = self._context.wall_ms()
        due = {kind for kind, retry_ms in progress.retry_times_ms().items() if kind in wanted and retry_ms <= now_ms}
        due.update(outdated_types(self.kinds, wanted, progress, self.fresh_since_ms()))
        return [kind for kind in self.kinds if kind in due]

    async def just_failed_types(self, patient: bytes) -> set[str]:
        """Return the types whose search has failed a moment ago. Not even a reader has them searched again."""
        return (await self._progress.of(patient)).failed_searches(self._context.wall_ms() - RETRY_MS_MIN)

    def fresh_since_ms(self, periods: int = 1) -> int:
        """Return the time some ``periods`` of ``refresh_minutes`` ago."""
        return self._context.wall_ms() - periods * self.refresh_ms

    async def pull(self, patient: bytes, kinds: Sequence[str]) -> ChartSyncOutcome:
        """Search those of some types that are due."""
        outcome = ChartSyncOutcome.INTERRUPTED
        try:
            if await self._registrar.lacks_tombstones():
                failure = "since its start, this node has not yet asked all members for objections and moved MRNs"
            else:
                failure = await self._pull(patient, kinds)
                outcome = ChartSyncOutcome.SEARCH_FAILED
        except (EhrError, IngestError, LabelKeyUnavailableError) as error:
            failure = str(error)
        if not failure:
            self.failures.pop(patient, None)
            return ChartSyncOutcome.DONE
        if failure not in self.failures.values():
            log.warning("a patient's chart cannot be copied from the EHR now; the node retries: %s", failure)
        self.failures[patient] = failure
        return outcome

    async def ingest_export(self, patient: bytes, person: EhrPerson, resources: Mapping[str, bytes]) -> SyncResult:
        """Ingest resources of a Bulk Data export.

        Raises:
            EhrError, IngestError, LabelKeyUnavailableError, VaultError: try again later.
        """
        async with self._chart_locks.lock(patient, person, is_live=False) as target:
            try:
                questions = await self._merges.require_own(target)
                records = {
                    name: each for name, each in resources.items() if resource_type_of(name) not in INLINED_TYPES
                }
                changed = _changed_among(target, records)
                sync_result = SyncResult(dict.fromkeys(records.keys() - changed, "same"), questions)
                reader = ReferencedResourceFetcher(self._ehr, self._context.wall_ms, sync_result.problems)
                await self._ingest(target, reader, changed, sync_result, resources)
                for name in records.keys() - changed:
                    if not resources.keys().isdisjoint(self._part_names(records[name])):
                        await self._compare_parts(target, reader, name, records[name], sync_result, resources)
            except PatientIdentityError as error:
                sync_result = SyncResult({}, [self._ingester.problem(WHOLE_CHART, error.code, error)])
        async with self._progress.change(patient) as progress:
            progress.replace_problems((WHOLE_CHART, *sync_result.outcomes), sync_result.problems)
            progress.answers = {
                name: each for name, each in progress.answers.items() if name not in sync_result.outcomes
            }
        return sync_result

    async def apply_deletion(self, patient: bytes, name: str, record: str) -> bool:
        """Withdraw a record that an export reports as deleted. Return False if it was not current."""
        async with self._chart_locks.lock(patient, NOBODY, is_live=False) as target:
            was_current = await self._chart_locks.withdraw(target, name, record)
        async with self._progress.change(patient) as progress:
            progress.replace_problems([name], ())
        return was_current

    async def _pull(self, patient: bytes, kinds: Sequence[str]) -> str:
        """Return why a search has failed; empty if none has."""
        due = await self.due_types(patient)
        if due is None:
            await self._leave(patient)
        if not (kinds := [kind for kind in kinds if kind in (due or ())]):
            return ""
        try:
            if (person := await self._identify(patient)) is None:
                return ""
        except EhrDownError:
            raise
        except EhrError as error:
            await self._record_failure(patient, kinds, [self._ingester.problem(WHOLE_CHART, FAILED, error)])
            return f"{WHOLE_CHART}: {error}"
        failure = ""
        progress = await self._progress.of(patient)
        # Without a key she cannot say no in another way, so her opt-outs come before any record.
        are_consents_due = CONSENT in (due or ()) or CONSENT not in progress.readings
        if are_consents_due and is_unclaimed_patient(self._context.state, patient):
            await self._read_opt_outs(await self.mrns_of(patient), person)
        failed = progress.failed_searches()
        # A search that has failed before may take until its timeout again.
        kinds = sorted(kinds, key=failed.__contains__)
        for group in dict.fromkeys(RESULTS if kind in RESULTS else (kind,) for kind in kinds):
            failure = await self._pull_group(patient, person, group) or failure
        return failure

    async def _identify(self, patient: bytes) -> EhrPerson | None:
        """Identify a chart's person in the EHR, and store any identity problems. None: nothing may be copied."""
        readings = await self._readings(patient, self.kinds)
        merged = (await self._progress.copies(patient)).merged
        try:
            found = await run_ehr_request(find_patient_candidates, self._ehr, await self.mrns_of(patient), merged)
            person, questions = await self._merges.identify(patient, found)
            await self._store_labels(await self.mrns_of(patient), person)
        except (PatientIdentityError, EhrRefusedError) as error:
            is_retired = error.code == "source.no_patient" and await self._merges.is_merged_away(patient)
            person = NOBODY
            questions = [] if is_retired else [self._ingester.problem(WHOLE_CHART, error.code, error)]
        async with self._progress.change(patient) as progress:
            ids = tuple(sorted(person.ids))
            if ids and ids != progress.searched_ids:
                progress.mark_changed(progress.readings)
            progress.searched_ids = ids
        await self._finish(
            patient, {} if ids else readings, SyncResult({}, questions), self._context.wall_ms(), WHOLE_CHART
        )
        return person if ids else None

    async def _pull_group(self, patient: bytes, person: EhrPerson, group: Sequence[str]) -> str:
        """Synchronise types that belong together. Return why a search has failed; empty if none has."""
        async with self._chart_locks.lock(patient, person, is_live=True) as target:
            # Another task may have done it while this one waited for the lock.
            if {*group}.isdisjoint(await self.due_types(patient) or ()):
                return ""
            kinds = [kind for kind in group if kind in self.kinds]
            readings = await self._readings(patient, kinds)
            sync_result = SyncResult({}, [])
            reader = ReferencedResourceFetcher(self._ehr, self._context.wall_ms, sync_result.problems)
            began_ms = self._context.wall_ms()
            increments = await self._increments(patient, kinds)
            found = await self._search_group(target, {kind: increments.get(kind, "") for kind in kinds}, sync_result)
            failures = {each.kind: each for each in sync_result.problems if each.is_failed_search}
            readings = {kind: each for kind, each in readings.items() if kind not in failures}
            full = {kind: each for kind, each in readings.items() if kind not in increments}
            unchanged = await self._apply_search(target, reader, {*full}, found, sync_result)
            await self._refresh_parts(target, reader, full, unchanged, sync_result)
            is_compared = all(each.code == UNCLEAR for each in sync_result.problems)
            if is_compared and (erased := await self._ingester.lost_erasures(patient)):
                target.copies.record_comparison(full, erased, [each.entry for each in sync_result.problems])
            sync_result.problems.extend(await self._ingester.lost_originals(patient, readings))
            last = (await self._progress.of(patient)).readings
            # An increment settles the notices, but keeps the time of the last full search.
            kept = {kind: replace(last[kind], notices=readings[kind].notices) for kind in readings if kind in last}
            await self._finish(patient, kept | full, sync_result, began_ms)
            await self._record_failure(patient, [*failures], ())
            return "; ".join(f"{kind}: {each.detail}" for kind, each in failures.items())

    async def _increments(self, patient: bytes, kinds: Sequence[str]) -> dict[str, str]:
        """Return a condition for each type that need not be searched in full."""
        state = await self._progress.of(patient)
        if state.additions_ms.keys().isdisjoint(kinds):
            return {}
        wanted = await self.wanted_types(patient)
        since_ms = self.fresh_since_ms()
        narrow = [kind for kind in kinds if may_search_increment(kind, state, wanted.get(kind, ANY_TIME), since_ms)]
        try:
            declared = await run_ehr_request(self._ehr.search_parameters) if narrow else {}
        except EhrError:
            return {}  # The full search reports an outage.
        return {kind: condition for kind in narrow if (condition := increment_condition(kind, state, declared))}

    async def _apply_search(
        self,
        target: ChartSyncTarget,
        reader: ReferencedResourceFetcher,
        fully_searched: set[str],
        found: Mapping[str, bytes],
        sync_result: SyncResult,
    ) -> dict[str, bytes]:
        """Ingest what has changed, and withdraw what is gone. Return the unchanged resources."""
        copies = target.copies
        person = target.person
        release_former_ids(copies, person)
        recognise_moved_server(copies, person, found)
        kinds = fully_searched - {each.entry for each in sync_result.problems if each.code != PARTIAL}
        partial = {each.entry for each in sync_result.problems}
        await self._index_fetched_records(target, kinds, found, sync_result)

        async def read_missing(names: Iterable[str]) -> dict[str, bytes]:
            read = dict[str, bytes]()
            for name in sorted(names):
                may_hide = resource_type_of(name) in partial
                read |= await self._read_missing(target, reader, name, sync_result, may_hide=may_hide)
            return read

        # ``unlisted`` are the copies that this search has not returned, and ``missing`` those of fully searched types.
        # Those that may have a new id are not read yet: ingest first tries to pair them with the new resources. The
        # ``unpaired`` rest is read afterwards, unless it is a ``former`` server's, whose absence shows no deletion.
        unlisted = {name: each for name, each in copies.entries.items() if name not in found and not each.is_withdrawn}
        former = {name for name in unlisted if is_of_former_server(name, copies, person)}
        # Also of other types: an Encounter is ingested with the first resource that refers to it.
        may_have_new_id = former | {name for name, each in unlisted.items() if has_former_patient(each, person)}
        missing = {name for name in unlisted if resource_type_of(name) in kinds}
        found = {**found, **await read_missing(missing - may_have_new_id)}
        changed = _changed_among(target, found)
        if (await self._progress.of(target.patient)).is_requested:
            changed |= {name: found[name] for name in await self._ingester.unreadable(target, found.keys() - changed)}
        await self._ingest(replace(target, may_have_new_id=may_have_new_id), reader, changed, sync_result, {})
        unpaired = missing & may_have_new_id & copies.entries.keys()
        if unpaired - former:
            doubtful = {name: unlisted[name] for name in unpaired - former}
            former |= await run_ehr_request(_never_known, self._ehr, doubtful)
        await self._ingest(
            target, reader, _changed_among(target, await read_missing(unpaired - former)), sync_result, {}
        )
        # An old result stays true. But nothing would ever end a prescription that only the former server has.
        lasting = sorted(name for name in unpaired & former if resource_type_of(name) in FIRST_KINDS)
        for name, record in (await self._ingester.current_records(target, lasting)).items():
            detail = f"only the former FHIR server had it. Enter it in the EHR, or: caretrace record withdraw {record}"
            sync_result.problems.append(self._ingester.problem(name, NOT_MIGRATED, detail))
        for name in unpaired & former:
            if not is_of_former_server(name, copies, person):
                release_id(copies, name)
        return {name: each for name, each in found.items() if name not in changed}

    async def _index_fetched_records(
        self, target: ChartSyncTarget, kinds: set[str], found: Mapping[str, bytes], sync_result: SyncResult
    ) -> None:
        """Let the records that came back from another holder after a restore follow the EHR again."""
        entries = target.copies.entries
        for name, record in (await in_thread(self._ingester.fetched_back, target, kinds)).items():
            if name in entries:
                detail = f"a restore has left a second record. If it is outdated: caretrace record withdraw {record}"
            elif name not in found and await run_ehr_request(_is_unknown, self._ehr, name):
                # Another system may have sent it, so this does not show a deletion.
                detail = f"it came back after a restore. Enter it in the EHR, or: caretrace record withdraw {record}"
            else:
                entries[name] = SyncedResource(digest="", record=record, server="")
                continue
            sync_result.problems.append(self._ingester.problem(name, LOST_ORIGINAL, detail))

    async def _refresh_parts(
        self,
        target: ChartSyncTarget,
        reader: ReferencedResourceFetcher,
        readings: Mapping[str, SyncWatermark],
        unchanged: Mapping[str, bytes],
        sync_result: SyncResult,
    ) -> None:
        """Compare the Binaries and Medications of unchanged resources: after a correction, on request, or daily."""
        before = await self._progress.of(target.patient)
        read_ms = {} if before.is_requested else before.parts_read_ms
        due = {kind for kind, each in readings.items() if read_ms.get(kind, 0) < each.time_ms - PARTS_FRESH_MS}
        for name, content in unchanged.items():
            entry = target.copies.entries[name]
            has_unchecked_files = entry.parts and not entry.files and files_of(content, self._ehr.base)
            if resource_type_of(name) in due or (has_unchecked_files and resource_type_of(name) in readings):
                await self._compare_parts(target, reader, name, content, sync_result, {})
        if done := due - {each.kind for each in sync_result.problems if each.code == PART_UNREAD}:
            async with self._progress.change(target.patient) as progress:
                # A notice that came meanwhile may be about a part that was read before it.
                done = {kind for kind in done if progress.notices.get(kind, 0) == readings[kind].notices}
                progress.parts_read_ms |= {kind: readings[kind].time_ms for kind in done}

    async def _compare_parts(
        self,
        target: ChartSyncTarget,
        reader: ReferencedResourceFetcher,
        name: str,
        content: bytes,
        sync_result: SyncResult,
        given: Mapping[str, bytes],
    ) -> None:
        """Ingest an unchanged resource again if one of its Binaries or Medications has changed."""
        before = target.copies.entries[name]
        named = self._part_names(content)
        if before.is_withdrawn or not named:
            return
        parts = await run_ehr_request(reader.read_parts, name, {name: content}, given, before.files)
        same = {part: before.files[part] for part, each in parts.items() if each == UNCHANGED}
        fetched = _fetched_files(reader, parts.keys() - same.keys())
        if self._parts_digest(content, parts, same) == before.parts:
            target.copies.entries[name] = replace(before, files=before.files | fetched)
            return
        doubted = {
            part
            for part in reader.unverified & fetched.keys() & before.files.keys()
            if fetched[part].hash != before.files[part].hash
        }
        if same and not doubted and named <= parts.keys():  # The new version needs all of them.
            known = {part: each for part, each in parts.items() if part not in same}
            parts = await run_ehr_request(reader.read_parts, name, {name: content}, known)
        if doubted:
            sync_result.problems.append(self._ingester.problem(name, PART_UNREAD, _UNVERIFIED))
        elif missing := named - parts.keys():
            sync_result.problems.append(self._part_unread(reader, name, missing))
        else:
            await self._ingest(target, reader, {name: content}, sync_result, parts)

    def _part_unread(self, reader: ReferencedResourceFetcher, name: str, parts: Iterable[str]) -> SyncProblem:
        detail = "its document or its medicine cannot be read again, so its record may be outdated"
        return self._ingester.problem(name, PART_UNREAD, detail + _cause_of(reader, parts))

    async def _keep_stored_files(
        self,
        target: ChartSyncTarget,
        reader: ReferencedResourceFetcher,
        name: str,
        content: bytes,
        sync_result: SyncResult,
    ) -> dict[str, bytes]:
        """Return the stored files of a changed resource whose fetch has failed, unless the EHR has deleted them."""
        stored = target.copies.entries[name].files if name in target.copies.entries else {}
        errors = {part: reader.errors[part] for part in stored.keys() & reader.errors.keys()}
        links = {
            part: link
            for part, link in files_of(content, self._ehr.base).items()
            if part in errors and not (isinstance(error := errors[part], EhrRefusedError) and error.shows_absence())
        }
        try:
            kept = await in_thread(self._ingester.stored_files, target, name, links) if links else {}
        except VaultUnreachableError as error:
            reader.defer(name, f"it waits for its stored file: {error}", {name: content})
            return {}
        if kept:
            reader.files |= {part: stored[part] for part in kept}
            sync_result.problems.append(self._part_unread(reader, name, kept))
        return kept

    def _part_names(self, content: bytes) -> set[str]:
        return part_names_of(content, self._ehr.base)

    def _parts_digest(self, content: bytes, parts: Mapping[str, bytes], same: Mapping[str, SyncedFile]) -> str:
        names = sorted(self._part_names(content))
        digests = [same[name].digest if name in same else resource_digest(parts.get(name, b"")) for name in names]
        return resource_digest("".join(digests).encode()) if digests else ""

    async def _search_group(
        self, target: ChartSyncTarget, increments: Mapping[str, str], sync_result: SyncResult
    ) -> dict[str, bytes]:
        kinds = [*increments]
        found = dict[str, bytes]()
        for kind in kinds:
            if any(each.is_failed_search for each in sync_result.problems):
                sync_result.problems.append(
                    self._ingester.problem(kind, FAILED, f"it waits for the labels of {kinds[0]}")
                )
            else:
                found |= await self._search(target, kind, increments[kind], sync_result)
        return found

    async def _search(
        self, target: ChartSyncTarget, kind: str, increment: str, sync_result: SyncResult
    ) -> dict[str, bytes]:
        found = dict[str, bytes]()
        is_restricted = False
        conditions = self._ehr.plan.conditions.get(kind, [""])
        for own_id, condition in ((one, other) for one in target.person.ids for other in conditions):
            try:
                matches = await run_ehr_request(search_resource_type, self._ehr, kind, own_id, condition, increment)
            except EhrDownError:
                raise
            except EhrError as error:
                problem = self._ingester.problem(kind, error.code, error)
                sync_result.problems.append(replace(problem, may_be_ccda=self._withholds_documents(kind, error)))
                continue
            found |= matches.resources
            is_restricted |= matches.is_restricted
            if matches.warning:
                sync_result.problems.append(
                    self._ingester.problem(kind, FAILED if matches.has_failed else PARTIAL, matches.warning)
                )
        has_worked = all(each.code == PARTIAL for each in sync_result.problems if each.entry == kind)
        if is_restricted or (has_worked and not increment):
            restriction = Protection(f"restricted {kind}", is_restricted)
            await self._statements.take(EHR, Subject(target.copies.numbers), [restriction])
        if kind == CONSENT:
            choices = self.opt_outs.statements_in(target.person, found)
            await self._statements.take(EHR, Subject(await self.mrns_of(target.patient)), choices)
        if kind in self._ehr.plan.optional:
            await self._record_permission(target, kind, found, sync_result)
        if kind in self._ehr.plan.only_directives:
            return await in_thread(_directives_among, found, target)
        return found

    def _withholds_documents(self, kind: str, error: EhrError) -> bool:
        """Without the scope, the hospital shares nobody's documents. That must not put all allergies in doubt."""
        return kind == "DocumentReference" and isinstance(error, EhrRefusedError) and not self._ehr.lacks_scope(kind)

    async def _record_permission(
        self, target: ChartSyncTarget, kind: str, found: Mapping[str, bytes], sync_result: SyncResult
    ) -> None:
        """Drop the problem of an optional type that the EHR does not permit, which every chart would have.

        It stays if the chart has such resources: they may be incomplete or outdated.
        """
        problems = [each for each in sync_result.problems if each.entry == kind]
        is_refused = any(each.code == EhrRefusedError.code or self._ehr.lacks_scope(kind) for each in problems)
        is_left_out = is_refused and not found and kind not in map(resource_type_of, target.copies.entries)
        async with self._progress.change(target.patient) as progress:
            if is_left_out:
                progress.not_permitted |= {kind}
                sync_result.problems[:] = [each for each in sync_result.problems if each.entry != kind]
            else:
                progress.not_permitted -= {kind}

    async def _read_missing(
        self,
        target: ChartSyncTarget,
        reader: ReferencedResourceFetcher,
        name: str,
        sync_result: SyncResult,
        *,
        may_hide: bool,
    ) -> dict[str, bytes]:
        """Read a resource that the search has left out. Return it, or withdraw its record.

        ``may_hide``: the EHR has withheld a part of the search, so its 404 does not show a deletion.
        """
        try:
            content = (await run_ehr_request(reader.fetch, name, (410,) if may_hide else GONE)).get(name)
        except EhrError as error:
            detail = f"the search no longer lists it, and its record may be outdated: {error}"
            code = error.code if isinstance(error, EhrRefusedError) else FAILED
            sync_result.problems.append(self._ingester.problem(name, code, detail))
            return {}
        if content is not None and not is_another_patients(target.person, content):
            return {name: content}
        # With content, the resource is another patient's now, so its earlier versions are blocked too.
        await self._chart_locks.withdraw(target, name, target.copies.entries[name].record, NO_FILE if content else None)
        if content:
            await self._merges.resync_merged_charts(target.patient)
        sync_result.outcomes[name] = "withdrawn"
        return {}

    async def _ingest(
        self,
        target: ChartSyncTarget,
        reader: ReferencedResourceFetcher,
        changed: Mapping[str, bytes],
        sync_result: SyncResult,
        given: Mapping[str, bytes],
    ) -> None:
        """Ingest resources and what they refer to, in batches that fit into memory. ``given`` are not read again."""
        resources = _in_order_of_attempt(changed, (await self._progress.of(target.patient)).failed_ms)
        if resources and self._ehr.base:
            stays = await run_ehr_request(reader.read_stays, target.person.ids, resources, target.copies.entries)
            resources = _changed_among(target, stays) | resources
        batch = dict[str, bytes]()
        size_bytes = 0
        known = ChainMap(batch, {name: each for name, each in given.items() if resource_type_of(name) in INLINED_TYPES})
        for name, content in resources.items():
            new = {name: content}
            if name not in reader.deferred and self._part_names(content):
                new |= await run_ehr_request(reader.read_parts, name, resources, known)
                if name not in reader.deferred:
                    new |= await self._keep_stored_files(target, reader, name, content, sync_result)
            if name not in reader.deferred:
                size_bytes += sum(len(each) for key, each in new.items() if key not in batch)
                batch |= new
            if size_bytes > BATCH_BYTES_MAX:
                await self._ingest_batch(target, reader, batch, sync_result)
                batch.clear()
                size_bytes = 0
        if batch:
            await self._ingest_batch(target, reader, batch, sync_result)
        entries = target.copies.entries
        withdrawn = {name for name in changed if name in entries and entries[name].is_withdrawn}
        sync_result.problems[:] = [
            each for each in sync_result.problems if not (each.code == PART_UNREAD and each.entry in withdrawn)
        ]
        # These were ingested with a problem. The empty digest makes the next pull try again.
        for name in {each.entry for each in sync_result.problems} & sync_result.outcomes.keys() & changed.keys():
            target.copies.entries[name] = replace(target.copies.entries[name], digest="")

    async def _ingest_batch(
        self,
        target: ChartSyncTarget,
        reader: ReferencedResourceFetcher,
        batch: Mapping[str, bytes],
        sync_result: SyncResult,
    ) -> None:
        done = await self._ingester.ingest(target, batch)
        sync_result.outcomes.update(done.outcomes)
        for problem in done.problems:
            cause = _cause_of(reader, self._part_names(batch[problem.entry])) if problem.code == PART_MISSING else ""
            is_known = cause.strip(" ()") in problem.detail
            sync_result.problems.append(problem if is_known else replace(problem, detail=problem.detail + cause))
        for name in done.outcomes:
            digest = self._parts_digest(batch[name], batch, {})
            files = _fetched_files(reader, self._part_names(batch[name]))
            target.copies.entries[name] = replace(target.copies.entries[name], parts=digest, files=files)

    async def _readings(self, patient: bytes, kinds: Iterable[str]) -> dict[str, SyncWatermark]:
        notices = (await self._progress.of(patient)).notices
        height = self._context.ledger.head.height
        return {kind: SyncWatermark(height, self._context.wall_ms(), notices.get(kind, 0)) for kind in kinds}

    async def _finish(
        self,
        patient: bytes,
        readings: Mapping[str, SyncWatermark],
        sync_result: SyncResult,
        began_ms: int,
        *checked: str,
    ) -> None:
        """Store that some types were searched. Their problems, and those of the ``checked`` types, are replaced."""
        async with self._progress.change(patient) as progress:
            before = {*progress.problems}
            unused = {*progress.readings, *progress.failed_ms} - {*self.kinds}
            progress.readings = {
                kind: each for kind, each in (progress.readings | {**readings}).items() if kind not in unused
            }
            progress.end_announcements(readings, began_ms)
            progress.replace_problems((*checked, *readings, *unused), sync_result.problems)
            failed = {each.kind for each in sync_result.problems if each.code == FAILED}
            progress.failed_ms = {
                kind: each for kind, each in progress.failed_ms.items() if kind in self.kinds and kind not in readings
            } | dict.fromkeys(sorted(failed), self._context.wall_ms())
            progress.answers = {
                name: each for name, each in progress.answers.items() if name not in sync_result.outcomes
            }
            progress.is_requested &= bool(progress.outdated(self.kinds, 0, 0))
            codes = Counter(each.code for each in progress.problems if each not in before)
        if codes:
            counts = ", ".join(f"{count} {code}" for code, count in codes.items())
            log.warning("a patient's chart is missing EHR resources (%s); see: caretrace source problems", counts)

    async def _record_failure(self, patient: bytes, kinds: Sequence[str], problems: Iterable[SyncProblem]) -> None:
        """Keep the types of failed searches due, so that readers see a gap until a search works."""
        if kinds:
            async with self._progress.change(patient) as progress:
                progress.mark_changed(kinds)
                progress.replace_problems((), problems)
                progress.failed_ms |= dict.fromkeys(kinds, self._context.wall_ms())

    async def _leave(self, patient: bytes) -> None:
        """Stop synchronising a chart. The next sync trigger finds its problems again."""
        async with self._progress.change(patient) as progress:
            # Without a search, they are those of an export. An undone merge is the desk's task in any case.
            if progress.readings or progress.failed_ms:
                progress.problems = [each for each in progress.problems if each.code == UNMERGED]
            progress.readings = {}
            progress.notices = {}
            progress.is_requested = False
            progress.searched_ids = ()
            progress.parts_read_ms = {}
            progress.failed_ms = {}
            progress.additions_ms = {}
            progress.recheck_ms = {}
            progress.not_permitted = frozenset()


def _in_order_of_attempt(resources: Mapping[str, bytes], failed_ms: Mapping[str, int]) -> dict[str, bytes]:
    """Shuffle each type after a failure. Otherwise the same few timeouts would use up each attempt."""
    if not failed_ms:
        return {**resources}
    salt = max(failed_ms.values())
    names = sorted(resources, key=lambda name: (resource_type_of(name), resource_digest(f"{salt}{name}".encode())))
    return {name: resources[name] for name in names}


def _fetched_files(reader: ReferencedResourceFetcher, parts: Iterable[str]) -> dict[str, SyncedFile]:
    return {part: reader.files[part] for part in parts if part in reader.files}


def _cause_of(reader: ReferencedResourceFetcher, parts: Iterable[str]) -> str:
    return next((f" ({reader.errors[part]})" for part in sorted(parts) if part in reader.errors), "")


def _is_unknown(ehr: EhrClient, name: str) -> bool:
    try:
        return ehr.read(name, (404,)) is None
    except EhrRefusedError:
        return False


def _never_known(ehr: EhrClient, entries: Mapping[str, SyncedResource]) -> set[str]:
    """Return the entries of a server that was replaced under the same address. This blocks.

    The new one answers 404 for them and for their Patient. A server that has deleted or merged her still knows her.
    """
    is_unknown = cache(lambda name: _is_unknown(ehr, name))
    return {name for name, each in entries.items() if is_unknown(f"Patient/{each.patient}") and is_unknown(name)}


def _directives_among(resources: Mapping[str, bytes], target: ChartSyncTarget) -> dict[str, bytes]:
    """Return the advance directives, and the copied resources that were one: a revocation must arrive too."""
    return {name: each for name, each in resources.items() if name in target.copies.entries or may_be_directive(each)}


def _changed_among(target: ChartSyncTarget, resources: Mapping[str, bytes]) -> dict[str, bytes]:
    return {name: each for name, each in resources.items() if _has_changed(target, name, each)}


def _has_changed(target: ChartSyncTarget, name: str, content: bytes) -> bool:
    before = target.copies.entries.get(name)
    return before is None or before.digest != resource_digest(content)
