"""Files delivered contents as records. Imports, the gateway and single files all take this path.

``filing_plan`` decides what happens to each content. This module carries the plan out, through ``deposits``.
"""

import logging
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, asynccontextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

import msgspec
import trio
from msgspec.structs import replace as changed

from caretrace.keys.did import encode_did
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import TAGS_MAX, RegisterRecords
from caretrace.protocol.refusals import refusal_of
from node.formats.analysis.classification import NOT_COMPARED, UNREAD, holds_nothing
from node.formats.analysis.contents import documents_in
from node.formats.analysis.identity_keys import NO_FACTS, Address, Facts, facts_in, facts_of, keyed, with_records
from node.formats.analysis.search_fields import search_facts_of
from node.formats.analysis.unsearchable import ALL_KINDS
from node.formats.fhir.elements import URI_SYSTEM
from node.formats.fhir.file_formats import BEGINNING_BYTES, RESOURCE_BYTES_MAX, Outline, can_be_read, resource_in
from node.formats.fhir.patient_matching import Traits, numbers_named, numbers_of, patients_in, traits_of
from node.hospital.member.batching import Gathering
from node.hospital.member.custodian import CommitFeed, why_refused
from node.hospital.member.threads import in_thread
from node.hospital.people.patient_index import PatientNumbers
from node.hospital.records.chart_holds import Closures
from node.hospital.records.classification import UNRECOGNISED, MisfiledRecords, ReviewedRecord, filed_by
from node.hospital.records.filing_plan import (
    ADDING,
    CORRECTING,
    PLANNED,
    REPEATING,
    Delivery,
    FilingError,
    KnownRecords,
    Obstacle,
    PatientFile,
    Plan,
    Planner,
    Step,
    Twins,
    find_twins,
    own_name,
    plan_labels,
    with_topics,
)
from node.hospital.records.held_records import HeldRecords, RecordLinks
from node.hospital.records.identity_index import VersionFacts
from node.hospital.records.lost_records import filled_by
from node.hospital.records.medicines import lacking_medicine, stored_json, with_medicine
from node.hospital.records.patient_check import has_uncompared, stranger_in
from node.hospital.records.record_identity import SEVERAL, How, lasting_id, merges_in
from node.hospital.records.uploads import About, DepositedRecord, Deposits, withdrawal_of
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import load_versions
from storage.ledger import Ledger

log = logging.getLogger("caretrace.custody")


# --- Requests ---------------------------------------------------------------------------------------------------------


TURN_WAIT_S = 30.0
QUICK_BYTES_MAX = 4096
SMALL_BYTES_MAX = 4 << 20
"""Larger resources are read one at a time, because each needs many times its size in memory."""


class Entry(NamedTuple):
    """A content before it is read, and the statements of its sender. ``system`` and ``url`` say where it is from."""

    delivery: Delivery
    system: str
    url: str = ""


class Wishes(NamedTuple):
    """What a sender wants for a whole request.

    Attributes:
        goes_on: store the other entries if some are unclear or erased.
        is_dry: only decide.
        again: erased records that the person ``by`` wants added again, because of the law ``basis``.
        named_by: the numbers by which it has named the patient. Its records follow if one of them is moved.
    """

    goes_on: bool = False
    is_dry: bool = False
    again: tuple[str, ...] = ()
    basis: str = ""
    by: str = ""
    named_by: Sequence[str] = ()


NO_WISHES = Wishes()


class PatientTurns:
    """Lets one request at a time add records of a patient.

    The node compares new records with those that it has. It would add a record twice if both were compared at once.
    """

    def __init__(self) -> None:
        """Let nobody wait yet."""
        self._locks: dict[bytes, trio.Lock] = {}
        self._gathering = Gathering()

    async def gather(self) -> None:
        """Wait briefly until the requests for other patients are ready too. A block costs more than a record."""
        await self._gathering.wait()

    @asynccontextmanager
    async def wait(self, patient: bytes) -> AsyncIterator[None]:
        """Wait for a turn, which lasts as long as the context.

        Raises:
            FilingError: earlier requests have taken too long.
        """
        lock = self._locks.setdefault(patient, trio.Lock())
        with trio.move_on_after(TURN_WAIT_S) as waiting:
            await lock.acquire()
        if waiting.cancelled_caught:
            detail = f"other records of this patient have kept the node busy for {TURN_WAIT_S:g} s"
            raise FilingError(Obstacle.BUSY, "http.busy", detail)
        try:
            with self._gathering.preparing():
                yield
        finally:
            lock.release()
            if not lock.locked():
                self._locks.pop(patient, None)


@dataclass(frozen=True, slots=True, kw_only=True)
class FilingParts:
    """The parts of a node that file records."""

    ledger: Ledger
    commits: CommitFeed
    deposits: Deposits
    known: KnownRecords
    held: HeldRecords
    misfiled: MisfiledRecords
    closures: Closures
    wholes: RecordLinks
    patient_numbers: PatientNumbers
    turns: PatientTurns
    wall_ms: Callable[[], int]


class FilingResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one delivery.

    Attributes:
        deposited: the version that has this content; None if nothing was stored or found.
        answer: what the delivery was to its record (``node.hospital.records.record_identity.Answer``).
        first: the lasting id of the record: that of its first version.
        version: the position of ``deposited`` among the versions, from 1.
        amends: the version that was replaced.
        guesses: what was guessed about its filing, in words.
        why: the reason for the answer, or the question.
        candidates: the records that a question is about.
        inherited: the labels that it got from other records.
    """

    deposited: DepositedRecord | None
    answer: str
    first: str
    version: int
    amends: bytes | None = None
    guesses: tuple[str, ...] = ()
    why: str = ""
    candidates: tuple[str, ...] = ()
    inherited: tuple[str, ...] = ()
    moved_from: str = ""


class Filing:
    """Stores contents as records, filed by their content."""

    def __init__(self, parts: FilingParts) -> None:
        """Store records for a node's member."""
        self._parts = parts
        self._storing = Storing(parts)
        self._large = trio.CapacityLimiter(1)
        self._refiling = trio.CapacityLimiter(1)
        self._outlines = trio.CapacityLimiter(1)
        self._turns = parts.turns

    async def deliver(self, entries: Sequence[Entry], wishes: Wishes = NO_WISHES) -> list[FilingResult]:
        """Add or correct records of one patient. The node decides about all entries before it stores any.

        From protocol version 2 on, one transaction registers all new ones, unless they have too many labels. Each
        correction has its own transaction. References to the patient's records are replaced by links to them.

        Raises:
            FilingError: an entry is unclear, erased, or about another patient.
            FhirError: different programs could read a resource differently.
            DeliveryError, DepositError, LabelError, LabelKeyError, VaultFullError: an entry is refused.
        """
        largest = max(len(entry.delivery.content) for entry in entries)
        # Always take the limit for large contents before the turn. Otherwise two requests could wait for each other.
        async with self._reading(largest), self._turns.wait(entries[0].delivery.about.patient):
            return await self._deliver(entries, wishes)

    async def take(self, content: AsyncIterable[bytes], entry: Entry, wishes: Wishes, *, once: bool) -> FilingResult:
        """Store a content of any length. Without ``once`` it is a new record, or the correction that ``amends`` says.

        Raises the same errors as ``deliver``.
        """
        once = (once or bool(wishes.again)) and entry.delivery.about.amends is None
        replay = _Replay(content)
        beginning = await replay.read(SMALL_BYTES_MAX)
        async with self._large if replay.is_cut() else nullcontext():
            beginning = await replay.read(RESOURCE_BYTES_MAX) if replay.is_cut() else beginning
            if replay.is_whole:
                whole = entry._replace(delivery=changed(entry.delivery, content=beginning))
                if not once:
                    return await self._noted(await self._add(await self._read(whole)), wishes)
                async with self._turns.wait(entry.delivery.about.patient):
                    return (await self._deliver([whole], wishes))[0]
        # ``replay`` has it too, and a second copy would stay in memory until everything is sealed.
        beginning = beginning[:BEGINNING_BYTES]
        outline = Outline() if can_be_read(beginning) else None
        return await self._noted(await self._take_stream(replay, entry, wishes, outline, once=once), wishes)

    async def move(self, record: bytes, patient: bytes, content: bytes) -> FilingResult:
        """Add a record's content to another patient's file with the same filing, and withdraw the record.

        It is safe to call this again after an interruption. Raises the same errors as ``deliver``.
        """
        known, entry = self._parts.known, RECORDS.get(self._parts.ledger.state, record)
        assert entry is not None, "the caller has found the record"
        await in_thread(known.index_of, entry.patient, len(content))
        async with self._reading(len(content)), self._turns.wait(patient):
            return await self.file_again(
                patient, record, content, How(record=IdKind.RECORD.id(record), is_checked=True)
            )

    async def refile(
        self, record: bytes, unstated: tuple[str, ...], not_about: tuple[str, ...], by: str
    ) -> FilingResult:
        """Replace a record by one with the same content and the right filing. Do nothing if it is already right.

        The categories ``unstated`` are not kept. The person ``by`` says that the record is ``not_about`` some topics.
        Raises the same errors as ``deliver``.
        """
        entry, first = RECORDS.get(self._parts.ledger.state, record), self._parts.known.first_of(record)
        assert entry is not None, "the caller has found the record"
        number, done = self._storing.number_of(first, record), None
        async with self._refiling, self._turns.wait(entry.patient):
            reviewed = await in_thread(self._parts.misfiled.review, record, unstated, not_about)
            if not_about:
                await self._deny(record, reviewed, not_about)
            note_loosening(by, IdKind.RECORD.id(record), not_about, ["category"] if unstated else [])
            if reviewed and reviewed.wrong:
                file = await in_thread(PatientFile, self._parts.known, entry.patient)
                # A version that is still pending may have another content. Then the review is outdated.
                if file.ids(first)[-1] == record:
                    done = await self._storing.register_again(file, first, reviewed.corrected(record))
        if reviewed is None or done is None:
            same = DepositedRecord(record, None, reviewed.size_bytes if reviewed else 0)
            return FilingResult(deposited=same, answer="same", first=first, version=number)
        return FilingResult(
            deposited=done[0], answer="same", first=first, version=number + 1, amends=record, guesses=reviewed.guesses
        )

    async def _noted(self, made: FilingResult, wishes: Wishes) -> FilingResult:
        """Store by which numbers a new record or version came, where ``Storing`` has not stored it with the record."""
        if made.deposited and made.answer in ADDING | CORRECTING:
            await self._parts.patient_numbers.note_delivery([made.deposited.record], wishes.named_by)
        return made

    async def _deny(self, record: bytes, reviewed: ReviewedRecord | None, topics: tuple[str, ...]) -> None:
        """Store that a record is not about some topics.

        Raises:
            FilingError: the record itself states one of them, or nothing about the record was guessed.
        """
        if reviewed is None:
            detail = "nothing was guessed of this record: it was corrected since, or the node cannot read it"
            raise FilingError(Obstacle.INVALID, "request.invalid", detail, field="not_about")
        _require_guessed(topics, reviewed.right)
        await in_thread(self._parts.misfiled.denied.keep, record, reviewed.right.not_about)

    def _reading(self, size_bytes: int) -> AbstractAsyncContextManager[object]:
        return self._large if size_bytes > SMALL_BYTES_MAX else nullcontext()

    async def _read(self, entry: Entry) -> Delivery:
        delivery = await in_thread(_parsed, entry)
        return changed(delivery, warnings=await self._require_own(delivery.about.patient, delivery.resource))

    async def _require_own(self, patient: bytes, resource: dict[str, Any] | None) -> tuple[str, ...]:
        """Refuse a resource that cannot be read, or that is about another patient. Return the warnings about it."""
        if resource is None:
            return ()
        return await _require_documents(self._parts, patient, [resource, *await in_thread(documents_in, resource)])

    async def _deliver(self, entries: Sequence[Entry], wishes: Wishes) -> list[FilingResult]:
        deliveries, checked = list[Delivery](), set[str]()
        for each, documents in await _with_documents(entries):
            # An import has checked its whole file. Two systems may use one id for different patients.
            if each.resource is not None and "id" not in each.resource and _naming(each.resource) not in checked:
                checked.add(_naming(each.resource))
                await _require_patient(self._parts, each.about.patient, each.resource)
            warnings = await _require_documents(self._parts, each.about.patient, documents)
            deliveries.append(changed(each, warnings=warnings))
        if any(each.facts.medicine for each in deliveries):
            deliveries = await in_thread(self._with_medicines, entries, deliveries)
        plan = await self._plan(deliveries, wishes)
        if wishes.is_dry:
            return self._storing.foresee(plan)
        filed = await self._storing.carry_out(plan)
        for made, step in zip(filed, plan.steps, strict=True):
            if step.delivery.facts.type == "Medication" and made.answer in ADDING:
                await self._name_in_prescriptions(plan.file.patient, made.first)
        return filed

    def _with_medicines(self, entries: Sequence[Entry], deliveries: Sequence[Delivery]) -> list[Delivery]:
        """Insert the Medications that came before into the resources that refer to them."""
        parts, found = self._parts, list[Delivery]()
        file = PatientFile(parts.known, deliveries[0].about.patient)
        for entry, each in zip(entries, deliveries, strict=True):
            content = with_medicine(parts.ledger, parts.held, file, each.content, each.facts)
            found.append(_parsed(entry._replace(delivery=changed(each, content=content))) if content else each)
        return found

    async def _name_in_prescriptions(self, patient: bytes, medicine: str) -> None:
        """Insert a new Medication into the records that came before it."""
        file = await in_thread(PatientFile, self._parts.known, patient)
        for record in await in_thread(
            lambda: [each for each in file.followers(medicine) if lacking_medicine(file, each)]
        ):
            await self._storing.newest(file, medicine)
            await self._storing.newest(file, record)
            await self.name_medicine(patient, record)

    async def name_medicine(self, patient: bytes, record: str) -> bool:
        """Correct a record by inserting the Medication that it refers to. The caller must have the patient's turn."""
        file = await in_thread(PatientFile, self._parts.known, patient)
        content = await in_thread(self.content_with_medicine, file, record)
        if content:
            await self.file_again(patient, [*file.versions(record)][-1], content, How(record=record, is_checked=True))
        return bool(content)

    def content_with_medicine(self, file: PatientFile, record: str) -> bytes | None:
        """Return a record with the Medication that it only refers to; None if there is none. This blocks."""
        parts = self._parts
        if not lacking_medicine(file, record):
            return None
        *_, (version, known) = file.versions(record).items()
        content = stored_json(parts.ledger, parts.held, version)
        if content is None or known.facts is None:
            return None
        facts = facts_in(content, resource_in(content), known.facts.address.system)
        return with_medicine(parts.ledger, parts.held, file, content, facts)

    async def file_again(self, patient: bytes, version: bytes, content: bytes, how: How) -> FilingResult:
        """File a content for a patient, with the filing and the address of a stored version.

        The caller must have the patient's turn. Raises the same errors as ``deliver``.
        """
        entry, before = RECORDS.get(self._parts.ledger.state, version), await in_thread(self._parts.known.find, version)
        assert entry is not None, "the caller has found the record"
        address = before.facts.address if before and before.facts else Address()
        about = self._parts.deposits.completed(About(patient=entry.patient, categories=(), amends=version))
        about = replace(about, patient=patient, amends=None)
        stated = Delivery(content=content, resource=None, facts=NO_FACTS, about=about, how=how)
        read = await in_thread(_parsed, Entry(stated, address.system))
        facts = changed(read.facts, address=changed(address, name=read.facts.address.name))
        return (await self._storing.carry_out(await self._plan([changed(read, facts=facts)], NO_WISHES)))[0]

    async def _plan(self, deliveries: Sequence[Delivery], wishes: Wishes, size_bytes: int = 0) -> Plan:
        known, patient = self._parts.known, deliveries[0].about.patient

        def make() -> Plan:
            file = PatientFile(known, patient, size_bytes or max(len(each.content) for each in deliveries))
            return Planner(known, file, self._parts.wall_ms(), wishes.again).plan([*map(self._classified, deliveries)])

        plan = await in_thread(make)
        plan.named_by = wishes.named_by
        for place, step in enumerate(plan.steps):
            if not wishes.goes_on and (error := _error_of(step, place)):
                raise error
            _require_few_labels(step.about)
        for step in () if wishes.is_dry else plan.steps:
            if step.about.repeats:
                erased = step.decision.record
                log.warning(
                    "%s adds the erased record %s again, because of %s", show_person(wishes.by), erased, wishes.basis
                )
        return plan

    def _classified(self, delivery: Delivery) -> Delivery:
        """Return a delivery as if its sender had classified it. This blocks.

        Raises:
            FilingError: the sender has not, and the content says nothing about itself.
        """
        if not delivery.is_unclassified:
            return delivery
        if delivery.resource is None:
            detail = "the node cannot read this content, so give its category"
            raise FilingError(Obstacle.INVALID, "category.unknown", detail, field="category")
        version = version_in_force(self._parts.ledger.state)
        about, found = filed_by(delivery.resource, delivery.about, self._parts.wall_ms(), version)
        about = replace(about, guessed=(*about.guessed, *found.guessed_labels))
        return changed(delivery, about=about, classification=found)

    async def _add(self, delivery: Delivery) -> FilingResult:
        """Store a content as a new record, or as the correction that its sender names."""
        twins = await self._twins(delivery, len(delivery.content))
        about, guesses = await self._filed(delivery, twins)
        delivery, about = await in_thread(self._filling, delivery, about, twins, len(delivery.content))
        remember = partial(self._remember, delivery, twins)
        made = await self._parts.deposits.take(_pieces_of(delivery.content), about, remember=remember)
        return await self._added(made, about, guesses)

    def _filling(self, delivery: Delivery, about: About, twins: Twins, size_bytes: int) -> tuple[Delivery, About]:
        """Make a new content the next version of the lost record that it is, if there is one. This blocks.

        Raises:
            FilingError: the patient has erased that record.
        """
        known = self._parts.known
        if about.amends:
            return delivery, about
        if not (lost := known.lost.among(twins.equal) | known.lost.of(about.patient, known.index_of(about.patient))):
            return delivery, about
        file = PatientFile(known, about.patient)
        found = filled_by(lost, self._parts.deposits.completed(about), {size_bytes}, delivery.facts.moment)
        found = [each for each in found if file.ids(known.first_of(each))[-1] == each]
        for erased in map(known.first_of, filter(known.is_erased, found)):
            raise _error_of_erasure(erased, f"the patient has erased a record of this kind, day and length ({erased})")
        found = [
            each for each in found if each in twins.equal or not known.lost.had_other_id(lost[each], delivery.facts)
        ]
        if not found:
            return delivery, about
        return changed(delivery, about=replace(delivery.about, amends=found[0])), replace(about, amends=found[0])

    async def _twins(self, delivery: Delivery, size_bytes: int) -> Twins:
        """Find the records that a new one repeats.

        Raises:
            FilingError: the patient has erased this content.
        """
        known, about = self._parts.known, delivery.about
        if about.amends:
            return Twins()
        twins = await in_thread(lambda: find_twins(PatientFile(known, about.patient, size_bytes), delivery.facts))
        if twins.erased:
            raise _error_of_erasure(twins.erased, f"the patient has erased this content ({twins.erased})")
        return twins

    async def _remember(self, delivery: Delivery, twins: Twins, record: bytes) -> None:
        """Store the facts and the links of a content under the id that it gets."""
        known, about = self._parts.known, delivery.about
        first = known.first_of(about.amends or record)
        facts = changed(delivery.facts, arrival="amended") if about.amends else delivery.facts
        await in_thread(known.keep_content, record, about.patient, first, facts, delivery.resource)
        if twins.shut:
            await self._parts.wholes.link(about.patient, {IdKind.RECORD.parse(each): [record] for each in twins.shut})

    async def _added(self, made: DepositedRecord, about: About, guesses: tuple[str, ...]) -> FilingResult:
        known = self._parts.known
        first = known.first_of(about.amends or made.record)
        if about.amends:
            denied = {*about.not_about} - {*about.categories, *about.sensitivities}
            await in_thread(self._parts.misfiled.denied.keep, about.amends, denied)
            async with self._turns.wait(about.patient):
                await self._storing.carry_out(
                    await in_thread(lambda: plan_labels(PatientFile(known, about.patient), first))
                )
        answer = "different" if about.amends is None else "withdrawn" if about.withdraws else "corrected"
        return FilingResult(
            deposited=made,
            answer=answer,
            first=first,
            version=self._storing.number_of(first, made.record),
            amends=about.amends,
            guesses=guesses,
        )

    async def _take_stream(
        self, content: AsyncIterable[bytes], entry: Entry, wishes: Wishes, outline: Outline | None, *, once: bool
    ) -> FilingResult:
        """Store a content that is not held in memory. A huge resource is filed by its content without attachments."""
        delivery, about, guesses = entry.delivery, entry.delivery.about, tuple[str, ...]()
        plans, twins, turn = list[Plan](), Twins(), AsyncExitStack()

        async def listen() -> AsyncGenerator[bytes, None]:
            async for piece in content:
                if outline and outline.wants_more:
                    await in_thread(outline.add, piece)
                yield piece

        async def decide(digest: str, size_bytes: int) -> About | DepositedRecord:
            nonlocal delivery, about, guesses, twins
            delivery = await self._outlined(entry, outline, digest)
            if not once:
                twins = await self._twins(delivery, size_bytes)
                about, guesses = await self._filed(delivery, twins)
                delivery, about = await in_thread(self._filling, delivery, about, twins, size_bytes)
                return about
            # Wait for the turn only now, so that nobody waits for a client that sends slowly.
            await turn.enter_async_context(self._turns.wait(about.patient))
            plans.append(await self._plan([delivery], wishes, size_bytes))
            (step,) = plans[0].steps
            if step.decision.answer not in ADDING | CORRECTING:
                return DepositedRecord(b"", None, size_bytes)
            return await self._storing.prepare(plans[0], step)

        async def remember(record: bytes) -> None:
            if once:
                await self._storing.remember(plans[0], plans[0].steps[0], {}, record)
            else:
                await self._remember(delivery, twins, record)

        async with turn, aclosing(listen()) as pieces:
            made = await self._parts.deposits.take(pieces, about, decide=decide, remember=remember)
            if once:
                return (await self._storing.carry_out(plans[0], made))[0]
        return await self._added(made, about, guesses)

    async def _outlined(self, entry: Entry, outline: Outline | None, digest: str) -> Delivery:
        async with self._outlines:
            resource = await in_thread(outline.resource) if outline else None
        facts = Facts(content=digest, address=Address(system=entry.system))
        warnings = await self._require_own(entry.delivery.about.patient, resource)
        if resource is not None and not isinstance(resource.get("data"), bytes):
            # The outline lacks the attachments, so only the digest of all bytes can tell two contents apart.
            facts = changed(await in_thread(facts_of, resource, entry.system, entry.url), content=digest, value=digest)
        return changed(entry.delivery, resource=resource, facts=_with_source(facts, entry.delivery), warnings=warnings)

    async def _filed(self, delivery: Delivery, twins: Twins) -> tuple[About, tuple[str, ...]]:
        """Combine what the sender states of a record with its twins' labels, and with what it says of itself."""
        resource, about = delivery.resource, delivery.about
        if twins.topics:
            about = with_topics(about, twins.topics)
            _require_few_labels(about)
        denied = about.not_about
        if about.amends:
            about = await in_thread(self._parts.misfiled.denied.applied, about.amends, about)
        if resource is None:
            return about, (UNREAD,)
        if about.amends and not about.categories:
            about = replace(about, categories=self._parts.deposits.completed(about).categories)
        version = version_in_force(self._parts.ledger.state)
        filed, found = await in_thread(filed_by, resource, about, self._parts.wall_ms(), version)
        if found.is_withdrawn and about.amends is None:
            raise _error_of_withdrawal()
        _require_few_labels(filed)
        _require_guessed(denied, filed, found.guessed_labels)
        filed = replace(filed, withdraws=found.is_withdrawn, resource_id=lasting_id(delivery.facts))
        return filed, (*found.guesses, *delivery.warnings)


