"""Finds patients in the EHR for an emergency or for another hospital's admission, and reports them to the index.

``look_up`` serves an emergency's search, and ``look_up_person`` another hospital's discovery. Neither registers a
chart: they store MRNs, names and protections, and the caller then searches the master patient index.

The searches run in a thread, which goes on after its caller has stopped waiting. It leaves the index's effects in
``_effects``, and the next search to end carries them out.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime
from functools import partial
from typing import NamedTuple

import trio
from msgspec.structs import replace

from node.formats.fhir.patient_matching import Demographics, demographics_of, name_edit_distance, parse_birth_dates
from node.hospital.ehr.fhir.client import EhrClient, EhrError, EhrRefusedError
from node.hospital.ehr.fhir.demographic_search import search_ehr_by_birth_date
from node.hospital.ehr.fhir.opt_outs import EhrOptOutReader
from node.hospital.ehr.fhir.patients import (
    EhrPerson,
    PatientIdentityError,
    find_patient_candidates,
    find_person_by_mrns,
    is_replaced,
)
from node.hospital.ehr.fhir.threads import run_ehr_request
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.statements.service import StatementService
from node.hospital.member.context import MemberContext
from node.hospital.member.workers import run_jobs_concurrently
from node.hospital.people.identity_rules import grade_match
from node.hospital.people.mpi import IndexEffect
from node.hospital.people.name_requests import PatientQuery
from node.hospital.people.unclaimed import PatientRegistrationError

WAIT_S = 1.5
"""The hospital that searches waits 3 s, and the registration comes after this."""

DISCOVERY_WAIT_S = 8.0
OPT_OUTS_WAIT_S = 4.0
EMERGENCY_OPT_OUTS_WAIT_S = 0.7

log = logging.getLogger("caretrace.source")


class PersonLookup(NamedTuple):
    """Whether the EHR has named all who fit a person, and the MRNs of those whose opt-outs it has not told."""

    is_complete: bool = True
    unchecked_mrns: frozenset[str] = frozenset()


class EhrPatientDirectory:
    """The patients of one hospital's EHR."""

    def __init__(
        self,
        context: MemberContext,
        ehr: EhrClient,
        index: MasterPatientIndex,
        statements: StatementService,
        opt_outs: EhrOptOutReader,
    ) -> None:
        self._statements = statements
        self._opt_outs = opt_outs
        self._context = context
        self._ehr = ehr
        self._index = index
        self._system = index.store.system
        self._effects: list[IndexEffect] = []

    async def look_up(self, query: PatientQuery) -> bool:
        """Store MRN and name of the patients who match a search. Return False if somebody may be missing.

        That is if the EHR has not answered in time or completely, or if a patient has no MRN of the hospital. A slow
        EHR's answer is still stored, so the next search finds the patient.
        """
        people = list[EhrPerson]()
        is_complete = await self._ask_ehr(partial(self._learn, query, people), WAIT_S)
        # Only under this setting can an opt-out keep an emergency from finding a patient.
        if self._index.store.registrar.protections.opt_out_policy == "closed":
            # An emergency goes on without them. The first pull asks again.
            with trio.move_on_after(EMERGENCY_OPT_OUTS_WAIT_S):
                await self._read_opt_outs(people)
        return is_complete

    async def look_up_person(self, person: Demographics, identifiers: Sequence[str]) -> PersonLookup:
        """Store the patients who have a person's identifier, or their name and birth date, and their opt-outs."""
        people = list[EhrPerson]()
        is_complete = await self._ask_ehr(partial(self._learn_person, person, identifiers, people), DISCOVERY_WAIT_S)
        unchecked_mrns = await self._read_opt_outs(people)
        return PersonLookup(is_complete and not unchecked_mrns, unchecked_mrns)

    async def _read_opt_outs(self, people: Sequence[EhrPerson]) -> frozenset[str]:
        """Return the MRNs for which that has failed."""
        by_mrns = {tuple(person.mrns(self._system)): person for person in people}

        async def read(mrns: tuple[str, ...]) -> bool:
            return await self._opt_outs.refresh(mrns, by_mrns[mrns], OPT_OUTS_WAIT_S)

        return frozenset(mrn for mrns in await run_jobs_concurrently(by_mrns, read) for mrn in mrns)

    async def _ask_ehr(self, search: Callable[[], bool], timeout_s: float) -> bool:
        is_complete = False
        with trio.move_on_after(timeout_s):
            is_complete = await run_ehr_request(search)
        effects = self._effects
        self._effects = []
        try:
            await self._index.run_effects(effects)
        except PatientRegistrationError as error:
            log.warning("the treatment of a patient whose MRN was held cannot be declared: %s", error)
        return is_complete

    def _learn_person(self, person: Demographics, identifiers: Sequence[str], people: list[EhrPerson]) -> bool:
        try:
            for identifier in identifiers:
                # The EHR may not have this identifier, or may not search by it.
                with suppress(PatientIdentityError, EhrRefusedError):
                    for each in find_patient_candidates(self._ehr, [identifier]).groups():
                        self._keep(each, people)
            if person.birth_date not in parse_birth_dates(person.birth_date, self._today()):
                return True
            born, warning, failure = search_ehr_by_birth_date(self._ehr, person.birth_date, person.name)
        except EhrError as error:
            log.debug("the EHR has not answered a search for another hospital's patient: %s", error.code)
            return False
        if failure:
            # The EHR's own words may name the patient.
            log.warning(
                "a later page of the EHR's search by birth date has failed, so another hospital's search for a patient"
                " stays open; try: caretrace source test"
            )
        elif warning:
            log.warning("the EHR's result for another hospital's patient may be incomplete; try: caretrace source test")
        for patient in born:
            if not is_replaced(patient) and grade_match(person, self._index.store.report_of("", patient).real).grade:
                self._keep(EhrPerson((patient,), self._ehr.base), people)
        # A lasting refusal does not count: the other hospital would withhold her sensitive records for ever.
        return not failure

    def _today(self) -> date:
        return datetime.fromtimestamp(self._context.wall_ms() / 1000, UTC).date()

    def _learn(self, query: PatientQuery, people: list[EhrPerson]) -> bool:
        today = self._today()
        is_complete = True
        try:
            if query.name:
                for day in parse_birth_dates(query.birth_date, today):
                    born, warning, _ = search_ehr_by_birth_date(self._ehr, day, query.name)
                    if warning:
                        is_complete = False
                        log.warning(
                            "the EHR's result for an emergency search may be incomplete; try: caretrace source test"
                        )
                    for each in born:
                        if name_edit_distance(query.name, demographics_of([each])) is not None:
                            is_complete &= self._keep(EhrPerson((each,), self._ehr.base), people)
            if value := query.number.removeprefix(f"{self._system}|").strip():
                is_complete &= self._keep(find_person_by_mrns(self._ehr, [f"{self._system}|{value}"]), people)
        except (PatientIdentityError, EhrError) as error:
            if error.code != "source.no_patient":
                log.warning("the EHR has not answered a search for a patient in an emergency: %s", error.code)
                return False
        return is_complete

    def _keep(self, person: EhrPerson, people: list[EhrPerson]) -> bool:
        """Report a patient to the index, and add them to ``people``. False: they have no MRN, or their MRN is held."""
        store = self._index.store
        mrns = person.mrns(self._system)
        self._statements.take_found_labels(mrns, person.resources)
        if not mrns:
            log.warning("a search skipped an EHR patient who has no MRN in patient_number_system")
            return False
        people.append(person)
        entries = [*map(store.load, mrns)]
        entry = next((each for each in entries if each.chart), entries[0])
        patient = min(person.resources, key=is_replaced)
        # A Patient that the EHR has replaced must not overwrite a stored name.
        is_retired = is_replaced(patient) and bool(entry.person.name)
        if not is_retired and (entry.chart or all(each.may_store for each in entries)):
            is_merged = len(store.mrns_of(entry.chart) if entry.chart else ()) > 1 or len(mrns) > 1
            report = store.report_of(entry.mrn, patient)
            # After a merge, the Patient may differ from the stored person. That must not hold the MRN as an overlay.
            report = replace(report, is_read=True, may_hold=not (is_merged and entry.person.name))
            self._effects += self._statements.take_found_report(report)
        return not (entry.chart and store.is_held(entry.chart))
