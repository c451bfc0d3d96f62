"""Handles the EHR's HL7 v2 messages: admissions, discharges, merges, and notifications of new data.

A message is only a trigger. The node takes the MRN, name and birth date from it, and fetches the records by FHIR.
"""

import logging
from collections.abc import Callable, Sequence
from itertools import combinations
from shlex import quote
from weakref import WeakValueDictionary

import trio
from typing_extensions import override

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import Value
from caretrace.protocol.treatment import DeclareTreatment, EndTreatment, Reason
from node.config import EhrSettings
from node.formats.fhir.patient_matching import IdentityTraits, demographics_of, is_placeholder_identifier, traits_of
from node.formats.hl7v2.ack import Hl7Rejection, build_ack
from node.formats.hl7v2.events import Hl7Event, Hl7Identifier, Hl7Patient, control_id, parse_hl7_event
from node.hospital.ehr.merges import MergeReconciler
from node.hospital.ehr.progress import HOSPITAL, SyncProblem, SyncStateStore, make_sync_problem
from node.hospital.ehr.sync import RESULTS, ChartSynchroniser
from node.hospital.ehr.visits import Visit, VisitHistory
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import wait_for_refusal
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import SingleJobWorker
from node.hospital.people.mrn_index import DESK_SYSTEM, MrnIndex
from node.hospital.people.unclaimed import PatientRegistrar, RegistrationError
from node.hospital.records.ingest_planner import IngestError
from node.hospital.records.labels import LabelKeyError
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import member_and_predecessors
from node.ledger.contracts.treatment import TREATMENT_GROUND, load_treatment

ADMISSIONS = ("A01", "A04", "A06", "A07", "A13")
"""Admitted, registered for a visit, changed between inpatient and outpatient, or the discharge was cancelled."""
DISCHARGES = ("A03", "A11")
MERGES = ("A18", "A34", "A40", "A47")
CANCELLED_ADMISSION, CANCELLED_DISCHARGE, UNLINK, RENUMBERING = "A11", "A13", "A37", "A47"
MERGED = "source.merged"
LIFETIME_S = 60
MESSAGES_KEPT_MS = 7 * 86_400_000
_REASONS: dict[str, Reason] = {"I": "inpatient", "B": "inpatient"}
_NEWS = {"ORU": (*RESULTS, "DocumentReference"), "OUL": RESULTS, "MDM": ("DocumentReference",)}
"""The types that a kind of message may announce. Any other message may announce all."""

log = logging.getLogger("caretrace.source")


class Hl7MessageError(Exception):
    """A message is not carried out. With ``is_passing``, the sender should send it again."""

    def __init__(self, code: str, detail: str, *, is_passing: bool = False) -> None:
        """Give the stable code and the reason."""
        super().__init__(detail)
        self.code, self.is_passing = code, is_passing


