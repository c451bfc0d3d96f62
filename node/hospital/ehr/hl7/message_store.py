"""Stores the HL7 v2 messages that have clinical content, for a hospital whose EHR does not offer that as FHIR.

A stored message is an original, which ``node.hospital.records.conversion.converter`` converts. One that is not stored
is a gap.
"""

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence

import msgspec
import trio
from msgspec.structs import replace

from node.config import EhrSettings
from node.formats.analysis.identity_keys import NO_IDENTITY_KEYS
from node.formats.conversion.facts import ANY_TYPE
from node.formats.conversion.originals import ParsedOriginal, convert_cda_or_hl7v2, parse_original
from node.formats.fhir.elements import FhirError
from node.formats.hl7v2.digest import message_content_digest
from node.hospital.ehr.fhir.sync import ChartSynchroniser
from node.hospital.ehr.gap_messages import ChartSyncCoverage, CoverageGap, SyncCoverageQuery
from node.hospital.ehr.hl7.mllp import Hl7MessageError
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.progress import HOSPITAL, SyncStateStore, make_sync_problem
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.threads import in_thread
from node.hospital.people import mpi
from node.hospital.people.unclaimed import PatientRegistrationError
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.executor import COMMIT_S
from node.hospital.records.ingest.planner import IngestEntryError, IngestError, IngestErrorKind, IngestItem
from node.hospital.records.ingest.request import IMPORT, IngestComponents, IngestEntry, IngestOptions
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import RecordMetadata, UploadError
from node.hospital.records.labels.service import InvalidLabelError, LabelKeyUnavailableError
from node.hospital.records.release.release_policy import FROZEN

DISCARDED = "source.message_discarded"
UNSTORED_MAX = 256
"""An MRN lists so many unstored messages. Further ones stay a gap even if they are sent again."""

_CLINICAL = re.compile(rb"[\r\n] *(?:AL1|IAM|DG1|PRB|PR1|ORC|OB[RX]|RX[A-Z]|TXA)")
_ORDERS = {"ServiceRequest"}
_UNSTORED = b"messages not stored for "
_Patient = tuple[Sequence[str], mpi.DemographicsReceived]
"""The MRNs and the demographics in a PID segment."""
_Coverage = Callable[[bytes, SyncCoverageQuery], Awaitable[ChartSyncCoverage | None]]


