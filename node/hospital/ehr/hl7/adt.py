"""Turns the EHR's HL7 v2 messages into reports for ``StatementService`` (IHE PAM, ITI-30 and ITI-31).

ADT messages report admissions, discharges, transfers and changes of identity. But messages of all types pass here,
because each may name a visit or announce news. A *notice* is a parsed message, and a *subject* is one of its patients
(PID). A subject's ``report`` has their demographics, and ``former`` the MRNs that they had before (MRG-1).

``check`` does no I/O, so it can run before a message is acknowledged. The inbox calls ``carry_out`` later, and again
after a failure. That updates the visits and the index for each subject, has the announced types copied from the FHIR
server, and finally stores the message's clinical content. So an admission takes effect even if its content cannot be
stored yet.

* Every ADT message updates the demographics. If they seem to be another person's, the index *holds* the MRN for the
  desk. With ``may_hold=False``, as within a merge, it ignores such demographics instead.
* A *merge* says that two MRNs are one person's, and retires one. A *renumbering* replaces an MRN. A *link* relates two
  that both stay, and an *unlink* undoes that or a merge. A *misfit* is a subject who does not fit their chart, and so
  is the one who leaves it in an unlink.

Example: an A40 has 23 in PID-3 and 17 in MRG-1. The index gets the demographics under 23, and the merge of 17 into 23.
"""

import dataclasses
import logging
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import product
from shlex import quote
from typing import Literal, override

from msgspec.structs import replace

from caretrace.keys.did import encode_did
from node.formats.fhir.patient_matching import sanitise_text, traits_of
from node.formats.hl7v2.charsets import Hl7File
from node.formats.hl7v2.events import Hl7Event, Hl7Patient, parse_hl7_event
from node.hospital.ehr.fhir.sync import ChartSynchroniser
from node.hospital.ehr.hl7.announcements import mark_announced
from node.hospital.ehr.hl7.errors import Hl7MessageError, report_feed_problem
from node.hospital.ehr.hl7.message_store import Hl7MessageStore
from node.hospital.ehr.hl7.own_mrns import LINK, MERGES, RENUMBERINGS, UNLINK, MrnReader
from node.hospital.ehr.hl7.visit_tracker import MessageSubject, VisitTracker
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.progress import SyncStateStore
from node.hospital.ehr.statements.service import StatementService
from node.hospital.ehr.stays.statements import ADMISSIONS
from node.hospital.ehr.sync_problems import HOSPITAL, SyncProblem, make_sync_problem
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import SingleJobWorker
from node.hospital.people import mpi
from node.hospital.people.mpi_store import MRN_TYPE, find_chart_by_mrns
from node.hospital.people.unclaimed import PatientRegistrationError
from node.hospital.records.derivation.misread import as_read_before
from node.hospital.records.ingest.planner import IngestError
from node.hospital.records.labels.service import LabelKeyUnavailableError
from node.settings.config import Config

MERGED = "source.merged"
MESSAGES_KEPT_MS = 7 * 86_400_000

log = logging.getLogger("caretrace.source")