class AdtHandler:
    """Processes one hospital's HL7 v2 messages.

    Attributes:
        received_ms: when the last message arrived; None if none has since the start.
    """

    def __init__(
        self,
        context: MemberContext,
        settings: EhrSettings,
        system: str,
        numbers: MrnIndex,
        registrar: PatientRegistrar,
        pulls: ChartSynchroniser,
        merges: MergeReconciler,
        progress: SyncStateStore,
        want: Callable[[bytes], None],
    ) -> None:
        """``system`` is the hospital's MRN system. ``want`` enqueues a chart for synchronisation."""
        self._context, self._settings, self._system = context, settings, system
        self._numbers, self._registrar, self._pulls, self._progress = numbers, registrar, pulls, progress
        self._merges, self._want = merges, want
        self._locks = WeakValueDictionary[str, trio.Lock]()
        self.received_ms: int | None = None

    async def handle_message(self, message: bytes, fault: str = "") -> bytes:
        """Carry out a message, unless it came with a ``fault``. Return its acknowledgement; empty if none is wanted."""
        self.received_ms, rejection = self._context.wall_ms(), None
        name = f"Message/{control_id(message)}"
        try:
            await self._carry_out(await in_thread(_read, message, fault))
            async with self._progress.change(HOSPITAL) as progress:
                progress.replace_problems([name], ())
        except Hl7MessageError as error:
            rejection = Hl7Rejection(error.code, str(error), error.is_passing)
            await self._keep(make_sync_problem(name, error.code, error, self._context.wall_ms()))
        except VaultError as error:
            rejection = Hl7Rejection(error.code, "the node cannot use its disk now; send it again", is_passing=True)
            log.error("cannot process an HL7 message from the EHR: %s", error)
        return build_ack(message, rejection, self._context.wall_ms())

    async def report_disconnect(self, sender: str, why: str) -> None:
        """Note that a sender was disconnected."""
        await self._keep(make_sync_problem(f"Sender/{sender}", "source.sender", why, self._context.wall_ms()))

    async def _keep(self, found: SyncProblem) -> None:
        try:
            async with self._progress.change(HOSPITAL) as progress:
                if not any((each.entry, each.code) == (found.entry, found.code) for each in progress.problems):
                    log.warning("%s of the EHR: %s; see: caretrace source problems", found.kind.lower(), found.code)
                progress.replace_problems([found.entry], [found])
        except VaultError as error:
            log.error("a problem with the EHR's messages (%s) cannot be stored: %s", found.code, error)

    async def _carry_out(self, notice: Hl7Event) -> None:
        if not notice.is_production:
            raise Hl7MessageError("source.message_invalid", "the message is for training or debugging (MSH-11)")
        event = notice.event if notice.kind == "ADT" else ""
        if not notice.subjects and event in (*ADMISSIONS, *DISCHARGES, *MERGES, UNLINK):
            raise Hl7MessageError("source.message_invalid", "the message has no PID segment")
        for subject in notice.subjects:
            numbers = self._own(subject.identifiers, "PID-3")
            if event in (*ADMISSIONS, *DISCHARGES, *MERGES, UNLINK) or subject.protections or notice.former_visit:
                async with self._locks.setdefault(numbers[0], trio.Lock()):
                    await self._act_once(notice, subject, numbers)
            if (patient := await self._owner(numbers)) and await self._pulls.due_types(patient) is not None:
                async with self._progress.change(patient) as progress:
                    kinds = (each for each in self._pulls.kinds if each in _NEWS.get(notice.kind, (each,)))
                    progress.mark_changed(kinds, with_parts=notice.is_correction)
                self._want(patient)

    async def _act_once(self, notice: Hl7Event, subject: Hl7Patient, numbers: Sequence[str]) -> None:
        """Carry out an event for one patient, unless this message was carried out before."""
        patient, histories = await self._owner(numbers), self._progress.histories
        all_numbers = [*numbers, *(await self._pulls.numbers_of(patient) if patient else ())]
        texts = (f"{notice.fingerprint} {notice.subjects.index(subject)}", notice.visit, notice.former_visit)
        history = await in_thread(histories.of, all_numbers, texts)
        message, visit, former_visit = await in_thread(lambda: [*map(histories.key, texts)])
        if message in history.messages:
            return
        await self._registrar.protections.learn(
            all_numbers, history.apply_protections(subject.protections, notice.event_s)
        )
        history.rename(former_visit, visit)
        if notice.event in MERGES:
            merged = self._own(subject.merged, "MRG-1")
            await self._recover(merged, subject)
            await self._merge(numbers[0], merged, notice.event)
        elif notice.event == UNLINK:
            await self._unlink(notice.subjects)
        else:
            await self._follow_visit(notice, subject, numbers, history, visit)
        history.messages[message] = self._context.wall_ms()
        await in_thread(histories.store, numbers, history)

    async def _follow_visit(
        self, notice: Hl7Event, subject: Hl7Patient, numbers: Sequence[str], history: VisitHistory, visit: str
    ) -> None:
        reason, now_ms = _REASONS.get(notice.patient_class, "outpatient"), self._context.wall_ms()
        is_back = notice.event == CANCELLED_DISCHARGE
        if notice.event in DISCHARGES:
            end = Visit("cancelled" if notice.event == CANCELLED_ADMISSION else "ended", reason, notice.event_s, now_ms)
            ending = history.discharge(visit, end, now_ms - self._settings.treatment_days * 86_400_000)
            if ending and (patient := await self._owner(numbers)):
                await self._discharge(patient, ending)
        elif notice.event in ADMISSIONS and (is_back or not history.has_ended(visit, notice.event_s)):
            await self._admit(subject, numbers, reason)
            history.admit(visit, Visit("open", reason, notice.event_s, now_ms))

    def _own(self, identifiers: Sequence[Hl7Identifier], field: str) -> list[str]:
        """Return the hospital's MRNs. An identifier without an assigning authority counts only if it is alone."""
        names, kinds = {self._system, self._settings.mllp_authority} - {""}, self._settings.mllp_number_types
        is_alone = len(identifiers) == 1 and not identifiers[0].authorities
        own = [each for each in identifiers if is_alone or names & each.authorities]
        found = [each for each in own if each.kind in ("", *map(str.upper, kinds))]
        if numbers := [
            number for each in found if not is_placeholder_identifier(number := f"{self._system}|{each.value}")
        ]:
            return numbers
        if found or not identifiers:
            advice = "It is empty, or a placeholder"
        elif own:
            advice = f"Set source.mllp_number_types; the message has {', '.join(sorted({each.kind for each in own}))}"
        else:
            stated = ", ".join(sorted({name for each in identifiers for name in each.authorities})) or "none"
            advice = f"Set source.mllp_authority; the message names {stated}"
        raise Hl7MessageError("source.message_no_number", f"{field} has no MRN of this hospital. {advice}")

    async def _owner(self, numbers: Sequence[str]) -> bytes | None:
        return await in_thread(find_chart_by_mrns, self._numbers, numbers)

    async def _admit(self, subject: Hl7Patient, numbers: Sequence[str], reason: Reason) -> None:
        """Register the patient and declare the treatment, unless the hospital or the patient has decided otherwise."""
        registrar, person = self._registrar, demographics_of([subject.resource])
        known = await self._owner(numbers)
        if not known and registrar.is_on and registrar.protections.policy != "open":
            await self._pulls.find_labels(numbers)
        all_numbers = [*numbers, *(await self._pulls.numbers_of(known) if known else ())]
        if await in_thread(registrar.protections.policy_for, all_numbers) != "open":
            return
        try:
            patient, _ = await registrar.register(numbers, person)
        except RegistrationError as error:
            if error.code in ("registration.off", "registration.objected"):
                return
            raise Hl7MessageError(error.code, str(error), is_passing=error.is_passing) from None
        if differences := await self._numbers.differences(patient, numbers, traits_of([subject.resource])):
            said = f"this hospital knows the MRN {numbers[0].partition('|')[2]}"
            raise Hl7MessageError("patient.unconfirmed", f"{said} with another {' and '.join(differences)}")
        await in_thread(registrar.record_readmission, patient, numbers, person)
        await self._declare(patient, reason)

    async def _declare(self, patient: bytes, reason: Reason) -> None:
        state, days = self._context.state, self._settings.treatment_days
        if days and TREATMENT_GROUND.get(state) is not None:
            # By the newest block, so that the treatment permits the next read.
            start_s, end_s = self._context.ledger.head.header.time_ms // 1000, self._context.now_s() + days * 86_400
            before = load_treatment(state, patient, self._context.member, start_s)
            if before and before.start_s <= start_s:
                # A visit to a clinic during a stay neither shortens the stay, nor lets its discharge end the stay.
                start_s, end_s = before.start_s, max(before.end_s, end_s)
                reason = before.reason if before.reason == "inpatient" else reason
                if before.reason == reason and end_s - before.end_s < 3600:
                    return
            await self._commit(DeclareTreatment(patient, start_s, end_s, reason), "treatment.same")

    async def _discharge(self, patient: bytes, reason: Reason) -> None:
        """End this hospital's treatment and those of its predecessors, unless one has another reason."""
        state, now_s = self._context.state, self._context.now_s()
        treatments = (
            load_treatment(state, patient, name, now_s) for name in member_and_predecessors(self._context.member, state)
        )
        reasons = {each.reason for each in treatments if each}
        if self._settings.treatment_days and reasons and (reason == "inpatient" or reasons == {reason}):
            await self._commit(EndTreatment(patient), "treatment.not_found")

    async def _recover(self, numbers: Sequence[str], subject: Hl7Patient) -> None:
        """Recover charts whose MRNs were lost in a restore. After the merge, nothing would look these MRNs up."""
        for number in numbers:
            if await self._owner([number]) is None:
                is_forgotten = await in_thread(self._registrar.is_forgotten, [number])
                await self._registrar.recover(number, demographics_of([subject.resource]), stores_name=not is_forgotten)

    async def _merge(self, number: str, merged: Sequence[str], event: str) -> None:
        """Link both MRNs to the chart that has one of them. Only staff can merge two charts."""
        for old in merged:
            before, survivor = await self._owner([old]), await self._owner([number])
            await self._merges.restrictions.copy_restrictions(old, number, is_merge=event != RENUMBERING)
            if before and not survivor:
                await self._link(before, number, old)
                if event == RENUMBERING:
                    await in_thread(self._numbers.record_renumbering, old, number)
            elif survivor and not before and event != RENUMBERING:
                # The duplicate may keep its records, and not every EHR links it to the survivor.
                await self._link(survivor, old, number)
                await in_thread(self._numbers.record_merge, old, number)
            elif before and survivor and before != survivor:
                detail = (
                    f"the EHR has merged two patients who each have a chart here. If they are one person, run: "
                    f"caretrace patient move-number {quote(old)} --to {encode_did(survivor)} --reason merged"
                )
                await self._keep(make_sync_problem(f"Merge/{old}", MERGED, detail, self._context.wall_ms(), [number]))

    async def _link(self, patient: bytes, new: str, known: str) -> None:
        """Add an MRN to a chart. Later uses of that MRN must match the chart's name and birth date."""
        await self._numbers.link(patient, [new])
        await self._numbers.learn(patient, [new, known, f"{DESK_SYSTEM}|{known.partition('|')[2]}"], IdentityTraits())

    async def _unlink(self, subjects: Sequence[Hl7Patient]) -> None:
        """Unlink patients who are different people. A chart with the MRNs of both keeps the one who matches it."""
        people = [(self._own(each.identifiers, "PID-3"), traits_of([each.resource])) for each in subjects]
        for (one, _), (other, _) in combinations(people, 2):
            await self._merges.restrictions.undo_merge(one, other)
        for patient in filter(None, dict.fromkeys([await self._owner(numbers) for numbers, _ in people])):
            own = await self._pulls.numbers_of(patient)
            ranked = [
                (bool(await self._numbers.differences(patient, own, traits)), own.index(each), numbers)
                for numbers, traits in people
                for each in numbers
                if each in own
            ]
            staying = min(ranked)[2] if ranked else own
            others = [each for numbers, _ in people for each in numbers if each not in staying]
            try:
                await self._merges.separate(patient, others)
            except (IngestError, LabelKeyError) as error:
                raise Hl7MessageError(
                    "source.failed", f"a record cannot be withdrawn: {error}", is_passing=True
                ) from None

    async def _commit(self, call: Value, unchanged: str) -> None:
        context = self._context
        sent = await context.send(call, context.now_s() + LIFETIME_S)
        if not isinstance(sent, bytes):
            raise Hl7MessageError(sent.code, sent.detail, is_passing=True)
        refusal = await wait_for_refusal(context.ledger, context.commits, sent)
        if refusal and refusal[0] != unchanged:
            raise Hl7MessageError(*refusal, is_passing=refusal[0].startswith("tx."))


