"""Wires the components that read a hospital's EHR, and reports their status.

Data comes from the EHR in three ways, and all of them use the master patient index (``index``) to find the chart:

* FHIR searches. ``pulls`` synchronises one chart, and ``progress`` stores how far that is. Three workers start pulls:
  ``files`` for whole charts ("file" is an old word for a chart), ``first`` for urgent searches, and ``refreshes`` for
  periodic ones. They run only with ``source.fhir``.
* HL7 v2 messages. ``listener`` receives them, ``admissions`` puts them into the ``inbox``, and the inbox applies them.
  ``messages`` stores those that become records. A *parked* message has failed, and waits for its cause to change.
* Bulk Data exports, which ``exports`` imports.

``system`` is the identifier system of the hospital's MRNs. Without it, the inbox and the discovery do not run.
``answering`` has the components that answer other hospitals, and ``coverage`` tells readers what is not copied.

Some components need each other, such as the index and the synchroniser. The one that is built first gets its callbacks
assigned here afterwards, so the order of the lines matters. The caller starts ``workers``.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import trio

from caretrace.answers.status import NodeCondition
from node.conditions import report_condition
from node.hospital.ehr.discovery_responder import DiscoveryResponder
from node.hospital.ehr.fhir.chart_locks import ChartLocks
from node.hospital.ehr.fhir.client import EhrClient, EhrError, EhrRefusedError, sleep_blocking
from node.hospital.ehr.fhir.coverage import SyncGapReporter
from node.hospital.ehr.fhir.directory import EhrPatientDirectory
from node.hospital.ehr.fhir.exports import BulkImporter
from node.hospital.ehr.fhir.former_copies import InheritedSyncIndexMerger
from node.hospital.ehr.fhir.ingest import EhrIngester
from node.hospital.ehr.fhir.inventories import BulkExportReconciler
from node.hospital.ehr.fhir.merges import PatientMergeReconciler
from node.hospital.ehr.fhir.replaced_server import UNKNOWN_SERVER
from node.hospital.ehr.fhir.rewind import SyncRewinder
from node.hospital.ehr.fhir.sync import ChartSynchroniser
from node.hospital.ehr.fhir.unassigned import UnassignedRecords
from node.hospital.ehr.fhir.workers import FullSyncWorker, PeriodicSyncWorker, PrioritySyncWorker
from node.hospital.ehr.files import FileEntrance, StoredFileWorker
from node.hospital.ehr.gaps import ChartGapExchange
from node.hospital.ehr.hl7.adt import AdtCleanupWorker, AdtHandler
from node.hospital.ehr.hl7.describer import MessageDescriber
from node.hospital.ehr.hl7.encodings import SenderEncodingWorker
from node.hospital.ehr.hl7.feed_log import FeedLog
from node.hospital.ehr.hl7.feed_log_file import FeedLogFile
from node.hospital.ehr.hl7.inbox import Hl7Inbox
from node.hospital.ehr.hl7.message_store import Hl7MessageStore
from node.hospital.ehr.hl7.mismatches import MessageMismatchReview
from node.hospital.ehr.hl7.mllp import MllpListener
from node.hospital.ehr.hl7.moved_visits import MovedVisits
from node.hospital.ehr.hl7.parked import ParkedMessageWorker
from node.hospital.ehr.hl7.partial_messages import PartialMessageHandler
from node.hospital.ehr.hl7.receiver import Hl7Receiver
from node.hospital.ehr.hl7.unprocessed import UnprocessedMessageEffects
from node.hospital.ehr.identity.activation import ChartActivationService
from node.hospital.ehr.identity.discovery import PatientDiscoveryWorker
from node.hospital.ehr.identity.matched_charts import MatchedChartFinder
from node.hospital.ehr.identity.merged_restrictions import MrnRestrictions
from node.hospital.ehr.identity.mrn_moves import MrnMoveService
from node.hospital.ehr.identity.named_matches import NamedMatchExchange
from node.hospital.ehr.identity.partner_mrns import PartnerMrnResolver
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.identity.person_notices import PersonNoticeExchange
from node.hospital.ehr.identity.retired_charts import RetiredChartRetractor
from node.hospital.ehr.identity.undecided_choices import UndecidedChoiceWorker
from node.hospital.ehr.progress import PROBLEMS_MAX, SyncStateStore
from node.hospital.ehr.questions.service import QuestionService
from node.hospital.ehr.statements.service import StatementService
from node.hospital.ehr.stays.plans import PreAdmissionWorker
from node.hospital.ehr.stays.situation import SituationReader
from node.hospital.ehr.stays.worker import TreatmentWorker
from node.hospital.ehr.sync_problems import EXPORT_FAILED, HOSPITAL, SyncProblem, make_sync_problem
from node.hospital.ehr.worklist import IdentityReviewWorklist
from node.hospital.member.context import MemberContext
from node.hospital.member.service_watch import watch_service
from node.hospital.member.workers import Worker
from node.hospital.people.lost_mrns import ChartsMissingMrnScanner
from node.hospital.people.mpi_store import MpiStore
from node.hospital.people.patient_erasure import PatientErasureService
from node.hospital.people.patient_search import PatientSearch
from node.hospital.people.possible_matches import UnclaimedChartMatchWorker
from node.hospital.people.unclaimed import PatientRegistrar
from node.hospital.records.corrections.misfiled import MrnMover
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.release.bare_codes import BareCodeReport
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError, VaultUnreachableError
from node.settings.config import Config
from node.settings.home import Home

LATE_S = 900.0
INBOX_NEARLY_FULL = 0.8
INBOX_FULL = 0.98
"""The inbox refuses a message that does not fit, so it never uses its last bytes."""
FEED_SILENT_HOURS = 2


class EhrSyncMetrics(NamedTuple):
    """Counts of synchronised charts, waiting charts and open problems, and the longest delay."""

    followed: int
    waiting: int
    delay_s: float
    problems: int


class EhrConnector:
    """One hospital's connection to its EHR. Without ``source.fhir``, it accepts only exports and HL7 messages."""

    def __init__(
        self,
        home: Home,
        config: Config,
        context: MemberContext,
        ingest: IngestComponents,
        search: PatientSearch,
        registrar: PatientRegistrar,
        patient_erasure: PatientErasureService,
        chart_matcher: UnclaimedChartMatchWorker,
        gaps: ChartGapExchange,
        policies: ReleasePolicyFactory,
    ) -> None:
        """Connect the components, and let ``search`` and ``gaps`` ask them. Nothing runs yet."""
        self.settings, self.system = settings, system = config.source, config.patient_number_system
        data_keys = ingest.fact_store.data_keys
        mrn_index = ingest.mrn_index
        self._expects_sharing = config.expect_sharing
        self.unknown_record_labels = ingest.unknown_labels
        self._held = ingest.held
        self._policies = policies
        holds, relations = policies.holds, policies.relation_store
        self.client = ehr = EhrClient(home, settings, context.wall_ms, sleep_blocking, reads_names=config.gateway.names)
        intake = EhrIngester(ingest, ehr)
        self.progress = progress = SyncStateStore(data_keys)
        former = InheritedSyncIndexMerger(context, data_keys, mrn_index, ehr.base or UNKNOWN_SERVER)
        restrictions = MrnRestrictions(registrar, patient_erasure)
        entries = MpiStore(context, config, data_keys, mrn_index, search.names, registrar)
        targets = ChartLocks(context, entries, intake, progress, former)
        situations = SituationReader(context, data_keys, entries, progress.histories, holds)
        self.treatments = treatments = TreatmentWorker(context, data_keys, settings, situations)
        registrar.protections.on_flagged = patient_erasure.on_objection = treatments.on_restriction
        holds.on_freeze = treatments.enqueue
        self.discovery = PatientDiscoveryWorker(
            context, config, data_keys, entries, treatments, chart_matcher, patient_erasure
        )
        self.named_matches = NamedMatchExchange(context, data_keys, self.discovery, treatments)
        self.notices = notices = PersonNoticeExchange(context, data_keys, entries)
        entries.on_death = notices.enqueue_from_thread
        treatments.on_restricted = notices.enqueue
        self.discovery.on_link_changed.append(notices.enqueue)
        self.index = index = MasterPatientIndex(
            context, entries, relations, restrictions, treatments, self.discovery, progress.histories
        )
        self.statements = statements = StatementService(context, config, data_keys, index)
        entries.on_described = statements.files.note_described
        self.activations = ChartActivationService(
            context, data_keys, index, holds, posts_letters=config.activation_by_letter
        )
        self.discovery.on_link_changed.append(self.activations.worker.on_link_changed)
        mover = MrnMover(ingest)
        self.moves = MrnMoveService(mover, index, search.on_move)
        self.merges = merges = PatientMergeReconciler(index, statements, intake, targets, progress)
        self.unassigned = UnassignedRecords(index, mover, merges)
        self.moved_visits = MovedVisits(ingest, index, intake)
        self.retired_charts = RetiredChartRetractor(ingest, index)
        self.pulls = pulls = ChartSynchroniser(
            context, settings, ehr, entries, statements, intake, targets, merges, progress
        )
        self.files = FullSyncWorker(context, data_keys, pulls)
        self.first = PrioritySyncWorker(context, pulls, self.files)
        self.refreshes = PeriodicSyncWorker(context, pulls, progress)
        self.rewinder = SyncRewinder(ingest.fact_store, registrar, targets, progress, self._want)
        inventories = BulkExportReconciler(data_keys, targets, progress)
        self.coverage = SyncGapReporter(context, settings, ehr, pulls, progress, self.first, self.files, inventories)
        self.upkeep = AdtCleanupWorker(context, progress, index, () if settings.fhir else (EXPORT_FAILED,))
        self._copying: list[Worker[bytes]] = [self.first, self.files, self.refreshes] if settings.fhir else []
        self.workers: list[Worker[Any]] = [treatments, notices, *self._copying, *([self.upkeep] if system else ())]
        self.workers += [self.coverage.rereads, pulls.opt_outs] if settings.fhir else []
        choices = UndecidedChoiceWorker(context, entries, statements.find_paused, statements.update_pause)
        self.workers += [choices] if system else []
        bare_codes = BareCodeReport(context, ingest.held, policies)
        self.questions = QuestionService(context, settings, entries, ingest.held, bare_codes, choices)
        self.exports = BulkImporter(ehr, system, data_keys, index, statements, intake, pulls, merges, inventories)
        self._connect_feed(home, config, context, ingest)
        self._connect_index(context, config, search, gaps)

    def _connect_feed(self, home: Home, config: Config, context: MemberContext, ingest: IngestComponents) -> None:
        """Lead HL7 v2 messages from the listener through the inbox to the index and the charts."""
        settings = self.settings
        index = self.index
        progress = self.progress
        data_keys = ingest.fact_store.data_keys
        self.messages = Hl7MessageStore(
            settings, ingest, index, self.statements, self.pulls, progress, self.moved_visits, self.retired_charts
        )
        handler = AdtHandler(context, config, index, self.statements, self.pulls, progress, self._want, self.messages)
        self.file_entrance = FileEntrance(context, index, self.statements, handler)
        self.stored_files = StoredFileWorker(context, ingest, self.file_entrance)
        describer = MessageDescriber(
            context, settings, data_keys, handler, index.store, is_test_network=home.is_in_test_network
        )
        log_file = FeedLogFile(home.path / "feed_log.db", data_keys.digest)
        self.feed_log = feed_log = FeedLog(context, log_file, settings.time_zone)
        self.workers += [feed_log] if settings.mllp != "off" else []
        bytes_max = settings.mllp_inbox_mib << 20
        partial_handler = PartialMessageHandler(handler, self.messages, index)
        self.inbox = inbox = Hl7Inbox(
            context, data_keys, describer, handler, partial_handler, index.store.registrar, feed_log, bytes_max
        )
        parked = ParkedMessageWorker(context, inbox, describer, index.store, self.pulls, progress)
        index.on_change = parked.check_mrns
        self.workers += [parked, inbox] if self.system else []
        self.unprocessed = UnprocessedMessageEffects(context, settings, inbox, parked, self.messages, index, self.pulls)
        self.encodings = encodings = SenderEncodingWorker(context, home, settings, ingest, progress)
        self.workers += [encodings] if settings.mllp != "off" else []
        self.admissions = receiver = Hl7Receiver(context, settings, describer, inbox, progress, feed_log, encodings)
        self.listener = MllpListener(settings.mllp_senders, receiver.handle_message, context.wall_ms)

    def _connect_index(
        self, context: MemberContext, config: Config, search: PatientSearch, gaps: ChartGapExchange
    ) -> None:
        """Let the desk, readers and other hospitals use the master patient index."""
        index = self.index
        registrar = self.index.store.registrar
        index.resync = self._resync
        index.store.mrn_index.check_document = index.store.check_document
        index.separate_records = self.merges.separate
        index.withhold_since = self.unassigned.withhold
        index.withhold_visits = self.moved_visits.withhold
        directory = (
            EhrPatientDirectory(context, self.client, index, self.statements, self.pulls.opt_outs)
            if self.settings.fhir
            else None
        )
        self.lost_mrns = ChartsMissingMrnScanner(context, registrar.lost_mrns)
        self.lost_mrns.after_restore.append(self.activations.worker.recover_all)
        mismatches = MessageMismatchReview(context, self.inbox, index.store, self.progress)
        self.worklist = IdentityReviewWorklist(
            context,
            index,
            self.statements,
            self.merges,
            self.moves,
            self.progress,
            self.lost_mrns,
            mismatches,
            self.activations,
            self.unassigned,
            self.moved_visits,
            self._held,
            self._policies,
        )
        self.matches = MatchedChartFinder(context, index, self.pulls.triggers, self.named_matches)
        gaps.awaited = self.matches.awaited_hospitals
        self.partner_mrns = PartnerMrnResolver(context, index)
        self.answering = (
            self.partner_mrns,
            self.matches,
            self.named_matches,
            self.notices,
            self.activations,
            DiscoveryResponder(context, config, index, self.discovery, search, directory),
        )
        coverage = self.coverage.of if self.settings.fhir else self.coverage.of_exports
        gaps.own = partial(self.matches.add_identity_gaps, partial(self.unprocessed.add_gaps, coverage))
        if self.system:
            gaps.has_mrn_system = True
            gaps.has_feed = self.settings.mllp != "off"
            self.discovery.on_link_changed.append(self.named_matches.enqueue)
            self.discovery.on_first_answer = self.named_matches.enqueue
            self.workers += [self.activations.worker, self.named_matches]
            self.workers += [self.discovery, *([self.discovery.consenting] if registrar.is_on else ())]
        if registrar.is_on:
            pre_admissions = PreAdmissionWorker(context, self.treatments, index.apply)
            self.questions.on_flags_changed = pre_admissions.consider
            self.workers += [self.lost_mrns, pre_admissions]
            search.look_up = directory.look_up if directory else None

    async def watch_services(self) -> None:
        """Probe the EHR and the hosts of its files until cancelled."""
        client = self.client
        async with trio.open_nursery() as nursery:
            if client.base:
                nursery.start_soon(watch_service, client.service, partial(client.probe, self.system), EhrError)
            for origin, host in client.file_hosts.items():
                nursery.start_soon(watch_service, host, partial(client.probe_file_host, origin), EhrError)

    async def _resync(self, patient: bytes) -> None:
        if self._copying and await self.pulls.due_types(patient) is not None:
            async with self.progress.change(patient) as progress:
                progress.mark_changed(self.pulls.kinds)
            self._want(patient)

    async def request_sync(self, patient: bytes, answers: dict[str, str]) -> None:
        """Request a full sync of a chart, even if nobody may read it. ``answers`` resolve ambiguous matches."""
        async with self.progress.change(patient) as progress:
            progress.answers |= answers
            progress.is_requested = bool(self.pulls.kinds)
            progress.mark_changed(self.pulls.kinds)
        self.pulls.failures.pop(patient, None)
        self._want(patient)

    async def problems(self) -> list[tuple[bytes | None, SyncProblem]]:
        """Return all problems with their patients, the newest first."""
        await self.upkeep.do()
        files = await self.progress.load()
        found = [(None if did == HOSPITAL else did, each) for did, file in files.items() for each in file.problems]
        failed = [(each, each.failure) for each in (await self.inbox.load()).entries.values() if each.failure]
        for entry, failure in failed[-PROBLEMS_MAX:]:
            problem = make_sync_problem(f"Message/{entry.control_id}", failure.code, failure.detail, entry.received_ms)
            found.append((await self.index.chart_of(*entry.mrns), problem))
        for sender, why, time_ms, *_ in self.listener.disconnects():
            found.append((None, make_sync_problem(f"Sender/{sender}", "source.sender", why, time_ms)))
        return sorted(found, key=lambda each: -each[1].time_ms)

    def metrics(self) -> EhrSyncMetrics:
        """Count from memory, for the status and the metrics."""
        files = self.progress.files.values()
        return EhrSyncMetrics(
            followed=self.progress.idle_count + sum(bool(each.readings) for each in files),
            waiting=len({patient for each in self._copying for patient in each.pending}),
            delay_s=max((each.delay_s() for each in self._copying), default=0.0),
            problems=self._count_not_ingested() + len(self.listener.disconnects()),
        )

    def refused_types(self) -> list[str] | None:
        """Return the types that the EHR has refused for the charts in use; None if no chart is in use."""
        charts = [chart for chart in self.progress.files.values() if chart.readings]
        if not charts:
            return None
        refused = {kind for chart in charts for kind in chart.not_permitted}
        refused |= {each.entry for chart in charts for each in chart.problems if each.code == EhrRefusedError.code}
        return [kind for kind in self.client.plan.kinds if kind in refused]

    async def count_questions(self) -> None:
        """Count the open questions about codes, for ``conditions``."""
        with suppress(VaultUnreachableError, RowDamagedError, DataKeyDamagedError):  # Other conditions name these.
            await self.questions.refresh()

    def conditions(self) -> Iterator[NodeCondition]:
        """Report what is wrong with the EHR connection and the HL7 v2 feed. This must work without a disk."""
        if self.client.outage:
            text = f"the EHR cannot be read: {self.client.outage}"
            yield report_condition("ehr_down", text)
        elif (delay_s := self.metrics().delay_s) > LATE_S:
            text = f"charts have waited {delay_s / 60:.0f} minutes for the EHR"
            yield report_condition("ehr_late", text)
        for host in self.client.file_hosts.values():
            if host.problem:
                yield report_condition("file_host_down", f"letters cannot be fetched: {host.problem}")
        if (
            self.pulls.opt_outs.problem
            and self._expects_sharing
            and self.treatments.may_declare()
            and not self.client.outage
        ):
            yield report_condition(
                "opt_outs_not_read", f"opt-outs in the EHR are not read: {self.pulls.opt_outs.problem}"
            )
        if self.pulls.opt_outs.blocks_matches and self.treatments.may_declare() and not self.client.outage:
            text = "other hospitals cannot find some patients, because the search for their Consents keeps failing"
            yield report_condition("matches_blocked", text)
        yield from self.questions.conditions()
        if count := self._count_not_ingested():
            text = f"some EHR data could not be ingested ({count})"
            yield report_condition("not_ingested", text)
        yield from self._feed_conditions()

    def _feed_conditions(self) -> Iterator[NodeCondition]:
        yield from self.listener.conditions()
        if self.settings.mllp != "off":
            yield from self.feed_log.conditions()
        inbox = self.inbox.metrics()
        if inbox.used > INBOX_NEARLY_FULL:
            yield report_condition(
                "inbox_full", f"the HL7 v2 inbox is {inbox.used:.0%} full", is_fault=inbox.used >= INBOX_FULL
            )
        if inbox.delay_s > LATE_S:
            text = f"HL7 v2 messages have waited {inbox.delay_s / 60:.0f} minutes"
            yield report_condition("inbox_late", text)
        if (hours := self.admissions.silence_s() // 3600) >= FEED_SILENT_HOURS:
            remedy = f"check that the integration engine sends to {self.settings.mllp}"
            yield report_condition("feed_silent", f"no HL7 message has come for {hours:.0f} hours", remedy=remedy)

    def _count_not_ingested(self) -> int:
        return sum(len(each.problems) for each in self.progress.files.values()) + self.inbox.metrics().parked

    def _want(self, patient: bytes) -> None:
        if self._copying:
            self.files.enqueue(patient)