class AdtHandler:
    """Carries out one hospital's HL7 v2 messages. A second call for a message has no second effect."""

    def __init__(
        self,
        context: MemberContext,
        config: Config,
        index: MasterPatientIndex,
        statements: StatementService,
        synchroniser: ChartSynchroniser,
        progress: SyncStateStore,
        enqueue_sync: Callable[[bytes], None],
        store: Hl7MessageStore,
    ) -> None:
        """``enqueue_sync`` enqueues a chart for synchronisation."""
        self._context = context
        self._settings = config.source
        self._system = config.patient_number_system
        self._national_system = config.national_identifier_system
        self._registrar = index.store.registrar
        self._index = index
        self._take = statements.take_report
        self._synchroniser = synchroniser
        self._progress = progress
        self._enqueue_sync = enqueue_sync
        self._store = store
        reader = MrnReader(config)
        self.check = reader.check
        self.own_mrns = reader.own_mrns
        self._former_mrns = reader.former_mrns
        zone = config.source.time_zone
        self.visits = VisitTracker(context, index, synchroniser, statements, progress.histories, zone)

    async def carry_out(self, notice: Hl7Event, message: bytes, alike: Iterable[bytes]) -> str:
        """Act on each patient of a message that has passed ``check``, and store its content. Return the outcome.

        ``Hl7MessageStore.store_message`` explains ``alike``.

        Raises:
            Hl7MessageError, PatientRegistrationError, VaultError: it is not done.
        """
        event = notice.event if notice.kind == "ADT" else ""
        subjects = [await self._read_subject(notice, event, each) for each in notice.subjects]
        if not all(each.report.person.name.isascii() for each in subjects):
            await self._correct_misread_names(subjects, message)
        for subject in subjects:
            update_index = partial(self._update_index, notice, subject, subjects)
            await self.visits.follow(notice, subject, subjects.index(subject), update_index)
            if self._synchroniser.kinds and (chart := await self._index.chart_of(*subject.mrns)):
                await self._follow_news(notice, message, chart)
        return await self._store.store_message(message, notice, [(each.mrns, each.report) for each in subjects], alike)

    async def _correct_misread_names(self, subjects: Sequence[MessageSubject], message: bytes) -> None:
        """Replace a stored name that is an earlier reading of these very bytes. It would look like another person's."""
        store = self._index.store
        for subject, before in zip(subjects, await in_thread(_misread_patients, message), strict=False):
            garbled = self.report_of("", before).person.version
            right = subject.report.person
            for mrn in (*subject.mrns, *subject.former):
                entry = await in_thread(store.load, mrn)
                if entry.chart and entry.person.version == garbled != right.version and not entry.state.hold:
                    mrns = await in_thread(store.mrn_index.mrns_of, entry.chart)
                    await store.mrn_index.learn(entry.chart, mrns, traits_of([right.resource()]))
                    await self._index.confirm_person(mrn, replace(entry.person, given=right.given, family=right.family))

    async def _read_subject(self, notice: Hl7Event, event: str, stated: Hl7Patient) -> MessageSubject:
        charts = {each: await self._index.chart_of(each) for each in self.own_mrns(stated.identifiers)}
        mrns = sorted(charts, key=lambda each: not charts[each])
        former = self._former_mrns(event, stated)
        # Some senders repeat the retired MRN in PID-3.
        mrns = [each for each in mrns if each not in former] or mrns
        # ``mrns`` begins with one that has a chart. The others may only have that chart, a match of it, or none.
        if event in ADMISSIONS and (chart := charts[mrns[0]]) and len(mrns) > 1:
            matched = (await in_thread(self._index.relations.relations, chart)).matched
            if {*charts.values()} - {None, chart, *matched}:
                raise Hl7MessageError("patient.another", "these MRNs belong to different patients here")
        source = sanitise_text(f"HL7 {notice.sender.upper()}")
        report = replace(self.report_of(mrns[0], stated), source=source, event_s=notice.recorded_s)
        return MessageSubject(stated, mrns, former, report)

    def report_of(self, mrn: str, stated: Hl7Patient) -> mpi.DemographicsReceived:
        """Return the demographics in a PID segment. This does no I/O."""
        national = {self._national_system, self._settings.mllp_national_authority} - {""}
        own = {self._system, self._settings.mllp_authority}
        listed = [each for each in stated.resource["identifier"] if each["system"] == self._national_system]
        for each in stated.identifiers:
            if national & each.authorities:
                listed.append({"system": self._national_system, "value": each.value})
            # These identifier types (CX-5) under another authority are the patient's MRNs at other hospitals.
            elif each.kind in ("MR", "MRN", "PI") and own.isdisjoint(each.authorities):
                listed += [{"system": name, "value": each.value, "type": MRN_TYPE} for name in each.authorities]
        report = self._index.store.report_of(mrn, stated.resource | {"identifier": listed})
        report = replace(report, deleted=stated.deleted)
        is_alias = stated.is_unidentified
        return replace(report, real=replace(report.real, given="", family="", birth_date="")) if is_alias else report

    async def _follow_news(self, notice: Hl7Event, message: bytes, chart: bytes) -> None:
        """Copy what the message may announce."""
        # After a merge, messages name only the survivor, although entries may stay with the duplicate.
        for each in (chart, *(await in_thread(self._index.relations.relations, chart)).matched):
            await self._sync_announced_types(notice, message, each)

    async def _sync_announced_types(self, notice: Hl7Event, message: bytes, chart: bytes) -> None:
        if await self._synchroniser.due_types(chart) is not None:
            async with self._progress.change(chart) as progress:
                mark_announced(progress, notice, message, self._synchroniser.kinds, self._context.wall_ms())
            self._enqueue_sync(chart)

    async def _update_index(
        self, notice: Hl7Event, subject: MessageSubject, subjects: Sequence[MessageSubject]
    ) -> None:
        if notice.event in RENUMBERINGS and not subject.former:
            await self._correct_identifier(subject)
        elif notice.event in (*MERGES, *RENUMBERINGS):
            await self._merge(subject, "merge" if notice.event in MERGES else "renumber")
        elif notice.event in (LINK, UNLINK):
            await (self._link if notice.event == LINK else self._unlink)(subject, subjects)
        elif notice.kind == "ADT":
            await self._take(subject.report)

    async def _merge(self, subject: MessageSubject, how: Literal["merge", "renumber"]) -> None:
        index = self._index
        mrn = subject.mrns[0]
        report = subject.report
        for old in subject.former:
            # A restore may have lost these MRNs' charts, and after the merge nothing would look them up.
            for each in (old, mrn) if how == "merge" else (old,):
                if await index.chart_of(each) is None:
                    is_forgotten = await in_thread(self._registrar.is_forgotten, [each])
                    await self._registrar.recover(each, report.person, stores_name=not is_forgotten)
            before = await index.chart_of(old)
            survivor = await index.chart_of(mrn)
            await self._take(replace(report, may_hold=how == "merge" and before != survivor))
            await self._take(mpi.MrnRelationReported(mrn, old, how, report.event_s))
            if await in_thread(_awaits_review, index, [old, mrn]) and survivor:
                detail = (
                    "the EHR has merged two patients who each have a chart here; see: caretrace patient worklist. To "
                    f"join them, run: caretrace patient move-number {quote(old)} --to {encode_did(survivor)} "
                    "--reason merged"
                )
                problem = make_sync_problem(f"Merge/{old}", MERGED, detail, self._context.wall_ms(), [mrn])
                await report_feed_problem(self._progress, problem)
        await self._take(replace(report, may_hold=False))

    async def _correct_identifier(self, subject: MessageSubject) -> None:
        """Replace the national identifier that MRG-1 names. All other traits must pass the overlay check."""
        mrn = subject.mrns[0]
        entry = await in_thread(self._index.store.load, mrn)
        retired = dataclasses.replace(subject.stated, identifiers=subject.stated.merged)
        old = self.report_of(mrn, retired).person.national_id
        if old and old == entry.person.national_id and not entry.state.hold:
            await self._index.confirm_person(mrn, replace(entry.person, national_id=subject.report.person.national_id))
        await self._take(subject.report)

    async def _link(self, subject: MessageSubject, subjects: Sequence[MessageSubject]) -> None:
        await self._take(subject.report)
        await self._take(mpi.MrnRelationReported(subjects[0].mrns[0], subject.mrns[0], "link", subject.report.event_s))

    async def _unlink(self, subject: MessageSubject, subjects: Sequence[MessageSubject]) -> None:
        """Separate a patient from those that follow in the message. One who loses the chart takes their visit along."""
        misfits = [mrn for each in subjects if await self._is_misfit(each) for mrn in each.mrns]
        others = [mrn for each in subjects[subjects.index(subject) + 1 :] for mrn in each.mrns]
        try:
            for one, other in product(subject.mrns, others):
                await self._take(mpi.MrnRelationReported(one, other, "unlink", subject.report.event_s, (*misfits,)))
        except (IngestError, LabelKeyUnavailableError) as error:
            raise Hl7MessageError(
                "source.failed", f"a record cannot be withdrawn: {error}", is_transient=True
            ) from None
        await self._take(replace(subject.report, may_hold=False))

    async def _is_misfit(self, subject: MessageSubject) -> bool:
        if (chart := await self._index.chart_of(*subject.mrns)) is None:
            return False
        mrns = await self._synchroniser.mrns_of(chart)
        traits = traits_of([subject.stated.resource])
        return bool(await self._index.store.mrn_index.differences(chart, mrns, traits))