async def _with_documents(entries: Sequence[Entry]) -> list[tuple[Delivery, list[dict[str, Any]]]]:
    """Parse entries, and return each with the documents in it."""
    content = entries[0].delivery.content
    # For a single result, the change of thread would cost more than the work.
    if len(entries) == 1 and len(content) <= QUICK_BYTES_MAX and content.startswith(b"{"):
        delivery = _parsed(entries[0])
        if delivery.resource and holds_nothing(delivery.resource):
            return [(delivery, [])]
    parsed = map(_parsed, entries)
    return await in_thread(lambda: [(each, documents_in(each.resource) if each.resource else []) for each in parsed])


def _parsed(entry: Entry) -> Delivery:
    delivery = entry.delivery
    resource = resource_in(delivery.content)
    facts = facts_in(delivery.content, resource, entry.system, entry.url)
    return changed(delivery, resource=resource, facts=_with_source(facts, delivery))


def _with_source(facts: Facts, delivery: Delivery) -> Facts:
    return changed(facts, names=facts.names | {delivery.source}) if delivery.source else facts


def _require_few_labels(about: About) -> None:
    if len(about.sensitivities) > TAGS_MAX:
        raise FilingError(
            Obstacle.INVALID, "request.invalid", f"more than {TAGS_MAX} sensitivities", field="sensitivity"
        )