class Hl7MessageStore:
    """Stores one hospital's messages.

    Attributes:
        counts: the clinical messages since the start: ``stored``, ``repeated``, ``withheld`` or ``discarded``.
    """

    def __init__(
        self,
        settings: EhrSettings,
        components: IngestComponents,
        index: MasterPatientIndex,
        synchroniser: ChartSynchroniser,
        progress: SyncStateStore,
    ) -> None:
        """Store the types in ``settings.mllp_store``."""
        self._settings = settings
        self._components = components
        self._index = index
        self._synchroniser = synchroniser
        self._progress = progress
        self._data_keys = components.fact_store.data_keys
        self._ingest = IngestService(components)
        self._noting = trio.Lock()
        self.counts = Counter[str]()

    async def store_message(self, message: bytes, kind: str, patients: Sequence[_Patient]) -> None:
        """Return when the ledger has a message, or it is not to be stored.

        Raises:
            Hl7MessageError, VaultError: it must be stored, and is not.
        """
        is_wanted = kind in map(str.upper, self._settings.mllp_store)
        if self._settings.fhir and not is_wanted:
            return
        types, original = await in_thread(_read_clinical_content, message)
        if not types:
            return
        mrns = {each for some, _ in patients for each in some}
        name = f"urn:caretrace:message:{message_content_digest(message)}"
        try:
            outcome = await (self._store(message, original, name, kind, patients) if is_wanted else self._discard(kind))
        except Hl7MessageError:
            await self._note_missing(mrns, name, types)
            raise
        self.counts[outcome] += 1
        await self._note_missing(mrns, name, [] if is_wanted else types)

    async def _discard(self, kind: str) -> str:
        detail = f'clinical messages are acknowledged, but not stored. Add "{kind:.8}" to source.mllp_store'
        problem = make_sync_problem(f"Messages/{kind:.8}", DISCARDED, detail, self._components.wall_ms())
        async with self._progress.change(HOSPITAL) as progress:
            progress.replace_problems([problem.entry], [problem])
        return "discarded"

    async def _store(
        self, message: bytes, original: ParsedOriginal | None, name: str, kind: str, patients: Sequence[_Patient]
    ) -> str:
        if len({mrns[0] for mrns, _ in patients}) != 1:
            raise Hl7MessageError("source.message_invalid", "a message with clinical content must have one patient")
        mrns, report = patients[0]
        if (chart := await self._index.chart_of(*mrns) or await self._register_patient(mrns, report)) is None:
            if await in_thread(self._must_have_no_chart, mrns):
                return "withheld"
            raise Hl7MessageError(
                "patient.unknown", "no chart has the MRN in PID-3; register the patient, and send it again"
            )
        obstacle = await self._synchroniser.why_blocked(chart)
        if obstacle == FROZEN or (not obstacle and await in_thread(self._index.store.is_held, chart)):
            detail = "the patient's identity is in doubt; resend the message after the registration desk's review"
            raise Hl7MessageError("patient.unconfirmed", detail)
        if bool(obstacle) or await in_thread(self._is_erased, chart, name):
            return "withheld"
        outcome = await self._ingest_message(message, original, name, chart, mrns)
        async with self._progress.change(HOSPITAL) as progress:
            progress.replace_problems([f"Messages/{kind}"], ())
        return outcome

    async def _register_patient(self, mrns: Sequence[str], report: mpi.DemographicsReceived) -> bytes | None:
        """Give an outpatient a chart, if an admission would. This declares no treatment, and changes no stored name."""
        store = self._index.store
        if store.registrar.why_unavailable() or not (report.real.family and report.real.birth_date):
            return None
        if store.registrar.protections.policy != "open":
            await self._synchroniser.find_labels([*mrns])
        if await in_thread(self._must_have_no_chart, mrns):
            return None
        if (person := (await in_thread(store.load, report.mrn)).person) == mpi.NOBODY:
            await self._index.apply(report)
            person = report.person
        try:
            chart, _ = await store.registrar.register(mrns, person)
        except PatientRegistrationError as error:
            raise Hl7MessageError(error.code, str(error), is_transient=error.is_transient) from None
        await self._index.run_effects([mpi.RematchChartEffect(chart, was_held=False)])
        return chart

    def _must_have_no_chart(self, mrns: Sequence[str]) -> bool:
        registrar = self._index.store.registrar
        is_protected = registrar.protections.policy_for(mrns) != "open"
        return is_protected or bool(registrar.objections.find(mrns)) or registrar.is_forgotten(mrns)

    def _is_erased(self, patient: bytes, name: str) -> bool:
        chart = IngestRecordLookup(self._components.fact_store, patient)
        return any(map(self._components.fact_store.is_erased, chart.ids(chart.named(name))[-1:]))

    async def _ingest_message(
        self, message: bytes, original: ParsedOriginal | None, name: str, chart: bytes, mrns: Sequence[str]
    ) -> str:
        about = RecordMetadata(patient=chart, categories=())
        delivery = IngestItem(
            content=message,
            resource=None,
            facts=NO_IDENTITY_KEYS,
            about=about,
            source=name,
            unless_named=True,
            is_unclassified=True,
            original=original,
        )
        try:
            (made,) = await self._ingest.ingest(
                [IngestEntry(delivery, IMPORT, converts=True)], IngestOptions(patient_mrns=mrns)
            )
        except IngestError as error:
            if error.code == "record.erased":
                return "withheld"
            is_passing = error.kind in (IngestErrorKind.BUSY, IngestErrorKind.TIMED_OUT)
            raise Hl7MessageError(error.code, str(error), is_transient=is_passing) from None
        except (IngestEntryError, UploadError, LabelKeyUnavailableError) as error:
            raise Hl7MessageError(error.code, str(error), is_transient=error.code != "labels.not_permitted") from None
        except (FhirError, InvalidLabelError) as error:
            raise Hl7MessageError(error.code, str(error)) from None
        transaction = made.deposited.transaction if made.deposited else None
        if transaction and (
            refusal := await await_acceptance_or_refusal(
                self._components.ledger, self._components.commits, transaction, COMMIT_S
            )
        ):
            if refusal[0] == "record.not_permitted":
                return "withheld"
            raise Hl7MessageError(*refusal, is_transient=refusal[0].startswith("tx."))
        return "repeated" if made.answer in ("same", "older") else "stored"

    # --- Gaps ---------------------------------------------------------------------------------------------------------

    async def add_message_gaps(
        self, coverage: _Coverage, chart: bytes, query: SyncCoverageQuery
    ) -> ChartSyncCoverage | None:
        """Return this hospital's ``coverage`` of a chart, with the types of the messages that it has not stored."""
        found = await coverage(chart, query)
        if self._settings.mllp == "off" or (found is not None and not self._settings.mllp_store):
            return found  # Searches or exports bring the facts, and report their own gaps.
        lists = [
            await in_thread(self._missing, each, reads_only=True) for each in await self._synchroniser.mrns_of(chart)
        ]
        types = {each for missing in lists for some in missing.values() for each in some}
        is_read = types and (
            query.is_own or self._synchroniser.triggers.of(chart, is_requested=False, with_demands=False)
        )
        if not is_read:
            return found
        found = found or ChartSyncCoverage()
        gap = CoverageGap("refused", () if ANY_TYPE in types else (*sorted(types),))
        return replace(found, lacks=(*found.lacks, gap))

    def _missing(self, mrn: str) -> dict[str, list[str]]:
        stored = self._data_keys.get_value(_UNSTORED + mrn.encode())
        return msgspec.msgpack.decode(stored, type=dict[str, list[str]]) if stored else {}

    async def _note_missing(self, mrns: set[str], name: str, types: list[str]) -> None:
        """List a message as missing by its MRNs: the chart may come later. Without ``types``, take it off."""

        def note(mrn: str) -> None:
            missing = self._missing(mrn)
            key = self._data_keys.digest(name)
            if types:
                key = key if key in missing or len(missing) < UNSTORED_MAX else ""
                missing[key] = sorted({*missing.get(key, ()), *types})
            if types or missing.pop(key, []):
                self._data_keys.put_value(_UNSTORED + mrn.encode(), msgspec.msgpack.encode(missing))

        async with self._noting:
            for mrn in mrns:
                await in_thread(note, mrn)


def _read_clinical_content(message: bytes) -> tuple[list[str], ParsedOriginal | None]:
    """Return the FHIR types of a message's clinical content, and the parsed message. A mere order says nothing yet."""
    if not _CLINICAL.search(message):
        return [], None
    conversions = original.conversions if (original := parse_original(message)) else convert_cda_or_hl7v2(message)
    types = {fact.type for each in conversions for fact in each.facts}
    return sorted(types.union(gap.type for each in conversions for gap in each.gaps) - _ORDERS), original
