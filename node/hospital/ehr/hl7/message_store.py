"""Stores the HL7 v2 messages that have clinical content, for a hospital whose EHR does not offer that as FHIR.

A stored message is an original, which ``node.hospital.records.derivation.converter`` converts.

Before it stores a message, this module converts it in memory, to learn which FHIR types it states. A message's *kind*
is its type in MSH-9, and its *name* is a digest of its content, by which a resend finds its record. The outcomes are:

* ``stored``: the ledger has its record. Only then may it leave the inbox.
* ``repeated``: it is a resend, or an ADT message that states the same as the last stored one.
* ``withheld``: the patient's state forbids storing it, as after an opt-out, an erasure, or without a consent. If she
  has a chart, what the message takes back is still applied, unless she is forgotten or has closed it: a stopped
  medicine must not stay active. If an opt-out or a protection may end later, a gap is kept for that time.
* ``discarded``: its kind is not in ``source.mllp_store``, and the EHR has no FHIR server. Readers get a gap, and the
  operator a problem.
* ``ignored`` and ``event_only``: it has nothing to store, or the EHR's FHIR server provides that kind.

If the patient has no chart and cannot get one yet, or her identity is in doubt, an error keeps the message in the
inbox. A message that calls a result another patient's is converted before it leaves: until then, only the inbox
withholds that result.

Example: only ORU is stored, and the EHR has no FHIR server. A result is ``stored``, and its resend is ``repeated``. A
prescription in an RDE is ``discarded``, so the chart's medicines have a gap until it is sent again and stored.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice, takewhile
from typing import NamedTuple

from caretrace.protocol.ids import IdKind
from node.formats.analysis.identity_keys import NO_IDENTITY_KEYS
from node.formats.conversion.dispositions import is_disposition
from node.formats.conversion.facts import EMBEDDED_CDA, ClinicalFactStatus, Conversion
from node.formats.conversion.originals import ParsedOriginal, assign_fact_ids, convert_cda_or_hl7v2, parse_original
from node.formats.conversion.settings import ConversionSettings
from node.formats.fhir.elements import FhirError
from node.formats.hl7v2.content import clinical_segments, possible_types, reports_wrong_patient
from node.formats.hl7v2.digest import message_name
from node.formats.hl7v2.events import Hl7Event
from node.hospital.ehr.fhir.sync import ChartSynchroniser
from node.hospital.ehr.hl7.errors import (
    DISCARDED,
    INVALID,
    NO_CHART,
    Hl7MessageError,
    StayNotStoredError,
    clear_feed_problem,
    report_feed_problem,
)
from node.hospital.ehr.hl7.inbox_store import DiscardedMessages
from node.hospital.ehr.hl7.moved_visits import MovedVisits
from node.hospital.ehr.hl7.repeats import AdtStatements, RepeatedAdtFilter, statements_in
from node.hospital.ehr.hl7.unusable import UnusableMessage, name_without_files
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.identity.retired_charts import RetiredChartRetractor, may_take_back
from node.hospital.ehr.progress import SyncStateStore
from node.hospital.ehr.statements.service import StatementService
from node.hospital.ehr.sync_problems import make_sync_problem
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.threads import in_thread
from node.hospital.member.unknown_codes import UnknownCodeCounts
from node.hospital.people import mpi
from node.hospital.people.unclaimed import PatientRegistrationError
from node.hospital.records.derivation.converter import RecordConverter
from node.hospital.records.derivation.first_reports import TOGETHER_MAX
from node.hospital.records.derivation.plan import UNREADABLE, fact_id_scope
from node.hospital.records.derivation.planning.repeated_messages import reverses_last_word
from node.hospital.records.derivation.retractor import FactRetractor
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.executor import COMMIT_S
from node.hospital.records.ingest.planner import IngestEntryError, IngestError, IngestErrorKind, IngestItem
from node.hospital.records.ingest.request import IMPORT, IngestComponents, IngestEntry, IngestOptions, IngestResult
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import RecordMetadata, UploadError
from node.hospital.records.labels.service import InvalidLabelError, LabelKeyUnavailableError
from node.hospital.records.release.release_policy import FROZEN
from node.hospital.records.store.derivation_table import (
    ConversionRoleFlags,
    DerivationTable,
    iter_chart_versions,
    read_row_unless_damaged,
)
from node.hospital.vault.errors import DataKeyDamagedError
from node.hospital.vault.lru_cache import BoundedCache
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_versions
from node.settings.config import EhrSettings

CONTENT_OUTCOMES = ("stored", "repeated", "withheld", "discarded", "ignored")
"""What can become of a message's content. Appointments, bills and mere orders are ``ignored``."""
_EVENT_ONLY = "event_only"
"""The message has only updated a patient or a visit, or announced news on the FHIR server."""
_AWAITED_VERSIONS_MAX = 64
"""A cancellation that is not converted yet is among a chart's newest records."""
_STORED_EARLY_MAX = 2 * TOGETHER_MAX * TOGETHER_MAX
"""Fewer than ``TOGETHER_MAX`` routine messages take others along at once, and at most as many urgent ones."""
_ORDERS = {"ServiceRequest"}
_ADMINISTRATIVE_KINDS = ("BAR", "DFT", "OMG", "OMI", "OML", "ORM", "SIU")
"""Bills, orders and appointments. Their diagnoses, allergies and observations only repeat the chart."""
_Patient = tuple[Sequence[str], mpi.DemographicsReceived]
"""The MRNs and the demographics in a PID segment."""