def _misread_patients(message: bytes) -> Sequence[Hl7Patient]:
    """Return the patients as 0.13.2 has read them; none if it has read the same, or has refused the message."""
    try:
        return parse_hl7_event(earlier).subjects if (earlier := as_read_before(Hl7File.of(message))) else ()
    except ValueError:
        return ()


class AdtCleanupWorker(SingleJobWorker):
    """Drops the merges that a person has carried out, old problems with messages, and old visits."""

    name = "source_problems"
    follows_blocks = False
    rescan_s = 600.0

    def __init__(
        self,
        context: MemberContext,
        progress: SyncStateStore,
        index: MasterPatientIndex,
        permanent_codes: Sequence[str] = (),
    ) -> None:
        """Problems with a code of ``permanent_codes`` never expire."""
        super().__init__(context)
        self._progress = progress
        self._index = index
        self._permanent_codes = permanent_codes

    @override
    async def do(self) -> bool:
        """Look at each problem that has no patient."""
        # If only this machine's clock jumps ahead, no visit is forgotten.
        now_ms = min(self._context.wall_ms(), self._context.ledger.head.header.time_ms)
        await in_thread(self._progress.histories.expire, now_ms)
        async with self._progress.change(HOSPITAL) as progress:
            progress.problems = await in_thread(lambda: [*filter(self._is_open, progress.problems)])
            merges = [each for each in progress.problems if each.code == MERGED]
        try:
            for each in merges:
                await self._index.review_old_merge(each.entry.partition("/")[2], *each.candidates)
        except PatientRegistrationError as error:
            log.warning("a merge of an earlier release cannot be given to the desk now; the node retries: %s", error)
            return False
        return True

    def _is_open(self, found: SyncProblem) -> bool:
        if found.code != MERGED:
            return found.code in self._permanent_codes or found.time_ms > self._context.wall_ms() - MESSAGES_KEPT_MS
        return _awaits_review(self._index, [found.entry.partition("/")[2], *found.candidates])


def _awaits_review(index: MasterPatientIndex, merged: Sequence[str]) -> bool:
    """Tell whether two merged MRNs have two charts, about which nobody has decided. This blocks."""
    one, other = (find_chart_by_mrns(index.store.mrn_index, [each]) for each in merged)
    return bool(one and other and one != other and index.relations.relations(one).grade_of(other) in (None, "possible"))
