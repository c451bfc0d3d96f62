"""Files a Bulk Data export at the node, one patient at a time. The command line has sorted it (``bulk``)."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from node.fhir.elements import FhirError
from node.fhir.facts import addresses_in, short_name
from node.fhir.file_formats import parse_resource
from node.fhir.people import demographics_of
from node.member.threads import in_thread
from node.people.patient_names import PatientNumbers
from node.people.unclaimed import Registrar, RegistrationError
from node.source.ehr import NAME, Ehr
from node.source.intake import SYSTEM, Intake, Tally
from node.source.inventories import Inventories, Inventory
from node.source.patients import EhrPerson, is_replaced
from node.source.pulls import Pulls, ask
from node.vault.data_keys import DataKeys

UNKNOWN_SERVER = "https://ehr.invalid"
"""Stands for the address of an EHR that gives only exports."""
_PATIENT = b"number at the source of "
_MEDICATION = b"medicine at the source: "


class ExportedFile(NamedTuple):
    """What came of one patient. Without a ``patient``, ``standing`` is the code of the reason."""

    patient: bytes | None
    standing: str
    tally: Tally


class Exports:
    """Takes the exports of one hospital's EHR."""

    def __init__(
        self,
        ehr: Ehr,
        system: str,
        data_keys: DataKeys,
        numbers: PatientNumbers,
        registrar: Registrar,
        intake: Intake,
        pulls: Pulls,
        inventories: Inventories,
    ) -> None:
        """``system`` is that of the hospital's numbers."""
        self._ehr, self._system, self._data_keys = ehr, system, data_keys
        self._numbers, self._registrar, self._intake, self._pulls = numbers, registrar, intake, pulls
        self.inventories = inventories

    async def take(
        self, name: str, stated: bytes, resources: Mapping[str, bytes], inventory: Inventory | None, *, registers: bool
    ) -> ExportedFile:
        """File resources of the patient ``Patient/id``. ``stated`` is that resource, if the export has it.

        With an ``inventory``, also find the records that the export no longer has.

        Raises:
            EhrError, FilingError, LabelKeyError, RegistrationError, VaultError: try again later.
        """
        nothing = Tally({}, [])
        try:
            resource = await self._patient(name, stated)
        except (FhirError, ValueError, RecursionError):
            return ExportedFile(None, "fhir.invalid", nothing)
        person = EhrPerson((resource,) if resource else (), self._ehr.base or UNKNOWN_SERVER)
        if not resource or not (numbers := person.numbers(self._system)):
            return ExportedFile(None, "source.no_number" if resource else "source.no_patient", nothing)
        is_known = await in_thread(lambda: any(map(self._numbers.owner, numbers)))
        if not is_known and (not registers or is_replaced(resource)):
            return ExportedFile(None, "patient.unknown", nothing)
        try:
            patient, is_new = await self._registrar.register(numbers, demographics_of([resource]))
        except RegistrationError as error:
            if error.is_passing:
                raise
            return ExportedFile(None, "patient.unknown" if error.code == "registration.off" else error.code, nothing)
        if obstacle := await self._pulls.obstacle(patient):
            return ExportedFile(None, obstacle, nothing)
        if not resources:
            await in_thread(self._remember, name, numbers)
        tally = await self.inventories.compare(patient, person, inventory) if inventory else nothing
        if resources:
            medicines = {} if self._ehr.base else await in_thread(self._medicines, resources)
            filed = await self._pulls.take_export(patient, person, medicines | {**resources})
            tally = Tally(tally.answers | filed.answers, filed.problems)
        return ExportedFile(patient, "registered" if is_new else "linked", tally)

    async def delete(self, names: Sequence[str], system: str) -> int:
        """Withdraw the records of deleted resources, and return how many were current.

        ``system`` names imports or a program whose records came from the same EHR.

        Raises:
            FilingError, LabelKeyError, VaultError: try again later.
        """
        origins, count = [(each, SYSTEM) for each in (self._ehr.base, UNKNOWN_SERVER) if each], 0
        for name in names:
            for server, sender in (*origins, *([("", system)] if system else ())):
                for patient, record in await self._intake.find(name, server, sender):
                    count += await self._pulls.take_deletion(patient, name, record)
        return count

    async def _patient(self, name: str, stated: bytes) -> dict[str, Any] | None:
        """Return a Patient. An export of changes lacks those that have not changed."""
        content: bytes | None = stated
        if not content:
            content = await in_thread(self._data_keys.find_known, _PATIENT + name.encode())
        if not content and self._ehr.base:
            content = await ask(self._ehr.read, name)
        resource = parse_resource(content) if content else None
        return resource if isinstance(resource, dict) and f"Patient/{resource.get('id')}" == name else None

    def _medicines(self, resources: Mapping[str, bytes]) -> dict[str, bytes]:
        """Store the Medications of an export, and return those of earlier ones that it refers to.

        An export of changes lacks a Medication that has not changed, and the EHR cannot be asked.
        """
        named = {short_name(address).removeprefix("/") for each in resources.values() for address in addresses_in(each)}
        earlier = dict[str, bytes]()
        for name in (each for each in named if each.startswith("Medication/") and NAME.fullmatch(each)):
            stored = self._data_keys.find_known(_MEDICATION + name.encode())
            if name in resources and resources[name] != stored:
                self._data_keys.keep_known(_MEDICATION + name.encode(), resources[name])
            elif stored:
                earlier[name] = stored
        return earlier

    def _remember(self, name: str, numbers: Sequence[str]) -> None:
        identifiers = [{"system": self._system, "value": each.partition("|")[2]} for each in numbers]
        patient = {"resourceType": "Patient", "id": name.partition("/")[2], "identifier": identifiers}
        self._data_keys.keep_known(_PATIENT + name.encode(), msgspec.json.encode(patient))