def _require_guessed(denied: Collection[str], filed: About, guessed: Collection[str] = ()) -> None:
    """Refuse a request to deny something that the record itself states.

    Raises:
        FilingError: names the label or category.
    """
    for topic in denied:
        if topic in {*filed.sensitivities, *filed.categories} - {*guessed}:
            hint = "correct the file, and amend the record with it"
            raise FilingError(
                Obstacle.INVALID, "request.invalid", f"the file itself says {topic}", field="not_about", hint=hint
            )


def _error_of(step: Step, place: int) -> FilingError | None:
    """Return the refusal of a delivery that is unclear, erased, or withdraws nothing; None for any other."""
    decision, facts = step.decision, step.delivery.facts
    if decision.answer == "nothing":
        return _error_of_withdrawal()
    records = decision.options or ((decision.record,) if decision.record else ())
    name = facts.address.name or min(facts.numbers, default=facts.type or "the content")
    detail = f"{name[:200]}: {decision.why}" + (f" ({', '.join(records)})" if records else "")
    if decision.answer == "erased":
        return _error_of_erasure(decision.record, detail, place)
    if decision.answer != "ask":
        return None
    more = {"candidates": records, "entry": place}
    hint = "send it again with the record that it belongs to, or say that it is new; nothing was stored"
    if decision.why == SEVERAL:
        return FilingError(Obstacle.AMBIGUOUS, "record.ambiguous", detail, hint="name the record by its id", facts=more)
    return FilingError(Obstacle.CONFLICT, "record.unclear", detail, hint=hint, facts=more)