class ClinicalMessage(NamedTuple):
    """A converted message, with the FHIR ``types`` that it states. ``name`` identifies its record."""

    content: bytes
    name: str
    types: tuple[str, ...]
    original: ParsedOriginal | None
    conversions: list[Conversion]


def convert_message(message: bytes, kind: str, settings: ConversionSettings) -> ClinicalMessage | None:
    """Return None for a message without clinical content. A mere order says nothing yet."""
    if not possible_types(message, kind):
        return None
    original = parse_original(message, settings)
    conversions = original.conversions if original else convert_cda_or_hl7v2(message, settings)
    facts = (fact for each in conversions for fact in each.facts if not fact.is_excerpt)
    # A discharge that is not stored is no gap in the results.
    stated = {"Encounter" if is_disposition(fact) else fact.type for fact in facts}
    if any(each.ward and each.ward.may_change_labels and each.visit for each in conversions):
        stated.add("Encounter")  # Also without the stay's times.
    types = sorted(stated.union(gap.type for each in conversions for gap in each.gaps) - _ORDERS)
    return ClinicalMessage(message, message_name(message), (*types,), original, conversions) if types else None


def types_lost_without(clinical: ClinicalMessage, kind: str) -> tuple[str, ...]:
    """Return the FHIR types that a chart lacks if a message is not stored."""
    if kind == "ADT" and not clinical_segments(clinical.content):
        return ()  # Its only content is the stay.
    if kind in _ADMINISTRATIVE_KINDS:
        return tuple(each for each in clinical.types if each.startswith("Medication"))
    return clinical.types


@contextmanager
def _translate_conversion_errors() -> Iterator[None]:
    try:
        yield
    except (IngestError, UploadError, LabelKeyUnavailableError) as error:
        raise Hl7MessageError(error.code, str(error), is_transient=True) from None
    except UNREADABLE:
        raise Hl7MessageError("record.damaged", "a stored message is damaged; see: caretrace vault verify") from None


