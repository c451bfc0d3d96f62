"""Acts on the EHR's messages of HL7 version 2: admissions, discharges, merges, and news about a patient.

A message is only a doorbell. The node takes the patient's number, name and birth date from it, and the records by FHIR.
"""

import logging
from collections.abc import Callable, Sequence
from shlex import quote

from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import Value
from caretrace.protocol.treatment import DeclareTreatment, EndTreatment, Reason
from node.config import SourceSettings
from node.contracts.treatment import TREATMENT_GROUND, load_treatment
from node.fhir.hl7v2_notices import Identifier, Notice, Subject, acknowledgement, control_id, read_notice
from node.fhir.people import Traits, demographics_of, is_placeholder, traits_of
from node.member.context import MemberContext
from node.member.custodian import why_refused
from node.member.followers import SingleJob
from node.member.threads import in_thread
from node.people.patient_names import DESK_SYSTEM, PatientNumbers
from node.people.unclaimed import Registrar, RegistrationError
from node.records.filing_plan import FilingError
from node.records.labels import LabelKeyError
from node.source.merges import Merges
from node.source.progress import HOSPITAL, Problem, ProgressStore, problem
from node.source.pulls import RESULTS, Pulls
from node.vault.errors import VaultError

ADMISSIONS = ("A01", "A04", "A06", "A07", "A13")
"""Admitted, registered for a visit, changed between inpatient and outpatient, or the discharge was cancelled."""
DISCHARGES = ("A03", "A11")
MERGES = ("A18", "A34", "A40", "A47")
UNLINK, RENUMBERING = "A37", "A47"
MERGED = "source.merged"
LIFETIME_S = 60
MESSAGES_KEPT_MS = 7 * 86_400_000
_REASONS: dict[str, Reason] = {"I": "inpatient", "B": "inpatient"}
_NEWS = {"ORU": (*RESULTS, "DocumentReference"), "OUL": RESULTS, "MDM": ("DocumentReference",)}
"""The types that a kind of message may announce. Any other message may announce all."""

log = logging.getLogger("caretrace.source")


class MessageError(Exception):
    """A message is not carried out. With ``is_passing``, the sender should send it again."""

    def __init__(self, code: str, detail: str, *, is_passing: bool = False) -> None:
        """Give the stable code and the reason."""
        super().__init__(detail)
        self.code, self.is_passing = code, is_passing