def _error_of_erasure(record: str, detail: str, place: int = 0) -> FilingError:
    """Return the refusal of a content that the patient has erased."""
    hint = f"if a law requires it, a person can add or import it with --again {record} --basis LAW"
    return FilingError(
        Obstacle.CONFLICT, "record.erased", detail, hint=hint, facts={"candidates": (record,), "entry": place}
    )


def _error_of_withdrawal() -> FilingError:
    """Return the refusal of a resource that was entered in error, and has no record."""
    detail = "the resource says that it was entered in error, so it is no record"
    return FilingError(
        Obstacle.INVALID, "record.withdrawn", detail, hint="to withdraw a record, amend it with this file"
    )


def _naming(resource: dict[str, Any]) -> str:
    """Return how a resource names its patient. Resources that do so alike need one check."""
    return repr((numbers_named(resource), *patients_in(resource)))


async def _require_patient(parts: FilingParts, patient: bytes, resource: dict[str, Any]) -> None:
    """Refuse a resource that is about somebody other than this patient.

    Raises:
        FilingError: this member knows another patient by a number in the resource, or another name or birth date.
    """
    numbers = numbers_named(resource)
    is_by_did = numbers == (f"{URI_SYSTEM}|{encode_did(patient)}",)
    if numbers and not is_by_did and await parts.patient_numbers.compare(patient, numbers) == "another":
        detail = "this member knows another patient by the number in the resource"
        hint = "check that the file is about this patient; nothing was added"
        raise FilingError(Obstacle.INVALID, "patient.another", detail, field="patient", hint=hint)
    for each in patients_in(resource):
        own = [f"{system}|{value}" for system, value in numbers_of(each)]
        await require_same_person(parts, patient, own, traits_of([each]))


async def _require_documents(
    parts: FilingParts, patient: bytes, documents: Sequence[dict[str, Any]]
) -> tuple[str, ...]:
    """Refuse a record that holds a document about somebody other than this patient. Return a warning if nothing tells.

    Raises:
        FilingError: says what shows it.
    """
    for each in {_naming(each): each for each in documents}.values():
        await _require_patient(parts, patient, each)
    if why := await stranger_in(parts.patient_numbers, patient, documents):
        hint = (
            "check that the file is about this patient; if they also have the name in it, store that name: "
            "caretrace patient name NUMBER --given NAME --confirm"
        )
        raise FilingError(Obstacle.INVALID, "patient.another", why, field="patient", hint=hint)
    return (NOT_COMPARED,) if await has_uncompared(parts.patient_numbers, patient, documents) else ()


async def require_same_person(parts: FilingParts, patient: bytes, numbers: Sequence[str], traits: Traits) -> None:
    """Refuse another name or birth date than these numbers had.

    Raises:
        FilingError: says what differs.
    """
    if differences := await parts.patient_numbers.differences(patient, numbers, traits):
        detail = f"this hospital knows the number with another {' and '.join(differences)}"
        hint = "check who the patient is; if it is the same person, confirm it: caretrace record import --confirm"
        raise FilingError(Obstacle.CONFLICT, "patient.unconfirmed", detail, field="patient", hint=hint)


def note_loosening(by: str, record: str, denied: Sequence[str], replaced: Sequence[str] = ()) -> None:
    """Log who has removed labels from a record, or replaced its category or date. The log never names a label."""
    if what := [*(["labels"] if denied else []), *replaced]:
        log.warning("%s changes the filing of %s: %s", show_person(by), record, ", ".join(what))


def show_person(by: str) -> str:
    """Return a person's name for the log. It is quoted, so that it cannot forge a line."""
    return repr(by) if by else "an operator who gave no name"


# --- Carrying out a plan ----------------------------------------------------------------------------------------------


COMMIT_S = 20.0
"""How long a correction waits until the ledger has the record that it corrects."""
ALIASES_MAX = 4
NAMES_MAX = 128

Ids = dict[str, str]
"""The records that were added, by their planned ids."""