class Hl7MessageStore:
    """Stores one hospital's messages.

    Attributes:
        embedded_cda_count: how many of them, since the start, have a C-CDA inside.
        unknown_document_types: how many letters, since the start, have each type that says nothing about their topic.
    """

    def __init__(
        self,
        settings: EhrSettings,
        components: IngestComponents,
        index: MasterPatientIndex,
        statements: StatementService,
        synchroniser: ChartSynchroniser,
        progress: SyncStateStore,
        moved_visits: MovedVisits,
        retired_charts: RetiredChartRetractor,
    ) -> None:
        """Store the types in ``settings.mllp_store``."""
        self._settings = settings
        self._components = components
        self._index = index
        self._statements = statements
        self._synchroniser = synchroniser
        self._progress = progress
        self._moved_visits = moved_visits
        self._retired_charts = retired_charts
        self._data_keys = components.fact_store.data_keys
        self._ingest = IngestService(components)
        self._retractor = FactRetractor(components)
        self._discarded = DiscardedMessages(self._data_keys)
        self._repeats = RepeatedAdtFilter(self._data_keys)
        self._arriving_after_move = set[tuple[bytes, str]]()
        self._stored_early = BoundedCache[bytes, ClinicalMessage](_STORED_EARLY_MAX)
        self._refused_together = BoundedCache[str, bool](_STORED_EARLY_MAX)
        self.embedded_cda_count = 0
        self.unknown_document_types = UnknownCodeCounts()

    async def store_message(
        self, message: bytes, notice: Hl7Event, patients: Sequence[_Patient], alike: Iterable[bytes]
    ) -> str:
        """Return a message's outcome when the ledger has it, or it is not to be stored.

        ``alike`` are the messages that will come next with the same patient and visit, and so meet the same obstacles.
        New ones are *stored early*, in order and in this one's transaction. Reading them blocks.

        Raises:
            Hl7MessageError, VaultError: it must be stored, and is not.
        """
        is_wanted = notice.kind in map(str.upper, self._settings.mllp_store)
        if self._settings.fhir and not is_wanted:
            return _EVENT_ONLY
        stored_early = self._stored_early.pop(message)
        if (clinical := stored_early or await in_thread(self._convert, message, notice.kind)) is None:
            return _EVENT_ONLY if notice.kind == "ADT" else "ignored"
        mrns = {each for some, _ in patients for each in some}
        # Such a message has no allergy, diagnosis or result. Its only content is the Encounter.
        is_only_stay = notice.kind == "ADT" and not clinical_segments(message)
        if not is_wanted:
            return _EVENT_ONLY if is_only_stay else await self._discard(clinical, notice.kind, mrns)
        # Its event has given the patient a chart if they are to have one.
        if is_only_stay and (len(patients) != 1 or not await self._index.chart_of(*mrns)):
            return _EVENT_ONLY
        try:
            outcome = "stored" if stored_early else await self._store(clinical, notice, patients, alike)
        except Hl7MessageError as error:
            if error.is_transient:
                raise
            if notice.kind == "ADT" and (chart := await self._index.chart_of(*mrns)):
                await in_thread(self._repeats.reset, chart)
            raise (StayNotStoredError(error.code, str(error)) if is_only_stay else error) from None
        if any(map(may_take_back, clinical.conversions)) and (chart := await self._index.chart_of(*patients[0][0])):
            with _translate_conversion_errors():
                await self._retired_charts.follow_message(chart, clinical.conversions)
        digest = self._data_keys.digest(clinical.name)
        if outcome == "withheld" and await self._may_open_later(mrns):
            await in_thread(self._discarded.add, mrns, digest, clinical.types)
        else:
            await in_thread(self._end_gaps, mrns, digest, message)
        if outcome == "stored" and any(EMBEDDED_CDA in each.gaps for each in clinical.conversions):
            self.embedded_cda_count += 1
        if outcome == "stored":
            self._count_unknown_types(clinical.conversions)
        await clear_feed_problem(self._progress, f"Messages/{notice.kind}")
        return outcome

    def _count_unknown_types(self, conversions: Sequence[Conversion]) -> None:
        for code in (each.unknown_document_type for each in conversions):
            if code is not None and not self._components.held.conversion_settings.labels_of_tests([code]):
                self.unknown_document_types.add([code])

    def _end_gaps(self, mrns: set[str], digest: str, message: bytes) -> None:
        """End the gap of this message, or of its unusable form."""
        if self._discarded.types_of(mrns):
            self._discarded.remove(mrns, digest)
            self._discarded.remove(mrns, self._data_keys.digest(name_without_files(message)))

    def misfiled_by(self, chart: bytes, message: bytes) -> Iterator[bytes]:
        """Yield the versions of the results that a message calls another patient's, and of their originals. Blocks."""
        records = IngestRecordLookup(self._components.fact_store, chart)
        derivations = DerivationTable(self._data_keys)
        unusable = UnusableMessage.decode(message)
        clinical = self._convert(unusable.beginning if unusable else message, "ORU")
        if not clinical:
            return
        for conversion in clinical.conversions:
            for fact, own_id in assign_fact_ids(conversion, fact_id_scope(chart, IMPORT)):
                if fact.stage != ClinicalFactStatus.WRONG_PATIENT:
                    continue
                for version in records.ids(records.named(f"{fact.type}/{own_id}")):
                    yield version
                    for original in derivations.originals_of(version)[1]:
                        yield from load_versions(self._components.ledger.state, original)

    def _convert(self, message: bytes, kind: str) -> ClinicalMessage | None:
        return convert_message(message, kind, self._components.held.conversion_settings)

    async def _discard(self, clinical: ClinicalMessage, kind: str, mrns: set[str]) -> str:
        if types := types_lost_without(clinical, kind):
            await in_thread(self._discarded.add, mrns, self._data_keys.digest(clinical.name), types)
            detail = f'clinical messages are acknowledged, but not stored. Add "{kind:.8}" to source.mllp_store'
            problem = make_sync_problem(f"Messages/{kind:.8}", DISCARDED, detail, self._components.wall_ms())
            await report_feed_problem(self._progress, problem)
        return "discarded" if types else "ignored"

    async def _store(
        self, clinical: ClinicalMessage, notice: Hl7Event, patients: Sequence[_Patient], alike: Iterable[bytes]
    ) -> str:
        if len({mrns[0] for mrns, _ in patients}) != 1:
            raise Hl7MessageError(INVALID, "a message with clinical content must have one patient")
        mrns, report = patients[0]
        if (chart := await self._index.chart_of(*mrns) or await self._register_patient(mrns, report)) is None:
            if await in_thread(self._must_have_no_chart, mrns):
                return "withheld"
            raise Hl7MessageError(NO_CHART, "no chart has the MRN in PID-3; the message waits for the registration")
        # During a freeze or a hold, the message waits. Any other obstacle, such as an opt-out, withholds it.
        obstacle = await self._synchroniser.why_blocked(chart)
        if obstacle == FROZEN or (not obstacle and await in_thread(self._index.store.is_held, chart)):
            detail = "the patient's identity is in doubt; the message waits for the registration desk"
            raise Hl7MessageError("patient.unconfirmed", detail)
        if obstacle and not await self._index.store.registrar.is_gone(chart, mrns):
            await self._retract(clinical, chart)
        if bool(obstacle) or await in_thread(self._is_erased, chart, clinical.name):
            return "withheld"
        clinical = await self._named_apart_from_resends(clinical, chart)
        stated = None
        if notice.kind == "ADT":
            stated = await in_thread(statements_in, clinical.content, clinical.conversions[0], mrns[0], notice.visit)
            if await in_thread(self._is_repeat, chart, stated):
                return "repeated"
        if (made := await self._add_to_chart(clinical, notice, chart, mrns, alike)) is None:
            return "withheld"
        await self._complete(clinical, chart, IdKind.RECORD.parse(made.first))
        # With these two verdicts, ingest has added no version.
        is_new = made.answer not in ("same", "older")
        if stated and is_new:
            await in_thread(self._repeats.remember, chart, stated, made.first)
        elif stated:  # A crash may have come between its record and ``remember``.
            await in_thread(self._repeats.reset, chart)
        return "stored" if is_new else "repeated"

    async def _named_apart_from_resends(self, clinical: ClinicalMessage, chart: bytes) -> ClinicalMessage:
        """Give a repeated message a name of its own if it reports a cancelled result again, or cancels that again."""
        if not any(each.lab_orders for each in clinical.conversions):
            return clinical
        if (unconverted := await in_thread(self._unconverted_since, chart, clinical.name)) is None:
            return clinical
        with _translate_conversion_errors():
            for original in unconverted:
                await RecordConverter(self._components).convert(original)
        table = self._components.held.derivations
        for each in clinical.conversions:
            if await in_thread(reverses_last_word, table, each, fact_id_scope(chart, IMPORT)):
                return clinical._replace(name=f"{clinical.name}:{each.sent_s}")
        return clinical

    def _unconverted_since(self, chart: bytes, name: str) -> list[bytes] | None:
        """Return the newest originals that await conversion, the oldest first; None if no message has this name."""
        if not IngestRecordLookup(self._components.fact_store, chart).named(name):
            return None
        state = self._components.ledger.state
        table = self._components.held.derivations
        newest = islice(iter_chart_versions(state, chart), _AWAITED_VERSIONS_MAX)
        originals = (each for each in newest if ConversionRoleFlags.ORIGINAL in table.role_of(RECORDS.get(state, each)))
        rows = ((each, table.find_original(load_versions(state, each)[0])) for each in originals)
        return [each for each, row in rows if not (row and row.is_done)][::-1]

    async def _add_to_chart(
        self, clinical: ClinicalMessage, notice: Hl7Event, chart: bytes, mrns: Sequence[str], alike: Iterable[bytes]
    ) -> IngestResult | None:
        """Ingest a message. If its visit has moved to another patient, withhold it before it is converted."""
        move = await in_thread(self._moved_visits.find_move, mrns[0], notice, reads_only=True)
        if move is None:
            self._arriving_after_move.discard((chart, clinical.name))
            alike = () if self._refused_together.pop(clinical.name) else alike
            if later := await in_thread(self._convert_while_new, alike, notice.kind, chart, clinical.name):
                try:
                    if made := await self._ingest_messages(chart, mrns, clinical, *later):
                        return made
                except Hl7MessageError as error:
                    # Unless the ledger has not decided, a later message may be the cause. Alone, each gets its answer.
                    if error.code.startswith("tx."):
                        raise
                for each in later:  # Each further joint refusal would be an entry in the patient's trail.
                    self._refused_together.put(each.name, True)
            return await self._ingest_messages(chart, mrns, clinical)
        # After an error, this stays until the inbox tries again: the ledger may get the record meanwhile.
        self._arriving_after_move.add((chart, clinical.name))
        with _translate_conversion_errors():
            async with self._components.patient_locks.converting(chart):
                made = await self._ingest_messages(chart, mrns, clinical)
                if made:
                    self._require_committed(IdKind.RECORD.parse(made.first))
                    await self._moved_visits.withhold_later_message(move, chart, made.first)
        self._arriving_after_move.discard((chart, clinical.name))
        return made

    def _convert_while_new(
        self, messages: Iterable[bytes], kind: str, chart: bytes, first_name: str
    ) -> list[ClinicalMessage]:
        """Stop at a resend: whether that is stored depends on the conversions of those before it."""
        new = dict[str, ClinicalMessage]()
        for message in messages:
            clinical = self._convert(message, kind)
            if clinical is None or clinical.name in (first_name, *new):
                break
            if IngestRecordLookup(self._components.fact_store, chart).named(clinical.name):
                break
            new[clinical.name] = clinical
        return [*new.values()]

    async def is_arriving_after_move(self, chart: bytes, version: bytes) -> bool:
        """Tell whether a record is, or is only stated by, a moved visit's message that the desk does not have yet."""
        names = [name for its_chart, name in self._arriving_after_move if its_chart == chart]
        return bool(names) and await in_thread(self._comes_only_from, names, chart, version)

    def _comes_only_from(self, names: Sequence[str], chart: bytes, version: bytes) -> bool:
        records = IngestRecordLookup(self._components.fact_store, chart)
        messages = {message for name in names for message in records.ids(records.named(name))}
        _, originals = self._components.held.derivations.originals_of(version)
        return messages.issuperset(originals or [version])

    def _require_committed(self, record: bytes) -> None:
        if RECORDS.get(self._components.ledger.state, record) is None:
            raise Hl7MessageError("tx.not_committed", "the ledger does not have its record yet", is_transient=True)

    async def apply_retractions(self, message: bytes, kind: str, chart: bytes, mrns: Sequence[str]) -> None:
        """Apply only what a message takes back. Raises like ``store_message``."""
        is_wanted = kind in map(str.upper, self._settings.mllp_store)
        if not is_wanted or await self._index.store.registrar.is_gone(chart, mrns):
            return
        if clinical := await in_thread(self._convert, message, kind):
            await self._retract(clinical, chart)

    async def _retract(self, clinical: ClinicalMessage, chart: bytes) -> None:
        """Apply what a withheld message takes back. An opt-out, or the end of a consent, stops only additions."""
        await in_thread(self._repeats.reset, chart)
        with _translate_conversion_errors():
            for conversion in clinical.conversions:
                await self._retractor.retract(chart, conversion, IMPORT)

    def _is_repeat(self, chart: bytes, stated: AdtStatements) -> bool:
        return self._repeats.is_repeat(chart, stated, IngestRecordLookup(self._components.fact_store, chart).current)

    async def _complete(self, clinical: ClinicalMessage, chart: bytes, record: bytes) -> None:
        """Raise a transient error unless a message may leave the inbox."""
        self._require_committed(record)
        if reports_wrong_patient(clinical.content):  # Until its conversion, only the inbox withholds those results.
            with _translate_conversion_errors():
                converter = RecordConverter(self._components)
                # It should not overtake the messages before it, but their faults must not stop it and all that follow.
                # The worker reports those faults, and tries again.
                with suppress(IngestError, UploadError, LabelKeyUnavailableError):
                    for earlier in await in_thread(self._awaiting_conversion, chart):
                        with suppress(*UNREADABLE, DataKeyDamagedError):
                            await converter.convert(earlier)
                await converter.convert(record)

    def _awaiting_conversion(self, chart: bytes) -> list[bytes]:
        """Return the originals after the newest one that is converted, the oldest first."""
        state = self._components.ledger.state
        table = self._components.held.derivations

        def is_waiting(original: bytes) -> bool:
            row = read_row_unless_damaged(table.find_original, load_versions(state, original)[0])
            return not (row and row.is_done)

        versions = (each for each in iter_chart_versions(state, chart) if load_versions(state, each)[0] == each)
        originals = (
            each for each in versions if ConversionRoleFlags.ORIGINAL in table.role_of(RECORDS.get(state, each))
        )
        return [*takewhile(is_waiting, originals)][::-1]

    async def _register_patient(self, mrns: Sequence[str], report: mpi.DemographicsReceived) -> bytes | None:
        """Give an outpatient a chart, if an admission would. This declares no treatment, and changes no stored name."""
        store = self._index.store
        if store.registrar.why_unavailable() or not (report.real.family and report.real.birth_date):
            return None
        await self._synchroniser.find_labels([*mrns])
        if await in_thread(self._must_have_no_chart, mrns):
            return None
        if (person := (await in_thread(store.load, report.mrn)).person) == mpi.NOBODY:
            await self._statements.take_report(report)
            person = report.person
        try:
            chart, _ = await store.registrar.register(mrns, person)
        except PatientRegistrationError as error:
            raise Hl7MessageError(error.code, str(error), is_transient=error.is_transient) from None
        await self._index.run_effects([mpi.RematchChartEffect(chart, was_held=False)])
        return chart

    async def _may_open_later(self, mrns: set[str]) -> bool:
        """Tell whether an opt-out or a protection withholds messages. After its end, the chart must show a gap."""
        registrar = self._index.store.registrar
        if await in_thread(registrar.is_forgotten, [*mrns]):
            return False
        if (chart := await self._index.chart_of(*mrns)) is None:
            return True
        return await registrar.has_objected(chart) and not await registrar.is_closed(chart)

    def _must_have_no_chart(self, mrns: Sequence[str]) -> bool:
        registrar = self._index.store.registrar
        protections = registrar.protections
        # An emergency that may find a protected patient needs her allergies.
        is_closed = protections.policy_for(mrns) == "closed" or bool(
            protections.opt_out_sources(protections.group_mrns(mrns))
        )
        return is_closed or bool(registrar.objections.find(mrns)) or registrar.is_forgotten(mrns)

    def _is_erased(self, patient: bytes, name: str) -> bool:
        chart = IngestRecordLookup(self._components.fact_store, patient)
        return any(map(self._components.fact_store.is_erased, chart.ids(chart.named(name))[-1:]))

    async def _ingest_messages(
        self, chart: bytes, mrns: Sequence[str], *messages: ClinicalMessage
    ) -> IngestResult | None:
        """Wait for the records, and return the first. Return None if the patient has erased or forbids one."""
        entries = [_as_entry(each, chart) for each in messages]
        try:
            results = await self._ingest.ingest(entries, IngestOptions(patient_mrns=mrns))
        except IngestError as error:
            if error.code == "record.erased":
                return None
            is_passing = error.kind in (IngestErrorKind.BUSY, IngestErrorKind.TIMED_OUT)
            raise Hl7MessageError(error.code, str(error), is_transient=is_passing) from None
        except (IngestEntryError, UploadError, LabelKeyUnavailableError) as error:
            raise Hl7MessageError(error.code, str(error), is_transient=error.code != "labels.not_permitted") from None
        except (FhirError, InvalidLabelError) as error:
            raise Hl7MessageError(error.code, str(error)) from None
        for place, (clinical, made) in enumerate(zip(messages, results, strict=True)):
            transaction = made.deposited.transaction if made.deposited else None
            if transaction and (
                refusal := await await_acceptance_or_refusal(
                    self._components.ledger, self._components.commits, transaction, COMMIT_S
                )
            ):
                if place:
                    break  # Its own turn tries again.
                if refusal[0] == "record.not_permitted":
                    return None
                raise Hl7MessageError(*refusal, is_transient=refusal[0].startswith("tx."))
            if place and made.answer == "different":
                self._stored_early.put(clinical.content, clinical)
        return results[0]


def _as_entry(clinical: ClinicalMessage, chart: bytes) -> IngestEntry:
    delivery = IngestItem(
        content=clinical.content,
        resource=None,
        facts=NO_IDENTITY_KEYS,
        about=RecordMetadata(patient=chart, categories=()),
        source=clinical.name,
        unless_named=True,
        is_unclassified=True,
        original=clinical.original,
    )
    return IngestEntry(delivery, IMPORT, converts=True)
