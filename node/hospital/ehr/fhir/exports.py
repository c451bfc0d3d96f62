"""Ingests a Bulk Data export, one patient at a time. The command line has indexed it (``bulk``).

A patient takes several calls. The first has no resources, and stores her MRNs in ``_PATIENTS``, because a later export
of only the changes lacks her Patient resource. ``ehr.base`` is empty at a hospital that only imports exports, so
nothing can be read from the EHR there.

A result's ``status`` is ``registered`` for a new chart, ``linked`` for an existing one, or an error code.
``cli/commands/source.py`` lists in ``_EXPECTED`` the statuses that are no failure.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from caretrace.answers.record import PatientChange
from caretrace.keys.did import encode_did
from node.formats.analysis.bundles import INLINED_TYPES
from node.formats.analysis.identity_keys import references_and_urls_in, to_relative_reference
from node.formats.fhir.elements import FhirError
from node.formats.fhir.file_formats import parse_resource
from node.formats.fhir.mrn import Mrn, is_resource_id
from node.formats.fhir.patient_matching import demographics_of
from node.hospital.ehr.fhir.client import NAME, EhrClient, relative_reference_of
from node.hospital.ehr.fhir.export_times import ExportTimeStore
from node.hospital.ehr.fhir.ingest import EhrIngester, SyncResult
from node.hospital.ehr.fhir.inventories import BulkExportReconciler, ExportedResourceList
from node.hospital.ehr.fhir.merges import PatientMergeReconciler
from node.hospital.ehr.fhir.patients import EhrPerson, is_replaced, merge_survivor_of
from node.hospital.ehr.fhir.replaced_server import UNKNOWN_SERVER
from node.hospital.ehr.fhir.sync import ChartSynchroniser
from node.hospital.ehr.fhir.threads import run_ehr_request
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.statements.model import EHR, FILE, Death, Merge, Source, statements_about
from node.hospital.ehr.statements.service import StatementService, Subject
from node.hospital.member.threads import in_thread
from node.hospital.people.protections import FORGOTTEN, PROTECTED
from node.hospital.people.unclaimed import PatientRegistrationError
from node.hospital.records.ingest.request import EHR_SYSTEM
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import NO_NAMES, Drop, Key
from node.hospital.vault.tables import ValueFamily

_PATIENTS = ValueFamily(
    "number at the source of ",
    Key[str]("Patient/id"),
    bytes,
    content="the MRNs and the merge of a Patient in an earlier export",
    on_damage="fail",
    at_merger=Drop("the ids are those of another EHR"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_MEDICATIONS = ValueFamily(
    "medicine at the source: ",
    Key[str]("Medication/id"),
    bytes,
    content="a Medication of an earlier export",
    on_damage="fail",
    at_merger=Drop("the ids are those of another EHR"),
    at_forget=NO_NAMES,
    after_restore="backup",
)


class ChartImportResult(NamedTuple):
    """The result of importing one patient. Without a ``patient``, ``status`` is the code of the reason."""

    patient: bytes | None
    status: str
    sync_result: SyncResult
    changes: Sequence[PatientChange] = ()


class BulkImporter:
    """Ingests the Bulk Data exports of one hospital's EHR."""

    def __init__(
        self,
        ehr: EhrClient,
        system: str,
        data_keys: DataKeyStore,
        index: MasterPatientIndex,
        statements: StatementService,
        ingester: EhrIngester,
        synchroniser: ChartSynchroniser,
        merges: PatientMergeReconciler,
        inventories: BulkExportReconciler,
    ) -> None:
        """``system`` is the hospital's MRN system."""
        self._ehr = ehr
        self._system = system
        self._data_keys = data_keys
        self._index = index
        self._mrn_index = index.store.mrn_index
        self._registrar = index.store.registrar
        self._statements = statements
        self._ingester = ingester
        self._synchroniser = synchroniser
        self._merges = merges
        self._times = ExportTimeStore(data_keys)
        self.inventories = inventories

    async def import_patient(
        self,
        name: str,
        stated: bytes,
        resources: Mapping[str, bytes],
        inventory: ExportedResourceList | None,
        *,
        registers: bool,
        survivor: bytes = b"",
        time_ms: int = 0,
    ) -> ChartImportResult:
        """Ingest resources of the patient ``Patient/id``. ``stated`` is that resource, if the export has it.

        ``survivor`` is the Patient of the export that replaces it.
        With an ``inventory``, also find the records that the export no longer has.
        What is newer here than the export's ``time_ms`` stays as it is, and has the outcome ``outdated``.
        Without that time, what the export says about the patient herself counts as a file's.

        Raises:
            EhrError, IngestError, LabelKeyUnavailableError, PatientRegistrationError, VaultError: try again later.
        """
        nothing = SyncResult({}, [])
        is_outdated = bool(await in_thread(self._times.find_outdated, name, [name], time_ms, {}))
        remembered = await in_thread(_PATIENTS.open(self._data_keys).get, name) if is_outdated else None
        source = Source("export", time_ms // 1000) if time_ms else FILE
        try:
            # Only the first call is about the patient herself.
            described = await self._patient(name, stated) if stated and not resources else None
            stated, survivor = (b"", b"") if remembered else (stated, survivor)
            person = await self._person(name, stated, survivor)
        except FhirError, ValueError, RecursionError:
            return ChartImportResult(None, "fhir.invalid", nothing)
        # With two resources, the first is the survivor of a merge, and the last is the patient of this call.
        first = person._replace(resources=person.resources[:1])
        if not (mrns := first.mrns(self._system)):
            return ChartImportResult(None, "source.no_number" if person.ids else "source.no_patient", nothing)
        resource = person.resources[0]
        is_known = bool(chart := await self._owner(first))
        if not is_known and (not registers or is_replaced(resource)):
            return ChartImportResult(None, "patient.unknown", nothing)
        # Labels and opt-outs come first, because they may forbid the registration.
        of_patient = replace(source, is_superseded=is_outdated)
        people = [described] if described and is_outdated else person.resources
        changes = list[PatientChange]()
        # A Patient that was only remembered has no labels. Without one in the export, it may be the EHR's own.
        if (described and len(person.ids) == 1) or ("meta" in resource and not (stated and resources)):
            sender = of_patient if described else EHR
            labels = self._statements.read_labels(people, is_complete=not is_outdated and sender.entrance != "file")
            changes += await self._statements.take(sender, Subject(mrns), labels)
        outdated = await self._note_times(name, chart, [*resources, *[name] * bool(stated)], inventory, time_ms)
        current = {each: content for each, content in resources.items() if each not in outdated}
        older = {each: content for each, content in resources.items() if each in outdated}
        changes += await self._take_choices(source, mrns, person, current)
        changes += await self._take_choices(replace(source, is_superseded=True), mrns, person, older)
        if obstacle := await in_thread(self._obstacle, mrns, is_known):
            return ChartImportResult(None, obstacle, nothing, changes)
        try:
            # A known patient's real name comes first, or the registration would take her for another person.
            changes += await self._describe(of_patient, chart, mrns, people, survivor) if chart and described else ()
            patient, is_new = await self._registrar.register(mrns, demographics_of([resource]))
            if is_new and described:
                await self._describe(of_patient, patient, mrns, people, b"")
        except PatientRegistrationError as error:
            if error.is_transient:
                raise
            status = "patient.unknown" if error.code == "registration.off" else error.code
            return ChartImportResult(None, status, nothing, changes)
        if obstacle := await self._synchroniser.why_blocked(patient):
            return ChartImportResult(None, obstacle, nothing, changes)
        if not resources:
            await in_thread(self._remember, person)
        own = person._replace(resources=person.resources[-1:])
        tally = await self.inventories.compare(patient, own, inventory) if inventory else nothing
        if resources:
            tally = await self._ingest(patient, person, current, outdated - {name}, tally)
        return ChartImportResult(patient, "registered" if is_new else "linked", tally, changes)

    async def _take_choices(
        self, source: Source, mrns: Sequence[str], person: EhrPerson, resources: Mapping[str, bytes]
    ) -> list[PatientChange]:
        choices = self._synchroniser.opt_outs.statements_in(person, resources)
        return await self._statements.take(source, Subject(mrns), choices)

    async def _ingest(
        self, chart: bytes, person: EhrPerson, current: dict[str, bytes], outdated: set[str], tally: SyncResult
    ) -> SyncResult:
        medicines = {} if self._ehr.base else await in_thread(self._medicines, current)
        filed = await self._synchroniser.ingest_export(chart, person, medicines | current)
        return SyncResult(tally.outcomes | filed.outcomes | dict.fromkeys(outdated, "outdated"), filed.problems)

    async def _describe(
        self, source: Source, chart: bytes, mrns: Sequence[str], people: Sequence[dict[str, Any]], survivor: bytes
    ) -> list[PatientChange]:
        """Hand in what a Patient says of the person. ``people`` are it, after its survivor if it has no chart."""
        store = self._index.store
        doubts = await self._index.check_delivery(chart, mrns, people[:1], is_update=False)
        is_held = await in_thread(store.is_held, chart)
        if doubts or is_held:
            return [PatientChange("name", "ignored", "this hospital knows another person by the MRN")]
        subject = await in_thread(self._statements.subject_of, chart, mrns)
        person = (await in_thread(store.report_of_delivery, chart, mrns, people[:1])).person
        stated = statements_about(replace(person, death=""), self._statements.updated_s(people[:1]))
        stated += [Death(death)] if (death := demographics_of(people).death) else []
        if successor := merge_survivor_of(people[0]):
            other = await self._patient(relative_reference_of(survivor) or successor, survivor)
            others = EhrPerson((other,) if other else (), UNKNOWN_SERVER).mrns(self._system)
            stated += (Merge(mrns[0], each) for each in others[:1])
        return await self._statements.take(source, subject, stated)

    async def _note_times(
        self, patient: str, chart: bytes | None, names: list[str], inventory: ExportedResourceList | None, time_ms: int
    ) -> set[str]:
        """Store an export's time for its resources, and return the outdated ones. Parts go with what refers to them."""
        names = [each for each in names if each.partition("/")[0] not in INLINED_TYPES]
        copied_ms = await self.inventories.copied_ms(chart, names) if chart and time_ms else {}
        outdated = await in_thread(self._times.find_outdated, patient, names, time_ms, copied_ms)
        whole_kinds = inventory.whole_kinds if inventory else ()
        await in_thread(self._times.record, patient, {*names} - outdated, time_ms, whole_kinds)
        return outdated

    async def delete(self, names: Sequence[str], system: str, time_ms: int = 0) -> int:
        """Withdraw the records of deleted resources, and return how many were current.

        ``system`` names imports or a service client whose records came from the same EHR.
        A resource stays if an export later than ``time_ms`` has stated it.

        Raises:
            IngestError, LabelKeyUnavailableError, VaultError: try again later.
        """
        origins = [(each, EHR_SYSTEM) for each in (self._ehr.base, UNKNOWN_SERVER) if each]
        await in_thread(self._times.record_deletions, names, time_ms)
        count = 0
        for name in names:
            for server, sender in (*origins, *([("", system)] if system else ())):
                for patient, record in await self._ingester.find(name, server, sender):
                    ids = await self.inventories.patients_in(patient)
                    if not await in_thread(self._times.is_restored, ids, name, time_ms):
                        count += await self._synchroniser.apply_deletion(patient, name, record)
        return count

    def id_in_access_log(self, patient: str) -> str:
        """Return the DID for an MRN, or for the ``|ID`` of a Patient. Without a chart, return an MRN. This blocks."""
        ids = [patient]
        name = f"Patient/{Mrn.parse(patient).value}"
        if is_resource_id(patient) and (earlier := _PATIENTS.open(self._data_keys).get(name)):
            ids = [*EhrPerson((parse_resource(earlier),), UNKNOWN_SERVER).mrns(self._system), patient]
        owner = next(filter(None, map(self._mrn_index.owner, ids)), None)
        return encode_did(owner) if owner else ids[0]

    async def _person(self, name: str, stated: bytes, survivor: bytes) -> EhrPerson:
        """Resolve a patient. A duplicate without a chart is listed after its survivor, who gets its records."""
        resource = await self._patient(name, stated)
        person = EhrPerson((resource,) if resource else (), self._ehr.base or UNKNOWN_SERVER)
        if resource and stated and not is_replaced(resource):
            await self._undo_merge(name, person)
        elif resource and (successor := merge_survivor_of(resource)) and not await self._owner(person):
            other = await self._patient(relative_reference_of(survivor) or successor, survivor)
            return person._replace(resources=(other, resource)) if other else person
        return person

    async def _undo_merge(self, name: str, person: EhrPerson) -> None:
        """Remove a patient from the chart of the survivor that an earlier export named."""
        before = await in_thread(_PATIENTS.open(self._data_keys).get, name)
        if before and (successor := merge_survivor_of(parse_resource(before))):
            survivor = await self._patient(successor, b"")
            mrn = person.mrn_of(person.ids[0], self._system)
            patient = await self._owner(person._replace(resources=(survivor,))) if survivor else None
            if patient and await self._synchroniser.mrns_of(patient) != (mrn,):
                await self._merges.separate(patient, [mrn])
            await in_thread(_PATIENTS.open(self._data_keys).erase, name)

    def _obstacle(self, mrns: Sequence[str], is_known: bool) -> str:
        """Return the code of the reason why an export must not register a patient, if any."""
        if self._registrar.is_forgotten(mrns):
            return FORGOTTEN
        return "" if is_known or self._registrar.protections.policy_for(mrns) == "open" else PROTECTED

    async def _owner(self, person: EhrPerson) -> bytes | None:
        return await in_thread(lambda: next(filter(None, map(self._mrn_index.owner, person.mrns(self._system))), None))

    async def _patient(self, name: str, stated: bytes) -> dict[str, Any] | None:
        """Return a Patient. An export of changes lacks those that have not changed."""
        content: bytes | None = stated
        if not content:
            content = await in_thread(_PATIENTS.open(self._data_keys).get, name)
        if not content and self._ehr.base:
            content = await run_ehr_request(self._ehr.read, name)
        resource = parse_resource(content) if content else None
        return resource if isinstance(resource, dict) and f"Patient/{resource.get('id')}" == name else None

    def _medicines(self, resources: Mapping[str, bytes]) -> dict[str, bytes]:
        """Store the Medications of an export, and return those of earlier ones that it refers to.

        An export of changes lacks a Medication that has not changed, and the EHR cannot be asked.
        """
        named = {
            to_relative_reference(address).removeprefix("/")
            for each in resources.values()
            for address in references_and_urls_in(each)
        }
        earlier = dict[str, bytes]()
        for name in (each for each in named if each.startswith("Medication/") and NAME.fullmatch(each)):
            stored = _MEDICATIONS.open(self._data_keys).get(name)
            if name in resources and resources[name] != stored:
                _MEDICATIONS.open(self._data_keys).put(name, resources[name])
            elif stored:
                earlier[name] = stored
        return earlier

    def _remember(self, person: EhrPerson) -> None:
        """Store the MRNs of a patient, and of a duplicate also its survivor."""
        for own_id in person.ids:
            mrns = person.without({*person.ids} - {own_id}).mrns(self._system)
            identifiers = [{"system": self._system, "value": Mrn.parse(each).value} for each in mrns]
            patient: dict[str, Any] = {"resourceType": "Patient", "id": own_id, "identifier": identifiers}
            if own_id != person.ids[0]:
                patient["link"] = [{"type": "replaced-by", "other": {"reference": f"Patient/{person.ids[0]}"}}]
            _PATIENTS.open(self._data_keys).put(f"Patient/{own_id}", msgspec.json.encode(patient))