class Storing:
    """Stores what a plan says. The caller must have the patient's turn."""

    def __init__(self, parts: FilingParts) -> None:
        """Store records for a node's member."""
        self._parts = parts
        self._known = parts.known
        self._deposits = parts.deposits

    async def carry_out(self, plan: Plan, streamed: DepositedRecord | None = None) -> list[FilingResult]:
        """Store everything, and return the result of each step. ``streamed``: the only step's content is stored.

        Raises:
            FilingError: the ledger has not registered a record in time that is to be corrected.
            DepositError, LabelError, LabelKeyError, VaultError: as for ``Deposits.take``.
        """
        ids, made = Ids(), dict[int, DepositedRecord]()
        if streamed and streamed.transaction:
            made[0] = streamed
            ids |= {step.record: IdKind.RECORD.id(streamed.record) for step in plan.steps if step.record[0] == PLANNED}
        else:
            made |= await self._add_new(plan, ids)
            for place, step in enumerate(plan.steps):
                if step.decision.answer in CORRECTING:
                    made[place] = await self._take(plan, step, ids)
        await self._link(plan, ids)
        stricter = await self._tighten(plan, ids)
        if any(step.decision.answer in REPEATING for step in plan.steps):
            await in_thread(self._note_repeats, plan, ids)
        size_bytes = streamed.size_bytes if streamed else 0
        filed = [
            self._filed(plan, step, ids, made.get(place), stricter, size_bytes) for place, step in enumerate(plan.steps)
        ]
        for step, each in zip(plan.steps, filed, strict=True):
            await self._withdraw_moved(plan, step, each.deposited)
        return filed

    def foresee(self, plan: Plan) -> list[FilingResult]:
        """Return the result of each step without storing anything."""
        return [self._filed(plan, step, {}, None, {}, 0) for step in plan.steps]

    async def prepare(self, plan: Plan, step: Step, ids: Mapping[str, str] | None = None) -> About:
        """Return how the new version of a step is filed. A correction waits until the ledger has its record."""
        if step.decision.answer in CORRECTING:
            newest = await self.newest(plan.file, (ids or {}).get(step.record, step.record))
            step.about = replace(step.about, amends=newest)
        return step.about

    async def remember(self, plan: Plan, step: Step, ids: Ids, version: bytes) -> None:
        """Store the facts and the links of a step's new version, before the ledger can register it."""
        await in_thread(self._keep, plan, step, version, ids)
        await self._link_new(plan, step, ids, version)

    async def _link_new(self, plan: Plan, step: Step, ids: Ids, version: bytes) -> None:
        await self._link(
            plan, ids | ({step.record: IdKind.RECORD.id(version)} if step.decision.answer in ADDING else {})
        )

    async def _link(self, plan: Plan, ids: Ids) -> None:
        """Store which records are shut out together, as far as they have ids yet."""
        parts = dict[bytes, list[bytes]]()
        for link in [*plan.together]:
            whole, part = (ids.get(each, each) for each in link)
            if not whole.startswith(PLANNED) and not part.startswith(PLANNED):
                parts.setdefault(IdKind.RECORD.parse(whole), []).append(IdKind.RECORD.parse(part))
                plan.together.remove(link)
        await self._parts.wholes.link(plan.file.patient, parts)

    def _keep(self, plan: Plan, step: Step, version: bytes, ids: Mapping[str, str]) -> None:
        """Store the facts of a step's new version. This blocks on the disk."""
        first = IdKind.RECORD.id(version) if step.decision.answer in ADDING else ids.get(step.record, step.record)
        lifted = frozenset(map(plan.file.digest, plan.topics[step.record].lifted))
        lifted |= self._known.lifted_in(step.delivery.resource)
        with self._known.data_keys.store.together():
            self._known.keep_new(version, VersionFacts(plan.file.patient, first, plan.facts(step, ids), lifted))
        resource = step.delivery.resource
        # Of other contents, ``resource`` may be only an outline, or a translation.
        if resource and resource["resourceType"] in ALL_KINDS and step.delivery.content.startswith(b"{"):
            self._parts.held.just_filed.put(version, search_facts_of(resource, ()))

    def number_of(self, first: str, version: bytes) -> int:
        """Return the position of a version, from 1. A pending version is the next one."""
        state, raw = self._parts.ledger.state, IdKind.RECORD.parse(first)
        versions = [*dict.fromkeys((*load_versions(state, raw), version))]
        return versions.index(version) + 1

    async def register_again(
        self,
        file: PatientFile,
        record: str,
        about: About,
        *,
        content_of: bytes | None = None,
        known: VersionFacts | None = None,
    ) -> tuple[DepositedRecord, bytes] | None:
        """Correct a record with a stored content: by default its own. Return the new version and the one before it.

        ``content_of`` is the version whose content and facts are used. ``known`` replaces those facts. If ``about``
        withdraws the record, the content is marked as entered in error. Return None if the content is not this
        member's, or the record is erased.
        """
        newest = await self.newest(file, record)
        version = content_of or newest
        entry, known = (
            RECORDS.get(self._parts.ledger.state, version),
            known or await in_thread(self._known.find, version),
        )
        if entry is None or known is None or known.facts is None or self._known.is_erased(newest):
            return None
        facts, content = known.facts, self._content(version)
        if about.withdraws and not facts.withdrawn:
            _, size_bytes = await in_thread(self._parts.held.place, version, entry)
            whole = b"" if size_bytes > RESOURCE_BYTES_MAX else b"".join([piece async for piece in content])
            content = aiter(_pieces_of(await in_thread(withdrawal_of, whole)))
            facts = changed(facts, content=f"withdrawn {facts.content}", withdrawn=True, corrects=True)
        again = changed(known, first=record, facts=facts)
        about = replace(about, amends=newest, withdraws=facts.withdrawn)
        made = await self._deposits.take(content, about, remember=lambda new: in_thread(self._known.keep, new, again))
        return made, newest

    async def register_apart(self, version: bytes, known: VersionFacts, about: About, is_shut: bool) -> None:
        """Register the content of a version as a new record, and wait for its commit.

        If the old record ``is_shut``, the new one is shut out together with it.

        Raises:
            FilingError: the ledger has refused it, or has not decided in time.
        """
        assert known.facts is not None, "the caller has compared its facts"
        names = known.facts.names - {self._known.data_keys.digest(own_name(IdKind.RECORD.id(version)))}
        apart = changed(known, facts=changed(known.facts, names=names))

        async def remember(new: bytes) -> None:
            await in_thread(self._known.keep_new, new, changed(apart, first=IdKind.RECORD.id(new)))
            if is_shut:
                await self._parts.wholes.link(known.patient, {IdKind.RECORD.parse(known.first): [new]})

        made = await self._deposits.take(self._content(version), about, remember=remember)
        await self._require_registered(made)

    async def _content(self, version: bytes) -> AsyncIterator[bytes]:
        entry = RECORDS.get(self._parts.ledger.state, version)
        assert entry is not None, "the caller has found the record"
        pieces = await in_thread(self._parts.held.content, version, entry)
        while (piece := await in_thread(lambda: next(pieces, None))) is not None:
            yield piece

    async def _add_new(self, plan: Plan, ids: Ids) -> dict[int, DepositedRecord]:
        """Register the new records, and add their ids to ``ids``. Return them by the positions of their steps."""
        left = [(place, step) for place, step in enumerate(plan.steps) if step.decision.answer in ADDING]
        made = dict[int, DepositedRecord]()
        is_joint = version_in_force(self._parts.ledger.state) >= DECLARED[RegisterRecords].since
        if not is_joint or (len(plan.steps) == 1 and not plan.steps[0].about.repeats):
            for place, step in left:
                made[place] = await self._take(plan, step, ids)
                ids[step.record] = IdKind.RECORD.id(made[place].record)
            return made
        abouts = [self._deposits.completed(step.about) for _, step in left]
        groups = await self._deposits.plan(plan.file.patient, abouts) if left else []
        planned = [each.record for group in groups for each in group.planned]
        ids |= {step.record: IdKind.RECORD.id(record) for (_, step), record in zip(left, planned, strict=True)}
        await self._link(plan, ids)
        for group in groups:
            count = len(group.planned)
            part, left, stated, abouts = left[:count], left[count:], abouts[:count], abouts[count:]
            steps = [step for _, step in part]
            contents = [with_records(step.delivery.content, plan.links(step, ids)) for step in steps]
            keep = partial(self._keep_all, plan, steps, ids, *(each.record for each in group.planned))
            deposited = await self._deposits.take_together(group, stated, contents, keep)
            made |= {place: each for (place, _), each in zip(part, deposited, strict=True)}
        return made

    def _keep_all(self, plan: Plan, steps: Sequence[Step], ids: Ids, *versions: bytes) -> None:
        """Store the facts of the steps' new versions, and the numbers by which they came."""
        for step, version in zip(steps, versions, strict=True):
            self._keep(plan, step, version, ids)
        self._parts.patient_numbers.keep_delivery(versions, plan.named_by)

    async def _take(self, plan: Plan, step: Step, ids: Ids) -> DepositedRecord:
        """Register one new version in a transaction of its own."""
        about, content = await self.prepare(plan, step, ids), with_records(step.delivery.content, plan.links(step, ids))
        made = await self._deposits.take(
            _pieces_of(content),
            about,
            remember=partial(self._link_new, plan, step, ids),
            keep=partial(self._keep_all, plan, [step], ids),
            gather=self._parts.turns.gather if len(plan.steps) == 1 else None,
        )
        await self._end_denials(about)
        return made

    async def _end_denials(self, about: About) -> None:
        """Forget that a label was denied, once the source itself states it."""
        if about.amends:
            denied = self._parts.misfiled.denied
            stated = {*about.categories, *about.sensitivities}
            await in_thread(denied.keep, about.amends, {*await in_thread(denied.find, about.amends)} - stated)

    async def _tighten(self, plan: Plan, ids: Ids) -> dict[str, tuple[DepositedRecord, bytes]]:
        """Register stored contents again that lack a label or a category. Return the new versions by their records."""
        stricter = dict[str, tuple[DepositedRecord, bytes]]()
        written = {step.record for step in plan.steps if step.decision.answer in ADDING | CORRECTING}
        others = plan.topics.keys() - written
        for record, (about, known) in (await in_thread(self._missing, plan, others) if others else {}).items():
            if done := await self.register_again(plan.file, record, about, known=known):
                await self._end_denials(replace(about, amends=done[1]))
                stricter[record] = done
        # The sender only waits for the transactions of its own entries.
        for record in stricter.keys() - {ids.get(step.record, step.record) for step in plan.steps}:
            if await self.newest(plan.file, record) != stricter[record][0].record:
                log.error("the ledger has refused the labels that %s lacks; see: caretrace record review", record)
        return stricter

    def _missing(self, plan: Plan, records: Collection[str]) -> dict[str, tuple[About, VersionFacts]]:
        """Return the new filing and the facts of each of these stored records that is not strict enough."""
        copies = {step.record: step.about.categories for step in plan.steps if step.decision.answer == "same"}
        found = {}
        for record in records:
            ids, versions, topics = plan.file.ids(record), plan.file.versions(record), plan.topics[record]
            if ids[-1] not in versions:
                continue  # Another member has made the newest version.
            entry, before = RECORDS.get(self._parts.ledger.state, ids[-1]), plan.file.topics(record)
            # A PDF that came alone gets the category of its letter. Other categories may have been chosen by hand.
            categories = copies.get(record, ()) if entry and entry.category == UNRECOGNISED else ()
            lifted = plan.file.lifted(record) - {*map(plan.file.digest, before.lifted - topics.lifted)}
            known = changed(versions[ids[-1]], lifted=lifted | {*map(plan.file.digest, topics.lifted)})
            if topics.all - before.all or {*categories} - {UNRECOGNISED}:
                found[record] = with_topics(About(patient=plan.file.patient, categories=categories), topics.all), known
            elif known != versions[ids[-1]]:
                self._known.keep(ids[-1], known)
        return found

    def _note_repeats(self, plan: Plan, ids: Ids) -> None:
        """Store the new names under which known versions came."""
        for step in plan.steps:
            if step.decision.answer not in REPEATING or step.delivery.unless_named:
                continue
            versions = [*plan.file.versions(ids.get(step.record, step.record)).items()]
            if versions and step.decision.version < len(versions):
                version, known = versions[step.decision.version]
                facts = facts_with_names(known, keyed(step.delivery.facts, plan.file.digest))
                # Its source confirms the correction. But the review must still find resources that were merged.
                document = plan.file.document(ids.get(step.record, step.record)) if len(versions) > 1 else None
                if facts and step.decision.answer == "same" and document and not merges_in(document):
                    facts = changed(facts, arrival="delivery")
                if facts != known.facts:
                    self._known.keep(version, changed(known, facts=facts))

    async def _withdraw_moved(self, plan: Plan, step: Step, added: DepositedRecord | None) -> None:
        """Withdraw a record in the file that it was moved from, also if an earlier request was interrupted."""
        record = step.delivery.how.record
        if not record or not added or step.decision.answer not in ("moved", "corrected", "same", "older"):
            return
        entry = RECORDS.get(self._parts.ledger.state, IdKind.RECORD.parse(record))
        if entry and entry.patient != plan.file.patient:
            file = await in_thread(PatientFile, self._known, entry.patient)
            first = self._known.first_of(IdKind.RECORD.parse(record))
            # If the ledger refuses the new record, the old one must stay. Otherwise neither patient would have it.
            await self._require_registered(added)
            if done := await self.withdraw_misfiled(file, first, plan.file.patient):
                await self._require_registered(done)

    async def withdraw_misfiled(
        self, file: PatientFile, record: str, right_patient: bytes | None
    ) -> DepositedRecord | None:
        """Close all versions of another patient's record, and withdraw it. Return the withdrawal, if it is new."""
        document = await in_thread(file.document, record)
        if document is None:
            return None
        versions, is_current = file.ids(record), not document.newest.withdrawn
        await self._parts.closures.misfile(versions, len(versions) + is_current, right_patient)
        about = About(patient=file.patient, categories=(), withdraws=True)
        done = await self.register_again(file, record, about) if is_current else None
        return done[0] if done else None

    async def _require_registered(self, made: DepositedRecord) -> None:
        """Wait until the ledger has a version.

        Raises:
            FilingError: the ledger has refused it, or has not decided in time.
        """
        ledger, commits = self._parts.ledger, self._parts.commits
        refused = await why_refused(ledger, commits, made.transaction, COMMIT_S) if made.transaction else None
        if RECORDS.get(ledger.state, made.record) is None:
            code, detail = refused or ("tx.not_committed", "the record is not registered yet")
            if code == "tx.not_committed":
                raise FilingError(Obstacle.TIMED_OUT, code, detail)
            raise FilingError(Obstacle.CONFLICT, code, detail, hint=refusal_of(code).hint)

    async def newest(self, file: PatientFile, record: str) -> bytes:
        """Return the newest version of a record, once the ledger has decided about all pending ones."""
        state, first = self._parts.ledger.state, IdKind.RECORD.parse(record)
        for version in file.ids(record):
            transaction = self._deposits.transaction_of(version)
            if transaction and not await self._parts.commits.wait_for(transaction, COMMIT_S):
                break
        else:
            if RECORDS.get(state := self._parts.ledger.state, first):
                return load_versions(state, first)[-1]
        detail = "the record that this one corrects is not registered yet"
        raise FilingError(Obstacle.TIMED_OUT, "tx.not_committed", detail)

    def _filed(
        self,
        plan: Plan,
        step: Step,
        ids: Ids,
        made: DepositedRecord | None,
        stricter: Mapping[str, tuple[DepositedRecord, bytes]],
        size_bytes: int,
    ) -> FilingResult:
        decision, first, amends = step.decision, ids.get(step.record, step.record), step.about.amends
        size_bytes = size_bytes or len(step.delivery.content)
        if made is None and first in stricter and decision.answer in REPEATING:
            made, amends = stricter[first]
        elif made is None and decision.answer != "ask" and first and not first.startswith(PLANNED):
            versions = plan.file.ids(first) if decision.version < 0 else [*plan.file.versions(first)]
            version = versions[decision.version] if versions else IdKind.RECORD.parse(first)
            made = DepositedRecord(version, self._deposits.transaction_of(version), size_bytes)
        number = self.number_of(first, made.record) if made else 0
        filed = FilingResult(
            deposited=made,
            answer=decision.answer,
            first=first if made else "",
            version=number,
            amends=amends,
            guesses=(*step.guesses, *step.delivery.warnings),
            why=decision.why,
        )
        moved_from = decision.record if decision.answer == "moved" else ""
        return changed(
            filed, candidates=decision.options, inherited=tuple(sorted(step.inherited)), moved_from=moved_from
        )