class ProblemExpiry(SingleJobWorker):
    """Drops the merges that a person has carried out, old problems with messages, and old visits."""

    name = "source_problems"
    follows_blocks = False
    rescan_s = 600.0

    def __init__(
        self, context: MemberContext, progress: SyncStateStore, numbers: MrnIndex, lasting: Sequence[str] = ()
    ) -> None:
        """Problems with a code of ``lasting`` never expire."""
        super().__init__(context)
        self._progress, self._numbers, self._lasting = progress, numbers, lasting

    @override
    async def do(self) -> bool:
        """Look at each problem that has no patient."""
        await in_thread(self._progress.histories.expire, self._context.wall_ms())
        async with self._progress.change(HOSPITAL) as progress:
            progress.problems = await in_thread(lambda: [*filter(self._is_open, progress.problems)])
        return True

    def _is_open(self, found: SyncProblem) -> bool:
        if found.code != MERGED:
            return found.code in self._lasting or found.time_ms > self._context.wall_ms() - MESSAGES_KEPT_MS
        return (
            len(
                {
                    find_chart_by_mrns(self._numbers, [each])
                    for each in (found.entry.partition("/")[2], *found.candidates)
                }
            )
            > 1
        )


def find_chart_by_mrns(known: MrnIndex, numbers: Sequence[str]) -> bytes | None:
    """Return the patient with one of these MRNs, even if it was entered without its system. Blocking."""
    typed = [f"{DESK_SYSTEM}|{each.partition('|')[2]}" for each in numbers]
    return next(filter(None, map(known.owner, (*numbers, *typed))), None)


def _read(message: bytes, fault: str) -> Hl7Event:
    if fault:
        raise Hl7MessageError("source.message_invalid", fault)
    try:
        return parse_hl7_event(message)
    except ValueError as error:
        raise Hl7MessageError("source.message_invalid", str(error)) from None
