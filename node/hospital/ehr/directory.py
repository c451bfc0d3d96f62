"""Lets an emergency find a patient whom only the EHR knows. The search then registers them without a key."""

import logging
from collections.abc import Sequence
from datetime import UTC, datetime

import trio

from node.formats.fhir.patient_matching import demographics_of, name_edit_distance, parse_birth_dates
from node.hospital.ehr.client import EhrClient, EhrError
from node.hospital.ehr.demographic_search import search_by_birth_date
from node.hospital.ehr.patients import EhrPerson, PatientIdentityError, find_person_by_mrns
from node.hospital.ehr.sync import run_ehr_request
from node.hospital.member.context import MemberContext
from node.hospital.people.demographics_store import DemographicsStore
from node.hospital.people.patient_search import PatientQuery
from node.hospital.people.protections import protection_flags_from_ehr
from node.hospital.people.unclaimed import PatientRegistrar

WAIT_S = 1.5
"""The hospital that searches waits 3 s, and the registration comes after this."""

log = logging.getLogger("caretrace.source")


class EhrPatientDirectory:
    """The patients of one hospital's EHR."""

    def __init__(
        self, context: MemberContext, ehr: EhrClient, system: str, names: DemographicsStore, registrar: PatientRegistrar
    ) -> None:
        """``system`` is the hospital's MRN system."""
        self._context, self._ehr, self._system = context, ehr, system
        self._names, self._registrar = names, registrar

    async def look_up(self, query: PatientQuery) -> bool:
        """Store MRN and name of the patients who match a search. Return False if somebody may be missing.

        That is if the EHR has not answered in time or completely, or if a patient has no MRN of the hospital. A slow
        EHR's answer is still stored, so the next search finds the patient.
        """
        try:
            with trio.fail_after(WAIT_S):
                return await run_ehr_request(self._learn, query)
        except trio.TooSlowError:
            return False

    def _learn(self, query: PatientQuery) -> bool:
        today = datetime.fromtimestamp(self._context.wall_ms() / 1000, UTC).date()
        is_complete = True
        try:
            for day in parse_birth_dates(query.birth_date, today) if query.name else ():
                born, doubt = search_by_birth_date(self._ehr, day, query.name)
                if doubt:
                    is_complete = False
                    log.warning(
                        "the EHR's result for an emergency search may be incomplete; try: caretrace source test"
                    )
                for each in born:
                    if name_edit_distance(query.name, demographics_of([each])) is not None:
                        is_complete &= self._keep(EhrPerson((each,), self._ehr.base))
            if value := query.number.removeprefix(f"{self._system}|").strip():
                is_complete &= self._keep(find_person_by_mrns(self._ehr, [f"{self._system}|{value}"]))
        except (PatientIdentityError, EhrError) as error:
            if error.code != "source.no_patient":
                log.warning("the EHR has not answered a search for a patient in an emergency: %s", error.code)
                return False
        return is_complete

    def _keep(self, person: EhrPerson) -> bool:
        """Store a name under its MRN, and tell whether the patient has one.

        Nothing is stored if the hospital has a name for one of the MRNs, or must not register the patient.
        """
        numbers, stated, registrar = person.mrns(self._system), demographics_of(person.resources), self._registrar
        # Each search reads the labels again, so the other members need not be told at once.
        registrar.protections.set_flags(numbers, protection_flags_from_ehr(person.resources))
        is_closed = registrar.protections.policy_for(numbers) == "closed" or registrar.is_forgotten(numbers)
        if not numbers:
            log.warning("an emergency search skipped an EHR patient who has no MRN in patient_number_system")
        elif not (is_closed or registrar.objections.find(numbers) or self._has_name(numbers)):
            self._names.store_typed(numbers[0], stated)
        return bool(numbers)

    def _has_name(self, numbers: Sequence[str]) -> bool:
        """A chart may have an MRN without a name: a manually entered name does not move with its MRN."""
        return any(known and known.person.name for known in map(self._names.by_mrn, numbers))