def facts_with_names(known: VersionFacts, copy: Facts) -> Facts | None:
    """Add the names of a copy to the facts of a version. Ids that are only positions in a file are left out."""
    facts = known.facts
    if facts is None or len(facts.names) > NAMES_MAX or copy.has_position:
        return facts
    is_known = not copy.address.name or copy.address in (facts.address, *facts.aliases)
    aliases = facts.aliases if is_known else (*facts.aliases, copy.address)[-ALIASES_MAX:]
    return changed(facts, aliases=aliases, numbers=facts.numbers | copy.numbers, names=facts.names | copy.names)


# --- Reading a content in advance -------------------------------------------------------------------------------------


PIECE_BYTES = 1 << 20


class _Replay:
    """A body whose beginning was read already, and is repeated when the whole body is read."""

    def __init__(self, content: AsyncIterable[bytes]) -> None:
        """Start without data."""
        self._rest = aiter(content)
        self._read = bytearray()
        self.is_whole = False
        """Whether the body was read to its end."""

    def is_cut(self) -> bool:
        """Return whether the body may describe its own filing, and is longer than what was read."""
        beginning = bytes(self._read[:BEGINNING_BYTES])
        return not self.is_whole and (len(beginning) < BEGINNING_BYTES or can_be_read(beginning))

    async def read(self, bytes_max: int) -> bytes:
        """Read up to a size, as long as the body may describe its own filing; return what was read so far."""
        while not self.is_whole and len(self._read) <= bytes_max and self.is_cut():
            part = await anext(self._rest, None)
            self.is_whole = part is None
            self._read += part or b""
        return bytes(self._read)

    def __aiter__(self) -> "_Replay":
        """Read all of it, from its beginning."""
        return self

    async def __anext__(self) -> bytes:
        """Return the next piece."""
        if self._read:
            piece = bytes(self._read[:PIECE_BYTES])
            del self._read[:PIECE_BYTES]
            return piece
        return await anext(self._rest)


async def _pieces_of(content: bytes) -> AsyncIterable[bytes]:
    """Yield a content like a body that arrives in pieces."""
    for start in range(0, len(content), PIECE_BYTES):
        yield content[start : start + PIECE_BYTES]