class Admissions:
    """Carries out one hospital's messages.

    Attributes:
        received_ms: when the last message arrived; None if none has since the start.
    """

    def __init__(
        self,
        context: MemberContext,
        settings: SourceSettings,
        system: str,
        numbers: PatientNumbers,
        registrar: Registrar,
        pulls: Pulls,
        merges: Merges,
        progress: ProgressStore,
        want: Callable[[bytes], None],
    ) -> None:
        """``system`` is that of the hospital's numbers. ``want`` has a patient's file copied."""
        self._context, self._settings, self._system = context, settings, system
        self._numbers, self._registrar, self._pulls, self._progress = numbers, registrar, pulls, progress
        self._merges, self._want = merges, want
        self.received_ms: int | None = None

    async def answer(self, message: bytes) -> bytes:
        """Carry out a message, and return its acknowledgement. Doing it again changes nothing."""
        self.received_ms, result, words = self._context.wall_ms(), "A", ""
        name = f"Message/{control_id(message)}"
        try:
            await self._carry_out(await in_thread(_read, message))
            async with self._progress.change(HOSPITAL) as progress:
                progress.replace_problems([name], ())
        except MessageError as error:
            result, words = "R" if error.is_passing else "E", str(error)
            await self._keep(problem(name, error.code, error, self._context.wall_ms()))
        except VaultError as error:
            result, words = "R", "the node cannot use its disk now; send it again"
            log.error("a message of the EHR cannot be carried out: %s", error)
        return acknowledgement(message, result, words, self._context.wall_ms())

    async def report(self, sender: str, why: str) -> None:
        """Note that a sender was disconnected."""
        await self._keep(problem(f"Sender/{sender}", "source.sender", why, self._context.wall_ms()))

    async def _keep(self, found: Problem) -> None:
        try:
            async with self._progress.change(HOSPITAL) as progress:
                if not any((each.entry, each.code) == (found.entry, found.code) for each in progress.problems):
                    log.warning("%s of the EHR: %s; see: caretrace source problems", found.kind.lower(), found.code)
                progress.replace_problems([found.entry], [found])
        except VaultError as error:
            log.error("a problem with the EHR's messages (%s) cannot be stored: %s", found.code, error)

    async def _carry_out(self, notice: Notice) -> None:
        if not notice.is_production:
            raise MessageError("source.message_invalid", "it is for training or debugging (MSH-11)")
        event = notice.event if notice.kind == "ADT" else ""
        if not notice.subjects and event in (*ADMISSIONS, *DISCHARGES, *MERGES, UNLINK):
            raise MessageError("source.message_invalid", "it has no PID segment")
        if event == UNLINK:
            await self._unlink(notice.subjects)
        reason = _REASONS.get(notice.visit, "outpatient")
        for subject in notice.subjects:
            numbers = self._own(subject.identifiers, "PID-3")
            if event in MERGES:
                await self._merge(numbers[0], self._own(subject.merged, "MRG-1"), event)
            patient = await (self._admit(subject, numbers, reason) if event in ADMISSIONS else self._owner(numbers))
            if patient and event in DISCHARGES:
                await self._discharge(patient, reason)
            if patient and await self._pulls.due(patient) is not None:
                async with self._progress.change(patient) as progress:
                    progress.note(each for each in self._pulls.kinds if each in _NEWS.get(notice.kind, (each,)))
                self._want(patient)

    def _own(self, identifiers: Sequence[Identifier], field: str) -> list[str]:
        """Return the hospital's numbers. Without an authority, a number counts only if it is the only one."""
        names = {self._system, self._settings.mllp_authority} - {""}
        found = [each for each in identifiers if names & each.authorities and each.kind in ("", "MR", "PI", "PT")]
        if len(identifiers) == 1 and not identifiers[0].authorities and identifiers[0].kind in ("", "MR", "PI", "PT"):
            found = [*identifiers]
        numbers = [number for each in found if not is_placeholder(number := f"{self._system}|{each.value}")]
        if not numbers:
            stated = ", ".join(sorted({name for each in identifiers for name in each.authorities})) or "none"
            detail = f"{field} has no number of this hospital. Set source.mllp_authority; the message names {stated}"
            raise MessageError("source.message_no_number", detail)
        return numbers

    async def _owner(self, numbers: Sequence[str]) -> bytes | None:
        return await in_thread(owner_of, self._numbers, numbers)

    async def _admit(self, subject: Subject, numbers: Sequence[str], reason: Reason) -> bytes | None:
        """Register the patient if that is permitted, and declare the treatment. Return None if there is no file."""
        try:
            patient, _ = await self._registrar.register(numbers, demographics_of([subject.resource]))
        except RegistrationError as error:
            if error.code in ("registration.off", "registration.objected"):
                return None
            raise MessageError(error.code, str(error), is_passing=error.is_passing) from None
        if differences := await self._numbers.differences(patient, numbers, traits_of([subject.resource])):
            known = f"this hospital knows the number {numbers[0].partition('|')[2]}"
            raise MessageError("patient.unconfirmed", f"{known} with another {' and '.join(differences)}")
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
                    return patient
            await self._commit(DeclareTreatment(patient, start_s, end_s, reason), "treatment.same")
        return patient

    async def _discharge(self, patient: bytes, reason: Reason) -> None:
        treatment = load_treatment(self._context.state, patient, self._context.member, self._context.now_s())
        if self._settings.treatment_days and treatment and (reason == "inpatient" or treatment.reason == reason):
            await self._commit(EndTreatment(patient), "treatment.not_found")

    async def _merge(self, number: str, merged: Sequence[str], event: str) -> None:
        """Give both numbers to the file that has one of them. Two files are joined only by a person."""
        for old in merged:
            before, survivor = await self._owner([old]), await self._owner([number])
            if objection := await in_thread(self._registrar.objections.find, [old]):
                await in_thread(self._registrar.objections.add, replace(objection, number=number))
            if before and not survivor:
                await self._link(before, number, old)
            elif survivor and not before and event != RENUMBERING:
                # The duplicate may keep its records, and not every EHR links it to the survivor.
                await self._link(survivor, old, number)
            elif before and survivor and before != survivor:
                detail = (
                    f"the EHR has merged two patients who each have a file here. If they are one person, run: "
                    f"caretrace patient move-number {quote(old)} --to {encode_did(survivor)} --reason merged"
                )
                await self._keep(problem(f"Merge/{old}", MERGED, detail, self._context.wall_ms(), [number]))

    async def _link(self, patient: bytes, new: str, known: str) -> None:
        """Give a file another number. Whoever comes by that number must fit the file's name and birth date."""
        await self._numbers.link(patient, [new])
        await self._numbers.learn(patient, [new, known, f"{DESK_SYSTEM}|{known.partition('|')[2]}"], Traits())

    async def _unlink(self, subjects: Sequence[Subject]) -> None:
        """Separate patients who are not one person. A file that has the numbers of both keeps the one who fits it."""
        people = [(self._own(each.identifiers, "PID-3"), traits_of([each.resource])) for each in subjects]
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
            except (FilingError, LabelKeyError) as error:
                raise MessageError("source.failed", f"a record cannot be withdrawn: {error}", is_passing=True) from None

    async def _commit(self, call: Value, unchanged: str) -> None:
        context = self._context
        sent = await context.send(call, context.now_s() + LIFETIME_S)
        if not isinstance(sent, bytes):
            raise MessageError(sent.code, sent.detail, is_passing=True)
        refusal = await why_refused(context.ledger, context.commits, sent)
        if refusal and refusal[0] != unchanged:
            raise MessageError(*refusal, is_passing=refusal[0].startswith("tx."))


class ProblemExpiry(SingleJob):
    """Drops the merges that a person has carried out, and old problems with messages."""

    name = "source_problems"
    follows_blocks = False
    rescan_s = 600.0

    def __init__(self, context: MemberContext, progress: ProgressStore, numbers: PatientNumbers) -> None:
        """Do nothing before ``run``."""
        super().__init__(context)
        self._progress, self._numbers = progress, numbers

    async def do(self) -> bool:
        """Look at each problem that has no patient."""
        async with self._progress.change(HOSPITAL) as progress:
            progress.problems = await in_thread(lambda: [*filter(self._is_open, progress.problems)])
        return True

    def _is_open(self, found: Problem) -> bool:
        if found.code != MERGED:
            return found.time_ms > self._context.wall_ms() - MESSAGES_KEPT_MS
        return len({owner_of(self._numbers, [each]) for each in (found.entry.partition("/")[2], *found.candidates)}) > 1


def owner_of(known: PatientNumbers, numbers: Sequence[str]) -> bytes | None:
    """Return the patient with one of the hospital's numbers, also if it was typed without its system. This blocks."""
    typed = [f"{DESK_SYSTEM}|{each.partition('|')[2]}" for each in numbers]
    return next(filter(None, map(known.owner, (*numbers, *typed))), None)


def _read(message: bytes) -> Notice:
    try:
        return read_notice(message)
    except ValueError as error:
        raise MessageError("source.message_invalid", str(error)) from None
